//! Hash joins and nested-loop joins, which both materialize their right side.

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{CastMethod, cast};
use cairn_sql_types::Type;

use super::appended_columns;
use crate::optimize::access::{SortOrder, conjunction};
use crate::optimize::columns::{ColumnId, Context, all_to_positions, reads_any, reads_only, to_positions};
use crate::optimize::cost::operators::{CPU_OPERATOR_COST, CPU_TUPLE_COST, Cost, DISABLED_COST};
use crate::optimize::physical::{Path, PhysicalPlanner};
use crate::optimize::properties::{equality_family, equality_operands};
use crate::plan::PlanSettings;
use crate::plan::physical::{JoinKind, Op};

/// How many times larger than the probe side a build side must be to be worth filtering.
const MIN_BUILD_FILTER_RATIO: f64 = 4.0;
/// A build side with fewer rows and cost units takes little time anyway, and the join then returns
/// its first rows sooner.
const MIN_FILTERED_BUILD: f64 = 10_000.0;

/// Returns true if a hash join should read its probe side first, and hash only the build rows that
/// may match. Other kinds of joins swap their sides instead. Takes each side's rows and cost.
pub fn filters_build_side(kind: JoinKind, probe: (f64, f64), build: (f64, f64)) -> bool {
    let is_much_more =
        |build: f64, probe: f64| build > (probe * MIN_BUILD_FILTER_RATIO).max(MIN_FILTERED_BUILD);
    matches!(kind, JoinKind::Semi | JoinKind::Anti)
        && (is_much_more(build.0, probe.0) || build.0 > probe.0 && is_much_more(build.1, probe.1))
}

/// Returns the cost of a hash join that returns `rows` rows, given each side's rows and cost.
pub fn hash_join_cost(
    settings: &PlanSettings,
    kind: JoinKind,
    probe: (f64, Cost),
    build: (f64, Cost),
    rows: f64,
) -> Cost {
    let penalty = if settings.enable_hashjoin { 0.0 } else { DISABLED_COST };
    let is_filtered = filters_build_side(kind, (probe.0, probe.1.total), (build.0, build.1.total));
    let hashed = if is_filtered { build.0.min(probe.0 * MIN_BUILD_FILTER_RATIO) } else { build.0 };
    let building = build.1.total + hashed * 3.0 * CPU_TUPLE_COST + (build.0 - hashed) * CPU_OPERATOR_COST;
    let probing = if is_filtered { Cost { startup: probe.1.total, ..probe.1 } } else { probe.1 };
    // The runtime filter discards most rows without a match before they are decoded.
    probing.plus(building + penalty, probe.0 * CPU_OPERATOR_COST + rows * CPU_TUPLE_COST)
}

/// Returns the cost of a nested-loop join, given each side's rows and cost.
pub fn nested_loop_cost(
    settings: &PlanSettings,
    left: (f64, Cost),
    right: (f64, Cost),
    conditions: usize,
) -> Cost {
    let penalty = if settings.enable_nestloop { 0.0 } else { DISABLED_COST };
    let pairs = left.0 * right.0 * CPU_OPERATOR_COST * (2 + conditions) as f64;
    left.1.plus(right.1.total + right.0 * CPU_OPERATOR_COST + penalty, pairs)
}

impl PhysicalPlanner<'_> {
    /// Builds a hash join. At least one of the conditions must be a [`hash_key`].
    pub fn hash_join(&self, kind: JoinKind, left: Path, right: Path, on: &[Scalar], rows: f64) -> Path {
        let (mut left_keys, mut right_keys, mut residual) = (Vec::new(), Vec::new(), Vec::new());
        let row = [&left.columns[..], &right.columns].concat();
        for predicate in on {
            match hash_key(self.cx, predicate, &right.columns) {
                Some((left_key, right_key)) => {
                    left_keys.push(to_positions(&left_key, &left.columns));
                    right_keys.push(to_positions(&right_key, &right.columns));
                }
                None => residual.push(to_positions(predicate, &row)),
            }
        }
        let [probe, build] = [&left.node, &right.node].map(|node| (node.rows, Cost::of(node)));
        let cost = hash_join_cost(self.cx.settings, kind, probe, build, rows).total - left.node.cost;
        let (appended, right, residual) =
            (appended_columns(kind, &right.columns), Box::new(right.node), conjunction(residual));
        left.then(self.cx, appended, cost, |left, _| Op::HashJoin {
            kind,
            left,
            right,
            left_keys,
            right_keys,
            keeps_order: false,
            residual,
        })
        .with_rows(rows)
        .with_order(&SortOrder::new())
    }

    /// Builds a hash join that keeps the order. Every condition must be a [`hash_key`].
    pub fn ordered_hash_join(
        &self,
        kind: JoinKind,
        left: Path,
        right: Path,
        on: &[Scalar],
        rows: f64,
    ) -> Path {
        let (order, constants) = (left.order.clone(), left.constants.clone());
        let mut path = self.hash_join(kind, left, right, on, rows);
        let Op::HashJoin { keeps_order, residual: None, .. } = &mut path.node.op else {
            unreachable!("all conditions are hash keys")
        };
        *keeps_order = true;
        Path { order, constants, ..path }
    }

    /// Builds a nested-loop join. The caller sets its estimates.
    pub fn nested_loop_join(&self, kind: JoinKind, left: Path, right: Path, on: &[Scalar]) -> Path {
        let on = conjunction(all_to_positions(on, &[&left.columns[..], &right.columns].concat()));
        let (appended, right) = (appended_columns(kind, &right.columns), Box::new(right.node));
        let path =
            left.then(self.cx, appended, right.cost, |left, _| Op::NestedLoopJoin { kind, left, right, on });
        if kind == JoinKind::Full { path.with_order(&SortOrder::new()) } else { path }
    }
}

/// If a predicate equates a value of the left side with one of the side with the columns `right`,
/// returns the two values, in this order and with the same type.
pub fn hash_key(cx: &Context<'_>, predicate: &Scalar, right: &[ColumnId]) -> Option<(Scalar, Scalar)> {
    let (a, b) =
        equality_operands(predicate).filter(|(a, b)| !a.is_row_independent() && !b.is_row_independent())?;
    let (left, right) =
        [(a, b), (b, a)].into_iter().find(|(l, r)| !reads_any(l, right) && reads_only(r, right))?;
    if left.ty().kind == right.ty().kind {
        let mut keys = [left.clone(), right.clone()];
        keys.iter_mut().for_each(|key| cx.apply_relabeling(key));
        return Some(keys.into());
    }
    let widen = |key: &Scalar| {
        let (from, ty) = (key.ty().kind, Type::new(equality_family(key.ty().kind)));
        match cast(from, ty.kind).map(|cast| cast.method) {
            Some(CastMethod::Call(function)) if from.repr() != ty.kind.repr() => {
                Scalar::Call { function, args: vec![key.clone()], ty, position: usize::MAX }
            }
            _ => key.clone().retyped(ty),
        }
    };
    Some((widen(left), widen(right)))
}
