//! The generator behind `random()` after `setseed`. It produces the same numbers as PostgreSQL:
//! `xoroshiro128**` (Blackman and Vigna), seeded with SplitMix64. Its output is predictable, so
//! nothing else uses it.

/// The generator state.
#[derive(Clone, Copy, Debug)]
pub struct SeededRng(u64, u64);

impl SeededRng {
    /// Creates a generator from a seed between -1 and 1.
    pub fn new(seed: f64) -> SeededRng {
        let mut counter = (seed * ((1_u64 << 52) - 1) as f64) as i64 as u64;
        let mut mixed = || {
            counter = counter.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let bits = (counter ^ (counter >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            bits ^ (bits >> 31)
        };
        SeededRng(mixed(), mixed())
    }

    /// Returns the next random bits. Only the upper 52, from which PostgreSQL builds its fraction,
    /// are kept; the rest are zero.
    pub fn next_bits(&mut self) -> u64 {
        let (first, both) = (self.0, self.0 ^ self.1);
        *self = SeededRng(first.rotate_left(24) ^ both ^ (both << 16), both.rotate_left(37));
        first.wrapping_mul(5).rotate_left(7).wrapping_mul(9) & !0xfff
    }
}
