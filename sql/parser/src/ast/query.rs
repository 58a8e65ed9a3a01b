//! AST for queries: SELECT, VALUES, set operations, FROM items, CTEs and locking clauses.

use serde::{Deserialize, Serialize};

use super::{Expr, FunctionCall, Ident, ObjectName, Statement, TypeName, Window};

/// A query body with its WITH, ORDER BY, LIMIT and locking clauses.
#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    pub with: Vec<CommonTableExpr>,
    pub body: QueryBody,
    pub order_by: Vec<OrderItem>,
    /// LIMIT or FETCH FIRST.
    pub limit: Option<Expr>,
    /// FETCH FIRST … WITH TIES.
    pub with_ties: bool,
    pub offset: Option<Expr>,
    /// True for the query of a cursor, whose rows may be updated or deleted with WHERE CURRENT OF.
    pub is_cursor: bool,
    /// The locking clauses, such as FOR UPDATE.
    pub locking: Vec<LockingClause>,
    /// AS OF SYSTEM TIME.
    pub as_of: Option<Expr>,
    pub position: usize,
}

impl Query {
    /// Creates a query that has no clauses besides its body.
    pub fn new(body: QueryBody, position: usize) -> Query {
        Query {
            with: Vec::new(),
            body,
            order_by: Vec::new(),
            limit: None,
            with_ties: false,
            offset: None,
            is_cursor: false,
            locking: Vec::new(),
            as_of: None,
            position,
        }
    }
}

/// The body of a query.
#[derive(Clone, Debug, PartialEq)]
pub enum QueryBody {
    Select(Box<Select>),
    Values(Vec<Vec<Expr>>),
    /// Left-associative set operations of one precedence.
    Set {
        first: Box<QueryBody>,
        /// Each following operator with its right input.
        rest: Vec<SetLink>,
    },
    /// A query in parentheses.
    Nested(Box<Query>),
}

/// A set operation with its right input.
#[derive(Clone, Debug, PartialEq)]
pub struct SetLink {
    pub operator: SetOperator,
    pub all: bool,
    pub body: QueryBody,
    /// Byte position of the operator.
    pub position: usize,
}

/// Set operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum SetOperator {
    Union,
    Intersect,
    Except,
}

/// A SELECT.
#[derive(Clone, Debug, PartialEq)]
pub struct Select {
    pub distinct: Distinct,
    /// Select list.
    pub items: Vec<SelectItem>,
    pub from: Vec<TableRef>,
    /// WHERE.
    pub filter: Option<Expr>,
    pub group_by: Vec<GroupItem>,
    /// GROUP BY DISTINCT.
    pub group_distinct: bool,
    pub having: Option<Expr>,
    /// WINDOW.
    pub windows: Vec<(Ident, Window)>,
    pub position: usize,
}

/// An item of GROUP BY.
#[derive(Clone, Debug, PartialEq)]
pub enum GroupItem {
    /// Expressions that are grouped as a unit. An empty list is the empty grouping set.
    Exprs(Vec<Expr>),
    /// `ROLLUP (…)`
    Rollup(Vec<Vec<Expr>>),
    /// `CUBE (…)`
    Cube(Vec<Vec<Expr>>),
    /// `GROUPING SETS (…)`
    Sets(Vec<GroupItem>),
}

/// The DISTINCT clause of a SELECT.
#[derive(Clone, Debug, PartialEq)]
pub enum Distinct {
    /// Duplicates are kept.
    All,
    /// Duplicates are removed.
    Distinct,
    /// DISTINCT ON.
    On(Vec<Expr>),
}

/// An item of a select list or of RETURNING.
#[derive(Clone, Debug, PartialEq)]
pub enum SelectItem {
    /// `*`, with its byte offset.
    Star(usize),
    /// An expression (or `t.*`, as [`super::ExprKind::Wildcard`]) and its alias.
    Expr { expr: Expr, alias: Option<Ident> },
}

/// The names by which a RETURNING list refers to the old and the new row.
#[derive(Clone, Debug, PartialEq)]
pub struct ReturningRows {
    /// The aliases in `WITH (OLD AS ..., NEW AS ...)`, in this order.
    pub aliases: [Option<Ident>; 2],
    /// Byte offset of RETURNING.
    pub position: usize,
}

impl ReturningRows {
    /// Returns the effective names. Each has its own position inside the keyword RETURNING.
    pub fn names(&self) -> [Ident; 2] {
        std::array::from_fn(|n| {
            let name = self.aliases[n].as_ref().map_or(["old", "new"][n], |alias| &alias.name);
            Ident { name: name.to_owned(), position: self.position + n }
        })
    }
}

