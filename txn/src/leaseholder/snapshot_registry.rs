//! The registry of snapshots in use. The GC threshold never passes a pinned timestamp.
//!
//! A leaseholder has one registry, for its local transactions and the oldest snapshot of each
//! remote gateway. Each RPC client has another, whose minimum it reports in heartbeats.

use std::time::Duration;

use cairn_kv::Timestamp;
use parking_lot::Mutex;

use crate::TxnError;

/// How long a leaseholder may be unaware of a snapshot used at another shard: twice the age at
/// which a gateway reports it ([`crate::gateway::snapshots`]), plus a margin for clock offset and a
/// resent heartbeat.
pub const MAX_REPORT_DELAY: Duration = Duration::from_secs(1);

/// The read timestamps in use. New timestamps are taken under the same mutex that guards the GC
/// threshold, so the threshold cannot pass one before it is pinned.
#[derive(Default)]
pub struct SnapshotRegistry {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// Pinned timestamps by index; zero marks a free entry.
    pinned: Vec<Timestamp>,
    free: Vec<usize>,
    /// The indexes of the pins made by [`SnapshotRegistry::pin_reported`].
    reported: Vec<usize>,
    /// Reads at or above it are guaranteed to succeed. It only rises.
    gc_threshold: Timestamp,
}

/// A handle to a pinned timestamp.
#[derive(Debug, PartialEq, Eq)]
pub struct SnapshotPin(usize);

impl SnapshotRegistry {
    /// Creates a registry for a store whose threshold is `gc_threshold`.
    pub fn new(gc_threshold: Timestamp) -> SnapshotRegistry {
        SnapshotRegistry { inner: Mutex::new(Inner { gc_threshold, ..Inner::default() }) }
    }

    /// Pins the timestamp that `now` returns, if any.
    pub fn pin_new(&self, now: impl FnOnce() -> Option<Timestamp>) -> Option<(SnapshotPin, Timestamp)> {
        let mut inner = self.inner.lock();
        let ts = now()?;
        Some((inner.insert(ts), ts))
    }

    /// Pins a past timestamp. Fails if it is below the GC threshold.
    pub fn pin_at(&self, ts: Timestamp) -> Result<SnapshotPin, TxnError> {
        let mut inner = self.inner.lock();
        if ts < inner.gc_threshold {
            Err(TxnError::SnapshotTooOld { read_ts: ts, threshold: inner.gc_threshold })
        } else {
            Ok(inner.insert(ts))
        }
    }

    pub fn timestamp_of(&self, pin: &SnapshotPin) -> Timestamp {
        self.inner.lock().pinned[pin.0]
    }

    /// Moves a pin to the timestamp that `now` returns, if any.
    pub fn repin_new(&self, pin: &SnapshotPin, now: impl FnOnce() -> Option<Timestamp>) -> Option<Timestamp> {
        let mut inner = self.inner.lock();
        let ts = now()?;
        inner.pinned[pin.0] = ts;
        Some(ts)
    }

    /// Moves a pin forward.
    pub fn repin_at(&self, pin: &SnapshotPin, ts: Timestamp) {
        let mut inner = self.inner.lock();
        assert!(ts >= inner.pinned[pin.0], "read timestamps only rise");
        inner.pinned[pin.0] = ts;
    }

    /// Moves a pin forward to a timestamp from another node. Returns false if it is not above the
    /// pin.
    pub fn repin_above(&self, pin: &SnapshotPin, ts: Timestamp) -> bool {
        let mut inner = self.inner.lock();
        let is_above = ts > inner.pinned[pin.0];
        if is_above {
            inner.pinned[pin.0] = ts;
        }
        is_above
    }

