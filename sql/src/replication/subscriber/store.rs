//! Reads and writes subscriptions: their definitions, progress, tables and jobs.
//!
//! A subscription is enabled exactly if its job is running. A restored or recovered cluster has no
//! jobs, so its subscriptions are disabled. Every change takes the job away from its owner, so a
//! worker never commits under an outdated definition. Writers lock the progress before the job.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::Catalog;
use cairn_sql_catalog::descriptor::subscription::{
    SubscribedTable, SubscriptionDesc, SubscriptionEntry, SubscriptionState,
};
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::store::scan_all;
use cairn_sql_ddl::Ddl;
use cairn_sql_parser::ast::{SubscriptionAction as Action, SubscriptionStatement};
use cairn_sql_types::Oid;
use cairn_txn::Txn;

use super::change::SubscriptionChange;
use super::{decrypt_connection, qualified_name};
use crate::jobs::scheduler::adopt_after;
use crate::jobs::store as rows;
use crate::proto::{JobKind, JobRecord, JobSpec, JobState, SubscriptionPayload};
use crate::replication::pgoutput::Lsn;
use crate::session::SqlNode;
use crate::{Result, SqlError, SqlState};

/// Makes the local changes of a statement. `published` has the new tables if they were fetched.
/// The caller has checked the privileges.
#[boxed]
pub async fn execute(
    node: &Arc<SqlNode>,
    ddl: &mut Ddl<'_>,
    statement: &SubscriptionStatement,
    published: Option<&[Oid]>,
) -> Result<()> {
    let mut all = ddl.lock_subscriptions().await?;
    let mut change = SubscriptionChange::new(node, statement, &all)?;
    ddl.notices.extend(change.warnings.iter().map(|&message| SqlError::new(SqlState::WARNING, message)));
    let desc = &mut change.desc;
    match &statement.action {
        Action::Create { .. } => (desc.id, desc.owner) = (node.new_oid().await?, ddl.acting.current.id),
        Action::OwnerTo(role) => desc.owner = ddl.subscription_owner(&desc.name, role)?,
        _ => {}
    }
    if change.enabled == Some(true) {
        desc.pause_reason = None;
    }
    let id = desc.id;
    all.retain(|other| other.id != id);
    let mut state = lock_state(ddl.txn, id).await?;
    let job: Option<JobRecord> = rows::lock(ddl.txn, ids::JOBS, state.job).await?;
    if matches!(statement.action, Action::Drop { .. }) {
        if let Some(mut job) = job {
            job.release(node, JobState::Canceled);
            rows::archive(ddl.txn, job).await?;
        }
        replace_tables(ddl.txn, id, &[], false).await?;
        rows::delete(ddl.txn, ids::SUBSCRIPTION_STATES, id.into()).await?;
        return ddl.put_subscriptions(all).await;
    }
    let is_enabled = change.enabled.unwrap_or_else(|| is_running(job.as_ref()));
    update_state(&mut state, &change, is_enabled)?;
    if let Some(published) = published {
        state.ignored_tables.clear();
        let catalog = ddl.catalog();
        let removed = replace_tables(ddl.txn, id, published, change.copies_data).await?;
        for table in removed.iter().filter_map(|id| catalog.table(*id)) {
            let message = format!("table {} is no longer subscribed", qualified_name(&catalog, table));
            ddl.notices.push(SqlError::new(SqlState::WARNING, message));
        }
    }
    let mut job = job.filter(|job| matches!(job.state(), JobState::Running | JobState::Paused));
    if job.is_none() && is_enabled {
        let payload = SubscriptionPayload { database: ddl.database, subscription: id };
        let spec = JobSpec::new(node, JobKind::Subscription, &ddl.acting.current.name, &payload);
        job = Some(rows::insert(node, ddl.txn, &spec).await?);
    }
    if let Some(mut job) = job {
        job.spec.description = format!("apply subscription \"{}\"", change.desc.name);
        job.release(node, if is_enabled { JobState::Running } else { JobState::Paused });
        rows::put(ddl.txn, ids::JOBS, job.id, &job).await?;
        state.job = job.id;
        if is_enabled {
            adopt_after(node, ddl.txn, job.id).await?;
        }
    }
    put_state(ddl.txn, id, &state).await?;
    all.push(change.desc);
    all.sort_by_key(|desc| desc.id);
    ddl.put_subscriptions(all).await
}

/// Disables a subscription in a transaction of its own.
pub async fn disable(node: &SqlNode, desc: &SubscriptionDesc) -> Result<()> {
    rows::retry_conflicts(node, move || async move {
        let mut txn = rows::begin(node).await?;
        let state = lock_state(&mut txn, desc.id).await?;
        let job: Option<JobRecord> = rows::lock(&mut txn, ids::JOBS, state.job).await?;
        if let Some(mut job) = job.filter(|job| job.state() == JobState::Running) {
            job.release(node, JobState::Paused);
            rows::put(&mut txn, ids::JOBS, job.id, &job).await?;
        }
        txn.commit().await?;
        Ok(())
    })
    .await
}

