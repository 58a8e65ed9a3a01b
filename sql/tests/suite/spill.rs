//! Tests of spilling to disk.
//!
//! Queries that cover every spilling operator run on random tables, and must return the same rows
//! with the minimum `work_mem` as with a large one. Temporary files must be removed when their
//! statement ends, even if it fails.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::nodes::{Client, with_node};
use crate::world::{SeededRng, World};
use cairn_sql::SqlState;
use cairn_sql::session::SqlNode;

/// Runs `test` with a session of a new node.
fn with_client<F: Future<Output = ()> + Send + 'static>(
    seed: u64,
    test: impl FnOnce(World, Arc<SqlNode>, Client) -> F + Send + 'static,
) {
    with_node(seed, |world, node| {
        let client = Client::new(&node, 1);
        test(world, node, client)
    });
}

fn temporary_files(node: &SqlNode) -> Vec<String> {
    let names = node.db().store().env().disk.list().expect("the disk lists");
    names.into_iter().filter(|name| name.starts_with("spill-")).collect()
}

/// Each query is paired with whether its output is totally ordered.
const QUERIES: &[(&str, bool)] = &[
    ("SELECT * FROM t ORDER BY s, n DESC, id", true),
    ("SELECT id, s FROM t ORDER BY length(s) NULLS FIRST, k, id DESC LIMIT 900 OFFSET 5", true),
    ("SELECT DISTINCT k, s FROM t", false),
    ("SELECT DISTINCT ON (k) k, s, id FROM t ORDER BY k, s, id", true),
    ("SELECT k, count(*), sum(n), avg(f), min(s), max(n), array_agg(id) FROM t GROUP BY k", false),
    (
        "SELECT s, count(DISTINCT k), sum(f), string_agg(s, ',') FILTER (WHERE id % 2 = 0) FROM t GROUP BY s",
        false,
    ),
    ("SELECT count(DISTINCT s), sum(DISTINCT n), count(DISTINCT id) FROM t", false),
    ("SELECT t.id, u.id, t.s, u.s FROM t JOIN u ON t.k = u.k AND t.f < u.f", false),
    ("SELECT t.id, u.id, t.s, u.s FROM t LEFT JOIN u ON t.k = u.k AND t.f < u.f", false),
    ("SELECT t.id, u.id, t.s, u.s FROM t RIGHT JOIN u ON t.s = u.s", false),
    ("SELECT t.id, u.id, t.s, u.n FROM t FULL JOIN u ON t.k = u.k AND t.s = u.s", false),
    ("SELECT id, s FROM t WHERE EXISTS (SELECT 1 FROM u WHERE u.k = t.k AND u.f < t.f)", false),
    ("SELECT id, s FROM t WHERE NOT EXISTS (SELECT 1 FROM u WHERE u.k = t.k AND u.f < t.f)", false),
    ("SELECT t.id, u.id FROM (SELECT * FROM t WHERE id < 12) t JOIN u ON t.f < u.f", false),
    ("SELECT t.id, u.id, u.s FROM (SELECT * FROM t WHERE id < 12) t LEFT JOIN u ON t.f * 4 < u.f", false),
    ("SELECT t.id, u.id, u.s FROM (SELECT * FROM t WHERE id < 12) t FULL JOIN u ON t.k = u.k", false),
    (
        "SELECT t.id FROM (SELECT * FROM t WHERE id < 12) t WHERE NOT EXISTS (SELECT 1 FROM u WHERE t.f < u.f)",
        false,
    ),
    ("SELECT k, s FROM t UNION SELECT k, s FROM u", false),
    ("SELECT k, s FROM t INTERSECT SELECT k, s FROM u", false),
    ("SELECT k FROM t INTERSECT ALL SELECT k FROM u", false),
    ("SELECT k, s FROM t EXCEPT SELECT k, s FROM u", false),
    ("SELECT s FROM t EXCEPT ALL SELECT s FROM u", false),
    ("WITH q AS MATERIALIZED (SELECT * FROM t) SELECT a.id, b.s FROM q a JOIN q b ON a.id = b.id + 1", false),
    (
        "SELECT id, sum(n) OVER (PARTITION BY k ORDER BY s, id), lag(s, 3) OVER (ORDER BY f, id), count(*) OVER (ORDER BY f) FROM t",
        false,
    ),
    (
        "SELECT id, count(*) OVER (PARTITION BY k), max(s) OVER (ORDER BY n RANGE BETWEEN 2.5 PRECEDING AND 1 FOLLOWING), sum(f) OVER (ORDER BY id ROWS 300 PRECEDING EXCLUDE CURRENT ROW) FROM t",
        false,
    ),
    ("SELECT k, s, count(*), min(id) FROM t GROUP BY CUBE (k, s)", false),
    (
        "SELECT k, percentile_disc(0.5) WITHIN GROUP (ORDER BY s), mode() WITHIN GROUP (ORDER BY n), rank(50) WITHIN GROUP (ORDER BY f) FROM t GROUP BY k",
        false,
    ),
    ("SELECT k, s FROM t ORDER BY s FETCH FIRST 100 ROWS WITH TIES", false),
    ("SELECT t.id, x.id FROM t, LATERAL (SELECT * FROM u WHERE u.id = t.id ORDER BY u.s) x", false),
];

