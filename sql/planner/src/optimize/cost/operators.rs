//! The costs of operators. A node's total cost is stored in it. Its startup cost, which LIMIT does
//! not reduce, follows from the totals of the nodes below it.

use cairn_sql_expr::Scalar;
use cairn_sql_types::TypeKind;

use crate::optimize::access::buckets;
use crate::plan::physical::{JoinKind, Node, Op, children};

/// Cost of processing one row (PostgreSQL's `cpu_tuple_cost`).
pub const CPU_TUPLE_COST: f64 = 0.01;
/// Cost of evaluating one expression (PostgreSQL's `cpu_operator_cost`).
pub const CPU_OPERATOR_COST: f64 = 0.0025;
/// Cost of decoding and searching a small JSON document or array.
const DOCUMENT_OPERATOR_COST: f64 = 0.03;
/// Cost of starting to read a key span, which takes a request to the leaseholder and a seek. This
/// equals reading about 60 rows.
pub const SPAN_REQUEST_COST: f64 = 1.5;
/// Cost of one key in a batched point read.
pub const POINT_READ_COST: f64 = 0.25;
/// Additional cost of a random read in a large table, whose blocks are not in the CPU cache.
const CACHE_MISS_COST: f64 = 0.7;
/// Tables up to this size incur no [`CACHE_MISS_COST`], and gain little from a parallel scan.
const SMALL_TABLE_ROWS: f64 = 50_000.0;
/// Tables from this size on incur all of [`CACHE_MISS_COST`].
const LARGE_TABLE_ROWS: f64 = 1_000_000.0;
/// Assumed speedup of a parallel scan. It is fixed so that all nodes choose the same plans.
const PARALLEL_SCAN_SPEEDUP: f64 = 2.0;
/// Limit on what [`hedged_cost`] adds. This is a few milliseconds.
const MAX_HEDGE_COST: f64 = 1000.0;
/// Penalty for a method that an `enable_*` setting turns off.
pub const DISABLED_COST: f64 = 1e10;

#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// The part of `total` that is incurred before the first row.
    pub startup: f64,
    pub total: f64,
}

impl Cost {
    pub fn of(node: &Node) -> Cost {
        Cost { startup: startup_cost(node), total: node.cost }
    }

    /// Adds work that is done before the first row, and work that is spread over all rows.
    pub fn plus(self, startup: f64, running: f64) -> Cost {
        Cost { startup: self.startup + startup, total: self.total + startup + running }
    }

    /// Returns the cost of producing a fraction of the rows.
    pub fn for_fraction(self, fraction: f64) -> f64 {
        self.startup + (self.total - self.startup) * fraction
    }
}

/// Returns the cost of testing one row.
pub fn predicate_cost(predicate: &Scalar) -> f64 {
    let is_document =
        |kind: TypeKind| kind == TypeKind::Jsonb || kind.is_spatial() || kind.element().is_some();
    match predicate.any(&mut |part| matches!(part, Scalar::Column { ty, .. } if is_document(ty.kind))) {
        true => DOCUMENT_OPERATOR_COST,
        false => CPU_OPERATOR_COST,
    }
}

/// Returns the cost that the size of a table adds to each seek or point read.
pub fn cache_miss_cost(table_rows: f64) -> f64 {
    CACHE_MISS_COST * (table_rows / SMALL_TABLE_ROWS).log(LARGE_TABLE_ROWS / SMALL_TABLE_ROWS).clamp(0.0, 1.0)
}

/// Returns the factor by which parallel workers reduce the cost of scanning `rows` rows.
pub fn parallel_scan_factor(rows: f64) -> f64 {
    let serial = (SMALL_TABLE_ROWS / rows).min(1.0);
    serial + (1.0 - serial) / PARALLEL_SCAN_SPEEDUP
}

/// Returns the fraction of `rows` that a limit lets through.
pub fn limit_fraction(limit: Option<f64>, rows: f64) -> f64 {
    limit.map_or(1.0, |limit| (limit / rows.max(1.0)).min(1.0))
}

/// Returns the cost by which to compare a plan that discards rows until it has reached a limit.
///
/// It costs `expected` if the matches are spread evenly, and `total` if they come last or are too
/// few. The geometric mean is wrong by the smallest factor. Because the bad case is the rarer one,
/// only a cheap alternative is preferred for its safety.
pub fn hedged_cost(expected: f64, total: f64) -> f64 {
    (expected * total).sqrt().min(expected + MAX_HEDGE_COST)
}

/// Returns the cost of a node's first `limit` rows.
pub fn cost_of_rows(node: &Node, limit: Option<f64>) -> f64 {
    Cost::of(node).for_fraction(limit_fraction(limit, node.rows))
}

/// Returns the cost of finding out whether a node has a row. A filter may reject every row, so a
/// full scan is assumed to get halfway.
pub fn existence_cost(node: &Node) -> f64 {
    cost_of_rows(node, Some(if has_full_scan(node) { (node.rows / 2.0).max(1.0) } else { 1.0 }))
}

/// Returns true if a plan reads some relation without a key condition.
pub fn has_full_scan(node: &Node) -> bool {
    match &node.op {
        Op::TableScan { access, .. } => !access.is_keyed(),
        Op::CteScan { .. } | Op::SystemScan { .. } => true,
        _ => children(node).into_iter().any(has_full_scan),
    }
}

/// Returns the cost of sorting, if only the first `limit` rows are needed.
pub fn sort_cost(rows: f64, limit: Option<f64>) -> f64 {
    rows * CPU_OPERATOR_COST * (1.0 + 2.0 * (limit.unwrap_or(rows).min(rows) + 2.0).log2())
}

/// Returns the cost incurred before the first row is returned.
pub fn startup_cost(node: &Node) -> f64 {
    let cost = match &node.op {
        Op::Sort { .. } | Op::Aggregate { is_sorted: false, .. } | Op::SetOp { .. } => node.cost,
        Op::TableScan { .. } if node.cost >= DISABLED_COST => DISABLED_COST,
        Op::TableScan { table, access, .. } => {
            buckets::startup_cost(table, access) + if access.is_keyed() { 0.3 } else { 0.0 }
        }
        Op::HashJoin { kind: JoinKind::Semi, left, right, keeps_order: true, .. } => {
            startup_cost(left) + startup_cost(right)
        }
        Op::HashJoin { left, right, .. } | Op::NestedLoopJoin { left, right, .. } => {
            startup_cost(left) + right.cost + right.rows * CPU_TUPLE_COST
        }
        Op::Apply { input, subplan, slots, .. } if slots.is_empty() => startup_cost(input) + subplan.cost,
        Op::Append { inputs, order, .. } if order.is_empty() => inputs.first().map_or(0.0, startup_cost),
        _ => children(node).into_iter().map(startup_cost).sum(),
    };
    // An empty sum is negative zero, which EXPLAIN would print with its sign.
    cost.min(node.cost).abs()
}
