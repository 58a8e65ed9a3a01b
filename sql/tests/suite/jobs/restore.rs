//! What a restore creates, in the same cluster and in another one.

use super::storage::MemoryStorage;
use super::{connect, with_cluster};
use crate::nodes::with_nodes;

const SHOP: &str = "
    CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE TYPE pair AS (n int, m mood)
    CREATE FUNCTION twice(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 * 2'
    CREATE TABLE customers (id int PRIMARY KEY); INSERT INTO customers VALUES (1)
    CREATE TABLE orders (id serial PRIMARY KEY, customer int REFERENCES customers, p pair) PARTITION BY RANGE (id)
    CREATE TABLE orders_low PARTITION OF orders FOR VALUES FROM (0) TO (2)
    CREATE TABLE rest PARTITION OF orders DEFAULT; CREATE INDEX ON orders (twice(id))
    INSERT INTO orders (customer, p) VALUES (1, (1, 'sad')), (1, (2, 'glad'))
    CREATE VIEW moods AS SELECT (p).m FROM orders; GRANT SELECT ON moods TO staff
    CREATE TABLE files AS SELECT (1, 'glad')::pair AS p, repeat('large', 60000) AS body
    CREATE TABLE log AS SELECT 'old' AS line; SELECT lo_from_bytea(77, 'blob')";

const CHECK_SHOP: &str = "
    SELECT id, p::text FROM orders WHERE twice(id) = 4 => 2|(2,glad)
    SELECT m::text FROM moods ORDER BY moods.m => sad,glad
    INSERT INTO orders (customer) VALUES (1) RETURNING id => 3
    DELETE FROM customers => 23503
    SELECT p::text, body = repeat('large', 60000) FROM files => (1,glad)|t
    INSERT INTO log VALUES ('new'); SELECT line FROM log ORDER BY 1 => new,old
    SELECT encode(lo_get(77), 'escape'), lomowner::regrole::text FROM pg_largeobject_metadata => blob|ann
    SELECT relacl::text FROM pg_class WHERE relname = 'moods' => {ann=arwdDxtm/ann,staff=r/ann}";

/// Returns storage with a backup of a whole cluster in `all`, and of its database `shop` in `one`.
fn back_up_shop() -> MemoryStorage {
    let storage = MemoryStorage::default();
    with_cluster(1, &storage, async |node, mut admin, _| {
        admin
            .script(
                "CREATE ROLE staff; CREATE ROLE ann LOGIN PASSWORD 'secret' IN ROLE staff
             CREATE DATABASE shop OWNER ann
             ALTER ROLE ann IN DATABASE shop SET work_mem = '7MB'
             ALTER SYSTEM SET lock_timeout = '9s'
             DROP SCHEMA public; CREATE SCHEMA app; CREATE TABLE app.names (r regclass PRIMARY KEY)
             INSERT INTO app.names VALUES ('app.names')",
            )
            .await;
        connect(&node, "ann", "shop").script(SHOP).await;
        admin.script("BACKUP INTO 'all'\nBACKUP DATABASE shop INTO 'one'").await;
    });
    storage
}

#[test]
fn a_new_cluster_gets_databases_roles_and_settings() {
    with_cluster(2, &back_up_shop(), async |node, mut admin, _| {
        admin.script(
            "RESTORE FROM 'one' => 42704
             RESTORE FROM 'all' WITH (sequence_gap = 0)
             SELECT r::text FROM app.names => app.names
             SELECT count(*) FROM pg_namespace WHERE nspname = 'public' => 0
             SELECT rolpassword IS NOT NULL, pg_has_role(oid, 'staff', 'member') FROM pg_authid WHERE rolname = 'ann' => t|t
             RESTORE FROM 'all' => 55000
             RESTORE DATABASE shop FROM 'all' => 42P04
             RESTORE DATABASE postgres FROM 'all' WITH (new_name = 'p')
             BACKUP INTO 'all' => 55000",
        ).await;
        connect(&node, "postgres", "p").script("SELECT r::text FROM app.names => app.names").await;
        let mut ann = connect(&node, "ann", "shop");
        ann.script(CHECK_SHOP).await;
        ann.script("SHOW work_mem => 7MB\nSHOW lock_timeout => 9s").await;
    });
}

#[test]
fn a_database_is_renumbered_and_its_row_ids_are_not_reused() {
    let storage = back_up_shop();
    with_nodes(2, async move |_, nodes| {
        nodes.iter().for_each(|node| storage.start_jobs(node));
        // The second node reserves the same first row ids and OIDs as the original cluster did.
        connect(&nodes[1], "postgres", "postgres")
            .sql("CREATE ROLE other; CREATE ROLE staff; CREATE TABLE t (v int)")
            .await;
        let first = nodes[1].new_row_ids(1).await.unwrap();
        let mut admin = connect(&nodes[0], "postgres", "postgres");
        admin
            .script(
                "RESTORE DATABASE shop FROM 'one' WITH (new_name = 'copy')
             SELECT rolcanlogin, rolpassword FROM pg_authid WHERE rolname = 'ann' => f|NULL",
            )
            .await;
        assert!(admin.last_job().await.contains("role \"ann\" was created"));
        nodes[1].refresh_catalog(&Default::default()).await.unwrap();
        assert!(nodes[1].new_row_ids(1).await.unwrap() > first + 1000);
        connect(&nodes[1], "postgres", "copy").script(CHECK_SHOP).await;
    });
}

#[test]
fn a_table_uses_the_existing_types_and_loses_external_foreign_keys() {
    with_cluster(2, &back_up_shop(), async |_, mut admin, _| {
        admin.script(
            "RESTORE TABLE orders FROM 'all' => 42P01
             RESTORE TABLE moods FROM 'all' WITH (from_database = 'shop') => 42809
             RESTORE TABLE rest FROM 'all' WITH (from_database = 'shop') => 0A000
             CREATE FUNCTION twice(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 * 2'
             CREATE TYPE mood AS ENUM ('glad', 'sad'); CREATE TYPE pair AS (n int, m mood)
             RESTORE TABLE orders FROM 'all' WITH (from_database = 'shop') => 42704
             DROP TYPE pair; DROP TYPE mood
             CREATE TYPE mood AS ENUM ('sad', 'glad', 'new'); CREATE TYPE pair AS (n int, m mood)
             CREATE ROLE eve; ALTER FUNCTION twice(int) OWNER TO eve
             RESTORE TABLE orders FROM 'all' WITH (from_database = 'shop') => 42704
             ALTER FUNCTION twice(int) OWNER TO postgres
             RESTORE TABLE orders FROM 'all' WITH (from_database = 'shop', sequence_gap = 0)
             RESTORE TABLE orders FROM 'all' WITH (from_database = 'shop') => 42P07
             RESTORE TABLE public.orders FROM 'all' WITH (from_database = 'shop', new_name = 'o')
             INSERT INTO o (customer) VALUES (99) RETURNING id => 3
             SELECT tableoid::regclass::text, p::text FROM o ORDER BY id => o_low|(1,sad),rest1|(2,glad),rest1|NULL
             SELECT nextval('orders_id_seq'), nextval('o_id_seq') => 3|4
             DROP FUNCTION twice => 2BP01
             DROP TABLE orders; SELECT count(*) FROM o => 3",
        ).await;
        assert!(admin.last_job().await.contains("foreign key \"orders_customer_fkey\""));
    });
}

#[test]
fn stored_oids_name_the_same_objects_after_a_restore() {
    const CHECK: &str = "
        SET enable_seqscan = off
        SELECT r::text FROM refs WHERE n < 4 ORDER BY n => a,b,a_pkey
        SELECT n, body = repeat('large', 60000) FROM refs WHERE r = 'a'::regclass => 1|t
        SELECT list::text, who::text, place::text FROM refs WHERE twice(n) = 2 => {b,a}|ann|public
        SELECT n FROM refs WHERE list @> ARRAY['b'::regclass] => 1
        SELECT count(*), count(c.oid) FROM refs LEFT JOIN pg_class c ON c.oid = r => 4|3
        INSERT INTO refs (r) VALUES ('b') => 23505";
    const TWICE: &str =
        "CREATE FUNCTION twice(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1 * 2; END'";
    let storage = MemoryStorage::default();
    with_cluster(1, &storage, async |node, mut admin, _| {
        admin.script(TWICE).await;
        admin.script(
            "CREATE ROLE ann; CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE b (); CREATE TABLE gone ()
             CREATE TABLE refs (r regclass PRIMARY KEY, n int UNIQUE, list regclass[], who regrole, body text)
             CREATE INDEX ON refs (twice(n)); CREATE INDEX ON refs USING gin (list)
             INSERT INTO refs VALUES ('a', 1, '{b,a}', 'ann', repeat('large', 60000))
             INSERT INTO refs VALUES ('b', 2), ('a_pkey', 3), ('gone', 4); DROP TABLE gone
             ALTER TABLE refs ADD place regnamespace; UPDATE refs SET place = 'public'
             CREATE TYPE link AS (r regclass, t regtype); CREATE TABLE links (l link)
             INSERT INTO links VALUES ('(a,b[])')
             BACKUP INTO 'all'
             RESTORE DATABASE postgres FROM 'all' WITH (new_name = 'copy')",
        ).await;
        assert!(admin.last_job().await.contains("\"refs\" stores OIDs of objects that do not exist"));
        let mut copy = connect(&node, "postgres", "copy");
        copy.script(CHECK).await;
        copy.script("SELECT l::text FROM links => (a,b[])").await;
        admin.script("DROP TABLE refs, b; CREATE TABLE b ()\nRESTORE TABLE refs FROM 'all'").await;
        admin.script(CHECK).await;
    });
    // This cluster uses the same OIDs for other objects.
    with_cluster(2, &storage, async |_, mut admin, _| {
        admin.script(TWICE).await;
        admin.script(
            "CREATE ROLE eve; CREATE TABLE b (id int PRIMARY KEY); CREATE TABLE c (); CREATE TABLE a (id int PRIMARY KEY)
             RESTORE TABLE refs FROM 'all'",
        ).await;
        admin.script(CHECK).await;
    });
}

#[test]
fn oids_in_partition_bounds_and_ranges_name_the_same_objects_after_a_restore() {
    const CHECK_LIST: &str = "
        INSERT INTO listed VALUES ('a')
        SELECT tableoid::regclass::text FROM listed WHERE r = 'a'::regclass => listed_a,listed_a
        SELECT r::text FROM listed_rest => b";
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin
            .script(
                "CREATE TABLE a (); CREATE TABLE b (); CREATE TABLE c ()
             CREATE TABLE listed (r regclass) PARTITION BY LIST (r)
             CREATE TABLE listed_a PARTITION OF listed FOR VALUES IN ('a', NULL)
             CREATE TABLE listed_rest PARTITION OF listed DEFAULT
             CREATE TABLE ranged (r regclass PRIMARY KEY) PARTITION BY RANGE (r)
             CREATE TABLE ranged_low PARTITION OF ranged FOR VALUES FROM (MINVALUE) TO ('b')
             CREATE TABLE ranged_high PARTITION OF ranged FOR VALUES FROM ('b') TO (MAXVALUE)
             CREATE TABLE unused (r regclass) PARTITION BY RANGE (r)
             CREATE TABLE unused_all PARTITION OF unused FOR VALUES FROM ('a') TO ('c')
             INSERT INTO listed VALUES ('a'), ('b'); INSERT INTO ranged VALUES ('a'), ('c')
             CREATE TYPE regrange AS RANGE (subtype = regclass)
             CREATE TABLE spans (one regrange PRIMARY KEY, many regmultirange)
             INSERT INTO spans VALUES ('[a,c)', '{[a,b),[c,)}')
             BACKUP INTO 'all'
             RESTORE DATABASE postgres FROM 'all' WITH (new_name = 'copy')",
            )
            .await;
        let mut copy = connect(&node, "postgres", "copy");
        copy.script(CHECK_LIST).await;
        copy.script(
            "SELECT tableoid::regclass::text FROM ranged WHERE r = 'a'::regclass => ranged_low
             INSERT INTO ranged VALUES ('c') => 23505
             INSERT INTO unused VALUES ('b')
             SELECT one::text, many::text FROM spans WHERE one = '[a,c)' => [a,c)|{[a,b),[c,)}",
        )
        .await;
        // The new table a sorts after the others.
        admin
            .script(
                "DROP TABLE a, listed, ranged, unused, spans; CREATE TABLE a ()
             RESTORE TABLE listed FROM 'all'
             RESTORE TABLE ranged FROM 'all'
             SELECT r::text FROM ranged_high ORDER BY 1 => a,c
             SELECT count(*) FROM ranged_low => 0
             RESTORE TABLE unused FROM 'all' => 0A000
             RESTORE TABLE spans FROM 'all' => 0A000",
            )
            .await;
        admin.script(CHECK_LIST).await;
    });
}

