//! Utility statements: those that are not executed as a plan of operators. Names and types are
//! resolved only as far as the result does not depend on when the statement runs.

use std::sync::Arc;

use cairn_sql_catalog::notify::NotifyMessage;
use cairn_sql_catalog::{
    CheckDesc, ColumnDesc, Identity, Inherited, PartitionBound, PartitionKey, RoutineDefinition,
    RowExpression, RuleDesc, TableDesc, ViewDesc,
};
use cairn_sql_expr::{ResolvedRoutine, Scalar};
use cairn_sql_parser::ast::{
    self, ExclusionConstraint, ForeignKey, Ident, KeyConstraint, ObjectName, OnCommit,
};
use cairn_sql_types::{Domain, Field, Oid, StoredDefinition, Type};

use super::{OutputColumn, PlannedStatement, QueryPlan, WriteConstraints};

/// A statement that the session or the DDL code executes.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum Utility {
    CreateTable(NewTable),
    DropTable(ast::Drop),
    CreateView(NewView),
    DropView(ast::Drop),
    DropMaterializedView(ast::Drop),
    RefreshView(ast::RefreshView),
    CreateIndex(ast::CreateIndex),
    DropIndex(ast::Drop),
    CreateSequence(ast::CreateSequence),
    AlterSequence(ast::AlterSequence),
    DropSequence(ast::Drop),
    /// CREATE TYPE, with the bound fields of a composite type.
    CreateType {
        new: ast::CreateType,
        fields: Vec<Field>,
    },
    AlterType(ast::AlterType),
    DropType(ast::Drop),
    CreateDomain {
        name: ObjectName,
        domain: Domain,
    },
    DropDomain(ast::Drop),
    /// CREATE FUNCTION and PROCEDURE.
    CreateRoutine(Box<NewRoutine>),
    /// ALTER FUNCTION or PROCEDURE, with the argument types that identify the overload, if given.
    AlterRoutine {
        alter: Box<ast::AlterRoutine>,
        signature: Option<Vec<Type>>,
    },
    /// DROP FUNCTION or PROCEDURE, with the argument types of each routine, if given.
    DropRoutine {
        drop: ast::DropRoutine,
        signatures: Vec<Option<Vec<Type>>>,
    },
    CreateAggregate(Box<ast::CreateAggregate>),
    Collation(Box<ast::CollationCommand>),
    CreateOperator(Box<ast::CreateOperator>),
    AlterOperator(Box<ast::AlterOperator>),
    DropOperator(Box<ast::DropOperator>),
    CreateCast(Box<ast::CreateCast>),
    DropCast(Box<ast::DropCast>),
    TextSearch(Box<ast::TextSearchStatement>),
    CreateTrigger(Box<NewTrigger>),
    DropTrigger(ast::DropTrigger),
    CreateRule(Box<NewRule>),
    DropRule(ast::DropRule),
    RenameMember(ast::RenameTriggerOrRule),
    DropAbsent(ast::DropUnsupported),
    CreatePolicy(Box<ast::CreatePolicy>),
    AlterPolicy(Box<ast::AlterPolicy>),
    DropPolicy(ast::DropPolicy),
    Statistics(Box<ast::StatisticsStatement>),
    Publication(Box<ast::PublicationStatement>),
    CreateExtension(ast::CreateExtension),
    AlterExtension(ast::AlterExtension),
    DropExtension(ast::DropExtension),
    ExtensionFile(ast::ExtensionFileStatement),
    CreateSchema(ast::CreateSchema),
    AlterSchema(ast::AlterSchema),
    DropSchema(ast::Drop),
    CreateDatabase(ast::CreateDatabase),
    AlterDatabase(ast::AlterDatabase),
    /// CREATE, ALTER and DROP EVENT TRIGGER.
    EventTrigger(Box<ast::EventTriggerStatement>),
    AlterLargeObject(ast::AlterLargeObject),
    DropDatabase(ast::DropDatabase),
    Tablespace(Box<ast::TablespaceStatement>),
    GrantRights(ast::GrantPrivileges),
    DefaultRights(ast::AlterDefaultPrivileges),
    Comment(ast::Comment),
    Owned(ast::ReassignOrDropOwned),
    Truncate(ast::Truncate),
    Reindex(ast::Reindex),
    AlterTable(ast::AlterTable),
    Begin(ast::TransactionModes),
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
    SetTransaction(ast::TransactionModes),
    SetSnapshot(String),
    SetSessionCharacteristics(ast::TransactionModes),
    SetConstraints(ast::SetConstraints),
    Set(ast::Set),
    SplitAt(ast::SplitAt),
    RelocateLease(ast::RelocateLease),
    ShowRanges(ast::TableOrIndex),
    Job(Box<ast::JobStatement>),
    /// `tables` has the published tables, once the session has fetched them.
    Subscription {
        statement: Box<ast::SubscriptionStatement>,
        tables: Option<Vec<cairn_sql_types::Oid>>,
    },
    /// INSERT or CREATE TABLE AS whose query reads AS OF SYSTEM TIME. The session plans its two
    /// parts when it runs, each against its own catalog.
    HistoricalSource,
    /// SHOW; `None`: ALL.
    Show(Option<String>),
    /// RESET; `None`: ALL.
    Reset(Option<String>),
    Explain {
        plan: PlannedStatement,
        options: ast::ExplainOptions,
    },
    Analyze(ast::Analyze),
    Vacuum(ast::Vacuum),
    Copy(BoundCopy),
    /// PREPARE: the session plans `statement` when it is executed.
    Prepare {
        name: Ident,
        types: Vec<Option<Type>>,
        statement: Box<ast::Statement>,
    },
    /// EXECUTE: the arguments, which the session coerces with [`super::bind_arguments`].
    Execute(ast::Execute),
    /// CREATE TABLE AS EXECUTE. The session supplies the query and binds the statement.
    CreateTableAsExecute(Box<ast::CreateTable>, ast::Execute),
    /// DEALLOCATE; `None`: ALL.
    Deallocate(Option<Ident>),
    Declare {
        declare: Box<ast::Declare>,
        plan: Arc<QueryPlan>,
    },
    Fetch(ast::Fetch),
    /// CLOSE; `None`: ALL.
    Close(Option<Ident>),
    Discard(ast::DiscardTarget),
    Checkpoint,
    Listen(Ident),
    /// UNLISTEN; `None`: all channels.
    Unlisten(Option<Ident>),
    Notify(NotifyMessage),
    LockTable(ast::LockTable),
    Role(Box<ast::RoleStatement>),
    Do(Box<ast::DoBlock>),
    /// CALL. `columns` describes the result row.
    Call {
        called: Arc<ResolvedRoutine>,
        args: Vec<Scalar>,
        parameter_types: Vec<Type>,
        columns: Vec<OutputColumn>,
    },
}

