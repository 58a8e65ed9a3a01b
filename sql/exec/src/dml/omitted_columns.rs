//! Finds the columns whose out-of-line values an update or deletion does not need to load.
//!
//! The input of such a statement has all columns of the table, because it writes whole rows. If
//! nothing reads a column, an out-of-line value in it is *omitted*: it appears as NULL, and the
//! writer keeps its reference ([`super::large_values`]). Inline values are never omitted.
//!
//! Everything that can read an old or new row must be listed here. Triggers and unknown operators
//! count as reading all columns.

use std::collections::BTreeSet;

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::inheritance_tree::{PartitionNode, Partitions};
use cairn_sql_catalog::rowenc::large_value::{decode_columns, is_eligible};
use cairn_sql_expr::Scalar;
use cairn_sql_planner::plan::WriteConstraints;
use cairn_sql_planner::plan::physical::{ApplyKind, LazySubquery, MergeAction, MergeClause, Node, Op};
use cairn_sql_types::{Datum, Result};
use cairn_txn::Txn;

use super::writer::TableWriter;
use crate::partitions::WriteTarget;

/// The omitted output columns of the table scans and lookup joins of a plan.
#[derive(Default)]
pub(crate) struct OmittedOutputs(Vec<(*const Node, Vec<usize>)>);

/// The columns that a write reads. They are named, because their positions differ among partitions.
struct ColumnUse<'a> {
    read: BTreeSet<&'a str>,
    assigned: Vec<&'a str>,
    updates: bool,
    deletes: bool,
}

impl TableWriter {
    /// Sets the omitted columns for the data-modifying operator `op`, whose writer this is.
    pub(crate) fn with_omitted_columns(mut self, op: &Op, rules: &WriteConstraints) -> TableWriter {
        self.omitted = self.find_omitted(op, rules).unwrap_or_default();
        self
    }

    fn find_omitted(&self, op: &Op, rules: &WriteConstraints) -> Option<Vec<usize>> {
        let table = &*self.table;
        let eligible = (0..table.columns.len()).filter(|at| is_eligible(table.columns[*at].ty.kind));
        // The error of a failed WITH CHECK OPTION shows the whole row.
        eligible.clone().next().filter(|_| !table.is_view() && !self.has_view_checks())?;
        let assigned = self.assigned.iter().map(|at| &*table.columns[*at].name).collect();
        let mut used = ColumnUse { read: BTreeSet::new(), assigned, updates: true, deletes: false };
        used.add_operator(table, op)?;
        for check in rules.policies.iter().filter(|check| check.table == table.id) {
            used.add_scalars(table, slots_of(&check.subqueries).chain([&check.condition]));
        }
        used.add_table(table, rules)?;
        let own_tree = self.members.iter().map(|members| &members.tree);
        for member in own_tree.clone().flat_map(|tree| &tree.members) {
            used.add_table(&member.table, rules)?;
        }
        for tree in own_tree.chain(rules.partition_roots.iter().map(|(_, tree, _)| tree)) {
            tree.partitions.iter().try_for_each(|level| used.add_partition_keys(&tree.table, level))?;
        }
        Some(eligible.filter(|at| !used.read.contains(&*table.columns[*at].name)).collect())
    }
}

impl WriteTarget<'_> {
    /// Decodes a row that the statement is about to change, without its omitted values.
    pub(crate) async fn decode_old_row(
        self,
        txn: &mut Txn,
        entry: (&[u8], &[u8]),
        row: &mut Vec<Datum>,
    ) -> Result<()> {
        let is_needed = |column: usize| {
            let in_root = self.member().map_or(Some(column), |member| member.root_position(column));
            in_root.is_none_or(|column| !self.root.omitted.contains(&column))
        };
        decode_columns(txn, &self.writer.layout.row, entry, row, is_needed).await
    }
}

