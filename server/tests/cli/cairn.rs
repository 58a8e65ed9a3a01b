//! The real binary as a child process.

use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// A command line of the binary, with an environment of its own.
pub fn cairn(args: &[&str]) -> Command {
    let mut command = Command::new(super::cairn());
    command.args(args).env_remove("RUST_BACKTRACE").stdin(Stdio::null());
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("CAIRN_")) {
        command.env_remove(name);
    }
    // Tests run side by side.
    command.env("CAIRN_RPC_ADDR", "127.0.0.1:0");
    command
}

/// Standard output and error of a command that must end within ten seconds.
pub fn run(args: &[&str]) -> (bool, String, String) {
    let child = cairn(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let Output { status, stdout, stderr } = wait(child);
    (status.success(), String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
}

/// Waits for the end of a child, but not for ever. What it writes is read meanwhile, as a full pipe would hold it up.
pub fn wait(child: Child) -> Output {
    let pid = child.id().to_string();
    let (sender, output) = mpsc::channel();
    std::thread::spawn(move || sender.send(child.wait_with_output().unwrap()));
    output.recv_timeout(Duration::from_secs(20)).unwrap_or_else(|_| {
        let _ = Command::new("kill").args(["-9", &pid]).status();
        panic!("did not end: {}", String::from_utf8_lossy(&output.recv().unwrap().stderr))
    })
}
