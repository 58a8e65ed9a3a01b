//! The stored archive: a log of records, each with all commits of one scope in an interval of time.
//!
//! The record `log/SCOPE/START-AFTER-UPTO-RANDOM` covers the timestamps in `(AFTER, UPTO]`, and
//! refers to objects named `changes/SCOPE/T-RANDOM`, which have nothing after T. Its job has
//! archived everything since `START`, so a reader can tell a lost record from a time without a job.
//! In a [merged record](super::compaction), the upper 32 bits of `RANDOM` are zero.
//!
//! Two owners of a job may write overlapping records. Both are correct, because the history up to a
//! resolved timestamp never changes. Writers therefore need no fencing, and a reader follows any
//! chain of records without a hole (invariant `archive-without-holes`).

use std::collections::VecDeque;

use cairn_kv::env::BoxFuture;
use cairn_kv::{Timestamp, boxed};
use prost::Message;

use super::take_change;
use crate::backup::pipeline::Pipeline;
use crate::backup::repository::{MISSING_OBJECT, Repository};
use crate::backup::{entries, format_time};
use crate::proto::{ArchiveCheckpoint, ArchiveRecord, BackupManifest, ObjectRef};
use crate::{Result, SqlError, SqlState};

const LOG: &str = "log";
const CHANGES: &str = "changes";

/// How often in a row a reader lists the archive again because compaction may have replaced an
/// object.
pub(super) const MAX_RELISTINGS: usize = 2;

/// A listing of the archive records in a repository.
pub struct Archive {
    repository: Repository,
    /// In the order of their names.
    records: Vec<RecordName>,
}

#[derive(Clone)]
pub(super) struct RecordName {
    pub name: String,
    pub scope: u64,
    pub start: u64,
    pub after: u64,
    pub upto: u64,
    pub is_merged: bool,
}

/// Reads a chain of records in order, several at a time.
pub(super) struct RecordReader {
    repository: Repository,
    pending: VecDeque<RecordName>,
    /// The scope and the end of the chain.
    target: (u64, u64),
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
    pub(super) async fn write_record(
        &self,
        (scope, start): (u64, u64),
        record: &ArchiveRecord,
        is_merged: bool,
    ) -> Result<()> {
        let (after, upto, random) = (record.after, record.upto, self.rng.next_u64());
        let random = if is_merged { random >> 32 } else { random | (1 << 63) };
        let name = format!("{LOG}/{scope:016x}/{start:016x}-{after:016x}-{upto:016x}-{random:016x}");
        self.write(name, record.encode_to_vec()).await.map(drop)
    }

    /// Starts reading the records of `scope` in `(after, upto]`. Fails with 58P01 if there is a
    /// hole.
    #[boxed]
    pub(super) async fn read_archive(&self, scope: u64, after: u64, upto: u64) -> Result<RecordReader> {
        let mut chain = find_chain(self, &self.archive().await?.into_records(scope), after, upto);
        if chain.is_err() {
            // A listing is not atomic: it can have a new record but not the one before.
            chain = find_chain(self, &self.archive().await?.into_records(scope), after, upto);
        }
        Ok(RecordReader::new(self, chain?, after))
    }

    /// Deletes the archive before `oldest`, the oldest backup of its scope.
    pub(in crate::backup) async fn expire_archive(&self, oldest: &BackupManifest) -> Result<()> {
        let scope = self.scope_id(oldest.database.as_deref());
        let mut records = self.archive().await?.into_records(scope);
        records.retain(|record| record.upto <= oldest.timestamp);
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
            let scope = self.repository.scope_id(backup.database.as_deref());
            let (upto, mut relistings) = (next.map_or(end, |next| end.min(next.timestamp)), 0);
            loop {
                let records = self.repository.read_archive(scope, backup.timestamp, upto).await?;
                match verify_records(records).await {
                    Err(error) if error.state() == MISSING_OBJECT && relistings < MAX_RELISTINGS => {
                        relistings += 1
                    }
                    outcome => return outcome,
                }
            }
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

    /// Returns the records of a scope, in the order of their names.
    pub(super) fn into_records(self, scope: u64) -> Vec<RecordName> {
        self.records.into_iter().filter(|record| record.scope == scope).collect()
    }

    fn records_of(&self, database: Option<&str>) -> impl Iterator<Item = &RecordName> {
        let scope = self.repository.scope_id(database);
        self.records.iter().filter(move |record| record.scope == scope)
    }
}

impl RecordReader {
    /// Creates a reader for what `chain` has after the timestamp `covered`.
    pub(super) fn new(repository: &Repository, chain: VecDeque<RecordName>, covered: u64) -> RecordReader {
        let target = chain.back().map_or((0, covered), |last| (last.scope, last.upto));
        let (repository, pipeline) = (repository.clone(), Pipeline::new(&repository.runtime));
        RecordReader { repository, pending: chain, target, covered, pipeline }
    }