/// Reads the subscriptions of all databases in `catalog`.
pub async fn list(node: &SqlNode, catalog: &Catalog, txn: &mut Txn) -> Result<Vec<SubscriptionEntry>> {
    let (mut entries, cluster) = (Vec::new(), node.catalog());
    for database in catalog.databases().cloned().collect::<Vec<_>>() {
        for desc in &database.subscriptions {
            let state = read_state(txn, desc.id).await?;
            let job: Option<JobRecord> = rows::get(txn, ids::JOBS, state.job).await?;
            let tables = read_tables(txn, desc.id).await?;
            let ignored = state.ignored_tables.iter().filter_map(|id| cluster.table(*id));
            entries.push(SubscriptionEntry {
                database: database.id,
                database_name: database.name.clone(),
                desc: desc.clone(),
                connection: decrypt_connection(node, &desc.connection).unwrap_or_default(),
                is_enabled: is_running(job.as_ref()),
                ignored_tables: ignored.map(|table| qualified_name(&cluster, table)).collect(),
                state,
                tables,
            });
        }
    }
    Ok(entries)
}

pub(super) async fn read_state(txn: &mut Txn, subscription: Oid) -> Result<SubscriptionState> {
    Ok(rows::get(txn, ids::SUBSCRIPTION_STATES, subscription.into()).await?.unwrap_or_default())
}

pub(super) async fn lock_state(txn: &mut Txn, subscription: Oid) -> Result<SubscriptionState> {
    let state = rows::lock(txn, ids::SUBSCRIPTION_STATES, subscription.into()).await?;
    // The job's row changes with each heartbeat. Under READ COMMITTED, only the first read of a
    // statement can move past such a change.
    txn.begin_substatement();
    Ok(state.unwrap_or_default())
}

pub(super) async fn put_state(txn: &mut Txn, subscription: Oid, state: &SubscriptionState) -> Result<()> {
    rows::put(txn, ids::SUBSCRIPTION_STATES, subscription.into(), state).await
}

/// Reads the tables of a subscription, including any that have been dropped since its last refresh.
pub(super) async fn read_tables(txn: &mut Txn, subscription: Oid) -> Result<BTreeMap<Oid, SubscribedTable>> {
    let all = scan_all(txn, ids::SUBSCRIBED_TABLES).await?;
    let own = all.iter().filter(|(id, _)| *id == table_row(subscription, *id as Oid));
    own.map(|(id, value)| Ok((*id as Oid, rows::decode(value)?))).collect()
}

/// Writes the state of a table. The caller has locked the subscription's progress.
pub(super) async fn put_table(
    txn: &mut Txn,
    subscription: Oid,
    id: Oid,
    table: SubscribedTable,
) -> Result<()> {
    let row = table_row(subscription, id);
    rows::lock::<SubscribedTable>(txn, ids::SUBSCRIBED_TABLES, row).await?;
    rows::put(txn, ids::SUBSCRIBED_TABLES, row, &table).await
}

fn update_state(state: &mut SubscriptionState, change: &SubscriptionChange, is_enabled: bool) -> Result<()> {
    if is_enabled && change.desc.slot.is_none() {
        let message = match change.sets_slot {
            true => "cannot set slot_name = NONE for enabled subscription",
            false => "cannot enable subscription that does not have a slot name",
        };
        return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
    }
    if let Some(lsn) = change.skip_lsn {
        if lsn.0 != 0 && lsn.0 < state.applied_lsn {
            let applied = Lsn(state.applied_lsn);
            let message = format!("skip WAL location (LSN {lsn}) must be greater than origin LSN {applied}");
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        }
        state.skip_lsn = lsn.0;
    }
    if is_enabled {
        state.error = None;
    }
    state.follows_slot &= !change.sets_slot;
    (state.pid, state.copying_table) = (0, 0);
    Ok(())
}

/// Sets the tables of a subscription, and returns those that were removed.
async fn replace_tables(
    txn: &mut Txn,
    subscription: Oid,
    new: &[Oid],
    needs_copy: bool,
) -> Result<BTreeSet<Oid>> {
    let mut removed: BTreeSet<Oid> = read_tables(txn, subscription).await?.into_keys().collect();
    for id in new {
        if !removed.remove(id) {
            put_table(txn, subscription, *id, SubscribedTable { needs_copy, copied_lsn: 0 }).await?;
        }
    }
    for id in &removed {
        rows::delete(txn, ids::SUBSCRIBED_TABLES, table_row(subscription, *id)).await?;
    }
    Ok(removed)
}

fn table_row(subscription: Oid, table: Oid) -> u64 {
    (u64::from(subscription) << 32) | u64::from(table)
}

fn is_running(job: Option<&JobRecord>) -> bool {
    job.is_some_and(|job| job.state() == JobState::Running)
}
