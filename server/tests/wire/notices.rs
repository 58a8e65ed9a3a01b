//! Errors and notices reach the client without Sync, and before their statement ends.
//!
//! Statements block on a lock that the test releases only after the message has arrived.

use cairn_server::node::{Node, NodeConfig};
use tokio::runtime::Runtime;

use crate::client::{Client, message};

/// Runs `test` with two sessions of a real node. The second has an uncommitted update of `t`.
fn with_locked_row(test: impl FnOnce(&mut Client, &mut Client)) {
    let (root, runtime) = (tempfile::tempdir().unwrap(), Runtime::new().unwrap());
    let config = NodeConfig {
        store: root.path().to_owned(),
        sql_addr: "127.0.0.1:0".into(),
        rpc_addr: "127.0.0.1:0".into(),
        http_addr: None,
        ..NodeConfig::default()
    };
    let node = runtime.block_on(Node::start(&config)).unwrap();
    let [mut client, mut blocker] = [(); 2].map(|()| Client::connect(node.sql_addr()));
    let created = blocker.query(
        "CREATE TABLE t (k int PRIMARY KEY, v int);
         INSERT INTO t VALUES (1, 0);
         CREATE FUNCTION bump() RETURNS int LANGUAGE plpgsql AS $$
         DECLARE n int;
         BEGIN
             PERFORM sum(v) FROM t;
             RAISE NOTICE 'before';
             RAISE NOTICE 'before';
             UPDATE t SET v = v + 1 RETURNING v INTO n;
             RAISE NOTICE 'after %', n;
             RETURN n;
         END $$",
    );
    assert!(!created.contains("ErrorResponse"), "{created}");
    blocker.query("BEGIN; UPDATE t SET v = 10");
    test(&mut client, &mut blocker);
    runtime.block_on(node.stop(std::time::Duration::ZERO)).unwrap();
}

/// Sends Parse, Bind and Execute, but neither Flush nor Sync.
fn execute(client: &mut Client, sql: &str) {
    let parse = message('P', format!("\0{sql}\0\0\0").as_bytes());
    client.send(&[parse, message('B', &[0; 8]), message('E', &[0; 5])].concat());
}

/// Returns the texts of the notices and errors in a transcript.
fn texts(transcript: &str) -> Vec<&str> {
    transcript.lines().filter_map(|line| line.split_once(" M=\"")?.1.split('"').next()).collect()
}

#[test]
fn errors_and_notices_do_not_wait_for_sync() {
    with_locked_row(|client, _| {
        for (sql, kind) in [("SELECT 1 / 0", b'E'), ("SELEC", b'E'), ("DROP TABLE IF EXISTS absent", b'N')] {
            execute(client, sql);
            assert_eq!(texts(&client.read_until(|found| found == kind)).len(), 1, "{sql}");
            client.send(&message('S', b""));
            let rest = client.read_until_ready();
            assert!(texts(&rest).is_empty() && rest.ends_with("ReadyForQuery I\n"), "{rest}");
        }
    });
}

#[test]
fn early_notices_allow_retries_and_are_not_repeated() {
    for (begin, sql) in [
        ("BEGIN ISOLATION LEVEL READ COMMITTED", "SELECT bump()"),
        ("BEGIN ISOLATION LEVEL SERIALIZABLE", "DO $$ BEGIN PERFORM bump(); END $$"),
        // The whole transaction is retried, including a notice that the client has already
        // received.
        (
            "BEGIN ISOLATION LEVEL SERIALIZABLE; DO $$ BEGIN RAISE NOTICE 'old'; END $$",
            "SELECT sum(v) FROM t; SELECT bump()",
        ),
    ] {
        with_locked_row(|client, blocker| {
            client.query(begin);
            client.send(&message('Q', format!("{sql}\0").as_bytes()));
            let mut transcript = client.read_until(|kind| kind == b'N');
            blocker.query("COMMIT");
            transcript += &client.read_until_ready();
            assert_eq!(texts(&transcript), ["before", "before", "after 11"], "{sql}");
            assert_eq!(texts(&client.query("SELECT bump(); COMMIT")), ["before", "before", "after 12"]);
        });
    }
}
