//! The form in which a snapshot travels with a [shipped statement](crate::shipping).

use cairn_kv::Timestamp;

use super::Acquisition;
use super::scope::ScopeKind;
use super::statement::Nesting;
use crate::proto::SnapshotState;
use crate::{Snapshot, TxnOptions};

impl Snapshot {
    /// Returns `None` if the snapshot has conditions that another node cannot check.
    pub(crate) fn export(&self) -> Option<SnapshotState> {
        let is_plain = self.expected_catalog.is_none()
            && self.keys_after_snapshot.is_none()
            && self.nesting == Nesting::TopLevel;
        is_plain.then(|| SnapshotState {
            read_ts: self.read_ts().0,
            start_ts: self.start_ts.map_or(0, |ts| ts.0),
            max_other_read_ts: self.max_other_read_ts.0,
            is_pending: self.is_pending(),
            is_fixed: self.is_fixed,
            shards: self.scope.shards.to_vec(),
        })
    }

    pub(crate) fn import(&mut self, state: SnapshotState, options: &TxnOptions) {
        let SnapshotState { read_ts, start_ts, max_other_read_ts, is_pending, is_fixed, shards } = state;
        self.renew();
        // The wire format has zero for an absent timestamp.
        self.start_ts = (start_ts != 0).then_some(Timestamp(start_ts));
        self.state = match (read_ts, is_pending) {
            (0, _) => Acquisition::Never,
            (_, false) => Acquisition::Current(Timestamp(read_ts)),
            (_, true) => Acquisition::Expired(Timestamp(read_ts)),
        };
        self.max_other_read_ts = Timestamp(max_other_read_ts);
        (self.is_fixed, self.has_read) = (is_fixed, !is_pending);
        if !options.has_statement_snapshots() {
            self.scope.shards = shards.into();
        } else if !is_pending {
            // The statement's scope is unknown here, so any further read takes a new snapshot.
            self.scope.kind = ScopeKind::FirstRead;
            self.end_statement();
        }
    }
}
