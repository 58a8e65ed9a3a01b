//! Writing rows with their index entries: constraints are checked here, for every way of writing.

use std::sync::Arc;

use bytes::Bytes;
use cairn_txn::{LockStrength, Txn};
use hashbrown::HashSet;
use parking_lot::Mutex;

use super::Context;
use super::partitions::Members;
use super::policies::Policies;
use super::references::{Events, Links, Relations};
use super::triggers::{Triggers, after_statement};
use crate::catalog::activity::{RowChange, TableKey};
use crate::catalog::family::{Family, Member};
use crate::catalog::key_text::part_of_key;
use crate::catalog::{ColumnDesc, IndexColumn, IndexDesc, TableDesc, conflict_operator};
use crate::exec::triggers::Event;
use crate::expr::readable::readable;
use crate::expr::{EvalContext, Program, Scalar};
use crate::plan::physical::Assignment;
use crate::plan::{Moment, Rules};
use crate::storage::entry::{EntryKind, IndexLayout, TableLayout};
use crate::storage::key::PREFIX_LEN;
use crate::types::{Datum, TextContext, TypeKind, is_equal, text_for_message};
use crate::{Result, SqlError, SqlState};

/// A table to write to.
#[derive(Debug)]
pub struct TableWriter {
    /// Descriptor.
    pub table: Arc<TableDesc>,
    /// Its layout.
    pub layout: Arc<TableLayout>,
    /// Position of the hidden row id, where there is one.
    pub hidden: Option<usize>,
    /// Positions of NOT NULL columns.
    not_null: Vec<usize>,
    /// Columns of unique keys, to which others may refer.
    keys: Vec<usize>,
    /// Generated columns: position and value over the row.
    generated: Vec<(usize, Program)>,
    /// CHECK constraints: name and condition.
    checks: Vec<(String, Program)>,
    /// Those that call users' functions, likewise ([`TableWriter::check_calls`]).
    calling_checks: Vec<(String, Program)>,
    /// Conditions of views through which rows come: name and condition.
    views: Vec<(String, Program)>,
    /// What policies ask of the rows that a statement writes itself.
    policies: Option<Policies>,
    /// They do of the table that the statement names: errors tell no values.
    is_discreet: bool,
    /// Foreign keys, to and from the table.
    pub(super) relations: Option<Relations>,
    /// Its triggers.
    pub triggers: Option<Arc<Triggers>>,
    /// Of a table that a statement changes with others as one: those.
    pub members: Option<Arc<Members>>,
    /// The table that the statement names.
    named: Arc<TableDesc>,
    /// Of a partition that a statement names: the partitioned table, and the partition's place there.
    home: Option<(Arc<Family>, usize)>,
}

/// What distinguishes one write operation from others that the same statement applies to the same
/// table, through WITH, rules or foreign key actions.
#[derive(Clone, Debug, Default)]
pub struct WriteOperation {
    /// WITH CHECK OPTION: view names and their conditions over the new row.
    view_checks: Vec<(String, Scalar)>,
    /// Positions of the columns that SET assigns. They select the `UPDATE OF` triggers.
    assigned: Vec<usize>,
}

impl WriteOperation {
    /// Describes an operation. Both arguments refer to the columns of the table that it names.
    pub fn new<'a>(
        view_checks: &[(String, Scalar)],
        assignments: impl IntoIterator<Item = &'a Assignment>,
    ) -> WriteOperation {
        let assigned = assignments.into_iter().map(|assignment| assignment.column).collect();
        WriteOperation { view_checks: view_checks.to_vec(), assigned }
    }
}

/// What a statement has written, for the parts of it that write: one at a time has it.
#[derive(Clone)]
pub struct Writes(Arc<Mutex<Option<Box<WriteState>>>>);

impl Writes {
    /// For one execution of a statement.
    pub fn new(state: WriteState) -> Writes {
        Writes(Arc::new(Mutex::new(Some(Box::new(state)))))
    }

    /// Takes it, to write.
    pub fn take(&self) -> Box<WriteState> {
        self.0.lock().take().expect("one part writes at a time, and none after an error")
    }

    /// Gives it back.
    pub fn put(&self, state: Box<WriteState>) {
        *self.0.lock() = Some(state);
    }
}

