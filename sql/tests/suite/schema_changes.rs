//! Statements and transactions that a schema change overtakes, or that were planned before it.

use cairn_sql::copy::Format;
use cairn_sql::{Result, SqlState};

use crate::nodes::{Client, with_node, with_nodes};
use crate::sink::Texts;

#[test]
fn a_new_foreign_key_waits_for_who_deletes_from_a_partition_that_it_refers_to() {
    with_node(1, |_, node| async move {
        let (mut deleter, mut changer) = (Client::new(&node, 1), Client::new(&node, 2));
        changer.sql("CREATE TABLE p (k int PRIMARY KEY) PARTITION BY RANGE (k)").await;
        changer.sql("CREATE TABLE part PARTITION OF p FOR VALUES FROM (0) TO (10)").await;
        changer.sql("CREATE TABLE c (k int)").await;
        changer.sql("INSERT INTO p VALUES (1); INSERT INTO c VALUES (1)").await;
        deleter.sql("BEGIN ISOLATION LEVEL READ COMMITTED; DELETE FROM part").await;
        let (added, _) = futures_util::join!(
            changer.run("ALTER TABLE c ADD FOREIGN KEY (k) REFERENCES p"),
            deleter.sql("SELECT pg_sleep(0.3); COMMIT")
        );
        assert_eq!(added.unwrap_err().state(), SqlState::FOREIGN_KEY_VIOLATION);
    });
}

#[test]
fn constants_are_read_as_what_another_node_has_just_made_of_their_columns() {
    with_nodes(1, |_, [near, far]| async move {
        let (mut changer, mut user) = (Client::new(&near, 1), Client::new(&far, 1));
        changer.sql("CREATE TYPE e AS ENUM ('a', 'b')").await;
        changer.sql("CREATE TABLE t (k int PRIMARY KEY, v int, w e)").await;
        user.sql("INSERT INTO t VALUES (1, '1', 'a')").await;
        changer.sql("ALTER TABLE t ALTER v TYPE text").await;
        user.sql("INSERT INTO t VALUES (2, '007', 'a')").await;
        assert_eq!(user.sql("SELECT v FROM t WHERE k = 2").await, ["007"]);

        changer.sql("ALTER TYPE e RENAME VALUE 'a' TO 'old'; ALTER TYPE e RENAME VALUE 'b' TO 'a'").await;
        user.sql("INSERT INTO t VALUES (3, '3', 'a')").await;
        assert_eq!(user.sql("SELECT w::text FROM t ORDER BY k").await, ["old", "old", "a"]);
    });
}

#[test]
fn constants_are_read_as_what_their_columns_have_become_while_they_waited() {
    with_node(1, |_, node| async move {
        let (mut user, mut changer) = (Client::new(&node, 1), Client::new(&node, 2));
        changer.sql("CREATE TABLE t (k int PRIMARY KEY, v date)").await;
        changer.sql("BEGIN; ALTER TABLE t ALTER v TYPE timestamp").await;
        futures_util::join!(
            user.sql("INSERT INTO t VALUES (1, '2020-01-01 12:30')"),
            changer.sql("SELECT pg_sleep(0.3); COMMIT")
        );
        assert_eq!(user.sql("SELECT v FROM t").await, ["2020-01-01 12:30:00"]);
    });
}

#[test]
fn a_query_that_was_planned_to_read_nothing_hears_of_what_another_node_has_changed() {
    with_nodes(1, |_, [near, far]| async move {
        let (mut changer, mut user) = (Client::new(&near, 1), Client::new(&far, 1));
        changer.sql("CREATE TABLE p (k int) PARTITION BY RANGE (k)").await;
        assert_eq!(user.sql("SELECT count(*) FROM p").await, ["0"]);
        changer.sql("CREATE TABLE part PARTITION OF p DEFAULT; INSERT INTO p VALUES (1)").await;
        assert_eq!(user.sql("SELECT count(*) FROM p").await, ["1"]);
    });
}

