//! `pgcrypto`'s `crypt` and `gen_salt`, for bcrypt (`$2a$06$...`) and MD5-crypt (`$1$...`). A hash
//! starts with its algorithm and salt, so it can be passed back as the salt to verify a password.
//! DES is not supported.

use cairn_sql_types::{Datum, Result, SqlError};

use super::{bcrypt, invalid_parameter, random_vec};
use crate::EvalContext;
use crate::func::string::digest::md5;

/// The base-64 alphabets of bcrypt and MD5-crypt.
const BCRYPT_ALPHABET: &[u8; 64] = b"./ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
const MD5_ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Default bcrypt cost: the base-2 logarithm of the number of rounds.
const DEFAULT_COST: i32 = 6;
/// Length of an encoded bcrypt salt, in characters.
const BCRYPT_SALT_LEN: usize = 22;

/// Generates a random salt for the algorithm `kind`. If `rounds` is 0, the algorithm's default is
/// used.
pub fn gen_salt(c: &EvalContext, kind: &str, rounds: i32) -> Result<Datum> {
    let invalid_input = || invalid_parameter("gen_salt: Incorrect number of rounds");
    match kind.to_ascii_lowercase().as_str() {
        "bf" => {
            let rounds = if rounds == 0 { DEFAULT_COST } else { rounds };
            if !(4..=31).contains(&rounds) {
                return Err(invalid_input());
            }
            Ok(Datum::text(format!("$2a${rounds:02}${}", bcrypt_base64(&random_vec(c, 16)))))
        }
        "md5" if rounds == 0 || rounds == 1000 => {
            let characters =
                random_vec(c, 8).into_iter().map(|byte| char::from(MD5_ALPHABET[usize::from(byte & 63)]));
            Ok(Datum::text(format!("$1${}", characters.collect::<String>())))
        }
        "md5" => Err(invalid_input()),
        "des" | "xdes" => Err(SqlError::unsupported(format!("password hashing with {kind}"))),
        _ => Err(invalid_parameter("gen_salt: Unknown salt algorithm")),
    }
}

/// Hashes `password` with the algorithm and parameters that `salt` specifies.
pub fn crypt(c: &EvalContext, password: &str, salt: &str) -> Result<Datum> {
    if salt.starts_with("$2") {
        return crypt_blowfish(c, password, salt).map(Datum::text);
    }
    match salt.strip_prefix("$1$") {
        Some(salt) => crypt_md5(c, password.as_bytes(), salt).map(Datum::text),
        None if salt.len() < 2 => Err(invalid_parameter("invalid salt")),
        None => Err(SqlError::unsupported("password hashing with DES")),
    }
}

/// Encodes bytes in bcrypt's base 64, most significant bits first and without padding.
fn bcrypt_base64(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len() * 4 / 3 + 1);
    for chunk in bytes.chunks(3) {
        let byte = |at: usize| u32::from(chunk.get(at).copied().unwrap_or(0));
        let bits = byte(0) << 16 | byte(1) << 8 | byte(2);
        let character = |at: usize| char::from(BCRYPT_ALPHABET[(bits >> (18 - 6 * at)) as usize & 63]);
        out.extend((0..=chunk.len()).map(character));
    }
    out
}

fn crypt_blowfish(c: &EvalContext, password: &str, setting: &str) -> Result<String> {
    let parsed = || {
        let (cost, rest) = setting.strip_prefix("$2a$")?.split_at_checked(2)?;
        let salt = rest.strip_prefix('$')?.get(..BCRYPT_SALT_LEN)?;
        let cost: u32 = cost.bytes().all(|b| b.is_ascii_digit()).then(|| cost.parse().ok())??;
        let bits =
            salt.bytes().map(|c| Some(BCRYPT_ALPHABET.iter().position(|candidate| *candidate == c)? as u128));
        let bits: Vec<u128> = bits.collect::<Option<_>>()?;
        // The 22 characters encode 132 bits, so the low 4 bits of the last one are dropped.
        let salt = bits[..BCRYPT_SALT_LEN - 1].iter().fold(0u128, |all, six| all << 6 | six) << 2
            | bits[BCRYPT_SALT_LEN - 1] >> 4;
        (4..=31).contains(&cost).then_some((cost, salt.to_be_bytes()))
    };
    let (cost, salt) = parsed().ok_or_else(|| invalid_parameter("invalid salt"))?;
    let hash = bcrypt::hash(password.as_bytes(), salt, cost, &|| c.check_cancel())?;
    Ok(format!("$2a${cost:02}${}{}", bcrypt_base64(&salt), bcrypt_base64(&hash)))
}

fn crypt_md5(c: &EvalContext, password: &[u8], setting: &str) -> Result<String> {
    let end = setting.char_indices().find(|(at, c)| *c == '$' || at + c.len_utf8() > 8);
    let salt = &setting[..end.map_or(setting.len(), |(at, _)| at)];
    let joined = |parts: &[&[u8]]| md5(&parts.concat());
    let mut hash = joined(&[password, salt.as_bytes(), password]);
    let mut text = [password, b"$1$", salt.as_bytes()].concat();
    text.extend(hash.iter().cycle().take(password.len()));
    let mut length = password.len();
    while length > 0 {
        text.push(if length & 1 == 1 { 0 } else { password[0] });
        length >>= 1;
    }
    hash = md5(&text);
    for round in 0..1000 {
        c.check_cancel()?;
        let (first, last) = if round % 2 == 1 { (password, &hash[..]) } else { (&hash[..], password) };
        let salt = if round % 3 == 0 { &[][..] } else { salt.as_bytes() };
        let again = if round % 7 == 0 { &[][..] } else { password };
        hash = joined(&[first, salt, again, last]);
    }
    let mut out = format!("$1${salt}$");
    let mut put = |bytes: [u8; 3], characters: usize| {
        let bits = u32::from_be_bytes([0, bytes[0], bytes[1], bytes[2]]);
        out.extend((0..characters).map(|at| char::from(MD5_ALPHABET[(bits >> (6 * at)) as usize & 63])));
    };
    for [a, b, c] in [[0, 6, 12], [1, 7, 13], [2, 8, 14], [3, 9, 15], [4, 10, 5]] {
        put([hash[a], hash[b], hash[c]], 4);
    }
    put([0, 0, hash[11]], 2);
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::func::args::text;

    #[test]
    fn hashes_match_postgresql() {
        let long = "x".repeat(100);
        for (password, expected) in [
            ("password", "$2a$04$abcdefghijklmnopqrstuughE8Ev8uGFaUgY2cNEySvxngrb/Jzdm"),
            (long.as_str(), "$2a$04$abcdefghijklmnopqrstuubzadhGtS2zEF.gu0yd0opP6cVzb.e0i"),
            ("", "$2a$04$abcdefghijklmnopqrstuubyCG3zY1GIXMyxfivm.ClDiInHzxjiq"),
            ("é", "$2a$05$abcdefghijklmnopqrstuuKu1GLRsz4r8jvuCir5ziTflSNo/OKtK"),
            ("password", "$1$abcdefgh$G//4keteveJp0qb8z2DxG/"),
            ("pass", "$1$ab$U8jv6p.D2WDJLEY1puNWT1"),
            ("password", "$1$$I2o9Z7NcvQAKp7wyCTlia0"),
        ] {
            assert_eq!(text(&crypt(&EvalContext::constant(), password, expected).unwrap()), expected);
        }
        for invalid_input in ["$2a$04$abc", ""] {
            assert!(crypt(&EvalContext::constant(), "password", invalid_input).is_err());
        }
    }
}
