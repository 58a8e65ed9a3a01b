//! Logical plans: the output of [`crate::lower`], which the optimizer rewrites.
//!
//! At first, the schema lists [`OutputColumn`]s, and expressions refer to columns by
//! position in the input row. The optimizer replaces both with column ids (`optimize::columns`).
//!
//! A table scan returns all columns, then the row's key and `xmin`. The optimizer removes unused
//! columns.

use std::ops::Range;
use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::inheritance_tree::InheritanceTree;
use cairn_sql_catalog::system::SystemView;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::Builtin;
use cairn_sql_parser::ast::{LockWait, RowLock};

use super::OutputColumn;
use super::physical::{
    AggregateCall, ApplyKind, Assignment, CteTiming, JoinKind, LazySubquery, MergeClause, OnConflict,
    RowSource, SortKey, WindowCall,
};

/// A logical operator with its output columns.
#[derive(Clone, Debug)]
pub struct Plan<C = OutputColumn> {
    pub op: Op<C>,
    pub schema: Vec<C>,
}

/// How an [`Op::Apply`] combines its input row with the subplan's rows.
#[derive(Clone, Debug)]
pub enum Subquery {
    /// Appends the single value.
    Scalar,
    /// Appends whether there is a row.
    Exists,
    /// Appends `left operator ANY|ALL (subplan)`.
    Quantified {
        /// The left operand, over the input row.
        left: Scalar,
        /// The comparison operator.
        operator: &'static Builtin,
        /// True for ALL, false for ANY.
        all: bool,
    },
    /// Appends an array of the values.
    Array,
}

impl From<Subquery> for ApplyKind {
    fn from(kind: Subquery) -> ApplyKind {
        match kind {
            Subquery::Scalar => ApplyKind::Scalar,
            Subquery::Exists => ApplyKind::Exists,
            Subquery::Quantified { left, operator, all } => ApplyKind::Quantified { left, operator, all },
            Subquery::Array => ApplyKind::Array,
        }
    }
}

/// A materialized CTE, which is computed once for all references.
#[derive(Clone, Debug)]
pub struct LogicalCte<C = OutputColumn> {
    /// Id within the statement, by which scans refer to it.
    pub number: usize,
    pub name: Arc<str>,
    pub plan: Plan<C>,
    pub timing: CteTiming,
}

/// Logical operators. See the physical operators of the same names for their semantics.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum Op<C = OutputColumn> {
    Values {
        rows: Vec<Vec<Scalar>>,
    },
    Scan {
        table: Arc<TableDesc>,
        columns: Vec<usize>,
    },
    /// Scans an inheritance tree. Returns the root's columns, then the row's key (which also
    /// identifies its table), the table's OID, `xmin` and `ctid`.
    TreeScan {
        tree: Arc<InheritanceTree>,
        columns: Vec<usize>,
    },
    SystemScan {
        view: &'static SystemView,
        columns: Vec<usize>,
    },
    FunctionScan {
        sources: Vec<RowSource>,
        ordinality: bool,
    },
    Filter {
        input: Box<Plan<C>>,
        predicates: Vec<Scalar>,
    },
    Project {
        input: Box<Plan<C>>,
        exprs: Vec<Scalar>,
    },
    /// A security barrier: conditions that could leak row contents are not pushed below it.
    Barrier {
        input: Box<Plan<C>>,
    },
    Join {
        kind: JoinKind,
        left: Box<Plan<C>>,
        right: Box<Plan<C>>,
        on: Vec<Scalar>,
    },
    LateralJoin {
        kind: JoinKind,
        left: Box<Plan<C>>,
        right: Box<Plan<C>>,
        slots: Vec<(usize, Scalar)>,
        on: Vec<Scalar>,
    },
    Apply {
        input: Box<Plan<C>>,
        subplan: Box<Plan<C>>,
        slots: Vec<(usize, Scalar)>,
        kind: Subquery,
    },
    Conditional {
        input: Box<Plan<C>>,
        subqueries: Vec<LazySubquery<Plan<C>>>,
        value: Scalar,
    },
    Aggregate {
        input: Box<Plan<C>>,
        keys: Vec<Scalar>,
        calls: Vec<AggregateCall>,
        empty_sets: Vec<i32>,
    },
    Sort {
        input: Box<Plan<C>>,
        keys: Vec<SortKey>,
    },
    Limit {
        input: Box<Plan<C>>,
        limit: Option<Scalar>,
        offset: Option<Scalar>,
        ties: Vec<Scalar>,
    },
    Distinct {
        input: Box<Plan<C>>,
        on: Vec<Scalar>,
    },
    Append {
        inputs: Vec<Plan<C>>,
    },
    SetOp {
        left: Box<Plan<C>>,
        right: Box<Plan<C>>,
        except: bool,
        all: bool,
    },
    /// The input is sorted by `partition` and `order`.
    Window {
        input: Box<Plan<C>>,
        partition: Vec<Scalar>,
        order: Vec<SortKey>,
        calls: Vec<WindowCall>,
    },
    /// WITH RECURSIVE. `next` reads the rows of the previous iteration, initially those of `first`,
    /// as the CTE `number`.
    Recursive {
        number: usize,
        first: Box<Plan<C>>,
        next: Box<Plan<C>>,
        distinct: bool,
    },
    With {
        tables: Vec<LogicalCte<C>>,
        input: Box<Plan<C>>,
    },
    CteScan {
        number: usize,
        name: Arc<str>,
        columns: Vec<usize>,
    },
    Insert {
        table: Arc<TableDesc>,
        input: Box<Plan<C>>,
        values: Vec<Scalar>,
        on_conflict: Option<OnConflict<Plan<C>>>,
        returning: Option<Vec<Scalar>>,
        checks: Range<usize>,
    },
    Update {
        table: Arc<TableDesc>,
        input: Box<Plan<C>>,
        assignments: Vec<Assignment>,
        returning: Option<Vec<Scalar>>,
        checks: Range<usize>,
    },
    Delete {
        table: Arc<TableDesc>,
        input: Box<Plan<C>>,
        returning: Option<Vec<Scalar>>,
    },
    Merge {
        table: Arc<TableDesc>,
        input: Box<Plan<C>>,
        clauses: Vec<MergeClause>,
        returning: Option<Vec<Scalar>>,
        checks: Range<usize>,
    },
    LockRows {
        input: Box<Plan<C>>,
        table: Arc<TableDesc>,
        key_column: usize,
        strength: RowLock,
        wait: LockWait,
    },
}

impl<C: Clone> Plan<C> {
    /// Returns a plan that produces one row with no columns.
    pub fn single_row() -> Plan<C> {
        Plan { op: Op::Values { rows: vec![Vec::new()] }, schema: Vec::new() }
    }

    /// Adds an [`Op::Barrier`] on top of the plan.
    pub fn behind_barrier(self) -> Plan<C> {
        let schema = self.schema.clone();
        Plan { op: Op::Barrier { input: Box::new(self) }, schema }
    }

    /// Adds a filter on top of the plan, unless `predicates` is empty.
    pub fn filter(self, predicates: Vec<Scalar>) -> Plan<C> {
        if predicates.is_empty() {
            return self;
        }
        let schema = self.schema.clone();
        Plan { op: Op::Filter { input: Box::new(self), predicates }, schema }
    }
}

/// Name of a constant column added to the nullable side of an outer join. It is NULL exactly where
/// the join found no row, which tells a missing row from a row of NULLs.
pub const ROW_MARKER: &str = "?present?";
