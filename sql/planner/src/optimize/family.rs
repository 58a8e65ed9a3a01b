//! Rule: of tables that are read as one, only those that conditions leave.
//!
//! What conditions with constants leave out is not part of the plan. Values that are known when it runs choose again
//! ([`Choice`]).

use std::sync::Arc;

use super::access::{Ordered, OrderedColumn, TableColumns, Wish, conjuncts, satisfies};
use super::conditions::{Finder, usable};
use super::physical::Builder;
use super::union::is_search;
use crate::catalog::family::{Family, Part, Partitions};
use crate::catalog::system::Rows;
use crate::expr::{EvalContext, Scalar};
use crate::func::Comparison;
use crate::plan::OutputColumn;
use crate::plan::choice::chosen;
use crate::plan::logical::{self, Plan};
use crate::plan::physical::{Access, Choice, JoinKind, KeyCondition, Node, Op, SortKey};
use crate::types::{Datum, TextContext, TypeKind};

/// Cost of passing a row on.
const TAKEN: f64 = 0.0025;
/// Cost of opening operators.
const OPENED: f64 = 0.1;
/// The same where it is the least of several inputs' next ones.
const MERGED: f64 = 0.01;

/// Whether the value of an expression is known when the plan is made, whatever is asked.
fn is_constant(scalar: &Scalar) -> bool {
    scalar.is_row_independent() && scalar.is_immutable()
}

/// What conditions say of the keys of partitions, and of those below, in their order. `None`: nothing.
fn accesses(
    partitions: &Partitions,
    row: &TableColumns<'_>,
    predicates: &[Scalar],
    bound: &dyn Fn(&Scalar) -> bool,
    text: &TextContext,
    out: &mut Vec<Option<Access>>,
) {
    let finder = Finder::new(row, &partitions.key, bound, text);
    let mut found: Vec<_> = predicates.iter().map(|p| finder.find(p)).collect();
    let (usable, _) = usable(&found, 0, &|column| finder.kind(column));
    let conditions: Vec<_> =
        usable.into_iter().filter_map(|place| found[place].take()).map(|found| found.condition).collect();
    out.push((!conditions.is_empty()).then_some(Access {
        index: 0,
        prefix: Vec::new(),
        conditions,
        may_widen: true,
        reverse: false,
        unique: false,
    }));
    for part in &partitions.parts {
        if let Part::Partitions(below) = part {
            accesses(below, row, predicates, bound, text, out);
        }
    }
}

impl Builder<'_> {
    /// The rows of several tables that fulfil predicates over the output.
    pub(super) fn family(
        &self,
        family: &Arc<Family>,
        columns: &[usize],
        schema: &[OutputColumn],
        predicates: Vec<Scalar>,
        wish: &Wish,
    ) -> Ordered {
        let predicates = conjuncts(predicates);
        let row = TableColumns { table: &family.table, columns, offset: 0 };
        let mut members: Vec<usize> = (0..family.members.len()).collect();
        let mut choice = None;
        if let Some(partitions) = &family.partitions {
            let mut known = Vec::new();
            accesses(partitions, &row, &predicates, &is_constant, &self.settings.text, &mut known);
            // Where that fails, the plan does when it runs.
            let eval = EvalContext { text: self.settings.text.clone(), ..EvalContext::constant() };
            if let Ok(left) = chosen(family, &known, &eval) {
                members = left;
            }
            if !self.settings.detached.is_empty() {
                let gone = family.members_in(&self.settings.detached);
                members.retain(|member| !gone.contains(member));
            }
            let bound = |s: &Scalar| s.is_row_independent() && !s.is_volatile();
            let mut all = Vec::new();
            accesses(partitions, &row, &predicates, &bound, &self.settings.text, &mut all);
            let varies = |access: &Option<Access>| {
                access.iter().flat_map(|access| &access.conditions).any(|c| !c.all_values(&is_constant))
            };
            if members.len() > 1 && all.iter().any(varies) {
                choice = Some(Choice { family: family.clone(), accesses: all, members: members.clone() });
            }
        }
        let plans = members.into_iter().map(|m| member_plan(family, m, columns, schema, &predicates));
        let share = choice.as_ref().map_or(1.0, share);
        let mut all = self.append(plans.collect(), schema.to_vec(), wish, choice);
        (all.node.rows, all.node.cost) = (all.node.rows * share, all.node.cost * share);
        all
    }

    /// Rows of several plans: merged where each comes in the order that is wished for.
    pub(super) fn append(
        &self,
        mut plans: Vec<Plan>,
        schema: Vec<OutputColumn>,
        wish: &Wish,
        choice: Option<Choice>,
    ) -> Ordered {
        if plans.is_empty() {
            let node = Node { op: Op::Values { rows: Vec::new() }, schema, rows: 0.0, cost: 0.0 };
            return Ordered { node, order: Vec::new(), fixed: Vec::new() };
        }
        if plans.len() == 1 && choice.is_none() {
            let Ordered { node, order, fixed } = self.build(plans.remove(0), wish);
            return Ordered { node: Node { schema, ..node }, order, fixed };
        }
        let is_single = |node: &Node| matches!(&node.op, Op::TableScan { access, .. } if access.unique);
        let is_sorted =
            |input: &Ordered| satisfies(&input.order, &input.fixed, &wish.order, is_single(&input.node));
        let is_column = |part: &OrderedColumn| matches!(part.key, Scalar::Column { .. });
        let sorted = (!wish.order.is_empty() && wish.order.iter().all(is_column))
            .then(|| plans.iter().map(|plan| self.build(plan.clone(), wish)).collect::<Vec<_>>())
            .filter(|inputs| inputs.iter().all(is_sorted));
        let merged = if sorted.is_some() { wish.order.clone() } else { Vec::new() };
        let unordered = Wish { order: Vec::new(), limit: wish.limit };
        let inputs =
            sorted.unwrap_or_else(|| plans.into_iter().map(|plan| self.build(plan, &unordered)).collect());
        let inputs: Vec<Node> = inputs.into_iter().map(|input| input.node).collect();
        let rows: f64 = inputs.iter().map(|input| input.rows).sum();
        let taking = if merged.is_empty() { TAKEN } else { MERGED };
        let cost = inputs.iter().map(|input| input.cost).sum::<f64>() + rows * taking;
        let key = |part: &OrderedColumn| SortKey {
            expr: part.key.clone(),
            descending: part.descending,
            nulls_first: part.nulls_first,
        };
        let op = Op::Append { inputs, order: merged.iter().map(key).collect(), choice };
        Ordered { node: Node { op, schema, rows, cost }, order: merged, fixed: Vec::new() }
    }
}

