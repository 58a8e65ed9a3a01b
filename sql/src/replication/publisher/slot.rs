//! Replication slots. A slot is a row and a history pin that change in the same transactions, so
//! any node can serve it.
//!
//! The row names the session that uses the slot. Another session may take over once no reachable
//! node has that session. The former owner may still be running, but it checks the row whenever it
//! saves a position, and so cannot move the slot (invariant `slot-follows-consumer`).

use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_kv::engine::Cf;
use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::counter::{self, counters};
use cairn_sql_catalog::replication_slot::{
    ReplicationSlot, SenderProgress, SlotLag, SlotOwner, end_lsn, timestamp_before,
};
use cairn_sql_catalog::rowenc::ids::{HISTORY_PINS, REPLICATION_SLOTS};
use cairn_sql_catalog::store::system_key;
use cairn_sql_types::Oid;
use cairn_txn::{CancelToken, TxnOptions, history_pin, unless_canceled};

use super::{log_level, plugin};
use crate::backup::snapshot::Snapshot;
use crate::jobs::pin_limits::exceeded_limit;
use crate::jobs::{env, store};
use crate::replication::pgoutput::Lsn;
use crate::session::SqlNode;
use crate::{Result, SqlError, SqlState};

/// The value of `max_replication_slots`.
const MAX_SLOTS: usize = 1000;

const DROP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A session that has the privilege to use slots.
#[derive(Clone, Copy)]
pub struct SlotUser {
    pub session: SlotOwner,
    pub database: Oid,
}

/// The arguments for creating a slot.
pub struct NewSlot {
    pub name: String,
    pub plugin: String,
    pub is_temporary: bool,
    /// Only shown, because every slot survives a failover.
    pub failover: bool,
}

/// The slots that the running statement has moved. A retry discards what the statement did with
/// their changes, so it must read them again. That fails if the GC threshold has followed.
#[derive(Clone, Debug, Default)]
pub struct SlotMoves(Vec<SlotMove>);

#[derive(Clone, Debug)]
struct SlotMove {
    slot: u64,
    /// The start position before the statement.
    first_lsn: u64,
    /// The position that the current attempt has reached.
    current_lsn: u64,
    /// The highest position of all attempts. The slot has it, unless another session has moved it.
    stored_lsn: u64,
}

impl SlotMoves {
    /// Returns the position from which the statement reads `slot`.
    pub fn start_lsn(&self, slot: &ReplicationSlot) -> u64 {
        let own = self.0.iter().find(|own| (own.slot, own.stored_lsn) == (slot.id, slot.confirmed_lsn));
        own.filter(|own| own.current_lsn < own.stored_lsn).map_or(slot.start_lsn(), |own| own.current_lsn)
    }

    /// Records that the statement has moved a slot, as it was `seen`, to `lsn`.
    pub fn record(&mut self, seen: &ReplicationSlot, lsn: u64) {
        let first_lsn = match self.0.iter().position(|own| own.slot == seen.id).map(|at| self.0.remove(at)) {
            Some(own) if own.stored_lsn == seen.confirmed_lsn => own.first_lsn,
            _ => seen.start_lsn(),
        };
        let stored_lsn = seen.confirmed_lsn.max(lsn);
        self.0.push(SlotMove { slot: seen.id, first_lsn, current_lsn: lsn, stored_lsn });
    }

    /// Returns to the positions of an `earlier` copy, for a retry from there.
    pub fn rewind(&mut self, earlier: &SlotMoves) {
        for own in &mut self.0 {
            let before = earlier.0.iter().find(|before| before.slot == own.slot);
            own.current_lsn = before.map_or(0, |before| before.current_lsn).max(own.first_lsn);
        }
    }

