//! The backups in a repository: their names, and how they are found, read, verified and expired.
//!
//! The backup at timestamp T has the manifest `manifests/T`, and writes its other objects below
//! `data/T/`. It may also refer to data objects of earlier backups, but never to their manifests.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::env::BoxFuture;
use cairn_sql_types::Oid;
use prost::Message;
use ring::digest::{SHA256, digest};

use super::entries;
use super::pipeline::{Pipeline, compute};
use super::repository::{MISSING_OBJECT, Repository, is_damage};
use crate::proto::{BackupContents, BackupManifest, ObjectRef, Segment};
use crate::{Result, SqlError, SqlState};

const MANIFESTS: &str = "manifests";
pub(super) const DATA: &str = "data";

/// Returns the directory for the objects that the backup at `timestamp` writes.
pub(super) fn data_directory(timestamp: u64) -> String {
    format!("{DATA}/{timestamp:016x}")
}

fn manifest_name(timestamp: u64) -> String {
    format!("{MANIFESTS}/{timestamp:016x}")
}

/// Returns the timestamp of the backup that wrote an object, or `None` for a foreign object.
pub(super) fn written_at(name: &str) -> Option<u64> {
    u64::from_str_radix(name.split('/').nth(1).filter(|digits| digits.len() == 16)?, 16).ok()
}

pub(super) fn entries_digest(entries: &[u8]) -> Bytes {
    Bytes::copy_from_slice(digest(&SHA256, entries).as_ref())
}

impl Repository {
    /// Returns each backup, oldest first, or the error that describes its damaged manifest.
    pub fn backups(&self) -> BoxFuture<'_, Result<Vec<Result<BackupManifest>>>> {
        Box::pin(async move {
            let mut backups = Vec::new();
            for timestamp in self.backup_times().await? {
                match self.read_manifest(timestamp).await {
                    // It has expired since the listing.
                    Err(error) if error.state() == MISSING_OBJECT => {}
                    Err(error) if !is_damage(&error) => return Err(error),
                    manifest => backups.push(manifest),
                }
            }
            Ok(backups)
        })
    }

    /// Reads everything that a restore of the backup would read, and checks it. Calls `progress`
    /// with the fraction done. Fails with XX001 or 58P01 at the first damaged or missing object.
    pub fn verify<'a>(
        &'a self,
        manifest: &'a BackupManifest,
        progress: &'a mut (dyn FnMut(f64) + Send),
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let contents: BackupContents = self.read_message(&manifest.contents).await?;
            contents.segments.chunk_by(|a, b| a.index == b.index).try_for_each(check_coverage)?;
            let (count, mut pending) = (contents.segments.len(), contents.segments.into_iter());
            let mut pipeline = Pipeline::new(&self.runtime);
            for done in 1..=count {
                while pipeline.has_room()
                    && let Some(segment) = pending.next()
                {
                    let repository = self.clone();
                    pipeline.start(async move {
                        let entries = repository.read_segment(&segment).await?;
                        entries::for_each(&entries, segment.span(), |_, _| Ok(()))
                    });
                }
                pipeline.take().await?;
                progress(done as f64 / count as f64);
            }
            Ok(())
        })
    }

    /// Returns the newest backup at or before `micros` that `accept` accepts. A damaged manifest on
    /// the way is an error, so that a restore never falls back to older data silently.
    pub(super) async fn find_backup(
        &self,
        micros: u64,
        accept: &(dyn Fn(&BackupManifest) -> bool + Sync),
    ) -> Result<Option<BackupManifest>> {
        for timestamp in self.backup_times().await?.into_iter().rev() {
            if Timestamp(timestamp).micros() <= micros {
                let manifest = self.read_manifest(timestamp).await?;
                if accept(&manifest) {
                    return Ok(Some(manifest));
                }
            }
        }
        Ok(None)
    }

    /// Returns the timestamps of all backups, ascending.
    pub(super) async fn backup_times(&self) -> Result<Vec<u64>> {
        Ok(self.list(MANIFESTS).await?.iter().filter_map(|name| written_at(name)).collect())
    }

    pub(super) async fn write_manifest(&self, manifest: &BackupManifest) -> Result<()> {
        self.write(manifest_name(manifest.timestamp), manifest.encode_to_vec()).await.map(drop)
    }

    async fn read_manifest(&self, timestamp: u64) -> Result<BackupManifest> {
        let object = ObjectRef { name: manifest_name(timestamp), ..ObjectRef::default() };
        let manifest: BackupManifest = self.read_message(&object).await?;
        if manifest.timestamp != timestamp {
            return Err(self.damaged(&object.name, "it belongs to another backup"));
        }
        Ok(manifest)
    }

    /// Returns the encoded entries of a segment.
    pub(super) async fn read_segment(&self, segment: &Segment) -> Result<Vec<u8>> {
        let Some(base) = &segment.base else { return Ok(Vec::new()) };
        let base = self.read(base).await?;
        let Some(delta) = &segment.delta else { return Ok(base) };
        let mismatch = self.damaged(&delta.name, "it does not produce the recorded entries");
        let (delta, expected) = (self.read(delta).await?, segment.digest.clone());
        compute(&*self.runtime, move || {
            let entries = entries::apply(&base, &delta)?;
            if expected.is_empty() || entries_digest(&entries) == expected {
                Ok(entries)
            } else {
                Err(mismatch)
            }
        })
        .await
    }

    /// Returns the names of the data objects that a backup needs.
    pub(super) async fn objects_of(&self, manifest: &BackupManifest) -> Result<BTreeSet<String>> {
        let contents: BackupContents = self.read_message(&manifest.contents).await?;
        let objects = contents.segments.iter().flat_map(Segment::objects).chain([&manifest.contents]);
        Ok(objects.map(|object| object.name.clone()).collect())
    }

    /// Deletes the backups of the same scope as `latest` that are not needed to restore to any time
    /// within `retention_micros` before it, and then the data and the archive that no backup needs.
    ///
    /// Manifests go first, so an interruption leaves no incomplete backup. Objects newer than
    /// `latest` stay, because a former owner may execute this while the next backup is running.
    pub(super) async fn expire(&self, latest: &BackupManifest, retention_micros: u64) -> Result<()> {
        let mut backups = self.backups().await?.into_iter().collect::<Result<Vec<_>>>()?;
        if !backups.contains(latest) {
            return Err(self.missing(&manifest_name(latest.timestamp)));
        }
        let horizon = latest.micros().saturating_sub(retention_micros);
        let old =
            backups.iter().filter(|backup| backup.database == latest.database && backup.micros() <= horizon);
        let mut expired: Vec<u64> = old.map(|backup| backup.timestamp).collect();
        // A restore to the start of the period uses the last backup before it.
        expired.pop();
        self.delete(expired.iter().copied().map(manifest_name).collect()).await?;
        backups.retain(|backup| !expired.contains(&backup.timestamp));
        let mut unused = self.list(DATA).await?;
        unused.retain(|name| written_at(name).is_some_and(|timestamp| timestamp <= latest.timestamp));
        for backup in &backups {
            let used = self.objects_of(backup).await?;
            unused.retain(|name| !used.contains(name));
        }
        self.delete(unused.into_iter().collect()).await?;
        let oldest = backups.iter().find(|backup| backup.database == latest.database);
        self.expire_archive(oldest.unwrap_or(latest)).await
    }
}

