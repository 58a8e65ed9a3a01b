//! Password verifiers for SCRAM-SHA-256 (RFC 5802, RFC 7677), in PostgreSQL's format.
//!
//! A verifier neither reveals the password nor allows a login: the client must prove that it knows
//! the key whose hash is stored. This file holds all the cryptography; the server crate handles the
//! messages.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::{digest, hmac, pbkdf2};

/// PostgreSQL's default.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).expect("4096 is not zero");

/// Limit on the iteration count of a supplied verifier. A larger count would stall clients.
const MAX_ITERATIONS: u32 = 100_000_000;

/// Limit on the iterations that the server computes itself. Any role can choose its own verifier.
const MAX_SERVER_ITERATIONS: u32 = 1_000_000;

/// Salt length of new verifiers, as in PostgreSQL. A supplied verifier may have another.
pub const SALT_BYTES: usize = 16;

const NAME: &str = "SCRAM-SHA-256";

type Key = [u8; 32];

/// A SCRAM-SHA-256 password verifier.
#[derive(Clone, PartialEq, Eq)]
pub struct Verifier {
    iterations: NonZeroU32,
    salt: Vec<u8>,
    stored_key: Key,
    server_key: Key,
}

impl Verifier {
    /// Derives a verifier from a password.
    pub fn new(password: &str, salt: [u8; SALT_BYTES]) -> Verifier {
        Verifier::derive(password, &salt, ITERATIONS)
    }

    /// Checks a cleartext password, for clients that cannot use SCRAM. No password matches a
    /// verifier of more than 1,000,000 iterations.
    pub fn matches_password(&self, password: &str) -> bool {
        self.iterations.get() <= MAX_SERVER_ITERATIONS
            && Verifier::derive(password, &self.salt, self.iterations).stored_key == self.stored_key
    }

    fn derive(password: &str, salt: &[u8], iterations: NonZeroU32) -> Verifier {
        // If SASLprep fails, use the password as it is. Clients do the same.
        let prepared = stringprep::saslprep(password).unwrap_or(password.into());
        let mut salted = Key::default();
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, prepared.as_bytes(), &mut salted);
        Verifier {
            iterations,
            salt: salt.into(),
            stored_key: hash(&sign(&salted, b"Client Key")),
            server_key: sign(&salted, b"Server Key"),
        }
    }

    /// Builds a mock verifier for a user without a password. No proof matches it. It is
    /// deterministic, so that without `secret` even repeated attempts cannot tell it from a real
    /// one.
    pub fn mock(secret: &[u8], user: &str) -> Verifier {
        let part = |what: &str| sign(secret, format!("{what} {user}").as_bytes());
        Verifier {
            iterations: ITERATIONS,
            salt: part("salt")[..SALT_BYTES].into(),
            stored_key: part("stored key"),
            server_key: part("server key"),
        }
    }

    /// Returns the salt in Base64.
    pub fn salt(&self) -> String {
        BASE64.encode(&self.salt)
    }

    pub fn iterations(&self) -> u32 {
        self.iterations.get()
    }

    /// Checks the client's `proof` for the AuthMessage `exchange`. Returns the server signature if
    /// it is valid, and `None` otherwise.
    pub fn check(&self, exchange: &[u8], proof: &[u8]) -> Option<Vec<u8>> {
        let signature = sign(&self.stored_key, exchange);
        let mut client_key: Key = proof.try_into().ok()?;
        client_key.iter_mut().zip(signature).for_each(|(key, signature)| *key ^= signature);
        // The comparison need not be constant-time: how much of two hashes matches reveals nothing
        // about their inputs.
        (hash(&client_key) == self.stored_key).then(|| sign(&self.server_key, exchange).to_vec())
    }
}

fn sign(key: &[u8], message: &[u8]) -> Key {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message);
    tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn hash(message: &[u8]) -> Key {
    digest::digest(&digest::SHA256, message).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Formats as in `pg_authid`: `SCRAM-SHA-256$4096:salt$stored key:server key`.
impl fmt::Display for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (stored, server) = (BASE64.encode(self.stored_key), BASE64.encode(self.server_key));
        write!(f, "{NAME}${}:{}${stored}:{server}", self.iterations, self.salt())
    }
}

/// Hides the keys, to keep them out of logs.
impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifier")
    }
}

/// The text is not a valid SCRAM verifier.
#[derive(Debug, PartialEq, Eq)]
pub struct InvalidVerifier;

