//! Index keys: an index prefix followed by datums in the order-preserving encoding of
//! `cairn_kv::encoding`.

use std::fmt::Write as _;

use cairn_kv::encoding::{self, Decimal, Direction, Element};
use cairn_sql_types::key::put_key;
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, TypeKind, interrupt};

use super::DATA;
use super::bucket::BUCKET_BYTES;
use crate::descriptor::tablespace::TABLESPACE_BYTES;

/// Length of an index prefix in bytes.
pub const PREFIX_LEN: usize = 5;

/// The bytes with which all keys of an index begin, or all of those in one bucket.
pub type IndexPrefix = [u8; PREFIX_LEN];

/// Returns the prefix of all keys of an index that is not bucketed. For any index of a table, use
/// [`super::bucket::IndexStorage`].
pub fn index_prefix(index: Oid) -> [u8; PREFIX_LEN] {
    let [a, b, c, d] = index.to_be_bytes();
    [DATA, a, b, c, d]
}

/// Returns the exclusive upper bound of an index's keys.
pub fn index_end(index: Oid) -> [u8; PREFIX_LEN] {
    index_prefix(index + 1)
}

/// The byte after the index prefix at which rows end and the chunks of their large values begin. No
/// key element starts with it.
pub const ROWS_END: u8 = 0xff;

/// Returns the exclusive upper bound of the rows of a primary index.
pub fn rows_end(index: Oid) -> [u8; PREFIX_LEN + 1] {
    let [a, b, c, d] = index.to_be_bytes();
    [DATA, a, b, c, d, ROWS_END]
}

pub use cairn_sql_types::key::{key_is_exact as is_exact, take_key as take_datum};

/// Appends a datum. Integers of all widths have the same encoding, so a bound may differ in width
/// from its column.
pub fn put_datum(out: &mut Vec<u8>, datum: &Datum, kind: TypeKind, descending: bool, nulls_first: bool) {
    let direction = if descending { Direction::Desc } else { Direction::Asc };
    put_key(out, datum, kind, direction, nulls_first);
}

/// Like [`put_datum`], for a value of any size. Fails if the statement is canceled while the sort
/// key of a collated string is computed.
#[inline]
pub fn try_put_datum(
    out: &mut Vec<u8>,
    datum: &Datum,
    kind: TypeKind,
    descending: bool,
    nulls_first: bool,
) -> Result<()> {
    let mut put = || {
        put_datum(out, datum, kind, descending, nulls_first);
        Ok(())
    };
    if matches!(datum, Datum::Text(_) | Datum::Array(_) | Datum::Record(_)) {
        interrupt::catch(put)
    } else {
        put()
    }
}

/// Converts a key decoding failure into a data corruption error.
pub fn corrupt(error: cairn_kv::Error) -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, error.to_string())
}

/// Formats a key for `cairn debug` and error messages, such as `/data/16385/1/"abc"`.
pub fn describe_key(key: &[u8]) -> String {
    let mut out = String::new();
    for (name, bytes) in [("bucket", BUCKET_BYTES), ("tablespace", TABLESPACE_BYTES)] {
        let Some(first) = key.first().filter(|first| bytes.contains(first)) else { continue };
        let _ = write!(out, "/{name}/{}", first - bytes.start);
        if key.len() > 1 {
            out.push_str(&describe_key(&super::bucket::with_first_byte(key, DATA)));
        }
        return out;
    }
    let (Some((&space, rest)), true) = (key.split_first(), key.len() >= PREFIX_LEN) else {
        return format!("/{}", hex(key));
    };
    let _ = match space {
        DATA => write!(out, "/data"),
        super::OBJECT_LOCK => write!(out, "/object"),
        super::NAME_LOCK => write!(out, "/name"),
        other => write!(out, "/{other:#04x}"),
    };
    let (id, mut rest) = rest.split_at(4);
    let _ = write!(out, "/{}", u32::from_be_bytes(id.try_into().expect("the slice has 4 bytes")));
    if let (DATA, [ROWS_END, chunk @ ..]) = (space, rest) {
        out.push_str("/chunks");
        rest = chunk;
    }
    while !rest.is_empty() {
        let _ = match encoding::take(&mut rest) {
            Ok(Element::Null) => write!(out, "/NULL"),
            Ok(Element::Int(v)) => write!(out, "/{v}"),
            Ok(Element::Float(v)) => write!(out, "/{v:?}"),
            Ok(Element::Bytes(v)) => match std::str::from_utf8(&v) {
                Ok(text) => write!(out, "/{text:?}"),
                Err(_) => write!(out, "/{}", hex(&v)),
            },
            Ok(Element::Decimal(Decimal::NaN)) => write!(out, "/NaN"),
            Ok(Element::Decimal(Decimal::Infinity { negative })) => {
                write!(out, "/{}Infinity", if negative { "-" } else { "" })
            }
            Ok(Element::Decimal(Decimal::Finite { negative, exponent, digits })) => {
                let digits: String = digits.iter().map(|d| (b'0' + d) as char).collect();
                write!(out, "/{}0.{digits}e{exponent}", if negative { "-" } else { "" })
            }
            Err(_) => {
                let r = write!(out, "/?{}", hex(rest));
                rest = &[];
                r
            }
        };
    }
    out
}

fn hex(bytes: &[u8]) -> String {
    let mut out = String::from("\\x");
    for byte in bytes {
        let _ = write!(out, "{byte:02x}");
    }
    out
}
