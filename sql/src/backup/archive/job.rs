//! The job of a continuous backup. Every second it reads the change feed up to a resolved
//! timestamp, writes an archive record, and then moves its checkpoint and its history pin.
//!
//! The export of an interval is slow if it needs a catch-up scan or has a large new index. Later
//! intervals are exported meanwhile, or their changes would leave the buffers and need scans too.
//!
//! The job also starts ordinary backup jobs, which run beside it: one at the beginning, and later
//! ones that limit how much of the archive a restore must replay and let old records expire.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::Timestamp;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::store::system_key;
use cairn_sql_parser::ast::JobAction;
use cairn_sql_types::Oid;
use cairn_txn::cluster_version::ARCHIVE_COMPACTION;
use cairn_txn::{CancelToken, history_pin, unless_canceled};

use super::catalog::{CatalogTracker, read_commits};
use super::compaction::{compact, period_of};
use super::interval::Exporter;
use crate::backup::pipeline::Pipeline;
use crate::backup::snapshot::Snapshot;
use crate::backup::{backup_spec, open_job_repository};
use crate::jobs::owner::{self, Claim, JobHandler};
use crate::jobs::{self, JobState, env, store};
use crate::proto::{ArchiveCheckpoint, ArchiveRecord, BackupPayload, JobProgress, JobRecord, Segment};
use crate::{Result, SqlError, SqlState};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Exceeds the lag of a resolved timestamp, so that only the first interval can precede the start
/// of the buffering.
const FIRST_POLL_DELAY: Duration = Duration::from_millis(300);

/// Minimum interval of a record without any change.
const IDLE_RECORD_MICROS: u64 = 2_500_000;

/// At this lag, a shorter record without changes is written too, because the next interval is late.
const MAX_IDLE_LAG_MICROS: u64 = 3_500_000;

/// Maximum length of an interval, whose catalog changes must fit in memory.
const MAX_INTERVAL_MICROS: u64 = 3_600_000_000;

/// Maximum number of intervals that are exported at the same time.
const MAX_EXPORTS: usize = 4;

/// A longer interval may need a scan. It waits for all other exports, so that scans cannot keep
/// the short intervals that follow from starting.
const MAX_CONCURRENT_INTERVAL_MICROS: u64 = 5_000_000;

/// Limits of the time between two backups, which otherwise equals the retention period.
const MIN_BACKUP_INTERVAL_MICROS: u64 = 60_000_000;
const MAX_BACKUP_INTERVAL_MICROS: u64 = 86_400_000_000;

/// Delay after a failed backup.
const BACKUP_RETRY_MICROS: u64 = 600_000_000;

/// A backup starts early after this many changes, or as many as the last one had rows if that is
/// more. Its cost per change therefore does not grow with the database.
const MIN_CHANGES_PER_BACKUP: u64 = 10_000_000;

pub struct ArchiveJob;

impl JobHandler for ArchiveJob {
    fn resume<'a>(&self, claim: &'a Claim, job: &'a JobRecord) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let mut archiver = Archiver::open(claim, job).await?;
            let outcome = archiver.run().await;
            archiver.exporter.stop.cancel();
            outcome
        })
    }

    fn clean_up<'a>(&self, claim: &'a Claim, job: &'a JobRecord) -> BoxFuture<'a, Result<Vec<Oid>>> {
        Box::pin(async move {
            let backup = store::decode::<ArchiveCheckpoint>(&job.checkpoint)?.backup_job;
            if backup != 0
                && job.state() == JobState::Canceling
                && let Err(error) = jobs::control(&claim.node, backup, JobAction::Cancel).await
            {
                tracing::debug!(job = backup, %error, "did not cancel the backup of a continuous backup");
            }
            Ok(Vec::new())
        })
    }
}

/// One attempt to run the job.
struct Archiver<'a> {
    claim: &'a Claim,
    user: &'a str,
    payload: BackupPayload,
    /// Each running export has a reference.
    exporter: Arc<Exporter>,
    catalog: CatalogTracker,
    checkpoint: ArchiveCheckpoint,
    progress: JobProgress,
    /// The end of the intervals since the checkpoint that had no changes and have no record yet.
    idle_until: Option<u64>,
    /// The running compaction, if any.
    compaction: Pipeline<()>,
    /// The periods of the last compaction that was started.
    compacted: std::ops::Range<u64>,
}

