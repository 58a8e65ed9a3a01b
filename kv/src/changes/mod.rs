//! Lists the versions that were committed in a span of keys and an interval of time. This is the
//! storage half of the change feed.
//!
//! The engine has all these versions, but finding them takes a catch-up scan of the span. Apply
//! therefore also copies new versions into a [`ChangeBuffer`], and [`read_page`] scans only the
//! spans for which that buffer is incomplete.

mod buffer;
mod catch_up;
mod summary;

use bytes::Bytes;

use crate::engine::Engine;
use crate::version::in_span;
use crate::{Error, Result, Timestamp};

pub use buffer::ChangeBuffer;
pub use summary::ChangeSummary;

/// A page accepts no more changes once it has this size.
const MAX_PAGE_BYTES: usize = 1 << 20;

/// The encoded value length of a deletion.
const DELETED: u32 = u32::MAX;

/// A committed write of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<'a> {
    pub key: &'a [u8],
    /// The commit timestamp.
    pub ts: Timestamp,
    /// `None` for a deletion.
    pub value: Option<&'a [u8]>,
}

/// Selects the changes of the keys in `[start, end)` with timestamps in `(after, upto]`. They are
/// ordered by key, and then newest first.
///
/// Two kinds of write may be missing: the deletion of a key that did not exist, and a
/// [`BulkLoad`](crate::effects::BulkLoad), which is not a commit.
#[derive(Clone, Debug, Default)]
pub struct ChangeQuery {
    pub start: Bytes,
    /// Empty for no upper bound.
    pub end: Bytes,
    /// Must not be zero.
    pub after: Timestamp,
    pub upto: Timestamp,
    /// Unless zero, an earlier page had the changes of the key `start` above this timestamp.
    pub resume_ts: Timestamp,
    /// Selects the entries of change logs ([`crate::version`]) instead of versions.
    pub selects_logs: bool,
    /// Selects spans that cover the changed keys, and possibly others, from the [`ChangeSummary`].
    /// This needs no history. A result has the start as its key and the end as its value, or no
    /// value if it is a single key. Results may overlap.
    pub selects_spans: bool,
}

/// The first part of the result of a [`ChangeQuery`].
#[derive(Debug, Default)]
pub struct ChangePage {
    /// Encoded [`Change`]s. There may be none even if more pages follow.
    pub changes: Vec<u8>,
    /// The `start` and `resume_ts` of the query for the next page, if there is one.
    pub resume: Option<(Bytes, Timestamp)>,
}

/// Reads one page. May block for as long as a scan of 100,000 keys takes.
///
/// The caller must ensure beforehand that all commits up to `query.upto` are applied, and check
/// afterwards that the GC threshold has not passed `query.after`.
pub fn read_page(engine: &dyn Engine, buffer: &ChangeBuffer, query: &ChangeQuery) -> Result<ChangePage> {
    if query.selects_spans {
        return Ok(buffer.summary.read_page(query));
    }
    let mut writer = PageWriter::default();
    let (end, buffered) = buffer.first_part(query);
    let part = ChangeQuery { end, ..query.clone() };
    let stopped_at = match buffered {
        Some(buffered) => buffered.read(&part, &mut writer).map(|()| None)?,
        None => catch_up::scan(engine, &part, &mut writer)?,
    };
    if writer.page.resume.is_none() {
        let next = stopped_at.or(Some(part.end).filter(|end| *end != query.end));
        writer.page.resume = next.map(|key| (key, Timestamp::ZERO));
    }
    Ok(writer.page)
}

impl<'a> Change<'a> {
    const HEADER_LEN: usize = 16;

    /// Appends the timestamp in 8 bytes, the lengths of key and value in 4 bytes each, the key and
    /// the value. Numbers are little-endian. Backup archives store this format.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.ts.0.to_le_bytes());
        out.extend_from_slice(&(self.key.len() as u32).to_le_bytes());
        out.extend_from_slice(&self.value.map_or(DELETED, |value| value.len() as u32).to_le_bytes());
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.value.unwrap_or_default());
    }

    /// Removes the first change from `input`. Returns `None` at the end, and fails if the change is
    /// truncated.
    #[inline]
    pub fn take(input: &mut &'a [u8]) -> Result<Option<Change<'a>>> {
        if input.is_empty() {
            return Ok(None);
        }
        let truncated = || Error::Corruption("an encoded change is truncated".into());
        let (ts, rest) = input.split_first_chunk().ok_or_else(truncated)?;
        let (key_len, rest) = rest.split_first_chunk().ok_or_else(truncated)?;
        let (value_len, rest) = rest.split_first_chunk().ok_or_else(truncated)?;
        let value_len = Some(u32::from_le_bytes(*value_len)).filter(|len| *len != DELETED);
        let (key, rest) =
            rest.split_at_checked(u32::from_le_bytes(*key_len) as usize).ok_or_else(truncated)?;
        let (value, rest) = rest.split_at_checked(value_len.unwrap_or(0) as usize).ok_or_else(truncated)?;
        *input = rest;
        Ok(Some(Change { key, ts: Timestamp(u64::from_le_bytes(*ts)), value: value_len.map(|_| value) }))
    }
}

impl ChangeQuery {
    /// Returns the highest timestamp that the query selects for `key`.
    fn upto_for(&self, key: &[u8]) -> Timestamp {
        if !self.resume_ts.is_zero() && key == &self.start[..] { self.resume_ts } else { self.upto }
    }

    fn selects(&self, change: &Change<'_>) -> bool {
        self.after < change.ts
            && change.ts <= self.upto_for(change.key)
            && in_span(change.key, &self.start, &self.end)
    }
}

/// Collects ordered changes until the page is full.
#[derive(Default)]
struct PageWriter {
    page: ChangePage,
    is_full: bool,
}

impl PageWriter {
    /// Adds a change. Returns false if it belongs to the next page.
    fn push(&mut self, change: Change<'_>) -> bool {
        if self.is_full {
            self.page.resume = Some((Bytes::copy_from_slice(change.key), change.ts));
            return false;
        }
        change.encode(&mut self.page.changes);
        self.is_full = self.page.changes.len() >= MAX_PAGE_BYTES;
        true
    }
}
