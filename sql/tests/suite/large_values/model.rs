//! Runs random statements on tables with large values and on a model: the same tables with each
//! value shortened to its 10-character seed. Results and errors must agree, and the stored chunks
//! must be exactly those of the current values. Set `CAIRN_SEEDS` to run more cases.

use std::sync::Arc;

use cairn_kv::sim::SimRng;
use cairn_sql::session::SqlNode;

use super::chunk_keys;
use crate::nodes::{Client, with_nodes};

/// How often a value repeats its seed, by the seed modulo 4: inline, 1 chunk, and 2 chunks.
const REPEATS: [usize; 4] = [1, 900, 6600, 26300];

const SCHEMAS: &[&str] = &[
    "CREATE TABLE t (id int PRIMARY KEY, n int, a text NOT NULL, b text)",
    "CREATE TABLE t (id int UNIQUE, n int CHECK (n <> 4), a text, b text); CREATE INDEX ON t (n)",
    "CREATE TABLE t (id int PRIMARY KEY, n int, a text, b text); CREATE INDEX ON t (left(a, 10));
     CREATE INDEX ON t (n) WHERE b IS NOT NULL",
    "CREATE TABLE t (id int PRIMARY KEY, n int, a text CHECK (a IS NOT NULL), b text,
        g text GENERATED ALWAYS AS (b) STORED)",
    "CREATE TABLE t (id int PRIMARY KEY, n int, a text NOT NULL, b text) PARTITION BY RANGE (id);
     CREATE TABLE low (b text, a text NOT NULL, n int, id int NOT NULL); CREATE INDEX ON low (n, left(a, 10));
     ALTER TABLE t ATTACH PARTITION low FOR VALUES FROM (0) TO (4); CREATE TABLE high PARTITION OF t DEFAULT",
    "CREATE TABLE t (id int PRIMARY KEY, n int, a text, b text);
     CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.b := OLD.a; RETURN NEW; END';
     CREATE TRIGGER f BEFORE UPDATE ON t FOR EACH ROW WHEN (NEW.n > 3) EXECUTE FUNCTION f()",
    "CREATE TABLE t (id int PRIMARY KEY, n int, a text NOT NULL, b text); CREATE INDEX ON t (n, left(b, 10));
     CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.n := OLD.n + 1; RETURN NEW; END';
     CREATE TRIGGER f BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION f()",
    "CREATE TABLE t (id int PRIMARY KEY, n int, a text, b text);
     CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN IF OLD.id % 2 = 0 THEN RETURN OLD; END IF; RETURN coalesce(NEW, OLD); END';
     CREATE TRIGGER f BEFORE UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION f()",
    "CREATE TABLE t (id int PRIMARY KEY, n int REFERENCES t ON UPDATE CASCADE ON DELETE CASCADE, a text, b text)",
];

