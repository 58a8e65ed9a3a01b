//! Proposes and applies membership changes.
//!
//! The leaseholder proposes the change that [`super::membership`] plans. Each replica updates its
//! Raft configuration and its descriptor together when it applies the entry.
//!
//! This module also maps replica ids to stores, including replicas that the applied descriptor does
//! not list yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::effects::{Applier, Effects};
use cairn_kv::engine::Cf;
use cairn_kv::env::NodeId;
use cairn_kv::safeguard;
use cairn_kv::stats::RangeChanges;
use cairn_kv::{Error, Result, Timestamp, local_keys};
use prost::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType};

use super::membership::{self, ReplicaChange, conf_state, is_joint, next_replica, will_vote};
use super::proposals::PendingProposal;
use super::{ApplyOutcome, Replica, members};
use crate::command::{Body, Payload, ShardDescriptor, encode_change};
use crate::lease::promise::Promises;
use crate::liveness::{ClockReading, StoreLiveness};
use crate::store::Applied;
use crate::store::waiter::Reply;

/// Replicas that are not in the applied descriptor, because they are newer or were just removed.
#[derive(Default)]
pub(super) struct TransientPeers {
    /// The stores of replicas that were added after the applied descriptor.
    added: BTreeMap<u64, NodeId>,
    /// Removed replicas that have yet to be notified.
    removed: Vec<(u64, NodeId)>,
}

impl Replica {
    /// Returns the store of another replica.
    pub(crate) fn store_of(&self, replica: u64) -> Option<NodeId> {
        self.peers.get(&replica).or_else(|| self.transient_peers.added.get(&replica)).copied()
    }

    /// Returns whether `replica` is on `store`. For a replica newer than the descriptor, accepts
    /// and records the first store seen.
    pub(super) fn verify_sender(&mut self, replica: u64, store: NodeId) -> bool {
        if replica >= next_replica(&self.descriptor) {
            return *self.transient_peers.added.entry(replica).or_insert(store) == store;
        }
        self.peers.get(&replica) == Some(&store)
    }

    /// Proposes a membership change. On rejection, returns the reason and the unused reply.
    pub(crate) fn propose_change(
        &mut self,
        change: &ReplicaChange,
        liveness: &StoreLiveness,
        promises: &Promises,
        now: Timestamp,
        reply: Option<Reply>,
    ) -> std::result::Result<(), (String, Option<Reply>)> {
        match self.prepare_change(change, liveness, promises, now) {
            Err(reason) => return Err((reason, reply)),
            Ok(None) => {
                if let Some(reply) = reply {
                    reply.send(Ok(Applied { index: self.state.index }));
                }
                return Ok(());
            }
            Ok(Some(planned)) => {
                // Commands evaluated earlier have lower lease indexes and must enter the log first.
                self.step_queued();
                self.proposals.last_lease_index += 1;
                let mut change = planned.change;
                change.context = encode_change(
                    self.state.lease_sequence,
                    self.proposals.last_lease_index,
                    &planned.descriptor,
                );
                let (index, term) = (self.raw.raft.raft_log.last_index() + 1, self.raw.raft.term);
                let data = prost_011::Message::encode_to_vec(&change);
                let entry_type = EntryType::EntryConfChangeV2 as i32;
                if let Err(error) = self.step_proposal(vec![Entry { entry_type, data, ..Entry::default() }]) {
                    return Err((format!("shard {} refuses the change: {error}", self.shard), reply));
                }
                if let Some(reply) = reply {
                    self.proposals.pending.push_back(PendingProposal {
                        index,
                        term,
                        effects: Effects::default(),
                        reply,
                    });
                }
            }
        }
        Ok(())
    }

    fn prepare_change(
        &self,
        change: &ReplicaChange,
        liveness: &StoreLiveness,
        promises: &Promises,
        now: Timestamp,
    ) -> std::result::Result<Option<membership::PlannedChange>, String> {
        let shard = self.shard;
        let fortification = self.leadership.as_ref().map(|(_, fortification)| fortification);
        let is_in_force = self.lease().is_some() && self.is_supported(liveness, now);
        let Some(fortification) = fortification.filter(|_| is_in_force) else {
            return Err(format!("shard {shard} has no lease here"));
        };
        let raft = &self.raw.raft;
        if raft.has_pending_conf() || raft.lead_transferee.is_some() || self.is_changing_descriptor() {
            return Err(format!("another change of shard {shard} is under way"));
        }
        if promises.is_in_force(shard, fortification.until()) {
            return Err(format!("the voters of shard {shard} do not yet support its read leases"));
        }
        let planned = membership::plan(&self.descriptor, change)?;
        if let ReplicaChange::Voters(stores) = change {
            for store in stores.iter().filter(|store| **store != self.store) {
                let is_caught_up = self
                    .replica_on(*store)
                    .is_some_and(|replica| self.keeps_up(replica, liveness.round_trip(*store)));
                if !is_caught_up || !fortification.is_followed_by(*store, liveness) {
                    return Err(format!("the replica of shard {shard} on store {store} has not caught up"));
                }
            }
        }
        if let ReplicaChange::Remove(store) = change
            && *store == self.store
        {
            return Err(format!("shard {shard} is led from store {store}"));
        }
        Ok(planned)
    }

