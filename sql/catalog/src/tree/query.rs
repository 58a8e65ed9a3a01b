//! The queries of the query tree, and their FROM clauses.

use std::sync::Arc;

use cairn_sql_parser::ast::{Frame, JoinType, LockWait, RowLock, SetOperator};
use cairn_sql_types::{Oid, Type};
use serde::{Deserialize, Serialize};

use super::definition::stored_type;
use super::{Expr, Form, Id, NO_POSITION, Node, Statement, is_default};
use crate::TableDesc;

/// A SELECT, VALUES list or set operation, with the clauses that may follow any of them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Query {
    pub id: Id,
    #[serde(default, skip_serializing_if = "is_default")]
    pub with: Vec<Cte>,
    pub body: Body,
    pub columns: Vec<Column>,
    /// [`Form::SortKey`]s. A key that is also an output column is a [`Form::Output`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub order: Vec<Expr>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub limit: Option<Expr>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub offset: Option<Expr>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub with_ties: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub locking: Vec<Locking>,
    /// True for a cursor's query, whose plan also returns the keys of its rows.
    #[serde(skip)]
    pub is_cursor: bool,
}

/// An output column.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Column {
    pub name: String,
    #[serde(with = "stored_type")]
    pub ty: Type,
}

/// The source of a query's rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Body {
    Select(Box<Select>),
    Values(Vec<Vec<Expr>>),
    /// Set operations, applied from left to right.
    Set(Box<Query>, Vec<SetLink>),
    /// A query in parentheses.
    Nested(Box<Query>),
}

/// A set operator with its right operand.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SetLink {
    pub operator: SetOperator,
    pub all: bool,
    pub query: Query,
    /// The result's columns, to whose types both operands are cast.
    pub columns: Vec<Column>,
}

/// The clauses of a SELECT.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Select {
    #[serde(skip_serializing_if = "is_default")]
    pub distinct: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub distinct_on: Vec<Expr>,
    pub items: Vec<Expr>,
    pub from: Vec<FromItem>,
    #[serde(skip_serializing_if = "is_default")]
    pub filter: Option<Expr>,
    /// True if it has GROUP BY, HAVING or aggregates.
    #[serde(skip_serializing_if = "is_default")]
    pub is_grouped: bool,
    /// The distinct expressions of GROUP BY.
    #[serde(skip_serializing_if = "is_default")]
    pub keys: Vec<Expr>,
    #[serde(skip_serializing_if = "is_default")]
    pub group_by: Vec<GroupItem>,
    /// GROUP BY DISTINCT.
    #[serde(skip_serializing_if = "is_default")]
    pub group_distinct: bool,
    /// The tables whose other columns it uses because it groups by their primary key.
    #[serde(skip_serializing_if = "is_default")]
    pub grouped_tables: Vec<Oid>,
    #[serde(skip_serializing_if = "is_default")]
    pub having: Option<Expr>,
    /// The windows of the WINDOW clause, then those of the calls.
    #[serde(skip_serializing_if = "is_default")]
    pub windows: Vec<Window>,
}

/// An item of GROUP BY, over indexes into [`Select::keys`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum GroupItem {
    Keys(Vec<usize>),
    Rollup(Vec<Vec<usize>>),
    Cube(Vec<Vec<usize>>),
    Sets(Vec<GroupItem>),
}

/// A window, including the clauses that it inherits.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Window {
    /// The name in the WINDOW clause.
    pub name: Option<String>,
    /// The index of the window that it refines.
    pub base: Option<usize>,
    pub partition: Vec<Expr>,
    /// [`Form::SortKey`]s.
    pub order: Vec<Expr>,
    pub frame: Option<Frame<Expr>>,
}

/// A locking clause, such as FOR UPDATE.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Locking {
    pub strength: RowLock,
    pub wait: LockWait,
    /// The items of the query's own FROM clause that it applies to.
    pub relations: Vec<Id>,
}

/// A common table expression.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Cte {
    pub id: Id,
    pub name: String,
    pub column_aliases: Vec<String>,
    pub materialized: Option<bool>,
    /// True if its clause has the keyword RECURSIVE.
    pub allows_recursion: bool,
    /// True if the statement is a UNION whose last operand references the CTE.
    pub is_recursive: bool,
    pub statement: Statement,
    pub search: Option<Search>,
    pub cycle: Option<Cycle>,
}

