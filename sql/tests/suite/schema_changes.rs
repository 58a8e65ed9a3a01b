//! Tests of statements that race with a schema change or were planned before one. Most check that
//! constants and parameters are interpreted with the column's current type.

use cairn_sql::{Result, SqlState};
use cairn_sql_exec::copy::Format;

use crate::nodes::{Client, with_node, with_nodes};
use crate::sink::TextSink;

#[test]
fn add_foreign_key_waits_for_delete_in_referenced_partition() {
    with_node(1, |_, node| async move {
        let (mut deleter, mut admin) = (Client::new(&node, 1), Client::new(&node, 2));
        admin.sql("CREATE TABLE p (k int PRIMARY KEY) PARTITION BY RANGE (k)").await;
        admin.sql("CREATE TABLE part PARTITION OF p FOR VALUES FROM (0) TO (10)").await;
        admin.sql("CREATE TABLE c (k int)").await;
        admin.sql("INSERT INTO p VALUES (1); INSERT INTO c VALUES (1)").await;
        deleter.sql("BEGIN ISOLATION LEVEL READ COMMITTED; DELETE FROM part").await;
        let (added, _) = futures_util::join!(
            admin.run("ALTER TABLE c ADD FOREIGN KEY (k) REFERENCES p"),
            deleter.sql("SELECT pg_sleep(0.3); COMMIT")
        );
        assert_eq!(added.unwrap_err().state(), SqlState::FOREIGN_KEY_VIOLATION);
    });
}

#[test]
fn index_and_overload_that_its_function_would_find_do_not_both_commit() {
    const OVERLOAD: &str = "CREATE FUNCTION lower(varchar) RETURNS text IMMUTABLE RETURN 'other'";
    const UNRELATED: &str = "CREATE FUNCTION other(varchar) RETURNS text IMMUTABLE RETURN 'other'";
    const INDEX: &str = "CREATE INDEX ON t (f(x))";
    with_nodes(1, |_, [local, remote]| async move {
        let (mut first, mut second) = (Client::new(&local, 1), Client::new(&remote, 2));
        for (early, late, expected) in [
            (INDEX, OVERLOAD, Some(SqlState::FEATURE_NOT_SUPPORTED)),
            (OVERLOAD, INDEX, Some(SqlState::SERIALIZATION_FAILURE)),
            (INDEX, UNRELATED, None),
            (UNRELATED, INDEX, None),
        ] {
            for is_simultaneous in [false, true] {
                first.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public").await;
                first.sql("CREATE TABLE t (x varchar); INSERT INTO t VALUES ('A')").await;
                let body = "BEGIN RETURN lower(x); END";
                first
                    .sql(&format!(
                        "CREATE FUNCTION f(x varchar) RETURNS text IMMUTABLE LANGUAGE plpgsql AS '{body}'"
                    ))
                    .await;
                first.sql(&format!("BEGIN; {early}")).await;
                second.sql(&format!("BEGIN; {late}")).await;
                if is_simultaneous {
                    let (one, other) = futures_util::join!(first.run("COMMIT"), second.run("COMMIT"));
                    let failures = usize::from(one.is_err()) + usize::from(other.is_err());
                    assert_eq!(failures, usize::from(expected.is_some()), "{early}; {late}");
                } else {
                    first.sql("COMMIT").await;
                    let state = second.run("COMMIT").await.err().map(|error| error.state());
                    assert_eq!(state, expected, "{early}; {late}");
                }
                first.sql("DELETE FROM t; SET enable_seqscan = off").await;
                assert!(first.sql("SELECT x FROM t WHERE f(x) = 'a'").await.is_empty());
            }
        }
    });
}

