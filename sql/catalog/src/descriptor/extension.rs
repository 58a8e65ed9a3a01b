//! The descriptors of extensions, and the PostgreSQL extensions that Cairn has built in. For those
//! written in SQL, see [`super::extension_package`].
//!
//! CREATE EXTENSION creates a descriptor that records the extension and its schema, because clients
//! query `pg_extension` and pg_dump restores from it. Types, and the functions that an
//! [`Extension`] lists, are always available, in every database and under every schema name. A
//! function that names its extension itself exists only where that is installed, so it cannot take
//! over the calls of a core operator or of a user's function elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_sql_expr::func::{function_by_oid, lookup_function, routine_by_oid};
use cairn_sql_types::{Oid, Repr, StoredDefinition, TypeKind};

use crate::dependency::{ObjectRef, Part};
use crate::object_index::ObjectKey;
use crate::operator_class::extension_of_class;
use crate::privilege::AclItem;
pub use crate::proto::InstalledVersion;
use crate::read_set::{Lookup, record};
use crate::tree::{Definition, Expr, Form, Function};
use crate::{Catalog, Descriptor, IndexColumn, IndexMethod, ObjectHeader, TableDesc, TypeDesc};

/// The descriptor of an installed extension.
#[derive(Clone, Debug)]
pub struct ExtensionDesc {
    pub header: ObjectHeader,
    /// `None` for a built-in [`Extension`] without a script, which its name determines.
    pub installed: Option<InstalledVersion>,
}

/// Ties an object to an extension. The member is dropped only with the extension, and pg_dump omits
/// its definition.
#[derive(Clone, Debug, Default)]
pub struct ExtensionMembership {
    pub extension: Oid,
    /// The ACLs that the extension has given it (`pg_init_privs`). They may name dropped roles.
    pub initial_grants: BTreeMap<Part, Vec<AclItem>>,
    /// Set for a configuration table: the WHERE clause of the rows to dump, or an empty string.
    pub dump_condition: Option<String>,
}

/// A built-in extension.
#[derive(Debug)]
pub struct Extension {
    pub name: &'static str,
    /// The only available version.
    pub version: &'static str,
    /// The description shown in `pg_available_extensions`.
    pub comment: &'static str,
    /// Names of its functions. An entry that ends in `_`, such as `uuid_ns_`, is a prefix.
    functions: &'static [&'static str],
    /// Names of its views.
    views: &'static [&'static str],
}

/// A domain that CREATE EXTENSION creates. It is an ordinary type in the extension's schema, but
/// can be moved or dropped only with the extension, so its name identifies it.
#[derive(Debug)]
pub struct ExtensionDomain {
    pub name: &'static str,
    pub base: TypeKind,
    /// The name and condition of each CHECK constraint. `@extschema@` stands for the schema.
    pub checks: &'static [(&'static str, &'static str)],
}

/// The domain of `earthdistance`: a point on the surface of the Earth.
static EARTH: ExtensionDomain = ExtensionDomain {
    name: "earth",
    base: TypeKind::Cube,
    checks: &[
        ("not_point", "cube_is_point(VALUE)"),
        ("not_3d", "cube_dim(VALUE) <= 3"),
        (
            "on_surface",
            "abs(cube_distance(VALUE, '(0)'::pg_catalog.cube) / @extschema@.earth() - '1'::float8) < '1e-6'::float8",
        ),
    ],
};

/// The extension that is installed in every database from the start.
pub static BUILT_IN: Extension = Extension {
    name: "plpgsql",
    version: "1.0",
    comment: "PL/pgSQL procedural language",
    functions: &[],
    views: &[],
};

