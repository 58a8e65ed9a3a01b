//! Statements.

use cairn_txn_types::LockStrength;

use super::{
    Alias, AlterDatabase, AlterExtension, AlterLargeObject, AlterOperator, AlterPolicy, AlterRoutine,
    AlterSchema, AlterType, Comment, CommonTable, CreateAggregate, CreateCast, CreateDatabase, CreateDomain,
    CreateExtension, CreateOperator, CreatePolicy, CreateRoutine, CreateRule, CreateSchema, CreateTrigger,
    CreateType, DefaultRights, DoBlock, DropAbsent, DropCast, DropDatabase, DropExtension, DropOperator,
    DropPolicy, DropRoutine, DropRule, DropTrigger, EventTriggerStatement, Expr, ForValues, FunctionCall,
    GrantRights, Ident, ObjectName, OrderItem, Owned, PartitionBy, Query, RenameMember, RoleName,
    RoleStatement, RowSecurity, SelectItem, SwitchTriggers, TableRef, TypeName,
};

/// A statement.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum Statement {
    Query(Box<Query>),
    Insert(Box<Insert>),
    Update(Box<Update>),
    Delete(Box<Delete>),
    Merge(Box<Merge>),
    CreateTable(Box<CreateTable>),
    /// DROP TABLE.
    DropTable(Drop),
    CreateView(Box<CreateView>),
    /// DROP VIEW.
    DropView(Drop),
    /// DROP MATERIALIZED VIEW.
    DropMaterializedView(Drop),
    RefreshView(RefreshView),
    CreateIndex(Box<CreateIndex>),
    /// DROP INDEX.
    DropIndex(Drop),
    CreateSequence(Box<CreateSequence>),
    AlterSequence(Box<AlterSequence>),
    /// DROP SEQUENCE.
    DropSequence(Drop),
    CreateType(Box<CreateType>),
    AlterType(Box<AlterType>),
    /// DROP TYPE.
    DropType(Drop),
    CreateDomain(Box<CreateDomain>),
    /// DROP DOMAIN.
    DropDomain(Drop),
    CreateRoutine(Box<CreateRoutine>),
    AlterRoutine(Box<AlterRoutine>),
    DropRoutine(DropRoutine),
    CreateAggregate(Box<CreateAggregate>),
    CreateOperator(Box<CreateOperator>),
    AlterOperator(Box<AlterOperator>),
    DropOperator(Box<DropOperator>),
    CreateCast(Box<CreateCast>),
    DropCast(Box<DropCast>),
    CreateTrigger(Box<CreateTrigger>),
    DropTrigger(DropTrigger),
    CreateRule(Box<CreateRule>),
    DropRule(DropRule),
    RenameMember(RenameMember),
    DropAbsent(DropAbsent),
    CreatePolicy(Box<CreatePolicy>),
    AlterPolicy(Box<AlterPolicy>),
    DropPolicy(DropPolicy),
    /// DO.
    Do(Box<DoBlock>),
    /// CALL.
    Call(Box<FunctionCall>),
    CreateExtension(CreateExtension),
    AlterExtension(AlterExtension),
    DropExtension(DropExtension),
    CreateSchema(CreateSchema),
    AlterSchema(AlterSchema),
    /// DROP SCHEMA.
    DropSchema(Drop),
    CreateDatabase(Box<CreateDatabase>),
    AlterDatabase(Box<AlterDatabase>),
    /// CREATE, ALTER and DROP EVENT TRIGGER.
    EventTrigger(Box<EventTriggerStatement>),
    /// ALTER LARGE OBJECT.
    AlterLargeObject(AlterLargeObject),
    DropDatabase(DropDatabase),
    GrantRights(Box<GrantRights>),
    DefaultRights(Box<DefaultRights>),
    Comment(Box<Comment>),
    Owned(Owned),
    Truncate(Truncate),
    Reindex(Reindex),
    AlterTable(Box<AlterTable>),
    SplitAt(SplitAt),
    RelocateLease(RelocateLease),
    Begin(TransactionModes),
    Commit {
        chain: bool,
    },
    Rollback {
        chain: bool,
    },
    Savepoint(Ident),
    Release(Ident),
    RollbackTo(Ident),
    /// SET TRANSACTION.
    SetTransaction(TransactionModes),
    /// SET TRANSACTION SNAPSHOT.
    SetSnapshot(String),
    /// SET SESSION CHARACTERISTICS AS TRANSACTION.
    SetSessionCharacteristics(TransactionModes),
    SetConstraints(SetConstraints),
    Set(Set),
    /// SHOW; `None`: ALL.
    Show(Option<String>),
    ShowRanges(KeysOf),
    /// RESET; `None`: ALL.
    Reset(Option<String>),
    Explain(Box<Explain>),
    Analyze(Analyze),
    Vacuum(Vacuum),
    Copy(Box<Copy>),
    Prepare(Box<Prepare>),
    Execute(Execute),
    CreateTableAsExecute(Box<CreateTable>, Execute),
    /// DEALLOCATE; `None`: ALL.
    Deallocate(Option<Ident>),
    Declare(Box<Declare>),
    Fetch(Fetch),
    /// CLOSE; `None`: ALL.
    Close(Option<Ident>),
    Discard(DiscardTarget),
    /// CHECKPOINT.
    Checkpoint,
    /// LISTEN.
    Listen(Ident),
    /// UNLISTEN; `None`: all channels.
    Unlisten(Option<Ident>),
    /// NOTIFY with its payload.
    Notify(Ident, String),
    LockTable(LockTable),
    Role(Box<RoleStatement>),
}