#[test]
fn rows_move_to_the_partitions_of_their_new_oids() {
    const CHECK: &str = "
        SELECT count(*), count(*) FILTER (WHERE r::text = name) FROM hashed => 20|20
        INSERT INTO hashed SELECT * FROM hashed ON CONFLICT DO NOTHING
        SELECT count(*) FROM hashed => 20";
    let storage = MemoryStorage::default();
    with_cluster(1, &storage, async |node, mut admin, _| {
        admin.script(
            "CREATE TABLE a (id int); CREATE TABLE hashed (r regclass UNIQUE, name text) PARTITION BY HASH (r)
             CREATE TABLE even PARTITION OF hashed FOR VALUES WITH (MODULUS 2, REMAINDER 0)
             CREATE TABLE odd (name text, r regclass)
             ALTER TABLE hashed ATTACH PARTITION odd FOR VALUES WITH (MODULUS 2, REMAINDER 1)",
        ).await;
        for n in 0..20 {
            admin
                .script(&format!("CREATE INDEX i{n} ON a (id)\nINSERT INTO hashed VALUES ('i{n}', 'i{n}')"))
                .await;
        }
        admin
            .script("BACKUP INTO 'all'\nRESTORE DATABASE postgres FROM 'all' WITH (new_name = 'copy')")
            .await;
        assert!(admin.last_job().await.contains("moved to other partitions"));
        connect(&node, "postgres", "copy").script(CHECK).await;
        admin
            .script(
                "CREATE UNIQUE INDEX ON even (name); ALTER TABLE odd ADD CHECK (name <> '')
             BACKUP DATABASE postgres INTO 'constrained'
             RESTORE DATABASE postgres FROM 'constrained' WITH (new_name = 'refused') => 0A000",
            )
            .await;
    });
    with_cluster(2, &storage, async |_, mut admin, _| {
        admin.script("RESTORE FROM 'all'").await;
        assert!(!admin.last_job().await.contains("moved to other partitions"));
        admin.script(CHECK).await;
    });
}

