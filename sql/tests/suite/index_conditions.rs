//! Conditions that an index answers: a list of those that must be, and random ones, whose answers must be those of a
//! scan of the whole table. A span of keys with a wrong end would lose rows without a word.
//!
//! `CAIRN_SEEDS=500` searches longer than the suite does, `CAIRN_FIRST_SEED` elsewhere.

use crate::nodes::{Client, with_node};
use crate::sink::Texts;
use crate::world::Seeded;
use bytes::Bytes;

impl Client {
    /// Runs a prepared statement; parameters are text.
    async fn prepared(&mut self, sql: &str, types: &[u32], values: &[&str]) -> Vec<String> {
        let mut answers = Texts::default();
        let values: Vec<Option<Bytes>> =
            values.iter().map(|v| (*v != "NULL").then(|| Bytes::copy_from_slice(v.as_bytes()))).collect();
        let done = async {
            self.0.parse("", sql, types).await?;
            self.0.bind("", "", &[], &values, &[]).await?;
            self.0.execute("", 0, &mut answers).await?;
            self.0.sync(false, &mut answers).await
        };
        if let Err(error) = done.await {
            panic!("{sql} {values:?}: {error:?}");
        }
        answers.rows
    }
}

fn with_client<F: Future<Output = ()> + Send + 'static>(then: impl FnOnce(Client) -> F + Send + 'static) {
    with_node(1, |_, node| then(Client::new(&node, 1)));
}

/// Conditions on the table `t` below, each of which few of its rows fulfil.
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

