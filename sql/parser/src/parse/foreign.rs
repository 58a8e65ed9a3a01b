//! What PostgreSQL has and Cairn has not: a statement that our grammar refuses may be wrong, or about something that is not
//! supported. Its first words tell, or `sqlparser`, which knows far more of the language. Of its tree only counts whether there
//! is one.

use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::parser::Parser as SqlParser;

use crate::error::{SqlError, SqlState};

/// Longer statements are not given to `sqlparser`: parsing and dropping its tree recurse.
const MAX_LEN: usize = 4096;

/// Stack for it. It needs much where it is not optimized, which would take as long as all other crates of others together.
const STACK: usize = 32 << 20;

/// The error to show for the statement at `start`, which our grammar refused with `error`.
pub fn explain(sql: &str, start: usize, error: SqlError) -> SqlError {
    if error.state() != SqlState::SYNTAX_ERROR {
        return error;
    }
    let statement = &sql[start..];
    match feature(statement) {
        Some(feature) => SqlError::unsupported(feature).at(start),
        None => error,
    }
}

/// Statements that our grammar has no rule for, by their first words.
const STATEMENTS: &[&str] = &["CLUSTER", "IMPORT", "LOAD", "SECURITY"];

/// What others are about, by the word behind CREATE, ALTER or DROP.
const OBJECTS: &[&str] = &[
    "ACCESS",
    "COLLATION",
    "CONVERSION",
    "EVENT",
    "FOREIGN",
    "LANGUAGE",
    "LARGE",
    "PROCEDURAL",
    "PUBLICATION",
    "SERVER",
    "STATISTICS",
    "SUBSCRIPTION",
    "TABLESPACE",
    "TEXT",
    "TRANSFORM",
    "TRUSTED",
];

/// What our grammar has rules for: where it refuses such a statement, that is wrong.
const OWN: &[&str] = &[
    "AGGREGATE",
    "CAST",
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
    "RECURSIVE",
    "ROLE",
    "ROUTINE",
    "RULE",
    "SCHEMA",
    "SEQUENCE",
    "SYSTEM",
    "TABLE",
    "TEMP",
    "TEMPORARY",
    "TRIGGER",
    "TYPE",
    "UNIQUE",
    "UNLOGGED",
    "USER",
    "VIEW",
];

/// Whether there is such an object, of which nothing is supported.
pub fn is_object(word: &str) -> bool {
    OBJECTS.iter().any(|object| object.eq_ignore_ascii_case(word))
}

fn feature(statement: &str) -> Option<String> {
    if !statement.starts_with(|c: char| c.is_ascii_alphabetic()) {
        return None;
    }
    let mut words = statement
        .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .filter(|word| !word.is_empty())
        .map(str::to_ascii_uppercase);
    let first = words.next()?;
    if !matches!(first.as_str(), "CREATE" | "ALTER" | "DROP") {
        // These begin with words that begin nothing else.
        return STATEMENTS.contains(&first.as_str()).then_some(first);
    }
    let object = words.find(|word| !matches!(word.as_str(), "OR" | "REPLACE"))?;
    let is_known = OBJECTS.contains(&object.as_str())
        || !OWN.contains(&object.as_str())
            && statement.len() <= MAX_LEN
            && stacker::grow(STACK, || SqlParser::parse_sql(&PostgreSqlDialect {}, statement).is_ok());
    is_known.then(|| format!("{first} {object}"))
}
