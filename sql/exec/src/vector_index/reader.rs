//! Reads the pending entries and segment headers of a vector index, and the rows that it refers to.

use cairn_sql_types::TextContext;
use std::sync::Arc;

use bytes::Bytes;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::bucket::BucketSet;
use cairn_sql_catalog::rowenc::key::IndexPrefix;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::rowenc::vector::{VectorKey, header_span, pending_span};
use cairn_sql_types::batch::{BATCH_BYTES, Batch};
use cairn_sql_types::{Datum, Oid, Result};
use cairn_txn::{Read, Scan, Txn};
use prost::Message;

use super::build::MAX_KEY_BYTES;
use super::segment::corrupt;
use super::space::Space;
use crate::proto::SegmentHeader;
use crate::scan::decode::BatchDecoder;

/// The number of headers, and of pending entries, that are prefetched for each part.
const PREFETCHED_ENTRIES: u32 = 64;

/// A pending entry or a posting. It is *stale* if its row is gone or has another fingerprint.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub row_key: Bytes,
    pub fingerprint: u32,
}

pub(super) struct IndexReader {
    pub index: Oid,
    pub space: Space,
    pub layout: Arc<TableLayout>,
    /// The table columns that the index uses.
    pub columns: Vec<usize>,
    position: usize,
    decoder: BatchDecoder,
}

impl IndexReader {
    /// Prepares to read the index at `position`. Its expressions must be bound.
    pub fn new(table: &TableDesc, position: usize) -> IndexReader {
        let (index, layout) = (&table.indexes[position], Arc::new(TableLayout::new(table)));
        let columns: Vec<usize> =
            (0..table.columns.len()).filter(|column| index.uses(table, *column)).collect();
        let decoder = BatchDecoder::for_rows(table, &layout, &columns);
        IndexReader { index: index.id, space: Space::new(table, index), layout, columns, position, decoder }
    }

    pub fn row_key(&self, primary_key: &[u8]) -> Bytes {
        self.layout.key_of_row(primary_key)
    }

    /// Returns the prefixes of the index's parts in `buckets`, or of its only part. Each part has
    /// its own pending entries and segments.
    pub fn parts(&self, buckets: BucketSet) -> Vec<IndexPrefix> {
        let storage = self.layout.indexes[self.position].storage();
        match storage.first_bytes().len() {
            1 => vec![storage.prefix(storage.first_bytes().start)],
            _ => buckets.first_bytes().map(|first| storage.prefix(first)).collect(),
        }
    }

    /// Fetches the first headers and pending entries of several parts, with one request per shard.
    pub async fn prefetch(txn: &mut Txn, parts: &[IndexPrefix]) -> Result<()> {
        if parts.len() > 1 {
            let spans = parts.iter().flat_map(|part| [pending_span(*part), header_span(*part)]);
            let scans: Vec<(Scan, u32)> = spans.map(|span| (span, PREFETCHED_ENTRIES)).collect();
            txn.prefetch_spans(&scans, PREFETCHED_ENTRIES * scans.len() as u32, Read::PLAIN).await?;
        }
        Ok(())
    }

    /// Returns the ID and header of each segment of a part, in order of ID.
    pub async fn headers(&self, txn: &mut Txn, part: IndexPrefix) -> Result<Vec<(u64, SegmentHeader)>> {
        let mut headers = Vec::new();
        let take = |key: &[u8], value: &[u8]| {
            headers.push(match (VectorKey::decode(key), SegmentHeader::decode(value)) {
                (Ok(VectorKey::Header { segment }), Ok(header)) => Ok((segment, header)),
                _ => Err(corrupt(self.index)),
            });
            true
        };
        visit(txn, header_span(part), take).await?;
        headers.into_iter().collect()
    }

    /// Returns up to `max` pending entries, and whether those are certainly all.
    pub async fn pending(&self, txn: &mut Txn, part: IndexPrefix, max: usize) -> Result<(Vec<Entry>, bool)> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let take = |key: &[u8], _: &[u8]| {
            entries.push(match VectorKey::decode(key) {
                Ok(VectorKey::Pending { fingerprint, primary_key }) => {
                    Ok(Entry { row_key: self.row_key(primary_key), fingerprint })
                }
                _ => Err(corrupt(self.index)),
            });
            bytes += key.len();
            entries.len() < max && bytes < MAX_KEY_BYTES
        };
        let is_complete = visit(txn, pending_span(part), take).await?;
        Ok((entries.into_iter().collect::<Result<_>>()?, is_complete))
    }

    /// Returns the indexed value of each row, or `None` if the row is gone or not in the index.
    pub async fn values(
        &self,
        txn: &mut Txn,
        row_keys: &[Bytes],
        text: &TextContext,
    ) -> Result<Vec<Option<Datum>>> {
        let (mut values, mut done) = (vec![None; row_keys.len()], 0);
        while done < row_keys.len() {
            let keys = &row_keys[done..];
            let (mut rows, mut found, mut bytes, mut outcome) =
                (self.decoder.start(keys.len()), Vec::new(), 0, Ok(()));
            let mut take = |position: usize, value: Option<&[u8]>| {
                if let Some(value) = value {
                    found.push(done + position);
                    outcome = rows.add(&keys[position], value).map(|size| bytes += size);
                }
                outcome.is_ok() && bytes < BATCH_BYTES
            };
            done += txn.get_many(keys, Read::PLAIN, &mut take).await?;
            outcome?;
            rows.load(txn).await?;
            for (position, value) in
                found.into_iter().zip(self.values_in(&rows.into_batch()?, &self.columns, text)?)
            {
                values[position] = value;
            }
        }
        Ok(values)
    }

    /// Like [`IndexReader::values`], for the rows of a batch with these table columns.
    pub fn values_in(
        &self,
        batch: &Batch,
        columns: &[usize],
        text: &TextContext,
    ) -> Result<Vec<Option<Datum>>> {
        let mut row = vec![Datum::Null; self.layout.row.width()];
        let value = |n: usize| {
            cairn_sql_types::interrupt::check()?;
            for (column, values) in columns.iter().zip(&batch.columns) {
                if self.columns.contains(column) {
                    row[*column] = values.get(batch.physical(n));
                }
            }
            self.layout.indexes[self.position].indexed_vector(&row, text)
        };
        (0..batch.len()).map(value).collect()
    }
}

/// Scans a span until `take` returns false. Returns true if it never did.
async fn visit(
    txn: &mut Txn,
    mut span: Scan,
    mut take: impl FnMut(&[u8], &[u8]) -> bool + Send,
) -> Result<bool> {
    loop {
        let mut continues = true;
        let mut row = |key: &[u8], value: &[u8]| {
            continues = take(key, value);
            continues
        };
        match txn.scan(&span, &mut row).await? {
            Some(start) if continues => span.start = start,
            _ => return Ok(continues),
        }
    }
}