/// The methods return `None` if the write may need all columns.
impl<'a> ColumnUse<'a> {
    fn add_operator(&mut self, table: &'a TableDesc, op: &Op) -> Option<()> {
        let returning = match op {
            Op::Update { assignments, returning, .. } => {
                self.add_scalars(table, assignments.iter().map(|assignment| &assignment.value));
                returning
            }
            Op::Insert { on_conflict: Some(conflict), returning, .. } => {
                self.add_scalars(table, conflict.assignments.iter().map(|assignment| &assignment.value));
                self.add_scalars(table, slots_of(&conflict.subqueries).chain(&conflict.filter));
                // For RETURNING, the old row follows the new row, `tableoid` and `xmax`.
                let mut read = BTreeSet::new();
                returning.iter().flatten().for_each(|value| {
                    value.for_each_column(&mut |at| read.extend(at.checked_sub(table.columns.len() + 2)))
                });
                self.add_columns(table, |at| read.contains(&at));
                returning
            }
            Op::Delete { returning, .. } => {
                (self.updates, self.deletes) = (false, true);
                returning
            }
            Op::Merge { clauses, .. } => {
                self.deletes = clauses.iter().any(|clause| matches!(clause.action, MergeAction::Delete));
                self.add_scalars(table, clauses.iter().flat_map(MergeClause::scalars));
                // A column that one clause assigns keeps its value in another.
                self.read.extend(&self.assigned);
                &None
            }
            _ => return None,
        };
        self.add_scalars(table, returning.iter().flatten());
        Some(())
    }

    /// Adds what the triggers, constraints, generated columns and indexes of a table read.
    fn add_table(&mut self, table: &'a TableDesc, rules: &WriteConstraints) -> Option<()> {
        if let Some(rules) = rules.tables.get(&table.id) {
            let mut triggers = rules.triggers.iter();
            if triggers
                .any(|(trigger, _)| self.updates && trigger.on_update || self.deletes && trigger.on_delete)
                || rules.checks.iter().any(|(_, check)| check.calls_routines())
            {
                return None;
            }
            self.add_scalars(table, rules.checks.iter().map(|(_, check)| check));
        }
        let mut attnums: Vec<i16> = table.foreign_keys.iter().flat_map(|key| &key.columns).copied().collect();
        for column in table.columns.iter().filter(|_| self.updates) {
            if let Some(expression) = &column.generated {
                attnums.extend(expression.columns.iter().chain([&column.attnum]));
            }
        }
        self.add_columns(table, |at| attnums.contains(&table.columns[at].attnum));
        for (position, index) in table.indexes.iter().enumerate() {
            let is_changed = self.may_change(table, |at| index.uses(table, at));
            if is_changed && position == 0 {
                // The chunks move with the row.
                return None;
            }
            if is_changed || self.deletes || index.unique || index.deferred_key.is_some() {
                self.add_columns(table, |at| index.uses(table, at));
            }
        }
        Some(())
    }

    fn add_partition_keys(&mut self, root: &'a TableDesc, level: &Partitions) -> Option<()> {
        if self.may_change(root, |at| level.key.uses(root, at)) {
            return None;
        }
        self.add_columns(root, |at| level.key.uses(root, at));
        level.parts.iter().try_for_each(|part| match part {
            PartitionNode::Member(_) => Some(()),
            PartitionNode::Partitions(level) => self.add_partition_keys(root, level),
        })
    }

    fn may_change(&self, table: &TableDesc, is_selected: impl Fn(usize) -> bool) -> bool {
        let mut selected =
            table.columns.iter().enumerate().filter(|(at, _)| self.updates && is_selected(*at));
        selected.any(|(_, column)| column.generated.is_some() || self.assigned.contains(&&*column.name))
    }

    fn add_columns(&mut self, table: &'a TableDesc, is_selected: impl Fn(usize) -> bool) {
        let selected = table.columns.iter().enumerate().filter(|(at, _)| is_selected(*at));
        self.read.extend(selected.map(|(_, column)| &*column.name));
    }

