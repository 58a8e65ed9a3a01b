//! CREATE, ALTER and DROP DATABASE, and the commands that set session defaults (ALTER ROLE … SET
//! and ALTER SYSTEM).
//!
//! A new database consists of a descriptor and a copy of its template's contents
//! ([`crate::template`]). CREATE and DROP DATABASE each run in their own transaction.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::role::{check_signal, permission_denied};
use cairn_sql_catalog::rowenc::bucket::IndexStorage;
use cairn_sql_catalog::rowenc::{large_object, object_lock};
use cairn_sql_catalog::settings::{Settings, flatten};
use cairn_sql_catalog::{Catalog, DatabaseDesc, Descriptor};
use cairn_sql_parser::ast::{
    AlterDatabase, CreateDatabase, DatabaseChange, DatabaseOptions, DropDatabase, Ident, NamespaceChange,
    RoleName, SettingDefault,
};
use cairn_sql_types::{Result, SqlError, SqlState};
use cairn_txn::LockStrength;

use crate::Ddl;
use crate::security::role_settings::change_settings;

/// The sessions of the cluster, for commands that require a database to be unused.
pub trait SessionRegistry: Sync {
    /// Returns the user of each session that is connected to `database`, on any node. If
    /// `terminate_remote` is set, the other nodes first signal those sessions to terminate.
    fn connected_users<'a>(&'a self, database: &'a str, terminate_remote: bool)
    -> BoxFuture<'a, Vec<String>>;

    /// Signals this node's sessions that are connected to `database` to terminate.
    fn terminate_local(&self, database: &str);

    /// Returns the locality of each node that responds.
    fn live_localities(&self) -> Vec<String>;
}

