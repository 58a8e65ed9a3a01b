//! Garbage collection of the data of dropped and truncated indexes.
//!
//! The transaction that drops an index adds its id to the *garbage list*, an internal catalog
//! table. Historical reads may need the index's entries until the GC threshold has passed that
//! transaction. An index that is on the list *as of the threshold* can therefore no longer be read.
//! A background task then clears the index's span, with all versions, and removes the id from the
//! list. In a cluster, the node that holds the lease runs this task.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::descriptor::tablespace::MAX_TABLESPACES;
use cairn_sql_catalog::notify::queue;
use cairn_sql_catalog::rowenc::bucket::{BucketRule, IndexStorage};
use cairn_sql_catalog::rowenc::{ids, object_lock};
use cairn_sql_catalog::store::{scan_all, system_key};
use cairn_sql_exec::ExecEnv;
use cairn_sql_types::{Oid, Result, SqlState};
use cairn_txn::{LockStrength, Txn, TxnError, TxnOptions};

/// The lock strength that marks a listed object as in use, and with which the collector tests for
/// that. It conflicts with itself and with schema changes, and is taken only in the first shard.
pub const IN_USE: LockStrength = LockStrength::ShareUpdateExclusive;

/// Interval between passes while the list is not empty.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Interval between passes while the list is empty. Another node may have added to it.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// After a pass, the collector pauses for this multiple of the time that the pass took, up to
/// [`POLL_INTERVAL`]. This limits its load when the list is long, as with test suites that
/// constantly create and drop schemas.
const PAUSE_FACTOR: u32 = 10;

/// Number of indexes cleared in one transaction.
const BATCH_SIZE: usize = 64;

/// How long the collector waits for the lock on an index that is in use.
const LOCK_TIMEOUT: Duration = Duration::from_millis(1);

/// The reason why an index is on the list.
///
/// An index is listed while it is built, removed when the build succeeds, and listed again when it
/// is dropped. The reason keeps the collector from mistaking the old listing for the new one and
/// clearing the index too early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GarbageReason {
    /// Dropped or truncated. If it may be bucketed, its keys are cleared in all layouts.
    Dropped { is_bucketed: bool },
    /// Being built. It is garbage unless the build succeeds.
    Building,
    /// Belongs to a temporary relation of release 0.1.0, which replicates them. It is garbage as
    /// soon as the lock with this OID is free. The OID is the session's, or the index's own once a
    /// collector has claimed it from the session.
    Temporary(Oid),
}

impl GarbageReason {
    fn encode(self) -> Bytes {
        match self {
            GarbageReason::Dropped { is_bucketed: false } => Bytes::from_static(&[1]),
            GarbageReason::Dropped { is_bucketed: true } => Bytes::from_static(&[4]),
            GarbageReason::Building => Bytes::from_static(&[2]),
            GarbageReason::Temporary(owner) => [&[3][..], &owner.to_be_bytes()].concat().into(),
        }
    }
}

/// Returns the OID whose lock protects a temporary listing, or `None` for other reasons.
pub fn temp_owner(reason: &[u8]) -> Option<Oid> {
    let (kind, owner) = reason.split_first()?;
    (*kind == 3).then(|| owner.try_into().ok().map(Oid::from_be_bytes)).flatten()
}

/// Adds an index to the garbage list in `txn`.
#[boxed]
pub async fn list(txn: &mut Txn, index: Oid, reason: GarbageReason) -> Result<()> {
    txn.put(system_key(ids::GARBAGE, index as u64), reason.encode()).await?;
    Ok(())
}

/// Removes an index from the garbage list in `txn`.
#[boxed]
pub async fn unlist(txn: &mut Txn, index: Oid) -> Result<()> {
    txn.delete(system_key(ids::GARBAGE, index as u64)).await?;
    Ok(())
}

/// The node's collector task. Runs a pass when it is woken and periodically, until the node is
/// dropped.
#[boxed]
pub async fn run_collector(node: Weak<ExecEnv>, wakeup: Arc<tokio::sync::Notify>) {
    let env_parts = node.upgrade().map(|node| {
        let env = node.db().store().env();
        (env.clock.clone(), env.runtime.clone())
    });
    let Some((clock, runtime)) = env_parts else { return };
    loop {
        tokio::select! {
            biased;
            () = wakeup.notified() => {}
            () = runtime.sleep(IDLE_POLL_INTERVAL) => {}
        }
        loop {
            let Some(strong) = node.upgrade() else { return };
            if !strong.db().has_lease() {
                break;
            }
            let started = clock.monotonic_nanos();
            match collect(&strong).await {
                Ok(0) => break,
                Ok(_) => {}
                // A lease has moved, or the GC threshold of another shard is still behind.
                Err(error) if error.fields().retryable || error.state() == SqlState::OBJECT_IN_USE => {
                    tracing::debug!(%error, "postponed the removal of dropped indexes");
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to remove dropped indexes; will retry");
                }
            }
            drop(strong);
            let elapsed = Duration::from_nanos(clock.monotonic_nanos().saturating_sub(started));
            runtime.sleep((elapsed * PAUSE_FACTOR).min(POLL_INTERVAL)).await;
            tokio::select! {
                biased;
                () = wakeup.notified() => {}
                () = runtime.sleep(POLL_INTERVAL) => {}
            }
        }
    }
}

