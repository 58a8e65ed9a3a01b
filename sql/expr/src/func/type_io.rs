//! The input, output and send functions of types, such as `uuid_in`, `int4out` and `float8send`.
//!
//! They are generated from the names in `pg_type`, and share three implementations. Receive
//! functions take an argument of type `internal`, so SQL cannot call them. Input functions with a
//! polymorphic result, such as `array_in`, become casts in the binder.

use std::collections::BTreeSet;

use cairn_sql_types::builtin::*;
use cairn_sql_types::{Datum, Result, Type, TypeKind, bootstrap, modifier, parse_text, write_binary};

use super::args::{int4, text};
use super::cast::has_immutable_input;
use super::support::EXTENSION_PREFIXES;
use super::{Body, Builtin, TO_TEXT};
use crate::EvalContext;

/// The types whose send functions exist at cluster version 3.
const FIRST_SENT_TYPES: &[TypeKind] = &[
    Bool,
    Int2,
    Int4,
    Int8,
    Float4,
    Float8,
    Numeric,
    Text,
    Varchar,
    Bpchar,
    Citext,
    Hstore,
    Ltree,
    Lquery,
    Ltxtquery,
    Cube,
    Vector,
    HalfVec,
    SparseVec,
    Name,
    Bytea,
    Uuid,
    Date,
    Time,
    TimeTz,
    Timestamp,
    TimestampTz,
    Interval,
    Json,
    Xml,
    Jsonb,
    TsVector,
    TsQuery,
    AnyArray,
    Record,
];

/// Generates the functions. The registry calls this once.
pub(super) fn generate() -> &'static [Builtin] {
    let types = bootstrap::TYPES
        .iter()
        .filter(|(oid, _)| TypeKind::from_oid(**oid).is_some_and(|kind| is_concrete(kind) || kind == Record));
    let mut oids: BTreeSet<u32> = types
        .flat_map(|(_, row)| ["typinput", "typoutput", "typsend"].map(|column| row.oid(column)))
        .collect();
    for name in ["enum_out", "enum_send"] {
        oids.extend(bootstrap::FUNCTIONS.named(name).map(|entry| entry.oid));
    }
    let core_function = |oid: u32| {
        let entry = bootstrap::FUNCTIONS.get(oid)?;
        let args: Option<Vec<TypeKind>> = entry.args.iter().copied().map(TypeKind::from_oid).collect();
        function(entry.name, args?, TypeKind::from_oid(entry.row.oid("prorettype"))?)
    };
    let mut all: Vec<Builtin> = oids.into_iter().filter_map(core_function).collect();
    for (kind, prefix) in EXTENSION_PREFIXES {
        for (suffix, arg, result) in [("in", Cstring, kind), ("out", kind, Cstring), ("send", kind, Bytea)] {
            all.extend(function(format!("{prefix}{suffix}").leak(), vec![arg], result));
        }
    }
    all.leak()
}

/// Returns the cluster version from which all nodes have a generated function.
pub(super) fn first_version(function: &Builtin) -> u32 {
    if function.result == Bytea && FIRST_SENT_TYPES.contains(&function.args[0]) { 0 } else { 4 }
}

fn is_concrete(kind: TypeKind) -> bool {
    !matches!(kind.category(), Category::Pseudo | Category::Unknown)
}

/// Chooses the implementation for a signature, if there is one.
fn function(name: &'static str, args: Vec<TypeKind>, result: TypeKind) -> Option<Builtin> {
    let (body, is_immutable) = match (args[0], result) {
        (TypeKind::Cstring, kind) if !is_concrete(kind) || kind == PgNodeTree => return None,
        (TypeKind::Cstring, kind) => (Body::Typed(input), has_immutable_input(kind)),
        (kind, TypeKind::Cstring) => (TO_TEXT.body, has_immutable_input(kind)),
        (TypeKind::QueryInt, _) => return None,
        _ => (Body::Typed(send), true),
    };
    let extension = (args[0].is_spatial() || result.is_spatial()).then_some("postgis");
    let function = Builtin { extension, ..Builtin::new(name, args.leak(), result, body) };
    Some(if is_immutable { function } else { function.stable() })
}

/// The text may be followed by the OID of an element type, which is ignored, and a type modifier.
fn input(context: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
    let kind = types.last().expect("a call has a result").kind;
    let ty = Type::with_modifier(kind, modifier::validate(kind, args.get(2).map_or(-1, int4))?);
    // The fields of an interval determine the unit of a bare number.
    let read = if kind == Interval { ty } else { Type::new(kind) };
    modifier::coerce(parse_text(text(&args[0]), read, &context.text)?, ty, false)
}

fn send(context: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
    let mut out = Vec::new();
    write_binary(&args[0], types[0], &context.text, &mut out);
    Ok(Datum::Bytea(out.into()))
}
