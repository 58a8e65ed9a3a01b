//! Leader colocation: the store that leads a shard's lease range leads all ranges of the shard.
//!
//! Each range is a separate Raft group with its own elections, but a leaseholder has one lock table
//! and one timestamp cache for the whole shard. Therefore **the lease of one range, the lease
//! range, covers the entire shard**.
//!
//! # Safety
//!
//! - The lease range's leader takes the shard's lease only when it holds the leases of all other
//!   ranges in the shard, and has quorum support in each at the new lease's start time. It has then
//!   applied everything committed in those ranges, and no other store can have committed anything
//!   since.
//! - The leaseholder needs no replicas of other shards. It uses the range cache
//!   ([`crate::store::range_cache`]) to verify that it has all ranges of its own. A cached
//!   descriptor that assigns a key to another shard is either correct or predates the key's move
//!   into this shard, which the lease spans ([`LeaseSpans`]) reveal. The lease spans also show
//!   which keys have left, if no other node is available to report their owner.
//! - A store proposes commands to any range of the shard only while it holds the shard's lease and
//!   has quorum support for it. Nothing in the shard can therefore change between the loss of that
//!   lease and the time at which some store holds all leases again. Earlier proposals are then
//!   invalidated by the ranges' own leases (invariant `apply-at-most-once`). In a range whose
//!   leader did not change, the new lease waits until they are applied.
//! - The same applies to splits, merges and membership changes.
//! - The leaseholder reads its applied state even while another store leads one of the ranges. A
//!   store therefore gives up the shard's lease before it replaces a replica's data with a snapshot
//!   or removes the replica.
//!
//! # Convergence
//!
//! A store that leads some range but not its lease range is only a placeholder. These rules bring
//! the leaders together:
//!
//! - If a range has no leader, the lease range's leader campaigns immediately. Other replicas wait
//!   until some time after the lease range has a leader. A replica that gets a vote request from a
//!   candidate with an older log campaigns itself ([`crate::replica`]).
//! - A range's leader transfers leadership to the lease range's leader once that store has all
//!   committed entries. If that store stays unreachable, it transfers to any other voter, which may
//!   be able to reach it.
//! - If the lease range's leader is not a voter in some range of the shard, it transfers to a store
//!   that votes in all of them.
//! - If the lease range's leader cannot take the lease for a while because it lacks replicas, it
//!   lets another store try.
//! - Transferring the lease range also transfers the other ranges.
//!
//! # Creating shards
//!
//! A cluster starts with one shard, whose lease range is the first range.
//! [`crate::Store::split_into_new_shard`] makes the right-hand side of a split the lease range of a
//! new shard, and ranges later split from it belong to that shard.
//! [`crate::Store::reassign_ranges`] moves existing ranges between shards.
//!
//! *A shard's keys change only between its leases.* The store that proposes such a split first
//! gives up the shard's lease. It takes a new one once everything proposed under the old lease,
//! including the split, is applied. The new shard's first lease starts above all earlier reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_kv::effects::Effects;
use cairn_kv::engine::Engine;
use cairn_kv::env::NodeId;
use cairn_kv::stats::StatsDelta;
use cairn_kv::thresholds::Thresholds;
use cairn_kv::{Result, Timestamp, injected};

use crate::RangeId;
use crate::command::{LeaseSpans, RangeDescriptor};
use crate::liveness::{ClockReading, StoreLiveness};
use crate::replica::Replica;
use crate::replica::membership::will_vote;
use crate::store::driver::RaftLoop;
use crate::store::waiter::Reply;
use crate::store::{Lease, ProposeError, ReplicaProgress, StoreInner};

/// How long a leader waits for colocation to become possible before it transfers leadership to any
/// other store.
const COLOCATION_TIMEOUT_NANOS: u64 = 300_000_000;

/// Returns whether `store` currently supports this store, which shows that it is alive and
/// reachable.
fn is_reachable(liveness: &StoreLiveness, store: NodeId, now: ClockReading) -> bool {
    liveness.support_from(store).is_some_and(|support| support.until > now.hlc)
}

/// Returns whether this store has an up-to-date replica of every range that the range cache assigns
/// to the shard, except those that the lease spans show to have left.
fn has_whole_shard(inner: &StoreInner, lease_range: RangeId, lease_spans: Option<&LeaseSpans>) -> bool {
    let (cached, local) = (inner.cached_ranges(), inner.ranges());
    let is_local = |range: &Arc<RangeDescriptor>| {
        local.find(&range.start).is_some_and(|replica| replica.generation == range.generation)
    };
    let has_left =
        |range: &RangeDescriptor| lease_spans.is_some_and(|lease_spans| lease_spans.proves_stale(range));
    cached
        .iter()
        .filter(|range| range.lease_range() == lease_range)
        .all(|range| is_local(range) || has_left(range))
        && (cached.have_lease_spans() || local.cover_all_keys())
}

