//! Tests of index selection and index conditions.
//!
//! A fixed list of conditions must be planned as index scans. Random conditions must return the
//! same rows through an index as through a sequential scan, because a wrong span boundary would
//! silently lose rows.
//!
//! Set `CAIRN_SEEDS=500` to run more seeds, and `CAIRN_FIRST_SEED` to start at another seed.

use std::sync::Arc;

use cairn_kv::engine::MemEngine;
use cairn_sql::session::SqlNode;

use crate::nodes::{Client, with_node};
use crate::sink::TextSink;
use crate::world::SeededRng;
use bytes::Bytes;

impl Client {
    /// Runs `sql` through the extended protocol with parameters in text format.
    pub async fn run_prepared(&mut self, sql: &str, types: &[u32], values: &[&str]) -> Vec<String> {
        let mut output = TextSink::default();
        let values: Vec<Option<Bytes>> =
            values.iter().map(|v| (*v != "NULL").then(|| Bytes::copy_from_slice(v.as_bytes()))).collect();
        let done = async {
            self.0.parse("", sql, types).await?;
            self.0.bind("", "", &[], &values, &[]).await?;
            self.0.execute("", 0, &mut output).await?;
            self.0.sync(false, &mut output).await
        };
        if let Err(error) = done.await {
            panic!("{sql} {values:?}: {error:?}");
        }
        output.rows
    }
}

fn with_client<F: Future<Output = ()> + Send + 'static>(test: impl FnOnce(Client) -> F + Send + 'static) {
    with_node(1, |_, node| test(Client::new(&node, 1)));
}

#[test]
fn range_with_one_unknown_end_is_selective() {
    with_client(|mut client| async move {
        let setup = "CREATE TABLE r (id int PRIMARY KEY, n int, note int); CREATE INDEX ON r (n);
                     INSERT INTO r SELECT g, g, g FROM generate_series(1, 5000) g; ANALYZE r";
        client.sql(setup).await;
        client.sql("SET plan_cache_mode = force_generic_plan").await;
        client.sql("PREPARE q(int) AS SELECT note FROM r WHERE n BETWEEN 10 AND $1").await;
        let plan = client.sql("EXPLAIN EXECUTE q(20)").await.concat();
        assert!(plan.contains("r_n_idx"), "{plan}");
    });
}

/// A lookup join reads the short spans of many left rows together, and the others one at a time.
#[test]
fn lookup_join_finds_the_rows_of_short_long_and_written_spans() {
    with_client(|mut client| async move {
        client
            .sql(
                "CREATE TABLE child (id int PRIMARY KEY, parent int, note int);
                 CREATE INDEX ON child (parent);
                 INSERT INTO child SELECT g, CASE WHEN g > 1000 THEN 7 ELSE g / 3 * 2 END, g
                   FROM generate_series(1, 6000) g;
                 CREATE TABLE probe AS SELECT g, nullif(g * 37 % 700, 5) AS k FROM generate_series(1, 900) g;
                 ANALYZE",
            )
            .await;
        for change in [
            "SELECT",
            "BEGIN; DELETE FROM child WHERE id % 50 = 0",
            "UPDATE child SET parent = 9 WHERE id < 9",
        ] {
            client.sql(change).await;
            // The first is read from the index alone.
            for column in ["id", "note"] {
                let query = |key: &str| {
                    format!(
                        "SELECT g, count({column}), sum({column}) FROM probe LEFT JOIN child ON {key} = k GROUP BY g ORDER BY g"
                    )
                };
                client.sql("RESET enable_hashjoin").await;
                let expected = client.sql(&query("parent + 0")).await;
                client.sql("SET enable_hashjoin = off").await;
                let plan = client.sql(&format!("EXPLAIN {}", query("parent"))).await.concat();
                assert!(plan.contains("Lookup"), "{plan}");
                assert_eq!(client.sql(&query("parent")).await, expected);
            }
        }
    });
}

