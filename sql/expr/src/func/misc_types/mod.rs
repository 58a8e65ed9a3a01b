//! Functions, operators and casts for `money`, `pg_lsn`, `xid8`, transaction snapshots and
//! `macaddr8`, one module for each type.

mod macaddr8;
mod money;
mod pg_lsn;
mod snapshot;
mod xid8;

use cairn_sql_parser::ast::CastContext;

pub(super) use self::snapshot::SETS;
use super::Builtin;

pub(super) static LISTS: &[&[Builtin]] = &[
    money::SCALING,
    snapshot::FUNCTIONS,
    money::FUNCTIONS,
    xid8::FUNCTIONS,
    pg_lsn::FUNCTIONS,
    macaddr8::FUNCTIONS,
];

pub(super) fn casts() -> impl Iterator<Item = &'static (CastContext, Builtin)> {
    money::CASTS.iter().chain(xid8::CASTS).chain(macaddr8::CASTS)
}
