//! Tables of a stopped store held against their indexes, for `cairn debug check`.
//!
//! A flush covers all families at one point of the log, so the newest committed versions agree
//! with one another in whatever was flushed. Keys with an intent are left out: their transaction
//! may have been resolved on one side only. So are keys of two ranges of which one may lag: their logs are in no order to one another.

use std::cell::OnceCell;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use cairn_kv::engine::{Cf, Engine};
use cairn_kv::version::{self, HEADER_LEN};
use cairn_kv::{Error, Result, mvcc};
use hashbrown::HashSet;

use crate::SqlError;
use crate::bind::Binder;
use crate::catalog::cache::CatalogView;
use crate::catalog::{Catalog, TableDesc, codec};
use crate::plan::PlanSettings;
use crate::storage::entry::TableLayout;
use crate::storage::{ids, key};
use crate::types::{Domain, Field, Labels, ObjectNames, TextContext, TypeKind};

/// What was found of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableCheck {
    /// Its name.
    pub name: String,
    /// Rows.
    pub rows: u64,
    /// Entries of its secondary indexes.
    pub entries: u64,
}

/// Tells of two keys that disagree whether that may be because the store has a commit's write of one, and not yet of the other.
pub type MayLag<'a> = dyn Fn([&[u8]; 2]) -> Result<bool> + 'a;

/// Checks all tables: each row decodes and has its entry in each index, each entry its row. What
/// is wrong goes to `problem`, with family and key.
pub fn check_tables(
    engine: &dyn Engine,
    may_lag: &MayLag<'_>,
    problem: &mut dyn FnMut(String),
) -> Result<Vec<TableCheck>> {
    let mut tables = Vec::new();
    let (start, end) = (key::index_prefix(ids::DESCRIPTORS), key::index_end(ids::DESCRIPTORS));
    let mut catalog = Catalog::default();
    for_each_version(engine, &start, &end, &mut |key, value| {
        match codec::decode(value) {
            Ok(table) => {
                let table = Arc::new(table);
                catalog.put(table.clone());
                tables.extend(Some(table).filter(|table| table.has_rows()));
            }
            Err(error) => problem(at(key, error.message())),
        }
        Ok(())
    })?;
    let catalog = Arc::new(catalog);
    let mut checked = Vec::with_capacity(tables.len());
    for table in &tables {
        match bind_expressions(table, &catalog) {
            Ok(()) => checked.push(check_table(engine, table, may_lag, problem)?),
            Err(error) => problem(format!("expressions of table {}: {}", table.name, error.message())),
        }
    }
    Ok(checked)
}

/// Names of types, for expressions that are stored: these call users' types by their OIDs.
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

    fn type_of(&self, oid: u32) -> Option<TypeKind> {
        self.0.type_of(oid)
    }

    fn domain(&self, oid: u32) -> Option<&Domain> {
        self.0.user_type(oid)?.domain()
    }

    fn labels(&self, oid: u32) -> Option<&Labels> {
        self.0.user_type(oid)?.labels()
    }

    fn fields(&self, oid: u32) -> Option<&[Field]> {
        self.0.user_type(oid)?.fields()
    }
}

/// Binds what a table's entries are computed by.
pub fn bind_expressions(table: &TableDesc, catalog: &Arc<Catalog>) -> crate::Result<()> {
    let names: Arc<dyn ObjectNames> = Arc::new(StoredNames(catalog.clone()));
    let text = TextContext { names: Some(names), ..TextContext::default() };
    let settings = PlanSettings { text: Arc::new(text), ..PlanSettings::default() };
    let view = CatalogView { catalog: catalog.clone(), search_path: Arc::new([]) };
    Binder::new(&view, &settings, &[]).bind_expressions(table)
}

