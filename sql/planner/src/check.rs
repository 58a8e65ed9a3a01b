//! Offline consistency check of tables against their indexes, for `cairn debug check`.
//!
//! A flush covers all column families at the same log position, so the latest committed versions in
//! a stopped store are consistent with each other. Two cases are skipped. A key with an intent may
//! belong to a transaction that has been resolved for only one of the row and its entry. And if the
//! two keys are in different ranges, one range may lag, because their logs are not ordered relative
//! to each other.

use std::cell::OnceCell;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::version::{self, HEADER_LEN};
use cairn_kv::{Error, Result, encoding, mvcc};
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::rowenc::large_value::StoredRow;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::rowenc::{ids, key, large_value};
use cairn_sql_catalog::{Catalog, TableDesc, codec};
use cairn_sql_types::regconfig::{Configuration, Dictionary, SearchKind};
use cairn_sql_types::{Datum, Domain, EnumLabels, Field, ObjectNames, SqlError, TextContext, Type};
use hashbrown::HashSet;

use crate::bind::Binder;
use crate::plan::PlanSettings;

/// The counts from checking one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableCheck {
    pub name: String,
    pub rows: u64,
    /// Number of secondary index entries.
    pub entries: u64,
}

/// Given two inconsistent keys, returns true if the store may have applied a commit's write to one
/// of them but not yet to the other.
pub type MayLag<'a> = dyn Fn([&[u8]; 2]) -> Result<bool> + 'a;

/// Checks all tables: every row must decode and have its entries in every index, and every entry
/// and chunk must have its row. Each inconsistency is reported to `problem`, with the column family
/// and key.
pub fn check_tables(
    engine: &dyn Engine,
    may_lag: &MayLag<'_>,
    problem: &mut dyn FnMut(String),
) -> Result<Vec<TableCheck>> {
    let mut tables = Vec::new();
    let (start, end) = (key::index_prefix(ids::DESCRIPTORS), key::index_end(ids::DESCRIPTORS));
    let mut catalog = Catalog::default();
    for_each_latest(engine, &start, &end, &mut |key, value| {
        match codec::decode(value) {
            Ok(object) => {
                tables.extend(object.as_table().filter(|table| table.has_rows()).cloned());
                catalog.put(object);
            }
            Err(error) => problem(format_problem(key, error.message())),
        }
        Ok(())
    })?;
    let catalog = Arc::new(catalog);
    let mut checked = Vec::with_capacity(tables.len());
    for table in &tables {
        match bind_expressions(table, &catalog) {
            Ok(()) => checked.push(check_table(engine, table, &stored_names(&catalog), may_lag, problem)?),
            Err(error) => problem(format!("expressions of table {}: {}", table.name, error.message())),
        }
    }
    Ok(checked)
}

/// Resolves user-defined types for stored expressions, which refer to them by OID.
struct StoredNames(Arc<Catalog>);

impl ObjectNames for StoredNames {
    fn relation_name(&self, _: u32) -> Option<String> {
        None
    }

    fn relation_oid(&self, _: Option<&str>, _: &str) -> Option<u32> {
        None
    }

    fn schema_name(&self, _: u32) -> Option<String> {
        None
    }

    fn schema_oid(&self, _: &str) -> Option<u32> {
        None
    }

    fn role_name(&self, _: u32) -> Option<String> {
        None
    }

    fn role_oid(&self, _: &str) -> Option<u32> {
        None
    }

    fn type_of(&self, oid: u32) -> Option<Type> {
        self.0.type_of(oid)
    }

    fn domain(&self, oid: u32) -> Option<&Domain> {
        self.0.user_type(oid)?.domain()
    }

    fn search_object_oid(&self, kind: SearchKind, schema: Option<&str>, name: &str) -> Option<u32> {
        let view = CatalogView { catalog: self.0.clone(), search_path: Arc::new([]) };
        view.search_object_oid(kind, schema, name)
    }

    fn search_configuration(&self, oid: u32) -> Option<Configuration> {
        self.0.search_configuration(oid)
    }

    fn search_dictionary(&self, oid: u32) -> Option<Dictionary> {
        self.0.search_dictionary(oid)
    }

    fn labels(&self, oid: u32) -> Option<&EnumLabels> {
        self.0.user_type(oid)?.labels()
    }

    fn fields(&self, oid: u32) -> Option<&[Field]> {
        self.0.user_type(oid)?.fields()
    }
}

fn stored_names(catalog: &Arc<Catalog>) -> TextContext {
    TextContext { names: Some(Arc::new(StoredNames(catalog.clone()))), ..TextContext::default() }
}

