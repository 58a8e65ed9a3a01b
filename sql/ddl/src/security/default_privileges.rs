//! Pending changes to default privileges.
//!
//! Default privileges are stored in the descriptor of a schema or database, yet every role may
//! change its own. If ALTER DEFAULT PRIVILEGES locked that descriptor, any role could block DDL in
//! the schema by leaving its transaction open. The statement therefore locks only the affected
//! role's entries and records the change here. The transaction sees it as an overlay on the
//! catalog, and locks and writes the descriptor during its commit.

use std::collections::BTreeMap;

use cairn_kv::boxed;
use cairn_sql_catalog::privilege::DefaultPrivileges;
use cairn_sql_catalog::{Catalog, Descriptor, FIRST_USER_OID};
use cairn_sql_types::{Oid, Result};
use cairn_txn::LockStrength;

use crate::{Ddl, name_lock};

/// The complete new entries for each pair of (schema or database, creating role).
#[derive(Clone, Debug, Default)]
pub struct PendingDefaultPrivileges(BTreeMap<(Oid, Oid), Vec<DefaultPrivileges>>);

impl PendingDefaultPrivileges {
    /// Returns whether nothing is left to write.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Applies the changes to `catalog`. Idempotent; ignores dropped schemas.
    pub(crate) fn overlay(&self, catalog: &mut Catalog) {
        for ((holder, role), entries) in &self.0 {
            let Some(mut holder) = catalog.get(*holder).cloned() else { continue };
            let all = holder.default_privileges_mut().expect("the holder is a schema or database");
            all.retain(|entry| entry.role != *role);
            all.extend(entries.iter().cloned());
            all.sort_by_key(|entry| entry.id);
            catalog.put(holder);
        }
    }
}

impl Ddl<'_> {
    /// Locks and returns the default privileges of `role` in `holder`, a schema or database.
    pub(crate) async fn default_privileges_for_update(
        &mut self,
        holder: Oid,
        role: Oid,
    ) -> Result<Vec<DefaultPrivileges>> {
        // Identifiers cannot contain a zero byte, so this key is no object's name.
        self.txn.lock(&name_lock(holder, &format!("\0{role}")), LockStrength::Exclusive).await?;
        self.node.refresh_catalog_for(self.txn).await?;
        let catalog = self.catalog();
        let entries = catalog.get(holder).into_iter().flat_map(Descriptor::default_privileges);
        Ok(entries.filter(|entry| entry.role == role).cloned().collect())
    }

    /// Replaces the entries that [`Ddl::default_privileges_for_update`] returned.
    pub(crate) async fn set_default_privileges(
        &mut self,
        holder: Oid,
        role: Oid,
        entries: Vec<DefaultPrivileges>,
    ) -> Result<()> {
        let grantees = entries.iter().flat_map(|entry| &entry.acl).map(|item| item.grantee);
        let droppable: Vec<Oid> = grantees.chain([role]).filter(|id| *id >= FIRST_USER_OID).collect();
        self.lock_referenced_roles(&droppable).await?;
        self.changes.default_privileges.0.insert((holder, role), entries);
        self.changes.count += 1;
        Ok(())
    }

    /// Writes the pending changes. No user code may run between this call and the commit.
    #[boxed]
    pub async fn write_default_privileges(&mut self) -> Result<()> {
        self.strength = LockStrength::ShareUpdateExclusive;
        let mut holders: Vec<Oid> = self.changes.default_privileges.0.keys().map(|key| key.0).collect();
        holders.dedup();
        for holder in holders {
            // The result is the latest descriptor with the overlay applied.
            if let Some(holder) = self.lock_object(holder).await? {
                self.put_object(holder).await?;
            }
        }
        self.changes.default_privileges.0.clear();
        self.changes.count += 1;
        Ok(())
    }
}
