//! The functions behind the system columns `xmin` and `cairn_commit_timestamp`.

use cairn_sql_types::batch::hash_number;
use cairn_sql_types::builtin::{Any, Bytea, Int8, Xid};
use cairn_sql_types::{Datum, SqlError, hash};

use super::{Body, Builtin};
use crate::Scalar;

/// Returns the transaction ID that the current transaction stores as `xmin` in the rows that it
/// writes.
pub static CURRENT_XID: Builtin =
    Builtin::new("xmin", &[], Xid, Body::Context(|c, _| Ok(Datum::Oid(c.xid())))).stable();

/// Returns the `xmin` of a row of a system catalog, given its columns. No transaction writes such a
/// row, so this is a hash, which changes with the row. IDs 0 to 2 are reserved.
pub static CATALOG_XID: Builtin = Builtin::new(
    "xmin",
    &[Any],
    Xid,
    Body::Typed(|_, types, args| {
        let hashes = args.iter().zip(types).map(|(value, ty)| hash(value, ty.kind).cast_signed());
        Ok(Datum::Oid(((hashes.fold(0, hash_number) >> 32) as u32).max(3)))
    }),
)
.variadic()
.non_strict();

/// Stands for the commit timestamp of the row with a key. It needs a read, so only an operator can
/// compute it.
pub static COMMIT_TIMESTAMP: Builtin = Builtin::new(
    "cairn_commit_timestamp",
    &[Bytea],
    Int8,
    Body::Plain(|_| Err(SqlError::unsupported("cairn_commit_timestamp in this context"))),
)
.stable();

/// Returns the row's key if an expression is a call of [`COMMIT_TIMESTAMP`].
pub fn commit_timestamp_key(value: &Scalar) -> Option<&Scalar> {
    match value {
        Scalar::Call { function, args, .. } if std::ptr::eq(*function, &COMMIT_TIMESTAMP) => args.first(),
        _ => None,
    }
}