/// Returns true if computing the entries of an index needs a session.
fn calls_functions(table: &TableDesc, position: usize) -> bool {
    let mut values =
        table.indexes[position].expressions().filter_map(|expression| expression.to_scalar(table));
    values.any(|value| value.any(&mut |part| matches!(part, cairn_sql_expr::Scalar::Routine { .. })))
}

/// Binds the expressions from which a table's index entries are computed.
pub fn bind_expressions(table: &TableDesc, catalog: &Arc<Catalog>) -> cairn_sql_types::Result<()> {
    // The default collation is that of the table's database.
    let mut own = (**catalog).clone();
    own.database = catalog.database_of(table);
    let text = stored_names(catalog);
    let settings = PlanSettings { text: Arc::new(text), ..PlanSettings::default() };
    let view = CatalogView { catalog: Arc::new(own), search_path: Arc::new([]) };
    Binder::new(&view, &settings, &[]).bind_table_expressions(table)
}

/// Checks one table. Of an index that calls user-defined functions, it checks only that each entry
/// has a row.
pub fn check_table(
    engine: &dyn Engine,
    table: &TableDesc,
    text: &TextContext,
    may_lag: &MayLag<'_>,
    problem: &mut dyn FnMut(String),
) -> Result<TableCheck> {
    let layout = TableLayout::new(table);
    let locked = LockedKeys { engine, layout: &layout, hashes: OnceCell::new() };
    let mut found = TableCheck { name: table.name.clone(), rows: 0, entries: 0 };
    let name = |position: usize| format!("index {} of table {}", table.indexes[position].name, table.name);
    let mut row = Vec::new();
    let primary = layout.primary();
    let is_opaque: Vec<bool> =
        (0..table.indexes.len()).map(|position| calls_functions(table, position)).collect();
    for_each_in(engine, primary.storage().row_spans(), &mut |row_key, value| {
        found.rows += 1;
        let primary_key = &row_key[key::PREFIX_LEN..];
        if let Err(error) = decode_row(engine, &layout, (row_key, value), &mut row)? {
            for chunk in chunk_keys(row_key, value) {
                if locked.contains_any(&[row_key, &chunk])? || may_lag([row_key, &chunk])? {
                    return Ok(());
                }
            }
            problem(format_problem(row_key, &format!("row of table {}: {}", table.name, error.message())));
            return Ok(());
        }
        for (position, index) in layout.indexes.iter().enumerate().skip(1) {
            if table.indexes[position].is_incomplete || index.is_vector || is_opaque[position] {
                continue;
            }
            for (entry, value) in index.entries(&row, primary_key, text).map_err(corruption)? {
                let stored = latest_value(engine, &entry)?;
                if stored.as_deref() == Some(&value[..])
                    || locked.contains_any(&[row_key, &entry])?
                    || may_lag([row_key, &entry])?
                {
                    continue;
                }
                let description = match stored {
                    None => "is missing".to_owned(),
                    Some(other) => format!("leads to another row, {}", version::escape(&other)),
                };
                let row = version::escape(row_key);
                problem(format_problem(
                    &entry,
                    &format!("{} {description}: the entry of row {row}", name(position)),
                ));
            }
        }
        Ok(())
    })?;
    // A vector index has no entry per row, and may keep entries of deleted rows.
    for (position, index) in layout.indexes.iter().enumerate().skip(1).filter(|(_, index)| !index.is_vector) {
        for_each_in(engine, index.storage().spans(), &mut |entry_key, value| {
            found.entries += 1;
            let orphan = |reason: &str| format_problem(entry_key, &format!("{}: {reason}", name(position)));
            let primary_key = match index.primary_key(&entry_key[key::PREFIX_LEN..], value) {
                Ok(primary_key) => primary_key,
                Err(error) => {
                    problem(orphan(error.message()));
                    return Ok(());
                }
            };
            let row_key = layout.key_of_row(primary_key);
            let reason = match latest_value(engine, &row_key)? {
                None => "an entry without its row",
                Some(_) if is_opaque[position] => return Ok(()),
                Some(value) => {
                    // The scan of the rows has already reported this.
                    if decode_row(engine, &layout, (&row_key, &value), &mut row)?.is_err() {
                        return Ok(());
                    }
                    let expected_entries = index.entries(&row, primary_key, text).map_err(corruption)?;
                    if expected_entries.iter().any(|(key, _)| key == entry_key) {
                        return Ok(());
                    }
                    "an entry that its row does not have"
                }
            };
            if !locked.contains_any(&[&row_key, entry_key])? && !may_lag([&row_key, entry_key])? {
                problem(orphan(&format!("{reason}, {}", version::escape(&row_key))));
            }
            Ok(())
        })?;
    }
    for_each_in(engine, primary.storage().chunk_spans(), &mut |chunk, _| {
        let elements = &chunk[key::PREFIX_LEN + 1..];
        let mut rest = elements;
        primary.columns.iter().try_for_each(|_| encoding::skip(&mut rest))?;
        let row_key = layout.key_of_row(&elements[..elements.len() - rest.len()]);
        let value = latest_value(engine, &row_key)?.unwrap_or_default();
        if !chunk_keys(&row_key, &value).any(|own| own == chunk)
            && !locked.contains_any(&[&row_key, chunk])?
            && !may_lag([&row_key, chunk])?
        {
            problem(format_problem(chunk, &format!("table {}: a chunk that no row references", table.name)));
        }
        Ok(())
    })?;
    Ok(found)
}

