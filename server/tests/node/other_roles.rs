//! An ordinary role must not get around privileges, or keep an administrator from changing them.

use tempfile::TempDir;
use tokio_postgres::Client;

use crate::process::Node;
use crate::{connect, execute, response};

/// Returns a node with a session of a superuser and one of the role `dev`.
pub async fn start() -> ((Node, TempDir), Client, Client) {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let (admin, dev) = (connect(&node).await, connect(&node).await);
    execute(&admin, "CREATE ROLE dev LOGIN; GRANT CREATE ON SCHEMA public TO dev; SET lock_timeout = '5s'")
        .await;
    execute(&dev, "SET SESSION AUTHORIZATION dev").await;
    ((node, root), admin, dev)
}

#[tokio::test]
async fn publications_neither_lock_nor_fill_their_database() {
    let (_node, admin, dev) = start().await;
    execute(&admin, "GRANT CREATE ON DATABASE postgres TO dev").await;
    execute(&dev, "CREATE PUBLICATION a; CREATE PUBLICATION b").await;
    execute(&dev, "BEGIN; CREATE PUBLICATION c; ALTER PUBLICATION a SET (publish = 'insert')").await;
    execute(&admin, "REVOKE CREATE ON DATABASE postgres FROM dev; CREATE PUBLICATION d").await;
    let same_name = "SET LOCAL lock_timeout = '50ms'; CREATE PUBLICATION c";
    assert_eq!(response(&admin, same_name).await, "ERROR 55P03");
    execute(&dev, "COMMIT").await;
    assert_eq!(response(&admin, same_name).await, "ERROR 42710");
    // One row has no room for two of these.
    let comment = "x".repeat(2_500_000);
    for (client, object) in [(&dev, "PUBLICATION a"), (&dev, "PUBLICATION b"), (&admin, "DATABASE postgres")]
    {
        execute(client, &format!("COMMENT ON {object} IS '{comment}'")).await;
    }
    let fill = format!("COMMENT ON DATABASE postgres IS '{}'", "x".repeat(4_000_000));
    assert_eq!(response(&admin, &fill).await, "ERROR 54000");
    execute(&admin, "GRANT CREATE ON DATABASE postgres TO dev").await;
}

#[tokio::test]
async fn role_settings_fill_neither_the_database_nor_the_role() {
    let (_node, admin, dev) = start().await;
    let value = "x".repeat(60_000);
    execute(&dev, &format!("ALTER ROLE dev SET app.a = '{value}'")).await;
    assert_eq!(response(&dev, &format!("ALTER ROLE dev SET app.b = '{value}'")).await, "ERROR 54000");
    execute(&admin, "CREATE DATABASE shop").await;
    for n in 0..75 {
        execute(&admin, &format!("CREATE ROLE r{n}; ALTER ROLE r{n} IN DATABASE shop SET app.a = '{value}'"))
            .await;
    }
    for (statement, rows) in [
        ("GRANT CREATE ON DATABASE shop TO dev", "75"),
        ("CREATE DATABASE copy TEMPLATE shop", "75"),
        ("REASSIGN OWNED BY r0 TO r1; DROP OWNED BY r0", "75"),
        ("ALTER ROLE r0 IN DATABASE copy SET app.a = 1; DROP ROLE r0", "74"),
        ("ALTER ROLE r1 IN DATABASE shop RESET ALL", "73"),
        ("DROP DATABASE shop", "0"),
    ] {
        execute(&admin, statement).await;
        let count = "SELECT count(*) FROM pg_db_role_setting WHERE setdatabase <> 0";
        assert_eq!(response(&admin, count).await, rows, "{statement}");
    }
}

#[tokio::test]
async fn a_name_by_oid_needs_usage_on_the_schema() {
    let (_node, admin, dev) = start().await;
    execute(&admin, "CREATE SCHEMA s; CREATE TABLE s.t (a int); ALTER TABLE s.t OWNER TO dev").await;
    let name = format!("pg_class.\"{}\"", response(&admin, "SELECT 's.t'::regclass::oid").await);
    let mut allowed = Vec::new();
    for statement in [
        "SELECT * FROM @",
        "INSERT INTO @ VALUES (1)",
        "UPDATE @ SET a = 2",
        "DELETE FROM @",
        "MERGE INTO @ USING (SELECT) s ON true WHEN MATCHED THEN DELETE",
        "EXPLAIN SELECT * FROM @",
        "LOCK @",
        "ANALYZE @",
        "CREATE TABLE child () INHERITS (@)",
        "CREATE TABLE copy (LIKE @)",
        "CREATE VIEW v AS SELECT * FROM @",
        "CREATE FUNCTION f() RETURNS int RETURN (SELECT a FROM @)",
        "CREATE TABLE u (a int); CREATE POLICY p ON u USING (a IN (TABLE @))",
        "CREATE TABLE u (a int); CREATE RULE r AS ON INSERT TO u DO ALSO DELETE FROM @",
        "DO 'DECLARE r @%ROWTYPE; BEGIN END'",
    ] {
        // The first run also caches the plan.
        for (change, is_denied) in
            [("GRANT USAGE ON SCHEMA s TO dev", false), ("REVOKE USAGE ON SCHEMA s FROM dev", true)]
        {
            execute(&admin, change).await;
            execute(&dev, "BEGIN").await;
            let found = response(&dev, &statement.replace('@', &name)).await;
            execute(&dev, "ROLLBACK").await;
            assert!(is_denied || !found.starts_with("ERROR"), "{statement}: {found}");
            allowed.extend((is_denied && found != "ERROR 42501").then_some(statement));
        }
    }
    assert!(allowed.is_empty(), "{allowed:#?}");
}

