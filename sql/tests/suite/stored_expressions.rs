//! Tests that a stored expression prints as text that parses back to the same expression.

use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::descriptor::extension;
use cairn_sql_catalog::{
    Catalog, DescriptorKind, ExtensionDesc, FIRST_USER_OID, ObjectHeader, SchemaDesc, oids,
};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::deparse::deparse;
use cairn_sql_expr::func::{self, Body, Builtin, CastMethod, Volatility};
use cairn_sql_parser::parse::parse;
use cairn_sql_planner::plan::physical::Op;
use cairn_sql_planner::plan::{PlanSettings, PlannedStatement, Utility, plan};
use cairn_sql_types::{Datum, Type, TypeKind};

use crate::support::TestCatalog;

fn plan_sql(sql: &str) -> cairn_sql::Result<PlannedStatement> {
    plan(&parse(sql)?[0].statement, &TestCatalog::default(), &[], &PlanSettings::default())
}

/// Returns the text of a stored column default.
fn stored_default(ty: &str, default: &str) -> cairn_sql::Result<Option<String>> {
    let PlannedStatement::Utility(utility) =
        plan_sql(&format!("CREATE TABLE t (a {ty} DEFAULT ({default}))"))?
    else {
        panic!("expected a utility statement")
    };
    let Utility::CreateTable(new) = *utility else { panic!("expected CREATE TABLE") };
    Ok(new.columns[0].default.as_ref().map(|stored| TestCatalog::default().deparse(stored)))
}

/// Column defaults that cover every form of expression, mostly with operands that constant folding
/// cannot evaluate. The first word of each entry is the column type.
const DEFAULTS: &[&str] = &[
    "numeric extract(year FROM now())",
    "numeric extract('epoch' FROM current_date)",
    "time LOCALTIME",
    "timestamp LOCALTIMESTAMP",
    "date CURRENT_DATE",
    "timestamptz CURRENT_TIMESTAMP(3)",
    "timestamptz now() + interval '1 day'",
    "timestamp 'now()'::timestamp",
    "text CURRENT_USER",
    "text SESSION_USER || '''\\x'",
    "text position('a' IN CURRENT_USER::text)",
    "text substring(CURRENT_USER::text FROM 2 FOR 3)",
    "text overlay(CURRENT_USER::text PLACING 'xx' FROM 1)",
    "text trim(both 'x' FROM CURRENT_USER::text)",
    "text \"left\"(CURRENT_USER::text, 2) || \"right\"(CURRENT_USER::text, 2)",
    "timestamp now() AT TIME ZONE 'UTC'",
    "int CASE WHEN random() < 0.5 THEN 1 WHEN random() < 0.1 THEN 2 ELSE 3 END",
    "text CASE floor(random() * 3)::int WHEN 0 THEN 'a' WHEN 1 THEN 'b' END",
    "int nullif(floor(random() * 3)::int, 1)",
    "bool random() BETWEEN 0.25 AND 0.75",
    "bool random() NOT BETWEEN 0.25 AND 0.75",
    "bool now() BETWEEN '2020-01-01' AND '2040-01-01'",
    "bool random() IN (0.1, 0.2, 0.3)",
    "bool random() = ANY (ARRAY[0.1::float8, 0.2])",
    "bool random() <> ALL (ARRAY[0.1::float8, random()])",
    "bool (CURRENT_USER, 1) = ('a', 1)",
    "bool (CURRENT_USER::text, 2) < ('a', 1)",
    "bool NOT (random() > 0.5 AND random() < 0.6 OR random() IS NULL)",
    "bool random() IS NOT NULL",
    "bool (random() > 0.5) IS NOT TRUE",
    "bool random() IS DISTINCT FROM 0.5",
    "bool CURRENT_USER LIKE 'a%'",
    "bool CURRENT_USER::text NOT ILIKE 'a!%' ESCAPE '!'",
    "bool CURRENT_USER::text SIMILAR TO 'a|b'",
    "bool CURRENT_USER::text ~* '^a\\d'",
    "int coalesce(NULL, random()::int, -5)",
    "float greatest(random(), 0.5) + least(random(), 2)",
    "int[] ARRAY[1, 2, random()::int]",
    "text[] ARRAY[]::text[] || CURRENT_USER::text",
    "int (ARRAY[1, 2, 3])[1 + floor(random() * 3)::int]",
    "text md5(random()::text)",
    "uuid gen_random_uuid()",
    "varchar(5) CURRENT_USER::text::varchar(3)",
    "char(5) left(CURRENT_USER::text, 3)::char(3)",
    "int length((CURRENT_USER::text || '  ')::char(9))",
    "numeric(6,2) random()",
    "smallint -random()::smallint",
    "bigint 9223372036854775807",
    "bytea '\\x00ff'",
    "interval '-1 mon +2 days -03:04:05'",
    "real 'NaN'",
    "\"char\" 'a'",
    "text concat('a', 1, NULL, random())",
    "text to_char(now(), 'YYYY \"x\"')",
    "bool starts_with(CURRENT_USER::text, 'a')",
    "text @ random() || (|/ random())::text",
];