    /// Replaces `pin` with the oldest timestamp reported from elsewhere, such as a remote gateway,
    /// clamped to the GC threshold. Zero removes the pin.
    pub fn pin_reported(&self, pin: Option<SnapshotPin>, oldest: Timestamp) -> Option<SnapshotPin> {
        let mut inner = self.inner.lock();
        if oldest.is_zero() {
            if let Some(pin) = pin {
                inner.remove(pin);
            }
            return None;
        }
        let ts = oldest.max(inner.gc_threshold);
        match pin {
            Some(pin) => {
                inner.pinned[pin.0] = ts;
                Some(pin)
            }
            None => {
                let pin = inner.insert(ts);
                inner.reported.push(pin.0);
                Some(pin)
            }
        }
    }

    /// Returns the oldest pinned timestamp, or zero if there is none.
    pub fn oldest(&self) -> Timestamp {
        self.inner.lock().oldest().unwrap_or(Timestamp::ZERO)
    }

    /// Like [`SnapshotRegistry::oldest`], but ignores reported pins. If those were forwarded, they
    /// would keep each other alive forever.
    pub fn oldest_own(&self) -> Option<Timestamp> {
        let inner = self.inner.lock();
        let is_own = |(index, ts): &(usize, &Timestamp)| !ts.is_zero() && !inner.reported.contains(index);
        inner.pinned.iter().enumerate().filter(is_own).map(|(_, ts)| *ts).min()
    }

    /// Returns whether nothing is pinned.
    pub fn is_idle(&self) -> bool {
        let inner = self.inner.lock();
        inner.free.len() == inner.pinned.len()
    }

    pub fn unpin(&self, pin: SnapshotPin) {
        self.inner.lock().remove(pin);
    }

    /// Raises the threshold to `target`, but not above any pin, and returns the result. Nothing
    /// below it can be pinned afterwards.
    pub fn raise_gc_threshold(&self, target: Timestamp) -> Timestamp {
        let mut inner = self.inner.lock();
        let allowed = inner.oldest().map_or(target, |oldest| target.min(oldest));
        inner.gc_threshold = inner.gc_threshold.max(allowed);
        inner.gc_threshold
    }
}

impl Inner {
    fn oldest(&self) -> Option<Timestamp> {
        self.pinned.iter().copied().filter(|ts| !ts.is_zero()).min()
    }

    fn remove(&mut self, pin: SnapshotPin) {
        self.pinned[pin.0] = Timestamp::ZERO;
        self.reported.retain(|index| *index != pin.0);
        self.free.push(pin.0);
    }

    fn insert(&mut self, ts: Timestamp) -> SnapshotPin {
        if let Some(index) = self.free.pop() {
            self.pinned[index] = ts;
            SnapshotPin(index)
        } else {
            self.pinned.push(ts);
            SnapshotPin(self.pinned.len() - 1)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_pins_are_not_forwarded() {
        let registry = SnapshotRegistry::default();
        let reported = registry.pin_reported(None, Timestamp(10)).expect("pinned");
        assert_eq!((registry.oldest(), registry.oldest_own()), (Timestamp(10), None));
        registry.unpin(reported);
        let _in_its_place = registry.pin_at(Timestamp(20));
        assert_eq!(registry.oldest_own(), Some(Timestamp(20)));
    }

    #[test]
    fn the_oldest_pin_holds_the_threshold() {
        let registry = SnapshotRegistry::default();
        let (old, ts) = registry.pin_new(|| Some(Timestamp(10))).expect("drawn");
        assert_eq!(ts, Timestamp(10));
        let (_new, _) = registry.pin_new(|| Some(Timestamp(20))).expect("drawn");
        assert_eq!(registry.raise_gc_threshold(Timestamp(15)), Timestamp(10));
        assert!(matches!(
            registry.pin_at(Timestamp(9)),
            Err(TxnError::SnapshotTooOld { threshold: Timestamp(10), .. })
        ));
        assert!(!registry.is_idle());
        registry.unpin(old);
        assert_eq!(registry.raise_gc_threshold(Timestamp(15)), Timestamp(15));
        assert_eq!(registry.raise_gc_threshold(Timestamp(12)), Timestamp(15), "it only rises");
        assert!(registry.pin_at(Timestamp(15)).is_ok());
    }
}
