//! Disk health: whether a store's disk is full, slow or stalled.
//!
//! Every liveness message carries the sender's [`DiskStatus`]. The layer above measures the free
//! space. The latency is that of the support file, which every store syncs several times a second,
//! with the same size whatever its load. The values of different stores are therefore comparable,
//! and a slow disk does not appear to recover merely because its leases have left.
//!
//! No safety property depends on these values. They decide only where leases and replicas go, which
//! followers are paused, and whether new writes are refused.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_kv::env::NodeId;

use super::catch_up_budget::CatchUpBudget;
use crate::liveness::StoreLiveness;
use crate::replica::pausing::{is_quorum, voter_sets};
use crate::store::StoreInner;
use crate::{DiskStatus, ShardId, Store};

/// Number of syncs from which the latency is computed.
const SYNC_SAMPLES: usize = 24;

/// A disk is slow if its latency is at least this, and [`SLOW_FACTOR`] times the median of the
/// other stores. A load that slows down all disks thus marks none of them.
const MIN_SLOW_MICROS: u64 = 100_000;
const SLOW_FACTOR: u64 = 5;

/// Duration of one sync after which operators are told of a stall. The leases leave much sooner
/// ([`super::cluster::DISK_STALL_NANOS`]).
const REPORTED_STALL_NANOS: u64 = 10_000_000_000;

/// The measurements of this store's disk.
#[derive(Default)]
pub(super) struct DiskMonitor {
    pub(super) status: DiskStatus,
    pub(super) budget: CatchUpBudget,
    /// The latest sync latencies, oldest first.
    samples_micros: VecDeque<u64>,
    /// Number of consecutive syncs after which the latency was above the limit.
    slow_verdicts: usize,
    /// Monotonic start time of the running sync of the support file.
    sync_began_nanos: Option<u64>,
}

/// The part of the disk health that statements and commits access, without a lock.
#[derive(Default)]
pub(super) struct DiskSignals {
    /// [`DiskStatus::is_exhausted`] for this store.
    pub(super) is_exhausted: AtomicBool,
    /// Whether this store or a peer refuses entries.
    pub(super) is_any_refusing: AtomicBool,
}

impl DiskStatus {
    /// Returns whether the free space is below the reserve, or too small to catch up.
    pub fn is_full(self) -> bool {
        self.refuses_entries || self.available_bytes < self.reserve_bytes
    }

    /// Returns whether a quarter of the reserve is used up, so that leaders pause the store's
    /// replicas. Until then they stay current, and dropping data frees space on this store too.
    pub fn is_exhausted(self) -> bool {
        self.refuses_entries || self.available_bytes < self.reserve_bytes / 4 * 3
    }

    /// Returns whether the disk is full, slow or not flushing, so that its leases should leave.
    pub fn is_impaired(self) -> bool {
        self.is_full() || self.is_slow || self.is_flush_stalled
    }

    /// Returns the size of the largest snapshot that the store can stage, if there is a limit.
    pub(crate) fn max_snapshot_bytes(self) -> Option<u64> {
        let kept = self.reserve_bytes.min(self.available_bytes) / 4 * 3;
        (self.reserve_bytes > 0).then_some(self.available_bytes - kept)
    }
}

impl Store {
    /// Records the free space of this store's file system, and how much of it should stay free.
    pub fn set_disk_space(&self, available_bytes: u64, reserve_bytes: u64) {
        let unflushed_bytes = self.inner.flush.engine_bytes.load(Ordering::Relaxed);
        self.inner.update_disk(|disk| {
            disk.status = DiskStatus { available_bytes, reserve_bytes, ..disk.status };
            disk.budget.reset(disk.status, unflushed_bytes);
        });
    }

    /// Returns whether this store's disk is exhausted, so that its followers may be paused. Takes
    /// no lock. [`Store::lease_changes`] reports when the result changes.
    #[inline]
    pub fn is_disk_exhausted(&self) -> bool {
        self.inner.cluster.disk_signals.is_exhausted.load(Ordering::Relaxed)
    }

    /// Returns the status of this store's disk.
    pub fn own_disk(&self) -> DiskStatus {
        self.inner.disk_status()
    }

    /// Returns the disk status of this or another node, or `None` if that node is unresponsive.
    pub fn disk_of(&self, node: NodeId) -> Option<DiskStatus> {
        if node == self.identity().store {
            return Some(self.own_disk());
        }
        self.inner.cluster.liveness.read().disk_of(node)
    }

