//! The point fast path: statements that read or write a single row by key, without operators or
//! batches.
//!
//! Expressions run as the same programs that the vectorized executor uses, over one row. The
//! buffers belong to the session and are reused across statements. Statements with triggers or
//! user-defined functions do not use this path, so the row write pipeline never skips a row here.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::encoding;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::key::{self, PREFIX_LEN};
use cairn_sql_catalog::rowenc::large_value::{self, StoredRow, has_references};
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::rowenc::row::{AttributeLocation, RowReader, xid_of};
use cairn_sql_expr::{EvalContext, Program, Scalar, SequenceRef, collect_sequences};
use cairn_sql_planner::plan::access::AccessPlan;
use cairn_sql_planner::plan::physical::{Node, Op};
use cairn_sql_planner::plan::{FastPathKind, QueryPlan, WriteConstraints};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind};
use cairn_txn::{LockStrength, Txn, WritePredictor};

use crate::Context;
use crate::dml::expected_locks::predict;
use crate::dml::foreign_key::ForeignKeyChecks;
use crate::dml::modify::{Assignments, apply_assignments, assigned_columns};
use crate::dml::omitted_columns::OmittedOutputs;
use crate::dml::pipeline::{OldRow, RowLock, delete_row, insert_row, update_row};
use crate::dml::writer::{TableWriter, WriteOperation, WriteState};
use crate::length_columns::{length_source, with_length_columns};
use crate::operator::limit::eval_row_count;
use crate::partitions::WriteTarget;
use crate::statistics::scans::ScanCounter;

/// A compiled plan for the point fast path.
pub enum PointPlan {
    /// SELECT by primary key.
    Read(PointRead),
    /// UPDATE by primary key.
    Update(PointUpdate),
    /// DELETE by primary key.
    Delete(PointDelete),
    /// INSERT of one row.
    Insert(PointInsert),
}

/// Per-session buffers that are reused across statements.
#[derive(Default)]
pub struct PointBuffers {
    key: Vec<u8>,
    row: Vec<Datum>,
    out: Vec<Datum>,
}

/// SELECT by primary key.
pub struct PointRead {
    layout: Arc<TableLayout>,
    access: AccessPlan,
    counter: ScanCounter,
    decoder: RowDecoder,
    filter: Option<Program>,
    exprs: Option<Vec<Program>>,
    limit: Option<Program>,
    /// Predicts whether transactions that run this read then update the row.
    write_predictor: Arc<WritePredictor>,
}

/// UPDATE by primary key.
pub struct PointUpdate {
    writer: TableWriter,
    foreign_keys: Option<Arc<ForeignKeyChecks>>,
    access: AccessPlan,
    counter: ScanCounter,
    filter: Option<Program>,
    assignments: Assignments,
    returning: Option<Vec<Program>>,
}

/// DELETE by primary key.
pub struct PointDelete {
    writer: TableWriter,
    foreign_keys: Option<Arc<ForeignKeyChecks>>,
    access: AccessPlan,
    counter: ScanCounter,
    filter: Option<Program>,
    returning: Option<Vec<Program>>,
}

/// INSERT of one row.
pub struct PointInsert {
    writer: TableWriter,
    foreign_keys: Option<Arc<ForeignKeyChecks>>,
    /// One for each column of the table.
    values: Vec<Program>,
    returning: Option<Vec<Program>>,
    sequences: Vec<SequenceRef>,
}

/// Decodes the requested columns of one row into datums.
struct RowDecoder {
    /// For each key element up to the last one needed: its type and its output position.
    key: Vec<(TypeKind, Option<usize>)>,
    /// Table position and output position of each column that is stored in the value.
    values: Vec<(usize, usize)>,
    /// Output position of the complete row key.
    row_key: Option<usize>,
    /// Output position of `xmin`.
    xid: Option<usize>,
    /// Table position and output position of each column of which only the length is needed.
    lengths: Vec<(usize, usize)>,
    width: usize,
}

