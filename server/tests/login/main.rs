//! End-to-end tests of client authentication: role passwords, certificates, TLS, and resistance to
//! a man in the middle.

mod audit;
mod clients;
mod console;
mod idle_memory;
mod interceptor;
mod limits;
#[path = "../node/process.rs"]
#[allow(dead_code, reason = "shared with tests that need more of it")]
mod process;

use std::net::{IpAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use interceptor::{Attack, Interceptor};
use process::Node;
use tokio_postgres::{Client, NoTls};

/// Returns the path of the `cairn` binary.
fn cairn() -> &'static str {
    env!("CARGO_BIN_EXE_cairn")
}

/// The SQLSTATE and message of a failed login.
type LoginError = (String, String);

/// Logs in over an unencrypted connection.
async fn log_in(port: u16, user: &str, password: Option<&str>) -> Result<Client, LoginError> {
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

fn error_state(refused: Result<Client, LoginError>) -> String {
    refused.map(|_| ()).expect_err("login should fail").0
}

#[tokio::test]
async fn a_role_logs_in_with_its_password() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    // No role has a password yet, so the error may reveal that the role does not exist.
    let (state_, message) = log_in(node.port, "nobody", None).await.map(|_| ()).unwrap_err();
    assert_eq!((&*state_, &*message), ("28000", "role \"nobody\" does not exist"));
    let admin = log_in(node.port, "postgres", None).await.unwrap();
    let roles =
        "CREATE ROLE ann LOGIN PASSWORD 'I\u{ad}X'; CREATE ROLE open LOGIN; CREATE ROLE idle PASSWORD 'x';
        CREATE ROLE late LOGIN PASSWORD 'x' VALID UNTIL '2020-01-01';
        CREATE ROLE single LOGIN PASSWORD 'x' CONNECTION LIMIT 1";
    admin.batch_execute(roles).await.unwrap();
    // A different Unicode spelling of the same password under SASLprep (RFC 4013).
    let ann = log_in(node.port, "ann", Some("\u{2168}")).await.unwrap();
    let row = ann.query_one("SELECT current_user::text, session_user::text", &[]).await.unwrap();
    assert_eq!((row.get::<_, &str>(0), row.get::<_, &str>(1)), ("ann", "ann"));
    for (client, expected) in [(&ann, Some("scram-sha-256:ann")), (&admin, None)] {
        let row = client.query_one("SELECT SYSTEM_USER", &[]).await.unwrap();
        assert_eq!(row.get::<_, Option<&str>>(0), expected);
    }
    assert!(log_in(node.port, "open", None).await.is_ok());
    admin.batch_execute("REVOKE CONNECT ON DATABASE postgres FROM PUBLIC").await.unwrap();
    assert_eq!(error_state(log_in(node.port, "open", None).await), "42501");
    admin.batch_execute("GRANT CONNECT ON DATABASE postgres TO PUBLIC").await.unwrap();

    // An unknown role, a wrong password and an expired one are indistinguishable.
    for (user, password) in [("ann", "ix"), ("nobody", "x"), ("late", "x")] {
        let began = Instant::now();
        let refused = log_in(node.port, user, Some(password)).await.map(|_| ()).unwrap_err();
        let expected = format!("password authentication failed for user \"{user}\"");
        assert_eq!(refused, ("28P01".to_owned(), expected));
        assert!(began.elapsed() > Duration::from_millis(450), "{user} failed without a delay");
    }
    assert_eq!(error_state(log_in(node.port, "idle", Some("x")).await), "28000");
    let _first = log_in(node.port, "single", Some("x")).await.unwrap();
    assert_eq!(error_state(log_in(node.port, "single", Some("x")).await), "53300");

    // A password change takes effect immediately and survives a crash.
    admin.batch_execute("ALTER ROLE postgres PASSWORD 'new'").await.unwrap();
    assert_eq!(error_state(log_in(node.port, "postgres", None).await), "client");
    node.kill();
    let node = Node::start(root.path(), &[]);
    assert_eq!(error_state(log_in(node.port, "postgres", Some("old")).await), "28P01");
    let admin = log_in(node.port, "postgres", Some("new")).await.unwrap();
    admin.batch_execute("DROP ROLE ann").await.unwrap();
    assert_eq!(error_state(log_in(node.port, "ann", Some("\u{2168}")).await), "28P01");
    node.stop();
}

