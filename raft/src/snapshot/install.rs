//! Installs staged snapshots and removes replicas. The parent module lists the steps and their
//! crash safety. Before either operation, the store logs a *redo marker*, which makes recovery
//! repeat the operation after a crash.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::engine::{Cf, Engine, SharedEngine, WriteBatch};
use cairn_kv::env::{self, Runtime};
use cairn_kv::{Error, Result, injected, local_keys, thresholds};
use prost::Message as _;
use raft::eraftpb::HardState;

use super::{
    CfSpan, SstName, clear_range_batch, decode_snapshot_data, discard, discard_one, remove_replica_batch,
    spans, staged_files,
};
use crate::RangeId;
use crate::command::{RangeDescriptor, ReplicaTombstone};
use crate::replica::{ReceivedMessage, Replica};
use crate::store::StoreInner;
use crate::store::driver::RaftLoop;
use crate::store::flush::flush_engine;
use crate::store::open::LocalState;
use crate::wal::range_log::RangeLog;
use crate::wal::record::RedoMarker;

impl RaftLoop {
    /// Removes replicas that are no longer members and installs staged snapshots. Returns false if
    /// there was nothing to do.
    pub(crate) async fn remove_and_install_replicas(&mut self, inner: &StoreInner) -> Result<bool> {
        let removals = std::mem::take(&mut self.removals);
        let installs = std::mem::take(&mut self.installs);
        let any = !removals.is_empty() || !installs.is_empty();
        let mut unflushed = Vec::new();
        for range in removals {
            if self.is_tombstone_flushed(inner, range)? {
                self.pending_removal.remove(&range);
                self.remove(inner, range).await?;
            } else {
                self.pending_removal.insert(range);
                unflushed.push(range);
            }
        }
        // Do not block the other ranges. These removals are checked again after each flush.
        if self.write_tombstones(inner, &unflushed)? {
            inner.force_flush_in_background();
        }
        for (range, received) in installs {
            self.install(inner, range, received).await?;
        }
        Ok(any)
    }

