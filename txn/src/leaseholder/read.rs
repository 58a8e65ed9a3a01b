//! Reads of committed versions, of the reader's own intents, and of those that are as good as versions
//! ([`super::intent_holder`]).

use std::iter::Peekable;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::mvcc::block::{self, Block, Row as BlockRow};
use cairn_kv::mvcc::{self, Gaps, LockValue, RowVisitor, Scanner, SeqNum, Strength, TxnId};
use cairn_kv::version::{in_span, physical_end};
use cairn_kv::{Timestamp, injected};

use super::admit::behind;
use super::intent_holder::IntentHolder;
use super::slot::{KeyHash, Stamp};
use super::{Leaseholder, Own};
use crate::garbage;
use crate::gateway::buffer::Written;
use crate::{CancelToken, TxnError};

/// Rows after which a chunk of a scan ends, so that others run and cancellation is noticed.
pub const CHUNK_ROWS: usize = 4_096;

/// Intents merged into one chunk of a scan, and their bytes: so few that the chunk mostly has all of them, also where each
/// other row has none.
const CHUNK_INTENTS: usize = 1_536;
const CHUNK_BYTES: usize = 128 << 10;

/// Intents that a block counts for before it is read.
const KEYS_OF_A_BLOCK: usize = 256;

/// Shown key and value of each row of a scan; says whether to go on.
pub type Row<'a> = dyn FnMut(&[u8], &[u8]) -> bool + Send + 'a;

/// What a read sees of a transaction's intents: of its own, or of one that has committed and is not resolved yet.
#[derive(Clone, Copy)]
pub struct SeenIntents<'a> {
    /// The transaction.
    pub holder: &'a Arc<IntentHolder>,
    /// Rolled-back sequence numbers, both ends included.
    pub ignored: &'a [(SeqNum, SeqNum)],
    /// Writes up to this sequence number are seen.
    pub seq: SeqNum,
}

impl SeenIntents<'_> {
    fn sees(&self, seq: SeqNum) -> bool {
        seq <= self.seq && !self.ignored.iter().any(|(first, last)| (*first..=*last).contains(&seq))
    }

    /// What is seen of a key's own intent, with its number.
    fn visible(&self, intent: LockValue) -> Option<(SeqNum, Written)> {
        let seen = intent.values.into_iter().rev().find(|value| self.sees(value.seq))?;
        Some((seen.seq, written(seen.value)))
    }
}

fn written(value: Option<Bytes>) -> Written {
    value.map_or(Written::Deleted, Written::Value)
}

/// Looks keys up in a transaction's blocks of intents; for neighbours it reads a block once.
pub struct BlockReader<'a> {
    holder: &'a Arc<IntentHolder>,
    /// Where the present block begins, and how far it is known.
    around: Option<(Bytes, Bytes)>,
    seq: SeqNum,
    rows: Vec<BlockRow>,
}

impl<'a> BlockReader<'a> {
    /// Has read nothing yet.
    pub fn new(holder: &'a Arc<IntentHolder>) -> BlockReader<'a> {
        BlockReader { holder, around: None, seq: 0, rows: Vec::new() }
    }

    /// What the transaction has of `key` in a block that is not resolved, with its number.
    pub fn find(&mut self, engine: &dyn Engine, key: &[u8]) -> Result<Option<(SeqNum, Written)>, TxnError> {
        let Some(first) = self.holder.block_over(key) else { return Ok(None) };
        let is_read = |(begin, end): &(Bytes, Bytes)| *begin == first && &end[..] >= key;
        if !self.around.as_ref().is_some_and(is_read) {
            (self.seq, self.rows) = block::rows_around(engine, &self.holder.identity.txn_id, &first, key)?;
            self.around = self.rows.last().map(|(last, _)| (first, last.clone()));
            if self.rows.is_empty() {
                self.holder.narrow(engine, key)?;
            }
        }
        let found = self.rows.binary_search_by(|(own, _)| own.as_ref().cmp(key));
        Ok(found.ok().map(|at| (self.seq, written(self.rows[at].1.clone()))))
    }
}

/// Intents as a scan sees them. There are many, so they only say where in what was read their keys and values are.
#[derive(Default)]
struct Intents {
    sources: Vec<Bytes>,
    found: Vec<Intent>,
    /// Of all sources.
    bytes: usize,
}

struct Intent {
    key: Place,
    value: Option<Place>,
    /// Of several on one key the greatest counts: whose it is, and its number.
    rank: (usize, SeqNum),
}

/// A part of a source.
#[derive(Clone, Copy)]
struct Place {
    source: u32,
    start: u32,
    end: u32,
}

/// A key that was written, with its value; none: it was deleted.
pub type OwnWrite<'a> = (&'a [u8], Option<&'a [u8]>);

/// A buffered write as [`merge`] wants it.
pub fn own_write<'a>((key, written): (&'a Bytes, &'a Written)) -> OwnWrite<'a> {
    (key, written.value().map(|value| &value[..]))
}

impl Intents {
    fn source(&mut self, bytes: Bytes) -> Place {
        let place = Place { source: self.sources.len() as u32, start: 0, end: bytes.len() as u32 };
        self.bytes += bytes.len();
        self.sources.push(bytes);
        place
    }

