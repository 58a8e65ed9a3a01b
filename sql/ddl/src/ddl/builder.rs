//! Filling indexes that nobody reads yet.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::effects::Load;
use cairn_txn::{Txn, TxnError};
use tokio::sync::oneshot;

use super::SchemaChanges;
use super::index::begin_building;
use crate::batch::Batch;
use crate::catalog::TableDesc;
use crate::exec::ExecEnv;
use crate::exec::bulk::FEW;
use crate::exec::load::{CHUNK_BYTES, Filling, Loading, UNDER_WAY, load};
use crate::exec::node::Building;
use crate::exec::writer::describe_key;
use crate::expr::{EvalContext, SessionView};
use crate::interrupt;
use crate::storage::entries::{Entries, Entry, Merge, Sorted};
use crate::storage::entry::TableLayout;
use crate::storage::key::PREFIX_LEN;
use crate::types::{Datum, Oid, TextContext};
use crate::{Result, SqlError, SqlState};

/// Rows and their bytes that make a part: so few are sorted within the processor's cache.
const PART_ROWS: usize = 32_768;
const PART_BYTES: usize = 8 << 20;

/// How many times the bytes of a row its entries in an inverted index may well take, as each term comes with the row's key.
const TERMS: usize = 32;

/// Some indexes of a table being filled. Their entries are made and sorted in parts, by other tasks while more rows are read;
/// as many as memory allows are merged, and written chunk by chunk in the background.
pub struct Builder<'a> {
    node: &'a Arc<ExecEnv>,
    table: &'a TableDesc,
    filled: Arc<Filled>,
    /// Tells the sorting tasks of cancellation.
    session: Arc<dyn SessionView>,
    destination: Destination,
    /// Bytes to collect.
    memory: usize,
    /// Whether an index is unique.
    unique: bool,
    /// Bytes of rows that make a part.
    part_bytes: usize,
    /// Rows that make the next part.
    next: Vec<Batch>,
    next_rows: usize,
    next_bytes: usize,
    /// Rows taken since a run was written. Tags are their numbers.
    taken: u64,
    /// Parts at work, oldest first.
    sorting: VecDeque<oneshot::Receiver<Result<Sorted>>>,
    parts: Vec<Sorted>,
    /// Of the parts and the rows.
    bytes: usize,
    /// The rows, for messages, where an index is unique and the rows themselves are not among the entries.
    rows: Option<Vec<Batch>>,
    /// Runs handed over.
    runs: usize,
    /// What is being written, oldest first.
    under_way: VecDeque<UnderWay>,
    /// For messages.
    text: Arc<TextContext>,
}

/// How a [`Builder`] writes index entries.
pub enum Destination {
    /// As bulk loads outside the transaction, which only later snapshots see. The marks keep the
    /// garbage collector away from the indexes until all loads have ended.
    Load(Vec<Arc<Building>>),
    /// As writes of the transaction. This is slower, but it sees them at its current snapshot.
    Transaction,
}

/// The indexes, and what their entries are made of.
struct Filled {
    layout: TableLayout,
    positions: Vec<usize>,
    /// The columns of the table that batches have, by position.
    columns: Vec<usize>,
    /// What the rows tell of the transaction.
    xid: u32,
}

/// Sorted entries, with the rows they are of if those are kept.
struct Run {
    parts: Vec<Sorted>,
    rows: Option<Vec<Batch>>,
}

/// A chunk being written.
struct UnderWay {
    run: Arc<Run>,
    outcome: Loading,
}

/// Begins to fill indexes.
pub async fn begin_filling(
    node: &Arc<ExecEnv>,
    txn: &mut Txn,
    changes: &mut SchemaChanges,
    table: &TableDesc,
) -> Result<Filling> {
    let ids: Vec<Oid> = table.indexes.iter().map(|index| index.id).collect();
    let is_marked = |id: &Oid| changes.building.iter().any(|mark| mark.index() == *id);
    // Those that are marked this transaction has taken off the list: another one would wait for it.
    let unmarked: Vec<Oid> = ids.iter().copied().filter(|id| !is_marked(id)).collect();
    begin_building(node, txn, changes, &unmarked).await?;
    txn.expect_loads();
    let building = changes.building.iter().filter(|mark| ids.contains(&mark.index())).cloned().collect();
    Ok(Filling::new(node.clone(), building))
}

