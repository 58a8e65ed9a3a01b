//! `nextval` and the other sequence functions.

use cairn_sql_types::builtin::{Bool, Int8, Regclass};
use cairn_sql_types::{Datum, Result};

use super::args::{boolean, int8, oid};
use super::{Body, Builtin};
use crate::EvalContext;

/// The default of an identity column, which needs no privilege on its sequence. SQL cannot name it.
pub static IDENTITY_NEXTVAL: Builtin =
    Builtin::new("nextval", &[Regclass], Int8, Body::Context(nextval)).volatile();

fn nextval(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    context.session.nextval(oid(&args[0])).map(Datum::Int8)
}

/// Sequence functions. They take a `regclass`, to which text is cast implicitly.
static SEQUENCES: &[Builtin] = &[
    Builtin::new(
        "nextval",
        &[Regclass],
        Int8,
        Body::Context(|c, a| {
            c.session.check_nextval_privilege(oid(&a[0]))?;
            nextval(c, a)
        }),
    )
    .volatile(),
    Builtin::new(
        "currval",
        &[Regclass],
        Int8,
        Body::Context(|c, a| c.session.currval(oid(&a[0])).map(Datum::Int8)),
    )
    .volatile(),
    // Internal: part of the query that a sequence expands to when it is read like a table.
    Builtin::new(
        "cairn_sequence_position",
        &[Regclass],
        Int8,
        Body::Context(|c, a| {
            Ok(c.session.sequence_position(oid(&a[0])).map_or(Datum::Null, |at| Datum::Int8(at.0)))
        }),
    )
    .volatile(),
    Builtin::new(
        "cairn_sequence_is_called",
        &[Regclass],
        Bool,
        Body::Context(|c, a| {
            Ok(c.session.sequence_position(oid(&a[0])).map_or(Datum::Null, |at| Datum::Bool(at.1)))
        }),
    )
    .volatile(),
    Builtin::new("lastval", &[], Int8, Body::Context(|c, _| c.session.lastval().map(Datum::Int8))).volatile(),
    Builtin::new(
        "setval",
        &[Regclass, Int8],
        Int8,
        Body::Context(|c, a| c.session.setval(oid(&a[0]), int8(&a[1]), true).map(Datum::Int8)),
    )
    .volatile(),
    Builtin::new(
        "setval",
        &[Regclass, Int8, Bool],
        Int8,
        Body::Context(|c, a| c.session.setval(oid(&a[0]), int8(&a[1]), boolean(&a[2])).map(Datum::Int8)),
    )
    .volatile(),
];

pub(super) static LISTS: &[&[Builtin]] = &[SEQUENCES];
