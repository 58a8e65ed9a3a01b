//! Jobs: long-running work that survives the failure of its node.
//!
//! A job is a row with a payload, a checkpoint and an owner. The owner runs it and updates the row
//! every second. If these heartbeats stop, the scheduler claims the job and resumes it from the
//! checkpoint. The former owner may still be running, so each of its transactions checks the claim
//! number (invariant `job-claim`).
//!
//! This file has the operations on jobs. `store` reads and writes their rows, `owner` runs one job,
//! and `scheduler` adopts and creates jobs.

mod cron;
pub(crate) mod maintenance;
pub(crate) mod owner;
pub(crate) mod pin_limits;
mod row_ttl;
pub(crate) mod schedule;
pub(crate) mod scheduler;
mod session;
pub(crate) mod store;

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::{BoxFuture, Env};
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_parser::ast::JobAction;
use cairn_txn::{CancelToken, unless_canceled};
use prost::Message;

use crate::backup::ObjectStorage;
use crate::cipher::Cipher;
use crate::proto::{JobError, JobKind, JobSpec};
use crate::replication::subscriber::PublisherConnector;
use crate::session::SqlNode;
use crate::{Result, SqlError, SqlState};
use store::retry_conflicts;

pub use crate::proto::{JobRecord, JobState};

/// The newest version of payloads and checkpoints that this binary reads.
const FORMAT: u32 = 1;

/// The longest interval at which a statement checks the job that it waits for.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The part of the injected environment that only jobs need (invariant `injected-environment`).
pub trait JobEnv: Send + Sync {
    /// Returns the storage at `url` without accessing it. An error must not quote credentials.
    fn open_storage(&self, url: &str) -> Result<Arc<dyn ObjectStorage>>;

    /// Parses a libpq connection string without connecting. An error must not quote it.
    fn publisher(&self, connection: &str) -> Result<Box<dyn PublisherConnector>>;

    /// Runs `session`, which executes SQL that users have written, as if it served a connection:
    /// it cannot stall other tasks or stop the node, and `cancel` interrupts its computations.
    fn run_session(
        &self,
        cancel: CancelToken,
        session: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<()>>;
}

/// Lets the node run jobs, and starts its scheduler, which ends with the node.
pub fn start(node: &Arc<SqlNode>, job_env: Arc<dyn JobEnv>) {
    assert!(node.job_env.set(job_env).is_ok(), "a node starts its jobs once");
    node.supervisor.get_or_init(|| maintenance::supervisor(node));
    let runtime = &env(node).runtime;
    runtime.spawn("job scheduler", scheduler::run(Arc::downgrade(node), runtime.clone()));
}

/// Reads a job, finished or not. Fails with 42704 if it does not exist.
pub fn find(node: &SqlNode, id: u64) -> BoxFuture<'_, Result<JobRecord>> {
    Box::pin(retry_conflicts(node, move || async move {
        let mut txn = store::begin(node).await?;
        match store::get(&mut txn, ids::JOBS, id).await? {
            Some(job) => Ok(job),
            None => store::get(&mut txn, ids::JOB_HISTORY, id).await?.ok_or_else(|| {
                SqlError::new(SqlState::UNDEFINED_OBJECT, format!("job {} does not exist", id as i64))
            }),
        }
    }))
}

/// Returns all jobs, the newest first.
pub(crate) async fn list(node: &SqlNode) -> Result<Vec<JobRecord>> {
    retry_conflicts(node, move || async move {
        let mut txn = store::begin(node).await?;
        let mut jobs: Vec<JobRecord> = store::scan(&mut txn, ids::JOBS).await?;
        jobs.extend(store::scan::<JobRecord>(&mut txn, ids::JOB_HISTORY).await?);
        jobs.sort_by_key(|job| std::cmp::Reverse(job.id));
        Ok(jobs)
    })
    .await
}

