//! How a replica goes over to a snapshot, or goes.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::engine::{Cf, Engine, SharedEngine, WriteBatch};
use cairn_kv::seam::{self, Runtime};
use cairn_kv::{Error, Result, injected, local_keys, thresholds};
use prost::Message as _;
use raft::eraftpb::HardState;

use crate::RangeId;
use crate::command::{RangeDescriptor, RemovedReplica};
use crate::driver::Core;
use crate::entries::RangeLog;
use crate::flush::flush_engine;
use crate::open::LocalState;
use crate::record::Marker;
use crate::replica::{Received, Replica};
use crate::store::Inner;

use super::{Span, TableName, clearing, decode_word, discard, discard_one, removal, spans, staged_tables};

impl Core {
    /// Removes replicas that are none any more, and brings others over to their snapshots. False if there was
    /// nothing to do.
    pub(crate) async fn change_replicas(&mut self, inner: &Inner) -> Result<bool> {
        let removals = std::mem::take(&mut self.removals);
        let installs = std::mem::take(&mut self.installs);
        let any = !removals.is_empty() || !installs.is_empty();
        let mut unflushed = Vec::new();
        for range in removals {
            if self.is_remembered(inner, range)? {
                self.leaving.remove(&range);
                self.remove(inner, range).await?;
            } else {
                self.leaving.insert(range);
                unflushed.push(range);
            }
        }
        // The other ranges go on meanwhile. These are looked at again behind each flush.
        if self.remember_removals(inner, &unflushed)? {
            inner.flush_anew_in_background();
        }
        for (range, received) in installs {
            self.install(inner, range, received).await?;
        }
        Ok(any)
    }