/// The local replicas of a shard.
pub(crate) struct LocalShard {
    pub(crate) lease_range: RangeId,
    /// The ranges that have a local replica.
    members: BTreeSet<RangeId>,
    /// The members that this store leads.
    pub(crate) led: BTreeSet<RangeId>,
    /// Monotonic time since which this store has led some members but not the lease range, or has
    /// led the lease range without having all replicas of the shard.
    misplaced_since: Option<u64>,
}

impl RaftLoop {
    /// Returns the local state of a shard, creating it if necessary.
    fn local_shard(&mut self, lease_range: RangeId) -> &mut LocalShard {
        let cached = self.shards.iter().position(|shard| shard.lease_range == lease_range);
        let index = cached.unwrap_or_else(|| {
            let (members, led) = (BTreeSet::new(), BTreeSet::new());
            self.shards.push(LocalShard { lease_range, members, led, misplaced_since: None });
            self.shards.len() - 1
        });
        &mut self.shards[index]
    }

    /// Adds a local replica to its shard and removes it from any other.
    pub(crate) fn add_to_shard(&mut self, range: RangeId) {
        let Some(lease_range) = self.lease_range_of(range) else { return };
        self.local_shard(lease_range).members.insert(range);
        for other in self.shards.iter_mut().filter(|shard| shard.lease_range != lease_range) {
            other.members.remove(&range);
            other.led.remove(&range);
        }
        self.shards.retain(|shard| !shard.members.is_empty());
    }

    /// Updates the set of locally led ranges for `range`.
    pub(crate) fn update_led_set(&mut self, range: RangeId) {
        let Some(replica) = self.replicas.get(&range) else {
            for shard in &mut self.shards {
                shard.members.remove(&range);
                shard.led.remove(&range);
            }
            self.shards.retain(|shard| !shard.members.is_empty());
            return;
        };
        let (lease_range, leads) = (replica.lease_range(), replica.is_leader());
        let led = &mut self.local_shard(lease_range).led;
        if leads {
            led.insert(range);
        } else {
            led.remove(&range);
        }
    }

    /// Returns the store that leads the range or is about to, according to the local replica.
    pub(crate) fn leader_of(&self, range: RangeId) -> Option<NodeId> {
        self.replicas.get(&range).and_then(Replica::leader)
    }

    /// Returns the lease range of a local replica's shard.
    pub(crate) fn lease_range_of(&self, range: RangeId) -> Option<RangeId> {
        self.replicas.get(&range).map(Replica::lease_range)
    }

    /// Checks that this store holds the lease of the range's shard and has quorum support for it.
    pub(crate) fn check_shard_lease(
        &self,
        inner: &StoreInner,
        range: RangeId,
        now: Timestamp,
    ) -> Result<(), String> {
        let lease_range = self.lease_range_of(range).and_then(|lease_range| self.replicas.get(&lease_range));
        match lease_range {
            Some(lease_range)
                if lease_range.shard_lease().is_some() && is_supported(inner, lease_range, now) =>
            {
                Ok(())
            }
            _ => Err(format!("range {range}: the lease that stands for it is not here")),
        }
    }

    /// Queues a command that was evaluated under `lease`, the lease of the range's shard.
    pub(crate) fn queue_proposal(
        &mut self,
        inner: &StoreInner,
        (range, lease): (RangeId, Lease),
        payload: Vec<u8>,
        effects: Effects,
        reply: Reply,
        now: Timestamp,
    ) {
        if self.merged_into.contains_key(&range) {
            return reply.send(Err(ProposeError::RangeKeyMismatch(Box::new(effects))));
        }
        // Check support as well. A store that has not yet learned of the lease range's new leader
        // may become leader of this range, but by then it has lost support in the lease range.
        let lease_range = self.lease_range_of(range).and_then(|lease_range| self.replicas.get(&lease_range));
        let lease_range = lease_range.filter(|lease_range| lease_range.shard_lease() == Some(lease));
        if !lease_range.is_some_and(|lease_range| is_supported(inner, lease_range, now)) {
            let reason = format!("lease {} is not in force here", lease.sequence);
            return reply.send(Err(ProposeError::Unavailable(reason)));
        }
        match self.touch(range) {
            Some(replica) => {
                let is_supported = is_supported(inner, replica, now);
                replica.queue_proposal(payload, effects, reply, is_supported);
            }
            None => reply.send(Err(ProposeError::Unavailable(format!("no range {range} in this store")))),
        }
    }

