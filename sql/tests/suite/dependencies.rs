//! Randomized test of dependency tracking. Concurrent sessions create, alter and drop objects, and
//! the catalog must never contain a dangling reference.
//!
//! Set `CAIRN_SEEDS=2000` to run more seeds.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_kv::env::{Rng, Runtime};
use cairn_sql::SqlState;
use cairn_sql::session::{Session, SqlNode};
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::{Catalog, FIRST_USER_OID, TableDesc};
use cairn_txn::DbConfig;

use crate::nodes::{Client, with_node};
use crate::sink::BigintSink;
use crate::world::{SeededRng, TestRuntime, World};

const CLIENTS: u64 = 4;
const TRANSACTIONS: u64 = 25;

/// Returns whether `object`, which may be a column, index or constraint of a table, exists in
/// `catalog`.
fn object_exists(catalog: &Catalog, object: &ObjectRef) -> bool {
    let Some(found) = catalog.get(object.object) else { return object.object < FIRST_USER_OID };
    let Some(table) = found.as_table() else { return matches!(object.part, Part::Whole | Part::Array) };
    match object.part {
        Part::Whole | Part::Array => true,
        Part::Column(attnum) => table.position_of(attnum).is_some(),
        Part::Index(id) => table.indexes.iter().any(|index| index.id == id),
        Part::Constraint(id) => {
            table.checks.iter().any(|check| check.id == id) || table.indexes.iter().any(|i| i.id == id)
        }
        Part::Default(_)
        | Part::Trigger(_)
        | Part::Publication(_)
        | Part::Policy(_)
        | Part::Rule(_)
        | Part::Statistics(_) => false,
    }
}

fn dangling_references(catalog: &Catalog) -> Vec<String> {
    let missing = catalog
        .dependencies()
        .into_iter()
        .filter(|(_, dependency)| !object_exists(catalog, &dependency.referenced));
    let mut found: Vec<String> = missing
        .map(|(dependent, dependency)| format!("{dependent:?} needs {:?}", dependency.referenced))
        .collect();
    for table in catalog.tables() {
        for child in &table.referenced_by {
            let refers = |child: &Arc<TableDesc>| child.foreign_keys.iter().any(|key| key.table == table.id);
            if !catalog.table(*child).is_some_and(refers) {
                found.push(format!("{} has a stale back-reference to {child}", table.name));
            }
        }
        for key in &table.foreign_keys {
            if !catalog.table(key.table).is_some_and(|parent| parent.referenced_by.contains(&table.id)) {
                found.push(format!("foreign key of {} has no back-reference in {}", table.name, key.table));
            }
        }
    }
    found
}

fn random_statement(rng: &SeededRng) -> String {
    let (a, b, n) = (rng.below(4), rng.below(4), rng.below(2));
    let cascade = ["", " CASCADE"][rng.below(2) as usize];
    match rng.below(18) {
        0 => format!("CREATE TYPE e{n} AS ENUM ('a', 'b')"),
        1 => format!("CREATE DOMAIN d{n} AS e{n} CHECK (VALUE <> 'b')"),
        2 => format!("CREATE DOMAIN d{n} AS int DEFAULT nextval('s{n}')"),
        3 => format!("CREATE SEQUENCE s{n}"),
        4 | 5 => format!(
            "CREATE TABLE t{a} (id serial PRIMARY KEY, u int UNIQUE, v int REFERENCES t{b}, w e{n}, x e{n}[], \
             CHECK (w < 'b'), CHECK (u > 0 OR v IS NULL))"
        ),
        6 => format!(
            "CREATE TABLE t{a} (id int PRIMARY KEY, u int UNIQUE DEFAULT nextval('s{n}'), v int, w d{n})"
        ),
        7 => format!("ALTER TABLE t{a} ADD FOREIGN KEY (v) REFERENCES t{b} (u)"),
        8 => format!("ALTER TABLE t{a} ADD COLUMN y e{n}, ADD CHECK (y <> 'a')"),
        9 => format!("ALTER TABLE t{a} ALTER COLUMN v SET DEFAULT nextval('t{b}_id_seq')"),
        10 => format!(
            "ALTER TABLE t{a} DROP COLUMN {}{cascade}",
            ["id", "u", "v", "w", "y"][rng.below(5) as usize]
        ),
        11 => format!(
            "ALTER TABLE t{a} DROP CONSTRAINT t{a}_{}{cascade}",
            ["pkey", "u_key", "v_fkey"][rng.below(3) as usize]
        ),
        12 => format!("DROP TYPE e{n}{cascade}"),
        13 => format!("DROP DOMAIN d{n}{cascade}"),
        14 => format!(
            "DROP SEQUENCE {}{cascade}",
            [format!("s{n}"), format!("t{a}_id_seq")][rng.below(2) as usize]
        ),
        15 => format!("DROP TABLE t{a}{cascade}"),
        16 => format!("DROP TABLE IF EXISTS t{a}, t{b}{cascade}"),
        _ => format!("ALTER SEQUENCE s{n} OWNED BY t{a}.u"),
    }
}

