//! ALTER TABLE and ALTER INDEX.
//!
//! The actions of a statement are done in PostgreSQL's order, not in their own: first what drops something, then other types,
//! new columns, constraints, and the rest. Each sees what those before it have made.

use std::sync::Arc;

use super::column::{column_position, duplicate_column, remove_column};
use super::inheritance::is_for_child;
use super::partition::FINALIZE;
use super::rewrite::NewValues;
use super::table::{late_key, multiple_primary_keys};
use super::{Ddl, not_a};
use crate::ast::{
    self, AlterAction, AlterSequence, AlterTable, AlterWord, Constraint, Ident, KeyConstraint, ObjectName,
    SequenceChange,
};
use crate::bind::check_column_name;
use crate::catalog::storage_option::{Storage, changed, without};
use crate::catalog::{IndexDesc, IndexMethod, RelationKind, ReplicaIdentity, TableDesc};
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

/// When an action is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    Drops,
    Types,
    Columns,
    NotNull,
    Constraints,
    Values,
    Rest,
}

fn pass(action: &AlterAction) -> Pass {
    use AlterAction as A;
    match action {
        A::DropColumn { .. }
        | A::DropConstraint { .. }
        | A::DropIdentity { .. }
        | A::DropExpression { .. }
        | A::SetDefault { default: None, .. }
        | A::SetNotNull { not_null: false, .. } => Pass::Drops,
        A::SetType { .. } => Pass::Types,
        A::AddColumn { .. } => Pass::Columns,
        A::SetNotNull { .. } => Pass::NotNull,
        A::AddConstraint(_) => Pass::Constraints,
        A::SetDefault { .. } | A::AddIdentity { .. } => Pass::Values,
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
        | A::SwitchTriggers(_)
        | A::RowSecurity(_)
        | A::ReplicaIdentity(_)
        | A::OwnerTo(_)
        | A::SetSchema(_)
        | A::Inherit(_)
        | A::NoInherit(_)
        | A::AttachPartition { .. }
        | A::DetachPartition { .. }
        | A::AttachIndex(_) => Pass::Rest,
    }
}

/// Whether the fields that rows have change.
fn changes_rows(action: &AlterAction) -> bool {
    matches!(action, AlterAction::DropColumn { .. } | AlterAction::SetType { .. })
}

