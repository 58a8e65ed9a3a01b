//! Contention queues for read-modify-write transactions, whose client reads a row, computes a new
//! value and writes it back, as ORMs do.
//!
//! If several such transactions read the same row, only one can commit. The others have returned a
//! value that is now stale, so an automatic retry would give a different result. It is better to
//! run them one after another. A transaction that reads a key that it will probably write therefore
//! holds the head of that key's queue until it ends, and the next one waits before it reads.
//!
//! Each statement has a [`WritePredictor`], which learns from earlier executions whether its reads
//! are followed by writes.
//!
//! The queues are only an optimization. They never block writers, and they order only the sessions
//! of one node. A transaction that stays at the head for longer than
//! [`crate::DbConfig::contention_wait_micros`] while others wait loses its place to the first of
//! them. A transaction that may itself be blocking others, through a queue or a lock, waits no
//! longer than that and then proceeds without a place. So neither an idle client nor transactions
//! that queue in opposite orders cause long delays.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use cairn_kv::boxed;
use cairn_kv::env::Runtime;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::Db;
use crate::state::key_hash::KeyHash;

/// Maximum number of reads tracked per transaction. A transaction that reads more is unlikely to
/// update each row.
const MAX_TRACKED_READS: usize = 16;

/// Predicts whether the rows that a statement reads will be written by the same transaction. A
/// saturating counter; zero means no.
#[derive(Debug, Default)]
pub struct WritePredictor(AtomicU8);

impl WritePredictor {
    const MAX_SCORE: u8 = 8;

    /// Subtracted from the score when a read is not followed by a write. It outweighs a correct
    /// prediction, because a wrong one makes other transactions wait needlessly.
    const MISS_PENALTY: u8 = 2;

    fn predicts_write(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }

    fn learn(&self, is_written: bool) {
        // Concurrent updates may be lost, which is harmless.
        let known = self.0.load(Ordering::Relaxed);
        let now = if is_written {
            (known + 1).min(Self::MAX_SCORE)
        } else {
            known.saturating_sub(Self::MISS_PENALTY)
        };
        if now != known {
            self.0.store(now, Ordering::Relaxed);
        }
    }
}

/// A node's contention queues, by key hash. Occasional collisions are harmless.
#[derive(Default)]
pub(crate) struct ContentionQueues(Mutex<QueueMap>);

#[derive(Default)]
struct QueueMap {
    /// The number of the last ticket issued.
    last: u64,
    by_key: BTreeMap<KeyHash, KeyQueue>,
}

/// The queue of one key.
struct KeyQueue {
    /// The ticket at the head.
    head: u64,
    waiting: VecDeque<(u64, oneshot::Sender<()>)>,
}

/// A place in a queue. Dropping it leaves the queue.
struct QueueTicket {
    queues: Arc<ContentionQueues>,
    key: KeyHash,
    number: u64,
}

impl ContentionQueues {
    /// Waits until the caller is at the head of the queue for `key`. Each predecessor is displaced
    /// after `max_wait`, or at most twice that.
    ///
    /// If the caller `may_block_others`, returns `None` after waiting for `max_wait`.
    async fn acquire(
        self: &Arc<ContentionQueues>,
        runtime: &dyn Runtime,
        key: KeyHash,
        max_wait: Duration,
        may_block_others: bool,
    ) -> Option<QueueTicket> {
        let (ticket, receiver) = self.join(key);
        let Some(mut receiver) = receiver else { return Some(ticket) };
        let mut seen = None;
        loop {
            let has_waited = seen.is_some();
            seen = self.displace_if_stale(key, seen);
            tokio::select! {
                biased;
                _ = &mut receiver => return Some(ticket),
                () = std::future::ready(()), if may_block_others && has_waited => return None,
                () = runtime.sleep(max_wait) => {}
            }
        }
    }

    /// Joins the queue of a key. The receiver completes when the ticket reaches the head; it is
    /// `None` if the ticket is already there.
    fn join(self: &Arc<ContentionQueues>, key: KeyHash) -> (QueueTicket, Option<oneshot::Receiver<()>>) {
        let mut map = self.0.lock();
        map.last += 1;
        let number = map.last;
        let mut waits = None;
        match map.by_key.get_mut(&key) {
            Some(queue) => {
                let (sender, receiver) = oneshot::channel();
                queue.waiting.push_back((number, sender));
                waits = Some(receiver);
            }
            None => {
                map.by_key.insert(key, KeyQueue { head: number, waiting: VecDeque::new() });
            }
        }
        (QueueTicket { queues: Arc::clone(self), key, number }, waits)
    }

    /// Displaces the head if it is still the one that a waiter has `seen` before. Returns the
    /// current head.
    fn displace_if_stale(&self, key: KeyHash, seen: Option<u64>) -> Option<u64> {
        let mut map = self.0.lock();
        let head = map.by_key.get(&key).map(|queue| queue.head);
        if head.is_some() && head == seen {
            map.advance(key);
        }
        map.by_key.get(&key).map(|queue| queue.head)
    }
}

