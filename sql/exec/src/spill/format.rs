//! The encoding of columns in temporary files.
//!
//! Each column starts with a tag byte that identifies its encoding (one of the constants below). If
//! the [`NULLS`] bit is set, one NULL flag byte per row follows. Then come the values: fixed-width
//! values are little-endian, and byte strings are stored as all lengths followed by all contents.

use std::sync::Arc;

use cairn_sql_catalog::rowenc::value::{decode_datum, put_datum};
use cairn_sql_types::batch::{Batch, Bitmap, Column, ColumnValues, Strings};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind};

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
/// Any other type. Each non-NULL value is stored as a length and its row encoding.
const DATA: u8 = 11;
const NULLS: u8 = 0x80;

/// Appends the encoded columns to `out`.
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
            ColumnValues::Bool(v) => {
                out.extend(v.iter().map(|v| u8::from(*v)));
                BOOL
            }
            ColumnValues::I16(v) => fixed!(I16, v),
            ColumnValues::I32(v) => fixed!(I32, v),
            ColumnValues::I64(v) => fixed!(I64, v),
            ColumnValues::U32(v) => fixed!(U32, v),
            ColumnValues::F32(v) => fixed!(F32, v),
            ColumnValues::F64(v) => fixed!(F64, v),
            ColumnValues::Uuid(v) => {
                v.iter().for_each(|v| out.extend_from_slice(v));
                UUID
            }
            ColumnValues::Text(v) => encode_strings(v, TEXT, out),
            ColumnValues::Bytea(v) => encode_strings(v, BYTEA, out),
            _ => {
                for i in (0..column.len()).filter(|i| !column.is_null(*i)) {
                    let length_offset = out.len();
                    out.extend_from_slice(&[0; 4]);
                    put_datum(&column.get(i), column.kind(), out)?;
                    let len = (out.len() - length_offset - 4) as u32;
                    out[length_offset..length_offset + 4].copy_from_slice(&len.to_le_bytes());
                }
                DATA
            }
        };
        out[start] = tag | if column.nulls().is_some() { NULLS } else { 0 };
    }
    Ok(())
}

fn encode_strings(values: &Strings, tag: u8, out: &mut Vec<u8>) -> u8 {
    for i in 0..values.len() {
        out.extend_from_slice(&(values.get(i).len() as u32).to_le_bytes());
    }
    for i in 0..values.len() {
        out.extend_from_slice(values.get(i));
    }
    tag
}

/// Decodes `rows` rows written by [`encode`].
pub fn decode(mut bytes: &[u8], kinds: &[TypeKind], rows: usize) -> Result<Batch> {
    let mut columns = Vec::with_capacity(kinds.len());
    for kind in kinds {
        columns.push(Arc::new(decode_column(&mut bytes, *kind, rows)?));
    }
    Ok(Batch::new(columns, rows))
}

fn decode_column(bytes: &mut &[u8], kind: TypeKind, rows: usize) -> Result<Column> {
    let tag = take(bytes, 1)?[0];
    let nulls = (tag & NULLS != 0).then(|| take(bytes, rows)).transpose()?;
    macro_rules! fixed {
        ($variant:ident, $ty:ty) => {{
            let (values, _) = take(bytes, rows * size_of::<$ty>())?.as_chunks();
            ColumnValues::$variant(values.iter().map(|v| <$ty>::from_le_bytes(*v)).collect())
        }};
    }
    let values = match tag & !NULLS {
        BOOL => ColumnValues::Bool(take(bytes, rows)?.iter().map(|v| *v != 0).collect()),
        I16 => fixed!(I16, i16),
        I32 => fixed!(I32, i32),
        I64 => fixed!(I64, i64),
        U32 => fixed!(U32, u32),
        F32 => fixed!(F32, f32),
        F64 => fixed!(F64, f64),
        UUID => ColumnValues::Uuid(take(bytes, rows * 16)?.as_chunks().0.to_vec()),
        tag @ (TEXT | BYTEA) => {
            let lengths = take(bytes, rows * 4)?.as_chunks().0;
            let mut strings = Strings::default();
            for length in lengths {
                strings.push(take(bytes, u32::from_le_bytes(*length) as usize)?);
            }
            if tag == TEXT { ColumnValues::Text(strings) } else { ColumnValues::Bytea(strings) }
        }
        DATA => {
            let mut column = Column::new(kind, rows);
            for i in 0..rows {
                if nulls.is_some_and(|nulls| nulls[i] != 0) {
                    column.push(&Datum::Null);
                    continue;
                }
                let length = take(bytes, 4)?.as_chunks().0[0];
                column.push(&decode_datum(take(bytes, u32::from_le_bytes(length) as usize)?, kind)?);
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
    SqlError::new(SqlState::DATA_CORRUPTED, "temporary file is corrupted: invalid column encoding")
}
