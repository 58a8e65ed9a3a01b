//! Opens a single simulated node: the production layers on the simulator's environment.

use cairn_kv::sim::Machine;
use cairn_raft::StoreConfig;
use cairn_server::node::layers::Layers;
use cairn_txn::DbConfig;

use super::config::InjectedBug;

/// Selects the size limits of logs and memtables, and the history retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeProfile {
    /// So small that log segments roll over, flushes run and garbage is collected within one
    /// simulation.
    Small {
        /// Write buffer size in bytes above which a transaction writes intents. `None` uses the
        /// production value.
        buffer: Option<usize>,
    },
    /// The production defaults.
    Production,
}

/// Opens one incarnation of the node on its machine, as the binary does on its directory.
pub async fn open(
    machine: &Machine,
    sizes: SizeProfile,
    injected_bug: Option<InjectedBug>,
) -> Result<Layers, String> {
    let (mut store, mut db) = match sizes {
        SizeProfile::Small { buffer } => small(buffer),
        SizeProfile::Production => (StoreConfig::default(), DbConfig::default()),
    };
    if let Some(injected_bug) = injected_bug {
        enable_bug(injected_bug, &mut store, &mut db);
    }
    Layers::open(machine.env.env(), machine.traced_engine(), store, db)
        .await
        .map_err(|error| error.to_string())
}

fn small(buffer: Option<usize>) -> (StoreConfig, DbConfig) {
    let store = StoreConfig {
        segment_bytes: 256 << 10,
        flush_log_bytes: 2 << 20,
        flush_keys: 2_000,
        hlc_lead_micros: 50_000,
        ..StoreConfig::default()
    };
    let production = DbConfig::default();
    let db = DbConfig {
        gc_ttl_micros: 1_000_000,
        tombstone_lag_micros: 100_000,
        marker_lag_micros: 500_000,
        max_buffer_bytes: buffer.unwrap_or(production.max_buffer_bytes),
        locks_per_intent: 0,
        ..production
    };
    (store, db)
}

fn enable_bug(injected_bug: InjectedBug, store: &mut StoreConfig, db: &mut DbConfig) {
    match injected_bug {
        InjectedBug::NoSync => store.faults.skip_sync = true,
        InjectedBug::HlcBack => store.faults.hlc_back_after_restart = true,
        InjectedBug::FilterAhead => store.faults.filter_ahead_of_threshold = true,
        InjectedBug::TruncateEarly => store.faults.truncate_before_flush = true,
        InjectedBug::TornTail => store.faults.accept_torn_tail = true,
        InjectedBug::NoRefresh => db.faults.no_refresh = true,
        InjectedBug::NoTimestampCache => db.faults.no_timestamp_cache = true,
        InjectedBug::OneSnapshot => db.faults.one_snapshot = true,
        InjectedBug::NoBulkUniqueCheck => db.faults.no_bulk_unique_check = true,
        InjectedBug::IgnoreUnresolvedIntents => db.faults.ignore_unresolved_intents = true,
        InjectedBug::HalfCommit => db.faults.partial_commits = true,
        InjectedBug::ForgottenReads => db.faults.forget_reads_at_split = true,
        InjectedBug::UncheckedRetry => db.faults.unchecked_retry = true,
    }
}
