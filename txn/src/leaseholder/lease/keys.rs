//! The keys that a leaseholder owns: those of its shard ([`crate::shards`]).
//!
//! They do not change during a lease, because moving a range out of the shard ends the lease first.
//! Every read and lock under the lease therefore concerned these keys, and no other leaseholder
//! could change them meanwhile (invariant `confirm-reads`).
//!
//! A gateway may still ask for other keys, because range caches can be stale
//! ([`crate::shards::range_gossip`]), even on this node. Every request is checked against the spans
//! here.

use bytes::Bytes;
use cairn_kv::effects::BulkLoad;
use cairn_kv::safeguard;
use cairn_kv::version::in_span;
use cairn_raft::{Ranges, ShardId};

use crate::error::leaseholder_changed;
use crate::leaseholder::Leaseholder;
use crate::rpc::{Reads, RequestBody, Span, Write};
use crate::state::key_hash::KeyHash;
use crate::{DbConfig, TxnError};

/// The keys of one shard in a multi-shard cluster.
pub struct ShardKeys {
    /// Ascending and not adjacent.
    spans: Vec<(Bytes, Bytes)>,
    /// [`DbConfig::object_keys_start`], if set. Keys from here on identify lockable objects,
    /// such as tables. They belong to no range; gateways choose the shard that locks them.
    objects: Option<Bytes>,
    existence_lock_prefix: Option<u8>,
}

/// Returns the key that determines the shard of `key` ([`DbConfig::existence_lock_prefix`]).
pub(crate) fn routing_key(key: &[u8], existence_lock_prefix: Option<u8>) -> &[u8] {
    existence_lock_prefix.and_then(|prefix| key.strip_prefix(&[prefix])).unwrap_or(key)
}

impl Leaseholder {
    /// Returns the parts of the bounded `spans` that the shard owns.
    pub(crate) fn owned_parts(&self, spans: &[Span]) -> Vec<(Bytes, Bytes)> {
        let whole = [(Bytes::new(), Bytes::new())];
        let mut parts = Vec::new();
        for (from, to) in self.keys.as_ref().map_or(&whole[..], |keys| &keys.spans) {
            for Span { start, end } in spans {
                let (start, end) = (start.max(from), if to.is_empty() { end } else { end.min(to) });
                parts.extend((start < end).then(|| (start.clone(), end.clone())));
            }
        }
        parts
    }
}

impl ShardKeys {
    /// Returns the keys of a shard, or `None` if it owns the whole key space.
    pub fn of(ranges: &Ranges, shard_id: ShardId, config: &DbConfig) -> Option<ShardKeys> {
        let spans = ranges.shard_spans(shard_id);
        if spans.first().is_some_and(|(start, end)| start.is_empty() && end.is_empty()) {
            return None;
        }
        let objects = Some(config.object_keys_start.clone()).filter(|start| !start.is_empty());
        Some(ShardKeys { spans, objects, existence_lock_prefix: config.existence_lock_prefix })
    }

    fn contains(&self, key: &[u8]) -> bool {
        let key = routing_key(key, self.existence_lock_prefix);
        self.spans.iter().any(|(start, end)| in_span(key, start, end))
            || self.objects.as_ref().is_some_and(|first| key >= &first[..])
    }

    fn contains_span(&self, start: &[u8], end: &[u8]) -> bool {
        self.spans.iter().any(|(from, to)| {
            in_span(start, from, to) && (to.is_empty() || !end.is_empty() && end <= &to[..])
        })
    }

    fn contains_reads(&self, reads: &Reads) -> bool {
        let mut spans = reads.spans.iter().chain(reads.checked_spans.iter().map(|checked| &checked.span));
        let mut points = reads.points.iter().chain(&reads.referenced);
        points.all(|point| self.contains(&point.key))
            && spans.all(|span| self.contains_span(&span.start, &span.end))
    }

    fn contains_writes(&self, writes: &[Write]) -> bool {
        writes.iter().all(|write| self.contains(&write.key))
    }

    fn contains_load(&self, load: &BulkLoad) -> bool {
        let mut contains_all = true;
        // A malformed load is rejected later, with its own error.
        let _ = load.for_each(|key, _| {
            contains_all &= self.contains(key);
            Ok(())
        });
        contains_all
    }

