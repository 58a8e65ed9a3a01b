//! Lookup of builtins by name, operator symbol and OID.
//!
//! A builtin that exists in core PostgreSQL has the same OID as there. For all others, see
//! [`cairn_function_oid`].

use std::collections::BTreeMap;
use std::sync::{LazyLock, OnceLock};

use cairn_sql_types::bootstrap::{FUNCTIONS, OPERATORS};
use cairn_sql_types::regproc::{self, BuiltinSignatures, FIRST_CAIRN_OID, Signatures};
use cairn_sql_types::{Repr, TypeKind};

use super::contrib::{fuzzystrmatch, hstore, pg_trgm, pgcrypto, unaccent, uuid_ossp};
use super::support::{EXTENSION_SUPPORT, TypeIoFunction};
use super::{
    Builtin, TableFunction, array, bits, buckets, comparison, datetime, enums, hash, json, large_object,
    math, misc_types, network, number, range, search, send, sequence, string, transition, trigonometry,
    waiting,
};

/// All builtins that can be called by name, grouped by module.
static LISTS: &[&[&[Builtin]]] =
    &[comparison::LISTS, math::LISTS, string::LISTS, array::LISTS, datetime::LISTS, sequence::LISTS];

/// The lists that follow the [`SystemFunctions`]. The order decides between overloads.
static LATER_LISTS: &[&[&[Builtin]]] = &[
    waiting::LISTS,
    large_object::LISTS,
    enums::LISTS,
    json::LISTS,
    network::LISTS,
    bits::LISTS,
    range::LISTS,
    search::LISTS,
    pg_trgm::LISTS,
    unaccent::LISTS,
    fuzzystrmatch::LISTS,
    pgcrypto::LISTS,
    uuid_ossp::LISTS,
    hstore::LISTS,
    misc_types::LISTS,
    hash::LISTS,
    number::LISTS,
    buckets::LISTS,
    trigonometry::LISTS,
    send::LISTS,
    transition::LISTS,
];

/// OIDs of the functions that `oids.txt` does not list.
const HASHED_OIDS: std::ops::Range<u32> = 9_700..11_000;

/// The built-in functions that need the catalog, and are therefore defined in a higher crate.
#[derive(Clone, Copy, Default)]
pub struct SystemFunctions {
    pub scalar: &'static [&'static [&'static [Builtin]]],
    pub table: &'static [&'static [TableFunction]],
}

struct Registry {
    system: SystemFunctions,
    ordered: Vec<&'static Builtin>,
    by_name: BTreeMap<&'static str, Vec<&'static Builtin>>,
    by_symbol: BTreeMap<&'static str, Vec<&'static Builtin>>,
    /// The OIDs of `ordered`. Computed on first use, because that parses the `pg_proc` data.
    oids: OnceLock<Vec<u32>>,
}

impl Registry {
    fn new(system: SystemFunctions) -> Registry {
        let lists = LISTS.iter().chain(system.scalar).chain(LATER_LISTS);
        let ordered: Vec<_> = lists.flat_map(|lists| lists.iter()).flat_map(|list| list.iter()).collect();
        let (mut by_name, mut by_symbol) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
        for builtin in ordered.iter().copied() {
            by_name.entry(builtin.name).or_default().push(builtin);
            if !builtin.symbol.is_empty() {
                by_symbol.entry(builtin.symbol).or_default().push(builtin);
            }
        }
        Registry { system, ordered, by_name, by_symbol, oids: OnceLock::new() }
    }
}

static REGISTRY: OnceLock<Registry> = OnceLock::new();

/// Completes the registry at startup. Only the first call has an effect.
pub fn register(system: SystemFunctions) {
    REGISTRY.get_or_init(|| Registry::new(system));
    regproc::register(BuiltinSignatures { functions: &FUNCTION_SIGNATURES, operators: &OPERATOR_SIGNATURES });
}

/// Returns the registry. Before [`register`], as in the unit tests of the lower crates, it has only
/// the functions of this crate.
fn registry() -> &'static Registry {
    static CORE: LazyLock<Registry> = LazyLock::new(|| Registry::new(SystemFunctions::default()));
    REGISTRY.get().unwrap_or_else(|| &CORE)
}

pub(super) fn registered_table_functions() -> impl Iterator<Item = &'static TableFunction> {
    REGISTRY.get().into_iter().flat_map(|registry| registry.system.table).copied().flatten()
}

/// Returns all overloads of a function, in a fixed order.
pub fn lookup_function(name: &str) -> &'static [&'static Builtin] {
    registry().by_name.get(name).map_or(&[], Vec::as_slice)
}

