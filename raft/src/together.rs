//! The ranges of a crew are led together: by whoever leads its captain.
//!
//! Each range is a Raft group that elects for itself, but what a node knows in memory of locks and reads is one thing,
//! whatever ranges the keys lie in. So **the lease of one range, the captain, stands for all of its crew**:
//!
//! - Its leader takes it only when it has the leases of all others in the crew, and is
//!   supported in each at the lease's start. Then there is nothing committed in any of them that it has not applied, and nobody
//!   else can have committed anything since.
//! - It needs no replicas of other crews. That it lacks none of its own it knows by what it has heard of the other keys ([`crate::known`]): a
//!   descriptor that gives one to another crew is true, or older than the key's coming to this one, and then the captain's roll tells
//!   ([`Roll`]). That tells, too, of keys that have left, where nobody is there to say whose they are.
//! - Commands for any of them are proposed only by a store that has the captain's lease, and is supported in it. So nothing
//!   changes anywhere in the crew from when that is lost until somebody has all leases. What was proposed before is void then by
//!   the ranges' own leases (R7); in a range that the same store has led all the while it has been applied: that is waited for.
//! - The same holds for splits, merges and changes of replicas.
//! - Who has it reads what it has applied, whoever leads another range meanwhile. So before a replica's content is exchanged
//!   for that of a snapshot, or removed, its store gives the captain up.
//!
//! Who leads another range and not the captain therefore only keeps its place. **How they come together:**
//!
//! - Where a range has no leader, whoever leads the captain stands for it at once, and others only a while after the captain has one. One that
//!   is asked for its vote and knows more than who asks stands itself ([`crate::replica`]).
//! - Whoever leads a range gives way to the captain's leader, as soon as that has all that is committed. If it cannot
//!   reach that one for a while, anybody else will do, who may.
//! - Whoever leads the captain, and has no vote in another one, lets somebody lead it who has votes in all.
//! - Whoever leads the captain, and cannot take its lease for a while as it lacks replicas of the crew, lets another one try.
//! - Who gives the captain away gives the others with it.
//!
//! **There is one crew, and the first range is its captain**, until somebody splits a range *apart*
//! ([`crate::Store::split_apart`]): the right part is the captain of a new crew then, which has what is split from it. Ranges
//! that are there can go to another crew, too ([`crate::Store::regroup`]). So that *the keys of a crew change only between its leases*, who splits a range apart gives the captain's up
//! first, and takes another when all that was proposed under it is applied, the split with it. The new captain's first lease begins
//! above whatever was read before.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_kv::effects::Effects;
use cairn_kv::engine::Engine;
use cairn_kv::growth::Growth;
use cairn_kv::seam::NodeId;
use cairn_kv::thresholds::Thresholds;
use cairn_kv::{Result, Timestamp, injected};

use crate::RangeId;
use crate::command::{RangeDescriptor, Roll};
use crate::driver::Core;
use crate::liveness::{Now, Terms};
use crate::membership::will_vote;
use crate::replica::Replica;
use crate::store::{Inner, Lease, ProposeError, ReplicaProgress};
use crate::waiter::Reply;

/// For so long who leads a range waits for the captain's leader to be within reach, before it gives way to anybody.
const ESTRANGED_NANOS: u64 = 300_000_000;

/// Whether another store supports this one at present: so it is there, and hears.
fn is_there(terms: &Terms, store: NodeId, now: Now) -> bool {
    terms.got(store).is_some_and(|got| got.until > now.hlc)
}

/// Whether all keys that are known here as a crew's have a replica here, which is up to date, unless its captain's `roll` knows better.
fn has_crew(inner: &Inner, captain: RangeId, roll: Option<&Roll>) -> bool {
    let (known, here) = (inner.known(), inner.ranges());
    let is_here = |range: &Arc<RangeDescriptor>| {
        here.find(&range.start).is_some_and(|replica| replica.generation == range.generation)
    };
    let has_left = |range: &RangeDescriptor| roll.is_some_and(|roll| roll.refutes(range));
    known.iter().filter(|range| range.captain() == captain).all(|range| is_here(range) || has_left(range))
        && (known.have_rolls() || here.are_whole())
}

