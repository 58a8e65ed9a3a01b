//! `cairn_internal.versions`: what rows and index entries are, and were.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::engine::SharedEngine;
use cairn_kv::mvcc::{self, Version};
use cairn_kv::{Timestamp, version};

use super::objects::{Named, Objects, storage};
use super::{ROWS, hlc, place, text, time};
use crate::Result;
use crate::catalog::system::Row;
use crate::catalog::system::inspect::{Inspected, StoreRows, Wanted};
use crate::types::Datum;

table! {
    "versions" 13901 { "table_name" Text, "index_name" Text, "key" Text, "row" Json, "committed_at" TimestampTz, "superseded_at" TimestampTz, "deleted" Bool, "hlc" Text }
}

struct Versions {
    engine: SharedEngine,
    objects: Objects,
    spans: VecDeque<(Bytes, Bytes)>,
}

fn open(inspected: &Inspected, wanted: &Wanted) -> Result<Box<dyn StoreRows>> {
    let objects = Objects::read(&*inspected.engine)?;
    let spans = objects.spans(wanted).into();
    Ok(Box::new(Versions { engine: Arc::clone(&inspected.engine), objects, spans }))
}

impl StoreRows for Versions {
    fn more(&mut self, rows: &mut Vec<Row>) -> Result<bool> {
        let Some((start, end)) = self.spans.pop_front() else { return Ok(false) };
        let (mut named, mut outcome) = ((Bytes::new(), Named::default()), Ok(()));
        let rest = mvcc::versions(&*self.engine, &start, &end, &mut |version| {
            if version.key != named.0 {
                named = (version.key.clone(), self.objects.name(&version.key));
            }
            match row(&self.objects, &named.1, &version) {
                Ok(row) => rows.push(row),
                Err(error) => outcome = Err(error),
            }
            rows.len() < ROWS && outcome.is_ok()
        });
        if let Some(start) = rest.map_err(storage)? {
            self.spans.push_front((start, end));
        }
        outcome.map(|()| true)
    }
}

fn row(objects: &Objects, named: &Named, found: &Version) -> Result<Row> {
    let value = match &found.value {
        Some(value) => objects.row(&found.key, value).map_err(|error| {
            let message = format!("key {}: {}", version::escape(&found.key), error.message());
            crate::SqlError::new(error.state(), message)
        })?,
        None => None,
    };
    let [table, index, key] = place(named);
    Ok(vec![
        table,
        index,
        key,
        text(value.as_deref()),
        time(found.ts),
        time(found.superseded_at.unwrap_or(Timestamp::ZERO)),
        Datum::Bool(found.value.is_none()),
        hlc(found.ts),
    ])
}