    async fn install(&mut self, inner: &Inner, range: RangeId, received: Received) -> Result<()> {
        let message = &received.message;
        let metadata = message.get_snapshot().get_metadata().clone();
        let mut hard_state = HardState { term: message.term, vote: raft::INVALID_ID, commit: metadata.index };
        if let Some(replica) = self.replicas.get(&range) {
            // What came before this in the same batch may have changed all.
            if message.to != replica.id()
                || message.term < replica.raw.raft.term
                || replica.leads()
                || replica.covers(message.get_snapshot())
            {
                return Ok(());
            }
            hard_state = replica.hard_state_behind(message.term, metadata.index);
        } else {
            let voted = self.vote_in(range);
            if message.term < voted.term {
                return Ok(());
            }
            if message.term == voted.term {
                hard_state.vote = voted.vote;
            }
        }
        let conf = metadata.get_conf_state();
        let mut members = conf.voters.iter().chain(&conf.learners).chain(&conf.voters_outgoing);
        let word = decode_word(&message.get_snapshot().data);
        let Some((id, descriptor)) = word.filter(|_| members.any(|id| *id == message.to)) else {
            return Ok(());
        };
        if self.would_bring_back(&descriptor, message.to) {
            return Ok(());
        }
        let overlaps = |other: &&Replica| other.range != range && other.descriptor().overlaps(&descriptor);
        let others = self.replicas.values().filter(overlaps);
        let (over, others): (Vec<&Replica>, Vec<&Replica>) =
            others.partition(|other| descriptor.succeeds(other.descriptor()));
        if !others.is_empty() && !injected!(inner.config.faults, overlapping_snapshots) {
            // It will be told again.
            tracing::debug!(range, "a snapshot waits for a replica that has some of its keys");
            return Ok(());
        }
        let over: Vec<RangeId> = over.iter().map(|replica| replica.range).collect();
        // Before they are counted: the other task must not discard them in between.
        inner.desk.state.lock().held.insert((range, id));
        let tables = staged_tables(&*inner.engine, range, id)?;
        if !tables.last().is_some_and(|table| table.is_last) {
            // It is an old word, or they were forgotten: the leader will send them again.
            if self.markers.get(&range).map(Marker::number) != Some(id.number) {
                inner.desk.state.lock().held.remove(&(range, id));
            }
            return Ok(());
        }
        if self.remember_removals(inner, &over)? {
            flush_engine(&*inner.env.runtime, &inner.engine).await?;
        }
        let mut removed = Vec::with_capacity(over.len());
        for taken_in in over {
            removed.push((taken_in, self.begin_removal(inner, taken_in)));
        }
        if !self.has_flushed_bounds(inner, range)? {
            flush_engine(&*inner.env.runtime, &inner.engine).await?;
        }
        self.stop_serving(inner, descriptor.captain());
        let (index, term) = (metadata.index, metadata.term);
        let marker = Marker::Ingest { index, term, snapshot: id, tables: tables.len() as u64 };
        let record = self.new_record();
        // At once: the log that ends here may have the merges, which could not be applied without them.
        for (taken_in, end) in &removed {
            record.marker(*taken_in, end);
        }
        record.marker(range, &marker);
        record.hard_state(range, &hard_state);
        if injected!(inner.config.faults, no_redo_marker) {
            record.marker_end(range, marker.number());
        }
        self.write(inner).await?;
        for (taken_in, end) in removed {
            self.end_removal(inner, taken_in, end)?;
        }
        self.unborn.remove(&range);
        let earlier = self.replicas.remove(&range);
        let before = self.markers.insert(range, marker);
        if let Some(Marker::Ingest { snapshot, .. }) = before.filter(|before| *before != marker) {
            inner.desk.state.lock().held.remove(&(range, snapshot));
            discard_one(&*inner.engine, range, snapshot)?;
        }
        inner.publish_lease(range, None);
        inner.pasts.exchange(range);
        ingest(&*inner.env.runtime, &inner.engine, tables).await?;

        let local = LocalState::read(&*inner.engine)?;
        let (Some(descriptor), Some(state)) = (local.descriptor(range), local.state(range)) else {
            return Err(Error::Corruption(format!(
                "a snapshot of range {range} has no descriptor or no state"
            )));
        };
        let store = inner.identity.store;
        let is_mine = descriptor.replicas.iter().any(|r| (r.replica, r.store) == (message.to, store));
        if (state.index, state.term) != (index, term) || !is_mine {
            return Err(Error::Corruption(format!(
                "a snapshot of range {range} behind entry {index} of term {term} has state {state:?} of {descriptor:?}"
            )));
        }
        let mut log = RangeLog::behind(range, Arc::clone(self.log.live()), (index, term));
        log.set_hard_state(hard_state);
        let mut replica = Replica::new(descriptor, store, message.to, *state, log, inner.config.faults)?;
        let mut has_shrunk = false;
        if let Some(mut earlier) = earlier {
            replica.takes_over(&earlier);
            has_shrunk = earlier.descriptor().end != descriptor.end;
            if has_shrunk {
                self.gives_keys_up();
            }
            earlier.abandon("the replica went over to a snapshot");
        }
        // Before anybody reads what came: it lacks what its sender has collected.
        inner.engine.raise_thresholds(thresholds::of_range(&*inner.engine, &descriptor.start)?);
        inner.publish_descriptor(range, Some(Arc::clone(replica.descriptor())));
        tracing::info!(range, index, "a snapshot is in place");
        inner.metrics.snapshots_taken.inc();
        {
            // To raft-rs this is something that it has already: it says so to the leader.
            let terms = inner.cluster.terms.read();
            replica.receive(received, &terms, inner.now_for_liveness())?;
        }
        self.replicas.insert(range, replica);
        self.wake(range);
        self.leadership_changed(inner, range);
        self.doubt_next(inner, &descriptor.end);
        if has_shrunk {
            clear_gaps(inner)?;
        }
        inner.flush.done.lock().push((range, marker.number()));
        inner.flush_in_background();
        Ok(())
    }

