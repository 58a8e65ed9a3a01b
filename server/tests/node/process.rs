//! Runs a node in a child process. The including test crate must define `cairn()`, which returns
//! the path of the binary.

#[path = "settings.rs"]
pub mod settings;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cairn_server::cli::launcher::NodeProcess;
pub use cairn_server::cli::launcher::free_port;
use tempfile::NamedTempFile;

/// A serving node in a child process, which is killed on drop.
pub struct Node {
    process: NodeProcess,
    _log: NamedTempFile,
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
        let given = flags.iter().position(|flag| *flag == "--sql-addr").map(|at| flags[at + 1]);
        let port = given.map_or_else(free_port, |given| given.rsplit_once(':').unwrap().1.parse().unwrap());
        command.arg("start").args(flags);
        if !flags.contains(&"--bootstrap-setting") {
            command.args(settings::TEST_SETTINGS.iter().flat_map(|setting| ["--bootstrap-setting", setting]));
        }
        let log = NamedTempFile::new().unwrap();
        let mut process = NodeProcess::new(store, port, 0);
        process.log_file = log.path().to_owned();
        process.spawn(command, &[]).unwrap();
        let announcement = process.read_until("connect ", Duration::from_secs(600)).unwrap();
        Node { process, _log: log, port, announcement }
    }

    /// Returns the peak resident memory of the process in KiB.
    pub fn memory_peak_kb(&self) -> u64 {
        self.memory_kb("VmHWM:")
    }

    /// Returns the field of `/proc/PID/status` that starts with `label`, in KiB.
    pub fn memory_kb(&self, label: &str) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.process.pid().unwrap())).unwrap();
        let value = status.lines().find_map(|line| line.strip_prefix(label)).expect("a Linux process");
        value.trim().trim_end_matches(" kB").parse().unwrap()
    }

    /// Sends SIGTERM and checks that the node exits cleanly.
    pub fn stop(mut self) {
        self.process.terminate().unwrap();
    }

    /// Kills the node with SIGKILL.
    pub fn kill(mut self) {
        self.process.kill();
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