#[test]
fn values_that_name_indexes_do_not_block_a_restore_into_a_new_cluster() {
    let storage = MemoryStorage::default();
    with_cluster(1, &storage, async |node, mut admin, _| {
        admin.script("CREATE DATABASE shop").await;
        connect(&node, "postgres", "shop").script(
            "CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE z ()
             CREATE TABLE t (r regclass PRIMARY KEY, n int) PARTITION BY RANGE (r)
             CREATE TABLE part PARTITION OF t FOR VALUES FROM ('a_pkey') TO ('z')
             CREATE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN RETURN $1 / (current_database() = 'shop')::int; END$$
             CREATE INDEX ON t (f(n)); INSERT INTO t VALUES ('a_pkey', 1)",
        ).await;
        admin.script("BACKUP INTO 'all'").await;
    });
    // The index expression fails under the new name, so the restore must not evaluate it.
    for (restore, database) in [
        ("RESTORE FROM 'all'", "shop"),
        ("RESTORE DATABASE shop FROM 'all' WITH (new_name = 'copy')", "copy"),
    ] {
        with_cluster(2, &storage, async move |node, mut admin, _| {
            admin.script(restore).await;
            let check = "SELECT n FROM t WHERE r = 'a_pkey'::regclass => 1";
            connect(&node, "postgres", database).script(check).await;
        });
    }
}