/// What one statement has written so far, as far as its further writes must know.
#[derive(Debug, Default)]
pub struct WriteState {
    /// Whether the statement reads the table it writes. If it does not, its own writes are made
    /// visible to it as it goes; otherwise only the look-ups of unique keys see them.
    reads_own_table: bool,
    /// Rows already changed, by key: none is changed twice.
    changed: HashSet<Bytes>,
    /// Other parts of the statement write, too: rows are changed one by one, so that each knows what the others did.
    pub is_shared: bool,
    /// Bytes that are accounted for.
    pub accounted: usize,
    /// What foreign keys and triggers have to look at, once the statement is through.
    pub events: Events,
    key: Vec<u8>,
    entry: Vec<u8>,
    old_entry: Vec<u8>,
}

impl WriteState {
    /// For one execution of a statement.
    pub fn new(reads_own_table: bool) -> WriteState {
        WriteState { reads_own_table, ..WriteState::default() }
    }

    /// For one execution of a statement of which several parts write.
    pub fn shared() -> WriteState {
        WriteState { is_shared: true, ..WriteState::new(true) }
    }

    /// A part of the statement has changed all its rows, which triggers take for `events`.
    pub fn part_is_through(&mut self, writer: &TableWriter, events: &'static [Event]) {
        writer.queue_after_statement(&mut self.events, events, None);
        if self.is_shared {
            self.events.end_operation();
        }
    }

    /// Sees to what comes when all rows are changed: foreign keys, then triggers.
    pub async fn finish(&mut self, cx: &mut Context<'_>, links: Option<&Arc<Links>>) -> Result<()> {
        if let Some(links) = links {
            links.settle(cx, &mut self.events).await?;
        }
        after_statement(cx, &mut self.events).await
    }

    /// Marks a row as changed by this statement; false when it was already.
    pub fn first_change(&mut self, row_key: &[u8]) -> bool {
        self.changed.insert(Bytes::copy_from_slice(row_key))
    }

    /// Whether this statement has changed or inserted the row.
    pub fn has_changed(&self, row_key: &[u8]) -> bool {
        self.changed.contains(row_key)
    }

    /// Bytes held, for accounting.
    pub fn memory(&self) -> usize {
        self.changed.len() * 96 + self.events.memory()
    }
}

impl TableWriter {
    /// A writer to a table, whose rows have to satisfy its rules among `rules`.
    pub fn new(table: Arc<TableDesc>, rules: &Rules) -> Result<TableWriter> {
        TableWriter::assigning(table, rules, &[])
    }

    /// Creates a writer whose updates assign the columns at these positions.
    fn assigning(table: Arc<TableDesc>, rules: &Rules, assigned: &[usize]) -> Result<TableWriter> {
        let not_null = table.columns.iter().enumerate().filter(|(_, c)| c.not_null && !c.hidden);
        let not_null = not_null.map(|(i, _)| i).collect();
        let is_key = |index: &&IndexDesc| index.unique && index.predicate.is_none() && index.is_plain();
        let keys = table.indexes.iter().filter(is_key);
        let keys = keys.flat_map(|index| index.positions()).collect();
        let layout = Arc::new(TableLayout::new(&table));
        let hidden = table.columns.iter().position(|c| c.hidden);
        let checks = rules.tables.get(&table.id).into_iter().flat_map(|rules| &rules.checks);
        let checks = checks.map(|(name, condition)| Ok((name.clone(), Program::compile(condition)?)));
        let checks = checks.collect::<Result<Vec<_>>>()?;
        let (calling_checks, checks) = checks.into_iter().partition(|(_, check)| check.calls_routines());
        let relations = Relations::new(&table, rules)?;
        let triggers =
            rules.tables.get(&table.id).map(|rules| Triggers::new(rules, assigned)).transpose()?.flatten();
        let home = rules.homes.iter().find(|(id, ..)| *id == table.id);
        let home = home.map(|(_, family, member)| (family.clone(), *member));
        let mut generated = Vec::new();
        for (position, column) in table.columns.iter().enumerate() {
            let Some(expression) = &column.generated else { continue };
            let value = expression.over(&table).ok_or_else(|| {
                SqlError::new(SqlState::INTERNAL, "what a column is generated from is not bound")
            })?;
            generated.push((position, Program::compile(&value)?));
        }
        Ok(TableWriter {
            named: table.clone(),
            table,
            layout,
            hidden,
            not_null,
            keys,
            generated,
            checks,
            calling_checks,
            views: Vec::new(),
            policies: None,
            is_discreet: false,
            relations,
            triggers,
            members: None,
            home,
        })
    }

