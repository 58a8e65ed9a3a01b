//! DDL for table inheritance: INHERIT and NO INHERIT, and the propagation of ALTER TABLE to
//! descendants. Most of it also applies to partitions.
//!
//! A query locks only the table that it names, not that table's descendants. A schema change to a
//! table therefore locks all its ancestors ([`Ddl::lock`]) and writes new versions of them
//! ([`Ddl::put`]), which invalidates their cached plans.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql_catalog::{CheckDesc, ColumnDesc, Inherited, TableDesc};
use cairn_sql_parser::ast::{AlterAction, ColumnStorage, Constraint, CreateTable, Ident, ObjectName};
use cairn_sql_planner::bind::is_same_expression;
use cairn_sql_planner::plan::{NewCheck, NewTable};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use super::column::column_position;
use crate::{Ddl, is_table};

const NO_ONLY_HINT: &str = "Do not specify the ONLY keyword.";

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message.into())
}

pub(crate) fn wrong_type(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::WRONG_OBJECT_TYPE, message.into())
}

fn mismatch(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::DATATYPE_MISMATCH, message.into())
}

fn column<'t>(table: &'t TableDesc, name: &str) -> Option<&'t ColumnDesc> {
    table.columns.iter().find(|column| column.name == name && !column.hidden)
}

fn check<'t>(table: &'t TableDesc, name: &str) -> Option<&'t CheckDesc> {
    table.checks.iter().find(|check| check.name == name)
}

/// Returns whether a table's partition key uses the named column.
pub(crate) fn is_in_partition_key(table: &TableDesc, name: &str) -> bool {
    let Some(position) = table.columns.iter().position(|column| column.name == name) else { return false };
    let mut parts = table.partition_key.iter().flat_map(|key| &key.columns);
    parts.any(|part| match part.expression() {
        Some(expression) => expression.columns.contains(&table.columns[position].attnum),
        None => part.column() == Some(position),
    })
}

