//! `pg_largeobject` and `pg_largeobject_metadata`. Their rows are read from storage like user data,
//! not computed from the catalog.

use crate::cell::*;
use crate::{Rows, SystemView};

pub(crate) static PAGES: SystemView = SystemView {
    schema: PG_CATALOG,
    name: "pg_largeobject",
    oid: 2613,
    columns: &[("loid", Oid), ("pageno", Int4), ("data", Bytea)],
    rows: Rows::Objects { has_pages: true },
};

pub(crate) static OBJECTS: SystemView = SystemView {
    schema: PG_CATALOG,
    name: "pg_largeobject_metadata",
    oid: 2995,
    columns: &[("oid", Oid), ("lomowner", Oid), ("lomacl", AclitemArray)],
    rows: Rows::Objects { has_pages: false },
};
