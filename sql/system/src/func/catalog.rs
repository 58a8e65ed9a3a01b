//! System catalog information functions, as used by psql and by drivers: object definitions
//! (`pg_get_*def`), comments, search path visibility and object sizes.

use std::sync::Arc;

use cairn_sql_catalog::session::CatalogSession;
use cairn_sql_catalog::system::CatalogSource;
use cairn_sql_catalog::{PartitionStrategy, oids};
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::args::*;
use cairn_sql_expr::func::{Body, Builtin, TableFunction, function_by_oid};
use cairn_sql_expr::readable::readable;
use cairn_sql_planner::print::Layout;
use cairn_sql_planner::rewrite::Updatability;
use cairn_sql_types::builtin::{Bool, Int2, Int4, Int8, Name, PgNodeTree, Regclass, Text};
use cairn_sql_types::encoding::Encoding;
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::partition_hash::partition_hash;
use cairn_sql_types::{
    Datum, Result, SqlError, SqlState, StoredDefinition, Type, TypeKind, bare_name, bootstrap, parse_text,
    text as names,
};

use super::tablespace::tablespace_size;
use crate::bootstrap_filter::SIGNATURE_TYPES;
use crate::deparse::{self, partition, routine};
use crate::pg_catalog::{pg_rules, pg_statistic_ext};
use crate::{Relation, find_relation, is_visible};

const OID: TypeKind = TypeKind::Oid;

pub(super) fn catalog_source(c: &EvalContext) -> Result<Arc<dyn CatalogSource>> {
    c.session.catalog().ok_or_else(|| SqlError::unsupported("a catalog function in this context"))
}

/// `oidvectortypes`: formats each type OID, separated by commas.
fn type_names(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let names = array(&args[0]).items.iter().map(|ty| format_type(c, &[ty.clone(), Datum::Null]));
    let names = names.collect::<Result<Vec<_>>>()?;
    Ok(Datum::text(names.iter().map(text).collect::<Vec<_>>().join(", ")))
}

fn text_or_null(value: Option<String>) -> Result<Datum> {
    Ok(value.map_or(Datum::Null, Datum::text))
}

/// `satisfies_hash_partition`: returns whether a row with the given key belongs to the hash
/// partition with the given modulus and remainder.
fn satisfies_hash_partition(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let [Datum::Oid(table), Datum::Int4(modulus), Datum::Int4(remainder), values @ ..] = args else {
        return Ok(Datum::Bool(false));
    };
    let invalid = |message: String| Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
    let Some(table) = catalog_source(c)?.relation(*table) else {
        let message = format!("could not open relation with OID {table}");
        return Err(SqlError::new(SqlState::UNDEFINED_TABLE, message));
    };
    let key = table.partition_key.as_ref().filter(|key| key.strategy == PartitionStrategy::Hash);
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
        let (expected, provided) = (key.columns.len(), values.len());
        return invalid(format!(
            "number of partitioning columns ({expected}) does not match number of partition keys provided ({provided})"
        ));
    }
    let kinds = key.columns.iter().map(|column| column.ty(&table).kind);
    let hash = partition_hash(values.iter().zip(kinds))?;
    Ok(Datum::Bool(hash % u64::from(modulus.unsigned_abs()) == u64::from(remainder.unsigned_abs())))
}

fn pg_get_constraintdef(c: &EvalContext, constraint: u32, pretty: bool) -> Result<Datum> {
    text_or_null(deparse::constraint(&*catalog_source(c)?, constraint, pretty))
}

fn pg_get_indexdef(c: &EvalContext, index: u32, column: i32, pretty: bool) -> Result<Datum> {
    text_or_null(deparse::index_by_oid(&*catalog_source(c)?, index, column, pretty))
}

