//! Statements that are not plans of operators, with their names and types resolved as far as that
//! does not depend on the moment of execution.

use std::sync::Arc;

use super::{OutputColumn, Planned, QueryPlan, Rules};
use crate::ast::{self, ExclusionConstraint, ForeignKey, Ident, KeyConstraint, ObjectName, OnCommit};
use crate::catalog::{
    CheckDesc, ColumnDesc, Identity, Inherited, PartitionBound, PartitionKey, RoutineDesc, RowExpression,
    RuleDesc, TableDesc, ViewDesc,
};
use crate::expr::{Called, Scalar};
use crate::notify::Message;
use crate::types::{Domain, Field, Oid, Type, TypeKind};

/// A statement for the session or the schema changer.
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
    /// CREATE TYPE, with the types of a composite one's fields.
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
    /// ALTER, with the types of the arguments that tell it from others of its name, where given.
    AlterRoutine {
        alter: Box<ast::AlterRoutine>,
        signature: Option<Vec<TypeKind>>,
    },
    /// DROP, likewise for each.
    DropRoutine {
        drop: ast::DropRoutine,
        signatures: Vec<Option<Vec<TypeKind>>>,
    },
    CreateAggregate(Box<ast::CreateAggregate>),
    CreateOperator(Box<ast::CreateOperator>),
    AlterOperator(Box<ast::AlterOperator>),
    DropOperator(Box<ast::DropOperator>),
    CreateCast(Box<ast::CreateCast>),
    DropCast(Box<ast::DropCast>),
    CreateTrigger(Box<NewTrigger>),
    DropTrigger(ast::DropTrigger),
    /// With what it names.
    CreateRule(Box<NewRule>),
    DropRule(ast::DropRule),
    RenameMember(ast::RenameMember),
    DropAbsent(ast::DropAbsent),
    CreatePolicy(Box<ast::CreatePolicy>),
    AlterPolicy(Box<ast::AlterPolicy>),
    DropPolicy(ast::DropPolicy),
    CreateExtension(ast::CreateExtension),
    AlterExtension(ast::AlterExtension),
    DropExtension(ast::DropExtension),
    CreateSchema(ast::CreateSchema),
    AlterSchema(ast::AlterSchema),
    DropSchema(ast::Drop),
    CreateDatabase(ast::CreateDatabase),
    AlterDatabase(ast::AlterDatabase),
    /// CREATE, ALTER and DROP EVENT TRIGGER.
    EventTrigger(Box<ast::EventTriggerStatement>),
    /// ALTER LARGE OBJECT.
    AlterLargeObject(ast::AlterLargeObject),
    DropDatabase(ast::DropDatabase),
    GrantRights(ast::GrantRights),
    DefaultRights(ast::DefaultRights),
    Comment(ast::Comment),
    Owned(ast::Owned),
    Truncate(ast::Truncate),
    Reindex(ast::Reindex),
    AlterTable(ast::AlterTable),
    Begin(ast::TransactionModes),
    Commit {
        chain: bool,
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
    ShowRanges(ast::KeysOf),
    /// SHOW; `None`: ALL.
    Show(Option<String>),
    /// RESET; `None`: ALL.
    Reset(Option<String>),
    Explain {
        plan: Planned,
        options: ExplainOptions,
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
    /// CHECKPOINT.
    Checkpoint,
    Listen(Ident),
    /// UNLISTEN; `None`: all channels.
    Unlisten(Option<Ident>),
    Notify(Message),
    LockTable(ast::LockTable),
    Role(Box<ast::RoleStatement>),
    Do(Box<ast::DoBlock>),
    /// CALL; `columns`: those of the row that comes out.
    Call {
        called: Arc<Called>,
        args: Vec<Scalar>,
        parameter_types: Vec<Type>,
        columns: Vec<OutputColumn>,
    },
}

/// A trigger to create.
#[derive(Clone, Debug)]
pub struct NewTrigger {
    /// As it was written.
    pub create: ast::CreateTrigger,
    /// WHEN, as in [`crate::catalog::TriggerDesc`].
    pub condition: Option<String>,
}

/// A function or procedure to create.
#[derive(Clone, Debug)]
pub struct NewRoutine {
    /// Name.
    pub name: ObjectName,
    /// OR REPLACE.
    pub replace: bool,
    /// What is known of it without the options.
    pub routine: RoutineDesc,
    /// The options.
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

/// Options of EXPLAIN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct ExplainOptions {
    pub analyze: bool,
    pub verbose: bool,
    pub costs: bool,
    pub timing: bool,
    pub summary: bool,
    /// FORMAT, unless it is TEXT.
    pub document: Option<ast::DocumentFormat>,
}

/// A table to create.
#[derive(Clone, Debug, Default)]
pub struct NewTable {
    /// Name; the schema is that of the search path unless given.
    pub name: ObjectName,
    /// UNLOGGED was said; the table is as durable as any.
    pub unlogged: bool,
    /// TEMPORARY.
    pub temporary: bool,
    /// ON COMMIT.
    pub on_commit: OnCommit,
    /// IF NOT EXISTS.
    pub if_not_exists: bool,
    /// Columns.
    pub columns: Vec<NewColumn>,
    /// Keys, those of columns included; at most one is a primary key.
    pub keys: Vec<KeyConstraint>,
    /// CHECK constraints, likewise.
    pub checks: Vec<NewCheck>,
    /// Foreign keys, likewise.
    pub foreign_keys: Vec<ForeignKey>,
    /// Exclusion constraints.
    pub exclusions: Vec<ExclusionConstraint>,
    /// Indexes besides those of keys.
    pub indexes: Vec<ast::CreateIndex>,
    /// LIKE, with the tables that it names.
    pub likes: Vec<(ast::Like, Arc<TableDesc>)>,
    /// OF: the composite type.
    pub of: Option<Oid>,
    /// CREATE TABLE AS: where the rows come from.
    pub query: Option<Arc<QueryPlan>>,
    /// Storage parameters.
    pub options: Vec<String>,
    /// WITH NO DATA.
    pub no_data: bool,
    /// What makes it a materialized view.
    pub view: Option<ViewDesc>,
    /// The users' relations in that, with the versions by which it was bound.
    pub uses: Vec<(Oid, u64)>,
    /// Tables that it inherits from, or is a partition of.
    pub parents: Vec<Oid>,
    /// Where it has parents, the statement, which is bound when they are locked; all else is known then.
    pub written: Option<Arc<ast::CreateTable>>,
    /// PARTITION BY.
    pub partitioned: Option<PartitionKey>,
    /// FOR VALUES.
    pub bound: Option<PartitionBound>,
}

/// A view to create.
#[derive(Clone, Debug)]
pub struct NewView {
    /// Name; the schema is that of the search path unless given.
    pub name: ObjectName,
    /// OR REPLACE.
    pub or_replace: bool,
    /// TEMPORARY.
    pub temporary: bool,
    /// Columns.
    pub columns: Vec<ColumnDesc>,
    /// Its query.
    pub view: ViewDesc,
    /// The users' relations in it, with the versions by which it was bound.
    pub uses: Vec<(Oid, u64)>,
}

/// A column to create.
#[derive(Clone, Debug)]
pub struct NewColumn {
    /// Name.
    pub name: String,
    /// Type.
    pub ty: Type,
    /// Domain to which its values belong.
    pub domain: Option<Oid>,
    /// COLLATE, where it is not the type's own.
    pub collation: Option<String>,
    /// NOT NULL (said, or implied by SERIAL or PRIMARY KEY).
    pub not_null: bool,
    /// DEFAULT, deparsed.
    pub default: Option<String>,
    /// SERIAL or identity: the creator makes such a sequence, `table_column_seq` unless it is named, owned by the column, and
    /// the default `nextval('…'::regclass)`.
    pub sequence: Option<ast::SequenceOptions>,
    /// GENERATED … AS IDENTITY.
    pub identity: Option<Identity>,
    /// GENERATED ALWAYS AS (…) STORED.
    pub generated: Option<RowExpression>,
    /// Whether it comes from parents.
    pub inherited: Inherited,
}

impl NewColumn {
    /// A column with nothing but a type.
    pub fn new(name: String, ty: Type) -> NewColumn {
        NewColumn {
            name,
            ty,
            domain: None,
            collation: None,
            not_null: false,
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
    /// Name, where given.
    pub name: Option<String>,
    /// As in [`crate::catalog::CheckDesc`].
    pub condition: String,
    /// Attribute numbers and names of the columns in it.
    pub columns: Vec<(i16, String)>,
    /// NO INHERIT.
    pub no_inherit: bool,
    /// Not NOT VALID.
    pub validated: bool,
    /// Whether it comes from parents.
    pub inherited: Inherited,
}

impl NewCheck {
    /// A parent's constraint for a child, in which its columns have other numbers.
    pub fn inherited(check: &CheckDesc, parent: &TableDesc, number: &dyn Fn(i16) -> Option<i16>) -> NewCheck {
        let column = |attnum: &i16| {
            let name = &parent.columns[parent.position_of(*attnum)?].name;
            Some((number(*attnum)?, name.clone()))
        };
        NewCheck {
            name: Some(check.name.clone()),
            condition: check.over(number),
            columns: check.columns.iter().filter_map(column).collect(),
            no_inherit: false,
            validated: check.validated,
            inherited: Inherited::ONCE,
        }
    }
}

/// A bound COPY.
#[derive(Clone, Debug)]
pub struct BoundCopy {
    /// What is copied.
    pub target: CopyTarget,
    /// Options.
    pub options: ast::CopyOptions,
}

/// What COPY copies.
#[derive(Clone, Debug)]
pub enum CopyTarget {
    /// COPY table FROM STDIN.
    From {
        /// Table.
        table: Arc<TableDesc>,
        /// Positions in `table.columns` of the fields of a line.
        columns: Vec<usize>,
        /// Values of the other columns (over no input), by position in `table.columns`.
        defaults: Vec<(usize, Scalar)>,
        /// What the rows have to satisfy.
        rules: Arc<Rules>,
        /// Values of columns whose domain restricts them, over the row as it was read, likewise.
        restricted: Vec<(usize, Scalar)>,
        /// WHERE: which rows are taken.
        filter: Option<Scalar>,
        /// Policies would have to look at the rows.
        is_held: bool,
    },
    /// COPY … TO STDOUT, of a table too.
    To(Arc<QueryPlan>),
}
