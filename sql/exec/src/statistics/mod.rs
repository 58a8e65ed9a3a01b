//! Table activity counters and automatic ANALYZE.
//!
//! A transaction counts the rows that it changes and reports them to its node when it commits.
//! Each node's [`worker`] periodically adds these counts to a system table and reloads that table.
//! The worker on the catalog's leaseholder also analyzes the tables that have changed enough.
//!
//! Manual ANALYZE is transactional and stores its result in the table descriptor. Automatic ANALYZE
//! must not: a new descriptor version takes locks, makes every node read it again, and can
//! fail open transactions. Its results have a system table of their own, and the planner uses
//! whichever result is newer.

mod block_sample;
mod column_group;
mod expression_index;
pub mod sample;
pub(crate) mod scans;
mod store;
pub mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_sql_catalog::activity::{Activity, ActivityDeltas};
use cairn_sql_catalog::system::database_stats::DatabaseStats;
use cairn_sql_catalog::{TableDesc, TableStats};
use cairn_sql_types::Oid;
use parking_lot::{Mutex, RwLock};

use scans::ScanRegistry;
use store::AutoStats;

/// A node's cache of the two system tables, and the activity that it has not stored yet.
#[derive(Default)]
pub struct StatisticsCache {
    /// Locked before `stored` if both are needed.
    pub pending: Mutex<ActivityDeltas>,
    stored: Mutex<BTreeMap<Oid, Activity>>,
    automatic: RwLock<BTreeMap<Oid, AutoStats>>,
    generation: AtomicU64,
    scans: Mutex<ScanRegistry>,
    databases: Mutex<BTreeMap<Oid, Arc<DatabaseStats>>>,
}

impl StatisticsCache {
    /// Returns a table's counters. They include every commit on this node; commits on other nodes
    /// appear after about twice `autovacuum_naptime`.
    pub fn activity(&self, table: &TableDesc) -> Activity {
        let pending = self.pending.lock();
        let stored = self.stored.lock().get(&table.id).cloned().unwrap_or_default();
        pending.added_to(stored, table)
    }

    /// Returns this node's counters for a database.
    pub fn database(&self, database: Oid) -> Arc<DatabaseStats> {
        self.databases.lock().entry(database).or_default().clone()
    }

    /// Returns the newer of a table's manual and automatic statistics.
    pub fn newest(&self, table: &TableDesc) -> Option<Arc<TableStats>> {
        let all = self.automatic.read();
        let automatic = all.get(&table.id).filter(|found| found.describes(table)).map(|found| &found.stats);
        // On a tie the last one wins: VACUUM updates the row count in a copy in the descriptor.
        automatic.into_iter().chain(&table.stats).max_by_key(|stats| stats.collected_at).cloned()
    }

    /// Returns a number that increases whenever new automatic statistics arrive.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    fn install(&self, table: Oid, stats: AutoStats) {
        self.automatic.write().insert(table, stats);
        self.generation.fetch_add(1, Ordering::Release);
    }
}
