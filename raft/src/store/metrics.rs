//! A store's Prometheus metrics, served at the node's `/metrics` endpoint.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::{Registry, Unit};

use crate::histogram::LatencyHistogram;

/// A store's metrics; clones share their values.
#[derive(Clone)]
pub struct StoreMetrics {
    /// Log sync latency in seconds.
    pub(crate) sync: LatencyHistogram,
    /// Proposal latency in seconds, including group commit, replication and apply.
    pub(crate) propose: LatencyHistogram,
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
        let seconds = || LatencyHistogram::new(16);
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
