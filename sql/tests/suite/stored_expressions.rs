//! Expressions that the catalog holds as text are read back as what they were.

use crate::support::TestCatalog;
use cairn_sql::expr::Scalar;
use cairn_sql::expr::deparse::deparse;
use cairn_sql::func::{self, Body, Builtin, CastMethod, Volatility};
use cairn_sql::parse::parse;
use cairn_sql::plan::physical::Op;
use cairn_sql::plan::{PlanSettings, Planned, Utility, plan};
use cairn_sql::types::{Datum, Type, TypeKind};

fn planned(sql: &str) -> cairn_sql::Result<Planned> {
    plan(&parse(sql)?[0].statement, &TestCatalog::default(), &[], &PlanSettings::default())
}

/// The text that a column's default is stored as.
fn stored(ty: &str, default: &str) -> cairn_sql::Result<Option<String>> {
    let Planned::Utility(utility) = planned(&format!("CREATE TABLE t (a {ty} DEFAULT ({default}))"))? else {
        panic!("CREATE TABLE is no query")
    };
    let Utility::CreateTable(new) = *utility else { panic!("CREATE TABLE makes a table") };
    Ok(new.columns[0].default.clone())
}

/// All forms of expressions, over what is not folded: a default without a type is text.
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
    "bool random() = ANY (ARRAY[0.1, 0.2])",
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
fn defaults_are_read_back() {
    cairn_sql::system::install();
    for line in DEFAULTS {
        let (ty, default) = line.split_once(' ').unwrap();
        let text = stored(ty, default).unwrap_or_else(|e| panic!("{line}: {e}")).expect("it is not NULL");
        let again = stored(ty, &text).unwrap_or_else(|e| panic!("{line}: {text}: {e}"));
        assert_eq!(again.as_deref(), Some(text.as_str()), "{line}");
    }
}

/// An expression of a type that is not folded.
fn argument(kind: TypeKind) -> Option<Scalar> {
    let version = func::lookup_function("version")[0];
    let text = Scalar::Call { function: version, args: Vec::new(), ty: TypeKind::Text.into(), position: 0 };
    let kind = match kind {
        // Only a session resolves the row types of system catalogs; schema_inspection.sql covers them.
        kind if cairn_sql::catalog::system::described(kind.oid()).is_some() => return None,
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

/// A call of a function, as the binder makes it.
fn call(function: &'static Builtin) -> Option<Scalar> {
    // A constant is not a call when it is read, nor what has to be waited for.
    if function.args.is_empty() && function.volatility == Volatility::Immutable
        || matches!(function.body, Body::Waits(_))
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
fn every_function_is_read_back() {
    cairn_sql::system::install();
    let mut wrong = Vec::new();
    let mut count = 0;
    for function in func::all_functions().map(|(_, function)| function) {
        // Users cannot call internal functions, so no stored expression contains one.
        let Some(scalar) = call(function).filter(|_| !function.is_internal()) else { continue };
        count += 1;
        let text = deparse(&scalar, &|_| unreachable!("there are no columns"));
        match planned(&format!("SELECT {text}")) {
            Ok(Planned::Query(query)) => {
                let Op::Values { rows } = &query.root.op else { panic!("{text} is computed from nothing") };
                let same =
                    matches!(&rows[0][0], Scalar::Call { function: f, .. } if std::ptr::eq(*f, function));
                let again = deparse(&rows[0][0], &|_| unreachable!("there are no columns"));
                if !same || again != text {
                    wrong.push(format!("{}{:?}: {text} is read as {again}", function.name, function.args));
                }
            }
            Ok(_) => unreachable!("SELECT is a query"),
            Err(error) => wrong.push(format!("{}{:?}: {text}: {error}", function.name, function.args)),
        }
    }
    assert!(count > 500, "{count} functions");
    assert!(wrong.is_empty(), "{} of {count}:\n{}", wrong.len(), wrong.join("\n"));
}

/// They had `array[1][2]` as `(array[1])[2]`.
#[test]
fn brackets_of_older_catalogs_belong_together() {
    cairn_sql::system::install();
    let read = |expression: &str| {
        let planned = planned(&format!("SELECT {expression}"));
        let Ok(Planned::Query(query)) = planned else { panic!("{expression}: {planned:?}") };
        let Op::Values { rows } = &query.root.op else { panic!("{expression} is computed from nothing") };
        deparse(&rows[0][0], &|_| unreachable!("there are no columns"))
    };
    let now = read("(string_to_array(version(), ' '))[1][2][3]");
    assert_eq!(read("(((string_to_array(version(), ' '))[1])[2])[3]"), now);
}

#[test]
fn null_is_no_default() {
    cairn_sql::system::install();
    assert_eq!(stored("int", "NULL").unwrap(), None);
    let null = Scalar::Const { value: Datum::Null, ty: TypeKind::Int4.into() };
    assert_eq!(deparse(&null, &|_| String::new()), "NULL::integer");
}
