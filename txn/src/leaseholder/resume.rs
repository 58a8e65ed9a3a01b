//! Sessions that outlive a lease.
//!
//! What a leaseholder has in memory is void when its lease is over. Of a transaction of another node's gateway that is
//! a session ([`crate::wire`]): its locks, and what was seen under them. The gateway knows all of this, too, as it was
//! told with each answer ([`crate::gateway::open_sessions`]). So before a new leaseholder serves anything it *gathers*: it asks
//! each gateway what sessions it has, and makes them anew. Steps that were under way are sent again as any request
//! that is not answered, and find their session. Nobody can have taken a lock in between. A gateway that says nothing in time is
//! not waited for; then its transactions fail with 40001, as do those that have called the old leaseholder as functions.
//! One that is to last ([`crate::TxnOptions::is_lasting`], [`crate::Txn::make_lasting`]) does not: it has a session also at its own node, of which all this is true.
//!
//! Why this is safe. A session goes on only if its gateway is certain that it was there, with these locks, until the last
//! lease ended: it was answered under just that lease, and lately enough that it cannot have been taken for dead, unless the
//! log says so ([`super::expel`]). From when a
//! gateway has told of its sessions, answers under earlier leases count for nothing there: a step or an end
//! that the old leaseholder has answered in the meantime is asked for again, of the new one. What was seen under a lock
//! is seen again here; that must be the very version, and the commit validates it as ever (R12). A commit may have taken
//! effect under the old lease though its answer did not come: its marker tells (R7).
//!
//! **A session that takes no step** is answered all the same: a gateway that has told of some announces at once, and the answer names
//! those that were *taken up*. That is as good as an answer to the last step under this lease. The session had its locks when the lease
//! before ended, and here before anything was served; so, lease by lease, nobody else has had them. Having told proves nothing: that may
//! have come too late, or a lock have been refused. From then on it loses them as any session does: with its gateway, which then is not
//! certain or is expelled, or by a step that its gateway has sent. One such step only a resumed session has: that which skips one, and
//! ends it. So who has sent more than the next step does not count on having been taken up. A lease that is over before its
//! answer has come ends the sessions that are not answered under it.
//!
//! **Intents** stay where they are: recovery leaves them to their gateway ([`super::recovery`]). They are all there. What was
//! answered is in the log, what was not is laid again. The old leaseholder has removed none of them, unless it was told to end
//! the transaction, which then does nothing but end, or to commit it, and of those a gateway does not tell. Of others with
//! intents it tells only once, as a leaseholder that has not heard it removes them.
//!
//! A session with reads that were staged does not go on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::mvcc::TxnId;
use cairn_kv::{Timestamp, injected};
use futures_util::future::OptionFuture;
use prost::Message;
use tokio::sync::mpsc;

use super::Leaseholder;
use super::commit::TxnIdentity;
use super::lock_table::{Attempt, Requester};
use super::recovery::Unfinished;
use super::session::{Over, Session};
use super::slot::KeyHash;
use crate::gateway::held_locks::{HeldLocks, Seen};
use crate::gateway::remote::RemoteLeaseholder;
use crate::wire::{Answer, Gateway, NodeId, OpenSession, Outcome, Request, Told, WIRE_VERSION};
use crate::{LockStrength, TxnError};

/// A new leaseholder waits for gateways for so long.
const PATIENCE: Duration = Duration::from_millis(50);

/// And for one whose store is silent. Mostly that is dead, and this adds to the outage; but it may be the last leaseholder, which has stood still
/// for a moment or waits for its disk.
const PATIENCE_FOR_SILENT: Duration = Duration::from_millis(10);

/// A session that a gateway has told of.
pub type ToldSession = (Gateway, OpenSession);

/// The transactions that go on with intents.
pub fn with_intents(told: &[ToldSession]) -> BTreeSet<TxnId> {
    let laid = told.iter().filter_map(|(_, open)| open.laid.as_ref());
    laid.filter_map(|identity| TxnId::try_from(&identity.txn_id[..]).ok()).collect()
}

impl Leaseholder {
    /// Asks the gateways of `nodes`, by way of `link`, what sessions they have. Before anything is served.
    pub async fn gather(&self, link: &Arc<RemoteLeaseholder>, nodes: BTreeSet<NodeId>) -> Vec<ToldSession> {
        let runtime = &self.store.env().runtime;
        let (sender, mut answers) = mpsc::unbounded_channel();
        for node in nodes {
            let (link, sender, lease) = (Arc::clone(link), sender.clone(), self.lease.sequence);
            let silent_for = self.store.is_silent(node).then(|| runtime.sleep(PATIENCE_FOR_SILENT));
            let ask = async move {
                let answer = tokio::select! {
                    biased;
                    answer = link.ask_for_sessions(node, lease) => answer,
                    Some(()) = OptionFuture::from(silent_for) => None,
                };
                // Nobody may wait any more.
                let _ = sender.send(answer);
            };
            runtime.spawn("sessions of a gateway", Box::pin(ask));
        }
        drop(sender);
        let (mut patience, mut told) = (runtime.sleep(PATIENCE), Vec::new());
        loop {
            tokio::select! {
                biased;
                answer = answers.recv() => match answer {
                    Some(answer) => told.extend(answer.into_iter().flat_map(|answer| self.take_told(answer))),
                    None => return told,
                },
                () = &mut patience => {
                    tracing::info!("a gateway has not told of its transactions in time");
                    return told;
                }
            }
        }
    }