async fn fill(client: &mut Client, table: &str, rng: &SeededRng) {
    // Few distinct keys give large groups. With a single key, hash partitioning cannot split the
    // input at all.
    let keys = [1, 3, 40, 2000][rng.below(4) as usize];
    let texts = [2, 300, 5000][rng.below(3) as usize];
    let rows = 300 + rng.below(900);
    let text = format!("CREATE TABLE {table} (id int PRIMARY KEY, k int, s text, n numeric, f float8)");
    client.run(&text).await.expect("creates");
    let mut values = Vec::new();
    for id in 0..rows {
        let number = |bound: u64| match rng.below(12) {
            0 => "NULL".to_owned(),
            _ => rng.below(bound).to_string(),
        };
        let s = match rng.below(12) {
            0 => "NULL".into(),
            _ => format!("repeat('{}', {})", rng.below(texts), 1 + rng.below(2) * 60),
        };
        let (k, n, f) = (number(keys), number(1000), number(1000));
        values.push(format!("({id}, {k}, {s}, {n} / 7.0, {f} / 8.0)"));
    }
    client.run(&format!("INSERT INTO {table} VALUES {}", values.join(", "))).await.expect("inserts");
}

#[test]
#[ignore = "long"]
fn spilled_results_match_in_memory_results() {
    let seeds = std::env::var("CAIRN_SEEDS").map_or(4, |n| n.parse().expect("a number"));
    let first: u64 = std::env::var("CAIRN_FIRST_SEED").map_or(0, |n| n.parse().expect("a number"));
    for seed in first..first + seeds {
        with_client(seed, move |_, node, mut client| async move {
            let rng = SeededRng::new(seed);
            fill(&mut client, "t", &rng).await;
            fill(&mut client, "u", &rng).await;
            let mut spilled = 0;
            for (query, ordered) in QUERIES {
                let before = node.next_temp_file();
                let mut results = Vec::new();
                for (memory, hash) in [("1GB", "on"), ("64kB", "on"), ("64kB", "off")] {
                    let settings = format!("SET work_mem = '{memory}'; SET enable_hashjoin = {hash}");
                    client.run(&settings).await.expect("sets");
                    if hash == "off" && !query.contains("id < 12") {
                        continue;
                    }
                    let mut rows = client.run(query).await.unwrap_or_else(|e| panic!("{query}: {e:?}"));
                    if !ordered {
                        rows.sort();
                    }
                    results.push(rows);
                    assert_eq!(temporary_files(&node), [""; 0], "{query}");
                }
                for result in &results[1..] {
                    let differs = results[0].iter().zip(result).find(|(a, b)| a != b);
                    assert!(
                        result.len() == results[0].len() && differs.is_none(),
                        "seed {seed}, {query}: {} and {} rows, {differs:?}",
                        results[0].len(),
                        result.len()
                    );
                }
                spilled += u64::from(node.next_temp_file() > before + 1);
            }
            assert!(spilled > 4, "seed {seed}: only {spilled} queries spilled");
        });
    }
}

