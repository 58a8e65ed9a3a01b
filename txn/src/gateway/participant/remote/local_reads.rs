//! Moves a statement's repeated reads of one index to the gateway's replicas.
//!
//! Some reads cannot be predicted and batched, such as those of a function that runs a query for
//! each row. Once a statement has sent several requests for one index at one snapshot, the gateway
//! asks the leaseholder to admit a scan of the whole index. From then on, local replicas can serve
//! any read of that index at that snapshot, for the reasons in [`crate::client::follower`].
//!
//! The admission adds nothing to the read set, so it causes no serialization failures of its own.
//! Like any scan, it waits for commits in flight below the snapshot, and moves later ones above it.

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::INDEX_PREFIX_LEN;
use cairn_kv::{Timestamp, boxed};

use super::RemoteParticipant;
use crate::TxnError;
use crate::client::follower::LocalScan;
use crate::gateway::participant::RequestContext;
use crate::gateway::read::ReadTime;
use crate::rpc::{ScanRequest, Span};

/// Maximum number of indexes whose requests are counted.
const MAX_INDEXES: usize = 32;

/// The indexes that the running statement has read at one snapshot.
#[derive(Default)]
pub(super) struct IndexReads {
    at: Timestamp,
    indexes: Vec<IndexState>,
}

struct IndexState {
    prefix: [u8; INDEX_PREFIX_LEN],
    /// The requests since the last attempt at an admission.
    requests: u32,
    admitted: Option<LocalScan>,
}

impl RemoteParticipant {
    /// Returns the permission to read the index of `key` from local replicas, if they can serve it
    /// now. Otherwise counts the request that the caller will send.
    pub(super) async fn admitted_index(
        &mut self,
        ctx: &RequestContext<'_>,
        key: &[u8],
        at: ReadTime,
    ) -> Result<Option<LocalScan>, TxnError> {
        let config = &ctx.db.config;
        let is_user_data = config.user_data_start.as_ref().is_some_and(|start| *start <= key);
        let Some(prefix) = key.first_chunk::<INDEX_PREFIX_LEN>() else { return Ok(None) };
        let Some(at) = at.known().filter(|_| is_user_data && self.may_read_replicas(ctx)) else {
            return Ok(None);
        };
        let reads = &mut self.prefetched.indexes;
        if reads.at != at {
            reads.at = at;
            reads.indexes.clear();
        }
        let position = match reads.indexes.iter().position(|index| index.prefix == *prefix) {
            Some(position) => position,
            None if reads.indexes.len() == MAX_INDEXES => return Ok(None),
            None => {
                reads.indexes.push(IndexState { prefix: *prefix, requests: 0, admitted: None });
                reads.indexes.len() - 1
            }
        };
        let (index, client) = (&mut reads.indexes[position], &self.handle.client);
        index.admitted.take_if(|admitted| !client.is_local_scan_valid(admitted));
        if index.admitted.is_none() {
            if index.requests < config.requests_before_local_reads {
                index.requests += 1;
                return Ok(None);
            }
            index.requests = 0;
            let admitted = self.admit_index(ctx, prefix, at).await?;
            self.prefetched.indexes.indexes[position].admitted = admitted;
        }
        let Some(admitted) = &mut self.prefetched.indexes.indexes[position].admitted else { return Ok(None) };
        Ok(admitted.note_progress(&self.handle.client.store)?.then(|| admitted.clone()))
    }

    /// Returns `None` if the index spans shards, has no local replica, is empty, or has commits
    /// that are not resolved yet.
    #[boxed]
    async fn admit_index(
        &mut self,
        ctx: &RequestContext<'_>,
        prefix: &[u8],
        at: Timestamp,
    ) -> Result<Option<LocalScan>, TxnError> {
        let span = Span { start: Bytes::copy_from_slice(prefix), end: Bytes::from(prefix_end(prefix)) };
        if !ctx.db.is_in_one_shard(&span.start, &span.end) {
            return Ok(None);
        }
        let Some(candidate) = self.client().prepare_local_scan(&span) else { return Ok(None) };
        let first_row = ScanRequest { span, read_ts: at.0, max_rows: 1, ..ScanRequest::default() };
        Ok(self.send_scan(ctx, first_row, Some(candidate)).await?.1)
    }
}
