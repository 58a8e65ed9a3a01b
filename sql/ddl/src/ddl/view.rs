//! Views: making, replacing and changing them.

use std::sync::Arc;

use super::column::{column_position, duplicate_column};
use super::constraint::changed_meanwhile;
use super::table::TYPE_OF_TABLE;
use super::user_type::type_exists;
use super::{Ddl, exists, not_a};
use crate::ast::{AlterAction, AlterTable, RefreshView, RowSecurity};
use crate::bind::with_options;
use crate::catalog::storage_option::{self, Storage};
use crate::catalog::{ColumnDesc, RelationKind, TableDesc};
use crate::plan::NewView;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

impl Ddl<'_> {
    /// CREATE VIEW.
    pub async fn create_view(&mut self, new: &NewView) -> Result<()> {
        let catalog = self.catalog();
        let uses_temporary = |(id, _): &(Oid, u64)| catalog.get(*id).is_some_and(|used| used.is_temporary());
        let is_temporary = new.temporary || new.uses.iter().any(uses_temporary);
        let schema = self.schema_of_new(&new.name, is_temporary)?;
        let name = &new.name.name;
        if is_temporary && !new.temporary {
            self.notice(SqlState::SUCCESS, format!("view \"{name}\" will be a temporary view"));
        }
        let is_free = self.lock_name(schema, name).await?;
        let old = match self.catalog().find(schema, name).map(|found| (found.id, found.is_view())) {
            Some(_) if !new.or_replace => return Err(exists(name)),
            Some((_, false)) => return Err(not_a("view", name)),
            Some((id, true)) => self.lock_own(id).await?,
            None if !is_free => return Err(exists(name)),
            None => None,
        };
        if self.catalog().find_type(schema, name).is_some() {
            return Err(type_exists(name).hint(TYPE_OF_TABLE));
        }
        self.hold_as_bound(&new.uses).await?;
        let mut columns = new.columns.clone();
        let view = match &old {
            Some(old) => {
                check_columns(&old.columns, &columns, self)?;
                if columns.len() > old.columns.len() {
                    self.check_copies(old)?;
                }
                for (column, old) in columns.iter_mut().zip(&old.columns) {
                    column.default.clone_from(&old.default);
                }
                (**old).clone()
            }
            None => TableDesc {
                id: self.node.new_oid().await?,
                schema,
                name: name.clone(),
                kind: RelationKind::View,
                ..TableDesc::default()
            },
        };
        let next_attnum = columns.len() as i16 + 1;
        self.put(TableDesc { columns, next_attnum, view: Some(new.view.clone()), ..view }).await?;
        Ok(())
    }

    /// Holds relations that are to be referred to; they must be as they were when that was bound.
    pub(super) async fn hold_as_bound(&mut self, uses: &[(Oid, u64)]) -> Result<()> {
        for (id, version) in uses {
            self.hold(*id).await?;
            let catalog = self.catalog();
            let now = catalog.get(*id).expect("it is held");
            if now.version != *version {
                return Err(changed_meanwhile(now));
            }
        }
        Ok(())
    }

    /// REFRESH MATERIALIZED VIEW, as far as the rows go that were there. `None`: none are wanted.
    ///
    /// Readers see the old ones until it commits, with CONCURRENTLY or without, unless they are in a transaction that began before.
    pub async fn refresh_view(&mut self, refresh: &RefreshView) -> Result<Option<Arc<TableDesc>>> {
        self.may_look_in(refresh.name.schema.as_deref())?;
        let Some(found) = self.find(&refresh.name) else {
            return Err(self.undefined(&refresh.name));
        };
        let name = &found.name;
        match found.kind {
            RelationKind::MaterializedView => {}
            RelationKind::Table => {
                let message = format!("\"{name}\" is not a materialized view");
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            _ => return Err(not_a("table or materialized view", name)),
        }
        let view = self.lock_own(found.id).await?;
        let view = view.ok_or_else(|| self.undefined(&refresh.name))?;
        let was_empty = view.view.as_ref().is_some_and(|view| view.is_empty);
        if refresh.concurrently && (was_empty || refresh.no_data) {
            let message = "CONCURRENTLY cannot be used when the materialized view is not populated";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        if refresh.concurrently && !view.indexes[1..].iter().any(|index| index.unique && index.is_plain()) {
            let shown = format!("{}.{name}", self.catalog().schema_name(view.schema));
            let message = format!("cannot refresh materialized view \"{shown}\" concurrently");
            let hint =
                "Create a unique index with no WHERE clause on one or more columns of the materialized view.";
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).hint(hint));
        }
        self.empty(vec![view.id], false).await?;
        let mut view = (**self.catalog().get(view.id).expect("it is locked")).clone();
        view.view.as_mut().expect("it has a query").is_empty = refresh.no_data;
        let view = self.put(view).await?;
        // For the entries of the rows to come.
        self.bind(|binder| binder.bind_expressions(&view))?;
        Ok((!refresh.no_data).then_some(view))
    }

    /// ALTER VIEW, or ALTER TABLE of a view.
    pub(super) async fn alter_view(&mut self, alter: &AlterTable, view: Oid) -> Result<()> {
        for action in &alter.actions {
            let Some(view) = self.lock_own(view).await? else {
                return Err(self.undefined(&alter.name));
            };
            let mut changed = (*view).clone();
            match action {
                AlterAction::RenameTable(to) => {
                    self.claim_new_name(&view, &to.name).await?;
                    changed.name.clone_from(&to.name);
                }
                AlterAction::RenameColumn { from, to } => {
                    let position = column_position(&view, &from.name)?;
                    if view.columns.iter().any(|column| column.name == to.name) {
                        return Err(duplicate_column(&to.name, &view.name));
                    }
                    changed.columns[position].name.clone_from(&to.name);
                }
                AlterAction::SetDefault { column, default } if view.is_view() => {
                    self.set_default(&view, column, default.as_ref()).await?;
                    continue;
                }
                AlterAction::SetOptions(said) if view.is_view() => {
                    let described = changed.view.as_mut().expect("it is a view");
                    described.options = with_options(std::mem::take(&mut described.options), said)?;
                }
                AlterAction::ResetOptions(names) if view.is_view() => {
                    let described = changed.view.as_mut().expect("it is a view");
                    described.options.retain(|(option, _)| !names.contains(option));
                }
                AlterAction::SetOptions(said) => {
                    changed.options = storage_option::changed(Storage::Table, &view.options, said)?;
                }
                AlterAction::ResetOptions(names) => {
                    changed.options = storage_option::without(&view.options, names);
                }
                AlterAction::OwnerTo(role) => {
                    self.set_owner(&view, role).await?;
                    continue;
                }
                AlterAction::SetSchema(schema) => {
                    self.set_schema(&view, schema).await?;
                    continue;
                }
                action => return Err(not_for_views(action, &view)),
            }
            self.put(changed).await?;
        }
        Ok(())
    }
}

