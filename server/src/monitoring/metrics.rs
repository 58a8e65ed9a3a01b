//! The metrics for availability, resources and lock waits.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::UNIX_EPOCH;

use cairn_sql::backup::archive_lag;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};

use super::health::unready_reason;
use crate::cluster::NodeState;
use crate::http::metrics::Metrics;
use crate::node::memory;

/// Adds the current values to `metrics`.
pub fn register(state: &NodeState, metrics: &mut Metrics) {
    metrics.gauge(
        "ready",
        "1 if /ready reports that the node can serve clients",
        unready_reason(state).is_none().into(),
    );
    metrics.gauge("sessions_limit", "Maximum number of SQL sessions", state.sessions.limit() as u64);
    metrics.gauge("cluster_version", "Active cluster version", state.file.versions().active.into());
    let help = "Newest cluster version that the binary supports";
    metrics.gauge("cluster_version_supported", help, state.supported_versions.max.into());
    crate::connection::admission::register_metrics(metrics);
    state.repair.register(metrics);
    super::log::register_metrics(metrics);
    if let Some(seconds) = cpu_seconds() {
        metrics.registry().register("cpu_seconds", "CPU time of the process", ConstCounter::new(seconds));
    }
    if let Ok(cores) = std::thread::available_parallelism() {
        metrics.gauge("cpu_cores", "Cores that the process may use", cores.get() as u64);
    }
    if let Some(bytes) = resident_bytes() {
        metrics.gauge("memory_resident_bytes", "Resident memory of the process", bytes);
    }
    if let Some(bytes) = [memory::physical_memory(), memory::cgroup_limit()].into_iter().flatten().min() {
        metrics.gauge("memory_limit_bytes", "Memory of the machine or the control group", bytes);
    }
    let expiry = state.keyring.get().map_or(UNIX_EPOCH, |keyring| keyring.current().valid_until());
    metrics.gauge(
        "certificate_expiry_timestamp_seconds",
        "Unix time at which the node certificate expires; 0 without TLS",
        expiry.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
    );
    let Some(db) = state.storage().map(|opened| &opened.db) else { return };

    let disk = *state.health.disk.lock();
    metrics.gauge("disk_capacity_bytes", "Size of the file system of the store", disk.capacity);
    metrics.gauge("disk_available_bytes", "Free space on the file system of the store", disk.available);
    metrics.gauge("disk_reserve_bytes", "Free space below which the disk counts as full", disk.reserve);
    let help = "1 if this node refuses writes because a shard depends on a full disk";
    metrics.gauge("writes_refused", help, db.is_refusing_writes().into());

    let lag = state.job_node.get().and_then(Weak::upgrade).and_then(|node| archive_lag(&node));
    let help = "Age of the newest commit that all continuous backups have archived; 0 if there is none";
    metrics.registry().register(
        "backup_archive_lag_seconds",
        help,
        ConstGauge::new(lag.unwrap_or_default().as_secs_f64()),
    );
    let help = "Pages of the change feed for which this node scanned its store";
    metrics.counter("change_feed_catch_up_pages", help, db.store().change_buffer().catch_up_pages());

    let help = "Shards for which this node reaches no leaseholder with a quorum";
    metrics.gauge("shards_unavailable", help, state.health.unavailable_shards.load(Ordering::Relaxed));
    let lag = Family::<Vec<(&str, u64)>, Gauge>::default();
    // The metric exists even on a node without leases.
    lag.get_or_create(&vec![("node", db.node())]).set(0);
    for (node, entries) in state.health.replica_lag.lock().iter() {
        lag.get_or_create(&vec![("node", *node)]).set(*entries as i64);
    }
    let help = "Log entries that the node in the label lacks, in the shards that this node leads";
    metrics.registry().register("replica_lag_entries", help, lag);

    let waits = db.lock_waits();
    metrics.counter(
        "lock_waits",
        "Lock requests that had to wait on this node",
        waits.started.load(Ordering::Relaxed),
    );
    metrics.gauge("lock_waiters", "Lock requests that are waiting on this node", waits.waiting());
    let seconds = waits.total_micros.load(Ordering::Relaxed) as f64 / 1e6;
    metrics.registry().register(
        "lock_wait_seconds",
        "Duration of finished lock waits",
        ConstCounter::new(seconds),
    );
}

fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let size = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(size.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}

fn cpu_seconds() -> Option<f64> {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only writes to `time`, which outlives it.
    let status = unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &mut time) };
    (status == 0).then_some(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}
