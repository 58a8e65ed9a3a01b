//! ANALYZE: statistics of a table, from a sample of its rows.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::seam::Rng;
use cairn_txn::{Isolation, LockStrength, Scan, Txn, TxnError, TxnOptions};

use super::Session;
use crate::ast::Ident;
use crate::catalog::statistics::Values;
use crate::catalog::{ColumnDesc, ColumnStats, Oid, TableDesc, TableStats, store};
use crate::ddl::{column_position, object_lock};
use crate::expr::SessionView;
use crate::storage::entry::TableLayout;
use crate::storage::key::{self, PREFIX_LEN};
use crate::storage::row::RowLayout;
use crate::types::jsonb::Jsonb;
use crate::types::{Datum, Type, compare, is_equal};
use crate::{Result, SqlError, SqlState};

/// Rows whose values are looked at.
const SAMPLE: usize = 30_000;
/// Most common values that are kept, and parts of a histogram.
const ITEMS: usize = 100;
/// Values above so many bytes are left out: they tell little, and take much.
const WIDE: usize = 100;

/// Rows of a table, each as likely as any other.
struct Sample {
    rows: Vec<Vec<Datum>>,
    seen: u64,
    /// Of all that were seen.
    bytes: u64,
}

impl Session {
    /// Statistics of one table, or of some columns of it.
    pub(super) async fn analyze_table(&mut self, table: &Arc<TableDesc>, only: &[Ident]) -> Result<()> {
        let mut chosen = Vec::with_capacity(only.len());
        for column in only {
            let position = column_position(table, &column.name)?;
            if chosen.contains(&position) {
                let message = format!(
                    "column \"{}\" of relation \"{}\" appears more than once",
                    column.name, table.name
                );
                return Err(SqlError::new(SqlState::DUPLICATE_COLUMN, message));
            }
            chosen.push(position);
        }
        self.ensure_transaction();
        let sample = self.sample(table).await?;
        let mut values = sample.rows.into_iter().fold(
            vec![Vec::new(); table.columns.iter().filter(|c| !c.hidden).count()],
            |mut columns, row| {
                columns.iter_mut().zip(row).for_each(|(column, value)| column.push(value));
                columns
            },
        );
        values.reverse();
        let mut columns = Vec::with_capacity(table.columns.len());
        for (position, column) in table.columns.iter().enumerate() {
            if column.hidden {
                columns.push(ColumnStats::new(-1.0, 0.0, Values::default(), column.ty));
                continue;
            }
            let values = values.pop().unwrap_or_default();
            columns.push(if chosen.is_empty() || chosen.contains(&position) {
                statistics(values, sample.seen as f64, column.ty)
            } else {
                let known = table.stats.as_ref().and_then(|stats| stats.columns.get(position));
                known.cloned().unwrap_or_default()
            });
        }
        let row_bytes = sample.bytes / sample.seen.max(1);
        self.store_stats(table, TableStats { rows: sample.seen as f64, row_bytes, columns }).await
    }

    /// Brings the number of rows up to date in the statistics of a table, if it has some and nobody has to be waited for.
    pub(super) async fn count_anew(&mut self, table: Oid) -> Result<()> {
        let table = self.present().get(table).filter(|table| !table.is_partitioned()).cloned();
        let Some(table) = table else { return Ok(()) };
        let Some(known) = &table.stats else { return Ok(()) };
        let options = TxnOptions { isolation: Isolation::ReadCommitted, ..self.derived().view.beside() };
        let mut counting = self.node.db().begin(options);
        let rows = count_rows(&mut counting, &table).await;
        counting.rollback().await;
        let rows = rows? as f64;
        if rows == known.rows {
            return Ok(());
        }
        self.ensure_transaction();
        let txn = self.txn.as_deref_mut().expect("just opened");
        let key = object_lock(table.id);
        if !txn.options.read_only && txn.txn.try_lock(&key, LockStrength::ShareUpdateExclusive).await? {
            self.node.catch_up_with(&txn.txn).await?;
            if self.present().get(table.id).is_some_and(|now| now.version == table.version) {
                self.store_stats(&table, TableStats { rows, ..known.clone() }).await?;
            }
        }
        self.commit().await
    }

