//! Decodes raw keys and values of a store into table names, index names and column values.
//!
//! The descriptors are read from the store itself, including old versions. Keys of dropped tables,
//! and of indexes that TRUNCATE has replaced, can therefore still be decoded.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::encoding::{prefix_end, skip, take_i64};
use cairn_kv::engine::Engine;
use cairn_kv::{mvcc, version};
use cairn_sql_catalog::descriptor::tablespace::TABLESPACE_BYTES;
use cairn_sql_catalog::rowenc::bucket::{BUCKET_BYTES, with_first_byte};
use cairn_sql_catalog::rowenc::large_value::{StoredRow, decode_chunk};
use cairn_sql_catalog::rowenc::layout::{IndexLayout, TableLayout};
use cairn_sql_catalog::rowenc::row::KeyColumn;
use cairn_sql_catalog::rowenc::{DATA, NAME_LOCK, OBJECT_LOCK, ids, key};
use cairn_sql_catalog::system::inspect::ColumnFilters;
use cairn_sql_catalog::{Catalog, Descriptor, ObjectHeader, TableDesc, TypeDesc, codec, oids};
use cairn_sql_types::{
    Datum, EnumLabels, ObjectNames, Oid, Result, SqlError, TextContext, Type, TypeKind, parse_text,
    write_text,
};

use super::json;

/// The schema objects found in a store.
pub struct StoreObjects {
    indexes: BTreeMap<Oid, StoreIndex>,
    /// For each named object: the OID of its schema or database, and its name.
    names: BTreeMap<Oid, (Oid, String)>,
    /// User-defined types.
    types: BTreeMap<Oid, Arc<TypeDesc>>,
    /// The context for formatting values and definitions.
    context: TextContext,
}

/// Resolves the OIDs that values and definitions refer to.
struct StoreNames {
    objects: BTreeMap<Oid, String>,
    types: BTreeMap<Oid, Arc<TypeDesc>>,
}

/// Lookups by name are not supported.
impl ObjectNames for StoreNames {
    fn relation_name(&self, oid: Oid) -> Option<String> {
        self.objects.get(&oid).cloned()
    }

    fn relation_oid(&self, _: Option<&str>, _: &str) -> Option<Oid> {
        None
    }

    fn schema_name(&self, oid: Oid) -> Option<String> {
        self.objects.get(&oid).cloned()
    }

    fn schema_oid(&self, _: &str) -> Option<Oid> {
        None
    }

    fn role_name(&self, _: Oid) -> Option<String> {
        None
    }

    fn role_oid(&self, _: &str) -> Option<Oid> {
        None
    }

    fn type_of(&self, oid: Oid) -> Option<Type> {
        Some(self.types.get(&oid)?.ty())
    }

    fn type_name(&self, oid: Oid) -> Option<String> {
        self.types.get(&oid).and_then(|_| self.objects.get(&oid).cloned())
    }

    fn labels(&self, oid: Oid) -> Option<&EnumLabels> {
        self.types.get(&oid)?.labels()
    }
}

/// An index, as of the newest descriptor that contains it.
struct StoreIndex {
    table: Arc<TableDesc>,
    layout: Arc<TableLayout>,
    /// Position in `table.indexes`.
    position: usize,
}

/// A key in readable form.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyDescription {
    /// `None` if the key does not belong to a table.
    pub table: Option<String>,
    /// `None` if the index has no name.
    pub index: Option<String>,
    /// The key's column values.
    pub key: String,
}

impl fmt::Display for KeyDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.table, &self.index) {
            (None, _) => f.write_str(&self.key),
            (Some(table), None) => write!(f, "{table} ({})", self.key),
            (Some(table), Some(index)) => write!(f, "{table} {index} ({})", self.key),
        }
    }
}

