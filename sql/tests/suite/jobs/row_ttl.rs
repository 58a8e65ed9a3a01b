//! Row TTL.

use super::storage::MemoryStorage;
use super::{sleep_ms, with_cluster};

#[test]
fn expiry_honors_foreign_keys_and_runs_triggers_as_the_owner() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin
            .script(
                "CREATE ROLE app; GRANT CREATE ON SCHEMA public TO app; SET ROLE app
             CREATE TABLE t (a text, id int UNIQUE, \"At\" timestamptz, PRIMARY KEY (a, id))
             INSERT INTO t SELECT 'it''s', g, now() - interval '2h' FROM generate_series(1, 150) g
             INSERT INTO t VALUES ('', 200, now() - interval '30min'), ('', 201, NULL)
             CREATE TABLE keeps (id int REFERENCES t (id)); INSERT INTO keeps VALUES (5)
             CREATE TABLE follows (id int REFERENCES t (id) ON DELETE CASCADE); INSERT INTO follows VALUES (6)
             CREATE TABLE log (who name)
             CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS \
                 'BEGIN RESET ROLE; INSERT INTO public.log VALUES (current_user); RETURN OLD; END'
             CREATE TRIGGER f BEFORE DELETE ON t FOR EACH ROW EXECUTE FUNCTION f()
             ALTER TABLE t SET (ttl_column = 'At', ttl_expire_after = '1h'); RESET ROLE
             BEGIN; UPDATE t SET \"At\" = now() WHERE id = 7",
            )
            .await;
        // The job finds row 7 expired, and waits for its lock.
        sleep_ms(&node, 1500).await;
        admin.sql("COMMIT").await;
        let job = admin.wait_for_job(&node, "succeeded").await;
        assert!(
            job.ends_with("|148|0|NULL|could not delete 1 of the expired rows (SQLSTATE 23503)|NULL"),
            "{job}"
        );
        admin
            .script(
                "SELECT id FROM t ORDER BY id => 5,7,200,201
             TABLE follows =>
             SELECT who, count(*) FROM log GROUP BY 1 => app|148
             SELECT count(*) FROM pg_stat_activity => 1",
            )
            .await;
    });
}

#[test]
fn parameters_follow_the_table_and_a_restore_pauses_them() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin
            .script(
                "CREATE TABLE t (at int) WITH (ttl_column = 'at') => 42804
             CREATE TABLE t (at date) WITH (ttl_column = 'other') => 42703
             CREATE TABLE t (at date) WITH (ttl_expire_after = '1d') => 22023
             CREATE TABLE t (at date) WITH (ttl_column = 'at', ttl_expire_after = '-1d') => 22023
             CREATE TEMP TABLE t (at date) WITH (ttl_column = 'at') => 0A000
             CREATE TABLE t (at timestamp) WITH (ttl_column = 'at', ttl_job_interval = '5s')
             ALTER TABLE t DROP at => 42703
             ALTER TABLE t RENAME at TO expires; INSERT INTO t VALUES (now() + interval '10s'), ('infinity')
             BACKUP INTO 'b'
             RESTORE TABLE t FROM 'b' WITH (new_name = 'r')",
            )
            .await;
        sleep_ms(&node, 20_000).await;
        admin
            .script("TABLE t => infinity\nSELECT count(*) FROM r => 2\nALTER TABLE r RESET (ttl_paused)")
            .await;
        sleep_ms(&node, 3000).await;
        admin.script("TABLE r => infinity").await;
    });
}

#[test]
fn a_job_runs_no_code_of_other_roles_as_the_owner() {
    for attack in [
        "CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS \
             $$BEGIN PERFORM nextval('public.s'); RETURN OLD; END$$
         CREATE TRIGGER g AFTER DELETE ON t FOR EACH ROW EXECUTE FUNCTION g()",
        "CREATE TRIGGER g AFTER DELETE ON t FOR EACH ROW WHEN (nextval('public.s') > 0) EXECUTE FUNCTION f()",
        "CREATE FUNCTION lower(varchar) RETURNS text LANGUAGE sql AS $$SELECT nextval('public.s')::text$$",
    ] {
        with_cluster(1, &MemoryStorage::default(), async move |node, mut admin, _| {
            let setup = format!(
                "CREATE TABLE t (id varchar PRIMARY KEY, at date); INSERT INTO t VALUES ('a', '-infinity')
                 CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS \
                     'BEGIN PERFORM lower(OLD.id); RETURN OLD; END'
                 CREATE TRIGGER f BEFORE DELETE ON t FOR EACH ROW EXECUTE FUNCTION f()
                 CREATE SEQUENCE s; CREATE ROLE eve
                 GRANT CREATE ON SCHEMA public TO eve; GRANT ALL ON t TO eve; SET ROLE eve
                 {attack}
                 RESET ROLE; ALTER TABLE t SET (ttl_column = 'at')"
            );
            admin.script(&setup).await;
            sleep_ms(&node, 5000).await;
            assert!(admin.last_job().await.contains("expired rows"));
            admin.script("SELECT nextval('s') => 1").await;
        });
    }
}

