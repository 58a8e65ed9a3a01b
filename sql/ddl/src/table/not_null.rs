//! NOT NULL constraints of tables.
//!
//! A column has at most one. Children inherit it with the column, and may know it under another
//! name. SET NOT NULL, DROP NOT NULL and ADD PRIMARY KEY are expressed as actions on the
//! constraint.

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::{ColumnDesc, NotNullDesc, ReplicaIdentity, TableDesc};
use cairn_sql_parser::ast::{AlterAction, Constraint, Ident, KeyConstraint, NotNull};
use cairn_sql_planner::plan::NewColumn;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use super::column::column_position;
use super::constraint::undefined_constraint;
use super::inheritance::{self, invalid};
use super::recursion::{Effect, NO_ONLY_HINT, Step};
use super::validation::ValidationQueue;
use crate::Ddl;

const INHERIT_HINT: &str = "You might need to make the existing constraint inheritable using ALTER TABLE ... ALTER CONSTRAINT ... INHERIT.";
const VALIDATE_HINT: &str = "You might need to validate it using ALTER TABLE ... VALIDATE CONSTRAINT.";

impl Ddl<'_> {
    /// Returns the action on the constraint that SET NOT NULL or DROP NOT NULL amounts to, if any.
    pub(super) fn not_null_action(
        &self,
        table: Oid,
        name: &Ident,
        not_null: bool,
        only: bool,
    ) -> Result<Option<AlterAction>> {
        let (catalog, table) = (self.catalog(), self.locked(table));
        let column = &table.columns[column_position(&table, &name.name)?];
        let add = |no_inherit, not_valid| {
            let (column, definition) = (name.clone(), NotNull { name: None, no_inherit });
            Ok(Some(AlterAction::AddConstraint(Constraint::NotNull { column, definition, not_valid })))
        };
        let Some(constraint) = &column.not_null_constraint else {
            let omits_children = only && catalog.children(table.id).next().is_some();
            return match not_null {
                false => Ok(None),
                true if omits_children && table.is_partitioned() => {
                    Err(invalid("constraint must be added to child tables too").hint(NO_ONLY_HINT))
                }
                true => add(omits_children, false),
            };
        };
        let named = Ident { name: constraint.name.clone(), position: name.position };
        if not_null {
            return match column.not_null {
                _ if constraint.no_inherit && !only => {
                    Err(no_inherit_differs(SqlState::FEATURE_NOT_SUPPORTED, constraint, &table))
                }
                true => add(constraint.no_inherit, false),
                false => Ok(Some(AlterAction::ValidateConstraint(named))),
            };
        }
        if column.identity.is_some() {
            return Err(identity_column(SqlState::SYNTAX_ERROR, column, &table));
        }
        if table.is_partition() && catalog.not_null_status(&table, column).is_some_and(|own| own.parents > 0)
        {
            return Err(invalid(format!("column \"{}\" is marked NOT NULL in parent table", column.name)));
        }
        Ok(Some(AlterAction::DropConstraint { name: named, if_exists: false, cascade: false }))
    }

    /// If `key` is a new primary key, gives its columns a constraint in the table and in all
    /// descendants. The build of the key's index validates the table's own rows.
    #[boxed]
    pub(super) async fn require_not_null_for_key(
        &mut self,
        id: Oid,
        key: &KeyConstraint,
        only: bool,
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        let named = self.locked(id);
        for name in if key.primary_key { key_columns(&named, key) } else { Vec::new() } {
            let table = self.locked(id);
            let position = column_position(&table, name)?;
            if table.columns[position].not_null_constraint.is_some() {
                check_fits_primary_key(&table, &table.columns[position])?;
                continue;
            }
            let catalog = self.catalog();
            for child in catalog.children(id).filter(|_| only) {
                let own = &child.columns[column_position(child, name)?];
                if own.not_null_constraint.is_none() {
                    // PostgreSQL also reports this as an internal error.
                    let message =
                        format!("column \"{name}\" of table \"{}\" is not marked NOT NULL", child.name);
                    return Err(SqlError::new(SqlState::INTERNAL, message));
                }
                check_fits_primary_key(child, own)?;
            }
            let (column, definition) = (Ident { name: name.to_owned(), position: 0 }, NotNull::default());
            let action =
                AlterAction::AddConstraint(Constraint::NotNull { column, definition, not_valid: false });
            let steps =
                if only { Vec::new() } else { self.plan_steps(id, &action, false).await?.split_off(1) };
            self.add_not_null(&table, name, &NotNull::default(), true).await?;
            let table = self.locked(id);
            for step in steps {
                self.inherit_not_null(&table.columns[position], step.table, queue).await?;
            }
        }
        Ok(())
    }

    /// Adds a constraint to the named table, or merges it with the one that the column has. Returns
    /// whether the rows must be validated.
    pub(super) async fn add_not_null(
        &mut self,
        table: &TableDesc,
        column: &str,
        new: &NotNull,
        is_valid: bool,
    ) -> Result<bool> {
        let (mut changed, position) = (table.clone(), column_position(table, column)?);
        let Some(existing) = &mut changed.columns[position].not_null_constraint else {
            self.push_not_null(&mut changed, position, new, false).await?;
            changed.columns[position].not_null = is_valid;
            self.put(changed).await?;
            return Ok(is_valid);
        };
        check_mergeable(table, &table.columns[position], new.no_inherit, is_valid)?;
        if let Some(name) = new.name.as_ref().filter(|name| **name != existing.name) {
            let message = format!(
                "cannot create not-null constraint \"{name}\" on column \"{column}\" of table \"{}\"",
                table.name
            );
            let detail =
                format!("A not-null constraint named \"{}\" already exists for this column.", existing.name);
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).detail(detail));
        }
        if std::mem::take(&mut existing.inherited_only) {
            self.put(changed).await?;
        }
        Ok(false)
    }

    /// Gives the locked table `child` the new constraint of its ancestor's column `in_parent`, if
    /// that is inheritable.
    pub(super) async fn inherit_not_null(
        &mut self,
        in_parent: &ColumnDesc,
        child: Oid,
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        if in_parent.inheritable_not_null().is_none() {
            return Ok(());
        }
        let mut child = (*self.locked(child)).clone();
        let position = column_position(&child, &in_parent.name)?;
        if child.columns[position].not_null_constraint.is_some() {
            return check_mergeable(&child, &child.columns[position], false, in_parent.not_null);
        }
        self.push_inherited_not_null(&mut child, position, in_parent).await?;
        if in_parent.not_null {
            queue.add_not_null(child.id);
        }
        self.put(child).await.map(drop)
    }

    /// Executes ALTER CONSTRAINT … INHERIT or NO INHERIT. With the latter, the children keep the
    /// constraint as their own.
    #[boxed]
    pub(super) async fn set_not_null_inheritance(
        &mut self,
        table: &TableDesc,
        name: &str,
        no_inherit: bool,
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        let (catalog, of) = (self.catalog(), &table.name);
        if no_inherit && table.is_partitioned() {
            let message =
                format!("not-null constraint \"{name}\" on partitioned table \"{of}\" cannot be NO INHERIT");
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let Some(column) = table.not_null_column(name) else {
            let message = format!("constraint \"{name}\" of relation \"{of}\" is not a not-null constraint");
            return Err(match table.has_constraint(name) {
                true => SqlError::new(SqlState::WRONG_OBJECT_TYPE, message),
                false => undefined_constraint(name, table),
            });
        };
        if no_inherit && catalog.not_null_status(table, column).is_some_and(|own| own.parents > 0) {
            let message = format!("cannot alter inherited constraint \"{name}\" on relation \"{of}\"");
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
        }
        let (mut changed, position) = (table.clone(), column_position(table, &column.name)?);
        let constraint = changed.columns[position].not_null_constraint.as_mut().expect("the column has it");
        if std::mem::replace(&mut constraint.no_inherit, no_inherit) == no_inherit {
            return Ok(());
        }
        let in_parent = changed.columns[position].clone();
        self.put(changed).await?;
        // Each table's children are listed after it is locked, so that none is added unseen.
        let (mut pending, mut seen) = (vec![table.id], vec![table.id]);
        while let Some(parent) = pending.pop() {
            let children: Vec<Oid> = self.catalog().children(parent).map(|child| child.id).collect();
            for id in children {
                let Some(child) = self.lock_owned(id).await?.filter(|_| !seen.contains(&id)) else {
                    continue;
                };
                seen.push(id);
                if no_inherit {
                    let (mut child, position) = ((*child).clone(), column_position(&child, &column.name)?);
                    child.columns[position]
                        .not_null_constraint
                        .iter_mut()
                        .for_each(|own| own.inherited_only = false);
                    self.put(child).await?;
                } else {
                    self.inherit_not_null(&in_parent, id, queue).await?;
                    pending.push(id);
                }
            }
        }
        Ok(())
    }

    /// Executes VALIDATE CONSTRAINT for the constraint `name` of the table `named`.
    pub(super) async fn validate_not_null(
        &mut self,
        named: &TableDesc,
        name: &str,
        steps: &[Step],
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        let column = &named.not_null_column(name).expect("the constraint exists").name;
        for step in steps {
            let mut table = (*self.locked(step.table)).clone();
            let position = column_position(&table, column)?;
            let own = &mut table.columns[position];
            if own.not_null_constraint.is_some() && !std::mem::replace(&mut own.not_null, true) {
                queue.add_not_null(table.id);
                self.put(table).await?;
            }
        }
        Ok(())
    }

    /// Executes DROP CONSTRAINT for the constraint `name` of the table `named`.
    pub(super) async fn drop_not_null(
        &mut self,
        named: &TableDesc,
        name: &str,
        steps: &[Step],
    ) -> Result<()> {
        let column = &named.not_null_column(name).expect("the constraint exists").name;
        for step in steps {
            let mut table = (*self.locked(step.table)).clone();
            let position = column_position(&table, column)?;
            let Some(mut constraint) = table.columns[position].not_null_constraint.take() else { continue };
            if let Effect::Keep(inherited) = step.effect {
                constraint.inherited_only = inherited.inherited_only;
                table.columns[position].not_null_constraint = Some(constraint);
            } else {
                check_droppable(&table, position)?;
                table.columns[position].not_null = false;
                table.comments.remove(&Part::Constraint(constraint.id));
            }
            self.put(table).await?;
        }
        Ok(())
    }

    /// Adds the constraint that a new column declares or inherits to the descriptor.
    pub(super) async fn push_declared_not_null(
        &mut self,
        table: &mut TableDesc,
        position: usize,
        column: &NewColumn,
    ) -> Result<()> {
        match (&column.not_null, &column.inherited_not_null) {
            (Some(own), Some(_)) if own.no_inherit => {
                let message = format!(
                    "cannot define not-null constraint with NO INHERIT on column \"{}\"",
                    column.name
                );
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message)
                    .detail("The column has an inherited not-null constraint."))
            }
            (Some(own), _) => self.push_not_null(table, position, own, false).await,
            (None, Some(name)) => {
                let inherited = NotNull { name: Some(name.clone()), no_inherit: false };
                self.push_not_null(table, position, &inherited, true).await
            }
            (None, None) => Ok(()),
        }
    }

    /// Adds the constraint of a parent's column to the descriptor, if it is inheritable.
    pub(super) async fn push_inherited_not_null(
        &mut self,
        table: &mut TableDesc,
        position: usize,
        in_parent: &ColumnDesc,
    ) -> Result<()> {
        let Some(constraint) = in_parent.inheritable_not_null() else { return Ok(()) };
        let inherited = NotNull { name: Some(constraint.name.clone()), no_inherit: false };
        self.push_not_null(table, position, &inherited, true).await?;
        table.columns[position].not_null = in_parent.not_null;
        Ok(())
    }

    /// Adds a valid constraint to the descriptor. An inherited one gets a new name if its own is
    /// taken.
    async fn push_not_null(
        &mut self,
        table: &mut TableDesc,
        position: usize,
        new: &NotNull,
        inherited_only: bool,
    ) -> Result<()> {
        if new.no_inherit && table.is_partitioned() {
            let message = "not-null constraints on partitioned tables cannot be NO INHERIT";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let name = match &new.name {
            Some(name) if !(inherited_only && table.has_constraint(name)) => {
                self.check_constraint_name(table, name)?;
                name.clone()
            }
            _ => {
                let column = std::slice::from_ref(&table.columns[position].name);
                self.choose_constraint_name(table, column, "not_null")
            }
        };
        let id = self.node.new_oid().await?;
        let column = &mut table.columns[position];
        column.not_null = true;
        column.not_null_constraint =
            Some(NotNullDesc { id, name, no_inherit: new.no_inherit, inherited_only });
        Ok(())
    }
}

