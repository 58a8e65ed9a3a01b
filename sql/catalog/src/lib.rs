//! Catalog descriptors, roles and settings, and the encoding of rows and index entries.
//!
//! Every object (table, view, sequence, type, routine, operator, cast, extension, schema, database)
//! has one [`Descriptor`]: an [`ObjectHeader`] and the fields of its kind. Indexes, constraints,
//! triggers, rules and policies are part of their table's descriptor, and event triggers are part
//! of their database's. Descriptors are stored as key-value pairs and are versioned like user data,
//! so DDL is transactional.
//!
//! - `codec` and `store` encode descriptors and read and write them.
//! - `cache` holds an immutable in-memory version of the whole catalog.
//! - `system` is the interface through which `cairn-sql-system` presents that version as views.
//! - `rowenc` encodes rows and index entries as key-value pairs.

pub mod activity;
pub mod cache;
pub mod change_log;
pub mod citus;
pub mod codec;
pub mod counter;
pub mod ctid;
pub mod dependency;
pub mod describe;
pub mod descriptor;
mod guarded_keys;
pub mod inheritance_tree;
pub mod key_text;
pub mod notify;
pub mod object_index;
pub mod operator_class;
pub mod privilege;
mod proto;
pub mod read_set;
pub mod replication_slot;
pub mod role;
mod row_type;
pub mod rowenc;
pub mod session;
pub mod settings;
pub mod shared_map;
pub mod statistics;
pub mod store;
mod stored_search_path;
pub mod system;
pub mod tree;
pub mod unsupported;

use std::collections::BTreeMap;

use cairn_kv::Timestamp;
use cairn_sql_parser::ast::{IdentityDef, TriggerState};
use cairn_sql_types::regconfig::SearchKind;
use cairn_sql_types::{Datum, Oid, StoredDefinition, Type, TypeKind};

use self::dependency::Part;

pub use cache::{Catalog, InheritanceCache};
pub use cairn_sql_parser::ast::{OnCommit, ReferentialAction};
pub use descriptor::aggregate::AggregateDesc;
pub use descriptor::cast::{CastDefinition, CastDesc};
pub use descriptor::collation::CollationDesc;
pub use descriptor::constraint::{CheckDesc, ForeignKeyDesc, NotNullDesc, choose_name};
pub use descriptor::event_trigger::EventTriggerDesc;
pub use descriptor::extension::ExtensionDesc;
pub use descriptor::function_ref::FunctionRef;
pub use descriptor::index::{
    DeferredKey, INVERTED_GIST_OPS, IndexColumn, IndexDesc, IndexKey, IndexMethod, JSONB_PATH_OPS,
    TRIGRAM_OPS, conflict_operator,
};
pub use descriptor::inheritance::{
    BoundValue, Inherited, PartitionBound, PartitionKey, PartitionStrategy, RangeBoundDatum,
};
pub use descriptor::namespace::{DatabaseDesc, SchemaDesc};
pub use descriptor::object::{Descriptor, ObjectHeader};
pub use descriptor::operator::{OperatorDefinition, OperatorDesc};
pub use descriptor::policy::PolicyDesc;
pub use descriptor::routine::{RoutineDefinition, RoutineDesc};
pub use descriptor::row_expression::RowExpression;
pub use descriptor::rule::RuleDesc;
pub use descriptor::statistics::StatisticsDesc;
pub use descriptor::trigger::TriggerDesc;
pub use descriptor::user_type::{TypeDesc, TypeForm};
pub use descriptor::view::{CheckOption, ViewDesc};
pub use statistics::{ColumnStats, EstimatedRows, PlannerStats, TableStats};

/// First OID of user objects, as in PostgreSQL.
pub const FIRST_USER_OID: Oid = 16384;

