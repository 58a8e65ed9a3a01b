//! The background task that maintains vector indexes when their tables have changed.
//!
//! Every node runs one, because the node that has executed a statement is the first whose activity
//! counters show it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_sql_catalog::TableDesc;
use cairn_sql_types::Oid;
use cairn_txn::CancelToken;

use super::maintenance::{MIN_PENDING, MergeOptions, has_vector_index, maintain};
use crate::ExecEnv;

const TICK: Duration = Duration::from_millis(500);

/// Ticks between two visits of a table that seems unchanged. A crash can lose activity counts.
const IDLE_TICKS: u64 = 600;
/// Ticks to wait after a conflict, and after an error.
const CONFLICT_TICKS: u64 = 4;
const ERROR_TICKS: u64 = 60;

/// Segments are checked for stale postings after 1 in this many rows was updated or deleted.
const CHECK_RATIO: i64 = 20;

/// Starts the node's worker, which ends with the node.
pub fn start(node: &Arc<ExecEnv>) {
    let runtime = &node.db().store().env().runtime;
    let (node, timer) = (Arc::downgrade(node), runtime.clone());
    let task = async move {
        let (mut tables, mut version) = (BTreeMap::<Oid, TableState>::new(), None);
        for tick in 0..u64::MAX {
            timer.sleep(TICK).await;
            let Some(node) = node.upgrade() else { return };
            let catalog = node.catalog();
            if version.replace(catalog.version) != Some(catalog.version) {
                let indexed = catalog.tables().filter(|table| has_vector_index(table));
                tables =
                    indexed.map(|table| (table.id, tables.remove(&table.id).unwrap_or_default())).collect();
            }
            for (table, state) in &mut tables {
                if let Some(table) = catalog.table(*table) {
                    state.visit(&node, table, tick).await;
                }
            }
        }
    };
    runtime.spawn("vector index maintenance", Box::pin(task));
}

#[derive(Default)]
struct TableState {
    /// Inserted and updated rows at the last merge.
    added: i64,
    /// Updated and deleted rows at the last check of the segments.
    removed: i64,
    /// The ticks between which the next visit happens.
    earliest: u64,
    latest: u64,
}

impl TableState {
    async fn visit(&mut self, node: &Arc<ExecEnv>, table: &TableDesc, tick: u64) {
        let activity = node.statistics.activity(table);
        let (added, removed) = (activity.inserted + activity.updated, activity.updated + activity.deleted);
        let checks_segments =
            (removed - self.removed).abs() >= (activity.live / CHECK_RATIO).max(MIN_PENDING as i64);
        if tick < self.earliest || (added == self.added && !checks_segments && tick < self.latest) {
            return;
        }
        let options = MergeOptions { checks_segments, waits: false };
        match maintain(node, table.id, options, &CancelToken::default()).await {
            Ok(true) => {
                (self.added, self.latest) = (added, tick + IDLE_TICKS);
                self.removed = if checks_segments { removed } else { self.removed };
            }
            Ok(false) => self.earliest = tick + CONFLICT_TICKS,
            Err(error) => {
                tracing::warn!(table = table.name, %error, "could not merge a vector index; will retry");
                self.earliest = tick + ERROR_TICKS;
            }
        }
    }
}
