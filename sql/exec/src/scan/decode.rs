//! Decodes stored rows and index entries into columns.
//!
//! If every row is needed, each row is decoded directly from the storage buffer. If a filter may
//! reject rows, late materialization is used: the encoded rows are collected, and each column is
//! decoded only when it is needed and only for the surviving rows ([`LazyBatch`]).

mod large_values;

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::encoding;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::key::{self, PREFIX_LEN};
use cairn_sql_catalog::rowenc::large_value::value_length;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::rowenc::row::{self, AttributeLocation, ColumnSlot, RowLayout, RowReader};
use cairn_sql_catalog::rowenc::value::{
    ColumnAppender, appender_for, encode_datum, fixed_size, validate_column,
};
use cairn_sql_types::batch::{Batch, Column, ColumnValues};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind};

use self::large_values::DeferredRow;
use super::packed_column::{PackedColumn, set_positions};
use super::row_group::{ColumnIds, RowGroup};
use crate::length_columns::length_source;

/// Limit on the total size of a scan's column ids, which include the defaults of added columns. It
/// bounds by how much a decoded row can exceed the stored one, and allows about 90 columns.
const MAX_COLUMN_ID_BYTES: usize = 2048;

/// The source of an output column.
enum OutputSource {
    /// The n-th element of the scanned key.
    Key(usize),
    /// A column stored in the value, by its position in the table.
    Value(usize),
    /// The complete encoded row key.
    RowKey,
    /// The `xmin` system column.
    Xid,
    /// The length of the column at this position in the table.
    Length(usize),
}

/// Returns the type of scan column `position`. The two positions after the table's columns are the
/// row key and `xmin`. The length columns follow.
pub fn scan_column_kind(table: &TableDesc, position: usize) -> TypeKind {
    match position.checked_sub(table.columns.len()) {
        None => table.columns[position].ty.kind,
        Some(0) => TypeKind::Bytea,
        Some(1) => TypeKind::Xid,
        Some(_) => TypeKind::Int4,
    }
}

/// The location of a column in an encoded key-value pair.
#[derive(Clone, Copy)]
pub enum EncodedLocation {
    /// The n-th element of the key.
    Key(usize),
    /// A slot of the value.
    Value(ColumnSlot),
}

/// An output column that is decoded from the value.
#[derive(Clone, Copy)]
struct ValueColumn {
    output: usize,
    slot: ColumnSlot,
    push: ColumnAppender,
}

/// Describes how to decode key-value pairs into a set of output columns.
#[derive(Clone)]
pub struct BatchDecoder {
    layout: Arc<TableLayout>,
    /// The type of each output column.
    kinds: Vec<TypeKind>,
    /// For each key element up to the last one needed: its type and the output columns that receive
    /// it.
    key_elements: Vec<(TypeKind, Vec<usize>)>,
    value_columns: Vec<ValueColumn>,
    /// Output columns that receive the complete row key.
    row_keys: Vec<usize>,
    /// Output columns that receive `xmin`.
    xids: Vec<usize>,
    /// Output columns that receive a length, each with the position of the measured column.
    lengths: Vec<(usize, usize)>,
    /// Output columns that are never read. They are filled with NULL.
    unused_columns: Vec<usize>,
    /// See [`BatchDecoder::omitting`].
    omitted_columns: Vec<usize>,
}

impl BatchDecoder {
    /// Creates a decoder for rows of the primary index.
    pub fn for_rows(table: &TableDesc, layout: &Arc<TableLayout>, columns: &[usize]) -> BatchDecoder {
        let sources = columns
            .iter()
            .map(|c| match *c {
                c if c == table.columns.len() => OutputSource::RowKey,
                c if c > table.columns.len() => {
                    length_source(table, c).map_or(OutputSource::Xid, OutputSource::Length)
                }
                c => match layout.row.location(c) {
                    AttributeLocation::Key(n) => OutputSource::Key(n),
                    _ => OutputSource::Value(c),
                },
            })
            .collect();
        let elements = layout.primary().columns.iter().map(|c| c.kind).collect();
        BatchDecoder::new(table, layout, columns, sources, elements)
    }

