//! Tests of the wire-protocol connection loop over real sockets, with mock sessions in place of the
//! SQL layer. The golden scripts in `scripts/wire` record the messages.

mod client;
mod fields;
mod mock_session;
mod notices;

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_server::connection::MessageBudget;
use cairn_server::connection::handshake::Handshake;
use cairn_server::connection::listener::Listener;
use cairn_server::connection::registry::SessionRegistry;
use cairn_server::env::SystemRng;
use client::{Client, message, packet, startup};
use mock_session::{MockConnector, MockCounters};
use proptest::prelude::*;
use tokio::sync::oneshot;

/// A listener with mock sessions, on its own runtime.
struct Server {
    runtime: tokio::runtime::Runtime,
    address: SocketAddr,
    counters: Arc<MockCounters>,
    registry: Arc<SessionRegistry>,
    stop: Option<oneshot::Sender<Duration>>,
    serving: Option<tokio::task::JoinHandle<()>>,
}

impl Server {
    fn start(limit: usize) -> Server {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let connector = MockConnector::default();
        let counters = Arc::clone(&connector.0);
        let registry = SessionRegistry::new(limit, Arc::new(SystemRng));
        let listener = Listener::new(
            connector,
            Arc::clone(&registry),
            MessageBudget::new(256 << 20),
            Handshake::default(),
        );
        let (stop, stopped) = oneshot::channel();
        let socket = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = socket.local_addr().unwrap();
        let serving = runtime.spawn(listener.serve(socket, stopped));
        Server { runtime, address, counters, registry, stop: Some(stop), serving: Some(serving) }
    }

    fn stop(&mut self, drain: Duration) {
        self.stop.take().expect("stopped once").send(drain).expect("the listener listens");
    }

    fn wait_for_exit(&mut self) {
        let serving = self.serving.take().expect("awaited once");
        self.runtime.block_on(serving).unwrap();
    }

