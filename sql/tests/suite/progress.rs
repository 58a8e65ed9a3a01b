//! Each kind of long work beside each kind of neighbor, on one node and on three.
//!
//! History checkers accept a statement that never finishes. These tests count its attempts, and
//! check that its neighbor proceeds wherever it would on PostgreSQL. Computation takes no virtual
//! time, so the work is made to sleep whenever it yields, as a scan does every 4,096 rows.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cairn_sql::session::SqlNode;
use futures_util::join;

use crate::cluster::{Cluster, YIELD_TIME, id};
use crate::jobs::storage::MemoryStorage;
use crate::nodes::{Client, config};
use Neighbor::{Inserts, LeaseMoves, LongReader, ShortReaders, UnrelatedDdl, Updates};

/// Enough for every scan to yield before its end.
const ROWS: u64 = 8_300;
/// The duration of one step of the work. A round of a neighbor that does not wait is shorter.
const STEP_MS: u64 = 300;
const PAUSE_MS: u64 = 40;
/// An attempt that takes longer is starving. Work without a join needs up to 6 steps.
const MAX_STEPS: u64 = 20;
const MOVES: u64 = 2;

/// Activity that is repeated in rounds until the work has finished.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Neighbor {
    /// Updates of single rows, beginning with those that the work reaches last.
    Updates,
    /// Inserts of rows that are updated in the following rounds.
    Inserts,
    /// Catalog changes on the node of the work and on another.
    UnrelatedDdl,
    /// A REPEATABLE READ transaction that began before the work.
    LongReader,
    ShortReaders,
    LeaseMoves,
}

const WRITERS: &[Neighbor] = &[Updates, Inserts];
const OTHERS: &[Neighbor] = &[UnrelatedDdl, LongReader, ShortReaders, LeaseMoves];
const ALL: &[Neighbor] = &[Updates, Inserts, UnrelatedDdl, LongReader, ShortReaders, LeaseMoves];

#[derive(Clone, Copy, Default)]
struct Work {
    /// A script that precedes each run.
    prepare: &'static str,
    script: &'static str,
    /// A query that returns rows until a background job has done the work.
    pending: Option<&'static str>,
    /// The neighbors that wait for the work on PostgreSQL, or for which it waits.
    excludes: &'static [Neighbor],
    /// Its transactions are too short to yield, so the neighbor must start at once.
    is_batched: bool,
    /// Steps allowed in addition to [`MAX_STEPS`], because a join yields for each batch.
    join_steps: u64,
}

fn work(script: &'static str) -> Work {
    Work { script, ..Work::default() }
}

fn bulk_writes() -> [Work; 5] {
    let write = |script| Work { excludes: &[Updates], ..work(script) };
    let refill = "TRUNCATE t; INSERT INTO t SELECT id, 0 FROM m";
    [
        write("UPDATE t SET v = v + 1"),
        write("SELECT count(*) FROM (SELECT FROM t FOR UPDATE) locked"),
        Work {
            join_steps: 20,
            ..write("MERGE INTO t USING m ON t.id = m.id WHEN MATCHED THEN UPDATE SET v = t.v + 1")
        },
        write("INSERT INTO t SELECT id, 0 FROM m ON CONFLICT (id) DO UPDATE SET v = t.v + 1"),
        Work { prepare: refill, ..write("DELETE FROM t WHERE v >= 0") },
    ]
}

#[test]
#[ignore = "long"]
fn queries_and_dumps() {
    let query = work("SELECT count(*) FROM t WHERE v >= -random()");
    let dump = work(
        "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; LOCK t IN ACCESS SHARE MODE
        COPY t TO STDOUT
        SELECT count(*) FROM pg_class
        COPY m TO STDOUT
        COMMIT",
    );
    check(&[query, dump], ALL);
}

/// The snapshot moves when the query reaches its second shard, long after it has started.
#[test]
fn serializable_query_beside_ddl() {
    let query =
        work("SELECT count(*) FROM (SELECT v FROM m UNION ALL SELECT v FROM t) u WHERE v >= -random()");
    check(
        &[Work { prepare: "SET default_transaction_isolation = 'serializable'", ..query }],
        &[UnrelatedDdl],
    );
}

#[test]
#[ignore = "long"]
fn bulk_writes_beside_writers() {
    check(&bulk_writes(), WRITERS);
}

#[test]
#[ignore = "long"]
fn bulk_writes_beside_others() {
    check(&bulk_writes(), OTHERS);
}

#[test]
#[ignore = "long"]
fn index_builds() {
    let build = |script, excludes| Work { prepare: "DROP INDEX IF EXISTS i", excludes, ..work(script) };
    check(
        &[
            build("CREATE INDEX i ON t (v)", WRITERS),
            Work { is_batched: true, ..build("CREATE INDEX CONCURRENTLY i ON t (v)", &[LongReader]) },
        ],
        ALL,
    );
}

