//! Cluster settings of the nodes that tests start.

/// SERIALIZABLE exercises the most conflict handling, so tests request it. The statistics worker is
/// idle, because it would change plans and write to the store at unpredictable times.
pub const TEST_SETTINGS: &[&str] =
    &["default_transaction_isolation=serializable", "autovacuum=off", "autovacuum_naptime=1d"];
