//! Statements and transactions that a schema change overtakes, or that were planned before it.

use cairn_sql::SqlState;

use crate::nodes::{Client, with_node};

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
