//! The [`Statement`] enum, and the AST for DML, table and index DDL, transaction control and
//! utility statements.

use cairn_sql_types::{SqlError, SqlState, StoredDefinition};
use cairn_txn_types::LockStrength;
use serde::{Deserialize, Serialize};

use super::{
    Alias, AlterDatabase, AlterDefaultPrivileges, AlterExtension, AlterLargeObject, AlterOperator,
    AlterPolicy, AlterRoutine, AlterSchema, AlterType, Comment, CommonTableExpr, CreateAggregate, CreateCast,
    CreateDatabase, CreateDomain, CreateExtension, CreateOperator, CreatePolicy, CreateRoutine, CreateRule,
    CreateSchema, CreateTrigger, CreateType, DoBlock, DropCast, DropDatabase, DropExtension, DropOperator,
    DropPolicy, DropRoutine, DropRule, DropTrigger, DropUnsupported, EventTriggerStatement, Expr,
    FunctionCall, GrantPrivileges, Ident, ObjectName, OrderItem, PartitionBoundSpec, PartitionBy, Query,
    ReassignOrDropOwned, RenameTriggerOrRule, RoleName, RoleStatement, RowSecurity, SelectItem,
    SetTriggerState, TableRef, TypeName,
};

/// A statement.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum Statement {
    Query(Box<Query>),
    /// A statement of a SQL-standard routine body, as the encoded query tree that the catalog
    /// stores. The parser never produces it.
    Stored(StoredDefinition),
    Insert(Box<Insert>),
    Update(Box<Update>),
    Delete(Box<Delete>),
    Merge(Box<Merge>),
    CreateTable(Box<CreateTable>),
    DropTable(Drop),
    CreateView(Box<CreateView>),
    DropView(Drop),
    DropMaterializedView(Drop),
    RefreshView(RefreshView),
    CreateIndex(Box<CreateIndex>),
    DropIndex(Drop),
    CreateSequence(Box<CreateSequence>),
    AlterSequence(Box<AlterSequence>),
    DropSequence(Drop),
    CreateType(Box<CreateType>),
    AlterType(Box<AlterType>),
    DropType(Drop),
    CreateDomain(Box<CreateDomain>),
    DropDomain(Drop),
    CreateRoutine(Box<CreateRoutine>),
    AlterRoutine(Box<AlterRoutine>),
    DropRoutine(DropRoutine),
    CreateAggregate(Box<CreateAggregate>),
    Collation(Box<super::CollationCommand>),
    CreateOperator(Box<CreateOperator>),
    AlterOperator(Box<AlterOperator>),
    DropOperator(Box<DropOperator>),
    CreateCast(Box<CreateCast>),
    DropCast(Box<DropCast>),
    TextSearch(Box<super::TextSearchStatement>),
    CreateTrigger(Box<CreateTrigger>),
    DropTrigger(DropTrigger),
    CreateRule(Box<CreateRule>),
    DropRule(DropRule),
    RenameTriggerOrRule(RenameTriggerOrRule),
    DropUnsupported(DropUnsupported),
    CreatePolicy(Box<CreatePolicy>),
    AlterPolicy(Box<AlterPolicy>),
    DropPolicy(DropPolicy),
    Statistics(Box<super::StatisticsStatement>),
    Do(Box<DoBlock>),
    Call(Box<FunctionCall>),
    CreateExtension(CreateExtension),
    AlterExtension(AlterExtension),
    DropExtension(DropExtension),
    ExtensionFile(super::ExtensionFileStatement),
    CreateSchema(CreateSchema),
    AlterSchema(AlterSchema),
    DropSchema(Drop),
    CreateDatabase(Box<CreateDatabase>),
    AlterDatabase(Box<AlterDatabase>),
    /// CREATE, ALTER and DROP EVENT TRIGGER.
    EventTrigger(Box<EventTriggerStatement>),
    AlterLargeObject(AlterLargeObject),
    DropDatabase(DropDatabase),
    Tablespace(Box<super::TablespaceStatement>),
    GrantPrivileges(Box<GrantPrivileges>),
    AlterDefaultPrivileges(Box<AlterDefaultPrivileges>),
    Comment(Box<Comment>),
    ReassignOrDropOwned(ReassignOrDropOwned),
    Truncate(Truncate),
    Reindex(Reindex),
    AlterTable(Box<AlterTable>),
    SplitAt(SplitAt),
    RelocateLease(RelocateLease),
    Begin(TransactionModes),
    Commit {
        chain: bool,
    },
    PrepareTransaction,
    /// COMMIT PREPARED or ROLLBACK PREPARED.
    FinishPrepared {
        commits: bool,
    },
    Rollback {
        chain: bool,
    },
    Savepoint(Ident),
    Release(Ident),
    RollbackTo(Ident),
    SetTransaction(TransactionModes),
    /// CREATE, ALTER, DROP or COMMENT ON PUBLICATION.
    Publication(Box<super::PublicationStatement>),
    /// SET TRANSACTION SNAPSHOT.
    SetSnapshot(String),
    /// SET SESSION CHARACTERISTICS AS TRANSACTION.
    SetSessionCharacteristics(TransactionModes),
    SetConstraints(SetConstraints),
    Set(Set),
    /// `None` for SHOW ALL.
    Show(Option<String>),
    ShowRanges(TableOrIndex),
    Job(Box<super::JobStatement>),
    Subscription(Box<super::SubscriptionStatement>),
    /// `None` for RESET ALL.
    Reset(Option<String>),
    Explain(Box<Explain>),
    Analyze(Analyze),
    Vacuum(Vacuum),
    Copy(Box<Copy>),
    Prepare(Box<Prepare>),
    Execute(Execute),
    CreateTableAsExecute(Box<CreateTable>, Execute),
    /// `None` for DEALLOCATE ALL.
    Deallocate(Option<Ident>),
    Declare(Box<Declare>),
    Fetch(Fetch),
    /// `None` for CLOSE ALL.
    Close(Option<Ident>),
    Discard(DiscardTarget),
    Checkpoint,
    Listen(Ident),
    /// `None` for `UNLISTEN *`.
    Unlisten(Option<Ident>),
    /// The channel and the payload.
    Notify(Ident, String),
    LockTable(LockTable),
    Role(Box<RoleStatement>),
}

