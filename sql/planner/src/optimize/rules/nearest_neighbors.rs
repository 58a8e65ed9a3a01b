//! Answers `ORDER BY column <-> value LIMIT n` with a vector or spatial index.
//!
//! A scan of a vector index returns every row, but only roughly in order of distance. The rule asks
//! its input for the order `approximately(distance)`, takes the first n rows, and sorts them. The
//! filters and joins run below that limit, so they cannot make the result too short. No other rule
//! asks for this order, so nothing that needs a true order ever reads the index.
//!
//! A maximum distance is tested above the limit instead. The rows that it rejects come last, so the
//! result is the same, and the scan does not go on if fewer than n rows are near enough.

use std::sync::Arc;

use cairn_sql_catalog::{IndexDesc, TableDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{Body, Builtin};
use cairn_sql_types::{Datum, TypeKind};

use crate::optimize::access::index_conditions::IndexQualMatcher;
use crate::optimize::access::{
    RequiredProperties, TableColumns, buckets, conjunction, index_order, is_same_sort_key, is_scan_constant,
    satisfies_order, usable_rows,
};
use crate::optimize::columns::{
    ColumnId, IdPlan, all_to_positions, reads_any, reads_only, replace, substitute, to_positions,
};
use crate::optimize::cost::operators::cost_of_rows;
use crate::optimize::cost::table_rows;
use crate::optimize::physical::{Path, PhysicalPlanner, order_of};
use crate::optimize::walk::any_operator;
use crate::plan::logical::{Op as Logical, Subquery};
use crate::plan::physical::{
    AccessPath, JoinKind, KeyCondition, Node, Op, SortKey, WindowCall, WindowCallee, children,
};

/// Cost of one row of a vector index scan, which reads a few candidates for each.
const NEIGHBOR_COST: f64 = 1.0;

/// Marks a sort key whose order may be approximate. It returns its argument, so a sort can provide
/// the order too.
static APPROXIMATELY: Builtin =
    Builtin::new("approximately", &[TypeKind::Float8], TypeKind::Float8, Body::Plain(|a| Ok(a[0].clone())));

impl PhysicalPlanner<'_> {
    /// Plans the first `bound` rows by `keys`, and their ties. Returns `None` if no vector index
    /// helps.
    pub(crate) fn nearest_neighbors(
        &self,
        input: &IdPlan,
        keys: &[SortKey],
        bound: &Scalar,
        estimate: f64,
    ) -> Option<Path> {
        let first = keys.first().filter(|key| !key.descending && !key.nulls_first)?;
        let ty = first.expr.ty();
        if ty.kind != TypeKind::Float8
            || !self.cx.settings.enable_indexscan
            || !any_operator(input, has_vector_index)
        {
            return None;
        }
        if let Some(rows) = ranked_input(input, keys) {
            return Some(self.add_window(input, self.nearest_neighbors(rows, keys, bound, estimate)?));
        }
        let mut unlimited = input.clone();
        let thresholds = take_thresholds(&mut unlimited, &first.expr, &first.expr);
        let (input, args) = (&unlimited, vec![first.expr.clone()]);
        let expr = Scalar::Call { function: &APPROXIMATELY, args, ty, position: usize::MAX };
        // The limit reads one more row to look for ties.
        let required =
            RequiredProperties::sorted(order_of(&[SortKey { expr, ..*first }]), Some(estimate + 1.0));
        let path = self.build(input, &required);
        if !path.is_sorted_by(&required.order) || !scans_vector_index(&path.node) {
            return None;
        }
        let (rows, saved) =
            (estimate.min(path.node.rows), path.node.cost - cost_of_rows(&path.node, required.limit));
        let (limit, ties) = (Some(bound.clone()), vec![to_positions(&first.expr, &path.columns)]);
        let path = path.then(self.cx, &[], -saved, |input, _| Op::Limit { input, limit, offset: None, ties });
        Some(self.add_sort(
            self.add_filter(path.with_rows(rows), &thresholds),
            &order_of(keys),
            Some(estimate),
        ))
    }

    /// Plans a vector index scan in the required order, with the same rows and columns as `other`.
    pub(crate) fn vector_index_scan(
        &self,
        (table, columns): (&Arc<TableDesc>, &[usize]),
        predicates: &[Scalar],
        required: &RequiredProperties,
        other: &Path,
    ) -> Option<Path> {
        let distance = required.approximate_key().filter(|key| reads_only(key, &other.columns))?;
        let distance = to_positions(distance, &other.columns);
        let predicates = all_to_positions(predicates, &other.columns);
        let Scalar::Call { function, args, .. } = &distance else { return None };
        let [left, right] = args.as_slice() else { return None };
        let (key, value) = if left.is_row_independent() { (right, left) } else { (left, right) };
        if !value.is_row_independent() {
            return None;
        }
        let row = TableColumns { table, columns, offset: 0 };
        let usable = |(position, index): (usize, &IndexDesc)| {
            let (_, fraction) = usable_rows(&row, index, &predicates, self.cx.settings)?;
            if index.is_spatial() && function.symbol == "<->" {
                let matcher = IndexQualMatcher::new(&row, index, &is_scan_constant, &self.cx.settings.text);
                let (column, mut target) = matcher.spatial_operands(args)?;
                let window_of = |predicate: &Scalar| {
                    let (_, window) = matcher.find_window(predicate).filter(|found| found.0 == column)?;
                    Some((window, self.cx.estimator().selectivity(predicate)))
                };
                let (window, part) = predicates.iter().find_map(window_of).unwrap_or((Vec::new(), 1.0));
                return Some((
                    position,
                    KeyCondition::Spatial { column, window, nearest: target.pop() },
                    fraction * part,
                ));
            }
            let metric = index.metric().filter(|metric| metric.symbol() == function.symbol)?;
            index_order(table, index, 0, columns).first().filter(|part| is_same_sort_key(&part.key, key))?;
            Some((position, KeyCondition::Nearest { value: value.clone(), metric }, fraction))
        };
        let candidates = table.indexes.iter().enumerate().filter_map(usable);
        let (index, condition, fraction) = candidates.min_by(|a, b| a.2.total_cmp(&b.2))?;
        let conditions = vec![condition];
        let found = buckets::find_condition(&row, index, &predicates, &is_scan_constant, self.cx.settings);
        let fraction = fraction * found.as_ref().map_or(1.0, |found| found.fraction);
        let buckets = found.map(|found| found.condition);
        let access =
            AccessPath { conditions, is_unordered: false, buckets, ..AccessPath::whole_index(index) };
        let (filter, limit) = (conjunction(predicates), required.limit.map(|rows| rows.ceil() as u64));
        let op = Op::TableScan { table: table.clone(), access, columns: columns.to_vec(), filter, limit };
        let cost = table_rows(table) * fraction * NEIGHBOR_COST;
        Some(Path::new(self.cx, op, &other.columns, other.node.rows, cost).with_order(&required.order))
    }

    /// Adds the approximate sort key as a column to the inputs of an Append, which can merge only
    /// by columns. Returns the new inputs and the column.
    pub(crate) fn with_distance_column(
        &self,
        plans: &[IdPlan],
        columns: &[ColumnId],
        required: &RequiredProperties,
    ) -> Option<(Vec<IdPlan>, ColumnId)> {
        let distance = required.approximate_key().filter(|key| reads_only(key, columns))?;
        let id = self.cx.new_column("distance", distance.ty());
        let extend = |plan: &IdPlan| {
            let key = substitute(required.order[0].key.clone(), columns, &self.cx.references(&plan.schema));
            plan.clone().extend(self.cx, [(id, key)])
        };
        Some((plans.iter().map(extend).collect(), id))
    }

    /// Plans an uncorrelated subquery or function call that returns the vector to search for. It
    /// runs first, and passes its result to the scan.
    pub(crate) fn search_for_subquery(&self, plan: &IdPlan, required: &RequiredProperties) -> Option<Path> {
        let result = [*plan.schema.last()?];
        required.approximate_key().filter(|key| reads_any(key, &result))?;
        let mut subquery = plan.clone();
        let input = match &mut subquery.op {
            // This leaves a single row as the input of the operator.
            Logical::Apply { input, slots, kind: Subquery::Scalar, .. } if slots.is_empty() => input.take(),
            Logical::Conditional { input, subqueries, value }
                if reads_only(value, &[]) && subqueries.iter().all(|subquery| subquery.slots.is_empty()) =>
            {
                input.take()
            }
            _ => return None,
        };
        subquery.refresh_schema();
        let slot = self.new_slot();
        let wanted = required.substitute(&result, &[Scalar::Outer { slot, ty: self.cx.ty(result[0]) }]);
        let right = Some(self.build(&input, &wanted)).filter(|path| path.is_sorted_by(&wanted.order))?;
        let (rows, cost) = (right.node.rows, right.node.cost);
        let join = |left, row: &[ColumnId]| Op::LateralJoin {
            kind: JoinKind::Inner,
            left,
            right: Box::new(right.node),
            slots: self.slot_values(&[(slot, self.cx.reference(result[0]))], row),
            on: None,
        };
        let left = self.build(&subquery, &RequiredProperties::default());
        Some(left.then(self.cx, &right.columns, cost, join).with_rows(rows).with_order(&required.order))
    }
}

