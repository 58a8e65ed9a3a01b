//! Golden tests that run SQL scripts against a whole node, with PostgreSQL 18 as the reference.
//!
//! `scripts/sql/NAME.sql` holds the statements and `NAME.out` PostgreSQL's responses: columns with
//! their types, rows, command tags, errors with SQLSTATE, details and position, and the transaction
//! status. A node must respond identically in both the simple and the extended protocol. If
//! PostgreSQL is installed, it is also checked against the recorded responses.
//!
//! An intended difference needs a directive with a reason before its statement (see [`script`]).
//! Both responses are then recorded, and it is an error if they no longer differ.
//!
//! `CAIRN_RECORD=1 cargo test --test golden -- --ignored postgresql_matches` records the responses
//! again, from PostgreSQL and, where a directive allows it, from the node. Review the diff as
//! carefully as code.

mod catalogs;
mod change_stream;
#[path = "../wire/fields.rs"]
mod fields;
mod grammar;
mod matrix;
mod pgp;
mod postgresql;
#[path = "../node/process.rs"]
#[allow(dead_code, reason = "shared with tests that need more of it")]
mod process;
mod random;
mod row_counts;
mod row_values;
mod script;
mod session;
mod shards;
mod subscription;
mod tokenizer;
mod unsupported;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{env, fs};

use postgresql::PostgreSql;
use process::Node;
use script::{Deviation, Script};
use session::{Protocol, Session};

/// Returns the path of the `cairn` binary.
fn cairn() -> &'static str {
    env!("CARGO_BIN_EXE_cairn")
}

/// Returns the paths of the scripts that `CAIRN_SCRIPT` names, or else `default`. Each is `all` or
/// a list of names that commas separate.
fn scripts_or(default: &str) -> Vec<PathBuf> {
    let directory = Path::new("tests/scripts/sql");
    let selected = env::var("CAIRN_SCRIPT").unwrap_or_else(|_| default.to_owned());
    if selected != "all" {
        return selected.split(',').map(|name| directory.join(format!("{name}.sql"))).collect();
    }
    let files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|extension| extension == "sql")).collect();
    files.sort();
    files
}

/// Runs a script against a server and returns one response per statement.
fn run_script(script: &Script, address: SocketAddr, protocol: Protocol, is_cairn: bool) -> Vec<String> {
    let mut sessions: BTreeMap<String, Session> = BTreeMap::new();
    let response = |statement: &script::Statement| {
        if matches!(statement.deviation, Some(Deviation::CairnOnly(_))) && !is_cairn {
            return String::new();
        }
        let session = sessions.entry(statement.session.clone());
        let database = statement.session.split_once('@').map_or("postgres", |(_, database)| database);
        let session = session.or_insert_with(|| Session::connect_to(address, "postgres", database));
        match &statement.concurrent {
            Some(sql) => run_beside(address, sql, || session.run(statement, protocol)),
            None => session.run(statement, protocol),
        }
    };
    let responses = script.statements.iter().map(response).collect();
    // End the sessions, or the next script might see their temporary tables and locks.
    sessions.into_values().for_each(Session::end);
    responses
}

/// Calls `run` while a transaction that has executed `sql` is open, and commits that as soon as a
/// session waits for a lock. The response says so if none has waited.
fn run_beside(address: SocketAddr, sql: &str, run: impl FnOnce() -> String + Send) -> String {
    let mut other = Session::connect(address, "postgres");
    let begun = other.query(&format!("BEGIN; {sql}"));
    assert!(!begun.contains("ERROR"), "{sql}: {begun}");
    std::thread::scope(|scope| {
        let (running, mut has_waited) = (scope.spawn(run), false);
        while !has_waited && !running.is_finished() {
            std::thread::sleep(std::time::Duration::from_millis(5));
            has_waited = other.query("SELECT 'blocked' FROM pg_locks WHERE NOT granted").contains("blocked");
        }
        let committed = other.query("COMMIT");
        assert!(committed.contains("COMMIT"), "{sql}: {committed}");
        other.end();
        running.join().unwrap() + if has_waited { "" } else { "(did not wait)\n" }
    })
}

/// Empties the database for the next script.
fn reset_database(address: SocketAddr) {
    let mut session = Session::connect(address, "postgres");
    let response = session.query("DROP SCHEMA public CASCADE; CREATE SCHEMA public");
    assert!(response.contains("CREATE SCHEMA"), "{response}");
    session.end();
}

/// Returns the contents of the `.out` file for the given responses.
fn render(script: &Script, postgresql: &[String], cairn: &[String]) -> String {
    let mut text = String::new();
    for (i, statement) in script.statements.iter().enumerate() {
        text += &statement.source;
        match &statement.deviation {
            None => text += &postgresql[i],
            Some(Deviation::CairnOnly(reason)) => text += &format!("[Cairn only: {reason}]\n{}", cairn[i]),
            Some(Deviation::Differs(reason)) => {
                text += &format!("[PostgreSQL]\n{}[Cairn: {reason}]\n{}", postgresql[i], cairn[i]);
            }
        }
        text.push('\n');
    }
    text
}

