//! Runs one SQL script in the simulator and in the real binary, and checks that the results and the
//! final stored state are identical. This shows that simulation results carry over to production.

#[path = "../../../server/tests/node/process.rs"]
#[allow(dead_code, reason = "shared with tests that need more of it")]
mod process;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use cairn_jepsen::sim::node::{self, SizeProfile};
use cairn_jepsen::sim::sql_client::{OutputMessage, SqlClient};
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::sim::Machine;
use cairn_kv::version;
use cairn_kv_rocks::{RocksEngine, RocksOptions};
use cairn_sql_catalog::role::CLUSTER_SETTINGS_ROW;
use cairn_sql_catalog::rowenc::key::index_prefix;
use cairn_sql_catalog::rowenc::{ids, row};
use cairn_sql_catalog::store::system_key;
use tokio_postgres::{NoTls, SimpleQueryMessage};

/// A line of the script.
enum Step {
    Statement { session: usize, sql: &'static str },
    Crash,
}

fn script() -> Vec<Step> {
    let lines = include_str!("same_answers.sql").lines().filter(|line| !line.starts_with("--"));
    let step = |line: &'static str| match (line, line.split_once(": ")) {
        ("!crash", _) => Step::Crash,
        (_, Some((session @ ("1" | "2"), sql))) => {
            Step::Statement { session: session.parse().expect("a digit"), sql }
        }
        _ => Step::Statement { session: 1, sql: line },
    };
    lines.map(step).collect()
}

/// One statement's output: columns, rows and row count, or SQLSTATE and message.
type StatementOutput = Vec<String>;

/// The versions of each user key, oldest first. Timestamps are omitted because they differ.
type State = BTreeMap<(Cf, Bytes), Vec<(bool, Bytes)>>;

#[test]
fn simulator_matches_the_real_binary() {
    let directory = tempfile::tempdir().expect("a directory");
    let real = run_on_binary(directory.path());
    // The test harness shows this output only on failure.
    for output in &real {
        println!("{}", output.join("\n    "));
    }
    let real_state =
        read_state(&RocksEngine::open(&directory.path().join("data"), &RocksOptions::default()).unwrap());
    for seed in 1..4 {
        let (simulated, simulated_state) = run_in_simulator(seed);
        assert_eq!(simulated.len(), real.len());
        for (simulated, real) in simulated.iter().zip(&real) {
            assert_eq!(simulated, real, "seed {seed}");
        }
        assert!(simulated_state.len() > 100, "{} keys", simulated_state.len());
        for (key, versions) in &simulated_state {
            assert_eq!(Some(versions), real_state.get(key), "seed {seed}: versions of {key:?}");
        }
        assert_eq!(simulated_state.len(), real_state.len());
    }
}

fn run_on_binary(store: &Path) -> Vec<StatementOutput> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    runtime.block_on(async {
        let mut node = process::Node::start(store, &[]);
        let mut sessions = [connect(&node).await, connect(&node).await];
        let mut outputs = Vec::new();
        for step in script() {
            match step {
                Step::Crash => {
                    node.kill();
                    node = process::Node::start(store, &[]);
                    sessions = [connect(&node).await, connect(&node).await];
                }
                Step::Statement { session, sql } => {
                    let mut output = vec![sql.to_owned()];
                    match sessions[session - 1].simple_query(sql).await {
                        Ok(messages) => output.extend(messages.iter().map(format_message)),
                        Err(error) => {
                            let error = error.as_db_error().expect("the error comes from the node");
                            output.push(format!("{} {}", error.code().code(), error.message()));
                        }
                    }
                    outputs.push(output);
                }
            }
        }
        node.stop();
        outputs
    })
}

async fn connect(node: &process::Node) -> tokio_postgres::Client {
    let config = format!("host=127.0.0.1 port={} user=postgres", node.port);
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await.expect("the node listens");
    tokio::spawn(connection);
    client
}

fn format_message(message: &SimpleQueryMessage) -> String {
    match message {
        SimpleQueryMessage::RowDescription(columns) => {
            columns.iter().map(|column| column.name()).collect::<Vec<_>>().join(" | ")
        }
        SimpleQueryMessage::Row(row) => {
            (0..row.len()).map(|i| row.get(i).unwrap_or("∅")).collect::<Vec<_>>().join(" | ")
        }
        SimpleQueryMessage::CommandComplete(rows) => format!("{rows} rows"),
        other => panic!("a new kind of message: {other:?}"),
    }
}

