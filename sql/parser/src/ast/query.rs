//! Queries.

use super::{Expr, FunctionCall, Ident, ObjectName, Statement, TypeName, Window};

/// A query with what surrounds its body.
#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    /// WITH.
    pub with: Vec<CommonTable>,
    /// Body.
    pub body: QueryBody,
    /// ORDER BY.
    pub order_by: Vec<OrderItem>,
    /// LIMIT or FETCH FIRST.
    pub limit: Option<Expr>,
    /// FETCH FIRST … WITH TIES.
    pub with_ties: bool,
    /// OFFSET.
    pub offset: Option<Expr>,
    /// Of a cursor, which rows are changed by (WHERE CURRENT OF).
    pub is_cursor: bool,
    /// FOR UPDATE and so on.
    pub locking: Vec<Locking>,
    /// AS OF SYSTEM TIME.
    pub as_of: Option<Expr>,
    /// Byte position.
    pub position: usize,
}

/// The body of a query.
#[derive(Clone, Debug, PartialEq)]
pub enum QueryBody {
    /// SELECT.
    Select(Box<Select>),
    /// VALUES.
    Values(Vec<Vec<Expr>>),
    /// Left-associative set operations of one precedence.
    Set {
        /// Leftmost input.
        first: Box<QueryBody>,
        /// Operators with their right inputs.
        rest: Vec<SetLink>,
    },
    /// A query in parentheses.
    Nested(Box<Query>),
}

/// A set operation with its right input.
#[derive(Clone, Debug, PartialEq)]
pub struct SetLink {
    /// Operator.
    pub operator: SetOperator,
    /// ALL.
    pub all: bool,
    /// Right input.
    pub body: QueryBody,
    /// Byte position of the operator.
    pub position: usize,
}

/// Set operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum SetOperator {
    Union,
    Intersect,
    Except,
}

/// A SELECT.
#[derive(Clone, Debug, PartialEq)]
pub struct Select {
    /// DISTINCT.
    pub distinct: Distinct,
    /// Select list.
    pub items: Vec<SelectItem>,
    /// FROM.
    pub from: Vec<TableRef>,
    /// WHERE.
    pub filter: Option<Expr>,
    /// GROUP BY.
    pub group_by: Vec<GroupItem>,
    /// GROUP BY DISTINCT.
    pub group_distinct: bool,
    /// HAVING.
    pub having: Option<Expr>,
    /// WINDOW.
    pub windows: Vec<(Ident, Window)>,
    /// Byte position.
    pub position: usize,
}

/// An item of GROUP BY.
#[derive(Clone, Debug, PartialEq)]
pub enum GroupItem {
    /// What is grouped by together; nothing: all rows are one group.
    Exprs(Vec<Expr>),
    /// `ROLLUP (…)`
    Rollup(Vec<Vec<Expr>>),
    /// `CUBE (…)`
    Cube(Vec<Vec<Expr>>),
    /// `GROUPING SETS (…)`
    Sets(Vec<GroupItem>),
}

/// Duplicates of a SELECT.
#[derive(Clone, Debug, PartialEq)]
pub enum Distinct {
    /// Kept.
    All,
    /// Removed.
    Distinct,
    /// DISTINCT ON.
    On(Vec<Expr>),
}

/// An item of a select list or of RETURNING.
#[derive(Clone, Debug, PartialEq)]
pub enum SelectItem {
    /// `*`
    Star(usize),
    /// An expression (or `t.*`, as [`super::ExprKind::Wildcard`]) and its alias.
    Expr {
        /// Expression.
        expr: Expr,
        /// Alias.
        alias: Option<Ident>,
    },
}

/// An item of ORDER BY.
#[derive(Clone, Debug, PartialEq)]
pub struct OrderItem {
    /// Expression.
    pub expr: Expr,
    /// DESC.
    pub descending: bool,
    /// NULLS FIRST, where said.
    pub nulls_first: Option<bool>,
    /// `USING ~<~` or `~>~`: texts in the order of their bytes.
    pub by_bytes: bool,
}