fn not_for_views(action: &AlterAction, view: &TableDesc) -> SqlError {
    let action = match action {
        AlterAction::AddColumn { .. } => "ADD COLUMN",
        AlterAction::DropColumn { .. } => "DROP COLUMN",
        AlterAction::AddConstraint(_) => "ADD CONSTRAINT",
        AlterAction::DropConstraint { .. } => "DROP CONSTRAINT",
        AlterAction::ValidateConstraint(_) => "VALIDATE CONSTRAINT",
        AlterAction::AlterConstraint { .. } => "ALTER CONSTRAINT",
        AlterAction::SetDefault { .. } => "ALTER COLUMN ... SET DEFAULT",
        AlterAction::SetType { .. } => "ALTER COLUMN ... SET DATA TYPE",
        AlterAction::ReplicaIdentity(_) => "REPLICA IDENTITY",
        AlterAction::SetNotNull { not_null: true, .. } => "ALTER COLUMN ... SET NOT NULL",
        AlterAction::SetNotNull { .. } => "ALTER COLUMN ... DROP NOT NULL",
        AlterAction::RowSecurity(RowSecurity::Enabled(true)) => "ENABLE ROW SECURITY",
        AlterAction::RowSecurity(RowSecurity::Enabled(false)) => "DISABLE ROW SECURITY",
        AlterAction::RowSecurity(RowSecurity::Forced(true)) => "FORCE ROW SECURITY",
        AlterAction::RowSecurity(RowSecurity::Forced(false)) => "NO FORCE ROW SECURITY",
        _ => return SqlError::unsupported("this action on a view"),
    };
    let message = format!("ALTER action {action} cannot be performed on relation \"{}\"", view.name);
    SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
        .detail(format!("This operation is not supported for {}s.", view.kind.word()))
}

/// A view's new query may only add columns.
fn check_columns(old: &[ColumnDesc], new: &[ColumnDesc], ddl: &Ddl<'_>) -> Result<()> {
    let refused = |message: String| SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message);
    if new.len() < old.len() {
        return Err(refused("cannot drop columns from view".into()));
    }
    for (old, new) in old.iter().zip(new) {
        if old.name != new.name {
            let message = format!("cannot change name of view column \"{}\" to \"{}\"", old.name, new.name);
            let hint = "Use ALTER VIEW ... RENAME COLUMN ... to change name of view column instead.";
            return Err(refused(message).hint(hint));
        }
        if old.ty != new.ty {
            let text = &ddl.eval.text;
            return Err(refused(format!(
                "cannot change data type of view column \"{}\" from {} to {}",
                old.name,
                text.type_name(old.ty),
                text.type_name(new.ty)
            )));
        }
    }
    Ok(())
}
