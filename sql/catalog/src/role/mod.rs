//! Roles: their attributes, memberships and stored form.
//!
//! A role is a catalog row, versioned like the descriptors of relations. The role `postgres` exists
//! without a row until it is first altered.

mod verifier;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use cairn_kv::Timestamp;
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};
use prost::Message;

use crate::oids;

pub use verifier::{InvalidVerifier, SALT_BYTES, Verifier};

use crate::proto::{StoredMembership, StoredRole};

/// Newest format of a stored role that this binary reads. Format 2 is used only for memberships
/// that format 1 cannot represent.
const FORMAT: u32 = 2;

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
    /// INHERIT: the default for [`Membership::inherits`].
    pub inherits: bool,
    /// CREATEROLE: may create roles, and alter and drop those for which it has the ADMIN option.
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
    /// Its memberships in other roles, at most one for each role and grantor.
    pub member_of: Vec<Membership>,
    /// Default settings of its sessions, as names and values.
    pub settings: Vec<(String, String)>,
    pub comment: Option<String>,
}

/// A role's membership in another role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    pub role: Oid,
    /// The bootstrap superuser, or a role that has the ADMIN option on `role`.
    pub grantor: Oid,
    /// WITH ADMIN OPTION: may grant the membership to others.
    pub is_admin: bool,
    /// WITH INHERIT TRUE: has the privileges of `role` without SET ROLE.
    pub inherits: bool,
    /// WITH SET TRUE: may SET ROLE to `role`.
    pub can_set: bool,
}

impl Membership {
    /// Creates a membership in `role` that the bootstrap superuser grants with INHERIT and SET.
    pub fn new(role: Oid) -> Membership {
        Membership { role, grantor: oids::POSTGRES_ROLE, is_admin: false, inherits: true, can_set: true }
    }
}

impl Role {
    /// Returns whether `other` differs at most in what is checked when a session or a job starts.
    pub fn differs_only_in_login(&self, other: &Role) -> bool {
        let Role { can_login, is_disabled, connection_limit, valid_until, .. } = *other;
        let password = other.password.clone();
        *other == Role { can_login, is_disabled, connection_limit, valid_until, password, ..self.clone() }
    }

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
            member_of: Vec::new(),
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

    /// Returns the oldest format that can represent the role.
    pub fn required_format(&self) -> u32 {
        let mut roles = BTreeSet::new();
        let is_plain =
            |own: &Membership| own.inherits == self.inherits && own.can_set && roles.insert(own.role);
        if self.member_of.iter().all(is_plain) { 1 } else { FORMAT }
    }

