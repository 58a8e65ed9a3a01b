//! Randomized test that foreign keys hold under concurrent sessions at any mix of isolation levels.
//!
//! Clients insert, update and delete parent and child rows. The runs vary the index on the foreign
//! key, single-row and multi-row statements, deferred checks and savepoints. No snapshot may ever
//! contain an orphan.
//!
//! An injected bug shows that the test can find orphans: it reads a referenced key like any other
//! key, at the snapshot, without a lock and without validation at commit.
//!
//! Set `CAIRN_SEEDS=2000` to run more seeds, and `CAIRN_FIRST_SEED` to start at another seed.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::nodes::{self, with_nodes};
use crate::sink::BigintSink;
use crate::world::{SeededRng, TestRuntime, World};
use cairn_kv::env::{Rng, Runtime};
use cairn_sql::session::{Session, SqlNode};
use cairn_sql::{Result, SqlState};
use cairn_txn::{DbConfig, TestingKnobs};

const CLIENTS: u64 = 5;
const TRANSACTIONS: u64 = 12;
const PARENTS: u64 = 5;
const CHILDREN: u64 = 12;

const ORPHANS: &str = "SELECT c.id FROM c LEFT JOIN p ON c.p = p.id WHERE c.p IS NOT NULL AND p.id IS NULL \
     UNION ALL SELECT c.id FROM c LEFT JOIN p ON c.u = p.u WHERE c.u IS NOT NULL AND p.id IS NULL";

struct Client {
    session: Session,
    rng: SeededRng,
    runtime: TestRuntime,
    committed: Arc<AtomicU64>,
    orphans: Arc<AtomicU64>,
}

impl Client {
    async fn sql(&mut self, text: &str) -> Result<BigintSink> {
        for _ in 0..self.rng.below(4) {
            self.runtime.yield_now().await;
        }
        let mut rows = BigintSink::default();
        self.session.simple_query(text, &mut rows).await?;
        Ok(rows)
    }

    async fn run(mut self) {
        for _ in 0..TRANSACTIONS {
            if let Err(error) = self.run_transaction().await {
                let expected = [
                    SqlState::SERIALIZATION_FAILURE,
                    SqlState::DEADLOCK,
                    SqlState::UNIQUE_VIOLATION,
                    SqlState::FOREIGN_KEY_VIOLATION,
                ];
                assert!(expected.contains(&error.state()), "{error:?}");
                self.sql("ROLLBACK").await.expect("rolls back");
            } else {
                self.committed.fetch_add(1, Ordering::SeqCst);
            }
            let orphans = self.sql(ORPHANS).await.expect("reads").rows;
            self.orphans.fetch_add(orphans.len() as u64, Ordering::SeqCst);
        }
        self.session.close().await;
    }

    async fn run_transaction(&mut self) -> Result<()> {
        let level = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"][self.rng.below(3) as usize];
        self.sql(&format!("BEGIN ISOLATION LEVEL {level}")).await?;
        if self.rng.below(3) == 0 {
            // Take the snapshot early, so that it is stale when the transaction reaches the two
            // tables.
            self.sql("SELECT id FROM other WHERE id = 1").await?;
        }
        for _ in 0..1 + self.rng.below(3) {
            let uses_savepoint = self.rng.below(5) == 0;
            if uses_savepoint {
                self.sql("SAVEPOINT s").await?;
            }
            let statement = self.random_statement();
            let outcome = self.sql(&statement).await;
            match outcome {
                Err(error) if uses_savepoint && error.state() == SqlState::FOREIGN_KEY_VIOLATION => {
                    self.sql("ROLLBACK TO s").await?;
                }
                outcome => {
                    outcome?;
                }
            }
            if uses_savepoint && self.rng.below(2) == 0 {
                self.sql("ROLLBACK TO s").await?;
            }
        }
        self.sql("COMMIT").await?;
        Ok(())
    }

