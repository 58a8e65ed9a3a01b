//! Writes a row together with its index entries, and enforces the table's constraints.
//!
//! The [`pipeline`](super::pipeline) calls a [`TableWriter`] for each row. It checks NOT NULL,
//! CHECK, partition and unique constraints immediately, and queues foreign key and deferrable
//! checks in the statement's [`WriteState`].

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_sql_catalog::activity::{RowChange, TableKey};
use cairn_sql_catalog::change_log::{LogLevel, LogTopic};
use cairn_sql_catalog::inheritance_tree::{InheritanceTree, TreeMember};
use cairn_sql_catalog::key_text::format_key_column;
use cairn_sql_catalog::rowenc::entry_batch::EntryBatch;
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_catalog::rowenc::large_value::has_references;
use cairn_sql_catalog::rowenc::layout::{EntryKind, IndexLayout, TableLayout};
use cairn_sql_catalog::rowenc::row::xid_of;
use cairn_sql_catalog::{ColumnDesc, IndexColumn, IndexDesc, IndexMethod, TableDesc, conflict_operator};
use cairn_sql_expr::readable::readable;
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_planner::plan::physical::Assignment;
use cairn_sql_planner::plan::{PolicyEvent, WriteConstraints};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TextContext, TypeKind, is_equal, text_for_message};
use cairn_txn::{LockStrength, Locking, Txn};
use hashbrown::HashSet;
use parking_lot::Mutex;

use super::bulk::HeldTerms;
use super::foreign_key::{ForeignKeyChecks, StatementEvents, TableKeyConstraints};
use super::large_values::LockedRow;
use super::policies::PolicyChecks;
use super::triggers::{TableTriggers, TriggerOp, after_statement};
use crate::Context;
use crate::partitions::{MemberWriters, WriteTarget};

/// A table with its compiled constraints, ready for writing.
#[derive(Debug)]
pub struct TableWriter {
    pub table: Arc<TableDesc>,
    pub layout: Arc<TableLayout>,
    /// Position of the hidden row ID column, if there is one.
    pub row_id_column: Option<usize>,
    /// Set if a replication slot can decode the table's changes.
    pub(super) log_topic: Option<LogTopic>,
    log_level: LogLevel,
    /// Positions of NOT NULL columns.
    pub(super) not_null: Vec<usize>,
    /// Positions of the columns that updates assign.
    pub(super) assigned: Vec<usize>,
    /// Positions of the columns whose out-of-line values the statement need not load
    /// ([`super::omitted_columns`]).
    pub(crate) omitted: Vec<usize>,
    /// The omitted columns whose assignment may select the old value, each with the condition under
    /// which it does. The condition is over the same row as the assignment.
    pub(super) retentions: Vec<(usize, Program)>,
    /// Positions of columns that the statement's updates are known not to change.
    pub(super) unchanged: Vec<usize>,
    /// Columns of the unique keys that foreign keys can reference.
    key_columns: Vec<usize>,
    /// Position and expression of each stored generated column.
    generated: Vec<(usize, Program)>,
    /// The same for each virtual generated column that is NOT NULL.
    virtual_not_null: Vec<(usize, Program)>,
    /// Name and condition of each CHECK constraint, if none calls a user-defined function.
    checks: Vec<(String, Program)>,
    /// All CHECK constraints, if any of them calls a user-defined function. See
    /// [`TableWriter::check_routine_constraints`].
    routine_checks: Vec<(String, Program)>,

    /// The checks of policies and views. Set only for the table that the statement names.
    policies: Option<PolicyChecks>,
    /// Whether row security applies to the statement's target table, so that errors must not reveal
    /// row values.
    hides_values: bool,
    /// Foreign keys from and to the table, and its deferrable keys.
    pub(crate) key_constraints: Option<TableKeyConstraints>,
    pub triggers: Option<Arc<TableTriggers>>,
    /// Writers for the partitions or child tables, if the statement also changes those.
    pub members: Option<Arc<MemberWriters>>,
    /// The table that the statement names. Differs from `table` for a partition or child table.
    root: Arc<TableDesc>,
    /// If the statement names a partition directly: the partitioned table and the partition's
    /// position in it.
    partition_of: Option<(Arc<InheritanceTree>, usize)>,
}

/// What distinguishes one write operation from others that the same statement applies to the same
/// table, through WITH, rules or foreign key actions.
#[derive(Clone, Debug, Default)]
pub struct WriteOperation {
    /// Its checks, as indexes into [`WriteConstraints::policies`].
    checks: Range<usize>,
    /// Positions of the columns that SET assigns. They select the `UPDATE OF` triggers.
    assigned: Vec<usize>,
}

impl WriteOperation {
    /// Describes an operation. The assignments refer to the columns of the table that it names.
    pub fn new<'a>(
        checks: &Range<usize>,
        assignments: impl IntoIterator<Item = &'a Assignment>,
    ) -> WriteOperation {
        let assigned = assignments.into_iter().map(|assignment| assignment.column).collect();
        WriteOperation { checks: checks.clone(), assigned }
    }
}

/// A [`WriteState`] shared by the data-modifying nodes of a statement. One node at a time holds it.
#[derive(Clone)]
pub struct SharedWriteState(Arc<Mutex<Option<Box<WriteState>>>>);

impl SharedWriteState {
    pub fn new(state: WriteState) -> SharedWriteState {
        SharedWriteState(Arc::new(Mutex::new(Some(Box::new(state)))))
    }

