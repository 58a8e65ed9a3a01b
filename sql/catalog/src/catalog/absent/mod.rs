//! What PostgreSQL 15 has and Cairn has not, by name: whoever asks for it hears that it is not supported, not that there is no
//! such thing.
//!
//! The lists are looked at only once a name was not found. `server/tests/golden/absent.rs` holds them against PostgreSQL's
//! catalog.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use super::extension;
use crate::func::lookup_function;
use crate::func::support::is_support;
use crate::types::{Category, Repr, TypeKind};

/// `name`, or `name/3` where Cairn has it with other numbers of arguments.
static FUNCTIONS: LazyLock<BTreeSet<&str>> =
    LazyLock::new(|| include_str!("functions.txt").split_whitespace().collect());
/// `left,symbol,right` or `symbol,right`.
const OPERATORS: &str = include_str!("operators.txt");
/// `schema.name`
const RELATIONS: &str = include_str!("relations.txt");
const SETTINGS: &str = include_str!("settings.txt");
const TYPES: &str = include_str!("types.txt");

/// Whether a call that no function takes may be one of PostgreSQL's, or of one of its extensions'.
pub fn is_function(name: &str, args: &[TypeKind]) -> bool {
    let name = name.strip_prefix("pg_catalog.").unwrap_or(name);
    FUNCTIONS.contains(name)
        || FUNCTIONS.contains(format!("{name}/{}", args.len()).as_str())
        || name == "length" && args.iter().any(|kind| kind.category() == Category::Geometric)
        || extension::lacks_function(name)
        // These are only named by the catalog.
        || lookup_function(name).is_empty() && is_support(name, args.len())
}

/// The same of an operator.
pub fn is_operator(symbol: &str, operands: &[TypeKind]) -> bool {
    let is_of = |(name, kind): (&&str, &TypeKind)| match kind.repr() {
        Repr::Record => *name == "record",
        _ => *kind == TypeKind::Unknown || *name == kind.name(),
    };
    let is_meant = |listed: &str| {
        let mut types: Vec<&str> = listed.split(',').collect();
        let own = types.remove(types.len() - 2);
        own == symbol && types.len() == operands.len() && types.iter().zip(operands).all(is_of)
    };
    OPERATORS.split_whitespace().filter(|listed| listed.contains(symbol)).any(is_meant)
}

/// The same of a cast: those between figures.
pub fn is_cast(from: TypeKind, to: TypeKind) -> bool {
    [from, to].iter().all(|kind| kind.category() == Category::Geometric)
}

/// The same of a table or view of the system.
pub fn is_relation(schema: Option<&str>, name: &str) -> bool {
    is_in(RELATIONS, &format!("{}.{name}", schema.unwrap_or("pg_catalog")))
}

/// The same of a setting.
pub fn is_setting(name: &str) -> bool {
    is_in(SETTINGS, &name.to_ascii_lowercase())
}

/// The same of a type.
pub fn is_type(name: &str) -> bool {
    is_in(TYPES, name)
}

fn is_in(list: &str, name: &str) -> bool {
    list.split_whitespace().any(|listed| listed == name)
}
