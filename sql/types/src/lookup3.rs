//! Bob Jenkins' `lookup3` hash in PostgreSQL's variant (`src/common/hashfn.c`). Used by the SQL
//! hash functions and by hash partitioning.

/// Seed of the extended 64-bit hash. `None` selects the 32-bit hash.
pub type Seed = Option<u64>;

struct HashState(u32, u32, u32);

impl HashState {
    fn new(length: usize, seed: Seed) -> HashState {
        let start = 0x9e37_79b9u32.wrapping_add(length as u32).wrapping_add(3_923_095);
        let mut state = HashState(start, start, start);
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

    /// The `mix` macro of lookup3. Each round updates one word and then rotates the roles of the
    /// three words.
    fn mix(&mut self) {
        let HashState(mut x, mut y, mut z) = *self;
        for rotation in [4, 6, 8, 16, 19, 4] {
            x = x.wrapping_sub(z) ^ z.rotate_left(rotation);
            z = z.wrapping_add(y);
            (x, y, z) = (y, z, x);
        }
        *self = HashState(x, y, z);
    }

    fn finish(self, seed: Seed) -> u64 {
        let (mut x, mut y, mut z) = (self.2, self.0, self.1);
        for rotation in [14, 11, 25, 16, 4, 14, 24] {
            x = (x ^ z).wrapping_sub(z.rotate_left(rotation));
            (x, y, z) = (y, z, x);
        }
        if seed.is_some() { u64::from(y) << 32 | u64::from(z) } else { z.into() }
    }
}

/// Equivalent to PostgreSQL's `hash_bytes` or `hash_bytes_extended`.
pub fn hash_bytes(bytes: &[u8], seed: Seed) -> u64 {
    let mut state = HashState::new(bytes.len(), seed);
    let word = |bytes: &[u8]| u32::from_le_bytes(bytes.try_into().expect("slice has 4 bytes"));
    let mut chunks = bytes.chunks_exact(12);
    for chunk in &mut chunks {
        state.add([word(&chunk[..4]), word(&chunk[4..8]), word(&chunk[8..])]);
        state.mix();
    }
    // The lowest byte of the third word is reserved for the length.
    let rest = chunks.remainder();
    let mut last = [0; 13];
    let (head, tail) = rest.split_at(rest.len().min(8));
    last[..head.len()].copy_from_slice(head);
    last[9..9 + tail.len()].copy_from_slice(tail);
    state.add([word(&last[..4]), word(&last[4..8]), word(&last[8..12])]);
    state.finish(seed)
}

/// Equivalent to PostgreSQL's `hash_bytes_uint32` or `hash_bytes_uint32_extended`.
pub fn hash_u32(word: u32, seed: Seed) -> u64 {
    let mut state = HashState::new(4, seed);
    state.add([word, 0, 0]);
    state.finish(seed)
}
