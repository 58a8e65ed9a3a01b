//! The cluster version: one replicated number that says which formats and requests nodes may use.
//!
//! A binary supports its own version and the previous one, so nodes can be upgraded one at a time.
//! Until the operator finalizes the upgrade, a new binary sends and stores only what the previous
//! one understands (invariant `gated-writes`). The server agrees on the version with the other
//! nodes and reports it here. Nodes learn of it at different times, so only senders and writers
//! check it: a receiver always accepts everything that its binary supports. See
//! `docs/contributing/adding-a-gate.md`.

use std::fmt;

pub type ClusterVersion = u32;

/// The version of the first release. A store that records a lower one, or none, is refused.
pub const FIRST_VERSION: ClusterVersion = 3;

/// The versions that this binary can run at. A new cluster starts at the newest.
pub const BINARY_VERSIONS: VersionRange = VersionRange { min: 3, max: 4 };

/// From this version on, every gateway records the new key of a row whose primary key it changes.
/// Before, a statement cannot tell such a row from a deleted one.
pub const ROW_FORWARDING: ClusterVersion = 4;

/// From this version on, a distributed table can have a primary key without its distribution
/// column, inverted indexes in its buckets and row ids that follow that column, and a schema can be
/// distributed.
pub const BUCKET_LAYOUTS: ClusterVersion = 4;

/// From this version on, a leaseholder reports in which of its buckets some spans are empty.
pub const EMPTY_PARTS: ClusterVersion = 4;

/// From this version on, tablespaces can be created and altered.
pub const TABLESPACES: ClusterVersion = 4;

/// From this version on, every restore follows the compaction of a backup archive. Before, it fails
/// if an object that it has listed is replaced.
pub const ARCHIVE_COMPACTION: ClusterVersion = 4;

/// From this version on, every node adds the members of a publication to its database's log scope.
pub const LOG_SCOPES: ClusterVersion = 4;

/// From this version on, every node passes on RPC frames for others.
pub const RELAYED_FRAMES: ClusterVersion = 4;

/// From this version on, nodes summarize their changes for incremental backups, and a segment of a
/// backup may lack its digest.
pub const CHANGE_SUMMARIES: ClusterVersion = 4;

/// From this version on, a key can have `WITHOUT OVERLAPS`, and a foreign key `PERIOD`.
pub const TEMPORAL_KEYS: ClusterVersion = 4;

/// From this version on, extension files can be installed, and an extension can run scripts and
/// have member objects.
pub const EXTENSION_SCRIPTS: ClusterVersion = 4;

/// From this version on, a stored definition can cast to and from `cstring`.
pub const CSTRING_CASTS: ClusterVersion = 4;

/// From this version on, a transaction that calls `setval` increments the version of every table
/// whose writers it blocks. Before, it may change any part of the catalog instead.
pub const SETVAL_MARKS_TABLES: ClusterVersion = 4;

/// From this version on, a gateway may ship statements, and a commit marker may hold a result.
pub const STATEMENT_SHIPPING: ClusterVersion = 4;

/// From this version on, a batch of scans can carry table locks, a leaseholder confirms its lease
/// before it answers a request for one lock, and a commit can release the locks of a companion.
pub const COMBINED_LOCK_REQUESTS: ClusterVersion = 4;

/// From this version on, a log entry can resolve an intent and also write the next version of its
/// key.
pub const FOLLOWED_LATCHES: ClusterVersion = 4;

/// From this version on, a participant waits for a proposed timestamp that is ahead of its clock.
pub const PROPOSALS_AHEAD: ClusterVersion = 4;

/// An inclusive range of cluster versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRange {
    pub min: ClusterVersion,
    pub max: ClusterVersion,
}

impl VersionRange {
    pub fn contains(self, version: ClusterVersion) -> bool {
        (self.min..=self.max).contains(&version)
    }

    pub fn overlaps(self, other: VersionRange) -> bool {
        self.min.max(other.min) <= self.max.min(other.max)
    }
}

impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            write!(f, "{}", self.min)
        } else {
            write!(f, "{} to {}", self.min, self.max)
        }
    }
}