/// A node with certificates and the role `ann`, which has a password.
struct SecureNode {
    root: tempfile::TempDir,
    node: Node,
}

impl SecureNode {
    async fn start(sql_host: &str) -> SecureNode {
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
        SecureNode { root, node }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.root.path().join("certs").join(name)
    }

    /// Returns the connection parameters that present the client certificate of `user`.
    fn certificate_of(&self, user: &str) -> String {
        let stem = self.file(&format!("client.{user}"));
        format!("sslmode=verify-full sslcert={0}.crt sslkey={0}.key", stem.display())
    }

    /// Connects with psql as `user`, with the additional connection parameters `options`. Returns
    /// the result of `SELECT current_user` or the error.
    fn psql(&self, host: IpAddr, port: u16, user: &str, options: &str) -> Result<String, String> {
        let root = self.file("ca.crt");
        let target = format!(
            "host={host} port={port} user={user} dbname=postgres sslrootcert={} {options}",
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

fn cert(dir: &Path, args: &[&str]) {
    let output = Command::new(cairn()).arg("cert").args(args).arg("--certs-dir").arg(dir).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

const LOCALHOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// Full verification and channel binding, without a client certificate.
const VERIFY_FULL: &str = "sslmode=verify-full channel_binding=require";

#[tokio::test]
async fn client_certificate_authenticates_only_its_own_role() {
    let secure = SecureNode::start("127.0.0.1").await;
    let psql = |user: &str, options: &str| secure.psql(LOCALHOST, secure.node.port, user, options);
    assert_eq!(psql("ann", &format!("{VERIFY_FULL} password=secret")).as_deref(), Ok("ann"));
    let older = format!("{VERIFY_FULL} ssl_max_protocol_version=TLSv1.2 password=secret");
    assert_eq!(psql("ann", &older).as_deref(), Ok("ann"));
    assert!(psql("ann", VERIFY_FULL).unwrap_err().contains("no password supplied"));
    let with = |name: &str, dir: &Path| {
        let (certificate, key) = (dir.join(format!("{name}.crt")), dir.join(format!("{name}.key")));
        format!("sslmode=verify-full sslcert={} sslkey={}", certificate.display(), key.display())
    };
    let certs = secure.root.path().join("certs");
    assert_eq!(psql("ann", &with("client.ann", &certs)).as_deref(), Ok("ann"));
    log_in(secure.node.port, "postgres", Some("admin"))
        .await
        .unwrap()
        .batch_execute("ALTER ROLE open PASSWORD 'x'")
        .await
        .unwrap();
    assert!(psql("open", &with("client.ann", &certs)).unwrap_err().contains("no password supplied"));
    // A node certificate authenticates no role, and a certificate from another authority is
    // rejected.
    assert!(psql("node", &with("node", &certs)).unwrap_err().contains("no password supplied"));
    let foreign = secure.root.path().join("foreign");
    cert(&foreign, &["create-ca"]);
    cert(&foreign, &["create-client", "ann"]);
    let refused = psql("ann", &format!("{} password=secret", with("client.ann", &foreign))).unwrap_err();
    assert!(refused.contains("SSL"), "{refused}");
    // A client that trusts another authority rejects the node.
    let other =
        format!("sslmode=verify-full sslrootcert={} password=secret", foreign.join("ca.crt").display());
    assert!(psql("ann", &other).unwrap_err().contains("certificate verify failed"));
    secure.node.stop();
}

#[tokio::test]
async fn loopback_clients_authenticate_if_the_node_has_certificates() {
    let secure = SecureNode::start("127.0.0.1").await;
    for mode in ["sslmode=disable", "sslmode=verify-full"] {
        let psql =
            |user, password| secure.psql(LOCALHOST, secure.node.port, user, &format!("{mode} {password}"));
        assert!(psql("open", "").unwrap_err().contains("no password supplied"));
        assert!(psql("open", "password=x").unwrap_err().contains("authentication failed"));
        assert_eq!(psql("ann", "password=secret").as_deref(), Ok("ann"));
    }
    secure.node.stop();
}

/// A running node serves replaced certificates after `pg_reload_conf()`, and keeps the current ones
/// if the new files are invalid.
#[tokio::test]
async fn certificates_are_reloaded() {
    let secure = SecureNode::start("127.0.0.1").await;
    let psql = || secure.psql(LOCALHOST, secure.node.port, "ann", &format!("{VERIFY_FULL} password=secret"));
    let admin = log_in(secure.node.port, "postgres", Some("admin")).await.unwrap();
    assert_eq!(psql().as_deref(), Ok("ann"));
    for name in ["ca.crt", "ca.key", "node.crt", "node.key"] {
        std::fs::remove_file(secure.file(name)).unwrap();
    }
    let certs = secure.root.path().join("certs");
    cert(&certs, &["create-ca"]);
    cert(&certs, &["create-node", "127.0.0.1"]);
    assert!(psql().unwrap_err().contains("certificate verify failed"));
    admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    assert_eq!(psql().as_deref(), Ok("ann"));
    std::fs::write(secure.file("node.crt"), "nonsense").unwrap();
    admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    assert_eq!(psql().as_deref(), Ok("ann"));
    secure.node.stop();
}

#[tokio::test]
async fn a_revoked_client_certificate_is_refused() {
    let secure = SecureNode::start("127.0.0.1").await;
    let psql = |user: &str| secure.psql(LOCALHOST, secure.node.port, user, &secure.certificate_of(user));
    let admin = log_in(secure.node.port, "postgres", Some("admin")).await.unwrap();
    for user in ["ann", "postgres"] {
        assert_eq!(psql(user).as_deref(), Ok(user));
        cert(&secure.file(""), &["revoke", secure.file(&format!("client.{user}.crt")).to_str().unwrap()]);
        admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
        assert!(psql(user).unwrap_err().contains("has been revoked"));
    }
    assert!(psql("ann").unwrap_err().contains("has been revoked"), "the list keeps earlier entries");
    for name in ["client.ann.crt", "client.ann.key"] {
        std::fs::remove_file(secure.file(name)).unwrap();
    }
    cert(&secure.file(""), &["create-client", "ann"]);
    assert_eq!(psql("ann").as_deref(), Ok("ann"));
}

/// Returns this machine's non-loopback address, if it has one.
fn external_address() -> Option<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    // Connecting a UDP socket sends nothing.
    socket.connect("192.0.2.1:9").ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|address| !address.is_loopback() && !address.is_unspecified())
}

#[tokio::test]
async fn remote_clients_need_tls_and_a_password() {
    let Some(outside) = external_address() else {
        eprintln!("SKIPPED: this machine has only a loopback address");
        return;
    };
    let secure = SecureNode::start("0.0.0.0").await;
    let psql = |user: &str, options: &str| secure.psql(outside, secure.node.port, user, options);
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
    secure.node.stop();
}

/// The attacker has a certificate that the client accepts as the node's, and relays all traffic.
#[tokio::test(flavor = "multi_thread")]
async fn channel_binding_defeats_a_man_in_the_middle() {
    let secure = SecureNode::start("127.0.0.1").await;
    let attacker_dir = secure.root.path().join("own");
    std::fs::create_dir(&attacker_dir).unwrap();
    for name in ["ca.crt", "ca.key"] {
        std::fs::copy(secure.file(name), attacker_dir.join(name)).unwrap();
    }
    cert(&attacker_dir, &["create-node", "127.0.0.1"]);
    for (attack, options, expected) in [
        (Attack::Eavesdrop, "channel_binding=prefer", "SCRAM channel binding check failed"),
        (Attack::HideChannelBinding, "channel_binding=prefer", "SCRAM channel binding negotiation error"),
        (Attack::HideChannelBinding, "channel_binding=require", "channel binding is required"),
        // A client that disables channel binding is not protected.
        (Attack::Eavesdrop, "channel_binding=disable", ""),
    ] {
        let interceptor = Interceptor::start(&attacker_dir, secure.node.port, attack).await;
        let options = format!("sslmode=verify-full {options} password=secret");
        let result =
            tokio::task::block_in_place(|| secure.psql(LOCALHOST, interceptor.port, "ann", &options));
        match result {
            Ok(user) => assert_eq!((user.as_str(), expected), ("ann", "")),
            Err(error) => assert!(!expected.is_empty() && error.contains(expected), "{options}: {error}"),
        }
    }
    secure.node.stop();
}