/// What a store has of a crew.
pub(crate) struct Crew {
    pub(crate) captain: RangeId,
    /// The ranges that have a replica here.
    members: BTreeSet<RangeId>,
    /// Those of them that are led here.
    pub(crate) led: BTreeSet<RangeId>,
    /// Monotonic time from which on some were led here, and not the captain; or that one, and not all of the crew were here.
    apart_since: Option<u64>,
}

impl Core {
    /// What this store has of a captain's crew.
    fn crew_of(&mut self, captain: RangeId) -> &mut Crew {
        let known = self.crews.iter().position(|crew| crew.captain == captain);
        let at = known.unwrap_or_else(|| {
            let (members, led) = (BTreeSet::new(), BTreeSet::new());
            self.crews.push(Crew { captain, members, led, apart_since: None });
            self.crews.len() - 1
        });
        &mut self.crews[at]
    }

    /// There is a replica of this range here, which may have been of another crew.
    pub(crate) fn enlist(&mut self, range: RangeId) {
        let Some(captain) = self.captain_of(range) else { return };
        self.crew_of(captain).members.insert(range);
        for other in self.crews.iter_mut().filter(|crew| crew.captain != captain) {
            other.members.remove(&range);
            other.led.remove(&range);
        }
        self.crews.retain(|crew| !crew.members.is_empty());
    }

    /// Keeps count of the ranges that are led here.
    pub(crate) fn count_led(&mut self, range: RangeId) {
        let Some(replica) = self.replicas.get(&range) else {
            for crew in &mut self.crews {
                crew.members.remove(&range);
                crew.led.remove(&range);
            }
            self.crews.retain(|crew| !crew.members.is_empty());
            return;
        };
        let (captain, leads) = (replica.captain(), replica.leads());
        let led = &mut self.crew_of(captain).led;
        if leads {
            led.insert(range);
        } else {
            led.remove(&range);
        }
    }

    /// The store that leads a range or is about to, as far as its replica here knows.
    pub(crate) fn leader_of(&self, range: RangeId) -> Option<NodeId> {
        self.replicas.get(&range).and_then(Replica::leader)
    }

    /// The range whose lease stands for `range`, which is here.
    pub(crate) fn captain_of(&self, range: RangeId) -> Option<RangeId> {
        self.replicas.get(&range).map(Replica::captain)
    }

    /// Whether this store has the lease that stands for a range; an error says no.
    pub(crate) fn check_crew(&self, inner: &Inner, range: RangeId, now: Timestamp) -> Result<(), String> {
        let captain = self.captain_of(range).and_then(|captain| self.replicas.get(&captain));
        match captain {
            Some(captain) if captain.crew_lease().is_some() && is_supported(inner, captain, now) => Ok(()),
            _ => Err(format!("range {range}: the lease that stands for it is not here")),
        }
    }

    /// Gathers a command for a range that was evaluated under `lease`, which is its captain's.
    pub(crate) fn gather(
        &mut self,
        inner: &Inner,
        (range, lease): (RangeId, Lease),
        payload: Vec<u8>,
        effects: Effects,
        reply: Reply,
        now: Timestamp,
    ) {
        if self.gone.contains_key(&range) {
            return reply.send(Err(ProposeError::Outside(Box::new(effects))));
        }
        // Who has not heard yet that another store leads the captain may come to lead this one: by then nobody supports it there
        // any more.
        let captain = self.captain_of(range).and_then(|captain| self.replicas.get(&captain));
        let captain = captain.filter(|captain| captain.crew_lease() == Some(lease));
        if !captain.is_some_and(|captain| is_supported(inner, captain, now)) {
            let reason = format!("lease {} is not in force here", lease.sequence);
            return reply.send(Err(ProposeError::Unavailable(reason)));
        }
        match self.touch(range) {
            Some(replica) => {
                let is_supported = is_supported(inner, replica, now);
                replica.gather(payload, effects, reply, is_supported);
            }
            None => reply.send(Err(ProposeError::Unavailable(format!("no range {range} in this store")))),
        }
    }