#[test]
fn a_query_whose_first_rows_are_of_no_table_sees_all_of_a_truncation_or_none() {
    with_node(1, |_, node| async move {
        let (mut slow, mut changer) = (Client::new(&node, 1), Client::new(&node, 2));
        changer.sql("CREATE TABLE t (k int); CREATE TABLE u (k int)").await;
        changer.sql("INSERT INTO t VALUES (1); INSERT INTO u VALUES (2)").await;
        slow.sql("SET default_transaction_isolation = 'read committed'").await;
        let query = "SELECT 0 UNION ALL SELECT 0 FROM pg_sleep(1) UNION ALL SELECT k FROM t \
            UNION ALL SELECT k FROM u";
        let changes = async {
            changer.sql("SELECT pg_sleep(0.3)").await;
            changer.sql("TRUNCATE t; INSERT INTO t VALUES (3); DELETE FROM u").await;
        };
        let (seen, ()) = futures_util::join!(slow.sql(query), changes);
        assert!(seen == ["0", "0", "1", "2"] || seen == ["0", "0", "3"], "{seen:?}");
    });
}

const INSERT: &str = "INSERT INTO t VALUES ($1)";
const NOON: &str = "2020-01-01 12:30:00";

/// Bind of one value, Execute and Sync.
async fn execute(client: &mut Client, name: &str, format: Format, value: &[u8]) -> Result<()> {
    let mut answers = Texts::default();
    let mut outcome = client.0.bind("", name, &[format], &[Some(value.to_vec().into())], &[]).await;
    if outcome.is_ok() {
        outcome = client.0.execute("", 0, &mut answers).await.map(|_| ());
    }
    client.0.sync(outcome.is_err(), &mut answers).await?;
    outcome
}

/// Parse, Describe and Sync.
async fn describe(client: &mut Client, name: &str, sql: &str) {
    let mut answers = Texts::default();
    client.0.parse(name, sql, &[]).await.expect(sql);
    client.0.describe_statement(name, &mut answers).await.expect(sql);
    client.0.sync(false, &mut answers).await.expect(sql);
}

#[test]
fn parameters_are_read_as_what_another_node_has_just_made_of_their_columns() {
    for (name, hears_before_bind) in [("", false), ("", true), ("named", false), ("named", true)] {
        with_nodes(1, move |_, [near, far]| async move {
            let (mut changer, mut user) = (Client::new(&near, 1), Client::new(&far, 1));
            changer.sql("CREATE TABLE t (v date)").await;
            user.sql("SELECT v FROM t").await;
            changer.sql("ALTER TABLE t ALTER v TYPE timestamp").await;
            user.0.parse(name, INSERT, &[]).await.expect("parsed");
            if hears_before_bind {
                Client::new(&far, 2).sql("SELECT v FROM t").await;
            }
            for _ in 0..2 {
                execute(&mut user, name, Format::Text, NOON.as_bytes()).await.expect("inserted");
            }
            assert_eq!(user.sql("SELECT v FROM t").await, [NOON, NOON]);
        });
    }
}

#[test]
fn parameters_are_read_as_what_their_columns_have_become_while_they_waited() {
    for way in ["Parse", "PREPARE", "DO"] {
        with_node(1, move |_, node| async move {
            let (mut user, mut changer) = (Client::new(&node, 1), Client::new(&node, 2));
            changer.sql("CREATE TABLE t (v date)").await;
            changer.sql("BEGIN; ALTER TABLE t ALTER v TYPE timestamp").await;
            let inserts = async {
                let sql = match way {
                    "Parse" => {
                        user.0.parse("", INSERT, &[]).await.expect("parsed");
                        return execute(&mut user, "", Format::Text, NOON.as_bytes()).await;
                    }
                    "PREPARE" => format!("BEGIN; PREPARE p AS {INSERT}; EXECUTE p ('{NOON}'); COMMIT"),
                    _ => format!("DO $$ BEGIN INSERT INTO t VALUES ('{NOON}'); END $$"),
                };
                user.run(&sql).await.map(|_| ())
            };
            let (inserted, _) = futures_util::join!(inserts, changer.sql("SELECT pg_sleep(0.3); COMMIT"));
            inserted.expect(way);
            assert_eq!(user.sql("SELECT v FROM t").await, [NOON], "{way}");
        });
    }
}