    fn random_statement(&mut self) -> String {
        let (parent, other) = (self.rng.below(PARENTS), self.rng.below(PARENTS));
        let child = self.rng.below(CHILDREN);
        let key_or_null = |number: u64, rng: &SeededRng| match rng.below(4) {
            0 => "NULL".to_owned(),
            _ => number.to_string(),
        };
        let (p, u) = (key_or_null(parent, &self.rng), key_or_null(other, &self.rng));
        match self.rng.below(12) {
            0 | 1 => format!("INSERT INTO p VALUES ({parent}, {parent}, 0) ON CONFLICT DO NOTHING"),
            2 | 3 => format!("DELETE FROM p WHERE id = {parent}"),
            4 => format!("DELETE FROM p WHERE id IN ({parent}, {other})"),
            5 => format!("UPDATE p SET u = {other} WHERE id = {parent}"),
            6 => format!("UPDATE p SET v = v + 1 WHERE id = {parent}"),
            7 => format!("UPDATE c SET p = {p}, u = {u} WHERE id = {child}"),
            8 => format!("DELETE FROM c WHERE id = {child}"),
            9 => format!(
                "INSERT INTO c SELECT {child} + 20 * g, {p}, {u} FROM generate_series(1, 3) g ON CONFLICT DO NOTHING"
            ),
            _ => format!(
                "INSERT INTO c VALUES ({child}, {p}, {u}) ON CONFLICT (id) DO UPDATE SET p = excluded.p, u = excluded.u"
            ),
        }
    }
}

/// Runs one seed. Returns the number of committed transactions and the number of orphans seen.
fn run(seed: u64, faults: TestingKnobs) -> (u64, u64) {
    let world = World::new(seed);
    let rng = SeededRng::new(seed ^ 0x0f0);
    let max_buffer_bytes = [300, DbConfig::default().max_buffer_bytes][rng.below(2) as usize];
    let db = world.open(DbConfig { max_buffer_bytes, faults, ..DbConfig::default() });
    let (committed, orphans) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let executor = Arc::clone(&world.executor);
    let counts = (Arc::clone(&committed), Arc::clone(&orphans));
    let main_db = Arc::clone(&db);
    world.executor.run(async move {
        let node = SqlNode::open(main_db).await.expect("opens");
        let action = ["", "ON DELETE CASCADE", "ON DELETE SET NULL ON UPDATE CASCADE", "ON UPDATE CASCADE"];
        let action = |rng: &SeededRng| action[rng.below(4) as usize];
        let timing = ["", "DEFERRABLE INITIALLY DEFERRED"][rng.below(2) as usize];
        let tables = [
            "CREATE TABLE other (id bigint PRIMARY KEY)".to_owned(),
            "CREATE TABLE p (id bigint PRIMARY KEY, u bigint UNIQUE, v bigint)".to_owned(),
            format!(
                "CREATE TABLE c (id bigint PRIMARY KEY, p bigint REFERENCES p {} {timing}, u bigint REFERENCES p (u) {})",
                action(&rng),
                action(&rng)
            ),
            "INSERT INTO p SELECT g, g, 0 FROM generate_series(0, 2) g".to_owned(),
        ];
        let client = |id: u32| {
            Client {
                session: crate::nodes::session(&node, id),
                rng: SeededRng::new(rng.next_u64()),
                runtime: TestRuntime(Arc::clone(&executor)),
                committed: Arc::clone(&counts.0),
                orphans: Arc::clone(&counts.1),
            }
        };
        let mut first = client(1);
        for statement in &tables {
            first.sql(statement).await.expect("a schema");
        }
        if rng.below(2) == 0 {
            first.sql("CREATE INDEX c_p ON c (p)").await.expect("an index");
        }
        let mut waiting = Vec::new();
        for id in 0..CLIENTS {
            let client = client(10 + id as u32);
            let (sender, done) = tokio::sync::oneshot::channel();
            let task = async move {
                client.run().await;
                let _ = sender.send(());
            };
            TestRuntime(Arc::clone(&executor)).spawn("client", Box::pin(task));
            waiting.push(done);
        }
        for done in waiting {
            done.await.expect("client finishes");
        }
        let remaining = first.sql(ORPHANS).await.expect("reads").rows;
        first.orphans.fetch_add(remaining.len() as u64, Ordering::SeqCst);
        first.session.close().await;
    });
    assert_eq!(db.describe_locks(), "", "locks were leaked");
    (committed.load(Ordering::SeqCst), orphans.load(Ordering::SeqCst))
}

