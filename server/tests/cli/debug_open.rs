//! Tests of `cairn debug open`, which serves read-only SQL from a stopped node's store without
//! modifying it.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};
use std::{fs, thread};

use super::cairn::{cairn, run, wait};
use super::process::{Node, free_port};

/// A running `cairn debug open` process.
struct DebugServer {
    child: Child,
    port: u16,
    /// The startup output, without the line that names the store.
    banner: String,
    startup_time: Duration,
}

impl DebugServer {
    fn start(store: &Path) -> DebugServer {
        let port = free_port();
        let address = format!("127.0.0.1:{port}");
        let began = Instant::now();
        let mut command = cairn(&["debug", "open", store.to_str().unwrap(), "--sql-addr", &address]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut banner = String::new();
        for line in BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap) {
            if line.contains("connect ") {
                return DebugServer { child, port, banner, startup_time: began.elapsed() };
            }
            if !line.contains("store    ") {
                banner += &line;
            }
        }
        panic!("debug open failed: {}", String::from_utf8_lossy(&wait(child).stderr));
    }

    /// Sends SIGINT, like Ctrl-C, and checks that the process exits cleanly.
    fn stop(self) {
        assert!(
            Command::new("kill").args(["-INT", &self.child.id().to_string()]).status().unwrap().success()
        );
        let output = wait(self.child);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && error.is_empty(), "{error}");
    }
}

/// Runs `sql` with psql and returns its stdout followed by its stderr.
fn psql(port: u16, flags: &[&str], sql: &str) -> String {
    let mut command = Command::new("psql");
    command.args(["-X", "-h", "127.0.0.1", "-U", "postgres", "-p", &port.to_string()]).args(flags);
    let output = command.args(["-c", sql]).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn rows(port: u16, sql: &str) -> String {
    let text = psql(port, &["-qAt"], sql);
    text.lines().filter(|line| !is_notice(line)).map(|line| format!("{line}\n")).collect()
}

fn is_notice(line: &str) -> bool {
    ["NOTICE:", "DETAIL:", "HINT:"].iter().any(|kind| line.starts_with(kind))
}

type Files = BTreeMap<PathBuf, (Vec<u8>, SystemTime, u32)>;

/// Returns the contents, modification time and permissions of everything under `path`.
fn files(path: &Path) -> Files {
    use std::os::unix::fs::PermissionsExt;
    let mut found = Files::new();
    let metadata = fs::metadata(path).unwrap();
    let bytes = if path.is_dir() { Vec::new() } else { fs::read(path).unwrap() };
    found.insert(path.to_owned(), (bytes, metadata.modified().unwrap(), metadata.permissions().mode()));
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            found.extend(files(&entry.unwrap().path()));
        }
    }
    found
}

/// Returns the files under `path` that `process` has open for writing.
fn open_for_writing(process: u32, path: &Path) -> Vec<PathBuf> {
    let descriptors = fs::read_dir(format!("/proc/{process}/fd")).unwrap().map(|entry| entry.unwrap());
    let is_written = |number: &str| {
        let info = fs::read_to_string(format!("/proc/{process}/fdinfo/{number}")).unwrap_or_default();
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:")).unwrap_or("0").trim();
        u32::from_str_radix(flags, 8).unwrap() & 3 != 0
    };
    let open = descriptors.filter_map(|entry| {
        let target = fs::read_link(entry.path()).ok()?;
        (target.starts_with(path) && is_written(entry.file_name().to_str().unwrap())).then_some(target)
    });
    open.collect()
}

/// Inserts consecutive numbers from `first` until the node dies, and returns the acknowledged ones.
/// Increments `busy` after the first 100.
fn insert(port: u16, first: u32, busy: &AtomicUsize) -> Vec<u32> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let config = format!("host=127.0.0.1 port={port} user=postgres");
        let (client, connection) = tokio_postgres::connect(&config, tokio_postgres::NoTls).await.unwrap();
        tokio::spawn(connection);
        let mut acknowledged = Vec::new();
        for n in first.. {
            let insert = format!("INSERT INTO load VALUES ({n}, repeat('x', {}))", n % 500);
            if client.simple_query(&insert).await.is_err() {
                break;
            }
            acknowledged.push(n);
            if acknowledged.len() == 100 {
                busy.fetch_add(1, Ordering::SeqCst);
            }
        }
        acknowledged
    })
}

