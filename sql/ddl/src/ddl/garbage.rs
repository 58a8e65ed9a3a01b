//! Removal of what dropped and truncated indexes leave behind.
//!
//! The transaction that drops an index lists its id in a table of the catalog. Reads in the past may
//! want its entries until the threshold of garbage collection has passed that transaction: whatever
//! is listed in the catalog *as of the threshold* is wanted by nobody any more. A task of the node
//! then clears the index's span, all versions at once, and takes the id off the list. Of several nodes, the one
//! that has the lease does it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_txn::{LockStrength, Txn, TxnError, TxnOptions};

use crate::catalog::store::{scan_all, system_key};
use crate::exec::ExecEnv;
use crate::notify::queue;
use crate::storage::object_lock;
use crate::storage::{ids, key};
use crate::types::Oid;
use crate::{Result, SqlState};

/// How the lock is held under which something that is listed is in use, and how a collector asks for it: this excludes itself and schema changes,
/// and concerns the first crew alone.
pub const IN_USE: LockStrength = LockStrength::ShareUpdateExclusive;

/// How often the list is looked at while something is on it.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// How often it is looked at otherwise: another node may have put something on it.
const LOOK_AGAIN: Duration = Duration::from_secs(60);

/// Between two looks others have so many times as long as the last one took, up to [`LOOK_EVERY`]: a test suite that makes and drops
/// its schema all day leaves a long list.
const TIMES_FOR_OTHERS: u32 = 10;

/// Indexes that are cleared together.
const TOGETHER: usize = 64;

/// How long a collector waits for the lock of an index that is being built.
const PATIENCE: Duration = Duration::from_millis(1);

/// Why an index is listed. An id that is listed for its building, taken off, and listed again when it
/// is dropped must not be taken for garbage since the building.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// Dropped or truncated.
    Dropped,
    /// Being built: garbage unless the building succeeds.
    Building,
    /// Of a temporary relation: garbage as soon as nobody holds the object with this OID. That is its session's, or its own
    /// once a collector has taken it from the session.
    Temporary(Oid),
}

impl Reason {
    fn encode(self) -> Bytes {
        match self {
            Reason::Dropped => Bytes::from_static(&[1]),
            Reason::Building => Bytes::from_static(&[2]),
            Reason::Temporary(owner) => [&[3][..], &owner.to_be_bytes()].concat().into(),
        }
    }
}

/// Whose lock tells that what is listed as temporary is in use.
pub fn owner_of(reason: &[u8]) -> Option<Oid> {
    let (kind, owner) = reason.split_first()?;
    (*kind == 3).then(|| owner.try_into().ok().map(Oid::from_be_bytes)).flatten()
}

/// Lists an index as garbage, as part of a transaction.
pub async fn list(txn: &mut Txn, index: Oid, reason: Reason) -> Result<()> {
    txn.put(system_key(ids::GARBAGE, index as u64), reason.encode()).await?;
    Ok(())
}

/// Takes an index off the list.
pub async fn unlist(txn: &mut Txn, index: Oid) -> Result<()> {
    txn.delete(system_key(ids::GARBAGE, index as u64)).await?;
    Ok(())
}

/// The node's task, as long as the node lives: collects when it is woken, and from time to time
/// while something is listed.
pub async fn collect_for_ever(node: Weak<ExecEnv>, woken: Arc<tokio::sync::Notify>) {
    let seams = node.upgrade().map(|node| {
        let env = node.db().store().env();
        (env.clock.clone(), env.runtime.clone())
    });
    let Some((clock, runtime)) = seams else { return };
    loop {
        tokio::select! {
            biased;
            () = woken.notified() => {}
            () = runtime.sleep(LOOK_AGAIN) => {}
        }
        loop {
            let Some(strong) = node.upgrade() else { return };
            if !strong.db().has_lease() {
                break;
            }
            let began = clock.monotonic_nanos();
            match collect(&strong).await {
                Ok(0) => break,
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(%error, "removal of dropped indexes failed; it is tried again");
                }
            }
            drop(strong);
            let took = Duration::from_nanos(clock.monotonic_nanos().saturating_sub(began));
            runtime.sleep((took * TIMES_FOR_OTHERS).min(LOOK_EVERY)).await;
            tokio::select! {
                biased;
                () = woken.notified() => {}
                () = runtime.sleep(LOOK_EVERY) => {}
            }
        }
    }
}

