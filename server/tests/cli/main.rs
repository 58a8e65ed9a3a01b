//! Tests of the command line: the error messages that a user sees, certificate management,
//! `cairn debug`, and the documentation.

mod backup;
mod blocked_log;
mod cairn;
mod debug_open;
mod docs;
mod migrate;
#[path = "../golden/postgresql.rs"]
#[allow(dead_code, reason = "shared with tests that need more of it")]
mod postgresql;
#[path = "../node/process.rs"]
#[allow(dead_code, reason = "shared with tests that need more of it")]
mod process;
mod releases;
mod store;

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use bytes::Bytes;
use cairn::run;
use cairn_kv::engine::{Cf, Engine, WriteBatch};
use cairn_kv::local_keys;
use cairn_kv::version::HEADER_LEN;
use cairn_kv_rocks::{RocksEngine, RocksOptions};
use cairn_server::node::store_directory::StoreDirectory;
use process::free_port;

/// Returns the path of the `cairn` binary.
fn cairn() -> &'static str {
    env!("CARGO_BIN_EXE_cairn")
}

/// Runs `cairn start`, which must fail, and returns its one-line error message.
fn start_error(args: &[&str]) -> String {
    let (success, stdout, stderr) = run(&[&["start"], args].concat());
    assert!(!success && stdout.is_empty(), "{stdout}{stderr}");
    assert_eq!(stderr.lines().count(), 1, "one sentence, no backtrace: {stderr}");
    stderr.trim_end().to_owned()
}

#[test]
fn port_in_use_is_reported() {
    let root = tempfile::tempdir().unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let store = root.path().join("s");
    let line = start_error(&["--store", store.to_str().unwrap(), "--sql-addr", &address]);
    assert_eq!(line, format!("cairn: cannot listen for SQL on {address}: address already in use"));
    assert!(!store.exists(), "nothing was created");
}

#[test]
fn locked_foreign_and_newer_directories_are_reported() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("s");
    let store = path.to_str().unwrap();
    let address = format!("127.0.0.1:{}", free_port());
    let args = ["--store", store, "--sql-addr", &address, "--http-addr", "none"];
    let locked = StoreDirectory::open_or_create(&path).unwrap();
    let pid = std::process::id();
    assert_eq!(start_error(&args), format!("cairn: the store in {store} is in use by process {pid}"));
    drop(locked);

    fs::write(path.join("FORMAT"), "format = 7\ncreated_by = \"9.0\"\n").unwrap();
    let line = start_error(&args);
    assert!(line.contains("has format 7") && line.ends_with("use a newer cairn"), "{line}");
    fs::remove_dir_all(&path).unwrap();
    fs::create_dir(&path).unwrap();
    fs::write(path.join("letter.txt"), "dear").unwrap();
    assert!(start_error(&args).contains("is not empty and not a Cairn store"));
    fs::remove_file(path.join("letter.txt")).unwrap();
    fs::write(root.path().join("file"), "").unwrap();
    let below_a_file = root.path().join("file/s");
    let line = start_error(&[
        "--store",
        below_a_file.to_str().unwrap(),
        "--sql-addr",
        &address,
        "--http-addr",
        "none",
    ]);
    assert!(line.contains("cannot create the store directory"), "{line}");
}

#[test]
fn stores_older_than_the_first_release_are_refused_unchanged() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("s");
    store::write(&path, &["apple"], true);
    let store = path.to_str().unwrap();
    let assert_refused = || {
        let contents =
            || (snapshot(&path.join("data")), snapshot(&path.join("log")), fs::read(path.join("NODE")).ok());
        let before = contents();
        let line = start_error(&["--store", store, "--sql-addr", "127.0.0.1:0", "--http-addr", "none"]);
        assert!(line.contains("older than Cairn 0.1.0: dump") && line.contains("restore"), "{line}");
        assert!(contents() == before, "the store has changed");
    };
    for versions in ["", "cluster_version = { active = 2, accepted = 2 }"] {
        fs::write(path.join("NODE"), format!("format = 2\ntoken = \"{:032}\"\n{versions}", 0)).unwrap();
        assert_refused();
    }

    // The oldest stores have no NODE file.
    fs::remove_file(path.join("NODE")).unwrap();
    let engine = RocksEngine::open(&path.join("data"), &RocksOptions::default()).unwrap();
    let mut batch = WriteBatch::default();
    batch.put(Cf::Local, local_keys::STORE_FORMAT_KEY, 1_u32.to_be_bytes().to_vec());
    engine.write(&batch).unwrap();
    engine.flush().unwrap();
    drop(engine);
    assert_refused();
}

