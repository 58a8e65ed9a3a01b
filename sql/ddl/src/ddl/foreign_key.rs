//! Foreign keys: adding them, with a look at the rows that are there.
//!
//! A table knows which others refer to it, so that adding and dropping a foreign key changes both descriptors, and no plan
//! for either outlives that.

use std::sync::Arc;

use super::Ddl;
use super::constraint::{Rows, no_constraint};
use super::persistence::check_reference;
use crate::ast::{ForeignKey, Ident, ReferentialAction};
use crate::bind::Changes;
use crate::catalog::privilege::Rights;
use crate::catalog::{ForeignKeyDesc, IndexDesc, RelationKind, TableDesc};
use crate::exec::references::Relations;
use crate::plan::Rules;
use crate::plan::needs::Needs;
use crate::types::{Oid, Type};
use crate::{Result, SqlError, SqlState};

fn refused(state: &[u8; 5], message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState(*state), message.into())
}

fn deferrable(what: &str, parent: &TableDesc) -> SqlError {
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
    /// Adds a foreign key to a locked table. `is_new`: that has no rows.
    pub(super) async fn add_foreign_key(
        &mut self,
        table: &Arc<TableDesc>,
        new: &ForeignKey,
        is_new: bool,
    ) -> Result<()> {
        let columns = attnums(table, &new.columns)?;
        let missing =
            || SqlError::new(SqlState::UNDEFINED_TABLE, format!("relation \"{}\" does not exist", new.table));
        let parent = self.find(&new.table).ok_or_else(missing)?;
        if parent.kind != RelationKind::Table {
            let message = format!("referenced relation \"{}\" is not a table", parent.name);
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
        }
        check_reference(table, &parent)?;
        let mut needs = Needs::default();
        needs.add(0, parent.schema, Rights::USAGE);
        needs.add(0, parent.id, Rights::REFERENCES);
        for column in parent.columns.iter().filter(|c| new.referenced.iter().any(|name| name.name == c.name))
        {
            needs.add_column(0, (parent.id, column.attnum), Rights::REFERENCES);
        }
        // Who may not refer to it makes nobody wait; and the right may go meanwhile.
        needs.check(&self.catalog(), self.acting.current.id)?;
        let parent = if parent.id == table.id { Some(table.clone()) } else { self.lock(parent.id).await? };
        let parent = parent.ok_or_else(missing)?;
        if parent.is_partitioned() {
            // Who changes a partition by its own name has a lock of the whole that does not keep this out.
            for partition in self.catalog().descendants(parent.id) {
                self.lock(partition).await?;
            }
        }
        needs.check(&self.catalog(), self.acting.current.id)?;
        // SET UNLOGGED may have committed during the lock wait.
        check_reference(table, &parent)?;
        let key = self.describe_key(table, columns, &parent, new).await?;
        let mut changed = (**table).clone();
        changed.foreign_keys.push(key);
        let key = changed.foreign_keys.last().expect("just pushed").clone();
        if key.table == table.id && !changed.referenced_by.contains(&table.id) {
            changed.referenced_by.push(table.id);
        }
        let changed = self.put(changed).await?;
        if key.table != table.id {
            // Also where another key refers to it already: plans that do not know of this one must go.
            let mut parent = (*parent).clone();
            if !parent.referenced_by.contains(&table.id) {
                parent.referenced_by.push(table.id);
            }
            self.put(parent).await?;
        }
        if key.validated && !is_new {
            self.check_references(&changed, key.id).await?;
        }
        Box::pin(self.spread(table.id, key.id)).await
    }

    /// ALTER CONSTRAINT: when a foreign key is looked at, also in partitions.
    pub(super) async fn alter_constraint(
        &mut self,
        table: &TableDesc,
        name: &str,
        deferrable: bool,
        deferred: bool,
    ) -> Result<()> {
        let Some(key) = table.foreign_keys.iter().find(|key| key.name == name) else {
            if table.has_constraint(name) {
                let of = &table.name;
                let message =
                    format!("constraint \"{name}\" of relation \"{of}\" is not a foreign key constraint");
                return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
            }
            return Err(no_constraint(name, table));
        };
        if let Some(whole) = key.parent {
            let message = format!("cannot alter constraint \"{name}\" on relation \"{}\"", table.name);
            let error = SqlError::new(SqlState::INTERNAL, message)
                .hint("You may alter the constraint it derives from instead.");
            let parent = table.partition_of().map(|parent| self.locked(parent));
            let of = |parent: &Arc<TableDesc>| {
                let whole = parent.foreign_keys.iter().find(|key| key.id == whole)?;
                let (whole, parent) = (&whole.name, &parent.name);
                Some(format!(
                    "Constraint \"{name}\" is derived from constraint \"{whole}\" of relation \"{parent}\"."
                ))
            };
            return Err(match parent.as_ref().and_then(of) {
                Some(detail) => error.detail(detail),
                None => error,
            });
        }
        let (mut meant, referenced) = (vec![key.id], key.table);
        let below = self.lock_below(table.id).await?;
        for id in [table.id].into_iter().chain(below) {
            let mut changed = (*self.locked(id)).clone();
            for key in &mut changed.foreign_keys {
                if meant.contains(&key.id) || key.parent.is_some_and(|whole| meant.contains(&whole)) {
                    (key.deferrable, key.deferred) = (deferrable, deferred);
                    meant.push(key.id);
                }
            }
            self.put(changed).await?;
        }
        // Plans that change the other table know the key as it was.
        if let Some(referenced) = self.lock(referenced).await? {
            self.put((*referenced).clone()).await?;
        }
        Ok(())
    }

    async fn describe_key(
        &mut self,
        table: &TableDesc,
        columns: Vec<i16>,
        parent: &TableDesc,
        new: &ForeignKey,
    ) -> Result<ForeignKeyDesc> {
        let referenced = if !new.referenced.is_empty() {
            attnums(parent, &new.referenced)?
        } else if parent.indexes[0].primary_key {
            parent.indexes[0].positions().map(|position| parent.columns[position].attnum).collect()
        } else if parent.indexes.iter().any(|index| index.primary_key) {
            return Err(deferrable("primary key", parent));
        } else {
            let message = format!("there is no primary key for referenced table \"{}\"", parent.name);
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
        };
        if (1..referenced.len()).any(|at| referenced[..at].contains(&referenced[at])) {
            let message = "foreign key referenced-columns list must not contain duplicates";
            return Err(refused(b"42830", message));
        }
        if parent.unique_index_over(&referenced).is_none() {
            let is_over = |index: &IndexDesc| {
                let mut columns = index.positions().map(|position| parent.columns[position].attnum);
                index.late.is_some_and(|late| !late.exclusion)
                    && index.columns.len() == referenced.len()
                    && columns.all(|attnum| referenced.contains(&attnum))
            };
            if parent.indexes.iter().any(is_over) {
                return Err(deferrable("unique constraint", parent));
            }
            let message = format!(
                "there is no unique constraint matching given keys for referenced table \"{}\"",
                parent.name
            );
            return Err(refused(b"42830", message));
        }
        if columns.len() != referenced.len() {
            let message = "number of referencing and referenced columns for foreign key disagree";
            return Err(refused(b"42830", message));
        }
        let names: Vec<String> = new.columns.iter().map(|column| column.name.clone()).collect();
        let name = match &new.name {
            Some(name) => {
                self.check_constraint_name(table, &name.name)?;
                name.name.clone()
            }
            None => self.free_constraint_name(table, &names, "fkey"),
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
            on_update: new.on_update,
            on_delete: new.on_delete,
            set_columns,
            deferrable: new.deferrable,
            deferred: new.deferred,
            validated: !new.not_valid,
            parent: None,
        })
    }

    /// Fails where columns, given with their table, cannot refer to others because of their types.
    pub(super) fn check_key_types(
        &self,
        name: &str,
        (table, columns): (&TableDesc, &[i16]),
        (parent, referenced): (&TableDesc, &[i16]),
    ) -> Result<()> {
        for (own, other) in columns.iter().zip(referenced) {
            let position = table.position_of(*own).expect("it is a column");
            let other = parent.position_of(*other).expect("it is a column");
            let (own, other) = (&table.columns[position], &parent.columns[other]);
            if self.bind(|binder| binder.reference_value(position, own, other))?.is_none() {
                let message = format!("foreign key constraint \"{name}\" cannot be implemented");
                return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).detail(format!(
                    "Key columns \"{}\" and \"{}\" are of incompatible types: {} and {}.",
                    own.name,
                    other.name,
                    Type::new(own.ty.kind),
                    Type::new(other.ty.kind)
                )));
            }
        }
        Ok(())
    }

    /// Looks whether all rows of a table refer to something by one of its foreign keys. Both tables are locked.
    pub(super) async fn check_references(&mut self, table: &Arc<TableDesc>, constraint: Oid) -> Result<()> {
        let changes = Changes { inserts: true, ..Changes::default() };
        let mut rules: Rules = self.bind(|binder| binder.rules([(table.clone(), changes)]))?;
        let own = rules.tables.get_mut(&table.id).expect("it has a foreign key");
        own.references.retain(|reference| reference.key.id == constraint);
        let relations = Relations::new(table, &rules)?.expect("it has a foreign key");
        let mut rows = Rows::of(table, self.txn).await?;
        while let Some(chunk) = rows.next(self.txn).await? {
            let before = self.txn.look_at(rows.at, false);
            let checked = relations.check_rows(table, self.txn, &chunk, self.eval).await;
            self.txn.look_back(before);
            checked?;
        }
        Ok(())
    }

    /// The tables that TRUNCATE empties: with CASCADE those that refer to them, too, else there may be none.
    pub(super) async fn truncated(&mut self, mut tables: Vec<Oid>, cascade: bool) -> Result<Vec<Oid>> {
        let mut at = 0;
        while let Some(id) = tables.get(at).copied() {
            at += 1;
            // From then on no other table begins to refer to it.
            let Some(table) = self.lock(id).await? else { continue };
            // All that refers to a partitioned table may refer to rows of a partition.
            let catalog = self.catalog();
            let above = catalog.ancestors(&table).into_iter().filter_map(|above| catalog.get(above));
            let above = above.filter(|above| above.is_partitioned() && !tables.contains(&above.id));
            let referring: Vec<Oid> =
                above.chain([&table]).flat_map(|table| table.referenced_by.iter().copied()).collect();
            for child in &referring {
                let Some(child) = catalog.get(*child).filter(|child| !tables.contains(&child.id)) else {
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
                self.may(child.id, Rights::TRUNCATE)?;
                tables.push(child.id);
                tables.extend(catalog.descendants(child.id));
            }
        }
        Ok(tables)
    }
}
