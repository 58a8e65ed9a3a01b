//! Message digests: the SQL functions `md5` and `sha224` to `sha512`, and the interruptible hash
//! routines that `pgcrypto` and UUID generation also use.

use cairn_sql_types::builtin::{Bytea, Text};
use cairn_sql_types::{Datum, interrupt};
use md5::Md5;
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY};
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};

use super::super::args::*;
use super::super::{Body, Builtin};

fn md5_hex(data: &[u8]) -> Datum {
    Datum::text(format!("{:032x}", u128::from_be_bytes(md5(data))))
}

pub(super) static FUNCTIONS: &[Builtin] = &[
    Builtin::new("md5", &[Text], Text, Body::Plain(|a| Ok(md5_hex(text(&a[0]).as_bytes())))),
    Builtin::new("md5", &[Bytea], Text, Body::Plain(|a| Ok(md5_hex(bytea(&a[0]))))),
    Builtin::new("sha224", &[Bytea], Bytea, Body::Plain(|a| Ok(Datum::Bytea(sha224(bytea(&a[0])).into())))),
    Builtin::new("sha256", &[Bytea], Bytea, Body::Plain(|a| Ok(Datum::Bytea(sha256(bytea(&a[0])).into())))),
    Builtin::new("sha384", &[Bytea], Bytea, Body::Plain(|a| Ok(Datum::Bytea(sha384(bytea(&a[0])).into())))),
    Builtin::new("sha512", &[Bytea], Bytea, Body::Plain(|a| Ok(Datum::Bytea(sha512(bytea(&a[0])).into())))),
];

/// SHA-1 (FIPS 180-4).
pub fn sha1(data: &[u8]) -> Vec<u8> {
    let mut context = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    interrupt::chunks(data).for_each(|chunk| context.update(chunk));
    context.finish().as_ref().to_vec()
}

pub fn sha224(data: &[u8]) -> Vec<u8> {
    hasher_over::<Sha224>(data).finalize().to_vec()
}

pub fn sha256(data: &[u8]) -> Vec<u8> {
    hasher_over::<Sha256>(data).finalize().to_vec()
}

pub fn sha384(data: &[u8]) -> Vec<u8> {
    hasher_over::<Sha384>(data).finalize().to_vec()
}

pub fn sha512(data: &[u8]) -> Vec<u8> {
    hasher_over::<Sha512>(data).finalize().to_vec()
}

/// MD5 (RFC 1321).
pub fn md5(data: &[u8]) -> [u8; 16] {
    hasher_over::<Md5>(data).finalize().into()
}

fn hasher_over<D: Digest>(data: &[u8]) -> D {
    interrupt::chunks(data).fold(D::new(), |hasher, chunk| hasher.chain_update(chunk))
}
