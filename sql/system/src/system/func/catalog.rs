//! Functions over the catalog: what psql and drivers ask for.

use std::sync::Arc;

use crate::catalog::session::CatalogSession;
use crate::catalog::system::CatalogSource;
use crate::catalog::{Strategy, TableDesc, oids};
use crate::expr::EvalContext;
use crate::expr::readable::readable;
use crate::func::args::*;
use crate::func::{Body, Builtin, TableFunction, all_functions};
use crate::plan::print::Layout;
use crate::system::{self, Relation, definition, find_relation, is_visible, partition, pg_rules, routine};
use crate::types::builtin::{Bool, Int2, Int4, Int8, Name, PgNodeTree, Regclass, Text};
use crate::types::encoding::Encoding;
use crate::types::keyword::quote_identifier;
use crate::types::partition_hash::partition_hash;
use crate::types::{Datum, Type, bare_name, parse_text, text as names};
use crate::types::{TypeKind, facts};
use crate::{Result, SqlError, SqlState};

const OID: TypeKind = TypeKind::Oid;

pub(super) fn source(c: &EvalContext) -> Result<Arc<dyn CatalogSource>> {
    c.session.catalog().ok_or_else(|| SqlError::unsupported("a catalog function here"))
}

/// `oidvectortypes`: formats each type OID, separated by commas.
fn type_names(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let names = array(&args[0]).items.iter().map(|ty| format(c, &[ty.clone(), Datum::Null]));
    let names = names.collect::<Result<Vec<_>>>()?;
    Ok(Datum::text(names.iter().map(text).collect::<Vec<_>>().join(", ")))
}

fn string(value: Option<String>) -> Result<Datum> {
    Ok(value.map_or(Datum::Null, Datum::text))
}

/// Whether a row with such a key belongs into a partition by hash.
fn satisfies_hash(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let [Datum::Oid(table), Datum::Int4(modulus), Datum::Int4(remainder), values @ ..] = args else {
        return Ok(Datum::Bool(false));
    };
    let invalid = |message: String| Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
    let Some(table) = source(c)?.relation(*table) else {
        let message = format!("could not open relation with OID {table}");
        return Err(SqlError::new(SqlState::UNDEFINED_TABLE, message));
    };
    let key = table.partitioned.as_ref().filter(|key| key.strategy == Strategy::Hash);
    let Some(key) = key else {
        return invalid(format!("\"{}\" is not a hash partitioned table", table.name));
    };
    if *modulus <= 0 {
        return invalid("modulus for hash partition must be an integer value greater than zero".to_owned());
    }
    if *remainder < 0 {
        let message = "remainder for hash partition must be an integer value greater than or equal to zero";
        return invalid(message.to_owned());
    }
    if remainder >= modulus {
        return invalid("remainder for hash partition must be less than modulus".to_owned());
    }
    if key.columns.len() != values.len() {
        let (wanted, given) = (key.columns.len(), values.len());
        return invalid(format!(
            "number of partitioning columns ({wanted}) does not match number of partition keys provided ({given})"
        ));
    }
    let kinds = key.columns.iter().map(|column| column.ty(&table).kind);
    let hash = partition_hash(values.iter().zip(kinds))?;
    Ok(Datum::Bool(hash % u64::from(modulus.unsigned_abs()) == u64::from(remainder.unsigned_abs())))
}

/// `pg_get_constraintdef`
fn constraint(c: &EvalContext, constraint: u32, pretty: bool) -> Result<Datum> {
    string(definition::constraint(&*source(c)?, constraint, pretty))
}

/// `pg_get_indexdef`
fn index_definition(c: &EvalContext, index: u32, column: i32, pretty: bool) -> Result<Datum> {
    string(definition::index_by_oid(&*source(c)?, index, column, pretty))
}

/// `pg_get_expr`
fn expression(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let source = source(c)?;
    let table = source.relation(oid(&args[1]));
    let columns = table.as_ref().map_or(&[][..], |table| &table.columns);
    let is_pretty = args.get(2).and_then(Datum::as_bool) == Some(true);
    Ok(Datum::text(definition::expression(&*source, text(&args[0]), columns, is_pretty).text))
}

