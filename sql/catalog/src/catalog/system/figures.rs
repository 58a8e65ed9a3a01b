//! The key and the counters of a statement in `pg_stat_statements`.

use crate::types::Oid;

/// What tells statements apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The database.
    pub database: Oid,
    /// Who ran it.
    pub role: Oid,
    /// Hash of its text.
    pub id: i64,
}

/// What the runs of a statement have taken: milliseconds and rows.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs)]
pub struct Taken {
    pub calls: i64,
    pub rows: i64,
    pub total: f64,
    pub least: f64,
    pub most: f64,
    pub mean: f64,
    /// Sum of the squares of differences from the mean (B. P. Welford, 1962).
    squares: f64,
}

impl Taken {
    /// Counts one execution.
    pub fn add(&mut self, millis: f64, rows: u64) {
        self.calls += 1;
        self.rows += rows as i64;
        self.total += millis;
        self.least = if self.calls == 1 { millis } else { self.least.min(millis) };
        self.most = self.most.max(millis);
        let before = self.mean;
        self.mean += (millis - before) / self.calls as f64;
        self.squares += (millis - before) * (millis - self.mean);
    }

    /// Standard deviation of the times.
    pub fn deviation(&self) -> f64 {
        if self.calls > 1 { (self.squares / self.calls as f64).sqrt() } else { 0.0 }
    }
}