#[test]
fn a_hash_join_under_a_limit_keeps_the_order_when_it_spills() {
    with_client(1, |_, node, mut client| async move {
        let schema = "CREATE TABLE t (id int PRIMARY KEY, k int); CREATE TABLE u (k int, s text)
            INSERT INTO t SELECT g, g * 7 % 4000 FROM generate_series(1, 30000) g
            INSERT INTO u SELECT g % 2000, repeat('x', 100) || g % 2000 FROM generate_series(1, 3000) g
            ANALYZE";
        client.script(schema).await;
        for from in [
            "id, s FROM t JOIN u USING (k)",
            "id, s FROM t LEFT JOIN u USING (k)",
            "id, k FROM t WHERE NOT EXISTS (SELECT FROM u WHERE u.k = t.k AND u.s > 'x')",
        ] {
            let query = format!("SELECT {from} ORDER BY id LIMIT 700");
            let plan = client.sql(&format!("EXPLAIN {query}")).await.concat();
            assert!(plan.contains("Hash Cond") && !plan.contains("Sort"), "{plan}");
            let expected = client.sql(&query.replace("BY id", "BY id + 0")).await;
            for (memory, spills) in [("64kB", true), ("1GB", false)] {
                client.sql(&format!("SET work_mem = '{memory}'")).await;
                let before = node.next_temp_file();
                assert_eq!(client.sql(&query).await, expected, "{memory}: {query}");
                assert_eq!(node.next_temp_file() > before + 1, spills, "{memory}: {query}");
            }
        }
        let selective = "EXPLAIN SELECT id FROM t JOIN u USING (k) WHERE s = 'y' ORDER BY id LIMIT 1";
        let plan = client.sql(selective).await.concat();
        assert!(plan.contains("Sort"), "{plan}");
    });
}

#[test]
fn temporary_files_are_bounded_and_end_with_their_statement() {
    with_client(1, |world, node, mut client| async move {
        let sorted = "SELECT repeat('x', 100) || g AS s FROM generate_series(1, 20000) g ORDER BY s DESC";
        client.run("SET work_mem = '64kB'").await.expect("sets");
        assert_eq!(client.run(sorted).await.expect("spills").len(), 20000);

        client.run("SET temp_file_limit = '1MB'").await.expect("sets");
        let error = client.run(sorted).await.expect_err("sort exceeds the limit");
        assert_eq!(error.state(), SqlState::CONFIGURATION_LIMIT);
        assert_eq!(error.message(), "temporary file size exceeds temp_file_limit (1024kB)");
        assert_eq!(temporary_files(&node), [""; 0]);
        // The failed statement has released its share of the limit.
        client.run("SELECT DISTINCT g FROM generate_series(1, 20000) g").await.expect("fits");

        client.run("RESET temp_file_limit").await.expect("sets");
        world.spill_disk_full.store(true, Ordering::SeqCst);
        let error = client.run(sorted).await.expect_err("disk is full");
        assert_eq!(error.state(), SqlState::DISK_FULL);
        assert_eq!(temporary_files(&node), [""; 0]);
        world.spill_disk_full.store(false, Ordering::SeqCst);
        assert_eq!(client.run(sorted).await.expect("spills").len(), 20000);

        // A starting node removes leftover spill files.
        let disk = node.db().store().env().disk.clone();
        disk.open("spill-7", true).expect("creates");
        let db = node.db().clone();
        SqlNode::open(db).await.expect("opens");
        assert_eq!(temporary_files(&node), [""; 0]);
    });
}

#[test]
fn chained_ctes_are_not_inlined_without_bound() {
    with_client(1, |_, _, mut client| async move {
        let table =
            |n: u32| format!("c{} AS NOT MATERIALIZED (SELECT a.n + b.n AS n FROM c{n} a, c{n} b)", n + 1);
        let tables: Vec<String> = (0..30).map(table).collect();
        let query = format!("WITH c0 AS (SELECT 1 AS n), {} SELECT n FROM c30", tables.join(", "));
        assert_eq!(client.run(&query).await.expect("plans"), ["1073741824"]);
    });
}

