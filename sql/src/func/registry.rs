//! Look-up of builtins by name and symbol.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::support::{SUPPORT, Support};
use super::{
    Builtin, array, bits, buckets, catalog, comparison, crypto, datetime, enums, fuzzy, hash, hstore,
    index_property, json, large_object, math, network, number, range, rights, search, send, session, string,
    transition, trigonometry, trigram, unaccent, uuid, waiting, word,
};
use crate::types::{Repr, TypeKind};

/// The lists of builtins that have names.
static LISTS: &[&[&[Builtin]]] = &[
    comparison::LISTS,
    math::LISTS,
    string::LISTS,
    array::LISTS,
    datetime::LISTS,
    session::LISTS,
    catalog::LISTS,
    rights::LISTS,
    index_property::LISTS,
    waiting::LISTS,
    large_object::LISTS,
    enums::LISTS,
    json::LISTS,
    network::LISTS,
    bits::LISTS,
    range::LISTS,
    search::LISTS,
    trigram::LISTS,
    unaccent::LISTS,
    fuzzy::LISTS,
    crypto::LISTS,
    uuid::LISTS,
    hstore::LISTS,
    word::LISTS,
    hash::LISTS,
    number::LISTS,
    buckets::LISTS,
    trigonometry::LISTS,
    send::LISTS,
    transition::LISTS,
];

const FIRST_OID: u32 = 8_000;

static ORDERED: LazyLock<Vec<&'static Builtin>> =
    LazyLock::new(|| LISTS.iter().flat_map(|lists| lists.iter()).flat_map(|list| list.iter()).collect());

static BY_NAME: LazyLock<BTreeMap<&'static str, Vec<&'static Builtin>>> = LazyLock::new(|| {
    let mut map: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for builtin in ORDERED.iter().copied() {
        map.entry(builtin.name).or_default().push(builtin);
    }
    map
});

static BY_SYMBOL: LazyLock<BTreeMap<&'static str, Vec<&'static Builtin>>> = LazyLock::new(|| {
    let mut map: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for builtin in ORDERED.iter().copied().filter(|b| !b.symbol.is_empty()) {
        map.entry(builtin.symbol).or_default().push(builtin);
    }
    map
});

/// All functions of a name, in a fixed order.
pub fn lookup_function(name: &str) -> &'static [&'static Builtin] {
    BY_NAME.get(name).map_or(&[], Vec::as_slice)
}

/// All operators of a symbol: two arguments, or one for a prefix operator.
pub fn lookup_operator(symbol: &str) -> &'static [&'static Builtin] {
    let symbol = if symbol == "!=" { "<>" } else { symbol };
    BY_SYMBOL.get(symbol).map_or(&[], Vec::as_slice)
}

/// An operator between two values of a type.
pub fn operator_between(symbol: &str, kind: TypeKind) -> Option<&'static Builtin> {
    let kind = match kind.repr() {
        Repr::Range => TypeKind::AnyRange,
        Repr::Multirange => TypeKind::AnyMultirange,
        _ => kind,
    };
    lookup_operator(symbol).iter().copied().find(|operator| operator.args == [kind, kind])
}

/// All functions with the OIDs that the catalog gives them.
pub fn all_functions() -> impl Iterator<Item = (u32, &'static Builtin)> {
    ORDERED.iter().enumerate().map(|(i, b)| (FIRST_OID + i as u32, *b))
}

/// The OID of a function.
pub fn oid_of(function: &'static Builtin) -> Option<u32> {
    all_functions().find(|(_, known)| std::ptr::eq(*known, function)).map(|(oid, _)| oid)
}

/// The same of those that are not called by SQL.
pub fn support_functions() -> impl Iterator<Item = (u32, &'static Support)> {
    let first = FIRST_OID + ORDERED.len() as u32;
    SUPPORT.iter().enumerate().map(move |(i, support)| (first + i as u32, support))
}

/// OID, name, symbol (of an operator) and argument types of each function.
pub fn signatures() -> impl Iterator<Item = (u32, &'static str, &'static str, Vec<u32>)> {
    let oids = |kinds: &[TypeKind]| -> Vec<u32> { kinds.iter().map(|kind| kind.oid()).collect() };
    let functions = all_functions().map(move |(oid, f)| (oid, f.name, f.symbol, oids(f.args)));
    functions.chain(support_functions().map(|(oid, f)| (oid, f.name.as_str(), "", f.args.clone())))
}

/// A function's name by OID.
pub fn proc_name(oid: u32) -> Option<&'static str> {
    let index = oid.checked_sub(FIRST_OID)? as usize;
    match ORDERED.get(index) {
        Some(builtin) => Some(builtin.name),
        None => SUPPORT.get(index - ORDERED.len()).map(|support| support.name.as_str()),
    }
}

/// The first function of each name. The catalog asks for eight of them in each row of `pg_type`.
static OIDS: LazyLock<BTreeMap<&'static str, u32>> = LazyLock::new(|| {
    let mut map = BTreeMap::new();
    let support = support_functions().map(|(oid, support)| (support.name.as_str(), oid));
    for (name, oid) in all_functions().map(|(oid, function)| (function.name, oid)).chain(support) {
        map.entry(name).or_insert(oid);
    }
    map
});

/// The OID of the first function of a name.
pub fn proc_oid(name: &str) -> Option<u32> {
    OIDS.get(name).copied()
}

#[cfg(test)]
mod tests {
    #[test]
    fn signatures_are_unique() {
        let mut known = std::collections::BTreeSet::new();
        for (_, function) in super::all_functions() {
            assert!(known.insert((function.name, function.args)), "{}{:?}", function.name, function.args);
        }
    }
}
