//! Brings a segment of the previous backup up to date without reading all of it.
//!
//! The leaseholders list the keys that may have changed ([`cairn_kv::changes::ChangeSummary`]). A
//! *patch* has the current value or the deletion of each such key, and is added to the segment's
//! delta. It depends on no old version and no tombstone.

use bytes::Bytes;
use cairn_kv::changes::{Change, ChangeQuery};
use cairn_kv::{Timestamp, boxed};
use cairn_raft::injected;
use cairn_txn::cluster_version::CHANGE_SUMMARIES;
use cairn_txn::{CancelToken, Read, TxnError};

use super::entries;
use super::export::{DELTA_RATIO, SEGMENT_BYTES, write_segment};
use super::repository::{Repository, is_damage};
use super::snapshot::{Snapshot, segment_key};
use crate::Result;
use crate::jobs::store::retry_conflicts;
use crate::proto::Segment;

/// A superset of the stored keys that have changed between two backups.
#[derive(Default)]
pub(super) struct ChangedKeys {
    /// Ascending and distinct.
    keys: Vec<Bytes>,
    /// Spans in which any key may have changed. They ascend and are disjoint.
    spans: Vec<(Bytes, Bytes)>,
}

/// A segment of the previous backup with its changes.
pub(super) struct Patch {
    pub segment: Segment,
    /// Encoded as a delta. Empty if nothing has changed.
    pub changes: Vec<u8>,
    /// Has only the segment's index.
    snapshot: Snapshot,
}

impl ChangedKeys {
    /// Lists the changes between the timestamp `after` and a snapshot. Returns `None` if the
    /// cluster cannot tell.
    #[boxed]
    pub async fn read(snapshot: &Snapshot, after: u64, stop: &CancelToken) -> Result<Option<ChangedKeys>> {
        let (db, after, upto) = (snapshot.node.db(), Timestamp(after), Timestamp(snapshot.timestamp));
        if db.cluster_version() < CHANGE_SUMMARIES || after >= upto {
            return Ok(None);
        }
        let query = ChangeQuery { after, upto, selects_spans: true, ..ChangeQuery::default() };
        let spans: Vec<(Bytes, Bytes)> =
            snapshot.indexes.values().flat_map(|index| index.storage.spans()).collect();
        let (mut reader, mut changed) =
            (db.read_changes(query).needing(spans.into()), ChangedKeys::default());
        while let Some(page) = reader.next_page(stop).await? {
            let mut rest = &page[..];
            while let Some(Change { key, value, .. }) = Change::take(&mut rest).map_err(TxnError::Storage)? {
                match value {
                    Some(end) => changed.spans.push((page.slice_ref(key), page.slice_ref(end))),
                    None => changed.keys.push(page.slice_ref(key)),
                }
            }
        }
        changed.keys.sort_unstable();
        changed.keys.dedup();
        changed.spans.sort_unstable();
        changed.spans.dedup_by(|next, kept| {
            let overlaps = next.0 < kept.1;
            if overlaps && kept.1 < next.1 {
                kept.1 = next.1.clone();
            }
            overlaps
        });
        Ok(Some(changed))
    }

    /// Reads the changes of a segment. Returns `None` if the caller must read the whole segment.
    #[boxed]
    pub async fn read_patch(&self, snapshot: &Snapshot, old: &Segment) -> Result<Option<Patch>> {
        let (index, mut keys) = (snapshot.indexes[&old.index], Vec::<Bytes>::new());
        for (start, end) in index.spans_of(old) {
            let next = self.spans.get(self.spans.partition_point(|span| span.1 <= start));
            if next.is_some_and(|span| span.0 < end) {
                return Ok(None);
            }
            let rest = &self.keys[self.keys.partition_point(|key| *key < start)..];
            keys.extend_from_slice(&rest[..rest.partition_point(|key| *key < end)]);
        }
        let Some(patch_budget) = old.patch_budget.checked_sub(keys.len() as u64) else { return Ok(None) };
        let mut changes = Vec::new();
        if !keys.is_empty() {
            let delta_bytes = old.delta.as_ref().map_or(0, |delta| delta.size);
            let has_room =
                old.base.as_ref().is_some_and(|base| delta_bytes <= base.size / DELTA_RATIO as u64);
            // Reading the last segment keeps the row counts of small and of growing tables exact.
            if old.end.is_empty() || !has_room {
                return Ok(None);
            }
            let keys = &keys[..];
            let read = retry_conflicts(&snapshot.node, move || read_keys(snapshot, keys)).await?;
            let Some(read) = read else { return Ok(None) };
            changes = read;
        }
        let mut snapshot = Snapshot::empty(&snapshot.node, snapshot.timestamp);
        snapshot.indexes.insert(old.index, index);
        Ok(Some(Patch { segment: Segment { patch_budget, ..old.clone() }, changes, snapshot }))
    }
}

impl Patch {
    /// Stores the changes in at most one new object, and returns the new segment.
    pub async fn write(self, repository: Repository, name: String) -> Result<Segment> {
        let Patch { segment, mut changes, snapshot } = self;
        if changes.is_empty() {
            return Ok(segment);
        }
        if let Some(delta) = &segment.delta {
            match repository.read(delta).await {
                Err(error) if is_damage(&error) => {
                    tracing::warn!(%error, "found damage in an earlier backup");
                    let wanted = Segment { base: None, delta: None, digest: Bytes::new(), ..segment.clone() };
                    let (segment, entries) = Box::pin(snapshot.read_segment(&wanted, usize::MAX)).await?;
                    return write_segment(repository.clone(), name, segment, entries, None).await;
                }
                earlier => changes = entries::combine(&earlier?, &changes)?,
            }
        }
        let delta = Some(repository.write(name, changes).await?);
        Ok(Segment { delta, digest: Bytes::new(), ..segment })
    }
}

/// Encodes the state of ascending `keys` as a delta. Returns `None` if that is too large.
async fn read_keys(snapshot: &Snapshot, keys: &[Bytes]) -> Result<Option<Vec<u8>>> {
    let (mut txn, mut delta) = (snapshot.begin().await?, Vec::new());
    let omits_deletions = injected!(snapshot.node.db().faults(), patch_without_deletions);
    let mut add = |position: usize, value: Option<&[u8]>| {
        if value.is_some() || !omits_deletions {
            entries::push(&mut delta, &segment_key(&keys[position]), value);
        }
        delta.len() <= SEGMENT_BYTES / DELTA_RATIO
    };
    let count = txn.get_many(keys, Read::PLAIN, &mut add).await?;
    Ok((count == keys.len()).then_some(delta))
}
