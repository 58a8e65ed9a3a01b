//! Per-table counters of scans, changed rows and maintenance runs.

use std::collections::BTreeMap;

use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::{Datum, Oid};
use cairn_txn::Txn;

use crate::TableDesc;
pub use crate::proto::{Activity, ScanCount};

/// The [`ScanCount::index`] of sequential scans.
pub const SEQUENTIAL: Oid = 0;

/// A table and its current storage. TRUNCATE and table rewrites replace the storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableKey {
    /// OID of the table.
    pub table: Oid,
    /// OID of its primary index.
    pub storage: Oid,
}

impl TableKey {
    /// Returns the key of this version of a table.
    pub fn of(table: &TableDesc) -> TableKey {
        TableKey { table: table.id, storage: table.indexes.first().map_or(0, |primary| primary.id) }
    }
}

/// A kind of change to a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum RowChange {
    Insert,
    Update,
    Delete,
}

impl RowChange {
    /// Counts `rows` changes of this kind in `txn`.
    pub fn count(self, txn: &mut Txn, key: TableKey, rows: u64) {
        txn.writes
            .increment((self as u128) << 64 | u128::from(key.table) << 32 | u128::from(key.storage), rows);
    }
}

impl Activity {
    /// Returns what `txn` has changed, as if it committed at `now`. A table may appear repeatedly.
    pub fn of_transaction(txn: &Txn, now: u64) -> impl Iterator<Item = (TableKey, Activity)> {
        txn.writes.increments().map(move |(counter, rows)| {
            let key = TableKey { table: (counter >> 32) as Oid, storage: counter as Oid };
            let rows = rows as i64;
            let base = Activity { modified: rows, changed_at: now, ..Activity::default() };
            let delta =
                match [RowChange::Insert, RowChange::Update, RowChange::Delete][(counter >> 64) as usize] {
                    RowChange::Insert => Activity { inserted: rows, live: rows, ..base },
                    RowChange::Update => Activity { updated: rows, ..base },
                    RowChange::Delete => Activity { deleted: rows, live: -rows, ..base },
                };
            (key, delta)
        })
    }

    /// Returns the addition that resets a table's own counters at `now`, but not those of its
    /// indexes. It keeps `live` and `modified`, on which plans and automatic ANALYZE depend.
    pub fn table_reset(now: u64) -> Activity {
        Activity { reset_at: now, ..Activity::index_reset(SEQUENTIAL) }
    }

    /// Returns the addition that resets the counters of one index.
    pub fn index_reset(index: Oid) -> Activity {
        Activity {
            scans: vec![ScanCount { index, was_reset: true, ..ScanCount::default() }],
            ..Activity::default()
        }
    }

    /// Returns the value of a column of `pg_stat_all_tables`, or NULL if it is not tracked.
    pub fn column(&self, name: &str) -> Datum {
        // A reset only hides the times, because `last_autoanalyze` identifies the stored
        // statistics.
        let time = |micros: u64| match micros > self.reset_at {
            true => Datum::Timestamp(micros as i64 - EPOCH_UNIX_MICROS),
            false => Datum::Null,
        };
        let indexed = self.scans.iter().filter(|count| count.index != SEQUENTIAL);
        match name {
            "seq_scan" => Datum::Int8(self.scans_of(SEQUENTIAL).scans),
            "seq_tup_read" => Datum::Int8(self.scans_of(SEQUENTIAL).rows),
            "idx_scan" => Datum::Int8(indexed.map(|count| count.scans).sum()),
            "idx_tup_fetch" => Datum::Int8(indexed.map(|count| count.rows).sum()),
            "n_tup_ins" => Datum::Int8(self.inserted),
            "n_tup_upd" => Datum::Int8(self.updated),
            "n_tup_del" => Datum::Int8(self.deleted),
            "n_live_tup" => Datum::Int8(self.live.max(0)),
            "n_mod_since_analyze" => Datum::Int8(self.modified),
            "analyze_count" => Datum::Int8(self.analyze_count),
            "autoanalyze_count" => Datum::Int8(self.autoanalyze_count),
            "vacuum_count" => Datum::Int8(self.vacuum_count),
            "last_analyze" => time(self.last_analyze),
            "last_autoanalyze" => time(self.last_autoanalyze),
            "last_vacuum" => time(self.last_vacuum),
            // There is no heap: compaction removes old versions, and no row waits for a vacuum.
            "n_tup_hot_upd" | "n_tup_newpage_upd" | "n_dead_tup" | "autovacuum_count" => Datum::Int8(0),
            _ => Datum::Null,
        }
    }

