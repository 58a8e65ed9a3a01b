//! Which of PostgreSQL's rows the catalog lists: those of what Cairn has, however it does that, and of the functions that these
//! name. Beside them stands what PostgreSQL has only in extensions, or not at all.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use crate::catalog::absent;
use crate::func::aggregate::all_aggregates;
use crate::func::table::all_table_functions;
use crate::func::window::all_window_functions;
use crate::func::{all_functions, cast, length_coercion, lookup_operator, support};
use crate::types::facts::{FUNCTIONS, Fact, Named, OPERATORS, aggregate_facts, cast_facts};
use crate::types::{Oid, TypeKind};

/// Functions here that are syntax in PostgreSQL, or other functions.
const UNLISTED: [&str; 18] = [
    "array_slice",
    "array_subscript",
    "array_subscripts",
    "current_catalog",
    "current_date",
    "current_role",
    "current_time",
    "current_timestamp",
    "distinct",
    "json_extract_path_op",
    "json_extract_path_text_op",
    "jsonb_extract_path_op",
    "jsonb_extract_path_text_op",
    "jsonb_subscript",
    "localtime",
    "localtimestamp",
    "not_distinct",
    "user",
];

/// Whether a function of Cairn's has a row of its own. One with a name of PostgreSQL's has theirs, which may take its arguments
/// by defaults or conversions.
pub fn is_own(name: &str, args: &[TypeKind]) -> bool {
    // These belong to `information_schema`, not to `pg_catalog`.
    if name.starts_with("_pg_") {
        return false;
    }
    args.iter().any(|kind| kind.is_extension())
        || FUNCTIONS.named(name).next().is_none() && !UNLISTED.contains(&name)
}

/// Rows of `pg_operator`.
pub fn operators() -> impl Iterator<Item = &'static Named> {
    static LISTED: LazyLock<Vec<&'static Named>> = LazyLock::new(|| {
        let is_there = |operator: &&Named| {
            let Some(operands) = kinds(&operator.args) else { return false };
            lookup_operator(operator.name).iter().any(|own| own.args == operands.as_slice())
                || !absent::is_operator(operator.name, &operands)
        };
        OPERATORS.all().filter(is_there).collect()
    });
    LISTED.iter().copied()
}

/// Rows of `pg_cast`.
pub fn casts() -> impl Iterator<Item = Fact> {
    all_casts().filter(|fact| has_cast(*fact))
}

/// Rows of `pg_aggregate`.
pub fn aggregates() -> impl Iterator<Item = Fact> {
    let own: BTreeSet<Oid> = all_aggregates().filter_map(|own| FUNCTIONS.find(own.name, own.args)).collect();
    aggregate_facts().filter(move |fact| own.contains(&fact.oid("aggfnoid")))
}

/// Rows of `pg_proc`.
pub fn functions() -> impl Iterator<Item = &'static Named> {
    let mut listed: BTreeSet<Oid> = all_functions().map(|(oid, _)| oid).collect();
    let others = all_aggregates().map(|own| (own.name, own.args));
    let others = others.chain(all_window_functions().map(|own| (own.name, own.args)));
    let others = others.chain(all_table_functions().map(|own| (own.name, own.args)));
    listed.extend(others.filter_map(|(name, args)| FUNCTIONS.find(name, args)));
    let of_lacking: BTreeSet<Oid> =
        all_casts().filter(|fact| !has_cast(*fact)).map(|fact| fact.oid("castfunc")).collect();
    let is_called = |function: &&Named| {
        let is_possible = |args: Vec<TypeKind>| {
            !args.contains(&TypeKind::Cstring) && !absent::is_function(function.name, &args)
        };
        !listed.contains(&function.oid)
            && !of_lacking.contains(&function.oid)
            && TypeKind::from_oid(function.fact.oid("prorettype")).is_some()
            && kinds(&function.args).is_some_and(is_possible)
    };
    let called: Vec<Oid> = FUNCTIONS.all().filter(is_called).map(|function| function.oid).collect();
    listed.extend(called);
    listed.extend(support::NAMED.iter().copied());
    listed.extend(
        operators()
            .flat_map(|operator| ["oprcode", "oprrest", "oprjoin"].map(|column| operator.fact.oid(column))),
    );
    listed.extend(casts().map(|fact| fact.oid("castfunc")));
    let parts = aggregates().flat_map(Fact::cells).filter(|(column, _)| column.ends_with("fn"));
    listed.extend(parts.filter_map(|(_, oid)| oid?.parse::<Oid>().ok()));
    let planners: Vec<Oid> =
        listed.iter().filter_map(|oid| Some(FUNCTIONS.get(*oid)?.fact.oid("prosupport"))).collect();
    listed.extend(planners);
    listed.into_iter().filter_map(|oid| FUNCTIONS.get(oid))
}

fn all_casts() -> impl Iterator<Item = Fact> {
    cast_facts()
}

fn has_cast(fact: Fact) -> bool {
    match kinds(&[fact.oid("castsource"), fact.oid("casttarget")]).as_deref() {
        Some([from, to]) if from == to => length_coercion(*to).is_some(),
        Some([from, to]) => cast(*from, *to).is_some(),
        _ => false,
    }
}

/// `None`: Cairn lacks one of the types.
fn kinds(types: &[Oid]) -> Option<Vec<TypeKind>> {
    types.iter().map(|oid| TypeKind::from_oid(*oid)).collect()
}
