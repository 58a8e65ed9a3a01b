//! The `pgcrypto` extension: digests, HMAC, random bytes, password hashing, raw encryption and
//! OpenPGP.

mod bcrypt;
pub(crate) mod cipher;
pub(crate) mod openpgp;
mod password;

use cairn_sql_types::builtin::{Bytea, Int4, Text};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, interrupt};
use hmac::{EagerHash, Hmac, KeyInit, Mac};
use md5::Md5;
use sha2::{Sha224, Sha256, Sha384, Sha512};

use crate::EvalContext;
use crate::func::args::*;
use crate::func::string::digest::{md5, sha1, sha224, sha256, sha384, sha512};
use crate::func::{Body, Builtin};

/// Maximum length that `gen_random_bytes` accepts.
const MAX_RANDOM_BYTES: i32 = 1024;

/// A hash algorithm that `digest` and `hmac` accept.
struct Digest {
    hash: fn(data: &[u8]) -> Vec<u8>,
    hmac: fn(key: &[u8], data: &[u8]) -> Vec<u8>,
}

impl Digest {
    fn from_name(name: &str) -> Result<Digest> {
        Ok(match name.to_ascii_lowercase().as_str() {
            "md5" => Digest { hash: |data| md5(data).to_vec(), hmac: hmac_with::<Md5> },
            "sha1" | "sha-1" => Digest { hash: sha1, hmac: hmac_sha1 },
            "sha224" | "sha-224" => Digest { hash: sha224, hmac: hmac_with::<Sha224> },
            "sha256" | "sha-256" => Digest { hash: sha256, hmac: hmac_with::<Sha256> },
            "sha384" | "sha-384" => Digest { hash: sha384, hmac: hmac_with::<Sha384> },
            "sha512" | "sha-512" => Digest { hash: sha512, hmac: hmac_with::<Sha512> },
            _ => return Err(invalid_parameter(format!("Cannot use \"{name}\": No such hash algorithm"))),
        })
    }

    /// HMAC (RFC 2104).
    fn compute_hmac(&self, key: &[u8], data: &[u8]) -> Vec<u8> {
        (self.hmac)(key, data)
    }
}

fn hmac_with<D: EagerHash>(key: &[u8], data: &[u8]) -> Vec<u8> {
    let mac = Hmac::<D>::new_from_slice(key).expect("HMAC accepts keys of any length");
    interrupt::chunks(data).fold(mac, |mac, chunk| mac.chain_update(chunk)).finalize().into_bytes().to_vec()
}

fn hmac_sha1(key: &[u8], data: &[u8]) -> Vec<u8> {
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key);
    let mut context = ring::hmac::Context::with_key(&key);
    interrupt::chunks(data).for_each(|chunk| context.update(chunk));
    context.sign().as_ref().to_vec()
}

fn invalid_parameter(message: impl Into<std::borrow::Cow<'static, str>>) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
}

fn digest(data: &[u8], name: &Datum) -> Result<Datum> {
    Ok(Datum::Bytea((Digest::from_name(text(name))?.hash)(data).into()))
}

fn hmac(data: &[u8], key: &[u8], name: &Datum) -> Result<Datum> {
    Ok(Datum::Bytea(Digest::from_name(text(name))?.compute_hmac(key, data).into()))
}

/// Returns `count` unpredictable bytes from the node's random number generator.
fn random_vec(c: &EvalContext, count: usize) -> Vec<u8> {
    let words = (0..count.div_ceil(8)).flat_map(|_| c.session.random().to_le_bytes());
    words.take(count).collect()
}

fn random_bytes(c: &EvalContext, count: i32) -> Result<Datum> {
    if !(1..=MAX_RANDOM_BYTES).contains(&count) {
        return Err(SqlError::new(SqlState(*b"39000"), "Length not in range"));
    }
    Ok(Datum::Bytea(random_vec(c, count as usize).into()))
}

pub(crate) static LISTS: &[&[Builtin]] = &[FUNCTIONS];

static FUNCTIONS: &[Builtin] = &[
    Builtin::new("digest", &[Text, Text], Bytea, Body::Plain(|a| digest(text(&a[0]).as_bytes(), &a[1]))),
    Builtin::new("digest", &[Bytea, Text], Bytea, Body::Plain(|a| digest(bytea(&a[0]), &a[1]))),
    Builtin::new(
        "hmac",
        &[Text, Text, Text],
        Bytea,
        Body::Plain(|a| hmac(text(&a[0]).as_bytes(), text(&a[1]).as_bytes(), &a[2])),
    ),
    Builtin::new(
        "hmac",
        &[Bytea, Bytea, Text],
        Bytea,
        Body::Plain(|a| hmac(bytea(&a[0]), bytea(&a[1]), &a[2])),
    ),
    Builtin::new("gen_random_bytes", &[Int4], Bytea, Body::Context(|c, a| random_bytes(c, int4(&a[0]))))
        .volatile(),
    Builtin::new("gen_salt", &[Text], Text, Body::Context(|c, a| password::gen_salt(c, text(&a[0]), 0)))
        .volatile(),
    Builtin::new(
        "gen_salt",
        &[Text, Int4],
        Text,
        Body::Context(|c, a| password::gen_salt(c, text(&a[0]), int4(&a[1]))),
    )
    .volatile(),
    Builtin::new(
        "crypt",
        &[Text, Text],
        Text,
        Body::Context(|c, a| password::crypt(c, text(&a[0]), text(&a[1]))),
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn hexadecimal(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn digests_match_test_vectors() {
        let of = |name: &str| hexadecimal(&(Digest::from_name(name).unwrap().hash)(b"abc"));
        assert_eq!(of("SHA1"), "a9993e364706816aba3e25717850c26c9cd0d89d");
        assert_eq!(of("sha-256"), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
        let keyed = |name: &str, key: &str| {
            hexadecimal(&Digest::from_name(name).unwrap().compute_hmac(key.as_bytes(), b"data"))
        };
        assert_eq!(keyed("md5", "key"), "9d5c73ef85594d34ec4438b7c97e51d8");
        let long = keyed("sha256", &"k".repeat(200));
        assert_eq!(long, "0163658d479ec73f2b801df07141db1426aaae2c6b5e8e6d9e6789f92f5e2b4f");
        assert!(Digest::from_name("crc").is_err());
    }
}
