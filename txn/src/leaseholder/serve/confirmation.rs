//! Checks in a simulation that no handler responds without a valid lease (invariant
//! `confirm-reads`). The model would notice only if the next leaseholder had changed the result.

use cairn_kv::{Timestamp, probe, sim_assert};

use crate::TxnError;
use crate::leaseholder::Leaseholder;
use crate::rpc::{RequestBody, ResponseBody};

impl Leaseholder {
    /// Returns a timestamp up to which the sender of a request that begins now will rely on its
    /// result. Returns `None` outside a simulation, and for requests that Raft or a commit confirms.
    #[inline]
    pub(super) fn relied_upto(&self, body: &RequestBody) -> Option<Timestamp> {
        let now = probe::is_active().then(|| self.store.hlc().last().0)?;
        let or_now = |read_ts| if read_ts == 0 { now } else { read_ts };
        let ts = match body {
            RequestBody::Get(get) => or_now(get.read_ts),
            RequestBody::Scan(scan) => or_now(scan.read_ts),
            RequestBody::Lock(lock) => or_now(lock.read.as_ref().map_or(0, |read| read.read_ts)),
            RequestBody::ReadChanges(read) => read.upto,
            RequestBody::Release(release) => release.read_ts,
            RequestBody::End(end) => end.confirm_at,
            RequestBody::GetTimestamp(_)
            | RequestBody::GetTimestampForSpans(_)
            | RequestBody::ForNode(_)
            | RequestBody::GetCatalogVersion(_)
            | RequestBody::ListCatalogChanges(_)
            | RequestBody::ListStrongLocks(_)
            | RequestBody::LockSkipLocked(_)
            | RequestBody::QueryVotes(_) => now,
            _ => 0,
        };
        (ts != 0).then_some(Timestamp(ts))
    }

    /// Takes the result of [`Leaseholder::relied_upto`], as soon as the handler has returned.
    #[inline]
    pub(super) fn check_confirmed(&self, upto: Option<Timestamp>, result: &Result<ResponseBody, TxnError>) {
        use ResponseBody::{GatewayExpired, NotLeaseholder, UnknownTxn, WrongShard};
        if let (Some(upto), Ok(body)) = (upto, result)
            && !matches!(body, NotLeaseholder(_) | WrongShard(_) | UnknownTxn(_) | GatewayExpired(_))
        {
            sim_assert!(
                self.store.is_alone() || self.store.can_serve(self.shard_id, self.lease, upto),
                "the lease covers every response"
            );
        }
    }
}
