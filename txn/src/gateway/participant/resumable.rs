//! Makes a local transaction resumable, so that it survives a lease change without a handover, like
//! a transaction of another node (invariant `survive-lease-transfer`).
//!
//! A transaction on the leaseholder's node starts with direct function calls
//! ([`super::local`]). That is fastest, but leaves no state from which the next leaseholder
//! could resume it ([`crate::leaseholder::lease::resume`]). Most such transactions finish within a
//! millisecond. If the client pauses, the transaction is converted between two operations, while
//! the lease is still valid. Afterwards, both sides look as if it had always used RPCs, with one
//! request that took all its locks and wrote its intents:
//!
//! 1. The gateway requests a timestamp by RPC. This registers it with the leaseholder, and proves
//!    that the lease was valid at that time: the locks were held until then, and the snapshot
//!    misses no earlier acknowledged commit.
//! 2. The gateway pins the snapshot in its RPC client, and records the locks and whether there are
//!    intents.
//! 3. The leaseholder receives a heartbeat with that pin, and creates a remote transaction that
//!    takes over the lock table identity and the intents. No lock is released in between.
//!
//! Steps 2 and 3 do not wait. If either fails, the transaction stays local. If a new leaseholder
//! collects the transaction between them, the reported state is accurate, because the locks were
//! held until the old lease ended. That leaseholder later cleans it up like any abandoned
//! transaction.
//!
//! Operations that leave no transaction state at the leaseholder still use function calls while it
//! is on this node: parallel scans ([`crate::gateway::span_reader`]) and early conflict detection
//! ([`crate::txn::commit::early_conflict`]).

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::Timestamp;

use super::local::LocalParticipant;
use super::remote::RemoteParticipant;
use super::set::ParticipantState;
use super::{Participant, RequestContext};
use crate::client::RemoteTxnHandle;
use crate::client::open_txns::can_track_locks;
use crate::gateway::span_reader::ReadSource;
use crate::leaseholder::lease::keys::coverage_of;
use crate::leaseholder::remote_txn::RemoteTxn;
use crate::leaseholder::snapshot_registry::SnapshotPin;
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::rpc::{EmptyRequest, RequestBody, WireTxnIdentity};
use crate::state::held_locks::HeldLocks;
use crate::{CancelToken, Scan, TxnError};

/// How long to wait for the leaseholder's response. The client's next statement waits too, and
/// without liveness support the response can take seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(100);

impl ParticipantState {
    /// Converts the participant, if it is local and can be converted. Returns false if a later
    /// attempt may succeed.
    pub(crate) async fn make_resumable(&mut self, ctx: &RequestContext<'_>) -> bool {
        let ParticipantState { participant, pin, locks, .. } = self;
        let local = participant.as_local().filter(|local| !local.leaseholder.has_lost_lease());
        let Some(local) = local.filter(|_| can_track_locks(locks)) else { return true };
        let Some(remote) = convert_to_remote(ctx, local, pin, locks).await else {
            return false;
        };
        *participant = Participant::Remote(Box::new(remote));
        true
    }
}

impl Participant {
    /// Returns the leaseholder if it can be called directly: the transaction
    /// is local, or was local before it became resumable and that leaseholder still serves.
    pub(crate) fn direct_leaseholder(&self) -> Option<Arc<Leaseholder>> {
        match self {
            Participant::Local(local) => Some(Arc::clone(&local.leaseholder)),
            Participant::Remote(remote) => {
                remote.former_local.upgrade().filter(|leaseholder| has_valid_lease(leaseholder))
            }
        }
    }

    /// Returns whether the transaction can continue by RPC after a direct call to `leaseholder` has
    /// failed.
    pub(crate) fn can_continue_without(&self, leaseholder: &Leaseholder) -> bool {
        self.is_remote() && !has_valid_lease(leaseholder)
    }

