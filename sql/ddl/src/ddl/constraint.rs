//! CHECK constraints of tables: adding them, with a look at the rows that are there, and dropping them.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_txn::{Scan, Txn};

use super::Ddl;
use crate::bind::Binder;
use crate::catalog::dependency::{ObjectRef, Part};
use crate::catalog::{CheckDesc, TableDesc};
use crate::expr::Program;
use crate::plan::needs::Needs;
use crate::plan::{NewCheck, PlanSettings};
use crate::storage::entry::TableLayout;
use crate::storage::key::{self, PREFIX_LEN};
use crate::types::Datum;
use crate::{Result, SqlError, SqlState};

/// Rows of a locked table being read, chunk by chunk: all that are committed, whatever the snapshot.
pub(super) struct Rows {
    layout: TableLayout,
    left: Option<Scan>,
    /// As of when.
    pub at: Timestamp,
}

impl Rows {
    /// All rows of a table.
    pub async fn of(table: &TableDesc, txn: &mut Txn) -> Result<Rows> {
        let layout = TableLayout::new(table);
        let left = Some(Scan {
            start: Bytes::copy_from_slice(&layout.primary().prefix),
            end: Bytes::copy_from_slice(&key::index_end(layout.primary().id)),
            reverse: false,
        });
        Ok(Rows { layout, left, at: txn.newest().await? })
    }

    /// Returns whether the latest rows of a locked table differ from those in the transaction's
    /// snapshot. Scans the table twice, and holds one chunk of each scan in memory.
    pub async fn changed_since_snapshot(table: &TableDesc, txn: &mut Txn) -> Result<bool> {
        let (mut latest, mut seen) = (Rows::of(table, txn).await?, Rows::of(table, txn).await?);
        seen.at = txn.read_ts().await?;
        let (mut latest_rows, mut seen_rows) = (VecDeque::new(), VecDeque::new());
        loop {
            let row = latest.next_encoded(txn, &mut latest_rows).await?;
            if row != seen.next_encoded(txn, &mut seen_rows).await? {
                return Ok(true);
            }
            if row.is_none() {
                return Ok(false);
            }
        }
    }

