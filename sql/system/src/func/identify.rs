//! `pg_identify_object`: the kind and the qualified name of the object at an address of
//! `pg_depend`, `pg_describe_object`: the same as prose, and `pg_get_acl`: its privileges. They read
//! the system catalog that the address names, so they know the same objects and OIDs.

use cairn_sql_catalog::system::{self, CatalogSource};
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::args::{array, int4, oid};
use cairn_sql_expr::func::table::{Rows, TableFunction};
use cairn_sql_expr::func::{Body, Builtin, lookup_function};
use cairn_sql_types::builtin::{Int4, Text};
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Datum, Oid, Result, SqlError, TypeKind, format_type, text_of};

use super::catalog::catalog_source;
use crate::{Row, SystemView};

pub(super) static SETS: &[TableFunction] = &[TableFunction::new(
    "pg_identify_object",
    &[TypeKind::Oid, TypeKind::Oid, Int4],
    &[("type", Text), ("schema", Text), ("name", Text), ("identity", Text)],
    identify_object,
)];

pub(super) static LISTS: &[&[Builtin]] = &[&[Builtin::new(
    "pg_get_acl",
    &[TypeKind::Oid, TypeKind::Oid, Int4],
    TypeKind::AclitemArray,
    Body::Context(get_acl),
)
.stable()]];

pub(super) static DESCRIBE: &[Builtin] = &[Builtin::new(
    "pg_describe_object",
    &[TypeKind::Oid, TypeKind::Oid, Int4],
    Text,
    Body::Context(describe_object),
)
.stable()];

/// Each supported catalog with the kind of its objects, and its columns for their name and schema.
const CATALOGS: &[(&str, &str, &str, &str)] = &[
    ("pg_attrdef", "default value", "", ""),
    ("pg_authid", "role", "rolname", ""),
    ("pg_cast", "cast", "", ""),
    ("pg_class", "relation", "relname", "relnamespace"),
    ("pg_collation", "collation", "collname", "collnamespace"),
    ("pg_constraint", "constraint", "conname", "connamespace"),
    ("pg_database", "database", "datname", ""),
    ("pg_extension", "extension", "extname", ""),
    ("pg_namespace", "schema", "nspname", ""),
    ("pg_operator", "operator", "oprname", "oprnamespace"),
    ("pg_policy", "policy", "polname", ""),
    ("pg_proc", "routine", "proname", "pronamespace"),
    ("pg_publication", "publication", "pubname", ""),
    ("pg_rewrite", "rule", "rulename", ""),
    ("pg_statistic_ext", "statistics object", "stxname", "stxnamespace"),
    ("pg_trigger", "trigger", "tgname", ""),
    ("pg_ts_config", "text search configuration", "cfgname", "cfgnamespace"),
    ("pg_ts_dict", "text search dictionary", "dictname", "dictnamespace"),
    ("pg_ts_template", "text search template", "tmplname", "tmplnamespace"),
    ("pg_type", "type", "typname", "typnamespace"),
];

/// The result for one object. Only `kind` is set if it does not exist. Names are quoted.
#[derive(Default)]
struct ObjectIdentity {
    kind: String,
    schema: Option<String>,
    /// Set only if it identifies the object within its schema.
    name: Option<String>,
    identity: Option<String>,
}

fn identify_object(context: &EvalContext, args: &[Datum]) -> Result<Rows> {
    let class = oid(&args[0]);
    let catalog = system::by_oid(class).map_or("", |view| view.name);
    let found = identify(&*catalog_source(context)?, catalog, oid(&args[1]), int4(&args[2]))
        .ok_or_else(|| SqlError::unsupported(format_args!("pg_identify_object for object class {class}")))?;
    let cells = [Some(found.kind), found.schema, found.name, found.identity];
    let row = cells.map(|cell| cell.map_or(Datum::Null, Datum::text)).to_vec();
    Ok(Box::new(std::iter::once(Ok(row))))
}

fn describe_object(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (source, class) = (catalog_source(context)?, oid(&args[0]));
    let catalog = system::by_oid(class).map_or("", |view| view.name);
    if class != 0 && !CATALOGS.iter().any(|entry| entry.0 == catalog) {
        return Err(SqlError::unsupported(format_args!("pg_describe_object for object class {class}")));
    }
    Ok(describe((context, &*source), catalog, oid(&args[1]), int4(&args[2])).map_or(Datum::Null, Datum::text))
}

