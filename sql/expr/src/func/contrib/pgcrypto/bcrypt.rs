//! The bcrypt password hash (Provos and Mazières, 1999), on the `blowfish` crate's key schedule.
//!
//! The `bcrypt` crate is not used because its cost loop cannot be interrupted, and the caller
//! chooses the cost: 2^31 rounds take days.

use blowfish::Blowfish;
use cairn_sql_types::Result;

/// The key schedule ignores any further bytes.
const MAX_KEY_BYTES: usize = 72;

/// Hashes `password`, up to its first zero byte, with 2^`cost` rounds. Calls `check_cancel` before
/// each round and returns its error.
pub fn hash(
    password: &[u8],
    salt: [u8; 16],
    cost: u32,
    check_cancel: &dyn Fn() -> Result<()>,
) -> Result<[u8; 23]> {
    let terminated = password.iter().copied().take_while(|byte| *byte != 0).chain([0]);
    let key: Vec<u8> = terminated.take(MAX_KEY_BYTES).collect();
    let mut cipher = Blowfish::bc_init_state();
    cipher.salted_expand_key(&salt, &key);
    for _ in 0..1u64 << cost {
        check_cancel()?;
        cipher.bc_expand_key(&key);
        cipher.bc_expand_key(&salt);
    }
    let mut text = *b"OrpheanBeholderScryDoubt";
    for block in text.chunks_exact_mut(8) {
        let word = |at: usize| u32::from_be_bytes(std::array::from_fn(|byte| block[at + byte]));
        let [left, right] = (0..64).fold([word(0), word(4)], |words, _| cipher.bc_encrypt(words));
        block[..4].copy_from_slice(&left.to_be_bytes());
        block[4..].copy_from_slice(&right.to_be_bytes());
    }
    Ok(std::array::from_fn(|at| text[at]))
}