/// Tables of a few thousand rows.
const TABLES: &[&str] = &[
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
fn conditions_are_answered_from_an_index() {
    with_client(|mut client| async move {
        for sql in TABLES {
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
        assert!(missed.is_empty(), "not from an index:\n{}", missed.join("\n\n"));
        client.0.close().await;
    });
}

#[test]
fn min_and_max_are_an_end_of_an_index() {
    with_client(|mut client| async move {
        for sql in TABLES {
            client.sql(sql).await;
        }
        for (query, answer) in [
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
            assert_eq!(client.sql(query).await, [answer], "{query}\n{plan}");
        }
        client.0.close().await;
    });
}

#[test]
fn groups_in_the_order_of_an_index_are_those_found_by_hash() {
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
fn a_partial_index_is_found_by_its_own_condition() {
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
fn common_values_count_whatever_their_padding() {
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
fn a_table_never_analyzed_counts_by_its_size() {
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
fn a_plan_that_is_kept_notices_that_its_table_has_grown() {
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
fn so_does_the_plan_of_a_statement_in_a_routine() {
    with_client(|mut client| async move {
        client.sql("CREATE TABLE notes (id int PRIMARY KEY, rank int UNIQUE, note text)").await;
        client.sql("INSERT INTO notes VALUES (1, -1, 'first'), (2, -2, 'second'); ANALYZE notes").await;
        // Rows come in the order of the index that is read.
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
fn a_string_that_is_compared_with_a_name_is_not_cut() {
    with_client(|mut client| async move {
        let (long, name) = ("repeat('x', 70)", "repeat('x', 63)::name");
        let compared = format!("SELECT {long}::varchar = {name}, {name} < {long}::char(70)");
        assert_eq!(client.sql(&compared).await, ["f|t"]);
        client.0.close().await;
    });
}

/// Values of a type as SQL, extremes among them.
fn literal(rng: &Seeded, ty: &str) -> String {
    let small = rng.below(12) as i64 - 3;
    let pick = |items: &[&str]| items[rng.below(items.len() as u64) as usize].to_owned();
    let odd = rng.below(5) == 0;
    let value = match ty {
        "smallint" if odd => pick(&["-32768", "32767"]),
        "int" if odd => pick(&["-2147483648", "2147483647", "40000"]),
        "bigint" if odd => pick(&[
            "-9223372036854775808",
            "9223372036854775807",
            "9007199254740993",
            "9007199254740992",
            "3000000000",
        ]),
        "float8" | "real" if odd => {
            pick(&["NaN", "Infinity", "-Infinity", "-0.0", "9007199254740992", "1e300", "2.5"])
                .replace("1e300", if ty == "real" { "1e30" } else { "1e300" })
        }
        "numeric" if odd => {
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
        other => unreachable!("no values of {other}"),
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

/// A type that a column is compared with.
fn other_type(rng: &Seeded, ty: &str) -> &'static str {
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

fn condition(rng: &Seeded, depth: u64) -> String {
    if depth > 0 && rng.below(2) == 0 {
        let word = if rng.below(2) == 0 { " AND " } else { " OR " };
        let items: Vec<String> = (0..2 + rng.below(2)).map(|_| condition(rng, depth - 1)).collect();
        return format!("({})", items.join(word));
    }
    // Few columns, so that conditions meet.
    let (name, ty) = COLUMNS[rng.below(if rng.below(2) == 0 { 3 } else { COLUMNS.len() as u64 }) as usize];
    let kind = if rng.below(2) == 0 { ty } else { other_type(rng, ty) };
    let value = || format!("{}::{kind}", literal(rng, kind));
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
            let (s, b) = (literal(rng, "smallint"), literal(rng, "bigint"));
            format!("(s, b) {comparison} ({s}::smallint, {b}::bigint)")
        }
        6 => format!("{name} BETWEEN {} AND {}", value(), value()),
        _ => format!("{name} {comparison} {}", value()),
    }
}

#[test]
fn random_conditions_find_what_a_whole_scan_finds() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse().expect("a number"));
    let first: u64 = number("CAIRN_FIRST_SEED").unwrap_or(0);
    let seeds: u64 = number("CAIRN_SEEDS").unwrap_or(6);
    for seed in first..first + seeds {
        with_client(move |client| one_seed(client, seed));
    }
}

async fn one_seed(mut client: Client, seed: u64) {
    let rng = Seeded::new(seed);
    let columns: Vec<String> = COLUMNS.iter().skip(1).map(|(name, ty)| format!("{name} {ty}")).collect();
    client.sql(&format!("CREATE TABLE t (id int PRIMARY KEY, {})", columns.join(", "))).await;
    let turn = || ["", " DESC", " NULLS FIRST", " DESC NULLS LAST"][rng.below(4) as usize];
    client.sql(&format!("CREATE INDEX t_sb ON t (s{}, b{}, x{})", turn(), turn(), turn())).await;
    client.sql(&format!("CREATE INDEX t_bs ON t (b{}, s{})", turn(), turn())).await;
    for (name, _) in &COLUMNS[3..] {
        client.sql(&format!("CREATE INDEX t_{name} ON t ({name}{}, s{})", turn(), turn())).await;
    }
    for id in 0..150i64 {
        let values: Vec<String> = COLUMNS.iter().skip(1).map(|(_, ty)| literal(&rng, ty)).collect();
        client.sql(&format!("INSERT INTO t VALUES ({}, {})", id - 3, values.join(", "))).await;
    }
    if seed.is_multiple_of(2) {
        client.sql("ANALYZE").await;
    }
    let mut by_index = 0;
    for n in 0..250 {
        let condition = condition(&rng, 2);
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

/// Parameters: values that are known at execution only, and plans that suit them.
#[test]
fn parameters_are_values() {
    const INT8: u32 = 20;
    with_client(|mut client| async move {
        for sql in TABLES {
            client.sql(sql).await;
        }
        let by_id = "SELECT id FROM t WHERE id = $1";
        assert_eq!(client.prepared(by_id, &[INT8], &["77"]).await, ["77"]);
        assert_eq!(client.prepared(by_id, &[INT8], &["4294967373"]).await, [""; 0]);
        assert_eq!(client.prepared(by_id, &[INT8], &["NULL"]).await, [""; 0]);
        let below = "SELECT count(*) FROM t WHERE id < $1";
        assert_eq!(client.prepared(below, &[INT8], &["4294967373"]).await, ["2000"]);
        let any = "SELECT id FROM t WHERE id = ANY ($1) ORDER BY id";
        assert_eq!(client.prepared(any, &[], &["{5,NULL,3,5}"]).await, ["3", "5"]);
        let page = "SELECT kind, big FROM t WHERE (kind, big) > ($1, $2) ORDER BY kind, big LIMIT 2";
        assert_eq!(client.prepared(page, &[], &["3", "19930"]).await, ["4|40", "4|140"]);
        let like = "SELECT id FROM t WHERE name LIKE $1 ORDER BY id";
        // More often than a plan is tried.
        for _ in 0..4 {
            assert_eq!(client.prepared(like, &[], &["name 199_"]).await.len(), 10);
            assert_eq!(client.prepared(like, &[], &["%ame 199_"]).await.len(), 10);
            assert_eq!(client.prepared(like, &[], &["name 7"]).await, ["7"]);
        }
        client.0.close().await;
    });
}

#[test]
fn a_costly_plan_is_made_for_its_values_each_time() {
    with_client(|mut client| async move {
        for sql in TABLES {
            client.sql(sql).await;
        }
        client.sql("PREPARE cheap AS SELECT count(*) FROM t WHERE big = $1").await;
        client.sql("PREPARE costly AS SELECT count(*) FROM t a, t b WHERE a.big + $1 < 0 AND a.ratio < b.ratio + 1").await;
        for _ in 0..7 {
            client.sql("EXECUTE cheap (10); EXECUTE costly (10)").await;
        }
        let runs = "SELECT name, generic_plans, custom_plans FROM pg_prepared_statements ORDER BY name";
        assert_eq!(client.sql(runs).await, ["cheap|2|5", "costly|0|7"]);
        client.0.close().await;
    });
}