/// Runs one pass: removes old notifications and the listed indexes that are no longer needed.
/// Returns the number of indexes that remain on the list.
#[boxed]
pub async fn collect(node: &Arc<ExecEnv>) -> Result<usize> {
    queue::remove_old(node.db()).await?;
    let listed = listed_at(node, None).await?;
    let threshold = node.db().gc_threshold();
    if listed.is_empty() || threshold.is_zero() {
        return Ok(listed.len());
    }
    let expired = match listed_at(node, Some(threshold)).await {
        Ok(expired) => expired,
        // The threshold advanced concurrently. Leave the work to the next pass.
        Err(error) if error.state() == SqlState::SNAPSHOT_TOO_OLD => return Ok(listed.len()),
        Err(error) => return Err(error),
    };
    let (mut remaining, mut collectable) = (0, Vec::new());
    for listing in listed {
        let index = listing.0 as Oid;
        // Historical reads cannot see temporary relations, so the threshold does not apply to them.
        let owner = temp_owner(&listing.1);
        let is_needed = owner.is_none() && expired.binary_search(&listing).is_err();
        if is_needed || node.is_building(owner.unwrap_or(index)) {
            remaining += 1;
            continue;
        }
        collectable.push((index, listing.1));
    }
    for collectable in collectable.chunks(BATCH_SIZE) {
        let claimed = remove(node, collectable).await?;
        if !claimed.is_empty() {
            remove(node, &claimed).await?;
        }
    }
    Ok(remaining)
}

/// Clears indexes and removes them from the list, if they are still listed for the same reason.
///
/// An index may have been listed as `Building` and been finished since the list was read. It is not
/// being built when this function starts, so any transaction that finished it has committed. The
/// listing, read under lock here, shows whether one did.
///
/// An index that still belongs to a session is not cleared yet. It is only claimed from the
/// session, and returned with its new listing. If it were cleared at once and the commit then
/// failed, a session that had lost its lock could continue to use the cleared data.
#[boxed]
async fn remove(node: &Arc<ExecEnv>, collectable: &[(Oid, Bytes)]) -> Result<Vec<(Oid, Bytes)>> {
    let options = TxnOptions { lock_timeout: Some(LOCK_TIMEOUT), ..TxnOptions::default() };
    let mut txn = node.db().begin(options);
    txn.begin_statement().await?;
    let (mut spans, mut cleared, mut claimed) = (Vec::new(), Vec::new(), Vec::new());
    for (index, reason) in collectable {
        let owner = temp_owner(reason);
        match txn.lock(&object_lock(owner.unwrap_or(*index)), IN_USE).await {
            // Another node is building the index, or runs the session that owns it.
            Err(TxnError::LockTimeout) => continue,
            locked => locked?,
        }
        if txn.get_for_update(&system_key(ids::GARBAGE, u64::from(*index))).await?.as_ref() != Some(reason) {
            continue;
        }
        if owner.is_some_and(|owner| owner != *index) {
            list(&mut txn, *index, GarbageReason::Temporary(*index)).await?;
            claimed.push((*index, GarbageReason::Temporary(*index).encode()));
        } else {
            spans.extend(IndexStorage::plain(*index).spans());
            if owner.is_none() && *reason != (GarbageReason::Dropped { is_bucketed: false }).encode() {
                spans.extend(IndexStorage::in_all_buckets(*index).spans());
                // Its tablespace may have been dropped too.
                for number in (1..=MAX_TABLESPACES).filter(|_| node.db().has_tablespaces()) {
                    spans.extend(IndexStorage::new(*index, Some(BucketRule::Tablespace(number))).spans());
                }
            }
            cleared.push((*index, owner.is_some()));
        }
    }
    let store = node.db().store();
    if !store.is_alone() && cleared.iter().any(|(_, is_temporary)| *is_temporary) {
        // The owning session may be alive and still trust its last lock check. The extra quarter
        // allows for clocks that run at different rates.
        store.env().runtime.sleep(cairn_txn::LOCK_CHECK_INTERVAL * 5 / 4).await;
    }
    spans.sort_unstable();
    node.db().clear_spans(&spans).await?;
    for (index, is_temporary) in cleared {
        unlist(&mut txn, index).await?;
        let state = system_key(ids::SEQUENCES, u64::from(index));
        if is_temporary && txn.get_for_update(&state).await?.is_some() {
            txn.delete(state).await?;
        }
    }
    txn.commit().await?;
    Ok(claimed)
}

/// Reads the garbage list, at the timestamp `as_of` if given.
async fn listed_at(node: &Arc<ExecEnv>, as_of: Option<Timestamp>) -> Result<Vec<(u64, Bytes)>> {
    // A pin at the GC threshold would keep a concurrent VACUUM from raising it.
    let is_unpinned = as_of.is_some();
    let mut txn =
        node.db().begin(TxnOptions { read_only: true, as_of, is_unpinned, ..TxnOptions::default() });
    txn.begin_statement().await?;
    let listed = scan_all(&mut txn, ids::GARBAGE).await;
    txn.rollback().await;
    listed
}