/// Selective conditions on the table `t` of `SETUP`.
const CONDITIONS: &[&str] = &[
    "id = 77",
    "id = 77::bigint",
    "id = 77::smallint",
    "id = 77.0",
    "id = 77::float8",
    "id = 3000000000",
    "id < 50.5",
    "id BETWEEN 100 AND 120",
    "id > 100 AND id < 120::bigint AND id <> 110",
    "big = 770",
    "big = 770.0::float8",
    "amount = 77",
    "amount = 7.70",
    "ratio = 77",
    "ratio = 77::real",
    "ratio = ANY (ARRAY[7, 77]::real[])",
    "id = 77::real",
    "id < 50.5::real",
    "label = 'name 77'::name",
    "label = current_user",
    "id IN (1, 5, 9, 5, NULL)",
    "id IN (1, 5.5, 9)",
    "id = ANY (ARRAY[3, 1, 2])",
    "id = ANY (ARRAY[3, 1, 2]::bigint[])",
    "id = ANY ('{3,NULL,1}')",
    "id = 5 OR id = 50",
    "id = 5 OR id IN (7, 8) OR id BETWEEN 20 AND 22",
    "id < 5 OR id > 1995",
    "(id < 5 OR id > 1995) AND id IN (3, 1999, 1000)",
    "id = 5 OR big = 770",
    "id = 5 OR (big = 770 AND name IS NOT NULL)",
    "kind = 3 AND big = 1030",
    "kind IN (3, 4) AND big IN (1030, 1040)",
    "(kind, big) > (9, 19900)",
    "(kind, big) >= (9, 19900) AND kind < 10",
    "(kind, big) = (3, 1030)",
    "(kind, big) IN ((3, 1030), (4, 1040))",
    "name = 'name 77'",
    "name LIKE 'name 77%'",
    "name LIKE 'name 7\\_%' OR name = 'name 8'",
    "name ~ '^name 77'",
    "name ^@ 'name 199' OR name = 'x'",
    "code = 'c7'",
    "code = 'c7'::text",
    "missing IS NULL AND id < 5000",
    "missing = 9",
    "at > timestamptz '2024-01-02 09:10'",
    "at > timestamptz '2024-01-02 09:10' + interval '10 minutes'",
    "at > now() + interval '100 years'",
    "at >= '2024-01-01 00:10' AND at < '2024-01-01 00:15'",
    "day = '2024-01-20'",
    "is_odd AND is_odd IS NOT NULL AND id < 50",
    "is_rare",
    "is_rare IS TRUE",
    "NOT id > 5",
    "NOT (id > 5 OR big = 20)",
    "NOT (id >= 5 OR NOT is_odd)",
    "id IN (SELECT v FROM few)",
    "EXISTS (SELECT 1 FROM few WHERE v = big)",
];

/// Creates and analyzes a table of 2,000 rows with many indexes, and a small table to join with.
const SETUP: &[&str] = &[
    "CREATE TABLE t (id int PRIMARY KEY, big bigint NOT NULL, kind int NOT NULL, amount numeric(10, 2), ratio float8, name text,
       code char(5), missing int, at timestamptz NOT NULL, day date, is_odd bool, is_rare bool, label varchar)",
    "INSERT INTO t SELECT i, i * 10, i % 10, i / 10.0, i, 'name ' || i, 'c' || i, CASE WHEN i % 400 <> 0 THEN i % 1000 END,
       timestamptz '2024-01-01' + i * interval '1 minute', date '2024-01-01' + i / 10, i % 2 = 1, i % 500 = 0, 'name ' || i
       FROM generate_series(1, 2000) i",
    "CREATE INDEX t_big ON t (big)",
    "CREATE INDEX t_kind ON t (kind, big)",
    "CREATE INDEX t_amount ON t (amount)",
    "CREATE INDEX t_ratio ON t (ratio DESC)",
    "CREATE INDEX t_name ON t (name)",
    "CREATE INDEX t_label ON t (label)",
    "CREATE INDEX t_code ON t (code)",
    "CREATE INDEX t_missing ON t (missing)",
    "CREATE INDEX t_at ON t (at)",
    "CREATE INDEX t_day ON t (day)",
    "CREATE INDEX t_rare ON t (is_rare)",
    "CREATE TABLE few (v bigint PRIMARY KEY)",
    "INSERT INTO few VALUES (5), (50), (500)",
    "ANALYZE",
];

