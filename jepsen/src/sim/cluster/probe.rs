//! The probe of a cluster simulation ([`cairn_kv::probe`]): it feeds the model, and answers with
//! the seed's limits and disabled safeguards.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{OnceLock, Weak};

use bytes::Bytes;
use cairn_kv::probe::{Event, Probe, TxnEvent};
use cairn_kv::sim::{SimRng, Trace};
use parking_lot::Mutex;

use super::model::Model;
use super::world::SimCluster;
use super::{ClusterConfig, swarm};

/// A disabled safeguard that is triggered this often has left a loop without an exit.
const MAX_TRIGGERS: u64 = 100_000;

/// The operations that a workload survives even if they fail often, with the ratios from which a
/// swarm seed draws. A ratio `n` means 1 failure in `n` calls, and zero means none.
const FAILURE_RATIOS: [(&str, &[u64]); 3] = [
    ("handover", &[0, 0, 3]),
    ("outcome of a vote", &[0, 0, 3, 12]),
    ("order of intent holders", &[0, 1, 2]),
];

/// For each safeguard that a run has evaluated, how often it was triggered.
pub type TriggerCounts = BTreeMap<&'static str, u64>;

pub(super) struct ClusterProbe {
    pub(super) model: Mutex<Model>,
    pub(super) triggers: Mutex<TriggerCounts>,
    /// The key of the last write of any transaction.
    pub(super) last_written: Mutex<Bytes>,
    /// Shows when a rule was violated.
    pub(super) trace: OnceLock<Trace>,
    pub(super) cluster: OnceLock<Weak<SimCluster>>,
    /// Whether the model follows the clocks of the leaseholders.
    pub(super) follows_clocks: AtomicBool,
    limits: BTreeMap<&'static str, u64>,
    disabled: Vec<String>,
    /// While faults are injected, 1 in this many operations that may fail does.
    failure_ratio: Option<u64>,
    /// The operations that have a ratio of their own; see [`FAILURE_RATIOS`].
    own_ratios: BTreeMap<&'static str, u64>,
    has_faults: AtomicBool,
    rng: SimRng,
}

/// The probe of a serial replay. It turns off the caches and fast paths, so that the replay does
/// not repeat their mistakes.
pub(super) struct ReplayProbe;

impl ClusterProbe {
    pub(super) fn new(config: &ClusterConfig) -> ClusterProbe {
        let rng = SimRng::stream(config.seed, "failures");
        // Each lease would otherwise begin by clearing 1 MiB.
        let mut limits = BTreeMap::from([("SLOT_BITS", 12)]);
        let loses_handovers = config.loses_handovers;
        if config.swarm {
            limits.extend(swarm::draw_tunables(config.seed));
        }
        if loses_handovers && rng.one_in(2) {
            // Gateways would restore most of the locks.
            limits.insert("MAX_LOCK_BYTES", 0);
        }
        let mut own_ratios = BTreeMap::from(FAILURE_RATIOS.map(|(operation, ratios)| {
            (operation, if config.swarm { *SimRng::stream(config.seed, operation).choose(ratios) } else { 0 })
        }));
        if loses_handovers {
            own_ratios.insert("handover", 1);
        }
        own_ratios.insert("announcement of ranges", u64::from(config.has_stale_routes));
        ClusterProbe {
            model: Mutex::default(),
            triggers: Mutex::default(),
            last_written: Mutex::default(),
            trace: OnceLock::new(),
            cluster: OnceLock::new(),
            follows_clocks: AtomicBool::new(false),
            limits,
            disabled: config.disabled_safeguards.clone(),
            failure_ratio: rng.choose(&[None, None, Some(20), Some(100)]).filter(|_| config.swarm),
            own_ratios,
            has_faults: AtomicBool::new(false),
            rng,
        }
    }

    pub(super) fn start_faults(&self) {
        self.has_faults.store(true, Ordering::SeqCst);
    }

    pub(super) fn stop_faults(&self) {
        self.has_faults.store(false, Ordering::SeqCst);
        self.model.lock().stop_faults();
    }
}

impl Probe for ClusterProbe {
    fn observe(&self, event: Event<'_>) {
        let cluster = self.cluster.get().and_then(Weak::upgrade);
        // After a power cut, the node runs to the end of the poll, but nothing that it does takes
        // effect. For example, it can apply a command after a sync that never reached the disk.
        let mut machines = cluster.iter().flat_map(|cluster| &cluster.machines);
        if machines.any(|machine| !machine.env.executor.is_powered()) {
            return;
        }
        if let Event::Txn(_, _, TxnEvent::Write { key, .. }) = &event {
            *self.last_written.lock() = Bytes::clone(key);
        }
        // A transaction reports these two without holding a mutex of its store.
        if matches!(event, Event::Txn(_, _, TxnEvent::Begin | TxnEvent::Statement(Some(_))))
            && let Some(cluster) = cluster.filter(|_| self.follows_clocks.load(Ordering::SeqCst))
        {
            let clocks = cluster.lease_clocks();
            self.model.lock().observe_clocks(clocks);
        }
        let mut model = self.model.lock();
        let known = model.violation_count();
        model.observe(event);
        if let Some(trace) = self.trace.get().filter(|_| model.violation_count() > known) {
            trace.note("model", || model.verdict().err().unwrap_or_default());
        }
    }

    fn limit(&self, name: &'static str) -> Option<u64> {
        self.limits.get(name).copied()
    }

    fn is_disabled(&self, name: &'static str, is_triggered: bool) -> bool {
        let mut triggers = self.triggers.lock();
        let count = triggers.entry(name).or_default();
        *count += u64::from(is_triggered);
        let is_disabled = is_triggered && self.disabled.iter().any(|disabled| disabled == name);
        // A loop that never waits does not advance virtual time, so no timeout would end it.
        assert!(!is_disabled || *count < MAX_TRIGGERS, "an endless loop without {name}");
        is_disabled
    }

    fn should_fail(&self, operation: &'static str) -> bool {
        let ratio = self.own_ratios.get(operation).copied().or(self.failure_ratio).unwrap_or(0);
        let fails = ratio > 0 && self.has_faults.load(Ordering::SeqCst) && self.rng.one_in(ratio);
        if let Some(trace) = self.trace.get().filter(|_| fails) {
            trace.note("nemesis", || format!("{operation} fails"));
        }
        fails
    }
}

impl Probe for ReplayProbe {
    fn observe(&self, _: Event<'_>) {}

    fn limit(&self, _: &'static str) -> Option<u64> {
        None
    }

    fn is_disabled(&self, _: &'static str, _: bool) -> bool {
        false
    }

    fn should_fail(&self, operation: &'static str) -> bool {
        matches!(operation, "point plan" | "plan cache")
    }
}
