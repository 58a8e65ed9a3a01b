//! Migrates a database from PostgreSQL to Cairn and back, while a client writes to it.

use std::io::Read;
use std::process::{Command, Stdio};

use crate::cairn::run;
use crate::postgresql::PostgreSql;
use crate::process::{Node, output_of};

const PASSWORD: &str = "s3cret";

const SCHEMA: &str = r#"
    CREATE ROLE app LOGIN PASSWORD 'app';
    ALTER ROLE app SET search_path = "a, b", public;
    CREATE EXTENSION unaccent;
    CREATE TEXT SEARCH CONFIGURATION fr (COPY = french);
    ALTER TEXT SEARCH CONFIGURATION fr ALTER MAPPING FOR word WITH unaccent, french_stem;
    CREATE TABLE "Notes" (id int PRIMARY KEY, body text) PARTITION BY HASH (id);
    CREATE TABLE notes PARTITION OF "Notes" FOR VALUES WITH (MODULUS 1, REMAINDER 0);
    CREATE INDEX ON notes USING gin (to_tsvector('fr', body));
    COMMENT ON TABLE notes IS E'\n-- Name: x; Type: TABLE; Schema: -; Owner: -\n';
    INSERT INTO notes VALUES (1, 'Hôtels');
    CREATE MATERIALIZED VIEW words AS SELECT to_tsvector('fr', body) FROM notes WHERE id = 1;
    CREATE TABLE events (id serial, at timestamptz DEFAULT now());
    ALTER TABLE events OWNER TO app;
    ALTER DEFAULT PRIVILEGES GRANT USAGE ON SCHEMAS TO app;
    SELECT lo_from_bytea(7001, 'old'), lo_from_bytea(7002, 'deleted');
    CREATE TEXT SEARCH DICTIONARY synonyms (TEMPLATE = synonym, SYNONYMS = synonym_sample)"#;

const SKIP: &str = "--skip=TEXT SEARCH DICTIONARY public.synonyms";

const LEFTOVERS: &str = "SELECT slot_name::text FROM pg_replication_slots UNION SELECT pubname FROM pg_publication
    UNION SELECT subname FROM pg_subscription UNION SELECT nspname FROM pg_namespace WHERE nspname ~ 'migration'";

const CONTENTS: &str = "TABLE words; SELECT last_value FROM events_id_seq; SELECT * FROM notes ORDER BY id;
    SELECT oid, lo_get(oid) FROM pg_largeobject_metadata; SELECT count(*), sum(id) FROM events;
    SELECT rolpassword FROM pg_authid WHERE rolname = 'app'; SELECT rolconfig FROM pg_roles WHERE rolname = 'app'";