/// `format_type(oid, typmod)`, which shows unknown types as `???`.
fn format(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    if args[0].is_null() {
        return Ok(Datum::Null);
    }
    let modifier = match args[1] {
        Datum::Int4(m) => Some(m),
        _ => None,
    };
    if let Some(name) = c.text.domain_name(oid(&args[0])) {
        return string(Some(name));
    }
    string(Some(match (oid(&args[0]), c.text.type_of(oid(&args[0])), modifier) {
        (0, ..) => "-".to_owned(),
        (_, None, _) => "???".to_owned(),
        // Without a modifier at all the SQL name is meant.
        (_, Some(kind), None) if TypeKind::from_oid(kind.oid()).is_some() && !kind.is_extension() => {
            bare_name(kind)
        }
        (_, Some(kind), m) => c.text.type_name(Type { kind, modifier: m.unwrap_or(-1) }),
    }))
}

fn indexes_size(source: &dyn CatalogSource, relation: &Relation, rows: bool, others: bool) -> Option<i64> {
    let size = |index: u32| source.index_size(index).unwrap_or(0) as i64;
    Some(match relation {
        Relation::Table(t) => {
            let primary = if rows { size(t.indexes[0].id) } else { 0 };
            primary + if others { t.indexes.iter().skip(1).map(|i| size(i.id)).sum() } else { 0 }
        }
        Relation::Index(t, at) => {
            // The primary index is the table itself: its size is counted there.
            if *at == 0 || !rows { 0 } else { size(t.indexes[*at].id) }
        }
        _ => 0,
    })
}

fn size(c: &EvalContext, relation: u32, rows: bool, others: bool) -> Result<Datum> {
    let source = source(c)?;
    let found = find_relation(&*source, relation);
    Ok(found.and_then(|r| indexes_size(&*source, &r, rows, others)).map_or(Datum::Null, Datum::Int8))
}

/// OID of the tablespace of what all databases share.
const PG_GLOBAL: u32 = 1664;

/// Bytes of all tables of a database.
fn size_of_tables(source: &dyn CatalogSource, database: u32) -> i64 {
    let tables = source.relations_in(database);
    let indexes = tables.iter().flat_map(|t| &t.indexes);
    indexes.map(|i| source.index_size(i.id).unwrap_or(0) as i64).sum()
}

/// `pg_database_size`; NULL: there is no database of that OID.
fn database_size(c: &EvalContext, database: u32) -> Result<Datum> {
    let source = source(c)?;
    let is_there = source.databases().iter().any(|found| found.id == database);
    Ok(if is_there { Datum::Int8(size_of_tables(&*source, database)) } else { Datum::Null })
}

/// `pg_tablespace_size`: all that there is lies in `pg_default`.
fn tablespace_size(c: &EvalContext, tablespace: u32) -> Result<Datum> {
    if tablespace == PG_GLOBAL {
        return Ok(Datum::Int8(0));
    }
    let source = source(c)?;
    Ok(Datum::Int8(source.databases().iter().map(|found| size_of_tables(&*source, found.id)).sum()))
}

fn visible(c: &EvalContext, relation: u32) -> Result<Datum> {
    let source = source(c)?;
    let Some(found) = find_relation(&*source, relation) else { return Ok(Datum::Null) };
    Ok(Datum::Bool(match &c.text.names {
        Some(names) => names.relation_oid(None, found.name()) == Some(relation),
        None => is_visible(&*source, &found),
    }))
}

/// Whether the search path finds a function or an operator; built-in ones always.
fn found_by_name(c: &EvalContext, id: u32) -> Result<Datum> {
    let reader = source(c)?.reader();
    let users = reader.as_ref().and_then(|reader| Some((reader, reader.catalog.get(id)?)));
    Ok(Datum::Bool(users.is_none_or(|(reader, found)| reader.finds(found))))
}

/// Whether the search path finds a type; built-in ones always.
fn type_visible(c: &EvalContext, id: u32) -> Result<Datum> {
    let Some(reader) = source(c)?.reader() else { return Ok(Datum::Bool(true)) };
    let of_rows = || reader.catalog.get(TypeKind::table_of_rows(id)).map(|found| &**found);
    let found = reader.catalog.user_type(id).or_else(of_rows);
    Ok(Datum::Bool(found.is_none_or(|found| reader.leads_to(found))))
}

fn user_name(c: &EvalContext, role: u32) -> Result<Datum> {
    let roles = source(c)?.roles();
    string(Some(roles.get(role).map_or_else(|| format!("unknown (OID={role})"), |role| role.name.clone())))
}

