//! CREATE [OR REPLACE] VIEW, ALTER VIEW and REFRESH MATERIALIZED VIEW.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::descriptor::collation::collation_name;
use cairn_sql_catalog::descriptor::storage_option::{self, OptionTarget};
use cairn_sql_catalog::{ColumnDesc, DescriptorKind, ObjectHeader, TableDesc};
use cairn_sql_parser::ast::{AlterAction, AlterTable, RefreshView, RowSecurity};
use cairn_sql_planner::bind::merge_view_options;
use cairn_sql_planner::plan::NewView;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::table::ROW_TYPE_NAME_HINT;
use crate::table::column::{column_position, duplicate_column};
use crate::table::constraint::concurrently_altered;
use crate::user_type::type_exists;
use crate::{Ddl, duplicate_relation, wrong_object_type};

impl Ddl<'_> {
    /// Executes CREATE VIEW.
    #[boxed]
    pub async fn create_view(&mut self, new: &NewView) -> Result<()> {
        let catalog = self.catalog();
        let uses_temporary = |(id, _): &(Oid, u64)| catalog.get(*id).is_some_and(|used| used.is_temporary());
        let is_temporary = new.temporary || new.uses.iter().any(uses_temporary);
        let schema = self.schema_for_new_object(&new.name, is_temporary)?;
        let name = &new.name.name;
        if is_temporary && !new.temporary {
            self.notice(SqlState::SUCCESS, format!("view \"{name}\" will be a temporary view"));
        }
        let is_free = self.lock_name(schema, name).await?;
        let old = match self.catalog().find(schema, name).map(|found| (found.id, found.is_view())) {
            Some(_) if !new.or_replace => return Err(duplicate_relation(name)),
            Some((_, false)) => return Err(wrong_object_type("view", name)),
            Some((id, true)) => self.lock_owned(id).await?,
            None if !is_free => return Err(duplicate_relation(name)),
            None => None,
        };
        if self.catalog().find_type(schema, name).is_some() {
            return Err(type_exists(name).hint(ROW_TYPE_NAME_HINT));
        }
        self.lock_bound_objects(&new.uses).await?;
        let mut columns = new.columns.clone();
        let view = match &old {
            Some(old) => {
                self.check_may_replace(old)?;
                check_columns(&old.columns, &columns, self)?;
                if columns.len() > old.columns.len() {
                    self.check_row_type_unused(old)?;
                }
                for (column, old) in columns.iter_mut().zip(&old.columns) {
                    column.default.clone_from(&old.default);
                }
                (**old).clone()
            }
            None => TableDesc {
                header: ObjectHeader::new(DescriptorKind::View, self.node.new_oid().await?, schema, name),
                ..TableDesc::default()
            },
        };
        let next_attnum = columns.len() as i16 + 1;
        self.put(TableDesc { columns, next_attnum, view: Some(new.view.clone()), ..view }).await?;
        Ok(())
    }

    /// Locks the objects that a new definition uses. `uses` holds their versions at bind time.
    /// Fails if any has changed since.
    pub(crate) async fn lock_bound_objects(&mut self, uses: &[(Oid, u64)]) -> Result<()> {
        for (id, version) in uses {
            self.lock_referenced(*id).await?;
            let catalog = self.catalog();
            let current = catalog.get(*id).expect("a locked object exists");
            if current.version != *version {
                return Err(concurrently_altered(current));
            }
        }
        Ok(())
    }

    /// Executes the first part of REFRESH MATERIALIZED VIEW, which locks the view and, without
    /// CONCURRENTLY, discards its rows. Returns the view to populate, or `None` for WITH NO DATA.
    #[boxed]
    pub async fn refresh_view(&mut self, refresh: &RefreshView) -> Result<Option<Arc<TableDesc>>> {
        self.check_schema_usage(refresh.name.schema.as_deref())?;
        let Some(found) = self.find(&refresh.name) else {
            return Err(self.undefined_relation(&refresh.name));
        };
        let name = &found.name;
        match found.kind {
            DescriptorKind::MaterializedView => {}
            DescriptorKind::Table => {
                let message = format!("\"{name}\" is not a materialized view");
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            _ => return Err(wrong_object_type("table or materialized view", name)),
        }
        let view = self.lock_owned(found.id).await?;
        let view = view.ok_or_else(|| self.undefined_relation(&refresh.name))?;
        let was_unpopulated = view.view.as_ref().is_some_and(|view| view.is_unpopulated);
        if refresh.concurrently && (was_unpopulated || refresh.no_data) {
            let message = "CONCURRENTLY cannot be used when the materialized view is not populated";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        if refresh.concurrently && view.refresh_key().is_none() {
            let qualified = format!("{}.{name}", self.catalog().schema_name(view.schema));
            let message = format!("cannot refresh materialized view \"{qualified}\" concurrently");
            let hint =
                "Create a unique index with no WHERE clause on one or more columns of the materialized view.";
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).hint(hint));
        }
        self.check_not_in_use(&view)?;
        if refresh.concurrently {
            return Ok(Some(view));
        }
        self.empty_tables(vec![view.id], false).await?;
        let mut view = (**self.catalog().table(view.id).expect("a locked object exists")).clone();
        view.view.as_mut().expect("the descriptor is a materialized view").is_unpopulated = refresh.no_data;
        let view = self.put(view).await?;
        // The index expressions are needed to write the new rows.
        self.bind(|binder| binder.bind_table_expressions(&view))?;
        Ok((!refresh.no_data).then_some(view))
    }

    /// Executes ALTER VIEW, or ALTER TABLE on a view.
    pub(crate) async fn alter_view(&mut self, alter: &AlterTable, view: Oid) -> Result<()> {
        for action in &alter.actions {
            let Some(view) = self.lock_owned(view).await? else {
                return Err(self.undefined_relation(&alter.name));
            };
            let mut changed = (*view).clone();
            match action {
                AlterAction::RenameTable(to) => {
                    self.claim_new_name(&view, &to.name).await?;
                    changed.name.clone_from(&to.name);
                }
                AlterAction::RenameColumn { from, to } => {
                    let position = column_position(&view, &from.name)?;
                    if view.columns.iter().any(|column| column.name == to.name && !column.hidden) {
                        return Err(duplicate_column(&to.name, &view.name));
                    }
                    changed.columns[position].name.clone_from(&to.name);
                    changed.rename_hidden_column();
                }
                AlterAction::SetDefault { column, default } if view.is_view() => {
                    self.set_default(&view, column, default.as_ref()).await?;
                    continue;
                }
                AlterAction::SetOptions(options) if view.is_view() => {
                    let desc = changed.view.as_mut().expect("the descriptor is a view");
                    desc.options = merge_view_options(std::mem::take(&mut desc.options), options)?;
                }
                AlterAction::ResetOptions(names) if view.is_view() => {
                    let desc = changed.view.as_mut().expect("the descriptor is a view");
                    desc.options.retain(|(option, _)| !names.contains(option));
                }
                AlterAction::SetOptions(options) => {
                    changed.options = storage_option::apply_set(OptionTarget::Table, &view.options, options)?;
                }
                AlterAction::ResetOptions(names) => {
                    changed.options = storage_option::apply_reset(&view.options, names);
                }
                AlterAction::OwnerTo(role) => {
                    self.set_owner(&view, role).await?;
                    continue;
                }
                AlterAction::SetTablespace(name) if !view.is_view() => {
                    self.set_tablespace(&view, name).await?;
                    continue;
                }
                AlterAction::SetSchema(schema) => {
                    self.set_schema(&view, schema).await?;
                    continue;
                }
                action => return Err(invalid_view_action(action, &view)),
            }
            self.put(changed).await?;
        }
        Ok(())
    }
}