#[test]
fn selective_conditions_use_an_index() {
    with_client(|mut client| async move {
        for sql in SETUP {
            client.sql(sql).await;
        }
        let mut missed = Vec::new();
        for condition in CONDITIONS {
            let query = format!("SELECT id FROM t WHERE {condition} ORDER BY id");
            let plan = client.sql(&format!("EXPLAIN {query}")).await.join("\n");
            let found = client.sql(&query).await;
            client.sql("SET enable_indexscan = off").await;
            client.sql("SET enable_nestloop = off").await;
            let all = client.sql(&query).await;
            client.sql("RESET enable_indexscan").await;
            client.sql("RESET enable_nestloop").await;
            assert_eq!(found, all, "{condition}\n{plan}");
            if plan.contains("Seq Scan on t") || !plan.contains("Index Cond") {
                missed.push(format!("{condition}\n{plan}"));
            }
        }
        assert!(missed.is_empty(), "conditions that did not use an index:\n{}", missed.join("\n\n"));
        client.0.close().await;
    });
}

#[test]
fn min_and_max_read_one_end_of_an_index() {
    with_client(|mut client| async move {
        for sql in SETUP {
            client.sql(sql).await;
        }
        for (query, expected) in [
            ("SELECT max(big) FROM t", "20000"),
            ("SELECT min(missing), max(missing) FROM t", "0|999"),
            ("SELECT max(big) FROM t WHERE kind = 3", "19930"),
            ("SELECT min(id) FROM t WHERE id > 77 AND is_odd", "79"),
            ("SELECT max(code) FILTER (WHERE code < 'c2'), min(at) FROM t", "c1999|2024-01-01 00:01:00+00"),
            ("SELECT max(id) + 1 FROM t WHERE id < 0", "NULL"),
            ("SELECT DISTINCT ON (big) big FROM t ORDER BY big LIMIT 1", "10"),
            ("SELECT DISTINCT big FROM t ORDER BY big DESC LIMIT 1", "20000"),
            (
                "SELECT day, count(*), min(id) FROM t GROUP BY day ORDER BY day DESC LIMIT 1",
                "2024-07-19|1|2000",
            ),
        ] {
            let plan = client.sql(&format!("EXPLAIN {query}")).await.join("\n");
            assert!(!plan.contains("Seq Scan"), "{query}\n{plan}");
            assert_eq!(client.sql(query).await, [expected], "{query}\n{plan}");
        }
        client.0.close().await;
    });
}

#[test]
fn group_aggregate_over_index_matches_hash_aggregate() {
    with_client(|mut client| async move {
        client.sql("CREATE TABLE t (id int PRIMARY KEY, k int, v int, b bool)").await;
        let rows = "SELECT g, nullif(g / 3, 77), g % 7 - 3, g % 5 > 0 FROM generate_series(1, 15500) g";
        client.sql(&format!("INSERT INTO t {rows}")).await;
        client.sql("CREATE INDEX ON t (k DESC, v, b); ANALYZE").await;
        let groups = "SELECT k, count(*), count(v) FILTER (WHERE b), sum(v), avg(v), min(v), max(v), bool_and(b) FROM t GROUP BY k";
        let sorted = format!("{groups} ORDER BY k DESC LIMIT 5100");
        let plan = client.sql(&format!("EXPLAIN {sorted}")).await.join("\n");
        assert!(plan.contains("GroupAggregate"), "{plan}");
        let found = client.sql(&sorted).await;
        let by_hash = client.sql(&format!("SELECT * FROM ({groups}) q ORDER BY k DESC")).await;
        assert_eq!(found, by_hash[..5100]);
        client.0.close().await;
    });
}

