//! Reports a transaction's results to the simulator's model ([`cairn_kv::probe`]). Reads are
//! reported as the caller receives them, so the check is the same for every replica and cache.

use bytes::Bytes;
use cairn_kv::mvcc::block::Row;
use cairn_kv::probe::{Event, Freshness, ObservedRead, ReadUse, TxnEvent};
use cairn_kv::{Timestamp, probe};

use crate::leaseholder::concurrency::admit::next_key;
use crate::{Isolation, Purpose, Read, Txn};

impl Txn {
    #[inline]
    pub(crate) fn report<'a>(&self, event: impl FnOnce() -> TxnEvent<'a>) {
        probe::observe(|| Event::Txn(self.db.node, self.id, event()));
    }

    /// Reports a read. `rows` receives its timestamp.
    #[inline]
    pub(crate) fn report_read(&self, read: Read, rows: impl FnOnce(Timestamp) -> ObservedRead) {
        if probe::is_active() {
            self.report_weak_table_locks();
        }
        self.report(|| {
            let seq = self.writes.visible_seq(read.sees_all_writes);
            if let Purpose::Reference(ts) = read.purpose {
                return TxnEvent::Read(ObservedRead { usage: ReadUse::Existence, ..rows(ts) }, seq);
            }
            let is_prediction = read.purpose == Purpose::Prediction;
            let is_global =
                self.options.isolation != Isolation::Serializable && self.snapshot.is_newest_and_unscoped();
            let freshness = match is_global {
                _ if self.options.as_of.is_some()
                    || self.snapshot.is_imported()
                    || is_prediction
                    || read.purpose == Purpose::Dependent =>
                {
                    Freshness::None
                }
                true => Freshness::All,
                false => Freshness::Keys,
            };
            let is_partial = is_prediction || read.skips_locked && !self.options.tracks_reads();
            let usage = if is_partial { ReadUse::Candidates } else { ReadUse::Rows };
            TxnEvent::Read(ObservedRead { freshness, usage, ..rows(self.snapshot.read_ts()) }, seq)
        });
    }

    /// Reports the weak table locks that are held. Most are granted as part of another request.
    fn report_weak_table_locks(&self) {
        let (config, session) = (&self.db.config, self.options.session);
        let held = self.participants.iter().flat_map(|at| at.locks.iter().map(|lock| (at.shard_id, lock)));
        for (shard, lock) in held.filter(|(_, lock)| config.is_catalog_lock(&lock.key)) {
            for strength in
                lock.strengths().iter().filter(|strength| !config.is_strong_lock(&lock.key, *strength))
            {
                let (key, strength) = (&lock.key, strength.to_wire());
                self.report(|| TxnEvent::HoldsLock { key, strength, shard, session });
            }
        }
    }

    /// Reports the reads that the commit is about to validate.
    pub(crate) fn report_read_set(&self) {
        let at_shards = self.participants.iter().flat_map(|state| [&state.earlier_reads, &state.reads]);
        let mut spans: Vec<(Bytes, Bytes)> = Vec::new();
        for set in at_shards.chain(self.leased.iter().map(|leased| &leased.reads)) {
            let points = (0..set.point_count()).map(|index| set.point(index)).chain(set.referenced());
            spans.extend(points.map(|read| (Bytes::copy_from_slice(read.key), next_key(read.key).into())));
            spans.extend(set.checked_spans().iter().map(|span| (span.start.clone(), span.end.clone())));
            spans.extend_from_slice(set.spans());
        }
        spans.sort_unstable();
        self.report(|| TxnEvent::Validate(&spans));
    }

    /// Reports a bulk write, once before it is sent and once, as certain, after it has succeeded.
    #[inline]
    pub(crate) fn report_writes(&self, rows: &[Row], is_certain: bool) {
        for (key, value) in rows {
            self.report(|| TxnEvent::Write {
                key,
                value: value.as_ref(),
                seq: self.writes.seq(),
                is_certain,
            });
        }
    }
}
