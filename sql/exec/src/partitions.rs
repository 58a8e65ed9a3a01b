//! Run-time partition pruning, and tuple routing for writes to partitioned tables and inheritance
//! trees.
//!
//! The root is the table that the statement names. A member is a table of its inheritance tree that
//! stores rows, and may order its columns differently. An UPDATE that changes the partition key
//! moves the row by deleting it from one partition and inserting it into another.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::inheritance_tree::{InheritanceTree, TreeMember};
use cairn_sql_catalog::rowenc::bucket::index_of;
use cairn_sql_expr::EvalContext;
use cairn_sql_planner::plan::WriteConstraints;
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState};

use crate::dml::writer::{TableWriter, WriteOperation};

/// The table that stores a written row: the root or one of its members.
#[derive(Clone, Copy)]
pub struct WriteTarget<'w> {
    /// The writer of the table that the statement names.
    pub root: &'w TableWriter,
    /// The writer of the table that stores the row.
    pub writer: &'w TableWriter,
    /// The table's position among the members, or `None` if the row is written through `root`.
    pub position: Option<usize>,
}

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
        let owns_key = |member: &TreeMember| Some(member.table.indexes[0].id) == index_of(key);
        self.tree.members.iter().position(owns_key).ok_or_else(|| {
            SqlError::new(
                SqlState::INTERNAL,
                "row to be modified does not belong to any target table of the statement",
            )
        })
    }
}

impl<'w> WriteTarget<'w> {
    /// Returns the member of `root` at `position`, or `root` itself for `None`.
    pub fn new(root: &'w TableWriter, position: Option<usize>) -> Result<WriteTarget<'w>> {
        let writer = match (position, &root.members) {
            (Some(member), Some(members)) => members.writer(member)?,
            _ => root,
        };
        Ok(WriteTarget { root, writer, position })
    }

    /// Returns the table that the statement names.
    pub fn table(root: &'w TableWriter) -> WriteTarget<'w> {
        WriteTarget { root, writer: root, position: None }
    }

    /// Returns the member, or `None` if the row is written through `root`.
    pub fn member(self) -> Option<&'w TreeMember> {
        Some(&self.root.members.as_ref()?.tree.members[self.position?])
    }

    /// Converts a new row from the root's layout to this table's, and sets its hidden row ID if the
    /// table has one.
    pub fn adopt_row(self, row: &mut Vec<Datum>, row_id: u64) {
        if let Some(member) = self.member() {
            *row = member.to_member_row(std::mem::take(row));
        }
        if let Some(hidden) = self.writer.row_id_column {
            row[hidden] = Datum::Int8(self.writer.layout.new_row_id(row_id, |column| row[column].clone()));
        }
    }

    /// Returns a row of this table in the root's layout.
    pub fn root_row(self, row: &[Datum]) -> Cow<'_, [Datum]> {
        self.member().map_or(Cow::Borrowed(row), |member| Cow::Owned(member.to_root_row(row)))
    }

    /// Returns the position of the partition that a row of this table now belongs to, or `None` if
    /// the row stays. Fails if no partition accepts it.
    pub fn new_partition(self, row: &[Datum], eval: &EvalContext) -> Result<Option<usize>> {
        if self.position.is_none() || !self.root.table.is_partitioned() {
            return Ok(None);
        }
        let partition = self.root.route_row_from(self.position, &self.root_row(row), eval)?;
        Ok(partition.filter(|partition| Some(*partition) != self.position))
    }
}

impl TableWriter {
    /// Returns the table that stores a new row: its partition, or this table if it is not
    /// partitioned.
    pub(crate) fn route_row(&self, row: &[Datum], eval: &EvalContext) -> Result<WriteTarget<'_>> {
        WriteTarget::new(self, self.route_row_from(None, row, eval)?)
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

    /// Returns true if new rows may need a hidden row ID. For a partitioned table this is not known
    /// until the row is routed.
    pub fn needs_row_ids(&self) -> bool {
        self.row_id_column.is_some() || self.table.is_partitioned()
    }
}
