//! Loads out-of-line values.

use std::borrow::Cow;

use crate::rowenc::bucket::{IndexStorage, has_any_key};
use cairn_kv::boxed;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, memory};
use cairn_txn::{Locking, Purpose, Read, Txn, TxnError};

use super::{CHUNK_BYTES, LZ4, Reference, StoredRow, UNCOMPRESSED};
use crate::rowenc::key::PREFIX_LEN;
use crate::rowenc::row::{RowLayout, RowReader};
use crate::rowenc::value::{decode_datum, encode_datum};

/// Decodes a complete row. `key` includes the index prefix. See [`load`] for `txn` and the errors.
pub async fn decode_row(
    txn: &mut Txn,
    layout: &RowLayout,
    key: &[u8],
    value: &[u8],
    row: &mut Vec<Datum>,
) -> Result<()> {
    decode_columns(txn, layout, (key, value), row, |_| true).await
}

/// Like [`decode_row`], but an out-of-line value is left NULL unless `is_needed` accepts the
/// position of its column.
pub async fn decode_columns(
    txn: &mut Txn,
    layout: &RowLayout,
    (key, value): (&[u8], &[u8]),
    row: &mut Vec<Datum>,
    is_needed: impl Fn(usize) -> bool,
) -> Result<()> {
    let stored = decode_inline(layout, key, value, row)?;
    if stored.references.is_empty() {
        return Ok(());
    }
    let (columns, values): (Vec<usize>, Vec<(&[u8], Reference)>) = stored
        .columns(layout)
        .filter(|(column, _)| is_needed(*column))
        .map(|(column, reference)| (column, (key, reference)))
        .unzip();
    let loaded = Box::pin(load(txn, &values)).await?;
    for (column, bytes) in columns.into_iter().zip(loaded) {
        row[column] = decode_datum(&bytes, layout.kind(column))?;
    }
    Ok(())
}

/// Like [`decode_row`], but without a transaction: `get` returns the chunk that has a given key.
pub fn decode_with<C: AsRef<[u8]>>(
    layout: &RowLayout,
    (key, value): (&[u8], &[u8]),
    row: &mut Vec<Datum>,
    mut get: impl FnMut(&[u8]) -> Option<C>,
) -> Result<()> {
    for (column, reference) in decode_inline(layout, key, value, row)?.columns(layout) {
        memory::check_copy(2 * reference.bytes())?;
        let mut bytes = Vec::new();
        for chunk_key in reference.chunk_keys(key) {
            reference.append_chunk(get(&chunk_key).as_ref().map(C::as_ref), &mut bytes)?;
        }
        row[column] = decode_datum(&bytes, layout.kind(column))?;
    }
    Ok(())
}

/// Like [`decode_row`], but leaves all out-of-line values NULL and returns their references.
#[inline]
pub fn decode_inline<'a>(
    layout: &RowLayout,
    key: &[u8],
    value: &'a [u8],
    row: &mut Vec<Datum>,
) -> Result<StoredRow<'a>> {
    let stored = StoredRow::new(value)?;
    layout.decode(&key[PREFIX_LEN..], stored.inline, row)?;
    Ok(stored)
}

/// Returns the size in bytes of a column's encoded value in a stored row, or `None` for NULL. It
/// reads no chunks. The column must not be stored in the key alone.
pub fn value_length(layout: &RowLayout, value: &[u8], column: usize) -> Result<Option<usize>> {
    let (stored, slot) = (StoredRow::new(value)?, layout.slot(column));
    if let Some((_, reference)) = stored.columns(layout).find(|(own, _)| *own == column) {
        return Ok(Some(reference.bytes()));
    }
    let reader = RowReader::new(layout, stored.inline)?;
    match reader.missing(slot) {
        Some(Datum::Null) => Ok(None),
        Some(default) => Ok(Some(encode_datum(default, layout.kind(column))?.len())),
        None => Ok(reader.bytes(slot)?.map(<[u8]>::len)),
    }
}