#[test]
fn node_serves_and_exits_when_stderr_is_unwritable() {
    let root = tempfile::tempdir().unwrap();
    let store = root.path().join("s");
    let port = free_port().to_string();
    let address = format!("127.0.0.1:{port}");
    let args = ["start", "--store", store.to_str().unwrap(), "--sql-addr", &address, "--http-addr", "none"];
    let mut command = cairn::cairn(&[&args[..], &["--log-level", "debug"]].concat());
    // Every write to `/dev/full` fails as on a full disk.
    let full = || fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    let mut child = command.stdout(Stdio::piped()).stderr(full()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("connect ")), "the node starts");
    let psql = ["-X", "-h", "127.0.0.1", "-U", "postgres", "-p", &port, "-c", "SELECT 1"];
    assert!(Command::new("psql").args(psql).output().unwrap().status.success());
    // A second node cannot start, and tries to write its error to stderr.
    let status = cairn::cairn(&args).stderr(full()).status().unwrap();
    assert_eq!(status.code(), Some(1), "{status}");
    assert!(Command::new("kill").args(["-TERM", &child.id().to_string()]).status().unwrap().success());
    let output = cairn::wait(child);
    assert!(output.status.success(), "{}", output.status);
}

#[test]
fn unsafe_or_invalid_addresses_are_rejected() {
    let root = tempfile::tempdir().unwrap();
    let store = root.path().join("s");
    let line = start_error(&["--store", store.to_str().unwrap(), "--sql-addr", "0.0.0.0:0"]);
    assert!(line.contains("--sql-addr 0.0.0.0:0 would let anyone") && line.contains("cairn cert"), "{line}");
    let line = start_error(&[
        "--store",
        store.to_str().unwrap(),
        "--sql-addr",
        "127.0.0.1:0",
        "--http-addr",
        "0.0.0.0:0",
    ]);
    assert!(line.contains("--http-addr 0.0.0.0:0 would expose") && line.contains("--insecure"), "{line}");
    let line = start_error(&["--store", store.to_str().unwrap(), "--sql-addr", "nonsense"]);
    assert_eq!(line, "cairn: --sql-addr nonsense is not an address: HOST:PORT is expected");
    let address = format!("127.0.0.1:{}", free_port());
    let common =
        ["--store", store.to_str().unwrap(), "--sql-addr", &address, "--http-addr", "none", "--insecure"];
    let line = start_error(&[&common[..], &["--rpc-addr", "0.0.0.0:0"]].concat());
    assert!(line.contains("also specify --advertise-addr"), "{line}");
}

#[test]
fn certificates_are_created_once_with_private_permissions() {
    let root = tempfile::tempdir().unwrap();
    let certs_dir = root.path().join("certs");
    let cert =
        |args: &[&str]| run(&[&["cert"], args, &["--certs-dir", certs_dir.to_str().unwrap()]].concat());
    let fails = |args: &[&str], message: &str| {
        let (success, _, stderr) = cert(args);
        assert!(!success && stderr.contains(message), "{args:?}: {stderr}");
    };
    fails(&["create-node", "db.example"], "cairn cert create-ca makes it");
    for args in [&["create-ca"][..], &["create-node", "db.example", "192.0.2.1"], &["create-client", "ann"]] {
        let (success, stdout, stderr) = cert(args);
        assert!(success && stdout.lines().count() == 2, "{stderr}");
        fails(args, "is there already");
    }
    fails(&["create-client", "node"], "identifies a node");
    fails(&["create-client", "../ann"], "cannot be used in a file name");
    for entry in fs::read_dir(&certs_dir).unwrap() {
        let (path, mode) =
            (entry.as_ref().unwrap().path(), entry.unwrap().metadata().unwrap().permissions().mode());
        let expected = if path.extension().unwrap() == "key" { 0o600 } else { 0o644 };
        assert_eq!(mode & 0o777, expected, "{}", path.display());
    }
    let store = root.path().join("s");
    let start = ["--store", store.to_str().unwrap(), "--certs-dir", certs_dir.to_str().unwrap()];
    let key = certs_dir.join("node.key");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o640)).unwrap();
    let line = start_error(&start);
    assert!(line.contains("others than its owner can read") && line.contains("node.key"), "{line}");
    fs::copy(certs_dir.join("client.ann.key"), &key).unwrap();
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    assert!(start_error(&start).contains("cannot use"), "a key of another certificate");
    fs::copy(certs_dir.join("client.ann.crt"), certs_dir.join("node.crt")).unwrap();
    assert!(start_error(&start).contains("its common name is not \"node\""));
    fs::remove_file(certs_dir.join("ca.crt")).unwrap();
    assert!(start_error(&start).contains("ca.crt: no such file or directory (cairn cert --help)"));
}

