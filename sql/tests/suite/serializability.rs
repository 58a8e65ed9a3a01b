//! Randomized test that concurrent SQL transactions are strictly serializable, using the
//! transaction layer's history checker.
//!
//! Even seeds use a table with a primary key, a secondary index and a unique index. They run point
//! and range reads, inserts, deletes, and updates that move rows within the indexes. Odd seeds use
//! a table with only a primary key.
//!
//! Each table finds bugs that the other cannot. Index entries are blind writes, so a transaction on
//! the indexed table always commits above its snapshot and depends on read refresh. A transaction
//! on the plain table may commit at the timestamp of its last write, so only the timestamp cache
//! keeps it above the reads of other transactions.
//!
//! Commit validation (invariant `validate-locks`) has two parts, and SQL on a single node needs
//! only the first:
//! - A key that was read under a lock but not written (a DELETE that found no row) is confirmed,
//!   and so recorded as read, before the lock is released. Otherwise the next lock holder could
//!   write at a snapshot below this commit.
//! - A written key must still have the version that the transaction saw. This is redundant here,
//!   because SQL locks each key that it has read before writing it, and no lease transfer moves the
//!   lock table. The transaction layer's own test, which also writes without locks, covers this
//!   part.
//!
//! The server retries a transaction that loses a conflict, and lets the client continue if the
//! retry gives the same results (`sql/src/session/retry/mod.rs`). The events that a client records
//! must therefore hold for the last attempt, or the checker reports a violation.
//!
//! The tests at the end of the file check that a single session commits what it reports as
//! successful.
//!
//! Set `CAIRN_SEEDS=2000` to run more seeds, and `CAIRN_FIRST_SEED` to start at another seed.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::history::{CommittedTxn, Contents, Event, Predicate, Row, Version, Violation, check};
use crate::sink::BigintSink;
use crate::world::{SeededRng, TestRuntime, World};
use cairn_kv::engine::Cf;
use cairn_kv::env::{Rng, Runtime};
use cairn_kv::version;
use cairn_sql::session::{Session, SqlNode};
use cairn_sql::{Result, SqlState};
use cairn_txn::{DbConfig, TestingKnobs};

/// The table that the clients of one seed share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TableShape {
    /// Has a secondary index and a unique index.
    Indexed,
    /// Has only a primary key.
    Plain,
}

impl TableShape {
    fn tables(self) -> &'static [&'static str] {
        match self {
            TableShape::Indexed => &[
                "CREATE TABLE t (id bigint PRIMARY KEY, a bigint NOT NULL, u bigint NOT NULL UNIQUE, v bigint NOT NULL)",
                "CREATE INDEX t_a ON t (a)",
            ],
            TableShape::Plain => &[
                "CREATE TABLE t (id bigint PRIMARY KEY, a bigint NOT NULL, u bigint NOT NULL, v bigint NOT NULL)",
            ],
        }
    }

    fn rows(self) -> u64 {
        match self {
            TableShape::Indexed => 6,
            TableShape::Plain => 4,
        }
    }

    /// Returns the maximum number of statements per transaction. On the plain table, short
    /// transactions keep conflicts rare, so that transactions overlap instead of waiting for each
    /// other.
    fn max_statements(self) -> u64 {
        match self {
            TableShape::Indexed => 4,
            TableShape::Plain => 2,
        }
    }
}

/// Number of distinct values in the indexed column.
const ATTRIBUTES: u64 = 5;
/// Number of distinct values in the unique column. It is small enough to cause collisions.
const UNIQUE_VALUES: u64 = 12;
const CLIENTS: u64 = 4;
const TRANSACTIONS: u64 = 6;

#[derive(Default)]
struct History {
    ticks: AtomicU64,
    versions: AtomicU64,
    transactions: AtomicU64,
    /// Number of transaction retries on the server.
    retries: AtomicU64,
    /// Committed transactions, each with the tag of its row in `history`. That row's version gives
    /// the commit timestamp.
    committed: Mutex<Vec<(String, CommittedTxn)>>,
}

struct Client {
    shape: TableShape,
    session: Session,
    rng: SeededRng,
    runtime: TestRuntime,
    history: Arc<History>,
}

