//! Runs the examples in the README and the guides against the real binary and psql.
//!
//! Each page runs from top to bottom in one shell, in an empty directory. The first word after an
//! opening fence says what happens to the block:
//!
//! | Language | Meaning |
//! |---|---|
//! | `sh` | Shell commands, which must succeed. |
//! | `sql` | Statements, which must succeed. |
//! | `console` | A transcript: commands after `$ ` or a psql prompt, each followed by its output. |
//! | any other | Not run. |
//!
//! Further words are options:
//!
//! | Option | Meaning |
//! |---|---|
//! | `norun` | Skips a block that cannot run here, such as `make run`. |
//! | `retry` | Repeats the block until it passes, to wait for an asynchronous change. |
//! | `file=NAME` | Saves the block as a file. |
//!
//! - Setup that readers should not see is a block inside an HTML comment.
//! - In expected output, `...` matches any text in a line, or any lines if it stands alone. Dates,
//!   times, UUIDs and the widths of columns are ignored.
//! - `$ psql` with no `-c` or `-f` opens a session that lasts until the next shell command. SQL
//!   outside such a session goes to the default port, where a node is started if the page has not
//!   started one.
//! - `cairn start`, `cairn demo` and `cairn debug open` run in the background. The page continues
//!   when the server accepts clients, or at once if the same block runs `cairn init`.
//! - Ports 26400 to 26999 are replaced by free ones. Only `cairn start` may rely on default ports.
//!
//! `CAIRN_SCRIPT=quickstart` selects the pages whose path contains that text.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use super::terminal::Terminal;
use super::{files_under, repository_path};
use crate::process::free_port;

const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Makes the default addresses of `cairn start` subject to port replacement.
const DEFAULT_ADDRESSES: &str =
    "export CAIRN_SQL_ADDR=127.0.0.1:26432 CAIRN_RPC_ADDR=127.0.0.1:26433 CAIRN_HTTP_ADDR=127.0.0.1:26434";

const DEFAULT_PSQL: &str = "psql -h 127.0.0.1 -p 26432 -U postgres";

#[test]
fn readme_examples_work() {
    run_pages(&[repository_path("README.md")]);
}

#[test]
#[ignore = "needs pg_dump 18"]
fn user_guide_examples_work() {
    run_pages(&files_under(&repository_path("docs/user"), "md"));
}

#[test]
#[ignore = "needs pg_dump 18"]
fn operator_guide_examples_work() {
    run_pages(&files_under(&repository_path("docs/operations"), "md"));
}

#[test]
fn reference_examples_work() {
    run_pages(&files_under(&repository_path("docs/reference"), "md"));
}

#[test]
fn only_wildcards_and_volatile_values_may_differ() {
    assert!(output_matches(" a | b\n---+---\n 1 | ...\n...\n", "a  |  b\n-+-\n1 | x y\nmore\nlines"));
    assert!(output_matches("at 2026-01-02 03:04:05.678+00", "at 2031-11-12 13:14:15.1+00"));
    assert!(!output_matches("7 | 75.00", "7 | 100.00"));
    assert!(!output_matches("a ... c", "a b\nc"));
    assert!(!output_matches("UPDATE 1", "UPDATE 1\nERROR:  failed"));
}