    /// Returns whether this leader has to complete a change of voters.
    ///
    /// A replica that is being demoted can be elected with the entry that leaves the joint
    /// configuration in its log. It then leads as a learner, which raft-rs allows, and cannot be
    /// removed until another replica leads.
    pub(super) fn is_changing_voters(&self) -> bool {
        is_joint(&self.descriptor)
            || safeguard!(
                learner_keeps_lease,
                self.descriptor.replicas.iter().any(|r| r.replica == self.id && !will_vote(r.role()))
            )
    }

    /// Leaves a joint configuration. If this replica is being demoted, or has been, it transfers
    /// the leadership instead, once its promises have expired. It makes no new ones meanwhile.
    pub(super) fn maybe_leave_joint(
        &mut self,
        liveness: &StoreLiveness,
        promises: &Promises,
        now: ClockReading,
    ) {
        if !self.is_changing_voters() || self.lease().is_none() {
            return;
        }
        let stays = |replica: u64| {
            let found = self.descriptor.replicas.iter().find(|r| r.replica == replica);
            found.is_some_and(|r| will_vote(r.role()))
        };
        if stays(self.id) {
            // On failure, the next tick retries.
            let _ = self.propose_change(&ReplicaChange::LeaveJoint, liveness, promises, now.hlc, None);
            return;
        }
        let mut next: Vec<NodeId> =
            self.peers.iter().filter(|(r, _)| stays(**r)).map(|(_, store)| *store).collect();
        // Prefer the replica that replaces this one, which may have been added for the lease.
        let members = self.descriptor.members();
        next.sort_by_key(|store| members.get(store) != Some(&crate::command::ReplicaRole::VoterIncoming));
        for store in next {
            if self.transfer_leadership(store, promises, now).is_ok() {
                self.lease_state.needs_publish = true;
                return;
            }
        }
    }

    /// Applies a configuration change to raft-rs and adds the new descriptor to the batch.
    pub(super) fn apply_change(&mut self, entry: &Entry, applier: &mut Applier<'_>) -> Result<ApplyOutcome> {
        let what = format!("shard {} entry {}", self.shard, entry.index);
        let corrupt = |why: &dyn std::fmt::Display| Error::Corruption(format!("{what}: {why}"));
        let change =
            <ConfChangeV2 as prost_011::Message>::decode(&entry.data[..]).map_err(|e| corrupt(&e))?;
        let payload = Payload::decode(&change.context)?;
        let Body::Descriptor(descriptor) = payload.body else {
            return Err(corrupt(&"a change of replicas without a descriptor"));
        };
        if !self.passes_lease_check(payload.lease_sequence, payload.lease_index) {
            return Ok(ApplyOutcome::Rejected);
        }
        self.state.lease_index = payload.lease_index;
        let conf = self.raw.apply_conf_change(&change).map_err(|e| corrupt(&e))?;
        if !membership::is_same(&conf, &conf_state(&descriptor)) {
            return Err(corrupt(&format!("{conf:?} does not fit {descriptor:?}")));
        }
        self.raw.mut_store().set_conf_state(conf);
        self.set_descriptor(descriptor, applier);
        Ok(ApplyOutcome::DescriptorChanged)
    }

    /// Adds a new descriptor to the batch, and updates the state that is derived from it.
    pub(super) fn set_descriptor(&mut self, descriptor: ShardDescriptor, applier: &mut Applier<'_>) {
        let key = local_keys::shard_descriptor(&descriptor.start);
        applier.batch().put(Cf::Local, key, descriptor.encode_to_vec());
        let (starts, changes) =
            (descriptor.ranges.iter().map(|range| range.start.clone()), applier.changes());
        let spans = descriptor.spans();
        if spans == self.spans {
            changes.set_boundaries(starts);
        } else {
            (*changes, self.spans) = (RangeChanges::new(starts, changes.index), spans);
        }
        let (peers, voters) = members(&descriptor, self.id);
        let before = std::mem::replace(&mut self.peers, peers);
        self.voters = voters;
        self.descriptor = Arc::new(descriptor);
        self.transient_peers.added.retain(|replica, _| *replica >= next_replica(&self.descriptor));
        self.followers.last_response.retain(|replica, _| self.peers.contains_key(replica));
        self.outgoing_snapshots.retain(|replica, _| self.peers.contains_key(replica));
        self.transient_peers
            .removed
            .extend(before.into_iter().filter(|(replica, _)| !self.peers.contains_key(replica)));
    }

    /// Updates the leader's fortification to the new voters after a membership change. Returns the
    /// removed replicas and their stores.
    pub(crate) fn finish_membership_change(&mut self, liveness: &StoreLiveness) -> Vec<(u64, NodeId)> {
        if !injected!(self.faults, keep_old_voters)
            && let Some((_, fortification)) = &mut self.leadership
        {
            let stores = self.peers.values().copied();
            *fortification = Arc::new(fortification.with_voters(self.voters.clone(), stores, liveness));
        }
        std::mem::take(&mut self.transient_peers.removed)
    }
}
