//! The simulator's seeded random number generator.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::env::Rng;

const GOLDEN_GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// SplitMix64 (Steele, Lea and Flood, 2014). The state is a single counter, so no lock is needed.
/// Each consumer has its own stream, so that an extra draw in one does not change the others.
pub struct SimRng {
    state: AtomicU64,
}

impl SimRng {
    pub fn new(seed: u64) -> SimRng {
        SimRng { state: AtomicU64::new(mix(seed)) }
    }

    /// Creates an independent stream for the consumer called `name`.
    pub fn stream(seed: u64, name: &str) -> SimRng {
        let label =
            name.bytes().fold(0xcbf2_9ce4_8422_2325u64, |h, b| (h ^ b as u64).wrapping_mul(0x0100_0000_01b3));
        SimRng::new(seed ^ label)
    }

    /// Returns 64 random bits.
    pub fn draw(&self) -> u64 {
        let counter = self.state.fetch_add(GOLDEN_GAMMA, Ordering::Relaxed).wrapping_add(GOLDEN_GAMMA);
        mix(counter)
    }

    /// Returns a number below `bound`, or zero if `bound` is zero. The bias is below 2⁻³² for the
    /// bounds that simulations use.
    pub fn below(&self, bound: u64) -> u64 {
        ((u128::from(self.draw()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a number in `[low, high]`.
    pub fn between(&self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low).saturating_add(1))
    }

    /// Returns true with probability `1/n`.
    pub fn one_in(&self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Returns a random element of `items`, which must not be empty.
    pub fn choose<'a, T>(&self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }
}

impl Rng for SimRng {
    fn next_u64(&self) -> u64 {
        self.draw()
    }
}

fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
