//! Runs a node in a child process. The including test crate must define `cairn()`, which returns
//! the path of the binary.

#[path = "port.rs"]
mod port;
#[path = "settings.rs"]
pub mod settings;

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

pub use self::port::free_port;

/// A node in a child process, which is killed on drop.
pub struct Node {
    child: Child,
    /// Collects the log.
    log: Option<JoinHandle<String>>,
    pub port: u16,
    /// The output that the node printed at startup.
    pub announcement: String,
}

impl Node {
    /// Starts a node on `store` with additional flags, and waits until it serves.
    pub fn start(store: &Path, flags: &[&str]) -> Node {
        Node::start_with(Command::new(super::cairn()), store, flags)
    }

    /// Starts a node through `command`, which must execute the binary with the arguments added
    /// here.
    pub fn start_with(mut command: Command, store: &Path, flags: &[&str]) -> Node {
        let own_address = format!("127.0.0.1:{}", free_port());
        let given = flags.iter().position(|flag| *flag == "--sql-addr").map(|at| flags[at + 1]);
        let port = given.unwrap_or(&own_address).rsplit_once(':').unwrap().1.parse().unwrap();
        command.arg("start").arg("--store").arg(store);
        if given.is_none() {
            command.args(["--sql-addr", &own_address]);
        }
        if !flags.contains(&"--http-addr") {
            command.args(["--http-addr", "none"]);
        }
        if !flags.contains(&"--rpc-addr") {
            command.args(["--rpc-addr", "127.0.0.1:0"]);
        }
        if !flags.contains(&"--bootstrap-setting") {
            command.args(settings::TEST_SETTINGS.iter().flat_map(|setting| ["--bootstrap-setting", setting]));
        }
        command.args(flags).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        #[expect(clippy::zombie_processes, reason = "a Node waits when it is stopped or dropped")]
        let mut child = command.spawn().unwrap();
        let mut stderr = child.stderr.take().unwrap();
        let log = std::thread::spawn(move || {
            let mut log = String::new();
            let _ = stderr.read_to_string(&mut log);
            log
        });
        let mut lines = BufReader::new(child.stdout.take().unwrap());
        let mut announcement = String::new();
        loop {
            let before = announcement.len();
            lines.read_line(&mut announcement).unwrap();
            if announcement.len() == before {
                panic!("the node did not start: {}", log.join().unwrap());
            }
            if announcement[before..].contains("connect ") {
                return Node { child, log: Some(log), port, announcement };
            }
        }
    }

    /// Returns the peak resident memory of the process in KiB.
    pub fn memory_peak_kb(&self) -> u64 {
        self.memory_kb("VmHWM:")
    }

    /// Returns the field of `/proc/PID/status` that starts with `label`, in KiB.
    pub fn memory_kb(&self, label: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let value = status.lines().find_map(|line| line.strip_prefix(label)).expect("a Linux process");
        value.trim().trim_end_matches(" kB").parse().unwrap()
    }

    /// Sends SIGTERM and checks that the node exits cleanly.
    pub fn stop(mut self) {
        let id = self.child.id().to_string();
        assert!(Command::new("kill").args(["-TERM", &id]).status().unwrap().success());
        let start = Instant::now();
        let status = loop {
            match self.child.try_wait().unwrap() {
                Some(status) => break status,
                None if start.elapsed() > Duration::from_secs(20) => panic!("node did not exit"),
                None => std::thread::sleep(Duration::from_millis(5)),
            }
        };
        let log = self.log.take().unwrap().join().unwrap();
        assert!(status.success(), "{log}");
    }

    /// Kills the node with SIGKILL.
    pub fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs a program that must succeed; returns its standard output.
pub fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?}\n{stdout}{stderr}");
    stdout.into_owned()
}

/// Runs commands with psql and returns the output. Panics if one fails.
pub fn psql(node: &Node, commands: &[&str]) -> String {
    let mut psql = Command::new("psql");
    psql.args([
        "-X",
        "-v",
        "ON_ERROR_STOP=1",
        "-h",
        "127.0.0.1",
        "-U",
        "postgres",
        "-p",
        &node.port.to_string(),
    ]);
    for command in commands {
        psql.args(["-c", command]);
    }
    output_of(&mut psql)
}