/// OIDs of built-in schemas, roles and databases. They match PostgreSQL's where those are fixed.
pub mod oids {
    /// Schema `pg_catalog`.
    pub const PG_CATALOG: u32 = 11;
    /// Schema `public`.
    pub const PUBLIC: u32 = 2200;
    /// Schema `pg_temp`. All sessions use this OID, but each sees only its own objects.
    pub const TEMPORARY: u32 = 12999;
    /// Schema `information_schema`.
    pub const INFORMATION_SCHEMA: u32 = 13000;
    /// Role `pg_database_owner`, whose only member is the owner of the database.
    pub const DATABASE_OWNER: u32 = 6171;
    /// Role `pg_read_all_data`.
    pub const READ_ALL_DATA: u32 = 6181;
    /// Role `pg_write_all_data`.
    pub const WRITE_ALL_DATA: u32 = 6182;
    /// Role `pg_monitor`.
    pub const MONITOR: u32 = 3373;
    /// Role `pg_read_all_settings`.
    pub const READ_ALL_SETTINGS: u32 = 3374;
    /// Role `pg_read_all_stats`.
    pub const READ_ALL_STATS: u32 = 3375;
    /// Role `pg_stat_scan_tables`.
    pub const SCAN_TABLES: u32 = 3377;
    /// Role `pg_maintain`.
    pub const MAINTAIN: u32 = 6337;
    /// Role `pg_checkpoint`.
    pub const CHECKPOINT: u32 = 4544;
    /// Role `pg_read_history`. Cairn's own; PostgreSQL releases leave 8000 to 9999 unassigned.
    pub const READ_HISTORY: u32 = 9901;
    /// Role `pg_manage_ranges`. Cairn's own.
    pub const MANAGE_RANGES: u32 = 9902;
    /// Role `pg_signal_backend`.
    pub const SIGNAL_BACKEND: u32 = 4200;
    /// Role `postgres`.
    pub const POSTGRES_ROLE: u32 = 10;
    /// Database `postgres`.
    pub const POSTGRES_DATABASE: u32 = 5;
    /// Database `template1`.
    pub const TEMPLATE1: u32 = 1;
    /// Database `template0`.
    pub const TEMPLATE0: u32 = 4;
    /// Schema `public` of `template1`. PostgreSQL uses the same OID in every database, but Cairn's
    /// OIDs are unique across databases.
    pub const TEMPLATE1_PUBLIC: u32 = 2201;
}

/// A column of a table.
#[derive(Clone, Debug)]
pub struct ColumnDesc {
    pub name: String,
    pub ty: Type,
    /// True if no row has NULL here: the column has a valid NOT NULL constraint or is hidden.
    pub not_null: bool,
    /// The NOT NULL constraint. Without `not_null` it is NOT VALID, and applies to new rows only.
    pub not_null_constraint: Option<NotNullDesc>,
    /// The DEFAULT expression, without the cast to the type of the column.
    pub default: Option<StoredDefinition>,
    /// Attribute number, from 1; never reused. It identifies the column in stored rows.
    pub attnum: i16,
    /// True for the hidden row id of a table without a primary key. `*` does not expand to it. The
    /// executor assigns its value when an INSERT leaves it NULL.
    pub hidden: bool,
    /// The value of this column in rows written before it was added (`attmissingval`). `None` means
    /// NULL.
    pub missing: Option<Datum>,
    /// GENERATED ALWAYS AS (…).
    pub generated: Option<RowExpression>,
    /// GENERATED … AS IDENTITY. `default` then calls a sequence that the column owns.
    pub identity: Option<Identity>,
    /// Storage and statistics settings.
    pub storage: ColumnStorage,
    /// Whether the column is inherited, defined locally, or both.
    pub inherited: Inherited,
}

impl ColumnDesc {
    /// Returns true for a virtual generated column, whose stored value is always NULL.
    pub fn is_virtual(&self) -> bool {
        self.generated.as_ref().is_some_and(|expression| expression.is_virtual)
    }

    /// Returns the default that clients see. This is the generation expression for a generated
    /// column, and `None` for an identity column.
    pub fn visible_default(&self) -> Option<&StoredDefinition> {
        match &self.generated {
            Some(expression) => Some(&expression.text),
            None => self.default.as_ref().filter(|_| self.identity.is_none()),
        }
    }
}

/// When an identity column takes its value from its sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// Always, unless the statement specifies OVERRIDING SYSTEM VALUE.
    Always,
    /// Only if the statement gives no value.
    ByDefault,
}

impl From<&IdentityDef> for Identity {
    fn from(definition: &IdentityDef) -> Identity {
        if definition.always { Identity::Always } else { Identity::ByDefault }
    }
}

