//! COPY FROM STDIN.

use std::ops::Range;
use std::sync::Arc;

use cairn_kv::seam::BoxFuture;
use cairn_txn::{CancelToken, Isolation, Txn};

use super::binary::Rows;
use super::fields::{Fields, Lines};
use super::{Options, chosen};
use crate::batch::Batch;
use crate::catalog::TableDesc;
use crate::exec::ExecEnv;
use crate::exec::bulk::{self, Bulks};
use crate::exec::load::Filling;
use crate::exec::references::{Events, Links};
use crate::exec::triggers::Event;
use crate::exec::writer::{TableWriter, WriteOperation, WriteState};
use crate::exec::{Context, Memory, Operator};
use crate::expr::{EvalContext, Program, Scalar, SequenceRef, collect_sequences};
use crate::interrupt;
use crate::plan::Rules;
use crate::types::binary::utf8;
use crate::types::encoding::Way;
use crate::types::{Datum, TextContext, parse_text, read_binary};
use crate::{Result, SqlError, SqlState};

/// Row ids reserved at a time.
const RESERVE: u64 = 1024;

/// Bounds of the number of rows for which sequence values are reserved at a time.
const MIN_SEQUENCE_BATCH: u64 = 32;
const MAX_SEQUENCE_BATCH: u64 = 65_536;

/// How often the defaults of one row may find their sequence values taken.
const MAX_DEFAULT_RETRIES: u32 = 10;

/// A COPY FROM under way.
pub struct CopyIn {
    writer: TableWriter,
    links: Option<Arc<Links>>,
    options: Options,
    /// Positions in the table's columns of the fields.
    columns: Vec<usize>,
    /// Values of other columns.
    defaults: Vec<(usize, Program)>,
    /// Those that call users' functions.
    calling_defaults: Vec<(usize, Program)>,
    /// Users' routines run for its rows.
    calls: bool,
    /// Triggers that come before all have run.
    has_begun: bool,
    /// Values of columns that belong to a domain, over the row as it was read.
    restricted: Vec<(usize, Program)>,
    /// Those whose domains call users' functions.
    calling_restricted: Vec<(usize, Program)>,
    /// WHERE.
    filter: Option<Program>,
    /// By field: it is never NULL by what it says, and also where that is quoted.
    forced: Vec<[bool; 2]>,
    sequences: Vec<SequenceRef>,
    lines: Lines,
    fields: Fields,
    /// Rows of the binary format, which has no lines.
    binary: Rows,
    row: Vec<Datum>,
    state: WriteState,
    bulk: Bulks,
    row_ids: std::ops::Range<u64>,
    /// That of the row at hand, if it needs one.
    row_id: u64,
    eval: EvalContext,
    memory: Memory,
    isolation: Isolation,
    cancel: CancelToken,
    rows: u64,
    header_due: bool,
    /// The query string's statement was its last.
    pub last: bool,
}

