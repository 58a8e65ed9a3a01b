//! Cluster settings of the nodes that tests start.

/// SERIALIZABLE exercises the most conflict handling, so tests request it.
pub const TEST_SETTINGS: &[&str] = &["default_transaction_isolation=serializable"];
