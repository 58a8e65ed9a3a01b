//! Descriptors of system views, and the interface through which the views read the catalog.
//!
//! The views themselves are defined in `cairn-sql-system`, which calls [`register`].

pub mod figures;
pub mod inspect;
mod kept;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, OnceLock};

use cairn_kv::seam::BoxFuture;
use cairn_txn::LockEntry;

use self::figures::{Key, Taken};
use self::inspect::{Inspected, StoreRows, Wanted};
use super::activity::Activity;
use super::cache::CatalogView;
use super::dependency::Part;
use super::privilege::Rights;
use super::{ColumnDesc, RelationKind, SequenceDesc, TableDesc, TableStats, namespace, oids};
use crate::Result;
use crate::batch::Batch;
use crate::expr::ConnectionInfo;
use crate::role::{Roles, denied};
use crate::settings::Described;
use crate::types::{Datum, Oid, TextContext, TypeKind};

pub use kept::KeptViews;

/// A system view.
#[derive(Debug)]
pub struct SystemView {
    /// Schema's name.
    pub schema: &'static str,
    /// Name.
    pub name: &'static str,
    /// OID of the view itself.
    pub oid: u32,
    /// Columns.
    pub columns: &'static [(&'static str, TypeKind)],
    /// Where its rows come from.
    pub rows: Rows,
}

/// Where the rows of a system view come from; they are in the order of its columns.
#[derive(Clone, Copy, Debug)]
pub enum Rows {
    /// From the catalog and the node's memory, all at once.
    Catalog(fn(&dyn CatalogSource) -> Vec<Row>),
    /// Large objects, or their pages, which are data.
    Objects {
        /// Their pages.
        has_pages: bool,
    },
    /// From the node's store, some at a time.
    Store(fn(&Inspected, &Wanted) -> Result<Box<dyn StoreRows>>),
}

/// A constant row, for callers that evaluate plans of constants.
pub type Row = Vec<Datum>;

/// Schema of the catalog's views.
pub const PG_CATALOG: &str = "pg_catalog";

/// Schema of the standard's views.
pub const INFORMATION_SCHEMA: &str = "information_schema";

/// The system views of this build. They are defined in a higher crate, next to the functions that
/// produce their rows.
#[derive(Debug)]
struct Registry {
    /// The views of `pg_catalog` and `information_schema`.
    listed: Vec<&'static SystemView>,
    /// The tables of `cairn_internal`, which `pg_class` does not list.
    internal: Vec<&'static SystemView>,
}

static REGISTRY: OnceLock<Registry> = OnceLock::new();

/// Registers the system views. Must be called before any is looked up; later calls have no effect.
pub fn register(
    listed: impl Iterator<Item = &'static SystemView>,
    internal: impl Iterator<Item = &'static SystemView>,
) {
    REGISTRY.get_or_init(|| Registry { listed: listed.collect(), internal: internal.collect() });
}

fn registry() -> &'static Registry {
    REGISTRY.get().expect("system views are registered at startup")
}

/// All system views that clients' catalogs list.
pub fn all_views() -> impl Iterator<Item = &'static SystemView> {
    registry().listed.iter().copied()
}

/// Descriptors of all system views by OID, for those who ask for the type of their rows.
pub static DESCRIBED: LazyLock<BTreeMap<Oid, TableDesc>> = LazyLock::new(|| {
    let described = |view: &'static SystemView| {
        let columns = view.columns.iter().zip(1..).map(|((name, kind), attnum)| ColumnDesc {
            name: (*name).to_owned(),
            ty: (*kind).into(),
            attnum,
            ..ColumnDesc::default()
        });
        let is_standard = view.schema == INFORMATION_SCHEMA;
        let desc = TableDesc {
            id: view.oid,
            schema: if is_standard { oids::INFORMATION_SCHEMA } else { oids::PG_CATALOG },
            name: view.name.to_owned(),
            kind: RelationKind::View,
            columns: columns.collect(),
            owner: oids::POSTGRES_ROLE,
            ..TableDesc::default()
        };
        (view.oid, desc)
    };
    all_views().map(described).collect()
});

