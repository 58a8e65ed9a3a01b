//! Descriptors of system views, and the interface through which the views read the catalog.
//!
//! The views themselves are defined in `cairn-sql-system`, which calls [`register`].

pub mod database_stats;
pub mod inspect;
pub mod lookup;
pub mod statement_stats;
mod view_cache;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, OnceLock};

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::ConnectionInfo;
use cairn_sql_expr::progress::Progress;
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Datum, Oid, Result, TextContext, TypeKind};
use cairn_txn::LockEntry;

use self::database_stats::DatabaseStats;
use self::inspect::{ColumnFilters, InspectedStore, StoreRows};
use self::statement_stats::{StatementCounters, StatementKey};
use crate::activity::Activity;
use crate::cache::CatalogView;
use crate::dependency::Part;
use crate::descriptor::namespace;
use crate::descriptor::subscription::SubscriptionEntry;
use crate::privilege::Privileges;
use crate::replication_slot::{ReplicationSlot, SlotLag};
use crate::role::{Roles, permission_denied};
use crate::rowenc::bucket::IndexStorage;
use crate::settings::SettingInfo;
use crate::{
    CastDesc, Catalog, ColumnDesc, DatabaseDesc, DescriptorKind, ExtensionDesc, ObjectHeader, OperatorDesc,
    RoutineDesc, SchemaDesc, SequenceDesc, TableDesc, TableStats, TypeDesc, oids,
};

pub use view_cache::{CachedView, CatalogCacheBudget, MAX_PARTIAL_BUILDS, SystemViewCache};

#[derive(Debug)]
pub struct SystemView {
    /// Name of the view's schema.
    pub schema: &'static str,
    pub name: &'static str,
    /// OID of the view itself.
    pub oid: u32,
    pub columns: &'static [(&'static str, TypeKind)],
    pub rows: Rows,
}

/// The source of a system view's rows. Values are in the order of the view's columns.
#[derive(Clone, Copy, Debug)]
pub enum Rows {
    /// Built all at once from the catalog and the node's in-memory state.
    Catalog(fn(&dyn CatalogSource) -> Vec<Row>),
    /// Large objects or their pages, which are read like user data.
    Objects {
        /// True for `pg_largeobject`, false for `pg_largeobject_metadata`.
        has_pages: bool,
    },
    /// Read in batches from the node's store.
    Store(fn(&InspectedStore, &ColumnFilters) -> Result<Box<dyn StoreRows>>),
}

/// A constant row, for callers that evaluate plans of constants.
pub type Row = Vec<Datum>;

pub const PG_CATALOG: &str = "pg_catalog";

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
    REGISTRY.get().expect("call cairn_sql_system::install() before looking up a system view")
}

/// Returns all system views that appear in the system catalogs.
pub fn all_views() -> impl Iterator<Item = &'static SystemView> {
    registry().listed.iter().copied()
}

/// Returns the system view with this OID, listed or not.
pub fn by_oid(oid: Oid) -> Option<&'static SystemView> {
    let views = || all_views().chain(registry().internal.iter().copied());
    (oid < crate::FIRST_USER_OID).then(|| views().find(|view| view.oid == oid)).flatten()
}

/// Descriptors of all system views by OID. They provide the views' row types.
pub static DESCRIPTORS: LazyLock<BTreeMap<Oid, TableDesc>> = LazyLock::new(|| {
    let describe = |view: &'static SystemView| {
        let columns = view.columns.iter().zip(1..).map(|((name, kind), attnum)| ColumnDesc {
            name: (*name).to_owned(),
            ty: (*kind).into(),
            attnum,
            ..ColumnDesc::default()
        });
        let in_information_schema = view.schema == INFORMATION_SCHEMA;
        let desc = TableDesc {
            header: ObjectHeader {
                id: view.oid,
                schema: if in_information_schema { oids::INFORMATION_SCHEMA } else { oids::PG_CATALOG },
                name: view.name.to_owned(),
                kind: DescriptorKind::View,
                owner: oids::POSTGRES_ROLE,
                ..ObjectHeader::default()
            },
            columns: columns.collect(),
            ..TableDesc::default()
        };
        (view.oid, desc)
    };
    all_views().map(describe).collect()
});