impl RowDecoder {
    fn new(table: &TableDesc, layout: &TableLayout, columns: &[usize]) -> RowDecoder {
        let mut key: Vec<(TypeKind, Option<usize>)> =
            layout.primary().columns.iter().map(|c| (c.kind, None)).collect();
        let (mut values, mut row_key, mut xid) = (Vec::new(), None, None);
        let mut lengths = Vec::new();
        for (out, column) in columns.iter().enumerate() {
            if let Some(measured) = length_source(table, *column) {
                lengths.push((measured, out));
                continue;
            }
            if *column >= table.columns.len() {
                let target = if *column == table.columns.len() { &mut row_key } else { &mut xid };
                *target = Some(out);
                continue;
            }
            match layout.row.location(*column) {
                AttributeLocation::Key(n) if key[n].1.is_none() => key[n].1 = Some(out),
                // The same key column is requested twice. The planner does not produce this.
                AttributeLocation::Key(n) => key.push((key[n].0, Some(out))),
                _ => values.push((*column, out)),
            }
        }
        while key.last().is_some_and(|(_, out)| out.is_none()) {
            key.pop();
        }
        RowDecoder { key, values, row_key, xid, lengths, width: columns.len() }
    }

    /// Decodes a stored row. Its out-of-line values are left NULL.
    fn decode(&self, layout: &TableLayout, key: &[u8], value: &[u8], row: &mut Vec<Datum>) -> Result<()> {
        row.clear();
        row.resize(self.width, Datum::Null);
        let mut rest = &key[PREFIX_LEN..];
        for (kind, out) in &self.key {
            match out {
                Some(out) => row[*out] = key::take_datum(&mut rest, *kind)?,
                None => encoding::skip(&mut rest).map_err(key::corrupt)?,
            }
        }
        if !self.values.is_empty() {
            let reader = RowReader::new(&layout.row, StoredRow::new(value)?.inline)?;
            for (column, out) in &self.values {
                row[*out] = reader.datum(*column)?;
            }
        }
        for (column, out) in &self.lengths {
            let length = large_value::value_length(&layout.row, value, *column)?;
            row[*out] = length.map_or(Datum::Null, |length| Datum::Int4(length as i32));
        }
        if let Some(out) = self.row_key {
            row[out] = Datum::Bytea(key.into());
        }
        if let Some(out) = self.xid {
            row[out] = Datum::Oid(xid_of(value));
        }
        Ok(())
    }

    /// Like [`RowDecoder::decode`], for a row with out-of-line values.
    async fn load(
        &self,
        txn: &mut Txn,
        layout: &TableLayout,
        (key, value): (&[u8], &[u8]),
        row: &mut Vec<Datum>,
    ) -> Result<()> {
        let stored = StoredRow::new(value)?;
        self.decode(layout, key, value, row)?;
        let is_needed = |column: usize| self.values.iter().any(|(own, _)| *own == column);
        if stored.columns(&layout.row).any(|(column, _)| is_needed(column)) {
            let mut whole = Vec::new();
            large_value::decode_columns(txn, &layout.row, (key, value), &mut whole, is_needed).await?;
            self.values.iter().for_each(|(column, out)| row[*out] = whole[*column].clone());
        }
        Ok(())
    }
}

/// Returns the table scan below a chain of filters, with all predicates. Returns `None` if the plan
/// has another shape.
fn find_scan(node: &Node) -> Option<(&Node, Vec<&Scalar>)> {
    match &node.op {
        Op::TableScan { filter, .. } => Some((node, filter.iter().collect())),
        Op::Filter { input, predicate } => {
            let (scan, mut filters) = find_scan(input)?;
            filters.push(predicate);
            Some((scan, filters))
        }
        _ => None,
    }
}

fn conjunction(filters: Vec<&Scalar>) -> Result<Option<Program>> {
    match filters.as_slice() {
        [] => Ok(None),
        [one] => Program::compile(one).map(Some),
        many => Program::compile(&Scalar::And(many.iter().map(|s| (*s).clone()).collect())).map(Some),
    }
}

fn is_primary_key_lookup(scan: &Node) -> bool {
    matches!(&scan.op, Op::TableScan { table, access, .. }
        if access.index == 0 && access.unique && access.prefix.len() == table.indexes[0].columns.len())
}

/// Sets the omitted columns for the UPDATE or DELETE `root`, except those that its `input` reads.
fn with_omitted_columns(
    writer: TableWriter,
    root: &Node,
    input: &Node,
    rules: &WriteConstraints,
) -> TableWriter {
    let (mut writer, mut outputs) = (writer.with_omitted_columns(&root.op, rules), OmittedOutputs::default());
    outputs.trace(input, &writer.omitted);
    writer.omitted = find_scan(input).map_or_else(Vec::new, |(scan, _)| outputs.of(scan).to_vec());
    writer
}