/// A system view as if it were one of the users'.
pub fn described(oid: Oid) -> Option<&'static TableDesc> {
    DESCRIBED.get(&oid)
}

/// Finds a system view; without a schema, one of `pg_catalog`.
pub fn lookup(schema: Option<&str>, name: &str) -> Option<&'static SystemView> {
    let schema = schema.unwrap_or(PG_CATALOG);
    if schema == inspect::SCHEMA {
        return registry().internal.iter().copied().find(|view| view.name == name);
    }
    all_views().find(|v| v.name == name && v.schema == schema)
}

impl SystemView {
    /// Whether PostgreSQL has it as a table: those have the OIDs that it gives by hand.
    pub fn is_table(&self) -> bool {
        self.oid < 10_000
    }

    /// Fails where the session must not read it: what is kept of passwords, others' large objects, and the store as it lies there.
    pub fn check_access(&self, source: &dyn CatalogSource) -> Result<()> {
        let kind = match self.name {
            "pg_authid" | "pg_largeobject" => "table",
            _ if self.schema == inspect::SCHEMA => "table",
            "pg_shadow" => "view",
            _ => return Ok(()),
        };
        if source.is_superuser() {
            Ok(())
        } else {
            Err(denied(format!("permission denied for {kind} {}", self.name)))
        }
    }

    /// A row with some columns given and NULL in the others.
    pub fn row(&self, cells: &[(&str, Datum)]) -> Row {
        let mut row = vec![Datum::Null; self.columns.len()];
        self.set(&mut row, cells);
        row
    }

    /// A row of names, with that of the database in each column of a catalog.
    pub fn row_of_names(&self, database: &str, names: &[&str]) -> Row {
        let mut names = names.iter();
        let cell = |(column, _): &(&str, TypeKind)| match column.ends_with("_catalog") {
            true => Datum::text(database),
            false => Datum::text(*names.next().expect("there is one for each column")),
        };
        self.columns.iter().map(cell).collect()
    }

    /// Gives some columns of a row their values.
    pub fn set(&self, row: &mut Row, cells: &[(&str, Datum)]) {
        // Cells come in the columns' order, so that each search goes on behind the last.
        let mut at = 0;
        for (name, value) in cells {
            let found = (at..self.columns.len()).chain(0..at).find(|i| self.columns[*i].0 == *name);
            let index = found.unwrap_or_else(|| panic!("{} has no column {name}", self.name));
            row[index] = value.clone();
            at = index + 1;
        }
    }
}

/// A session, for `pg_stat_activity`.
#[derive(Clone, Debug, Default)]
pub struct SessionEntry {
    /// Backend process id.
    pub pid: i32,
    /// Who asks may not know what it does.
    pub is_hidden: bool,
    /// Role.
    pub user: String,
    /// Database.
    pub database: String,
    /// `application_name`.
    pub application: String,
    /// How its client is connected.
    pub connection: Option<Arc<ConnectionInfo>>,
    /// `idle`, `active`, `idle in transaction`, `idle in transaction (aborted)`.
    pub state: &'static str,
    /// The statement that runs or ran last.
    pub query: String,
    /// When the session, transaction and statement began and the state changed: microseconds since
    /// 2000; the transaction's is absent outside of one.
    pub backend_start: i64,
    /// See `backend_start`.
    pub xact_start: Option<i64>,
    /// See `backend_start`.
    pub query_start: Option<i64>,
    /// See `backend_start`.
    pub state_change: Option<i64>,
    /// What it waits for outside of the lock tables: the kind of event, and which.
    pub wait_event: Option<(&'static str, &'static str)>,
}

