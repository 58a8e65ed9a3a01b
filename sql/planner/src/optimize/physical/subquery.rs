//! Plans subqueries in expressions and LATERAL joins. A correlated subquery either runs for each
//! row, or is decorrelated into a hash join or a hashed subquery, whichever is cheapest.

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{Builtin, commit_timestamp_key};
use cairn_sql_types::{Datum, TypeKind};

use super::{Path, PhysicalPlanner, order_of};
use crate::optimize::access::buckets::searches_all_buckets;
use crate::optimize::access::{RequiredProperties, SortOrder, conjunction};
use crate::optimize::columns::{
    ColumnId, IdPlan, all_to_positions, as_column, reads_only, replace, to_positions,
};
use crate::optimize::cost::operators::{
    CPU_TUPLE_COST, Cost, SPAN_REQUEST_COST, existence_cost, has_full_scan, limit_fraction, sort_cost,
};
use crate::optimize::join::hash::hash_join_cost;
use crate::optimize::properties::Properties;
use crate::optimize::rules::decorrelation::GroupedSubquery;
use crate::optimize::walk::{has_defined_aggregates, has_effects};
use crate::plan::logical::Op as Logical;
use crate::plan::physical::{ApplyKind, JoinKind, LazySubquery, Node, Op};

/// Lower limit for the estimated executions of a subquery, unless it certainly runs at most once.
/// Small estimates are often far too low, and repeating a full scan is the greater risk.
const MIN_EXECUTIONS: f64 = 10.0;
/// Cost of a subquery for all outer rows below which decorrelation is not worth planning.
const MIN_DECORRELATION_COST: f64 = 50.0;
/// How many times cheaper decorrelation must be than index lookups. It reads whole tables, which
/// also adds conflicts between SERIALIZABLE transactions.
const MIN_GAIN_OVER_INDEX: f64 = 2.0;
/// Limit on the estimated keys of a hashed subquery, which cannot spill.
const MAX_HASHED_KEYS: f64 = 100_000.0;

type Slots = [(usize, Scalar)];

/// How a subquery gets its value.
enum SubqueryPlan {
    /// By running this plan, with this cost for all rows.
    PerRow(Box<Node>, f64),
    /// From an expression over columns that a join has added to the input.
    Joined(Scalar),
    /// By searching the keys that an uncorrelated plan returns.
    Hashed(Box<HashedExists>),
}

/// An EXISTS as `left = ANY (keys)`, like PostgreSQL's hashed SubPlan. Unlike a hash join, it keeps
/// the order of the outer rows, and reads the keys only if one of them needs the result.
struct HashedExists {
    keys: Node,
    left: Scalar,
    operator: &'static Builtin,
}

impl HashedExists {
    /// Returns the outer operand and the operator, if `on` is one hashable equality.
    fn comparison(on: &[Scalar], keys: &[ColumnId]) -> Option<(Scalar, &'static Builtin)> {
        let ([Scalar::Call { function, args, .. }], [key]) = (on, keys) else { return None };
        let ([a, b], [first, second]) = (&args[..], function.args) else { return None };
        let is_key = |side: &Scalar| as_column(side) == Some(*key);
        let is_symmetric = first == second && [a, b].iter().all(|side| side.ty().kind == *first);
        (is_symmetric && first.is_ordered()).then(|| (if is_key(a) { b } else { a }.clone(), *function))
    }

    /// Returns the subquery with this `index` in a Conditional, and the expression for the result.
    fn into_parts(self, index: usize) -> (LazySubquery<Node>, Scalar) {
        let HashedExists { keys, left, operator } = self;
        let placeholder = Scalar::Local { index: 0, ty: left.ty() };
        let kind = ApplyKind::Quantified { left: placeholder, operator, all: false };
        let not_found = Scalar::constant(Datum::Bool(false), TypeKind::Bool);
        let ty = not_found.ty();
        let args = vec![Scalar::Subquery { index, left: Some(Box::new(left)), ty }, not_found];
        (LazySubquery { subplan: keys, slots: Vec::new(), kind }, Scalar::Coalesce { args, ty })
    }

    /// Returns the cost of building the table, and of searching it for `rows` rows.
    fn cost(&self, rows: f64) -> f64 {
        self.keys.cost + 3.0 * CPU_TUPLE_COST * (self.keys.rows + rows)
    }
}

