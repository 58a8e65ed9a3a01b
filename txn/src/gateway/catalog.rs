//! Catalog consistency across shards (invariant `catalog-freshness`): object locks and catalog
//! versions at every leaseholder.
//!
//! With one shard, the requests that a statement sends anyway confirm that its tables are not being
//! altered and that its plan is current ([`crate::leaseholder::catalog_version`]). This module
//! preserves that with several shards. Ordinary statements are frequent and contact one
//! leaseholder; schema changes are rare and contact each node.
//!
//! # Locks
//!
//! Reading and writing rows takes *weak* table locks, which do not conflict with each other. Any
//! leaseholder can grant them, so the transaction uses its last used participant. A *strong* lock
//! is one that conflicts with some weak lock. It is taken at the first shard, as is SHARE UPDATE
//! EXCLUSIVE, which lies between the two groups. The gateway then announces a strong lock to all
//! nodes, which stop granting conflicting weak locks (`leaseholder::strong_locks`). Finally it
//! takes the lock at those shards that still have conflicting holders, and so waits for them.
//!
//! A commit confirms each lock at the shard that granted it (invariant `validate-locks`,
//! [`crate::leaseholder::commit::two_phase`]). Deadlocks are detected as for any other lock
//! ([`super::deadlock`]).
//!
//! # Catalog versions
//!
//! A catalog commit is in flight at the first shard's leaseholder from the moment it is prepared.
//! *After that*, it **notifies** all other leaseholders. Each increments its own catalog version
//! and returns a timestamp, which becomes a lower bound for the commit. Only then do the
//! participants vote.
//!
//! The first shard answers a request for its catalog version only when no catalog commit is in
//! flight. The response **covers** the versions of other shards that the gateway had seen *before*
//! it sent the request: each notification counted in those came from a commit that was in flight or
//! finished, and the response includes such commits.
//!
//! Now suppose that a leaseholder reports a covered version after granting a lock or a snapshot. A
//! commit that the first shard's response does not include cannot have notified this leaseholder
//! yet. It has therefore not taken effect, and its timestamp will be above the snapshot. The plan
//! is as current as if the first shard had confirmed it.
//!
//! # Lease changes and new shards
//!
//! The catalog version of a new lease is not covered. The gateway therefore asks the first shard
//! once, which covers all notifications that earlier leaseholders received, and rereads the catalog
//! only if it has changed. No state is handed over and no timeout has to expire: a paused or
//! partitioned node has no valid lease, so it neither confirms locks nor issues snapshots.
//!
//! A shard can be split off at any time without the gateway's knowledge. The responses to a
//! notification therefore prove that they cover the whole key space (`all_nodes`). A shard created
//! after the notification starts with a new lease. A gateway that knows of only one shard sends no
//! notifications, and a leaseholder that knows better rejects its commit.
//!
//! # Costs
//!
//! A schema change contacts all leaseholders, and waits for a while before it does without some
//! ([`super::partial_changes`]). A transaction that upgrades a weak lock can deadlock with another
//! strong request that is waiting for it at another shard. A single lock table would have let the
//! upgrade go first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_raft::ShardId;
use cairn_raft::store::FIRST_SHARD;

use crate::leaseholder::catalog_version::CatalogVersion;
use crate::{CancelToken, Db, TxnError};

/// How long a leaseholder in the same region may take to confirm a version.
const NEARBY_TIMEOUT: Duration = Duration::from_millis(250);

/// A version that matches no leaseholder and no cached catalog.
const UNKNOWN: CatalogVersion = CatalogVersion { lease: u64::MAX, count: u64::MAX };

/// Catalog versions of other shards, and the first shard's version that covers them. All only
/// increase.
#[derive(Default)]
pub(crate) struct CoveredVersions {
    first_shard: CatalogVersion,
    other_shards: BTreeMap<ShardId, CatalogVersion>,
}

impl Db {
    /// Implements [`Db::fetch_catalog_version`], once partial changes have been acted on.
    pub(crate) async fn fetch_covering_version(self: &Arc<Db>) -> Result<CatalogVersion, TxnError> {
        let partial_changes = self.partial_changes.count();
        let reported: Vec<(ShardId, CatalogVersion)> = self
            .other_shards
            .read()
            .values()
            .map(|shard| (shard.id, shard.catalog_version(self.node)))
            .collect();
        let version = self.fetch_first_shard_version().await?;
        let mut covered = self.covered_versions.lock();
        if self.partial_changes.count() != partial_changes {
            // The response may precede a commit that has not notified the other shards.
            return Ok(version);
        }
        covered.first_shard = covered.first_shard.max(version);
        for (shard_id, reported) in reported {
            let known = covered.other_shards.entry(shard_id).or_default();
            *known = reported.max(*known);
        }
        Ok(version)
    }

    /// Returns whether a shard's leaseholder promptly confirms that no catalog commit has notified
    /// it since the first shard's version `cached`.
    pub async fn confirm_catalog_at(
        &self,
        id: ShardId,
        cached: CatalogVersion,
        cancel: &CancelToken,
    ) -> bool {
        let shard = self.shard(id);
        let expected = Some(self.expected_version_at(shard.id, cached));
        tokio::select! {
            biased;
            confirmed = shard.get_timestamp(self.node, Vec::new(), expected, cancel) => confirmed.is_ok(),
            () = self.store().env().runtime.sleep(NEARBY_TIMEOUT) => false,
        }
    }

    /// Returns the version that a shard must report for a plan built under the first shard's
    /// version `planned` to be current.
    #[inline]
    pub(crate) fn expected_version_at(&self, shard_id: ShardId, planned: CatalogVersion) -> CatalogVersion {
        if shard_id == FIRST_SHARD {
            return planned;
        }
        let covered = self.covered_versions.lock();
        covered
            .other_shards
            .get(&shard_id)
            .copied()
            .filter(|_| covered.first_shard <= planned)
            .unwrap_or(UNKNOWN)
    }

    /// The inverse of [`Db::expected_version_at`]: returns a version of the first shard that covers
    /// the version `reported` by a shard.
    pub(crate) fn covering_version(&self, shard_id: ShardId, reported: CatalogVersion) -> CatalogVersion {
        if shard_id == FIRST_SHARD {
            return reported;
        }
        let covered = self.covered_versions.lock();
        if reported <= covered.other_shards.get(&shard_id).copied().unwrap_or_default() {
            covered.first_shard
        } else {
            UNKNOWN
        }
    }
}
