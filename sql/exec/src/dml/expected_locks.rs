//! Predicts the locks that writing a batch of rows will take, so that the transaction can request
//! them together ([`Txn::expect_locks`]).
//!
//! The predictions mirror [`TableWriter`]. They evaluate only expressions without side effects and
//! assume that triggers leave the keys alone. They ignore errors, which the write of the row
//! reports in its turn.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::rowenc::large_value::decode_inline;
use cairn_sql_catalog::rowenc::layout::EntryKind;
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Datum, Result};
use cairn_txn::{ExpectedLock, LockKind, LockStrength, Purpose, Read, Txn};

use super::modify::{Assignments, InsertPlan, MergeActionPlan, MergePlan, assigned_columns, row_key};
use super::pipeline::RowModification;
use super::writer::TableWriter;
use crate::Context;
use crate::partitions::WriteTarget;
use crate::scan::prefetch::is_predictable;
use crate::scan::read_row;

/// A list of predicted locks.
#[derive(Default)]
pub(crate) struct ExpectedLocks {
    rows: Vec<ExpectedLock>,
    /// The existence locks of removed keys, which foreign key checks take after all rows.
    existence: Vec<ExpectedLock>,
}

/// A row's keys in the unique indexes of its table, each with the position of the index.
type UniqueKeys = Vec<(usize, Bytes)>;

impl ExpectedLocks {
    /// Passes the list to the transaction.
    pub(crate) fn declare(mut self, txn: &mut Txn) {
        self.rows.append(&mut self.existence);
        txn.expect_locks(self.rows);
    }

    /// Adds a locking read.
    pub(crate) fn add_row(&mut self, key: Bytes, strength: LockStrength) {
        self.rows.push(ExpectedLock { key, strength, kind: LockKind::RowWithValue });
    }

    /// Adds the exclusive existence lock of `key`.
    pub(crate) fn add_existence(&mut self, key: &[u8]) {
        let key = super::foreign_key::existence_lock(key);
        self.existence.push(ExpectedLock { key, strength: LockStrength::Exclusive, kind: LockKind::Object });
    }

    /// Adds the locks for inserting a complete row into the table of `writer`.
    pub(crate) fn add_insert(&mut self, writer: &TableWriter, row: &[Datum], eval: &EvalContext) {
        for (_, key) in writer.unique_keys(row, &eval.text) {
            self.add_row(key, LockStrength::NO_KEY_UPDATE);
        }
    }

    /// Adds the locks for a change of a row in the table of `writer`.
    pub(crate) fn add_change(
        &mut self,
        writer: &TableWriter,
        change: RowModification<'_>,
        eval: &EvalContext,
    ) {
        let RowModification { old, key, new, .. } = change;
        self.add_row(Bytes::copy_from_slice(key), writer.change_lock_strength(old, new));
        let (old_keys, new_keys) = (
            writer.unique_keys(old, &eval.text),
            new.map(|new| writer.unique_keys(new, &eval.text)).unwrap_or_default(),
        );
        for (_, added) in new_keys.iter().filter(|key| !old_keys.contains(key)) {
            self.add_row(added.clone(), LockStrength::NO_KEY_UPDATE);
        }
        let is_moved = new_keys.first().is_some_and(|(index, new_key)| *index == 0 && new_key != key);
        for entry @ (index, old_key) in &old_keys {
            let is_removed = !new_keys.contains(entry);
            if *index > 0 && (is_removed || is_moved) {
                self.add_row(old_key.clone(), LockStrength::Exclusive);
            }
            if is_removed && writer.key_constraints.as_ref().is_some_and(|keys| keys.is_referenced(*index)) {
                self.add_existence(old_key);
            }
        }
    }

    /// Adds the locks for deleting a row, or for updating it with assignments that are evaluated on
    /// the given input. `old` has the layout of `root`.
    pub(crate) fn add_modification(
        &mut self,
        root: &TableWriter,
        (key, old): (&[u8], &[Datum]),
        update: Option<(&Assignments, &[Datum])>,
        eval: &EvalContext,
    ) -> Option<()> {
        let target = root.target_of_key(key).ok()?;
        let to_stored = |row: Vec<Datum>| match target.member() {
            Some(member) => member.to_member_row(row),
            None => row,
        };
        let mut new = None;
        if let Some((assignments, input)) = update {
            let mut row = old.to_vec();
            for (column, value) in assignments {
                // Skip the common case of an assignment that cannot affect any key.
                if (target.position.is_some() || root.may_affect_unique_key(*column))
                    && let Some(value) = predict(value, input, eval)
                {
                    row[*column] = value;
                }
            }
            target.recompute_generated(new.insert(to_stored(row)), eval).ok()?;
        }
        self.add_change(
            target.writer,
            RowModification { old: &to_stored(old.to_vec()), key, new: new.as_deref(), retained: &[] },
            eval,
        );
        Some(())
    }