fn run_in_simulator(seed: u64) -> (Vec<StatementOutput>, State) {
    let machine = Machine::new(seed);
    let mut outputs = Vec::new();
    let script = script();
    let incarnations: Vec<&[Step]> = script.split(|step| matches!(step, Step::Crash)).collect();
    for (incarnation, steps) in incarnations.iter().enumerate() {
        machine.env.block_on(async {
            let node = node::open(&machine, SizeProfile::Production, None).await.expect("the node opens");
            let mut sessions = [1, 2].map(|id| SqlClient::new(&node.sql, id).expect("a session opens"));
            for step in *steps {
                let Step::Statement { session, sql } = step else {
                    unreachable!("the script was split at crashes")
                };
                let mut output = vec![(*sql).to_owned()];
                match sessions[session - 1].query(sql).await {
                    Ok(messages) => output.extend(messages.iter().filter_map(format_simulated_message)),
                    Err(error) => output.push(format!("{} {}", error.state().as_str(), error.message())),
                }
                outputs.push(output);
            }
            if incarnation + 1 == incarnations.len() {
                node.store.close().await.expect("it closes");
            }
        });
        if incarnation + 1 < incarnations.len() {
            machine.env.crash();
        }
    }
    (outputs, read_state(&*machine.engine))
}

/// Formats a message as `tokio-postgres` reports it: only the row count of a tag, and no notices.
fn format_simulated_message(message: &OutputMessage) -> Option<String> {
    match message {
        OutputMessage::Columns(names) => Some(names.join(" | ")),
        OutputMessage::Row(row) => {
            Some(row.iter().map(|value| value.as_deref().unwrap_or("∅")).collect::<Vec<_>>().join(" | "))
        }
        OutputMessage::Tag(tag) => {
            let rows: u64 = tag.rsplit(' ').next().and_then(|number| number.parse().ok()).unwrap_or(0);
            Some(format!("{rows} rows"))
        }
        OutputMessage::Notice(_) | OutputMessage::CopyData(_) => None,
    }
}

fn read_state(engine: &dyn Engine) -> State {
    let mut state = State::new();
    let mut locks = engine.iter(Cf::Lock, b"", b"").expect("the engine reads");
    locks.seek_to_first();
    assert!(!locks.valid(), "no transaction is left");
    for cf in [Cf::Data, Cf::History] {
        let mut iter = engine.iter(cf, b"", b"").expect("the engine reads");
        iter.seek_to_first();
        while iter.valid() {
            let user_key = match cf {
                Cf::History => version::parse_history_key(iter.key()).expect("a version's key").0,
                _ => iter.key(),
            };
            // Only the binary is given cluster settings and a cluster version.
            let is_settings = user_key == system_key(ids::ROLES, CLUSTER_SETTINGS_ROW.into());
            if is_settings
                || user_key == system_key(ids::CLUSTER_VERSION, 0)
                || user_key.starts_with(&index_prefix(ids::NODES))
                || user_key == cairn_sql_exec::ExecEnv::secret_key()
            {
                // The simulated node is not in the node registry, and each cluster has its own
                // secret.
                iter.next();
                continue;
            }
            let header = version::header(user_key, iter.value()).expect("a version");
            let mut payload = Bytes::copy_from_slice(&iter.value()[version::HEADER_LEN..]);
            // Strip the transaction id stored in the row, which differs between the two runs.
            if let [row::FORMAT, flags, ..] = *payload
                && flags & row::HAS_XID != 0
            {
                payload.truncate(payload.len() - size_of::<u32>());
            }
            state
                .entry((cf, Bytes::copy_from_slice(user_key)))
                .or_default()
                .insert(0, (header.tombstone, payload));
            iter.next();
        }
        iter.status().expect("the engine reads");
    }
    state
}

/// Returns the path of the `cairn` binary, which a workspace test build puts next to this test's
/// directory. Building only this test leaves a stale binary there, so check that it is newer than
/// the sources.
fn cairn() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let path = test.parent().and_then(Path::parent).expect("test binaries are in deps/").join("cairn");
    let built = path.metadata().and_then(|found| found.modified());
    let built = built.unwrap_or_else(|_| panic!("{} is missing: build the workspace", path.display()));
    let root = Path::new("..");
    let mut directories = Vec::new();
    for top in ["kv", "raft", "txn", "sql", "server"].map(|name| root.join(name)) {
        // Some of these contain further crates.
        let nested = fs::read_dir(&top).unwrap().map(|entry| entry.unwrap().path());
        let crates = nested.filter(|path| path.join("Cargo.toml").exists());
        directories.extend(crates.chain([top]).map(|path| path.join("src")));
    }
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).unwrap() {
            let entry = entry.unwrap();
            let metadata = entry.metadata().unwrap();
            if metadata.is_dir() {
                directories.push(entry.path());
            } else {
                let source = entry.path();
                let is_older = metadata.modified().unwrap() <= built;
                assert!(is_older, "cairn is older than {}: build the workspace", source.display());
            }
        }
    }
    path
}