impl QueueMap {
    fn advance(&mut self, key: KeyHash) {
        let Some(queue) = self.by_key.get_mut(&key) else { return };
        while let Some((number, sender)) = queue.waiting.pop_front() {
            // Skip waiters that have gone away.
            if sender.send(()).is_ok() {
                queue.head = number;
                return;
            }
        }
        self.by_key.remove(&key);
    }
}

impl Drop for QueueTicket {
    fn drop(&mut self) {
        let mut map = self.queues.0.lock();
        if map.by_key.get(&self.key).is_some_and(|queue| queue.head == self.number) {
            map.advance(self.key);
        }
    }
}

/// A key whose value was returned to the client, which may go on to update it.
struct WriteCandidate {
    key: KeyHash,
    predictor: Arc<WritePredictor>,
    is_written: bool,
    ticket: Option<QueueTicket>,
}

/// A transaction's tracked reads.
#[derive(Default)]
pub(crate) struct WriteCandidates(Vec<WriteCandidate>);

impl WriteCandidates {
    /// Tracks a read, and returns whether the transaction should wait in the queue of its key.
    pub(crate) fn track(&mut self, key: KeyHash, predictor: &Arc<WritePredictor>) -> bool {
        if self.0.len() >= MAX_TRACKED_READS || self.0.iter().any(|candidate| candidate.key == key) {
            return false;
        }
        self.0.push(WriteCandidate {
            key,
            predictor: Arc::clone(predictor),
            is_written: false,
            ticket: None,
        });
        predictor.predicts_write()
    }

    /// Waits in the queue of the key that was tracked last.
    #[boxed]
    pub(crate) async fn wait(&mut self, db: &Db, has_locked_rows: bool) {
        let may_block_others = has_locked_rows || self.0.iter().any(|candidate| candidate.ticket.is_some());
        let last = self.0.last_mut().expect("a read was tracked");
        let (runtime, max_wait) =
            (&*db.store().env().runtime, Duration::from_micros(db.config.contention_wait_micros));
        last.ticket = db.contention_queues.acquire(runtime, last.key, max_wait, may_block_others).await;
    }

    /// Records that the transaction locks a key for writing.
    #[inline]
    pub(crate) fn will_write(&mut self, key: KeyHash) {
        if let Some(candidate) =
            self.0.iter_mut().find(|candidate| candidate.key == key && !candidate.is_written)
        {
            candidate.is_written = true;
            candidate.predictor.learn(true);
        }
    }

    /// Records at commit that the keys not written so far were only read.
    pub(crate) fn committed(&self) {
        let read = self.0.iter().filter(|candidate| !candidate.is_written);
        read.for_each(|candidate| candidate.predictor.learn(false));
    }

    /// Leaves all queues.
    pub(crate) fn clear(&mut self) {
        self.0.drain(..).for_each(|candidate| drop(candidate.ticket));
    }
}

#[cfg(test)]
mod tests {
    use cairn_kv::sim;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn queue_advances_past_dropped_and_idle_holders() {
        let env = sim::Env::new(1);
        let environment = env.env();
        env.block_on(async move {
            let (queues, key) = (Arc::new(ContentionQueues::default()), KeyHash(7));
            let max_wait = Duration::from_millis(100);
            let take = || Box::pin(queues.acquire(&*environment.runtime, key, max_wait, false));
            let first = take().await;
            let (mut second, mut gone, mut third) = (take(), take(), take());
            assert!((&mut second).now_or_never().is_none());
            assert!((&mut gone).now_or_never().is_none());
            assert!((&mut third).now_or_never().is_none());
            drop((first, gone));
            let second = second.await;
            assert!((&mut third).now_or_never().is_none(), "the second ticket is at the head");
            // An idle head is displaced.
            let third = third.await;
            drop(second);
            let mut fourth = take();
            assert!((&mut fourth).now_or_never().is_none(), "the third ticket is at the head");
            let awaited = queues.acquire(&*environment.runtime, key, max_wait, true).await;
            assert!(awaited.is_none(), "a caller that may block others gives up behind the fourth ticket");
            drop(third);
            drop(fourth);
            assert!(queues.0.lock().by_key.is_empty(), "the queue is removed");
        });
    }

    #[test]
    fn predictor_requires_mostly_writes() {
        let predictor = WritePredictor::default();
        assert!(!predictor.predicts_write());
        predictor.learn(true);
        assert!(predictor.predicts_write());
        for _ in 0..100 {
            predictor.learn(true);
            predictor.learn(false);
        }
        assert!(!predictor.predicts_write(), "half of the time is not enough");
    }
}
