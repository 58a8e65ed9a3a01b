//! Tables that inherit: who from whom, and what becomes of those below when a table changes.
//!
//! Statements that name a table hold its lock, not those of what inherits from it. So a change has the locks of all above
//! ([`Ddl::lock`]), and stores those anew ([`Ddl::put`]), by which plans for them go.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Ddl;
use super::column::column_position;
use crate::ast::{AlterAction, ColumnStorage, Constraint, CreateTable, Ident, ObjectName};
use crate::bind::is_same;
use crate::catalog::{CheckDesc, ColumnDesc, Inherited, TableDesc};
use crate::plan::{NewCheck, NewTable};
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

const NOT_ONLY: &str = "Do not specify the ONLY keyword.";

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message.into())
}

pub(super) fn wrong_type(message: impl Into<String>) -> SqlError {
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

/// Whether the key of a table's partitions uses a column.
fn is_in_key(table: &TableDesc, name: &str) -> bool {
    let Some(position) = table.columns.iter().position(|column| column.name == name) else { return false };
    let mut parts = table.partitioned.iter().flat_map(|key| &key.columns);
    parts.any(|part| match part.expression() {
        Some(expression) => expression.columns.contains(&table.columns[position].attnum),
        None => part.column() == Some(position),
    })
}

impl Ddl<'_> {
    /// A new table with parents, bound once those are locked.
    pub(super) async fn with_parents(&mut self, written: &CreateTable) -> Result<NewTable> {
        let mut parents = Vec::new();
        loop {
            for parent in &parents {
                self.lock_own(*parent).await?;
            }
            let mut notices = Vec::new();
            let now = self.bind(|binder| binder.new_table(written, &mut notices));
            match now {
                Ok(now) if now.parents != parents => parents = now.parents,
                now => {
                    self.notices.append(&mut notices);
                    return now;
                }
            }
        }
    }

    /// Locks the tables below one, which is locked itself; returns them, each behind what it inherits from.
    pub(super) async fn lock_below(&mut self, table: Oid) -> Result<Vec<Oid>> {
        let below = self.catalog().descendants(table);
        for id in &below {
            if let Some(child) = self.lock(*id).await? {
                self.check_idle(&child)?;
            }
        }
        Ok(below)
    }

    /// ALTER TABLE … INHERIT.
    pub(super) async fn inherit(&mut self, child: &Arc<TableDesc>, name: &ObjectName) -> Result<()> {
        self.may_look_in(name.schema.as_deref())?;
        let found = self.find(name).ok_or_else(|| self.undefined(name))?;
        let parent = self.lock_own(found.id).await?.ok_or_else(|| self.undefined(name))?;
        let name = &parent.name;
        let refused = match child {
            _ if child.of.is_some() => Some("cannot change inheritance of typed table".to_owned()),
            _ if child.is_partition() => Some("cannot change inheritance of a partition".to_owned()),
            _ if child.is_partitioned() => Some("cannot change inheritance of partitioned table".to_owned()),
            _ if parent.is_temporary() && !child.is_temporary() => {
                Some(format!("cannot inherit from temporary relation \"{name}\""))
            }
            _ if parent.is_partitioned() => Some(format!("cannot inherit from partitioned table \"{name}\"")),
            _ if parent.is_partition() => Some("cannot inherit from a partition".to_owned()),
            _ => None,
        };
        if let Some(message) = refused {
            return Err(wrong_type(message));
        }
        if child.parents.contains(&parent.id) {
            let message = format!("relation \"{name}\" would be inherited from more than once");
            return Err(SqlError::new(SqlState::DUPLICATE_TABLE, message));
        }
        self.check_circle(&parent, child)?;
        let mut changed = (**child).clone();
        adopt(&mut changed, &parent)?;
        self.put(changed).await?;
        Ok(())
    }

    /// Fails where a table is to inherit from itself.
    pub(super) fn check_circle(&self, parent: &TableDesc, child: &TableDesc) -> Result<()> {
        if parent.id == child.id || self.catalog().ancestors(parent).contains(&child.id) {
            let detail = format!("\"{}\" is already a child of \"{}\".", parent.name, child.name);
            let message = "circular inheritance not allowed";
            return Err(SqlError::new(SqlState::DUPLICATE_TABLE, message).detail(detail));
        }
        Ok(())
    }

    /// ALTER TABLE … NO INHERIT.
    pub(super) async fn leave_parent(&mut self, child: &Arc<TableDesc>, name: &ObjectName) -> Result<()> {
        if child.is_partition() {
            return Err(wrong_type("cannot change inheritance of a partition"));
        }
        self.may_look_in(name.schema.as_deref())?;
        let parent = self.find(name).ok_or_else(|| self.undefined(name))?;
        if !child.parents.contains(&parent.id) {
            let message =
                format!("relation \"{}\" is not a parent of relation \"{}\"", parent.name, child.name);
            return Err(SqlError::new(SqlState::UNDEFINED_TABLE, message));
        }
        let mut changed = (**child).clone();
        disown(&mut changed, &parent);
        self.put(changed).await?;
        Ok(())
    }

    /// Fails where an action of ALTER TABLE is not for a table alone, or not for one that inherits what it changes.
    pub(super) fn check_heritage(&self, table: &TableDesc, action: &AlterAction, only: bool) -> Result<()> {
        use AlterAction as A;
        let catalog = self.catalog();
        let children: Vec<&Arc<TableDesc>> = catalog.children(table.id).collect();
        let only = only && !children.is_empty();
        let (of, is_partitioned) = (&table.name, table.is_partitioned());
        let is_inherited =
            |name: &Ident| column(table, &name.name).is_some_and(|column| column.inherited.is_inherited());
        let of_key = |verb: &str, name: &Ident| {
            let name = &name.name;
            format!(
                "cannot {verb} column \"{name}\" because it is part of the partition key of relation \"{of}\""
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
            A::DropColumn { name, .. } if is_in_key(table, &name.name) => invalid(of_key("drop", name)),
            A::DropColumn { .. } if only && is_partitioned => {
                invalid("cannot drop column from only the partitioned table when partitions exist")
                    .hint(NOT_ONLY)
            }
            A::RenameColumn { from, .. } if is_inherited(from) => {
                invalid(format!("cannot rename inherited column \"{}\"", from.name))
            }
            A::RenameColumn { from, .. } if self.has_other_parent(table, &from.name).is_some() => {
                invalid(format!("cannot rename inherited column \"{}\"", from.name))
            }
            A::RenameColumn { from, .. } if only => {
                invalid(format!("inherited column \"{}\" must be renamed in child tables too", from.name))
            }
            A::SetType { column, .. } if is_inherited(column) => {
                invalid(format!("cannot alter inherited column \"{}\"", column.name))
            }
            A::SetType { column, .. } if is_in_key(table, &column.name) => invalid(of_key("alter", column)),
            A::SetType { column, .. } if self.has_other_parent(table, &column.name).is_some() => {
                let child = self.has_other_parent(table, &column.name).unwrap_or_default();
                invalid(format!("cannot alter inherited column \"{}\" of relation \"{child}\"", column.name))
            }
            A::SetType { column, .. } if only => invalid(format!(
                "type of inherited column \"{}\" must be changed in child tables too",
                column.name
            )),
            A::AddConstraint(Constraint::Check(check)) if check.no_inherit && is_partitioned => {
                invalid(format!("cannot add NO INHERIT constraint to partitioned table \"{of}\""))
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
                invalid("constraint must be added to child tables too").hint(NOT_ONLY)
            }
            A::DropConstraint { name, .. } if is_inherited_constraint(table, &name.name) => {
                let name = &name.name;
                invalid(format!("cannot drop inherited constraint \"{name}\" of relation \"{of}\""))
            }
            A::DropConstraint { .. } | A::SetNotNull { not_null: false, .. } if only && is_partitioned => {
                invalid("cannot remove constraint from only the partitioned table when partitions exist")
                    .hint(NOT_ONLY)
            }
            A::SetNotNull { column: name, not_null: false } if table.is_partition() => {
                let parent = table.partition_of().and_then(|parent| catalog.get(parent));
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
                    .hint(NOT_ONLY)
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

    /// A table below one that has a column from elsewhere, too.
    fn has_other_parent(&self, table: &TableDesc, name: &str) -> Option<String> {
        let catalog = self.catalog();
        let mut all = catalog.descendants(table.id);
        all.push(table.id);
        let children = all.iter().filter(|id| **id != table.id).filter_map(|id| catalog.get(*id));
        let mut others = children.filter(|child| {
            let within = child.parents.iter().filter(|parent| all.contains(parent)).count();
            column(child, name).is_some_and(|column| usize::from(column.inherited.parents) > within)
        });
        others.next().map(|child| child.name.clone())
    }

    /// Who below a table loses what it loses, and how the others that inherit it have it then. `found`: how a table has it.
    pub(super) fn heirs(
        &self,
        table: Oid,
        only: bool,
        found: &dyn Fn(&TableDesc) -> Option<Inherited>,
    ) -> (Vec<Oid>, BTreeMap<Oid, Inherited>) {
        let catalog = self.catalog();
        let (mut losing, mut at, mut kept) = (vec![table], 0, BTreeMap::new());
        while let Some(parent) = losing.get(at).copied() {
            at += 1;
            for child in catalog.children(parent) {
                let Some(own) = found(child) else { continue };
                let inherited: &mut Inherited = kept.entry(child.id).or_insert(own);
                inherited.parents = inherited.parents.saturating_sub(1);
                if inherited.parents == 0 && inherited.only && !only {
                    losing.push(child.id);
                } else if inherited.parents == 0 {
                    inherited.only = false;
                }
            }
        }
        kept.retain(|id, _| !losing.contains(id));
        losing.remove(0);
        (losing, kept)
    }

    /// A new CHECK constraint goes to the tables below.
    pub(super) async fn spread_check(&mut self, table: Oid, name: &str) -> Result<()> {
        let mut parents = vec![table];
        while let Some(parent) = parents.pop() {
            let parent = self.locked(parent);
            let Some(new) = check(&parent, name) else { continue };
            let children: Vec<Oid> = self.catalog().children(parent.id).map(|child| child.id).collect();
            for child in children {
                let mut child = (*self.locked(child)).clone();
                let new = NewCheck::inherited(new, &parent, &|attnum| child.number_like(&parent, attnum));
                if let Some(own) = child.checks.iter_mut().find(|own| own.name == name) {
                    if own.condition != new.condition {
                        let message =
                            format!("constraint \"{name}\" for relation \"{}\" already exists", child.name);
                        return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
                    }
                    if new.validated && !own.validated {
                        let message = format!(
                            "constraint \"{name}\" conflicts with NOT VALID constraint on relation \"{}\"",
                            child.name
                        );
                        return Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message));
                    }
                    own.inherited.parents += 1;
                    own.inherited.only |= child.bound.is_some();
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

    pub(super) fn notice_merged(&mut self, constraint: &str) {
        let message = format!("merging constraint \"{constraint}\" with inherited definition");
        self.notice(SqlState::SUCCESS, message);
    }

    /// New columns go to the tables below. `drawn`: those whose values come from sequences that were just made.
    pub(super) async fn spread_columns(
        &mut self,
        table: Oid,
        names: &[String],
        drawn: &[(String, Arc<TableDesc>)],
    ) -> Result<()> {
        let mut parents = vec![table];
        while let Some(parent) = parents.pop() {
            let parent = self.locked(parent);
            let children: Vec<Oid> = self.catalog().children(parent.id).map(|child| child.id).collect();
            for child in children {
                let old = self.locked(child);
                let mut child = (*old).clone();
                for new in parent.columns.iter().filter(|column| names.contains(&column.name)) {
                    let name = &new.name;
                    let Some(own) = child.columns.iter_mut().find(|own| own.name == *name && !own.hidden)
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
                    if (own.ty, own.domain) != (new.ty, new.domain) {
                        let message = format!(
                            "child table \"{}\" has different type for column \"{name}\"",
                            child.name
                        );
                        return Err(mismatch(message));
                    }
                    own.inherited.parents += 1;
                    let message =
                        format!("merging definition of column \"{name}\" for child \"{}\"", child.name);
                    self.notice(SqlState::SUCCESS, message);
                }
                let generated: Vec<_> = child.columns[old.columns.len()..]
                    .iter()
                    .map(|column| {
                        let number = |attnum: i16| child.number_like(&parent, attnum);
                        column.generated.as_ref().map(|generated| generated.renumbered(&number))
                    })
                    .collect();
                for (column, generated) in child.columns[old.columns.len()..].iter_mut().zip(generated) {
                    column.generated = generated;
                }
                if child.columns.len() > old.columns.len() {
                    parents.push(child.id);
                }
                self.put_columns(&old, child, drawn).await?;
            }
        }
        Ok(())
    }
}

/// Whether an action of ALTER TABLE is done to a table below, too, by itself.
pub(super) fn is_for_child(action: &AlterAction, child: &TableDesc) -> bool {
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

/// Whether a constraint goes with that of a parent only.
fn is_inherited_constraint(table: &TableDesc, name: &str) -> bool {
    check(table, name).is_some_and(|check| check.inherited.is_inherited())
        || table.indexes.iter().any(|index| index.name == name && index.parent.is_some())
        || table.foreign_keys.iter().any(|key| key.name == name && key.parent.is_some())
}

/// A table becomes the child of another one, all of whose columns and constraints it must have.
pub(super) fn adopt(child: &mut TableDesc, parent: &TableDesc) -> Result<()> {
    let is_partition = parent.is_partitioned();
    let inherit = |inherited: &mut Inherited| {
        inherited.parents += 1;
        inherited.only |= is_partition;
    };
    for theirs in parent.columns.iter().filter(|column| !column.hidden) {
        let name = &theirs.name;
        let position = child.columns.iter().position(|own| own.name == *name && !own.hidden);
        let Some(position) = position else {
            return Err(mismatch(format!("child table is missing column \"{name}\"")));
        };
        let own = &child.columns[position];
        let message = match &theirs.generated {
            _ if (own.ty, own.domain) != (theirs.ty, theirs.domain) => {
                format!("child table \"{}\" has different type for column \"{name}\"", child.name)
            }
            _ if theirs.not_null && !own.not_null => {
                format!("column \"{name}\" in child table must be marked NOT NULL")
            }
            Some(_) if own.generated.is_none() => {
                format!("column \"{name}\" in child table must be a generated column")
            }
            Some(generated) if !is_same(own.generated.as_ref(), Some(generated), child, parent) => {
                format!("column \"{name}\" in child table has a conflicting generation expression")
            }
            _ => {
                inherit(&mut child.columns[position].inherited);
                continue;
            }
        };
        return Err(mismatch(message));
    }
    for theirs in parent.checks.iter().filter(|check| !check.no_inherit) {
        let name = &theirs.name;
        let condition = theirs.over(&|attnum| child.number_like(parent, attnum));
        let of = child.name.clone();
        let Some(own) = child.checks.iter_mut().find(|own| own.name == *name) else {
            return Err(mismatch(format!("child table is missing constraint \"{name}\"")));
        };
        if own.condition != condition {
            let message =
                format!("child table \"{of}\" has different definition for check constraint \"{name}\"");
            return Err(mismatch(message));
        }
        let conflict = match own {
            CheckDesc { no_inherit: true, .. } => "non-inherited",
            CheckDesc { validated: false, .. } => "NOT VALID",
            own => {
                inherit(&mut own.inherited);
                continue;
            }
        };
        let message =
            format!("constraint \"{name}\" conflicts with {conflict} constraint on child table \"{of}\"");
        return Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message));
    }
    child.parents.push(parent.id);
    Ok(())
}

/// The opposite.
pub(super) fn disown(child: &mut TableDesc, parent: &TableDesc) {
    let lose = |inherited: &mut Inherited| {
        inherited.parents = inherited.parents.saturating_sub(1);
        inherited.only &= inherited.parents > 0;
    };
    for own in child.columns.iter_mut().filter(|own| column(parent, &own.name).is_some()) {
        lose(&mut own.inherited);
    }
    for own in &mut child.checks {
        if check(parent, &own.name).is_some_and(|check| !check.no_inherit) {
            lose(&mut own.inherited);
        }
    }
    child.parents.retain(|id| *id != parent.id);
}
