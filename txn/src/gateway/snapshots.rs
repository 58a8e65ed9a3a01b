//! Protects long-lived snapshots from garbage collection in all shards.
//!
//! A transaction pins its snapshot at the shards that it reads. However, a store checks reads
//! against the highest GC threshold of all its shards ([`cairn_kv::thresholds`]), and so does a
//! leaseholder that starts on it. A VACUUM in any shard could therefore invalidate the snapshot. To
//! prevent this, each node reports its oldest snapshot to every leaseholder before any of them may
//! collect past it. Short transactions end before that and cost nothing.

use std::sync::Weak;
use std::time::Duration;

use cairn_kv::{Timestamp, boxed};

use crate::Db;

/// The interval between checks, and the age at which a snapshot is reported to all shards.
const LONG_SNAPSHOT_AGE: Duration = Duration::from_millis(250);

/// Background task of a node that has seen several shards or has lost a lease.
/// Ends when the [`Db`] is dropped.
#[boxed]
pub async fn report_long_snapshots(db: Weak<Db>) {
    loop {
        let Some(runtime) = db.upgrade().map(|db| db.store().env().runtime.clone()) else { return };
        runtime.sleep(LONG_SNAPSHOT_AGE).await;
        let Some(db) = db.upgrade() else { return };
        let (shards, leaseholders) = (db.shards(), db.node_state.recent_leaseholders());
        let remote = shards.iter().map(|shard| &shard.client.snapshots);
        // With one shard, only the pins at former leaseholders are unknown to the current one.
        let local =
            leaseholders.iter().filter(|leaseholder| db.is_multi_shard() || leaseholder.has_lost_lease());
        let local = local.map(|leaseholder| &leaseholder.snapshots);
        // Check local registries first: a pin moves from local to remote when its transaction
        // becomes resumable, so this order cannot miss it.
        let oldest = local.chain(remote).filter_map(|live| live.oldest_own()).min();
        let before = db.store().hlc().reading().sub_micros(LONG_SNAPSHOT_AGE.as_micros() as u64);
        let oldest = oldest.filter(|oldest| *oldest <= before).unwrap_or(Timestamp::ZERO);
        for shard in &shards {
            shard.client.pin_long_snapshot(oldest);
        }
    }
}
