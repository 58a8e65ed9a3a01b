//! A tenure: the time for which a store holds a crew's lease, and for which a [`Leaseholder`] lives.
//!
//! What a leaseholder has in memory holds under its lease only. A task follows the store's leases: where one is
//! gained, and its reads are served (a quorum supports it), a leaseholder is made, takes up what earlier ones have left
//! in the store, gathers what other gateways had there ([`super::resume`]), and is what the node's gateway asks from
//! then on; where it is lost, the gateway turns to whoever holds the next one, and everything of the tenure is void.
//! Requests that wait under it fail with 40001 or, where they come from other nodes, are sent on to the next leaseholder.
//!
//! - Nothing is *read* under a lease that is over: an answer is given only if, after the engine was read, the store
//!   still serves the read's timestamp ([`Leaseholder::confirm_read`]). What was read before was then read while nobody
//!   else had the lease, and later commits elsewhere lie above the timestamp.
//! - Nothing is *written* under it: its commands do not apply (R7).
//! - Whoever holds the next lease has a clock above every commit under this one (a replica's clock passes what it
//!   applies), so a snapshot that it draws sees all of them.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::{Timestamp, injected};
use cairn_raft::store::FIRST_RANGE;
use cairn_raft::{BlocksFrom, Boundary, Lease, LeaseChanges, ProposeError, RangeId};

use super::admit::unless_canceled;
use super::commit::changed_leaseholder;
use super::propose::no_timestamp;
use super::{Leaseholder, no_lease, recovery, resume};
use crate::closed::keep_closing;
use crate::crews::Crew;
use crate::db::Target;
use crate::garbage::raise_thresholds;
use crate::gateway::snapshots::keep_announced;
use crate::sizing::{behind_catalog, keep_sized};
use crate::survey::keep_surveying;
use crate::{CancelToken, Db, TxnError};

/// How long a request waits for a lease to be supported that is not lost.
const PATIENCE: Duration = Duration::from_secs(5);

/// Between two attempts to begin a tenure.
const TRY_AGAIN: Duration = Duration::from_millis(100);

/// How often it is looked for gateways that have fallen silent.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The same while they have sessions, or commits over crews are under way.
const LOOK_CLOSELY: Duration = Duration::from_millis(50);

/// The same while one of them has sessions though its store is silent: whoever comes to wait for it is out of service.
const LOOK_AT_SILENT: Duration = Duration::from_millis(10);

/// A gateway that has something at the leaseholder and says nothing for so long is gone: it announces more often.
pub const SILENCE: Duration = Duration::from_secs(2);

/// Its snapshots keep nobody waiting, and stay readable for longer: a stall is not to fail who has read for hours.
const SNAPSHOTS_KEPT: Duration = Duration::from_secs(60);

/// For so long a new leaseholder may not know of all snapshots that other gateways read at.
const UNKNOWING: Duration = Duration::from_secs(3);

impl Leaseholder {
    /// The lease to evaluate a command under, while the tenure lasts.
    pub fn lease(&self) -> Result<Lease, TxnError> {
        if !self.is_over() {
            return Ok(self.lease);
        }
        // A store that stops has no next leaseholder to turn to.
        Err(if self.store.is_closed() { no_lease() } else { changed_leaseholder() })
    }

    /// Has a range begin with the key `at`.
    pub async fn split(&self, at: &Bytes) -> Result<(), TxnError> {
        let split = async {
            self.split_for(at, Boundary::Asked).await?;
            self.store.split(at).await
        };
        split.await.map_err(|error| match self.lease() {
            Ok(_) => no_timestamp(error),
            Err(over) => over,
        })
    }

