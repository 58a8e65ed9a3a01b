//! Selects which of PostgreSQL's built-in functions, operators, casts and aggregates
//! ([`cairn_sql_types::bootstrap`]) appear in Cairn's system catalogs.
//!
//! A row is listed if Cairn implements the object in any way, or if it is a support function that
//! another listed row refers to. Functions that PostgreSQL has only in extensions, or not at all,
//! get rows of their own (`needs_own_row`).

use std::collections::BTreeSet;
use std::sync::LazyLock;

use cairn_sql_catalog::unsupported;
use cairn_sql_expr::func::{
    BuiltinRoutine, all_aggregates, all_routines, cast, length_coercion, lookup_operator, support,
};
use cairn_sql_types::bootstrap::{
    BootstrapEntry, BootstrapRow, FUNCTIONS, OPERATORS, TYPES, aggregate_facts, cast_facts,
};
use cairn_sql_types::{Oid, TypeKind};

/// Cairn's built-ins that get no `pg_proc` row, because PostgreSQL implements them as syntax or
/// under other names.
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

/// Types that have no values in Cairn, but that the signatures of listed functions name:
/// `pg_ddl_command`, `table_am_handler`, `index_am_handler`, `language_handler` and `internal`.
pub const SIGNATURE_TYPES: [Oid; 5] = [32, 269, 325, LANGUAGE_HANDLER, 2281];

/// OID of the type `language_handler`.
pub const LANGUAGE_HANDLER: Oid = 2280;

/// Returns whether a Cairn built-in needs a `pg_proc` row of its own. If PostgreSQL has a function
/// with the same name, its rows are used instead, since they may accept the arguments through
/// defaults or casts.
pub fn needs_own_row(routine: BuiltinRoutine) -> bool {
    let name = routine.name();
    // These belong to `information_schema`, not to `pg_catalog`.
    if name.starts_with("_pg_") {
        return false;
    }
    routine.arg_oids().into_iter().filter_map(TypeKind::from_oid).any(TypeKind::is_extension)
        || FUNCTIONS.named(name).next().is_none() && !UNLISTED.contains(&name)
}

/// Rows of `pg_operator`.
pub fn operators() -> impl Iterator<Item = &'static BootstrapEntry> {
    static LISTED: LazyLock<Vec<&'static BootstrapEntry>> = LazyLock::new(|| {
        let is_supported = |operator: &&BootstrapEntry| {
            let Some(operands) = kinds(&operator.args) else { return false };
            lookup_operator(operator.name).iter().any(|builtin| builtin.args == operands.as_slice())
                || !unsupported::is_operator(operator.name, &operands)
        };
        OPERATORS.all().filter(is_supported).collect()
    });
    LISTED.iter().copied()
}

/// Rows of `pg_cast`.
pub fn casts() -> impl Iterator<Item = BootstrapRow> {
    all_casts().filter(|row| has_cast(*row))
}

/// Rows of `pg_aggregate`.
pub fn aggregates() -> impl Iterator<Item = BootstrapRow> {
    let builtin: BTreeSet<Oid> = all_aggregates().map(|(oid, _)| oid).collect();
    aggregate_facts().filter(move |row| builtin.contains(&row.oid("aggfnoid")))
}

/// Rows of `pg_proc`.
pub fn functions() -> impl Iterator<Item = &'static BootstrapEntry> {
    let mut listed: BTreeSet<Oid> = all_routines().map(|(oid, _)| oid).collect();
    let unsupported_cast_funcs: BTreeSet<Oid> =
        all_casts().filter(|row| !has_cast(*row)).map(|row| row.oid("castfunc")).collect();
    let is_callable = |function: &&BootstrapEntry| {
        let is_possible = |args: Vec<TypeKind>| {
            !args.contains(&TypeKind::Cstring)
                && !args.contains(&TypeKind::CstringArray)
                && !unsupported::is_function(function.name, &args)
        };
        !listed.contains(&function.oid)
            && !unsupported_cast_funcs.contains(&function.oid)
            && TypeKind::from_oid(function.row.oid("prorettype")).is_some()
            && kinds(&function.args).is_some_and(is_possible)
    };
    let callable: Vec<Oid> = FUNCTIONS.all().filter(is_callable).map(|function| function.oid).collect();
    listed.extend(callable);
    listed.extend(support::CORE_SUPPORT_OIDS.iter().copied());
    listed.extend(
        operators()
            .flat_map(|operator| ["oprcode", "oprrest", "oprjoin"].map(|column| operator.row.oid(column))),
    );
    // Skip the type's OID and name.
    let type_io = SIGNATURE_TYPES.iter().flat_map(|id| TYPES[id].cells().skip(2));
    listed.extend(type_io.filter_map(|(_, oid)| oid?.parse::<Oid>().ok()));
    listed.extend(casts().map(|row| row.oid("castfunc")));
    let parts = aggregates().flat_map(BootstrapRow::cells).filter(|(column, _)| column.ends_with("fn"));
    listed.extend(parts.filter_map(|(_, oid)| oid?.parse::<Oid>().ok()));
    let support_funcs: Vec<Oid> =
        listed.iter().filter_map(|oid| Some(FUNCTIONS.get(*oid)?.row.oid("prosupport"))).collect();
    listed.extend(support_funcs);
    listed.into_iter().filter_map(|oid| FUNCTIONS.get(oid))
}

fn all_casts() -> impl Iterator<Item = BootstrapRow> {
    cast_facts()
}

fn has_cast(row: BootstrapRow) -> bool {
    match kinds(&[row.oid("castsource"), row.oid("casttarget")]).as_deref() {
        Some([from, to]) if from == to => length_coercion(*to).is_some(),
        Some([from, to]) => cast(*from, *to).is_some(),
        _ => false,
    }
}

/// Maps type OIDs to types. Returns `None` if Cairn lacks any of them.
fn kinds(types: &[Oid]) -> Option<Vec<TypeKind>> {
    types.iter().map(|oid| TypeKind::from_oid(*oid)).collect()
}