fn pg_get_expr(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let source = catalog_source(c)?;
    let table = source.relation(oid(&args[1]));
    let columns = table.as_ref().map_or(&[][..], |table| &table.columns);
    let is_pretty = args.get(2).and_then(Datum::as_bool) == Some(true);
    let stored: Vec<&str> = text(&args[0]).split(deparse::LIST_SEPARATOR).collect();
    let shown: Vec<String> = stored
        .iter()
        .map(|item| deparse::expression(&*source, &StoredDefinition::new(*item), columns, is_pretty).text)
        .collect();
    // The conditions of policies are deparsed already, and can have several lines.
    Ok(if shown[0] == stored[0] { args[0].clone() } else { Datum::text(shown.join(", ")) })
}

/// `pg_basetype`: the type under any domains, or NULL if the type does not exist.
fn base_type(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let id = oid(&args[0]);
    Ok(match c.text.type_of(id) {
        Some(ty) if ty.domain().is_some() && ty.named_oid() == (id, false) => Datum::Oid(ty.base().oid()),
        None if !SIGNATURE_TYPES.contains(&id) => Datum::Null,
        _ => Datum::Oid(id),
    })
}

/// `format_type(oid, typmod)`, which shows unknown types as `???`.
fn format_type(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    if args[0].is_null() {
        return Ok(Datum::Null);
    }
    let modifier = match args[1] {
        Datum::Int4(m) => Some(m),
        _ => None,
    };
    text_or_null(Some(match (oid(&args[0]), c.text.type_of(oid(&args[0])), modifier) {
        (0, ..) => "-".to_owned(),
        (id, None, _) if SIGNATURE_TYPES.contains(&id) => cairn_sql_types::bootstrap::type_name(id),
        (_, None, _) => "???".to_owned(),
        (_, Some(ty), _) if ty.domain().is_some() => c.text.type_name(ty),
        // A NULL modifier selects the plain SQL name of the type.
        (_, Some(ty), None) if TypeKind::from_oid(ty.oid()).is_some() && !ty.kind.is_extension() => {
            bare_name(ty.kind)
        }
        (_, Some(ty), m) => c.text.type_name(Type::with_modifier(ty.kind, m.unwrap_or(-1))),
    }))
}

/// Returns the size in bytes of a relation's own data (`with_data`) and of its secondary indexes
/// (`with_indexes`).
fn storage_size(
    source: &dyn CatalogSource,
    relation: &Relation,
    with_data: bool,
    with_indexes: bool,
) -> Option<i64> {
    let size = |index| source.index_size(index).unwrap_or(0) as i64;
    Some(match relation {
        Relation::Table(t) => {
            let primary = if with_data { size(t.row_storage()) } else { 0 };
            primary + if with_indexes { t.index_storage().skip(1).map(size).sum() } else { 0 }
        }
        Relation::Index(t, at) => {
            // The primary index stores the table's rows, so its size is reported for the table.
            if *at == 0 || !with_data { 0 } else { size(t.storage_of(&t.indexes[*at])) }
        }
        _ => 0,
    })
}

fn relation_size(c: &EvalContext, relation: u32, with_data: bool, with_indexes: bool) -> Result<Datum> {
    let source = catalog_source(c)?;
    let found = find_relation(&*source, relation);
    Ok(found
        .and_then(|r| storage_size(&*source, &r, with_data, with_indexes))
        .map_or(Datum::Null, Datum::Int8))
}

/// Returns the total size of all tables and indexes of a database, in bytes.
fn size_of_tables(source: &dyn CatalogSource, database: u32) -> i64 {
    let tables = source.relations_in(database);
    let indexes = tables.iter().flat_map(|t| t.index_storage());
    indexes.map(|index| source.index_size(index).unwrap_or(0) as i64).sum()
}

/// `pg_database_size`. Returns NULL if no database has this OID.
fn database_size(c: &EvalContext, database: u32) -> Result<Datum> {
    let source = catalog_source(c)?;
    let exists = source.databases().iter().any(|found| found.id == database);
    Ok(if exists { Datum::Int8(size_of_tables(&*source, database)) } else { Datum::Null })
}