/// The definition of a function `f` for an index, and a change that alters its results.
const CHANGES_OF_MEANING: [(&str, &str); 6] = [
    (
        "CREATE SCHEMA s; CREATE TEXT SEARCH CONFIGURATION c (COPY = english);
         CREATE FUNCTION f(x int) RETURNS text IMMUTABLE LANGUAGE plpgsql SET search_path = s, public
         AS $$ DECLARE name text = 'c'; BEGIN RETURN to_tsvector(name::regconfig, 'dogs ' || x); END $$",
        "CREATE TEXT SEARCH CONFIGURATION s.c (COPY = simple)",
    ),
    (
        "CREATE TEXT SEARCH CONFIGURATION c (COPY = english);
         CREATE FUNCTION f(x int) RETURNS text IMMUTABLE LANGUAGE plpgsql
         AS $$ DECLARE name text = 'c'; BEGIN RETURN to_tsvector(name::regconfig, 'dogs ' || x); END $$",
        "ALTER TEXT SEARCH CONFIGURATION c ALTER MAPPING FOR asciiword WITH simple",
    ),
    (
        "CREATE SCHEMA s; CREATE DOMAIN d AS int;
         CREATE FUNCTION f(x int) RETURNS int IMMUTABLE LANGUAGE plpgsql SET search_path = s, public
         AS 'BEGIN RETURN ((x + 0.4)::d * x)::int; END'",
        "CREATE DOMAIN s.d AS numeric",
    ),
    (
        "CREATE TABLE c (a int); CREATE FUNCTION f(x int) RETURNS int IMMUTABLE LANGUAGE plpgsql
         AS 'DECLARE v c.a%TYPE = x + 0.4; BEGIN RETURN v * v; END'",
        "ALTER TABLE c ALTER a TYPE numeric",
    ),
    (
        "CREATE TYPE c AS (a int); CREATE FUNCTION show(c) RETURNS text IMMUTABLE RETURN 'longer';
         CREATE FUNCTION f(x int) RETURNS int IMMUTABLE LANGUAGE plpgsql
         AS 'DECLARE v c; BEGIN v.a = 1; RETURN x * length(v::text); END'",
        "CREATE CAST (c AS text) WITH FUNCTION show(c)",
    ),
    (
        "CREATE FUNCTION g(x bigint) RETURNS int IMMUTABLE RETURN x;
         CREATE FUNCTION f(x int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN g(x); END'",
        "CREATE FUNCTION g(x int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN max(v) FROM t; END'",
    ),
];

#[test]
fn meaning_of_an_indexed_function_cannot_change_unnoticed() {
    const INDEX: &str = "CREATE INDEX i ON t (f(v))";
    const UNSUPPORTED: SqlState = SqlState::FEATURE_NOT_SUPPORTED;
    const CONFLICT: SqlState = SqlState::SERIALIZATION_FAILURE;
    for (definition, change) in CHANGES_OF_MEANING {
        // Each step has a session and a statement. The last one must fail.
        let schedules: [(&[(usize, &str)], SqlState); 5] = [
            (&[(0, INDEX), (1, change)], UNSUPPORTED),
            (&[(1, "BEGIN"), (1, change), (0, INDEX), (1, "COMMIT")], UNSUPPORTED),
            (&[(0, "BEGIN"), (0, INDEX), (1, change), (0, "COMMIT")], CONFLICT),
            (
                &[
                    (0, "INSERT INTO t VALUES (3)"),
                    (0, "BEGIN"),
                    (0, INDEX),
                    (1, change),
                    (0, "INSERT INTO t VALUES (3)"),
                ],
                CONFLICT,
            ),
            (
                &[
                    (0, "CREATE TEMP TABLE t (v int)"),
                    (0, INDEX),
                    (0, "DELETE FROM t"),
                    (1, change),
                    (0, "DELETE FROM t"),
                ],
                SqlState::OBJECT_NOT_IN_STATE,
            ),
        ];
        for (steps, expected) in schedules {
            let steps = steps.to_vec();
            with_nodes(1, move |_, nodes| async move {
                let mut clients = [0, 1].map(|node| Client::new(&nodes[node], 1));
                clients[0].sql(&format!("CREATE TABLE t (v int); {definition}")).await;
                let ((last_client, last), earlier) = steps.split_last().expect("there are steps");
                for (client, sql) in earlier {
                    clients[*client].sql(sql).await;
                }
                let state = clients[*last_client].run(last).await.err().map(|error| error.state());
                assert_eq!(state, Some(expected), "{steps:?}");
                clients[0].sql("ROLLBACK; DROP INDEX IF EXISTS i; DELETE FROM t").await;
            });
        }
    }
}

#[test]
fn objects_that_an_indexed_function_uses_indirectly_cannot_change() {
    const AGGREGATE: &str = "AGGREGATE total(int) (SFUNC = step, STYPE = int, INITCOND =";
    const STEP: &str = "CREATE FUNCTION h(x int, y int = 1) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT x + y';
        CREATE FUNCTION step(a int, b int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN a + h(b); END'";
    const NEW_DEFAULT: &str =
        "CREATE OR REPLACE FUNCTION h(x int, y int = 2) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT x + y'";
    const SUM: &str = "(SELECT total(v) FROM unnest(ARRAY[x]) v)";
    for (body, change) in [
        ("h(x)", NEW_DEFAULT.to_owned()),
        (SUM, NEW_DEFAULT.to_owned()),
        (SUM, format!("CREATE OR REPLACE {AGGREGATE} '5')")),
        (
            "to_tsvector('c', 'dogs')::text || x",
            "ALTER TEXT SEARCH CONFIGURATION c DROP MAPPING FOR asciiword".into(),
        ),
        ("ts_lexize('d', 'the')::text || x", "ALTER TEXT SEARCH DICTIONARY d (STOPWORDS = english)".into()),
    ] {
        for is_temporary in [false, true] {
            let change = change.clone();
            with_node(1, move |_, node| async move {
                let (mut user, mut other) = (Client::new(&node, 1), Client::new(&node, 2));
                let persistence = if is_temporary { "TEMP" } else { "" };
                user.sql(&format!(
                    "{STEP}; CREATE {AGGREGATE} '0'); CREATE TEXT SEARCH CONFIGURATION c (COPY = english);
                     CREATE TEXT SEARCH DICTIONARY d (TEMPLATE = simple);
                     CREATE FUNCTION f(x int) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RETURN {body}; END $$;
                     CREATE {persistence} TABLE t (v int); CREATE INDEX ON t (f(v)); INSERT INTO t VALUES (1)"
                )).await;
                let outcomes = [other.run(&change).await, user.run("DELETE FROM t").await];
                let expected = match is_temporary {
                    true => [None, Some(SqlState::OBJECT_NOT_IN_STATE)],
                    false => [Some(SqlState::FEATURE_NOT_SUPPORTED), None],
                };
                assert_eq!(
                    outcomes.map(|outcome| outcome.err().map(|error| error.state())),
                    expected,
                    "{body}: {change}"
                );
            });
        }
    }
}

#[test]
fn function_whose_results_depend_on_names_or_roles_cannot_be_indexed() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql(
            "CREATE ROLE team; CREATE ROLE member IN ROLE team; CREATE SCHEMA s; GRANT USAGE ON SCHEMA s TO team;
             CREATE FUNCTION s.g(int) RETURNS int IMMUTABLE RETURN 1; CREATE FUNCTION g(int) RETURNS int IMMUTABLE RETURN 2;
             CREATE FUNCTION s.h(int) RETURNS int IMMUTABLE RETURN 3; CREATE TABLE t (v int)",
        ).await;
        for (body, is_accepted) in [("g(x)", false), ("'t'::regclass::oid::int + x", false), ("h(x)", true)] {
            client.sql(&format!(
                "CREATE OR REPLACE FUNCTION f(x int) RETURNS int IMMUTABLE LANGUAGE plpgsql SET search_path = s, public
                 AS $$ BEGIN RETURN {body}; END $$; ALTER FUNCTION f OWNER TO member"
            )).await;
            let state = client.run("CREATE INDEX ON t (f(v))").await.err().map(|error| error.state());
            assert_eq!(state, (!is_accepted).then_some(SqlState::FEATURE_NOT_SUPPORTED), "{body}");
        }
        // The function is broken now, which must not block unrelated changes.
        client.sql("REVOKE team FROM member").await;
        client.sql("CREATE EXTENSION citext").await;
        let renamed = client.run("ALTER FUNCTION s.h RENAME TO old_h").await;
        assert_eq!(renamed.unwrap_err().state(), SqlState::FEATURE_NOT_SUPPORTED);
        client.sql("CREATE TEXT SEARCH CONFIGURATION c (COPY = english)").await;
        client.sql("CREATE TABLE u (language regconfig); CREATE INDEX ON u USING gin (to_tsvector(language, 'dogs'))").await;
        let changed = client.run("ALTER TEXT SEARCH CONFIGURATION c DROP MAPPING FOR asciiword").await;
        assert_eq!(changed.unwrap_err().state(), SqlState::FEATURE_NOT_SUPPORTED);
    });
}

