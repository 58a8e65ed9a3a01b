//! The backup job: exports a snapshot as segments, and writes the manifest last (invariant
//! `manifest-last`).
//!
//! An incremental backup cuts its segments where the previous backup did. It skips or patches those
//! whose changes the cluster can list ([`super::incremental`]), and reads the others. It refers to
//! the old objects of such a segment if its digest is unchanged, and otherwise writes a delta
//! against the segment's base, or a new base if the delta would be large.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_kv::{Timestamp, boxed, tunable};
use cairn_sql_catalog::counter::{self, counters};
use cairn_sql_catalog::rowenc::{ids, size};
use cairn_sql_types::Oid;
use cairn_txn::cluster_version::CHANGE_SUMMARIES;
use prost::Message;

use super::incremental::ChangedKeys;
use super::manifest::{DATA, data_directory, entries_digest};
use super::pipeline::{Pipeline, compute};
use super::repository::{Repository, is_damage};
use super::snapshot::Snapshot;
use super::throttle::Throttle;
use super::{entries, open_job_repository, set_backup_metric};
use crate::Result;
use crate::jobs::owner::{CheckpointTimer, Claim, JobHandler};
use crate::jobs::store;
use crate::proto::{
    BackupCheckpoint, BackupContents, BackupManifest, BackupPayload, JobProgress, JobRecord, Segment,
    SegmentList,
};

/// Size of a new segment before compression. An existing one is divided at twice this size.
pub(super) const SEGMENT_BYTES: usize = 1_500_000;

/// A segment gets a new base once its delta exceeds its size divided by this.
pub(super) const DELTA_RATIO: usize = 3;

pub struct BackupJob;

impl JobHandler for BackupJob {
    fn resume<'a>(&self, claim: &'a Claim, job: &'a JobRecord) -> BoxFuture<'a, Result<()>> {
        resume(claim, job)
    }

    fn clean_up<'a>(&self, claim: &'a Claim, job: &'a JobRecord) -> BoxFuture<'a, Result<Vec<Oid>>> {
        Box::pin(async move {
            // Unreachable storage must not keep the job, and with it the history pin, alive.
            if let Err(error) = delete_partial_backup(claim, job).await {
                tracing::warn!(job = job.id, %error, "could not delete the objects of an unfinished backup");
            }
            Ok(Vec::new())
        })
    }
}

#[boxed]
async fn resume(claim: &Claim, job: &JobRecord) -> Result<()> {
    let node = &claim.node;
    let payload: BackupPayload = job.spec.decode_payload(node)?;
    let mut checkpoint: BackupCheckpoint = store::decode(&job.checkpoint)?;
    let mut progress = job.progress;
    if checkpoint.timestamp == 0 {
        if node.db().cluster_version() >= CHANGE_SUMMARIES {
            node.db().summarize_changes().await;
        }
        // The snapshot contains the job's pin, which therefore protects it.
        checkpoint.timestamp = Snapshot::acquire_timestamp(node).await?;
        progress.backup_time = Timestamp(checkpoint.timestamp).micros();
        claim.save(&checkpoint, progress).await?;
    }
    let repository = open_job_repository(node, &payload.repository).await?;
    let manifest = match checkpoint.manifest.take() {
        Some(manifest) => manifest,
        None => {
            let snapshot = Snapshot::open(node, checkpoint.timestamp, payload.database.as_deref()).await?;
            let mut export = Export { claim, repository: &repository, snapshot, checkpoint, progress };
            export.run(&payload).await?
        }
    };
    (progress.rows, progress.bytes) = (manifest.rows, manifest.new_bytes);
    let (needed, present) = (repository.objects_of(&manifest).await?, repository.list(DATA).await?);
    if let Some(name) = needed.difference(&present).next() {
        return Err(repository.missing(name));
    }
    repository.write_manifest(&manifest).await?;

    // Segment lists, and the uploads of interrupted attempts, are no longer needed.
    let directory = data_directory(manifest.timestamp);
    let unused = present.difference(&needed).filter(|name| name.starts_with(&directory)).cloned().collect();
    let mut warnings = Vec::new();
    if let Err(error) = repository.delete(unused).await {
        warnings.push(format!("temporary objects were not deleted: {}", error.message()));
    }
    if let Some(retention_micros) = payload.retention_micros {
        let others: Vec<JobRecord> = store::scan(&mut store::begin(node).await?, ids::JOBS).await?;
        if let Some(reader) =
            others.iter().find(|other| other.id != job.id && other.spec.resource == job.spec.resource)
        {
            warnings.push(format!("old backups were not deleted, because job {} may need them", reader.id));
        } else if let Err(error) = repository.expire(&manifest, retention_micros).await {
            warnings.push(format!("old backups were not deleted: {}", error.message()));
        }
    }
    let mut txn = store::begin(node).await?;
    claim.succeed(&mut txn, progress, warnings).await?;
    counter::advance(&mut txn, counters::LAST_BACKUP, manifest.micros(), 0).await?;
    // The manifest exists, so the metric is true whatever happens to the commit.
    set_backup_metric(node, manifest.micros());
    txn.commit().await?;
    tracing::info!(
        job = job.id,
        description = job.spec.description,
        bytes = progress.bytes,
        "finished a backup"
    );
    Ok(())
}

