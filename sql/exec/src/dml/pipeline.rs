//! The steps of a row write: [`insert_row`], [`update_row`] and [`delete_row`].
//!
//! INSERT, UPDATE, DELETE, MERGE, COPY, the point fast path and foreign key actions all write rows
//! through this module. The order of the steps decides which error a row raises and which values
//! triggers and policies see. It is modeled on PostgreSQL's `nodeModifyTable.c`.
//!
//! The caller locks an existing row first, and [rechecks](super::recheck) it if it has changed.
//!
//! 1. Find the table that stores the row ([`WriteTarget`]). A new row is routed to its partition.
//!    An existing row of an inheritance tree is decoded again in its own table's layout.
//! 2. Fire the BEFORE ROW triggers. They may change the new row or skip the write.
//! 3. Compute the generated columns.
//! 4. If an updated row now belongs to another partition, delete it and insert it there instead.
//!    The insertion starts again at step 2. An inserted row must stay in its partition.
//! 5. Check the row security policies.
//! 6. If a CHECK constraint calls a user-defined function, check NOT NULL and CHECK constraints.
//! 7. Fail if a routine of this statement has changed the old row ([`RowLock`]).
//! 8. Write the row and its index entries ([`TableWriter`]). The writer checks the remaining
//!    constraints, and queues the foreign key and deferrable key checks.
//! 9. Check WITH CHECK OPTION, and queue the AFTER ROW triggers and the rows of transition tables.
//!
//! A deletion has no new row and skips steps 3 to 6. A bulk write replaces steps 7 to 9 with a
//! buffer ([`bulk`](super::bulk)), so it is allowed only for tables without triggers or check
//! options. A view stores no rows, and its INSTEAD OF triggers replace all steps.

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_planner::plan::PolicyEvent;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, is_equal};
use cairn_txn::{LockStrength, Locking};

use super::bulk::{InputRow, PendingChanges};
use super::large_values::LockedRow;
use super::triggers::{TriggerOp, check_unmodified};
use super::writer::{TableWriter, WriteState};
use crate::Context;
use crate::partitions::WriteTarget;

/// An existing row that a statement updates or deletes.
pub struct OldRow<'a> {
    /// The encoded primary key, with the index prefix.
    pub key: &'a [u8],
    /// The values in the layout of the table that the statement names, unless `lock` says
    /// otherwise.
    pub values: &'a [Datum],
    pub lock: RowLock<'a>,
}

/// How the caller has read and locked an [`OldRow`].
pub enum RowLock<'a> {
    /// The row comes from the statement's snapshot and is not locked yet. Nothing can observe the
    /// change before the statement ends, so the write is buffered. In an inheritance tree, the row
    /// belongs to the buffer's member and stays there.
    Buffered(&'a mut PendingChanges, InputRow),
    /// The caller has locked the row and found the stored value `seen`. `verb` describes the change
    /// in the error for a row that a routine has modified since.
    Locked { seen: Option<&'a Bytes>, verb: &'static str },
    /// The caller has locked the newest version of the row in this member of the inheritance tree,
    /// or in the table itself for `None`. The values have that table's layout, and the row cannot
    /// move to another partition. Used by ON CONFLICT and the point fast path. `stored` is the
    /// encoded row.
    Newest { member: Option<usize>, stored: &'a Bytes },
}

/// An update or deletion of one row, in the layout of the table that stores it.
#[derive(Clone, Copy)]
pub struct RowModification<'a> {
    pub old: &'a [Datum],
    pub key: &'a [u8],
    /// `None` deletes the row.
    pub new: Option<&'a [Datum]>,
    /// See [`TableWriter::retained_columns`].
    pub retained: &'a [usize],
}

/// Inserts a row into `root` or one of its partitions. `row_id` is used if that table has a hidden
/// row ID. Returns the table and leaves the stored values in `row`, in that table's layout. Returns
/// `None` if a trigger skipped the row.
pub async fn insert_row<'w>(
    cx: &mut Context<'_>,
    state: &mut WriteState,
    root: &'w TableWriter,
    row: &mut Vec<Datum>,
    row_id: u64,
) -> Result<Option<WriteTarget<'w>>> {
    let Some(target) = prepare_insert(cx, root, row, row_id).await? else { return Ok(None) };
    finish_insert(cx, state, target, row).await?;
    Ok(Some(target))
}

