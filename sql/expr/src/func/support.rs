//! Functions that the catalog names and SQL does not call: what reads and writes values of each type, the handlers of access
//! methods, and what estimates for operators. Drivers tell by their names how a type is sent.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use super::lookup_function;
use crate::types::facts::FUNCTIONS;
use crate::types::{TypeKind, facts};

/// PostgreSQL's type `internal`, which no value of SQL has.
const INTERNAL: u32 = 2281;

/// One of an extension's type, which has no OID in PostgreSQL.
#[derive(Debug)]
pub struct Support {
    /// Name.
    pub name: String,
    /// OIDs of its argument types.
    pub args: Vec<u32>,
    /// OID of its result type.
    pub result: u32,
}

/// The columns of `pg_type` for what reads and writes values, with the endings of these functions' names.
pub const CONVERSIONS: [(&str, &str); 4] =
    [("typinput", "in"), ("typoutput", "out"), ("typreceive", "recv"), ("typsend", "send")];

/// The types of extensions, with the beginnings of those names.
pub const STEMS: [(TypeKind, &str); 2] = [(TypeKind::Citext, "citext"), (TypeKind::Hstore, "hstore_")];

/// What they are told and tell who estimate for PostgreSQL's planner how many rows an operator lets through, by the beginnings of
/// their names. The last ones know of no joins.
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
    let (count, end) = if joins { (ESTIMATORS.len() - 2, "joinsel") } else { (ESTIMATORS.len(), "sel") };
    ESTIMATORS[..count].iter().map(move |stem| format!("{stem}{end}"))
}

/// Whether RESTRICT, or JOIN, of an operator may name a function.
pub fn is_estimator(name: &str, joins: bool) -> bool {
    estimators(joins).any(|known| known == name)
}

/// Those of extensions' types, in a fixed order.
pub static SUPPORT: LazyLock<Vec<Support>> = LazyLock::new(|| {
    let of_type = |(kind, stem): (TypeKind, &str)| {
        let [own, cstring, bytea] = [kind, TypeKind::Cstring, TypeKind::Bytea].map(TypeKind::oid);
        let types = [(cstring, own), (own, cstring), (INTERNAL, own), (own, bytea)];
        let support = |((_, end), (arg, result)): ((&str, &str), (u32, u32))| Support {
            name: format!("{stem}{end}"),
            args: vec![arg],
            result,
        };
        CONVERSIONS.into_iter().zip(types).map(support).collect::<Vec<_>>()
    };
    // Some are called by SQL, too.
    STEMS.into_iter().flat_map(of_type).filter(|support| lookup_function(&support.name).is_empty()).collect()
});

/// OIDs of those that are PostgreSQL's.
pub static NAMED: LazyLock<BTreeSet<u32>> = LazyLock::new(|| {
    let handlers =
        ["heap_tableam_", "bt", "hash", "gist", "gin", "spg", "brin"].map(|stem| format!("{stem}handler"));
    let of_users =
        ["enum", "domain"].into_iter().flat_map(|stem| CONVERSIONS.map(|(_, end)| format!("{stem}_{end}")));
    let names = handlers.into_iter().chain(of_users).chain(estimators(false)).chain(estimators(true));
    let named = names.filter_map(|name| FUNCTIONS.named(&name).next().map(|function| function.oid));
    let types = facts::TYPES.iter().filter(|(oid, _)| TypeKind::from_oid(**oid).is_some());
    // Behind its OID and its name.
    let of_types =
        types.flat_map(|(_, fact)| fact.cells().skip(2)).filter_map(|(_, oid)| oid?.parse::<u32>().ok());
    named.chain(of_types).collect()
});

/// Whether one of them has this name, and takes so many arguments.
pub fn is_support(name: &str, count: usize) -> bool {
    FUNCTIONS.named(name).any(|function| function.args.len() == count && NAMED.contains(&function.oid))
        || SUPPORT.iter().any(|support| support.name == name && support.args.len() == count)
}
