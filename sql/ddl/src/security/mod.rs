//! Roles, privileges and row-level security policies.

pub(crate) mod default_privileges;
pub(crate) mod grant;
mod membership;
pub(crate) mod own_role;
pub(crate) mod policy;
pub(crate) mod role;
pub(crate) mod role_settings;