    /// [`cairn_raft::Store::split_for`], which is told where the blocks of intents begin that it has to cut.
    pub(crate) async fn split_for(&self, at: &Bytes, boundary: Boundary) -> Result<(), ProposeError> {
        // Who lays one over the key has this latch, and has made it known by the time he lets go.
        let Ok(_latch) = self.latches.try_acquire_span(at, at) else {
            return self.store.split_for(at, boundary).await;
        };
        let around = self.holders.with_block_over(at, None);
        let first = around.iter().filter_map(|holder| holder.block_over(at)).min();
        let blocks = BlocksFrom { key: first.unwrap_or_else(|| at.clone()), lease: self.lease };
        self.store.split_among(at, boundary, blocks).await
    }

    /// Has a range begin with the key `at` that another node can lead, as what will be split from it. This tenure ends with it, and
    /// another one begins.
    pub async fn split_apart(&self, at: &Bytes, boundary: Boundary) -> Result<(), TxnError> {
        if self.store.is_alone() {
            return Err(TxnError::Unsupported("leading ranges apart on a single node".into()));
        }
        self.gives_keys_away(self.store.split_apart(at, boundary, self.lease)).await
    }

    /// Makes a `change` that takes keys from the crew.
    ///
    /// What commits over several crews have left there is found by both sides, as any that a leaseholder has left; those over ranges are waited for. Of a large
    /// transaction each side would find a part only while it goes on: so there must be none, nor may one begin meanwhile.
    pub(crate) async fn gives_keys_away(
        &self,
        change: impl Future<Output = Result<(), ProposeError>>,
    ) -> Result<(), TxnError> {
        // One that is refused must not let intents in again while another one waits.
        let _one_at_a_time = self.gives_away.lock().await;
        self.holds_intents_off.store(true, Ordering::SeqCst);
        let mut patience = self.store.env().runtime.sleep(PATIENCE);
        let outcome = loop {
            if self.holders.is_empty() {
                let _nothing_is_owed = self.debts.crew.write().await;
                break change.await.map_err(no_timestamp);
            }
            tokio::select! {
                biased;
                () = &mut patience => {
                    break Err(TxnError::Unavailable("a large transaction is under way".into()));
                }
                () = self.store.env().runtime.sleep(TRY_AGAIN) => {}
            }
        };
        self.holds_intents_off.store(false, Ordering::SeqCst);
        outcome
    }

    /// Fails while no transaction may begin to lay intents. Asked once that is known of it.
    pub(super) fn check_may_lay(&self) -> Result<(), TxnError> {
        if self.holds_intents_off.load(Ordering::SeqCst) { Err(changed_leaseholder()) } else { Ok(()) }
    }

    /// Whether the store has lost the lease.
    pub fn is_over(&self) -> bool {
        self.store.lease(self.captain) != Some(self.lease)
    }

    /// Fails when the tenure is over: what is only in memory is void then.
    #[inline]
    pub fn check_tenure(&self) -> Result<(), TxnError> {
        if self.store.is_alone() { Ok(()) } else { self.lease().map(|_| ()) }
    }

    /// Says, after the engine was read, whether what was found may be told as of `ts`.
    #[inline]
    pub async fn confirm_read(&self, ts: Timestamp, cancel: &CancelToken) -> Result<(), TxnError> {
        if self.store.is_alone()
            || injected!(self.faults, serve_after_tenure)
            || self.store.serves(self.captain, self.lease, ts)
        {
            return Ok(());
        }
        Box::pin(unless_canceled(cancel, self.wait_for_support(ts))).await?
    }

    /// [`Leaseholder::confirm_read`] of what is newest.
    pub async fn confirm_newest(&self, cancel: &CancelToken) -> Result<(), TxnError> {
        self.confirm_read(self.store.hlc().last(), cancel).await
    }

    async fn wait_for_support(&self, ts: Timestamp) -> Result<(), TxnError> {
        let mut patience = self.store.env().runtime.sleep(PATIENCE);
        self.store.hlc().observe(ts);
        loop {
            let supported = tokio::select! {
                biased;
                supported = self.store.supported(self.captain, self.lease) => supported,
                () = &mut patience => {
                    return Err(TxnError::Unavailable("most replicas of the range are not reached".into()));
                }
            };
            if !supported {
                return Err(self.lease().err().unwrap_or_else(changed_leaseholder));
            }
            if self.store.serves(self.captain, self.lease, ts) {
                return Ok(());
            }
        }
    }