#[test]
fn partial_index_is_used_for_its_own_predicate() {
    with_client(|mut client| async move {
        client.sql("CREATE TABLE t (id int PRIMARY KEY, a int, b bool)").await;
        client.sql("INSERT INTO t SELECT g, g, g % 2 = 0 FROM generate_series(1, 2000) g").await;
        for condition in
            ["a > 1990", "(a > 1990) IS TRUE", "NOT (a <= 1990 OR a IS NULL)", "NOT (a <= 1990 OR b)"]
        {
            client.sql(&format!("CREATE INDEX few_rows ON t (a) WHERE {condition}; ANALYZE")).await;
            let plan = client.sql(&format!("EXPLAIN SELECT id FROM t WHERE {condition}")).await.join("\n");
            assert!(plan.contains("few_rows"), "{condition}\n{plan}");
            client.sql("DROP INDEX few_rows").await;
        }
        client.0.close().await;
    });
}

#[test]
fn most_common_values_ignore_char_padding() {
    with_client(|mut client| async move {
        client.sql("CREATE TABLE orders (id int PRIMARY KEY, state char(10))").await;
        client.sql("INSERT INTO orders SELECT i, CASE i % 4 WHEN 0 THEN 'open' ELSE 'done' END FROM generate_series(1, 2000) i").await;
        client.sql("ANALYZE").await;
        let plan = client.sql("EXPLAIN SELECT * FROM orders WHERE state = 'open'").await.join("\n");
        assert!(plan.contains("rows=500 "), "{plan}");
        client.0.close().await;
    });
}

#[test]
fn unanalyzed_table_is_estimated_from_its_size() {
    with_client(|mut client| async move {
        client.sql("CREATE TABLE notes (id int PRIMARY KEY, note text)").await;
        let plan = client.sql("EXPLAIN SELECT * FROM notes").await.join("\n");
        assert!(plan.contains("rows=1000 "), "{plan}");
        for first in (0..1000).step_by(20) {
            let rows = format!("SELECT i, repeat('x', 400) FROM generate_series({first}, {first} + 19) i");
            client.sql(&format!("INSERT INTO notes {rows}")).await;
        }
        let plan = client.sql("EXPLAIN SELECT * FROM notes n").await.join("\n");
        let rows = plan.split("rows=").nth(1).and_then(|rest| rest.split(' ').next()?.parse::<u32>().ok());
        assert!(rows.is_some_and(|rows| rows > 1000), "{plan}");
        client.0.close().await;
    });
}

#[test]
fn cached_plan_is_replaced_when_table_grows() {
    with_client(|mut client| async move {
        client.sql("CREATE TABLE notes (id int PRIMARY KEY, note text)").await;
        client.sql("INSERT INTO notes VALUES (0, 'first')").await;
        client.sql("ANALYZE notes").await;
        client.sql("PREPARE all_notes AS SELECT * FROM notes").await;
        let plan = client.sql("EXPLAIN EXECUTE all_notes").await.join("\n");
        assert!(plan.contains("rows=1 "), "{plan}");
        for first in (1..2000).step_by(20) {
            let rows = format!("SELECT i, repeat('x', 400) FROM generate_series({first}, {first} + 19) i");
            client.sql(&format!("INSERT INTO notes {rows}")).await;
        }
        client.sql("SELECT pg_sleep(2)").await;
        let plan = client.sql("EXPLAIN EXECUTE all_notes").await.join("\n");
        let rows = plan.split("rows=").nth(1).and_then(|rest| rest.split(' ').next()?.parse::<u32>().ok());
        assert!(rows.is_some_and(|rows| rows > 1000), "{plan}");
        client.0.close().await;
    });
}