/// INSERT.
#[derive(Clone, Debug, PartialEq)]
pub struct Insert {
    pub with: Vec<CommonTableExpr>,
    pub table: ObjectName,
    pub alias: Option<Ident>,
    /// The target columns. Empty means all columns.
    pub columns: Vec<Ident>,
    /// For each target column, the subscript or field that is assigned. `None` assigns the whole
    /// column.
    pub indirections: Vec<Option<Expr>>,
    pub overriding: Option<Overriding>,
    /// The VALUES list or query. `None` for DEFAULT VALUES.
    pub source: Option<Box<Query>>,
    pub on_conflict: Option<OnConflict>,
    pub returning: Vec<SelectItem>,
    pub returning_rows: Option<super::ReturningRows>,
}

/// The OVERRIDING clause, which applies to identity columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overriding {
    /// OVERRIDING SYSTEM VALUE: use the statement's values, even for GENERATED ALWAYS columns.
    System,
    /// OVERRIDING USER VALUE: ignore the statement's values and generate new ones.
    User,
}

/// MERGE.
#[derive(Clone, Debug, PartialEq)]
pub struct Merge {
    pub with: Vec<CommonTableExpr>,
    /// The target table.
    pub table: ObjectName,
    pub alias: Option<Alias>,
    /// USING.
    pub source: TableRef,
    /// ON.
    pub condition: Expr,
    /// The WHEN clauses, in order.
    pub clauses: Vec<MergeClause>,
    pub returning: Vec<SelectItem>,
    pub returning_rows: Option<super::ReturningRows>,
}

/// The rows of the join of source and target to which a WHEN clause of MERGE applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MergeMatch {
    Matched,
    /// Target rows without a source row.
    NotMatchedBySource,
    /// Source rows without a target row.
    NotMatchedByTarget,
}

/// A WHEN clause of MERGE.
#[derive(Clone, Debug, PartialEq)]
pub struct MergeClause {
    pub rows: MergeMatch,
    /// AND.
    pub condition: Option<Expr>,
    /// THEN.
    pub action: MergeAction,
    pub position: usize,
}