impl FromStr for Verifier {
    type Err = InvalidVerifier;

    fn from_str(text: &str) -> Result<Verifier, InvalidVerifier> {
        let parse = || {
            let (name, rest) = text.split_once('$')?;
            let (cost, keys) = rest.split_once('$')?;
            let (iterations, salt) = cost.split_once(':')?;
            let (stored, server) = keys.split_once(':')?;
            let key = |text| Key::try_from(BASE64.decode(text).ok()?).ok();
            let digits = iterations.bytes().all(|byte| byte.is_ascii_digit());
            let iterations = iterations.parse().ok().filter(|n: &NonZeroU32| n.get() <= MAX_ITERATIONS)?;
            let salt = BASE64.decode(salt).ok().filter(|salt| !salt.is_empty())?;
            let verifier = Verifier { iterations, salt, stored_key: key(stored)?, server_key: key(server)? };
            (name == NAME && digits).then_some(verifier)
        };
        parse().ok_or(InvalidVerifier)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// RFC 7677, section 3: user "user", password "pencil".
    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
    const EXCHANGE: &str = "n=user,r=rOprNGfwEbeRWgbNEkqO,\
        r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,\
        c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const PROOF: &str = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    const SERVER_SIGNATURE: &str = "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";

    fn of(password: &str) -> Verifier {
        Verifier::new(password, BASE64.decode(SALT).unwrap().try_into().unwrap())
    }

    #[test]
    fn matches_rfc_7677_example() {
        let proof = BASE64.decode(PROOF).unwrap();
        let signature = of("pencil").check(EXCHANGE.as_bytes(), &proof);
        assert_eq!(signature, Some(BASE64.decode(SERVER_SIGNATURE).unwrap()));
        assert_eq!(of("pencils").check(EXCHANGE.as_bytes(), &proof), None);
        assert_eq!(of("pencil").check(&EXCHANGE.as_bytes()[1..], &proof), None);
        assert_eq!(of("pencil").check(EXCHANGE.as_bytes(), &proof[1..]), None);
    }

    #[test]
    fn password_is_saslprepped_if_possible() {
        // SASLprep removes a soft hyphen and expands a Roman numeral (RFC 4013).
        assert_eq!(of("I\u{ad}X"), of("IX"));
        assert_eq!(of("\u{2168}"), of("IX"));
        // A control character is prohibited, so the password is used unchanged.
        assert_ne!(of("\u{7}\u{2168}"), of("\u{7}IX"));
    }

    #[test]
    fn mock_is_deterministic_per_user_and_secret() {
        let mock = Verifier::mock(b"secret", "ann");
        assert_eq!(mock, Verifier::mock(b"secret", "ann"));
        assert_ne!(mock.salt(), Verifier::mock(b"secret", "bob").salt());
        assert_ne!(mock.salt(), Verifier::mock(b"other", "ann").salt());
        assert_eq!(mock.iterations(), of("x").iterations());
        assert_eq!(mock.salt().len(), of("x").salt().len());
    }

    #[test]
    fn malformed_verifiers_are_rejected() {
        let good = of("x").to_string();
        assert_eq!(good.parse(), Ok(of("x")));
        for bad in [
            "",
            "x",
            "SCRAM-SHA-256$4096:abc",
            "md5aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
            &good.replace("4096", "0"),
            &good.replace("4096", "+1"),
            &good.replace("4096", "4000000000"),
            &good.replace("256", "512"),
            &good[..good.len() - 4],
            &format!("{good}$"),
        ] {
            assert_eq!(bad.parse::<Verifier>(), Err(InvalidVerifier), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn no_text_makes_the_parser_panic(text in "(SCRAM-SHA-256)?[$:]?[0-9A-Za-z+/=]{0,50}[$:]?[0-9A-Za-z+/=]{0,50}[$:]?.{0,50}") {
            if let Ok(verifier) = text.parse::<Verifier>() {
                prop_assert_eq!(verifier.to_string().parse(), Ok(verifier));
            }
        }

        #[test]
        fn no_proof_that_was_changed_is_taken(at in 0usize..32, flip in 1u8..=255) {
            let mut proof = BASE64.decode(PROOF).unwrap();
            proof[at] ^= flip;
            prop_assert_eq!(of("pencil").check(EXCHANGE.as_bytes(), &proof), None);
        }
    }
}