/// Reads the recorded responses to each statement, first PostgreSQL's and then Cairn's.
fn read_recorded(script: &Script, path: &Path) -> (Vec<String>, Vec<String>) {
    let text = fs::read_to_string(path.with_extension("out")).unwrap_or_default();
    let mut rest = text.as_str();
    let (mut postgresql, mut cairn) = (Vec::new(), Vec::new());
    let stale = || -> ! {
        panic!(
            "{} does not match its script: record it again with CAIRN_RECORD=1",
            path.with_extension("out").display()
        )
    };
    for (i, statement) in script.statements.iter().enumerate() {
        let Some(after) = rest.strip_prefix(statement.source.as_str()) else { stale() };
        let next = script.statements.get(i + 1).map(|next| format!("\n{}", next.source));
        let end = next.map_or(after.len() - 1, |next| after.find(&next).unwrap_or_else(|| stale()));
        let response = &after[..end];
        rest = &after[end + 1..];
        match &statement.deviation {
            None => {
                postgresql.push(response.to_owned());
                cairn.push(response.to_owned());
            }
            Some(mark) => {
                let title = match mark {
                    Deviation::CairnOnly(reason) => format!("[Cairn only: {reason}]\n"),
                    Deviation::Differs(reason) => format!("[Cairn: {reason}]\n"),
                };
                let Some((before, cairn_part)) = response.split_once(&title) else { stale() };
                postgresql.push(before.strip_prefix("[PostgreSQL]\n").unwrap_or(before).to_owned());
                cairn.push(cairn_part.to_owned());
            }
        }
    }
    (postgresql, cairn)
}

/// Appends each difference between `expected` and `found` to `report`.
fn compare(
    script: &Script,
    path: &Path,
    label: &str,
    expected: &[String],
    found: &[String],
    report: &mut String,
) {
    for ((statement, expected), found) in script.statements.iter().zip(expected).zip(found) {
        if expected != found {
            let name = path.file_name().unwrap().to_string_lossy();
            *report += &format!(
                "\n{name}:{} {label}\n{}--- recorded\n{expected}--- found\n{found}",
                statement.line, statement.source
            );
        }
    }
}

/// Runs all scripts against a node and compares its responses with the recorded ones.
fn check_node(protocol: Protocol, label: &str) {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let address: SocketAddr = ([127, 0, 0, 1], node.port).into();
    let mut report = String::new();
    let paths = scripts_or("all");
    assert!(!paths.is_empty(), "no scripts found");
    for path in paths {
        let script = Script::parse(&fs::read_to_string(&path).unwrap());
        let (postgresql, expected) = read_recorded(&script, &path);
        for (i, statement) in script.statements.iter().enumerate() {
            if matches!(statement.deviation, Some(Deviation::Differs(_))) && postgresql[i] == expected[i] {
                report += &format!("\n{}:{} no longer differs\n", path.display(), statement.line);
            }
        }
        let found = run_script(&script, address, protocol, true);
        compare(&script, &path, label, &expected, &found, &mut report);
        reset_database(address);
    }
    node.stop();
    assert!(report.is_empty(), "{report}");
}

#[test]
fn node_matches_recording_in_simple_protocol() {
    if env::var_os("CAIRN_RECORD").is_none() {
        check_node(Protocol::Simple, "Cairn, simple protocol");
    }
}

#[test]
#[ignore = "long"]
fn node_matches_recording_in_extended_protocol() {
    if env::var_os("CAIRN_RECORD").is_none() {
        check_node(Protocol::Extended, "Cairn, extended protocol");
    }
}

/// Checks PostgreSQL against the recorded responses, or records them if `CAIRN_RECORD` is set.
#[test]
#[ignore = "needs PostgreSQL 18"]
fn postgresql_matches_recording() {
    let record = env::var_os("CAIRN_RECORD").is_some();
    let report = check_or_record(&PostgreSql::start(), record);
    assert!(report.is_empty(), "{report}");
}

/// Runs the scripts on PostgreSQL. Returns the differences from their recordings, or records them.
fn check_or_record(server: &PostgreSql, record: bool) -> String {
    let root = tempfile::tempdir().unwrap();
    let node = record.then(|| Node::start(root.path(), &[]));
    let mut report = String::new();
    for path in scripts_or("all") {
        // This script needs the server that `make postgis` installs.
        if path.ends_with("postgis.sql") && env::var("CAIRN_SCRIPT").as_deref() != Ok("postgis") {
            continue;
        }
        let script = Script::parse(&fs::read_to_string(&path).unwrap());
        reset_database(server.address());
        let found = run_script(&script, server.address(), Protocol::Simple, false);
        if let Some(node) = &node {
            let address: SocketAddr = ([127, 0, 0, 1], node.port).into();
            let cairn = run_script(&script, address, Protocol::Simple, true);
            reset_database(address);
            fs::write(path.with_extension("out"), render(&script, &found, &cairn)).unwrap();
            continue;
        }
        let (expected, _) = read_recorded(&script, &path);
        compare(&script, &path, "PostgreSQL", &expected, &found, &mut report);
    }
    report
}