/// A trigger to create.
#[derive(Clone, Debug)]
pub struct NewTrigger {
    /// The statement as written.
    pub create: ast::CreateTrigger,
    /// WHEN, as in [`cairn_sql_catalog::TriggerDesc`].
    pub condition: Option<StoredDefinition>,
}

/// A function or procedure to create.
#[derive(Clone, Debug)]
pub struct NewRoutine {
    pub name: ObjectName,
    /// OR REPLACE.
    pub replace: bool,
    /// The descriptor, before `options` are applied.
    pub routine: RoutineDefinition,
    pub options: ast::RoutineOptions,
    /// OIDs and versions of the relations that its SQL-standard body was bound against.
    pub uses: Vec<(Oid, u64)>,
}

/// A bound CREATE RULE.
#[derive(Clone, Debug)]
pub struct NewRule {
    /// The table or view, as written.
    pub table: ObjectName,
    /// OR REPLACE.
    pub replace: bool,
    /// The rule in stored form. Its OID is not assigned yet.
    pub rule: RuleDesc,
    /// OIDs and versions of the relations that it was bound against.
    pub uses: Vec<(Oid, u64)>,
}

/// A table to create.
#[derive(Clone, Debug, Default)]
pub struct NewTable {
    /// If the name has no schema, the search path supplies it.
    pub name: ObjectName,
    /// UNLOGGED was specified. The table is still as durable as any other.
    pub unlogged: bool,
    pub tablespace: Option<String>,
    /// TEMPORARY.
    pub temporary: bool,
    /// ON COMMIT.
    pub on_commit: OnCommit,
    /// IF NOT EXISTS.
    pub if_not_exists: bool,
    pub columns: Vec<NewColumn>,
    /// PRIMARY KEY and UNIQUE constraints, including column constraints. At most one is a primary
    /// key.
    pub keys: Vec<KeyConstraint>,
    /// How many of `keys`, at its end, come from LIKE clauses.
    pub copied_keys: usize,
    /// CHECK constraints, including column constraints.
    pub checks: Vec<NewCheck>,
    /// Foreign keys, including column constraints.
    pub foreign_keys: Vec<ForeignKey>,
    pub exclusions: Vec<ExclusionConstraint>,
    /// Indexes that do not back a constraint.
    pub indexes: Vec<ast::CreateIndex>,
    /// The LIKE clauses, with their source tables.
    pub likes: Vec<(ast::TableLikeClause, Arc<TableDesc>)>,
    /// The composite types that LIKE clauses copy. Each requires the USAGE privilege.
    pub like_types: Vec<Oid>,
    /// The composite type of an OF clause.
    pub of: Option<Oid>,
    /// The query of CREATE TABLE AS.
    pub query: Option<Arc<QueryPlan>>,
    /// Storage parameters.
    pub options: Vec<String>,
    /// WITH NO DATA.
    pub no_data: bool,
    /// The view definition, for a materialized view.
    pub view: Option<ViewDesc>,
    /// OIDs and versions of the user-defined relations that `view` was bound against.
    pub uses: Vec<(Oid, u64)>,
    /// The inheritance parents, or the partitioned parent.
    pub parents: Vec<Oid>,
    /// For a table with parents: the statement as written. It is bound once the parents are locked,
    /// which fills in the other fields.
    pub written: Option<Arc<ast::CreateTable>>,
    /// PARTITION BY.
    pub partitioned: Option<PartitionKey>,
    /// FOR VALUES.
    pub bound: Option<PartitionBound>,
}

