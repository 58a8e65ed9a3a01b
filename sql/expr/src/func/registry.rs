//! The registry of built-in routines: scalar functions and operators, aggregates, window functions
//! and set-returning functions. The binder looks them up by name, and the catalogs by OID.
//!
//! To add a routine, add an entry to a list that [`LISTS`] includes. If core PostgreSQL has a
//! routine with the same signature, the new one takes its OID. Otherwise, also add a line to
//! `oids.txt`; the test `every_routine_has_its_own_oid` prints that line.
//!
//! Builtins that only the binder generates, such as [`super::ROW`] and most casts, have no name in
//! SQL and no OID, and are not registered.

use std::collections::BTreeMap;
use std::sync::{LazyLock, OnceLock};

use cairn_sql_types::bootstrap::{FUNCTIONS, OPERATORS};
use cairn_sql_types::regproc::{self, BuiltinSignatures, FIRST_CAIRN_OID, Signatures};
use cairn_sql_types::{Oid, Repr, TypeKind};

use super::contrib::{citext, fuzzystrmatch, hstore, pg_trgm, pgcrypto, postgis, unaccent, uuid_ossp};
use super::support::{EXTENSION_SUPPORT, TypeIoFunction};
use super::{
    Aggregate, Builtin, TableFunction, WindowFunction, aggregate, array, bits, buckets, comparison, datetime,
    enums, event, hash, json, large_object, math, misc_types, network, number, oids, range, search, sequence,
    string, table, transition, trigonometry, type_io, waiting, window,
};

/// The routines of this crate. The overloads of a name are registered in this order.
static LISTS: &[RoutineList] = &[
    RoutineList::Scalar(comparison::LISTS),
    RoutineList::Scalar(math::LISTS),
    RoutineList::Scalar(string::LISTS),
    RoutineList::Since(4, &[RoutineList::Scalar(&[string::SIMILAR_ESCAPE])]),
    RoutineList::Scalar(array::LISTS),
    RoutineList::Scalar(super::array_order::LISTS),
    RoutineList::Scalar(super::random::LISTS),
    RoutineList::Scalar(datetime::LISTS),
    RoutineList::OfCatalog(&[RoutineList::Scalar(sequence::LISTS)]),
    RoutineList::Scalar(waiting::LISTS),
    RoutineList::OfCatalog(&[RoutineList::Scalar(large_object::LISTS)]),
    RoutineList::Scalar(enums::LISTS),
    RoutineList::Scalar(json::LISTS),
    RoutineList::Scalar(network::LISTS),
    RoutineList::Scalar(bits::LISTS),
    RoutineList::Scalar(range::LISTS),
    RoutineList::Scalar(search::LISTS),
    RoutineList::Since(4, &[RoutineList::Scalar(super::contrib::pg_cron::LISTS)]),
    RoutineList::Scalar(pg_trgm::LISTS),
    RoutineList::Scalar(unaccent::LISTS),
    RoutineList::Scalar(fuzzystrmatch::LISTS),
    RoutineList::Scalar(pgcrypto::LISTS),
    RoutineList::Since(
        4,
        &[
            RoutineList::Scalar(&[pgcrypto::cipher::CIPHERS, pgcrypto::openpgp::FUNCTIONS]),
            RoutineList::Table(&[pgcrypto::openpgp::SETS]),
        ],
    ),
    RoutineList::Scalar(uuid_ossp::LISTS),
    RoutineList::Scalar(super::uuid::LISTS),
    RoutineList::Scalar(super::xml::LISTS),
    RoutineList::Since(
        4,
        &[RoutineList::Scalar(super::xml_query::LISTS), RoutineList::Table(&[super::search::STATISTICS])],
    ),
    RoutineList::Scalar(hstore::LISTS),
    RoutineList::Scalar(super::contrib::vector::LISTS),
    RoutineList::Scalar(super::contrib::ltree::LISTS),
    RoutineList::Scalar(super::contrib::intarray::LISTS),
    RoutineList::Scalar(super::contrib::cube::LISTS),
    RoutineList::Scalar(super::contrib::earthdistance::LISTS),
    RoutineList::Since(
        4,
        &[RoutineList::Scalar(postgis::LISTS), RoutineList::Table(&[postgis::collections::SETS])],
    ),
    RoutineList::Scalar(super::geometry::LISTS),
    RoutineList::Scalar(misc_types::LISTS),
    RoutineList::Scalar(hash::LISTS),
    RoutineList::Scalar(number::LISTS),
    RoutineList::Scalar(buckets::LISTS),
    RoutineList::Scalar(trigonometry::LISTS),
    RoutineList::Scalar(transition::LISTS),
    RoutineList::Aggregate(aggregate::AGGREGATES),
    RoutineList::Window(window::FUNCTIONS),
    RoutineList::Table(&[table::FUNCTIONS]),
    RoutineList::Table(json::SETS),
    RoutineList::Table(&[range::SETS, misc_types::SETS, hstore::SETS, search::SETS, event::SETS]),
    RoutineList::Table(&[string::SETS, citext::SETS]),
];

