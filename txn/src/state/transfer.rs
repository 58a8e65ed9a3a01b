//! The form in which locks and reads travel with a shipped statement ([`crate::shipping`]).

use bytes::Bytes;
use cairn_kv::Timestamp;

use super::held_locks::{HeldLocks, ObservedVersion};
use super::key_hash::{KeyHash, SlotVersion};
use super::read_set::{CheckedSpan, ReadSet};
use crate::LockStrength;
use crate::proto::{CheckedSpanState, OpenLock, ReadSetState, Span, WireHeldLock};

impl HeldLocks {
    pub(crate) fn export(&self) -> Vec<WireHeldLock> {
        let entries = self.iter().flat_map(|lock| {
            let (observed_ts, upto) = lock.observed.as_ref().map(|seen| (seen.ts.0, seen.upto.0)).unzip();
            lock.taken.iter().map(move |(strength, seq)| WireHeldLock {
                lock: OpenLock { key: lock.key.clone(), strength: strength.to_wire(), observed_ts },
                seq: *seq,
                observed_upto: upto.unwrap_or(0),
            })
        });
        entries.collect()
    }

    /// The inverse of [`HeldLocks::export`]. A leaseholder passes the locks that it has `granted`,
    /// which have the details of the observed versions. Returns `None` if a lock is malformed, or
    /// is not among those.
    pub(crate) fn import(listed: &[WireHeldLock], granted: Option<&HeldLocks>) -> Option<HeldLocks> {
        let mut locks = HeldLocks::default();
        for WireHeldLock { lock: OpenLock { key, strength, observed_ts }, seq, observed_upto } in listed {
            let (hash, strength) = (KeyHash::of(key), LockStrength::from_wire(*strength)?);
            if granted.is_some_and(|granted| !granted.covers(key, hash, strength)) {
                return None;
            }
            locks.record_lock(key.clone(), hash, strength, *seq);
            let Some(ts) = observed_ts.map(Timestamp) else { continue };
            let mut seen = ObservedVersion {
                ts,
                upto: Timestamp(*observed_upto),
                slot_version: SlotVersion::UNKNOWN,
                version: None,
            };
            let mut cached = None;
            if let Some(granted) = granted {
                let known = granted.find(key, hash)?.observed.as_ref().filter(|known| known.ts == ts)?;
                (seen.slot_version, cached) = (known.slot_version, known.version.as_ref());
            }
            match cached {
                Some(version) => locks.record_observed(key, hash, seen, version.value.as_ref()),
                None => locks.record_remote_observed(key, hash, seen),
            }
        }
        Some(locks)
    }
}

impl ReadSetState {
    /// Returns the union of `sets`.
    pub(crate) fn of<'a>(sets: impl Iterator<Item = &'a ReadSet>) -> ReadSetState {
        let span = |start: &Bytes, end: &Bytes| Span { start: start.clone(), end: end.clone() };
        let mut state = ReadSetState::default();
        for set in sets {
            state
                .points
                .extend((0..set.point_count()).map(|index| Bytes::copy_from_slice(set.point(index).key)));
            state.referenced.extend(set.referenced().map(|read| Bytes::copy_from_slice(read.key)));
            state.spans.extend(set.spans().iter().map(|(start, end)| span(start, end)));
            for CheckedSpan { start, end, at, seq } in set.checked_spans() {
                state.checked_spans.push(CheckedSpanState { span: span(start, end), at: at.0, seq: *seq });
            }
        }
        // Statements tend to reference the same few keys.
        state.referenced.sort_unstable();
        state.referenced.dedup();
        state
    }

    pub(crate) fn into_read_set(self) -> ReadSet {
        let mut set = ReadSet::default();
        self.points.iter().for_each(|key| set.add_point(key, KeyHash::of(key), SlotVersion::UNKNOWN));
        self.referenced
            .iter()
            .for_each(|key| set.add_referenced(key, KeyHash::of(key), SlotVersion::UNKNOWN));
        self.spans.iter().for_each(|span| set.add_span(&span.start, &span.end));
        for CheckedSpanState { span: Span { start, end }, at, seq } in self.checked_spans {
            set.add_checked_span(CheckedSpan { start, end, at: Timestamp(at), seq });
        }
        set
    }
}
