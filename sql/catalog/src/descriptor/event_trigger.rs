//! Descriptors of event triggers, and the command tags for which they fire. Event triggers are
//! stored in the descriptor of their database.

use cairn_sql_parser::ast::{CommandEvent, TriggerState};
use cairn_sql_types::Oid;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventTriggerDesc {
    pub id: Oid,
    /// Triggers for the same event fire in name order.
    pub name: String,
    pub event: CommandEvent,
    /// The command tags for which the trigger fires. Empty means all.
    pub tags: Vec<String>,
    pub function: Oid,
    pub owner: Oid,
    pub enabled: TriggerState,
}

/// Object types whose CREATE, ALTER and DROP commands fire event triggers.
const SUPPORTED_OBJECTS: [&str; 36] = [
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

/// Other command tags that fire event triggers.
const SUPPORTED_TAGS: [&str; 11] = [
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

/// Object types whose commands do not fire event triggers: shared objects and event triggers
/// themselves.
const UNSUPPORTED_OBJECTS: [&str; 5] = ["DATABASE", "EVENT TRIGGER", "ROLE", "SYSTEM", "TABLESPACE"];

fn object_type(tag: &str) -> Option<&str> {
    ["CREATE ", "ALTER ", "DROP "].iter().find_map(|verb| tag.strip_prefix(verb))
}

/// Returns whether commands with this tag fire event triggers.
pub fn is_supported_tag(tag: &str) -> bool {
    SUPPORTED_TAGS.contains(&tag)
        || object_type(tag).is_some_and(|object| SUPPORTED_OBJECTS.contains(&object))
}

/// Returns whether this is a known command tag for which event triggers do not fire.
pub fn is_unsupported_tag(tag: &str) -> bool {
    object_type(tag).is_some_and(|object| UNSUPPORTED_OBJECTS.contains(&object))
        || ["SELECT", "INSERT", "UPDATE", "DELETE", "TRUNCATE TABLE", "REINDEX", "VACUUM"].contains(&tag)
}
