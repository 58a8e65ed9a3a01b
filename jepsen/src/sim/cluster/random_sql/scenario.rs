//! The parameters that a seed draws. Each seed enables only some features (swarm testing), so that
//! those interact often.

use cairn_kv::sim::SimRng;

/// The parameters of the workload in one run.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub seed: u64,
    /// Round-trip time of a healthy link.
    pub rtt_micros: u64,
    /// Longest pause between two statements.
    pub max_pause_micros: u64,
    pub concurrency: Concurrency,
    /// Keys and most values are below this.
    pub keys: u64,
    /// Number of shard splits with which a multi-shard run begins.
    pub initial_splits: usize,
    pub features: Vec<Feature>,
    /// About 1 in this many statement templates is used.
    pub template_ratio: u64,
    /// 1 in this many statements changes the schema, if that feature is enabled.
    pub schema_change_ratio: u64,
    /// 1 in this many statements is followed by an interruption, if that feature is enabled.
    pub interruption_ratio: u64,
    /// Maximum number of statements in a transaction.
    pub max_statements: u64,
    /// An enabled feature that gets most of the other statements.
    pub focus: Option<Feature>,
    /// Most statements use one table, so that they conflict.
    pub has_hot_table: bool,
    /// The `lock_timeout` on a fast network, or zero. Without one, all sessions often queue behind
    /// one delayed transaction, and the next faults meet no work.
    pub lock_timeout_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Concurrency {
    /// This many SERIALIZABLE sessions.
    Serializable(u64),
    /// One session, so every isolation level must match the replay.
    Single,
    /// This many sessions at any level. They have no serial order, so only constraints are checked.
    AnyLevel(u64),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Feature {
    ForeignKeys,
    Partitions,
    SchemaChanges,
    Triggers,
    Sequences,
    AdvisoryLocks,
    Savepoints,
    /// COPY, and statements that write a range of keys.
    BulkWrites,
    /// Text search through an inverted index, and values that are stored out of line.
    Documents,
    /// Cursors that stay open while the transaction runs other statements.
    Cursors,
    /// Concurrent index builds, VACUUM and ANALYZE, which must not change any result.
    Maintenance,
    /// Statements under a role with a row security policy, and changes to another role.
    Roles,
    /// A vector index.
    Vectors,
    /// A table whose rows expire.
    RowTtl,
    /// Some tables are distributed by hash.
    Distribution,
    /// Read-only transactions arrive at all nodes, however many are still waiting.
    Readers,
    /// One more session runs a short write between two statements of another, which waits for it.
    Interruptions,
    /// The main tables have an index on the column that most statements update. Its entries are
    /// written without locks, often in shards of their own.
    ValueIndexes,
    /// Each transaction that writes also inserts a receipt. Other seeds do without, because that
    /// rules out autocommit and most single-shard commits.
    Receipts,
}

impl Scenario {
    pub fn draw(seed: u64) -> Scenario {
        use Feature::{
            AdvisoryLocks, BulkWrites, Documents, ForeignKeys, Partitions, Receipts, Savepoints,
            SchemaChanges, Sequences, Triggers,
        };
        let rng = SimRng::stream(seed, "scenario");
        let rtt_micros = *rng.choose(if rng.one_in(8) {
            &[4_000, 10_000, 30_000, 70_000]
        } else {
            &[200, 200, 200, 1_000]
        });
        let concurrency = match rng.below(12) {
            0 => Concurrency::Single,
            1..4 => Concurrency::AnyLevel(rng.between(3, 6)),
            _ => Concurrency::Serializable(rng.between(3, 8)),
        };
        let all = [
            ForeignKeys,
            Partitions,
            SchemaChanges,
            Triggers,
            Sequences,
            AdvisoryLocks,
            Savepoints,
            BulkWrites,
        ];
        let focus =
            *rng.choose(&[None, Some(ForeignKeys), Some(BulkWrites), Some(BulkWrites), Some(SchemaChanges)]);
        let is_enabled = |feature: &Feature| match focus {
            Some(focus) if *feature != Savepoints => *feature == focus || rng.one_in(4),
            _ => !rng.one_in(3),
        };
        let mut features: Vec<Feature> = all.into_iter().filter(is_enabled).collect();
        if concurrency != Concurrency::Single && rng.one_in(2) {
            features.push(Feature::Readers);
        }
        if matches!(concurrency, Concurrency::Serializable(_)) && rng.one_in(3) {
            features.push(Receipts);
        }
        if SimRng::stream(seed, "documents").one_in(3) {
            features.push(Documents);
        }
        let rare = [
            Feature::Cursors,
            Feature::Maintenance,
            Feature::Roles,
            Feature::Vectors,
            Feature::RowTtl,
            Feature::Distribution,
        ];
        let rare_rng = SimRng::stream(seed, "rare features");
        features.extend(rare.into_iter().filter(|_| rare_rng.one_in(if focus.is_some() { 10 } else { 3 })));
        Scenario {
            seed,
            focus,
            has_hot_table: !rng.one_in(3),
            lock_timeout_ms: *rng.choose(&[0, 20, 20, 60, 60, 300]),
            rtt_micros,
            max_pause_micros: *rng.choose(&[3_000, 3_000, 12_000]) + 4 * rtt_micros,
            concurrency,
            keys: *rng.choose(&[4, 8, 8, 20, 50]),
            initial_splits: *rng.choose(&[0, 1, 3, 3]),
            features,
            interruption_ratio: 6,
            max_statements: *rng.choose(&[2, 4, 4, 8]),
            template_ratio: *rng.choose(&[1, 3, 5]),
            schema_change_ratio: if focus == Some(SchemaChanges) { 4 } else { *rng.choose(&[10, 30]) },
        }
    }

    /// Draws the features that only the general search has.
    pub fn add_search_features(&mut self) {
        let rng = SimRng::stream(self.seed, "features of the search");
        if let Concurrency::Serializable(sessions) | Concurrency::AnyLevel(sessions) = &mut self.concurrency
            && rng.one_in(2)
        {
            // With many sessions, most would only wait for locks. With one, nothing but the
            // interruptions disturbs a sequence of statements.
            *sessions = (*sessions).min(*rng.choose(&[1, 2, 4, 4])) + 1;
            self.interruption_ratio = *rng.choose(&[2, 6]);
            self.features.push(Feature::Interruptions);
        }
        if !self.has(Feature::Distribution) && rng.one_in(2) {
            self.features.push(Feature::ValueIndexes);
        }
    }

    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Returns the number of concurrent sessions.
    pub fn sessions(&self) -> u64 {
        match self.concurrency {
            Concurrency::Serializable(count) | Concurrency::AnyLevel(count) => count,
            Concurrency::Single => 1,
        }
    }

    /// Returns the factor by which faults must be rarer than on a fast network, so that
    /// transactions still commit between them.
    pub fn slowdown(&self) -> u64 {
        1 + self.rtt_micros / 10_000
    }
}