    fn add(&mut self, key: Bytes, written: &Written, rank: (usize, SeqNum)) {
        let (key, value) = (self.source(key), written.value().map(|value| self.source(value.clone())));
        self.found.push(Intent { key, value, rank });
    }

    /// Adds those of a block that lie in `[start, end)`.
    fn add_block(
        &mut self,
        block: &Block,
        rank: (usize, SeqNum),
        start: &[u8],
        end: &[u8],
    ) -> Result<(), TxnError> {
        let whole = self.source(block.entries.clone());
        let place = |part: Range<usize>| Place { start: part.start as u32, end: part.end as u32, ..whole };
        let ends_within = in_span(&block.last, start, end);
        let (mut rows, mut is_within) = (block.rows(), false);
        while let Some(row) = rows.next_place() {
            let (key, value) = row?;
            // Keys ascend: mostly one look is enough.
            is_within = is_within && ends_within || in_span(&block.entries[key.clone()], start, end);
            if is_within {
                self.found.push(Intent { key: place(key), value: value.map(place), rank });
            }
        }
        Ok(())
    }

    fn bytes(&self, place: Place) -> &[u8] {
        &self.sources[place.source as usize][place.start as usize..place.end as usize]
    }

    fn key(&self, intent: &Intent) -> &[u8] {
        self.bytes(intent.key)
    }

    /// Leaves one for each key, ascending.
    fn sort(&mut self) {
        if self.found.is_sorted_by(|a, b| self.key(a) < self.key(b)) {
            return;
        }
        let mut found = std::mem::take(&mut self.found);
        found.sort_by(|a, b| self.key(a).cmp(self.key(b)).then(b.rank.cmp(&a.rank)));
        found.dedup_by(|hidden, seen| self.key(hidden) == self.key(seen));
        self.found = found;
    }

    fn iter(&self) -> impl DoubleEndedIterator<Item = OwnWrite<'_>> {
        self.found.iter().map(|intent| (self.key(intent), intent.value.map(|value| self.bytes(value))))
    }
}

/// What a read of a point found; the value is in the caller's buffer.
#[derive(Clone, Copy, Debug)]
pub struct FoundPoint {
    /// Whether there is one.
    pub exists: bool,
    /// While the slot still has it, the key has no version that the read did not see.
    pub stamp: Stamp,
}

/// What was found on a locked key; the value is in the caller's buffer.
#[derive(Clone, Copy, Debug)]
pub struct FoundLocked {
    /// Timestamp of the newest version, a tombstone's, too; zero: `data` has none.
    pub ts: Timestamp,
    /// Whether there is a value.
    pub exists: bool,
    /// Whether the key was written after the reader's snapshot.
    pub newer: bool,
    /// The slot's stamp before the read.
    pub stamp: Stamp,
}

/// A part of a span that was scanned.
pub struct Chunk {
    /// Rows shown.
    pub rows: usize,
    /// Where to go on: the start, or in reverse the end, of the next part. `None`: it is the last.
    pub resume: Option<Bytes>,
}

