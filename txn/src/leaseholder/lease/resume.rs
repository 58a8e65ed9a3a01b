//! Resuming transactions under a new lease (lock recovery).
//!
//! A leaseholder's in-memory state is void once its lease ends. For a remote transaction
//! ([`crate::rpc`]), that state is its locks and the versions observed under them. The gateway has
//! a copy, built from the responses ([`crate::client::open_txns`]). Before a new
//! leaseholder serves anything, it asks every gateway for its open transactions and recreates them,
//! so no other transaction can take their locks in between. Requests that were in flight are resent
//! like any unanswered request, and find their transaction.
//!
//! This is the only way for a transaction to survive the crash of its leaseholder. If that node is
//! alive, it hands over the transactions that are not resumed ([`super::handover`]): local ones,
//! those of gateways that do not respond in time, and those whose keys have moved.
//!
//! # Safety
//!
//! A gateway reports a transaction only if it is certain that the transaction held these locks
//! until the previous lease ended. That requires a response under exactly that lease, recent enough
//! that the gateway cannot have been expired, unless the log has a fence marker for it
//! ([`super::fence`]).
//!
//! Once it has reported, the gateway ignores responses under earlier leases. A request that the old
//! leaseholder answered in the meantime is sent again to the new one.
//!
//! The new leaseholder rereads each version observed under a lock. It must be the same version, and
//! the commit validates it as usual (invariant `validate-locks`). A commit may have taken effect
//! under the old lease without a response; its marker reveals that (invariant
//! `apply-at-most-once`).
//!
//! # Idle transactions
//!
//! A transaction that sends no request gets a response all the same. A gateway that has reported
//! transactions sends a heartbeat at once, and the response lists those that were *resumed*. This
//! counts as a response to the transaction's last request under the new lease. The transaction held
//! its locks when the previous lease ended, and here before anything was served, so by induction no
//! other transaction has held them. The report alone proves nothing: it may have arrived too late,
//! or a lock may have been refused.
//!
//! Afterwards the transaction can lose its locks only in the usual ways: with its gateway, which
//! then is uncertain or fenced, or through a request that the gateway sent. One such request is
//! specific to resumed transactions: a gap in the sequence numbers ends them. A gateway that has
//! sent more than the next request therefore does not rely on the confirmation. If a lease ends
//! before the heartbeat response arrives, the transactions with no response under it are lost.
//!
//! # Intents
//!
//! Recovery leaves the intents of reported transactions in place ([`super::recovery`]). They are
//! complete: acknowledged writes are in the log, and the others are sent again. The old leaseholder
//! removed none of them unless it was asked to end the transaction, which then does nothing but
//! end, or to commit it, in which case the gateway does not report it. A gateway reports a
//! transaction with intents only once per lease, because a leaseholder that missed the report
//! removes them.
//!
//! A transaction that has sent part of its read set ahead of the commit is not resumed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::env::BoxFuture;
use cairn_kv::mvcc::TxnId;
use cairn_raft::injected;
use futures_util::future::join_all;
use prost::Message;
use tokio::sync::mpsc;

use super::recovery::UnfinishedTxn;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::concurrency::lock_table::Requester;
use crate::leaseholder::remote_txn::{RemoteTxn, ResumeRejected};
use crate::rpc::{
    GatewayId, HandedTxn, NodeId, OpenLock, OpenTxn, OpenTxnsResponse, Request, Response, ResponseBody,
    WIRE_VERSION,
};
use crate::state::commit::TxnIdentity;
use crate::state::held_locks::{HeldLocks, ObservedVersion};
use crate::state::key_hash::KeyHash;
use crate::{LockStrength, TxnError};

/// How long a new leaseholder waits for a gateway's report, in addition to 1.5 round trips.
const REPORT_TIMEOUT: Duration = Duration::from_millis(50);

/// Added for nodes with a replica until the previous leaseholder has responded, because its
/// handover may have many locks.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(200);

/// The timeout for a gateway whose store is unresponsive. Usually it is dead, and waiting prolongs
/// the outage. But it may be the previous leaseholder, briefly paused or waiting for its disk.
const UNRESPONSIVE_REPORT_TIMEOUT: Duration = Duration::from_millis(10);

/// A gateway that has sent the first page gets this much more time per byte of the second, and this
/// many round trips, in which its congestion window can grow.
const PAGE_NANOS_PER_BYTE: u64 = 100;
const PAGE_ROUND_TRIPS: u32 = 6;

/// An open transaction and the gateway that reported it.
pub type ReportedTxn = (GatewayId, OpenTxn);