/// INSERT.
#[derive(Clone, Debug, PartialEq)]
pub struct Insert {
    /// WITH.
    pub with: Vec<CommonTable>,
    /// Table.
    pub table: ObjectName,
    /// Alias.
    pub alias: Option<Ident>,
    /// Column list; empty: all.
    pub columns: Vec<Ident>,
    /// For each of them the part that is set; `None`: all of it.
    pub parts: Vec<Option<Expr>>,
    /// OVERRIDING.
    pub overriding: Option<Overriding>,
    /// Source; `None`: DEFAULT VALUES.
    pub source: Option<Box<Query>>,
    /// ON CONFLICT.
    pub on_conflict: Option<OnConflict>,
    /// RETURNING.
    pub returning: Vec<SelectItem>,
}

/// Whose values identity columns get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overriding {
    /// SYSTEM VALUE: those of the statement, also where they are GENERATED ALWAYS.
    System,
    /// USER VALUE: their own in any case.
    User,
}

/// MERGE.
#[derive(Clone, Debug, PartialEq)]
pub struct Merge {
    /// WITH.
    pub with: Vec<CommonTable>,
    /// Table that is changed.
    pub table: ObjectName,
    /// Alias.
    pub alias: Option<Alias>,
    /// USING.
    pub source: TableRef,
    /// ON.
    pub condition: Expr,
    /// WHEN, in order.
    pub clauses: Vec<MergeClause>,
}

/// A WHEN of MERGE.
#[derive(Clone, Debug, PartialEq)]
pub struct MergeClause {
    /// MATCHED rather than NOT MATCHED.
    pub matched: bool,
    /// AND.
    pub condition: Option<Expr>,
    /// THEN.
    pub action: MergeAction,
    /// Byte position.
    pub position: usize,
}

/// What MERGE does to a row.
#[derive(Clone, Debug, PartialEq)]
pub enum MergeAction {
    /// DO NOTHING
    Nothing,
    /// UPDATE SET
    Update(Vec<Assignment>),
    /// DELETE
    Delete,
    /// INSERT
    Insert {
        /// Column list; empty: all.
        columns: Vec<Ident>,
        /// OVERRIDING.
        overriding: Option<Overriding>,
        /// VALUES; `None`: DEFAULT VALUES.
        values: Option<Vec<Expr>>,
    },
}

/// ON CONFLICT.
#[derive(Clone, Debug, PartialEq)]
pub struct OnConflict {
    /// Where conflicts are looked for.
    pub target: ConflictTarget,
    /// DO UPDATE SET; `None`: DO NOTHING.
    pub update: Option<Vec<Assignment>>,
    /// WHERE of DO UPDATE.
    pub filter: Option<Expr>,
    /// Byte position.
    pub position: usize,
}

