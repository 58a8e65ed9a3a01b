//! Pending changes from ALTER ROLE … IN DATABASE … SET.
//!
//! These settings are stored in the descriptor of the database, yet every role may change its own.
//! If the statement locked that descriptor, any role could block DDL on the database by leaving its
//! transaction open. The transaction therefore sees the changes as an overlay on the catalog, and
//! locks and writes the descriptor during its commit. For each parameter, the last commit wins.

use std::collections::{BTreeMap, BTreeSet};

use cairn_kv::boxed;
use cairn_sql_catalog::{Catalog, DatabaseDesc, Descriptor};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};
use cairn_txn::LockStrength;

use crate::Ddl;

/// Limit on the names and values of one role's settings in one database. Without it, any role could
/// fill the descriptor, after which GRANT and ALTER DATABASE would fail.
const MAX_SETTINGS_BYTES: usize = 64 << 10;

/// A role, a parameter name and its new value. `None` resets the parameter.
type Assignment = (Oid, String, Option<String>);

/// The assignments for each database, in statement order.
#[derive(Clone, Debug, Default)]
pub struct PendingRoleSettings(BTreeMap<Oid, Vec<Assignment>>);

impl PendingRoleSettings {
    /// Returns whether nothing is left to write.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records a statement that changes the settings of `database` to `new`. `name` is the
    /// canonical name of its parameter, or `None` for RESET ALL.
    pub(crate) fn record(
        &mut self,
        database: &DatabaseDesc,
        role: Oid,
        name: Option<&str>,
        new: &[(Oid, String, String)],
    ) {
        let names: Vec<&str> = match name {
            Some(name) => vec![name],
            None => {
                database.settings.iter().filter(|old| !new.contains(old)).map(|old| old.1.as_str()).collect()
            }
        };
        for name in names {
            let entry = new.iter().find(|(of, other, _)| *of == role && other == name);
            let assignments = self.0.entry(database.id).or_default();
            assignments.retain(|(of, other, _)| *of != role || other != name);
            assignments.push((role, name.to_owned(), entry.map(|(_, _, value)| value.clone())));
        }
    }

    /// Fails with 54000 if a role with a pending SET in `database` exceeds the size limit in
    /// `settings`, which must include the pending changes.
    pub(crate) fn check_size(&self, database: Oid, settings: &[(Oid, String, String)]) -> Result<()> {
        let assignments = self.0.get(&database).into_iter().flatten();
        let roles: BTreeSet<Oid> =
            assignments.filter(|(_, _, value)| value.is_some()).map(|(role, ..)| *role).collect();
        for role in roles {
            let own = settings.iter().filter(|(of, ..)| *of == role);
            let bytes: usize = own.map(|(_, name, value)| name.len() + value.len()).sum();
            if bytes > MAX_SETTINGS_BYTES {
                let message = format!("settings of a role in one database exceed {MAX_SETTINGS_BYTES} bytes");
                return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
            }
        }
        Ok(())
    }

    /// Applies the changes to `catalog`. Idempotent; ignores dropped databases and roles.
    pub(crate) fn overlay(&self, catalog: &mut Catalog) {
        for (id, assignments) in &self.0 {
            let Some(database) = catalog.get(*id).and_then(Descriptor::as_database) else { continue };
            let mut database = DatabaseDesc::clone(database);
            for (role, name, value) in assignments {
                database.settings.retain(|(of, other, _)| of != role || other != name);
                if let Some(value) = value
                    && catalog.roles.get(*role).is_some()
                {
                    database.settings.push((*role, name.clone(), value.clone()));
                }
            }
            catalog.put(database);
        }
    }
}

impl Ddl<'_> {
    /// Writes the pending changes. No user code may run between this call and the commit.
    #[boxed]
    pub async fn write_role_settings(&mut self) -> Result<()> {
        self.strength = LockStrength::ShareUpdateExclusive;
        let databases: Vec<Oid> = self.changes.role_settings.0.keys().copied().collect();
        for id in databases {
            // The result is the latest descriptor with the overlay applied.
            if let Some(database) = self.lock_as(id, Descriptor::as_database).await? {
                // Concurrent transactions may have added settings since the statement's check.
                self.changes.role_settings.check_size(id, &database.settings)?;
                self.put_object(Descriptor::from(&database)).await?;
            }
        }
        self.changes.role_settings.0.clear();
        self.changes.count += 1;
        Ok(())
    }
}
