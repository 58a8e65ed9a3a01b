//! Statements about roles.

use super::{Ident, SettingDefault};

/// CREATE, ALTER, DROP of roles, users and groups (which are the same), GRANT and REVOKE of membership.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum RoleStatement {
    Create {
        name: Ident,
        options: RoleOptions,
    },
    Alter {
        role: RoleName,
        options: RoleOptions,
    },
    Rename {
        from: Ident,
        to: Ident,
    },
    Drop {
        roles: Vec<RoleName>,
        if_exists: bool,
    },
    Grant(GrantRole),
    Revoke(GrantRole),
    /// ALTER GROUP … ADD USER, which is a GRANT, and DROP USER, a REVOKE.
    AlterGroup {
        adds: bool,
        members: GrantRole,
    },
    /// SET and RESET of what sessions of a role (`None`: of all) begin with, in a database or in each.
    Setting {
        role: Option<RoleName>,
        database: Option<Ident>,
        setting: SettingDefault,
    },
    /// ALTER SYSTEM: SET and RESET of cluster settings, which are stored with the roles.
    System(SettingDefault),
}

/// A role as statements name it.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum RoleName {
    Named(Ident),
    /// CURRENT_USER, or CURRENT_ROLE.
    CurrentUser,
    SessionUser,
}

/// Roles whose members others become, or no longer are.
#[derive(Clone, Debug, PartialEq)]
pub struct GrantRole {
    /// The roles.
    pub roles: Vec<Ident>,
    /// The members.
    pub members: Vec<RoleName>,
    /// WITH ADMIN OPTION; of REVOKE: ADMIN OPTION FOR.
    pub admin: bool,
    /// GRANTED BY.
    pub grantor: Option<RoleName>,
}

/// What CREATE ROLE and ALTER ROLE say of a role; `None`, or empty: nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RoleOptions {
    /// SUPERUSER.
    pub superuser: Option<bool>,
    /// INHERIT.
    pub inherit: Option<bool>,
    /// CREATEROLE.
    pub create_role: Option<bool>,
    /// CREATEDB.
    pub create_database: Option<bool>,
    /// LOGIN.
    pub login: Option<bool>,
    /// REPLICATION.
    pub replication: Option<bool>,
    /// BYPASSRLS.
    pub bypass_policies: Option<bool>,
    /// CONNECTION LIMIT.
    pub connection_limit: Option<i64>,
    /// PASSWORD; `Some(None)`: NULL.
    pub password: Option<Option<Password>>,
    /// VALID UNTIL.
    pub valid_until: Option<String>,
    /// IN ROLE.
    pub in_roles: Option<Vec<RoleName>>,
    /// ROLE.
    pub members: Option<Vec<RoleName>>,
    /// ADMIN.
    pub admins: Option<Vec<RoleName>>,
}

/// A password as it was written: plain, or already made into what is kept of it.
#[derive(Clone, PartialEq)]
pub struct Password(pub String);

/// Not for logs.
impl std::fmt::Debug for Password {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Password")
    }
}
