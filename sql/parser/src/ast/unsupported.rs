//! AST for DROP of object kinds that cannot be created in Cairn, such as conversions and
//! servers. Only built-in objects of these kinds exist.

use cairn_sql_types::SqlState;

use super::ObjectName;

/// An object kind that has no user-defined instances.
#[derive(Debug, PartialEq, Eq)]
pub struct UnsupportedKind {
    /// The keywords that name the kind in statements, in lower case.
    pub words: &'static [&'static str],
    /// The command tag.
    pub tag: &'static str,
    /// The kind's name in error messages.
    pub name: &'static str,
    /// Names of the built-in objects of this kind.
    pub built_in: &'static [&'static str],
    /// SQLSTATE of the error for an object that does not exist.
    pub missing: SqlState,
}

macro_rules! kinds {
    ($($words:expr, $tag:literal, $name:literal, $built_in:expr;)*) => {
        /// All such object kinds.
        pub static ABSENT: &[UnsupportedKind] = &[$(UnsupportedKind {
            words: &$words,
            tag: $tag,
            name: $name,
            built_in: &$built_in,
            missing: SqlState::UNDEFINED_OBJECT,
        },)* UnsupportedKind {
            words: &["foreign", "table"],
            tag: "DROP FOREIGN TABLE",
            name: "foreign table",
            built_in: &[],
            missing: SqlState::UNDEFINED_TABLE,
        }];
    };
}

kinds! {
    ["access", "method"], "DROP ACCESS METHOD", "access method", ["brin", "btree", "gin", "gist", "hash", "heap", "spgist"];
    ["conversion"], "DROP CONVERSION", "conversion", [];
    ["foreign", "data", "wrapper"], "DROP FOREIGN DATA WRAPPER", "foreign-data wrapper", [];
    ["language"], "DROP LANGUAGE", "language", ["c", "internal", "plpgsql", "sql"];
    ["server"], "DROP SERVER", "server", [];
    ["text", "search", "parser"], "DROP TEXT SEARCH PARSER", "text search parser", ["default"];
    ["text", "search", "template"], "DROP TEXT SEARCH TEMPLATE", "text search template", ["simple", "snowball"];
}

/// DROP of objects of an [`UnsupportedKind`].
#[derive(Clone, Debug, PartialEq)]
pub struct DropUnsupported {
    pub kind: &'static UnsupportedKind,
    pub names: Vec<ObjectName>,
    pub if_exists: bool,
}
