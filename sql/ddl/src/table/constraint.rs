//! Adds CHECK constraints, and executes VALIDATE, RENAME and DROP CONSTRAINT. Also provides the
//! table scan with which DDL validates existing rows.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::rowenc::bucket::has_any_key;
use cairn_sql_catalog::rowenc::large_value::{decode_inline, decode_row};
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::tree::Definition;
use cairn_sql_catalog::{Catalog, CheckDesc, ObjectHeader, TableDesc};
use cairn_sql_expr::Program;
use cairn_sql_parser::ast::{CheckConstraint, Ident};
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::plan::privileges::RequiredPrivileges;
use cairn_sql_planner::plan::{NewCheck, PlanSettings};
use cairn_sql_types::batch::BATCH_BYTES;
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState};
use cairn_txn::{Scan, Txn, View};

use super::inheritance::{check_mergeable, invalid};
use super::recursion::{Effect, Step};
use super::validation::ValidationQueue;
use crate::Ddl;

/// A chunked scan of a locked table. It reads the latest committed rows, regardless of the
/// transaction's snapshot.
pub(crate) struct LatestRowScan {
    layout: TableLayout,
    remaining: Option<Scan>,
    /// The timestamp at which the scan reads.
    pub read_ts: Timestamp,
}

impl LatestRowScan {
    /// Starts a scan of the whole table.
    pub async fn new(table: &TableDesc, txn: &mut Txn) -> Result<LatestRowScan> {
        let layout = TableLayout::new(table);
        let remaining = Some(table.row_storage().scan_rows());
        Ok(LatestRowScan { layout, remaining, read_ts: txn.latest_timestamp(None).await? })
    }