#[test]
fn trigger_and_foreign_key_queues_spill() {
    with_client(1, |_, node, mut client| async move {
        let definitions = "
            CREATE TABLE parent (id int PRIMARY KEY, s text);
            CREATE TABLE kept (id int REFERENCES parent);
            CREATE INDEX ON kept (id);
            CREATE TABLE owned (id int PRIMARY KEY REFERENCES parent ON DELETE CASCADE);
            CREATE TABLE log (place int GENERATED ALWAYS AS IDENTITY, was int, s text);
            CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$
                BEGIN INSERT INTO log (was, s) VALUES (OLD.id, TG_OP); RETURN NULL; END $$;
            CREATE FUNCTION sum_up() RETURNS trigger LANGUAGE plpgsql AS $$
                BEGIN
                    INSERT INTO log (was, s)
                        SELECT count(*), max(n.s) FROM o JOIN n ON o.id = n.id AND o.s <> n.s;
                    RETURN NULL;
                END $$;
            CREATE TRIGGER a AFTER UPDATE ON parent FOR EACH ROW EXECUTE FUNCTION note();
            CREATE TRIGGER b AFTER UPDATE ON parent REFERENCING OLD TABLE AS o NEW TABLE AS n
                FOR EACH STATEMENT EXECUTE FUNCTION sum_up();
            CREATE TRIGGER c AFTER DELETE ON owned FOR EACH ROW EXECUTE FUNCTION note();
            INSERT INTO parent SELECT g, repeat('x', 50) FROM generate_series(1, 2500) g;
            INSERT INTO owned SELECT id FROM parent;
            INSERT INTO kept VALUES (2400);
            SET work_mem = '64kB'";
        client.run(definitions).await.expect("defines");
        let before = node.next_temp_file();
        client.run("UPDATE parent SET s = 'y' || id").await.expect("updates");
        assert!(node.next_temp_file() > before + 1, "nothing spilled");
        let in_order =
            "SELECT count(*), count(DISTINCT was), bool_and(was = place) FROM log WHERE s = 'UPDATE'";
        assert_eq!(client.run(in_order).await.expect("reads"), ["2500|2500|t"]);
        let whole = "SELECT was, s FROM log WHERE s <> 'UPDATE'";
        assert_eq!(client.run(whole).await.expect("reads"), ["2500|y999"]);

        let error = client.run("DELETE FROM parent").await.expect_err("one row is still referenced");
        assert_eq!(error.state(), SqlState::FOREIGN_KEY_VIOLATION);
        client.run("DELETE FROM parent WHERE id <> 2400").await.expect("deletes");
        let gone = "SELECT count(DISTINCT was), (SELECT count(*) FROM owned) FROM log WHERE s = 'DELETE'";
        assert_eq!(client.run(gone).await.expect("reads"), ["2499|1"]);
        assert_eq!(temporary_files(&node), [""; 0]);
    });
}

#[test]
fn operators_that_cannot_spill_have_a_memory_limit() {
    with_client(1, |_, _, mut client| async move {
        client.run("SET work_mem = '64kB'").await.expect("sets");
        let large_query = "SELECT repeat('x', 1000) || g FROM generate_series(1, 20000) g";
        for query in [
            format!("SELECT 'y' NOT IN ({large_query})"),
            format!("SELECT cardinality(ARRAY({large_query}))"),
            format!("SELECT cardinality(array_agg(DISTINCT s)) FROM ({large_query}) q (s)"),
            format!("SELECT length(string_agg(s, ',') OVER ()) FROM ({large_query}) q (s)"),
        ] {
            let error = client.run(&query).await.expect_err(&query);
            assert_eq!(error.state(), SqlState::OUT_OF_MEMORY, "{query}: {error:?}");
        }
        // Each value of a running aggregate can be as large as all preceding rows, so the window
        // operator emits only a few at a time.
        let sums = "SELECT sum(cardinality(a)), sum(n), count(*) FROM (
            SELECT array_agg(g) OVER (ORDER BY g) a, row_number() OVER (ORDER BY g) n FROM generate_series(1, 2000) g) q";
        assert_eq!(client.run(sums).await.expect("sums"), ["2001000|2001000|2000"]);
    });
}

#[test]
fn deferred_unique_checks_spill() {
    with_client(1, |_, node, mut client| async move {
        client
            .run("CREATE TABLE t (id int UNIQUE DEFERRABLE); SET work_mem = '64kB'")
            .await
            .expect("defines");
        let before = node.next_temp_file();
        client.run("INSERT INTO t SELECT g FROM generate_series(1, 3000) g").await.expect("inserts");
        assert!(node.next_temp_file() > before + 1, "nothing spilled");
        let twice = "INSERT INTO t SELECT g % 5000 FROM generate_series(4000, 9500) g";
        let error = client.run(twice).await.expect_err("duplicate keys");
        assert_eq!(error.state(), SqlState::UNIQUE_VIOLATION, "{error:?}");
        client.run("UPDATE t SET id = id + 1").await.expect("keys are unique at the end of the statement");
        assert_eq!(
            client.run("SELECT count(*), min(id), max(id) FROM t").await.expect("reads"),
            ["3000|2|3001"]
        );
        assert_eq!(temporary_files(&node), [""; 0]);
    });
}
