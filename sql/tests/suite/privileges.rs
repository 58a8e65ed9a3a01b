//! Revocation across nodes, and access to history. Time is simulated.

use cairn_sql::SqlState;

use crate::nodes::{Client, with_nodes};
use crate::sink::TextSink;

const SETUP: &str = "CREATE ROLE ann; CREATE ROLE readers ROLE ann; \
    CREATE TABLE t (k int PRIMARY KEY, secret int); INSERT INTO t VALUES (1, 42)";

/// Asserts that `sql` fails with 42501 without returning a row, and ends its transaction.
async fn assert_denied(client: &mut Client, sql: &str) {
    let mut output = TextSink::default();
    let error = client.0.simple_query(sql, &mut output).await.err();
    assert_eq!(error.map(|error| error.state()), Some(SqlState::INSUFFICIENT_PRIVILEGE), "{sql}");
    assert!(output.rows.is_empty() && output.notices.is_empty(), "{sql}");
    client.sql("ROLLBACK").await;
}

/// Returns a statement that begins a transaction at the current time.
async fn begin_as_of_now(client: &mut Client) -> String {
    let now = client.sql("SELECT clock_timestamp()::text FROM pg_sleep(0.5)").await.remove(0);
    client.sql("SELECT pg_sleep(0.5)").await;
    format!("BEGIN AS OF SYSTEM TIME '{now}'")
}

#[test]
fn revoke_applies_to_the_next_statement_of_an_open_transaction() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut ann) = (Client::new(&local, 1), Client::new(&remote, 2));
        admin.sql(SETUP).await;
        admin.sql("CREATE TABLE log (n int); CREATE SEQUENCE s; GRANT ALL ON s TO ann").await;
        admin.sql("CREATE FUNCTION leak(int) RETURNS int LANGUAGE plpgsql AS $$BEGIN RAISE NOTICE '%', $1; RETURN 0; END$$").await;
        ann.sql("SET ROLE ann").await;
        for level in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"] {
            for revoke in ["REVOKE ALL ON t, log FROM readers", "REVOKE readers FROM ann"] {
                for sql in [
                    "TABLE t",
                    "SELECT secret FROM t WHERE k = 1",
                    "UPDATE t SET secret = 0 WHERE k = 1",
                    "INSERT INTO log VALUES (1)",
                    "SELECT leak(secret) FROM t",
                    "SELECT setval('s', secret) FROM t",
                ] {
                    admin.sql("GRANT ALL ON t, log TO readers; GRANT readers TO ann").await;
                    ann.sql(&format!("BEGIN ISOLATION LEVEL {level}; {sql}; SELECT setval('s', 1)")).await;
                    admin.sql(revoke).await;
                    assert_denied(&mut ann, sql).await;
                    assert_eq!(ann.sql("SELECT nextval('s')").await, ["2"], "{sql}");
                }
            }
        }
    });
}

#[test]
fn setval_in_an_insert_uses_current_privileges() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut ann) = (Client::new(&local, 1), Client::new(&remote, 2));
        admin.sql(SETUP).await;
        admin.sql("CREATE TABLE log (n int); CREATE SEQUENCE s; GRANT ALL ON log TO ann").await;
        ann.sql("SET ROLE ann").await;
        for level in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"] {
            admin.sql("GRANT UPDATE ON s TO ann").await;
            ann.sql(&format!("BEGIN ISOLATION LEVEL {level}; INSERT INTO log VALUES (setval('s', 1))")).await;
            admin.sql("REVOKE UPDATE ON s FROM ann").await;
            assert_denied(&mut ann, "INSERT INTO log VALUES (setval('s', 999))").await;
            assert_eq!(admin.sql("SELECT nextval('s')").await, ["2"], "{level}");
        }
    });
}

#[test]
fn an_open_transaction_follows_policies_and_ignores_unrelated_changes() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut ann) = (Client::new(&local, 1), Client::new(&remote, 2));
        admin.sql(SETUP).await;
        admin.sql("GRANT SELECT ON t TO ann; ALTER TABLE t ENABLE ROW LEVEL SECURITY").await;
        admin.sql("CREATE POLICY p ON t TO readers USING (true)").await;
        ann.sql("SET ROLE ann; SET cairn.retry_conflicts = off").await;
        ann.sql("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t").await;
        admin.sql("UPDATE t SET secret = 43; CREATE ROLE bob; CREATE TABLE other ()").await;
        assert_eq!(ann.sql("TABLE t").await, ["1|42"]);
        ann.sql("COMMIT; BEGIN ISOLATION LEVEL READ COMMITTED; TABLE t").await;
        admin.sql("REVOKE readers FROM ann").await;
        assert!(ann.sql("TABLE t").await.is_empty());
    });
}