    /// Completes with `future`, or fails when canceled or when the tenure ends before.
    pub async fn unless_over<T>(
        &self,
        cancel: &CancelToken,
        future: impl Future<Output = T>,
    ) -> Result<T, TxnError> {
        tokio::select! {
            biased;
            () = self.ended.canceled() => Err(self.lease().err().unwrap_or_else(changed_leaseholder)),
            () = cancel.canceled() => Err(TxnError::Canceled),
            output = future => Ok(output),
        }
    }
}

/// Sleeps, then gives the leaseholder, unless its tenure is over: the beat of its background tasks, which do not keep
/// it alive meanwhile.
pub(crate) async fn after(pause: Duration, leaseholder: &Weak<Leaseholder>) -> Option<Arc<Leaseholder>> {
    let runtime = Arc::clone(&leaseholder.upgrade()?.store.env().runtime);
    runtime.sleep(pause).await;
    leaseholder.upgrade().filter(|leaseholder| !leaseholder.is_over())
}

/// Begins a crew's tenure: until this returns, requests go elsewhere.
pub(crate) async fn begin(db: &Arc<Db>, crew: &Crew, lease: Lease) -> Result<(), TxnError> {
    let store = db.store();
    let leaseholder = Arc::new(Leaseholder::new(db, crew.captain, lease));
    // Before recovery, which leaves alone what gateways go on with.
    let mut told = if store.is_alone() { Vec::new() } else { db.gather(crew, &leaseholder).await };
    let roll = store.descriptor(crew.captain).and_then(|captain| captain.roll.clone());
    if roll.is_some_and(|roll| roll.grown_in == lease.sequence) {
        // What they have locked stood for fewer keys ([`crate::apart`]).
        told.clear();
    }
    let unfinished = recovery::recover(&leaseholder, &resume::with_intents(&told)).await?;
    let kept = store.thresholds().gc.max(Timestamp(1));
    db.went_on(leaseholder.go_on(told, unfinished)?);
    let unknowing = if store.is_alone() { None } else { leaseholder.live.announce(None, kept) };
    let thresholds = raise_thresholds(Arc::downgrade(&leaseholder), db.config.clone());
    store.env().runtime.spawn("thresholds", Box::pin(thresholds));
    let closing = keep_closing(Arc::downgrade(&leaseholder), db.config.closed_lag_micros);
    store.env().runtime.spawn("closed timestamps", Box::pin(closing));
    if let Some(sizing) = db.config.sizing {
        let sized = keep_sized(Arc::downgrade(&leaseholder), sizing, behind_catalog(&db.config));
        store.env().runtime.spawn("sizes of ranges", Box::pin(sized));
    }
    if let Some(pin) = unknowing {
        let alive = Arc::downgrade(&leaseholder);
        let knows = async move {
            if let Some(leaseholder) = after(UNKNOWING, &alive).await {
                leaseholder.live.unpin(pin);
            }
        };
        store.env().runtime.spawn("snapshots of gateways", Box::pin(knows));
    }
    store.env().runtime.spawn("gateways", Box::pin(look_after_gateways(Arc::downgrade(&leaseholder))));
    if !leaseholder.has_span(b"", b"") {
        // From here on this node's transactions have to look whose a key is.
        db.is_apart.store(true, Ordering::SeqCst);
        drop(db.crews());
    }
    if crew.captain != FIRST_RANGE {
        db.others_here.write().insert(crew.captain, Arc::clone(&leaseholder));
    }
    crew.turn_to(Target::Local(leaseholder));
    Ok(())
}