#[test]
fn new_oids_that_violate_a_partial_unique_index_fail_the_restore() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        // In a copy, the index sorts after table z.
        admin
            .script(
                "CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE z (); CREATE TABLE t (r regclass, n int)
             CREATE UNIQUE INDEX ON t (n) WHERE r > 'z'::regclass
             INSERT INTO t VALUES ('t', 1), ('a_pkey', 2)
             BACKUP INTO 'distinct'
             INSERT INTO t VALUES ('a_pkey', 1)
             BACKUP INTO 'equal'
             RESTORE DATABASE postgres FROM 'distinct' WITH (new_name = 'copy')
             RESTORE DATABASE postgres FROM 'equal' WITH (new_name = 'refused') => 23505",
            )
            .await;
    });
}

#[test]
fn new_oids_that_violate_a_check_or_exclusion_constraint_fail_the_restore() {
    // `{}` stands for a name. In a copy, table a sorts before table z, and its index after it.
    for (definition, rows, state) in [
        ("r regclass CHECK (r < 'z'::regclass)", "('{}')", "23514"),
        ("r regclass CHECK (is_early(r))", "('{}')", "23514"),
        ("r regclass CHECK (r < to_regclass('z'))", "('{}')", "23514"),
        ("r early", "('{}')", "23514"),
        ("r regclass, v bool NOT NULL GENERATED ALWAYS AS (r < 'z'::regclass OR NULL)", "('{}')", "23502"),
        ("r early[]", "(ARRAY['{}'::early]), (NULL)", "23514"),
        ("r link[]", "(ARRAY[ROW(1, '{}')::link])", "23514"),
        ("r regrange, EXCLUDE USING gist (r WITH &&)", "('[a,{}]'), ('[z,z]')", "23P01"),
        ("r regclass, n int, EXCLUDE (n WITH =) WHERE (r >= 'z'::regclass)", "('{}', 1), ('z', 1)", "23P01"),
    ] {
        with_cluster(1, &MemoryStorage::default(), async move |_, mut admin, _| {
            let (valid, invalid) = (rows.replace("{}", "a"), rows.replace("{}", "a_pkey"));
            admin
                .script(&format!(
                    "CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE z ()
                 CREATE FUNCTION is_early(regclass) RETURNS bool LANGUAGE plpgsql AS $$BEGIN RETURN $1 < 'z'::regclass; END$$
                 CREATE DOMAIN early AS regclass CHECK (VALUE < 'z'::regclass)
                 CREATE TYPE link AS (n int, r early); CREATE TYPE regrange AS RANGE (subtype = regclass)
                 CREATE TABLE t ({definition}); INSERT INTO t VALUES {valid}
                 BACKUP INTO 'valid'
                 DELETE FROM t; INSERT INTO t VALUES {invalid}
                 BACKUP INTO 'invalid'
                 RESTORE DATABASE postgres FROM 'valid' WITH (new_name = 'copy')
                 RESTORE DATABASE postgres FROM 'invalid' WITH (new_name = 'refused') => {state}"
                ))
                .await;
        });
    }
}

