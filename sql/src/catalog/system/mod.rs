//! System views: `pg_catalog` and `information_schema`, computed from the catalog.
//!
//! A view is a file: its columns (PostgreSQL 15's, in order) and a function from a [`CatalogSource`]
//! to rows. What Cairn has no objects for is listed in `empty`.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use cairn_txn::LockEntry;

use super::cache::CatalogView;
use super::dependency::Part;
use super::privilege::{Granted, Rights};
use super::{ColumnDesc, Oid, RelationKind, SequenceDesc, TableDesc, TableStats, namespace, oids};
use crate::Result;
use crate::batch::Batch;
use crate::expr::ConnectionInfo;
use crate::inspect::{self, Inspected, StoreRows, Wanted};
use crate::role::{Roles, denied};
use crate::session::figures::{Key, Taken};
use crate::session::settings::Described;
use crate::statistics::Activity;
use crate::types::{Datum, TextContext, TypeKind};

pub use crate::plan::physical::Row;

/// Declares a file's view, whose rows its function `rows` makes.
macro_rules! view {
    ($schema:ident $name:literal $oid:literal { $($column:literal $kind:ident),* $(,)? }) => {
        pub(super) static VIEW: super::SystemView = super::SystemView {
            schema: $schema,
            name: $name,
            oid: $oid,
            columns: &[$(($column, crate::types::TypeKind::$kind)),*],
            rows: super::Rows::Catalog(rows),
        };
    };
}

/// Declares several views of a file, each with the function that makes its rows.
macro_rules! views {
    ($schema:ident { $($view:ident $name:literal $oid:literal $rows:ident { $($column:literal $kind:ident),* $(,)? })* }) => {
        $(pub(super) static $view: super::SystemView = super::SystemView {
            schema: $schema,
            name: $name,
            oid: $oid,
            columns: &[$(($column, crate::types::TypeKind::$kind)),*],
            rows: super::Rows::Catalog($rows),
        };)*
    };
}

/// Declares a view without rows.
macro_rules! empty {
    ($view:ident $schema:ident $name:literal $oid:literal { $($column:literal $kind:ident),* $(,)? }) => {
        static $view: SystemView = SystemView {
            schema: $schema,
            name: $name,
            oid: $oid,
            columns: &[$(($column, $kind)),*],
            rows: Rows::Catalog(|_| Vec::new()),
        };
    };
}

mod cell;
mod constraints;
pub mod definition;
mod empty;
mod information_attributes;
mod information_characters;
mod information_check_constraints;
mod information_columns;
mod information_constraint_column_usage;
mod information_domains;
mod information_elements;
mod information_enabled_roles;
mod information_key_column_usage;
mod information_parameters;
mod information_privileges;
mod information_referential_constraints;
mod information_routines;
mod information_schema_catalog_name;
mod information_schemata;
mod information_sequences;
mod information_table_constraints;
mod information_tables;
mod information_triggers;
mod information_type;
mod information_usage;
mod information_views;
mod kept;
pub mod partition;
mod pg_aggregate;
mod pg_am;
mod pg_attrdef;
mod pg_attribute;
mod pg_auth_members;
mod pg_authid;
mod pg_cast;
mod pg_class;
mod pg_collation;
mod pg_constraint;
mod pg_cursors;
mod pg_database;
mod pg_db_role_setting;
mod pg_default_acl;
mod pg_depend;
mod pg_description;
mod pg_enum;
mod pg_event_trigger;
mod pg_extension;
mod pg_group;
mod pg_index;
mod pg_indexes;
mod pg_inherits;
mod pg_init_privs;
mod pg_language;
mod pg_largeobject;
mod pg_locks;
mod pg_matviews;
mod pg_namespace;
mod pg_opclass;
mod pg_operator;
mod pg_partitioned_table;
mod pg_policy;
mod pg_prepared_statements;
mod pg_proc;
mod pg_range;
mod pg_rewrite;
mod pg_roles;
pub(crate) mod pg_rules;
mod pg_sequence;
mod pg_sequences;
mod pg_settings;
mod pg_shadow;
mod pg_shdepend;
mod pg_stat_activity;
mod pg_stat_archiver;
mod pg_stat_bgwriter;
mod pg_stat_database;
mod pg_stat_relations;
mod pg_stat_ssl;
mod pg_stat_statements;
mod pg_stats;
mod pg_tables;
mod pg_tablespace;
mod pg_timezone_names;
mod pg_trigger;
mod pg_ts;
mod pg_type;
mod pg_views;
mod relation;
pub mod routine;
mod standard_domains;

