//! AST for statements on roles and role membership.

use super::{Ident, SettingDefault};

/// CREATE, ALTER and DROP of a role (USER and GROUP are synonyms), and GRANT and REVOKE of
/// membership.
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
    /// ALTER GROUP with ADD USER (a GRANT) or DROP USER (a REVOKE).
    AlterGroup {
        adds: bool,
        members: GrantRole,
    },
    /// ALTER ROLE ... SET or RESET of a session default. A `role` of `None` means all roles, and a
    /// `database` of `None` means all databases.
    Setting {
        role: Option<RoleName>,
        database: Option<Ident>,
        setting: SettingDefault,
    },
    /// ALTER SYSTEM: SET and RESET of cluster settings, which are stored with the roles.
    System(SettingDefault),
}

/// A role specification.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum RoleName {
    Named(Ident),
    /// CURRENT_USER or CURRENT_ROLE.
    CurrentUser,
    SessionUser,
}

/// The arguments of a GRANT or REVOKE of role membership.
#[derive(Clone, Debug, PartialEq)]
pub struct GrantRole {
    /// The roles in which membership is granted or revoked.
    pub roles: Vec<Ident>,
    /// The roles that gain or lose membership.
    pub members: Vec<RoleName>,
    /// The options after WITH in a GRANT. In a REVOKE, the one before OPTION FOR is false.
    pub options: MembershipOptions,
    /// GRANTED BY.
    pub grantor: Option<RoleName>,
    /// CASCADE.
    pub cascade: bool,
}

/// Options of a role membership. `None` means not specified.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct MembershipOptions {
    pub admin: Option<bool>,
    pub inherit: Option<bool>,
    pub set: Option<bool>,
}

/// Options of CREATE ROLE and ALTER ROLE. `None` means not specified.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RoleOptions {
    pub superuser: Option<bool>,
    pub inherit: Option<bool>,
    pub create_role: Option<bool>,
    /// CREATEDB.
    pub create_database: Option<bool>,
    pub login: Option<bool>,
    pub replication: Option<bool>,
    /// BYPASSRLS.
    pub bypass_policies: Option<bool>,
    pub connection_limit: Option<i64>,
    /// `Some(None)` for PASSWORD NULL.
    pub password: Option<Option<Password>>,
    pub valid_until: Option<String>,
    /// IN ROLE.
    pub in_roles: Option<Vec<RoleName>>,
    /// ROLE.
    pub members: Option<Vec<RoleName>>,
    /// ADMIN.
    pub admins: Option<Vec<RoleName>>,
}

/// A password as given in the statement, either in plain text or already hashed.
#[derive(Clone, PartialEq)]
pub struct Password(pub String);

/// Redacts the password so that it cannot appear in logs.
impl std::fmt::Debug for Password {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Password")
    }
}