    /// Takes the state for writing. Panics if another node holds it.
    pub fn take(&self) -> Box<WriteState> {
        self.0.lock().take().expect("only one node holds the write state, and none runs after an error")
    }

    /// Returns the state taken by [`SharedWriteState::take`].
    pub fn put(&self, state: Box<WriteState>) {
        *self.0.lock() = Some(state);
    }
}

/// The record of a statement's writes that its later writes and end-of-statement checks need.
#[derive(Debug, Default)]
pub struct WriteState {
    /// Whether the statement may read the table that it writes. If not, each inserted row is made
    /// visible to the statement immediately. Otherwise only uniqueness checks see its writes.
    pub(super) reads_own_table: bool,
    /// Keys of the rows already changed. A statement changes each row at most once.
    changed: HashSet<Bytes>,
    /// Whether the statement has several data-modifying nodes. Rows are then written individually,
    /// so that each node sees which rows the others changed.
    pub is_shared: bool,
    /// Whether a recheck has followed a row to a new key.
    pub(super) has_followed_rows: bool,
    /// Bytes charged to the statement's memory account.
    pub reserved_bytes: usize,
    /// Events for the constraint checks and AFTER triggers at the end of the statement.
    pub events: StatementEvents,
    /// Set while an INSERT holds back its entries in GIN indexes.
    pub(super) held_terms: Option<HeldTerms>,
    key: Vec<u8>,
    entry: Vec<u8>,
    old_entry: Vec<u8>,
}

impl WriteState {
    pub fn new(reads_own_table: bool) -> WriteState {
        WriteState { reads_own_table, ..WriteState::default() }
    }

    /// Creates the state for a statement with several data-modifying nodes.
    pub fn shared() -> WriteState {
        WriteState { is_shared: true, ..WriteState::new(true) }
    }

    /// Records that a data-modifying node has finished, and queues its AFTER STATEMENT triggers for
    /// `events`.
    pub fn end_operation(&mut self, writer: &TableWriter, events: &'static [TriggerOp]) {
        writer.queue_after_statement(&mut self.events, events, None);
        if self.is_shared {
            self.events.end_operation();
        }
    }

    /// Runs the end-of-statement work: first foreign keys and deferrable constraints, then AFTER
    /// triggers.
    pub async fn finish(
        &mut self,
        cx: &mut Context<'_>,
        foreign_keys: Option<&Arc<ForeignKeyChecks>>,
    ) -> Result<()> {
        if let Some(foreign_keys) = foreign_keys {
            foreign_keys.run_checks(cx, &mut self.events).await?;
        }
        cx.txn.finish_expected_locks().await?;
        after_statement(cx, &mut self.events).await
    }

    /// Marks a row as changed by this statement. Returns false if it already was.
    pub fn mark_changed(&mut self, row_key: &[u8]) -> bool {
        self.changed.insert(Bytes::copy_from_slice(row_key))
    }

    /// Reverts [`WriteState::mark_changed`] for a row that a BEFORE trigger or a recheck has
    /// skipped.
    pub(super) fn unmark_changed(&mut self, row_key: &[u8]) {
        self.changed.remove(row_key);
    }

    /// Returns true if the row is marked as changed by this statement.
    pub fn has_changed(&self, row_key: &[u8]) -> bool {
        self.changed.contains(row_key)
    }

    /// Returns the estimated memory usage in bytes.
    pub fn memory(&self) -> usize {
        self.changed.len() * 96 + self.events.memory()
    }
}

impl TableWriter {
    /// Creates a writer that enforces the table's constraints in `rules`.
    pub fn new(table: Arc<TableDesc>, rules: &WriteConstraints) -> Result<TableWriter> {
        TableWriter::with_assigned(table, rules, &[])
    }

    /// Creates a writer whose updates assign the columns at these positions.
    fn with_assigned(
        table: Arc<TableDesc>,
        rules: &WriteConstraints,
        assigned: &[usize],
    ) -> Result<TableWriter> {
        table.indexes.iter().try_for_each(|index| index.check_collation_version(&table))?;
        let not_null = table
            .columns
            .iter()
            .enumerate()
            .filter(|(_, c)| c.not_null_constraint.is_some() && !c.is_virtual());
        let not_null = not_null.map(|(i, _)| i).collect();
        let is_key = |index: &&IndexDesc| index.unique && index.predicate.is_none() && index.is_plain();
        let key_columns = table.indexes.iter().filter(is_key);
        let key_columns = key_columns.flat_map(|index| index.positions()).collect();
        let layout = Arc::new(TableLayout::new(&table));
        let row_id_column = table.columns.iter().position(|c| c.hidden);
        let checks = rules.tables.get(&table.id).into_iter().flat_map(|rules| &rules.checks);
        let checks = checks.map(|(name, condition)| Ok((name.clone(), Program::compile(condition)?)));
        let checks = checks.collect::<Result<Vec<_>>>()?;
        // The constraints stay in one list, because they are checked in the order of their names.
        let calls_routines = checks.iter().any(|(_, check)| check.calls_routines());
        let (routine_checks, checks) =
            if calls_routines { (checks, Vec::new()) } else { (Vec::new(), checks) };
        let key_constraints = TableKeyConstraints::new(&table, rules)?;
        let functions = &rules.trigger_functions;
        let triggers = rules
            .tables
            .get(&table.id)
            .map(|rules| TableTriggers::new(rules, functions, assigned))
            .transpose()?
            .flatten();
        let partition_of = rules.partition_roots.iter().find(|(id, ..)| *id == table.id);
        let partition_of = partition_of.map(|(_, tree, member)| (tree.clone(), *member));
        let (mut generated, mut virtual_not_null) = (Vec::new(), Vec::new());
        for (position, column) in table.columns.iter().enumerate() {
            let Some(expression) = &column.generated else { continue };
            let value = expression.to_scalar(&table).ok_or_else(|| {
                SqlError::new(SqlState::INTERNAL, "expression of a generated column is not bound")
            })?;
            if !expression.is_virtual {
                generated.push((position, Program::compile(&value)?));
            } else if column.not_null_constraint.is_some() {
                virtual_not_null.push((position, Program::compile(&value)?));
            }
        }
        Ok(TableWriter {
            root: table.clone(),
            log_topic: rules.log_topic(table.id),
            log_level: rules.log_level,
            table,
            layout,
            row_id_column,
            not_null,
            assigned: assigned.to_vec(),
            omitted: Vec::new(),
            retentions: Vec::new(),
            unchanged: Vec::new(),
            key_columns,
            generated,
            virtual_not_null,
            checks,
            routine_checks,

            policies: None,
            hides_values: false,
            key_constraints,
            triggers,
            members: None,
            partition_of,
        })
    }