#[test]
fn cached_plan_in_function_is_replaced_when_table_grows() {
    with_client(|mut client| async move {
        client.sql("CREATE TABLE notes (id int PRIMARY KEY, rank int UNIQUE, note text)").await;
        client.sql("INSERT INTO notes VALUES (1, -1, 'first'), (2, -2, 'second'); ANALYZE notes").await;
        // The order of the rows shows which index the plan uses.
        let body = "BEGIN RETURN ARRAY(SELECT note FROM notes WHERE rank IN (-1, -2)); END";
        client.sql(&format!("CREATE FUNCTION two() RETURNS text[] LANGUAGE plpgsql AS $${body}$$")).await;
        assert_eq!(client.sql("SELECT two()").await, ["{first,second}"]);
        for first in (3..2000).step_by(20) {
            let rows =
                format!("SELECT i, -i, repeat('x', 400) FROM generate_series({first}, {first} + 19) i");
            client.sql(&format!("INSERT INTO notes {rows}")).await;
        }
        client.sql("SELECT pg_sleep(2)").await;
        assert_eq!(client.sql("SELECT two()").await, ["{second,first}"]);
        client.0.close().await;
    });
}

#[test]
fn string_compared_with_name_is_not_truncated() {
    with_client(|mut client| async move {
        let (long, name) = ("repeat('x', 70)", "repeat('x', 63)::name");
        let compared = format!("SELECT {long}::varchar = {name}, {name} < {long}::char(70)");
        assert_eq!(client.sql(&compared).await, ["f|t"]);
        client.0.close().await;
    });
}

/// Returns a random SQL literal of type `ty`, which is sometimes an extreme value or NULL.
fn random_literal(rng: &SeededRng, ty: &str) -> String {
    let small = rng.below(12) as i64 - 3;
    let pick = |items: &[&str]| items[rng.below(items.len() as u64) as usize].to_owned();
    let extreme = rng.below(5) == 0;
    let value = match ty {
        "smallint" if extreme => pick(&["-32768", "32767"]),
        "int" if extreme => pick(&["-2147483648", "2147483647", "40000"]),
        "bigint" if extreme => pick(&[
            "-9223372036854775808",
            "9223372036854775807",
            "9007199254740993",
            "9007199254740992",
            "3000000000",
        ]),
        "float8" | "real" if extreme => {
            pick(&["NaN", "Infinity", "-Infinity", "-0.0", "9007199254740992", "1e300", "2.5"])
                .replace("1e300", if ty == "real" { "1e30" } else { "1e300" })
        }
        "numeric" if extreme => {
            pick(&["NaN", "Infinity", "-Infinity", "2.50", "9007199254740993", "3000000000.5", "0.1"])
        }
        "smallint" | "int" | "bigint" => small.to_string(),
        "float8" | "real" | "numeric" => pick(&["0", "1", "1.5", "2", "-1", "3", "2.5"]),
        "text" | "varchar" | "char(3)" => pick(&["", "a", "ab", "ab ", "abc", "b", "B", "é", "a%", "a_"]),
        "date" => pick(&["2024-01-01", "2024-01-02", "infinity", "-infinity", "2024-03-31"]),
        "timestamp" => {
            pick(&["2024-01-01", "2024-01-01 12:00", "2024-01-02", "infinity", "2024-03-31 02:30"])
        }
        "bool" => pick(&["true", "false"]),
        other => unreachable!("no literals for type {other}"),
    };
    if rng.below(12) == 0 { "NULL".into() } else { format!("'{value}'") }
}

const COLUMNS: &[(&str, &str)] = &[
    ("id", "int"),
    ("s", "smallint"),
    ("b", "bigint"),
    ("f", "float8"),
    ("r", "real"),
    ("n", "numeric"),
    ("x", "text"),
    ("c", "char(3)"),
    ("v", "varchar"),
    ("d", "date"),
    ("ts", "timestamp"),
    ("o", "bool"),
];

