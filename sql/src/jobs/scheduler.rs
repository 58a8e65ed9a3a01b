//! The background task that adopts abandoned jobs and creates the jobs that are due.
//!
//! Every node has one, but only that of the job table's leaseholder acts. It makes each change in a
//! transaction that checks the reason again, so two schedulers at once do no harm.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_kv::engine::Cf;
use cairn_kv::env::Runtime;
use cairn_kv::version;
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::rowenc::key::{index_end, index_prefix};
use cairn_txn::TxnError;

use super::row_ttl::RowTtlScheduler;
use super::{now, owner, schedule, store};
use crate::backup::refresh_backup_metric;
use crate::proto::{JobError, JobRecord, JobState, Schedule};
use crate::session::SqlNode;
use crate::{Result, SqlError, SqlState};

const TICK: Duration = Duration::from_secs(1);

/// Number of ticks between the reads that a node makes even if it knows of no job.
const IDLE_TICKS: u64 = 60;

/// A job without a heartbeat for this long gets a new owner.
const CLAIM_TIMEOUT_MICROS: u64 = 10_000_000;

/// A job that holds a history pin fails after it has been paused for this long, because the pin
/// stops garbage collection in the whole cluster.
const MAX_PINNED_PAUSE_HOURS: u64 = 24;

pub(super) async fn run(node: Weak<SqlNode>, runtime: Arc<dyn Runtime>) {
    let (mut row_ttl, mut ticks) = (RowTtlScheduler::default(), 0_u64);
    while let Some(node) = node.upgrade() {
        if let Err(error) = run_round(&node, &mut row_ttl, ticks.is_multiple_of(IDLE_TICKS)).await {
            tracing::debug!(%error, "could not schedule jobs; will retry");
        }
        drop(node);
        ticks += 1;
        runtime.sleep(TICK).await;
    }
}

async fn run_round(node: &Arc<SqlNode>, row_ttl: &mut RowTtlScheduler, reads_when_idle: bool) -> Result<()> {
    if reads_when_idle {
        refresh_backup_metric(node).await?;
    }
    if !node.db().serves(&index_prefix(ids::JOBS)) {
        return Ok(());
    }
    let (mut jobs, mut schedules) = (Vec::<JobRecord>::new(), Vec::<Schedule>::new());
    if reads_when_idle || has_local_rows(node).map_err(TxnError::Storage)? {
        let mut txn = store::begin(node).await?;
        jobs = store::scan(&mut txn, ids::JOBS).await?;
        schedules = store::scan(&mut txn, ids::SCHEDULES).await?;
    }
    for job in &jobs {
        if needs_owner(node, job) {
            adopt(node, job.id).await?;
        }
    }
    // The longest overdue goes first, so that schedules with the same target take turns.
    schedules.sort_by_key(|schedule| schedule.next_run);
    for schedule in &schedules {
        if schedule.next_run <= now(node) {
            schedule::run_if_due(node, schedule.id).await?;
        }
    }
    row_ttl.create_due_jobs(node, &jobs).await
}

/// Returns whether the local replica has any job or schedule. A transaction would advance the
/// clock's durable bound, and so make an idle node write to its disk.
fn has_local_rows(node: &SqlNode) -> cairn_kv::Result<bool> {
    let engine = node.db().store().engine();
    let (start, end) = (index_prefix(ids::JOBS), index_end(ids::SCHEDULES));
    let mut rows = engine.iter(Cf::Data, &start, &end)?;
    rows.seek_to_first();
    while let Some((key, value)) = rows.entry() {
        if !version::header(key, value)?.tombstone {
            return Ok(true);
        }
        rows.next();
    }
    rows.status().map(|()| false)
}

fn needs_owner(node: &SqlNode, job: &JobRecord) -> bool {
    let idle_micros = now(node).saturating_sub(job.updated);
    let has_restarted = job.owner == node.db().node() && job.updated < node.started;
    owner::handler(&job.spec).is_some()
        && match job.state() {
            JobState::Paused => job.spec.pins_history && idle_micros > MAX_PINNED_PAUSE_HOURS * 3_600_000_000,
            _ => has_restarted || idle_micros > CLAIM_TIMEOUT_MICROS,
        }
}

async fn adopt(node: &Arc<SqlNode>, id: u64) -> Result<()> {
    let mut txn = store::begin(node).await?;
    let job: Option<JobRecord> = store::lock(&mut txn, ids::JOBS, id).await?;
    let Some(mut job) = job.filter(|job| needs_owner(node, job)) else { return Ok(()) };
    if job.state() == JobState::Paused {
        let message = format!("the job was paused for more than {MAX_PINNED_PAUSE_HOURS} hours");
        job.error = Some(JobError::new(&SqlError::new(SqlState::SNAPSHOT_TOO_OLD, message)));
        job.set_state(JobState::Failing);
    }
    let previous_owner = job.owner;
    job.assign(node.db().node(), now(node));
    store::put(&mut txn, ids::JOBS, id, &job).await?;
    txn.commit().await?;
    tracing::info!(job = id, previous_owner, "adopted a job");
    owner::spawn(node, &job);
    Ok(())
}