    /// Adds expressions over a row that starts with the columns of `table`.
    fn add_scalars<'s>(&mut self, table: &'a TableDesc, scalars: impl IntoIterator<Item = &'s Scalar>) {
        for scalar in scalars {
            scalar.for_each_column(&mut |at| {
                self.read.extend(table.columns.get(at).map(|column| &*column.name))
            });
        }
    }
}

impl OmittedOutputs {
    /// Returns the omitted positions in the `columns` of a table scan or lookup join.
    pub fn of(&self, node: &Node) -> &[usize] {
        self.0.iter().find(|(own, _)| std::ptr::eq(*own, node)).map_or(&[], |(_, omitted)| omitted)
    }

    /// Follows the `omitted` output columns of `node` down to the operators that decode them, and
    /// drops those that are read on the way.
    pub fn trace(&mut self, node: &Node, omitted: &[usize]) {
        if omitted.is_empty() {
            return;
        }
        match &node.op {
            Op::TableScan { filter, .. } => self.0.push((node, unread(omitted, filter))),
            Op::Filter { input, predicate } => self.trace(input, &unread(omitted, [predicate])),
            Op::Project { input, exprs } => {
                let (mut passed, mut others) = (Vec::new(), Vec::new());
                for (output, expr) in exprs.iter().enumerate() {
                    match expr {
                        Scalar::Column { index, .. } if omitted.contains(&output) => passed.push(*index),
                        other => others.push(other),
                    }
                }
                self.trace(input, &unread(&passed, others));
            }
            Op::Append { inputs, order, .. } if order.is_empty() => {
                inputs.iter().for_each(|input| self.trace(input, omitted));
            }
            Op::Apply { input, slots, kind, .. } => {
                let operand = if let ApplyKind::Quantified { left, .. } = kind { Some(left) } else { None };
                let omitted = unread(omitted, slots.iter().map(|(_, value)| value).chain(operand));
                self.trace(input, &split(&omitted, input).0);
            }
            Op::Conditional { input, subqueries, value } => {
                self.trace(input, &split(&unread(omitted, slots_of(subqueries).chain([value])), input).0);
            }
            Op::NestedLoopJoin { left, right, on, .. } => {
                let (of_left, of_right) = split(&unread(omitted, on), left);
                self.trace(left, &of_left);
                self.trace(right, &of_right);
            }
            Op::LateralJoin { left, right, slots, on, .. } => {
                let omitted = unread(omitted, slots.iter().map(|(_, value)| value).chain(on));
                let (of_left, of_right) = split(&omitted, left);
                self.trace(left, &of_left);
                self.trace(right, &of_right);
            }
            Op::HashJoin { left, right, left_keys, right_keys, residual, .. } => {
                let (of_left, of_right) = split(&unread(omitted, residual), left);
                self.trace(left, &unread(&of_left, left_keys));
                self.trace(right, &unread(&of_right, right_keys));
            }
            Op::LookupJoin { left, access, residual, .. } => {
                let (of_left, own) = split(&unread(omitted, residual), left);
                self.0.push((node, own));
                if access.conditions.is_empty() {
                    self.trace(left, &unread(&of_left, &access.prefix));
                }
            }
            _ => {}
        }
    }
}

/// Returns the `columns` that none of `scalars` reads.
fn unread<'s>(columns: &[usize], scalars: impl IntoIterator<Item = &'s Scalar>) -> Vec<usize> {
    let mut columns = columns.to_vec();
    for scalar in scalars {
        scalar.for_each_column(&mut |read| columns.retain(|column| *column != read));
    }
    columns
}

/// Divides positions in a joined row into positions in the output of `left` and in the rest.
fn split(columns: &[usize], left: &Node) -> (Vec<usize>, Vec<usize>) {
    let width = left.schema.len();
    let of_left = columns.iter().copied().filter(|column| *column < width);
    (of_left.collect(), columns.iter().filter_map(|column| column.checked_sub(width)).collect())
}

fn slots_of(subqueries: &[LazySubquery<Node>]) -> impl Iterator<Item = &Scalar> {
    subqueries.iter().flat_map(|subquery| &subquery.slots).map(|(_, value)| value)
}