/// Column settings from ALTER COLUMN … SET STATISTICS, STORAGE, COMPRESSION and
/// (…). `None` means not set.
#[derive(Clone, Debug, Default, PartialEq)]
#[allow(missing_docs)]
pub struct ColumnStorage {
    pub statistics: Option<i32>,
    /// `attstorage`
    pub storage: Option<u8>,
    /// `attcompression`
    pub compression: Option<u8>,
    /// Attribute options, such as `n_distinct=5`.
    pub options: Vec<String>,
}

impl Default for ColumnDesc {
    fn default() -> ColumnDesc {
        ColumnDesc {
            name: String::new(),
            ty: Type::new(TypeKind::Int4),
            not_null: false,
            not_null_constraint: None,
            default: None,
            attnum: 0,
            hidden: false,
            missing: None,
            generated: None,
            identity: None,
            storage: ColumnStorage::default(),
            inherited: Inherited::default(),
        }
    }
}

/// The kind of object that a descriptor describes. Not all kinds are relations in PostgreSQL's
/// sense: see `is_relation`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum DescriptorKind {
    #[default]
    Table,
    Sequence,
    /// A user-defined type.
    Type,
    View,
    /// A view whose rows are stored like a table's.
    MaterializedView,
    /// A function, procedure or aggregate.
    Routine,
    TextSearch(SearchKind),
    /// A schema. The descriptor's `schema` field holds the OID of its database.
    Schema,
    /// A database. It has no containing object.
    Database,
    /// An extension. If it is in `pg_catalog`, the descriptor's `schema` field holds the OID of its
    /// database.
    Extension,
    /// A control file or script of an extension. It has no containing object.
    ExtensionFile,
    Collation,
    Operator,
    /// A cast. The descriptor's `schema` field holds the OID of its database.
    Cast,
    /// A publication. The descriptor's `schema` field holds the OID of its database.
    Publication,
    /// The settings of the descriptor's owner in the database that its `schema` field holds.
    RoleSettings,
    /// A tablespace. It has no containing object.
    Tablespace,
}

impl DescriptorKind {
    /// Returns the name of the kind as used in messages.
    pub fn noun(self) -> &'static str {
        match self {
            DescriptorKind::Table => "table",
            DescriptorKind::Sequence => "sequence",
            DescriptorKind::Type => "type",
            DescriptorKind::View => "view",
            DescriptorKind::MaterializedView => "materialized view",
            DescriptorKind::Routine => "routine",
            DescriptorKind::TextSearch(kind) => kind.noun(),
            DescriptorKind::Schema => "schema",
            DescriptorKind::Database => "database",
            DescriptorKind::Extension => "extension",
            DescriptorKind::ExtensionFile => "extension file",
            DescriptorKind::Collation => "collation",
            DescriptorKind::Operator => "operator",
            DescriptorKind::Cast => "cast",
            DescriptorKind::Publication => "publication",
            DescriptorKind::RoleSettings => "settings of role",
            DescriptorKind::Tablespace => "tablespace",
        }
    }

    /// Returns whether objects of this kind belong to the cluster, and not to a database.
    pub fn is_shared(self) -> bool {
        matches!(self, DescriptorKind::Database | DescriptorKind::Tablespace | DescriptorKind::ExtensionFile)
    }

    /// Returns whether objects of this kind are relations, which have their own row in `pg_class`.
    pub fn is_relation(self) -> bool {
        use DescriptorKind::{MaterializedView, Sequence, Table, View};
        matches!(self, Table | Sequence | View | MaterializedView)
    }
}

