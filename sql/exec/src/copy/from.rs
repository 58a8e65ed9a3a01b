//! COPY FROM STDIN: parses the client's data and inserts the rows.
//!
//! There are two paths. If no user-defined routine runs for the rows, they are written without a
//! session, in bulk after the first ones, and workers may encode them ([`super::parallel`]). If
//! triggers or user-defined functions are involved, [`CopyChunkOperator`] inserts the rows one at a
//! time inside an execution context.

use std::ops::Range;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_kv::tunable;
use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::progress::ProgressReporter;
use cairn_sql_expr::{EvalContext, Program, Scalar, SequenceRef, collect_sequences};
use cairn_sql_parser::ast::CopyVerbosity;
use cairn_sql_planner::plan::WriteConstraints;
use cairn_sql_types::batch::Batch;
use cairn_sql_types::binary::validate_utf8;
use cairn_sql_types::encoding::ConversionDirection;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TextContext, interrupt, parse_text, read_binary};
use cairn_txn::{CancelToken, Isolation, Read, Txn};

use super::binary::BinaryRowReader;
use super::fields::{LineFields, LineReader};
use super::parallel::{LineEncoder, ParallelLines};
use super::{ResolvedCopyOptions, option_column_flags};
use crate::dml::bulk::{self, InsertBuffers};
use crate::dml::expected_locks::ExpectedLocks;
use crate::dml::foreign_key::{ForeignKeyChecks, StatementEvents};
use crate::dml::load::BulkLoader;
use crate::dml::pipeline::{finish_insert, insert_row, prepare_insert};
use crate::dml::triggers::TriggerOp;
use crate::dml::writer::{TableWriter, WriteOperation, WriteState};
use crate::parallel::max_workers;
use crate::partitions::WriteTarget;
use crate::{Context, ExecEnv, MemoryAccount, Operator};

/// Number of hidden row IDs to reserve at once.
const ROW_ID_BATCH: u64 = 1024;

/// Limits on the number of rows for which sequence values are reserved at once.
const MIN_SEQUENCE_BATCH: u64 = 32;
const MAX_SEQUENCE_BATCH: u64 = 65_536;

/// Maximum number of retries per row if other sessions have consumed the sequence values reserved
/// for its defaults.
const MAX_DEFAULT_RETRIES: u32 = 10;

/// A COPY with fewer rows than this would not gain from workers.
const MIN_PARALLEL_ROWS: u64 = 4096;

/// While rows are held back for sorting, their queued checks are handled after this many.
const EVENT_CHECK_ROWS: u64 = 8192;

/// The state of a running COPY FROM.
pub struct CopyIn {
    writer: Arc<TableWriter>,
    foreign_keys: Option<Arc<ForeignKeyChecks>>,
    options: ResolvedCopyOptions,
    /// The table column of each input field.
    columns: Vec<usize>,
    /// For each table column, whether the current line has a value for it.
    is_given: Vec<bool>,
    /// The number of rows that ON_ERROR IGNORE has skipped.
    skipped: u64,
    /// Notices that the client has yet to receive.
    pub notices: Vec<SqlError>,
    /// Default expressions of the columns for which a line may have no value.
    defaults: Vec<(usize, Arc<Program>)>,
    /// The defaults that call user-defined functions.
    routine_defaults: Vec<(usize, Arc<Program>)>,
    /// Whether user-defined routines run for the rows.
    calls_routines: bool,
    /// Whether the BEFORE STATEMENT triggers have fired.
    started: bool,
    /// For each column of a domain type, an expression over the parsed row that checks the domain's
    /// constraints.
    domain_checks: Vec<(usize, Arc<Program>)>,
    /// The domain checks that call user-defined functions.
    routine_domain_checks: Vec<(usize, Arc<Program>)>,
    /// The WHERE clause.
    filter: Option<Program>,
    /// For each field, whether FORCE_NOT_NULL and FORCE_NULL apply.
    force_flags: Vec<[bool; 2]>,
    sequences: Vec<SequenceRef>,
    lines: LineReader,
    fields: LineFields,
    /// Set once workers parse the lines.
    parallel: Option<Box<ParallelLines>>,
    /// Used instead of `lines` and `fields` for the binary format.
    binary: BinaryRowReader,
    row: Vec<Datum>,
    state: WriteState,
    bulk: InsertBuffers,
    /// Rows that wait to be locked together: the line number, the member of the inheritance
    /// tree and the values.
    queued: Vec<(u64, Option<usize>, Vec<Datum>)>,
    /// Size of the values in `queued`.
    queued_bytes: usize,
    row_ids: std::ops::Range<u64>,
    /// The hidden row ID of the current row, if it needs one.
    row_id: u64,
    eval: EvalContext,
    memory: MemoryAccount,
    isolation: Isolation,
    cancel: CancelToken,
    rows: u64,
    expects_header: bool,
    /// The size of the data received so far.
    bytes: u64,
    progress: ProgressReporter,
    /// Whether COPY is the last statement of its query string.
    pub is_last_statement: bool,
}