#[test]
fn locally_served_statements_use_current_privileges() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut ann) = (Client::new(&local, 1), Client::new(&remote, 2));
        admin.sql(SETUP).await;
        ann.sql("SET ROLE ann; SELECT pg_sleep(6)").await;
        for (begin, sql) in [
            ("SELECT 1", "SELECT * FROM t AS OF SYSTEM TIME follower_read_timestamp()"),
            ("SELECT 1", "SELECT count(*) FROM cairn_internal.ranges"),
            ("BEGIN AS OF SYSTEM TIME '-1s'", "TABLE t"),
            ("BEGIN AS OF SYSTEM TIME '-1s'", "EXPLAIN TABLE t"),
            ("BEGIN AS OF SYSTEM TIME '-1s'", "SET session_replication_role = origin"),
        ] {
            admin.sql("ALTER ROLE ann SUPERUSER").await;
            ann.sql(begin).await;
            ann.sql(sql).await;
            admin.sql("ALTER ROLE ann NOSUPERUSER").await;
            assert_denied(&mut ann, sql).await;
        }
    });
}

#[test]
fn recent_reads_cannot_use_replaced_definitions() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut ann) = (Client::new(&local, 1), Client::new(&remote, 2));
        admin.sql(SETUP).await;
        admin
            .sql("CREATE VIEW v AS SELECT k FROM t; CREATE TABLE gone (); GRANT SELECT ON t, v, gone TO ann")
            .await;
        admin.sql("CREATE FUNCTION f() RETURNS int SECURITY DEFINER LANGUAGE sql AS 'SELECT 1'").await;
        admin.sql("ANALYZE t; SELECT lo_from_bytea(7, 'x'); ALTER LARGE OBJECT 7 OWNER TO ann").await;
        let begin = begin_as_of_now(&mut admin).await;
        admin.sql("ALTER TABLE t DROP secret; CREATE OR REPLACE VIEW v AS SELECT k FROM t WHERE false").await;
        admin
            .sql("DROP TABLE gone; ALTER FUNCTION f SECURITY INVOKER; ALTER LARGE OBJECT 7 OWNER TO postgres")
            .await;
        ann.sql("SET ROLE ann").await;
        for sql in [
            "TABLE t",
            "SELECT t::text FROM t",
            "SELECT k FROM t WHERE secret = 42",
            "SELECT 1 FROM t NATURAL JOIN (VALUES (42)) guess (secret)",
            "COPY t TO STDOUT",
            "TABLE v",
            "TABLE gone",
            "SELECT f()",
            "SELECT lo_get(7)",
        ] {
            assert_denied(&mut ann, &format!("{begin}; {sql}")).await;
        }
        assert_eq!(ann.sql(&format!("{begin}; SELECT k FROM t")).await, ["1"]);
        assert!(ann.sql("SELECT attname FROM pg_stats").await.is_empty());
    });
}

#[test]
fn older_history_survives_vacuum_and_needs_ownership_or_a_privilege() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut ann) = (Client::new(&local, 1), Client::new(&remote, 2));
        admin.sql(SETUP).await;
        admin.sql("GRANT SELECT ON t TO ann; CREATE VIEW v AS TABLE t; ALTER VIEW v OWNER TO ann").await;
        admin
            .sql("CREATE FUNCTION f() RETURNS int SECURITY DEFINER LANGUAGE sql AS 'SELECT secret FROM t'")
            .await;
        let begin = begin_as_of_now(&mut admin).await;
        admin.sql("DELETE FROM t").await;
        ann.sql("SET ROLE ann; SELECT pg_sleep(11)").await;
        ann.sql("VACUUM").await;
        admin.sql("VACUUM").await;
        for sql in ["TABLE t", "TABLE v", "SELECT f()"] {
            assert_denied(&mut ann, &format!("{begin}; {sql}")).await;
        }
        let read = format!("{begin}; TABLE t; COMMIT");
        admin.sql("GRANT pg_read_history TO ann").await;
        assert_eq!(ann.sql(&read).await, ["1|42"]);
        admin.sql("REVOKE SELECT ON t FROM ann").await;
        assert_denied(&mut ann, &read).await;
        admin.sql("REVOKE pg_read_history FROM ann; ALTER TABLE t OWNER TO ann").await;
        ann.sql("VACUUM t").await;
        assert_eq!(ann.sql(&read).await, ["1|42"]);
    });
}

