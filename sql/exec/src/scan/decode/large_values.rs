//! Adds rows with out-of-line values to a batch.
//!
//! Rows arrive in a storage callback, which cannot read chunks. The builder therefore sets aside
//! the first row that needs them and, to keep the order, all later rows. The reader then calls
//! [`BatchBuilder::load`]. A reader without a transaction, such as a parallel worker, gets an error
//! when it finishes the batch, and leaves those rows to the gateway.

use cairn_kv::boxed;
use cairn_sql_catalog::rowenc::large_value::{self, Reference, StoredRow, has_references};
use cairn_sql_catalog::rowenc::row::RowReader;
use cairn_sql_expr::EvalContext;
use cairn_sql_types::{Result, SqlError, SqlState};
use cairn_txn::Txn;

use super::{BatchBuilder, BatchDecoder};
use crate::scan::filter::ScanFilter;

/// A row that waits for [`BatchBuilder::load`].
pub(super) struct DeferredRow {
    key: Vec<u8>,
    /// The stored row, with its references.
    value: Vec<u8>,
    /// The values to load, each with its output column, in the order of the decoder's columns.
    needed: Vec<(usize, Reference)>,
}

impl BatchDecoder {
    /// Decodes out-of-line values in the given output columns as NULL
    /// ([`crate::dml::omitted_columns`]).
    #[must_use]
    pub fn omitting(mut self, outputs: &[usize]) -> BatchDecoder {
        self.omitted_columns = outputs.to_vec();
        self
    }
}

impl BatchBuilder<'_> {
    /// Returns whether an entry's value is a row with references that this builder must look into.
    #[inline]
    pub fn has_references(&self, value: &[u8]) -> bool {
        // The value of a secondary index entry can start with any byte.
        has_references(value) && !self.decoder.value_columns.is_empty()
    }

    /// Returns whether the batch cannot be finished without [`BatchBuilder::load`].
    #[inline]
    pub fn needs_load(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Discards the deferred rows that `filter` rejects without their out-of-line values.
    pub fn discard_rejected(&mut self, filter: &ScanFilter, eval: &EvalContext) -> Result<()> {
        if filter.is_empty() {
            return Ok(());
        }
        for row in std::mem::take(&mut self.deferred) {
            if !row.needed.is_empty() {
                let mut single = self.decoder.start(1);
                single.add_key(&row.key, &row.value)?;
                single.add_values(StoredRow::new(&row.value)?.inline)?;
                let is_unknown = |column: &usize| row.needed.iter().any(|(output, _)| output == column);
                if filter.rejects(eval, single.into_batch()?, is_unknown)? {
                    continue;
                }
            }
            self.deferred.push(row);
        }
        Ok(())
    }

    /// Loads the out-of-line values of the added rows. `txn` must still be at the snapshot at which
    /// it read them.
    pub async fn load(&mut self, txn: &mut Txn) -> Result<()> {
        if self.needs_load() { self.load_deferred(txn).await } else { Ok(()) }
    }

    #[boxed]
    async fn load_deferred(&mut self, txn: &mut Txn) -> Result<()> {
        let (rows, mut values) = (std::mem::take(&mut self.deferred), Vec::new());
        for row in &rows {
            values.extend(row.needed.iter().map(|(_, reference)| (&row.key[..], *reference)));
        }
        let mut loaded = large_value::load(txn, &values).await?.into_iter();
        // Late materialization needs complete encoded rows, so end it.
        let (pending, mut start) = (std::mem::take(&mut self.pending), 0);
        self.is_lazy = false;
        for end in std::mem::take(&mut self.ends) {
            self.add_values(&pending[start..end])?;
            start = end;
        }
        for row in &rows {
            self.add_key(&row.key, &row.value)?;
            let reader = RowReader::new(self.decoder.layout(), StoredRow::new(&row.value)?.inline)?;
            for stored in &self.decoder.value_columns {
                let column = &mut self.columns[stored.output];
                match row.needed.iter().any(|(output, _)| *output == stored.output) {
                    true => (stored.push)(column, &loaded.next().expect("each reference has a value"))?,
                    false => stored.decode_into(&reader, column)?,
                }
            }
        }
        Ok(())
    }

    /// Like [`BatchBuilder::add`], for a row that has references or follows a deferred row.
    #[inline(never)]
    pub(super) fn add_or_defer(&mut self, key: &[u8], value: &[u8]) -> Result<usize> {
        let (decoder, row, mut needed) = (self.decoder, StoredRow::new(value)?, Vec::new());
        for stored in &decoder.value_columns {
            if !decoder.omitted_columns.contains(&stored.output) {
                let own = row.columns(decoder.layout()).find(|(column, _)| *column == stored.slot.column());
                needed.extend(own.map(|(_, reference)| (stored.output, reference)));
            }
        }
        let bytes = value.len() + needed.iter().map(|(_, reference)| reference.bytes()).sum::<usize>();
        if needed.is_empty() && !self.needs_load() {
            self.add_key(key, value)?;
            self.add_values(row.inline)?;
        } else {
            self.deferred.push(DeferredRow { key: key.to_vec(), value: value.to_vec(), needed });
        }
        Ok(bytes)
    }

    pub(super) fn check_loaded(&self) -> Result<()> {
        match self.needs_load() {
            true => Err(SqlError::new(SqlState::INTERNAL, "large values of a batch were not loaded")),
            false => Ok(()),
        }
    }
}