    fn take_told(&self, answer: Bytes) -> Vec<ToldSession> {
        let answer = Answer::decode(answer).ok().filter(|answer| answer.version == WIRE_VERSION);
        let Some(Answer { now, outcome: Some(Outcome::Told(told)), .. }) = answer else { return Vec::new() };
        if !self.store.observe(Timestamp(now)) {
            return Vec::new();
        }
        let Told { gateway, announcement, oldest_read, oldest_txn, sessions } = told;
        let announced = Request { gateway, announcement, oldest_read, oldest_txn, ..Request::default() };
        let nanos = self.store.env().clock.monotonic_nanos();
        self.gateways.announce(&announced, &self.live, nanos);
        // Where that cannot be read it may be.
        if self.is_expelled(gateway).unwrap_or(true) && !injected!(self.faults, resume_unsure) {
            // It has not heard of it, and has to go on as another one: else it loses its sessions with every lease. It has none here.
            drop(self.gateways.expel(gateway));
            return Vec::new();
        }
        sessions.into_iter().map(|open| (gateway, open)).collect()
    }

    /// Goes on with the sessions that gateways have told of, and with the intents that these have left. Returns their number.
    pub fn go_on(
        self: &Arc<Leaseholder>,
        told: Vec<ToldSession>,
        mut unfinished: BTreeMap<TxnId, Unfinished>,
    ) -> Result<u64, TxnError> {
        let (all, mut taken) = (told.len() as u64, 0);
        for (gateway, open) in told {
            taken += u64::from(self.take_session(gateway, open, &mut unfinished)?);
        }
        if all > 0 {
            tracing::info!(taken, lost = all - taken, "transactions of an earlier lease go on");
        }
        Ok(taken)
    }

    fn take_session(
        self: &Arc<Leaseholder>,
        gateway: Gateway,
        open: OpenSession,
        unfinished: &mut BTreeMap<TxnId, Unfinished>,
    ) -> Result<bool, TxnError> {
        let who = Requester { owner: self.new_owner(), session: open.txn.session, node: gateway.node };
        let identity = open.laid.as_ref().and_then(|laid| TxnIdentity::try_from(laid).ok());
        let holder = identity.map(|identity| {
            // What it was about to lay first may not be there.
            let left = unfinished.remove(&identity.txn_id);
            let (spans, samples, blocks) =
                left.map(|left| (left.spans, left.samples, left.blocks)).unwrap_or_default();
            self.holders.go_on(identity, who, (&spans, samples), blocks)
        });
        let mut locks = HeldLocks::default();
        let relocked = self.relock(who, &open, &mut locks);
        if matches!(relocked, Ok(true)) {
            let session = Arc::new(Session::resumed(who, open.txn.step, locks, holder.clone()));
            match self.gateways.resume(gateway, open.txn, session) {
                Ok(()) => return Ok(true),
                Err(Over(refused)) => locks = refused,
            }
        }
        self.locks.release_all(who.owner, locks.iter().map(|lock| (&lock.key, lock.hash)));
        if let Some(holder) = holder {
            // Whoever meets them meanwhile waits.
            drop(self.abort_intents(&holder));
        }
        relocked.map(|_| false)
    }

    /// Takes the locks of a session, and sees under them what was seen before; false: that cannot be.
    fn relock(&self, who: Requester, open: &OpenSession, locks: &mut HeldLocks) -> Result<bool, TxnError> {
        let mut value = Vec::new();
        for lock in &open.locks {
            let hash = KeyHash::of(&lock.key);
            let Some(strength) = LockStrength::from_number(lock.strength) else { return Ok(false) };
            if !self.has_key(&lock.key) {
                return Ok(false);
            }
            if !locks.are_enough(&lock.key, hash, strength) {
                match self.locks.lock(who, &lock.key, hash, strength) {
                    Attempt::Granted { .. } | Attempt::AlreadyHeld => {}
                    Attempt::Waiting(_) | Attempt::Deadlock(_) => return Ok(false),
                }
                locks.took(lock.key.clone(), hash, strength, 0);
            }
            if let Some(ts) = lock.seen {
                // No write is under way, as nothing was served yet. An intent here is one that goes on: the transaction's own, or
                // one that its lock goes with. Nothing was committed over either.
                let upto = self.store.hlc().last();
                let found = self.read_locked(&lock.key, hash, Timestamp::MAX, &mut value)?;
                if found.ts != Timestamp(ts) {
                    return Ok(false);
                }
                let value = found.exists.then(|| Bytes::copy_from_slice(&value));
                let seen = Seen { ts: found.ts, upto, stamp: found.stamp, version: None };
                locks.saw(&lock.key, hash, seen, value.as_ref());
            }
        }
        Ok(true)
    }
}
