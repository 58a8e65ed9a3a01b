//! Temporal keys (WITHOUT OVERLAPS) and the foreign keys that reference them (PERIOD).
//!
//! The referenced rows that agree with a referencing row in the other columns must together cover
//! its period. No single key stands for that, so the checks use one *period lock* for those rows. A
//! new reference shares it, and a transaction that removes a period takes it exclusively. Each then
//! reads the latest rows, and so sees the other if that has committed.

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::EvalContext;
use cairn_sql_types::range::{Range, normalize};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, interrupt};
use cairn_txn::{LockStrength, Txn, View};

use super::exclusion::KeyIndex;
use super::{
    DeferredEvent, ForeignKeyChecks, KeyConflictCheck, OutboundForeignKey, RemovedKey, existence_lock,
    keys_after_snapshot, positions,
};
use crate::Context;
use crate::dml::writer::TableWriter;
use crate::operator::lock_rows::concurrent_update_error;

/// The key and the period of each referenced row with one prefix.
struct Periods(Vec<(Bytes, Datum)>);

/// Fails with 23514 if the index at `position` is a temporal key, and the row's period is empty.
pub fn check_period(table: &TableDesc, position: usize, row: &[Datum]) -> Result<()> {
    match table.indexes[position].period_column() {
        Some(period) if !row[period].is_null() && ranges(&row[period]).is_empty() => {
            let (column, table) = (&table.columns[period].name, &table.name);
            let message =
                format!("empty WITHOUT OVERLAPS value found in column \"{column}\" in relation \"{table}\"");
            Err(SqlError::new(SqlState::CHECK_VIOLATION, message))
        }
        _ => Ok(()),
    }
}

impl OutboundForeignKey {
    /// Fails with 23503 unless the period of a new or changed row is covered, or defers the check.
    #[boxed]
    pub(super) async fn check_new_period(
        &self,
        cx: &mut Context<'_>,
        writer: &TableWriter,
        check: KeyConflictCheck,
    ) -> Result<()> {
        if self.key.deferrable && cx.eval.session.is_deferred(self.key.id, self.key.deferred)? {
            cx.txn.writes.defer(std::sync::Arc::new(DeferredEvent::KeyConflict(check)));
            return Ok(());
        }
        let row = writer.get_row(cx.txn, &check.row, |column| self.columns.contains(&column)).await?;
        let Some(row) = row.filter(|row| self.columns.iter().all(|column| !row[*column].is_null())) else {
            return Ok(());
        };
        if let Some((parent, prefix, period)) = self.locate_period(&row, cx.eval)?
            && let (periods, _) = Periods::lock(cx.txn, parent, &prefix, LockStrength::KEY_SHARE).await?
            && let Some(keys) = periods.covering_rows(&period)?
        {
            // The commit then validates these rows, like those of any other reference.
            let found = cx.txn.check_references(&keys, Vec::new()).await?;
            if found.contains(&false) {
                return Err(concurrent_update_error());
            }
            if !cx.txn.options.has_strict_snapshot()
                || keys_after_snapshot(cx.txn, &keys, &found).await?.is_empty()
            {
                return Ok(());
            }
        }
        Err(self.missing_key_error(&writer.table, &row, &cx.eval.text))
    }

    /// Fails with 23503 unless the period of a row is covered. Both tables must be locked.
    #[boxed]
    pub(super) async fn validate_period(
        &self,
        table: &TableDesc,
        txn: &mut Txn,
        row: &[Datum],
        eval: &EvalContext,
    ) -> Result<()> {
        if let Some((parent, prefix, period)) = self.locate_period(row, eval)?
            && Periods::read(txn, parent, &prefix).await?.covering_rows(&period)?.is_some()
        {
            return Ok(());
        }
        Err(self.missing_key_error(table, row, &eval.text))
    }

    /// Returns the index and the prefix of the rows that `row` references, and its period.
    fn locate_period(
        &self,
        row: &[Datum],
        eval: &EvalContext,
    ) -> Result<Option<(KeyIndex<'_>, Bytes, Datum)>> {
        let Some((parent, mut key)) = self.locate(row, eval)? else { return Ok(None) };
        let prefix = parent.entries().conflict_prefix(&key, &eval.text)?;
        Ok(prefix.map(|prefix| (parent, prefix, key.swap_remove(period_column(parent)))))
    }
}

impl ForeignKeyChecks {
    /// Fails with 23503 if a row that overlaps a removed period is no longer covered.
    #[boxed]
    pub(super) async fn check_removed_period(
        &self,
        cx: &mut Context<'_>,
        removed: &RemovedKey<'_>,
    ) -> Result<()> {
        let foreign_key = removed.foreign_key;
        let parent = self.tables[&removed.change.parent.table].writer.key_index(foreign_key.index);
        let prefix = parent
            .entries()
            .conflict_prefix(&removed.old, &cx.eval.text)?
            .expect("a removed key has no NULL");
        let (periods, now) = Periods::lock(cx.txn, parent, &prefix, LockStrength::Exclusive).await?;
        let period =
            positions(&foreign_key.child, &foreign_key.key.columns).pop().expect("a key has columns");
        self.check_unreferenced(cx, removed, now, &|row| Ok(periods.covering_rows(&row[period])?.is_none()))
            .await
    }
}

impl Periods {
    /// Takes the period lock, and returns the latest periods with the timestamp of the read.
    async fn lock(
        txn: &mut Txn,
        index: KeyIndex<'_>,
        prefix: &Bytes,
        strength: LockStrength,
    ) -> Result<(Periods, Timestamp)> {
        // An insertion locks the prefix itself, and need not wait for references.
        txn.lock(&existence_lock(&[&prefix[..], &[0]].concat()), strength).await?;
        let now = txn.latest_timestamp(None).await?;
        let saved = txn.enter(View::Latest(now));
        let periods = Periods::read(txn, index, prefix).await;
        txn.leave(saved);
        Ok((periods?, now))
    }

    async fn read(txn: &mut Txn, index: KeyIndex<'_>, prefix: &Bytes) -> Result<Periods> {
        let mut periods = Vec::new();
        for key in index.row_keys(txn, prefix).await? {
            if let Some(mut row) = index.row(txn, &key).await? {
                periods.push((key, row.swap_remove(period_column(index))));
            }
        }
        Ok(Periods(periods))
    }

    /// Returns the ascending keys of the rows that overlap `period`, if they cover it. Nothing
    /// covers an empty period.
    fn covering_rows(&self, period: &Datum) -> Result<Option<Vec<Bytes>>> {
        interrupt::catch(|| {
            let (wanted, mut keys, mut found) = (ranges(period), Vec::new(), Vec::new());
            for (key, period) in &self.0 {
                interrupt::checkpoint();
                if ranges(period).iter().any(|range| wanted.iter().any(|part| part.overlaps(range))) {
                    keys.push(key.clone());
                    found.extend_from_slice(ranges(period));
                }
            }
            keys.sort_unstable();
            let found = normalize(found);
            let is_covered = wanted.iter().all(|part| found.iter().any(|range| range.contains(part)));
            Ok((is_covered && !keys.is_empty()).then_some(keys))
        })
    }
}

fn period_column(index: KeyIndex<'_>) -> usize {
    index.table.indexes[index.position].period_column().expect("PERIOD references a temporal key")
}

/// Returns the non-empty ranges of a period.
fn ranges(period: &Datum) -> &[Range] {
    match period {
        Datum::Range(range) if range.bounds.is_some() => std::slice::from_ref(&**range),
        Datum::Multirange(multirange) => &multirange.ranges[..],
        _ => &[],
    }
}
