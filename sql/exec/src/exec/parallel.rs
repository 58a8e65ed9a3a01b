//! The rest of a large scan, read by several tasks.
//!
//! The span lies in a queue as parts in the order of their keys. Helpers take the first part that nobody reads, and so
//! does the scan's own task while the part in front, whose rows come next, is not there. Where to cut the next part
//! off is guessed from the keys of rows that were read before. A part that holds more than was meant ends early, and what
//! is left of it goes back into the queue: a bad guess costs time and never a row.
//!
//! Where the lease or the replicas that are read from go away, the scan gets back what it has not been given yet.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::seam::Runtime;
use cairn_txn::{Scan, SpanReader, Txn};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::decode::Decoder;
use super::scan::Chunk;
use super::sieve::Sieve;
use crate::batch::Batch;
use crate::exec::ExecEnv;
use crate::expr::EvalContext;
use crate::interrupt;
use crate::plan::access::Span;
use crate::{Result, SqlState};

/// Rows that a part should have.
const PART_ROWS: usize = 16_384;

/// Rows and bytes of values at which a part ends.
const MOST_ROWS: usize = 2 * PART_ROWS;
const MOST_BYTES: usize = 4 << 20;

/// Parts for each task, those included that are read and not taken yet.
const PARTS_PER_TASK: usize = 3;

/// Interrupt polls, normally one per [`interrupt::TICK`], after which a worker abandons a chunk.
const MAX_WORKER_POLLS: u32 = 5;

/// A scan by several tasks.
pub struct ParallelScan {
    shared: Arc<Shared>,
    /// What lies behind the rows that were given.
    rest: Span,
}

/// What comes of a scan by several tasks.
pub enum Next {
    /// The next rows in the order of their keys.
    Rows(Batch),
    /// There are no more.
    End,
    /// Those of this span have to be read otherwise.
    Left(Span),
}

/// What is made of the entries.
pub struct Taking {
    /// Columns.
    pub decoder: Arc<Decoder>,
    /// Rows that are wanted; nothing in it is volatile.
    pub sieve: Sieve,
}

struct Shared {
    taking: Taking,
    reader: SpanReader,
    eval: EvalContext,
    runtime: Arc<dyn Runtime>,
    queue: Mutex<Queue>,
    /// A part is read.
    is_read: Notify,
    /// There may be a part to read, or none will come any more.
    is_open: Notify,
}

struct Queue {
    parts: VecDeque<Part>,
    /// So many of the first ones are read ahead.
    ahead: usize,
    next_number: u64,
    /// Nobody wants the rows any more.
    is_over: bool,
}

enum Part {
    /// Nobody reads it. The keys and number of rows read before tell where to cut.
    Open(Span, Passed),
    /// Somebody does, by number.
    Taken(u64),
    /// Its rows, each batch with the key behind it.
    Read(VecDeque<Result<(Batch, Bytes)>>),
}

/// Rows that were read: the distance of the keys at both ends says where the next ones may lie.
#[derive(Clone)]
pub struct Passed {
    /// First key, or a bound before it.
    pub first: Bytes,
    /// Last key, or a bound behind it.
    pub last: Bytes,
    /// How many there were.
    pub rows: usize,
}

/// What a task may do.
enum Work {
    Read(u64, Span),
    /// Others read what is left, or nobody has taken what they have read.
    Wait,
    /// All is read and taken, or not wanted any more.
    Nothing,
}

impl ParallelScan {
    /// Goes on with the rest of a scan that has `passed` some rows, with the help of so many other tasks. `None`: it
    /// cannot be read apart from the transaction.
    pub async fn start(
        (txn, node): (&mut Txn, &ExecEnv),
        eval: &EvalContext,
        taking: Taking,
        span: &Span,
        passed: Passed,
        helpers: usize,
    ) -> Result<Option<ParallelScan>> {
        let scan = Scan { start: span.start.clone(), end: span.end.clone(), reverse: false };
        let Some(reader) = txn.read_apart(&scan).await? else { return Ok(None) };
        let queue = Queue {
            parts: [Part::Open(span.clone(), passed)].into(),
            ahead: (helpers + 1) * PARTS_PER_TASK,
            next_number: 0,
            is_over: false,
        };
        let shared = Arc::new(Shared {
            taking,
            reader,
            eval: eval.clone(),
            runtime: node.db().store().env().runtime.clone(),
            queue: Mutex::new(queue),
            is_read: Notify::new(),
            is_open: Notify::new(),
        });
        for _ in 0..helpers {
            shared.runtime.spawn("parallel scan", Box::pin(help(shared.clone())));
        }
        Ok(Some(ParallelScan { shared, rest: span.clone() }))
    }

