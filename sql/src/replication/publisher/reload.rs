//! The changes of a commit that gives a table a new primary index. The change feed lacks them.
//!
//! After CREATE TABLE or TRUNCATE, each row of the new index is an insertion. After a rewrite, the
//! changes are the difference between the old and the new rows. It is usually empty, but it
//! includes whatever else the transaction did to the table.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_sql_catalog::rowenc::bucket::continue_scan;
use cairn_sql_catalog::rowenc::row::RowLayout;
use cairn_sql_catalog::{ReplicaIdentity, TableDesc};
use cairn_sql_types::{Datum, TextContext, parse_text, text_of};
use cairn_txn::{Scan, unless_canceled};

use super::sorter::Sorter;
use super::stream::StreamContext;
use super::table::{PublishedTable, decode_row, encode};
use super::transactions::ChangeSet;
use crate::Result;
use crate::backup::snapshot::Snapshot;
use crate::jobs::store::retry_conflicts;
use crate::replication::pgoutput::Message;

/// The last byte of a sort key, for a row before and after the rewrite.
const OLD: u8 = 0;
const NEW: u8 = 1;

const PAGE_BYTES: usize = 1 << 20;

/// A commit that gave a published table a new primary index.
pub struct Reload {
    pub ts: Timestamp,
    pub table: Arc<PublishedTable>,
    pub text: Arc<TextContext>,
    /// False if only a partition was truncated, and it is published through an ancestor.
    pub is_target_truncated: bool,
    /// The table before the commit, if its rows were carried over.
    pub rewritten: Option<(Arc<TableDesc>, Arc<TextContext>)>,
}

impl Reload {
    /// Adds the commit's changes of the table to `changes`.
    pub async fn read(&self, cx: &StreamContext, changes: &mut ChangeSet<'_>) -> Result<()> {
        let Reload { ts, table, text, .. } = self;
        if let Some((old, old_text)) = &self.rewritten {
            let rewrite = Rewrite::new(cx, self, old, old_text);
            if let Some(rows) = rewrite.collect_rows().await? {
                return rewrite.add_differences(rows, changes).await;
            }
            changes.add_truncation(table, *ts, Default::default());
        } else if self.is_target_truncated && table.publishes(|actions| actions.truncate) {
            changes.add_truncation(table, *ts, table.target.truncations.unwrap_or_default());
        }
        let mut rows = RowScan::new(&table.desc, *ts);
        while let Some((key, value)) = rows.next(cx).await? {
            let row = decode_row(cx, &table.layout.row, &key, &value, *ts).await?;
            changes.add_row(table, text, *ts, None, Some(&row))?;
        }
        Ok(())
    }
}

/// Compares the rows before and after a rewrite, in the new definition of the table.
struct Rewrite<'a> {
    cx: &'a StreamContext,
    reload: &'a Reload,
    old: &'a TableDesc,
    old_text: &'a TextContext,
    old_layout: RowLayout,
    /// The old position of each column, unless it was added.
    sources: Vec<Option<usize>>,
    /// The columns by which rows are paired: the key, or else all that both definitions publish.
    compared: Vec<usize>,
    has_key: bool,
}