    /// A column's type.
    pub fn kind(&self, column: usize) -> TypeKind {
        self.table.columns[column].ty.kind
    }

    /// Columns that nobody looks at when rows are deleted, by position.
    pub fn unread_when_deleted(&self) -> Vec<usize> {
        let is_watched = self.triggers.is_some() || self.relations.is_some() || self.members.is_some();
        if is_watched || self.table.is_view() {
            return Vec::new();
        }
        let secondary = || self.table.indexes.iter().skip(1);
        let is_unread = |column: &usize| !secondary().any(|index| index.uses(&self.table, *column));
        (0..self.table.columns.len()).filter(is_unread).collect()
    }

    /// How a row has to be locked to get new values in those columns that `is_changed` says: others may rely on its keys.
    pub fn strength(&self, is_changed: impl Fn(usize) -> bool) -> LockStrength {
        match self.keys.iter().any(|column| is_changed(*column)) {
            true => LockStrength::Exclusive,
            false => LockStrength::NO_KEY_UPDATE,
        }
    }

    /// The same for a row to become another one; `new`: none where it is deleted.
    pub fn change_strength(&self, old: &[Datum], new: Option<&[Datum]>) -> LockStrength {
        match new {
            Some(new) => self.strength(|at| !is_equal(&old[at], &new[at], self.kind(at))),
            None => LockStrength::Exclusive,
        }
    }

    /// Gives the generated columns of a row to be written their values.
    pub fn generate(&self, row: &mut [Datum], eval: &EvalContext) -> Result<()> {
        for (position, value) in &self.generated {
            row[*position] = value.eval_row(eval, row)?;
        }
        Ok(())
    }

    /// A writer to a table with all those whose rows are its rows, too.
    pub fn with_members(
        table: Arc<TableDesc>,
        rules: &Arc<Rules>,
        operation: WriteOperation,
    ) -> Result<TableWriter> {
        let mut writer = TableWriter::assigning(table, rules, &operation.assigned)?;
        for (name, condition) in &operation.view_checks {
            writer.views.push((name.clone(), Program::compile(condition)?));
        }
        writer.members = Members::new(writer.table.id, rules, operation);
        Ok(writer)
    }

    /// A writer to the table that a statement changes itself.
    pub fn of_statement(
        table: Arc<TableDesc>,
        rules: &Arc<Rules>,
        operation: WriteOperation,
    ) -> Result<TableWriter> {
        let mut writer = TableWriter::with_members(table, rules, operation)?;
        writer.policies = Policies::new(writer.table.id, &rules.policies)?;
        writer.is_discreet = writer.policies.is_some();
        Ok(writer)
    }

    /// A writer to a member of the family that a statement changes.
    pub fn of_member(
        family: &Family,
        member: usize,
        rules: &Rules,
        operation: &WriteOperation,
    ) -> Result<TableWriter> {
        let Member { table, columns, .. } = &family.members[member];
        let assigned: Vec<usize> = operation.assigned.iter().filter_map(|at| columns[*at]).collect();
        let mut writer = TableWriter::assigning(table.clone(), rules, &assigned)?;
        writer.named = family.table.clone();
        writer.is_discreet = rules.policies.iter().any(|check| check.table == family.table.id);
        let column = |(place, column): (&Option<usize>, &ColumnDesc)| match place {
            Some(index) => Scalar::Column { index: *index, ty: column.ty },
            // `ctid` may be made of a hidden one.
            None => Scalar::Const { value: Datum::Null, ty: column.ty },
        };
        let columns: Vec<Scalar> = columns.iter().zip(&family.table.columns).map(column).collect();
        for (name, condition) in &operation.view_checks {
            let mut condition = condition.clone();
            condition.substitute(&columns);
            writer.views.push((name.clone(), Program::compile(&condition)?));
        }
        Ok(writer)
    }

    /// Fails where a NOT NULL column is NULL or a CHECK constraint is false.
    pub fn check_row(&self, row: &[Datum], eval: &EvalContext) -> Result<()> {
        for column in &self.not_null {
            if row[*column].is_null() {
                return Err(self.not_null_violation(*column, row, &eval.text));
            }
        }
        for (name, condition) in &self.checks {
            if matches!(condition.eval_row(eval, row)?, Datum::Bool(false)) {
                return Err(self.check_violation(name, row, &eval.text));
            }
        }
        self.check_partition(row, eval)
    }

