//! The keys of a leaseholder: those of its crew ([`crate::crews`]).
//!
//! They are the same for its whole tenure. Whoever has a range split apart gives the lease up first; so whatever was read and
//! locked under it was of these keys, and nobody else could change them meanwhile (R23). A gateway may ask for others: what it knows
//! of ranges may be late ([`crate::survey`]). So may this node's own.

use bytes::Bytes;
use cairn_kv::effects::Load;
use cairn_kv::version::in_span;
use cairn_raft::{RangeId, Ranges};

use super::Leaseholder;
use super::commit::changed_leaseholder;
use crate::TxnError;
use crate::wire::{Body, Reads, Span, Write};

/// Where there are several crews, the keys of one.
pub struct Keys {
    /// Ascending, with gaps between them.
    spans: Vec<(Bytes, Bytes)>,
    /// The first key that stands for an object, if any does: those have no range, and gateways know where they are locked.
    objects: Option<Bytes>,
}

impl Keys {
    /// The keys of a captain's crew; `None`: there is no other one.
    pub fn of(ranges: &Ranges, captain: RangeId, objects: &Bytes) -> Option<Keys> {
        let spans = ranges.of_crew(captain);
        if spans.first().is_some_and(|(start, end)| start.is_empty() && end.is_empty()) {
            return None;
        }
        let objects = (!objects.is_empty()).then(|| objects.clone());
        Some(Keys { spans, objects })
    }

    fn have(&self, key: &[u8]) -> bool {
        self.spans.iter().any(|(start, end)| in_span(key, start, end))
            || self.objects.as_ref().is_some_and(|first| key >= &first[..])
    }

    fn have_span(&self, start: &[u8], end: &[u8]) -> bool {
        self.spans.iter().any(|(from, to)| {
            in_span(start, from, to) && (to.is_empty() || !end.is_empty() && end <= &to[..])
        })
    }

    fn have_reads(&self, reads: &Reads) -> bool {
        let mut spans = reads.spans.iter().chain(reads.looks.iter().map(|look| &look.span));
        let mut points = reads.points.iter().chain(&reads.present);
        points.all(|point| self.have(&point.key)) && spans.all(|span| self.have_span(&span.start, &span.end))
    }

    fn have_writes(&self, writes: &[Write]) -> bool {
        writes.iter().all(|write| self.have(&write.key))
    }

    fn have_load(&self, load: &Load) -> bool {
        let mut have = true;
        // What is malformed is refused as that.
        let _ = load.for_each(|key, _| {
            have &= self.have(key);
            Ok(())
        });
        have
    }

    /// Whether all that is asked for is theirs.
    pub fn are_asked_for(&self, body: &Body) -> bool {
        let span = |Span { start, end }: &Span| self.have_span(start, end);
        match body {
            Body::Points(points) => points.keys.iter().all(|key| self.have(key)),
            Body::Chunk(chunk) => span(&chunk.span),
            Body::Refresh(refresh) => self.have_reads(&refresh.reads),
            Body::Lock(lock) => self.have(&lock.key),
            Body::LockSome(some) => some.keys.iter().all(|key| self.have(key)),
            Body::Release(release) => release.locks.iter().all(|lock| self.have(&lock.key)),
            Body::Stage(stage) => self.have_reads(&stage.reads),
            Body::WriteIntents(write) => self.have_writes(&write.writes),
            Body::Commit(commit) => self.have_writes(&commit.writes) && self.have_reads(&commit.reads),
            Body::CommitIntents(commit) => self.have_reads(&commit.reads),
            Body::Prepare(prepare) => {
                self.have_writes(&prepare.commit.writes) && self.have_reads(&prepare.commit.reads)
            }
            Body::Settle(settle) => self.have_reads(&settle.reads),
            // That something is not there says who has to know.
            Body::Decide(decide) => self.have(&decide.identity.anchor),
            Body::FindCommit(find) => self.have(&find.identity.anchor),
            Body::AskOutcome(asked) => self.have(&asked.identity.anchor),
            Body::AskIntents(asked) => asked.keys.iter().all(|key| self.have(key)),
            Body::Split(split) | Body::SplitApart(split) | Body::Merge(split) => self.have(&split.key),
            Body::DropBoundary(at) => self.have(&at.key),
            Body::Clear(clear) => span(&clear.span),
            Body::Conclude(conclude) => conclude.words.iter().all(|word| span(&word.span)),
            Body::Warn(warn) => span(&warn.span),
            Body::DrawOver(over) => over.spans.iter().all(span),
            Body::CollectGarbage(collect) => collect.spans.iter().all(span),
            Body::Load(entries) => self.have_load(&entries.load),
            _ => true,
        }
    }
}

impl Leaseholder {
    /// Whether a key is one of its own.
    #[inline]
    pub fn has_key(&self, key: &[u8]) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.have(key))
    }

    /// Whether all keys of `[start, end)` are its own.
    pub fn has_span(&self, start: &[u8], end: &[u8]) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.have_span(start, end))
    }

    /// Fails unless a key is its own: the gateway looks again.
    #[inline]
    pub fn check_key(&self, key: &[u8]) -> Result<(), TxnError> {
        if self.has_key(key) { Ok(()) } else { Err(changed_leaseholder()) }
    }

    /// The same for all keys of `[start, end)`.
    pub fn check_span(&self, start: &[u8], end: &[u8]) -> Result<(), TxnError> {
        if self.has_span(start, end) { Ok(()) } else { Err(changed_leaseholder()) }
    }

    /// The same for all keys of a load.
    pub fn check_load(&self, load: &Load) -> Result<(), TxnError> {
        let are_own = self.keys.as_ref().is_none_or(|keys| keys.have_load(load));
        if are_own { Ok(()) } else { Err(changed_leaseholder()) }
    }

    /// The spans, ascending and disjoint, of all keys that it [has](Leaseholder::has_key).
    pub(super) fn own_spans(&self) -> Vec<(Bytes, Bytes)> {
        let objects = self.keys.as_ref().and_then(|keys| keys.objects.clone());
        let mut spans = self.own_parts(&Bytes::new(), &objects.clone().unwrap_or_default());
        spans.extend(objects.map(|first| (first, Bytes::new())));
        spans
    }

    /// What of `[start, end)` is its own.
    pub(super) fn own_parts(&self, start: &Bytes, end: &Bytes) -> Vec<(Bytes, Bytes)> {
        let Some(keys) = &self.keys else { return vec![(start.clone(), end.clone())] };
        let parts = keys.spans.iter().filter_map(|(from, to)| {
            let start = from.max(start).clone();
            let end = match (to.is_empty(), end.is_empty()) {
                (true, _) => end.clone(),
                (false, true) => to.clone(),
                (false, false) => to.min(end).clone(),
            };
            (end.is_empty() || start < end).then_some((start, end))
        });
        parts.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn tells_its_own_from_others() {
        let spans = vec![(bytes(""), bytes("c")), (bytes("m"), bytes(""))];
        let keys = Keys { spans, objects: None };
        assert!(keys.have(b"b") && !keys.have(b"c") && keys.have(b"m") && keys.have(b"z"));
        assert!(keys.have_span(b"a", b"c") && !keys.have_span(b"a", b"d") && !keys.have_span(b"a", b""));
        assert!(keys.have_span(b"m", b"") && keys.have_span(b"n", b"o") && !keys.have_span(b"l", b"o"));
    }
}