/// Returns the names of the columns of a new key, which USING INDEX takes from the index. Columns
/// that do not exist are left for the key to report.
fn key_columns<'a>(table: &'a TableDesc, key: &'a KeyConstraint) -> Vec<&'a str> {
    let Some(name) = &key.using_index else {
        let names = key.columns.iter().map(|column| column.name.as_str());
        return names.filter(|name| inheritance::column(table, name).is_some()).collect();
    };
    let index = table.indexes.iter().filter(|index| index.name == name.name);
    index.flat_map(|index| index.positions()).map(|position| table.columns[position].name.as_str()).collect()
}

/// Fails with 55000 if a new constraint cannot be merged with the one that `column` has.
fn check_mergeable(table: &TableDesc, column: &ColumnDesc, no_inherit: bool, is_valid: bool) -> Result<()> {
    let Some(existing) = &column.not_null_constraint else { return Ok(()) };
    if existing.no_inherit != no_inherit {
        return Err(no_inherit_differs(SqlState::OBJECT_NOT_IN_STATE, existing, table).hint(INHERIT_HINT));
    }
    if is_valid && !column.not_null {
        let (name, table) = (&existing.name, &table.name);
        let message = format!("incompatible NOT VALID constraint \"{name}\" on relation \"{table}\"");
        return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).hint(VALIDATE_HINT));
    }
    Ok(())
}

