//! Tests that a statement sees a catalog change that another node has just committed (invariant
//! `catalog-freshness`), even if the statement reads no table rows.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::Runtime;
use cairn_sql::SqlState;
use cairn_sql_planner::check::check_tables;
use cairn_txn::{DbConfig, TestingKnobs};

use crate::nodes::{Client, config, with_configured_nodes, with_node, with_nodes};
use crate::sink::TextSink;
use crate::world::{RpcFault, TestRuntime};

#[test]
fn utility_statements_see_remote_ddl() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut user) = (Client::new(&local, 1), Client::new(&remote, 1));
        admin.sql("CREATE TABLE t (a int); INSERT INTO t VALUES (1)").await;
        admin.sql("CREATE PROCEDURE p() LANGUAGE plpgsql AS $$BEGIN END$$").await;
        user.sql("CALL p()").await;
        admin.sql("DROP PROCEDURE p()").await;
        assert_eq!(user.run("CALL p()").await.unwrap_err().state(), SqlState::UNDEFINED_FUNCTION);

        admin.sql("ALTER TABLE t ADD b int").await;
        user.sql("CREATE TABLE copied AS SELECT * FROM t").await;
        assert_eq!(user.sql("SELECT * FROM copied").await, ["1|NULL"]);

        let statements = [
            "COPY t TO STDOUT",
            "EXPLAIN ANALYZE SELECT * FROM t",
            "BEGIN; DECLARE c CURSOR FOR SELECT * FROM t; COMMIT",
            "PREPARE x AS SELECT a FROM t; EXECUTE x",
        ];
        for (number, statement) in statements.into_iter().enumerate() {
            admin.sql(&format!("ALTER TABLE t ADD c{number} int")).await;
            user.sql(statement).await;
        }

        admin.sql("CREATE TABLE fresh (a int)").await;
        user.sql("DO $$DECLARE x fresh%ROWTYPE; BEGIN END$$").await;
    });
}

/// The transaction would see the second change, but not the update that was committed before it.
#[test]
fn serializable_ddl_cannot_rely_on_a_change_after_its_snapshot() {
    for gateway in 0..2 {
        with_nodes(1, move |_, nodes| async move {
            let (mut admin, mut user) = (Client::new(&nodes[0], 1), Client::new(&nodes[gateway], 2));
            admin.sql("CREATE TABLE t (n int); INSERT INTO t VALUES (0)").await;
            admin.sql("CREATE TABLE a (n int); CREATE TABLE b (n int); CREATE TABLE c (n int)").await;
            admin.sql("CREATE VIEW v AS SELECT n FROM c").await;
            admin.sql("CREATE ROLE keeper; CREATE TABLE d (n int); ALTER TABLE d OWNER TO keeper").await;
            let conflict = Some(SqlState::SERIALIZATION_FAILURE);
            for (change, statement, expected) in [
                ("DROP TABLE a", "CREATE TABLE a (n int)", conflict),
                ("ALTER TABLE b RENAME TO renamed", "CREATE SEQUENCE b", conflict),
                ("CREATE TABLE e (n int)", "CREATE TABLE IF NOT EXISTS e (n int)", conflict),
                ("DROP VIEW v", "DROP TABLE c", conflict),
                ("DROP TABLE d", "DROP ROLE keeper", conflict),
                ("DROP TABLE e", "CREATE TEMP TABLE e (n int); DROP TABLE e", None),
            ] {
                user.sql("BEGIN ISOLATION LEVEL SERIALIZABLE").await;
                user.sql("SELECT n FROM t").await;
                user.sql("SAVEPOINT s").await;
                admin.sql("UPDATE t SET n = n + 1").await;
                admin.sql(change).await;
                let outcome = user.run(&format!("{statement}; ROLLBACK TO s; COMMIT")).await;
                assert_eq!(outcome.err().map(|error| error.state()), expected, "{statement}");
                user.sql("ROLLBACK").await;
            }

            // The snapshot can move if nothing that was read has changed.
            user.sql("BEGIN ISOLATION LEVEL SERIALIZABLE").await;
            user.sql("SELECT n FROM t").await;
            admin.sql("DROP TABLE c").await;
            user.sql("CREATE TABLE c (n int); COMMIT").await;
        });
    }
}

