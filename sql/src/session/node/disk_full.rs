//! Stops writes of user data in the whole cluster while a shard depends on a node with a full disk.
//!
//! The shard's leaseholder repeats a report to all other nodes, and each report expires. Writes
//! therefore resume by themselves when a quorum has space again. The catalog stays writable, which
//! is all that DROP and TRUNCATE need.

use std::time::Duration;

use cairn_kv::env::{BoxFuture, NodeId};
use cairn_sql_catalog::rowenc::key::index_prefix;
use cairn_sql_types::Oid;
use prost::Message;

use super::SqlNode;
use crate::proto::SessionsRequest;

/// How long a report stays in effect.
const REPORT_LIFETIME: Duration = Duration::from_secs(3);

/// The internal tables have ids below this. User indexes and large objects have higher ones.
const FIRST_DATA_ID: Oid = 8_000;

impl SqlNode {
    /// Makes all reachable nodes refuse writes of user data with 53100 for the next 3 s, because
    /// `node` is short of disk space.
    pub fn report_disk_full(&self, node: NodeId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.refuse_user_writes(node);
            let request = SessionsRequest { full_node: Some(node), ..Default::default() };
            self.db().broadcast(request.encode_to_vec().into()).await;
        })
    }

    pub(super) fn refuse_user_writes(&self, full_node: NodeId) {
        self.db().refuse_writes(full_node, index_prefix(FIRST_DATA_ID).to_vec().into(), REPORT_LIFETIME);
    }
}
