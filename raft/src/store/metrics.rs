//! A store's Prometheus metrics, served at the node's `/metrics` endpoint.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

/// A store's metrics; clones share their values.
#[derive(Clone)]
pub struct StoreMetrics {
    /// Log sync latency in seconds.
    pub(crate) sync: Histogram,
    /// Proposal latency in seconds, including group commit, replication and apply.
    pub(crate) propose: Histogram,
    /// Leases proposed by new leaders on this store.
    pub(crate) leases: Counter,
    /// Snapshots that were sent completely.
    pub(crate) snapshots_sent: Counter,
    /// Snapshots installed.
    pub(crate) snapshots_installed: Counter,
}

impl Default for StoreMetrics {
    fn default() -> StoreMetrics {
        // From 16 µs to half a second.
        let seconds = || Histogram::new(exponential_buckets(16e-6, 2.0, 16));
        StoreMetrics {
            sync: seconds(),
            propose: seconds(),
            leases: Counter::default(),
            snapshots_sent: Counter::default(),
            snapshots_installed: Counter::default(),
        }
    }
}

impl StoreMetrics {
    /// Adds the metrics to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        let seconds = || Unit::Seconds;
        registry.register_with_unit("log_sync", "Latency of Raft log syncs", seconds(), self.sync.clone());
        registry.register_with_unit(
            "raft_propose",
            "Latency of Raft commands, from proposal to response",
            seconds(),
            self.propose.clone(),
        );
        let counters = [
            ("raft_leases", "Leases proposed by new leaders on this store", &self.leases),
            ("raft_snapshots_sent", "Snapshots sent completely", &self.snapshots_sent),
            ("raft_snapshots_taken", "Snapshots installed", &self.snapshots_installed),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
    }
}

/// Converts nanoseconds to seconds.
pub(crate) fn seconds(nanos: u64) -> f64 {
    nanos as f64 * 1e-9
}
