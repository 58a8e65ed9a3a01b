//! Runs nodes as child processes on the loopback interface, for the tests and `cairn-jepsen`.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};

/// Start of the port range. It lies below the ephemeral ports that the system assigns to outgoing
/// connections and to port 0.
const FIRST_PORT: u32 = 10_000;
const PORT_COUNT: u32 = 6_000;

/// A node must exit within this time after SIGTERM.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// A node's files and ports, and its process while it runs. Dropping it kills the process. Methods
/// that wait block the thread.
pub struct NodeProcess {
    pub store: PathBuf,
    /// Receives the standard error of every start. By default it is next to the store.
    pub log_file: PathBuf,
    pub sql_port: u16,
    pub rpc_port: u16,
    child: Option<Child>,
    /// The lines of the standard output.
    lines: Mutex<mpsc::Receiver<String>>,
}

impl NodeProcess {
    /// Describes a node without starting it.
    pub fn new(store: &Path, sql_port: u16, rpc_port: u16) -> NodeProcess {
        let (log_file, lines) = (store.with_extension("log"), Mutex::new(mpsc::channel().1));
        NodeProcess { store: store.to_owned(), log_file, sql_port, rpc_port, child: None, lines }
    }

    /// Runs `command`, such as `cairn start`, without waiting for the node. Adds the store, the
    /// addresses and the RPC ports to `join`, except for options that the command has already.
    pub fn spawn(&mut self, mut command: Command, join: &[u16]) -> io::Result<()> {
        let join: Vec<String> = join.iter().map(|port| loopback(*port).to_string()).collect();
        for (option, value) in [
            ("--sql-addr", loopback(self.sql_port).to_string()),
            ("--rpc-addr", self.rpc_address()),
            ("--join", join.join(",")),
        ] {
            if !value.is_empty() && !command.get_args().any(|given| given == option) {
                command.arg(option).arg(value);
            }
        }
        // A variable, so that an option takes precedence.
        command.arg("--store").arg(&self.store).env("CAIRN_HTTP_ADDR", "none");
        let log = File::options().create(true).append(true).open(&self.log_file)?;
        self.kill();
        let child =
            self.child.insert(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).spawn()?);
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        self.lines = Mutex::new(lines);
        Ok(())
    }

    pub fn rpc_address(&self) -> String {
        loopback(self.rpc_port).to_string()
    }

    /// Returns the process id, unless the process has been killed or waited for.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Returns the log of all starts.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log_file).unwrap_or_default()).into_owned()
    }

    /// Writes a line to the standard input.
    pub fn write_line(&self, line: &str) -> io::Result<()> {
        let mut input = self.running()?.stdin.as_ref().expect("it is piped");
        writeln!(input, "{line}")
    }

    /// Returns the standard output up to the next line that contains `text`. Fails if the process
    /// exits or `timeout` passes first.
    pub fn read_until(&self, text: &str, timeout: Duration) -> io::Result<String> {
        let (lines, started_at, mut output) = (self.lines.lock(), Instant::now(), String::new());
        while let Ok(line) = lines.recv_timeout(timeout.saturating_sub(started_at.elapsed())) {
            output += &format!("{line}\n");
            if line.contains(text) {
                return Ok(output);
            }
        }
        Err(io::Error::other(format!("the node did not print \"{text}\", but:\n{output}")))
    }

    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(self.running()?), signal)?)
    }

    /// Sends SIGKILL, if the node is running.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // It may already have exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends SIGTERM. Fails unless the node then exits successfully.
    pub fn terminate(&mut self) -> io::Result<()> {
        self.signal(Signal::TERM)?;
        match self.wait()? {
            status if status.success() => Ok(()),
            status => Err(io::Error::other(format!("the node ended with {status} after SIGTERM"))),
        }
    }

    /// Waits for the process to exit. Fails after 20 s.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        let started_at = Instant::now();
        while started_at.elapsed() < EXIT_TIMEOUT {
            if let Some(status) = self.exit_status() {
                self.child = None;
                return Ok(status);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Err(io::Error::other(format!("the node did not exit within {EXIT_TIMEOUT:?}")))
    }

    /// Returns the status of a process that has exited by itself.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().expect("it is a child of this process")
    }

    fn running(&self) -> io::Result<&Child> {
        self.child.as_ref().ok_or_else(|| io::Error::other("the node is not running"))
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = self.log();
            let tail = &log[log.floor_char_boundary(log.len().saturating_sub(64 << 10))..];
            eprintln!("--- {}\n{tail}", self.store.display());
        }
    }
}

pub fn loopback(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// Returns a port that is reserved for as long as this process lives, even while its node is down.
/// Neither another test nor a later call gets the same port. Panics if none is free.
pub fn free_port() -> u16 {
    // Under `cargo test`, the reservations and connections of all tests belong to one process, and
    // exceed the usual soft limit of 1,024.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
        .expect("the hard limit is allowed");
    let start = std::process::id() % PORT_COUNT * 16;
    for step in 0..PORT_COUNT {
        let port = (FIRST_PORT + (start + step) % PORT_COUNT) as u16;
        // By convention among the tests, binding the UDP port reserves the TCP port with the same
        // number.
        if let Ok(claim) = UdpSocket::bind(("127.0.0.1", port))
            && TcpListener::bind(("127.0.0.1", port)).is_ok()
        {
            std::mem::forget(claim);
            return port;
        }
    }
    panic!("no port is free");
}