static REGISTRY: OnceLock<Registry> = OnceLock::new();

/// One overload of a built-in routine of any kind.
#[derive(Clone, Copy, Debug)]
pub enum BuiltinRoutine {
    /// A scalar function, which may also implement an operator.
    Scalar(&'static Builtin),
    Aggregate(&'static Aggregate),
    Window(&'static WindowFunction),
    /// A set-returning function.
    Table(&'static TableFunction),
    /// An I/O function of an extension type that SQL cannot call, such as a receive function.
    TypeIo(&'static TypeIoFunction),
}

/// The routines of one kind that a module defines.
#[derive(Clone, Copy)]
pub enum RoutineList {
    Scalar(&'static [&'static [Builtin]]),
    Aggregate(&'static [Aggregate]),
    Window(&'static [WindowFunction]),
    Table(&'static [&'static [TableFunction]]),
    /// Routines that look up objects or roles; see [`reads_catalog`].
    OfCatalog(&'static [RoutineList]),
    /// Routines with names that all nodes know only from this cluster version on. Until then, a
    /// stored definition cannot call them.
    Since(u32, &'static [RoutineList]),
}

#[derive(Default)]
struct Registry {
    /// The routines that SQL can call, in the order of registration.
    callable: Vec<BuiltinRoutine>,
    by_name: BTreeMap<&'static str, Overloads>,
    by_symbol: BTreeMap<&'static str, Vec<&'static Builtin>>,
    /// Built on first use, because that parses PostgreSQL's `pg_proc` data.
    by_oid: OnceLock<BTreeMap<Oid, BuiltinRoutine>>,
}

/// The routines that share a name. They can be of different kinds: `rank` is both an aggregate and
/// a window function.
#[derive(Default)]
struct Overloads {
    scalar: Vec<&'static Builtin>,
    aggregate: Vec<&'static Aggregate>,
    window: Vec<&'static WindowFunction>,
    table: Vec<&'static TableFunction>,
    /// See [`RoutineList::Since`].
    since: u32,
    reads_catalog: bool,
}

impl BuiltinRoutine {
    pub fn name(self) -> &'static str {
        match self {
            BuiltinRoutine::Scalar(function) => function.name,
            BuiltinRoutine::Aggregate(function) => function.name,
            BuiltinRoutine::Window(function) => function.name,
            BuiltinRoutine::Table(function) => function.name,
            BuiltinRoutine::TypeIo(function) => &function.name,
        }
    }

    /// Returns the OIDs of the argument types.
    pub fn arg_oids(self) -> Vec<Oid> {
        match self {
            BuiltinRoutine::Scalar(function) => type_oids(function.args),
            BuiltinRoutine::Aggregate(function) => type_oids(function.args),
            BuiltinRoutine::Window(function) => type_oids(function.args),
            BuiltinRoutine::Table(function) => type_oids(function.args),
            BuiltinRoutine::TypeIo(function) => function.args.clone(),
        }
    }

    /// Returns whether the routine belongs to the `postgis` extension.
    pub fn is_spatial(self) -> bool {
        match self {
            BuiltinRoutine::Scalar(function) => function.extension == Some("postgis"),
            BuiltinRoutine::Aggregate(Aggregate { args, .. })
            | BuiltinRoutine::Table(TableFunction { args, .. }) => args.contains(&TypeKind::Geometry),
            BuiltinRoutine::Window(_) => false,
            BuiltinRoutine::TypeIo(function) => {
                TypeKind::from_oid(function.result).is_some_and(TypeKind::is_spatial)
            }
        }
    }

    /// Returns the OID in `pg_proc`. Panics if the routine is not registered.
    pub fn oid(self) -> Oid {
        oids::lookup(self.name(), &self.arg_oids()).expect("every registered routine has an OID")
    }
}

/// Builds the registry from the routines of this crate and `system`, those that read the catalog.
/// `cairn_sql_system::install` calls this. Unit tests of the crates below it pass an empty list.
///
/// Repeating a call has no effect. Panics if an earlier call left out the routines in `system`.
pub fn register(system: &'static [RoutineList]) {
    static SYSTEM_LISTS: OnceLock<usize> = OnceLock::new();
    assert_eq!(
        *SYSTEM_LISTS.get_or_init(|| system.len()),
        system.len(),
        "the routine registry was already built with other routines; only cairn_sql_system::install() may build it"
    );
    cairn_sql_spatial::set_checkpoint(cairn_sql_types::interrupt::checkpoint);
    regproc::register(BuiltinSignatures { functions: &FUNCTION_SIGNATURES, operators: &OPERATOR_SIGNATURES });
    REGISTRY.get_or_init(|| Registry::new(LISTS.iter().chain(system).copied()));
}

/// Returns all overloads of the scalar function `name`.
pub fn lookup_function(name: &str) -> &'static [&'static Builtin] {
    registry().by_name.get(name).map_or(&[], |overloads| &overloads.scalar)
}

/// Returns all overloads of the aggregate `name`.
pub fn lookup_aggregate(name: &str) -> &'static [&'static Aggregate] {
    registry().by_name.get(name).map_or(&[], |overloads| &overloads.aggregate)
}

/// Returns all overloads of the window function `name`.
pub fn lookup_window_function(name: &str) -> &'static [&'static WindowFunction] {
    registry().by_name.get(name).map_or(&[], |overloads| &overloads.window)
}

/// Returns all overloads of the set-returning function `name`.
pub fn lookup_table_function(name: &str) -> &'static [&'static TableFunction] {
    registry().by_name.get(name).map_or(&[], |overloads| &overloads.table)
}

/// Returns whether a built-in routine with this name looks up objects or roles when it runs, other
/// than the types of its values and the objects that they name.
pub fn reads_catalog(name: &str) -> bool {
    registry().by_name.get(name).is_some_and(|overloads| overloads.reads_catalog)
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

/// Returns all routines with their OIDs, in OID order.
pub fn all_routines() -> impl Iterator<Item = (Oid, BuiltinRoutine)> {
    registry().by_oid().iter().map(|(oid, routine)| (*oid, *routine))
}

/// Returns all scalar functions with their OIDs, in OID order.
pub fn all_functions() -> impl Iterator<Item = (Oid, &'static Builtin)> {
    all_routines().filter_map(|(oid, routine)| match routine {
        BuiltinRoutine::Scalar(function) => Some((oid, function)),
        _ => None,
    })
}

/// Returns all aggregates with their OIDs, in OID order.
pub fn all_aggregates() -> impl Iterator<Item = (Oid, &'static Aggregate)> {
    all_routines().filter_map(|(oid, routine)| match routine {
        BuiltinRoutine::Aggregate(aggregate) => Some((oid, aggregate)),
        _ => None,
    })
}

/// Returns the routine with this OID.
pub fn routine_by_oid(oid: Oid) -> Option<BuiltinRoutine> {
    registry().by_oid().get(&oid).copied()
}

/// Returns whether a function may look up a text search configuration or dictionary.
pub fn uses_text_search(function: &Builtin) -> bool {
    let mut lists = search::LISTS.iter().chain(unaccent::LISTS);
    // The compiler may duplicate a list, so addresses do not identify its members.
    lists.any(|list| list.iter().any(|other| other.name == function.name && other.args == function.args))
}

/// Returns the cluster version from which all nodes have a routine, or 0 if every release has it.
pub fn first_cluster_version(oid: Oid) -> u32 {
    let overloads = routine_by_oid(oid).and_then(|routine| registry().by_name.get(routine.name()));
    overloads.map_or(0, |overloads| overloads.since)
}

/// Returns the scalar function with this OID.
pub fn function_by_oid(oid: Oid) -> Option<&'static Builtin> {
    match routine_by_oid(oid)? {
        BuiltinRoutine::Scalar(function) => Some(function),
        _ => None,
    }
}

/// Returns the OID of the first overload of the function `name`.
pub fn proc_oid(name: &str) -> Option<Oid> {
    FUNCTION_SIGNATURES.oids_by_name(name).first().copied()
}

/// Returns the `pg_operator` OID of a built-in operator.
pub fn operator_oid(symbol: &str, operands: &[TypeKind]) -> Option<Oid> {
    let cairn = || cairn_operators().find(|(_, cairn)| cairn.symbol == symbol && cairn.args == operands);
    OPERATORS.find(symbol, operands).or_else(|| cairn().map(|(oid, _)| oid))
}

/// Returns the operators that core PostgreSQL lacks. Each uses the OID of its function.
pub fn cairn_operators() -> impl Iterator<Item = (Oid, &'static Builtin)> {
    // Finding them takes milliseconds, and `pg_constraint` can ask several times for each row.
    static ALL: LazyLock<Vec<(Oid, &Builtin)>> = LazyLock::new(|| {
        let operators = all_functions().filter(|(_, function)| {
            let symbol = function.symbol;
            let is_syntax = symbol.starts_with(char::is_alphabetic) || symbol == "[]";
            !symbol.is_empty() && !is_syntax && OPERATORS.find(symbol, function.args).is_none()
        });
        operators.collect()
    });
    ALL.iter().copied()
}

/// The signatures that `regproc` and `regprocedure` know: all routines of core PostgreSQL, and
/// Cairn's additional scalar and I/O functions.
pub static FUNCTION_SIGNATURES: LazyLock<Signatures> = LazyLock::new(|| {
    let cairn = all_routines().filter(|(oid, routine)| {
        *oid >= FIRST_CAIRN_OID && matches!(routine, BuiltinRoutine::Scalar(_) | BuiltinRoutine::TypeIo(_))
    });
    Signatures::new(
        &FUNCTIONS,
        cairn.map(|(oid, routine)| (oid, routine.name(), routine.arg_oids())).collect(),
    )
});

/// The signatures that `regoper` and `regoperator` know.
pub static OPERATOR_SIGNATURES: LazyLock<Signatures> = LazyLock::new(|| {
    Signatures::new(
        &OPERATORS,
        cairn_operators().map(|(oid, cairn)| (oid, cairn.symbol, type_oids(cairn.args))).collect(),
    )
});

fn registry() -> &'static Registry {
    REGISTRY.get().expect("call cairn_sql_system::install() before looking up a built-in routine")
}

impl Registry {
    fn new(lists: impl Iterator<Item = RoutineList>) -> Registry {
        let mut registry = Registry::default();
        lists.for_each(|list| registry.add_list(list));
        for function in type_io::generate() {
            let overloads = registry.add(BuiltinRoutine::Scalar(function));
            overloads.scalar.push(function);
            overloads.since = type_io::first_version(function);
        }
        registry
    }

