//! The job of a subscription: checks the slot, copies new tables, follows the stream, and records
//! the error that ends all this. The job framework then starts it again from its stored progress.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::descriptor::subscription::{
    SubscribedTable, SubscriptionDesc, SubscriptionError, SubscriptionState,
};
use cairn_sql_catalog::role::{Role, permission_denied};
use cairn_sql_catalog::{Catalog, DatabaseDesc};
use cairn_sql_types::Oid;
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::keyword::quote_identifier;
use cairn_txn::{TxnError, unless_canceled};

use super::publisher::{PublishedTable, Publisher, TableName};
use super::stream::Stream;
use super::{CONNECTION_FAILURE, start_copy, store};
use crate::jobs::env;
use crate::jobs::owner::{Claim, JobHandler};
use crate::jobs::store::{begin, retry_conflicts};
use crate::proto::{JobError, JobProgress, JobRecord, SubscriptionPayload};
use crate::replication::pgoutput::Lsn;
use crate::session::SqlNode;
use crate::session::apply::ApplySession;
use crate::{Result, SqlError, SqlState};

/// The delay before a retry after an error that someone has to resolve.
const CONFLICT_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Limits the locks that a copy holds on the publisher.
const MAX_TABLES_PER_SNAPSHOT: usize = 256;

pub struct SubscriptionJob;

/// One run of a subscription's job.
pub(super) struct Worker {
    pub claim: Claim,
    pub desc: SubscriptionDesc,
    pub session: ApplySession,
    /// The progress as the next commit will store it.
    pub state: SubscriptionState,
    pub tables: BTreeMap<Oid, SubscribedTable>,
    pub progress: JobProgress,
    /// The commit LSN of the transaction that is being applied.
    pub current_lsn: Option<Lsn>,
    payload: SubscriptionPayload,
}

impl JobHandler for SubscriptionJob {
    fn resume<'a>(&self, claim: &'a Claim, job: &'a JobRecord) -> BoxFuture<'a, Result<()>> {
        resume(claim, job)
    }

    /// The subscription remains, disabled.
    fn clean_up<'a>(&self, _: &'a Claim, _: &'a JobRecord) -> BoxFuture<'a, Result<Vec<Oid>>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

#[boxed]
async fn resume(claim: &Claim, job: &JobRecord) -> Result<()> {
    let node = &claim.node;
    let payload: SubscriptionPayload = job.spec.decode_payload(node)?;
    let mut txn = begin(node).await?;
    let state = store::read_state(&mut txn, payload.subscription).await?;
    let tables = store::read_tables(&mut txn, payload.subscription).await?;
    drop(txn);
    if state.error.as_ref().is_some_and(|error| !is_transient(&error.sqlstate)) {
        unless_canceled(&claim.stop, env(node).runtime.sleep(CONFLICT_RETRY_DELAY)).await?;
    }
    node.refresh_catalog(&claim.stop).await?;
    let catalog = node.catalog();
    let (database, desc, owner) = find_subscription(&catalog, payload)?;
    let session = ApplySession::open(node, claim.session_id(), owner.clone(), database.clone(), desc.id)?;
    let cancel = session.cancel_token();
    let mut worker = Box::new(Worker {
        claim: claim.clone(),
        desc: desc.clone(),
        session,
        state: SubscriptionState { pid: claim.session_id(), copying_table: 0, ..state },
        tables,
        progress: job.progress,
        current_lsn: None,
        payload,
    });
    let task = async move {
        let Err(error) = Box::pin(worker.run()).await;
        worker.session.close().await;
        worker.claim.check()?;
        Err(worker.record_error(error).await?)
    };
    claim.run_session(cancel, task).await
}

impl Worker {
    /// Commits the session's transaction together with the progress and the state of the `changed`
    /// tables, if the claim is still valid (invariant `apply-exactly-once`).
    #[boxed]
    pub async fn commit(&mut self, changed: &[Oid]) -> Result<()> {
        self.owner()?;
        let (id, txn) = (self.desc.id, self.session.txn());
        txn.begin_statement().await?;
        store::lock_state(txn, id).await?;
        self.claim.save_in(txn, &(), self.progress).await?;
        store::put_state(txn, id, &self.state).await?;
        for table in changed {
            store::put_table(txn, id, *table, self.tables[table]).await?;
        }
        self.session.commit().await
    }

    /// Returns the subscription's current owner. Fails if that is no longer a superuser.
    pub fn owner(&self) -> Result<Oid> {
        find_subscription(&self.claim.node.catalog(), self.payload).map(|(.., owner)| owner.id)
    }

