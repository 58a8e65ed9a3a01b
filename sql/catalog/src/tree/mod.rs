//! The query tree: a statement whose names and types are resolved, like PostgreSQL's `Query`.
//!
//! The binder builds it, the rewriter expands views, rules and policies in it, and the planner
//! lowers it to a plan. The catalog stores it for every definition ([`Definition`]), and prints,
//! compares and collects dependencies from it.
//!
//! The tree identifies relations, types, functions, operators and collations by OID, and columns
//! and fields by number, so no rename changes its meaning. Every implicit cast is a node. Nothing
//! is folded or moved: subqueries, aggregates and calls stay where the statement has them.
//!
//! Queries, FROM items and CTEs have an [`Id`], by which expressions refer to them. The binder
//! numbers them by how many are in scope, so an inner one hides an outer one with the same number,
//! and identical subqueries of one clause are equal trees.

mod definition;
mod expr;
mod modify;
mod query;
mod stored;
mod walk;

pub use definition::Definition;
pub use expr::{
    Behavior, Bound, Call, CallStyle, Cast, CastBy, Constant, Expr, Form, Function, JsonOptions, Subquery,
    SubqueryKind, Syntax,
};
pub use modify::{
    Action, Assignment, ConflictTarget, Insert, MergeAction, MergeClause, Modify, OnConflict, PolicyEvent,
    RowAlias, RowCheck, Statement, Target, TargetFilter,
};
pub use query::{
    Body, Column, Cte, Cycle, FromItem, GroupItem, Join, JsonRowPath, JsonTable, Locking, Query, Relation,
    Sample, Search, Select, SetLink, Source, TableCall, TableHandle, Window, relations,
};
pub use stored::{columns_in, objects_in, remap_columns};
pub use walk::{Node, NodeMut};

/// The number of a query, FROM item or CTE within a statement.
pub type Id = u32;

/// The row of an expression that belongs to a table or domain, or OLD in a rule or trigger.
pub const ROW: Id = 0;

/// NEW in a rule or trigger.
pub const NEW_ROW: Id = 1;

/// The text position of a node that does not appear in the client's statement.
pub const NO_POSITION: usize = usize::MAX;

/// The numbers of the system columns other than `tableoid`, as in PostgreSQL.
pub const CTID_ATTNUM: i16 = -1;
pub const XMIN_ATTNUM: i16 = -2;
pub const XMAX_ATTNUM: i16 = -4;

/// The number of `cairn_commit_timestamp`, a system column that PostgreSQL lacks.
pub const COMMIT_TIMESTAMP_ATTNUM: i16 = -50;

/// The number of a pseudo-column that is NULL if and only if its row does not exist.
pub const PRESENT_ATTNUM: i16 = -100;

fn no_position() -> usize {
    NO_POSITION
}

/// Returns true for a field that the stored form omits.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
