//! Columns as bytes.
//!
//! A column begins with a byte that says how its values follow: one of the constants below, and [`NULLS`] where a
//! byte for each row says whether it is NULL. Fixed widths are little-endian, byte strings follow their lengths.

use std::sync::Arc;

use crate::batch::{Batch, Bitmap, Column, Strings, Values};
use crate::storage::value::{datum_of, put_datum};
use crate::types::{Datum, TypeKind};
use crate::{Result, SqlError, SqlState};

const BOOL: u8 = 1;
const I16: u8 = 2;
const I32: u8 = 3;
const I64: u8 = 4;
const U32: u8 = 5;
const F32: u8 = 6;
const F64: u8 = 7;
const UUID: u8 = 8;
const TEXT: u8 = 9;
const BYTEA: u8 = 10;
/// Values in the form in which rows store them.
const DATA: u8 = 11;
const NULLS: u8 = 0x80;

/// Appends the columns.
pub fn encode(columns: &[Column], out: &mut Vec<u8>) -> Result<()> {
    for column in columns {
        let start = out.len();
        out.push(0);
        if let Some(nulls) = column.nulls() {
            out.extend((0..column.len()).map(|i| u8::from(nulls.get(i))));
        }
        macro_rules! fixed {
            ($tag:ident, $values:expr) => {{
                $values.iter().for_each(|v| out.extend_from_slice(&v.to_le_bytes()));
                $tag
            }};
        }
        let tag = match column.values() {
            Values::Bool(v) => {
                out.extend(v.iter().map(|v| u8::from(*v)));
                BOOL
            }
            Values::I16(v) => fixed!(I16, v),
            Values::I32(v) => fixed!(I32, v),
            Values::I64(v) => fixed!(I64, v),
            Values::U32(v) => fixed!(U32, v),
            Values::F32(v) => fixed!(F32, v),
            Values::F64(v) => fixed!(F64, v),
            Values::Uuid(v) => {
                v.iter().for_each(|v| out.extend_from_slice(v));
                UUID
            }
            Values::Text(v) => strings(v, TEXT, out),
            Values::Bytea(v) => strings(v, BYTEA, out),
            _ => {
                for i in (0..column.len()).filter(|i| !column.is_null(*i)) {
                    let at = out.len();
                    out.extend_from_slice(&[0; 4]);
                    put_datum(&column.get(i), column.kind(), out)?;
                    let len = (out.len() - at - 4) as u32;
                    out[at..at + 4].copy_from_slice(&len.to_le_bytes());
                }
                DATA
            }
        };
        out[start] = tag | if column.nulls().is_some() { NULLS } else { 0 };
    }
    Ok(())
}

fn strings(values: &Strings, tag: u8, out: &mut Vec<u8>) -> u8 {
    for i in 0..values.len() {
        out.extend_from_slice(&(values.get(i).len() as u32).to_le_bytes());
    }
    for i in 0..values.len() {
        out.extend_from_slice(values.get(i));
    }
    tag
}

/// The `rows` rows that [`encode`] wrote.
pub fn decode(mut bytes: &[u8], kinds: &[TypeKind], rows: usize) -> Result<Batch> {
    let mut columns = Vec::with_capacity(kinds.len());
    for kind in kinds {
        columns.push(Arc::new(column(&mut bytes, *kind, rows)?));
    }
    Ok(Batch::new(columns, rows))
}

fn column(bytes: &mut &[u8], kind: TypeKind, rows: usize) -> Result<Column> {
    let tag = take(bytes, 1)?[0];
    let nulls = (tag & NULLS != 0).then(|| take(bytes, rows)).transpose()?;
    macro_rules! fixed {
        ($variant:ident, $ty:ty) => {{
            let (values, _) = take(bytes, rows * size_of::<$ty>())?.as_chunks();
            Values::$variant(values.iter().map(|v| <$ty>::from_le_bytes(*v)).collect())
        }};
    }
    let values = match tag & !NULLS {
        BOOL => Values::Bool(take(bytes, rows)?.iter().map(|v| *v != 0).collect()),
        I16 => fixed!(I16, i16),
        I32 => fixed!(I32, i32),
        I64 => fixed!(I64, i64),
        U32 => fixed!(U32, u32),
        F32 => fixed!(F32, f32),
        F64 => fixed!(F64, f64),
        UUID => Values::Uuid(take(bytes, rows * 16)?.as_chunks().0.to_vec()),
        tag @ (TEXT | BYTEA) => {
            let lengths = take(bytes, rows * 4)?.as_chunks().0;
            let mut strings = Strings::default();
            for length in lengths {
                strings.push(take(bytes, u32::from_le_bytes(*length) as usize)?);
            }
            if tag == TEXT { Values::Text(strings) } else { Values::Bytea(strings) }
        }
        DATA => {
            let mut column = Column::new(kind, rows);
            for i in 0..rows {
                if nulls.is_some_and(|nulls| nulls[i] != 0) {
                    column.push(&Datum::Null);
                    continue;
                }
                let length = take(bytes, 4)?.as_chunks().0[0];
                column.push(&datum_of(take(bytes, u32::from_le_bytes(length) as usize)?, kind)?);
            }
            return Ok(column);
        }
        _ => return Err(malformed()),
    };
    let nulls = nulls.map(|nulls| {
        let mut bits = Bitmap::default();
        nulls.iter().for_each(|null| bits.push(*null != 0));
        bits
    });
    Ok(Column::from_values(kind, values, nulls))
}

fn take<'b>(bytes: &mut &'b [u8], len: usize) -> Result<&'b [u8]> {
    let (first, rest) = bytes.split_at_checked(len).ok_or_else(malformed)?;
    *bytes = rest;
    Ok(first)
}

fn malformed() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "a temporary file does not hold what was written")
}
