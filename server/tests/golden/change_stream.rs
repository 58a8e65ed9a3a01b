//! Runs random transactions on a cluster and on PostgreSQL, and compares the decoded changes.
//!
//! A statement that changes several rows selects them by a range of the primary key, so both
//! servers visit them in the same order. `CAIRN_FIRST_SEED` and `CAIRN_SEEDS` select other cases.

use std::time::{Duration, Instant};
use std::{env, thread};

use cairn_kv::sim::SimRng;
use cairn_server::cli::demo::Demo;

use crate::postgresql::PostgreSql;
use crate::session::Session;

const TRANSACTIONS: usize = 40;

const SCHEMA: &str = "
    CREATE TABLE team (id int PRIMARY KEY, rank int UNIQUE);
    CREATE TABLE lead (id int PRIMARY KEY, team int UNIQUE REFERENCES team ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE item (id int PRIMARY KEY, n int, note text);
    CREATE TABLE audit (op text, id int);
    CREATE TABLE part (id int PRIMARY KEY, n int) PARTITION BY RANGE (id);
    CREATE TABLE low PARTITION OF part FOR VALUES FROM (MINVALUE) TO (5);
    CREATE TABLE high PARTITION OF part DEFAULT;
    CREATE TABLE bulk (id int PRIMARY KEY, n int);
    CREATE TABLE document (id int PRIMARY KEY, body text);
    CREATE TABLE shifting (id int PRIMARY KEY, n bigint);
    ALTER TABLE audit REPLICA IDENTITY FULL;
    CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
        INSERT INTO audit VALUES (TG_WHEN || TG_OP, coalesce(NEW.id, OLD.id));
        RETURN coalesce(NEW, OLD);
    END$$;
    CREATE TRIGGER early BEFORE UPDATE ON item FOR EACH ROW EXECUTE FUNCTION audit();
    CREATE TRIGGER late AFTER INSERT OR DELETE ON item FOR EACH ROW EXECUTE FUNCTION audit();
    CREATE CONSTRAINT TRIGGER deferred AFTER INSERT ON lead INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION audit();
    CREATE PUBLICATION p FOR TABLE team, lead, item (id, n) WHERE (id % 3 > 0), part, shifting
        WITH (publish_via_partition_root);
    SET enable_seqscan = off; SET enable_bitmapscan = off";

const SHARDS: [&str; 3] = [
    "ALTER TABLE team SPLIT AT VALUES (5) WITH NEW SHARD",
    "ALTER TABLE item SPLIT AT VALUES (3) WITH NEW SHARD",
    "ALTER TABLE bulk SPLIT AT VALUES (700) WITH NEW SHARD",
];

/// `$a` and `$b` stand for random numbers below 10.
const STATEMENTS: &[&str] = &[
    "INSERT INTO team VALUES ($a, $b)",
    "INSERT INTO team VALUES ($b, NULL), ($a, $a) ON CONFLICT DO NOTHING",
    "UPDATE team SET rank = $b WHERE id = $a",
    "UPDATE team SET id = $b WHERE id = $a",
    "DELETE FROM team WHERE id = $a",
    "INSERT INTO lead SELECT $a, min(id) FROM team WHERE id >= $b",
    "UPDATE lead SET team = $b WHERE id = $a",
    "INSERT INTO item VALUES ($a, $b, 'new') ON CONFLICT (id) DO UPDATE SET n = item.n + 1",
    "INSERT INTO item SELECT g, 0 FROM generate_series($a, $b, -1) g",
    "UPDATE item SET n = n + 1, note = NULL WHERE id BETWEEN $a AND $b",
    "UPDATE item SET id = $b WHERE id = $a",
    "DELETE FROM item WHERE id BETWEEN $a AND $b",
    "MERGE INTO item USING (SELECT $a AS id) s ON item.id = s.id WHEN MATCHED AND n > $b THEN DELETE
         WHEN MATCHED THEN UPDATE SET n = $b WHEN NOT MATCHED THEN INSERT VALUES (s.id, $b)",
    "ALTER TABLE item REPLICA IDENTITY FULL",
    "ALTER TABLE item REPLICA IDENTITY DEFAULT",
    "INSERT INTO part VALUES ($a, 0), ($b, 1)",
    "UPDATE part SET id = $b WHERE id = $a",
    "TRUNCATE part",
    "TRUNCATE low",
    "TRUNCATE team, audit RESTART IDENTITY CASCADE",
    "INSERT INTO bulk SELECT g, $a FROM generate_series(1300, 1, -1) g",
    "UPDATE bulk SET n = n + 1 WHERE id BETWEEN $a AND 1200",
    "DELETE FROM bulk WHERE id BETWEEN 1 AND 1300",
    "INSERT INTO document VALUES ($a % 2, repeat('$b', 300000)) ON CONFLICT (id) DO UPDATE SET body = excluded.body",
    "DELETE FROM document WHERE id = $a % 2",
    "INSERT INTO shifting VALUES ($a, $b) ON CONFLICT (id) DO UPDATE SET n = $b",
    "ALTER TABLE shifting ALTER n TYPE numeric USING n * 100",
    "ALTER TABLE shifting ADD extra int DEFAULT $a",
    "ALTER TABLE shifting DROP extra",
    "ALTER PUBLICATION p ADD TABLE audit",
    "ALTER PUBLICATION p DROP TABLE audit",
    "CREATE TABLE brief AS SELECT generate_series($a, $b) AS n",
    "DROP TABLE brief",
    "DO $$BEGIN INSERT INTO part VALUES ($a, 2); INSERT INTO part VALUES ($b, 3);
         EXCEPTION WHEN unique_violation THEN DELETE FROM part WHERE id = $a; END$$",
    // PostgreSQL can misplace a message that ends a subtransaction, so a row follows each.
    "SELECT pg_logical_emit_message(true, 'text', 'number $a') IS NULL; INSERT INTO audit VALUES ('sent')",
    "INSERT INTO audit SELECT 'sent' WHERE pg_logical_emit_message(true, 'bytes', '$b'::bytea) > '0/0'",
    "SAVEPOINT outer_point",
    "ROLLBACK TO outer_point",
];

/// Returns the changes in both formats. Of `pgoutput`, it leaves out OIDs and positions.
const READS: [&str; 2] = [
    "SELECT CASE WHEN length(data) > 1000 THEN md5(data) ELSE data END AS data
     FROM pg_logical_slot_get_changes('everything', NULL, NULL, 'include-xids', '0', 'skip-empty-xacts', '1')",
    "SELECT tag, encode(CASE WHEN tag IN ('I', 'U', 'D') THEN substr(data, 6) WHEN tag = 'T' THEN substr(data, 2, 5)
         WHEN tag = 'M' THEN substr(data, 11) END, 'escape')
     FROM (SELECT chr(get_byte(data, 0)) AS tag, data FROM pg_logical_slot_get_binary_changes(
         'published', NULL, NULL, 'proto_version', '1', 'publication_names', 'p', 'messages', 'true')) changes
     WHERE tag <> 'R'",
];