/// Target of ON CONFLICT.
#[derive(Clone, Debug, PartialEq)]
pub enum ConflictTarget {
    /// None given.
    Any,
    /// What the unique indexes are over, and WHERE, of which partial ones cover all.
    Key(Vec<IndexItem>, Option<Expr>),
    /// ON CONSTRAINT.
    Constraint(Ident),
}

/// `column = value` of SET.
#[derive(Clone, Debug, PartialEq)]
pub struct Assignment {
    /// Columns; several: `(a, b) = …`.
    pub columns: Vec<Ident>,
    /// The part of the column that is set: `a[1]['b'] = …`, `a.b = …`; `None`: all of it.
    pub part: Option<Expr>,
    /// Value.
    pub value: Expr,
}

/// UPDATE.
#[derive(Clone, Debug, PartialEq)]
pub struct Update {
    /// WITH.
    pub with: Vec<CommonTable>,
    /// Table.
    pub table: ObjectName,
    /// Alias.
    pub alias: Option<Alias>,
    /// SET.
    pub assignments: Vec<Assignment>,
    /// FROM.
    pub from: Vec<TableRef>,
    /// WHERE.
    pub filter: Option<Expr>,
    /// WHERE CURRENT OF, instead of a condition.
    pub current_of: Option<Ident>,
    /// RETURNING.
    pub returning: Vec<SelectItem>,
}

/// DELETE.
#[derive(Clone, Debug, PartialEq)]
pub struct Delete {
    /// WITH.
    pub with: Vec<CommonTable>,
    /// Table.
    pub table: ObjectName,
    /// Alias.
    pub alias: Option<Alias>,
    /// USING.
    pub using: Vec<TableRef>,
    /// WHERE.
    pub filter: Option<Expr>,
    /// WHERE CURRENT OF, instead of a condition.
    pub current_of: Option<Ident>,
    /// RETURNING.
    pub returning: Vec<SelectItem>,
}

/// CREATE TABLE.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateTable {
    /// Name.
    pub name: ObjectName,
    /// UNLOGGED.
    pub unlogged: bool,
    /// TEMPORARY.
    pub temporary: bool,
    /// ON COMMIT.
    pub on_commit: OnCommit,
    /// IF NOT EXISTS.
    pub if_not_exists: bool,
    /// Columns.
    pub columns: Vec<ColumnDef>,
    /// LIKE.
    pub likes: Vec<Like>,
    /// OF: columns are those of a composite type; `columns` says more of some.
    pub of: Option<TypeName>,
    /// INHERITS.
    pub inherits: Vec<ObjectName>,
    /// PARTITION OF: `columns` says more of some of the parent's.
    pub partition_of: Option<(ObjectName, ForValues)>,
    /// PARTITION BY.
    pub partitioned: Option<PartitionBy>,
    /// It is a materialized view.
    pub materialized: bool,
    /// Column names before AS.
    pub names: Vec<Ident>,
    /// Table constraints.
    pub constraints: Vec<Constraint>,
    /// AS query.
    pub query: Option<Box<Query>>,
    /// WITH NO DATA.
    pub no_data: bool,
    /// WITH.
    pub options: StorageOptions,
}

impl CreateTable {
    /// A table of which nothing but the name is said.
    pub fn named(name: ObjectName) -> CreateTable {
        CreateTable {
            name,
            unlogged: false,
            temporary: false,
            on_commit: OnCommit::PreserveRows,
            if_not_exists: false,
            columns: Vec::new(),
            likes: Vec::new(),
            of: None,
            inherits: Vec::new(),
            partition_of: None,
            partitioned: None,
            materialized: false,
            names: Vec::new(),
            constraints: Vec::new(),
            query: None,
            no_data: false,
            options: Vec::new(),
        }
    }
}

/// `LIKE table …`: columns as another table has them.
#[derive(Clone, Debug, PartialEq)]
pub struct Like {
    /// The other table.
    pub table: ObjectName,
    /// How many columns stand before it.
    pub at: usize,
    /// INCLUDING DEFAULTS.
    pub defaults: bool,
    /// INCLUDING CONSTRAINTS.
    pub constraints: bool,
    /// INCLUDING GENERATED.
    pub generated: bool,
    /// INCLUDING IDENTITY.
    pub identity: bool,
    /// INCLUDING INDEXES.
    pub indexes: bool,
    /// INCLUDING COMMENTS.
    pub comments: bool,
    /// INCLUDING STORAGE.
    pub storage: bool,
    /// INCLUDING COMPRESSION.
    pub compression: bool,
}

