//! Names of the PostgreSQL 18 objects that Cairn does not implement.
//!
//! A statement that uses one of them fails with "not supported" instead of "does not exist". The
//! lists are consulted only after a name lookup has failed. A golden test in `server/tests/golden`
//! checks them against PostgreSQL's catalog.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use cairn_sql_expr::func::lookup_function;
use cairn_sql_expr::func::support::is_support;
use cairn_sql_types::{Category, Repr, TypeKind};

use crate::descriptor::extension;

/// Entries are `name`, or `name/3` if Cairn supports the function with other argument counts.
static FUNCTIONS: LazyLock<BTreeSet<&str>> =
    LazyLock::new(|| include_str!("functions.txt").split_whitespace().collect());
/// Entries are `left,symbol,right`, or `symbol,right` for a prefix operator.
const OPERATORS: &str = include_str!("operators.txt");
/// Entries are `schema.name`.
const RELATIONS: &str = include_str!("relations.txt");
const SETTINGS: &str = include_str!("settings.txt");
const TYPES: &str = include_str!("types.txt");

/// Returns whether a call that matched no function may refer to an unsupported function of
/// PostgreSQL or of one of its extensions.
pub fn is_function(name: &str, args: &[TypeKind]) -> bool {
    let name = name.strip_prefix("pg_catalog.").unwrap_or(name);
    FUNCTIONS.contains(name)
        || FUNCTIONS.contains(format!("{name}/{}", args.len()).as_str())
        || name == "length" && args.iter().any(|kind| kind.category() == Category::Geometric)
        || extension::is_unsupported_function(name)
        // Support functions appear in the system catalogs but cannot be called.
        || lookup_function(name).is_empty() && is_support(name, args.len())
}

/// Returns whether PostgreSQL has this operator and Cairn does not.
pub fn is_operator(symbol: &str, operands: &[TypeKind]) -> bool {
    // The variants of the operators of `ltree` that use no index.
    if matches!(symbol, "^@>" | "^<@" | "^~" | "^?" | "^@")
        && operands.iter().any(|kind| kind.extension() == Some("ltree"))
    {
        return true;
    }
    if operands.contains(&TypeKind::Geometry) && is_listed("<#> &&& ~~= <<->> |=| &/& <<@ @>> ~==", symbol) {
        return true;
    }
    let type_matches = |(name, kind): (&&str, &TypeKind)| match kind.repr() {
        Repr::Record => *name == "record",
        _ => *kind == TypeKind::Unknown || *name == kind.name(),
    };
    let entry_matches = |listed: &str| {
        let mut types: Vec<&str> = listed.split(',').collect();
        let entry_symbol = types.remove(types.len() - 2);
        entry_symbol == symbol
            && types.len() == operands.len()
            && types.iter().zip(operands).all(type_matches)
    };
    OPERATORS.split_whitespace().filter(|listed| listed.contains(symbol)).any(entry_matches)
}

/// Returns whether this is an unsupported cast, that is, one between geometric types.
pub fn is_cast(from: TypeKind, to: TypeKind) -> bool {
    [from, to].iter().all(|kind| kind.category() == Category::Geometric || *kind == TypeKind::Geometry)
}

/// Returns whether PostgreSQL has this system table or view and Cairn does not.
pub fn is_relation(schema: Option<&str>, name: &str) -> bool {
    is_listed(RELATIONS, &format!("{}.{name}", schema.unwrap_or("pg_catalog")))
}

/// Returns whether PostgreSQL has this configuration parameter and Cairn does not.
pub fn is_setting(name: &str) -> bool {
    is_listed(SETTINGS, &name.to_ascii_lowercase())
}

/// Returns whether PostgreSQL has this type and Cairn does not.
pub fn is_type(name: &str) -> bool {
    is_listed(TYPES, name)
}

fn is_listed(list: &str, name: &str) -> bool {
    list.split_whitespace().any(|listed| listed == name)
}