#[test]
fn type_of_an_indexed_function_can_change_while_the_index_is_dropped() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TYPE mood AS ENUM ('a'); CREATE TABLE t (x mood)").await;
        client.sql("CREATE FUNCTION f(x mood) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS 'DECLARE m mood = x; BEGIN RETURN m IS NULL; END'").await;
        client.sql("CREATE INDEX i ON t (f(x))").await;
        client.sql("DROP INDEX i; ALTER TYPE mood RENAME VALUE 'a' TO 'b'; CREATE INDEX i ON t (f(x))").await;
    });
}

#[test]
fn drop_index_resolves_its_name_again_after_waiting() {
    with_node(1, |_, node| async move {
        let (mut first, mut second) = (Client::new(&node, 1), Client::new(&node, 2));
        first.sql("CREATE TABLE t (k int)").await;
        for (change, expected) in [
            ("DROP INDEX i; CREATE INDEX i ON t (k)", None),
            ("REINDEX TABLE t", None),
            ("DROP INDEX i", Some(SqlState::UNDEFINED_OBJECT)),
            ("ALTER INDEX i RENAME TO j", Some(SqlState::UNDEFINED_OBJECT)),
        ] {
            first.sql("CREATE INDEX i ON t (k)").await;
            first.sql(&format!("BEGIN; {change}")).await;
            let (dropped, _) =
                futures_util::join!(second.run("DROP INDEX i"), first.sql("SELECT pg_sleep(0.1); COMMIT"));
            assert_eq!(dropped.err().map(|error| error.state()), expected, "{change}");
        }
    });
}

#[test]
fn constants_use_column_type_changed_by_another_node() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut user) = (Client::new(&local, 1), Client::new(&remote, 1));
        admin.sql("CREATE TYPE e AS ENUM ('a', 'b')").await;
        admin.sql("CREATE TABLE t (k int PRIMARY KEY, v int, w e)").await;
        user.sql("INSERT INTO t VALUES (1, '1', 'a')").await;
        admin.sql("ALTER TABLE t ALTER v TYPE text").await;
        user.sql("INSERT INTO t VALUES (2, '007', 'a')").await;
        assert_eq!(user.sql("SELECT v FROM t WHERE k = 2").await, ["007"]);

        admin.sql("ALTER TYPE e RENAME VALUE 'a' TO 'old'; ALTER TYPE e RENAME VALUE 'b' TO 'a'").await;
        user.sql("INSERT INTO t VALUES (3, '3', 'a')").await;
        assert_eq!(user.sql("SELECT w::text FROM t ORDER BY k").await, ["old", "old", "a"]);
    });
}