impl Leaseholder {
    /// Asks the gateways of `nodes` for their open transactions. `ask` returns the encoded response
    /// for a page, if any. Must run before any request is served.
    pub async fn collect_open_txns(
        &self,
        nodes: BTreeSet<NodeId>,
        ask: impl Fn(NodeId, u64) -> BoxFuture<'static, Option<Bytes>>,
    ) -> (Vec<ReportedTxn>, Vec<HandedTxn>) {
        let descriptor = self.store.descriptor(self.shard_id).unwrap_or_default();
        // After a split or merge, the previous leaseholder is on this node.
        let is_local = descriptor.predecessor.is_some_and(|other| other.successor == self.lease.sequence);
        let (replicas, has_handover) = (descriptor.members(), Arc::new(AtomicBool::new(is_local)));
        let runtime = &self.store.env().runtime;
        let (sender, mut responses) = mpsc::unbounded_channel();
        for node in nodes {
            let (report, sender) = (ask(node, 0), sender.clone());
            let timeout = runtime.sleep(match self.store.is_unreachable(node) {
                true => UNRESPONSIVE_REPORT_TIMEOUT,
                false => REPORT_TIMEOUT + self.store.round_trip(node) * 3 / 2,
            });
            let may_hand_over = replicas.contains_key(&node) && !self.store.is_unreachable(node);
            let (has_handover, timers) = (Arc::clone(&has_handover), Arc::clone(runtime));
            let timeout = async move {
                timeout.await;
                if may_hand_over && !has_handover.load(Ordering::Relaxed) {
                    timers.sleep(HANDOVER_TIMEOUT).await;
                }
            };
            let request = async move {
                let response = tokio::select! {
                    biased;
                    response = report => response,
                    () = timeout => {
                        tracing::info!(node, "timed out waiting for a gateway's open transactions");
                        None
                    }
                };
                // The receiver may have been dropped.
                let _ = sender.send((node, response));
            };
            runtime.spawn("collect open transactions", Box::pin(request));
        }
        drop(sender);
        let (mut reported, mut handed_over) = (Vec::new(), None);
        let mut second_pages = Vec::new();
        while let Some((node, response)) = responses.recv().await {
            let Some(report) = response.and_then(|response| self.decode_report(response)) else { continue };
            if self.accept_gateway(&report) {
                reported.extend(report.txns.into_iter().map(|open| (report.gateway, open)));
                if report.remaining_bytes > 0 {
                    second_pages.push(self.await_page(
                        report.gateway,
                        report.remaining_bytes,
                        ask(node, report.heartbeat_seq),
                    ));
                }
            }
            if report.is_predecessor {
                handed_over = Some(report.handover);
                has_handover.store(true, Ordering::Relaxed);
            }
        }
        reported.extend(join_all(second_pages).await.into_iter().flatten());
        if !has_handover.load(Ordering::Relaxed)
            && replicas.keys().any(|node| self.store.is_unresponsive(*node))
        {
            self.delay_moves();
        }
        (reported, handed_over.unwrap_or_default())
    }

    /// Returns the transactions in the second page of a report, unless it takes too long.
    async fn await_page(
        &self,
        gateway: GatewayId,
        bytes: u64,
        page: BoxFuture<'static, Option<Bytes>>,
    ) -> Vec<ReportedTxn> {
        let transfer = Duration::from_nanos(bytes.saturating_mul(PAGE_NANOS_PER_BYTE));
        let timeout = REPORT_TIMEOUT + transfer + self.store.round_trip(gateway.node) * PAGE_ROUND_TRIPS;
        let response = tokio::select! {
            biased;
            response = page => response,
            () = self.store.env().runtime.sleep(timeout) => None,
        };
        let report = response.and_then(|response| self.decode_report(response)).unwrap_or_default();
        report.txns.into_iter().map(|open| (gateway, open)).collect()
    }

    fn decode_report(&self, response: Bytes) -> Option<OpenTxnsResponse> {
        let response = Response::decode(response).ok().filter(|response| response.version == WIRE_VERSION)?;
        let Some(ResponseBody::OpenTxns(report)) = response.body else { return None };
        self.store.observe(Timestamp(response.now)).then_some(report)
    }

    /// Treats a report as a heartbeat. Returns false if its transactions must not be resumed.
    fn accept_gateway(&self, report: &OpenTxnsResponse) -> bool {
        let OpenTxnsResponse { gateway, heartbeat_seq, oldest_read, oldest_txn, .. } = *report;
        let heartbeat = Request { gateway, heartbeat_seq, oldest_read, oldest_txn, ..Request::default() };
        let nanos = self.store.env().clock.monotonic_nanos();
        self.gateways.heartbeat(&heartbeat, &self.snapshots, nanos);
        // If the fence marker cannot be read, assume that the gateway is fenced.
        if self.is_fenced(gateway).unwrap_or(true) && !injected!(self.faults, resume_with_lost_locks) {
            // The gateway does not know that it is fenced. Force a new incarnation, or it would
            // lose its transactions with every lease. It has none here yet.
            drop(self.gateways.expire(gateway));
            return false;
        }
        true
    }

