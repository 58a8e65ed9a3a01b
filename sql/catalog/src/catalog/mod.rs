//! The catalog: descriptors of tables and indexes, stored as rows, versioned like data.

pub mod absent;
pub mod activity;
pub mod aggregate;
mod bindings;
pub mod cache;
pub mod cast;
pub mod codec;
mod constraint;
pub mod counter;
pub mod dependency;
pub mod describe;
pub mod event_trigger;
pub mod extension;
pub mod family;
pub mod function_ref;
mod index;
pub mod inheritance;
pub mod key_text;
pub mod namespace;
pub mod operator;
pub mod operator_class;
pub mod policy;
pub mod privilege;
pub mod routine;
pub mod row_expression;
mod row_type;
mod rule;
pub mod sequence;
pub mod session;
pub mod shared_map;
pub mod statistics;
pub mod storage_option;
pub mod store;
pub mod system;
pub mod trigger;
pub mod user_type;
pub mod view;

use std::collections::BTreeMap;

use cairn_kv::Timestamp;

use crate::ast::{IdentityDef, TriggerState};
use crate::types::{Datum, Oid, Type, TypeKind};

use dependency::Part;
use privilege::{FutureRights, Granted};

pub use crate::ast::{OnCommit, ReferentialAction};
pub use aggregate::AggregateDesc;
pub use bindings::{Bindings, NamedMember};
pub use cache::{Catalog, Families};
pub use cast::CastDesc;
pub use constraint::{CheckDesc, ForeignKeyDesc};
pub use event_trigger::EventTriggerDesc;
pub use function_ref::FunctionRef;
pub use index::{
    GIST_TERMS, IndexColumn, IndexDesc, IndexKey, IndexMethod, JSONB_PATH_OPS, LateKey, TRIGRAM_OPS,
    conflict_operator,
};
pub use inheritance::{BoundValue, Edge, Inherited, PartitionBound, PartitionKey, Strategy};
pub use namespace::DatabaseDesc;
pub use operator::OperatorDesc;
pub use policy::PolicyDesc;
pub use routine::RoutineDesc;
pub use row_expression::RowExpression;
pub use rule::RuleDesc;
pub use statistics::{ColumnStats, PlannerStats, SeemingRows, TableStats};
pub use trigger::TriggerDesc;
pub use user_type::{TypeDesc, TypeForm};
pub use view::{CheckOption, ViewColumn, ViewDesc, ViewRelation};

/// First OID of user objects, as in PostgreSQL.
pub const FIRST_USER_OID: Oid = 16384;

/// OIDs that PostgreSQL fixes.
pub mod oids {
    /// Schema `pg_catalog`.
    pub const PG_CATALOG: u32 = 11;
    /// Schema `public`.
    pub const PUBLIC: u32 = 2200;
    /// Schema `pg_temp`: each session has its own.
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
    /// Schema `public` of `template1`, which with PostgreSQL has the number of the other one.
    pub const PUBLIC_OF_TEMPLATE1: u32 = 2201;
}

/// A column of a table.
#[derive(Clone, Debug)]
pub struct ColumnDesc {
    /// Name.
    pub name: String,
    /// Type.
    pub ty: Type,
    /// Domain to which its values belong; `ty` is the type below.
    pub domain: Option<Oid>,
    /// NOT NULL (primary key columns too).
    pub not_null: bool,
    /// DEFAULT, as SQL text, bound anew when planned.
    pub default: Option<String>,
    /// Attribute number, from 1; never reused. It identifies the column in stored rows.
    pub attnum: i16,
    /// The hidden row id of a table without primary key: not shown by `*`. Its value is assigned
    /// by the executor when an INSERT leaves it NULL.
    pub hidden: bool,
    /// What rows written before the column was added hold in it (`None`: NULL).
    pub missing: Option<Datum>,
    /// GENERATED ALWAYS AS (…) STORED.
    pub generated: Option<RowExpression>,
    /// GENERATED … AS IDENTITY: its default draws from a sequence that it owns.
    pub identity: Option<Identity>,
    /// How it is to be stored and analyzed, which is only shown.
    pub storage: ColumnStorage,
    /// Whether it comes from parents.
    pub inherited: Inherited,
}

