//! The stored archive: a log of records, each with all commits of one scope in an interval of time.
//!
//! The record `log/SCOPE/START-AFTER-UPTO-RANDOM` covers the timestamps in `(AFTER, UPTO]`, and
//! refers to objects named `changes/SCOPE/T-RANDOM`, which have nothing after T. Its job has
//! archived everything since `START`, so a reader can tell a lost record from a time without a job.
//!
//! Two owners of a job may write overlapping records. Both are correct, because the history up to a
//! resolved timestamp never changes. Writers therefore need no fencing, and a reader follows any
//! chain of records without a hole (invariant `archive-without-holes`).

use std::collections::VecDeque;

use cairn_kv::Timestamp;
use cairn_kv::env::BoxFuture;
use prost::Message;

use super::take_change;
use crate::backup::pipeline::Pipeline;
use crate::backup::repository::{MISSING_OBJECT, Repository};
use crate::backup::{entries, format_time};
use crate::proto::{ArchiveCheckpoint, ArchiveRecord, BackupManifest, ObjectRef};
use crate::{Result, SqlError, SqlState};

const LOG: &str = "log";
const CHANGES: &str = "changes";

/// A listing of the archive records in a repository.
pub struct Archive {
    repository: Repository,
    /// In the order of their names.
    records: Vec<RecordName>,
}

#[derive(Clone)]
struct RecordName {
    name: String,
    scope: u64,
    start: u64,
    after: u64,
    upto: u64,
}

/// Reads a chain of records in order, several at a time.
pub(super) struct RecordReader {
    repository: Repository,
    pending: VecDeque<RecordName>,
    /// Everything up to this timestamp is in the backup or has been returned.
    covered: u64,
    pipeline: Pipeline<ArchiveRecord>,
}

impl Repository {
    /// Lists the archive, which is empty without a continuous backup.
    pub fn archive(&self) -> BoxFuture<'_, Result<Archive>> {
        Box::pin(async move {
            let records = self.list(LOG).await?.into_iter().filter_map(RecordName::parse).collect();
            Ok(Archive { repository: self.clone(), records })
        })
    }

    /// Returns a unique name for an object that has nothing after `upto`.
    pub(super) fn new_change_object_name(&self, scope: u64, upto: Timestamp) -> String {
        format!("{CHANGES}/{scope:016x}/{:016x}-{:016x}", upto.0, self.rng.next_u64())
    }

    /// Writes a record, after all objects that it refers to.
    pub(super) async fn write_record(&self, scope: u64, start: u64, record: &ArchiveRecord) -> Result<()> {
        let (after, upto, random) = (record.after, record.upto, self.rng.next_u64());
        let name = format!("{LOG}/{scope:016x}/{start:016x}-{after:016x}-{upto:016x}-{random:016x}");
        self.write(name, record.encode_to_vec()).await.map(drop)
    }

    /// Deletes the archive before `oldest`, the oldest backup of its scope.
    pub(in crate::backup) async fn expire_archive(&self, oldest: &BackupManifest) -> Result<()> {
        let scope = self.scope_id(oldest.database.as_deref());
        let mut records = self.archive().await?.records;
        records.retain(|record| record.scope == scope && record.upto <= oldest.timestamp);
        self.delete(records.into_iter().map(|record| record.name).collect()).await?;
        let mut objects = self.list(&format!("{CHANGES}/{scope:016x}")).await?;
        objects.retain(|name| ends_by(name, oldest.timestamp));
        self.delete(objects.into_iter().collect()).await
    }
}

impl Archive {
    /// Returns the latest timestamp to which the archive extends `backup`, if it does.
    pub fn restorable_until(&self, backup: &BackupManifest) -> Option<Timestamp> {
        let extend =
            |end: u64, record: &RecordName| if record.start <= end { end.max(record.upto) } else { end };
        let end = self.records_of(backup.database.as_deref()).fold(backup.timestamp, extend);
        (end > backup.timestamp).then_some(Timestamp(end))
    }

