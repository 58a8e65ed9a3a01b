//! Extensions: what PostgreSQL must be extended for, and is built in here.
//!
//! Their functions are there in every database, and found in every schema. What CREATE EXTENSION makes is an object like others, that
//! says that one is wanted, and where: clients ask for that, and pg_dump brings it back.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::dependency::{ObjectRef, Part};
use super::{Catalog, IndexColumn, IndexMethod, RelationKind, TableDesc};
use crate::parse::lex;
use crate::types::{Oid, Repr, TypeKind, type_by_name};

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

    /// The parts of an object that use it.
    fn parts_using(&self, user: &TableDesc) -> BTreeSet<Part> {
        let mut used: Vec<(Part, bool)> = Vec::new();
        for column in &user.columns {
            let part = if user.view.is_some() { Part::Whole } else { Part::Column(column.attnum) };
            used.push((part, column.domain.is_none() && self.has_type(column.ty.kind)));
            used.extend(column.generated.iter().map(|generated| (part, self.is_named_in(&generated.text))));
            used.extend(
                column.default.iter().map(|text| (Part::Default(column.attnum), self.is_named_in(text))),
            );
        }
        for index in &user.indexes {
            let part = if index.constraint { Part::Constraint(index.id) } else { Part::Index(index.id) };
            used.extend(index.expressions().map(|expression| (part, self.is_named_in(&expression.text))));
            used.extend(index.columns.iter().map(|key| (part, self.has_class(index.method, key, user))));
        }
        used.extend(
            user.checks.iter().map(|check| (Part::Constraint(check.id), self.is_named_in(&check.condition))),
        );
        for trigger in &user.triggers {
            used.extend(
                trigger.condition.iter().map(|text| (Part::Trigger(trigger.id), self.is_named_in(text))),
            );
        }
        for policy in &user.policies {
            used.extend(
                policy.conditions().map(|kept| (Part::Policy(policy.id), self.is_named_in(&kept.query))),
            );
        }
        used.extend(user.view.iter().map(|view| (Part::Whole, self.is_named_in(&view.query))));
        used.extend(user.bound_texts().map(|(part, text)| (part, self.is_named_in(text))));
        if let Some(routine) = &user.routine {
            let types = routine.args.iter().map(|arg| arg.ty.kind).chain([routine.result.ty.kind]);
            used.extend(types.map(|kind| (Part::Whole, self.has_type(kind))));
        }
        if let Some(domain) = user.domain() {
            used.push((Part::Whole, self.has_type(domain.base.kind)));
        }
        let fields = (1..).zip(user.fields().unwrap_or_default());
        used.extend(fields.map(|(place, field)| (Part::Column(place), self.has_type(field.ty.kind))));
        used.into_iter().filter_map(|(part, is_used)| is_used.then_some(part)).collect()
    }

    fn has_type(&self, kind: TypeKind) -> bool {
        kind.is_extension() && kind.element().unwrap_or(kind).name() == self.name
    }

    /// Whether the operator class of a part of a key is one of its own.
    fn has_class(&self, method: IndexMethod, key: &IndexColumn, table: &TableDesc) -> bool {
        let kind = key.ty(table).kind;
        let is_scalar = !kind.is_array()
            && !matches!(kind.repr(), Repr::Range | Repr::Multirange)
            && !matches!(kind, TypeKind::Jsonb | TypeKind::TsVector | TypeKind::Hstore);
        match (self.name, key.class.as_deref()) {
            ("pg_trgm", Some(class)) => class.ends_with("_trgm_ops"),
            ("btree_gist", None) => method == IndexMethod::Gist && is_scalar,
            ("btree_gin", None) => method == IndexMethod::Gin && is_scalar,
            _ => false,
        }
    }

    /// Whether a stored text calls one of its functions, or has a value of its type.
    fn is_named_in(&self, text: &str) -> bool {
        let tokens = lex::tokens(text).unwrap_or_default();
        let words: Vec<&str> = tokens.iter().map(|token| &text[token.start..token.end]).collect();
        words.windows(2).any(|pair| match *pair {
            // PostgreSQL has that one itself, too.
            [name, "("] => name != "gen_random_uuid" && is_among(self.functions, name),
            ["::", name] => type_by_name(name).is_some_and(|kind| self.has_type(kind)),
            _ => false,
        })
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

    /// What uses the types, functions and operator classes of an extension. These have no descriptors, so none says that it does.
    pub fn users_of_extension(&self, name: &str) -> Vec<ObjectRef> {
        let Some(extension) = Extension::named(name) else { return Vec::new() };
        let here = self.all().filter(|object| self.database_of(object) == self.database);
        let parts = |user: &Arc<TableDesc>| {
            let object = user.id;
            extension.parts_using(user).into_iter().map(move |part| ObjectRef { object, part })
        };
        here.flat_map(parts).collect()
    }
}
