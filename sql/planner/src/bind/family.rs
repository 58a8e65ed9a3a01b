//! Tables with all that inherit from them, and partitioned tables: see [`crate::catalog::family`].

use std::sync::Arc;

use super::Binder;
use super::scope::{Relation, relation_of};
use super::system_column::{column_of_xmin, place, xmin};
use crate::catalog::family::{Bounded, Family, Member, Part, Partitions, TABLE_OID};
use crate::catalog::{IndexColumn, PartitionBound, TableDesc};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan};
use crate::types::{Oid, Type, TypeKind};

/// Fails where a temporary table lacks columns of one that it inherits from. Other sessions do not know of it when they change that.
fn check_still_alike(table: &TableDesc, child: &TableDesc) -> Result<()> {
    for (position, column) in table.columns.iter().enumerate().filter(|(_, column)| !column.hidden) {
        if child.place_like(table, position).is_none_or(|own| child.columns[own].ty != column.ty) {
            let message = format!(
                "temporary table \"{}\" lacks column \"{}\" as another session has given it to \"{}\"",
                child.name, column.name, table.name
            );
            return Err(
                SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).hint("Drop the temporary table.")
            );
        }
    }
    Ok(())
}

impl Binder<'_> {
    /// A table with those whose rows are its rows, too; `None`: it is alone.
    pub(super) fn family(&mut self, table: &Arc<TableDesc>) -> Result<Option<Arc<Family>>> {
        if let Some(known) = self.families.iter().find(|family| family.table.id == table.id) {
            return Ok(Some(known.clone()));
        }
        let found = self.known_family(table)?;
        self.families.extend(found.clone());
        Ok(found)
    }

    /// The same where the statement neither reads nor changes it.
    pub(super) fn known_family(&self, table: &Arc<TableDesc>) -> Result<Option<Arc<Family>>> {
        let cache = self.catalog.families();
        if let Some(known) = cache.and_then(|cache| cache.get(table.id)) {
            return Ok(Some(known));
        }
        let children = self.catalog.children(table.id);
        if children.is_empty() && !table.is_partitioned() {
            return Ok(None);
        }
        self.bind_expressions(table)?;
        let mut members = Vec::new();
        let partitions = if table.is_partitioned() {
            Some(self.partitions(table, table, &mut members)?)
        } else {
            members.push(Member::new(table, table.clone(), Vec::new()));
            let mut next = children;
            while !next.is_empty() {
                // One that inherits in several ways is there once.
                next.retain(|child| !members.iter().any(|member| member.table.id == child.id));
                next.sort_by_key(|child| child.id);
                next.dedup_by_key(|child| child.id);
                let mut below = Vec::new();
                for child in next {
                    if child.is_temporary() {
                        check_still_alike(table, &child)?;
                    }
                    self.bind_expressions(&child)?;
                    below.extend(self.catalog.children(child.id));
                    members.push(Member::new(table, child, Vec::new()));
                }
                next = below;
            }
            None
        };
        let family = Arc::new(Family { table: table.clone(), members, partitions });
        if let Some(cache) = cache {
            cache.put(family.clone());
        }
        Ok(Some(family))
    }

    /// The partitions of a table, as the named one sees them; those with rows become members.
    fn partitions(
        &self,
        named: &Arc<TableDesc>,
        table: &Arc<TableDesc>,
        members: &mut Vec<Member>,
    ) -> Result<Partitions> {
        let Some(key) = &table.partitioned else {
            return Err(SqlError::new(SqlState::INTERNAL, "a table without a key has partitions"));
        };
        let mut children = self.catalog.children(table.id);
        let encoded = table.key_of_partitions();
        children.sort_by_cached_key(|child| child.bound.as_ref().map(|bound| bound.place(&encoded)));
        let mut parts = Vec::with_capacity(children.len());
        for child in &children {
            let bound = child.bound.as_ref().unwrap_or(&PartitionBound::Default);
            let part = if child.is_partitioned() {
                self.bind_expressions(child)?;
                Part::Partitions(Box::new(self.partitions(named, child, members)?))
            } else {
                self.bind_expressions(child)?;
                let indexes = named.indexes.iter().map(|index| self.part_of(child, index.id));
                members.push(Member::new(named, child.clone(), indexes.collect()));
                Part::Member(members.len() - 1)
            };
            parts.push(Bounded { bound, part });
        }
        let columns: Option<Vec<IndexColumn>> =
            key.columns.iter().map(|column| column.over(table, named)).collect();
        let columns = columns.ok_or_else(|| {
            SqlError::new(SqlState::DATA_CORRUPTED, "the key of partitions has a column that the table lacks")
        })?;
        for expression in columns.iter().filter_map(IndexColumn::expression) {
            self.bind_row_expression(expression, named)?;
        }
        Partitions::new(named, table.clone(), key.strategy, columns, parts)
    }

    /// The part that a partition has of an index of a table above it, by position.
    fn part_of(&self, partition: &TableDesc, index: Oid) -> Option<usize> {
        let is_part = |own: Option<Oid>| {
            let (mut own, mut table) = (own, partition.partition_of());
            while let Some(parent) = own.filter(|parent| *parent != index) {
                let above = table.and_then(|table| self.catalog.relation(table));
                let found = above.as_ref().and_then(|t| t.indexes.iter().find(|other| other.id == parent));
                own = found.and_then(|found| found.parent);
                table = above.and_then(|above| above.partition_of());
            }
            own.is_some()
        };
        partition.indexes.iter().position(|own| is_part(own.parent))
    }

    /// The rows of a family: the named table's columns, a row's key, the OID of its table, and `xmin`.
    pub(super) fn family_scan(&self, family: &Arc<Family>) -> (Plan, Relation) {
        let table = &family.table;
        let column =
            |name: &str, kind: TypeKind, source| OutputColumn { name: name.into(), ty: kind.into(), source };
        let own = table.columns.iter().map(|c| OutputColumn {
            name: c.name.clone(),
            ty: c.ty,
            source: (table.id, c.attnum),
        });
        let table_oid = column("tableoid", TypeKind::Oid, (table.id, TABLE_OID));
        let added = [column("", TypeKind::Bytea, (0, 0)), table_oid, column_of_xmin(table)];
        let schema: Vec<OutputColumn> = own.chain(added).collect();
        let width = table.columns.len();
        let mut relation = relation_of(&table.name, &schema);
        relation.columns.truncate(width + 2);
        relation.columns.remove(width);
        for (column, described) in relation.columns.iter_mut().zip(&table.columns) {
            column.hidden = described.hidden;
        }
        let oid = &mut relation.columns[width];
        (oid.hidden, oid.is_system, oid.source) = (true, true, (0, 0));
        oid.value = Scalar::Column { index: width + 1, ty: Type::new(TypeKind::Oid) };
        let key = Scalar::Column { index: width, ty: Type::new(TypeKind::Bytea) };
        relation.columns.extend(place(&key, table, 0));
        relation.columns.push(xmin(width + 2));
        relation.table = Some((table.clone(), width));
        relation.row = Some(table.row_type());
        let columns = (0..schema.len()).collect();
        (Plan { op: Op::Family { family: family.clone(), columns }, schema }, relation)
    }

    /// The partitioned table above all others that a partition is of, with those, and the partition's place there.
    pub fn home_of(&self, partition: &TableDesc) -> Result<Option<(Arc<Family>, usize)>> {
        let mut above = partition.partition_of().and_then(|parent| self.catalog.relation(parent));
        while let Some(next) = above
            .as_ref()
            .and_then(|table| table.partition_of())
            .and_then(|parent| self.catalog.relation(parent))
        {
            above = Some(next);
        }
        let Some(family) = above.map(|above| self.known_family(&above)).transpose()?.flatten() else {
            return Ok(None);
        };
        Ok(family.place_of(partition.id).map(|place| (family, place)))
    }
}
