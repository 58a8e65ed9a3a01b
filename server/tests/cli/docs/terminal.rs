//! A shell that receives commands one at a time, as from a user at a terminal.
//!
//! An interactive psql inherits the shell's input and receives the following lines until it quits.

use std::env;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

/// Time limit for each line of output.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Printed by the shell after each command, followed by the exit status.
const SHELL_PROMPT: &str = "<shell prompt>";

/// Printed by psql after each input.
const PSQL_PROMPT: &str = "<psql prompt>";

/// Shell functions that wait where a user would: `serve` starts a server in the background and
/// returns when it accepts clients, and `kill` returns when the process has exited.
const PRELUDE: &str = r#"exec 2>&1
trap 'builtin kill -9 $(jobs -p)' EXIT
launch() { log=~/server-$((++servers)).log; : >"$log"; "$@" >>"$log" 2>&1 </dev/null & }
serve() {
  launch "$@"
  until grep -q -e '^  connect ' -e '^  node 1  psql ' "$log"; do
    builtin kill -0 $! || { cat "$log"; return 1; }
    sleep 0.02
  done
}
kill() { builtin kill "$@" && { wait "${@: -1}"; true; }; } 2>/dev/null"#;

/// A running shell. It is killed on drop, together with the processes that it started.
pub struct Terminal {
    shell: Child,
    output: Receiver<String>,
    in_psql: bool,
}

impl Terminal {
    /// Starts a shell in `home`, with `cairn` on its path and otherwise an empty environment.
    pub fn open(home: &Path) -> Terminal {
        let binary_directory = Path::new(crate::cairn()).parent().unwrap();
        let path = format!("{}:{}", binary_directory.display(), env::var("PATH").unwrap());
        let mut command = Command::new("bash");
        command.env_clear().env("PATH", path).env("HOME", home).env("LC_ALL", "C.UTF-8");
        // A killed `cairn demo` cannot delete its stores, so they must go with `home`.
        command.env("TMPDIR", home);
        command.current_dir(home).process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = command.spawn().unwrap();
        let lines = BufReader::new(shell.stdout.take().unwrap()).lines();
        let (sender, output) = mpsc::channel();
        std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        let mut terminal = Terminal { shell, output, in_psql: false };
        terminal.send(PRELUDE);
        terminal
    }

    /// Runs a shell command, after quitting psql if it is open. Returns the output, as an error if
    /// the command fails.
    pub fn run(&mut self, command: &str) -> Result<String, String> {
        self.quit_psql()?;
        self.send(&format!("{{ {command}\n}} </dev/null; echo \"{SHELL_PROMPT}$?\""));
        self.read_until_prompt()
    }

    /// Runs `command`, which must start an interactive psql. Returns what psql prints at startup.
    pub fn start_psql(&mut self, command: &str) -> Result<String, String> {
        self.quit_psql()?;
        // With these options psql prints the prompt once it has connected, and then reads its
        // input.
        self.send(&format!("{command} -c '\\echo {PSQL_PROMPT}' -f -; echo \"{SHELL_PROMPT}$?\""));
        self.read_until_prompt()
    }

    /// Returns whether an interactive psql is open.
    pub fn in_psql(&self) -> bool {
        self.in_psql
    }

    /// Enters statements into the open psql and returns their output, including errors.
    pub fn run_sql(&mut self, sql: &str) -> Result<String, String> {
        self.send(&format!("{sql}\n\\echo {PSQL_PROMPT}"));
        self.read_until_prompt()
    }

    fn quit_psql(&mut self) -> Result<(), String> {
        if self.in_psql {
            self.send("\\q");
            self.read_until_prompt()?;
        }
        Ok(())
    }

    fn send(&mut self, text: &str) {
        writeln!(self.shell.stdin.as_mut().unwrap(), "{text}").unwrap();
    }

    fn read_until_prompt(&mut self) -> Result<String, String> {
        let mut text = String::new();
        loop {
            let line = self.output.recv_timeout(TIMEOUT).map_err(|error| format!("{text}[{error}]"))?;
            if line == PSQL_PROMPT {
                self.in_psql = true;
                return Ok(text);
            }
            if let Some((rest, status)) = line.split_once(SHELL_PROMPT) {
                self.in_psql = false;
                text += rest;
                return if status == "0" { Ok(text) } else { Err(format!("{text}[exit status {status}]")) };
            }
            // Unlike an interactive psql, this one prefixes messages with their input line.
            let message = line.strip_prefix("psql:<stdin>:").and_then(|rest| rest.split_once(": "));
            text += message.map_or(line.as_str(), |(_, message)| message);
            text.push('\n');
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = Command::new("kill").args(["-9", "--", &format!("-{}", self.shell.id())]).status();
        let _ = self.shell.wait();
    }
}
