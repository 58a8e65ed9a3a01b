//! Adds, alters and validates foreign keys, and finds the tables to which TRUNCATE cascades.
//!
//! A referenced table records the tables that reference it. Adding or dropping a foreign key
//! therefore changes both descriptors, which invalidates the cached plans for both tables.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::{Catalog, DescriptorKind, ForeignKeyDesc, IndexDesc, TableDesc};
use cairn_sql_exec::dml::foreign_key::TableKeyConstraints;
use cairn_sql_parser::ast::{ForeignKey, ForeignKeyChange, Ident, ReferentialAction};
use cairn_sql_planner::lower::TableChanges;
use cairn_sql_planner::plan::WriteConstraints;
use cairn_sql_planner::plan::privileges::RequiredPrivileges;
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, Type};
use cairn_txn::View;

use super::constraint::{LatestRowScan, undefined_constraint};
use super::persistence::check_reference;
use super::validation::ValidationQueue;
use crate::Ddl;

fn is_violation(checked: &Result<()>) -> bool {
    checked.as_ref().is_err_and(|error| error.state() == SqlState::FOREIGN_KEY_VIOLATION)
}

fn sql_error(state: &[u8; 5], message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState(*state), message.into())
}

fn deferrable_key_error(what: &str, parent: &TableDesc) -> SqlError {
    let message = format!("cannot use a deferrable {what} for referenced table \"{}\"", parent.name);
    SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
}

fn attnums(table: &TableDesc, names: &[Ident]) -> Result<Vec<i16>> {
    let attnum = |name: &Ident| {
        let column = table.columns.iter().find(|c| c.name == name.name && !c.hidden);
        column.map(|column| column.attnum).ok_or_else(|| {
            let message =
                format!("column \"{}\" referenced in foreign key constraint does not exist", name.name);
            SqlError::new(SqlState::UNDEFINED_COLUMN, message)
        })
    };
    names.iter().map(attnum).collect()
}

