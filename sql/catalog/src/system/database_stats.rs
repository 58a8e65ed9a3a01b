//! The counters behind `pg_stat_database`. Each node keeps its own, in memory.

use std::sync::atomic::{AtomicU64, Ordering};

/// A counter that several threads increase without a lock.
#[derive(Debug, Default)]
pub struct StatCounter(AtomicU64);

impl StatCounter {
    #[inline]
    pub fn add(&self, amount: u64) {
        if amount > 0 {
            self.0.fetch_add(amount, Ordering::Relaxed);
        }
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns the value and resets it to 0.
    pub fn take(&self) -> u64 {
        self.0.swap(0, Ordering::Relaxed)
    }
}

/// The activity of one database on one node. The fields are named after the view's columns.
#[derive(Debug, Default)]
pub struct DatabaseStats {
    pub xact_commit: StatCounter,
    pub xact_rollback: StatCounter,
    pub tup_returned: StatCounter,
    pub tup_fetched: StatCounter,
    pub tup_inserted: StatCounter,
    pub tup_updated: StatCounter,
    pub tup_deleted: StatCounter,
    pub temp_files: StatCounter,
    pub temp_bytes: StatCounter,
    pub deadlocks: StatCounter,
    /// Duration of the sessions that have ended.
    pub session_micros: StatCounter,
    pub active_micros: StatCounter,
    pub idle_in_transaction_micros: StatCounter,
    pub sessions: StatCounter,
    pub sessions_fatal: StatCounter,
    pub sessions_killed: StatCounter,
    /// When a counter of the database or of one of its relations was last reset, in microseconds
    /// since the Unix epoch; 0 if never.
    pub reset_at: AtomicU64,
}

impl DatabaseStats {
    /// Sets all counters to 0.
    pub fn reset(&self) {
        for counter in [
            &self.xact_commit,
            &self.xact_rollback,
            &self.tup_returned,
            &self.tup_fetched,
            &self.tup_inserted,
            &self.tup_updated,
            &self.tup_deleted,
            &self.temp_files,
            &self.temp_bytes,
            &self.deadlocks,
            &self.session_micros,
            &self.active_micros,
            &self.idle_in_transaction_micros,
            &self.sessions,
            &self.sessions_fatal,
            &self.sessions_killed,
        ] {
            counter.take();
        }
    }
}