#[test]
fn rewrites() {
    let excludes = &[Updates, Inserts, LongReader, ShortReaders];
    check(&[Work { excludes, ..work("ALTER TABLE t ALTER expires TYPE date USING expires + 1") }], ALL);
}

#[test]
#[ignore = "long"]
fn refreshes() {
    let blocking = Work { excludes: &[LongReader, ShortReaders], ..work("REFRESH MATERIALIZED VIEW m") };
    let prepare = "UPDATE t SET v = v + 1 WHERE id % 4 = 0";
    check(
        &[blocking, Work { prepare, join_steps: 50, ..work("REFRESH MATERIALIZED VIEW CONCURRENTLY m") }],
        ALL,
    );
}

#[test]
fn analyze() {
    check(&[work("ANALYZE t")], ALL);
}

#[test]
fn backups() {
    check(&[Work { prepare: "UPDATE t SET v = v + 1 WHERE id = 1", ..work("BACKUP INTO 'b'") }], ALL);
}

#[test]
#[ignore = "long"]
fn row_ttl() {
    let prepare = "CREATE OR REPLACE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS \
            'BEGIN PERFORM pg_sleep(0.3); RETURN NULL; END'
        CREATE OR REPLACE TRIGGER slow AFTER DELETE ON t EXECUTE FUNCTION f()
        ALTER TABLE t SET (ttl_column = 'expires', ttl_job_interval = '1s')";
    let expire = work("INSERT INTO t SELECT -g, 0, '1970-01-01' FROM generate_series(1, 3) g");
    check(&[Work { prepare, pending: Some("SELECT FROM t WHERE id < 0 LIMIT 1"), ..expire }], ALL);
}