/// Each `#` becomes a random digit below 8.
const STATEMENTS: &[&str] = &[
    "INSERT INTO t VALUES (#, #, v(#), v(#))",
    "INSERT INTO t SELECT i, i, v(i + #), v(nullif(i, #)) FROM generate_series(0, #) i ON CONFLICT DO NOTHING",
    "INSERT INTO t SELECT #, n, b, a FROM t WHERE id = #",
    "INSERT INTO t VALUES (#, #, v(#)) ON CONFLICT (id) DO UPDATE SET n = excluded.n",
    "INSERT INTO t VALUES (#, #, v(#)) ON CONFLICT (id) DO UPDATE SET b = excluded.a WHERE t.a > v(#)",
    "INSERT INTO t VALUES (#, #, v(#)) ON CONFLICT (id) DO UPDATE SET n = # RETURNING b",
    "INSERT INTO t VALUES (#, #, v(#), v(nullif(# % 2, 0))) ON CONFLICT (id) DO UPDATE SET b = coalesce(excluded.b, t.b)",
    "INSERT INTO t VALUES (#, #, v(#), v(#)) ON CONFLICT (id) DO UPDATE SET b = coalesce(t.b, excluded.b)",
    "UPDATE t SET b = CASE WHEN id < # THEN b WHEN id < # THEN v(#) END, a = a",
    "UPDATE t SET b = coalesce(CASE WHEN n > # THEN b END, nullif(a, v(#))) WHERE id = #",
    "UPDATE t SET b = CASE WHEN b IS NULL THEN v(#) ELSE b END, n = least(octet_length(a), #)",
    "DELETE FROM t WHERE id > # AND b IS NULL",
    "SELECT t.id, s.b IS NULL, octet_length(t.a) % 10 FROM t LEFT JOIN t s ON s.id = t.n + #",
    "SELECT a, b IS NULL FROM t WHERE b IS NOT NULL AND a > v(#)",
    "UPDATE t SET n = # WHERE id = #",
    "UPDATE t SET n = # WHERE id = # AND a > v(#) RETURNING b",
    "UPDATE t SET n = # WHERE n > # RETURNING to_jsonb(t) ->> 'a'",
    "UPDATE t SET n = # WHERE id > # AND b IS NOT NULL",
    "UPDATE t SET a = v(#) WHERE id = #",
    "UPDATE t SET b = NULL WHERE id IN (#, #)",
    "UPDATE t SET a = b, b = a WHERE id > #",
    "UPDATE t SET id = # WHERE id = #",
    "UPDATE t SET b = s.a FROM t s WHERE t.id = s.id + #",
    "UPDATE t SET n = # FROM t s WHERE t.a = s.b AND s.id = #",
    "UPDATE t SET n = (SELECT count(*) FROM t s WHERE s.a = t.b) WHERE id < #",
    "DELETE FROM t WHERE id = #",
    "DELETE FROM t WHERE n = # RETURNING a",
    "DELETE FROM t WHERE b IN (SELECT a FROM t WHERE id = #)",
    "WITH d AS (DELETE FROM t WHERE id = # RETURNING *) INSERT INTO t SELECT id, n, a, a FROM d",
    "MERGE INTO t USING generate_series(#, 7) i ON id = i WHEN MATCHED AND n = # THEN DELETE
     WHEN MATCHED AND n > # THEN UPDATE SET b = v(#) WHEN MATCHED THEN UPDATE SET n = #
     WHEN NOT MATCHED THEN INSERT VALUES (i, i, v(#), v(#))",
    "SAVEPOINT s; UPDATE t SET a = v(#); DELETE FROM t WHERE id > #; ROLLBACK TO s",
    "DECLARE c CURSOR FOR TABLE t; UPDATE t SET a = v(#) WHERE id > #; FETCH ALL c; CLOSE c",
    "SELECT a, n FROM t WHERE id = #",
    "SELECT id, b FROM t WHERE n >= # AND b IS NOT NULL",
    "SELECT id, n FROM t WHERE left(a, 10) = left(v(#), 10)",
    "SELECT b FROM t WHERE id > # ORDER BY id DESC LIMIT 2 FOR UPDATE SKIP LOCKED",
    "SELECT count(*), count(b), max(a) FROM t",
    "SELECT t.id, s.a FROM t JOIN t s ON s.id = t.n",
    "ALTER TABLE t ALTER a TYPE text USING a || ''",
    "CREATE INDEX IF NOT EXISTS later ON t (left(a, 10), id)",
    "ALTER TABLE t ADD CONSTRAINT c CHECK (b <> v(#)); ALTER TABLE t DROP CONSTRAINT c",
    "CREATE TABLE u AS TABLE t; TRUNCATE t; INSERT INTO t SELECT id, n, a, b FROM u; DROP TABLE u",
];

#[test]
#[ignore = "long"]
fn random_statements_match_the_model_and_leak_no_chunks() {
    let seeds = std::env::var("CAIRN_SEEDS").map_or(SCHEMAS.len(), |seeds| seeds.parse().expect("a number"));
    for seed in 0..seeds {
        with_nodes(seed as u64, async move |_, nodes| run_case(seed, &nodes[seed % 2]).await);
    }
}

async fn run_case(seed: usize, node: &Arc<SqlNode>) {
    let (rng, mut clients) = (SimRng::new(seed as u64), [Client::new(node, 1), Client::new(node, 2)]);
    for (client, (name, repeats)) in clients.iter_mut().zip([("actual", REPEATS), ("model", [1; 4])]) {
        let setup = format!(
            "CREATE SCHEMA {name}; SET search_path = {name}; CREATE FUNCTION v(x int) RETURNS text IMMUTABLE
             RETURN repeat(lpad(x::text, 10, '0'), (ARRAY{repeats:?})[x % 4 + 1]); {};
             INSERT INTO t SELECT i, 0, v(i), v(i + 1) FROM generate_series(0, 5) i",
            SCHEMAS[seed % SCHEMAS.len()]
        );
        client.sql(&setup).await;
    }
    for _ in 0..20 {
        let level = rng.choose(&["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]);
        let mut sql = format!("BEGIN ISOLATION LEVEL {level}; SET LOCAL enable_seqscan = {};", rng.one_in(2));
        for _ in 0..=rng.below(3) {
            let fill = |c| if c == '#' { char::from(b'0' + rng.below(8) as u8) } else { c };
            sql.extend(rng.choose(STATEMENTS).chars().map(fill).chain([';']));
        }
        let mut outcomes = Vec::new();
        for (client, repeats) in clients.iter_mut().zip([REPEATS, [1; 4]]) {
            let result = client.run(&sql).await.map(|rows| shorten(&rows, repeats));
            let result = result.map_err(|error| error.message().to_owned());
            let table = client.sql("COMMIT; TABLE t").await;
            let values = table.iter().flat_map(|row| row.split('|')).filter(|value| value.len() > 10);
            let chunks: usize = values.map(|value| value.len().div_ceil(256 << 10)).sum();
            outcomes.push(((result, shorten(&table, repeats)), chunks));
        }
        assert_eq!(outcomes[0].0, outcomes[1].0, "seed {seed}: {sql}");
        assert!(
            outcomes[0].0.0.as_ref().err().is_none_or(|error| error.contains("violate")),
            "{sql}: {outcomes:?}"
        );
        assert_eq!(chunk_keys(node).await.len(), outcomes[0].1, "seed {seed}: {sql}");
    }
}

/// Checks that each value is complete, replaces it with its seed, and sorts the rows.
fn shorten(rows: &[String], repeats: [usize; 4]) -> Vec<Vec<String>> {
    let seed_of = |value: &str| {
        let Some(seed) = value.get(..10) else { return value.to_owned() };
        let is_complete = value == seed.repeat(repeats[seed.parse::<usize>().expect("a seed") % 4]);
        assert!(is_complete, "value {seed} has {} bytes", value.len());
        seed.to_owned()
    };
    let mut rows: Vec<Vec<String>> = rows.iter().map(|row| row.split('|').map(seed_of).collect()).collect();
    rows.sort();
    rows
}