    pub fn column_kind(&self, column: usize) -> TypeKind {
        self.table.columns[column].ty.kind
    }

    /// Returns the positions of the columns that a DELETE does not need to read.
    pub fn columns_unused_by_delete(&self) -> Vec<usize> {
        let needs_all_columns =
            self.triggers.is_some() || self.key_constraints.is_some() || self.members.is_some();
        if needs_all_columns || self.table.is_view() || self.log_topic.is_some() {
            return Vec::new();
        }
        let secondary = || self.table.indexes.iter().skip(1);
        let is_unused = |column: &usize| !secondary().any(|index| index.uses(&self.table, *column));
        (0..self.table.columns.len()).filter(is_unused).collect()
    }

    /// Returns the row lock strength for an update of the columns selected by `is_changed`.
    /// Changing a key needs an exclusive lock, because other rows may reference it.
    pub fn update_lock_strength(&self, is_changed: impl Fn(usize) -> bool) -> LockStrength {
        match self.key_columns.iter().any(|column| is_changed(*column)) {
            true => LockStrength::Exclusive,
            false => LockStrength::NO_KEY_UPDATE,
        }
    }

    /// Returns the row lock strength for replacing `old` with `new`, or for deleting it if `new` is
    /// `None`.
    pub fn change_lock_strength(&self, old: &[Datum], new: Option<&[Datum]>) -> LockStrength {
        match new {
            Some(new) => self.update_lock_strength(|column_index| {
                !is_equal(&old[column_index], &new[column_index], self.column_kind(column_index))
            }),
            None => LockStrength::Exclusive,
        }
    }

    pub(super) fn compute_generated(&self, row: &mut [Datum], eval: &EvalContext) -> Result<()> {
        for (position, value) in &self.generated {
            row[*position] = value.eval_row(eval, row)?;
        }
        self.layout.update_row_id(row);
        Ok(())
    }

    /// Returns whether a new row has no effect but its index entries, so that any thread may call
    /// [`TableWriter::encode_insert`] for it, even twice.
    pub(crate) fn is_parallel_safe(&self) -> bool {
        !self.table.is_partitioned()
            && self.log_topic.is_none()
            && self.policies.is_none()
            && self.key_constraints.is_none()
            && self.triggers.is_none()
            && self.routine_checks.is_empty()
            && !self.checks.iter().any(|(_, condition)| condition.is_volatile())
    }

    /// Completes and checks a new row, and adds its entries with `tag` to `entries`. Requires
    /// [`TableWriter::is_parallel_safe`].
    pub(crate) fn encode_insert(
        &self,
        row: &mut Vec<Datum>,
        row_id: u64,
        eval: &EvalContext,
        tag: u64,
        entries: &mut EntryBatch,
    ) -> Result<()> {
        WriteTarget::new(self, None)?.adopt_row(row, row_id);
        self.compute_generated(row, eval)?;
        self.check_row(row, eval)?;
        self.assert_storable(row);
        entries.add(&self.layout, 0..self.layout.indexes.len(), row, (eval.xid(), &eval.text), tag)
    }

    /// Creates a writer for a table and its partitions or child tables.
    pub fn with_members(
        table: Arc<TableDesc>,
        rules: &Arc<WriteConstraints>,
        operation: WriteOperation,
    ) -> Result<TableWriter> {
        let mut writer = TableWriter::with_assigned(table, rules, &operation.assigned)?;

        writer.members = MemberWriters::new(writer.table.id, rules, operation);
        Ok(writer)
    }

    /// Creates a writer for the target table of a statement, including its row security checks.
    pub fn for_statement(
        table: Arc<TableDesc>,
        rules: &Arc<WriteConstraints>,
        operation: WriteOperation,
    ) -> Result<TableWriter> {
        let policies = PolicyChecks::new(&rules.policies[operation.checks.clone()])?;
        let mut writer = TableWriter::with_members(table, rules, operation)?;
        (writer.policies, writer.hides_values) = (policies, rules.has_policies_on(writer.table.id));
        Ok(writer)
    }

