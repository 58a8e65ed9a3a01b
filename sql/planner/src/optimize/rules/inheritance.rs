//! Plans scans of partitioned tables and inheritance trees, with partition pruning.
//!
//! Partitions that constant conditions exclude are left out of the plan. If conditions depend on
//! values known only at execution time, the executor prunes again ([`RuntimePruning`]).

use std::sync::Arc;

use cairn_sql_catalog::ctid::{CtidExpr, ctid_key};
use cairn_sql_catalog::inheritance_tree::{InheritanceTree, PartitionNode, Partitions};
use cairn_sql_expr::func::Comparison;
use cairn_sql_expr::{EvalContext, Scalar};
use cairn_sql_types::{Datum, TextContext, TypeKind};

use super::ctid_equality;
use crate::optimize::access::index_conditions::{IndexQualMatcher, usable_conditions};
use crate::optimize::access::{RequiredProperties, TableColumns};
use crate::optimize::columns::{ColumnId, Context, IdPlan, all_to_positions, as_column, substitute};
use crate::optimize::physical::{Path, PhysicalPlanner};
use crate::plan::choice::prune_partitions;
use crate::plan::logical::Op;
use crate::plan::physical::{AccessPath, KeyCondition, RuntimePruning};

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
    let access = AccessPath { conditions, may_widen: true, ..AccessPath::whole_index(0) };
    out.push(access.is_keyed().then_some(access));
    for part in &partitions.parts {
        if let PartitionNode::Partitions(subpartitions) = part {
            partition_key_conditions(subpartitions, row, predicates, is_bound, text, out);
        }
    }
}

impl PhysicalPlanner<'_> {
    /// Plans a scan of an inheritance tree.
    pub(crate) fn scan_inheritance_tree(
        &self,
        tree: &Arc<InheritanceTree>,
        columns: &[usize],
        ids: &[ColumnId],
        filters: &[Scalar],
        required: &RequiredProperties,
    ) -> Path {
        let predicates = all_to_positions(filters, ids);
        let row = TableColumns { table: &tree.table, columns, offset: 0 };
        let mut members: Vec<usize> = (0..tree.members.len()).collect();
        let (mut pruning, mut is_in_order) = (None, false);
        if let Some(partitions) = &tree.partitions {
            let mut constant_conditions = Vec::new();
            partition_key_conditions(
                partitions,
                &row,
                &predicates,
                &is_constant,
                &self.cx.settings.text,
                &mut constant_conditions,
            );
            // If pruning fails, keep all members. Execution will report the error.
            let eval = EvalContext { text: self.cx.settings.text.clone(), ..EvalContext::constant() };
            if let Ok(left) = prune_partitions(tree, &constant_conditions, &eval) {
                members = left;
            }
            if !self.cx.settings.detached.is_empty() {
                let detached = tree.members_in(&self.cx.settings.detached);
                members.retain(|member| !detached.contains(member));
            }
            if let Some(sorted) = self.in_sort_order(partitions, &members, (columns, ids), required) {
                (members, is_in_order) = (sorted, true);
            }
            let is_bound = |s: &Scalar| s.is_row_independent() && !s.is_volatile();
            let mut all = Vec::new();
            partition_key_conditions(
                partitions,
                &row,
                &predicates,
                &is_bound,
                &self.cx.settings.text,
                &mut all,
            );
            let varies = |access: &Option<AccessPath>| {
                access.iter().flat_map(|access| &access.conditions).any(|c| !c.all_operands(&is_constant))
            };
            if members.len() > 1 && all.iter().any(varies) {
                pruning =
                    Some(RuntimePruning { tree: tree.clone(), accesses: all, members: members.clone() });
            }
        }
        let plans = members.into_iter().map(|m| member_plan(self.cx, tree, m, columns, ids, filters));
        let fraction = pruning.as_ref().map_or(1.0, surviving_fraction);
        let mut all = self.append(&plans.collect::<Vec<_>>(), ids, required, pruning, is_in_order);
        (all.node.rows, all.node.cost) = (all.node.rows * fraction, all.node.cost * fraction);
        all
    }

    /// Returns `members` in the required order, if that begins with the key by whose ranges they
    /// are partitioned.
    fn in_sort_order(
        &self,
        partitions: &Partitions,
        members: &[usize],
        (columns, ids): (&[usize], &[ColumnId]),
        required: &RequiredProperties,
    ) -> Option<Vec<usize>> {
        let ([key], Some(first)) = (&partitions.key.columns[..], required.order.first()) else { return None };
        let sorted_by = ids.iter().position(|id| Some(*id) == as_column(&first.key))?;
        if key.column() != Some(columns[sorted_by])
            || key.descending
            || !key.collator.is_bytewise()
            || !first.key.is_same(&self.cx.reference(ids[sorted_by]))
            || !self.cx.settings.text.has_ordered_keys(first.key.ty().kind)
        {
            return None;
        }
        let mut sorted: Vec<usize> =
            partitions.members_by_range().filter(|member| members.binary_search(member).is_ok()).collect();
        if first.descending {
            sorted.reverse();
        }
        (sorted.len() == members.len()).then_some(sorted)
    }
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
    cx: &Context<'_>,
    tree: &InheritanceTree,
    member: usize,
    columns: &[usize],
    ids: &[ColumnId],
    filters: &[Scalar],
) -> IdPlan {
    let member = &tree.members[member];
    let width = tree.table.columns.len();
    let (mut read, mut schema, mut exprs) = (Vec::new(), Vec::new(), Vec::with_capacity(columns.len()));
    for (column, id) in columns.iter().zip(ids) {
        let position = match *column {
            column if column < width => member.columns[column],
            column if column == width => Some(member.table.columns.len()),
            column if column == width + 2 => Some(member.table.columns.len() + 1),
            _ => None,
        };
        exprs.push(match position {
            Some(position) => {
                read.push(position);
                schema.push(*id);
                cx.reference(*id)
            }
            None if *column > width => Scalar::constant(Datum::Oid(member.table.id), TypeKind::Oid),
            None => Scalar::Const { value: Datum::Null, ty: cx.ty(*id) },
        });
    }
    if let Some(ctid) = columns.iter().position(|column| *column == width + 3) {
        // The member's key may have columns that the root lacks.
        for position in ctid_key(&member.table).1 {
            if !read.contains(&position) {
                let column = &member.table.columns[position];
                read.push(position);
                schema.push(cx.new_column(&column.name, column.ty));
            }
        }
        exprs[ctid] = CtidExpr::build(&member.table, |position| {
            cx.reference(schema[read.iter().position(|own| *own == position).expect("the key is read")])
        });
    }
    let filters = filters.iter().map(|filter| substitute(filter.clone(), ids, &exprs)).collect();
    let filters = ctid_equality::expand(filters);
    let input =
        IdPlan { op: Op::Scan { table: member.table.clone(), columns: read }, schema }.filter(filters);
    if input.schema == ids {
        return input;
    }
    IdPlan { op: Op::Project { input: Box::new(input), exprs }, schema: ids.to_vec() }
}