/// The SEARCH clause of a CTE, which adds the column `sequence`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Search {
    pub breadth_first: bool,
    /// Indexes into the CTE's columns.
    pub columns: Vec<usize>,
    pub sequence: String,
}

/// The CYCLE clause of a CTE, which adds the columns `mark` and `path`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Cycle {
    /// Indexes into the CTE's columns.
    pub columns: Vec<usize>,
    pub mark: String,
    pub path: String,
    /// The marks for a cycle and for no cycle.
    pub values: [Expr; 2],
}

/// An item of a FROM list, or an input of a join.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum FromItem {
    Relation(Box<Relation>),
    Join(Box<Join>),
}

/// A join.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Join {
    pub id: Id,
    pub kind: JoinType,
    pub left: FromItem,
    pub right: FromItem,
    /// The condition. That of USING has one comparison for each of its columns.
    pub on: Option<Expr>,
    /// The names of the columns of USING or NATURAL.
    pub using: Vec<String>,
    pub using_alias: Option<String>,
    pub alias: Option<String>,
    pub column_aliases: Vec<String>,
}

/// A FROM item other than a join.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Relation {
    pub id: Id,
    pub source: Source,
    #[serde(default, skip_serializing_if = "is_default")]
    pub alias: Option<String>,
    /// Column numbers with their aliases.
    #[serde(default, skip_serializing_if = "is_default")]
    pub column_aliases: Vec<(i16, String)>,
    /// The conditions of row-level security, which the rewriter adds. They are evaluated before
    /// any other expression sees a row.
    #[serde(skip)]
    pub policies: Vec<Expr>,
}

/// The source of a relation's rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Source {
    /// A table, view, sequence or system view.
    Table {
        oid: Oid,
        only: bool,
        sample: Option<Box<Sample>>,
    },
    Subquery {
        query: Box<Query>,
        lateral: bool,
    },
    Cte(Id),
    /// A transition table of a trigger, by name.
    Transition(String),
    /// Functions whose rows advance in lockstep.
    Functions {
        calls: Vec<TableCall>,
        ordinality: bool,
    },
    JsonTable(Box<JsonTable>),
    /// A view that the rewriter has expanded.
    #[serde(skip)]
    View {
        view: TableHandle,
        query: Box<Query>,
    },
}

/// A descriptor in a rewritten tree. Handles of one relation are equal.
#[derive(Clone, Debug)]
pub struct TableHandle(pub Arc<TableDesc>);

impl PartialEq for TableHandle {
    fn eq(&self, other: &TableHandle) -> bool {
        self.0.id == other.0.id
    }
}

/// A TABLESAMPLE clause.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    pub method: String,
    pub percentage: Expr,
    pub seed: Option<Expr>,
}

/// A function in FROM.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableCall {
    pub value: Expr,
    /// Its columns when it was bound.
    pub columns: Vec<Column>,
    /// If it returns a named row type, the number of the field behind each column.
    pub fields: Vec<i16>,
    /// True if the columns come from a column definition list.
    pub has_definitions: bool,
}

/// JSON_TABLE.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JsonTable {
    /// The document, then the PASSING values.
    pub args: Vec<Expr>,
    /// The names of the PASSING values.
    pub passing: Vec<String>,
    /// The row paths, in preorder.
    pub paths: Vec<JsonRowPath>,
    pub raises_errors: bool,
}

/// A row path of JSON_TABLE.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JsonRowPath {
    /// The index of the path that it is nested in.
    pub parent: Option<usize>,
    pub path: Expr,
    pub name: Option<String>,
    /// Each column's name and query, whose document is [`Form::Operand`] 0. `None` stands for FOR
    /// ORDINALITY.
    pub columns: Vec<(String, Option<Expr>)>,
}

/// Returns the relations of a FROM list, from left to right.
pub fn relations(from: &[FromItem]) -> Vec<&Relation> {
    let (mut found, mut rest): (_, Vec<&FromItem>) = (Vec::new(), from.iter().rev().collect());
    while let Some(item) = rest.pop() {
        match item {
            FromItem::Relation(relation) => found.push(&**relation),
            FromItem::Join(join) => rest.extend([&join.right, &join.left]),
        }
    }
    found
}

impl Query {
    /// Creates a query without further clauses.
    pub fn new(id: Id, body: Body, columns: Vec<Column>) -> Query {
        Query {
            id,
            with: Vec::new(),
            body,
            columns,
            order: Vec::new(),
            limit: None,
            offset: None,
            with_ties: false,
            locking: Vec::new(),
            is_cursor: false,
        }
    }

