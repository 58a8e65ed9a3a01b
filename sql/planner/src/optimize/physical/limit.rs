//! Plans LIMIT, and tells the operators below it how many rows it can use.

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{Comparison, comparison_operator};
use cairn_sql_parser::ast::LockWait;
use cairn_sql_types::{Datum, TypeKind};

use super::{Path, PhysicalPlanner};
use crate::optimize::access::RequiredProperties;
use crate::optimize::columns::{IdPlan, all_to_positions};
use crate::optimize::cost::operators::cost_of_rows;
use crate::optimize::walk::any_operator;
use crate::plan::logical::Op as Logical;
use crate::plan::parameter_folding::depends_only_on_parameters;
use crate::plan::physical::{JoinKind, Node, Op};

/// Scan limit hint for a locking query that probably needs only a few rows.
const LOCKING_SCAN_ROWS: u64 = 16;
/// Assumed value of a LIMIT or OFFSET that is not known at planning time.
const DEFAULT_LIMIT: f64 = 100.0;
/// Smaller values of a LIMIT or OFFSET parameter share one plan.
const MIN_ASSUMED_COUNT: i64 = 4;

impl PhysicalPlanner<'_> {
    pub(super) fn limit(&self, plan: &IdPlan) -> Path {
        let Logical::Limit { input, limit, offset, ties } = &plan.op else {
            unreachable!("the plan is a limit")
        };
        let estimate = |count: &Option<Scalar>| match self.cx.estimator().value(count.as_ref()?) {
            Some(value) => value.as_i64().map(|count| count.max(0) as f64),
            None => Some(DEFAULT_LIMIT),
        };
        let returned = estimate(limit);
        let read = returned.map(|rows| rows + estimate(offset).unwrap_or(0.0));
        let bound = row_bound(limit, offset);
        let is_constant = bound.as_ref().and_then(constant_count).is_some();
        let sorts = || any_operator(input, |op| matches!(op, Logical::Sort { .. }));
        let assumed = if !is_constant && sorts() { self.assume_row_bound(limit, offset) } else { None };
        let mut path = match (&bound.clone().or(assumed.map(count_expr)), read) {
            (Some(bound), Some(read)) => self.build_bounded(input, bound, read),
            _ => self.build(input, &RequiredProperties::first_rows(read)),
        };
        if let Some(rows) = bound.as_ref().and_then(constant_count).filter(|_| ties.is_empty()) {
            push_limit(&mut path.node, rows as u64);
            path.node = self.late_columns(path.node);
        } else if limit.is_some() {
            limit_locking_scan(&mut path.node, LOCKING_SCAN_ROWS, false);
            if let Some(rows) = assumed.filter(|_| ties.is_empty() && ends_with_sort(&path.node)) {
                push_limit(&mut path.node, rows as u64);
                path.node = self.late_columns(path.node);
            }
        }
        let rows = returned.map_or(path.node.rows, |rows| rows.min(path.node.rows));
        let saved = path.node.cost - cost_of_rows(&path.node, read);
        let (limit, offset, ties) = (limit.clone(), offset.clone(), all_to_positions(ties, &path.columns));
        path.then(self.cx, &[], -saved, |input, _| Op::Limit { input, limit, offset, ties }).with_rows(rows)
    }

    /// Returns an upper limit for the sum of a LIMIT and an OFFSET that are parameters. The plan
    /// cache then uses the plan only for values within it.
    fn assume_row_bound(&self, limit: &Option<Scalar>, offset: &Option<Scalar>) -> Option<i64> {
        let assume = |count: &Scalar| {
            constant_count(count).or_else(|| {
                let value = self.cx.estimator().value(count).filter(|_| depends_only_on_parameters(count))?;
                let max = value.as_i64()?.max(MIN_ASSUMED_COUNT).checked_mul(2)?;
                let is_within = Scalar::Call {
                    function: comparison_operator(Comparison::Le, TypeKind::Int8)?,
                    args: vec![count.clone(), count_expr(max)],
                    ty: TypeKind::Bool.into(),
                    position: usize::MAX,
                };
                self.cx.settings.assume_condition(&is_within)??.then_some(max)
            })
        };
        assume(limit.as_ref()?)?.checked_add(offset.as_ref().map_or(Some(0), assume)?)
    }
}