fn invalid_view_action(action: &AlterAction, view: &TableDesc) -> SqlError {
    let action = match action {
        AlterAction::AddColumn { .. } => "ADD COLUMN",
        AlterAction::DropColumn { .. } => "DROP COLUMN",
        AlterAction::AddConstraint(_) => "ADD CONSTRAINT",
        AlterAction::DropConstraint { .. } => "DROP CONSTRAINT",
        AlterAction::ValidateConstraint(_) => "VALIDATE CONSTRAINT",
        AlterAction::AlterConstraint { .. } | AlterAction::SetConstraintInheritance { .. } => {
            "ALTER CONSTRAINT"
        }
        AlterAction::OfType(Some(_)) => "OF",
        AlterAction::OfType(None) => "NOT OF",
        AlterAction::SetDefault { .. } => "ALTER COLUMN ... SET DEFAULT",
        AlterAction::SetExpression { .. } => "ALTER COLUMN ... SET EXPRESSION",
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
        .detail(format!("This operation is not supported for {}s.", view.kind.noun()))
}

/// Checks that CREATE OR REPLACE VIEW keeps the existing columns. It may only append new ones.
fn check_columns(old: &[ColumnDesc], new: &[ColumnDesc], ddl: &Ddl<'_>) -> Result<()> {
    let invalid_definition = |message: String| SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message);
    if new.len() < old.len() {
        return Err(invalid_definition("cannot drop columns from view".into()));
    }
    for (old, new) in old.iter().zip(new) {
        if old.name != new.name {
            let message = format!("cannot change name of view column \"{}\" to \"{}\"", old.name, new.name);
            let hint = "Use ALTER VIEW ... RENAME COLUMN ... to change name of view column instead.";
            return Err(invalid_definition(message).hint(hint));
        }
        if old.ty == new.ty && old.ty.collation_oid() != new.ty.collation_oid() {
            let catalog = ddl.catalog();
            let [from, to] =
                [old, new].map(|column| collation_name(Some(&catalog), column.ty.collation_oid()).1);
            let name = &old.name;
            let message =
                format!("cannot change collation of view column \"{name}\" from \"{from}\" to \"{to}\"");
            return Err(invalid_definition(message));
        }
        if old.ty != new.ty {
            let text = &ddl.eval.text;
            return Err(invalid_definition(format!(
                "cannot change data type of view column \"{}\" from {} to {}",
                old.name,
                text.type_name(old.ty),
                text.type_name(new.ty)
            )));
        }
    }
    Ok(())
}