/// REFRESH MATERIALIZED VIEW.
#[derive(Clone, Debug, PartialEq)]
pub struct RefreshView {
    /// Name.
    pub name: ObjectName,
    /// CONCURRENTLY.
    pub concurrently: bool,
    /// WITH NO DATA.
    pub no_data: bool,
}

/// What becomes of a temporary table's rows when a transaction commits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnCommit {
    /// They stay.
    #[default]
    PreserveRows,
    /// They go.
    DeleteRows,
    /// The table goes.
    Drop,
}

/// CREATE VIEW.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateView {
    /// Name.
    pub name: ObjectName,
    /// OR REPLACE.
    pub or_replace: bool,
    /// TEMPORARY.
    pub temporary: bool,
    /// Column names; of the others the query decides.
    pub names: Vec<Ident>,
    /// WITH (…).
    pub options: StorageOptions,
    /// AS.
    pub query: Box<Query>,
}

/// A column's definition.
#[derive(Clone, Debug, PartialEq)]
pub struct ColumnDef {
    /// Name.
    pub name: Ident,
    /// Type.
    pub ty: TypeName,
    /// COLLATE, where it is not the type's own.
    pub collation: Option<Ident>,
    /// NOT NULL.
    pub not_null: bool,
    /// DEFAULT.
    pub default: Option<Expr>,
    /// GENERATED … AS IDENTITY.
    pub identity: Option<IdentityDef>,
    /// GENERATED ALWAYS AS (…) STORED.
    pub generated: Option<Expr>,
    /// PRIMARY KEY, UNIQUE and CHECK of the column.
    pub constraints: Vec<Constraint>,
}

/// GENERATED … AS IDENTITY.
#[derive(Clone, Debug, PartialEq)]
pub struct IdentityDef {
    /// ALWAYS rather than BY DEFAULT.
    pub always: bool,
    /// Of its sequence.
    pub options: SequenceOptions,
}

/// A constraint of a table or column.
#[derive(Clone, Debug, PartialEq)]
pub enum Constraint {
    /// PRIMARY KEY or UNIQUE.
    Key(KeyConstraint),
    /// CHECK.
    Check(CheckConstraint),
    /// FOREIGN KEY.
    ForeignKey(ForeignKey),
    /// EXCLUDE.
    Exclusion(Box<ExclusionConstraint>),
}

/// CHECK.
#[derive(Clone, Debug, PartialEq)]
pub struct CheckConstraint {
    /// Name, where given.
    pub name: Option<Ident>,
    /// What rows must not make false.
    pub condition: Expr,
    /// NO INHERIT.
    pub no_inherit: bool,
    /// NOT VALID: rows that are there are not looked at.
    pub not_valid: bool,
    /// Byte position.
    pub position: usize,
}

/// FOREIGN KEY.
#[derive(Clone, Debug, PartialEq)]
pub struct ForeignKey {
    /// Name, where given.
    pub name: Option<Ident>,
    /// Columns.
    pub columns: Vec<Ident>,
    /// The table that they refer to.
    pub table: ObjectName,
    /// Its columns; empty: its primary key.
    pub referenced: Vec<Ident>,
    /// MATCH FULL rather than SIMPLE.
    pub full: bool,
    /// ON UPDATE.
    pub on_update: ReferentialAction,
    /// ON DELETE.
    pub on_delete: ReferentialAction,
    /// Columns of ON DELETE SET NULL or SET DEFAULT; empty: all.
    pub set_columns: Vec<Ident>,
    /// DEFERRABLE.
    pub deferrable: bool,
    /// INITIALLY DEFERRED.
    pub deferred: bool,
    /// NOT VALID.
    pub not_valid: bool,
    /// Byte position.
    pub position: usize,
}

/// What becomes of rows that refer to one that goes or gets another key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ReferentialAction {
    #[default]
    NoAction,
    Restrict,
    Cascade,
    SetNull,
    SetDefault,
}

