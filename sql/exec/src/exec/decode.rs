//! Stored rows into columns.
//!
//! Where all rows are wanted each is taken apart where it lies. Where some may be left out they are collected, and taken apart
//! column by column as far as anybody asks ([`Sifting`]).

use std::sync::Arc;

use cairn_kv::encoding;

use crate::batch::{Batch, Column};
use crate::catalog::TableDesc;
use crate::storage::entry::TableLayout;
use crate::storage::key::{self, PREFIX_LEN};
use crate::storage::row::{self, Place, RowLayout, RowReader, Slot};
use crate::storage::value::{Push, check, push_of};
use crate::types::{Datum, TypeKind};
use crate::{Result, SqlError, SqlState};

/// Where an output column comes from.
enum Source {
    /// The n-th element of the key scanned.
    Key(usize),
    /// Stored column, by position.
    Value(usize),
    /// The row's whole key.
    RowKey,
    /// `xmin`
    Xid,
}

/// The type of what scans yield for a position among a table's columns: behind those are the row's key and `xmin`.
pub fn kind_at(table: &TableDesc, position: usize) -> TypeKind {
    match position.checked_sub(table.columns.len()) {
        None => table.columns[position].ty.kind,
        Some(0) => TypeKind::Bytea,
        Some(_) => TypeKind::Xid,
    }
}

/// Where a column's values are found in entries as they are stored.
#[derive(Clone, Copy)]
pub enum Found {
    /// The n-th element of the key.
    Key(usize),
    /// In the value.
    Value(Slot),
}

/// An output column that comes from the value.
#[derive(Clone, Copy)]
struct Stored {
    output: usize,
    slot: Slot,
    push: Push,
}

/// Decodes rows into columns.
pub struct Decoder {
    layout: Arc<TableLayout>,
    /// By output column.
    kinds: Vec<TypeKind>,
    /// For each key element up to the last one wanted: which output columns get it.
    key_elements: Vec<(TypeKind, Vec<usize>)>,
    /// Output columns that come from the value.
    stored: Vec<Stored>,
    /// Output columns that get the row's whole key.
    row_keys: Vec<usize>,
    /// Output columns that get `xmin`.
    xids: Vec<usize>,
    /// Output columns that nobody looks at: they are all NULL.
    unread: Vec<usize>,
}

impl Decoder {
    /// A decoder of rows under the primary index.
    pub fn of_rows(table: &TableDesc, layout: &Arc<TableLayout>, columns: &[usize]) -> Decoder {
        let sources = columns
            .iter()
            .map(|c| match *c {
                c if c == table.columns.len() => Source::RowKey,
                c if c > table.columns.len() => Source::Xid,
                c => match layout.row.place(c) {
                    Place::Key(n) => Source::Key(n),
                    _ => Source::Value(c),
                },
            })
            .collect();
        let elements = layout.primary().columns.iter().map(|c| c.kind).collect();
        Decoder::new(table, layout, columns, sources, elements)
    }

    /// A decoder of an index's entries, if these hold all the columns; those of the primary one are the rows.
    pub fn of_index(
        table: &TableDesc,
        layout: &Arc<TableLayout>,
        index: usize,
        columns: &[usize],
    ) -> Option<Decoder> {
        match index {
            0 => Some(Decoder::of_rows(table, layout, columns)),
            index => Decoder::of_entries(table, layout, index, columns),
        }
    }

    fn of_entries(
        table: &TableDesc,
        layout: &Arc<TableLayout>,
        index: usize,
        columns: &[usize],
    ) -> Option<Decoder> {
        let entry = &layout.indexes[index];
        let mut elements: Vec<(Option<usize>, TypeKind)> =
            entry.columns.iter().map(|c| (c.column, c.kind)).collect();
        if !entry.unique {
            elements.extend(layout.row.key_columns().iter().map(|c| (c.column, c.kind)));
        }
        let sources = columns
            .iter()
            .map(|wanted| {
                if *wanted >= table.columns.len() {
                    return None;
                }
                let position =
                    elements.iter().position(|(c, kind)| *c == Some(*wanted) && key::is_exact(*kind))?;
                Some(Source::Key(position))
            })
            .collect::<Option<Vec<_>>>()?;
        let kinds = elements.iter().map(|(_, kind)| *kind).collect();
        Some(Decoder::new(table, layout, columns, sources, kinds))
    }