fn read(row: Row, predicate: Predicate, found: Option<Version>) -> Event {
    Event::Read { row, predicate, found }
}

impl Client {
    async fn pause(&mut self) {
        for _ in 0..self.rng.below(4) {
            self.runtime.yield_now().await;
        }
    }

    async fn sql(&mut self, text: &str) -> Result<BigintSink> {
        self.pause().await;
        let mut rows = BigintSink::default();
        self.session.simple_query(text, &mut rows).await?;
        Ok(rows)
    }

    async fn run(mut self) {
        for _ in 0..TRANSACTIONS {
            for _ in 0..5 {
                match self.run_transaction().await {
                    Ok(()) => break,
                    Err(error) => {
                        let expected =
                            [SqlState::SERIALIZATION_FAILURE, SqlState::DEADLOCK, SqlState::UNIQUE_VIOLATION];
                        assert!(expected.contains(&error.state()), "{error:?}");
                        // The message must match PostgreSQL's.
                        let conflict = error.state() == SqlState::SERIALIZATION_FAILURE;
                        assert!(
                            !conflict || error.message().starts_with("could not serialize access due to ")
                        );
                        self.sql("ROLLBACK").await.expect("rolls back");
                    }
                }
            }
        }
        self.session.close().await;
    }

    async fn run_transaction(&mut self) -> Result<()> {
        let number = self.history.transactions.fetch_add(1, Ordering::SeqCst);
        let tag = format!("transaction-{number:06}");
        let began = self.history.ticks.fetch_add(1, Ordering::SeqCst);
        let mut events = Vec::new();
        self.sql("BEGIN").await?;
        let log = format!("INSERT INTO log VALUES ({number}, '{tag}')");
        // On the plain table, write the log row first. As the last write, it would push every
        // commit above the reads that it races with (invariant `commit-after-last-write`).
        let logs_first = self.shape == TableShape::Plain;
        if logs_first {
            self.sql(&log).await?;
        }
        if self.shape == TableShape::Plain && self.rng.below(3) == 0 {
            self.read_then_write(&mut events).await?;
        } else {
            for _ in 0..1 + self.rng.below(self.shape.max_statements()) {
                self.statement(&mut events).await?;
            }
        }
        if !logs_first {
            self.sql(&log).await?;
        }
        self.sql("COMMIT").await?;
        let ended = Some(self.history.ticks.fetch_add(1, Ordering::SeqCst));
        let committed = CommittedTxn { name: tag.clone(), began, ended, commit_ts: 0, events };
        self.history.committed.lock().unwrap().push((tag, committed));
        Ok(())
    }

    /// Reads one of two rows, pauses, and writes the other, which is one half of a write skew. The
    /// pause lets a competing write start first and wait for the read's lock. Only the timestamp
    /// cache entry of the read then keeps the competitor from committing below this transaction.
    async fn read_then_write(&mut self, events: &mut Vec<Event>) -> Result<()> {
        // A DELETE that finds no row reads the key only under the lock. SELECT FOR UPDATE also
        // scans the row, so the refresh at commit would record that read anyway.
        let (id, deletes) = (self.rng.below(2), self.rng.below(2) == 0);
        let sql = match deletes {
            true => format!("DELETE FROM t WHERE id = {id} RETURNING v"),
            false => format!("SELECT v FROM t WHERE id = {id}"),
        };
        let rows = self.sql(&sql).await?.rows;
        events.push(read(id as Row, Predicate::Exists, rows.first().map(|row| row[0] as Version)));
        if deletes && !rows.is_empty() {
            events.push(Event::Write { row: id as Row, contents: None });
        }
        self.runtime.sleep(Duration::from_micros(self.rng.below(1_000))).await;
        let (id, version) = (1 - id, 1 + self.history.versions.fetch_add(1, Ordering::SeqCst));
        let insert = format!("INSERT INTO t VALUES ({id}, 0, 0, {version})");
        self.sql(&format!("{insert} ON CONFLICT (id) DO UPDATE SET a = 0, v = {version}")).await?;
        events.push(Event::Write { row: id as Row, contents: Some(Contents { version, attribute: 0 }) });
        Ok(())
    }