pub use cell::{HEAP, constraint_oid, natural_storage, visible};
pub use information_type::type_property;
pub use kept::KeptViews;
pub use pg_description::comment;
pub use pg_opclass::operator_class;
pub use relation::{Relation, find_relation, is_visible};
pub use standard_domains::STANDARD_DOMAINS;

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

static VIEWS: &[&SystemView] = &[
    &pg_class::VIEW,
    &pg_namespace::VIEW,
    &pg_attribute::VIEW,
    &pg_type::VIEW,
    &pg_enum::VIEW,
    &pg_event_trigger::VIEW,
    &pg_range::VIEW,
    &pg_extension::VIEW,
    &pg_extension::PG_AVAILABLE_EXTENSIONS,
    &pg_extension::PG_AVAILABLE_EXTENSION_VERSIONS,
    &pg_index::VIEW,
    &pg_constraint::VIEW,
    &pg_attrdef::VIEW,
    &pg_depend::VIEW,
    &pg_shdepend::VIEW,
    &pg_am::VIEW,
    &pg_proc::VIEW,
    &pg_trigger::VIEW,
    &pg_rules::VIEW,
    &pg_policy::VIEW,
    &pg_policy::PG_POLICIES,
    &pg_operator::VIEW,
    &pg_aggregate::VIEW,
    &pg_database::VIEW,
    &pg_db_role_setting::VIEW,
    &pg_default_acl::VIEW,
    &pg_description::VIEW,
    &pg_description::SHARED,
    &pg_roles::VIEW,
    &pg_authid::VIEW,
    &pg_shadow::VIEW,
    &pg_shadow::PG_USER,
    &pg_auth_members::VIEW,
    &pg_group::VIEW,
    &pg_collation::VIEW,
    &pg_settings::VIEW,
    &pg_stat_activity::VIEW,
    &pg_sequence::VIEW,
    &pg_sequences::VIEW,
    &pg_tables::VIEW,
    &pg_views::VIEW,
    &pg_matviews::VIEW,
    &pg_rewrite::VIEW,
    &pg_indexes::VIEW,
    &pg_inherits::VIEW,
    &pg_partitioned_table::VIEW,
    &pg_tablespace::VIEW,
    &pg_cast::VIEW,
    &pg_locks::VIEW,
    &pg_init_privs::VIEW,
    &pg_language::VIEW,
    &pg_largeobject::PAGES,
    &pg_largeobject::OBJECTS,
    &pg_opclass::VIEW,
    &pg_opclass::FAMILIES,
    &pg_stats::VIEW,
    &pg_cursors::VIEW,
    &pg_prepared_statements::VIEW,
    &pg_stat_archiver::VIEW,
    &pg_stat_bgwriter::VIEW,
    &pg_stat_database::VIEW,
    &pg_stat_database::CONFLICTS,
    &pg_stat_ssl::VIEW,
    &pg_stat_statements::STATEMENTS,
    &pg_stat_statements::INFO,
    &pg_stat_relations::STATIO_ALL_INDEXES,
    &pg_stat_relations::STATIO_ALL_SEQUENCES,
    &pg_stat_relations::STATIO_ALL_TABLES,
    &pg_stat_relations::STATIO_USER_INDEXES,
    &pg_stat_relations::STATIO_USER_SEQUENCES,
    &pg_stat_relations::STATIO_USER_TABLES,
    &pg_stat_relations::STAT_ALL_INDEXES,
    &pg_stat_relations::STAT_ALL_TABLES,
    &pg_stat_relations::STAT_USER_INDEXES,
    &pg_stat_relations::STAT_USER_TABLES,
    &pg_timezone_names::VIEW,
    &pg_ts::CONFIG,
    &pg_ts::CONFIG_MAP,
    &pg_ts::DICT,
    &pg_ts::PARSER,
    &pg_ts::TEMPLATE,
    &information_enabled_roles::VIEW,
    &information_enabled_roles::APPLICABLE,
    &information_enabled_roles::ADMINISTRABLE,
    &information_attributes::VIEW,
    &information_attributes::TYPES,
    &information_characters::SETS,
    &information_characters::COLLATIONS,
    &information_characters::COLLATIONS_OF_SETS,
    &information_domains::VIEW,
    &information_domains::CONSTRAINTS,
    &information_domains::BELOW,
    &information_domains::OF_COLUMNS,
    &information_domains::TYPES_OF_COLUMNS,
    &information_elements::VIEW,
    &information_elements::ALL_TYPES,
    &information_usage::TABLES_OF_VIEWS,
    &information_usage::COLUMNS_OF_VIEWS,
    &information_usage::ROUTINES_OF_VIEWS,
    &information_usage::ROUTINES_OF_CHECKS,
    &information_usage::TABLES_OF_CONSTRAINTS,
    &information_usage::COLUMNS_OF_COLUMNS,
    &information_usage::COLUMNS_OF_TRIGGERS,
    &information_schema_catalog_name::VIEW,
    &information_sequences::VIEW,
    &information_tables::VIEW,
    &information_privileges::OF_TABLES,
    &information_privileges::OF_TABLES_TO_ROLES,
    &information_privileges::OF_COLUMNS,
    &information_privileges::OF_COLUMNS_TO_ROLES,
    &information_privileges::OF_ROUTINES,
    &information_privileges::OF_ROUTINES_TO_ROLES,
    &information_privileges::OF_TYPES,
    &information_privileges::OF_TYPES_TO_ROLES,
    &information_privileges::USAGE,
    &information_privileges::USAGE_TO_ROLES,
    &information_triggers::VIEW,
    &information_routines::VIEW,
    &information_parameters::VIEW,
    &information_views::VIEW,
    &information_columns::VIEW,
    &information_schemata::VIEW,
    &information_key_column_usage::VIEW,
    &information_table_constraints::VIEW,
    &information_check_constraints::VIEW,
    &information_constraint_column_usage::VIEW,
    &information_referential_constraints::VIEW,
];

