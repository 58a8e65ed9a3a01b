//! The session defaults of one role in one database (ALTER ROLE … IN DATABASE … SET).
//!
//! Every role may change its own, so they share no row with the database or with another role.

use cairn_sql_types::Oid;

use crate::role::Role;
use crate::{Catalog, DescriptorKind, ObjectHeader};

/// A row of `pg_db_role_setting` that names both a database and a role. The role is its owner, and
/// it is dropped with either.
#[derive(Clone, Debug)]
pub struct RoleSettingsDesc {
    pub header: ObjectHeader,
    /// Names and values, in the order in which they were last set.
    pub settings: Vec<(String, String)>,
}

impl RoleSettingsDesc {
    /// Creates a descriptor without settings. Its name only serves messages.
    pub fn new(id: Oid, database: Oid, role: &Role) -> RoleSettingsDesc {
        let header = ObjectHeader::new(DescriptorKind::RoleSettings, id, database, &role.name);
        RoleSettingsDesc { header: header.owned_by(role.id), settings: Vec::new() }
    }
}

impl Catalog {
    /// Returns the defaults for a session of `role` in `database` as name, value and
    /// `pg_settings.source`. Later ones take precedence.
    pub fn session_defaults<'a>(
        &'a self,
        database: Oid,
        role: &'a Role,
    ) -> impl Iterator<Item = (&'a String, &'a String, &'static str)> {
        let levels = [
            (self.database_by_id(database).map(|found| &found.settings), "database"),
            (Some(&role.settings), "user"),
            (self.role_settings(database, role.id).map(|found| &found.settings), "database user"),
        ];
        levels.into_iter().flat_map(|(settings, source)| {
            settings.into_iter().flatten().map(move |(name, value)| (name, value, source))
        })
    }
}