fn pg_table_is_visible(c: &EvalContext, relation: u32) -> Result<Datum> {
    let source = catalog_source(c)?;
    let Some(found) = find_relation(&*source, relation) else { return Ok(Datum::Null) };
    Ok(Datum::Bool(match &c.text.names {
        Some(names) => names.relation_oid(None, found.name()) == Some(relation),
        None => is_visible(&*source, &found),
    }))
}

/// Returns whether a function or operator is visible in the search path. Built-in ones always are.
fn routine_is_visible(c: &EvalContext, id: u32) -> Result<Datum> {
    let reader = catalog_source(c)?.reader();
    let user_defined = reader.as_ref().and_then(|reader| Some((reader, reader.catalog.get(id)?)));
    Ok(Datum::Bool(user_defined.is_none_or(|(reader, found)| reader.is_overload_visible(found))))
}

/// Returns whether a type is visible in the search path. Built-in types always are.
fn pg_type_is_visible(c: &EvalContext, id: u32) -> Result<Datum> {
    let Some(reader) = catalog_source(c)?.reader() else { return Ok(Datum::Bool(true)) };
    let found = reader.catalog.type_header(id);
    Ok(Datum::Bool(found.is_none_or(|found| reader.is_visible(found))))
}

fn search_object_is_visible(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let Some(reader) = catalog_source(c)?.reader() else { return Ok(Datum::Bool(true)) };
    Ok(Datum::Bool(reader.catalog.get(oid(&args[0])).is_none_or(|found| reader.is_visible(found))))
}

fn pg_get_userbyid(c: &EvalContext, role: u32) -> Result<Datum> {
    let roles = catalog_source(c)?.roles();
    text_or_null(Some(
        roles.get(role).map_or_else(|| format!("unknown (OID={role})"), |role| role.name.clone()),
    ))
}

fn encoding_from_id(number: &Datum) -> Option<Encoding> {
    Encoding::from_id(int4(number).into())
}

/// Formats the argument list of a function as `\df` shows it. `defaults` includes the default
/// values of a user-defined function.
fn format_arguments(c: &EvalContext, function: u32, defaults: bool) -> Result<Datum> {
    text_or_null(
        routine::arguments(&*catalog_source(c)?, function, defaults).or_else(|| builtin_arguments(function)),
    )
}

fn builtin_arguments(function: u32) -> Option<String> {
    if let Some(builtin_desc) = bootstrap::FUNCTIONS.get(function) {
        return Some(builtin_desc.format_arguments());
    }
    let builtin = function_by_oid(function)?;
    let last = builtin.args.len().saturating_sub(1);
    let formatted = builtin.args.iter().enumerate().map(|(i, kind)| {
        let prefix = if builtin.variadic && i == last { "VARIADIC " } else { "" };
        format!("{prefix}{}", bare_name(*kind))
    });
    Some(formatted.collect::<Vec<_>>().join(", "))
}

fn result_type(c: &EvalContext, function: u32) -> Result<Datum> {
    let builtin_result = || match bootstrap::FUNCTIONS.get(function) {
        Some(builtin_desc) => Some(builtin_desc.format_result()),
        None => Some(bare_name(function_by_oid(function)?.result)),
    };
    text_or_null(routine::result(&*catalog_source(c)?, function).or_else(builtin_result))
}

