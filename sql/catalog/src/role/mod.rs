//! Roles: their attributes, memberships and stored form.
//!
//! A role is a catalog row, versioned like the descriptors of relations. The role `postgres` exists
//! without a row until it is first altered.

mod verifier;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_kv::Timestamp;
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};
use prost::Message;

use crate::oids;

pub use verifier::{InvalidVerifier, SALT_BYTES, Verifier};

use crate::proto::{StoredMembership, StoredRole};

/// Newest format of a stored role that this binary reads.
const FORMAT: u32 = 1;

/// Id of the row of the role table whose `settings` are the cluster settings (ALTER SYSTEM). It is
/// not a role. Storing it there gives it the same versioning and propagation as role settings.
pub const CLUSTER_SETTINGS_ROW: Oid = 0;

/// A role at one catalog version.
#[derive(Clone, Debug, PartialEq)]
pub struct Role {
    pub id: Oid,
    pub name: String,
    /// SUPERUSER.
    pub is_superuser: bool,
    /// INHERIT: has the privileges of the roles that it is a member of, without SET ROLE.
    pub inherits: bool,
    /// CREATEROLE: may create and alter roles that are not superusers.
    pub creates_roles: bool,
    /// CREATEDB.
    pub creates_databases: bool,
    /// LOGIN.
    pub can_login: bool,
    /// The role had LOGIN and has lost it, so no job runs in its name. This sets it apart from a
    /// role that only owns objects for its members.
    pub is_disabled: bool,
    /// REPLICATION.
    pub replicates: bool,
    /// BYPASSRLS: exempt from row-level security.
    pub bypasses_rls: bool,
    /// Maximum number of sessions per node; negative means no limit.
    pub connection_limit: i32,
    pub password: Option<Verifier>,
    /// Password expiry in microseconds since 2000-01-01.
    pub valid_until: Option<i64>,
    /// The roles that it is a member of, by OID.
    pub member_of: BTreeMap<Oid, Membership>,
    /// Default settings of its sessions, as names and values.
    pub settings: Vec<(String, String)>,
    pub comment: Option<String>,
}

/// A role's membership in another role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    pub grantor: Oid,
    /// WITH ADMIN OPTION: may grant the membership to others.
    pub is_admin: bool,
}

impl Role {
    /// Creates a role with default attributes.
    pub fn new(id: Oid, name: &str) -> Role {
        Role {
            id,
            name: name.to_owned(),
            is_superuser: false,
            inherits: true,
            creates_roles: false,
            creates_databases: false,
            can_login: false,
            is_disabled: false,
            replicates: false,
            bypasses_rls: false,
            connection_limit: -1,
            password: None,
            valid_until: None,
            member_of: BTreeMap::new(),
            settings: Vec::new(),
            comment: None,
        }
    }

    /// Returns the bootstrap superuser.
    fn postgres() -> Role {
        Role {
            is_superuser: true,
            creates_roles: true,
            creates_databases: true,
            can_login: true,
            replicates: true,
            bypasses_rls: true,
            ..Role::new(oids::POSTGRES_ROLE, "postgres")
        }
    }

    /// Returns whether the password has expired at `unix_micros`.
    pub fn has_expired(&self, unix_micros: u64) -> bool {
        self.valid_until.is_some_and(|end| end < unix_micros as i64 - EPOCH_UNIX_MICROS)
    }

    /// Encodes the role for storage.
    pub fn encode(&self) -> Vec<u8> {
        let member_of = self.member_of.iter().map(|(role, membership)| StoredMembership {
            role: *role,
            grantor: membership.grantor,
            is_admin: membership.is_admin,
        });
        let stored = StoredRole {
            format: FORMAT,
            id: self.id,
            name: self.name.clone(),
            is_superuser: self.is_superuser,
            inherits: self.inherits,
            creates_roles: self.creates_roles,
            creates_databases: self.creates_databases,
            can_login: self.can_login,
            is_disabled: Some(self.is_disabled),
            replicates: self.replicates,
            bypasses_rls: self.bypasses_rls,
            connection_limit: (self.connection_limit >= 0).then_some(self.connection_limit),
            password: self.password.as_ref().map(Verifier::to_string),
            valid_until: self.valid_until,
            member_of: member_of.collect(),
            settings: self.settings.iter().flat_map(|(name, value)| [name.clone(), value.clone()]).collect(),
            comment: self.comment.clone(),
        };
        stored.encode_to_vec()
    }