    /// Returns whether this store holds the leases of all other ranges in the shard, and no other
    /// store can hold one at `start`.
    pub(crate) fn holds_all_member_leases(
        &self,
        inner: &StoreInner,
        lease_range: RangeId,
        start: Timestamp,
    ) -> bool {
        if injected!(inner.config.faults, lease_without_colocation) {
            return true;
        }
        let is_held = |replica: &Replica| {
            replica.lease().is_some() && replica.is_fully_applied() && is_supported(inner, replica, start)
        };
        let mut others = self.shard_replicas(lease_range).filter(|replica| !replica.is_lease_range());
        let lease_spans =
            self.lease_spans(lease_range).filter(|_| !injected!(inner.config.faults, ignore_lease_spans));
        others.all(is_held)
            && has_whole_shard(inner, lease_range, lease_spans)
            && lease_spans.is_none_or(|lease_spans| lease_spans.is_reflected_in(&inner.cached_ranges()))
    }

    /// Returns the lease spans that the local replica of a lease range has applied.
    fn lease_spans(&self, lease_range: RangeId) -> Option<&LeaseSpans> {
        self.replicas.get(&lease_range)?.descriptor().lease_spans.as_ref()
    }

    /// Returns the local replicas of a shard.
    fn shard_replicas(&self, lease_range: RangeId) -> impl Iterator<Item = &Replica> {
        let shard = self.shards.iter().filter(move |shard| shard.lease_range == lease_range);
        shard.flat_map(|shard| &shard.members).filter_map(|range| self.replicas.get(range))
    }

    /// Ends `lease`, the lease of the range's shard, while this store remains leader. Returns an
    /// upper bound on the timestamps served under it.
    pub(crate) fn end_shard_lease(
        &mut self,
        inner: &StoreInner,
        range: RangeId,
        lease: Lease,
        now: Timestamp,
    ) -> Result<Timestamp, ProposeError> {
        let lease_range = self.lease_range_of(range).expect("the range has a local replica");
        let lease_replica = self
            .replicas
            .get(&lease_range)
            .filter(|lease_replica| lease_replica.shard_lease() == Some(lease));
        if !lease_replica.is_some_and(|lease_replica| is_supported(inner, lease_replica, now)) {
            let reason = format!("lease {} is not in force here", lease.sequence);
            return Err(ProposeError::Unavailable(reason));
        }
        if !injected!(inner.config.faults, keep_lease_at_shard_split) {
            self.touch(lease_range).expect("the led replica exists").relinquish_lease();
            self.leadership_changed(inner, lease_range);
        }
        Ok(inner.hlc.reading())
    }

    /// Takes the next step towards colocating each shard's leaders. Returns true if there is
    /// nothing to do.
    pub(crate) fn colocate_leaders(
        &mut self,
        inner: &StoreInner,
        liveness: &StoreLiveness,
        now: ClockReading,
    ) -> bool {
        let mut all_colocated = true;
        for index in 0..self.shards.len() {
            all_colocated &= self.colocate_shard(inner, index, liveness, now);
        }
        all_colocated
    }

    fn colocate_shard(
        &mut self,
        inner: &StoreInner,
        index: usize,
        liveness: &StoreLiveness,
        now: ClockReading,
    ) -> bool {
        let shard = &self.shards[index];
        let (lease_range, leads_all) = (shard.lease_range, shard.led.len() == shard.members.len());
        let leader = self.leader_of(lease_range);
        if leader == Some(inner.identity.store) {
            let has_lease =
                self.replicas.get(&lease_range).is_some_and(|lease_replica| lease_replica.lease().is_some());
            if !has_lease && !has_whole_shard(inner, lease_range, self.lease_spans(lease_range)) {
                self.transfer_shard_to_any(inner, index, liveness, now);
                return false;
            }
            self.shards[index].misplaced_since = None;
            if !leads_all {
                self.transfer_shard_to_full_voter(inner, lease_range, liveness, now);
            }
            return leads_all;
        }
        let others = self.other_led_ranges(lease_range);
        if others.is_empty() {
            self.shards[index].misplaced_since = None;
            return true;
        }
        let since = *self.shards[index].misplaced_since.get_or_insert(now.nanos);
        let leader = leader.filter(|store| is_reachable(liveness, *store, now));
        let timed_out = now.nanos >= since + COLOCATION_TIMEOUT_NANOS;
        for range in others {
            let replica = self.touch(range).expect("the led replica exists");
            if replica.transfer_target().is_some() {
                continue;
            }
            let mut to: Vec<NodeId> = match leader {
                Some(store) => vec![store],
                None if timed_out => {
                    replica.peers().filter(|store| is_reachable(liveness, *store, now)).collect()
                }
                None => Vec::new(),
            };
            // Start with a random store.
            let lease_replica = inner.env.rng.next_u64() as usize % to.len().max(1);
            to.rotate_left(lease_replica);
            // A lagging target may have caught up by the next tick.
            if to.into_iter().any(|store| replica.transfer_leadership(store, now).is_ok()) {
                self.leadership_changed(inner, range);
            }
        }
        false
    }

