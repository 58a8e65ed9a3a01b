//! Who is let in: roles and their passwords, certificates, and what somebody in between can do.

mod clients;
mod interceptor;
mod limits;
#[path = "../node/process.rs"]
#[allow(dead_code, reason = "shared with tests that need more of it")]
mod process;

use std::net::{IpAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use interceptor::{Interceptor, Trick};
use process::Node;
use tokio_postgres::{Client, NoTls};

/// The binary.
fn cairn() -> &'static str {
    env!("CARGO_BIN_EXE_cairn")
}

/// How a login failed: SQLSTATE and message.
type Refusal = (String, String);

/// Logs in over a plain connection.
async fn log_in(port: u16, user: &str, password: Option<&str>) -> Result<Client, Refusal> {
    let mut config = tokio_postgres::Config::new();
    config.host("127.0.0.1").port(port).user(user).dbname("postgres");
    if let Some(password) = password {
        config.password(password);
    }
    match config.connect(NoTls).await {
        Ok((client, connection)) => {
            tokio::spawn(connection);
            Ok(client)
        }
        Err(error) => Err(match error.as_db_error() {
            Some(error) => (error.code().code().to_owned(), error.message().to_owned()),
            None => ("client".to_owned(), error.to_string()),
        }),
    }
}

fn state(refused: Result<Client, Refusal>) -> String {
    refused.map(|_| ()).expect_err("nobody should be let in").0
}

#[tokio::test]
async fn a_role_logs_in_with_its_password() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    // Nobody has a password yet: there is nothing to be secret about.
    let (state_, message) = log_in(node.port, "nobody", None).await.map(|_| ()).unwrap_err();
    assert_eq!((&*state_, &*message), ("28000", "role \"nobody\" does not exist"));
    let admin = log_in(node.port, "postgres", None).await.unwrap();
    let roles =
        "CREATE ROLE ann LOGIN PASSWORD 'I\u{ad}X'; CREATE ROLE open LOGIN; CREATE ROLE idle PASSWORD 'x';
        CREATE ROLE late LOGIN PASSWORD 'x' VALID UNTIL '2020-01-01';
        CREATE ROLE single LOGIN PASSWORD 'x' CONNECTION LIMIT 1";
    admin.batch_execute(roles).await.unwrap();
    // The password as another keyboard writes it (RFC 4013).
    let ann = log_in(node.port, "ann", Some("\u{2168}")).await.unwrap();
    let row = ann.query_one("SELECT current_user::text, session_user::text", &[]).await.unwrap();
    assert_eq!((row.get::<_, &str>(0), row.get::<_, &str>(1)), ("ann", "ann"));
    assert!(log_in(node.port, "open", None).await.is_ok());
    admin.batch_execute("REVOKE CONNECT ON DATABASE postgres FROM PUBLIC").await.unwrap();
    assert_eq!(state(log_in(node.port, "open", None).await), "42501");
    admin.batch_execute("GRANT CONNECT ON DATABASE postgres TO PUBLIC").await.unwrap();

    // Whether the role is unknown, its password wrong or past makes no difference.
    for (user, password) in [("ann", "ix"), ("nobody", "x"), ("late", "x")] {
        let began = Instant::now();
        let refused = log_in(node.port, user, Some(password)).await.map(|_| ()).unwrap_err();
        let expected = format!("password authentication failed for user \"{user}\"");
        assert_eq!(refused, ("28P01".to_owned(), expected));
        assert!(began.elapsed() > Duration::from_millis(450), "{user} fails at once");
    }
    assert_eq!(state(log_in(node.port, "idle", Some("x")).await), "28000");
    let _first = log_in(node.port, "single", Some("x")).await.unwrap();
    assert_eq!(state(log_in(node.port, "single", Some("x")).await), "53300");

    // From the moment on at which it is said, and after a crash.
    admin.batch_execute("ALTER ROLE postgres PASSWORD 'new'").await.unwrap();
    assert_eq!(state(log_in(node.port, "postgres", None).await), "client");
    node.kill();
    let node = Node::start(root.path(), &[]);
    assert_eq!(state(log_in(node.port, "postgres", Some("old")).await), "28P01");
    let admin = log_in(node.port, "postgres", Some("new")).await.unwrap();
    admin.batch_execute("DROP ROLE ann").await.unwrap();
    assert_eq!(state(log_in(node.port, "ann", Some("\u{2168}")).await), "28P01");
    node.stop();
}

