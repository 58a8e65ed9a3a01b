//! Starts a temporary PostgreSQL server as the reference for golden tests. Only the release that
//! `.ci/postgresql` pins is used, because minor releases differ in their responses.

use std::io::{Read, Seek};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::process::free_port;

/// A server in a temporary directory. It is stopped and removed on drop.
pub struct PostgreSql {
    child: Child,
    bin: PathBuf,
    directory: PathBuf,
    port: u16,
}

impl PostgreSql {
    /// Starts a server. Panics if PostgreSQL is not installed.
    pub fn start() -> PostgreSql {
        PostgreSql::start_with(&[])
    }

    /// Like [`PostgreSql::start`], with more arguments for the server.
    pub fn start_with(args: &[&str]) -> PostgreSql {
        let found = Command::new("../.ci/postgresql").output().unwrap();
        assert!(found.status.success(), "{}", String::from_utf8_lossy(&found.stderr));
        PostgreSql::start_from(Path::new(String::from_utf8_lossy(&found.stdout).trim_end()), args)
    }

    /// Starts a server with the programs in `bin`.
    pub fn start_from(bin: &Path, args: &[&str]) -> PostgreSql {
        let directory = output(non_root_command("mktemp").args(["-d", "/tmp/cairn-postgresql-XXXXXX"]));
        let directory = PathBuf::from(directory.trim());
        let data = directory.join("data");
        output(non_root_command(bin.join("initdb")).arg("-D").arg(&data).args([
            "-A",
            "trust",
            "-U",
            "postgres",
            "-E",
            "UTF8",
            "--locale=C",
            "--lc-ctype=C.UTF-8",
            "--no-sync",
        ]));
        let port = free_port();
        let mut log = tempfile::tempfile().unwrap();
        let mut child = non_root_command(bin.join("postgres"))
            .arg("-D")
            .arg(&data)
            .args(["-p", &port.to_string(), "-h", "127.0.0.1", "-k"])
            .arg(&directory)
            // Autovacuum would take locks and change plans at unpredictable times.
            .args(["-c", "fsync=off", "-c", "autovacuum=off", "-c", "wal_level=logical"])
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.try_clone().unwrap())
            .spawn()
            .unwrap();
        let start = Instant::now();
        let mut log_text = String::new();
        while !log_text.contains("ready to accept connections") {
            log.rewind().unwrap();
            log_text.clear();
            log.read_to_string(&mut log_text).unwrap();
            let ended = child.try_wait().unwrap();
            assert!(
                ended.is_none() && start.elapsed() < Duration::from_secs(60),
                "PostgreSQL did not start: {log_text}"
            );
            std::thread::sleep(Duration::from_millis(10));
        }
        PostgreSql { child, bin: bin.to_owned(), directory, port }
    }

    /// Returns a command that runs a client program of this release, such as `pg_dump`.
    pub fn client(&self, program: &str) -> Command {
        Command::new(self.bin.join(program))
    }

    pub fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.port).into()
    }
}

impl Drop for PostgreSql {
    fn drop(&mut self) {
        // Use the postmaster's own pid, because the child process may be `runuser`.
        if let Ok(file) = std::fs::read_to_string(self.directory.join("data/postmaster.pid"))
            && let Some(id) = file.lines().next()
        {
            // Immediate shutdown, because the data is discarded.
            let _ = Command::new("kill").args(["-QUIT", id]).status();
        }
        let _ = self.child.wait();
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

/// Builds a command that runs as the `postgres` user if the tests run as root, which PostgreSQL
/// refuses.
fn non_root_command(program: impl AsRef<Path>) -> Command {
    let mut command;
    if rustix::process::geteuid().is_root() {
        command = Command::new("runuser");
        command.args(["-u", "postgres", "--"]).arg(program.as_ref());
    } else {
        command = Command::new(program.as_ref());
    }
    command.current_dir("/");
    command
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command:?}: {text}{}", String::from_utf8_lossy(&output.stderr));
    text
}
