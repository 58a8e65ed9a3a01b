//! COPY FROM STDIN and COPY TO STDOUT. [`cairn_sql_exec::copy`] has the data formats and the row
//! writer.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_ddl::index::builder::begin_filling;
use cairn_sql_exec::ExecState;
use cairn_sql_exec::copy::{CopyChunkOperator, CopyIn, CopyWriter, ResolvedCopyOptions};
use cairn_sql_expr::progress::ProgressReporter;
use cairn_sql_planner::plan::privileges::RequiredPrivileges;
use cairn_sql_planner::plan::{CopyTarget, Utility};
use cairn_txn::{Isolation, LockStrength};

use super::ranges::can_bulk_load;
use crate::session::prepared::plan_cache::{Compiled, Executable};
use crate::session::prepared::portal::utility_of;
use crate::session::{Outcome, ResultSink, Session, Severity, StatementToRun};
use crate::{Result, SqlError, SqlState};

/// Starts COPY FROM, or runs COPY TO.
#[boxed]
pub(super) async fn copy(
    session: &mut Session,
    mut compiled: Arc<Compiled>,
    work: &StatementToRun,
    sink: &mut dyn ResultSink,
    last: bool,
) -> Result<Outcome> {
    loop {
        if let Some(outcome) = try_copy(session, &compiled, sink, last).await? {
            return Ok(outcome);
        }
        compiled = super::replan(session, &compiled, work).await?;
    }
}

/// Returns `None` if a table has changed since the statement was planned.
async fn try_copy(
    session: &mut Session,
    compiled: &Compiled,
    sink: &mut dyn ResultSink,
    last: bool,
) -> Result<Option<Outcome>> {
    let Some(Utility::Copy(copy)) = utility_of(compiled) else { unreachable!("the statement is COPY") };
    let options = ResolvedCopyOptions::new(
        &copy.options,
        matches!(copy.target, CopyTarget::From { .. }),
        session.settings.encoding(),
    )?;
    session.ensure_transaction();
    match &copy.target {
        CopyTarget::From {
            table,
            columns,
            defaults,
            domain_checks,
            filter,
            constraints,
            has_row_security,
        } => {
            let mut required = RequiredPrivileges::default();
            // The table may have no columns.
            required.add_any_column(0, table.id, Privileges::INSERT);
            columns.iter().for_each(|position| {
                required.add_column(0, (table.id, table.columns[*position].attnum), Privileges::INSERT);
            });
            constraints.require_function_privileges(std::slice::from_ref(table), &mut required);
            let values = defaults.iter().chain(domain_checks).map(|(_, value)| value).chain(filter);
            values.for_each(|value| required.add_functions(0, value));
            session.check_privileges(&required)?;
            if *has_row_security {
                let message = "COPY FROM not supported with row-level security";
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                    .hint("Use INSERT statements instead."));
            }
            session.admit_write("COPY FROM", || table.is_temporary())?;
            let tables: Vec<_> = std::iter::once(table).chain(constraints.used_tables()).collect();
            for table in tables {
                if !lock_for_copy(session, table).await? {
                    return Ok(None);
                }
            }
            if !constraints.is_logging_current(&session.catalog_view().catalog) {
                return Ok(None);
            }
            let eval = session.eval_context(Arc::new([]), 0);
            let isolation = session.txn.as_ref().expect("just opened").options.isolation;
            let count = columns.len();
            let format = options.wire_format();
            let mut copy = CopyIn::new(
                table.clone(),
                columns.clone(),
                [defaults, domain_checks],
                filter.as_ref(),
                constraints,
                options,
                (eval, session.memory(), isolation, session.cancel.clone()),
            )?;
            copy.is_last_statement = last;
            let txn = session.txn.as_deref_mut().expect("just opened");
            txn.txn.begin_statement().await?;
            // Bulk loading requires that no portal or cursor is open, because they must not see
            // the rows. Under REPEATABLE READ the transaction could not take the indexes off
            // the garbage list, which changes after its snapshot.
            if !copy.has_deferred_checks()
                && !copy.calls_routines()
                && !txn.txn.snapshot.is_kept(&txn.txn.options)
                && session.portals.is_empty()
                && session.cursors.read_points().next().is_none()
                && can_bulk_load(session.node.db(), table, copy.has_unique_keys())
                && txn.has_created_storage(table, &session.node.catalog())
            {
                let filling =
                    begin_filling(session.node.env(), &mut txn.txn, &mut txn.changes, table).await?;
                copy.set_loader(filling);
            }
            session.copy = Some(Box::new(copy));
            sink.copy_in(count, format);
            Ok(Some(Outcome::CopyIn))
        }
        CopyTarget::To(plan) => {
            let executable = Executable::new(plan)?;
            // COPY TO is never retried, so fix the snapshot up front.
            session.fix_first_snapshot(&executable);
            session.route_statement(&executable, &Arc::default())?;
            if !session.lock_tables(&executable, compiled.version, true).await? {
                return Ok(None);
            }
            let rows = copy_out(session, &executable, options, sink).await?;
            session.apply_effects().await?;
            if last && session.txn.as_ref().is_some_and(|t| !t.explicit) {
                session.commit().await?;
            }
            sink.complete(&format!("COPY {rows}"));
            Ok(Some(Outcome::Done))
        }
    }
}

/// Locks a table that COPY FROM uses. Returns false if it changed after the statement was bound.
async fn lock_for_copy(session: &mut Session, table: &Arc<TableDesc>) -> Result<bool> {
    let node = session.node.clone();
    let txn = session.txn.as_deref_mut().expect("the caller opened one");
    txn.lock_relation(table.id, LockStrength::RowExclusive).await?;
    node.refresh_catalog_for(&txn.txn).await?;
    let catalog = txn.changes.apply(&node.catalog());
    if catalog.table(table.id).is_none_or(|now| now.version != table.version) {
        return Ok(false);
    }
    let required = txn.required_snapshot(table, LockStrength::RowExclusive);
    if !table.is_temporary() && required > txn.txn.read_ts().await? {
        return txn.use_newer_table(&node, table, LockStrength::RowExclusive).await;
    }
    Ok(true)
}

