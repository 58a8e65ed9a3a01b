//! Polls the change feed, and turns each interval of time into whole transactions.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::changes::ChangeQuery;
use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::rowenc::bucket::IndexStorage;
use cairn_sql_catalog::rowenc::large_value::is_chunk_key;
use cairn_sql_types::Oid;
use cairn_txn::unless_canceled;
use tokio::sync::mpsc;

use super::catalog::CatalogHistory;
use super::stream::{Event, StreamContext};
use super::table::decode_row;
use super::transactions::{ChangeSet, TransactionWriter};
use crate::Result;
use crate::backup::archive::take_change;
use crate::jobs::env;

const POLL_INTERVAL_MICROS: u64 = 100_000;

/// The longest interval. A consumer that is far behind costs one scan of the published tables per
/// interval, and temporary files for the changes of one interval.
const MAX_INTERVAL_MICROS: u64 = 600_000_000;

/// Maximum number of key spans that are read for the tables that were published before an interval.
const MAX_SPANS: usize = 8;

/// Sends the transactions that committed after `after`, until an error or the end of the stream.
#[boxed]
pub async fn run(cx: Arc<StreamContext>, after: Timestamp, sender: mpsc::Sender<Result<Vec<Event>>>) {
    if let Err(error) = decode(&cx, after, TransactionWriter::new(sender.clone())).await {
        // The stream may have ended.
        let _ = sender.send(Err(error)).await;
    }
}

async fn decode(cx: &StreamContext, mut after: Timestamp, mut writer: TransactionWriter) -> Result<()> {
    let mut upto = next_interval_end(cx, after).await?;
    let mut history = CatalogHistory::open(cx, after).await?;
    loop {
        let mut changes = ChangeSet::new(cx);
        let reloads = history.advance(after, upto).await?;
        // A new index has its own query. The feed lacks its loaded rows, so the old values must be
        // read at the commit that published them.
        for (start, indexes) in history.indexes_by_start() {
            let (bucketed, plain): (Vec<Oid>, Vec<Oid>) =
                indexes.iter().partition(|index| history.is_bucketed(**index));
            // One query covers all buckets.
            for span in
                split_at_gaps(&plain).into_iter().chain([&bucketed[..]]).filter(|span| !span.is_empty())
            {
                read_rows(cx, &history, span, (start, upto), &mut changes).await?;
            }
        }
        for reload in reloads {
            reload.read(cx, &mut changes).await?;
        }
        writer.write(changes, upto).await?;
        (after, upto) = (upto, next_interval_end(cx, upto).await?);
    }
}

/// Waits until the next poll is due. The result is the last timestamp of a microsecond.
async fn next_interval_end(cx: &StreamContext, after: Timestamp) -> Result<Timestamp> {
    let mut min_micros = POLL_INTERVAL_MICROS;
    loop {
        let available =
            cx.node.db().next_resolved_timestamp().await?.micros().saturating_sub(after.micros() + 1);
        if available >= min_micros {
            return Ok(after.add_micros(available.min(MAX_INTERVAL_MICROS)));
        }
        let pause = Duration::from_micros(POLL_INTERVAL_MICROS - available);
        unless_canceled(&cx.stop, env(&cx.node).runtime.sleep(pause)).await?;
        min_micros = 1;
    }
}

/// Splits ascending indexes at the widest gaps. Each part costs a request per poll, and includes
/// the changes of all unpublished indexes within it.
fn split_at_gaps(indexes: &[Oid]) -> Vec<&[Oid]> {
    let mut cuts: Vec<usize> = (1..indexes.len()).collect();
    cuts.sort_by_key(|cut| std::cmp::Reverse(indexes[*cut] - indexes[cut - 1]));
    cuts.truncate(MAX_SPANS - 1);
    cuts.extend([0, indexes.len()]);
    cuts.sort_unstable();
    cuts.windows(2).map(|ends| &indexes[ends[0]..ends[1]]).collect()
}

async fn read_rows(
    cx: &StreamContext,
    history: &CatalogHistory<'_>,
    indexes: &[Oid],
    (after, upto): (Timestamp, Timestamp),
    changes: &mut ChangeSet<'_>,
) -> Result<()> {
    let bounds = |id: Oid| IndexStorage { id, is_bucketed: history.is_bucketed(id) }.bounds();
    let ((start, _), (_, end)) = (bounds(indexes[0]), bounds(indexes[indexes.len() - 1]));
    let query = ChangeQuery { start, end, after, upto, with_old_values: true, ..ChangeQuery::default() };
    let mut reader = cx.node.db().read_changes(query);
    // Each change is followed by the version that it replaced, possibly on the next page.
    let mut newer: Option<(Timestamp, Option<Bytes>)> = None;
    while let Some(page) = reader.next_page(&cx.stop).await? {
        let mut rest = &page[..];
        while let Some((index, older)) = take_change(&mut rest)? {
            // A change of a large value also changes its row.
            if indexes.binary_search(&index).is_err() || is_chunk_key(older.key) {
                continue;
            }
            let next = (older.ts > after).then(|| (older.ts, older.value.map(|value| page.slice_ref(value))));
            let Some((ts, value)) = std::mem::replace(&mut newer, next) else { continue };
            let Some(table) = history.table_at(index, ts) else { continue };
            let (layout, mut old, mut new) = (&table.layout.row, None, None);
            if let Some(value) = older.value {
                old = Some(decode_row(cx, layout, older.key, value, ts.prev()).await?);
            }
            if let Some(value) = value {
                new = Some(decode_row(cx, layout, older.key, &value, ts).await?);
            }
            changes.add_row(table, history.text_at(ts), ts, old.as_deref(), new.as_deref())?;
        }
    }
    Ok(())
}