/// Names of the internal system tables, by index id. They are not visible in SQL.
const SYSTEM: [(Oid, &str); 16] = [
    (ids::ROLES, "system.roles"),
    (ids::DESCRIPTORS, "system.descriptors"),
    (ids::COUNTERS, "system.counters"),
    (ids::SEQUENCES, "system.sequences"),
    (ids::GARBAGE, "system.garbage"),
    (ids::NODES, "system.nodes"),
    (ids::CLUSTER_VERSION, "system.cluster_version"),
    (ids::TABLE_ACTIVITY, "system.table_activity"),
    (ids::TABLE_STATISTICS, "system.table_statistics"),
    (ids::REPLICATION_SLOTS, "system.replication_slots"),
    (ids::SUBSCRIPTION_STATES, "system.subscription_states"),
    (ids::SUBSCRIBED_TABLES, "system.subscribed_tables"),
    (ids::JOBS, "system.jobs"),
    (ids::SCHEDULES, "system.schedules"),
    (ids::JOB_HISTORY, "system.job_history"),
    (ids::HISTORY_PINS, "system.history_pins"),
];

impl StoreObjects {
    /// Reads all descriptor versions in a store.
    pub fn read(engine: &dyn Engine) -> Result<StoreObjects> {
        let mut objects = StoreObjects::initial();
        let (start, end) = (key::index_prefix(ids::DESCRIPTORS), key::index_end(ids::DESCRIPTORS));
        let mut outcome = Ok(());
        mvcc::versions(engine, &start, &end, &mut |found| {
            if let Some(value) = found.value {
                outcome = codec::decode(&value).map(|object| objects.add(&object));
            }
            outcome.is_ok()
        })
        .map_err(storage_error)?;
        outcome?;
        Ok(objects.with_context())
    }

    /// Collects the objects of a catalog. Unlike [`StoreObjects::read`], this needs no local
    /// replica.
    pub fn from_catalog(catalog: &Catalog) -> StoreObjects {
        let mut objects = StoreObjects::initial();
        catalog.all().for_each(|object| objects.add(object));
        objects.with_context()
    }

    fn initial() -> StoreObjects {
        crate::install();
        let named = |object: &Descriptor| (object.id, (object.schema, object.name.clone()));
        StoreObjects {
            indexes: BTreeMap::new(),
            names: Catalog::default().all().map(named).collect(),
            types: BTreeMap::new(),
            context: TextContext::default(),
        }
    }

    fn with_context(mut self) -> StoreObjects {
        let named = self.names.iter().map(|(id, (parent, name))| (*id, self.qualified(*parent, name)));
        let names = StoreNames { objects: named.collect(), types: std::mem::take(&mut self.types) };
        self.context.names = Some(Arc::new(names));
        self
    }

    pub fn context(&self) -> &TextContext {
        &self.context
    }

    /// Adds a descriptor version. Newer versions must be added first.
    fn add(&mut self, object: &Descriptor) {
        if !object.name.is_empty() {
            self.names.entry(object.id).or_insert_with(|| (object.schema, object.name.clone()));
        }
        if let Some(ty) = object.as_type() {
            self.types.entry(ty.id).or_insert_with(|| Arc::clone(ty));
        }
        let Some(table) = object.as_table() else { return };
        let layout = std::cell::OnceCell::new();
        for (position, index) in table.indexes.iter().enumerate() {
            self.indexes.entry(index.id).or_insert_with(|| StoreIndex {
                table: Arc::clone(table),
                layout: Arc::clone(layout.get_or_init(|| Arc::new(TableLayout::new(table)))),
                position,
            });
        }
    }

    pub fn describe_key(&self, key: &[u8]) -> KeyDescription {
        let Some((space, id, rest)) = split(key) else {
            let key = match key {
                [first] if TABLESPACE_BYTES.contains(first) => {
                    format!("tablespace {}", first - TABLESPACE_BYTES.start)
                }
                _ => version::escape(key),
            };
            return KeyDescription { key, ..KeyDescription::default() };
        };
        match space {
            DATA => match self.indexes.get(&id) {
                Some(index) => index.describe_key(self.name_of(&index.table), rest, &self.context),
                None => {
                    let table =
                        SYSTEM.iter().find(|(system, _)| *system == id).map(|(_, name)| (*name).to_owned());
                    let key = key::describe_key(&with_first_byte(key, DATA));
                    let columns = key.splitn(4, '/').nth(3).unwrap_or_default().to_owned();
                    KeyDescription {
                        table: Some(table.unwrap_or_else(|| id.to_string())),
                        index: None,
                        key: columns,
                    }
                }
            },
            OBJECT_LOCK => {
                let named = self.names.get(&id);
                let table = named.map_or(id.to_string(), |(parent, name)| self.qualified(*parent, name));
                KeyDescription { table: Some(table), ..KeyDescription::default() }
            }
            _ => KeyDescription { key: key::describe_key(key), ..KeyDescription::default() },
        }
    }

