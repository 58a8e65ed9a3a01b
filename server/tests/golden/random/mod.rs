//! Differential fuzzing against PostgreSQL with random schemas, writes and queries.
//!
//! A seed generates a *scenario*, a sequence of statements that starts from an empty schema. It
//! creates and alters tables, partitions, views, indexes, triggers, domains and policies, modifies
//! rows, and runs queries, some of them as other roles. It ends with a dump and a restore. The
//! generator reads the current schema from PostgreSQL's catalog. Each statement has only one
//! correct result: anything that depends on row order sorts by enough columns to break all ties.
//!
//! `CAIRN_RANDOM=SEED:FROM:COUNT` runs other scenarios. With `CAIRN_RANDOM=SEED:NUMBER:1`, the
//! single scenario is shrunk to what is needed to reproduce its first difference.
//! `CAIRN_STATEMENTS` ends the run after that many statements, and `CAIRN_BINARY` names another
//! build of Cairn. `make random-sql` uses these for a long search.

mod access;
mod ddl;
mod dml;
mod dump;
mod hierarchy;
mod joins;
mod query;
mod schema;
mod shrink;

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::time::Instant;
use std::{env, fs};

use tempfile::TempDir;

use crate::postgresql::PostgreSql;
use crate::process::Node;
use crate::session::Session;
use query::Generator;

/// A SplitMix64 generator, so that a seed always produces the same statements.
pub struct SplitMix(pub u64);

impl SplitMix {
    pub fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % end as u64) as usize
    }

    pub fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    pub fn choose<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }
}

/// The statements that start every scenario. They use the objects of `setup.sql`.
const RESET: &str = "RESET ROLE;
DROP SCHEMA public CASCADE;
CREATE SCHEMA public;
GRANT ALL ON SCHEMA public TO PUBLIC;
ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT ALL ON TABLES TO alice;
ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT ALL ON SEQUENCES TO alice;
CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy');
CREATE DOMAIN small AS int CHECK (VALUE < 60);
CREATE DOMAIN label AS text DEFAULT 'd' CHECK (fixed.initial(VALUE) <> 'C');
CREATE TABLE log (what text);
CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO log VALUES (concat_ws(' ', tg_name, tg_when, tg_op, tg_level, tg_table_name));
    RETURN coalesce(new, old);
END $$";

/// Number of statements per scenario.
const SCENARIO_LENGTH: usize = 150;

/// The two servers, with the objects of `setup.sql`.
struct Servers {
    postgresql: PostgreSql,
    node: Node,
    sessions: ServerPair,
    /// Contains the node's store and log.
    directory: TempDir,
}

/// What a run of scenarios has compared.
#[derive(Default)]
struct Totals {
    statements: usize,
    /// The statements that failed equally on both servers.
    errors: usize,
    /// The statements whose verdict was [`Verdict::Unspecified`].
    unspecified: usize,
    dumps: usize,
    differences: usize,
}

/// Sessions on PostgreSQL and Cairn, in that order.
struct ServerPair([Session; 2]);

/// The result of comparing the two responses to a statement.
#[derive(PartialEq, Eq)]
enum Verdict {
    Same,
    /// The difference is allowed, such as an error that depends on evaluation order. The servers
    /// may have different data from here on.
    Unspecified,
    Different,
}

