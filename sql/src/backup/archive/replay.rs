//! Combines a backup with the archive into the state at one timestamp.
//!
//! Catalog changes are replayed in order. Index entries are not: only the last change of each key
//! matters, and it is merged into its segment on the way to the bulk load. If those changes do not
//! fit in memory, the change files are read again for each *window* of keys that does.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::version::in_span;
use cairn_sql_catalog::codec;
use cairn_sql_catalog::role::Role;
use cairn_sql_catalog::rowenc::key::{PREFIX_LEN, index_end, index_prefix};
use cairn_sql_types::Oid;

use super::log::MAX_RELISTINGS;
use super::take_change;
use crate::Result;
use crate::backup::entries;
use crate::backup::export::SEGMENT_BYTES;
use crate::backup::pipeline::{Pipeline, compute};
use crate::backup::repository::{MISSING_OBJECT, Repository};
use crate::jobs::owner::Claim;
use crate::proto::{BackupContents, BackupManifest, CatalogChange, ChangeFile, Segment, SequencePosition};

/// Memory charged for a change in a window, in addition to its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 96;

/// Everything that a restore to one timestamp reads.
pub struct RestorePoint {
    /// The catalog at the timestamp, and the segments to which `files` apply.
    pub contents: BackupContents,
    timestamp: Timestamp,
    /// The timestamp of each index's segments.
    exported_at: BTreeMap<Oid, Timestamp>,
    files: Vec<ChangeFile>,
    /// The scope and the timestamp of the backup.
    origin: (u64, u64),
}

/// [`BackupContents`] by OID.
#[derive(Default)]
struct ReplayedContents {
    descriptors: BTreeMap<Oid, Bytes>,
    roles: BTreeMap<Oid, Bytes>,
    sequences: BTreeMap<Oid, SequencePosition>,
    indexes: BTreeMap<Oid, (Timestamp, Vec<Segment>)>,
    next_row_id: u64,
    next_oid: u64,
}

/// A span of a segment, with the archived changes in it. Keys have no index prefix.
pub struct SegmentPart {
    pub segment: Segment,
    start: Bytes,
    /// Exclusive. Empty for the end of the index.
    pub end: Bytes,
    delta: Vec<u8>,
}

/// Produces the [`SegmentPart`]s of some indexes in key order.
pub struct SegmentParts<'a> {
    point: &'a RestorePoint,
    /// The remaining segments, each with the key at which it continues.
    pending: VecDeque<(&'a Segment, Bytes)>,
    window: Window,
    /// Those of `point`, until compaction of the archive replaces one.
    files: Vec<ChangeFile>,
}

/// The last change of each key in `[start, end)`.
#[derive(Default)]
struct Window {
    start: Vec<u8>,
    end: Vec<u8>,
    changes: BTreeMap<Vec<u8>, (Timestamp, Option<Vec<u8>>)>,
    bytes: usize,
    max_bytes: usize,
    /// The indexes to restore, and the timestamps after which their changes count.
    indexes: BTreeMap<Oid, Timestamp>,
}

impl RestorePoint {
    /// Reads the contents of `backup`, and the archive records up to `timestamp` if that is later.
    pub async fn read(
        repository: &Repository,
        backup: &BackupManifest,
        timestamp: Timestamp,
    ) -> Result<RestorePoint> {
        let mut contents: BackupContents = repository.read_message(&backup.contents).await?;
        let mut files = Vec::new();
        let origin = (repository.scope_id(backup.database.as_deref()), backup.timestamp);
        if timestamp.0 <= backup.timestamp {
            return Ok(RestorePoint { contents, timestamp, exported_at: BTreeMap::new(), files, origin });
        }
        // A sequence advances up to its logged position without a write that the archive would see.
        for position in &mut contents.sequences {
            position.state = position.logged.take().unwrap_or_else(|| position.state.clone());
        }
        let mut state = ReplayedContents::default();
        state.apply(CatalogChange {
            timestamp: backup.timestamp,
            written: contents,
            ..CatalogChange::default()
        })?;
        let mut records = repository.read_archive(origin.0, origin.1, timestamp.0).await?;
        while let Some(mut record) = records.next_record().await? {
            record.catalog.retain(|change| change.timestamp <= timestamp.0);
            record.catalog.into_iter().try_for_each(|change| state.apply(change))?;
            files.extend(record.files);
        }
        let exported_at = state.indexes.iter().map(|(index, (ts, _))| (*index, *ts)).collect();
        let contents = BackupContents {
            descriptors: state.descriptors.into_values().collect(),
            roles: state.roles.into_values().collect(),
            sequences: state.sequences.into_values().collect(),
            next_row_id: state.next_row_id,
            next_oid: state.next_oid,
            segments: state.indexes.into_values().flat_map(|(_, segments)| segments).collect(),
        };
        Ok(RestorePoint { contents, timestamp, exported_at, files, origin })
    }