async fn run_client(
    mut session: Session,
    node: Arc<SqlNode>,
    rng: SeededRng,
    runtime: TestRuntime,
    done: Arc<AtomicU64>,
) {
    for _ in 0..TRANSACTIONS {
        let is_block = rng.below(3) == 0;
        let mut statements = vec![random_statement(&rng)];
        if is_block {
            statements = vec!["BEGIN".into(), random_statement(&rng), random_statement(&rng)];
            statements.push(["COMMIT", "ROLLBACK"][usize::from(rng.below(4) == 0)].into());
        }
        for text in statements {
            for _ in 0..rng.below(3) {
                runtime.yield_now().await;
            }
            match session.simple_query(&text, &mut BigintSink::default()).await {
                Ok(_) => drop(done.fetch_add(1, Ordering::SeqCst)),
                Err(error) => {
                    let is_internal = [SqlState::INTERNAL, SqlState::DATA_CORRUPTED].contains(&error.state());
                    assert!(!is_internal, "{text}: {error:?}");
                    session.simple_query("ROLLBACK", &mut BigintSink::default()).await.expect("rolls back");
                    break;
                }
            }
        }
        assert_eq!(dangling_references(&node.catalog()), [""; 0]);
    }
    session.close().await;
}

fn run(seed: u64) -> u64 {
    let (world, rng) = (World::new(seed), SeededRng::new(seed ^ 0xdef));
    let db = world.open(DbConfig::default());
    let done = Arc::new(AtomicU64::new(0));
    let (executor, counter) = (Arc::clone(&world.executor), Arc::clone(&done));
    world.executor.run(async move {
        let node = SqlNode::open(db).await.expect("opens");
        let mut waiting = Vec::new();
        for id in 0..CLIENTS {
            let session = crate::nodes::session(&node, id as u32);
            let (rng, runtime) = (SeededRng::new(rng.next_u64()), TestRuntime(Arc::clone(&executor)));
            let work = run_client(session, Arc::clone(&node), rng, runtime, Arc::clone(&counter));
            let (sender, finished) = tokio::sync::oneshot::channel();
            let task = async move {
                work.await;
                let _ = sender.send(());
            };
            TestRuntime(Arc::clone(&executor)).spawn("client", Box::pin(task));
            waiting.push(finished);
        }
        for finished in waiting {
            finished.await.expect("client finishes");
        }
        // The stored catalog must match the cached one.
        let now = node.db().now().await.expect("current timestamp");
        let stored = node.catalog_at(now).await.expect("reads");
        let versions =
            |catalog: &Catalog| catalog.all().map(|table| (table.id, table.version)).collect::<Vec<_>>();
        assert_eq!(versions(&stored), versions(&node.catalog()));
        assert_eq!(dangling_references(&stored), [""; 0]);
    });
    done.load(Ordering::SeqCst)
}

#[test]
#[ignore = "long"]
fn concurrent_ddl_leaves_no_dangling_references() {
    let seeds = std::env::var("CAIRN_SEEDS").map_or(40, |text| text.parse().expect("a number"));
    let mut succeeded = 0;
    for seed in 0..seeds {
        succeeded += run(seed);
    }
    println!("{succeeded} statements of {seeds} seeds");
    assert!(succeeded > seeds * CLIENTS * 5, "only {succeeded} succeeded");
}

#[test]
fn copied_statistics_object_is_in_the_schema_of_its_own_database() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t (a int, b int); CREATE STATISTICS s ON a, b FROM t").await;
        client.sql("CREATE DATABASE copied TEMPLATE postgres").await;
        let catalog = node.catalog();
        assert_eq!(
            catalog.tables().filter(|table| table.statistics_objects[0].schema == table.schema).count(),
            2
        );
    });
}
