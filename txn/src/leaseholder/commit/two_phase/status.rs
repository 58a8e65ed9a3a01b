//! Status recovery: determining the outcome of a multi-shard commit ([`super`]) without its
//! gateway.
//!
//! A participant or gateway that lacks the outcome asks the anchor. If the anchor's record is still
//! staging, its leaseholder queries the prepare record of each listed participant, stores the
//! result, and then responds. Records are addressed by key, so they are found after shards have
//! split or merged. The result cannot contradict what the client was told (invariant
//! `record-recovery`):
//!
//! - **A logged vote stays** until the outcome is stored ([`super::finish`]).
//! - **A missing vote never appears**, not even the anchor's. The queried leaseholder ends the
//!   prepared state, waits for a vote in flight, and confirms its lease after checking. With a
//!   negotiated timestamp, all participants prepared before the first vote, so none prepares again.
//!   A request with a proposed timestamp may still arrive. The leaseholder therefore first sets a
//!   *barrier*: it records the transaction's id as read at the current time. Its clock has passed
//!   the querier's, and hence the commit timestamp. Later leases start above that time.
//!
//! A leaseholder that finds the intents of a large transaction, and does not resume it, may ask
//! before the commit has begun. "Aborted" is correct then too, because it can no longer vote.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::engine::Cf;
use cairn_kv::mvcc::{self, Strength, TxnId};
use cairn_kv::{Timestamp, boxed, local_keys};
use cairn_raft::{FaultPoint, ShardId, injected};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::{Outcome, PreparedTxn, Stage};
use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::record::{RecordStatus, TxnRecord};
use crate::rpc::convert::malformed;
use crate::rpc::{QueryVotesRequest, RequestBody, ResponseBody, TxnOutcome};
use crate::state::commit::TxnIdentity;
use crate::state::key_hash::KeyHash;
use crate::{CancelToken, TxnError};

/// Delay between attempts while another leaseholder is unreachable.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

impl Leaseholder {
    /// Returns the outcome of a transaction anchored here.
    pub(crate) async fn handle_query_outcome(
        self: &Arc<Leaseholder>,
        identity: &TxnIdentity,
    ) -> Result<TxnOutcome, TxnError> {
        if !injected!(self.faults, unrecorded_abort) {
            self.force_decision(&identity.txn_id).await?;
        }
        let record = self.read_record(identity)?.unwrap_or_default();
        self.store.fault_point(FaultPoint::OutcomeQueried, self.shard_id).await;
        match record.status() {
            RecordStatus::Committed => {
                Ok(TxnOutcome { commit_ts: record.commit_ts, ignored: record.ignored_seqs })
            }
            RecordStatus::Staging if !injected!(self.faults, unrecorded_abort) => Err(self.outcome_unknown()),
            _ => self.confirm_lease(&CancelToken::default()).await.map(|()| TxnOutcome::default()),
        }
    }

    /// Returns once the record and the commit marker show the final outcome of a multi-shard commit
    /// that is anchored here.
    pub(crate) async fn force_decision(self: &Arc<Leaseholder>, txn_id: &TxnId) -> Result<(), TxnError> {
        let Some(prepared) = self.prevent_vote(txn_id) else { return Ok(()) };
        prepared.writes.expedite();
        self.await_stage(&prepared, Stage::Decided).await
    }

    /// Returns whether all the queried votes are logged. If not, they never will be.
    pub(crate) async fn handle_query_votes(
        self: &Arc<Leaseholder>,
        query: &QueryVotesRequest,
    ) -> Result<bool, TxnError> {
        let txn_id = TxnId::try_from(&query.txn_id[..]).map_err(|_| malformed())?;
        let no_cancel = CancelToken::default();
        if let Some(prepared) = self.prevent_vote(&txn_id) {
            self.while_leased(&no_cancel, prepared.wait_until(|state| (!state.is_voting).then_some(())))
                .await?;
        }
        let (mut are_logged, mut stored) = (true, Vec::new());
        for key in &query.keys {
            are_logged &= if query.are_intents {
                self.engine().get(Cf::Lock, &mvcc::lock_key(key, Strength::Intent, &txn_id), &mut stored)?
            } else {
                self.engine().get(Cf::Local, &local_keys::txn_record(key, &txn_id), &mut stored)?
            };
        }
        self.store.fault_point(FaultPoint::VotesQueried, self.shard_id).await;
        self.confirm_lease(&no_cancel).await.map(|()| are_logged)
    }

