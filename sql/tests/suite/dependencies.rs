//! Nothing in the catalog refers to what is not there, whatever concurrent sessions define and drop.
//!
//! `CAIRN_SEEDS=2000` searches longer than the suite does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::sink::Rows;
use crate::world::{Seeded, Tasks, World};
use cairn_kv::seam::{Rng, Runtime};
use cairn_sql::SqlState;
use cairn_sql::catalog::dependency::{ObjectRef, Part};
use cairn_sql::catalog::{Catalog, FIRST_USER_OID, TableDesc};
use cairn_sql::session::{Session, SqlNode};
use cairn_txn::DbConfig;

const CLIENTS: u64 = 4;
const TRANSACTIONS: u64 = 25;

/// Whether a catalog has an object, or the part of it.
fn has(catalog: &Catalog, object: &ObjectRef) -> bool {
    let Some(table) = catalog.get(object.object) else { return object.object < FIRST_USER_OID };
    match object.part {
        Part::Whole | Part::Array => true,
        Part::Column(attnum) => table.position_of(attnum).is_some(),
        Part::Index(id) => table.indexes.iter().any(|index| index.id == id),
        Part::Constraint(id) => {
            table.checks.iter().any(|check| check.id == id) || table.indexes.iter().any(|i| i.id == id)
        }
        Part::Default(_) | Part::Trigger(_) | Part::Policy(_) | Part::Rule(_) => false,
    }
}

fn dangling(catalog: &Catalog) -> Vec<String> {
    let missing = catalog.dependencies().into_iter().filter(|(_, needed)| !has(catalog, &needed.on));
    let mut found: Vec<String> =
        missing.map(|(user, needed)| format!("{user:?} needs {:?}", needed.on)).collect();
    for table in catalog.tables() {
        for child in &table.referenced_by {
            let refers = |child: &Arc<TableDesc>| child.foreign_keys.iter().any(|key| key.table == table.id);
            if !catalog.get(*child).is_some_and(refers) {
                found.push(format!("{} thinks that {child} refers to it", table.name));
            }
        }
        for key in &table.foreign_keys {
            if !catalog.get(key.table).is_some_and(|parent| parent.referenced_by.contains(&table.id)) {
                found.push(format!("{} is not known to refer to {}", table.name, key.table));
            }
        }
    }
    found
}

fn statement(rng: &Seeded) -> String {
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

async fn work(mut session: Session, node: Arc<SqlNode>, rng: Seeded, runtime: Tasks, done: Arc<AtomicU64>) {
    for _ in 0..TRANSACTIONS {
        let is_block = rng.below(3) == 0;
        let mut statements = vec![statement(&rng)];
        if is_block {
            statements = vec!["BEGIN".into(), statement(&rng), statement(&rng)];
            statements.push(["COMMIT", "ROLLBACK"][usize::from(rng.below(4) == 0)].into());
        }
        for text in statements {
            for _ in 0..rng.below(3) {
                runtime.yield_now().await;
            }
            match session.simple_query(&text, &mut Rows::default()).await {
                Ok(_) => drop(done.fetch_add(1, Ordering::SeqCst)),
                Err(error) => {
                    let is_ours = [SqlState::INTERNAL, SqlState::DATA_CORRUPTED].contains(&error.state());
                    assert!(!is_ours, "{text}: {error:?}");
                    session.simple_query("ROLLBACK", &mut Rows::default()).await.expect("rolls back");
                    break;
                }
            }
        }
        assert_eq!(dangling(&node.catalog()), [""; 0]);
    }
    session.close().await;
}

fn run(seed: u64) -> u64 {
    let (world, rng) = (World::new(seed), Seeded::new(seed ^ 0xdef));
    let db = world.open(DbConfig::default());
    let done = Arc::new(AtomicU64::new(0));
    let (executor, counter) = (Arc::clone(&world.executor), Arc::clone(&done));
    world.executor.run(async move {
        let node = SqlNode::open(db).await.expect("opens");
        let mut waiting = Vec::new();
        for id in 0..CLIENTS {
            let session = crate::nodes::session(&node, id as u32);
            let (rng, runtime) = (Seeded::new(rng.next_u64()), Tasks(Arc::clone(&executor)));
            let work = work(session, Arc::clone(&node), rng, runtime, Arc::clone(&counter));
            let (sender, ended) = tokio::sync::oneshot::channel();
            let task = async move {
                work.await;
                let _ = sender.send(());
            };
            Tasks(Arc::clone(&executor)).spawn("client", Box::pin(task));
            waiting.push(ended);
        }
        for ended in waiting {
            ended.await.expect("a client ends");
        }
        // What is stored is what the cache has.
        let now = node.db().now().await.expect("a time");
        let stored = node.catalog_at(now).await.expect("reads");
        let versions =
            |catalog: &Catalog| catalog.all().map(|table| (table.id, table.version)).collect::<Vec<_>>();
        assert_eq!(versions(&stored), versions(&node.catalog()));
        assert_eq!(dangling(&stored), [""; 0]);
    });
    done.load(Ordering::SeqCst)
}

#[test]
fn nothing_in_the_catalog_needs_what_is_not_there() {
    let seeds = std::env::var("CAIRN_SEEDS").map_or(40, |text| text.parse().expect("a number"));
    let mut all = 0;
    for seed in 0..seeds {
        all += run(seed);
    }
    println!("{all} statements of {seeds} seeds");
    assert!(all > seeds * CLIENTS * 5, "only {all} succeeded");
}