/// Certificates, and a node that has them, with the role `ann` and her password.
struct Guarded {
    root: tempfile::TempDir,
    node: Node,
}

impl Guarded {
    async fn start(sql_host: &str) -> Guarded {
        let root = tempfile::tempdir().unwrap();
        let certs = root.path().join("certs");
        for args in [&["create-ca"][..], &["create-node", "127.0.0.1"], &["create-client", "ann"]] {
            cert(&certs, args);
        }
        let address = format!("{sql_host}:{}", process::free_port());
        let flags = ["--certs-dir", certs.to_str().unwrap(), "--sql-addr", &address];
        let node = Node::start(&root.path().join("store"), &flags);
        // The first login uses the commands that the node prints.
        let printed =
            |label: &str| node.announcement.lines().find_map(|line| line.strip_prefix(label)).unwrap();
        let script = format!(
            "'{}' {} && {} -Xwc \"ALTER ROLE postgres PASSWORD 'admin'\"",
            cairn(),
            printed("  login    cairn "),
            printed("  connect  ")
        );
        process::output_of(Command::new("sh").args(["-c", &script]));
        let admin = log_in(node.port, "postgres", Some("admin")).await.unwrap();
        admin.batch_execute("CREATE ROLE ann LOGIN PASSWORD 'secret'; CREATE ROLE open LOGIN").await.unwrap();
        Guarded { root, node }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.root.path().join("certs").join(name)
    }

    /// Connects as `user` with what `how` adds; the answer to `SELECT current_user`, or why there is none.
    fn psql(&self, host: IpAddr, port: u16, user: &str, how: &str) -> Result<String, String> {
        let root = self.file("ca.crt");
        let target = format!(
            "host={host} port={port} user={user} dbname=postgres sslrootcert={} {how}",
            root.display()
        );
        let output = Command::new("psql")
            .args(["-X", "-w", "-At", "-d", &target, "-c", "SELECT current_user"])
            .output();
        let output = output.unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap().trim().to_owned();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }
}

fn cert(folder: &Path, args: &[&str]) {
    let output =
        Command::new(cairn()).arg("cert").args(args).arg("--certs-dir").arg(folder).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// Full protection, without a certificate of the client's.
const FULL: &str = "sslmode=verify-full channel_binding=require";

#[tokio::test]
async fn a_certificate_speaks_for_its_role_only() {
    let guarded = Guarded::start("127.0.0.1").await;
    let psql = |user: &str, how: &str| guarded.psql(HERE, guarded.node.port, user, how);
    assert_eq!(psql("ann", &format!("{FULL} password=secret")).as_deref(), Ok("ann"));
    let older = format!("{FULL} ssl_max_protocol_version=TLSv1.2 password=secret");
    assert_eq!(psql("ann", &older).as_deref(), Ok("ann"));
    assert!(psql("ann", FULL).unwrap_err().contains("no password supplied"));
    let with = |name: &str, folder: &Path| {
        let (certificate, key) = (folder.join(format!("{name}.crt")), folder.join(format!("{name}.key")));
        format!("sslmode=verify-full sslcert={} sslkey={}", certificate.display(), key.display())
    };
    let certs = guarded.root.path().join("certs");
    assert_eq!(psql("ann", &with("client.ann", &certs)).as_deref(), Ok("ann"));
    log_in(guarded.node.port, "postgres", Some("admin"))
        .await
        .unwrap()
        .batch_execute("ALTER ROLE open PASSWORD 'x'")
        .await
        .unwrap();
    assert!(psql("open", &with("client.ann", &certs)).unwrap_err().contains("no password supplied"));
    // That of a node names no role, and that of another authority nobody.
    assert!(psql("node", &with("node", &certs)).unwrap_err().contains("no password supplied"));
    let foreign = guarded.root.path().join("foreign");
    cert(&foreign, &["create-ca"]);
    cert(&foreign, &["create-client", "ann"]);
    let refused = psql("ann", &format!("{} password=secret", with("client.ann", &foreign))).unwrap_err();
    assert!(refused.contains("SSL"), "{refused}");
    // Nor is the node believed by who trusts another authority.
    let other =
        format!("sslmode=verify-full sslrootcert={} password=secret", foreign.join("ca.crt").display());
    assert!(psql("ann", &other).unwrap_err().contains("certificate verify failed"));
    guarded.node.stop();
}

#[tokio::test]
async fn loopback_clients_authenticate_if_the_node_has_certificates() {
    let guarded = Guarded::start("127.0.0.1").await;
    for mode in ["sslmode=disable", "sslmode=verify-full"] {
        let psql =
            |user, password| guarded.psql(HERE, guarded.node.port, user, &format!("{mode} {password}"));
        assert!(psql("open", "").unwrap_err().contains("no password supplied"));
        assert!(psql("open", "password=x").unwrap_err().contains("authentication failed"));
        assert_eq!(psql("ann", "password=secret").as_deref(), Ok("ann"));
    }
    guarded.node.stop();
}

/// Certificates are replaced under a running node, which shows the new ones once it was told, and keeps what it has where they
/// cannot be used.
#[tokio::test]
async fn certificates_are_read_again() {
    let guarded = Guarded::start("127.0.0.1").await;
    let psql = || guarded.psql(HERE, guarded.node.port, "ann", &format!("{FULL} password=secret"));
    let admin = log_in(guarded.node.port, "postgres", Some("admin")).await.unwrap();
    assert_eq!(psql().as_deref(), Ok("ann"));
    for name in ["ca.crt", "ca.key", "node.crt", "node.key"] {
        std::fs::remove_file(guarded.file(name)).unwrap();
    }
    let certs = guarded.root.path().join("certs");
    cert(&certs, &["create-ca"]);
    cert(&certs, &["create-node", "127.0.0.1"]);
    assert!(psql().unwrap_err().contains("certificate verify failed"));
    admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    assert_eq!(psql().as_deref(), Ok("ann"));
    std::fs::write(guarded.file("node.crt"), "nonsense").unwrap();
    admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    assert_eq!(psql().as_deref(), Ok("ann"));
    guarded.node.stop();
}

/// The address at which other machines would reach this one, if there is any.
fn outside() -> Option<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    // Nothing is sent.
    socket.connect("192.0.2.1:9").ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|address| !address.is_loopback() && !address.is_unspecified())
}

