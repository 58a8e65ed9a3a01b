//! `cairn_internal.commit_markers`: the markers that commits leave, so that a gateway can resolve
//! an unknown outcome.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::engine::{Cf, SharedEngine};
use cairn_kv::{encoding, local_keys};
use cairn_sql_catalog::system::Row;
use cairn_sql_catalog::system::inspect::{ColumnFilters, InspectedStore, StoreRows};
use cairn_sql_types::{Datum, Result};

use super::objects::{StoreObjects, storage_error};
use super::{BATCH_ROWS, hlc, key_columns, time};

table! {
    "commit_markers" 13902 { "transaction_id" Uuid, "started_at" TimestampTz, "committed_at" TimestampTz, "anchor_table" Text, "anchor_key" Text, "hlc" Text }
}

struct Markers {
    engine: SharedEngine,
    objects: StoreObjects,
    /// The key at which the next batch starts.
    start: Bytes,
}

fn open(inspected: &InspectedStore, _: &ColumnFilters) -> Result<Box<dyn StoreRows>> {
    let objects = StoreObjects::read(&*inspected.engine)?;
    let start = local_keys::commit_marker_prefix();
    Ok(Box::new(Markers { engine: Arc::clone(&inspected.engine), objects, start }))
}

impl StoreRows for Markers {
    fn next_batch(&mut self, rows: &mut Vec<Row>) -> Result<bool> {
        let end = encoding::prefix_end(&local_keys::commit_marker_prefix());
        let mut iter = self.engine.iter(Cf::Local, &self.start, &end).map_err(storage_error)?;
        iter.seek_to_first();
        while let Some((key, value)) = iter.entry() {
            if rows.len() >= BATCH_ROWS {
                self.start = Bytes::copy_from_slice(key);
                return Ok(true);
            }
            let (anchor, started, txn_id) = local_keys::parse_commit_marker(key).map_err(storage_error)?;
            let committed = local_keys::parse_commit_marker_value(value).map_err(storage_error)?;
            let [table, _, key] = key_columns(&self.objects.describe_key(&anchor));
            rows.push(vec![Datum::Uuid(txn_id), time(started), time(committed), table, key, hlc(committed)]);
            iter.next();
        }
        iter.status().map_err(storage_error)?;
        Ok(false)
    }
}
