//! Support functions that the catalog refers to: the I/O functions of types, access method handlers
//! and selectivity estimators. SQL can call only those in `type_io`.
//!
//! Drivers look at their names to decide how to transfer values of a type.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use cairn_sql_types::TypeKind;
use cairn_sql_types::bootstrap::{self, FUNCTIONS};

use super::lookup_function;

/// OID of PostgreSQL's pseudo-type `internal`.
const INTERNAL: u32 = 2281;

/// An I/O function of an extension type. It has no fixed OID in PostgreSQL.
#[derive(Debug)]
pub struct TypeIoFunction {
    pub name: String,
    /// OIDs of its argument types.
    pub args: Vec<u32>,
    /// OID of its result type.
    pub result: u32,
}

/// The I/O function columns of `pg_type`, each with the suffix of the function names.
pub const IO_FUNCTIONS: [(&str, &str); 4] =
    [("typinput", "in"), ("typoutput", "out"), ("typreceive", "recv"), ("typsend", "send")];

/// The extension types, each with the prefix of its I/O function names.
pub const EXTENSION_PREFIXES: [(TypeKind, &str); 15] = [
    (TypeKind::Citext, "citext"),
    (TypeKind::Hstore, "hstore_"),
    (TypeKind::Ltree, "ltree_"),
    (TypeKind::Lquery, "lquery_"),
    (TypeKind::Ltxtquery, "ltxtq_"),
    (TypeKind::QueryInt, "bqarr_"),
    (TypeKind::Cube, "cube_"),
    (TypeKind::Vector, "vector_"),
    (TypeKind::HalfVec, "halfvec_"),
    (TypeKind::SparseVec, "sparsevec_"),
    (TypeKind::Geometry, "geometry_"),
    (TypeKind::Geography, "geography_"),
    (TypeKind::Box2d, "box2d_"),
    (TypeKind::Box3d, "box3d_"),
    (TypeKind::Spheroid, "spheroid_"),
];

/// Name prefixes of PostgreSQL's selectivity estimators. The last two have no join estimator.
const ESTIMATORS: [&str; 24] = [
    "eq",
    "neq",
    "scalarlt",
    "scalarle",
    "scalargt",
    "scalarge",
    "area",
    "position",
    "cont",
    "arraycont",
    "like",
    "nlike",
    "iclike",
    "icnlike",
    "regexeq",
    "regexne",
    "icregexeq",
    "icregexne",
    "prefix",
    "matching",
    "network",
    "tsmatch",
    "range",
    "multirange",
];

fn estimators(joins: bool) -> impl Iterator<Item = String> {
    let (count, suffix) = if joins { (ESTIMATORS.len() - 2, "joinsel") } else { (ESTIMATORS.len(), "sel") };
    ESTIMATORS[..count].iter().map(move |prefix| format!("{prefix}{suffix}"))
}

/// Returns whether `name` is valid in the `RESTRICT` clause of `CREATE OPERATOR`, or in the `JOIN`
/// clause if `joins` is set.
pub fn is_estimator(name: &str, joins: bool) -> bool {
    estimators(joins).any(|estimator| estimator == name)
}

/// The I/O functions of extension types, in a fixed order.
pub static EXTENSION_SUPPORT: LazyLock<Vec<TypeIoFunction>> = LazyLock::new(|| {
    let io_functions = |(kind, prefix): (TypeKind, &str)| {
        let [type_oid, cstring, bytea] = [kind, TypeKind::Cstring, TypeKind::Bytea].map(TypeKind::oid);
        let types = [(cstring, type_oid), (type_oid, cstring), (INTERNAL, type_oid), (type_oid, bytea)];
        let support = |((_, suffix), (arg, result)): ((&str, &str), (u32, u32))| TypeIoFunction {
            name: format!("{prefix}{suffix}"),
            args: vec![arg],
            result,
        };
        IO_FUNCTIONS.into_iter().zip(types).map(support).collect::<Vec<_>>()
    };
    // Skip those that are also regular builtins.
    EXTENSION_PREFIXES
        .into_iter()
        .flat_map(io_functions)
        .filter(|support| lookup_function(&support.name).is_empty())
        .collect()
});

/// OIDs of the support functions of core PostgreSQL.
pub static CORE_SUPPORT_OIDS: LazyLock<BTreeSet<u32>> = LazyLock::new(|| {
    let handlers = ["heap_tableam_", "bt", "hash", "gist", "gin", "spg", "brin"]
        .map(|prefix| format!("{prefix}handler"));
    let user_type_io = ["enum", "domain"]
        .into_iter()
        .flat_map(|prefix| IO_FUNCTIONS.map(|(_, suffix)| format!("{prefix}_{suffix}")));
    let names = handlers.into_iter().chain(user_type_io).chain(estimators(false)).chain(estimators(true));
    let named = names.filter_map(|name| FUNCTIONS.named(&name).next().map(|function| function.oid));
    let types = bootstrap::TYPES.iter().filter(|(oid, _)| TypeKind::from_oid(**oid).is_some());
    // Skip the type's OID and name.
    let builtin_type_io =
        types.flat_map(|(_, fact)| fact.cells().skip(2)).filter_map(|(_, oid)| oid?.parse::<u32>().ok());
    named.chain(builtin_type_io).collect()
});

/// Returns whether a support function has this name and `count` arguments.
pub fn is_support(name: &str, count: usize) -> bool {
    FUNCTIONS
        .named(name)
        .any(|function| function.args.len() == count && CORE_SUPPORT_OIDS.contains(&function.oid))
        || EXTENSION_SUPPORT.iter().any(|support| support.name == name && support.args.len() == count)
}