    /// Creates a decoder for the entries of an index. Returns `None` if the index does not cover
    /// all `columns`. The primary index covers every column.
    pub fn for_index(
        table: &TableDesc,
        layout: &Arc<TableLayout>,
        index: usize,
        columns: &[usize],
    ) -> Option<BatchDecoder> {
        match index {
            0 => Some(BatchDecoder::for_rows(table, layout, columns)),
            index => BatchDecoder::for_secondary_index(table, layout, index, columns),
        }
    }

    fn for_secondary_index(
        table: &TableDesc,
        layout: &Arc<TableLayout>,
        index: usize,
        columns: &[usize],
    ) -> Option<BatchDecoder> {
        let entry = &layout.indexes[index];
        let mut elements: Vec<(Option<usize>, TypeKind)> =
            entry.columns.iter().map(|c| (c.column, c.kind)).collect();
        if !entry.unique {
            elements.extend(layout.row.key_columns().iter().map(|c| (c.column, c.kind)));
        }
        let sources = columns
            .iter()
            .map(|needed| {
                if *needed >= table.columns.len() {
                    return None;
                }
                let position =
                    elements.iter().position(|(c, kind)| *c == Some(*needed) && key::is_exact(*kind))?;
                Some(OutputSource::Key(position))
            })
            .collect::<Option<Vec<_>>>()?;
        let kinds = elements.iter().map(|(_, kind)| *kind).collect();
        Some(BatchDecoder::new(table, layout, columns, sources, kinds))
    }

    fn new(
        table: &TableDesc,
        layout: &Arc<TableLayout>,
        columns: &[usize],
        sources: Vec<OutputSource>,
        elements: Vec<TypeKind>,
    ) -> BatchDecoder {
        let kinds: Vec<TypeKind> = columns.iter().map(|c| scan_column_kind(table, *c)).collect();
        let mut key_elements: Vec<(TypeKind, Vec<usize>)> =
            elements.into_iter().map(|kind| (kind, Vec::new())).collect();
        let (mut value_columns, mut row_keys, mut xids) = (Vec::new(), Vec::new(), Vec::new());
        let mut lengths = Vec::new();
        for (output, source) in sources.into_iter().enumerate() {
            match source {
                OutputSource::Key(n) => key_elements[n].1.push(output),
                OutputSource::Value(column) => {
                    let (slot, push) = (layout.row.slot(column), appender_for(kinds[output]));
                    value_columns.push(ValueColumn { output, slot, push });
                }
                OutputSource::RowKey => row_keys.push(output),
                OutputSource::Xid => xids.push(output),
                OutputSource::Length(column) => lengths.push((output, column)),
            }
        }
        while key_elements.last().is_some_and(|(_, outputs)| outputs.is_empty()) {
            key_elements.pop();
        }
        BatchDecoder {
            layout: layout.clone(),
            kinds,
            key_elements,
            value_columns,
            row_keys,
            xids,
            lengths,
            unused_columns: Vec::new(),
            omitted_columns: Vec::new(),
        }
    }

    pub fn layout(&self) -> &RowLayout {
        &self.layout.row
    }

    /// Returns the type and encoded location of an output column, or `None` if it is not decoded
    /// from a key element or value slot.
    pub fn locate(&self, output: usize) -> Option<(TypeKind, EncodedLocation)> {
        let key_position = || self.key_elements.iter().position(|(_, outputs)| outputs.contains(&output));
        let stored = self.value_columns.iter().find(|stored| stored.output == output);
        let location = stored
            .map(|stored| EncodedLocation::Value(stored.slot))
            .or_else(|| key_position().map(EncodedLocation::Key));
        Some((self.kinds[output], location?))
    }

