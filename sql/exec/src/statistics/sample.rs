//! Reservoir sampling of a table's rows, and the column statistics computed from the sample.

use std::collections::BTreeMap;

use cairn_kv::env::Rng;
use cairn_sql_catalog::rowenc::large_value::{StoredRow, decode_inline};
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::rowenc::row::RowLayout;
use cairn_sql_catalog::statistics::StatsValues;
use cairn_sql_catalog::{ColumnDesc, ColumnStats, TableDesc, TableStats};
use cairn_sql_types::jsonb::Jsonb;
use cairn_sql_types::{Datum, Oid, Result, Type, TypeKind, compare, interrupt, is_equal};
use cairn_txn::{Db, Txn};

use super::block_sample::BlockSample;

/// Sampled rows per unit of the statistics target, as in PostgreSQL.
const ROWS_PER_TARGET: usize = 300;
/// The sample is thinned out when it needs more memory than this.
const MAX_SAMPLE_BYTES: usize = 64 << 20;
/// Limit on the common values and histograms of a table, which are stored in one row.
const MAX_STATS_BYTES: usize = 1 << 20;
/// Strings and documents are shortened to this many bytes.
const MAX_VALUE_BYTES: usize = 100;

/// A uniform random sample of rows, without hidden columns.
pub struct Sample {
    rows: Vec<Vec<Datum>>,
    max_rows: usize,
    /// Bytes of memory that `rows` uses.
    memory: usize,
    /// Limit on the common values and on the histogram buckets of a column.
    target: usize,
    blocks: BlockSample,
    /// The number of rows that have competed for a place in `rows`.
    offered: u64,
    /// The estimated number of rows in the table. Like the following totals, it is exact if all
    /// rows were read.
    total_rows: f64,
    /// Stored size of all rows.
    bytes: f64,
    expression_indexes: Vec<(Oid, u64)>,
    /// Number of out-of-line values, by column. They are not loaded, and are NULL in `rows`.
    large_values: BTreeMap<usize, f64>,
}

impl Sample {
    /// Samples `parts`, which are `table` or its leaf partitions, for a `default_statistics_target`
    /// of at least 1.
    pub async fn collect(
        db: &Db,
        reader: &mut Txn,
        table: &TableDesc,
        parts: &[&TableDesc],
        target: usize,
    ) -> Result<Sample> {
        let mut blocks = BlockSample::new(db, parts.iter().copied(), target)?;
        loop {
            let mut sample = Sample::new(target, blocks);
            for part in parts {
                sample.scan(reader, db, table, part).await?;
            }
            match blocks.widen(sample.total_rows, target * ROWS_PER_TARGET) {
                Some(wider) => blocks = wider,
                None => return Ok(sample),
            }
        }
    }

    fn new(target: usize, blocks: BlockSample) -> Sample {
        Sample {
            rows: Vec::new(),
            max_rows: target * ROWS_PER_TARGET,
            memory: 0,
            target,
            blocks,
            offered: 0,
            total_rows: 0.0,
            bytes: 0.0,
            expression_indexes: Vec::new(),
            large_values: BTreeMap::new(),
        }
    }

    /// Returns the estimated number of rows in the scanned tables.
    pub fn total_rows(&self) -> u64 {
        self.total_rows.round() as u64
    }

    /// Scans `part`, which is `table` or one of its partitions. Only sampled rows are decoded.
    async fn scan(&mut self, reader: &mut Txn, db: &Db, table: &TableDesc, part: &TableDesc) -> Result<()> {
        if part.id == table.id {
            self.expression_indexes = super::expression_index::analyze_all(reader, table).await?;
        }
        let layout = TableLayout::new(part);
        // A partition may have its columns in another order.
        let visible = table.columns.iter().filter(|column| !column.hidden);
        let position = |column: &ColumnDesc| {
            part.columns
                .iter()
                .position(|own| own.hidden == column.hidden && (own.hidden || own.name == column.name))
        };
        let positions: Vec<usize> = visible.filter_map(position).collect();
        let (blocks, rng) = (self.blocks, &*db.store().env().rng);
        let mut visit =
            |key: &[u8], value: &[u8], weight| self.offer(rng, &layout.row, &positions, (key, value), weight);
        blocks.scan(db, reader, part, &mut visit).await
    }