    pub fn select(&self) -> Option<&Select> {
        match &self.body {
            Body::Select(select) => Some(select),
            _ => None,
        }
    }

    /// Returns true if it has a clause besides its body.
    pub fn has_clauses(&self) -> bool {
        !(self.with.is_empty() && self.order.is_empty() && self.locking.is_empty())
            || self.limit.is_some()
            || self.offset.is_some()
    }

    /// Returns the text position of the output column with this index.
    pub fn item_position(&self, index: usize) -> usize {
        let items = match &self.body {
            Body::Select(select) => &select.items,
            Body::Values(rows) => &rows[0],
            Body::Set(query, _) | Body::Nested(query) => return query.item_position(index),
        };
        items.get(index).map_or(NO_POSITION, |item| item.position)
    }

    /// Returns the expressions of a SELECT that are evaluated after grouping.
    pub fn outputs(&self) -> impl Iterator<Item = &Expr> {
        self.select().into_iter().flat_map(|select| {
            let windows = select.windows.iter().flat_map(Window::exprs);
            select
                .items
                .iter()
                .chain(&select.distinct_on)
                .chain(&self.order)
                .chain(windows)
                .chain(&select.having)
        })
    }

    /// Returns the column and whole-row references that a grouped SELECT evaluates for each group
    /// although it does not group by them. Each comes with whether it is inside a subquery.
    /// The rows `joined` count as relations of the query.
    pub fn ungrouped(&self, joined: &[Id]) -> Vec<(&Expr, bool)> {
        let Some(select) = self.select() else { return Vec::new() };
        let own: Vec<Id> = relations(&select.from)
            .iter()
            .map(|relation| relation.id)
            .chain(joined.iter().copied())
            .collect();
        let mut rest: Vec<_> = self.outputs().map(|expr| (Node::Expr(expr), false)).collect();
        let mut found = Vec::new();
        rest.reverse();
        while let Some((node, is_nested)) = rest.pop() {
            let start = rest.len();
            match node {
                // As in PostgreSQL, a subquery can use only the keys that are plain columns.
                Node::Expr(expr)
                    if (!is_nested || expr.form.relation().is_some()) && select.keys.contains(expr) => {}
                Node::Expr(expr) => match expr.form {
                    Form::Column(id, _) | Form::WholeRow(id) if own.contains(&id) => {
                        found.push((expr, is_nested))
                    }
                    Form::Aggregate { query, within_group, .. } if query == self.id => {
                        let direct = expr.call_parts().0.iter().filter(|_| within_group);
                        rest.extend(direct.map(|arg| (Node::Expr(arg), is_nested)));
                    }
                    Form::Grouping(query) if query == self.id => {}
                    _ => node.for_each_child(&mut |child| rest.push((child, is_nested))),
                },
                _ => node.for_each_child(&mut |child| rest.push((child, true))),
            }
            rest[start..].reverse();
        }
        found
    }
}

impl Window {
    /// Returns its keys and frame offsets.
    pub fn exprs(&self) -> impl Iterator<Item = &Expr> {
        self.partition.iter().chain(&self.order).chain(self.frame.iter().flat_map(Frame::offsets))
    }
}

impl Locking {
    /// Returns the clause's keywords.
    pub fn keywords(&self) -> &'static str {
        match self.strength {
            RowLock::KeyShare => "FOR KEY SHARE",
            RowLock::Share => "FOR SHARE",
            RowLock::NoKeyUpdate => "FOR NO KEY UPDATE",
            RowLock::Update => "FOR UPDATE",
        }
    }
}

impl Relation {
    pub fn new(id: Id, source: Source) -> Relation {
        Relation { id, source, alias: None, column_aliases: Vec::new(), policies: Vec::new() }
    }

    /// Returns the OID of a catalog relation.
    pub fn oid(&self) -> Option<Oid> {
        match &self.source {
            Source::Table { oid, .. } => Some(*oid),
            Source::View { view, .. } => Some(view.0.id),
            _ => None,
        }
    }

    /// Returns true if a locking clause without OF applies to it.
    pub fn is_lockable(&self) -> bool {
        matches!(self.source, Source::Table { .. } | Source::Subquery { .. } | Source::View { .. })
    }
}

impl From<Relation> for FromItem {
    fn from(relation: Relation) -> FromItem {
        FromItem::Relation(Box::new(relation))
    }
}