/// Creates a job, starts it on this node and returns its id. Fails as [`store::insert`] does.
pub(crate) async fn create(node: &Arc<SqlNode>, spec: &JobSpec) -> Result<u64> {
    let created = retry_conflicts(node, move || async move {
        let mut txn = store::begin(node).await?;
        let job = store::insert(node, &mut txn, spec).await?;
        txn.commit().await?;
        Ok(job)
    });
    let job = created.await?;
    owner::spawn(node, &job);
    Ok(job.id)
}

/// Pauses, resumes or cancels a job. Does nothing if that has been done already, and fails with
/// 55000 if the job's state does not allow it.
pub(crate) async fn control(node: &Arc<SqlNode>, id: u64, action: JobAction) -> Result<()> {
    let wrong_state = |job: &JobRecord| {
        let message = format!("job {id} is in state \"{}\"", job.state().name());
        SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
    };
    retry_conflicts(node, move || async move {
        let mut txn = store::begin(node).await?;
        let Some(mut job) = store::lock::<JobRecord>(&mut txn, ids::JOBS, id).await? else {
            txn.rollback().await;
            return Err(wrong_state(&find(node, id).await?));
        };
        let (old, claim) = (job.state(), job.claim);
        job.set_state(match (action, old) {
            (JobAction::Pause, JobState::Running) => JobState::Paused,
            (JobAction::Resume, JobState::Paused) => JobState::Running,
            (JobAction::Cancel, JobState::Running | JobState::Paused) => JobState::Canceling,
            (JobAction::Pause, JobState::Paused)
            | (JobAction::Resume, JobState::Running)
            | (JobAction::Cancel, JobState::Canceling) => return Ok(()),
            _ => return Err(wrong_state(&job)),
        });
        // A running job keeps its owner when it is canceled, because only the owner knows when its
        // last write has ended and the cleanup can start.
        if action == JobAction::Pause {
            job.assign(0, now(node));
        } else if old == JobState::Paused {
            job.assign(node.db().node(), now(node));
        }
        store::put(&mut txn, ids::JOBS, id, &job).await?;
        txn.commit().await?;
        if job.claim != claim && job.owner != 0 {
            owner::spawn(node, &job);
        }
        Ok(())
    })
    .await
}

/// Waits until a job has succeeded, or returns its [`JobRecord::outcome`]. If the wait itself fails
/// or is canceled, the job continues.
pub(crate) async fn wait(node: &SqlNode, id: u64, cancel: &CancelToken) -> Result<JobRecord> {
    let interrupted = |error: SqlError| {
        error
            .detail(format!("Job {id} continues."))
            .hint("Use SHOW JOBS to follow it, or CANCEL JOB to stop it.")
    };
    let mut delay = Duration::from_millis(2);
    loop {
        let slept = unless_canceled(cancel, env(node).runtime.sleep(delay)).await;
        slept.map_err(|error| interrupted(error.into()))?;
        let job = find(node, id).await.map_err(interrupted)?;
        if let Some(outcome) = job.outcome() {
            return outcome.map(|()| job);
        }
        delay = (delay * 2).min(MAX_POLL_INTERVAL);
    }
}

/// Returns the environment for jobs. Fails with 25006 on a node that serves a stopped store.
pub(crate) fn job_env(node: &SqlNode) -> Result<&Arc<dyn JobEnv>> {
    node.job_env
        .get()
        .ok_or_else(|| SqlError::new(SqlState::READ_ONLY_TRANSACTION, "this node does not run jobs"))
}

pub(crate) fn env(node: &SqlNode) -> &Env {
    node.db().store().env()
}

/// Returns the wall time in microseconds since the Unix epoch. It never precedes the node's start,
/// so that the scheduler can recognize the heartbeats of an earlier process.
fn now(node: &SqlNode) -> u64 {
    env(node).clock.wall_micros().max(node.started)
}

/// Payloads contain credentials. Encryption keeps them out of the debugging views and tools, which
/// print raw values. It does not protect them from someone who can read the whole store.
fn payload_cipher(node: &SqlNode) -> Cipher {
    Cipher::new(node.secret(), "job payload")
}