/// The built-in extensions that CREATE EXTENSION accepts.
pub static AVAILABLE: [Extension; 18] = [
    Extension {
        name: "btree_gin",
        version: "1.3",
        comment: "support for indexing common datatypes in GIN",
        functions: &[],
        views: &[],
    },
    Extension {
        name: "btree_gist",
        version: "1.8",
        comment: "support for indexing common datatypes in GiST",
        functions: &[],
        views: &[],
    },
    Extension {
        name: "citext",
        version: "1.8",
        comment: "data type for case-insensitive character strings",
        functions: &["citext_"],
        views: &[],
    },
    Extension {
        name: "citus",
        version: "13.0-1",
        comment: "functions that declare how tables are distributed",
        functions: &[
            "citus_schema_distribute",
            "citus_schema_undistribute",
            "column_to_column_name",
            "create_distributed_table",
            "create_reference_table",
            "get_shard_id_for_distribution_column",
            "rebalance_table_shards",
            "truncate_local_data_after_distributing_table",
            "undistribute_table",
        ],
        views: &["citus_schemas", "citus_shards", "citus_tables", "pg_dist_partition", "pg_dist_schema"],
    },
    Extension {
        name: "cube",
        version: "1.5",
        comment: "data type for multidimensional cubes",
        functions: &[],
        views: &[],
    },
    Extension {
        name: "earthdistance",
        version: "1.2",
        comment: "calculate great-circle distances on the surface of the Earth",
        functions: &[],
        views: &[],
    },
    Extension {
        name: "fuzzystrmatch",
        version: "1.2",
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
        name: "intarray",
        version: "1.5",
        comment: "functions, operators, and index support for 1-D arrays of integers",
        functions: &[],
        views: &[],
    },
    Extension {
        name: "ltree",
        version: "1.3",
        comment: "data type for hierarchical tree-like structures",
        functions: &[],
        views: &[],
    },
    Extension {
        name: "pg_cron",
        version: "1.6",
        comment: "Job scheduler for PostgreSQL",
        functions: &[],
        views: &[],
    },
    Extension {
        name: "pg_stat_statements",
        version: "1.12",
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
        version: "1.4",
        comment: "cryptographic functions",
        functions: &[
            "digest",
            "hmac",
            "crypt",
            "gen_salt",
            "gen_random_bytes",
            "gen_random_uuid",
            "encrypt",
            "decrypt",
            "encrypt_iv",
            "decrypt_iv",
            "pgp_",
            "armor",
            "dearmor",
        ],
        views: &[],
    },
    Extension {
        name: "postgis",
        version: "3.6.3",
        comment: "PostGIS geometry and geography spatial types and functions",
        functions: &[],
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
    Extension {
        name: "vector",
        version: "0.8.1",
        comment: "vector data type and ivfflat and hnsw access methods",
        functions: &[
            "binary_quantize",
            "cosine_distance",
            "halfvec_",
            "hamming_distance",
            "inner_product",
            "jaccard_distance",
            "l1_distance",
            "l2_distance",
            "l2_norm",
            "l2_normalize",
            "sparsevec_",
            "subvector",
            "vector_add",
            "vector_cmp",
            "vector_concat",
            "vector_dims",
            "vector_eq",
            "vector_ge",
            "vector_gt",
            "vector_in",
            "vector_l2_squared_distance",
            "vector_le",
            "vector_lt",
            "vector_mul",
            "vector_ne",
            "vector_negative_inner_product",
            "vector_norm",
            "vector_out",
            "vector_recv",
            "vector_send",
            "vector_sub",
        ],
        views: &[],
    },
];

/// Functions that these extensions have in PostgreSQL but not in Cairn. An entry that ends in `_`
/// is a prefix.
const UNSUPPORTED_FUNCTIONS: [&str; 25] = [
    "alter_distributed_table",
    "array_to_halfvec",
    "array_to_sparsevec",
    "array_to_vector",
    "citus_",
    "create_distributed_function",
    "create_distributed_table_concurrently",
    "dmetaphone",
    "dmetaphone_alt",
    "halfvec_accum",
    "halfvec_avg",
    "halfvec_combine",
    "halfvec_spherical_distance",
    "halfvec_to_",
    "isolate_tenant_to_new_shard",
    "metaphone",
    "run_command_on_",
    "set_limit",
    "show_limit",
    "sparsevec_to_",
    "vector_accum",
    "vector_avg",
    "vector_combine",
    "vector_spherical_distance",
    "vector_to_",
];

impl ExtensionDesc {
    /// Returns `pg_extension.extversion`.
    pub fn version_name(&self) -> &str {
        match &self.installed {
            Some(version) => &version.name,
            None => Extension::named(&self.name).map_or("", |extension| extension.version),
        }
    }

    pub fn is_relocatable(&self) -> bool {
        self.installed.as_ref().is_none_or(|version| version.is_relocatable)
    }
}

impl Descriptor {
    /// Returns whether this is an extension file, an extension with scripts, or a member.
    pub fn needs_extension_scripts(&self) -> bool {
        self.membership.is_some()
            || self.as_extension_file().is_some()
            || self.as_extension().is_some_and(|extension| extension.installed.is_some())
    }
}

impl Extension {
    /// Returns the script that creates its member objects. Most have none, and an empty script.
    pub fn script(&self) -> &'static str {
        match self.name {
            "pg_cron" => include_str!("pg_cron.sql"),
            "postgis" => include_str!("postgis.sql"),
            _ => "",
        }
    }

    /// Finds an available extension by name.
    pub fn named(name: &str) -> Option<&'static Extension> {
        AVAILABLE.iter().find(|extension| extension.name == name)
    }

    /// Returns the name of the extension that must be installed before this one.
    pub fn requires(&self) -> Option<&'static str> {
        (self.name == "earthdistance").then_some("cube")
    }

    pub fn domain(&self) -> Option<&'static ExtensionDomain> {
        (self.name == "earthdistance").then_some(&EARTH)
    }

    /// Finds the extension that provides a function.
    pub fn of_function(name: &str) -> Option<&'static Extension> {
        if let Some(extension) = lookup_function(name).first().and_then(|function| function.extension) {
            return Extension::named(extension);
        }
        // `gen_random_uuid` is also a core function of PostgreSQL.
        AVAILABLE
            .iter()
            .find(|extension| name != "gen_random_uuid" && matches_function(extension.functions, name))
    }

    /// Returns the parts of an object that use this extension.
    pub fn parts_using(&self, dependent: &Descriptor) -> BTreeSet<Part> {
        let mut used: Vec<(Part, bool)> = Vec::new();
        match dependent {
            Descriptor::Relation(table) => self.add_relation_parts(table, &mut used),
            Descriptor::Routine(routine) => {
                let routine = &routine.definition;
                let types = routine.args.iter().map(|arg| arg.ty.kind).chain([routine.result.ty.kind]);
                used.extend(types.map(|kind| (Part::Whole, self.has_type(kind))));
            }
            Descriptor::Extension(other) => {
                used.push((
                    Part::Whole,
                    Extension::named(&other.name).and_then(Extension::requires) == Some(self.name),
                ));
            }
            Descriptor::Type(ty) => {
                used.extend(ty.domain().map(|domain| (Part::Whole, self.has_type(domain.base.kind))));
                let fields = (1..).zip(ty.fields().unwrap_or_default());
                used.extend(
                    fields.map(|(position, field)| (Part::Column(position), self.has_type(field.ty.kind))),
                );
            }
            _ => {}
        }
        used.extend(dependent.queries().into_iter().map(|(part, text)| (part, self.is_used_in(text))));
        used.into_iter().filter_map(|(part, is_used)| is_used.then_some(part)).collect()
    }

    /// Adds the parts of a relation, except its queries, each with whether it uses this extension.
    fn add_relation_parts(&self, dependent: &TableDesc, used: &mut Vec<(Part, bool)>) {
        for column in &dependent.columns {
            let part = if dependent.view.is_some() { Part::Whole } else { Part::Column(column.attnum) };
            used.push((part, column.ty.domain().is_none() && self.has_type(column.ty.kind)));
            used.extend(column.generated.iter().map(|generated| (part, self.is_used_in(&generated.text))));
            used.extend(
                column.default.iter().map(|text| (Part::Default(column.attnum), self.is_used_in(text))),
            );
        }
        for index in &dependent.indexes {
            let part = if index.constraint { Part::Constraint(index.id) } else { Part::Index(index.id) };
            used.extend(index.expressions().map(|expression| (part, self.is_used_in(&expression.text))));
            used.extend(
                index.columns.iter().map(|key| (part, self.has_opclass(index.method, key, dependent))),
            );
        }
        used.extend(
            dependent
                .checks
                .iter()
                .map(|check| (Part::Constraint(check.id), self.is_used_in(&check.condition))),
        );
        for trigger in &dependent.triggers {
            used.extend(
                trigger.condition.iter().map(|text| (Part::Trigger(trigger.id), self.is_used_in(text))),
            );
        }
    }

    fn has_type(&self, kind: TypeKind) -> bool {
        kind.extension() == Some(self.name)
    }

    /// Returns whether an index column uses an operator class of this extension.
    fn has_opclass(&self, method: IndexMethod, key: &IndexColumn, table: &TableDesc) -> bool {
        let kind = key.ty(table).kind;
        let is_scalar = !kind.is_array()
            && !matches!(kind.repr(), Repr::Range | Repr::Multirange)
            && !matches!(
                kind,
                TypeKind::Jsonb | TypeKind::TsVector | TypeKind::Hstore | TypeKind::Ltree | TypeKind::Cube
            );
        match (self.name, key.opclass.as_deref()) {
            ("vector", _) => method.is_vector(),
            (_, Some(class)) => extension_of_class(class) == Some(self.name),
            ("btree_gist", None) => method == IndexMethod::Gist && is_scalar,
            ("btree_gin", None) => method == IndexMethod::Gin && is_scalar,
            _ => false,
        }
    }

    /// Returns whether a stored definition calls one of the extension's functions or uses its type.
    fn is_used_in(&self, text: &StoredDefinition) -> bool {
        // `gen_random_uuid` is also a core function of PostgreSQL.
        let is_member = |name: &str| name != "gen_random_uuid" && matches_function(self.functions, name);
        let mut uses = |expr: &Expr| match expr.form.call().map(|call| call.function) {
            Some(Function::BuiltIn(oid)) => {
                routine_by_oid(oid).is_some_and(|routine| is_member(routine.name()))
                    || function_by_oid(oid).is_some_and(|function| function.extension == Some(self.name))
            }
            _ => {
                matches!(expr.form, Form::Const(_) | Form::Cast(_))
                    && expr.ty.domain().is_none()
                    && self.has_type(expr.ty.kind)
            }
        };
        Definition::read(text, |definition| definition.roots().any(|root| root.find(&mut uses).is_some()))
            .unwrap_or(false)
    }
}

