//! Parallel commit: the record is written concurrently with the intents, not after them (invariant
//! `record-recovery`; Taft et al., SIGMOD 2020).
//!
//! Such a record is *staging*, and lists the keys that the transaction writes. **The transaction is
//! committed as soon as that record and an intent on each of these keys are replicated**, whether
//! or not any node knows it. The gateway acknowledges the client once it has seen them all succeed.
//! That takes one round of replication instead of two.
//!
//! Afterwards, the anchor's leaseholder makes the commit *explicit*: it marks the record as
//! committed and writes the commit marker (invariant `apply-at-most-once`). The same entry resolves
//! its own intents ([`crate::leaseholder::intents::async_resolve`]). The
//! rest proceeds like any multi-shard commit ([`crate::leaseholder::commit::two_phase`]).
//!
//! A participant checks everything that could fail the transaction before it writes its intents, so
//! an intent is its vote to commit. A participant without writes leaves no such vote. If there is
//! one, the commit waits for it and is decided by the record alone.
//!
//! # Status recovery
//!
//! No node may have seen all writes succeed: the gateway has died or missed a response, or the
//! anchor has a new leaseholder. The anchor's leaseholder then determines the outcome by querying
//! the intent of each listed key. The result cannot contradict what the client was told, because
//! the answers cannot change before the outcome is stored in the record:
//!
//! - **A present intent stays.** A leaseholder resolves its intents only on the anchor's
//!   instruction, which follows the stored outcome.
//! - **A missing intent never appears.** The queried leaseholder first ends the transaction's
//!   prepared state and waits for its in-flight commands, and confirms its lease after checking.
//!   Intents are written only from prepared state, and all participants prepared before the record
//!   was sent, so nothing is prepared again (but see below). Commands of earlier leases can no
//!   longer apply (invariant `apply-at-most-once`).
//!
//! The same holds for the record itself: if the anchor's leaseholder has neither the record nor
//! prepared state, it will never appear.
//!
//! # One-round commit
//!
//! The prepare phase collects timestamps only to place the commit above all reads and versions of
//! its keys, and the gateway's clock is usually high enough. So the gateway first *tries* its own
//! timestamp: each leaseholder prepares and validates at exactly that timestamp in one request, or
//! rejects it and writes nothing. After a rejection, status recovery runs as after any failure. The
//! commit then starts again with a new transaction id, in two rounds.
//!
//! In this mode, a participant (including the anchor) may prepare after it has been queried.
//! Therefore **a queried leaseholder first records the key as read**, at a timestamp from its
//! clock. That clock has passed the querier's, and hence the commit timestamp, which the gateway
//! issued and which every node that wrote or found an intent has passed. A one-round attempt checks
//! the timestamp cache only after it has become discoverable. So either the query finds and ends
//! it, or it is rejected. A later lease starts above the confirmed timestamp and rejects it too.
//! This barrier is needed no longer than any read is remembered, and never has to be removed
//! (invariant `record-recovery`).
//!
//! The keys stay latched throughout, so readers see none of this.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects};
use cairn_kv::engine::Cf;
use cairn_kv::mvcc::{self, Strength, TxnId};
use cairn_kv::{Timestamp, injected};
use cairn_raft::ShardId;

use super::record::{RecordStatus, TxnRecord};
use super::{TxnIdentity, commit_marker, leaseholder_changed};
use crate::leaseholder::Leaseholder;
use crate::leaseholder::concurrency::latch::LatchSet;
use crate::leaseholder::concurrency::slot::KeyHash;
use crate::rpc::convert::malformed;
use crate::rpc::{QueryIntentsRequest, RequestBody, ResponseBody};
use crate::{CancelToken, TxnError};

/// Maximum number of keys in a staging record.
const MAX_KEYS: usize = 1_000;
/// Maximum total size of the keys in a staging record.
const MAX_KEY_BYTES: usize = 32 << 10;

/// Delay between attempts at status recovery.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Collects a commit's keys for its staging record. Returns `None` if they exceed the limits.
pub fn staging_keys<'k>(keys: impl Iterator<Item = &'k Bytes>) -> Option<Vec<Bytes>> {
    let keys: Vec<Bytes> = keys.take(MAX_KEYS + 1).cloned().collect();
    (keys.len() <= MAX_KEYS && keys.iter().map(Bytes::len).sum::<usize>() <= MAX_KEY_BYTES).then_some(keys)
}