impl ColumnDesc {
    /// What clients know as its default, as it is stored: also what it is generated from, but not the sequence of an identity
    /// column.
    pub fn shown_default(&self) -> Option<&str> {
        match &self.generated {
            Some(expression) => Some(&expression.text),
            None => self.default.as_deref().filter(|_| self.identity.is_none()),
        }
    }
}

/// When an identity column takes the values of its sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// Unless OVERRIDING SYSTEM VALUE is said.
    Always,
    /// Where none is given.
    ByDefault,
}

impl From<&IdentityDef> for Identity {
    fn from(definition: &IdentityDef) -> Identity {
        if definition.always { Identity::Always } else { Identity::ByDefault }
    }
}

/// What COLLATE and ALTER COLUMN … SET STATISTICS, STORAGE, COMPRESSION and (…) have said; `None`: nothing.
#[derive(Clone, Debug, Default, PartialEq)]
#[allow(missing_docs)]
pub struct ColumnStorage {
    pub statistics: Option<i32>,
    /// `attstorage`
    pub storage: Option<u8>,
    /// `attcompression`
    pub compression: Option<u8>,
    /// `n_distinct=5`
    pub options: Vec<String>,
    pub collation: Option<String>,
}

impl Default for ColumnDesc {
    fn default() -> ColumnDesc {
        ColumnDesc {
            name: String::new(),
            ty: Type::new(TypeKind::Int4),
            domain: None,
            not_null: false,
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

/// Kind of a relation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum RelationKind {
    /// Table.
    #[default]
    Table,
    /// Sequence.
    Sequence,
    /// A type, which has no rows.
    Type,
    /// A view.
    View,
    /// A view whose rows are kept like a table's.
    MaterializedView,
    /// A function or procedure, likewise.
    Routine,
    /// A schema. What it lies in is its database.
    Schema,
    /// A database, which lies in nothing.
    Database,
    /// An extension.
    Extension,
    /// An operator.
    Operator,
    /// A cast. What it lies in is its database.
    Cast,
}

impl RelationKind {
    /// As messages call it.
    pub fn word(self) -> &'static str {
        match self {
            RelationKind::Table => "table",
            RelationKind::Sequence => "sequence",
            RelationKind::Type => "type",
            RelationKind::View => "view",
            RelationKind::MaterializedView => "materialized view",
            RelationKind::Routine => "routine",
            RelationKind::Schema => "schema",
            RelationKind::Database => "database",
            RelationKind::Extension => "extension",
            RelationKind::Operator => "operator",
            RelationKind::Cast => "cast",
        }
    }

    /// Whether `pg_class` has it, for the sake of itself.
    pub fn is_relation(self) -> bool {
        use RelationKind::{Cast, Database, Extension, Operator, Routine, Schema, Type};
        !matches!(self, Type | Routine | Schema | Database | Extension | Operator | Cast)
    }
}

/// A table at one version of the catalog. Immutable; shared.
#[derive(Clone, Debug, Default)]
pub struct TableDesc {
    /// OID; first part of the key prefix (until TRUNCATE gives new index ids).
    pub id: Oid,
    /// Schema's OID.
    pub schema: Oid,
    /// Name.
    pub name: String,
    /// Kind.
    pub kind: RelationKind,
    /// Rises with every change.
    pub version: u64,
    /// Live columns in order.
    pub columns: Vec<ColumnDesc>,
    /// Indexes; the first is the primary one.
    pub indexes: Vec<IndexDesc>,
    /// Number of the next column added.
    pub next_attnum: i16,
    /// Result of the last manual ANALYZE.
    pub stats: Option<std::sync::Arc<TableStats>>,
    /// How large it seems without.
    pub seeming_rows: SeemingRows,
    /// See [`TableDesc::statistics`].
    pub planner_stats: PlannerStats,
    /// Storage parameters, which are only shown: `fillfactor=70`.
    pub options: Vec<String>,
    /// UNLOGGED. It shows in the catalog and restricts foreign keys; the data stays durable.
    pub unlogged: bool,
    /// REPLICA IDENTITY, which is only shown.
    pub replica_identity: ReplicaIdentity,
    /// Columns dropped: stored rows still hold them, so decoding must know their types.
    pub dropped: Vec<DroppedColumn>,
    /// CHECK constraints.
    pub checks: Vec<CheckDesc>,
    /// Foreign keys.
    pub foreign_keys: Vec<ForeignKeyDesc>,
    /// Tables whose foreign keys refer to this one.
    pub referenced_by: Vec<Oid>,
    /// Tables that it inherits from, in order; the one that it is a partition of.
    pub parents: Vec<Oid>,
    /// PARTITION BY: its rows lie in partitions.
    pub partitioned: Option<PartitionKey>,
    /// FOR VALUES: which of its parent's rows it has, as a partition.
    pub bound: Option<PartitionBound>,
    /// It is a partition whose DETACH CONCURRENTLY has begun.
    pub is_leaving: bool,
    /// True for a routine whose arguments or bound body use a temporary object. It is temporary in
    /// any schema, because no other session could call it.
    pub takes_temporary: bool,
    /// Parameters, where this is a sequence.
    pub sequence: Option<SequenceDesc>,
    /// Likewise of a type.
    pub definition: Option<TypeDesc>,
    /// Likewise of a view.
    pub view: Option<ViewDesc>,
    /// Composite type whose fields a typed table has as columns.
    pub of: Option<Oid>,
    /// ON COMMIT of a temporary table. Not stored, as those are not.
    pub on_commit: OnCommit,
    /// Likewise of a database.
    pub database: Option<DatabaseDesc>,
    /// The role that owns it.
    pub owner: Oid,
    /// Likewise of a routine.
    pub routine: Option<RoutineDesc>,
    /// Likewise of an operator.
    pub operator: Option<OperatorDesc>,
    /// Likewise of a cast.
    pub cast: Option<CastDesc>,
    /// Triggers, by name.
    pub triggers: Vec<TriggerDesc>,
    /// Foreign keys from and to it that are not enforced here as others are: PostgreSQL does that by triggers, which can be
    /// switched off.
    pub switched_keys: BTreeMap<Oid, TriggerState>,
    /// Of a partitioned table: what foreign keys to it are called where they refer to a partition, by the key and that.
    pub key_names: BTreeMap<(Oid, Oid), String>,
    /// Of a database: its event triggers, by name.
    pub event_triggers: Vec<EventTriggerDesc>,
    /// Rules, by name.
    pub rules: Vec<RuleDesc>,
    /// ENABLE ROW LEVEL SECURITY: what is no policy's is hidden.
    pub row_security: bool,
    /// FORCE ROW LEVEL SECURITY: its owner is held, too.
    pub forces_row_security: bool,
    /// Policies, by name.
    pub policies: Vec<PolicyDesc>,
    /// See [`TableDesc::row_fields`].
    pub row_fields: row_type::RowFields,
    /// Who may do what with it or with a column of it, where that is not as it is by default.
    pub grants: BTreeMap<Part, Vec<Granted>>,
    /// Of a schema or database: likewise for what will be made in it.
    pub future_rights: Vec<FutureRights>,
    /// COMMENT on it and on its parts.
    pub comments: BTreeMap<Part, String>,
    /// Commit timestamp of this version as far as this node has seen it committed (zero: before
    /// the node started): a transaction that changes it must have refreshed past it. Not stored.
    pub changed_at: Timestamp,
    /// The same of the newest version whose rows are not read like those of the one before, which transactions that read
    /// them must have refreshed past (R16).
    pub laid_out_at: Timestamp,
    /// Indexes that queries must not scan, because the REPEATABLE READ transaction that wrote this
    /// version built them from rows newer than its snapshot. Not stored; cleared at commit.
    pub indexes_after_snapshot: Vec<Oid>,
}

/// What old rows are told by to those who follow changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicaIdentity {
    /// Their primary key.
    #[default]
    Default,
    /// All of them.
    Full,
    /// Nothing.
    Nothing,
    /// Their key in the index of this OID.
    Index(Oid),
}

