//! PostgreSQL's sort order of `tsvector` and `tsquery`, which compares the size of its internal
//! representation first.
//!
//! Index keys sort by the text form of these values. The optimizer therefore does not treat these
//! operators as comparisons, and sorts use the key from [`SEARCH_SORT_KEY`].

use cairn_sql_types::builtin::{Any, Bool, Bytea, TsQuery, TsVector};
use cairn_sql_types::search_order::sort_key;
use cairn_sql_types::{Datum, Result};

use crate::func::{Body, Builtin, Comparison};

/// Returns a byte string whose order is PostgreSQL's order of the `tsvector` or `tsquery` argument.
pub static SEARCH_SORT_KEY: Builtin = Builtin::new(
    "search_order",
    &[Any],
    Bytea,
    Body::Typed(|_, _, a| Ok(Datum::Bytea(sort_key(&a[0])?.into()))),
);

macro_rules! operators {
    ($($name:literal $kind:ident $comparison:ident $symbol:literal;)*) => {
        pub(super) static OPERATORS: &[Builtin] = &[$(
            Builtin::new($name, &[$kind, $kind], Bool, Body::Plain(|a| holds(Comparison::$comparison, a)))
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

fn holds(comparison: Comparison, args: &[Datum]) -> Result<Datum> {
    Ok(Datum::Bool(comparison.holds(sort_key(&args[0])?.cmp(&sort_key(&args[1])?))))
}
