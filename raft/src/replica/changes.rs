//! How a range gets other replicas: its leaseholder proposes what [`crate::membership`] plans, and Raft's configuration changes
//! with the descriptor where that entry is applied.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::effects::{Applier, Effects};
use cairn_kv::engine::Cf;
use cairn_kv::seam::NodeId;
use cairn_kv::{Error, Result, Timestamp, injected, local_keys};
use prost::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType};

use super::proposals::Pending;
use super::{Outcome, Replica, members};
use crate::command::{Body, Payload, RangeDescriptor, encode_change};
use crate::liveness::{Now, Terms};
use crate::membership::{self, Change, conf_state, is_joint, next_replica, will_vote};
use crate::store::Applied;
use crate::waiter::Reply;

/// Replicas that the descriptor does not name, yet or any more.
#[derive(Default)]
pub(super) struct Turnover {
    /// Stores of replicas that came after the descriptor as it is applied here.
    strangers: BTreeMap<u64, NodeId>,
    /// Replicas that are none any more, and are to be told.
    departed: Vec<(u64, NodeId)>,
}

impl Replica {
    /// The store that has another replica.
    pub(crate) fn store_of(&self, replica: u64) -> Option<NodeId> {
        self.peers.get(&replica).or_else(|| self.turnover.strangers.get(&replica)).copied()
    }

    /// Whether `store` is where the replica of that number is; one that is not known yet is believed.
    pub(super) fn is_on(&mut self, replica: u64, store: NodeId) -> bool {
        if replica >= next_replica(&self.descriptor) {
            return *self.turnover.strangers.entry(replica).or_insert(store) == store;
        }
        self.peers.get(&replica) == Some(&store)
    }

    /// Proposes a change of replicas.
    pub(crate) fn propose_change(
        &mut self,
        change: &Change,
        terms: &Terms,
        now: Timestamp,
        reply: Option<Reply>,
    ) -> std::result::Result<(), (String, Option<Reply>)> {
        match self.prepare_change(change, terms, now) {
            Err(reason) => return Err((reason, reply)),
            Ok(None) => {
                if let Some(reply) = reply {
                    reply.send(Ok(Applied { index: self.state.index }));
                }
                return Ok(());
            }
            Ok(Some(planned)) => {
                // What was evaluated before has the lower places in the lease.
                self.step_gathered();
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
                    return Err((format!("range {} refuses the change: {error}", self.range), reply));
                }
                if let Some(reply) = reply {
                    self.proposals.pending.push_back(Pending {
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
        change: &Change,
        terms: &Terms,
        now: Timestamp,
    ) -> std::result::Result<Option<membership::Planned>, String> {
        let range = self.range;
        let fortification = self.leadership.as_ref().map(|(_, fortification)| fortification);
        let is_in_force = self.lease().is_some() && self.is_supported(terms, now);
        let Some(fortification) = fortification.filter(|_| is_in_force) else {
            return Err(format!("range {range} has no lease here"));
        };
        let raft = &self.raw.raft;
        if raft.has_pending_conf() || raft.lead_transferee.is_some() || self.changes_bounds() {
            return Err(format!("another change of range {range} is under way"));
        }
        let planned = membership::plan(&self.descriptor, change)?;
        if let Change::Voters(stores) = change {
            for store in stores.iter().filter(|store| **store != self.store) {
                let is_close = self.replica_on(*store).is_some_and(|replica| self.is_close(replica));
                if !is_close || !fortification.is_followed_by(*store, terms) {
                    return Err(format!("the replica of range {range} on store {store} has not caught up"));
                }
            }
        }
        if let Change::Remove(store) = change
            && *store == self.store
        {
            return Err(format!("range {range} is led from store {store}"));
        }
        Ok(planned)
    }

    /// Ends a change of voters that is under way; where this replica will not vote then, another one has to lead
    /// first: of the captain, as the others follow that ([`crate::together`]).
    pub(super) fn complete_change(&mut self, terms: &Terms, now: Now) {
        if !is_joint(&self.descriptor) || self.lease().is_none() {
            return;
        }
        let stays = |replica: u64| {
            let found = self.descriptor.replicas.iter().find(|r| r.replica == replica);
            found.is_some_and(|r| will_vote(r.role()))
        };
        if stays(self.id) {
            // It is tried again at the next tick.
            let _ = self.propose_change(&Change::Leave, terms, now.hlc, None);
            return;
        }
        if !self.is_captain() {
            return;
        }
        let next: Vec<NodeId> =
            self.peers.iter().filter(|(r, _)| stays(**r)).map(|(_, store)| *store).collect();
        for store in next {
            if self.cede(store, now).is_ok() {
                self.leasing.is_due = true;
                return;
            }
        }
    }

    /// Raft's configuration changes here, and the descriptor in the same batch.
    pub(super) fn apply_change(&mut self, entry: &Entry, applier: &mut Applier<'_>) -> Result<Outcome> {
        let what = format!("range {} entry {}", self.range, entry.index);
        let corrupt = |why: &dyn std::fmt::Display| Error::Corruption(format!("{what}: {why}"));
        let change =
            <ConfChangeV2 as prost_011::Message>::decode(&entry.data[..]).map_err(|e| corrupt(&e))?;
        let payload = Payload::decode(&change.context)?;
        let Body::Descriptor(descriptor) = payload.body else {
            return Err(corrupt(&"a change of replicas without a descriptor"));
        };
        if !self.admits(payload.lease_sequence, payload.lease_index) {
            return Ok(Outcome::Rejected);
        }
        self.state.lease_index = payload.lease_index;
        let conf = self.raw.apply_conf_change(&change).map_err(|e| corrupt(&e))?;
        if !membership::is_same(&conf, &conf_state(&descriptor)) {
            return Err(corrupt(&format!("{conf:?} does not fit {descriptor:?}")));
        }
        self.raw.mut_store().set_conf_state(conf);
        let key = local_keys::range_descriptor(&descriptor.start);
        applier.batch().put(Cf::Local, key, descriptor.encode_to_vec());
        self.take_descriptor(descriptor);
        Ok(Outcome::Members)
    }

    /// The group's members are others.
    pub(crate) fn take_descriptor(&mut self, descriptor: RangeDescriptor) {
        let (peers, voters) = members(&descriptor, self.id);
        let before = std::mem::replace(&mut self.peers, peers);
        self.voters = voters;
        self.descriptor = Arc::new(descriptor);
        self.turnover.strangers.retain(|replica, _| *replica >= next_replica(&self.descriptor));
        self.followers.answers.retain(|replica, _| self.peers.contains_key(replica));
        self.shipments.retain(|replica, _| self.peers.contains_key(replica));
        self.turnover
            .departed
            .extend(before.into_iter().filter(|(replica, _)| !self.peers.contains_key(replica)));
    }

    /// After changes of replicas were applied: the leader counts its followers by the new voters. Gives those that
    /// are gone, with their stores.
    pub(crate) fn settle_members(&mut self, terms: &Terms) -> Vec<(u64, NodeId)> {
        if !injected!(self.faults, keep_old_voters)
            && let Some((_, fortification)) = &mut self.leadership
        {
            let stores = self.peers.values().copied();
            *fortification = Arc::new(fortification.with_voters(self.voters.clone(), stores, terms));
        }
        std::mem::take(&mut self.turnover.departed)
    }
}
