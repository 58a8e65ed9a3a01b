//! The raw encryption functions of `pgcrypto`, with the ciphers AES, Blowfish, CAST5 and DES.
//!
//! The last argument of each has the form `algorithm[-mode][/pad:padding]`.

use aes::cipher::{Block, BlockCipherDecrypt, BlockCipherEncrypt, KeyInit};
use aes::{Aes128, Aes192, Aes256};
use blowfish::Blowfish;
use cairn_sql_types::builtin::{Bytea, Text};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, interrupt};
use cast5::Cast5;
use des::{Des, TdesEde3};

use super::invalid_parameter;
use crate::func::args::{bytea, text};
use crate::func::{Body, Builtin};

pub(crate) static CIPHERS: &[Builtin] = &[
    Builtin::new("encrypt", &[Bytea, Bytea, Text], Bytea, Body::Plain(|a| call("encrypt", encrypt, a))),
    Builtin::new("decrypt", &[Bytea, Bytea, Text], Bytea, Body::Plain(|a| call("decrypt", decrypt, a))),
    Builtin::new(
        "encrypt_iv",
        &[Bytea, Bytea, Bytea, Text],
        Bytea,
        Body::Plain(|a| call("encrypt_iv", encrypt, a)),
    ),
    Builtin::new(
        "decrypt_iv",
        &[Bytea, Bytea, Bytea, Text],
        Bytea,
        Body::Plain(|a| call("decrypt_iv", decrypt, a)),
    ),
];

/// A block cipher with its key.
trait BlockCipher {
    fn block_bytes(&self) -> usize;
    fn encipher(&self, block: &mut [u8]);
    fn decipher(&self, block: &mut [u8]);
}

impl<C: BlockCipherEncrypt + BlockCipherDecrypt> BlockCipher for C {
    fn block_bytes(&self) -> usize {
        C::block_size()
    }

    fn encipher(&self, block: &mut [u8]) {
        self.encrypt_block(<&mut Block<C>>::try_from(block).expect("the block is complete"));
    }

    fn decipher(&self, block: &mut [u8]) {
        self.decrypt_block(<&mut Block<C>>::try_from(block).expect("the block is complete"));
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Cbc,
    Cfb,
    Ecb,
}

struct Scheme {
    cipher: Box<dyn BlockCipher>,
    mode: Mode,
    is_padded: bool,
}

/// Converts data in place, given the initialization vector. Returns the reason for a failure.
type Conversion = fn(&Scheme, Vec<u8>, &mut Vec<u8>) -> std::result::Result<(), &'static str>;

impl Scheme {
    fn new(name: &str, key: &[u8]) -> Result<Scheme> {
        let name = name.to_ascii_lowercase();
        let invalid = |reason: &str| invalid_parameter(format!("Cannot use \"{name}\": {reason}"));
        let unknown = || invalid("No such cipher algorithm");
        let (cipher, options) = name.split_once('/').unwrap_or((name.as_str(), ""));
        let mut is_padded = true;
        for option in options.split('/').filter(|option| !option.is_empty()) {
            is_padded = match option.split_once(':') {
                Some(("pad", "pkcs")) => true,
                Some(("pad", "none")) => false,
                Some(("pad", _)) => return Err(unknown()),
                Some(_) => return Err(invalid("Unknown option")),
                None => return Err(invalid("Badly formatted type")),
            };
        }
        let (algorithm, mode) = match cipher.split_once('-').unwrap_or((cipher, "cbc")) {
            (algorithm, "cbc") => (algorithm, Mode::Cbc),
            (algorithm, "cfb") => (algorithm, Mode::Cfb),
            (algorithm, "ecb") => (algorithm, Mode::Ecb),
            _ => return Err(unknown()),
        };
        let cipher = match (algorithm, key.len()) {
            ("aes" | "rijndael", 0..=16) => with_key::<Aes128>(key, 16),
            ("aes" | "rijndael", 17..=24) => with_key::<Aes192>(key, 24),
            ("aes" | "rijndael", _) => with_key::<Aes256>(key, 32),
            // Blowfish repeats its key, but the library requires 4 bytes.
            ("bf" | "blowfish", length @ 0..=3) => with_key::<Blowfish>(&key.repeat(4), 4 * length.max(1)),
            ("bf" | "blowfish", length) => with_key::<Blowfish>(key, length.min(56)),
            _ if mode == Mode::Cfb => return Err(unknown()),
            ("des", _) => with_key::<Des>(key, 8),
            ("des3" | "3des", _) => with_key::<TdesEde3>(key, 24),
            // CAST5 pads its key, and uses fewer rounds up to 10 bytes.
            ("cast5", length) => with_key::<Cast5>(key, length.clamp(5, 16)),
            _ => return Err(unknown()),
        };
        Ok(Scheme { cipher, mode, is_padded: is_padded && mode != Mode::Cfb })
    }