#[test]
#[ignore = "long"]
fn concurrent_transactions_leave_no_orphans() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse().expect("a number"));
    let first: u64 = number("CAIRN_FIRST_SEED").unwrap_or(0);
    let seeds: u64 = number("CAIRN_SEEDS").unwrap_or(100);
    let mut total = 0;
    for seed in first..first + seeds {
        let Ok((committed, orphans)) = catch_unwind(AssertUnwindSafe(|| run(seed, TestingKnobs::default())))
        else {
            panic!("seed {seed} panicked")
        };
        assert_eq!(orphans, 0, "seed {seed} has orphans");
        total += committed;
    }
    println!("{total} transactions of {seeds} seeds");
    assert!(total > seeds * 15, "only {total} committed");
}

#[test]
#[ignore = "long"]
fn detects_unlocked_foreign_key_checks() {
    let faults = TestingKnobs { unlocked_references: true, ..TestingKnobs::default() };
    let found = (0..300).filter(|seed| run(*seed, faults).1 > 0).take(10).count();
    assert!(found >= 10, "orphans in {found} seeds");
}

#[test]
fn rollback_to_savepoint_releases_existence_locks() {
    for gateway in 0..2 {
        with_nodes(1, async move |_, nodes| {
            let (mut client, mut other) =
                (nodes::Client::new(&nodes[gateway], 1), nodes::Client::new(&nodes[0], 2));
            let schema = "CREATE TABLE p (id int PRIMARY KEY); CREATE TABLE c (id int REFERENCES p)
                INSERT INTO p SELECT generate_series(1, 8); SET lock_timeout = 10
                BEGIN; DELETE FROM p WHERE id = 8";
            other.script(schema).await;
            let undone = "BEGIN ISOLATION LEVEL READ COMMITTED; SET lock_timeout = 10
                INSERT INTO c VALUES (1); SAVEPOINT s
                INSERT INTO c VALUES (2), (3); DELETE FROM p WHERE id = 4; ROLLBACK TO s
                INSERT INTO c VALUES (1); SELECT FROM p WHERE id IN (1, 5) FOR UPDATE; ROLLBACK TO s
                SELECT FROM p WHERE id = 6 FOR KEY SHARE
                INSERT INTO c VALUES (7), (8) => 55P03
                ROLLBACK TO s; INSERT INTO c VALUES (3)";
            client.script(undone).await;
            let probes = "COMMIT; INSERT INTO c VALUES (4), (5); DELETE FROM p WHERE id IN (2, 6, 7)
                DELETE FROM p WHERE id = 1 => 55P03
                DELETE FROM p WHERE id = 3 => 55P03
                INSERT INTO c VALUES (1)";
            other.script(probes).await;
            client.script("COMMIT\nTABLE c ORDER BY id => 1,1,3,4,5").await;
        });
    }
}

#[test]
fn skip_locked_keeps_no_new_lock_on_a_referenced_row() {
    for (gateway, level) in [(0, "SERIALIZABLE"), (1, "SERIALIZABLE"), (1, "READ COMMITTED")] {
        with_nodes(1, async move |_, nodes| {
            let (mut client, mut other) =
                (nodes::Client::new(&nodes[gateway], 1), nodes::Client::new(&nodes[0], 2));
            let schema = "CREATE TABLE p (id int PRIMARY KEY, v int); CREATE TABLE c (id int REFERENCES p)
                INSERT INTO p SELECT generate_series(1, 6)
                BEGIN; INSERT INTO c VALUES (1), (2), (4)";
            other.script(schema).await;
            let claim = format!(
                "BEGIN ISOLATION LEVEL {level}; UPDATE p SET v = 7 WHERE id = 2
                SELECT id FROM p ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED => 3,5"
            );
            client.script(&claim).await;
            let probes = "COMMIT
                SELECT id FROM p ORDER BY id FOR UPDATE SKIP LOCKED => 1,4,6
                SELECT id FROM p ORDER BY id FOR KEY SHARE SKIP LOCKED => 1,2,4,6";
            other.script(probes).await;
            client.script("COMMIT\nSELECT v FROM p WHERE id = 2 => 7").await;
        });
    }
}
