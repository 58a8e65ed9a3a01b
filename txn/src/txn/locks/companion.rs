//! The gateway's side of a commit that also releases the locks of another transaction, its
//! *companion*. The leaseholder's side is in `txn/src/leaseholder/serve/companion.rs`.

use cairn_raft::store::FIRST_SHARD;

use crate::Txn;
use crate::cluster_version::COMBINED_LOCK_REQUESTS;

/// The promise that a transaction's next commit releases the locks of its companion. It holds until
/// the transaction follows a move, or the first shard gets a new lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompanionRelease {
    moves: u32,
    lease: u64,
}

impl CompanionRelease {
    /// Tries to make the next commit of `txn` also release the locks of `companion`, which are all
    /// at the first shard. If this succeeds, the caller must end `companion` right after that
    /// commit.
    pub fn request(txn: &mut Txn, companion: &Txn) -> Option<CompanionRelease> {
        let is_supported = txn.db.cluster_version() >= COMBINED_LOCK_REQUESTS;
        let other = companion.participants.at_shard(FIRST_SHARD).filter(|_| is_supported)?;
        // A participant with locks takes part in every kind of commit.
        let own =
            txn.participants.iter_mut().find(|state| state.shard_id == FIRST_SHARD && state.has_locks())?;
        own.participant.set_companion(&other.participant).then(|| CompanionRelease::current(txn))
    }

    /// Returns whether a successful commit of `txn` has released the locks. The caller may then
    /// drop the companion, which takes no round trip.
    pub fn holds(self, txn: &Txn) -> bool {
        self == CompanionRelease::current(txn)
    }

    fn current(txn: &Txn) -> CompanionRelease {
        CompanionRelease { moves: txn.moves.count, lease: txn.db.first_shard.client.newest_lease() }
    }
}
