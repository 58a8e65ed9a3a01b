//! `pg_range`: what ranges consist of.

use super::cell::*;
use super::{CatalogSource, Row};
use crate::catalog::operator_class;
use crate::types::builtin::TYPES;
use crate::types::{Repr, TypeKind, range};

view! {
    PG_CATALOG "pg_range" 3541 { "rngtypid" Oid, "rngsubtype" Oid, "rngmultitypid" Oid, "rngcollation" Oid, "rngsubopc" Oid, "rngcanonical" Regproc, "rngsubdiff" Regproc }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let users = source.types();
    let users = users.iter().filter_map(|ty| ty.type_kind());
    let kinds = TYPES.iter().map(|info| info.kind).chain(users).filter(|kind| kind.repr() == Repr::Range);
    let row = |[of, kind, many]: [TypeKind; 3]| {
        VIEW.row(&[
            ("rngtypid", oid(kind.oid())),
            ("rngsubtype", oid(of.oid())),
            ("rngmultitypid", oid(many.oid())),
            ("rngcollation", oid(collation(of))),
            ("rngsubopc", oid(operator_class::of_type(IndexMethod::BTree, of.into()))),
            ("rngcanonical", oid(0)),
            ("rngsubdiff", oid(0)),
        ])
    };
    kinds.filter_map(range::types_of).map(row).collect()
}
