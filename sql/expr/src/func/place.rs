//! `xmin` of new rows; `ctid`: the whole number by which a row is told from others as a place of 48 bits, and back.
//!
//! Rows are in the order of their numbers, those below zero behind all others.

use super::args::array;
use super::{Body, Builtin};
use crate::types::builtin::{Any, Int8, Int8Array, Tid, TidArray, Xid};
use crate::types::{Datum, TypeKind, word};
use crate::{Result, SqlError};

/// Rows of a block, whose offsets begin with 1.
const OFFSETS: i64 = 65_535;
/// So many places there are. The last block stays without rows: clients take its begin for the end of the table.
const PLACES: i64 = OFFSETS * ((1 << 32) - 2);

/// The place that a number stands for. That of NULL is the place of a row without such a number.
pub static PLACE: Builtin =
    Builtin::new("ctid", &[Any], Tid, Body::Plain(|a| place(a[0].as_i64()))).sees_null();

/// The number that a place stands for.
pub static NUMBER_OF_PLACE: Builtin = Builtin::new(
    "row_at",
    &[Tid],
    Int8,
    Body::Plain(|a| Ok(number_of(&a[0]).map_or(Datum::Null, Datum::Int8))),
);

/// Those of several places.
pub static NUMBERS_OF_PLACES: Builtin = Builtin::new(
    "rows_at",
    &[TidArray],
    Int8Array,
    Body::Plain(|a| {
        let numbers =
            array(&a[0]).items.iter().map(|place| number_of(place).map_or(Datum::Null, Datum::Int8));
        Ok(Datum::array(TypeKind::Int8, numbers.collect()))
    }),
);

/// The number that rows which the transaction writes keep of it.
pub static OWN_XID: Builtin =
    Builtin::new("xmin", &[], Xid, Body::Context(|c, _| Ok(Datum::Oid(c.xid())))).stable();

fn place(number: Option<i64>) -> Result<Datum> {
    let fits = |number: &i64| (-PLACES / 2..PLACES / 2).contains(number);
    let Some(number) = number.filter(fits) else {
        return Err(SqlError::unsupported("ctid of a row whose key is not a number below 2^46"));
    };
    let place = number.rem_euclid(PLACES);
    Ok(Datum::Int8(word::from_unsigned((((place / OFFSETS) << 16) | (place % OFFSETS + 1)) as u64)))
}

/// The number of the row at a place, or of the last one before it.
pub fn number_of(place: &Datum) -> Option<i64> {
    let Datum::Int8(word) = place else { return None };
    let bits = word::to_unsigned(*word) as i64;
    let place = ((bits >> 16) * OFFSETS + (bits & 0xffff) - 1).min(PLACES - 1);
    Some(if place < PLACES / 2 { place } else { place - PLACES })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_stand_for_the_numbers_that_they_were_made_of() {
        for number in [0, 1, 65_534, 65_535, 1 << 46, PLACES / 2 - 1, -1, -65_536, -PLACES / 2] {
            assert_eq!(number_of(&place(Some(number)).unwrap()), Some(number));
        }
        assert!(place(Some(PLACES / 2)).is_err() && place(None).is_err());
        // Behind the last row.
        assert_eq!(number_of(&Datum::Int8(word::from_unsigned(0xffff_ffff_0000))), Some(-1));
        let first = |number| place(Some(number)).unwrap().as_i64();
        assert!(first(1) < first(2) && first(2) < first(70_000) && first(70_000) < first(-1));
    }
}