/// Returns a random type that is comparable with `ty`.
fn comparable_type(rng: &SeededRng, ty: &str) -> &'static str {
    let kinds: &[&'static str] = match ty {
        "smallint" | "int" | "bigint" | "float8" | "real" | "numeric" => {
            &["smallint", "int", "bigint", "float8", "real", "numeric"]
        }
        "text" | "varchar" | "char(3)" => &["text", "varchar", "char(3)"],
        "date" | "timestamp" => &["date", "timestamp"],
        _ => &["bool"],
    };
    kinds[rng.below(kinds.len() as u64) as usize]
}

fn random_condition(rng: &SeededRng, depth: u64) -> String {
    if depth > 0 && rng.below(2) == 0 {
        let connective = if rng.below(2) == 0 { " AND " } else { " OR " };
        let items: Vec<String> = (0..2 + rng.below(2)).map(|_| random_condition(rng, depth - 1)).collect();
        return format!("({})", items.join(connective));
    }
    // Prefer the first three columns, so that conditions often constrain the same column.
    let (name, ty) = COLUMNS[rng.below(if rng.below(2) == 0 { 3 } else { COLUMNS.len() as u64 }) as usize];
    let kind = if rng.below(2) == 0 { ty } else { comparable_type(rng, ty) };
    let value = || format!("{}::{kind}", random_literal(rng, kind));
    let comparison = ["=", "<", "<=", ">", ">=", "="][rng.below(6) as usize];
    match rng.below(10) {
        0 => format!("{name} IS NULL"),
        1 => format!("{name} IS NOT NULL"),
        2 => format!("{name} IN ({}, {}, {})", value(), value(), value()),
        3 if kind != "char(3)" => format!("{name} = ANY (ARRAY[{}, {}])", value(), value()),
        4 if ty == "text" || ty == "varchar" => {
            let pattern = ["a%", "ab", "a\\%%", "%", "_b%", "é%", "a%c"][rng.below(7) as usize];
            format!("{name} LIKE '{pattern}'")
        }
        5 => {
            let (s, b) = (random_literal(rng, "smallint"), random_literal(rng, "bigint"));
            format!("(s, b) {comparison} ({s}::smallint, {b}::bigint)")
        }
        6 => format!("{name} BETWEEN {} AND {}", value(), value()),
        _ => format!("{name} {comparison} {}", value()),
    }
}

#[test]
#[ignore = "long"]
fn index_scans_match_sequential_scans_for_random_conditions() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse().expect("a number"));
    let first: u64 = number("CAIRN_FIRST_SEED").unwrap_or(0);
    let seeds: u64 = number("CAIRN_SEEDS").unwrap_or(6);
    for seed in first..first + seeds {
        with_client(move |client| run_seed(client, seed));
    }
}

async fn run_seed(mut client: Client, seed: u64) {
    let rng = SeededRng::new(seed);
    let columns: Vec<String> = COLUMNS.iter().skip(1).map(|(name, ty)| format!("{name} {ty}")).collect();
    client.sql(&format!("CREATE TABLE t (id int PRIMARY KEY, {})", columns.join(", "))).await;
    let sort_option = || ["", " DESC", " NULLS FIRST", " DESC NULLS LAST"][rng.below(4) as usize];
    client
        .sql(&format!("CREATE INDEX t_sb ON t (s{}, b{}, x{})", sort_option(), sort_option(), sort_option()))
        .await;
    client.sql(&format!("CREATE INDEX t_bs ON t (b{}, s{})", sort_option(), sort_option())).await;
    for (name, _) in &COLUMNS[3..] {
        client
            .sql(&format!("CREATE INDEX t_{name} ON t ({name}{}, s{})", sort_option(), sort_option()))
            .await;
    }
    for id in 0..150i64 {
        let values: Vec<String> = COLUMNS.iter().skip(1).map(|(_, ty)| random_literal(&rng, ty)).collect();
        client.sql(&format!("INSERT INTO t VALUES ({}, {})", id - 3, values.join(", "))).await;
    }
    if seed.is_multiple_of(2) {
        client.sql("ANALYZE").await;
    }
    let mut by_index = 0;
    for n in 0..250 {
        let condition = random_condition(&rng, 2);
        let query = match rng.below(3) {
            0 => format!("SELECT s, b, id FROM t WHERE {condition} ORDER BY s, b, id LIMIT 7"),
            1 => format!("SELECT b, s FROM t WHERE {condition} ORDER BY b DESC, s LIMIT 5"),
            _ => format!("SELECT id FROM t WHERE {condition} ORDER BY id"),
        };
        client.sql("SET enable_seqscan = off").await;
        let found = client.sql(&query).await;
        let plan = client.sql(&format!("EXPLAIN {query}")).await.join("\n");
        by_index += usize::from(plan.contains("Index Cond"));
        client.sql("SET enable_seqscan = on").await;
        client.sql("SET enable_indexscan = off").await;
        let all = client.sql(&query).await;
        client.sql("SET enable_indexscan = on").await;
        assert_eq!(found, all, "seed {seed}, condition {n}: {query}\n{plan}");
    }
    assert!(by_index > 100, "only {by_index} conditions used an index");
    client.0.close().await;
}

