//! The packets of an encrypted message: the session key under a password, and the data.

use cairn_sql_types::{Result, interrupt};
use flate2::Compression;
use flate2::bufread::{DeflateEncoder, ZlibEncoder};
use pgp::crypto::sym::SymmetricKeyAlgorithm;
use pgp::packet::{Decompressor, PacketHeader, SymEncryptedProtectedData};
use pgp::ser::Serialize;
use pgp::types::{Seipdv1ReadMode, StringToKey, Tag};

use super::options::Options;
use super::packet::{self, Packet};
use super::{SessionKey, StdRng, corrupt, failure, random_bytes};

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
    let SessionKey { cipher, key } = session;
    if options.has_mdc {
        let encrypted = cipher.encrypt_protected(rng, key.as_ref(), &plain).map_err(corrupt)?;
        return packet::write(Tag::SymEncryptedProtectedData, &[1], &encrypted);
    }
    packet::write(Tag::SymEncryptedData, &[], &cipher.encrypt(rng, key.as_ref(), &plain).map_err(corrupt)?)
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
    interrupt::reserve(3 * data.len());
    match tag {
        Tag::SymEncryptedProtectedData if data[0] == 1 => {
            let header = PacketHeader::new_fixed(tag, data.len() as u32);
            let protected = SymEncryptedProtectedData::try_from_reader(header, &data[..]).map_err(corrupt)?;
            data = protected
                .decrypt(key.as_ref(), Some(*cipher), Seipdv1ReadMode::default())
                .map_err(corrupt)?;
        }
        Tag::SymEncryptedData => {
            // The feedback restarts after the prefix.
            let mut prefix: Vec<u8> = data.drain(..block + 2).collect();
            cipher.decrypt_with_iv_regular(key.as_ref(), &prefix[2..], &mut data).map_err(corrupt)?;
            cipher.decrypt_with_iv_regular(key.as_ref(), &vec![0; block], &mut prefix).map_err(corrupt)?;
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

fn check_password(password: &str) -> Result<()> {
    if password.is_empty() { Err(failure("Illegal argument to function")) } else { Ok(()) }
}