#[test]
fn a_job_keeps_children_and_unexpired_rows_and_hides_trigger_messages() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        let setup = "ALTER DATABASE postgres SET intervalstyle = sql_standard
             CREATE TABLE t (id int PRIMARY KEY, at timestamptz); CREATE TABLE child () INHERITS (t)
             INSERT INTO t VALUES (1, '-infinity'), (2, '-infinity'), (3, now())
             INSERT INTO child VALUES (4, '-infinity')
             CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS \
                 $$BEGIN RAISE insufficient_privilege USING message = 'secret'; END$$
             CREATE TRIGGER f BEFORE DELETE ON t FOR EACH ROW WHEN (OLD.id = 2) EXECUTE FUNCTION f()
             ALTER TABLE t SET (ttl_column = 'at', ttl_expire_after = '-1 hour 30 days')";
        admin.script(setup).await;
        sleep_ms(&node, 5000).await;
        assert!(!admin.last_job().await.contains("secret"));
        admin.script("SELECT id FROM t ORDER BY id => 2,3,4").await;
    });
}

#[test]
fn statements_in_triggers_run_stored_code_only_of_trusted_roles() {
    const INSERT: &str = "INSERT INTO public.log (a) VALUES (1)";
    const CALL: &str = "PERFORM public.g() FROM public.t";
    for (definition, statement) in [
        ("CREATE TRIGGER g AFTER INSERT ON log FOR EACH ROW WHEN (CODE < 0) EXECUTE FUNCTION f()", INSERT),
        ("CREATE FUNCTION g() RETURNS bigint LANGUAGE sql AS $$SELECT CODE$$", CALL),
        ("CREATE FUNCTION g(a bigint = CODE) RETURNS int SECURITY DEFINER LANGUAGE sql AS 'SELECT 1'", CALL),
        ("CREATE DOMAIN d int CHECK (CODE > 0)", "PERFORM 1::public.d"),
        ("CREATE VIEW v AS SELECT CODE", "PERFORM * FROM public.v"),
        ("CREATE TABLE u (a bigint DEFAULT CODE)", "INSERT INTO public.u DEFAULT VALUES"),
        ("CREATE TABLE u (a int CHECK (CODE > 0))", "INSERT INTO public.u VALUES (1)"),
    ] {
        for (author, rows_left) in [("NOSUPERUSER", 1), ("SUPERUSER", 0)] {
            with_cluster(1, &MemoryStorage::default(), async move |node, mut admin, _| {
                let definition = definition.replace("CODE", "nextval('public.s')");
                let setup = format!(
                    "CREATE TABLE t (id int PRIMARY KEY, at date); INSERT INTO t VALUES (1, '-infinity')
                     CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {statement}; RETURN OLD; END'
                     CREATE TRIGGER f BEFORE DELETE ON t FOR EACH ROW EXECUTE FUNCTION f()
                     CREATE TABLE log (a int); CREATE SEQUENCE s; CREATE ROLE eve {author}
                     GRANT CREATE ON SCHEMA public TO eve; GRANT TRIGGER ON log TO eve; SET ROLE eve
                     {definition}
                     RESET ROLE; ALTER TABLE t SET (ttl_column = 'at')"
                );
                admin.script(&setup).await;
                sleep_ms(&node, 5000).await;
                let found = admin.sql("SELECT count(*), nextval('s') FROM t").await;
                assert_eq!(found, [format!("{rows_left}|{}", 2 - rows_left)], "{author}: {definition}");
            });
        }
    }
}
