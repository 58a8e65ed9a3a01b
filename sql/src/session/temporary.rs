//! Lifetime of a session's temporary relations, from the first one to the end of the session. See
//! also `sql/ddl/src/table/temporary.rs`.
//!
//! The storage of temporary relations is on the garbage list from the start. The session protects
//! it with a lock held by a dedicated transaction. When the session ends or its node dies, the lock
//! is released and the garbage collector removes the rows.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::rowenc::{ids, object_lock};
use cairn_sql_catalog::store::scan_all;
use cairn_sql_ddl::garbage::{IN_USE, temp_owner};
use cairn_sql_ddl::{SchemaChanges, TempRelations};
use cairn_sql_exec::node::IndexBuildGuard;
use cairn_sql_types::Oid;
use cairn_txn::strength::StrengthSet;
use cairn_txn::{LockStrength, Txn, TxnOptions};

use super::commands::ddl::DdlEnvironment;
use super::prepared::plan_cache::Executable;
use super::{Session, SqlNode};
use crate::{Result, SqlError, SqlState};

/// Holds the lock that protects a session's temporary relations from garbage collection.
pub(super) struct TempGuard {
    owner: Oid,
    txn: Txn,
    /// The roles whose [`TempRelations::role_lock`] it holds.
    roles: BTreeSet<Oid>,
    /// Tells this node's collector that the relations are in use, so that it need not try the lock.
    _mark: IndexBuildGuard,
}

impl TempGuard {
    async fn new(node: &Arc<SqlNode>, session: u32, owner: Oid) -> Result<TempGuard> {
        let mark = node.env().begin_index_build(owner);
        let options = TxnOptions { session: session.into(), is_resumable: true, ..TxnOptions::default() };
        let mut txn = node.db().begin(options);
        txn.lock(&object_lock(owner), IN_USE).await?;
        Ok(TempGuard { owner, txn, roles: BTreeSet::new(), _mark: mark })
    }

    async fn hold_roles(&mut self, roles: &BTreeSet<Oid>) -> Result<()> {
        for role in roles - &self.roles {
            self.txn.lock(&TempRelations::role_lock(role), LockStrength::Share).await?;
            self.roles.insert(role);
        }
        Ok(())
    }
}

impl Session {
    /// Sets up the guard. Call it before creating a temporary relation.
    #[boxed]
    pub(super) async fn begin_temporary(&mut self) -> Result<()> {
        if self.temp_guard.is_none() {
            let owner = self.node.new_oid().await?;
            self.temp_guard = Some(TempGuard::new(&self.node, self.id, owner).await?);
        }
        let owner = self.temp_guard.as_ref().expect("the guard was just created").owner;
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        for changes in [&mut self.session_changes, &mut txn.changes] {
            if changes.temporary.owner != owner {
                let relations = changes.temporary.relations.clone();
                changes.temporary = Arc::new(TempRelations { owner, relations });
            }
        }
        Ok(())
    }

    /// Checks that the session still holds the lock on its temporary relations. If it was lost with
    /// the leaseholder, takes it again. The rows are intact unless the collector got the lock
    /// meanwhile; in that case this fails with 57P01.
    #[boxed]
    pub(super) async fn verify_temp_lock(&mut self) -> Result<()> {
        let Some(guard) = &mut self.temp_guard else { return Ok(()) };
        // The guard's transaction sends no other requests that would reveal the loss.
        let verified = guard.txn.check_locks(false).await;
        if !guard.txn.has_lost_locks() {
            return verified.map_err(SqlError::from);
        }
        let mut guard = TempGuard::new(&self.node, self.id, guard.owner).await?;
        let roles = self.session_changes.temporary.roles();
        guard.hold_roles(&roles).await?;
        let mut txn = self.node.db().begin(TxnOptions { read_only: true, ..TxnOptions::default() });
        txn.begin_statement().await?;
        let listed = scan_all(&mut txn, ids::GARBAGE).await;
        txn.rollback().await;
        let mut listed = listed?;
        listed.retain(|(_, reason)| temp_owner(reason) == Some(guard.owner));
        self.temp_guard = Some(guard);
        let is_listed = |own: Oid| listed.iter().any(|(id, _)| *id == u64::from(own));
        if self.session_changes.temporary.garbage_ids().into_iter().all(is_listed) {
            return Ok(());
        }
        let count = self.session_changes.count + 1;
        self.session_changes = SchemaChanges::default();
        self.session_changes.count = count;
        Err(SqlError::new(
            SqlState::ADMIN_SHUTDOWN,
            "terminating connection because its temporary tables were lost with the leaseholder",
        ))
    }

