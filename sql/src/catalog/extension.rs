//! Extensions: what PostgreSQL must be extended for, and is built in here.
//!
//! Their functions are there in every database, and found in every schema. What CREATE EXTENSION makes is an object like others, that
//! says that one is wanted, and where: clients ask for that, and pg_dump brings it back.

use std::sync::Arc;

use super::{Catalog, Oid, RelationKind, TableDesc};

/// An extension that there is.
#[derive(Debug)]
pub struct Extension {
    /// Name.
    pub name: &'static str,
    /// Version, the only one.
    pub version: &'static str,
    /// What it is for.
    pub comment: &'static str,
    /// Names of its functions; `uuid_ns_`: all that begin so.
    functions: &'static [&'static str],
    /// Names of its views.
    views: &'static [&'static str],
}

/// The one that every database has from its beginning.
pub static BUILT_IN: Extension = Extension {
    name: "plpgsql",
    version: "1.0",
    comment: "PL/pgSQL procedural language",
    functions: &[],
    views: &[],
};

/// Those that can be created.
pub static AVAILABLE: [Extension; 10] = [
    Extension {
        name: "btree_gin",
        version: "1.3",
        comment: "support for indexing common datatypes in GIN",
        functions: &[],
        views: &[],
    },
    Extension {
        name: "btree_gist",
        version: "1.7",
        comment: "support for indexing common datatypes in GiST",
        functions: &[],
        views: &[],
    },
    Extension {
        name: "citext",
        version: "1.6",
        comment: "data type for case-insensitive character strings",
        functions: &["citext_"],
        views: &[],
    },
    Extension {
        name: "fuzzystrmatch",
        version: "1.1",
        comment: "determine similarities and distance between strings",
        functions: &["soundex", "text_soundex", "difference", "levenshtein", "levenshtein_less_equal"],
        views: &[],
    },
    Extension {
        name: "hstore",
        version: "1.8",
        comment: "data type for storing sets of (key, value) pairs",
        functions: &[
            "hstore",
            "hstore_",
            "hs_",
            "akeys",
            "avals",
            "skeys",
            "svals",
            "each",
            "exist",
            "exists_",
            "isexists",
            "defined",
            "isdefined",
            "delete",
            "fetchval",
            "slice",
            "slice_array",
            "tconvert",
            "populate_record",
        ],
        views: &[],
    },
    Extension {
        name: "pg_stat_statements",
        version: "1.10",
        comment: "track planning and execution statistics of all SQL statements executed",
        functions: &["pg_stat_statements_reset"],
        views: &["pg_stat_statements", "pg_stat_statements_info"],
    },
    Extension {
        name: "pg_trgm",
        version: "1.6",
        comment: "text similarity measurement and index searching based on trigrams",
        functions: &["similarity", "word_similarity", "strict_word_similarity", "show_trgm"],
        views: &[],
    },
    Extension {
        name: "pgcrypto",
        version: "1.3",
        comment: "cryptographic functions",
        functions: &["digest", "hmac", "crypt", "gen_salt", "gen_random_bytes", "gen_random_uuid"],
        views: &[],
    },
    Extension {
        name: "unaccent",
        version: "1.1",
        comment: "text search dictionary that removes accents",
        functions: &["unaccent"],
        views: &[],
    },
    Extension {
        name: "uuid-ossp",
        version: "1.1",
        comment: "generate universally unique identifiers (UUIDs)",
        functions: &["uuid_generate_", "uuid_nil", "uuid_ns_"],
        views: &[],
    },
];

/// Functions that they have there and not here, likewise.
const MISSING: [&str; 12] = [
    "armor",
    "dearmor",
    "decrypt",
    "decrypt_iv",
    "dmetaphone",
    "dmetaphone_alt",
    "encrypt",
    "encrypt_iv",
    "metaphone",
    "pgp_",
    "set_limit",
    "show_limit",
];

impl Extension {
    /// An extension by name.
    pub fn named(name: &str) -> Option<&'static Extension> {
        AVAILABLE.iter().find(|extension| extension.name == name)
    }
}

fn is_among(functions: &[&str], name: &str) -> bool {
    functions.iter().any(|own| *own == name || own.ends_with('_') && name.starts_with(own))
}

/// Whether a function is one of an extension, which may lie in any schema.
pub fn has_function(name: &str) -> bool {
    AVAILABLE.iter().any(|extension| is_among(extension.functions, name))
}

impl Catalog {
    /// Whether a view is one of an extension that lies in a schema.
    pub fn has_extension_view(&self, schema: Oid, name: &str) -> bool {
        let mut extensions = self.extensions().filter(|extension| extension.schema == schema);
        extensions.any(|own| Extension::named(&own.name).is_some_and(|found| found.views.contains(&name)))
    }
}

/// Whether a function of an extension is missing.
pub(super) fn lacks_function(name: &str) -> bool {
    is_among(&MISSING, name)
}

impl Catalog {
    /// The extensions that were created, by OID.
    pub fn extensions(&self) -> impl Iterator<Item = &Arc<TableDesc>> {
        self.all().filter(|found| found.kind == RelationKind::Extension)
    }
}