async fn delete_partial_backup(claim: &Claim, job: &JobRecord) -> Result<()> {
    let checkpoint: BackupCheckpoint = store::decode(&job.checkpoint)?;
    // Once the checkpoint has the manifest, a write of it may be in flight, and the data must stay.
    if checkpoint.timestamp == 0 || checkpoint.manifest.is_some() {
        return Ok(());
    }
    let payload: BackupPayload = job.spec.decode_payload(&claim.node)?;
    let repository = open_job_repository(&claim.node, &payload.repository).await?;
    let written = repository.list(&data_directory(checkpoint.timestamp)).await?;
    repository.delete(written.into_iter().collect()).await
}

#[derive(Default)]
struct PreviousBackup {
    /// The reusable segments, by index and start key.
    segments: BTreeMap<(Oid, Bytes), Segment>,
    changed: Option<ChangedKeys>,
}

/// One attempt to write the objects of a backup.
struct Export<'a> {
    claim: &'a Claim,
    repository: &'a Repository,
    snapshot: Snapshot,
    checkpoint: BackupCheckpoint,
    progress: JobProgress,
}

impl Export<'_> {
    /// Writes all objects except the manifest. Returns the manifest after it has been committed in
    /// the checkpoint, so that every owner of the job writes the same one.
    async fn run(&mut self, payload: &BackupPayload) -> Result<BackupManifest> {
        let mut contents = self.snapshot.read_contents().await?;
        let previous = match self.read_previous(payload).await {
            Err(error) if is_damage(&error) => {
                tracing::warn!(job = self.claim.job, %error, "the previous backup is unreadable; taking a full one");
                PreviousBackup::default()
            }
            previous => previous?,
        };
        let mut segments = self.read_exported().await?;
        let mut pipeline = Pipeline::new(&self.repository.runtime);
        let exported = self.export_segments(&mut pipeline, &previous, &mut segments).await;
        // No upload may outlast the cleanup of a canceled job.
        pipeline.drain().await;
        exported?;
        // Otherwise a table that is used as a queue would accumulate empty segments.
        segments.dedup_by(|next, kept| {
            let merges = next.index == kept.index && next.base.is_none() && kept.base.is_none();
            if merges {
                kept.end = next.end.clone();
            }
            merges
        });
        contents.segments = segments;
        self.snapshot.indexes.keys().try_for_each(|index| contents.segments_of(*index).map(drop))?;
        let bytes: u64 = contents.segments.iter().map(Segment::bytes).sum();
        let manifest = BackupManifest {
            timestamp: self.snapshot.timestamp,
            database: payload.database.clone(),
            databases: self.snapshot.database_names(),
            is_incremental: self.progress.bytes < bytes,
            rows: self.progress.rows,
            bytes,
            new_bytes: self.progress.bytes,
            contents: self.repository.write(self.new_object_name(), contents.encode_to_vec()).await?,
        };
        self.checkpoint.manifest = Some(manifest.clone());
        self.claim.save(&self.checkpoint, self.progress).await?;
        Ok(manifest)
    }

    /// Exports everything after the last of `segments`, and appends to them.
    async fn export_segments(
        &mut self,
        pipeline: &mut Pipeline<Segment>,
        PreviousBackup { segments: previous, changed }: &PreviousBackup,
        segments: &mut Vec<Segment>,
    ) -> Result<()> {
        let (mut saved, mut next) = (segments.len(), self.snapshot.position_after(segments.last()));
        let mut throttle = Throttle::start(self.claim).await?;
        let mut timer = CheckpointTimer::start(&self.claim.node);
        loop {
            while pipeline.has_room()
                && let Some(position) = next.take()
            {
                self.claim.check()?;
                let old = previous.get(&position).cloned();
                if let (Some(old), Some(changed)) = (&old, changed)
                    && let Some(patch) = changed.read_patch(&self.snapshot, old).await?
                {
                    throttle.wait(patch.changes.len()).await?;
                    next = self.snapshot.position_after(Some(&patch.segment));
                    pipeline.start(patch.write(self.repository.clone(), self.new_object_name()));
                    continue;
                }
                // Stop where the next old segment starts, so that it can be reused.
                let following = previous.range(&position..).map(|(key, _)| key).find(|key| **key > position);
                let end = following.filter(|(index, _)| *index == position.0).map(|(_, start)| start.clone());
                let (index, start) = position;
                let wanted = Segment { index, start, end: end.unwrap_or_default(), ..Segment::default() };
                let max_bytes = tunable!(SEGMENT_BYTES) * if old.is_some() { 2 } else { 1 };
                let (segment, entries) = self.snapshot.read_segment(&wanted, max_bytes).await?;
                throttle.wait(entries.len()).await?;
                next = self.snapshot.position_after(Some(&segment));
                pipeline.start(write_segment(
                    self.repository.clone(),
                    self.new_object_name(),
                    segment,
                    entries,
                    old,
                ));
            }
            let Some(segment) = pipeline.take().await? else { return Ok(()) };
            self.progress.rows += segment.rows;
            self.progress.bytes += segment.bytes_written_at(self.snapshot.timestamp);
            segments.push(segment);
            if timer.is_due(&self.claim.node) {
                // The segments of a large backup would not fit in the job's row.
                let list = SegmentList {
                    previous: self.checkpoint.exported.take(),
                    segments: segments[saved..].to_vec(),
                };
                self.checkpoint.exported =
                    Some(self.repository.write(self.new_object_name(), list.encode_to_vec()).await?);
                let estimate = self.estimate_fraction(self.snapshot.position_after(segments.last()));
                self.progress.fraction = self.progress.fraction.max(estimate);
                self.claim.save(&self.checkpoint, self.progress).await?;
                (saved, timer) = (segments.len(), CheckpointTimer::start(&self.claim.node));
            }
        }
    }

    /// Estimates from the sizes of the engine's files which part of the data precedes `position`.
    fn estimate_fraction(&self, position: Option<(Oid, Bytes)>) -> f64 {
        let Some((current, key)) = position else { return 1.0 };
        let size = |start: &[u8], end: &[u8]| size::span_size(self.claim.node.db(), start, end).unwrap_or(0);
        let (mut done, mut total) = (0, 1);
        for (id, index) in &self.snapshot.indexes {
            let position = (*id == current).then(|| index.stored_key(&key));
            for (start, end) in index.storage.spans() {
                let bytes = size(&start, &end);
                total += bytes;
                done += match &position {
                    Some(position) if *position > start => size(&start, position.min(&end)),
                    _ if *id < current => bytes,
                    _ => 0,
                };
            }
        }
        (done as f64 / total as f64).min(1.0)
    }

    /// Returns the segments that earlier attempts have committed.
    async fn read_exported(&self) -> Result<Vec<Segment>> {
        let (mut lists, mut next) = (Vec::new(), self.checkpoint.exported.clone());
        while let Some(object) = next {
            let list: SegmentList = self.repository.read_message(&object).await?;
            lists.push(list.segments);
            next = list.previous;
        }
        Ok(lists.into_iter().rev().flatten().collect())
    }

    async fn read_previous(&self, payload: &BackupPayload) -> Result<PreviousBackup> {
        if payload.is_full {
            return Ok(PreviousBackup::default());
        }
        let has_same_scope = |backup: &BackupManifest| backup.database == payload.database;
        let found = self.repository.find_backup(self.progress.backup_time, &has_same_scope).await?;
        let Some(manifest) = found else { return Ok(PreviousBackup::default()) };
        let mut contents: BackupContents = self.repository.read_message(&manifest.contents).await?;
        let present = self.repository.list(DATA).await?;
        contents.segments.retain(|segment| segment.objects().all(|object| present.contains(&object.name)));
        let changed = ChangedKeys::read(&self.snapshot, manifest.timestamp, &self.claim.stop).await?;
        let by_start = |segment: Segment| ((segment.index, segment.start.clone()), segment);
        Ok(PreviousBackup { segments: contents.segments.into_iter().map(by_start).collect(), changed })
    }

    /// Returns a name that no other attempt uses, so that a late write cannot replace an object.
    fn new_object_name(&self) -> String {
        let directory = data_directory(self.snapshot.timestamp);
        format!("{directory}/{}-{:016x}", self.claim.number, self.repository.rng.next_u64())
    }
}

