//! `TABLESAMPLE`, which the binder turns into a filter on a hash of the row key.

use std::hash::Hasher;

use cairn_sql_types::builtin::{Bool, Bytea, Float4, Float8};
use cairn_sql_types::order::{StableHasher, hash_into};
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use super::args::float4;
use super::math::random_unit;
use super::{Body, Builtin};

/// Returns whether a row is in the sample. The arguments are the row key, the percentage and the
/// seed. The same seed selects the same rows.
pub static TABLESAMPLE: Builtin =
    Builtin::new("tablesample", &[Bytea, Float4, Float8], Bool, Body::Plain(is_sampled)).non_strict();

fn is_sampled(a: &[Datum]) -> Result<Datum> {
    if a[1].is_null() {
        return Err(SqlError::new(SqlState(*b"2202H"), "TABLESAMPLE parameter cannot be null"));
    }
    if a[2].is_null() {
        return Err(SqlError::new(SqlState(*b"2202G"), "TABLESAMPLE REPEATABLE parameter cannot be null"));
    }
    let percentage = f64::from(float4(&a[1]));
    if !(0.0..=100.0).contains(&percentage) {
        return Err(SqlError::new(SqlState(*b"2202H"), "sample percentage must be between 0 and 100"));
    }
    let mut state = StableHasher::default();
    hash_into(&a[2], Float8, &mut state);
    hash_into(&a[0], Bytea, &mut state);
    Ok(Datum::Bool(random_unit(state.finish()) * 100.0 < percentage))
}