/// Parameter values are known only at execution. Both custom and generic plans must handle them.
#[test]
fn index_conditions_work_with_parameters() {
    const INT8: u32 = 20;
    with_client(|mut client| async move {
        for sql in SETUP {
            client.sql(sql).await;
        }
        let by_id = "SELECT id FROM t WHERE id = $1";
        assert_eq!(client.run_prepared(by_id, &[INT8], &["77"]).await, ["77"]);
        assert_eq!(client.run_prepared(by_id, &[INT8], &["4294967373"]).await, [""; 0]);
        assert_eq!(client.run_prepared(by_id, &[INT8], &["NULL"]).await, [""; 0]);
        let below = "SELECT count(*) FROM t WHERE id < $1";
        assert_eq!(client.run_prepared(below, &[INT8], &["4294967373"]).await, ["2000"]);
        let any = "SELECT id FROM t WHERE id = ANY ($1) ORDER BY id";
        assert_eq!(client.run_prepared(any, &[], &["{5,NULL,3,5}"]).await, ["3", "5"]);
        let page = "SELECT kind, big FROM t WHERE (kind, big) > ($1, $2) ORDER BY kind, big LIMIT 2";
        assert_eq!(client.run_prepared(page, &[], &["3", "19930"]).await, ["4|40", "4|140"]);
        let like = "SELECT id FROM t WHERE name LIKE $1 ORDER BY id";
        // Repeat more often than custom plans are tried before the generic plan is considered.
        for _ in 0..4 {
            assert_eq!(client.run_prepared(like, &[], &["name 199_"]).await.len(), 10);
            assert_eq!(client.run_prepared(like, &[], &["%ame 199_"]).await.len(), 10);
            assert_eq!(client.run_prepared(like, &[], &["name 7"]).await, ["7"]);
        }
        client.0.close().await;
    });
}

#[test]
fn a_second_equality_on_a_key_avoids_reading_its_entries() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t AS SELECT g % 50 AS k, g % 50 AS v FROM generate_series(1, 1000) g; CREATE INDEX ON t (k)").await;
        client.sql("SET enable_seqscan = off").await;
        // The division fails if the scan reads a row with key 0.
        let query = "SELECT (SELECT count(*) FROM t WHERE 9 / v > 0 AND k = g AND k IN (1, 3)) FROM generate_series(0, 3) g";
        assert_eq!(client.sql(query).await, ["0", "20", "0", "20"]);
    });
}