    /// Creates a writer for one member of the target table's inheritance tree.
    pub fn for_member(
        tree: &InheritanceTree,
        member: usize,
        rules: &WriteConstraints,
        operation: &WriteOperation,
    ) -> Result<TableWriter> {
        let TreeMember { table, columns, .. } = &tree.members[member];
        let assigned: Vec<usize> =
            operation.assigned.iter().filter_map(|column_index| columns[*column_index]).collect();
        let mut writer = TableWriter::with_assigned(table.clone(), rules, &assigned)?;
        writer.root = tree.table.clone();
        writer.hides_values = rules.has_policies_on(tree.table.id);
        Ok(writer)
    }

    /// Checks the NOT NULL, CHECK and partition constraints. If a CHECK constraint calls a
    /// user-defined function, [`TableWriter::check_routine_constraints`] handles the CHECK
    /// constraints instead.
    pub fn check_row(&self, row: &[Datum], eval: &EvalContext) -> Result<()> {
        self.check_not_null(row, eval)?;
        self.check_conditions(row, eval)
    }

    /// Like [`TableWriter::check_row`], without the NOT NULL constraints of stored columns.
    pub(super) fn check_conditions(&self, row: &[Datum], eval: &EvalContext) -> Result<()> {
        for (column, value) in &self.virtual_not_null {
            if value.eval_row(eval, row)?.is_null() {
                return Err(self.not_null_violation(*column, row, &eval.text));
            }
        }
        for (name, condition) in &self.checks {
            if matches!(condition.eval_row(eval, row)?, Datum::Bool(false)) {
                return Err(self.check_violation(name, row, &eval.text));
            }
        }
        self.check_partition_bounds(row, eval)
    }

    fn check_not_null(&self, row: &[Datum], eval: &EvalContext) -> Result<()> {
        for column in &self.not_null {
            if row[*column].is_null() {
                return Err(self.not_null_violation(*column, row, &eval.text));
            }
        }
        Ok(())
    }

    /// Fails if the statement names a partition directly and the row is outside its bounds.
    fn check_partition_bounds(&self, row: &[Datum], eval: &EvalContext) -> Result<()> {
        let Some((tree, position)) = &self.partition_of else { return Ok(()) };
        if tree.row_fits_partition(*position, row, eval) {
            return Ok(());
        }
        let root = &self.root;
        let message = format!("new row for relation \"{}\" violates partition constraint", root.name);
        let mut error =
            self.with_failing_row(SqlError::new(SqlState::CHECK_VIOLATION, message), row, &eval.text);
        let fields = error.fields_mut();
        fields.schema = eval.text.schema_name(root.schema);
        fields.table = Some(root.name.clone());
        Err(error)
    }

    /// If a CHECK constraint calls a user-defined function, checks the NOT NULL constraints and
    /// then all CHECK constraints, as PostgreSQL does. The caller must do this before it writes the
    /// row.
    pub(super) async fn check_routine_constraints(&self, cx: &mut Context<'_>, row: &[Datum]) -> Result<()> {
        if self.routine_checks.is_empty() {
            return Ok(());
        }
        self.check_not_null(row, cx.eval)?;
        for (name, condition) in &self.routine_checks {
            if matches!(cx.evaluate(condition, row).await?, Datum::Bool(false)) {
                return Err(self.check_violation(name, row, &cx.eval.text));
            }
        }
        Ok(())
    }

    /// Returns true if written rows are checked WITH CHECK OPTION.
    pub fn has_view_checks(&self) -> bool {
        self.policies.as_ref().is_some_and(PolicyChecks::has_view_checks)
    }
}

impl WriteTarget<'_> {
    /// Computes the generated columns of an updated row, except those whose inputs cannot have
    /// changed. Such inputs may be omitted.
    pub(super) fn recompute_generated(self, row: &mut [Datum], eval: &EvalContext) -> Result<()> {
        for (position, value) in &self.writer.generated {
            let in_root = self.member().map_or(Some(*position), |member| member.root_position(*position));
            if in_root.is_none_or(|column| !self.root.unchanged.contains(&column)) {
                row[*position] = value.eval_row(eval, row)?;
            }
        }
        self.writer.layout.update_row_id(row);
        Ok(())
    }

    /// Runs the checks of policies or views for `moment` on a row of this table.
    pub async fn check_policies(
        self,
        cx: &mut Context<'_>,
        moment: PolicyEvent,
        row: &[Datum],
    ) -> Result<()> {
        match &self.root.policies {
            // Box the future, so that writes without policies do not pay for its size.
            Some(policies) => Box::pin(policies.check(self, cx, moment, row)).await,
            None => Ok(()),
        }
    }
}

impl TableWriter {
    /// Returns true if written rows are checked against policies or views.
    pub fn has_policies(&self) -> bool {
        self.policies.is_some()
    }

    fn check_violation(&self, name: &str, row: &[Datum], text: &TextContext) -> SqlError {
        let message =
            format!("new row for relation \"{}\" violates check constraint \"{name}\"", self.table.name);
        let mut error = self.with_failing_row(SqlError::new(SqlState::CHECK_VIOLATION, message), row, text);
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
        let mut error =
            self.with_failing_row(SqlError::new(SqlState::NOT_NULL_VIOLATION, message), row, text);
        let fields = error.fields_mut();
        fields.schema = text.schema_name(self.table.schema);
        fields.table = Some(self.table.name.clone());
        fields.column = Some(name.clone());
        error
    }