/// The action of a WHEN clause in MERGE.
#[derive(Clone, Debug, PartialEq)]
pub enum MergeAction {
    /// DO NOTHING
    Nothing,
    /// UPDATE SET
    Update(Vec<Assignment>),
    Delete,
    Insert {
        /// The target columns. Empty means all columns.
        columns: Vec<Ident>,
        overriding: Option<Overriding>,
        /// `None` for DEFAULT VALUES.
        values: Option<Vec<Expr>>,
    },
}

/// ON CONFLICT.
#[derive(Clone, Debug, PartialEq)]
pub struct OnConflict {
    pub target: ConflictTarget,
    /// The assignments of DO UPDATE, or `None` for DO NOTHING.
    pub update: Option<Vec<Assignment>>,
    /// The WHERE condition of DO UPDATE.
    pub filter: Option<Expr>,
    pub position: usize,
}

/// The conflict target of ON CONFLICT.
#[derive(Clone, Debug, PartialEq)]
pub enum ConflictTarget {
    /// No target was given.
    Any,
    /// Unique index inference: the index columns or expressions, and a predicate that allows
    /// partial indexes to be inferred.
    Key(Vec<IndexItem>, Option<Expr>),
    /// ON CONSTRAINT.
    Constraint(Ident),
}

/// A `column = value` item in a SET clause.
#[derive(Clone, Debug, PartialEq)]
pub struct Assignment {
    /// The target columns. There are several in `(a, b) = ...`.
    pub columns: Vec<Ident>,
    /// The subscript or field that is assigned, as in `a[1]['b'] = ...` or `a.b = ...`. `None`
    /// assigns the whole column.
    pub indirection: Option<Expr>,
    pub value: Expr,
}

/// UPDATE.
#[derive(Clone, Debug, PartialEq)]
pub struct Update {
    pub with: Vec<CommonTableExpr>,
    pub table: ObjectName,
    pub alias: Option<Alias>,
    /// SET.
    pub assignments: Vec<Assignment>,
    pub from: Vec<TableRef>,
    /// WHERE.
    pub filter: Option<Expr>,
    /// The cursor of WHERE CURRENT OF, which replaces `filter`.
    pub current_of: Option<Ident>,
    pub returning: Vec<SelectItem>,
    pub returning_rows: Option<super::ReturningRows>,
}

/// DELETE.
#[derive(Clone, Debug, PartialEq)]
pub struct Delete {
    pub with: Vec<CommonTableExpr>,
    pub table: ObjectName,
    pub alias: Option<Alias>,
    pub using: Vec<TableRef>,
    /// WHERE.
    pub filter: Option<Expr>,
    /// The cursor of WHERE CURRENT OF, which replaces `filter`.
    pub current_of: Option<Ident>,
    pub returning: Vec<SelectItem>,
    pub returning_rows: Option<super::ReturningRows>,
}

/// CREATE TABLE.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateTable {
    pub name: ObjectName,
    pub unlogged: bool,
    pub temporary: bool,
    pub on_commit: OnCommit,
    pub if_not_exists: bool,
    pub columns: Vec<ColumnDef>,
    /// LIKE.
    pub likes: Vec<TableLikeClause>,
    /// The composite type of a typed table. `columns` then holds only options for some of its
    /// columns.
    pub of_type: Option<TypeName>,
    pub inherits: Vec<ObjectName>,
    /// The parent and bound of PARTITION OF. `columns` then holds only options for some of the
    /// parent's columns.
    pub partition_of: Option<(ObjectName, PartitionBoundSpec)>,
    /// PARTITION BY.
    pub partitioned: Option<PartitionBy>,
    /// True for CREATE MATERIALIZED VIEW.
    pub materialized: bool,
    /// The column names of CREATE TABLE AS.
    pub names: Vec<Ident>,
    /// Table constraints.
    pub constraints: Vec<Constraint>,
    /// The query of CREATE TABLE AS.
    pub query: Option<Box<Query>>,
    /// WITH NO DATA.
    pub no_data: bool,
    /// WITH.
    pub options: StorageOptions,
    pub tablespace: Option<String>,
}