impl ReferentialAction {
    /// As it is written.
    pub fn as_sql(self) -> &'static str {
        match self {
            ReferentialAction::NoAction => "NO ACTION",
            ReferentialAction::Restrict => "RESTRICT",
            ReferentialAction::Cascade => "CASCADE",
            ReferentialAction::SetNull => "SET NULL",
            ReferentialAction::SetDefault => "SET DEFAULT",
        }
    }
}

/// PRIMARY KEY or UNIQUE.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyConstraint {
    /// Name, where given.
    pub name: Option<Ident>,
    /// PRIMARY KEY rather than UNIQUE.
    pub primary_key: bool,
    /// Columns.
    pub columns: Vec<Ident>,
    /// INCLUDE.
    pub included: Vec<Ident>,
    /// NULLS NOT DISTINCT.
    pub nulls_not_distinct: bool,
    /// WITH.
    pub options: StorageOptions,
    /// USING INDEX.
    pub using_index: Option<Ident>,
    /// DEFERRABLE.
    pub deferrable: bool,
    /// INITIALLY DEFERRED.
    pub deferred: bool,
    /// Byte position.
    pub position: usize,
}

/// EXCLUDE.
#[derive(Clone, Debug, PartialEq)]
pub struct ExclusionConstraint {
    /// Its index, whose name is the constraint's.
    pub index: CreateIndex,
    /// WITH, by part of the key.
    pub conflicts: Vec<Conflict>,
    /// DEFERRABLE.
    pub deferrable: bool,
    /// INITIALLY DEFERRED.
    pub deferred: bool,
}

/// DROP of objects of one kind.
#[derive(Clone, Debug, PartialEq)]
pub struct Drop {
    /// Names.
    pub names: Vec<ObjectName>,
    /// IF EXISTS.
    pub if_exists: bool,
    /// CASCADE.
    pub cascade: bool,
    /// CONCURRENTLY (of indexes).
    pub concurrently: bool,
}

/// CREATE INDEX.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateIndex {
    /// Name, where given.
    pub name: Option<Ident>,
    /// Table.
    pub table: ObjectName,
    /// UNIQUE.
    pub unique: bool,
    /// IF NOT EXISTS.
    pub if_not_exists: bool,
    /// CONCURRENTLY.
    pub concurrently: bool,
    /// USING.
    pub method: Option<Ident>,
    /// Its key.
    pub columns: Vec<IndexItem>,
    /// INCLUDE.
    pub included: Vec<IndexItem>,
    /// NULLS NOT DISTINCT.
    pub nulls_not_distinct: bool,
    /// WITH.
    pub options: StorageOptions,
    /// WHERE.
    pub filter: Option<Expr>,
    /// It is made like another index, whose expressions it has as the catalog keeps them.
    pub is_copy: bool,
}

/// Storage parameters: names and values.
pub type StorageOptions = Vec<(String, String)>;

/// A part of an index's key.
#[derive(Clone, Debug, PartialEq)]
pub struct IndexItem {
    /// Column or expression, and order.
    pub order: OrderItem,
    /// COLLATE.
    pub collation: Option<ObjectName>,
    /// Operator class, where given.
    pub class: Option<Ident>,
}

/// CREATE SEQUENCE.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateSequence {
    /// Name.
    pub name: ObjectName,
    /// UNLOGGED.
    pub unlogged: bool,
    /// TEMPORARY.
    pub temporary: bool,
    /// IF NOT EXISTS.
    pub if_not_exists: bool,
    /// Options.
    pub options: SequenceOptions,
}

/// ALTER SEQUENCE.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterSequence {
    /// Name.
    pub name: ObjectName,
    /// IF EXISTS.
    pub if_exists: bool,
    /// What changes.
    pub change: SequenceChange,
}

/// What ALTER SEQUENCE changes.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum SequenceChange {
    Options(Box<SequenceOptions>),
    SetUnlogged(bool),
    RenameTo(Ident),
    OwnerTo(RoleName),
    SetSchema(Ident),
}