    /// Returns whether the shard owns all keys that a request refers to.
    pub fn contains_request(&self, body: &RequestBody) -> bool {
        let span = |Span { start, end }: &Span| self.contains_span(start, end);
        match body {
            RequestBody::Get(points) => points.keys.iter().all(|key| self.contains(key)),
            RequestBody::Scan(chunk) => span(&chunk.span),
            RequestBody::GrantReadLease(leased) => span(leased),
            RequestBody::Fragment(request) => request.is_shared || request.spans.iter().all(span),
            RequestBody::Refresh(refresh) => self.contains_reads(&refresh.reads),
            RequestBody::Lock(lock) => self.contains(&lock.key),
            RequestBody::LockSkipLocked(some) => some.keys.iter().all(|key| self.contains(key)),
            RequestBody::Release(release) => release.locks.iter().all(|lock| self.contains(&lock.key)),
            RequestBody::AddReads(stage) => self.contains_reads(&stage.reads),
            RequestBody::WriteIntents(write) => self.contains_writes(&write.writes),
            RequestBody::Commit(commit) => {
                self.contains_writes(&commit.writes) && self.contains_reads(&commit.reads)
            }
            RequestBody::CommitIntents(commit) => self.contains_reads(&commit.reads),
            RequestBody::Prepare(prepare) => {
                self.contains_writes(&prepare.commit.writes) && self.contains_reads(&prepare.commit.reads)
            }
            // Only the anchor's owner can state that a record does not exist.
            RequestBody::QueryCommit(find) => self.contains(&find.identity.anchor),
            RequestBody::QueryOutcome(identity) => self.contains(&identity.anchor),
            RequestBody::QueryVotes(query) => query.keys.iter().all(|key| self.contains(key)),
            RequestBody::Split(split) | RequestBody::SplitWithNewShard(split) | RequestBody::Merge(split) => {
                self.contains(&split.key)
            }
            RequestBody::DropBoundary(at) | RequestBody::SplitOffBuckets(at) => self.contains(&at.key),
            RequestBody::SplitOffSpans(moved) => moved.spans.iter().all(span),
            RequestBody::ClearSpan(clear) => span(&clear.span),
            RequestBody::Resolve(conclude) => conclude.txns.iter().all(|request| span(&request.span)),
            RequestBody::GetTimestampForSpans(over) => over.spans.iter().all(span),
            RequestBody::CollectGarbage(collect) => collect.spans.iter().all(span),
            RequestBody::Sequences(batch) => {
                batch.requests.iter().all(|request| self.contains(&request.sequence.key))
            }
            RequestBody::ReadChanges(read) => self.contains_span(&read.start, &read.end),
            RequestBody::Claim(claim) => {
                let mut keys = claim.locks.iter().map(|lock| &lock.key).chain(&claim.home);
                keys.all(|key| self.contains(key)) && claim.intent_spans.iter().all(span)
            }
            RequestBody::Load(entries) => self.contains_load(&entries.load),
            _ => true,
        }
    }
}

impl Leaseholder {
    /// Returns whether the shard owns `key`.
    #[inline]
    pub fn owns_key(&self, key: &[u8]) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.contains(key))
    }

    /// Returns whether the shard owns all of `[start, end)`.
    pub fn owns_span(&self, start: &[u8], end: &[u8]) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.contains_span(start, end))
    }

    /// Fails with a retryable error unless the shard owns `key`.
    #[inline]
    pub fn check_key(&self, key: &[u8]) -> Result<(), TxnError> {
        let is_unowned = safeguard!(local_unowned_keys, !self.owns_key(key));
        if is_unowned { Err(leaseholder_changed()) } else { Ok(()) }
    }

    /// Like [`Leaseholder::check_key`], for `[start, end)`.
    pub fn check_span(&self, start: &[u8], end: &[u8]) -> Result<(), TxnError> {
        let is_unowned = safeguard!(local_unowned_keys, !self.owns_span(start, end));
        if is_unowned { Err(leaseholder_changed()) } else { Ok(()) }
    }

    /// Like [`Leaseholder::check_key`], for all keys of a bulk load.
    pub fn check_load(&self, load: &BulkLoad) -> Result<(), TxnError> {
        let are_own = self.keys.as_ref().is_none_or(|keys| keys.contains_load(load));
        if are_own { Ok(()) } else { Err(leaseholder_changed()) }
    }

    /// Returns the ascending, disjoint spans of all keys for which [`Leaseholder::owns_key`] is
    /// true.
    pub(crate) fn own_spans(&self) -> Vec<(Bytes, Bytes)> {
        let objects = self.keys.as_ref().and_then(|keys| keys.objects.clone());
        let mut spans = self.own_parts(&Bytes::new(), &objects.clone().unwrap_or_default());
        spans.extend(objects.map(|first| (first, Bytes::new())));
        spans
    }

    /// Returns the parts of `[start, end)` that the shard owns.
    pub(crate) fn own_parts(&self, start: &Bytes, end: &Bytes) -> Vec<(Bytes, Bytes)> {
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

/// Returns the coverage checksum of disjoint spans. An empty end key means no upper bound.
pub(crate) fn coverage_of(spans: &[(Bytes, Bytes)]) -> u64 {
    let hash = |key: &[u8]| KeyHash::of(key).0;
    let upper = |end: &Bytes| if end.is_empty() { 0 } else { hash(end) };
    spans.iter().map(|(start, end)| upper(end).wrapping_sub(hash(start))).fold(0, u64::wrapping_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn contains_only_own_keys() {
        let spans = vec![(bytes(""), bytes("c")), (bytes("m"), bytes(""))];
        let keys = ShardKeys { spans, objects: None, existence_lock_prefix: None };
        assert!(keys.contains(b"b") && !keys.contains(b"c") && keys.contains(b"m") && keys.contains(b"z"));
        assert!(
            keys.contains_span(b"a", b"c")
                && !keys.contains_span(b"a", b"d")
                && !keys.contains_span(b"a", b"")
        );
        assert!(
            keys.contains_span(b"m", b"")
                && keys.contains_span(b"n", b"o")
                && !keys.contains_span(b"l", b"o")
        );
    }

    #[test]
    fn checksum_is_the_same_in_all_versions() {
        assert_eq!(coverage_of(&[("a".into(), "longer than a word".into())]), 0xe54e_c4dd_a9fb_f4a5);
    }
}