    /// Gives a table statistics; it is locked by the open transaction.
    async fn store_stats(&mut self, table: &Arc<TableDesc>, stats: TableStats) -> Result<()> {
        let txn = self.txn.as_deref_mut().expect("just opened");
        txn.txn.begin_statement().await?;
        let mut newest = if table.is_temporary() {
            // Nobody else changes it.
            (**table).clone()
        } else {
            // The newest descriptor, under its key's lock: another change of it is not lost.
            let key = store::system_key(crate::storage::ids::DESCRIPTORS, table.id as u64);
            let Some(stored) = txn.txn.get_for_update(&key).await? else { return Ok(()) };
            crate::catalog::codec::decode(&stored)?
        };
        // Stores of earlier versions have other texts in them, which were brought up to date when they were read.
        if let Some(known) = self.present().get(table.id).filter(|known| known.version == newest.version) {
            newest = (**known).clone();
        }
        let txn = self.txn.as_deref_mut().expect("just opened");
        if newest.columns.len() == table.columns.len() {
            newest.stats = Some(stats);
            newest.version += 1;
            if !newest.is_temporary() {
                store::write(&mut txn.txn, &newest).await?;
            }
            txn.changes.touched.insert(newest.id, Some(Arc::new(newest)));
            txn.changes.count += 1;
        }
        txn.statements += 1;
        if !txn.shared {
            self.commit().await?;
        }
        Ok(())
    }

    /// Reads a table once, or all partitions, and keeps some of the rows, which alone are decoded.
    async fn sample(&mut self, table: &Arc<TableDesc>) -> Result<Sample> {
        let catalog = self.derived().view.catalog.clone();
        let parts = match table.is_partitioned() {
            true => {
                catalog.descendants(table.id).into_iter().filter_map(|id| catalog.get(id).cloned()).collect()
            }
            false => vec![table.clone()],
        };
        let rng = self.node.db().store().env().rng.clone();
        let options = TxnOptions { isolation: Isolation::ReadCommitted, ..self.derived().view.beside() };
        let mut beside = self.node.db().begin(options);
        let txn = self.txn.as_deref_mut().expect("the caller opened one");
        for part in &parts {
            txn.lock_relation(part.id, LockStrength::AccessShare).await?;
        }
        // A sample need not be true at the commit, which would fail for any row that is changed. But no other transaction sees own writes.
        let reader = if txn.txn.has_writes() { &mut txn.txn } else { &mut beside };
        reader.begin_statement().await?;
        let mut sample = Sample { rows: Vec::new(), seen: 0, bytes: 0 };
        for part in parts.iter().filter(|part| !part.is_partitioned()) {
            let layout = TableLayout::new(part);
            // A partition may have its columns in another order.
            let shown = table.columns.iter().filter(|column| !column.hidden);
            let place = |column: &ColumnDesc| part.columns.iter().position(|own| own.name == column.name);
            let places: Vec<usize> = shown.filter_map(place).collect();
            let start = Bytes::copy_from_slice(&layout.primary().prefix);
            let end = Bytes::copy_from_slice(&key::index_end(layout.primary().id));
            let mut rest = Some(Scan { start, end, reverse: false });
            while let Some(scan) = rest {
                if self.cancel.is_canceled() {
                    return Err(TxnError::Canceled.into());
                }
                let mut failure = None;
                let mut look = |key: &[u8], value: &[u8]| {
                    failure = sample.take(&*rng, &layout.row, &places, (key, value)).err();
                    failure.is_none()
                };
                let next = reader.scan(&scan, &mut look).await?;
                failure.map_or(Ok(()), Err)?;
                rest = next.map(|start| Scan { start, ..scan });
            }
        }
        Ok(sample)
    }
}

impl Sample {
    /// Takes notice of a row, and perhaps keeps it: each so far stays with the same chance.
    fn take(
        &mut self,
        rng: &dyn Rng,
        layout: &RowLayout,
        places: &[usize],
        (key, value): (&[u8], &[u8]),
    ) -> Result<()> {
        self.seen += 1;
        self.bytes += (key.len() + value.len()) as u64;
        let place = match self.rows.len() {
            SAMPLE => rng.next_u64() % self.seen,
            next => next as u64,
        };
        if place >= SAMPLE as u64 {
            return Ok(());
        }
        let mut row = Vec::new();
        layout.decode(&key[PREFIX_LEN..], value, &mut row)?;
        let row = places.iter().map(|at| narrowed(std::mem::replace(&mut row[*at], Datum::Null))).collect();
        match self.rows.get_mut(place as usize) {
            Some(kept) => *kept = row,
            None => self.rows.push(row),
        }
        Ok(())
    }
}