    /// Fails where a row is not one of the partition that a statement names.
    fn check_partition(&self, row: &[Datum], eval: &EvalContext) -> Result<()> {
        let Some((family, place)) = &self.home else { return Ok(()) };
        if family.holds(*place, row, eval) {
            return Ok(());
        }
        let named = &self.named;
        let message = format!("new row for relation \"{}\" violates partition constraint", named.name);
        let mut error = self.about(SqlError::new(SqlState::CHECK_VIOLATION, message), row, &eval.text);
        let fields = error.fields_mut();
        fields.schema = eval.text.schema_name(named.schema);
        fields.table = Some(named.name.clone());
        Err(error)
    }

    /// Fails where a CHECK constraint is false that calls users' functions: to be asked before a row is written.
    pub async fn check_calls(&self, cx: &mut Context<'_>, row: &[Datum]) -> Result<()> {
        for (name, condition) in &self.calling_checks {
            if matches!(cx.evaluate(condition, row).await?, Datum::Bool(false)) {
                return Err(self.check_violation(name, row, &cx.eval.text));
            }
        }
        Ok(())
    }

    /// Fails where policies refuse a row at that moment; it may be one of a member of the table's family.
    pub async fn check_policies(
        &self,
        cx: &mut Context<'_>,
        moment: Moment,
        member: Option<&Member>,
        row: &[Datum],
    ) -> Result<()> {
        match &self.policies {
            // The others need not make room for it.
            Some(policies) => Box::pin(policies.check(&self.table.name, cx, moment, member, row)).await,
            None => Ok(()),
        }
    }

    /// Whether new rows are held against policies.
    pub fn has_policies(&self) -> bool {
        self.policies.is_some()
    }

    /// Fails where a row does not meet the conditions of views through which it comes. By the standard that is looked at last.
    pub fn check_views(&self, row: &[Datum], eval: &EvalContext) -> Result<()> {
        for (name, condition) in &self.views {
            if !condition.is_true(eval, row)? {
                let message = format!("new row violates check option for view \"{name}\"");
                return Err(self.about(SqlError::new(SqlState::WITH_CHECK_OPTION, message), row, &eval.text));
            }
        }
        Ok(())
    }

    fn check_violation(&self, name: &str, row: &[Datum], text: &TextContext) -> SqlError {
        let message =
            format!("new row for relation \"{}\" violates check constraint \"{name}\"", self.table.name);
        let mut error = self.about(SqlError::new(SqlState::CHECK_VIOLATION, message), row, text);
        let fields = error.fields_mut();
        fields.schema = text.schema_name(self.table.schema);
        fields.table = Some(self.table.name.clone());
        fields.constraint = Some(name.to_owned());
        error
    }

    fn not_null_violation(&self, column: usize, row: &[Datum], text: &TextContext) -> SqlError {
        let name = &self.table.columns[column].name;
        let message = format!(
            "null value in column \"{name}\" of relation \"{}\" violates not-null constraint",
            self.table.name
        );
        let mut error = self.about(SqlError::new(SqlState::NOT_NULL_VIOLATION, message), row, text);
        let fields = error.fields_mut();
        fields.schema = text.schema_name(self.table.schema);
        fields.table = Some(self.table.name.clone());
        fields.column = Some(name.clone());
        error
    }

    /// An error with the row that it is about.
    fn about(&self, error: SqlError, row: &[Datum], text: &TextContext) -> SqlError {
        let shown = || self.table.columns.iter().zip(row).filter(|(column, _)| !column.hidden);
        let seen: Vec<_> = shown().filter(|(column, _)| self.may_see(column, text)).collect();
        let values = describe_row(&seen, text);
        let detail = match seen.len() {
            count if count == shown().count() => format!("Failing row contains ({values})."),
            0 => return error,
            _ => {
                let names: Vec<&str> = seen.iter().map(|(column, _)| column.name.as_str()).collect();
                format!("Failing row contains ({}) = ({values}).", names.join(", "))
            }
        };
        self.discreet(error.detail(detail))
    }