/// `pg_get_serial_sequence`: returns the qualified name of the sequence that a column owns, or
/// NULL.
fn serial_sequence(c: &EvalContext, table: &str, column: &str) -> Result<Datum> {
    let source = catalog_source(c)?;
    let invalid = || SqlError::new(SqlState::INVALID_NAME, "invalid name syntax");
    let parts = names::split_name(table).ok_or_else(invalid)?;
    let (schema, name) = match parts.as_slice() {
        [name] => (None, name),
        [.., schema, name] => (Some(schema.as_str()), name),
        [] => return Err(invalid()),
    };
    let found = deparse::relation_oid(&*source, schema, name).and_then(|oid| source.relation(oid));
    let Some(table) = found else {
        return Err(SqlError::new(
            SqlState::UNDEFINED_TABLE,
            format!("relation \"{}\" does not exist", parts.join(".")),
        ));
    };
    let Some(column_desc) = table.columns.iter().find(|d| d.name == column && !d.hidden) else {
        return Err(SqlError::new(
            SqlState::UNDEFINED_COLUMN,
            format!("column \"{column}\" of relation \"{}\" does not exist", table.name),
        ));
    };
    let catalog = source.objects();
    let sequence = catalog.sequences_of_column(table.id, column_desc.attnum).next();
    text_or_null(sequence.map(|sequence| {
        let schema = crate::schema_name(&*source, sequence.schema);
        format!("{}.{}", quote_identifier(&schema), quote_identifier(&sequence.name))
    }))
}

fn get_description(c: &EvalContext, object: &Datum, class: Option<&Datum>, column: i32) -> Result<Datum> {
    text_or_null(crate::comment(&*catalog_source(c)?, oid(object), class.map(text), column))
}

/// Resolves an argument that is either an OID or a name. A name is parsed as the OID alias type
/// `kind`, such as `regclass`.
fn resolve_oid(c: &EvalContext, object: &Datum, kind: TypeKind) -> Result<u32> {
    match object {
        Datum::Oid(id) => Ok(*id),
        name => parse_text(text(name), Type::new(kind), &c.text).map(|found| oid(&found)),
    }
}

pub(super) fn resolve_relation(c: &EvalContext, object: &Datum) -> Result<u32> {
    resolve_oid(c, object, Regclass)
}

fn row_security_active(c: &EvalContext, table: u32) -> Result<Datum> {
    let source = catalog_source(c)?;
    Ok(Datum::Bool(source.relation(table).is_some_and(|table| source.is_rls_enforced(&table))))
}

pub(super) fn resolve_schema(c: &EvalContext, object: &Datum) -> Result<u32> {
    resolve_oid(c, object, TypeKind::Regnamespace)
}

pub(super) fn resolve_function(c: &EvalContext, object: &Datum) -> Result<u32> {
    resolve_oid(c, object, TypeKind::Regprocedure)
}

pub(super) fn resolve_type(c: &EvalContext, object: &Datum) -> Result<u32> {
    resolve_oid(c, object, TypeKind::Regtype)
}

