//! DDL for table inheritance: INHERIT and NO INHERIT, and the columns and constraints that
//! descendants receive from ALTER TABLE. Most of it also applies to partitions.
//!
//! A query locks only the table that it names, not that table's descendants. A schema change to a
//! table therefore locks all its ancestors ([`Ddl::lock`]) and writes new versions of them
//! ([`Ddl::put`]), which invalidates their cached plans.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::tree::Definition;
use cairn_sql_catalog::{CheckDesc, ColumnDesc, Inherited, TableDesc};
use cairn_sql_parser::ast::{CreateTable, ObjectName};
use cairn_sql_planner::bind::different_generation_kind;
use cairn_sql_planner::plan::{NewCheck, NewTable};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use super::column::column_position;
use super::recursion::{Effect, Step};
use super::validation::ValidationQueue;
use crate::{Ddl, is_table};

pub(super) fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message.into())
}

pub(crate) fn wrong_type(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::WRONG_OBJECT_TYPE, message.into())
}

fn mismatch(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::DATATYPE_MISMATCH, message.into())
}

/// Finds a column by name, as parents and children match them.
pub(crate) fn column<'t>(table: &'t TableDesc, name: &str) -> Option<&'t ColumnDesc> {
    table.columns.iter().find(|column| column.name == name && !column.hidden)
}

/// Finds a CHECK constraint by name.
pub(crate) fn check<'t>(table: &'t TableDesc, name: &str) -> Option<&'t CheckDesc> {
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
                self.check_not_in_use(&child)?;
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
        // A column can keep a parent from which it does not inherit its NOT NULL constraint.
        for position in 0..changed.columns.len() {
            let status = self.catalog().not_null_status(&changed, &changed.columns[position]);
            if let (Some(own), Some(status)) = (&mut changed.columns[position].not_null_constraint, status) {
                own.inherited_only = status.inherited_only;
            }
        }
        self.put(changed).await?;
        Ok(())
    }

    /// Gives a descendant the new CHECK constraint `name` of its ancestor `parent`.
    pub(super) async fn inherit_check(
        &mut self,
        parent: &TableDesc,
        name: &str,
        step: Step,
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        let new = check(parent, name).expect("the constraint was just added");
        let mut child = (*self.locked(step.table)).clone();
        let new = NewCheck::inherited(new, parent, &|attnum| child.matching_attnum(parent, attnum));
        let existing = child.checks.iter_mut().find(|in_child| in_child.name == name);
        if let Some(in_child) = existing.filter(|_| step.effect == Effect::Merge) {
            if !Definition::is_same(&in_child.condition, &new.condition) {
                let message = format!("constraint \"{name}\" for relation \"{}\" already exists", child.name);
                return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
            }
            check_mergeable(in_child, &new, &child.header.name, false)?;
            in_child.inherited.parents += 1;
            in_child.inherited.inherited_only |= child.bound.is_some();
            self.notice_merged(name);
        } else {
            // This fails if a constraint of another kind has the name.
            self.push_check(&mut child, &new).await?;
            if new.validated {
                queue.add_check(child.id, name);
            }
        }
        self.put(child).await.map(drop)
    }

    /// Corrects the inheritance status of the CHECK constraints in the children of a table that has
    /// lost some. A child keeps a constraint if it keeps the column with which the parent's was
    /// dropped. PostgreSQL leaves such a constraint marked as inherited, so it cannot be dropped.
    #[boxed]
    pub(crate) async fn recount_inherited_checks(&mut self, table: Oid) -> Result<()> {
        let catalog = self.catalog();
        for child in catalog.children(table) {
            let count = |name: &str| {
                let checks = child.parents.iter().filter_map(|id| check(catalog.table(*id)?, name));
                checks.filter(|check| !check.no_inherit).count() as u16
            };
            if child.checks.iter().all(|own| own.inherited.parents == count(&own.name)) {
                continue;
            }
            let Some(child) = self.lock(child.id).await? else { continue };
            let mut changed = (*child).clone();
            for own in &mut changed.checks {
                own.inherited.parents = count(&own.name);
                own.inherited.inherited_only &= own.inherited.is_inherited();
            }
            self.put(changed).await?;
        }
        Ok(())
    }

    pub(crate) fn notice_merged(&mut self, constraint: &str) {
        let message = format!("merging constraint \"{constraint}\" with inherited definition");
        self.notice(SqlState::SUCCESS, message);
    }

    /// Adds the new column `new` of an ancestor to the descriptor of `child`, or merges it with the
    /// child's column. A generation expression still has the ancestor's attribute numbers, and the
    /// NOT NULL constraint is left to the caller.
    pub(super) fn inherit_column(
        &mut self,
        child: &mut TableDesc,
        new: &ColumnDesc,
        effect: Effect,
    ) -> Result<()> {
        let name = &new.name;
        if effect != Effect::Merge {
            child.columns.push(ColumnDesc {
                attnum: child.next_attnum,
                missing: None,
                not_null: false,
                not_null_constraint: None,
                inherited: Inherited::ONCE,
                ..new.clone()
            });
            child.next_attnum += 1;
            child.rename_hidden_column();
            return Ok(());
        }
        let position = column_position(child, name)?;
        let (in_child, table) = (&mut child.columns[position], &child.header.name);
        if in_child.ty != new.ty {
            return Err(mismatch(format!(
                "child table \"{table}\" has different type for column \"{name}\""
            )));
        }
        if in_child.ty.collation_oid() != new.ty.collation_oid() {
            return Err(different_collation(table, name));
        }
        in_child.inherited.parents += 1;
        self.notice(
            SqlState::SUCCESS,
            format!("merging definition of column \"{name}\" for child \"{table}\""),
        );
        Ok(())
    }
}

