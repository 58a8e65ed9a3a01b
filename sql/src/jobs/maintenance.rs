//! Supervises automatic ANALYZE and the merges of vector indexes.
//!
//! They are too frequent to be jobs, and need no checkpoint. Like PostgreSQL's autovacuum workers,
//! they appear in `pg_stat_activity` without a user, and `pg_cancel_backend` stops them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use cairn_kv::boxed;
use cairn_sql_catalog::TableDesc;
use cairn_sql_exec::background::{MaintenanceTask, Supervisor};
use cairn_txn::TxnError;

use super::session::FIRST_MAINTENANCE_ID;
use super::{env, job_env, now};
use crate::Result;
use crate::session::{SessionEntry, SqlNode};

/// The process ids of the tasks are divided into this many ranges, one per node.
const ID_RANGES: u64 = 512;
const IDS_PER_NODE: u32 = 4096;

/// The tasks use this many ids of a range. The others are for fragments.
const TASK_IDS: u32 = IDS_PER_NODE - cairn_sql_exec::MAX_FRAGMENTS;

/// The interval at which a running task is checked against the catalog.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

pub(super) fn supervisor(node: &Arc<SqlNode>) -> Supervisor {
    let (node, count) = (Arc::downgrade(node), AtomicU32::new(0));
    Box::new(move |task| {
        let Some(node) = node.upgrade() else { return Box::pin(async { Err(TxnError::Canceled.into()) }) };
        let id = unused_id(&node, count.fetch_add(1, Ordering::Relaxed) % TASK_IDS);
        Box::pin(async move { run(&node, id, task).await })
    })
}

/// Returns a process id for a task, searching this node's range from the offset `from`.
fn unused_id(node: &SqlNode, from: u32) -> u32 {
    let mut ids = (from..from + TASK_IDS).map(|offset| first_id(node) + offset % TASK_IDS);
    ids.find(|id| node.session(*id).is_none()).expect("only a few tasks run at once")
}

/// Returns the process id of this node's fragment with the given number.
pub(crate) fn fragment_id(node: &SqlNode, number: u32) -> u32 {
    first_id(node) + TASK_IDS + number
}

fn first_id(node: &SqlNode) -> u32 {
    FIRST_MAINTENANCE_ID + (node.db().node() % ID_RANGES) as u32 * IDS_PER_NODE
}

#[boxed]
async fn run(node: &SqlNode, id: u32, task: MaintenanceTask) -> Result<()> {
    let MaintenanceTask { command, table, cancel, work } = task;
    let (job_env, catalog, now) = (job_env(node)?, node.catalog(), now(node));
    let database = catalog.get(catalog.database_of(&table)).ok_or(TxnError::Canceled)?;
    let query = format!("autovacuum: {command} {}.{}", catalog.schema_name(table.schema), table.name);
    node.register(id, SessionEntry::maintenance(&database.name, &query, cancel.clone(), now));
    let mut running = job_env.run_session(cancel.clone(), work);
    let outcome = loop {
        tokio::select! {
            biased;
            outcome = &mut running => break outcome,
            () = env(node).runtime.sleep(CHECK_INTERVAL) => {}
        }
        if has_lost_index(node, &table) {
            cancel.cancel();
        }
    };
    node.unregister(id);
    outcome
}

/// Returns whether `table` or one of its indexes has been dropped or replaced.
fn has_lost_index(node: &SqlNode, table: &TableDesc) -> bool {
    node.catalog()
        .table(table.id)
        .is_none_or(|now| table.indexes.iter().any(|old| now.indexes.iter().all(|index| index.id != old.id)))
}
