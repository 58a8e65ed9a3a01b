//! Runs one job on the node that has claimed it.
//!
//! The owner reads the job's row and acts on its state until the job has finished or the claim is
//! lost. After any error it reads the row again, so an ambiguous commit needs no special handling.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_ddl::garbage::{self, GarbageReason};
use cairn_sql_exec::background::catch_panic;
use cairn_sql_types::Oid;
use cairn_txn::{CancelToken, Txn, TxnError, unless_canceled};
use prost::Message;

use super::cron::CronJob;
use super::row_ttl::RowTtlJob;
use super::store::{self, retry_conflicts};
use super::{FORMAT, env, now};
use crate::backup::archive::job::ArchiveJob;
use crate::backup::export::BackupJob;
use crate::backup::restore::RestoreJob;
use crate::proto::{JobError, JobKind, JobProgress, JobRecord, JobSpec, JobState};
use crate::replication::subscriber::worker::SubscriptionJob;
use crate::session::{SqlNode, may_have_intact_replica};
use crate::{Result, SqlState};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum time between two checkpoints.
const CHECKPOINT_INTERVAL_NANOS: u64 = 1_000_000_000;

/// The delay before a retry starts here and doubles up to [`MAX_RETRY_DELAY`].
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Number of retries without progress after which an I/O error or a damaged replica fails the job:
/// about 5 minutes.
const MAX_IO_RETRIES: u32 = 18;

/// Maximum number of warnings stored with a job.
const MAX_WARNINGS: usize = 100;

/// The code for one kind of job. Both methods must be repeatable: they can be interrupted at any
/// point, and a former owner may still be executing them.
pub trait JobHandler: Sync {
    /// Continues from `job.checkpoint`, and commits [`Claim::succeed`] at the end.
    fn resume<'a>(&self, claim: &'a Claim, job: &'a JobRecord) -> BoxFuture<'a, Result<()>>;

    /// Removes the partial results of a canceled or failed job. Returns the unpublished indexes
    /// that it owns, which become garbage in the transaction that ends the job.
    fn clean_up<'a>(&self, claim: &'a Claim, job: &'a JobRecord) -> BoxFuture<'a, Result<Vec<Oid>>>;
}

/// A node's right to run a job, which another node can take away at any time.
#[derive(Clone)]
pub struct Claim {
    pub node: Arc<SqlNode>,
    pub job: u64,
    pub number: u64,
    /// Canceled when a heartbeat finds that [`JobHandler::resume`] should return.
    pub stop: CancelToken,
}

/// Limits the rate of a job's checkpoints. Holds the monotonic time of the last one.
pub struct CheckpointTimer(u64);

/// Returns the handler of a job, or `None` if a newer binary has created it.
pub(super) fn handler(spec: &JobSpec) -> Option<&'static dyn JobHandler> {
    match spec.kind() {
        _ if spec.format > FORMAT => None,
        JobKind::Unknown => None,
        JobKind::Backup => Some(&BackupJob),
        JobKind::ContinuousBackup => Some(&ArchiveJob),
        JobKind::Restore => Some(&RestoreJob),
        JobKind::Subscription => Some(&SubscriptionJob),
        JobKind::RowTtl => Some(&RowTtlJob),
        JobKind::Cron => Some(&CronJob),
    }
}

/// Starts running a job that this node has just claimed.
pub fn spawn(node: &Arc<SqlNode>, job: &JobRecord) {
    let Some(handler) = handler(&job.spec) else { return };
    tracing::debug!(job = job.id, claim = job.claim, description = job.spec.description, "claimed a job");
    let claim = Claim { node: node.clone(), job: job.id, number: job.claim, stop: CancelToken::default() };
    let runtime = &env(node).runtime;
    runtime.spawn("job heartbeat", claim.clone().send_heartbeats());
    runtime.spawn("job", Box::pin(claim.run(handler, job.spec.kind())));
}

impl Claim {
    /// Fails if the job has been paused, canceled or claimed by another node.
    pub fn check(&self) -> Result<()> {
        if self.stop.is_canceled() { Err(TxnError::Canceled.into()) } else { Ok(()) }
    }

    /// Commits a checkpoint.
    pub async fn save(&self, checkpoint: &impl Message, progress: JobProgress) -> Result<()> {
        retry_conflicts(&self.node, move || async move {
            let mut txn = store::begin(&self.node).await?;
            self.save_in(&mut txn, checkpoint, progress).await?;
            txn.commit().await?;
            Ok(())
        })
        .await
    }

    /// Writes a checkpoint in `txn`. Fails unless the job is running under this claim.
    pub async fn save_in(
        &self,
        txn: &mut Txn,
        checkpoint: &impl Message,
        progress: JobProgress,
    ) -> Result<()> {
        let job = self.lock_in_state(txn, JobState::Running).await?;
        let job = JobRecord { checkpoint: checkpoint.encode_to_vec().into(), progress, error: None, ..job };
        store::put(txn, ids::JOBS, self.job, &job).await
    }

    /// Ends the job successfully in `txn`. Fails unless it is running under this claim.
    pub async fn succeed(
        &self,
        txn: &mut Txn,
        progress: JobProgress,
        mut warnings: Vec<String>,
    ) -> Result<()> {
        if warnings.len() > MAX_WARNINGS {
            let omitted = warnings.split_off(MAX_WARNINGS).len();
            warnings.push(format!("{omitted} more warnings are omitted"));
        }
        let mut job = self.lock_in_state(txn, JobState::Running).await?;
        job.set_state(JobState::Succeeded);
        let progress = JobProgress { fraction: 1.0, ..progress };
        store::archive(txn, JobRecord { progress, warnings, error: None, ..job }).await
    }