    /// Forgets the moves of the previous statement.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

/// Returns a position above every acknowledged commit, and below this node's later commits.
pub async fn current_lsn(node: &SqlNode) -> Result<u64> {
    let lsn = end_lsn(Timestamp(store::retry_conflicts(node, || Snapshot::acquire_timestamp(node)).await?));
    node.db().store().hlc().observe(timestamp_before(lsn));
    Ok(lsn)
}

/// Returns all slots, without the owners whose sessions have ended.
pub async fn list(node: &SqlNode) -> Result<Vec<ReplicationSlot>> {
    let mut slots = scan(node).await?;
    forget_ended_owners(node, &mut slots).await;
    Ok(slots)
}

/// Returns how far each of all `slots` is behind, or `None` for one that keeps no history.
///
/// History is not stored in order of time. The bytes are therefore an estimate: the slot's share of
/// this node's history, if that was written at an even rate.
pub fn lags(node: &SqlNode, slots: &[ReplicationSlot]) -> Vec<Option<SlotLag>> {
    let (db, now) = (node.db(), env(node).clock.wall_micros());
    let age = |slot: &ReplicationSlot| {
        (slot.restart_lsn() > 0).then(|| now.saturating_sub(timestamp_before(slot.start_lsn()).micros()))
    };
    let history_micros =
        slots.iter().filter_map(age).fold(db.history_retention().as_micros() as u64, u64::max);
    let history_bytes = db.store().engine().approximate_size(Cf::History, &[], &[]).unwrap_or(0);
    let lag = |micros: u64| {
        let share = u128::from(history_bytes) * u128::from(micros) / u128::from(history_micros.max(1));
        SlotLag { micros, retained_bytes: share as u64 }
    };
    slots.iter().map(|slot| age(slot).map(lag)).collect()
}

/// Creates a slot and returns its position. Its pin protects the snapshot before that position.
/// Waits for the open transactions that may have written. `options` has the session, its cancel
/// token and its lock timeout. Fails with 40P01 if one of the transactions waits for the session.
pub async fn create(node: &SqlNode, user: SlotUser, new: &NewSlot, options: &TxnOptions) -> Result<u64> {
    let is_temporary = new.is_temporary;
    check_name(&new.name)?;
    plugin::check_name(&new.plugin)?;
    if new.failover && is_temporary {
        let message = "cannot enable failover for a temporary replication slot";
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
    }
    remove_orphans(node).await?;
    node.db().buffer_changes().await;
    // A pin protects only the snapshots that contain it, so the position is chosen afterwards.
    let slot = store::retry_conflicts(node, || insert(node, user, new)).await?;
    let started = async {
        log_level::start_logging(node, user, options).await?;
        let lsn = current_lsn(node).await?;
        // This second round carries the clock to every leaseholder. One whose clock is behind could
        // otherwise commit a later transaction below the slot's position.
        current_lsn(node).await?;
        let owner = slot.owner.filter(|_| is_temporary);
        update(node, &slot, &|old| {
            Ok(Some(ReplicationSlot { confirmed_lsn: lsn, is_temporary, owner, ..old }))
        })
        .await?;
        Ok(lsn)
    };
    let started: Result<u64> = started.await;
    if started.is_err() {
        update(node, &slot, &|_| Ok(None)).await?;
    }
    started
}

/// Returns the stored row of a slot that `user` can read. Fails with 55006 if another session uses
/// it, and with 55000 if it has been invalidated or belongs to another database.
pub async fn find_usable(node: &SqlNode, user: SlotUser, name: &str) -> Result<ReplicationSlot> {
    let slot = find_unused(node, user, name).await?;
    check_usable(&slot, user.database).map(|()| slot)
}

/// Makes `user` the owner of a result of [`find_usable`], with the same errors.
pub async fn acquire(node: &SqlNode, user: SlotUser, slot: &ReplicationSlot) -> Result<ReplicationSlot> {
    let take = |old: ReplicationSlot| {
        check_usable(&old, user.database)?;
        Ok(Some(ReplicationSlot { owner: Some(user.session), sender: None, ..old }))
    };
    Ok(update(node, slot, &take).await?.expect("the slot was kept"))
}

/// Saves the confirmed position of an acquired slot. Without `sender`, also releases the slot.
pub async fn save(
    node: &SqlNode,
    slot: &ReplicationSlot,
    lsn: u64,
    sender: Option<SenderProgress>,
) -> Result<()> {
    let change = |old: ReplicationSlot| {
        if sender.is_some() {
            check_usable(&old, slot.database)?;
        }
        let owner = old.owner.filter(|_| sender.is_some() || old.is_temporary);
        Ok(Some(ReplicationSlot { confirmed_lsn: old.confirmed_lsn.max(lsn), owner, sender, ..old }))
    };
    update(node, slot, &change).await.map(drop)
}

/// Confirms the changes that a session has read without acquiring the slot. Fails with 55006 if
/// another session has moved or acquired the slot since it was `seen`.
pub async fn consume(node: &SqlNode, seen: &ReplicationSlot, lsn: u64) -> Result<()> {
    let change = |old: ReplicationSlot| {
        if old.confirmed_lsn != seen.confirmed_lsn {
            return Err(advanced_by_other(&old.name));
        }
        Ok(Some(ReplicationSlot { confirmed_lsn: old.confirmed_lsn.max(lsn), ..old }))
    };
    update(node, seen, &change).await.map(drop)
}

/// Returns the error for a reader whose slot has moved during its call.
pub fn advanced_by_other(name: &str) -> SqlError {
    let message = format!("replication slot \"{name}\" was advanced by another session");
    SqlError::new(SqlState::OBJECT_IN_USE, message)
}

/// Records that the slot has no change between its start, as it was `seen`, and `lsn`.
pub async fn skip_idle(node: &SqlNode, seen: &ReplicationSlot, lsn: u64) -> Result<()> {
    let change = |old: ReplicationSlot| Ok(Some(ReplicationSlot { idle_lsn: old.idle_lsn.max(lsn), ..old }));
    update(node, seen, &change).await.map(drop)
}

/// Implements `pg_replication_slot_advance`. Returns the new position.
pub async fn advance(
    node: &SqlNode,
    user: SlotUser,
    name: &str,
    lsn: u64,
    moves: &mut SlotMoves,
) -> Result<u64> {
    if lsn == 0 {
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "invalid target WAL LSN"));
    }
    let (slot, lsn) = (find_unused(node, user, name).await?, lsn.min(current_lsn(node).await?));
    let change = |old: ReplicationSlot| {
        check_usable(&old, user.database)?;
        // An abandoned attempt of the statement may have moved the slot further.
        let minimum = old.confirmed_lsn.min(moves.start_lsn(&old));
        if lsn < minimum {
            let (lsn, minimum) = (Lsn(lsn), Lsn(minimum));
            let message = format!("cannot advance replication slot to {lsn}, minimum is {minimum}");
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
        }
        Ok(Some(ReplicationSlot { confirmed_lsn: old.confirmed_lsn.max(lsn), ..old }))
    };
    update(node, &slot, &change).await?;
    moves.record(&slot, lsn);
    Ok(lsn)
}