fn matches_function(functions: &[&str], name: &str) -> bool {
    functions.iter().any(|entry| *entry == name || entry.ends_with('_') && name.starts_with(entry))
}

/// Returns whether a function belongs to an extension, in which case any schema may qualify its
/// name.
pub fn has_function(name: &str) -> bool {
    AVAILABLE.iter().any(|extension| matches_function(extension.functions, name))
}

impl Catalog {
    /// Returns whether `name` is a view of an extension that is installed in `schema`.
    pub fn has_extension_view(&self, schema: Oid, name: &str) -> bool {
        let mut extensions = self.extensions().filter(|extension| extension.schema == schema);
        extensions.any(|entry| Extension::named(&entry.name).is_some_and(|found| found.views.contains(&name)))
    }
}

/// Returns whether `name` is an extension function that Cairn does not implement.
pub(crate) fn is_unsupported_function(name: &str) -> bool {
    matches_function(&UNSUPPORTED_FUNCTIONS, name)
}

impl Catalog {
    /// Returns the installed extensions in OID order.
    pub fn extensions(&self) -> impl Iterator<Item = &Arc<ExtensionDesc>> {
        record(|| Lookup::Extensions);
        self.unrecorded_between(ObjectKey::Auxiliary, ObjectKey::Auxiliary)
            .filter_map(Descriptor::as_extension)
    }