#[test]
fn node_command_reports_unreachable_host() {
    let host = format!("127.0.0.1:{}", free_port());
    let (success, stdout, stderr) = run(&["node", "status", "--host", &host]);
    assert!(!success && stdout.is_empty());
    assert!(stderr.starts_with(&format!("cairn: {host}: ")), "{stderr}");
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
}

#[test]
fn flags_override_environment_which_overrides_config_file() {
    let root = tempfile::tempdir().unwrap();
    let file = root.path().join("cairn.toml");
    fs::write(&file, "sql-addr = \"from-file\"\n").unwrap();
    let start = |environment: Option<&str>, flags: &[&str]| {
        let mut command = cairn::cairn(&["start", "--config", file.to_str().unwrap()]);
        command.args(flags).envs(environment.map(|value| ("CAIRN_SQL_ADDR", value)));
        String::from_utf8(command.output().unwrap().stderr).unwrap()
    };
    assert!(start(None, &[]).contains("--sql-addr from-file is"));
    assert!(start(Some("from-environment"), &[]).contains("--sql-addr from-environment is"));
    assert!(
        start(Some("from-environment"), &["--sql-addr", "from-flag"]).contains("--sql-addr from-flag is")
    );
    fs::write(&file, "sql-adr = \"x\"\n").unwrap();
    assert!(start(None, &[]).contains("line 1: unknown field `sql-adr`"));
}

#[test]
fn help_and_version_are_readable() {
    let (success, stdout, _) = run(&["start", "--help"]);
    assert!(success);
    for flag in [
        "--store",
        "--sql-addr",
        "--rpc-addr",
        "--join",
        "--http-addr",
        "--insecure",
        "--log-level",
        "--config",
    ] {
        assert!(stdout.contains(flag), "{flag}");
    }
    assert!(stdout.contains("CAIRN_SQL_ADDR") && stdout.contains("CAIRN_JOIN"));
    let (success, stdout, _) = run(&["version"]);
    assert!(success);
    assert!(stdout.starts_with(concat!("cairn ", env!("CARGO_PKG_VERSION"), "\ncluster versions: ")));
    // `tools/deploy/dist.sh` names the packages after this output.
    assert_eq!(run(&["--version"]).1.trim_end(), concat!("cairn ", env!("CARGO_PKG_VERSION")));
}

#[test]
fn debug_rejects_directory_that_is_not_a_store() {
    let root = tempfile::tempdir().unwrap();
    for command in ["log", "keys", "check", "open"] {
        let (success, stdout, stderr) = run_debug(&[command], root.path());
        assert!(!success && stdout.is_empty());
        assert!(stderr.contains("is not a Cairn store"), "{stderr}");
    }
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0, "nothing was created");
}

/// Runs `cairn debug` on `store`. `debug open` binds its port before it opens the store, so it gets
/// an ephemeral port to allow tests to run in parallel.
fn run_debug(args: &[&str], store: &Path) -> (bool, String, String) {
    let address: &[&str] = if args == ["open"] { &["--sql-addr", "127.0.0.1:0"] } else { &[] };
    run(&[&["debug"], args, address, &[store.to_str().unwrap()]].concat())
}

/// Like [`run_debug`], but returns the success flag and the combined output.
fn debug(args: &[&str], store: &Path) -> (bool, String) {
    let (success, stdout, stderr) = run_debug(args, store);
    (success, stdout + &stderr)
}

/// Reads every file under `path`, recursively.
fn snapshot(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(snapshot(&path));
        } else {
            files.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    files
}

/// Flips one bit of the byte at offset `at`. A second call restores it.
fn flip_bit(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 0x10;
    fs::write(path, bytes).unwrap();
}