    async fn install(&mut self, inner: &StoreInner, range: RangeId, received: ReceivedMessage) -> Result<()> {
        let message = &received.message;
        let metadata = message.get_snapshot().get_metadata().clone();
        let mut hard_state = HardState { term: message.term, vote: raft::INVALID_ID, commit: metadata.index };
        if let Some(replica) = self.replicas.get(&range) {
            // Check again, because earlier work in this batch may have changed the replica.
            if message.to != replica.id()
                || message.term < replica.raw.raft.term
                || replica.is_leader()
                || replica.covers(message.get_snapshot())
            {
                return Ok(());
            }
            hard_state = replica.hard_state_after_snapshot(message.term, metadata.index);
        } else {
            let voted = self.vote_without_replica(range);
            if message.term < voted.term {
                return Ok(());
            }
            if message.term == voted.term {
                hard_state.vote = voted.vote;
            }
        }
        let conf = metadata.get_conf_state();
        let mut members = conf.voters.iter().chain(&conf.learners).chain(&conf.voters_outgoing);
        let data = decode_snapshot_data(&message.get_snapshot().data);
        let Some((id, descriptor)) = data.filter(|_| members.any(|id| *id == message.to)) else {
            return Ok(());
        };
        if self.would_resurrect(&descriptor, message.to) {
            return Ok(());
        }
        let overlaps = |other: &&Replica| other.range != range && other.descriptor().overlaps(&descriptor);
        let others = self.replicas.values().filter(overlaps);
        let (absorbed, others): (Vec<&Replica>, Vec<&Replica>) =
            others.partition(|other| descriptor.supersedes(other.descriptor()));
        if !others.is_empty() && !injected!(inner.config.faults, overlapping_snapshots) {
            // The leader will resend the message.
            tracing::debug!(range, "deferred a snapshot that overlaps another replica");
            return Ok(());
        }
        let absorbed: Vec<RangeId> = absorbed.iter().map(|replica| replica.range).collect();
        // Pin the files before listing them, so that the snapshot task cannot delete them in
        // between.
        inner.snapshot_queue.state.lock().pinned.insert((range, id));
        let tables = staged_files(&*inner.engine, range, id)?;
        if !tables.last().is_some_and(|table| table.is_last) {
            // The message is stale or the files were deleted. The leader will send them again.
            if self.markers.get(&range).map(RedoMarker::number) != Some(id.number) {
                inner.snapshot_queue.state.lock().pinned.remove(&(range, id));
            }
            return Ok(());
        }
        if self.write_tombstones(inner, &absorbed)? {
            flush_engine(&*inner.env.runtime, &inner.engine).await?;
        }
        let mut removed = Vec::with_capacity(absorbed.len());
        for absorbed_range in absorbed {
            removed.push((absorbed_range, self.begin_removal(inner, absorbed_range)));
        }
        if !self.is_descriptor_flushed(inner, range)? {
            flush_engine(&*inner.env.runtime, &inner.engine).await?;
        }
        self.stop_serving(inner, descriptor.lease_range());
        let (index, term) = (metadata.index, metadata.term);
        let marker = RedoMarker::Ingest { index, term, snapshot: id, tables: tables.len() as u64 };
        let record = self.new_record();
        // Remove the absorbed ranges in the same record. The log that ends here may contain their
        // merges, which could not be replayed without them.
        for (absorbed_range, end) in &removed {
            record.marker(*absorbed_range, end);
        }
        record.marker(range, &marker);
        record.hard_state(range, &hard_state);
        if injected!(inner.config.faults, no_redo_marker) {
            record.marker_end(range, marker.number());
        }
        self.write(inner).await?;
        for (absorbed_range, end) in removed {
            self.end_removal(inner, absorbed_range, end)?;
        }
        self.uninitialized.remove(&range);
        let previous = self.replicas.remove(&range);
        let before = self.markers.insert(range, marker);
        if let Some(RedoMarker::Ingest { snapshot, .. }) = before.filter(|before| *before != marker) {
            inner.snapshot_queue.state.lock().pinned.remove(&(range, snapshot));
            discard_one(&*inner.engine, range, snapshot)?;
        }
        inner.publish_lease(range, None);
        inner.closed_timestamps.invalidate(range);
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
                "a snapshot of range {range} at entry {index} of term {term} has state {state:?} of {descriptor:?}"
            )));
        }
        let mut log = RangeLog::starting_after(range, Arc::clone(self.log.live()), (index, term));
        log.set_hard_state(hard_state);
        let mut replica = Replica::new(descriptor, store, message.to, *state, log, inner.config.faults)?;
        let mut has_shrunk = false;
        if let Some(mut previous) = previous {
            replica.inherit_from(&previous);
            has_shrunk = previous.descriptor().end != descriptor.end;
            if has_shrunk {
                self.retry_deferred_messages();
            }
            previous.abandon("the replica was replaced by a snapshot");
        }
        // Raise the thresholds before any read, because the data lacks whatever the sender had
        // garbage-collected.
        inner.engine.raise_thresholds(thresholds::read_for_range(&*inner.engine, &descriptor.start)?);
        inner.publish_descriptor(range, Some(Arc::clone(replica.descriptor())));
        tracing::info!(range, index, "installed a snapshot");
        inner.metrics.snapshots_installed.inc();
        {
            // raft-rs sees a snapshot that it already has, and acknowledges it to the leader.
            let liveness = inner.cluster.liveness.read();
            replica.receive(received, &liveness, inner.read_clocks())?;
        }
        self.replicas.insert(range, replica);
        self.register_replica(range);
        self.leadership_changed(inner, range);
        self.revalidate_right_neighbor(inner, &descriptor.end);
        if has_shrunk {
            clear_gaps(inner)?;
        }
        inner.flush.completed_markers.lock().push((range, marker.number()));
        inner.flush_in_background();
        Ok(())
    }

    async fn remove(&mut self, inner: &StoreInner, range: RangeId) -> Result<()> {
        if !self.replicas.contains_key(&range) {
            return Ok(());
        }
        let marker = self.begin_removal(inner, range);
        self.new_record().marker(range, &marker);
        self.write(inner).await?;
        self.end_removal(inner, range, marker)
    }

    /// Writes tombstones for local replicas that are about to be removed. Returns false if `ranges`
    /// is empty.
    fn write_tombstones(&mut self, inner: &StoreInner, ranges: &[RangeId]) -> Result<bool> {
        let mut batch = WriteBatch::default();
        for &range in ranges {
            let removed = make_tombstone(&self.replicas[&range]);
            batch.put(Cf::Local, local_keys::replica_tombstone(range), removed.encode_to_vec());
            self.tombstones.insert(range, removed);
        }
        if !ranges.is_empty() {
            inner.engine.write(&batch)?;
        }
        Ok(!ranges.is_empty())
    }

    /// Returns whether the replica's current tombstone and descriptor are flushed, or there is no
    /// replica. Recovery needs the descriptor to redo the removal.
    fn is_tombstone_flushed(&self, inner: &StoreInner, range: RangeId) -> Result<bool> {
        let Some(replica) = self.replicas.get(&range) else { return Ok(true) };
        let mut flushed = Vec::new();
        let exists =
            inner.engine.get_flushed(Cf::Local, &local_keys::replica_tombstone(range), &mut flushed)?;
        Ok(exists
            && flushed == make_tombstone(replica).encode_to_vec()
            && self.is_descriptor_flushed(inner, range)?)
    }

    /// Prepares to remove a replica whose tombstone is flushed. Returns the redo marker, which the
    /// caller must log.
    fn begin_removal(&mut self, inner: &StoreInner, range: RangeId) -> RedoMarker {
        let replica = &self.replicas[&range];
        let lease_range = replica.lease_range();
        tracing::info!(range, replica = replica.id(), "started removing a replica");
        // Its descriptor is flushed, and therefore so are all merges into it.
        for ended in self.merged_logs.values_mut() {
            ended.merge = ended.merge.filter(|(into, _)| *into != range);
        }
        self.stop_serving(inner, lease_range);
        RedoMarker::Remove { number: inner.snapshot_queue.next_number(inner.hlc.reading().0) }
    }

    /// Completes a removal after its redo marker has been logged.
    fn end_removal(&mut self, inner: &StoreInner, range: RangeId, marker: RedoMarker) -> Result<()> {
        if let Some(RedoMarker::Ingest { snapshot, .. }) = self.markers.insert(range, marker) {
            inner.snapshot_queue.state.lock().pinned.remove(&(range, snapshot));
            discard_one(&*inner.engine, range, snapshot)?;
        }
        let mut replica = self.replicas.remove(&range).expect("the replica exists");
        self.pending_removal.remove(&range);
        self.retry_deferred_messages();
        self.leadership_changed(inner, range);
        inner.closed_timestamps.invalidate(range);
        inner.engine.write(&clear_range_batch(replica.descriptor()))?;
        inner.publish_descriptor(range, None);
        replica.abandon("the replica was removed");
        inner.flush.completed_markers.lock().push((range, marker.number()));
        inner.flush_in_background();
        Ok(())
    }

    /// Returns whether the replica's current descriptor is flushed, or there is no replica.
    ///
    /// Recovery redoes markers before replaying the log. A split that created or shrank the range
    /// must not be replayed after that.
    fn is_descriptor_flushed(&self, inner: &StoreInner, range: RangeId) -> Result<bool> {
        let Some(replica) = self.replicas.get(&range) else { return Ok(true) };
        let (descriptor, mut flushed) = (replica.descriptor(), Vec::new());
        let key = local_keys::range_descriptor(&descriptor.start);
        let exists = inner.engine.get_flushed(Cf::Local, &key, &mut flushed)?;
        Ok(exists && flushed == descriptor.encode_to_vec())
    }

    /// Drops a redo marker and its staged files, once its work is flushed and its end is synced.
    pub(crate) fn end_marker(&mut self, inner: &StoreInner, range: RangeId, number: u64) -> Result<()> {
        if self.markers.get(&range).map(RedoMarker::number) != Some(number) {
            return Ok(());
        }
        if let Some(RedoMarker::Ingest { snapshot, .. }) = self.markers.remove(&range) {
            inner.snapshot_queue.state.lock().pinned.remove(&(range, snapshot));
            discard_one(&*inner.engine, range, snapshot)?;
        }
        Ok(())
    }
}