    /// Returns whether the latest rows of a locked table differ from those in the transaction's
    /// snapshot. Scans the table twice, and holds one chunk of each scan in memory.
    #[boxed]
    pub async fn changed_since_snapshot(table: &TableDesc, txn: &mut Txn) -> Result<bool> {
        let (mut latest, mut snapshot) =
            (LatestRowScan::new(table, txn).await?, LatestRowScan::new(table, txn).await?);
        snapshot.read_ts = txn.read_ts().await?;
        let (mut latest_rows, mut snapshot_rows) = (VecDeque::new(), VecDeque::new());
        loop {
            let row = latest.next_encoded(txn, &mut latest_rows).await?;
            if row != snapshot.next_encoded(txn, &mut snapshot_rows).await? {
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
        while let Some(scan) = self.remaining.take_if(|_| buffer.is_empty()) {
            let before = txn.enter(View::Latest(self.read_ts));
            let next = txn
                .scan(&scan, &mut |key, value| {
                    buffer.push_back((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                    true
                })
                .await;
            txn.leave(before);
            self.remaining = self.layout.primary().storage().continue_scan(scan, next?);
        }
        Ok(buffer.pop_front())
    }

    /// Returns whether the table has at least one row.
    #[boxed]
    pub async fn has_any(self, txn: &mut Txn) -> Result<bool> {
        let before = txn.enter(View::Latest(self.read_ts));
        let found = has_any_key(txn, self.layout.primary().storage().row_spans().collect()).await;
        txn.leave(before);
        found
    }

    /// Returns the next chunk of rows, or `None` at the end.
    pub async fn next(&mut self, txn: &mut Txn) -> Result<Option<Vec<Vec<Datum>>>> {
        let Some(scan) = self.remaining.take() else { return Ok(None) };
        let before = txn.enter(View::Latest(self.read_ts));
        let rows = self.read_rows(txn, scan).await;
        txn.leave(before);
        rows.map(Some)
    }

    async fn read_rows(&mut self, txn: &mut Txn, scan: Scan) -> Result<Vec<Vec<Datum>>> {
        let (mut rows, mut incomplete, mut large_bytes, mut failure) = (Vec::new(), Vec::new(), 0, None);
        let mut collect = |key: &[u8], value: &[u8]| {
            let mut row = Vec::new();
            let stored = decode_inline(&self.layout.row, key, value, &mut row);
            match stored.map(|stored| stored.references().map(|reference| reference.bytes()).sum::<usize>()) {
                Ok(0) => {}
                Ok(bytes) => {
                    large_bytes += bytes;
                    incomplete.push((rows.len(), key.to_vec(), value.to_vec()));
                }
                Err(error) => failure = Some(error),
            }
            rows.push(row);
            failure.is_none() && large_bytes < BATCH_BYTES
        };
        let next = txn.scan(&scan, &mut collect).await?;
        failure.map_or(Ok(()), Err)?;
        for (at, key, value) in incomplete {
            decode_row(txn, &self.layout.row, &key, &value, &mut rows[at]).await?;
        }
        self.remaining = self.layout.primary().storage().continue_scan(scan, next);
        Ok(rows)
    }
}

impl Ddl<'_> {
    /// Fails if the table already has a constraint with this name.
    pub(crate) fn check_constraint_name(&self, table: &TableDesc, name: &str) -> Result<()> {
        if table.has_constraint(name) {
            let message = format!("constraint \"{name}\" for relation \"{}\" already exists", table.name);
            return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
        }
        Ok(())
    }

    /// Adds a CHECK constraint to a descriptor without validating existing rows. Returns the
    /// constraint's name.
    pub(crate) async fn push_check(&mut self, table: &mut TableDesc, new: &NewCheck) -> Result<String> {
        let mut columns = Vec::with_capacity(new.columns.len());
        for (attnum, name) in &new.columns {
            // The constraint was bound before the table was locked, so the columns may have
            // changed.
            if table.position_of(*attnum).is_none_or(|position| table.columns[position].name != *name) {
                return Err(concurrently_altered(table));
            }
            columns.push(*attnum);
        }
        let name = match &new.name {
            Some(name) => {
                self.check_constraint_name(table, name)?;
                name.clone()
            }
            None => self.choose_check_name(table, new),
        };
        table.checks.push(CheckDesc {
            id: self.node.new_oid().await?,
            name: name.clone(),
            condition: new.condition.clone(),
            columns,
            no_inherit: new.no_inherit,
            not_enforced: new.not_enforced,
            validated: new.validated,
            inherited: new.inherited,
        });
        Ok(name)
    }

    fn choose_check_name(&self, table: &TableDesc, new: &NewCheck) -> String {
        let column = match new.columns.as_slice() {
            [(_, column)] => std::slice::from_ref(column),
            _ => &[],
        };
        self.choose_constraint_name(table, column, "check")
    }

    /// Gives a name to a new CHECK constraint that has none. The name decides which children merge
    /// the constraint.
    pub(super) fn name_check(&self, table: &TableDesc, check: &mut CheckConstraint) -> Result<()> {
        if check.name.is_none() {
            let new = self.bind(|binder| binder.bind_new_check(check, &table.name, &table.columns))?;
            check.name = Some(Ident { name: self.choose_check_name(table, &new), position: check.position });
        }
        Ok(())
    }

    /// Executes ALTER TABLE … ADD CHECK on the named table.
    pub(super) async fn add_check(
        &mut self,
        table: &TableDesc,
        new: &NewCheck,
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        if new.no_inherit && table.is_partitioned() {
            let name = &table.name;
            return Err(invalid(format!("cannot add NO INHERIT constraint to partitioned table \"{name}\"")));
        }
        let mut changed = table.clone();
        // An identical inherited constraint is merged with the new local definition.
        let same = changed.checks.iter_mut().find(|existing| {
            existing.inherited.inherited_only
                && Some(&existing.name) == new.name.as_ref()
                && Definition::is_same(&existing.condition, &new.condition)
        });
        if let Some(existing) = same {
            check_mergeable(existing, new, &table.name, true)?;
            if existing.not_enforced && !new.not_enforced {
                if self.catalog().children(table.id).next().is_some() {
                    return Err(SqlError::unsupported(
                        "enforcing an inherited constraint on a table with children",
                    ));
                }
                (existing.not_enforced, existing.validated) = (false, true);
                queue.add_check(table.id, &existing.name);
            }
            existing.inherited.inherited_only = table.is_partition();
            let name = existing.name.clone();
            self.notice_merged(&name);
            self.put(changed).await?;
            return Ok(());
        }
        let name = self.push_check(&mut changed, new).await?;
        if new.validated {
            queue.add_check(table.id, &name);
        }
        self.put(changed).await.map(drop)
    }

    /// Executes ALTER TABLE … VALIDATE CONSTRAINT on one table.
    pub(super) async fn validate_constraint(
        &mut self,
        table: &TableDesc,
        name: &str,
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        if table.unenforced_constraints().any(|other| other == name) {
            return Err(SqlError::new(
                SqlState::OBJECT_NOT_IN_STATE,
                "cannot validate NOT ENFORCED constraint",
            ));
        }
        if let Some(key) = table.foreign_keys.iter().find(|key| key.name == name) {
            // Lock the referenced table, so that its rows cannot change during validation.
            if !key.validated && key.table != table.id {
                self.lock(key.table).await?;
            }
            return self.validate_foreign_key(table, key.id, queue).await;
        }
        let Some(position) = table.checks.iter().position(|check| check.name == name) else {
            if table.has_constraint(name) {
                let message = format!("cannot validate constraint \"{name}\" of relation \"{}\"", table.name);
                return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
                    .detail("This operation is not supported for this type of constraint."));
            }
            return Err(undefined_constraint(name, table));
        };
        if table.checks[position].validated {
            return Ok(());
        }
        queue.add_check(table.id, name);
        let mut changed = table.clone();
        changed.checks[position].validated = true;
        self.put(changed).await?;
        Ok(())
    }

    /// Marks a foreign key as valid and queues its validation, unless it is valid already. The
    /// referenced table must be locked.
    pub(super) async fn validate_foreign_key(
        &mut self,
        table: &TableDesc,
        id: Oid,
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        let mut changed = table.clone();
        let Some(key) = changed.foreign_keys.iter_mut().find(|key| key.id == id && !key.validated) else {
            return Ok(());
        };
        key.validated = true;
        queue.add_foreign_key(table.id, id);
        self.put(changed).await.map(drop)
    }

    /// Runs `bind` with a binder for this transaction's catalog.
    pub(crate) fn bind<T>(&self, bind: impl FnOnce(&mut Binder<'_>) -> Result<T>) -> Result<T> {
        self.bind_in(None, bind)
    }

    /// Like [`Ddl::bind`], but uses the `earlier` version of the catalog if there is one.
    pub(crate) fn bind_in<T>(
        &self,
        earlier: Option<&Arc<Catalog>>,
        bind: impl FnOnce(&mut Binder<'_>) -> Result<T>,
    ) -> Result<T> {
        let mut view = self.catalog_view();
        if let Some(earlier) = earlier {
            view.catalog = Arc::clone(earlier);
        }
        let settings = PlanSettings { text: self.eval.text.clone(), ..PlanSettings::default() };
        let mut binder = Binder::new(&view, &settings, &[]);
        let bound = bind(&mut binder)?;
        // Check EXECUTE privileges, because the result may be evaluated for every row.
        binder.required_privileges.check_functions(&view.catalog, self.acting.current.id)?;
        Ok(bound)
    }

    /// Verifies that all rows satisfy the named CHECK constraint.
    pub(crate) async fn check_rows(&mut self, table: &TableDesc, name: &str) -> Result<()> {
        let condition = self.bind(|binder| binder.bind_table_check(table, name))?;
        let mut required = RequiredPrivileges::default();
        required.add_functions(0, &condition);
        required.check(&self.catalog(), self.acting.current.id)?;
        let condition = Program::compile(&condition)?;
        let mut rows = LatestRowScan::new(table, self.txn).await?;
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

    /// Executes ALTER TABLE … DROP CONSTRAINT. `children` holds the steps for the descendants.
    pub(super) async fn drop_constraint(
        &mut self,
        table: &TableDesc,
        name: &str,
        if_exists: bool,
        cascade: bool,
        children: &[Step],
    ) -> Result<()> {
        match table.find_constraint(name) {
            Some(id) => {
                let mut dropped = vec![ObjectRef { object: table.id, part: Part::Constraint(id) }];
                for step in children {
                    let mut child = (*self.locked(step.table)).clone();
                    let check = child.checks.iter_mut().find(|check| check.name == name);
                    let check = check.expect("the child inherits the constraint");
                    if let Effect::Keep(inherited) = step.effect {
                        check.inherited = inherited;
                        self.put(child).await?;
                    } else {
                        dropped.push(ObjectRef { object: step.table, part: Part::Constraint(check.id) });
                    }
                }
                self.drop_objects(&dropped, cascade).await
            }
            None if if_exists => {
                let message =
                    format!("constraint \"{name}\" of relation \"{}\" does not exist, skipping", table.name);
                self.notice(SqlState::SUCCESS, message);
                Ok(())
            }
            None => Err(undefined_constraint(name, table)),
        }
    }

    /// Executes ALTER TABLE … RENAME CONSTRAINT.
    pub(crate) async fn rename_constraint(&mut self, table: &TableDesc, from: &str, to: &str) -> Result<()> {
        if table.indexes.iter().any(|index| index.constraint && index.name == from) {
            self.check_constraint_name(table, to)?;
            return self.rename_index(table, from, to).await;
        }
        let mut changed = table.clone();
        let checks = changed.checks.iter_mut().map(|check| &mut check.name);
        let not_nulls = changed.columns.iter_mut().filter_map(|column| column.not_null_constraint.as_mut());
        let checks = checks.chain(not_nulls.map(|constraint| &mut constraint.name));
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

/// Returns the error for a table that has changed since the statement was bound.
pub(crate) fn concurrently_altered(table: &ObjectHeader) -> SqlError {
    let message = format!("table \"{}\" was changed concurrently; retry the statement", table.name);
    let mut error = SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message);
    error.fields_mut().stale = true;
    error
}

pub(crate) fn undefined_constraint(name: &str, table: &TableDesc) -> SqlError {
    let message = format!("constraint \"{name}\" of relation \"{}\" does not exist", table.name);
    SqlError::new(SqlState::UNDEFINED_OBJECT, message)
}
