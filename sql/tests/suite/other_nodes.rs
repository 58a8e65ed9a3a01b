//! Statements that read no table's rows, right after another node has changed the catalog.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::seam::Runtime;
use cairn_sql::SqlState;

use crate::nodes::{Client, with_nodes};
use crate::sink::Texts;
use crate::world::{Fate, Tasks};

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

#[test]
fn names_types_and_rights_are_those_that_another_node_has_just_left() {
    with_nodes(1, |_, [near, far]| async move {
        let (mut changer, mut user) = (Client::new(&near, 1), Client::new(&far, 1));
        changer.sql("CREATE ROLE ann; CREATE TYPE mood AS ENUM ('sad'); CREATE DOMAIN small AS int").await;
        changer.sql("CREATE OPERATOR === (LEFTARG = int, RIGHTARG = int, FUNCTION = int4pl)").await;
        user.sql("PREPARE echo (text) AS SELECT $1").await;
        for (change, query, answer) in [
            ("CREATE TABLE t (a int)", "SELECT to_regclass('t')::text", "t"),
            ("GRANT SELECT ON t TO ann", "SELECT has_table_privilege('ann', 't', 'SELECT')::text", "true"),
            ("CREATE TABLE u ()", "EXECUTE echo (to_regclass('u')::text)", "u"),
            ("CREATE TABLE v ()", "SELECT name::text FROM to_regclass('v') AS name", "v"),
            ("ALTER TYPE mood ADD VALUE 'glad'", "SELECT enum_last(NULL::mood)::text", "glad"),
        ] {
            changer.sql(change).await;
            assert_eq!(user.sql(query).await, [answer], "{query}");
        }
        for (change, query, state) in [
            ("DROP TABLE t", "SELECT 't'::regclass", SqlState::UNDEFINED_TABLE),
            ("DROP TYPE mood", "SELECT 'mood'::regtype", SqlState::UNDEFINED_OBJECT),
            ("ALTER DOMAIN small ADD CHECK (VALUE < 5)", "SELECT '7'::small", SqlState::CHECK_VIOLATION),
            ("DROP OPERATOR === (int, int)", "SELECT 1 === 2", SqlState::UNDEFINED_FUNCTION),
        ] {
            user.sql(query).await;
            changer.sql(change).await;
            assert_eq!(user.run(query).await.unwrap_err().state(), state, "{query}");
        }
    });
}

#[test]
fn a_superuser_is_who_another_node_has_just_made_one() {
    with_nodes(1, |_, [near, far]| async move {
        let (mut changer, mut user) = (Client::new(&near, 1), Client::new(&far, 1));
        changer.sql("CREATE ROLE ann").await;
        user.sql("SET ROLE ann").await;
        for statement in [
            "SET session_replication_role = origin",
            "RESET session_replication_role",
            "SELECT set_config('session_replication_role', 'origin', false)",
            "CHECKPOINT",
        ] {
            changer.sql("ALTER ROLE ann SUPERUSER").await;
            user.sql(statement).await;
            changer.sql("ALTER ROLE ann NOSUPERUSER").await;
            let refused = user.run(statement).await.unwrap_err();
            assert_eq!(refused.state(), SqlState::INSUFFICIENT_PRIVILEGE, "{statement}");
        }
    });
}

#[test]
fn a_parameter_names_what_another_node_has_just_made() {
    with_nodes(1, |_, [near, far]| async move {
        let (mut changer, mut user) = (Client::new(&near, 1), Client::new(&far, 1));
        user.sql("PREPARE named AS SELECT $1::regclass::text").await;
        changer.sql("CREATE TABLE t ()").await;
        assert_eq!(user.sql("EXECUTE named ('t')").await, ["t"]);

        changer.sql("CREATE TABLE u ()").await;
        let mut answers = Texts::default();
        user.0.bind("", "named", &[], &[Some("u".into())], &[]).await.expect("it is there");
        user.0.execute("", 0, &mut answers).await.expect("runs");
        user.0.sync(false, &mut answers).await.expect("ends");
        assert_eq!(answers.rows, ["u"]);
    });
}

#[test]
fn who_waits_for_the_leaseholder_to_read_a_parameter_can_be_canceled() {
    with_nodes(1, |world, [_near, far]| async move {
        let runtime = Tasks(Arc::clone(&world.executor));
        let mut user = Client::new(&far, 1);
        user.sql("PREPARE named AS SELECT $1::regclass::text").await;
        world.line.set_always(Some(Fate::Lost));
        let (cancel, values) = (user.0.cancel_token(), [Some("pg_class".into())]);
        let cancels = async {
            runtime.sleep(Duration::from_millis(10)).await;
            cancel.cancel();
            runtime.sleep(Duration::from_millis(10)).await;
            world.line.set_always(None);
        };
        let (bound, ()) = futures_util::join!(user.0.bind("", "named", &[], &values, &[]), cancels);
        assert_eq!(bound.unwrap_err().state(), SqlState::QUERY_CANCELED);
    });
}

#[test]
fn a_node_that_is_cut_off_answers_health_checks_and_pools() {
    with_nodes(1, |world, [_near, far]| async move {
        let mut user = Client::new(&far, 1);
        user.sql("PREPARE echo (text) AS SELECT $1").await;
        world.line.set_always(Some(Fate::Lost));
        for statement in [
            "SELECT 1",
            "SELECT 1 + 1 AS result",
            "SELECT now(), clock_timestamp(), version(), pg_is_in_recovery(), 'up'::text",
            "SELECT set_config('application_name', 'pool', false), current_setting('work_mem')",
            "EXECUTE echo ('up')",
            "BEGIN; SAVEPOINT s; ROLLBACK TO s; RELEASE s; COMMIT",
            "BEGIN; ROLLBACK",
            "SET work_mem = '8MB'; SHOW work_mem; RESET work_mem",
            "CLOSE ALL; RESET ALL; DEALLOCATE ALL",
            "SELECT count(*) FROM cairn_internal.ranges",
        ] {
            user.sql(statement).await;
        }
    });
}