    /// Whether the role may read one of its columns in the table that the statement names.
    fn may_see(&self, column: &ColumnDesc, text: &TextContext) -> bool {
        let named = self.named.columns.iter().find(|named| named.name == column.name);
        match named {
            Some(named) => text.may_see(self.named.id, named.attnum),
            None => text.may_see(self.table.id, column.attnum),
        }
    }

    /// An error, without the values that it tells where policies hold back rows.
    pub(super) fn discreet(&self, mut error: SqlError) -> SqlError {
        if self.is_discreet {
            error.fields_mut().detail = None;
        }
        error
    }

    /// The index (by position) in which a row to be inserted meets another, with that row's encoded
    /// primary key; `only` says which are looked at. Locks the keys looked at.
    pub async fn find_conflict(
        &self,
        txn: &mut Txn,
        state: &mut WriteState,
        row: &[Datum],
        only: Option<&[usize]>,
        changes: bool,
    ) -> Result<Option<(usize, Bytes)>> {
        let wanted = |position: usize| only.is_none_or(|only| only.contains(&position));
        let mut key = std::mem::take(&mut state.key);
        key.clear();
        self.layout.row_key(row, &mut key)?;
        let primary_key = Bytes::copy_from_slice(&key[PREFIX_LEN..]);
        let taken = wanted(0) && self.hidden.is_none() && what_is_there(txn, &key, changes).await?.is_some();
        state.key = key;
        if taken {
            return Ok(Some((0, primary_key)));
        }
        for (position, index) in self.layout.indexes.iter().enumerate().skip(1) {
            if !index.unique || !wanted(position) {
                continue;
            }
            let mut entry = Vec::with_capacity(32);
            if index.entry(row, &primary_key, &mut entry)? == EntryKind::Unique
                && let Some(other) = what_is_there(txn, &entry, changes).await?
            {
                return Ok(Some((position, other)));
            }
        }
        Ok(None)
    }

    /// Inserts a row whose hidden row id, if any, is set.
    pub async fn insert(
        &self,
        txn: &mut Txn,
        state: &mut WriteState,
        row: &[Datum],
        eval: &EvalContext,
    ) -> Result<()> {
        self.check_row(row, eval)?;
        let mut key = std::mem::take(&mut state.key);
        key.clear();
        let outcome = self.insert_under(txn, state, row, eval, &mut key).await;
        state.key = key;
        outcome?;
        self.check_views(row, eval)
    }

    async fn insert_under(
        &self,
        txn: &mut Txn,
        state: &mut WriteState,
        row: &[Datum],
        eval: &EvalContext,
        key: &mut Vec<u8>,
    ) -> Result<()> {
        self.assert_row_id(row);
        self.layout.row_key(row, key)?;
        // Nobody else has this row id.
        if self.hidden.is_none() && txn.is_taken(key).await? {
            return Err(self.unique_violation(0, row, &eval.text));
        }
        let key = Bytes::copy_from_slice(key);
        for (position, index) in self.layout.indexes.iter().enumerate().skip(1) {
            match index.inverted(row, &key[PREFIX_LEN..])? {
                Some(keys) => put_all(txn, keys).await?,
                None => self.insert_entry(txn, state, position, index, row, &key[PREFIX_LEN..], eval).await?,
            }
        }
        let mut value = Vec::with_capacity(64);
        self.layout.row_value(row, eval.xid(), &mut value)?;
        if let Some(relations) = &self.relations {
            relations.came(&self.table, &mut state.events, (&key, row), None, eval)?;
            relations.keyed(&self.layout, &self.table, &mut state.events, (&key, row), None)?;
        }
        txn.put(key, value.into()).await?;
        RowChange::Insert.count(txn, TableKey::of(&self.table), 1);
        if !state.reads_own_table {
            txn.step();
        }
        Ok(())
    }

    /// Whether a new row may find a key taken: nobody else has the id of a row without one.
    pub fn has_keys(&self) -> bool {
        self.hidden.is_none() || self.layout.indexes.iter().skip(1).any(|index| index.unique)
    }

    /// Without an id of its own a row would replace another.
    pub(super) fn assert_row_id(&self, row: &[Datum]) {
        if let Some(hidden) = self.hidden {
            assert!(matches!(row[hidden], Datum::Int8(_)), "a row to insert has its hidden row id");
        }
    }