fn encoding(number: &Datum) -> Option<Encoding> {
    Encoding::numbered(int4(number).into())
}

/// Argument types of a function as `\df` shows them; those of users' with defaults where these matter.
fn arguments(c: &EvalContext, function: u32, defaults: bool) -> Result<Datum> {
    string(routine::arguments(&*source(c)?, function, defaults).or_else(|| builtin_arguments(function)))
}

fn builtin_arguments(function: u32) -> Option<String> {
    if let Some(known) = facts::FUNCTIONS.get(function) {
        return Some(known.shown_arguments());
    }
    let (_, builtin) = all_functions().find(|(id, _)| *id == function)?;
    let last = builtin.args.len().saturating_sub(1);
    let shown = builtin.args.iter().enumerate().map(|(i, kind)| {
        let prefix = if builtin.variadic && i == last { "VARIADIC " } else { "" };
        format!("{prefix}{}", bare_name(*kind))
    });
    Some(shown.collect::<Vec<_>>().join(", "))
}

fn result_type(c: &EvalContext, function: u32) -> Result<Datum> {
    let builtin = || all_functions().find(|(id, _)| *id == function);
    let of_builtin = || match facts::FUNCTIONS.get(function) {
        Some(known) => Some(known.shown_result()),
        None => Some(bare_name(builtin()?.1.result)),
    };
    string(routine::result(&*source(c)?, function).or_else(of_builtin))
}

/// The sequence that a column owns.
fn serial_sequence(c: &EvalContext, table: &str, column: &str) -> Result<Datum> {
    let source = source(c)?;
    let invalid = || SqlError::new(SqlState::INVALID_NAME, "invalid name syntax");
    let parts = names::split_name(table).ok_or_else(invalid)?;
    let (schema, name) = match parts.as_slice() {
        [name] => (None, name),
        [.., schema, name] => (Some(schema.as_str()), name),
        [] => return Err(invalid()),
    };
    let found = definition::relation_oid(&*source, schema, name).and_then(|oid| source.relation(oid));
    let Some(table) = found else {
        return Err(SqlError::new(
            SqlState::UNDEFINED_TABLE,
            format!("relation \"{}\" does not exist", parts.join(".")),
        ));
    };
    let Some(described) = table.columns.iter().find(|d| d.name == column && !d.hidden) else {
        return Err(SqlError::new(
            SqlState::UNDEFINED_COLUMN,
            format!("column \"{column}\" of relation \"{}\" does not exist", table.name),
        ));
    };
    let column = Some((table.id, described.attnum));
    let owned = |found: &Arc<TableDesc>| found.sequence.as_ref().is_some_and(|s| s.owned_by == column);
    string(source.relations().into_iter().find(owned).map(|sequence| {
        let schema = system::schema_name(&*source, sequence.schema);
        format!("{}.{}", quote_identifier(&schema), quote_identifier(&sequence.name))
    }))
}

fn comment(c: &EvalContext, object: &Datum, class: Option<&Datum>, column: i32) -> Result<Datum> {
    string(system::comment(&*source(c)?, oid(object), class.map(text), column))
}

/// An object by OID, or by name as a type like `regclass` reads it.
fn object_of(c: &EvalContext, object: &Datum, kind: TypeKind) -> Result<u32> {
    match object {
        Datum::Oid(id) => Ok(*id),
        name => parse_text(text(name), Type::new(kind), &c.text).map(|found| oid(&found)),
    }
}

pub(super) fn relation(c: &EvalContext, object: &Datum) -> Result<u32> {
    object_of(c, object, Regclass)
}

/// `row_security_active`
fn is_held(c: &EvalContext, table: u32) -> Result<Datum> {
    let source = source(c)?;
    Ok(Datum::Bool(source.relation(table).is_some_and(|table| source.is_held(&table))))
}

pub(super) fn schema(c: &EvalContext, object: &Datum) -> Result<u32> {
    object_of(c, object, TypeKind::Regnamespace)
}

pub(super) fn function(c: &EvalContext, object: &Datum) -> Result<u32> {
    object_of(c, object, TypeKind::Regprocedure)
}

pub(super) fn type_of(c: &EvalContext, object: &Datum) -> Result<u32> {
    object_of(c, object, TypeKind::Regtype)
}