impl Leaseholder {
    /// Reads the version of `key` at `ts` into `out`; the read is recorded.
    #[inline]
    pub async fn read_point(
        &self,
        key: &[u8],
        hash: KeyHash,
        ts: Timestamp,
        own: Own<'_>,
        cancel: &CancelToken,
        out: &mut Vec<u8>,
    ) -> Result<FoundPoint, TxnError> {
        let stamp = loop {
            match self.admit_point(key, hash, (ts, ts), own) {
                Ok(stamp) => break stamp,
                Err(obstacle) => Box::pin(self.wait_for(obstacle, ts, cancel)).await?,
            }
        };
        if let Some(written) = self.unresolved_value(key, ts)? {
            out.clear();
            out.extend_from_slice(written.value().map_or(&[], |value| &value[..]));
            self.confirm_read(ts, cancel).await?;
            return Ok(FoundPoint { exists: written.value().is_some(), stamp });
        }
        let found = mvcc::get(self.engine(), key, ts, out)?;
        self.check_not_collected(ts)?;
        self.confirm_read(ts, cancel).await?;
        let stamp = if found.newer { stamp.before_last_write() } else { stamp };
        Ok(FoundPoint { exists: found.exists, stamp })
    }

    /// What an admitted read of `key` at `ts` sees that is committed and not resolved. Asked before versions are looked at.
    #[inline]
    fn unresolved_value(&self, key: &[u8], ts: Timestamp) -> Result<Option<Written>, TxnError> {
        if self.holders.is_empty() || injected!(self.faults, blind_to_unresolved) {
            return Ok(None);
        }
        for holder in self.holders.committed(key, &behind(key), ts).iter().rev() {
            if let Some(written) = self.seen_intent(holder.as_versions(), key)? {
                return Ok(Some(written));
            }
        }
        Ok(None)
    }

    /// Reads the newest version of a key that the reader, whose snapshot is `read_ts`, has locked
    /// exclusively, into `out`. Nobody writes the key while it is locked, so this is the version to
    /// change. The read is not recorded in the timestamp cache, where it would push the reader's own
    /// write; if it comes to none, the commit makes up for it. The caller has it confirmed
    /// ([`Leaseholder::confirm_newest`]).
    pub fn read_locked(
        &self,
        key: &[u8],
        hash: KeyHash,
        read_ts: Timestamp,
        out: &mut Vec<u8>,
    ) -> Result<FoundLocked, TxnError> {
        let stamp = self.slots.stamp(hash);
        let found = mvcc::get(self.engine(), key, Timestamp::MAX, out)?;
        let newer = found.ts > read_ts || (found.ts.is_zero() && self.is_forgotten_since(key, read_ts)?);
        Ok(FoundLocked { ts: found.ts, exists: found.exists, newer, stamp })
    }

    /// Whether a key that `data` lacks was deleted after `read_ts`, by a tombstone that is collected.
    fn is_forgotten_since(&self, key: &[u8], read_ts: Timestamp) -> Result<bool, TxnError> {
        // Asked after the look at `data`: a filter drops what lies below a threshold that is known here.
        if read_ts >= self.engine().thresholds().tombstone {
            return Ok(false);
        }
        Ok(mvcc::changed_since(self.engine(), key, read_ts, &mut Vec::new())?)
    }

