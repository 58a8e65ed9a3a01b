//! Who a session is: logging in, SET ROLE, SET SESSION AUTHORIZATION.

use std::sync::Arc;

use cairn_txn::CancelToken;

use super::{Derived, Session, SqlNode};
use crate::catalog::dependency::Part;
use crate::catalog::privilege::Rights;
use crate::catalog::{Catalog, TableDesc};
use crate::role::{Acting, Role, Roles, Verifier, denied};
use crate::settings::Settings;
use crate::settings::is_identity;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

/// What somebody must know to log in as a role.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The role has a password; or there is no such role, which is kept secret as soon as any role has a password.
    pub has_password: bool,
    /// What the password is held against. Where there is none, nothing passes it.
    pub verifier: Verifier,
    /// Whether the role may take a reserved connection slot once it has authenticated.
    pub is_superuser: bool,
}

impl SqlNode {
    pub(super) async fn find_credentials(&self, user: &str) -> Result<Credentials> {
        self.catch_up(&CancelToken::default()).await?;
        let catalog = self.catalog();
        let role = catalog.roles.find(user);
        let password = role.and_then(|role| role.password.clone());
        let has_password = match role {
            Some(role) => role.password.is_some(),
            None => catalog.roles.iter().any(|role| role.password.is_some()),
        };
        // Made in any case, so that it takes the same time.
        let mock = Verifier::mock(self.secret(), user);
        let now = self.db().store().env().clock.wall_micros();
        let has_expired = role.is_some_and(|role| role.has_expired(now));
        let is_superuser = role.is_some_and(|role| role.is_superuser);
        Ok(Credentials {
            has_password,
            is_superuser,
            verifier: password.filter(|_| !has_expired).unwrap_or(mock),
        })
    }

    /// The role of somebody who has logged in, if it may begin a session.
    pub(super) fn admit(&self, user: &str) -> Result<Arc<Role>> {
        let refused = |message: String| SqlError::new(SqlState::INVALID_AUTHORIZATION, message);
        let catalog = self.catalog();
        let role = catalog.roles.find(user);
        let role = role.ok_or_else(|| refused(format!("role \"{user}\" does not exist")))?;
        if !role.can_login {
            return Err(refused(format!("role \"{user}\" is not permitted to log in")));
        }
        if let Ok(limit) = usize::try_from(role.connection_limit)
            && !role.is_superuser
            && self.count_sessions(user) >= limit
        {
            let message = format!("too many connections for role \"{user}\"");
            return Err(SqlError::new(SqlState::TOO_MANY_CONNECTIONS, message));
        }
        Ok(role.clone())
    }

    /// The database in which a session of a role begins.
    pub(super) fn enter(&self, name: &str, login: &Role) -> Result<Arc<TableDesc>> {
        let catalog = self.catalog();
        let Some(database) = catalog.database_named(name) else {
            let message = format!("database \"{name}\" does not exist");
            return Err(SqlError::new(SqlState::INVALID_CATALOG_NAME, message));
        };
        let described = database.database.clone().unwrap_or_default();
        if !described.allows_connections {
            let message = format!("database \"{name}\" is not currently accepting connections");
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
        }
        if catalog.rights(login.id, database, Part::Whole).within(Rights::CONNECT).is_none() {
            return Err(denied(format!("permission denied for database \"{name}\""))
                .detail("User does not have CONNECT privilege."));
        }
        let present = || self.sessions().values().filter(|session| session.database == name).count();
        if let Ok(limit) = usize::try_from(described.connection_limit)
            && !login.is_superuser
            && present() >= limit
        {
            let message = format!("too many connections for database \"{name}\"");
            return Err(SqlError::new(SqlState::TOO_MANY_CONNECTIONS, message));
        }
        Ok(database.clone())
    }
}

/// The settings with which sessions of a role in a database begin. The more they are meant for just these, the later they come.
pub(super) fn begin_with(settings: &mut Settings, login: &Role, database: &TableDesc, roles: &Roles) {
    let of_database = database.database.iter().flat_map(|described| &described.settings);
    let all = of_database.clone().filter(|(role, ..)| *role == 0);
    let own = of_database.filter(|(role, ..)| *role == login.id);
    for (_, name, value) in all.chain(&login.settings).chain(own) {
        // A later version may refuse what an earlier one has taken: that must not keep anybody out. Nor may a role choose so
        // who it appears as.
        let may = check_identity(settings, login, roles, name, Some(value));
        if let Err(error) = may.and_then(|()| settings.set(name, Some(value), false)) {
            tracing::warn!(setting = name, %error, "a default of a role or database is ignored");
        }
    }
}