/// Returns the encoded values for pairs of row key and reference, with batched reads.
///
/// `txn` must still be at the snapshot at which it read the rows. Fails with XX001 if a chunk is
/// missing or damaged, and with 53200 unless there is memory for the values and one decoded copy.
pub async fn load(txn: &mut Txn, values: &[(&[u8], Reference)]) -> Result<Vec<Vec<u8>>> {
    if values.is_empty() {
        return Ok(Vec::new());
    }
    memory::check_copy(2 * values.iter().map(|(_, reference)| reference.bytes()).sum::<usize>())?;
    let (mut keys, mut owners, mut loaded) = (Vec::new(), Vec::new(), Vec::new());
    for (row_key, reference) in values {
        keys.extend(reference.chunk_keys(row_key));
        owners.resize(keys.len(), loaded.len());
        loaded.push(Vec::with_capacity(reference.bytes()));
    }
    let mut append = |at: usize, chunk: Option<&[u8]>| -> Result<()> {
        values[owners[at]].1.append_chunk(chunk, &mut loaded[owners[at]])
    };
    let (mut next, cancel) = (0, txn.options.cancel.clone());
    while next < keys.len() {
        if cancel.is_canceled() {
            return Err(TxnError::Canceled.into());
        }
        let (first, mut failure) = (next, None);
        let mut visit = |at: usize, chunk: Option<&[u8]>| {
            failure = append(first + at, chunk).err().map(|error| (error, chunk.is_none()));
            failure.is_none() && !cancel.is_canceled()
        };
        next +=
            txn.get_many(&keys[first..], Read::PLAIN.with_purpose(Purpose::Dependent), &mut visit).await?;
        match failure {
            // ON CONFLICT also finds rows that were written after its statement began.
            Some((_, true)) if txn.has_writes() => {
                let chunk = txn.get_locked(&keys[next - 1], Locking::UPSERT).await?.value;
                append(next - 1, chunk.as_deref())?;
            }
            Some((error, _)) => return Err(error),
            None => {}
        }
    }
    Ok(loaded)
}

/// Returns whether any row of a primary index has an out-of-line value.
#[boxed]
pub async fn has_chunks(txn: &mut Txn, index: IndexStorage) -> Result<bool> {
    has_any_key(txn, index.chunk_spans().collect()).await
}

/// Returns the part of a value that a stored chunk holds, or `None` if the chunk is malformed.
pub fn decode_chunk(chunk: &[u8]) -> Option<Cow<'_, [u8]>> {
    decode_chunk_within(chunk, CHUNK_BYTES)
}

fn decode_chunk_within(chunk: &[u8], max_bytes: usize) -> Option<Cow<'_, [u8]>> {
    match chunk {
        [UNCOMPRESSED, bytes @ ..] => Some(Cow::Borrowed(bytes)),
        [LZ4, compressed @ ..] => lz4_flex::block::decompress(compressed, max_bytes).ok().map(Cow::Owned),
        _ => None,
    }
}

impl Reference {
    /// Appends the next chunk to the earlier ones in `value`, and verifies the checksum after the
    /// last. Fails with XX001 if the chunk is damaged or `None`.
    fn append_chunk(&self, chunk: Option<&[u8]>, value: &mut Vec<u8>) -> Result<()> {
        let (start, length) = (value.len(), CHUNK_BYTES.min(self.bytes() - value.len()));
        let damaged = |problem: &str| {
            let (number, attnum) = (start / CHUNK_BYTES, self.attnum);
            let message = format!("chunk {number} of a large value in attribute {attnum} {problem}");
            Err(SqlError::new(SqlState::DATA_CORRUPTED, message))
        };
        match chunk.map(|chunk| decode_chunk_within(chunk, length)) {
            None => return damaged("is missing"),
            Some(Some(bytes)) if bytes.len() == length => value.extend_from_slice(&bytes),
            Some(_) => return damaged("is malformed"),
        }
        if value.len() == self.bytes() && crc32c::crc32c(value) != self.checksum {
            return damaged("completes it with the wrong checksum");
        }
        Ok(())
    }
}
