//! Plans scans of partitioned tables and inheritance trees, with partition pruning.
//!
//! Partitions that constant conditions exclude are left out of the plan. If conditions depend on
//! values known only at execution time, the executor prunes again ([`RuntimePruning`]).

use std::sync::Arc;

use cairn_sql_catalog::inheritance_tree::{InheritanceTree, PartitionNode, Partitions};
use cairn_sql_catalog::system::Rows;
use cairn_sql_expr::func::Comparison;
use cairn_sql_expr::{EvalContext, Scalar};
use cairn_sql_types::{Datum, TextContext, TypeKind};

use crate::optimize::access::index_conditions::{IndexQualMatcher, usable_conditions};
use crate::optimize::access::index_union::avoids_full_scan;
use crate::optimize::access::{
    OrderedColumn, OrderedNode, RequiredProperties, TableColumns, conjuncts, satisfies_order,
};
use crate::optimize::physical::PhysicalPlanner;
use crate::plan::OutputColumn;
use crate::plan::choice::prune_partitions;
use crate::plan::logical::{self, Plan};
use crate::plan::physical::{AccessPath, JoinKind, KeyCondition, Node, Op, RuntimePruning, SortKey};

/// Cost per row of an Append.
const APPEND_ROW_COST: f64 = 0.0025;
/// Cost of opening an operator tree.
const OPEN_COST: f64 = 0.1;
/// Cost per row of a MergeAppend.
const MERGE_APPEND_ROW_COST: f64 = 0.01;

/// Returns true if an expression has the same value in every execution of the plan.
fn is_constant(scalar: &Scalar) -> bool {
    scalar.is_row_independent() && scalar.is_immutable()
}

/// Appends to `out` the conditions on the partition key of each partitioning level, in preorder.
/// `None` means that a level has none.
fn partition_key_conditions(
    partitions: &Partitions,
    row: &TableColumns<'_>,
    predicates: &[Scalar],
    is_bound: &dyn Fn(&Scalar) -> bool,
    text: &TextContext,
    out: &mut Vec<Option<AccessPath>>,
) {
    let finder = IndexQualMatcher::new(row, &partitions.key, is_bound, text);
    let mut quals: Vec<_> = predicates.iter().map(|p| finder.find(p)).collect();
    let (usable, _) = usable_conditions(&quals, 0, &|column| finder.kind(column));
    let conditions: Vec<_> = usable
        .into_iter()
        .filter_map(|position| quals[position].take())
        .map(|quals| quals.condition)
        .collect();
    out.push((!conditions.is_empty()).then_some(AccessPath {
        index: 0,
        prefix: Vec::new(),
        conditions,
        may_widen: true,
        reverse: false,
        unique: false,
    }));
    for part in &partitions.parts {
        if let PartitionNode::Partitions(subpartitions) = part {
            partition_key_conditions(subpartitions, row, predicates, is_bound, text, out);
        }
    }
}

