//! Indexes that are filled while others change their table: CREATE INDEX and REINDEX CONCURRENTLY.
//!
//! 1. The index is there, but not complete: nobody looks anything up there, but whoever changes rows writes its entries. As
//!    the table is locked against all others for that moment, this holds for every transaction that commits later.
//! 2. The rows are read in parts. The entries of each are written by a SERIALIZABLE transaction of its own, so it is as if nobody had
//!    changed rows or entries between. Where somebody has, the part is read again, with fewer rows at a time. Between two parts the
//!    table itself may change, too.
//! 3. The index is complete, and REINDEX lets it take the place of the old one. Who reads an older snapshot has to move it, as
//!    past any other index that was built.
//!
//! What fails between leaves an index that is not valid, as in PostgreSQL: DROP INDEX takes it away, REINDEX builds it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_txn::{CancelToken, LockStrength, Scan, Txn, TxnError, TxnOptions};

use super::constraint::Rows;
use super::{Ddl, Unfilled};
use crate::catalog::{IndexDesc, TableDesc};
use crate::check::bind_expressions;
use crate::exec::ExecEnv;
use crate::exec::writer::describe_key;
use crate::storage::entry::TableLayout;
use crate::storage::key::{self, PREFIX_LEN};
use crate::storage::object_lock;
use crate::types::{Oid, TextContext};
use crate::{Result, SqlError, SqlState};

/// Rows of a part at most, and bytes of entries.
const PART_ROWS: usize = 2048;
const PART_BYTES: usize = 1 << 20;

/// How long others are waited for who have locked an entry. They may hold it for long, and wait for the part's others.
const PATIENCE: Duration = Duration::from_millis(20);

impl Ddl<'_> {
    /// Whether others go on changing a locked table while its indexes are filled.
    pub(super) async fn fills_online(&mut self, table: &TableDesc, concurrently: bool) -> Result<bool> {
        let may = concurrently && !table.is_temporary() && !table.is_partitioned();
        Ok(may && Rows::of(table, self.txn).await?.has_some(self.txn).await?)
    }

    /// Adds indexes to a locked table, each with the one whose place it will take.
    pub(super) async fn add_unfilled(
        &mut self,
        table: &TableDesc,
        indexes: Vec<(IndexDesc, Option<Oid>)>,
    ) -> Result<()> {
        let mut changed = table.clone();
        let added: Vec<_> = indexes.iter().map(|(index, replaces)| (index.id, *replaces)).collect();
        let incomplete = |(index, _)| IndexDesc { is_incomplete: true, ..index };
        changed.indexes.extend(indexes.into_iter().map(incomplete));
        self.bind(|binder| binder.bind_expressions(&changed))?;
        let table = self.put(changed).await?;
        let unfilled = |(index, replaces)| Unfilled { table: table.clone(), index, replaces };
        self.changes.unfilled.extend(added.into_iter().map(unfilled));
        Ok(())
    }

    /// Adds indexes that will take the place of others.
    pub(super) async fn add_twins(&mut self, table: &TableDesc, positions: &[usize]) -> Result<()> {
        let mut twins = Vec::with_capacity(positions.len());
        for old in positions.iter().map(|position| &table.indexes[*position]) {
            let named = TableDesc { name: old.name.clone(), ..table.clone() };
            let twin = IndexDesc {
                id: self.node.new_oid().await?,
                name: self.free_name(&named, &[], "ccnew"),
                primary_key: false,
                constraint: false,
                parent: None,
                ..old.clone()
            };
            twins.push((twin, Some(old.id)));
        }
        self.add_unfilled(table, twins).await
    }

    /// From now on an index is used.
    pub async fn use_filled(&mut self, filled: &Unfilled) -> Result<()> {
        let mut table = (*self.lock(filled.table.id).await?.ok_or_else(|| filled.gone())?).clone();
        let mut position = filled.place(&table, filled.index)?;
        if let Some(old) = filled.replaces {
            table.indexes.remove(position);
            position = filled.place(&table, old)?;
            table.renumber_index(position, filled.index);
            self.drop_index_data(old).await?;
        }
        table.indexes[position].is_incomplete = false;
        self.put(table).await?;
        Ok(())
    }
}

impl Unfilled {
    /// The place of one of the table's indexes, as the table is now.
    fn place(&self, table: &TableDesc, index: Oid) -> Result<usize> {
        table.indexes.iter().position(|own| own.id == index).ok_or_else(|| self.gone())
    }

    fn gone(&self) -> SqlError {
        let message = format!("an index of table \"{}\" was changed while it was filled", self.table.name);
        SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
    }

    /// Writes the entries of up to `most` rows; returns where the next ones begin.
    async fn write_part(
        &self,
        (node, database): (&Arc<ExecEnv>, Oid),
        txn: &mut Txn,
        (scan, most): (&Scan, usize),
        text: &TextContext,
    ) -> Result<Option<Bytes>> {
        txn.begin_statement().await?;
        // Like all who write to it: its columns and indexes stay as they are meanwhile.
        txn.lock(&object_lock(self.table.id), LockStrength::RowExclusive).await?;
        node.catch_up_with(txn).await?;
        let catalog = node.catalog_of(database);
        let table: &TableDesc = catalog.get(self.table.id).ok_or_else(|| self.gone())?;
        let position = self.place(table, self.index)?;
        bind_expressions(table, &catalog)?;
        let layout = TableLayout::new(table);
        Part { table, layout: &layout, position, text }.write(txn, scan, most).await
    }
}

