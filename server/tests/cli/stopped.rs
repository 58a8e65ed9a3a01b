//! `cairn debug open`: a stopped store answers SQL, and stays as it is.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};
use std::{fs, thread};

use super::cairn::{cairn, run, wait};
use super::process::{Node, free_port};

/// A stopped store that is being served.
struct Opened {
    child: Child,
    port: u16,
    /// What it printed when it began to serve, the line with the store left out.
    announcement: String,
    /// How long that took.
    took: Duration,
}

impl Opened {
    fn start(store: &Path) -> Opened {
        let port = free_port();
        let address = format!("127.0.0.1:{port}");
        let began = Instant::now();
        let mut command = cairn(&["debug", "open", store.to_str().unwrap(), "--sql-addr", &address]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut announcement = String::new();
        for line in BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap) {
            if line.contains("connect ") {
                return Opened { child, port, announcement, took: began.elapsed() };
            }
            if !line.contains("store    ") {
                announcement += &line;
            }
        }
        panic!("it does not open: {}", String::from_utf8_lossy(&wait(child).stderr));
    }

    /// Ctrl-C.
    fn end(self) {
        assert!(
            Command::new("kill").args(["-INT", &self.child.id().to_string()]).status().unwrap().success()
        );
        let output = wait(self.child);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && error.is_empty(), "{error}");
    }
}

/// What psql prints, rows without decoration, errors and notices too.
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

/// Everything below a directory: bytes, times of modification, permissions.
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

/// Files below a directory that a process has open for writing.
fn written_by(process: u32, path: &Path) -> Vec<PathBuf> {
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

/// Inserts numbers from `first` on until the node is gone; returns those that were acknowledged.
/// `busy` counts the clients that have made a hundred.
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

/// Statements and what psql answers, from a text that shows a session with it.
fn session(text: &str) -> Vec<(String, String)> {
    let mut session: Vec<(String, String)> = Vec::new();
    for line in text.lines() {
        let prompt = ["postgres=# ", "postgres=*# "].iter().find_map(|prompt| line.strip_prefix(prompt));
        let more = line.strip_prefix("postgres-# ");
        match (prompt, more, session.last_mut()) {
            (Some(sql), _, _) => session.push((sql.to_owned(), String::new())),
            (_, Some(sql), Some((statement, _))) => *statement += &format!("\n{sql}"),
            (_, _, Some((_, answer))) => *answer += &format!("{line}\n"),
            _ => {}
        }
    }
    session
}

/// Leaves out what differs each time: identities, times, numbers of entries, and the widths that follow from them.
fn lasting(text: &str) -> String {
    let mut lines = Vec::new();
    for line in text.lines().filter(|line| !line.starts_with("--") && !line.contains("-+-")) {
        let words = line.split(|c: char| c.is_whitespace() || c == '|').filter(|word| !word.is_empty());
        let lasting = words.map(|word| {
            let digits = word.chars().filter(char::is_ascii_digit).count();
            let is_uuid = word.len() == 36 && word.matches('-').count() == 4;
            let is_time = digits >= 6 && word.contains([':', '-']) && !word.contains('"');
            if is_uuid || is_time { "…" } else { word }
        });
        lines.push(lasting.collect::<Vec<_>>().join(" "));
    }
    lines.join("\n").trim_end().to_owned()
}

/// The reader of the README follows it word for word: the tour, `kill -9` under load, and the questions to the store.
#[test]
fn who_wrote_this_row_as_the_readme_asks() {
    let readme = fs::read_to_string("../README.md").unwrap();
    // As many rows as the test has time for.
    let readme = readme.replace("100000", "1000");
    let part = |from: &str, to: &str| {
        let start = readme.find(from).unwrap_or_else(|| panic!("the README has {from}"));
        let length = readme[start..].find(to).unwrap_or_else(|| panic!("the README has {to} behind {from}"));
        readme[start..start + length].to_owned()
    };
    let root = tempfile::tempdir().unwrap();
    let store = root.path().join("cairn-data");
    let node = Node::start(&store, &[]);
    let tour = session(&part("$ psql -h 127.0.0.1 -p 26432 -U postgres\n", "```"));
    let changes = tour.iter().map(|(sql, _)| &**sql).take_while(|sql| !sql.starts_with("SELECT"));
    let flags = changes.clone().flat_map(|sql| ["-c", sql]).collect::<Vec<_>>();
    let made = psql(node.port, &flags, "CREATE TABLE load (n int PRIMARY KEY, padding text)");
    assert!(made.contains("COMMIT") && !made.contains("ERROR"), "{made}");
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
        // All of them: one that is still being let in would have its connection reset.
        while busy.load(Ordering::SeqCst) < clients.len() {
            assert!(!clients.iter().any(|client| client.is_finished()), "a client has ended");
            thread::sleep(Duration::from_millis(5));
        }
        node.kill();
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });

    let opened = Opened::start(&store);
    assert!(opened.announcement.contains("It has all that was ever committed"), "{}", opened.announcement);
    let questions = session(&part("$ psql -h 127.0.0.1 -p 26435 -U postgres\n", "```"));
    assert!(questions.len() > 3, "{questions:?}");
    for (sql, expected) in &questions {
        let answer = psql(opened.port, &[], sql);
        let answer: Vec<&str> = answer.lines().filter(|line| !is_notice(line)).collect();
        assert_eq!(lasting(&answer.join("\n")), lasting(expected), "{sql}");
    }

    // All that was acknowledged is there, with the entry that made it durable; what else is there was on its way.
    let there = rows(opened.port, "SELECT n FROM load");
    let there: Vec<u32> = there.lines().map(|n| n.parse().unwrap()).collect();
    assert!(acknowledged.iter().all(|n| there.contains(n)));
    assert!(there.len() <= acknowledged.len() + 3, "{} of {}", there.len(), acknowledged.len());
    let committed = "SELECT count(DISTINCT transaction_id) FROM cairn_internal.log_writes \
                     JOIN cairn_internal.commit_markers USING (transaction_id) \
                     WHERE table_name = 'load' AND state = 'committed'";
    assert_eq!(rows(opened.port, committed).trim(), there.len().to_string());
    opened.end();
}

