//! Runs the `cairn` binary as a child process.

use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// Builds a command for the binary that inherits no `CAIRN_` environment variables.
pub fn cairn(args: &[&str]) -> Command {
    let mut command = Command::new(super::cairn());
    command.args(args).env_remove("RUST_BACKTRACE").stdin(Stdio::null());
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("CAIRN_")) {
        command.env_remove(name);
    }
    // Use an ephemeral port, because tests run in parallel.
    command.env("CAIRN_RPC_ADDR", "127.0.0.1:0");
    command
}

/// Runs the binary to completion. Returns whether it succeeded, its stdout and its stderr.
pub fn run(args: &[&str]) -> (bool, String, String) {
    let child = cairn(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let Output { status, stdout, stderr } = wait(child);
    (status.success(), String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
}

/// Waits up to 20 s for `child` to exit, and panics otherwise. Reads its output in the meantime,
/// because a full pipe would block it.
pub fn wait(child: Child) -> Output {
    let pid = child.id().to_string();
    let (sender, output) = mpsc::channel();
    std::thread::spawn(move || sender.send(child.wait_with_output().unwrap()));
    output.recv_timeout(Duration::from_secs(20)).unwrap_or_else(|_| {
        let _ = Command::new("kill").args(["-9", &pid]).status();
        panic!("process did not exit: {}", String::from_utf8_lossy(&output.recv().unwrap().stderr))
    })
}