    /// Counts a row that stands for `weight` rows, and keeps it with the same probability as every
    /// earlier row of the table.
    fn offer(
        &mut self,
        rng: &dyn Rng,
        layout: &RowLayout,
        positions: &[usize],
        (key, value): (&[u8], &[u8]),
        weight: f64,
    ) -> Result<()> {
        self.total_rows += weight;
        self.bytes += (key.len() + value.len()) as f64 * weight;
        for (column, _) in StoredRow::new(value)?.columns(layout) {
            if let Some(at) = positions.iter().position(|own| *own == column) {
                *self.large_values.entry(at).or_default() += weight;
            }
        }
        // Rows that are always read must not be overrepresented.
        if weight < self.blocks.weight
            && rng.next_u64() as f64 / u64::MAX as f64 * self.blocks.weight > weight
        {
            return Ok(());
        }
        self.offered += 1;
        let is_full = self.rows.len() == self.max_rows;
        let slot = if is_full { (rng.next_u64() % self.offered) as usize } else { self.rows.len() };
        if slot >= self.max_rows {
            return Ok(());
        }
        let mut row = Vec::new();
        decode_inline(layout, key, value, &mut row)?;
        let row: Vec<Datum> =
            positions.iter().map(|at| shorten_value(std::mem::replace(&mut row[*at], Datum::Null))).collect();
        self.memory += row_memory(&row);
        match self.rows.get_mut(slot) {
            Some(kept) => self.memory -= row_memory(&std::mem::replace(kept, row)),
            None => self.rows.push(row),
        }
        while self.memory > MAX_SAMPLE_BYTES && self.rows.len() > 1 {
            let evicted = self.rows.swap_remove(rng.next_u64() as usize % self.rows.len());
            self.memory -= row_memory(&evicted);
            self.max_rows = self.rows.len();
        }
        Ok(())
    }

    /// Computes the statistics of `table`. `collected_at` is in microseconds since the Unix epoch.
    pub fn into_stats(mut self, table: &TableDesc, collected_at: u64) -> TableStats {
        let rows = self.total_rows.round();
        let groups = super::column_group::compute_all(table, &self.rows, rows, self.target);
        let mut columns = Vec::with_capacity(table.columns.len());
        for column in table.columns.iter().rev() {
            let mut stats = if column.hidden {
                ColumnStats::new(-1.0, 0.0, StatsValues::default(), column.ty)
            } else {
                let values = self.rows.iter_mut().filter_map(Vec::pop).collect();
                let mut stats = compute_column_stats(values, rows, column.ty, self.target);
                if let Some(count) = self.rows.first().and_then(|rest| self.large_values.get(&rest.len())) {
                    add_large_values(&mut stats, *count, rows);
                }
                stats
            };
            shrink(&mut stats, MAX_STATS_BYTES / table.columns.len());
            columns.push(stats);
        }
        columns.reverse();
        TableStats {
            rows,
            row_bytes: (self.bytes / rows.max(1.0)) as u64,
            columns,
            groups,
            expression_indexes: self.expression_indexes,
            collected_at,
            is_automatic: false,
        }
    }
}

/// Counts the rows of a table, or estimates their number as [`Sample::collect`] does.
pub async fn count_rows(db: &Db, reader: &mut Txn, table: &TableDesc, target: usize) -> Result<f64> {
    let mut blocks = BlockSample::new(db, [table], target)?;
    loop {
        let mut rows = 0.0_f64;
        let mut count = |_: &[u8], _: &[u8], weight: f64| {
            rows += weight;
            Ok(())
        };
        blocks.scan(db, reader, table, &mut count).await?;
        match blocks.widen(rows, target * ROWS_PER_TARGET) {
            Some(wider) => blocks = wider,
            None => return Ok(rows.round()),
        }
    }
}

/// Corrects statistics in which `count` of `rows` values were taken for NULL because they are
/// stored out of line. Like PostgreSQL, assumes that such values are distinct.
fn add_large_values(stats: &mut ColumnStats, count: f64, rows: f64) {
    stats.null_fraction = (stats.null_fraction - count / rows).max(0.0);
    let distinct = count + if stats.distinct < 0.0 { -stats.distinct * rows } else { stats.distinct };
    stats.distinct = if distinct > rows * 0.1 { -(distinct / rows).min(1.0) } else { distinct };
}

fn row_memory(row: &[Datum]) -> usize {
    size_of::<Vec<Datum>>() + size_of_val(row) + row.iter().map(Datum::heap_size).sum::<usize>()
}

/// Halves the common values and the histogram until they fit into `max_bytes`.
fn shrink(stats: &mut ColumnStats, max_bytes: usize) {
    let bytes = |stats: &ColumnStats| -> usize {
        let values = stats.common.iter().map(|(value, _)| value).chain(&stats.histogram);
        values.map(|value| value.len() + size_of::<f64>()).sum()
    };
    while bytes(stats) > max_bytes {
        stats.common.truncate(stats.common.len() / 2);
        let bounds = std::mem::take(&mut stats.histogram);
        if bounds.len() > 2 {
            stats.histogram = bounds.into_iter().step_by(2).collect();
        }
    }
}