impl CreateTable {
    /// Creates a statement with only a table name.
    pub fn named(name: ObjectName) -> CreateTable {
        CreateTable {
            name,
            unlogged: false,
            tablespace: None,
            temporary: false,
            on_commit: OnCommit::PreserveRows,
            if_not_exists: false,
            columns: Vec::new(),
            likes: Vec::new(),
            of_type: None,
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

/// `LIKE table ...`: copies the column definitions of another table.
#[derive(Clone, Debug, PartialEq)]
pub struct TableLikeClause {
    /// The source table.
    pub table: ObjectName,
    /// Number of column definitions that precede this clause.
    pub column_index: usize,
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
    /// INCLUDING STATISTICS.
    pub statistics: bool,
}

/// REFRESH MATERIALIZED VIEW.
#[derive(Clone, Debug, PartialEq)]
pub struct RefreshView {
    pub name: ObjectName,
    pub concurrently: bool,
    /// WITH NO DATA.
    pub no_data: bool,
}

/// What happens to a temporary table when a transaction commits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnCommit {
    #[default]
    PreserveRows,
    DeleteRows,
    /// The table is dropped.
    Drop,
}

/// CREATE VIEW.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateView {
    pub name: ObjectName,
    pub or_replace: bool,
    pub temporary: bool,
    /// Names for the leading columns. The remaining columns take their names from the query.
    pub names: Vec<Ident>,
    /// WITH (…).
    pub options: StorageOptions,
    /// AS.
    pub query: Box<Query>,
}

/// A column's definition.
#[derive(Clone, Debug, PartialEq)]
pub struct ColumnDef {
    pub name: Ident,
    pub ty: TypeName,
    /// COLLATE.
    pub collation: Option<ObjectName>,
    pub not_null: Option<NotNull>,
    pub default: Option<Expr>,
    /// GENERATED … AS IDENTITY.
    pub identity: Option<IdentityDef>,
    /// GENERATED ALWAYS AS (…).
    pub generated: Option<Generation>,
    /// The column constraints, such as PRIMARY KEY, UNIQUE and CHECK.
    pub constraints: Vec<Constraint>,
}

/// The expression of a generated column.
#[derive(Clone, Debug, PartialEq)]
pub struct Generation {
    pub expr: Expr,
    /// True unless the column is declared STORED.
    pub is_virtual: bool,
}

/// GENERATED … AS IDENTITY.
#[derive(Clone, Debug, PartialEq)]
pub struct IdentityDef {
    /// True for ALWAYS, false for BY DEFAULT.
    pub always: bool,
    /// Options of the identity sequence.
    pub options: SequenceOptions,
}

/// A constraint of a table or column.
#[derive(Clone, Debug, PartialEq)]
pub enum Constraint {
    /// PRIMARY KEY or UNIQUE.
    Key(KeyConstraint),
    Check(CheckConstraint),
    /// NOT NULL as a table constraint.
    NotNull {
        column: Ident,
        definition: NotNull,
        /// NOT VALID.
        not_valid: bool,
    },
    ForeignKey(ForeignKey),
    /// EXCLUDE.
    Exclusion(Box<ExclusionConstraint>),
}

/// NOT NULL.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NotNull {
    pub name: Option<String>,
    /// NO INHERIT.
    pub no_inherit: bool,
}

impl NotNull {
    /// Adds this declaration to the earlier one in `declared`, because a column has only one such
    /// constraint. Fails with 42601 if the two conflict.
    pub fn merge_into(self, declared: &mut Option<NotNull>, column: &str) -> Result<(), SqlError> {
        let declared = declared.get_or_insert_with(|| self.clone());
        let message = match (&declared.name, self.name) {
            _ if declared.no_inherit != self.no_inherit => {
                format!("conflicting NO INHERIT declaration for not-null constraint on column \"{column}\"")
            }
            (Some(first), Some(second)) if *first != second => {
                format!("conflicting not-null constraint names \"{first}\" and \"{second}\"")
            }
            (_, name) => {
                declared.name = declared.name.take().or(name);
                return Ok(());
            }
        };
        Err(SqlError::new(SqlState::SYNTAX_ERROR, message))
    }
}