    /// Formats a range bound: `accounts/7` in a primary index, and `accounts@by_owner/smith` in a
    /// secondary one. The start of an index has no column values. A bound between two indexes is
    /// `after accounts@by_owner`. A bound within the buckets starts with `bucket 5`.
    pub fn format_bound(&self, key: &[u8]) -> String {
        if let Some(first) =
            key.first().filter(|first| (BUCKET_BYTES.start..=BUCKET_BYTES.end).contains(first))
        {
            let bucket = format!("bucket {}", first - BUCKET_BYTES.start);
            return match key.len() {
                1 => bucket,
                _ => format!("{bucket} {}", self.format_bound(&with_first_byte(key, DATA))),
            };
        }
        if let Some((DATA, id, rest)) = split(key)
            && let Some((found, index)) = self.indexes.range(..=id).next_back()
        {
            let mut prefix = self.name_of(&index.table);
            if index.position > 0 {
                prefix = format!("{prefix}@{}", index.table.indexes[index.position].name);
            }
            match (*found == id, rest.is_empty()) {
                (true, true) => return format!("{prefix}/"),
                (true, false) => return format!("{prefix}/{}", self.describe_key(key).key),
                (false, true) => return format!("after {prefix}"),
                (false, false) => {}
            }
        }
        let named = self.describe_key(key);
        format!("{}/{}", named.table.unwrap_or_default(), named.key)
    }

    /// Formats a row or index entry as JSON. Returns `None` for other keys.
    pub fn row(&self, key: &[u8], value: &[u8]) -> Result<Option<String>> {
        let Some((DATA, id, rest)) = split(key) else { return Ok(None) };
        if id == ids::DESCRIPTORS {
            let table = codec::decode(value)?;
            return Ok(Some(format!("{{\"object\": {}, \"version\": {}}}", table.id, table.version)));
        }
        self.indexes.get(&id).map(|index| index.row(rest, value, &self.context)).transpose()
    }

    /// Returns the key spans that cover all rows matching `filters`, in ascending order.
    pub fn spans(&self, filters: &ColumnFilters) -> Vec<(Bytes, Bytes)> {
        let (table, index) = (filters.text("table_name"), filters.text("index_name"));
        if table.is_none() && index.is_none() {
            return vec![(Bytes::from_static(&[DATA]), Bytes::from_static(&[BUCKET_BYTES.end]))];
        }
        let system = SYSTEM.iter().filter(|(_, name)| table == Some(*name) && index.is_none());
        let mut spans: Vec<(Bytes, Bytes)> = system.map(|(id, _)| span(&key::index_prefix(*id))).collect();
        for found in self.indexes.values() {
            let layout = found.index();
            let fits = table.is_none_or(|name| self.name_of(&found.table) == name)
                && index.is_none_or(|name| found.table.indexes[found.position].name == name);
            if fits {
                let key = filters.text("key").and_then(|key| found.prefix_of(key, &self.context));
                let key = key.unwrap_or_else(|| key::index_prefix(layout.id).to_vec());
                spans.extend(layout.storage().first_bytes().map(|first| span(&with_first_byte(&key, first))));
            }
        }
        spans.sort_unstable();
        spans
    }

    /// Returns an object's name as `regclass` shows it in the database `postgres` with `public` on
    /// the search path. An object of another database is prefixed with the database name.
    pub fn name_of(&self, object: &ObjectHeader) -> String {
        self.qualified(object.schema, &object.name)
    }

    fn qualified(&self, parent: Oid, name: &str) -> String {
        match self.names.get(&parent) {
            Some((grandparent, outer))
                if parent != oids::POSTGRES_DATABASE
                    && (outer != "public" || *grandparent != oids::POSTGRES_DATABASE) =>
            {
                self.qualified(*grandparent, &format!("{outer}.{name}"))
            }
            _ => name.to_owned(),
        }
    }
}

