//! The storage of one session's temporary tables and sequences, on its own node.
//!
//! No other session can see them and they need not survive the process, so there is no log, no
//! lock and no snapshot. [`crate::Txn`] serves the keys of the objects in its
//! [`crate::TxnOptions::temporary`] from here, and grants their locks without a request.
//!
//! A session has at most one writing transaction. Each write gets a *position*: that of the last
//! committed write plus the transaction's write sequence number. A read sees the versions up to a
//! position, and a rollback discards those after one. A commit only advances the committed
//! position, so it cannot fail after the replicated part of the transaction has committed.

mod page;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Result;
use cairn_kv::env::Disk;
use cairn_kv::mvcc::SeqNum;
use parking_lot::Mutex;

use crate::Scan;
use crate::sequence::{Block, Sequence, SequenceState};
use crate::state::buffer::ReadPoints;
use page::{Page, PageFile, Version};

/// A scan returns after this many pages, so that its statement can be canceled.
const MAX_CHUNK_PAGES: usize = 8;

/// A transaction's id, and the sequence number at which it reads or writes.
type Access = (u64, SeqNum);

/// Receives a key and its value, and returns whether to continue.
type RowSink<'a> = dyn FnMut(&[u8], &[u8]) -> bool + Send + 'a;

/// The temporary objects of a session, by OID. Dropping it removes its file.
pub struct TempStore {
    object_of: fn(&[u8]) -> Option<u32>,
    state: Mutex<State>,
}

struct State {
    objects: BTreeMap<u32, Object>,
    file: PageFile,
    max_resident_bytes: usize,
    /// The position of the last committed write.
    committed: u64,
    /// The transaction that has uncommitted writes, and the last one's sequence number.
    writer: Option<Access>,
}

#[derive(Default)]
struct Object {
    /// The pages of an index, by their inclusive lower bounds. The first bound is empty.
    pages: BTreeMap<Bytes, Page>,
    /// No visible version has a higher position.
    last_write: u64,
    counter: Option<(Sequence, SequenceState)>,
}

impl TempStore {
    /// Creates an empty store. Pages beyond `max_resident_bytes` go to the file `name` on `disk`.
    /// `object_of` returns the object to which a stored key or a lock belongs.
    pub fn new(
        disk: Arc<dyn Disk>,
        name: String,
        max_resident_bytes: usize,
        object_of: fn(&[u8]) -> Option<u32>,
    ) -> TempStore {
        let (objects, file) = (BTreeMap::new(), PageFile::new(disk, name));
        TempStore {
            object_of,
            state: Mutex::new(State { objects, file, max_resident_bytes, committed: 0, writer: None }),
        }
    }

    /// Changes the limit of [`TempStore::new`]. It takes effect at the next access.
    pub fn set_max_resident_bytes(&self, bytes: usize) {
        self.state.lock().max_resident_bytes = bytes;
    }

    /// Declares an object or index as temporary. This must precede the first use of its keys.
    pub fn add(&self, id: u32) {
        self.state.lock().objects.entry(id).or_default();
    }

    /// Like [`TempStore::add`] for the state of a sequence, which keeps its position if it has one.
    pub fn add_sequence(&self, sequence: Sequence) {
        let mut state = self.state.lock();
        let counter = &mut state.objects.entry(sequence.id as u32).or_default().counter;
        let position =
            counter.take().map_or(SequenceState::next_is(sequence.start), |(_, position)| position);
        *counter = Some((sequence, position));
    }

    pub fn contains(&self, id: u32) -> bool {
        self.state.lock().objects.contains_key(&id)
    }

    /// Frees all objects except `live`. No rollback restores them.
    pub fn retain(&self, live: &BTreeSet<u32>) {
        let State { objects, file, .. } = &mut *self.state.lock();
        for (_, object) in objects.extract_if(.., |id, _| !live.contains(id)) {
            object.pages.into_values().for_each(|page| page.free(file));
        }
        file.remove_if_unused();
    }

