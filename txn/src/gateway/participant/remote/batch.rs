//! The batch requests of a remote participant ([`crate::txn::batch`]).

use bytes::Bytes;
use cairn_kv::Timestamp;
use hashbrown::HashMap;

use super::local_reads::IndexReads;
use super::{RemoteParticipant, scan_request};
use crate::gateway::participant::cache::Visibility;
use crate::gateway::participant::confirm::{Condition, Unconfirmed};
use crate::gateway::participant::{BatchedScan, RequestContext};
use crate::gateway::read::ReadTime;
use crate::rpc::convert::malformed;
use crate::rpc::{
    BatchedLock, LockBatchRequest, LockResponse, ReadLocked, RequestBody, ResponseBody, ScanBatchRequest,
    ScanRequest,
};
use crate::state::held_locks::HeldLocks;
use crate::{ExpectedLock, LockKind, LockStrength, SpanPrefix, TxnError};

/// What the running statement knows because of its locks and admissions.
#[derive(Default)]
pub(super) struct Prefetched {
    /// The values under the locks of the last batch, for as long as those are held.
    pub(super) locked: HashMap<Bytes, (Visibility, LockResponse)>,
    /// Likewise for KEY SHARE locks. Others may change these values, so each serves one read, and
    /// none under a stronger lock.
    pub(super) key_shared: HashMap<Bytes, (Visibility, LockResponse)>,
    pub(super) indexes: IndexReads,
}

impl RemoteParticipant {
    pub(crate) async fn scan_batch(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: Option<&mut HeldLocks>,
        scans: &[BatchedScan<'_>],
        max_rows: u32,
        at: ReadTime,
    ) -> Result<Unconfirmed<Vec<Option<SpanPrefix>>>, TxnError> {
        let chunks: Vec<_> = scans.iter().map(|(_, scan, rows)| scan_request(ctx, scan, at, *rows)).collect();
        // A historical read must not depend on the leaseholder if local replicas can serve it.
        if ctx.options.as_of.is_some() {
            let first = RequestBody::Scan(ScanRequest { max_rows: 1, ..chunks[0].clone() });
            if self.client().try_follower_read(&first)?.is_some() {
                return Ok(Unconfirmed::new(vec![None; scans.len()], Condition::None));
            }
        }
        let request = ScanBatchRequest { scans: chunks, max_rows, own: self.own_view(ctx, ctx.seq) };
        let response = self.send_read(ctx, locks, RequestBody::ScanBatch(request), at).await?;
        let ResponseBody::ScanBatch(found) = response.body else { return Err(malformed()) };
        let read_ts = found.scans.first().ok_or_else(malformed)?.read_ts;
        Ok(self.unconfirmed(
            found.scans.into_iter().map(|chunk| Some(SpanPrefix::from(chunk))).collect(),
            at,
            read_ts,
        ))
    }

    pub(crate) async fn lock_batch(
        &mut self,
        ctx: &RequestContext<'_>,
        held: &mut HeldLocks,
        locks: &[(usize, ExpectedLock)],
        at: ReadTime,
    ) -> Result<(usize, Unconfirmed<()>), TxnError> {
        let read = ReadLocked { read_ts: at.to_wire(), own: self.own_view(ctx, ctx.seq), may_move: false };
        let mut request = LockBatchRequest { locks: Vec::with_capacity(locks.len()), read };
        for (_, ExpectedLock { key, strength, kind }) in locks {
            let reads = *kind == LockKind::RowWithValue;
            request.locks.push(BatchedLock { key: key.clone(), strength: strength.to_wire(), reads });
        }
        let response = self.send_sequenced(ctx, held, RequestBody::LockBatch(request)).await?;
        let ResponseBody::LockBatch(found) = &response.body else { return Err(malformed()) };
        let Some(first) = found.values.first() else {
            return Ok((found.granted as usize, Unconfirmed::new((), Condition::None)));
        };
        let visibility = self.visibility(ctx, Timestamp(first.read_ts));
        let read = locks.iter().filter(|(_, lock)| lock.kind == LockKind::RowWithValue);
        self.prefetched.locked.clear();
        for ((_, lock), value) in read.zip(&found.values) {
            let is_stable = lock.strength >= LockStrength::Share;
            let values =
                if is_stable { &mut self.prefetched.locked } else { &mut self.prefetched.key_shared };
            values.insert(lock.key.clone(), (visibility, value.clone()));
        }
        Ok((found.granted as usize, self.unconfirmed_locked((), at, first.read_ts)))
    }

    /// Returns the result of a locking read of `key` at the snapshot `at`, if it is known.
    pub(crate) fn locked_value(
        &self,
        ctx: &RequestContext<'_>,
        key: &[u8],
        at: ReadTime,
    ) -> Option<&LockResponse> {
        let at = at.known()?;
        let now = self.visibility(ctx, at);
        if let Some((locked, then, value)) = &self.locked
            && locked == key
            && *then == now
        {
            return Some(value);
        }
        let (then, value) = self.prefetched.locked.get(key)?;
        let has_same_intents = then.flushes == now.flushes
            && (!value.is_own || (then.read_seq, then.ignored) == (now.read_seq, now.ignored));
        // The lock has kept the version the newest, so it is also that of any later snapshot.
        let has_same_version = then.read_ts == at || then.read_ts < at && !value.newer;
        (has_same_intents && has_same_version).then_some(value)
    }
}
