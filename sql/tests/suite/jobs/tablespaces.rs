//! Tablespaces on one node: their definitions, the keys of their tables, and their backups.

use super::storage::MemoryStorage;
use super::{connect, with_cluster};

const CREATE: &str = "
    CREATE TABLESPACE eu WITH (regions = 'eu')
    CREATE TABLESPACE world LOCATION '' WITH (regions = 'us, eu,ap', survive = region)
    CREATE ROLE ann LOGIN; GRANT CREATE ON TABLESPACE eu TO ann; GRANT ALL ON SCHEMA public TO ann
    CREATE TABLE t (id serial PRIMARY KEY, name text UNIQUE, tags int[], body text) TABLESPACE eu
    CREATE INDEX ON t USING gin (tags)
    INSERT INTO t (name, tags, body) VALUES ('a', '{1}', repeat('large', 60000)), ('b', '{2}', '')";

const CHECK: &str = "
    SET enable_seqscan = off
    SELECT id FROM t ORDER BY id DESC => 2,1
    SELECT length(body) FROM t WHERE name = 'a' => 300000
    SELECT name FROM t WHERE tags @> '{2}' => b
    INSERT INTO t (name) VALUES ('b') => 23505
    SELECT currval('t_id_seq') > 2 => t";

#[test]
fn rewrites_keep_a_placement_and_copies_do_not_take_it() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        admin.script(CREATE).await;
        admin.script(
            "CREATE VIEW placed AS SELECT relname, spcname FROM pg_class JOIN pg_tablespace s ON s.oid = reltablespace WHERE relnamespace = 'public'::regnamespace AND relkind <> 'S' ORDER BY 1
             CREATE MATERIALIZED VIEW m TABLESPACE world AS SELECT 1 AS n
             TRUNCATE t; REINDEX TABLE t; REFRESH MATERIALIZED VIEW m
             CREATE TABLE copied (LIKE t INCLUDING ALL); CREATE TABLE child () INHERITS (t)
             TABLE placed => m|world,t|eu,t_name_key|eu,t_pkey|eu,t_tags_idx|eu
             DROP TABLE t CASCADE; DROP MATERIALIZED VIEW m
             CREATE TABLE p (k int) PARTITION BY LIST (k) TABLESPACE eu; CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1)
             ALTER TABLE p SET TABLESPACE world; CREATE TABLE p2 PARTITION OF p FOR VALUES IN (2)
             CREATE TABLE p3 (k int); ALTER TABLE p ATTACH PARTITION p3 FOR VALUES IN (3)
             TABLE placed => p|world,p1|eu,p2|world",
        ).await;
    });
}

#[test]
fn tables_follow_their_clause_parent_setting_or_database() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.script(CREATE).await;
        admin.script(CHECK).await;
        admin.script(
            "CREATE TABLESPACE eu => 42710
             CREATE TABLESPACE x WITH (regions = 'a,b') => 22023
             CREATE TABLESPACE x WITH (regions = 'a,b,a', survive = region) => 22023
             ALTER TABLESPACE eu SET (survive = region) => 22023
             DROP TABLESPACE eu => 55000
             CREATE INDEX ON t (name) TABLESPACE world => 0A000
             ALTER TABLE t SET (distribution_column = 'id') => 0A000
             ALTER TABLE ALL IN TABLESPACE eu SET TABLESPACE world => 0A000
             CREATE TEMP TABLE x () TABLESPACE eu => 0A000
             ALTER TABLE t SET TABLESPACE world; ALTER TABLE t ALTER id TYPE bigint
             SELECT tablespace FROM pg_indexes WHERE tablename = 't' => world,world,world
             CREATE TABLE i (id int GENERATED ALWAYS AS IDENTITY)
             INSERT INTO i DEFAULT VALUES
             ALTER TABLE i ALTER id TYPE bigint, ADD n serial, SET TABLESPACE eu
             INSERT INTO i DEFAULT VALUES RETURNING id > 1 AND n > 1 => t
             CREATE TABLE p (k int) PARTITION BY LIST (k) TABLESPACE eu; SET default_tablespace = world
             CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1); CREATE TABLE p3 AS SELECT 3 AS k
             CREATE TABLE p2 PARTITION OF p FOR VALUES IN (2) TABLESPACE pg_default
             SELECT coalesce(tablespace, '-') FROM pg_tables WHERE tablename LIKE 'p_' ORDER BY tablename => eu,-,world
             SELECT problem FROM cairn_internal.placement WHERE tablespace = 'eu' => region \"eu\" has 0 of 3 required live nodes
             ALTER TABLE t SET TABLESPACE pg_default
             CREATE DATABASE copy TEMPLATE postgres TABLESPACE eu",
        ).await;
        admin.script(CHECK).await;
        let mut copy = connect(&node, "postgres", "copy");
        copy.script(CHECK).await;
        copy.script("SELECT tablename FROM pg_tables WHERE tablespace IS NOT NULL => p3").await;
        admin.script(
            "CREATE TABLE given (k int) PARTITION BY LIST (k) TABLESPACE world; ALTER TABLE given OWNER TO ann
             CREATE TABLESPACE gone
             SET default_tablespace = gone
             DROP TABLESPACE gone
             CREATE TABLE unplaced ()",
        ).await;
        connect(&node, "ann", "postgres")
            .script(
                "CREATE TABLESPACE x => 42501
             ALTER TABLESPACE eu SET (regions = 'us') => 42501
             ALTER TABLESPACE pg_default SET (regions = 'us') => 42501
             DROP TABLESPACE world => 42501
             CREATE TABLE x PARTITION OF given DEFAULT => 42501
             CREATE TABLE own () TABLESPACE eu
             ALTER TABLE own SET TABLESPACE world => 42501
             SET default_tablespace = world; CREATE TABLE x () => 42501",
            )
            .await;
        admin.script(
            "CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN RAISE division_by_zero; END$$
             CREATE EVENT TRIGGER refuse ON ddl_command_start EXECUTE FUNCTION refuse()
             COMMENT ON TABLESPACE eu IS 'x'; REVOKE ALL ON TABLESPACE eu FROM ann
             COMMENT ON TABLE t IS 'x' => 22012",
        ).await;
    });
}