#[tokio::test]
async fn a_type_collation_or_function_by_oid_needs_usage_on_the_schema() {
    let (_node, admin, dev) = start().await;
    let schema =
        "CREATE SCHEMA s; CREATE TYPE s.e AS ENUM ('x'); CREATE DOMAIN s.d AS int; CREATE TABLE s.t ();
        CREATE COLLATION s.c FROM unicode; CREATE FUNCTION s.f() RETURNS int RETURN 1;
        CREATE TABLE model (e s.e DEFAULT 'x' CHECK (e = 'x'), d s.d, c text); ALTER TABLE model OWNER TO dev;
        CREATE INDEX ON model (c COLLATE s.c); CREATE TYPE fields AS (e s.e)";
    execute(&admin, schema).await;
    let collation = "oid FROM pg_collation WHERE collname = 'c'";
    let types =
        ["s.e", "s.e[]", "s.d", "s.d[]", "s.t", "s.t[]"].map(|name| format!("'{name}'::regtype::oid"));
    let mut cases = Vec::from_iter(types.iter().map(|oid| (oid.as_str(), "SELECT NULL::pg_type.@")));
    cases.extend([
        (&*types[0], "CREATE TABLE u (a pg_type.@)"),
        (collation, "SELECT 'a' COLLATE pg_collation.@"),
        (collation, "CREATE INDEX ON model (c COLLATE pg_collation.@)"),
        (collation, "CREATE COLLATION copy FROM pg_collation.@"),
        ("'s.f'::regproc::oid", "SELECT pg_proc.@()"),
    ]);
    for (oid, statement) in cases {
        let name = format!("\"{}\"", response(&admin, &format!("SELECT {oid}")).await);
        assert_eq!(
            response(&dev, &statement.replace('@', &name)).await,
            "ERROR 42501",
            "{statement} of {oid}"
        );
    }
    // Existing definitions keep working.
    execute(&dev, "CREATE TABLE typed OF fields; CREATE TABLE copy (LIKE model INCLUDING ALL)").await;
    execute(&dev, "CREATE TABLE child () INHERITS (model); CREATE TABLE filled AS TABLE model").await;
    execute(&dev, "INSERT INTO model DEFAULT VALUES; ALTER TABLE model ALTER c TYPE varchar(9)").await;
}

#[tokio::test]
#[ignore = "long"]
async fn the_row_types_of_one_session_do_not_affect_another() {
    let (_node, admin, dev) = start().await;
    for first in (0..8400).step_by(100) {
        let queries = (first..first + 100).map(|n| format!("SELECT to_json(t) FROM (SELECT 1 c{n}) t;"));
        execute(&dev, &queries.collect::<String>()).await;
    }
    let rows = "(SELECT unnest('{B,a}'::text[]) COLLATE \"en-x-icu\" AS word) t";
    assert_eq!(response(&admin, &format!("SELECT t FROM {rows} ORDER BY t")).await, "(a)\n(B)");
    assert_eq!(
        response(&admin, &format!("SELECT (r).word FROM (SELECT t AS r FROM {rows}) u")).await,
        "B\na"
    );
}

#[tokio::test]
async fn the_error_of_a_subquery_in_a_policy_reveals_no_row() {
    let (_node, admin, dev) = start().await;
    let schema = "CREATE TABLE pins AS SELECT 1 AS owner, 1234 AS pin;
        CREATE TABLE owners AS SELECT generate_series(2, 3) AS id;
        ALTER TABLE pins ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON pins USING (owner = (SELECT id FROM owners));
        GRANT SELECT ON pins, owners TO dev";
    execute(&admin, schema).await;
    for pin in [1233, 1234] {
        assert_eq!(response(&dev, &format!("SELECT * FROM pins WHERE pin = {pin}")).await, "ERROR 21000");
    }
}