    /// Like [`ExpectedLocks::add_modification`], for a caller that locks the row as if all assigned
    /// columns changed.
    pub(crate) fn add_locked_modification(
        &mut self,
        root: &TableWriter,
        old: (&[u8], &[Datum]),
        update: Option<(&Assignments, &[Datum])>,
        eval: &EvalContext,
    ) -> Option<()> {
        if let Some((assignments, _)) = update {
            self.add_row(
                Bytes::copy_from_slice(old.0),
                root.update_lock_strength(assigned_columns(assignments)),
            );
        }
        self.add_modification(root, old, update, eval)
    }

    fn add_merged_row(&mut self, plan: &MergePlan, input: &[Datum], eval: &EvalContext) -> Option<()> {
        let (root, key) = (&plan.writer, row_key(&plan.writer, input));
        let old = &input[..root.table.columns.len()];
        for clause in plan.clauses.iter().filter(|clause| clause.has_target == key.is_some()) {
            if let Some(condition) = &clause.condition
                && predict(condition, input, eval)?.as_bool() != Some(true)
            {
                continue;
            }
            return match &clause.action {
                MergeActionPlan::Nothing => None,
                MergeActionPlan::Update(set) => {
                    self.add_locked_modification(root, (key.as_deref()?, old), Some((set, input)), eval)
                }
                MergeActionPlan::Delete => self.add_modification(root, (key.as_deref()?, old), None, eval),
                MergeActionPlan::Insert(values) => {
                    let (target, row) = complete_row(root, predict_row(root, values, input, eval)?, eval)?;
                    self.add_insert(target.writer, &row, eval);
                    Some(())
                }
            };
        }
        None
    }
}

impl TableWriter {
    /// Returns the keys that a row has in the unique indexes, except for a hidden row ID.
    pub(crate) fn unique_keys(&self, row: &[Datum], text: &cairn_sql_types::TextContext) -> UniqueKeys {
        let (mut keys, mut row_key) = (Vec::new(), Vec::new());
        if self.checks_row_keys() && self.layout.row_key(row, &mut row_key).is_ok() {
            keys.push((0, row_key.into()));
        }
        for (position, index) in
            self.layout.indexes.iter().enumerate().skip(1).filter(|(_, index)| index.unique)
        {
            let mut entry = Vec::new();
            // A unique entry does not contain the primary key.
            if index.encode_entry(row, &[], text, &mut entry).is_ok_and(|kind| kind == EntryKind::Unique) {
                keys.push((position, entry.into()));
            }
        }
        keys
    }

    /// Decodes a stored row of this table or one of its members into this table's layout, for a
    /// prediction. Out-of-line values are NULL.
    pub(crate) fn decode_root_row(&self, key: &[u8], value: &[u8]) -> Result<Vec<Datum>> {
        let (target, mut row) = (self.target_of_key(key)?, Vec::new());
        decode_inline(&target.writer.layout.row, key, value, &mut row)?;
        Ok(target.root_row(&row).into_owned())
    }

    fn target_of_key(&self, key: &[u8]) -> Result<WriteTarget<'_>> {
        WriteTarget::new(self, self.members.as_ref().map(|members| members.member_for_key(key)).transpose()?)
    }

    fn may_affect_unique_key(&self, column: usize) -> bool {
        let table = &self.table;
        let is_in_key =
            |column: usize| table.indexes.iter().any(|index| index.unique && index.uses(table, column));
        is_in_key(column)
            || (0..table.columns.len())
                .any(|other| table.columns[other].generated.is_some() && is_in_key(other))
    }
}

/// Declares the locks for inserting the first `rows` rows of `batch`. `columns` has their values,
/// or is empty if they are evaluated row by row.
#[boxed]
pub(super) async fn expect_inserts(
    cx: &mut Context<'_>,
    plan: &InsertPlan,
    (batch, columns): (&Batch, &[Arc<Column>]),
    rows: usize,
) -> Result<()> {
    let (mut inserts, mut source) = (Vec::with_capacity(rows), Vec::new());
    for i in 0..rows {
        let row = if columns.is_empty() {
            read_row(batch, i, &mut source);
            predict_row(&plan.writer, &plan.values, &source, cx.eval)
        } else {
            Some(columns.iter().map(|column| column.get(i)).collect())
        };
        if let Some((target, row)) = row.and_then(|row| complete_row(&plan.writer, row, cx.eval)) {
            inserts.push(ExpectedInsert::new(plan, target, &row, cx.eval));
        }
    }
    if inserts.iter().any(ExpectedInsert::depends_on_conflict) {
        find_conflicts(cx.txn, &mut inserts).await?;
    }
    let mut locks = ExpectedLocks::default();
    for ExpectedInsert { keys, update_strength, conflict, .. } in inserts {
        for (_, key) in keys {
            locks.add_row(key, LockStrength::NO_KEY_UPDATE);
        }
        if let Some((row_key, strength)) = conflict.zip(update_strength) {
            locks.add_row(row_key, strength);
        }
    }
    locks.declare(cx.txn);
    Ok(())
}