/// Shortens a wide value. Strings and vectors are truncated, and a JSON document becomes its hash.
fn shorten_value(value: Datum) -> Datum {
    match value {
        Datum::Text(text) if text.len() > MAX_VALUE_BYTES => {
            let end = (0..=MAX_VALUE_BYTES).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
            Datum::text(&text[..end])
        }
        Datum::Bytea(bytes) if bytes.len() > MAX_VALUE_BYTES => Datum::Bytea(bytes[..MAX_VALUE_BYTES].into()),
        Datum::Vector(vector) if !vector.is_sparse() && vector.dimensions() > MAX_VALUE_BYTES / 4 => {
            let leading = vector.values()[..MAX_VALUE_BYTES / 4].to_vec();
            cairn_sql_types::vector::Vector::new(vector.kind(), leading).expect("a prefix is valid").into()
        }
        Datum::TsVector(document) if document.as_bytes().len() > MAX_VALUE_BYTES => {
            let mut bytes = 0;
            let leading = document.lexemes().take_while(|lexeme| {
                bytes += lexeme.word().len() + 2 * lexeme.positions().len() + 5;
                bytes <= MAX_VALUE_BYTES
            });
            cairn_sql_types::text_search::TsVectorData(leading.map(|lexeme| lexeme.to_lexeme()).collect())
                .into()
        }
        Datum::Jsonb(document) if document.as_bytes().len() > MAX_VALUE_BYTES => {
            let digest = ring::digest::digest(&ring::digest::SHA256, document.as_bytes());
            let digits: String = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
            Datum::Jsonb(Jsonb::parse(&format!("\"{digits}\"")).expect("a quoted hex string is valid JSON"))
        }
        other => other,
    }
}

/// Computes a column's statistics from sampled values, for a table with `rows` rows.
fn compute_column_stats(mut values: Vec<Datum>, rows: f64, ty: Type, target: usize) -> ColumnStats {
    let seen = values.len();
    values.retain(|v| !v.is_null());
    let nulls = (seen - values.len()) as f64 / seen.max(1) as f64;
    if !ty.kind.is_ordered() || values.is_empty() {
        return ColumnStats::new(0.0, nulls, StatsValues::default(), ty);
    }
    // As in PostgreSQL, documents count as distinct. Their order says nothing about any search.
    if ty.kind == TypeKind::TsVector {
        return ColumnStats::new(nulls - 1.0, nulls, StatsValues::default(), ty);
    }
    values.sort_by(|a, b| compare(a, b, ty.kind));
    // The start index and the count of each distinct value.
    let mut runs: Vec<(usize, usize)> = Vec::new();
    for (position, value) in values.iter().enumerate() {
        match runs.last_mut() {
            Some((first, count)) if is_equal(&values[*first], value, ty.kind) => *count += 1,
            _ => runs.push((position, 1)),
        }
    }
    let (sampled, distinct) = (values.len() as f64, runs.len() as f64);
    let singletons = runs.iter().filter(|(_, count)| *count == 1).count() as f64;
    let rows = (rows * (1.0 - nulls)).max(sampled);
    let estimate = estimate_distinct(sampled, distinct, singletons, rows);
    let all_seen = singletons == 0.0 || sampled == rows;
    // As in PostgreSQL, a count that likely grows with the table is stored as a negative fraction
    // of the rows.
    let n_distinct = match if all_seen { distinct } else { estimate } {
        n if n > rows * 0.1 => -(n / rows) * (1.0 - nulls),
        n => n,
    };
    let mut common: Vec<(usize, usize)> = runs.iter().copied().filter(|(_, count)| *count > 1).collect();
    common.sort_by_key(|(position, count)| (std::cmp::Reverse(*count), *position));
    common.truncate(target);
    if runs.len() > target || common.len() < runs.len() {
        // Keep only the values that are clearly more common than the average.
        common.retain(|(_, count)| *count as f64 > 1.25 * sampled / distinct);
    }
    let mut others = vec![true; values.len()];
    for (first, count) in &common {
        others[*first..first + count].fill(false);
    }
    let rest: Vec<&Datum> = values.iter().zip(others).filter(|(_, other)| *other).map(|(v, _)| v).collect();
    let bounds = match rest.len() {
        0..2 => Vec::new(),
        n => {
            let parts = target.min(n - 1);
            (0..=parts).map(|i| rest[i * (n - 1) / parts].clone()).collect()
        }
    };
    let fraction = |count: usize| count as f64 / seen as f64;
    let common =
        common.iter().map(|(position, count)| (values[*position].clone(), fraction(*count))).collect();
    // The values are stored as text, which for nested records can exceed any memory budget.
    interrupt::catch(|| Ok(ColumnStats::new(n_distinct, nulls, StatsValues { common, bounds }, ty)))
        .unwrap_or_else(|_| ColumnStats::new(n_distinct, nulls, StatsValues::default(), ty))
}

/// Estimates the distinct values among `rows` rows. The `sampled` rows had `distinct` values, of
/// which `singletons` occurred once. This is the Haas-Stokes estimator "Duj1", as in PostgreSQL.
pub(super) fn estimate_distinct(sampled: f64, distinct: f64, singletons: f64, rows: f64) -> f64 {
    (sampled * distinct / (sampled - singletons + singletons * sampled / rows)).clamp(distinct, rows)
}