    /// Admits `scan` for a [`crate::SpanReader`], and returns where that can read it, if anywhere
    /// on this node.
    pub(crate) async fn open_span(
        &mut self,
        ctx: &RequestContext<'_>,
        scan: &Scan,
        read_ts: Timestamp,
    ) -> Result<Option<ReadSource>, TxnError> {
        let direct = self.direct_leaseholder();
        let leaseholder = match (self, direct) {
            (Participant::Local(local), _) if local.may_have_intents_in(scan) => return Ok(None),
            (Participant::Local(local), direct) => {
                local.admit_scan(ctx, scan, read_ts).await?;
                return Ok(direct.map(ReadSource::Leaseholder));
            }
            (Participant::Remote(remote), Some(leaseholder)) if !remote.has_intents() => leaseholder,
            _ if ctx.intents.is_some() || ctx.options.as_of.is_some() => return Ok(None),
            (Participant::Remote(remote), _) => {
                let (store, span) = (&remote.handle.client.store, (&scan.start, &scan.end));
                let Some(admitted) = &remote.local_scan else { return Ok(None) };
                let is_ready = admitted.covers(store, span, read_ts.0) && admitted.is_caught_up(store)?;
                return Ok(remote.local_scan.take_if(|_| is_ready).map(ReadSource::LocalReplicas));
            }
        };
        // The keys may have belonged to another shard at the snapshot, or may now.
        if read_ts <= leaseholder.keys_gained_at || leaseholder.check_span(&scan.start, &scan.end).is_err() {
            return Ok(None);
        }
        let (own, cancel) = (OwnWrites::default(), &ctx.options.cancel);
        let admitted = leaseholder.admit_scan(&scan.start, &scan.end, read_ts, own, cancel).await;
        match admitted {
            Err(_) if !has_valid_lease(&leaseholder) => Ok(None),
            admitted => admitted.map(|()| Some(ReadSource::Leaseholder(leaseholder))),
        }
    }
}

/// Returns whether the lease is currently valid.
fn has_valid_lease(leaseholder: &Leaseholder) -> bool {
    let store = &leaseholder.store;
    store.can_serve(leaseholder.shard_id, leaseholder.lease, store.hlc().reading())
}

/// Builds the remote participant that replaces `local`. On success, `pin` has moved to the RPC
/// client's registry.
async fn convert_to_remote(
    ctx: &RequestContext<'_>,
    local: &LocalParticipant,
    pin: &mut Option<SnapshotPin>,
    locks: &HeldLocks,
) -> Option<RemoteParticipant> {
    let (db, options, store, leaseholder) = (ctx.db, ctx.options, ctx.db.store(), &local.leaseholder);
    if !has_valid_lease(leaseholder) {
        return None;
    }
    let client = Arc::clone(&db.shard(leaseholder.shard_id).client);
    let no_cancel = CancelToken::default();
    let response = tokio::select! {
        biased;
        response = client.send_idempotent(None, RequestBody::GetTimestamp(EmptyRequest {}), None, &no_cancel) => response.ok()?,
        () = store.env().runtime.sleep(RESPONSE_TIMEOUT) => return None,
    };
    if response.lease != leaseholder.lease.sequence {
        return None;
    }
    let intents = ctx.intents.filter(|_| local.holder.is_some());
    let (has_intents, key) = (intents.is_some(), db.txn_key(local.requester.owner));
    let intent_identity = intents.map(|intents| WireTxnIdentity::from(&intents.identity));
    let coverage = intents.map(|_| coverage_of(&ctx.ranges.shard_spans(leaseholder.shard_id)));
    let mut remote_txn =
        RemoteTxnHandle::new(Arc::clone(&client), key, options.session, options.lock_timeout);
    remote_txn.set_intent_coverage(coverage.unwrap_or(0));
    let begun = if has_intents || locks.iter().next().is_some() {
        Some(remote_txn.adopt(response.lease, locks, intent_identity)?)
    } else {
        None
    };
    let pinned = pin
        .as_ref()
        .map(|pin| client.snapshots.pin_at(leaseholder.snapshots.timestamp_of(pin)))
        .transpose()
        .ok()?;
    let is_accepted = leaseholder.process_heartbeat(&client.heartbeat_request())
        && begun.is_none_or(|(gateway, txn)| {
            let remote_txn = RemoteTxn::from_local(
                key,
                local.requester,
                txn.request_seq,
                locks.to_remote_txn_locks(),
                local.holder.clone(),
            );
            leaseholder.gateways.resume(gateway, txn, Arc::new(remote_txn)).is_ok()
        });
    if !is_accepted {
        pinned.into_iter().for_each(|pin| client.snapshots.unpin(pin));
        return None;
    }
    std::mem::replace(pin, pinned).into_iter().for_each(|pin| leaseholder.snapshots.unpin(pin));
    Some(RemoteParticipant::from_local(remote_txn, leaseholder, &response, has_intents))
}