/// A sequence's parameters and state.
#[derive(Clone, Debug)]
pub struct SequenceEntry {
    /// Parameters.
    pub sequence: SequenceDesc,
    /// The value handed out last, if any was.
    pub last_value: Option<i64>,
}

/// A setting, for `pg_settings`.
#[derive(Clone, Debug)]
pub struct SettingEntry {
    /// What it is.
    pub described: Described,
    /// Value.
    pub value: String,
    /// Value after RESET.
    pub reset: String,
}

/// A cursor, for `pg_cursors`.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct CursorEntry {
    pub name: String,
    pub statement: String,
    pub is_holdable: bool,
    pub is_binary: bool,
    pub is_scrollable: bool,
    /// Microseconds since 2000.
    pub created: i64,
}

/// A prepared statement, for `pg_prepared_statements`.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct PreparedEntry {
    pub name: String,
    pub statement: String,
    /// Microseconds since 2000.
    pub prepared: i64,
    /// OIDs of types.
    pub parameters: Vec<Oid>,
    pub by_sql: bool,
    pub generic_plans: i64,
    pub custom_plans: i64,
}

/// A statement, for `pg_stat_statements`.
#[derive(Clone, Debug)]
pub struct StatementEntry {
    /// What tells it from others.
    pub key: Key,
    /// Its text; `None`: it is none of who asks.
    pub text: Option<String>,
    /// What it has taken.
    pub taken: Taken,
}

