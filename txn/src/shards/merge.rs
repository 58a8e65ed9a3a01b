//! Manual range merges (`MERGE AT`).
//!
//! A leaseholder's in-memory state is organized by key, not by range, so a merge within a shard
//! does not affect it. The store does the work ([`cairn_raft::Store::merge`]).

use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;

use crate::error::store_unavailable;
use crate::leaseholder::Leaseholder;
use crate::rpc::{RequestBody, SplitAt};
use crate::shards::router::{Router, Target};
use crate::{CancelToken, TxnError};

/// How long to retry while the shard's replicas are changing.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_INTERVAL: Duration = Duration::from_millis(5);

impl Router {
    /// Merges the range that starts at `at`, if any, into its left neighbor. If they belong to
    /// different shards, merges the shards first.
    pub async fn merge(&self, at: &Bytes) -> Result<(), TxnError> {
        self.merge_cancelable(at, &CancelToken::default()).await
    }

    /// Like [`Router::merge`], but `cancel` interrupts the wait for the shards to merge.
    #[boxed]
    pub async fn merge_cancelable(&self, at: &Bytes, cancel: &CancelToken) -> Result<(), TxnError> {
        self.refresh_range_cache().await;
        self.merge_shards_at(at, cancel).await?;
        match &self.shard(self.shard_id_of(at)).target() {
            Target::Local(leaseholder) => leaseholder.merge(at).await,
            Target::Remote(client) => {
                let body = RequestBody::Merge(SplitAt { key: at.clone() });
                client.send_idempotent(None, body, None, &CancelToken::default()).await.map(|_| ())
            }
        }
    }
}

impl Leaseholder {
    /// The leaseholder's part of [`Router::merge`].
    pub(crate) async fn merge(&self, at: &Bytes) -> Result<(), TxnError> {
        let mut timeout = self.store.env().runtime.sleep(RETRY_TIMEOUT);
        loop {
            let lease = self.lease()?;
            let Err(error) = self.store.merge(at, lease).await else { return Ok(()) };
            tokio::select! {
                biased;
                () = &mut timeout => return Err(store_unavailable(error)),
                () = self.store.env().runtime.sleep(RETRY_INTERVAL) => {}
            }
        }
    }
}
