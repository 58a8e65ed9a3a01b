//! Large scans of a distributed table on a node that has its replicas.
//!
//! The leaseholder of each shard admits one span that encloses the parts in all its buckets. A
//! [`ParallelScan`] then reads those parts from local storage or the column cache.

use cairn_kv::boxed;
use cairn_sql_types::Result;
use cairn_txn::{Purpose, Read, Scan};

use super::index_cursor::IndexCursor;
use super::parallel::{ParallelScan, ScanPipeline};
use crate::Context;

/// Returns whether [`start`] may be called for a cursor over buckets.
pub(super) fn is_possible(cx: &Context<'_>, cursor: &IndexCursor) -> bool {
    // The enclosing span would count as read, with the keys of all other tables in it.
    !cx.txn.options.tracks_reads()
        && !cx.txn.snapshot.validates_scans()
        && cx.read == Read::PLAIN
        && cursor
            .ascending_parts()
            .is_some_and(|parts| cx.txn.has_local_copy(&parts[0].start, &parts[parts.len() - 1].end))
}

/// Moves the cursor's parts in its next shard to a parallel scan. Returns `None` if the transaction
/// has written there, or if the local replica cannot serve them yet.
#[boxed]
pub(super) async fn start(
    cx: &mut Context<'_>,
    cursor: &mut IndexCursor,
    pipeline: ScanPipeline,
    workers: usize,
) -> Result<Option<ParallelScan>> {
    let mut parts = Vec::from(cursor.ascending_parts().expect("the scan is possible").clone());
    let shards = cx.txn.shard_parts(&parts[0].start, &parts[parts.len() - 1].end);
    parts.retain(|part| part.end <= shards[0].2);
    let Some(last) = parts.last() else { return Ok(None) };
    let enclosing = Scan { start: parts[0].start.clone(), end: last.end.clone(), reverse: false };
    let keys = Vec::from_iter(shards.into_iter().map(|(_, start, _)| start));
    cx.txn.prepare_fragments(&keys).await?;
    let mut reader = cx.txn.span_reader(&enclosing).await?;
    if reader.is_none() && cx.txn.options.as_of.is_none() {
        // With its first chunk, a remote leaseholder admits the rest of a scan to this replica.
        let read = Read { purpose: Purpose::Prediction, ..Read::PLAIN };
        cx.txn.read_span(&enclosing, read, &mut |_: &[u8], _: &[u8]| false).await?;
        reader = cx.txn.span_reader(&enclosing).await?;
    }
    let Some(reader) = reader else { return Ok(None) };
    for _ in &parts {
        cursor.skip_current_span();
    }
    Ok(Some(ParallelScan::over((reader, cx.node.as_ref()), cx.eval, pipeline, parts, None, workers)))
}
