//! Statements that mention a large value, or pass it to a trigger, without needing its content.
//! Once the chunks are deleted, any read of the value fails with XX001.

use super::{chunk_keys, damage, problems};
use crate::nodes::{Client, with_node};

const PARTITIONINGS: [&str; 2] = ["", "PARTITION BY RANGE (id); CREATE TABLE rest PARTITION OF t DEFAULT"];

#[test]
fn only_values_above_the_limit_are_out_of_line() {
    with_node(1, async |_, node| {
        let mut client = Client::new(&node, 1);
        client
            .script(
                "CREATE EXTENSION vector; CREATE TABLE t (a text, b text, c int[], v vector)
                 INSERT INTO t VALUES (repeat('x', 8192), repeat('y', 8192), '{}', array_fill(1, ARRAY[3072])::vector)",
            )
            .await;
        assert!(chunk_keys(&node).await.is_empty());
        client.sql("UPDATE t SET c = array_fill(1, ARRAY[2000])").await;
        assert_eq!(chunk_keys(&node).await.len(), 1);
        client.sql("UPDATE t SET a = a || 'x'").await;
        assert_eq!((chunk_keys(&node).await.len(), problems(&node)), (2, String::new()));
    });
}

#[test]
fn null_tests_and_lengths_come_from_the_row() {
    for partitioning in PARTITIONINGS {
        with_node(1, async move |_, node| {
            let mut client = Client::new(&node, 1);
            client
                .script(&format!(
                    "CREATE TABLE t (id int PRIMARY KEY, n int, a text, b bytea) {partitioning}
                     INSERT INTO t VALUES (1, 2, repeat('é', 10000), repeat('x', 30000)::bytea), (2, 1, 'é', ''), (3, 9, NULL, NULL)
                     ALTER TABLE t ADD c text DEFAULT 'abc', ADD d text; CREATE INDEX ON t (n)"
                ))
                .await;
            damage(&node, chunk_keys(&node).await, None).await;
            client
                .script(
                    "SELECT length(a) FROM t => XX001
                     SELECT id FROM t WHERE a IS NULL => 3
                     SELECT octet_length(a), length(b), a IS NULL FROM t WHERE id = 1 => 20000|30000|f
                     SELECT octet_length(a) FROM t WHERE n = 2 => 20000
                     SELECT count(a), sum(octet_length(a)), sum(octet_length(c)), count(d) FROM t => 2|20002|9|0
                     SELECT id FROM t WHERE b IS NOT NULL ORDER BY octet_length(a) DESC LIMIT 1 => 1
                     SELECT octet_length(s.a) FROM t JOIN t s ON s.id = t.n ORDER BY t.id => 2,20000
                     SELECT t.id FROM t LEFT JOIN t s ON s.id = t.n WHERE s.a IS NULL => 3
                     SELECT a FROM t WHERE length(b) = 0 => é",
                )
                .await;
            if partitioning.is_empty() {
                client.sql("UPDATE t SET n = octet_length(a) WHERE b IS NOT NULL").await;
                client.script("DELETE FROM t WHERE a IS NULL; SELECT sum(n) FROM t => 20002").await;
            }
        });
    }
}

#[test]
fn assignments_and_generated_columns_keep_unchanged_values() {
    for partitioning in PARTITIONINGS {
        with_node(1, async move |_, node| {
            let mut client = Client::new(&node, 1);
            client
                .script(&format!(
                    "CREATE TABLE t (id int PRIMARY KEY, n int, a text, g int GENERATED ALWAYS AS (length(a)) STORED) {partitioning}
                     INSERT INTO t SELECT i, 0, repeat('x', 20000) FROM generate_series(1, 3) i
                     UPDATE t SET a = CASE id WHEN 1 THEN a || 'y' ELSE a END
                     CREATE TABLE u (id int PRIMARY KEY, p int REFERENCES t ON DELETE CASCADE, a text)
                     INSERT INTO u SELECT id, id, a FROM t"
                ))
                .await;
            damage(&node, chunk_keys(&node).await, None).await;
            client
                .script(
                    "UPDATE t SET n = 1; SELECT sum(g) FROM t => 60001
                     INSERT INTO u VALUES (1) ON CONFLICT (id) DO UPDATE SET a = coalesce(excluded.a, u.a)
                     INSERT INTO u VALUES (1, 1, 'b') ON CONFLICT (id) DO UPDATE SET a = coalesce(u.a, excluded.a)
                     UPDATE u SET a = a WHERE id = 1
                     UPDATE u SET a = CASE WHEN id = 1 THEN a WHEN id = 2 THEN 'new' END
                     SELECT coalesce(octet_length(a), -1) FROM u ORDER BY id => 20001,3,-1
                     DELETE FROM t WHERE id = 1; SELECT count(*) FROM u => 2",
                )
                .await;
        });
    }
}

#[test]
fn a_trigger_loads_only_what_its_function_may_use() {
    let cases = [
        ("NEW.n := OLD.n + NEW.id; RETURN NEW", "1"),
        ("INSERT INTO log VALUES (NEW.id); RETURN coalesce(NEW, OLD)", "0"),
        ("NEW.n := length(old.\"a\"); RETURN NEW", "XX001"),
        ("PERFORM to_jsonb(NEW); RETURN NEW", "XX001"),
        ("PERFORM NEW.*; RETURN NEW", "XX001"),
        ("NEW.id = 2; RETURN NEW", "XX001"),
        ("SELECT 2, 3 INTO NEW.n, NEW.id; RETURN NEW", "XX001"),
        ("RETURN ROW(1, 2, 'x'::text)", "XX001"),
        ("DECLARE \"null\" t; BEGIN \"null\".id := 1; RETURN \"null\"; END", "XX001"),
        ("EXECUTE 'SELECT'; RETURN NEW", "XX001"),
    ];
    for partitioning in PARTITIONINGS {
        with_node(1, async move |_, node| {
            let mut client = Client::new(&node, 1);
            client
                .script(&format!(
                    "CREATE TABLE t (id int PRIMARY KEY, n int, a text NOT NULL) {partitioning}
                     INSERT INTO t VALUES (1, 0, repeat('x', 20000)); CREATE TABLE log (id int)
                     CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'
                     CREATE TRIGGER f BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION f()"
                ))
                .await;
            damage(&node, chunk_keys(&node).await, None).await;
            for (body, expected) in cases {
                client
                    .script(&format!(
                        "CREATE OR REPLACE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; END $$
                         UPDATE t SET n = 0 RETURNING n => {expected}
                         SELECT octet_length(a) FROM t => 20000"
                    ))
                    .await;
            }
        });
    }
}

#[test]
fn a_trigger_function_that_is_replaced_during_a_statement_sees_no_omitted_value() {
    with_node(1, async |_, node| {
        Client::new(&node, 1).script(
            "CREATE TABLE t (id int PRIMARY KEY, n int, a text); INSERT INTO t SELECT i, 0, repeat('x', 20000) FROM generate_series(1, 2) i
             CREATE FUNCTION g() RETURNS void LANGUAGE plpgsql AS $g$ BEGIN CREATE OR REPLACE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.n := length(NEW.a); RETURN NEW; END'; END $g$
             CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM g(); RETURN NEW; END'
             CREATE TRIGGER f BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION f()
             UPDATE t SET n = 1 RETURNING n => 1,1
             UPDATE t SET n = 1 RETURNING n => 20000,20000",
        ).await;
    });
}
