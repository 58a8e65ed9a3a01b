//! Statements and transactions that a schema change overtakes, or that were planned before it.

use cairn_sql::SqlState;

use crate::nodes::{Client, with_node, with_nodes};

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
        assert_eq!(user.sql("SELECT w FROM t ORDER BY k").await, ["old", "old", "a"]);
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