impl PhysicalPlanner<'_> {
    pub(super) fn apply(&self, plan: &IdPlan, required: &RequiredProperties) -> Path {
        if let Some(path) = self.search_for_subquery(plan, required) {
            return path;
        }
        let Logical::Apply { input, subplan, slots, kind } = &plan.op else {
            unreachable!("the plan is an Apply")
        };
        let (result, required) = (plan.schema[plan.schema.len() - 1], required.within(&input.schema));
        let (mut path, mut kind) = (self.build(input, &required), ApplyKind::from(kind.clone()));
        let has_effects = has_effects(subplan) || has_defined_aggregates(subplan);
        let scans = self.cx.subquery_consumers.borrow().get(&result).cloned();
        let scans = scans.filter(|_| input.schema.is_empty()).unwrap_or_default();
        let first_row = RequiredProperties::first_rows(Some(1.0));
        let consumers = scans.iter().map(|scan| self.build(scan, &first_row).node).collect();
        match self.subquery(input, &mut path, (subplan, slots, &kind), &required) {
            SubqueryPlan::Joined(value) => self.add_column(path, &input.schema, result, value),
            SubqueryPlan::Hashed(hashed) => {
                let cost = hashed.cost(path.node.rows);
                let (subquery, value) = hashed.into_parts(0);
                path.then(self.cx, &[result], cost, |input, row| Op::Conditional {
                    input,
                    subqueries: vec![subquery],
                    value: to_positions(&value, row),
                })
            }
            SubqueryPlan::PerRow(subplan, cost) => path.then(self.cx, &[result], cost, |input, row| {
                if let ApplyKind::Quantified { left, .. } = &mut kind {
                    *left = to_positions(left, row);
                }
                Op::Apply {
                    input,
                    subplan,
                    slots: self.slot_values(slots, row),
                    kind,
                    has_effects,
                    consumers,
                    hashed: None,
                }
            }),
        }
    }

    pub(super) fn conditional(&self, plan: &IdPlan, required: &RequiredProperties) -> Path {
        if let Some(path) = self.search_for_subquery(plan, required) {
            return path;
        }
        let Logical::Conditional { input, subqueries, value } = &plan.op else {
            unreachable!("the plan is a Conditional")
        };
        let (result, required) = (plan.schema[plan.schema.len() - 1], required.within(&input.schema));
        let (mut path, mut value) = (self.build(input, &required), value.clone());
        let (mut remaining, mut cost) = (Vec::new(), 0.0);
        for LazySubquery { subplan, slots, kind } in subqueries {
            match self.subquery(input, &mut path, (subplan, slots, kind), &required) {
                SubqueryPlan::Joined(joined) => remove_subquery(&mut value, remaining.len(), &joined),
                SubqueryPlan::Hashed(hashed) => {
                    cost += hashed.cost(path.node.rows);
                    let (subquery, search) = hashed.into_parts(remaining.len());
                    replace_subquery(&mut value, remaining.len(), &search);
                    remaining.push(subquery);
                }
                SubqueryPlan::PerRow(subplan, own_cost) => {
                    cost += own_cost;
                    remaining.push(LazySubquery {
                        subplan: *subplan,
                        slots: slots.clone(),
                        kind: kind.clone(),
                    });
                }
            }
        }
        let needs_operator =
            value.calls_routines() || value.is_volatile() || commit_timestamp_key(&value).is_some();
        if remaining.is_empty() && !needs_operator {
            return self.add_column(path, &input.schema, result, value);
        }
        path.then(self.cx, &[result], cost, |input, row| {
            remaining.iter_mut().for_each(|subquery| subquery.slots = self.slot_values(&subquery.slots, row));
            Op::Conditional { input, subqueries: remaining, value: to_positions(&value, row) }
        })
    }

    pub(super) fn lateral_join(&self, plan: &IdPlan, required: &RequiredProperties) -> Path {
        let Logical::LateralJoin { kind, left, right, slots, on } = &plan.op else {
            unreachable!("the plan is a lateral join")
        };
        let for_left = required.within(&left.schema);
        let mut path = self.build(left, &for_left);
        // Sorting first lets the limit stop the join early.
        if for_left.limit.is_some() && !has_effects(right) {
            path = self.enforce_order(path, &for_left);
        }
        let right = self.build(right, &RequiredProperties::default());
        let matches = if *kind == JoinKind::Left { right.node.rows.max(1.0) } else { right.node.rows };
        let (rows, cost) = (path.node.rows * matches, path.node.rows.max(1.0) * right.node.cost);
        let join = |left, row: &[ColumnId]| Op::LateralJoin {
            kind: *kind,
            left,
            right: Box::new(right.node),
            slots: self.slot_values(slots, row),
            on: conjunction(all_to_positions(on, row)),
        };
        path.then(self.cx, &right.columns, cost, join).with_rows(rows)
    }

    /// Converts the values of correlation slots into expressions over the positions in `row`.
    pub fn slot_values(&self, slots: &Slots, row: &[ColumnId]) -> Vec<(usize, Scalar)> {
        slots.iter().map(|(slot, value)| (*slot, to_positions(value, row))).collect()
    }

    /// Plans a subquery for the rows of `input`, whose physical plan is `path`.
    fn subquery(
        &self,
        input: &IdPlan,
        path: &mut Path,
        (subplan, slots, kind): (&IdPlan, &Slots, &ApplyKind),
        required: &RequiredProperties,
    ) -> SubqueryPlan {
        let is_exists = matches!(kind, ApplyKind::Exists);
        let mut node =
            self.build_exactly(subplan, &RequiredProperties::first_rows(is_exists.then_some(1.0))).node;
        if is_exists {
            super::limit_existence_scans(&mut node);
        }
        let each = if is_exists { existence_cost(&node) } else { node.cost };
        if slots.is_empty() {
            return SubqueryPlan::PerRow(Box::new(node), each);
        }
        let (rows, each) = (path.node.rows.max(1.0), each + SPAN_REQUEST_COST);
        let limit = required.limit.filter(|_| path.is_sorted_by(&required.order));
        // The limit may be reached as soon as estimated, or never if few rows pass a condition on
        // the result. The geometric mean of the two is wrong by the smallest factor.
        let compared = if has_full_scan(&node) { each } else { each / MIN_GAIN_OVER_INDEX };
        let repeated = (rows * limit_fraction(limit, rows).sqrt()).max(MIN_EXECUTIONS) * compared;
        if rows.max(MIN_EXECUTIONS) * compared > MIN_DECORRELATION_COST
            && self.may_try(OptimizerRule::Decorrelation)
            && !Properties::of(self.cx, input).is_single_row()
            && let Some(order) = written_order(input, &path.columns)
            && let Some(GroupedSubquery { plan, on, value }) =
                GroupedSubquery::new(self.cx, subplan, slots, kind)
        {
            let groups = self.build(&plan, &RequiredProperties::default());
            let sides = [&path.node, &groups.node].map(|node| (node.rows, Cost::of(node)));
            let cost = hash_join_cost(self.cx.settings, JoinKind::Left, sides[0], sides[1], rows);
            // A hash join loses the order of its input if it spills.
            let effective = match order.is_empty() && required.order.is_empty() {
                true => cost.for_fraction(limit_fraction(limit, rows)),
                false => cost.total + sort_cost(rows, required.limit),
            };
            // Only the order makes this better than a join, which can spill and run in parallel.
            if is_exists
                && limit.is_some_and(|_| !required.order.is_empty())
                && groups.node.rows <= MAX_HASHED_KEYS
                && groups.columns == plan.schema
                && let Some((left, operator)) = HashedExists::comparison(&on, &plan.schema)
            {
                let hashed = HashedExists { keys: groups.node.clone(), left, operator };
                let cost = hashed.cost(rows * limit_fraction(limit, rows).sqrt());
                if cost < repeated && path.cost_for(required) + cost < effective {
                    return SubqueryPlan::Hashed(Box::new(hashed));
                }
            }
            if effective < path.cost_for(required) + repeated {
                let left = std::mem::replace(path, self.no_rows(&[]));
                let joined = self.hash_join(JoinKind::Left, left, groups, &on, rows);
                *path = self.enforce_order(joined, &RequiredProperties::sorted(order, None));
                return SubqueryPlan::Joined(value);
            }
        }
        // Searches of all buckets are costly, and sorting first lets the limit stop them early.
        if searches_all_buckets(&node)
            && required.limit.is_some_and(|limit| limit < rows)
            && !has_effects(subplan)
            && !has_effects(input)
            // An expression must not see the rows that the subquery rejects.
            && required.order.iter().all(|part| as_column(&part.key).is_some())
        {
            let unsorted = std::mem::replace(path, self.no_rows(&[]));
            *path = self.enforce_order(unsorted, required);
        }
        SubqueryPlan::PerRow(Box::new(node), rows * each)
    }

    fn add_column(&self, path: Path, kept: &[ColumnId], id: ColumnId, value: Scalar) -> Path {
        let mut exprs = self.cx.references(kept);
        exprs.push(value);
        self.project(path, &exprs, &[kept, &[id]].concat())
    }
}

