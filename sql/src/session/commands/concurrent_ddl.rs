//! Concurrent DDL: CREATE INDEX, DROP INDEX, REINDEX and DETACH PARTITION with CONCURRENTLY.
//!
//! A request that waits in a table's lock queue blocks all later requests, however short they are.
//! Concurrent DDL therefore avoids the queue. If a lock is not available, it releases all its
//! locks, waits for the conflicting holders to finish (see [`crate::session::wait_for_lockers`])
//! and tries again. A forgotten open transaction then delays only the DDL statement.
//!
//! If new holders keep arriving, the statement does join the queue, with a growing timeout, so that
//! it is not starved. It blocks other sessions for at most a tenth of the time, and for at most 5 s
//! at once.

use std::time::Duration;

use cairn_kv::boxed;
use cairn_sql_catalog::Catalog;
use cairn_sql_ddl::PendingBackfill;
use cairn_sql_ddl::index::concurrent;
use cairn_sql_parser::ast::{AlterAction, AlterTable};
use cairn_sql_planner::plan::Utility;
use cairn_sql_types::Oid;
use cairn_txn::{LockStrength, TxnError, unless_canceled};

use super::ddl::{DdlEnvironment, run_blocking_ddl};
use super::fill::QueryInputs;
use crate::session::{ResultSink, Session};
use crate::{Result, SqlError, SqlState};

/// First non-zero lock timeout. Other sessions can be blocked behind the statement for this long.
const MIN_QUEUE_WAIT: Duration = Duration::from_millis(10);
const MAX_QUEUE_WAIT: Duration = Duration::from_secs(5);

/// Number of attempts before the statement starts to queue, and between doublings of the timeout.
const ATTEMPTS_PER_LEVEL: u32 = 8;

/// The pause between two attempts, as a multiple of the lock timeout.
const PAUSE_FACTOR: u32 = 10;