    /// Runs one random statement and appends its reads and writes to `events`.
    async fn statement(&mut self, events: &mut Vec<Event>) -> Result<()> {
        let rows = self.shape.rows();
        let id = self.rng.below(rows);
        let row = id as Row;
        let attribute = self.rng.below(ATTRIBUTES) as i64;
        let unique = self.rng.below(UNIQUE_VALUES);
        let version = 1 + self.history.versions.fetch_add(1, Ordering::SeqCst);
        let contents = Some(Contents { version, attribute });
        let set = format!("a = {attribute}, u = {unique}, v = {version}");
        let kind = match self.shape {
            TableShape::Indexed => self.rng.below(10),
            // Access rows by key. The other statements scan the whole table and would conflict with
            // every transaction.
            TableShape::Plain => [0, 0, 0, 0, 0, 4, 5, 7, 8, 10, 10, 10, 10, 10][self.rng.below(14) as usize],
        };
        match kind {
            0 | 1 => {
                let lock = ["", " FOR UPDATE", "", " FOR UPDATE", " FOR SHARE"][self.rng.below(5) as usize];
                let rows = self.sql(&format!("SELECT v FROM t WHERE id = {id}{lock}")).await?.rows;
                let found = rows.first().map(|row| row[0] as Version);
                events.push(read(row, Predicate::Exists, found));
            }
            2 | 3 => {
                let high = attribute + self.rng.below(2) as i64;
                let by = format!("SELECT id, v FROM t WHERE a BETWEEN {attribute} AND {high}");
                let found = self.sql(&by).await?.rows;
                record_predicate_read(events, 0..rows, Predicate::Between(attribute, high), &found);
            }
            4 => {
                let high = id + self.rng.below(3);
                let by = format!("SELECT id, v FROM t WHERE id BETWEEN {id} AND {high} ORDER BY id DESC");
                let found = self.sql(&by).await?.rows;
                record_predicate_read(events, id..(high + 1).min(rows), Predicate::Exists, &found);
            }
            5 => {
                let updated = self.sql(&format!("UPDATE t SET {set} WHERE id = {id}")).await?;
                match updated.tag.as_str() {
                    "UPDATE 1" => events.push(Event::Write { row, contents }),
                    _ => events.push(read(row, Predicate::Exists, None)),
                }
            }
            6 => {
                // Find the row through the index and move it within the index.
                let from = self.rng.below(ATTRIBUTES) as i64;
                let by = format!("UPDATE t SET {set} WHERE a = {from} AND id = {id}");
                match self.sql(&by).await?.tag.as_str() {
                    "UPDATE 1" => events.push(Event::Write { row, contents }),
                    _ => events.push(read(row, Predicate::Between(from, from), None)),
                }
            }
            7 => {
                let rows = self.sql(&format!("DELETE FROM t WHERE id = {id} RETURNING v")).await?.rows;
                events.push(read(row, Predicate::Exists, rows.first().map(|row| row[0] as Version)));
                if !rows.is_empty() {
                    events.push(Event::Write { row, contents: None });
                }
            }
            10 => {
                let new = format!("({id}, {attribute}, {unique}, {version})");
                self.sql(&format!("INSERT INTO t VALUES {new} ON CONFLICT (id) DO UPDATE SET {set}")).await?;
                events.push(Event::Write { row, contents });
            }
            _ => {
                self.sql(&format!("INSERT INTO t VALUES ({id}, {attribute}, {unique}, {version})")).await?;
                events.push(read(row, Predicate::Exists, None));
                events.push(Event::Write { row, contents });
            }
        }
        Ok(())
    }
}

/// Records a predicate query as one read event per row in `ids`, whether or not the row matched.
fn record_predicate_read(
    events: &mut Vec<Event>,
    ids: std::ops::Range<u64>,
    predicate: Predicate,
    rows: &[Vec<i64>],
) {
    for id in ids {
        let mut found = rows.iter().filter(|row| row[0] as u64 == id).map(|row| row[1] as Version);
        let first = found.next();
        assert_eq!(found.next(), None, "row {id} was found twice");
        events.push(read(id as Row, predicate, first));
    }
}

