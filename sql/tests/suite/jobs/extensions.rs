//! Extensions that are written in SQL.

use cairn_txn::DbConfig;

use super::storage::MemoryStorage;
use super::{config, connect, with_cluster, with_configured_cluster};

const FILES: &str = "CREATE EXTENSION FILE 'base.control' AS E'default_version = 1\\nrelocatable = on\\ntrusted = on'
    CREATE EXTENSION FILE 'base--1.sql' AS 'CREATE OR REPLACE FUNCTION one() RETURNS int RETURN 1'
    CREATE EXTENSION FILE 'shop.control' AS E'default_version = ''2'' # Newest.\\nschema shop\\nrequires = base'
    CREATE EXTENSION FILE 'shop--1.sql' AS $$CREATE TABLE @extschema@.config (id serial, v int DEFAULT one()); \
        INSERT INTO config DEFAULT VALUES; SELECT pg_extension_config_dump('config', 'WHERE id > 1'); \
        GRANT SELECT ON config TO PUBLIC; CREATE VIEW old AS SELECT 1$$
    CREATE EXTENSION FILE 'shop--1--2.sql' AS 'DROP VIEW old; CREATE VIEW new AS TABLE config'
    CREATE EXTENSION FILE 'shop--2--3.sql' AS 'DROP VIEW new; SELECT 1 / 0'";

#[test]
fn scripts_create_and_update_members() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        admin.script(FILES).await;
        admin.script("CREATE EXTENSION shop => 42704
             CREATE EXTENSION shop VERSION '3' CASCADE => 22012
             CREATE EXTENSION shop VERSION '1' CASCADE; SHOW check_function_bodies => on
             SELECT path FROM pg_extension_update_paths('shop') WHERE source = '1' => 1--2,1--2--3
             ALTER EXTENSION shop UPDATE TO '3' => 22012
             DROP VIEW shop.old => 2BP01
             ALTER EXTENSION shop UPDATE; TABLE shop.new => 1|1
             ALTER EXTENSION shop UPDATE TO '1' => 22023
             SELECT extversion, extconfig[1]::regclass::text, extcondition[1] FROM pg_extension \
                 WHERE extname = 'shop' => 2|shop.config|WHERE id > 1
             SELECT count(*) FROM pg_depend WHERE deptype = 'e' => 4
             SELECT initprivs[2] FROM pg_init_privs WHERE privtype = 'e' => =r/postgres
             CREATE SCHEMA other; ALTER EXTENSION base SET SCHEMA other; SELECT other.one() => 1
             ALTER EXTENSION shop SET SCHEMA other => 0A000
             CREATE TABLE t (); CREATE VIEW v AS TABLE t; ALTER EXTENSION shop ADD VIEW v
             ALTER EXTENSION base ADD VIEW v => 55000
             DROP EXTENSION base => 2BP01
             DROP TABLE t CASCADE; SELECT extname FROM pg_extension => plpgsql,base
             TABLE shop.config => 42P01
             ALTER EXTENSION base DROP FUNCTION other.one(); DROP EXTENSION base; SELECT other.one() => 1
             CREATE OR REPLACE EXTENSION FILE 'base--1.sql' AS $$CREATE FUNCTION f() RETURNS int AS 'a', 'b' LANGUAGE C$$").await;
        let error = admin.run("CREATE EXTENSION base").await.unwrap_err();
        assert_eq!(error.message(), "extension \"base\" needs a C library, which is not supported");
    });
}

#[test]
fn a_trusted_script_lends_no_privileges() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        admin.script(FILES).await;
        admin
            .script(
                "CREATE ROLE eve; SET ROLE eve
             CREATE EXTENSION FILE 'own.control' AS '' => 42501
             SELECT * FROM cairn_extension_files() => 42501
             CREATE EXTENSION base => 42501
             RESET ROLE; GRANT CREATE ON DATABASE postgres TO eve; SET ROLE eve
             CREATE EXTENSION shop CASCADE => 42501
             CREATE EXTENSION pg_cron => 42501
             CREATE SCHEMA eve; CREATE FUNCTION one() RETURNS int RETURN 2
             CREATE EXTENSION base => 55000
             DROP FUNCTION one; CREATE EXTENSION base
             SELECT current_user, pg_get_userbyid(proowner) FROM pg_proc WHERE proname = 'one' => eve|postgres
             ALTER EXTENSION base ADD SCHEMA public => 42501
             DROP EXTENSION base; CREATE SCHEMA \"a'b\"; RESET ROLE
             CREATE EXTENSION FILE 'base--1.control' AS 'relocatable = off'
             CREATE OR REPLACE EXTENSION FILE 'base--1.sql' AS $$SELECT '@extschema@'$$
             CREATE EXTENSION base SCHEMA \"a'b\" => 22P02",
            )
            .await;
    });
}

#[test]
fn a_trusted_script_leaves_no_session_state() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        let script = "CREATE EXTENSION FILE 'a.control' AS E'default_version = 1\\ntrusted = on'
            CREATE EXTENSION FILE 'a--1.sql' AS $$CREATE TABLE t (v int); GRANT SELECT ON t TO PUBLIC; \
                CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN UPDATE t SET v = 2; RETURN NULL; END'; \
                CREATE CONSTRAINT TRIGGER f AFTER INSERT ON t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION f(); \
                INSERT INTO t VALUES (1); DECLARE c CURSOR FOR TABLE t; SET session_replication_role = 'local'$$
            CREATE ROLE eve; GRANT CREATE ON DATABASE postgres TO eve; SET ROLE eve
            CREATE SCHEMA eve
            BEGIN; CREATE EXTENSION a
            SELECT v, current_setting('session_replication_role') FROM t => 2|origin
            FETCH c => 34000
            ROLLBACK";
        admin.script(script).await;
    });
}

#[test]
fn backups_keep_files_and_members() {
    let storage = MemoryStorage::default();
    with_cluster(1, &storage, async |node, mut admin, _| {
        admin.script(FILES).await;
        admin
            .script(
                "CREATE EXTENSION shop VERSION '1' CASCADE
             BACKUP INTO 'b'
             RESTORE TABLE shop.config FROM 'b' WITH (new_name = 'copy')
             DROP TABLE shop.copy
             RESTORE DATABASE postgres FROM 'b' WITH (new_name = 'r')",
            )
            .await;
        let script = "DROP TABLE shop.config => 2BP01\nDROP EXTENSION base CASCADE\nDROP SCHEMA shop";
        connect(&node, "postgres", "r").script(script).await;
    });
    with_cluster(2, &storage, async |_, mut admin, _| {
        admin.script("RESTORE FROM 'b'\nALTER EXTENSION shop UPDATE; TABLE shop.new => 1|1").await;
    });
}

#[test]
fn files_and_members_need_a_finalized_upgrade() {
    let old = DbConfig { cluster_version: 3, ..config() };
    with_configured_cluster(1, old, &MemoryStorage::default(), async |node, mut admin, _| {
        let refused = "CREATE EXTENSION FILE 'a.control' AS '' => 0A000
            CREATE EXTENSION pg_cron => 0A000
            CREATE EXTENSION postgis => 0A000
            CREATE TABLE shapes AS SELECT array_in('{}', 16170, -1) => 0A000
            ALTER EXTENSION citext ADD TABLE t => 0A000";
        admin.sql("CREATE EXTENSION citext; CREATE TABLE t ()").await;
        admin.script(refused).await;
        node.db().activate_cluster_version(4);
        admin.script(&refused.replace("0A000", "")).await;
    });
}
