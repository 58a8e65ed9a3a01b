//! Distinguishes unsupported PostgreSQL features from syntax errors.
//!
//! A statement that Cairn's parser rejects is either invalid or uses a feature that Cairn lacks.
//! Its leading keywords usually decide. Otherwise it is passed to the `sqlparser` crate, which
//! accepts much more of the language. Only its success or failure is used, not its tree.

use cairn_sql_types::error::{SqlError, SqlState};
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::parser::Parser as SqlParser;

use super::lex;

/// Longer statements are not passed to `sqlparser`, because parsing and dropping its tree are
/// recursive.
const MAX_LEN: usize = 4096;

/// Stack size for `sqlparser`, which needs a lot in unoptimized builds. Optimizing it would take as
/// long as compiling all other dependencies together.
const STACK: usize = 32 << 20;

/// Returns the error to report for the statement at `start`, which failed to parse with `error`. A
/// syntax error becomes `0A000` if the statement uses an unsupported feature.
pub fn classify_error(sql: &str, start: usize, error: SqlError) -> SqlError {
    if error.state() != SqlState::SYNTAX_ERROR {
        return error;
    }
    if let Some(position) = error.fields().position
        && let Some(feature) = later_syntax(sql, start, position)
    {
        return SqlError::unsupported(feature).at(position);
    }
    let statement = &sql[start..];
    match unsupported_feature(statement) {
        Some(feature) => SqlError::unsupported(feature).at(start),
        None => error,
    }
}

/// Syntax of PostgreSQL 16 to 18: the statement's first keyword if it matters, a word, the tokens
/// that may follow that word, and the name of the feature.
const LATER_SYNTAX: &[(&str, &str, &[&str], &str)] = &[
    ("", "storage", &["plain", "external", "extended", "main", "default"], "STORAGE in a column definition"),
    ("alter", "large", &["objects"], "ALTER DEFAULT PRIVILEGES on large objects"),
    ("create", "statistics", &["on", "("], "CREATE STATISTICS without a name"),
];

/// Returns the feature of [`LATER_SYNTAX`] that has one of its two tokens at `position`, where the
/// statement at `start` has a syntax error.
fn later_syntax(sql: &str, start: usize, position: usize) -> Option<&'static str> {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let before = sql.get(start..position)?.trim_end();
    let (command, previous) = (before.split(is_separator).next()?, before.rsplit(is_separator).next()?);
    let current = lex::scan(sql, position).ok()?;
    let next = lex::scan(sql, current.end).ok()?;
    let (current, next) = (sql.get(current.start..current.end)?, sql.get(next.start..next.end)?);
    let found = LATER_SYNTAX.iter().find(|(keyword, word, followers, _)| {
        let is_pair = |first: &str, second: &str| {
            word.eq_ignore_ascii_case(first)
                && followers.iter().any(|token| token.eq_ignore_ascii_case(second))
        };
        (keyword.is_empty() || keyword.eq_ignore_ascii_case(command))
            && (is_pair(previous, current) || is_pair(current, next))
    });
    found.map(|entry| entry.3)
}

/// Returns the error for an option of `command` that PostgreSQL has and Cairn lacks.
pub fn unsupported_option(command: &str, option: &str, position: usize) -> SqlError {
    SqlError::unsupported(format!("option {} of {command}", option.to_uppercase())).at(position)
}

/// First keywords of statements that are not supported, or not in all forms.
const UNSUPPORTED_STATEMENTS: &[&str] = &["CLUSTER", "IMPORT", "LOAD", "SECURITY"];

/// Keywords after CREATE, ALTER or DROP that denote an unsupported object kind.
const UNSUPPORTED_OBJECTS: &[&str] = &[
    "ACCESS",
    "CONVERSION",
    "EVENT",
    "FOREIGN",
    "LANGUAGE",
    "LARGE",
    "PROCEDURAL",
    "SERVER",
    "TEXT",
    "TRANSFORM",
    "TRUSTED",
];

/// Keywords after CREATE, ALTER or DROP that Cairn's grammar covers. A parse failure in such a
/// statement is a real syntax error.
const SUPPORTED_OBJECTS: &[&str] = &[
    "AGGREGATE",
    "CAST",
    "COLLATION",
    "CONSTRAINT",
    "DATABASE",
    "DEFAULT",
    "DOMAIN",
    "EXTENSION",
    "FUNCTION",
    "GLOBAL",
    "GROUP",
    "INDEX",
    "LOCAL",
    "MATERIALIZED",
    "OPERATOR",
    "POLICY",
    "PROCEDURE",
    "PUBLICATION",
    "RECURSIVE",
    "ROLE",
    "ROUTINE",
    "RULE",
    "SCHEMA",
    "SEQUENCE",
    "STATISTICS",
    "SUBSCRIPTION",
    "SYSTEM",
    "TABLE",
    "TABLESPACE",
    "TEMP",
    "TEMPORARY",
    "TRIGGER",
    "TYPE",
    "UNIQUE",
    "UNLOGGED",
    "USER",
    "VIEW",
];

/// Returns true if `word` starts the name of an unsupported object kind.
pub fn is_unsupported_object(word: &str) -> bool {
    UNSUPPORTED_OBJECTS.iter().any(|object| object.eq_ignore_ascii_case(word))
}

fn unsupported_feature(statement: &str) -> Option<String> {
    if !statement.starts_with(|c: char| c.is_ascii_alphabetic()) {
        return None;
    }
    let mut words = statement
        .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .filter(|word| !word.is_empty())
        .map(str::to_ascii_uppercase);
    let first = words.next()?;
    if !matches!(first.as_str(), "CREATE" | "ALTER" | "DROP") {
        // The first keyword alone identifies these statements.
        return UNSUPPORTED_STATEMENTS.contains(&first.as_str()).then_some(first);
    }
    let object = words.find(|word| !matches!(word.as_str(), "OR" | "REPLACE"))?;
    let is_unsupported = UNSUPPORTED_OBJECTS.contains(&object.as_str())
        || !SUPPORTED_OBJECTS.contains(&object.as_str())
            && statement.len() <= MAX_LEN
            && stacker::grow(STACK, || SqlParser::parse_sql(&PostgreSqlDialect {}, statement).is_ok());
    is_unsupported.then(|| format!("{first} {object}"))
}