/// CHECK.
#[derive(Clone, Debug, PartialEq)]
pub struct CheckConstraint {
    pub name: Option<Ident>,
    /// A row violates the constraint if this evaluates to false.
    pub condition: Expr,
    pub no_inherit: bool,
    /// NOT ENFORCED: no rows are checked.
    pub not_enforced: bool,
    /// NOT VALID: existing rows are not checked.
    pub not_valid: bool,
    pub position: usize,
}

/// FOREIGN KEY.
#[derive(Clone, Debug, PartialEq)]
pub struct ForeignKey {
    pub name: Option<Ident>,
    /// The referencing columns.
    pub columns: Vec<Ident>,
    /// The referenced table.
    pub table: ObjectName,
    /// The referenced columns. Empty means the primary key.
    pub referenced: Vec<Ident>,
    /// The last column of each list has PERIOD.
    pub is_temporal: bool,
    /// True for MATCH FULL, false for MATCH SIMPLE.
    pub full: bool,
    pub on_update: ReferentialAction,
    pub on_delete: ReferentialAction,
    /// The column list of ON DELETE SET NULL or SET DEFAULT. Empty means all referencing columns.
    pub set_columns: Vec<Ident>,
    pub deferrable: bool,
    /// INITIALLY DEFERRED.
    pub deferred: bool,
    pub not_valid: bool,
    /// NOT ENFORCED: no rows are checked, and no actions run.
    pub not_enforced: bool,
    pub position: usize,
}

/// What happens to referencing rows when the referenced row is deleted or its key changes.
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
    pub name: Option<Ident>,
    /// True for PRIMARY KEY, false for UNIQUE.
    pub primary_key: bool,
    pub columns: Vec<Ident>,
    /// The last column has WITHOUT OVERLAPS.
    pub is_temporal: bool,
    /// INCLUDE.
    pub included: Vec<Ident>,
    pub nulls_not_distinct: bool,
    /// WITH.
    pub options: StorageOptions,
    pub using_index: Option<Ident>,
    pub deferrable: bool,
    /// INITIALLY DEFERRED.
    pub deferred: bool,
    pub position: usize,
    pub tablespace: Option<String>,
}

/// EXCLUDE.
#[derive(Clone, Debug, PartialEq)]
pub struct ExclusionConstraint {
    /// The underlying index, which has the same name as the constraint.
    pub index: CreateIndex,
    /// The WITH operator of each index column.
    pub conflicts: Vec<ExclusionOp>,
    pub deferrable: bool,
    /// INITIALLY DEFERRED.
    pub deferred: bool,
}

/// DROP of objects of one kind.
#[derive(Clone, Debug, PartialEq)]
pub struct Drop {
    pub names: Vec<ObjectName>,
    pub if_exists: bool,
    pub cascade: bool,
    /// Applies only to DROP INDEX.
    pub concurrently: bool,
}

/// CREATE INDEX.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateIndex {
    pub name: Option<Ident>,
    pub table: ObjectName,
    pub unique: bool,
    pub if_not_exists: bool,
    pub concurrently: bool,
    /// USING.
    pub method: Option<Ident>,
    /// The key columns and expressions.
    pub columns: Vec<IndexItem>,
    /// INCLUDE.
    pub included: Vec<IndexItem>,
    pub nulls_not_distinct: bool,
    /// WITH.
    pub options: StorageOptions,
    /// WHERE.
    pub filter: Option<Expr>,
    pub tablespace: Option<String>,
}

/// Storage parameters: names and values.
pub type StorageOptions = Vec<(String, String)>;

/// A key column or expression of an index.
#[derive(Clone, Debug, PartialEq)]
pub struct IndexItem {
    /// The column or expression, with its sort order.
    pub order: OrderItem,
    /// COLLATE.
    pub collation: Option<ObjectName>,
    /// The operator class.
    pub class: Option<Ident>,
    /// The parameters of the operator class.
    pub class_options: StorageOptions,
}

/// CREATE SEQUENCE.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateSequence {
    pub name: ObjectName,
    pub unlogged: bool,
    pub temporary: bool,
    pub if_not_exists: bool,
    pub options: SequenceOptions,
}

