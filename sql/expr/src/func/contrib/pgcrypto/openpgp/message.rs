//! The packets of an encrypted message: the session key under a password, and the data.

use cairn_sql_types::{Result, interrupt};
use flate2::Compression;
use flate2::bufread::{DeflateEncoder, ZlibEncoder};
use pgp::crypto::sym::SymmetricKeyAlgorithm;
use pgp::packet::Decompressor;
use pgp::ser::Serialize;
use pgp::types::{StringToKey, Tag};

use super::options::Options;
use super::packet::{self, Packet};
use super::{SessionKey, StdRng, corrupt, failure, random_bytes};
use crate::func::string::digest::sha1;

/// The header of the packet with the modification detection code, which is a SHA-1 hash.
const MDC_HEADER: [u8; 2] = [0xd3, 0x14];
const MDC_BYTES: usize = 20;

/// Maximum size of a session key with the number of its cipher.
const MAX_WRAPPED_KEY_BYTES: usize = 33;

/// Chooses a session key, and returns the packet from which `password` recovers it.
pub(super) fn protect_session_key(
    rng: &mut StdRng,
    password: &str,
    options: &Options,
) -> Result<(Vec<u8>, SessionKey)> {
    check_password(password)?;
    let (cipher, hash_alg) = (options.cipher, options.s2k_digest);
    let salt: [u8; 8] = random_bytes(rng, 8).try_into().expect("it has 8 bytes");
    // By default, 65,536 to 253,952 bytes are hashed.
    let count = options.s2k_count.unwrap_or(96 + salt[0] % 32);
    let s2k = match options.s2k_mode {
        0 => StringToKey::Simple { hash_alg },
        1 => StringToKey::Salted { hash_alg, salt },
        _ => StringToKey::IteratedAndSalted { hash_alg, salt, count },
    };
    let outer = options.s2k_cipher.filter(|_| options.has_session_key).unwrap_or(cipher);
    let mut key = s2k.derive_key(password.as_bytes(), outer.key_size()).map_err(corrupt)?;
    let mut body = s2k.to_bytes().map_err(corrupt)?;
    if options.has_session_key {
        let derived = std::mem::replace(&mut key, cipher.new_session_key(rng));
        let mut wrapped = vec![u8::from(cipher)];
        wrapped.extend_from_slice(key.as_ref());
        outer
            .encrypt_with_iv_regular(derived.as_ref(), &vec![0; outer.block_size()], &mut wrapped)
            .map_err(corrupt)?;
        body.extend(wrapped);
    }
    Ok((
        packet::write(Tag::SymKeyEncryptedSessionKey, &[4, outer.into()], &body)?,
        SessionKey { cipher, key },
    ))
}

/// Returns the session key for a password. A wrong one is usually detected only with the data.
pub(super) fn recover_session_key(packets: &[Packet], password: &str) -> Result<SessionKey> {
    check_password(password)?;
    let found = packets.iter().find(|(tag, _)| *tag == Tag::SymKeyEncryptedSessionKey);
    // Other modes include Argon2, with which a message could demand gigabytes of memory.
    let Some(body @ [4, _, 0 | 1 | 3, ..]) = found.map(|(_, body)| &body[..]) else {
        return Err(corrupt(()));
    };
    let (cipher, mut rest) = (SymmetricKeyAlgorithm::from(body[1]), &body[2..]);
    let s2k = StringToKey::try_from_reader(&mut rest).map_err(corrupt)?;
    let key = s2k.derive_key(password.as_bytes(), cipher.key_size()).map_err(corrupt)?;
    if rest.is_empty() {
        return Ok(SessionKey { cipher, key });
    }
    if rest.len() > MAX_WRAPPED_KEY_BYTES {
        return Err(corrupt(()));
    }
    let mut wrapped = rest.to_vec();
    cipher
        .decrypt_with_iv_regular(key.as_ref(), &vec![0; cipher.block_size()], &mut wrapped)
        .map_err(corrupt)?;
    Ok(SessionKey { cipher: wrapped[0].into(), key: wrapped[1..].to_vec().into() })
}

/// Returns the encrypted packet for `data`. `format` is `b`, `t` or `u`.
pub(super) fn encrypt(
    rng: &mut StdRng,
    session: &SessionKey,
    format: u8,
    data: &[u8],
    options: &Options,
) -> Result<Vec<u8>> {
    // The data has no file name and no date.
    let mut plain = packet::write(Tag::LiteralData, &[format, 0, 0, 0, 0, 0], data)?;
    if options.compression != 0 && options.compression_level != 0 {
        let level = Compression::new(options.compression_level);
        let compressed = match options.compression {
            1 => packet::read_to_end(&mut DeflateEncoder::new(&plain[..], level)),
            _ => packet::read_to_end(&mut ZlibEncoder::new(&plain[..], level)),
        };
        plain = packet::write(Tag::CompressedData, &[options.compression], &compressed.map_err(corrupt)?)?;
    }
    interrupt::reserve(plain.len());
    let block = session.cipher.block_size();
    let mut prefix = random_bytes(rng, block);
    prefix.extend_from_within(block - 2..);
    if options.has_mdc {
        plain = [&prefix[..], &plain[..], &MDC_HEADER[..]].concat();
        let mut hash = sha1(&plain);
        plain.reserve_exact(MDC_BYTES);
        plain.append(&mut hash);
        encrypt_cfb(session, vec![0; block], &mut plain)?;
        return packet::write(Tag::SymEncryptedProtectedData, &[1], &plain);
    }
    // The feedback restarts after the prefix.
    encrypt_cfb(session, vec![0; block], &mut prefix)?;
    encrypt_cfb(session, prefix[2..].to_vec(), &mut plain)?;
    packet::write(Tag::SymEncryptedData, &prefix, &plain)
}

