//! One shard's view of the shared log, which implements the raft-rs `Storage` trait.
//!
//! The term and record position of every untruncated entry are kept in memory. Payloads are cached
//! only for unapplied entries, and for a bounded tail of applied ones that a slightly lagging
//! follower may need. Older payloads are read back from their segment.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::record::{BLOCK, Item, Items};
use super::{LiveSegments, LogPosition};
use crate::ShardId;

/// Maximum size of the cached payloads of applied entries.
const TAIL_BYTES: usize = 256 << 10;

/// Maximum number of bytes that one batch reads from disk for lagging followers, across all shards.
/// Without a limit, raft-rs would read everything a follower lacks at once. It requests the rest
/// after the follower's next append or heartbeat response.
const READ_BACK_BYTES: u64 = 8 << 20;

pub const FIRST_TERM: u64 = 1;

/// Per-entry overhead, added to the payload size when checking size limits.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// An entry's in-memory metadata and cached payload.
struct IndexedEntry {
    term: u64,
    /// Payload size.
    bytes: u32,
    entry_type: i32,
    position: LogPosition,
    data: Option<Vec<u8>>,
}

/// The log of one shard.
pub struct ShardLog {
    shard: ShardId,
    live: LiveSegments,
    hard_state: HardState,
    /// The leader of the first term. Until there is a hard state, this is the replica's vote, so no
    /// other candidate can win that term.
    first_leader: Option<u64>,
    conf_state: ConfState,
    /// Index and term of the last truncated entry.
    truncated: (u64, u64),
    entries: VecDeque<IndexedEntry>,
    /// Index of the first entry whose payload is cached.
    first_cached: u64,
    /// Size of the cached payloads at or below the applied index.
    tail_bytes: usize,
    applied: u64,
    /// Set during recovery if the entries before the first known one were in recycled segments.
    /// Holds the highest truncation point seen so far; `truncated` is then only inferred. A later
    /// record must close the gap, with either a higher truncation point or replacement entries.
    gap_above: Option<(u64, u64)>,
    /// Behind a mutex because raft-rs requests snapshots through a shared reference.
    snapshots: Mutex<SnapshotRequests>,
}

/// Followers that need a snapshot because the log has been truncated past their position.
#[derive(Default)]
struct SnapshotRequests {
    requested: BTreeSet<u64>,
    /// Snapshots that are fully staged on the follower. raft-rs only has to send their metadata.
    staged: BTreeMap<u64, Snapshot>,
}

impl ShardLog {
    pub fn new(shard: ShardId, live: LiveSegments) -> ShardLog {
        ShardLog {
            shard,
            live,
            hard_state: HardState::default(),
            first_leader: None,
            conf_state: ConfState::default(),
            truncated: (0, 0),
            entries: VecDeque::new(),
            first_cached: 1,
            tail_bytes: 0,
            applied: 0,
            gap_above: None,
            snapshots: Mutex::default(),
        }
    }

    /// Creates an empty log that continues after `point`, an `(index, term)` pair.
    pub(crate) fn starting_after(shard: ShardId, live: LiveSegments, point: (u64, u64)) -> ShardLog {
        ShardLog { truncated: point, first_cached: point.0 + 1, ..ShardLog::new(shard, live) }
    }

    pub(crate) fn set_conf_state(&mut self, conf_state: ConfState) {
        self.conf_state = conf_state;
    }

    /// Returns the lowest index after which the entries total at most `bytes`.
    pub(crate) fn index_retaining_bytes(&self, bytes: u64) -> u64 {
        let (mut retained, mut index) = (0, self.last());
        for entry in self.entries.iter().rev() {
            retained += ENTRY_OVERHEAD_BYTES + u64::from(entry.bytes);
            if retained > bytes {
                break;
            }
            index -= 1;
        }
        index
    }