    async fn run(&mut self) -> Result<Infallible> {
        let slot = self.desc.slot.clone();
        let slot =
            slot.ok_or_else(|| SqlError::new(SqlState::OBJECT_NOT_IN_STATE, "the subscription has no slot"))?;
        // A transaction that has failed before is likely to fail again.
        let mut ungrouped_until = Lsn(self.state.error.as_ref().map_or(0, |error| error.lsn));
        loop {
            let cancel = self.session.cancel_token();
            let mut publisher = Publisher::connect(&self.claim.node, &self.desc, &cancel).await?;
            self.check_slot(&mut publisher, &slot).await?;
            if self.copy_tables(&mut publisher).await? {
                continue;
            }
            publisher.start_replication(&slot, Lsn(self.state.applied_lsn), self.desc.binary).await?;
            self.state.error.take_if(|error| error.lsn == 0);
            self.commit(&[]).await?;
            let mut stream = Stream::new(self, publisher, ungrouped_until);
            let Err(error) = Box::pin(stream.follow()).await;
            match stream.into_failed_group() {
                // Repeat the group one transaction and one row at a time, to find the conflict.
                Some(last) if !is_transient(error.state().as_str()) => ungrouped_until = last,
                _ => return Err(error),
            }
            self.session.rollback().await;
            self.current_lsn = None;
            self.state = store::read_state(&mut begin(&self.claim.node).await?, self.desc.id).await?;
        }
    }

    /// Fails if the slot cannot continue the stream where the subscription has stopped. The
    /// publisher would start at a later position without any warning.
    async fn check_slot(&mut self, publisher: &mut Publisher, slot: &str) -> Result<()> {
        let (system_id, confirmed) = (publisher.system_id().await?, publisher.confirmed_lsn(slot).await?);
        let (is_same_system, applied) = (system_id == self.state.system_id, Lsn(self.state.applied_lsn));
        if self.state.follows_slot {
            let message = match is_same_system {
                true if confirmed <= applied => return Ok(()),
                true => format!(
                    "replication slot \"{slot}\" has discarded the changes from {applied} to {confirmed}"
                ),
                false => format!("the publisher's system identifier has changed to {system_id}"),
            };
            let name = quote_identifier(&self.desc.name);
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).hint(format!(
                "Create the subscription again. If no change is missing, continue from the slot's position with \
                 ALTER SUBSCRIPTION {name} SET (slot_name = '{slot}')."
            )));
        }
        let mut changed = Vec::new();
        if !is_same_system {
            // The positions of different systems are not comparable.
            self.state.applied_lsn = 0;
            for (id, table) in &mut self.tables {
                changed.extend((std::mem::take(&mut table.copied_lsn) != 0).then_some(*id));
            }
        }
        self.state.applied_lsn = self.state.applied_lsn.max(confirmed.0);
        (self.state.system_id, self.state.follows_slot) = (system_id, true);
        self.commit(&changed).await
    }

    /// Copies tables from one snapshot, which uses up the connection. Returns false if no table
    /// needs a copy.
    async fn copy_tables(&mut self, publisher: &mut Publisher) -> Result<bool> {
        let catalog = self.session.catalog();
        let pending: Vec<(Oid, TableName)> = self
            .tables
            .iter()
            .filter(|(_, table)| table.needs_copy)
            .filter_map(|(id, _)| catalog.table(*id))
            .map(|table| (table.id, (catalog.schema_name(table.schema).to_owned(), table.name.clone())))
            .take(MAX_TABLES_PER_SNAPSHOT)
            .collect();
        let Some((first, _)) = pending.first() else { return Ok(false) };
        self.state.copying_table = *first;
        let slot = format!("cairn_{}_copy_{:x}", self.desc.id, env(&self.claim.node).rng.next_u64());
        let lsn = publisher.begin_snapshot(&slot).await?;
        for (_, name) in &pending {
            // PostgreSQL shows a table as empty if it is rewritten after the snapshot.
            publisher.lock_table(name).await?;
        }
        let published = publisher.tables().await?;
        for (id, name) in &pending {
            self.state.copying_table = *id;
            self.state.error.take_if(|error| is_transient(&error.sqlstate));
            self.commit(&[]).await?;
            let copied = self.copy_table(publisher, *id, name, published.get(name)).await;
            copied.map_err(|error| {
                let is_duplicate = error.state() == SqlState::UNIQUE_VIOLATION;
                let error = with_prefix(error, &format!("could not copy table \"{}.{}\"", name.0, name.1));
                if is_duplicate {
                    error.hint("Delete the conflicting rows on the subscriber.")
                } else {
                    error
                }
            })?;
            self.tables.insert(*id, SubscribedTable { needs_copy: false, copied_lsn: lsn.0 });
            (self.state.copying_table, self.state.error) = (0, None);
            self.commit(&[*id]).await?;
        }
        Ok(true)
    }

    async fn copy_table(
        &mut self,
        publisher: &mut Publisher,
        id: Oid,
        name: &TableName,
        published: Option<&PublishedTable>,
    ) -> Result<()> {
        let published = published.ok_or_else(|| {
            SqlError::new(SqlState::UNDEFINED_TABLE, "it is no longer published")
                .hint("Use ALTER SUBSCRIPTION ... REFRESH PUBLICATION.")
        })?;
        self.session.lock_table(id).await?;
        let table = self.session.catalog().table(id).cloned().ok_or(TxnError::StaleCatalog)?;
        let columns = publisher.start_copy(name, published).await?;
        start_copy(&mut self.session, &table, &columns).await?;
        loop {
            let rows = publisher.receive().await?;
            if rows.is_empty() {
                break;
            }
            self.session.copy_data(&rows.concat()).await?;
        }
        let rows = self.session.copy_done().await?;
        self.session.run_deferred().await?;
        self.progress.rows += rows;
        Ok(())
    }

    /// Stores and logs an error. Returns the error for the job, which decides whether it retries.
    async fn record_error(&mut self, mut error: SqlError) -> Result<SqlError> {
        let is_permanent = !is_transient(error.state().as_str());
        let disables = is_permanent && self.desc.disable_on_error;
        let (name, lsn) = (quote_identifier(&self.desc.name), self.current_lsn.filter(|_| is_permanent));
        let mut hints = Vec::from_iter(error.fields_mut().hint.take());
        hints.extend(lsn.map(|lsn| {
            format!("To discard the whole transaction instead, use ALTER SUBSCRIPTION {name} SKIP (lsn = '{lsn}').")
        }));
        hints.extend(disables.then(|| format!("Then use ALTER SUBSCRIPTION {name} ENABLE.")));
        error.fields_mut().hint = (!hints.is_empty()).then(|| hints.join(" "));
        let JobError { sqlstate, message, detail, hint } = JobError::new(&error);
        // The error itself could reveal row values to the readers of SHOW JOBS.
        let summary = format!("stopped with SQLSTATE {sqlstate}; see cairn_internal.subscriptions");

        let (claim, id, progress) = (&self.claim, self.desc.id, self.progress);
        let (lsn, is_copying) = (lsn.unwrap_or_default().0, self.state.copying_table != 0);
        let stored = &SubscriptionError { sqlstate, message, detail, hint, lsn, time: now(&claim.node) };
        retry_conflicts(&claim.node, move || async move {
            let mut txn = begin(&claim.node).await?;
            // The last commit may or may not have happened, so `self.state` cannot be used.
            let mut state = store::lock_state(&mut txn, id).await?;
            claim.save_in(&mut txn, &(), progress).await?;
            let count = if is_copying { &mut state.sync_errors } else { &mut state.apply_errors };
            *count += i64::from(is_permanent);
            (state.pid, state.copying_table, state.error) = (0, 0, Some(stored.clone()));
            store::put_state(&mut txn, id, &state).await?;
            txn.commit().await?;
            Ok(())
        })
        .await?;
        // A worker that has merely lost its claim does not get here.
        tracing::warn!(
            subscription = self.desc.name,
            sqlstate = stored.sqlstate,
            error = stored.message,
            hint = stored.hint,
            "a subscription stopped"
        );
        Ok(SqlError::new(if disables { SqlState::OBJECT_NOT_IN_STATE } else { SqlState::IO_ERROR }, summary))
    }
}