    /// Returns the reads through an index, or through [`SEQUENTIAL`] scans.
    pub fn scans_of(&self, index: Oid) -> ScanCount {
        self.scans.iter().find(|count| count.index == index).copied().unwrap_or_default()
    }

    /// Resets the row count if it belongs to other storage.
    pub fn for_storage(self, storage: Oid) -> Activity {
        if self.storage == storage { self } else { Activity { storage, live: 0, counted_at: 0, ..self } }
    }

    fn add(&mut self, delta: &Activity) {
        if delta.counted_at > 0 {
            if delta.counted_at >= self.counted_at {
                (self.live, self.modified, self.counted_at) = (delta.live, delta.modified, delta.counted_at);
            }
        } else if delta.changed_at >= self.counted_at {
            // Otherwise the delta arrived late, and the scan has already seen these rows.
            self.live += delta.live;
            self.modified += delta.modified;
        }
        if delta.reset_at > 0 {
            (self.inserted, self.updated, self.deleted) = (0, 0, 0);
            (self.analyze_count, self.autoanalyze_count, self.vacuum_count) = (0, 0, 0);
            self.reset_at = self.reset_at.max(delta.reset_at);
        }
        self.inserted += delta.inserted;
        self.updated += delta.updated;
        self.deleted += delta.deleted;
        self.analyze_count += delta.analyze_count;
        self.vacuum_count += delta.vacuum_count;
        self.changed_at = self.changed_at.max(delta.changed_at);
        self.last_analyze = self.last_analyze.max(delta.last_analyze);
        self.last_vacuum = self.last_vacuum.max(delta.last_vacuum);
        for added in &delta.scans {
            match self.scans.iter_mut().find(|count| count.index == added.index) {
                Some(count) if added.was_reset => *count = *added,
                Some(count) => {
                    count.scans += added.scans;
                    count.rows += added.rows;
                }
                None => self.scans.push(*added),
            }
        }
    }
}

/// Additions to the counters of several tables.
#[derive(Debug, Default)]
pub struct ActivityDeltas(BTreeMap<TableKey, Activity>);

impl ActivityDeltas {
    /// Records `delta`. A delta whose `counted_at` is set replaces the row count.
    pub fn add(&mut self, key: TableKey, delta: &Activity) {
        self.0.entry(key).or_insert_with(|| Activity::default().for_storage(key.storage)).add(delta);
    }

    /// Returns `base` plus the deltas of `table`.
    pub fn added_to(&self, base: Activity, table: &TableDesc) -> Activity {
        let key = TableKey::of(table);
        let mut sum = base.for_storage(key.storage);
        for (_, delta) in self.0.range(TableKey { storage: 0, ..key }..=TableKey { storage: Oid::MAX, ..key })
        {
            sum.add(&delta.clone().for_storage(key.storage));
        }
        let exists = |id: Oid| id == SEQUENTIAL || table.indexes.iter().any(|index| index.id == id);
        sum.scans.retain(|count| exists(count.index));
        sum
    }

    /// Keeps only the deltas that `keep` accepts.
    pub fn retain(&mut self, keep: impl Fn(TableKey) -> bool) {
        self.0.retain(|key, _| keep(*key));
    }

    /// Returns the OIDs of the tables that have deltas, in ascending order.
    pub fn tables(&self) -> Vec<Oid> {
        let mut tables: Vec<Oid> = self.0.keys().map(|key| key.table).collect();
        tables.dedup();
        tables
    }
}
