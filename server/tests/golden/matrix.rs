//! Compares every kind of operand in every position of a statement with PostgreSQL 18.
//!
//! A *case* is one operand in one position of `matrix/positions.sql`. It runs in a transaction that
//! is rolled back. Both servers must give the same SQLSTATE, or else the same rows, table contents
//! and calls of the function `logged`. [`EXCLUSIONS`] lists what is not compared.
//!
//! A case that agrees runs again from the printed text of its definition. If it defines nothing,
//! its statement is first stored as a view or procedure.
//!
//! `CAIRN_MATRIX=text` runs only the cases whose statements contain that text.

use std::net::SocketAddr;
use std::{env, fs, thread};

use crate::postgresql::PostgreSql;
use crate::process::Node;
use crate::session::Session;

/// An expression in which `$` stands for an integer argument.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operand {
    Int(&'static str),
    Bool(&'static str),
}

/// For the arguments that the positions pass, no integer operand is negative, so that each can be a
/// limit or an offset.
const OPERANDS: [Operand; 14] = [
    // Subqueries
    Operand::Int("(SELECT max(v) FROM s)"),
    Operand::Int("(SELECT v FROM s WHERE k = $)"),
    Operand::Bool("EXISTS (SELECT FROM s WHERE k = $ AND v > 1)"),
    Operand::Bool("($ IN (SELECT v FROM s WHERE k < 2))"),
    Operand::Bool("(2 < ANY (SELECT v FROM s WHERE k <= $))"),
    Operand::Bool("(($, 2) = (SELECT k, v FROM s WHERE k = 1))"),
    // User-defined functions, domains and operators
    Operand::Int("logged($)"),
    Operand::Int(ALWAYS_ALLOWED),
    Operand::Int("($::small)"),
    Operand::Int("($ <-> 3)"),
    // Row constructors
    Operand::Bool("(($, 1) > (1, 1))"),
    // Operands that only some positions allow
    Operand::Int("max($)"),
    Operand::Int("min($) OVER ()"),
    Operand::Int("generate_series(1, $)"),
];

/// Further operands, which are evaluated differently from those above but printed alike. To save
/// time, they do not run again from the printed text.
const VARIANTS: [Operand; 8] = [
    Operand::Int("(SELECT count(*)::int FROM s WHERE k < $)"),
    Operand::Int("(SELECT v FROM s WHERE k <> $)"),
    Operand::Int("looked_up($)"),
    Operand::Int("inlined($)"),
    Operand::Int("failing($)"),
    Operand::Int("(($ + 100)::small)"),
    Operand::Bool("(ROW(logged($), 1) IS NOT NULL)"),
    Operand::Int("repeated($)"),
];

/// An operand that is valid in every position.
const ALWAYS_ALLOWED: &str = "computed($)";

/// A part of the answer that is not compared in the positions that have this tag.
struct Exclusion {
    tag: &'static str,
    /// Returns whether Cairn's answer, the second, is acceptable although it differs.
    allows: fn(&Case, &Answer, &Answer) -> bool,
}

const EXCLUSIONS: [Exclusion; 4] = [
    // The plan decides how often an operand is evaluated for one argument: it may be copied, or its
    // result cached. The set of arguments is still compared.
    Exclusion {
        tag: "any-count",
        allows: |_, expected, found| {
            let is_subset = |a: &Answer, b: &Answer| a.calls.iter().all(|call| b.calls.contains(call));
            expected.has_result_of(found) && is_subset(expected, found) && is_subset(found, expected)
        },
    },
    // The plan decides in which order conditions and joins are evaluated, and thus which rows reach
    // the operand.
    Exclusion { tag: "any-rows", allows: |_, expected, found| expected.has_result_of(found) },
    // A misplaced operand breaks two rules here, and either may be reported.
    Exclusion {
        tag: "two-errors",
        allows: |_, expected, found| expected.is_rejection() && found.is_rejection(),
    },
    // PostgreSQL fails with an internal error for a window function in RETURN.
    Exclusion { tag: "no-reference", allows: |_, expected, _| expected.result == "ERROR XX000" },
];

/// The procedure of `matrix/schema.sql` that re-creates a definition, by the first of these texts
/// that the definition contains. The printed text of a view does not include its options.
const RECREATORS: [(&str, &str); 7] = [
    ("WITH CHECK OPTION", "CALL recreate_view('WITH (check_option = cascaded)')"),
    ("security_barrier", "CALL recreate_view('WITH (security_barrier)')"),
    ("CREATE VIEW", "CALL recreate_view()"),
    ("CREATE POLICY", "CALL recreate_policy()"),
    ("CREATE RULE", "CALL recreate_rule()"),
    ("CREATE FUNCTION", "CALL recreate_routine()"),
    ("CREATE PROCEDURE", "CALL recreate_routine()"),
];

const STATE_QUERY: &str = "RESET ROLE; SELECT 't', * FROM t UNION ALL SELECT 'u', * FROM u
    UNION ALL SELECT 'call', argument, NULL FROM calls";

struct Case {
    operand: Operand,
    statements: Vec<String>,
    tags: Vec<String>,
}

/// The outcome of a case on one server. After an error, `tables` and `calls` are empty.
#[derive(Default)]
struct Answer {
    /// `ERROR` and the first SQLSTATE, or the columns, rows and command tag of the last statement.
    result: String,
    /// The failed statement's number and error message, which are shown but not compared.
    message: String,
    /// The sorted rows of `t` and `u`.
    tables: Vec<String>,
    /// The sorted arguments of `logged`.
    calls: Vec<String>,
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn every_operand_matches_postgresql_in_every_position() {
    let server = PostgreSql::start();
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let address: SocketAddr = ([127, 0, 0, 1], node.port).into();
    let mut sessions = [server.address(), address].map(|address| Session::connect(address, "postgres"));
    for session in &mut sessions {
        let response = session.query(&fs::read_to_string("tests/golden/matrix/schema.sql").unwrap());
        assert!(!response.contains("ERROR"), "{response}");
    }
    let mut cases = read_cases();
    let only = env::var("CAIRN_MATRIX").unwrap_or_default();
    cases.retain(|case| case.statements.join("; ").contains(&only));
    assert!(!cases.is_empty(), "no case contains {only}");

    let (valid, direct_differences) = compare(&mut sessions, &cases);
    let valid = valid.into_iter().filter(|case| !VARIANTS.contains(&case.operand));
    let printed: Vec<Case> = valid.filter_map(Case::with_printed_definition).collect();
    let (_, printed_differences) = compare(&mut sessions, &printed);
    node.stop();
    let (count, differences) = (cases.len() + printed.len(), direct_differences + printed_differences);
    println!("compared {count} cases");
    assert!(differences == 0, "{differences} of {count} cases differ");
}

/// Runs the cases on PostgreSQL and Cairn, and prints those that differ. Returns the cases that
/// succeed and agree, and the number that differ.
fn compare<'a>(sessions: &mut [Session; 2], cases: &'a [Case]) -> (Vec<&'a Case>, usize) {
    let [expected, found] = thread::scope(|scope| {
        let threads = sessions
            .each_mut()
            .map(|session| scope.spawn(|| cases.iter().map(|case| case.run(session)).collect::<Vec<_>>()));
        threads.map(|thread| thread.join().expect("the server answers"))
    });
    let (mut valid, mut differences) = (Vec::new(), 0);
    for ((case, expected), found) in cases.iter().zip(&expected).zip(&found) {
        // Otherwise a mistake in a position would make all its cases agree.
        assert!(
            case.operand.text() != ALWAYS_ALLOWED || !expected.is_rejection(),
            "PostgreSQL rejects {:?} {}",
            case.statements,
            expected.message
        );
        if !case.accepts(expected, found) {
            differences += 1;
            println!("{};", case.statements.join("; "));
            println!("    PostgreSQL: {}", expected.describe(found));
            println!("    Cairn:      {}", found.describe(expected));
        } else if !found.is_error() {
            valid.push(case);
        }
    }
    (valid, differences)
}

/// Returns every operand in every position. `matrix/positions.sql` describes its own format.
fn read_cases() -> Vec<Case> {
    let text = fs::read_to_string("tests/golden/matrix/positions.sql").unwrap().replace("\n    ", " ");
    let mut cases = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with("--")) {
        let (position, tags) = line.split_once(" -- ").unwrap_or((line, ""));
        let tags: Vec<String> = tags.split_whitespace().map(str::to_owned).collect();
        for tag in &tags {
            assert!(tag == "ordered" || EXCLUSIONS.iter().any(|known| known.tag == tag), "{line}");
        }
        for operand in OPERANDS.into_iter().chain(VARIANTS) {
            let statements = operand.substitute(position).split("; ").map(str::to_owned).collect();
            cases.push(Case { operand, statements, tags: tags.clone() });
        }
    }
    cases
}

