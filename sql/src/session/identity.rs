//! Session identity: login checks, and the rules for SET ROLE and SET SESSION AUTHORIZATION.
//!
//! As in PostgreSQL, a session has three roles: the authenticated (login) role, the session user,
//! and the current user, whose privileges apply. The last two are stored by name in the settings
//! `session_authorization` and `role`, so they follow the transactional rules of settings.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::{Role, Roles, SessionRoles, Verifier, permission_denied};
use cairn_sql_catalog::settings::{Settings, is_identity_setting};
use cairn_sql_catalog::{Catalog, DatabaseDesc};
use cairn_sql_types::Oid;
use cairn_txn::CancelToken;

use crate::session::{DerivedState, Session, SqlNode};
use crate::{Result, SqlError, SqlState};

/// The information needed to authenticate a role.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// Whether the role has a password. For an unknown role it is true if any role has a password,
    /// to hide that the role does not exist.
    pub has_password: bool,
    /// The password verifier. If the role has no valid password, this is a mock that no password
    /// matches.
    pub verifier: Verifier,
    /// Whether the role may take a reserved connection slot once it has authenticated.
    pub is_superuser: bool,
    /// The names of the role and of all roles that it is a member of. Being a superuser does not
    /// count as a membership. Empty for an unknown role.
    pub member_of: Vec<String>,
}

impl SqlNode {
    /// Returns the current credentials of `user`, including changes made on other nodes.
    #[boxed]
    pub async fn credentials(&self, user: &str) -> Result<Credentials> {
        self.refresh_catalog_nearby(&CancelToken::default()).await?;
        let catalog = self.catalog();
        let role = catalog.roles.find(user);
        let password = role.and_then(|role| role.password.clone());
        let has_password = match role {
            Some(role) => role.password.is_some(),
            None => catalog.roles.iter().any(|role| role.password.is_some()),
        };
        // Always compute the mock, so that timing does not reveal whether it is used.
        let mock = Verifier::mock(self.secret(), user);
        let now = self.db().store().env().clock.wall_micros();
        let has_expired = role.is_some_and(|role| role.has_expired(now));
        let is_superuser = role.is_some_and(|role| role.is_superuser);
        Ok(Credentials {
            has_password,
            is_superuser,
            member_of: role.map(|role| catalog.roles.membership_names(role.id)).unwrap_or_default(),
            verifier: password.filter(|_| !has_expired).unwrap_or(mock),
        })
    }

