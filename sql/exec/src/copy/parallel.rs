//! Converts the lines of a COPY FROM into index entries on parallel workers.
//!
//! The leader divides its input into groups of lines, and takes their entries in the order of the
//! input. Workers report no errors. The leader reads a group that has failed again by itself, so
//! errors, their line numbers and ON_ERROR do not depend on the workers.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use cairn_sql_catalog::rowenc::entry_batch::EntryBatch;
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_types::{Datum, Result, parse_text};

use super::ResolvedCopyOptions;
use super::fields::{LineFields, LineReader};
use crate::Context;
use crate::dml::writer::TableWriter;
use crate::parallel::TaskQueue;

/// Limits on a group, which takes a few milliseconds.
const GROUP_BYTES: usize = 64 << 10;
const MAX_GROUP_LINES: usize = 1024;
const MIN_GROUP_LINES: usize = 16;

/// Limits the memory for a group's entries, which an inverted index makes far larger than its text.
const MAX_ENTRY_BYTES: usize = 512 << 10;

/// Enough groups to keep the workers busy while the leader writes one batch.
const MAX_PENDING_GROUPS: usize = 32;

/// The lines that have been read, but whose entries the leader has not taken yet.
pub(super) struct ParallelLines {
    encoder: Arc<LineEncoder>,
    tasks: TaskQueue<Option<EntryBatch>>,
    /// The input of each task.
    pending: VecDeque<Arc<LineGroup>>,
    next: LineGroup,
    /// Falls when a group fails, and rises again when one succeeds.
    max_lines: usize,
}

/// What a worker needs to know of a COPY.
pub(super) struct LineEncoder {
    /// Must satisfy [`TableWriter::is_parallel_safe`].
    pub writer: Arc<TableWriter>,
    pub options: ResolvedCopyOptions,
    /// The table column of each field.
    pub columns: Vec<usize>,
    /// Columns with the expressions that replace their values, in order: domain checks and
    /// defaults. None is volatile.
    pub computed: Vec<(usize, Arc<Program>)>,
}

/// Consecutive lines of the input.
#[derive(Default)]
pub(super) struct LineGroup {
    /// The lines with their terminators.
    bytes: Vec<u8>,
    /// The position of each line in `bytes`, without its terminator, and its number.
    lines: Vec<(Range<usize>, u64)>,
    /// The number of the line before the group.
    previous_number: u64,
    has_failed: AtomicBool,
    /// One ID for each line. Empty if the table has no hidden row ID.
    pub row_ids: Range<u64>,
}

impl ParallelLines {
    /// Starts after the line `previous_number`.
    pub fn new(encoder: LineEncoder, previous_number: u64, eval: &EvalContext) -> ParallelLines {
        ParallelLines {
            encoder: Arc::new(encoder),
            tasks: TaskQueue::new(eval),
            pending: VecDeque::new(),
            next: LineGroup { previous_number, ..LineGroup::default() },
            max_lines: MAX_GROUP_LINES,
        }
    }

    /// Adds the line that `reader` has just returned. Returns true if the group is now full.
    pub fn add(&mut self, reader: &LineReader, line: Range<usize>) -> bool {
        let group = &mut self.next;
        if group.lines.is_empty() {
            group.bytes.reserve(GROUP_BYTES + line.len());
        }
        group.lines.push((group.bytes.len()..group.bytes.len() + line.len(), reader.number));
        group.bytes.extend_from_slice(reader.with_terminator(line));
        group.bytes.len() >= GROUP_BYTES || group.lines.len() >= self.max_lines
    }

    /// Hands the added lines to the workers.
    pub async fn submit(&mut self, cx: &Context<'_>) -> Result<()> {
        let Some(&(_, last_number)) = self.next.lines.last() else { return Ok(()) };
        if self.encoder.writer.needs_row_ids() {
            let first = cx.node.new_row_ids(self.next.rows()).await?;
            self.next.row_ids = first..first + self.next.rows();
        }
        let (encoder, group) = (self.encoder.clone(), Arc::new(std::mem::take(&mut self.next)));
        self.next.previous_number = last_number;
        self.pending.push_back(group.clone());
        self.tasks.submit(cx.node, move |eval| {
            let entries = encoder.encode(&group, eval);
            group.has_failed.store(!matches!(entries, Ok(Some(_))), Relaxed);
            entries
        });
        Ok(())
    }

    /// Returns true if the leader must take a group before it submits another: there are too many,
    /// or the client should learn of an error.
    pub fn must_take(&self) -> bool {
        let weight = |group: &Arc<LineGroup>| (group.bytes.len() / GROUP_BYTES).max(1);
        self.pending.iter().map(weight).sum::<usize>() >= MAX_PENDING_GROUPS
            || self.pending.iter().any(|group| group.has_failed.load(Relaxed))
    }

    /// Returns the number of the first line that has not been taken.
    pub fn first_pending_line(&self) -> u64 {
        self.pending.front().map_or(self.next.previous_number, |group| group.previous_number) + 1
    }

    /// Returns the oldest submitted group, with its entries unless it has failed.
    pub async fn take(&mut self, cx: &Context<'_>) -> Result<Option<(Arc<LineGroup>, Option<EntryBatch>)>> {
        let entries = match self.tasks.next(cx).await {
            // The task has not ended, so the leader itself was interrupted.
            Err(error) if self.tasks.pending() == self.pending.len() => return Err(error),
            outcome => outcome.ok().flatten().flatten(),
        };
        let Some(group) = self.pending.pop_front() else { return Ok(None) };
        let max_lines = if entries.is_some() { self.max_lines + 1 } else { group.lines.len() / 2 };
        self.max_lines = max_lines.clamp(MIN_GROUP_LINES, MAX_GROUP_LINES);
        Ok(Some((group, entries)))
    }
}

impl LineEncoder {
    /// Returns the entries of all lines, tagged with their numbers, or `None` if a line is
    /// malformed or the entries are too large.
    fn encode(&self, group: &LineGroup, eval: &EvalContext) -> Result<Option<EntryBatch>> {
        let table = &self.writer.table;
        let (mut fields, mut row) = (LineFields::default(), vec![Datum::Null; table.columns.len()]);
        let mut entries = EntryBatch::with_capacity(group.lines.len(), 2 * GROUP_BYTES);
        for (row_id, (line, number)) in (group.row_ids.start..).zip(&group.lines) {
            fields.split(&group.bytes[line.clone()], &self.options);
            if fields.len() != self.columns.len() || entries.bytes() > MAX_ENTRY_BYTES {
                return Ok(None);
            }
            let Some(text) = fields.text() else { return Ok(None) };
            for (i, column) in self.columns.iter().enumerate() {
                row[*column] = match (fields.get(i), text.get(fields.range(i))) {
                    (None, _) => Datum::Null,
                    (_, Some(input)) => parse_text(input, table.columns[*column].ty, &eval.text)?,
                    (_, None) => return Ok(None),
                };
            }
            for (column, value) in &self.computed {
                row[*column] = value.eval_row(eval, &row)?;
            }
            self.writer.encode_insert(&mut row, row_id, eval, *number, &mut entries)?;
        }
        Ok(Some(entries))
    }
}

impl LineGroup {
    pub fn rows(&self) -> u64 {
        self.lines.len() as u64
    }

    /// Returns a reader that gives these lines again, with the numbers that `original` gave them.
    pub fn reader(&self, original: &LineReader) -> LineReader {
        let mut reader = LineReader::default();
        reader.push(&self.bytes);
        reader.is_replay = true;
        (reader.number, reader.counts_newlines) = (self.previous_number, original.counts_newlines);
        reader
    }
}