#[test]
fn a_snapshot_needs_no_history_privilege_while_its_exporter_is_open() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut ann) = (Client::new(&local, 1), Client::new(&remote, 2));
        admin.sql(SETUP).await;
        admin.sql("GRANT SELECT ON t TO ann").await;
        let begin = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY";
        let name = admin.sql(&format!("{begin}; SELECT pg_export_snapshot()")).await.remove(0);
        ann.sql("SET ROLE ann; SELECT pg_sleep(11)").await;
        let import = format!("{begin}; SET TRANSACTION SNAPSHOT '{name}'");
        assert_eq!(ann.sql(&format!("{import}; TABLE t; COMMIT")).await, ["1|42"]);
        // Exporting it again from a historical transaction does not revive it.
        admin.sql(&format!("COMMIT; {import}; SELECT pg_export_snapshot()")).await;
        assert_denied(&mut ann, &format!("{import}; TABLE t")).await;
    });
}

#[test]
fn parameters_of_a_write_use_labels_and_names_from_another_node() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut user) = (Client::new(&local, 1), Client::new(&remote, 2));
        admin
            .sql("CREATE TYPE mood AS ENUM ('sad'); CREATE TABLE t (m mood, r regclass); CREATE TABLE a ()")
            .await;
        user.sql("PREPARE m AS INSERT INTO t (m) VALUES ($1)").await;
        user.sql("PREPARE r AS INSERT INTO t (r) VALUES ($1)").await;
        for (change, statement, value) in [
            ("ALTER TYPE mood ADD VALUE 'glad'", "m", "glad"),
            ("ALTER TABLE a RENAME TO b; CREATE TABLE a ()", "r", "a"),
        ] {
            admin.sql(change).await;
            let mut output = TextSink::default();
            user.0.bind("", statement, &[], &[Some(value.into())], &[]).await.expect("binds");
            user.0.execute("", 0, &mut output).await.expect("runs");
            user.0.sync(false, &mut output).await.expect("commits");
        }
        assert_eq!(admin.sql("SELECT m::text, r::text FROM t ORDER BY 1").await, ["glad|NULL", "NULL|a"]);
        admin.sql("ALTER TYPE mood ADD VALUE 'calm'").await;
        user.sql("EXECUTE m ('calm')").await;
    });
}

#[test]
fn placement_needs_a_role_and_range_keys_need_select() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut ann) = (Client::new(&remote, 1), Client::new(&local, 2));
        admin.sql(SETUP).await;
        admin.sql("CREATE INDEX i ON t (secret); GRANT SELECT (k) ON t TO ann").await;
        ann.sql("SET ROLE ann; CREATE TEMPORARY TABLE mine (k int PRIMARY KEY)").await;
        assert_denied(&mut ann, "ALTER TABLE mine SPLIT AT VALUES (1)").await;
        assert_denied(&mut ann, "ALTER TABLE mine MERGE AT VALUES (1)").await;
        admin.sql("GRANT pg_manage_ranges TO ann").await;
        ann.sql("ALTER INDEX i SPLIT AT VALUES (42)").await;
        for (change, start_key) in [
            ("REVOKE pg_manage_ranges FROM ann", "<insufficient privilege>|"),
            ("GRANT SELECT (secret) ON t TO ann", "42|"),
            ("REVOKE SELECT (k) ON t FROM ann", "<insufficient privilege>|"),
            ("REVOKE ALL ON t FROM ann; GRANT pg_manage_ranges TO ann", "<insufficient privilege>|"),
        ] {
            admin.sql(change).await;
            let ranges = ann.sql("SHOW RANGES FROM INDEX i").await;
            assert!(ranges[1].starts_with(start_key), "{change}: {ranges:?}");
        }
    });
}

#[test]
fn a_transaction_that_lost_its_table_lock_does_not_read_a_dropped_column() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut user) = (Client::new(&local, 1), Client::new(&remote, 2));
        admin.sql(SETUP).await;
        user.sql("BEGIN ISOLATION LEVEL READ COMMITTED; SELECT secret FROM t").await;
        local.db().remove_gateway(remote.db().gateway().expect("node is a remote gateway"));
        admin.sql("ALTER TABLE t DROP secret").await;
        user.run("SELECT secret FROM t").await.expect_err("the old plan must not run");
    });
}