impl Servers {
    fn start() -> Servers {
        let postgresql = PostgreSql::start();
        let directory = tempfile::tempdir().unwrap();
        let binary = env::var("CAIRN_BINARY").unwrap_or_else(|_| crate::cairn().to_owned());
        // The log goes to a file, so that it can be read while the node runs.
        let mut command = Command::new("sh");
        command.args(["-c", r#"exec "$@" 2> "$0""#]).arg(directory.path().join("log")).arg(binary);
        let node = Node::start_with(command, &directory.path().join("store"), &[]);
        let addresses = [postgresql.address(), ([127, 0, 0, 1], node.port).into()];
        let mut sessions = ServerPair(addresses.map(|address| Session::connect(address, "postgres")));
        sessions.execute(include_str!("setup.sql"));
        Servers { postgresql, node, sessions, directory }
    }

    /// Returns the lines of the node's log that report a panic.
    fn panics(&self) -> String {
        let log = fs::read_to_string(self.directory.path().join("log")).unwrap();
        log.lines().filter(|line| line.contains("panicked")).map(|line| format!("{line}\n")).collect()
    }
}

impl ServerPair {
    /// Runs statements that must succeed on both servers.
    fn execute(&mut self, sql: &str) {
        for response in Session::query_all(&mut self.0, sql, false) {
            assert!(!response.contains("ERROR"), "{response}");
        }
    }

    /// Empties both databases and runs `statements`.
    fn replay(&mut self, statements: &[String]) {
        self.execute("ROLLBACK");
        self.execute(RESET);
        for sql in statements {
            self.run(sql);
        }
    }

    /// Runs `sql` on both servers and returns their normalized responses.
    fn run(&mut self, sql: &str) -> [String; 2] {
        Session::query_all(&mut self.0, sql, !is_sorted(sql)).map(|response| normalize_response(&response))
    }
}

fn compare_responses([expected, found]: &[String; 2], sql: &str) -> Verdict {
    if expected == found {
        Verdict::Same
    } else if is_allowed_difference(expected, found, sql) {
        Verdict::Unspecified
    } else {
        Verdict::Different
    }
}

/// Formats a statement with the lines in which the two responses differ.
fn format_difference(sql: &str, [expected, found]: &[String; 2]) -> String {
    let (expected, found) = (format_lines_only_in(expected, found), format_lines_only_in(found, expected));
    format!("{sql};\n--- PostgreSQL\n{expected}--- Cairn\n{found}")
}

/// Returns the first 20 lines of `text` that `other` lacks.
fn format_lines_only_in(text: &str, other: &str) -> String {
    let own = text.lines().filter(|line| !other.lines().any(|other| other == *line));
    own.take(20).map(|line| format!("{line}\n")).collect()
}

fn is_error(response: &str) -> bool {
    response.starts_with("ERROR")
}

fn is_query(sql: &str) -> bool {
    sql.starts_with("SELECT") || sql.starts_with("WITH RECURSIVE")
}

/// Returns whether `sql` determines its row order. Only queries do, by sorting on all columns.
fn is_sorted(sql: &str) -> bool {
    is_query(sql) && sql.contains(" ORDER BY 1")
}

/// Removes the parts of a response that may legitimately differ. An error is reduced to its
/// SQLSTATE. Type modifiers are dropped, because PostgreSQL derives them from the simplified
/// expression.
fn normalize_response(response: &str) -> String {
    if let Some(error) = response.lines().find_map(|line| line.strip_prefix("ERROR ")) {
        return format!("ERROR {}", &error[..5]);
    }
    let (columns, rows) = response.split_once('\n').unwrap_or((response, ""));
    let mut parts = columns.split('[');
    let first = parts.next().unwrap_or_default().to_owned();
    let columns = parts.fold(first, |all, part| all + part.split_once(']').map_or(part, |(_, rest)| rest));
    format!("{columns}\n{rows}")
}

/// Returns whether the responses differ for an accepted reason. SQL does not specify in which
/// order, or whether at all, rows, subcommands and subexpressions are evaluated. PostgreSQL also
/// cannot execute some join conditions, or determine a collation for some precomputed expressions.
fn is_allowed_difference(expected: &str, found: &str, sql: &str) -> bool {
    let data_errors = ["ERROR 22003", "ERROR 22012", "ERROR 22008", "ERROR 22001"];
    let is_data_error = |response: &str| data_errors.iter().any(|error| response.starts_with(error));
    // Different rows can violate a constraint, a check option and a policy.
    let violates = |response: &str| {
        response.starts_with("ERROR 23") || matches!(response, "ERROR 44000" | "ERROR 42501")
    };
    // PostgreSQL checks unique keys after each row, so it can report a transient duplicate.
    let transient_duplicate = sql.contains("UPDATE") && expected == "ERROR 23505";
    let one_of_several = sql.starts_with("ALTER TABLE") && is_error(expected) && is_error(found);
    let unsupported_by_postgresql = matches!(expected, "ERROR 0A000" | "ERROR 42P22");
    // A role without privileges writes to a relation that nobody can write to.
    let two_errors = expected == "ERROR 42501" && matches!(found, "ERROR 42809" | "ERROR 55000");
    one_of_several
        || two_errors
        || unsupported_by_postgresql
        || is_data_error(expected)
        || is_data_error(found)
        || violates(expected) && violates(found)
        || transient_duplicate
}

/// Runs one scenario and returns its differences. With `minimize`, returns only the first, as a
/// minimal script.
fn run_scenario(servers: &mut Servers, seed: u64, minimize: bool, totals: &mut Totals) -> Vec<String> {
    let sessions = &mut servers.sessions;
    sessions.replay(&[]);
    let mut generator = Generator::new(SplitMix(seed));
    generator.refresh_schema(&mut sessions.0[0]);
    // The statements that have brought both servers to their common state.
    let mut history: Vec<String> = Vec::new();
    let mut differences = Vec::new();
    let end = totals.statements + SCENARIO_LENGTH;
    for step in 0.. {
        if totals.statements >= end {
            break;
        }
        let (step_start, mut in_transaction) = (history.len(), false);
        let statements = generator.next_step(step);
        for sql in &statements {
            let responses = sessions.run(sql);
            let verdict = compare_responses(&responses, sql);
            totals.statements += 1;
            totals.errors += usize::from(verdict == Verdict::Same && is_error(&responses[0]));
            totals.unspecified += usize::from(verdict == Verdict::Unspecified);
            in_transaction = sql == "BEGIN" || in_transaction && sql != "COMMIT" && sql != "ROLLBACK";
            if verdict == Verdict::Different {
                if minimize {
                    history.push(sql.clone());
                    return vec![shrink::shrink(sessions, &history)];
                }
                differences.push(format_difference(sql, &responses));
            }
            let is_read = is_query(sql) && !in_transaction && sql != ddl::CATALOG_QUERY;
            let is_state_query = *sql == generator.contents_query();
            if verdict != Verdict::Same && (!is_read || is_state_query) {
                // The servers may now have different data, so undo the step. This also resets
                // the sequences, which a failed statement can advance by any amount.
                history.truncate(step_start);
                sessions.replay(&history);
                break;
            }
            if !is_query(sql) || in_transaction {
                history.push(sql.clone());
            }
        }
        if !statements.iter().all(|sql| is_query(sql)) {
            generator.refresh_schema(&mut sessions.0[0]);
        }
    }
    totals.dumps += 1;
    if let Some(failure) = dump::check(servers) {
        differences.push(if minimize {
            dump::shrink(servers, &history, &failure)
        } else {
            failure.to_string()
        });
    }
    differences
}

/// Runs the scenarios `numbers` of `seed` until `limit` statements are compared. Prints each
/// difference and the totals, and panics if there is any difference.
fn run_scenarios(seed: u64, numbers: Range<u64>, limit: usize) {
    let mut servers = Servers::start();
    let minimize = numbers.end - numbers.start == 1;
    let (start, mut totals) = (Instant::now(), Totals::default());
    for number in numbers {
        if totals.statements >= limit {
            break;
        }
        let scenario = || run_scenario(&mut servers, seed << 32 | number, minimize, &mut totals);
        // A search continues after a node has crashed or hung.
        let differences = catch_unwind(AssertUnwindSafe(scenario)).unwrap_or_else(|_| {
            let report = format!("the scenario ended with the panic above\n{}", servers.panics());
            servers = Servers::start();
            vec![report]
        });
        for difference in differences {
            println!("-- CAIRN_RANDOM={seed}:{number}:1\n{difference}");
            totals.differences += 1;
        }
    }
    let Totals { statements, errors, unspecified, dumps, differences } = totals;
    println!(
        "compared {statements} statements and {dumps} dumps in {:.0?}: {errors} statements fail on both \
         servers, {unspecified} have an unspecified result, {differences} differences",
        start.elapsed()
    );
    servers.node.stop();
    assert_eq!(differences, 0, "the servers differ");
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn random_statements_match_postgresql() {
    let config = env::var("CAIRN_RANDOM").unwrap_or_else(|_| "1:0:4".into());
    let config: Vec<u64> = config.split(':').map(|number| number.parse().expect("a number")).collect();
    let [seed, from, count] = config[..] else { panic!("CAIRN_RANDOM is SEED:FROM:COUNT") };
    let limit = env::var("CAIRN_STATEMENTS").map_or(usize::MAX, |limit| limit.parse().expect("a number"));
    run_scenarios(seed, from..from + count, limit);
}