#[test]
#[ignore = "needs PostgreSQL 18"]
fn random_transactions_are_decoded_as_in_postgresql() {
    let postgresql = PostgreSql::start();
    let runtime = cairn_server::cli::build_runtime().unwrap();
    let demo = runtime.block_on(Demo::start(3)).unwrap();
    let number = |name: &str, default: u64| env::var(name).map_or(default, |value| value.parse().unwrap());
    let first = number("CAIRN_FIRST_SEED", 0);
    for seed in first..first + number("CAIRN_SEEDS", 2) {
        let database = format!("seed_{seed}");
        let addresses = [postgresql.address(), demo.nodes()[seed as usize % 3].sql_addr()];
        let mut sessions = addresses.map(|address| {
            Session::connect(address, "postgres").query(&format!("CREATE DATABASE {database}"));
            Session::connect_to(address, "postgres", &database)
        });
        compare_streams(&mut sessions, seed);
        sessions.into_iter().for_each(Session::end);
    }
    runtime.block_on(demo.stop(Duration::ZERO)).unwrap();
}

fn compare_streams(sessions: &mut [Session; 2], seed: u64) {
    let rng = SimRng::stream(seed, "change stream");
    assert!(run(sessions, SCHEMA));
    for split in SHARDS.iter().filter(|_| !seed.is_multiple_of(2)) {
        // A new cluster refuses until its nodes have replicas.
        let start = Instant::now();
        while sessions[1].query(split).contains("ERROR") {
            assert!(start.elapsed() < Duration::from_secs(60), "{}", sessions[1].query(split));
            thread::sleep(Duration::from_millis(100));
        }
    }
    for slot in ["'everything', 'test_decoding'", "'published', 'pgoutput'"] {
        assert!(run(sessions, &format!("SELECT FROM pg_create_logical_replication_slot({slot})")));
    }
    for _ in 0..TRANSACTIONS {
        let isolation = rng.choose(&["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]);
        let mut script = format!("BEGIN ISOLATION LEVEL {isolation}");
        run(sessions, &script);
        for _ in 0..rng.between(1, 12) {
            let [a, b] = [(); 2].map(|()| rng.below(10).to_string());
            let sql =
                format!("SAVEPOINT step; {}", rng.choose(STATEMENTS).replace("$a", &a).replace("$b", &b));
            script += &format!(";\n{sql}");
            if !run(sessions, &sql) {
                script += "; ROLLBACK TO step";
                assert!(run(sessions, "ROLLBACK TO step"));
            }
        }
        run(sessions, if rng.one_in(10) { "ROLLBACK" } else { "COMMIT" });
        for read in READS {
            let [expected, found] = Session::query_all(sessions, read, false);
            assert!(!expected.contains("ERROR"), "{expected}");
            let difference = expected.lines().zip(found.lines()).find(|(a, b)| a != b);
            assert!(expected == found, "seed {seed}: {difference:?} after\n{script}");
        }
    }
    assert!(run(
        sessions,
        "SELECT pg_drop_replication_slot('everything'), pg_drop_replication_slot('published')"
    ));
}

/// Runs statements on both servers, and returns whether they have succeeded.
fn run(sessions: &mut [Session; 2], sql: &str) -> bool {
    let [expected, found] = Session::query_all(sessions, sql, false);
    assert_eq!(expected.contains("ERROR"), found.contains("ERROR"), "{sql}\n{expected}\n{found}");
    !expected.contains("ERROR")
}
