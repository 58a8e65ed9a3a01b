//! Loads a partitioned table, or a table with all its descendants.
//! [`cairn_sql_catalog::inheritance_tree`] defines the result.

use std::sync::Arc;

use cairn_sql_catalog::inheritance_tree::{
    BoundedPartition, InheritanceTree, PartitionNode, Partitions, TreeMember,
};
use cairn_sql_catalog::{IndexColumn, PartitionBound, TableDesc};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Oid, Result};

use super::Planner;

/// Fails if a temporary child lacks a column of its parent. This can happen because other sessions
/// cannot see the child when they alter the parent.
fn check_temp_child_columns(table: &TableDesc, child: &TableDesc) -> Result<()> {
    for (position, column) in table.columns.iter().enumerate().filter(|(_, column)| !column.hidden) {
        if child.matching_position(table, position).is_none_or(|own| child.columns[own].ty != column.ty) {
            let message = format!(
                "temporary table \"{}\" does not match column \"{}\", which another session added to or changed in \"{}\"",
                child.name, column.name, table.name
            );
            return Err(
                SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).hint("Drop the temporary table.")
            );
        }
    }
    Ok(())
}

impl Planner<'_> {
    /// Returns the inheritance tree of `table` and records that the statement uses it. Returns
    /// `None` if the table is not partitioned and has no children.
    pub(crate) fn use_inheritance_tree(
        &mut self,
        table: &Arc<TableDesc>,
    ) -> Result<Option<Arc<InheritanceTree>>> {
        if let Some(known) = self.inheritance_trees.iter().find(|tree| tree.table.id == table.id) {
            return Ok(Some(known.clone()));
        }
        let found = self.load_inheritance_tree(table)?;
        self.inheritance_trees.extend(found.clone());
        Ok(found)
    }

    /// Returns the inheritance tree of `table` without recording that the statement uses it.
    pub(crate) fn load_inheritance_tree(
        &self,
        table: &Arc<TableDesc>,
    ) -> Result<Option<Arc<InheritanceTree>>> {
        let cache = self.catalog.inheritance_cache();
        if let Some(known) = cache.and_then(|cache| cache.get(table.id)) {
            return Ok(Some(known));
        }
        let children = self.catalog.children(table.id);
        if children.is_empty() && !table.is_partitioned() {
            return Ok(None);
        }
        self.binder.bind_table_expressions(table)?;
        let mut members = Vec::new();
        let partitions = if table.is_partitioned() {
            Some(self.build_partitions(table, table, &mut members)?)
        } else {
            members.push(TreeMember::new(table, table.clone(), Vec::new()));
            let mut next = children;
            while !next.is_empty() {
                // With multiple inheritance, a table can be reached twice. Include it once.
                next.retain(|child| !members.iter().any(|member| member.table.id == child.id));
                next.sort_by_key(|child| child.id);
                next.dedup_by_key(|child| child.id);
                let mut next_level = Vec::new();
                for child in next {
                    if child.is_temporary() {
                        check_temp_child_columns(table, &child)?;
                    }
                    self.binder.bind_table_expressions(&child)?;
                    next_level.extend(self.catalog.children(child.id));
                    members.push(TreeMember::new(table, child, Vec::new()));
                }
                next = next_level;
            }
            None
        };
        let tree = Arc::new(InheritanceTree { table: table.clone(), members, partitions });
        if let Some(cache) = cache {
            cache.put(tree.clone());
        }
        Ok(Some(tree))
    }

    /// Builds the partition hierarchy below `table`, with keys expressed over the columns of the
    /// root `root`. Appends the leaf partitions to `members`.
    fn build_partitions(
        &self,
        root: &Arc<TableDesc>,
        table: &Arc<TableDesc>,
        members: &mut Vec<TreeMember>,
    ) -> Result<Partitions> {
        let Some(key) = &table.partition_key else {
            return Err(SqlError::new(SqlState::INTERNAL, "table has partitions but no partition key"));
        };
        let mut children = self.catalog.children(table.id);
        let encoded = table.partition_key_columns();
        children.sort_by_cached_key(|child| child.bound.as_ref().map(|bound| bound.sort_key(&encoded)));
        let mut parts = Vec::with_capacity(children.len());
        for child in &children {
            let bound = child.bound.as_ref().unwrap_or(&PartitionBound::Default);
            let part = if child.is_partitioned() {
                self.binder.bind_table_expressions(child)?;
                PartitionNode::Partitions(Box::new(self.build_partitions(root, child, members)?))
            } else {
                self.binder.bind_table_expressions(child)?;
                let indexes = root.indexes.iter().map(|index| self.partition_index_for(child, index.id));
                members.push(TreeMember::new(root, child.clone(), indexes.collect()));
                PartitionNode::Member(members.len() - 1)
            };
            parts.push(BoundedPartition { bound, part });
        }
        let columns: Option<Vec<IndexColumn>> =
            key.columns.iter().map(|column| column.remap(table, root)).collect();
        let columns = columns.ok_or_else(|| {
            SqlError::new(
                SqlState::DATA_CORRUPTED,
                "partition key refers to a column that the table does not have",
            )
        })?;
        for expression in columns.iter().filter_map(IndexColumn::expression) {
            self.binder.bind_row_expression(expression, root)?;
        }
        Partitions::new(root, table.clone(), key.strategy, columns, parts)
    }

    /// Returns the position of the index in `partition` that is attached, directly or indirectly,
    /// to an ancestor's `index`.
    fn partition_index_for(&self, partition: &TableDesc, index: Oid) -> Option<usize> {
        let is_part = |own: Option<Oid>| {
            let (mut own, mut table) = (own, partition.partition_of());
            while let Some(parent) = own.filter(|parent| *parent != index) {
                let ancestor = table.and_then(|table| self.catalog.relation(table));
                let found = ancestor.as_ref().and_then(|t| t.indexes.iter().find(|other| other.id == parent));
                own = found.and_then(|found| found.parent);
                table = ancestor.and_then(|ancestor| ancestor.partition_of());
            }
            own.is_some()
        };
        partition.indexes.iter().position(|own| is_part(own.parent))
    }

    /// Returns the tree of a partition's topmost ancestor, and the partition's member index in it.
    pub fn root_tree_of(&self, partition: &TableDesc) -> Result<Option<(Arc<InheritanceTree>, usize)>> {
        let mut ancestor = partition.partition_of().and_then(|parent| self.catalog.relation(parent));
        while let Some(next) = ancestor
            .as_ref()
            .and_then(|table| table.partition_of())
            .and_then(|parent| self.catalog.relation(parent))
        {
            ancestor = Some(next);
        }
        let Some(tree) =
            ancestor.map(|ancestor| self.load_inheritance_tree(&ancestor)).transpose()?.flatten()
        else {
            return Ok(None);
        };
        Ok(tree.member_index(partition.id).map(|member_index| (tree, member_index)))
    }
}