    /// Decodes the output of [`Role::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Role> {
        let corrupt = |reason: &str| {
            SqlError::new(SqlState::DATA_CORRUPTED, format!("a stored role is malformed: {reason}"))
        };
        let stored = StoredRole::decode(bytes).map_err(|error| corrupt(&error.to_string()))?;
        if stored.format > FORMAT {
            let message = format!(
                "role format {} is newer than this binary's {FORMAT}: use a newer cairn",
                stored.format
            );
            return Err(SqlError::new(SqlState::DATA_CORRUPTED, message));
        }
        // An old row does not say whether the role has lost LOGIN, but a password implies that.
        let is_disabled = stored.is_disabled.unwrap_or(!stored.can_login && stored.password.is_some());
        let password = stored.password.map(|text| text.parse()).transpose();
        let member_of = stored
            .member_of
            .into_iter()
            .map(|stored| (stored.role, Membership { grantor: stored.grantor, is_admin: stored.is_admin }));
        Ok(Role {
            id: stored.id,
            name: stored.name,
            is_superuser: stored.is_superuser,
            inherits: stored.inherits,
            creates_roles: stored.creates_roles,
            creates_databases: stored.creates_databases,
            can_login: stored.can_login,
            is_disabled,
            replicates: stored.replicates,
            bypasses_rls: stored.bypasses_rls,
            connection_limit: stored.connection_limit.unwrap_or(-1),
            password: password
                .map_err(|InvalidVerifier| corrupt("the password is not a valid SCRAM verifier"))?,
            valid_until: stored.valid_until,
            member_of: member_of.collect(),
            settings: stored
                .settings
                .chunks_exact(2)
                .map(|pair| (pair[0].clone(), pair[1].clone()))
                .collect(),
            comment: stored.comment,
        })
    }
}

/// PostgreSQL's predefined roles. The three for server files and programs grant nothing in Cairn.
const PREDEFINED: [(Oid, &str); 14] = [
    (oids::DATABASE_OWNER, "pg_database_owner"),
    (oids::READ_ALL_DATA, "pg_read_all_data"),
    (oids::WRITE_ALL_DATA, "pg_write_all_data"),
    (oids::MONITOR, "pg_monitor"),
    (oids::READ_ALL_SETTINGS, "pg_read_all_settings"),
    (oids::READ_ALL_STATS, "pg_read_all_stats"),
    (oids::SCAN_TABLES, "pg_stat_scan_tables"),
    (oids::SIGNAL_BACKEND, "pg_signal_backend"),
    (oids::CHECKPOINT, "pg_checkpoint"),
    (4569, "pg_read_server_files"),
    (4570, "pg_write_server_files"),
    (4571, "pg_execute_server_program"),
    // Cairn's own. The reserved prefix avoids name clashes and keeps them out of pg_dumpall.
    (oids::READ_HISTORY, "pg_read_history"),
    (oids::MANAGE_RANGES, "pg_manage_ranges"),
];

/// All roles at one catalog version.
#[derive(Clone, Debug)]
pub struct Roles {
    /// Shared, because every cached plan keeps the roles that it was made for.
    by_id: Arc<BTreeMap<Oid, Arc<Role>>>,
    /// See [`CLUSTER_SETTINGS_ROW`].
    cluster: Arc<Role>,
    /// Commit timestamp of the last change to any role, like
    /// [`crate::ObjectHeader::changed_at`]. Not stored.
    pub changed_at: Timestamp,
}

impl Default for Roles {
    fn default() -> Roles {
        let membership = Membership { grantor: oids::POSTGRES_ROLE, is_admin: false };
        let monitors = [oids::READ_ALL_SETTINGS, oids::READ_ALL_STATS, oids::SCAN_TABLES];
        let predefined = PREDEFINED.iter().map(|(id, name)| {
            let of = monitors.iter().filter(|_| *id == oids::MONITOR);
            Role { member_of: of.map(|of| (*of, membership)).collect(), ..Role::new(*id, name) }
        });
        let built_in = predefined.chain([Role::postgres()]);
        let by_id = Arc::new(built_in.map(|role| (role.id, Arc::new(role))).collect());
        Roles { by_id, cluster: Arc::new(Role::new(CLUSTER_SETTINGS_ROW, "")), changed_at: Timestamp::ZERO }
    }
}

impl Roles {
    pub fn get(&self, id: Oid) -> Option<&Arc<Role>> {
        self.by_id.get(&id)
    }

    /// Looks up a role by name.
    pub fn find(&self, name: &str) -> Option<&Arc<Role>> {
        self.iter().find(|role| role.name == name)
    }