#[test]
fn store_killed_under_load_has_every_acknowledged_row() {
    let root = tempfile::tempdir().unwrap();
    let store = root.path().join("cairn-data");
    let node = Node::start(&store, &[]);
    let created = psql(node.port, &[], "CREATE TABLE load (n int PRIMARY KEY, padding text)");
    assert_eq!(created, "CREATE TABLE\n");
    let busy = AtomicUsize::new(0);
    let port = node.port;
    let acknowledged: Vec<u32> = thread::scope(|scope| {
        let clients = [1_000_000, 2_000_000, 3_000_000];
        let clients = clients.map(|first| {
            scope.spawn({
                let busy = &busy;
                move || insert(port, first, busy)
            })
        });
        // Wait for all clients. One that is still connecting would have its connection reset.
        while busy.load(Ordering::SeqCst) < clients.len() {
            assert!(!clients.iter().any(|client| client.is_finished()), "a client exited early");
            thread::sleep(Duration::from_millis(5));
        }
        node.kill();
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });

    let opened = DebugServer::start(&store);
    assert!(opened.banner.contains("It has all that was ever committed"), "{}", opened.banner);

    // Every acknowledged row is present, along with the log entry that made it durable. Any other
    // row was in flight when the node died.
    let stored = rows(opened.port, "SELECT n FROM load");
    let stored: Vec<u32> = stored.lines().map(|n| n.parse().unwrap()).collect();
    assert!(acknowledged.iter().all(|n| stored.contains(n)));
    assert!(stored.len() <= acknowledged.len() + 3, "{} of {}", stored.len(), acknowledged.len());
    let committed = "SELECT count(DISTINCT transaction_id) FROM cairn_internal.log_writes \
                     JOIN cairn_internal.commit_markers USING (transaction_id) \
                     WHERE table_name = 'load' AND state = 'committed'";
    assert_eq!(rows(opened.port, committed).trim(), stored.len().to_string());
    opened.stop();
}

#[test]
fn stopped_store_shows_one_range_and_later_splits() {
    let root = tempfile::tempdir().unwrap();
    let store = root.path().join("store");
    let node = Node::start(&store, &[]);
    psql(node.port, &[], "CREATE TABLE heap AS SELECT generate_series(1, 5)");
    node.kill();
    let inspect = || {
        let opened = DebugServer::start(&store);
        let ranges = "SELECT start_key IS NULL, end_key IS NULL FROM cairn_internal.ranges ORDER BY range_id";
        let results = [ranges, "SELECT count(*) FROM heap"].map(|sql| rows(opened.port, sql));
        opened.stop();
        results
    };
    assert_eq!(inspect(), ["t|t\n", "5\n"]);
    let node = Node::start(&store, &[]);
    let split = ["-c", "CREATE TABLE parted (id int PRIMARY KEY)"];
    psql(node.port, &split, "ALTER TABLE parted SPLIT AT VALUES (5)");
    node.kill();
    assert_eq!(inspect(), ["t|f\nf|t\n", "5\n"]);
    let (success, check, _) = run(&["debug", "check", store.to_str().unwrap()]);
    assert!(success && check.contains("ranges   2, in 1 shards"), "{check}");
}