/// Describes an object, with its schema only if the search path needs that. Returns `None` if it
/// does not exist.
fn describe(from: (&EvalContext, &dyn CatalogSource), catalog: &str, id: Oid, column: i32) -> Option<String> {
    let (context, source) = from;
    let (_, kind, name_column, _) = *CATALOGS.iter().find(|entry| entry.0 == catalog)?;
    let (view, row) = find_row(source, catalog, id, &|_| true)?;
    let cell = |name: &str| Some(&row[view.columns.iter().position(|column| column.0 == name)?]);
    let name = cell(name_column).and_then(Datum::as_str).unwrap_or_default();
    let shown = |id: Oid, ty: TypeKind| text_of(&Datum::Oid(id), ty.into(), &context.text);
    let named = |kind: &str, ty: TypeKind| Some(format!("{kind} {}", shown(id, ty)?));
    let table = |name: &str, column: i32| describe(from, "pg_class", oid(cell(name)?), column);
    let on_table = |column: &str| Some(format!("{kind} {name} on {}", table(column, 0)?));
    match catalog {
        "pg_class" if column != 0 => {
            let (_, attribute) = find_column(source, id, column)?;
            Some(format!("column {} of {}", attribute[1].as_str()?, describe(from, catalog, id, 0)?))
        }
        "pg_class" => named(&identify(source, catalog, id, 0)?.kind, TypeKind::Regclass),
        "pg_type" => named(kind, TypeKind::Regtype),
        "pg_proc" => named("function", TypeKind::Regprocedure),
        "pg_operator" => named(kind, TypeKind::Regoperator),
        "pg_cast" => {
            let [input, output] =
                ["castsource", "casttarget"].map(|name| shown(oid(cell(name)?), TypeKind::Regtype));
            Some(format!("cast from {} to {}", input?, output?))
        }
        "pg_attrdef" => Some(format!("{kind} for {}", table("adrelid", cell("adnum")?.as_i64()? as i32)?)),
        "pg_constraint" => on_table("conrelid").or_else(|| Some(format!("{kind} {name}"))),
        "pg_policy" => on_table("polrelid"),
        "pg_rewrite" => on_table("ev_class"),
        "pg_trigger" => on_table("tgrelid"),
        _ => {
            let test = format!("{}_is_visible", catalog.replace("statistic_ext", "statistics_obj"));
            let Some(test) = lookup_function(&test).first() else { return Some(format!("{kind} {name}")) };
            let found = identify(source, catalog, id, 0)?;
            let is_visible = matches!(test.call(context, &[], &[Datum::Oid(id)]), Ok(Datum::Bool(true)));
            Some(format!("{kind} {}", if is_visible { found.name? } else { found.identity? }))
        }
    }
}

fn get_acl(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (source, class, id, column) =
        (catalog_source(context)?, oid(&args[0]), oid(&args[1]), int4(&args[2]));
    let found = match system::by_oid(class).map_or("", |view| view.name) {
        "" if class == 0 && id == 0 => None,
        "pg_class" if column != 0 => find_column(&*source, id, column),
        catalog if CATALOGS.iter().any(|entry| entry.0 == catalog) => {
            find_row(&*source, catalog, id, &|_| true)
        }
        _ => return Err(SqlError::unsupported(format_args!("pg_get_acl for object class {class}"))),
    };
    let acl = |(view, mut row): (&SystemView, Row)| {
        Some(row.swap_remove(view.columns.iter().position(|column| column.1 == TypeKind::AclitemArray)?))
    };
    Ok(found.and_then(acl).unwrap_or(Datum::Null))
}

