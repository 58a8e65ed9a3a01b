//! Counts scans, and the rows that they read, for `pg_stat_all_tables` and `pg_stat_database`.
//!
//! A plan looks up the counters of its access path once and then adds to them without a lock. The
//! statistics worker and the views move these counts into the node's pending deltas.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::activity::{Activity, SEQUENTIAL, ScanCount, TableKey};
use cairn_sql_catalog::system::database_stats::{DatabaseStats, StatCounter};
use cairn_sql_planner::plan::access::AccessPlan;
use cairn_sql_types::Oid;

use super::StatisticsCache;
use crate::ExecEnv;

/// The counters in use on a node, by table and index.
pub(super) type ScanRegistry = BTreeMap<(TableKey, Oid), Arc<UncollectedScans>>;

/// The reads through one access path since [`StatisticsCache::collect_scans`] last ran.
#[derive(Default)]
pub(super) struct UncollectedScans {
    scans: StatCounter,
    rows: StatCounter,
    database: Arc<DatabaseStats>,
}

/// A plan's handle to the counters of one access path.
#[derive(Clone)]
pub(crate) struct ScanCounter {
    key: (TableKey, Oid),
    schema: Oid,
    counts: OnceLock<Arc<UncollectedScans>>,
}

impl ScanCounter {
    pub fn new(table: &TableDesc, access: &AccessPlan) -> ScanCounter {
        let index = if access.is_sequential() { SEQUENTIAL } else { table.indexes[access.index].id };
        // The counters of a temporary table are never registered, so nothing collects them.
        let counts = match table.is_temporary() {
            true => OnceLock::from(Arc::new(UncollectedScans::default())),
            false => OnceLock::new(),
        };
        ScanCounter { key: (TableKey::of(table), index), schema: table.schema, counts }
    }

    /// Creates a counter that belongs to no table. Its clones share its counts.
    pub fn detached() -> ScanCounter {
        ScanCounter {
            key: (TableKey { table: 0, storage: 0 }, SEQUENTIAL),
            schema: 0,
            counts: OnceLock::from(Arc::<UncollectedScans>::default()),
        }
    }

    /// Returns the rows that have been counted and not yet collected.
    pub fn rows(&self) -> u64 {
        self.counts.get().map_or(0, |counts| counts.rows.get())
    }

    /// Counts scans that have started and rows that were read.
    #[inline]
    pub fn add(&self, node: &ExecEnv, scans: usize, rows: usize) {
        let counts = self.counts.get_or_init(|| self.register(node));
        counts.scans.add(scans as u64);
        counts.rows.add(rows as u64);
    }

    fn register(&self, node: &ExecEnv) -> Arc<UncollectedScans> {
        let new = || {
            // The parent of a schema is its database.
            let database =
                node.catalog().get(self.schema).map(|schema| node.statistics.database(schema.schema));
            Arc::new(UncollectedScans {
                database: database.unwrap_or_default(),
                ..UncollectedScans::default()
            })
        };
        node.statistics.scans.lock().entry(self.key).or_insert_with(new).clone()
    }
}

impl StatisticsCache {
    /// Adds the scans since the last call to the counters of their tables and databases.
    pub fn collect_scans(&self) {
        let mut collected = Vec::new();
        self.scans.lock().retain(|(table, index), counts| {
            // Check this first: a plan may add to the counters just before it is dropped.
            let is_in_use = Arc::strong_count(counts) > 1;
            let (scans, rows) = (counts.scans.take(), counts.rows.take());
            counts.database.tup_returned.add(rows);
            counts.database.tup_fetched.add(if *index == SEQUENTIAL { 0 } else { rows });
            if scans > 0 || rows > 0 {
                let (scans, rows) = (scans as i64, rows as i64);
                collected.push((*table, ScanCount { index: *index, scans, rows, was_reset: false }));
            }
            is_in_use
        });
        let mut pending = self.pending.lock();
        for (table, count) in collected {
            pending.add(table, &Activity { scans: vec![count], ..Activity::default() });
        }
    }
}
