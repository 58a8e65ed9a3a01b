//! What is to be sent to a peer on one channel.
//!
//! Nobody writes under the lock: a write wakes the receiver, which on the same machine often takes the processor, and all
//! other senders would stand still with this one. They leave their frames to it instead, and it writes them together.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::QUEUE_BYTES;
use super::link::Outlet;
use super::wire::Sending;

/// Small frames that wait are written together, up to so many bytes.
const JOINED_BYTES: usize = 64 << 10;

/// Writes that a sender does at most, for itself and for others.
const WRITES: usize = 3;

/// The frames, and the stream that they go to while there is one.
#[derive(Default)]
pub struct Outgoing {
    state: Mutex<State>,
    /// Something waits that its sender could not write.
    waits: Notify,
}

#[derive(Default)]
struct State {
    /// Absent also while somebody writes to it, who then sees to what has come meanwhile.
    outlet: Option<Outlet>,
    /// Streams that have broken.
    broken: u64,
    /// Written in part: nothing may come between.
    begun: Option<Sending>,
    frames: VecDeque<Bytes>,
    /// Of the frames.
    bytes: usize,
}

impl Outgoing {
    /// Writes a frame if nothing is before it and the stream takes it; else it waits, unless the queue is full. Never
    /// blocks.
    pub fn send(&self, frame: Bytes) {
        let mut state = self.state.lock();
        if state.bytes + frame.len() > QUEUE_BYTES {
            return;
        }
        state.bytes += frame.len();
        state.frames.push_back(frame);
        if state.begun.is_some() {
            return;
        }
        for _ in 0..WRITES {
            match write_next(&mut state) {
                Ok(Written::All) => return,
                Ok(Written::Some) => {}
                // An error, too, is met by whoever writes what waits: the stream is its to end.
                Ok(Written::Part) | Err(_) => break,
            }
        }
        drop(state);
        self.waits.notify_one();
    }

    /// There is a stream, which the peer has taken.
    pub fn connect(&self, outlet: Outlet) {
        self.state.lock().outlet = Some(outlet);
    }

    /// The stream has broken, and what waited for it is stale.
    pub fn disconnect(&self) {
        let mut state = self.state.lock();
        *state = State { broken: state.broken + 1, ..State::default() };
    }

    /// Writes what waits, as it comes, until the stream breaks.
    pub async fn write_what_waits(&self, socket: &TcpStream) -> io::Error {
        loop {
            let written = write_next(&mut self.state.lock());
            match written {
                Ok(Written::Some) => {}
                Ok(Written::All) => self.waits.notified().await,
                Ok(Written::Part) => {
                    if let Err(error) = socket.writable().await {
                        return error;
                    }
                }
                Err(error) => return error,
            }
        }
    }
}

/// One write, during which the lock is free.
fn write_next(state: &mut MutexGuard<'_, State>) -> io::Result<Written> {
    let Some(mut outlet) = state.outlet.take() else { return Ok(Written::All) };
    let Some(mut sending) = state.begun.take().or_else(|| state.next()) else {
        state.outlet = Some(outlet);
        return Ok(Written::All);
    };
    let broken = state.broken;
    let written = MutexGuard::unlocked(state, || sending.write(&mut outlet));
    if state.broken != broken {
        return Ok(Written::All);
    }
    state.outlet = Some(outlet);
    if matches!(written, Ok(true)) {
        return Ok(if state.frames.is_empty() { Written::All } else { Written::Some });
    }
    state.begun = Some(sending);
    written.map(|_| Written::Part)
}

enum Written {
    /// More waits.
    Some,
    /// The stream takes no more now.
    Part,
    /// Nothing is left to the caller.
    All,
}

impl State {
    fn next(&mut self) -> Option<Sending> {
        let mut bytes = 0;
        let fits = |frame: &&Bytes| {
            bytes += frame.len();
            bytes <= JOINED_BYTES
        };
        let count = self.frames.iter().take_while(fits).count();
        if count > 1 {
            let frames = self.frames.drain(..count).inspect(|frame| self.bytes -= frame.len());
            return Some(Sending::frames(frames));
        }
        let frame = self.frames.pop_front()?;
        self.bytes -= frame.len();
        Some(Sending::frame(frame))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::Arc;

    use tokio::net::TcpListener;

    use super::*;
    use crate::tls::Stream;
    use crate::transport::wire::Frames;

    /// More than the socket takes, and of sizes that are joined and that are not.
    #[tokio::test]
    async fn frames_of_many_senders_arrive_whole_and_in_the_order_of_each() {
        const FRAMES: usize = 2_000;
        let frame = |sender: u8, number: usize| {
            let len = if number % 50 == 49 { 3 * JOINED_BYTES } else { 1 + number % 300 };
            Bytes::from(vec![sender; len])
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut frames = Frames::new(Stream::plain(listener.accept().await.unwrap().0));
        let (outgoing, outlet) = (Arc::new(Outgoing::default()), Outlet::new(Stream::plain(socket)));
        let socket = Arc::clone(outlet.socket());
        outgoing.connect(outlet);
        for sender in 0..4 {
            let outgoing = Arc::clone(&outgoing);
            std::thread::spawn(move || (0..FRAMES).for_each(|number| outgoing.send(frame(sender, number))));
        }
        let receive = async {
            let mut next = [0; 4];
            while next != [FRAMES; 4] {
                let found = poll_fn(|context| frames.poll_next(context)).await.unwrap().unwrap();
                let sender = found[0];
                assert!(found == frame(sender, next[usize::from(sender)]), "{sender} of {next:?}");
                next[usize::from(sender)] += 1;
            }
        };
        tokio::select! {
            biased;
            () = receive => {}
            error = outgoing.write_what_waits(&socket) => panic!("{error}"),
        }
    }
}
