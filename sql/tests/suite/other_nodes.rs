//! Statements that read no table's rows, right after another node has changed the catalog.

use cairn_sql::SqlState;

use crate::nodes::{Client, with_nodes};

#[test]
fn utilities_are_bound_to_what_another_node_has_just_changed() {
    with_nodes(1, |_, [near, far]| async move {
        let (mut changer, mut user) = (Client::new(&near, 1), Client::new(&far, 1));
        changer.sql("CREATE TABLE t (a int); INSERT INTO t VALUES (1)").await;
        changer.sql("CREATE PROCEDURE p() LANGUAGE plpgsql AS $$BEGIN END$$").await;
        user.sql("CALL p()").await;
        changer.sql("DROP PROCEDURE p()").await;
        assert_eq!(user.run("CALL p()").await.unwrap_err().state(), SqlState::UNDEFINED_FUNCTION);

        changer.sql("ALTER TABLE t ADD b int").await;
        user.sql("CREATE TABLE copied AS SELECT * FROM t").await;
        assert_eq!(user.sql("SELECT * FROM copied").await, ["1|NULL"]);

        let statements = [
            "COPY t TO STDOUT",
            "EXPLAIN ANALYZE SELECT * FROM t",
            "BEGIN; DECLARE c CURSOR FOR SELECT * FROM t; COMMIT",
            "PREPARE x AS SELECT a FROM t; EXECUTE x",
        ];
        for (number, statement) in statements.into_iter().enumerate() {
            changer.sql(&format!("ALTER TABLE t ADD c{number} int")).await;
            user.sql(statement).await;
        }

        changer.sql("CREATE TABLE fresh (a int)").await;
        user.sql("DO $$DECLARE x fresh%ROWTYPE; BEGIN END$$").await;
    });
}

#[test]
fn set_constraints_finds_what_another_node_has_just_made() {
    with_nodes(1, |_, [near, far]| async move {
        Client::new(&near, 1).sql("CREATE TABLE t (a int CONSTRAINT c UNIQUE DEFERRABLE)").await;
        Client::new(&far, 1).sql("BEGIN; SET CONSTRAINTS c DEFERRED; COMMIT").await;
    });
}

#[test]
fn show_ranges_finds_what_another_node_has_just_made() {
    with_nodes(1, |_, [near, far]| async move {
        Client::new(&far, 1).sql("CREATE TABLE t (a int PRIMARY KEY)").await;
        assert!(!Client::new(&near, 1).sql("SHOW RANGES FROM TABLE t").await.is_empty());
    });
}

#[test]
fn a_query_without_tables_goes_by_what_another_node_has_just_changed() {
    with_nodes(1, |_, [near, far]| async move {
        let (mut changer, mut user) = (Client::new(&near, 1), Client::new(&far, 1));
        let function = |n| format!("CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT {n}'");
        let view = |n| format!("CREATE OR REPLACE VIEW v AS SELECT {n} AS n");
        changer.sql("CREATE SEQUENCE q").await;
        for n in [100, 200, 300] {
            changer.sql(&function(n)).await;
            assert_eq!(user.sql("SELECT f()").await, [n.to_string()]);
            changer.sql(&view(n)).await;
            assert_eq!(user.sql("TABLE v").await, [n.to_string()]);
            changer.sql(&format!("ALTER SEQUENCE q RESTART {n}")).await;
            assert_eq!(user.sql("SELECT nextval('q')").await, [n.to_string()]);
        }
    });
}
