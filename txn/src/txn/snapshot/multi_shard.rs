//! Snapshots of transactions that involve several shards ([`crate::shards`]).
//!
//! No leaseholder knows of all commits. A snapshot is therefore used at a shard only if it is
//! *valid* there: it is above a reading of that leaseholder's clock taken after the transaction
//! (under READ COMMITTED, the statement) began. It then contains every commit to that shard that
//! was acknowledged earlier, so reads need no uncertainty interval.
//!
//! - SERIALIZABLE acquires its snapshot at the first leaseholder, together with the first read. At
//!   each further shard it gets a new timestamp and refreshes its earlier reads up to it. If it has
//!   only taken locks so far, the timestamp comes with the next lock. It can also request a global
//!   snapshot ([`Txn::fix_snapshot`]).
//! - The other levels cannot move a snapshot once it has been used. They acquire a *global*
//!   snapshot, which is above the clocks of all leaseholders. A READ COMMITTED statement can
//!   declare a narrower scope instead ([`crate::Snapshot::expect_one_shard`],
//!   [`crate::Snapshot::limit_reads`]).
//! - For a statement planned without table locks, each leaseholder that issues a timestamp also
//!   checks its catalog version ([`crate::gateway::catalog`]).
//!
//! # Global snapshots with unavailable shards
//!
//! The gateway asks each node once (`snapshot_rounds`), but waits only for the maximum offset. No
//! hybrid clock is ahead of all wall clocks, so after that time every clock has passed what any
//! clock showed at the start. One participant can then issue the timestamp alone, under its
//! own catalog version. An unavailable shard thus delays unrelated transactions by that time, but
//! does not fail them. Leases rely on the same bound (invariants `liveness-support`,
//! `clock-bound`).
//!
//! None of this depends on the gateway's range cache being current. Each response states whether
//! other shards exist and when this shard last gained keys
//! ([`crate::gateway::participant::confirm::Condition`]).
//!
//! # Guarantees
//!
//! Transactions are serializable. Real-time order is preserved between transactions that share a
//! key or a gateway, but not between others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed, sim_assert};
use cairn_raft::{Ranges, ShardId, Store, injected};
use futures_util::future::join_all;

use super::Acquisition;
use super::scope::ScopeKind;
use crate::gateway::participant::set::ParticipantHandle;
use crate::txn::moves::following_moves;
use crate::{Isolation, Txn, TxnError, unless_canceled};

impl Txn {
    /// Returns whether the snapshot must be above the clocks of all leaseholders.
    #[inline]
    pub(crate) fn needs_global_snapshot(&self) -> bool {
        match self.options.isolation {
            Isolation::ReadCommitted => !matches!(self.snapshot.scope.kind, ScopeKind::FirstRead),
            Isolation::RepeatableRead => true,
            Isolation::Serializable => self.snapshot.is_fixed,
        }
    }

    /// Returns whether the acquired snapshot contains every commit that a shard had acknowledged
    /// before.
    #[inline]
    pub(crate) fn is_snapshot_valid_at(&self, shard_id: ShardId) -> bool {
        self.snapshot.scope.shards.contains(&shard_id)
            || self.is_snapshot_global()
            || self.options.as_of.is_some()
    }

    /// Returns whether the acquired snapshot must advance before it is used at a shard.
    #[inline]
    pub(crate) fn must_move_for(&self, shard_id: ShardId) -> bool {
        self.options.isolation == Isolation::Serializable && !self.is_snapshot_valid_at(shard_id)
    }

    /// Returns whether the snapshot can be used unchanged at every shard.
    pub(crate) fn is_snapshot_global(&self) -> bool {
        self.needs_global_snapshot() || injected!(self.db.faults(), ignore_clock_skew)
    }

    /// Makes the snapshot global, so that it never has to move for another shard. Used if the
    /// snapshot is exported or the transaction must not fail. An existing snapshot is first
    /// advanced above the clocks of all leaseholders.
    ///
    /// Under READ COMMITTED, fails with [`TxnError::Retry`] if the statement has declared a scope.
    pub async fn fix_snapshot(&mut self) -> Result<(), TxnError> {
        if !matches!(self.snapshot.scope.kind, ScopeKind::Global) {
            self.leave_scope(self.last_used()).await?;
        }
        let may_move =
            !self.snapshot.is_pending() && !self.is_snapshot_global() && self.options.as_of.is_none();
        if may_move && self.db.is_multi_shard() {
            following_moves!(self, async {
                let ts = self.get_fixed_timestamp(self.last_used(), None).await?;
                self.refresh_all_participants(ts).await
            })?;
        }
        self.snapshot.is_fixed = true;
        Ok(())
    }

    /// Returns a timestamp above the clock of the given participant.
    #[boxed]
    pub(crate) async fn get_shard_timestamp(&self, handle: ParticipantHandle) -> Result<Timestamp, TxnError> {
        self.get_max_timestamp(|_| Some(vec![(handle.shard_id(), Vec::new())])).await
    }