fn compile_optional(scalars: &Option<Vec<Scalar>>) -> Result<Option<Vec<Program>>> {
    scalars.as_ref().map(Program::compile_all).transpose()
}

impl PointPlan {
    /// Compiles a plan that the optimizer has marked for the fast path. Returns `None` if it is not
    /// marked or does not have the expected shape.
    pub fn new(plan: &QueryPlan) -> Result<Option<PointPlan>> {
        if cairn_kv::probe::should_fail("point plan") {
            return Ok(None);
        }
        match plan.fast_path {
            None => Ok(None),
            Some(FastPathKind::PointRead) => Self::compile_read(&with_length_columns(&plan.root)),
            Some(FastPathKind::UpdateByKey) => Self::compile_update(&plan.root, &plan.constraints),
            Some(FastPathKind::DeleteByKey) => Self::compile_delete(&plan.root, &plan.constraints),
            Some(FastPathKind::InsertRow) => Self::compile_insert(&plan.root, &plan.constraints),
        }
    }

    fn compile_read(root: &Node) -> Result<Option<PointPlan>> {
        let (root, limit) = match &root.op {
            Op::Limit { input, limit, .. } => (&**input, limit.as_ref()),
            _ => (root, None),
        };
        let (node, exprs) = match &root.op {
            Op::Project { input, exprs } => (&**input, Some(exprs)),
            _ => (root, None),
        };
        let Some((scan, filters)) = find_scan(node).filter(|(scan, _)| is_primary_key_lookup(scan)) else {
            return Ok(None);
        };
        let Op::TableScan { table, access, columns, .. } = &scan.op else { return Ok(None) };
        let layout = Arc::new(TableLayout::new(table));
        let decoder = RowDecoder::new(table, &layout, columns);
        let access = AccessPlan::new(access)?;
        Ok(Some(PointPlan::Read(PointRead {
            counter: ScanCounter::new(table, &access),
            access,
            decoder,
            filter: conjunction(filters)?,
            exprs: exprs.map(Program::compile_all).transpose()?,
            limit: limit.map(Program::compile).transpose()?,
            write_predictor: Arc::default(),
            layout,
        })))
    }

    /// Compiles the scan below an UPDATE or DELETE. It must read all columns in order, followed by
    /// the row key.
    fn compile_target(input: &Node) -> Result<Option<(AccessPlan, Option<Program>)>> {
        let Some((scan, filters)) = find_scan(input).filter(|(scan, _)| is_primary_key_lookup(scan)) else {
            return Ok(None);
        };
        let Op::TableScan { table, access, columns, .. } = &scan.op else { return Ok(None) };
        if !columns.iter().copied().eq(0..=table.columns.len()) {
            return Ok(None);
        }
        Ok(Some((AccessPlan::new(access)?, conjunction(filters)?)))
    }

    fn compile_update(root: &Node, rules: &Arc<WriteConstraints>) -> Result<Option<PointPlan>> {
        let Op::Update { table, input, assignments, returning, checks, .. } = &root.op else {
            return Ok(None);
        };
        let Some((access, filter)) = Self::compile_target(input)? else { return Ok(None) };
        let operation = WriteOperation::new(checks, assignments);
        let assignments = assignments
            .iter()
            .map(|a| Ok((a.column, Program::compile(&a.value)?)))
            .collect::<Result<Assignments>>()?;
        let writer = TableWriter::for_statement(table.clone(), rules, operation)?;
        Ok(Some(PointPlan::Update(PointUpdate {
            writer: with_omitted_columns(writer, root, input, rules),
            foreign_keys: ForeignKeyChecks::new(rules)?,
            counter: ScanCounter::new(table, &access),
            access,
            filter,
            assignments,
            returning: compile_optional(returning)?,
        })))
    }

    fn compile_delete(root: &Node, rules: &Arc<WriteConstraints>) -> Result<Option<PointPlan>> {
        let Op::Delete { table, input, returning, .. } = &root.op else { return Ok(None) };
        let Some((access, filter)) = Self::compile_target(input)? else { return Ok(None) };
        let writer = TableWriter::new(table.clone(), rules)?;
        Ok(Some(PointPlan::Delete(PointDelete {
            writer: with_omitted_columns(writer, root, input, rules),
            foreign_keys: ForeignKeyChecks::new(rules)?,
            counter: ScanCounter::new(table, &access),
            access,
            filter,
            returning: compile_optional(returning)?,
        })))
    }

