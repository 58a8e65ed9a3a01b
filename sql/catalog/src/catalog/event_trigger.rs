//! Event triggers, which belong to their database and run with its schema changes.

use crate::ast::{CommandEvent, TriggerState};
use crate::types::Oid;

/// An event trigger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventTriggerDesc {
    /// OID.
    pub id: Oid,
    /// Name; those of one event run in the order of their names.
    pub name: String,
    /// When it runs.
    pub event: CommandEvent,
    /// For which statements, by their tags; empty: all.
    pub tags: Vec<String>,
    /// The function that it runs.
    pub function: Oid,
    /// Owner.
    pub owner: Oid,
    /// Whether it runs.
    pub enabled: TriggerState,
}

/// What can be created, altered and dropped where event triggers are told.
const OBJECTS: [&str; 36] = [
    "ACCESS METHOD",
    "AGGREGATE",
    "CAST",
    "COLLATION",
    "CONVERSION",
    "DOMAIN",
    "EXTENSION",
    "FOREIGN DATA WRAPPER",
    "FOREIGN TABLE",
    "FUNCTION",
    "INDEX",
    "LANGUAGE",
    "MATERIALIZED VIEW",
    "OPERATOR",
    "OPERATOR CLASS",
    "OPERATOR FAMILY",
    "POLICY",
    "PROCEDURE",
    "PUBLICATION",
    "ROUTINE",
    "RULE",
    "SCHEMA",
    "SEQUENCE",
    "SERVER",
    "STATISTICS",
    "SUBSCRIPTION",
    "TABLE",
    "TEXT SEARCH CONFIGURATION",
    "TEXT SEARCH DICTIONARY",
    "TEXT SEARCH PARSER",
    "TEXT SEARCH TEMPLATE",
    "TRANSFORM",
    "TRIGGER",
    "TYPE",
    "USER MAPPING",
    "VIEW",
];

/// Other statements that they are told of.
const OTHERS: [&str; 11] = [
    "ALTER DEFAULT PRIVILEGES",
    "ALTER LARGE OBJECT",
    "COMMENT",
    "CREATE TABLE AS",
    "DROP OWNED",
    "GRANT",
    "IMPORT FOREIGN SCHEMA",
    "REFRESH MATERIALIZED VIEW",
    "REVOKE",
    "SECURITY LABEL",
    "SELECT INTO",
];

/// What all databases share, and event triggers themselves: nobody is told of that.
const SHARED: [&str; 5] = ["DATABASE", "EVENT TRIGGER", "ROLE", "SYSTEM", "TABLESPACE"];

fn object(tag: &str) -> Option<&str> {
    ["CREATE ", "ALTER ", "DROP "].iter().find_map(|verb| tag.strip_prefix(verb))
}

/// Whether event triggers run for statements of a tag.
pub fn is_told(tag: &str) -> bool {
    OTHERS.contains(&tag) || object(tag).is_some_and(|object| OBJECTS.contains(&object))
}

/// Whether it is the tag of a statement that they do not run for.
pub fn is_untold(tag: &str) -> bool {
    object(tag).is_some_and(|object| SHARED.contains(&object))
        || ["SELECT", "INSERT", "UPDATE", "DELETE", "TRUNCATE TABLE", "REINDEX", "VACUUM"].contains(&tag)
}
