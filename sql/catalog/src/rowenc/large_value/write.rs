//! Chooses the values of a row that are stored out of line, and encodes their chunks.

use std::borrow::Cow;

use bytes::Bytes;
use cairn_sql_types::{Datum, Repr, Result, SqlError, SqlState, memory};
use ring::digest::{SHA256, digest};

use super::{CHUNK_BYTES, FORMAT, LZ4, Reference, UNCOMPRESSED, is_eligible};
use crate::rowenc::layout::TableLayout;
use crate::rowenc::row::{AttributeLocation, HAS_XID, RowReader};
use crate::rowenc::value::{borrow_encoded, encode_datum, min_encoded_size};

/// A larger value is stored out of line. Below this size, copying the value with its row costs less
/// than another key, which may also be in another shard.
const MAX_INLINE_VALUE_BYTES: usize = 8 << 10;
/// The same limit for vectors, which a search reads for every candidate, and for primary keys.
const MAX_INLINE_SEARCHED_BYTES: usize = 64 << 10;
/// Smaller values follow, largest first, while together they exceed this size.
const MAX_INLINE_TOTAL_BYTES: usize = 1 << 20;

/// Limit on one encoded value, as in PostgreSQL.
const MAX_VALUE_BYTES: usize = 1 << 30;
/// Limit on all values of a row. Bulk writes address a row's chunks with 32 bits.
const MAX_TOTAL_BYTES: usize = 2 << 30;

/// A value that must be stored out of line.
pub struct LargeValue<'a> {
    pub reference: Reference,
    encoded: Cow<'a, [u8]>,
}

impl TableLayout {
    /// Like [`TableLayout::row_value`], but appends nothing and returns false if the row is large
    /// enough that it may need [`TableLayout::large_row_value`].
    #[inline]
    pub fn small_row_value(&self, row: &[Datum], xid: u32, out: &mut Vec<u8>) -> Result<bool> {
        if row.iter().any(|datum| min_encoded_size(datum) > MAX_INLINE_VALUE_BYTES) {
            return Ok(false);
        }
        let start = out.len();
        self.row.encode(row, xid, out)?;
        let is_small = out.len() - start <= MAX_INLINE_VALUE_BYTES || self.fits_inline(&out[start..])?;
        if !is_small {
            out.truncate(start);
        }
        Ok(is_small)
    }

    /// Returns whether no value of a newly encoded row belongs out of line.
    fn fits_inline(&self, encoded: &[u8]) -> Result<bool> {
        let reader = RowReader::new(&self.row, encoded)?;
        for column in (0..self.row.width()).filter(|column| self.is_movable(*column)) {
            if reader.bytes(self.row.slot(column))?.map_or(0, <[u8]>::len) > self.inline_limit(column) {
                return Ok(false);
            }
        }
        Ok(encoded.len() <= MAX_INLINE_TOTAL_BYTES)
    }

    fn is_movable(&self, column: usize) -> bool {
        is_eligible(self.row.kind(column)) && !matches!(self.row.location(column), AttributeLocation::Key(_))
    }

    fn inline_limit(&self, column: usize) -> usize {
        let is_searched = self.row.kind(column).repr() == Repr::Vector
            || self.row.key_columns().iter().any(|key| key.column == Some(column));
        if is_searched { MAX_INLINE_SEARCHED_BYTES } else { MAX_INLINE_VALUE_BYTES }
    }

    /// Appends a row's encoded value, and returns the values whose chunks the caller must store
    /// with it. The columns in `kept` retain their references, whatever `row` has for them.
    ///
    /// Fails with 54000 if a value or the row is too large.
    pub fn large_row_value<'a>(
        &self,
        row: &'a [Datum],
        kept: &[(usize, Reference)],
        xid: u32,
        out: &mut Vec<u8>,
    ) -> Result<Vec<LargeValue<'a>>> {
        let (mut inline, mut candidates) = (row.to_vec(), Vec::new());
        kept.iter().for_each(|(column, _)| inline[*column] = Datum::Null);
        let kept_bytes: usize = kept.iter().map(|(_, reference)| reference.bytes()).sum();
        let mut inline_bytes = 0;
        for (column, datum) in row.iter().enumerate().filter(|(column, _)| !inline[*column].is_null()) {
            if !self.is_movable(column) {
                continue;
            }
            let encoded = match borrow_encoded(datum) {
                Some(bytes) => Cow::Borrowed(bytes),
                None => {
                    memory::check_copy(datum.heap_size())?;
                    Cow::Owned(encode_datum(datum, self.row.kind(column))?)
                }
            };
            inline_bytes += encoded.len();
            check_size("value", encoded.len(), MAX_VALUE_BYTES)?;
            check_size("row", kept_bytes + inline_bytes, MAX_TOTAL_BYTES)?;
            candidates.push((column, encoded));
        }
        candidates.sort_by_key(|(_, encoded)| std::cmp::Reverse(encoded.len()));
        let mut values = Vec::new();
        for (column, encoded) in candidates {
            if encoded.len() <= self.inline_limit(column) && inline_bytes <= MAX_INLINE_TOTAL_BYTES {
                continue;
            }
            inline_bytes -= encoded.len();
            inline[column] = Datum::Null;
            values.push(LargeValue::new(self.row.attnum(column), encoded));
        }
        let count = (kept.len() + values.len()) as u16;
        if count > 0 {
            out.extend_from_slice(&[FORMAT, HAS_XID]);
            out.extend_from_slice(&count.to_le_bytes());
            kept.iter().for_each(|(_, reference)| reference.encode(out));
            values.iter().for_each(|value| value.reference.encode(out));
        }
        self.row_value(&inline, xid, out)?;
        Ok(values)
    }
}

impl<'a> LargeValue<'a> {
    fn new(attnum: u16, encoded: Cow<'a, [u8]>) -> LargeValue<'a> {
        let reference = Reference {
            attnum,
            length: encoded.len() as u32,
            checksum: crc32c::crc32c(&encoded),
            digest: digest(&SHA256, &encoded).as_ref().try_into().expect("SHA-256 has 32 bytes"),
        };
        LargeValue { reference, encoded }
    }

    /// Returns the stored form of the chunk whose key is at position `number` of
    /// [`Reference::chunk_keys`].
    pub fn chunk(&self, number: usize) -> Bytes {
        let bytes = self.encoded.chunks(CHUNK_BYTES).nth(number).expect("each key has a chunk");
        let compressed = lz4_flex::block::compress(bytes);
        // A small saving is not worth decompressing on every read.
        let pays_off = compressed.len() < bytes.len() - bytes.len() / 8;
        let (tag, bytes) = if pays_off { (LZ4, &compressed[..]) } else { (UNCOMPRESSED, bytes) };
        [&[tag][..], bytes].concat().into()
    }
}

fn check_size(what: &str, bytes: usize, limit: usize) -> Result<()> {
    if bytes > limit {
        let message = format!("{what} of {bytes} bytes exceeds the limit of {limit} bytes");
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    Ok(())
}