fn ends_with_sort(node: &Node) -> bool {
    match &node.op {
        Op::Project { input, .. }
        | Op::LookupJoin { left: input, .. }
        | Op::LateralJoin { left: input, .. } => ends_with_sort(input),
        other => matches!(other, Op::Sort { .. }),
    }
}

/// Returns an expression for the sum of LIMIT and OFFSET, if there is a simple one.
fn row_bound(limit: &Option<Scalar>, offset: &Option<Scalar>) -> Option<Scalar> {
    let limit = limit.as_ref().filter(|limit| !limit.is_volatile())?;
    let Some(offset) = offset else { return Some(limit.clone()) };
    Some(count_expr(constant_count(limit)?.saturating_add(constant_count(offset)?)))
}

fn constant_count(count: &Scalar) -> Option<i64> {
    let Scalar::Const { value, .. } = count else { return None };
    Some(value.as_i64()?.max(0))
}

fn count_expr(count: i64) -> Scalar {
    Scalar::constant(Datum::Int8(count), TypeKind::Int8)
}

/// Pushes a row limit down to sorts and scans, through operators that return at least one row for
/// each input row.
fn push_limit(node: &mut Node, wanted: u64) {
    match &mut node.op {
        Op::Sort { limit, .. } | Op::TableScan { limit, .. } => *limit = Some(wanted),
        // With SKIP LOCKED, the number of rows that will be skipped is unknown.
        Op::LockRows { wait: LockWait::SkipLocked, .. } => limit_locking_scan(node, LOCKING_SCAN_ROWS, false),
        // A sort must keep the rows that replace deleted or changed ones.
        Op::LockRows { .. } => limit_locking_scan(node, wanted, false),
        Op::Project { input, .. }
        | Op::With { input, .. }
        | Op::Apply { input, .. }
        | Op::Conditional { input, .. }
        | Op::LookupJoin { kind: JoinKind::Left, left: input, .. }
        | Op::LateralJoin { kind: JoinKind::Left, left: input, .. }
        | Op::NestedLoopJoin { kind: JoinKind::Left, left: input, .. } => push_limit(input, wanted),
        // The first rows of a cross join use only the first rows of the side that it materializes.
        Op::NestedLoopJoin { kind: JoinKind::Inner, right, on: None, .. } if right.rows > wanted as f64 => {
            push_limit(right, wanted);
            let limit = Some(count_expr(wanted as i64));
            right.op = Op::Limit { input: right.clone(), limit, offset: None, ties: Vec::new() };
            right.rows = wanted as f64;
        }
        Op::Append { inputs, .. } => inputs.iter_mut().for_each(|input| push_limit(input, wanted)),
        _ => {}
    }
}

/// Makes the index scans of an existence test stop at their first entry, unless a filter may reject
/// it. A search of all buckets starts with a few entries in any case.
pub fn limit_existence_scans(node: &mut Node) {
    match &mut node.op {
        Op::TableScan { table, access, filter, limit, .. }
            if access.is_keyed() && (filter.is_none() || access.spans_buckets(table)) =>
        {
            *limit = Some(1)
        }
        Op::Project { input, .. } => limit_existence_scans(input),
        Op::Append { inputs, .. } => inputs.iter_mut().for_each(limit_existence_scans),
        _ => {}
    }
}

/// Makes a scan below LockRows read in batches of `rows`, because rows are locked one by one only
/// until there are enough.
fn limit_locking_scan(node: &mut Node, rows: u64, locks: bool) {
    match &mut node.op {
        Op::TableScan { limit, .. } if locks => *limit = Some(rows),
        Op::LockRows { input, .. } => limit_locking_scan(input, rows, true),
        Op::Project { input, .. }
        | Op::Apply { input, .. }
        | Op::Conditional { input, .. }
        | Op::LookupJoin { kind: JoinKind::Left, left: input, .. }
        | Op::LateralJoin { kind: JoinKind::Left, left: input, .. } => limit_locking_scan(input, rows, locks),
        Op::Append { inputs, .. } => {
            inputs.iter_mut().for_each(|input| limit_locking_scan(input, rows, locks))
        }
        _ => {}
    }
}