/// Drops a slot and returns it. If another session uses it, waits until `wait` is canceled, or
/// fails with 55006.
pub async fn remove(
    node: &SqlNode,
    user: SlotUser,
    name: &str,
    wait: Option<&CancelToken>,
) -> Result<ReplicationSlot> {
    let mut dropped = loop {
        let outcome = async {
            let slot = find_unused(node, user, name).await?;
            update(node, &slot, &|_| Ok(None)).await?;
            Ok::<_, SqlError>(slot)
        };
        match (outcome.await, wait) {
            (Err(error), Some(cancel)) if error.state() == SqlState::OBJECT_IN_USE => {
                unless_canceled(cancel, env(node).runtime.sleep(DROP_POLL_INTERVAL)).await?;
            }
            (Err(error), _) => return Err(error),
            (Ok(slot), _) => break slot,
        }
    };
    // The slot was unused, so the session of any other owner has ended.
    dropped.owner.take_if(|owner| *owner != user.session);
    // After an error, the scheduler does this.
    if let Ok(slots) = scan(node).await {
        log_level::stop_unneeded_logging(node, &slots).await;
    }
    Ok(dropped)
}

/// Drops the temporary slots of ended sessions, and the slots of dropped databases. Returns the
/// other slots.
pub async fn remove_orphans(node: &SqlNode) -> Result<Vec<ReplicationSlot>> {
    let stored = scan(node).await?;
    let (mut current, mut kept) = (stored.clone(), Vec::new());
    // The sessions and the catalog must be newer than the slots.
    forget_ended_owners(node, &mut current).await;
    if !stored.is_empty() {
        node.refresh_catalog(&CancelToken::default()).await?;
    }
    for (slot, current) in stored.into_iter().zip(current) {
        if node.catalog().database_by_id(slot.database).is_some()
            && (current.owner.is_some() || !slot.is_temporary)
        {
            kept.push(slot);
        } else if let Err(error) = update(node, &slot, &|_| Ok(None)).await
            && ![SqlState::UNDEFINED_OBJECT, SqlState::OBJECT_IN_USE].contains(&error.state())
        {
            return Err(error);
        }
    }
    log_level::stop_unneeded_logging(node, &kept).await;
    Ok(kept)
}