    /// Skips decoding of the given output columns, which are filled with NULL instead.
    #[must_use]
    pub fn without_columns(mut self, unused_columns: &[usize]) -> BatchDecoder {
        let is_read = |output: &usize| !unused_columns.contains(output);
        self.key_elements.iter_mut().for_each(|(_, outputs)| outputs.retain(is_read));
        while self.key_elements.last().is_some_and(|(_, outputs)| outputs.is_empty()) {
            self.key_elements.pop();
        }
        self.value_columns.retain(|stored| is_read(&stored.output));
        self.lengths.retain(|(output, _)| is_read(output));
        self.unused_columns = unused_columns.to_vec();
        self
    }

    /// Returns a copy whose further outputs are up to `count` other fixed-width columns that the
    /// column cache can hold, with up to `bytes` bytes together. Adds none unless the decoder reads
    /// a column of the value, because it may be for a secondary index.
    pub(super) fn with_fixed_width_columns(&self, count: usize, mut bytes: usize) -> BatchDecoder {
        let (mut wider, layout) = (self.clone(), self.layout());
        let columns = if self.value_columns.is_empty() { 0..0 } else { 0..layout.width() };
        let fitting = columns.filter(|&column| {
            let kind = layout.kind(column);
            let is_candidate = matches!(layout.location(column), AttributeLocation::Fixed(_))
                && has_typed_vector(kind)
                && self.value_columns.iter().all(|stored| stored.slot.column() != column);
            let width = fixed_size(kind).filter(|width| is_candidate && *width <= bytes);
            bytes -= width.unwrap_or(0);
            width.is_some()
        });
        for column in fitting.take(count) {
            let (output, kind) = (wider.kinds.len(), layout.kind(column));
            wider.kinds.push(kind);
            wider.value_columns.push(ValueColumn {
                output,
                slot: layout.slot(column),
                push: appender_for(kind),
            });
        }
        wider
    }

    /// Returns whether any output comes from the value of an entry, and not from its key.
    pub fn reads_values(&self) -> bool {
        !(self.value_columns.is_empty() && self.xids.is_empty() && self.lengths.is_empty())
    }

    /// Returns the ids of the output columns in the column cache, or `None` unless it can hold them
    /// all. It holds no system columns, and no values that each need an allocation.
    pub(super) fn column_ids(&self) -> Option<ColumnIds> {
        let outputs: Vec<usize> = self.read_outputs().collect();
        let ids: Vec<_> = outputs.iter().map(|output| self.column_id(*output)).collect::<Option<_>>()?;
        (ids.iter().map(Bytes::len).sum::<usize>() <= MAX_COLUMN_ID_BYTES)
            .then_some(ColumnIds { outputs, ids })
    }

    fn column_id(&self, output: usize) -> Option<Bytes> {
        let kind = self.kinds[output];
        if !has_typed_vector(kind) || self.omitted_columns.contains(&output) {
            return None;
        }
        let (part, column) = match self.locate(output).map(|(_, location)| location) {
            Some(EncodedLocation::Key(position)) => {
                return Some(format!("key {position} type {}", kind.oid()).into());
            }
            Some(EncodedLocation::Value(slot)) => ("value", slot.column()),
            None => ("length", self.lengths.iter().find(|(own, _)| *own == output)?.1),
        };
        // A rolled-back ADD COLUMN can have used the same number with another type or default.
        let ((number, missing), kind) = (self.layout().identity(column), self.layout().kind(column));
        let mut id = format!("{part} {number} type {} {}", kind.oid(), kind.repr() as u8).into_bytes();
        if !missing.is_null() {
            id.extend(b" or ");
            id.extend(encode_datum(missing, kind).ok()?);
        }
        Some(id.into())
    }

    /// Returns the `surviving` rows of a group that has this decoder's columns.
    pub(super) fn lazy_group<'a>(&'a self, group: &'a RowGroup, surviving: Vec<u32>) -> LazyBatch<'a> {
        let columns = self.kinds.iter().map(|kind| Arc::new(Column::new(*kind, 0))).collect();
        LazyBatch {
            decoder: self,
            source: EncodedRows::Packed(group),
            batch: Batch { columns, rows: surviving.len(), selection: None },
            surviving,
            undecoded: self.read_outputs().collect(),
        }
    }