/// The descriptor of a relation (a table, view, materialized view or sequence) at one catalog
/// version. It is immutable once shared.
#[derive(Clone, Debug, Default)]
pub struct TableDesc {
    pub header: ObjectHeader,
    /// Live columns in order.
    pub columns: Vec<ColumnDesc>,
    /// The first index is the primary index.
    pub indexes: Vec<IndexDesc>,
    /// Attribute number for the next column that is added.
    pub next_attnum: i16,
    /// Result of the last manual ANALYZE.
    pub stats: Option<std::sync::Arc<TableStats>>,
    /// Row count estimated from the table's size, used if there are no statistics.
    pub estimated_rows: EstimatedRows,
    /// See [`TableDesc::statistics`].
    pub planner_stats: PlannerStats,
    /// Storage parameters, such as `fillfactor=70`. Most only appear in the system catalogs.
    pub options: Vec<String>,
    /// UNLOGGED. It shows in the catalog and restricts foreign keys; the data stays durable.
    pub unlogged: bool,
    /// The number of the [tablespace](descriptor::tablespace) of the table and all its indexes.
    pub tablespace: u8,
    /// Whether the entries of inverted and vector indexes are in the buckets of their rows. Set for
    /// a table with a distribution column, unless it was last rewritten at cluster version 3.
    pub buckets_inverted_indexes: bool,
    /// REPLICA IDENTITY.
    pub replica_identity: ReplicaIdentity,
    /// Dropped columns. Stored rows still contain their values, so the decoder needs their types.
    pub dropped: Vec<DroppedColumn>,
    pub checks: Vec<CheckDesc>,
    pub foreign_keys: Vec<ForeignKeyDesc>,
    /// Tables whose foreign keys refer to this one.
    pub referenced_by: Vec<Oid>,
    /// The tables that this one inherits from, in order. For a partition, its partitioned table.
    pub parents: Vec<Oid>,
    /// PARTITION BY. A partitioned table stores its rows in its partitions.
    pub partition_key: Option<PartitionKey>,
    /// FOR VALUES: the partition bound, if this table is a partition.
    pub bound: Option<PartitionBound>,
    /// True for a partition whose DETACH CONCURRENTLY has started but not finished
    /// (`inhdetachpending`).
    pub detach_pending: bool,
    /// Set if the object is a sequence.
    pub sequence: Option<SequenceDesc>,
    /// Set if the object is a view or materialized view.
    pub view: Option<ViewDesc>,
    /// For a typed table (CREATE TABLE … OF), the composite type that defines its columns.
    pub of_type: Option<Oid>,
    /// ON COMMIT action of a temporary table. Not stored, because descriptors of temporary tables
    /// are never stored.
    pub on_commit: OnCommit,
    /// Triggers, sorted by name.
    pub triggers: Vec<TriggerDesc>,
    /// The firing state of foreign keys from or to this table, if it is not the default. PostgreSQL
    /// enforces foreign keys with triggers, which ALTER TABLE can disable.
    pub fk_trigger_states: BTreeMap<Oid, TriggerState>,
    /// For a partitioned table: the names of the per-partition constraints of the foreign keys that
    /// reference it, keyed by the OIDs of the foreign key and the partition.
    pub partition_fk_names: BTreeMap<(Oid, Oid), String>,
    /// Rules, sorted by name.
    pub rules: Vec<RuleDesc>,
    /// ENABLE ROW LEVEL SECURITY: rows that no policy permits are hidden.
    pub row_security: bool,
    /// FORCE ROW LEVEL SECURITY: the policies also apply to the owner.
    pub forces_row_security: bool,
    /// Policies, sorted by name.
    pub policies: Vec<PolicyDesc>,
    /// Statistics objects, in creation order.
    pub statistics_objects: Vec<StatisticsDesc>,
    /// See [`TableDesc::row_fields`].
    pub row_fields: row_type::RowFields,
    /// Like [`ObjectHeader::changed_at`], for the latest version that changed how rows are read. A
    /// transaction that reads the table's rows must have refreshed past this timestamp (invariant
    /// `catalog-freshness`).
    pub layout_changed_at: Timestamp,
    /// Indexes that queries must not scan, because they were built from rows newer than the
    /// snapshot. Set only in a transaction's private catalog.
    pub indexes_after_snapshot: Vec<Oid>,
}

/// REPLICA IDENTITY: how logical replication identifies the old version of a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicaIdentity {
    /// By the primary key.
    #[default]
    Default,
    /// By all columns.
    Full,
    /// The old row is not identified.
    Nothing,
    /// By the key of the index with this OID.
    Index(Oid),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DroppedColumn {
    pub attnum: i16,
    /// The type in which its values were stored.
    pub ty: Type,
}

impl TableDesc {
    /// Returns a copy of the descriptor with another name.
    pub fn renamed(&self, name: &str) -> TableDesc {
        let mut renamed = self.clone();
        name.clone_into(&mut renamed.name);
        renamed
    }

    /// Returns the position in `columns` of the column with this attribute number.
    pub fn position_of(&self, attnum: i16) -> Option<usize> {
        self.columns.iter().position(|column| column.attnum == attnum)
    }