    /// Records a read of `[start, end)` at `ts`, waiting for what is in its way; then chunks of it may be
    /// read.
    pub async fn admit_scan(
        &self,
        start: &[u8],
        end: &[u8],
        ts: Timestamp,
        own: Own<'_>,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        while let Err(obstacle) = self.admit_span(start, end, (ts, ts), own) {
            Box::pin(self.wait_for(obstacle, ts, cancel)).await?;
        }
        Ok(())
    }

    /// Reads a chunk of an admitted span: shows committed rows, with own intents and what the reader has
    /// `buffered` of the span (in the scan's order) merged in, later ones winning. The caller has it confirmed
    /// ([`Leaseholder::confirm_read`]).
    pub fn scan_chunk<'a>(
        self: &Arc<Leaseholder>,
        (start, end): (&Bytes, &Bytes),
        reverse: bool,
        read_ts: Timestamp,
        own: Option<SeenIntents<'_>>,
        buffered: impl Iterator<Item = (&'a Bytes, &'a Written)>,
        row: &mut Row<'_>,
    ) -> Result<Chunk, TxnError> {
        let mut unresolved = self.holders.committed(start, end, read_ts);
        if injected!(self.faults, blind_to_unresolved) {
            unresolved.clear();
        }
        // Who is resolving them says afterwards where he has written: until then gaps may lie over it.
        let gaps = unresolved.is_empty().then_some(&*self.gaps);
        let mut views: Vec<SeenIntents<'_>> = unresolved.iter().map(|holder| holder.as_versions()).collect();
        views.extend(own.filter(|own| own.holder.may_overlap(start, end)));
        if views.is_empty() {
            return self.merge_chunk((start, end), reverse, read_ts, gaps, buffered.map(own_write), row);
        }
        // Before versions are looked at: what is resolved meanwhile is there then.
        let (mut intents, upto) = self.seen_intents(&views, (start, end), reverse)?;
        // Intents are merged as far as they were loaded; the chunk ends there.
        let (start, end) = match (&upto, reverse) {
            (None, _) => (start, end),
            (Some(upto), false) => (start, upto),
            (Some(upto), true) => (upto, end),
        };
        for (key, written) in buffered.filter(|(key, _)| in_span(key, start, end)) {
            intents.add(key.clone(), written, (views.len(), 0));
        }
        intents.sort();
        let chunk = if reverse {
            self.merge_chunk((start, end), true, read_ts, gaps, intents.iter().rev(), row)?
        } else {
            self.merge_chunk((start, end), false, read_ts, gaps, intents.iter(), row)?
        };
        Ok(Chunk { rows: chunk.rows, resume: chunk.resume.or(upto) })
    }

    /// Merges versions with what goes before them, both in the scan's order. It goes over `gaps`, where there are any to rely on.
    fn merge_chunk<'a>(
        self: &Arc<Leaseholder>,
        (start, end): (&Bytes, &Bytes),
        reverse: bool,
        read_ts: Timestamp,
        gaps: Option<&Gaps>,
        own: impl Iterator<Item = OwnWrite<'a>>,
        row: &mut Row<'_>,
    ) -> Result<Chunk, TxnError> {
        let behind = gaps.filter(|_| !reverse).and_then(|gaps| gaps.behind(start, read_ts));
        let first = behind.as_deref().filter(|first| in_span(first, start, end)).unwrap_or(start);
        let mut scanner = Scanner::new(self.engine(), first, end, read_ts, reverse)?;
        self.check_not_collected(read_ts)?;
        if let Some(gaps) = gaps {
            scanner.go_over(gaps);
        }
        let chunk =
            merge((start, end), reverse, own, row, |visit| scanner.for_each(visit).map_err(TxnError::from))?;
        let (from, to) = match &chunk.resume {
            Some(at) if reverse => (at, end),
            Some(at) => (start, at),
            None => (start, end),
        };
        garbage::passed_dead_entries(self, from, to, scanner.skipped());
        if let Some(run) = scanner.take_run() {
            self.gaps.examine(self.engine(), &run)?;
        }
        Ok(chunk)
    }

    /// What is seen of a transaction's intents on `key`.
    pub fn seen_intent(&self, view: SeenIntents<'_>, key: &[u8]) -> Result<Option<Written>, TxnError> {
        self.seen_among(view, key, &mut BlockReader::new(view.holder))
    }

    /// The same for several keys, ascending, with one reader.
    pub(super) fn seen_among(
        &self,
        view: SeenIntents<'_>,
        key: &[u8],
        blocks: &mut BlockReader<'_>,
    ) -> Result<Option<Written>, TxnError> {
        if !view.holder.may_hold(key) {
            return Ok(None);
        }
        let (mut stored, mut seen) = (Vec::new(), None);
        let lock_key = mvcc::lock_key(key, Strength::Intent, &view.holder.identity.txn_id);
        if self.engine().get(Cf::Lock, &lock_key, &mut stored)? {
            seen = view.visible(mvcc::decode_lock_value(key, stored.into())?);
        }
        if let Some((seq, written)) = blocks.find(self.engine(), key)?
            && view.sees(seq)
            && seen.as_ref().is_none_or(|(other, _)| *other < seq)
        {
            seen = Some((seq, written));
        }
        Ok(seen.map(|(_, written)| written))
    }

    /// What is seen of some transactions' intents in `[start, end)`, of which later ones go before earlier ones, from the side
    /// where a scan begins, and up to where they were loaded, if that is not all.
    fn seen_intents(
        &self,
        views: &[SeenIntents<'_>],
        (start, end): (&Bytes, &Bytes),
        reverse: bool,
    ) -> Result<(Intents, Option<Bytes>), TxnError> {
        let view_of = |txn_id: &TxnId| views.iter().position(|view| view.holder.identity.txn_id == *txn_id);
        // A block lies at its first key, which may be before.
        let first_around = |key: &Bytes| {
            let around = views.iter().filter_map(|view| view.holder.block_over(key));
            around.min().unwrap_or_else(|| key.clone())
        };
        // One iterator, as of now, for all that is loaded.
        let mut iter = self.engine().iter(Cf::Lock, &first_around(start), &physical_end(end))?;
        let (mut from, mut upto) = (start.clone(), None);
        if reverse {
            let mut passed = 0;
            iter.seek_to_last();
            while let Some((stored, _)) = iter.entry() {
                let (key, strength, txn_id) = mvcc::parse_lock_key(stored)?;
                if view_of(&txn_id).is_some() {
                    passed += if strength == Strength::Block { KEYS_OF_A_BLOCK } else { 1 };
                }
                if passed >= CHUNK_INTENTS && key > &start[..] && in_span(key, start, end) {
                    from = Bytes::copy_from_slice(key);
                    upto = Some(from.clone());
                    break;
                }
                iter.prev();
            }
            iter.status()?;
            iter.seek(&first_around(&from));
        } else {
            iter.seek_to_first();
        }
        let mut intents = Intents::default();
        while let Some((stored, value)) = iter.entry() {
            let (key, strength, txn_id) = mvcc::parse_lock_key(stored)?;
            let is_much = intents.found.len() >= CHUNK_INTENTS || intents.bytes >= CHUNK_BYTES;
            if !reverse && is_much && key > &start[..] && in_span(key, start, end) {
                upto = Some(Bytes::copy_from_slice(key));
                break;
            }
            if let Some(whose) = view_of(&txn_id).filter(|_| strength >= Strength::Intent) {
                let lock = mvcc::decode_lock_value(stored, Bytes::copy_from_slice(value))?;
                if let Some(block) = &lock.block {
                    if views[whose].sees(block.seq) {
                        intents.add_block(block, (whose, block.seq), &from, end)?;
                    }
                } else if in_span(key, &from, end)
                    && let Some((seq, written)) = views[whose].visible(lock)
                {
                    intents.add(Bytes::copy_from_slice(key), &written, (whose, seq));
                }
            }
            iter.next();
        }
        iter.status()?;
        if let Some(upto) = upto.as_ref().filter(|_| !reverse) {
            let mut found = std::mem::take(&mut intents.found);
            found.retain(|intent| intents.key(intent) < &upto[..]);
            intents.found = found;
        }
        Ok((intents, upto))
    }
}

