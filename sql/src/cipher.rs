//! Authenticated encryption with AES-256-GCM, for backups and for the payloads of jobs.

use std::num::NonZeroU32;

use cairn_kv::env::Rng;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::{hmac, pbkdf2};

/// A key. Nonces are random, so it must encrypt fewer than 2^32 messages (NIST SP 800-38D).
pub struct Cipher(LessSafeKey);

impl Cipher {
    /// Derives the key for `purpose` from a random `secret`.
    pub fn new(secret: &[u8], purpose: &str) -> Cipher {
        let key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), purpose.as_bytes());
        Cipher(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key.as_ref()).expect("the key has 256 bits")))
    }

    /// Returns the ciphertext, the tag and the nonce. Decryption requires the same `context`.
    pub fn encrypt(&self, rng: &dyn Rng, context: &str, mut data: Vec<u8>) -> Vec<u8> {
        let nonce: [u8; NONCE_LEN] = random_bytes(rng);
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(context), &mut data)
            .expect("messages are far below 64 GiB");
        data.extend_from_slice(&nonce);
        data
    }

    /// Returns `None` if the key or the context is wrong, or if the message has been changed.
    pub fn decrypt(&self, context: &str, encrypted: &[u8]) -> Option<Vec<u8>> {
        let (data, nonce) = encrypted.split_last_chunk::<NONCE_LEN>()?;
        let (mut data, nonce) = (data.to_vec(), Nonce::assume_unique_for_key(*nonce));
        let len = self.0.open_in_place(nonce, Aad::from(context), &mut data).ok()?.len();
        data.truncate(len);
        Some(data)
    }
}

/// Derives a 256-bit secret from a passphrase with PBKDF2-HMAC-SHA256. This is slow on purpose.
pub fn derive_secret(passphrase: &str, salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
    let mut secret = vec![0; 32];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, passphrase.as_bytes(), &mut secret);
    secret
}

pub fn random_bytes<const N: usize>(rng: &dyn Rng) -> [u8; N] {
    std::array::from_fn(|_| rng.next_u64() as u8)
}
