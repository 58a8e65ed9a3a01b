//! Work that runs without a client: row TTL and the maintenance of tables.

use std::process::Command;
use std::time::{Duration, Instant};

use tokio_postgres::Client;

use crate::other_roles::start;
use crate::process::{output_of, psql};
use crate::{execute, response};

const TTL: &str = "WITH (ttl_column = 'at', ttl_job_interval = '1s')";
const PAUSED: &str = "SELECT relname FROM pg_class WHERE 'ttl_paused=true' = ANY (reloptions) ORDER BY 1";

async fn wait_for(client: &Client, query: &str, expected: &str) {
    let start = Instant::now();
    while response(client, query).await != expected {
        assert!(start.elapsed() < Duration::from_secs(60), "{query}: {}", response(client, query).await);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until every table that gets TTL jobs has had the time for one.
async fn wait_for_ttl_jobs(admin: &Client) {
    execute(admin, &format!("CREATE TABLE IF NOT EXISTS clock (at date) {TTL}")).await;
    for _ in 0..3 {
        execute(admin, "INSERT INTO clock VALUES ('2000-01-01')").await;
        wait_for(admin, "TABLE clock", "").await;
    }
}

#[tokio::test]
#[ignore = "needs pg_dump 18"]
async fn row_ttl_waits_while_a_dump_is_restored() {
    let ((node, root), admin, _) = start().await;
    let tables = format!(
        "CREATE TABLE parent (id int PRIMARY KEY, at date) {TTL}; CREATE TABLE child (id int REFERENCES parent);
         INSERT INTO parent VALUES (1, '2000-01-01'); INSERT INTO child VALUES (1)"
    );
    execute(&admin, &tables).await;
    let [before, data, after] = ["pre-data", "data", "post-data"].map(|section| {
        let (file, url) = (
            root.path().join(format!("{section}.sql")),
            format!("postgresql://postgres@127.0.0.1:{}", node.port),
        );
        output_of(Command::new("pg_dump").args([&url, "--section", section, "-f"]).arg(&file));
        format!("\\i {}", file.display())
    });
    psql(&node, &["DROP TABLE parent, child", &before, &data]);
    wait_for_ttl_jobs(&admin).await;
    psql(&node, &[&after]);
    assert_eq!(response(&admin, PAUSED).await, "parent");
    execute(&admin, "INSERT INTO parent VALUES (2, '2000-01-01'); ALTER TABLE parent RESET (ttl_paused)")
        .await;
    wait_for(&admin, "SELECT id FROM parent", "1").await;
}

#[tokio::test]
async fn row_ttl_is_paused_when_its_code_changes_owner() {
    let (_node, admin, dev) = start().await;
    for table in ["cascades", "triggered", "unrelated"] {
        execute(
            &admin,
            &format!("CREATE TABLE {table} (at date PRIMARY KEY) {TTL}; GRANT ALL ON {table} TO dev"),
        )
        .await;
    }
    let objects = format!(
        "CREATE TABLE own (at date) {TTL};
         CREATE TABLE child (a date REFERENCES cascades ON DELETE CASCADE, b date REFERENCES unrelated);
         CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN OLD; END';
         CREATE TRIGGER f BEFORE DELETE ON triggered EXECUTE FUNCTION f()"
    );
    execute(&dev, &objects).await;
    execute(&admin, "REASSIGN OWNED BY dev TO postgres; INSERT INTO own VALUES ('2000-01-01')").await;
    wait_for_ttl_jobs(&admin).await;
    assert_eq!(response(&admin, "SELECT count(*) FROM own").await, "1");
    assert_eq!(response(&admin, PAUSED).await, "cascades\nown\ntriggered");
}

#[tokio::test]
async fn row_ttl_is_paused_when_a_security_definer_gains_privileges() {
    let (_node, admin, dev) = start().await;
    let objects = format!(
        "CREATE TABLE t (at date) {TTL}; CREATE TABLE without_triggers (at date) {TTL};
         CREATE FUNCTION g() RETURNS int SECURITY DEFINER RETURN 1;
         CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM public.g(); RETURN OLD; END';
         CREATE TRIGGER f BEFORE DELETE ON t EXECUTE FUNCTION f()"
    );
    execute(&dev, &objects).await;
    execute(&admin, "ALTER FUNCTION g OWNER TO postgres").await;
    assert_eq!(response(&admin, PAUSED).await, "t");
}

#[tokio::test]
async fn row_ttl_stops_while_its_owner_is_disabled() {
    let (_node, admin, dev) = start().await;
    let slow_table = format!(
        "CREATE TABLE t (at date) {TTL};
         CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); END';
         CREATE TRIGGER f BEFORE DELETE ON t FOR EACH ROW EXECUTE FUNCTION f();
         INSERT INTO t VALUES ('2000-01-01')"
    );
    execute(&dev, &slow_table).await;
    let jobs = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'cairn row TTL'";
    wait_for(&admin, jobs, "1").await;
    execute(&admin, "ALTER ROLE dev NOLOGIN").await;
    wait_for(&admin, jobs, "0").await;
    execute(&admin, "DROP TRIGGER f ON t").await;
    wait_for_ttl_jobs(&admin).await;
    assert_eq!(response(&admin, "SELECT count(*) FROM t").await, "1");
    execute(&admin, "ALTER ROLE dev LOGIN").await;
    wait_for(&admin, "TABLE t", "").await;
}

#[tokio::test]
async fn row_ttl_cannot_change_roles_or_privileges() {
    let (_node, admin, dev) = start().await;
    let objects = format!(
        "CREATE TABLE t (statement text PRIMARY KEY, at date DEFAULT '2000-01-01') {TTL};
         CREATE TABLE allowed (statement text);
         CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql SET search_path = public AS 'BEGIN
             EXECUTE old.statement; INSERT INTO allowed VALUES (old.statement); RETURN old;
             EXCEPTION WHEN insufficient_privilege THEN RETURN old; END';
         CREATE TRIGGER f BEFORE DELETE ON t FOR EACH ROW EXECUTE FUNCTION f();
         INSERT INTO t VALUES ('ALTER ROLE dev PASSWORD NULL'), ('ALTER ROLE dev SET work_mem = 64'),
             ('GRANT SELECT ON allowed TO PUBLIC'), ('ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC'),
             ('ALTER TABLE allowed DISABLE ROW LEVEL SECURITY'), ('CREATE POLICY p ON allowed USING (true)'),
             ('CREATE FUNCTION g() RETURNS int SECURITY DEFINER RETURN 1'), ('CREATE TABLE archive ()')"
    );
    execute(&dev, &objects).await;
    wait_for(&admin, "TABLE t", "").await;
    assert_eq!(response(&admin, "TABLE allowed").await, "CREATE TABLE archive ()");
}

#[tokio::test]
#[ignore = "long"]
async fn a_vector_merge_is_visible_and_stops_on_a_signal_or_a_drop() {
    let (_node, admin, dev) = start().await;
    execute(&admin, "CREATE EXTENSION vector").await;
    let workers =
        "FROM pg_stat_activity WHERE backend_type = 'autovacuum worker' AND query ~ 'VACUUM public.t'";
    let count = format!("SELECT count(*) {workers}");
    for stop in [format!("SELECT pg_cancel_backend(pid) {workers}"), "DROP TABLE t".to_owned()] {
        // The merge evaluates the predicate again, so it takes about as long as the INSERT.
        let table = "DROP TABLE IF EXISTS t; CREATE TABLE t (id int PRIMARY KEY, v vector(2));
            CREATE INDEX ON t USING hnsw (v vector_l2_ops) WHERE md5(repeat('0123456789', 1000000 + id)) <> '';
            INSERT INTO t SELECT g, ARRAY[g, 1] FROM generate_series(1, 200) g";
        let start = Instant::now();
        execute(&dev, table).await;
        let whole_merge = start.elapsed();
        wait_for(&admin, &count, "1").await;
        let pid = response(&admin, &format!("SELECT pid {workers}")).await;
        assert_eq!(response(&dev, &format!("SELECT pg_cancel_backend({pid})")).await, "ERROR 42501");
        let start = Instant::now();
        execute(&admin, &stop).await;
        wait_for(&admin, &count, "0").await;
        assert!(start.elapsed() < whole_merge / 2, "{stop}");
    }
}
