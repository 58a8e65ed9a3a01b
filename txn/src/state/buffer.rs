//! The write buffer of a transaction (invariant `write-sequence-numbers`).
//!
//! Each key keeps its values by sequence number, so that a statement sees only earlier writes and a
//! savepoint can undo later ones. A sequence number identifies a statement, or one command within
//! it. If a key is written several times under one number, the last write wins.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use cairn_kv::mvcc::{ProvisionalValue, SeqNum};
use smallvec::SmallVec;

use crate::state::key_hash::KeyHash;

/// A value or deletion written by the transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BufferedValue {
    Value(Bytes),
    Deleted,
    /// An entry of the transaction's [change log](crate::Txn::append_log). Reads see a deletion.
    LogEntry(Bytes),
}

impl BufferedValue {
    /// Returns the value, or `None` for a deletion.
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            BufferedValue::Value(value) => Some(value),
            BufferedValue::Deleted | BufferedValue::LogEntry(_) => None,
        }
    }

    /// Returns the size of the value or log entry.
    pub fn stored_bytes(&self) -> usize {
        match self {
            BufferedValue::Value(bytes) | BufferedValue::LogEntry(bytes) => bytes.len(),
            BufferedValue::Deleted => 0,
        }
    }

    /// Returns the form in which requests and intents hold a write with sequence number `seq`.
    pub fn to_provisional(&self, seq: SeqNum) -> ProvisionalValue {
        let log_entry = if let BufferedValue::LogEntry(entry) = self { Some(entry.clone()) } else { None };
        ProvisionalValue { seq, value: self.value().cloned(), log_entry }
    }
}

/// A key's values, ascending by sequence number.
pub type Values = SmallVec<[(SeqNum, BufferedValue); 1]>;

/// The sequence numbers, ascending, at which the transaction can still read its own writes or roll
/// back to: those of running statements, savepoints and suspended portals. An older value of a key
/// can be discarded once it is visible at none of them.
#[derive(Clone, Debug, Default)]
pub struct ReadPoints(pub SmallVec<[SeqNum; 4]>);

impl ReadPoints {
    /// Returns whether a value written at `from` and overwritten at `next` is visible at any of the
    /// points.
    pub fn is_visible(&self, from: SeqNum, next: SeqNum) -> bool {
        let first = self.0.partition_point(|point| *point < from);
        self.0.get(first).is_some_and(|point| *point < next)
    }
}

/// One key's buffered writes.
#[derive(Clone, Debug)]
pub struct BufferEntry {
    pub hash: KeyHash,
    /// Never empty.
    pub values: Values,
    /// Whether the key had no value before these writes; see [`crate::Txn::put_new`].
    pub is_new: bool,
}

impl BufferEntry {
    /// Returns the value that a read at `seq` sees.
    pub fn at(&self, seq: SeqNum) -> Option<&BufferedValue> {
        self.values.iter().rev().find(|(written, _)| *written <= seq).map(|(_, value)| value)
    }
}

/// Framing bytes per write in a Raft command, in addition to the key and value.
const ENTRY_OVERHEAD: usize = 32;

/// Buffered writes in key order.
#[derive(Default)]
pub struct WriteBuffer {
    entries: BTreeMap<Bytes, BufferEntry>,
    bytes: usize,
}

impl WriteBuffer {
    /// Buffers a write, and discards older values of the key that are not visible at any of
    /// `points`. `is_new` counts only for the first write of a key.
    pub fn write(
        &mut self,
        (key, hash): (Bytes, KeyHash),
        is_new: bool,
        seq: SeqNum,
        value: BufferedValue,
        points: &ReadPoints,
    ) {
        self.bytes += size(&key, &value);
        let key_len = key.len();
        match self.entries.entry(key) {
            std::collections::btree_map::Entry::Vacant(vacant) => {
                let mut values = SmallVec::new();
                values.push((seq, value));
                vacant.insert(BufferEntry { hash, values, is_new });
            }
            std::collections::btree_map::Entry::Occupied(mut occupied) => {
                let values = &mut occupied.get_mut().values;
                let (last, old) = values.last_mut().expect("an entry has a value");
                assert!(*last <= seq, "sequence numbers never decrease (write-sequence-numbers)");
                if *last == seq {
                    self.bytes -= key_len + old.stored_bytes() + ENTRY_OVERHEAD;
                    *old = value;
                } else {
                    values.push((seq, value));
                    let mut at = 0;
                    while let Some((next, _)) = values.get(at + 1) {
                        if points.is_visible(values[at].0, *next) {
                            at += 1;
                        } else {
                            let (_, hidden) = values.remove(at);
                            self.bytes -= key_len + hidden.stored_bytes() + ENTRY_OVERHEAD;
                        }
                    }
                }
            }
        }
    }

    /// Discards every write with a sequence number above `seq`.
    pub fn rollback_to(&mut self, seq: SeqNum) {
        let mut bytes = 0;
        self.entries.retain(|key, entry| {
            while entry.values.last().is_some_and(|(written, _)| *written > seq) {
                entry.values.pop();
            }
            bytes += entry.values.iter().map(|(_, value)| size(key, value)).sum::<usize>();
            !entry.values.is_empty()
        });
        self.bytes = bytes;
    }

    /// Returns the buffered write of `key` that a read at `seq` sees.
    pub fn get(&self, key: &[u8], seq: SeqNum) -> Option<&BufferedValue> {
        self.entries.get(key)?.at(seq)
    }