impl<'a> Archiver<'a> {
    async fn open(claim: &'a Claim, job: &'a JobRecord) -> Result<Archiver<'a>> {
        let node = &claim.node;
        let payload: BackupPayload = job.spec.decode_payload(node)?;
        let mut checkpoint: ArchiveCheckpoint = store::decode(&job.checkpoint)?;
        node.db().buffer_changes().await;
        if checkpoint.start == 0 {
            // The snapshot contains the job's pin, which therefore protects it.
            checkpoint.start = Snapshot::acquire_timestamp(node).await?;
            (checkpoint.archived, checkpoint.announced) = (checkpoint.start, Some(checkpoint.start));
        }
        let repository = open_job_repository(node, &payload.repository).await?;
        // The node may have started from an old copy of its store, which lacks archived commits.
        if Timestamp(checkpoint.archived).micros() < node.started {
            repository.archive().await?.check_not_ahead_of(&checkpoint)?;
        }
        let database = payload.database.as_deref();
        let catalog = CatalogTracker::open(node, Timestamp(checkpoint.archived), database).await?;
        let (db, scope) = (node.db().clone(), repository.scope_id(database));
        let exporter = Arc::new(Exporter { db, repository, scope, stop: CancelToken::default() });
        Ok(Archiver {
            claim,
            user: &job.spec.user,
            payload,
            exporter,
            catalog,
            compaction: Pipeline::new(&env(node).runtime),
            compacted: 0..period_of(checkpoint.archived),
            checkpoint,
            progress: job.progress,
            idle_until: None,
        })
    }

    /// Archives until the job is stopped or fails.
    async fn run(&mut self) -> Result<()> {
        let (node, mut after) = (&self.claim.node, Timestamp(self.checkpoint.archived));
        let runtime = &env(node).runtime;
        let (mut exports, mut next_poll) = (Pipeline::new(runtime), runtime.sleep(FIRST_POLL_DELAY));
        loop {
            self.start_backup_if_due().await?;
            self.compact_if_due().await;
            self.write_records(&mut exports, next_poll).await?;
            next_poll = runtime.sleep(POLL_INTERVAL);
            self.claim.check()?;
            match self.catalog.check_database() {
                Ok(()) => {}
                Err(error) if exports.is_empty() => return Err(error),
                Err(_) => continue,
            }
            let upto = node.db().next_resolved_timestamp().await?.min(after.add_micros(MAX_INTERVAL_MICROS));
            let max_running =
                if upto > after.add_micros(MAX_CONCURRENT_INTERVAL_MICROS) { 1 } else { MAX_EXPORTS };
            let running = Arc::strong_count(&self.exporter) - 1;
            if upto > after && running < max_running {
                // As a task, the read goes on while a record is written.
                let mut reading = Pipeline::new(runtime);
                reading.start(read_commits(self.exporter.db.clone(), self.claim.stop.clone(), after, upto));
                let commits = self.write_records(&mut exports, Box::pin(reading.take())).await??;
                let commits = commits.expect("the read was started");
                let interval = self.catalog.advance(commits, after, upto).await?;
                after = interval.upto;
                exports.start(self.exporter.clone().export(interval));
            }
        }
    }

    /// Writes the records of the finished exports, in order, until `task` ends. Returns its output.
    async fn write_records<T>(
        &mut self,
        exports: &mut Pipeline<ArchiveRecord>,
        mut task: impl Future<Output = T> + Unpin,
    ) -> Result<T> {
        let environment = env(&self.claim.node);
        loop {
            let due = Timestamp(self.checkpoint.archived).micros() + MAX_IDLE_LAG_MICROS;
            let delay = Duration::from_micros(due.saturating_sub(environment.clock.wall_micros()));
            let (finished, is_late) = tokio::select! {
                biased;
                finished = exports.take(), if !exports.is_empty() => (finished?, false),
                output = &mut task => return Ok(output),
                () = environment.runtime.sleep(delay), if self.idle_until.is_some() => {
                    (self.idle_until.map(|upto| ArchiveRecord { upto, ..ArchiveRecord::default() }), true)
                }
            };
            // Any intervals since the checkpoint were empty.
            let mut record =
                ArchiveRecord { after: self.checkpoint.archived, ..finished.expect("there is an interval") };
            while exports.is_ready()
                && let Some(next) = exports.take().await?
            {
                record.upto = next.upto;
                record.catalog.extend(next.catalog);
                record.files.extend(next.files);
            }
            let can_wait = !is_late
                && record.catalog.is_empty()
                && record.files.is_empty()
                && self.progress.backup_time != 0
                && self.catalog.check_database().is_ok()
                && record.upto < Timestamp(record.after).add_micros(IDLE_RECORD_MICROS).0;
            self.idle_until = can_wait.then_some(record.upto);
            if can_wait {
                continue;
            }
            // A store that has this commit also has those in the record. Without it, a copy of the
            // store that lacks them would look like a crash before the checkpoint.
            self.checkpoint.announced = self.checkpoint.announced.max(Some(record.upto));
            self.claim.save(&self.checkpoint, self.progress).await?;
            self.exporter
                .repository
                .write_record((self.exporter.scope, self.checkpoint.start), &record, false)
                .await?;
            (self.checkpoint.archived, self.progress.archived_time) =
                (record.upto, Timestamp(record.upto).micros());
            let segments = record.catalog.iter().flat_map(|change| &change.written.segments);
            self.progress.bytes += segments.map(Segment::bytes).sum::<u64>();
            for file in &record.files {
                self.progress.bytes += file.object.size;
                self.checkpoint.changes_since_backup += file.count;
            }
            self.check_backup().await?;
            self.save().await?;
        }
    }

    async fn save(&self) -> Result<()> {
        store::retry_conflicts(&self.claim.node, move || async move {
            let mut txn = store::begin(&self.claim.node).await?;
            self.claim.save_in(&mut txn, &self.checkpoint, self.progress).await?;
            let pin = system_key(ids::HISTORY_PINS, self.claim.job);
            history_pin::advance(&mut txn, pin, Timestamp(self.checkpoint.archived)).await?;
            txn.commit().await?;
            Ok(())
        })
        .await
    }

    /// Starts a compaction whenever a period has ended. The next one repeats it if it fails.
    async fn compact_if_due(&mut self) {
        if self.compaction.is_ready() {
            match self.compaction.take().await {
                Ok(_) => self.compacted.start = self.compacted.end,
                Err(error) => tracing::warn!(job = self.claim.job, %error, "could not compact the archive"),
            }
        }
        let current = period_of(self.checkpoint.archived);
        if self.compaction.is_empty()
            && current > self.compacted.end
            && self.exporter.db.cluster_version() >= ARCHIVE_COMPACTION
        {
            self.compacted.end = current;
            let (repository, stop) = (self.exporter.repository.clone(), self.exporter.stop.clone());
            let (scope, periods) = (self.exporter.scope, self.compacted.clone());
            self.compaction
                .start(async move { unless_canceled(&stop, compact(&repository, scope, periods)).await? });
        }
    }

    /// Starts a backup job if one is due. It stays due while another backup uses the repository.
    async fn start_backup_if_due(&mut self) -> Result<()> {
        let (node, checkpoint) = (&self.claim.node, &mut self.checkpoint);
        let is_due = self.progress.archived_time >= checkpoint.next_backup_time
            || checkpoint.changes_since_backup >= self.progress.rows.max(MIN_CHANGES_PER_BACKUP);
        if checkpoint.backup_job != 0 || !is_due {
            return Ok(());
        }
        let spec = backup_spec(node, self.user, &self.exporter.repository, &self.payload);
        let mut txn = store::begin(node).await?;
        let job = match store::insert(node, &mut txn, &spec).await {
            Err(error) if error.state() == SqlState::OBJECT_IN_USE => return Ok(()),
            inserted => inserted?,
        };
        (checkpoint.backup_job, checkpoint.changes_since_backup) = (job.id, 0);
        self.claim.save_in(&mut txn, &*checkpoint, self.progress).await?;
        txn.commit().await?;
        owner::spawn(node, &job);
        Ok(())
    }

    /// Notes the end of the backup job. Fails with 55000 if the first one does not succeed.
    async fn check_backup(&mut self) -> Result<()> {
        let (id, is_first) = (self.checkpoint.backup_job, self.progress.backup_time == 0);
        if id == 0 {
            return Ok(());
        }
        let outcome = match jobs::find(&self.claim.node, id).await {
            Ok(job) if !job.state().is_finished() => {
                self.progress.fraction = self.progress.fraction.max(job.progress.fraction);
                return Ok(());
            }
            Ok(job) => job.outcome().expect("the job has finished").map(|()| job.progress),
            // The job has already left the history.
            Err(error) if error.state() == SqlState::UNDEFINED_OBJECT => Err(error),
            Err(error) => return Err(error),
        };
        let delay_micros = match outcome {
            Ok(backup) => {
                let JobProgress { bytes, archived_time, .. } = self.progress;
                self.progress = JobProgress { bytes: bytes + backup.bytes, archived_time, ..backup };
                let retention_micros = self.payload.retention_micros.unwrap_or(u64::MAX);
                retention_micros.clamp(MIN_BACKUP_INTERVAL_MICROS, MAX_BACKUP_INTERVAL_MICROS)
            }
            Err(error) if is_first => {
                let message = format!("the first backup did not succeed: {}", error.message());
                return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
            }
            Err(_) => BACKUP_RETRY_MICROS,
        };
        self.checkpoint.backup_job = 0;
        self.checkpoint.next_backup_time = self.progress.archived_time + delay_micros;
        Ok(())
    }
}
