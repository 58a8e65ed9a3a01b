//! Differential fuzzing against PostgreSQL with random schemas, writes and queries.
//!
//! A seed generates a *scenario*, a sequence of statements that starts from an empty schema. It
//! creates and alters tables, views, indexes and triggers, modifies rows, and runs queries. The
//! generator reads the current schema from PostgreSQL's catalog. Each statement has only one
//! correct result: anything that depends on row order sorts by enough columns to break all ties.
//!
//! `CAIRN_RANDOM=SEED:FROM:COUNT` runs other scenarios. With `CAIRN_RANDOM=SEED:NUMBER:1`, the
//! single scenario is shrunk to what is needed to reproduce its first difference.

mod ddl;
mod dml;
mod joins;
mod query;
mod schema;
mod shrink;

use std::net::SocketAddr;

use crate::postgresql::PostgreSql;
use crate::process::Node;
use crate::script::Script;
use crate::session::{Protocol, Session};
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

/// The statements that start every scenario.
const SETUP: &str = "DROP SCHEMA public CASCADE;
CREATE SCHEMA public;
CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy');
CREATE TABLE log (what text);
CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO log VALUES (concat_ws(' ', tg_name, tg_when, tg_op, tg_level, tg_table_name));
    RETURN coalesce(new, old);
END $$";

/// Number of statements per scenario.
const SCENARIO_LENGTH: usize = 40;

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

impl ServerPair {
    fn reset(&mut self) {
        for session in &mut self.0 {
            session.query("ROLLBACK");
            let response = session.query(SETUP);
            assert!(!response.contains("ERROR"), "{response}");
        }
    }

    /// Runs `sql` on both servers and returns their normalized responses.
    fn run(&mut self, sql: &str) -> [String; 2] {
        let mark = if is_sorted(sql) { "" } else { "--! unordered\n" };
        let script = Script::parse(&format!("{mark}{sql};\n"));
        self.0
            .each_mut()
            .map(|session| normalize_response(&session.run(&script.statements[0], Protocol::Simple)))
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
    let only_in = |response: &str, other: &str| -> String {
        let own = response.lines().filter(|line| !other.lines().any(|other| other == *line));
        own.take(20).map(|line| format!("{line}\n")).collect()
    };
    let (expected, found) = (only_in(expected, found), only_in(found, expected));
    format!("{sql};\n--- PostgreSQL\n{expected}--- Cairn\n{found}")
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
    let violates = |response: &str| response.starts_with("ERROR 23");
    // PostgreSQL checks unique keys after each row, so it can report a transient duplicate.
    let transient_duplicate = sql.contains("UPDATE") && expected == "ERROR 23505";
    let fails = |response: &str| response.starts_with("ERROR");
    let one_of_several = sql.starts_with("ALTER TABLE") && fails(expected) && fails(found);
    let unsupported_by_postgresql = matches!(expected, "ERROR 0A000" | "ERROR 42P22");
    one_of_several
        || unsupported_by_postgresql
        || is_data_error(expected)
        || is_data_error(found)
        || violates(expected) && violates(found)
        || transient_duplicate
}

/// Runs one scenario and returns its differences. With `minimize`, returns only the first, as a
/// minimal script.
fn run_scenario(servers: &mut ServerPair, seed: u64, minimize: bool) -> Vec<String> {
    servers.reset();
    let mut generator = Generator::new(SplitMix(seed));
    generator.refresh_schema(&mut servers.0[0]);
    let mut executed: Vec<String> = Vec::new();
    let (mut in_transaction, mut differences) = (false, Vec::new());
    for step in 0.. {
        if executed.len() >= SCENARIO_LENGTH {
            break;
        }
        for sql in generator.next_step(step) {
            let responses = servers.run(&sql);
            let verdict = compare_responses(&responses, &sql);
            executed.push(sql.clone());
            in_transaction = sql == "BEGIN" || in_transaction && sql != "COMMIT" && sql != "ROLLBACK";
            if verdict == Verdict::Different {
                if minimize {
                    return vec![shrink::shrink(servers, &executed)];
                }
                differences.push(format_difference(&sql, &responses));
            }
            // Stop after a differing write or schema change, or any difference within a
            // transaction, because all later results would differ too.
            if verdict != Verdict::Same && (in_transaction || !is_query(&sql) || sql == ddl::CATALOG_QUERY) {
                return differences;
            }
            if !is_query(&sql) {
                generator.refresh_schema(&mut servers.0[0]);
            }
        }
    }
    differences
}

#[test]
fn random_statements_match_postgresql() {
    let Some(server) = PostgreSql::start() else { return };
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let address: SocketAddr = ([127, 0, 0, 1], node.port).into();
    let mut servers =
        ServerPair([server.address(), address].map(|address| Session::connect(address, "postgres")));
    let config = std::env::var("CAIRN_RANDOM").unwrap_or_else(|_| "1:4:16".into());
    let config: Vec<u64> = config.split(':').map(|number| number.parse().expect("a number")).collect();
    let (seed, from, count) = match config[..] {
        [seed, from, count] => (seed, from, count),
        _ => panic!("CAIRN_RANDOM is SEED:FROM:COUNT"),
    };
    let mut difference_count = 0;
    for number in from..from + count {
        println!("-- CAIRN_RANDOM={seed}:{number}:1");
        for difference in run_scenario(&mut servers, seed << 32 | number, count == 1) {
            println!("{difference}");
            difference_count += 1;
        }
    }
    node.stop();
    assert_eq!(difference_count, 0, "statements of {count} scenarios differ");
}