impl Builder<'_> {
    /// A join that reads for each left row what the right side, a family, has for it: those of its tables that can have something.
    /// Also plans lookups in a system catalog; see [`is_catalog_lookup`].
    pub(super) fn lookup_family(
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
        if !is_catalog && !matches!(scan.op, logical::Op::Family { .. }) {
            return None;
        }
        let (width, first) = (left.schema.len(), self.slots.get());
        let outer = |(n, column): (usize, &OutputColumn)| Scalar::Outer { slot: first + n, ty: column.ty };
        let inner = |(index, column): (usize, &OutputColumn)| Scalar::Column { index, ty: column.ty };
        let columns: Vec<Scalar> = left
            .schema
            .iter()
            .enumerate()
            .map(outer)
            .chain(right.schema.iter().enumerate().map(inner))
            .collect();
        let mut joining = on.to_vec();
        joining.iter_mut().for_each(|predicate| predicate.substitute(&columns));
        // The join's conditions must not be asked of rows that the table's own leave out.
        let predicates = own.iter().cloned().chain(joining).collect();
        self.slots.set(first + width);
        let node = self.build(scan.clone().filter(predicates), &Wish::default()).node;
        if !is_catalog && !is_search(&node) {
            return None;
        }
        // Only what is read has to be set.
        let is_read = |index: &usize| {
            let mut reads = false;
            on.iter().for_each(|predicate| predicate.for_each_column(&mut |used| reads |= used == *index));
            reads
        };
        let value = |index: usize| (first + index, Scalar::Column { index, ty: left.schema[index].ty });
        let slots = (0..width).filter(is_read).map(value).collect();
        let rows = (left.rows * node.rows).max(if kind == JoinKind::Left { left.rows } else { 1.0 });
        let each = if is_catalog { node.cost } else { node.cost + OPENED };
        let cost = left.cost + left.rows.max(1.0) * each;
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

/// The part of a family's tables that will be read, for all that is known.
fn share(choice: &Choice) -> f64 {
    let is_equal = |c: &KeyCondition| matches!(c, KeyCondition::Compare { comparison: Comparison::Eq, .. });
    match choice.accesses.first().and_then(Option::as_ref) {
        Some(access) if access.conditions.iter().all(is_equal) => 1.0 / choice.members.len() as f64,
        _ => 0.5,
    }
}

/// What a member of a family contributes.
fn member_plan(
    family: &Family,
    member: usize,
    columns: &[usize],
    schema: &[OutputColumn],
    predicates: &[Scalar],
) -> Plan {
    let member = &family.members[member];
    let width = family.table.columns.len();
    let (mut read, mut own, mut exprs) = (Vec::new(), Vec::new(), Vec::with_capacity(columns.len()));
    for (column, output) in columns.iter().zip(schema) {
        let place = match *column {
            column if column < width => member.columns[column],
            column if column == width => Some(member.table.columns.len()),
            column if column > width + 1 => Some(member.table.columns.len() + 1),
            _ => None,
        };
        exprs.push(match place {
            Some(place) => {
                read.push(place);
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