/// Runs steps 1 to 6 of [`insert_row`]. For callers that then buffer the row, or that look for a
/// conflicting row before they call [`finish_insert`].
pub async fn prepare_insert<'w>(
    cx: &mut Context<'_>,
    root: &'w TableWriter,
    row: &mut Vec<Datum>,
    row_id: u64,
) -> Result<Option<WriteTarget<'w>>> {
    let target = root.route_row(row, cx.eval)?;
    target.adopt_row(row, row_id);
    Ok(prepare_routed_row(cx, target, PolicyEvent::Insert, row).await?.then_some(target))
}

/// Runs steps 8 and 9 of [`insert_row`].
pub async fn finish_insert(
    cx: &mut Context<'_>,
    state: &mut WriteState,
    target: WriteTarget<'_>,
    row: &[Datum],
) -> Result<()> {
    // Stable functions and the subqueries of policies may read the table, and must not see the row.
    state.reads_own_table |= cx.session.is_some() || target.root.has_policies();
    target.writer.insert(cx.txn, state, row, cx.eval).await?;
    queue_after_events(cx, state, target, TriggerOp::Insert, (None, None), Some(row)).await
}

/// Replaces a row of `root`, or of a table that inherits from it, with `new`, which has the same
/// layout as `old`. Returns the table that now stores the row and leaves the stored values in
/// `new`, in that table's layout. Returns `None` if the row is gone or a trigger skipped it.
/// `retained` comes from [`TableWriter::retained_columns`] of `root`.
pub async fn update_row<'w>(
    cx: &mut Context<'_>,
    state: &mut WriteState,
    root: &'w TableWriter,
    old: OldRow<'_>,
    new: &mut Vec<Datum>,
    retained: &[usize],
) -> Result<Option<WriteTarget<'w>>> {
    let mut member_row = Vec::new();
    let Some((target, old)) = locate(cx, root, old, Some(new), &mut member_row).await? else {
        return Ok(None);
    };
    let writer = target.writer;
    if !writer.before_change(cx, old.values, old.key, Some(new)).await? {
        state.unmark_changed(old.key);
        return Ok(None);
    }
    target.recompute_generated(new, cx.eval)?;
    if let Some(partition) = target.new_partition(new, cx.eval)? {
        // Box the future, so that other updates do not pay for its size.
        return move_row(cx, state, target, partition, old, new).await;
    }
    check_new_row(cx, target, PolicyEvent::Update, new).await?;
    let in_target = |column: &usize| target.member().map_or(Some(*column), |member| member.columns[*column]);
    let retained: Vec<usize> = retained.iter().filter_map(in_target).collect();
    let change = RowModification { old: old.values, key: old.key, new: Some(new), retained: &retained };
    apply_change(cx, state, target, change, old.lock).await?;
    Ok(Some(target))
}

/// Deletes a row of `root`, or of a table that inherits from it. Returns false if the row is gone
/// or a trigger skipped it.
pub async fn delete_row(
    cx: &mut Context<'_>,
    state: &mut WriteState,
    root: &TableWriter,
    old: OldRow<'_>,
) -> Result<bool> {
    let mut member_row = Vec::new();
    let Some((target, old)) = locate(cx, root, old, None, &mut member_row).await? else {
        return Ok(false);
    };
    if !target.writer.before_change(cx, old.values, old.key, None).await? {
        state.unmark_changed(old.key);
        return Ok(false);
    }
    let change = RowModification { old: old.values, key: old.key, new: None, retained: &[] };
    apply_change(cx, state, target, change, old.lock).await?;
    Ok(true)
}

/// Returns the strength with which to lock the row at `key` to replace `old` with `new`, or to
/// delete it. Both have the layout of `root`.
pub(super) fn row_lock_strength(
    root: &TableWriter,
    key: &[u8],
    old: &[Datum],
    new: Option<&[Datum]>,
) -> Result<LockStrength> {
    let (Some(members), Some(new)) = (&root.members, new) else {
        return Ok(root.change_lock_strength(old, new));
    };
    let position = members.member_for_key(key)?;
    let (writer, member) = (members.writer(position)?, &members.tree.members[position]);
    Ok(writer.update_lock_strength(|column| {
        let is_changed = |at: usize| !is_equal(&old[at], &new[at], writer.column_kind(column));
        member.root_position(column).is_some_and(is_changed)
    }))
}