impl BackupManifest {
    /// Returns the time of the backup's snapshot, in microseconds since the Unix epoch.
    pub fn micros(&self) -> u64 {
        Timestamp(self.timestamp).micros()
    }

    /// Returns `full` or `incremental`.
    pub fn kind(&self) -> &'static str {
        if self.is_incremental { "incremental" } else { "full" }
    }
}

impl BackupContents {
    /// Returns the segments of an index. Fails with XX001 unless they cover all its keys.
    pub(super) fn segments_of(&self, index: Oid) -> Result<&[Segment]> {
        let rest = &self.segments[self.segments.partition_point(|segment| segment.index < index)..];
        let segments = &rest[..rest.partition_point(|segment| segment.index == index)];
        check_coverage(segments).map(|()| segments)
    }
}

fn check_coverage(segments: &[Segment]) -> Result<()> {
    let is_covered = segments.first().is_some_and(|first| first.start.is_empty())
        && segments.windows(2).all(|pair| pair[0].start < pair[0].end && pair[0].end == pair[1].start)
        && segments.last().is_some_and(|last| last.end.is_empty());
    if !is_covered {
        return Err(SqlError::new(
            SqlState::DATA_CORRUPTED,
            "the backup does not cover all keys of an index",
        ));
    }
    Ok(())
}

impl Segment {
    pub(super) fn span(&self) -> (&[u8], &[u8]) {
        (&self.start, &self.end)
    }

    pub(super) fn objects(&self) -> impl Iterator<Item = &ObjectRef> {
        self.base.iter().chain(&self.delta)
    }

    /// Returns the size of its objects.
    pub(super) fn bytes(&self) -> u64 {
        self.objects().map(|object| object.size).sum()
    }

    /// Returns the size of those of its objects that the backup at `timestamp` wrote.
    pub(super) fn bytes_written_at(&self, timestamp: u64) -> u64 {
        self.objects()
            .filter(|object| written_at(&object.name) == Some(timestamp))
            .map(|object| object.size)
            .sum()
    }
}