    fn read_outputs(&self) -> impl Iterator<Item = usize> {
        (0..self.kinds.len()).filter(|output| !self.unused_columns.contains(output))
    }

    fn null_column(&self, output: usize, rows: usize) -> Column {
        Column::repeat(self.kinds[output], &Datum::Null, rows)
    }

    /// Starts a batch of about `capacity` rows.
    pub fn start(&self, capacity: usize) -> BatchBuilder<'_> {
        let columns = self.kinds.iter().map(|kind| Column::new(*kind, capacity)).collect();
        BatchBuilder {
            decoder: self,
            columns,
            rows: 0,
            pending: Vec::new(),
            ends: Vec::new(),
            is_lazy: false,
            deferred: Vec::new(),
        }
    }

    /// Starts a batch with late materialization. Values are buffered in encoded form until
    /// [`BatchBuilder::take_lazy_batch`].
    pub fn start_lazy(&self, capacity: usize) -> BatchBuilder<'_> {
        let mut decoding = BatchBuilder { is_lazy: true, ..self.start(0) };
        if !self.value_columns.is_empty() {
            decoding.ends.reserve(capacity);
        }
        decoding
    }
}

/// Accumulates the rows of one batch.
pub struct BatchBuilder<'a> {
    decoder: &'a BatchDecoder,
    columns: Vec<Column>,
    rows: usize,
    /// Whether decoding of values is deferred until the rows have been filtered.
    is_lazy: bool,
    /// The encoded values, concatenated. `ends` holds the end offset of each.
    pending: Vec<u8>,
    ends: Vec<usize>,
    /// Further rows, which `rows` does not count.
    deferred: Vec<DeferredRow>,
}

impl BatchBuilder<'_> {
    /// Adds one row. `key` includes the index prefix. Returns the size of the value in bytes,
    /// including the out-of-line values that [`BatchBuilder::load`] will read for it.
    #[inline]
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<usize> {
        if self.has_references(value) || self.needs_load() {
            return self.add_or_defer(key, value);
        }
        self.add_key(key, value)?;
        self.add_values(value)?;
        Ok(value.len())
    }

    /// Starts a row with its key columns, system columns and lengths. `value` is the whole stored
    /// row, with its references.
    #[inline(always)]
    fn add_key(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let mut rest = &key[PREFIX_LEN..];
        for (kind, outputs) in &self.decoder.key_elements {
            match outputs.as_slice() {
                [] => encoding::skip(&mut rest).map_err(key::corrupt)?,
                outputs => push_key_element(&mut rest, *kind, outputs, &mut self.columns)?,
            }
        }
        for output in &self.decoder.row_keys {
            self.columns[*output].push_bytes(key);
        }
        for output in &self.decoder.xids {
            self.columns[*output].push(&Datum::Oid(row::xid_of(value)));
        }
        for (output, column) in &self.decoder.lengths {
            match value_length(self.decoder.layout(), value, *column)? {
                Some(length) => self.columns[*output].push_i32(length as i32),
                None => self.columns[*output].push_null(),
            }
        }
        self.rows += 1;
        Ok(())
    }

    #[inline(always)]
    fn add_values(&mut self, value: &[u8]) -> Result<()> {
        if self.decoder.value_columns.is_empty() {
            return Ok(());
        }
        if self.is_lazy {
            self.pending.extend_from_slice(value);
            self.ends.push(self.pending.len());
            return Ok(());
        }
        let row = RowReader::new(&self.decoder.layout.row, value)?;
        self.decoder
            .value_columns
            .iter()
            .try_for_each(|stored| stored.decode_into(&row, &mut self.columns[stored.output]))
    }

    pub fn is_lazy(&self) -> bool {
        self.is_lazy
    }

    /// Returns the number of rows added.
    pub fn rows(&self) -> usize {
        self.rows + self.deferred.len()
    }

    /// Returns the decoded columns.
    pub fn finish(mut self) -> Result<Vec<Column>> {
        self.check_loaded()?;
        assert!(!self.is_lazy, "a lazily decoded batch must be finished through late materialization");
        self.decoder
            .value_columns
            .iter()
            .try_for_each(|stored| validate_column(&self.columns[stored.output]))?;
        for output in &self.decoder.unused_columns {
            self.columns[*output] = self.decoder.null_column(*output, self.rows);
        }
        Ok(self.columns)
    }

    pub fn into_batch(self) -> Result<Batch> {
        let rows = self.rows;
        Ok(Batch::new(self.finish()?.into_iter().map(Arc::new).collect(), rows))
    }

    /// Returns the rows in a form that can be filtered before all columns are decoded.
    pub fn take_lazy_batch(&mut self) -> Result<LazyBatch<'_>> {
        self.check_loaded()?;
        let columns = std::mem::take(&mut self.columns).into_iter().map(Arc::new).collect();
        Ok(LazyBatch {
            decoder: self.decoder,
            source: EncodedRows::Stored(self.readers()?),
            surviving: (0..self.rows as u32).collect(),
            // Columns that are not decoded yet have fewer than `rows` values.
            batch: Batch { columns, rows: self.rows, selection: None },
            undecoded: self.decoder.value_columns.iter().map(|stored| stored.output).collect(),
        })
    }

    fn readers(&self) -> Result<Vec<RowReader<'_>>> {
        let (mut start, mut readers) = (0, Vec::with_capacity(self.ends.len()));
        for end in &self.ends {
            readers.push(RowReader::new(&self.decoder.layout.row, &self.pending[start..*end])?);
            start = *end;
        }
        Ok(readers)
    }
}

