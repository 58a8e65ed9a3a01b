//! Decodes and validates the messages that transfer a Raft snapshot, and encodes the entries of a
//! chunk. `raft/proto/snapshot.proto` defines the messages.

use bytes::{Buf as _, BufMut as _, Bytes};
use cairn_kv::engine::Cf;
use cairn_kv::{Error, Result};
use prost::Message as _;

use crate::ShardId;
pub(super) use crate::proto::{Ack, Chunk, ClearedSpan, SnapshotFrame};
use crate::wal::record::SnapshotId;

/// Newest format of frames.
const FORMAT: u32 = 1;

/// Maximum number of unacknowledged chunks. The receiver buffers this many, starting at the next
/// expected one, so it can accept all chunks in flight in any order.
pub(super) const WINDOW_CHUNKS: usize = 64;

impl SnapshotFrame {
    pub(super) fn new(shard: ShardId, id: SnapshotId) -> SnapshotFrame {
        SnapshotFrame { format: FORMAT, shard, term: id.term, number: id.number, chunk: None, ack: None }
    }

    pub(super) fn id(&self) -> SnapshotId {
        SnapshotId { term: self.term, number: self.number }
    }

    pub(super) fn decode_frame(bytes: Bytes) -> Result<SnapshotFrame> {
        let frame = SnapshotFrame::decode(bytes)
            .map_err(|e| Error::Corruption(format!("undecodable frame of a snapshot: {e}")))?;
        if frame.format > FORMAT {
            return Err(Error::NewerFormat { found: frame.format, supported: FORMAT });
        }
        Ok(frame)
    }
}

impl Chunk {
    pub(super) fn cf(&self) -> Result<Cf> {
        Cf::ALL.get(self.family as usize).copied().ok_or_else(|| corrupt_chunk("an unknown family"))
    }

    /// Verifies the checksum of the entries.
    pub(super) fn has_valid_checksum(&self) -> bool {
        crc32c::crc32c(&self.entries) == self.checksum
    }

    /// Checks that the keys are in ascending order after `last`, and that the cleared spans are not
    /// empty.
    pub(super) fn check(&self, last: &[u8]) -> Result<()> {
        if self.clears.iter().any(|clear| clear.start >= clear.end) {
            return Err(corrupt_chunk("a cleared span is empty or inverted"));
        }
        let mut last = last.to_vec();
        self.for_each(|key, _| {
            if key <= &last[..] {
                return Err(corrupt_chunk("its keys are out of order"));
            }
            last.clear();
            last.extend_from_slice(key);
            Ok(())
        })
    }

    /// Calls `visit` with each entry.
    pub(super) fn for_each(&self, mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>) -> Result<()> {
        fn take<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8]> {
            let length = if rest.len() < 4 { usize::MAX } else { rest.get_u32() as usize };
            rest.split_off(..length).ok_or_else(|| corrupt_chunk("it ends early"))
        }
        let mut rest = &self.entries[..];
        while !rest.is_empty() {
            let (key, value) = (take(&mut rest)?, take(&mut rest)?);
            visit(key, value)?;
        }
        Ok(())
    }
}

/// Appends an entry to a chunk's buffer.
pub(super) fn put_entry(entries: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    for part in [key, value] {
        entries.put_u32(part.len() as u32);
        entries.extend_from_slice(part);
    }
}

pub(super) fn corrupt_chunk(what: &str) -> Error {
    Error::Corruption(format!("corrupt snapshot chunk: {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_round_trip_and_corruption_is_detected() {
        let mut entries = Vec::new();
        put_entry(&mut entries, b"a", b"");
        put_entry(&mut entries, b"b", b"value");
        let mut chunk =
            Chunk { checksum: crc32c::crc32c(&entries), entries: entries.into(), ..Chunk::default() };
        let mut found = Vec::new();
        let mut read = |chunk: &Chunk| {
            found.clear();
            chunk.for_each(|key, value| {
                found.push((key.to_vec(), value.to_vec()));
                Ok(())
            })?;
            Ok::<_, Error>(found.clone())
        };
        let expected = vec![(b"a".to_vec(), b"".to_vec()), (b"b".to_vec(), b"value".to_vec())];
        assert!(chunk.has_valid_checksum());
        assert_eq!(read(&chunk).expect("whole"), expected);
        chunk.entries = chunk.entries.slice(..chunk.entries.len() - 1);
        assert!(!chunk.has_valid_checksum());
        assert!(read(&chunk).is_err(), "an entry is cut short");
    }

    #[test]
    fn invalid_chunks_are_rejected() {
        let chunk = |keys: &[&str]| {
            let mut entries = Vec::new();
            keys.iter().for_each(|key| put_entry(&mut entries, key.as_bytes(), b"v"));
            Chunk { entries: entries.into(), ..Chunk::default() }
        };
        let clear =
            |start: &'static str, end: &'static str| ClearedSpan { start: start.into(), end: end.into() };
        assert!(chunk(&["a", "b"]).check(b"").is_ok());
        assert!(chunk(&["b"]).check(b"a").is_ok());
        assert!(chunk(&["b"]).check(b"b").is_err(), "it repeats the file's last key");
        assert!(chunk(&["b", "a"]).check(b"").is_err());
        assert!(chunk(&["a", "a"]).check(b"").is_err());
        assert!(Chunk { clears: vec![clear("a", "b")], ..chunk(&[]) }.check(b"").is_ok());
        assert!(Chunk { clears: vec![clear("b", "a")], ..chunk(&[]) }.check(b"").is_err());
        assert!(Chunk { family: 9, ..chunk(&[]) }.cf().is_err());
    }
}