    /// Returns the approximate size of an index in bytes, or `None` if it is not temporary.
    pub fn size(&self, id: u32) -> Option<u64> {
        Some(self.state.lock().objects.get(&id)?.pages.values().map(|page| page.bytes as u64).sum())
    }

    /// Takes `count` values from the sequence state `id`, or fewer at its limit. Returns `None` if
    /// it is not temporary.
    pub fn take_values(&self, id: u32, count: u64) -> Option<Block> {
        self.with_counter(id, |sequence, position| {
            let before = *position;
            Block { position: before, count: sequence.advance(position, count), ..Block::default() }
        })
    }

    /// Calls `access` with the definition and position of the sequence state `id`, if it is
    /// temporary.
    pub fn with_counter<T>(
        &self,
        id: u32,
        access: impl FnOnce(&Sequence, &mut SequenceState) -> T,
    ) -> Option<T> {
        let mut state = self.state.lock();
        let (sequence, position) = state.objects.get_mut(&id)?.counter.as_mut()?;
        Some(access(sequence, position))
    }

    /// Returns the id of the transaction that has uncommitted writes.
    pub fn writer(&self) -> Option<u64> {
        self.state.lock().writer.map(|(txn, _)| txn)
    }

    pub(crate) fn owns(&self, key: &[u8]) -> bool {
        (self.object_of)(key).is_some_and(|id| self.contains(id))
    }

    /// Returns the value of `key`, and whether it has a write that `access` does not see.
    pub(crate) fn get(&self, key: &[u8], access: Access) -> Result<(Option<Bytes>, bool)> {
        let mut state = self.state.lock();
        let upto = state.position(access);
        let (_, versions, _) = state.read_page(self.id_of(key), key, false)?;
        let versions = &versions[page::versions_of(&versions, key)];
        let is_hidden = versions.last().is_some_and(|last| last.position > upto);
        Ok((page::value_at(versions, upto).map(Bytes::copy_from_slice), is_hidden))
    }

    /// Like [`crate::Txn::read_span`], for a span within one index.
    pub(crate) fn scan(&self, scan: &Scan, access: Access, row: &mut RowSink<'_>) -> Result<Option<Bytes>> {
        let (id, upto) = (self.id_of(&scan.start), self.state.lock().position(access));
        assert!(!scan.end.is_empty(), "a temporary span is bounded");
        let Scan { mut start, mut end, reverse } = scan.clone();
        for _ in 0..MAX_CHUNK_PAGES {
            let (lower, versions, upper) =
                self.state.lock().read_page(id, if reverse { &end } else { &start }, reverse)?;
            let [from, to] = [&start, &end].map(|key| page::versions_of(&versions, key).start);
            let mut keys = versions[from..to].chunk_by(|a, b| a.key() == b.key());
            let stops =
                |key: &&[Version]| page::value_at(key, upto).is_some_and(|value| !row(key[0].key(), value));
            let stopped = if reverse { keys.rfind(stops) } else { keys.find(stops) };
            match stopped {
                Some(key) if reverse => end = Bytes::copy_from_slice(key[0].key()),
                Some(key) => start = [key[0].key(), &[0]].concat().into(),
                None if reverse => end = lower,
                None => start = upper.unwrap_or_else(|| end.clone()),
            }
            if stopped.is_some() || start >= end {
                break;
            }
        }
        Ok((start < end).then_some(if reverse { end } else { start }))
    }

