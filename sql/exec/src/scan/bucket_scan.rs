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

/// Moves the [`IndexCursor::ascending_parts`] in the next shard to a parallel scan. Returns `None` if
/// the transaction has written there or validates its reads, or if no local replica can serve them.
#[boxed]
pub(super) async fn start(
    cx: &mut Context<'_>,
    cursor: &mut IndexCursor,
    pipeline: ScanPipeline,
    workers: usize,
) -> Result<Option<ParallelScan>> {
    let mut parts = Vec::from(cursor.ascending_parts().expect("the caller has checked").clone());
    let (start, end) = (&parts[0].start, &parts[parts.len() - 1].end);
    // The enclosing span would count as read, with the keys of all other tables in it.
    let is_validated = cx.txn.options.tracks_reads() || cx.txn.snapshot.validates_scans();
    if is_validated || cx.read != Read::PLAIN || !cx.txn.has_local_copy(start, end) {
        return Ok(None);
    }
    let shards = cx.txn.shard_parts(start, end);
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
