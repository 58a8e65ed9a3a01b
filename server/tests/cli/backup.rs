//! Backups of real processes to a directory. Set `CAIRN_TEST_S3` to a URL such as
//! `s3://bucket/PREFIX?endpoint=…` to use an S3 server instead; the test replaces `PREFIX`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::cairn::run;
use crate::process::{Node, free_port, psql};

fn repository_url(root: &Path) -> String {
    match std::env::var("CAIRN_TEST_S3") {
        Ok(url) => url.replace("PREFIX", &format!("test-{}", rand::random::<u64>())),
        Err(_) => format!("file://{}/my backups", root.display()),
    }
}

#[test]
fn a_backup_survives_a_kill_and_restores_into_a_new_cluster() {
    let root = tempfile::tempdir().unwrap();
    let url = repository_url(root.path());
    let passphrase = root.path().join("passphrase");
    fs::write(&passphrase, "hunter2\n").unwrap();
    let backup = |args: &[&str]| {
        let (success, stdout, stderr) =
            run(&[&["backup"], args, &[&url, "--passphrase-file", passphrase.to_str().unwrap()]].concat());
        assert!(success, "{stdout}{stderr}");
        stdout
    };
    let (store, host) = (root.path().join("first"), format!("127.0.0.1:{}", free_port()));
    let node = Node::start(&store, &[]);
    psql(
        &node,
        &[
            "CREATE TABLE t AS SELECT g AS id, repeat(md5(g::text), 500) AS v FROM generate_series(1, 1000) g",
            &format!("BACKUP INTO '{url}' WITH (passphrase = 'hunter2', detached)"),
        ],
    );
    node.kill();
    let (node, start) = (Node::start(&store, &["--rpc-addr", &host]), Instant::now());
    while let jobs = psql(&node, &["SHOW JOBS"])
        && !jobs.contains("succeeded")
    {
        assert!(start.elapsed() < Duration::from_secs(120), "{jobs}");
        std::thread::sleep(Duration::from_millis(100));
    }
    psql(&node, &["DELETE FROM t WHERE id > 990"]);
    assert!(backup(&["create", "--host", &host, "--retention", "0s"]).contains(": 990 rows"));
    node.kill();
    let listed = backup(&["list"]);
    assert!(listed.lines().count() == 2 && listed.contains("incremental"), "{listed}");
    assert!(backup(&["verify"]).ends_with(": ok\n"));

    let host = format!("127.0.0.1:{}", free_port());
    let node = Node::start(&root.path().join("second"), &["--rpc-addr", &host]);
    backup(&["restore", "--host", &host]);
    backup(&["restore", "--host", &host, "--database", "postgres", "--table", "t", "--new-name", "u"]);
    assert!(
        psql(&node, &["SELECT count(*) FROM t JOIN u USING (id) WHERE t.v = repeat(md5(id::text), 500)"])
            .contains("990")
    );
}

#[test]
fn a_continuous_backup_survives_a_kill_and_restores_to_a_time() {
    let root = tempfile::tempdir().unwrap();
    let url = repository_url(root.path());
    let backup = |args: &[&str]| run(&[&["backup"], args, &[&url]].concat());
    let (store, host) = (root.path().join("store"), format!("127.0.0.1:{}", free_port()));
    let node = Node::start(&store, &["--rpc-addr", &host]);
    assert!(backup(&["create", "--continuous", "--host", &host]).0);
    psql(&node, &["CREATE TABLE t AS SELECT generate_series(1, 1000) AS id", "DELETE FROM t WHERE id > 990"]);
    node.kill();
    let copy = root.path().join("copy");
    assert!(Command::new("cp").arg("-a").args([&store, &copy]).status().unwrap().success());
    let node = Node::start(&store, &["--rpc-addr", &host]);
    let time = now(&node);
    wait_until_archived(&node, &time);
    psql(&node, &["DROP TABLE t"]);
    let (_, stdout, stderr) =
        backup(&["restore", "--host", &host, "--database", "postgres", "--table", "t", "--as-of", &time]);
    assert!(stdout.contains(&format!("{time}: 990 rows")), "{stdout}{stderr}");
    psql(
        &node,
        &[&format!("RESTORE DATABASE postgres FROM '{url}' AS OF SYSTEM TIME '-1ms' WITH (new_name = 'r')")],
    );
    node.kill();
    wait_for_archive_job(&Node::start(&copy, &[]), |job| job.contains("is ahead of this cluster"));
    assert!(backup(&["verify"]).0);
    if let Some(directory) = url.strip_prefix("file://") {
        fs::remove_dir_all(format!("{directory}/changes")).unwrap();
        assert!(backup(&["verify"]).1.contains("is missing"));
    }
}

