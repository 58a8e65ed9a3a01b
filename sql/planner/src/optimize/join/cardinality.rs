//! Estimates the rows of a set of joined inputs, independently of the join order.

use std::collections::BTreeMap;

use cairn_sql_expr::Scalar;

use super::PlannedInput;
use super::graph::{Equivalences, InputSet, JoinGraph, is_subset, members};
use crate::optimize::access::buckets::tenants_if_fixed;
use crate::optimize::columns::{ColumnId, Context, as_column};
use crate::optimize::cost::system_view::distinct_in_view;
use crate::optimize::cost::table_rows;
use crate::optimize::properties::equality_operands;
use crate::plan::physical::{JoinKind, Op};

/// Lower limit for the fraction of rows that an anti-join returns. Queries tend to look for
/// exceptions that statistics do not show.
const MIN_UNMATCHED_FRACTION: f64 = 0.1;
/// Keeps the estimates of large cross joins, and their costs, finite.
const MAX_ROWS: f64 = 1e100;

pub struct JoinCardinality {
    /// For each input, the factor by which it multiplies the rows.
    factors: Vec<f64>,
    /// The most reliable keys first, because later equalities may be redundant.
    keys: Vec<JoinKey>,
    /// The inputs and selectivity of the other conditions.
    filters: Vec<(InputSet, f64)>,
}

/// All equalities between two inputs.
struct JoinKey {
    inputs: InputSet,
    /// For each equality, its columns if it is transitive, and the number of values it ranges over.
    parts: Vec<(Option<(ColumnId, ColumnId)>, f64)>,
    /// The number of values of the whole key. Its parts are rarely independent.
    values: f64,
}

impl JoinCardinality {
    pub fn new(cx: &Context<'_>, graph: &JoinGraph<'_>, inputs: &[PlannedInput]) -> JoinCardinality {
        let mut factors: Vec<f64> = inputs.iter().map(PlannedInput::rows).collect();
        let (mut by_pair, mut other) =
            (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, (Vec<Scalar>, f64)>::new());
        for condition in &graph.conditions {
            match condition.operands.zip(equality_operands(&condition.predicate)) {
                Some(((a, b), (x, y))) if (a | b).count_ones() == 2 => {
                    let operands = if a < b { [x, y] } else { [y, x] };
                    by_pair
                        .entry((condition.owner, a | b))
                        .or_default()
                        .push((condition.equivalence, operands));
                }
                _ => {
                    let group = other.entry((condition.owner, condition.inputs)).or_insert((Vec::new(), 1.0));
                    group.0.push(condition.predicate.clone());
                    group.1 *= condition.implied_selectivity;
                }
            }
        }
        // For each dependent input, an upper limit for the fraction of left rows that match.
        let mut coverage = vec![1.0_f64; inputs.len()];
        let (mut keys, mut filters) = (Vec::new(), Vec::new());
        for ((owner, pair), equalities) in by_pair {
            let sides = [pair.trailing_zeros(), pair.ilog2()].map(|n| &inputs[n as usize]);
            let mut parts = Vec::new();
            for (equivalence, operands) in &equalities {
                let (values, on_right) = equality_values(cx, sides, *operands);
                owner.inspect(|owner| coverage[*owner] = coverage[*owner].min(on_right / values));
                parts.push((*equivalence, values));
            }
            let operands: Vec<_> = equalities.into_iter().map(|(_, operands)| operands).collect();
            let limit =
                parts.iter().map(|(_, values)| *values).fold(key_limit(cx, sides, &operands), f64::max);
            let values = limit.min(parts.iter().map(|(_, values)| values).product());
            match owner {
                Some(owner) => factors[owner] /= values,
                None => keys.push(JoinKey { inputs: pair, parts, values }),
            }
        }
        for ((owner, set), (predicates, implied)) in other {
            let selectivity = (cx.selectivity(&predicates) / implied).min(1.0);
            match owner {
                Some(owner) => factors[owner] *= selectivity,
                None => filters.push((set, selectivity)),
            }
        }
        for (n, factor) in factors.iter_mut().enumerate() {
            *factor = match graph.inputs[n].kind {
                JoinKind::Inner => *factor,
                JoinKind::Left => factor.max(1.0),
                JoinKind::Right | JoinKind::Full => factor.max(1.0).max(inputs[n].rows() / inputs[0].rows()),
                JoinKind::Semi => factor.min(coverage[n]),
                JoinKind::Anti => (1.0 - factor.min(coverage[n])).max(MIN_UNMATCHED_FRACTION),
            };
        }
        keys.sort_by(|a, b| b.parts.len().cmp(&a.parts.len()).then(a.values.total_cmp(&b.values)));
        JoinCardinality { factors, keys, filters }
    }