#[test]
fn constants_use_column_type_changed_during_lock_wait() {
    with_node(1, |_, node| async move {
        let (mut user, mut admin) = (Client::new(&node, 1), Client::new(&node, 2));
        admin.sql("CREATE TABLE t (k int PRIMARY KEY, v date)").await;
        admin.sql("BEGIN; ALTER TABLE t ALTER v TYPE timestamp").await;
        futures_util::join!(
            user.sql("INSERT INTO t VALUES (1, '2020-01-01 12:30')"),
            admin.sql("SELECT pg_sleep(0.3); COMMIT")
        );
        assert_eq!(user.sql("SELECT v FROM t").await, ["2020-01-01 12:30:00"]);
    });
}

#[test]
fn plan_without_scans_sees_partition_added_by_another_node() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut user) = (Client::new(&local, 1), Client::new(&remote, 1));
        admin.sql("CREATE TABLE p (k int) PARTITION BY RANGE (k)").await;
        assert_eq!(user.sql("SELECT count(*) FROM p").await, ["0"]);
        admin.sql("CREATE TABLE part PARTITION OF p DEFAULT; INSERT INTO p VALUES (1)").await;
        assert_eq!(user.sql("SELECT count(*) FROM p").await, ["1"]);
    });
}

#[test]
fn query_with_leading_constant_rows_sees_truncate_atomically() {
    with_node(1, |_, node| async move {
        let (mut slow, mut admin) = (Client::new(&node, 1), Client::new(&node, 2));
        admin.sql("CREATE TABLE t (k int); CREATE TABLE u (k int)").await;
        admin.sql("INSERT INTO t VALUES (1); INSERT INTO u VALUES (2)").await;
        slow.sql("SET default_transaction_isolation = 'read committed'").await;
        let query = "SELECT 0 UNION ALL SELECT 0 FROM pg_sleep(1) UNION ALL SELECT k FROM t \
            UNION ALL SELECT k FROM u";
        let changes = async {
            admin.sql("SELECT pg_sleep(0.3)").await;
            admin.sql("TRUNCATE t; INSERT INTO t VALUES (3); DELETE FROM u").await;
        };
        let (seen, ()) = futures_util::join!(slow.sql(query), changes);
        assert!(seen == ["0", "0", "1", "2"] || seen == ["0", "0", "3"], "{seen:?}");
    });
}

const INSERT: &str = "INSERT INTO t VALUES ($1)";
const NOON: &str = "2020-01-01 12:30:00";

/// Sends Bind with one parameter, Execute and Sync.
async fn execute(client: &mut Client, name: &str, format: Format, value: &[u8]) -> Result<()> {
    let mut output = TextSink::default();
    let mut outcome = client.0.bind("", name, &[format], &[Some(value.to_vec().into())], &[]).await;
    if outcome.is_ok() {
        outcome = client.0.execute("", 0, &mut output).await.map(|_| ());
    }
    client.0.sync(outcome.is_err(), &mut output).await?;
    outcome
}

/// Sends Parse, Describe and Sync.
async fn describe(client: &mut Client, name: &str, sql: &str) {
    let mut output = TextSink::default();
    client.0.parse(name, sql, &[]).await.expect(sql);
    client.0.describe_statement(name, &mut output).await.expect(sql);
    client.0.sync(false, &mut output).await.expect(sql);
}

#[test]
fn parameters_use_column_type_changed_by_another_node() {
    for (name, refresh_before_bind) in [("", false), ("", true), ("named", false), ("named", true)] {
        with_nodes(1, move |_, [local, remote]| async move {
            let (mut admin, mut user) = (Client::new(&local, 1), Client::new(&remote, 1));
            admin.sql("CREATE TABLE t (v date)").await;
            user.sql("SELECT v FROM t").await;
            admin.sql("ALTER TABLE t ALTER v TYPE timestamp").await;
            user.0.parse(name, INSERT, &[]).await.expect("parsed");
            if refresh_before_bind {
                Client::new(&remote, 2).sql("SELECT v FROM t").await;
            }
            for _ in 0..2 {
                execute(&mut user, name, Format::Text, NOON.as_bytes()).await.expect("inserted");
            }
            assert_eq!(user.sql("SELECT v FROM t").await, [NOON, NOON]);
        });
    }
}

#[test]
fn parameters_use_column_type_changed_during_lock_wait() {
    for method in ["Parse", "PREPARE", "DO"] {
        with_node(1, move |_, node| async move {
            let (mut user, mut admin) = (Client::new(&node, 1), Client::new(&node, 2));
            admin.sql("CREATE TABLE t (v date)").await;
            admin.sql("BEGIN; ALTER TABLE t ALTER v TYPE timestamp").await;
            let inserts = async {
                let sql = match method {
                    "Parse" => {
                        user.0.parse("", INSERT, &[]).await.expect("parsed");
                        return execute(&mut user, "", Format::Text, NOON.as_bytes()).await;
                    }
                    "PREPARE" => format!("BEGIN; PREPARE p AS {INSERT}; EXECUTE p ('{NOON}'); COMMIT"),
                    _ => format!("DO $$ BEGIN INSERT INTO t VALUES ('{NOON}'); END $$"),
                };
                user.run(&sql).await.map(|_| ())
            };
            let (inserted, _) = futures_util::join!(inserts, admin.sql("SELECT pg_sleep(0.3); COMMIT"));
            inserted.expect(method);
            assert_eq!(user.sql("SELECT v FROM t").await, [NOON], "{method}");
        });
    }
}