impl Ddl<'_> {
    /// Locks the parents of a new table and binds CREATE TABLE against their locked versions.
    pub(crate) async fn bind_with_parents(&mut self, create: &CreateTable) -> Result<NewTable> {
        let mut parents = Vec::new();
        loop {
            for parent in &parents {
                self.lock_owned(*parent).await?;
            }
            let mut notices = Vec::new();
            let bound = self.bind(|binder| binder.bind_create_table(create, &mut notices));
            match bound {
                Ok(bound) if bound.parents != parents => parents = bound.parents,
                bound => {
                    self.notices.append(&mut notices);
                    return bound;
                }
            }
        }
    }

    /// Locks all descendants of a locked table. Returns them with each one after its parents.
    pub(crate) async fn lock_descendants(&mut self, table: Oid) -> Result<Vec<Oid>> {
        let descendants = self.catalog().descendants(table);
        for id in &descendants {
            if let Some(child) = self.lock(*id).await? {
                self.check_no_pending_events(&child)?;
            }
        }
        Ok(descendants)
    }

    /// Executes ALTER TABLE … INHERIT.
    pub(crate) async fn inherit(&mut self, child: &Arc<TableDesc>, name: &ObjectName) -> Result<()> {
        self.check_schema_usage(name.schema.as_deref())?;
        let found = self.find(name).ok_or_else(|| self.undefined_relation(name))?;
        let parent = self.lock_owned(found.id).await?.ok_or_else(|| self.undefined_relation(name))?;
        let name = &parent.name;
        if !is_table(&parent) {
            let message = format!("ALTER action INHERIT cannot be performed on relation \"{name}\"");
            let detail = format!("This operation is not supported for {}s.", parent.kind.noun());
            return Err(wrong_type(message).detail(detail));
        }
        let rejection = match child {
            _ if child.of_type.is_some() => Some("cannot change inheritance of typed table".to_owned()),
            _ if child.is_partition() => Some("cannot change inheritance of a partition".to_owned()),
            _ if child.is_partitioned() => Some("cannot change inheritance of partitioned table".to_owned()),
            _ if parent.is_temporary() && !child.is_temporary() => {
                Some(format!("cannot inherit from temporary relation \"{name}\""))
            }
            _ if parent.is_partitioned() => Some(format!("cannot inherit from partitioned table \"{name}\"")),
            _ if parent.is_partition() => Some("cannot inherit from a partition".to_owned()),
            _ => None,
        };
        if let Some(message) = rejection {
            return Err(wrong_type(message));
        }
        if child.parents.contains(&parent.id) {
            let message = format!("relation \"{name}\" would be inherited from more than once");
            return Err(SqlError::new(SqlState::DUPLICATE_TABLE, message));
        }
        self.check_inheritance_cycle(&parent, child)?;
        let mut changed = (**child).clone();
        add_parent(&mut changed, &parent)?;
        self.put(changed).await?;
        Ok(())
    }

    /// Fails if making `child` inherit from `parent` would create a cycle.
    pub(crate) fn check_inheritance_cycle(&self, parent: &TableDesc, child: &TableDesc) -> Result<()> {
        if parent.id == child.id || self.catalog().ancestors(parent).contains(&child.id) {
            let detail = format!("\"{}\" is already a child of \"{}\".", parent.name, child.name);
            let message = "circular inheritance not allowed";
            return Err(SqlError::new(SqlState::DUPLICATE_TABLE, message).detail(detail));
        }
        Ok(())
    }

    /// Executes ALTER TABLE … NO INHERIT.
    pub(crate) async fn no_inherit(&mut self, child: &Arc<TableDesc>, name: &ObjectName) -> Result<()> {
        if child.is_partition() {
            return Err(wrong_type("cannot change inheritance of a partition"));
        }
        self.check_schema_usage(name.schema.as_deref())?;
        let parent = self.find(name).ok_or_else(|| self.undefined_relation(name))?;
        if !child.parents.contains(&parent.id) {
            let message =
                format!("relation \"{}\" is not a parent of relation \"{}\"", parent.name, child.name);
            return Err(SqlError::new(SqlState::UNDEFINED_TABLE, message));
        }
        let mut changed = (**child).clone();
        remove_parent(&mut changed, &parent);
        self.put(changed).await?;
        Ok(())
    }

    /// Checks an ALTER TABLE action against the inheritance rules. Fails if the action must also
    /// apply to the children but ONLY was given, or if it changes something inherited or part of
    /// the partition key.
    pub(crate) fn check_inheritance_rules(
        &self,
        table: &TableDesc,
        action: &AlterAction,
        only: bool,
    ) -> Result<()> {
        use AlterAction as A;
        let catalog = self.catalog();
        let children: Vec<&Arc<TableDesc>> = catalog.children(table.id).collect();
        let only = only && !children.is_empty();
        let (table_name, is_partitioned) = (&table.name, table.is_partitioned());
        let is_inherited =
            |name: &Ident| column(table, &name.name).is_some_and(|column| column.inherited.is_inherited());
        let partitioned_by = |name: &Ident| {
            let descendants = if only { Vec::new() } else { catalog.descendants(table.id) };
            let mut tree = [table.id].into_iter().chain(descendants).filter_map(|id| catalog.table(id));
            tree.find(|member| is_in_partition_key(member, &name.name)).map(|member| member.name.clone())
        };
        let key_error = |verb: &str, name: &Ident| {
            let table_name = partitioned_by(name).unwrap_or_default();
            let name = &name.name;
            format!(
                "cannot {verb} column \"{name}\" because it is part of the partition key of relation \"{table_name}\""
            )
        };
        let error = match action {
            A::AddColumn { .. } if table.is_partition() => wrong_type("cannot add column to a partition"),
            A::AddColumn { .. } if only => invalid("column must be added to child tables too"),
            A::AddColumn { column, .. } if column.identity.is_some() && !children.is_empty() => {
                invalid("cannot recursively add identity column to table that has child tables")
            }
            A::DropColumn { name, .. } if is_inherited(name) => {
                invalid(format!("cannot drop inherited column \"{}\"", name.name))
            }
            A::DropColumn { name, .. } if partitioned_by(name).is_some() => invalid(key_error("drop", name)),
            A::DropColumn { .. } if only && is_partitioned => {
                invalid("cannot drop column from only the partitioned table when partitions exist")
                    .hint(NO_ONLY_HINT)
            }
            A::DropExpression { .. } if only => SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                "ALTER TABLE / DROP EXPRESSION must be applied to child tables too",
            ),
            A::DropExpression { column, .. } if is_inherited(column) => {
                invalid("cannot drop generation expression from inherited column")
            }
            A::RenameColumn { from, .. } if is_inherited(from) => {
                invalid(format!("cannot rename inherited column \"{}\"", from.name))
            }
            A::RenameColumn { from, .. } if self.child_with_other_parent(table, &from.name).is_some() => {
                invalid(format!("cannot rename inherited column \"{}\"", from.name))
            }
            A::RenameColumn { from, .. } if only => {
                invalid(format!("inherited column \"{}\" must be renamed in child tables too", from.name))
            }
            A::SetType { column, .. } if is_inherited(column) => {
                invalid(format!("cannot alter inherited column \"{}\"", column.name))
            }
            A::SetType { column, .. } if partitioned_by(column).is_some() => {
                invalid(key_error("alter", column))
            }
            A::SetType { column, .. } if self.child_with_other_parent(table, &column.name).is_some() => {
                let child = self.child_with_other_parent(table, &column.name).unwrap_or_default();
                invalid(format!("cannot alter inherited column \"{}\" of relation \"{child}\"", column.name))
            }
            A::SetType { column, .. } if only => invalid(format!(
                "type of inherited column \"{}\" must be changed in child tables too",
                column.name
            )),
            A::AddConstraint(Constraint::Check(check)) if check.no_inherit && is_partitioned => {
                invalid(format!("cannot add NO INHERIT constraint to partitioned table \"{table_name}\""))
            }
            A::AddConstraint(Constraint::Check(check)) if only && !check.no_inherit => {
                invalid("constraint must be added to child tables too")
            }
            A::AddConstraint(Constraint::Key(key)) if only && is_partitioned && key.primary_key => {
                let lacks = |child: &&Arc<TableDesc>| {
                    let mut columns = key.columns.iter().filter_map(|name| column(child, &name.name));
                    columns.any(|column| !column.not_null)
                };
                if !children.iter().any(lacks) {
                    return Ok(());
                }
                invalid("constraint must be added to child tables too").hint(NO_ONLY_HINT)
            }
            A::ValidateConstraint(name)
                if only
                    && check(table, &name.name)
                        .is_some_and(|check| !check.validated && !check.no_inherit) =>
            {
                invalid("constraint must be validated on child tables too")
            }
            A::DropConstraint { name, .. } if is_inherited_constraint(table, &name.name) => {
                let name = &name.name;
                invalid(format!("cannot drop inherited constraint \"{name}\" of relation \"{table_name}\""))
            }
            A::DropConstraint { .. } | A::SetNotNull { not_null: false, .. } if only && is_partitioned => {
                invalid("cannot remove constraint from only the partitioned table when partitions exist")
                    .hint(NO_ONLY_HINT)
            }
            A::SetNotNull { column: name, not_null: false } if table.is_partition() => {
                let parent = table.partition_of().and_then(|parent| catalog.table(parent));
                let parents = parent.and_then(|parent| column(parent, &name.name));
                if !parents.is_some_and(|column| column.not_null) {
                    return Ok(());
                }
                invalid(format!("column \"{}\" is marked NOT NULL in parent table", name.name))
            }
            A::SetNotNull { column: name, not_null: true } if only && is_partitioned => {
                let lacks = |child: &&Arc<TableDesc>| column(child, &name.name).is_some_and(|c| !c.not_null);
                let Some(child) = children.into_iter().find(lacks) else { return Ok(()) };
                let (name, child) = (&name.name, &child.name);
                invalid("constraint must be added to child tables too")
                    .detail(format!("Column \"{name}\" of relation \"{child}\" is not already NOT NULL."))
                    .hint(NO_ONLY_HINT)
            }
            A::RenameConstraint { from, .. }
                if check(table, &from.name).is_some_and(|check| check.inherited.is_inherited()) =>
            {
                invalid(format!("cannot rename inherited constraint \"{}\"", from.name))
            }
            A::RenameConstraint { from, .. }
                if only && check(table, &from.name).is_some_and(|check| !check.no_inherit) =>
            {
                invalid(format!("inherited constraint \"{}\" must be renamed in child tables too", from.name))
            }
            _ => return Ok(()),
        };
        Err(error)
    }

    /// Returns the name of a descendant that also inherits the column from a parent outside this
    /// table's inheritance tree.
    fn child_with_other_parent(&self, table: &TableDesc, name: &str) -> Option<String> {
        let catalog = self.catalog();
        let mut all = catalog.descendants(table.id);
        all.push(table.id);
        let children = all.iter().filter(|id| **id != table.id).filter_map(|id| catalog.table(*id));
        let mut others = children.filter(|child| {
            let within = child.parents.iter().filter(|parent| all.contains(parent)).count();
            column(child, name).is_some_and(|column| usize::from(column.inherited.parents) > within)
        });
        others.next().map(|child| child.name.clone())
    }

    /// Works out the effect on the descendants of dropping a column or constraint from `table`.
    ///
    /// `status_in` returns its inheritance status in a given table. The result holds the
    /// descendants that lose it too, and the new status for those that keep it.
    pub(crate) fn plan_inherited_drop(
        &self,
        table: Oid,
        only: bool,
        status_in: &dyn Fn(&TableDesc) -> Option<Inherited>,
    ) -> (Vec<Oid>, BTreeMap<Oid, Inherited>) {
        let catalog = self.catalog();
        let (mut dropping, mut index, mut retained) = (vec![table], 0, BTreeMap::new());
        while let Some(parent) = dropping.get(index).copied() {
            index += 1;
            for child in catalog.children(parent) {
                let Some(in_child) = status_in(child) else { continue };
                let inherited: &mut Inherited = retained.entry(child.id).or_insert(in_child);
                inherited.parents = inherited.parents.saturating_sub(1);
                if inherited.parents == 0 && inherited.inherited_only && !only {
                    dropping.push(child.id);
                } else if inherited.parents == 0 {
                    inherited.inherited_only = false;
                }
            }
        }
        retained.retain(|id, _| !dropping.contains(id));
        dropping.remove(0);
        (dropping, retained)
    }

    /// Propagates a new CHECK constraint to the descendants.
    pub(crate) async fn propagate_check(&mut self, table: Oid, name: &str) -> Result<()> {
        let mut parents = vec![table];
        while let Some(parent) = parents.pop() {
            let parent = self.locked(parent);
            let Some(new) = check(&parent, name) else { continue };
            let children: Vec<Oid> = self.catalog().children(parent.id).map(|child| child.id).collect();
            for child in children {
                let mut child = (*self.locked(child)).clone();
                let new = NewCheck::inherited(new, &parent, &|attnum| child.matching_attnum(&parent, attnum));
                if let Some(in_child) = child.checks.iter_mut().find(|in_child| in_child.name == name) {
                    if in_child.condition != new.condition || in_child.not_enforced && !new.not_enforced {
                        let message =
                            format!("constraint \"{name}\" for relation \"{}\" already exists", child.name);
                        return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
                    }
                    check_mergeable(in_child, &new, &child.header.name)?;
                    in_child.inherited.parents += 1;
                    in_child.inherited.inherited_only |= child.bound.is_some();
                    self.notice_merged(name);
                } else {
                    self.push_check(&mut child, &new).await?;
                    if new.validated {
                        self.check_rows(&child, name).await?;
                    }
                    parents.push(child.id);
                }
                self.put(child).await?;
            }
        }
        Ok(())
    }

    pub(crate) fn notice_merged(&mut self, constraint: &str) {
        let message = format!("merging constraint \"{constraint}\" with inherited definition");
        self.notice(SqlState::SUCCESS, message);
    }

    /// Propagates new columns to the descendants. `sequences` maps column names to newly created
    /// sequences that supply their values.
    pub(crate) async fn propagate_columns(
        &mut self,
        table: Oid,
        names: &[String],
        sequences: &[(String, Arc<TableDesc>)],
    ) -> Result<()> {
        let mut parents = vec![(table, names.to_vec())];
        while let Some((parent, names)) = parents.pop() {
            let parent = self.locked(parent);
            let children: Vec<Oid> = self.catalog().children(parent.id).map(|child| child.id).collect();
            for child in children {
                let old = self.locked(child);
                let mut child = (*old).clone();
                for new in parent.columns.iter().filter(|column| names.contains(&column.name)) {
                    let name = &new.name;
                    let Some(in_child) =
                        child.columns.iter_mut().find(|in_child| in_child.name == *name && !in_child.hidden)
                    else {
                        child.columns.push(ColumnDesc {
                            attnum: child.next_attnum,
                            missing: None,
                            inherited: Inherited::ONCE,
                            ..new.clone()
                        });
                        child.next_attnum += 1;
                        continue;
                    };
                    if in_child.ty != new.ty {
                        let message = format!(
                            "child table \"{}\" has different type for column \"{name}\"",
                            child.name
                        );
                        return Err(mismatch(message));
                    }
                    if in_child.ty.collation_oid() != new.ty.collation_oid() {
                        return Err(different_collation(&child.name, name));
                    }
                    in_child.inherited.parents += 1;
                    let message =
                        format!("merging definition of column \"{name}\" for child \"{}\"", child.name);
                    self.notice(SqlState::SUCCESS, message);
                }
                let generated: Vec<_> = child.columns[old.columns.len()..]
                    .iter()
                    .map(|column| {
                        let number = |attnum: i16| child.matching_attnum(&parent, attnum);
                        column.generated.as_ref().map(|generated| generated.remap(&number))
                    })
                    .collect();
                for (column, generated) in child.columns[old.columns.len()..].iter_mut().zip(generated) {
                    column.generated = generated;
                }
                if child.columns.len() > old.columns.len() {
                    let added = &child.columns[old.columns.len()..];
                    parents.push((child.id, added.iter().map(|column| column.name.clone()).collect()));
                }
                self.put_columns(&old, child, sequences).await?;
            }
        }
        Ok(())
    }
}