/// Removes orphans, updates the metrics, and invalidates the oldest slot if it exceeds a limit on
/// history pins.
pub async fn enforce_limits(node: &SqlNode) -> Result<()> {
    let slots = remove_orphans(node).await?;
    let lags = lags(node, &slots);
    node.metrics().slots.set(slots.iter().zip(lags.iter().copied()));
    let ages = slots.into_iter().zip(lags).filter_map(|(slot, lag)| Some((slot, lag?.micros)));
    let Some((slot, age)) = ages.max_by_key(|(_, age)| *age) else { return Ok(()) };
    let is_short_of_space = node.is_disk_low.load(Ordering::Relaxed) || node.db().is_refusing_writes();
    let disk_reason = is_short_of_space.then_some("a disk was nearly full");
    let Some(reason) = exceeded_limit(node, disk_reason, age)? else { return Ok(()) };
    let invalidate = |old| Ok(Some(ReplicationSlot { invalidation_reason: Some(reason.clone()), ..old }));
    update(node, &slot, &invalidate).await?;
    tracing::warn!(slot = slot.name, reason, "invalidated a replication slot");
    Ok(())
}

async fn scan(node: &SqlNode) -> Result<Vec<ReplicationSlot>> {
    store::retry_conflicts(node, || async {
        store::scan(&mut store::begin(node).await?, REPLICATION_SLOTS).await
    })
    .await
}

async fn forget_ended_owners(node: &SqlNode, slots: &mut [ReplicationSlot]) {
    let mut sessions = node.sessions();
    if slots.iter().filter_map(|slot| slot.owner).any(|owner| !sessions.contains_key(&owner.pid)) {
        sessions.extend(node.fetch_remote_sessions(None).await);
    }
    for slot in slots {
        slot.owner
            .take_if(|owner| sessions.get(&owner.pid).is_none_or(|found| found.started != owner.started));
    }
}

/// Returns the stored row of a slot that no other live session uses.
async fn find_unused(node: &SqlNode, user: SlotUser, name: &str) -> Result<ReplicationSlot> {
    let slot = scan(node).await?.into_iter().find(|slot| slot.name == name).ok_or_else(|| undefined(name))?;
    let mut current = [slot.clone()];
    forget_ended_owners(node, &mut current).await;
    match current[0].owner {
        Some(SlotOwner { pid, .. }) if pid != user.session.pid => Err(SqlError::new(
            SqlState::OBJECT_IN_USE,
            format!("replication slot \"{name}\" is active for PID {pid}"),
        )),
        None if slot.is_temporary => Err(undefined(name)),
        _ => Ok(slot),
    }
}