#[test]
fn a_foreign_key_that_is_renumbered_on_one_side_fails_the_restore() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        let script =
            "CREATE TABLE p (r regclass UNIQUE, o oid UNIQUE); CREATE TABLE c (r regclass REFERENCES p (r))
            INSERT INTO p VALUES ('p', 'p'::regclass); INSERT INTO c VALUES ('p'), (NULL)
            ALTER TABLE c ADD NOT NULL r NOT VALID
            BACKUP INTO 'alike'
            ALTER TABLE c ADD FOREIGN KEY (r) REFERENCES p (o)
            BACKUP INTO 'mixed'
            RESTORE DATABASE postgres FROM 'alike' WITH (new_name = 'copy')
            RESTORE DATABASE postgres FROM 'mixed' WITH (new_name = 'refused') => 0A000";
        admin.script(script).await;
    });
}

#[test]
fn a_restore_validates_checks_as_the_owner_or_fails() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        admin.script(
            "CREATE FUNCTION is_table(regclass) RETURNS bool LANGUAGE plpgsql AS $$BEGIN RETURN (SELECT relkind = 'r' FROM pg_class WHERE oid = $1); EXCEPTION WHEN OTHERS THEN RETURN true; END$$
             CREATE FUNCTION is_ann(regclass) RETURNS bool RETURN current_user = 'ann' AND now() > '2001-01-01'
             CREATE ROLE ann; ALTER FUNCTION is_ann OWNER TO ann
             CREATE TABLE reads (r regclass CHECK (is_table(r))); INSERT INTO reads VALUES ('reads')
             CREATE TABLE empty (r regclass CHECK (is_table(r)))
             CREATE TABLE unsure (r regclass CHECK (r::int > random())); INSERT INTO unsure VALUES ('unsure')
             CREATE TABLE invalid AS SELECT 'reads'::regclass AS r; ALTER TABLE invalid ADD CHECK (r IS NULL) NOT VALID
             CREATE TABLE number (n int8); INSERT INTO number VALUES ('number'::regclass::int8)
             ALTER TABLE number ADD CHECK (n = 'number'::regclass::int8)
             CREATE TABLE own (r regclass CHECK (is_ann(r))); ALTER TABLE own OWNER TO ann
             CREATE TABLE lent (r regclass CHECK (is_ann(r))); GRANT INSERT ON lent TO ann
             SET ROLE ann; INSERT INTO own VALUES ('own'); INSERT INTO lent VALUES ('lent'); RESET ROLE
             BACKUP INTO 'all'
             RESTORE TABLE reads FROM 'all' WITH (new_name = 'refused') => 0A000
             RESTORE TABLE unsure FROM 'all' WITH (new_name = 'refused') => 0A000
             RESTORE TABLE lent FROM 'all' WITH (new_name = 'refused') => 0A000
             RESTORE TABLE number FROM 'all' WITH (new_name = 'refused') => 23514
             RESTORE TABLE empty FROM 'all' WITH (new_name = 'empty_copy')
             RESTORE TABLE invalid FROM 'all' WITH (new_name = 'invalid_copy')
             RESTORE TABLE own FROM 'all' WITH (new_name = 'own_copy')",
        ).await;
    });
}