    /// Returns whether `key` has a buffered write that a read at `seq` does not see.
    pub fn is_written_after(&self, key: &[u8], seq: SeqNum) -> bool {
        self.entries.get(key).and_then(|entry| entry.values.last()).is_some_and(|(last, _)| *last > seq)
    }

    /// Returns the buffered writes in `[start, end)` that a read at `seq` sees.
    pub fn range<'a>(
        &'a self,
        start: &'a [u8],
        end: &'a [u8],
        seq: SeqNum,
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a BufferedValue)> {
        let upper = if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(end) };
        let empty = !end.is_empty() && start >= end;
        let bounds = if empty {
            (Bound::Excluded(start), Bound::Included(start))
        } else {
            (Bound::Included(start), upper)
        };
        // An excluded start that equals an included end is an empty range that BTreeMap accepts.
        self.entries.range::<[u8], _>(bounds).filter_map(move |(key, entry)| Some((key, entry.at(seq)?)))
    }

    /// Returns all entries in key order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Bytes, &BufferEntry)> {
        self.entries.iter()
    }

    /// Removes and returns all entries.
    pub fn take(&mut self) -> BTreeMap<Bytes, BufferEntry> {
        self.bytes = 0;
        std::mem::take(&mut self.entries)
    }

    /// Restores entries from [`WriteBuffer::take`] after a failed flush.
    pub fn put_back(&mut self, entries: BTreeMap<Bytes, BufferEntry>) {
        assert!(self.entries.is_empty(), "the buffer was written during a flush");
        self.bytes = entries
            .iter()
            .flat_map(|(key, entry)| entry.values.iter().map(move |(_, value)| size(key, value)))
            .sum();
        self.entries = entries;
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the approximate size of a Raft command that contains the whole buffer.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

fn size(key: &Bytes, value: &BufferedValue) -> usize {
    key.len() + value.stored_bytes() + ENTRY_OVERHEAD
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(buffer: &mut WriteBuffer, key: &'static str, seq: SeqNum, value: Option<&'static str>) {
        let key = Bytes::from_static(key.as_bytes());
        let value = value.map_or(BufferedValue::Deleted, |value| {
            BufferedValue::Value(Bytes::from_static(value.as_bytes()))
        });
        let hash = KeyHash::of(&key);
        buffer.write((key, hash), false, seq, value, &ReadPoints(SmallVec::from_slice(&[0, 1, 2])));
    }

    fn show(buffer: &WriteBuffer, seq: SeqNum) -> String {
        let keys = buffer.range(b"", b"", seq);
        keys.map(|(key, value)| {
            let value = value.value().map_or("-".into(), |value| value.escape_ascii().to_string());
            format!("{}={} ", key.escape_ascii(), value)
        })
        .collect()
    }

    #[test]
    fn reads_see_their_sequence_number() {
        let mut buffer = WriteBuffer::default();
        put(&mut buffer, "a", 1, Some("a1"));
        put(&mut buffer, "b", 2, Some("b2"));
        put(&mut buffer, "a", 3, None);
        assert_eq!(show(&buffer, 0), "");
        assert_eq!(show(&buffer, 1), "a=a1 ");
        assert_eq!(show(&buffer, 2), "a=a1 b=b2 ");
        assert_eq!(show(&buffer, 3), "a=- b=b2 ");
        assert_eq!(buffer.range(b"b", b"a", 9).count(), 0);
        assert_eq!(buffer.range(b"a", b"a", 9).count(), 0);
        let bytes = buffer.bytes();
        buffer.rollback_to(2);
        assert_eq!(show(&buffer, 9), "a=a1 b=b2 ");
        assert!(buffer.bytes() < bytes);
        buffer.rollback_to(0);
        assert!(buffer.is_empty());
        assert_eq!(buffer.bytes(), 0);
    }

    #[test]
    fn invisible_values_are_discarded() {
        let mut buffer = WriteBuffer::default();
        put(&mut buffer, "a", 1, Some("long value"));
        let one = buffer.bytes();
        for seq in 3..100 {
            put(&mut buffer, "a", seq, Some("long again"));
            assert_eq!(buffer.bytes(), 2 * one, "the first value is visible at points 1 and 2");
        }
        assert_eq!((show(&buffer, 2), show(&buffer, 99)), ("a=long value ".into(), "a=long again ".into()));
        buffer.rollback_to(2);
        assert_eq!((show(&buffer, 99), buffer.bytes()), ("a=long value ".into(), one));
    }

    #[test]
    fn a_key_that_was_deleted_first_is_not_new() {
        let mut buffer = WriteBuffer::default();
        put(&mut buffer, "a", 1, None);
        for key in [b"a", b"b"] {
            let (key, hash) = (Bytes::from_static(key), KeyHash::of(key));
            buffer.write((key, hash), true, 1, BufferedValue::Value(Bytes::new()), &ReadPoints::default());
        }
        assert!(buffer.iter().map(|(_, entry)| entry.is_new).eq([false, true]));
    }

    #[test]
    fn write_with_same_seq_replaces_value() {
        let mut buffer = WriteBuffer::default();
        put(&mut buffer, "a", 1, Some("long value"));
        let bytes = buffer.bytes();
        put(&mut buffer, "a", 1, Some("long again"));
        assert_eq!(buffer.bytes(), bytes);
        assert_eq!(show(&buffer, 1), "a=long again ");
    }
}
