//! `pg_range`: the subtype and multirange type of each range type.

use cairn_sql_catalog::operator_class;
use cairn_sql_types::builtin::TYPES;
use cairn_sql_types::{Repr, TypeKind, range};

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_range" 3541 { "rngtypid" Oid, "rngsubtype" Oid, "rngmultitypid" Oid, "rngcollation" Oid, "rngsubopc" Oid, "rngcanonical" Regproc, "rngsubdiff" Regproc }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let user_types = source.types();
    let user_types = user_types.iter().map(|ty| ty.type_kind());
    let kinds =
        TYPES.iter().map(|info| info.kind).chain(user_types).filter(|kind| kind.repr() == Repr::Range);
    let row = |[subtype, kind, multirange]: [TypeKind; 3]| {
        VIEW.row(&[
            ("rngtypid", oid(kind.oid())),
            ("rngsubtype", oid(subtype.oid())),
            ("rngmultitypid", oid(multirange.oid())),
            ("rngcollation", oid(collation(subtype))),
            ("rngsubopc", oid(operator_class::default_opclass(IndexMethod::BTree, subtype.into()))),
            ("rngcanonical", oid(0)),
            ("rngsubdiff", oid(0)),
        ])
    };
    kinds.filter_map(range::related_types).map(row).collect()
}
