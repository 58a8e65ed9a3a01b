//! The system columns `ctid` and `xmin`.
//!
//! Cairn has no heap pages, so a `ctid` is derived from the row's integer key, mapped reversibly to
//! a 48-bit (block, offset) pair. TIDs sort like the keys, except that negative keys come after all
//! others.

use cairn_sql_types::builtin::{Any, Int8, Int8Array, Tid, TidArray, Xid};
use cairn_sql_types::{Datum, Result, SqlError, TypeKind, packed64};

use super::args::array;
use super::{Body, Builtin};

/// Number of offsets per block. Offsets start at 1.
const OFFSETS_PER_BLOCK: i64 = 65_535;
/// Number of distinct TIDs. The last block is left empty, because clients use its start as the end
/// of the table.
const TID_COUNT: i64 = OFFSETS_PER_BLOCK * ((1 << 32) - 2);

/// Converts a row key to its `ctid`. NULL stands for a row without an integer key and raises an
/// error.
pub static KEY_TO_TID: Builtin =
    Builtin::new("ctid", &[Any], Tid, Body::Plain(|a| key_to_tid(a[0].as_i64()))).non_strict();

/// Converts a `ctid` to the row key.
pub static TID_TO_KEY: Builtin = Builtin::new(
    "row_at",
    &[Tid],
    Int8,
    Body::Plain(|a| Ok(tid_to_key(&a[0]).map_or(Datum::Null, Datum::Int8))),
);

/// Converts an array of `ctid`s to row keys.
pub static TIDS_TO_KEYS: Builtin = Builtin::new(
    "rows_at",
    &[TidArray],
    Int8Array,
    Body::Plain(|a| {
        let keys = array(&a[0]).items.iter().map(|tid| tid_to_key(tid).map_or(Datum::Null, Datum::Int8));
        Ok(Datum::array(TypeKind::Int8, keys.collect()))
    }),
);

/// Returns the transaction ID that the current transaction stores as `xmin` in the rows that it
/// writes.
pub static CURRENT_XID: Builtin =
    Builtin::new("xmin", &[], Xid, Body::Context(|c, _| Ok(Datum::Oid(c.xid())))).stable();

fn key_to_tid(key: Option<i64>) -> Result<Datum> {
    let fits = |key: &i64| (-TID_COUNT / 2..TID_COUNT / 2).contains(key);
    let Some(key) = key.filter(fits) else {
        return Err(SqlError::unsupported("ctid of a row whose key is not a number below 2^46"));
    };
    let tid = key.rem_euclid(TID_COUNT);
    Ok(Datum::Int8(packed64::from_unsigned(
        (((tid / OFFSETS_PER_BLOCK) << 16) | (tid % OFFSETS_PER_BLOCK + 1)) as u64,
    )))
}

/// Returns the row key of a TID, or the nearest preceding key if the TID corresponds to none.
/// Returns `None` for NULL.
pub fn tid_to_key(tid: &Datum) -> Option<i64> {
    let Datum::Int8(word) = tid else { return None };
    let bits = packed64::to_unsigned(*word) as i64;
    let tid = ((bits >> 16) * OFFSETS_PER_BLOCK + (bits & 0xffff) - 1).min(TID_COUNT - 1);
    Some(if tid < TID_COUNT / 2 { tid } else { tid - TID_COUNT })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_round_trip_through_tids() {
        for key in [0, 1, 65_534, 65_535, 1 << 46, TID_COUNT / 2 - 1, -1, -65_536, -TID_COUNT / 2] {
            assert_eq!(tid_to_key(&key_to_tid(Some(key)).unwrap()), Some(key));
        }
        assert!(key_to_tid(Some(TID_COUNT / 2)).is_err() && key_to_tid(None).is_err());
        // A TID past the last row.
        assert_eq!(tid_to_key(&Datum::Int8(packed64::from_unsigned(0xffff_ffff_0000))), Some(-1));
        let tid_of = |key| key_to_tid(Some(key)).unwrap().as_i64();
        assert!(tid_of(1) < tid_of(2) && tid_of(2) < tid_of(70_000) && tid_of(70_000) < tid_of(-1));
    }
}