/// ALTER SEQUENCE.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterSequence {
    pub name: ObjectName,
    pub if_exists: bool,
    pub change: SequenceChange,
}

/// The action of ALTER SEQUENCE.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum SequenceChange {
    Options(Box<SequenceOptions>),
    SetUnlogged(bool),
    RenameTo(Ident),
    OwnerTo(RoleName),
    SetSchema(Ident),
}

/// Options of a sequence. `None` means not specified.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SequenceOptions {
    /// START WITH.
    pub start: Option<i64>,
    /// INCREMENT BY.
    pub increment: Option<i64>,
    /// `Some(None)` for NO MINVALUE.
    pub min: Option<Option<i64>>,
    /// `Some(None)` for NO MAXVALUE.
    pub max: Option<Option<i64>>,
    pub cache: Option<i64>,
    /// CYCLE (true) or NO CYCLE (false).
    pub cycle: Option<bool>,
    /// AS type.
    pub ty: Option<TypeName>,
    /// OWNED BY table.column. `Some(None)` for OWNED BY NONE.
    pub owned_by: Option<Option<(ObjectName, Ident)>>,
    /// `Some(None)` for RESTART without a value, which restarts at the start value.
    pub restart: Option<Option<i64>>,
    /// SEQUENCE NAME, for the sequence of an identity column.
    pub name: Option<ObjectName>,
}

/// TRUNCATE.
#[derive(Clone, Debug, PartialEq)]
pub struct Truncate {
    pub tables: Vec<ObjectName>,
    pub restart_identity: bool,
    pub cascade: bool,
}

/// REINDEX.
#[derive(Clone, Debug, PartialEq)]
pub struct Reindex {
    pub target: ReindexTarget,
    pub name: ObjectName,
    pub concurrently: bool,
}

/// The kind of object whose indexes REINDEX rebuilds.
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
    pub name: ObjectName,
    pub if_exists: bool,
    pub object_kind: AlterObjectKind,
    pub actions: Vec<AlterAction>,
}

/// The object keyword that follows ALTER.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum AlterObjectKind {
    Table,
    Index,
    View,
    MaterializedView,
    /// A CLUSTER statement, which is represented as an ALTER TABLE.
    Cluster,
}

/// The table or index whose key span a range statement refers to.
#[derive(Clone, Debug, PartialEq)]
pub struct TableOrIndex {
    pub name: ObjectName,
    /// True if the statement says INDEX.
    pub is_index: bool,
}

/// ALTER TABLE and ALTER INDEX … SPLIT AT and MERGE AT.
#[derive(Clone, Debug, PartialEq)]
pub struct SplitAt {
    pub target: TableOrIndex,
    /// The split points. Each row gives leading key columns of the first key of a range.
    pub rows: Vec<Vec<Expr>>,
    /// True for MERGE AT, which merges each range that starts at these keys into its predecessor.
    pub is_merge: bool,
    /// WITH NEW SHARD: each range that starts at these keys gets its own shard and lease.
    pub new_shard: bool,
}

/// ALTER RANGE … RELOCATE LEASE TO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RelocateLease {
    /// ID of any range in the shard whose lease is transferred.
    pub range: i64,
    /// ID of the node that receives the lease.
    pub node: i64,
}

/// What ALTER CONSTRAINT changes. `None` keeps a property.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForeignKeyChange {
    /// Whether the key is deferrable, and whether it is initially deferred.
    pub deferral: Option<(bool, bool)>,
    pub enforced: Option<bool>,
}