    fn compile_insert(root: &Node, rules: &Arc<WriteConstraints>) -> Result<Option<PointPlan>> {
        let Op::Insert { table, input, values, on_conflict: None, returning, checks } = &root.op else {
            return Ok(None);
        };
        if !matches!(&input.op, Op::Values { rows } if matches!(&rows[..], [row] if row.is_empty())) {
            return Ok(None);
        }
        let mut sequences = Vec::new();
        for scalar in values.iter().chain(returning.iter().flatten()) {
            collect_sequences(scalar, &mut sequences);
        }
        Ok(Some(PointPlan::Insert(PointInsert {
            writer: TableWriter::for_statement(table.clone(), rules, WriteOperation::new(checks, []))?,
            foreign_keys: ForeignKeyChecks::new(rules)?,
            values: Program::compile_all(values)?,
            returning: compile_optional(returning)?,
            sequences,
        })))
    }

    /// Runs the plan, passes each result row to `output`, and returns the number of rows found or
    /// changed. `txn_continues` is true if the transaction continues after this statement, so that
    /// the client may update the row it has read.
    pub async fn run(
        &self,
        cx: &mut Context<'_>,
        txn_continues: bool,
        buffers: &mut PointBuffers,
        output: &mut (dyn FnMut(&[Datum]) + Send),
    ) -> Result<u64> {
        let outcome = match self {
            PointPlan::Read(plan) => plan.run(cx, txn_continues, buffers, output).await,
            // Box the write futures, so that they do not enlarge the future of the more common
            // read.
            PointPlan::Update(plan) => Box::pin(plan.run(cx, buffers, output)).await,
            PointPlan::Delete(plan) => Box::pin(plan.run(cx, buffers, output)).await,
            PointPlan::Insert(plan) => Box::pin(plan.run(cx, buffers, output)).await,
        };
        // The buffers outlive the statement, and an idle session must not hold a large value.
        buffers.out.clear();
        buffers.row.clear();
        outcome
    }
}

fn evaluate(programs: &[Program], cx: &Context<'_>, row: &[Datum], out: &mut Vec<Datum>) -> Result<()> {
    out.clear();
    for program in programs {
        out.push(program.eval_row(cx.eval, row)?);
    }
    Ok(())
}

impl PointRead {
    async fn run(
        &self,
        cx: &mut Context<'_>,
        txn_continues: bool,
        buffers: &mut PointBuffers,
        output: &mut (dyn FnMut(&[Datum]) + Send),
    ) -> Result<u64> {
        let PointBuffers { key, row, out } = buffers;
        if self.limit.is_some() && eval_row_count(self.limit.as_ref(), cx, "LIMIT", b"2201W")? == Some(0) {
            return Ok(0);
        }
        key.clear();
        if !self.access.encode_point_key(&self.layout, cx.eval, &[], key)? {
            return Ok(0);
        }
        if txn_continues {
            cx.txn.wait_if_contended(key, &self.write_predictor).await?;
        }
        let value = cx.txn.get(key).await?;
        self.counter.add(cx.node, 1, value.is_some().into());
        let Some(value) = value else { return Ok(0) };
        if has_references(&value) {
            Box::pin(self.decoder.load(cx.txn, &self.layout, (&key[..], &value[..]), row)).await?;
        } else {
            self.decoder.decode(&self.layout, key, &value, row)?;
        }
        if let Some(filter) = &self.filter
            && !filter.is_true(cx.eval, row)?
        {
            return Ok(0);
        }
        match &self.exprs {
            None => output(row),
            Some(exprs) => {
                evaluate(exprs, cx, row, out)?;
                output(out);
            }
        }
        Ok(1)
    }
}

