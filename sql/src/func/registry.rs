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

/// Functions that core PostgreSQL lacks have OIDs from here on; see [`own_oid`].
const FIRST_OID: u32 = 8_000;

/// OIDs of the functions that `oids.txt` does not list.
const HASHED_OIDS: std::ops::Range<u32> = 9_700..11_000;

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
        ORDERED.iter().map(|f| theirs(f).unwrap_or_else(|| own_oid(f.name, f.args))).collect()
    });
    OIDS.iter().copied().zip(ORDERED.iter().copied())
}

/// Returns the OID of a built-in function that core PostgreSQL lacks, such as an extension's.
///
/// Rows store these OIDs as `regproc`, so they must be equal in all builds. They come from
/// `oids.txt`, or else from a hash of the signature. If a new function's hash collides with
/// another, give it a free number in that file.
pub fn own_oid(name: &str, args: &[TypeKind]) -> u32 {
    oid_of_signature(name, &oids(args))
}

fn oid_of_signature(name: &str, args: &[u32]) -> u32 {
    static LISTED: LazyLock<BTreeMap<&str, u32>> = LazyLock::new(|| {
        let lines = include_str!("oids.txt").lines().filter(|line| !line.starts_with('#'));
        let entries = lines.filter_map(|line| line.split_once(' '));
        entries
            .map(|(oid, signature)| (signature, oid.parse().expect("each line starts with an OID")))
            .collect()
    });
    let signature = args.iter().fold(name.to_owned(), |text, arg| format!("{text} {arg}"));
    let hash = signature.bytes().fold(0_u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
    let hashed = HASHED_OIDS.start + hash % (HASHED_OIDS.end - HASHED_OIDS.start);
    LISTED.get(signature.as_str()).copied().unwrap_or(hashed)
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
    SUPPORT.iter().map(|support| (oid_of_signature(&support.name, &support.args), support))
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
        let mut oids = std::collections::BTreeSet::new();
        for (oid, function) in super::all_functions() {
            assert!(oid < super::FIRST_OID || oids.insert(oid), "list {} in oids.txt", function.name);
            assert!(known.insert((function.name, function.args)), "{}{:?}", function.name, function.args);
        }
    }
}
