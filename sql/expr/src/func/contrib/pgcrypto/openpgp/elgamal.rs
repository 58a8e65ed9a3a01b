//! Elgamal encryption with the padding of RFC 4880, section 13.1. The PostgreSQL manual recommends
//! such keys, and the `pgp` crate only parses them.
//!
//! `public` starts with the numbers p, g and y of a key. The result is `None` for malformed input.

use crypto_bigint::modular::{BoxedMontyForm, BoxedMontyParams};
use crypto_bigint::{BoxedUint, Odd};
use pgp::ser::Serialize;
use pgp::types::Mpi;

use super::{StdRng, random_bytes};

/// The sizes of the modulus. An exponentiation cannot be canceled.
const MODULUS_BYTES: std::ops::RangeInclusive<usize> = 96..=1024;

const MIN_PADDING_BYTES: usize = 8;

/// Encrypts a session key, and returns the two numbers of the ciphertext.
pub(super) fn encrypt(rng: &mut StdRng, mut public: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
    let (group, bytes) = take_modulus(&mut public)?;
    let (g, y) = (take_element(&mut public, &group)?, take_element(&mut public, &group)?);
    let padding = std::iter::repeat_with(|| random_bytes(rng, 1)[0]).filter(|byte| *byte != 0);
    let mut padded: Vec<u8> =
        [2].into_iter().chain(padding.take(bytes - plain.len() - 3)).chain([0]).collect();
    padded.extend_from_slice(plain);
    // A short exponent is unsafe with the groups that some programs generate.
    let k = number(&random_bytes(rng, bytes), &group)?;
    let masked = y.pow(&k).mul(&BoxedMontyForm::new(number(&padded, &group)?, &group));
    Vec::from([g.pow(&k), masked].map(|element| Mpi::from(element.retrieve()))).to_bytes().ok()
}

pub(super) fn decrypt(mut public: &[u8], secret: &[u8], mut encrypted: &[u8]) -> Option<Vec<u8>> {
    let (group, bytes) = take_modulus(&mut public)?;
    let mask = take_element(&mut encrypted, &group)?.pow(&number(secret, &group)?);
    let padded =
        take_element(&mut encrypted, &group)?.mul(&mask.invert().into_option()?).retrieve().to_be_bytes();
    let rest = padded[padded.len() - bytes..].strip_prefix(&[0_u8, 2])?;
    let end = rest.iter().position(|byte| *byte == 0).filter(|end| *end >= MIN_PADDING_BYTES)?;
    Some(rest[end + 1..].to_vec())
}

/// Returns the modulus and its size in bytes.
fn take_modulus(input: &mut &[u8]) -> Option<(BoxedMontyParams, usize)> {
    let p = Mpi::try_from_reader(input).ok().filter(|p| MODULUS_BYTES.contains(&p.len()))?;
    Some((BoxedMontyParams::new_vartime(Odd::new(BoxedUint::from(&p)).into_option()?), p.len()))
}

fn take_element(input: &mut &[u8], group: &BoxedMontyParams) -> Option<BoxedMontyForm> {
    Some(BoxedMontyForm::new(number(Mpi::try_from_reader(input).ok()?.as_ref(), group)?, group))
}

fn number(bytes: &[u8], group: &BoxedMontyParams) -> Option<BoxedUint> {
    BoxedUint::from_be_slice(bytes, group.bits_precision()).ok()
}
