//! Session defaults, and the pending changes from ALTER ROLE … IN DATABASE … SET.
//!
//! Every role may change its own settings in any database. If the statement took the locks for its
//! row, an open transaction could keep an administrator from changing those settings or dropping
//! the database. The transaction therefore sees the changes as an overlay on the catalog, and locks
//! and writes the row during its commit. For each parameter, the last commit wins.

use std::collections::BTreeMap;

use cairn_kv::boxed;
use cairn_sql_catalog::Catalog;
use cairn_sql_catalog::descriptor::role_settings::RoleSettingsDesc;
use cairn_sql_catalog::role::Role;
use cairn_sql_catalog::rowenc::object_lock;
use cairn_sql_catalog::settings::{Settings, flatten};
use cairn_sql_parser::ast::SettingDefault;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};
use cairn_txn::LockStrength;

use crate::Ddl;

/// Limit on the names and values in one list of settings. Every node keeps them in memory, and the
/// row of a role or database must have room for an administrator's changes.
const MAX_SETTINGS_BYTES: usize = 64 << 10;

/// The pending changes by database and role.
#[derive(Clone, Debug, Default)]
pub struct PendingRoleSettings(BTreeMap<(Oid, Oid), PendingRow>);

#[derive(Clone, Debug)]
struct PendingRow {
    /// The OID of the row, unless one exists at the commit.
    new_id: Oid,
    /// Parameter names and new values, in statement order. `None` resets the parameter.
    assignments: Vec<(String, Option<String>)>,
}

impl PendingRoleSettings {
    /// Returns whether nothing is left to write.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Applies the changes to `catalog`. Idempotent; ignores dropped databases and roles.
    pub(crate) fn overlay(&self, catalog: &mut Catalog) {
        for (&(database, role), pending) in &self.0 {
            let Some(role) = catalog.get(database).and(catalog.roles.get(role)) else { continue };
            let mut row = match catalog.role_settings(database, role.id) {
                Some(row) => RoleSettingsDesc::clone(row),
                None => RoleSettingsDesc::new(pending.new_id, database, role),
            };
            for (name, value) in &pending.assignments {
                row.settings.retain(|(other, _)| other != name);
                row.settings.extend(value.clone().map(|value| (name.clone(), value)));
            }
            catalog.put(row);
        }
    }
}

impl Ddl<'_> {
    /// Records a change to the settings of `role`, which must be locked against DROP ROLE.
    pub(crate) async fn set_for_role_in(
        &mut self,
        database: Oid,
        role: Oid,
        change: &SettingDefault,
    ) -> Result<()> {
        let catalog = self.catalog();
        let old = catalog.role_settings(database, role).map_or(&[][..], |row| &row.settings);
        let mut new = old.to_vec();
        change_settings(&mut new, change, &self.acting.current)?;
        let names: Vec<&str> = match &change.name {
            Some(name) => vec![Settings::canonical_name(name)],
            None => old.iter().filter(|old| !new.contains(old)).map(|(name, _)| name.as_str()).collect(),
        };
        let empty = PendingRow { new_id: self.node.new_oid().await?, assignments: Vec::new() };
        let pending = self.changes.role_settings.0.entry((database, role)).or_insert(empty);
        for name in names {
            let value = new.iter().find(|(other, _)| other == name).map(|(_, value)| value.clone());
            pending.assignments.retain(|(other, _)| other != name);
            pending.assignments.push((name.to_owned(), value));
        }
        self.changes.count += 1;
        Ok(())
    }

    /// Writes the pending changes. No user code may run between this call and the commit.
    #[boxed]
    pub async fn write_role_settings(&mut self) -> Result<()> {
        self.strength = LockStrength::ShareUpdateExclusive;
        for ((database, role), pending) in self.changes.role_settings.0.clone() {
            self.txn.lock(&object_lock(database), LockStrength::AccessShare).await?;
            self.lock_name(database, &format!("\0settings {role}")).await?;
            // This is the latest row with the overlay applied.
            let Some(row) = self.catalog().role_settings(database, role).cloned() else { continue };
            self.lock_object(row.id).await?;
            // Concurrent transactions may have added settings since the statement's check.
            if pending.assignments.iter().any(|(_, value)| value.is_some()) {
                check_size(&row.settings)?;
            }
            match row.settings.is_empty() {
                true => self.remove(&row).await?,
                false => self.put_object(row).await?,
            }
        }
        self.changes.role_settings.0.clear();
        self.changes.count += 1;
        Ok(())
    }

    /// Removes the settings in all databases of a role that DROP ROLE has locked.
    pub(crate) async fn drop_role_settings(&mut self, role: Oid) -> Result<()> {
        let catalog = self.catalog();
        for database in catalog.databases() {
            if let Some(row) = catalog.role_settings(database.id, role) {
                self.lock_object(row.id).await?;
                self.remove(row).await?;
            }
        }
        Ok(())
    }
}

/// Applies SET, RESET or RESET ALL to a list of names and values. Fails if the value is invalid, or
/// with 54000 if the list would be too large.
pub(crate) fn change_settings(
    settings: &mut Vec<(String, String)>,
    change: &SettingDefault,
    current_role: &Role,
) -> Result<()> {
    let Some(name) = &change.name else {
        // RESET ALL must not lift a limit that a superuser has set.
        settings.retain(|(name, _)| Settings::check_privilege(name, || current_role.is_superuser).is_err());
        return Ok(());
    };
    let name = Settings::canonical_name(name).to_owned();
    settings.retain(|(other, _)| *other != name);
    let Some(values) = &change.value else { return Ok(()) };
    let value = flatten(&name, values);
    // Validate the value, so that it cannot fail at login.
    Settings::new("").set(&name, Some(&value), false)?;
    settings.push((name, value));
    check_size(settings)
}

fn check_size(settings: &[(String, String)]) -> Result<()> {
    if settings.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > MAX_SETTINGS_BYTES {
        let message = format!("settings of a role or database exceed {MAX_SETTINGS_BYTES} bytes");
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    Ok(())
}