/// Locks a row whose change was buffered, and runs steps 8 and 9. Returns false and writes nothing
/// if the row needs a recheck.
pub(super) async fn lock_and_write(
    cx: &mut Context<'_>,
    state: &mut WriteState,
    writer: &TableWriter,
    change: RowModification<'_>,
) -> Result<bool> {
    let found = cx
        .txn
        .get_locked(change.key, Locking::rechecked(writer.change_lock_strength(change.old, change.new)))
        .await?;
    if found.changed_at.is_none() {
        cairn_kv::outlined(write_change(cx, state, WriteTarget::table(writer), change, found.value.as_ref()))
            .await?;
    }
    Ok(found.changed_at.is_none())
}

/// Runs step 1 for an existing row. Returns the table that stores it and the row in that table's
/// layout, or `None` if the row is gone. Converts `new` to the same layout. `values` holds the
/// row if it has to be decoded again.
async fn locate<'w, 'r>(
    cx: &mut Context<'_>,
    root: &'w TableWriter,
    old: OldRow<'r>,
    new: Option<&mut Vec<Datum>>,
    values: &'r mut Vec<Datum>,
) -> Result<Option<(WriteTarget<'w>, OldRow<'r>)>> {
    let (members, seen, verb) = match (&root.members, &old.lock) {
        (_, RowLock::Newest { member, .. }) => return Ok(Some((WriteTarget::new(root, *member)?, old))),
        (None, _) => return Ok(Some((WriteTarget::table(root), old))),
        (Some(members), RowLock::Locked { seen, verb }) => (members, *seen, *verb),
        (Some(_), RowLock::Buffered(pending, _)) => {
            return Ok(Some((WriteTarget::new(root, pending.member)?, old)));
        }
    };
    let Some(stored) = seen else { return Ok(None) };
    let target = WriteTarget::new(root, Some(members.member_for_key(old.key)?))?;
    let member = target.member().expect("the row belongs to a member");
    // The member may have columns that the root lacks, so the caller's values are not enough.
    target.decode_old_row(cx, (old.key, &stored[..]), values).await?;
    if let Some(new) = new {
        *new = member.merge_root_row(values, std::mem::take(new));
    }
    Ok(Some((target, OldRow { key: old.key, values, lock: RowLock::Locked { seen: Some(stored), verb } })))
}

/// Runs steps 2 to 6 for a row that enters `target`. Returns false if a trigger skipped the row.
async fn prepare_routed_row(
    cx: &mut Context<'_>,
    target: WriteTarget<'_>,
    policy: PolicyEvent,
    row: &mut Vec<Datum>,
) -> Result<bool> {
    let has_triggers = target.writer.triggers.is_some();
    // Box the future, because COPY needs a small one for its buffered rows.
    if has_triggers && !target.writer.before_insert(cx, row).await? {
        return Ok(false);
    }
    target.writer.compute_generated(row, cx.eval)?;
    if has_triggers && target.new_partition(row, cx.eval)?.is_some() {
        let message = "moving row to another partition during a BEFORE FOR EACH ROW trigger is not supported";
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
    }
    check_new_row(cx, target, policy, row).await?;
    Ok(true)
}

/// Runs steps 5 and 6.
async fn check_new_row(
    cx: &mut Context<'_>,
    target: WriteTarget<'_>,
    policy: PolicyEvent,
    row: &[Datum],
) -> Result<()> {
    target.check_policies(cx, policy, row).await?;
    target.writer.check_routine_constraints(cx, row).await
}