/// An item of FROM.
#[derive(Clone, Debug, PartialEq)]
pub enum TableRef {
    /// A table, view or common table.
    Table {
        /// Name.
        name: ObjectName,
        /// Alias.
        alias: Option<Alias>,
    },
    /// A subquery.
    Subquery {
        /// Query.
        query: Box<Query>,
        /// Alias.
        alias: Option<Alias>,
        /// LATERAL.
        lateral: bool,
        /// Byte position.
        position: usize,
    },
    /// A function, or several of ROWS FROM.
    Functions {
        /// Calls.
        calls: Vec<FunctionCall>,
        /// WITH ORDINALITY.
        ordinality: bool,
        /// Alias.
        alias: Option<Alias>,
        /// Types of the alias's column list, where given (`AS t(a int)`).
        column_types: Vec<TypeName>,
    },
    /// `TABLESAMPLE method (arguments)` of a table.
    Sampled {
        /// Table.
        table: Box<TableRef>,
        /// Method.
        method: ObjectName,
        /// Its arguments.
        args: Vec<Expr>,
        /// REPEATABLE.
        seed: Option<Expr>,
    },
    /// A join in parentheses with a name of its own.
    Renamed {
        /// Join.
        table: Box<TableRef>,
        /// Alias.
        alias: Alias,
    },
    /// Joins, left-associative.
    Joined {
        /// Leftmost input.
        first: Box<TableRef>,
        /// Joins.
        joins: Vec<JoinClause>,
    },
}

/// An alias with optional column names.
#[derive(Clone, Debug, PartialEq)]
pub struct Alias {
    /// Name.
    pub name: Ident,
    /// Column names.
    pub columns: Vec<Ident>,
}

/// A join with its right input.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinClause {
    /// Kind.
    pub kind: JoinType,
    /// Right input.
    pub right: TableRef,
    /// Condition.
    pub condition: JoinCondition,
    /// Byte position of the join's keyword.
    pub position: usize,
}

/// Kinds of joins in FROM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum JoinType {
    Inner,
    Left,
    Right,
    Full,
    Cross,
}

/// A join's condition.
#[derive(Clone, Debug, PartialEq)]
pub enum JoinCondition {
    /// CROSS JOIN.
    None,
    /// ON.
    On(Expr),
    /// USING, with a name for the columns.
    Using(Vec<Ident>, Option<Ident>),
    /// NATURAL.
    Natural,
}

/// A common table of WITH.
#[derive(Clone, Debug, PartialEq)]
pub struct CommonTable {
    /// Name and columns.
    pub alias: Alias,
    /// AS MATERIALIZED (true) or AS NOT MATERIALIZED.
    pub materialized: Option<bool>,
    /// It may refer to itself.
    pub recursive: bool,
    /// What makes its rows: a query, or a change with RETURNING.
    pub statement: Box<Statement>,
    /// SEARCH.
    pub search: Option<SearchClause>,
    /// CYCLE.
    pub cycle: Option<CycleClause>,
}

/// `SEARCH … FIRST BY … SET …`: a column that orders what a recursive table finds.
#[derive(Clone, Debug, PartialEq)]
pub struct SearchClause {
    /// BREADTH rather than DEPTH.
    pub breadth_first: bool,
    /// Columns.
    pub columns: Vec<Ident>,
    /// The new column.
    pub sequence: Ident,
    /// Byte position.
    pub position: usize,
}

/// `CYCLE … SET … USING …`: a recursive table does not go on from rows that it came from.
#[derive(Clone, Debug, PartialEq)]
pub struct CycleClause {
    /// Columns.
    pub columns: Vec<Ident>,
    /// The new column that marks a cycle.
    pub mark: Ident,
    /// Its values for a cycle and for none, where given.
    pub values: Option<(Expr, Expr)>,
    /// The new column with the way there.
    pub path: Ident,
    /// Byte position.
    pub position: usize,
}

/// A locking clause.
#[derive(Clone, Debug, PartialEq)]
pub struct Locking {
    /// How it says what it does, for messages.
    pub words: &'static str,
    /// How rows are locked.
    pub strength: RowLock,
    /// OF.
    pub tables: Vec<Ident>,
    /// What to do about locked rows.
    pub wait: LockWait,
    /// Byte position.
    pub position: usize,
}

/// How a row is locked, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowLock {
    /// The row stays, with its key.
    KeyShare,
    /// The row stays as it is.
    Share,
    /// Nobody else changes the row, or relies on its values.
    NoKeyUpdate,
    /// Nor on its being there.
    Update,
}

/// What to do about locked rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum LockWait {
    Block,
    NoWait,
    SkipLocked,
}