    async fn remove(&mut self, inner: &Inner, range: RangeId) -> Result<()> {
        if !self.replicas.contains_key(&range) {
            return Ok(());
        }
        let marker = self.begin_removal(inner, range);
        self.new_record().marker(range, &marker);
        self.write(inner).await?;
        self.end_removal(inner, range, marker)
    }

    /// Writes what is remembered of some replicas that are here, and are about to go. False if there are none.
    fn remember_removals(&mut self, inner: &Inner, ranges: &[RangeId]) -> Result<bool> {
        let mut batch = WriteBatch::default();
        for &range in ranges {
            let removed = as_removed(&self.replicas[&range]);
            batch.put(Cf::Local, local_keys::removed_replica(range), removed.encode_to_vec());
            self.removed.insert(range, removed);
        }
        if !ranges.is_empty() {
            inner.engine.write(&batch)?;
        }
        Ok(!ranges.is_empty())
    }

    /// Whether that is flushed of a replica as it is, if it is here. With it went its bounds, which recovery needs behind the marker.
    fn is_remembered(&self, inner: &Inner, range: RangeId) -> Result<bool> {
        let Some(replica) = self.replicas.get(&range) else { return Ok(true) };
        let mut flushed = Vec::new();
        let is_there =
            inner.engine.get_flushed(Cf::Local, &local_keys::removed_replica(range), &mut flushed)?;
        Ok(is_there
            && flushed == as_removed(replica).encode_to_vec()
            && self.has_flushed_bounds(inner, range)?)
    }

    /// What comes before the marker of a removal that is remembered is in the log. The marker is returned.
    fn begin_removal(&mut self, inner: &Inner, range: RangeId) -> Marker {
        let replica = &self.replicas[&range];
        let captain = replica.captain();
        tracing::info!(range, replica = replica.id(), "a replica is removed");
        // What it has taken in is flushed with its bounds.
        for ended in self.ended.values_mut() {
            ended.merge = ended.merge.filter(|(into, _)| *into != range);
        }
        self.stop_serving(inner, captain);
        Marker::Remove { number: inner.desk.number(inner.hlc.reading().0) }
    }

    /// What comes behind it.
    fn end_removal(&mut self, inner: &Inner, range: RangeId, marker: Marker) -> Result<()> {
        if let Some(Marker::Ingest { snapshot, .. }) = self.markers.insert(range, marker) {
            inner.desk.state.lock().held.remove(&(range, snapshot));
            discard_one(&*inner.engine, range, snapshot)?;
        }
        let mut replica = self.replicas.remove(&range).expect("it is there");
        self.leaving.remove(&range);
        self.gives_keys_up();
        self.leadership_changed(inner, range);
        inner.pasts.exchange(range);
        inner.engine.write(&clearing(replica.descriptor()))?;
        inner.publish_descriptor(range, None);
        replica.abandon("the replica was removed");
        inner.flush.done.lock().push((range, marker.number()));
        inner.flush_in_background();
        Ok(())
    }

    /// Whether the engine has flushed the range as it is, if it is here. What a marker stands for is done again before all else
    /// when the store opens: the split that has made the range, or has taken keys from it, must not be applied again behind that.
    fn has_flushed_bounds(&self, inner: &Inner, range: RangeId) -> Result<bool> {
        let Some(replica) = self.replicas.get(&range) else { return Ok(true) };
        let (descriptor, mut flushed) = (replica.descriptor(), Vec::new());
        let key = local_keys::range_descriptor(&descriptor.start);
        let is_there = inner.engine.get_flushed(Cf::Local, &key, &mut flushed)?;
        Ok(is_there && flushed == descriptor.encode_to_vec())
    }

