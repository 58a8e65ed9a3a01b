//! Public and secret keys. As in pgcrypto, a key must have exactly one subkey that can encrypt,
//! and its signatures are not checked.

use cairn_sql_types::Result;
use pgp::crypto::sym::SymmetricKeyAlgorithm;
use pgp::crypto::{Decryptor, checksum, rsa};
use pgp::packet::{PacketHeader, PublicSubkey, SecretSubkey};
use pgp::ser::Serialize;
use pgp::types::{KeyDetails, Mpi, Password, PlainSecretParams, PublicParams, SecretParams, Tag};

use super::packet::{self, Packet};
use super::{SessionKey, StdRng, corrupt, elgamal, failure};

/// The key ID of a message that hides its recipient.
const ANY_KEY: [u8; 8] = [0; 8];

/// Maximum size of a subkey. The library decrypts it in one step, which cannot be canceled.
const MAX_SUBKEY_BYTES: usize = 1 << 16;

/// Chooses a session key, and returns the packet from which the owner of `public_key` recovers it.
pub(super) fn encrypt_session_key(
    rng: &mut StdRng,
    public_key: &[u8],
    cipher: SymmetricKeyAlgorithm,
) -> Result<(Vec<u8>, SessionKey)> {
    let (Tag::PublicSubkey, body) = encryption_subkey(packet::read_all(public_key)?)? else {
        return Err(failure("Refusing to encrypt with secret key"));
    };
    let (subkey, key) = (public_subkey(&body)?, cipher.new_session_key(rng));
    let mut plain = vec![u8::from(cipher)];
    plain.extend_from_slice(key.as_ref());
    plain.extend(checksum::calculate_simple(key.as_ref()).to_be_bytes());
    let encrypted = match subkey.public_params() {
        PublicParams::RSA(public) => {
            rsa::encrypt(rng, &public.key, &plain).map_err(corrupt)?.to_bytes().map_err(corrupt)?
        }
        _ => elgamal::encrypt(rng, &body[6..], &plain).ok_or_else(|| corrupt(()))?,
    };
    let prefix = [&[3_u8][..], &id_of(&subkey)[..], &body[5..6]].concat();
    Ok((packet::write(Tag::PublicKeyEncryptedSessionKey, &prefix, &encrypted)?, SessionKey { cipher, key }))
}

/// Recovers the session key of a message. `password` is empty if `secret_key` is not protected.
pub(super) fn decrypt_session_key(
    packets: &[Packet],
    secret_key: &[u8],
    password: &str,
) -> Result<SessionKey> {
    let (Tag::SecretSubkey, body) = encryption_subkey(packet::read_all(secret_key)?)? else {
        return Err(failure("Cannot decrypt with public key"));
    };
    let mut subkey = secret_subkey(&body)?;
    let protection = match subkey.secret_params() {
        SecretParams::Plain(_) => None,
        SecretParams::Encrypted(secret) => Some(secret.string_to_key_id()),
    };
    // Newer kinds of protection allow Argon2, with which a key could demand gigabytes of memory.
    match protection {
        None => {}
        Some(254 | 255) if password.is_empty() => return Err(failure("Need password for secret key")),
        Some(254 | 255) => subkey.remove_password(&Password::from(password)).map_err(corrupt)?,
        _ => return Err(failure("Corrupt key packet")),
    }
    let own = id_of(subkey.public_key());
    let found =
        packets.iter().filter_map(recipient).find(|(id, _)| id[..] == own[..] || id[..] == ANY_KEY[..]);
    let (_, encrypted) = found.ok_or_else(|| failure("Wrong key"))?;
    let plain: Option<Vec<u8>> = match subkey.secret_params() {
        SecretParams::Plain(PlainSecretParams::RSA(secret)) => secret
            .decrypt(&Mpi::try_from_reader(encrypted).map_err(corrupt)?)
            .ok()
            .map(|plain| plain.to_vec()),
        SecretParams::Plain(PlainSecretParams::Elgamal(secret)) => {
            elgamal::decrypt(&body[6..], secret.as_bytes(), encrypted)
        }
        _ => None,
    };
    let Some([cipher, key @ .., high, low]) = plain.as_deref() else { return Err(corrupt(())) };
    checksum::simple([*high, *low], key).map_err(corrupt)?;
    Ok(SessionKey { cipher: (*cipher).into(), key: key.into() })
}

/// Returns the ID of a key's encryption subkey, or that of the key for which a message is meant.
pub(super) fn key_id(data: &[u8]) -> Result<String> {
    let packets = packet::read_all(data)?;
    let id = match packets.iter().find_map(recipient).map(|(id, _)| id.to_vec()) {
        Some(id) if id == ANY_KEY => return Ok("ANYKEY".to_owned()),
        Some(id) => id,
        None if packets.iter().any(|(tag, _)| *tag == Tag::SymKeyEncryptedSessionKey) => {
            return Ok("SYMKEY".to_owned());
        }
        None => match encryption_subkey(packets)? {
            (Tag::PublicSubkey, body) => id_of(&public_subkey(&body)?),
            (_, body) => id_of(secret_subkey(&body)?.public_key()),
        },
    };
    Ok(format!("{:016X}", u64::from_be_bytes(id.try_into().map_err(corrupt)?)))
}

/// Returns the key ID and the encrypted numbers, if a packet has a session key for a public key.
fn recipient((tag, body): &Packet) -> Option<(&[u8], &[u8])> {
    (*tag == Tag::PublicKeyEncryptedSessionKey && body.len() > 10 && body[0] == 3)
        .then(|| (&body[1..9], &body[10..]))
}

fn encryption_subkey(packets: Vec<Packet>) -> Result<Packet> {
    if packets.iter().filter(|(tag, _)| matches!(tag, Tag::PublicKey | Tag::SecretKey)).count() > 1 {
        return Err(failure("Several keys given - pgcrypto does not handle keyring"));
    }
    let mut found = None;
    for (tag, body) in
        packets.into_iter().filter(|(tag, _)| matches!(tag, Tag::PublicSubkey | Tag::SecretSubkey))
    {
        // The version and the algorithm: RSA or Elgamal, or one that only signs.
        match (body.first().copied(), body.get(5).copied()) {
            _ if body.len() > MAX_SUBKEY_BYTES => return Err(failure("Corrupt key packet")),
            (Some(4), Some(1 | 2 | 16)) if found.is_none() => found = Some((tag, body)),
            (Some(4), Some(1 | 2 | 16)) => return Err(failure("Several subkeys not supported")),
            (Some(4), Some(3 | 17)) => {}
            (Some(4), _) => return Err(failure("Unknown public-key encryption algorithm")),
            _ => return Err(failure("Only V4 key packets are supported")),
        }
    }
    found.ok_or_else(|| failure("No encryption key found"))
}

fn public_subkey(body: &[u8]) -> Result<PublicSubkey> {
    PublicSubkey::try_from_reader(PacketHeader::new_fixed(Tag::PublicSubkey, body.len() as u32), body)
        .map_err(corrupt)
}

fn secret_subkey(body: &[u8]) -> Result<SecretSubkey> {
    SecretSubkey::try_from_reader(PacketHeader::new_fixed(Tag::SecretSubkey, body.len() as u32), body)
        .map_err(corrupt)
}

fn id_of(subkey: &PublicSubkey) -> Vec<u8> {
    AsRef::<[u8]>::as_ref(&subkey.legacy_key_id()).to_vec()
}
