//! `cairn_internal.versions`: the current and past MVCC versions of rows and index entries.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::engine::SharedEngine;
use cairn_kv::mvcc::{self, Version};
use cairn_kv::{Timestamp, version};
use cairn_sql_catalog::system::Row;
use cairn_sql_catalog::system::inspect::{ColumnFilters, InspectedStore, StoreRows};
use cairn_sql_types::{Datum, Result};

use super::objects::{KeyDescription, StoreObjects, storage_error};
use super::{BATCH_ROWS, hlc, key_columns, text, time};

table! {
    "versions" 13901 { "table_name" Text, "index_name" Text, "key" Text, "row" Json, "committed_at" TimestampTz, "superseded_at" TimestampTz, "deleted" Bool, "hlc" Text }
}

struct Versions {
    engine: SharedEngine,
    objects: StoreObjects,
    spans: VecDeque<(Bytes, Bytes)>,
}

fn open(inspected: &InspectedStore, filters: &ColumnFilters) -> Result<Box<dyn StoreRows>> {
    let objects = StoreObjects::read(&*inspected.engine)?;
    let spans = objects.spans(filters).into();
    Ok(Box::new(Versions { engine: Arc::clone(&inspected.engine), objects, spans }))
}

impl StoreRows for Versions {
    fn next_batch(&mut self, rows: &mut Vec<Row>) -> Result<bool> {
        let Some((start, end)) = self.spans.pop_front() else { return Ok(false) };
        let (mut described, mut outcome) = ((Bytes::new(), KeyDescription::default()), Ok(()));
        let rest = mvcc::versions(&*self.engine, &start, &end, &mut |version| {
            if version.key != described.0 {
                described = (version.key.clone(), self.objects.describe_key(&version.key));
            }
            match row(&self.objects, &described.1, &version) {
                Ok(row) => rows.push(row),
                Err(error) => outcome = Err(error),
            }
            rows.len() < BATCH_ROWS && outcome.is_ok()
        });
        if let Some(start) = rest.map_err(storage_error)? {
            self.spans.push_front((start, end));
        }
        outcome.map(|()| true)
    }
}

fn row(objects: &StoreObjects, described: &KeyDescription, found: &Version) -> Result<Row> {
    let value = match &found.value {
        Some(value) => objects.row(&found.key, value).map_err(|error| {
            let message = format!("key {}: {}", version::escape(&found.key), error.message());
            cairn_sql_types::SqlError::new(error.state(), message)
        })?,
        None => None,
    };
    let [table, index, key] = key_columns(described);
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
