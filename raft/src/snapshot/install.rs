//! Installs staged snapshots and removes replicas. The parent module lists the steps and their
//! crash safety. Before either operation, the store logs a *redo marker*, which makes recovery
//! repeat the operation after a crash.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::engine::{Cf, Engine, SharedEngine, WriteBatch};
use cairn_kv::env::{self, Runtime};
use cairn_kv::{Error, Result, local_keys, thresholds};
use prost::Message as _;
use raft::eraftpb::HardState;

use super::{
    CfSpan, SstName, clear_batch, decode_snapshot_data, discard, discard_one, engine_spans,
    remove_replica_batch, spans, staged_files,
};
use crate::ShardId;
use crate::command::{ReplicaTombstone, decode_descriptor};
use crate::replica::{ReceivedMessage, Replica};
use crate::store::StoreInner;
use crate::store::driver::RaftLoop;
use crate::store::fault_points::FaultPoint;
use crate::store::flush::flush_engine;
use crate::store::open::LocalState;
use crate::wal::record::RedoMarker;
use crate::wal::shard_log::ShardLog;

impl RaftLoop {
    /// Removes replicas that are no longer members and installs staged snapshots. Returns false if
    /// there was nothing to do.
    pub(crate) async fn remove_and_install_replicas(&mut self, inner: &StoreInner) -> Result<bool> {
        let removals = std::mem::take(&mut self.removals);
        let installs = std::mem::take(&mut self.installs);
        let any = !removals.is_empty() || !installs.is_empty();
        let mut unflushed = Vec::new();
        for shard in removals {
            if self.is_tombstone_flushed(inner, shard)? {
                self.pending_removal.remove(&shard);
                self.remove(inner, shard).await?;
            } else {
                self.pending_removal.insert(shard);
                unflushed.push(shard);
            }
        }
        // Do not block the other shards. These removals are checked again after each flush.
        if self.write_tombstones(inner, &unflushed)? {
            inner.force_flush_in_background();
        }
        for (shard, received) in installs {
            self.install(inner, shard, received).await?;
        }
        Ok(any)
    }