/// This happens when the output is piped into `head`.
#[test]
fn dump_into_closed_pipe_exits_silently() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("s");
    // Write enough keys to overflow the output buffer.
    let keys: Vec<String> = (0..100).map(|number| format!("apple {number}")).collect();
    store::write(&path, &keys.iter().map(String::as_str).collect::<Vec<_>>(), false);
    for command in ["log", "keys"] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut dump = cairn::cairn(&["debug", command, path.to_str().unwrap()]);
        let ended = cairn::wait(dump.stdout(writer).stderr(Stdio::piped()).spawn().unwrap());
        assert_eq!(String::from_utf8(ended.stderr).unwrap(), "");
    }
}

#[test]
fn debug_shows_a_store_and_changes_nothing() {
    for clean in [true, false] {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("s");
        store::write(&path, &["fig", "pear"], clean);
        let before = snapshot(&path);
        let (success, text) = debug(&["check"], &path);
        assert!(success && text.contains("log ") && text.contains("data "), "{text}");
        let (success, text) = debug(&["log"], &path);
        assert!(success && text.contains("checkpoint") && text.contains("ends in "), "{text}");
        let (success, text) = debug(&["keys"], &path);
        assert!(success, "{text}");
        assert!(text.contains("data     \"fig\"") && text.contains("history  \"pear\""), "{text}");
        let (success, text) = debug(&["keys", "--raw"], &path);
        // A killed node's unflushed writes exist only in its log.
        let flushed = text.contains("data  \"fig\"") && text.contains("history  \"pear\"");
        assert!(success && (flushed || !clean), "{text}");
        let (success, text) = debug(&["keys", "--family", "data", "--limit", "1"], &path);
        assert!(success && text.lines().count() <= 1, "{text}");
        let (success, text) = debug(&["keys", "--family", "rows"], &path);
        assert!(!success && text.contains("there is no family rows"), "{text}");
        assert!(snapshot(&path) == before, "a file has changed");
    }
}

#[test]
fn check_names_the_table_file_and_family_of_a_flipped_bit() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("s");
    store::write(&path, &["apple", "pear", "plum"], true);
    let tables: Vec<(PathBuf, Vec<u8>)> = snapshot(&path.join("data"))
        .into_iter()
        .filter(|(file, _)| file.extension().is_some_and(|extension| extension == "sst"))
        .collect();
    let named = tables.iter().find(|(_, bytes)| bytes.windows(5).any(|window| window == b"apple"));
    let (file, bytes) = named.expect("the value is in a table file");
    let at = bytes.windows(5).position(|window| window == b"apple").unwrap();
    flip_bit(file, at);
    let (success, text) = debug(&["check"], &path);
    let name = file.file_name().unwrap().to_str().unwrap();
    assert!(!success && text.contains("PROBLEM") && text.contains(name), "{text}");
    assert!(text.contains("data") || text.contains("history"), "the family is named: {text}");
    assert!(text.contains("has a problem"), "{text}");
    flip_bit(file, at);
    assert!(debug(&["check"], &path).0);
}

#[test]
fn check_names_the_log_file_of_a_flipped_bit_and_the_node_refuses_it() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("s");
    store::write(&path, &["apple", "pear", "plum"], false);
    let logs = snapshot(&path.join("log"));
    let (file, at) = logs
        .iter()
        .find_map(|(file, bytes)| Some((file, bytes.windows(5).position(|window| window == b"apple")?)))
        .expect("the value is in the log");
    flip_bit(file, at);
    let (success, text) = debug(&["check"], &path);
    let name = file.file_name().unwrap().to_str().unwrap();
    assert!(!success && text.contains("PROBLEM") && text.contains(name), "{text}");
    let address = format!("127.0.0.1:{}", free_port());
    let line =
        start_error(&["--store", path.to_str().unwrap(), "--sql-addr", &address, "--http-addr", "none"]);
    assert!(line.contains("is damaged") && line.contains(name) && line.contains("offset"), "{line}");
    let (success, line) = debug(&["open"], &path);
    assert!(
        !success && line.contains("is damaged") && line.contains(name) && line.lines().count() == 1,
        "{line}"
    );
    flip_bit(file, at);
    assert!(debug(&["check"], &path).0);
}

/// Copies a directory recursively.
fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