    #[expect(clippy::too_many_arguments, reason = "the parts of one write")]
    async fn insert_entry(
        &self,
        txn: &mut Txn,
        state: &mut WriteState,
        position: usize,
        index: &IndexLayout,
        row: &[Datum],
        primary_key: &[u8],
        eval: &EvalContext,
    ) -> Result<()> {
        let mut entry = std::mem::take(&mut state.entry);
        entry.clear();
        let kind = index.entry(row, primary_key, &mut entry)?;
        if kind == EntryKind::Unique && txn.is_taken(&entry).await? {
            return Err(self.unique_violation(position, row, &eval.text));
        }
        let key = Bytes::copy_from_slice(&entry);
        state.entry = entry;
        if kind == EntryKind::Absent {
            return Ok(());
        }
        txn.put(key, IndexLayout::entry_value(kind, primary_key)).await?;
        Ok(())
    }

    /// Replaces a row. Its key is locked as the statement needs it; triggers and generated columns may have changed more.
    pub async fn update(
        &self,
        txn: &mut Txn,
        state: &mut WriteState,
        old: &[Datum],
        old_key: &[u8],
        new: &[Datum],
        eval: &EvalContext,
    ) -> Result<()> {
        self.check_row(new, eval)?;
        if self.change_strength(old, Some(new)) == LockStrength::Exclusive {
            txn.lock_row(old_key, LockStrength::Exclusive).await?;
        }
        let mut key = std::mem::take(&mut state.key);
        key.clear();
        self.layout.row_key(new, &mut key)?;
        let moved = key != old_key;
        if moved && txn.is_taken(&key).await? {
            return Err(self.unique_violation(0, new, &eval.text));
        }
        for (position, index) in self.layout.indexes.iter().enumerate().skip(1) {
            let change = index.inverted_change((old, &old_key[PREFIX_LEN..]), (new, &key[PREFIX_LEN..]))?;
            if let Some([gone, come]) = change {
                delete_all(txn, gone).await?;
                put_all(txn, come).await?;
                continue;
            }
            let (mut old_entry, mut entry) =
                (std::mem::take(&mut state.old_entry), std::mem::take(&mut state.entry));
            old_entry.clear();
            entry.clear();
            let old_kind = index.entry(old, &old_key[PREFIX_LEN..], &mut old_entry)?;
            let kind = index.entry(new, &key[PREFIX_LEN..], &mut entry)?;
            if old_entry == entry {
                if moved && kind == EntryKind::Unique {
                    let value = IndexLayout::entry_value(kind, &key[PREFIX_LEN..]);
                    txn.get_for_update(&entry).await?;
                    if !self.may_take(txn, position, &entry, &old_key[PREFIX_LEN..]).await? {
                        return Err(self.unique_violation(position, new, &eval.text));
                    }
                    txn.put(Bytes::copy_from_slice(&entry), value).await?;
                }
            } else {
                if kind == EntryKind::Unique && txn.is_taken(&entry).await? {
                    return Err(self.unique_violation(position, new, &eval.text));
                }
                self.delete_entry(txn, (position, old_kind), &old_entry, &old_key[PREFIX_LEN..]).await?;
                if kind != EntryKind::Absent {
                    let entry = Bytes::copy_from_slice(&entry);
                    txn.put(entry, IndexLayout::entry_value(kind, &key[PREFIX_LEN..])).await?;
                }
            }
            (state.old_entry, state.entry) = (old_entry, entry);
        }
        if moved {
            txn.delete(Bytes::copy_from_slice(old_key)).await?;
        }
        let new_key = Bytes::copy_from_slice(&key);
        state.key = key;
        let mut value = Vec::with_capacity(64);
        self.layout.row_value(new, eval.xid(), &mut value)?;
        if let Some(relations) = &self.relations {
            let (was, is) = (Some((old_key, old)), (&new_key, new));
            relations.came(&self.table, &mut state.events, is, was, eval)?;
            relations.keyed(&self.layout, &self.table, &mut state.events, is, was)?;
            relations.went(&self.table, &mut state.events, old, Some(new));
        }
        txn.put(new_key, value.into()).await?;
        RowChange::Update.count(txn, TableKey::of(&self.table), 1);
        self.check_views(new, eval)
    }