    /// Whether this store has the leases of all ranges of a crew but the captain, and nobody else has one at `start`.
    pub(crate) fn holds_all_others(&self, inner: &Inner, captain: RangeId, start: Timestamp) -> bool {
        if injected!(inner.config.faults, lead_apart) {
            return true;
        }
        let is_held = |replica: &Replica| {
            replica.lease().is_some() && replica.is_at_rest() && is_supported(inner, replica, start)
        };
        let mut others = self.crew(captain).filter(|replica| !replica.is_captain());
        let roll = self.roll_of(captain).filter(|_| !injected!(inner.config.faults, ignore_roll));
        others.all(is_held)
            && has_crew(inner, captain, roll)
            && roll.is_none_or(|roll| roll.is_known_by(&inner.known()))
    }

    /// The keys that a captain's last lease stands for, as far as its replica here has come.
    fn roll_of(&self, captain: RangeId) -> Option<&Roll> {
        self.replicas.get(&captain)?.descriptor().roll.as_ref()
    }

    /// The replicas here of a crew.
    fn crew(&self, captain: RangeId) -> impl Iterator<Item = &Replica> {
        let crew = self.crews.iter().filter(move |crew| crew.captain == captain);
        crew.flat_map(|crew| &crew.members).filter_map(|range| self.replicas.get(range))
    }

    /// Ends `lease`, which stands for `range`, though this store leads on. Returns what was served under it at most.
    pub(crate) fn end_lease_of(
        &mut self,
        inner: &Inner,
        range: RangeId,
        lease: Lease,
        now: Timestamp,
    ) -> Result<Timestamp, ProposeError> {
        let captain = self.captain_of(range).expect("it is here");
        let first = self.replicas.get(&captain).filter(|first| first.crew_lease() == Some(lease));
        if !first.is_some_and(|first| is_supported(inner, first, now)) {
            let reason = format!("lease {} is not in force here", lease.sequence);
            return Err(ProposeError::Unavailable(reason));
        }
        if !injected!(inner.config.faults, keep_lease_apart) {
            self.touch(captain).expect("it is led here").gives_lease_up();
            self.leadership_changed(inner, captain);
        }
        Ok(inner.hlc.reading())
    }

    /// Does what brings the ranges of each crew together. Whether there is nothing to do.
    pub(crate) fn come_together(&mut self, inner: &Inner, terms: &Terms, now: Now) -> bool {
        let mut are_together = true;
        for at in 0..self.crews.len() {
            are_together &= self.crew_comes_together(inner, at, terms, now);
        }
        are_together
    }

    fn crew_comes_together(&mut self, inner: &Inner, at: usize, terms: &Terms, now: Now) -> bool {
        let crew = &self.crews[at];
        let (captain, leads_all) = (crew.captain, crew.led.len() == crew.members.len());
        let leader = self.leader_of(captain);
        if leader == Some(inner.identity.store) {
            let has_lease = self.replicas.get(&captain).is_some_and(|first| first.lease().is_some());
            if !has_lease && !has_crew(inner, captain, self.roll_of(captain)) {
                self.give_captain_to_any(inner, at, terms, now);
                return false;
            }
            self.crews[at].apart_since = None;
            if !leads_all {
                self.give_captain_to_who_may_lead_all(inner, captain, terms, now);
            }
            return leads_all;
        }
        let others = self.others_led_here(captain);
        if others.is_empty() {
            self.crews[at].apart_since = None;
            return true;
        }
        let since = *self.crews[at].apart_since.get_or_insert(now.nanos);
        let leader = leader.filter(|store| is_there(terms, *store, now));
        let takes_any = now.nanos >= since + ESTRANGED_NANOS;
        for range in others {
            let replica = self.touch(range).expect("it is led here");
            if replica.gives_way_to().is_some() {
                continue;
            }
            let mut to: Vec<NodeId> = match leader {
                Some(store) => vec![store],
                None if takes_any => replica.peers().filter(|store| is_there(terms, *store, now)).collect(),
                None => Vec::new(),
            };
            // Not always the same one.
            let first = inner.env.rng.next_u64() as usize % to.len().max(1);
            to.rotate_left(first);
            // Who is behind may not be a moment later.
            if to.into_iter().any(|store| replica.cede(store, now).is_ok()) {
                self.leadership_changed(inner, range);
            }
        }
        false
    }

