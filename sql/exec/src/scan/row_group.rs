//! Reads the row groups of a parallel scan from the column cache, and fills that cache. See
//! [`cairn_kv::engine::ColumnCache`] for when a group is cached, and why it is current.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::engine::{CachedColumn, ColumnFill, ScannedRows};
use cairn_sql_types::Result;
use cairn_txn::SpanReader;

use super::decode::BatchDecoder;
use super::packed_column::PackedColumn;

/// The columns that a scan needs from the cache.
pub struct ColumnIds {
    /// Positions in the scan's output.
    pub outputs: Vec<usize>,
    /// The [`CachedColumn::id`] of each.
    pub ids: Vec<Bytes>,
}

/// The rows of a span, before any filter.
pub struct RowGroup {
    pub rows: usize,
    /// Each with its position in the scan's output.
    columns: Vec<(usize, Arc<PackedColumn>)>,
}

impl RowGroup {
    /// Wraps the result of a lookup of `needed`.
    pub fn cached(needed: &ColumnIds, rows: usize, columns: Vec<Arc<dyn Any + Send + Sync>>) -> RowGroup {
        let columns = columns.into_iter().map(|column| column.downcast().expect("all columns are packed"));
        RowGroup { rows, columns: needed.outputs.iter().copied().zip(columns).collect() }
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
        let (end, is_newest) = reader.scan_for_fill(start, end, &mut |key, value| {
            size = ScannedRows { rows: size.rows + 1, bytes: size.bytes + value.len() };
            is_decoded = builder.add(key, value).is_ok() && !builder.needs_load();
            is_decoded && !size.is_oversized()
        })?;
        let Some(Ok(decoded)) = is_decoded.then(|| builder.finish()) else { return Ok(None) };
        let pack = |output: &usize| (*output, Arc::new(PackedColumn::new(&decoded[*output])));
        let columns: Vec<_> = needed.outputs.iter().map(pack).collect();
        if let Some(cache) = reader.column_cache().filter(|_| is_newest) {
            let cached = needed.ids.iter().zip(&columns).map(|(id, (_, column))| CachedColumn {
                id: id.clone(),
                values: column.clone(),
                bytes: column.memory(),
            });
            cache.finish_fill(fill, &end, size, cached.collect());
        }
        Ok(Some((RowGroup { rows: size.rows, columns }, end)))
    }

    /// Returns the values of an output column, or `None` if the scan does not read it.
    pub fn column(&self, output: usize) -> Option<&PackedColumn> {
        self.columns.iter().find(|(own, _)| *own == output).map(|(_, column)| &**column)
    }
}