#[test]
fn log_and_data_of_different_stores_are_reported() {
    let root = tempfile::tempdir().unwrap();
    let [one, other] = ["one", "other"].map(|name| root.path().join(name));
    store::write(&one, &["apple"], true);
    store::write(&other, &["pear", "plum", "cherry"], true);
    let address = format!("127.0.0.1:{}", free_port());
    for (log, data) in [(&one, &other), (&other, &one)] {
        let mixed = root.path().join("mixed");
        copy_dir(log, &mixed);
        fs::remove_dir_all(mixed.join("data")).unwrap();
        copy_dir(&data.join("data"), &mixed.join("data"));
        let before = snapshot(&mixed.join("log"));
        let line =
            start_error(&["--store", mixed.to_str().unwrap(), "--sql-addr", &address, "--http-addr", "none"]);
        assert!(line.contains("is inconsistent: the log is that of store 1 of cluster "), "{line}");
        assert!(line.contains(", the engine that of store 1 of cluster "), "{line}");
        assert!(snapshot(&mixed.join("log")) == before, "the log has changed");
        for command in ["check", "open"] {
            let (success, text) = debug(&[command], &mixed);
            assert!(!success && text.contains("the log is that of store 1 of cluster "), "{text}");
        }
        fs::remove_dir_all(&mixed).unwrap();
    }
}

#[test]
fn newer_internal_formats_are_reported() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("s");
    store::write(&path, &["apple"], true);
    let address = format!("127.0.0.1:{}", free_port());
    let refused = |known: u8| {
        let line =
            start_error(&["--store", path.to_str().unwrap(), "--sql-addr", &address, "--http-addr", "none"]);
        let expected = format!("and this cairn knows formats up to {known}: use a newer cairn");
        assert!(line.contains("has format ") && line.ends_with(&expected), "{line}");
        for command in ["check", "open", "keys"] {
            let (success, text) = debug(&[command], &path);
            assert!(!success && text.contains("use a newer cairn"), "{text}");
        }
    };

    // Versioned values in the engine: the store format, the store identity and the applied range
    // state. Each key is paired with the offset of its version byte.
    let values = [
        (Bytes::from_static(local_keys::STORE_FORMAT_KEY), 3),
        (local_keys::ident(), 1),
        (local_keys::shard_state(1), 1),
    ];
    let before = root.path().join("before");
    copy_dir(&path, &before);
    for (key, version_at) in values {
        let engine = RocksEngine::open(&path.join("data"), &RocksOptions::default()).unwrap();
        let mut value = Vec::new();
        assert!(engine.get(Cf::Local, &key, &mut value).unwrap(), "{key:?}");
        let known = std::mem::replace(&mut value[version_at], 7);
        let mut batch = WriteBatch::default();
        batch.put(Cf::Local, key, value);
        engine.write(&batch).unwrap();
        engine.flush().unwrap();
        drop(engine);
        refused(known);
        fs::remove_dir_all(&path).unwrap();
        copy_dir(&before, &path);
    }

    // The log's format version is in the first block of a segment.
    let (file, mut bytes) = snapshot(&path.join("log"))
        .into_iter()
        .find(|(file, _)| !file.to_str().unwrap().contains("spare"))
        .expect("the log has a segment");
    bytes[8..12].copy_from_slice(&7u32.to_le_bytes());
    let sum = crc32c::crc32c(&bytes[..12]);
    bytes[12..16].copy_from_slice(&sum.to_le_bytes());
    fs::write(file, bytes).unwrap();
    refused(1);
}

/// A key and its stored value in the `data` column family.
type Entry = (Vec<u8>, Vec<u8>);

/// Returns the entries of the `data` column family whose keys contain `text`.
fn entries(engine: &RocksEngine, text: &str) -> Vec<Entry> {
    let mut found = Vec::new();
    let mut iter = engine.iter(Cf::Data, &[0x10], &[0x11]).unwrap();
    iter.seek_to_first();
    while iter.valid() {
        if iter.key().windows(text.len()).any(|window| window == text.as_bytes()) {
            found.push((iter.key().to_vec(), iter.value().to_vec()));
        }
        iter.next();
    }
    found
}