    fn wait_until(&self, description: &str, condition: impl Fn(&MockCounters) -> bool) {
        let start = Instant::now();
        while !condition(&self.counters) {
            assert!(start.elapsed() < Duration::from_secs(10), "timed out waiting until {description}");
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

/// Runs the commands of a golden script. Most send a message, and `read` prints the responses.
struct ScriptRunner {
    server: Server,
    client: Option<Client>,
}

impl ScriptRunner {
    fn client(&mut self) -> Result<&mut Client, Box<dyn Error>> {
        self.client.as_mut().ok_or_else(|| "connect first".into())
    }
}

/// Encodes a null-terminated protocol string.
fn cstring(text: &str) -> Vec<u8> {
    [text.as_bytes(), b"\0"].concat()
}

impl goldenscript::Runner for ScriptRunner {
    type Command = goldenscript::Command;

    fn run(
        &mut self,
        command: &goldenscript::Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let mut next = || args.next_pos().unwrap_or_default().to_owned();
        let bytes = match command.name.as_str() {
            // The arguments are startup parameters, except that `version=` sets the protocol
            // version.
            "connect" => {
                let mut version = 196_608;
                let mut parameters = Vec::new();
                while let Some((name, value)) = args.next_key() {
                    match name {
                        "version" => {
                            let (major, minor) = value.split_once('.').ok_or("major.minor")?;
                            version = major.parse::<u32>()? << 16 | minor.parse::<u32>()?;
                        }
                        _ => parameters.push((name, value)),
                    }
                }
                self.client = Some(Client::dial(self.server.address));
                startup(version, &parameters)
            }
            // Sends SSLRequest and GSSENCRequest, each of which gets a one-byte response.
            "encrypt" => {
                let mut client = Client::dial(self.server.address);
                let mut responses = String::new();
                for code in [80_877_103u32, 80_877_104] {
                    client.send(&packet(&code.to_be_bytes()));
                    let mut response = [0];
                    std::io::Read::read_exact(&mut client.stream, &mut response)?;
                    responses.push(response[0] as char);
                }
                client.send(&startup(196_608, &[("user", "postgres")]));
                let greeting = client.read_until_ready();
                self.client = Some(client);
                return Ok(format!("{responses}\n{greeting}"));
            }
            "query" => message('Q', &cstring(&next())),
            "parse" => message('P', &[cstring(""), cstring(&next()), vec![0, 0]].concat()),
            "bind" => {
                let parameter = next();
                let parameters = match parameter.as_str() {
                    "" => vec![0, 0],
                    value => [&[0, 1], &(value.len() as u32).to_be_bytes()[..], value.as_bytes()].concat(),
                };
                message('B', &[cstring(""), cstring(""), vec![0, 0], parameters, vec![0, 0]].concat())
            }
            "describe" => message('D', &[next().as_bytes(), &cstring("")].concat()),
            "execute" => {
                let max_rows: u32 = next().parse().unwrap_or(0);
                message('E', &[&cstring("")[..], &max_rows.to_be_bytes()].concat())
            }
            "close" => message('C', &[next().as_bytes(), &cstring("")].concat()),
            "sync" => message('S', b""),
            "flush" => message('H', b""),
            "copydata" => message('d', next().as_bytes()),
            "copydone" => message('c', b""),
            "copyfail" => message('f', &cstring(&next())),
            "terminate" => message('X', b""),
            // Sends a message of any type with a literal body.
            "raw" => {
                let kind = next();
                message(kind.chars().next().ok_or("a type")?, next().as_bytes())
            }
            // Reads up to ReadyForQuery or, with an argument, up to a message of that type.
            "read" => {
                let last = next();
                let client = self.client()?;
                return Ok(match last.bytes().next() {
                    Some(last) => client.read_until(|kind| kind == last),
                    None => client.read_until_ready(),
                });
            }
            name => return Err(format!("unknown command {name}").into()),
        };
        self.client()?.send(&bytes);
        Ok(String::new())
    }
}

#[test]
fn scripts() {
    for entry in std::fs::read_dir("tests/scripts/wire").unwrap() {
        let mut script = ScriptRunner { server: Server::start(100), client: None };
        goldenscript::run(&mut script, entry.unwrap().path()).unwrap();
    }
}

#[test]
fn terminate_before_startup_closes_the_connection() {
    let server = Server::start(100);
    let mut client = Client::dial(server.address);
    client.send(&message('X', b""));
    assert_eq!(client.read(), None);
}

#[test]
fn a_cancel_request_needs_the_key() {
    let server = Server::start(100);
    for (version, key_bytes) in [(196_608, 4), (196_610, 32)] {
        let mut client = Client::dial(server.address);
        client.send(&startup(version, &[("user", "postgres")]));
        client.read_until_ready();
        assert_eq!(client.key.len(), 4 + key_bytes);
        let cancel = |key: &[u8]| {
            let mut canceler = Client::dial(server.address);
            canceler.send(&packet(&[&80_877_102u32.to_be_bytes(), key].concat()));
            // The server closes the connection once it has processed the request.
            assert_eq!(canceler.read(), None);
        };
        // A request that arrives before the statement starts is ignored.
        cancel(&client.key);
        client.send(&message('Q', b"wait\0"));
        server.wait_until("the statement runs", |counters| counters.waiting.load(Ordering::SeqCst) == 1);
        let mut wrong = client.key.clone();
        wrong[5] ^= 1;
        cancel(&wrong);
        std::thread::sleep(Duration::from_millis(100));
        assert_eq!(server.counters.waiting.load(Ordering::SeqCst), 1);
        cancel(&client.key);
        let response = client.read_until_ready();
        assert!(response.contains("C=\"57014\" M=\"canceling statement due to user request\""), "{response}");
        assert!(client.query("rows 1").contains("SELECT 1"));
    }
}

#[test]
fn copy_waits_for_data_until_canceled() {
    let server = Server::start(100);
    let mut client = Client::connect(server.address);
    assert!(client.query("copyin").starts_with("CopyInResponse"));
    Client::dial(server.address).send(&packet(&[&80_877_102u32.to_be_bytes(), &client.key[..]].concat()));
    let response = client.read_until_ready();
    assert!(response.contains("57014"), "{response}");
}

#[test]
fn timeout_errors_match_postgresql() {
    let server = Server::start(100);
    let mut client = Client::connect(server.address);
    client.query("statement_timeout 50");
    let response = client.query("wait");
    assert!(
        response.contains("C=\"57014\" M=\"canceling statement due to statement timeout\""),
        "{response}"
    );
    client.query("idle_timeout 50");
    let response = client.read_until_ready();
    assert!(response.contains("S=\"FATAL\" V=\"FATAL\" C=\"57P05\""), "{response}");
    assert!(response.ends_with("(closed)\n"));

    let mut client = Client::connect(server.address);
    client.query("begin");
    client.query("idle_timeout 50");
    let response = client.read_until_ready();
    assert!(response.contains("C=\"25P03\""), "{response}");
}

#[test]
fn a_panic_ends_its_connection_only() {
    let server = Server::start(100);
    let mut other = Client::connect(server.address);
    let mut client = Client::connect(server.address);
    let response = client.query("panic");
    assert!(response.starts_with("ErrorResponse S=\"FATAL\" V=\"FATAL\" C=\"XX000\""), "{response}");
    assert!(response.ends_with("(closed)\n"));
    assert!(other.query("rows 1").contains("SELECT 1"));
    server.wait_until("the connection slot is released", |_| server.registry.count() == 1);
}

/// The log waits for the post-commit work of a COMMIT, so that work must not wait for a Sync that
/// may never arrive.
#[test]
fn post_commit_work_does_not_wait_for_the_next_message() {
    let server = Server::start(100);
    let mut client = Client::connect(server.address);
    let parse = message('P', b"\0rows 1\0\0\0");
    let bind = message('B', &[0; 8]);
    let execute = message('E', &[0; 5]);
    client.send(&[parse, bind, execute].concat());
    server.wait_until("post-commit work has run", |counters| {
        counters.post_commit_calls.load(Ordering::SeqCst) == 3
    });
}

#[test]
fn client_disconnect_cancels_its_statement() {
    let server = Server::start(100);
    let waits = |count| move |counters: &MockCounters| counters.waiting.load(Ordering::SeqCst) == count;
    let mut client = Client::connect(server.address);
    client.send(&message('Q', b"wait\0"));
    server.wait_until("the statement waits", waits(1));
    drop(client);
    server.wait_until("the statement has ended", waits(0));
    // A pipelined Terminate has the same effect.
    let mut client = Client::connect(server.address);
    client.send(&[message('Q', b"wait\0"), message('X', b"")].concat());
    server.wait_until("both statements have ended", |counters| counters.canceled.load(Ordering::SeqCst) == 2);
    server.wait_until("both sessions are closed", |counters| counters.closed.load(Ordering::SeqCst) == 2);
}

#[test]
fn connection_over_the_limit_gets_an_error() {
    let server = Server::start(1);
    let mut first = Client::connect(server.address);
    let mut second = Client::dial(server.address);
    second.send(&startup(196_608, &[("user", "postgres")]));
    let response = second.read_until_ready();
    assert_eq!(
        response,
        "ErrorResponse S=\"FATAL\" V=\"FATAL\" C=\"53300\" M=\"sorry, too many clients already\"\n(closed)\n"
    );
    first.send(&message('X', b""));
    server.wait_until("the connection slot is released", |_| server.registry.count() == 0);
    Client::connect(server.address);
}

#[test]
fn draining_ends_idle_sessions_at_once_and_lets_transactions_finish() {
    let mut server = Server::start(100);
    let mut idle = Client::connect(server.address);
    let mut finishing = Client::connect(server.address);
    finishing.query("begin");
    // The drain period is far longer than the clients' read timeout.
    server.stop(Duration::from_secs(3600));
    assert!(idle.read_until_ready().contains("C=\"57P01\""));
    assert!(finishing.query("rows 1").contains("ReadyForQuery T"));
    assert!(finishing.query("commit").ends_with("ReadyForQuery I\n"));
    assert!(finishing.read_until_ready().contains("C=\"57P01\""));
    server.wait_for_exit();
    assert_eq!(server.counters.closed.load(Ordering::SeqCst), 2);
}

#[test]
fn draining_lets_a_pool_reset_its_connection_but_ends_a_busy_one() {
    let mut server = Server::start(100);
    let [mut idle, mut pooled, mut busy] = [(); 3].map(|()| Client::connect(server.address));
    pooled.query("reset");
    pooled.query("begin");
    busy.query("begin");
    server.stop(Duration::from_secs(3600));
    assert!(idle.read_until_ready().contains("C=\"57P01\""));

    // The second transaction outlasts the wait that began after the first.
    pooled.query("commit");
    pooled.query("begin");
    let start = Instant::now();
    while !busy.query("commit").contains("C=\"57P01\"") {
        assert!(start.elapsed() < Duration::from_secs(30), "the client holds up the drain");
    }

    pooled.query("commit");
    pooled.send(&[message('Q', b"reset\0"), message('Q', b"rows 1\0")].concat());
    assert!(pooled.read_until_ready().ends_with("ReadyForQuery I\n"));
    assert!(pooled.read_until_ready().contains("C=\"57P01\""));
    server.wait_for_exit();
}

#[test]
fn draining_terminates_transactions_at_the_deadline() {
    let mut server = Server::start(100);
    let mut waiting = Client::connect(server.address);
    waiting.query("begin");
    waiting.send(&message('Q', b"wait\0"));
    server.wait_until("the statement waits", |counters| counters.waiting.load(Ordering::SeqCst) == 1);
    let start = Instant::now();
    server.stop(Duration::from_secs(1));
    assert!(waiting.read_until_ready().contains("C=\"57P01\""));
    assert!(start.elapsed() >= Duration::from_secs(1));
    server.wait_for_exit();
    assert_eq!(server.counters.closed.load(Ordering::SeqCst), 1);
}

#[test]
fn slow_reader_does_not_delay_shutdown() {
    let mut server = Server::start(100);
    let mut client = Client::connect(server.address);
    client.send(&message('Q', b"rows 20000000\0"));
    std::thread::sleep(Duration::from_millis(300));
    server.stop(Duration::ZERO);
    server.wait_for_exit();
}

/// The connection gets two signals: the request to drain, and the forced stop at the deadline.
#[test]
fn session_closes_cleanly_if_client_reads_no_output() {
    let mut server = Server::start(100);
    let mut client = Client::connect(server.address);
    client.send(&message('Q', b"wide 33554432\0"));
    std::thread::sleep(Duration::from_millis(300));
    server.stop(Duration::from_millis(200));
    server.wait_for_exit();
    assert_eq!(server.counters.closed.load(Ordering::SeqCst), 1);
}

#[test]
#[ignore = "long"]
fn output_is_subject_to_backpressure() {
    let server = Server::start(100);
    let mut client = Client::connect(server.address);
    client.send(&message('Q', b"copyout 1000000\0"));
    std::thread::sleep(Duration::from_millis(200));
    let mut lines = 0;
    while let Some((kind, body)) = client.read() {
        match kind {
            b'd' => {
                assert_eq!(body, format!("{lines}\n").as_bytes());
                lines += 1;
            }
            b'Z' => break,
            _ => {}
        }
    }
    assert_eq!(lines, 1_000_000);
}

#[test]
fn large_messages_are_accepted_or_rejected_and_free_their_memory() {
    let server = Server::start(100);
    let mut client = Client::connect(server.address);
    let statement = [b"length ".to_vec(), vec![b'x'; 50 << 20], vec![0]].concat();
    client.send(&message('Q', &statement));
    assert_eq!(
        client.read_until_ready(),
        format!("CommandComplete LENGTH {}\nReadyForQuery I\n", statement.len() - 1)
    );
    client.send(&message('Q', &vec![b'x'; 140 << 20]));
    let response = client.read_until_ready();
    assert!(response.contains("C=\"54000\"") && response.ends_with("ReadyForQuery I\n"), "{response}");
    let value = vec![b'x'; 100 << 20];
    let bind =
        [b"\0\0\0\0\0\x01".to_vec(), (value.len() as u32).to_be_bytes().to_vec(), value, vec![0, 0]].concat();
    client
        .send(&[message('P', b"\0length\0\0\0"), message('B', &bind), message('E', b"\0\0\0\0\0")].concat());
    client.send(&message('S', b""));
    assert!(client.read_until_ready().contains(&format!("LENGTH {}", (100 << 20) + 7)));
}

#[test]
fn copy_accepts_data_split_at_any_byte() {
    let server = Server::start(100);
    let mut client = Client::connect(server.address);
    client.query("copyin");
    let chunk = message('d', &[b'x'; 1000]);
    let mut bytes = chunk.repeat(3000);
    bytes.extend(message('c', b""));
    for part in bytes.chunks(777_777) {
        client.send(part);
    }
    assert_eq!(client.read_until_ready(), "CommandComplete COPY 1\nReadyForQuery I\n");
    assert_eq!(server.counters.copied_bytes.load(Ordering::SeqCst), 3_000_000);
}

#[test]
fn garbage_ends_its_connection_only() {
    let server = Server::start(1000);
    let good = std::cell::RefCell::new(Client::connect(server.address));
    let run = |started: bool, bytes: Vec<u8>| {
        let mut bad = if started { Client::connect(server.address) } else { Client::dial(server.address) };
        let _ = std::io::Write::write_all(&mut bad.stream, &bytes);
        let _ = bad.stream.shutdown(std::net::Shutdown::Write);
        // The server must close the connection, whatever the input was.
        while let Some((kind, _)) = bad.read() {
            assert!(b"EZ123nstITDCGHcdSNRKvV".contains(&kind), "answered by {kind}");
        }
        assert!(good.borrow_mut().query("rows 1").contains("SELECT 1"));
    };
    proptest!(ProptestConfig::with_cases(300), |(
        started in any::<bool>(),
        kinds in proptest::collection::vec(proptest::sample::select(b"QPBDECSHdcfFXp?".to_vec()), 0..4),
        lengths in proptest::collection::vec(prop_oneof![Just(4i32), -5..50i32, any::<i32>()], 4),
        body in proptest::collection::vec(prop_oneof![Just(0u8), any::<u8>()], 0..40),
    )| {
        let mut bytes = Vec::new();
        for (kind, length) in kinds.iter().zip(&lengths) {
            bytes.push(*kind);
            bytes.extend(length.to_be_bytes());
            bytes.extend(&body[..body.len().min(length.clamp(&4, &1000).unsigned_abs() as usize - 4)]);
        }
        bytes.extend(&body);
        run(started, bytes);
    });
}
