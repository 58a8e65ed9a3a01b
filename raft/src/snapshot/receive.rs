//! The receiving side of a snapshot transfer. Stages incoming chunks as SST files.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::Result;
use cairn_kv::engine::{Cf, SstWriter};
use cairn_kv::env::{self, NodeId};

use super::wire::{Ack, Chunk, SnapshotFrame, WINDOW_CHUNKS, corrupt_chunk};
use super::{SstName, discard, staged_files};
use crate::ShardId;
use crate::store::StoreInner;
use crate::wal::record::SnapshotId;

/// Time after which the staged files of an inactive transfer are deleted.
const STAGING_TIMEOUT_NANOS: u64 = 120_000_000_000;

/// Incoming snapshots, at most one per shard.
pub(super) struct SnapshotReceiver {
    shards: BTreeMap<ShardId, IncomingSnapshot>,
    /// When to delete files from earlier incarnations that no transfer has resumed.
    cleanup_nanos: Option<u64>,
}

struct IncomingSnapshot {
    id: SnapshotId,
    /// Sequence number of the next expected chunk.
    next: u64,
    /// Chunks from this number onwards are in an unfinished file.
    durable: u64,
    is_complete: bool,
    table: Option<OpenSst>,
    /// Chunks that arrived out of order.
    out_of_order: BTreeMap<u64, Chunk>,
    last_contact_nanos: u64,
}

/// The SST file that is being written.
struct OpenSst {
    writer: Box<dyn SstWriter>,
    cf: Cf,
    first: u64,
    /// The last key written.
    last: Vec<u8>,
    /// A pending range deletion, which the next chunk may extend.
    clear: Option<(Bytes, Bytes)>,
}

impl SnapshotReceiver {
    pub(super) fn new(now: u64) -> SnapshotReceiver {
        SnapshotReceiver { shards: BTreeMap::new(), cleanup_nanos: Some(now + STAGING_TIMEOUT_NANOS) }
    }

    /// Handles a chunk or a position query, and returns the acknowledgement.
    pub(super) async fn receive(
        &mut self,
        inner: &StoreInner,
        from: NodeId,
        frame: SnapshotFrame,
        now: u64,
    ) -> Result<Option<SnapshotFrame>> {
        let _watch = inner.watch_staging(now);
        let (shard, id) = (frame.shard, frame.id());
        let incarnation = inner.cluster.liveness.read().incarnation();
        let current = self.shards.get(&shard).map(|incoming| incoming.id);
        if current.is_some_and(|current| id < current) {
            let refusal = Ack { refused: true, incarnation, ..Ack::default() };
            return Ok(Some(SnapshotFrame { ack: Some(refusal), ..SnapshotFrame::new(shard, id) }));
        }
        if current != Some(id) {
            tracing::info!(shard, from, "started receiving a snapshot");
            self.shards.remove(&shard);
            discard(&*inner.engine, shard, |of| of == id || inner.snapshot_queue.is_pinned(shard, of))?;
            let tables = staged_files(&*inner.engine, shard, id)?;
            let next = tables.last().map_or(0, |table| table.next);
            let is_complete = tables.last().is_some_and(|table| table.is_last);
            let incoming = IncomingSnapshot {
                id,
                next,
                durable: next,
                is_complete,
                table: None,
                out_of_order: BTreeMap::new(),
                last_contact_nanos: now,
            };
            self.shards.insert(shard, incoming);
        }
        let incoming = self.shards.get_mut(&shard).expect("the transfer was registered above");
        incoming.last_contact_nanos = now;
        if let Some(chunk) = frame.chunk
            && chunk.sequence >= incoming.next
            && !incoming.is_complete
        {
            if chunk.has_valid_checksum() && chunk.sequence - incoming.next < WINDOW_CHUNKS as u64 {
                incoming.out_of_order.insert(chunk.sequence, chunk);
            }
            while let Some(chunk) = incoming.out_of_order.remove(&incoming.next) {
                if let Err(error) = incoming.check(&chunk) {
                    // The checksum is valid, so the sender is at fault. Reject the snapshot without
                    // failing this store.
                    tracing::error!(shard, from, %error, "rejected an invalid snapshot");
                    self.shards.remove(&shard);
                    discard(&*inner.engine, shard, |of| inner.snapshot_queue.is_pinned(shard, of))?;
                    let refusal = Ack { refused: true, incarnation, ..Ack::default() };
                    return Ok(Some(SnapshotFrame { ack: Some(refusal), ..SnapshotFrame::new(shard, id) }));
                }
                incoming.write_chunk(inner, shard, chunk).await?;
            }
        }
        let IncomingSnapshot { next, durable, is_complete, .. } = *incoming;
        let ack = Ack { next, durable, staged: is_complete, refused: false, incarnation };
        Ok(Some(SnapshotFrame { ack: Some(ack), ..SnapshotFrame::new(shard, id) }))
    }