impl Operand {
    /// Replaces each `INT[argument]` and `BOOL[argument]` with this operand, as that type.
    fn substitute(self, position: &str) -> String {
        let (as_int, as_bool) = match self {
            Operand::Int(text) => (text.to_owned(), format!("({text} > 1)")),
            Operand::Bool(text) => (format!("({text}::int)"), text.to_owned()),
        };
        let mut sql = position.to_owned();
        for (placeholder, text) in [("INT[", as_int), ("BOOL[", as_bool)] {
            while let Some((before, rest)) = sql.split_once(placeholder) {
                let (argument, after) = rest.split_once(']').expect("a closing bracket");
                let argument =
                    if argument.contains(' ') { format!("({argument})") } else { argument.to_owned() };
                sql = format!("{before}{}{after}", text.replace('$', &argument));
            }
        }
        sql
    }

    fn text(self) -> &'static str {
        let (Operand::Int(text) | Operand::Bool(text)) = self;
        text
    }
}

impl Case {
    /// Returns a case that replaces its definition with the printed text before it uses it, or
    /// `None` if the first statement can be neither re-created nor stored.
    fn with_printed_definition(&self) -> Option<Case> {
        let first = &self.statements[0];
        let writes = ["INSERT ", "UPDATE ", "DELETE "].iter().any(|word| first.contains(word));
        let mut statements = if first.starts_with("CREATE") || first.starts_with("ALTER") {
            self.statements.clone()
        } else if writes || first.starts_with("MERGE") {
            vec![format!("CREATE PROCEDURE f() BEGIN ATOMIC {first}; END"), "CALL f()".to_owned()]
        } else {
            vec![format!("CREATE VIEW v AS {first}"), "TABLE v".to_owned()]
        };
        let (_, call) = RECREATORS.iter().find(|(text, _)| statements[0].contains(text))?;
        statements.insert(1, (*call).to_owned());
        Some(Case { operand: self.operand, statements, tags: self.tags.clone() })
    }