fn run_pages(pages: &[PathBuf]) {
    let selected = env::var("CAIRN_SCRIPT").unwrap_or_default();
    let pages = pages.iter().filter(|path| path.to_string_lossy().contains(&selected));
    let failures: Vec<String> = pages.filter_map(|path| run_page(path).err()).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

fn run_page(path: &Path) -> Result<(), String> {
    let home = tempfile::tempdir().unwrap();
    let mut page = Page { terminal: Terminal::open(home.path()), ports: BTreeMap::new(), has_server: false };
    let defaults = page.replace_ports(DEFAULT_ADDRESSES);
    page.terminal.run(&defaults)?;
    let text = fs::read_to_string(path).unwrap();
    if path == repository_path("README.md") {
        // Its readers have the distribution's psql, which may be older than the pinned one.
        page.terminal.run("PATH=${PATH%%:*}:/usr/bin:$PATH")?;
    }
    for mut block in parse_blocks(&text) {
        if block.has_option("norun") {
            continue;
        }
        block.text = page.replace_ports(&block.text);
        if let Some(name) = block.options.iter().find_map(|option| option.strip_prefix("file=")) {
            fs::write(home.path().join(name), &block.text).unwrap();
            continue;
        }
        let start = Instant::now();
        while let Err(error) = page.run_block(&block) {
            if !block.has_option("retry") || start.elapsed() > RETRY_TIMEOUT {
                return Err(format!("{}:{}: {error}", path.display(), block.line));
            }
            thread::sleep(RETRY_INTERVAL);
        }
    }
    Ok(())
}

/// A fenced code block.
struct Block {
    /// Line number of the opening fence.
    line: usize,
    language: String,
    options: Vec<String>,
    text: String,
}

impl Block {
    fn has_option(&self, name: &str) -> bool {
        self.options.iter().any(|option| option == name)
    }
}

fn parse_blocks(page: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut lines = page.lines().map(str::trim_start).zip(1..);
    while let Some((fence, line)) = lines.next() {
        let Some(info) = fence.strip_prefix("```") else { continue };
        let mut words = info.split_whitespace().map(str::to_owned);
        let body = lines.by_ref().map(|(text, _)| text).take_while(|text| *text != "```");
        blocks.push(Block {
            line,
            language: words.next().unwrap_or_default(),
            options: words.collect(),
            text: body.flat_map(|text| [text, "\n"]).collect(),
        });
    }
    blocks
}

/// Splits a script into commands. A `for` loop is one command, which fails at its first failure.
fn split_commands(script: &str) -> Vec<String> {
    let script = script.replace("\\\n", "");
    let mut lines = script.lines().filter(|line| !line.is_empty());
    let mut commands = Vec::new();
    while let Some(line) = lines.next() {
        if line.starts_with("for ") {
            let body: Vec<&str> = lines.by_ref().take_while(|line| *line != "done").collect();
            commands.push(format!("(set -e; {line}\n{}\ndone)", body.join("\n")));
        } else {
            commands.push(line.to_owned());
        }
    }
    commands
}

/// A command of a transcript, with its expected output.
struct Step {
    is_sql: bool,
    input: String,
    output: String,
}

fn parse_transcript(text: &str) -> Result<Vec<Step>, String> {
    let mut steps: Vec<Step> = Vec::new();
    for line in text.replace("\\\n", "").lines() {
        let (prompt, input) = line.split_once(' ').unwrap_or((line, ""));
        let is_sql = prompt.ends_with("=#") || prompt.ends_with("=*#");
        if is_sql || prompt == "$" {
            steps.push(Step { is_sql, input: input.to_owned(), output: String::new() });
            continue;
        }
        let step = steps.last_mut().ok_or("a transcript must begin with a prompt")?;
        if prompt.ends_with("-#") {
            step.input += &format!("\n{input}");
        } else {
            step.output += &format!("{line}\n");
        }
    }
    Ok(steps)
}

/// The state of a page whose examples are running.
struct Page {
    terminal: Terminal,
    /// The real port for each port in the text.
    ports: BTreeMap<u16, u16>,
    has_server: bool,
}

impl Page {
    fn replace_ports(&mut self, text: &str) -> String {
        let runs = text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
        runs.map(|run| std::str::from_utf8(run).unwrap())
            .map(|run| match run.parse() {
                Ok(port @ 26400..=26999) => self.ports.entry(port).or_insert_with(free_port).to_string(),
                _ => run.to_owned(),
            })
            .collect()
    }

    fn run_block(&mut self, block: &Block) -> Result<(), String> {
        match block.language.as_str() {
            "sh" => {
                for command in split_commands(&block.text) {
                    self.run_command(&command, block).map_err(|output| format!("{command}\n{output}"))?;
                }
            }
            "sql" => {
                let output = self.run_sql(&block.text)?;
                if output.contains("ERROR:") || output.contains("error:") {
                    return Err(output);
                }
            }
            "console" => {
                for Step { is_sql, input, output: expected } in parse_transcript(&block.text)? {
                    let result = if is_sql { self.run_sql(&input) } else { self.run_command(&input, block) };
                    let output = result.map_err(|output| format!("{input}\n{output}"))?;
                    if !output_matches(&expected, &output) {
                        return Err(format!("{input}\nexpected:\n{expected}found:\n{output}"));
                    }
                }
            }
            "" => return Err("the block has no language; use `text` if it should not run".to_owned()),
            _ => {}
        }
        Ok(())
    }

    fn run_command(&mut self, command: &str, block: &Block) -> Result<String, String> {
        if ["cairn start", "cairn demo", "cairn debug open"].iter().any(|server| command.starts_with(server))
        {
            self.has_server = true;
            let function = if block.text.contains("cairn init") { "launch" } else { "serve" };
            self.terminal.run(&format!("{function} {}", command.trim_end_matches('&')))
        } else if command.starts_with("psql") && !command.contains(" -c ") && !command.contains(" -f ") {
            self.terminal.start_psql(command)
        } else {
            self.terminal.run(command)
        }
    }

    fn run_sql(&mut self, sql: &str) -> Result<String, String> {
        if !self.has_server {
            self.has_server = true;
            self.terminal.run("serve cairn start")?;
        }
        if !self.terminal.in_psql() {
            let command = self.replace_ports(DEFAULT_PSQL);
            self.terminal.start_psql(&command)?;
        }
        self.terminal.run_sql(sql)
    }
}

fn output_matches(expected: &str, found: &str) -> bool {
    lines_match(&normalize(expected), &normalize(found))
}

/// Returns the lines of `output` without padding, blank lines, table rules and volatile values.
fn normalize(output: &str) -> Vec<String> {
    let lines = output.lines().filter(|line| !line.chars().all(|c| " -+".contains(c)));
    lines.map(|line| line.split_whitespace().map(mask_volatile).collect::<Vec<_>>().join(" ")).collect()
}

fn mask_volatile(word: &str) -> &str {
    let shape: String = word.chars().map(|c| if c.is_ascii_hexdigit() { '0' } else { c }).collect();
    let is_volatile =
        ["0000-00-00", "00:00:00", "00000000-0000-"].iter().any(|start| shape.starts_with(start));
    if is_volatile { "?" } else { word }
}

fn lines_match(expected: &[String], found: &[String]) -> bool {
    match expected.split_first() {
        None => found.is_empty(),
        Some((first, rest)) if first == "..." => (0..=found.len()).any(|at| lines_match(rest, &found[at..])),
        Some((first, rest)) => {
            found.first().is_some_and(|line| line_matches(first, line)) && lines_match(rest, &found[1..])
        }
    }
}

fn line_matches(pattern: &str, line: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once("...") else { return pattern == line };
    let Some(line) = line.strip_prefix(prefix) else { return false };
    (0..=line.len()).filter_map(|at| line.get(at..)).any(|tail| line_matches(rest, tail))
}