    /// Writes a value or a deletion. Keeps the transaction's earlier values that `points` see.
    pub(crate) fn write(
        &self,
        key: &[u8],
        value: Option<&[u8]>,
        access: Access,
        points: &ReadPoints,
    ) -> Result<()> {
        let state = &mut *self.state.lock();
        assert!(
            state.writer.is_none_or(|(txn, seq)| txn == access.0 && seq <= access.1),
            "one transaction writes temporary rows, in order (write-sequence-numbers)"
        );
        state.make_room()?;
        state.writer = Some(access);
        let version = Version::new(key, value, state.position(access));
        let object = state.objects.get_mut(&self.id_of(key)).expect("the key is temporary");
        object.last_write = version.position;
        let (_, page) = object.find_page(key, false);
        page.load(&mut state.file, state.committed)?;
        let split = page.insert(&mut state.file, version, state.committed, points);
        object.pages.extend(split);
        Ok(())
    }

    /// Discards a transaction's writes after a sequence number.
    pub(crate) fn rollback_to(&self, access: Access) {
        let mut state = self.state.lock();
        if state.writer.is_some_and(|(txn, _)| txn == access.0) {
            let upto = state.position(access);
            for object in state.objects.values_mut().filter(|object| object.last_write > upto) {
                object.last_write = upto;
                object.pages.values_mut().for_each(|page| page.discard_after(upto));
            }
        }
    }

    /// Commits or discards the writes of the transaction `txn`.
    pub(crate) fn finish(&self, txn: u64, has_committed: bool) {
        if !has_committed {
            self.rollback_to((txn, 0));
        }
        let mut state = self.state.lock();
        if let Some((_, seq)) = state.writer.take_if(|(writer, _)| *writer == txn) {
            state.committed += u64::from(seq);
        }
    }

    fn id_of(&self, key: &[u8]) -> u32 {
        (self.object_of)(key).expect("the key is temporary")
    }
}

impl fmt::Debug for TempStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("TempStore").finish_non_exhaustive()
    }
}

/// The versions of a page, between its bounds. The last page has no upper bound.
type PageContents = (Bytes, Arc<Vec<Version>>, Option<Bytes>);

impl State {
    fn position(&self, (txn, seq): Access) -> u64 {
        self.committed + self.writer.filter(|(writer, _)| *writer == txn).map_or(0, |_| u64::from(seq))
    }

    /// Reads the page that [`Object::find_page`] selects, and removes it if it is empty.
    fn read_page(&mut self, id: u32, key: &[u8], is_before: bool) -> Result<PageContents> {
        self.make_room()?;
        let object = self.objects.get_mut(&id).expect("the key is temporary");
        let (lower, page) = object.find_page(key, is_before);
        let (lower, versions) = (lower.clone(), page.load(&mut self.file, self.committed)?);
        if versions.is_empty() && !lower.is_empty() {
            object.pages.remove(&lower).expect("it was just read").free(&mut self.file);
        }
        let upper = object
            .pages
            .range::<[u8], _>((Excluded(&lower[..]), Unbounded))
            .next()
            .map(|(key, _)| key.clone());
        Ok((lower, versions, upper))
    }

    /// Evicts the less recently used half of the pages if they exceed the limit.
    fn make_room(&mut self) -> Result<()> {
        if self.file.resident_bytes > self.max_resident_bytes {
            let pages = self.objects.values_mut().flat_map(|object| object.pages.values_mut());
            let mut resident: Vec<&mut Page> = pages.filter(|page| page.is_resident()).collect();
            resident.sort_unstable_by_key(|page| page.used_at);
            for page in resident {
                if self.file.resident_bytes > self.max_resident_bytes / 2 {
                    page.evict(&mut self.file)?;
                }
            }
        }
        Ok(())
    }
}

impl Object {
    /// Returns the page for `key`, or for the keys just before it, with its lower bound.
    fn find_page(&mut self, key: &[u8], is_before: bool) -> (&Bytes, &mut Page) {
        if self.pages.is_empty() {
            self.pages.insert(Bytes::new(), Page::default());
        }
        let upper = if is_before { Excluded(key) } else { Included(key) };
        self.pages.range_mut::<[u8], _>((Unbounded, upper)).next_back().expect("the first bound is empty")
    }
}