    /// Returns the next key and value, scanning another chunk into `buffer` if it is empty.
    async fn next_encoded(
        &mut self,
        txn: &mut Txn,
        buffer: &mut VecDeque<(Bytes, Bytes)>,
    ) -> Result<Option<(Bytes, Bytes)>> {
        while let Some(scan) = self.left.take_if(|_| buffer.is_empty()) {
            let before = txn.look_at(self.at, false);
            let next = txn
                .scan(&scan, &mut |key, value| {
                    buffer.push_back((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                    true
                })
                .await;
            txn.look_back(before);
            self.left = next?.map(|start| Scan { start, ..scan });
        }
        Ok(buffer.pop_front())
    }

    /// Whether there is one.
    pub async fn has_some(mut self, txn: &mut Txn) -> Result<bool> {
        let mut has_some = false;
        while let Some(scan) = self.left.take().filter(|_| !has_some) {
            let before = txn.look_at(self.at, false);
            let next = txn
                .scan(&scan, &mut |_, _| {
                    has_some = true;
                    false
                })
                .await;
            txn.look_back(before);
            self.left = next?.map(|start| Scan { start, ..scan });
        }
        Ok(has_some)
    }

    /// The next ones; `None` at the end.
    pub async fn next(&mut self, txn: &mut Txn) -> Result<Option<Vec<Vec<Datum>>>> {
        let Some(scan) = self.left.take() else { return Ok(None) };
        let (mut rows, mut failure) = (Vec::new(), None);
        let before = txn.look_at(self.at, false);
        let next = txn
            .scan(&scan, &mut |key, value| {
                let mut row = Vec::new();
                match self.layout.row.decode(&key[PREFIX_LEN..], value, &mut row) {
                    Ok(()) => rows.push(row),
                    Err(error) => failure = Some(error),
                }
                failure.is_none()
            })
            .await;
        txn.look_back(before);
        let next = next?;
        if let Some(error) = failure {
            return Err(error);
        }
        self.left = next.map(|start| Scan { start, ..scan });
        Ok(Some(rows))
    }
}

impl Ddl<'_> {
    /// Fails where a table has a constraint of this name.
    pub(super) fn check_constraint_name(&self, table: &TableDesc, name: &str) -> Result<()> {
        if table.has_constraint(name) {
            let message = format!("constraint \"{name}\" for relation \"{}\" already exists", table.name);
            return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
        }
        Ok(())
    }

    /// Gives a table a CHECK constraint, which rows that are there may violate.
    pub(super) async fn push_check(&mut self, table: &mut TableDesc, new: &NewCheck) -> Result<String> {
        let mut columns = Vec::with_capacity(new.columns.len());
        for (attnum, name) in &new.columns {
            // It was bound before the table was locked.
            if table.position_of(*attnum).is_none_or(|at| table.columns[at].name != *name) {
                return Err(changed_meanwhile(table));
            }
            columns.push(*attnum);
        }
        let name = match &new.name {
            Some(name) => {
                self.check_constraint_name(table, name)?;
                name.clone()
            }
            None => {
                let column = match new.columns.as_slice() {
                    [(_, column)] => std::slice::from_ref(column),
                    _ => &[],
                };
                self.free_constraint_name(table, column, "check")
            }
        };
        table.checks.push(CheckDesc {
            id: self.node.new_oid().await?,
            name: name.clone(),
            condition: new.condition.clone(),
            columns,
            no_inherit: new.no_inherit,
            validated: new.validated,
            inherited: new.inherited,
        });
        Ok(name)
    }

    /// ALTER TABLE … ADD CHECK.
    pub(super) async fn add_check(&mut self, table: &TableDesc, new: &NewCheck) -> Result<()> {
        let mut changed = table.clone();
        // One that it inherits becomes its own, too.
        let same = changed.checks.iter_mut().find(|own| {
            own.inherited.only && Some(&own.name) == new.name.as_ref() && own.condition == new.condition
        });
        if let Some(own) = same {
            own.inherited.only = table.is_partition();
            let name = own.name.clone();
            self.notice_merged(&name);
            self.put(changed).await?;
            return Ok(());
        }
        let name = self.push_check(&mut changed, new).await?;
        if new.validated {
            self.check_rows(&changed, &name).await?;
        }
        self.put(changed).await?;
        if new.no_inherit { Ok(()) } else { self.spread_check(table.id, &name).await }
    }

    /// ALTER TABLE … VALIDATE CONSTRAINT.
    pub(super) async fn validate_constraint(&mut self, table: &Arc<TableDesc>, name: &str) -> Result<()> {
        if let Some(position) = table.foreign_keys.iter().position(|key| key.name == name) {
            let key = &table.foreign_keys[position];
            if key.validated {
                return Ok(());
            }
            // Against changes of what is referred to.
            if key.table != table.id {
                self.lock(key.table).await?;
            }
            self.check_references(table, key.id).await?;
            let mut changed = (**table).clone();
            changed.foreign_keys[position].validated = true;
            self.put(changed).await?;
            return Ok(());
        }
        let Some(position) = table.checks.iter().position(|check| check.name == name) else {
            if table.has_constraint(name) {
                let message = format!(
                    "constraint \"{name}\" of relation \"{}\" is not a foreign key or check constraint",
                    table.name
                );
                return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
            }
            return Err(no_constraint(name, table));
        };
        if table.checks[position].validated {
            return Ok(());
        }
        self.check_rows(table, name).await?;
        let mut changed = (**table).clone();
        changed.checks[position].validated = true;
        self.put(changed).await?;
        Ok(())
    }

    /// Binds something by the catalog as this transaction sees it.
    pub(super) fn bind<T>(&self, bind: impl FnOnce(&mut Binder<'_>) -> Result<T>) -> Result<T> {
        let view = self.names();
        let settings = PlanSettings { text: self.eval.text.clone(), ..PlanSettings::default() };
        let mut binder = Binder::new(&view, &settings, &[]);
        let bound = bind(&mut binder)?;
        // It may be about to run for all rows.
        binder.needs.check_functions(&view.catalog, self.acting.current.id)?;
        Ok(bound)
    }

    /// Looks whether all rows satisfy one of the table's CHECK constraints.
    pub(super) async fn check_rows(&mut self, table: &TableDesc, name: &str) -> Result<()> {
        let condition = self.bind(|binder| binder.check(table, name))?;
        let mut needs = Needs::default();
        needs.add_functions(0, &condition);
        needs.check(&self.catalog(), self.acting.current.id)?;
        let condition = Program::compile(&condition)?;
        let mut rows = Rows::of(table, self.txn).await?;
        while let Some(chunk) = rows.next(self.txn).await? {
            for row in chunk {
                if matches!(self.evaluate(&condition, &row).await?, Datum::Bool(false)) {
                    let message = format!(
                        "check constraint \"{name}\" of relation \"{}\" is violated by some row",
                        table.name
                    );
                    let mut error = SqlError::new(SqlState::CHECK_VIOLATION, message);
                    let fields = error.fields_mut();
                    fields.schema = self.eval.text.schema_name(table.schema);
                    fields.table = Some(table.name.clone());
                    fields.constraint = Some(name.to_owned());
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// ALTER TABLE … DROP CONSTRAINT.
    pub(super) async fn drop_constraint(
        &mut self,
        table: &TableDesc,
        name: &str,
        if_exists: bool,
        (cascade, only): (bool, bool),
    ) -> Result<()> {
        match table.constraint_named(name) {
            Some(id) => {
                let place = |table: &TableDesc| table.checks.iter().position(|check| check.name == name);
                let is_inherited = place(table).is_some_and(|at| !table.checks[at].no_inherit);
                let found = |child: &TableDesc| {
                    let inherited = child.checks[place(child)?].inherited;
                    Some(inherited).filter(|inherited| is_inherited && inherited.is_inherited())
                };
                let (losing, kept) = self.heirs(table.id, only, &found);
                for (child, inherited) in kept {
                    let mut child = (*self.locked(child)).clone();
                    let at = place(&child).expect("it was found");
                    child.checks[at].inherited = inherited;
                    self.put(child).await?;
                }
                let mut gone = vec![ObjectRef { object: table.id, part: Part::Constraint(id) }];
                for object in losing {
                    let child = self.locked(object);
                    let check = &child.checks[place(&child).expect("it was found")];
                    gone.push(ObjectRef { object, part: Part::Constraint(check.id) });
                }
                self.drop_objects(&gone, cascade).await
            }
            None if if_exists => {
                let message =
                    format!("constraint \"{name}\" of relation \"{}\" does not exist, skipping", table.name);
                self.notice(SqlState::SUCCESS, message);
                Ok(())
            }
            None => Err(no_constraint(name, table)),
        }
    }

    /// ALTER TABLE … RENAME CONSTRAINT.
    pub(super) async fn rename_constraint(&mut self, table: &TableDesc, from: &str, to: &str) -> Result<()> {
        if table.indexes.iter().any(|index| index.constraint && index.name == from) {
            self.check_constraint_name(table, to)?;
            return self.rename_index(table, from, to).await;
        }
        let mut changed = table.clone();
        let checks = changed.checks.iter_mut().map(|check| &mut check.name);
        let mut names = checks.chain(changed.foreign_keys.iter_mut().map(|key| &mut key.name));
        let Some(name) = names.find(|name| *name == from) else {
            let message = format!("constraint \"{from}\" for table \"{}\" does not exist", table.name);
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
        };
        self.check_constraint_name(table, to)?;
        *name = to.to_owned();
        self.put(changed).await?;
        Ok(())
    }
}

/// The error for a table that is not as it was when the statement was bound.
pub(super) fn changed_meanwhile(table: &TableDesc) -> SqlError {
    let message = format!("table \"{}\" was changed meanwhile; try again", table.name);
    let mut error = SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message);
    error.fields_mut().stale = true;
    error
}

pub(super) fn no_constraint(name: &str, table: &TableDesc) -> SqlError {
    let message = format!("constraint \"{name}\" of relation \"{}\" does not exist", table.name);
    SqlError::new(SqlState::UNDEFINED_OBJECT, message)
}