impl Ddl<'_> {
    /// Executes CREATE DATABASE.
    #[boxed]
    pub async fn create_database(&mut self, new: &CreateDatabase) -> Result<()> {
        let current = self.acting.current.clone();
        self.check_createdb("create")?;
        let name = &new.name.name;
        let owner = match &new.owner {
            Some(owner) => self.resolve_role(owner)?,
            None => current.clone(),
        };
        self.catalog().check_can_set_role(current.id, owner.id)?;
        let template = new.template.as_deref().unwrap_or("template1");
        let catalog = self.cluster_catalog();
        let Some(source) = catalog.database_named(template) else {
            let message = format!("template database \"{template}\" does not exist");
            return Err(SqlError::new(SqlState::INVALID_CATALOG_NAME, message));
        };
        if !source.is_template && !self.owns(source) {
            return Err(permission_denied(format!("permission denied to copy database \"{template}\"")));
        }
        self.lock_referenced(source.id).await?;
        if !self.lock_name(0, name).await? {
            return Err(duplicate_database(name));
        }
        let id = self.node.new_oid().await?;
        let tablespace = match &new.tablespace {
            Some(name) => self.use_tablespace(name, 0).await?,
            None => self.lock_tablespace(source.tablespace).await.map(|()| source.tablespace)?,
        };
        let database = DatabaseDesc {
            tablespace,
            is_template: new.options.is_template.unwrap_or(false),
            allows_connections: new.options.allows_connections.unwrap_or(true),
            connection_limit: new.options.connection_limit.unwrap_or(-1),
            locale: crate::collation::database_locale(&new.locale, &source.locale)?,
            plpgsql_comment: source.plpgsql_comment.clone(),
            ..DatabaseDesc::new(id, name, owner.id)
        };
        self.copy_database(source.id, database).await
    }

    /// Executes ALTER DATABASE.
    #[boxed]
    pub async fn alter_database(&mut self, alter: &AlterDatabase) -> Result<()> {
        let name = &alter.name.name;
        let database = self.lock_owned_database(name).await?;
        let mut changed = (*database).clone();
        match &alter.change {
            DatabaseChange::Namespace(NamespaceChange::RenameTo(to)) => {
                self.check_createdb("rename")?;
                if database.id == self.catalog().database {
                    let message = "current database cannot be renamed";
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
                }
                if !self.lock_name(0, &to.name).await? {
                    return Err(duplicate_database(&to.name));
                }
                self.await_sessions(name, false).await?;
                changed.name = to.name.clone();
            }
            DatabaseChange::Namespace(NamespaceChange::OwnerTo(role)) => {
                let changed = self.with_new_owner(&Descriptor::from(&database), role)?;
                if changed.owner != database.owner {
                    self.check_createdb("change owner of")?;
                }
                return self.put_object(changed).await;
            }
            DatabaseChange::SetTablespace(name) => {
                changed.tablespace = self.move_database(&database, name).await?
            }
            DatabaseChange::Options(options) => {
                let DatabaseOptions { is_template, allows_connections, connection_limit } = options;
                changed.is_template = is_template.unwrap_or(changed.is_template);
                changed.allows_connections = allows_connections.unwrap_or(changed.allows_connections);
                changed.connection_limit = connection_limit.unwrap_or(changed.connection_limit);
            }
            DatabaseChange::Setting(setting) => {
                self.check_setting_privilege(setting)?;
                change_settings(&mut changed.settings, setting, &self.acting.current)?;
            }
        }
        self.put_object(changed).await
    }

    /// Executes ALTER ROLE … SET, for one database or for all.
    pub(crate) async fn set_for_role(
        &mut self,
        role: Option<&RoleName>,
        database: Option<&Ident>,
        setting: &SettingDefault,
    ) -> Result<()> {
        let role = role.map(|role| self.resolve_alterable_role(role)).transpose()?;
        if let Some(role) = role.as_ref().filter(|role| role.id != self.acting.current.id) {
            self.check_administers(role, "alter")?;
        }
        match (role, database) {
            (Some(role), Some(database)) => {
                self.lock_referenced_roles(&[role.id]).await?;
                let found = self.catalog().database_named(&database.name).cloned();
                let database = found.ok_or_else(|| undefined_database(&database.name))?;
                self.check_setting_privilege(setting)?;
                self.set_for_role_in(database.id, role.id, setting).await
            }
            (None, Some(database)) => {
                let change = DatabaseChange::Setting(setting.clone());
                self.alter_database(&AlterDatabase { name: database.clone(), change }).await
            }
            (Some(role), None) => {
                self.check_setting_privilege(setting)?;
                self.update_role(role.id, |ddl, role| {
                    change_settings(&mut role.settings, setting, &ddl.acting.current)
                })
                .await
            }
            (None, None) => {
                if !self.acting.current.is_superuser {
                    return Err(permission_denied("permission denied to alter setting")
                        .detail("Only roles with the SUPERUSER attribute may alter settings globally."));
                }
                Err(SqlError::unsupported("setting a parameter for all roles in all databases")
                    .hint("Use ALTER SYSTEM."))
            }
        }
    }

    /// Executes ALTER SYSTEM. Fails with 42501 unless the current role is a superuser.
    pub(crate) async fn alter_system(&mut self, change: &SettingDefault) -> Result<()> {
        let mut row = self.catalog().roles.cluster().clone();
        let Some(name) = change.name.as_deref().map(Settings::canonical_name) else {
            self.acting.require_superuser("permission denied to perform ALTER SYSTEM RESET ALL")?;
            row.settings.clear();
            return self.put_role(row).await;
        };
        if !self.acting.current.is_superuser {
            return Err(permission_denied(format!("permission denied to set parameter \"{name}\"")));
        }
        let value = change.value.as_ref().map(|values| flatten(name, values));
        Settings::check_cluster_setting(name, value.as_deref())?;
        row.settings.retain(|(other, _)| other != name);
        row.settings.extend(value.map(|value| (name.to_owned(), value)));
        self.put_role(row).await
    }

    /// Fails unless the current role has CREATEDB. `verb` is the verb for the error message.
    fn check_createdb(&self, verb: &str) -> Result<()> {
        let current = &self.acting.current;
        let is_allowed = current.is_superuser || current.creates_databases;
        if is_allowed {
            Ok(())
        } else {
            Err(permission_denied(format!("permission denied to {verb} database")))
        }
    }

    /// Checks that the current role may set this parameter. Session defaults are applied at login
    /// without a further privilege check.
    fn check_setting_privilege(&self, setting: &SettingDefault) -> Result<()> {
        let is_superuser = || self.acting.current.is_superuser;
        setting.name.iter().try_for_each(|name| Settings::check_privilege(name, is_superuser))
    }

    /// Executes DROP DATABASE.
    #[boxed]
    pub async fn drop_database(&mut self, drop: &DropDatabase) -> Result<()> {
        let name = &drop.name.name;
        if self.catalog().database_named(name).is_none() && drop.if_exists {
            self.notice(SqlState::SUCCESS, format!("database \"{name}\" does not exist, skipping"));
            return Ok(());
        }
        let database = self.lock_owned_database(name).await?;
        if database.is_template {
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, "cannot drop a template database"));
        }
        if database.id == self.catalog().database {
            return Err(SqlError::new(SqlState::OBJECT_IN_USE, "cannot drop the currently open database"));
        }
        crate::subscription::check_no_subscriptions(&database)?;
        self.await_sessions(name, drop.force).await?;
        self.drop_index_data(IndexStorage::plain(large_object::storage_index_id(database.id))).await?;
        let mut removed = BTreeSet::new();
        loop {
            // Sessions on other nodes may still be creating objects. Creating one locks its schema,
            // and creating a schema locks the database, so repeating until nothing is left catches
            // them all.
            let catalog = self.cluster_catalog();
            let all = catalog.all().filter(|object| catalog.database_of(object) == database.id);
            let remaining: Vec<_> = all.filter(|object| !removed.contains(&object.id)).cloned().collect();
            if remaining.is_empty() {
                return Ok(());
            }
            for object in remaining {
                self.txn.lock(&object_lock(object.id), LockStrength::SchemaChange).await?;
                removed.insert(object.id);
                self.node.refresh_catalog_for(self.txn).await?;
                if let Some(object) = self.cluster_catalog().get(object.id) {
                    self.remove_object(object).await?;
                }
            }
        }
    }

    /// Returns the transaction's catalog with the objects of all databases.
    pub(crate) fn cluster_catalog(&self) -> Arc<Catalog> {
        self.changes.apply(&self.node.catalog())
    }

    /// Locks a database, and checks that the current role owns it.
    async fn lock_owned_database(&mut self, name: &str) -> Result<Arc<DatabaseDesc>> {
        let found = self.catalog().database_named(name).map(|found| found.id);
        let found = found.ok_or_else(|| undefined_database(name))?;
        self.lock_owned_as(found, Descriptor::as_database).await?.ok_or_else(|| undefined_database(name))
    }

    /// Waits up to 5 s for all sessions to leave a database. With `force`, terminates them.
    async fn await_sessions(&self, name: &str, force: bool) -> Result<()> {
        let runtime = self.node.db().store().env().runtime.clone();
        let (mut terminating, mut polls) = (false, 0);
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
            if polls < MAX_SESSION_POLLS {
                polls += 1;
                runtime.sleep(SESSION_POLL_INTERVAL).await;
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

/// Interval and number of the checks for whether all sessions have left a database.
const SESSION_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_SESSION_POLLS: u32 = 50;

fn undefined_database(name: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_CATALOG_NAME, format!("database \"{name}\" does not exist"))
}

pub(crate) fn duplicate_database(name: &str) -> SqlError {
    SqlError::new(SqlState(*b"42P04"), format!("database \"{name}\" already exists"))
}