pub(super) fn database(c: &EvalContext, object: &Datum) -> Result<u32> {
    if let Datum::Oid(id) = object {
        return Ok(*id);
    }
    let name = text(object);
    let found = source(c)?.databases().into_iter().find(|database| database.name == name);
    found.map(|database| database.id).ok_or_else(|| {
        SqlError::new(SqlState::INVALID_CATALOG_NAME, format!("database \"{name}\" does not exist"))
    })
}

macro_rules! null {
    ($name:literal ($($arg:expr),*) -> $result:expr) => {
        Builtin::new($name, &[$($arg),*], $result, Body::Plain(|_| Ok(Datum::Null))).stable()
    };
}

macro_rules! yes {
    ($name:literal ($($arg:expr),*)) => {
        Builtin::new($name, &[$($arg),*], Bool, Body::Plain(|_| Ok(Datum::Bool(true)))).stable()
    };
}

/// `pg_get_viewdef`
fn view(c: &EvalContext, view: &Datum, layout: Layout) -> Result<Datum> {
    let source = source(c)?;
    match source.relation(relation(c, view)?) {
        Some(found) if found.view.is_some() => string(definition::view(&*source, &found, &c.text, layout)),
        found => string(found.map(|_| "Not a view".to_owned())),
    }
}

/// `pg_relation_is_updatable`: a bit for each of UPDATE, INSERT and DELETE.
fn updatable(c: &EvalContext, relation: u32) -> Result<Datum> {
    const ALL: i32 = (1 << 2) | (1 << 3) | (1 << 4);
    let source = source(c)?;
    Ok(Datum::Int4(match find_relation(&*source, relation) {
        Some(Relation::Table(table)) if table.view.is_none() => ALL,
        Some(Relation::UserView(view)) => match definition::updatable_columns(&*source, &view) {
            Some(columns) if columns.contains(&true) => ALL,
            Some(_) => 1 << 4,
            None => 0,
        },
        _ => 0,
    }))
}

/// `pg_my_temp_schema`
fn temporary_schema(c: &EvalContext) -> Result<Datum> {
    let schemas = source(c)?.schemas();
    let is_there = schemas.iter().any(|schema| schema.id == oids::TEMPORARY);
    Ok(Datum::Oid(if is_there { oids::TEMPORARY } else { 0 }))
}

const PLAIN: Layout = Layout { pretty: false, wrap: 0 };

fn pretty(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    view(c, &args[0], Layout { pretty: matches!(args[1], Datum::Bool(true)), ..PLAIN })
}

fn wrapped(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let wrap = usize::try_from(int4(&args[1])).unwrap_or(usize::MAX);
    view(c, &args[0], Layout { pretty: true, wrap })
}

/// `pg_column_is_updatable`: whether both UPDATE and DELETE do something.
fn column_is_updatable(c: &EvalContext, relation: u32, attnum: i16) -> Result<Datum> {
    let source = source(c)?;
    let is_updatable = match find_relation(&*source, relation) {
        Some(Relation::Table(table)) => {
            table.view.is_none() && table.column_by_client_attnum(attnum).is_some()
        }
        Some(Relation::UserView(view)) => {
            let updatable = definition::updatable_columns(&*source, &view);
            let place = view.position_of(attnum);
            place.zip(updatable).is_some_and(|(place, columns)| columns.get(place) == Some(&true))
        }
        _ => false,
    };
    Ok(Datum::Bool(is_updatable))
}