    /// Fails with 57P01 if temporary tables that `executable` has just read may have been
    /// collected.
    ///
    /// The collector waits longer than [`cairn_txn::LOCK_CHECK_INTERVAL`] between taking a
    /// session's tables and clearing them, so rows read before a successful check are complete.
    pub(super) async fn check_temporary_reads(&mut self, executable: &Executable) -> Result<()> {
        if self.temp_guard.is_some() && executable.tables.iter().any(|table| table.is_temporary()) {
            self.verify_temp_lock().await?;
        }
        Ok(())
    }

    /// Before a commit, protects the roles that temporary objects will refer to from DROP ROLE.
    #[boxed]
    pub(super) async fn hold_temporary_roles(&mut self) -> Result<()> {
        let roles = self.local_changes().after_commit().temporary.roles();
        let Some(guard) = &mut self.temp_guard else { return Ok(()) };
        guard.hold_roles(&roles).await
    }

    /// After a transaction, releases the roles that no temporary object refers to.
    #[boxed]
    pub(super) async fn release_temporary_roles(&mut self) {
        let Some(guard) = &mut self.temp_guard else { return };
        let unused = &guard.roles - &self.session_changes.temporary.roles();
        for role in unused {
            guard.roles.remove(&role);
            if let Err(error) = guard.txn.unlock(&TempRelations::role_lock(role), StrengthSet::NONE).await {
                tracing::debug!(%error, role, "could not release the role of a temporary object");
            }
        }
    }

    /// Carries the temporary relations of a committed transaction over into the session.
    pub(super) fn commit_temporary(&mut self, changes: &SchemaChanges) {
        let touches = changes.descriptors.values().flatten().any(|table| table.is_temporary())
            || changes.descriptors.keys().any(|id| changes.temporary.relations.contains_key(id));
        if touches {
            self.session_changes = changes.after_commit();
        }
    }

    /// Executes the ON COMMIT actions of the temporary tables that the transaction used.
    #[boxed]
    pub(super) async fn run_on_commit_actions(&mut self) -> Result<()> {
        let catalog = self.derived().view.catalog.clone();
        let txn = self.txn.as_deref().expect("a transaction is committing");
        let mut tables = txn.changes.on_commit_tables(&catalog);
        tables.retain(|table| {
            txn.locked.iter().any(|(id, _)| *id == table.id)
                || txn.changes.descriptors.contains_key(&table.id)
        });
        if tables.is_empty() {
            return Ok(());
        }
        let ddl_env = DdlEnvironment::new(self);
        let txn = self.txn.as_deref_mut().expect("a transaction is committing");
        txn.txn.begin_statement().await?;
        txn.txn.options.read_only = false;
        let outcome = ddl_env.ddl(&self.node, txn, "COMMIT").run_on_commit_actions(&tables).await;
        txn.txn.options.read_only = txn.options.read_only;
        outcome
    }

    /// Executes DISCARD TEMP, which is also part of DISCARD ALL.
    #[boxed]
    pub(super) async fn discard_temporary(&mut self) -> Result<()> {
        if self.local_changes().has_no_overlay() {
            return Ok(());
        }
        self.ensure_transaction();
        let ddl_env = DdlEnvironment::new(self);
        let txn = self.txn.as_deref_mut().expect("just opened");
        txn.txn.begin_statement().await?;
        txn.statements += 1;
        txn.txn.options.read_only = false;
        let outcome = ddl_env.ddl(&self.node, txn, "DISCARD TEMP").drop_temporary().await;
        txn.txn.options.read_only = txn.options.read_only;
        outcome
    }
}