impl Ddl<'_> {
    /// Adds a foreign key to a locked table and clones it to the partitions. The caller must
    /// validate the table's own rows.
    pub(crate) async fn add_foreign_key(
        &mut self,
        table: &Arc<TableDesc>,
        new: &ForeignKey,
    ) -> Result<ForeignKeyDesc> {
        let columns = attnums(table, &new.columns)?;
        let missing =
            || SqlError::new(SqlState::UNDEFINED_TABLE, format!("relation \"{}\" does not exist", new.table));
        let parent = self.find(&new.table).ok_or_else(missing)?;
        if parent.kind != DescriptorKind::Table {
            let message = format!("referenced relation \"{}\" is not a table", parent.name);
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
        }
        check_reference(table, &parent)?;
        let mut required = RequiredPrivileges::default();
        required.add(0, parent.schema, Privileges::USAGE);
        required.add_any_column(0, parent.id, Privileges::REFERENCES);
        for column in parent.columns.iter().filter(|c| new.referenced.iter().any(|name| name.name == c.name))
        {
            required.add_column(0, (parent.id, column.attnum), Privileges::REFERENCES);
        }
        // Check privileges before locking, so that an unauthorized role cannot block other
        // sessions. They are checked again below, because they may be revoked during the wait.
        required.check(&self.catalog(), self.acting.current.id)?;
        let parent = if parent.id == table.id { Some(table.clone()) } else { self.lock(parent.id).await? };
        let parent = parent.ok_or_else(missing)?;
        if parent.is_partitioned() {
            // A statement that writes directly to a partition holds a lock on the partitioned table
            // that does not conflict with ours, so lock each partition too.
            for partition in self.catalog().descendants(parent.id) {
                self.lock(partition).await?;
            }
        }
        if let Some(key) = parent.immediate_primary_key().filter(|_| new.referenced.is_empty()) {
            for position in key.positions() {
                required.add_column(0, (parent.id, parent.columns[position].attnum), Privileges::REFERENCES);
            }
        }
        required.check(&self.catalog(), self.acting.current.id)?;
        // SET UNLOGGED may have committed during the lock wait.
        check_reference(table, &parent)?;
        let key = self.build_foreign_key(table, columns, &parent, new).await?;
        let mut changed = (**table).clone();
        changed.foreign_keys.push(key);
        let key = changed.foreign_keys.last().expect("just pushed").clone();
        if key.table == table.id && !changed.referenced_by.contains(&table.id) {
            changed.referenced_by.push(table.id);
        }
        self.put(changed).await?;
        if key.table != table.id {
            // Write a new version even if `referenced_by` is unchanged, to invalidate plans that
            // lack this foreign key.
            let mut parent = (*parent).clone();
            if !parent.referenced_by.contains(&table.id) {
                parent.referenced_by.push(table.id);
            }
            self.put(parent).await?;
        }
        self.clone_to_partitions(table.id, key.id).await?;
        Ok(key)
    }

    /// Executes ALTER CONSTRAINT for a foreign key of the named table.
    pub(super) async fn alter_constraint(
        &mut self,
        table: &TableDesc,
        name: &str,
        change: ForeignKeyChange,
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        let Some(key) = table.foreign_keys.iter().find(|key| key.name == name) else {
            if table.has_constraint(name) {
                let of = &table.name;
                let message = match change {
                    ForeignKeyChange { deferral: None, enforced: Some(_) } => {
                        format!("cannot alter enforceability of constraint \"{name}\" of relation \"{of}\"")
                    }
                    _ => {
                        format!("constraint \"{name}\" of relation \"{of}\" is not a foreign key constraint")
                    }
                };
                return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
            }
            return Err(undefined_constraint(name, table));
        };
        if let Some(parent_key) = key.parent {
            let message = format!("cannot alter constraint \"{name}\" on relation \"{}\"", table.name);
            let error = SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
                .hint("You may alter the constraint it derives from instead.");
            let parent = table.partition_of().map(|parent| self.locked(parent));
            let of = |parent: &Arc<TableDesc>| {
                let parent_key = parent.foreign_keys.iter().find(|key| key.id == parent_key)?;
                let (parent_key, parent) = (&parent_key.name, &parent.name);
                Some(format!(
                    "Constraint \"{name}\" is derived from constraint \"{parent_key}\" of relation \"{parent}\"."
                ))
            };
            return Err(match parent.as_ref().and_then(of) {
                Some(detail) => error.detail(detail),
                None => error,
            });
        }
        self.change_foreign_key(table, key.id, change, queue).await?;
        // Invalidate plans that modify the referenced table, because they have the old definition.
        if let Some(referenced) = self.lock(key.table).await? {
            self.put((*referenced).clone()).await?;
            if referenced.is_partitioned() && change.enforced.is_some() {
                // As in `add_foreign_key`, exclude the statements that write to a partition.
                for partition in self.catalog().descendants(referenced.id) {
                    self.lock(partition).await?;
                }
            }
        }
        Ok(())
    }

    /// Changes the foreign key `id` of a locked table. One that becomes enforced is validated.
    pub(super) async fn change_foreign_key(
        &mut self,
        table: &TableDesc,
        id: Oid,
        change: ForeignKeyChange,
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        let mut changed = table.clone();
        for key in changed.foreign_keys.iter_mut().filter(|key| key.id == id) {
            (key.deferrable, key.deferred) = change.deferral.unwrap_or((key.deferrable, key.deferred));
            if let Some(enforced) = change.enforced.filter(|enforced| *enforced == key.not_enforced) {
                (key.not_enforced, key.validated) = (!enforced, enforced);
                if enforced {
                    queue.add_foreign_key(table.id, id);
                }
            }
        }
        self.put(changed).await.map(drop)
    }

    async fn build_foreign_key(
        &mut self,
        table: &TableDesc,
        columns: Vec<i16>,
        parent: &TableDesc,
        new: &ForeignKey,
    ) -> Result<ForeignKeyDesc> {
        let referenced = if !new.referenced.is_empty() {
            attnums(parent, &new.referenced)?
        } else if let Some(key) = parent.immediate_primary_key() {
            if key.period_column().is_some() && !new.is_temporal {
                let message = "foreign key uses PERIOD on the referenced table but not the referencing table";
                return Err(sql_error(b"42830", message));
            }
            key.positions().map(|position| parent.columns[position].attnum).collect()
        } else if parent.indexes.iter().any(|index| index.primary_key) {
            return Err(deferrable_key_error("primary key", parent));
        } else {
            let message = format!("there is no primary key for referenced table \"{}\"", parent.name);
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
        };
        if (1..referenced.len()).any(|at| referenced[..at].contains(&referenced[at])) {
            let message = "foreign key referenced-columns list must not contain duplicates";
            return Err(sql_error(b"42830", message));
        }
        for (event, action) in [("UPDATE", new.on_update), ("DELETE", new.on_delete)] {
            if new.is_temporal && action != ReferentialAction::NoAction {
                let message =
                    format!("unsupported ON {event} action for foreign key constraint using PERIOD");
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
        }
        if parent.find_key_index(&referenced, new.is_temporal).is_none() {
            if parent.find_key_index(&referenced, true).is_some() {
                let message =
                    "foreign key must use PERIOD when referencing a primary key using WITHOUT OVERLAPS";
                return Err(sql_error(b"42830", message));
            }
            let covers_columns = |index: &IndexDesc| {
                let mut columns = index.positions().map(|position| parent.columns[position].attnum);
                index.is_declared_unique()
                    && !index.is_immediate_key()
                    && index.columns.len() == referenced.len()
                    && columns.all(|attnum| referenced.contains(&attnum))
            };
            if parent.indexes.iter().any(covers_columns) {
                return Err(deferrable_key_error("unique constraint", parent));
            }
            let message = format!(
                "there is no unique constraint matching given keys for referenced table \"{}\"",
                parent.name
            );
            return Err(sql_error(b"42830", message));
        }
        if columns.len() != referenced.len() {
            let message = "number of referencing and referenced columns for foreign key disagree";
            return Err(sql_error(b"42830", message));
        }
        let names: Vec<String> = new.columns.iter().map(|column| column.name.clone()).collect();
        let name = match &new.name {
            Some(name) => {
                self.check_constraint_name(table, &name.name)?;
                name.name.clone()
            }
            None => self.choose_constraint_name(table, &names, "fkey"),
        };
        self.check_key_types(&name, (table, &columns), (parent, &referenced))?;
        let is_generated =
            |attnum: &i16| table.position_of(*attnum).is_some_and(|at| table.columns[at].generated.is_some());
        if columns.iter().any(is_generated) {
            use ReferentialAction::{NoAction, Restrict, SetDefault, SetNull};
            let refused = match (new.on_update, new.on_delete) {
                (action, _) if !matches!(action, NoAction | Restrict) => Some("ON UPDATE"),
                (_, SetNull | SetDefault) => Some("ON DELETE"),
                _ => None,
            };
            if let Some(what) = refused {
                let message =
                    format!("invalid {what} action for foreign key constraint containing generated column");
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
            }
        }
        let mut set_columns = Vec::new();
        for column in &new.set_columns {
            if !names.contains(&column.name) {
                let message = format!(
                    "column \"{}\" referenced in ON DELETE SET action must be part of foreign key",
                    column.name
                );
                return Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message));
            }
            set_columns.extend(attnums(table, std::slice::from_ref(column))?);
        }
        Ok(ForeignKeyDesc {
            id: self.node.new_oid().await?,
            name,
            columns,
            table: parent.id,
            referenced,
            full: new.full,
            is_temporal: new.is_temporal,
            on_update: new.on_update,
            on_delete: new.on_delete,
            set_columns,
            deferrable: new.deferrable,
            deferred: new.deferred,
            validated: !new.not_valid && !new.not_enforced,
            not_enforced: new.not_enforced,
            parent: None,
        })
    }

    /// Checks that the types of the referencing columns are compatible with those of the referenced
    /// columns.
    pub(crate) fn check_key_types(
        &self,
        name: &str,
        (table, columns): (&TableDesc, &[i16]),
        (parent, referenced): (&TableDesc, &[i16]),
    ) -> Result<()> {
        for (referencing, other) in columns.iter().zip(referenced) {
            let position = table.position_of(*referencing).expect("the referencing column exists");
            let other = parent.position_of(*other).expect("the referenced column exists");
            let (referencing, other) = (&table.columns[position], &parent.columns[other]);
            if self.bind(|binder| binder.planner().reference_value(position, referencing, other))?.is_none() {
                let message = format!("foreign key constraint \"{name}\" cannot be implemented");
                return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).detail(format!(
                    "Key columns \"{}\" of the referencing table and \"{}\" of the referenced table are of incompatible \
                     types: {} and {}.",
                    referencing.name,
                    other.name,
                    Type::new(referencing.ty.kind),
                    Type::new(other.ty.kind)
                )));
            }
            self.bind(|binder| binder.check_key_collations(name, referencing, other))?;
        }
        Ok(())
    }

    /// Verifies that all rows of a table satisfy one of its foreign keys. Both tables must be
    /// locked. Ignores the rows that also violate it under the `earlier` version of the catalog.
    #[boxed]
    pub(crate) async fn check_references(
        &mut self,
        table: &Arc<TableDesc>,
        constraint: Oid,
        earlier: Option<&Arc<Catalog>>,
    ) -> Result<()> {
        // DISABLE TRIGGER applies to writes, but not to validation.
        let mut enabled = (**table).clone();
        enabled.fk_trigger_states.clear();
        let table = &Arc::new(enabled);
        let current = self.compile_reference(table, constraint, None)?;
        let previous = match earlier {
            Some(_) => Some(self.compile_reference(table, constraint, earlier)?),
            None => None,
        };
        let mut rows = LatestRowScan::new(table, self.txn).await?;
        while let Some(chunk) = rows.next(self.txn).await? {
            let before = self.txn.enter(View::Latest(rows.read_ts));
            let mut checked = current.check_rows(table, self.txn, &chunk, self.eval).await;
            if let Some(previous) = &previous
                && is_violation(&checked)
            {
                checked = self.check_new_violations(table, &chunk, previous, &current).await;
            }
            self.txn.leave(before);
            checked?;
        }
        Ok(())
    }

    /// Compiles the check of one foreign key, under the `earlier` or else the current catalog.
    fn compile_reference(
        &self,
        table: &Arc<TableDesc>,
        constraint: Oid,
        earlier: Option<&Arc<Catalog>>,
    ) -> Result<TableKeyConstraints> {
        let changes = TableChanges { inserts: true, ..TableChanges::default() };
        let mut rules: WriteConstraints =
            self.bind_in(earlier, |binder| binder.planner().write_constraints([(table.clone(), changes)]))?;
        let referencing = rules.tables.get_mut(&table.id).expect("the table has a foreign key");
        referencing.outgoing_keys.retain(|reference| reference.key.id == constraint);
        Ok(TableKeyConstraints::new(table, &rules)?.expect("the table has a foreign key"))
    }

    /// Fails if one of `rows` satisfies `previous` but not `current`.
    async fn check_new_violations(
        &mut self,
        table: &TableDesc,
        rows: &[Vec<Datum>],
        previous: &TableKeyConstraints,
        current: &TableKeyConstraints,
    ) -> Result<()> {
        for row in rows.chunks(1) {
            let checked = previous.check_rows(table, self.txn, row, self.eval).await;
            if !is_violation(&checked) {
                checked?;
                current.check_rows(table, self.txn, row, self.eval).await?;
            }
        }
        Ok(())
    }

    /// Returns and locks all tables that TRUNCATE must empty. Other tables that reference them are
    /// added with `cascade`, and are an error otherwise.
    pub(crate) async fn truncate_targets(&mut self, mut tables: Vec<Oid>, cascade: bool) -> Result<Vec<Oid>> {
        let mut index = 0;
        while let Some(id) = tables.get(index).copied() {
            index += 1;
            // Once it is locked, no new foreign key can reference the table.
            let Some(table) = self.lock(id).await? else { continue };
            // A foreign key to a partitioned table may reference rows in any partition.
            let catalog = self.catalog();
            let ancestor =
                catalog.ancestors(&table).into_iter().filter_map(|ancestor| catalog.table(ancestor));
            let ancestor =
                ancestor.filter(|ancestor| ancestor.is_partitioned() && !tables.contains(&ancestor.id));
            let referring: Vec<Oid> =
                ancestor.chain([&table]).flat_map(|table| table.referenced_by.iter().copied()).collect();
            for child in &referring {
                let Some(child) = catalog.table(*child).filter(|child| !tables.contains(&child.id)) else {
                    continue;
                };
                if !cascade {
                    let message = "cannot truncate a table referenced in a foreign key constraint";
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                        .detail(format!("Table \"{}\" references \"{}\".", child.name, table.name))
                        .hint(format!(
                            "Truncate table \"{}\" at the same time, or use TRUNCATE ... CASCADE.",
                            child.name
                        )));
                }
                self.notice(SqlState::SUCCESS, format!("truncate cascades to table \"{}\"", child.name));
                self.check_privilege(child.id, Privileges::TRUNCATE)?;
                tables.push(child.id);
                // Inheritance children do not have their parent's foreign keys.
                if child.is_partitioned() {
                    tables.extend(catalog.descendants(child.id));
                }
            }
        }
        Ok(tables)
    }
}