#[test]
fn serializable_ddl_cannot_rely_on_a_drop_that_it_waited_for() {
    for gateway in 0..2 {
        with_nodes(1, move |_, nodes| async move {
            let (mut admin, mut user) = (Client::new(&nodes[0], 1), Client::new(&nodes[gateway], 2));
            admin.sql("CREATE TABLE t (n int); INSERT INTO t VALUES (0)").await;
            admin.sql("CREATE TABLE c (n int); CREATE VIEW v AS SELECT n FROM c").await;
            user.sql("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT n FROM t; SAVEPOINT s").await;
            admin.sql("BEGIN; UPDATE t SET n = n + 1; DROP VIEW v").await;
            let (outcome, _) = futures_util::join!(
                user.run("DROP TABLE c; ROLLBACK TO s; COMMIT"),
                admin.sql("SELECT pg_sleep(0.5); COMMIT")
            );
            assert_eq!(outcome.unwrap_err().state(), SqlState::SERIALIZATION_FAILURE);
        });
    }
}

#[test]
fn set_constraints_sees_remote_ddl() {
    with_nodes(1, |_, [local, remote]| async move {
        Client::new(&local, 1).sql("CREATE TABLE t (a int CONSTRAINT c UNIQUE DEFERRABLE)").await;
        Client::new(&remote, 1).sql("BEGIN; SET CONSTRAINTS c DEFERRED; COMMIT").await;
    });
}

#[test]
fn show_ranges_sees_remote_ddl() {
    with_nodes(1, |_, [local, remote]| async move {
        Client::new(&remote, 1).sql("CREATE TABLE t (a int PRIMARY KEY)").await;
        assert!(!Client::new(&local, 1).sql("SHOW RANGES FROM TABLE t").await.is_empty());
    });
}

#[test]
fn query_without_tables_sees_remote_ddl() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut user) = (Client::new(&local, 1), Client::new(&remote, 1));
        let function = |n| format!("CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT {n}'");
        let view = |n| format!("CREATE OR REPLACE VIEW v AS SELECT {n} AS n");
        admin.sql("CREATE SEQUENCE q").await;
        for n in [100, 200, 300] {
            admin.sql(&function(n)).await;
            assert_eq!(user.sql("SELECT f()").await, [n.to_string()]);
            admin.sql(&view(n)).await;
            assert_eq!(user.sql("TABLE v").await, [n.to_string()]);
            admin.sql(&format!("ALTER SEQUENCE q RESTART {n}")).await;
            assert_eq!(user.sql("SELECT nextval('q')").await, [n.to_string()]);
        }
    });
}

#[test]
fn name_type_and_privilege_lookups_see_remote_ddl() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut user) = (Client::new(&local, 1), Client::new(&remote, 1));
        admin.sql("CREATE ROLE ann; CREATE TYPE mood AS ENUM ('sad'); CREATE DOMAIN small AS int").await;
        admin.sql("CREATE OPERATOR === (LEFTARG = int, RIGHTARG = int, FUNCTION = int4pl)").await;
        user.sql("PREPARE echo (text) AS SELECT $1").await;
        for (change, query, expected) in [
            ("CREATE TABLE t (a int)", "SELECT to_regclass('t')::text", "t"),
            ("GRANT SELECT ON t TO ann", "SELECT has_table_privilege('ann', 't', 'SELECT')::text", "true"),
            ("CREATE TABLE u ()", "EXECUTE echo (to_regclass('u')::text)", "u"),
            ("CREATE TABLE v ()", "SELECT name::text FROM to_regclass('v') AS name", "v"),
            ("ALTER TYPE mood ADD VALUE 'glad'", "SELECT enum_last(NULL::mood)::text", "glad"),
        ] {
            admin.sql(change).await;
            assert_eq!(user.sql(query).await, [expected], "{query}");
        }
        for (change, query, state) in [
            ("DROP TABLE t", "SELECT 't'::regclass", SqlState::UNDEFINED_TABLE),
            ("DROP TYPE mood", "SELECT 'mood'::regtype", SqlState::UNDEFINED_OBJECT),
            ("ALTER DOMAIN small ADD CHECK (VALUE < 5)", "SELECT '7'::small", SqlState::CHECK_VIOLATION),
            ("DROP OPERATOR === (int, int)", "SELECT 1 === 2", SqlState::UNDEFINED_FUNCTION),
        ] {
            user.sql(query).await;
            admin.sql(change).await;
            assert_eq!(user.run(query).await.unwrap_err().state(), state, "{query}");
        }
    });
}