    /// Deletes the staged files of inactive transfers.
    pub(super) fn discard_idle(&mut self, inner: &StoreInner, now: u64) -> Result<()> {
        let idle = |incoming: &IncomingSnapshot| now >= incoming.last_contact_nanos + STAGING_TIMEOUT_NANOS;
        for (shard, _) in self.shards.extract_if(.., |_, incoming| idle(incoming)) {
            discard(&*inner.engine, shard, |of| inner.snapshot_queue.is_pinned(shard, of))?;
        }
        if self.cleanup_nanos.is_some_and(|at| now >= at) {
            self.cleanup_nanos = None;
            for table in inner.engine.staged_ssts()?.iter().filter_map(|name| SstName::decode(name)) {
                let SstName { shard, snapshot, .. } = table;
                if !self.shards.contains_key(&shard) && !inner.snapshot_queue.is_pinned(shard, snapshot) {
                    inner.engine.discard_sst(&table.encode())?;
                }
            }
        }
        Ok(())
    }
}

impl IncomingSnapshot {
    /// Checks that the next chunk is a valid continuation of the current file.
    fn check(&self, chunk: &Chunk) -> Result<()> {
        let cf = chunk.cf()?;
        match &self.table {
            Some(table) if table.cf != cf => {
                Err(corrupt_chunk("its column family differs from that of its SST file"))
            }
            Some(table) => chunk.check(&table.last),
            None => chunk.check(&[]),
        }
    }

    /// Writes the next chunk, which must have been checked.
    async fn write_chunk(&mut self, inner: &StoreInner, shard: ShardId, chunk: Chunk) -> Result<()> {
        let cf = chunk.cf()?;
        let table = match &mut self.table {
            Some(table) => table,
            none => none.insert(OpenSst {
                writer: inner.engine.create_sst(cf)?,
                cf,
                first: chunk.sequence,
                last: Vec::new(),
                clear: None,
            }),
        };
        for clear in &chunk.clears {
            table.clear(&clear.start, &clear.end)?;
        }
        chunk.for_each(|key, value| {
            table.last.clear();
            table.last.extend_from_slice(key);
            table.writer.put(key, value)
        })?;
        self.next = chunk.sequence + 1;
        if chunk.ends_table || chunk.is_last {
            let mut table = self.table.take().expect("a file is open");
            if let Some((start, end)) = table.clear.take() {
                table.writer.clear(&start, &end)?;
            }
            let name = SstName {
                shard,
                snapshot: self.id,
                first: table.first,
                next: self.next,
                cf,
                is_last: chunk.is_last,
            };
            let (stage, name) = (table.writer, name.encode());
            env::blocking(&*inner.env.runtime, "stage", move || stage.finish(&name)).await?;
            self.durable = self.next;
            self.is_complete = chunk.is_last;
        }
        Ok(())
    }
}

impl OpenSst {
    /// Adds a range deletion, coalescing it with the previous one if they are adjacent. Each range
    /// tombstone slows down reads.
    fn clear(&mut self, start: &Bytes, end: &Bytes) -> Result<()> {
        match &mut self.clear {
            Some((_, before)) if before == start => *before = end.clone(),
            clear => {
                if let Some((start, end)) = clear.replace((start.clone(), end.clone())) {
                    self.writer.clear(&start, &end)?;
                }
            }
        }
        Ok(())
    }
}
