//! All rows of a locked table, for what has no plan: an index being built.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_txn::{Scan, Txn};

use super::decode::Decoder;
use super::parallel::{Next, ParallelScan, Passed, Taking};
use super::scan::Chunk;
use super::sieve::Sieve;
use crate::Result;
use crate::batch::Batch;
use crate::catalog::TableDesc;
use crate::exec::ExecEnv;
use crate::expr::EvalContext;
use crate::plan::access::Span;
use crate::storage::entry::TableLayout;
use crate::storage::key;

/// Tasks that help.
const HELPERS: usize = 1;

/// Reads all rows of a table in the order of its primary key: all that are committed, whatever the snapshot, as the same
/// statement may have written them anew.
pub struct WholeTable {
    decoder: Arc<Decoder>,
    /// What is left, where the transaction itself reads.
    rest: Option<Scan>,
    parallel: Option<ParallelScan>,
    /// Where `rest` is of another index.
    order: Option<Order>,
    /// As of when.
    at: Timestamp,
}

/// An index that leads to the rows.
struct Order {
    layout: Arc<TableLayout>,
    index: usize,
    /// Of the next rows.
    keys: Vec<Bytes>,
}

impl WholeTable {
    /// Begins to read some of its columns, by position.
    pub async fn open(
        txn: &mut Txn,
        node: &ExecEnv,
        table: &TableDesc,
        columns: &[usize],
    ) -> Result<WholeTable> {
        let layout = Arc::new(TableLayout::new(table));
        let decoder = Arc::new(Decoder::of_rows(table, &layout, columns));
        let start = Bytes::copy_from_slice(&layout.primary().prefix);
        let end = Bytes::copy_from_slice(&key::index_end(layout.primary().id));
        let taking = Taking { decoder: decoder.clone(), sieve: Sieve::default() };
        let passed = Passed { first: start.clone(), last: start.clone(), rows: 0 };
        let span = Span { start: start.clone(), end: end.clone() };
        let eval = EvalContext::constant();
        let at = txn.newest().await?;
        let before = txn.look_at(at, false);
        let parallel = ParallelScan::start((txn, node), &eval, taking, &span, passed, HELPERS).await;
        txn.look_back(before);
        let parallel = parallel?;
        let rest = parallel.is_none().then_some(Scan { start, end, reverse: false });
        Ok(WholeTable { decoder, rest, parallel, order: None, at })
    }

    /// The same in the order of another index, which has one entry for each row.
    pub async fn open_by(
        txn: &mut Txn,
        table: &TableDesc,
        columns: &[usize],
        index: usize,
    ) -> Result<WholeTable> {
        let layout = Arc::new(TableLayout::new(table));
        let decoder = Arc::new(Decoder::of_rows(table, &layout, columns));
        let start = Bytes::copy_from_slice(&layout.indexes[index].prefix);
        let end = Bytes::copy_from_slice(&key::index_end(layout.indexes[index].id));
        let (rest, order) =
            (Some(Scan { start, end, reverse: false }), Order { layout, index, keys: Vec::new() });
        Ok(WholeTable { decoder, rest, parallel: None, order: Some(order), at: txn.newest().await? })
    }

    /// The next rows.
    pub async fn next(&mut self, txn: &mut Txn) -> Result<Option<Batch>> {
        if let Some(order) = &mut self.order {
            let before = txn.look_at(self.at, false);
            let batch = order.next(txn, &mut self.rest, &self.decoder).await;
            txn.look_back(before);
            return batch;
        }
        if let Some(parallel) = &mut self.parallel {
            match parallel.next().await? {
                Next::Rows(batch) => return Ok(Some(batch)),
                Next::Left(Span { start, end }) => self.rest = Some(Scan { start, end, reverse: false }),
                Next::End => {}
            }
            self.parallel = None;
        }
        let Some(scan) = self.rest.take() else { return Ok(None) };
        let sieve = Sieve::default();
        let mut chunk = Chunk::new(&self.decoder, &sieve, usize::MAX);
        let before = txn.look_at(self.at, false);
        let next = txn.scan(&scan, &mut |key, value| chunk.add(key, value)).await;
        txn.look_back(before);
        self.rest = next?.map(|start| Scan { start, ..scan });
        chunk.finish(&EvalContext::constant()).map(Some)
    }
}

impl Order {
    /// The next rows; `rest`: the entries that were not read yet.
    async fn next(
        &mut self,
        txn: &mut Txn,
        rest: &mut Option<Scan>,
        decoder: &Decoder,
    ) -> Result<Option<Batch>> {
        while self.keys.is_empty() {
            let Some(scan) = rest.take() else { return Ok(None) };
            let (layout, keys, mut failure) = (&self.layout, &mut self.keys, None);
            let index = &layout.indexes[self.index];
            let mut add = |entry: &[u8], value: &[u8]| {
                match index.primary_key(&entry[key::PREFIX_LEN..], value) {
                    Ok(own) => keys.push(Bytes::from([&layout.primary().prefix[..], own].concat())),
                    Err(error) => failure = Some(error),
                }
                failure.is_none()
            };
            let next = txn.scan(&scan, &mut add).await?;
            failure.map_or(Ok(()), Err)?;
            *rest = next.map(|start| Scan { start, ..scan });
        }
        let (sieve, keys) = (Sieve::default(), &self.keys);
        let mut chunk = Chunk::new(decoder, &sieve, usize::MAX);
        let mut add = |at: usize, value: Option<&[u8]>| value.is_none_or(|value| chunk.add(&keys[at], value));
        let read = txn.get_many(keys, &mut add).await?;
        self.keys.drain(..read);
        chunk.finish(&EvalContext::constant()).map(Some)
    }
}