    /// Deletes a row. Its key is locked.
    pub async fn delete(
        &self,
        txn: &mut Txn,
        state: &mut WriteState,
        old: &[Datum],
        old_key: &[u8],
    ) -> Result<()> {
        self.remove(txn, state, old, old_key, None).await
    }

    /// The same of a row that may be elsewhere by now, as `new`.
    pub async fn remove(
        &self,
        txn: &mut Txn,
        state: &mut WriteState,
        old: &[Datum],
        old_key: &[u8],
        new: Option<&[Datum]>,
    ) -> Result<()> {
        for (position, index) in self.layout.indexes.iter().enumerate().skip(1) {
            if let Some(keys) = index.inverted(old, &old_key[PREFIX_LEN..])? {
                delete_all(txn, keys).await?;
                continue;
            }
            let mut entry = std::mem::take(&mut state.entry);
            entry.clear();
            let kind = index.entry(old, &old_key[PREFIX_LEN..], &mut entry)?;
            self.delete_entry(txn, (position, kind), &entry, &old_key[PREFIX_LEN..]).await?;
            state.entry = entry;
        }
        if let Some(relations) = &self.relations {
            relations.went(&self.table, &mut state.events, old, new);
        }
        txn.delete(Bytes::copy_from_slice(old_key)).await?;
        RowChange::Delete.count(txn, TableKey::of(&self.table), 1);
        Ok(())
    }

    /// Notes for foreign keys that a row is written in bulk.
    pub(super) fn came_in_bulk(
        &self,
        state: &mut WriteState,
        row: &[Datum],
        eval: &EvalContext,
    ) -> Result<()> {
        let Some(relations) = &self.relations else { return Ok(()) };
        let mut key = Vec::with_capacity(24);
        self.layout.row_key(row, &mut key)?;
        let key = key.into();
        relations.keyed(&self.layout, &self.table, &mut state.events, (&key, row), None)?;
        relations.came(&self.table, &mut state.events, (&key, row), None, eval)
    }

    /// Looks at some of what foreign keys have to look at, where it has become much.
    pub async fn settle_some(&self, txn: &mut Txn, state: &mut WriteState) -> Result<()> {
        match &self.relations {
            Some(relations) => relations.settle_some(txn, &mut state.events).await,
            None => Ok(()),
        }
    }

    /// Deletes the entry that a row, given by its encoded primary key, has in an index, given by position.
    async fn delete_entry(
        &self,
        txn: &mut Txn,
        (position, kind): (usize, EntryKind),
        entry: &[u8],
        primary_key: &[u8],
    ) -> Result<()> {
        match kind {
            EntryKind::Absent => return Ok(()),
            // Others may wait to insert the same columns: the key is locked like the row.
            EntryKind::Unique => {
                txn.get_for_update(entry).await?;
                if !self.may_take(txn, position, entry, primary_key).await? {
                    return Ok(());
                }
            }
            EntryKind::Plain => {}
        }
        txn.delete(Bytes::copy_from_slice(entry)).await?;
        Ok(())
    }

    /// Whether a unique entry, which is locked, is no other row's. As long as an index is being filled, another row may have come
    /// first with the key of one that has no entry yet.
    async fn may_take(
        &self,
        txn: &mut Txn,
        position: usize,
        entry: &[u8],
        primary_key: &[u8],
    ) -> Result<bool> {
        if !self.table.indexes[position].is_incomplete {
            return Ok(true);
        }
        Ok(txn.get_newest(entry).await?.is_none_or(|there| there[..] == *primary_key))
    }

    /// The error for a row whose key in an index is taken.
    pub fn unique_violation(&self, position: usize, row: &[Datum], text: &TextContext) -> SqlError {
        self.key_violation(position, row, row, text)
    }