#[test]
fn check_accepts_a_killed_store_with_several_ranges() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("s");
    let node = process::Node::start(&path, &[]);
    let table = "CREATE TABLE t (id int PRIMARY KEY, n int UNIQUE)";
    process::psql(&node, &[table, "ALTER TABLE t SPLIT AT VALUES (5)", "INSERT INTO t VALUES (1, 1)"]);
    node.kill();
    let (success, text) = debug(&["check"], &path);
    assert!(success && text.contains("table    t: 1 rows"), "{text}");
}

#[test]
fn check_names_orphaned_index_entries() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("s");
    let node = process::Node::start(&path, &[]);
    let tables = "CREATE TABLE fruit (name text PRIMARY KEY, color text UNIQUE, n int); \
                  CREATE INDEX fruit_n ON fruit (n, color); \
                  CREATE TABLE heap (word text); CREATE INDEX heap_word ON heap (word); \
                  INSERT INTO fruit VALUES ('apple', 'red', 1), ('pear', 'green', 2), ('plum', NULL, NULL); \
                  INSERT INTO heap VALUES ('walnut'), ('walnut')";
    let output = Command::new("psql")
        .args(["-X", "-h", "127.0.0.1", "-U", "postgres", "-p", &node.port.to_string(), "-c", tables])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    node.stop();
    let (success, text) = debug(&["check"], &path);
    assert!(success && text.contains("table    fruit: 3 rows, 6 index entries"), "{text}");
    assert!(text.contains("table    heap: 2 rows, 2 index entries"), "{text}");

    // Find entries by the words in their keys: a row, a unique index entry and a non-unique one of
    // `fruit`, and an index entry of `heap`.
    let engine = RocksEngine::open(&path.join("data"), &RocksOptions::default()).unwrap();
    let [row] = &entries(&engine, "apple")
        .into_iter()
        .filter(|(_, value)| value.len() > HEADER_LEN)
        .collect::<Vec<_>>()[..]
    else {
        panic!("one row has apple as its key")
    };
    let red = entries(&engine, "red");
    let unique = red.iter().find(|(key, _)| !key.windows(5).any(|w| w == b"apple")).unwrap().clone();
    let plain = red.iter().find(|(key, _)| key.windows(5).any(|w| w == b"apple")).unwrap().clone();
    let heap = entries(&engine, "walnut")[0].clone();
    let row = row.clone();
    drop(engine);

    let removed: [(&Entry, &[&str]); 4] = [
        (&unique, &["index fruit_color_key of table fruit is missing"]),
        (&plain, &["index fruit_n of table fruit is missing"]),
        (&heap, &["index heap_word of table heap is missing"]),
        (
            &row,
            &[
                "index fruit_color_key of table fruit: an entry without its row",
                "index fruit_n of table fruit: an entry without its row",
            ],
        ),
    ];
    for ((key, value), problems) in removed {
        let change = |value: Option<&[u8]>| {
            let engine = RocksEngine::open(&path.join("data"), &RocksOptions::default()).unwrap();
            let mut batch = WriteBatch::default();
            match value {
                Some(value) => batch.put(Cf::Data, key.clone(), value.to_vec()),
                None => batch.delete(Cf::Data, key.clone()),
            }
            engine.write(&batch).unwrap();
            engine.flush().unwrap();
        };
        change(None);
        let (success, text) = debug(&["check"], &path);
        let found: Vec<&str> = text.lines().filter(|line| line.starts_with("PROBLEM")).collect();
        assert!(!success && found.len() == problems.len(), "{problems:?}: {text}");
        for (found, problem) in found.iter().zip(problems) {
            assert!(found.contains("family data, key ") && found.contains(problem), "{problem}: {text}");
        }
        change(Some(value));
        assert!(debug(&["check"], &path).0);
    }
    // Change a column of a row, so that it no longer matches its index entries.
    let engine = RocksEngine::open(&path.join("data"), &RocksOptions::default()).unwrap();
    let mut changed = row.1.clone();
    let at = changed.windows(3).position(|window| window == b"red").unwrap();
    changed[at] = b'b';
    let mut batch = WriteBatch::default();
    batch.put(Cf::Data, row.0.clone(), changed);
    engine.write(&batch).unwrap();
    engine.flush().unwrap();
    drop(engine);
    let (success, text) = debug(&["check"], &path);
    assert!(!success && text.matches("PROBLEM").count() == 4, "{text}");
    assert_eq!(text.matches("an entry that its row does not have").count(), 2, "{text}");
}