/// A batch with late materialization: columns are decoded on demand, only for the surviving rows.
pub struct LazyBatch<'a> {
    decoder: &'a BatchDecoder,
    source: EncodedRows<'a>,
    /// Original positions of the surviving rows.
    surviving: Vec<u32>,
    /// The columns decoded so far, for the surviving rows.
    batch: Batch,
    /// The columns that are not decoded yet.
    undecoded: Vec<usize>,
}

enum EncodedRows<'a> {
    Stored(Vec<RowReader<'a>>),
    Packed(&'a RowGroup),
}

impl LazyBatch<'_> {
    /// Decodes `columns`, calls `narrow` to set the batch's selection, and discards the unselected
    /// rows.
    pub fn filter(&mut self, columns: &[usize], narrow: impl FnOnce(&mut Batch) -> Result<()>) -> Result<()> {
        if self.surviving.is_empty() {
            return Ok(());
        }
        self.decode(|output| columns.contains(&output))?;
        narrow(&mut self.batch)?;
        if let Some(selected) = self.batch.selection.take() {
            self.retain(&selected);
        }
        Ok(())
    }

    /// Like [`LazyBatch::filter`], but tests each distinct value once, even those of discarded
    /// rows. Returns false and does nothing if the column has no dictionary, or `narrow` fails.
    pub fn filter_dictionary(
        &mut self,
        column: usize,
        narrow: impl FnOnce(&mut Batch) -> Result<()>,
    ) -> bool {
        let EncodedRows::Packed(group) = self.source else { return false };
        let Some(PackedColumn::Dictionary(values, codes)) = group.column(column) else { return false };
        let mut distinct = Batch { columns: self.batch.columns.clone(), rows: values.len(), selection: None };
        distinct.columns[column] = Arc::clone(values);
        if values.len() > self.surviving.len() || narrow(&mut distinct).is_err() {
            return false;
        }
        let mut passes = [false; 256];
        (0..distinct.len()).for_each(|i| passes[distinct.physical(i)] = true);
        self.retain(&set_positions(
            self.surviving.iter().map(|row| passes[usize::from(codes[*row as usize])]),
        ));
        true
    }

    /// Keeps the rows at these ascending positions among the surviving ones.
    fn retain(&mut self, selected: &[u32]) {
        if selected.len() == self.surviving.len() {
            return;
        }
        for (output, column) in self.batch.columns.iter_mut().enumerate() {
            let is_missing = self.undecoded.contains(&output);
            if !is_missing && !self.decoder.unused_columns.contains(&output) {
                *column = Arc::new(column.gather(selected));
            }
        }
        self.surviving = selected.iter().map(|row| self.surviving[*row as usize]).collect();
        self.batch.rows = selected.len();
    }

    /// Decodes the remaining columns and returns the surviving rows.
    pub fn into_batch(mut self) -> Result<Batch> {
        self.decode(|_| true)?;
        for output in &self.decoder.unused_columns {
            self.batch.columns[*output] = Arc::new(self.decoder.null_column(*output, self.surviving.len()));
        }
        Ok(Batch::new(self.batch.columns, self.batch.rows))
    }

    fn decode(&mut self, is_needed: impl Fn(usize) -> bool) -> Result<()> {
        for output in self.undecoded.extract_if(.., |output| is_needed(*output)) {
            self.batch.columns[output] = match &self.source {
                EncodedRows::Packed(group) => {
                    let rows = (self.surviving.len() < group.rows).then_some(&self.surviving[..]);
                    group.column(output).expect("the group has all columns that are read").unpack(rows)
                }
                EncodedRows::Stored(readers) => {
                    let stored = self.decoder.value_columns.iter().find(|stored| stored.output == output);
                    let stored = stored.expect("only columns of the value are decoded late");
                    let mut column = Column::new(self.decoder.kinds[output], self.surviving.len());
                    for row in &self.surviving {
                        stored.decode_into(&readers[*row as usize], &mut column)?;
                    }
                    validate_column(&column)?;
                    Arc::new(column)
                }
            };
        }
        Ok(())
    }
}

