//! A transaction of the leaseholder's own node becomes a session there, and so outlives the lease as those of other nodes do (R22).
//!
//! It begins by calling the leaseholder as functions ([`super::here`]), which is fastest, and leaves no word of it that the next one could go by
//! ([`crate::leaseholder::resume`]). Most are through in a millisecond. One whose client takes its time is *made lasting* between two operations,
//! while the lease is still there. Both ends are then as if it had asked by messages all along, with one step that took all its locks and laid its intents:
//!
//! 1. The gateway has the leaseholder draw a timestamp, by a message. So it is known there, and was answered under this lease at a time when that
//!    was supported: its locks were good until then, and its snapshot lacks nothing that was acknowledged before.
//! 2. The gateway pins the snapshot, and remembers the locks and that there are intents.
//! 3. The leaseholder gets that announcement, and a session with the transaction's place in the lock table and its intents. Nothing is let go of on the way.
//!
//! The last two do not wait. Where one of them cannot be the transaction stays as it was. A later lease that is told of the session in between
//! is told the truth, as the locks were held until this one ended; the session is ended there as any that its transaction has left.
//!
//! What leaves nothing of the transaction at the leaseholder is still done by calls while that is on this node: large spans are read beside it
//! ([`super::span_reader`]), and conflicts are foreseen ([`super::foresight`]).

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use super::held_locks::HeldLocks;
use super::here::Here;
use super::open_sessions::can_remember;
use super::participant::Participant;
use super::remote::RemoteSession;
use super::there::There;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::live::Pin;
use crate::leaseholder::session::Session;
use crate::wire::{Body, Draw, Identity};
use crate::{CancelToken, Db, Txn, TxnOptions};

/// For so long the leaseholder's answer is waited for, and the client's next statement with it: without support it takes seconds.
const PATIENCE: Duration = Duration::from_millis(100);

impl Txn {
    /// From now on it outlives the leases of this node, too, and each of its steps costs nearly what it does at another node. It does
    /// nothing where the lease is in doubt or over, on a node that is alone, and for a transaction that has not begun or has more locks than any
    /// session keeps over a lease. False: it may be worth another try later.
    pub async fn make_lasting(&mut self) -> bool {
        if self.finished || self.db.store().is_alone() || !self.has_begun() {
            return true;
        }
        self.options.is_lasting = true;
        let identity = self.intents.as_ref().map(|intents| Identity::from(&intents.identity));
        let present = (&mut self.participant, &mut self.pin, &self.locks);
        let aside = self.aside.iter_mut().map(|side| (&mut side.participant, &mut side.pin, &side.locks));
        let sides: Vec<_> = std::iter::once(present).chain(aside).collect();
        let mut is_done = true;
        for (participant, pin, locks) in sides {
            let Some(here) = participant.here().filter(|here| !here.leaseholder.is_over()) else { continue };
            if !can_remember(locks) {
                continue;
            }
            let laid = identity.clone().filter(|_| here.holder().is_some());
            match as_session(&self.db, &self.options, here, pin, locks, laid).await {
                Some(there) => *participant = Participant::There(Box::new(there)),
                None => is_done = false,
            }
        }
        is_done
    }

    /// The present side's leaseholder, if the transaction calls it as functions, or has until it was made lasting and it still serves.
    pub(super) fn leaseholder_at_hand(&self) -> Option<Cow<'_, Arc<Leaseholder>>> {
        match &self.participant {
            Participant::Here(here) => Some(Cow::Borrowed(&here.leaseholder)),
            Participant::There(there) => {
                there.called.upgrade().filter(|called| serves(called)).map(Cow::Owned)
            }
        }
    }

    /// Whether it goes on by messages where a call of the leaseholder at hand has failed.
    pub(super) fn outlives(&self, leaseholder: &Leaseholder) -> bool {
        self.participant.is_there() && !serves(leaseholder)
    }
}

/// Whether its lease is supported now.
fn serves(leaseholder: &Leaseholder) -> bool {
    let store = &leaseholder.store;
    store.serves(leaseholder.captain, leaseholder.lease, store.hlc().reading())
}

/// What is to take the place of `here`; then `pin` is one of its link. `laid`: the transaction, if it has intents there.
async fn as_session(
    db: &Db,
    options: &TxnOptions,
    here: &Here,
    pin: &mut Option<Pin>,
    locks: &HeldLocks,
    laid: Option<Identity>,
) -> Option<There> {
    let (store, leaseholder) = (db.store(), &here.leaseholder);
    if !serves(leaseholder) {
        return None;
    }
    let link = Arc::clone(&db.crew(leaseholder.captain).link);
    let never = CancelToken::default();
    let reply = tokio::select! {
        biased;
        reply = link.look(None, Body::Draw(Draw {}), None, &never) => reply.ok()?,
        () = store.env().runtime.sleep(PATIENCE) => return None,
    };
    if reply.lease != leaseholder.lease.sequence {
        return None;
    }
    let has_intents = laid.is_some();
    let mut session = RemoteSession::new(Arc::clone(&link), options.session, options.lock_timeout);
    let begun = if has_intents || locks.iter().next().is_some() {
        Some(session.has_already(reply.lease, locks, laid)?)
    } else {
        None
    };
    let pinned = pin.as_ref().map(|pin| link.live.pin_at(leaseholder.live.at(pin))).transpose().ok()?;
    let is_taken = leaseholder.hear(&link.announcement())
        && begun.is_none_or(|(gateway, txn)| {
            let session = Session::begun(here.who(), txn.step, locks.of_session(), here.holder().cloned());
            leaseholder.gateways.resume(gateway, txn, Arc::new(session)).is_ok()
        });
    if !is_taken {
        pinned.into_iter().for_each(|pin| link.live.unpin(pin));
        return None;
    }
    std::mem::replace(pin, pinned).into_iter().for_each(|pin| leaseholder.live.unpin(pin));
    Some(There::going_on(session, leaseholder, &reply, has_intents))
}
