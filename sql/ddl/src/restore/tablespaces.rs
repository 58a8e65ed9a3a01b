//! The tablespaces of a restore. They are matched by name, and an existing one keeps its placement.
//! Missing ones are created before any row is loaded, because their numbers are part of the keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::descriptor::tablespace::{PG_DEFAULT, TablespaceDesc};
use cairn_sql_catalog::{Catalog, Descriptor, store};
use cairn_sql_exec::ExecEnv;
use cairn_sql_types::{Oid, Result};
use cairn_txn::cluster_version::TABLESPACES;
use cairn_txn::{LockStrength, Txn};

use super::{ReservedOids, RestoreScope, Selection};
use crate::SchemaChanges;
use crate::tablespace::tablespace_names_lock;
use crate::version_gate::require_version;

impl Selection {
    /// Writes the tablespaces that the target lacks in `txn`, owned by the bootstrap superuser.
    /// Returns the changes to publish at its commit.
    #[boxed]
    pub async fn create_tablespaces(
        &self,
        node: &ExecEnv,
        txn: &mut Txn,
        reserved: &ReservedOids,
    ) -> Result<SchemaChanges> {
        let mut changes = SchemaChanges::default();
        for old in self.tablespaces() {
            require_version(node, TABLESPACES, "restoring a tablespace")?;
            txn.lock(&tablespace_names_lock(), LockStrength::Exclusive).await?;
            node.refresh_catalog(&txn.options.cancel).await?;
            let target = changes.apply(&node.catalog());
            if target.stored_tablespaces().any(|existing| existing.name == old.name) {
                continue;
            }
            let position = self.oids().binary_search(&old.id).ok().filter(|_| !reserved.keeps_originals);
            let id = position.map_or(old.id, |position| reserved.first + position as Oid);
            let number = if id == PG_DEFAULT { 0 } else { target.free_tablespace_number()? };
            node.db().isolate_tablespace(number, &txn.options.cancel).await?;
            let placement = old.placement.clone();
            let new =
                Descriptor::from(TablespaceDesc { placement, ..TablespaceDesc::new(id, &old.name, number) });
            store::write(txn, &new).await?;
            changes.descriptors.insert(id, Some(new));
            changes.count += 1;
        }
        Ok(changes)
    }

    /// Returns the tablespaces of the backup that the target needs.
    pub(super) fn tablespaces(&self) -> Vec<Arc<TablespaceDesc>> {
        let is_used =
            |number: u8| number != 0 && self.objects.values().any(|object| object.tablespace() == number);
        let is_cluster = matches!(self.scope, RestoreScope::Cluster);
        self.source
            .stored_tablespaces()
            .filter(|found| is_cluster || is_used(found.number))
            .cloned()
            .collect()
    }

    /// Returns the tablespace of `target` for each that it needs, by its number in the backup.
    /// Fails with 42704 if one has been dropped.
    pub(super) fn match_tablespaces(&self, target: &Catalog) -> Result<BTreeMap<u8, Arc<TablespaceDesc>>> {
        self.tablespaces().iter().map(|old| Ok((old.number, target.tablespace_named(&old.name)?))).collect()
    }
}