#[test]
fn after_triggers_run_as_the_role_that_queued_them() {
    with_nodes(1, |_, [local, _remote]| async move {
        let mut admin = Client::new(&local, 1);
        for sql in [
            SETUP,
            "CREATE TABLE child (k int REFERENCES t ON DELETE CASCADE); INSERT INTO child VALUES (1)",
            "ALTER TABLE child OWNER TO ann; CREATE TABLE log (entry text); GRANT ALL ON log TO ann",
            "CREATE FUNCTION log_role() RETURNS trigger LANGUAGE plpgsql AS \
             $$BEGIN INSERT INTO log VALUES (concat(TG_NAME, ' ', current_user)); RETURN NULL; END$$",
            "CREATE TRIGGER a AFTER DELETE ON child FOR EACH ROW EXECUTE FUNCTION log_role()",
            "CREATE TRIGGER b AFTER DELETE ON child EXECUTE FUNCTION log_role()",
            "CREATE CONSTRAINT TRIGGER c AFTER DELETE ON child DEFERRABLE INITIALLY DEFERRED \
             FOR EACH ROW EXECUTE FUNCTION log_role()",
            "CREATE TRIGGER d AFTER DELETE ON t EXECUTE FUNCTION log_role()",
            "DELETE FROM t",
        ] {
            admin.sql(sql).await;
        }
        assert_eq!(admin.sql("TABLE log ORDER BY 1").await, ["a ann", "b ann", "c ann", "d postgres"]);
    });
}

#[test]
fn foreign_key_actions_call_built_in_functions_as_the_table_owner() {
    with_nodes(1, |_, [local, _remote]| async move {
        let mut admin = Client::new(&local, 1);
        for sql in [
            SETUP,
            "CREATE SEQUENCE s",
            "CREATE TABLE child (k int REFERENCES t ON DELETE SET NULL \
             CHECK (k IS NOT NULL OR setval('s', 7) > 0))",
            "INSERT INTO child VALUES (1)",
            "ALTER TABLE child OWNER TO ann",
        ] {
            admin.sql(sql).await;
        }
        assert_denied(&mut admin, "DELETE FROM t").await;
        admin.sql("GRANT UPDATE ON s TO ann").await;
        admin.sql("DELETE FROM t").await;
        assert_eq!(admin.sql("SELECT nextval('s')").await, ["8"]);
    });
}

#[test]
fn a_role_cannot_block_or_undo_its_revocation() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut ann) = (Client::new(&local, 1), Client::new(&remote, 2));
        admin.sql(SETUP).await;
        admin.sql("SET lock_timeout = '1s'; ALTER ROLE ann LOGIN").await;
        ann.sql("SET ROLE ann").await;
        let begin = "BEGIN ISOLATION LEVEL READ COMMITTED";
        ann.sql(&format!("{begin}; ALTER ROLE ann PASSWORD 'a'; ALTER ROLE ann SET work_mem = '5MB'")).await;
        let settings = "SELECT rolconfig::text FROM pg_roles WHERE rolname = 'ann'";
        assert_eq!(ann.sql(settings).await, ["{work_mem=5MB}"]);
        admin.sql("REVOKE readers FROM ann; ALTER ROLE ann NOLOGIN").await;
        ann.sql("COMMIT").await;
        assert_eq!(admin.sql(settings).await, ["{work_mem=5MB}"]);
        let state = "SELECT rolcanlogin::int, pg_has_role('ann', 'readers', 'MEMBER')::int, \
            (rolpassword IS NOT NULL)::int FROM pg_authid WHERE rolname = 'ann'";
        assert_eq!(admin.sql(state).await, ["0|0|1"]);

        ann.sql(&format!("{begin}; ALTER ROLE ann PASSWORD 'b'")).await;
        admin.sql("ALTER ROLE ann PASSWORD NULL").await;
        let error = ann.run("COMMIT").await.expect_err("both changed the password");
        assert_eq!(error.state(), SqlState::SERIALIZATION_FAILURE);
        assert_eq!(admin.sql(state).await, ["0|0|0"]);
    });
}