/// Options of a sequence; `None`: not said.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SequenceOptions {
    /// START WITH.
    pub start: Option<i64>,
    /// INCREMENT BY.
    pub increment: Option<i64>,
    /// MINVALUE; `Some(None)`: NO MINVALUE.
    pub min: Option<Option<i64>>,
    /// MAXVALUE, likewise.
    pub max: Option<Option<i64>>,
    /// CACHE.
    pub cache: Option<i64>,
    /// CYCLE, or NO CYCLE.
    pub cycle: Option<bool>,
    /// AS type.
    pub ty: Option<TypeName>,
    /// OWNED BY table.column; `Some(None)`: NONE.
    pub owned_by: Option<Option<(ObjectName, Ident)>>,
    /// RESTART; `Some(None)`: at START's value.
    pub restart: Option<Option<i64>>,
    /// SEQUENCE NAME, of an identity column's.
    pub name: Option<ObjectName>,
}

/// TRUNCATE.
#[derive(Clone, Debug, PartialEq)]
pub struct Truncate {
    /// Tables.
    pub tables: Vec<ObjectName>,
    /// RESTART IDENTITY.
    pub restart_identity: bool,
    /// CASCADE.
    pub cascade: bool,
}

/// REINDEX.
#[derive(Clone, Debug, PartialEq)]
pub struct Reindex {
    /// What has the indexes.
    pub what: ReindexTarget,
    /// Its name.
    pub name: ObjectName,
    /// CONCURRENTLY.
    pub concurrently: bool,
}

/// What REINDEX is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ReindexTarget {
    Index,
    Table,
    Schema,
    Database,
    System,
}

/// ALTER TABLE, ALTER VIEW and ALTER INDEX.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterTable {
    /// Table.
    pub name: ObjectName,
    /// IF EXISTS.
    pub if_exists: bool,
    /// What it was said to be.
    pub word: AlterWord,
    /// Actions.
    pub actions: Vec<AlterAction>,
}

/// What stands behind ALTER.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum AlterWord {
    Table,
    Index,
    View,
    MaterializedView,
    /// It was CLUSTER.
    Cluster,
}

/// Whose keys are meant: a table's rows, or an index.
#[derive(Clone, Debug, PartialEq)]
pub struct KeysOf {
    /// Its name.
    pub name: ObjectName,
    /// It was written INDEX.
    pub index: bool,
}

/// ALTER TABLE and ALTER INDEX … SPLIT AT and MERGE AT.
#[derive(Clone, Debug, PartialEq)]
pub struct SplitAt {
    /// What is split.
    pub of: KeysOf,
    /// The first columns of keys, each the first of a range.
    pub rows: Vec<Vec<Expr>>,
    /// Ranges that begin there are to become a part of the ones before.
    pub merges: bool,
    /// Each range that begins there is to have a lease of its own.
    pub apart: bool,
}

/// ALTER RANGE … RELOCATE LEASE TO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RelocateLease {
    /// One of the ranges that the lease stands for.
    pub range: i64,
    /// Who is to have it.
    pub node: i64,
}

/// An action of ALTER TABLE.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum AlterAction {
    AddConstraint(Constraint),
    ValidateConstraint(Ident),
    /// When a foreign key is looked at.
    AlterConstraint {
        name: Ident,
        deferrable: bool,
        deferred: bool,
    },
    DropConstraint {
        name: Ident,
        if_exists: bool,
        cascade: bool,
    },
    AddColumn {
        column: Box<ColumnDef>,
        if_not_exists: bool,
    },
    DropColumn {
        name: Ident,
        if_exists: bool,
        cascade: bool,
    },
    RenameTable(Ident),
    RenameColumn {
        from: Ident,
        to: Ident,
    },
    RenameConstraint {
        from: Ident,
        to: Ident,
    },
    SetDefault {
        column: Ident,
        default: Option<Expr>,
    },
    SetNotNull {
        column: Ident,
        not_null: bool,
    },
    /// ALTER COLUMN … TYPE.
    SetType {
        column: Ident,
        ty: TypeName,
        collation: Option<Ident>,
        using: Option<Expr>,
    },
    AddIdentity {
        column: Ident,
        identity: IdentityDef,
    },
    /// SET GENERATED, where it is said, and changes of the sequence.
    SetIdentity {
        column: Ident,
        always: Option<bool>,
        options: SequenceOptions,
    },
    DropIdentity {
        column: Ident,
        if_exists: bool,
    },
    DropExpression {
        column: Ident,
        if_exists: bool,
    },
    SetColumnStorage {
        column: Ident,
        storage: ColumnStorage,
    },
    SetOptions(StorageOptions),
    ResetOptions(Vec<String>),
    /// CLUSTER ON an index, or SET WITHOUT CLUSTER.
    ClusterOn(Option<Ident>),
    /// CLUSTER, by an index or by the one that was named before.
    Cluster(Option<Ident>),
    /// SET UNLOGGED (true) or SET LOGGED (false).
    SetUnlogged(bool),
    SwitchTriggers(SwitchTriggers),
    RowSecurity(RowSecurity),
    ReplicaIdentity(ReplicaIdentity),
    OwnerTo(RoleName),
    SetSchema(Ident),
    Inherit(ObjectName),
    NoInherit(ObjectName),
    AttachPartition {
        name: ObjectName,
        values: ForValues,
    },
    DetachPartition {
        name: ObjectName,
        concurrently: bool,
        finalize: bool,
    },
    /// ALTER INDEX … ATTACH PARTITION.
    AttachIndex(ObjectName),
}

