//! DROP of objects of which there are only those that are built in.

use super::ObjectName;
use crate::SqlState;

/// A kind of such objects.
#[derive(Debug, PartialEq, Eq)]
pub struct AbsentKind {
    /// Its words in statements, in lower case.
    pub words: &'static [&'static str],
    /// The command tag.
    pub tag: &'static str,
    /// As messages call it.
    pub name: &'static str,
    /// Those that there are.
    pub built_in: &'static [&'static str],
    /// Of the error for one that is not there.
    pub missing: SqlState,
}

macro_rules! kinds {
    ($($words:expr, $tag:literal, $name:literal, $built_in:expr;)*) => {
        /// All of them.
        pub static ABSENT: &[AbsentKind] = &[$(AbsentKind {
            words: &$words,
            tag: $tag,
            name: $name,
            built_in: &$built_in,
            missing: SqlState::UNDEFINED_OBJECT,
        },)* AbsentKind {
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
    ["collation"], "DROP COLLATION", "collation", ["C", "C.utf8", "POSIX", "default", "ucs_basic"];
    ["conversion"], "DROP CONVERSION", "conversion", [];
    ["foreign", "data", "wrapper"], "DROP FOREIGN DATA WRAPPER", "foreign-data wrapper", [];
    ["language"], "DROP LANGUAGE", "language", ["c", "internal", "plpgsql", "sql"];
    ["publication"], "DROP PUBLICATION", "publication", [];
    ["server"], "DROP SERVER", "server", [];
    ["statistics"], "DROP STATISTICS", "statistics object", [];
    ["subscription"], "DROP SUBSCRIPTION", "subscription", [];
    ["tablespace"], "DROP TABLESPACE", "tablespace", ["pg_default", "pg_global"];
    ["text", "search", "configuration"], "DROP TEXT SEARCH CONFIGURATION", "text search configuration", ["english", "simple"];
    ["text", "search", "dictionary"], "DROP TEXT SEARCH DICTIONARY", "text search dictionary", ["english_stem", "simple"];
    ["text", "search", "parser"], "DROP TEXT SEARCH PARSER", "text search parser", ["default"];
    ["text", "search", "template"], "DROP TEXT SEARCH TEMPLATE", "text search template", ["simple", "snowball"];
}

/// DROP of such objects.
#[derive(Clone, Debug, PartialEq)]
pub struct DropAbsent {
    /// Their kind.
    pub kind: &'static AbsentKind,
    /// Names.
    pub names: Vec<ObjectName>,
    /// IF EXISTS.
    pub if_exists: bool,
}
