//! Refuses features that the other nodes of a partly upgraded cluster would not understand.

use cairn_sql_types::SqlError;
use cairn_txn::Db;
pub use cairn_txn::cluster_version::Gate;

/// Fails with 0A000, naming `feature`, unless `gate` is open.
pub fn require(db: &Db, gate: Gate, feature: &str) -> Result<(), SqlError> {
    if db.is_active(gate) {
        return Ok(());
    }
    let error = SqlError::unsupported(format!("{feature} at cluster version {}", db.cluster_version()));
    Err(error.hint(format!("Finalize the upgrade to version {}.", gate.version())))
}
