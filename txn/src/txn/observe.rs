//! Reports a transaction's results to the simulator's model ([`cairn_kv::probe`]). Reads are
//! reported as the caller receives them, so the check is the same for every replica and cache.

use cairn_kv::Timestamp;
use cairn_kv::mvcc::block::Row;
use cairn_kv::probe::{self, Event, Freshness, ObservedRead, ReadUse, TxnEvent};

use super::{ScopeKind, Txn};
use crate::Isolation;

impl Txn {
    #[inline]
    pub(crate) fn report<'a>(&self, event: impl FnOnce() -> TxnEvent<'a>) {
        probe::observe(|| Event::Txn(self.db.node, self.id, event()));
    }

    /// Reports a read at the snapshot, which `read` receives.
    #[inline]
    pub(crate) fn report_read(&self, read: impl FnOnce(Timestamp) -> ObservedRead) {
        self.report(|| {
            let is_partial = self.statement.reads_speculatively || self.statement.is_skip_locked_scan;
            let is_global = self.options.isolation != Isolation::Serializable
                && matches!(self.snapshot.scope.kind, ScopeKind::Global)
                && self.snapshot.read_ts > self.snapshot.max_other_read_ts;
            let freshness = match is_global {
                _ if self.options.as_of.is_some() || self.statement.reads_speculatively => Freshness::None,
                true => Freshness::All,
                false => Freshness::Keys,
            };
            let usage = if is_partial { ReadUse::Candidates } else { ReadUse::Rows };
            let read = ObservedRead { freshness, usage, ..read(self.snapshot.read_ts) };
            TxnEvent::Read(read, self.statement.read_seq)
        });
    }

    /// Reports a bulk write, once before it is sent and once, as certain, after it has succeeded.
    #[inline]
    pub(crate) fn report_writes(&self, rows: &[Row], is_certain: bool) {
        for (key, value) in rows {
            self.report(|| TxnEvent::Write { key, value: value.as_ref(), seq: self.write_seq, is_certain });
        }
    }

    /// Reports the check of a referenced key at `ts`.
    #[inline]
    pub(crate) fn report_reference(&self, key: &[u8], ts: Timestamp, value: Option<&[u8]>) {
        self.report(|| {
            let read = ObservedRead { usage: ReadUse::Existence, ..ObservedRead::point(key, ts, value) };
            TxnEvent::Read(read, self.statement.read_seq)
        });
    }
}