/// Writes entries packed by [`Merge::pack`] in a transaction. With `may_exist`, fails with
/// [`TxnError::Exists`] if the transaction has already written one of the keys.
async fn insert(txn: &mut Txn, entries: Bytes, may_exist: bool) -> std::result::Result<(), TxnError> {
    let mut writes = Vec::new();
    Load { ts: 0, entries }.for_each(|key, value| {
        writes.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        Ok(())
    })?;
    if may_exist || writes.len() >= FEW as usize {
        return txn.insert_new(writes).await;
    }
    for (key, value) in writes {
        txn.put(key, value).await?;
    }
    Ok(())
}

impl<'a> Builder<'a> {
    /// Fills the indexes at `positions` of `table`, using so many bytes of memory. Rows come with some of the table's
    /// `columns`.
    pub fn new(
        node: &'a Arc<ExecEnv>,
        table: &'a TableDesc,
        (positions, columns): (&[usize], &[usize]),
        destination: Destination,
        memory: usize,
        eval: &EvalContext,
    ) -> Builder<'a> {
        let unique = positions.iter().any(|position| table.indexes[*position].unique);
        let is_inverted = positions.iter().any(|position| table.indexes[*position].is_inverted());
        let part_bytes = PART_BYTES.min(memory / 4) / if is_inverted { TERMS } else { 1 };
        let rows = (unique && !positions.contains(&0)).then(Vec::new);
        let (layout, positions, columns) = (TableLayout::new(table), positions.to_vec(), columns.to_vec());
        Builder {
            node,
            table,
            filled: Arc::new(Filled { layout, positions, columns, xid: eval.xid() }),
            destination,
            memory,
            unique,
            part_bytes,
            next: Vec::new(),
            next_rows: 0,
            next_bytes: 0,
            taken: 0,
            sorting: VecDeque::new(),
            parts: Vec::new(),
            bytes: 0,
            rows,
            runs: 0,
            under_way: VecDeque::new(),
            text: eval.text.clone(),
            session: eval.session.clone(),
        }
    }

    /// Takes rows.
    pub async fn add(&mut self, txn: &mut Txn, batch: Batch) -> Result<()> {
        if self.filled.positions.is_empty() {
            return Ok(());
        }
        let bytes = batch.memory();
        if let Some(rows) = &mut self.rows {
            self.bytes += bytes;
            rows.push(batch.clone());
        }
        self.next_rows += batch.rows;
        self.next_bytes += bytes;
        self.next.push(batch);
        if self.next_rows >= PART_ROWS || self.next_bytes >= self.part_bytes {
            self.sort();
            if self.sorting.len() > UNDER_WAY {
                self.take_part().await?;
            }
            if self.bytes >= self.memory {
                self.write(txn).await?;
            }
        }
        Ok(())
    }

    /// Writes what is left and waits until all is written.
    pub async fn finish(mut self, txn: &mut Txn) -> Result<()> {
        self.write(txn).await?;
        if matches!(self.destination, Destination::Transaction) {
            // The rest of the statement may read the entries.
            txn.step();
        }
        self.settle_all().await
    }

    /// Has entries made of the rows at hand, and sorted, away from the workers: terms of long texts take their time.
    fn sort(&mut self) {
        let (batches, first) = (std::mem::take(&mut self.next), self.taken);
        self.taken += self.next_rows as u64;
        (self.next_rows, self.next_bytes) = (0, 0);
        let (sender, outcome) = oneshot::channel();
        let (filled, session) = (self.filled.clone(), self.session.clone());
        let sort = move || {
            let source = Box::new(move || session.check_cancel());
            // Whoever asked may be gone.
            let _ = sender.send(interrupt::catch_on_worker(source, || filled.sort(&batches, first)));
        };
        let runtime = self.node.db().store().env().runtime.clone();
        let away = runtime.clone();
        let sort = async move { away.blocking("entries of an index", Box::new(sort)).await };
        runtime.spawn("entries of an index", Box::pin(sort));
        self.sorting.push_back(outcome);
    }

    /// Waits for the oldest part at work.
    async fn take_part(&mut self) -> Result<()> {
        let Some(outcome) = self.sorting.pop_front() else { return Ok(()) };
        let part = outcome.await.map_err(|_| stopping())??;
        self.bytes += part.bytes();
        self.parts.push(part);
        Ok(())
    }

    /// Hands what was collected over to be written.
    async fn write(&mut self, txn: &mut Txn) -> Result<()> {
        if !self.next.is_empty() {
            self.sort();
        }
        while !self.sorting.is_empty() {
            self.take_part().await?;
        }
        let run =
            Run { parts: std::mem::take(&mut self.parts), rows: self.rows.as_mut().map(std::mem::take) };
        (self.bytes, self.taken) = (0, 0);
        // Its keys are looked for among those of the runs before.
        let others = self.unique && self.runs > 0;
        if others {
            self.settle_all().await?;
        }
        self.runs += 1;
        let run = Arc::new(run);
        let mut merge = Merge::new(&run.parts);
        while let Some(entries) = merge.pack(CHUNK_BYTES).map_err(|entry| self.duplicate(entry, &run))? {
            while self.under_way.len() >= UNDER_WAY {
                self.settle().await?;
            }
            match &self.destination {
                Destination::Load(building) => {
                    let outcome = load(self.node, building.clone(), entries, others, None);
                    self.under_way.push_back(UnderWay { run: run.clone(), outcome });
                }
                Destination::Transaction => {
                    let written = Box::pin(insert(txn, entries, others)).await;
                    written.map_err(|error| self.write_error(error, &run))?;
                }
            }
        }
        Ok(())
    }

    async fn settle_all(&mut self) -> Result<()> {
        while !self.under_way.is_empty() {
            self.settle().await?;
        }
        Ok(())
    }

    /// Waits for the oldest chunk under way.
    async fn settle(&mut self) -> Result<()> {
        let Some(UnderWay { run, outcome }) = self.under_way.pop_front() else { return Ok(()) };
        outcome.await.map_err(|_| stopping())?.map_err(|error| self.write_error(error, &run))
    }

    /// Converts an error from writing entries of `run`.
    fn write_error(&self, error: TxnError, run: &Run) -> SqlError {
        let TxnError::Exists { key } = &error else { return error.into() };
        let entry = run.parts.iter().find_map(|part| part.find(key)).expect("it is one of the keys");
        self.duplicate(entry, run)
    }

    /// The row that an entry is of.
    fn row(&self, entry: &Entry, run: &Run) -> Option<Vec<Datum>> {
        if let Some(rows) = &run.rows {
            let mut number = entry.tag as usize;
            for batch in rows {
                if number < batch.rows {
                    let mut row = vec![Datum::Null; self.table.columns.len()];
                    self.filled.read(batch, number, &mut row);
                    return Some(row);
                }
                number -= batch.rows;
            }
            return None;
        }
        run.parts.iter().find_map(|part| {
            let mut entries = part.entries().iter();
            let stored = entries.find(|other| other.index() == 0 && other.tag == entry.tag)?;
            let (key, mut row) = (&part.key(stored)[PREFIX_LEN..], Vec::new());
            self.filled.layout.row.decode(key, part.value(stored), &mut row).ok()?;
            Some(row)
        })
    }

    fn duplicate(&self, entry: &Entry, run: &Run) -> SqlError {
        let index = &self.table.indexes[entry.index()];
        let excludes = index.late.is_some_and(|late| late.exclusion);
        let mut error = match excludes {
            true => SqlError::new(
                SqlState::EXCLUSION_VIOLATION,
                format!("could not create exclusion constraint \"{}\"", index.name),
            ),
            false => SqlError::new(
                SqlState::UNIQUE_VIOLATION,
                format!("could not create unique index \"{}\"", index.name),
            ),
        };
        if let Some(row) = self.row(entry, run) {
            let key = describe_key(self.table, &self.filled.layout, entry.index(), &row, &self.text);
            let what =
                if excludes { format!("conflicts with key {key}") } else { "is duplicated".to_owned() };
            error = error.detail(format!("Key {key} {what}."));
        }
        let fields = error.fields_mut();
        fields.schema = self.text.schema_name(self.table.schema);
        fields.table = Some(self.table.name.clone());
        fields.constraint = Some(index.name.clone());
        error
    }
}

impl Filled {
    /// Puts row `number` of a batch into its columns of a row.
    fn read(&self, batch: &Batch, number: usize, row: &mut [Datum]) {
        for (column, values) in self.columns.iter().zip(&batch.columns) {
            row[*column] = values.get(number);
        }
    }

    /// The entries of some rows, numbered from `first` on.
    fn sort(&self, batches: &[Batch], first: u64) -> Result<Sorted> {
        let rows: usize = batches.iter().map(|batch| batch.rows).sum();
        let (count, bytes) = (rows * self.positions.len(), batches.iter().map(Batch::memory).sum::<usize>());
        // Keys have a prefix, and rows the columns that make them unique.
        let mut entries = Entries::with_room(count, bytes + count * 32);
        let mut row = vec![Datum::Null; self.layout.row.width()];
        let mut tag = first;
        for batch in batches {
            for number in 0..batch.rows {
                self.read(batch, number, &mut row);
                entries.add(&self.layout, self.positions.iter().copied(), &row, self.xid, tag)?;
                tag += 1;
            }
        }
        Ok(entries.sort())
    }
}

fn stopping() -> SqlError {
    TxnError::Unavailable("the node is stopping".into()).into()
}