/// Declares the locks for updating the rows of `batch`, or for deleting them if there are no
/// `assignments`.
pub(super) fn expect_changes(
    cx: &mut Context<'_>,
    root: &TableWriter,
    assignments: Option<&Assignments>,
    batch: &Batch,
) {
    let (mut locks, mut input) = (ExpectedLocks::default(), Vec::new());
    for i in 0..batch.rows {
        read_row(batch, i, &mut input);
        if let Some(key) = row_key(root, &input) {
            let update = assignments.map(|assignments| (assignments, &input[..]));
            locks.add_modification(root, (&key, &input[..root.table.columns.len()]), update, cx.eval);
        }
    }
    locks.declare(cx.txn);
}

/// Declares the locks for merging the rows of `batch`.
pub(super) fn expect_merges(cx: &mut Context<'_>, plan: &MergePlan, batch: &Batch) {
    let (mut locks, mut input) = (ExpectedLocks::default(), Vec::new());
    for i in 0..batch.rows {
        read_row(batch, i, &mut input);
        locks.add_merged_row(plan, &input, cx.eval);
    }
    locks.declare(cx.txn);
}

/// The keys that the insertion of one row locks.
struct ExpectedInsert<'w> {
    writer: &'w TableWriter,
    /// In locking order, which starts with the arbiters of ON CONFLICT.
    keys: UniqueKeys,
    arbiter_count: usize,
    /// For DO UPDATE, how it locks the conflicting row.
    update_strength: Option<LockStrength>,
    /// The key of the conflicting row, if one was found.
    conflict: Option<Bytes>,
}

impl<'w> ExpectedInsert<'w> {
    fn new(
        plan: &InsertPlan,
        target: WriteTarget<'w>,
        row: &[Datum],
        eval: &EvalContext,
    ) -> ExpectedInsert<'w> {
        let (writer, keys) = (target.writer, target.writer.unique_keys(row, &eval.text));
        let mut insert =
            ExpectedInsert { writer, keys, arbiter_count: 0, update_strength: None, conflict: None };
        if let Some(conflict) = &plan.on_conflict {
            let arbiters = conflict.arbiters_in(target);
            let is_arbiter =
                |index: &usize| arbiters.as_ref().is_none_or(|arbiters| arbiters.contains(index));
            insert.keys.sort_by_key(|(index, _)| !is_arbiter(index));
            insert.arbiter_count = insert.keys.partition_point(|(index, _)| is_arbiter(index));
            insert.update_strength =
                (!conflict.assignments.is_empty()).then(|| conflict.lock_strength(target));
        }
        insert
    }

    /// Returns whether the row takes different locks if it has a conflict.
    fn depends_on_conflict(&self) -> bool {
        let locks_more = |strength| strength != LockStrength::NO_KEY_UPDATE || self.keys[0].0 > 0;
        self.arbiter_count > 0 && (self.keys.len() > 1 || self.update_strength.is_some_and(locks_more))
    }
}

/// Reads the arbiter keys without locks. Notes each row's first conflict, and drops its later keys.
async fn find_conflicts(txn: &mut Txn, inserts: &mut [ExpectedInsert<'_>]) -> Result<()> {
    let (mut keys, mut sources) = (Vec::new(), Vec::new());
    for (row, insert) in inserts.iter().enumerate() {
        keys.extend(insert.keys[..insert.arbiter_count].iter().map(|(_, key)| key.clone()));
        sources.extend((0..insert.arbiter_count).map(|arbiter| (row, arbiter)));
    }
    let mut visit = |position: usize, value: Option<&[u8]>| {
        let (row, arbiter) = sources[position];
        let insert = &mut inserts[row];
        if let Some(value) = value.filter(|_| insert.conflict.is_none()) {
            insert.conflict = Some(match &insert.keys[arbiter] {
                (0, row_key) => row_key.clone(),
                _ => insert.writer.layout.key_of_row(value),
            });
            insert.keys.truncate(arbiter + 1);
        }
        true
    };
    let read = txn.get_many(&keys, Read::PLAIN.with_purpose(Purpose::Prediction), &mut visit).await;
    read?;
    Ok(())
}

/// Evaluates an expression ahead of its row, if it has no side effects and does not fail.
pub(crate) fn predict(program: &Program, input: &[Datum], eval: &EvalContext) -> Option<Datum> {
    is_predictable(program).then(|| program.eval_row(eval, input).ok())?
}

/// Evaluates a new row, with NULL for unpredictable values. Returns `None` if a unique key depends
/// on one.
fn predict_row(
    root: &TableWriter,
    values: &[Program],
    input: &[Datum],
    eval: &EvalContext,
) -> Option<Vec<Datum>> {
    let value = |(column, program): (usize, &Program)| {
        predict(program, input, eval).or_else(|| (!root.may_affect_unique_key(column)).then_some(Datum::Null))
    };
    values.iter().enumerate().map(value).collect()
}

/// Routes a new row to its table, and computes its generated columns.
fn complete_row<'w>(
    root: &'w TableWriter,
    mut row: Vec<Datum>,
    eval: &EvalContext,
) -> Option<(WriteTarget<'w>, Vec<Datum>)> {
    let target = root.route_row(&row, eval).ok()?;
    target.adopt_row(&mut row, 0);
    target.writer.compute_generated(&mut row, eval).ok()?;
    Some((target, row))
}