/// Locks and reads the row. Returns it encoded, unless it does not exist or the filter rejects it.
/// Appends the row key, as a scan does, because the plan's expressions can refer to it.
async fn lock_row(
    cx: &mut Context<'_>,
    writer: &TableWriter,
    (access, counter): (&AccessPlan, &ScanCounter),
    filter: Option<&Program>,
    strength: LockStrength,
    key: &mut Vec<u8>,
    row: &mut Vec<Datum>,
) -> Result<Option<Bytes>> {
    key.clear();
    if !access.encode_point_key(&writer.layout, cx.eval, &[], key)? {
        return Ok(None);
    }
    let value = cx.txn.get_locked(key, strength.into()).await?.value;
    counter.add(cx.node, 1, value.is_some().into());
    let Some(value) = value else { return Ok(None) };
    WriteTarget::table(writer).decode_old_row(cx, (&key[..], &value[..]), row).await?;
    row.push(Datum::Bytea(key[..].into()));
    let is_wanted = filter.map_or(Ok(true), |filter| filter.is_true(cx.eval, row))?;
    Ok(is_wanted.then_some(value))
}

impl PointUpdate {
    async fn run(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut PointBuffers,
        output: &mut (dyn FnMut(&[Datum]) + Send),
    ) -> Result<u64> {
        let PointBuffers { key, row, out } = buffers;
        let strength = self.writer.update_lock_strength(assigned_columns(&self.assignments));
        let access = (&self.access, &self.counter);
        let stored = lock_row(cx, &self.writer, access, self.filter.as_ref(), strength, key, row).await?;
        let Some(stored) = &stored else { return Ok(0) };
        let width = self.writer.table.columns.len();
        let mut new = apply_assignments(&self.assignments, &row[..width], row, cx).await?;
        let mut state = WriteState::new(false);
        let old = OldRow { key, values: &row[..width], lock: RowLock::Newest { member: None, stored } };
        let retained = self.writer.retained_columns(row, cx.eval)?;
        update_row(cx, &mut state, &self.writer, old, &mut new, &retained).await?;
        if let Some(foreign_keys) = &self.foreign_keys {
            foreign_keys.run_checks(cx, &mut state.events).await?;
        }
        if let Some(returning) = &self.returning {
            evaluate(returning, cx, &new, out)?;
            output(out);
        }
        Ok(1)
    }
}

impl PointDelete {
    async fn run(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut PointBuffers,
        output: &mut (dyn FnMut(&[Datum]) + Send),
    ) -> Result<u64> {
        let PointBuffers { key, row, out } = buffers;
        let strength = LockStrength::Exclusive;
        let access = (&self.access, &self.counter);
        let stored = lock_row(cx, &self.writer, access, self.filter.as_ref(), strength, key, row).await?;
        let Some(stored) = &stored else { return Ok(0) };
        let width = self.writer.table.columns.len();
        let mut state = WriteState::new(false);
        let old = OldRow { key, values: &row[..width], lock: RowLock::Newest { member: None, stored } };
        delete_row(cx, &mut state, &self.writer, old).await?;
        if let Some(foreign_keys) = &self.foreign_keys {
            foreign_keys.run_checks(cx, &mut state.events).await?;
        }
        if let Some(returning) = &self.returning {
            evaluate(returning, cx, row, out)?;
            output(out);
        }
        Ok(1)
    }
}

impl PointInsert {
    /// Returns whether the row's foreign keys can be checked without a request.
    pub fn has_verified_references(&self, eval: &EvalContext, txn: &Txn) -> bool {
        let table = &self.writer.table;
        // The writer computes generated columns later.
        let value_of = |column: usize| {
            predict(self.values.get(column).filter(|_| table.columns[column].generated.is_none())?, &[], eval)
        };
        let constraints = self.writer.key_constraints.as_ref();
        constraints.is_none_or(|constraints| constraints.has_verified_references(table, value_of, eval, txn))
    }

    async fn run(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut PointBuffers,
        output: &mut (dyn FnMut(&[Datum]) + Send),
    ) -> Result<u64> {
        let PointBuffers { row, out, .. } = buffers;
        cx.eval.reserve_sequences(&self.sequences, 1).await?;
        evaluate(&self.values, cx, &[], row)?;
        if row.len() != self.writer.table.columns.len() {
            return Err(SqlError::new(SqlState::INTERNAL, "INSERT does not supply a value for every column"));
        }
        let row_id = if self.writer.needs_row_ids() { cx.new_row_ids(1).await? } else { 0 };
        let mut state = WriteState::new(false);
        insert_row(cx, &mut state, &self.writer, row, row_id).await?;
        if let Some(foreign_keys) = &self.foreign_keys {
            foreign_keys.run_checks(cx, &mut state.events).await?;
        }
        if let Some(returning) = &self.returning {
            evaluate(returning, cx, row, out)?;
            output(out);
        }
        Ok(1)
    }
}