/// Returns all operators with this symbol, both binary and prefix.
pub fn lookup_operator(symbol: &str) -> &'static [&'static Builtin] {
    let symbol = if symbol == "!=" { "<>" } else { symbol };
    registry().by_symbol.get(symbol).map_or(&[], Vec::as_slice)
}

/// Returns the operator `symbol` whose operands are both of type `kind`.
pub fn operator_between(symbol: &str, kind: TypeKind) -> Option<&'static Builtin> {
    let kind = match kind.repr() {
        Repr::Range => TypeKind::AnyRange,
        Repr::Multirange => TypeKind::AnyMultirange,
        _ => kind,
    };
    lookup_operator(symbol).iter().copied().find(|operator| operator.args == [kind, kind])
}

/// Returns all builtins with their `pg_proc` OIDs.
pub fn all_functions() -> impl Iterator<Item = (u32, &'static Builtin)> {
    let Registry { ordered, oids, .. } = registry();
    let oids = oids.get_or_init(|| {
        let postgres = |function: &Builtin| {
            let to_polymorphic =
                |kind: &TypeKind| if *kind == TypeKind::Any { TypeKind::AnyElement } else { *kind };
            let find_polymorphic = || {
                FUNCTIONS.find(function.name, &function.args.iter().map(to_polymorphic).collect::<Vec<_>>())
            };
            FUNCTIONS.find(function.name, function.args).or_else(find_polymorphic)
        };
        ordered.iter().map(|f| postgres(f).unwrap_or_else(|| cairn_function_oid(f.name, f.args))).collect()
    });
    oids.iter().copied().zip(ordered.iter().copied())
}

/// Returns the OID of a built-in function that core PostgreSQL lacks, such as an extension's.
///
/// Rows store these OIDs as `regproc`, so they must be equal in all builds. They come from
/// `oids.txt`, or else from a hash of the signature. If a new function's hash collides with
/// another, give it a free number in that file.
pub fn cairn_function_oid(name: &str, args: &[TypeKind]) -> u32 {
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

pub fn function_oid(function: &'static Builtin) -> Option<u32> {
    all_functions().find(|(_, known)| std::ptr::eq(*known, function)).map(|(oid, _)| oid)
}

/// Returns the operators that core PostgreSQL lacks. Each uses the OID of its function.
pub fn cairn_operators() -> impl Iterator<Item = (u32, &'static Builtin)> {
    all_functions().filter(|(_, function)| {
        let symbol = function.symbol;
        let is_syntax = symbol.starts_with(char::is_alphabetic) || symbol == "[]";
        !symbol.is_empty() && !is_syntax && OPERATORS.find(symbol, function.args).is_none()
    })
}

/// Returns the `pg_operator` OID of a built-in operator.
pub fn operator_oid(symbol: &str, operands: &[TypeKind]) -> Option<u32> {
    let cairn = || cairn_operators().find(|(_, cairn)| cairn.symbol == symbol && cairn.args == operands);
    OPERATORS.find(symbol, operands).or_else(|| cairn().map(|(oid, _)| oid))
}

/// Returns the support functions of extension types, with their OIDs. They appear in the catalog
/// but cannot be called from SQL.
pub fn support_functions() -> impl Iterator<Item = (u32, &'static TypeIoFunction)> {
    EXTENSION_SUPPORT.iter().map(|support| (oid_of_signature(&support.name, &support.args), support))
}

pub static FUNCTION_SIGNATURES: LazyLock<Signatures> = LazyLock::new(|| {
    let cairn = all_functions()
        .filter(|(oid, _)| *oid >= FIRST_CAIRN_OID)
        .map(|(oid, cairn)| (oid, cairn.name, oids(cairn.args)));
    let support = support_functions().map(|(oid, cairn)| (oid, cairn.name.as_str(), cairn.args.clone()));
    Signatures::new(&FUNCTIONS, cairn.chain(support).collect())
});

pub static OPERATOR_SIGNATURES: LazyLock<Signatures> = LazyLock::new(|| {
    Signatures::new(
        &OPERATORS,
        cairn_operators().map(|(oid, cairn)| (oid, cairn.symbol, oids(cairn.args))).collect(),
    )
});

fn oids(kinds: &[TypeKind]) -> Vec<u32> {
    kinds.iter().map(|kind| kind.oid()).collect()
}

/// Returns the OID of the first overload of the function `name`.
pub fn proc_oid(name: &str) -> Option<u32> {
    FUNCTION_SIGNATURES.oids_by_name(name).first().copied()
}