/// One transaction of a concurrent DDL statement.
enum ConcurrentStep<'a> {
    /// Executes the schema change itself.
    Change(&'a Utility),
    /// Marks a backfilled index as usable.
    CompleteIndex(&'a PendingBackfill),
    /// Waits for the transactions that use a table.
    WaitForLockers(Oid),
    /// Removes a partition that is pending detach from its parent.
    Detach(Oid),
}

/// Returns whether the statement is DDL with CONCURRENTLY.
pub(crate) fn is_concurrent_ddl(utility: &Utility) -> bool {
    match utility {
        Utility::CreateIndex(index) => index.concurrently,
        Utility::DropIndex(drop) => drop.concurrently,
        Utility::Reindex(reindex) => reindex.concurrently,
        Utility::AlterTable(alter) => is_concurrent_detach(alter),
        _ => false,
    }
}

/// Returns whether this is ALTER TABLE … DETACH PARTITION … CONCURRENTLY.
pub(crate) fn is_concurrent_detach(alter: &AlterTable) -> bool {
    alter
        .actions
        .iter()
        .any(|action| matches!(action, AlterAction::DetachPartition { concurrently: true, .. }))
}

/// Returns the tables with foreign keys that reference an ancestor of `partition`.
fn referencing_tables(catalog: &Catalog, partition: Oid) -> Vec<Oid> {
    let ancestors = catalog.table(partition).map_or_else(Vec::new, |partition| catalog.ancestors(partition));
    ancestors
        .into_iter()
        .filter_map(|id| catalog.table(id))
        .flat_map(|table| table.referenced_by.clone())
        .collect()
}

/// Executes a concurrent DDL statement as a series of transactions. Returns the command tag.
#[boxed]
pub(crate) async fn run_concurrent_ddl(
    session: &mut Session,
    utility: &Utility,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    let tag = run_concurrent_step(session, ConcurrentStep::Change(utility), sink).await?;
    if let Some(partition) = session.txn.as_deref().and_then(|txn| txn.changes.detaching) {
        session.commit().await?;
        // A transaction that uses a table referencing the parent would see that table change
        // after its snapshot. Wait for such transactions first, while holding no other lock
        // that they might need next.
        for table in referencing_tables(&session.current_catalog(), partition) {
            run_concurrent_step(session, ConcurrentStep::WaitForLockers(table), sink).await?;
            session.rollback().await;
        }
        run_concurrent_step(session, ConcurrentStep::Detach(partition), sink).await?;
    }
    let unfilled = session.txn.as_deref().map_or_else(Vec::new, |txn| txn.changes.pending_backfills.clone());
    for index in &unfilled {
        session.commit().await?;
        let eval = session.eval_context(std::sync::Arc::new([]), 0);
        concurrent::backfill((session.node.env(), session.database.id), index, &session.cancel, &eval)
            .await?;
        run_concurrent_step(session, ConcurrentStep::CompleteIndex(index), sink).await?;
    }
    Ok(tag)
}

/// Runs one step, and retries it until it gets its locks or `lock_timeout` expires.
async fn run_concurrent_step(
    session: &mut Session,
    step: ConcurrentStep<'_>,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    let (node, timeout) = (session.node.clone(), session.settings.timeout("lock_timeout"));
    let env = node.db().store().env();
    let start = env.clock.monotonic_nanos();
    let deadline = timeout.map(|timeout| start.saturating_add(timeout.as_nanos() as u64));
    let mut wait = Duration::ZERO;
    for attempt in 1.. {
        session.ensure_transaction();
        let txn = session.txn.as_deref_mut().expect("just opened");
        txn.options.lock_timeout = Some(wait);
        txn.txn.options.lock_timeout = Some(wait);
        let outcome = match step {
            ConcurrentStep::Change(utility) => {
                run_blocking_ddl(session, utility, &QueryInputs::default(), sink).await
            }
            ConcurrentStep::CompleteIndex(filled) => complete_index(session, filled).await,
            ConcurrentStep::WaitForLockers(table) => {
                txn.lock_relation(table, LockStrength::SchemaChange).await.map(|()| String::new())
            }
            ConcurrentStep::Detach(partition) => complete_detach(session, partition).await,
        };
        let waited = Duration::from_nanos(env.clock.monotonic_nanos().saturating_sub(start));
        let is_locked = |error: &SqlError| error.state() == SqlState::LOCK_NOT_AVAILABLE;
        if !outcome.as_ref().is_err_and(is_locked) || timeout.is_some_and(|timeout| waited >= timeout) {
            session.sync_txn_settings();
            return outcome;
        }
        let refused = session.txn.as_deref().and_then(|txn| txn.txn.locks.timed_out_lock());
        session.rollback().await;
        if unless_canceled(&session.cancel, env.runtime.sleep(wait * PAUSE_FACTOR)).await.is_err() {
            break;
        }
        if let Some(refused) = refused {
            session.wait_for_lockers(refused, deadline).await?;
        }
        if attempt % ATTEMPTS_PER_LEVEL == 0 {
            wait = (wait * 2).clamp(MIN_QUEUE_WAIT, MAX_QUEUE_WAIT);
        }
    }
    Err(TxnError::Canceled.into())
}

async fn complete_detach(session: &mut Session, partition: Oid) -> Result<String> {
    let (node, ddl_env) = (session.node.clone(), DdlEnvironment::new(session));
    let txn = session.txn.as_deref_mut().expect("the caller opened one");
    txn.txn.begin_statement().await?;
    ddl_env.ddl(&node, txn, "ALTER TABLE").complete_detach(partition).await?;
    txn.statements += 1;
    Ok(String::new())
}

async fn complete_index(session: &mut Session, filled: &PendingBackfill) -> Result<String> {
    let (node, ddl_env) = (session.node.clone(), DdlEnvironment::new(session));
    let txn = session.txn.as_deref_mut().expect("the caller opened one");
    txn.txn.begin_statement().await?;
    ddl_env.ddl(&node, txn, "CREATE INDEX").finish_backfill(filled).await?;
    txn.statements += 1;
    Ok(String::new())
}