impl PhysicalPlanner<'_> {
    /// Plans a scan of an inheritance tree. The predicates refer to the output columns.
    pub(crate) fn scan_inheritance_tree(
        &self,
        tree: &Arc<InheritanceTree>,
        columns: &[usize],
        schema: &[OutputColumn],
        predicates: Vec<Scalar>,
        required: &RequiredProperties,
    ) -> OrderedNode {
        let predicates = conjuncts(predicates);
        let row = TableColumns { table: &tree.table, columns, offset: 0 };
        let mut members: Vec<usize> = (0..tree.members.len()).collect();
        let mut pruning = None;
        if let Some(partitions) = &tree.partitions {
            let mut constant_conditions = Vec::new();
            partition_key_conditions(
                partitions,
                &row,
                &predicates,
                &is_constant,
                &self.settings.text,
                &mut constant_conditions,
            );
            // If pruning fails, keep all members. Execution will report the error.
            let eval = EvalContext { text: self.settings.text.clone(), ..EvalContext::constant() };
            if let Ok(left) = prune_partitions(tree, &constant_conditions, &eval) {
                members = left;
            }
            if !self.settings.detached.is_empty() {
                let detached = tree.members_in(&self.settings.detached);
                members.retain(|member| !detached.contains(member));
            }
            let is_bound = |s: &Scalar| s.is_row_independent() && !s.is_volatile();
            let mut all = Vec::new();
            partition_key_conditions(partitions, &row, &predicates, &is_bound, &self.settings.text, &mut all);
            let varies = |access: &Option<AccessPath>| {
                access.iter().flat_map(|access| &access.conditions).any(|c| !c.all_operands(&is_constant))
            };
            if members.len() > 1 && all.iter().any(varies) {
                pruning =
                    Some(RuntimePruning { tree: tree.clone(), accesses: all, members: members.clone() });
            }
        }
        let plans = members.into_iter().map(|m| member_plan(tree, m, columns, schema, &predicates));
        let fraction = pruning.as_ref().map_or(1.0, surviving_fraction);
        let mut all = self.append(plans.collect(), schema.to_vec(), required, pruning);
        (all.node.rows, all.node.cost) = (all.node.rows * fraction, all.node.cost * fraction);
        all
    }

    /// Plans an Append. It is a MergeAppend if every input can provide the required order.
    pub(crate) fn append(
        &self,
        mut plans: Vec<Plan>,
        schema: Vec<OutputColumn>,
        required: &RequiredProperties,
        pruning: Option<RuntimePruning>,
    ) -> OrderedNode {
        if plans.is_empty() {
            let node = Node { op: Op::Values { rows: Vec::new() }, schema, rows: 0.0, cost: 0.0 };
            return OrderedNode { node, order: Vec::new(), constant_columns: Vec::new() };
        }
        if plans.len() == 1 && pruning.is_none() {
            let OrderedNode { node, order, constant_columns } = self.build(plans.remove(0), required);
            return OrderedNode { node: Node { schema, ..node }, order, constant_columns };
        }
        let is_single = |node: &Node| matches!(&node.op, Op::TableScan { access, .. } if access.unique);
        let is_sorted = |input: &OrderedNode| {
            satisfies_order(&input.order, &input.constant_columns, &required.order, is_single(&input.node))
        };
        let is_column = |part: &OrderedColumn| matches!(part.key, Scalar::Column { .. });
        let sorted = (!required.order.is_empty() && required.order.iter().all(is_column))
            .then(|| plans.iter().map(|plan| self.build(plan.clone(), required)).collect::<Vec<_>>())
            .filter(|inputs| inputs.iter().all(is_sorted));
        let merged = if sorted.is_some() { required.order.clone() } else { Vec::new() };
        let unordered = RequiredProperties { order: Vec::new(), limit: required.limit };
        let inputs =
            sorted.unwrap_or_else(|| plans.into_iter().map(|plan| self.build(plan, &unordered)).collect());
        let inputs: Vec<Node> = inputs.into_iter().map(|input| input.node).collect();
        let rows: f64 = inputs.iter().map(|input| input.rows).sum();
        let row_cost = if merged.is_empty() { APPEND_ROW_COST } else { MERGE_APPEND_ROW_COST };
        let cost = inputs.iter().map(|input| input.cost).sum::<f64>() + rows * row_cost;
        let key = |part: &OrderedColumn| SortKey {
            expr: part.key.clone(),
            descending: part.descending,
            nulls_first: part.nulls_first,
        };
        let op = Op::Append { inputs, order: merged.iter().map(key).collect(), pruning };
        OrderedNode { node: Node { op, schema, rows, cost }, order: merged, constant_columns: Vec::new() }
    }
}

