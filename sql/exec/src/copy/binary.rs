//! COPY's binary format: a header, then rows of counted fields in the types' binary forms, then an end marker.

use std::borrow::Cow;
use std::ops::Range;

use super::fields::MAX_LINE;
use crate::plan::OutputColumn;
use crate::types::encoding::{Encoding, Way};
use crate::types::{Datum, TextContext, write_binary};
use crate::{Result, SqlError, SqlState};

const SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0";
/// Flags that a reader must know; Cairn knows none.
const CRITICAL_FLAGS: u32 = 0xffff_0000;
const END: i16 = -1;

/// Appends the header, without flags and extension.
pub fn write_header(out: &mut Vec<u8>) {
    out.extend_from_slice(SIGNATURE);
    out.extend_from_slice(&[0; 8]);
}

/// Appends a row.
pub fn write_row(
    row: &[Datum],
    columns: &[OutputColumn],
    text: &TextContext,
    encoding: Encoding,
    out: &mut Vec<u8>,
) -> Result<()> {
    out.extend_from_slice(&(row.len() as i16).to_be_bytes());
    for (value, column) in row.iter().zip(columns) {
        let at = out.len();
        out.extend_from_slice(&(-1i32).to_be_bytes());
        if !value.is_null() {
            write_binary(value, column.ty, text, out);
            if let Cow::Owned(converted) = encoding.binary(&out[at + 4..], column.ty.kind, Way::Out, text)? {
                out.truncate(at + 4);
                out.extend(converted);
            }
            let length = (out.len() - at - 4) as i32;
            out[at..at + 4].copy_from_slice(&length.to_be_bytes());
        }
    }
    Ok(())
}

/// Appends the end marker.
pub fn write_end(out: &mut Vec<u8>) {
    out.extend_from_slice(&END.to_be_bytes());
}

/// Collects chunks, cut anywhere, into rows.
#[derive(Default)]
pub struct Rows {
    buffer: Vec<u8>,
    /// Where the next row begins.
    start: usize,
    header_seen: bool,
    /// The end marker was seen.
    ended: bool,
    /// Fields of the row last returned.
    fields: Vec<Option<Range<usize>>>,
    /// Its number.
    pub number: u64,
}

fn bad(message: impl Into<std::borrow::Cow<'static, str>>) -> SqlError {
    SqlError::new(SqlState::BAD_COPY_FORMAT, message)
}

/// Takes bytes from a place on; `None`: there are not as many.
struct Cursor<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Cursor<'_> {
    fn skip(&mut self, count: usize) -> Option<Range<usize>> {
        let range = self.at..self.at.checked_add(count)?;
        self.bytes.get(range.clone())?;
        self.at = range.end;
        Some(range)
    }

    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let range = self.skip(N)?;
        self.bytes[range].try_into().ok()
    }
}

impl Rows {
    /// Appends a chunk.
    pub fn push(&mut self, data: &[u8]) {
        self.buffer.drain(..self.start);
        self.start = 0;
        self.buffer.extend_from_slice(data);
    }

    /// Finds the next row, of `columns` fields; false: there is no whole one. `last`: nothing more will come.
    pub fn next(&mut self, columns: usize, last: bool) -> Result<bool> {
        if self.ended {
            return if self.start < self.buffer.len() {
                Err(bad("received copy data after EOF marker"))
            } else {
                Ok(false)
            };
        }
        let found = if self.header_seen { Some(()) } else { self.header()? };
        let found = match found {
            Some(()) => self.row(columns)?,
            None => None,
        };
        match found {
            Some(()) if self.ended => self.next(columns, last),
            Some(()) => {
                self.number += 1;
                Ok(true)
            }
            None if last && (!self.header_seen || self.start < self.buffer.len()) => {
                Err(bad("unexpected EOF in COPY data"))
            }
            None if self.buffer.len() - self.start > MAX_LINE => Err(SqlError::new(
                SqlState::PROGRAM_LIMIT,
                format!("COPY row {} is longer than {MAX_LINE} bytes", self.number + 1),
            )),
            None => Ok(false),
        }
    }

    fn header(&mut self) -> Result<Option<()>> {
        let known = self.buffer.len().min(SIGNATURE.len());
        if self.buffer[..known] != SIGNATURE[..known] {
            return Err(bad("COPY file signature not recognized"));
        }
        let mut cursor = Cursor { bytes: &self.buffer, at: SIGNATURE.len() };
        let Some(flags) = cursor.take().map(u32::from_be_bytes) else { return Ok(None) };
        if flags & CRITICAL_FLAGS != 0 {
            return Err(bad("unrecognized critical flags in COPY file header"));
        }
        let Some(length) = cursor.take().map(i32::from_be_bytes) else { return Ok(None) };
        let length = usize::try_from(length).map_err(|_| bad("invalid COPY file header (missing length)"))?;
        if cursor.skip(length).is_none() {
            return Ok(None);
        }
        (self.start, self.header_seen) = (cursor.at, true);
        Ok(Some(()))
    }

    fn row(&mut self, columns: usize) -> Result<Option<()>> {
        let mut cursor = Cursor { bytes: &self.buffer, at: self.start };
        let Some(count) = cursor.take().map(i16::from_be_bytes) else { return Ok(None) };
        if count == END {
            (self.start, self.ended) = (cursor.at, true);
            return Ok(Some(()));
        }
        if usize::try_from(count) != Ok(columns) {
            return Err(bad(format!("row field count is {count}, expected {columns}")));
        }
        self.fields.clear();
        for _ in 0..columns {
            let Some(length) = cursor.take().map(i32::from_be_bytes) else { return Ok(None) };
            self.fields.push(match usize::try_from(length) {
                Ok(length) => match cursor.skip(length) {
                    Some(field) => Some(field),
                    None => return Ok(None),
                },
                Err(_) if length == -1 => None,
                Err(_) => return Err(bad("invalid field size")),
            });
        }
        self.start = cursor.at;
        Ok(Some(()))
    }

    /// A field of the row last found; `None`: NULL.
    pub fn field(&self, i: usize) -> Option<&[u8]> {
        self.fields[i].clone().map(|range| &self.buffer[range])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Type, TypeKind};

    #[test]
    fn rows_are_found_however_the_data_is_cut() {
        let column = |kind| OutputColumn { name: String::new(), ty: Type::new(kind), source: (0, 0) };
        let columns = [column(TypeKind::Int4), column(TypeKind::Text)];
        let mut data = Vec::new();
        write_header(&mut data);
        write_row(
            &[Datum::Int4(7), Datum::text("seven")],
            &columns,
            &TextContext::default(),
            Encoding::Utf8,
            &mut data,
        )
        .unwrap();
        write_row(
            &[Datum::Null, Datum::text("")],
            &columns,
            &TextContext::default(),
            Encoding::Utf8,
            &mut data,
        )
        .unwrap();
        write_end(&mut data);
        for size in 1..=data.len() {
            let (mut rows, mut found) = (Rows::default(), Vec::new());
            let mut read = |rows: &mut Rows, last| {
                while rows.next(2, last).expect("well formed") {
                    found.push((rows.field(0).map(<[u8]>::to_vec), rows.field(1).map(<[u8]>::to_vec)));
                }
            };
            for chunk in data.chunks(size) {
                rows.push(chunk);
                read(&mut rows, false);
            }
            read(&mut rows, true);
            let wanted = [(Some(vec![0, 0, 0, 7]), Some(b"seven".to_vec())), (None, Some(Vec::new()))];
            assert_eq!(found, wanted, "in pieces of {size}");
        }
    }
}