fn check(works: &[Work], neighbors: &[Neighbor]) {
    let mut failures = Vec::new();
    for size in [1, 3] {
        let cluster = Cluster::with_initial_voters(0, config(), vec![(0..size).map(id).collect(); size]);
        cluster.run(async {
            let fixture = Fixture::start(&cluster).await;
            for work in works {
                for &neighbor in neighbors.iter().filter(|neighbor| size > 1 || **neighbor != LeaseMoves) {
                    let cell = format!("{size} nodes, {} beside {neighbor:?}", work.script);
                    // A statement that fails panics without naming the cell.
                    println!("{cell}");
                    failures
                        .extend(fixture.run(work, neighbor).await.err().map(|why| format!("{cell}: {why}")));
                }
            }
        });
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

struct Fixture<'a> {
    cluster: &'a Cluster,
    /// The work runs on the first, and its neighbor on the last.
    nodes: Vec<Arc<SqlNode>>,
    /// The source of session ids and of new keys.
    counter: Cell<u32>,
}

impl Fixture<'_> {
    async fn start(cluster: &Cluster) -> Fixture<'_> {
        cluster.start_all().await;
        let mut fixture = Fixture { cluster, nodes: Vec::new(), counter: Cell::new(ROWS as u32) };
        for node in 0..cluster.machines.len() {
            fixture.nodes.push(SqlNode::open(cluster.db(node).expect("runs")).await.expect("opens"));
        }
        let storage = MemoryStorage::default();
        storage.state().data_latency_ms = STEP_MS;
        fixture.nodes.iter().for_each(|node| storage.start_jobs(node));
        let mut client = fixture.connect(0).await;
        let schema = format!(
            "CREATE TABLE other (id int); CREATE TABLE t (id int PRIMARY KEY, v int, expires date)
             INSERT INTO t SELECT g, 0 FROM generate_series(1, {ROWS}) g
             CREATE MATERIALIZED VIEW m AS SELECT id, v FROM t; CREATE UNIQUE INDEX ON m (id)"
        );
        client.script(&schema).await;
        if fixture.nodes.len() > 1 {
            client.sql("ALTER TABLE t SPLIT AT VALUES (100) WITH NEW SHARD").await;
        }
        fixture
    }

    fn next_number(&self) -> u32 {
        self.counter.set(self.counter.get() + 1);
        self.counter.get()
    }

    async fn connect(&self, node: usize) -> Client {
        let mut client = Client::new(&self.nodes[node], self.next_number());
        client.sql("SET default_transaction_isolation = 'read committed'; SELECT FROM pg_database").await;
        client
    }

    /// Runs one cell of the matrix, and returns what is wrong with its progress.
    async fn run(&self, work: &Work, neighbor: Neighbor) -> Result<(), String> {
        const READ: &str =
            "SELECT (SELECT sum(v) FROM t WHERE id < 200), (SELECT sum(v) FROM m WHERE id < 9)";
        let (cluster, is_excluded) = (self.cluster, work.excludes.contains(&neighbor));
        let (mut worker, mut near) = (self.connect(0).await, self.connect(0).await);
        worker.script(work.prepare).await;
        let mut far = self.connect(self.nodes.len() - 1).await;
        let mut seen = Vec::new();
        if neighbor == LongReader {
            seen = far.sql(&format!("BEGIN ISOLATION LEVEL REPEATABLE READ; {READ}")).await;
        } else if neighbor == UnrelatedDdl {
            // The work is planned before its node hears of this.
            far.sql("TRUNCATE other").await;
        }
        let metrics = self.nodes[0].metrics();
        let retries = || metrics.statement_retries.get() + metrics.txn_retries.get();
        let (before, start, is_done) = (retries(), cluster.now_ms(), Cell::new(false));
        let max_attempts = if neighbor == LeaseMoves { 1 + MOVES } else { 1 };
        let max_work_ms = max_attempts * (MAX_STEPS + work.join_steps) * STEP_MS;
        let working = async {
            slowly(worker.script(work.script)).await;
            while let Some(pending) = work.pending
                && !worker.sql(&format!("BEGIN; {pending}; COMMIT")).await.is_empty()
                && cluster.now_ms() - start < max_work_ms
            {
                cluster.sleep_ms(PAUSE_MS).await;
            }
            is_done.set(true);
            cluster.now_ms() - start
        };
        let (mut rounds, mut longest_round_ms) = (0_u64, 0_u64);
        // Growing pauses keep the number of rounds small.
        let pause = || {
            let shortest = Duration::from_micros(if work.is_batched { 200 } else { 1_000 * PAUSE_MS });
            let pause = Duration::from_millis(((cluster.now_ms() - start) / 4).min(STEP_MS));
            self.nodes[0].db().store().env().runtime.sleep(pause.max(shortest))
        };
        let disturbing = async {
            pause().await;
            while !is_done.get() && cluster.now_ms() - start < max_work_ms {
                let (began, n) = (cluster.now_ms(), self.next_number());
                match neighbor {
                    Updates => {
                        far.script(&format!("UPDATE t SET v = v + 1 WHERE id = {}", ROWS - rounds)).await
                    }
                    Inserts => {
                        far.sql(&format!("INSERT INTO t VALUES ({n}, 0)")).await;
                        far.sql(&format!("UPDATE t SET v = v + 1 WHERE id = {}", n - 1)).await;
                    }
                    UnrelatedDdl => {
                        let changes = [
                            format!("ALTER ROLE postgres SET lock_timeout = '{n}s'"),
                            "TRUNCATE other".to_owned(),
                            "ANALYZE other".to_owned(),
                        ];
                        [&mut near, &mut far][rounds as usize % 2].sql(&changes[rounds as usize % 3]).await;
                    }
                    LongReader if is_excluded && rounds == 3 => break,
                    LongReader => assert_eq!(far.sql(READ).await, seen),
                    ShortReaders => far.script(&format!("BEGIN; {READ}; COMMIT")).await,
                    LeaseMoves if rounds == MOVES => break,
                    LeaseMoves => self.move_leases().await,
                }
                rounds += 1;
                longest_round_ms = longest_round_ms.max(cluster.now_ms() - began);
                pause().await;
            }
            if neighbor == LongReader {
                assert_eq!(far.sql(&format!("{READ}; COMMIT")).await, seen);
            }
        };
        let (work_ms, ()) = join!(working, disturbing);
        let attempts = 1 + retries() - before;
        println!("{attempts} attempts in {} steps", work_ms / STEP_MS);
        let problem = if work_ms < STEP_MS && !work.is_batched || rounds == 0 {
            "no overlap"
        } else if work_ms >= max_work_ms || attempts > max_attempts {
            "the work starved"
        } else if !is_excluded && neighbor != LeaseMoves && longest_round_ms >= STEP_MS - 2 * PAUSE_MS {
            "the neighbor waited"
        } else {
            return Ok(());
        };
        Err(format!(
            "{problem}: {attempts} attempts in {work_ms} ms, {rounds} rounds of up to {longest_round_ms} ms"
        ))
    }

    /// Moves all leases to the node after the first shard's leaseholder.
    async fn move_leases(&self) {
        let (db, to) =
            (self.nodes[0].db(), (self.cluster.wait_for_leader(1_000).await + 1) % self.nodes.len());
        for shard in db.store().ranges().shard_ids().iter() {
            db.relocate_lease(*shard, id(to), &Default::default()).await.expect("moves");
        }
    }
}

/// Runs `work` so that each of its yields takes one step.
async fn slowly(work: impl Future<Output = ()>) {
    let mut work = pin!(work);
    poll_fn(|cx| {
        YIELD_TIME.set(Some(Duration::from_millis(STEP_MS)));
        let poll = work.as_mut().poll(cx);
        YIELD_TIME.set(None);
        poll
    })
    .await;
}
