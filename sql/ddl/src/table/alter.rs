//! ALTER TABLE and ALTER INDEX.
//!
//! As in PostgreSQL's `tablecmds.c`, a statement's actions run in passes instead of in the order
//! written: drops, type changes, new columns, NOT NULL, constraints, defaults, and then the rest.
//! Each action sees the effects of the earlier ones.
//!
//! An action is expanded into checked steps, one per table that it reaches ([`super::recursion`]).
//! The steps change the descriptors, and rewrite rows or build indexes if the new descriptor needs
//! it. Existing rows are validated against new constraints last ([`super::validation`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::descriptor::storage_option::{OptionTarget, apply_reset, apply_set};
use cairn_sql_catalog::tree::Definition;
use cairn_sql_catalog::{Descriptor, DescriptorKind, IndexDesc, IndexMethod, ReplicaIdentity, TableDesc};
use cairn_sql_parser::ast::{
    self, AlterAction, AlterObjectKind, AlterSequence, AlterTable, Constraint, Ident, KeyConstraint,
    ObjectName, SequenceChange,
};
use cairn_sql_planner::bind::check_column_name;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use super::column::{column_position, duplicate_column, remove_column};
use super::inheritance::{self, invalid};
use super::partition::FINALIZE_HINT;
use super::recursion::{Effect, Step};
use super::rewrite::RewriteValues;
use super::validation::ValidationQueue;
use super::{deferred_key, multiple_primary_keys};
use crate::{Ddl, wrong_object_type};

/// The pass in which an action runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AlterPass {
    Drops,
    Types,
    Columns,
    NotNull,
    Constraints,
    Defaults,
    Misc,
}

fn pass(action: &AlterAction) -> AlterPass {
    use AlterAction as A;
    match action {
        A::DropColumn { .. }
        | A::DropConstraint { .. }
        | A::DropIdentity { .. }
        | A::DropExpression { .. }
        | A::SetDefault { default: None, .. }
        | A::SetNotNull { not_null: false, .. } => AlterPass::Drops,
        A::SetType { .. } => AlterPass::Types,
        A::AddColumn { .. } => AlterPass::Columns,
        A::SetNotNull { .. } | A::AddConstraint(Constraint::NotNull { .. }) | A::SetExpression { .. } => {
            AlterPass::NotNull
        }
        A::AddConstraint(_) => AlterPass::Constraints,
        A::SetDefault { .. } | A::AddIdentity { .. } => AlterPass::Defaults,
        A::ValidateConstraint(_)
        | A::AlterConstraint { .. }
        | A::RenameTable(_)
        | A::RenameColumn { .. }
        | A::RenameConstraint { .. }
        | A::SetIdentity { .. }
        | A::SetColumnStorage { .. }
        | A::SetOptions(_)
        | A::ResetOptions(_)
        | A::ClusterOn(_)
        | A::Cluster(_)
        | A::SetUnlogged(_)
        | A::SetTablespace(_)
        | A::SetTriggerState(_)
        | A::RowSecurity(_)
        | A::ReplicaIdentity(_)
        | A::OwnerTo(_)
        | A::SetSchema(_)
        | A::Inherit(_)
        | A::NoInherit(_)
        | A::OfType(_)
        | A::SetConstraintInheritance { .. }
        | A::AttachPartition { .. }
        | A::DetachPartition { .. }
        | A::AttachIndex(_) => AlterPass::Misc,
    }
}

