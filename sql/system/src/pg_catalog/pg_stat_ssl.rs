//! `pg_stat_ssl`: the TLS status of this node's sessions.

use cairn_sql_catalog::system::SessionEntry;

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_stat_ssl" 12249 { "pid" Int4, "ssl" Bool, "version" Text, "cipher" Text, "bits" Int4, "client_dn" Text, "client_serial" Numeric, "issuer_dn" Text }
}

/// Returns the key length in bits, derived from the cipher suite's name.
fn bits(cipher: &str) -> i32 {
    if cipher.contains("AES_128") { 128 } else { 256 }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let sessions = source.sessions();
    let seen = sessions.iter().filter(|session| !session.is_hidden);
    let row = |session: &SessionEntry| {
        let connection = session.connection.as_ref();
        let Some(encryption) = connection.and_then(|connection| connection.encryption.as_ref()) else {
            return VIEW.row(&[("pid", int4(session.pid)), ("ssl", flag(false))]);
        };
        let client = encryption.client.as_ref();
        VIEW.row(&[
            ("pid", int4(session.pid)),
            ("ssl", flag(true)),
            ("version", text(&encryption.version)),
            ("cipher", text(&encryption.cipher)),
            ("bits", int4(bits(&encryption.cipher))),
            ("client_dn", client.map_or(Datum::Null, |name| text(&format!("/CN={name}")))),
        ])
    };
    seen.map(row).collect()
}
