//! `pg_proc`: built-in functions, aggregates and window functions, and user-defined routines.

use std::sync::OnceLock;

use cairn_sql_catalog::RoutineDesc;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_expr::func::{BuiltinRoutine, Volatility, all_routines};
use cairn_sql_parser::ast::ArgMode;

use super::pg_language::PLPGSQL_HANDLER;
use crate::bootstrap_filter::{self, needs_own_row};
use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_proc" 1255 { "oid" Oid, "proname" Name, "pronamespace" Oid, "proowner" Oid, "prolang" Oid, "procost" Float4, "prorows" Float4, "provariadic" Oid, "prosupport" Regproc, "prokind" InternalChar, "prosecdef" Bool, "proleakproof" Bool, "proisstrict" Bool, "proretset" Bool, "provolatile" InternalChar, "proparallel" InternalChar, "pronargs" Int2, "pronargdefaults" Int2, "prorettype" Oid, "proargtypes" OidVector, "proallargtypes" OidArray, "proargmodes" CharArray, "proargnames" TextArray, "proargdefaults" PgNodeTree, "protrftypes" OidArray, "prosrc" Text, "probin" Text, "prosqlbody" PgNodeTree, "proconfig" TextArray, "proacl" AclitemArray }
}

const INTERNAL_LANGUAGE: u32 = 12;

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    crate::without_absent_routines(source, all_rows(source))
}

fn all_rows(source: &dyn CatalogSource) -> Vec<Row> {
    let filter = KeyFilter::on(source, "oid", "proname");
    static BUILT_IN: OnceLock<Vec<Row>> = OnceLock::new();
    let (routines, roles) = (source.routines(), source.roles());
    let is_wanted = |id: u32, name: &str| filter.accepts_oid(id) && filter.accepts_name(name);
    let routines = routines.iter().filter(|desc| is_wanted(desc.id, &desc.name)).map(|desc| {
        let mut row = routine_row(desc);
        VIEW.set(&mut row, &[("proacl", crate::acl_cell(&roles, desc, Part::Whole))]);
        row
    });
    BUILT_IN
        .get_or_init(|| bootstrap_rows().chain(cairn_rows()).collect())
        .iter()
        .filter(|row| {
            row[0].as_i64().zip(row[1].as_str()).is_none_or(|(id, name)| is_wanted(id as u32, name))
        })
        .cloned()
        .chain(routines)
        .collect()
}

/// Returns the rows from PostgreSQL's bootstrap data. All of them are shown with the language
/// `internal`.
fn bootstrap_rows() -> impl Iterator<Item = Row> {
    bootstrap_filter::functions().map(|function| {
        let row = VIEW.row(&[
            ("pronamespace", oid(PG_CATALOG_OID)),
            ("proowner", oid(OWNER)),
            ("prolang", oid(INTERNAL_LANGUAGE)),
            ("prosecdef", flag(false)),
            ("pronargs", int2(function.args.len())),
            ("prosrc", text(function.name)),
        ]);
        with_bootstrap_row(&VIEW, row, function.row)
    })
}

/// Returns the rows for extension functions and for functions that only Cairn has.
fn cairn_rows() -> impl Iterator<Item = Row> {
    let handler = ProcRow {
        name: "plpgsql_call_handler",
        kind: b'f',
        args: Vec::new(),
        result: bootstrap_filter::LANGUAGE_HANDLER,
        strict: false,
        volatility: b'v',
        variadic: 0,
    };
    all_routines()
        .filter(|(_, routine)| needs_own_row(*routine))
        .map(|(id, routine)| builtin_row(id, routine))
        .chain([handler.row(PLPGSQL_HANDLER)])
        .chain(cairn_sql_catalog::citus::routines().iter().map(|desc| routine_row(desc)))
}

/// Builds the row for a built-in routine that PostgreSQL's bootstrap data lacks.
fn builtin_row(id: u32, routine: BuiltinRoutine) -> Row {
    let (kind, result, strict, volatility) = match routine {
        BuiltinRoutine::Scalar(f) => (b'f', f.result.oid(), f.strict, f.volatility),
        BuiltinRoutine::Aggregate(f) => (b'a', f.result.oid(), false, Volatility::Immutable),
        BuiltinRoutine::Window(f) => (b'w', f.result.oid(), false, Volatility::Immutable),
        BuiltinRoutine::Table(f) => {
            let result = if let [(_, only)] = f.columns { *only } else { TypeKind::Record };
            (b'f', result.oid(), true, Volatility::Stable)
        }
        BuiltinRoutine::TypeIo(f) => (b'f', f.result, true, Volatility::Stable),
    };
    let variadic = match routine {
        BuiltinRoutine::Scalar(f) if f.variadic => f.args.last().map_or(0, |last| last.oid()),
        _ => 0,
    };
    let (args, volatility) = (routine.arg_oids(), volatility_letter(volatility));
    let mut row = ProcRow { name: routine.name(), kind, args, result, strict, volatility, variadic }.row(id);
    if matches!(routine, BuiltinRoutine::Table(_)) {
        VIEW.set(&mut row, &[("proretset", flag(true)), ("prorows", float4(1000.0))]);
    }
    row
}

