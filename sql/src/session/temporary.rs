//! Temporary relations of a session (`ddl/temporary.rs`): from the first one to the session's end.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_txn::{LockStrength, Txn, TxnOptions};

use super::plan_cache::Executable;
use super::{Session, SqlNode};
use crate::catalog::store::scan_all;
use crate::ddl::garbage::{IN_USE, owner_of};
use crate::ddl::{SchemaChanges, Temporary};
use crate::exec::node::Building;
use crate::storage::ids;
use crate::storage::object_lock;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

/// Holds the lock under which the rows of temporary relations are in use.
pub(super) struct Keeper {
    owner: Oid,
    txn: Txn,
    /// The roles whose [`Temporary::role_lock`] it holds.
    roles: BTreeSet<Oid>,
    /// For the collector of this node, which so need not try the lock.
    _mark: Building,
}

impl Keeper {
    async fn new(node: &Arc<SqlNode>, session: u32, owner: Oid) -> Result<Keeper> {
        let mark = node.env().begin_building(owner);
        let options = TxnOptions { session: session.into(), is_lasting: true, ..TxnOptions::default() };
        let mut txn = node.db().begin(options);
        txn.lock(&object_lock(owner), IN_USE).await?;
        Ok(Keeper { owner, txn, roles: BTreeSet::new(), _mark: mark })
    }

    async fn hold_roles(&mut self, roles: &BTreeSet<Oid>) -> Result<()> {
        for role in roles - &self.roles {
            self.txn.lock(&Temporary::role_lock(role), LockStrength::Share).await?;
            self.roles.insert(role);
        }
        Ok(())
    }
}

impl Session {
    /// Before a temporary relation is made.
    pub(super) async fn begin_temporary(&mut self) -> Result<()> {
        if self.keeper.is_none() {
            let owner = self.node.new_oid().await?;
            self.keeper = Some(Keeper::new(&self.node, self.id, owner).await?);
        }
        let owner = self.keeper.as_ref().expect("it is there").owner;
        let txn = self.txn.as_deref_mut().expect("the statement runs in it");
        for changes in [&mut self.resting, &mut txn.changes] {
            if changes.temporary.owner != owner {
                let relations = changes.temporary.relations.clone();
                changes.temporary = Arc::new(Temporary { owner, relations });
            }
        }
        Ok(())
    }

    /// The leaseholder may have gone with the lock. Then it is taken again, and the rows are there if nobody had it meanwhile.
    pub(super) async fn keep_temporary(&mut self) -> Result<()> {
        let Some(keeper) = &mut self.keeper else { return Ok(()) };
        // It takes no other step, by which it would hear of that.
        let kept = keeper.txn.keep_locks().await;
        if !keeper.txn.has_lost_locks() {
            return kept.map_err(SqlError::from);
        }
        let mut keeper = Keeper::new(&self.node, self.id, keeper.owner).await?;
        let roles = self.resting.temporary.roles();
        keeper.hold_roles(&roles).await?;
        let mut txn = self.node.db().begin(TxnOptions { read_only: true, ..TxnOptions::default() });
        txn.begin_statement().await?;
        let listed = scan_all(&mut txn, ids::GARBAGE).await;
        txn.rollback().await;
        let mut listed = listed?;
        listed.retain(|(_, reason)| owner_of(reason) == Some(keeper.owner));
        self.keeper = Some(keeper);
        let is_listed = |own: Oid| listed.iter().any(|(id, _)| *id == u64::from(own));
        if self.resting.temporary.listed().into_iter().all(is_listed) {
            return Ok(());
        }
        let count = self.resting.count + 1;
        self.resting = SchemaChanges::default();
        self.resting.count = count;
        Err(SqlError::new(
            SqlState::ADMIN_SHUTDOWN,
            "terminating connection because its temporary tables were lost with the leaseholder",
        ))
    }

    /// Fails with 57P01 if temporary tables that `executable` has just read may have been collected.
    ///
    /// The collector waits longer than [`cairn_txn::LOCK_CHECK_INTERVAL`] between taking a session's
    /// tables and clearing them, so rows read before a successful check are complete.
    pub(super) async fn check_temporary_reads(&mut self, executable: &Executable) -> Result<()> {
        if self.keeper.is_some() && executable.tables.iter().any(|table| table.is_temporary()) {
            Box::pin(self.keep_temporary()).await?;
        }
        Ok(())
    }

    /// Before a commit, protects the roles that temporary objects will refer to from DROP ROLE.
    pub(super) async fn hold_temporary_roles(&mut self) -> Result<()> {
        let roles = self.present_changes().settled().temporary.roles();
        let Some(keeper) = &mut self.keeper else { return Ok(()) };
        keeper.hold_roles(&roles).await
    }

    /// After a transaction, releases the roles that no temporary object refers to.
    pub(super) async fn release_temporary_roles(&mut self) {
        let Some(keeper) = &mut self.keeper else { return };
        let unused = &keeper.roles - &self.resting.temporary.roles();
        for role in unused {
            keeper.roles.remove(&role);
            if let Err(error) = keeper.txn.unlock(&Temporary::role_lock(role), None).await {
                tracing::debug!(%error, role, "could not release the role of a temporary object");
            }
        }
    }

    /// A transaction has committed that changed the catalog.
    pub(super) fn settle_temporary(&mut self, changes: &SchemaChanges) {
        let touches = changes.touched.values().flatten().any(|table| table.is_temporary())
            || changes.touched.keys().any(|id| changes.temporary.relations.contains_key(id));
        if touches {
            self.resting = changes.settled();
        }
    }

    /// What ON COMMIT says of temporary tables that the transaction has used.
    pub(super) async fn end_temporary(&mut self) -> Result<()> {
        let catalog = self.derived().view.catalog.clone();
        let txn = self.txn.as_deref().expect("it commits");
        let mut tables = txn.changes.ending(&catalog);
        tables.retain(|table| {
            txn.locked.iter().any(|(id, _)| *id == table.id) || txn.changes.touched.contains_key(&table.id)
        });
        if tables.is_empty() {
            return Ok(());
        }
        let means = self.means_of_ddl();
        let txn = self.txn.as_deref_mut().expect("it commits");
        txn.txn.begin_statement().await?;
        means.ddl(&self.node, txn, "COMMIT").end_temporary(&tables).await
    }

    /// DISCARD TEMP, and that part of DISCARD ALL.
    pub(super) async fn discard_temporary(&mut self) -> Result<()> {
        if self.present_changes().is_plain() {
            return Ok(());
        }
        self.ensure_transaction();
        let means = self.means_of_ddl();
        let txn = self.txn.as_deref_mut().expect("just opened");
        txn.txn.begin_statement().await?;
        txn.statements += 1;
        means.ddl(&self.node, txn, "DISCARD TEMP").drop_temporary().await
    }
}
