//! Pending changes that an unprivileged role makes to its own password and settings.
//!
//! If the statement locked the role, an open transaction could block the revocation of that role's
//! privileges. The transaction therefore sees the change as an overlay on the catalog, and locks
//! and writes the role during its commit.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::Catalog;
use cairn_sql_catalog::role::Role;
use cairn_sql_catalog::rowenc::object_lock;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};
use cairn_txn::LockStrength;

use super::role::may_change_roles;
use crate::Ddl;

/// A change of a role's password or settings. Fields that are equal in both versions are unchanged.
#[derive(Clone, Debug)]
pub struct PendingRole {
    old: Role,
    new: Role,
}

impl PendingRole {
    /// Applies the changed fields to `catalog`. Ignores a dropped role.
    pub(crate) fn overlay(&self, catalog: &mut Catalog) {
        let Some(mut role) = catalog.roles.get(self.new.id).map(|role| Role::clone(role)) else { return };
        self.copy_changed_fields(&self.new, &mut role);
        catalog.roles.put(Arc::new(role));
    }

    /// Fails with 40001 if another transaction has changed the same field in `committed`.
    pub(crate) fn check_conflict(&self, committed: &Role) -> Result<()> {
        let mut expected = committed.clone();
        self.copy_changed_fields(&self.old, &mut expected);
        if expected == *committed {
            return Ok(());
        }
        let message =
            format!("could not serialize access due to concurrent update of role \"{}\"", committed.name);
        Err(SqlError::new(SqlState::SERIALIZATION_FAILURE, message))
    }

    fn copy_changed_fields(&self, from: &Role, to: &mut Role) {
        if self.old.password != self.new.password {
            to.password.clone_from(&from.password);
        }
        if self.old.settings != self.new.settings {
            to.settings.clone_from(&from.settings);
        }
    }
}

impl Ddl<'_> {
    /// Applies `change` to a role. Unless the current role administers roles, `change` may touch
    /// only the password and settings, and the write is deferred to the commit.
    pub(crate) async fn update_role(
        &mut self,
        id: Oid,
        change: impl FnOnce(&mut Self, &mut Role) -> Result<()> + Send,
    ) -> Result<()> {
        if may_change_roles(&self.acting.current) || self.changes.roles.contains_key(&id) {
            let mut role = self.role_for_update(id).await?;
            change(self, &mut role)?;
            return self.put_role(role).await;
        }
        self.node.refresh_catalog(&self.txn.options.cancel).await?;
        let mut old = Role::clone(&*self.role(id)?);
        let mut new = old.clone();
        change(self, &mut new)?;
        if let Some(earlier) = self.changes.pending_roles.get(&id) {
            earlier.copy_changed_fields(&earlier.old, &mut old);
        }
        self.changes.pending_roles.insert(id, PendingRole { old, new });
        self.changes.count += 1;
        Ok(())
    }

    /// Writes the pending changes. No user code may run between this call and the commit.
    #[boxed]
    pub async fn write_pending_roles(&mut self) -> Result<()> {
        let ids: Vec<Oid> = self.changes.pending_roles.keys().copied().collect();
        for id in ids {
            // Unlike `role_for_update`, this does not fail REPEATABLE READ when other roles change.
            self.txn.lock(&object_lock(id), LockStrength::ShareUpdateExclusive).await?;
            self.node.refresh_catalog_for(self.txn).await?;
            self.txn.begin_statement().await?;
            let role = Role::clone(&*self.role(id)?);
            self.put_role(role).await?;
        }
        Ok(())
    }
}