async fn count_rows(txn: &mut Txn, table: &TableDesc) -> Result<u64> {
    let primary = table.indexes[0].id;
    let start = Bytes::copy_from_slice(&key::index_prefix(primary));
    let end = Bytes::copy_from_slice(&key::index_end(primary));
    let (mut rest, mut rows) = (Some(Scan { start, end, reverse: false }), 0_u64);
    txn.begin_statement().await?;
    while let Some(scan) = rest {
        let mut count = |_: &[u8], _: &[u8]| {
            rows += 1;
            true
        };
        let next = txn.scan(&scan, &mut count).await?;
        rest = next.map(|start| Scan { start, ..scan });
    }
    Ok(rows)
}

/// A value, or what stands for a wide one: nothing that could be common.
fn narrowed(value: Datum) -> Datum {
    match value {
        Datum::Text(text) if text.len() > WIDE => {
            let end = (0..=WIDE).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
            Datum::text(&text[..end])
        }
        Datum::Bytea(bytes) if bytes.len() > WIDE => Datum::Bytea(bytes[..WIDE].into()),
        Datum::Jsonb(document) if document.as_bytes().len() > WIDE => {
            let digest = ring::digest::digest(&ring::digest::SHA256, document.as_bytes());
            let digits: String = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
            Datum::Jsonb(Jsonb::parse(&format!("\"{digits}\"")).expect("a string is a document"))
        }
        other => other,
    }
}

/// Statistics of a column from sampled values, in a table of `rows`.
fn statistics(mut values: Vec<Datum>, rows: f64, ty: Type) -> ColumnStats {
    let seen = values.len();
    values.retain(|v| !v.is_null());
    let nulls = (seen - values.len()) as f64 / seen.max(1) as f64;
    if !ty.kind.is_ordered() || values.is_empty() {
        return ColumnStats::new(0.0, nulls, Values::default(), ty);
    }
    values.sort_by(|a, b| compare(a, b, ty.kind));
    // Where each distinct value begins, and how often it is there.
    let mut runs: Vec<(usize, usize)> = Vec::new();
    for (place, value) in values.iter().enumerate() {
        match runs.last_mut() {
            Some((first, count)) if is_equal(&values[*first], value, ty.kind) => *count += 1,
            _ => runs.push((place, 1)),
        }
    }
    let (sampled, distinct) = (values.len() as f64, runs.len() as f64);
    let once = runs.iter().filter(|(_, count)| *count == 1).count() as f64;
    // The estimator of Haas and Stokes that PostgreSQL uses, too ("Duj1").
    let rows = (rows * (1.0 - nulls)).max(sampled);
    let estimate = (sampled * distinct / (sampled - once + once * sampled / rows)).clamp(distinct, rows);
    let all_seen = once == 0.0 || sampled == rows;
    // What grows with the table is told as a fraction of it.
    let told = match if all_seen { distinct } else { estimate } {
        n if n > rows * 0.1 => -(n / rows) * (1.0 - nulls),
        n => n,
    };
    let mut common: Vec<(usize, usize)> = runs.iter().copied().filter(|(_, count)| *count > 1).collect();
    common.sort_by_key(|(place, count)| (std::cmp::Reverse(*count), *place));
    common.truncate(ITEMS);
    if runs.len() > ITEMS || common.len() < runs.len() {
        // Only those that are more common than the average.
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
            let parts = ITEMS.min(n - 1);
            (0..=parts).map(|i| rest[i * (n - 1) / parts].clone()).collect()
        }
    };
    let fraction = |count: usize| count as f64 / seen as f64;
    let common = common.iter().map(|(place, count)| (values[*place].clone(), fraction(*count))).collect();
    ColumnStats::new(told, nulls, Values { common, bounds }, ty)
}
