//! Subscribes a node to a real PostgreSQL. `CAIRN_PUBLISHER_BIN` selects the directory of another
//! version's programs.
//!
//! The scenarios in `scripts/subscription` consist of these steps, which continue on indented
//! lines. `$CONNECTION` is the publisher's connection string, `$PORT` its port, `$LSN` the LSN of
//! the current error, and `$DIR` a temporary directory.
//!
//! | Step | Meaning |
//! |---|---|
//! | `pub SQL`, `sub SQL`, `both SQL` | Runs on the publisher, the subscriber or both, and must succeed |
//! | `STEP => TEXT`, `STEP => ERROR TEXT` | The output, or the error, must contain the text |
//! | `wait STEP` | Repeats the step until it passes |
//! | `same TABLE...` | Waits until both sides have the same rows |

use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use tempfile::TempDir;

use crate::postgresql::PostgreSql;
use crate::process::{Node, output_of};

const TIMEOUT: Duration = Duration::from_secs(60);

struct Pair {
    node: Node,
    publisher: PostgreSql,
    dir: TempDir,
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn all_forms_of_changes_arrive() {
    run_scenario("changes");
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn conflicts_stop_the_stream() {
    run_scenario("conflicts");
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn privileges_and_secrets_are_kept() {
    run_scenario("security");
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn refresh_and_restore_lose_nothing_silently() {
    run_scenario("lifecycle");
}

/// `log` has no key, so a repeated transaction shows as well as a lost one. `CAIRN_SEEDS` sets the
/// number of kills.
#[test]
#[ignore = "needs PostgreSQL 18"]
fn transactions_apply_exactly_once_across_kills() {
    let mut pair = Pair::start();
    let schema =
        "CREATE TABLE account (id int PRIMARY KEY, total int); CREATE TABLE log (id int, amount int)";
    pair.run(&format!("pub {schema}; CREATE PUBLICATION p FOR ALL TABLES\nsub {schema}"));
    pair.run("pub INSERT INTO account SELECT generate_series(1, 1000), 0");
    let script = pair.dir.path().join("transfer.sql");
    let transfer = "\\set id random(1, 1000)\nBEGIN;\nUPDATE account SET total = total + 1 WHERE id = :id;\n\
                    INSERT INTO log VALUES (:id, 1);\nCOMMIT;\n";
    fs::write(&script, transfer).unwrap();
    for round in 0..env::var("CAIRN_SEEDS").map_or(2, |kills| kills.parse().unwrap()) {
        let mut pgbench = Command::new("pgbench");
        pgbench.args(["-n", "-c2", "-R500", "-T120", "-f"]).arg(&script).arg(pair.connection());
        let mut pgbench = pgbench.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        if round == 0 {
            pair.run(
                "sub CREATE SUBSCRIPTION s CONNECTION '$CONNECTION' PUBLICATION p WITH (disable_on_error)",
            );
            pair.run("wait sub SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel => t");
        }
        let rows = psql(pair.node.port, "SELECT count(*) FROM log").unwrap();
        pair.run(&format!("wait sub SELECT count(*) > {rows} + 100 FROM log => t"));
        pair.run("sub SELECT (SELECT sum(total) FROM account) = (SELECT sum(amount) FROM log) => t");
        if round % 2 == 0 {
            pair.node.kill();
            pair.node = Node::start(&pair.dir.path().join("store"), &[]);
            pgbench.kill().unwrap();
        } else {
            // PostgreSQL then runs crash recovery, and the slot returns to an earlier position.
            let sql = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
            output_of(
                Command::new("kill").args(["-KILL", &psql(pair.publisher.address().port(), sql).unwrap()]),
            );
        }
        pgbench.wait().unwrap();
        pair.run("wait pub SELECT 1");
    }
    pair.run("pub INSERT INTO log VALUES (0, 0)\nsame account log");
    let end = psql(pair.publisher.address().port(), "SELECT pg_current_wal_lsn()").unwrap();
    pair.run(&format!(
        "wait pub SELECT bool_and(confirmed_flush_lsn >= '{end}') FROM pg_replication_slots => t"
    ));
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn passwords_and_certificates_are_checked() {
    let pair = Pair::start();
    let (certs, other) = (pair.dir.path().join("certs"), pair.dir.path().join("other"));
    cairn_server::tls::create::authority(&other).unwrap();
    cairn_server::tls::create::authority(&certs).unwrap();
    cairn_server::tls::create::node(&certs, &["localhost".into()]).unwrap();
    cairn_server::tls::create::client(&certs, "by_cert").unwrap();
    let data = psql(pair.publisher.address().port(), "SHOW data_directory").unwrap();
    let data = Path::new(&data);
    for (from, to) in [("node.crt", "server.crt"), ("node.key", "server.key"), ("ca.crt", "ca.crt")] {
        fs::copy(certs.join(from), data.join(to)).unwrap();
        chown(data.join(to), Some(data.metadata().unwrap().uid()), None).unwrap();
    }
    let rules = "host all postgres all trust\nhostssl all by_scram all scram-sha-256\n\
                 hostnossl all by_md5 all md5\nhostssl all by_cert all cert\n";
    fs::write(data.join("pg_hba.conf"), rules).unwrap();
    pair.run(&scenario("authentication"));
}

fn run_scenario(name: &str) {
    Pair::start().run(&scenario(name));
}

fn scenario(name: &str) -> String {
    fs::read_to_string(format!("tests/scripts/subscription/{name}.txt")).unwrap()
}

impl Pair {
    fn start() -> Pair {
        let publisher = match env::var_os("CAIRN_PUBLISHER_BIN") {
            Some(bin) => PostgreSql::start_from(Path::new(&bin), &[]),
            None => PostgreSql::start(),
        };
        let dir = tempfile::tempdir().unwrap();
        Pair { node: Node::start(&dir.path().join("store"), &[]), publisher, dir }
    }

    fn connection(&self) -> String {
        format!("host=127.0.0.1 port={} user=postgres dbname=postgres", self.publisher.address().port())
    }

    fn run(&self, script: &str) {
        let script = script
            .replace("\n   ", "")
            .replace("$CONNECTION", &self.connection())
            .replace("$PORT", &self.publisher.address().port().to_string())
            .replace("$DIR", self.dir.path().to_str().unwrap());
        for step in script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (start, waits) = (Instant::now(), step.starts_with("wait ") || step.starts_with("same "));
            while let Err(output) = self.try_step(step.trim_start_matches("wait ")) {
                let status = || psql(self.node.port, "TABLE cairn_internal.subscriptions");
                assert!(waits && start.elapsed() < TIMEOUT, "{step}\n{output:.2000}\n{:?}", status());
                thread::sleep(Duration::from_millis(100));
            }
        }
    }

    fn try_step(&self, step: &str) -> Result<(), String> {
        let (publisher, subscriber) = (self.publisher.address().port(), self.node.port);
        let (port, rest) = match step.split_once(' ').unwrap() {
            ("pub", rest) => (publisher, rest),
            ("sub", rest) => (subscriber, rest),
            ("both", rest) => {
                return self.try_step(&format!("pub {rest}")).and(self.try_step(&format!("sub {rest}")));
            }
            ("same", tables) => {
                let query = |table| format!("SELECT whole::text FROM {table} whole ORDER BY 1;");
                let sql = tables.split(' ').map(query).collect::<String>();
                let (expected, found) = (psql(publisher, &sql)?, psql(subscriber, &sql)?);
                let difference = expected.lines().zip(found.lines()).find(|(a, b)| a != b);
                return if found == expected {
                    Ok(())
                } else {
                    Err(format!("different rows: {difference:?}"))
                };
            }
            _ => panic!("unknown step: {step}"),
        };
        let mut rest = rest.to_owned();
        if rest.contains("$LSN") {
            rest = rest
                .replace("$LSN", &psql(subscriber, "SELECT error_lsn FROM cairn_internal.subscriptions")?);
        }
        let Some((sql, expected)) = rest.rsplit_once(" => ") else { return psql(port, &rest).map(drop) };
        match psql(port, sql) {
            Ok(output) if output.contains(expected) => Ok(()),
            Err(error) if expected.strip_prefix("ERROR ").is_some_and(|text| error.contains(text)) => Ok(()),
            Ok(output) | Err(output) => Err(output),
        }
    }
}

/// Returns the rows and notices of statements, or their error. `;;` separates query strings.
fn psql(port: u16, sql: &str) -> Result<String, String> {
    let mut command = Command::new("psql");
    command.args(["-XqAt", "-vON_ERROR_STOP=1", "-h127.0.0.1", "-Upostgres", &format!("-p{port}")]);
    let output =
        command.env("PGTZ", "UTC").args(sql.split(";;").flat_map(|sql| ["-c", sql.trim()])).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap().trim().to_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}
