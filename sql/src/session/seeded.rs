//! The numbers of `random()` after `setseed`, which are PostgreSQL 15's: xoroshiro128** of Blackman and Vigna, begun by SplitMix64.
//! They can be foretold, so nothing else draws from them.

/// Where the numbers stand.
#[derive(Clone, Copy, Debug)]
pub struct Seeded(u64, u64);

impl Seeded {
    /// For a seed from -1 to 1.
    pub fn new(seed: f64) -> Seeded {
        let mut counter = (seed * ((1_u64 << 52) - 1) as f64) as i64 as u64;
        let mut mixed = || {
            counter = counter.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let bits = (counter ^ (counter >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            bits ^ (bits >> 31)
        };
        Seeded(mixed(), mixed())
    }

    /// The next bits, of which PostgreSQL makes its fraction of the upper 52: the others are zero.
    pub fn draw(&mut self) -> u64 {
        let (first, both) = (self.0, self.0 ^ self.1);
        *self = Seeded(first.rotate_left(24) ^ both ^ (both << 16), both.rotate_left(37));
        first.wrapping_mul(5).rotate_left(7).wrapping_mul(9) & !0xfff
    }
}
