//! Neither sessions nor idle sockets can lock out a superuser.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use tokio::net::TcpSocket;
use tokio_postgres::NoTls;

use super::process::{Node, free_port, output_of};
use super::{LOCALHOST, cairn, log_in};

/// Starts a node with 256 file descriptors, which is enough for 25 sessions.
fn start_small(store: &Path, flags: &[&str]) -> Node {
    let mut command = Command::new("sh");
    command.args(["-c", r#"ulimit -n 256 && exec "$0" "$@""#, cairn()]);
    Node::start_with(command, store, flags)
}

#[tokio::test]
async fn the_last_slots_are_reserved_for_superusers() {
    let explicit = ["--max-connections", "4", "--superuser-reserved-connections", "1"];
    for (flags, limit, reserved) in [(&[][..], 25, 3), (&explicit[..], 4, 1)] {
        let root = tempfile::tempdir().unwrap();
        let node = start_small(root.path(), flags);
        let admin = log_in(node.port, "postgres", None).await.unwrap();
        admin.batch_execute("CREATE ROLE ann LOGIN").await.unwrap();
        let shown = admin.query_one("SHOW superuser_reserved_connections", &[]).await.unwrap();
        assert_eq!(shown.get::<_, String>(0), reserved.to_string());
        let mut sessions = vec![admin];
        for (user, count, expected) in [
            ("ann", limit - reserved, "remaining connection slots are reserved"),
            ("postgres", limit, "sorry, too many clients already"),
        ] {
            while sessions.len() < count {
                sessions.push(log_in(node.port, user, None).await.unwrap());
            }
            let (state, message) = log_in(node.port, user, None).await.map(|_| ()).unwrap_err();
            assert!(state == "53300" && message.starts_with(expected), "{state}: {message}");
        }
    }
}

#[tokio::test]
async fn idle_sockets_are_evicted_on_every_port() {
    let root = tempfile::tempdir().unwrap();
    let [sql, rpc, http] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let node = start_small(root.path(), &["--sql-addr", &sql, "--rpc-addr", &rpc, "--http-addr", &http]);
    let established = log_in(node.port, "postgres", None).await.unwrap();
    let slow = TcpSocket::new_v4().unwrap();
    slow.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    let slow = slow.connect((LOCALHOST, node.port).into()).await.unwrap();

    let mut flood = Vec::new();
    for address in [&sql, &rpc, &http] {
        flood.extend((0..250).map(|_| TcpStream::connect(address).unwrap()));
    }

    log_in(node.port, "postgres", None).await.unwrap();
    established.batch_execute("CREATE TABLE t (a int)").await.unwrap();
    // The oldest socket survives because it comes from a different address than the flood.
    assert!(tokio_postgres::Config::new().user("postgres").connect_raw(slow, NoTls).await.is_ok());
    output_of(Command::new(cairn()).args(["node", "status", "--host", &rpc]));
    let (mut health, mut response) = (TcpStream::connect(&http).unwrap(), String::new());
    health.write_all(b"GET /health HTTP/1.1\r\n\r\n").unwrap();
    health.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    drop(flood);
}
