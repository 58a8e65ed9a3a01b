//! Stops writes of user data to a shard while it depends on a node with a full disk.
//!
//! The shard's leaseholder repeats a report to all other nodes, and each report expires. Writes
//! therefore resume by themselves when a quorum has space again. The catalog stays writable, which
//! is all that DROP and TRUNCATE need.

use std::time::Duration;

use cairn_kv::env::{BoxFuture, NodeId};
use cairn_raft::ShardId;
use cairn_sql_catalog::rowenc::bucket::index_of;
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::rowenc::key::index_prefix;
use cairn_sql_types::Oid;
use prost::Message;

use super::SqlNode;
use crate::proto::{FullSpan, SessionsRequest};

/// How long a report stays in effect.
const REPORT_LIFETIME: Duration = Duration::from_secs(3);

/// The internal tables have ids below this. User indexes and large objects have higher ones.
const FIRST_DATA_ID: Oid = 8_000;

impl SqlNode {
    /// Makes all reachable nodes refuse writes of user data to some shards with 53100 for the next
    /// 3 s. Each shard is given with a node that is short of disk space.
    pub fn report_disk_full<'a>(&'a self, shards: &'a [(ShardId, NodeId)]) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let (ranges, mut full_spans) = (self.db().store().cached_ranges(), Vec::<FullSpan>::new());
            for &(shard, node) in shards {
                let spans = ranges.shard_spans(shard).into_iter();
                full_spans.extend(spans.map(|(start, end)| FullSpan { node, start, end }));
            }
            let Some(node) = full_spans.first().map(|span| span.node) else { return };
            self.refuse_user_writes(node, &full_spans);
            let request = SessionsRequest { full_node: Some(node), full_spans, ..Default::default() };
            self.db().broadcast(request.encode_to_vec().into()).await;
        })
    }

    pub(super) fn refuse_user_writes(&self, full_node: NodeId, spans: &[FullSpan]) {
        let all_keys = spans.is_empty().then(|| FullSpan { node: full_node, ..FullSpan::default() });
        for FullSpan { node, start, end } in spans.iter().cloned().chain(all_keys) {
            self.db().refuse_writes(node, (start, end), is_internal_key, REPORT_LIFETIME);
        }
    }
}

fn is_internal_key(key: &[u8]) -> bool {
    *key < index_prefix(FIRST_DATA_ID)[..] || index_of(key) == Some(ids::SEQUENCES)
}