    fn add_list(&mut self, list: RoutineList) {
        match list {
            RoutineList::OfCatalog(lists) => {
                self.add_marked(lists, &|overloads| overloads.reads_catalog = true)
            }
            RoutineList::Since(version, lists) => {
                self.add_marked(lists, &|overloads| overloads.since = version)
            }
            RoutineList::Scalar(lists) => {
                for function in lists.iter().copied().flatten() {
                    self.add(BuiltinRoutine::Scalar(function)).scalar.push(function);
                    if !function.symbol.is_empty() {
                        self.by_symbol.entry(function.symbol).or_default().push(function);
                    }
                }
            }
            RoutineList::Aggregate(list) => {
                for function in list {
                    self.add(BuiltinRoutine::Aggregate(function)).aggregate.push(function);
                }
            }
            RoutineList::Window(list) => {
                for function in list {
                    self.add(BuiltinRoutine::Window(function)).window.push(function);
                }
            }
            RoutineList::Table(lists) => {
                for function in lists.iter().copied().flatten() {
                    self.add(BuiltinRoutine::Table(function)).table.push(function);
                }
            }
        }
    }

    fn add_marked(&mut self, lists: &[RoutineList], mark: &dyn Fn(&mut Overloads)) {
        let start = self.callable.len();
        lists.iter().for_each(|list| self.add_list(*list));
        for routine in &self.callable[start..] {
            mark(self.by_name.entry(routine.name()).or_default());
        }
    }

    /// Records a routine, and returns the overloads of its name for the caller to extend.
    fn add(&mut self, routine: BuiltinRoutine) -> &mut Overloads {
        self.callable.push(routine);
        self.by_name.entry(routine.name()).or_default()
    }

    /// Panics if a routine has no OID, or if two have the same.
    fn by_oid(&self) -> &BTreeMap<Oid, BuiltinRoutine> {
        self.by_oid.get_or_init(|| {
            let type_io = EXTENSION_SUPPORT.iter().map(BuiltinRoutine::TypeIo);
            oids::index(self.callable.iter().copied().chain(type_io))
                .unwrap_or_else(|problems| panic!("{}", problems.join("\n")))
        })
    }
}

fn type_oids(kinds: &[TypeKind]) -> Vec<Oid> {
    kinds.iter().map(|kind| kind.oid()).collect()
}