    fn new(
        table: &TableDesc,
        layout: &Arc<TableLayout>,
        columns: &[usize],
        sources: Vec<Source>,
        elements: Vec<TypeKind>,
    ) -> Decoder {
        let kinds: Vec<TypeKind> = columns.iter().map(|c| kind_at(table, *c)).collect();
        let mut key_elements: Vec<(TypeKind, Vec<usize>)> =
            elements.into_iter().map(|kind| (kind, Vec::new())).collect();
        let (mut stored, mut row_keys, mut xids) = (Vec::new(), Vec::new(), Vec::new());
        for (output, source) in sources.into_iter().enumerate() {
            match source {
                Source::Key(n) => key_elements[n].1.push(output),
                Source::Value(column) => {
                    let (slot, push) = (layout.row.slot(column), push_of(kinds[output]));
                    stored.push(Stored { output, slot, push });
                }
                Source::RowKey => row_keys.push(output),
                Source::Xid => xids.push(output),
            }
        }
        while key_elements.last().is_some_and(|(_, outputs)| outputs.is_empty()) {
            key_elements.pop();
        }
        Decoder { layout: layout.clone(), kinds, key_elements, stored, row_keys, xids, unread: Vec::new() }
    }

    /// How rows are laid out.
    pub fn layout(&self) -> &RowLayout {
        &self.layout.row
    }

    /// The type of an output column, and where its values are.
    pub fn find(&self, output: usize) -> Option<(TypeKind, Found)> {
        let of_key = || self.key_elements.iter().position(|(_, outputs)| outputs.contains(&output));
        let stored = self.stored.iter().find(|stored| stored.output == output);
        let found = stored.map(|stored| Found::Value(stored.slot)).or_else(|| of_key().map(Found::Key));
        Some((self.kinds[output], found?))
    }

    /// The same without some output columns that nobody looks at.
    #[must_use]
    pub fn without(mut self, unread: &[usize]) -> Decoder {
        let is_read = |output: &usize| !unread.contains(output);
        self.key_elements.iter_mut().for_each(|(_, outputs)| outputs.retain(is_read));
        while self.key_elements.last().is_some_and(|(_, outputs)| outputs.is_empty()) {
            self.key_elements.pop();
        }
        self.stored.retain(|stored| is_read(&stored.output));
        self.unread = unread.to_vec();
        self
    }

    fn nulls(&self, output: usize, rows: usize) -> Column {
        Column::repeat(self.kinds[output], &Datum::Null, rows)
    }

    /// Takes rows from now on, about `capacity` of them.
    pub fn start(&self, capacity: usize) -> Decoding<'_> {
        let columns = self.kinds.iter().map(|kind| Column::new(*kind, capacity)).collect();
        Decoding { decoder: self, columns, rows: 0, pending: Vec::new(), ends: Vec::new(), is_sifting: false }
    }

    /// The same where few of the rows may be kept: they are taken apart in the end, by [`Decoding::sift`].
    pub fn start_sifting(&self, capacity: usize) -> Decoding<'_> {
        let mut decoding = Decoding { is_sifting: true, ..self.start(0) };
        if !self.stored.is_empty() {
            decoding.ends.reserve(capacity);
        }
        decoding
    }
}

/// Rows becoming columns.
pub struct Decoding<'a> {
    decoder: &'a Decoder,
    columns: Vec<Column>,
    rows: usize,
    /// Values are taken apart in the end, of those rows that are left.
    is_sifting: bool,
    /// Those, end to end.
    pending: Vec<u8>,
    ends: Vec<usize>,
}