static DEFINITIONS: &[Builtin] = &[
    Builtin::new(
        "pg_column_is_updatable",
        &[TypeKind::Regclass, Int2, Bool],
        Bool,
        Body::Context(|c, a| column_is_updatable(c, oid(&a[0]), int2(&a[1]))),
    )
    .stable(),
    Builtin::new(
        "pg_relation_is_updatable",
        &[TypeKind::Regclass, Bool],
        Int4,
        Body::Context(|c, a| updatable(c, oid(&a[0]))),
    )
    .stable(),
    Builtin::new("pg_get_viewdef", &[OID], Text, Body::Context(|c, a| view(c, &a[0], PLAIN))).stable(),
    Builtin::new("pg_get_viewdef", &[Text], Text, Body::Context(|c, a| view(c, &a[0], PLAIN))).stable(),
    Builtin::new("pg_get_viewdef", &[OID, Bool], Text, Body::Context(pretty)).stable(),
    Builtin::new("pg_get_viewdef", &[Text, Bool], Text, Body::Context(pretty)).stable(),
    Builtin::new("pg_get_viewdef", &[OID, Int4], Text, Body::Context(wrapped)).stable(),
    Builtin::new("format_type", &[OID, Int4], Text, Body::Context(format)).stable().sees_null(),
    Builtin::new("oidvectortypes", &[TypeKind::OidVector], Text, Body::Context(type_names)).stable(),
    Builtin::new("pg_get_expr", &[PgNodeTree, OID], Text, Body::Context(expression)).stable(),
    Builtin::new("pg_get_expr", &[PgNodeTree, OID, Bool], Text, Body::Context(expression)).stable(),
    Builtin::new(
        "pg_get_indexdef",
        &[OID],
        Text,
        Body::Context(|c, a| index_definition(c, oid(&a[0]), 0, false)),
    )
    .stable(),
    Builtin::new(
        "pg_get_indexdef",
        &[OID, Int4, Bool],
        Text,
        Body::Context(|c, a| index_definition(c, oid(&a[0]), int4(&a[1]), matches!(a[2], Datum::Bool(true)))),
    )
    .stable(),
    Builtin::new(
        "pg_get_constraintdef",
        &[OID],
        Text,
        Body::Context(|c, a| constraint(c, oid(&a[0]), false)),
    )
    .stable(),
    Builtin::new(
        "pg_get_constraintdef",
        &[OID, Bool],
        Text,
        Body::Context(|c, a| constraint(c, oid(&a[0]), matches!(a[1], Datum::Bool(true)))),
    )
    .stable(),
    Builtin::new("pg_get_userbyid", &[OID], Name, Body::Context(|c, a| user_name(c, oid(&a[0])))).stable(),
    Builtin::new(
        "pg_get_serial_sequence",
        &[Text, Text],
        Text,
        Body::Context(|c, a| serial_sequence(c, text(&a[0]), text(&a[1]))),
    )
    .stable(),
    Builtin::new("pg_get_function_result", &[OID], Text, Body::Context(|c, a| result_type(c, oid(&a[0]))))
        .stable(),
    Builtin::new(
        "pg_get_function_arguments",
        &[OID],
        Text,
        Body::Context(|c, a| arguments(c, oid(&a[0]), true)),
    )
    .stable(),
    Builtin::new(
        "pg_get_function_identity_arguments",
        &[OID],
        Text,
        Body::Context(|c, a| arguments(c, oid(&a[0]), false)),
    )
    .stable(),
    Builtin::new(
        "pg_get_function_arg_default",
        &[OID, Int4],
        Text,
        Body::Context(|c, a| string(routine::default(&*source(c)?, oid(&a[0]), int4(&a[1])))),
    )
    .stable(),
    Builtin::new(
        "pg_get_triggerdef",
        &[OID],
        Text,
        Body::Context(|c, a| string(routine::trigger(&*source(c)?, oid(&a[0]), false))),
    )
    .stable(),
    Builtin::new(
        "pg_get_triggerdef",
        &[OID, Bool],
        Text,
        Body::Context(|c, a| {
            string(routine::trigger(&*source(c)?, oid(&a[0]), matches!(a[1], Datum::Bool(true))))
        }),
    )
    .stable(),
    Builtin::new(
        "pg_get_functiondef",
        &[OID],
        Text,
        Body::Context(|c, a| string(routine::definition(&*source(c)?, oid(&a[0]))?)),
    )
    .stable(),
    Builtin::new(
        "pg_get_function_sqlbody",
        &[OID],
        Text,
        Body::Context(|c, a| string(routine::sql_body(&*source(c)?, oid(&a[0])))),
    )
    .stable(),
    Builtin::new(
        "pg_encoding_to_char",
        &[Int4],
        Name,
        Body::Plain(|a| Ok(Datum::text(encoding(&a[0]).map_or("", Encoding::name)))),
    )
    .stable(),
    Builtin::new(
        "pg_char_to_encoding",
        &[Name],
        Int4,
        Body::Plain(|a| Ok(Datum::Int4(Encoding::named(text(&a[0])).map_or(-1, |known| known as i32)))),
    )
    .stable(),
    Builtin::new(
        "pg_encoding_max_length",
        &[Int4],
        Int4,
        Body::Plain(|a| {
            Ok(match encoding(&a[0]) {
                Some(Encoding::Utf8) => Datum::Int4(4),
                Some(_) => Datum::Int4(1),
                None => Datum::Null,
            })
        }),
    )
    .stable(),
    Builtin::new("getdatabaseencoding", &[], Name, Body::Plain(|_| Ok(Datum::text("UTF8")))).stable(),
    Builtin::new(
        "pg_get_partkeydef",
        &[OID],
        Text,
        Body::Context(|c, a| {
            let source = source(c)?;
            string(source.relation(oid(&a[0])).and_then(|table| partition::shown_key(&*source, &table)))
        }),
    )
    .stable(),
    Builtin::new(
        "pg_get_partition_constraintdef",
        &[OID],
        Text,
        Body::Context(|c, a| {
            string(partition::constraint(&*source(c)?, oid(&a[0])).map(|text| readable(&text, &c.text)))
        }),
    )
    .stable(),
    Builtin::new(
        "pg_partition_root",
        &[Regclass],
        Regclass,
        Body::Context(|c, a| {
            let root = partition::ancestors(&partition::nodes(&*source(c)?), oid(&a[0])).pop();
            Ok(root.map_or(Datum::Null, |root| Datum::Oid(root.id)))
        }),
    )
    .stable(),
    Builtin::new(
        "satisfies_hash_partition",
        &[OID, Int4, Int4, TypeKind::Any],
        Bool,
        Body::Context(satisfies_hash),
    )
    .stable()
    .sees_null()
    .variadic(),
    // Transactions' numbers do not wrap around.
    Builtin::new("age", &[TypeKind::Xid], Int4, Body::Plain(|_| Ok(Datum::Int4(0)))).stable(),
    Builtin::new("mxid_age", &[TypeKind::Xid], Int4, Body::Plain(|_| Ok(Datum::Int4(0)))).stable(),
    // Objects that Cairn does not have have no definition.
    Builtin::new(
        "pg_get_ruledef",
        &[OID],
        Text,
        Body::Context(|c, a| string(pg_rules::definition(&*source(c)?, oid(&a[0]), false))),
    )
    .stable(),
    Builtin::new(
        "pg_get_ruledef",
        &[OID, Bool],
        Text,
        Body::Context(|c, a| {
            string(pg_rules::definition(&*source(c)?, oid(&a[0]), matches!(a[1], Datum::Bool(true))))
        }),
    )
    .stable(),
    // Nor do relations have files of their own.
    null!("pg_relation_filenode"(Regclass) -> OID),
    null!("pg_relation_filepath"(Regclass) -> Text),
    null!("pg_get_statisticsobjdef"(OID) -> Text),
    null!("pg_get_statisticsobjdef_columns"(OID) -> Text),
    null!("pg_tablespace_location"(OID) -> Text),
    Builtin::new(
        "obj_description",
        &[OID, Name],
        Text,
        Body::Context(|c, a| comment(c, &a[0], Some(&a[1]), 0)),
    )
    .stable(),
    Builtin::new("obj_description", &[OID], Text, Body::Context(|c, a| comment(c, &a[0], None, 0))).stable(),
    Builtin::new(
        "col_description",
        &[OID, Int4],
        Text,
        Body::Context(|c, a| comment(c, &a[0], Some(&Datum::text("pg_class")), int4(&a[1]))),
    )
    .stable(),
    Builtin::new(
        "shobj_description",
        &[OID, Name],
        Text,
        Body::Context(|c, a| comment(c, &a[0], Some(&a[1]), 0)),
    )
    .stable(),
];

