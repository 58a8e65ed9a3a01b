//! Bob Jenkins' `lookup3` as PostgreSQL begins and ends it: for its hash functions, and to tell partitions by HASH apart.

/// `None`: the form of 32 bits.
pub type Seed = Option<u64>;

struct State(u32, u32, u32);

impl State {
    fn new(length: usize, seed: Seed) -> State {
        let start = 0x9e37_79b9u32.wrapping_add(length as u32).wrapping_add(3_923_095);
        let mut state = State(start, start, start);
        if let Some(seed) = seed.filter(|seed| *seed != 0) {
            state.0 = state.0.wrapping_add((seed >> 32) as u32);
            state.1 = state.1.wrapping_add(seed as u32);
            state.mix();
        }
        state
    }

    fn add(&mut self, words: [u32; 3]) {
        self.0 = self.0.wrapping_add(words[0]);
        self.1 = self.1.wrapping_add(words[1]);
        self.2 = self.2.wrapping_add(words[2]);
    }

    /// Each step changes one word by another; then the next one's turn comes.
    fn mix(&mut self) {
        let State(mut x, mut y, mut z) = *self;
        for turn in [4, 6, 8, 16, 19, 4] {
            x = x.wrapping_sub(z) ^ z.rotate_left(turn);
            z = z.wrapping_add(y);
            (x, y, z) = (y, z, x);
        }
        *self = State(x, y, z);
    }

    fn finish(self, seed: Seed) -> u64 {
        let (mut x, mut y, mut z) = (self.2, self.0, self.1);
        for turn in [14, 11, 25, 16, 4, 14, 24] {
            x = (x ^ z).wrapping_sub(z.rotate_left(turn));
            (x, y, z) = (y, z, x);
        }
        if seed.is_some() { u64::from(y) << 32 | u64::from(z) } else { z.into() }
    }
}

/// The hash of bytes.
pub fn of_bytes(bytes: &[u8], seed: Seed) -> u64 {
    let mut state = State::new(bytes.len(), seed);
    let word = |bytes: &[u8]| u32::from_le_bytes(bytes.try_into().expect("four bytes"));
    let mut chunks = bytes.chunks_exact(12);
    for chunk in &mut chunks {
        state.add([word(&chunk[..4]), word(&chunk[4..8]), word(&chunk[8..])]);
        state.mix();
    }
    // The lowest byte of the third word is the length's.
    let rest = chunks.remainder();
    let mut last = [0; 13];
    let (head, tail) = rest.split_at(rest.len().min(8));
    last[..head.len()].copy_from_slice(head);
    last[9..9 + tail.len()].copy_from_slice(tail);
    state.add([word(&last[..4]), word(&last[4..8]), word(&last[8..12])]);
    state.finish(seed)
}

/// The hash of four bytes.
pub fn of_word(word: u32, seed: Seed) -> u64 {
    let mut state = State::new(4, seed);
    state.add([word, 0, 0]);
    state.finish(seed)
}
