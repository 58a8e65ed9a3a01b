//! Run-time partition pruning, and tuple routing for writes to partitioned tables and inheritance
//! trees.
//!
//! The root is the table that the statement names. A member is a table of its inheritance tree that
//! stores rows, and may order its columns differently. An UPDATE that changes the partition key
//! moves the row by deleting it from one partition and inserting it into another.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::inheritance_tree::{InheritanceTree, TreeMember};
use cairn_sql_catalog::rowenc::key::{PREFIX_LEN, index_prefix};
use cairn_sql_expr::EvalContext;
use cairn_sql_planner::plan::{PolicyEvent, WriteConstraints};
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, is_equal};
use cairn_txn::LockStrength;

use crate::Context;
use crate::dml::triggers::{TriggerOp, check_unmodified};
use crate::dml::writer::{TableWriter, WriteOperation, WriteState};

/// Writers for the members of an inheritance tree, created on first use.
#[derive(Debug)]
pub struct MemberWriters {
    pub tree: Arc<InheritanceTree>,
    rules: Arc<WriteConstraints>,
    operation: WriteOperation,
    writers: Vec<OnceLock<TableWriter>>,
}

impl MemberWriters {
    /// Creates the writers for a statement's target table. Returns `None` if the table has no
    /// partitions or children.
    pub fn new(
        table: Oid,
        rules: &Arc<WriteConstraints>,
        operation: WriteOperation,
    ) -> Option<Arc<MemberWriters>> {
        let tree = rules.inheritance_trees.iter().find(|tree| tree.table.id == table)?.clone();
        let writers = tree.members.iter().map(|_| OnceLock::new()).collect();
        Some(Arc::new(MemberWriters { tree, rules: rules.clone(), operation, writers }))
    }

    /// Returns the writer for a member.
    pub fn writer(&self, member: usize) -> Result<&TableWriter> {
        if let Some(writer) = self.writers[member].get() {
            return Ok(writer);
        }
        let writer = TableWriter::for_member(&self.tree, member, &self.rules, &self.operation)?;
        Ok(self.writers[member].get_or_init(|| writer))
    }

    /// Returns the member that stores the row with this encoded key.
    pub fn member_for_key(&self, key: &[u8]) -> Result<usize> {
        let prefix = &key[..PREFIX_LEN];
        let owns_key = |member: &TreeMember| index_prefix(member.table.indexes[0].id) == prefix;
        self.tree.members.iter().position(owns_key).ok_or_else(|| {
            SqlError::new(
                SqlState::INTERNAL,
                "row to be modified does not belong to any target table of the statement",
            )
        })
    }
}

impl TableWriter {
    /// Routes a new row of the root table. Returns the position of its partition among the members,
    /// or `None` if the table is not partitioned.
    pub fn route_row(&self, row: &[Datum], eval: &EvalContext) -> Result<Option<usize>> {
        self.route_row_from(None, row, eval)
    }

    /// Routes a row that may already be stored in member `from`. A partition that is being detached
    /// accepts no new rows, but rows that foreign key actions update may stay in it.
    fn route_row_from(
        &self,
        from: Option<usize>,
        row: &[Datum],
        eval: &EvalContext,
    ) -> Result<Option<usize>> {
        match &self.members {
            Some(members) if members.tree.partitions.is_some() => {
                let is_detached = |part: &TableDesc| {
                    members.rules.detached.contains(&part.id)
                        && from.is_none_or(|from| !members.tree.members_in(&[part.id]).contains(&from))
                };
                members.tree.route_row(row, eval, &is_detached).map(Some).map_err(|error| self.redact(error))
            }
            _ => Ok(None),
        }
    }

    /// Returns the writer for a result of [`TableWriter::route_row`].
    pub fn writer_for(&self, partition: Option<usize>) -> Result<&TableWriter> {
        match (partition, &self.members) {
            (Some(member), Some(members)) => members.writer(member),
            _ => Ok(self),
        }
    }

    /// Returns the member for a result of [`TableWriter::route_row`], or `None` for the table
    /// itself.
    pub fn member(&self, partition: Option<usize>) -> Option<&TreeMember> {
        Some(&self.members.as_ref()?.tree.members[partition?])
    }

    /// Returns true if new rows may need a hidden row ID. For a partitioned table this is not known
    /// until the row is routed.
    pub fn needs_row_ids(&self) -> bool {
        self.row_id_column.is_some() || self.table.is_partitioned()
    }

    /// Converts a row of the root table to the layout of this member. `id` is used if the member
    /// has a hidden row ID.
    pub fn to_member_row(&self, member: &TreeMember, row: Vec<Datum>, id: u64) -> Vec<Datum> {
        let mut own = member.to_member_row(row);
        if let Some(hidden) = self.row_id_column {
            own[hidden] = Datum::Int8(id as i64);
        }
        own
    }

    /// Returns the partition that a row of member `partition` now belongs to, or `None` if it
    /// stays.
    pub fn new_partition(
        &self,
        partition: Option<usize>,
        row: &[Datum],
        eval: &EvalContext,
    ) -> Result<Option<usize>> {
        let Some(member) = self.member(partition) else { return Ok(None) };
        Ok(self
            .route_row_from(partition, &member.to_root_row(row), eval)?
            .filter(|target_writer| Some(*target_writer) != partition))
    }