fn check_fits_primary_key(table: &TableDesc, column: &ColumnDesc) -> Result<()> {
    let (constraint, mark, hint) = match &column.not_null_constraint {
        Some(own) if own.no_inherit => (&own.name, "NO INHERIT", INHERIT_HINT),
        Some(own) if !column.not_null => (&own.name, "NOT VALID", VALIDATE_HINT),
        _ => return Ok(()),
    };
    let (column, table) = (&column.name, &table.name);
    let message = format!("cannot create primary key on column \"{column}\"");
    let detail = format!(
        "The constraint \"{constraint}\" on column \"{column}\" of table \"{table}\", marked {mark}, is incompatible with a primary key."
    );
    Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).detail(detail).hint(hint))
}

/// Fails if something relies on the constraint of the column at `position`.
fn check_droppable(table: &TableDesc, position: usize) -> Result<()> {
    let column = &table.columns[position];
    let indexes = || table.indexes.iter().filter(|index| index.positions().any(|own| own == position));
    if indexes().any(|index| index.primary_key) {
        return Err(invalid(format!("column \"{}\" is in a primary key", column.name)));
    }
    if indexes().any(|index| table.replica_identity == ReplicaIdentity::Index(index.id)) {
        return Err(invalid(format!("column \"{}\" is in index used as replica identity", column.name)));
    }
    match column.identity {
        Some(_) => Err(identity_column(SqlState::OBJECT_NOT_IN_STATE, column, table)),
        None => Ok(()),
    }
}

fn identity_column(state: SqlState, column: &ColumnDesc, table: &TableDesc) -> SqlError {
    let (column, table) = (&column.name, &table.name);
    SqlError::new(state, format!("column \"{column}\" of relation \"{table}\" is an identity column"))
}

fn no_inherit_differs(state: SqlState, constraint: &NotNullDesc, table: &TableDesc) -> SqlError {
    let (name, table) = (&constraint.name, &table.name);
    let message =
        format!("cannot change NO INHERIT status of NOT NULL constraint \"{name}\" on relation \"{table}\"");
    SqlError::new(state, message)
}