impl RequiredProperties {
    /// Returns the distance, if the order is an approximate one.
    pub(crate) fn approximate_key(&self) -> Option<&Scalar> {
        match &self.order.first()?.key {
            Scalar::Call { function, args, .. } if std::ptr::eq(*function, &APPROXIMATELY) => args.first(),
            _ => None,
        }
    }
}

/// Removes the predicates that only set a maximum for `distance`, and returns them with `output` in
/// its place. Those below a security barrier stay.
fn take_thresholds(plan: &mut IdPlan, distance: &Scalar, output: &Scalar) -> Vec<Scalar> {
    match &mut plan.op {
        Logical::Project { input, exprs } => {
            take_thresholds(input, &substitute(distance.clone(), &plan.schema, exprs), output)
        }
        Logical::Filter { input, predicates } => {
            let mut taken: Vec<_> =
                predicates.extract_if(.., |predicate| direction(predicate, distance) == Some(-1)).collect();
            taken.iter_mut().for_each(|predicate| {
                replace(predicate, &|part| part.is_same(distance).then(|| output.clone()))
            });
            taken.extend(take_thresholds(input, distance, output));
            if predicates.is_empty() {
                *plan = input.take();
            }
            taken
        }
        Logical::Join { kind: JoinKind::Inner, left, right, .. } => {
            [left, right].into_iter().flat_map(|input| take_thresholds(input, distance, output)).collect()
        }
        Logical::Join { kind: JoinKind::Left | JoinKind::Semi | JoinKind::Anti, left, .. } => {
            take_thresholds(left, distance, output)
        }
        _ => Vec::new(),
    }
}