/// Identifies an object, or the `column` of a relation. Returns `None` for an unsupported catalog.
fn identify(source: &dyn CatalogSource, catalog: &str, id: Oid, column: i32) -> Option<ObjectIdentity> {
    let (_, kind, name_column, schema_column) = *CATALOGS.iter().find(|entry| entry.0 == catalog)?;
    let missing = ObjectIdentity { kind: kind.to_owned(), ..ObjectIdentity::default() };
    let Some((view, row)) = find_row(source, catalog, id, &|_| true) else {
        return Some(missing);
    };
    let cell = |name: &str| Some(&row[view.columns.iter().position(|column| column.0 == name)?]);
    let oid_in = |name: &str| cell(name).map_or(0, oid);
    let other = |catalog: &str, id: Oid, column: i32| {
        identify(source, catalog, id, column).and_then(|found| found.identity).unwrap_or_default()
    };
    let plain_name = cell(name_column).and_then(Datum::as_str).unwrap_or_default();
    let name = quote_identifier(plain_name);
    let schema = cell(schema_column).map(|schema| quote_identifier(&source.schema_name(oid(schema))));
    let prefix = schema.as_ref().map_or_else(String::new, |schema| format!("{schema}."));
    let on_table = |column: &str| format!("{name} on {}", other("pg_class", oid_in(column), 0));
    let type_in = |column: &str| match oid_in(column) {
        0 => "NONE".to_owned(),
        ty => other("pg_type", ty, 0),
    };
    let (kind, is_named, identity) = match catalog {
        "pg_class" => {
            let kind = match cell("relkind")? {
                Datum::Char(b'i' | b'I') => "index",
                Datum::Char(b'S') => "sequence",
                Datum::Char(b'v') => "view",
                Datum::Char(b'm') => "materialized view",
                Datum::Char(b'c') => "composite type",
                _ => "table",
            };
            if column != 0 {
                let kind = format!("{kind} column");
                let Some(column) = column_name(source, id, column) else {
                    return Some(ObjectIdentity { kind, ..missing });
                };
                let identity = Some(format!("{prefix}{name}.{column}"));
                return Some(ObjectIdentity { kind, schema, name: Some(name), identity });
            }
            (kind, true, format!("{prefix}{name}"))
        }
        "pg_type" if plain_name.starts_with('_') && oid_in("typelem") != 0 => {
            (kind, true, format!("{}[]", type_in("typelem")))
        }
        "pg_type" => (kind, true, type_keyword(id).unwrap_or_else(|| format!("{prefix}{name}"))),
        "pg_proc" => {
            let kind = match cell("prokind")? {
                Datum::Char(b'p') => "procedure",
                Datum::Char(b'a') => "aggregate",
                _ => "function",
            };
            let args = array(cell("proargtypes")?).items.iter().map(|ty| other("pg_type", oid(ty), 0));
            (kind, false, format!("{prefix}{name}({})", args.collect::<Vec<_>>().join(",")))
        }
        "pg_operator" => {
            (kind, false, format!("{prefix}{plain_name}({},{})", type_in("oprleft"), type_in("oprright")))
        }
        "pg_cast" => (kind, false, format!("({} AS {})", type_in("castsource"), type_in("casttarget"))),
        "pg_constraint" if oid_in("conrelid") == 0 => {
            ("domain constraint", false, format!("{name} on {}", type_in("contypid")))
        }
        "pg_constraint" => ("table constraint", false, on_table("conrelid")),
        "pg_attrdef" => {
            let column = cell("adnum")?.as_i64()? as i32;
            (kind, false, format!("for {}", other("pg_class", oid_in("adrelid"), column)))
        }
        "pg_policy" => (kind, false, on_table("polrelid")),
        "pg_rewrite" => (kind, false, on_table("ev_class")),
        "pg_trigger" => (kind, false, on_table("tgrelid")),
        _ => (kind, true, format!("{prefix}{name}")),
    };
    Some(ObjectIdentity {
        kind: kind.to_owned(),
        schema,
        name: is_named.then_some(name),
        identity: Some(identity),
    })
}

/// Returns the quoted name of a relation's column.
fn column_name(source: &dyn CatalogSource, relation: Oid, attnum: i32) -> Option<String> {
    find_column(source, relation, attnum)?.1[1].as_str().map(quote_identifier)
}

/// Finds the row of `pg_attribute` for a relation's column.
fn find_column(source: &dyn CatalogSource, relation: Oid, attnum: i32) -> Option<(&'static SystemView, Row)> {
    let position =
        system::lookup(None, "pg_attribute")?.columns.iter().position(|column| column.0 == "attnum")?;
    let is_wanted = |row: &Row| row[position].as_i64() == Some(attnum.into());
    find_row(source, "pg_attribute", relation, &is_wanted)
}

/// Returns the name of a built-in type for which SQL has a keyword.
fn type_keyword(id: Oid) -> Option<String> {
    let kind = TypeKind::from_oid(id)?;
    let shown = format_type(kind.into());
    let is_keyword =
        shown != kind.name() || matches!(kind, TypeKind::Numeric | TypeKind::Interval | TypeKind::Bit);
    is_keyword.then_some(shown)
}

/// Finds a row of a catalog whose first column is `id`. Like a scan, it uses and fills the cache of
/// views, because a query usually identifies many objects.
fn find_row(
    source: &dyn CatalogSource,
    catalog: &str,
    id: Oid,
    is_wanted: &dyn Fn(&Row) -> bool,
) -> Option<(&'static SystemView, Row)> {
    let view = system::lookup(None, catalog)?;
    if let Some(cached) = source.cached_view(view.oid)
        && let Some(found) = cached.find(0, &Datum::Oid(id))
    {
        return Some((view, found.iter().map(|row| cached.rows.row(*row as usize)).find(is_wanted)?));
    }
    let system::Rows::Catalog(rows) = view.rows else { return None };
    let rows = rows(source);
    if source.is_cacheable() {
        source.cache_view(view.oid, view.batch(&Vec::from_iter(0..view.columns.len()), &rows));
    }
    Some((view, rows.into_iter().find(|row| oid(&row[0]) == id && is_wanted(row))?))
}