/// Decrypts the last packet of a message. Returns the format of its data, and the data.
pub(super) fn decrypt(mut packets: Vec<Packet>, session: &SessionKey) -> Result<(u8, Vec<u8>)> {
    let SessionKey { cipher, key } = session;
    let (tag, mut data) = packets.pop().ok_or_else(|| corrupt(()))?;
    let is_preamble = |(tag, _): &Packet| {
        matches!(tag, Tag::SymKeyEncryptedSessionKey | Tag::PublicKeyEncryptedSessionKey | Tag::Marker)
    };
    let (block, mut has_valid_prefix) = (cipher.block_size(), true);
    if !packets.iter().all(is_preamble)
        || block == 0
        || key.len() != cipher.key_size()
        || data.len() < block + 2
    {
        return Err(corrupt(()));
    }
    match tag {
        Tag::SymEncryptedProtectedData if data[0] == 1 && data.len() > block + 4 + MDC_BYTES => {
            decrypt_cfb(session, vec![0; block], &mut data[1..])?;
            let hash = data.split_off(data.len() - MDC_BYTES);
            let difference = sha1(&data[1..]).into_iter().zip(hash).fold(0_u8, |all, (a, b)| all | (a ^ b));
            if difference != 0 || !data.ends_with(&MDC_HEADER) {
                return Err(corrupt(()));
            }
            data.truncate(data.len() - MDC_HEADER.len());
            // The version and the prefix.
            data.drain(..block + 3);
        }
        Tag::SymEncryptedData => {
            let mut prefix: Vec<u8> = data.drain(..block + 2).collect();
            decrypt_cfb(session, prefix[2..].to_vec(), &mut data)?;
            decrypt_cfb(session, vec![0; block], &mut prefix)?;
            has_valid_prefix = prefix[block - 2..block] == prefix[block..];
        }
        _ => return Err(corrupt(())),
    }
    let mut inner = packet::read_all(&data)?;
    if let [(Tag::CompressedData, body)] = &inner[..] {
        data = packet::read_to_end(&mut Decompressor::from_reader(&body[..]).map_err(corrupt)?)
            .map_err(corrupt)?;
        inner = packet::read_all(&data)?;
    }
    // The prefix repeats 2 bytes. An earlier check would tell an attacker more (Mister and
    // Zuccherato, "An Attack on CFB Mode Encryption as Used by OpenPGP", 2005).
    let is_intact = inner.len() == 1 && has_valid_prefix;
    let Some((Tag::LiteralData, mut body)) = inner.pop().filter(|_| is_intact) else {
        return Err(corrupt(()));
    };
    let header = body.get(1).map(|name_bytes| 6 + usize::from(*name_bytes)).filter(|end| *end <= body.len());
    let (header, format) = (header.ok_or_else(|| corrupt(()))?, body[0]);
    body.drain(..header);
    Ok((format, body))
}

/// Encrypts in CFB mode. The library gets one chunk at a time, because it cannot be canceled.
fn encrypt_cfb(session: &SessionKey, mut iv: Vec<u8>, data: &mut [u8]) -> Result<()> {
    for chunk in data.chunks_mut(packet::CHUNK_BYTES) {
        interrupt::checkpoint();
        session.cipher.encrypt_with_iv_regular(session.key.as_ref(), &iv, chunk).map_err(corrupt)?;
        iv = chunk[chunk.len().saturating_sub(iv.len())..].to_vec();
    }
    Ok(())
}

fn decrypt_cfb(session: &SessionKey, mut iv: Vec<u8>, data: &mut [u8]) -> Result<()> {
    for chunk in data.chunks_mut(packet::CHUNK_BYTES) {
        interrupt::checkpoint();
        let last_block = chunk[chunk.len().saturating_sub(iv.len())..].to_vec();
        session.cipher.decrypt_with_iv_regular(session.key.as_ref(), &iv, chunk).map_err(corrupt)?;
        iv = last_block;
    }
    Ok(())
}

fn check_password(password: &str) -> Result<()> {
    if password.is_empty() { Err(failure("Illegal argument to function")) } else { Ok(()) }
}