    /// Whether two rows, whose keys in an index begin alike, cannot be together: the operators of all its parts hold.
    pub fn excludes(
        &self,
        position: usize,
        row: &[Datum],
        other: &[Datum],
        eval: &EvalContext,
    ) -> Result<bool> {
        let index = &self.table.indexes[position];
        if !index.excludes_others() {
            return Ok(true);
        }
        let layout = &self.layout.indexes[position];
        let (own, others) = (layout.values(row)?, layout.values(other)?);
        for (part, pair) in index.columns.iter().zip(own.into_iter().zip(others)) {
            let ty = part.ty(&self.table);
            let operator = conflict_operator(part.conflict, ty.kind).ok_or_else(|| {
                SqlError::new(SqlState::INTERNAL, "an exclusion constraint without its operator")
            })?;
            let holds = operator.call(eval, &[ty, ty, TypeKind::Bool.into()], &[pair.0, pair.1])?;
            if holds.as_bool() != Some(true) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The error for a row that has the key of another, or one that excludes it.
    pub fn key_violation(
        &self,
        position: usize,
        row: &[Datum],
        other: &[Datum],
        text: &TextContext,
    ) -> SqlError {
        let index = &self.table.indexes[position];
        let key = describe_key(&self.table, &self.layout, position, row, text);
        let mut error = if index.late.is_some_and(|late| late.exclusion) {
            let message = format!("conflicting key value violates exclusion constraint \"{}\"", index.name);
            let existing = describe_key(&self.table, &self.layout, position, other, text);
            let detail = format!("Key {key} conflicts with existing key {existing}.");
            SqlError::new(SqlState::EXCLUSION_VIOLATION, message).detail(detail)
        } else {
            let message = format!("duplicate key value violates unique constraint \"{}\"", index.name);
            SqlError::new(SqlState::UNIQUE_VIOLATION, message).detail(format!("Key {key} already exists."))
        };
        let fields = error.fields_mut();
        fields.schema = text.schema_name(self.table.schema);
        fields.table = Some(self.table.name.clone());
        fields.constraint = Some(index.name.clone());
        let mut columns = self.table.columns.iter().enumerate();
        let is_in_key = |at: usize| index.uses(&self.table, at) && !index.included.contains(&at);
        if columns.any(|(at, column)| is_in_key(at) && !self.may_see(column, text)) {
            fields.detail = None;
        }
        self.discreet(error)
    }
}

/// A row's values as PostgreSQL shows them in details.
fn describe_row(row: &[(&ColumnDesc, &Datum)], text: &TextContext) -> String {
    const LONGEST: usize = 64;
    let values = row.iter().map(|(column, value)| match text_for_message(value, column.ty, text) {
        None => "null".to_owned(),
        Some(shown) if shown.len() <= LONGEST => shown.to_string(),
        Some(shown) => {
            let mut end = LONGEST;
            while !shown.is_char_boundary(end) {
                end -= 1;
            }
            format!("{}...", &shown[..end])
        }
    });
    values.collect::<Vec<_>>().join(", ")
}

/// Writes entries of an inverted index.
async fn put_all(txn: &mut Txn, keys: impl IntoIterator<Item = Bytes>) -> Result<()> {
    for key in keys {
        txn.put(key, Bytes::new()).await?;
    }
    Ok(())
}

/// Removes entries of an inverted index.
async fn delete_all(txn: &mut Txn, keys: impl IntoIterator<Item = Bytes>) -> Result<()> {
    for key in keys {
        txn.delete(key).await?;
    }
    Ok(())
}

/// What a unique key has, written by whomever. It is locked where it is free, or `changes`: to be changed.
async fn what_is_there(txn: &mut Txn, key: &[u8], changes: bool) -> Result<Option<Bytes>> {
    let found = if changes { txn.get_newest(key).await } else { txn.get_to_insert(key).await };
    match found.map_err(SqlError::from) {
        Err(mut error) if error.fields().retryable && txn.keeps_to_snapshot() => {
            // A key that was given up since the snapshot is free in PostgreSQL.
            error.fields_mut().is_needless = !Box::pin(txn.is_there_now(key)).await?;
            Err(error)
        }
        found => found,
    }
}

/// `(a, b)=(1, x)`, as in details: the key that a row has in an index.
pub fn describe_key(
    table: &TableDesc,
    layout: &TableLayout,
    position: usize,
    row: &[Datum],
    text: &TextContext,
) -> String {
    let index = &table.indexes[position];
    let parts: Vec<String> = index.columns.iter().map(|part| part_of_key(table, part, true)).collect();
    // It was computed before.
    let values = layout.indexes[position].values(row).unwrap_or_default();
    let shown = |(part, value): (&IndexColumn, &Datum)| {
        let shown = text_for_message(value, part.ty(table), text);
        shown.map_or("null".to_owned(), |s| s.to_string())
    };
    let values: Vec<String> = index.columns.iter().zip(&values).map(shown).collect();
    format!("({})=({})", readable(&parts.join(", "), text), values.join(", "))
}
