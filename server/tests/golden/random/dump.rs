//! Checks that `pg_dump` and a restore into a new database preserve a scenario's schema and rows.
//!
//! PostgreSQL does not pass this check for every schema. For example, rows that violate a domain's
//! NOT VALID constraint may not load, and a printed expression can change when it is parsed again.
//! A failure therefore counts only if PostgreSQL gets further with the same scenario.

use std::fmt;
use std::net::SocketAddr;
use std::process::Command;

use super::{Servers, format_lines_only_in, shrink};
use crate::postgresql::PostgreSql;
use crate::session::Session;

/// The stages of the check, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Dump,
    Restore,
    Rows,
    Schema,
}

/// The first stage that failed, with the error or the differing lines.
pub struct Failure {
    stage: Stage,
    detail: String,
}

/// Returns a query for the rows of all tables. A row is an object, because a restore can reorder
/// inherited columns.
const ROWS_QUERY: &str = "SELECT string_agg(
    'SELECT ''' || relname || ''', to_jsonb(r) FROM ONLY ' || relname || ' r', ' UNION ALL ')
FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind = 'r'";

/// Dumps and restores the current database of Cairn. Returns the failure, if any.
pub fn check(servers: &mut Servers) -> Option<Failure> {
    let Servers { postgresql, node, sessions, .. } = servers;
    let [expected, found] = &mut sessions.0;
    let failure = round_trip(postgresql, ([127, 0, 0, 1], node.port).into(), found).err()?;
    let reference = round_trip(postgresql, postgresql.address(), expected).err();
    reference.is_none_or(|reference| reference.stage > failure.stage).then_some(failure)
}

/// Returns a minimal script after which the check fails in the same stage, and that failure.
pub fn shrink(servers: &mut Servers, history: &[String], failure: &Failure) -> String {
    let mut last = failure.to_string();
    let script = shrink::shrink_script(history, |statements| {
        servers.sessions.replay(statements);
        // The shorter script may leave a transaction open or a role set.
        servers.sessions.execute("ROLLBACK; RESET ROLE");
        let found = check(servers).filter(|found| found.stage == failure.stage);
        found.map(|found| last = found.to_string()).is_some()
    });
    script + &last
}

/// Copies the database of `session` to the database `restored` on its server and compares them.
fn round_trip(programs: &PostgreSql, address: SocketAddr, session: &mut Session) -> Result<(), Failure> {
    for sql in ["DROP DATABASE IF EXISTS restored WITH (FORCE)", "CREATE DATABASE restored"] {
        let response = session.query(sql);
        assert!(!response.contains("ERROR"), "{response}");
    }
    let client = |program, database| {
        let mut command = programs.client(program);
        command.arg(format!("--dbname=postgresql://postgres@{address}/{database}?sslmode=disable"));
        command
    };
    let dump = run(Stage::Dump, &mut client("pg_dump", "postgres"))?;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, &dump).unwrap();
    run(
        Stage::Restore,
        client("psql", "restored").args(["-Xq1", "-vON_ERROR_STOP=1", "-f"]).arg(file.path()),
    )?;

    let response = session.query(ROWS_QUERY);
    let query = response.lines().nth(1).expect("one row");
    let mut restored = Session::connect_to(address, "postgres", "restored");
    let rows = [session, &mut restored].map(|session| session.query(&format!("{query} ORDER BY 1, 2")));
    restored.end();
    compare(Stage::Rows, &rows)?;

    let second = run(Stage::Schema, &mut client("pg_dump", "restored"))?;
    compare(Stage::Schema, &[dump, second].map(|dump| without_rows(&dump)))
}

/// Runs a program and returns its standard output.
fn run(stage: Stage, command: &mut Command) -> Result<String, Failure> {
    let output = command.output().unwrap();
    if !output.status.success() {
        return Err(Failure { stage, detail: String::from_utf8_lossy(&output.stderr).into_owned() });
    }
    Ok(String::from_utf8(output.stdout).expect("the database is in UTF-8"))
}

fn compare(stage: Stage, [original, restored]: &[String; 2]) -> Result<(), Failure> {
    if original == restored {
        return Ok(());
    }
    let (lost, gained) = (format_lines_only_in(original, restored), format_lines_only_in(restored, original));
    Err(Failure { stage, detail: format!("--- original\n{lost}--- restored\n{gained}") })
}

/// Removes from a dump the COPY commands with their rows, and the psql commands, which have a
/// random key. The values of sequences remain.
fn without_rows(dump: &str) -> String {
    let mut in_copy = false;
    let lines = dump.lines().filter(|line| {
        in_copy = line.starts_with("COPY ") || in_copy && *line != "\\.";
        !in_copy && !line.starts_with('\\')
    });
    lines.collect::<Vec<_>>().join("\n")
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "dump and restore fail in the stage {:?}\n{}", self.stage, self.detail)
    }
}
