//! The key and the counters of a statement in `pg_stat_statements`.

use cairn_sql_types::Oid;

/// Identifies a statistics entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StatementKey {
    pub database: Oid,
    /// The role that ran the statement.
    pub role: Oid,
    /// Hash of the normalized text.
    pub id: i64,
}

/// Totals over the executions of a statement. Times are in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs)]
pub struct StatementCounters {
    pub calls: i64,
    /// Calls that accessed rows outside the shard that their transaction accessed first.
    pub cross_shard_calls: i64,
    /// Calls that ran at another node.
    pub shipped_calls: i64,
    /// Requests between nodes, without those of a separate commit.
    pub remote_requests: i64,
    /// Why the last call with a remote leaseholder that was not shipped ran at its gateway.
    pub not_shipped: Option<&'static str>,
    pub rows: i64,
    pub total: f64,
    pub min: f64,
    pub max: f64,
    pub mean: f64,
    /// Sum of squared differences from the mean (Welford's algorithm, 1962).
    squares: f64,
}

impl StatementCounters {
    /// Counts one execution.
    pub fn add(&mut self, millis: f64, rows: u64, is_cross_shard: bool) {
        self.calls += 1;
        self.cross_shard_calls += i64::from(is_cross_shard);
        self.rows += rows as i64;
        self.total += millis;
        self.min = if self.calls == 1 { millis } else { self.min.min(millis) };
        self.max = self.max.max(millis);
        let before = self.mean;
        self.mean += (millis - before) / self.calls as f64;
        self.squares += (millis - before) * (millis - self.mean);
    }

    /// Returns the standard deviation of the execution times.
    pub fn stddev(&self) -> f64 {
        if self.calls > 1 { (self.squares / self.calls as f64).sqrt() } else { 0.0 }
    }
}
