//! `pg_language`: the languages in which functions can be written.

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_language" 2612 { "oid" Oid, "lanname" Name, "lanowner" Oid, "lanispl" Bool, "lanpltrusted" Bool, "lanplcallfoid" Oid, "laninline" Oid, "lanvalidator" Oid, "lanacl" AclitemArray }
}

/// OID of `plpgsql_call_handler`. Clients list only the languages that have a handler in `pg_proc`.
pub(super) const PLPGSQL_HANDLER: u32 = 13_802;

fn rows(_: &dyn CatalogSource) -> Vec<Row> {
    [(12, "internal", false), (14, "sql", true), (13_800, "plpgsql", true)]
        .into_iter()
        .map(|(id, language, trusted)| {
            VIEW.row(&[
                ("oid", oid(id)),
                ("lanname", name(language)),
                ("lanowner", oid(OWNER)),
                ("lanispl", flag(language == "plpgsql")),
                ("lanpltrusted", flag(trusted)),
                ("lanplcallfoid", oid(if language == "plpgsql" { PLPGSQL_HANDLER } else { 0 })),
                ("laninline", oid(0)),
                ("lanvalidator", oid(0)),
            ])
        })
        .collect()
}
