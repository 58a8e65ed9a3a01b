//! Asks a shard for [empty parts](crate::leaseholder::commands::empty_parts).

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_raft::ShardId;

use crate::proto::EmptyPartsRequest;
use crate::rpc::convert::malformed;
use crate::rpc::{RequestBody, ResponseBody};
use crate::shards::router::{Router, Target};
use crate::{CancelToken, TxnError};

impl Router {
    /// Returns a bit for each bucket in which each span is empty, and when the shard last gained
    /// keys. The request must have a span.
    pub(crate) async fn find_empty_parts(
        &self,
        shard_id: ShardId,
        request: EmptyPartsRequest,
        cancel: &CancelToken,
    ) -> Result<(Vec<u128>, Timestamp), TxnError> {
        let (mut empty, buckets) = (vec![0_u128; request.spans.len()], request.buckets.clone());
        let (bits, keys_gained_at): (Bytes, Timestamp) = match self.shard(shard_id).target() {
            Target::Local(leaseholder) => {
                // The requests to other nodes leave first.
                self.store().env().runtime.yield_now().await;
                (leaseholder.find_empty_parts(&request, cancel).await?, leaseholder.keys_gained_at)
            }
            Target::Remote(client) => {
                let reply =
                    client.send_idempotent(None, RequestBody::EmptyParts(request), None, cancel).await?;
                let ResponseBody::EmptyParts(bits) = reply.body else { return Err(malformed()) };
                (bits, reply.keys_gained_at)
            }
        };
        for (first, bits) in buckets.iter().zip(bits.chunks_exact(empty.len().div_ceil(8))) {
            for (at, set) in empty.iter_mut().enumerate() {
                *set |= u128::from((bits[at / 8] >> (at % 8)) & 1) << (first - self.config.buckets.start);
            }
        }
        Ok((empty, keys_gained_at))
    }
}