    fn run(&self, session: &mut Session) -> Answer {
        session.query("BEGIN");
        let answer = self.run_in_transaction(session);
        session.query("ROLLBACK");
        answer
    }

    fn run_in_transaction(&self, session: &mut Session) -> Answer {
        let mut response = String::new();
        for (number, sql) in (1..).zip(&self.statements) {
            response = session.query(sql);
            if let Some(error) = response.lines().find(|line| line.starts_with("ERROR ")) {
                let (code, message) = error.split_once(": ").expect("an error has a message");
                let message = format!("in statement {number}: {}", without_status(message));
                return Answer { result: code.to_owned(), message, ..Answer::default() };
            }
        }
        let mut lines: Vec<&str> = without_status(&response).lines().collect();
        if let [_columns, rows @ .., _tag] = &mut lines[..]
            && !self.has_tag("ordered")
        {
            rows.sort_unstable();
        }
        let state = session.query(STATE_QUERY).replace(" | ", " ");
        assert!(!state.contains("ERROR"), "after {:?}: {state}", self.statements);
        let mut rows: Vec<&str> = state.lines().collect();
        rows.sort_unstable();
        let tables = rows.iter().filter(|row| row.starts_with("t ") || row.starts_with("u "));
        let calls = rows.iter().filter_map(|row| row.strip_prefix("call ")?.strip_suffix(" NULL"));
        Answer {
            result: lines.join(", "),
            message: String::new(),
            tables: tables.map(|row| (*row).to_owned()).collect(),
            calls: calls.map(str::to_owned).collect(),
        }
    }

    fn accepts(&self, expected: &Answer, found: &Answer) -> bool {
        let mut exclusions = EXCLUSIONS.iter().filter(|exclusion| self.has_tag(exclusion.tag));
        expected.has_result_of(found) && expected.calls == found.calls
            || exclusions.any(|exclusion| (exclusion.allows)(self, expected, found))
    }

    fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own == tag)
    }
}

impl Answer {
    fn is_error(&self) -> bool {
        self.result.starts_with("ERROR ")
    }

    /// Returns whether a statement is invalid or unsupported, whatever the data.
    fn is_rejection(&self) -> bool {
        self.result.starts_with("ERROR 42") || self.result == "ERROR 0A000"
    }

    /// Returns whether everything but the calls is equal.
    fn has_result_of(&self, other: &Answer) -> bool {
        self.result == other.result && self.tables == other.tables
    }

    /// Describes in one line the first part that differs from `other`.
    fn describe(&self, other: &Answer) -> String {
        if self.result != other.result {
            format!("{} {}", self.result, self.message).trim_end().to_owned()
        } else if self.tables != other.tables {
            format!("tables: {}", self.tables.join(", "))
        } else {
            format!("calls: {}", self.calls.join(", "))
        }
    }
}

/// Removes the transaction status that [`Session`] appends to a response.
fn without_status(response: &str) -> &str {
    response.rsplit_once("  {").map_or(response, |(before, _)| before)
}
