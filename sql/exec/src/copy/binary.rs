//! The binary COPY format: a header, rows of length-prefixed fields in each type's binary
//! representation, and a trailer.

use std::borrow::Cow;
use std::ops::Range;

use cairn_sql_planner::plan::OutputColumn;
use cairn_sql_types::encoding::{ConversionDirection, Encoding};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TextContext, write_binary};

use super::fields::MAX_LINE_BYTES;

const SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0";
/// The header flags that a reader must understand. Cairn supports none of them.
const CRITICAL_FLAGS: u32 = 0xffff_0000;
const TRAILER: i16 = -1;

/// Appends the header, with no flags and no extension area.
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
        let length_offset = out.len();
        out.extend_from_slice(&(-1i32).to_be_bytes());
        if !value.is_null() {
            write_binary(value, column.ty, text, out);
            if let Cow::Owned(converted) = encoding.convert_binary(
                &out[length_offset + 4..],
                column.ty.kind,
                ConversionDirection::ToClient,
                text,
            )? {
                out.truncate(length_offset + 4);
                out.extend(converted);
            }
            let length = (out.len() - length_offset - 4) as i32;
            out[length_offset..length_offset + 4].copy_from_slice(&length.to_be_bytes());
        }
    }
    Ok(())
}

/// Appends the trailer.
pub fn write_trailer(out: &mut Vec<u8>) {
    out.extend_from_slice(&TRAILER.to_be_bytes());
}

/// Reassembles rows from data chunks that may be split anywhere.
#[derive(Default)]
pub struct BinaryRowReader {
    buffer: Vec<u8>,
    /// The offset of the next row in `buffer`.
    start: usize,
    header_seen: bool,
    /// Whether the trailer has been read.
    ended: bool,
    /// The fields of the current row.
    fields: Vec<Option<Range<usize>>>,
    /// The number of the current row, starting at 1.
    pub number: u64,
}

fn bad_format(message: impl Into<std::borrow::Cow<'static, str>>) -> SqlError {
    SqlError::new(SqlState::BAD_COPY_FORMAT, message)
}

/// A read position in a byte slice. Its methods return `None` if too few bytes remain.
struct ByteCursor<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl ByteCursor<'_> {
    fn skip(&mut self, count: usize) -> Option<Range<usize>> {
        let range = self.position..self.position.checked_add(count)?;
        self.bytes.get(range.clone())?;
        self.position = range.end;
        Some(range)
    }

    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let range = self.skip(N)?;
        self.bytes[range].try_into().ok()
    }
}

impl BinaryRowReader {
    /// Appends a chunk.
    pub fn push(&mut self, data: &[u8]) {
        self.buffer.drain(..self.start);
        self.start = 0;
        self.buffer.extend_from_slice(data);
    }

    /// Advances to the next row, which must have `columns` fields. Returns false if no complete row
    /// is buffered. `is_final` means that no more data will arrive.
    pub fn next(&mut self, columns: usize, is_final: bool) -> Result<bool> {
        if self.ended {
            return if self.start < self.buffer.len() {
                Err(bad_format("received copy data after EOF marker"))
            } else {
                Ok(false)
            };
        }
        let found = if self.header_seen { Some(()) } else { self.read_header()? };
        let found = match found {
            Some(()) => self.read_row(columns)?,
            None => None,
        };
        match found {
            Some(()) if self.ended => self.next(columns, is_final),
            Some(()) => {
                self.number += 1;
                Ok(true)
            }
            None if is_final && (!self.header_seen || self.start < self.buffer.len()) => {
                Err(bad_format("unexpected EOF in COPY data"))
            }
            None if self.buffer.len() - self.start > MAX_LINE_BYTES => Err(SqlError::new(
                SqlState::PROGRAM_LIMIT,
                format!("COPY row {} is longer than {MAX_LINE_BYTES} bytes", self.number + 1),
            )),
            None => cairn_sql_types::memory::check_copy(self.buffer.len() - self.start).map(|()| false),
        }
    }

    fn read_header(&mut self) -> Result<Option<()>> {
        let available = self.buffer.len().min(SIGNATURE.len());
        if self.buffer[..available] != SIGNATURE[..available] {
            return Err(bad_format("COPY file signature not recognized"));
        }
        let mut cursor = ByteCursor { bytes: &self.buffer, position: SIGNATURE.len() };
        let Some(flags) = cursor.take().map(u32::from_be_bytes) else { return Ok(None) };
        if flags & CRITICAL_FLAGS != 0 {
            return Err(bad_format("unrecognized critical flags in COPY file header"));
        }
        let Some(length) = cursor.take().map(i32::from_be_bytes) else { return Ok(None) };
        let length =
            usize::try_from(length).map_err(|_| bad_format("invalid COPY file header (missing length)"))?;
        if cursor.skip(length).is_none() {
            return Ok(None);
        }
        (self.start, self.header_seen) = (cursor.position, true);
        Ok(Some(()))
    }

    fn read_row(&mut self, columns: usize) -> Result<Option<()>> {
        let mut cursor = ByteCursor { bytes: &self.buffer, position: self.start };
        let Some(count) = cursor.take().map(i16::from_be_bytes) else { return Ok(None) };
        if count == TRAILER {
            (self.start, self.ended) = (cursor.position, true);
            return Ok(Some(()));
        }
        if usize::try_from(count) != Ok(columns) {
            return Err(bad_format(format!("row field count is {count}, expected {columns}")));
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
                Err(_) => return Err(bad_format("invalid field size")),
            });
        }
        self.start = cursor.position;
        Ok(Some(()))
    }

    /// Returns a field of the current row, or `None` for NULL.
    pub fn field(&self, i: usize) -> Option<&[u8]> {
        self.fields[i].clone().map(|range| &self.buffer[range])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_sql_types::{Type, TypeKind};

    #[test]
    fn rows_are_read_across_chunk_boundaries() {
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
        write_trailer(&mut data);
        for size in 1..=data.len() {
            let (mut rows, mut found) = (BinaryRowReader::default(), Vec::new());
            let mut read = |rows: &mut BinaryRowReader, is_final| {
                while rows.next(2, is_final).expect("well formed") {
                    found.push((rows.field(0).map(<[u8]>::to_vec), rows.field(1).map(<[u8]>::to_vec)));
                }
            };
            for chunk in data.chunks(size) {
                rows.push(chunk);
                read(&mut rows, false);
            }
            read(&mut rows, true);
            let expected = [(Some(vec![0, 0, 0, 7]), Some(b"seven".to_vec())), (None, Some(Vec::new()))];
            assert_eq!(found, expected, "chunk size {size}");
        }
    }
}