#[test]
fn client_that_relied_on_stale_parameter_types_must_prepare_again() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut user) = (Client::new(&local, 1), Client::new(&remote, 1));
        admin.sql("CREATE TABLE t (v date)").await;
        user.sql("SELECT v FROM t").await;
        admin.sql("ALTER TABLE t ALTER v TYPE timestamp").await;
        describe(&mut user, "told", INSERT).await;
        user.0.parse("binary", INSERT, &[]).await.expect("parsed");
        let described = execute(&mut user, "told", Format::Text, NOON.as_bytes()).await;
        let binary = execute(&mut user, "binary", Format::Binary, &[0; 4]).await;
        for error in [described.unwrap_err(), binary.unwrap_err()] {
            assert_eq!(error.state(), SqlState::FEATURE_NOT_SUPPORTED);
            assert_eq!(error.fields().routine, Some("RevalidateCachedQuery"));
        }
        describe(&mut user, "again", INSERT).await;
        execute(&mut user, "again", Format::Text, NOON.as_bytes()).await.expect("inserted");
        assert_eq!(user.sql("SELECT v FROM t").await, [NOON]);
    });
}

#[test]
fn parameter_types_valid_at_prepare_survive_alter_type() {
    with_node(1, |_, node| async move {
        let mut user = Client::new(&node, 1);
        user.sql("CREATE TABLE t (v int)").await;
        describe(&mut user, "early", INSERT).await;
        for ty in ["bigint", "text"] {
            user.sql(&format!("ALTER TABLE t ALTER v TYPE {ty}")).await;
            execute(&mut user, "early", Format::Binary, &7_i32.to_be_bytes()).await.expect(ty);
        }
        assert_eq!(user.sql("SELECT v FROM t").await, ["7", "7"]);
    });
}

#[test]
fn cursor_keeps_parameter_types_if_catalog_changes_after_bind() {
    with_node(1, |_, node| async move {
        let (mut user, mut output) = (Client::new(&node, 1), TextSink::default());
        user.sql("BEGIN").await;
        let bigint = 20;
        user.0.parse("", "DECLARE c CURSOR FOR SELECT $1 + 1", &[bigint]).await.expect("parsed");
        user.0.bind("", "", &[], &[Some("5000000000".into())], &[]).await.expect("bound");
        Client::new(&node, 2).sql("CREATE TABLE other (k int)").await;
        user.0.execute("", 0, &mut output).await.expect("declared");
        user.0.sync(false, &mut output).await.expect("synced");
        assert_eq!(user.sql("FETCH ALL FROM c").await, ["5000000001"]);
    });
}

#[test]
fn cursor_has_the_columns_of_the_schema_change_that_it_waited_for() {
    with_node(1, |_, node| async move {
        let (mut admin, mut user) = (Client::new(&node, 1), Client::new(&node, 2));
        let changes = [("ALTER v TYPE text USING 'v' || v", "1|v10"), ("ADD w int DEFAULT 5", "1|10|5")];
        for (change, expected) in changes {
            admin.sql("CREATE TABLE t (k int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 10)").await;
            admin.sql(&format!("BEGIN; ALTER TABLE t {change}")).await;
            futures_util::join!(
                user.sql("BEGIN; DECLARE c SCROLL CURSOR FOR TABLE t"),
                admin.sql("SELECT pg_sleep(0.3); COMMIT")
            );
            assert_eq!(user.sql("FETCH c").await, [expected]);
            user.sql("DELETE FROM t WHERE CURRENT OF c; COMMIT").await;
            assert_eq!(admin.sql("SELECT count(*) FROM t").await, ["0"]);
            admin.sql("DROP TABLE t").await;
        }
    });
}

#[test]
fn scroll_cursor_is_refused_if_its_view_starts_to_lock_rows_while_it_waits() {
    with_node(1, |_, node| async move {
        let (mut admin, mut user) = (Client::new(&node, 1), Client::new(&node, 2));
        admin.sql("CREATE TABLE t (k int PRIMARY KEY); CREATE VIEW w AS TABLE t").await;
        admin.sql("BEGIN; LOCK t; CREATE OR REPLACE VIEW w AS SELECT * FROM t FOR UPDATE").await;
        let (declared, _) = futures_util::join!(
            user.run("BEGIN; DECLARE c SCROLL CURSOR FOR TABLE w"),
            admin.sql("SELECT pg_sleep(0.3); COMMIT")
        );
        assert_eq!(declared.unwrap_err().message(), "DECLARE SCROLL CURSOR ... FOR UPDATE is not supported");
    });
}