    async fn run(self, handler: &'static dyn JobHandler, kind: JobKind) {
        // A continuous backup resumes as soon as it can, and waits for its storage until its pin
        // expires. A subscription waits for its publisher without limit.
        let is_continuous = matches!(kind, JobKind::ContinuousBackup | JobKind::Subscription);
        let max_delay = if is_continuous { HEARTBEAT_INTERVAL } else { MAX_RETRY_DELAY };
        let (mut retries, mut furthest) = (0, 0.0);
        loop {
            let outcome = match self.update(&|_| {}).await {
                Ok(None) => break,
                Ok(Some(job)) if job.state() == JobState::Running => {
                    if job.progress.fraction > furthest {
                        (retries, furthest) = (0, job.progress.fraction);
                    }
                    catch_panic(handler.resume(&self, &job)).await
                }
                Ok(Some(job)) => self.clean_up(handler, &job).await,
                Err(error) => Err(error),
            };
            let Err(error) = outcome else { continue };
            let may_retry = match error.state() {
                SqlState::CANNOT_CONNECT_NOW | SqlState::COMPLETION_UNKNOWN | SqlState::DEADLOCK => true,
                state if state == SqlState::IO_ERROR || may_have_intact_replica(self.node.db(), &error) => {
                    is_continuous || retries < MAX_IO_RETRIES
                }
                _ => error.fields().retryable,
            };
            let record_error = |job: &mut JobRecord| {
                if job.state() == JobState::Running {
                    job.error = Some(JobError::new(&error));
                    job.set_state(if may_retry { JobState::Running } else { JobState::Failing });
                }
            };
            let runtime = &env(&self.node).runtime;
            let delay = (FIRST_RETRY_DELAY * (1 << retries.min(16))).min(max_delay);
            retries += 1;
            match self.update(&record_error).await {
                Ok(None) => break,
                Ok(Some(job)) if job.state() == JobState::Running => {
                    tracing::info!(job = self.job, %error, "a job was interrupted; will retry");
                    // If the wait is canceled, the next round finds out why.
                    let _ = unless_canceled(&self.stop, runtime.sleep(delay)).await;
                }
                _ => runtime.sleep(delay.min(HEARTBEAT_INTERVAL)).await,
            }
        }
        if let Err(error) = store::trim_history(&self.node, kind).await {
            tracing::debug!(%error, "could not remove old jobs; the next job will");
        }
    }

    async fn clean_up(&self, handler: &dyn JobHandler, job: &JobRecord) -> Result<()> {
        let indexes = catch_panic(handler.clean_up(self, job)).await?;
        let mut txn = store::begin(&self.node).await?;
        let mut job = self.lock_in_state(&mut txn, job.state()).await?;
        for index in indexes {
            garbage::list(&mut txn, index, GarbageReason::Dropped { is_bucketed: true }).await?;
        }
        if job.state() == JobState::Failing {
            job.set_state(JobState::Failed);
            let error = job.error.as_ref().map(|error| error.message.as_str());
            tracing::warn!(job = job.id, description = job.spec.description, error, "a job failed");
        } else {
            job.set_state(JobState::Canceled);
            job.error = None;
        }
        store::archive(&mut txn, job).await?;
        txn.commit().await?;
        self.node.wake_collector();
        Ok(())
    }

    #[boxed]
    async fn send_heartbeats(self) {
        loop {
            env(&self.node).runtime.sleep(HEARTBEAT_INTERVAL).await;
            match self.update(&|_| {}).await {
                Ok(Some(job)) if job.state() == JobState::Running => {}
                Ok(Some(_)) => self.stop.cancel(),
                Ok(None) => return self.stop.cancel(),
                Err(error) => tracing::debug!(job = self.job, %error, "a job's heartbeat failed"),
            }
        }
    }

    /// Renews the claim and changes the job's row. Returns it, or `None` if the claim is lost.
    async fn update(&self, change: &(dyn Fn(&mut JobRecord) + Sync)) -> Result<Option<JobRecord>> {
        let mut txn = store::begin(&self.node).await?;
        let Some(mut job) = self.lock(&mut txn).await? else { return Ok(None) };
        change(&mut job);
        store::put(&mut txn, ids::JOBS, self.job, &job).await?;
        txn.commit().await?;
        Ok(Some(job))
    }

    async fn lock_in_state(&self, txn: &mut Txn, state: JobState) -> Result<JobRecord> {
        self.lock(txn).await?.filter(|job| job.state() == state).ok_or_else(|| TxnError::Canceled.into())
    }

    /// Locks the job's row, and returns it with a new heartbeat if the claim is still valid.
    async fn lock(&self, txn: &mut Txn) -> Result<Option<JobRecord>> {
        let job: Option<JobRecord> = store::lock(txn, ids::JOBS, self.job).await?;
        Ok(job
            .filter(|job| job.claim == self.number)
            .map(|job| JobRecord { updated: now(&self.node), ..job }))
    }
}

impl CheckpointTimer {
    pub fn start(node: &SqlNode) -> CheckpointTimer {
        CheckpointTimer(env(node).clock.monotonic_nanos())
    }

    /// Returns whether a checkpoint is due, and if so restarts the timer.
    pub fn is_due(&mut self, node: &SqlNode) -> bool {
        let now = env(node).clock.monotonic_nanos();
        let is_due = now - self.0 >= CHECKPOINT_INTERVAL_NANOS;
        if is_due {
            self.0 = now;
        }
        is_due
    }
}