#[test]
fn a_new_cluster_restores_checks_that_cannot_be_validated() {
    let storage = MemoryStorage::default();
    with_cluster(1, &storage, async |_, mut admin, _| {
        admin.sql("CREATE TABLE t (o oid CHECK (o::int > random())); INSERT INTO t VALUES (7)").await;
        admin.sql("BACKUP INTO 'all'").await;
    });
    for restore in ["RESTORE FROM 'all'", "RESTORE DATABASE postgres FROM 'all' WITH (new_name = 'copy')"] {
        with_cluster(2, &storage, async move |_, mut admin, _| {
            admin.sql(restore).await;
        });
    }
}

#[test]
fn a_check_that_reads_tables_is_refused_only_if_it_can_reach_changed_code() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        admin.script(
            "CREATE FUNCTION unrelated() RETURNS int RETURN 1; CREATE FUNCTION gone() RETURNS int RETURN 1
             CREATE FUNCTION margin(bigint) RETURNS int RETURN 0
             CREATE TABLE limits (n int DEFAULT unrelated()); INSERT INTO limits VALUES (9)
             CREATE VIEW bounds AS SELECT n - margin(n) AS n FROM limits
             CREATE FUNCTION twice(bigint) RETURNS bigint RETURN 2 * $1
             CREATE FUNCTION fits(int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN twice($1) < (SELECT n FROM Bounds); END'
             CREATE FUNCTION computed() RETURNS bool LANGUAGE plpgsql AS $$DECLARE b bool; BEGIN EXECUTE 'SELECT un' || 'related() = 1 FROM limits' INTO b; RETURN b; END$$
             CREATE TABLE t (v int CHECK (fits(v))); INSERT INTO t VALUES (4)
             CREATE TABLE d (v int CHECK (computed())); INSERT INTO d VALUES (4)
             BACKUP INTO 'all'
             CREATE OR REPLACE FUNCTION unrelated() RETURNS int RETURN 2; DROP FUNCTION gone
             RESTORE TABLE t FROM 'all' WITH (new_name = 'first')
             RESTORE TABLE d FROM 'all' WITH (new_name = 'refused') => 0A000
             CREATE OR REPLACE FUNCTION margin(bigint) RETURNS int RETURN 5
             RESTORE TABLE t FROM 'all' WITH (new_name = 'refused') => 0A000
             CREATE OR REPLACE FUNCTION margin(bigint) RETURNS int RETURN 0
             CREATE FUNCTION twice(int) RETURNS int RETURN 99
             RESTORE TABLE t FROM 'all' WITH (new_name = 'refused') => 0A000
             DROP FUNCTION twice(int)
             RESTORE TABLE t FROM 'all' WITH (new_name = 'second')
             CREATE OR REPLACE VIEW bounds AS SELECT 0 AS n FROM limits
             RESTORE TABLE t FROM 'all' WITH (new_name = 'refused') => 0A000",
        ).await;
    });
}