    /// Returns the index of the last entry stored before `segment`.
    pub(crate) fn last_index_before_segment(&self, segment: u64) -> u64 {
        let before = self.entries.partition_point(|entry| entry.position.segment < segment);
        self.truncated.0 + before as u64
    }

    /// Returns all entries if they are all unapplied, stored before `segment`, and total at most
    /// `bytes`. Returns `None` otherwise, or if the log is empty.
    pub(crate) fn stranded_before(&self, segment: u64, bytes: u64) -> Option<Vec<Entry>> {
        let is_stranded = self.entries.back()?.position.segment < segment && self.applied <= self.truncated.0;
        if !is_stranded || self.index_retaining_bytes(bytes) > self.truncated.0 {
            return None;
        }
        let entry = |(indexed, index): (&IndexedEntry, u64)| {
            let (entry_type, term, data) = (indexed.entry_type, indexed.term, indexed.data.clone()?);
            Some(Entry { entry_type, term, index, data, ..Entry::default() })
        };
        self.entries.iter().zip(self.truncated.0 + 1..).map(entry).collect()
    }

    /// Takes the set of followers for which raft-rs has requested a snapshot.
    pub(crate) fn take_snapshot_requests(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.snapshots.lock().requested)
    }

    /// Records the snapshot that is fully staged on `follower`. `None` clears it.
    pub(crate) fn set_staged(&self, follower: u64, snapshot: Option<Snapshot>) {
        let mut snapshots = self.snapshots.lock();
        match snapshot {
            Some(snapshot) => snapshots.staged.insert(follower, snapshot),
            None => snapshots.staged.remove(&follower),
        };
    }

    /// Clears all snapshot requests and staged snapshots.
    pub(crate) fn forget_snapshots(&self) {
        *self.snapshots.lock() = SnapshotRequests::default();
    }

    /// Returns the index and term of the last truncated entry.
    pub fn truncated(&self) -> (u64, u64) {
        self.truncated
    }

    /// Returns the last index, which is the truncation point if the log is empty.
    pub fn last(&self) -> u64 {
        self.truncated.0 + self.entries.len() as u64
    }

    /// Returns the most recently written hard state.
    pub fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    /// Records a hard state that was written.
    pub fn set_hard_state(&mut self, state: HardState) {
        let HardState { term, vote, .. } = self.hard_state;
        assert!(state.term >= term, "the term of a replica never decreases");
        assert!(
            state.term > term || vote == raft::INVALID_ID || state.vote == vote,
            "a replica votes at most once per term"
        );
        self.hard_state = state;
    }

    /// Prepares the log for raft-rs. The applied index counts as committed even if the hard state
    /// is older. `first_leader` is set for a shard newly created by a split.
    pub fn start(&mut self, conf_state: ConfState, applied: u64, first_leader: Option<u64>) {
        self.conf_state = conf_state;
        self.first_leader = first_leader;
        self.applied = applied;
        self.hard_state.commit = self.hard_state.commit.max(applied);
    }

    /// Returns the oldest segment that holds one of the entries.
    pub fn oldest_segment(&self) -> Option<u64> {
        self.entries.front().map(|e| e.position.segment)
    }

    /// Appends entries stored in the record at `position`, replacing existing entries from the
    /// first new index onwards.
    pub fn append(&mut self, entries: Vec<Entry>, position: LogPosition) {
        let Some(first) = entries.first().map(|e| e.index) else {
            return;
        };
        assert!(first > self.truncated.0 && first <= self.last() + 1, "raft-rs appends without gaps");
        assert!(first > self.applied, "applied entries are never replaced");
        self.truncate_suffix(first);
        for entry in entries {
            let (term, entry_type, bytes) = (entry.term, entry.entry_type, entry.data.len() as u32);
            let indexed = IndexedEntry { term, bytes, entry_type, position, data: Some(entry.data) };
            self.entries.push_back(indexed);
        }
    }

    /// Returns the payload and type of the entry at `index`, or `None` if it is not cached.
    pub fn payload(&self, index: u64) -> Option<(&[u8], i32)> {
        let entry = self.indexed(index)?;
        Some((entry.data.as_deref()?, entry.entry_type))
    }

    /// Advances the applied index, which allows older payloads to be evicted.
    pub fn applied_to(&mut self, applied: u64) {
        for index in self.applied + 1..=applied {
            if let Some(data) = self.indexed(index).and_then(|e| e.data.as_ref()) {
                self.tail_bytes += data.len();
            }
        }
        self.applied = self.applied.max(applied);
        while self.tail_bytes > TAIL_BYTES && self.first_cached <= self.applied {
            self.evict_payload();
        }
    }

    /// Drops the entries up to and including `index`. The truncation point must already be durable.
    /// Returns false if there was nothing to drop.
    pub fn truncate(&mut self, index: u64) -> bool {
        if index <= self.truncated.0 {
            return false;
        }
        assert!(index <= self.applied, "only what is applied and flushed is truncated");
        let term = self.indexed(index).expect("an applied entry above the truncation point is there").term;
        while self.first_cached <= index {
            self.evict_payload();
        }
        self.entries.drain(..(index - self.truncated.0) as usize);
        self.truncated = (index, term);
        true
    }

    /// Returns the term of the entry at `index`, if known.
    pub fn term_of(&self, index: u64) -> Option<u64> {
        if index == self.truncated.0 {
            return Some(self.truncated.1);
        }
        self.indexed(index).map(|e| e.term)
    }

    fn indexed(&self, index: u64) -> Option<&IndexedEntry> {
        self.entries.get(index.checked_sub(self.truncated.0 + 1)? as usize)
    }

    fn truncate_suffix(&mut self, index: u64) {
        self.entries.truncate((index - self.truncated.0 - 1) as usize);
        self.first_cached = self.first_cached.min(index);
    }

    /// Evicts the oldest cached payload.
    fn evict_payload(&mut self) {
        let index = self.first_cached;
        self.first_cached += 1;
        let at = index.checked_sub(self.truncated.0 + 1);
        if let Some(entry) = at.and_then(|at| self.entries.get_mut(at as usize))
            && let Some(data) = entry.data.take()
            && index <= self.applied
        {
            self.tail_bytes = self.tail_bytes.saturating_sub(data.len());
        }
    }

    /// Returns an evicted entry, either from `read`, which holds the rest of the last record read,
    /// or from its segment. Returns `None` if the entry is for a follower and this batch has used
    /// up [`READ_BACK_BYTES`].
    fn next_read_back(
        &self,
        index: u64,
        read: &mut VecDeque<Entry>,
        for_follower: bool,
    ) -> raft::Result<Option<Entry>> {
        if read.front().is_none_or(|next| next.index != index) {
            if for_follower && self.live.read_back.load(Ordering::Relaxed) >= READ_BACK_BYTES {
                return Ok(None);
            }
            *read = self.read_back(index).map_err(|reason| {
                let what = format!("entry {index} of shard {}: {reason}", self.shard);
                raft::Error::Store(StorageError::Other(what.into()))
            })?;
        }
        Ok(Some(read.pop_front().expect("read_back returns at least one entry")))
    }

    /// Reads an entry from its segment, together with the following entries in the same record.
    fn read_back(&self, index: u64) -> Result<VecDeque<Entry>, String> {
        let position = self.indexed(index).ok_or("no such entry")?.position;
        let segment = self.live.files.read().get(&position.segment).cloned().ok_or("its segment is gone")?;
        let mut body = Vec::new();
        segment.read_record(position.offset, &mut body).map_err(|e| e.to_string())?.map_err(|invalid| {
            format!("{}, offset {}: {}", segment.name(), position.offset, invalid.reason)
        })?;
        self.live.read_back.fetch_add(BLOCK.max(body.len() as u64), Ordering::Relaxed);
        let mut entries = VecDeque::new();
        for item in Items::new(&body) {
            let next = index + entries.len() as u64;
            // Skip entries that a later record has replaced.
            if let Item::Entry { shard, index, term, entry_type, data, context } = item?
                && (shard, index) == (self.shard, next)
                && self.indexed(index).is_some_and(|indexed| indexed.position == position)
            {
                let (data, context) = (data.to_vec(), context.to_vec());
                entries.push_back(Entry { entry_type, term, index, data, context, sync_log: false });
            }
        }
        if entries.is_empty() {
            return Err("its record does not contain it".into());
        }
        Ok(entries)
    }

    // Recovery. An error describes what is wrong with the record being replayed.

    pub(crate) fn recover_entry(
        &mut self,
        index: u64,
        term: u64,
        entry_type: i32,
        bytes: usize,
        data: Option<Vec<u8>>,
        position: LogPosition,
    ) -> Result<(), String> {
        let truncated = self.gap_above.unwrap_or(self.truncated);
        if index <= truncated.0 {
            return Ok(());
        }
        if index > self.last() + 1 || index <= self.truncated.0 {
            self.entries.clear();
            let gap = index - 1 > truncated.0;
            self.gap_above = gap.then_some(truncated);
            self.truncated = if gap { (index - 1, 0) } else { truncated };
        }
        if self.term_of(index - 1).is_some_and(|before| before > term) {
            return Err(format!(
                "entry {index} of shard {} has an older term than its predecessor",
                self.shard
            ));
        }
        self.truncate_suffix(index);
        if data.is_none() {
            self.first_cached = index + 1;
        }
        self.entries.push_back(IndexedEntry { term, bytes: bytes as u32, entry_type, position, data });
        Ok(())
    }

    pub(crate) fn recover_hard_state(&mut self, term: u64, vote: u64, commit: u64) {
        self.hard_state = HardState { term, vote, commit };
    }

    pub(crate) fn recover_truncation(&mut self, index: u64, term: u64) {
        if index < self.gap_above.unwrap_or(self.truncated).0 {
            return;
        }
        if index < self.truncated.0 {
            self.gap_above = Some((index, term));
            return;
        }
        let dropped = ((index - self.truncated.0) as usize).min(self.entries.len());
        self.entries.drain(..dropped);
        self.truncated = (index, term);
        self.gap_above = None;
        self.first_cached = self.first_cached.max(index + 1);
    }

    /// Handles a checkpoint's statement that the log reached `index`.
    pub(crate) fn recover_last(&mut self, index: u64) {
        if index > self.last() {
            self.entries.clear();
            self.gap_above.get_or_insert(self.truncated);
            self.truncated = (index, 0);
        }
    }

    pub(crate) fn recovery_is_complete(&self) -> Result<(), String> {
        match self.gap_above {
            Some((above, _)) => Err(format!(
                "entries {} to {} are missing and were not truncated",
                above + 1,
                self.truncated.0
            )),
            None => Ok(()),
        }
    }
}

