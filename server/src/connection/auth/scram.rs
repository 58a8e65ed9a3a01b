//! The server side of SCRAM-SHA-256 and SCRAM-SHA-256-PLUS (RFC 5802, RFC 7677), without any I/O.
//!
//! The signed message includes a nonce from each side, which prevents replay. With -PLUS it also
//! includes the hash of the server certificate as the client saw it (`tls-server-end-point`, RFC
//! 5929), which defeats a man in the middle. A client that supports channel binding but was led to
//! believe that the server does not says so in its first message, and is rejected as a downgrade.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_sql::{Result, SqlError, SqlState};
use cairn_sql_catalog::role::Verifier;

/// SASL mechanism name without channel binding.
pub const SCRAM: &str = "SCRAM-SHA-256";

/// SASL mechanism name with channel binding.
pub const SCRAM_PLUS: &str = "SCRAM-SHA-256-PLUS";

/// The only channel binding type that PostgreSQL's clients support.
const CHANNEL_BINDING_TYPE: &str = "tls-server-end-point";

/// The state of an exchange after the client-first-message.
#[derive(Debug)]
pub struct ScramExchange {
    verifier: Verifier,
    /// The client's nonce followed by the server's.
    nonce: String,
    /// Expected value of the `c=` attribute: the GS2 header, followed by the certificate hash if
    /// channel binding is used.
    channel_binding: Vec<u8>,
    /// The first two parts of the AuthMessage: client-first-message-bare and server-first-message.
    auth_message_prefix: String,
}

impl ScramExchange {
    /// Processes the client-first-message and returns the server-first-message. `certificate_hash`
    /// is present if the connection uses TLS. `nonce` must be fresh and unpredictable.
    pub fn begin(
        mechanism: &str,
        first: &[u8],
        certificate_hash: Option<&[u8]>,
        verifier: Verifier,
        nonce: &str,
    ) -> Result<(ScramExchange, String)> {
        let first = text(first)?;
        let (flag, rest) = first.split_once(',').ok_or_else(|| malformed("The message is truncated."))?;
        let (authzid, bare) = rest.split_once(',').ok_or_else(|| malformed("The message is truncated."))?;
        if !authzid.is_empty() {
            return Err(SqlError::unsupported("a SCRAM authorization identity"));
        }
        let mut channel_binding = format!("{flag},,").into_bytes();
        match (flag, mechanism, certificate_hash) {
            ("n", SCRAM, _) | ("y", SCRAM, None) => {}
            ("y", SCRAM, Some(_)) => {
                let message = "SCRAM channel binding negotiation error";
                return Err(SqlError::new(SqlState::INVALID_AUTHORIZATION, message).detail(
                    "The client supports SCRAM channel binding but thinks the server does not. However, this server \
                     does support channel binding.",
                ));
            }
            (_, SCRAM_PLUS, Some(certificate_hash))
                if flag.strip_prefix("p=") == Some(CHANNEL_BINDING_TYPE) =>
            {
                channel_binding.extend(certificate_hash);
            }
            _ => return Err(malformed("The channel binding flag does not match the selected mechanism.")),
        }
        // Like PostgreSQL, ignore this user name and use the one from the startup message.
        let mut attributes = bare.split(',');
        let _name = attribute(&mut attributes, "n=")?;
        let client_nonce = attribute(&mut attributes, "r=")?;
        if client_nonce.is_empty() || !client_nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(malformed("The nonce is not printable."));
        }
        let nonce = format!("{client_nonce}{nonce}");
        let server_message = format!("r={nonce},s={},i={}", verifier.salt(), verifier.iterations());
        Ok((
            ScramExchange {
                verifier,
                nonce,
                channel_binding,
                auth_message_prefix: format!("{bare},{server_message}"),
            },
            server_message,
        ))
    }

    /// Verifies the client-final-message. Returns the server-final-message, or `None` if the proof
    /// is wrong.
    pub fn finish(self, last: &[u8]) -> Result<Option<String>> {
        let last = text(last)?;
        let (signed, proof) = last.rsplit_once(",p=").ok_or_else(|| malformed("The proof is missing."))?;
        let mut attributes = signed.split(',');
        let channel = BASE64.decode(attribute(&mut attributes, "c=")?);
        if channel.as_ref() != Ok(&self.channel_binding) {
            let message = "SCRAM channel binding check failed";
            return Err(SqlError::new(SqlState::INVALID_AUTHORIZATION, message));
        }
        if attribute(&mut attributes, "r=")? != self.nonce {
            return Err(malformed("The nonce does not match."));
        }
        let proof = BASE64.decode(proof).map_err(|_| malformed("The proof is not valid base64."))?;
        let server_message =
            self.verifier.check(format!("{},{signed}", self.auth_message_prefix).as_bytes(), &proof);
        Ok(server_message.map(|signature| format!("v={}", BASE64.encode(signature))))
    }
}