static VISIBILITY: &[Builtin] = &[
    Builtin::new("pg_table_is_visible", &[OID], Bool, Body::Context(|c, a| visible(c, oid(&a[0])))).stable(),
    Builtin::new("pg_type_is_visible", &[OID], Bool, Body::Context(|c, a| type_visible(c, oid(&a[0]))))
        .stable(),
    Builtin::new("pg_function_is_visible", &[OID], Bool, Body::Context(|c, a| found_by_name(c, oid(&a[0]))))
        .stable(),
    Builtin::new("pg_operator_is_visible", &[OID], Bool, Body::Context(|c, a| found_by_name(c, oid(&a[0]))))
        .stable(),
    yes!("pg_collation_is_visible"(OID)),
    yes!("pg_statistics_obj_is_visible"(OID)),
    yes!("pg_conversion_is_visible"(OID)),
    yes!("pg_opclass_is_visible"(OID)),
    yes!("pg_opfamily_is_visible"(OID)),
    yes!("pg_ts_config_is_visible"(OID)),
    yes!("pg_ts_dict_is_visible"(OID)),
    yes!("pg_ts_parser_is_visible"(OID)),
    yes!("pg_ts_template_is_visible"(OID)),
    Builtin::new(
        "pg_relation_is_publishable",
        &[Regclass],
        Bool,
        Body::Context(|c, a| {
            let relation = find_relation(&*source(c)?, oid(&a[0]));
            Ok(relation.map_or(Datum::Null, |r| Datum::Bool(matches!(r, Relation::Table(_)))))
        }),
    )
    .stable(),
    Builtin::new("pg_is_other_temp_schema", &[OID], Bool, Body::Plain(|_| Ok(Datum::Bool(false)))).stable(),
    Builtin::new("pg_my_temp_schema", &[], OID, Body::Context(|c, _| temporary_schema(c))).stable(),
    Builtin::new("row_security_active", &[OID], Bool, Body::Context(|c, a| is_held(c, oid(&a[0])))).stable(),
    Builtin::new("row_security_active", &[Text], Bool, Body::Context(|c, a| is_held(c, relation(c, &a[0])?)))
        .stable(),
];