/// Returns the order that an ORDER BY gives a plan's rows, which is empty if there is none. Returns
/// `None` if sorting a row with these columns cannot restore that order.
fn written_order(plan: &IdPlan, columns: &[ColumnId]) -> Option<SortOrder> {
    match &plan.op {
        Logical::Sort { keys, .. } => keys
            .iter()
            .all(|key| reads_only(&key.expr, columns) && !key.expr.is_volatile())
            .then(|| order_of(keys)),
        Logical::Project { input, .. }
        | Logical::Filter { input, .. }
        | Logical::Barrier { input }
        | Logical::Limit { input, .. }
        | Logical::Distinct { input, .. }
        | Logical::Apply { input, .. }
        | Logical::Conditional { input, .. }
        | Logical::With { input, .. }
        | Logical::LockRows { input, .. } => written_order(input, columns),
        _ => Some(SortOrder::new()),
    }
}

/// Replaces the references to subquery `number` with `value`, and renumbers the later subqueries.
fn remove_subquery(scalar: &mut Scalar, number: usize, value: &Scalar) {
    fn renumber(scalar: &mut Scalar, removed: usize) {
        if let Scalar::Subquery { index, .. } = scalar {
            *index -= usize::from(*index > removed);
        }
        scalar.children_mut().into_iter().for_each(|child| renumber(child, removed));
    }
    replace_subquery(scalar, number, value);
    renumber(scalar, number);
}

fn replace_subquery(scalar: &mut Scalar, number: usize, value: &Scalar) {
    replace(scalar, &|part| {
        matches!(part, Scalar::Subquery { index, .. } if *index == number).then(|| value.clone())
    });
}