/// Decodes a row with its out-of-line values. The inner error describes a damaged row.
fn decode_row(
    engine: &dyn Engine,
    layout: &TableLayout,
    entry: (&[u8], &[u8]),
    row: &mut Vec<Datum>,
) -> Result<cairn_sql_types::Result<()>> {
    let mut failure = None;
    let chunk = |key: &[u8]| latest_value(engine, key).map_err(|error| failure = Some(error)).ok()?;
    let decoded = large_value::decode_with(&layout.row, entry, row, chunk);
    failure.map_or(Ok(decoded), Err)
}

/// Returns the keys of the chunks that a row references.
fn chunk_keys(row_key: &[u8], value: &[u8]) -> impl Iterator<Item = bytes::Bytes> {
    let references = StoredRow::new(value).into_iter().flat_map(StoredRow::references);
    references.flat_map(move |reference| reference.chunk_keys(row_key))
}

fn format_problem(key: &[u8], description: &str) -> String {
    format!("family data, key {} ({}): {description}", version::escape(key), key::describe_key(key))
}

fn corruption(error: SqlError) -> Error {
    Error::Corruption(error.message().to_string())
}

/// Returns the latest committed value of a key.
fn latest_value(engine: &dyn Engine, key: &[u8]) -> Result<Option<Vec<u8>>> {
    let mut stored = Vec::new();
    if !engine.get(Cf::Data, key, &mut stored)? || version::header(key, &stored)?.tombstone {
        return Ok(None);
    }
    Ok(Some(stored.split_off(HEADER_LEN)))
}

/// The keys of a table and its indexes that have intents. Loaded on first use.
struct LockedKeys<'a> {
    engine: &'a dyn Engine,
    layout: &'a TableLayout,
    /// Only hashes are kept, because a store may have stopped while millions of intents were being
    /// resolved.
    hashes: OnceCell<HashSet<u64>>,
}

impl LockedKeys<'_> {
    /// Returns true if any of the keys has an intent.
    fn contains_any(&self, keys: &[&[u8]]) -> Result<bool> {
        let hash = |key: &[u8]| BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        if self.hashes.get().is_none() {
            let mut found = HashSet::new();
            for (start, end) in self.layout.indexes.iter().flat_map(|index| index.storage().spans()) {
                let mut add = |key: &[u8]| {
                    found.insert(hash(key));
                };
                mvcc::block::for_each_locked(self.engine, &start, &end, &mut add)?;
            }
            let _ = self.hashes.set(found);
        }
        Ok(self.hashes.get().is_some_and(|found| keys.iter().any(|key| found.contains(&hash(key)))))
    }
}

/// A callback that receives a key and a value.
type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> Result<()> + 'a;

/// Calls [`for_each_latest`] for each of several spans.
fn for_each_in(
    engine: &dyn Engine,
    mut spans: impl Iterator<Item = (Bytes, Bytes)>,
    visit: &mut Visitor<'_>,
) -> Result<()> {
    spans.try_for_each(|(start, end)| for_each_latest(engine, &start, &end, visit))
}

/// Visits the latest committed value of every key in a span.
fn for_each_latest(engine: &dyn Engine, start: &[u8], end: &[u8], visit: &mut Visitor<'_>) -> Result<()> {
    let mut iter = engine.iter(Cf::Data, start, end)?;
    iter.seek_to_first();
    while iter.valid() {
        if !version::header(iter.key(), iter.value())?.tombstone {
            visit(iter.key(), &iter.value()[HEADER_LEN..])?;
        }
        iter.next();
    }
    iter.status()
}