/// All system views that clients' catalogs list.
pub fn all_views() -> impl Iterator<Item = &'static SystemView> {
    VIEWS.iter().chain(empty::VIEWS).copied()
}

/// Descriptors of all system views by OID, for those who ask for the type of their rows.
static DESCRIBED: LazyLock<BTreeMap<Oid, TableDesc>> = LazyLock::new(|| {
    let described = |view: &'static SystemView| {
        let columns = view.columns.iter().zip(1..).map(|((name, kind), attnum)| ColumnDesc {
            name: (*name).to_owned(),
            ty: (*kind).into(),
            attnum,
            ..ColumnDesc::default()
        });
        let is_standard = view.schema == cell::INFORMATION_SCHEMA;
        let desc = TableDesc {
            id: view.oid,
            schema: if is_standard { oids::INFORMATION_SCHEMA } else { oids::PG_CATALOG },
            name: view.name.to_owned(),
            kind: RelationKind::View,
            columns: columns.collect(),
            owner: cell::OWNER,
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
    let schema = schema.unwrap_or(cell::PG_CATALOG);
    if schema == inspect::SCHEMA {
        return inspect::lookup(name);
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
    fn row(&self, cells: &[(&str, Datum)]) -> Row {
        let mut row = vec![Datum::Null; self.columns.len()];
        self.set(&mut row, cells);
        row
    }

    /// A row of names, with that of the database in each column of a catalog.
    fn row_of_names(&self, database: &str, names: &[&str]) -> Row {
        let mut names = names.iter();
        let cell = |(column, _): &(&str, TypeKind)| match column.ends_with("_catalog") {
            true => Datum::text(database),
            false => Datum::text(*names.next().expect("there is one for each column")),
        };
        self.columns.iter().map(cell).collect()
    }

    /// Gives some columns of a row their values.
    fn set(&self, row: &mut Row, cells: &[(&str, Datum)]) {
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

/// A schema's name by OID (empty when it is gone).
pub fn schema_name(source: &dyn CatalogSource, oid: Oid) -> String {
    source.schema_name(oid)
}

/// The OID of a session's database.
fn database_oid(source: &dyn CatalogSource, name: &str) -> Oid {
    let databases = source.databases();
    databases.iter().find(|database| database.name == name).map_or(cell::POSTGRES_DATABASE, |found| found.id)
}

/// Schema and name of a type as `pg_type` has them.
fn type_name(source: &dyn CatalogSource, types: &[Arc<TableDesc>], kind: TypeKind) -> (Oid, String) {
    let scalar = kind.element().unwrap_or(kind).oid();
    match types.iter().find(|ty| ty.id == scalar) {
        Some(ty) => (ty.schema, if kind.is_array() { format!("_{}", ty.name) } else { ty.name.clone() }),
        None => (schema_of_builtin(source, kind), kind.name().to_owned()),
    }
}

/// The extension that a type belongs to, once somebody has created that.
fn extension_of(source: &dyn CatalogSource, kind: TypeKind) -> Option<Arc<TableDesc>> {
    let name = kind.element().unwrap_or(kind).name();
    let all = if kind.is_extension() { source.extensions() } else { Vec::new() };
    all.into_iter().find(|extension| extension.name == name)
}

fn schema_of_builtin(source: &dyn CatalogSource, kind: TypeKind) -> Oid {
    extension_of(source, kind).map_or(super::oids::PG_CATALOG, |extension| extension.schema)
}

/// Whether the standard's views show a table or view to the session: who has no right there sees nothing of it.
fn is_shown(source: &dyn CatalogSource, table: &TableDesc) -> bool {
    may_somewhere(source, table, Rights::of(table.kind))
}

/// Whether they show its constraints and triggers: who may only read it sees none.
fn shows_rules(source: &dyn CatalogSource, table: &TableDesc) -> bool {
    may_somewhere(source, table, Rights::of(table.kind).without(Rights::SELECT))
}

/// Whether the session owns a table or view, or has one of some rights on it or on one of its columns.
fn may_somewhere(source: &dyn CatalogSource, table: &TableDesc, rights: Rights) -> bool {
    let of_column = |attnum| source.may(table, Part::Column(attnum), rights.within(Rights::OF_COLUMN));
    source.may(table, Part::Whole, rights) || table.columns.iter().any(|column| of_column(column.attnum))
}

/// Tables without the sequences.
fn tables(source: &dyn CatalogSource) -> Vec<Arc<TableDesc>> {
    source.relations().into_iter().filter(|t| t.kind == super::RelationKind::Table).collect()
}

/// The users' views.
fn views(source: &dyn CatalogSource) -> Vec<Arc<TableDesc>> {
    source.relations().into_iter().filter(|table| table.is_view()).collect()
}

/// Sequences with their parameters.
fn sequences(source: &dyn CatalogSource) -> Vec<(Arc<TableDesc>, SequenceEntry)> {
    let sequences = source.relations().into_iter().filter(|t| t.kind == super::RelationKind::Sequence);
    sequences.filter_map(|t| source.sequence(t.id).map(|s| (t, s))).collect()
}

/// Who has which rights on an object or a column; NULL: as it is by default.
fn grants(roles: &Roles, object: &TableDesc, part: Part) -> Datum {
    object.grants.get(&part).map_or(Datum::Null, |list| shown_grants(roles, list))
}

/// A list as `aclitem[]`.
pub fn shown_grants(roles: &Roles, list: &[Granted]) -> Datum {
    Datum::array(TypeKind::Aclitem, list.iter().map(|granted| Datum::text(granted.show(roles))).collect())
}

/// Name of the role that owns something.
fn owner_name(roles: &Roles, object: &TableDesc) -> String {
    roles
        .get(object.owner)
        .map_or_else(|| format!("unknown (OID={})", object.owner), |role| role.name.clone())
}
