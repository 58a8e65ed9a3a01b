//! The statements of the query tree. INSERT, UPDATE, DELETE and MERGE share one form.

use cairn_sql_parser::ast::{MergeMatch, Overriding};
use cairn_sql_types::Oid;
use serde::{Deserialize, Serialize};

use super::{Column, Cte, Expr, FromItem, Id, Query, Relation, TableHandle};

/// A query or a data-modifying statement.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Statement {
    Query(Box<Query>),
    Modify(Box<Modify>),
    /// The statements into which rules have rewritten one. They run in order, and the one with
    /// the index `result` gives the rows and the row count.
    #[serde(skip)]
    Sequence {
        steps: Vec<Statement>,
        result: Option<usize>,
    },
}

/// A statement that modifies the rows of one relation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Modify {
    pub with: Vec<Cte>,
    /// The relation that the statement names. After rewriting, the one that it modifies.
    pub relation: Relation,
    pub action: Action,
    /// FROM, USING, or the source of an INSERT. A single row of VALUES needs no source.
    pub from: Vec<FromItem>,
    /// WHERE, or the join condition of MERGE.
    pub filter: Option<Expr>,
    /// The name of the cursor in WHERE CURRENT OF: a constant or a variable.
    pub current_of: Option<Expr>,
    pub returning: Vec<Expr>,
    /// The columns of RETURNING.
    pub columns: Vec<Column>,
    /// The rows before and after the change, if RETURNING can refer to them.
    pub versions: [Option<RowAlias>; 2],
    /// Set by the rewriter.
    #[serde(skip)]
    pub target: Option<Target>,
}

/// The name of OLD or NEW in RETURNING.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RowAlias {
    pub id: Id,
    pub name: String,
}

/// What a statement does to its rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Action {
    Insert(Insert, Option<Box<OnConflict>>),
    Update(Vec<Assignment>),
    Delete,
    Merge(Vec<MergeClause>),
}

/// The values of a new row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Insert {
    pub assignments: Vec<Assignment>,
    pub overriding: Option<Overriding>,
}

/// An assignment. The rewriter leaves at most one for each column, to the whole column.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Assignment {
    /// A column of the statement's relation, or a chain of fields and subscripts of one.
    pub target: Expr,
    /// The value, which has the target's type.
    pub value: Expr,
    /// True if the rewriter has supplied the column's default.
    #[serde(skip)]
    pub is_default: bool,
}

/// ON CONFLICT.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OnConflict {
    pub target: ConflictTarget,
    /// The row that was proposed for insertion.
    pub excluded: Id,
    /// Empty for DO NOTHING.
    pub assignments: Vec<Assignment>,
    pub filter: Option<Expr>,
}

/// The unique indexes whose conflicts a statement handles.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ConflictTarget {
    Any,
    /// Those with these keys, if `filter` implies their predicate.
    Key {
        keys: Vec<Expr>,
        filter: Option<Expr>,
    },
    /// That of a constraint. An index gets a new OID when it is rebuilt, so this is a name, which
    /// renaming the constraint updates.
    Constraint(String),
}

/// A WHEN clause of MERGE.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MergeClause {
    pub rows: MergeMatch,
    pub condition: Option<Expr>,
    pub action: MergeAction,
}

/// The action of a WHEN clause.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum MergeAction {
    Nothing,
    Insert(Insert),
    Update(Vec<Assignment>),
    Delete,
}

/// The relation that a statement modifies, as the rewriter has prepared it. All conditions are
/// over the statement's relation.
#[derive(Clone, Debug, PartialEq)]
pub struct Target {
    /// A table, or a view with INSTEAD OF triggers.
    pub table: TableHandle,
    /// The conditions of the views through which it is modified, innermost first.
    pub filters: Vec<TargetFilter>,
    /// The checks of written rows, in the order of their evaluation.
    pub checks: Vec<RowCheck>,
}

/// The WHERE clause of a view through which a table is modified.
#[derive(Clone, Debug, PartialEq)]
pub struct TargetFilter {
    pub condition: Option<Expr>,
    /// True for a security barrier view.
    pub is_barrier: bool,
    /// True if a check option applies to the views below, too.
    pub cascades: bool,
}

/// A condition that a row must meet, or the statement fails.
#[derive(Clone, Debug, PartialEq)]
pub struct RowCheck {
    pub event: PolicyEvent,
    /// The name of the restrictive policy or of the view.
    pub name: Option<String>,
    pub condition: Expr,
}

/// The point at which a row is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyEvent {
    /// A new row is about to be inserted.
    Insert,
    /// The new version of an updated row is about to be written.
    Update,
    /// ON CONFLICT DO UPDATE is about to update an existing row.
    Conflict,
    /// MERGE is about to update an existing row.
    MergeUpdate,
    /// MERGE is about to delete an existing row.
    MergeDelete,
    /// A row that is written through a view WITH CHECK OPTION has met its table's constraints.
    ViewCheck,
}

impl Statement {
    /// Returns the columns of the statement's result.
    pub fn columns(&self) -> &[Column] {
        match self {
            Statement::Query(query) => &query.columns,
            Statement::Modify(modify) => &modify.columns,
            Statement::Sequence { steps, result } => result.map_or(&[], |result| steps[result].columns()),
        }
    }
}

impl Modify {
    /// Returns the OID of its relation.
    pub fn oid(&self) -> Oid {
        self.relation.oid().expect("a statement modifies a catalog relation")
    }

    /// Returns the ids of the rows that have the columns of its relation.
    pub fn row_ids(&self) -> Vec<Id> {
        let excluded = match &self.action {
            Action::Insert(_, Some(conflict)) => Some(conflict.excluded),
            _ => None,
        };
        let versions = self.versions.iter().flatten().map(|version| version.id);
        [self.relation.id].into_iter().chain(excluded).chain(versions).collect()
    }
}

impl Assignment {
    pub fn new(target: Expr, value: Expr) -> Assignment {
        Assignment { target, value, is_default: false }
    }

    /// Returns the attribute number of the assigned column.
    pub fn attnum(&self) -> i16 {
        let mut root = &self.target;
        loop {
            match root.form {
                super::Form::Column(_, attnum) => return attnum,
                _ => root = &root.args[0],
            }
        }
    }
}
