//! The options argument of the PGP functions: `name=value` pairs, separated by commas.

use cairn_sql_types::Result;
use pgp::crypto::hash::HashAlgorithm;
use pgp::crypto::sym::SymmetricKeyAlgorithm;

use super::failure;

pub(super) struct Options {
    pub cipher: SymmetricKeyAlgorithm,
    /// 0: none, 1: ZIP, 2: ZLIB.
    pub compression: u8,
    pub compression_level: u32,
    pub converts_crlf: bool,
    /// Whether the message has a modification detection code.
    pub has_mdc: bool,
    /// Whether the password encrypts a random key instead of the data.
    pub has_session_key: bool,
    pub is_unicode: bool,
    /// 0: unsalted, 1: salted, 3: salted and iterated.
    pub s2k_mode: u32,
    /// The number of bytes to hash, in the encoding of RFC 4880, section 3.7.1.3.
    pub s2k_count: Option<u8>,
    pub s2k_digest: HashAlgorithm,
    pub s2k_cipher: Option<SymmetricKeyAlgorithm>,
}

impl Options {
    /// Fails with 39000 for an unknown option or a bad value.
    pub fn parse(text: &str) -> Result<Options> {
        let mut options = Options {
            cipher: SymmetricKeyAlgorithm::AES128,
            compression: 0,
            compression_level: 6,
            converts_crlf: false,
            has_mdc: true,
            has_session_key: false,
            is_unicode: false,
            s2k_mode: 3,
            s2k_count: None,
            s2k_digest: HashAlgorithm::Sha1,
            s2k_cipher: None,
        };
        let illegal = || failure("Illegal argument to function");
        for pair in text.to_ascii_lowercase().split_terminator(',') {
            let (name, value) = pair.split_once('=').ok_or_else(illegal)?;
            let value = value.trim();
            match (name.trim(), value.parse::<u32>()) {
                ("cipher-algo", _) => options.cipher = cipher(value)?,
                ("s2k-cipher-algo", _) => options.s2k_cipher = Some(cipher(value)?),
                ("s2k-digest-algo", _) => options.s2k_digest = digest(value)?,
                ("compress-algo", Ok(number @ 0..=2)) => options.compression = number as u8,
                ("compress-level", Ok(level @ 0..=9)) => options.compression_level = level,
                ("convert-crlf", Ok(flag)) => options.converts_crlf = flag != 0,
                ("disable-mdc", Ok(flag)) => options.has_mdc = flag == 0,
                ("sess-key", Ok(flag)) => options.has_session_key = flag != 0,
                ("unicode-mode", Ok(flag)) => options.is_unicode = flag != 0,
                ("s2k-mode", Ok(mode @ (0 | 1 | 3))) => options.s2k_mode = mode,
                ("s2k-count", Ok(count @ 1024..=65_011_712)) if options.s2k_mode == 3 => {
                    let decode = |code: u8| (16 + u32::from(code % 16)) << (code / 16 + 6);
                    options.s2k_count = (0..=u8::MAX).find(|code| decode(*code) >= count);
                }
                _ => return Err(illegal()),
            }
        }
        Ok(options)
    }
}

fn cipher(name: &str) -> Result<SymmetricKeyAlgorithm> {
    Ok(match name {
        "aes" | "aes128" => SymmetricKeyAlgorithm::AES128,
        "aes192" => SymmetricKeyAlgorithm::AES192,
        "aes256" => SymmetricKeyAlgorithm::AES256,
        "3des" => SymmetricKeyAlgorithm::TripleDES,
        "bf" | "blowfish" => SymmetricKeyAlgorithm::Blowfish,
        "cast5" => SymmetricKeyAlgorithm::CAST5,
        _ => return Err(failure("Unsupported cipher algorithm")),
    })
}

fn digest(name: &str) -> Result<HashAlgorithm> {
    Ok(match name {
        "md5" => HashAlgorithm::Md5,
        "sha1" | "sha-1" => HashAlgorithm::Sha1,
        "ripemd160" => HashAlgorithm::Ripemd160,
        "sha256" => HashAlgorithm::Sha256,
        "sha384" => HashAlgorithm::Sha384,
        "sha512" => HashAlgorithm::Sha512,
        _ => return Err(failure("Unsupported digest algorithm")),
    })
}