    /// What a marker stands for is flushed, and its end synced.
    pub(crate) fn end_marker(&mut self, inner: &Inner, range: RangeId, number: u64) -> Result<()> {
        if self.markers.get(&range).map(Marker::number) != Some(number) {
            return Ok(());
        }
        if let Some(Marker::Ingest { snapshot, .. }) = self.markers.remove(&range) {
            inner.desk.state.lock().held.remove(&(range, snapshot));
            discard_one(&*inner.engine, range, snapshot)?;
        }
        Ok(())
    }
}

/// What a store remembers of a replica that goes.
fn as_removed(replica: &Replica) -> RemovedReplica {
    RemovedReplica { replica: replica.id(), descriptor: (**replica.descriptor()).clone() }
}

/// Removes from the engine what lies between the store's ranges.
pub(crate) fn clear_gaps(inner: &Inner) -> Result<()> {
    for (start, end) in inner.ranges().gaps() {
        let gap = RangeDescriptor { start, end, ..RangeDescriptor::default() };
        if has_anything(&*inner.engine, &gap)? {
            inner.engine.write(&clearing(&gap))?;
        }
    }
    Ok(())
}

fn has_anything(engine: &dyn Engine, gap: &RangeDescriptor) -> Result<bool> {
    for Span { cf, start, end } in spans(gap) {
        let mut iter = engine.iter(cf, &start, &end)?;
        iter.seek_to_first();
        iter.status()?;
        if iter.valid() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Ingests tables family by family, away from the workers.
async fn ingest(runtime: &dyn Runtime, engine: &SharedEngine, tables: Vec<TableName>) -> Result<()> {
    for cf in Cf::ALL {
        let names: Vec<String> = tables.iter().filter(|t| t.cf == cf).map(TableName::encode).collect();
        if names.is_empty() {
            continue;
        }
        let engine = Arc::clone(engine);
        seam::blocking(runtime, "ingest", move || engine.ingest(cf, &names)).await?;
    }
    Ok(())
}

/// Recovery: what the markers stand for is done again.
pub(crate) async fn redo(
    runtime: &dyn Runtime,
    engine: &SharedEngine,
    markers: &BTreeMap<RangeId, Marker>,
) -> Result<()> {
    for (&range, marker) in markers {
        match *marker {
            Marker::Ingest { snapshot, tables, .. } => {
                let found = staged_tables(&**engine, range, snapshot)?;
                if found.len() as u64 != tables || !found.last().is_some_and(|table| table.is_last) {
                    return Err(Error::Corruption(format!(
                        "{} of {tables} tables are left of the snapshot of range {range} that is to be ingested",
                        found.len()
                    )));
                }
                ingest(runtime, engine, found).await?;
            }
            Marker::Remove { .. } => {
                let local = LocalState::read(&**engine)?;
                if let Some(descriptor) = local.descriptor(range) {
                    engine.write(&removal(&local, descriptor))?;
                }
                discard(&**engine, range, |_| false)?;
            }
        }
    }
    Ok(())
}

impl Inner {
    /// After recovery: what its markers stand for is done, but not flushed.
    pub(crate) fn adopt_markers(&self, markers: &BTreeMap<RangeId, Marker>) {
        for (&range, marker) in markers {
            if let Marker::Ingest { snapshot, .. } = marker {
                self.desk.state.lock().held.insert((range, *snapshot));
            }
            self.flush.done.lock().push((range, marker.number()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::SnapshotId;

    #[test]
    fn names_of_tables_tell_all_and_other_names_nothing() {
        let table = TableName {
            range: 1,
            snapshot: SnapshotId { term: 3, number: 77 },
            first: 5,
            next: 9,
            cf: Cf::History,
            is_last: true,
        };
        assert_eq!(TableName::decode(&table.encode()), Some(table.clone()));
        let open = TableName { is_last: false, ..table };
        assert_eq!(TableName::decode(&open.encode()), Some(open));
        for other in ["", "x", "1-3-77-5-9-history", "0-0-0-0-0-0"] {
            assert_eq!(TableName::decode(other), None);
        }
    }
}