/// Returns whether an ALTER TABLE action changes the columns or inherited constraints of the
/// descendant `child`, which requires ownership of it.
pub(crate) fn changes_child(action: &AlterAction, child: &TableDesc) -> bool {
    use AlterAction as A;
    match action {
        A::AddColumn { .. } | A::SetType { .. } | A::AddConstraint(Constraint::NotNull { .. }) => true,
        A::AddConstraint(Constraint::Check(new)) => !new.no_inherit,
        A::DropColumn { name, .. } => column(child, &name.name).is_some(),
        A::DropConstraint { name, .. } => is_inherited_constraint(child, &name.name),
        _ => applies_to_child(action, child),
    }
}

/// Returns whether an ALTER TABLE action must be repeated on the descendant `child`.
pub(crate) fn applies_to_child(action: &AlterAction, child: &TableDesc) -> bool {
    use AlterAction as A;
    match action {
        A::SetDefault { column, .. }
        | A::SetNotNull { column, .. }
        | A::DropExpression { column, .. }
        | A::RenameColumn { from: column, .. }
        | A::SetColumnStorage { column, storage: ColumnStorage::Statistics(_) | ColumnStorage::Storage(_) } => {
            column_position(child, &column.name).is_ok()
        }
        A::RenameConstraint { from: name, .. } | A::ValidateConstraint(name) => {
            let mut keys = child.foreign_keys.iter();
            check(child, &name.name).is_some_and(|check| check.inherited.is_inherited())
                || keys.any(|key| key.name == name.name && key.parent.is_some())
        }
        _ => false,
    }
}