impl<'a> Rewrite<'a> {
    fn new(
        cx: &'a StreamContext,
        reload: &'a Reload,
        old: &'a TableDesc,
        old_text: &'a TextContext,
    ) -> Rewrite<'a> {
        let table = &reload.table;
        let sources: Vec<_> =
            table.desc.columns.iter().map(|column| old.position_of(column.attnum)).collect();
        let is_comparable =
            |position: &usize| sources[*position].is_some() && table.columns.contains(position);
        let has_key = !table.key.is_empty() && table.key.iter().all(is_comparable);
        let candidates = if has_key { &table.key } else { &table.columns };
        let compared = candidates.iter().copied().filter(is_comparable).collect();
        Rewrite { cx, reload, old, old_text, old_layout: RowLayout::new(old), sources, compared, has_key }
    }

    /// Reads the old and the new rows. Returns `None` if a subscriber could not find its old rows
    /// by the new replica identity, and can be sent a TRUNCATE and all rows instead.
    async fn collect_rows(&self) -> Result<Option<Sorter<'a>>> {
        let Reload { ts, table, text, .. } = self.reload;
        let can_resend =
            table.target.id == table.desc.id && table.publishes(|actions| actions.truncate && actions.insert);
        let is_full = table.target.replica_identity == ReplicaIdentity::Full;
        let is_unusable = |position: &usize| match self.sources[*position] {
            Some(source) => !is_full && self.old.columns[source].ty != table.desc.columns[*position].ty,
            None => true,
        };
        if can_resend && !self.has_key && table.columns.iter().any(is_unusable) {
            return Ok(None);
        }
        let mut sorter = Sorter::new(self.cx);
        for (side, mut rows) in
            [(OLD, RowScan::new(self.old, ts.prev())), (NEW, RowScan::new(&table.desc, *ts))]
        {
            while let Some((key, value)) = rows.next(self.cx).await? {
                let (row, is_identifiable) = self.decode(side, &key, &value).await?;
                if can_resend && !is_identifiable {
                    return Ok(None);
                }
                let new = table.tuple(self.cx, text, &row, Some(&self.compared))?;
                let sort_key = [&encode(&Message::Insert { relation: 0, new })[..], &[side]].concat();
                sorter.push([&sort_key, &key, &value])?;
            }
        }
        Ok(Some(sorter))
    }

    async fn add_differences(&self, rows: Sorter<'_>, changes: &mut ChangeSet<'_>) -> Result<()> {
        let Reload { ts, table, text, .. } = self.reload;
        let tuple = |row: &[Datum]| table.tuple(self.cx, text, row, None);
        // The current group of rows with equal compared columns. Its old rows come first.
        let (mut group, mut old, mut unpaired) = (Vec::new(), Vec::new(), 0_u64);
        let mut rows = rows.finish()?;
        loop {
            let record = rows.next().await?;
            if record.as_ref().is_none_or(|[sort_key, ..]| !sort_key.starts_with(&group)) {
                for _ in 0..std::mem::take(&mut unpaired) {
                    changes.add_row(table, text, *ts, Some(&old), None)?;
                }
            }
            let Some([sort_key, key, value]) = record else { return Ok(()) };
            let (side, compared) = sort_key.split_last().expect("a sort key ends with the side");
            compared.clone_into(&mut group);
            let (row, _) = self.decode(*side, &key, &value).await?;
            if *side == OLD {
                (old, unpaired) = (row, unpaired + 1);
            } else if unpaired == 0 {
                changes.add_row(table, text, *ts, None, Some(&row))?;
            } else {
                unpaired -= 1;
                if self.has_key && tuple(&old)? != tuple(&row)? {
                    changes.add_row(table, text, *ts, Some(&old), Some(&row))?;
                }
            }
        }
    }

    /// Decodes a row into the new definition. An old value is converted through text, as a
    /// subscriber would convert it, or else becomes NULL. Also returns whether all compared values
    /// could be converted.
    async fn decode(&self, side: u8, key: &[u8], value: &[u8]) -> Result<(Vec<Datum>, bool)> {
        let Reload { ts, table, text, .. } = self.reload;
        if side == NEW {
            return Ok((decode_row(self.cx, &table.layout.row, key, value, *ts).await?, true));
        }
        let old = decode_row(self.cx, &self.old_layout, key, value, ts.prev()).await?;
        let (mut row, mut is_identifiable) = (vec![Datum::Null; self.sources.len()], true);
        for (position, source) in self.sources.iter().enumerate() {
            let Some(source) = *source else { continue };
            let (from, to) = (self.old.columns[source].ty, table.desc.columns[position].ty);
            // A composite type keeps its OID when its fields change.
            if from == to && !matches!(old[source], Datum::Record(_) | Datum::Array(_)) {
                row[position] = old[source].clone();
            } else if let Some(shown) = text_of(&old[source], from, self.old_text) {
                match parse_text(&shown, to, text) {
                    Ok(value) => row[position] = value,
                    Err(_) => is_identifiable &= !self.compared.contains(&position),
                }
            }
        }
        Ok((row, is_identifiable))
    }
}

/// Reads the encoded rows of a table at a timestamp. A lease change repeats only one page.
struct RowScan {
    ts: Timestamp,
    remaining: Option<Scan>,
    page: std::vec::IntoIter<(Bytes, Bytes)>,
}

impl RowScan {
    fn new(table: &TableDesc, ts: Timestamp) -> RowScan {
        RowScan { ts, remaining: Some(table.row_storage().scan_rows()), page: Default::default() }
    }

    async fn next(&mut self, cx: &StreamContext) -> Result<Option<(Bytes, Bytes)>> {
        while self.page.as_slice().is_empty()
            && let Some(scan) = self.remaining.take()
        {
            let snapshot = Snapshot::empty(&cx.node, self.ts.0);
            let read = || async {
                let (mut rows, mut bytes, mut first_omitted) = (Vec::new(), 0, None);
                let mut on_row = |key: &[u8], value: &[u8]| {
                    if bytes >= PAGE_BYTES {
                        first_omitted = Some(Bytes::copy_from_slice(key));
                        return false;
                    }
                    bytes += key.len() + value.len();
                    rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                    true
                };
                let next = snapshot.begin().await?.scan(&scan, &mut on_row).await?;
                Ok((rows, first_omitted.or(next)))
            };
            let (rows, next) = unless_canceled(&cx.stop, retry_conflicts(&cx.node, read)).await??;
            (self.page, self.remaining) = (rows.into_iter(), continue_scan(scan, next));
        }
        Ok(self.page.next())
    }
}