#[test]
fn defaults_round_trip() {
    cairn_sql_system::install();
    for line in DEFAULTS {
        let (ty, default) = line.split_once(' ').unwrap();
        let text = stored_default(ty, default)
            .unwrap_or_else(|e| panic!("{line}: {e}"))
            .expect("default is not NULL");
        let again = stored_default(ty, &text).unwrap_or_else(|e| panic!("{line}: {text}: {e}"));
        assert_eq!(again.as_deref(), Some(text.as_str()), "{line}");
    }
}

/// Returns a catalog in which every extension is installed in `public`.
fn with_all_extensions() -> CatalogView {
    let mut catalog = Catalog::empty();
    catalog.put(SchemaDesc::new(oids::PUBLIC, catalog.database, "public", 0));
    for (id, extension) in (FIRST_USER_OID..).zip(&extension::AVAILABLE) {
        let header = ObjectHeader::new(DescriptorKind::Extension, id, oids::PUBLIC, extension.name);
        catalog.put(ExtensionDesc { header, installed: None });
    }
    CatalogView { catalog: catalog.into(), search_path: ["public".to_owned()].into() }
}

/// Builds an expression of type `kind` that constant folding cannot evaluate.
fn argument(kind: TypeKind) -> Option<Scalar> {
    let version = func::lookup_function("version")[0];
    let text = Scalar::Call { function: version, args: Vec::new(), ty: TypeKind::Text.into(), position: 0 };
    let kind = match kind {
        // Only a session resolves the row types of system catalogs; schema_inspection.sql covers
        // them.
        kind if cairn_sql_catalog::system::descriptor(kind.oid()).is_some() => return None,
        TypeKind::Any | TypeKind::AnyElement | TypeKind::AnyNonArray | TypeKind::AnyCompatible => {
            TypeKind::Int4
        }
        TypeKind::AnyArray | TypeKind::AnyCompatibleArray => TypeKind::Int4Array,
        kind => kind,
    };
    Some(match func::cast(TypeKind::Text, kind)?.method {
        CastMethod::Relabel => text.retyped(kind.into()),
        CastMethod::Call(function) => {
            Scalar::Call { function, args: vec![text], ty: kind.into(), position: 0 }
        }
    })
}

/// Builds a call of `function` as the binder would. Returns `None` if the function cannot be tested
/// this way.
fn call(function: &'static Builtin) -> Option<Scalar> {
    // Skip immutable functions without arguments, which are folded to constants, and functions that
    // wait or run a query. None of them is read back as a plain call.
    if function.args.is_empty() && function.volatility == Volatility::Immutable
        || matches!(function.body, Body::Async(_))
        || function.name == "query_to_xml"
    {
        return None;
    }
    let mut kinds = function.args.to_vec();
    if let Some(last) = kinds.last_mut().filter(|_| function.variadic) {
        *last = last.element().unwrap_or(*last);
    }
    let mut args = kinds.into_iter().map(argument).collect::<Option<Vec<_>>>()?;
    if function.name == "extract" {
        args[0] = Scalar::Const { value: Datum::text("year"), ty: TypeKind::Text.into() };
    }
    let kind = match function.result {
        TypeKind::AnyElement => TypeKind::Int4,
        TypeKind::AnyArray | TypeKind::AnyCompatibleArray => TypeKind::Int4Array,
        kind => kind,
    };
    Some(Scalar::Call { function, args, ty: Type::new(kind), position: 0 })
}

#[test]
fn every_function_call_round_trips() {
    cairn_sql_system::install();
    let mut mismatches = Vec::new();
    let mut count = 0;
    let catalog = with_all_extensions();
    for (_, function) in func::all_functions() {
        // Users cannot call internal functions, so no stored expression contains one.
        let Some(scalar) = call(function).filter(|_| !function.is_internal()) else { continue };
        count += 1;
        let text = deparse(&scalar, &|_| unreachable!("there are no columns"));
        let sql = format!("SELECT {text}");
        // An extension can hide a built-in operator, as intarray does for integer arrays.
        let planned = match function.extension {
            None => plan_sql(&sql),
            Some(_) => parse(&sql)
                .and_then(|parsed| plan(&parsed[0].statement, &catalog, &[], &PlanSettings::default())),
        };
        match planned {
            Ok(PlannedStatement::Query(query)) => {
                let Op::Values { rows } = &query.root.op else { panic!("{text} is not planned as VALUES") };
                let same =
                    matches!(&rows[0][0], Scalar::Call { function: f, .. } if std::ptr::eq(*f, function));
                let again = deparse(&rows[0][0], &|_| unreachable!("there are no columns"));
                if !same || again != text {
                    mismatches
                        .push(format!("{}{:?}: {text} is read as {again}", function.name, function.args));
                }
            }
            Ok(_) => unreachable!("SELECT is a query"),
            Err(error) => mismatches.push(format!("{}{:?}: {text}: {error}", function.name, function.args)),
        }
    }
    assert!(count > 500, "{count} functions");
    assert!(mismatches.is_empty(), "{} of {count}:\n{}", mismatches.len(), mismatches.join("\n"));
}

#[test]
fn null_default_is_not_stored() {
    cairn_sql_system::install();
    assert_eq!(stored_default("int", "NULL").unwrap(), None);
    let null = Scalar::Const { value: Datum::Null, ty: TypeKind::Int4.into() };
    assert_eq!(deparse(&null, &|_| String::new()), "NULL::integer");
}