#[test]
fn superuser_check_sees_remote_alter_role() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut user) = (Client::new(&local, 1), Client::new(&remote, 1));
        admin.sql("CREATE ROLE ann").await;
        user.sql("SET ROLE ann").await;
        for statement in [
            "SET session_replication_role = origin",
            "RESET session_replication_role",
            "SELECT set_config('session_replication_role', 'origin', false)",
            "CHECKPOINT",
        ] {
            admin.sql("ALTER ROLE ann SUPERUSER").await;
            user.sql(statement).await;
            admin.sql("ALTER ROLE ann NOSUPERUSER").await;
            let refused = user.run(statement).await.unwrap_err();
            assert_eq!(refused.state(), SqlState::INSUFFICIENT_PRIVILEGE, "{statement}");
        }
    });
}

#[test]
fn regclass_parameter_sees_remote_ddl() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut user) = (Client::new(&local, 1), Client::new(&remote, 1));
        user.sql("PREPARE named AS SELECT $1::regclass::text").await;
        admin.sql("CREATE TABLE t ()").await;
        assert_eq!(user.sql("EXECUTE named ('t')").await, ["t"]);

        admin.sql("CREATE TABLE u ()").await;
        let mut output = TextSink::default();
        user.0.bind("", "named", &[], &[Some("u".into())], &[]).await.expect("table exists");
        user.0.execute("", 0, &mut output).await.expect("runs");
        user.0.sync(false, &mut output).await.expect("ends");
        assert_eq!(output.rows, ["u"]);
    });
}

#[test]
fn bind_waiting_for_leaseholder_can_be_canceled() {
    with_nodes(1, |world, [_near, remote]| async move {
        let runtime = TestRuntime(Arc::clone(&world.executor));
        let mut user = Client::new(&remote, 1);
        user.sql("PREPARE named AS SELECT $1::regclass::text").await;
        world.rpc.set_default_fault(Some(RpcFault::RequestLost));
        let (cancel, values) = (user.0.cancel_token(), [Some("pg_class".into())]);
        let cancels = async {
            runtime.sleep(Duration::from_millis(10)).await;
            cancel.cancel();
            runtime.sleep(Duration::from_millis(10)).await;
            world.rpc.set_default_fault(None);
        };
        let (bound, ()) = futures_util::join!(user.0.bind("", "named", &[], &values, &[]), cancels);
        assert_eq!(bound.unwrap_err().state(), SqlState::QUERY_CANCELED);
    });
}