impl Decoding<'_> {
    /// Takes one row. `key` includes the index's prefix.
    #[inline]
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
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
        self.rows += 1;
        if self.decoder.stored.is_empty() {
            return Ok(());
        }
        if self.is_sifting {
            self.pending.extend_from_slice(value);
            self.ends.push(self.pending.len());
            return Ok(());
        }
        let row = RowReader::new(&self.decoder.layout.row, value)?;
        self.decoder.stored.iter().try_for_each(|stored| stored.take(&row, &mut self.columns[stored.output]))
    }

    /// Rows taken.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// The rows' columns.
    pub fn finish(mut self) -> Result<Vec<Column>> {
        assert!(!self.is_sifting, "rows that may be left out are sifted");
        self.decoder.stored.iter().try_for_each(|stored| check(&self.columns[stored.output]))?;
        for output in &self.decoder.unread {
            self.columns[*output] = self.decoder.nulls(*output, self.rows);
        }
        Ok(self.columns)
    }

    /// The rows as a batch.
    pub fn into_batch(self) -> Result<Batch> {
        let rows = self.rows;
        Ok(Batch::new(self.finish()?.into_iter().map(Arc::new).collect(), rows))
    }

    /// The rows, to leave some out before all is decoded.
    pub fn sift(&mut self) -> Result<Sifting<'_>> {
        let columns = std::mem::take(&mut self.columns).into_iter().map(Arc::new).collect();
        Ok(Sifting {
            decoder: self.decoder,
            readers: self.readers()?,
            left: (0..self.rows as u32).collect(),
            // Those that are missing are shorter.
            batch: Batch { columns, rows: self.rows, selection: None },
            missing: self.decoder.stored.clone(),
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

/// Rows of which some are left out before all of their columns are decoded.
pub struct Sifting<'a> {
    decoder: &'a Decoder,
    readers: Vec<RowReader<'a>>,
    /// Those that are left.
    left: Vec<u32>,
    /// What is decoded of them.
    batch: Batch,
    /// What is not.
    missing: Vec<Stored>,
}

impl Sifting<'_> {
    /// Has `narrow` leave out rows of a batch, of which it looks at some columns.
    pub fn narrow(&mut self, columns: &[usize], narrow: impl FnOnce(&mut Batch) -> Result<()>) -> Result<()> {
        if self.left.is_empty() {
            return Ok(());
        }
        self.decode(|output| columns.contains(&output))?;
        narrow(&mut self.batch)?;
        let Some(kept) = self.batch.selection.take().filter(|kept| kept.len() < self.left.len()) else {
            return Ok(());
        };
        for (output, column) in self.batch.columns.iter_mut().enumerate() {
            let is_missing = self.missing.iter().any(|missing| missing.output == output);
            if !is_missing && !self.decoder.unread.contains(&output) {
                *column = Arc::new(column.gather(&kept));
            }
        }
        self.left = kept.iter().map(|row| self.left[*row as usize]).collect();
        self.batch.rows = kept.len();
        Ok(())
    }

    /// The rows that are left.
    pub fn into_batch(mut self) -> Result<Batch> {
        self.decode(|_| true)?;
        for output in &self.decoder.unread {
            self.batch.columns[*output] = Arc::new(self.decoder.nulls(*output, self.left.len()));
        }
        Ok(Batch::new(self.batch.columns, self.batch.rows))
    }

    fn decode(&mut self, is_wanted: impl Fn(usize) -> bool) -> Result<()> {
        let parts = self.missing.drain(..).partition(|stored| is_wanted(stored.output));
        let (wanted, missing): (Vec<_>, Vec<_>) = parts;
        self.missing = missing;
        for stored in wanted {
            let mut column = Column::new(self.batch.columns[stored.output].kind(), self.left.len());
            for row in &self.left {
                stored.take(&self.readers[*row as usize], &mut column)?;
            }
            check(&column)?;
            self.batch.columns[stored.output] = Arc::new(column);
        }
        Ok(())
    }
}

fn push_key_element(
    rest: &mut &[u8],
    kind: TypeKind,
    outputs: &[usize],
    columns: &mut [Column],
) -> Result<()> {
    // The common case without the detour of a datum.
    if let (TypeKind::Int4 | TypeKind::Int8, [output]) = (kind, outputs) {
        let column = &mut columns[*output];
        match encoding::take_i64(rest).map_err(key::corrupt)? {
            None => column.push_null(),
            Some(v) if kind == TypeKind::Int8 => column.push_i64(v),
            Some(v) => column.push_i32(i32::try_from(v).map_err(|_| {
                SqlError::new(SqlState::DATA_CORRUPTED, "key element does not fit its column")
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

impl Stored {
    /// Appends the column's value in a row.
    #[inline]
    fn take(&self, row: &RowReader<'_>, column: &mut Column) -> Result<()> {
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