fn text(message: &[u8]) -> Result<&str> {
    std::str::from_utf8(message).map_err(|_| malformed("The message is not valid UTF-8."))
}

fn attribute<'a>(attributes: &mut std::str::Split<'a, char>, name: &str) -> Result<&'a str> {
    let value = attributes.next().and_then(|attribute| attribute.strip_prefix(name));
    value.ok_or_else(|| malformed(&format!("Attribute \"{}\" is expected.", &name[..1])))
}

fn malformed(detail: &str) -> SqlError {
    SqlError::new(SqlState::PROTOCOL_VIOLATION, "malformed SCRAM message").detail(detail)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// RFC 7677, section 3.
    const FIRST: &[u8] = b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    const NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const LAST: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
        p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    fn verifier() -> Verifier {
        Verifier::new("pencil", BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap().try_into().unwrap())
    }

    fn begin(
        mechanism: &str,
        first: &[u8],
        certificate_hash: Option<&[u8]>,
    ) -> Result<(ScramExchange, String)> {
        ScramExchange::begin(mechanism, first, certificate_hash, verifier(), NONCE)
    }

    fn state(result: Result<impl std::fmt::Debug>) -> SqlState {
        result.unwrap_err().state()
    }

    #[test]
    fn matches_rfc_7677_example() {
        let (exchange, server_message) = begin(SCRAM, FIRST, None).unwrap();
        assert_eq!(
            server_message,
            format!("r=rOprNGfwEbeRWgbNEkqO{NONCE},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096")
        );
        let server_message = exchange.finish(LAST.as_bytes()).unwrap();
        assert_eq!(server_message.as_deref(), Some("v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="));
    }

    #[test]
    fn rejects_replayed_exchange() {
        let again = ScramExchange::begin(SCRAM, FIRST, None, verifier(), "another nonce").unwrap().0;
        assert_eq!(state(again.finish(LAST.as_bytes())), SqlState::PROTOCOL_VIOLATION);
        // Substituting the new nonce does not help, because the proof covers the old one.
        let again = ScramExchange::begin(SCRAM, FIRST, None, verifier(), "another").unwrap().0;
        let last = LAST.replace(NONCE, "another");
        assert_eq!(again.finish(last.as_bytes()).unwrap(), None);
    }

    #[test]
    fn rejects_channel_binding_downgrade() {
        let hash = Some(&b"hash"[..]);
        // The client supports channel binding but believes that the server does not.
        assert_eq!(state(begin(SCRAM, b"y,,n=,r=a", hash)), SqlState::INVALID_AUTHORIZATION);
        assert!(begin(SCRAM, b"y,,n=,r=a", None).is_ok());
        // The client does not support channel binding.
        assert!(begin(SCRAM, b"n,,n=,r=a", hash).is_ok());
        for (mechanism, first, hash) in [
            (SCRAM_PLUS, "n,,n=,r=a", hash),
            (SCRAM_PLUS, "y,,n=,r=a", hash),
            (SCRAM_PLUS, "p=tls-unique,,n=,r=a", hash),
            (SCRAM_PLUS, "p=tls-server-end-point,,n=,r=a", None),
            (SCRAM, "p=tls-server-end-point,,n=,r=a", hash),
            ("SCRAM-SHA-1", "n,,n=,r=a", None),
        ] {
            assert_eq!(
                state(begin(mechanism, first.as_bytes(), hash)),
                SqlState::PROTOCOL_VIOLATION,
                "{first}"
            );
        }
    }

    #[test]
    fn rejects_different_server_certificate() {
        let first = b"p=tls-server-end-point,,n=,r=a";
        for (seen, expected) in
            [("hash", SqlState::PROTOCOL_VIOLATION), ("other", SqlState::INVALID_AUTHORIZATION)]
        {
            let (exchange, _) = begin(SCRAM_PLUS, first, Some(b"hash")).unwrap();
            let channel = BASE64.encode(format!("p=tls-server-end-point,,{seen}"));
            // With the right hash, the check proceeds to the nonce, which is wrong.
            assert_eq!(state(exchange.finish(format!("c={channel},r=x,p=").as_bytes())), expected);
        }
    }

    proptest! {
        #[test]
        fn no_message_makes_it_panic_or_lets_anybody_in(
            first in "([nyp]=?)?.{0,3},?,(n=)?.{0,9},?(r=)?.{0,9}",
            last in "(c=biws)?,?(r=a)?.{0,40}(,p=)?[0-9A-Za-z+/=]{0,44}",
        ) {
            let _ = begin(SCRAM_PLUS, first.as_bytes(), Some(b"hash"));
            let _ = begin(SCRAM, first.as_bytes(), None);
            let exchange = begin(SCRAM, b"n,,n=,r=a", None).unwrap().0;
            prop_assert!(!matches!(exchange.finish(last.as_bytes()), Ok(Some(_))));
        }
    }
}