/// Fails with 42P17 if a new CHECK constraint cannot be merged with the one of the same name and
/// condition that `table` already has.
pub(crate) fn check_mergeable(existing: &CheckDesc, new: &NewCheck, table: &str) -> Result<()> {
    let conflict = match existing {
        CheckDesc { no_inherit: true, .. } => "non-inherited",
        _ if new.no_inherit => "inherited",
        CheckDesc { validated: false, .. } if new.validated => "NOT VALID",
        _ => return Ok(()),
    };
    let name = &existing.name;
    let message =
        format!("constraint \"{name}\" conflicts with {conflict} constraint on relation \"{table}\"");
    Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message))
}

/// Returns whether a constraint is inherited, so that it can be dropped only with the parent's.
fn is_inherited_constraint(table: &TableDesc, name: &str) -> bool {
    check(table, name).is_some_and(|check| check.inherited.is_inherited())
        || table.indexes.iter().any(|index| index.name == name && index.parent.is_some())
        || table.foreign_keys.iter().any(|key| key.name == name && key.parent.is_some())
}

/// Makes `child` inherit from `parent`. Fails unless it already has all of the parent's columns and
/// inheritable constraints.
pub(crate) fn add_parent(child: &mut TableDesc, parent: &TableDesc) -> Result<()> {
    let is_partition = parent.is_partitioned();
    let inherit = |inherited: &mut Inherited| {
        inherited.parents += 1;
        inherited.inherited_only |= is_partition;
    };
    for in_parent in parent.columns.iter().filter(|column| !column.hidden) {
        let name = &in_parent.name;
        let position = child.columns.iter().position(|in_child| in_child.name == *name && !in_child.hidden);
        let Some(position) = position else {
            return Err(mismatch(format!("child table is missing column \"{name}\"")));
        };
        let in_child = &child.columns[position];
        let message = match &in_parent.generated {
            _ if in_child.ty != in_parent.ty => {
                format!("child table \"{}\" has different type for column \"{name}\"", child.name)
            }
            _ if in_child.ty.collation_oid() != in_parent.ty.collation_oid() => {
                return Err(different_collation(&child.name, name));
            }
            _ if in_parent.not_null && !in_child.not_null => {
                format!("column \"{name}\" in child table must be marked NOT NULL")
            }
            Some(_) if in_child.generated.is_none() => {
                format!("column \"{name}\" in child table must be a generated column")
            }
            Some(generated)
                if !is_same_expression(in_child.generated.as_ref(), Some(generated), child, parent) =>
            {
                format!("column \"{name}\" in child table has a conflicting generation expression")
            }
            _ => {
                inherit(&mut child.columns[position].inherited);
                continue;
            }
        };
        return Err(mismatch(message));
    }
    for in_parent in parent.checks.iter().filter(|check| !check.no_inherit) {
        let name = &in_parent.name;
        let condition = in_parent.remap_condition(&|attnum| child.matching_attnum(parent, attnum));
        let table_name = child.name.clone();
        let Some(in_child) = child.checks.iter_mut().find(|in_child| in_child.name == *name) else {
            return Err(mismatch(format!("child table is missing constraint \"{name}\"")));
        };
        if in_child.condition != condition {
            let message = format!(
                "child table \"{table_name}\" has different definition for check constraint \"{name}\""
            );
            return Err(mismatch(message));
        }
        let conflict = match in_child {
            CheckDesc { no_inherit: true, .. } => "non-inherited",
            CheckDesc { not_enforced: true, .. } if !in_parent.not_enforced => "NOT ENFORCED",
            CheckDesc { validated: false, .. } if in_parent.validated => "NOT VALID",
            in_child => {
                inherit(&mut in_child.inherited);
                continue;
            }
        };
        let message = format!(
            "constraint \"{name}\" conflicts with {conflict} constraint on child table \"{table_name}\""
        );
        return Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message));
    }
    child.parents.push(parent.id);
    Ok(())
}

/// Makes `child` stop inheriting from `parent`. It keeps the columns and constraints.
pub(crate) fn remove_parent(child: &mut TableDesc, parent: &TableDesc) {
    let lose = |inherited: &mut Inherited| {
        inherited.parents = inherited.parents.saturating_sub(1);
        inherited.inherited_only &= inherited.parents > 0;
    };
    for in_child in child.columns.iter_mut().filter(|in_child| column(parent, &in_child.name).is_some()) {
        lose(&mut in_child.inherited);
    }
    for in_child in &mut child.checks {
        if check(parent, &in_child.name).is_some_and(|check| !check.no_inherit) {
            lose(&mut in_child.inherited);
        }
    }
    child.parents.retain(|id| *id != parent.id);
}

fn different_collation(child: &str, column: &str) -> SqlError {
    let message = format!("child table \"{child}\" has different collation for column \"{column}\"");
    SqlError::new(SqlState(*b"42P21"), message)
}