#[test]
fn a_stopped_store_is_read_without_a_change() {
    let root = tempfile::tempdir().unwrap();
    let store = root.path().join("s");
    let node = Node::start(&store, &[]);
    let sql = "CREATE TABLE t (id int PRIMARY KEY, v text); CREATE SEQUENCE s; \
               INSERT INTO t SELECT i, 'old' FROM generate_series(1, 500) i";
    psql(node.port, &[], sql);
    let between = rows(node.port, "SELECT now()");
    psql(node.port, &[], "UPDATE t SET v = 'new' WHERE id <= 100; DELETE FROM t WHERE id > 400");
    let line = super::run_debug(&["open"], &store).2;
    assert!(line.starts_with("cairn: the store in ") && line.contains(" is in use by process "), "{line}");
    // The rows of these large transactions reach the store before the log records their outcome.
    let create = "CREATE TABLE many (n int PRIMARY KEY)";
    psql(node.port, &["-c", create], "INSERT INTO many SELECT g FROM generate_series(1, 5000) g");
    let create = "CREATE TABLE forest (n int PRIMARY KEY)";
    psql(node.port, &["-c", create], "INSERT INTO forest SELECT g FROM generate_series(1, 6500) g");
    psql(node.port, &["-c", "BEGIN"], "INSERT INTO forest SELECT g FROM generate_series(7001, 13200) g");
    node.kill();

    let before = files(&store);
    // None of the table's data has been flushed.
    let (success, check, _) = run(&["debug", "check", store.to_str().unwrap()]);
    assert!(success && check.contains("table    t: "), "{check}");
    let opened = DebugServer::start(&store);
    let port = opened.port;
    // The limit must also hold in an unoptimized build with other tests running.
    assert!(opened.startup_time < Duration::from_secs(5), "{:?}", opened.startup_time);
    assert_eq!(rows(port, "SELECT count(*), count(*) FILTER (WHERE v = 'new') FROM t"), "400|100\n");
    assert_eq!(rows(port, "SELECT count(*), sum(n) FROM many"), "5000|12502500\n");
    let past = format!("SELECT count(*), min(v) FROM t AS OF SYSTEM TIME '{}'", between.trim());
    assert_eq!(rows(port, &past), "500|old\n");
    assert_eq!(rows(port, "SELECT pg_is_in_recovery(); SHOW transaction_read_only"), "t\non\n");
    let greeting = psql(port, &[], "SELECT 1");
    assert!(greeting.contains("NOTICE:  this is the store of node 1, which is stopped"), "{greeting}");
    let refused = [
        ("INSERT INTO t VALUES (0)", "25006", "cannot execute INSERT in a read-only transaction"),
        ("UPDATE t SET v = ''", "25006", "cannot execute UPDATE in a read-only transaction"),
        ("DELETE FROM t", "25006", "cannot execute DELETE in a read-only transaction"),
        (
            "SELECT * FROM t FOR UPDATE",
            "25006",
            "cannot execute SELECT FOR UPDATE in a read-only transaction",
        ),
        ("SELECT nextval('s')", "25006", "cannot execute nextval() in a read-only transaction"),
        ("CREATE TABLE u (a int)", "25006", "cannot execute CREATE TABLE in a read-only transaction"),
        ("DROP TABLE t", "25006", "cannot execute DROP TABLE in a read-only transaction"),
        ("COPY t FROM STDIN", "25006", "cannot execute COPY FROM in a read-only transaction"),
        ("VACUUM", "25006", "cannot execute VACUUM during recovery"),
        ("ANALYZE", "25006", "cannot execute ANALYZE during recovery"),
        ("BEGIN READ WRITE", "0A000", "cannot set transaction read-write mode during recovery"),
        (
            "SET transaction_read_only = off",
            "0A000",
            "cannot set transaction read-write mode during recovery",
        ),
        (
            "SET default_transaction_read_only = off; CREATE SEQUENCE u",
            "25006",
            "cannot execute CREATE SEQUENCE",
        ),
    ];
    for (sql, state, message) in refused {
        let output = psql(port, &["-v", "VERBOSITY=verbose"], sql);
        assert!(output.contains(&format!("ERROR:  {state}: {message}")), "{sql}: {output}");
    }
    // Large transactions first write intents, and commit later or never.
    let forest = "SELECT w.state, e.kind, count(w.committed_at), count(*) FROM cairn_internal.log_writes w \
                  JOIN cairn_internal.log_entries e USING (shard_id, log_index) \
                  WHERE w.table_name = 'forest' GROUP BY 1, 2 ORDER BY 1";
    assert_eq!(rows(port, forest), "committed|intents|6500|6500\nuncommitted|intents|0|6200\n");
    // Another `debug open` can share the store, but a node cannot start on it.
    let other = DebugServer::start(&store);
    assert_eq!(rows(other.port, "SELECT count(*) FROM t"), "400\n");
    other.stop();
    let (success, _, line) = run(&[
        "start",
        "--store",
        store.to_str().unwrap(),
        "--sql-addr",
        "127.0.0.1:0",
        "--http-addr",
        "none",
    ]);
    assert!(!success && line.contains("is being inspected by `cairn debug`"), "{line}");
    assert_eq!(open_for_writing(opened.child.id(), &store), [] as [PathBuf; 0]);
    opened.stop();
    let (success, keys, _) = run(&["debug", "keys", store.to_str().unwrap()]);
    let deleted = keys.lines().find(|line| line.starts_with("history  t t_pkey (401)  at 20"));
    assert!(
        success && deleted.is_some_and(|line| line.ends_with(r#"{"id": 401, "v": "old"}"#)),
        "{deleted:?}"
    );
    assert!(files(&store) == before, "a file has changed");

    // The node restarts unaffected.
    let node = Node::start(&store, &[]);
    assert_eq!(rows(node.port, "SELECT count(*) FROM t"), "400\n");
    node.stop();
    let opened = DebugServer::start(&store);
    assert_eq!(rows(opened.port, "SELECT count(*) FROM t"), "400\n");
    opened.stop();
}