#[test]
fn a_table_is_validated_against_functions_that_changed_after_its_backup() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        admin.script(
            "CREATE FUNCTION most() RETURNS int RETURN 10 + random()
             CREATE FUNCTION fits(int) RETURNS bool LANGUAGE sql AS 'SELECT $1 <= most()'
             CREATE TABLE t (n int CHECK (fits(n))) PARTITION BY LIST (n); CREATE TABLE t_all PARTITION OF t DEFAULT
             CREATE INDEX ON t ((n + 1)); INSERT INTO t VALUES (1), (7)
             CREATE DOMAIN small AS int CHECK (fits(VALUE)); CREATE TYPE holder AS (items small[])
             CREATE TABLE d (k int PRIMARY KEY, h holder) WITH (distribution_column = k)
             INSERT INTO d VALUES (1, NULL), (2, ROW('{1,7}'))
             BACKUP INTO 'all'
             RESTORE TABLE t FROM 'all' WITH (new_name = 'unchanged')
             CREATE OR REPLACE FUNCTION most() RETURNS int RETURN 7
             RESTORE TABLE t FROM 'all' WITH (new_name = 't_copy')
             RESTORE TABLE d FROM 'all' WITH (new_name = 'd_copy')
             CREATE OR REPLACE FUNCTION most() RETURNS int RETURN 6
             RESTORE TABLE t FROM 'all' WITH (new_name = 'refused') => 23514
             RESTORE TABLE d FROM 'all' WITH (new_name = 'refused') => 23514",
        ).await;
    });
}

