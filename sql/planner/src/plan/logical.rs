//! Logical plans: what the binder produces and the optimizer's rules rewrite.
//!
//! Columns are positions in the input's row. A scan of a table yields all its columns and then the
//! row's key and `xmin`; the optimizer removes what is not needed.

use std::sync::Arc;

use super::OutputColumn;
use super::physical::{
    AggregateCall, ApplyKind, Assignment, Branch, JoinKind, MergeClause, OnConflict, RowSource, SortKey,
    Turn, WindowCall,
};
use crate::ast::{LockWait, RowLock};
use crate::catalog::TableDesc;
use crate::catalog::family::Family;
use crate::catalog::system::SystemView;
use crate::expr::Scalar;
use crate::func::Builtin;

/// A logical operator with its output columns.
#[derive(Clone, Debug)]
pub struct Plan {
    /// What it does.
    pub op: Op,
    /// Output columns.
    pub schema: Vec<OutputColumn>,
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
        /// Left side over the input row.
        left: Scalar,
        /// Comparison.
        operator: &'static Builtin,
        /// ALL.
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

/// A table of WITH that is computed once, whoever reads it how often.
#[derive(Clone, Debug)]
pub struct CommonTable {
    /// Number within the statement: what refers to it names it.
    pub number: usize,
    /// Name.
    pub name: Arc<str>,
    /// Its rows.
    pub plan: Plan,
    /// When it is computed.
    pub turn: Turn,
}

/// Logical operators. They mean what their physical namesakes do.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum Op {
    Values {
        rows: Vec<Vec<Scalar>>,
    },
    Scan {
        table: Arc<TableDesc>,
        columns: Vec<usize>,
    },
    /// The rows of several tables. Behind the columns of the named one come a row's key, which tells its table, that one's OID,
    /// and `xmin`.
    Family {
        family: Arc<Family>,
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
        input: Box<Plan>,
        predicates: Vec<Scalar>,
    },
    Project {
        input: Box<Plan>,
        exprs: Vec<Scalar>,
    },
    /// What is asked from above that may tell of its rows is asked only of those that come out. Gone when conditions have their
    /// places.
    Barrier {
        input: Box<Plan>,
    },
    Join {
        kind: JoinKind,
        left: Box<Plan>,
        right: Box<Plan>,
        on: Vec<Scalar>,
    },
    LateralJoin {
        kind: JoinKind,
        left: Box<Plan>,
        right: Box<Plan>,
        slots: Vec<(usize, Scalar)>,
        on: Vec<Scalar>,
    },
    Apply {
        input: Box<Plan>,
        subplan: Box<Plan>,
        slots: Vec<(usize, Scalar)>,
        kind: Subquery,
    },
    Conditional {
        input: Box<Plan>,
        subqueries: Vec<Branch<Plan>>,
        value: Scalar,
    },
    Aggregate {
        input: Box<Plan>,
        keys: Vec<Scalar>,
        calls: Vec<AggregateCall>,
        totals: Vec<i32>,
    },
    Sort {
        input: Box<Plan>,
        keys: Vec<SortKey>,
    },
    Limit {
        input: Box<Plan>,
        limit: Option<Scalar>,
        offset: Option<Scalar>,
        ties: Vec<Scalar>,
    },
    Distinct {
        input: Box<Plan>,
        on: Vec<Scalar>,
    },
    Append {
        inputs: Vec<Plan>,
    },
    SetOp {
        left: Box<Plan>,
        right: Box<Plan>,
        except: bool,
        all: bool,
    },
    /// The input is sorted by `partition` and `order`.
    Window {
        input: Box<Plan>,
        partition: Vec<Scalar>,
        order: Vec<SortKey>,
        calls: Vec<WindowCall>,
    },
    /// WITH RECURSIVE: `next` reads what it returned the last time, at first what `first` did, as table `number`.
    Recursive {
        number: usize,
        first: Box<Plan>,
        next: Box<Plan>,
        distinct: bool,
    },
    With {
        tables: Vec<CommonTable>,
        input: Box<Plan>,
    },
    TableOfWith {
        number: usize,
        name: Arc<str>,
        columns: Vec<usize>,
        /// Estimated rows, once the table's plan is known.
        rows: f64,
    },
    Insert {
        table: Arc<TableDesc>,
        input: Box<Plan>,
        values: Vec<Scalar>,
        on_conflict: Option<OnConflict<Plan>>,
        returning: Option<Vec<Scalar>>,
        view_checks: Box<[(String, Scalar)]>,
    },
    Update {
        table: Arc<TableDesc>,
        input: Box<Plan>,
        assignments: Vec<Assignment>,
        returning: Option<Vec<Scalar>>,
        view_checks: Box<[(String, Scalar)]>,
    },
    Delete {
        table: Arc<TableDesc>,
        input: Box<Plan>,
        returning: Option<Vec<Scalar>>,
    },
    Merge {
        table: Arc<TableDesc>,
        input: Box<Plan>,
        clauses: Vec<MergeClause>,
    },
    LockRows {
        input: Box<Plan>,
        table: Arc<TableDesc>,
        key_column: usize,
        strength: RowLock,
        wait: LockWait,
    },
}

impl Plan {
    /// One row without columns.
    pub fn single_row() -> Plan {
        Plan { op: Op::Values { rows: vec![Vec::new()] }, schema: Vec::new() }
    }

    /// The plan below an [`Op::Barrier`].
    pub fn behind_barrier(self) -> Plan {
        let schema = self.schema.clone();
        Plan { op: Op::Barrier { input: Box::new(self) }, schema }
    }

    /// The plan below a filter; no predicates: the plan itself.
    pub fn filter(self, predicates: Vec<Scalar>) -> Plan {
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