/// How a column is stored and analyzed in PostgreSQL, which is only shown.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum ColumnStorage {
    Statistics(i64),
    Storage(String),
    Compression(String),
    Set(StorageOptions),
    Reset(Vec<String>),
}

/// REPLICA IDENTITY.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum ReplicaIdentity {
    Default,
    Full,
    Nothing,
    Index(Ident),
}

/// SET CONSTRAINTS.
#[derive(Clone, Debug, PartialEq)]
pub struct SetConstraints {
    /// Names; empty: ALL.
    pub names: Vec<ObjectName>,
    /// DEFERRED rather than IMMEDIATE.
    pub deferred: bool,
}

/// Modes of BEGIN and SET TRANSACTION.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TransactionModes {
    /// ISOLATION LEVEL.
    pub isolation: Option<Isolation>,
    /// READ ONLY or READ WRITE.
    pub read_only: Option<bool>,
    /// DEFERRABLE.
    pub deferrable: Option<bool>,
    /// AS OF SYSTEM TIME.
    pub as_of: Option<Expr>,
    /// Spelled START TRANSACTION, which its command tag repeats.
    pub start: bool,
}

/// Isolation levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Isolation {
    ReadUncommitted,
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

/// SET of a setting.
#[derive(Clone, Debug, PartialEq)]
pub struct Set {
    /// Setting, in lower case.
    pub name: String,
    /// Values as text; `None`: DEFAULT.
    pub value: Option<Vec<String>>,
    /// SET LOCAL.
    pub local: bool,
}

/// EXPLAIN.
#[derive(Clone, Debug, PartialEq)]
pub struct Explain {
    /// Statement.
    pub statement: Statement,
    /// ANALYZE.
    pub analyze: bool,
    /// VERBOSE.
    pub verbose: bool,
    /// COSTS.
    pub costs: bool,
    /// TIMING.
    pub timing: bool,
    /// SUMMARY: how long it took.
    pub summary: bool,
    /// FORMAT, unless it is TEXT.
    pub document: Option<DocumentFormat>,
}

/// How EXPLAIN writes a plan for programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum DocumentFormat {
    Json,
    Yaml,
    Xml,
}

/// A table that VACUUM or ANALYZE names.
#[derive(Clone, Debug, PartialEq)]
pub struct TendedTable {
    /// Name.
    pub name: ObjectName,
    /// The columns to analyze; empty: all.
    pub columns: Vec<Ident>,
}

/// ANALYZE.
#[derive(Clone, Debug, PartialEq)]
pub struct Analyze {
    /// Tables; empty: all.
    pub tables: Vec<TendedTable>,
    /// VERBOSE.
    pub verbose: bool,
    /// SKIP_LOCKED.
    pub skip_locked: bool,
}

/// VACUUM.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Vacuum {
    /// Tables; empty: all.
    pub tables: Vec<TendedTable>,
    /// ANALYZE too.
    pub analyze: bool,
    /// FULL.
    pub full: bool,
    /// FREEZE.
    pub freeze: bool,
    /// VERBOSE.
    pub verbose: bool,
    /// SKIP_LOCKED.
    pub skip_locked: bool,
}

/// COPY.
#[derive(Clone, Debug, PartialEq)]
pub struct Copy {
    /// What is copied.
    pub source: CopySource,
    /// FROM STDIN rather than TO STDOUT.
    pub from: bool,
    /// WHERE.
    pub filter: Option<Expr>,
    /// Options.
    pub options: CopyOptions,
}