static SIZES: &[Builtin] = &[
    Builtin::new(
        "pg_relation_size",
        &[Regclass],
        Int8,
        Body::Context(|c, a| size(c, oid(&a[0]), true, false)),
    )
    .volatile(),
    Builtin::new(
        "pg_relation_size",
        &[Regclass, Text],
        Int8,
        Body::Context(|c, a| {
            let main = text(&a[1]) == "main";
            if main { size(c, oid(&a[0]), true, false) } else { Ok(Datum::Int8(0)) }
        }),
    )
    .volatile(),
    Builtin::new("pg_table_size", &[Regclass], Int8, Body::Context(|c, a| size(c, oid(&a[0]), true, false)))
        .volatile(),
    Builtin::new(
        "pg_indexes_size",
        &[Regclass],
        Int8,
        Body::Context(|c, a| size(c, oid(&a[0]), false, true)),
    )
    .volatile(),
    Builtin::new(
        "pg_total_relation_size",
        &[Regclass],
        Int8,
        Body::Context(|c, a| size(c, oid(&a[0]), true, true)),
    )
    .volatile(),
    Builtin::new(
        "pg_database_size",
        &[OID],
        Int8,
        Body::Context(|c, a| database_size(c, database(c, &a[0])?)),
    )
    .volatile(),
    Builtin::new(
        "pg_database_size",
        &[Name],
        Int8,
        Body::Context(|c, a| database_size(c, database(c, &a[0])?)),
    )
    .volatile(),
    Builtin::new("pg_tablespace_size", &[OID], Int8, Body::Context(|c, a| tablespace_size(c, oid(&a[0]))))
        .volatile(),
];

pub(super) static LISTS: &[&[Builtin]] = &[DEFINITIONS, VISIBILITY, SIZES];

pub(super) static SETS: &[TableFunction] = &[
    TableFunction::new(
        "pg_partition_ancestors",
        &[TypeKind::Regclass],
        &[("relid", TypeKind::Regclass)],
        |c, a| {
            let above = partition::ancestors(&partition_nodes(c), oid(&a[0]));
            Ok(Box::new(above.into_iter().map(|node| Ok(vec![Datum::Oid(node.id)]))))
        },
    ),
    TableFunction::new(
        "pg_partition_tree",
        &[TypeKind::Regclass],
        &[
            ("relid", TypeKind::Regclass),
            ("parentrelid", TypeKind::Regclass),
            ("isleaf", TypeKind::Bool),
            ("level", Int4),
        ],
        |c, a| {
            let below = partition::tree(&partition_nodes(c), oid(&a[0]));
            Ok(Box::new(below.into_iter().map(|(node, level)| {
                let parent = node.parent.map_or(Datum::Null, Datum::Oid);
                Ok(vec![Datum::Oid(node.id), parent, Datum::Bool(node.is_leaf), Datum::Int4(level)])
            })))
        },
    ),
];

/// What is in trees of partitions.
fn partition_nodes(context: &EvalContext) -> Vec<partition::Node> {
    context.session.catalog().map_or_else(Vec::new, |source| partition::nodes(&*source))
}