    /// Converts a stored attribute number to the one that clients see. A hidden row id uses up a
    /// stored number, even after a primary key replaces it; clients count only live and dropped
    /// user columns. Numbers below 1, and those of objects without rows, are returned unchanged.
    pub fn client_attnum(&self, attnum: i16) -> i16 {
        if attnum < 1 || !self.has_rows() {
            return attnum;
        }
        let live = self.columns.iter().filter(|column| !column.hidden).map(|column| column.attnum);
        let dropped = self.dropped.iter().map(|column| column.attnum);
        live.chain(dropped).filter(|other| *other <= attnum).count() as i16
    }

    /// Finds a live column by its [`client_attnum`](TableDesc::client_attnum).
    pub fn column_by_client_attnum(&self, number: i16) -> Option<&ColumnDesc> {
        self.columns.iter().find(|column| !column.hidden && self.client_attnum(column.attnum) == number)
    }

    /// Renames the hidden row id if a user's column has its name.
    pub fn rename_hidden_column(&mut self) {
        let Some(hidden) = self.columns.iter().position(|column| column.hidden) else { return };
        while self.columns.iter().any(|column| !column.hidden && column.name == self.columns[hidden].name) {
            self.columns[hidden].name.push('_');
        }
    }

    /// Returns the position of a complete, plain unique index on exactly these columns. `columns`
    /// holds attribute numbers in any order, except that the period of a temporal key is last.
    pub fn find_key_index(&self, columns: &[i16], is_temporal: bool) -> Option<usize> {
        let covers_columns = |index: &IndexDesc| {
            let period = index.period_column().map(|position| &self.columns[position].attnum);
            index.is_immediate_key()
                && period == columns.last().filter(|_| is_temporal)
                && !index.is_incomplete
                && !index.name.is_empty()
                && index.is_plain()
                && index.columns.iter().all(|part| part.has_column_equality(self))
                && index.columns.len() == columns.len()
                && index.positions().all(|position| columns.contains(&self.columns[position].attnum))
        };
        self.indexes.iter().position(covers_columns)
    }

    /// Returns the table's index expressions and predicates, generation expressions and partition
    /// key expressions.
    pub fn row_expressions(&self) -> impl Iterator<Item = &RowExpression> {
        let generated = self.columns.iter().filter_map(|column| column.generated.as_ref());
        let partitions = self.partition_key.iter().flat_map(|key| &key.columns);
        let partition_exprs = partitions.filter_map(IndexColumn::expression);
        self.indexes.iter().flat_map(IndexDesc::expressions).chain(generated).chain(partition_exprs)
    }

    /// Returns whether this table enforces its side of the foreign key `key`. `is_replica` is true
    /// if `session_replication_role` is `replica`.
    pub fn enforces_foreign_key(&self, key: Oid, is_replica: bool) -> bool {
        self.fk_trigger_states.get(&key).copied().unwrap_or(TriggerState::Enabled).fires(is_replica)
    }

    /// Returns the position and definition of each index that backs a deferrable unique constraint
    /// or an exclusion constraint.
    pub fn deferred_keys(&self) -> impl Iterator<Item = (usize, DeferredKey)> {
        self.indexes.iter().enumerate().filter_map(|(position, index)| Some((position, index.deferred_key?)))
    }

    pub fn has_constraint(&self, name: &str) -> bool {
        self.find_constraint(name).is_some()
    }

    /// Returns the id by which [`Part::Constraint`] refers to the constraint with this name.
    pub fn find_constraint(&self, name: &str) -> Option<Oid> {
        self.constraints().find(|(_, other)| *other == name).map(|(id, _)| id)
    }

    /// Assigns a new OID to an index, and with it a new key prefix. Comments and the replica
    /// identity follow the index.
    pub fn renumber_index(&mut self, position: usize, id: Oid) {
        let old = std::mem::replace(&mut self.indexes[position].id, id);
        if self.replica_identity == ReplicaIdentity::Index(old) {
            self.replica_identity = ReplicaIdentity::Index(id);
        }
        for (old, new) in [(Part::Index(old), Part::Index(id)), (Part::Constraint(old), Part::Constraint(id))]
        {
            if let Some(comment) = self.comments.remove(&old) {
                self.comments.insert(new, comment);
            }
        }
    }

    /// Returns the unique index that lets a materialized view be refreshed concurrently.
    pub fn refresh_key(&self) -> Option<&IndexDesc> {
        self.indexes.iter().skip(1).find(|index| index.unique && index.is_plain() && !index.is_incomplete)
    }
}