impl JobSpec {
    pub(crate) fn new(node: &SqlNode, kind: JobKind, user: &str, payload: &impl Message) -> JobSpec {
        let payload = payload_cipher(node).encrypt(&*env(node).rng, "", payload.encode_to_vec()).into();
        JobSpec { kind: kind.into(), format: FORMAT, user: user.to_owned(), payload, ..JobSpec::default() }
    }

    pub(crate) fn decode_payload<M: Message + Default>(&self, node: &SqlNode) -> Result<M> {
        store::decode(&payload_cipher(node).decrypt("", &self.payload).ok_or_else(store::malformed)?)
    }
}

impl JobRecord {
    /// Returns the result for a client that waits for the job, or `None` while it is in progress.
    /// A paused job gives 55000, a canceled one 57014, and a failed one its own error. A
    /// continuous backup succeeds in this sense with its first backup.
    pub fn outcome(&self) -> Option<Result<()>> {
        let is_archiving = self.spec.kind() == JobKind::ContinuousBackup && self.progress.backup_time != 0;
        let state = match (self.state(), &self.error) {
            (JobState::Running, _) if is_archiving => return Some(Ok(())),
            (JobState::Running | JobState::Canceling | JobState::Failing, _) => return None,
            (JobState::Succeeded, _) => return Some(Ok(())),
            (JobState::Failed, Some(error)) => return Some(Err(error.to_sql_error())),
            (JobState::Canceled, _) => SqlState::QUERY_CANCELED,
            (JobState::Paused | JobState::Failed, _) => SqlState::OBJECT_NOT_IN_STATE,
        };
        Some(Err(SqlError::new(state, format!("job {} was {}", self.id, self.state().name()))))
    }

    /// Changes the state and fences the owner. The scheduler adopts a running job in its next
    /// round.
    pub(crate) fn release(&mut self, node: &SqlNode, state: JobState) {
        self.set_state(state);
        self.assign(0, now(node));
        self.error = None;
    }

    /// Gives the job to `owner` under a new claim, which fences the previous owner.
    fn assign(&mut self, owner: u64, now: u64) {
        (self.owner, self.claim, self.updated) = (owner, self.claim + 1, now);
    }
}

impl JobState {
    /// Returns the name that SHOW JOBS displays.
    pub fn name(self) -> &'static str {
        match self {
            JobState::Running => "running",
            JobState::Paused => "paused",
            JobState::Canceling => "canceling",
            JobState::Failing => "failing",
            JobState::Succeeded => "succeeded",
            JobState::Canceled => "canceled",
            JobState::Failed => "failed",
        }
    }

    pub fn is_finished(self) -> bool {
        matches!(self, JobState::Succeeded | JobState::Canceled | JobState::Failed)
    }
}

impl JobKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            JobKind::Unknown => "unknown",
            JobKind::Backup => "backup",
            JobKind::ContinuousBackup => "continuous backup",
            JobKind::Restore => "restore",
            JobKind::Subscription => "subscription",
            JobKind::RowTtl => "row ttl",
            JobKind::Cron => "cron",
        }
    }
}

impl JobError {
    pub(crate) fn new(error: &SqlError) -> JobError {
        // A trigger can raise a message of any size, and the job's row must remain writable.
        let limited = |text: &str| text[..text.floor_char_boundary(2048)].to_owned();
        JobError {
            sqlstate: error.state().as_str().to_owned(),
            message: limited(error.message()),
            detail: error.fields().detail.as_deref().map(limited),
            hint: error.fields().hint.as_deref().map(limited),
        }
    }

    fn to_sql_error(&self) -> SqlError {
        let state = self.sqlstate.as_bytes().try_into().map_or(SqlState::INTERNAL, SqlState);
        let mut error = SqlError::new(state, self.message.clone());
        error.fields_mut().detail.clone_from(&self.detail);
        error.fields_mut().hint.clone_from(&self.hint);
        error
    }
}