/// Stores the `entries` of a segment in at most one new object. `old` is the segment of the
/// previous backup that starts at the same key.
pub(super) async fn write_segment(
    repository: Repository,
    name: String,
    mut segment: Segment,
    entries: Vec<u8>,
    old: Option<Segment>,
) -> Result<Segment> {
    if entries.is_empty() {
        return Ok(segment);
    }
    let (digest, mut entries) =
        compute(&*repository.runtime, move || Ok((entries_digest(&entries), entries))).await?;
    segment.digest = digest;
    if let Some(Segment { digest, base: Some(base), delta, .. }) = old {
        if digest == segment.digest {
            return Ok(Segment { base: Some(base), delta, ..segment });
        }
        match repository.read(&base).await {
            Ok(old_entries) => {
                let compare = move || Ok((entries::diff(&old_entries, &entries)?, entries));
                let delta: Vec<u8>;
                (delta, entries) = compute(&*repository.runtime, compare).await?;
                // Every later backup that changes the segment writes this delta again.
                if delta.len() <= entries.len() / DELTA_RATIO {
                    let delta = Some(repository.write(name, delta).await?);
                    return Ok(Segment { base: Some(base), delta, ..segment });
                }
            }
            Err(error) if is_damage(&error) => tracing::warn!(%error, "found damage in an earlier backup"),
            Err(error) => return Err(error),
        }
    }
    Ok(Segment { base: Some(repository.write(name, entries).await?), ..segment })
}