/// An item of ORDER BY.
#[derive(Clone, Debug, PartialEq)]
pub struct OrderItem {
    pub expr: Expr,
    /// DESC.
    pub descending: bool,
    /// NULLS FIRST (true) or NULLS LAST (false), if specified.
    pub nulls_first: Option<bool>,
    /// True for `USING ~<~` or `USING ~>~`, which sort text bytewise.
    pub by_bytes: bool,
}

/// An item of FROM.
#[derive(Clone, Debug, PartialEq)]
pub enum TableRef {
    /// A table, view or CTE.
    Table { name: ObjectName, alias: Option<Alias> },
    /// A subquery. The parser generates an alias if the text has none.
    Subquery { query: Box<Query>, alias: Alias, lateral: bool, position: usize },
    /// A function call, or several calls in ROWS FROM.
    Functions {
        calls: Vec<FunctionCall>,
        /// WITH ORDINALITY.
        ordinality: bool,
        alias: Option<Alias>,
        /// The types in a column definition list, as in `AS t(a int)`.
        column_types: Vec<TypeName>,
        /// For ROWS FROM, the column definition list of each call, which may be empty.
        definitions: Vec<Vec<(Ident, TypeName)>>,
    },
    /// A table with `TABLESAMPLE method (arguments)`.
    Sampled {
        table: Box<TableRef>,
        method: ObjectName,
        args: Vec<Expr>,
        /// REPEATABLE.
        seed: Option<Expr>,
    },
    /// A parenthesized join with an alias.
    AliasedJoin { table: Box<TableRef>, alias: Alias },
    /// Joins, left-associative.
    Joined { first: Box<TableRef>, joins: Vec<JoinClause> },
}

/// An alias with optional column names.
#[derive(Clone, Debug, PartialEq)]
pub struct Alias {
    pub name: Ident,
    pub columns: Vec<Ident>,
}

/// A join with its right input.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinClause {
    pub kind: JoinType,
    pub right: TableRef,
    pub condition: JoinCondition,
    /// Byte position of the join's keyword.
    pub position: usize,
}

/// Kinds of joins in FROM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    On(Expr),
    /// The USING columns, and the optional join alias (`USING (...) AS alias`).
    Using(Vec<Ident>, Option<Ident>),
    Natural,
}

/// A common table expression (CTE) in a WITH clause.
#[derive(Clone, Debug, PartialEq)]
pub struct CommonTableExpr {
    /// Name and columns.
    pub alias: Alias,
    /// AS MATERIALIZED (true) or AS NOT MATERIALIZED (false), if specified.
    pub materialized: Option<bool>,
    /// True under WITH RECURSIVE, where the CTE may refer to itself.
    pub recursive: bool,
    /// A query or a data-modifying statement.
    pub statement: Box<Statement>,
    pub search: Option<SearchClause>,
    pub cycle: Option<CycleClause>,
}

/// `SEARCH ... FIRST BY ... SET ...`: adds a column that gives the search order of a recursive CTE.
#[derive(Clone, Debug, PartialEq)]
pub struct SearchClause {
    /// True for BREADTH FIRST, false for DEPTH FIRST.
    pub breadth_first: bool,
    pub columns: Vec<Ident>,
    /// Name of the added ordering column.
    pub sequence: Ident,
    pub position: usize,
}

/// `CYCLE ... SET ... USING ...`: stops a recursive CTE from expanding a row that is already on its
/// path.
#[derive(Clone, Debug, PartialEq)]
pub struct CycleClause {
    pub columns: Vec<Ident>,
    /// Name of the added column that marks a cycle.
    pub mark: Ident,
    /// The mark values for "cycle" (TO) and "no cycle" (DEFAULT), if given.
    pub values: Option<(Expr, Expr)>,
    /// Name of the added column that holds the path.
    pub path: Ident,
    pub position: usize,
}

/// A locking clause, such as FOR UPDATE.
#[derive(Clone, Debug, PartialEq)]
pub struct LockingClause {
    /// The clause's keywords, for error messages.
    pub keywords: &'static str,
    pub strength: RowLock,
    /// OF.
    pub tables: Vec<Ident>,
    pub wait: LockWait,
    pub position: usize,
}

/// Row-level lock modes, from weakest to strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RowLock {
    /// Blocks deletion of the row and updates of its key.
    KeyShare,
    /// Blocks all updates and deletion of the row.
    Share,
    /// Like `Share`, but also conflicts with `Share` and with itself.
    NoKeyUpdate,
    /// Conflicts with all modes, including `KeyShare`.
    Update,
}

/// What a locking clause does when a row is already locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum LockWait {
    Block,
    NoWait,
    SkipLocked,
}
