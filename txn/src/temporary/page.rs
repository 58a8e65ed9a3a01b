//! The pages of temporary indexes, and the file that holds those which are not in memory.
//!
//! A page has all versions of some consecutive keys. Rolled-back and superseded versions are
//! removed when the page is next used, so neither a rollback nor a commit reads the file.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use cairn_kv::env::{Disk, DiskFile};
use cairn_kv::mvcc::SeqNum;
use cairn_kv::{Error, Result};

use crate::state::buffer::ReadPoints;

/// A page is split when it exceeds this size, unless it has only one key.
const MAX_PAGE_BYTES: usize = 16 << 10;

/// Bytes counted per version in addition to its key and value. The stored form needs fewer.
const VERSION_OVERHEAD: usize = 48;

/// A value or a deletion.
#[derive(Clone)]
pub(super) struct Version {
    /// The key, followed by the value.
    data: Box<[u8]>,
    key_len: u32,
    is_deleted: bool,
    pub(super) position: u64,
}

#[derive(Default)]
pub(super) struct Page {
    /// Ascending by key and position. `None` if the page is not in memory.
    versions: Option<Arc<Vec<Version>>>,
    /// The offset and length of an up-to-date copy in the file.
    slot: Option<(u64, usize)>,
    /// The size in memory.
    pub(super) bytes: usize,
    /// The value of [`PageFile::accesses`] at the last use.
    pub(super) used_at: u64,
    /// No visible version has a higher position.
    last_write: u64,
    has_rolled_back: bool,
    /// Some version becomes garbage when this position is committed.
    prune_at: Option<u64>,
}

/// A file of slots whose sizes are powers of two. It exists only while it holds pages.
pub(super) struct PageFile {
    disk: Arc<dyn Disk>,
    name: String,
    file: Option<Arc<dyn DiskFile>>,
    end: u64,
    /// The offsets of unused slots, by size.
    free: BTreeMap<usize, Vec<u64>>,
    /// The total size of the pages in memory.
    pub(super) resident_bytes: usize,
    accesses: u64,
}

/// Returns the indexes of the versions of `key`, or the empty range at which they belong.
pub(super) fn versions_of(all: &[Version], key: &[u8]) -> Range<usize> {
    let start = all.partition_point(|version| version.key() < key);
    start..start + all[start..].iter().take_while(|version| version.key() == key).count()
}

/// Returns the value that a read at position `upto` finds among the versions of one key.
pub(super) fn value_at(versions: &[Version], upto: u64) -> Option<&[u8]> {
    let version = versions.iter().rfind(|version| version.position <= upto)?;
    (!version.is_deleted).then(|| &version.data[version.key_len as usize..])
}

impl Version {
    pub(super) fn new(key: &[u8], value: Option<&[u8]>, position: u64) -> Version {
        let data = [key, value.unwrap_or_default()].concat().into();
        Version { data, key_len: key.len() as u32, is_deleted: value.is_none(), position }
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.data[..self.key_len as usize]
    }

    fn size(&self) -> usize {
        self.data.len() + VERSION_OVERHEAD
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.position);
        out.put_u8(self.is_deleted.into());
        out.put_u32_le(self.key_len);
        out.put_u32_le(self.data.len() as u32);
        out.put_slice(&self.data);
    }

    fn decode(input: &mut &[u8]) -> Option<Version> {
        let mut header = input.split_off(..17)?;
        let (position, is_deleted) = (header.get_u64_le(), header.get_u8() != 0);
        let (key_len, len) = (header.get_u32_le(), header.get_u32_le());
        let data = input.split_off(..len as usize)?.into();
        (0 < key_len && key_len <= len).then_some(Version { data, key_len, is_deleted, position })
    }
}

impl Page {
    pub(super) fn is_resident(&self) -> bool {
        self.versions.is_some()
    }

    /// Brings the page into memory, removes its garbage and returns its versions.
    pub(super) fn load(&mut self, file: &mut PageFile, committed: u64) -> Result<Arc<Vec<Version>>> {
        if self.versions.is_none() {
            self.versions = Some(Arc::new(self.slot.map_or(Ok(Vec::new()), |slot| file.read(slot))?));
            file.resident_bytes += self.bytes;
        }
        file.accesses += 1;
        self.used_at = file.accesses;
        if std::mem::take(&mut self.has_rolled_back) || self.prune_at.take_if(|at| *at <= committed).is_some()
        {
            let last_write = self.last_write;
            let versions = self.modify(file);
            versions.retain(|version| version.position <= last_write);
            versions.dedup_by(|newer, older| {
                let supersedes = newer.position <= committed && newer.key() == older.key();
                if supersedes {
                    std::mem::swap(newer, older);
                }
                supersedes
            });
            versions.retain(|version| !version.is_deleted || version.position > committed);
            let bytes = versions.iter().map(Version::size).sum();
            self.set_bytes(file, bytes);
        }
        Ok(Arc::clone(self.versions.as_ref().expect("it was loaded")))
    }