    /// Returns the role of an authenticated user. Fails if the role may not start a session.
    pub(crate) fn check_login(&self, user: &str) -> Result<Arc<Role>> {
        let auth_error = |message: String| SqlError::new(SqlState::INVALID_AUTHORIZATION, message);
        let catalog = self.catalog();
        let role = catalog.roles.find(user);
        let role = role.ok_or_else(|| auth_error(format!("role \"{user}\" does not exist")))?;
        if !role.can_login {
            return Err(auth_error(format!("role \"{user}\" is not permitted to log in")));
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

    /// Returns the database for a new session. Fails if the role may not connect to it.
    pub(crate) fn check_connect(&self, name: &str, login: &Role) -> Result<Arc<DatabaseDesc>> {
        let catalog = self.catalog();
        let Some(database) = catalog.database_named(name) else {
            let message = format!("database \"{name}\" does not exist");
            return Err(SqlError::new(SqlState::INVALID_CATALOG_NAME, message));
        };
        if !database.allows_connections {
            let message = format!("database \"{name}\" is not currently accepting connections");
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
        }
        if catalog.privileges(login.id, database, Part::Whole).intersection(Privileges::CONNECT).is_empty() {
            return Err(permission_denied(format!("permission denied for database \"{name}\""))
                .detail("User does not have CONNECT privilege."));
        }
        let session_count =
            || self.sessions().values().filter(|session| session.is_connected_to(name)).count();
        if let Ok(limit) = usize::try_from(database.connection_limit)
            && !login.is_superuser
            && session_count() >= limit
        {
            let message = format!("too many connections for database \"{name}\"");
            return Err(SqlError::new(SqlState::TOO_MANY_CONNECTIONS, message));
        }
        Ok(database.clone())
    }
}

/// Applies the default settings of the database and the role. More specific defaults are applied
/// later and so take precedence.
pub(crate) fn apply_default_settings(
    settings: &mut Settings,
    login: &Role,
    database: &DatabaseDesc,
    catalog: &Catalog,
) {
    for (name, value, source) in catalog.session_defaults(database.id, login) {
        // A newer version may reject a value that an older one stored; that must not block the
        // login. A role also must not use its defaults to assume another identity.
        let allowed = check_identity(settings, login, &catalog.roles, name, Some(value));
        if let Err(error) = allowed.and_then(|()| settings.set_at_login(name, value, source)) {
            tracing::warn!(setting = name, %error, "ignored an invalid default setting of a role or database");
        }
    }
}

/// Resolves the session user and current user from the settings of a session authenticated as
/// `login`.
pub(crate) fn resolve_roles(settings: &Settings, login: &Role, roles: &Roles) -> SessionRoles {
    // Look roles up by name, except the login role: it may have been renamed, and its name reused.
    let named = |name: &str| match roles.find(name) {
        _ if name == login.name => {
            let dropped_role = || Arc::new(Role::new(login.id, name));
            roles.get(login.id).cloned().unwrap_or_else(dropped_role)
        }
        Some(role) => role.clone(),
        None => Arc::new(Role::new(0, name)),
    };
    // Since it was set, the name may have passed to a more privileged role. In that case it grants
    // no privileges.
    let only_if =
        |allowed: bool, role: Arc<Role>| if allowed { role } else { Arc::new(Role::new(0, &role.name)) };
    let session = named(settings.text("session_authorization"));
    let session = only_if(can_set_session_user(login, session.id, roles), session);
    let current = match settings.text("role") {
        "none" => session.clone(),
        name => {
            let role = named(name);
            only_if(can_set_role(&session, role.id, roles), role)
        }
    };
    SessionRoles { session, current }
}

/// Returns whether `login` may SET SESSION AUTHORIZATION to `role`.
fn can_set_session_user(login: &Role, role: Oid, roles: &Roles) -> bool {
    role == login.id || roles.get(login.id).is_some_and(|login| login.is_superuser)
}

/// Returns whether the session user `session` may SET ROLE to `role`.
fn can_set_role(session: &Role, role: Oid, roles: &Roles) -> bool {
    session.is_superuser || roles.can_set(session.id, role)
}

/// Fails if the setting is `role` or `session_authorization` and the session may not set it to
/// `value`.
pub(crate) fn check_identity(
    settings: &Settings,
    login: &Role,
    roles: &Roles,
    name: &str,
    value: Option<&str>,
) -> Result<()> {
    let Some(value) = value.filter(|_| is_identity_setting(name)) else { return Ok(()) };
    let is_role = Settings::canonical_name(name) == "role";
    if is_role && value == "none" {
        return Ok(());
    }
    let Some(role) = roles.find(value) else {
        let message = format!("role \"{value}\" does not exist");
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
    };
    let allowed = match is_role {
        true => can_set_role(&resolve_roles(settings, login, roles).session, role.id, roles),
        false => can_set_session_user(login, role.id, roles),
    };
    let what = if is_role { "role" } else { "session authorization" };
    if allowed {
        Ok(())
    } else {
        Err(permission_denied(format!("permission denied to set {what} \"{value}\"")))
    }
}

/// The identity and derived state that [`Session::switch_role`] replaced.
pub(crate) struct SavedIdentity(Option<Oid>, Option<DerivedState>);

impl Session {
    /// Returns the role whose privileges apply.
    pub(crate) fn current_role(&mut self) -> Oid {
        self.derived().view.acting.current.id
    }

    /// Switches to the privileges of `owner`, and forbids role changes until
    /// [`Session::restore_role`] is called.
    pub(crate) fn switch_role(&mut self, owner: Oid) -> SavedIdentity {
        SavedIdentity(self.definer.replace(owner), self.derived.take())
    }

    /// Restores the role that [`Session::switch_role`] replaced.
    pub(crate) fn restore_role(&mut self, SavedIdentity(definer, derived): SavedIdentity) {
        (self.definer, self.derived) = (definer, derived);
    }

    /// Returns the latest cached catalog with the session's local changes applied. It is never
    /// historical.
    pub(crate) fn current_catalog(&self) -> Arc<Catalog> {
        if self.is_isolated()
            && let Some(callers) = self.txn.as_ref().and_then(|txn| txn.historical_catalog.as_ref())
        {
            return super::historical_read::catalog_for_privileges(&self.node, callers);
        }
        let newest = self.node.catalog_of(self.database.id);
        self.local_changes().apply(&newest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_sql_catalog::role::Membership;

    #[test]
    fn reused_role_name_grants_nothing() {
        let mut roles = Roles::default();
        let mut mallory = Role::new(100, "mallory");
        mallory.member_of.push(Membership::new(101));
        roles.put(Arc::new(mallory.clone()));
        roles.put(Arc::new(Role { creates_roles: true, ..Role::new(101, "dba") }));
        let mut settings = Settings::new("mallory");
        settings.set("role", Some("dba"), false).unwrap();
        assert!(resolve_roles(&settings, &mallory, &roles).current.creates_roles);
        roles.remove(101);
        roles.put(Arc::new(Role { is_superuser: true, ..Role::new(102, "dba") }));
        let current = resolve_roles(&settings, &mallory, &roles).current;
        assert_eq!((current.name.as_str(), current.is_superuser), ("dba", false));
    }

    #[test]
    fn role_defaults_cannot_change_identity() {
        let mut mallory = Role::new(100, "mallory");
        mallory.settings.push(("session_authorization".into(), "postgres".into()));
        mallory.settings.push(("work_mem".into(), "1MB".into()));
        let mut settings = Settings::new("mallory");
        apply_default_settings(&mut settings, &mallory, &DatabaseDesc::new(0, "", 0), &Catalog::default());
        assert_eq!((settings.text("session_authorization"), settings.text("work_mem")), ("mallory", "1MB"));
    }
}