    /// Goes on. Behind anything but rows it is over.
    pub async fn next(&mut self) -> Result<Next> {
        let shared = &self.shared;
        loop {
            let next = shared.next_batch();
            if !shared.reader.confirm().await? {
                let is_through = self.rest.start == self.rest.end;
                return Ok(if is_through { Next::End } else { Next::Left(self.rest.clone()) });
            }
            if let Some((batch, behind)) = next.transpose()? {
                self.rest.start = behind;
                return Ok(Next::Rows(batch));
            }
            let is_read = shared.is_read.notified();
            match shared.take() {
                Work::Read(number, span) => {
                    shared.read(number, span, false).await;
                }
                Work::Wait => is_read.await,
                Work::Nothing => return Ok(Next::End),
            }
        }
    }
}

impl Drop for ParallelScan {
    fn drop(&mut self) {
        self.shared.queue.lock().is_over = true;
        self.shared.is_open.notify_waiters();
    }
}

/// Reads parts until there is none left.
async fn help(shared: Arc<Shared>) {
    loop {
        let is_open = shared.is_open.notified();
        match shared.take() {
            Work::Read(number, span) => {
                if !shared.read(number, span, true).await {
                    return;
                }
            }
            Work::Wait => is_open.await,
            Work::Nothing => return,
        }
    }
}

impl Shared {
    /// The next batch of the part in front, if that is read.
    fn next_batch(&self) -> Option<Result<(Batch, Bytes)>> {
        let mut queue = self.queue.lock();
        while let Some(Part::Read(batches)) = queue.parts.front_mut() {
            if let Some(batch) = batches.pop_front() {
                return Some(batch);
            }
            queue.parts.pop_front();
            self.is_open.notify_waiters();
        }
        None
    }

    /// Takes a part to read.
    fn take(&self) -> Work {
        let mut queue = self.queue.lock();
        let queue = &mut *queue;
        if queue.is_over || queue.parts.is_empty() {
            return Work::Nothing;
        }
        let open = queue.parts.iter().take(queue.ahead).position(|part| matches!(part, Part::Open(..)));
        let Some(at) = open else { return Work::Wait };
        let number = queue.next_number;
        queue.next_number += 1;
        let taken = std::mem::replace(&mut queue.parts[at], Part::Taken(number));
        let Part::Open(span, passed) = taken else { unreachable!("just looked") };
        let cut = match passed.guess(&span.start, PART_ROWS) {
            // Where that fails, so does who reads there.
            Some(guess) if guess < span.end => self.reader.first_key(&guess, &span.end).unwrap_or(None),
            _ => None,
        };
        let end = match cut {
            Some(cut) if cut > span.start => {
                let rest = Span { start: cut.clone(), end: span.end };
                queue.parts.insert(at + 1, Part::Open(rest, passed));
                self.is_open.notify_waiters();
                cut
            }
            _ => span.end,
        };
        Work::Read(number, Span { start: span.start, end })
    }

