//! Replica checksums for consistency checks (invariant `logical-checksum`).
//!
//! Each store is first told to expect a checksum point. The leaseholder then proposes it as a log
//! entry. A replica takes an engine snapshot right after it has applied that entry, and hashes the
//! snapshot in the background.
//!
//! The expectation is only in memory, so replaying the entry after a restart has no effect. This
//! matters because the engine may then contain files that later entries have ingested.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::Effects;
use cairn_kv::engine::{EngineSnapshot, SharedEngine};
use cairn_kv::env::{self, BoxFuture};
use cairn_kv::thresholds::{self, FilterThresholds};
use cairn_kv::{Error, Result, gc, local_keys};
use tokio::sync::oneshot;

use super::driver::WorkItem;
use super::{ProposeError, ShardId, Store};
use crate::command::{ChecksumPoint, ShardDescriptor, encode_checksum_point};
use crate::snapshot::{CfSpan, engine_spans};

/// How long a replica waits for its checksum point. It may be lagging.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Size of the entries that are hashed between two pauses.
const CHUNK_BYTES: u64 = 1 << 20;

/// A digest of a replica's data. Intact replicas have equal checksums at the same log index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaChecksum {
    /// Number of entries in all column families, without garbage.
    pub entries: u64,
    /// CRC-32C of these entries and the GC thresholds.
    pub crc: u32,
}

/// The checksum points that a replica expects.
#[derive(Default)]
pub(crate) struct ExpectedChecksums {
    expected: Vec<Expectation>,
    /// The point that is in the current write batch, which must end with it.
    reached: Option<Expectation>,
}

struct Expectation {
    id: u64,
    engine: SharedEngine,
    reply: oneshot::Sender<Result<ReplicaHasher>>,
}

struct ReplicaHasher {
    view: Box<dyn EngineSnapshot>,
    remaining: VecDeque<CfSpan>,
    thresholds: FilterThresholds,
    checksum: ReplicaChecksum,
}

impl Store {
    /// Makes the local replica of `shard` expect the checksum point `id`, which must not have been
    /// proposed yet. Fails if there is no such replica.
    ///
    /// The returned future computes the checksum, at the rate limit of snapshots. It fails if the
    /// replica does not apply the point within 30 s, or cannot be read.
    pub async fn expect_checksum(
        &self,
        shard: ShardId,
        id: u64,
    ) -> Result<BoxFuture<'static, Result<ReplicaChecksum>>, ProposeError> {
        let (reply, reached) = oneshot::channel();
        let expectation = Expectation { id, engine: Arc::clone(self.engine()), reply };
        self.inspect(shard, move |_, replica| replica.checksums.add(expectation)).await?;
        let runtime = Arc::clone(&self.env().runtime);
        let rate = self.inner.config.snapshot.bytes_per_second.max(1);
        Ok(Box::pin(async move {
            let hasher = tokio::select! {
                biased;
                hasher = reached => hasher.ok(),
                () = runtime.sleep(APPLY_TIMEOUT) => None,
            };
            let mut hasher = hasher.ok_or_else(|| Error::Io("the replica has not caught up".into()))??;
            loop {
                let work = move || hasher.hash_chunk().map(|()| hasher);
                hasher = env::blocking(&*runtime, "replica checksum", work).await?;
                if hasher.remaining.is_empty() {
                    return Ok(hasher.checksum);
                }
                runtime.sleep(Duration::from_nanos(CHUNK_BYTES * 1_000_000_000 / rate)).await;
            }
        }))
    }

    /// Replicates the checksum point `id`. This store must hold the shard's lease.
    pub async fn propose_checksum(&self, shard: ShardId, id: u64) -> Result<(), ProposeError> {
        let Some(lease) = self.lease(shard) else {
            return Err(ProposeError::Unavailable(format!("shard {shard} has no lease here")));
        };
        let (payload, effects) = (encode_checksum_point(&ChecksumPoint { id }), Effects::default());
        self.inner.submit(|reply| WorkItem::Propose { shard, lease, payload, effects, reply }).await.map(drop)
    }
}

impl ExpectedChecksums {
    fn add(&mut self, expectation: Expectation) {
        self.expected.retain(|earlier| !earlier.reply.is_closed());
        self.expected.push(expectation);
    }

    /// Handles a checksum point during apply.
    pub(crate) fn reach(&mut self, point: ChecksumPoint) {
        self.reached = self.expected.extract_if(.., |expected| expected.id == point.id).next();
    }

    pub(crate) fn must_end_batch(&self) -> bool {
        self.reached.is_some()
    }

    /// Takes the engine snapshot if the batch that was just written ended at a checksum point.
    pub(crate) fn after_write(&mut self, descriptor: &ShardDescriptor) {
        if let Some(Expectation { engine, reply, .. }) = self.reached.take() {
            // The caller may have timed out.
            let _ = reply.send(ReplicaHasher::new(engine, descriptor));
        }
    }
}

impl ReplicaHasher {
    fn new(engine: SharedEngine, descriptor: &ShardDescriptor) -> Result<ReplicaHasher> {
        let (keys, thresholds) =
            (descriptor.spans(), thresholds::read_for_shard(&*engine, &descriptor.start)?);
        let crc = crc32c::crc32c(&local_keys::thresholds_value(&thresholds));
        Ok(ReplicaHasher {
            view: engine.snapshot()?,
            // Omit the applied state and the descriptor. Binaries may encode them differently.
            remaining: engine_spans(&keys, &keys, &[]).into(),
            thresholds: thresholds.into(),
            checksum: ReplicaChecksum { entries: 0, crc },
        })
    }

    fn hash_chunk(&mut self) -> Result<()> {
        let mut bytes = 0;
        while let Some(span) = self.remaining.front_mut() {
            let iter = self.view.iter(span.cf);
            iter.seek(&span.start);
            while let Some((key, value)) = iter.entry().filter(|(key, _)| *key < &span.end[..]) {
                if bytes >= CHUNK_BYTES {
                    span.start = Bytes::copy_from_slice(key);
                    return Ok(());
                }
                bytes += (key.len() + value.len()) as u64;
                // Each store drops garbage at a different time.
                if !gc::is_garbage(span.cf, key, value, &self.thresholds) {
                    let header = [span.cf as u32, key.len() as u32, value.len() as u32].map(u32::to_le_bytes);
                    let parts = [header.as_flattened(), key, value];
                    self.checksum.crc = parts.into_iter().fold(self.checksum.crc, crc32c::crc32c_append);
                    self.checksum.entries += 1;
                }
                iter.next();
            }
            iter.status()?;
            self.remaining.pop_front();
        }
        Ok(())
    }
}
