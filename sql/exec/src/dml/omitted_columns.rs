//! Finds the columns whose out-of-line values an update or deletion does not need to load.
//!
//! The input of such a statement has all columns of the table, because it writes whole rows. If
//! nothing reads a column, an out-of-line value in it is *omitted*: it appears as NULL, and the
//! writer keeps its reference ([`super::large_values`]). Inline values are never omitted.
//!
//! An assignment that can only pass on the column's old value does not count as reading it, and
//! neither does a trigger whose function names only other columns.
//!
//! Everything that can read an old or new row must be listed here. [`Node::row_needs`] covers the
//! operators below the write.

use std::collections::BTreeSet;

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::inheritance_tree::{PartitionNode, Partitions};
use cairn_sql_catalog::rowenc::large_value::is_eligible;
use cairn_sql_expr::{Program, Scalar};
use cairn_sql_parser::ast::TriggerTiming;
use cairn_sql_planner::optimize::is_safe_to_speculate;
use cairn_sql_planner::plan::WriteConstraints;
use cairn_sql_planner::plan::column_needs::Need;
use cairn_sql_planner::plan::physical::{Assignment, LazySubquery, MergeAction, MergeClause, Node, Op};
use cairn_sql_planner::plpgsql::TriggerRowUse;
use cairn_sql_types::{Datum, Result, Type, TypeKind};

use super::large_values::decode_locked;
use super::recheck::check_enum_labels;
use super::writer::TableWriter;
use crate::Context;
use crate::partitions::WriteTarget;

/// The omitted output columns of the table scans and lookup joins of a plan.
#[derive(Default)]
pub(crate) struct OmittedOutputs(Vec<(*const Node, Vec<usize>)>);

/// The values of [`TableWriter::omitted`], [`TableWriter::retentions`] and
/// [`TableWriter::unchanged`].
struct Omission {
    columns: Vec<usize>,
    retentions: Vec<(usize, Program)>,
    unchanged: Vec<usize>,
}

/// The columns that a write reads. They are named, because their positions differ among partitions.
#[derive(Default)]
struct ColumnUse<'a> {
    read: BTreeSet<&'a str>,
    /// The columns that may change, also through triggers and generation expressions.
    assigned: Vec<&'a str>,
    /// See [`TableWriter::retentions`].
    retentions: Vec<(usize, Scalar)>,
    updates: bool,
    deletes: bool,
}

impl TableWriter {
    /// Sets the omitted columns for the data-modifying operator `op`, whose writer this is.
    pub(crate) fn with_omitted_columns(mut self, op: &Op, rules: &WriteConstraints) -> TableWriter {
        if let Some(omission) = self.find_omitted(op, rules) {
            (self.omitted, self.retentions) = (omission.columns, omission.retentions);
            self.unchanged = omission.unchanged;
        }
        self
    }

    fn find_omitted(&self, op: &Op, rules: &WriteConstraints) -> Option<Omission> {
        let table = &*self.table;
        let has_eligible = table.columns.iter().any(|column| is_eligible(column.ty.kind));
        // The error of a failed WITH CHECK OPTION shows the whole row.
        if !has_eligible || table.is_view() || self.has_view_checks() {
            return None;
        }
        let assigned = self.assigned.iter().map(|at| &*table.columns[*at].name).collect();
        let mut used = ColumnUse { assigned, updates: true, ..ColumnUse::default() };
        used.add_operator(table, op)?;
        for check in rules.policies.iter().filter(|check| check.table == table.id) {
            used.add_scalars(table, slots_of(&check.subqueries).chain([&check.condition]));
        }
        let own_tree = self.members.iter().map(|members| &members.tree);
        let members = own_tree.clone().flat_map(|tree| &tree.members).map(|member| &*member.table);
        let mut tables = std::iter::once(table).chain(members);
        // Which indexes are affected depends on all changed columns, so find those first.
        tables.clone().try_for_each(|table| used.add_triggers(table, rules))?;
        tables.clone().for_each(|own| used.add_generated(own, table));
        tables.try_for_each(|table| used.add_table(table, rules))?;
        for tree in own_tree.chain(rules.partition_roots.iter().map(|(_, tree, _)| tree)) {
            tree.partitions.iter().try_for_each(|level| used.add_partition_keys(&tree.table, level))?;
        }
        let columns = used.unread_columns(table);
        let retentions = used.retentions.iter().filter(|(column, _)| columns.contains(column));
        let retentions =
            retentions.map(|(column, condition)| Some((*column, Program::compile(condition).ok()?)));
        let unchanged = (0..table.columns.len()).filter(|at| !used.may_change(table, |own| own == *at));
        Some(Omission {
            retentions: retentions.collect::<Option<_>>()?,
            unchanged: unchanged.collect(),
            columns,
        })
    }
}

