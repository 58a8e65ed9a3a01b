//! What the leaseholders of a node need from its gateway.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::Timestamp;
use cairn_kv::env::BoxFuture;

use crate::cluster_version::ClusterVersion;
use crate::leaseholder::node::{LocalGateway, LoggedValues};
use crate::leaseholder::serve::execute::{StatementWork, WorkResult};
use crate::rpc::{NodeId, RequestBody, ResponseBody, TxnKey, TxnKeys};
use crate::sequence::Sequence;
use crate::{CancelToken, Db, Locking, Scan, TxnError, TxnOptions, history_pin};

impl LocalGateway for Db {
    fn run_statement(self: Arc<Db>, work: StatementWork) -> BoxFuture<'static, WorkResult> {
        Box::pin(crate::txn::shipping::ShippedStatement::submit(self, work))
    }

    fn cluster_version(&self) -> ClusterVersion {
        Db::cluster_version(self)
    }

    fn filter_open_txns(&self, node: NodeId, txns: Vec<TxnKey>) -> BoxFuture<'_, Option<Vec<TxnKey>>> {
        Box::pin(async move {
            if node == self.node {
                return Some(self.retain_open(txns));
            }
            match self
                .first_shard
                .client
                .call_node(node, RequestBody::FilterOpenTxns(TxnKeys { txns }))
                .await?
            {
                ResponseBody::StillOpen(open) => Some(open.txns),
                _ => None,
            }
        })
    }

    fn max_gc_threshold(self: Arc<Db>) -> BoxFuture<'static, Result<Timestamp, TxnError>> {
        Box::pin(async move {
            let Some((start, end)) = self.config.history_pin_span.clone() else { return Ok(Timestamp::MAX) };
            let mut txn = self.begin(TxnOptions { read_only: true, ..TxnOptions::default() });
            txn.begin_statement().await?;
            let (mut scan, mut oldest) = (Scan { start, end, reverse: false }, Timestamp::MAX);
            let mut on_pin = |_: &[u8], value: &[u8]| {
                oldest = oldest.min(history_pin::decode(value));
                true
            };
            while let Some(next) = txn.scan(&scan, &mut on_pin).await? {
                scan.start = next;
            }
            let read_ts = txn.read_ts().await?;
            txn.rollback().await;
            Ok(oldest.min(read_ts))
        })
    }

    fn log_sequence_values<'a>(
        self: Arc<Db>,
        sequence: &'a Sequence,
        count: u64,
        cancel: &'a CancelToken,
    ) -> BoxFuture<'a, Result<LoggedValues, TxnError>> {
        Box::pin(async move {
            let lock_timeout = Some(Duration::ZERO);
            let mut txn =
                self.begin(TxnOptions { lock_timeout, cancel: cancel.clone(), ..TxnOptions::default() });
            txn.begin_statement().await?;
            let before =
                sequence.decode(txn.get_locked(&sequence.key, Locking::UPSERT).await?.value.as_deref())?;
            let mut after = before;
            let count = sequence.advance(&mut after, count);
            txn.put(sequence.key.clone(), after.encode()).await?;
            Ok(LoggedValues { before, after, count, commit_ts: txn.commit().await? })
        })
    }
}