    async fn install(&mut self, inner: &StoreInner, shard: ShardId, received: ReceivedMessage) -> Result<()> {
        let message = &received.message;
        let metadata = message.get_snapshot().get_metadata().clone();
        let mut hard_state = HardState { term: message.term, vote: raft::INVALID_ID, commit: metadata.index };
        if let Some(replica) = self.replicas.get(&shard) {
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
            let voted = self.vote_without_replica(shard);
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
        let Some((id, base, descriptor)) = data.filter(|_| members.any(|id| *id == message.to)) else {
            return Ok(());
        };
        if self.merged_into.contains_key(&shard) || self.would_resurrect(&descriptor, message.to) {
            return Ok(());
        }
        if base > 0 && !self.replicas.get(&shard).is_some_and(|replica| replica.has_applied(base)) {
            // The leader sends another snapshot once it learns the lower commit index.
            return Ok(());
        }
        let others = self.replicas.values().filter(|other| other.shard != shard);
        let (absorbed, others): (Vec<&Replica>, Vec<&Replica>) =
            others.partition(|other| descriptor.has_absorbed(other.shard));
        let absorbed: Vec<ShardId> = absorbed.iter().map(|replica| replica.shard).collect();
        let overlapping =
            others.iter().find(|other| other.descriptor().overlaps(&descriptor)).map(|other| other.shard);
        if let Some(other) = overlapping
            && !injected!(inner.config.faults, overlapping_snapshots)
        {
            // The leader will resend the message. The other replica must catch up or be removed
            // first.
            tracing::debug!(shard, other, "deferred a snapshot that overlaps another replica");
            self.query_membership(other);
            return Ok(());
        }
        // Pin the files before listing them, so that the snapshot task cannot delete them in
        // between.
        inner.snapshot_queue.state.lock().pinned.insert((shard, id));
        let tables = staged_files(&*inner.engine, shard, id)?;
        if !tables.last().is_some_and(|table| table.is_last) {
            // The message is stale or the files were deleted. The leader will send them again.
            if self.markers.get(&shard).map(RedoMarker::number) != Some(id.number) {
                inner.snapshot_queue.state.lock().pinned.remove(&(shard, id));
            }
            return Ok(());
        }
        if self.write_tombstones(inner, &absorbed)? {
            flush_engine(&*inner.env.runtime, &inner.engine).await?;
        }
        let mut removed = Vec::with_capacity(absorbed.len());
        for absorbed_shard in absorbed {
            removed.push((absorbed_shard, self.begin_removal(inner, absorbed_shard)));
        }
        if base > 0 || !self.is_descriptor_flushed(inner, shard)? {
            flush_engine(&*inner.env.runtime, &inner.engine).await?;
        }
        let (index, term) = (metadata.index, metadata.term);
        let marker = RedoMarker::Ingest { index, term, snapshot: id, tables: tables.len() as u64 };
        let record = self.new_record();
        // Remove the absorbed shards in the same record. The log that ends here may contain their
        // merges, which could not be replayed without them.
        for (absorbed_shard, end) in &removed {
            record.marker(*absorbed_shard, end);
        }
        record.marker(shard, &marker);
        record.hard_state(shard, &hard_state);
        if injected!(inner.config.faults, no_redo_marker) {
            record.marker_end(shard, marker.number());
        }
        self.write(inner).await?;
        inner.fault_point(FaultPoint::SnapshotMarkerLogged, shard).await;
        for (absorbed_shard, end) in removed {
            self.end_removal(inner, absorbed_shard, end)?;
        }
        self.uninitialized.remove(&shard);
        let previous = self.replicas.remove(&shard);
        let before = self.markers.insert(shard, marker);
        if let Some(RedoMarker::Ingest { snapshot, .. }) = before.filter(|before| *before != marker) {
            inner.snapshot_queue.state.lock().pinned.remove(&(shard, snapshot));
            discard_one(&*inner.engine, shard, snapshot)?;
        }
        inner.publish_lease(shard, None);
        inner.closed_timestamps.invalidate(shard);
        ingest(&*inner.env.runtime, &inner.engine, tables).await?;
        inner.fault_point(FaultPoint::SnapshotIngested, shard).await;

        let local = LocalState::read(&*inner.engine)?;
        let (Some(descriptor), Some(state)) = (local.descriptor(shard), local.state(shard)) else {
            return Err(Error::Corruption(format!(
                "a snapshot of shard {shard} has no descriptor or no state"
            )));
        };
        let store = inner.identity.store;
        let is_mine = descriptor.replicas.iter().any(|r| (r.replica, r.store) == (message.to, store));
        if (state.index, state.term) != (index, term) || !is_mine {
            return Err(Error::Corruption(format!(
                "a snapshot of shard {shard} at entry {index} of term {term} has state {state:?} of {descriptor:?}"
            )));
        }
        let mut log = ShardLog::starting_after(shard, Arc::clone(self.log.live()), (index, term));
        log.set_hard_state(hard_state);
        let mut replica = Replica::new(descriptor, store, message.to, *state, log, inner.config.faults)?;
        replica.is_from_full_snapshot = base == 0;
        let mut has_other_keys = false;
        if let Some(mut previous) = previous {
            replica.inherit_from(&previous);
            has_other_keys = previous.descriptor().spans() != descriptor.spans();
            if has_other_keys {
                self.retry_deferred_messages();
            }
            previous.abandon("the replica was replaced by a snapshot");
        }
        // The clock has passed the sender's, and so all versions (invariant `change-buffer-gaps`).
        for (start, end) in descriptor.spans() {
            inner.change_buffer.add_gap(start, end, inner.hlc.reading());
        }
        // Raise the thresholds before any read, because the data lacks whatever the sender had
        // garbage-collected.
        inner.engine.raise_thresholds(thresholds::read_for_shard(&*inner.engine, &descriptor.start)?);
        inner.publish_descriptor(shard, Some(Arc::clone(replica.descriptor())));
        tracing::info!(shard, index, "installed a snapshot");
        inner.metrics.snapshots_installed.inc();
        {
            // raft-rs sees a snapshot that it already has, and acknowledges it to the leader.
            let liveness = inner.cluster.liveness.read();
            replica.receive(received, &liveness, &inner.promises, inner.read_clocks())?;
        }
        self.replicas.insert(shard, replica);
        self.register_replica(shard);
        self.leadership_changed(inner, shard);
        self.record_merges(descriptor);
        if has_other_keys {
            clear_gaps(inner)?;
        }
        inner.flush.completed_markers.lock().push((shard, marker.number()));
        inner.flush_in_background();
        Ok(())
    }

    async fn remove(&mut self, inner: &StoreInner, shard: ShardId) -> Result<()> {
        if !self.replicas.contains_key(&shard) {
            return Ok(());
        }
        let marker = self.begin_removal(inner, shard);
        self.new_record().marker(shard, &marker);
        self.write(inner).await?;
        inner.fault_point(FaultPoint::RemovalMarkerLogged, shard).await;
        self.end_removal(inner, shard, marker)
    }

    /// Writes tombstones for local replicas that are about to be removed. Returns false if `shards`
    /// is empty.
    fn write_tombstones(&mut self, inner: &StoreInner, shards: &[ShardId]) -> Result<bool> {
        let mut batch = WriteBatch::default();
        for &shard in shards {
            let removed = make_tombstone(&self.replicas[&shard]);
            batch.put(Cf::Local, local_keys::replica_tombstone(shard), removed.encode_to_vec());
            self.tombstones.insert(shard, removed);
        }
        if !shards.is_empty() {
            inner.engine.write(&batch)?;
        }
        Ok(!shards.is_empty())
    }

    /// Returns whether the replica's current tombstone and descriptor are flushed, or there is no
    /// replica. Recovery needs the descriptor to redo the removal.
    fn is_tombstone_flushed(&self, inner: &StoreInner, shard: ShardId) -> Result<bool> {
        let Some(replica) = self.replicas.get(&shard) else { return Ok(true) };
        let mut flushed = Vec::new();
        let exists =
            inner.engine.get_flushed(Cf::Local, &local_keys::replica_tombstone(shard), &mut flushed)?;
        Ok(exists
            && flushed == make_tombstone(replica).encode_to_vec()
            && self.is_descriptor_flushed(inner, shard)?)
    }

    /// Prepares to remove a replica whose tombstone is flushed. Returns the redo marker, which the
    /// caller must log.
    fn begin_removal(&mut self, inner: &StoreInner, shard: ShardId) -> RedoMarker {
        let replica = &self.replicas[&shard];
        tracing::info!(shard, replica = replica.id(), "started removing a replica");
        // Its descriptor is flushed, and therefore so are all merges into it.
        for ended in self.merged_logs.values_mut() {
            ended.merge = ended.merge.filter(|(into, _)| *into != shard);
        }
        RedoMarker::Remove { number: inner.snapshot_queue.next_number(inner.hlc.reading().0) }
    }

    /// Completes a removal after its redo marker has been logged.
    fn end_removal(&mut self, inner: &StoreInner, shard: ShardId, marker: RedoMarker) -> Result<()> {
        if let Some(RedoMarker::Ingest { snapshot, .. }) = self.markers.insert(shard, marker) {
            inner.snapshot_queue.state.lock().pinned.remove(&(shard, snapshot));
            discard_one(&*inner.engine, shard, snapshot)?;
        }
        let mut replica = self.replicas.remove(&shard).expect("the replica exists");
        self.pending_removal.remove(&shard);
        self.retry_deferred_messages();
        self.leadership_changed(inner, shard);
        inner.closed_timestamps.invalidate(shard);
        inner.engine.write(&clear_batch(spans(replica.descriptor())))?;
        inner.publish_descriptor(shard, None);
        replica.abandon("the replica was removed");
        inner.flush.completed_markers.lock().push((shard, marker.number()));
        inner.flush_in_background();
        Ok(())
    }

    /// Returns whether the replica's current descriptor is flushed, or there is no replica.
    ///
    /// Recovery redoes markers before replaying the log. A split that created or shrank the shard
    /// must not be replayed after that.
    fn is_descriptor_flushed(&self, inner: &StoreInner, shard: ShardId) -> Result<bool> {
        let Some(replica) = self.replicas.get(&shard) else { return Ok(true) };
        let (descriptor, mut flushed) = (replica.descriptor(), Vec::new());
        let key = local_keys::shard_descriptor(&descriptor.start);
        let exists = inner.engine.get_flushed(Cf::Local, &key, &mut flushed)?;
        Ok(exists && decode_descriptor(&flushed)? == **descriptor)
    }

    /// Drops a redo marker and its staged files, once its work is flushed and its end is synced.
    pub(crate) fn end_marker(&mut self, inner: &StoreInner, shard: ShardId, number: u64) -> Result<()> {
        if self.markers.get(&shard).map(RedoMarker::number) != Some(number) {
            return Ok(());
        }
        if let Some(RedoMarker::Ingest { snapshot, .. }) = self.markers.remove(&shard) {
            inner.snapshot_queue.state.lock().pinned.remove(&(shard, snapshot));
            discard_one(&*inner.engine, shard, snapshot)?;
        }
        Ok(())
    }
}

/// Builds the tombstone for a replica.
fn make_tombstone(replica: &Replica) -> ReplicaTombstone {
    ReplicaTombstone { replica: replica.id(), descriptor: (**replica.descriptor()).clone() }
}

/// Deletes data that belongs to none of the store's shards.
pub(crate) fn clear_gaps(inner: &StoreInner) -> Result<()> {
    for gap in inner.ranges().gaps() {
        let keys = [gap];
        let gap = engine_spans(&keys, &keys, &[]);
        if has_data(&*inner.engine, &gap)? {
            inner.engine.write(&clear_batch(gap))?;
        }
    }
    Ok(())
}

fn has_data(engine: &dyn Engine, spans: &[CfSpan]) -> Result<bool> {
    for CfSpan { cf, start, end } in spans {
        let mut iter = engine.iter(*cf, start, end)?;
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
    markers: &BTreeMap<ShardId, RedoMarker>,
) -> Result<()> {
    for (&shard, marker) in markers {
        match *marker {
            RedoMarker::Ingest { snapshot, tables, .. } => {
                let found = staged_files(&**engine, shard, snapshot)?;
                if found.len() as u64 != tables || !found.last().is_some_and(|table| table.is_last) {
                    return Err(Error::Corruption(format!(
                        "{} of {tables} tables are left of the snapshot of shard {shard} that is to be ingested",
                        found.len()
                    )));
                }
                ingest(runtime, engine, found).await?;
            }
            RedoMarker::Remove { .. } => {
                let local = LocalState::read(&**engine)?;
                if let Some(descriptor) = local.descriptor(shard) {
                    engine.write(&remove_replica_batch(&local, descriptor))?;
                }
                discard(&**engine, shard, |_| false)?;
            }
        }
    }
    Ok(())
}

impl StoreInner {
    /// Registers recovered redo markers, whose work has been redone but not flushed.
    pub(crate) fn adopt_markers(&self, markers: &BTreeMap<ShardId, RedoMarker>) {
        for (&shard, marker) in markers {
            if let RedoMarker::Ingest { snapshot, .. } = marker {
                self.snapshot_queue.state.lock().pinned.insert((shard, *snapshot));
            }
            self.flush.completed_markers.lock().push((shard, marker.number()));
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
            shard: 1,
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