/// The catalog and the node as the system views and functions like `pg_get_indexdef` see them, at
/// one version.
pub trait CatalogSource: Send + Sync {
    /// All tables and sequences, ordered by OID.
    fn relations(&self) -> Vec<Arc<TableDesc>>;
    /// Those of a database, which may be another one.
    fn relations_in(&self, database: Oid) -> Vec<Arc<TableDesc>> {
        let _ = database;
        self.relations()
    }
    /// One of them.
    fn relation(&self, oid: Oid) -> Option<Arc<TableDesc>> {
        self.relations().into_iter().find(|t| t.id == oid)
    }
    /// All columns of a system view, where they were kept.
    fn kept(&self, view: Oid) -> Option<Batch> {
        let _ = view;
        None
    }
    /// Whether all that was told so far stays as it is for as long as the catalog does.
    fn is_lasting(&self) -> bool {
        false
    }
    /// Keeps all columns of a view, which were made of what is lasting.
    fn keep(&self, view: Oid, rows: Batch) {
        let _ = (view, rows);
    }
    /// The catalog as queries are bound by it, where there is one.
    fn reader(&self) -> Option<CatalogView> {
        None
    }
    /// All users' types, ordered by OID.
    fn types(&self) -> Vec<Arc<TableDesc>> {
        Vec::new()
    }
    /// All users' routines, ordered by OID.
    fn routines(&self) -> Vec<Arc<TableDesc>> {
        Vec::new()
    }
    /// All users' operators, ordered by OID.
    fn operators(&self) -> Vec<Arc<TableDesc>> {
        Vec::new()
    }
    /// All users' casts.
    fn casts(&self) -> Vec<Arc<TableDesc>> {
        Vec::new()
    }
    /// The extensions that were created, ordered by OID.
    fn extensions(&self) -> Vec<Arc<TableDesc>> {
        Vec::new()
    }
    /// User schemas (`public` and those created), ordered by OID; the built-in ones are added here.
    fn schemas(&self) -> Vec<Arc<TableDesc>>;
    /// A schema's name by OID (empty when it is gone).
    fn schema_name(&self, oid: Oid) -> String {
        schemas(self).into_iter().find(|s| s.id == oid).map_or(String::new(), |s| s.name.clone())
    }
    /// All databases, ordered by OID.
    fn databases(&self) -> Vec<Arc<TableDesc>> {
        Vec::new()
    }
    /// Schemas of the session's search path, without the implicit `pg_catalog`.
    fn search_path(&self) -> Vec<String>;
    /// The database.
    fn database(&self) -> String;
    /// The clock, microseconds since 2000.
    fn now(&self) -> i64 {
        0
    }
    /// When the node started, likewise.
    fn started(&self) -> i64 {
        0
    }
    /// Roles.
    fn roles(&self) -> Roles {
        Roles::default()
    }
    /// The roles that decide access: the current ones, also in a historical read.
    fn current_roles(&self) -> Roles {
        self.roles()
    }
    /// The rights of a role on an object or one of its columns, and those that it may grant; `None`: there is no such object.
    fn rights(&self, role: Oid, object: Oid, part: Part) -> Option<(Rights, Rights)> {
        let _ = (role, object, part);
        Some((Rights(u16::MAX), Rights(u16::MAX)))
    }
    /// Whether the session may read a column.
    fn may_read(&self, table: &TableDesc, attnum: i16) -> bool {
        let _ = (table, attnum);
        true
    }
    /// Whether the session owns an object, or has one of some rights on it or on a part of it: the standard's views show
    /// no others.
    fn may(&self, object: &TableDesc, part: Part, rights: Rights) -> bool {
        let _ = (object, part, rights);
        true
    }
    /// Whether policies may hide rows of a table from the session.
    fn is_held(&self, table: &TableDesc) -> bool {
        let _ = table;
        false
    }
    /// Whether the session has the rights of a role.
    fn acts_for(&self, role: Oid) -> bool {
        let _ = role;
        true
    }
    /// Whether the session may see what only superusers may.
    fn is_superuser(&self) -> bool {
        true
    }
    /// Sessions of this node.
    fn sessions(&self) -> Vec<SessionEntry> {
        Vec::new()
    }
    /// Fetches the sessions of other nodes, which [`CatalogSource::sessions`] then includes.
    fn fetch_remote_sessions(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
    /// All locks, as they were looked up before.
    fn locks(&self) -> Arc<[LockEntry]> {
        Arc::new([])
    }
    /// The session's cursors.
    fn cursors(&self) -> Vec<CursorEntry> {
        Vec::new()
    }
    /// What the session has prepared.
    fn prepared(&self) -> Vec<PreparedEntry> {
        Vec::new()
    }
    /// What statements have taken on this node.
    fn statements(&self) -> Vec<StatementEntry> {
        Vec::new()
    }
    /// How often some of them were forgotten for others, and since when they are counted, in microseconds since 2000.
    fn statement_history(&self) -> (i64, i64) {
        (0, self.started())
    }
    /// Settings of the session, ordered by name.
    fn settings(&self) -> Vec<SettingEntry> {
        Vec::new()
    }
    /// Returns the newer of a table's manual and automatic statistics.
    fn statistics(&self, table: &TableDesc) -> Option<Arc<TableStats>> {
        table.stats.clone()
    }
    /// Returns a table's activity counters.
    fn activity(&self, _table: &TableDesc) -> Activity {
        Activity::default()
    }
    /// Bytes that a relation's index occupies (the primary index holds the rows); approximate.
    fn index_size(&self, index: Oid) -> Option<u64> {
        let _ = index;
        None
    }
    /// Bytes of its newest entries as far as they lie in files, which is known at once.
    fn size_in_files(&self, index: Oid) -> Option<u64> {
        let _ = index;
        None
    }
    /// How text is shown, with the names that users' types have.
    fn text(&self) -> TextContext {
        TextContext::default()
    }
    /// A sequence's parameters and state.
    fn sequence(&self, sequence: Oid) -> Option<SequenceEntry> {
        let _ = sequence;
        None
    }
}

/// All schemas, built-in ones included, ordered by OID.
pub fn schemas(source: &(impl CatalogSource + ?Sized)) -> Vec<Arc<TableDesc>> {
    let mut all = source.schemas();
    all.extend(namespace::built_in().map(Arc::new));
    all.sort_by_key(|s| s.id);
    all
}