/// Checks one table.
pub fn check_table(
    engine: &dyn Engine,
    table: &TableDesc,
    may_lag: &MayLag<'_>,
    problem: &mut dyn FnMut(String),
) -> Result<TableCheck> {
    let layout = TableLayout::new(table);
    let locked = Locked { engine, layout: &layout, hashes: OnceCell::new() };
    let mut found = TableCheck { name: table.name.clone(), rows: 0, entries: 0 };
    let name = |position: usize| format!("index {} of table {}", table.indexes[position].name, table.name);
    let mut row = Vec::new();
    let primary = layout.primary();
    for_each_version(engine, &primary.prefix, &key::index_end(primary.id), &mut |row_key, value| {
        found.rows += 1;
        let primary_key = &row_key[key::PREFIX_LEN..];
        if let Err(error) = layout.row.decode(primary_key, value, &mut row) {
            problem(at(row_key, &format!("row of table {}: {}", table.name, error.message())));
            return Ok(());
        }
        for (position, index) in layout.indexes.iter().enumerate().skip(1) {
            if table.indexes[position].is_incomplete {
                continue;
            }
            for (entry, value) in index.entries(&row, primary_key).map_err(corruption)? {
                let there = newest(engine, &entry)?;
                if there.as_deref() == Some(&value[..])
                    || locked.has(&[row_key, &entry])?
                    || may_lag([row_key, &entry])?
                {
                    continue;
                }
                let what = match there {
                    None => "is missing".to_owned(),
                    Some(other) => format!("leads to another row, {}", version::escape(&other)),
                };
                let row = version::escape(row_key);
                problem(at(&entry, &format!("{} {what}: the entry of row {row}", name(position))));
            }
        }
        Ok(())
    })?;
    for (position, index) in layout.indexes.iter().enumerate().skip(1) {
        for_each_version(engine, &index.prefix, &key::index_end(index.id), &mut |entry_key, value| {
            found.entries += 1;
            let orphan = |why: &str| at(entry_key, &format!("{}: {why}", name(position)));
            let primary_key = match index.primary_key(&entry_key[key::PREFIX_LEN..], value) {
                Ok(primary_key) => primary_key,
                Err(error) => {
                    problem(orphan(error.message()));
                    return Ok(());
                }
            };
            let row_key = [&primary.prefix[..], primary_key].concat();
            let why = match newest(engine, &row_key)? {
                None => "an entry without its row",
                Some(value) => {
                    // Said already, above.
                    if layout.row.decode(primary_key, &value, &mut row).is_err() {
                        return Ok(());
                    }
                    let own = index.entries(&row, primary_key).map_err(corruption)?;
                    if own.iter().any(|(key, _)| key == entry_key) {
                        return Ok(());
                    }
                    "an entry that its row does not have"
                }
            };
            if !locked.has(&[&row_key, entry_key])? && !may_lag([&row_key, entry_key])? {
                problem(orphan(&format!("{why}, {}", version::escape(&row_key))));
            }
            Ok(())
        })?;
    }
    Ok(found)
}

fn at(key: &[u8], what: &str) -> String {
    format!("family data, key {} ({}): {what}", version::escape(key), key::describe_key(key))
}

fn corruption(error: SqlError) -> Error {
    Error::Corruption(error.message().to_string())
}

/// The newest committed value of a key.
fn newest(engine: &dyn Engine, key: &[u8]) -> Result<Option<Vec<u8>>> {
    let mut stored = Vec::new();
    if !engine.get(Cf::Data, key, &mut stored)? || version::header(key, &stored)?.tombstone {
        return Ok(None);
    }
    Ok(Some(stored.split_off(HEADER_LEN)))
}

/// The keys of a table and its indexes that are locked, looked for once the first one is asked for.
struct Locked<'a> {
    engine: &'a dyn Engine,
    layout: &'a TableLayout,
    /// Their hashes: a store may have been stopped while millions of rows were being resolved.
    hashes: OnceCell<HashSet<u64>>,
}

impl Locked<'_> {
    /// Whether a transaction has an intent on one of the keys.
    fn has(&self, keys: &[&[u8]]) -> Result<bool> {
        let hash = |key: &[u8]| BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        if self.hashes.get().is_none() {
            let mut found = HashSet::new();
            for index in &self.layout.indexes {
                let end = key::index_end(index.id);
                let mut add = |key: &[u8]| {
                    found.insert(hash(key));
                };
                mvcc::block::for_each_locked(self.engine, &index.prefix, &end, &mut add)?;
            }
            let _ = self.hashes.set(found);
        }
        Ok(self.hashes.get().is_some_and(|found| keys.iter().any(|key| found.contains(&hash(key)))))
    }
}

/// Called with key and value.
type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> Result<()> + 'a;

/// Visits the newest committed values of a span.
fn for_each_version(engine: &dyn Engine, start: &[u8], end: &[u8], visit: &mut Visitor<'_>) -> Result<()> {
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