/// Shows the rows of a span that `committed` visits, and own writes, both in the scan's order; own writes
/// win. `committed` says whether it came to its end.
pub fn merge<'a>(
    (start, end): (&Bytes, &Bytes),
    reverse: bool,
    own: impl Iterator<Item = OwnWrite<'a>>,
    row: &mut Row<'_>,
    committed: impl FnOnce(&mut RowVisitor<'_>) -> Result<bool, TxnError>,
) -> Result<Chunk, TxnError> {
    let mut own: Peekable<_> = own.peekable();
    let mut rows = 0;
    // The last key shown; set where the scan stops.
    let mut stopped_at: Option<Bytes> = None;
    let mut show = |key: &[u8], value: &[u8]| {
        rows += 1;
        let go_on = row(key, value) && rows < CHUNK_ROWS;
        if !go_on {
            stopped_at = Some(Bytes::copy_from_slice(key));
        }
        go_on
    };
    let comes_before = |a: &[u8], b: &[u8]| if reverse { a > b } else { a < b };
    let ended = committed(&mut |key, value, _| {
        while let Some((own_key, written)) = own.next_if(|(own_key, _)| comes_before(own_key, key)) {
            if let Some(own_value) = written
                && !show(own_key, own_value)
            {
                return false;
            }
        }
        match own.next_if(|(own_key, _)| *own_key == key) {
            Some((_, Some(own_value))) => show(key, own_value),
            Some((_, None)) => true,
            None => show(key, value),
        }
    })?;
    if ended {
        for (own_key, written) in own {
            if let Some(own_value) = written
                && !show(own_key, own_value)
            {
                break;
            }
        }
    }
    let resume = stopped_at.map(|key| if reverse { key } else { Bytes::from(behind(&key)) });
    // Behind the last key of the span there is nothing left to do.
    let resume = resume.filter(|at| if reverse { at > start } else { end.is_empty() || at < end });
    Ok(Chunk { rows, resume })
}