#[test]
fn correlated_index_scans_share_iterators() {
    let (mut world, engine) = (crate::world::World::new(1), Arc::new(MemEngine::new()));
    world.engine = engine.clone();
    let db = world.open(crate::nodes::config());
    world.executor.run(async move {
        let node = SqlNode::open(db).await.expect("opens");
        let mut client = Client::new(&node, 1);
        // Parent 7 has more children than one batch reads.
        let setup = "CREATE TABLE child (id int PRIMARY KEY, parent int, n int); CREATE INDEX ON child (parent);
            INSERT INTO child SELECT g, CASE WHEN g > 3000 THEN 7 ELSE g * 37 % 1000 END, g % 5
            FROM generate_series(1, 3200) g; ANALYZE child; SET enable_seqscan = off";
        client.sql(setup).await;
        // A batch leaves out spans with unresolved intents.
        client.sql("SELECT pg_sleep(5)").await;
        let parents = "(SELECT g * 7 % 1100 AS id FROM generate_series(1, 600) g) p";
        for query in [
            "SELECT ARRAY(SELECT n FROM child WHERE parent = p.id ORDER BY id) FROM PARENTS",
            "SELECT (SELECT id FROM child WHERE parent = p.id ORDER BY id LIMIT 1) FROM PARENTS",
            "SELECT c.id FROM PARENTS, LATERAL (SELECT id FROM child WHERE parent = p.id ORDER BY id LIMIT 2) c",
        ] {
            let query = query.replace("PARENTS", parents);
            // A volatile function keeps the key from being computed ahead.
            let single = query.replace("= p.id", "= (SELECT p.id WHERE random() < 2)");
            let before = engine.iterators_opened();
            let rows = client.sql(&query).await;
            let opened = engine.iterators_opened() - before;
            assert!(opened < 30, "{query} opened {opened} iterators");
            assert_eq!(rows, client.sql(&single).await, "{query}");
        }
    });
}

#[test]
fn range_partitions_are_read_one_after_another_in_the_order_of_their_key() {
    with_node(0, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.script(
            "CREATE TABLE t (k int, n int) PARTITION BY RANGE (k); CREATE INDEX ON t (k); CREATE INDEX ON t (n)
             CREATE TABLE b PARTITION OF t FOR VALUES FROM (10) TO (20)
             CREATE TABLE c PARTITION OF t FOR VALUES FROM (20) TO (MAXVALUE)
             CREATE TABLE a PARTITION OF t FOR VALUES FROM (0) TO (10)
             INSERT INTO t VALUES (25, 1), (5, 4), (15, 3), (1, 2); SET enable_seqscan = off
             PREPARE q (int) AS SELECT k FROM t WHERE k < $1 ORDER BY k DESC LIMIT 2",
        ).await;
        let mut check = async |query: &str, rows: &str, merges: bool| {
            client.script(&format!("{query} => {rows}")).await;
            let plan = client.sql(&format!("EXPLAIN {}", query.rsplit(';').next().unwrap())).await.join("\n");
            assert_eq!((plan.contains("Merge Append"), plan.contains("Sort")), (merges, false), "{plan}");
        };
        check("SELECT k FROM t ORDER BY k LIMIT 3", "1,5,15", false).await;
        check("SELECT k FROM t ORDER BY k DESC LIMIT 3", "25,15,5", false).await;
        check("EXECUTE q (20)", "15,5", false).await;
        check("SELECT k FROM t ORDER BY n LIMIT 3", "25,1,15", true).await;
        let default = "CREATE TABLE d PARTITION OF t DEFAULT; INSERT INTO t VALUES (-1, 0), (NULL, 0)";
        check(&format!("{default}; SELECT k FROM t ORDER BY k LIMIT 2"), "-1,1", true).await;
        let descending = "CREATE TABLE u (k int PRIMARY KEY) PARTITION BY RANGE (k DESC);
            CREATE TABLE high PARTITION OF u FOR VALUES FROM (20) TO (10);
            CREATE TABLE low PARTITION OF u FOR VALUES FROM (10) TO (0); INSERT INTO u VALUES (5), (15)";
        check(&format!("{}; SELECT k FROM u ORDER BY k", descending.replace('\n', "")), "5,15", true).await;
    });
}