impl Ddl<'_> {
    /// ALTER TABLE, and ALTER INDEX.
    pub async fn alter_table(&mut self, alter: &AlterTable) -> Result<()> {
        self.may_look_in(alter.name.schema.as_deref())?;
        let found = self.find(&alter.name);
        let is_index = alter.word == AlterWord::Index;
        if found.is_none() && (is_index || self.find_index(&alter.name).is_some()) {
            return self.alter_index(alter).await;
        }
        if found.is_none() && alter.if_exists {
            self.skip_relation(&alter.name);
            return Ok(());
        }
        if is_index && !matches!(alter.actions.as_slice(), [AlterAction::RenameTable(_)]) {
            return Err(not_a("index", &alter.name.name));
        }
        if let Some(found) = found {
            let (word, kind) = match alter.word {
                AlterWord::View => ("view", Some(RelationKind::View)),
                AlterWord::MaterializedView => ("materialized view", Some(RelationKind::MaterializedView)),
                AlterWord::Table | AlterWord::Index | AlterWord::Cluster => ("table", None),
            };
            // Columns are renamed by any of the words.
            let renames_column = matches!(alter.actions.as_slice(), [AlterAction::RenameColumn { .. }]);
            if !renames_column && kind.is_some_and(|kind| kind != found.kind) {
                return Err(not_a(word, &found.name));
            }
            if matches!(found.kind, RelationKind::View | RelationKind::MaterializedView) {
                self.must_own(&found)?;
                return self.alter_view(alter, found.id).await;
            }
        }
        if let Some(change) = self.change_of_sequence(alter) {
            let (name, if_exists) = (alter.name.clone(), alter.if_exists);
            return self.alter_sequence(&AlterSequence { name, if_exists, change }).await;
        }
        let table = self.lock_table(&alter.name).await?;
        self.must_own(&table)?;
        if table.is_leaving {
            let message = format!("cannot alter partition \"{}\" with an incomplete detach", table.name);
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).hint(FINALIZE));
        }
        // CLUSTER locks those below that it writes anew.
        let only = alter.name.only || alter.word == AlterWord::Cluster;
        for action in &alter.actions {
            self.check_heritage(&table, action, only)?;
        }
        let table = table.id;
        let below = if only { None } else { Some(self.lock_below(table).await?) };
        let below = below.as_deref();
        if alter.actions.iter().any(changes_rows) {
            for table in [table].iter().chain(below.unwrap_or_default()) {
                self.check_copies(&self.locked(*table))?;
            }
        }
        let of = |wanted: Pass| alter.actions.iter().filter(move |action| pass(action) == wanted);
        for action in of(Pass::Drops) {
            self.alter_with(table, action, below).await?;
        }
        let types = of(Pass::Types).filter_map(|action| match action {
            AlterAction::SetType { column, ty, collation, using } => {
                Some((column, ty, collation.as_ref().map(|name| name.name.as_str()), using.as_ref()))
            }
            _ => None,
        });
        let types: Vec<_> = types.collect();
        if !types.is_empty() {
            for table in [table].iter().chain(below.unwrap_or_default()) {
                self.change_types(*table, &types).await?;
            }
        }
        let columns = of(Pass::Columns).filter_map(|action| match action {
            AlterAction::AddColumn { column, if_not_exists } => Some((&**column, *if_not_exists)),
            _ => None,
        });
        let columns: Vec<_> = columns.collect();
        let mut constraints = match columns.as_slice() {
            [] => Vec::new(),
            columns => self.add_columns(table, columns).await?,
        };
        for action in of(Pass::NotNull) {
            self.alter_with(table, action, below).await?;
        }
        constraints.extend(of(Pass::Constraints).filter_map(|action| match action {
            AlterAction::AddConstraint(constraint) => Some(constraint),
            _ => None,
        }));
        // Others may refer to the keys.
        constraints.sort_by_key(|constraint| !matches!(constraint, Constraint::Key(_)));
        for constraint in constraints {
            self.add_constraint(&self.locked(table), constraint, only).await?;
        }
        for action in of(Pass::Values).chain(of(Pass::Rest)) {
            self.alter_with(table, action, below).await?;
        }
        Ok(())
    }

    /// An action, with what it does to the tables `below`; `None`: ONLY was said.
    async fn alter_with(&mut self, table: Oid, action: &AlterAction, below: Option<&[Oid]>) -> Result<()> {
        Box::pin(self.alter(table, action, below.is_none())).await?;
        for child in below.unwrap_or_default() {
            if is_for_child(action, &self.locked(*child)) {
                Box::pin(self.alter(*child, action, true)).await?;
            }
        }
        Ok(())
    }

    /// The newest version of an object that this transaction has locked.
    pub(super) fn locked(&self, id: Oid) -> Arc<TableDesc> {
        self.catalog().get(id).expect("it is locked").clone()
    }

    /// An action that is done by itself.
    async fn alter(&mut self, table: Oid, action: &AlterAction, only: bool) -> Result<()> {
        let table = self.locked(table);
        match action {
            AlterAction::DropColumn { name, if_exists, cascade } => {
                self.drop_column(&table, &name.name, *if_exists, (*cascade, only)).await
            }
            AlterAction::DropConstraint { name, if_exists, cascade } => {
                self.drop_constraint(&table, &name.name, *if_exists, (*cascade, only)).await
            }
            AlterAction::DropIdentity { column, if_exists } => {
                self.drop_identity(&table, column, *if_exists).await
            }
            AlterAction::DropExpression { column, if_exists } => {
                self.drop_expression(&table, column, *if_exists).await
            }
            AlterAction::SetDefault { column, default } => {
                self.set_default(&table, column, default.as_ref()).await
            }
            AlterAction::SetNotNull { column, not_null } => {
                self.set_not_null(&table, column, *not_null).await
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
            AlterAction::ValidateConstraint(name) => self.validate_constraint(&table, &name.name).await,
            AlterAction::AlterConstraint { name, deferrable, deferred } => {
                self.alter_constraint(&table, &name.name, *deferrable, *deferred).await
            }
            AlterAction::RenameTable(to) => {
                self.claim_new_name(&table, &to.name).await?;
                self.put(TableDesc { name: to.name.clone(), ..(*table).clone() }).await.map(|_| ())
            }
            AlterAction::RenameColumn { from, to } => {
                let position = column_position(&table, &from.name)?;
                if table.columns.iter().any(|c| c.name == to.name) {
                    return Err(duplicate_column(&to.name, &table.name));
                }
                check_column_name(&to.name)?;
                let mut changed = (*table).clone();
                changed.columns[position].name = to.name.clone();
                self.put(changed).await.map(|_| ())
            }
            AlterAction::RenameConstraint { from, to } => {
                self.rename_constraint(&table, &from.name, &to.name).await
            }
            AlterAction::SetOptions(options) => {
                let options = changed(Storage::Table, &table.options, options)?;
                self.put(TableDesc { options, ..(*table).clone() }).await.map(|_| ())
            }
            AlterAction::ResetOptions(names) => {
                let options = without(&table.options, names);
                self.put(TableDesc { options, ..(*table).clone() }).await.map(|_| ())
            }
            AlterAction::ClusterOn(index) => self.cluster_on(&table, index.as_ref()).await,
            AlterAction::Cluster(index) => Box::pin(self.cluster(&table, index.as_ref())).await,
            AlterAction::SetUnlogged(unlogged) => self.set_unlogged(&table, *unlogged).await,
            AlterAction::SwitchTriggers(switch) => self.switch_triggers(&table, switch, only).await,
            AlterAction::RowSecurity(change) => self.set_row_security(&table, *change).await,
            AlterAction::ReplicaIdentity(identity) => self.set_replica_identity(&table, identity).await,
            AlterAction::OwnerTo(role) => self.set_owner(&table, role).await,
            AlterAction::SetSchema(schema) => self.set_schema(&table, schema).await,
            AlterAction::Inherit(parent) => self.inherit(&table, parent).await,
            AlterAction::NoInherit(parent) => self.leave_parent(&table, parent).await,
            AlterAction::AttachPartition { name, values } => {
                Box::pin(self.attach_partition(&table, name, values)).await
            }
            AlterAction::DetachPartition { name, concurrently, finalize } => {
                Box::pin(self.detach_partition(&table, name, *concurrently, *finalize)).await
            }
            AlterAction::SetType { .. } | AlterAction::AddColumn { .. } | AlterAction::AddConstraint(_) => {
                unreachable!("those are done together")
            }
            AlterAction::AttachIndex(_) => unreachable!("that is for indexes"),
        }
    }

    fn skip_relation(&mut self, name: &ObjectName) {
        self.notice(SqlState::SUCCESS, format!("relation \"{}\" does not exist, skipping", name.name));
    }

    /// What ALTER TABLE does to a sequence, which it may rename and give away.
    fn change_of_sequence(&self, alter: &AlterTable) -> Option<SequenceChange> {
        self.find(&alter.name).filter(|found| found.kind == RelationKind::Sequence)?;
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
            return Err(self.undefined(&alter.name));
        };
        self.must_own_index(&self.locked(table), &alter.name.name)?;
        for action in &alter.actions {
            let mut new = (*self.locked(table)).clone();
            let position = new.indexes.iter().position(|index| index.id == id).expect("it is locked");
            let index = &mut new.indexes[position];
            let storage = Storage::Index(index.method.name());
            match action {
                AlterAction::RenameTable(to) => {
                    let from = index.name.clone();
                    self.rename_index(&new, &from, &to.name).await?;
                    continue;
                }
                AlterAction::SetOptions(options) => {
                    index.options = changed(storage, &index.options, options)?
                }
                AlterAction::ResetOptions(names) => index.options = without(&index.options, names),
                AlterAction::AttachIndex(part) => {
                    self.attach_index(table, id, part).await?;
                    continue;
                }
                _ => return Err(SqlError::unsupported("this action of ALTER INDEX")),
            }
            self.put(new).await?;
        }
        Ok(())
    }

    /// Finds an index and locks its table; returns both ids.
    pub(super) async fn lock_index(&mut self, name: &ObjectName) -> Result<Option<(Oid, Oid)>> {
        self.may_look_in(name.schema.as_deref())?;
        while let Some((found, position)) = self.find_index(name) {
            let id = found.indexes[position].id;
            self.must_own_index(&found, &name.name)?;
            if let Some(table) = self.lock(found.id).await?
                && table.indexes.get(position).is_some_and(|index| index.id == id && index.name == name.name)
            {
                self.check_idle(&table)?;
                return Ok(Some((table.id, id)));
            }
        }
        Ok(None)
    }

    pub(super) async fn rename_index(&mut self, table: &TableDesc, from: &str, to: &str) -> Result<()> {
        let position = table.indexes.iter().position(|i| i.name == from).ok_or_else(|| {
            SqlError::new(
                SqlState::UNDEFINED_OBJECT,
                format!("constraint \"{from}\" for table \"{}\" does not exist", table.name),
            )
        })?;
        self.claim_index_name(table, to).await?;
        let mut changed = table.clone();
        changed.indexes[position].name = to.to_owned();
        self.put(changed).await?;
        Ok(())
    }

    /// ADD CONSTRAINT. `only`: partitions get no part of its index.
    pub(super) async fn add_constraint(
        &mut self,
        table: &Arc<TableDesc>,
        constraint: &Constraint,
        only: bool,
    ) -> Result<()> {
        let key = match constraint {
            Constraint::Key(key) => key,
            Constraint::Check(check) => {
                let check = self.bind(|binder| binder.new_check(check, &table.name, &table.columns))?;
                return self.add_check(table, &check).await;
            }
            Constraint::ForeignKey(key) => return self.add_foreign_key(table, key, false).await,
            Constraint::Exclusion(exclusion) => {
                if let Some(name) = &exclusion.index.name {
                    self.check_constraint_name(table, &name.name)?;
                }
                let index = self.exclusion_index(table, exclusion).await?;
                self.check_unique(table, &index)?;
                return self.add_index(table, index).await;
            }
        };
        if key.primary_key && table.indexes.iter().any(|index| index.primary_key) {
            return Err(multiple_primary_keys(&table.name));
        }
        let adopted = match &key.using_index {
            Some(index) => Some(self.adoptable(table, key, index)?),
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
            true => self.primary_index(&mut new, key).await?,
            false => self.unique_index(table, key).await?,
        };
        self.check_unique(table, &index)?;
        index.is_incomplete =
            only && table.is_partitioned() && self.catalog().children(table.id).next().is_some();
        let id = index.id;
        new.indexes.push(index);
        let position = new.indexes.len() - 1;
        Box::pin(self.add_key(table, new, position)).await?;
        if only || !table.is_partitioned() { Ok(()) } else { Box::pin(self.spread(table.id, id)).await }
    }

    /// Fills the index at `position` of the new version, which is a key, and stores that.
    async fn add_key(&mut self, old: &TableDesc, mut new: TableDesc, position: usize) -> Result<()> {
        if new.indexes[position].primary_key && new.indexes[position].unique {
            // The rows go into it, and have no id of their own any more.
            let hidden = new.columns.iter().position(|column| column.hidden);
            remove_column(&mut new, hidden.expect("there is no primary key"));
            new.indexes[0] = new.indexes.remove(position);
            return self.rewrite(old, new, &NewValues::default()).await.map(|_| ());
        }
        self.build(old, &new, &[position], &NewValues::default()).await?;
        self.put(new).await.map(|_| ())
    }

    /// The index that ADD CONSTRAINT … USING INDEX names, if it will do.
    fn adoptable(&self, table: &TableDesc, key: &KeyConstraint, name: &Ident) -> Result<usize> {
        let refused = |state, message: String| Err(SqlError::new(state, message).at(key.position));
        if table.is_partitioned() {
            let what = "ALTER TABLE / ADD CONSTRAINT USING INDEX is not supported on partitioned tables";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, what));
        }
        let named = &name.name;
        let catalog = self.catalog();
        let Some((owner, position)) = catalog.find_index(table.schema, named) else {
            return refused(SqlState::UNDEFINED_OBJECT, format!("index \"{named}\" does not exist"));
        };
        let index = &owner.indexes[position];
        if index.constraint {
            let message = format!("index \"{named}\" is already associated with a constraint");
            return refused(SqlState::OBJECT_NOT_IN_STATE, message);
        }
        if owner.id != table.id {
            let message = format!("index \"{named}\" does not belong to table \"{}\"", table.name);
            return refused(SqlState::OBJECT_NOT_IN_STATE, message);
        }
        if index.is_incomplete {
            return refused(SqlState::OBJECT_NOT_IN_STATE, format!("index \"{named}\" is not valid"));
        }
        let unsorted = index.columns.iter().position(|column| column.descending || column.nulls_first);
        let message = match unsorted {
            _ if !index.unique => format!("\"{named}\" is not a unique index"),
            _ if index.columns.iter().any(|column| column.expression().is_some()) => {
                format!("index \"{named}\" contains expressions")
            }
            _ if index.predicate.is_some() => format!("\"{named}\" is a partial index"),
            Some(at) => {
                format!("index \"{named}\" column number {} does not have default sorting behavior", at + 1)
            }
            None => return Ok(position),
        };
        Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
            .detail("Cannot create a primary key or unique constraint using such an index.")
            .at(key.position))
    }

    /// ADD CONSTRAINT … USING INDEX.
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
            // Its entries are others then.
            (index.unique, index.late) = (false, late_key(key));
            self.drop_index_data(index.id).await?;
            self.renew_index(&mut new, position).await?;
        } else if !key.primary_key {
            return self.put(new).await.map(|_| ());
        }
        if key.primary_key {
            let columns: Vec<usize> = new.indexes[position].positions().collect();
            columns.into_iter().for_each(|column| new.columns[column].not_null = true);
        }
        self.add_key(&table, new, position).await
    }

    /// CLUSTER: which index was meant is remembered, and rows without a primary key are put in its order.
    async fn cluster(&mut self, table: &TableDesc, name: Option<&Ident>) -> Result<()> {
        if name.is_some() {
            self.cluster_on(table, name).await?;
        }
        let table = self.locked(table.id);
        let Some(position) = table.indexes.iter().position(|index| index.is_clustered) else {
            let message = format!("there is no previously clustered index for table \"{}\"", table.name);
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
        };
        let (mut left, mut stays) = (vec![(table, position)], false);
        while let Some((table, position)) = left.pop() {
            let index = &table.indexes[position];
            if index.is_incomplete {
                let message = format!("cannot cluster on invalid index \"{}\"", index.name);
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            if table.is_partitioned() {
                let catalog = self.catalog();
                for child in catalog.children(table.id) {
                    let part = child.indexes.iter().position(|own| own.parent == Some(index.id));
                    // Others' partitions are passed over.
                    let part = part.filter(|_| child.is_partitioned() || self.owns(child));
                    left.extend(part.map(|part| (child.clone(), part)));
                }
            } else if position > 0 {
                let may_move = table.indexes[0].name.is_empty();
                stays |= !may_move;
                if may_move && let Some(old) = self.lock(table.id).await? {
                    self.check_idle(&old)?;
                    self.rewrite(&old, (*old).clone(), &NewValues::in_order_of(position)).await?;
                }
            }
        }
        if stays {
            self.notice(SqlState::SUCCESS, "rows stay in the order of their primary key".into());
        }
        Ok(())
    }

    /// CLUSTER ON, and SET WITHOUT CLUSTER.
    async fn cluster_on(&mut self, table: &TableDesc, name: Option<&Ident>) -> Result<()> {
        let mut new = table.clone();
        let chosen = name.map(|name| index_of(table, name)).transpose()?;
        if let Some(index) = chosen.map(|position| &table.indexes[position]) {
            let refused = match index {
                IndexDesc { method: IndexMethod::BTree, predicate: None, .. } => None,
                IndexDesc { method: IndexMethod::BTree, name, .. } => {
                    Some(format!("cannot cluster on partial index \"{name}\""))
                }
                IndexDesc { name, .. } => Some(format!(
                    "cannot cluster on index \"{name}\" because access method does not support clustering"
                )),
            };
            if let Some(message) = refused {
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
        }
        for (position, index) in new.indexes.iter_mut().enumerate() {
            index.is_clustered = chosen == Some(position);
        }
        self.put(new).await?;
        Ok(())
    }

    /// REPLICA IDENTITY.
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
                let index = &table.indexes[index_of(table, name)?];
                check_replica_identity(table, index)?;
                ReplicaIdentity::Index(index.id)
            }
        };
        self.put(TableDesc { replica_identity, ..table.clone() }).await?;
        Ok(())
    }
}

fn index_of(table: &TableDesc, name: &Ident) -> Result<usize> {
    table.indexes.iter().position(|index| index.name == name.name).ok_or_else(|| {
        let message = format!("index \"{}\" for table \"{}\" does not exist", name.name, table.name);
        SqlError::new(SqlState::UNDEFINED_OBJECT, message)
    })
}

fn check_replica_identity(table: &TableDesc, index: &IndexDesc) -> Result<()> {
    let name = &index.name;
    let nullable = index.positions().map(|at| &table.columns[at]).find(|column| !column.not_null);
    let (state, message) = match nullable {
        _ if !index.is_called_unique() => (
            SqlState::WRONG_OBJECT_TYPE,
            format!("cannot use non-unique index \"{name}\" as replica identity"),
        ),
        _ if !index.unique => (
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