    /// Iterates over the roles in OID order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Role>> {
        self.by_id.values()
    }

    /// Returns the row that holds the cluster settings.
    pub fn cluster(&self) -> &Role {
        &self.cluster
    }

    /// Adds or replaces a role, or the cluster settings.
    pub fn put(&mut self, role: Arc<Role>) {
        if role.id == CLUSTER_SETTINGS_ROW {
            self.cluster = role;
        } else {
            Arc::make_mut(&mut self.by_id).insert(role.id, role);
        }
    }

    pub fn remove(&mut self, id: Oid) {
        Arc::make_mut(&mut self.by_id).remove(&id);
    }

    /// Returns whether both have the same roles and cluster settings, ignoring `changed_at`.
    pub fn same_as(&self, other: &Roles) -> bool {
        self.by_id == other.by_id && self.cluster == other.cluster
    }

    /// Returns whether `member` is `role`, or a direct or indirect member of it.
    pub fn is_member(&self, member: Oid, role: Oid) -> bool {
        self.reaches(member, role, |_| true)
    }

    /// Returns whether `member` has the privileges of `role`, through a chain of roles with
    /// INHERIT.
    pub fn inherits(&self, member: Oid, role: Oid) -> bool {
        self.reaches(member, role, |through| through.inherits)
    }

    /// Returns whether `member`, or a role that it is a member of, was granted `role` WITH ADMIN
    /// OPTION.
    pub fn is_admin(&self, member: Oid, role: Oid) -> bool {
        self.iter().any(|holder| {
            holder.member_of.get(&role).is_some_and(|grant| grant.is_admin)
                && self.is_member(member, holder.id)
        })
    }

    fn reaches(&self, member: Oid, role: Oid, through: impl Fn(&Role) -> bool) -> bool {
        if member == role {
            return true;
        }
        let (mut seen, mut next) = (BTreeSet::from([member]), vec![member]);
        while let Some(id) = next.pop() {
            if id == role {
                return true;
            }
            let on = self.get(id).filter(|member| through(member));
            let of = on.into_iter().flat_map(|member| member.member_of.keys());
            next.extend(of.filter(|id| seen.insert(**id)));
        }
        false
    }
}

/// The session user and current user of a session. A dropped role has no privileges.
#[derive(Clone, Debug)]
pub struct SessionRoles {
    /// The session user: the login role, or the one set by SET SESSION AUTHORIZATION.
    pub session: Arc<Role>,
    /// The current user: the role set by SET ROLE, or else the session user.
    pub current: Arc<Role>,
}

impl SessionRoles {
    /// Returns the same roles with their attributes in `roles`.
    pub fn as_of(&self, roles: &Roles) -> SessionRoles {
        let now = |role: &Arc<Role>| {
            let dropped_role = || Arc::new(Role::new(role.id, &role.name));
            roles.get(role.id).cloned().unwrap_or_else(dropped_role)
        };
        SessionRoles { session: now(&self.session), current: now(&self.current) }
    }

    /// Fails unless the current role is a superuser.
    pub fn require_superuser(&self, message: &'static str) -> Result<()> {
        if self.current.is_superuser { Ok(()) } else { Err(permission_denied(message)) }
    }
}

/// Builds an insufficient-privilege error (42501).
pub fn permission_denied(message: impl Into<std::borrow::Cow<'static, str>>) -> SqlError {
    SqlError::new(SqlState::INSUFFICIENT_PRIVILEGE, message)
}

/// Fails if role `current` may not cancel or terminate a session of `user`.
pub fn check_signal(roles: &Roles, current: &Role, user: &str, terminates: bool) -> Result<()> {
    if current.is_superuser {
        return Ok(());
    }
    let user = roles.find(user);
    let (doing, done, what) =
        if terminates { ("terminate", "terminated", "process") } else { ("cancel", "canceled", "query") };
    if user.is_none_or(|user| user.is_superuser) {
        return Err(permission_denied(format!("must be a superuser to {doing} superuser {what}")));
    }
    let is_member = user.is_some_and(|user| roles.is_member(current.id, user.id));
    if !is_member && !roles.inherits(current.id, oids::SIGNAL_BACKEND) {
        return Err(permission_denied(format!(
            "must be a member of the role whose {what} is being {done} or member of pg_signal_backend"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_encoding_round_trips() {
        let mut role = Role::new(20_000, "ann");
        assert_eq!(Role::decode(&role.encode()).unwrap(), role);
        role.can_login = true;
        role.connection_limit = 0;
        role.password = Some(Verifier::new("secret", [7; SALT_BYTES]));
        role.valid_until = Some(0);
        role.member_of.insert(10, Membership { grantor: 10, is_admin: true });
        role.settings.push(("search_path".into(), "app, public".into()));
        assert_eq!(Role::decode(&role.encode()).unwrap(), role);
        assert!(Role::decode(b"\xff").is_err());
    }

    #[test]
    fn membership_is_transitive() {
        let mut roles = Roles::default();
        let membership = Membership { grantor: oids::POSTGRES_ROLE, is_admin: false };
        // Each level has 2 roles that are members of both roles of the next level, which gives 2^40
        // paths to the last.
        for id in 100..180 {
            let mut role = Role::new(id, &format!("r{id}"));
            let above = id / 2 * 2 + 2;
            role.member_of = [above, above + 1].map(|above| (above, membership)).into();
            roles.put(Arc::new(role));
        }
        assert!(roles.is_member(100, 179) && roles.is_member(100, 100));
        assert!(!roles.is_member(179, 100) && !roles.is_member(100, oids::POSTGRES_ROLE));
    }
}