    /// Adds the "Failing row contains" detail to an error, limited to the columns that the role may
    /// read.
    pub(super) fn with_failing_row(&self, error: SqlError, row: &[Datum], text: &TextContext) -> SqlError {
        let shown = || self.table.columns.iter().zip(row).filter(|(column, _)| !column.hidden);
        let visible: Vec<_> = shown().filter(|(column, _)| self.may_see(column, text)).collect();
        let values = describe_row(&visible, text);
        let detail = match visible.len() {
            count if count == shown().count() => format!("Failing row contains ({values})."),
            0 => return error,
            _ => {
                let names: Vec<&str> = visible.iter().map(|(column, _)| column.name.as_str()).collect();
                format!("Failing row contains ({}) = ({values}).", names.join(", "))
            }
        };
        self.redact(error.detail(detail))
    }

    /// Returns true if the role may read the column in the table that the statement names.
    fn may_see(&self, column: &ColumnDesc, text: &TextContext) -> bool {
        let root =
            self.root.columns.iter().find(|root| root.name == column.name && root.hidden == column.hidden);
        match root {
            Some(root) => text.can_read_column(self.root.id, root.attnum),
            None => text.can_read_column(self.table.id, column.attnum),
        }
    }

    /// Removes the error's detail if row security applies, because it would reveal row values.
    pub(crate) fn redact(&self, mut error: SqlError) -> SqlError {
        if self.hides_values {
            error.fields_mut().detail = None;
        }
        error
    }

    /// Finds an existing row that conflicts with `row` in a unique index. Returns the index
    /// position and that row's encoded primary key. `arbiters` restricts the indexes to check.
    /// Locks keys as described for [`read_unique_key`]. `update_lock` is the strength with which the
    /// caller will lock the row, if it updates it.
    pub async fn find_conflict(
        &self,
        txn: &mut Txn,
        state: &mut WriteState,
        row: &[Datum],
        arbiters: Option<&[usize]>,
        update_lock: Option<LockStrength>,
        text: &TextContext,
    ) -> Result<Option<(usize, Bytes)>> {
        let will_update = update_lock.is_some();
        let is_arbiter = |position: usize| arbiters.is_none_or(|arbiters| arbiters.contains(&position));
        let mut key = std::mem::take(&mut state.key);
        key.clear();
        self.layout.row_key(row, &mut key)?;
        let primary_key = Bytes::copy_from_slice(&key[PREFIX_LEN..]);
        let taken = is_arbiter(0)
            && self.checks_row_keys()
            && read_unique_key(txn, &key, will_update).await?.is_some();
        state.key = key;
        if taken {
            return Ok(Some((0, primary_key)));
        }
        for (position, index) in self.layout.indexes.iter().enumerate().skip(1) {
            if !index.unique || !is_arbiter(position) {
                continue;
            }
            let mut entry = Vec::with_capacity(32);
            if index.encode_entry(row, &primary_key, text, &mut entry)? != EntryKind::Unique {
                continue;
            }
            let row_of = |primary_key: &[u8]| self.layout.key_of_row(primary_key);
            let found = match update_lock {
                Some(strength) => txn.get_entry_to_update(&entry, &row_of, strength).await,
                None => txn.get_to_insert(&entry).await,
            };
            if let Some(other) = mark_spurious(txn, &entry, found.map_err(SqlError::from)).await? {
                if self.table.indexes_after_snapshot.contains(&index.id) {
                    // Only the row itself shows whether the snapshot contains it.
                    read_unique_key(txn, &self.layout.key_of_row(&other), will_update).await?;
                }
                return Ok(Some((position, other)));
            }
        }
        Ok(None)
    }