/// Removes what is listed and wanted by nobody, and old notifications; returns how much remains listed.
pub async fn collect(node: &Arc<ExecEnv>) -> Result<usize> {
    queue::remove_old(node.db()).await?;
    let listed = listed_at(node, None).await?;
    let threshold = node.db().gc_threshold();
    if listed.is_empty() || threshold.is_zero() {
        return Ok(listed.len());
    }
    let unwanted = match listed_at(node, Some(threshold)).await {
        Ok(unwanted) => unwanted,
        // The threshold rose meanwhile: the next look will do.
        Err(error) if error.state() == SqlState::SNAPSHOT_TOO_OLD => return Ok(listed.len()),
        Err(error) => return Err(error),
    };
    let (mut remaining, mut gone) = (0, Vec::new());
    for listing in listed {
        let index = listing.0 as Oid;
        // No read in the past finds temporary relations.
        let owner = owner_of(&listing.1);
        let is_wanted = owner.is_none() && unwanted.binary_search(&listing).is_err();
        if is_wanted || node.is_building(owner.unwrap_or(index)) {
            remaining += 1;
            continue;
        }
        gone.push((index, listing.1));
    }
    for gone in gone.chunks(TOGETHER) {
        let taken = remove(node, gone).await?;
        if !taken.is_empty() {
            remove(node, &taken).await?;
        }
    }
    Ok(remaining)
}

/// Clears indexes and takes them off the list, as far as they are still listed for the same reason.
///
/// One may have been listed while it was built, and have been finished since the list was read. It is
/// not being built when this begins, so a transaction that finished it has committed, and the
/// listing, locked here, says whether one did.
///
/// What is still a session's is only taken from that, and returned as it is listed then. Else a session that has lost its lock
/// would go on with what was cleared, where the commit behind that fails.
async fn remove(node: &Arc<ExecEnv>, gone: &[(Oid, Bytes)]) -> Result<Vec<(Oid, Bytes)>> {
    let options = TxnOptions { lock_timeout: Some(PATIENCE), ..TxnOptions::default() };
    let mut txn = node.db().begin(options);
    txn.begin_statement().await?;
    let (mut spans, mut cleared, mut taken) = (Vec::new(), Vec::new(), Vec::new());
    for (index, reason) in gone {
        let owner = owner_of(reason);
        match txn.lock(&object_lock(owner.unwrap_or(*index)), IN_USE).await {
            // Another node builds it, or has the session whose it is.
            Err(TxnError::LockTimeout) => continue,
            locked => locked?,
        }
        if txn.get_for_update(&system_key(ids::GARBAGE, u64::from(*index))).await?.as_ref() != Some(reason) {
            continue;
        }
        if owner.is_some_and(|owner| owner != *index) {
            list(&mut txn, *index, Reason::Temporary(*index)).await?;
            taken.push((*index, Reason::Temporary(*index).encode()));
        } else {
            let (start, end) = (key::index_prefix(*index), key::index_end(*index));
            spans.push((Bytes::copy_from_slice(&start), Bytes::copy_from_slice(&end)));
            cleared.push((*index, owner.is_some()));
        }
    }
    let store = node.db().store();
    if !store.is_alone() && cleared.iter().any(|(_, is_temporary)| *is_temporary) {
        // The owning session may be alive and still trust its last lock check. The extra quarter
        // allows for clocks that run at different rates.
        store.env().runtime.sleep(cairn_txn::LOCK_CHECK_INTERVAL * 5 / 4).await;
    }
    node.db().clear_spans(&spans).await?;
    for (index, is_temporary) in cleared {
        unlist(&mut txn, index).await?;
        let state = system_key(ids::SEQUENCES, u64::from(index));
        if is_temporary && txn.get_for_update(&state).await?.is_some() {
            txn.delete(state).await?;
        }
    }
    txn.commit().await?;
    Ok(taken)
}

/// The list now or as it was.
async fn listed_at(node: &Arc<ExecEnv>, as_of: Option<Timestamp>) -> Result<Vec<(u64, Bytes)>> {
    let mut txn = node.db().begin(TxnOptions { read_only: true, as_of, ..TxnOptions::default() });
    txn.begin_statement().await?;
    let listed = scan_all(&mut txn, ids::GARBAGE).await;
    txn.rollback().await;
    listed
}
