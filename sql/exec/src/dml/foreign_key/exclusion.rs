//! Finds the conflicts of a row in a non-unique index that backs a constraint.
//!
//! The caller holds the existence lock of the row's *prefix*, the leading columns that the
//! constraint compares for equality. It then compares the row with the latest rows of that prefix.

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_catalog::rowenc::large_value::decode_columns;
use cairn_sql_catalog::rowenc::layout::{IndexLayout, TableLayout};
use cairn_sql_types::{Datum, Result};
use cairn_txn::{Isolation, LockStrength, Scan, Txn, View};

use super::{KeyConflictCheck, lock_key_existence, prefix_scan};
use crate::Context;
use crate::dml::writer::TableWriter;
use crate::operator::lock_rows::concurrent_update_error;

/// The index of a key constraint.
#[derive(Clone, Copy)]
pub(super) struct KeyIndex<'a> {
    pub table: &'a TableDesc,
    pub layout: &'a TableLayout,
    pub position: usize,
}

impl KeyIndex<'_> {
    pub fn entries(&self) -> &IndexLayout {
        &self.layout.indexes[self.position]
    }

    /// Returns the keys of the rows that have an entry with `prefix`.
    pub async fn row_keys(self, txn: &mut Txn, prefix: &Bytes) -> Result<Vec<Bytes>> {
        let (mut keys, mut rest) = (Vec::new(), Some(prefix_scan(prefix)));
        while let Some(scan) = rest.take() {
            let mut visit = |key: &[u8], value: &[u8]| {
                let primary_key = self.entries().primary_key(&key[PREFIX_LEN..], value);
                keys.push(primary_key.map(|primary_key| self.layout.key_of_row(primary_key)));
                true
            };
            let next = txn.scan(&scan, &mut visit).await?;
            rest = next.map(|start| Scan { start, ..scan });
        }
        keys.into_iter().collect()
    }

    /// Reads a row, with only the out-of-line values that the index uses.
    pub async fn row(self, txn: &mut Txn, key: &[u8]) -> Result<Option<Vec<Datum>>> {
        let Some(value) = txn.get(key).await? else { return Ok(None) };
        let mut row = Vec::new();
        let is_needed = |column: usize| self.table.indexes[self.position].uses(self.table, column);
        decode_columns(txn, &self.layout.row, (key, &value[..]), &mut row, is_needed).await?;
        Ok(Some(row))
    }

    async fn row_keys_at(self, txn: &mut Txn, prefix: &Bytes, now: Timestamp) -> Result<Vec<Bytes>> {
        let saved = txn.enter(View::Latest(now));
        let keys = self.row_keys(txn, prefix).await;
        txn.leave(saved);
        keys
    }

    async fn row_at(self, txn: &mut Txn, key: &[u8], now: Timestamp) -> Result<Option<Vec<Datum>>> {
        let saved = txn.enter(View::Latest(now));
        let row = self.row(txn, key).await;
        txn.leave(saved);
        row
    }
}

impl TableWriter {
    /// Returns whether a row that is about to be inserted would violate an exclusion constraint
    /// among `arbiters`, or any if that is `None`. Above READ COMMITTED, fails with 40001 if the
    /// snapshot lacks the conflict.
    #[boxed]
    pub(crate) async fn is_excluded(
        &self,
        cx: &mut Context<'_>,
        row: &[Datum],
        arbiters: Option<&[usize]>,
    ) -> Result<bool> {
        for (position, index) in self.table.indexes.iter().enumerate() {
            if !index.deferred_key.is_some_and(|key| key.exclusion)
                || arbiters.is_some_and(|all| !all.contains(&position))
            {
                continue;
            }
            // The search sees the statement's earlier rows, which the statement itself must not.
            let outer = cx.txn.enter(View::Frozen);
            cx.txn.writes.advance_command();
            let found = self.is_excluded_by(cx, position, row).await;
            cx.txn.leave(outer);
            if found? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Fails if the row still has the queued key and another row conflicts with it in the index at
    /// `position`.
    pub(super) async fn check_key_conflict(
        &self,
        cx: &mut Context<'_>,
        check: &KeyConflictCheck,
        position: usize,
        now: Timestamp,
    ) -> Result<()> {
        let index = self.key_index(position);
        let mut others = index.row_keys_at(cx.txn, &check.key, now).await?;
        if others.len() < 2 || !others.contains(&check.row) {
            return Ok(());
        }
        others.retain(|other| *other != check.row);
        let Some(row) = index.row_at(cx.txn, &check.row, now).await? else { return Ok(()) };
        match self.first_conflict(cx, position, &row, others, now).await? {
            Some((_, other)) => Err(self.key_violation(position, &row, &other, &cx.eval.text)),
            None => Ok(()),
        }
    }

    pub(super) fn key_index(&self, position: usize) -> KeyIndex<'_> {
        KeyIndex { table: &self.table, layout: &self.layout, position }
    }

    async fn is_excluded_by(&self, cx: &mut Context<'_>, position: usize, row: &[Datum]) -> Result<bool> {
        let index = self.key_index(position);
        let Some(prefix) = index.entries().conflict_prefix(row, &cx.eval.text)? else { return Ok(false) };
        let now = lock_key_existence(cx, std::slice::from_ref(&prefix), None).await?;
        let others = index.row_keys_at(cx.txn, &prefix, now).await?;
        let Some((key, other)) = self.first_conflict(cx, position, row, others, now).await? else {
            return Ok(false);
        };
        if cx.isolation == Isolation::ReadCommitted {
            return Ok(true);
        }
        match index.row(cx.txn, &key).await? {
            Some(seen) if index.entries().is_unchanged(&seen, &other, &cx.eval.text)? => Ok(true),
            _ => Err(concurrent_update_error()),
        }
    }

    /// Returns the key and the values of the first of the rows `others` that conflicts with `row`.
    async fn first_conflict(
        &self,
        cx: &mut Context<'_>,
        position: usize,
        row: &[Datum],
        others: Vec<Bytes>,
        now: Timestamp,
    ) -> Result<Option<(Bytes, Vec<Datum>)>> {
        let index = self.key_index(position);
        for key in others {
            let Some(other) = index.row_at(cx.txn, &key, now).await? else { continue };
            if !self.rows_conflict(position, row, &other, cx.eval)? {
                continue;
            }
            // A transaction that is about to remove the conflicting entry holds the row lock. Wait
            // for it and check again.
            cx.txn.lock_row(&key, LockStrength::Exclusive).await?;
            let latest = cx.txn.latest_timestamp(None).await?;
            let Some(other) = index.row_at(cx.txn, &key, latest).await? else { continue };
            let prefix = |row: &[Datum]| index.entries().conflict_prefix(row, &cx.eval.text);
            if prefix(&other)? == prefix(row)? && self.rows_conflict(position, row, &other, cx.eval)? {
                return Ok(Some((key, other)));
            }
        }
        Ok(None)
    }
}
