//! Rows changed in bulk: thousands are encoded, sorted and written together, as intents. That the keys of new ones are
//! free ([`Txn::insert_new`]), and that others are as they were read ([`Txn::change_seen`]), is found out for all at once
//! while they are written, so a row costs neither a lock nor a read of its own.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_txn::{Txn, TxnError};

use super::writer::{TableWriter, WriteState};
use crate::batch::{Column, Values};
use crate::catalog::activity::{RowChange, TableKey};
use crate::exec::load::{CHUNK_BYTES, Filling};
use crate::expr::EvalContext;
use crate::storage::entries::{Entries, Entry};
use crate::storage::entry::{EntryKind, IndexLayout};
use crate::storage::key::PREFIX_LEN;
use crate::types::{Datum, TextContext};
use crate::{Result, SqlError};

/// Rows of a statement that are written one by one before the rest is taken for bulk.
pub const FEW: u64 = 1000;

/// Keys and bytes written together: one command for each table and index, one sync of the log.
const MAX_ENTRIES: usize = 32_768;
const MAX_BYTES: usize = 2 << 20;

/// Bytes that are loaded together: with the last row they still make one command, not a second one for that row.
const MAX_LOADED: usize = CHUNK_BYTES - CHUNK_BYTES / 16;

/// Rows that wait to be written.
#[derive(Default)]
pub struct Bulk {
    entries: Entries,
    /// Number of rows in `entries`.
    rows: u64,
    /// Set where the table is the transaction's own.
    filling: Option<Filling>,
}

impl Bulk {
    /// The table is the transaction's own.
    pub fn load_with(&mut self, filling: Filling) {
        self.filling = Some(filling);
    }

    /// Adds a row whose hidden row id, if any, is set.
    pub fn add(
        &mut self,
        writer: &TableWriter,
        state: &mut WriteState,
        row: &[Datum],
        eval: &EvalContext,
        tag: u64,
    ) -> Result<()> {
        writer.check_row(row, eval)?;
        writer.check_views(row, eval)?;
        writer.assert_row_id(row);
        writer.came_in_bulk(state, row, eval)?;
        self.rows += 1;
        self.entries.add(&writer.layout, 0..writer.layout.indexes.len(), row, eval.xid(), tag)
    }

    /// Whether nothing waits.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether it is time to write.
    pub fn is_full(&self) -> bool {
        match self.filling {
            Some(_) => self.entries.stored_bytes() >= MAX_LOADED,
            None => self.entries.len() >= MAX_ENTRIES || self.entries.bytes() >= MAX_BYTES,
        }
    }

    /// Waits until the transaction sees all that was written.
    pub async fn settle(&mut self) -> Result<()> {
        match &mut self.filling {
            Some(filling) => Ok(filling.settle().await?),
            None => Ok(()),
        }
    }

    /// Writes what waits. An error that concerns one row comes with its tag.
    pub async fn write(
        &mut self,
        txn: &mut Txn,
        writer: &TableWriter,
        text: &TextContext,
    ) -> std::result::Result<(), (Option<u64>, SqlError)> {
        RowChange::Insert.count(txn, TableKey::of(&writer.table), std::mem::take(&mut self.rows));
        let sorted = self.entries.sort();
        let violation = |entry: &Entry| {
            let is_row = |other: &&Entry| other.index() == 0 && other.tag == entry.tag;
            let row = sorted.entries().iter().find(is_row).expect("a row comes with its entries");
            let mut values = Vec::new();
            let key = &sorted.key(row)[PREFIX_LEN..];
            let error = match writer.layout.row.decode(key, sorted.value(row), &mut values) {
                Ok(()) => writer.unique_violation(entry.index(), &values, text),
                Err(error) => error,
            };
            (Some(entry.tag), error)
        };
        if let Some(entry) = sorted.duplicate() {
            return Err(violation(entry));
        }
        let written = match &mut self.filling {
            Some(filling) => filling.write(txn, &sorted, writer.has_keys()).await,
            None => txn.insert_new(sorted.writes()).await,
        };
        match written {
            Ok(()) => Ok(()),
            Err(TxnError::Exists { key }) => {
                Err(violation(sorted.find(&key).expect("it is one of the keys")))
            }
            Err(error) => Err((None, error.into())),
        }
    }
}