/// Ends the sessions of gateways that have fallen silent, so that what they have locked is free.
async fn look_after_gateways(leaseholder: Weak<Leaseholder>) {
    // Sessions may have come with the lease, also from a silent node.
    let mut pause = LOOK_AT_SILENT;
    while let Some(leaseholder) = after(pause, &leaseholder).await {
        if injected!(leaseholder.faults, keep_the_dead) {
            return;
        }
        let has_prepared = leaseholder.leave_prepared_of_silent();
        leaseholder.expel_the_silent().await;
        pause = if !leaseholder.unsupported_gateways().is_empty() {
            LOOK_AT_SILENT
        } else if has_prepared || !leaseholder.gateways.with_sessions().is_empty() {
            LOOK_CLOSELY
        } else {
            LOOK_EVERY
        };
        let now = leaseholder.store.env().clock.monotonic_nanos();
        let ago = |silence: Duration| now.saturating_sub(silence.as_nanos() as u64);
        for gateway in leaseholder.gateways.silent_with_sessions(ago(SILENCE)) {
            tracing::warn!(node = gateway.node, "a gateway has fallen silent: its transactions are ended");
            leaseholder.end_sessions(leaseholder.gateways.expel(gateway));
        }
        for gateway in leaseholder.gateways.silent_with_snapshot(ago(SNAPSHOTS_KEPT)) {
            leaseholder.gateway_gone(gateway);
        }
    }
}

/// Follows the leases of the node's store, until that or `db` is gone: of each crew by itself, so that none waits for another.
pub(crate) async fn follow_all(db: Weak<Db>, mut changes: LeaseChanges) {
    let (mut surveys, mut announces) = (false, false);
    loop {
        let Some(following) = db.upgrade() else { return };
        let store = following.store();
        if !surveys && !store.ranges().are_whole() {
            surveys = true;
            store.env().runtime.spawn("surveys", Box::pin(keep_surveying(Weak::clone(&db))));
        }
        let crews = following.crews();
        if !announces && crews.len() > 1 {
            announces = true;
            store.env().runtime.spawn("lasting snapshots", Box::pin(keep_announced(Weak::clone(&db))));
        }
        for crew in crews {
            crew.link.keep_announcing();
            if crew.following.take() {
                let task = follow(Weak::clone(&db), crew.captain, store.lease_changes());
                store.env().runtime.spawn("tenures", Box::pin(task));
            }
        }
        drop(following);
        if !changes.changed().await {
            return;
        }
    }
}

/// The same of one crew, until that has ended.
async fn follow(db: Weak<Db>, captain: RangeId, mut changes: LeaseChanges) {
    loop {
        let Some(following) = db.upgrade() else { return };
        let crew = following.crew(captain);
        if let Err(error) = take_up(&following, &crew).await {
            tracing::warn!(%error, "a leaseholder could not take up its work; it tries again");
            following.store().env().runtime.sleep(TRY_AGAIN).await;
            continue;
        }
        if crew.leaseholder().is_none() && crew.following.is_over(|| crew.link.has_ended()) {
            return;
        }
        drop((crew, following));
        if !changes.changed().await {
            return;
        }
    }
}

/// Ends a crew's tenure that is over, and begins one that is due.
async fn take_up(db: &Arc<Db>, crew: &Crew) -> Result<(), TxnError> {
    if db.store().is_closed() {
        // It stops, and says so.
        return Ok(());
    }
    let held = db.store().crew_lease(crew.captain);
    if let Target::Local(leaseholder) = crew.target() {
        if held == Some(leaseholder.lease) {
            return Ok(());
        }
        crew.turn_away(&leaseholder);
        db.others_here.write().remove(&crew.captain);
    }
    let Some(lease) = held else { return Ok(()) };
    if !db.store().supported(crew.captain, lease).await {
        return Ok(());
    }
    match begin(db, crew, lease).await {
        Err(error) if db.store().lease(crew.captain) == Some(lease) => Err(error),
        // What has changed meanwhile is looked at next.
        _ => Ok(()),
    }
}