/// Returns 1 if an expression rises with `distance` and depends on no other column, and -1 if it
/// falls. False counts as less than true.
fn direction(scalar: &Scalar, distance: &Scalar) -> Option<i8> {
    if scalar.is_same(distance) {
        return Some(1);
    }
    let Scalar::Call { function, args, .. } = scalar else { return None };
    let is_fixed = |operand: &Scalar| operand.is_row_independent() && !operand.is_volatile();
    let (operand, other, side) = match &args[..] {
        [operand] if function.symbol == "-" => return direction(operand, distance).map(|inner| -inner),
        [left, right] if is_fixed(right) => (left, right, 1),
        [left, right] if is_fixed(left) => (right, left, -1),
        _ => return None,
    };
    let own = match (function.symbol, other) {
        ("+", _) => 1,
        ("-" | ">" | ">=", _) => side,
        ("<" | "<=", _) => -side,
        ("*", Scalar::Const { value: Datum::Float8(factor), .. }) if factor.is_normal() => {
            factor.signum() as i8
        }
        _ => return None,
    };
    direction(operand, distance).map(|inner| inner * own)
}

/// Returns the unsorted input of a window that only ranks its rows by `keys`, as in hybrid search.
/// The ranks of the first rows do not depend on the others.
fn ranked_input<'p>(plan: &'p IdPlan, keys: &[SortKey]) -> Option<&'p IdPlan> {
    let Logical::Window { input, partition, order, calls } = &plan.op else { return None };
    let Logical::Sort { input, .. } = &input.op else { return None };
    let is_rank = |call: &WindowCall| match &call.function {
        WindowCallee::Function(function) => matches!(function.name, "row_number" | "rank" | "dense_rank"),
        _ => false,
    };
    let has_order = satisfies_order(&order_of(keys), &[], &order_of(order), false);
    (partition.is_empty() && has_order && !order.is_empty() && calls.iter().all(is_rank)).then_some(&**input)
}

fn has_vector_index(op: &Logical<ColumnId>) -> bool {
    let has_index =
        |table: &TableDesc| table.indexes.iter().any(|index| index.method.is_vector() || index.is_spatial());
    match op {
        Logical::Scan { table, .. } => has_index(table),
        Logical::TreeScan { tree, .. } => tree.members.iter().any(|member| has_index(&member.table)),
        _ => false,
    }
}

fn scans_vector_index(node: &Node) -> bool {
    matches!(&node.op, Op::TableScan { access, .. } if access.is_by_distance())
        || children(node).into_iter().any(scans_vector_index)
}