/// Rows that wait to be written to a table, or to its partitions.
#[derive(Default)]
pub struct Bulks {
    own: Bulk,
    /// By their places among the members.
    parts: BTreeMap<usize, Bulk>,
}

impl Bulks {
    /// The table is the transaction's own.
    pub fn load_with(&mut self, filling: Filling) {
        self.own.load_with(filling);
    }

    /// Whether rows of the table itself are loaded.
    pub fn loads(&self) -> bool {
        self.own.filling.is_some()
    }

    /// Those of a partition, or of the table itself.
    pub fn of(&mut self, place: Option<usize>) -> &mut Bulk {
        match place {
            None => &mut self.own,
            Some(member) => self.parts.entry(member).or_default(),
        }
    }

    /// Whether nothing waits.
    pub fn is_empty(&self) -> bool {
        self.own.is_empty() && self.parts.values().all(Bulk::is_empty)
    }

    /// Whether it is time to write.
    pub fn is_full(&self) -> bool {
        let parts = || self.parts.values().map(|part| &part.entries);
        self.own.is_full()
            || parts().map(Entries::len).sum::<usize>() >= MAX_ENTRIES
            || parts().map(Entries::bytes).sum::<usize>() >= MAX_BYTES
    }

    /// Waits until the transaction sees all that was written.
    pub async fn settle(&mut self) -> Result<()> {
        self.own.settle().await
    }

    /// Writes what waits for a table, as [`Bulk::write`].
    pub async fn write(
        &mut self,
        txn: &mut Txn,
        named: &TableWriter,
        text: &TextContext,
    ) -> std::result::Result<(), (Option<u64>, SqlError)> {
        if !self.own.is_empty() {
            self.own.write(txn, named, text).await?;
        }
        for (member, mut part) in std::mem::take(&mut self.parts) {
            let writer = named.at(Some(member)).map_err(|error| (None, error))?;
            part.write(txn, writer, text).await?;
        }
        Ok(())
    }
}

/// Changes of existing rows that wait to be written.
#[derive(Default)]
pub struct Changes {
    /// Keys with their new values; `None`: deleted.
    writes: Vec<(Bytes, Option<Bytes>)>,
    bytes: usize,
    /// Numbers of rows in `writes`.
    rows: BTreeMap<(TableKey, RowChange), u64>,
}

impl Changes {
    /// Adds the change of a row that the statement has read. False, and nothing is added: it takes or gives a unique key,
    /// of which the statement's other changes must know.
    pub fn update(
        &mut self,
        writer: &TableWriter,
        (old, old_key): (&[Datum], &[u8]),
        new: &[Datum],
        eval: &EvalContext,
    ) -> Result<bool> {
        writer.check_row(new, eval)?;
        writer.check_views(new, eval)?;
        let added = self.writes.len();
        let mut key = Vec::with_capacity(old_key.len());
        writer.layout.row_key(new, &mut key)?;
        let mut keeps_keys = key == old_key;
        for index in writer.layout.indexes.iter().skip(1) {
            if !keeps_keys {
                break;
            }
            let own_key = &old_key[PREFIX_LEN..];
            if let Some([gone, come]) = index.inverted_change((old, own_key), (new, own_key))? {
                self.writes.extend(gone.into_iter().map(|key| (key, None)));
                self.writes.extend(come.into_iter().map(|key| (key, Some(Bytes::new()))));
                continue;
            }
            let (mut before, mut after) = (Vec::new(), Vec::new());
            let old_kind = index.entry(old, &old_key[PREFIX_LEN..], &mut before)?;
            let kind = index.entry(new, &old_key[PREFIX_LEN..], &mut after)?;
            if before != after {
                keeps_keys = old_kind != EntryKind::Unique && kind != EntryKind::Unique;
                if old_kind != EntryKind::Absent {
                    self.writes.push((before.into(), None));
                }
                if kind != EntryKind::Absent {
                    let value = IndexLayout::entry_value(kind, &old_key[PREFIX_LEN..]);
                    self.writes.push((after.into(), Some(value)));
                }
            }
        }
        if !keeps_keys {
            self.writes.truncate(added);
            return Ok(false);
        }
        let mut value = Vec::with_capacity(64);
        writer.layout.row_value(new, eval.xid(), &mut value)?;
        self.writes.push((key.into(), Some(value.into())));
        self.count_rows(writer, RowChange::Update, 1);
        self.count(added);
        Ok(true)
    }

