//! The background task that adopts abandoned jobs and creates the jobs that are due.
//!
//! Every node has one, but only that of the job table's leaseholder acts. It makes each change in a
//! transaction that checks the reason again, so two schedulers at once do no harm. The others only
//! update their metrics and check the limits on history pins.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_kv::engine::Cf;
use cairn_kv::env::Runtime;
use cairn_kv::{boxed, tunable, version};
use cairn_sql_catalog::change_log::LogLevel;
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::rowenc::key::{index_end, index_prefix};
use cairn_sql_exec::background::catch_panic;
use cairn_txn::{Txn, TxnError};

use super::row_ttl::RowTtlScheduler;
use super::{cron, now, owner, pin_limits, schedule, store};
use crate::Result;
use crate::backup::{archive_lag, refresh_backup_metric, set_archive_metric};
use crate::proto::{JobKind, JobRecord, JobState, Schedule};
use crate::replication::publisher::slot;
use crate::session::SqlNode;

const TICK: Duration = Duration::from_secs(1);

/// Number of ticks between the reads that a node makes even if it knows of no job.
const IDLE_TICKS: u64 = 60;

/// A job without a heartbeat for this long gets a new owner.
const CLAIM_TIMEOUT_MICROS: u64 = 10_000_000;

/// The same for a continuous backup, for which the delay is data at risk.
const ARCHIVE_CLAIM_TIMEOUT_MICROS: u64 = 2_500_000;

/// Number of ticks between two checks of the limits on history pins.
const PIN_CHECK_TICKS: u64 = 10;

#[boxed]
pub(super) async fn run(node: Weak<SqlNode>, runtime: Arc<dyn Runtime>) {
    let (mut row_ttl, mut ticks) = (RowTtlScheduler::default(), 0_u64);
    while let Some(node) = node.upgrade() {
        if let Err(error) = catch_panic(run_round(&node, &mut row_ttl, ticks)).await {
            tracing::debug!(%error, "could not schedule jobs; will retry");
        }
        drop(node);
        ticks += 1;
        runtime.sleep(TICK).await;
    }
}

/// Adopts a job that `txn` leaves without an owner as soon as `txn` ends, instead of in the next
/// round. Does nothing unless this node is the one that schedules.
pub(crate) async fn adopt_after(node: &Arc<SqlNode>, txn: &mut Txn, id: u64) -> Result<()> {
    if node.db().serves(&index_prefix(ids::JOBS)) {
        // The task waits for this lock.
        store::lock::<JobRecord>(txn, ids::JOBS, id).await?;
        let adopter = node.clone();
        let task = async move {
            if let Err(error) = adopt(&adopter, id).await {
                tracing::debug!(job = id, %error, "could not adopt a job; the scheduler will");
            }
        };
        super::env(node).runtime.spawn("job adoption", Box::pin(task));
    }
    Ok(())
}

async fn run_round(node: &Arc<SqlNode>, row_ttl: &mut RowTtlScheduler, ticks: u64) -> Result<()> {
    let reads_when_idle = ticks.is_multiple_of(IDLE_TICKS);
    if reads_when_idle {
        refresh_backup_metric(node).await?;
    }
    let is_scheduling = node.db().serves(&index_prefix(ids::JOBS));
    let last_table = if is_scheduling { ids::SCHEDULES } else { ids::JOBS };
    let (mut jobs, mut schedules) = (Vec::<JobRecord>::new(), Vec::<Schedule>::new());
    if reads_when_idle
        || archive_lag(node).is_some()
        || has_local_rows(node, ids::JOBS, last_table).map_err(TxnError::Storage)?
    {
        let mut txn = store::begin(node).await?;
        jobs = store::scan(&mut txn, ids::JOBS).await?;
        if is_scheduling {
            schedules = store::scan(&mut txn, ids::SCHEDULES).await?;
        }
    }
    set_archive_metric(node, &jobs);
    if ticks.is_multiple_of(PIN_CHECK_TICKS) && jobs.iter().any(|job| job.spec.pins_history) {
        pin_limits::enforce(node).await?;
    }
    // A restored database can ask for a change log without having a slot.
    let has_slots = || match node.catalog().databases().any(|database| database.log_level != LogLevel::None) {
        true => Ok(true),
        false => has_local_rows(node, ids::REPLICATION_SLOTS, ids::REPLICATION_SLOTS),
    };
    if reads_when_idle
        || ticks.is_multiple_of(PIN_CHECK_TICKS)
            && (node.metrics().slots.has_slots() || has_slots().map_err(TxnError::Storage)?)
    {
        slot::enforce_limits(node).await?;
    }
    if !is_scheduling {
        return Ok(());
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
    row_ttl.create_due_jobs(node, &jobs).await?;
    cron::create_due_jobs(node, &jobs).await
}

/// Returns whether the local replica has any row in this range of tables. A transaction would
/// advance the clock's durable bound, and so make an idle node write to its disk.
fn has_local_rows(node: &SqlNode, first_table: u32, last_table: u32) -> cairn_kv::Result<bool> {
    let engine = node.db().store().engine();
    let (start, end) = (index_prefix(first_table), index_end(last_table));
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
    let is_archive = job.spec.kind() == JobKind::ContinuousBackup;
    let timeout_micros =
        if is_archive { ARCHIVE_CLAIM_TIMEOUT_MICROS } else { tunable!(CLAIM_TIMEOUT_MICROS) };
    owner::handler(&job.spec).is_some()
        && job.state() != JobState::Paused
        && (job.owner == 0 || has_restarted || idle_micros > timeout_micros)
}

async fn adopt(node: &Arc<SqlNode>, id: u64) -> Result<()> {
    let mut txn = store::begin(node).await?;
    let job: Option<JobRecord> = store::lock(&mut txn, ids::JOBS, id).await?;
    let Some(mut job) = job.filter(|job| needs_owner(node, job)) else { return Ok(()) };
    let previous_owner = job.owner;
    job.assign(node.db().node(), now(node));
    store::put(&mut txn, ids::JOBS, id, &job).await?;
    txn.commit().await?;
    tracing::info!(job = id, previous_owner, "adopted a job");
    owner::spawn(node, &job);
    Ok(())
}
