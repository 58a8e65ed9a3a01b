//! SQL metrics that a node exports at `/metrics`.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use cairn_raft::histogram::LatencyHistogram;
use cairn_sql_catalog::replication_slot::{ReplicationSlot, SlotLag};
use cairn_sql_exec::RunningFragments;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

/// A node's SQL metrics. Clones share the same values.
#[derive(Clone, Debug)]
pub struct SqlMetrics {
    /// Latency in seconds of each simple query, Execute, and Sync that commits.
    pub(crate) execution: LatencyHistogram,
    /// Number of those messages that ended in an error.
    pub(crate) errors: Counter,
    /// The time of the cluster's latest backup in seconds since the Unix epoch, or 0.
    pub last_backup: Gauge,
    /// The basis of [`crate::backup::archive_lag`] in microseconds since the Unix epoch, or 0.
    pub(crate) archived_time: Arc<AtomicU64>,
    pub(crate) slots: SlotMetrics,
    pub(crate) fragments: Arc<RunningFragments>,
    pub(crate) commits: Counter,
    pub(crate) rollbacks: Counter,
    pub(crate) deadlocks: Counter,
    /// Number of query plans made, generic or custom.
    pub plans: Counter,
    /// Number of automatic transaction retries after a conflict.
    pub txn_retries: Counter,
    /// Number of automatic single-statement retries.
    pub statement_retries: Counter,
}

/// The replication slots of the cluster, as this node last read them.
#[derive(Clone, Debug, Default)]
pub(crate) struct SlotMetrics(Arc<Mutex<Vec<SlotSample>>>);

#[derive(Clone, Debug, Default)]
struct SlotSample {
    name: String,
    lag: Option<SlotLag>,
    is_invalidated: bool,
}

impl SlotMetrics {
    pub fn set<'a>(&self, slots: impl Iterator<Item = (&'a ReplicationSlot, Option<SlotLag>)>) {
        let samples = slots.map(|(slot, lag)| SlotSample {
            name: slot.name.clone(),
            lag,
            is_invalidated: slot.invalidation_reason.is_some(),
        });
        *self.0.lock() = samples.collect();
    }

    pub fn has_slots(&self) -> bool {
        !self.0.lock().is_empty()
    }

    /// Registers the current values. Without slots, each metric has one sample without a name.
    fn register(&self, registry: &mut Registry) {
        let mut samples = self.0.lock().clone();
        samples.resize_with(samples.len().max(1), SlotSample::default);
        let [seconds, bytes, lost] = [(); 3].map(|()| Family::<Vec<(&str, String)>, Gauge>::default());
        for SlotSample { name, lag, is_invalidated } in samples {
            let labels = vec![("slot", name)];
            seconds.get_or_create(&labels).set(lag.map_or(0, |lag| (lag.micros / 1_000_000) as i64));
            bytes.get_or_create(&labels).set(lag.map_or(0, |lag| lag.retained_bytes as i64));
            lost.get_or_create(&labels).set(is_invalidated.into());
        }
        let help = "Age of the oldest commit that the slot in the label may still have to send";
        registry.register_with_unit("replication_slot_lag", help, Unit::Seconds, seconds);
        let help = "Estimate of the history that the slot in the label retains on this node";
        registry.register_with_unit("replication_slot_retained", help, Unit::Bytes, bytes);
        registry.register("replication_slot_lost", "1 if the slot in the label has been invalidated", lost);
    }
}

impl Default for SqlMetrics {
    fn default() -> SqlMetrics {
        // Buckets from 16 µs to about 30 s.
        let execution = LatencyHistogram::new(22);
        SqlMetrics {
            execution,
            errors: Counter::default(),
            last_backup: Gauge::default(),
            archived_time: Arc::default(),
            slots: SlotMetrics::default(),
            fragments: Arc::default(),
            commits: Counter::default(),
            rollbacks: Counter::default(),
            deadlocks: Counter::default(),
            plans: Counter::default(),
            txn_retries: Counter::default(),
            statement_retries: Counter::default(),
        }
    }
}

impl SqlMetrics {
    pub fn register(&self, registry: &mut Registry) {
        let help = "Simple queries, Executes, and Syncs that commit";
        registry.register_with_unit("sql_execution", help, Unit::Seconds, self.execution.clone());
        registry.register("sql_errors", "Executions that ended in an error", self.errors.clone());
        let help = "Unix time of the data in the cluster's latest successful backup, or 0";
        registry.register_with_unit(
            "backup_last_success_timestamp",
            help,
            Unit::Seconds,
            self.last_backup.clone(),
        );
        self.slots.register(registry);
        let fragments: Gauge = Gauge::default();
        fragments.set(self.fragments.list().len() as i64);
        let help = "Pushed-down parts of queries that this node runs or has queued";
        registry.register("sql_fragments", help, fragments);
        registry.register("sql_commits", "SQL transactions committed", self.commits.clone());
        registry.register("sql_rollbacks", "SQL transactions rolled back", self.rollbacks.clone());
        registry.register("sql_deadlocks", "Deadlocks reported to clients", self.deadlocks.clone());
        registry.register("sql_plans", "Query plans made, as opposed to reused", self.plans.clone());
        let help = "Automatic transaction retries after a conflict";
        registry.register("sql_txn_retries", help, self.txn_retries.clone());
        let help = "Automatic single-statement retries";
        registry.register("sql_statement_retries", help, self.statement_retries.clone());
    }
}
