//! Lifetime of a session's temporary relations, from the first one to the end of the session. See
//! also `sql/ddl/src/table/temporary.rs`.
//!
//! Their rows are in the session's [`cairn_txn::TempStore`]. The cluster knows only which roles
//! they refer to: a dedicated transaction holds a lock for each, which DROP ROLE tests.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_ddl::{SchemaChanges, TempRelations};
use cairn_sql_types::Oid;
use cairn_txn::strength::StrengthSet;
use cairn_txn::{LockStrength, Txn, TxnOptions};

use super::commands::ddl::DdlEnvironment;
use super::{Session, SqlNode};
use crate::{Result, SqlError, SqlState};

/// The state of a session that has created temporary objects.
pub(super) struct TempGuard {
    txn: Txn,
    /// The roles whose [`TempRelations::role_lock`] the transaction holds.
    roles: BTreeSet<Oid>,
    /// A commit that changed temporary objects has had an unknown outcome.
    pub(super) is_in_doubt: bool,
}

impl TempGuard {
    fn new(node: &SqlNode, session: u32) -> TempGuard {
        let options = TxnOptions { session: session.into(), is_resumable: true, ..TxnOptions::default() };
        TempGuard { txn: node.db().begin(options), roles: BTreeSet::new(), is_in_doubt: false }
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
    /// Sets up the store and the guard. Call it before creating a temporary object.
    pub(super) fn begin_temporary(&mut self) {
        self.temp_guard.get_or_insert_with(|| TempGuard::new(&self.node, self.id));
        let memory = self.temp_buffer_bytes();
        let store = Some(self.temp_space.create_tables(self.node.env(), memory).clone());
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        (txn.options.temporary, txn.txn.options.temporary) = (store.clone(), store.clone());
        self.effects.lock().sequences.temporary = store;
        for changes in [&mut self.session_changes, &mut txn.changes] {
            if !changes.temporary.has_schema {
                let relations = changes.temporary.relations.clone();
                changes.temporary = Arc::new(TempRelations { has_schema: true, relations });
            }
        }
    }

    /// Applies the current value of `temp_buffers` to an existing store.
    pub(super) fn sync_temp_buffers(&self) {
        if let Some(store) = self.temp_space.tables() {
            store.set_max_resident_bytes(self.temp_buffer_bytes());
        }
    }

    fn temp_buffer_bytes(&self) -> usize {
        self.settings.number("temp_buffers") as usize * (8 << 10)
    }

    /// Fails with 57P01 if temporary and permanent rows may disagree about a transaction.
    pub(super) fn check_temporary_outcome(&self) -> Result<()> {
        if !self.temp_guard.as_ref().is_some_and(|guard| guard.is_in_doubt) {
            return Ok(());
        }
        let message = "terminating connection because a transaction that changed temporary tables has an unknown outcome";
        Err(SqlError::new(SqlState::ADMIN_SHUTDOWN, message))
    }

    /// Takes the role locks again if they were lost with the leaseholder.
    #[boxed]
    pub(super) async fn renew_temporary_roles(&mut self) -> Result<()> {
        let Some(guard) = &mut self.temp_guard else { return Ok(()) };
        // The guard's transaction sends no other requests that would reveal the loss.
        let verified = if guard.roles.is_empty() { Ok(()) } else { guard.txn.check_locks(false).await };
        if !guard.txn.has_lost_locks() {
            return verified.map_err(SqlError::from);
        }
        let mut renewed = TempGuard { is_in_doubt: guard.is_in_doubt, ..TempGuard::new(&self.node, self.id) };
        renewed.hold_roles(&guard.roles).await?;
        *guard = renewed;
        Ok(())
    }

    /// Before a commit, protects the roles that temporary objects will refer to from DROP ROLE.
    #[boxed]
    pub(super) async fn hold_temporary_roles(&mut self) -> Result<()> {
        self.renew_temporary_roles().await?;
        let roles = self.local_changes().after_commit().temporary.roles();
        let Some(guard) = &mut self.temp_guard else { return Ok(()) };
        guard.hold_roles(&roles).await
    }

    /// After a transaction, frees the storage and the roles that no temporary object refers to.
    #[boxed]
    pub(super) async fn release_temporary(&mut self) {
        let (Some(guard), Some(store)) = (&mut self.temp_guard, self.temp_space.tables()) else { return };
        store.retain(&self.session_changes.temporary.stored_ids());
        let unused = &guard.roles - &self.session_changes.temporary.roles();
        if !unused.is_empty() && unused == guard.roles {
            // This ends the old transaction in the background. DROP ROLE waits long enough for that.
            *guard = TempGuard { is_in_doubt: guard.is_in_doubt, ..TempGuard::new(&self.node, self.id) };
            return;
        }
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