    /// Reads and checks the archive from `backup` to its end, or to `next`, the following backup of
    /// the same scope. Fails with XX001 or 58P01 at the first damaged or missing object.
    pub fn verify<'a>(
        &'a self,
        backup: &'a BackupManifest,
        next: Option<&'a BackupManifest>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Some(Timestamp(end)) = self.restorable_until(backup) else { return Ok(()) };
            let mut records = self.read(backup, next.map_or(end, |next| end.min(next.timestamp))).await?;
            let mut pipeline = Pipeline::new(&self.repository.runtime);
            while let Some(record) = records.next_record().await? {
                if !pipeline.has_room() {
                    pipeline.take().await?;
                }
                pipeline.start(verify_record(self.repository.clone(), record));
            }
            while pipeline.take().await?.is_some() {}
            Ok(())
        })
    }

    /// Returns the end of the newest record of a scope.
    pub(in crate::backup) fn end_of(&self, database: Option<&str>) -> Option<Timestamp> {
        self.records_of(database).map(|record| Timestamp(record.upto)).max()
    }

    /// Fails with 55000 if the job has written a record that `checkpoint` does not announce.
    pub(super) fn check_not_ahead_of(&self, checkpoint: &ArchiveCheckpoint) -> Result<()> {
        let mut own = self.records.iter().filter(|record| record.start == checkpoint.start);
        let is_ahead = match checkpoint.announced {
            Some(announced) => own.any(|record| record.upto > announced),
            // The checkpoint predates cluster version 3. Every record starts at a checkpoint.
            None => own.any(|record| record.after > checkpoint.archived),
        };
        if is_ahead {
            let message =
                format!("the archive in \"{}\" is ahead of this cluster", self.repository.location());
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
                .hint("If the cluster was started from a copy of its store, back it up to a new URL."));
        }
        Ok(())
    }

    /// Starts reading the records from `backup` to `upto`. Fails with 58P01 if there is a hole.
    pub(super) async fn read(&self, backup: &BackupManifest, upto: u64) -> Result<RecordReader> {
        let pending = match self.find_chain(backup, upto) {
            // A listing is not atomic: it can have a new record but not the one before.
            Err(_) => self.repository.archive().await?.find_chain(backup, upto)?,
            Ok(chain) => chain,
        };
        let repository = self.repository.clone();
        Ok(RecordReader {
            pipeline: Pipeline::new(&repository.runtime),
            repository,
            pending,
            covered: backup.timestamp,
        })
    }

    fn find_chain(&self, backup: &BackupManifest, upto: u64) -> Result<VecDeque<RecordName>> {
        let (mut chain, mut end) = (VecDeque::new(), backup.timestamp);
        for record in self.records_of(backup.database.as_deref()) {
            if end < upto && record.after <= end && end < record.upto {
                chain.push_back(record.clone());
                end = record.upto;
            }
        }
        if end < upto {
            let (location, time) = (self.repository.location(), format_time(Timestamp(end).micros()));
            let message = format!("the archive record after {time} is missing from \"{location}\"");
            return Err(SqlError::new(MISSING_OBJECT, message).hint("A restore up to that time is possible."));
        }
        Ok(chain)
    }

    fn records_of(&self, database: Option<&str>) -> impl Iterator<Item = &RecordName> {
        let scope = self.repository.scope_id(database);
        self.records.iter().filter(move |record| record.scope == scope)
    }
}

impl RecordReader {
    pub(super) async fn next_record(&mut self) -> Result<Option<ArchiveRecord>> {
        while self.pipeline.has_room()
            && let Some(RecordName { name, after, upto, .. }) = self.pending.pop_front()
        {
            let (repository, object) = (self.repository.clone(), ObjectRef { name, ..ObjectRef::default() });
            self.pipeline.start(async move {
                let record: ArchiveRecord = repository.read_message(&object).await?;
                if (record.after, record.upto) != (after, upto) {
                    return Err(repository.damaged(&object.name, "it belongs to another time"));
                }
                Ok(record)
            });
        }
        let Some(mut record) = self.pipeline.take().await? else { return Ok(None) };
        // The objects of the first record may have expired as far as they precede the backup.
        record.catalog.retain(|change| change.timestamp > self.covered);
        record.files.retain(|file| !ends_by(&file.object.name, self.covered));
        self.covered = record.upto;
        Ok(Some(record))
    }
}

impl RecordName {
    /// Returns `None` for a foreign object.
    fn parse(name: String) -> Option<RecordName> {
        let [scope, start, after, upto, _] = numbers_in(&name)?;
        Some(RecordName { name, scope, start, after, upto })
    }
}

/// Returns whether a change object has nothing after `timestamp`.
fn ends_by(name: &str, timestamp: u64) -> bool {
    numbers_in(name).is_some_and(|[_, upto, _]| upto <= timestamp)
}

fn numbers_in<const N: usize>(name: &str) -> Option<[u64; N]> {
    let numbers = name.split(['/', '-']).skip(1).map(|digits| u64::from_str_radix(digits, 16).ok());
    numbers.collect::<Option<Vec<u64>>>()?.try_into().ok()
}

async fn verify_record(repository: Repository, record: ArchiveRecord) -> Result<()> {
    for change in &record.catalog {
        for segment in &change.written.segments {
            entries::for_each(&repository.read_segment(segment).await?, segment.span(), |_, _| Ok(()))?;
        }
    }
    for file in &record.files {
        let changes = repository.read(&file.object).await?;
        let mut rest = &changes[..];
        while take_change(&mut rest)?.is_some() {}
    }
    Ok(())
}
