//! CREATE, ALTER and DROP DATABASE.
//!
//! A database is a descriptor, and what it has of its template ([`super::template`]). Each of these statements is a transaction of its own.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::seam::BoxFuture;
use cairn_txn::LockStrength;

use super::Ddl;
use super::schema::namespace;
use crate::ast::{
    AlterDatabase, CreateDatabase, DatabaseChange, DatabaseOptions, DropDatabase, Ident, NamespaceChange,
    RoleName, SettingDefault,
};
use crate::catalog::{Catalog, DatabaseDesc, RelationKind, TableDesc};
use crate::role::check_signal;
use crate::role::{Role, denied};
use crate::settings::{Context, Settings, flatten};
use crate::storage::large_object;
use crate::storage::object_lock;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

/// The sessions of the cluster, for commands that require a database to be unused.
pub trait SessionRegistry: Sync {
    /// Returns the user of each session that is connected to `database`, on any node. If
    /// `terminate_remote` is set, the other nodes first signal those sessions to terminate.
    fn connected_users<'a>(&'a self, database: &'a str, terminate_remote: bool)
    -> BoxFuture<'a, Vec<String>>;

    /// Signals this node's sessions that are connected to `database` to terminate.
    fn terminate_local(&self, database: &str);
}

impl Ddl<'_> {
    /// CREATE DATABASE.
    pub async fn create_database(&mut self, new: &CreateDatabase) -> Result<()> {
        let current = self.acting.current.clone();
        self.must_create_databases("create")?;
        let name = &new.name.name;
        let owner = match &new.owner {
            Some(owner) => self.named(owner)?,
            None => current.clone(),
        };
        if !self.catalog().acts_for(current.id, owner.id) {
            return Err(denied(format!("must be member of role \"{}\"", owner.name)));
        }
        let template = new.template.as_deref().unwrap_or("template1");
        let catalog = self.whole_catalog();
        let Some(source) = catalog.database_named(template) else {
            let message = format!("template database \"{template}\" does not exist");
            return Err(SqlError::new(SqlState::INVALID_CATALOG_NAME, message));
        };
        if !source.database.as_ref().is_some_and(|described| described.is_template) && !self.owns(source) {
            return Err(denied(format!("permission denied to copy database \"{template}\"")));
        }
        self.hold(source.id).await?;
        if !self.lock_name(0, name).await? {
            return Err(database_exists(name));
        }
        let id = self.node.new_oid().await?;
        let database = DatabaseDesc {
            is_template: new.options.is_template.unwrap_or(false),
            allows_connections: new.options.allows_connections.unwrap_or(true),
            connection_limit: new.options.connection_limit.unwrap_or(-1),
            settings: Vec::new(),
            plpgsql_comment: source.database.as_ref().and_then(|source| source.plpgsql_comment.clone()),
        };
        let described = namespace(id, 0, name, RelationKind::Database, owner.id);
        Box::pin(self.copy_database(source.id, TableDesc { database: Some(database), ..described })).await
    }

    /// ALTER DATABASE.
    pub async fn alter_database(&mut self, alter: &AlterDatabase) -> Result<()> {
        let name = &alter.name.name;
        let database = self.own_database(name).await?;
        let mut changed = (*database).clone();
        match &alter.change {
            DatabaseChange::Namespace(NamespaceChange::RenameTo(to)) => {
                self.must_create_databases("rename")?;
                if database.id == self.catalog().database {
                    let message = "current database cannot be renamed";
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
                }
                if !self.lock_name(0, &to.name).await? {
                    return Err(database_exists(&to.name));
                }
                self.await_sessions(name, false).await?;
                changed.name = to.name.clone();
            }
            DatabaseChange::Namespace(NamespaceChange::OwnerTo(role)) => {
                changed = self.owned_by(&database, role)?;
                if changed.owner != database.owner {
                    self.must_create_databases("change owner of")?;
                }
            }
            DatabaseChange::Options(options) => {
                let described = changed.database.get_or_insert_default();
                let DatabaseOptions { is_template, allows_connections, connection_limit } = options;
                described.is_template = is_template.unwrap_or(described.is_template);
                described.allows_connections = allows_connections.unwrap_or(described.allows_connections);
                described.connection_limit = connection_limit.unwrap_or(described.connection_limit);
            }
            DatabaseChange::Setting(setting) => {
                self.may_choose(setting)?;
                let described = changed.database.get_or_insert_default();
                change_settings(&mut described.settings, 0, setting, &self.acting.current)?;
            }
        }
        self.put(changed).await?;
        Ok(())
    }

    /// ALTER ROLE … SET, for sessions in one database or in each.
    pub(super) async fn set_for_role(
        &mut self,
        role: Option<&RoleName>,
        database: Option<&Ident>,
        setting: &SettingDefault,
    ) -> Result<()> {
        let role = role.map(|role| self.changeable(role)).transpose()?;
        if role.as_ref().is_some_and(|role| role.is_superuser) {
            self.acting.must_be_superuser("must be superuser to alter superusers")?;
        } else if role.as_ref().is_none_or(|role| role.id != self.acting.current.id)
            && !self.acting.current.is_superuser
            && !self.acting.current.creates_roles
        {
            return Err(denied("permission denied"));
        }
        self.may_choose(setting)?;
        match (role, database) {
            (role, Some(database)) => {
                let database = self.own_database(&database.name).await?;
                if let Some(role) = &role {
                    self.hold_roles(&[role.id]).await?;
                }
                let mut changed = (*database).clone();
                let described = changed.database.get_or_insert_default();
                change_settings(
                    &mut described.settings,
                    role.map_or(0, |role| role.id),
                    setting,
                    &self.acting.current,
                )?;
                self.put(changed).await?;
                Ok(())
            }
            (Some(role), None) => {
                self.update_role(role.id, |ddl, role| {
                    change_settings(&mut role.settings, 0, setting, &ddl.acting.current)
                })
                .await
            }
            (None, None) => {
                Err(SqlError::unsupported("a setting of all roles in all databases")
                    .hint("Use ALTER SYSTEM."))
            }
        }
    }

    /// Executes ALTER SYSTEM. Fails with 42501 unless the current role is a superuser.
    pub(super) async fn alter_system(&mut self, change: &SettingDefault) -> Result<()> {
        let mut row = self.catalog().roles.cluster().clone();
        let Some(name) = change.name.as_deref().map(Settings::canonical_name) else {
            self.acting.must_be_superuser("permission denied to perform ALTER SYSTEM RESET ALL")?;
            row.settings.clear();
            return self.put_role(row).await;
        };
        if !self.acting.current.is_superuser {
            return Err(denied(format!("permission denied to set parameter \"{name}\"")));
        }
        let value = change.value.as_ref().map(|values| flatten(name, values));
        Settings::check_cluster_setting(name, value.as_deref())?;
        row.settings.retain(|(_, other, _)| other != name);
        row.settings.extend(value.map(|value| (0, name.to_owned(), value)));
        // PostgreSQL also updates open sessions when it reloads its configuration.
        if Settings::context(name) != Some(Context::Cluster) {
            self.notice(
                SqlState::SUCCESS,
                format!("the new value of \"{name}\" applies to new sessions only"),
            );
        }
        self.put_role(row).await
    }

    /// Fails for a role without CREATEDB, which is about to do something to a database.
    fn must_create_databases(&self, what: &str) -> Result<()> {
        let current = &self.acting.current;
        let may = current.is_superuser || current.creates_databases;
        if may { Ok(()) } else { Err(denied(format!("permission denied to {what} database"))) }
    }

    /// Fails for a setting that only superusers change: sessions begin with it without being asked.
    fn may_choose(&self, setting: &SettingDefault) -> Result<()> {
        let is_superuser = || self.acting.current.is_superuser;
        setting.name.iter().try_for_each(|name| Settings::check_right(name, is_superuser))
    }

    /// DROP DATABASE.
    pub async fn drop_database(&mut self, drop: &DropDatabase) -> Result<()> {
        let name = &drop.name.name;
        if self.catalog().database_named(name).is_none() && drop.if_exists {
            self.notice(SqlState::SUCCESS, format!("database \"{name}\" does not exist, skipping"));
            return Ok(());
        }
        let database = self.own_database(name).await?;
        if database.database.as_ref().is_some_and(|described| described.is_template) {
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, "cannot drop a template database"));
        }
        if database.id == self.catalog().database {
            return Err(SqlError::new(SqlState::OBJECT_IN_USE, "cannot drop the currently open database"));
        }
        self.await_sessions(name, drop.force).await?;
        self.drop_index_data(large_object::home(database.id)).await?;
        let mut removed = BTreeSet::new();
        loop {
            // Sessions of other nodes may be in it: who makes something there holds its schema, and that the database.
            let catalog = self.whole_catalog();
            let all = catalog.all().filter(|object| catalog.database_of(object) == database.id);
            let left: Vec<_> = all.filter(|object| !removed.contains(&object.id)).cloned().collect();
            if left.is_empty() {
                return Ok(());
            }
            for object in left {
                self.txn.lock(&object_lock(object.id), LockStrength::SchemaChange).await?;
                removed.insert(object.id);
                self.node.catch_up_with(self.txn).await?;
                if let Some(object) = self.whole_catalog().get(object.id) {
                    self.remove_object(object).await?;
                }
            }
        }
    }

    /// The catalog with what other databases hold.
    pub(super) fn whole_catalog(&self) -> Arc<Catalog> {
        self.changes.apply(&self.node.catalog())
    }

    /// Locks a database that the current role may change.
    async fn own_database(&mut self, name: &str) -> Result<Arc<TableDesc>> {
        let found = self.catalog().database_named(name).map(|found| found.id);
        let found = found.ok_or_else(|| no_database(name))?;
        self.lock_own(found).await?.ok_or_else(|| no_database(name))
    }

    /// Waits for a while until no session is in a database, or has them end.
    async fn await_sessions(&self, name: &str, force: bool) -> Result<()> {
        let runtime = self.node.db().store().env().runtime.clone();
        let (mut terminating, mut looks) = (false, 0);
        loop {
            let users = self.sessions.connected_users(name, terminating).await;
            let count = users.len();
            if count == 0 {
                return Ok(());
            }
            if force && !terminating {
                for user in &users {
                    check_signal(&self.catalog().roles, &self.acting.current, user, true)?;
                }
                terminating = true;
            }
            if terminating {
                self.sessions.terminate_local(name);
            }
            if looks < PATIENCE {
                looks += 1;
                runtime.sleep(LOOK_EVERY).await;
                continue;
            }
            let detail = match count {
                1 => "There is 1 other session using the database.".to_owned(),
                count => format!("There are {count} other sessions using the database."),
            };
            let message = format!("database \"{name}\" is being accessed by other users");
            return Err(SqlError::new(SqlState::OBJECT_IN_USE, message).detail(detail));
        }
    }
}

/// How often it is looked whether sessions have left a database, and how many times.
const LOOK_EVERY: Duration = Duration::from_millis(100);
const PATIENCE: u32 = 50;

/// SET or RESET among settings by role.
fn change_settings(
    settings: &mut Vec<(Oid, String, String)>,
    role: Oid,
    change: &SettingDefault,
    by: &Role,
) -> Result<()> {
    let Some(name) = &change.name else {
        // RESET ALL must not lift a limit that a superuser has set.
        settings
            .retain(|(of, name, _)| *of != role || Settings::check_right(name, || by.is_superuser).is_err());
        return Ok(());
    };
    let name = Settings::canonical_name(name).to_owned();
    settings.retain(|(of, other, _)| *of != role || *other != name);
    if let Some(values) = &change.value {
        let value = flatten(&name, values);
        // It must be one that sessions can begin with.
        Settings::new("").set(&name, Some(&value), false)?;
        settings.push((role, name, value));
    }
    Ok(())
}

fn no_database(name: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_CATALOG_NAME, format!("database \"{name}\" does not exist"))
}

fn database_exists(name: &str) -> SqlError {
    SqlError::new(SqlState(*b"42P04"), format!("database \"{name}\" already exists"))
}
