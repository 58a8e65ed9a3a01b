//! The steps of [partial schema changes](crate::gateway::partial_changes) that need a transaction.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::ShardId;
use cairn_raft::store::FIRST_SHARD;

use crate::gateway::partial_changes::{CommitResolver, PartialState, Reached, disjoint_union, highest_mark};
use crate::gateway::participant::set::ParticipantState;
use crate::leaseholder::concurrency::admit::next_key;
use crate::rpc::NodeRequest;
use crate::rpc::convert::malformed;
use crate::state::held_locks::HeldLock;
use crate::{
    CancelToken, CatalogVersion, Db, GuardedKeys, Locking, Txn, TxnError, TxnOptions, unless_canceled,
};

/// How long a gateway pauses if the first shard's clock has not reached a mark.
const CLOCK_WAIT: Duration = Duration::from_millis(1);

impl Db {
    /// Fetches the current catalog version, waiting for catalog commits in flight. The result
    /// covers all versions seen from other shards so far.
    pub async fn fetch_catalog_version(self: &Arc<Db>) -> Result<CatalogVersion, TxnError> {
        // Statements then need the first shard for no other reason, and survive its loss. The first
        // call reads the count in any case, so that it does not change under later transactions.
        let mut mark = Timestamp(1);
        if self.is_multi_shard() {
            mark = self.shards().iter().map(|shard| shard.partial_change_at()).fold(mark, Timestamp::max);
        }
        self.learn_partial_changes(mark, &CancelToken::default()).await?;
        self.fetch_covering_version().await
    }

    /// Like [`Db::ask_all_nodes`]. If some leaseholders do not respond in time, narrows `request`
    /// to the keys from `guarded` and sends it as a partial change. It can then be sent again.
    pub(crate) async fn announce(
        self: &Arc<Db>,
        request: &mut NodeRequest,
        guarded: BoxFuture<'_, GuardedKeys>,
        state: &mut PartialState,
        cancel: &CancelToken,
    ) -> Result<(Timestamp, Vec<ShardId>), TxnError> {
        if let Some(count_key) = self.config.partial_change_key.as_ref().filter(|_| request.spans.is_empty())
        {
            let mut spans = match self.ask_available_nodes(request, guarded, state, cancel).await? {
                Reached::All(response) => return Ok(response),
                Reached::Only(spans) if spans.is_empty() => return Ok((Timestamp::ZERO, Vec::new())),
                Reached::Only(spans) => spans,
            };
            // A transaction that writes the catalog can depend on a table without accessing it.
            spans.push((count_key.clone(), next_key(count_key).into()));
            let (previous, ts) = self.count_partial_change(count_key, cancel).await?;
            // The transaction has not missed its own change.
            state.known += u64::from(state.known == previous);
            self.learn_partial_changes(ts, cancel).await?;
            (request.spans, request.partial_change_at) = (disjoint_union(spans), ts.0);
        }
        self.ask_all_nodes(request, None, cancel).await
    }

    /// Increments the count. Returns its previous value and the commit timestamp.
    #[boxed]
    async fn count_partial_change(
        self: &Arc<Db>,
        key: &Bytes,
        cancel: &CancelToken,
    ) -> Result<(u64, Timestamp), TxnError> {
        let mut txn = self.begin(TxnOptions { cancel: cancel.clone(), ..TxnOptions::default() });
        let previous = decode_count(txn.get_locked(key, Locking::UPSERT).await?.value)?;
        txn.put(key.clone(), Bytes::copy_from_slice(&(previous + 1).to_le_bytes())).await?;
        match txn.commit().await {
            // The caller's transaction has not committed, whatever has become of this one.
            Err(TxnError::Ambiguous(_)) => Err(TxnError::StaleCatalog),
            outcome => outcome.map(|ts| (previous, ts)),
        }
    }