/// Runs step 4 of [`update_row`]: moves a row from `source` to the member `partition`. As in
/// PostgreSQL, the row stays deleted if a BEFORE INSERT trigger skips it.
#[boxed]
async fn move_row<'w>(
    cx: &mut Context<'_>,
    state: &mut WriteState,
    source: WriteTarget<'w>,
    partition: usize,
    old: OldRow<'_>,
    new: &mut Vec<Datum>,
) -> Result<Option<WriteTarget<'w>>> {
    // Only ON CONFLICT supplies the row of a partition in another way.
    let RowLock::Locked { seen, verb } = old.lock else {
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, "invalid ON UPDATE specification")
            .detail("The result tuple would appear in a different partition than the original tuple."));
    };
    cx.txn.lock_row(old.key, LockStrength::Exclusive).await?;
    if !source.writer.before_change(cx, old.values, old.key, None).await? {
        state.unmark_changed(old.key);
        return Ok(None);
    }
    let (root, member) = (source.root, source.member().expect("only rows of partitions move"));
    let target = WriteTarget::new(root, Some(partition))?;
    let row_id = if target.writer.row_id_column.is_some() { cx.new_row_ids(1).await? } else { 0 };
    *new = member.to_root_row(new);
    target.adopt_row(new, row_id);
    let is_inserted = prepare_routed_row(cx, target, PolicyEvent::Update, new).await?;
    check_unmodified(cx, old.key, seen, verb).await?;
    // Referencing rows and the root's transition tables see an update to the values that are
    // finally stored. Row triggers see a deletion and an insertion.
    let moved = is_inserted.then(|| member.merge_root_row(old.values, target.root_row(new).into_owned()));
    let moved = moved.as_deref();
    source
        .writer
        .delete(cx.txn, state, old.values, LockedRow::new(old.key, seen), moved, &cx.eval.text)
        .await?;
    root.queue_member_transition(&mut state.events, TriggerOp::Update, member, Some(old.values), moved);
    source
        .writer
        .queue_after_row(cx, &mut state.events, TriggerOp::Delete, (Some(old.values), seen), None)
        .await?;
    if !is_inserted {
        return Ok(None);
    }
    target.writer.insert(cx.txn, state, new, cx.eval).await?;
    let mut new_key = Vec::new();
    target.writer.layout.row_key(new, &mut new_key)?;
    cx.txn.forward_row(old.key, &new_key).await?;
    target.check_policies(cx, PolicyEvent::ViewCheck, new).await?;
    target.writer.queue_after_row(cx, &mut state.events, TriggerOp::Insert, (None, None), Some(new)).await?;
    Ok(Some(target))
}

/// Runs steps 7 to 9 for an update or deletion, or buffers it.
async fn apply_change(
    cx: &mut Context<'_>,
    state: &mut WriteState,
    target: WriteTarget<'_>,
    change: RowModification<'_>,
    lock: RowLock<'_>,
) -> Result<()> {
    let stored = match lock {
        RowLock::Buffered(pending, input) => return pending.push(target.writer, change, input, cx.eval),
        RowLock::Locked { seen, verb } => {
            check_unmodified(cx, change.key, seen, verb).await?;
            seen
        }
        RowLock::Newest { stored, .. } => Some(stored),
    };
    cairn_kv::outlined(write_change(cx, state, target, change, stored)).await
}

/// Runs steps 8 and 9 for an update or deletion. `stored` is the encoded row, read under its lock.
async fn write_change(
    cx: &mut Context<'_>,
    state: &mut WriteState,
    target: WriteTarget<'_>,
    RowModification { old, key, new, retained }: RowModification<'_>,
    stored: Option<&Bytes>,
) -> Result<()> {
    let locked = LockedRow::new(key, stored);
    match new {
        Some(new) => target.writer.update(cx.txn, state, old, locked, (new, retained), cx.eval).await?,
        None => target.writer.delete(cx.txn, state, old, locked, None, &cx.eval.text).await?,
    }
    let event = if new.is_some() { TriggerOp::Update } else { TriggerOp::Delete };
    queue_after_events(cx, state, target, event, (Some(old), stored), new).await
}

/// Runs step 9.
async fn queue_after_events(
    cx: &mut Context<'_>,
    state: &mut WriteState,
    target: WriteTarget<'_>,
    event: TriggerOp,
    (old, stored): (Option<&[Datum]>, Option<&Bytes>),
    new: Option<&[Datum]>,
) -> Result<()> {
    if let Some(new) = new {
        target.check_policies(cx, PolicyEvent::ViewCheck, new).await?;
    }
    target.writer.queue_after_row(cx, &mut state.events, event, (old, stored), new).await?;
    if let Some(member) = target.member() {
        target.root.queue_member_transition(&mut state.events, event, member, old, new);
    }
    Ok(())
}
