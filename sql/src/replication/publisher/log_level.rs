//! Keeps the [`LogLevel`] of each database at what its slots need, and makes a new slot wait for
//! the transactions that may have unlogged writes (invariant `slot-starts-after-writers`).
//!
//! The level is part of the database's descriptor, so a statement learns of it like of any schema
//! change. Whoever changes it locks the descriptor first and reads the slots afterwards. A level
//! is therefore never lowered below what a stored slot needs.

use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::change_log::{LogLevel, LogScope};
use cairn_sql_catalog::replication_slot::{ReplicationSlot, own_writes_error};
use cairn_sql_catalog::rowenc::ids::REPLICATION_SLOTS;
use cairn_sql_catalog::rowenc::{NAME_LOCK, OBJECT_LOCK, object_lock};
use cairn_sql_catalog::{DatabaseDesc, Descriptor};
use cairn_sql_ddl::SchemaChanges;
use cairn_sql_ddl::garbage::IN_USE;
use cairn_sql_types::Oid;
use cairn_txn::cluster_version::LOG_SCOPES;
use cairn_txn::strength::StrengthSet;
use cairn_txn::{CancelToken, LockEntry, LockHolders, LockStrength, TxnOptions};

use super::slot::SlotUser;
use crate::Result;
use crate::jobs::store;
use crate::session::SqlNode;

/// How long lowering a level waits for a transaction that is changing the database.
const LOCK_TIMEOUT: Duration = Duration::from_millis(100);

/// Raises the level for a slot whose row has been committed. Every transaction that commits after
/// this returns has logged all changes that the slot can decode. The session's own transaction must
/// have no writes ([`cairn_sql_catalog::replication_slot::check_no_writes`]). Fails with 25001 if
/// it has begun a statement that changes a logged table, because that may run an unlogged plan.
#[boxed]
pub async fn start_logging(node: &SqlNode, user: SlotUser, options: &TxnOptions) -> Result<()> {
    store::retry_conflicts(node, || update_level(node, user.database, options)).await?;
    // A statement that gets its locks from now on is planned with the new level. The wait is also
    // needed if the level was already right, because a publication may have gained a table.
    let mut writers = writers(node, user.database, &options.cancel).await?;
    let (catalog, session) = (node.catalog(), u64::from(user.session.pid));
    let is_own_write = |lock: &LockEntry| {
        // A statement takes no ROW EXCLUSIVE lock if the transaction has a stronger one.
        lock.requester.session == session
            && StrengthSet::of(lock.strength).covers(LockStrength::RowExclusive)
            && catalog.table(object_of(lock)).is_some_and(|table| catalog.log_topic(table).is_some())
    };
    if writers.locks.iter().any(is_own_write) {
        return Err(own_writes_error());
    }
    writers.locks.retain(|lock| lock.requester.session != session);
    node.wait_for_release(user.session.pid, writers, options).await
}

/// Lowers the levels that exceed what `slots` need. A failure is left to a later call.
#[boxed]
pub async fn stop_unneeded_logging(node: &SqlNode, slots: &[ReplicationSlot]) {
    let options = TxnOptions { lock_timeout: Some(LOCK_TIMEOUT), ..TxnOptions::default() };
    let is_too_high = |(id, level): &(Oid, LogLevel)| *level > required_level(slots, *id);
    let levels: Vec<_> =
        node.catalog().databases().map(|database| (database.id, database.log_level)).collect();
    let databases: Vec<_> = levels.into_iter().filter(is_too_high).collect();
    for (database, _) in databases {
        if let Err(error) = update_level(node, database, &options).await {
            tracing::debug!(%error, database, "could not stop logging changes; will retry");
        }
    }
}

async fn update_level(node: &SqlNode, id: Oid, options: &TxnOptions) -> Result<()> {
    let mut txn = node.db().begin(options.clone());
    txn.begin_statement().await?;
    // All schema changes of the database conflict with this, but no reference to it does.
    txn.lock(&object_lock(id), LockStrength::ShareUpdateExclusive).await?;
    node.refresh_catalog(&options.cancel).await?;
    let slots: Vec<ReplicationSlot> = store::scan(&mut store::begin(node).await?, REPLICATION_SLOTS).await?;
    let log_level = required_level(&slots, id);
    let old = node.catalog().database_by_id(id).filter(|old| old.log_level != log_level).cloned();
    let Some(old) = old else { return Ok(()) };
    let log_scope = match (old.log_level, log_level) {
        (LogLevel::None, LogLevel::Published) if node.db().cluster_version() >= LOG_SCOPES => {
            LogScope::of_publications(&node.catalog(), id)
        }
        _ => LogScope::default(),
    };
    let mut new = Descriptor::from(DatabaseDesc { log_level, log_scope, ..DatabaseDesc::clone(&old) });
    new.header_mut().version += 1;
    cairn_sql_catalog::store::write(&mut txn, &new).await?;
    let mut changes = SchemaChanges::default();
    changes.descriptors.insert(id, Some(new));
    node.commit_changes(&mut txn, &changes).await.map(drop)
}

fn required_level(slots: &[ReplicationSlot], database: Oid) -> LogLevel {
    let usable = slots.iter().filter(|slot| slot.database == database && slot.invalidation_reason.is_none());
    let levels = usable.map(|slot| match slot.plugin_name() {
        "pgoutput" => LogLevel::Published,
        _ => LogLevel::All,
    });
    levels.max().unwrap_or_default()
}

/// Lists the locks of the transactions that may have changed rows or definitions in a database.
async fn writers(node: &SqlNode, database: Oid, cancel: &CancelToken) -> Result<LockHolders> {
    let span = (Bytes::from_static(&[OBJECT_LOCK]), Bytes::from_static(&[NAME_LOCK + 1]));
    let mut holders = node.db().lock_holders(span, cancel).await?;
    let catalog = node.catalog();
    holders.locks.retain(|lock| {
        match catalog.get(object_of(lock)) {
            Some(object) => catalog.database_of(object) == database,
            // The object is uncommitted or temporary. A session with temporary relations holds
            // locks of these two strengths until it ends.
            None => ![IN_USE, LockStrength::Share].contains(&lock.strength),
        }
    });
    Ok(holders)
}

/// Returns the locked object. For the lock of a name, that is its schema or database.
fn object_of(lock: &LockEntry) -> Oid {
    lock.key[1..].first_chunk().map_or(0, |id| Oid::from_be_bytes(*id))
}