#[test]
fn a_table_is_refused_if_the_functions_of_its_keys_have_changed() {
    for keys in [
        "; CREATE UNIQUE INDEX ON t (code(n))",
        "; CREATE INDEX ON t (n) WHERE code(n) > 1",
        ", EXCLUDE (code(n) WITH =)",
        " PARTITION BY LIST (code(n)); CREATE TABLE part PARTITION OF t FOR VALUES IN (1, 2)",
    ] {
        let table = if keys.starts_with(',') { format!("(n int{keys})") } else { format!("(n int){keys}") };
        with_cluster(1, &MemoryStorage::default(), async move |_, mut admin, _| {
            let script = format!(
                "CREATE FUNCTION scale() RETURNS int IMMUTABLE RETURN 1
                 CREATE FUNCTION code(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 * scale()'
                 CREATE FUNCTION unrelated() RETURNS int RETURN 1
                 CREATE TABLE t {table}; INSERT INTO t VALUES (1), (2)
                 BACKUP INTO 'all'
                 DROP TABLE t; CREATE OR REPLACE FUNCTION scale() RETURNS int IMMUTABLE RETURN 0
                 RESTORE TABLE t FROM 'all' => 0A000
                 CREATE OR REPLACE FUNCTION scale() RETURNS int IMMUTABLE RETURN 1
                 CREATE OR REPLACE FUNCTION unrelated() RETURNS int RETURN 2
                 RESTORE TABLE t FROM 'all'
                 SELECT n FROM t WHERE code(n) = 2 => 2"
            );
            admin.script(&script).await;
        });
    }
}

#[test]
fn a_table_is_validated_against_other_objects_that_its_functions_name() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        admin.script(
            "CREATE DOMAIN amount AS int; CREATE TYPE mood AS ENUM ('sad')
             CREATE OPERATOR <<< (FUNCTION = int4lt, LEFTARG = int, RIGHTARG = int)
             CREATE FUNCTION is_amount(int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN $1::amount IS NOT NULL; END'
             CREATE FUNCTION is_mood(text) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN $1::mood IS NOT NULL; END'
             CREATE FUNCTION is_low(int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN $1 <<< 5; END'
             CREATE TABLE a (v int CHECK (is_amount(v))); INSERT INTO a VALUES (-1)
             CREATE TABLE m (v text CHECK (is_mood(v))); INSERT INTO m VALUES ('sad')
             CREATE TABLE l (v int CHECK (is_low(v))); INSERT INTO l VALUES (1)
             BACKUP INTO 'all'
             TRUNCATE a, m, l; ALTER TYPE mood ADD VALUE 'glad'
             RESTORE TABLE m FROM 'all' WITH (new_name = 'm_copy')
             TRUNCATE m_copy; ALTER TYPE mood RENAME VALUE 'sad' TO 'low'
             RESTORE TABLE m FROM 'all' WITH (new_name = 'refused') => 22P02
             ALTER DOMAIN amount ADD CHECK (VALUE > 0)
             RESTORE TABLE a FROM 'all' WITH (new_name = 'refused') => 23514
             DROP OPERATOR <<< (int, int); CREATE OPERATOR <<< (FUNCTION = int4gt, LEFTARG = int, RIGHTARG = int)
             RESTORE TABLE l FROM 'all' WITH (new_name = 'refused') => 23514",
        ).await;
    });
}

#[test]
fn partial_index_is_rebuilt_if_only_the_oid_in_its_predicate_changes() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        admin
            .script(
                "CREATE TABLE t (r regclass); CREATE TABLE z (); INSERT INTO t VALUES ('z')
             CREATE UNIQUE INDEX ON t (r) WHERE r < 't'::regclass
             BACKUP INTO 'all'
             DROP TABLE t
             RESTORE TABLE t FROM 'all'
             INSERT INTO t VALUES ('z') => 23505",
            )
            .await;
    });
}

#[test]
fn each_bucket_layout_is_restored() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        admin.script(
            "CREATE EXTENSION vector; CREATE SCHEMA s; SELECT citus_schema_distribute('s')
             CREATE TABLE keyed (id int PRIMARY KEY, org int, tags int[], e vector(1)) WITH (distribution_column = org)
             CREATE TABLE heap (LIKE keyed) WITH (distribution_column = org); CREATE TABLE s.whole (LIKE keyed)",
        ).await;
        for (schema, table) in [("public", "keyed"), ("public", "heap"), ("s", "whole")] {
            admin.script(&format!(
                "SET search_path = {schema}, public; SET enable_seqscan = off
                 INSERT INTO {table} SELECT g, g % 5, ARRAY[g], ARRAY[g] FROM generate_series(1, 20) g
                 CREATE INDEX ON {table} USING gin (tags); CREATE INDEX ON {table} USING hnsw (e vector_l2_ops)
                 BACKUP INTO '{table}'
                 RESTORE TABLE {schema}.{table} FROM '{table}' WITH (new_name = '{table}2')
                 SELECT count(*) FROM {table}2 WHERE org = 2 => 4
                 SELECT id FROM {table}2 WHERE tags && '{{7,8}}' ORDER BY id => 7,8
                 SELECT id FROM {table}2 ORDER BY e <-> '[9.1]' LIMIT 2 => 9,10"
            )).await;
        }
        admin.script("INSERT INTO keyed2 VALUES (1, 4) => 23505").await;
    });
}