    /// Returns a timestamp above the clocks of the leaseholders of `spans`, or of all keys.
    #[boxed]
    pub(super) async fn get_fixed_timestamp(
        &self,
        handle: ParticipantHandle,
        spans: Option<&[(Bytes, Bytes)]>,
    ) -> Result<Timestamp, TxnError> {
        let store = self.db.store();
        let mut offset = store.env().runtime.sleep(store.max_offset());
        tokio::select! {
            biased;
            ts = self.get_max_timestamp(|known| sources_for(store, known, spans?)) => match ts {
                Err(TxnError::Retry { .. }) => unless_canceled(&self.options.cancel, offset).await?,
                ts => return ts,
            },
            () = &mut offset => self.db.shard_per_node.lock().clear(),
        }
        self.get_shard_timestamp(handle).await
    }

    /// Returns a timestamp above the clocks of the leaseholders of `keys`, which must not be empty.
    pub(crate) async fn get_timestamp_for_keys(&self, keys: &[Bytes]) -> Result<Timestamp, TxnError> {
        self.get_max_timestamp(|known| {
            let shard_id_of = |key: &Bytes| known.find(key).expect("the range cache covers all keys").shard;
            let shard_ids: BTreeSet<ShardId> = keys.iter().map(shard_id_of).collect();
            // The spans must come from the same version of the range cache, or the keys of a shard
            // that was just merged away would be in no request.
            Some(shard_ids.into_iter().map(|shard_id| (shard_id, known.shard_spans(shard_id))).collect())
        })
        .await
    }

    /// Returns the highest timestamp from the shards that `chosen` selects from the range cache.
    /// `None` selects all.
    pub(super) async fn get_max_timestamp(
        &self,
        chosen: impl Fn(&Ranges) -> Option<Vec<TimestampSource>>,
    ) -> Result<Timestamp, TxnError> {
        let (db, cancel, expected) = (&self.db, &self.options.cancel, self.snapshot.expected_catalog);
        loop {
            let known = db.store().cached_ranges();
            let ts = match chosen(&known) {
                Some(sources) => {
                    let requests = sources.into_iter().map(|(shard_id, keys)| async move {
                        let expected = expected.map(|planned| db.expected_version_at(shard_id, planned));
                        db.shard(shard_id).get_timestamp(db.node, keys, expected, cancel).await
                    });
                    join_all(requests)
                        .await
                        .into_iter()
                        .try_fold(Timestamp::ZERO, |max, ts| ts.map(|ts| ts.max(max)))
                }
                None => {
                    let own = db.store().hlc().last();
                    let ts = db.get_global_timestamp(expected, cancel).await;
                    sim_assert!(
                        ts.as_ref().ok().is_none_or(|ts| *ts > own),
                        "a global snapshot is above the clock of its gateway"
                    );
                    ts
                }
            };
            if matches!(ts, Err(TxnError::Retry { .. })) && !Arc::ptr_eq(&known, &db.store().cached_ranges())
            {
                continue;
            }
            // Avoid failing if possible, since the client may have received rows. Usually the
            // catalog is unchanged, and the shard only has a new lease or was not contacted before.
            let is_stale = matches!(ts, Err(TxnError::StaleCatalog));
            if !is_stale || Some(unless_canceled(cancel, db.fetch_catalog_version()).await??) != expected {
                return ts;
            }
        }
    }

    /// Advances the snapshot to `upto`, provided that no read at any shard has changed up to there.
    #[boxed]
    pub(crate) async fn refresh_all_participants(&mut self, upto: Timestamp) -> Result<(), TxnError> {
        self.surrender_leases(|lease| !lease.is_valid_at(upto)).await?;
        let after = self.snapshot.read_ts();
        let (ctx, participants) = self.all_participants();
        let mut refreshes = Vec::new();
        for state in participants {
            if state.has_reads() {
                let reads = [&mut state.earlier_reads, &mut state.reads];
                refreshes.push(state.participant.refresh(&ctx, reads, (after, upto)));
            }
        }
        join_all(refreshes).await.into_iter().collect::<Result<(), TxnError>>()?;
        self.snapshot.state = Acquisition::Current(upto);
        Ok(())
    }
}

/// A shard to ask for a timestamp, and the spans that it must own.
pub(super) type TimestampSource = (ShardId, Vec<(Bytes, Bytes)>);

/// Returns the shards that own `spans`, each with its parts. Returns `None` if two of them are led
/// by one node and there are more than a few, in which case it is cheaper to ask each node.
fn sources_for(store: &Store, known: &Ranges, spans: &[(Bytes, Bytes)]) -> Option<Vec<TimestampSource>> {
    const FEW_SHARDS: usize = 4;
    let mut parts: BTreeMap<ShardId, Vec<(Bytes, Bytes)>> = BTreeMap::new();
    let mut nodes = BTreeSet::new();
    for (start, end) in spans {
        let mut next = start.clone();
        while next < *end {
            let range = known.find(&next)?;
            let upto = if range.end.is_empty() { end } else { end.min(&range.end) };
            let of_shard = parts.entry(range.shard).or_insert_with(|| {
                nodes.insert(store.leaseholder_hint(range.shard));
                Vec::new()
            });
            let from = of_shard.pop_if(|(_, last)| *last == next).map_or(next, |(from, _)| from);
            of_shard.push((from, upto.clone()));
            next = upto.clone();
            if parts.len() > FEW_SHARDS.max(nodes.len()) {
                return None;
            }
        }
    }
    (!parts.is_empty()).then(|| parts.into_iter().collect())
}