#[test]
fn a_role_cannot_fill_a_database_descriptor_with_settings() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut first, mut second) = (Client::new(&local, 1), Client::new(&remote, 2));
        first.sql(SETUP).await;
        first.sql("SET ROLE ann").await;
        second.sql("SET ROLE ann").await;
        let value = "x".repeat(40_000);
        let [set_a, set_b] =
            ["a", "b"].map(|name| format!("ALTER ROLE ann IN DATABASE postgres SET app.{name} = '{value}'"));
        first.sql("BEGIN ISOLATION LEVEL READ COMMITTED").await;
        first.sql(&set_a).await;
        second.sql(&set_b).await;
        let error = first.run("COMMIT").await.expect_err("the two values exceed the limit");
        assert_eq!(error.state(), SqlState::PROGRAM_LIMIT);

        second.sql("BEGIN").await;
        let error = second.run(&set_a).await.expect_err("the statement also checks the limit");
        assert_eq!(error.state(), SqlState::PROGRAM_LIMIT);
        second.sql("ROLLBACK").await;
        second.sql("ALTER ROLE ann IN DATABASE postgres RESET ALL").await;
        second.sql(&set_a).await;
    });
}

#[test]
fn drop_role_sees_objects_of_concurrent_transactions() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut ann) = (Client::new(&local, 1), Client::new(&remote, 2));
        admin.sql(SETUP).await;
        for level in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"] {
            let drop_role = format!("BEGIN ISOLATION LEVEL {level}; DROP ROLE ann");
            for (create, remove) in [
                ("SET LOCAL ROLE ann; SELECT lo_create(7)", "SELECT lo_unlink(7)"),
                ("SELECT lo_create(7); ALTER LARGE OBJECT 7 OWNER TO ann", "SELECT lo_unlink(7)"),
                ("SET LOCAL ROLE ann; CREATE TEMPORARY TABLE mine (a int)", "DROP TABLE mine"),
            ] {
                ann.sql(&format!("BEGIN; {create}")).await;
                let (dropped, _) =
                    futures_util::join!(admin.run(&drop_role), ann.sql("SELECT pg_sleep(1); COMMIT"));
                assert_eq!(dropped.expect_err(create).state(), SqlState::DEPENDENT_OBJECTS, "{level}");
                admin.sql("ROLLBACK").await;
                ann.sql(remove).await;
            }
        }
        ann.sql("SET ROLE ann").await;
        admin.sql("BEGIN; DROP ROLE ann").await;
        let (created, _) =
            futures_util::join!(ann.run("SELECT lo_create(7)"), admin.sql("SELECT pg_sleep(1); COMMIT"));
        assert_eq!(created.expect_err("the role is gone").state(), SqlState::UNDEFINED_OBJECT);
    });
}

#[test]
fn nextval_in_an_insert_uses_current_memberships() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut admin, mut ann) = (Client::new(&local, 1), Client::new(&remote, 2));
        admin.sql(SETUP).await;
        admin.sql("CREATE TABLE log (n int, id int GENERATED ALWAYS AS IDENTITY); CREATE SEQUENCE s").await;
        admin.sql("GRANT ALL ON log TO ann; GRANT USAGE ON s, log_id_seq TO readers").await;
        ann.sql("SET ROLE ann").await;
        for value in ["nextval('s')", "nextval(concat('s', left(current_user::text, 0))::regclass)", "1"] {
            let insert = format!("INSERT INTO log VALUES ({value})");
            admin.sql("GRANT readers TO ann").await;
            ann.sql(&format!("BEGIN ISOLATION LEVEL REPEATABLE READ; {insert}")).await;
            admin.sql("REVOKE readers FROM ann").await;
            if value == "1" {
                // The identity default needs no privilege.
                ann.sql(&insert).await;
            } else {
                assert_denied(&mut ann, &insert).await;
            }
        }
    });
}

#[test]
fn privileges_on_parameters_are_reported_as_unsupported() {
    with_nodes(1, |_, [local, _remote]| async move {
        let mut admin = Client::new(&local, 1);
        for sql in [
            "GRANT SET ON PARAMETER work_mem TO PUBLIC",
            "GRANT ALTER SYSTEM ON PARAMETER work_mem TO PUBLIC",
            "REVOKE SET, ALTER SYSTEM ON PARAMETER work_mem FROM PUBLIC",
        ] {
            assert_eq!(admin.run(sql).await.expect_err(sql).state(), SqlState::FEATURE_NOT_SUPPORTED);
        }
    });
}