    /// Returns `pg_extension.extnamespace` for an extension of the current database.
    pub fn extension_schema(&self, extension: &ExtensionDesc) -> Oid {
        if extension.schema == self.database { crate::oids::PG_CATALOG } else { extension.schema }
    }

    /// Returns the members of an extension in OID order.
    pub fn extension_members(&self, extension: Oid) -> impl Iterator<Item = &Descriptor> {
        self.objects_with(ObjectKey::MemberOf(extension))
    }

    /// Returns the domain of an installed extension.
    pub fn extension_domain(&self, name: &str) -> Option<&Arc<TypeDesc>> {
        let domain = Extension::named(name)?.domain()?;
        self.find_type(self.extensions().find(|found| found.name == name)?.schema, domain.name)
    }

    /// Returns the extension whose domain a type is.
    pub fn extension_of_domain(&self, ty: &TypeDesc) -> Option<&Arc<ExtensionDesc>> {
        self.extensions().find(|found| self.extension_domain(&found.name).is_some_and(|own| own.id == ty.id))
    }

    /// Returns the objects in the current database that use an extension's types, functions or
    /// operator classes. Those have no descriptors, so ordinary dependencies do not cover them.
    pub fn extension_dependents(&self, name: &str) -> Vec<ObjectRef> {
        let Some(extension) = Extension::named(name) else { return Vec::new() };
        let objects = self.all().filter(|object| self.database_of(object) == self.database);
        let parts = |dependent: &Descriptor| {
            let object = dependent.id;
            extension.parts_using(dependent).into_iter().map(move |part| ObjectRef { object, part })
        };
        objects.flat_map(parts).collect()
    }
}