/// Reads the commit timestamp of each tag in `history` from the storage engine.
fn commit_timestamps(world: &World) -> BTreeMap<String, u64> {
    let mut found = BTreeMap::new();
    let mut iter = world.engine.iter(Cf::Data, b"", b"").expect("an iterator");
    iter.seek_to_first();
    while iter.valid() {
        let value = iter.value();
        if let Some(at) = value.windows(12).position(|window| window == b"transaction-") {
            let tag = String::from_utf8(value[at..at + 18].to_vec()).expect("text");
            found.insert(tag, version::header(iter.key(), value).expect("a header").ts.0);
        }
        iter.next();
    }
    found
}

/// Runs one seed and checks its history. Returns the number of committed transactions and the
/// number of retries on the server.
fn run(seed: u64, faults: TestingKnobs) -> std::result::Result<(u64, u64), Violation> {
    let world = World::new(seed);
    let rng = SeededRng::new(seed ^ 0x5a1);
    let shape = if seed.is_multiple_of(2) { TableShape::Indexed } else { TableShape::Plain };
    let max_buffer_bytes = [200, DbConfig::default().max_buffer_bytes][rng.below(2) as usize];
    let db = world.open(DbConfig { max_buffer_bytes, faults, ..DbConfig::default() });
    let log = Arc::new(History::default());
    let executor = Arc::clone(&world.executor);
    let (main_log, main_db) = (Arc::clone(&log), Arc::clone(&db));
    world.executor.run(async move {
        let node = SqlNode::open(main_db).await.expect("opens");
        let client = |id: u32| Client {
            shape,
            session: crate::nodes::session(&node, id),
            rng: SeededRng::new(rng.next_u64()),
            runtime: TestRuntime(Arc::clone(&executor)),
            history: Arc::clone(&main_log),
        };
        let mut first = client(1);
        let log_table = "CREATE TABLE log (n bigint PRIMARY KEY, tag text NOT NULL)";
        for statement in shape.tables().iter().chain([&log_table]) {
            first.sql(statement).await.expect("a schema");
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
        // The indexes must agree with the table.
        let mut all = Vec::new();
        for by in ["id >= 0", "a >= 0", "u >= 0"] {
            let rows = first.sql(&format!("SELECT id, a, u, v FROM t WHERE {by} ORDER BY id")).await;
            all.push(rows.expect("reads").rows);
        }
        assert!(all[0] == all[1] && all[0] == all[2], "an index differs from its table: {all:?}");
        let mut unique: Vec<i64> = all[0].iter().map(|row| row[2]).collect();
        unique.sort_unstable();
        let is_unique = unique.windows(2).all(|pair| pair[0] < pair[1]);
        assert!(is_unique || shape == TableShape::Plain, "duplicates in a unique column: {unique:?}");
        first.session.close().await;
        main_log.retries.store(node.metrics().txn_retries.get(), Ordering::SeqCst);
        // The intents of large transactions are resolved asynchronously. Wait for that, because the
        // code below reads the store directly.
        TestRuntime(executor).sleep(Duration::from_secs(1)).await;
    });
    assert_eq!(db.describe_locks(), "", "locks were leaked");
    let timestamps = commit_timestamps(&world);
    let committed = std::mem::take(&mut *log.committed.lock().unwrap());
    let committed: Vec<CommittedTxn> = committed
        .into_iter()
        .map(|(tag, committed)| CommittedTxn {
            commit_ts: *timestamps.get(&tag).unwrap_or_else(|| panic!("{tag} is lost")),
            ..committed
        })
        .collect();
    check(&BTreeMap::new(), &committed)?;
    Ok((committed.len() as u64, log.retries.load(Ordering::SeqCst)))
}

#[test]
#[ignore = "long"]
fn random_sql_transactions_are_strictly_serializable() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse().expect("a number"));
    let first: u64 = number("CAIRN_FIRST_SEED").unwrap_or(0);
    let seeds: u64 = number("CAIRN_SEEDS").unwrap_or(200);
    let (mut committed, mut retries) = (0, 0);
    for seed in first..first + seeds {
        match catch_unwind(AssertUnwindSafe(|| run(seed, TestingKnobs::default()))) {
            Ok(Ok((new_commits, new_retries))) => {
                (committed, retries) = (committed + new_commits, retries + new_retries)
            }
            Ok(Err(violation)) => panic!("seed {seed}: {violation}"),
            Err(_) => panic!("seed {seed} panicked"),
        }
    }
    println!("{committed} transactions of {seeds} seeds, {retries} retries");
    assert!(committed > seeds * 8, "only {committed} committed");
    assert!(retries > seeds / 2, "only {retries} retries");
}