/// Returns a descriptor for a system view, as if it were a user-defined view.
pub fn descriptor(oid: Oid) -> Option<&'static TableDesc> {
    DESCRIPTORS.get(&oid)
}

/// Finds a system view. The schema defaults to `pg_catalog`.
pub fn lookup(schema: Option<&str>, name: &str) -> Option<&'static SystemView> {
    let schema = schema.unwrap_or(PG_CATALOG);
    if schema == inspect::SCHEMA {
        return registry().internal.iter().copied().find(|view| view.name == name);
    }
    all_views().find(|v| v.name == name && v.schema == schema)
}

impl SystemView {
    /// Returns whether this is a table in PostgreSQL. Those have manually assigned OIDs, which are
    /// below 10000.
    pub fn is_table(&self) -> bool {
        self.oid < 10_000
    }

    /// Checks that the session may read the view. Password verifiers, large object contents and the
    /// raw store are restricted to superusers.
    pub fn check_access(&self, source: &dyn CatalogSource) -> Result<()> {
        let kind = match self.name {
            "pg_authid" | "pg_largeobject" => "table",
            // It shows nothing that `pg_replication_slots` hides.
            "replication_slots" => return Ok(()),
            // Drivers read it, with the role of their application.
            "live_nodes" => return Ok(()),
            // It hides what `pg_stat_statements` hides.
            "statements" => return Ok(()),
            _ if self.schema == inspect::SCHEMA => "table",
            "pg_shadow" => "view",
            _ => return Ok(()),
        };
        if source.is_superuser() {
            Ok(())
        } else {
            Err(permission_denied(format!("permission denied for {kind} {}", self.name)))
        }
    }

    /// Builds a row with the given columns set and all others NULL.
    pub fn row(&self, cells: &[(&str, Datum)]) -> Row {
        let mut row = vec![Datum::Null; self.columns.len()];
        self.set(&mut row, cells);
        row
    }

    /// Builds a row in which each `*_catalog` column is `database` and the other columns take
    /// `names` in order.
    pub fn row_of_names(&self, database: &str, names: &[&str]) -> Row {
        let mut names = names.iter();
        let cell = |(column, _): &(&str, TypeKind)| match column.ends_with("_catalog") {
            true => Datum::text(database),
            false => Datum::text(*names.next().expect("a name is given for each column")),
        };
        self.columns.iter().map(cell).collect()
    }

    /// Sets the named columns of a row. Panics if a column does not exist.
    pub fn set(&self, row: &mut Row, cells: &[(&str, Datum)]) {
        // Cells are normally in column order, so each search starts after the previous match.
        let mut start = 0;
        for (name, value) in cells {
            let found = (start..self.columns.len()).chain(0..start).find(|i| self.columns[*i].0 == *name);
            let index = found.unwrap_or_else(|| panic!("{} has no column {name}", self.name));
            row[index] = value.clone();
            start = index + 1;
        }
    }
}

/// A session, for `pg_stat_activity`.
#[derive(Clone, Debug, Default)]
pub struct SessionEntry {
    /// Backend process id.
    pub pid: i32,
    /// For a fragment, the process id of its statement's session, or 0 if that is unknown.
    pub leader: Option<u32>,
    /// True if the querying role may not see this session's activity.
    pub is_hidden: bool,
    pub user: String,
    pub database: String,
    /// `application_name`.
    pub application: String,
    /// Whether this is a replication connection.
    pub is_replication: bool,
    pub connection: Option<Arc<ConnectionInfo>>,
    /// `idle`, `active`, `idle in transaction`, `idle in transaction (aborted)`.
    pub state: &'static str,
    /// The current or most recent statement.
    pub query: String,
    /// Start of the session. This and the following times are in microseconds since 2000-01-01.
    pub backend_start: i64,
    /// Start of the transaction, or `None` outside a transaction.
    pub xact_start: Option<i64>,
    /// Start of the current or most recent statement.
    pub query_start: Option<i64>,
    /// Time of the last change of `state`.
    pub state_change: Option<i64>,
    /// The wait event type and name, for waits other than those in the lock tables.
    pub wait_event: Option<(&'static str, &'static str)>,
    pub progress: Option<Progress>,
}