    /// Inserts a row. Its hidden row ID, if any, must already be set. Fires no triggers.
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
        let outcome = self.insert_with_key(txn, state, row, eval, &mut key).await;
        state.key = key;
        outcome
    }

    async fn insert_with_key(
        &self,
        txn: &mut Txn,
        state: &mut WriteState,
        row: &[Datum],
        eval: &EvalContext,
        key: &mut Vec<u8>,
    ) -> Result<()> {
        self.assert_storable(row);
        self.layout.row_key(row, key)?;
        if self.checks_row_keys() && txn.is_duplicate_key(key).await? {
            return Err(self.unique_violation(0, row, &eval.text));
        }
        let key = Bytes::copy_from_slice(key);
        for (position, index) in self.layout.indexes.iter().enumerate().skip(1) {
            match index.inverted_keys(row, &key[PREFIX_LEN..], &eval.text)? {
                Some(keys) => {
                    let index = &self.table.indexes[position];
                    if let Some(held) = &mut state.held_terms
                        && index.method == IndexMethod::Gin
                        && !index.is_incomplete
                    {
                        held.add(keys);
                        continue;
                    }
                    for key in keys {
                        self.put_new_entry(txn, position, key, Bytes::new()).await?;
                    }
                }
                None => self.insert_entry(txn, state, position, index, row, &key[PREFIX_LEN..], eval).await?,
            }
        }
        let mut value = Vec::with_capacity(64);
        if !self.layout.small_row_value(row, eval.xid(), &mut value)? {
            let absent = LockedRow::new(&key, None);
            value = self.write_large_values(txn, absent, &key, (row, &[]), eval.xid()).await?;
        }
        if let Some(key_constraints) = &self.key_constraints {
            key_constraints.queue_reference_checks(
                &self.table,
                &mut state.events,
                (&key, row),
                None,
                eval,
            )?;
            key_constraints.queue_key_checks(
                &self.layout,
                &self.table,
                &mut state.events,
                (&key, row),
                None,
                &eval.text,
            )?;
        }
        if txn.writes.may_have_deleted_row(self.table.id, &key) {
            txn.forward_row(&key, &[]).await?;
        }
        self.log_change(txn, None, Some(row), &eval.text)?;
        txn.put(key, value.into()).await?;
        RowChange::Insert.count(txn, TableKey::of(&self.table), 1);
        if !state.reads_own_table {
            txn.writes.advance_command();
        }
        Ok(())
    }

    /// Returns whether an insertion must lock and check its row key. A hidden row ID is always
    /// unique, and a prefixed key is unique if its primary key is. Locking both of those could
    /// deadlock with ON CONFLICT, which begins with the primary key.
    pub(super) fn checks_row_keys(&self) -> bool {
        self.row_id_column.is_none() && !self.table.has_prefixed_key()
    }

    /// Returns true if a new row can violate a unique key. A hidden row ID cannot conflict.
    pub fn has_unique_keys(&self) -> bool {
        self.row_id_column.is_none() || self.layout.indexes.iter().skip(1).any(|index| index.unique)
    }

    /// Asserts that scans will find a new row, and that it cannot overwrite another for lack of a
    /// hidden row ID.
    pub(crate) fn assert_storable(&self, row: &[Datum]) {
        assert!(self.table.has_rows() && !self.table.is_partitioned(), "the table has no storage");
        if let Some(hidden) = self.row_id_column {
            assert!(matches!(row[hidden], Datum::Int8(_)), "the hidden row ID must be set before insertion");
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
        let kind = index.encode_entry(row, primary_key, &eval.text, &mut entry)?;
        if kind == EntryKind::Unique && txn.is_duplicate_key(&entry).await? {
            return Err(self.unique_violation(position, row, &eval.text));
        }
        let key = Bytes::copy_from_slice(&entry);
        state.entry = entry;
        if kind == EntryKind::Absent {
            return Ok(());
        }
        Ok(self.put_new_entry(txn, position, key, IndexLayout::entry_value(kind, primary_key)).await?)
    }

    /// Writes a new row's entry for the index at `position`.
    pub(super) async fn put_new_entry(
        &self,
        txn: &mut Txn,
        position: usize,
        key: Bytes,
        value: Bytes,
    ) -> std::result::Result<(), cairn_txn::TxnError> {
        // An entry exists only together with its row, except in these indexes.
        let may_exist = self.layout.indexes[position].is_vector || self.table.indexes[position].is_incomplete;
        if may_exist { txn.put(key, value).await } else { txn.put_new(key, value).await }
    }

    /// Replaces a row. The caller has locked it for the columns that the statement assigns. The
    /// lock is upgraded here if triggers or generated columns have changed a key.
    pub(super) async fn update(
        &self,
        txn: &mut Txn,
        state: &mut WriteState,
        old: &[Datum],
        locked: LockedRow<'_>,
        (new, retained): (&[Datum], &[usize]),
        eval: &EvalContext,
    ) -> Result<()> {
        let (old_key, kept) = (locked.key, self.kept_values(locked, old, retained)?);
        if kept.is_empty() {
            self.check_row(new, eval)?;
        } else {
            self.check_partial_row(txn, locked, (new, &kept), eval).await?;
        }
        let changes_key = self.change_lock_strength(old, Some(new)) == LockStrength::Exclusive;
        if changes_key {
            txn.lock_row(old_key, LockStrength::Exclusive).await?;
        }
        let mut key = std::mem::take(&mut state.key);
        key.clear();
        self.layout.row_key(new, &mut key)?;
        let moved = key != old_key;
        if moved && txn.is_duplicate_key(&key).await? {
            return Err(self.unique_violation(0, new, &eval.text));
        }
        for (position, index) in self.layout.indexes.iter().enumerate().skip(1) {
            // A statement loads the columns of every index that it may change.
            if kept.iter().any(|(column, _)| self.table.indexes[position].uses(&self.table, *column)) {
                continue;
            }
            let change = index.inverted_change(
                (old, &old_key[PREFIX_LEN..]),
                (new, &key[PREFIX_LEN..]),
                &eval.text,
            )?;
            if let Some([removed_keys, added_keys]) = change {
                delete_all(txn, removed_keys).await?;
                put_all(txn, added_keys).await?;
                continue;
            }
            let (mut old_entry, mut entry) =
                (std::mem::take(&mut state.old_entry), std::mem::take(&mut state.entry));
            old_entry.clear();
            entry.clear();
            let old_kind = index.encode_entry(old, &old_key[PREFIX_LEN..], &eval.text, &mut old_entry)?;
            let kind = index.encode_entry(new, &key[PREFIX_LEN..], &eval.text, &mut entry)?;
            if old_entry == entry {
                if moved && kind == EntryKind::Unique {
                    let value = IndexLayout::entry_value(kind, &key[PREFIX_LEN..]);
                    txn.get_locked(&entry, Locking::rechecked(LockStrength::Exclusive)).await?;
                    if !self.owns_entry(txn, position, &entry, &old_key[PREFIX_LEN..]).await? {
                        return Err(self.unique_violation(position, new, &eval.text));
                    }
                    txn.put(Bytes::copy_from_slice(&entry), value).await?;
                }
            } else {
                if kind == EntryKind::Unique && txn.is_duplicate_key(&entry).await? {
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
        if moved && txn.writes.may_have_deleted_row(self.table.id, &key) {
            txn.forward_row(&key, &[]).await?;
        }
        if moved || changes_key {
            txn.forward_row(old_key, &key).await?;
        }
        if moved {
            txn.delete(Bytes::copy_from_slice(old_key)).await?;
        }
        let new_key = Bytes::copy_from_slice(&key);
        state.key = key;
        let mut value = Vec::with_capacity(64);
        if has_references(locked.stored) || !self.layout.small_row_value(new, eval.xid(), &mut value)? {
            value = self.write_large_values(txn, locked, &new_key, (new, &kept), eval.xid()).await?;
        }
        if let Some(key_constraints) = &self.key_constraints {
            let (old_row, new_row) = (Some((old_key, old)), (&new_key, new));
            // A trigger can undo a referential action. Like PostgreSQL, notice that in a row that
            // this transaction has written, by checking its keys even if they are unchanged.
            let checked = old_row.filter(|_| self.triggers.is_none() || xid_of(locked.stored) != eval.xid());
            key_constraints.queue_reference_checks(&self.table, &mut state.events, new_row, checked, eval)?;
            key_constraints.queue_key_checks(
                &self.layout,
                &self.table,
                &mut state.events,
                new_row,
                old_row,
                &eval.text,
            )?;
            key_constraints.queue_parent_change(&self.table, &mut state.events, old, Some(new));
        }
        self.log_change(txn, Some(old), Some(new), &eval.text)?;
        txn.put(new_key, value.into()).await?;
        RowChange::Update.count(txn, TableKey::of(&self.table), 1);
        Ok(())
    }

    /// Deletes a row, which the caller must have locked. `new` holds its new values if it is moving
    /// to another partition.
    pub(super) async fn delete(
        &self,
        txn: &mut Txn,
        state: &mut WriteState,
        old: &[Datum],
        locked: LockedRow<'_>,
        new: Option<&[Datum]>,
        text: &TextContext,
    ) -> Result<()> {
        let old_key = locked.key;
        if has_references(locked.stored) {
            locked.delete_chunks(txn, &[]).await?;
        }
        for (position, index) in self.layout.indexes.iter().enumerate().skip(1) {
            if index.is_vector {
                continue;
            }
            if let Some(keys) = index.inverted_keys(old, &old_key[PREFIX_LEN..], text)? {
                delete_all(txn, keys).await?;
                continue;
            }
            let mut entry = std::mem::take(&mut state.entry);
            entry.clear();
            let kind = index.encode_entry(old, &old_key[PREFIX_LEN..], text, &mut entry)?;
            self.delete_entry(txn, (position, kind), &entry, &old_key[PREFIX_LEN..]).await?;
            state.entry = entry;
        }
        if let Some(key_constraints) = &self.key_constraints {
            key_constraints.queue_parent_change(&self.table, &mut state.events, old, new);
        }
        self.log_change(txn, Some(old), None, text)?;
        txn.writes.note_deleted_row(self.table.id, old_key);
        txn.delete(Bytes::copy_from_slice(old_key)).await?;
        RowChange::Delete.count(txn, TableKey::of(&self.table), 1);
        Ok(())
    }

    /// Appends the change of a row to the transaction's log, if the table is logged. Every path
    /// that writes a row must call this (invariant `change-log-follows-writes`).
    #[inline]
    pub(super) fn log_change(
        &self,
        txn: &mut Txn,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
        text: &TextContext,
    ) -> Result<()> {
        let Some(topic) = self.log_topic else { return Ok(()) };
        topic.append_row(txn, self.log_level, &self.table, old, new, text)?;
        if txn.writes.needs_log_anchor() {
            let mut key = Vec::new();
            self.layout.row_key(new.or(old).expect("a change has a row"), &mut key)?;
            txn.writes.set_log_anchor(&key);
        }
        Ok(txn.writes.check_log_space(&txn.db)?)
    }

    /// Queues the constraint checks for a row that is inserted in bulk.
    pub(crate) fn queue_bulk_checks(
        &self,
        state: &mut WriteState,
        row: &[Datum],
        eval: &EvalContext,
    ) -> Result<()> {
        let Some(key_constraints) = &self.key_constraints else { return Ok(()) };
        let mut key = Vec::with_capacity(24);
        self.layout.row_key(row, &mut key)?;
        let key = key.into();
        key_constraints.queue_key_checks(
            &self.layout,
            &self.table,
            &mut state.events,
            (&key, row),
            None,
            &eval.text,
        )?;
        key_constraints.queue_reference_checks(&self.table, &mut state.events, (&key, row), None, eval)
    }

    /// Checks the queued foreign key references now if there are many.
    pub async fn check_references_early(&self, txn: &mut Txn, state: &mut WriteState) -> Result<()> {
        match &self.key_constraints {
            Some(key_constraints) => key_constraints.check_references_early(txn, &mut state.events).await,
            None => Ok(()),
        }
    }

    /// Deletes a row's entry from the index at `position`.
    async fn delete_entry(
        &self,
        txn: &mut Txn,
        (position, kind): (usize, EntryKind),
        entry: &[u8],
        primary_key: &[u8],
    ) -> Result<()> {
        match kind {
            EntryKind::Absent => return Ok(()),
            // Lock the unique key like the row, because other transactions may be waiting to insert
            // the same value.
            EntryKind::Unique => {
                txn.get_locked(entry, Locking::rechecked(LockStrength::Exclusive)).await?;
                if !self.owns_entry(txn, position, entry, primary_key).await? {
                    return Ok(());
                }
            }
            EntryKind::Plain => {}
        }
        txn.delete(Bytes::copy_from_slice(entry)).await?;
        Ok(())
    }

    /// Returns true unless a locked unique entry belongs to another row. While an index is being
    /// backfilled, a new row can take the key of an old row that has no entry yet.
    async fn owns_entry(
        &self,
        txn: &mut Txn,
        position: usize,
        entry: &[u8],
        primary_key: &[u8],
    ) -> Result<bool> {
        if !self.table.indexes[position].is_incomplete {
            return Ok(true);
        }
        Ok(txn
            .get_locked(entry, Locking::RECHECKED_UPSERT)
            .await?
            .value
            .is_none_or(|owner| owner[..] == *primary_key))
    }

    /// Returns the error for a duplicate key in the index at `position`.
    pub fn unique_violation(&self, position: usize, row: &[Datum], text: &TextContext) -> SqlError {
        self.key_violation(self.table.enforcing_index(position), row, row, text)
    }

    /// Returns true if two rows whose index keys share a prefix conflict. For an exclusion
    /// constraint, the operator of every column must return true.
    pub fn rows_conflict(
        &self,
        position: usize,
        row: &[Datum],
        other: &[Datum],
        eval: &EvalContext,
    ) -> Result<bool> {
        let index = &self.table.indexes[position];
        if !index.has_non_equal_exclusion() {
            return Ok(true);
        }
        let layout = &self.layout.indexes[position];
        let (values, others) = (layout.values(row, &eval.text)?, layout.values(other, &eval.text)?);
        for (part, pair) in index.columns.iter().zip(values.into_iter().zip(others)) {
            let ty = cairn_sql_types::Type::new(part.key_type(&self.table));
            let operator = conflict_operator(part.exclusion_op, ty.kind).ok_or_else(|| {
                SqlError::new(SqlState::INTERNAL, "operator of an exclusion constraint not found")
            })?;
            let holds = operator.call(eval, &[ty, ty, TypeKind::Bool.into()], &[pair.0, pair.1])?;
            if holds.as_bool() != Some(true) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the unique or exclusion violation error for `row`, which conflicts with `other`.
    pub fn key_violation(
        &self,
        position: usize,
        row: &[Datum],
        other: &[Datum],
        text: &TextContext,
    ) -> SqlError {
        let index = &self.table.indexes[position];
        let key = describe_key(&self.table, &self.layout, position, row, text);
        let mut error = if index.deferred_key.is_some_and(|late| late.exclusion) {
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
        let is_in_key = |column_index: usize| {
            index.uses(&self.table, column_index) && !index.included.contains(&column_index)
        };
        if columns.any(|(column_index, column)| is_in_key(column_index) && !self.may_see(column, text)) {
            fields.detail = None;
        }
        self.redact(error)
    }
}

/// Formats a row's values for an error detail, as PostgreSQL does.
fn describe_row(row: &[(&ColumnDesc, &Datum)], text: &TextContext) -> String {
    const MAX_VALUE_BYTES: usize = 64;
    let values = row.iter().map(|(column, value)| match text_for_message(value, column.ty, text) {
        None if column.is_virtual() => "virtual".to_owned(),
        None => "null".to_owned(),
        Some(shown) if shown.len() <= MAX_VALUE_BYTES => shown.to_string(),
        Some(shown) => {
            let mut end = MAX_VALUE_BYTES;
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

/// Returns the latest value of a unique key, regardless of which transaction wrote it. Locks the
/// key if it is absent, or if `will_update` says that the caller will update the row.
async fn read_unique_key(txn: &mut Txn, key: &[u8], will_update: bool) -> Result<Option<Bytes>> {
    let found = if will_update {
        txn.get_locked(key, Locking::RECHECKED_UPSERT).await.map(|found| found.value)
    } else {
        txn.get_to_insert(key).await
    };
    mark_spurious(txn, key, found.map_err(SqlError::from)).await
}

/// Marks a conflict in the read of a unique key if PostgreSQL would not report it.
async fn mark_spurious(txn: &mut Txn, key: &[u8], found: Result<Option<Bytes>>) -> Result<Option<Bytes>> {
    match found {
        Err(mut error) if error.fields().retryable && txn.options.has_strict_snapshot() => {
            // In PostgreSQL, a key that was deleted after the snapshot is free.
            error.fields_mut().is_spurious =
                txn.check_references(&[Bytes::copy_from_slice(key)], Vec::new()).await? == [false];
            Err(error)
        }
        found => found,
    }
}

/// Formats a row's index key as `(a, b)=(1, x)` for an error detail.
pub fn describe_key(
    table: &TableDesc,
    layout: &TableLayout,
    position: usize,
    row: &[Datum],
    text: &TextContext,
) -> String {
    let index = &table.indexes[position];
    let parts: Vec<String> = index.columns.iter().map(|part| format_key_column(table, part, true)).collect();
    // The key has already been computed once, so this does not fail.
    let values = layout.indexes[position].values(row, text).unwrap_or_default();
    let shown = |(part, value): (&IndexColumn, &Datum)| {
        let shown = text_for_message(value, part.ty(table), text);
        shown.map_or("null".to_owned(), |s| s.to_string())
    };
    let values: Vec<String> = index.columns.iter().zip(&values).map(shown).collect();
    format!("({})=({})", readable(&parts.join(", "), text), values.join(", "))
}