/// Returns the time in microseconds since 2000-01-01.
pub(super) fn now(node: &SqlNode) -> i64 {
    env(node).clock.wall_micros() as i64 - EPOCH_UNIX_MICROS
}

/// Puts the failed operation in front of an error's message.
pub(super) fn with_prefix(mut error: SqlError, operation: &str) -> SqlError {
    error.fields_mut().message = format!("{operation}: {}", error.message()).into();
    error
}

/// Returns whether an error is likely to go away by itself: a lost connection, a conflict between
/// transactions, a lack of resources, a shutdown, or an object in use.
pub(super) fn is_transient(sqlstate: &str) -> bool {
    let prefixes = ["40", "53", "57", "58030", "55006", "55P03"];
    sqlstate == CONNECTION_FAILURE.as_str() || prefixes.iter().any(|prefix| sqlstate.starts_with(prefix))
}

/// Returns a subscription with its database and owner. Fails unless the owner is a superuser.
fn find_subscription(
    catalog: &Catalog,
    payload: SubscriptionPayload,
) -> Result<(&Arc<DatabaseDesc>, &SubscriptionDesc, &Arc<Role>)> {
    let dropped = || SqlError::new(SqlState::UNDEFINED_OBJECT, "the subscription was dropped");
    let database = catalog.database_by_id(payload.database).ok_or_else(dropped)?;
    let desc =
        database.subscriptions.iter().find(|desc| desc.id == payload.subscription).ok_or_else(dropped)?;
    let owner = catalog.roles.get(desc.owner).filter(|owner| owner.is_superuser).ok_or_else(|| {
        permission_denied(format!("the owner of subscription \"{}\" is not a superuser", desc.name))
    })?;
    Ok((database, desc, owner))
}
