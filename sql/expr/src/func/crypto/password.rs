//! `crypt` and `gen_salt`: hashes of passwords that say how they were made, `$2a$06$…` (by Blowfish) and `$1$…` (by MD5).

use super::super::string::digest::md5;
use super::{bcrypt, invalid, random};
use crate::expr::EvalContext;
use crate::types::Datum;
use crate::{Result, SqlError};

/// Six bits as a character, in the two ways that there are.
const OF_BLOWFISH: &[u8; 64] = b"./ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
const OF_MD5: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Rounds of Blowfish where none are said, as powers of two.
const ROUNDS: i32 = 6;
/// Characters of a salt for Blowfish.
const SALT: usize = 22;

/// `gen_salt`; 0 rounds: as many as are usual.
pub fn salt(c: &EvalContext, kind: &str, rounds: i32) -> Result<Datum> {
    let wrong = || invalid("gen_salt: Incorrect number of rounds");
    match kind.to_ascii_lowercase().as_str() {
        "bf" => {
            let rounds = if rounds == 0 { ROUNDS } else { rounds };
            if !(4..=31).contains(&rounds) {
                return Err(wrong());
            }
            Ok(Datum::text(format!("$2a${rounds:02}${}", by_threes(&random(c, 16)))))
        }
        "md5" if rounds == 0 || rounds == 1000 => {
            let characters = random(c, 8).into_iter().map(|byte| char::from(OF_MD5[usize::from(byte & 63)]));
            Ok(Datum::text(format!("$1${}", characters.collect::<String>())))
        }
        "md5" => Err(wrong()),
        "des" | "xdes" => Err(SqlError::unsupported(format!("hashing passwords by {kind}"))),
        _ => Err(invalid("gen_salt: Unknown salt algorithm")),
    }
}

/// `crypt`
pub fn crypt(c: &EvalContext, password: &str, salt: &str) -> Result<Datum> {
    if salt.starts_with("$2") {
        return by_blowfish(c, password, salt).map(Datum::text);
    }
    match salt.strip_prefix("$1$") {
        Some(salt) => by_md5(c, password.as_bytes(), salt).map(Datum::text),
        None if salt.len() < 2 => Err(invalid("invalid salt")),
        None => Err(SqlError::unsupported("hashing passwords by DES")),
    }
}

/// Bytes as characters, the first bits first.
fn by_threes(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len() * 4 / 3 + 1);
    for three in bytes.chunks(3) {
        let byte = |at: usize| u32::from(three.get(at).copied().unwrap_or(0));
        let bits = byte(0) << 16 | byte(1) << 8 | byte(2);
        let character = |at: usize| char::from(OF_BLOWFISH[(bits >> (18 - 6 * at)) as usize & 63]);
        out.extend((0..=three.len()).map(character));
    }
    out
}

fn by_blowfish(c: &EvalContext, password: &str, setting: &str) -> Result<String> {
    let parsed = || {
        let (cost, rest) = setting.strip_prefix("$2a$")?.split_at_checked(2)?;
        let salt = rest.strip_prefix('$')?.get(..SALT)?;
        let cost: u32 = cost.bytes().all(|b| b.is_ascii_digit()).then(|| cost.parse().ok())??;
        let bits = salt.bytes().map(|c| Some(OF_BLOWFISH.iter().position(|own| *own == c)? as u128));
        let bits: Vec<u128> = bits.collect::<Option<_>>()?;
        // The last character has four bits too many.
        let salt = bits[..SALT - 1].iter().fold(0u128, |all, six| all << 6 | six) << 2 | bits[SALT - 1] >> 4;
        (4..=31).contains(&cost).then_some((cost, salt.to_be_bytes()))
    };
    let (cost, salt) = parsed().ok_or_else(|| invalid("invalid salt"))?;
    let hash = bcrypt::hash(password.as_bytes(), salt, cost, &|| c.check_cancel())?;
    Ok(format!("$2a${cost:02}${}{}", by_threes(&salt), by_threes(&hash)))
}

fn by_md5(c: &EvalContext, password: &[u8], setting: &str) -> Result<String> {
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
        out.extend((0..characters).map(|at| char::from(OF_MD5[(bits >> (6 * at)) as usize & 63])));
    };
    for [a, b, c] in [[0, 6, 12], [1, 7, 13], [2, 8, 14], [3, 9, 15], [4, 10, 5]] {
        put([hash[a], hash[b], hash[c]], 4);
    }
    put([0, 0, hash[11]], 2);
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::super::super::args::text;
    use super::*;

    #[test]
    fn hashes_are_those_of_postgresql() {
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
        for wrong in ["$2a$04$abc", ""] {
            assert!(crypt(&EvalContext::constant(), "password", wrong).is_err());
        }
    }
}
