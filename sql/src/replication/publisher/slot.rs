//! Replication slots. A slot is a row and a history pin that change in the same transactions, so
//! any node can serve it.
//!
//! The row names the session that uses the slot. Another session may take over once no reachable
//! node has that session. The former owner may still be running, but it checks the row whenever it
//! saves a position, and so cannot move the slot (invariant `slot-follows-consumer`).

use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::counter::{self, counters};
use cairn_sql_catalog::replication_slot::{
    ReplicationSlot, SenderProgress, SlotOwner, end_lsn, timestamp_before,
};
use cairn_sql_catalog::rowenc::ids::{HISTORY_PINS, REPLICATION_SLOTS};
use cairn_sql_catalog::store::system_key;
use cairn_sql_types::Oid;
use cairn_txn::{CancelToken, history_pin, unless_canceled};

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

/// Creates a slot and returns its position. Its pin protects the snapshot before that position.
pub async fn create(
    node: &SqlNode,
    user: SlotUser,
    name: &str,
    plugin: &str,
    is_temporary: bool,
) -> Result<u64> {
    check_name(name)?;
    if plugin != "pgoutput" {
        return Err(SqlError::unsupported(format!("output plugin \"{plugin}\"")).hint("Use pgoutput."));
    }
    remove_orphans(node).await?;
    node.db().buffer_changes().await;
    // A pin protects only the snapshots that contain it, so the position is chosen afterwards.
    let slot = store::retry_conflicts(node, || insert(node, user, name)).await?;
    let started = async {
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

/// Makes `user` the owner of a slot. Fails with 55006 if another session uses it, and with 55000 if
/// it has been invalidated or belongs to another database.
pub async fn acquire(node: &SqlNode, user: SlotUser, name: &str) -> Result<ReplicationSlot> {
    let slot = find_unused(node, user, name).await?;
    let take = |old: ReplicationSlot| {
        check_usable(&old, user.database)?;
        Ok(Some(ReplicationSlot { owner: Some(user.session), sender: None, ..old }))
    };
    Ok(update(node, &slot, &take).await?.expect("the slot was kept"))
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

/// Implements `pg_replication_slot_advance`. Returns the new position.
pub async fn advance(node: &SqlNode, user: SlotUser, name: &str, lsn: u64) -> Result<u64> {
    let (slot, lsn) = (find_unused(node, user, name).await?, lsn.min(current_lsn(node).await?));
    let change = |old: ReplicationSlot| {
        check_usable(&old, user.database)?;
        if lsn < old.confirmed_lsn {
            let (lsn, minimum) = (Lsn(lsn), Lsn(old.confirmed_lsn));
            let message = format!("cannot advance replication slot to {lsn}, minimum is {minimum}");
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
        }
        Ok(Some(ReplicationSlot { confirmed_lsn: lsn, ..old }))
    };
    update(node, &slot, &change).await.map(|_| lsn)
}

/// Drops a slot. If another session uses it, waits until `wait` is canceled, or fails with 55006.
pub async fn remove(node: &SqlNode, user: SlotUser, name: &str, wait: Option<&CancelToken>) -> Result<()> {
    loop {
        let outcome = async { update(node, &find_unused(node, user, name).await?, &|_| Ok(None)).await };
        match (outcome.await, wait) {
            (Err(error), Some(cancel)) if error.state() == SqlState::OBJECT_IN_USE => {
                unless_canceled(cancel, env(node).runtime.sleep(DROP_POLL_INTERVAL)).await?;
            }
            (outcome, _) => return outcome.map(drop),
        }
    }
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
    Ok(kept)
}

/// Removes orphans, and invalidates the oldest slot if it exceeds a limit on history pins.
pub async fn enforce_limits(node: &SqlNode) -> Result<()> {
    let slots = remove_orphans(node).await?.into_iter().filter(|slot| slot.restart_lsn() > 0);
    let Some(slot) = slots.min_by_key(|slot| slot.confirmed_lsn) else { return Ok(()) };
    let age = env(node).clock.wall_micros().saturating_sub(timestamp_before(slot.confirmed_lsn).micros());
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

async fn insert(node: &SqlNode, user: SlotUser, name: &str) -> Result<ReplicationSlot> {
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
    let slot = ReplicationSlot { id, name, database, owner, is_temporary: true, ..Default::default() };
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
                    timestamp_before(slot.confirmed_lsn),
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
