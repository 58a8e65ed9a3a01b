//! The recheck of a row that another transaction has changed since the statement's snapshot, as in
//! PostgreSQL's EvalPlanQual.
//!
//! A recheck computes one input row of an UPDATE, DELETE, MERGE or LockRows operator again. It uses
//! the newest versions of the locked rows, and the same rows of all other relations. Its steps work
//! on *variables*, which `Scalar::Column` refers to. They start with the values of the input row.

use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::inheritance_tree::InheritanceTree;
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{LockWait, RowLock};

use super::physical::{LazySubquery, Node};

/// How to compute an operator's input row from new versions of the rows that it locks.
#[derive(Clone, Debug, Default)]
pub struct Recheck {
    /// The tables whose rows are locked. Empty if the input cannot be rechecked, so that the
    /// statement must restart.
    pub tables: Vec<RecheckTable>,
    /// Whether it serves several LockRows operators.
    pub is_shared: bool,
    pub steps: Vec<RecheckStep>,
    pub exprs: Vec<RecheckExpr>,
    /// The variable of each column of the input row.
    pub row: Vec<usize>,
    /// The variables whose initial values the steps read.
    pub carried: Vec<usize>,
    /// The positions in the input row that hold only the length of their variable.
    pub lengths: Vec<usize>,
    pub variable_count: usize,
    /// The number of correlation slots that the execution context needs.
    pub slot_count: usize,
}

/// The scan of a table whose rows are locked.
#[derive(Clone, Debug)]
pub struct RecheckTable {
    pub table: Arc<TableDesc>,
    /// Set if the scan includes partitions or children.
    pub tree: Option<Arc<InheritanceTree>>,
    /// Each column of the logical scan, with its variable.
    pub columns: Vec<(usize, usize)>,
    /// The variable of the row's key.
    pub key: usize,
    /// The lock that the row has at least.
    pub strength: RowLock,
    pub wait: LockWait,
}

/// A step, which passes or rejects the row. `expr` is an index into [`Recheck::exprs`].
#[derive(Clone, Debug)]
pub enum RecheckStep {
    /// Assigns the variables of one of [`Recheck::tables`]. Rejects a deleted row.
    Fetch {
        table: usize,
    },
    Compute {
        variable: usize,
        expr: usize,
    },
    SetSlot {
        slot: usize,
        expr: usize,
    },
    /// Rejects the row unless the condition is true.
    Test {
        expr: usize,
    },
    /// Passes if both sides and `on` do. Otherwise it keeps a preserved side that has passed, and
    /// sets the variables of the other to NULL.
    OuterJoin {
        sides: [JoinSide; 2],
        on: Vec<RecheckStep>,
    },
}

/// An input of [`RecheckStep::OuterJoin`].
#[derive(Clone, Debug)]
pub struct JoinSide {
    pub steps: Vec<RecheckStep>,
    pub variables: Vec<usize>,
    /// Whether the join returns the side's rows that have no match.
    pub is_preserved: bool,
    pub has_locked_table: bool,
}

/// An expression over the variables.
#[derive(Clone, Debug)]
pub struct RecheckExpr {
    pub value: Scalar,
    pub subqueries: Vec<LazySubquery<Node>>,
    /// If set, the earlier result stands while these variables keep their values. That avoids
    /// repeating a subquery, which may be expensive or lock rows.
    pub depends_on: Option<Vec<usize>>,
}
