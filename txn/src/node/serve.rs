//! Dispatches incoming RPCs to the gateway and the leaseholders of this node.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_raft::injected;
use cairn_raft::store::FIRST_SHARD;
use prost::Message;

use crate::Db;
use crate::client::not_leaseholder_response;
use crate::rpc::endpoint::RpcServer;
use crate::rpc::{NodeId, Request, RequestBody, Response, ResponseBody, TxnKeys, WIRE_VERSION, WaitQueues};

impl Db {
    /// Executes an encoded request from another node and returns the encoded response. The caller
    /// must poll the future to completion even if the sender has stopped waiting, unless the
    /// request is a [fragment](crate::fragment).
    #[boxed]
    pub async fn serve(&self, request: Bytes) -> Bytes {
        self.serve_decoded(Request::decode(request).ok()).await
    }

    /// Like [`Db::serve`], for a decoded request. `None` stands for one that failed to decode.
    async fn serve_decoded(&self, request: Option<Request>) -> Bytes {
        let response =
            |body| Response { version: WIRE_VERSION, body, ..Response::default() }.encode_to_vec().into();
        match &request {
            Some(Request { body: Some(RequestBody::Broadcast(question)), .. }) => {
                return response(
                    self.broadcast_handler
                        .get()
                        .map(|responses| ResponseBody::Broadcast(responses(question.clone()))),
                );
            }
            Some(Request { gateway, body: Some(RequestBody::Gossip(digest)), .. }) => {
                return response(Some(ResponseBody::Gossip(self.gossip_response(gateway.node, *digest))));
            }
            Some(Request { body: Some(RequestBody::FilterOpenTxns(asked)), .. }) => {
                let txns = self.retain_open(asked.txns.clone());
                return response(Some(ResponseBody::StillOpen(TxnKeys { txns })));
            }
            Some(Request { body: Some(RequestBody::RecallReadLease(start)), .. }) => {
                return response(Some(ResponseBody::ReadLeaseReturned(self.return_read_lease(start).await)));
            }
            Some(Request { body: Some(RequestBody::SummarizeChanges(_)), .. }) => {
                self.summarize_local_changes();
                return response(None);
            }
            Some(Request { body: Some(RequestBody::BufferChanges(_)), .. }) => {
                self.buffer_local_changes();
                return response(None);
            }
            Some(Request { body: Some(RequestBody::ListWaitQueues(_)), .. }) => {
                return response(Some(ResponseBody::WaitQueues(WaitQueues::from(self.wait_queues()))));
            }
            Some(Request {
                shard_id: range, gateway, body: Some(RequestBody::ListOpenTxns(list)), ..
            }) => {
                // Nothing may rely on this update (invariant `descriptors-are-hints`).
                if !cairn_kv::probe::should_fail("announcement of ranges") {
                    self.store().update_range_cache(list.ranges.clone());
                }
                self.store().update_cached_lease(*range, list.lease, gateway.node);
            }
            _ => {}
        }
        let shard_id = request.as_ref().map_or(FIRST_SHARD, |request| request.shard_id);
        let Some(shard) = self.find_shard(shard_id) else {
            return not_leaseholder_response(self.store(), None);
        };
        if let Some(Request { gateway, body: Some(RequestBody::ListOpenTxns(list)), .. }) = &request {
            return shard.client.report_open_txns(
                gateway.node,
                list.lease,
                list.page,
                injected!(self.config.faults, resume_with_lost_locks),
                self.node_state.handover_of(shard_id, list.lease.saturating_sub(1)),
            );
        }
        let leaseholder = match shard.leaseholder() {
            None => shard.wait_for_leaseholder().await,
            serving => serving,
        };
        match leaseholder {
            Some(leaseholder) => leaseholder.serve(request).await,
            None => shard.client.not_leaseholder(),
        }
    }
}

impl RpcServer for Db {
    fn execute(self: Arc<Db>, request: Bytes, decoded: Option<Request>) -> BoxFuture<'static, Bytes> {
        Box::pin(async move { self.serve_decoded(decoded.or_else(|| Request::decode(request).ok())).await })
    }

    fn record_gateway_activity(&self, node: NodeId) {
        for leaseholder in self.local_leaseholders() {
            leaseholder.gateways.record_contact(node, self.store().env().clock.monotonic_nanos());
        }
    }

    fn local_store(&self) -> &cairn_raft::Store {
        self.store()
    }

    fn keeps_abandoned_calls(&self) -> bool {
        injected!(self.config.faults, keep_abandoned_fragments)
    }
}
