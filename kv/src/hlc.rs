//! The hybrid logical clock (Kulkarni et al., 2014), with a persisted upper bound (invariant
//! `clock-bound`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::Timestamp;
use crate::env::Clock;

/// A hybrid logical clock that is strictly increasing, even across restarts.
///
/// The clock only issues timestamps below an upper bound that the Raft log has made durable, and
/// after a restart it resumes at that bound. No read or commit from before the restart can
/// therefore be in the new process's future, however the wall clock has moved.
///
/// Another node's clock may issue the same timestamp; see [`Timestamp`] for the consequences. A
/// clock never issues a timestamp that it has observed.
pub struct Hlc {
    clock: Arc<dyn Clock>,
    last: AtomicU64,
    bound: AtomicU64,
}

impl Hlc {
    /// Creates a clock that starts at `floor`, the bound found by recovery. It issues no timestamps
    /// until [`Hlc::raise_bound`] is called.
    pub fn new(clock: Arc<dyn Clock>, floor: Timestamp) -> Hlc {
        Hlc { clock, last: AtomicU64::new(floor.0), bound: AtomicU64::new(floor.0) }
    }

    /// Returns a timestamp above all earlier ones, or `None` if the durable bound must be raised
    /// first.
    pub fn try_now(&self) -> Option<Timestamp> {
        let wall = Timestamp::from_micros(self.clock.wall_micros()).0;
        let mut last = self.last.load(Ordering::SeqCst);
        loop {
            // Issue only even timestamps. Odd ones are reserved for [`Timestamp::next_odd`].
            let next = wall.max((last + 2) & !1);
            if next >= self.bound.load(Ordering::SeqCst) {
                return None;
            }
            match self.last.compare_exchange_weak(last, next, Ordering::SeqCst, Ordering::SeqCst) {
                Ok(_) => return Some(Timestamp(next)),
                Err(seen) => last = seen,
            }
        }
    }

    /// Returns the current clock reading, which is at or above every timestamp issued or observed.
    /// It is not limited by the durable bound and must not be used as a transaction timestamp.
    pub fn reading(&self) -> Timestamp {
        let wall = Timestamp::from_micros(self.clock.wall_micros()).0;
        Timestamp(wall.max(self.last.load(Ordering::SeqCst)))
    }

    /// Returns the next bound to persist: `lead_micros` ahead of both the wall clock and the last
    /// timestamp.
    pub fn propose_bound(&self, lead_micros: u64) -> Timestamp {
        let wall = Timestamp::from_micros(self.clock.wall_micros()).0;
        Timestamp(wall.max(self.last.load(Ordering::SeqCst))).add_micros(lead_micros)
    }

    /// Raises the upper bound. The caller must already have made `bound` durable.
    pub fn raise_bound(&self, bound: Timestamp) {
        self.bound.fetch_max(bound.0, Ordering::SeqCst);
    }

    /// Returns the durable upper bound.
    pub fn bound(&self) -> Timestamp {
        Timestamp(self.bound.load(Ordering::SeqCst))
    }

    /// Makes every later timestamp greater than `seen`.
    pub fn observe(&self, seen: Timestamp) {
        self.last.fetch_max(seen.0, Ordering::SeqCst);
    }

    /// Returns the highest timestamp issued or observed.
    pub fn last(&self) -> Timestamp {
        Timestamp(self.last.load(Ordering::SeqCst))
    }
}
