//! Asks a shard for [empty parts](crate::leaseholder::commands::empty_parts).

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_raft::ShardId;

use crate::proto::EmptyPartsRequest;
use crate::rpc::convert::malformed;
use crate::rpc::{RequestBody, ResponseBody};
use crate::shards::router::{Router, Target};
use crate::{CancelToken, KnownParts, TxnError};

impl Router {
    /// Returns the result for each span, and when the shard last gained keys. The request must have
    /// a span.
    pub(crate) async fn find_empty_parts(
        &self,
        shard_id: ShardId,
        request: EmptyPartsRequest,
        cancel: &CancelToken,
    ) -> Result<(Vec<KnownParts>, Timestamp), TxnError> {
        let (mut known, buckets) =
            (vec![KnownParts::default(); request.spans.len()], request.buckets.clone());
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
        let width = known.len().div_ceil(8);
        let (bits, stopped_at) = bits.split_at_checked(width * buckets.len()).ok_or_else(malformed)?;
        for (first, bits) in buckets.iter().zip(bits.chunks_exact(width)) {
            let bucket = first - self.config.buckets.start;
            for (at, (parts, stopped_at)) in known.iter_mut().zip(stopped_at).enumerate() {
                parts.empty |= u128::from((bits[at / 8] >> (at % 8)) & 1) << bucket;
                parts.occupied |= u128::from(stopped_at == first) << bucket;
            }
        }
        Ok((known, keys_gained_at))
    }
}