/// An action of ALTER TABLE.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum AlterAction {
    AddConstraint(Constraint),
    ValidateConstraint(Ident),
    AlterConstraint {
        name: Ident,
        change: ForeignKeyChange,
    },
    /// ALTER CONSTRAINT … INHERIT or NO INHERIT.
    SetConstraintInheritance {
        name: Ident,
        no_inherit: bool,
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
        collation: Option<ObjectName>,
        using: Option<Expr>,
    },
    AddIdentity {
        column: Ident,
        identity: IdentityDef,
    },
    /// SET GENERATED, if given, and changes to the identity sequence.
    SetIdentity {
        column: Ident,
        always: Option<bool>,
        options: SequenceOptions,
    },
    DropIdentity {
        column: Ident,
        if_exists: bool,
    },
    SetExpression {
        column: Ident,
        expr: Expr,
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
    /// CLUSTER ON an index, or `None` for SET WITHOUT CLUSTER.
    ClusterOn(Option<Ident>),
    /// The CLUSTER statement. `None` uses the index that was set earlier.
    Cluster(Option<Ident>),
    /// SET UNLOGGED (true) or SET LOGGED (false).
    SetUnlogged(bool),
    SetTablespace(String),
    SetTriggerState(SetTriggerState),
    RowSecurity(RowSecurity),
    ReplicaIdentity(ReplicaIdentity),
    OwnerTo(RoleName),
    SetSchema(Ident),
    Inherit(ObjectName),
    NoInherit(ObjectName),
    /// OF type, or NOT OF for `None`.
    OfType(Option<TypeName>),
    AttachPartition {
        name: ObjectName,
        values: PartitionBoundSpec,
    },
    DetachPartition {
        name: ObjectName,
        concurrently: bool,
        finalize: bool,
    },
    /// ALTER INDEX … ATTACH PARTITION.
    AttachIndex(ObjectName),
}

/// PostgreSQL's per-column storage and statistics options. Cairn only records and displays them.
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
    /// Empty means ALL.
    pub names: Vec<ObjectName>,
    /// True for DEFERRED, false for IMMEDIATE.
    pub deferred: bool,
}

/// Modes of BEGIN and SET TRANSACTION.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TransactionModes {
    /// ISOLATION LEVEL.
    pub isolation: Option<Isolation>,
    /// READ ONLY or READ WRITE.
    pub read_only: Option<bool>,
    pub deferrable: Option<bool>,
    /// AS OF SYSTEM TIME.
    pub as_of: Option<Expr>,
    /// True if written as START TRANSACTION, which has its own command tag.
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

/// SET of a configuration parameter.
#[derive(Clone, Debug, PartialEq)]
pub struct Set {
    /// The parameter's lower-case name.
    pub name: String,
    /// The values as text, or `None` for DEFAULT.
    pub value: Option<Vec<String>>,
    /// SET LOCAL.
    pub local: bool,
}

/// EXPLAIN.
#[derive(Clone, Debug, PartialEq)]
pub struct Explain {
    pub statement: Statement,
    pub options: ExplainOptions,
}

/// The options of EXPLAIN. BUFFERS and WAL are absent, because they add nothing to the output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExplainOptions {
    pub analyze: bool,
    pub verbose: bool,
    pub costs: bool,
    pub timing: bool,
    /// SUMMARY: include the elapsed time.
    pub summary: bool,
    /// SETTINGS: include the modified settings that affect plans.
    pub settings: bool,
    /// MEMORY: include the memory that the plan occupies.
    pub memory: bool,
    /// GENERIC_PLAN: the statement's parameters get no values.
    pub generic_plan: bool,
    /// SERIALIZE: convert the result to this format, and report the cost.
    pub serialize: Option<SerializeFormat>,
    /// The FORMAT option, or `None` for TEXT.
    pub document: Option<ExplainFormat>,
}

/// The formats of the option SERIALIZE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum SerializeFormat {
    Text,
    Binary,
}

/// The machine-readable output formats of EXPLAIN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ExplainFormat {
    Json,
    Yaml,
    Xml,
}

/// A table in a VACUUM or ANALYZE statement.
#[derive(Clone, Debug, PartialEq)]
pub struct VacuumRelation {
    pub name: ObjectName,
    /// The columns to analyze. Empty means all columns.
    pub columns: Vec<Ident>,
}

/// ANALYZE.
#[derive(Clone, Debug, PartialEq)]
pub struct Analyze {
    /// Empty means all tables.
    pub tables: Vec<VacuumRelation>,
    pub verbose: bool,
    pub skip_locked: bool,
    pub buffer_usage_limit: Option<String>,
}