/// Returns the omitted columns of the rows of `table` that a foreign key action deletes.
pub(super) fn omitted_by_cascade(table: &TableDesc, rules: &WriteConstraints) -> Vec<usize> {
    let mut used = ColumnUse { deletes: true, ..ColumnUse::default() };
    if table.is_partitioned()
        || rules.inheritance_trees.iter().any(|tree| tree.table.id == table.id)
        || used.add_triggers(table, rules).and_then(|()| used.add_table(table, rules)).is_none()
    {
        return Vec::new();
    }
    used.unread_columns(table)
}

impl WriteTarget<'_> {
    /// Decodes a row that the statement is about to change, without its omitted values.
    pub(crate) async fn decode_old_row(
        self,
        cx: &mut Context<'_>,
        entry: (&[u8], &[u8]),
        row: &mut Vec<Datum>,
    ) -> Result<()> {
        let is_needed = |column: usize| {
            let in_root = self.member().map_or(Some(column), |member| member.root_position(column));
            in_root.is_none_or(|column| !self.root.omitted.contains(&column))
        };
        decode_locked(cx.txn, &self.writer.layout.row, entry, row, is_needed).await?;
        check_enum_labels(cx, &self.writer.table, row)
    }
}

/// The methods return `None` if the write may need all columns.
impl<'a> ColumnUse<'a> {
    fn add_operator(&mut self, table: &'a TableDesc, op: &Op) -> Option<()> {
        let returning = match op {
            Op::Update { assignments, returning, .. } => {
                self.add_assignments(table, assignments);
                returning
            }
            Op::Insert { on_conflict: Some(conflict), returning, .. } => {
                self.add_assignments(table, &conflict.assignments);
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
            Op::Merge { clauses, returning: None, .. } => {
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

    fn add_assignments(&mut self, table: &'a TableDesc, assignments: &[Assignment]) {
        for Assignment { column, value } in assignments {
            let retention = retention_condition(value, *column, table);
            value.for_each_column(&mut |at| {
                if at != *column || retention.is_none() {
                    self.read.extend(table.columns.get(at).map(|column| &*column.name));
                }
            });
            self.retentions.extend(retention.map(|condition| (*column, condition)));
        }
    }

    /// Adds what the triggers of a table read and assign.
    fn add_triggers(&mut self, table: &'a TableDesc, rules: &WriteConstraints) -> Option<()> {
        for (trigger, condition) in rules.tables.get(&table.id).into_iter().flat_map(|own| &own.triggers) {
            if !(self.updates && trigger.on_update || self.deletes && trigger.on_delete) {
                continue;
            }
            if trigger.has_transition_tables() {
                return None;
            }
            if !trigger.for_each_row {
                continue;
            }
            // A deferred trigger runs its function as it is defined at the commit.
            let function = rules.trigger_functions.get(&trigger.function).filter(|_| !trigger.deferrable)?;
            let mut used = TriggerRowUse::of(&function.definition, table)?;
            if let Some(condition) = condition {
                condition.for_each_column(&mut |at| used.read.push(at % table.columns.len()));
            }
            // Converting the returned row may check a domain's constraints.
            self.add_columns(table, |at| used.read.contains(&at) || table.columns[at].ty.domain().is_some());
            if trigger.timing == TriggerTiming::Before {
                if used.returns_old {
                    // That reverts the assignments, so the old values are written again.
                    self.read.extend(&self.assigned);
                }
                self.assigned.extend(used.assigned.iter().map(|at| &*table.columns[*at].name));
            }
        }
        Some(())
    }

    /// Adds the generated columns of a table that an update of `root` computes again.
    fn add_generated(&mut self, table: &'a TableDesc, root: &TableDesc) {
        for column in &table.columns {
            let Some(expression) = &column.generated else { continue };
            let is_involved = |at: usize| {
                let attnum = table.columns[at].attnum;
                attnum == column.attnum || expression.columns.contains(&attnum)
            };
            let is_in_root =
                root.columns.iter().any(|own| own.name == column.name && own.hidden == column.hidden);
            if !is_in_root || self.may_change(table, is_involved) {
                self.assigned.push(&column.name);
            }
        }
    }

    /// Adds what the change log, constraints, generated columns and indexes of a table read.
    fn add_table(&mut self, table: &'a TableDesc, rules: &WriteConstraints) -> Option<()> {
        if rules.log_topic(table.id).is_some() && (self.updates || table.logs_whole_old_rows()) {
            return None;
        }
        if let Some(rules) = rules.tables.get(&table.id) {
            if rules.checks.iter().any(|(_, check)| check.calls_routines()) {
                return None;
            }
            self.add_scalars(table, rules.checks.iter().map(|(_, check)| check));
        }
        let mut attnums: Vec<i16> = table.foreign_keys.iter().flat_map(|key| &key.columns).copied().collect();
        for column in table.columns.iter().filter(|_| self.updates) {
            if let Some(expression) = &column.generated
                && (self.assigned.contains(&&*column.name)
                    || expression.is_virtual && column.not_null_constraint.is_some())
            {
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
        selected.any(|(_, column)| self.assigned.contains(&&*column.name))
    }

    /// Returns the columns that can have out-of-line values and that nothing reads.
    fn unread_columns(&self, table: &TableDesc) -> Vec<usize> {
        let eligible = table.columns.iter().enumerate().filter(|(_, column)| is_eligible(column.ty.kind));
        eligible.filter(|(_, column)| !self.read.contains(&*column.name)).map(|(at, _)| at).collect()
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
        let need = |at| if omitted.contains(&at) { Need::Nothing } else { Need::Value };
        self.add(node, &(0..node.schema.len()).map(need).collect::<Vec<_>>());
    }

    fn add(&mut self, node: &Node, output: &[Need]) {
        if !output.contains(&Need::Nothing) {
            return;
        }
        let row = node.row_needs(output);
        if let Op::TableScan { table, .. } | Op::LookupJoin { table, .. } = &node.op
            && let Some((start, columns)) = node.scanned_columns()
        {
            let is_large =
                |at: usize| table.columns.get(columns[at]).is_some_and(|column| is_eligible(column.ty.kind));
            let omitted = (0..columns.len()).filter(|at| row[start + at] == Need::Nothing && is_large(*at));
            self.0.push((node, omitted.collect()));
        }
        for (start, input) in node.operands(output).inputs {
            self.add(input, &row[start..][..input.schema.len()]);
        }
    }
}

/// Returns the condition under which the assignment of `value` to `column` selects the old value,
/// provided that this is not NULL. Returns `None` if it never does, or if it also reads the value.
fn retention_condition(value: &Scalar, column: usize, table: &TableDesc) -> Option<Scalar> {
    let is_candidate = is_eligible(table.columns[column].ty.kind) && reads(value, column);
    // The condition evaluates parts of the expression a second time.
    let is_repeatable = || {
        !value.is_volatile()
            && !value.calls_routines()
            && !value.any(&mut |part| matches!(part, Scalar::Subquery { .. }))
    };
    if is_candidate && is_repeatable() { selects(value, column) } else { None }
}

fn selects(value: &Scalar, column: usize) -> Option<Scalar> {
    let ty = Type::new(TypeKind::Bool);
    let constant = |value: bool| Scalar::Const { value: Datum::Bool(value), ty };
    let mut branches = Vec::new();
    let otherwise = match value {
        _ if !reads(value, column) => return Some(constant(false)),
        Scalar::Column { .. } => return Some(constant(true)),
        Scalar::Case { whens, otherwise, .. } => {
            for (condition, result) in whens {
                if reads(condition, column) {
                    return None;
                }
                branches.push((condition.clone(), selects(result, column)?));
            }
            otherwise.as_ref().map_or(Some(constant(false)), |result| selects(result, column))?
        }
        Scalar::Coalesce { args, .. } => {
            // An omitted value looks like NULL, so the assignment also evaluates later arguments.
            let mut later = args.iter().skip_while(|arg| !reads(arg, column)).skip(1);
            later.all(is_safe_to_speculate).then_some(())?;
            for arg in args {
                let is_present = Scalar::Not(Box::new(Scalar::IsNull(Box::new(arg.clone()))));
                if reads(arg, column) {
                    branches.push((selects(arg, column)?, constant(true)));
                }
                branches.push((is_present, constant(false)));
            }
            constant(false)
        }
        _ => return None,
    };
    Some(Scalar::Case { whens: branches, otherwise: Some(Box::new(otherwise)), ty })
}

fn reads(scalar: &Scalar, column: usize) -> bool {
    scalar.any(&mut |part| matches!(part, Scalar::Column { index, .. } if *index == column))
}

fn slots_of(subqueries: &[LazySubquery<Node>]) -> impl Iterator<Item = &Scalar> {
    subqueries.iter().flat_map(|subquery| &subquery.slots).map(|(_, value)| value)
}