/// A column that was dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DroppedColumn {
    /// Attribute number.
    pub attnum: i16,
    /// Type it was stored as.
    pub ty: Type,
}

impl TableDesc {
    /// Whether only its session knows of it.
    pub fn is_temporary(&self) -> bool {
        self.schema == oids::TEMPORARY || self.takes_temporary
    }

    /// A column's position by its attribute number.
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

    /// The position of the unique index over just these columns, given by attribute number in any order.
    pub fn unique_index_over(&self, columns: &[i16]) -> Option<usize> {
        let is_over = |index: &IndexDesc| {
            index.unique
                && !index.is_incomplete
                && index.is_plain()
                && index.columns.len() == columns.len()
                && index.positions().all(|position| columns.contains(&self.columns[position].attnum))
        };
        self.indexes.iter().position(is_over)
    }

    /// The expressions over its rows that it holds.
    pub fn row_expressions(&self) -> impl Iterator<Item = &RowExpression> {
        let generated = self.columns.iter().filter_map(|column| column.generated.as_ref());
        let partitions = self.partitioned.iter().flat_map(|key| &key.columns);
        let of_partitions = partitions.filter_map(IndexColumn::expression);
        self.indexes.iter().flat_map(IndexDesc::expressions).chain(generated).chain(of_partitions)
    }

