//! `cairn_internal.descriptors`: the current and past definitions of tables, sequences and types.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::engine::SharedEngine;
use cairn_kv::mvcc::{self, Version};
use cairn_kv::{Timestamp, encoding};
use cairn_raft::wal::reader::{self, ReplicaInfo};
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::key_text::format_key_column;
use cairn_sql_catalog::rowenc::{ids, key};
use cairn_sql_catalog::system::Row;
use cairn_sql_catalog::system::inspect::{ColumnFilters, InspectedStore, StoreRows};
use cairn_sql_catalog::{ColumnDesc, Descriptor, IndexDesc, TableDesc, TypeDesc, TypeForm, codec};
use cairn_sql_expr::func::quote_literal;
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::plan::PlanSettings;
use cairn_sql_types::{Datum, Oid, Result, StoredDefinition, TextContext, format_type};

use super::objects::{StoreObjects, storage_error};
use super::ranges::closed_timestamp;
use super::{BATCH_ROWS, number, text, time};

table! {
    "descriptors" 13909 { "object_id" Oid, "name" Text, "kind" Text, "version" Int8, "valid_from" TimestampTz, "valid_until" TimestampTz, "dropped" Bool, "closed_timestamp" TimestampTz, "definition" Text }
}

struct Descriptors {
    engine: SharedEngine,
    objects: StoreObjects,
    /// The start key, end key and closed timestamp of each range.
    ranges: Vec<(Bytes, Bytes, Timestamp)>,
    /// The key at which the next batch starts; `None` at the end.
    start: Option<Bytes>,
}

fn open(inspected: &InspectedStore, _: &ColumnFilters) -> Result<Box<dyn StoreRows>> {
    let start = Some(Bytes::copy_from_slice(&key::index_prefix(ids::DESCRIPTORS)));
    let objects = StoreObjects::read(&*inspected.engine)?;
    let replicas = reader::replicas(Arc::clone(&inspected.log), &*inspected.engine).map_err(storage_error)?;
    let spans = |replica: ReplicaInfo| {
        let complete = closed_timestamp(inspected, &replica);
        replica.descriptor.spans().into_iter().map(move |(start, end)| (start, end, complete))
    };
    let ranges = replicas.into_values().flat_map(spans).collect();
    Ok(Box::new(Descriptors { engine: Arc::clone(&inspected.engine), objects, ranges, start }))
}

impl StoreRows for Descriptors {
    fn next_batch(&mut self, rows: &mut Vec<Row>) -> Result<bool> {
        let Some(start) = self.start.take() else { return Ok(false) };
        let (end, mut outcome) = (key::index_end(ids::DESCRIPTORS), Ok(()));
        let rest = mvcc::versions(&*self.engine, &start, &end, &mut |version| {
            match row(&version, &self.objects, &self.ranges) {
                Ok(row) => rows.push(row),
                Err(error) => outcome = Err(error),
            }
            rows.len() < BATCH_ROWS && outcome.is_ok()
        });
        self.start = rest.map_err(storage_error)?;
        outcome.map(|()| self.start.is_some())
    }
}

fn row(version: &Version, objects: &StoreObjects, ranges: &[(Bytes, Bytes, Timestamp)]) -> Result<Row> {
    let object = version.value.as_deref().map(codec::decode).transpose()?;
    // A descriptor without a name marks a built-in object as dropped.
    let object = object.filter(|object| !object.name.is_empty());
    let id =
        encoding::take_i64(&mut &version.key[key::PREFIX_LEN..]).map_err(storage_error)?.unwrap_or_default();
    let kind = object.as_ref().map(|object| object.kind.noun());
    Ok(vec![
        Datum::Oid(id as u32),
        text(object.as_ref().map(|object| objects.name_of(object)).as_deref()),
        text(kind),
        object.as_ref().map_or(Datum::Null, |object| number(object.version)),
        time(version.ts),
        time(version.superseded_at.unwrap_or(Timestamp::ZERO)),
        Datum::Bool(object.is_none()),
        // The closed timestamp is meaningful only for the current version.
        object
            .as_ref()
            .and_then(Descriptor::as_table)
            .filter(|_| version.superseded_at.is_none())
            .map_or(Datum::Null, |table| table_closed_timestamp(table, ranges)),
        text(object.as_ref().map(|object| definition(object, objects.context())).as_deref()),
    ])
}