    /// Encodes the role for storage.
    pub fn encode(&self) -> Vec<u8> {
        let member_of = self.member_of.iter().map(|membership| StoredMembership {
            role: membership.role,
            grantor: membership.grantor,
            is_admin: membership.is_admin,
            inherits: Some(membership.inherits),
            cannot_set: !membership.can_set,
        });
        let stored = StoredRole {
            format: self.required_format(),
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
        let member_of = stored.member_of.iter().map(|own| Membership {
            role: own.role,
            grantor: if own.inherits.is_some() { own.grantor } else { oids::POSTGRES_ROLE },
            is_admin: own.is_admin,
            inherits: own.inherits.unwrap_or(stored.inherits),
            can_set: !own.cannot_set,
        });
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

/// The predefined roles. `docs/operations/privileges.md` lists those that grant nothing in Cairn.
const PREDEFINED: [(Oid, &str); 18] = [
    (oids::DATABASE_OWNER, "pg_database_owner"),
    (oids::READ_ALL_DATA, "pg_read_all_data"),
    (oids::WRITE_ALL_DATA, "pg_write_all_data"),
    (oids::MONITOR, "pg_monitor"),
    (oids::READ_ALL_SETTINGS, "pg_read_all_settings"),
    (oids::READ_ALL_STATS, "pg_read_all_stats"),
    (oids::SCAN_TABLES, "pg_stat_scan_tables"),
    (oids::SIGNAL_BACKEND, "pg_signal_backend"),
    (oids::CHECKPOINT, "pg_checkpoint"),
    (oids::MAINTAIN, "pg_maintain"),
    (4550, "pg_use_reserved_connections"),
    (6304, "pg_create_subscription"),
    (6392, "pg_signal_autovacuum_worker"),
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
        let monitors = [oids::READ_ALL_SETTINGS, oids::READ_ALL_STATS, oids::SCAN_TABLES];
        let predefined = PREDEFINED.iter().map(|(id, name)| {
            let of = monitors.iter().filter(|_| *id == oids::MONITOR);
            Role { member_of: of.copied().map(Membership::new).collect(), ..Role::new(*id, name) }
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

    /// Returns whether `member`, and each role that it belongs to, has the same name, memberships
    /// and exemptions from privilege checks in `other`.
    pub fn has_same_memberships(&self, other: &Roles, member: Oid) -> bool {
        let differs = |id: Oid| {
            let [own, other] = [self, other].map(|roles| {
                roles.get(id).map(|role| (&role.name, &role.member_of, role.is_superuser, role.bypasses_rls))
            });
            own != other
        };
        self.find_reachable(member, |_| true, differs).is_none()
    }

    /// Returns whether `member` is `role`, or a direct or indirect member of it with any options.
    pub fn is_member(&self, member: Oid, role: Oid) -> bool {
        self.find_reachable(member, |_| true, |id| id == role).is_some()
    }

    /// Returns the names of `member` and of the roles that it belongs to, directly or indirectly.
    pub fn membership_names(&self, member: Oid) -> Vec<String> {
        let mut names = Vec::new();
        let collect = |id: Oid| {
            names.extend(self.get(id).map(|role| role.name.clone()));
            false
        };
        self.find_reachable(member, |_| true, collect);
        names
    }

    /// Returns whether `member` has the privileges of `role`, through memberships with INHERIT.
    pub fn inherits(&self, member: Oid, role: Oid) -> bool {
        self.find_reachable(member, |through| through.inherits, |id| id == role).is_some()
    }

    /// Returns whether `member` may SET ROLE to `role`, through memberships with SET.
    pub fn can_set(&self, member: Oid, role: Oid) -> bool {
        self.find_reachable(member, |through| through.can_set, |id| id == role).is_some()
    }

    /// Returns whether `member`, or a role that it is a member of, was granted `role` WITH ADMIN
    /// OPTION.
    pub fn is_admin(&self, member: Oid, role: Oid) -> bool {
        self.find_reachable(member, |_| true, |id| self.holds_admin_option(id, role)).is_some()
    }

    /// Returns the nearest role that has the ADMIN option on `role` and whose privileges `member`
    /// has. It becomes the grantor of what `member` grants.
    pub fn best_admin(&self, member: Oid, role: Oid) -> Option<Oid> {
        self.find_reachable(member, |through| through.inherits, |id| self.holds_admin_option(id, role))
    }

    /// Returns all memberships, each with its member.
    pub fn memberships(&self) -> impl Iterator<Item = (Oid, Membership)> {
        self.iter().flat_map(|member| member.member_of.iter().map(|membership| (member.id, *membership)))
    }

    fn holds_admin_option(&self, holder: Oid, role: Oid) -> bool {
        self.get(holder)
            .is_some_and(|holder| holder.member_of.iter().any(|own| own.role == role && own.is_admin))
    }

    /// Searches `member` and the roles that it reaches `through` memberships, breadth first.
    fn find_reachable(
        &self,
        member: Oid,
        through: impl Fn(&Membership) -> bool,
        mut is_target: impl FnMut(Oid) -> bool,
    ) -> Option<Oid> {
        if is_target(member) {
            return Some(member);
        }
        let (mut seen, mut next) = (BTreeSet::new(), VecDeque::new());
        let mut id = member;
        loop {
            let memberships = self.get(id).into_iter().flat_map(|role| &role.member_of);
            next.extend(memberships.filter(|own| through(own) && seen.insert(own.role)).map(|own| own.role));
            id = next.pop_front()?;
            if is_target(id) {
                return Some(id);
            }
        }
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
    let (verb, done, noun, nouns) = match terminates {
        true => ("terminate", "terminated", "process", "processes"),
        false => ("cancel", "canceled", "query", "queries"),
    };
    let denied = || permission_denied(format!("permission denied to {verb} {noun}"));
    let Some(user) = user.filter(|user| !user.is_superuser) else {
        return Err(denied().detail(format!(
            "Only roles with the SUPERUSER attribute may {verb} {nouns} of roles with the SUPERUSER attribute."
        )));
    };
    if !roles.inherits(current.id, user.id) && !roles.inherits(current.id, oids::SIGNAL_BACKEND) {
        return Err(denied().detail(format!(
            "Only roles with privileges of the role whose {noun} is being {done} or with privileges of the \
             \"pg_signal_backend\" role may {verb} this {noun}."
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
        role.member_of.push(Membership { is_admin: true, can_set: false, ..Membership::new(10) });
        role.settings.push(("search_path".into(), "app, public".into()));
        assert_eq!(Role::decode(&role.encode()).unwrap(), role);
        assert!(Role::decode(b"\xff").is_err());
    }

    #[test]
    fn membership_is_transitive() {
        let mut roles = Roles::default();
        // Each level has 2 roles that are members of both roles of the next level, which gives 2^40
        // paths to the last.
        for id in 100..180 {
            let mut role = Role::new(id, &format!("r{id}"));
            let above = id / 2 * 2 + 2;
            role.member_of = [above, above + 1].map(Membership::new).into();
            roles.put(Arc::new(role));
        }
        assert!(roles.is_member(100, 179) && roles.is_member(100, 100));
        assert!(!roles.is_member(179, 100) && !roles.is_member(100, oids::POSTGRES_ROLE));
    }
}
