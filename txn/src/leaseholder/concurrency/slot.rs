//! Hash slots: per-key bookkeeping in a fixed-size array.
//!
//! A point read must cost only nanoseconds, so it touches one slot, selected by the key's hash and
//! updated with atomics. Keys that hash to the same slot share it, which is merely conservative: a
//! write may be pushed above the read of another key, or a refresh may check the engine although
//! nothing has changed. Memory is bounded, and nothing is ever evicted.
//!
//! [`super::latch`] describes how readers and writers use slots, and why no read is missed.

use std::sync::atomic::Ordering;

use cairn_kv::{Timestamp, probe, tunable};

use super::sync::{AtomicU32, AtomicU64};
use crate::state::key_hash::{KeyHash, SlotVersion};

/// log₂ of the number of slots (1 MiB in total).
const SLOT_BITS: u32 = 16;

impl KeyHash {
    fn slot(self) -> usize {
        (self.0 >> (64 - SLOT_BITS)) as usize
    }
}

/// The state shared by all keys in one slot.
#[derive(Default)]
pub struct Slot {
    /// The highest timestamp at which any of the keys was read.
    read_ts: AtomicU64,
    /// The number of active latch sets that hold one of the keys.
    writers: AtomicU32,
    /// The number of writes that took effect. Wraps around.
    writes: AtomicU32,
}

/// All slots of a shard.
pub struct Slots {
    slots: Box<[Slot]>,
    /// The number of writes whose keys are not known individually (span resolutions). Added to
    /// every slot version.
    span_writes: AtomicU32,
}

impl Default for Slots {
    fn default() -> Slots {
        Slots {
            slots: (0..1_usize << tunable!(SLOT_BITS)).map(|_| Slot::default()).collect(),
            span_writes: AtomicU32::new(0),
        }
    }
}

impl Slots {
    /// Records a read at `ts`. Returns whether a writer of the slot is in flight, as seen after the
    /// read was recorded.
    #[inline]
    pub fn read(&self, hash: KeyHash, ts: Timestamp) -> bool {
        let slot = self.get(hash);
        if slot.read_ts.load(Ordering::SeqCst) < ts.0 {
            slot.read_ts.fetch_max(ts.0, Ordering::SeqCst);
        }
        slot.writers.load(Ordering::SeqCst) != 0
    }

    /// Returns whether a writer of the slot is in flight.
    #[inline]
    pub fn has_writer(&self, hash: KeyHash) -> bool {
        self.get(hash).writers.load(Ordering::SeqCst) != 0
    }

    /// Returns the highest recorded read timestamp.
    #[inline]
    pub fn read_ts(&self, hash: KeyHash) -> Timestamp {
        Timestamp(self.get(hash).read_ts.load(Ordering::SeqCst))
    }

    /// Returns the slot version. Take it before reading the engine.
    #[inline]
    pub fn version(&self, hash: KeyHash) -> SlotVersion {
        // Both counters only increase, so an equal sum means that both are unchanged.
        let writes = self.get(hash).writes.load(Ordering::SeqCst);
        SlotVersion(writes.wrapping_add(self.span_writes.load(Ordering::SeqCst)))
    }

    /// Records that a writer has latched the key.
    pub fn add_writer(&self, hash: KeyHash) {
        self.get(hash).writers.fetch_add(1, Ordering::SeqCst);
    }

    /// Records that a writer has released the key. `wrote` indicates that its write may have taken
    /// effect.
    pub fn remove_writer(&self, hash: KeyHash, wrote: bool) {
        let slot = self.get(hash);
        if wrote {
            slot.writes.fetch_add(1, Ordering::SeqCst);
        }
        let before = slot.writers.fetch_sub(1, Ordering::SeqCst);
        assert!(before > 0, "a latch is released once");
    }

    /// Changes every slot version, after a write whose keys are not known individually.
    pub fn record_span_write(&self) {
        self.span_writes.fetch_add(1, Ordering::SeqCst);
    }

    #[inline]
    fn get(&self, hash: KeyHash) -> &Slot {
        // A simulation may have fewer slots.
        let mask = if probe::IS_ENABLED { self.slots.len() - 1 } else { usize::MAX };
        &self.slots[hash.slot() & mask]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_spread_over_the_slots() {
        let mut seen = std::collections::BTreeSet::new();
        for number in 0..4096_u32 {
            let mut key = b"\x10table\x20".to_vec();
            key.extend_from_slice(&number.to_be_bytes());
            seen.insert(KeyHash::of(&key).slot());
        }
        // 4,096 balls in 65,536 bins hit about 3,970 of them.
        assert!(seen.len() > 3_850, "{} slots", seen.len());
        assert_ne!(KeyHash::of(b"a"), KeyHash::of(b"a\0"));
    }

    #[test]
    fn slot_version_changes_with_every_applied_write() {
        let slots = Slots::default();
        let hash = KeyHash::of(b"k");
        let before = slots.version(hash);
        slots.add_writer(hash);
        assert!(slots.has_writer(hash));
        slots.remove_writer(hash, false);
        assert_eq!(slots.version(hash), before);
        slots.add_writer(hash);
        slots.remove_writer(hash, true);
        assert_ne!(slots.version(hash), before);
        let before = slots.version(hash);
        slots.record_span_write();
        assert_ne!(slots.version(hash), before);
    }
}