impl CopyIn {
    /// Begins. Of the columns' values some are defaults, others must belong to a domain.
    pub fn new(
        table: Arc<TableDesc>,
        columns: Vec<usize>,
        [defaults, restricted]: [&[(usize, Scalar)]; 2],
        filter: Option<&Scalar>,
        rules: &Arc<Rules>,
        options: Options,
        (eval, memory, isolation, cancel): (EvalContext, Memory, Isolation, CancelToken),
    ) -> Result<CopyIn> {
        let mut sequences = Vec::new();
        for scalar in defaults.iter().map(|(_, value)| value).chain(filter) {
            collect_sequences(scalar, &mut sequences);
        }
        let compiled = |values: &[(usize, Scalar)]| -> Result<Vec<(usize, Program)>> {
            values.iter().map(|(column, scalar)| Ok((*column, Program::compile(scalar)?))).collect()
        };
        let (calling_defaults, defaults): (Vec<_>, Vec<_>) =
            compiled(defaults)?.into_iter().partition(|(_, value)| value.calls_routines());
        let (calling_restricted, restricted): (Vec<_>, Vec<_>) =
            compiled(restricted)?.into_iter().partition(|(_, value)| value.calls_routines());
        let filter = filter.map(Program::compile).transpose()?;
        let names: Vec<&str> = columns.iter().map(|column| table.columns[*column].name.as_str()).collect();
        for column in options.force_not_null.iter().chain(&options.force_null) {
            if !table.columns.iter().any(|other| other.name == column.name && !other.hidden) {
                let message =
                    format!("column \"{}\" of relation \"{}\" does not exist", column.name, table.name);
                return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message));
            }
        }
        let not_null = chosen("FORCE_NOT_NULL", &options.force_not_null, &names)?;
        let null = chosen("FORCE_NULL", &options.force_null, &names)?;
        let forced = not_null.into_iter().zip(null).map(<[bool; 2]>::from).collect();
        Ok(CopyIn {
            calls: rules.call_routines()
                || !calling_defaults.is_empty()
                || !calling_restricted.is_empty()
                || filter.as_ref().is_some_and(Program::calls_routines),
            has_begun: false,
            calling_defaults,
            row: vec![Datum::Null; table.columns.len()],
            writer: TableWriter::with_members(table, rules, WriteOperation::default())?,
            links: Links::new(rules)?,
            header_due: options.header,
            options,
            columns,
            defaults,
            restricted,
            calling_restricted,
            filter,
            forced,
            sequences,
            lines: Lines::default(),
            fields: Fields::default(),
            binary: Rows::default(),
            state: WriteState::new(false),
            bulk: Bulks::default(),
            row_ids: 0..0,
            row_id: 0,
            eval,
            memory,
            isolation,
            cancel,
            rows: 0,
            last: false,
        })
    }

    /// Whether rows are looked for in the table when all are there.
    pub fn looks_at_rows(&self) -> bool {
        self.links.is_some()
    }

    /// As [`TableWriter::has_keys`].
    pub fn has_keys(&self) -> bool {
        self.writer.has_keys()
    }

    /// The table is the transaction's own.
    pub fn load_with(&mut self, filling: Filling) {
        self.bulk.load_with(filling);
    }

    /// `COPY t, line 3`.
    pub fn position(&self) -> String {
        self.position_of(self.number())
    }

    /// Number of the line or row last read.
    fn number(&self) -> u64 {
        if self.options.binary { self.binary.number } else { self.lines.number }
    }

    fn position_of(&self, line: u64) -> String {
        format!("COPY {}, line {}", self.writer.table.name, line.max(1))
    }

    /// Rows inserted.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Whether users' routines run for its rows: then [`Calling`] takes them.
    pub fn calls(&self) -> bool {
        self.calls
    }

    /// What its expressions are evaluated in.
    pub fn context(&self) -> EvalContext {
        self.eval.clone()
    }

    /// Inserts the rows of what has come so far, with all that users' routines do.
    async fn run_calling(&mut self, cx: &mut Context<'_>, data: Option<&[u8]>) -> Result<()> {
        if !std::mem::replace(&mut self.has_begun, true) {
            self.writer.before_statement(cx, &mut self.state.events, &[Event::Insert]).await?;
        }
        match data {
            Some(data) if self.options.binary => self.binary.push(data),
            Some(data) => self.lines.push(&self.options.encoding.text(data, Way::In)?),
            None => {}
        }
        let text = self.eval.text.clone();
        while self.read_row(data.is_none(), &text)? {
            for (column, program) in &self.calling_restricted {
                let value = cx.evaluate(program, &self.row).await;
                self.row[*column] = value.map_err(|error| error.context(self.position_in(*column)))?;
            }
            self.fill(cx.node).await?;
            for (column, program) in &self.calling_defaults {
                self.row[*column] = cx.evaluate(program, &[]).await?;
            }
            if let Some(filter) = &self.filter
                && !matches!(cx.evaluate(filter, &self.row).await?, Datum::Bool(true))
            {
                continue;
            }
            let mut row = self.row.clone();
            let written = self.insert_calling(cx, &mut row).await;
            self.rows += u64::from(written.map_err(|error| error.context(self.position()))?);
        }
        if data.is_some() {
            self.writer.settle_some(cx.txn, &mut self.state).await?;
            self.state.events.keep(cx)?;
            return cx.memory.take(self.state.memory());
        }
        self.state.part_is_through(&self.writer, &[Event::Insert]);
        self.state.finish(cx, self.links.as_ref()).await?;
        self.eval.session.release_sequences().await;
        Ok(())
    }

    async fn insert_calling(&mut self, cx: &mut Context<'_>, row: &mut Vec<Datum>) -> Result<bool> {
        let place = self.writer.place(row, cx.eval)?;
        let writer = self.writer.at(place)?;
        if let Some(member) = self.writer.member(place) {
            *row = writer.as_own(member, std::mem::take(row), self.row_id);
        }
        if !writer.before_insert(cx, row).await? {
            return Ok(false);
        }
        self.writer.check_place(place, row, cx.eval)?;
        writer.generate(row, cx.eval)?;
        writer.check_calls(cx, row).await?;
        writer.insert(cx.txn, &mut self.state, row, cx.eval).await?;
        writer.after_row(cx, &mut self.state.events, Event::Insert, None, Some(row)).await?;
        if let Some(member) = self.writer.member(place) {
            self.writer.after_member(&mut self.state.events, Event::Insert, member, None, Some(row));
        }
        Ok(true)
    }

    /// Takes a chunk.
    pub async fn push(&mut self, node: &Arc<ExecEnv>, txn: &mut Txn, data: &[u8]) -> Result<()> {
        if self.options.binary {
            self.binary.push(data)
        } else {
            self.lines.push(&self.options.encoding.text(data, Way::In)?)
        }
        self.run(node, txn, false).await
    }

    /// The data is complete.
    pub async fn finish(&mut self, node: &Arc<ExecEnv>, txn: &mut Txn) -> Result<()> {
        self.run(node, txn, true).await?;
        self.eval.session.release_sequences().await;
        self.write_bulk(txn).await?;
        self.bulk.settle().await?;
        let Some(links) = self.links.clone() else { return Ok(()) };
        let (mut cx, events) = self.parts(node, txn);
        links.settle(&mut cx, events).await
    }

    /// What plans run in, and what is to be looked at in the end.
    fn parts<'a>(&'a mut self, node: &'a Arc<ExecEnv>, txn: &'a mut Txn) -> (Context<'a>, &'a mut Events) {
        let CopyIn { eval, memory, isolation, cancel, state, .. } = self;
        let cx = Context { txn, node, eval, memory, isolation: *isolation, cancel, session: None };
        (cx, &mut state.events)
    }

    async fn write_bulk(&mut self, txn: &mut Txn) -> Result<()> {
        let written = self.bulk.write(txn, &self.writer, &self.eval.text).await;
        written.map_err(|(line, error)| match line {
            Some(line) => error.context(self.position_of(line)),
            None => error.context(self.position()),
        })
    }

    /// Most clients send a line at a time: the future, which is moved for each, must be small, so that
    /// of what is rare is boxed.
    async fn run(&mut self, node: &Arc<ExecEnv>, txn: &mut Txn, last: bool) -> Result<()> {
        let text = self.eval.text.clone();
        while self.read_row(last, &text)? {
            self.fill(node).await?;
            if let Some(filter) = &self.filter
                && !matches!(filter.eval_row(&self.eval, &self.row)?, Datum::Bool(true))
            {
                continue;
            }
            let place = self.place().map_err(|error| error.context(self.position()))?;
            let writer = self.writer.at(place)?;
            writer.generate(&mut self.row, &self.eval)?;
            let written = if self.rows < bulk::FEW && !(place.is_none() && self.bulk.loads()) {
                Box::pin(writer.insert(txn, &mut self.state, &self.row, &self.eval)).await
            } else {
                let number = self.number();
                self.bulk.of(place).add(writer, &mut self.state, &self.row, &self.eval, number)
            };
            if place.is_some() {
                self.row = vec![Datum::Null; self.writer.table.columns.len()];
            }
            written.map_err(|error| error.context(self.position()))?;
            self.rows += 1;
            if self.bulk.is_full() {
                Box::pin(self.write_bulk(txn)).await?;
                Box::pin(self.writer.settle_some(txn, &mut self.state)).await?;
                let (cx, events) = self.parts(node, txn);
                events.keep(&cx)?;
            }
        }
        Ok(())
    }

    /// The partition of the row at hand, which becomes one of it.
    fn place(&mut self) -> Result<Option<usize>> {
        let place = self.writer.place(&self.row, &self.eval)?;
        if let Some(member) = self.writer.member(place) {
            let row = std::mem::take(&mut self.row);
            self.row = self.writer.at(place)?.as_own(member, row, self.row_id);
        }
        Ok(place)
    }

    /// Reads the next row; false: there is no whole one.
    fn read_row(&mut self, last: bool, text: &TextContext) -> Result<bool> {
        if self.options.binary {
            return self.read_binary_row(last, text);
        }
        loop {
            let range = match self.lines.next(&self.options, last) {
                Ok(Some(range)) => range,
                Ok(None) => return Ok(false),
                Err(error) => return Err(error.context(self.position())),
            };
            let line = self.lines.line(range.clone());
            self.fields.split(line, &self.options)?;
            if std::mem::replace(&mut self.header_due, false) {
                self.check_header(range)?;
                continue;
            }
            self.parse_fields(range, text)?;
            self.restrict()?;
            return Ok(true);
        }
    }

    fn read_binary_row(&mut self, last: bool, text: &TextContext) -> Result<bool> {
        let found = self.binary.next(self.columns.len(), last);
        if !found.map_err(|error| error.context(self.position_of(self.binary.number + 1)))? {
            return Ok(false);
        }
        for (i, position) in self.columns.iter().enumerate() {
            let column = &self.writer.table.columns[*position];
            let encoding = self.options.encoding;
            let read = |bytes: &[u8]| {
                read_binary(&encoding.binary(bytes, column.ty.kind, Way::In, text)?, column.ty, text)
            };
            let value = self.binary.field(i).map(read).transpose();
            self.row[*position] = value
                .map_err(|error| error.context(format!("{}, column {}", self.position(), column.name)))?
                .unwrap_or(Datum::Null);
        }
        self.restrict()?;
        Ok(true)
    }

    /// An error that shows its line.
    fn bad_line(&self, line: Range<usize>, what: String) -> SqlError {
        SqlError::new(SqlState::BAD_COPY_FORMAT, what).context(format!(
            "{}: \"{}\"",
            self.position(),
            shorten(&String::from_utf8_lossy(self.lines.line(line)))
        ))
    }

    fn check_header(&self, line: Range<usize>) -> Result<()> {
        if !self.options.header_match {
            return Ok(());
        }
        let table = &self.writer.table;
        let refused = |what: String| Err(self.bad_line(line.clone(), what));
        let (found, expected) = (self.fields.len(), self.columns.len());
        if found != expected {
            return refused(format!(
                "wrong number of fields in header line: got {found}, expected {expected}"
            ));
        }
        for (i, column) in self.columns.iter().enumerate() {
            let (name, found) = (&table.columns[*column].name, self.fields.get(i));
            if found != Some(name.as_bytes()) {
                let found =
                    found.map_or("null value".into(), |f| format!("\"{}\"", String::from_utf8_lossy(f)));
                let number = i + 1;
                return refused(format!(
                    "column name mismatch in header line field {number}: got {found}, expected \"{name}\""
                ));
            }
        }
        Ok(())
    }

    fn parse_fields(&mut self, line: Range<usize>, text: &TextContext) -> Result<()> {
        let table = &self.writer.table;
        if self.fields.len() > self.columns.len() {
            return Err(self.bad_line(line, "extra data after last expected column".into()));
        }
        for (i, position) in self.columns.iter().enumerate() {
            let column = &table.columns[*position];
            if i == self.fields.len() {
                return Err(self.bad_line(line, format!("missing data for column \"{}\"", column.name)));
            }
            let null = &*self.options.null;
            let bytes = match (self.fields.get(i), self.forced[i]) {
                (None, [true, _]) => Some(null),
                (Some(bytes), [_, true]) if bytes == null => None,
                (field, _) => field,
            };
            let Some(bytes) = bytes else {
                self.row[*position] = Datum::Null;
                continue;
            };
            let input = utf8(bytes).map_err(|error| error.context(self.position()))?;
            self.row[*position] =
                interrupt::catch(|| parse_text(input, column.ty, text)).map_err(|error| {
                    let context =
                        format!("{}, column {}: \"{}\"", self.position(), column.name, shorten(input));
                    error.context(context)
                })?;
        }
        Ok(())
    }

    /// Sees to it that values belong to their columns' domains.
    fn restrict(&mut self) -> Result<()> {
        for (position, program) in &self.restricted {
            let value = program.eval_row(&self.eval, &self.row);
            self.row[*position] = value.map_err(|error| error.context(self.position_in(*position)))?;
        }
        Ok(())
    }

    /// `COPY t, line 3, column a: "x"`.
    fn position_in(&self, position: usize) -> String {
        let column = format!("{}, column {}", self.position(), self.writer.table.columns[position].name);
        let field = self.columns.iter().position(|column| *column == position);
        match field.and_then(|i| self.fields.get(i)) {
            _ if self.options.binary => column,
            Some(input) => format!("{column}: \"{}\"", shorten(&String::from_utf8_lossy(input))),
            None => format!("{column}: null input"),
        }
    }

    /// Reserves sequence values for as many rows as have been read: the total is unknown, and
    /// doubling keeps both the number of requests and the surplus small.
    async fn reserve_sequences(&mut self) -> Result<()> {
        let rows = self.number().clamp(MIN_SEQUENCE_BATCH, MAX_SEQUENCE_BATCH);
        self.eval.reserve_sequences(&self.sequences, rows).await
    }

    /// Defaults and row id.
    async fn fill(&mut self, node: &Arc<ExecEnv>) -> Result<()> {
        if !self.sequences.is_empty() && !self.eval.missing_values(&self.sequences, 1).is_empty() {
            Box::pin(self.reserve_sequences()).await?;
        }
        let (mut done, mut retries) = (0, 0);
        while let Some((column, program)) = self.defaults.get(done) {
            match program.eval_row(&self.eval, &[]) {
                // On the leaseholder's node other sessions share the logged values, and COPY
                // cannot restart.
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
        if self.writer.takes_ids() {
            if self.row_ids.is_empty() {
                let first = Box::pin(node.new_row_ids(RESERVE)).await?;
                self.row_ids = first..first + RESERVE;
            }
            self.row_id = self.row_ids.next().expect("just refilled");
        }
        if let Some(hidden) = self.writer.hidden {
            self.row[hidden] = Datum::Int8(self.row_id as i64);
        }
        Ok(())
    }
}

/// A COPY at work on a chunk of data, or its end, where users' routines run for the rows. It returns none.
pub struct Calling<'c> {
    /// The COPY.
    pub copy: &'c mut CopyIn,
    /// A chunk, cut anywhere; absent at the end.
    pub data: Option<&'c [u8]>,
}

impl Operator for Calling<'_> {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move { self.copy.run_calling(cx, self.data).await.map(|()| None) })
    }
}

/// At most 100 characters, as contexts show.
fn shorten(text: &str) -> String {
    match text.char_indices().nth(100) {
        None => text.to_owned(),
        Some((end, _)) => format!("{}...", &text[..end]),
    }
}
