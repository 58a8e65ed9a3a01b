//! Prefetches the referencing rows of many removed keys, and predicts the locks that the
//! referential actions take on them. Each level of a cascade then needs a few requests per shard.

use cairn_kv::Timestamp;
use cairn_sql_expr::EvalContext;
use cairn_sql_types::{Datum, Result};
use cairn_txn::View;

use super::{ForeignKeyChecks, RemovedKey, split_child_row};
use crate::Context;
use crate::dml::expected_locks::ExpectedLocks;
use crate::dml::writer::TableWriter;
use crate::scan::prefetch::{LookupPrefetch, PrefetchedRow};

impl ForeignKeyChecks {
    /// Prefetches the rows that reference the leading `removed` keys at `now`, and declares the
    /// locks for their actions. Returns the number of keys that this covers.
    pub(super) async fn prefetch_actions(
        &self,
        cx: &mut Context<'_>,
        removed: &[RemovedKey<'_>],
        now: Timestamp,
    ) -> Result<usize> {
        let keys: Vec<&RemovedKey<'_>> = removed.iter().collect();
        let (covered, rows) = prefetch_children(cx, &keys, now).await?;
        let mut locks = ExpectedLocks::default();
        for PrefetchedRow { outer_row, key, value } in rows {
            let removed = &removed[outer_row];
            if let Some(writer) = self.action_writer(removed)
                && let Ok(row) = writer.decode_root_row(&key, &value)
            {
                removed.add_locks(&mut locks, writer, (&key, &row), cx.eval);
            }
        }
        locks.declare(cx.txn);
        Ok(covered)
    }
}

impl RemovedKey<'_> {
    /// Declares the locks for the action on a batch of referencing rows, unless
    /// [`ForeignKeyChecks::prefetch_actions`] has covered it.
    pub(super) fn expect_locks(&self, cx: &mut Context<'_>, writer: &TableWriter, rows: &[Vec<Datum>]) {
        if rows.last().is_none_or(|row| cx.txn.locks.expects_lock(split_child_row(writer, row).0))
            || !cx.txn.should_prefetch()
        {
            return;
        }
        let mut locks = ExpectedLocks::default();
        for row in rows {
            self.add_locks(&mut locks, writer, split_child_row(writer, row), cx.eval);
        }
        locks.declare(cx.txn);
    }

    fn add_locks(
        &self,
        locks: &mut ExpectedLocks,
        writer: &TableWriter,
        row: (&[u8], &[Datum]),
        eval: &EvalContext,
    ) {
        let update =
            self.assignments().map(|assignments| (assignments, self.new.as_deref().unwrap_or_default()));
        locks.add_locked_modification(writer, row, update, eval);
    }
}

/// Prefetches the rows that reference the leading `removed` keys at `now`. Returns the number of
/// keys that this covers, and the rows.
pub(super) async fn prefetch_children(
    cx: &mut Context<'_>,
    removed: &[&RemovedKey<'_>],
    now: Timestamp,
) -> Result<(usize, Vec<PrefetchedRow>)> {
    if removed.len() < 2 || !cx.txn.should_prefetch() {
        return Ok((removed.len(), Vec::new()));
    }
    let mut prefetch = LookupPrefetch::of_all_parts();
    for (position, removed) in removed.iter().enumerate() {
        if !prefetch.add(position, &removed.foreign_key.index_lookups, &removed.lookup_context(cx.eval)) {
            break;
        }
    }
    let saved = cx.txn.enter(View::Latest(now));
    let fetched = prefetch.run(cx.txn).await;
    cx.txn.leave(saved);
    fetched
}