    /// Removes the prepare record that an earlier leaseholder left under `key`, once the anchor no
    /// longer needs it. If the lease ends first, the next leaseholder finds it again.
    pub(crate) async fn remove_recovered_vote(self: Arc<Leaseholder>, identity: TxnIdentity, key: Bytes) {
        if self.find_outcome(&identity, None, Timestamp::ZERO).await.is_ok() {
            let _ = self.remove_records_batched(vec![TxnRecord::removal_at(&key, &identity.txn_id)]).await;
        }
    }

    /// Returns whether a barrier may forbid the transaction to vote at the proposed timestamp.
    pub(super) fn is_barred(&self, txn_id: &TxnId, proposed: Timestamp) -> bool {
        self.slots.read_ts(KeyHash::of(txn_id)) >= proposed && !injected!(self.faults, late_votes)
    }

    /// Sets the barrier, and ends and returns the transaction's prepared state.
    fn prevent_vote(self: &Arc<Leaseholder>, txn_id: &TxnId) -> Option<Arc<PreparedTxn>> {
        self.slots.read(KeyHash::of(txn_id), self.store.hlc().last());
        self.prepared.find(txn_id).inspect(|prepared| self.end_prepared(prepared, Outcome::Unknown))
    }

    /// Counts the votes if this shard has proposed the `staging` record, and otherwise asks the
    /// anchor. The intents here are held at `held_at`. Fails only if the lease ends.
    #[boxed]
    pub(super) async fn find_outcome(
        &self,
        identity: &TxnIdentity,
        staging: Option<&TxnRecord>,
        held_at: Timestamp,
    ) -> Result<TxnOutcome, TxnError> {
        if injected!(self.faults, presume_abort) {
            return Ok(TxnOutcome::default());
        }
        if injected!(self.faults, presume_commit) {
            return Ok(TxnOutcome { commit_ts: held_at.0, ignored: Vec::new() });
        }
        loop {
            let found = match staging {
                Some(record) => self.count_votes(identity, record).await,
                None => self.query_anchor(identity).await,
            };
            match found {
                Err(error) if !self.has_lost_lease() && !self.has_node_stopped() => {
                    tracing::debug!(%error, "failed to determine the outcome of a transaction; will retry");
                    self.store.env().runtime.sleep(RETRY_INTERVAL).await;
                }
                found => return found,
            }
        }
    }

    async fn query_anchor(&self, identity: &TxnIdentity) -> Result<TxnOutcome, TxnError> {
        match self
            .send_to_shard(self.shard_of(&identity.anchor)?, RequestBody::QueryOutcome(identity.into()))
            .await?
        {
            ResponseBody::TxnOutcome(outcome) => Ok(outcome),
            _ => Err(malformed()),
        }
    }

    /// Evaluates a staging record. A result of "aborted" counts only once it is stored under this
    /// lease: a later leaseholder may have committed the transaction and had the votes removed.
    async fn count_votes(&self, identity: &TxnIdentity, record: &TxnRecord) -> Result<TxnOutcome, TxnError> {
        if self.read_record(identity)?.is_none_or(|stored| stored.status() != RecordStatus::Staging) {
            return Ok(TxnOutcome::default());
        }
        let are_intents = !record.keys.is_empty();
        let record_keys = record.spans.iter().skip(1).map(|span| &span.start).filter(|_| !are_intents);
        let mut by_shard: BTreeMap<ShardId, Vec<Bytes>> = BTreeMap::new();
        for key in record_keys.chain(&record.keys) {
            by_shard.entry(self.shard_of(key)?).or_default().push(key.clone());
        }
        let mut responses = FuturesUnordered::new();
        for (shard_id, keys) in by_shard {
            let query =
                QueryVotesRequest { txn_id: Bytes::copy_from_slice(&identity.txn_id), keys, are_intents };
            responses.push(self.send_to_shard(shard_id, RequestBody::QueryVotes(query)));
        }
        while let Some(response) = responses.next().await {
            let ResponseBody::VotesLogged(are_logged) = response? else { return Err(malformed()) };
            if !are_logged {
                return Ok(TxnOutcome::default());
            }
        }
        Ok(TxnOutcome { commit_ts: record.commit_ts, ignored: record.ignored_seqs.clone() })
    }

    pub(crate) fn shard_of(&self, key: &[u8]) -> Result<ShardId, TxnError> {
        Ok(self.routing()?.shard_of(key))
    }

    /// Sends an idempotent request to the leaseholder of a shard, which may be this one.
    pub(crate) async fn send_to_shard(
        &self,
        shard_id: ShardId,
        body: RequestBody,
    ) -> Result<ResponseBody, TxnError> {
        let sent = self.routing()?.send_to_shard(shard_id, body);
        self.while_leased(&CancelToken::default(), sent).await?
    }
}