/// Builds the row for a user-defined routine.
fn routine_row(desc: &RoutineDesc) -> Row {
    let routine = &desc.definition;
    let inputs: Vec<_> = routine.inputs().collect();
    let variadic = routine.args.iter().find(|arg| arg.mode == ArgMode::Variadic);
    let variadic = variadic.map_or(0, |arg| arg.ty.kind.element().unwrap_or(TypeKind::AnyElement).oid());
    let function = ProcRow {
        name: &desc.name,
        kind: routine.kind(),
        args: inputs.iter().map(|arg| arg.ty.oid()).collect(),
        result: routine.result.ty.oid(),
        strict: routine.strict,
        volatility: volatility_letter(routine.volatility),
        variadic,
    };
    let mut row = function.row(desc.id);
    VIEW.set(
        &mut row,
        &[
            ("pronamespace", oid(desc.schema)),
            ("proowner", oid(desc.owner)),
            ("prolang", oid(routine.language.oid())),
            ("procost", float4(routine.cost)),
            ("prorows", float4(routine.rows)),
            ("prosecdef", flag(routine.is_definer)),
            ("proleakproof", flag(routine.leakproof)),
            ("proretset", flag(routine.result.is_set)),
            ("proparallel", letter(routine.parallel)),
            ("pronargdefaults", int2(inputs.iter().filter(|arg| arg.default.is_some()).count())),
            ("prosrc", text(&routine.source)),
        ],
    );
    let defaults: Vec<&str> = inputs.iter().filter_map(|arg| arg.default.as_deref()).collect();
    if !defaults.is_empty() {
        VIEW.set(&mut row, &[("proargdefaults", text(&defaults.join(crate::deparse::LIST_SEPARATOR)))]);
    }
    if let Some(body) = &routine.sql_body {
        VIEW.set(&mut row, &[("prosqlbody", text(body))]);
    }
    if routine.aggregate.is_some() {
        // An aggregate has no body.
        VIEW.set(&mut row, &[("prolang", oid(INTERNAL_LANGUAGE)), ("prosrc", text("aggregate_dummy"))]);
    }
    if routine.args.iter().any(|arg| arg.mode != ArgMode::In) {
        let types = routine.args.iter().map(|arg| oid(arg.ty.oid()));
        let modes = routine.args.iter().map(|arg| letter(arg.mode.letter()));
        VIEW.set(
            &mut row,
            &[
                ("proallargtypes", Datum::array(Oid, types.collect())),
                ("proargmodes", Datum::array(InternalChar, modes.collect())),
            ],
        );
    }
    if routine.args.iter().any(|arg| !arg.name.is_empty()) {
        let names = routine.args.iter().map(|arg| text(&arg.name)).collect();
        VIEW.set(&mut row, &[("proargnames", Datum::array(Text, names))]);
    }
    if !routine.settings.is_empty() {
        let settings =
            routine.settings.iter().map(|(name, value)| text(&format!("{name}={value}"))).collect();
        VIEW.set(&mut row, &[("proconfig", Datum::array(Text, settings))]);
    }
    row
}

fn volatility_letter(volatility: Volatility) -> u8 {
    match volatility {
        Volatility::Immutable => b'i',
        Volatility::Stable => b's',
        Volatility::Volatile => b'v',
    }
}

/// The columns of `pg_proc` that differ between built-in functions.
struct ProcRow<'a> {
    name: &'a str,
    kind: u8,
    args: Vec<u32>,
    result: u32,
    strict: bool,
    volatility: u8,
    variadic: u32,
}

impl ProcRow<'_> {
    fn row(self, id: u32) -> Row {
        VIEW.row(&[
            ("oid", oid(id)),
            ("proname", name(self.name)),
            ("pronamespace", oid(PG_CATALOG_OID)),
            ("proowner", oid(OWNER)),
            ("prolang", oid(INTERNAL_LANGUAGE)),
            ("procost", float4(1.0)),
            ("prorows", float4(0.0)),
            ("provariadic", oid(self.variadic)),
            ("prosupport", oid(0)),
            ("prokind", letter(self.kind)),
            ("prosecdef", flag(false)),
            ("proleakproof", flag(false)),
            ("proisstrict", flag(self.strict)),
            ("proretset", flag(false)),
            ("provolatile", letter(self.volatility)),
            ("proparallel", letter(b's')),
            ("pronargs", int2(self.args.len())),
            ("pronargdefaults", int2(0)),
            ("prorettype", oid(self.result)),
            ("proargtypes", Datum::array(Oid, self.args.iter().copied().map(oid).collect())),
            ("prosrc", text(self.name)),
        ])
    }
}
