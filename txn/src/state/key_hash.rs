//! The hash of a key, and the version of the slot that it selects at a leaseholder
//! ([`crate::leaseholder::concurrency::slot`]).

/// The hash of a user key. Computed once per operation and passed along.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHash(pub u64);

impl KeyHash {
    /// Hashes a key. The function is the same across runs and machines, which deterministic
    /// simulation and coverage checksums require.
    pub fn of(key: &[u8]) -> KeyHash {
        const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
        let fold = |a: u64, b: u64| {
            let product = u128::from(a) * u128::from(b);
            (product as u64) ^ ((product >> 64) as u64)
        };
        let mut state = MULTIPLIER ^ key.len() as u64;
        let mut words = key.chunks_exact(8);
        for word in &mut words {
            let word = u64::from_le_bytes(word.try_into().expect("chunks of eight"));
            state = fold(state ^ word, 0xd6e8_feb8_6659_fd93);
        }
        let mut tail = [0; 8];
        tail[..words.remainder().len()].copy_from_slice(words.remainder());
        state = fold(state ^ u64::from_le_bytes(tail), 0xa076_1d64_78bd_642f);
        KeyHash(fold(state, MULTIPLIER))
    }
}

/// A slot's write counter. If two readings are equal, none of the slot's keys was written in
/// between.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotVersion(pub u32);

impl SlotVersion {
    /// A version that no slot reaches within a lease.
    pub const UNKNOWN: SlotVersion = SlotVersion(u32::MAX);

    /// Returns the slot version for a read that skipped a version above its timestamp. That write
    /// is already counted, but must appear to have happened after the read.
    pub fn before_last_write(self) -> SlotVersion {
        SlotVersion(self.0.wrapping_sub(1))
    }
}