impl StoreIndex {
    fn index(&self) -> &IndexLayout {
        &self.layout.indexes[self.position]
    }

    fn describe_key(&self, table: String, mut rest: &[u8], context: &TextContext) -> KeyDescription {
        let index = &self.table.indexes[self.position].name;
        let mut key = String::new();
        let is_chunk = rest.first() == Some(&key::ROWS_END);
        rest = &rest[usize::from(is_chunk)..];
        for (position, column) in self.index().columns.iter().enumerate() {
            // A range bound may have only the first columns of the key.
            if position > 0 && rest.is_empty() {
                break;
            }
            if position > 0 {
                key.push(',');
            }
            match key::take_datum(&mut rest, column.kind) {
                Ok(value) => put_column(&value, self.type_of(column), context, &mut key),
                Err(_) => {
                    key.push_str(&hex(rest));
                    break;
                }
            }
        }
        if is_chunk {
            key.push_str(&describe_chunk(rest).unwrap_or_else(|| " (chunks)".to_owned()));
        }
        let index = (!index.is_empty()).then(|| index.clone());
        KeyDescription { table: Some(table), index, key }
    }

    fn type_of(&self, column: &KeyColumn) -> Type {
        column.column.map_or(Type::new(column.kind), |position| self.table.columns[position].ty)
    }

    fn row(&self, rest: &[u8], value: &[u8], context: &TextContext) -> Result<String> {
        let columns = &self.table.columns;
        if rest.first() == Some(&key::ROWS_END) {
            let bytes = decode_chunk(value).map_or(Datum::Null, |bytes| Datum::Bytea(bytes.into()));
            return Ok(json::object(context, [("chunk", &bytes, Type::new(TypeKind::Bytea))].into_iter()));
        }
        if self.position == 0 {
            let (stored, mut row) = (StoredRow::new(value)?, Vec::new());
            self.layout.row.decode(rest, stored.inline, &mut row)?;
            let mut types: Vec<Type> = columns.iter().map(|column| column.ty).collect();
            for (column, reference) in stored.columns(&self.layout.row) {
                row[column] = Datum::text(format!("{{\"out_of_line_bytes\": {}}}", reference.bytes()));
                types[column] = Type::new(TypeKind::Json);
            }
            let shown = (0..columns.len()).filter(|at| !columns[*at].hidden);
            return Ok(json::object(context, shown.map(|at| (&*columns[at].name, &row[at], types[at]))));
        }
        // For a secondary index, show the primary key of the row.
        if self.index().is_vector && !value.is_empty() {
            let bytes = Datum::Int8(value.len() as i64);
            return Ok(json::object(
                context,
                [("segment_bytes", &bytes, Type::new(TypeKind::Int8))].into_iter(),
            ));
        }
        let mut key = self.index().primary_key(rest, value)?;
        let mut values = Vec::new();
        for column in &self.layout.primary().columns {
            values.push(key::take_datum(&mut key, column.kind)?);
        }
        let shown = self.layout.primary().columns.iter().zip(&values);
        Ok(json::object(
            context,
            shown
                .map(|(key, value)| (&columns[key.position()], value))
                .map(|(c, value)| (&*c.name, value, c.ty)),
        ))
    }

    /// Encodes formatted column values as a key prefix. Returns `None` if they cannot be parsed.
    fn prefix_of(&self, text: &str, context: &TextContext) -> Option<Vec<u8>> {
        let columns = &self.index().columns;
        let values = split_columns(text);
        if values.len() != columns.len() {
            return None;
        }
        let mut prefix = key::index_prefix(self.index().id).to_vec();
        for (column, value) in columns.iter().zip(values) {
            let value = match value {
                Some(text) => parse_text(&text, self.type_of(column), context).ok()?,
                None => Datum::Null,
            };
            key::put_datum(&mut prefix, &value, column.kind, column.descending, column.nulls_first);
        }
        Some(prefix)
    }
}

