//! Functions and operators for `pg_lsn`.

use cairn_sql_types::builtin::PgLsn;
use cairn_sql_types::numeric::Numeric as Num;
use cairn_sql_types::packed64::{from_unsigned, to_unsigned};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind};
use num_traits::ToPrimitive;

use crate::func::args::*;
use crate::func::{Body, Builtin};

const NUMERIC: TypeKind = TypeKind::Numeric;

pub(super) static FUNCTIONS: &[Builtin] = &[
    Builtin::new("pg_lsn_mi", &[PgLsn, PgLsn], NUMERIC, Body::Plain(|a| Ok(lsn_diff(&a[0], &a[1]))))
        .operator("-"),
    Builtin::new("pg_wal_lsn_diff", &[PgLsn, PgLsn], NUMERIC, Body::Plain(|a| Ok(lsn_diff(&a[0], &a[1])))),
    Builtin::new("pg_lsn_pli", &[PgLsn, NUMERIC], PgLsn, Body::Plain(|a| lsn_add(&a[0], numeric(&a[1]))))
        .operator("+"),
    Builtin::new(
        "numeric_pl_pg_lsn",
        &[NUMERIC, PgLsn],
        PgLsn,
        Body::Plain(|a| lsn_add(&a[1], numeric(&a[0]))),
    )
    .operator("+"),
    Builtin::new(
        "pg_lsn_mii",
        &[PgLsn, NUMERIC],
        PgLsn,
        Body::Plain(|a| match numeric(&a[1]) {
            Num::NaN => {
                Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "cannot subtract NaN from pg_lsn"))
            }
            distance => lsn_add(&a[0], &distance.neg()),
        }),
    )
    .operator("-"),
    Builtin::new("pg_lsn", &[NUMERIC], PgLsn, Body::Plain(|a| numeric_to_lsn(numeric(&a[0])))),
];

/// Adds a number of bytes to an LSN.
fn lsn_add(lsn: &Datum, distance: &Num) -> Result<Datum> {
    let fail = |message: &str| Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message.to_owned()));
    match distance {
        Num::NaN => return fail("cannot add NaN to pg_lsn"),
        Num::Finite(_) => {}
        _ => return fail("cannot add infinity to pg_lsn"),
    }
    numeric_to_lsn(&Num::from(i128::from(to_unsigned(int8(lsn)))).add(distance)?)
}

fn numeric_to_lsn(value: &Num) -> Result<Datum> {
    let unsupported =
        |what| SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, format!("cannot convert {what} to pg_lsn"));
    let exact = match value {
        Num::NaN => return Err(unsupported("NaN")),
        Num::Finite(_) => value.round(0)?,
        _ => return Err(unsupported("infinity")),
    };
    let Num::Finite(exact) = &exact else { return Err(unsupported("infinity")) };
    let lsn = exact.with_scale(0).as_bigint_and_exponent().0.to_u64();
    let out_of_range = || SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "pg_lsn out of range");
    lsn.map(|lsn| Datum::Int8(from_unsigned(lsn))).ok_or_else(out_of_range)
}

fn lsn_diff(a: &Datum, b: &Datum) -> Datum {
    let lsn = |value: &Datum| i128::from(to_unsigned(int8(value)));
    Datum::numeric(Num::from(lsn(a) - lsn(b)))
}