    /// Reads a part. Returns false if a worker has put the rest of it back and must stop.
    ///
    /// Workers share their threads with the whole node, so they leave slow filters to the session's
    /// thread, where cancellation and the statement's timeout apply.
    async fn read(&self, number: u64, span: Span, is_worker: bool) -> bool {
        let mut continues = true;
        let mut batches = VecDeque::new();
        let (mut start, mut rows, mut bytes) = (span.start.clone(), 0, 0);
        let rest = loop {
            let next = match self.read_chunk(&start, &span.end, &mut rows, &mut bytes, is_worker) {
                Ok((next, batch)) => {
                    if !batch.is_empty() {
                        batches.push_back(Ok((batch, next.as_ref().unwrap_or(&span.end).clone())));
                    }
                    next
                }
                Err(error) if is_worker && error.state() == SqlState::QUERY_CANCELED => {
                    continues = false;
                    break Some(start);
                }
                Err(error) => {
                    batches.push_back(Err(error));
                    None
                }
            };
            let Some(next) = next else { break None };
            start = next;
            if rows >= MOST_ROWS || bytes >= MOST_BYTES || self.queue.lock().is_over {
                break Some(start);
            }
            self.runtime.yield_now().await;
        };
        let mut queue = self.queue.lock();
        let is_it = |part: &Part| matches!(part, Part::Taken(taken) if *taken == number);
        let at = queue.parts.iter().position(is_it).expect("it stays where it is until it is read");
        queue.parts[at] = Part::Read(batches);
        let last = rest.as_ref().unwrap_or(&span.end).clone();
        let read = Passed { first: span.start, last, rows };
        if let Some(start) = rest {
            queue.parts.insert(at + 1, Part::Open(Span { start, end: span.end }, read));
        } else if let Some(Part::Open(_, passed)) =
            queue.parts.iter_mut().skip(at + 1).find(|part| matches!(part, Part::Open(..)))
        {
            *passed = read;
        }
        self.is_read.notify_one();
        self.is_open.notify_waiters();
        continues
    }

    fn read_chunk(
        &self,
        start: &Bytes,
        end: &Bytes,
        rows: &mut usize,
        bytes: &mut usize,
        is_worker: bool,
    ) -> Result<(Option<Bytes>, Batch)> {
        let mut chunk = Chunk::new(&self.taking.decoder, &self.taking.sieve, usize::MAX);
        let next = self.reader.scan(start, end, &mut |key, value| chunk.add(key, value))?;
        *rows += chunk.rows();
        *bytes += chunk.bytes();
        if !is_worker {
            return Ok((next, chunk.finish(&self.eval)?));
        }
        let mut polls = 0;
        let time_limit = Box::new(move || {
            polls += 1;
            if polls > MAX_WORKER_POLLS { Err(cairn_txn::TxnError::Canceled.into()) } else { Ok(()) }
        });
        Ok((next, interrupt::catch_on_worker(time_limit, || chunk.finish(&self.eval))?))
    }
}

impl Passed {
    /// About where `rows` more rows will end that begin at `start`; `None`: there is no telling, or behind all.
    fn guess(&self, start: &[u8], rows: usize) -> Option<Vec<u8>> {
        if self.rows == 0 {
            return None;
        }
        let equal = self.first.iter().zip(&self.last).take_while(|(a, b)| a == b).count();
        let number = |key: &[u8]| {
            let mut bytes = [0; 8];
            let rest = key.get(equal..).unwrap_or_default();
            let len = rest.len().min(bytes.len());
            bytes[..len].copy_from_slice(&rest[..len]);
            u64::from_be_bytes(bytes)
        };
        let distance = u128::from(number(&self.last).checked_sub(number(&self.first))?);
        let step = u64::try_from(distance * rows as u128 / self.rows as u128).ok()?;
        let (end, is_beyond) = number(start).overflowing_add(step);
        let common = start.get(..equal)?;
        // Numbers in keys go on so where their last bytes are at an end.
        let common = if is_beyond { prefix_end(common) } else { common.to_vec() };
        Some([&common, &end.to_be_bytes()[..]].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_keys_are_guessed_from_the_last_ones() {
        let key = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
        let passed = Passed { first: key(b"a\x10\x00"), last: key(b"a\x10\x40\x07"), rows: 64 };
        let guess = passed.guess(b"a\x10\x40\x07", 128).expect("there is room");
        assert!(guess.starts_with(b"a\x10\xc0"), "{guess:?}");
        let guess = passed.guess(b"a\x10\xc0", 128).expect("there is room behind those that begin like them");
        assert!(guess.starts_with(b"a\x11\x40"), "{guess:?}");
        assert_eq!(passed.guess(b"a", 128), None, "shorter than what those have in common");
        let one = Passed { first: key(b"a"), last: key(b"a"), rows: 1 };
        assert!(one.guess(b"b", 10).is_some_and(|guess| guess.starts_with(b"b")));
    }
}