    /// Leading a captain without replicas of all of its crew: they may take long to come.
    fn give_captain_to_any(&mut self, inner: &Inner, at: usize, terms: &Terms, now: Now) {
        let captain = self.crews[at].captain;
        if now.nanos < *self.crews[at].apart_since.get_or_insert(now.nanos) + ESTRANGED_NANOS {
            return;
        }
        let first = self.touch(captain).expect("it is led here");
        let mut to: Vec<NodeId> = first.peers().filter(|store| is_there(terms, *store, now)).collect();
        // Not always the same one.
        let turn = inner.env.rng.next_u64() as usize % to.len().max(1);
        to.rotate_left(turn);
        if to.into_iter().any(|store| first.cede(store, now).is_ok()) {
            self.crews[at].apart_since = None;
            self.leadership_changed(inner, captain);
        }
    }

    /// The ranges of a crew that are led here, beside the captain.
    fn others_led_here(&self, captain: RangeId) -> Vec<RangeId> {
        let crew = self.crews.iter().filter(|crew| crew.captain == captain);
        crew.flat_map(|crew| &crew.led).copied().filter(|range| *range != captain).collect()
    }

    /// Leading a captain, and not all of its crew: where this store has no vote in one of them, it gives the captain to one that
    /// has votes in all.
    fn give_captain_to_who_may_lead_all(&mut self, inner: &Inner, captain: RangeId, terms: &Terms, now: Now) {
        let votes = |store: NodeId| {
            let in_range = |replica: &Replica| {
                let mut replicas = replica.descriptor().replicas.iter();
                replicas.any(|replica| replica.store == store && will_vote(replica.role()))
            };
            self.crew(captain).all(in_range)
        };
        if votes(inner.identity.store) {
            return;
        }
        let first = self.replicas.get(&captain).expect("it is led here");
        let fit: Vec<NodeId> =
            first.peers().filter(|store| is_there(terms, *store, now) && votes(*store)).collect();
        let first = self.touch(captain).expect("it is led here");
        if fit.into_iter().any(|store| first.cede(store, now).is_ok()) {
            self.leadership_changed(inner, captain);
        }
    }

    /// Another content is about to take the place of a replica's in this crew: whoever reads here must notice.
    pub(crate) fn stop_serving(&mut self, inner: &Inner, captain: RangeId) {
        let serves = self.replicas.get(&captain).is_some_and(|first| first.lease().is_some());
        if serves && let Some(first) = self.touch(captain) {
            tracing::info!(range = captain, "gives up: a replica of another range is to be exchanged");
            first.steps_down(&inner.cluster.terms.read());
            self.leadership_changed(inner, captain);
        } else if let Some(first) = self.replicas.get_mut(&captain) {
            // One that is on its way may not stand for what comes.
            first.gives_lease_up();
        }
    }