fn has_typed_vector(kind: TypeKind) -> bool {
    !matches!(Column::new(kind, 0).values(), ColumnValues::Any(_))
}

fn push_key_element(
    rest: &mut &[u8],
    kind: TypeKind,
    outputs: &[usize],
    columns: &mut [Column],
) -> Result<()> {
    // Fast path for integers and text, which avoids building a `Datum`.
    if let (TypeKind::Int4 | TypeKind::Int8, [output]) = (kind, outputs) {
        let column = &mut columns[*output];
        match encoding::take_i64(rest).map_err(key::corrupt)? {
            None => column.push_null(),
            Some(v) if kind == TypeKind::Int8 => column.push_i64(v),
            Some(v) => column.push_i32(i32::try_from(v).map_err(|_| {
                SqlError::new(SqlState::DATA_CORRUPTED, "key element is out of range for its column type")
            })?),
        }
        return Ok(());
    }
    if let (TypeKind::Text | TypeKind::Varchar, [output]) = (kind, outputs) {
        let column = &mut columns[*output];
        match encoding::take_bytes(rest).map_err(key::corrupt)? {
            None => column.push_null(),
            Some(bytes) => column.push_str(std::str::from_utf8(&bytes).map_err(|_| {
                SqlError::new(SqlState::DATA_CORRUPTED, "key element does not decode as text")
            })?),
        }
        return Ok(());
    }
    let datum = key::take_datum(rest, kind)?;
    for output in outputs {
        columns[*output].push(&datum);
    }
    Ok(())
}

impl ValueColumn {
    /// Appends this column's value in `row` to `column`.
    #[inline]
    fn decode_into(&self, row: &RowReader<'_>, column: &mut Column) -> Result<()> {
        if let Some(missing) = row.missing(self.slot) {
            column.push(missing);
            return Ok(());
        }
        match row.bytes(self.slot)? {
            Some(bytes) => (self.push)(column, bytes),
            None => {
                column.push_null();
                Ok(())
            }
        }
    }
}
