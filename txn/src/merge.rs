//! Merging ranges, on request. What a leaseholder has in memory belongs to keys and knows of no ranges, so nothing is to be done for it here
//! ([`cairn_raft::Store::merge`]).

use std::time::Duration;

use bytes::Bytes;

use crate::db::Target;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::propose::no_timestamp;
use crate::wire::{Body, SplitAt};
use crate::{CancelToken, Db, TxnError};

/// How long a range that is written to, or has a replica that is behind, is waited for.
const PATIENCE: Duration = Duration::from_secs(5);

/// Between two attempts.
const TRY_AGAIN: Duration = Duration::from_millis(5);

impl Db {
    /// Has no range begin with the key `at`: one that does becomes a part of the one before. If these are of two crews, those become one.
    pub async fn merge(&self, at: &Bytes) -> Result<(), TxnError> {
        self.merge_until(at, &CancelToken::default()).await
    }

    /// The same for who may `cancel` it while crews are waited for.
    pub async fn merge_until(&self, at: &Bytes, cancel: &CancelToken) -> Result<(), TxnError> {
        self.survey().await;
        self.join_crews_at(at, cancel).await?;
        match &self.crew(self.captain_of(at)).target() {
            Target::Local(leaseholder) => leaseholder.merge(at).await,
            Target::Remote(link) => {
                let body = Body::Merge(SplitAt { key: at.clone() });
                link.look(None, body, None, &CancelToken::default()).await.map(|_| ())
            }
        }
    }
}

impl Leaseholder {
    /// [`Db::merge`].
    pub(crate) async fn merge(&self, at: &Bytes) -> Result<(), TxnError> {
        let mut patience = self.store.env().runtime.sleep(PATIENCE);
        loop {
            let lease = self.lease()?;
            let Err(refused) = self.store.merge(at, lease).await else { return Ok(()) };
            tokio::select! {
                biased;
                () = &mut patience => return Err(no_timestamp(refused)),
                () = self.store.env().runtime.sleep(TRY_AGAIN) => {}
            }
        }
    }
}
