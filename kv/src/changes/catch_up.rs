//! The catch-up scan, which finds changes in the `data` and `history` column families.
//!
//! A tombstone disappears within seconds, or when its key is inserted again (invariant
//! `tombstone-threshold`). The scan therefore derives a deletion from an old version that was
//! superseded at a timestamp at which the key has no version.

use bytes::Bytes;

use super::{Change, ChangeQuery, PageWriter};
use crate::engine::{Cf, Engine, EngineIter};
use crate::version::{self, HEADER_LEN, history_key, in_span, parse_history_key, physical_end};
use crate::{Result, Timestamp};

/// Maximum number of keys examined for one page.
const MAX_SCANNED_KEYS: usize = 100_000;

/// Adds changes to `page` until it is full. Returns the next key if it has stopped for another
/// reason before the end of the span.
pub(super) fn scan(engine: &dyn Engine, query: &ChangeQuery, page: &mut PageWriter) -> Result<Option<Bytes>> {
    if query.selects_logs {
        return scan_logs(engine, query, page);
    }
    // Open `data` first, because versions move from `data` to `history` (invariant `gc-threshold`).
    let mut data = engine.iter(Cf::Data, &query.start, &query.end)?;
    let mut history = engine.iter(Cf::History, &query.start, &physical_end(&query.end))?;
    data.seek_to_first();
    history.seek_to_first();
    let (mut key, mut scanned) = (Vec::new(), 0);
    loop {
        data.status()?;
        history.status()?;
        let old_key = history.entry().map(|(stored, _)| parse_history_key(stored)).transpose()?;
        let next = data.entry().map(|(key, _)| key).into_iter().chain(old_key.map(|(key, _)| key)).min();
        let Some(next) = next.filter(|next| in_span(next, &[], &query.end)) else { return Ok(None) };
        if scanned == MAX_SCANNED_KEYS {
            return Ok(Some(Bytes::copy_from_slice(next)));
        }
        scanned += 1;
        next.clone_into(&mut key);

        let mut emit = |ts: Timestamp, value: Option<&[u8]>| {
            let change = Change { key: &key, ts, value };
            !query.selects(&change) || page.push(change)
        };
        let mut successor = Timestamp::MAX;
        if let Some((_, stored)) = data.entry().filter(|(newest, _)| **newest == key[..]) {
            let header = version::header(&key, stored)?;
            if !emit(header.ts, (!header.tombstone).then_some(&stored[HEADER_LEN..])) {
                return Ok(None);
            }
            successor = header.ts;
            data.next();
        }
        // A write between the opening of the iterators puts the version just seen in both.
        skip_above(&mut *history, &key, query.upto_for(&key).min(successor.prev()))?;
        while let Some(ts) = version_of(&*history, &key)? {
            let superseded_at = version::header(&key, history.value())?.ts;
            let is_deleted = superseded_at != successor;
            let is_log_entry = superseded_at == ts;
            if !is_log_entry
                && (is_deleted && !emit(superseded_at, None)
                    || !emit(ts, Some(&history.value()[HEADER_LEN..])))
            {
                return Ok(None);
            }
            successor = ts;
            history.next();
            if ts <= query.after {
                skip_above(&mut *history, &key, Timestamp::ZERO)?;
            }
        }
    }
}

/// Like [`scan`], for the entries of change logs. They are only in `history`.
fn scan_logs(engine: &dyn Engine, query: &ChangeQuery, page: &mut PageWriter) -> Result<Option<Bytes>> {
    let mut history = engine.iter(Cf::History, &query.start, &physical_end(&query.end))?;
    history.seek_to_first();
    let mut scanned = 0;
    while let Some((stored, value)) = history.entry() {
        let (key, ts) = parse_history_key(stored)?;
        if !in_span(key, &[], &query.end) {
            break;
        }
        // The next page must start at a higher key, however many versions this one has.
        if scanned >= MAX_SCANNED_KEYS && key > &query.start[..] {
            return Ok(Some(Bytes::copy_from_slice(key)));
        }
        let is_log_entry = version::header(key, value)?.ts == ts;
        let change = Change { key, ts, value: Some(&value[HEADER_LEN..]) };
        if is_log_entry && query.selects(&change) && !page.push(change) {
            break;
        }
        scanned += 1;
        history.next();
    }
    history.status().map(|()| None)
}

/// Returns the timestamp of the iterator's entry if that is a version of `key`.
fn version_of(history: &dyn EngineIter, key: &[u8]) -> Result<Option<Timestamp>> {
    let Some((stored, _)) = history.entry() else { return history.status().map(|()| None) };
    let (found, ts) = parse_history_key(stored)?;
    Ok((found == key).then_some(ts))
}

/// Moves past the versions of `key` above `ts`.
fn skip_above(history: &mut dyn EngineIter, key: &[u8], ts: Timestamp) -> Result<()> {
    if version_of(history, key)?.is_some_and(|found| found > ts) {
        history.seek(&history_key(key, ts));
    }
    Ok(())
}