/// VACUUM.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Vacuum {
    /// Empty means all tables.
    pub tables: Vec<VacuumRelation>,
    pub analyze: bool,
    pub full: bool,
    pub freeze: bool,
    pub verbose: bool,
    pub skip_locked: bool,
    /// Also removes the history that is within the retention period.
    pub purge_history: bool,
    /// PROCESS_MAIN FALSE.
    pub skips_main: bool,
    pub only_database_stats: bool,
    pub buffer_usage_limit: Option<String>,
}

/// COPY.
#[derive(Clone, Debug, PartialEq)]
pub struct Copy {
    pub source: CopySource,
    /// True for FROM STDIN, false for TO STDOUT.
    pub from: bool,
    /// WHERE.
    pub filter: Option<Expr>,
    pub options: CopyOptions,
}

/// The table or query of a COPY.
#[derive(Clone, Debug, PartialEq)]
pub enum CopySource {
    /// A table and its column list. An empty list means all columns.
    Table { name: ObjectName, columns: Vec<Ident> },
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
    pub format: CopyFormat,
    /// Accepted for compatibility. It permits nothing that Cairn does not already do.
    pub freeze: bool,
    pub delimiter: Option<String>,
    pub null: Option<String>,
    pub header: bool,
    pub header_match: bool,
    pub quote: Option<String>,
    pub escape: Option<String>,
    /// An empty list stands for `FORCE_QUOTE *`.
    pub force_quote: Option<Vec<Ident>>,
    /// Like `force_quote`.
    pub force_not_null: Option<Vec<Ident>>,
    /// Like `force_quote`.
    pub force_null: Option<Vec<Ident>>,
    pub encoding: Option<String>,
    /// DEFAULT: the string that stands for a column's default.
    pub default: Option<String>,
    /// ON_ERROR IGNORE.
    pub ignores_errors: bool,
    pub reject_limit: Option<u64>,
    pub log_verbosity: CopyVerbosity,
}

/// LOG_VERBOSITY: how COPY reports the rows that it skips.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyVerbosity {
    Silent,
    /// Their number.
    Default,
    /// Also each row.
    Verbose,
}

/// PREPARE.
#[derive(Clone, Debug, PartialEq)]
pub struct Prepare {
    pub name: Ident,
    /// Parameter types.
    pub types: Vec<TypeName>,
    pub statement: Statement,
}

/// EXECUTE.
#[derive(Clone, Debug, PartialEq)]
pub struct Execute {
    pub name: Ident,
    pub args: Vec<Expr>,
}

/// DECLARE CURSOR.
#[derive(Clone, Debug, PartialEq)]
pub struct Declare {
    pub name: Ident,
    /// WITH HOLD.
    pub hold: bool,
    /// SCROLL (true) or NO SCROLL (false), if specified.
    pub scroll: Option<bool>,
    pub binary: bool,
    pub query: Box<Query>,
}

/// FETCH or MOVE.
#[derive(Clone, Debug, PartialEq)]
pub struct Fetch {
    pub cursor: Ident,
    pub direction: CursorDirection,
    /// True for MOVE, which returns no rows.
    pub is_move: bool,
}

/// The direction and count of FETCH or MOVE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CursorDirection {
    /// Forward by this many rows, or backward if negative. `None` means all remaining rows.
    Forward(Option<i64>),
    BackwardAll,
    /// To this row number. A negative number counts from the last row.
    Absolute(i64),
    /// To the row at this offset from the current row.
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
    pub tables: Vec<ObjectName>,
    pub strength: LockStrength,
    pub nowait: bool,
}

/// The operator under which the values of two rows conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ExclusionOp {
    Equal,
    NotEqual,
    Overlapping,
    Adjacent,
}

impl ExclusionOp {
    pub fn symbol(self) -> &'static str {
        match self {
            ExclusionOp::Equal => "=",
            ExclusionOp::NotEqual => "<>",
            ExclusionOp::Overlapping => "&&",
            ExclusionOp::Adjacent => "-|-",
        }
    }

    pub fn from_symbol(symbol: &str) -> Option<ExclusionOp> {
        let all =
            [ExclusionOp::Equal, ExclusionOp::NotEqual, ExclusionOp::Overlapping, ExclusionOp::Adjacent];
        all.into_iter().find(|conflict| {
            conflict.symbol() == symbol || (*conflict, symbol) == (ExclusionOp::NotEqual, "!=")
        })
    }
}