#[test]
fn a_store_from_before_there_were_ranges_shows_its_one_and_those_that_it_is_split_into() {
    let root = tempfile::tempdir().unwrap();
    let mut unpack = Command::new("tar");
    unpack.args(["-xzf", "tests/golden/fixture/store-1.tar.gz", "-C"]).arg(root.path());
    assert!(unpack.status().unwrap().success());
    let store = root.path().join("store");
    let shows = || {
        let opened = Opened::start(&store);
        let ranges = "SELECT start_key IS NULL, end_key IS NULL FROM cairn_internal.ranges ORDER BY range_id";
        let shown = [ranges, "SELECT count(*) FROM heap"].map(|sql| rows(opened.port, sql));
        opened.end();
        shown
    };
    assert_eq!(shows(), ["t|t\n", "5\n"]);
    let node = Node::start(&store, &[]);
    let split = ["-c", "CREATE TABLE parted (id int PRIMARY KEY)"];
    psql(node.port, &split, "ALTER TABLE parted SPLIT AT VALUES (5)");
    node.kill();
    assert_eq!(shows(), ["t|f\nf|t\n", "5\n"]);
    let (success, check, _) = run(&["debug", "check", store.to_str().unwrap()]);
    assert!(success && check.contains("ranges   2, in 1 crews"), "{check}");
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
    // Their rows are in the store before what the log says of them is.
    let create = "CREATE TABLE many (n int PRIMARY KEY)";
    psql(node.port, &["-c", create], "INSERT INTO many SELECT g FROM generate_series(1, 5000) g");
    let create = "CREATE TABLE forest (n int PRIMARY KEY)";
    psql(node.port, &["-c", create], "INSERT INTO forest SELECT g FROM generate_series(1, 1500) g");
    psql(node.port, &["-c", "BEGIN"], "INSERT INTO forest SELECT g FROM generate_series(2001, 3200) g");
    node.kill();

    let before = files(&store);
    // Nothing of the table has been flushed.
    let (success, check, _) = run(&["debug", "check", store.to_str().unwrap()]);
    assert!(success && check.contains("table    t: "), "{check}");
    let opened = Opened::start(&store);
    let port = opened.port;
    // Also in an unoptimized build, beside other tests.
    assert!(opened.took < Duration::from_secs(5), "{:?}", opened.took);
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
        let answer = psql(port, &["-v", "VERBOSITY=verbose"], sql);
        assert!(answer.contains(&format!("ERROR:  {state}: {message}")), "{sql}: {answer}");
    }
    // Large transactions write intents, and commit behind them or not at all.
    let forest = "SELECT w.state, e.kind, count(w.committed_at), count(*) FROM cairn_internal.log_writes w \
                  JOIN cairn_internal.log_entries e USING (range_id, log_index) \
                  WHERE w.table_name = 'forest' GROUP BY 1, 2 ORDER BY 1";
    assert_eq!(rows(port, forest), "committed|intents|1500|1500\nuncommitted|intents|0|1200\n");
    // Others may look, too; a node has to wait.
    let other = Opened::start(&store);
    assert_eq!(rows(other.port, "SELECT count(*) FROM t"), "400\n");
    other.end();
    let (success, _, line) = run(&[
        "start",
        "--store",
        store.to_str().unwrap(),
        "--sql-addr",
        "127.0.0.1:0",
        "--http-addr",
        "none",
    ]);
    assert!(!success && line.contains("is being looked into by `cairn debug`"), "{line}");
    assert_eq!(written_by(opened.child.id(), &store), [] as [PathBuf; 0]);
    opened.end();
    let (success, keys, _) = run(&["debug", "keys", store.to_str().unwrap()]);
    let deleted = keys.lines().find(|line| line.starts_with("history  t t_pkey (401)  at 20"));
    assert!(
        success && deleted.is_some_and(|line| line.ends_with(r#"{"id": 401, "v": "old"}"#)),
        "{deleted:?}"
    );
    assert!(files(&store) == before, "a file has changed");

    // And the node goes on as if nothing had been.
    let node = Node::start(&store, &[]);
    assert_eq!(rows(node.port, "SELECT count(*) FROM t"), "400\n");
    node.stop();
    let opened = Opened::start(&store);
    assert_eq!(rows(opened.port, "SELECT count(*) FROM t"), "400\n");
    opened.end();
}