/// Formats the end of a chunk's key. Returns `None` if a range bound has only a part of it.
fn describe_chunk(mut rest: &[u8]) -> Option<String> {
    let attnum = take_i64(&mut rest).ok()??;
    skip(&mut rest).ok()?;
    Some(format!(" (attribute {attnum}, chunk {})", take_i64(&mut rest).ok()??))
}

fn split(key: &[u8]) -> Option<(u8, Oid, &[u8])> {
    let (&space, rest) = key.split_first()?;
    let (id, rest) = rest.split_first_chunk()?;
    let space = if BUCKET_BYTES.contains(&space) || TABLESPACE_BYTES.contains(&space) { DATA } else { space };
    matches!(space, DATA | OBJECT_LOCK | NAME_LOCK).then_some((space, u32::from_be_bytes(*id), rest))
}

fn span(prefix: &[u8]) -> (Bytes, Bytes) {
    (Bytes::copy_from_slice(prefix), prefix_end(prefix).into())
}

/// NULL in a key is written as in an array. The empty string used in records would look like an
/// unbounded range.
const NULL: &str = "NULL";

/// Appends a key column, quoted if necessary, as PostgreSQL formats a record field. The exception
/// is [`NULL`].
fn put_column(value: &Datum, ty: Type, context: &TextContext, out: &mut String) {
    if value.is_null() {
        out.push_str(NULL);
        return;
    }
    let mut text = Vec::new();
    write_text(value, ty, context, &mut text);
    let text = String::from_utf8(text).expect("text forms are UTF-8");
    let is_special = |c: char| matches!(c, '"' | '\\' | ',' | '(' | ')') || c.is_ascii_whitespace();
    if !text.is_empty() && text != NULL && !text.contains(is_special) {
        out.push_str(&text);
        return;
    }
    out.push('"');
    for character in text.chars() {
        if matches!(character, '"' | '\\') {
            out.push(character);
        }
        out.push(character);
    }
    out.push('"');
}

/// Parses the column list that [`put_column`] writes.
fn split_columns(text: &str) -> Vec<Option<String>> {
    let (mut columns, mut column, mut is_quoted, mut is_open) = (Vec::new(), String::new(), false, false);
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '"' if !is_open => (is_quoted, is_open) = (true, true),
            '"' | '\\' if is_open && characters.peek() == Some(&character) => {
                column.push(character);
                characters.next();
            }
            '"' => is_open = false,
            ',' if !is_open => {
                let text = std::mem::take(&mut column);
                columns.push((is_quoted || text != NULL).then_some(text));
                is_quoted = false;
            }
            other => column.push(other),
        }
    }
    columns.push((is_quoted || column != NULL).then_some(column));
    columns
}

fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write as _;
    let mut out = String::from("\\x");
    for byte in bytes {
        let _ = write!(out, "{byte:02x}");
    }
    out
}

/// Converts a storage error to a SQL error.
pub(super) fn storage_error(error: cairn_kv::Error) -> SqlError {
    cairn_txn::TxnError::from(error).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_sql_types::TypeKind;

    #[test]
    fn key_columns_round_trip() {
        let written = ["7", "", "a,b", "say \"x\"", "c:\\d", "(e)"];
        let mut text = String::new();
        for (position, column) in written.iter().enumerate() {
            if position > 0 {
                text.push(',');
            }
            put_column(&Datum::text(*column), Type::new(TypeKind::Text), &TextContext::default(), &mut text);
        }
        assert_eq!(text, r#"7,"","a,b","say ""x""","c:\\d","(e)""#);
        assert_eq!(split_columns(&text), written.map(|column| Some(column.to_owned())));
    }

    #[test]
    fn null_key_column_is_unambiguous() {
        for (value, written, read) in
            [(Datum::Null, "NULL", None), (Datum::text("NULL"), "\"NULL\"", Some("NULL"))]
        {
            let mut text = String::new();
            put_column(&value, Type::new(TypeKind::Text), &TextContext::default(), &mut text);
            assert_eq!(text, written);
            let columns = split_columns(&format!("{text},{text}"));
            assert_eq!(columns, [read.map(str::to_owned), read.map(str::to_owned)]);
        }
    }
}