#[test]
#[ignore = "needs PostgreSQL 18"]
fn a_live_database_moves_in_and_back() {
    let postgresql = PostgreSql::start();
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(&root.path().join("store"), &[]);
    let url = |port, name| format!("postgresql://postgres:{PASSWORD}@127.0.0.1:{port}/{name}");
    let port = postgresql.address().port();
    let (old, new, back) = (&url(port, "postgres"), &url(node.port, "postgres"), &url(port, "back"));
    sql(old, SCHEMA);
    sql(old, "CREATE DATABASE back");

    sql(old, "CREATE ROLE staff ROLE app");
    sql(new, "CREATE ROLE staff SUPERUSER; CREATE ROLE guest IN ROLE staff");
    sql(new, "CREATE ROLE admins; CREATE ROLE app IN ROLE admins, staff");
    assert_fails(migrate(old, new, &["cutover", "--accept-changes"]), "apply only to");
    assert_fails(migrate(old, new, &["verify", SKIP]), "applies only to");
    let report = migrate(old, new, &["--skip=typo"]).unwrap_err();
    assert!(report.contains("\"typo\" matches no definition"), "{report}");
    assert!(report.contains("\"ROLE staff\": its members and functions would gain"), "{report}");
    assert!(report.contains("\"ROLE app\": app is a member of admins"), "{report}");
    assert!(report.contains("\"ROLE staff\": guest is a member of staff"), "{report}");
    assert!(!report.contains("app is a member of staff"), "{report}");
    sql(new, "DROP ROLE staff, guest, admins, app");
    sql(old, "DROP ROLE staff");
    assert!(
        report.contains("public.events has no replica identity") && report.contains("synonyms"),
        "{report}"
    );
    assert_eq!(sql(old, LEFTOVERS) + &sql(new, "SELECT 1 FROM pg_roles WHERE rolname = 'app'"), "");
    sql(old, "ALTER TABLE events ADD PRIMARY KEY (id)");
    migrate(old, new, &["--detach", SKIP]).unwrap();
    assert_eq!(sql(new, "SELECT has_schema_privilege('app', 'cairn_migration', 'USAGE')"), "f\n");

    // A write to the target shows in the checksums, and later causes a conflict.
    sql(new, "UPDATE notes SET body = 'other'");
    assert_fails(migrate(old, new, &["cutover", "--max-pause=15s"]), "these tables differ: public.notes\n");
    sql(new, "UPDATE notes SET body = 'Hôtels'; INSERT INTO notes VALUES (2)");
    sql(old, "INSERT INTO notes VALUES (2, 'source')");
    assert_fails(migrate(old, new, &["verify"]), "(id)=(2)");
    sql(new, "DELETE FROM notes WHERE id = 2");

    sql(old, "CREATE TABLE late (id int PRIMARY KEY); INSERT INTO late VALUES (1)");
    assert_fails(migrate(old, new, &["cutover"]), "TABLE public.late");
    sql(new, "CREATE TABLE late (id int PRIMARY KEY)");
    migrate(old, new, &["--detach", "--accept-changes"]).unwrap();

    sql(old, "SELECT lo_put(7001, 0, 'new'), lo_unlink(7002)");
    cut_over(old, new);
    migrate(new, back, &["--detach"]).unwrap();
    cut_over(new, back);

    sql(back, "CREATE DATABASE canceled");
    migrate(back, &url(port, "canceled"), &["--detach"]).unwrap();
    migrate(back, &url(port, "canceled"), &["cancel"]).unwrap();
    assert_eq!(sql(back, LEFTOVERS), "");
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn distributed_tables_become_ordinary_ones_in_postgresql() {
    let postgresql = PostgreSql::start();
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(&root.path().join("store"), &[]);
    let url = |port| format!("postgresql://postgres@127.0.0.1:{port}/postgres");
    let (old, new) = (&url(node.port), &url(postgresql.address().port()));
    sql(
        old,
        r#"CREATE EXTENSION citus;
        CREATE TABLE shared (id int PRIMARY KEY, note text DEFAULT ') WITH (reference_table=true);');
        CREATE TABLE t ("a, (b" bigserial PRIMARY KEY, id int REFERENCES shared) WITH (fillfactor = 70);
        CREATE TABLE p (k int PRIMARY KEY) PARTITION BY HASH (k);
        CREATE TABLE p0 PARTITION OF p FOR VALUES WITH (MODULUS 1, REMAINDER 0);
        SELECT create_reference_table('shared'), create_distributed_table('t', 'a, (b'), create_distributed_table('p', 'k');
        INSERT INTO shared VALUES (1); INSERT INTO t (id) VALUES (1); INSERT INTO p VALUES (1), (2)"#,
    );
    sql(
        old,
        "SET citus.enable_schema_based_sharding = on; CREATE SCHEMA tenant;
        CREATE TABLE tenant.a (id serial PRIMARY KEY); INSERT INTO tenant.a DEFAULT VALUES",
    );
    migrate(old, new, &["--detach"]).unwrap();
    // The target needs no counterpart of this schema change.
    sql(old, "SELECT undistribute_table('shared')");
    sql(old, "UPDATE p SET k = 3 WHERE k = 1; INSERT INTO t (id) VALUES (1)");
    migrate(old, new, &["cutover", "--max-pause=60s"]).unwrap();
    sql(new, "INSERT INTO shared VALUES (2); INSERT INTO t (id) VALUES (2)");
    let contents =
        "SELECT sum(k) FROM p; SELECT count(*), count(DISTINCT note) FROM t JOIN shared USING (id);
        SELECT reloptions FROM pg_class WHERE relname = 't'; SELECT id FROM tenant.a";
    assert_eq!(sql(new, contents), "5\n3|1\n{fillfactor=70}\n1\n");
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn the_tables_of_extensions_get_the_rows_of_the_source() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(&root.path().join("store"), &[]);
    let url = |name| format!("postgresql://postgres@127.0.0.1:{}/{name}", node.port);
    let (old, new) = (&url("postgres"), &url("moved"));
    sql(old, "CREATE DATABASE moved");
    sql(old, "CREATE EXTENSION FILE 'units.control' AS 'default_version = 1';
        CREATE EXTENSION FILE 'units--1.sql' AS 'CREATE TABLE u (id int PRIMARY KEY); INSERT INTO u VALUES (1), (2)';
        CREATE EXTENSION units; UPDATE u SET id = 3 WHERE id = 2;
        CREATE EXTENSION pg_cron; SELECT cron.schedule('0 0 30 2 *', 'VACUUM')");
    migrate(old, new, &["--detach"]).unwrap();
    migrate(old, new, &["cutover", "--max-pause=60s"]).unwrap();
    let contents = "SELECT sum(id) FROM u; SELECT command FROM cron.job JOIN cron.job_timer USING (jobid)";
    assert_eq!(sql(new, contents), "4\nVACUUM\n");
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn a_cutover_detects_clients_that_override_read_only() {
    let postgresql = PostgreSql::start();
    let url = |name| format!("postgresql://postgres@127.0.0.1:{}/{name}", postgresql.address().port());
    let (old, new) = (&url("postgres"), &url("moved"));
    let cutover = || migrate(old, new, &["cutover", "--max-pause=15s"]);
    sql(old, "CREATE TABLE t (id serial PRIMARY KEY); CREATE ROLE app");
    sql(old, "CREATE DATABASE moved");
    migrate(old, new, &["--detach"]).unwrap();

    sql(old, "ALTER ROLE app SET default_transaction_read_only = off");
    assert_fails(cutover(), "writable for these roles: app.");
    sql(old, "ALTER ROLE app RESET ALL");

    // A cutover that fails in the pause keeps a read-only default that it has not set.
    sql(old, "ALTER DATABASE postgres SET default_transaction_read_only = on");
    sql(new, "ALTER SEQUENCE t_id_seq RENAME TO hidden");
    assert_fails(cutover(), "t_id_seq");
    assert_eq!(sql(old, "SHOW transaction_read_only"), "on\n");
    sql(new, "ALTER SEQUENCE hidden RENAME TO t_id_seq");

    // This client's lock delays the cleanup until the client has written to the source.
    let lock = "BEGIN; LOCK cairn_migration.definitions IN ACCESS SHARE MODE; SELECT 1";
    let wait = "DO $$ BEGIN WHILE (SELECT phase <> 'Switched' FROM cairn_migration.state)
        LOOP PERFORM pg_sleep(0.02); END LOOP; END $$";
    let write = format!("\\! psql -Xq {old} -c 'BEGIN READ WRITE; INSERT INTO t DEFAULT VALUES; COMMIT'");
    let args = ["-XqAt", new.as_str(), "-c", lock, "-c", wait, "-c", write.as_str()];
    let mut client = Command::new("psql").args(args).stdout(Stdio::piped()).spawn().unwrap();
    client.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    assert_fails(cutover(), "wrote to the source after the switch: public.t.");
    assert!(crate::cairn::wait(client).status.success());
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn canceling_without_the_target_needs_force() {
    let postgresql = PostgreSql::start();
    let url = |name| format!("postgresql://postgres@127.0.0.1:{}/{name}", postgresql.address().port());
    let old = &url("postgres");
    // An interrupted cutover to a lost target leaves an inactive slot and a read-only source.
    let slot = "SELECT pg_create_logical_replication_slot('cairn_migrate_' || oid, 'pgoutput')
        FROM pg_database WHERE datname = 'postgres'";
    sql(old, slot);
    sql(old, "ALTER DATABASE postgres SET default_transaction_read_only = on");
    for wrong in ["missing", "template1"] {
        let report = migrate(old, &url(wrong), &["cancel"]).unwrap_err();
        assert!(report.contains("--force") && report.contains("the source is read-only"), "{report}");
        assert_ne!(sql(old, LEFTOVERS), "");
    }
    migrate(old, &url("missing"), &["cancel", "--force"]).unwrap();
    assert_eq!(sql(old, LEFTOVERS), "");
    assert_eq!(sql(old, "SHOW transaction_read_only"), "on\n");
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn the_check_covers_function_bodies_and_recorded_statements() {
    let postgresql = PostgreSql::start_with(&["--shared_preload_libraries=pg_stat_statements"]);
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(&root.path().join("store"), &[]);
    let url = |port| format!("postgresql://postgres@127.0.0.1:{port}/postgres");
    let (old, new) = (&url(postgresql.address().port()), &url(node.port));
    // Cairn lacks the function point_above.
    sql(
        old,
        "CREATE EXTENSION pg_stat_statements; CREATE ROLE app; CREATE SCHEMA AUTHORIZATION app; SET ROLE app;
         CREATE TABLE t (id int PRIMARY KEY);
         CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             DELETE FROM t WHERE id = NEW.id; PERFORM point_above(NULL, NULL); EXECUTE 'SELECT 1'; END $$;
         CREATE TRIGGER g AFTER UPDATE ON t FOR EACH ROW EXECUTE FUNCTION f();
         INSERT INTO t VALUES (1); SELECT point_above(NULL, NULL) FROM t;
         CREATE TEMP TABLE scratch (); DELETE FROM scratch",
    );
    let report = migrate(old, new, &["check", "--skip=BODY app.g()", "--skip=STATEMENT 1"]).unwrap_err();
    for (start, part) in [
        ("problem: --skip \"BODY app.g()\"", "matches no function body"),
        ("warning: --skip \"STATEMENT 1\"", "matches no statement"),
        ("problem: \"BODY app.f()\"", "point_above"),
        ("not checked: \"BODY app.f()\"", "EXECUTE"),
        ("problem: \"STATEMENT ", "point_above"),
        ("not checked: \"STATEMENT ", "DELETE FROM scratch"),
        ("cairn: ", "found 3 problem(s)"),
    ] {
        assert!(
            report.lines().any(|line| line.starts_with(start) && line.contains(part)),
            "{start}: {report}"
        );
    }
    let id = sql(old, "SELECT queryid FROM pg_stat_statements WHERE query LIKE 'SELECT point_above%'");
    migrate(old, new, &["check", "--skip=BODY app.f()", &format!("--skip=STATEMENT {}", id.trim())]).unwrap();
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn the_check_runs_no_function_of_a_recorded_statement() {
    let postgresql = PostgreSql::start_with(&["--shared_preload_libraries=pg_stat_statements"]);
    let url = |name| format!("postgresql://postgres@127.0.0.1:{}/{name}", postgresql.address().port());
    let (old, new) = (&url("postgres"), &url("moved"));
    sql(old, "CREATE DATABASE moved");
    sql(
        old,
        "CREATE EXTENSION pg_stat_statements;
         CREATE FUNCTION f() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
             ASSERT current_setting('application_name') <> 'cairn migrate'; RETURN true; END $$;
         CREATE DOMAIN d AS int CHECK (f())",
    );
    for constant in ["'{1}'", "$q${1}$q$"] {
        // A statement keeps its constants if its entry is removed before it ends.
        sql(old, &format!("SELECT {constant}::d[], pg_stat_statements_reset()"));
        let (success, stdout, stderr) =
            run(&["migrate", "check", "--from", old.as_str(), "--to", new.as_str()]);
        assert!(success && stdout.contains("recorded with string constants"), "{stdout}{stderr}");
        assert!(!stdout.contains("assertion failed"), "{stdout}");
    }
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn reverse_replication_leads_back_without_a_copy() {
    const INSERT: &str = "INSERT INTO t DEFAULT VALUES RETURNING id";
    let postgresql = PostgreSql::start();
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(&root.path().join("store"), &[]);
    let url = |port| format!("postgresql://postgres:{PASSWORD}@127.0.0.1:{port}/postgres");
    let (old, new) = (&url(postgresql.address().port()), &url(node.port));
    let reverse = ["cutover", "--reverse", "--max-pause=60s"];
    // Without a key, a change that came back would add a row.
    sql(old, "CREATE TABLE t (id serial); ALTER TABLE t REPLICA IDENTITY FULL");
    sql(old, "CREATE ROLE app; ALTER DEFAULT PRIVILEGES GRANT USAGE ON SCHEMAS TO app");
    migrate(old, new, &["--detach"]).unwrap();

    let before = sql(old, LEFTOVERS) + &sql(new, LEFTOVERS);
    let unreachable = "--reverse-publisher=host=127.0.0.1 port=1";
    assert_fails(migrate(old, new, &[&reverse[..], &[unreachable]].concat()), "could not connect");
    assert_eq!(sql(old, LEFTOVERS) + &sql(new, LEFTOVERS), before);

    let mut ids = sql(old, INSERT);
    for (from, to) in [(old, new), (new, old)] {
        migrate(from, to, &reverse).unwrap();
        assert_fails(migrate(from, to, &reverse), "with --from and --to exchanged");
        ids += &sql(to, INSERT);
        migrate(to, from, &["verify", "--max-pause=60s"]).unwrap();
        assert_eq!(sql(from, "SELECT id FROM t ORDER BY id"), ids);
        assert_eq!(sql(from, "SHOW transaction_read_only"), "on\n");
        assert_eq!(sql(from, "SELECT has_schema_privilege('app', 'cairn_migration', 'USAGE')"), "f\n");
    }
    assert_eq!(sql(old, "SELECT count(DISTINCT id) FROM t"), "3\n");
    migrate(old, new, &["cancel"]).unwrap();
    assert_eq!(sql(old, LEFTOVERS) + &sql(new, LEFTOVERS), "");
    assert_eq!(sql(new, "SHOW transaction_read_only"), "on\n");
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn an_interrupted_reverse_cutover_keeps_all_rows() {
    let postgresql = PostgreSql::start();
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(&root.path().join("store"), &[]);
    let url = |port| format!("postgresql://postgres@127.0.0.1:{port}/postgres");
    let (old, new) = (&url(postgresql.address().port()), &url(node.port));
    let reverse = ["cutover", "--reverse", "--max-pause=60s"];
    sql(old, "CREATE TABLE t (id int); ALTER TABLE t REPLICA IDENTITY FULL; INSERT INTO t VALUES (1)");
    migrate(old, new, &["--detach"]).unwrap();

    // The cutover stops once it has created the slot, which then records a row from the source.
    sql(new, "ALTER TABLE cairn_migration.state ADD CONSTRAINT stop CHECK (phase <> 'Switched')");
    assert_fails(migrate(old, new, &reverse), "the source may be read-only");
    sql(new, "ALTER TABLE cairn_migration.state DROP CONSTRAINT stop");
    assert_eq!(sql(new, "SELECT count(*) FROM pg_replication_slots"), "1\n");
    sql(old, "BEGIN READ WRITE; INSERT INTO t VALUES (2); COMMIT");
    assert_fails(migrate(new, old, &["--detach"]), "the target of another migration");
    migrate(old, new, &reverse).unwrap();

    sql(new, "INSERT INTO t VALUES (3)");
    migrate(new, old, &["verify", "--max-pause=60s"]).unwrap();
    // This is the state of a plain cutover that is killed at the switch.
    sql(old, "BEGIN READ WRITE; UPDATE cairn_migration.state SET phase = 'Switched'; COMMIT");
    assert_fails(migrate(new, old, &reverse), "without --reverse");
    assert_eq!(sql(old, "INSERT INTO t VALUES (4); SELECT id FROM t ORDER BY id"), "1\n2\n3\n4\n");
    assert_eq!(sql(old, LEFTOVERS) + &sql(new, LEFTOVERS), "");
}

/// Cuts over while a client inserts rows until it is disconnected.
fn cut_over(from: &str, to: &str) {
    let script = r#"printf '%s\n' 'INSERT INTO events DEFAULT VALUES \watch 0.02' | psql -X "$0""#;
    let mut writer = Command::new("sh");
    // The name of the command's own sessions must not exempt a client.
    writer.env("PGAPPNAME", "cairn migrate");
    let writer =
        writer.args(["-c", script, from]).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    migrate(from, to, &["cutover", "--max-pause=15s"]).unwrap();
    assert!(String::from_utf8_lossy(&crate::cairn::wait(writer).stdout).contains("INSERT 0 1"));
    assert_eq!(sql(from, CONTENTS), sql(to, CONTENTS));
    assert_eq!(sql(from, "SHOW transaction_read_only"), "on\n");
    assert_eq!(sql(from, LEFTOVERS) + &sql(to, LEFTOVERS), "");
}

/// Returns the output of a command that failed.
fn migrate(from: &str, to: &str, args: &[&str]) -> Result<(), String> {
    let (success, stdout, stderr) = run(&[&["migrate", "--from", from, "--to", to], args].concat());
    let output = stdout + &stderr;
    assert!(!output.contains(PASSWORD), "{output}");
    if success { Ok(()) } else { Err(output) }
}

fn assert_fails(result: Result<(), String>, expected: &str) {
    let output = result.unwrap_err();
    assert!(output.contains(expected), "{output}");
}

fn sql(url: &str, statements: &str) -> String {
    output_of(Command::new("psql").args(["-XqAt", url, "-c", statements]).env("PGCLIENTENCODING", "UTF8"))
}