    /// Whether a foreign key from or to it is enforced here, in sessions that take over what others have done or do not.
    pub fn enforces(&self, key: Oid, is_replica: bool) -> bool {
        self.switched_keys.get(&key).copied().unwrap_or(TriggerState::Enabled).runs(is_replica)
    }

    /// Its indexes with keys that are looked at late, by position.
    pub fn late_keys(&self) -> impl Iterator<Item = (usize, LateKey)> {
        self.indexes.iter().enumerate().filter_map(|(position, index)| Some((position, index.late?)))
    }

    /// Whether it has a constraint of this name.
    pub fn has_constraint(&self, name: &str) -> bool {
        self.constraint_named(name).is_some()
    }

    /// A constraint as [`Part::Constraint`] has it.
    pub fn constraint_named(&self, name: &str) -> Option<Oid> {
        let keys = self.indexes.iter().filter(|index| index.constraint).map(|index| (index.id, &index.name));
        let checks = self.checks.iter().map(|check| (check.id, &check.name));
        let foreign_keys = self.foreign_keys.iter().map(|key| (key.id, &key.name));
        let of_domain = self.domain().into_iter().flat_map(|domain| &domain.checks);
        let of_domain = (1..).zip(of_domain).map(|(place, check)| (place, &check.name));
        let mut all = keys.chain(checks).chain(foreign_keys).chain(of_domain);
        all.find(|(_, other)| *other == name).map(|(id, _)| id)
    }

    /// Gives an index another OID, under which its entries will be.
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
    /// CACHE, which is only shown: a node takes values in blocks whatever it says.
    pub cache: i64,
    /// Column (table's OID and attribute number) with which it is dropped.
    pub owned_by: Option<(Oid, i16)>,
    /// Under which its state is stored. A change that makes it start anew gives it another, so that a
    /// rollback takes the change back.
    pub state: Oid,
}

/// What the binder asks of the catalog, at one version of it.
pub trait CatalogReader: Send + Sync {
    /// All of the catalog, with its roles.
    fn whole(&self) -> Option<&Catalog> {
        None
    }
    /// Finds a relation by name: in `schema`, or along the search path.
    fn table(&self, schema: Option<&str>, name: &str) -> Option<std::sync::Arc<TableDesc>>;
    /// A relation by OID.
    fn relation(&self, id: Oid) -> Option<std::sync::Arc<TableDesc>> {
        let _ = id;
        None
    }
    /// Tables that inherit from another one, or are its partitions, by OID.
    fn children(&self, id: Oid) -> Vec<std::sync::Arc<TableDesc>> {
        let _ = id;
        Vec::new()
    }
    /// What is known of tables with those that inherit from them, at this version.
    fn families(&self) -> Option<&Families> {
        None
    }
    /// All routines of a name, likewise; those that an earlier schema of the search path hides are left out.
    fn routines(&self, schema: Option<&str>, name: &str) -> Vec<std::sync::Arc<TableDesc>> {
        let _ = (schema, name);
        Vec::new()
    }
    /// The users' operators of a symbol, likewise.
    fn operators(&self, schema: Option<&str>, symbol: &str) -> Vec<std::sync::Arc<TableDesc>> {
        let _ = (schema, symbol);
        Vec::new()
    }
    /// Finds a system view likewise (`pg_catalog` is searched first, as in PostgreSQL).
    fn system_view(&self, schema: Option<&str>, name: &str) -> Option<&'static system::SystemView>;
    /// The OID of a schema, where somebody may lack the right to use it.
    fn schema_oid(&self, schema: &str) -> Option<Oid> {
        let _ = schema;
        None
    }
    /// The name of a schema that exists.
    fn schema_name(&self, schema: Oid) -> String {
        let _ = schema;
        "public".into()
    }
    /// The catalog's version, part of the plan cache's key.
    fn version(&self) -> u64;
}