impl Leaseholder {
    /// Finalizes the staging record of a transaction whose anchor is latched here: marks it as
    /// committed, or removes it. `known` is the outcome, if the gateway has reported it; otherwise
    /// status recovery determines it.
    ///
    /// Returns the commit timestamp, or zero for an abort, and whether `versions` were applied with
    /// the record. Those replace the intents on the keys latched here. Returns `None` if the lease
    /// ends first; the next leaseholder then recovers the status.
    pub(crate) async fn finalize_staging(
        self: &Arc<Leaseholder>,
        identity: &TxnIdentity,
        record: &TxnRecord,
        known: Option<bool>,
        versions: Option<(Effects, &LatchSet)>,
    ) -> Option<(Timestamp, bool)> {
        let has_committed = match known {
            Some(has_committed) => has_committed,
            None => self.recover_status(identity, record).await?,
        };
        let commit_ts = Timestamp(record.commit_ts);
        let local = if has_committed {
            let explicit = TxnRecord::committed(identity, commit_ts, record.spans.clone(), Vec::new());
            vec![explicit.to_write(identity), commit_marker(identity, commit_ts)]
        } else {
            vec![TxnRecord::removal(identity)]
        };
        if has_committed && let Some((versions, latched)) = versions {
            let both = Effects { local: local.clone(), ..versions };
            if self.resolve_batched(both, latched).await? {
                return Some((commit_ts, true));
            }
        }
        self.propose_until_done(Effects { format: EFFECTS_FORMAT, local, ..Effects::default() })
            .await
            .ok()?;
        Some((if has_committed { commit_ts } else { Timestamp::ZERO }, false))
    }

    /// Determines whether a staging transaction has committed. Returns `None` if the lease ends
    /// first.
    async fn recover_status(&self, identity: &TxnIdentity, record: &TxnRecord) -> Option<bool> {
        if injected!(self.faults, presume_commit) {
            return Some(true);
        }
        while !self.has_lost_lease() && self.db.strong_count() > 0 {
            match self.is_implicitly_committed(identity, record).await {
                Ok(is_committed) => return Some(is_committed),
                Err(error) => {
                    tracing::debug!(%error, "failed to recover the status of a staging transaction; will retry")
                }
            }
            self.store.env().runtime.sleep(RETRY_INTERVAL).await;
        }
        None
    }

    /// Returns whether the record and all intents that it lists exist.
    async fn is_implicitly_committed(
        &self,
        identity: &TxnIdentity,
        record: &TxnRecord,
    ) -> Result<bool, TxnError> {
        let db = self.db.upgrade().ok_or_else(leaseholder_changed)?;
        let (own, others): (Vec<Bytes>, Vec<Bytes>) =
            record.keys.iter().cloned().partition(|key| self.owns_key(key));
        let mut by_shard: BTreeMap<ShardId, Vec<Bytes>> = BTreeMap::new();
        for key in others {
            by_shard.entry(db.shard_id_of(&key)).or_default().push(key);
        }
        let query: Vec<_> = by_shard.into_iter().map(|(shard_id, keys)| (db.shard(shard_id), keys)).collect();
        drop(db);
        let no_cancel = CancelToken::default();
        let mut all_present = self.has_intents(&identity.txn_id, &own)?;
        for (shard, keys) in query {
            if !all_present {
                break;
            }
            let request = RequestBody::QueryIntents(QueryIntentsRequest {
                txn_id: Bytes::copy_from_slice(&identity.txn_id),
                keys,
            });
            let response = self
                .while_leased(&no_cancel, shard.client.send_idempotent(None, request, None, &no_cancel))
                .await??;
            let ResponseBody::IntentsPresent(found) = response.body else { return Err(malformed()) };
            all_present = found;
        }
        // Read the record after the intents. An intent is resolved only after the record is marked
        // as committed, so this explains any that were missing for that reason.
        let status = self.read_record(identity)?.map(|record| record.status());
        self.confirm_lease(&no_cancel).await?;
        Ok(status == Some(RecordStatus::Committed) || all_present && status == Some(RecordStatus::Staging))
    }

    /// Returns whether a transaction anchored in another shard has intents on all the given keys.
    /// If not, it never will.
    pub(crate) async fn handle_query_intents(
        self: &Arc<Leaseholder>,
        query: &QueryIntentsRequest,
    ) -> Result<bool, TxnError> {
        let txn_id = TxnId::try_from(&query.txn_id[..]).map_err(|_| malformed())?;
        query.keys.iter().for_each(|key| self.block_one_round_commits(key));
        if !injected!(self.faults, late_intents) {
            self.quiesce_prepared(&txn_id).await?;
        }
        let all_present = self.has_intents(&txn_id, &query.keys)?;
        self.confirm_lease(&CancelToken::default()).await?;
        Ok(all_present)
    }

    /// Records `key` as read, so that no one-round commit known to the querier can write it unless
    /// it is already prepared here.
    pub(crate) fn block_one_round_commits(&self, key: &[u8]) {
        if !injected!(self.faults, late_intents) {
            self.slots.read(KeyHash::of(key), self.store.hlc().last());
        }
    }

    fn has_intents(&self, txn_id: &TxnId, keys: &[Bytes]) -> Result<bool, TxnError> {
        let mut stored = Vec::new();
        for key in keys {
            if !self.engine().get(Cf::Lock, &mvcc::lock_key(key, Strength::Intent, txn_id), &mut stored)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