#[test]
fn a_database_changes_its_tablespace_once_its_tables_have_left() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.script(CREATE).await;
        admin.sql("CREATE DATABASE d TABLESPACE eu").await;
        let mut client = connect(&node, "postgres", "d");
        client.sql("CREATE TABLE early AS SELECT 1 AS n").await;
        admin
            .script("ALTER DATABASE d SET TABLESPACE world => 0A000\nALTER DATABASE d SET TABLESPACE eu")
            .await;
        client.sql("ALTER TABLE early SET TABLESPACE pg_default").await;
        admin.script(
            "ALTER DATABASE d SET TABLESPACE world
             SELECT spcname FROM pg_database JOIN pg_tablespace s ON s.oid = dattablespace WHERE datname = 'd' => world",
        ).await;
        client.script(
            "CREATE TABLE late AS TABLE early
             TABLE late => 1
             SELECT tablename, tablespace FROM pg_tables WHERE schemaname = 'public' ORDER BY 1 => early|pg_default,late|NULL",
        ).await;
        admin.script("ALTER DATABASE d SET TABLESPACE eu => 0A000").await;
    });
}

#[test]
fn a_restore_matches_tablespaces_by_name_and_creates_missing_ones() {
    let storage = MemoryStorage::default();
    with_cluster(1, &storage, async |_, mut admin, _| {
        admin.script(CREATE).await;
        admin.script("BACKUP INTO 'all'\nBACKUP DATABASE postgres INTO 'one'").await;
    });
    let placed = "SELECT spcname, spcoptions[1] FROM pg_class, pg_tablespace s \
                  WHERE s.oid = reltablespace AND relname = 't' => eu|regions='eu'";
    with_cluster(2, &storage, async |_, mut admin, _| {
        // It takes the number that `eu` has in the backup.
        admin.script("CREATE TABLESPACE world WITH (regions = 'here')\nRESTORE FROM 'all'").await;
        admin.script(CHECK).await;
        admin.script(placed).await;
        admin
            .script(
                "SELECT spcoptions[1] FROM pg_tablespace WHERE spcname = 'world' => regions='here'
             SELECT has_tablespace_privilege('ann', 'eu', 'create') => t",
            )
            .await;
    });
    with_cluster(3, &storage, async |node, mut admin, _| {
        admin.script("RESTORE DATABASE postgres FROM 'one' WITH (new_name = 'p')").await;
        let mut restored = connect(&node, "postgres", "p");
        restored.script(CHECK).await;
        restored.script(placed).await;
    });
}

#[test]
fn a_sequence_is_moved_and_changed_under_one_snapshot() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        admin.script(CREATE).await;
        for level in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"] {
            let script = format!(
                "CREATE SEQUENCE q
                 SELECT nextval('q') => 1
                 BEGIN ISOLATION LEVEL {level}
                 ALTER SEQUENCE q OWNED BY t.name INCREMENT 5
                 COMMIT
                 SELECT nextval('q') => 6
                 DROP SEQUENCE q"
            );
            admin.script(&script).await;
        }
    });
}