/// Writes the entries of all rows in an index that is not complete, of a table of this database.
pub async fn fill(
    (node, database): (&Arc<ExecEnv>, Oid),
    unfilled: &Unfilled,
    cancel: &CancelToken,
    text: &TextContext,
) -> Result<()> {
    let (runtime, rows_in) = (&node.db().store().env().runtime, unfilled.table.indexes[0].id);
    let mut rest = Scan {
        start: Bytes::copy_from_slice(&key::index_prefix(rows_in)),
        end: Bytes::copy_from_slice(&key::index_end(rows_in)),
        reverse: false,
    };
    let mut rows = PART_ROWS;
    loop {
        let options =
            TxnOptions { cancel: cancel.clone(), lock_timeout: Some(PATIENCE), ..TxnOptions::default() };
        let mut txn = node.db().begin(options);
        let written = match unfilled.write_part((node, database), &mut txn, (&rest, rows), text).await {
            Ok(next) => txn.commit().await.map(|_| next).map_err(SqlError::from),
            Err(error) => {
                txn.rollback().await;
                Err(error)
            }
        };
        // Where nobody knows what became of it, it is as good a second time.
        let again = [SqlState::LOCK_NOT_AVAILABLE, SqlState::COMPLETION_UNKNOWN];
        match written {
            Ok(None) => return Ok(()),
            Ok(Some(next)) => {
                rest.start = next;
                rows = (2 * rows).min(PART_ROWS);
            }
            Err(error) if error.fields().retryable || again.contains(&error.state()) => {
                rows = (rows / 4).max(1);
                tokio::select! {
                    biased;
                    () = cancel.canceled() => return Err(TxnError::Canceled.into()),
                    () = runtime.sleep(PATIENCE) => {}
                }
            }
            Err(error) => return Err(error),
        }
    }
}

/// Some rows whose entries are written.
struct Part<'a> {
    table: &'a TableDesc,
    layout: &'a TableLayout,
    /// Of the index.
    position: usize,
    text: &'a TextContext,
}

impl Part<'_> {
    /// Writes the entries of up to `most` rows; returns where the next ones begin.
    async fn write(&self, txn: &mut Txn, scan: &Scan, most: usize) -> Result<Option<Bytes>> {
        let index = &self.layout.indexes[self.position];
        let (mut entries, mut rows, mut bytes, mut failure) = (BTreeMap::new(), 0, 0, None);
        // The primary key of a row that has the entry of one before it.
        let mut second = None;
        let mut row = Vec::new();
        let next = txn
            .scan(scan, &mut |key, value| {
                let primary_key = &key[PREFIX_LEN..];
                let decoded = self.layout.row.decode(primary_key, value, &mut row);
                match decoded.and_then(|()| index.entries(&row, primary_key)) {
                    Ok(made) => {
                        for (entry, value) in made {
                            bytes += entry.len() + value.len();
                            if entries.insert(entry, value.clone()).is_some() {
                                second = Some(value);
                            }
                        }
                    }
                    Err(error) => failure = Some(error),
                }
                rows += 1;
                failure.is_none() && second.is_none() && rows < most && bytes < PART_BYTES
            })
            .await?;
        failure.map_or(Ok(()), Err)?;
        if let Some(primary_key) = second {
            return Err(self.duplicate(txn, &primary_key).await?);
        }
        for (key, value) in entries {
            match txn.get(&key).await? {
                None => txn.put(key, value).await?,
                // Whoever has written the row has written it.
                Some(there) if there == value => {}
                Some(_) => return Err(self.duplicate(txn, &value).await?),
            }
        }
        // Deletions of what was not there leave nothing after a while: what has changed since is known by the rows.
        txn.newest().await?;
        Ok(next)
    }

    /// The error for a row whose entry another one has, by its primary key.
    async fn duplicate(&self, txn: &mut Txn, primary_key: &[u8]) -> Result<SqlError> {
        let index = &self.table.indexes[self.position];
        let message = format!("could not create unique index \"{}\"", index.name);
        let mut error = SqlError::new(SqlState::UNIQUE_VIOLATION, message);
        let key = [&self.layout.primary().prefix[..], primary_key].concat();
        let mut row = Vec::new();
        if let Some(value) = txn.get(&key).await? {
            self.layout.row.decode(primary_key, &value, &mut row)?;
            let key = describe_key(self.table, self.layout, self.position, &row, self.text);
            error = error.detail(format!("Key {key} is duplicated."));
        }
        let fields = error.fields_mut();
        fields.schema = self.text.schema_name(self.table.schema);
        fields.table = Some(self.table.name.clone());
        fields.constraint = Some(index.name.clone());
        Ok(error)
    }
}
