//! Exchanges PGP messages with PostgreSQL's pgcrypto, in both directions.
//!
//! GnuPG made the keys in `scripts/pgp` for this test. Their password is `test`.

use std::fs;

use crate::postgresql::PostgreSql;
use crate::process::Node;
use crate::session::Session;

/// Long enough for pgcrypto to write a packet in several parts, and for Cairn to use two chunks.
const PLAINTEXT: &str = "repeat(E'grüße\\n', 8500)";

const OPTIONS: [&str; 7] = [
    "",
    "cipher-algo=aes256, s2k-digest-algo=md5, s2k-count=2000",
    "cipher-algo=3des, s2k-mode=0",
    "s2k-mode=1, sess-key=1, s2k-cipher-algo=aes192",
    "s2k-mode=1, compress-algo=1, convert-crlf=1",
    "s2k-mode=1, compress-algo=2, compress-level=9, unicode-mode=1",
    "s2k-mode=1, disable-mdc=1",
];

#[test]
#[ignore = "needs PostgreSQL 18"]
fn ciphertexts_are_exchanged_with_postgresql() {
    let (root, postgresql) = (tempfile::tempdir().unwrap(), PostgreSql::start());
    let node = Node::start(root.path(), &[]);
    let addresses = [postgresql.address(), ([127, 0, 0, 1], node.port).into()];
    let mut sessions = addresses.map(|address| Session::connect(address, "postgres"));
    Session::query_all(&mut sessions, "CREATE EXTENSION pgcrypto", false);
    for options in OPTIONS {
        exchange(&mut sessions, "pgp_sym", &format!("'test', '{options}'"), &format!("'test', '{options}'"));
    }
    for algorithm in ["rsa", "elgamal"] {
        let [public, secret] = ["public", "secret"].map(|part| {
            let armor = fs::read_to_string(format!("tests/scripts/pgp/{algorithm}-{part}.asc")).unwrap();
            format!("dearmor('{armor}')")
        });
        exchange(&mut sessions, "pgp_pub", &public, &format!("{secret}, 'test'"));
        let message = format!("pgp_pub_encrypt('a', {public})");
        for query in [
            format!("SELECT pgp_key_id({public}), pgp_key_id({secret}), pgp_key_id({message})"),
            format!("SELECT pgp_pub_encrypt('a', {secret})"),
            format!("SELECT pgp_pub_decrypt({message}, {public})"),
            format!("SELECT pgp_pub_decrypt({message}, {secret})"),
        ] {
            let [expected, found] = Session::query_all(&mut sessions, &query, false);
            assert_eq!(found, expected, "{query}");
        }
    }
}

/// Lets each server decrypt a message of the other. The last two parameters have the arguments that
/// follow the data.
fn exchange(sessions: &mut [Session; 2], family: &str, to_encrypt: &str, to_decrypt: &str) {
    for sender in 0..2 {
        let message = value(
            &mut sessions[sender],
            &format!("encode({family}_encrypt({PLAINTEXT}, {to_encrypt}), 'hex')"),
        );
        let check = format!("{family}_decrypt('\\x{message}', {to_decrypt}) = {PLAINTEXT}");
        assert_eq!(value(&mut sessions[1 - sender], &check), "true", "from {sender}: {to_encrypt}");
    }
}

/// Returns the value of an expression as text, or the response if it fails.
fn value(session: &mut Session, expression: &str) -> String {
    let response = session.query(&format!("SELECT '#' || ({expression})::text || '#'"));
    response.split('#').nth(1).unwrap_or(&response).to_owned()
}
