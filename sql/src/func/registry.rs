//! Look-up of builtins by name and symbol.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::support::{SUPPORT, Support};
use super::{
    Builtin, array, bits, buckets, catalog, comparison, crypto, datetime, enums, fuzzy, hash, hstore,
    index_property, information_schema, json, large_object, math, network, number, range, rights, search,
    send, session, string, table_activity, transition, trigonometry, trigram, unaccent, uuid, waiting, word,
};
use crate::catalog::facts::{FUNCTIONS, Names, OPERATORS};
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
    table_activity::LISTS,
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
    information_schema::LISTS,
];

/// What PostgreSQL does not have is numbered from here on, by its place in the lists: another build may number it otherwise.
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

/// All functions with the OIDs that the catalog gives them: PostgreSQL's, where it has them.
pub fn all_functions() -> impl Iterator<Item = (u32, &'static Builtin)> {
    static OIDS: LazyLock<Vec<u32>> = LazyLock::new(|| {
        let theirs = |function: &Builtin| {
            let open = |kind: &TypeKind| if *kind == TypeKind::Any { TypeKind::AnyElement } else { *kind };
            let as_open =
                || FUNCTIONS.find(function.name, &function.args.iter().map(open).collect::<Vec<_>>());
            FUNCTIONS.find(function.name, function.args).or_else(as_open)
        };
        ORDERED.iter().zip(FIRST_OID..).map(|(function, own)| theirs(function).unwrap_or(own)).collect()
    });
    OIDS.iter().copied().zip(ORDERED.iter().copied())
}

/// The OID of a function.
pub fn oid_of(function: &'static Builtin) -> Option<u32> {
    all_functions().find(|(_, known)| std::ptr::eq(*known, function)).map(|(oid, _)| oid)
}

/// The operators that PostgreSQL does not have, each with the OID of its function.
pub fn own_operators() -> impl Iterator<Item = (u32, &'static Builtin)> {
    all_functions().filter(|(_, function)| {
        let symbol = function.symbol;
        let is_syntax = symbol.starts_with(char::is_alphabetic) || symbol == "[]";
        !symbol.is_empty() && !is_syntax && OPERATORS.find(symbol, function.args).is_none()
    })
}

/// The OID of an operator.
pub fn operator_oid(symbol: &str, operands: &[TypeKind]) -> Option<u32> {
    let own = || own_operators().find(|(_, own)| own.symbol == symbol && own.args == operands);
    OPERATORS.find(symbol, operands).or_else(|| own().map(|(oid, _)| oid))
}

/// The functions of extensions' types that are not called by SQL.
pub fn support_functions() -> impl Iterator<Item = (u32, &'static Support)> {
    let first = FIRST_OID + ORDERED.len() as u32;
    SUPPORT.iter().enumerate().map(move |(i, support)| (first + i as u32, support))
}

/// Functions or operators, as `regproc` and its like tell them: PostgreSQL's and then Cairn's own.
pub struct Signatures {
    by_oid: BTreeMap<u32, (&'static str, Vec<u32>)>,
    by_name: BTreeMap<&'static str, Vec<u32>>,
}

/// Those of functions.
pub static OF_FUNCTIONS: LazyLock<Signatures> = LazyLock::new(|| {
    let own = all_functions()
        .filter(|(oid, _)| *oid >= FIRST_OID)
        .map(|(oid, own)| (oid, own.name, oids(own.args)));
    let support = support_functions().map(|(oid, own)| (oid, own.name.as_str(), own.args.clone()));
    Signatures::new(&FUNCTIONS, own.chain(support).collect())
});

/// Those of operators.
pub static OF_OPERATORS: LazyLock<Signatures> = LazyLock::new(|| {
    Signatures::new(&OPERATORS, own_operators().map(|(oid, own)| (oid, own.symbol, oids(own.args))).collect())
});

fn oids(kinds: &[TypeKind]) -> Vec<u32> {
    kinds.iter().map(|kind| kind.oid()).collect()
}

impl Signatures {
    fn new(theirs: &Names, own: Vec<(u32, &'static str, Vec<u32>)>) -> Signatures {
        let mut all = Signatures { by_oid: BTreeMap::new(), by_name: BTreeMap::new() };
        for (oid, name, args) in theirs.all().map(|one| (one.oid, one.name, one.args.clone())).chain(own) {
            all.by_name.entry(name).or_default().push(oid);
            all.by_oid.insert(oid, (name, args));
        }
        all
    }

    /// The name and the argument types of an OID.
    pub fn get(&self, oid: u32) -> Option<(&'static str, &[u32])> {
        self.by_oid.get(&oid).map(|(name, args)| (*name, args.as_slice()))
    }

    /// The OIDs of a name.
    pub fn named(&self, name: &str) -> &[u32] {
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    /// Whether a name alone does not tell which one is meant. What Cairn adds to a name of PostgreSQL's does not count.
    pub fn is_ambiguous(&self, name: &str) -> bool {
        matches!(self.named(name), [first, second, ..] if (*first < FIRST_OID) == (*second < FIRST_OID))
    }
}

/// The OID of the first function of a name.
pub fn proc_oid(name: &str) -> Option<u32> {
    OF_FUNCTIONS.named(name).first().copied()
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