    /// Gives a range away, and with a captain its crew.
    pub(crate) fn cede(&mut self, inner: &Inner, range: RangeId, to: NodeId) -> Result<(), String> {
        let now = inner.now_for_liveness();
        // Under load one that is not waited for is always behind: it is not when this is tried again.
        self.ranking.prefer(to);
        self.gathered.entry(to).or_default().hurry();
        match self.touch(range) {
            Some(replica) => replica.cede(to, now)?,
            None => return Err(format!("no range {range} in this store")),
        }
        self.leadership_changed(inner, range);
        for other in self.others_led_here(range) {
            // Where that one is behind it gets it later.
            if self.touch(other).is_some_and(|replica| replica.cede(to, now).is_ok()) {
                self.leadership_changed(inner, other);
            }
        }
        Ok(())
    }

    /// The ranges of a crew with something to collect that they keep until their thresholds rise to `wanted`. All that was committed
    /// under earlier leases lies below `earlier`.
    pub(crate) fn collectable(
        &mut self,
        engine: &dyn Engine,
        captain: RangeId,
        earlier: Timestamp,
        wanted: Thresholds,
    ) -> Result<Vec<Arc<RangeDescriptor>>> {
        let mut found = Vec::new();
        let members = self.crews.iter().filter(|crew| crew.captain == captain).flat_map(|crew| &crew.members);
        for range in members {
            let Some(replica) = self.replicas.get_mut(range) else { continue };
            let present = replica.thresholds(engine)?;
            let committed = Some(replica.committed()).filter(|committed| *committed > earlier);
            let is_worth = |present: Timestamp, wanted: Timestamp| {
                // Of what was there before only the end is known: once, when all of it can go.
                wanted > present
                    && (committed.is_some_and(|committed| present < committed)
                        || present < earlier && wanted >= earlier)
            };
            if is_worth(present.gc, wanted.gc)
                || is_worth(present.tombstone, wanted.tombstone)
                || is_worth(present.marker, wanted.marker)
            {
                found.push(Arc::clone(replica.descriptor()));
            }
        }
        Ok(found)
    }

    /// How those ranges of a crew have grown that have, since this was last asked.
    pub(crate) fn takes_growth(&mut self, captain: RangeId) -> BTreeMap<RangeId, Growth> {
        let mut grown = BTreeMap::new();
        let members = self.crews.iter().filter(|crew| crew.captain == captain).flat_map(|crew| &crew.members);
        for range in members {
            if let Some(replica) = self.replicas.get_mut(range)
                && replica.growth != Growth::default()
            {
                grown.insert(*range, std::mem::take(&mut replica.growth));
            }
        }
        grown
    }

    /// How far the stores have come with all ranges of a crew, where this one leads them: of each what is worst. Their parts
    /// are those in the captain, which is the last one to change.
    pub(crate) fn progress_of_crew(
        &mut self,
        inner: &Inner,
        captain: RangeId,
    ) -> Option<Vec<ReplicaProgress>> {
        let now = inner.now_for_liveness();
        let mut all = self.replicas.get(&captain)?.progress(now)?;
        if let Some(known) = self.progress.get(&captain).filter(|_| self.touched.is_empty()) {
            // Only silences have grown.
            return Some(
                known
                    .iter()
                    .zip(all)
                    .map(|(known, of)| ReplicaProgress { silent: of.silent, ..*known })
                    .collect(),
            );
        }
        for replica in self.crew(captain).filter(|replica| !replica.is_captain()) {
            inner.stats.visits.fetch_add(1, Ordering::Relaxed);
            let progress = replica.progress(now)?;
            for of_store in &mut all {
                match progress.iter().find(|of| of.store == of_store.store) {
                    Some(of) => {
                        of_store.matched += of.matched;
                        of_store.is_close &= of.is_close;
                        of_store.needs_snapshot |= of.needs_snapshot;
                    }
                    None => (of_store.is_close, of_store.needs_snapshot) = (false, true),
                }
            }
        }
        self.progress.insert(captain, all.clone());
        Some(all)
    }
}

/// [`Replica::is_supported`], with a look at the terms only where that is needed.
pub(crate) fn is_supported(inner: &Inner, replica: &Replica, now: Timestamp) -> bool {
    replica.supported_until() > now || replica.is_supported(&inner.cluster.terms.read(), now)
}