    /// Returns whether a sync, or a wait of the Raft loop for the engine, has lasted 10 s.
    pub fn is_disk_stalled(&self) -> bool {
        let (cluster, now) = (&self.inner.cluster, self.inner.env.clock.monotonic_nanos());
        let running = [cluster.sync_began_nanos(), cluster.disk.lock().sync_began_nanos];
        running.into_iter().flatten().any(|began| now >= began + REPORTED_STALL_NANOS)
            || cluster.watchdog.raft_loop.has_passed(now)
    }

    /// Returns each shard that this store leads and that has no quorum without a node whose disk is
    /// full, with that node. Such a node still gets entries, so the caller must refuse new writes.
    pub fn find_full_quorums(&self) -> Vec<(ShardId, NodeId)> {
        let is_peer_full = self.inner.cluster.liveness.read().peer_disks.values().any(|disk| disk.is_full());
        if !is_peer_full && !self.own_disk().is_full() {
            return Vec::new();
        }
        let is_full = |node: NodeId| self.disk_of(node).map(DiskStatus::is_full);
        let full_member = |shard: ShardId| {
            self.descriptor(shard)
                .into_iter()
                .flat_map(|descriptor| voter_sets(&descriptor))
                .filter(|voters| !is_quorum(voters, |node| is_full(node) == Some(false)))
                .flatten()
                .find(|node| is_full(*node) == Some(true))
        };
        self.leased_shards().into_iter().filter_map(|shard| Some((shard, full_member(shard)?))).collect()
    }
}

impl StoreInner {
    /// Applies `change` to the measurements, and updates what is derived from them.
    pub(super) fn update_disk<T>(&self, change: impl FnOnce(&mut DiskMonitor) -> T) -> T {
        let mut guard = self.cluster.disk.lock();
        let disk = &mut *guard;
        let result = change(disk);
        if disk.budget.is_refusing() && !disk.status.refuses_entries {
            let available = disk.status.available_bytes;
            tracing::warn!(available, "refused log entries: the disk has no room for them");
        }
        disk.status.refuses_entries = disk.budget.is_refusing();
        let is_exhausted = disk.status.is_exhausted();
        if self.cluster.disk_signals.is_exhausted.swap(is_exhausted, Ordering::Relaxed) != is_exhausted {
            drop(guard);
            self.lease_notifier.notify();
        }
        result
    }

    /// Gives `liveness` the status of this store's disk, and takes note of its peers' disks.
    pub(super) fn exchange_disk_status(&self, liveness: &mut StoreLiveness) {
        liveness.own_disk = self.disk_status();
        let is_any_refusing = liveness.own_disk.refuses_entries
            || liveness
                .peer_disks
                .iter()
                .any(|(node, disk)| disk.refuses_entries && liveness.supports(*node).is_some());
        self.cluster.disk_signals.is_any_refusing.store(is_any_refusing, Ordering::Relaxed);
    }

    fn disk_status(&self) -> DiskStatus {
        let now = self.env.clock.monotonic_nanos();
        let watchdog = &self.cluster.watchdog;
        let is_flush_stalled = watchdog.flush.has_passed(now) || watchdog.staging.has_passed(now);
        DiskStatus { is_flush_stalled, ..self.cluster.disk.lock().status }
    }
}

impl DiskMonitor {
    pub(super) fn sync_started(&mut self, nanos: u64) {
        self.sync_began_nanos = Some(nanos);
    }

    /// Records the latency of a sync, and decides whether the disk is slow.
    pub(super) fn sync_ended(&mut self, nanos: u64, liveness: &StoreLiveness) {
        let began = self.sync_began_nanos.take().unwrap_or(nanos);
        self.samples_micros.push_back(nanos.saturating_sub(began) / 1000);
        if self.samples_micros.len() < SYNC_SAMPLES {
            return;
        }
        let mut own: Vec<u64> = self.samples_micros.iter().copied().collect();
        self.samples_micros.pop_front();
        own.sort_unstable();
        // The lower quartile ignores bursts of I/O and pauses of the process.
        let sync_micros = own[SYNC_SAMPLES / 4].max(1);

        let mut others: Vec<u64> = liveness.peer_disks.values().map(|disk| disk.sync_micros).collect();
        others.retain(|micros| *micros > 0);
        others.sort_unstable();
        let is_slow = others.get(others.len() / 2).is_some_and(|median| {
            let limit = median.saturating_mul(SLOW_FACTOR).max(MIN_SLOW_MICROS);
            sync_micros >= if self.status.is_slow { limit / 2 } else { limit }
        });
        // When all disks slow down together, some store is the first to notice.
        self.slow_verdicts = if is_slow { self.slow_verdicts + 1 } else { 0 };
        let is_slow = self.slow_verdicts >= SYNC_SAMPLES / 2;
        self.status = DiskStatus { sync_micros, is_slow, ..self.status };
    }
}
