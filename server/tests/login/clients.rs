//! Tests that unmodified drivers and PgBouncer can authenticate.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::{LOCALHOST, SecureNode, log_in};

/// Returns the directory in which the drivers are installed.
fn drivers_dir() -> PathBuf {
    let output = Command::new("../.ci/clients").arg("suite").stderr(Stdio::inherit()).output().unwrap();
    assert!(output.status.success(), "the clients cannot be installed");
    PathBuf::from(String::from_utf8(output.stdout).unwrap().trim())
}

/// Runs a program that logs in as `ann` over TLS and prints the current user. Returns its stdout,
/// or its stderr if it fails.
fn run(program: &mut Command, secure: &SecureNode, password: &str) -> String {
    program.env("PORT", secure.node.port.to_string()).env("PASSWORD", password);
    let output = program.env("ROOT", secure.file("ca.crt")).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { text(&output.stdout) } else { text(&output.stderr) }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the drivers of .ci/clients"]
async fn drivers_log_in() {
    let dir = drivers_dir();
    let secure = SecureNode::start("127.0.0.1").await;
    for program in ["with_psycopg.py", "with_asyncpg.py", "with_pg.js"] {
        let command = || {
            let is_python = program.ends_with("py");
            let mut command =
                if is_python { Command::new(dir.join("py/bin/python")) } else { Command::new("node") };
            command
                .arg(Path::new("tests/login").join(program))
                .env("NODE_PATH", dir.join("node/node_modules"));
            command
        };
        assert_eq!(run(&mut command(), &secure, "secret"), "ann", "{program}");
        let refused = run(&mut command(), &secure, "wrong");
        assert!(refused.contains("password authentication failed for user \"ann\""), "{program}: {refused}");
    }
    secure.node.stop();
}

struct PgBouncer(Child);

impl Drop for PgBouncer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// PgBouncer reads password verifiers from the catalog with `auth_query`, and then logs in to the
/// node as the client's role.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PgBouncer"]
async fn pgbouncer_logs_in() {
    let secure = SecureNode::start("127.0.0.1").await;
    let admin = log_in(secure.node.port, "postgres", Some("admin")).await.unwrap();
    admin.batch_execute("CREATE ROLE pooler SUPERUSER LOGIN PASSWORD 'pooled'").await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let port = super::process::free_port();
    let users = dir.path().join("users.txt");
    std::fs::write(&users, "\"pooler\" \"pooled\"\n").unwrap();
    let settings = format!(
        "[databases]
postgres = host=127.0.0.1 port={}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = scram-sha-256
auth_file = {}
auth_user = pooler
auth_query = SELECT rolname, CASE WHEN rolvaliduntil < now() THEN NULL ELSE rolpassword END FROM pg_authid WHERE rolname = $1 AND rolcanlogin
server_tls_sslmode = verify-full
server_tls_ca_file = {}
",
        secure.node.port,
        users.display(),
        secure.file("ca.crt").display()
    );
    let file = dir.path().join("pgbouncer.ini");
    std::fs::write(&file, settings).unwrap();
    let mut command = Command::new("pgbouncer");
    // Debian installs it in a directory that only root has in its path.
    command.env("PATH", std::env::var("PATH").unwrap() + ":/usr/sbin");
    if rustix::process::geteuid().is_root() {
        // PgBouncer refuses to run as root, and the other user needs access to the private test
        // directories.
        let chown = Command::new("chown").arg("-R").arg("postgres").arg(dir.path()).status().unwrap();
        assert!(chown.success());
        let chmod = Command::new("chmod").arg("755").args([secure.root.path(), &secure.file("")]).status();
        assert!(chmod.unwrap().success());
        command.args(["-u", "postgres"]);
    }
    let log = std::fs::File::create(dir.path().join("log")).unwrap();
    let _pooler = PgBouncer(command.arg(&file).stdout(Stdio::null()).stderr(log).spawn().unwrap());
    let log = || std::fs::read_to_string(dir.path().join("log")).unwrap();
    let began = Instant::now();
    loop {
        let result = secure.psql(LOCALHOST, port, "ann", "sslmode=disable password=secret");
        if result.as_deref() == Ok("ann") {
            break;
        }
        assert!(began.elapsed() < Duration::from_secs(10), "{result:?}\n{}", log());
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(secure.psql(LOCALHOST, port, "ann", "sslmode=disable password=wrong").is_err());
    assert!(secure.psql(LOCALHOST, port, "nobody", "sslmode=disable password=secret").is_err());
    drop(admin);
}
