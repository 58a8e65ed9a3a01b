//! `cairn_internal.commit_markers`: what a commit leaves behind, so that whoever does not know its outcome can ask.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::engine::{Cf, SharedEngine};
use cairn_kv::{encoding, local_keys};

use super::objects::{Objects, storage};
use super::{ROWS, hlc, place, time};
use crate::Result;
use crate::catalog::system::Row;
use crate::catalog::system::inspect::{Inspected, StoreRows, Wanted};
use crate::types::Datum;

table! {
    "commit_markers" 13902 { "transaction_id" Uuid, "started_at" TimestampTz, "committed_at" TimestampTz, "anchor_table" Text, "anchor_key" Text, "hlc" Text }
}

struct Markers {
    engine: SharedEngine,
    objects: Objects,
    /// Where to go on.
    start: Bytes,
}

fn open(inspected: &Inspected, _: &Wanted) -> Result<Box<dyn StoreRows>> {
    let objects = Objects::read(&*inspected.engine)?;
    let start = local_keys::commit_markers();
    Ok(Box::new(Markers { engine: Arc::clone(&inspected.engine), objects, start }))
}

impl StoreRows for Markers {
    fn more(&mut self, rows: &mut Vec<Row>) -> Result<bool> {
        let end = encoding::prefix_end(&local_keys::commit_markers());
        let mut iter = self.engine.iter(Cf::Local, &self.start, &end).map_err(storage)?;
        iter.seek_to_first();
        while let Some((key, value)) = iter.entry() {
            if rows.len() >= ROWS {
                self.start = Bytes::copy_from_slice(key);
                return Ok(true);
            }
            let (anchor, started, txn_id) = local_keys::parse_commit_marker(key).map_err(storage)?;
            let committed = local_keys::parse_commit_marker_value(value).map_err(storage)?;
            let [table, _, key] = place(&self.objects.name(&anchor));
            rows.push(vec![Datum::Uuid(txn_id), time(started), time(committed), table, key, hlc(committed)]);
            iter.next();
        }
        iter.status().map_err(storage)?;
        Ok(false)
    }
}