#[test]
fn parameter_types_survive_alter_type_in_same_session() {
    with_nodes(1, |_, nodes| async move {
        for node in nodes {
            let mut user = Client::new(&node, 1);
            user.sql("CREATE TABLE t (v int)").await;
            describe(&mut user, "early", INSERT).await;
            user.sql("ALTER TABLE t ALTER v TYPE numeric").await;
            execute(&mut user, "early", Format::Binary, &7_i32.to_be_bytes()).await.expect("inserted");
            assert_eq!(user.sql("SELECT v FROM t").await, ["7"]);
            user.sql("DROP TABLE t").await;
        }
    });
}

#[test]
fn historical_read_keeps_parameter_types_if_column_type_differed() {
    with_node(1, |_, node| async move {
        let (mut user, mut output) = (Client::new(&node, 1), TextSink::default());
        user.sql("CREATE TABLE t (v int); INSERT INTO t VALUES (7)").await;
        let timestamp = user.sql("SELECT clock_timestamp()::text FROM pg_sleep(0.1)").await.remove(0);
        user.sql("SELECT pg_sleep(0.1)").await;
        user.sql("ALTER TABLE t ALTER v TYPE bigint").await;
        let sql = "SELECT (v + $2)::text AS total FROM t AS OF SYSTEM TIME $1";
        user.0.parse("", sql, &[]).await.expect("parsed");
        user.0
            .bind("", "", &[], &[Some(timestamp.into()), Some("5000000000".into())], &[])
            .await
            .expect("bound");
        user.0.execute("", 0, &mut output).await.expect("read");
        assert_eq!(output.rows, ["5000000007"]);
    });
}

#[test]
fn large_key_is_found_after_another_node_widens_the_column() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut user) = (Client::new(&local, 1), Client::new(&remote, 1));
        admin.sql("CREATE TABLE t (k int PRIMARY KEY)").await;
        user.sql("SELECT k FROM t").await;
        admin.sql("ALTER TABLE t ALTER k TYPE bigint; INSERT INTO t VALUES (5000000000)").await;
        assert_eq!(user.sql("SELECT k FROM t WHERE k = 5000000000").await, ["5000000000"]);
    });
}

#[test]
fn utility_statements_are_planned_again_after_a_lock_wait() {
    for (sql, check, expected) in [
        ("CREATE TABLE u AS TABLE t", "TABLE u", "1|7"),
        ("CREATE TABLE u AS TABLE t WITH NO DATA", "SELECT count(v) FROM u", "0"),
        ("CREATE MATERIALIZED VIEW u AS TABLE t", "TABLE u", "1|7"),
        ("REFRESH MATERIALIZED VIEW m", "TABLE m", "1"),
        (
            "DO 'DECLARE n int = 1; BEGIN CREATE TABLE u AS SELECT * FROM t WHERE k = n; END'",
            "TABLE u",
            "1|7",
        ),
        (
            "DO 'DECLARE n int = 2; p text; BEGIN EXPLAIN ANALYZE UPDATE t SET k = n INTO p; END'",
            "TABLE t",
            "2|7",
        ),
        ("EXPLAIN ANALYZE UPDATE t SET k = 2", "TABLE t", "2|7"),
        ("EXPLAIN ANALYZE EXECUTE p (2)", "TABLE t", "2|7"),
        ("COPY (UPDATE t SET k = 2 RETURNING *) TO STDOUT", "TABLE t", "2|7"),
        ("COPY t TO STDOUT", "TABLE t", "1|7"),
        ("COPY t FROM STDIN", "SELECT v FROM t WHERE k = 2", "8"),
    ] {
        for (gateway, level) in [(0, "read committed"), (1, "read committed"), (1, "serializable")] {
            with_nodes(1, move |_, nodes| async move {
                let (mut admin, mut user) = (Client::new(&nodes[0], 1), Client::new(&nodes[gateway], 2));
                admin.sql("CREATE TABLE t (k int PRIMARY KEY); CREATE MATERIALIZED VIEW m AS TABLE t").await;
                user.sql(&format!("SET default_transaction_isolation = '{level}'")).await;
                user.sql("INSERT INTO t VALUES (1); PREPARE p AS UPDATE t SET k = $1").await;
                admin.sql("BEGIN; ALTER TABLE t ADD v int DEFAULT 7").await;
                futures_util::join!(user.sql(sql), admin.sql("SELECT pg_sleep(0.1); COMMIT"));
                if sql.ends_with("STDIN") {
                    user.0.copy_data(b"2\t8\n").await.expect("the row has both columns");
                    user.0.copy_done(&mut TextSink::default()).await.expect("the key is new");
                }
                assert_eq!(user.sql(check).await, [expected], "{level}: {sql}");
            });
        }
    }
}