    /// Returns whether all locks and intents of a reported transaction are in this shard.
    pub(crate) fn can_resume(&self, open: &OpenTxn) -> bool {
        open.locks.iter().all(|lock| self.owns_key(&lock.key))
            && (open.intent_identity.is_none() || open.txn.intent_coverage == self.coverage)
    }

    /// Resumes the reported transactions, with the intents that they left. Returns how many were
    /// resumed.
    pub fn resume_txns(
        self: &Arc<Leaseholder>,
        reported: Vec<ReportedTxn>,
        mut unfinished: BTreeMap<TxnId, UnfinishedTxn>,
    ) -> Result<u64, TxnError> {
        let (all, mut taken) = (reported.len() as u64, 0);
        for (gateway, open) in reported {
            taken += u64::from(self.resume_txn(gateway, open, &mut unfinished)?);
        }
        if all > 0 {
            tracing::info!(taken, lost = all - taken, "resumed transactions of an earlier lease");
        }
        Ok(taken)
    }

    fn resume_txn(
        self: &Arc<Leaseholder>,
        gateway: GatewayId,
        open: OpenTxn,
        unfinished: &mut BTreeMap<TxnId, UnfinishedTxn>,
    ) -> Result<bool, TxnError> {
        let txn = open.txn.key(gateway.node);
        let requester = self.attach(txn, open.txn.session, open.txn.number);
        let identity = open
            .intent_identity
            .as_ref()
            .and_then(|intent_identity| TxnIdentity::try_from(intent_identity).ok());
        let holder = identity.map(|identity| self.pending_holder(identity, requester, unfinished));
        let mut locks = HeldLocks::default();
        let relocked = self.relock(requester, &open.locks, &mut locks);
        if matches!(relocked, Ok(true)) {
            let remote_txn =
                Arc::new(RemoteTxn::resumed(txn, requester, open.txn.request_seq, locks, holder.clone()));
            match self.gateways.resume(gateway, open.txn, remote_txn) {
                Ok(()) => return Ok(true),
                Err(ResumeRejected(returned)) => locks = returned,
            }
        }
        self.locks.release_all(requester.owner, locks.iter().map(|lock| (&lock.key, lock.hash)));
        self.detach(txn, requester);
        if let Some(holder) = holder {
            // Requests that meet the intents wait for the abort.
            drop(self.abort_intents(&holder));
        }
        relocked.map(|_| false)
    }

    /// Reacquires a transaction's locks and rereads the versions observed under them. Returns false
    /// if a lock is unavailable or a version has changed.
    pub(super) fn relock(
        &self,
        requester: Requester,
        held: &[OpenLock],
        locks: &mut HeldLocks,
    ) -> Result<bool, TxnError> {
        let mut value = Vec::new();
        for lock in held {
            let hash = KeyHash::of(&lock.key);
            let Some(strength) = LockStrength::from_wire(lock.strength) else { return Ok(false) };
            if !self.owns_key(&lock.key) {
                return Ok(false);
            }
            if !locks.covers(&lock.key, hash, strength) {
                if !self.locks.restore(requester, &lock.key, hash, strength) {
                    return Ok(false);
                }
                locks.record_lock(lock.key.clone(), hash, strength, 0);
            }
            if let Some(ts) = lock.observed_ts {
                // The lock has been held since before anything was served, so nothing has been
                // committed after the observed version.
                let (upto, is_inherited) =
                    (self.store.hlc().last(), self.may_have_inherited_commit(None, &lock.key, hash)?);
                let found = self.read_locked(&lock.key, hash, Timestamp::MAX, &mut value)?;
                if is_inherited && found.ts < Timestamp(ts) {
                    // It was read from a committed set, and is still an intent here.
                    locks.record_observed_ts(&lock.key, hash, Timestamp(ts));
                    continue;
                }
                if found.ts != Timestamp(ts) {
                    return Ok(false);
                }
                let value = found.exists.then(|| Bytes::copy_from_slice(&value));
                let seen =
                    ObservedVersion { ts: found.ts, upto, slot_version: found.slot_version, version: None };
                locks.record_observed(&lock.key, hash, seen, value.as_ref());
            }
        }
        Ok(true)
    }
}
