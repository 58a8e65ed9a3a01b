//! Applies committed commands without waiting for the log sync of the same step.
//!
//! The entries that raft-rs reports as committed at the start of a step are already durable here.
//! Their proposers need not wait while the step syncs newer entries. A small batch is applied
//! before the sync, because waking a thread would cost more than it saves. A large batch is applied
//! on the blocking pool, in parallel with the sync and with the batches of other shards.
//!
//! A follower has no proposers, and learns of a commit with the next entry, for which the leader is
//! waiting. It therefore applies a small batch only after it has acknowledged that entry.
//!
//! A shard's entries stay in order, because its replica is moved to the pool and the step waits for
//! its return. Batches with entries other than commands, which change the state of the Raft loop,
//! are left for the end of the step.

use cairn_kv::{Result, env};
use futures_util::future::{join, join_all};
use raft::Ready;
use raft::eraftpb::{Entry, EntryType};

use super::StoreInner;
use super::driver::RaftLoop;
use crate::ShardId;
use crate::command::is_command;
use crate::replica::{ApplyStats, Replica};
use crate::wal::LogPosition;
use crate::wal::record::BLOCK;

/// Smallest batch that is worth another thread: about 500 small rows, or half a millisecond.
const MIN_PARALLEL_BYTES: usize = 32 << 10;

impl RaftLoop {
    /// Takes and applies the committed entries of those `ready` shards that have only commands.
    /// Writes the current record meanwhile if `must_write` is set, and returns its position.
    pub(super) async fn apply_and_write(
        &mut self,
        inner: &StoreInner,
        ready: Vec<(ShardId, &mut Ready)>,
        must_write: bool,
    ) -> Result<LogPosition> {
        let mut batches = Vec::new();
        for (shard, ready) in ready {
            if let Some(bytes) = command_bytes(&self.replicas[&shard], ready.committed_entries()) {
                let is_large = bytes >= MIN_PARALLEL_BYTES;
                if is_large || !must_write || self.replicas[&shard].is_leader() {
                    batches.push((shard, ready.take_committed_entries(), is_large));
                }
            }
        }
        let jobs = usize::from(must_write) + batches.iter().filter(|(.., is_large)| *is_large).count();
        // A record that starts a segment is preceded by a checkpoint, which needs all replicas.
        let uses_pool = jobs > 1 && self.log.fits(self.record.padded_len() + BLOCK);
        let mut on_pool = Vec::new();
        for (shard, entries, is_large) in batches {
            if is_large && uses_pool {
                let (mut replica, shared) =
                    (self.replicas.remove(&shard).expect("the ready replica exists"), inner.shared());
                let work =
                    move || apply(&shared, &mut replica, &entries).map(|stats| (Box::new(replica), stats));
                on_pool.push(env::blocking(&*inner.env.runtime, "apply", work));
            } else {
                let stats =
                    apply(inner, self.replicas.get_mut(&shard).expect("the ready replica exists"), &entries)?;
                self.after_apply(inner, shard, stats, &mut Vec::new());
            }
        }
        let write = async { if must_write { self.write(inner).await } else { Ok(self.log.position()) } };
        // The pool's work starts first, because the write blocks this thread.
        let (applied, position) = join(join_all(on_pool), write).await;
        for outcome in applied {
            let (replica, stats) = outcome?;
            let shard = replica.shard;
            self.replicas.insert(shard, *replica);
            self.after_apply(inner, shard, stats, &mut Vec::new());
        }
        position
    }

    /// Queues the messages that have waited for the step's record, unless the shard has committed
    /// entries other than commands to apply first.
    pub(super) fn queue_persisted_messages(&mut self, inner: &StoreInner, shard: ShardId, ready: &mut Ready) {
        let committed = ready.committed_entries();
        if committed.is_empty() || command_bytes(&self.replicas[&shard], committed).is_some() {
            self.queue_messages(inner, shard, ready.take_persisted_messages());
        }
    }
}

fn apply(inner: &StoreInner, replica: &mut Replica, committed: &[Entry]) -> Result<ApplyStats> {
    replica.apply(&*inner.engine, committed, &inner.hlc, &inner.change_buffer)
}

/// Returns the size of `entries`, or `None` unless they are one or more commands.
fn command_bytes(replica: &Replica, entries: &[Entry]) -> Option<usize> {
    let bytes = |entry: &Entry| {
        let (payload, _) = replica.raw.store().payload(entry.index)?;
        (entry.entry_type == EntryType::EntryNormal as i32 && is_command(payload)).then_some(payload.len())
    };
    entries.iter().map(bytes).sum::<Option<usize>>().filter(|bytes| *bytes > 0)
}