/// Runs seeds with an injected bug until `min_cycles` show a dependency cycle, and `min_total` show
/// that or a read that contradicts the order of commit timestamps.
fn assert_detected(faults: TestingKnobs, min_cycles: usize, min_total: usize) {
    let (mut cycles, mut reads, mut panics) = (0, 0, 0);
    for seed in 0..3_000 {
        match catch_unwind(AssertUnwindSafe(|| run(seed, faults))) {
            Ok(Ok(_)) => {}
            Ok(Err(Violation::Cycle(_) | Violation::Stale(_))) => cycles += 1,
            Ok(Err(Violation::Read(_))) => reads += 1,
            Err(_) => panics += 1,
        }
        if cycles >= min_cycles && cycles + reads >= min_total {
            return;
        }
    }
    panic!("{faults:?}: {cycles} seeds with cycles, {reads} with wrong reads, {panics} with panics");
}

#[test]
#[ignore = "long"]
fn detects_missing_read_refresh() {
    assert_detected(TestingKnobs { no_refresh: true, ..TestingKnobs::default() }, 10, 10);
}

#[test]
#[ignore = "long"]
fn detects_missing_timestamp_cache() {
    assert_detected(TestingKnobs { no_timestamp_cache: true, ..TestingKnobs::default() }, 10, 10);
}

#[test]
#[ignore = "long"]
fn detects_missing_validation_of_locked_reads() {
    assert_detected(TestingKnobs { no_validation: true, ..TestingKnobs::default() }, 1, 5);
}

#[test]
#[ignore = "long"]
fn detects_retry_without_result_comparison() {
    assert_detected(TestingKnobs { unchecked_retry: true, ..TestingKnobs::default() }, 0, 10);
}

/// Runs `test` with two sessions on a new database.
fn with_sessions<F: Future<Output = ()> + Send + 'static>(
    test: impl FnOnce(Session, Session) -> F + Send + 'static,
) {
    let world = World::new(1);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        let node = SqlNode::open(db).await.expect("opens");
        let session = |id| crate::nodes::session(&node, id);
        test(session(1), session(2)).await;
    });
}

/// A simple query commits the implicit transaction of a pipeline that has not sent Sync.
#[test]
fn query_after_unsynced_pipeline_commits_both() {
    with_sessions(|mut one, mut two| async move {
        let mut sink = BigintSink::default();
        one.simple_query("CREATE TABLE t (id bigint PRIMARY KEY)", &mut sink).await.expect("a table");
        one.parse("", "INSERT INTO t VALUES (1)", &[]).await.expect("parsed");
        one.bind("", "", &[], &[], &[]).await.expect("bound");
        one.execute("", 0, &mut sink).await.expect("executed");
        one.simple_query("INSERT INTO t VALUES (2)", &mut sink).await.expect("inserted");
        one.close().await;
        two.simple_query("SELECT id FROM t WHERE id > 0 ORDER BY id", &mut sink).await.expect("selected");
        assert_eq!(sink.rows, [[1], [2]]);
        two.close().await;
    });
}

/// The versions that a Raft command supersedes do not count towards its size limit.
#[test]
fn many_wide_rows_are_deleted_at_once() {
    with_sessions(|mut one, mut two| async move {
        let mut sink = BigintSink::default();
        one.simple_query("CREATE TABLE t (id bigint PRIMARY KEY, v text)", &mut sink).await.expect("a table");
        let fill = "INSERT INTO t SELECT i, repeat('x', 400) FROM generate_series(1, 15000) AS g (i)";
        one.simple_query(fill, &mut sink).await.expect("filled");
        one.simple_query("DELETE FROM t", &mut sink).await.expect("deleted");
        assert_eq!(sink.tag, "DELETE 15000");
        one.close().await;
        two.close().await;
    });
}
