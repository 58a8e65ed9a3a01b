//! A node inside the fuzzer's process, and a minimal client that sends it arbitrary messages.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::LazyLock;
use std::time::Duration;

use cairn_server::node::{Node, NodeConfig};

/// Enforces the memory budget, as in the server binary.
#[cfg(not(test))]
#[global_allocator]
static ALLOCATOR: cairn_server::node::memory::CountingAllocator =
    cairn_server::node::memory::CountingAllocator;

/// The unprivileged role that sends all fuzzed input.
pub const ROLE: &str = "fuzzer";

/// A node that sends nothing for this long has ignored `statement_timeout`.
const HANG_TIMEOUT: Duration = Duration::from_secs(30);

const SETUP: &str = r#"
    CREATE EXTENSION postgis;
    CREATE ROLE fuzzer LOGIN;
    ALTER ROLE fuzzer SET statement_timeout = '500ms';
    CREATE TABLE fuzz (a int PRIMARY KEY, b text, c numeric(8, 2), d jsonb, e int[]);
    CREATE INDEX ON fuzz (b);
    INSERT INTO fuzz VALUES (1, 'one', 1.5, '{"k": [1]}', '{1,2}'), (2, NULL, NULL, NULL, NULL);
    GRANT ALL ON fuzz TO fuzzer;
    GRANT ALL ON SCHEMA public TO fuzzer"#;

/// SQL address of the node, which runs until the process exits.
static NODE: LazyLock<SocketAddr> = LazyLock::new(|| {
    cairn_sql_types::memory::set_budget(512 << 20);
    let parent = option_env!("CARGO_TARGET_TMPDIR").map_or_else(std::env::temp_dir, Into::into);
    let config = NodeConfig {
        store: tempfile::tempdir_in(parent).expect("a temporary directory").keep(),
        sql_addr: "127.0.0.1:0".into(),
        rpc_addr: "127.0.0.1:0".into(),
        http_addr: None,
        ..NodeConfig::default()
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let node = runtime.block_on(Node::start(&config)).expect("the node starts");
    let address = node.sql_addr();
    std::mem::forget((node, runtime));
    run_as(address, "postgres", &query(SETUP));
    address
});

/// Encodes a frontend message.
pub fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[kind][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

/// Encodes a Query message.
pub fn query(sql: &str) -> Vec<u8> {
    message(b'Q', &[sql.as_bytes(), b"\0"].concat())
}

/// Encodes a StartupMessage, which has no type byte.
pub fn startup(role: &str) -> Vec<u8> {
    message(0, format!("\0\x03\0\0user\0{role}\0database\0postgres\0\0").as_bytes()).split_off(1)
}

/// Errors in user input that PostgreSQL, and therefore Cairn, reports with SQLSTATE XX000.
const POSTGRESQL_XX000: [&str; 2] = ["no possible grantors", "is not marked NOT NULL"];

/// Sends complete messages in a new session, inside a transaction that is left uncommitted.
/// Panics if the node reports an internal error or corruption (SQLSTATE class XX).
pub fn run(messages: &[u8]) {
    run_as(*NODE, ROLE, &[&query("BEGIN"), messages].concat());
}

fn run_as(address: SocketAddr, role: &str, messages: &[u8]) {
    let mut stream = TcpStream::connect(address).expect("the node listens");
    // Terminate would cancel the running statement. An unexpected PasswordMessage closes the
    // connection only after everything before it has run. The second one is for a session in COPY.
    let end = message(b'p', b"\0").repeat(2);
    // The node may close the connection before it has read everything.
    let _ = stream.write_all(&[&startup(role), messages, &end].concat());
    let response = read_to_end(stream);
    let mut rest = &response[..];
    let mut logged_in = false;
    while let Some((&[kind, ref length @ ..], after)) = rest.split_first_chunk::<5>()
        && let Some((body, after)) = after.split_at_checked(u32::from_be_bytes(*length) as usize - 4)
    {
        let is_internal = kind == b'E' && body.split(|&byte| byte == 0).any(|f| f.starts_with(b"CXX"));
        let text = body.escape_ascii().to_string();
        assert!(!is_internal || POSTGRESQL_XX000.iter().any(|known| text.contains(known)), "{text}");
        logged_in |= kind == b'Z';
        rest = after;
    }
    assert!(logged_in, "login failed: {}", response.escape_ascii());
}

/// Sends bytes on a new connection and waits until the node has closed it.
pub fn send_raw(bytes: &[u8]) {
    let mut stream = TcpStream::connect(*NODE).expect("the node listens");
    let _ = stream.write_all(bytes).and_then(|()| stream.shutdown(Shutdown::Write));
    read_to_end(stream);
}

fn read_to_end(mut stream: TcpStream) -> Vec<u8> {
    stream.set_read_timeout(Some(HANG_TIMEOUT)).expect("the timeout is not zero");
    let mut response = Vec::new();
    if let Err(error) = stream.read_to_end(&mut response) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "the node does not respond");
    }
    response
}