/// A view to create.
#[derive(Clone, Debug)]
pub struct NewView {
    /// If the name has no schema, the search path supplies it.
    pub name: ObjectName,
    /// OR REPLACE.
    pub or_replace: bool,
    /// TEMPORARY.
    pub temporary: bool,
    pub columns: Vec<ColumnDesc>,
    /// The stored query and options.
    pub view: ViewDesc,
    /// OIDs and versions of the user-defined relations that the query was bound against.
    pub uses: Vec<(Oid, u64)>,
}

/// A column to create.
#[derive(Clone, Debug)]
pub struct NewColumn {
    pub name: String,
    pub ty: Type,
    /// NOT NULL, explicit or implied by SERIAL or PRIMARY KEY.
    pub not_null: Option<ast::NotNull>,
    /// The name of a parent's NOT NULL constraint that the column inherits.
    pub inherited_not_null: Option<String>,
    /// The default, as stored text.
    pub default: Option<StoredDefinition>,
    /// For SERIAL and identity columns: the options of the sequence to create. It is owned by the
    /// column and named `table_column_seq` unless a name is given. The default becomes
    /// `nextval('...'::regclass)`.
    pub sequence: Option<ast::SequenceOptions>,
    /// GENERATED … AS IDENTITY.
    pub identity: Option<Identity>,
    /// GENERATED ALWAYS AS (…).
    pub generated: Option<RowExpression>,
    /// Whether the column is inherited, and from how many parents.
    pub inherited: Inherited,
}

impl NewColumn {
    /// Creates a column with no default or constraints.
    pub fn new(name: String, ty: Type) -> NewColumn {
        NewColumn {
            name,
            ty,
            not_null: None,
            inherited_not_null: None,
            default: None,
            sequence: None,
            identity: None,
            generated: None,
            inherited: Inherited::default(),
        }
    }
}

/// A CHECK constraint to create.
#[derive(Clone, Debug)]
pub struct NewCheck {
    /// The name, if given.
    pub name: Option<String>,
    /// As in [`cairn_sql_catalog::CheckDesc`].
    pub condition: StoredDefinition,
    /// Attribute numbers and names of the columns that it references.
    pub columns: Vec<(i16, String)>,
    /// NO INHERIT.
    pub no_inherit: bool,
    /// NOT ENFORCED.
    pub not_enforced: bool,
    /// False for NOT VALID.
    pub validated: bool,
    /// Whether the constraint is inherited, and from how many parents.
    pub inherited: Inherited,
}

impl NewCheck {
    /// Copies a parent's constraint for a child. `number` maps the parent's attribute numbers to
    /// the child's.
    pub fn inherited(check: &CheckDesc, parent: &TableDesc, number: &dyn Fn(i16) -> Option<i16>) -> NewCheck {
        let column = |attnum: &i16| {
            let name = &parent.columns[parent.position_of(*attnum)?].name;
            Some((number(*attnum)?, name.clone()))
        };
        NewCheck {
            name: Some(check.name.clone()),
            condition: check.remap_condition(number),
            columns: check.columns.iter().filter_map(column).collect(),
            no_inherit: false,
            not_enforced: check.not_enforced,
            validated: check.validated,
            inherited: Inherited::ONCE,
        }
    }
}

/// A bound COPY.
#[derive(Clone, Debug)]
pub struct BoundCopy {
    pub target: CopyTarget,
    pub options: ast::CopyOptions,
}

/// The direction and object of a COPY.
#[derive(Clone, Debug)]
pub enum CopyTarget {
    /// COPY table FROM STDIN.
    From {
        table: Arc<TableDesc>,
        /// For each input field, its position in `table.columns`.
        columns: Vec<usize>,
        /// Defaults for the other columns, by position in `table.columns`. They use no input row.
        defaults: Vec<(usize, Scalar)>,
        constraints: Arc<WriteConstraints>,
        /// Domain checks over the input row, by position in `table.columns`.
        domain_checks: Vec<(usize, Scalar)>,
        /// The WHERE condition.
        filter: Option<Scalar>,
        /// True if row-level security applies to the table.
        has_row_security: bool,
    },
    /// COPY ... TO STDOUT. A table is copied through a query too.
    To(Arc<QueryPlan>),
}