impl CopyIn {
    /// Starts a COPY. `defaults` has the values of omitted columns, and `domain_checks` has the
    /// domain checks.
    pub fn new(
        table: Arc<TableDesc>,
        columns: Vec<usize>,
        [defaults, domain_checks]: [&[(usize, Scalar)]; 2],
        filter: Option<&Scalar>,
        rules: &Arc<WriteConstraints>,
        options: ResolvedCopyOptions,
        (eval, memory, isolation, cancel): (EvalContext, MemoryAccount, Isolation, CancelToken),
    ) -> Result<CopyIn> {
        let progress = ProgressReporter::start(eval.session.clone(), "COPY FROM", table.id, "");
        let mut sequences = Vec::new();
        for scalar in defaults.iter().map(|(_, value)| value).chain(filter) {
            collect_sequences(scalar, &mut sequences);
        }
        let compiled = |values: &[(usize, Scalar)]| -> Result<Vec<(usize, Arc<Program>)>> {
            values.iter().map(|(column, scalar)| Ok((*column, Arc::new(Program::compile(scalar)?)))).collect()
        };
        let (routine_defaults, defaults): (Vec<_>, Vec<_>) =
            compiled(defaults)?.into_iter().partition(|(_, value)| value.calls_routines());
        let (routine_domain_checks, domain_checks): (Vec<_>, Vec<_>) =
            compiled(domain_checks)?.into_iter().partition(|(_, value)| value.calls_routines());
        let filter = filter.map(Program::compile).transpose()?;
        let names: Vec<&str> = columns.iter().map(|column| table.columns[*column].name.as_str()).collect();
        for column in options.force_not_null.iter().chain(&options.force_null).flatten() {
            if !table.columns.iter().any(|other| other.name == column.name && !other.hidden) {
                let message =
                    format!("column \"{}\" of relation \"{}\" does not exist", column.name, table.name);
                return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message));
            }
        }
        let not_null = option_column_flags("FORCE_NOT_NULL", options.force_not_null.as_deref(), &names)?;
        let null = option_column_flags("FORCE_NULL", options.force_null.as_deref(), &names)?;
        let force_flags = not_null.into_iter().zip(null).map(<[bool; 2]>::from).collect();
        Ok(CopyIn {
            calls_routines: rules.calls_routines()
                || !routine_defaults.is_empty()
                || !routine_domain_checks.is_empty()
                || filter.as_ref().is_some_and(Program::calls_routines),
            started: false,
            is_given: (0..table.columns.len()).map(|position| columns.contains(&position)).collect(),
            skipped: 0,
            notices: Vec::new(),
            routine_defaults,
            row: vec![Datum::Null; table.columns.len()],
            writer: Arc::new(TableWriter::with_members(table, rules, WriteOperation::default())?),
            foreign_keys: ForeignKeyChecks::new(rules)?,
            expects_header: options.header,
            options,
            columns,
            defaults,
            domain_checks,
            routine_domain_checks,
            filter,
            force_flags,
            sequences,
            lines: LineReader::default(),
            fields: LineFields::default(),
            parallel: None,
            binary: BinaryRowReader::default(),
            state: WriteState::new(false),
            bulk: InsertBuffers::default(),
            queued: Vec::new(),
            queued_bytes: 0,
            row_ids: 0..0,
            row_id: 0,
            bytes: 0,
            progress,
            eval,
            memory,
            isolation,
            cancel,
            rows: 0,
            is_last_statement: false,
        })
    }

    /// Reports that a chunk of `len` bytes has been processed.
    pub fn report_progress(&mut self, len: usize) {
        /// Some clients send each row as a chunk of its own.
        const INTERVAL_BYTES: u64 = 16 << 10;
        let before = self.bytes;
        self.bytes += len as u64;
        if before.div_ceil(INTERVAL_BYTES) < self.bytes.div_ceil(INTERVAL_BYTES) {
            let counts = (self.rows, self.skipped, self.bytes);
            self.progress.update(|progress| (progress.rows, progress.skipped_rows, progress.bytes) = counts);
        }
    }

    /// Returns true if foreign key or deferrable constraint checks run at the end.
    pub fn has_deferred_checks(&self) -> bool {
        self.foreign_keys.is_some()
    }

    /// See [`TableWriter::has_unique_keys`].
    pub fn has_unique_keys(&self) -> bool {
        self.writer.has_unique_keys()
    }

    /// Switches to bulk loading. The table must be private to this transaction.
    pub fn set_loader(&mut self, loader: BulkLoader) {
        self.bulk.set_loader(loader);
    }

    /// Returns the error context for the current line, such as `COPY t, line 3`.
    pub fn error_context(&self) -> String {
        self.error_context_at(self.line_number())
    }

    /// Returns the number of the current line or binary row.
    fn line_number(&self) -> u64 {
        if self.options.binary { self.binary.number } else { self.lines.number }
    }

    fn error_context_at(&self, line: u64) -> String {
        format!("COPY {}, line {}", self.writer.table.name, line.max(1))
    }

    /// Returns the number of rows inserted.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns true if user-defined routines run for the rows. The data must then go through
    /// [`CopyChunkOperator`].
    pub fn calls_routines(&self) -> bool {
        self.calls_routines
    }

    /// Returns a copy of the context in which the COPY's expressions are evaluated.
    pub fn context(&self) -> EvalContext {
        self.eval.clone()
    }

    /// Inserts the complete rows received so far, running triggers and user-defined functions.
    /// `data` is the next chunk, or `None` at the end.
    async fn run_with_routines(&mut self, cx: &mut Context<'_>, data: Option<&[u8]>) -> Result<()> {
        if !std::mem::replace(&mut self.started, true) {
            self.writer.before_statement(cx, &mut self.state.events, &[TriggerOp::Insert]).await?;
        }
        match data {
            Some(data) if self.options.binary => self.binary.push(data),
            Some(data) => {
                self.lines.push(&self.options.encoding.convert_text(data, ConversionDirection::FromClient)?)
            }
            None => {}
        }
        let text = self.eval.text.clone();
        while self.read_row(data.is_none(), &text)? {
            let mut invalid = None;
            for (column, program) in
                self.routine_domain_checks.iter().filter(|(column, _)| self.is_given[*column])
            {
                match cx.evaluate(program, &self.row).await {
                    Ok(value) => self.row[*column] = value,
                    Err(error) => {
                        invalid = Some((*column, error));
                        break;
                    }
                }
            }
            if let Some((column, error)) = invalid {
                // The error of a routine may have left its work half done, so only a failed
                // constraint can be ignored.
                if error.fields().context.is_some() {
                    return Err(error.context(self.column_error_context(column)));
                }
                self.skip_row(column, error)?;
                continue;
            }
            self.fill_defaults(cx.node).await?;
            for (column, program) in
                self.routine_defaults.iter().filter(|(column, _)| !self.is_given[*column])
            {
                self.row[*column] = cx.evaluate(program, &[]).await?;
            }
            if let Some(filter) = &self.filter
                && !matches!(cx.evaluate(filter, &self.row).await?, Datum::Bool(true))
            {
                continue;
            }
            let mut row = self.row.clone();
            let written = insert_row(cx, &mut self.state, &self.writer, &mut row, self.row_id).await;
            self.rows += u64::from(written.map_err(|error| error.context(self.error_context()))?.is_some());
        }
        if data.is_some() {
            self.writer.check_references_early(cx.txn, &mut self.state).await?;
            self.state.events.spill_if_full(cx)?;
            return cx.memory.reserve(self.state.memory());
        }
        self.state.end_operation(&self.writer, &[TriggerOp::Insert]);
        self.state.finish(cx, self.foreign_keys.as_ref()).await?;
        self.eval.session.release_sequences().await;
        Ok(())
    }

    /// Processes a chunk of data.
    pub async fn push(&mut self, node: &Arc<ExecEnv>, txn: &mut Txn, data: &[u8]) -> Result<()> {
        if self.options.binary {
            self.binary.push(data)
        } else {
            match self.options.encoding.convert_text(data, ConversionDirection::FromClient) {
                Ok(text) => self.lines.push(&text),
                Err(error) => return self.exchange_groups(node, txn, true).await.and(Err(error)),
            }
        }
        let outcome = self.run(node, txn, false).await;
        if outcome.is_err() {
            // The error of an earlier row takes precedence.
            Box::pin(self.write_queued(node, txn)).await?;
        }
        outcome
    }

    /// Processes the remaining data, flushes the buffered rows, and runs the end-of-statement
    /// constraint checks.
    pub async fn finish(&mut self, node: &Arc<ExecEnv>, txn: &mut Txn) -> Result<()> {
        let outcome = self.run(node, txn, true).await;
        self.write_queued(node, txn).await.and(outcome)?;
        self.eval.session.release_sequences().await;
        self.write_bulk(txn).await?;
        self.bulk.wait_for_writes().await?;
        let Some(foreign_keys) = self.foreign_keys.clone() else { return Ok(()) };
        let (mut cx, events) = self.context_and_events(node, txn);
        foreign_keys.run_checks(&mut cx, events).await
    }

    /// Returns an execution context and the queued events.
    fn context_and_events<'a>(
        &'a mut self,
        node: &'a Arc<ExecEnv>,
        txn: &'a mut Txn,
    ) -> (Context<'a>, &'a mut StatementEvents) {
        let CopyIn { eval, memory, isolation, cancel, state, .. } = self;
        let cx = Context {
            txn,
            node,
            eval,
            memory,
            isolation: *isolation,
            cancel,
            read: Read::PLAIN,
            session: None,
        };
        (cx, &mut state.events)
    }

    /// Locks and inserts the queued rows.
    async fn write_queued(&mut self, node: &Arc<ExecEnv>, txn: &mut Txn) -> Result<()> {
        if txn.should_prefetch() {
            let mut locks = ExpectedLocks::default();
            for (_, member, row) in &self.queued {
                locks.add_insert(WriteTarget::new(&self.writer, *member)?.writer, row, &self.eval);
            }
            locks.declare(txn);
        }
        self.queued_bytes = 0;
        for (line, member, row) in std::mem::take(&mut self.queued) {
            let CopyIn { writer, state, eval, memory, isolation, cancel, .. } = self;
            let mut cx = Context {
                txn,
                node,
                eval,
                memory,
                isolation: *isolation,
                cancel,
                read: Read::PLAIN,
                session: None,
            };
            let written = finish_insert(&mut cx, state, WriteTarget::new(writer, member)?, &row).await;
            written.map_err(|error| error.context(self.error_context_at(line)))?;
        }
        Ok(txn.finish_expected_locks().await?)
    }

    /// Spills or writes the full buffers.
    #[boxed]
    async fn make_room(&mut self, node: &Arc<ExecEnv>, txn: &mut Txn) -> Result<()> {
        let has_missing = self.state.events.has_missing_references();
        if !self.bulk.try_spill(txn, node, &self.memory, has_missing).await? {
            self.write_bulk(txn).await?;
        }
        Ok(())
    }

    async fn write_bulk(&mut self, txn: &mut Txn) -> Result<()> {
        let written = self.bulk.flush(txn, &self.writer, &self.eval.text).await;
        written.map_err(|(line, error)| match line {
            Some(line) => error.context(self.error_context_at(line)),
            None => error.context(self.error_context()),
        })
    }

    /// Inserts the complete rows received so far. Most clients send one line per message, and this
    /// future is moved for each, so it must stay small. Rarely used futures are therefore boxed.
    async fn run(&mut self, node: &Arc<ExecEnv>, txn: &mut Txn, is_final: bool) -> Result<()> {
        if self.parallel.is_none() {
            self.insert_serially(node, txn, is_final).await?;
        }
        while let Some(parallel) = &mut self.parallel {
            match self.lines.next(&self.options, is_final) {
                Ok(Some(line)) => {
                    if parallel.add(&self.lines, line) {
                        self.exchange_groups(node, txn, false).await?;
                    }
                }
                Ok(None) if is_final => return self.exchange_groups(node, txn, true).await,
                Ok(None) => break,
                Err(error) => {
                    // The error of an earlier row takes precedence.
                    self.exchange_groups(node, txn, true).await?;
                    return Err(error.context(self.error_context()));
                }
            }
        }
        Ok(())
    }

    /// Submits the lines read so far to the workers. Then inserts the rows of earlier groups until
    /// there is room for another, or all of them if `drains` is set.
    #[boxed]
    async fn exchange_groups(&mut self, node: &Arc<ExecEnv>, txn: &mut Txn, drains: bool) -> Result<()> {
        let Some(mut parallel) = self.parallel.take() else { return Ok(()) };
        parallel.submit(&self.context_and_events(node, txn).0).await?;
        while drains || parallel.must_take() {
            let taken = parallel.take(&self.context_and_events(node, txn).0).await;
            match taken
                .map_err(|error| error.context(self.error_context_at(parallel.first_pending_line())))?
            {
                None => break,
                Some((group, Some(entries))) => {
                    self.bulk.add_encoded(&entries, group.rows())?;
                    self.rows += group.rows();
                    if self.bulk.is_full(&self.memory) {
                        self.make_room(node, txn).await?;
                    }
                }
                Some((group, None)) => {
                    let reader = group.reader(&self.lines);
                    let later = std::mem::replace(&mut self.lines, reader);
                    self.row_ids = group.row_ids.clone();
                    self.insert_serially(node, txn, true).await?;
                    self.lines = later;
                }
            }
        }
        self.parallel = Some(parallel);
        Ok(())
    }

    /// Leaves the remaining lines to workers, unless they need the session. Returns whether it has.
    fn start_workers(&mut self) -> bool {
        let checks = self.domain_checks.iter().filter(|(column, _)| self.is_given[*column]);
        let computed = checks.chain(self.defaults.iter().filter(|(column, _)| !self.is_given[*column]));
        let is_safe = !self.options.binary
            && self.options.default.is_none()
            && !self.force_flags.as_flattened().contains(&true)
            && self.filter.is_none()
            && self.writer.is_parallel_safe()
            && !computed.clone().any(|(_, value)| value.is_volatile());
        if is_safe && max_workers(&self.eval) > 0 {
            let (writer, options, columns) =
                (self.writer.clone(), self.options.clone(), self.columns.clone());
            let encoder = LineEncoder { writer, options, columns, computed: computed.cloned().collect() };
            self.parallel = Some(Box::new(ParallelLines::new(encoder, self.lines.number, &self.eval)));
        }
        self.parallel.is_some()
    }

    /// Parses and inserts rows on this thread, until there are no more or workers have started.
    async fn insert_serially(&mut self, node: &Arc<ExecEnv>, txn: &mut Txn, is_final: bool) -> Result<()> {
        let text = self.eval.text.clone();
        while self.read_row(is_final, &text)? {
            self.fill_defaults(node).await?;
            if let Some(filter) = &self.filter
                && !matches!(filter.eval_row(&self.eval, &self.row)?, Datum::Bool(true))
            {
                continue;
            }
            let written = self.insert_or_buffer(node, txn).await;
            written.map_err(|error| error.context(self.error_context()))?;
            self.rows += 1;
            if self.rows == txn.db.bulk_threshold_rows() || self.queued_bytes >= bulk::BULK_THRESHOLD_BYTES {
                Box::pin(self.write_queued(node, txn)).await?;
            }
            let is_full = self.bulk.is_full(&self.memory);
            if is_full {
                self.make_room(node, txn).await?;
            }
            if is_full || self.rows.is_multiple_of(EVENT_CHECK_ROWS) && self.bulk.is_holding() {
                Box::pin(self.writer.check_references_early(txn, &mut self.state)).await?;
                let (cx, events) = self.context_and_events(node, txn);
                events.spill_if_full(&cx)?;
            }
            if self.rows == txn.db.bulk_threshold_rows().max(tunable!(MIN_PARALLEL_ROWS))
                && self.start_workers()
            {
                break;
            }
        }
        Ok(())
    }

    /// Inserts the current row of a COPY that runs no user-defined routines.
    async fn insert_or_buffer(&mut self, node: &Arc<ExecEnv>, txn: &mut Txn) -> Result<()> {
        let line = self.line_number();
        let CopyIn { writer, row, row_id, rows, state, bulk, eval, memory, isolation, cancel, .. } = self;
        let mut cx = Context {
            txn,
            node,
            eval,
            memory,
            isolation: *isolation,
            cancel,
            read: Read::PLAIN,
            session: None,
        };
        let target = prepare_insert(&mut cx, writer, row, *row_id).await?.expect("only triggers skip rows");
        if *rows >= cx.txn.db.bulk_threshold_rows() || (target.position.is_none() && bulk.is_loading()) {
            bulk.add(target, state, row, &mut cx, line)?;
        } else {
            self.queued_bytes += row.iter().map(Datum::heap_size).sum::<usize>();
            self.queued.push((line, target.position, row.clone()));
        }
        if target.position.is_some() {
            // The row now has the partition's layout, but the next one is parsed in the root's.
            *row = vec![Datum::Null; writer.table.columns.len()];
        }
        Ok(())
    }

    /// Parses the next row into `row`. Returns false if no complete row is buffered.
    fn read_row(&mut self, is_final: bool, text: &TextContext) -> Result<bool> {
        if self.options.binary {
            return self.read_binary_row(is_final, text);
        }
        loop {
            let range = match self.lines.next(&self.options, is_final) {
                Ok(Some(range)) => range,
                Ok(None) => return Ok(false),
                Err(error) => return Err(error.context(self.error_context())),
            };
            let line = self.lines.line(range.clone());
            self.fields.split(line, &self.options);
            if std::mem::replace(&mut self.expects_header, false) {
                self.check_header(range)?;
                continue;
            }
            match self.parse_fields(range, text)?.or_else(|| self.check_domains()) {
                None => return Ok(true),
                Some((column, error)) => self.skip_row(column, error)?,
            }
        }
    }

    /// Counts a row with an invalid value in the column at `position`. Fails with `error` unless
    /// ON_ERROR IGNORE applies.
    #[cold]
    fn skip_row(&mut self, position: usize, error: SqlError) -> Result<()> {
        let Some(limit) = self.options.reject_limit.filter(|_| error.is_input_error()) else {
            return Err(error.context(self.column_error_context(position)));
        };
        self.skipped += 1;
        if self.options.log_verbosity == CopyVerbosity::Verbose {
            let (line, name) = (self.line_number(), &self.writer.table.columns[position].name);
            let message = format!(
                "skipping row due to data type incompatibility at line {line} for column \"{name}\": {}",
                self.quote_field(position)
            );
            let context = format!("COPY {}", self.writer.table.name);
            self.notices.push(SqlError::new(SqlState::SUCCESS, message).context(context));
        }
        if self.skipped <= limit {
            return Ok(());
        }
        let message =
            format!("skipped more than REJECT_LIMIT ({limit}) rows due to data type incompatibility");
        Err(SqlError::new(SqlState::INVALID_TEXT, message).context(self.column_error_context(position)))
    }

    /// Returns the notice that reports the number of skipped rows, if one is due.
    pub fn skipped_rows_notice(&self) -> Option<SqlError> {
        let rows = if self.skipped == 1 { "row was" } else { "rows were" };
        let message = format!("{} {rows} skipped due to data type incompatibility", self.skipped);
        (self.skipped > 0 && self.options.log_verbosity != CopyVerbosity::Silent)
            .then(|| SqlError::new(SqlState::SUCCESS, message))
    }

    fn read_binary_row(&mut self, is_final: bool, text: &TextContext) -> Result<bool> {
        let found = self.binary.next(self.columns.len(), is_final);
        if !found.map_err(|error| error.context(self.error_context_at(self.binary.number + 1)))? {
            return Ok(false);
        }
        for (i, position) in self.columns.iter().enumerate() {
            let column = &self.writer.table.columns[*position];
            let encoding = self.options.encoding;
            let read = |bytes: &[u8]| {
                read_binary(
                    &encoding.convert_binary(bytes, column.ty.kind, ConversionDirection::FromClient, text)?,
                    column.ty,
                    text,
                )
            };
            let value = self.binary.field(i).map(read).transpose();
            self.row[*position] = value
                .map_err(|error| error.context(format!("{}, column {}", self.error_context(), column.name)))?
                .unwrap_or(Datum::Null);
        }
        match self.check_domains() {
            None => Ok(true),
            Some((column, error)) => Err(error.context(self.column_error_context(column))),
        }
    }

    /// Builds a format error whose context quotes the line.
    fn bad_line(&self, line: Range<usize>, message: String) -> SqlError {
        SqlError::new(SqlState::BAD_COPY_FORMAT, message).context(format!(
            "{}: \"{}\"",
            self.error_context(),
            shorten(&String::from_utf8_lossy(self.lines.line(line)))
        ))
    }

    fn check_header(&self, line: Range<usize>) -> Result<()> {
        if !self.options.header_match {
            return Ok(());
        }
        let table = &self.writer.table;
        let header_error = |message: String| Err(self.bad_line(line.clone(), message));
        let (found, expected) = (self.fields.len(), self.columns.len());
        if found != expected {
            return header_error(format!(
                "wrong number of fields in header line: got {found}, expected {expected}"
            ));
        }
        for (i, column) in self.columns.iter().enumerate() {
            let (name, found) = (&table.columns[*column].name, self.fields.get(i));
            if found != Some(name.as_bytes()) {
                let found =
                    found.map_or("null value".into(), |f| format!("\"{}\"", String::from_utf8_lossy(f)));
                let number = i + 1;
                return header_error(format!(
                    "column name mismatch in header line field {number}: got {found}, expected \"{name}\""
                ));
            }
        }
        Ok(())
    }

    /// Parses the fields into `row`. Returns the first column with an invalid value, if any.
    fn parse_fields(&mut self, line: Range<usize>, text: &TextContext) -> Result<Option<(usize, SqlError)>> {
        let table = &self.writer.table;
        // An empty line is a row of a table without columns.
        if self.fields.len() > self.columns.len() && !line.is_empty() {
            return Err(self.bad_line(line, "extra data after last expected column".into()));
        }
        let valid_text = self.fields.text();
        for (i, position) in self.columns.iter().enumerate() {
            let column = &table.columns[*position];
            if i == self.fields.len() {
                return Err(self.bad_line(line, format!("missing data for column \"{}\"", column.name)));
            }
            self.is_given[*position] = !self.fields.defaults.contains(&i);
            if !self.is_given[*position] {
                if self.defaults.iter().chain(&self.routine_defaults).any(|(other, _)| other == position) {
                    continue;
                }
                let detail = format!("Column \"{}\" has no default value.", column.name);
                return Err(self
                    .bad_line(line, "unexpected default marker in COPY data".into())
                    .detail(detail));
            }
            let null = &*self.options.null;
            let bytes = match (self.fields.get(i), self.force_flags[i]) {
                (None, [true, _]) => Some(null),
                (Some(bytes), [_, true]) if bytes == null => None,
                (field, _) => field,
            };
            let Some(bytes) = bytes else {
                self.row[*position] = Datum::Null;
                continue;
            };
            // A field may start or end within a character, and FORCE_NOT_NULL may have replaced it.
            let input = match valid_text.and_then(|all| all.get(self.fields.range(i))) {
                Some(input) if input.len() == bytes.len() => input,
                _ => validate_utf8(bytes).map_err(|error| error.context(self.error_context()))?,
            };
            match interrupt::catch(|| parse_text(input, column.ty, text)) {
                Ok(value) => self.row[*position] = value,
                Err(error) => return Ok(Some((*position, error))),
            }
        }
        Ok(None)
    }

    /// Checks the domain constraints that call no user-defined function. Returns the first column
    /// with an invalid value, if any.
    fn check_domains(&mut self) -> Option<(usize, SqlError)> {
        for (position, program) in self.domain_checks.iter().filter(|(position, _)| self.is_given[*position])
        {
            match program.eval_row(&self.eval, &self.row) {
                Ok(value) => self.row[*position] = value,
                Err(error) => return Some((*position, error)),
            }
        }
        None
    }

    /// Returns the error context for a column, such as `COPY t, line 3, column a: "x"`.
    fn column_error_context(&self, position: usize) -> String {
        let column = format!("{}, column {}", self.error_context(), self.writer.table.columns[position].name);
        if self.options.binary { column } else { format!("{column}: {}", self.quote_field(position)) }
    }

    /// Shows the text of the current line's field for a column in a message.
    fn quote_field(&self, position: usize) -> String {
        let field = self.columns.iter().position(|column| *column == position);
        match field.and_then(|i| self.fields.get(i)) {
            Some(input) => format!("\"{}\"", shorten(&String::from_utf8_lossy(input))),
            None => "null input".to_owned(),
        }
    }

    /// Reserves sequence values for as many rows as have been read: the total is unknown, and
    /// doubling keeps both the number of requests and the surplus small.
    async fn reserve_sequences(&mut self) -> Result<()> {
        let rows = self.line_number().clamp(MIN_SEQUENCE_BATCH, MAX_SEQUENCE_BATCH);
        self.eval.reserve_sequences(&self.sequences, rows).await
    }

    /// Fills in the defaults and chooses the hidden row ID.
    async fn fill_defaults(&mut self, node: &Arc<ExecEnv>) -> Result<()> {
        if !self.sequences.is_empty() && !self.eval.missing_values(&self.sequences, 1).is_empty() {
            Box::pin(self.reserve_sequences()).await?;
        }
        let (mut done, mut retries) = (0, 0);
        while let Some((column, program)) = self.defaults.get(done) {
            if self.is_given[*column] {
                done += 1;
                continue;
            }
            match program.eval_row(&self.eval, &[]) {
                // On the leaseholder's node, other sessions share the logged sequence values. COPY
                // cannot be retried as a whole, so reserve more and retry here.
                Err(error) if error.fields().retryable && retries < MAX_DEFAULT_RETRIES => {
                    retries += 1;
                    Box::pin(self.reserve_sequences()).await?;
                }
                value => {
                    self.row[*column] = value?;
                    done += 1;
                }
            }
        }
        if self.writer.needs_row_ids() {
            if self.row_ids.is_empty() {
                let first = Box::pin(node.new_row_ids(ROW_ID_BATCH)).await?;
                self.row_ids = first..first + ROW_ID_BATCH;
            }
            self.row_id = self.row_ids.next().expect("just refilled");
        }
        Ok(())
    }
}

/// An operator that feeds one chunk to a COPY that runs user-defined routines. It returns no rows.
pub struct CopyChunkOperator<'c> {
    pub copy: &'c mut CopyIn,
    /// The next chunk, which may be split anywhere, or `None` at the end of the data.
    pub data: Option<&'c [u8]>,
}

impl Operator for CopyChunkOperator<'_> {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move { self.copy.run_with_routines(cx, self.data).await.map(|()| None) })
    }
}

/// Truncates a value to 100 characters for an error context.
fn shorten(text: &str) -> String {
    match text.char_indices().nth(100) {
        None => text.to_owned(),
        Some((end, _)) => format!("{}...", &text[..end]),
    }
}