/// A variable holds no lock on its row type.
#[test]
fn row_value_survives_a_change_of_its_type() {
    const WIDEN: &str = "ALTER TABLE t ALTER v TYPE bigint";
    const MISMATCH: std::result::Result<&str, SqlState> = Err(SqlState::DATATYPE_MISMATCH);
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        for (change, result, expected) in [
            (WIDEN, "doubled(r)", MISMATCH),
            (WIDEN, "renumbered(r)", MISMATCH),
            (WIDEN, "(ARRAY[r]::record[])", MISMATCH),
            (WIDEN, "copied(r)", Ok("(1,30,{2})")),
            ("ALTER TABLE t ALTER list TYPE bigint[]", "first_of(r) + 1", MISMATCH),
            ("ALTER TABLE t ADD w int", "json_populate_record(r, '{\"w\": 5}')", Ok("(1,30,{2},5)")),
        ] {
            let definitions = format!(
                "BEGIN; CREATE TABLE t (id int, v int, list int[]);
                CREATE FUNCTION doubled(r t) RETURNS bigint LANGUAGE plpgsql AS $$BEGIN RETURN r.v * 2; END$$;
                CREATE FUNCTION first_of(r t) RETURNS bigint LANGUAGE plpgsql AS $$BEGIN
                    RETURN r.list[1] * 2; END$$;
                CREATE FUNCTION renumbered(r t) RETURNS bigint LANGUAGE plpgsql AS $$BEGIN
                    r.id := 2; RETURN r.v * 2; END$$;
                CREATE FUNCTION copied(r t) RETURNS text LANGUAGE plpgsql AS $$DECLARE copy t; BEGIN
                    copy := r; RETURN copy; END$$;
                CREATE FUNCTION f() RETURNS text LANGUAGE plpgsql AS $$DECLARE r t := (1, 30, '{{2}}'); BEGIN
                    {change}; RETURN ({result})::text; END$$"
            );
            client.sql(&definitions).await;
            let outcome = client.run("SELECT f()").await.map(|rows| rows.concat());
            assert_eq!(outcome.as_deref().map_err(|error| error.state()), expected, "{result}");
            client.sql("ROLLBACK").await;
        }
    });
}