async fn insert(node: &SqlNode, user: SlotUser, new: &NewSlot) -> Result<ReplicationSlot> {
    let (name, plugin, failover) = (new.name.as_str(), new.plugin.clone(), new.failover);
    let mut txn = store::begin(node).await?;
    let id = counter::advance(&mut txn, counters::JOBS, 0, 1).await? + 1;
    // The counter's lock excludes other insertions. Reading in `txn` would conflict with every
    // stream that saves its position.
    let others = scan(node).await?;
    if others.iter().any(|slot| slot.name == name) {
        return Err(SqlError::new(
            SqlState::DUPLICATE_OBJECT,
            format!("replication slot \"{name}\" already exists"),
        ));
    }
    if others.len() >= MAX_SLOTS {
        return Err(SqlError::new(SqlState::CONFIGURATION_LIMIT, "all replication slots are in use"));
    }
    let (name, database, owner) = (name.to_owned(), user.database, Some(user.session));
    let slot = ReplicationSlot {
        id,
        name,
        plugin,
        failover,
        database,
        owner,
        is_temporary: true,
        ..Default::default()
    };
    history_pin::create(&mut txn, system_key(HISTORY_PINS, id)).await?;
    store::put(&mut txn, REPLICATION_SLOTS, id, &slot).await?;
    txn.commit().await?;
    Ok(slot)
}

/// Replaces a slot by the result of `change`, or deletes it for `None`, and makes the pin follow.
/// Fails if the slot has been dropped (42704) or has changed its owner (55006) since it was `seen`.
#[boxed]
async fn update(
    node: &SqlNode,
    seen: &ReplicationSlot,
    change: &(dyn Fn(ReplicationSlot) -> Result<Option<ReplicationSlot>> + Sync),
) -> Result<Option<ReplicationSlot>> {
    let (id, name) = (seen.id, &seen.name);
    let attempt = || async move {
        let mut txn = store::begin(node).await?;
        let old: ReplicationSlot =
            store::lock(&mut txn, REPLICATION_SLOTS, id).await?.ok_or_else(|| undefined(name))?;
        if old.owner != seen.owner {
            let message = format!("replication slot \"{name}\" was acquired by another session");
            return Err(SqlError::new(SqlState::OBJECT_IN_USE, message));
        }
        let new = change(old)?;
        match &new {
            Some(slot) => store::put(&mut txn, REPLICATION_SLOTS, id, slot).await?,
            None => store::delete(&mut txn, REPLICATION_SLOTS, id).await?,
        }
        match new.as_ref().filter(|slot| slot.invalidation_reason.is_none()) {
            Some(slot) => {
                history_pin::advance(
                    &mut txn,
                    system_key(HISTORY_PINS, id),
                    timestamp_before(slot.start_lsn()),
                )
                .await?;
            }
            None => store::delete(&mut txn, HISTORY_PINS, id).await?,
        }
        txn.commit().await?;
        Ok(new)
    };
    store::retry_conflicts(node, attempt).await
}

fn check_usable(slot: &ReplicationSlot, database: Oid) -> Result<()> {
    let (state, name) = (SqlState::OBJECT_NOT_IN_STATE, &slot.name);
    if slot.database != database {
        return Err(SqlError::new(
            state,
            format!("replication slot \"{name}\" was not created in this database"),
        ));
    }
    let Some(reason) = &slot.invalidation_reason else { return Ok(()) };
    Err(SqlError::new(state, format!("can no longer get changes from replication slot \"{name}\""))
        .detail(format!("This slot has been invalidated because {reason}."))
        .hint("Drop the slot, create it again, and copy the tables again."))
}

fn check_name(name: &str) -> Result<()> {
    let problem = match name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_')) {
        true if name.is_empty() => "is too short",
        true => return Ok(()),
        false => "contains invalid character",
    };
    Err(SqlError::new(SqlState::INVALID_NAME, format!("replication slot name \"{name}\" {problem}")).hint(
        "Replication slot names may only contain lower case letters, numbers, and the underscore character.",
    ))
}

fn undefined(name: &str) -> SqlError {
    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("replication slot \"{name}\" does not exist"))
}
