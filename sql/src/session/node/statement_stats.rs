//! Statement statistics for `pg_stat_statements`: calls, execution time and rows.
//!
//! Statements that differ only in their constants share an entry. Each node keeps its own
//! statistics in memory. A plan caches its entry (see
//! [`Compiled`]), so recording an execution costs
//! two clock reads and an uncontended lock.

use std::collections::BTreeMap;
use std::hash::Hasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_sql_catalog::system::statement_stats::{StatementCounters, StatementKey};
use cairn_sql_parser::parse::{normalize_query, strip_type_suffix};
use cairn_sql_types::Oid;
use cairn_sql_types::order::StableHasher;
use parking_lot::Mutex;

use crate::session::Session;
use crate::session::prepared::plan_cache::Compiled;
use crate::session::shipping::ShippingReport;

/// Maximum number of entries. When it is reached, the least-called 5% are evicted.
const MAX_STATEMENTS: usize = 5000;

/// Statement texts are truncated to this length.
const MAX_TEXT_BYTES: usize = 4096;

/// The statement statistics of a node.
#[derive(Default)]
pub struct StatementStats(Mutex<StatementTable>);

#[derive(Default)]
struct StatementTable {
    statements: BTreeMap<StatementKey, Arc<StatementStatsEntry>>,
    /// Number of eviction rounds.
    evictions: i64,
    /// Time of the last reset in microseconds since the Unix epoch, or 0 if there was none since
    /// startup.
    reset_at: u64,
}

/// The statistics entry of one normalized statement.
#[derive(Debug)]
pub struct StatementStatsEntry {
    pub key: StatementKey,
    /// The normalized text, without constants.
    pub text: Box<str>,
    counters: Mutex<StatementCounters>,
    /// Whether the entry is in [`StatementTable::statements`]; false after eviction.
    is_listed: AtomicBool,
}

impl StatementTable {
    /// Inserts `entry` unless its key is already present, evicting others if needed. Returns the
    /// entry stored under the key.
    fn get_or_insert(&mut self, entry: Arc<StatementStatsEntry>) -> Arc<StatementStatsEntry> {
        if let Some(existing) = self.statements.get(&entry.key) {
            return existing.clone();
        }
        if self.statements.len() >= MAX_STATEMENTS {
            let calls = self.statements.iter().map(|(key, existing)| (existing.counters.lock().calls, *key));
            let mut calls: Vec<(i64, StatementKey)> = calls.collect();
            calls.select_nth_unstable(MAX_STATEMENTS / 20);
            for (_, key) in &calls[..MAX_STATEMENTS / 20] {
                let evicted = self.statements.remove(key);
                evicted.iter().for_each(|evicted| evicted.is_listed.store(false, Ordering::Relaxed));
            }
            self.evictions += 1;
        }
        entry.is_listed.store(true, Ordering::Relaxed);
        self.statements.insert(entry.key, entry.clone());
        entry
    }
}

impl StatementStats {
    /// Returns the entry for a normalized statement text, creating it if needed.
    fn entry_for(&self, database: Oid, role: Oid, normalized: &str) -> Arc<StatementStatsEntry> {
        let mut hasher = StableHasher::default();
        hasher.write(normalized.as_bytes());
        let key = StatementKey { database, role, id: hasher.finish().cast_signed() };
        let mut all = self.0.lock();
        if let Some(existing) = all.statements.get(&key) {
            return existing.clone();
        }
        let text = normalized[..normalized.floor_char_boundary(MAX_TEXT_BYTES)].into();
        all.get_or_insert(Arc::new(StatementStatsEntry {
            key,
            text,
            counters: Mutex::default(),
            is_listed: AtomicBool::new(false),
        }))
    }

    fn record(
        &self,
        entry: &Arc<StatementStatsEntry>,
        millis: f64,
        rows: u64,
        is_cross_shard: bool,
        report: ShippingReport,
    ) {
        let add = |counters: &mut StatementCounters| {
            counters.add(millis, rows, is_cross_shard || report.is_cross_shard);
            counters.shipped_calls += i64::from(report.is_shipped);
            counters.remote_requests += report.remote_requests.cast_signed();
            counters.not_shipped =
                report.not_shipped.map(|reason| reason.describe()).or(counters.not_shipped);
        };
        if entry.is_listed.load(Ordering::Relaxed) {
            return add(&mut entry.counters.lock());
        }
        // The entry was evicted; insert it again.
        let listed = self.0.lock().get_or_insert(entry.clone());
        add(&mut listed.counters.lock());
    }

    /// Returns the entries with at least one call, and their counters.
    pub fn snapshot(&self) -> Vec<(Arc<StatementStatsEntry>, StatementCounters)> {
        let all = self.0.lock();
        let counters = all.statements.values().map(|entry| (entry.clone(), *entry.counters.lock()));
        counters.filter(|(_, counters)| counters.calls > 0).collect()
    }