    /// Adds the deletion of a row that the statement has read. False, and nothing is added: its unique key may be another
    /// row's, as an index is still to be filled.
    pub fn delete(&mut self, writer: &TableWriter, old: &[Datum], old_key: &[u8]) -> Result<bool> {
        if writer.table.indexes.iter().any(|index| index.unique && index.is_incomplete) {
            return Ok(false);
        }
        let added = self.writes.len();
        for index in writer.layout.indexes.iter().skip(1) {
            if let Some(keys) = index.inverted(old, &old_key[PREFIX_LEN..])? {
                self.writes.extend(keys.into_iter().map(|key| (key, None)));
                continue;
            }
            let mut entry = Vec::with_capacity(old_key.len() + 16);
            if index.entry(old, &old_key[PREFIX_LEN..], &mut entry)? != EntryKind::Absent {
                self.writes.push((entry.into(), None));
            }
        }
        self.writes.push((Bytes::copy_from_slice(old_key), None));
        self.count_rows(writer, RowChange::Delete, 1);
        self.count(added);
        Ok(true)
    }

    /// Adds the deletion of all rows with these keys, and says how many they are. `None`, and nothing is
    /// added: more of the rows is needed than their keys.
    pub fn delete_rows(&mut self, writer: &TableWriter, row_keys: &Column) -> Option<usize> {
        let (Values::Bytea(row_keys), None) = (row_keys.values(), row_keys.nulls()) else {
            return None;
        };
        if writer.layout.indexes.len() > 1 {
            return None;
        }
        let rows = row_keys.len();
        // All keys share their memory.
        let (mut keys, mut ends) = (Vec::new(), Vec::with_capacity(rows));
        for row in 0..rows {
            keys.extend_from_slice(row_keys.get(row));
            ends.push(keys.len());
        }
        let (keys, mut start) = (Bytes::from(keys), 0);
        self.bytes += keys.len();
        for end in ends {
            self.writes.push((keys.slice(start..end), None));
            start = end;
        }
        self.count_rows(writer, RowChange::Delete, rows as u64);
        Some(rows)
    }

    fn count_rows(&mut self, writer: &TableWriter, change: RowChange, rows: u64) {
        *self.rows.entry((TableKey::of(&writer.table), change)).or_default() += rows;
    }

    fn count(&mut self, added: usize) {
        let bytes = |(key, value): &(Bytes, Option<Bytes>)| key.len() + value.as_ref().map_or(0, Bytes::len);
        self.bytes += self.writes[added..].iter().map(bytes).sum::<usize>();
    }

    /// Whether it is time to write.
    pub fn is_full(&self) -> bool {
        self.writes.len() >= MAX_ENTRIES || self.bytes >= MAX_BYTES
    }

    /// Writes what waits.
    pub async fn write(&mut self, txn: &mut Txn) -> Result<()> {
        let mut writes = std::mem::take(&mut self.writes);
        self.bytes = 0;
        for ((table, change), rows) in std::mem::take(&mut self.rows) {
            change.count(txn, table, rows);
        }
        writes.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        Ok(txn.change_seen(writes).await?)
    }
}