/// Fails with 42P17 if a new CHECK constraint cannot be merged with the one of the same name and
/// condition that `table` already has. `is_local` is false if the new one comes from a parent.
pub(crate) fn check_mergeable(
    existing: &CheckDesc,
    new: &NewCheck,
    table: &str,
    is_local: bool,
) -> Result<()> {
    let conflict = match existing {
        CheckDesc { no_inherit: true, .. } => "non-inherited",
        _ if new.no_inherit => "inherited",
        CheckDesc { validated: false, not_enforced: false, .. } if new.validated => "NOT VALID",
        // A child may enforce more than its parent, but not less.
        CheckDesc { not_enforced: false, .. } if new.not_enforced && is_local => "NOT ENFORCED",
        CheckDesc { not_enforced: true, .. } if !new.not_enforced && !is_local => "NOT ENFORCED",
        _ => return Ok(()),
    };
    let name = &existing.name;
    let message =
        format!("constraint \"{name}\" conflicts with {conflict} constraint on relation \"{table}\"");
    Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message))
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
            _ if in_parent.inheritable_not_null().is_some() && in_child.not_null_constraint.is_none() => {
                format!("column \"{name}\" in child table \"{}\" must be marked NOT NULL", child.name)
            }
            Some(_) if in_child.generated.is_none() => {
                format!("column \"{name}\" in child table must be a generated column")
            }
            None if in_child.generated.is_some() => {
                format!("column \"{name}\" in child table must not be a generated column")
            }
            Some(generated) if generated.is_virtual != in_child.is_virtual() => {
                return Err(different_generation_kind(
                    SqlState::DATATYPE_MISMATCH,
                    name,
                    generated.is_virtual,
                ));
            }
            _ => {
                let in_child = &mut child.columns[position];
                inherit(&mut in_child.inherited);
                if let Some(own) = &mut in_child.not_null_constraint
                    && in_parent.inheritable_not_null().is_some()
                {
                    if own.no_inherit || in_parent.not_null && !in_child.not_null {
                        let conflict = if own.no_inherit { "non-inherited" } else { "NOT VALID" };
                        return Err(conflicts_in_child(&own.name, conflict, &child.header.name));
                    }
                    own.inherited_only |= is_partition;
                }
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
        if !Definition::is_same(&in_child.condition, &condition) {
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
        return Err(conflicts_in_child(name, conflict, &table_name));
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
        let mut inherited = in_child.inherited;
        lose(&mut inherited);
        set_inherited(in_child, inherited);
    }
    for in_child in &mut child.checks {
        if check(parent, &in_child.name).is_some_and(|check| !check.no_inherit) {
            lose(&mut in_child.inherited);
        }
    }
    child.parents.retain(|id| *id != parent.id);
}

/// Sets the inheritance status of a column that has lost a parent. Without parents, its NOT NULL
/// constraint becomes a local definition.
pub(super) fn set_inherited(column: &mut ColumnDesc, inherited: Inherited) {
    column.inherited = inherited;
    if let Some(constraint) = &mut column.not_null_constraint {
        constraint.inherited_only &= inherited.is_inherited();
    }
}

fn conflicts_in_child(constraint: &str, conflict: &str, child: &str) -> SqlError {
    let message = format!(
        "constraint \"{constraint}\" conflicts with {conflict} constraint on child table \"{child}\""
    );
    SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message)
}

fn different_collation(child: &str, column: &str) -> SqlError {
    let message = format!("child table \"{child}\" has different collation for column \"{column}\"");
    SqlError::new(SqlState(*b"42P21"), message)
}