/// Parameters of a sequence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SequenceDesc {
    /// START.
    pub start: i64,
    /// INCREMENT.
    pub increment: i64,
    /// MINVALUE.
    pub min: i64,
    /// MAXVALUE.
    pub max: i64,
    /// CYCLE.
    pub cycle: bool,
    /// AS: `smallint`, `integer` or `bigint`.
    pub ty: TypeKind,
    /// CACHE. It appears in the system catalogs but has no effect: a node always reserves values in
    /// blocks.
    pub cache: i64,
    /// OWNED BY: the table OID and attribute number of the column with which the sequence is
    /// dropped.
    pub owned_by: Option<(Oid, i16)>,
    /// The id under which the sequence's counter is stored. DDL that restarts the sequence assigns
    /// a new id, so that a rollback restores the old counter.
    pub state_id: Oid,
    /// The first byte of the counter's key: [`rowenc::DATA`], or that of a bucket. It changes only
    /// together with `state_id`.
    pub key_byte: u8,
}

/// The binder's interface to one version of the catalog.
pub trait CatalogReader: Send + Sync {
    /// Returns the underlying catalog, including its roles, if there is one.
    fn full_catalog(&self) -> Option<&Catalog> {
        None
    }
    /// Returns whether unqualified names are looked up in a schema.
    fn is_in_path(&self, schema: Oid) -> bool {
        let _ = schema;
        true
    }
    /// Finds a relation by name: in `schema`, or along the search path.
    fn table(&self, schema: Option<&str>, name: &str) -> Option<std::sync::Arc<TableDesc>>;
    /// Resolves a relation name to a composite type. Returns `None` if a relation earlier in the
    /// search path hides the type.
    fn composite_type(&self, schema: Option<&str>, name: &str) -> Option<std::sync::Arc<TypeDesc>> {
        let _ = (schema, name);
        None
    }
    /// Finds an object of any kind by OID.
    fn object(&self, id: Oid) -> Option<&Descriptor> {
        self.full_catalog()?.get(id)
    }
    /// Finds a routine by OID.
    fn routine(&self, id: Oid) -> Option<std::sync::Arc<RoutineDesc>> {
        self.object(id).map_or_else(|| citus::routine_by_oid(id), Descriptor::as_routine).cloned()
    }
    /// Finds a relation by OID.
    fn relation(&self, id: Oid) -> Option<std::sync::Arc<TableDesc>> {
        self.object(id)?.as_table().cloned()
    }
    /// Returns the direct children or partitions of a table, in OID order.
    fn children(&self, id: Oid) -> Vec<std::sync::Arc<TableDesc>> {
        let _ = id;
        Vec::new()
    }
    /// Returns the cache of inheritance trees for this catalog version.
    fn inheritance_cache(&self) -> Option<&InheritanceCache> {
        None
    }
    /// Finds all routines with this name, in `schema` or along the search path. Omits those hidden
    /// by a routine with the same signature earlier in the path.
    fn routines(&self, schema: Option<&str>, name: &str) -> Vec<std::sync::Arc<RoutineDesc>> {
        let _ = (schema, name);
        Vec::new()
    }
    /// Finds the user-defined operators with this symbol, in the same way as `routines`.
    fn operators(&self, schema: Option<&str>, symbol: &str) -> Vec<std::sync::Arc<OperatorDesc>> {
        let _ = (schema, symbol);
        Vec::new()
    }
    /// Finds a collation, in `schema` or along the search path.
    fn collation(&self, schema: Option<&str>, name: &str) -> Option<Oid> {
        let _ = schema;
        cairn_sql_types::collation::by_name(name).map(|found| found.oid)
    }
    /// Finds a system view, in `schema` or along the search path. As in PostgreSQL, `pg_catalog` is
    /// searched first unless the path lists it.
    fn system_view(&self, schema: Option<&str>, name: &str) -> Option<&'static system::SystemView>;
    /// Returns the OID of a schema, so that the caller can check the USAGE privilege on it.
    fn schema_oid(&self, schema: &str) -> Option<Oid> {
        let _ = schema;
        None
    }
    /// Returns the name of a schema, which must exist.
    fn schema_name(&self, schema: Oid) -> String {
        let _ = schema;
        "public".into()
    }
    /// Returns the catalog version, which is part of the plan cache key.
    fn version(&self) -> u64;
}