impl PhysicalPlanner<'_> {
    /// Plans a join with an inheritance tree on the right as a LATERAL join, so that each left row
    /// reads only the partitions that can match it. Also plans lookups in a system catalog; see
    /// [`is_catalog_lookup`].
    pub(crate) fn parameterized_join(
        &self,
        kind: JoinKind,
        left: &Node,
        right: &Plan,
        on: &[Scalar],
    ) -> Option<Node> {
        if !matches!(kind, JoinKind::Inner | JoinKind::Left) {
            return None;
        }
        let (scan, own) = match &right.op {
            logical::Op::Filter { input, predicates } => (&**input, predicates.as_slice()),
            _ => (right, &[][..]),
        };
        let is_catalog = is_catalog_lookup(left, scan, on);
        if !is_catalog && !matches!(scan.op, logical::Op::TreeScan { .. }) {
            return None;
        }
        let (width, first) = (left.schema.len(), self.next_slot.get());
        let outer = |(n, column): (usize, &OutputColumn)| Scalar::Outer { slot: first + n, ty: column.ty };
        let inner = |(index, column): (usize, &OutputColumn)| Scalar::Column { index, ty: column.ty };
        let columns: Vec<Scalar> = left
            .schema
            .iter()
            .enumerate()
            .map(outer)
            .chain(right.schema.iter().enumerate().map(inner))
            .collect();
        let mut join_predicates = on.to_vec();
        join_predicates.iter_mut().for_each(|predicate| predicate.substitute(&columns));
        // The table's own filters come first: the join conditions must not be evaluated on rows
        // that they reject.
        let predicates = own.iter().cloned().chain(join_predicates).collect();
        self.next_slot.set(first + width);
        let node = self.build(scan.clone().filter(predicates), &RequiredProperties::default()).node;
        if !is_catalog && !avoids_full_scan(&node) {
            return None;
        }
        // Set only the slots that the join conditions read.
        let is_read = |index: &usize| {
            let mut reads = false;
            on.iter().for_each(|predicate| predicate.for_each_column(&mut |used| reads |= used == *index));
            reads
        };
        let value = |index: usize| (first + index, Scalar::Column { index, ty: left.schema[index].ty });
        let slots = (0..width).filter(is_read).map(value).collect();
        let rows = (left.rows * node.rows).max(if kind == JoinKind::Left { left.rows } else { 1.0 });
        let cost_per_row = if is_catalog { node.cost } else { node.cost + OPEN_COST };
        let cost = left.cost + left.rows.max(1.0) * cost_per_row;
        let schema = left.schema.iter().chain(&right.schema).cloned().collect();
        let (left, right) = (Box::new(left.clone()), Box::new(node));
        Some(Node { op: Op::LateralJoin { kind, left, right, slots, on: None }, schema, rows, cost })
    }
}

/// Returns whether a join in a correlated subquery follows an OID from one system catalog into
/// another. Drivers such as asyncpg run such a subquery for every composite type, and a scan that
/// knows the OID is much cheaper than a join with the whole catalog.
fn is_catalog_lookup(left: &Node, right: &Plan, on: &[Scalar]) -> bool {
    let Op::SystemScan { filter: Some(filter), .. } = &left.op else { return false };
    matches!(&right.op, logical::Op::SystemScan { view, .. } if view.is_table() && matches!(view.rows, Rows::Catalog(_)))
        && matches!(on, [Scalar::Call { function, .. }] if function.name == "oideq")
        && filter.any(&mut |scalar| matches!(scalar, Scalar::Outer { .. }))
}

/// Returns the estimated fraction of the members that survive run-time pruning.
fn surviving_fraction(pruning: &RuntimePruning) -> f64 {
    let is_equal = |c: &KeyCondition| matches!(c, KeyCondition::Compare { comparison: Comparison::Eq, .. });
    match pruning.accesses.first().and_then(Option::as_ref) {
        Some(access) if access.conditions.iter().all(is_equal) => 1.0 / pruning.members.len() as f64,
        _ => 0.5,
    }
}

/// Builds the scan of one member, with its columns mapped to the root table's output.
fn member_plan(
    tree: &InheritanceTree,
    member: usize,
    columns: &[usize],
    schema: &[OutputColumn],
    predicates: &[Scalar],
) -> Plan {
    let member = &tree.members[member];
    let width = tree.table.columns.len();
    let (mut read, mut own, mut exprs) = (Vec::new(), Vec::new(), Vec::with_capacity(columns.len()));
    for (column, output) in columns.iter().zip(schema) {
        let position = match *column {
            column if column < width => member.columns[column],
            column if column == width => Some(member.table.columns.len()),
            column if column > width + 1 => Some(member.table.columns.len() + 1),
            _ => None,
        };
        exprs.push(match position {
            Some(position) => {
                read.push(position);
                own.push(output.clone());
                Scalar::Column { index: read.len() - 1, ty: output.ty }
            }
            None if *column > width => Scalar::constant(Datum::Oid(member.table.id), TypeKind::Oid),
            None => Scalar::Const { value: Datum::Null, ty: output.ty },
        });
    }
    let is_plain = read.len() == exprs.len();
    let mut predicates = predicates.to_vec();
    if !is_plain {
        predicates.iter_mut().for_each(|predicate| predicate.substitute(&exprs));
    }
    let scan = Plan { op: logical::Op::Scan { table: member.table.clone(), columns: read }, schema: own };
    let input = scan.filter(predicates);
    if is_plain {
        return input;
    }
    Plan { op: logical::Op::Project { input: Box::new(input), exprs }, schema: schema.to_vec() }
}