    fn accepts_length(&self, length: usize) -> bool {
        self.mode == Mode::Cfb || length.is_multiple_of(self.cipher.block_bytes())
    }
}

fn with_key<C: BlockCipher + KeyInit + 'static>(key: &[u8], length: usize) -> Box<dyn BlockCipher> {
    Box::new(C::new_from_slice(&resized(key, length)).expect("the cipher accepts this length"))
}

/// Truncates `bytes`, or extends them with zeros.
fn resized(bytes: &[u8], length: usize) -> Vec<u8> {
    bytes.iter().copied().chain(std::iter::repeat(0)).take(length).collect()
}

fn call(function: &str, convert: Conversion, args: &[Datum]) -> Result<Datum> {
    let scheme = Scheme::new(text(&args[args.len() - 1]), bytea(&args[1]))?;
    let iv: &[u8] = if args.len() == 4 { bytea(&args[2]) } else { &[] };
    let size = scheme.cipher.block_bytes();
    let mut data = Vec::with_capacity(bytea(&args[0]).len() + size);
    data.extend_from_slice(bytea(&args[0]));
    convert(&scheme, resized(iv, size), &mut data)
        .map_err(|reason| SqlError::new(SqlState(*b"39000"), format!("{function} error: {reason}")))?;
    Ok(Datum::Bytea(data.into()))
}

fn encrypt(
    scheme: &Scheme,
    mut previous: Vec<u8>,
    data: &mut Vec<u8>,
) -> std::result::Result<(), &'static str> {
    let size = previous.len();
    if scheme.is_padded {
        let padding = size - data.len() % size;
        data.resize(data.len() + padding, padding as u8);
    }
    if !scheme.accepts_length(data.len()) {
        return Err("Encryption failed");
    }
    for block in data.chunks_mut(size) {
        interrupt::checkpoint();
        match scheme.mode {
            Mode::Cbc => {
                xor(block, &previous);
                scheme.cipher.encipher(block);
            }
            Mode::Cfb => {
                scheme.cipher.encipher(&mut previous);
                xor(block, &previous);
            }
            Mode::Ecb => scheme.cipher.encipher(block),
        }
        previous[..block.len()].copy_from_slice(block);
    }
    Ok(())
}

fn decrypt(
    scheme: &Scheme,
    mut previous: Vec<u8>,
    data: &mut Vec<u8>,
) -> std::result::Result<(), &'static str> {
    const FAILED: &str = "Decryption failed";
    if !scheme.accepts_length(data.len()) {
        return Err(FAILED);
    }
    let size = previous.len();
    let mut current = vec![0; size];
    for block in data.chunks_mut(size) {
        interrupt::checkpoint();
        current[..block.len()].copy_from_slice(block);
        match scheme.mode {
            Mode::Cbc | Mode::Ecb => scheme.cipher.decipher(block),
            Mode::Cfb => scheme.cipher.encipher(&mut previous),
        }
        if scheme.mode != Mode::Ecb {
            xor(block, &previous);
        }
        std::mem::swap(&mut previous, &mut current);
    }
    if scheme.is_padded {
        let last = data.last().copied().unwrap_or(0);
        let padding = usize::from(last);
        if !(1..=size).contains(&padding) || !data.ends_with(&vec![last; padding]) {
            return Err(FAILED);
        }
        data.truncate(data.len() - padding);
    }
    Ok(())
}

fn xor(block: &mut [u8], mask: &[u8]) {
    block.iter_mut().zip(mask).for_each(|(byte, mask)| *byte ^= mask);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// OpenSSL 3 omits these by default. The vectors are from RFC 2144 and FIPS 81.
    #[test]
    fn cast5_and_des_match_the_published_vectors() {
        let key = 0x0123_4567_1234_5678_2345_6789_3456_789a_u128.to_be_bytes();
        let block = 0x0123_4567_89ab_cdef_u64.to_be_bytes();
        for (name, key, data, expected) in [
            ("cast5", &key[..], block, 0x238b_4fe5_847e_44b2_u64),
            ("cast5", &key[..5], block, 0x7ac8_16d1_6e9b_302e),
            ("des", &block[..], *b"Now is t", 0x3fa4_0e8a_984d_4815),
        ] {
            let mut data = data.to_vec();
            encrypt(&Scheme::new(&format!("{name}-ecb/pad:none"), key).unwrap(), vec![0; 8], &mut data)
                .unwrap();
            assert_eq!(data, expected.to_be_bytes(), "{name}");
        }
    }

    /// OpenSSL 3 omits Blowfish by default, so a recording from PostgreSQL cannot cover it.
    #[test]
    fn blowfish_matches_the_published_vectors() {
        for (key, expected) in [
            (&[0xf0_u8][..], 0xf9ad_597c_49db_005e_u64),
            (&[0xf0, 0xe1, 0xd2, 0xc3][..], 0xbe1e_6394_0864_0f05),
        ] {
            let mut data = 0xfedc_ba98_7654_3210_u64.to_be_bytes().to_vec();
            encrypt(&Scheme::new("bf-ecb/pad:none", key).unwrap(), vec![0; 8], &mut data).unwrap();
            assert_eq!(data, expected.to_be_bytes());
        }
    }
}
