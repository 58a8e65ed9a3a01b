//! Writes and deletes the chunks of a row's out-of-line values (invariant `chunks-follow-row`).
//!
//! The writer compares the references of the locked, stored row with those of the new row. It does
//! not lock chunks, because only the holder of the row's lock writes them.

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::rowenc::large_value::{self, Reference, StoredRow, has_references};
use cairn_sql_catalog::rowenc::row::RowLayout;
use cairn_sql_expr::EvalContext;
use cairn_sql_types::{Datum, Result};
use cairn_txn::{Txn, TxnError, View};

use super::writer::TableWriter;

/// The version of a row that a write replaces, as read under the row's lock.
#[derive(Clone, Copy)]
pub(super) struct LockedRow<'a> {
    /// The encoded primary key, with the index prefix.
    pub key: &'a [u8],
    /// The encoded row. Empty if there is none.
    pub stored: &'a [u8],
}

impl<'a> LockedRow<'a> {
    pub fn new(key: &'a [u8], stored: Option<&'a Bytes>) -> LockedRow<'a> {
        LockedRow { key, stored: stored.map(Bytes::as_ref).unwrap_or_default() }
    }

    /// Deletes the chunks of the row's values, except for those in `retained`.
    #[boxed]
    pub async fn delete_chunks(self, txn: &mut Txn, retained: &[Reference]) -> Result<()> {
        for reference in StoredRow::new(self.stored)?.references() {
            if !retained.contains(&reference) {
                for key in reference.chunk_keys(self.key) {
                    txn.delete(key).await?;
                }
            }
        }
        Ok(())
    }
}

/// Like [`large_value::decode_columns`], for a locked row, which may be newer than the snapshot.
pub(super) async fn decode_locked(
    txn: &mut Txn,
    layout: &RowLayout,
    entry: (&[u8], &[u8]),
    row: &mut Vec<Datum>,
    is_needed: impl Fn(usize) -> bool,
) -> Result<()> {
    let saved = txn.enter(View::Locked);
    let decoded = large_value::decode_columns(txn, layout, entry, row, is_needed).await;
    txn.leave(saved);
    decoded
}

impl TableWriter {
    /// Returns the omitted columns whose assignment selects the old value, as in
    /// `body = coalesce(NULL, body)`. `input` is the row that the assignments are evaluated on. If
    /// such a value is out of line, the result of its assignment is meaningless.
    pub(crate) fn retained_columns(&self, input: &[Datum], eval: &EvalContext) -> Result<Vec<usize>> {
        let mut retained = Vec::new();
        for (column, condition) in &self.retentions {
            if input[*column].is_null() && condition.is_true(eval, input)? {
                retained.push(*column);
            }
        }
        Ok(retained)
    }

    /// Returns the out-of-line values that an update has neither loaded nor replaced, with the
    /// positions of their columns. Such a value is NULL in `old`, which a loaded one cannot be.
    #[inline]
    pub(super) fn kept_values(
        &self,
        locked: LockedRow<'_>,
        old: &[Datum],
        retained: &[usize],
    ) -> Result<Vec<(usize, Reference)>> {
        if !has_references(locked.stored) {
            return Ok(Vec::new());
        }
        let columns = StoredRow::new(locked.stored)?.columns(&self.layout.row);
        let is_replaced = |column: &usize| self.assigned.contains(column) && !retained.contains(column);
        Ok(columns.filter(|(column, _)| old[*column].is_null() && !is_replaced(column)).collect())
    }

    /// Like [`TableWriter::check_row`], for a new row that lacks the values in `kept`.
    #[boxed]
    pub(super) async fn check_partial_row(
        &self,
        txn: &mut Txn,
        locked: LockedRow<'_>,
        (new, kept): (&[Datum], &[(usize, Reference)]),
        eval: &EvalContext,
    ) -> Result<()> {
        let is_kept = |column: usize| kept.iter().any(|(own, _)| *own == column);
        let has_null = self.not_null.iter().any(|column| new[*column].is_null() && !is_kept(*column));
        if !has_null && self.check_conditions(new, eval).is_ok() {
            return Ok(());
        }
        // The error shows the whole row.
        let (mut old, mut new) = (Vec::new(), new.to_vec());
        decode_locked(txn, &self.layout.row, (locked.key, locked.stored), &mut old, is_kept).await?;
        kept.iter().for_each(|(column, _)| new[*column] = old[*column].clone());
        self.check_row(&new, eval)
    }

    /// Encodes the row `new` that replaces `locked` and has the key `key`. Writes the chunks that
    /// it adds, and deletes those that it no longer references.
    #[boxed]
    pub(super) async fn write_large_values(
        &self,
        txn: &mut Txn,
        locked: LockedRow<'_>,
        key: &[u8],
        (new, kept): (&[Datum], &[(usize, Reference)]),
        xid: u32,
    ) -> Result<Vec<u8>> {
        let mut encoded = Vec::with_capacity(128);
        assert!(kept.is_empty() || key == locked.key, "an update of the primary key loads all values");
        let values = self.layout.large_row_value(new, kept, xid, &mut encoded)?;
        let (before, after) = (StoredRow::new(locked.stored)?, StoredRow::new(&encoded)?);
        let is_retained = |old: &Reference| key == locked.key && after.references().any(|new| new == *old);
        let retained: Vec<Reference> = before.references().filter(is_retained).collect();
        locked.delete_chunks(txn, &retained).await?;
        for value in values {
            if retained.contains(&value.reference) {
                continue;
            }
            for (number, chunk_key) in value.reference.chunk_keys(key).enumerate() {
                if txn.options.cancel.is_canceled() {
                    return Err(TxnError::Canceled.into());
                }
                txn.put(chunk_key, value.chunk(number)).await?;
            }
        }
        Ok(encoded)
    }
}
