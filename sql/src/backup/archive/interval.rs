//! Writes the objects for one interval of the archive: the new indexes and the change files.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::backup::snapshot::segment_key;
use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::changes::Change;
use cairn_kv::changes::ChangeQuery;
use cairn_kv::encoding::take_i64;
use cairn_sql_catalog::rowenc::bucket::BUCKET_BYTES;
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::rowenc::key::{PREFIX_LEN, index_prefix};
use cairn_sql_catalog::rowenc::large_object::storage_index_id;
use cairn_sql_types::Oid;
use cairn_txn::sequence::MOVED;
use cairn_txn::{CancelToken, Db, unless_canceled};

use super::take_change;
use crate::Result;
use crate::backup::export::{SEGMENT_BYTES, write_segment};
use crate::backup::pipeline::Pipeline;
use crate::backup::repository::Repository;
use crate::backup::snapshot::Snapshot;
use crate::proto::{ArchiveRecord, CatalogChange, ChangeFile, Segment, SequencePosition};

/// Size before compression at which a change file ends.
const FILE_BYTES: usize = 2 << 20;

/// The timestamps `(after, upto]`, and what the catalog says about them.
pub(super) struct Interval {
    pub after: Timestamp,
    pub upto: Timestamp,
    /// Each with a snapshot of the indexes that it publishes.
    pub catalog: Vec<(CatalogChange, Snapshot)>,
    /// The indexes to archive, and the timestamps after which their changes count.
    pub indexes: BTreeMap<Oid, Timestamp>,
    /// Likewise the sequences, by the ids of their states.
    pub sequences: BTreeMap<Oid, (Oid, Timestamp)>,
}

/// What the exports of one attempt share.
pub(super) struct Exporter {
    pub db: Arc<Db>,
    pub repository: Repository,
    pub scope: u64,
    pub stop: CancelToken,
}

impl Exporter {
    /// Writes the objects of an interval, and returns the record that refers to them.
    pub(super) async fn export(self: Arc<Exporter>, interval: Interval) -> Result<ArchiveRecord> {
        // The changes go first, while they are still buffered.
        let mut catalog = Vec::new();
        let files = self.export_changes(&interval, &mut catalog).await?;
        for (mut change, new_indexes) in interval.catalog {
            change.written.segments = self.export_indexes(&new_indexes, interval.upto).await?;
            catalog.push(change);
        }
        catalog.sort_by_key(|change| change.timestamp);
        Ok(ArchiveRecord { after: interval.after.0, upto: interval.upto.0, catalog, files })
    }

    async fn export_indexes(&self, snapshot: &Snapshot, upto: Timestamp) -> Result<Vec<Segment>> {
        let (mut pipeline, mut segments) = (Pipeline::new(&self.repository.runtime), Vec::new());
        let mut next = snapshot.position_after(None);
        loop {
            while pipeline.has_room()
                && let Some((index, start)) = next.take()
            {
                let wanted = Segment { index, start, ..Segment::default() };
                let (segment, entries) =
                    unless_canceled(&self.stop, snapshot.read_segment(&wanted, SEGMENT_BYTES)).await??;
                next = snapshot.position_after(Some(&segment));
                let name = self.repository.new_change_object_name(self.scope, upto);
                pipeline.start(write_segment(self.repository.clone(), name, segment, entries, None));
            }
            let Some(segment) = pipeline.take().await? else { return Ok(segments) };
            segments.push(segment);
        }
    }

    /// Writes the change files. Adds to `positions` the writes of the sequences that are stored
    /// among user data.
    async fn export_changes(
        &self,
        interval: &Interval,
        positions: &mut Vec<CatalogChange>,
    ) -> Result<Vec<ChangeFile>> {
        let Interval { after, upto, .. } = *interval;
        // The large objects of the initial databases are the first user data.
        let start = Bytes::copy_from_slice(&index_prefix(storage_index_id(0)));
        let end = Bytes::from_static(&[BUCKET_BYTES.end]);
        let query = ChangeQuery { start, end, after, upto, ..ChangeQuery::default() };
        let mut reader = self.db.read_changes(query);
        let (mut pipeline, mut files) = (Pipeline::new(&self.repository.runtime), Vec::new());
        loop {
            let (mut file, mut changes) = (ChangeFile::default(), Vec::new());
            while changes.len() < FILE_BYTES
                && let Some(page) = reader.next_page(&self.stop).await?
            {
                interval.add_page(&page, &mut file, &mut changes, positions)?;
            }
            if changes.is_empty() {
                break;
            }
            if !pipeline.has_room() {
                files.extend(pipeline.take().await?);
            }
            let repository = self.repository.clone();
            let name = repository.new_change_object_name(self.scope, upto);
            pipeline.start(async move {
                Ok(ChangeFile { object: repository.write(name, changes).await?, ..file })
            });
        }
        while let Some(file) = pipeline.take().await? {
            files.push(file);
        }
        Ok(files)
    }
}

impl Interval {
    /// Adds changes to a file. Each key is written as its index's plain prefix followed by its
    /// [`segment_key`], so that a restore finds all keys of a bucketed index in one span.
    fn add_page(
        &self,
        mut page: &[u8],
        file: &mut ChangeFile,
        changes: &mut Vec<u8>,
        positions: &mut Vec<CatalogChange>,
    ) -> Result<()> {
        let (mut key, mut first, mut last) = (Vec::new(), file.first_key.to_vec(), file.last_key.to_vec());
        changes.reserve(page.len());
        while let Some((index, change)) = take_change(&mut page)? {
            if index == ids::SEQUENCES {
                positions.extend(self.sequence_change(&change));
            }
            if self.indexes.get(&index).is_none_or(|since| change.ts <= *since) {
                continue;
            }
            key.clear();
            key.extend_from_slice(&index_prefix(index));
            key.extend_from_slice(&segment_key(change.key));
            if changes.is_empty() || key < first {
                first.clone_from(&key);
            }
            if key > last {
                last.clone_from(&key);
            }
            if let Err(position) = file.indexes.binary_search(&index) {
                file.indexes.insert(position, index);
            }
            Change { key: &key, ..change }.encode(changes);
            file.count += 1;
        }
        (file.first_key, file.last_key) = (first.into(), last.into());
        Ok(())
    }

    /// Converts a write to the state of a sequence, if that is archived.
    fn sequence_change(&self, write: &Change<'_>) -> Option<CatalogChange> {
        let state_id = take_i64(&mut &write.key[PREFIX_LEN..]).ok()?? as Oid;
        let &(sequence, _) = self.sequences.get(&state_id).filter(|(_, since)| write.ts > *since)?;
        let state = Bytes::copy_from_slice(write.value.filter(|state| *state != MOVED)?);
        let mut change = CatalogChange { timestamp: write.ts.0, ..CatalogChange::default() };
        change.written.sequences.push(SequencePosition { sequence, state, logged: None });
        Some(change)
    }
}
