//! The background task that maintains vector indexes when their tables have changed.
//!
//! Every node runs one, because the node that has executed a statement is the first whose activity
//! counters show it. The tables of each role are visited by a task of their own, so that a slow
//! index expression does not delay the tables of other roles.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_sql_catalog::TableDesc;
use cairn_sql_types::Oid;
use tokio::sync::{Mutex, Semaphore};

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

/// Maximum number of concurrent merges. This is PostgreSQL's default `autovacuum_max_workers`.
const MAX_WORKERS: usize = 3;

/// Starts the node's worker, which ends with the node.
pub fn start(node: &Arc<ExecEnv>) {
    let runtime = &node.db().store().env().runtime;
    let (node, timer) = (Arc::downgrade(node), runtime.clone());
    let task = async move {
        let (mut owners, mut version) = (BTreeMap::<Oid, OwnedTables>::new(), None);
        let workers = Arc::new(Semaphore::new(MAX_WORKERS));
        loop {
            timer.sleep(TICK).await;
            let Some(node) = node.upgrade() else { return };
            let catalog = node.catalog();
            if version.replace(catalog.version) != Some(catalog.version) {
                owners.values_mut().for_each(|owned| owned.tables.clear());
                for table in catalog.tables().filter(|table| has_vector_index(table)) {
                    owners.entry(table.owner).or_default().tables.push(table.id);
                }
                owners.retain(|_, owned| !owned.tables.is_empty());
            }
            for owned in owners.values() {
                let Ok(mut states) = owned.states.clone().try_lock_owned() else { continue };
                let (node, tables, workers) = (node.clone(), owned.tables.clone(), workers.clone());
                let visit = async move {
                    let _permit = workers.acquire().await;
                    states.retain(|id, _| tables.binary_search(id).is_ok());
                    for id in tables {
                        let Some(table) = node.catalog().table(id).cloned() else { continue };
                        states.entry(id).or_default().visit(&node, &table).await;
                    }
                };
                timer.spawn("vector index merge", Box::pin(visit));
            }
        }
    };
    runtime.spawn("vector index maintenance", Box::pin(task));
}

/// The tables with vector indexes that one role owns.
#[derive(Default)]
struct OwnedTables {
    /// In ascending order.
    tables: Vec<Oid>,
    /// Locked by the task that visits the tables.
    states: Arc<Mutex<BTreeMap<Oid, TableState>>>,
}

#[derive(Default)]
struct TableState {
    /// Inserted and updated rows at the last merge.
    added: i64,
    /// Updated and deleted rows at the last check of the segments.
    removed: i64,
    /// The number of ticks so far. It stands still during a merge.
    ticks: u64,
    /// The ticks between which the next visit happens.
    earliest: u64,
    latest: u64,
}

impl TableState {
    async fn visit(&mut self, node: &Arc<ExecEnv>, table: &Arc<TableDesc>) {
        self.ticks += 1;
        let tick = self.ticks;
        let activity = node.statistics.activity(table);
        let (added, removed) = (activity.inserted + activity.updated, activity.updated + activity.deleted);
        let checks_segments =
            (removed - self.removed).abs() >= (activity.live / CHECK_RATIO).max(MIN_PENDING as i64);
        if tick < self.earliest || (added == self.added && !checks_segments && tick < self.latest) {
            return;
        }
        let options = MergeOptions { checks_segments, waits: false };
        let (env, id) = (node.clone(), table.id);
        let work = |cancel| async move { maintain(&env, id, options, &cancel).await };
        match node.supervise("VACUUM", table, work).await {
            Ok(true) => {
                (self.added, self.latest) = (added, tick + IDLE_TICKS);
                self.removed = if checks_segments { removed } else { self.removed };
            }
            Ok(false) => self.earliest = tick + CONFLICT_TICKS,
            Err(_) if node.catalog().table(id).is_none() => {}
            Err(error) => {
                tracing::warn!(table = table.name, %error, "could not merge a vector index; will retry");
                self.earliest = tick + ERROR_TICKS;
            }
        }
    }
}