/// The expected values are those of PostgreSQL, except that it does not find a new name in a
/// variable until that is assigned again.
#[test]
fn variables_follow_added_dropped_and_renamed_columns() {
    const DROP: &str = "ALTER TABLE t DROP b";
    const ADD: &str = "ALTER TABLE t ADD d int";
    const UNDONE: &str = "BEGIN ALTER TABLE t DROP b; ALTER TABLE t DROP a; r.c := 4; RAISE 'undo';
        EXCEPTION WHEN others THEN END";
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        for (steps, result, expected) in [
            (DROP, "last_of(r)", "3"),
            (DROP, "r.c", "3"),
            (DROP, "to_json(r)", r#"{"a":1,"c":3}"#),
            (DROP, "(list[1]).c", "3"),
            (DROP, "((outer_row.inner_row).r).c", "3"),
            ("ALTER TABLE t DROP b, ADD d int", "to_json(r)", r#"{"a":1,"c":3,"d":null}"#),
            ("ALTER TABLE t DROP c, ADD c int", "r", "(1,2,)"),
            ("ALTER TABLE t RENAME c TO z", "r.z", "3"),
            ("ALTER TABLE t DROP b; SELECT * INTO r FROM t", "r.c", "30"),
            ("ALTER TABLE t ADD d int DEFAULT 40; SELECT * INTO r FROM t", "r.d", "40"),
            ("ALTER TABLE t ADD d int; r.d := 4", "r", "(1,2,3,4)"),
            ("ALTER TABLE t ALTER c TYPE text; r := (1, 2, 'x')", "r.c", "x"),
            ("FOREACH r IN ARRAY list || list LOOP ALTER TABLE t DROP IF EXISTS b; END LOOP", "r.c", "3"),
            ("FOR i IN 1..2 LOOP n := n + r.c; ALTER TABLE t DROP IF EXISTS b; END LOOP", "n", "6"),
            (UNDONE, "r", "(1,2,4)"),
            ("n := (widened(r)).c", "n", "3"),
            ("r := widened(r)", "r", "(1,2,3,)"),
            ("r := widened(r) FROM generate_series(1, 1)", "r", "(1,2,3,)"),
            ("CALL widen(r)", "r", "(1,2,3,)"),
            ("SELECT (x).c INTO n FROM widened_rows()", "n", "3"),
            ("EXECUTE 'ALTER TABLE t DROP b; SELECT ($1).c' INTO n USING r", "n", "3"),
            ("EXECUTE 'SELECT ($2).c + $3' INTO n USING narrow(), r, r.c", "n", "6"),
            ("ALTER TYPE pair DROP ATTRIBUTE x", "p.y", "6"),
            ("ALTER TYPE pair DROP ATTRIBUTE x, ADD ATTRIBUTE z int", "p", "(6,)"),
            (
                "DO 'BEGIN ALTER TYPE pair RENAME ATTRIBUTE x TO w; ALTER TYPE pair ADD ATTRIBUTE x int; END'",
                "p",
                "(5,6,)",
            ),
            ("ALTER TYPE pair RENAME ATTRIBUTE x TO z; ALTER TYPE pair DROP ATTRIBUTE z", "p", "(6)"),
            ("ALTER TYPE pair RENAME ATTRIBUTE x TO z", "to_json(p)", r#"{"z":5,"y":6}"#),
        ] {
            let definitions = format!(
                "BEGIN; CREATE TABLE t (a int, b int, c int); INSERT INTO t VALUES (10, 20, 30);
                CREATE TYPE pair AS (x int, y int); CREATE TYPE holder AS (r t);
                CREATE FUNCTION last_of(r t) RETURNS int LANGUAGE plpgsql AS $$BEGIN RETURN r.c; END$$;
                CREATE FUNCTION widened(r t) RETURNS t LANGUAGE plpgsql AS $$BEGIN {ADD}; RETURN r; END$$;
                CREATE PROCEDURE widen(INOUT r t) LANGUAGE plpgsql AS $$BEGIN {ADD}; END$$;
                CREATE FUNCTION widened_rows(OUT n int, OUT x t) RETURNS SETOF record LANGUAGE plpgsql AS $$BEGIN
                    x := (1, 2, 3); {ADD}; RETURN NEXT; END$$;
                CREATE FUNCTION narrow() RETURNS int LANGUAGE plpgsql AS $$BEGIN {DROP}; RETURN 0; END$$;
                CREATE FUNCTION f() RETURNS text LANGUAGE plpgsql AS $$DECLARE
                    r t := (1, 2, 3); list t[] := ARRAY[r]; p pair := (5, 6); n int := 0; outer_row record;
                BEGIN
                    SELECT ROW(r)::holder AS inner_row INTO outer_row; {steps}; RETURN ({result})::text;
                END$$"
            );
            client.sql(&definitions).await;
            let outcome = client.run("SELECT f()").await.map(|rows| rows.concat());
            assert_eq!(
                outcome.as_deref().map_err(|error| error.message()),
                Ok(expected),
                "{steps}: {result}"
            );
            client.sql("ROLLBACK").await;
        }
    });
}

#[test]
fn variable_follows_a_column_that_is_dropped_while_its_statement_waits() {
    with_node(1, |_, node| async move {
        let (mut admin, mut user) = (Client::new(&node, 1), Client::new(&node, 2));
        let definitions = "CREATE TABLE t (a int, b int, c int); INSERT INTO t VALUES (10, 20, 30);
            CREATE FUNCTION f() RETURNS text LANGUAGE plpgsql AS $$DECLARE r t; own t := (1, 2, 3); BEGIN
                SELECT * INTO r FROM t WHERE c > own.c; RETURN concat_ws(' ', FOUND, r.c, own.c); END$$";
        admin.sql(definitions).await;
        admin.sql("BEGIN; ALTER TABLE t DROP b").await;
        let (rows, _) =
            futures_util::join!(user.sql("SELECT f()"), admin.sql("SELECT pg_sleep(0.3); COMMIT"));
        assert_eq!(rows, ["t 30 3"]);
    });
}

#[test]
fn row_that_cannot_be_converted_to_its_altered_type_is_refused() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        let definitions = "CREATE TABLE t (a int, b int, c int);
            CREATE FUNCTION last_of(r t, ignored int) RETURNS int LANGUAGE plpgsql AS $$BEGIN RETURN r.c; END$$;
            CREATE PROCEDURE take_last(r t, INOUT c int) LANGUAGE plpgsql AS $$BEGIN c := r.c; END$$;
            CREATE FUNCTION narrow() RETURNS int LANGUAGE plpgsql AS $$BEGIN
                ALTER TABLE t DROP b; RETURN 0; END$$";
        client.sql(definitions).await;
        for statement in [
            "SELECT last_of((1, 2, 3), narrow())",
            "CREATE FUNCTION each_last(r t, ignored int) RETURNS SETOF int LANGUAGE plpgsql AS $$BEGIN
                RETURN NEXT r.c; END$$;
            SELECT each_last((1, 2, 3), narrow())",
            "CALL take_last((1, 2, 3), narrow())",
            "CREATE FUNCTION widened(r t) RETURNS t LANGUAGE plpgsql AS $$BEGIN
                ALTER TABLE t ADD d int; r.d := 4; RETURN r; END$$;
            SELECT widened((1, 2, 3))",
            "CREATE FUNCTION narrowed(r t) RETURNS t[] LANGUAGE plpgsql AS $$BEGIN
                ALTER TABLE t DROP b; RETURN ARRAY[r]; END$$;
            SELECT narrowed((1, 2, 3))",
            "DO $$DECLARE r record; BEGIN
                FOR r IN SELECT (1, 2, n)::t AS whole FROM generate_series(1, 2) n LOOP
                    ALTER TABLE t DROP IF EXISTS b;
                END LOOP; END$$",
            "CREATE TYPE pair AS (x int, y int);
            DO $$DECLARE p pair := (5, 6); BEGIN ALTER TYPE pair DROP ATTRIBUTE y, ADD ATTRIBUTE z int; END$$",
            "CREATE TYPE one AS ENUM ('a'); CREATE TYPE two AS ENUM ('b', 'a'); CREATE TABLE e (v one);
            CREATE FUNCTION label(r e) RETURNS text LANGUAGE plpgsql AS $$BEGIN RETURN r.v; END$$;
            DO $$DECLARE r e := ROW('a'); BEGIN
                ALTER TABLE e ALTER v TYPE two USING v::text::two; PERFORM label(r); END$$",
        ] {
            let outcome = client.run(statement).await;
            assert_eq!(outcome.map_err(|error| error.state()), Err(SqlState::DATATYPE_MISMATCH), "{statement}");
        }
    });
}