impl Ddl<'_> {
    /// Executes ALTER TABLE or ALTER INDEX.
    #[boxed]
    pub async fn alter_table(&mut self, alter: &AlterTable) -> Result<()> {
        self.check_schema_usage(alter.name.schema.as_deref())?;
        let found = self.find(&alter.name);
        let is_index = alter.object_kind == AlterObjectKind::Index;
        if found.is_none() && (is_index || self.find_index(&alter.name).is_some()) {
            return self.alter_index(alter).await;
        }
        if found.is_none() && alter.if_exists {
            self.skip_relation(&alter.name);
            return Ok(());
        }
        if is_index && !matches!(alter.actions.as_slice(), [AlterAction::RenameTable(_)]) {
            return Err(wrong_object_type("index", &alter.name.name));
        }
        if let Some(found) = found {
            let (noun, kind) = match alter.object_kind {
                AlterObjectKind::View => ("view", Some(DescriptorKind::View)),
                AlterObjectKind::MaterializedView => {
                    ("materialized view", Some(DescriptorKind::MaterializedView))
                }
                AlterObjectKind::Table | AlterObjectKind::Index | AlterObjectKind::Cluster => ("table", None),
            };
            // RENAME COLUMN is accepted regardless of the relation kind that the statement names.
            let renames_column = matches!(alter.actions.as_slice(), [AlterAction::RenameColumn { .. }]);
            if !renames_column && kind.is_some_and(|kind| kind != found.kind) {
                return Err(wrong_object_type(noun, &found.name));
            }
            if matches!(found.kind, DescriptorKind::View | DescriptorKind::MaterializedView) {
                self.check_owner(&found)?;
                return self.alter_view(alter, found.id).await;
            }
        }
        if let Some(change) = self.as_sequence_change(alter) {
            let (name, if_exists) = (alter.name.clone(), alter.if_exists);
            return self.alter_sequence(&AlterSequence { name, if_exists, change }).await;
        }
        let table = self.lock_table(&alter.name).await?;
        self.check_owner(&table)?;
        if table.detach_pending {
            let message = format!("cannot alter partition \"{}\" with an incomplete detach", table.name);
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).hint(FINALIZE_HINT));
        }
        // CLUSTER itself locks the partitions that it rewrites.
        let only = alter.name.only || alter.object_kind == AlterObjectKind::Cluster;
        if !only {
            // An open query prevents only the actions that reach its table, which `plan_steps` checks.
            let in_use = std::mem::take(&mut self.tables_in_use);
            self.lock_descendants(table.id).await?;
            self.tables_in_use = in_use;
        }
        self.run_passes(table.id, &alter.actions, only).await
    }

    /// Executes the actions of a statement on a locked table.
    #[boxed]
    async fn run_passes(&mut self, table: Oid, actions: &[AlterAction], only: bool) -> Result<()> {
        let actions_in = |current: AlterPass| actions.iter().filter(move |action| pass(action) == current);
        super::typed::check_actions(&self.locked(table), actions)?;
        let mut queue = ValidationQueue::default();
        for action in actions_in(AlterPass::Drops) {
            self.run_action(table, action, only, &mut queue).await?;
        }
        // All type changes share one rewrite of each table, and so do all new columns.
        let (mut retyped, mut positions) = (Vec::new(), BTreeMap::new());
        for action in actions_in(AlterPass::Types) {
            let AlterAction::SetType { column, ty, collation, using } = action else { continue };
            for step in self.plan_steps(table, action, only).await? {
                let position = *positions.entry(step.table).or_insert_with(|| {
                    retyped.push((step.table, Vec::new()));
                    retyped.len() - 1
                });
                retyped[position].1.push((column, ty, collation.as_ref(), using.as_ref()));
            }
        }
        for (table, changes) in retyped {
            self.change_types(table, &changes, &mut queue).await?;
        }
        let mut columns = Vec::new();
        for action in actions_in(AlterPass::Columns) {
            let AlterAction::AddColumn { column, if_not_exists } = action else { continue };
            columns.push((&**column, *if_not_exists, self.plan_steps(table, action, only).await?));
        }
        let of_columns = if columns.is_empty() {
            Vec::new()
        } else {
            self.add_columns(table, &columns, &mut queue).await?
        };
        for action in actions_in(AlterPass::NotNull) {
            self.run_action(table, action, only, &mut queue).await?;
        }
        let mut constraints: Vec<_> =
            of_columns.into_iter().cloned().map(AlterAction::AddConstraint).collect();
        constraints.extend(actions_in(AlterPass::Constraints).cloned());
        // Add keys first, because foreign keys in the same statement may reference them.
        constraints.sort_by_key(|action| !matches!(action, AlterAction::AddConstraint(Constraint::Key(_))));
        for mut action in constraints {
            if let AlterAction::AddConstraint(Constraint::Check(check)) = &mut action {
                self.name_check(&self.locked(table), check)?;
            }
            self.run_action(table, &action, only, &mut queue).await?;
        }
        for action in actions_in(AlterPass::Defaults).chain(actions_in(AlterPass::Misc)) {
            self.run_action(table, action, only, &mut queue).await?;
        }
        self.validate_rows(queue).await
    }

    /// Executes an action on all tables that it reaches.
    #[boxed]
    async fn run_action(
        &mut self,
        table: Oid,
        action: &AlterAction,
        only: bool,
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        if let AlterAction::SetNotNull { column, not_null } = action {
            let Some(action) = self.not_null_action(table, column, *not_null, only)? else { return Ok(()) };
            return self.run_action(table, &action, only, queue).await;
        }
        if let AlterAction::AddConstraint(Constraint::Key(key)) = action {
            self.require_not_null_for_key(table, key, only, queue).await?;
        }
        let steps = self.plan_steps(table, action, only).await?;
        let (named, children) = (self.locked(table), &steps[1..]);
        match action {
            AlterAction::DropConstraint { name, .. } if named.not_null_column(&name.name).is_some() => {
                self.drop_not_null(&named, &name.name, &steps).await
            }
            AlterAction::ValidateConstraint(name) if named.not_null_column(&name.name).is_some() => {
                self.validate_not_null(&named, &name.name, &steps, queue).await
            }
            // The steps of a drop run together, so that dependent objects are reported once.
            AlterAction::DropColumn { name, if_exists, cascade } => {
                self.drop_column(&named, &name.name, *if_exists, *cascade, children).await
            }
            AlterAction::DropConstraint { name, if_exists, cascade } => {
                self.drop_constraint(&named, &name.name, *if_exists, *cascade, children).await
            }
            AlterAction::SetTriggerState(switch) => {
                let tables: Vec<Oid> = steps.iter().map(|step| step.table).collect();
                self.set_trigger_states(&named, switch, &tables).await
            }
            AlterAction::AddConstraint(constraint) => {
                self.add_constraint(&named, constraint, only, queue).await?;
                for step in children {
                    self.inherit_constraint(&self.locked(table), constraint, *step, queue).await?;
                }
                Ok(())
            }
            _ => {
                for step in steps {
                    self.run_step(step, action, queue).await?;
                }
                Ok(())
            }
        }
    }

    /// Returns the newest descriptor of an object that this transaction has locked.
    pub(crate) fn locked(&self, id: Oid) -> Arc<TableDesc> {
        self.catalog().table(id).expect("a locked object exists").clone()
    }

    /// Executes an action on one table. Actions whose steps run together must not be passed.
    #[boxed]
    async fn run_step(
        &mut self,
        step: Step,
        action: &AlterAction,
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        let table = self.locked(step.table);
        match action {
            AlterAction::DropIdentity { column, if_exists } => {
                self.drop_identity(&table, column, *if_exists).await
            }
            AlterAction::DropExpression { column, if_exists } => {
                let found = inheritance::column(&table, &column.name);
                if step.effect == Effect::Named && found.is_some_and(|found| found.inherited.is_inherited()) {
                    return Err(invalid("cannot drop generation expression from inherited column"));
                }
                self.drop_expression(&table, column, *if_exists).await
            }
            AlterAction::SetExpression { column, expr } => {
                self.set_expression(&table, column, expr, queue).await
            }
            AlterAction::SetDefault { column, default } => {
                self.set_default(&table, column, default.as_ref()).await
            }
            AlterAction::AddIdentity { column, identity } => {
                self.add_identity(&table, column, identity).await
            }
            AlterAction::SetIdentity { column, always, options } => {
                self.set_identity(&table, column, *always, options).await
            }
            AlterAction::SetColumnStorage { column, storage } => {
                self.set_column_storage(&table, column, storage).await
            }
            AlterAction::ValidateConstraint(name) => match step.effect {
                Effect::RepeatOnClone(key) => self.validate_foreign_key(&table, key, queue).await,
                _ => self.validate_constraint(&table, &name.name, queue).await,
            },
            AlterAction::AlterConstraint { name, change } => match step.effect {
                Effect::RepeatOnClone(key) => self.change_foreign_key(&table, key, *change, queue).await,
                _ => self.alter_constraint(&table, &name.name, *change, queue).await,
            },
            AlterAction::RenameTable(to) => {
                self.claim_new_name(&table, &to.name).await?;
                self.put(table.renamed(&to.name)).await.map(|_| ())
            }
            AlterAction::RenameColumn { from, to } => {
                let position = column_position(&table, &from.name)?;
                if table.columns.iter().any(|c| c.name == to.name && !c.hidden) {
                    return Err(duplicate_column(&to.name, &table.name));
                }
                check_column_name(&to.name)?;
                let mut changed = (*table).clone();
                changed.columns[position].name = to.name.clone();
                changed.rename_hidden_column();
                self.put(changed).await.map(|_| ())
            }
            AlterAction::RenameConstraint { from, to } => {
                self.rename_constraint(&table, &from.name, &to.name).await
            }
            AlterAction::SetOptions(options) => {
                let options = apply_set(OptionTarget::Table, &table.options, options)?;
                self.set_table_options(&table, options).await
            }
            AlterAction::ResetOptions(names) => {
                let options = apply_reset(&table.options, names);
                self.set_table_options(&table, options).await
            }
            AlterAction::ClusterOn(index) => self.cluster_on(&table, index.as_ref()).await,
            AlterAction::Cluster(index) => self.cluster(&table, index.as_ref()).await,
            AlterAction::SetUnlogged(unlogged) => self.set_unlogged(&table, *unlogged).await,
            AlterAction::SetTablespace(name) => self.set_tablespace(&table, name).await,
            AlterAction::RowSecurity(change) => self.set_row_security(&table, *change).await,
            AlterAction::ReplicaIdentity(identity) => self.set_replica_identity(&table, identity).await,
            AlterAction::OwnerTo(role) => self.set_owner(&table, role).await,
            AlterAction::SetSchema(schema) => self.set_schema(&table, schema).await,
            AlterAction::Inherit(parent) => self.inherit(&table, parent).await,
            AlterAction::NoInherit(parent) => self.no_inherit(&table, parent).await,
            AlterAction::OfType(name) => self.set_of_type(&table, name.as_ref()).await,
            AlterAction::SetConstraintInheritance { name, no_inherit } => {
                self.set_not_null_inheritance(&table, &name.name, *no_inherit, queue).await
            }
            AlterAction::AttachPartition { name, values } => {
                self.attach_partition(&table, name, values).await
            }
            AlterAction::DetachPartition { name, concurrently, finalize } => {
                self.detach_partition(&table, name, *concurrently, *finalize).await
            }
            AlterAction::SetType { .. }
            | AlterAction::AddColumn { .. }
            | AlterAction::AddConstraint(_)
            | AlterAction::SetNotNull { .. }
            | AlterAction::DropColumn { .. }
            | AlterAction::DropConstraint { .. }
            | AlterAction::SetTriggerState(_) => unreachable!("the steps of these actions run together"),
            AlterAction::AttachIndex(_) => unreachable!("only ALTER INDEX has this action"),
        }
    }

    fn skip_relation(&mut self, name: &ObjectName) {
        self.notice(SqlState::SUCCESS, format!("relation \"{}\" does not exist, skipping", name.name));
    }

    /// If ALTER TABLE names a sequence, returns the equivalent ALTER SEQUENCE action, if there is
    /// one.
    fn as_sequence_change(&self, alter: &AlterTable) -> Option<SequenceChange> {
        self.find(&alter.name).filter(|found| found.kind == DescriptorKind::Sequence)?;
        match alter.actions.as_slice() {
            [AlterAction::RenameTable(to)] => Some(SequenceChange::RenameTo(to.clone())),
            [AlterAction::SetUnlogged(unlogged)] => Some(SequenceChange::SetUnlogged(*unlogged)),
            [AlterAction::OwnerTo(role)] => Some(SequenceChange::OwnerTo(role.clone())),
            [AlterAction::SetSchema(schema)] => Some(SequenceChange::SetSchema(schema.clone())),
            _ => None,
        }
    }

    async fn alter_index(&mut self, alter: &AlterTable) -> Result<()> {
        let Some((table, id)) = self.lock_index(&alter.name).await? else {
            if alter.if_exists {
                self.skip_relation(&alter.name);
                return Ok(());
            }
            return Err(self.undefined_relation(&alter.name));
        };
        self.check_index_owner(&self.locked(table), &alter.name.name)?;
        for action in &alter.actions {
            let mut new = (*self.locked(table)).clone();
            let position = new
                .indexes
                .iter()
                .position(|index| index.id == id)
                .expect("the index of a locked table exists");
            let index = &mut new.indexes[position];
            let storage = OptionTarget::Index(index.method.name());
            match action {
                AlterAction::RenameTable(to) => {
                    let from = index.name.clone();
                    self.rename_index(&new, &from, &to.name).await?;
                    continue;
                }
                AlterAction::SetOptions(options) => {
                    index.options = apply_set(storage, &index.options, options)?
                }
                AlterAction::ResetOptions(names) => index.options = apply_reset(&index.options, names),
                AlterAction::AttachIndex(part) => {
                    self.attach_index(table, id, part).await?;
                    continue;
                }
                AlterAction::SetTablespace(name) => self.check_index_tablespace(&new, Some(name))?,
                _ => return Err(SqlError::unsupported("this action of ALTER INDEX")),
            }
            self.put(new).await?;
        }
        Ok(())
    }

    /// Finds an index and locks its table. Returns the OIDs of the table and the index.
    pub(crate) async fn lock_index(&mut self, name: &ObjectName) -> Result<Option<(Oid, Oid)>> {
        self.check_schema_usage(name.schema.as_deref())?;
        while let Some((found, position)) = self.find_index(name) {
            let id = found.indexes[position].id;
            self.check_index_owner(&found, &name.name)?;
            if let Some(table) = self.lock(found.id).await?
                && table.indexes.get(position).is_some_and(|index| index.id == id && index.name == name.name)
            {
                self.check_not_in_use(&table)?;
                return Ok(Some((table.id, id)));
            }
        }
        Ok(None)
    }

    pub(crate) async fn rename_index(&mut self, table: &TableDesc, from: &str, to: &str) -> Result<()> {
        let position = table.indexes.iter().position(|i| i.name == from).ok_or_else(|| {
            SqlError::new(
                SqlState::UNDEFINED_OBJECT,
                format!("constraint \"{from}\" for table \"{}\" does not exist", table.name),
            )
        })?;
        self.claim_index_name(table, to).await?;
        let mut changed = table.clone();
        changed.indexes[position].name = to.to_owned();
        // ON CONFLICT ON CONSTRAINT is stored by name.
        let rename = |definition: &mut Definition| {
            definition.for_each_constraint(&mut |id, name| {
                if id == table.id && name == from {
                    to.clone_into(name);
                }
            });
        };
        self.edit_dependents(table.id, &rename).await?;
        let changed = Descriptor::from(changed);
        self.put_object(changed.edit_definitions(&rename).unwrap_or(changed)).await
    }

    /// Executes ADD CONSTRAINT on the named table. With `only`, no indexes are created on the
    /// partitions.
    #[boxed]
    async fn add_constraint(
        &mut self,
        table: &Arc<TableDesc>,
        constraint: &Constraint,
        only: bool,
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        match constraint {
            Constraint::Key(key) => self.add_key_constraint(table, key, only).await,
            Constraint::NotNull { column, definition, not_valid } => {
                if self.add_not_null(table, &column.name, definition, !not_valid).await? {
                    queue.add_not_null(table.id);
                }
                Ok(())
            }
            Constraint::Check(check) => {
                let check = self.bind(|binder| binder.bind_new_check(check, &table.name, &table.columns))?;
                self.add_check(table, &check, queue).await
            }
            Constraint::ForeignKey(key) => {
                let key = self.add_foreign_key(table, key).await?;
                if key.validated {
                    queue.add_foreign_key(table.id, key.id);
                }
                Ok(())
            }
            Constraint::Exclusion(exclusion) => {
                if let Some(name) = &exclusion.index.name {
                    self.check_constraint_name(table, &name.name)?;
                }
                let index = self.exclusion_index(table, exclusion).await?;
                self.check_partitioned_unique(table, &index)?;
                self.add_index(table, index).await
            }
        }
    }

    /// Executes ADD CONSTRAINT on a descendant of `named`, which already has the constraint.
    #[boxed]
    async fn inherit_constraint(
        &mut self,
        named: &TableDesc,
        constraint: &Constraint,
        step: Step,
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        match constraint {
            Constraint::Check(check) => {
                let name = check.name.as_ref().expect("the constraint was given a name");
                self.inherit_check(named, &name.name, step, queue).await
            }
            Constraint::NotNull { column, .. } => {
                let column = &named.columns[column_position(named, &column.name)?];
                self.inherit_not_null(column, step.table, queue).await
            }
            Constraint::Key(_) | Constraint::ForeignKey(_) | Constraint::Exclusion(_) => {
                unreachable!("these constraints have no steps for descendants")
            }
        }
    }

    /// Adds a primary key or unique constraint. With `only`, no indexes are created on the
    /// partitions.
    #[boxed]
    pub(crate) async fn add_key_constraint(
        &mut self,
        table: &Arc<TableDesc>,
        key: &KeyConstraint,
        only: bool,
    ) -> Result<()> {
        if key.primary_key && table.indexes.iter().any(|index| index.primary_key) {
            return Err(multiple_primary_keys(&table.name));
        }
        let adopted = match &key.using_index {
            Some(index) => Some(self.check_using_index(table, key, index)?),
            None => {
                self.bind(|binder| binder.check_key(key, &table.columns))?;
                None
            }
        };
        if let Some(name) = &key.name
            && !table.indexes.iter().any(|index| index.name == name.name)
        {
            self.check_constraint_name(table, &name.name)?;
        }
        if let Some(position) = adopted {
            return self.adopt_index(table, key, position).await;
        }
        let mut new = (**table).clone();
        let mut index = match key.primary_key {
            true => self.primary_index(table, key).await?,
            false => self.unique_index(table, key).await?,
        };
        self.check_partitioned_unique(table, &index)?;
        index.is_incomplete =
            only && table.is_partitioned() && self.catalog().children(table.id).next().is_some();
        let id = index.id;
        new.indexes.push(index);
        let position = new.indexes.len() - 1;
        self.add_key(table, new, position).await?;
        if only || !table.is_partitioned() { Ok(()) } else { self.clone_to_partitions(table.id, id).await }
    }

    /// Builds the key index at `position` in the new descriptor, and stores the descriptor.
    #[boxed]
    async fn add_key(&mut self, old: &TableDesc, mut new: TableDesc, position: usize) -> Result<()> {
        if new.indexes[position].primary_key && new.indexes[position].unique {
            // The index becomes the primary index, so the table is rewritten without the hidden row
            // id.
            let hidden = new.columns.iter().position(|column| column.hidden);
            remove_column(&mut new, hidden.expect("a table without a primary key has a hidden row id"));
            new.indexes[0] = new.indexes.remove(position);
            return self.rewrite(old, new, &RewriteValues::default()).await.map(|_| ());
        }
        self.build_indexes(old, &new, &[position], &RewriteValues::default()).await?;
        self.put(new).await.map(|_| ())
    }

    /// Checks that the index named in ADD CONSTRAINT … USING INDEX is suitable, and returns its
    /// position.
    fn check_using_index(&self, table: &TableDesc, key: &KeyConstraint, name: &Ident) -> Result<usize> {
        let rejection = |state, message: String| Err(SqlError::new(state, message).at(key.position));
        if table.is_partitioned() {
            let what = "ALTER TABLE / ADD CONSTRAINT USING INDEX is not supported on partitioned tables";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, what));
        }
        let index_name = &name.name;
        let catalog = self.catalog();
        let Some((owner, position)) = catalog.find_index(table.schema, index_name) else {
            return rejection(SqlState::UNDEFINED_OBJECT, format!("index \"{index_name}\" does not exist"));
        };
        let index = &owner.indexes[position];
        if index.constraint {
            let message = format!("index \"{index_name}\" is already associated with a constraint");
            return rejection(SqlState::OBJECT_NOT_IN_STATE, message);
        }
        if owner.id != table.id {
            let message = format!("index \"{index_name}\" does not belong to table \"{}\"", table.name);
            return rejection(SqlState::OBJECT_NOT_IN_STATE, message);
        }
        if index.is_incomplete {
            return rejection(SqlState::OBJECT_NOT_IN_STATE, format!("index \"{index_name}\" is not valid"));
        }
        let unsorted = index
            .columns
            .iter()
            .position(|column| column.descending || column.nulls_first || column.collation.is_some());
        let message = match unsorted {
            _ if !index.unique => format!("\"{index_name}\" is not a unique index"),
            _ if index.columns.iter().any(|column| column.expression().is_some()) => {
                format!("index \"{index_name}\" contains expressions")
            }
            _ if index.predicate.is_some() => format!("\"{index_name}\" is a partial index"),
            Some(at) => {
                format!(
                    "index \"{index_name}\" column number {} does not have default sorting behavior",
                    at + 1
                )
            }
            None => return Ok(position),
        };
        Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
            .detail("Cannot create a primary key or unique constraint using such an index.")
            .at(key.position))
    }

    /// Executes ADD CONSTRAINT … USING INDEX.
    async fn adopt_index(
        &mut self,
        table: &Arc<TableDesc>,
        key: &KeyConstraint,
        position: usize,
    ) -> Result<()> {
        let mut table = table.clone();
        let old = table.indexes[position].name.clone();
        let name = key.name.as_ref().map_or(&old, |name| &name.name);
        if *name != old {
            let message =
                format!("ALTER TABLE / ADD CONSTRAINT USING INDEX will rename index \"{old}\" to \"{name}\"");
            self.notice(SqlState::SUCCESS, message);
            self.rename_index(&table, &old, name).await?;
            table = self.locked(table.id);
        }
        let mut new = (*table).clone();
        let index = &mut new.indexes[position];
        (index.constraint, index.primary_key) = (true, key.primary_key);
        if key.deferrable {
            // A deferrable key needs a non-unique index, whose entries are encoded differently.
            (index.unique, index.deferred_key) = (false, deferred_key(key));
            self.drop_index_data(table.storage_of(&table.indexes[position])).await?;
            self.assign_new_index_id(&mut new, position).await?;
        } else if !key.primary_key {
            return self.put(new).await.map(|_| ());
        }
        self.add_key(&table, new, position).await
    }

    /// Executes CLUSTER. Records the index, and rewrites the table in its order if the table has no
    /// primary key.
    #[boxed]
    async fn cluster(&mut self, table: &TableDesc, name: Option<&Ident>) -> Result<()> {
        if name.is_some() {
            self.cluster_on(table, name).await?;
        }
        let table = self.locked(table.id);
        let Some(position) = table.indexes.iter().position(|index| index.is_clustered) else {
            let message = format!("there is no previously clustered index for table \"{}\"", table.name);
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
        };
        let (mut pending, mut kept_order) = (vec![(table, position)], false);
        while let Some((table, position)) = pending.pop() {
            let index = &table.indexes[position];
            if index.is_incomplete {
                let message = format!("cannot cluster on invalid index \"{}\"", index.name);
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            if table.is_partitioned() {
                let catalog = self.catalog();
                for child in catalog.children(table.id) {
                    let part =
                        child.indexes.iter().position(|child_index| child_index.parent == Some(index.id));
                    // Skip partitions that other roles own.
                    let part = part
                        .filter(|_| child.is_partitioned() || self.owns(child) || self.may_maintain(child));
                    pending.extend(part.map(|part| (child.clone(), part)));
                }
            } else if position > 0 {
                let can_reorder = table.immediate_primary_key().is_none_or(|key| !key.unique);
                kept_order |= !can_reorder;
                if can_reorder && let Some(old) = self.lock(table.id).await? {
                    self.check_not_in_use(&old)?;
                    self.rewrite(&old, (*old).clone(), &RewriteValues::in_order_of(position)).await?;
                }
            }
        }
        if kept_order {
            self.notice(SqlState::SUCCESS, "rows stay in the order of their primary key".into());
        }
        Ok(())
    }

    /// Executes CLUSTER ON or SET WITHOUT CLUSTER.
    async fn cluster_on(&mut self, table: &TableDesc, name: Option<&Ident>) -> Result<()> {
        let mut new = table.clone();
        let chosen = name.map(|name| index_position(table, name)).transpose()?;
        if let Some(index) = chosen.map(|position| &table.indexes[position]) {
            let rejection = match index {
                IndexDesc { method: IndexMethod::Gist, name, .. } if index.is_inverted() => {
                    Some(format!("clustering on inverted index \"{name}\" is not supported"))
                }
                IndexDesc { method: IndexMethod::BTree | IndexMethod::Gist, predicate: None, .. } => None,
                IndexDesc { method: IndexMethod::BTree | IndexMethod::Gist, name, .. } => {
                    Some(format!("cannot cluster on partial index \"{name}\""))
                }
                IndexDesc { name, .. } => Some(format!(
                    "cannot cluster on index \"{name}\" because access method does not support clustering"
                )),
            };
            if let Some(message) = rejection {
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
        }
        for (position, index) in new.indexes.iter_mut().enumerate() {
            index.is_clustered = chosen == Some(position);
        }
        self.put(new).await?;
        Ok(())
    }

    /// Executes REPLICA IDENTITY.
    async fn set_replica_identity(
        &mut self,
        table: &TableDesc,
        identity: &ast::ReplicaIdentity,
    ) -> Result<()> {
        let replica_identity = match identity {
            ast::ReplicaIdentity::Default => ReplicaIdentity::Default,
            ast::ReplicaIdentity::Full => ReplicaIdentity::Full,
            ast::ReplicaIdentity::Nothing => ReplicaIdentity::Nothing,
            ast::ReplicaIdentity::Index(name) => {
                let index = &table.indexes[index_position(table, name)?];
                check_replica_identity(table, index)?;
                ReplicaIdentity::Index(index.id)
            }
        };
        self.put(TableDesc { replica_identity, ..table.clone() }).await?;
        Ok(())
    }
}

fn index_position(table: &TableDesc, name: &Ident) -> Result<usize> {
    table.indexes.iter().position(|index| index.name == name.name).ok_or_else(|| {
        let message = format!("index \"{}\" for table \"{}\" does not exist", name.name, table.name);
        SqlError::new(SqlState::UNDEFINED_OBJECT, message)
    })
}

fn check_replica_identity(table: &TableDesc, index: &IndexDesc) -> Result<()> {
    let name = &index.name;
    let nullable = index.positions().map(|position| &table.columns[position]).find(|column| !column.not_null);
    let (state, message) = match nullable {
        _ if !index.is_declared_unique() => (
            SqlState::WRONG_OBJECT_TYPE,
            format!("cannot use non-unique index \"{name}\" as replica identity"),
        ),
        _ if !index.is_immediate_key() => (
            SqlState::FEATURE_NOT_SUPPORTED,
            format!("cannot use non-immediate index \"{name}\" as replica identity"),
        ),
        _ if index.columns.iter().any(|column| column.expression().is_some()) => (
            SqlState::FEATURE_NOT_SUPPORTED,
            format!("cannot use expression index \"{name}\" as replica identity"),
        ),
        _ if index.predicate.is_some() => (
            SqlState::FEATURE_NOT_SUPPORTED,
            format!("cannot use partial index \"{name}\" as replica identity"),
        ),
        Some(column) => (
            SqlState::WRONG_OBJECT_TYPE,
            format!(
                "index \"{name}\" cannot be used as replica identity because column \"{}\" is nullable",
                column.name
            ),
        ),
        None => return Ok(()),
    };
    Err(SqlError::new(state, message))
}
