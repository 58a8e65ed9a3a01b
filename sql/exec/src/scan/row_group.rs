//! Reads the row groups of a parallel scan from the column cache, and fills that cache. See
//! [`cairn_kv::engine::ColumnCache`] for when a group is cached, and why it is current.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::engine::{
    COLUMNS_PER_MISS, CachedColumn, ColumnFill, ColumnHit, Engine, ScannedRows, SortedKeys,
};
use cairn_sql_types::Result;
use cairn_txn::{SpanReader, TxnError};

use super::decode::BatchDecoder;
use super::packed_column::PackedColumn;

/// The columns that a scan needs from the cache.
pub struct ColumnIds {
    /// Positions in the scan's output.
    pub outputs: Vec<usize>,
    /// The [`CachedColumn::id`] of each.
    pub ids: Vec<Bytes>,
}

/// The columns that the first scan of a bulk span adds to the cache.
///
/// Reading such a row costs far more than decoding a few of its bytes. The fill therefore includes
/// narrow columns that only later queries may need, which spares them another scan.
pub struct FirstFill {
    /// Its leading outputs are those of the scan.
    pub decoder: BatchDecoder,
    pub columns: ColumnIds,
}

/// The rows of a span, before any filter.
pub struct RowGroup {
    pub rows: usize,
    /// Each with its position in the scan's output.
    columns: Vec<(usize, Arc<PackedColumn>)>,
}

impl FirstFill {
    /// Chooses the columns for a scan with this decoder, whose stored values have about `row_bytes`
    /// bytes each. Returns `None` if the scan cannot use the cache.
    pub fn new(decoder: &BatchDecoder, row_bytes: usize) -> Option<FirstFill> {
        /// The added columns make up at most this part of a row.
        const ROW_BYTES_PER_ADDED_BYTE: usize = 8;
        let room = COLUMNS_PER_MISS.saturating_sub(decoder.column_ids()?.ids.len());
        let decoder = decoder.with_fixed_width_columns(room, row_bytes / ROW_BYTES_PER_ADDED_BYTE);
        Some(FirstFill { columns: decoder.column_ids()?, decoder })
    }
}

impl RowGroup {
    /// Merges the changed rows of `hit`, a lookup of `needed`, into its columns. Returns `None` if
    /// such a row needs out-of-line values or cannot be decoded, or if they are too large.
    pub fn cached(
        (engine, hit): (&dyn Engine, ColumnHit),
        decoder: &BatchDecoder,
        needed: &ColumnIds,
    ) -> Result<Option<RowGroup>> {
        let columns =
            hit.columns.iter().map(|column| Arc::clone(column).downcast().expect("all columns are packed"));
        let mut group =
            RowGroup { rows: hit.rows(), columns: needed.outputs.iter().copied().zip(columns).collect() };
        if hit.changed.is_empty() {
            return Ok(Some(group));
        }
        let (mut builder, mut size) = (decoder.start(hit.changed.len()), ScannedRows::default());
        let merge = hit.read_changes(engine, &mut |key, value| {
            size.bytes += value.len();
            builder.add(key, value).is_ok() && !builder.needs_load() && !size.is_oversized()
        });
        let Some(merge) = merge.map_err(TxnError::from)? else { return Ok(None) };
        let Ok(changed) = builder.finish() else { return Ok(None) };
        for (output, column) in &mut group.columns {
            *column = Arc::new(column.merged(&changed[*output], &merge));
        }
        group.rows = merge.rows();
        Ok(Some(group))
    }

    /// Reads the span of `fill` and adds its columns to the cache. Returns the rows and the end of
    /// what it has read, or `None` if a row needs out-of-line values or cannot be decoded.
    pub fn fill(
        (reader, fill): (&SpanReader, ColumnFill),
        (start, end): (&Bytes, &Bytes),
        decoder: &BatchDecoder,
        needed: &ColumnIds,
    ) -> Result<Option<(RowGroup, Bytes)>> {
        let (mut builder, mut size, mut is_decoded) =
            (decoder.start(super::SCAN_ROWS), ScannedRows::default(), true);
        let mut keys = SortedKeys::within(start, end);
        let scanned = reader.scan_for_fill(start, end, &mut |key, value| {
            keys.push(key);
            size = ScannedRows { rows: size.rows + 1, bytes: size.bytes + value.len() };
            is_decoded = builder.add(key, value).is_ok() && !builder.needs_load();
            is_decoded && !fill.is_complete(size)
        });
        let cache = reader.column_cache().expect("the cache has permitted the fill");
        let ((end, is_newest), decoded) = match (scanned, is_decoded.then(|| builder.finish())) {
            (Ok(scanned), Some(Ok(decoded))) => (scanned, decoded),
            (scanned, _) => {
                cache.abandon_fill(fill);
                return Ok(scanned.map(|_| None)?);
            }
        };
        let pack = |output: &usize| (*output, Arc::new(PackedColumn::new(&decoded[*output])));
        let columns: Vec<_> = needed.outputs.iter().map(pack).collect();
        if is_newest {
            cache.finish_fill(fill, &end, size, keys, |rows| {
                let cached = needed.ids.iter().zip(&columns).map(|(id, (output, column))| {
                    let column = match rows {
                        Some(rows) => Arc::new(PackedColumn::new(&decoded[*output].gather(rows))),
                        None => Arc::clone(column),
                    };
                    CachedColumn { id: id.clone(), bytes: column.memory(), values: column }
                });
                cached.collect()
            });
        } else {
            cache.abandon_fill(fill);
            reader.record_scan(start, &end, size);
        }
        Ok(Some((RowGroup { rows: size.rows, columns }, end)))
    }

    /// Returns the values of an output column, or `None` if the scan does not read it.
    pub fn column(&self, output: usize) -> Option<&PackedColumn> {
        self.columns.iter().find(|(own, _)| *own == output).map(|(_, column)| &**column)
    }
}