    /// Transfers the lease range to any reachable voter after a timeout. Used when this store lacks
    /// replicas of the shard, which may take a long time to arrive.
    fn transfer_shard_to_any(
        &mut self,
        inner: &StoreInner,
        index: usize,
        liveness: &StoreLiveness,
        now: ClockReading,
    ) {
        let lease_range = self.shards[index].lease_range;
        if now.nanos < *self.shards[index].misplaced_since.get_or_insert(now.nanos) + COLOCATION_TIMEOUT_NANOS
        {
            return;
        }
        let lease_replica = self.touch(lease_range).expect("the led replica exists");
        let mut to: Vec<NodeId> =
            lease_replica.peers().filter(|store| is_reachable(liveness, *store, now)).collect();
        // Start with a random store.
        let offset = inner.env.rng.next_u64() as usize % to.len().max(1);
        to.rotate_left(offset);
        if to.into_iter().any(|store| lease_replica.transfer_leadership(store, now).is_ok()) {
            self.shards[index].misplaced_since = None;
            self.leadership_changed(inner, lease_range);
        }
    }

    /// Returns the shard's locally led ranges, other than the lease range.
    fn other_led_ranges(&self, lease_range: RangeId) -> Vec<RangeId> {
        let shard = self.shards.iter().filter(|shard| shard.lease_range == lease_range);
        shard.flat_map(|shard| &shard.led).copied().filter(|range| *range != lease_range).collect()
    }

    /// If this store is not a voter in every range of the shard, transfers the lease range to a
    /// store that is.
    fn transfer_shard_to_full_voter(
        &mut self,
        inner: &StoreInner,
        lease_range: RangeId,
        liveness: &StoreLiveness,
        now: ClockReading,
    ) {
        let votes = |store: NodeId| {
            let in_range = |replica: &Replica| {
                let mut replicas = replica.descriptor().replicas.iter();
                replicas.any(|replica| replica.store == store && will_vote(replica.role()))
            };
            self.shard_replicas(lease_range).all(in_range)
        };
        if votes(inner.identity.store) {
            return;
        }
        let lease_replica = self.replicas.get(&lease_range).expect("the led replica exists");
        let candidates: Vec<NodeId> = lease_replica
            .peers()
            .filter(|store| is_reachable(liveness, *store, now) && votes(*store))
            .collect();
        let lease_replica = self.touch(lease_range).expect("the led replica exists");
        if candidates.into_iter().any(|store| lease_replica.transfer_leadership(store, now).is_ok()) {
            self.leadership_changed(inner, lease_range);
        }
    }

    /// Gives up the shard's lease before a replica's data is replaced or removed, so that local
    /// readers notice.
    pub(crate) fn stop_serving(&mut self, inner: &StoreInner, lease_range: RangeId) {
        let serves =
            self.replicas.get(&lease_range).is_some_and(|lease_replica| lease_replica.lease().is_some());
        if serves && let Some(lease_replica) = self.touch(lease_range) {
            tracing::info!(
                range = lease_range,
                "stepped down before replacing or removing a replica of the shard"
            );
            lease_replica.step_down(&inner.cluster.liveness.read());
            self.leadership_changed(inner, lease_range);
        } else if let Some(lease_replica) = self.replicas.get_mut(&lease_range) {
            // A lease that is still being proposed must not cover the new data either.
            lease_replica.relinquish_lease();
        }
    }

