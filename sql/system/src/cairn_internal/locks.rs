//! `cairn_internal.locks`: the locks of running transactions. Most are in the leaseholder's memory.
//! Those of large transactions, and some that must survive a failure, are in the store, together
//! with their provisional values.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::engine::{Cf, SharedEngine};
use cairn_kv::mvcc::{self, Strength};
use cairn_sql_catalog::system::Row;
use cairn_sql_catalog::system::inspect::{ColumnFilters, InspectedStore, StoreRows};
use cairn_sql_types::{Datum, Result};
use cairn_txn::LockEntry;

use super::objects::{StoreObjects, storage_error};
use super::{BATCH_ROWS, key_columns, text, time};

table! {
    "locks" 13903 { "table_name" Text, "index_name" Text, "key" Text, "mode" Text, "granted" Bool, "pid" Int4, "transaction_id" Uuid, "in_store" Bool, "row" Json, "deletes" Bool, "written_at" TimestampTz }
}

struct Locks {
    engine: SharedEngine,
    objects: StoreObjects,
    /// The in-memory locks still to return, in reverse order.
    in_memory: Vec<LockEntry>,
    /// The key at which the scan of stored locks continues.
    start: Bytes,
}

fn open(inspected: &InspectedStore, _: &ColumnFilters) -> Result<Box<dyn StoreRows>> {
    let objects = StoreObjects::read(&*inspected.engine)?;
    let mut in_memory = inspected.live.as_ref().map_or(Vec::new(), |db| db.local_locks());
    in_memory.reverse();
    Ok(Box::new(Locks { engine: Arc::clone(&inspected.engine), objects, in_memory, start: Bytes::new() }))
}

impl StoreRows for Locks {
    fn next_batch(&mut self, rows: &mut Vec<Row>) -> Result<bool> {
        while rows.len() < BATCH_ROWS
            && let Some(lock) = self.in_memory.pop()
        {
            rows.push(self.in_memory_row(&lock));
        }
        let mut iter = self.engine.iter(Cf::Lock, &self.start, &[]).map_err(storage_error)?;
        iter.seek_to_first();
        while let Some((stored, value)) = iter.entry() {
            if rows.len() >= BATCH_ROWS {
                self.start = Bytes::copy_from_slice(stored);
                return Ok(true);
            }
            self.push_stored_rows(stored, Bytes::copy_from_slice(value), rows)?;
            iter.next();
        }
        iter.status().map_err(storage_error)?;
        Ok(false)
    }
}

impl Locks {
    fn in_memory_row(&self, lock: &LockEntry) -> Row {
        let [table, index, key] = key_columns(&self.objects.describe_key(&lock.key));
        vec![
            table,
            index,
            key,
            Datum::text(lock.strength.name()),
            Datum::Bool(lock.granted),
            Datum::Int4(lock.requester.session as i32),
            Datum::Null,
            Datum::Bool(false),
            Datum::Null,
            Datum::Null,
            Datum::Null,
        ]
    }

    /// Appends one row for each key that a stored lock entry covers.
    fn push_stored_rows(&self, stored: &[u8], value: Bytes, rows: &mut Vec<Row>) -> Result<()> {
        let (key, strength, txn_id) = mvcc::parse_lock_key(stored).map_err(storage_error)?;
        let lock = mvcc::decode_lock_value(stored, value).map_err(storage_error)?;
        let mode = match strength {
            Strength::Shared => "shared",
            Strength::Exclusive => "exclusive",
            Strength::Intent | Strength::Block => "intent",
        };
        let written_at = time(Timestamp(lock.write_ts));
        for (key, values) in mvcc::block::values(key, lock).map_err(storage_error)? {
            let [table, index, columns] = key_columns(&self.objects.describe_key(&key));
            let last = values.last();
            let row = match last.and_then(|last| last.value.as_ref()) {
                Some(value) => self.objects.row(&key, value)?,
                None => None,
            };
            rows.push(vec![
                table,
                index,
                columns,
                Datum::text(mode),
                Datum::Bool(true),
                Datum::Null,
                Datum::Uuid(txn_id),
                Datum::Bool(true),
                text(row.as_deref()),
                last.map_or(Datum::Null, |last| Datum::Bool(last.value.is_none())),
                written_at.clone(),
            ]);
        }
        Ok(())
    }
}