pub(super) fn resolve_database(c: &EvalContext, object: &Datum) -> Result<u32> {
    if let Datum::Oid(id) = object {
        return Ok(*id);
    }
    let name = text(object);
    let found = catalog_source(c)?.databases().into_iter().find(|database| database.name == name);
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

fn pg_get_viewdef(c: &EvalContext, view: &Datum, layout: Layout) -> Result<Datum> {
    let source = catalog_source(c)?;
    match source.relation(resolve_relation(c, view)?) {
        Some(found) if found.view.is_some() => text_or_null(deparse::view(&*source, &found, &c.text, layout)),
        found => text_or_null(found.map(|_| "Not a view".to_owned())),
    }
}

/// Returns a bit mask of the commands that a relation supports: UPDATE (4), INSERT (8) and DELETE
/// (16).
fn pg_relation_is_updatable(c: &EvalContext, relation: u32, counts_triggers: bool) -> Result<Datum> {
    let source = catalog_source(c)?;
    Ok(Datum::Int4(match find_relation(&*source, relation) {
        Some(Relation::Table(table)) if table.view.is_none() => Updatability::ALL,
        Some(Relation::UserView(view)) => deparse::updatability(&*source, &view, counts_triggers).commands,
        _ => 0,
    }))
}

fn pg_my_temp_schema(c: &EvalContext) -> Result<Datum> {
    let schemas = catalog_source(c)?.schemas();
    let exists = schemas.iter().any(|schema| schema.id == oids::TEMPORARY);
    Ok(Datum::Oid(if exists { oids::TEMPORARY } else { 0 }))
}

const PLAIN: Layout = Layout { pretty: false, wrap: 0 };

fn viewdef_pretty(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    pg_get_viewdef(c, &args[0], Layout { pretty: matches!(args[1], Datum::Bool(true)), ..PLAIN })
}

fn viewdef_wrapped(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let wrap = usize::try_from(int4(&args[1])).unwrap_or(usize::MAX);
    pg_get_viewdef(c, &args[0], Layout { pretty: true, wrap })
}

/// `pg_column_is_updatable`: true if the column can be updated and its relation also supports
/// DELETE.
fn column_is_updatable(c: &EvalContext, relation: u32, attnum: i16, counts_triggers: bool) -> Result<Datum> {
    let source = catalog_source(c)?;
    let is_updatable = match find_relation(&*source, relation) {
        Some(Relation::Table(table)) => {
            table.view.is_none() && table.column_by_client_attnum(attnum).is_some()
        }
        Some(Relation::UserView(view)) => {
            let updatability = deparse::updatability(&*source, &view, counts_triggers);
            view.position_of(attnum).is_some_and(|position| updatability.is_updatable(Some(position)))
        }
        _ => false,
    };
    Ok(Datum::Bool(is_updatable))
}

static DEFINITIONS: &[Builtin] = &[
    Builtin::new("pg_basetype", &[TypeKind::Regtype], TypeKind::Regtype, Body::Context(base_type)).stable(),
    Builtin::new(
        "pg_column_is_updatable",
        &[TypeKind::Regclass, Int2, Bool],
        Bool,
        Body::Context(|c, a| column_is_updatable(c, oid(&a[0]), int2(&a[1]), boolean(&a[2]))),
    )
    .stable(),
    Builtin::new(
        "pg_relation_is_updatable",
        &[TypeKind::Regclass, Bool],
        Int4,
        Body::Context(|c, a| pg_relation_is_updatable(c, oid(&a[0]), boolean(&a[1]))),
    )
    .stable(),
    Builtin::new("pg_get_viewdef", &[OID], Text, Body::Context(|c, a| pg_get_viewdef(c, &a[0], PLAIN)))
        .stable(),
    Builtin::new("pg_get_viewdef", &[Text], Text, Body::Context(|c, a| pg_get_viewdef(c, &a[0], PLAIN)))
        .stable(),
    Builtin::new("pg_get_viewdef", &[OID, Bool], Text, Body::Context(viewdef_pretty)).stable(),
    Builtin::new("pg_get_viewdef", &[Text, Bool], Text, Body::Context(viewdef_pretty)).stable(),
    Builtin::new("pg_get_viewdef", &[OID, Int4], Text, Body::Context(viewdef_wrapped)).stable(),
    Builtin::new("format_type", &[OID, Int4], Text, Body::Context(format_type)).stable().non_strict(),
    Builtin::new("oidvectortypes", &[TypeKind::OidVector], Text, Body::Context(type_names)).stable(),
    Builtin::new("pg_get_expr", &[PgNodeTree, OID], Text, Body::Context(pg_get_expr)).stable(),
    Builtin::new("pg_get_expr", &[PgNodeTree, OID, Bool], Text, Body::Context(pg_get_expr)).stable(),
    Builtin::new(
        "pg_get_indexdef",
        &[OID],
        Text,
        Body::Context(|c, a| pg_get_indexdef(c, oid(&a[0]), 0, false)),
    )
    .stable(),
    Builtin::new(
        "pg_get_indexdef",
        &[OID, Int4, Bool],
        Text,
        Body::Context(|c, a| pg_get_indexdef(c, oid(&a[0]), int4(&a[1]), matches!(a[2], Datum::Bool(true)))),
    )
    .stable(),
    Builtin::new(
        "pg_get_constraintdef",
        &[OID],
        Text,
        Body::Context(|c, a| pg_get_constraintdef(c, oid(&a[0]), false)),
    )
    .stable(),
    Builtin::new(
        "pg_get_constraintdef",
        &[OID, Bool],
        Text,
        Body::Context(|c, a| pg_get_constraintdef(c, oid(&a[0]), matches!(a[1], Datum::Bool(true)))),
    )
    .stable(),
    Builtin::new("pg_get_userbyid", &[OID], Name, Body::Context(|c, a| pg_get_userbyid(c, oid(&a[0]))))
        .stable(),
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
        Body::Context(|c, a| format_arguments(c, oid(&a[0]), true)),
    )
    .stable(),
    Builtin::new(
        "pg_get_function_identity_arguments",
        &[OID],
        Text,
        Body::Context(|c, a| format_arguments(c, oid(&a[0]), false)),
    )
    .stable(),
    Builtin::new(
        "pg_get_function_arg_default",
        &[OID, Int4],
        Text,
        Body::Context(|c, a| text_or_null(routine::default(&*catalog_source(c)?, oid(&a[0]), int4(&a[1])))),
    )
    .stable(),
    Builtin::new(
        "pg_get_triggerdef",
        &[OID],
        Text,
        Body::Context(|c, a| text_or_null(routine::trigger(&*catalog_source(c)?, oid(&a[0]), false))),
    )
    .stable(),
    Builtin::new(
        "pg_get_triggerdef",
        &[OID, Bool],
        Text,
        Body::Context(|c, a| {
            text_or_null(routine::trigger(
                &*catalog_source(c)?,
                oid(&a[0]),
                matches!(a[1], Datum::Bool(true)),
            ))
        }),
    )
    .stable(),
    Builtin::new(
        "pg_get_functiondef",
        &[OID],
        Text,
        Body::Context(|c, a| text_or_null(routine::definition(&*catalog_source(c)?, oid(&a[0]))?)),
    )
    .stable(),
    Builtin::new(
        "pg_get_function_sqlbody",
        &[OID],
        Text,
        Body::Context(|c, a| text_or_null(routine::sql_body(&*catalog_source(c)?, oid(&a[0])))),
    )
    .stable(),
    Builtin::new(
        "pg_encoding_to_char",
        &[Int4],
        Name,
        Body::Plain(|a| Ok(Datum::text(encoding_from_id(&a[0]).map_or("", Encoding::name)))),
    )
    .stable(),
    Builtin::new(
        "pg_char_to_encoding",
        &[Name],
        Int4,
        Body::Plain(|a| {
            Ok(Datum::Int4(Encoding::from_name(text(&a[0])).map_or(-1, |builtin_desc| builtin_desc as i32)))
        }),
    )
    .stable(),
    Builtin::new(
        "pg_encoding_max_length",
        &[Int4],
        Int4,
        Body::Plain(|a| {
            Ok(match encoding_from_id(&a[0]) {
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
            let source = catalog_source(c)?;
            text_or_null(
                source.relation(oid(&a[0])).and_then(|table| partition::format_key(&*source, &table)),
            )
        }),
    )
    .stable(),
    Builtin::new(
        "pg_get_partition_constraintdef",
        &[OID],
        Text,
        Body::Context(|c, a| {
            text_or_null(
                partition::constraint(&*catalog_source(c)?, oid(&a[0])).map(|text| readable(&text, &c.text)),
            )
        }),
    )
    .stable(),
    Builtin::new(
        "pg_partition_root",
        &[Regclass],
        Regclass,
        Body::Context(|c, a| {
            let root = partition::ancestors(&partition::nodes(&*catalog_source(c)?), oid(&a[0])).pop();
            Ok(root.map_or(Datum::Null, |root| Datum::Oid(root.id)))
        }),
    )
    .stable(),
    Builtin::new(
        "satisfies_hash_partition",
        &[OID, Int4, Int4, TypeKind::Any],
        Bool,
        Body::Context(satisfies_hash_partition),
    )
    .stable()
    .non_strict()
    .variadic(),
    // Transaction IDs never wrap around, so their age is reported as 0.
    Builtin::new("age", &[TypeKind::Xid], Int4, Body::Plain(|_| Ok(Datum::Int4(0)))).stable(),
    Builtin::new("mxid_age", &[TypeKind::Xid], Int4, Body::Plain(|_| Ok(Datum::Int4(0)))).stable(),
    Builtin::new(
        "pg_get_ruledef",
        &[OID],
        Text,
        Body::Context(|c, a| text_or_null(pg_rules::definition(&*catalog_source(c)?, oid(&a[0]), false))),
    )
    .stable(),
    Builtin::new(
        "pg_get_ruledef",
        &[OID, Bool],
        Text,
        Body::Context(|c, a| {
            text_or_null(pg_rules::definition(
                &*catalog_source(c)?,
                oid(&a[0]),
                matches!(a[1], Datum::Bool(true)),
            ))
        }),
    )
    .stable(),
    Builtin::new(
        "pg_get_statisticsobjdef",
        &[OID],
        Text,
        Body::Context(|c, a| text_or_null(pg_statistic_ext::definition(&*catalog_source(c)?, oid(&a[0])))),
    )
    .stable(),
    Builtin::new(
        "pg_get_statisticsobjdef_columns",
        &[OID],
        Text,
        Body::Context(|c, a| text_or_null(pg_statistic_ext::column_list(&*catalog_source(c)?, oid(&a[0])))),
    )
    .stable(),
    // Relations have no files of their own, and Cairn has no tablespace directories. Given a file
    // node, Zero would resume a copy after the last `ctid` that it read, and could skip rows.
    null!("pg_relation_filenode"(Regclass) -> OID),
    null!("pg_relation_filepath"(Regclass) -> Text),
    Builtin::new("pg_tablespace_location", &[OID], Text, Body::Plain(|_| Ok(Datum::text("")))).stable(),
    Builtin::new(
        "obj_description",
        &[OID, Name],
        Text,
        Body::Context(|c, a| get_description(c, &a[0], Some(&a[1]), 0)),
    )
    .stable(),
    Builtin::new("obj_description", &[OID], Text, Body::Context(|c, a| get_description(c, &a[0], None, 0)))
        .stable(),
    Builtin::new(
        "col_description",
        &[OID, Int4],
        Text,
        Body::Context(|c, a| get_description(c, &a[0], Some(&Datum::text("pg_class")), int4(&a[1]))),
    )
    .stable(),
    Builtin::new(
        "shobj_description",
        &[OID, Name],
        Text,
        Body::Context(|c, a| get_description(c, &a[0], Some(&a[1]), 0)),
    )
    .stable(),
];

static VISIBILITY: &[Builtin] = &[
    Builtin::new(
        "pg_table_is_visible",
        &[OID],
        Bool,
        Body::Context(|c, a| pg_table_is_visible(c, oid(&a[0]))),
    )
    .stable(),
    Builtin::new("pg_type_is_visible", &[OID], Bool, Body::Context(|c, a| pg_type_is_visible(c, oid(&a[0]))))
        .stable(),
    Builtin::new(
        "pg_function_is_visible",
        &[OID],
        Bool,
        Body::Context(|c, a| routine_is_visible(c, oid(&a[0]))),
    )
    .stable(),
    Builtin::new(
        "pg_operator_is_visible",
        &[OID],
        Bool,
        Body::Context(|c, a| routine_is_visible(c, oid(&a[0]))),
    )
    .stable(),
    Builtin::new(
        "pg_statistics_obj_is_visible",
        &[OID],
        Bool,
        Body::Context(|c, a| {
            Ok(pg_statistic_ext::is_visible(&*catalog_source(c)?, oid(&a[0]))
                .map_or(Datum::Null, Datum::Bool))
        }),
    )
    .stable(),
    yes!("pg_conversion_is_visible"(OID)),
    yes!("pg_opclass_is_visible"(OID)),
    yes!("pg_opfamily_is_visible"(OID)),
    Builtin::new("pg_ts_config_is_visible", &[OID], Bool, Body::Context(search_object_is_visible)).stable(),
    Builtin::new("pg_ts_dict_is_visible", &[OID], Bool, Body::Context(search_object_is_visible)).stable(),
    yes!("pg_ts_parser_is_visible"(OID)),
    yes!("pg_ts_template_is_visible"(OID)),
    Builtin::new(
        "pg_relation_is_publishable",
        &[Regclass],
        Bool,
        Body::Context(|c, a| {
            let relation = find_relation(&*catalog_source(c)?, oid(&a[0]));
            Ok(relation
                .map_or(Datum::Null, |r| Datum::Bool(matches!(r, Relation::Table(t) if t.is_publishable()))))
        }),
    )
    .stable(),
    Builtin::new("pg_is_other_temp_schema", &[OID], Bool, Body::Plain(|_| Ok(Datum::Bool(false)))).stable(),
    Builtin::new("pg_my_temp_schema", &[], OID, Body::Context(|c, _| pg_my_temp_schema(c))).stable(),
    Builtin::new(
        "row_security_active",
        &[OID],
        Bool,
        Body::Context(|c, a| row_security_active(c, oid(&a[0]))),
    )
    .stable(),
    Builtin::new(
        "row_security_active",
        &[Text],
        Bool,
        Body::Context(|c, a| row_security_active(c, resolve_relation(c, &a[0])?)),
    )
    .stable(),
];

static SIZES: &[Builtin] = &[
    Builtin::new(
        "pg_relation_size",
        &[Regclass],
        Int8,
        Body::Context(|c, a| relation_size(c, oid(&a[0]), true, false)),
    )
    .volatile(),
    Builtin::new(
        "pg_relation_size",
        &[Regclass, Text],
        Int8,
        Body::Context(|c, a| {
            let main = text(&a[1]) == "main";
            if main { relation_size(c, oid(&a[0]), true, false) } else { Ok(Datum::Int8(0)) }
        }),
    )
    .volatile(),
    Builtin::new(
        "pg_table_size",
        &[Regclass],
        Int8,
        Body::Context(|c, a| relation_size(c, oid(&a[0]), true, false)),
    )
    .volatile(),
    Builtin::new(
        "pg_indexes_size",
        &[Regclass],
        Int8,
        Body::Context(|c, a| relation_size(c, oid(&a[0]), false, true)),
    )
    .volatile(),
    Builtin::new(
        "pg_total_relation_size",
        &[Regclass],
        Int8,
        Body::Context(|c, a| relation_size(c, oid(&a[0]), true, true)),
    )
    .volatile(),
    Builtin::new(
        "pg_database_size",
        &[OID],
        Int8,
        Body::Context(|c, a| database_size(c, resolve_database(c, &a[0])?)),
    )
    .volatile(),
    Builtin::new(
        "pg_database_size",
        &[Name],
        Int8,
        Body::Context(|c, a| database_size(c, resolve_database(c, &a[0])?)),
    )
    .volatile(),
    Builtin::new("pg_tablespace_size", &[OID], Int8, Body::Context(|c, a| tablespace_size(c, &a[0])))
        .volatile(),
    Builtin::new("pg_tablespace_size", &[Name], Int8, Body::Context(|c, a| tablespace_size(c, &a[0])))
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

/// Returns the nodes of all partition trees.
fn partition_nodes(context: &EvalContext) -> Vec<partition::PartitionTreeEntry> {
    context.session.catalog().map_or_else(Vec::new, |source| partition::nodes(&*source))
}