/// Builds the tombstone for a replica.
fn make_tombstone(replica: &Replica) -> ReplicaTombstone {
    ReplicaTombstone { replica: replica.id(), descriptor: (**replica.descriptor()).clone() }
}

/// Deletes data that belongs to none of the store's ranges.
pub(crate) fn clear_gaps(inner: &StoreInner) -> Result<()> {
    for (start, end) in inner.ranges().gaps() {
        let gap = RangeDescriptor { start, end, ..RangeDescriptor::default() };
        if has_data(&*inner.engine, &gap)? {
            inner.engine.write(&clear_range_batch(&gap))?;
        }
    }
    Ok(())
}

fn has_data(engine: &dyn Engine, gap: &RangeDescriptor) -> Result<bool> {
    for CfSpan { cf, start, end } in spans(gap) {
        let mut iter = engine.iter(cf, &start, &end)?;
        iter.seek_to_first();
        iter.status()?;
        if iter.valid() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Ingests staged files one column family at a time, on a blocking thread.
async fn ingest(runtime: &dyn Runtime, engine: &SharedEngine, tables: Vec<SstName>) -> Result<()> {
    for cf in Cf::ALL {
        let names: Vec<String> = tables.iter().filter(|t| t.cf == cf).map(SstName::encode).collect();
        if names.is_empty() {
            continue;
        }
        let engine = Arc::clone(engine);
        env::blocking(runtime, "ingest", move || engine.ingest(cf, &names)).await?;
    }
    Ok(())
}

/// Repeats the operations of open redo markers during recovery.
pub(crate) async fn redo(
    runtime: &dyn Runtime,
    engine: &SharedEngine,
    markers: &BTreeMap<RangeId, RedoMarker>,
) -> Result<()> {
    for (&range, marker) in markers {
        match *marker {
            RedoMarker::Ingest { snapshot, tables, .. } => {
                let found = staged_files(&**engine, range, snapshot)?;
                if found.len() as u64 != tables || !found.last().is_some_and(|table| table.is_last) {
                    return Err(Error::Corruption(format!(
                        "{} of {tables} tables are left of the snapshot of range {range} that is to be ingested",
                        found.len()
                    )));
                }
                ingest(runtime, engine, found).await?;
            }
            RedoMarker::Remove { .. } => {
                let local = LocalState::read(&**engine)?;
                if let Some(descriptor) = local.descriptor(range) {
                    engine.write(&remove_replica_batch(&local, descriptor))?;
                }
                discard(&**engine, range, |_| false)?;
            }
        }
    }
    Ok(())
}

impl StoreInner {
    /// Registers recovered redo markers, whose work has been redone but not flushed.
    pub(crate) fn adopt_markers(&self, markers: &BTreeMap<RangeId, RedoMarker>) {
        for (&range, marker) in markers {
            if let RedoMarker::Ingest { snapshot, .. } = marker {
                self.snapshot_queue.state.lock().pinned.insert((range, *snapshot));
            }
            self.flush.completed_markers.lock().push((range, marker.number()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::record::SnapshotId;

    #[test]
    fn sst_names_round_trip_and_others_are_rejected() {
        let table = SstName {
            range: 1,
            snapshot: SnapshotId { term: 3, number: 77 },
            first: 5,
            next: 9,
            cf: Cf::History,
            is_last: true,
        };
        assert_eq!(SstName::decode(&table.encode()), Some(table.clone()));
        let open = SstName { is_last: false, ..table };
        assert_eq!(SstName::decode(&open.encode()), Some(open));
        for other in ["", "x", "1-3-77-5-9-history", "0-0-0-0-0-0"] {
            assert_eq!(SstName::decode(other), None);
        }
    }
}