    /// Adds the newest version of a key to a page that was just loaded. If that splits the page,
    /// returns the upper part with its lower bound.
    pub(super) fn insert(
        &mut self,
        file: &mut PageFile,
        version: Version,
        committed: u64,
        points: &ReadPoints,
    ) -> Option<(Bytes, Page)> {
        let (position, is_deleted, mut bytes) =
            (version.position, version.is_deleted, self.bytes + version.size());
        let versions = self.modify(file);
        let own = versions_of(versions, version.key());
        let is_appended = own.start == versions.len();
        versions.insert(own.end, version);
        for at in own.clone().rev() {
            let [from, next] =
                [at, at + 1].map(|at| versions[at].position.saturating_sub(committed) as SeqNum);
            if from > 0 && !points.is_visible(from, next) {
                bytes -= versions.remove(at).size();
            }
        }
        let mut upper = Vec::new();
        if bytes > MAX_PAGE_BYTES {
            // Ascending insertions leave full pages behind.
            let middle = if is_appended { own.start } else { versions.len() / 2 };
            let Range { start, end } = versions_of(versions, versions[middle].key());
            upper = versions.split_off(if start > 0 { start } else { end });
            versions.shrink_to_fit();
        }
        self.last_write = position;
        if is_deleted || !own.is_empty() {
            self.prune_at = Some(position);
        }
        self.set_bytes(file, bytes);
        let bound = Bytes::copy_from_slice(upper.first()?.key());
        let bytes: usize = upper.iter().map(Version::size).sum();
        self.bytes -= bytes;
        Some((bound, Page { versions: Some(Arc::new(upper)), bytes, ..*self }))
    }

    /// Rolls back the versions after position `upto`.
    pub(super) fn discard_after(&mut self, upto: u64) {
        if self.last_write > upto {
            (self.last_write, self.has_rolled_back) = (upto, true);
        }
    }

    /// Moves a resident page to the file. After an error it is still in memory.
    pub(super) fn evict(&mut self, file: &mut PageFile) -> Result<()> {
        if self.slot.is_none() && self.bytes > 0 {
            let mut encoded = Vec::with_capacity(self.bytes);
            for version in self.versions.as_deref().expect("the page is resident") {
                version.encode(&mut encoded);
            }
            self.slot = Some(file.write(&encoded)?);
        }
        self.versions = None;
        file.resident_bytes -= self.bytes;
        Ok(())
    }

    pub(super) fn free(mut self, file: &mut PageFile) {
        file.release(self.slot.take());
        if self.is_resident() {
            self.set_bytes(file, 0);
        }
    }

    fn modify(&mut self, file: &mut PageFile) -> &mut Vec<Version> {
        file.release(self.slot.take());
        Arc::make_mut(self.versions.as_mut().expect("the page is resident"))
    }

    fn set_bytes(&mut self, file: &mut PageFile, bytes: usize) {
        file.resident_bytes = file.resident_bytes + bytes - self.bytes;
        self.bytes = bytes;
    }
}

impl PageFile {
    pub(super) fn new(disk: Arc<dyn Disk>, name: String) -> PageFile {
        PageFile { disk, name, file: None, end: 0, free: BTreeMap::new(), resident_bytes: 0, accesses: 0 }
    }

    pub(super) fn remove_if_unused(&mut self) {
        if self.free.iter().map(|(size, offsets)| (size * offsets.len()) as u64).sum::<u64>() == self.end {
            self.remove();
        }
    }

    fn remove(&mut self) {
        (self.end, self.free) = (0, BTreeMap::new());
        if self.file.take().is_some()
            && let Err(error) = self.disk.remove(&self.name)
        {
            tracing::warn!(%error, "failed to remove the file of a session's temporary tables");
        }
    }

    fn read(&self, (offset, len): (u64, usize)) -> Result<Vec<Version>> {
        let mut encoded = vec![0; len];
        let read = self.file.as_ref().expect("the page was written").read_at(offset, &mut encoded)?;
        let (mut rest, mut versions) = (&encoded[..], Vec::new());
        while !rest.is_empty() {
            let version = Version::decode(&mut rest).filter(|_| read == len);
            versions.push(
                version
                    .ok_or_else(|| Error::Corruption(format!("temporary file {} is damaged", self.name)))?,
            );
        }
        Ok(versions)
    }

    fn write(&mut self, encoded: &[u8]) -> Result<(u64, usize)> {
        if self.file.is_none() {
            self.file = Some(self.disk.open(&self.name, true)?);
        }
        let size = encoded.len().next_power_of_two();
        let free = self.free.entry(size).or_default();
        let offset = free.last().copied().unwrap_or(self.end);
        self.file.as_ref().expect("it was opened").write_at(offset, encoded)?;
        if free.pop().is_none() {
            self.end += size as u64;
        }
        Ok((offset, encoded.len()))
    }

    fn release(&mut self, slot: Option<(u64, usize)>) {
        if let Some((offset, len)) = slot {
            self.free.entry(len.next_power_of_two()).or_default().push(offset);
        }
    }
}

impl Drop for PageFile {
    fn drop(&mut self) {
        self.remove();
    }
}
