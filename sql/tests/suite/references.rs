//! Nothing refers to what is not there, whatever concurrent sessions do at whatever isolation levels.
//!
//! Clients insert, change and delete parents and children, with and without an index over the foreign key, one by one, many
//! at once, deferred, in and out of savepoints. All the time, and at the end, a snapshot shows no orphan. The search finds
//! them when a key that a row refers to is read like any other: at the snapshot, without a lock, and not again by the commit.
//!
//! `CAIRN_SEEDS=2000` searches longer than the suite does, `CAIRN_FIRST_SEED` elsewhere.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::sink::Rows;
use crate::world::{Seeded, Tasks, World};
use cairn_kv::seam::{Rng, Runtime};
use cairn_sql::session::{Session, SqlNode};
use cairn_sql::{Result, SqlState};
use cairn_txn::{DbConfig, Faults};

const CLIENTS: u64 = 5;
const TRANSACTIONS: u64 = 12;
const PARENTS: u64 = 5;
const CHILDREN: u64 = 12;

const ORPHANS: &str = "SELECT c.id FROM c LEFT JOIN p ON c.p = p.id WHERE c.p IS NOT NULL AND p.id IS NULL \
     UNION ALL SELECT c.id FROM c LEFT JOIN p ON c.u = p.u WHERE c.u IS NOT NULL AND p.id IS NULL";

struct Client {
    session: Session,
    rng: Seeded,
    runtime: Tasks,
    committed: Arc<AtomicU64>,
    orphans: Arc<AtomicU64>,
}

impl Client {
    async fn sql(&mut self, text: &str) -> Result<Rows> {
        for _ in 0..self.rng.below(4) {
            self.runtime.yield_now().await;
        }
        let mut rows = Rows::default();
        self.session.simple_query(text, &mut rows).await?;
        Ok(rows)
    }

    async fn run(mut self) {
        for _ in 0..TRANSACTIONS {
            if let Err(error) = self.attempt().await {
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

    async fn attempt(&mut self) -> Result<()> {
        let level = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"][self.rng.below(3) as usize];
        self.sql(&format!("BEGIN ISOLATION LEVEL {level}")).await?;
        if self.rng.below(3) == 0 {
            // A snapshot that is old when it comes to the tables.
            self.sql("SELECT id FROM other WHERE id = 1").await?;
        }
        for _ in 0..1 + self.rng.below(3) {
            let saves = self.rng.below(5) == 0;
            if saves {
                self.sql("SAVEPOINT s").await?;
            }
            let statement = self.statement();
            let outcome = self.sql(&statement).await;
            match outcome {
                Err(error) if saves && error.state() == SqlState::FOREIGN_KEY_VIOLATION => {
                    self.sql("ROLLBACK TO s").await?;
                }
                outcome => {
                    outcome?;
                }
            }
            if saves && self.rng.below(2) == 0 {
                self.sql("ROLLBACK TO s").await?;
            }
        }
        self.sql("COMMIT").await?;
        Ok(())
    }

    fn statement(&mut self) -> String {
        let (parent, other) = (self.rng.below(PARENTS), self.rng.below(PARENTS));
        let child = self.rng.below(CHILDREN);
        let refers = |number: u64, rng: &Seeded| match rng.below(4) {
            0 => "NULL".to_owned(),
            _ => number.to_string(),
        };
        let (p, u) = (refers(parent, &self.rng), refers(other, &self.rng));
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

/// Transactions that have committed, and orphans that were seen.
fn run(seed: u64, faults: Faults) -> (u64, u64) {
    let world = World::new(seed);
    let rng = Seeded::new(seed ^ 0x0f0);
    let max_buffer_bytes = [300, DbConfig::default().max_buffer_bytes][rng.below(2) as usize];
    let db = world.open(DbConfig { max_buffer_bytes, faults, ..DbConfig::default() });
    let (committed, orphans) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let executor = Arc::clone(&world.executor);
    let counts = (Arc::clone(&committed), Arc::clone(&orphans));
    let main_db = Arc::clone(&db);
    world.executor.run(async move {
        let node = SqlNode::open(main_db).await.expect("opens");
        let action = ["", "ON DELETE CASCADE", "ON DELETE SET NULL ON UPDATE CASCADE", "ON UPDATE CASCADE"];
        let action = |rng: &Seeded| action[rng.below(4) as usize];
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
                rng: Seeded::new(rng.next_u64()),
                runtime: Tasks(Arc::clone(&executor)),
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
            Tasks(Arc::clone(&executor)).spawn("client", Box::pin(task));
            waiting.push(done);
        }
        for done in waiting {
            done.await.expect("a client ends");
        }
        let left = first.sql(ORPHANS).await.expect("reads").rows;
        first.orphans.fetch_add(left.len() as u64, Ordering::SeqCst);
        first.session.close().await;
    });
    assert_eq!(db.describe_locks(), "", "locks are left");
    (committed.load(Ordering::SeqCst), orphans.load(Ordering::SeqCst))
}

#[test]
fn nothing_refers_to_what_is_not_there() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse().expect("a number"));
    let first: u64 = number("CAIRN_FIRST_SEED").unwrap_or(0);
    let seeds: u64 = number("CAIRN_SEEDS").unwrap_or(100);
    let mut all = 0;
    for seed in first..first + seeds {
        let Ok((committed, orphans)) = catch_unwind(AssertUnwindSafe(|| run(seed, Faults::default()))) else {
            panic!("seed {seed} panicked")
        };
        assert_eq!(orphans, 0, "seed {seed} has orphans");
        all += committed;
    }
    println!("{all} transactions of {seeds} seeds");
    assert!(all > seeds * 15, "only {all} committed");
}

#[test]
fn finds_that_references_are_read_like_any_row() {
    let faults = Faults { blind_references: true, ..Faults::default() };
    let found = (0..60).filter(|seed| run(*seed, faults).1 > 0).count();
    println!("orphans in {found} of 60 seeds");
    assert!(found >= 10, "orphans in {found} seeds");
}