    /// Fails if a BEFORE INSERT trigger has changed the row so that it belongs to another
    /// partition.
    pub fn check_partition(&self, partition: Option<usize>, row: &[Datum], eval: &EvalContext) -> Result<()> {
        if self.writer_for(partition)?.triggers.is_none()
            || self.new_partition(partition, row, eval)?.is_none()
        {
            return Ok(());
        }
        let message = "moving row to another partition during a BEFORE FOR EACH ROW trigger is not supported";
        Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message))
    }

    /// Updates the row with `key` in whichever member stores it, and moves it to another partition
    /// if necessary. `root_row` and `new_root_row` are the old and new values in the root table's
    /// layout. Returns the final row in that layout with the OID of its table, or `None` if the row
    /// was skipped.
    pub async fn update_member(
        &self,
        cx: &mut Context<'_>,
        state: &mut WriteState,
        key: &[u8],
        (root_row, new_root_row): (&[Datum], Vec<Datum>),
    ) -> Result<Option<(Vec<Datum>, Oid)>> {
        let partition = Some(self.member_for_key(key)?);
        let (writer, member) =
            (self.writer_for(partition)?, self.member(partition).expect("the row belongs to a member"));
        let is_changed = |own: usize| {
            member
                .root_position(own)
                .is_some_and(|at| !is_equal(&root_row[at], &new_root_row[at], writer.column_kind(own)))
        };
        let Some((old, value)) =
            writer.lock_and_read(cx, key, writer.update_lock_strength(is_changed)).await?
        else {
            return Ok(None);
        };
        let mut new = member.merge_root_row(&old, new_root_row);
        if !writer.before_change(cx, &old, key, Some(&mut new)).await? {
            return Ok(None);
        }
        writer.compute_generated(&mut new, cx.eval)?;
        self.check_policies(cx, PolicyEvent::Update, Some(member), &new).await?;
        let target = match self.table.is_partitioned() {
            true => self.new_partition(partition, &new, cx.eval)?,
            false => None,
        };
        let Some(target) = target else {
            writer.check_routine_constraints(cx, &new).await?;
            check_unmodified(cx, key, Some(&value), "updated").await?;
            writer.update(cx.txn, state, &old, key, &new, cx.eval).await?;
            writer.queue_after_row(cx, &mut state.events, TriggerOp::Update, Some(&old), Some(&new)).await?;
            self.queue_member_transition(
                &mut state.events,
                TriggerOp::Update,
                member,
                Some(&old),
                Some(&new),
            );
            return Ok(Some((member.to_root_row(&new), member.table.id)));
        };
        cx.txn.lock_row(key, LockStrength::Exclusive).await?;
        if !writer.before_change(cx, &old, key, None).await? {
            return Ok(None);
        }
        let (target_writer, target_member) =
            (self.writer_for(Some(target))?, self.member(Some(target)).expect("routing returns a member"));
        let id = if target_writer.row_id_column.is_some() { cx.node.new_row_ids(1).await? } else { 0 };
        let mut row = target_writer.to_member_row(target_member, member.to_root_row(&new), id);
        if !target_writer.before_insert(cx, &mut row).await? {
            return Ok(None);
        }
        self.check_partition(Some(target), &row, cx.eval)?;
        target_writer.compute_generated(&mut row, cx.eval)?;
        target_writer.check_routine_constraints(cx, &row).await?;
        check_unmodified(cx, key, Some(&value), "updated").await?;
        // For referencing rows, the move counts as an update of the key, not as a deletion.
        writer.remove(cx.txn, state, &old, key, Some(&new)).await?;
        self.queue_member_transition(&mut state.events, TriggerOp::Update, member, Some(&old), Some(&new));
        writer.queue_after_row(cx, &mut state.events, TriggerOp::Delete, Some(&old), None).await?;
        target_writer.insert(cx.txn, state, &row, cx.eval).await?;
        target_writer.queue_after_row(cx, &mut state.events, TriggerOp::Insert, None, Some(&row)).await?;
        Ok(Some((target_member.to_root_row(&row), target_member.table.id)))
    }

    /// Deletes the row with `key` from whichever member stores it. Returns false if the row was
    /// skipped.
    pub async fn delete_member(
        &self,
        cx: &mut Context<'_>,
        state: &mut WriteState,
        key: &[u8],
    ) -> Result<bool> {
        let partition = Some(self.member_for_key(key)?);
        let (writer, member) =
            (self.writer_for(partition)?, self.member(partition).expect("the row belongs to a member"));
        let Some((old, value)) = writer.lock_and_read(cx, key, LockStrength::Exclusive).await? else {
            return Ok(false);
        };
        if !writer.before_change(cx, &old, key, None).await? {
            return Ok(false);
        }
        check_unmodified(cx, key, Some(&value), "deleted").await?;
        writer.delete(cx.txn, state, &old, key).await?;
        writer.queue_after_row(cx, &mut state.events, TriggerOp::Delete, Some(&old), None).await?;
        self.queue_member_transition(&mut state.events, TriggerOp::Delete, member, Some(&old), None);
        Ok(true)
    }

    /// Returns the member that stores the row with this encoded key.
    fn member_for_key(&self, key: &[u8]) -> Result<usize> {
        self.members.as_ref().expect("the target is an inheritance tree").member_for_key(key)
    }

    /// Locks and reads a row. Returns the decoded row and the stored value, or `None` if it does
    /// not exist.
    async fn lock_and_read(
        &self,
        cx: &mut Context<'_>,
        key: &[u8],
        strength: LockStrength,
    ) -> Result<Option<(Vec<Datum>, Bytes)>> {
        // If the row has a newer version than the one that was read, this fails and the statement
        // is retried.
        let Some(value) = cx.txn.get_locked(key, strength).await? else { return Ok(None) };
        let mut row = Vec::new();
        self.layout.row.decode(&key[PREFIX_LEN..], &value, &mut row)?;
        Ok(Some((row, value)))
    }
}
