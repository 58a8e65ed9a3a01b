//! PostgreSQL's order of documents and of queries, which goes first by the room that they take there.
//!
//! Values are texts here, and keys have the order of those. So these operators are no comparisons to the optimizer, and what is
//! sorted is sorted by [`SEARCH_ORDER`].

use crate::Result;
use crate::func::{Body, Builtin, Comparison};
use crate::types::builtin::{Any, Bool, Bytea, TsQuery, TsVector};
use crate::types::search_order::key;
use crate::types::{Datum, TypeKind};

/// Bytes that have the order of a document or a query.
pub static SEARCH_ORDER: Builtin = Builtin::new(
    "search_order",
    &[Any],
    Bytea,
    Body::Typed(|_, types, a| Ok(Datum::Bytea(key(&a[0], types[0].kind)?.into()))),
);

macro_rules! operators {
    ($($name:literal $kind:ident $comparison:ident $symbol:literal;)*) => {
        pub(super) static OPERATORS: &[Builtin] = &[$(
            Builtin::new($name, &[$kind, $kind], Bool, Body::Plain(|a| holds(Comparison::$comparison, a, $kind)))
                .operator($symbol),
        )*];
    };
}

operators! {
    "tsvector_lt" TsVector Lt "<";
    "tsvector_le" TsVector Le "<=";
    "tsvector_gt" TsVector Gt ">";
    "tsvector_ge" TsVector Ge ">=";
    "tsquery_lt" TsQuery Lt "<";
    "tsquery_le" TsQuery Le "<=";
    "tsquery_gt" TsQuery Gt ">";
    "tsquery_ge" TsQuery Ge ">=";
}

fn holds(comparison: Comparison, args: &[Datum], kind: TypeKind) -> Result<Datum> {
    Ok(Datum::Bool(comparison.holds(key(&args[0], kind)?.cmp(&key(&args[1], kind)?))))
}