    /// Makes the gateway act on all partial changes up to `mark`. Asks the first shard if it has
    /// not done so since then.
    #[boxed]
    pub(crate) async fn learn_partial_changes(
        self: &Arc<Db>,
        mark: Timestamp,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        let known = &self.partial_changes;
        let Some(key) = self.config.partial_change_key.as_ref().filter(|_| known.read_at() < mark) else {
            return Ok(());
        };
        let _guard = unless_canceled(cancel, known.reading.lock_unless(|| known.read_at() >= mark)).await?;
        while known.read_at() < mark {
            let mut txn = self.begin(TxnOptions { cancel: cancel.clone(), ..TxnOptions::default() });
            let (count, read_at) = (decode_count(txn.get(key).await?)?, txn.read_ts().await?);
            drop(txn);
            self.act_on_count(count, read_at, cancel).await?;
            if read_at < mark {
                unless_canceled(cancel, self.store().env().runtime.sleep(CLOCK_WAIT)).await?;
            }
        }
        Ok(())
    }
}

impl Txn {
    /// Lets the commit, which changes the catalog, do without unrelated shards. `resolver` is
    /// called only if some are unavailable.
    ///
    /// If a node is known to be down, also waits for the shards that the commit needs, and fails if
    /// they stay unavailable. Waiting in the commit would hold up other statements.
    #[boxed]
    pub async fn prepare_catalog_commit(&mut self, resolver: CommitResolver) -> Result<(), TxnError> {
        let (db, cancel) = (&self.db, &self.options.cancel);
        let is_any_down =
            || db.first_shard.client.peers().into_iter().any(|node| db.store().is_unreachable(node));
        if db.is_multi_shard() && is_any_down() {
            let guarded = Box::pin(async { resolver() });
            db.ask_available_nodes(&NodeRequest::default(), guarded, &mut self.partial, cancel).await?;
        }
        self.commit_resolver = Some(resolver);
        Ok(())
    }

    /// Fails with [`TxnError::StaleCatalog`] if a partial change may have bypassed the locks or
    /// plans of the transaction. Unless all its locks are at the first shard, it can then only roll
    /// back. The SQL layer calls this before it returns what it has read.
    #[inline]
    pub async fn check_partial_changes(&mut self) -> Result<(), TxnError> {
        // After a move, the only participant may have locks that another shard has granted.
        if self.db.is_multi_shard() && (self.participants.count() > 1 || self.moves.count > 0) {
            let mark = highest_mark(self.participants.iter());
            if mark > self.db.partial_changes.read_at() || !self.partial.is_current(&self.db) {
                return self.check_partial_changes_upto(mark).await;
            }
        }
        Ok(())
    }

    /// Like [`Txn::check_partial_changes`], for all changes up to `mark` at any key.
    #[boxed]
    pub(crate) async fn check_partial_changes_upto(&mut self, mark: Timestamp) -> Result<(), TxnError> {
        let is_exposed = self.partial.is_overtaken || self.relies_on_other_shards();
        let is_catalog_lock = |lock: &HeldLock| self.db.config.is_catalog_lock(&lock.key);
        if !is_exposed && !self.participants.iter().any(|state| state.locks.iter().any(is_catalog_lock)) {
            self.partial.known = self.db.partial_changes.count();
            return Ok(());
        }
        self.db.learn_partial_changes(mark, &self.options.cancel).await?;
        if is_exposed {
            return self.partial.valid_upto(&self.db).map(drop);
        }
        // The locks hold, but they do not exclude REVOKE, and another shard may have confirmed the
        // plan.
        let count = self.db.partial_changes.count();
        if std::mem::replace(&mut self.partial.known, count) == count {
            Ok(())
        } else {
            Err(TxnError::StaleCatalog)
        }
    }

    /// Returns whether a shard other than the first may have granted a weak lock, or confirmed a
    /// plan that runs without locks.
    pub(crate) fn relies_on_other_shards(&self) -> bool {
        let config = &self.db.config;
        let is_weak = |lock: &HeldLock| {
            config.is_catalog_lock(&lock.key)
                && !lock.strengths().iter().any(|strength| config.is_strong_lock(&lock.key, strength))
        };
        // A move can bring a lock from another shard to the first.
        let may_be_other = |state: &&ParticipantState| state.shard_id != FIRST_SHARD || self.moves.count > 0;
        config.partial_change_key.is_some()
            && (self.snapshot.expected_catalog().is_some()
                || (self.participants.iter().filter(may_be_other))
                    .any(|state| state.participant.has_deferred_locks() || state.locks.iter().any(is_weak)))
    }
}

fn decode_count(stored: Option<Bytes>) -> Result<u64, TxnError> {
    stored.map_or(Ok(0), |bytes| bytes[..].try_into().map(u64::from_le_bytes).map_err(|_| malformed()))
}