#[tokio::test]
async fn from_outside_encryption_and_a_password_are_required() {
    let Some(outside) = outside() else {
        eprintln!("SKIPPED: this machine has no address but that of the loopback");
        return;
    };
    let guarded = Guarded::start("0.0.0.0").await;
    let psql = |user: &str, how: &str| guarded.psql(outside, guarded.node.port, user, how);
    let refused = psql("ann", "sslmode=disable password=secret").unwrap_err();
    assert!(refused.contains(&format!("a connection from {outside} must be encrypted")), "{refused}");
    let encrypted = "sslmode=verify-ca channel_binding=require";
    assert_eq!(psql("ann", &format!("{encrypted} password=secret")).as_deref(), Ok("ann"));
    assert!(
        psql("ann", &format!("{encrypted} password=wrong")).unwrap_err().contains("authentication failed")
    );
    // A role without a password needs a client certificate.
    assert!(psql("open", &format!("{encrypted} password=x")).unwrap_err().contains("authentication failed"));
    assert!(
        psql("postgres", &format!("{encrypted} password=x")).unwrap_err().contains("authentication failed")
    );
    guarded.node.stop();
}

/// Somebody has a certificate that the client takes for that of the node, and passes everything on.
#[tokio::test(flavor = "multi_thread")]
async fn nobody_can_sit_in_between() {
    let guarded = Guarded::start("127.0.0.1").await;
    let own = guarded.root.path().join("own");
    std::fs::create_dir(&own).unwrap();
    for name in ["ca.crt", "ca.key"] {
        std::fs::copy(guarded.file(name), own.join(name)).unwrap();
    }
    cert(&own, &["create-node", "127.0.0.1"]);
    for (trick, how, expected) in [
        (Trick::Listen, "channel_binding=prefer", "SCRAM channel binding check failed"),
        (Trick::HideChannelBinding, "channel_binding=prefer", "SCRAM channel binding negotiation error"),
        (Trick::HideChannelBinding, "channel_binding=require", "channel binding is required"),
        // Who asks for it is not protected.
        (Trick::Listen, "channel_binding=disable", ""),
    ] {
        let interceptor = Interceptor::start(&own, guarded.node.port, trick).await;
        let how = format!("sslmode=verify-full {how} password=secret");
        let answer = tokio::task::block_in_place(|| guarded.psql(HERE, interceptor.port, "ann", &how));
        match answer {
            Ok(user) => assert_eq!((user.as_str(), expected), ("ann", "")),
            Err(error) => assert!(!expected.is_empty() && error.contains(expected), "{how}: {error}"),
        }
    }
    guarded.node.stop();
}
