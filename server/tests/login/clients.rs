//! Drivers and a pooler log in as they come.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::{Guarded, HERE, log_in};

/// Where the drivers are installed.
fn drivers() -> PathBuf {
    let output = Command::new("../.ci/clients").arg("suite").stderr(Stdio::inherit()).output().unwrap();
    assert!(output.status.success(), "the clients cannot be installed");
    PathBuf::from(String::from_utf8(output.stdout).unwrap().trim())
}

/// Runs a program that logs in as `ann` over TLS and prints who it is.
fn run(program: &mut Command, guarded: &Guarded, password: &str) -> String {
    program.env("PORT", guarded.node.port.to_string()).env("PASSWORD", password);
    let output = program.env("ROOT", guarded.file("ca.crt")).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { text(&output.stdout) } else { text(&output.stderr) }
}

#[tokio::test(flavor = "multi_thread")]
async fn drivers_log_in() {
    let folder = drivers();
    let guarded = Guarded::start("127.0.0.1").await;
    for program in ["with_psycopg.py", "with_asyncpg.py", "with_pg.js"] {
        let command = || {
            let is_python = program.ends_with("py");
            let mut command =
                if is_python { Command::new(folder.join("py/bin/python")) } else { Command::new("node") };
            command
                .arg(Path::new("tests/login").join(program))
                .env("NODE_PATH", folder.join("node/node_modules"));
            command
        };
        assert_eq!(run(&mut command(), &guarded, "secret"), "ann", "{program}");
        let refused = run(&mut command(), &guarded, "wrong");
        assert!(refused.contains("password authentication failed for user \"ann\""), "{program}: {refused}");
    }
    guarded.node.stop();
}

struct PgBouncer(Child);

impl Drop for PgBouncer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// It reads the passwords of others from the catalog, and logs in to the node as who has logged in to it.
#[tokio::test(flavor = "multi_thread")]
async fn pgbouncer_logs_in() {
    let guarded = Guarded::start("127.0.0.1").await;
    let admin = log_in(guarded.node.port, "postgres", Some("admin")).await.unwrap();
    admin.batch_execute("CREATE ROLE pooler SUPERUSER LOGIN PASSWORD 'pooled'").await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let port = super::process::free_port();
    let users = folder.path().join("users.txt");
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
        guarded.node.port,
        users.display(),
        guarded.file("ca.crt").display()
    );
    let file = folder.path().join("pgbouncer.ini");
    std::fs::write(&file, settings).unwrap();
    let mut command = Command::new("pgbouncer");
    if rustix::process::geteuid().is_root() {
        // As root it does not run; and it is to read what a test's directory hides.
        let owned = Command::new("chown").arg("-R").arg("postgres").arg(folder.path()).status().unwrap();
        assert!(owned.success());
        let shown = Command::new("chmod").arg("755").args([guarded.root.path(), &guarded.file("")]).status();
        assert!(shown.unwrap().success());
        command.args(["-u", "postgres"]);
    }
    let log = std::fs::File::create(folder.path().join("log")).unwrap();
    let _pooler = PgBouncer(command.arg(&file).stdout(Stdio::null()).stderr(log).spawn().unwrap());
    let log = || std::fs::read_to_string(folder.path().join("log")).unwrap();
    let began = Instant::now();
    loop {
        let answer = guarded.psql(HERE, port, "ann", "sslmode=disable password=secret");
        if answer.as_deref() == Ok("ann") {
            break;
        }
        assert!(began.elapsed() < Duration::from_secs(10), "{answer:?}\n{}", log());
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(guarded.psql(HERE, port, "ann", "sslmode=disable password=wrong").is_err());
    assert!(guarded.psql(HERE, port, "nobody", "sslmode=disable password=secret").is_err());
    drop(admin);
}