/// A member of the cluster.
#[derive(Clone, Debug)]
pub struct NodeEntry {
    pub id: u64,
    pub cluster_id: String,
    /// The address at which it accepts SQL connections, as `HOST:PORT`.
    pub sql_address: String,
    /// Locality tiers, such as `region=eu,zone=a`. May be empty.
    pub locality: String,
    /// Whether it is being decommissioned.
    pub is_leaving: bool,
}

/// A sequence's parameters and state.
#[derive(Clone, Debug)]
pub struct SequenceEntry {
    pub sequence: SequenceDesc,
    /// The most recently allocated value, if any.
    pub last_value: Option<i64>,
}

/// A setting, for `pg_settings`.
#[derive(Clone, Debug)]
pub struct SettingEntry {
    /// The setting's metadata.
    pub info: SettingInfo,
    pub value: String,
    /// The value that RESET would restore.
    pub reset: String,
    /// The origin of `value` under PostgreSQL's name, such as `default` or `database`.
    pub source: &'static str,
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
    /// Microseconds since 2000-01-01.
    pub created: i64,
}

/// A prepared statement, for `pg_prepared_statements`.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct PreparedEntry {
    pub name: String,
    pub statement: String,
    /// Microseconds since 2000-01-01.
    pub prepared: i64,
    /// OIDs of the parameter types.
    pub parameters: Vec<Oid>,
    /// OIDs of the result column types, if the statement returns rows.
    pub results: Option<Vec<Oid>>,
    pub from_sql: bool,
    pub generic_plans: i64,
    pub custom_plans: i64,
}

/// A statement, for `pg_stat_statements`.
#[derive(Clone, Debug)]
pub struct StatementEntry {
    pub key: StatementKey,
    /// The statement's text, or `None` if the querying role may not see it.
    pub text: Option<String>,
    pub stats: StatementCounters,
}

