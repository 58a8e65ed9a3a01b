//! Reads every row of a locked table without a query plan, for DDL such as an index build.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::bucket::IndexStorage;
use cairn_sql_catalog::rowenc::key;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_expr::EvalContext;
use cairn_sql_planner::plan::access::Span;
use cairn_sql_types::Result;
use cairn_sql_types::batch::Batch;
use cairn_txn::{Read, Scan, Txn, View};

use super::ScanChunk;
use super::decode::BatchDecoder;
use super::filter::ScanFilter;
use super::parallel::{KeySample, ParallelScan, ParallelScanStep, ScanPipeline};
use crate::ExecEnv;

const PARALLEL_WORKERS: usize = 1;

/// Reads all rows of a table in primary key order, or bucket by bucket if it is distributed. It
/// reads the latest committed data instead of the snapshot, because the same statement may just
/// have rewritten the table.
pub struct FullTableReader {
    decoder: Arc<BatchDecoder>,
    storage: IndexStorage,
    /// The remaining span, if it is read through the transaction and not by `parallel`.
    remaining: Option<Scan>,
    parallel: Option<ParallelScan>,
    /// Set if `remaining` is a span of a secondary index.
    order: Option<IndexOrderReader>,
    /// The read timestamp.
    read_ts: Timestamp,
}

/// Reads the rows in the order of a secondary index.
struct IndexOrderReader {
    layout: Arc<TableLayout>,
    index: usize,
    /// Keys of the next rows to fetch.
    keys: Vec<Bytes>,
}

impl FullTableReader {
    /// Starts reading the columns at the given positions.
    pub async fn open(
        txn: &mut Txn,
        node: &ExecEnv,
        table: &TableDesc,
        columns: &[usize],
    ) -> Result<FullTableReader> {
        let layout = Arc::new(TableLayout::new(table));
        let decoder = Arc::new(BatchDecoder::for_rows(table, &layout, columns));
        let storage = table.row_storage();
        let Scan { start, end, .. } = storage.scan_rows();
        let pipeline = ScanPipeline {
            decoder: decoder.clone(),
            filter: ScanFilter::default(),
            cached: None,
            row_bytes: 0,
        };
        let sample = KeySample { first: start.clone(), last: start.clone(), rows: 0 };
        let span = Span { start: start.clone(), end: end.clone() };
        let eval = EvalContext::constant();
        let read_ts = txn.latest_timestamp(None).await?;
        let saved_view = txn.enter(View::Latest(read_ts));
        let parallel = match storage.is_bucketed && storage.tablespace == 0 {
            true => Ok(None),
            false => ParallelScan::start((txn, node), &eval, pipeline, &span, sample, PARALLEL_WORKERS).await,
        };
        txn.leave(saved_view);
        let parallel = parallel?;
        let remaining = parallel.is_none().then_some(Scan { start, end, reverse: false });
        Ok(FullTableReader { decoder, storage, remaining, parallel, order: None, read_ts })
    }

    /// Starts reading in the order of another index, which must have exactly one entry per row.
    pub async fn open_in_index_order(
        txn: &mut Txn,
        table: &TableDesc,
        columns: &[usize],
        index: usize,
    ) -> Result<FullTableReader> {
        let layout = Arc::new(TableLayout::new(table));
        let decoder = Arc::new(BatchDecoder::for_rows(table, &layout, columns));
        let remaining = Some(layout.indexes[index].storage().scan_entries());
        let order = IndexOrderReader { layout, index, keys: Vec::new() };
        Ok(FullTableReader {
            decoder,
            remaining,
            storage: table.row_storage(),
            parallel: None,
            order: Some(order),
            read_ts: txn.latest_timestamp(None).await?,
        })
    }

    /// Returns the next batch, or `None` at the end.
    pub async fn next(&mut self, txn: &mut Txn) -> Result<Option<Batch>> {
        if let Some(order) = &mut self.order {
            let saved_view = txn.enter(View::Latest(self.read_ts));
            let batch = order.next(txn, &mut self.remaining, &self.decoder).await;
            txn.leave(saved_view);
            return batch;
        }
        if let Some(parallel) = &mut self.parallel {
            match parallel.next().await? {
                ParallelScanStep::Rows(batch) => return Ok(Some(batch)),
                ParallelScanStep::Fallback(Span { start, end }) => {
                    self.remaining = Some(Scan { start, end, reverse: false })
                }
                ParallelScanStep::End => {}
            }
            self.parallel = None;
        }
        let Some(scan) = self.remaining.take() else { return Ok(None) };
        let filter = ScanFilter::default();
        let mut chunk = ScanChunk::new(&self.decoder, &filter, usize::MAX);
        let saved_view = txn.enter(View::Latest(self.read_ts));
        let next = txn.scan(&scan, &mut |key, value| chunk.add(key, value)).await;
        let loaded = if next.is_ok() { chunk.load(txn, &EvalContext::constant()).await } else { Ok(()) };
        txn.leave(saved_view);
        loaded?;
        self.remaining = self.storage.continue_scan(scan, next?);
        chunk.finish(&EvalContext::constant()).map(Some)
    }
}

impl IndexOrderReader {
    /// Returns the next batch. `rest` is the unread part of the index.
    async fn next(
        &mut self,
        txn: &mut Txn,
        rest: &mut Option<Scan>,
        decoder: &BatchDecoder,
    ) -> Result<Option<Batch>> {
        while self.keys.is_empty() {
            let Some(scan) = rest.take() else { return Ok(None) };
            let (layout, keys, mut failure) = (&self.layout, &mut self.keys, None);
            let index = &layout.indexes[self.index];
            let mut add = |entry: &[u8], value: &[u8]| {
                match index.primary_key(&entry[key::PREFIX_LEN..], value) {
                    Ok(primary_key) => keys.push(layout.key_of_row(primary_key)),
                    Err(error) => failure = Some(error),
                }
                failure.is_none()
            };
            let next = txn.scan(&scan, &mut add).await?;
            failure.map_or(Ok(()), Err)?;
            *rest = index.storage().continue_scan(scan, next);
        }
        let (filter, keys) = (ScanFilter::default(), &self.keys);
        let mut chunk = ScanChunk::new(decoder, &filter, usize::MAX);
        let mut add = |at: usize, value: Option<&[u8]>| value.is_none_or(|value| chunk.add(&keys[at], value));
        let read = txn.get_many(keys, Read::PLAIN, &mut add).await?;
        self.keys.drain(..read);
        chunk.load(txn, &EvalContext::constant()).await?;
        chunk.finish(&EvalContext::constant()).map(Some)
    }
}
