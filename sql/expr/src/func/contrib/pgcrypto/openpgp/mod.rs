//! The PGP functions of `pgcrypto`, which exchange the messages of RFC 4880.
//!
//! The `pgp` crate supplies the packet framing, key derivation, ciphers and keys. Its interface for
//! whole messages is not used, because it refuses forms that pgcrypto writes by default, such as a
//! key derived with SHA-1.

mod armor;
mod elgamal;
mod key;
mod message;
mod options;
mod packet;

use cairn_sql_types::builtin::{Bytea, Text, TextArray};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, interrupt};
use pgp::composed::RawSessionKey;
use pgp::crypto::sym::SymmetricKeyAlgorithm;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use self::options::Options;
use crate::EvalContext;
use crate::func::args::{bytea, text};
use crate::func::{Body, Builtin, TableFunction};

pub(crate) static FUNCTIONS: &[Builtin] = &[
    Builtin::new("pgp_sym_encrypt", &[Text, Text], Bytea, Body::Context(encrypt)).volatile(),
    Builtin::new("pgp_sym_encrypt", &[Text, Text, Text], Bytea, Body::Context(encrypt)).volatile(),
    Builtin::new("pgp_sym_decrypt", &[Bytea, Text], Text, Body::Plain(decrypt_text)),
    Builtin::new("pgp_sym_decrypt", &[Bytea, Text, Text], Text, Body::Plain(decrypt_text)),
    Builtin::new("pgp_sym_encrypt_bytea", &[Bytea, Text], Bytea, Body::Context(encrypt)).volatile(),
    Builtin::new("pgp_sym_encrypt_bytea", &[Bytea, Text, Text], Bytea, Body::Context(encrypt)).volatile(),
    Builtin::new("pgp_sym_decrypt_bytea", &[Bytea, Text], Bytea, Body::Plain(decrypt_bytea)),
    Builtin::new("pgp_sym_decrypt_bytea", &[Bytea, Text, Text], Bytea, Body::Plain(decrypt_bytea)),
    Builtin::new("pgp_pub_encrypt", &[Text, Bytea], Bytea, Body::Context(encrypt)).volatile(),
    Builtin::new("pgp_pub_encrypt", &[Text, Bytea, Text], Bytea, Body::Context(encrypt)).volatile(),
    Builtin::new("pgp_pub_decrypt", &[Bytea, Bytea], Text, Body::Plain(decrypt_text)),
    Builtin::new("pgp_pub_decrypt", &[Bytea, Bytea, Text], Text, Body::Plain(decrypt_text)),
    Builtin::new("pgp_pub_decrypt", &[Bytea, Bytea, Text, Text], Text, Body::Plain(decrypt_text)),
    Builtin::new("pgp_pub_encrypt_bytea", &[Bytea, Bytea], Bytea, Body::Context(encrypt)).volatile(),
    Builtin::new("pgp_pub_encrypt_bytea", &[Bytea, Bytea, Text], Bytea, Body::Context(encrypt)).volatile(),
    Builtin::new("pgp_pub_decrypt_bytea", &[Bytea, Bytea], Bytea, Body::Plain(decrypt_bytea)),
    Builtin::new("pgp_pub_decrypt_bytea", &[Bytea, Bytea, Text], Bytea, Body::Plain(decrypt_bytea)),
    Builtin::new("pgp_pub_decrypt_bytea", &[Bytea, Bytea, Text, Text], Bytea, Body::Plain(decrypt_bytea)),
    Builtin::new("pgp_key_id", &[Bytea], Text, Body::Plain(|a| Ok(Datum::text(key::key_id(bytea(&a[0]))?)))),
    Builtin::new("armor", &[Bytea], Text, Body::Plain(armor::armor)),
    Builtin::new("armor", &[Bytea, TextArray, TextArray], Text, Body::Plain(armor::armor)),
    Builtin::new("dearmor", &[Text], Bytea, Body::Plain(armor::dearmor)),
];

pub(crate) static SETS: &[TableFunction] =
    &[TableFunction::new("pgp_armor_headers", &[Text], &[("key", Text), ("value", Text)], |_, a| {
        Ok(Box::new(armor::headers(text(&a[0]))?.into_iter().map(Ok)))
    })];

/// The key that encrypts the data of one message.
struct SessionKey {
    cipher: SymmetricKeyAlgorithm,
    key: RawSessionKey,
}

/// Takes the data, a password or a public key, and the options.
fn encrypt(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let options = Options::parse(args.get(2).map_or("", text))?;
    let rng = &mut StdRng::from_seed(super::random_vec(context, 32).try_into().expect("it has 32 bytes"));
    let (mut output, key) = match &args[1] {
        Datum::Bytea(_) => key::encrypt_session_key(rng, bytea(&args[1]), options.cipher)?,
        password => message::protect_session_key(rng, text(password), &options)?,
    };
    let format = if options.is_unicode { b'u' } else { b't' };
    output.extend(match &args[0] {
        Datum::Bytea(_) => message::encrypt(rng, &key, b'b', bytea(&args[0]), &options)?,
        data if options.converts_crlf => {
            interrupt::reserve(2 * text(data).len());
            message::encrypt(rng, &key, format, text(data).replace('\n', "\r\n").as_bytes(), &options)?
        }
        data => message::encrypt(rng, &key, format, text(data).as_bytes(), &options)?,
    });
    Ok(Datum::Bytea(output.into()))
}

/// Takes the message, a password or a secret key with its password, and the options. Returns the
/// format of the data, the data and the options.
fn decrypt(args: &[Datum]) -> Result<(u8, Vec<u8>, Options)> {
    let (has_key, optional) = (matches!(args[1], Datum::Bytea(_)), |at: usize| args.get(at).map_or("", text));
    let options = Options::parse(optional(2 + usize::from(has_key)))?;
    let packets = packet::read_all(bytea(&args[0]))?;
    let key = match has_key {
        true => key::decrypt_session_key(&packets, bytea(&args[1]), optional(2))?,
        false => message::recover_session_key(&packets, text(&args[1]))?,
    };
    let (format, data) = message::decrypt(packets, &key)?;
    Ok((format, data, options))
}

fn decrypt_bytea(args: &[Datum]) -> Result<Datum> {
    Ok(Datum::Bytea(decrypt(args)?.1.into()))
}

fn decrypt_text(args: &[Datum]) -> Result<Datum> {
    let (format, data, options) = decrypt(args)?;
    if !matches!(format, b't' | b'u') {
        return Err(failure("Not text data"));
    }
    let data = String::from_utf8(data).ok().filter(|data| !data.contains('\0')).ok_or_else(|| {
        SqlError::new(SqlState::CHARACTER_NOT_IN_REPERTOIRE, "invalid byte sequence for encoding \"UTF8\"")
    })?;
    Ok(Datum::text(if options.converts_crlf { data.replace("\r\n", "\n") } else { data }))
}

fn random_bytes(rng: &mut StdRng, count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    rng.fill_bytes(&mut bytes);
    bytes
}

fn failure(message: &'static str) -> SqlError {
    SqlError::new(SqlState(*b"39000"), message)
}

/// Hides the cause of a failure, from which an attacker could learn about the plaintext.
fn corrupt<E>(_cause: E) -> SqlError {
    failure("Wrong key or corrupt data")
}