    /// Returns false if an index is certainly empty.
    pub fn may_have_entries(&self, index: Oid) -> bool {
        self.contents.segments_of(index).is_ok_and(|all| all.iter().any(|segment| segment.base.is_some()))
            || self.files.iter().any(|file| file.indexes.contains(&index))
    }
}

impl ReplayedContents {
    fn apply(&mut self, change: CatalogChange) -> Result<()> {
        for id in &change.removed_descriptors {
            self.descriptors.remove(id);
            self.sequences.remove(id);
        }
        for id in &change.removed_roles {
            self.roles.remove(id);
        }
        let written = change.written;
        for stored in written.descriptors {
            self.descriptors.insert(codec::decode_unregistered(&stored)?.id, stored);
        }
        for stored in written.roles {
            self.roles.insert(Role::decode(&stored)?.id, stored);
        }
        self.sequences.extend(written.sequences.into_iter().map(|position| (position.sequence, position)));
        for segments in written.segments.chunk_by(|a, b| a.index == b.index) {
            self.indexes.insert(segments[0].index, (Timestamp(change.timestamp), segments.to_vec()));
        }
        self.next_row_id = self.next_row_id.max(written.next_row_id);
        self.next_oid = self.next_oid.max(written.next_oid);
        Ok(())
    }
}