#[test]
fn partitioned_node_serves_health_checks_and_pool_resets() {
    with_nodes(1, |world, [_near, remote]| async move {
        let mut user = Client::new(&remote, 1);
        user.sql("PREPARE echo (text) AS SELECT $1").await;
        world.rpc.set_default_fault(Some(RpcFault::RequestLost));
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

/// The read sleeps between its planning and its snapshot, and the catalog changes meanwhile.
#[test]
fn read_without_locks_restarts_once_and_only_for_what_it_uses() {
    for (change, expected, restarts) in [
        ("ALTER ROLE me SET work_mem = '5MB'; CREATE ROLE new; DROP TYPE unused", "{a}", 0),
        ("CREATE TABLE u (); ANALYZE u", "{a}", 0),
        ("TRUNCATE t; INSERT INTO t VALUES ('{}')", "{}", 1),
        ("ALTER TYPE used ADD VALUE 'b'\nUPDATE t SET v = '{b}'", "{b}", 1),
        ("REVOKE readers FROM me", "42501", 1),
        ("REVOKE insiders FROM me", "NULL", 1),
        // The second change waits for the locks of the second attempt.
        ("ALTER TABLE t ADD w int\nSELECT pg_sleep(1)\nTRUNCATE t", "{a}", 1),
    ] {
        with_node(1, async move |_, node| {
            let (mut reader, mut admin) = (Client::new(&node, 1), Client::new(&node, 2));
            let schema = "CREATE TYPE used AS ENUM ('a'); CREATE TYPE unused AS ENUM ()
                CREATE TABLE t (v used[]); INSERT INTO t VALUES ('{a}')
                CREATE ROLE readers; CREATE ROLE insiders; CREATE ROLE me IN ROLE readers, insiders
                CREATE VIEW w AS SELECT v FROM t WHERE pg_has_role('insiders', 'member')
                GRANT SELECT ON w TO readers; SET ROLE me";
            reader.script(schema).await;
            let read = format!(
                "SELECT (SELECT v::text FROM w WHERE s::text = '' OR v IS NULL) FROM pg_sleep(1) s => {expected}"
            );
            let change = format!("SELECT pg_sleep(0.5)\n{change}");
            futures_util::join!(reader.script(&read), admin.script(&change));
            assert_eq!(node.metrics().statement_retries.get(), restarts, "{change}");
        });
    }
}

#[test]
fn older_snapshot_does_not_scan_a_new_index() {
    for gateway in 0..2 {
        with_nodes(1, async move |_, nodes| {
            let (mut reader, mut admin) = (Client::new(&nodes[gateway], 1), Client::new(&nodes[0], 2));
            let schema = "CREATE TABLE t (v int) PARTITION BY LIST (v); CREATE TABLE p PARTITION OF t DEFAULT
                CREATE TABLE u (v int) PARTITION BY LIST (v); CREATE TABLE q PARTITION OF u DEFAULT
                INSERT INTO t VALUES (1), (1), (2); SET lock_timeout = '1s'
                CREATE FUNCTION f() RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN count(*) FROM p WHERE v = 1; END'";
            admin.script(schema).await;
            reader
                .script("SET enable_seqscan = off\nBEGIN ISOLATION LEVEL REPEATABLE READ; SAVEPOINT s")
                .await;
            let read =
                "SELECT count(*) FROM t WHERE v = 1 => 2\nROLLBACK TO s\nSELECT f() => 2\nCOPY p TO STDOUT";
            reader.script(read).await;
            for change in [
                "DELETE FROM t WHERE v = 1",
                "CREATE UNIQUE INDEX ON t (v)",
                "ANALYZE t",
                "CREATE INDEX ON p (v)",
            ] {
                admin.sql(change).await;
                reader.script(read).await;
            }
            admin.sql("TRUNCATE q").await;
            reader
                .script("TABLE u => 40001\nROLLBACK TO s\nINSERT INTO t VALUES (2) => 23505\nROLLBACK")
                .await;
            assert!(reader.sql("EXPLAIN SELECT v FROM p WHERE v = 1").await.concat().contains("p_v_idx"));
        });
    }
}

#[test]
fn older_snapshot_maintains_a_new_index() {
    let bulk = DbConfig { bulk_threshold_rows: 2, max_locks: 3, ..config() };
    for (gateway, config) in [(0, config()), (1, config()), (0, bulk.clone()), (1, bulk)] {
        with_configured_nodes(1, config, async move |_, nodes| {
            let (mut writer, mut admin) = (Client::new(&nodes[gateway], 1), Client::new(&nodes[0], 2));
            let schema = "CREATE TABLE t (id int PRIMARY KEY, u int, v int)
                INSERT INTO t SELECT g, g, g FROM generate_series(1, 12) g";
            admin.script(schema).await;
            writer.script("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t; SAVEPOINT s").await;
            let changes = "UPDATE t SET u = 101 WHERE id = 1
                CREATE UNIQUE INDEX ON t (u); CREATE INDEX ON t (v); CREATE INDEX ON t USING gin ((ARRAY[v]))
                DELETE FROM t WHERE id = 2";
            admin.script(changes).await;
            for refused in [
                "UPDATE t SET v = 0 WHERE u = 1 => 40001",
                "DELETE FROM t => 40001",
                "INSERT INTO t VALUES (20, 3) => 23505",
                "INSERT INTO t VALUES (20, 20), (21, 21), (22, 101) => 23505",
                "INSERT INTO t VALUES (20, 101) ON CONFLICT DO NOTHING => 40001",
                "INSERT INTO t VALUES (20, 101) ON CONFLICT (u) DO UPDATE SET v = 0 => 40001",
            ] {
                writer.script(&format!("{refused}\nROLLBACK TO s")).await;
            }
            let writes = "SELECT id FROM t WHERE u = 3 FOR UPDATE => 3
                INSERT INTO t VALUES (21, 1, 0), (22, 2, 0)
                SELECT id FROM t WHERE u = 2 ORDER BY id => 2,22
                INSERT INTO t VALUES (23, 3) ON CONFLICT DO NOTHING
                INSERT INTO t VALUES (24, 4) ON CONFLICT (u) DO UPDATE SET u = 104
                UPDATE t SET id = 25 WHERE id = 5
                DELETE FROM t WHERE id BETWEEN 9 AND 12
                UPDATE t SET v = -v WHERE id BETWEEN 6 AND 8
                COMMIT
                SET enable_seqscan = off
                SELECT id FROM t WHERE u > 0 ORDER BY u => 21,22,3,25,6,7,8,1,4
                SELECT v FROM t WHERE v > -9 ORDER BY v => -8,-7,-6,0,0,1,3,4,5
                SELECT pg_sleep(1)";
            writer.script(writes).await;
            let mut problems = String::new();
            let engine = nodes[0].db().store().engine();
            check_tables(&**engine, &|_| Ok(false), &mut |problem| problems += &problem).unwrap();
            assert_eq!(problems, "");
        });
    }
}

/// Runs statements on a node that has not yet heard of the preceding change.
fn run_after_remote_changes(gateway: usize, faults: TestingKnobs) {
    with_configured_nodes(1, DbConfig { faults, ..config() }, async move |_, nodes| {
        let (mut user, mut admin) = (Client::new(&nodes[gateway], 1), Client::new(&nodes[1 - gateway], 2));
        let schema =
            "CREATE TYPE mood AS ENUM ('sad'); CREATE TABLE other (); CREATE ROLE me; CREATE SCHEMA s
            CREATE TABLE t (id int PRIMARY KEY, m mood); INSERT INTO t VALUES (1, 'sad')
            CREATE TABLE links AS SELECT 'other'::regclass AS r
            CREATE FUNCTION f(bigint) RETURNS int RETURN 8
            CREATE TABLE log (id serial PRIMARY KEY, t int REFERENCES t); CREATE TABLE mine AS SELECT 'me' AS who
            ALTER TABLE mine ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON mine USING (who = current_user)
            CREATE ROLE staff; CREATE POLICY hide ON mine AS RESTRICTIVE TO staff USING (false)
            CREATE TEXT SEARCH CONFIGURATION words (COPY = english)
            GRANT ALL ON t, links, log, log_id_seq, mine TO me; GRANT ALL ON SCHEMA s TO me
            SET search_path = late, s, public; SET ROLE me";
        user.script(schema).await;
        for change in [
            "ALTER ROLE me SET work_mem = '5MB'",
            "CREATE ROLE r\nDROP ROLE r\nALTER ROLE staff LOGIN",
            "TRUNCATE other",
            "CREATE TABLE u ()\nDROP TABLE u",
        ] {
            for statement in [
                "SELECT id FROM t WHERE id = 1 => 1",
                "SELECT count(*) FROM t, pg_sleep(0.1) WHERE id > -random() => 1",
                "UPDATE t SET m = 'sad' WHERE id = 1",
                "BEGIN; INSERT INTO t VALUES (2), (3); ROLLBACK",
                "INSERT INTO log (t) VALUES (NULL)",
                "INSERT INTO log (t) VALUES (1)",
                "INSERT INTO t VALUES (1) => 23505",
                "INSERT INTO log (t) VALUES (1), (1)",
                "SELECT who FROM mine => me",
                "SELECT r::text FROM links => other",
                "SELECT has_table_privilege('t', 'SELECT')::int FROM t => 1",
                "SELECT length(to_tsvector('words', m::text)) FROM t => 1",
            ] {
                admin.script(change).await;
                user.script(statement).await;
                assert_eq!(nodes[gateway].metrics().statement_retries.get(), 0, "{change}: {statement}");
            }
        }
        user.script("SELECT count(*) FROM log => 16").await;
        for (change, statement) in [
            ("ALTER TABLE log ADD CHECK (id > 0)", "INSERT INTO log VALUES (0) => 23514"),
            ("CREATE FUNCTION f(int) RETURNS int RETURN 4", "SELECT f(id) FROM t => 4"),
            ("ALTER TYPE mood RENAME VALUE 'sad' TO 'low'", "SELECT m::text FROM t => low"),
            ("GRANT SELECT ON other TO me", "SELECT has_table_privilege('other', 'SELECT')::int FROM t => 1"),
            ("ALTER TABLE other RENAME TO renamed", "SELECT to_json(links)->>'r' FROM links => renamed"),
            ("GRANT staff TO me", "SELECT count(*) FROM mine => 0"),
            (
                "ALTER TEXT SEARCH CONFIGURATION words DROP MAPPING FOR asciiword",
                "SELECT length(to_tsvector('words', m::text)) FROM t => 0",
            ),
            (
                "ALTER SEQUENCE log_id_seq RESTART 1000",
                "INSERT INTO log (t) VALUES (NULL) RETURNING id => 1000",
            ),
            ("REVOKE ALL ON log_id_seq FROM me", "INSERT INTO log (t) VALUES (NULL) => 42501"),
            ("REVOKE UPDATE ON t FROM me", "UPDATE t SET m = NULL WHERE id = 1 => 42501"),
            ("CREATE TABLE s.t AS SELECT 2 AS id; GRANT ALL ON s.t TO me", "SELECT id FROM t => 2"),
            (
                "CREATE SCHEMA late AUTHORIZATION me; CREATE TABLE late.t (id int)",
                "SELECT id FROM t => 42501",
            ),
        ] {
            admin.script(change).await;
            user.script(statement).await;
        }
    });
}

#[test]
fn remote_ddl_restarts_only_the_statements_that_it_affects() {
    (0..2).for_each(|gateway| run_after_remote_changes(gateway, TestingKnobs::default()));
}

#[test]
#[should_panic(expected = "SELECT f(id) FROM t")]
fn detects_stale_plan_kept_after_remote_ddl() {
    run_after_remote_changes(1, TestingKnobs { keep_stale_plan: true, ..TestingKnobs::default() });
}

#[test]
fn new_definitions_wait_for_the_cluster_version() {
    let world = crate::world::World::new(0);
    let db = world.open(DbConfig { cluster_version: 3, ..config() });
    world.executor.run(async move {
        let node = cairn_sql::session::SqlNode::open(db).await.expect("opens");
        let mut client = Client::new(&node, 1);
        client.script("CREATE VIEW sent AS SELECT int4send(1)\nSELECT int4in('1') => 1").await;
        client.script("CREATE TABLE t (a int)").await;
        let statements = [
            "CREATE TABLE a (id int4range, at daterange, PRIMARY KEY (id, at WITHOUT OVERLAPS))",
            "CREATE TABLE b (id uuid DEFAULT uuid_in(md5('x')::cstring))",
            "CREATE VIEW c AS SELECT * FROM pg_control_system()",
            "CREATE FUNCTION d(oid) RETURNS bytea RETURN oidsend($1)",
            "CREATE VIEW e AS SELECT has_tablespace_privilege(current_user, oid, 'create') FROM pg_tablespace",
            "CREATE VIEW f AS SELECT cairn_region()",
            "CREATE VIEW h AS SELECT similar_escape(current_user::text, NULL)",
            "CREATE TRIGGER i BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()",
            "CREATE VIEW xact AS SELECT pg_current_xact_id_if_assigned()",
            "CREATE VIEW txid AS SELECT txid_current_if_assigned()",
            "CREATE TABLESPACE g",
            "ALTER TABLESPACE pg_default SET (regions = 'eu')",
        ];
        for statement in statements {
            client.script(&format!("{statement} => 0A000")).await;
        }
        node.db().activate_cluster_version(4);
        client.script(&statements.join("\n")).await;
    });
}