/// Returns the time up to which the store has all rows and index entries of a table, or NULL if it
/// has none of its ranges.
fn table_closed_timestamp(table: &TableDesc, ranges: &[(Bytes, Bytes, Timestamp)]) -> Datum {
    let has = |id: Oid, (start, end, _): &&(Bytes, Bytes, Timestamp)| {
        start[..] < key::index_end(id)[..] && (end.is_empty() || end[..] > key::index_prefix(id)[..])
    };
    let of_index = |index: &IndexDesc| {
        let id = index.id;
        ranges.iter().filter(move |range| has(id, range)).map(|(.., at)| *at)
    };
    time(table.indexes.iter().flat_map(of_index).min().unwrap_or_default())
}

/// Formats a table's columns and indexes, or a type's definition, as SQL.
fn definition(object: &Descriptor, context: &TextContext) -> String {
    match object {
        Descriptor::Relation(table) => relation_definition(table, context),
        Descriptor::Type(ty) => type_definition(ty, context),
        _ => String::new(),
    }
}

fn type_definition(ty: &TypeDesc, context: &TextContext) -> String {
    let mut parts: Vec<String> = Vec::new();
    match &ty.form {
        TypeForm::Enum(labels) => parts.extend(labels.iter().map(|label| quote_literal(&label.name))),
        TypeForm::Composite(fields) => {
            parts
                .extend(fields.iter().map(|field| format!("{} {}", field.name, context.type_name(field.ty))));
        }
        TypeForm::Domain(domain) => {
            parts.push(context.type_name(domain.base));
            parts.extend(domain.checks.iter().map(|check| {
                format!(
                    "CHECK {}",
                    expression(
                        &check.condition,
                        &[ColumnDesc { name: "value".into(), attnum: 1, ..ColumnDesc::default() }],
                        context
                    )
                )
            }));
        }
        TypeForm::Range { subtype: kind, .. } | TypeForm::Multirange(kind) => {
            parts.push(format_type((*kind).into()));
        }
    }
    parts.join(", ")
}

fn relation_definition(table: &TableDesc, context: &TextContext) -> String {
    let mut parts: Vec<String> = Vec::new();
    for column in table.columns.iter().filter(|column| !column.hidden) {
        let default = column
            .default
            .as_ref()
            .map_or_else(String::new, |default| format!(" DEFAULT {}", expression(default, &[], context)));
        let not_null = if column.not_null { " NOT NULL" } else { "" };
        parts.push(format!("{} {}{default}{not_null}", column.name, context.type_name(column.ty)));
    }
    for index in table.indexes.iter().filter(|index| !index.name.is_empty()) {
        let columns: Vec<String> =
            index.columns.iter().map(|part| format_key_column(table, part, false)).collect();
        let kind = match index {
            _ if index.primary_key => "PRIMARY KEY",
            _ if index.unique => "UNIQUE",
            _ => "INDEX",
        };
        parts.push(format!("{kind} {} ({})", index.name, columns.join(", ")));
    }
    parts.join(", ")
}

/// Formats a stored expression. The objects that it uses may be gone, so it has no catalog.
fn expression(stored: &StoredDefinition, columns: &[ColumnDesc], context: &TextContext) -> String {
    let view = CatalogView { catalog: Arc::default(), search_path: Arc::new([]) };
    let settings = PlanSettings { text: Arc::new(context.clone()), ..PlanSettings::default() };
    let shown = Binder::new(&view, &settings, &[]).deparse_row_expression(stored, columns, false);
    shown.map_or_else(|_| stored.to_string(), |shown| shown.text)
}