    /// Returns the next record, or the rest of the merged record that has replaced it.
    pub(super) async fn next_record(&mut self) -> Result<Option<ArchiveRecord>> {
        for _ in 0..MAX_RELISTINGS {
            match self.next_listed().await {
                Err(error) if error.state() == MISSING_OBJECT => {}
                outcome => return outcome,
            }
            let relisted = self.repository.read_archive(self.target.0, self.covered, self.target.1).await?;
            *self = relisted;
        }
        self.next_listed().await
    }

    /// Returns the next record of the chain. Fails with 58P01 if it has been deleted.
    pub(super) async fn next_listed(&mut self) -> Result<Option<ArchiveRecord>> {
        while self.pipeline.has_room()
            && let Some(name) = self.pending.pop_front()
        {
            let repository = self.repository.clone();
            self.pipeline.start(async move { name.read(&repository).await });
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
        let [scope, start, after, upto, random] = numbers_in(&name)?;
        Some(RecordName { name, scope, start, after, upto, is_merged: random >> 32 == 0 })
    }

    pub(super) async fn read(&self, repository: &Repository) -> Result<ArchiveRecord> {
        let object = ObjectRef { name: self.name.clone(), ..ObjectRef::default() };
        let record: ArchiveRecord = repository.read_message(&object).await?;
        if (record.after, record.upto) != (self.after, self.upto) {
            return Err(repository.damaged(&self.name, "it belongs to another time"));
        }
        Ok(record)
    }
}

/// Chooses the fewest `records` that cover `(after, upto]`. They must be in the order of their
/// names. Fails with 58P01 if there is a hole.
pub(super) fn find_chain(
    repository: &Repository,
    records: &[RecordName],
    after: u64,
    upto: u64,
) -> Result<VecDeque<RecordName>> {
    let (mut chain, mut end) = (VecDeque::new(), after);
    for job in records.chunk_by(|a, b| a.start == b.start) {
        let mut rest = job;
        while end < upto {
            let (begun, later) = rest.split_at(rest.partition_point(|record| record.after <= end));
            let longest = begun.iter().max_by_key(|record| (record.upto, record.is_merged));
            let Some(record) = longest.filter(|record| record.upto > end) else { break };
            chain.push_back(record.clone());
            (rest, end) = (later, record.upto);
        }
    }
    if end < upto {
        let (location, time) = (repository.location(), format_time(Timestamp(end).micros()));
        let message = format!("the archive record after {time} is missing from \"{location}\"");
        return Err(SqlError::new(MISSING_OBJECT, message).hint("A restore up to that time is possible."));
    }
    Ok(chain)
}

/// Returns whether a change object has nothing after `timestamp`.
fn ends_by(name: &str, timestamp: u64) -> bool {
    numbers_in(name).is_some_and(|[_, upto, _]| upto <= timestamp)
}

fn numbers_in<const N: usize>(name: &str) -> Option<[u64; N]> {
    let numbers = name.split(['/', '-']).skip(1).map(|digits| u64::from_str_radix(digits, 16).ok());
    numbers.collect::<Option<Vec<u64>>>()?.try_into().ok()
}

async fn verify_records(mut records: RecordReader) -> Result<()> {
    let mut pipeline = Pipeline::new(&records.repository.runtime);
    while let Some(record) = records.next_record().await? {
        if !pipeline.has_room() {
            pipeline.take().await?;
        }
        pipeline.start(verify_record(records.repository.clone(), record));
    }
    while pipeline.take().await?.is_some() {}
    Ok(())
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