#[test]
fn who_has_gone_by_types_of_parameters_that_were_out_of_date_has_to_prepare_again() {
    with_nodes(1, |_, [near, far]| async move {
        let (mut changer, mut user) = (Client::new(&near, 1), Client::new(&far, 1));
        changer.sql("CREATE TABLE t (v date)").await;
        user.sql("SELECT v FROM t").await;
        changer.sql("ALTER TABLE t ALTER v TYPE timestamp").await;
        describe(&mut user, "told", INSERT).await;
        user.0.parse("binary", INSERT, &[]).await.expect("parsed");
        let told = execute(&mut user, "told", Format::Text, NOON.as_bytes()).await;
        let binary = execute(&mut user, "binary", Format::Binary, &[0; 4]).await;
        for error in [told.unwrap_err(), binary.unwrap_err()] {
            assert_eq!(error.state(), SqlState::FEATURE_NOT_SUPPORTED);
            assert_eq!(error.fields().routine, Some("RevalidateCachedQuery"));
        }
        describe(&mut user, "again", INSERT).await;
        execute(&mut user, "again", Format::Text, NOON.as_bytes()).await.expect("inserted");
        assert_eq!(user.sql("SELECT v FROM t").await, [NOON]);
    });
}

#[test]
fn parameters_keep_types_that_were_right_once_or_lose_nothing() {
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
fn a_cursor_keeps_the_types_of_its_values_when_the_catalog_changes_behind_bind() {
    with_node(1, |_, node| async move {
        let (mut user, mut answers) = (Client::new(&node, 1), Texts::default());
        user.sql("BEGIN").await;
        let bigint = 20;
        user.0.parse("", "DECLARE c CURSOR FOR SELECT $1 + 1", &[bigint]).await.expect("parsed");
        user.0.bind("", "", &[], &[Some("5000000000".into())], &[]).await.expect("bound");
        Client::new(&node, 2).sql("CREATE TABLE other (k int)").await;
        user.0.execute("", 0, &mut answers).await.expect("declared");
        user.0.sync(false, &mut answers).await.expect("goes on");
        assert_eq!(user.sql("FETCH ALL FROM c").await, ["5000000001"]);
    });
}

#[test]
fn parameters_keep_their_types_when_their_own_session_changes_the_column() {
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
fn values_keep_their_types_in_a_past_where_the_column_had_another() {
    with_node(1, |_, node| async move {
        let (mut user, mut answers) = (Client::new(&node, 1), Texts::default());
        user.sql("CREATE TABLE t (v int); INSERT INTO t VALUES (7)").await;
        let then = user.sql("SELECT clock_timestamp()::text FROM pg_sleep(0.1)").await.remove(0);
        user.sql("SELECT pg_sleep(0.1)").await;
        user.sql("ALTER TABLE t ALTER v TYPE bigint").await;
        let sql = "SELECT (v + $2)::text AS total FROM t AS OF SYSTEM TIME $1";
        user.0.parse("", sql, &[]).await.expect("parsed");
        user.0.bind("", "", &[], &[Some(then.into()), Some("5000000000".into())], &[]).await.expect("bound");
        user.0.execute("", 0, &mut answers).await.expect("read");
        assert_eq!(answers.rows, ["5000000007"]);
    });
}

#[test]
fn a_key_that_was_too_large_for_its_column_is_found_once_another_node_has_widened_that() {
    with_nodes(1, |_, [near, far]| async move {
        let (mut changer, mut user) = (Client::new(&near, 1), Client::new(&far, 1));
        changer.sql("CREATE TABLE t (k int PRIMARY KEY)").await;
        user.sql("SELECT k FROM t").await;
        changer.sql("ALTER TABLE t ALTER k TYPE bigint; INSERT INTO t VALUES (5000000000)").await;
        assert_eq!(user.sql("SELECT k FROM t WHERE k = 5000000000").await, ["5000000000"]);
    });
}