/// Whose rights count where `login` has logged in, by the settings.
pub(super) fn acting(settings: &Settings, login: &Role, roles: &Roles) -> Acting {
    // By name, but for who has logged in: that one may have been renamed, or be another's name by now.
    let named = |name: &str| match roles.find(name) {
        _ if name == login.name => {
            let gone = || Arc::new(Role::new(login.id, name));
            roles.get(login.id).cloned().unwrap_or_else(gone)
        }
        Some(role) => role.clone(),
        None => Arc::new(Role::new(0, name)),
    };
    // The name may have become that of a role with more rights since it was set: then it gives none.
    let only_if = |may: bool, role: Arc<Role>| if may { role } else { Arc::new(Role::new(0, &role.name)) };
    let session = named(settings.text("session_authorization"));
    let session = only_if(may_appear_as(login, session.id, roles), session);
    let current = match settings.text("role") {
        "none" => session.clone(),
        name => {
            let role = named(name);
            only_if(may_take(&session, role.id, roles), role)
        }
    };
    Acting { session, current }
}

/// Whether who has logged in as `login` may SET SESSION AUTHORIZATION to a role.
fn may_appear_as(login: &Role, role: Oid, roles: &Roles) -> bool {
    role == login.id || roles.get(login.id).is_some_and(|login| login.is_superuser)
}

/// Whether a session of `session` may SET ROLE to a role.
fn may_take(session: &Role, role: Oid, roles: &Roles) -> bool {
    session.is_superuser || roles.is_member(session.id, role)
}

/// Whether who has logged in as `login` may change a setting so, where it says who the session is.
pub(super) fn check_identity(
    settings: &Settings,
    login: &Role,
    roles: &Roles,
    name: &str,
    value: Option<&str>,
) -> Result<()> {
    let Some(value) = value.filter(|_| is_identity(name)) else { return Ok(()) };
    let is_role = Settings::canonical_name(name) == "role";
    if is_role && value == "none" {
        return Ok(());
    }
    let Some(role) = roles.find(value) else {
        let message = format!("role \"{value}\" does not exist");
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
    };
    let may = match is_role {
        true => may_take(&acting(settings, login, roles).session, role.id, roles),
        false => may_appear_as(login, role.id, roles),
    };
    let what = if is_role { "role" } else { "session authorization" };
    if may { Ok(()) } else { Err(denied(format!("permission denied to set {what} \"{value}\""))) }
}

/// Who a session has acted as before it acts as an owner, with what was derived for that one.
pub(crate) struct Caller(Option<Oid>, Option<Derived>);

impl Session {
    /// The role whose rights count.
    pub(crate) fn current_role(&mut self) -> Oid {
        self.derived().view.acting.current.id
    }

    /// The rights of the owner of something count from now on, and nobody can take another role.
    pub(crate) fn act_as(&mut self, owner: Oid) -> Caller {
        Caller(self.definer.replace(owner), self.derived.take())
    }

    /// Those of who has called count again.
    pub(crate) fn act_again(&mut self, Caller(definer, derived): Caller) {
        (self.definer, self.derived) = (definer, derived);
    }

    /// Changes who the session is.
    pub(super) async fn set_identity(&mut self, name: &str, value: Option<&str>, local: bool) -> Result<()> {
        if self.definer.is_some() {
            let what = format!("set parameter \"{}\"", Settings::canonical_name(name));
            self.effects.lock().check_unrestricted(&what)?;
            return Err(denied(format!("cannot {what} within security-definer function")));
        }
        self.node.catch_up(&self.cancel).await?;
        let catalog = self.present();
        check_identity(&self.settings, &self.login, &catalog.roles, name, value)?;
        self.settings.set(name, value, local)?;
        if Settings::canonical_name(name) == "session_authorization" {
            self.settings.set("role", Some("none"), local)?;
        }
        let acting = acting(&self.settings, &self.login, &catalog.roles);
        self.settings.show_superuser(acting.current.is_superuser, local);
        Ok(())
    }

    /// The newest catalog, with what the transaction has changed.
    pub(super) fn present(&self) -> Arc<Catalog> {
        let newest = self.node.catalog_of(self.database.id);
        self.present_changes().apply(&newest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::Membership;

    #[test]
    fn another_role_of_the_same_name_gives_no_rights() {
        let mut roles = Roles::default();
        let mut mallory = Role::new(100, "mallory");
        mallory.member_of.insert(101, Membership { grantor: 100, is_admin: true });
        roles.put(Arc::new(mallory.clone()));
        roles.put(Arc::new(Role { creates_roles: true, ..Role::new(101, "dba") }));
        let mut settings = Settings::new("mallory");
        settings.set("role", Some("dba"), false).unwrap();
        assert!(acting(&settings, &mallory, &roles).current.creates_roles);
        roles.remove(101);
        roles.put(Arc::new(Role { is_superuser: true, ..Role::new(102, "dba") }));
        let current = acting(&settings, &mallory, &roles).current;
        assert_eq!((current.name.as_str(), current.is_superuser), ("dba", false));
    }

    #[test]
    fn no_role_chooses_by_its_defaults_who_it_appears_as() {
        let mut mallory = Role::new(100, "mallory");
        mallory.settings.push((0, "session_authorization".into(), "postgres".into()));
        mallory.settings.push((0, "work_mem".into(), "1MB".into()));
        let mut settings = Settings::new("mallory");
        begin_with(&mut settings, &mallory, &TableDesc::default(), &Roles::default());
        assert_eq!((settings.text("session_authorization"), settings.text("work_mem")), ("mallory", "1MB"));
    }
}