    /// Transfers a range's leadership. For a lease range, also transfers the rest of the shard.
    pub(crate) fn transfer_leadership(
        &mut self,
        inner: &StoreInner,
        range: RangeId,
        to: NodeId,
    ) -> Result<(), String> {
        let now = inner.read_clocks();
        // Under load, a follower outside the fastest quorum always lags. Promote it so that a retry
        // succeeds.
        self.ranking.prefer(to);
        self.batched_appends.entry(to).or_default().expedite();
        match self.touch(range) {
            Some(replica) => replica.transfer_leadership(to, now)?,
            None => return Err(format!("no range {range} in this store")),
        }
        self.leadership_changed(inner, range);
        for other in self.other_led_ranges(range) {
            // If the target lags in this range, a later tick transfers it.
            if self.touch(other).is_some_and(|replica| replica.transfer_leadership(to, now).is_ok()) {
                self.leadership_changed(inner, other);
            }
        }
        Ok(())
    }

    /// Returns the shard's ranges that have garbage which raising their thresholds to `target`
    /// would release. All commits under earlier leases are below `lease_start`.
    pub(crate) fn gc_candidates(
        &mut self,
        engine: &dyn Engine,
        lease_range: RangeId,
        lease_start: Timestamp,
        target: Thresholds,
    ) -> Result<Vec<Arc<RangeDescriptor>>> {
        let mut found = Vec::new();
        let members = self
            .shards
            .iter()
            .filter(|shard| shard.lease_range == lease_range)
            .flat_map(|shard| &shard.members);
        for range in members {
            let Some(replica) = self.replicas.get_mut(range) else { continue };
            let current = replica.thresholds(engine)?;
            let committed = Some(replica.max_commit_ts()).filter(|committed| *committed > lease_start);
            let is_worth = |current: Timestamp, target: Timestamp| {
                // For data from earlier leases only an upper bound is known. Raise the threshold
                // once, when all of it can be collected.
                target > current
                    && (committed.is_some_and(|committed| current < committed)
                        || current < lease_start && target >= lease_start)
            };
            if is_worth(current.gc, target.gc)
                || is_worth(current.tombstone, target.tombstone)
                || is_worth(current.marker, target.marker)
            {
                found.push(Arc::clone(replica.descriptor()));
            }
        }
        Ok(found)
    }

    /// Takes the nonzero size changes of a shard's ranges since the previous call.
    pub(crate) fn take_stats_deltas(&mut self, lease_range: RangeId) -> BTreeMap<RangeId, StatsDelta> {
        let mut deltas = BTreeMap::new();
        let members = self
            .shards
            .iter()
            .filter(|shard| shard.lease_range == lease_range)
            .flat_map(|shard| &shard.members);
        for range in members {
            if let Some(replica) = self.replicas.get_mut(range)
                && replica.stats_delta != StatsDelta::default()
            {
                deltas.insert(*range, std::mem::take(&mut replica.stats_delta));
            }
        }
        deltas
    }

    /// Returns each store's progress over all ranges of a shard, reporting its worst state, or
    /// `None` unless this store leads all of them. Roles are those in the lease range, which is the
    /// last range to change.
    pub(crate) fn shard_progress(
        &mut self,
        inner: &StoreInner,
        lease_range: RangeId,
    ) -> Option<Vec<ReplicaProgress>> {
        let now = inner.read_clocks();
        let mut all = self.replicas.get(&lease_range)?.progress(now)?;
        if let Some(cached) = self.progress_cache.get(&lease_range).filter(|_| self.touched.is_empty()) {
            // Nothing has changed except the time since the last response.
            return Some(
                cached
                    .iter()
                    .zip(all)
                    .map(|(cached, of)| ReplicaProgress {
                        since_last_response: of.since_last_response,
                        ..*cached
                    })
                    .collect(),
            );
        }
        for replica in self.shard_replicas(lease_range).filter(|replica| !replica.is_lease_range()) {
            inner.stats.visits.fetch_add(1, Ordering::Relaxed);
            let progress = replica.progress(now)?;
            for of_store in &mut all {
                match progress.iter().find(|of| of.store == of_store.store) {
                    Some(of) => {
                        of_store.matched += of.matched;
                        of_store.is_caught_up &= of.is_caught_up;
                        of_store.needs_snapshot |= of.needs_snapshot;
                    }
                    None => (of_store.is_caught_up, of_store.needs_snapshot) = (false, true),
                }
            }
        }
        self.progress_cache.insert(lease_range, all.clone());
        Some(all)
    }
}

/// Like [`Replica::is_supported`], but takes the liveness lock only if the cached expiration has
/// passed.
pub(crate) fn is_supported(inner: &StoreInner, replica: &Replica, now: Timestamp) -> bool {
    replica.supported_until() > now || replica.is_supported(&inner.cluster.liveness.read(), now)
}