impl Storage for ShardLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let mut hard_state = self.hard_state.clone();
        hard_state.commit = hard_state.commit.clamp(self.truncated.0, self.last());
        if hard_state.term == 0
            && let Some(leader) = self.first_leader
        {
            (hard_state.term, hard_state.vote) = (FIRST_TERM, leader);
        }
        Ok(RaftState::new(hard_state, self.conf_state.clone()))
    }

    /// Omits the payloads of normal entries if raft-rs only needs their metadata, as when counting
    /// configuration changes or listing committed entries. Apply reads payloads directly from this
    /// log. Entries to be sent to followers are complete.
    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if cairn_kv::safeguard!(s09_entries, low <= self.truncated.0) {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        if high > self.last() + 1 {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        let needs_payload = context.can_async();
        let mut read: VecDeque<Entry> = VecDeque::new();
        let max_size = max_size.into().unwrap_or(u64::MAX);
        let (mut entries, mut size) = (Vec::with_capacity((high - low) as usize), 0u64);
        for index in low..high {
            let indexed = self.indexed(index).expect("bounds were checked");
            let (entry_type, term) = (indexed.entry_type, indexed.term);
            let bare = Entry { entry_type, term, index, ..Entry::default() };
            let entry = match &indexed.data {
                _ if !needs_payload && entry_type == EntryType::EntryNormal as i32 => bare,
                Some(data) => Entry { data: data.clone(), ..bare },
                None => match self.next_read_back(index, &mut read, needs_payload)? {
                    Some(entry) => entry,
                    None if entries.is_empty() => {
                        return Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable));
                    }
                    None => break,
                },
            };
            size += 16 + entry.data.len() as u64;
            if size > max_size && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if cairn_kv::safeguard!(s10_term, index < self.truncated.0) {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        self.term_of(index).ok_or(raft::Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.truncated.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Called when a follower needs truncated entries or has no data. The snapshot's data is
    /// streamed outside Raft ([`crate::snapshot`]). This records the request, and returns the
    /// metadata once the follower has staged all of the data.
    fn snapshot(&self, _request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let mut snapshots = self.snapshots.lock();
        match snapshots.staged.get(&to) {
            Some(snapshot) if snapshot.get_metadata().index >= self.truncated.0 => Ok(snapshot.clone()),
            _ => {
                snapshots.staged.remove(&to);
                snapshots.requested.insert(to);
                Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64, bytes: usize) -> Entry {
        Entry { index, term, data: vec![index as u8; bytes], ..Entry::default() }
    }

    #[test]
    fn applied_payloads_are_evicted() {
        let mut log = ShardLog::new(1, LiveSegments::default());
        let position = LogPosition { segment: 1, offset: 4096 };
        log.append((1..=40).map(|i| entry(i, 1, 32 << 10)).collect(), position);
        assert!((1..=40).all(|i| log.payload(i).is_some()), "unapplied payloads stay cached");
        log.applied_to(30);
        let retained = (1..=40).filter(|i| log.payload(*i).is_some()).collect::<Vec<_>>();
        assert_eq!(retained, (23..=40).collect::<Vec<_>>());
        log.truncate(30);
        assert_eq!(
            (log.first_index().ok(), log.last(), log.term_of(30), log.term_of(29)),
            (Some(31), 40, Some(1), None)
        );
        assert_eq!(log.tail_bytes, 0);
        log.append(vec![entry(35, 2, 10)], LogPosition { segment: 2, offset: 4096 });
        assert_eq!((log.last(), log.term_of(35), log.oldest_segment()), (35, Some(2), Some(1)));
    }

    #[test]
    fn entries_are_size_limited_and_omit_unneeded_payloads() {
        let mut log = ShardLog::new(1, LiveSegments::default());
        log.append((1..=5).map(|i| entry(i, 1, 1000)).collect(), LogPosition { segment: 1, offset: 4096 });
        let metadata_only = log.entries(1, 6, None, GetEntriesContext::empty(false)).expect("there");
        assert_eq!(metadata_only.len(), 5);
        assert!(metadata_only.iter().all(|e| e.data.is_empty()));
        let sent = log.entries(1, 6, Some(2500), GetEntriesContext::empty(true)).expect("there");
        assert_eq!(sent.iter().map(|e| (e.index, e.data.len())).collect::<Vec<_>>(), [(1, 1000), (2, 1000)]);
        assert!(log.entries(5, 7, None, GetEntriesContext::empty(true)).is_err());
        // Evicted payloads are read from their segment. There is none here, which must be an error
        // and not a panic.
        log.applied_to(5);
        while log.first_cached <= 5 {
            log.evict_payload();
        }
        assert!(log.entries(1, 2, None, GetEntriesContext::empty(true)).is_err());
    }
}