async fn copy_out(
    session: &mut Session,
    executable: &Executable,
    options: ResolvedCopyOptions,
    sink: &mut dyn ResultSink,
) -> Result<u64> {
    let plan = &executable.plan;
    session.admit_plan(plan)?;
    let mut eval = session.eval_context(Arc::new([]), plan.slots);
    let text = eval.text.clone();
    let memory = session.memory();
    let mut operator = executable.root.open(&ExecState::default());
    let txn = session.txn.as_deref_mut().expect("the caller opened one");
    txn.txn.begin_statement().await?;
    let format = options.wire_format();
    let mut writer = CopyWriter::new(options, &plan.columns)?;
    sink.copy_out(plan.columns.len(), format);
    let (mut line, mut row) = (Vec::new(), Vec::new());
    writer.begin(&plan.columns, &mut line)?;
    // Clients expect one line per message. The binary header shares that of the first row.
    if line.ends_with(b"\n") {
        sink.copy_data(&line);
        line.clear();
    }
    let (mut rows, mut bytes) = (0_u64, 0_u64);
    let mut reporter = ProgressReporter::start(eval.session.clone(), "COPY TO", 0, "");
    while let Some(batch) = session.next_batch(executable, &mut *operator, &mut eval, &memory).await? {
        for i in 0..batch.len() {
            let index = batch.physical(i);
            row.clear();
            row.extend(batch.columns.iter().map(|c| c.get(index)));
            writer.row(&row, &plan.columns, &text, &mut line)?;
            sink.copy_data(&line);
            bytes += line.len() as u64;
            line.clear();
            rows += 1;
        }
        reporter.update(|progress| (progress.rows, progress.bytes) = (rows, bytes));
        if sink.is_full() {
            sink.flush().await?;
        }
    }
    session.txn.as_deref_mut().expect("the statement ran in a transaction").statements += 1;
    writer.end(&mut line);
    if !line.is_empty() {
        sink.copy_data(&line);
    }
    sink.copy_done();
    Ok(rows)
}

/// Processes a chunk of COPY FROM data.
pub(crate) async fn copy_chunk(session: &mut Session, data: &[u8]) -> Result<()> {
    if session.copy.as_ref().is_some_and(|copy| copy.calls_routines()) {
        return copy_with_routines(session, Some(data)).await;
    }
    let (Some(copy), Some(txn)) = (session.copy.as_deref_mut(), session.txn.as_deref_mut()) else {
        return Err(SqlError::new(SqlState::PROTOCOL_VIOLATION, "COPY data without COPY"));
    };
    let outcome = copy.push(session.node.env(), &mut txn.txn, data).await;
    copy.report_progress(data.len());
    queue_notices(session);
    outcome
}

/// Queues the notices about skipped rows for the client.
fn queue_notices(session: &mut Session) {
    let Some(copy) = session.copy.as_deref_mut().filter(|copy| !copy.notices.is_empty()) else { return };
    for notice in std::mem::take(&mut copy.notices) {
        if session.wants_notice(Severity::Notice) {
            session.routines.notices.push(Severity::Notice, notice);
        }
    }
}

/// Processes a chunk of COPY FROM data, or the end if `data` is `None`, when the rows invoke
/// user-defined routines.
#[boxed]
async fn copy_with_routines(session: &mut Session, data: Option<&[u8]>) -> Result<()> {
    let mut copy = session.copy.take().expect("a COPY is in progress");
    let (mut eval, memory) = (copy.context(), session.memory());
    let mut step = CopyChunkOperator { copy: &mut copy, data };
    session.routines.retries_nested =
        session.txn.as_ref().is_some_and(|txn| txn.options.isolation == Isolation::ReadCommitted);
    let done = session.next_batch_with_routines(&mut step, &mut eval, &memory).await;
    session.routines.retries_nested = false;
    copy.report_progress(data.map_or(0, <[u8]>::len));
    session.copy = Some(copy);
    queue_notices(session);
    done.map(|_| ())
}

/// Finishes COPY FROM and runs the rest of the query string.
pub(crate) async fn copy_finish(session: &mut Session, sink: &mut dyn ResultSink) -> Result<Outcome> {
    let calls = session.copy.as_ref().is_some_and(|copy| copy.calls_routines());
    if calls {
        copy_with_routines(session, None).await?;
    }
    let (Some(copy), Some(txn)) = (session.copy.as_deref_mut(), session.txn.as_deref_mut()) else {
        return Err(SqlError::new(SqlState::PROTOCOL_VIOLATION, "COPY end without COPY"));
    };
    let finished = if calls { Ok(()) } else { copy.finish(session.node.env(), &mut txn.txn).await };
    let summary = copy.skipped_rows_notice().filter(|_| finished.is_ok());
    copy.notices.extend(summary);
    let (rows, last) = (copy.rows(), copy.is_last_statement);
    txn.statements += 1;
    queue_notices(session);
    finished?;
    session.copy = None;
    session.apply_effects().await?;
    session.flush_notices(sink);
    if last && !session.txn.as_ref().is_some_and(|t| t.explicit) {
        session.commit().await?;
    }
    sink.complete(&format!("COPY {rows}"));
    // In the extended protocol, Sync commits.
    if session.batch.is_done() { Ok(Outcome::Done) } else { session.run_pending_statements(sink).await }
}