#[test]
fn a_store_copy_that_lacks_one_archive_record_is_detected() {
    let root = tempfile::tempdir().unwrap();
    let (store, copy) = (root.path().join("store"), root.path().join("copy"));
    let node = Node::start(&store, &[]);
    psql(&node, &[&format!("BACKUP INTO '{}' WITH (continuous)", repository_url(root.path()))]);
    node.kill();
    assert!(Command::new("cp").arg("-a").args([&store, &copy]).status().unwrap().success());
    let node = Node::start(&store, &[]);
    psql(&node, &["CREATE TABLE missing_from_the_copy ()"]);
    wait_until_archived(&node, &now(&node));
    node.kill();
    wait_for_archive_job(&Node::start(&copy, &[]), |job| job.contains("is ahead of this cluster"));
}

#[test]
fn a_restored_sequence_does_not_repeat_values_issued_after_the_backup() {
    let root = tempfile::tempdir().unwrap();
    let url = repository_url(root.path());
    let node = Node::start(&root.path().join("lost"), &[]);
    let sequences =
        "CREATE SEQUENCE up; CREATE SEQUENCE down INCREMENT -2; CREATE SEQUENCE short MAXVALUE 101";
    let next = "SELECT ARRAY[nextval('up'), nextval('down'), nextval('short')]";
    let values = psql(&node, &[sequences, &format!("BACKUP INTO '{url}'"), next]);
    assert!(values.contains("{1,-1,1}"), "{values}");
    node.kill();
    let node = Node::start(&root.path().join("new"), &[]);
    for (restore, database, expected) in [
        (format!("RESTORE FROM '{url}'"), "postgres", "{1000001,-2000001,51}"),
        (format!("RESTORE DATABASE postgres FROM '{url}' WITH (new_name = 'a')"), "a", "{1,-1,1}"),
        (
            format!("RESTORE DATABASE postgres FROM '{url}' WITH (new_name = 'b', sequence_gap = 10)"),
            "b",
            "{11,-21,11}",
        ),
    ] {
        let values = psql(&node, &[&restore, &format!("\\c {database}"), next]);
        assert!(values.contains(expected), "{restore}: {values}");
    }
}

fn now(node: &Node) -> String {
    psql(node, &["SELECT now()"]).lines().nth(2).unwrap().trim().to_owned()
}

fn wait_until_archived(node: &Node, time: &str) {
    wait_for_archive_job(node, |job| job.rsplit("| ").next().unwrap().trim() > time);
}

/// Waits until the row of the continuous backup in SHOW JOBS meets a condition.
fn wait_for_archive_job(node: &Node, condition: impl Fn(&str) -> bool) {
    let start = Instant::now();
    loop {
        let jobs = psql(node, &["SHOW JOBS"]);
        if condition(jobs.lines().find(|job| job.contains("continuous")).unwrap()) {
            return;
        }
        assert!(start.elapsed() < Duration::from_secs(120), "{jobs}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn verify_names_a_damaged_object() {
    let root = tempfile::tempdir().unwrap();
    let (node, directory) = (Node::start(&root.path().join("store"), &[]), root.path().join("backups"));
    let url = format!("file://{}", directory.display());
    psql(&node, &["CREATE TABLE t AS SELECT 1", &format!("BACKUP INTO '{url}'")]);
    assert_eq!(fs::metadata(&directory).unwrap().permissions().mode() & 0o777, 0o700);
    let data = fs::read_dir(directory.join("data")).unwrap().next().unwrap().unwrap().path();
    for object in fs::read_dir(data).unwrap() {
        let path = object.unwrap().path();
        let intact = fs::read(&path).unwrap();
        fs::write(&path, &intact[1..]).unwrap();
        let (success, stdout, _) = run(&["backup", "verify", &url]);
        assert!(!success && stdout.contains(&format!("{}\" is damaged", path.display())), "{stdout}");
        fs::write(&path, intact).unwrap();
    }
}

#[test]
fn errors_do_not_quote_credentials() {
    let unreachable = format!(
        "s3://b/p?endpoint=http://127.0.0.1:{}&access_key_id=hunter1&secret_access_key=hunter2",
        free_port()
    );
    for (url, expected) in [
        ("s3://key:hunter2@b/p", "invalid backup URL"),
        ("s3://b/p&secret_access_key=hunter2", "invalid backup URL"),
        ("s3://b/p?secret_access_key=a&hunter2", "parameter 2 is unknown"),
        ("s3://b/p?endpoint=http://key:hunter2@host", "the endpoint must"),
        ("file://relative/hunter2", "absolute path"),
        ("gs://b?key=hunter2", "not supported"),
        (unreachable.as_str(), "could not access \"s3://b/p\""),
    ] {
        let (success, _, stderr) = run(&["backup", "list", url]);
        assert!(!success && stderr.contains(expected) && !stderr.contains("hunter"), "{url}: {stderr}");
    }
}