    /// Returns the number of eviction rounds and the time of the last reset.
    pub fn info(&self) -> (i64, u64) {
        let all = self.0.lock();
        (all.evictions, all.reset_at)
    }

    /// Resets the counters of the entries that match `filter`. For a full reset, pass the current
    /// time as `now`.
    pub fn reset(&self, filter: impl Fn(&StatementKey) -> bool, now: Option<u64>) {
        let mut all = self.0.lock();
        let matching = all.statements.values().filter(|entry| filter(&entry.key));
        matching.for_each(|entry| *entry.counters.lock() = StatementCounters::default());
        if let Some(now) = now {
            (all.evictions, all.reset_at) = (0, now);
        }
    }
}

impl Session {
    /// Records an execution of a query that started at monotonic time `started`. Statements inside
    /// routines are not tracked.
    pub(crate) fn record_query_stats(
        &mut self,
        compiled: &Compiled,
        text: &str,
        started: u64,
        rows: u64,
        is_cross_shard: bool,
    ) {
        if self.routines.is_nested() || self.is_worker() {
            return;
        }
        let millis = (self.monotonic_nanos() - started) as f64 / 1e6;
        let entry = match compiled.stats_entry.get() {
            Some(entry) => entry,
            None => {
                let (database, role) = self.stats_owner();
                let normalized = normalize_query(strip_type_suffix(text));
                compiled
                    .stats_entry
                    .get_or_init(|| self.node.statement_stats.entry_for(database, role, &normalized))
            }
        };
        self.node.statement_stats.record(entry, millis, rows, is_cross_shard, self.shipping_report());
    }

    /// Records an execution of a utility statement. Its text is not normalized.
    pub(crate) fn record_utility_stats(&mut self, text: &str, started: u64, rows: u64, is_cross_shard: bool) {
        if self.routines.is_nested() || self.is_worker() {
            return;
        }
        let millis = (self.monotonic_nanos() - started) as f64 / 1e6;
        let (database, role) = self.stats_owner();
        let text = text.trim().trim_end_matches(';').trim_end();
        let entry = self.node.statement_stats.entry_for(database, role, &crate::redact::statement(text));
        self.node.statement_stats.record(&entry, millis, rows, is_cross_shard, self.shipping_report());
    }

    /// Returns [`cairn_txn::Participants::cross_shard_accesses`], or 0 outside a transaction. A
    /// statement crosses shards if this grows while it runs.
    pub(crate) fn cross_shard_accesses(&self) -> u64 {
        self.txn.as_ref().map_or(0, |open| open.txn.participants.cross_shard_accesses())
    }

    fn stats_owner(&mut self) -> (Oid, Oid) {
        (self.database.id, self.derived().view.acting.current.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_accumulate() {
        let stats = StatementStats::default();
        let entry = stats.entry_for(5, 10, "SELECT $1");
        for millis in [2.0, 4.0, 4.0, 4.0, 5.0, 5.0, 7.0, 9.0] {
            stats.record(&entry, millis, 1, millis > 6.0, ShippingReport::default());
        }
        assert!(Arc::ptr_eq(&entry, &stats.entry_for(5, 10, "SELECT $1")));
        assert!(!Arc::ptr_eq(&entry, &stats.entry_for(5, 11, "SELECT $1")));
        let [(_, counters)] = stats.snapshot()[..] else { panic!("expected exactly one executed statement") };
        assert_eq!((counters.calls, counters.rows, counters.total), (8, 8, 40.0));
        assert_eq!(counters.cross_shard_calls, 2);
        assert_eq!((counters.min, counters.max, counters.mean, counters.stddev()), (2.0, 9.0, 5.0, 2.0));
        stats.reset(|key| key.role == 10, None);
        assert!(stats.snapshot().is_empty());
    }

    #[test]
    fn rarely_called_statements_are_evicted() {
        let stats = StatementStats::default();
        let often = stats.entry_for(5, 10, "often");
        (0..3).for_each(|_| stats.record(&often, 1.0, 0, false, ShippingReport::default()));
        let seldom = stats.entry_for(5, 10, "seldom");
        stats.record(&seldom, 1.0, 0, false, ShippingReport::default());
        for n in 0..MAX_STATEMENTS {
            let entry = stats.entry_for(5, 10, &n.to_string());
            (0..2).for_each(|_| stats.record(&entry, 1.0, 0, false, ShippingReport::default()));
        }
        let has = |text: &str| stats.snapshot().iter().any(|(entry, _)| &*entry.text == text);
        assert!(has("often") && !has("seldom") && stats.info().0 > 0);
        stats.record(&seldom, 1.0, 0, false, ShippingReport::default());
        assert!(has("seldom"));
    }
}