    /// Returns the estimated rows of a join of at least two inputs.
    pub fn rows(&self, set: InputSet) -> f64 {
        // Sum logarithms, because the product of many table sizes can overflow.
        let mut log: f64 = members(set).map(|n| self.factors[n].ln()).sum();
        let mut equal = Equivalences::default();
        for key in self.keys.iter().filter(|key| is_subset(key.inputs, set)) {
            let new = key.parts.iter().filter(|(columns, _)| columns.is_none_or(|(a, b)| equal.add(a, b)));
            log -= key.values.min(new.map(|(_, values)| values).product()).ln();
        }
        let filters = self.filters.iter().filter(|(inputs, _)| is_subset(*inputs, set));
        log += filters.map(|(_, selectivity)| selectivity.ln()).sum::<f64>();
        if log > 0.0 { log.exp().round().min(MAX_ROWS) } else { 1.0 }
    }
}

/// Returns the number of values that an equality ranges over, which is the inverse of its
/// selectivity, and the number of distinct values on its second side.
///
/// Filters are assumed to select among the values that both tables have. A filter on a calendar
/// table, for example, selects dates on which there were sales.
fn equality_values(cx: &Context<'_>, sides: [&PlannedInput; 2], operands: [&Scalar; 2]) -> (f64, f64) {
    if (0..2).all(|n| as_column(operands[n]).is_some_and(|id| sides[n].properties.is_constant(id))) {
        return (1.0, 1.0);
    }
    let rows = sides.map(PlannedInput::rows);
    let in_view = |n: usize| {
        let Op::SystemScan { view, columns, .. } = &sides[n].path.node.op else { return None };
        let id = as_column(operands[n])?;
        distinct_in_view(view, columns[sides[n].path.columns.iter().position(|other| *other == id)?])
    };
    let [a, b] = match [0, 1].map(|n| cx.distinct_in_table(operands[n]).or_else(|| in_view(n))) {
        [Some(a), Some(b)] => [a, b],
        [Some(known), None] | [None, Some(known)] => [known; 2],
        // Assume a foreign key to the smaller side.
        [None, None] => [rows[0].min(rows[1]); 2],
    };
    let values = a.min(b).max(a.min(rows[0])).max(b.min(rows[1]));
    (values_in_tenant(cx, sides, operands).map_or(values, |limit| values.min(limit)), b.min(rows[1]))
}

/// Returns a limit for the values of an equality if each side has the rows of one tenant, which
/// refer to each other. It is the tenant's share of the table in which the operand is most distinct.
fn values_in_tenant(cx: &Context<'_>, sides: [&PlannedInput; 2], operands: [&Scalar; 2]) -> Option<f64> {
    let tenants = [tenants_if_fixed(&sides[0].path.node)?, tenants_if_fixed(&sides[1].path.node)?];
    let shares = (0..2_usize).filter_map(|n| {
        let rows = table_rows(&cx.single_origin(operands[n])?.table).max(1.0);
        Some((cx.distinct_in_table(operands[n])? / rows, (rows / tenants[n]).max(sides[n].rows())))
    });
    shares.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, rows)| rows.max(1.0))
}

/// Returns an upper limit for the values of a composite key: the size of the table in which it is
/// unique, or else of the smaller table.
fn key_limit(cx: &Context<'_>, sides: [&PlannedInput; 2], operands: &[[&Scalar; 2]]) -> f64 {
    let size = |n: usize| {
        let origins = operands.iter().filter_map(|pair| cx.single_origin(pair[n]));
        origins.map(|origin| table_rows(&origin.table)).fold(sides[n].rows(), f64::max)
    };
    let is_unique = |n: &usize| {
        sides[*n].properties.has_key_within(&operands.iter().filter_map(|pair| as_column(pair[*n])).collect())
    };
    (0..2).filter(is_unique).map(size).fold(size(0).min(size(1)), f64::max)
}