impl<'a> SegmentParts<'a> {
    /// Prepares to read `indexes`, with up to `max_bytes` of changes in memory.
    pub fn new(
        point: &'a RestorePoint,
        indexes: &BTreeSet<Oid>,
        max_bytes: usize,
    ) -> Result<SegmentParts<'a>> {
        let (mut pending, mut window) = (VecDeque::new(), Window { max_bytes, ..Window::default() });
        for index in indexes {
            pending.extend(
                point.contents.segments_of(*index)?.iter().map(|segment| (segment, segment.start.clone())),
            );
            window.indexes.extend(point.exported_at.get_key_value(index));
        }
        Ok(SegmentParts { point, pending, window, files: point.files.clone() })
    }

    pub async fn next_part(&mut self, repository: &Repository, claim: &Claim) -> Result<Option<SegmentPart>> {
        let Some((segment, start)) = self.pending.pop_front() else { return Ok(None) };
        let full_key = |key: &[u8]| [&index_prefix(segment.index)[..], key].concat();
        if full_key(&start) >= self.window.end {
            self.load_window(repository, claim, full_key(&start)).await?;
        }
        let segment_end =
            if segment.end.is_empty() { index_end(segment.index).to_vec() } else { full_key(&segment.end) };
        let (mut limit, mut delta) = (self.window.end.clone(), Vec::new());
        while let Some(first) = self.window.changes.first_entry().filter(|first| *first.key() < segment_end) {
            if delta.len() >= SEGMENT_BYTES {
                limit.clone_from(first.key());
                break;
            }
            let (key, (_, value)) = first.remove_entry();
            entries::push(&mut delta, &key[PREFIX_LEN..], value.as_deref());
        }
        let mut end = segment.end.clone();
        if limit < segment_end {
            end = Bytes::copy_from_slice(&limit[PREFIX_LEN..]);
            self.pending.push_front((segment, end.clone()));
        }
        Ok(Some(SegmentPart { segment: segment.clone(), start, end, delta }))
    }

    async fn load_window(&mut self, repository: &Repository, claim: &Claim, start: Vec<u8>) -> Result<()> {
        for _ in 0..MAX_RELISTINGS {
            match self.read_window(repository, claim, start.clone()).await {
                Err(error) if error.state() == MISSING_OBJECT => self.files.clear(),
                outcome => return outcome,
            }
            let (scope, after) = self.point.origin;
            let mut records = repository.read_archive(scope, after, self.point.timestamp.0).await?;
            while let Some(record) = records.next_record().await? {
                self.files.extend(record.files);
            }
        }
        self.read_window(repository, claim, start).await
    }

    async fn read_window(&mut self, repository: &Repository, claim: &Claim, start: Vec<u8>) -> Result<()> {
        let (end, indexes) = (index_prefix(Oid::MAX).to_vec(), self.window.indexes.clone());
        let mut window =
            Window { start, end, indexes, max_bytes: self.window.max_bytes, ..Window::default() };
        let (mut files, mut pipeline) = (self.files.iter(), Pipeline::new(&repository.runtime));
        loop {
            claim.check()?;
            while pipeline.has_room()
                && let Some(file) = files.find(|file| window.needs(file))
            {
                let (repository, object) = (repository.clone(), file.object.clone());
                pipeline.start(async move { repository.read(&object).await });
            }
            let Some(changes) = pipeline.take().await? else { break };
            let upto = self.point.timestamp;
            window =
                compute(&*repository.runtime, move || window.add(&changes, upto).map(|()| window)).await?;
        }
        self.window = window;
        Ok(())
    }
}

impl Window {
    fn needs(&self, file: &ChangeFile) -> bool {
        file.last_key[..] >= self.start[..]
            && file.first_key[..] < self.end[..]
            && file.indexes.iter().any(|index| self.indexes.contains_key(index))
    }

    /// Adds the changes of a file up to `upto`, and lowers `end` as far as the memory requires.
    fn add(&mut self, mut changes: &[u8], upto: Timestamp) -> Result<()> {
        let size = |key: &[u8], value: Option<&[u8]>| {
            key.len() + value.map_or(0, <[u8]>::len) + CHANGE_OVERHEAD_BYTES
        };
        while let Some((index, change)) = take_change(&mut changes)? {
            let is_last = !cairn_kv::safeguard!(stop_at_restore_time, change.ts > upto)
                && in_span(change.key, &self.start, &self.end)
                && self.indexes.get(&index).is_some_and(|exported_at| change.ts > *exported_at)
                && self.changes.get(change.key).is_none_or(|(known, _)| change.ts > *known);
            if !is_last {
                continue;
            }
            let old = self.changes.insert(change.key.to_vec(), (change.ts, change.value.map(<[u8]>::to_vec)));
            self.bytes += size(change.key, change.value);
            self.bytes -= old.map_or(0, |(_, value)| size(change.key, value.as_deref()));
            while self.bytes > self.max_bytes && self.changes.len() > 1 {
                let (key, (_, value)) = self.changes.pop_last().expect("there are changes");
                self.bytes -= size(&key, value.as_deref());
                self.end = key;
            }
        }
        Ok(())
    }
}

impl SegmentPart {
    /// Calls `visit` with each entry of the part. `stored` has the entries of its whole segment.
    pub fn for_each(&self, stored: &[u8], mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>) -> Result<()> {
        if self.delta.is_empty() && self.segment.span() == (&self.start[..], &self.end[..]) {
            return entries::for_each(stored, self.segment.span(), visit);
        }
        entries::for_each(&entries::apply(stored, &self.delta)?, self.segment.span(), |key, value| {
            if in_span(key, &self.start, &self.end) { visit(key, value) } else { Ok(()) }
        })
    }
}