/// The data source for system views and for functions such as `pg_get_indexdef`: one version of the
/// catalog, plus the state of the session and the node.
pub trait CatalogSource: Send + Sync {
    /// Returns the descriptors of the current database.
    fn objects(&self) -> Arc<Catalog>;
    /// Returns all relations in OID order.
    fn relations(&self) -> Vec<Arc<TableDesc>> {
        self.objects().tables().cloned().collect()
    }
    /// Returns the relations of a database, which need not be the current one.
    fn relations_in(&self, database: Oid) -> Vec<Arc<TableDesc>> {
        let _ = database;
        self.relations()
    }
    /// Reads the progress of the subscriptions in `txn`, for [`CatalogSource::subscriptions`].
    fn read_subscriptions<'a>(&'a self, _txn: &'a mut cairn_txn::Txn) -> BoxFuture<'a, Result<()>> {
        Box::pin(async { Ok(()) })
    }
    /// Returns the subscriptions of all databases, once they have been read.
    fn subscriptions(&self) -> &[SubscriptionEntry] {
        &[]
    }
    /// Finds a relation by OID.
    fn relation(&self, oid: Oid) -> Option<Arc<TableDesc>> {
        self.objects().table(oid).cloned()
    }
    /// Returns the cached contents of a system view, with all columns, if there are any.
    fn cached_view(&self, view: Oid) -> Option<Arc<CachedView>> {
        let _ = view;
        None
    }
    /// Returns whether everything read from this source so far depends only on the catalog version,
    /// so that the result may be cached.
    fn is_cacheable(&self) -> bool {
        false
    }
    /// Caches the contents of a view, with all columns. They must have been built from cacheable
    /// data only.
    fn cache_view(&self, view: Oid, rows: Batch) {
        let _ = (view, rows);
    }
    /// Offers the equality conditions of a scan to the function that builds the view's rows.
    fn offer_filters(&self, filters: ColumnFilters) {
        let _ = filters;
    }
    /// Returns the value that the scan requires in a column of the view, if one was offered. The
    /// caller may then omit rows with other values, and the result is not cached.
    fn required_value(&self, column: &str) -> Option<Datum> {
        let _ = column;
        None
    }
    /// Returns the catalog as the binder sees it, if available.
    fn reader(&self) -> Option<CatalogView> {
        None
    }
    /// Returns all user-defined types in OID order.
    fn types(&self) -> Vec<Arc<TypeDesc>> {
        Vec::new()
    }
    /// Returns all user-defined routines in OID order.
    fn routines(&self) -> Vec<Arc<RoutineDesc>> {
        Vec::new()
    }
    /// Returns all user-defined collations in OID order.
    fn collations(&self) -> Vec<Arc<crate::CollationDesc>> {
        Vec::new()
    }
    /// Returns all user-defined operators in OID order.
    fn operators(&self) -> Vec<Arc<OperatorDesc>> {
        Vec::new()
    }
    /// Returns all user-defined casts.
    fn casts(&self) -> Vec<Arc<CastDesc>> {
        Vec::new()
    }
    /// Returns the installed extensions in OID order.
    fn extensions(&self) -> Vec<Arc<ExtensionDesc>> {
        Vec::new()
    }
    /// Returns `public` and the user-created schemas in OID order. The free function `schemas` adds
    /// the system schemas.
    fn schemas(&self) -> Vec<Arc<SchemaDesc>>;
    /// Returns a schema's name, or an empty string if it no longer exists.
    fn schema_name(&self, oid: Oid) -> String {
        schemas(self).into_iter().find(|s| s.id == oid).map_or(String::new(), |s| s.name.clone())
    }
    /// Returns all databases in OID order.
    fn databases(&self) -> Vec<Arc<DatabaseDesc>> {
        Vec::new()
    }
    /// Returns the session's search path, without the implicit `pg_catalog`.
    fn search_path(&self) -> Vec<String>;
    /// Returns the name of the current database.
    fn database(&self) -> String;
    /// Returns the current time in microseconds since 2000-01-01.
    fn now(&self) -> i64 {
        0
    }
    /// Returns the node's start time in microseconds since 2000-01-01.
    fn started(&self) -> i64 {
        0
    }
    fn roles(&self) -> Roles {
        Roles::default()
    }
    /// The roles that decide access: the current ones, also in a historical read.
    fn current_roles(&self) -> Roles {
        self.roles()
    }
    /// Returns the privileges that a role has on an object or column, and those that it may grant.
    /// Returns `None` if the object does not exist.
    fn privileges(&self, role: Oid, object: Oid, part: Part) -> Option<(Privileges, Privileges)> {
        let _ = (role, object, part);
        Some((Privileges(u16::MAX), Privileges(u16::MAX)))
    }
    /// Returns whether the session may read a column.
    fn may_read(&self, table: &TableDesc, attnum: i16) -> bool {
        let _ = (table, attnum);
        true
    }
    /// Returns whether the session owns the object or has any of the privileges on `part`.
    /// `information_schema` shows only such objects.
    fn has_any_privilege(&self, object: &ObjectHeader, part: Part, privileges: Privileges) -> bool {
        let _ = (object, part, privileges);
        true
    }
    /// Returns whether row-level security may hide rows of the table from the session.
    fn is_rls_enforced(&self, table: &TableDesc) -> bool {
        let _ = table;
        false
    }
    /// Returns whether the session has the privileges of a role.
    fn has_privs_of_role(&self, role: Oid) -> bool {
        let _ = role;
        true
    }
    fn is_superuser(&self) -> bool {
        true
    }
    /// Returns the sessions on this node.
    fn sessions(&self) -> Vec<SessionEntry> {
        Vec::new()
    }
    /// Fetches the sessions of other nodes, which [`CatalogSource::sessions`] then includes.
    fn fetch_remote_sessions(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
    /// Returns all locks. They must have been fetched beforehand.
    fn locks(&self) -> Arc<[LockEntry]> {
        Arc::new([])
    }
    /// Reads the slots that [`CatalogSource::replication_slots`] then returns.
    fn fetch_replication_slots(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }
    /// Returns the replication slots. Only those that a live session uses have an owner.
    fn replication_slots(&self) -> &[ReplicationSlot] {
        &[]
    }
    /// Returns the lag of each replication slot, or `None` for one that keeps no history.
    fn slot_lags(&self) -> Vec<Option<SlotLag>> {
        Vec::new()
    }
    /// Returns the session's cursors.
    fn cursors(&self) -> Vec<CursorEntry> {
        Vec::new()
    }
    /// Returns the session's prepared statements.
    fn prepared(&self) -> Vec<PreparedEntry> {
        Vec::new()
    }
    /// Returns this node's statement statistics.
    fn statements(&self) -> Vec<StatementEntry> {
        Vec::new()
    }
    /// Returns how often statement statistics were evicted, and when they were last reset, in
    /// microseconds since 2000-01-01.
    fn statement_stats_info(&self) -> (i64, i64) {
        (0, self.started())
    }
    /// Returns the session's settings in name order.
    fn settings(&self) -> Vec<SettingEntry> {
        Vec::new()
    }
    /// Returns the newer of a table's manual and automatic statistics.
    fn statistics(&self, table: &TableDesc) -> Option<Arc<TableStats>> {
        table.stats.clone()
    }
    /// Brings the scan counters of tables and databases up to date.
    fn collect_scans(&self) {}
    /// Returns this node's counters for a database.
    fn database_stats(&self, _database: Oid) -> Arc<DatabaseStats> {
        Arc::default()
    }
    /// Returns the names and sizes in bytes of this node's temporary files.
    fn temp_files(&self) -> Result<Vec<(String, u64)>> {
        Ok(Vec::new())
    }
    /// Returns a table's activity counters.
    fn activity(&self, _table: &TableDesc) -> Activity {
        Activity::default()
    }
    /// Adds to a table's activity counters, whether or not the open transaction commits.
    fn add_activity(&self, _table: &TableDesc, _delta: &Activity) {}
    /// Returns the approximate size of an index in bytes. The primary index holds the table's rows.
    fn index_size(&self, index: IndexStorage) -> Option<u64> {
        let _ = index;
        None
    }
    /// Returns the approximate size of a span in bytes, without data that is still in memory.
    fn span_size(&self, _start: &[u8], _end: &[u8]) -> Option<u64> {
        None
    }
    /// Returns the SQL address of the leaseholder of a key, as `HOST:PORT`, if this node knows it.
    fn leaseholder_address(&self, _key: &[u8]) -> Option<String> {
        None
    }
    /// Returns the shards of the tablespaces that have regions.
    fn placed_shards(&self) -> Vec<crate::descriptor::tablespace::PlacedShard> {
        Vec::new()
    }
    /// Returns the nodes that respond to this one and are not being decommissioned.
    fn live_nodes(&self) -> Vec<NodeEntry> {
        Vec::new()
    }
    /// Returns the bytes that the latest versions of an index's entries occupy in on-disk files.
    /// This is available without a scan.
    fn size_in_files(&self, index: IndexStorage) -> Option<u64> {
        let _ = index;
        None
    }
    /// Returns the context for text output, including the names of user-defined types.
    fn text(&self) -> TextContext {
        TextContext::default()
    }
    /// Returns a sequence's parameters and state.
    fn sequence(&self, sequence: Oid) -> Option<SequenceEntry> {
        let _ = sequence;
        None
    }
}

/// Returns all schemas in OID order, including the system schemas.
pub fn schemas(source: &(impl CatalogSource + ?Sized)) -> Vec<Arc<SchemaDesc>> {
    let mut all = source.schemas();
    all.extend(namespace::built_in().map(Arc::new));
    all.sort_by_key(|s| s.id);
    all
}