/// What COPY copies.
#[derive(Clone, Debug, PartialEq)]
pub enum CopySource {
    /// A table and its column list (empty: all).
    Table {
        /// Table.
        name: ObjectName,
        /// Columns.
        columns: Vec<Ident>,
    },
    /// A query (or INSERT, UPDATE, DELETE with RETURNING).
    Query(Box<Statement>),
}

/// Formats of COPY.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum CopyFormat {
    Text,
    Csv,
    Binary,
}

/// Options of COPY. `None` stands for the format's default.
#[derive(Clone, Debug, PartialEq)]
pub struct CopyOptions {
    /// FORMAT.
    pub format: CopyFormat,
    /// FREEZE: it allows what Cairn does anyway.
    pub freeze: bool,
    /// DELIMITER.
    pub delimiter: Option<String>,
    /// NULL.
    pub null: Option<String>,
    /// HEADER.
    pub header: bool,
    /// HEADER MATCH.
    pub header_match: bool,
    /// QUOTE.
    pub quote: Option<String>,
    /// ESCAPE.
    pub escape: Option<String>,
    /// FORCE_QUOTE; `Some(empty)`: all.
    pub force_quote: Option<Vec<Ident>>,
    /// FORCE_NOT_NULL.
    pub force_not_null: Vec<Ident>,
    /// FORCE_NULL.
    pub force_null: Vec<Ident>,
    /// ENCODING.
    pub encoding: Option<String>,
}

/// PREPARE.
#[derive(Clone, Debug, PartialEq)]
pub struct Prepare {
    /// Name.
    pub name: Ident,
    /// Parameter types.
    pub types: Vec<TypeName>,
    /// Statement.
    pub statement: Statement,
}

/// EXECUTE.
#[derive(Clone, Debug, PartialEq)]
pub struct Execute {
    /// Name.
    pub name: Ident,
    /// Arguments.
    pub args: Vec<Expr>,
}

/// DECLARE CURSOR.
#[derive(Clone, Debug, PartialEq)]
pub struct Declare {
    /// Name.
    pub name: Ident,
    /// WITH HOLD.
    pub hold: bool,
    /// SCROLL, or NO SCROLL.
    pub scroll: Option<bool>,
    /// BINARY.
    pub binary: bool,
    /// Query.
    pub query: Box<Query>,
}

/// FETCH or MOVE.
#[derive(Clone, Debug, PartialEq)]
pub struct Fetch {
    /// Cursor.
    pub cursor: Ident,
    /// Where to.
    pub movement: Movement,
    /// MOVE.
    pub skip: bool,
}

/// Where a cursor moves to, and what it returns on the way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Movement {
    /// So many rows forward (negative: backward); `None`: all.
    Forward(Option<i64>),
    /// All rows backward.
    BackwardAll,
    /// To a row counted from the first one, or (negative) from the last.
    Absolute(i64),
    /// To a row counted from the present one.
    Relative(i64),
}

/// DISCARD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum DiscardTarget {
    All,
    Plans,
    Sequences,
    Temp,
}

/// LOCK TABLE.
#[derive(Clone, Debug, PartialEq)]
pub struct LockTable {
    /// Tables.
    pub tables: Vec<ObjectName>,
    /// Mode.
    pub strength: LockStrength,
    /// NOWAIT.
    pub nowait: bool,
}

/// When values of two rows stand in each other's way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Conflict {
    Equal,
    Different,
    Overlapping,
    Adjacent,
}

impl Conflict {
    /// The operator that says it.
    pub fn symbol(self) -> &'static str {
        match self {
            Conflict::Equal => "=",
            Conflict::Different => "<>",
            Conflict::Overlapping => "&&",
            Conflict::Adjacent => "-|-",
        }
    }

    /// What an operator says.
    pub fn of_symbol(symbol: &str) -> Option<Conflict> {
        let all = [Conflict::Equal, Conflict::Different, Conflict::Overlapping, Conflict::Adjacent];
        all.into_iter().find(|conflict| {
            conflict.symbol() == symbol || (*conflict, symbol) == (Conflict::Different, "!=")
        })
    }
}
