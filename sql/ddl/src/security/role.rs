//! CREATE, ALTER and DROP ROLE; GRANT and REVOKE of membership.
//!
//! Role administrators serialize on one lock, which keeps the membership graph acyclic and names
//! unique. Unprivileged roles never take that lock. In addition each role has its own lock: an
//! object that refers to the role shares it, a change of the role excludes other changes, and
//! DROP ROLE excludes both.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::privilege::DefaultPrivileges;
use cairn_sql_catalog::role::{Membership, Role, SALT_BYTES, Verifier, permission_denied};
use cairn_sql_catalog::rowenc::{ids, object_lock};
use cairn_sql_catalog::{Descriptor, DescriptorKind, FIRST_USER_OID, ObjectHeader, oids, store};
use cairn_sql_exec::ExecEnv;
use cairn_sql_parser::ast::{GrantRole, Ident, Password, RoleName, RoleOptions, RoleStatement};
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, TextContext, Type, TypeKind, parse_text};
use cairn_txn::{LockStrength, TxnError};

use crate::{Ddl, TempRelations};

/// The limit of PostgreSQL 18. It keeps a role from filling its own row.
const MAX_VERIFIER_BYTES: usize = 512;

/// How long DROP ROLE waits for a disconnecting session to release its temporary objects.
const SESSION_EXIT_WAIT: Duration = Duration::from_secs(1);

impl Ddl<'_> {
    /// Executes a statement that creates, alters or drops roles or memberships.
    #[boxed]
    pub async fn change_roles(&mut self, statement: &RoleStatement, text: &TextContext) -> Result<()> {
        if self.is_role_administrator(statement) {
            self.lock_roles().await?;
        }
        match statement {
            RoleStatement::Create { name, options } => self.create_role(name, options, text).await,
            RoleStatement::Alter { role, options } => self.alter_role(role, options, text).await,
            RoleStatement::Rename { from, to } => self.rename_role(from, to).await,
            RoleStatement::Drop { roles, if_exists } => self.drop_roles(roles, *if_exists).await,
            RoleStatement::Grant(grant) | RoleStatement::AlterGroup { adds: true, members: grant } => {
                self.grant_roles(grant).await
            }
            RoleStatement::Revoke(grant) | RoleStatement::AlterGroup { members: grant, .. } => {
                self.revoke_roles(grant).await
            }
            RoleStatement::System(setting) => self.alter_system(setting).await,
            RoleStatement::Setting { role, database, setting } => {
                self.set_for_role(role.as_ref(), database.as_ref(), setting).await
            }
        }
    }

    /// Returns whether `statement` could change roles other than the current one. If not, it either
    /// fails its privilege check or changes only the current role's password or settings.
    fn is_role_administrator(&self, statement: &RoleStatement) -> bool {
        match statement {
            _ if may_change_roles(&self.acting.current) => true,
            RoleStatement::Grant(grant)
            | RoleStatement::Revoke(grant)
            | RoleStatement::AlterGroup { members: grant, .. } => {
                let catalog = self.catalog();
                let mut item = grant.roles.iter().filter_map(|name| catalog.roles.find(&name.name));
                item.any(|role| self.check_admin_option(role).is_ok())
            }
            _ => false,
        }
    }

    /// Takes the lock that serializes role administrators.
    pub(crate) async fn lock_roles(&mut self) -> Result<()> {
        self.lock_and_refresh_roles(ids::ROLES, LockStrength::SchemaChange).await
    }

    /// Locks a role against concurrent changes and returns its latest version. Callers check
    /// privileges first, because the lock is held until the transaction ends even after an error.
    pub(crate) async fn role_for_update(&mut self, id: Oid) -> Result<Role> {
        self.lock_and_refresh_roles(id, LockStrength::ShareUpdateExclusive).await?;
        Ok(Role::clone(&*self.role(id)?))
    }

    async fn lock_and_refresh_roles(&mut self, id: Oid, strength: LockStrength) -> Result<()> {
        self.txn.lock(&object_lock(id), strength).await?;
        self.node.refresh_catalog_for(self.txn).await?;
        let changed_at = self.catalog().roles.changed_at;
        if changed_at > self.txn.read_ts().await? {
            self.txn.refresh_to(changed_at).await?;
        }
        // The role may have lost privileges since the statement was planned.
        self.acting = self.acting.as_of(&self.catalog().roles);
        Ok(())
    }

    /// Locks roles against DROP ROLE until the transaction ends, so that an object can refer to
    /// them.
    pub(crate) async fn lock_referenced_roles(&mut self, roles: &[Oid]) -> Result<()> {
        for role in roles {
            self.txn.lock(&object_lock(*role), LockStrength::AccessShare).await?;
        }
        self.node.refresh_catalog_for(self.txn).await?;
        roles.iter().try_for_each(|role| self.role(*role).map(|_| ()))
    }

    /// Fails if any object depends on a role: through ownership, privileges or a policy. `objects`
    /// holds the role's large objects, each with its database.
    fn check_role_unused(&self, role: &Role, objects: &[(Oid, Oid)]) -> Result<()> {
        let (cluster, mut details) = (self.cluster_catalog(), Vec::new());
        let names = self.catalog_view();
        let mut per_database = BTreeMap::<Oid, usize>::new();
        // As in PostgreSQL, a column's sequence is reported before its table.
        let mut all: Vec<&Descriptor> =
            cluster.all().filter(|object| object.kind != DescriptorKind::RoleSettings).collect();
        all.sort_by_key(|object| {
            let owner = object.as_table().and_then(|table| table.sequence.as_ref()?.owned_by);
            owner.map_or((object.id, 1), |(table, _)| (table, 0))
        });
        for object in all {
            let database = cluster.database_of(object);
            let subscriptions = object.subscriptions().iter().filter(|desc| desc.owner == role.id);
            details.extend(subscriptions.map(|desc| format!("owner of subscription {}", desc.name)));
            let describe_defaults = |defaults| self.describe_default_acl_use(object, defaults, role);
            let defaults: Vec<String> =
                object.default_privileges().iter().filter_map(describe_defaults).collect();
            if database == self.database {
                details.extend(defaults);
            } else if !defaults.is_empty() {
                *per_database.entry(database).or_default() += defaults.len();
            }
            let lists = object.grants.values().flatten();
            let has_privileges =
                object.owner != role.id && lists.into_iter().any(|item| item.grantee == role.id);
            let relation = if has_privileges { "privileges for" } else { "owner of" };
            let owned = (object.owner == role.id || has_privileges).then_some((relation, Part::Whole));
            let policies = object.as_table().into_iter().flat_map(|table| &table.policies);
            let policies = policies.filter(|policy| policy.roles.contains(&role.id));
            let mut policies: Vec<Oid> = policies.map(|policy| policy.id).collect();
            policies.sort_unstable();
            let policies = policies.into_iter().map(|id| ("target of", Part::Policy(id)));
            let triggers = object.event_triggers().iter().filter(|trigger| trigger.owner == role.id);
            let triggers = triggers.map(|trigger| ("owner of", Part::Trigger(trigger.id)));
            for (relation, part) in owned.into_iter().chain(policies).chain(triggers) {
                let is_shared = object.kind == DescriptorKind::Database && part == Part::Whole;
                if database != self.database && !is_shared {
                    *per_database.entry(database).or_default() += 1;
                } else {
                    let desc = names.describe(&ObjectRef { object: object.id, part });
                    details.push(format!("{relation} {desc}"));
                }
            }
        }
        for (database, object) in objects {
            if *database == self.database {
                details.push(format!("owner of large object {object}"));
            } else {
                *per_database.entry(*database).or_default() += 1;
            }
        }
        details.extend(per_database.into_iter().map(|(database, count)| {
            let objects = if count == 1 { "object" } else { "objects" };
            let name = cluster.get(database).map_or("", |database| &database.name);
            format!("{count} {objects} in database {name}")
        }));
        if details.is_empty() {
            return Ok(());
        }
        Err(has_dependents(role).detail(details.join("\n")))
    }

    /// Fails with 2BP01 if a temporary object of another session refers to `role`.
    async fn check_no_temporary_objects(&mut self, role: &Role) -> Result<()> {
        // This transaction has dropped the session's own objects, but their lock lasts until it
        // commits and cannot be told apart from that of another session.
        if self.changes.temporary.roles().contains(&role.id) {
            return Ok(());
        }
        let key = TempRelations::role_lock(role.id);
        let timeout = self.txn.set_lock_timeout(Some(SESSION_EXIT_WAIT));
        let locked = self.txn.lock(&key, LockStrength::Exclusive).await;
        self.txn.set_lock_timeout(timeout);
        match locked {
            Err(TxnError::LockTimeout) => Err(has_dependents(role)
                .detail("temporary objects of another session")
                .hint("Drop the objects in that session, or end it.")),
            Err(error) => Err(error.into()),
            Ok(()) => Ok(self.txn.unlock(&key, None).await?),
        }
    }

    /// Describes how a default privileges entry refers to a role, or returns `None` if it does not.
    fn describe_default_acl_use(
        &self,
        holder: &ObjectHeader,
        defaults: &DefaultPrivileges,
        role: &Role,
    ) -> Option<String> {
        let relation = match defaults.role == role.id {
            true => "owner of",
            false if defaults.acl.iter().any(|item| item.grantee == role.id) => "privileges for",
            false => return None,
        };
        let creator = self.catalog().roles.get(defaults.role).map_or(String::new(), |role| role.name.clone());
        let location = match holder.kind {
            DescriptorKind::Schema => format!(" in schema {}", holder.name),
            _ => String::new(),
        };
        let objects = defaults.kind_names().1;
        Some(format!("{relation} default privileges on new {objects} belonging to role {creator}{location}"))
    }

    async fn create_role(&mut self, name: &Ident, options: &RoleOptions, text: &TextContext) -> Result<()> {
        let acting = self.acting.clone();
        if options.superuser == Some(true) {
            acting.require_superuser("must be superuser to create superusers")?;
        } else if options.replication == Some(true) {
            acting.require_superuser("must be superuser to create replication users")?;
        } else if options.bypass_policies == Some(true) {
            acting.require_superuser("must be superuser to create bypassrls users")?;
        } else if !may_change_roles(&acting.current) {
            return Err(permission_denied("permission denied to create role"));
        }
        self.check_new_role_name(&name.name)?;
        let mut role = Role::new(self.node.new_oid().await?, &name.name);
        self.set_options(&mut role, options, text)?;
        let id = role.id;
        self.put_role(role).await?;
        let new = RoleName::Named(name.clone());
        for containing in options.in_roles.iter().flatten() {
            let containing = self.resolve_role(containing)?;
            self.add_member(&containing, std::slice::from_ref(&new), false, None).await?;
        }
        let members = [(&options.admins, true), (&options.members, false)];
        for (members, is_admin) in members {
            let role = self.role(id)?;
            self.add_member(&role, members.as_deref().unwrap_or_default(), is_admin, None).await?;
        }
        Ok(())
    }

    async fn alter_role(&mut self, name: &RoleName, options: &RoleOptions, text: &TextContext) -> Result<()> {
        let role = self.resolve_alterable_role(name)?;
        let acting = self.acting.clone();
        if role.is_superuser || options.superuser.is_some() {
            acting.require_superuser(
                "must be superuser to alter superuser roles or change superuser attribute",
            )?;
        } else if role.replicates || options.replication.is_some() {
            acting.require_superuser(
                "must be superuser to alter replication roles or change replication attribute",
            )?;
        } else if options.bypass_policies.is_some() {
            acting.require_superuser("must be superuser to change bypassrls attribute")?;
        } else if !may_change_roles(&acting.current) {
            // Any role may change its own password, but no other attribute.
            let password = RoleOptions { password: options.password.clone(), ..RoleOptions::default() };
            if role.id != acting.current.id || options.password.is_none() || *options != password {
                return Err(permission_denied("permission denied"));
            }
        }
        // Nodes rely on this when they skip privilege checks with the leaseholder.
        if role.id == oids::POSTGRES_ROLE && options.superuser == Some(false) {
            return Err(SqlError::unsupported("removing SUPERUSER from the bootstrap superuser")
                .hint("Use NOLOGIN to disable the role."));
        }
        let change = |ddl: &mut Self, role: &mut Role| {
            let could_log_in = role.can_login;
            ddl.set_options(role, options, text)?;
            role.is_disabled = !role.can_login && (could_log_in || role.is_disabled);
            if could_log_in && role.is_disabled {
                ddl.warn_of_disabled_owner(role);
            }
            Ok(())
        };
        self.update_role(role.id, change).await
    }

    async fn rename_role(&mut self, from: &Ident, to: &Ident) -> Result<()> {
        let role = self.resolve_role(&RoleName::Named(from.clone()))?;
        let acting = self.acting.clone();
        for (kind, id) in [("session", acting.session.id), ("current", acting.current.id)] {
            if role.id == id {
                let message = format!("{kind} user cannot be renamed");
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
        }
        self.check_new_role_name(&to.name)?;
        if role.is_superuser {
            acting.require_superuser("must be superuser to rename superusers")?;
        } else if !may_change_roles(&acting.current) {
            return Err(permission_denied("permission denied to rename role"));
        }
        let mut role = self.role_for_update(role.id).await?;
        role.name = to.name.clone();
        self.put_role(role).await
    }

    async fn drop_roles(&mut self, names: &[RoleName], if_exists: bool) -> Result<()> {
        let acting = self.acting.clone();
        if !may_change_roles(&acting.current) {
            return Err(permission_denied("permission denied to drop role"));
        }
        for name in names {
            let RoleName::Named(name) = name else {
                let message = "cannot use special role specifier in DROP ROLE";
                return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
            };
            let Some(role) = self.catalog().roles.find(&name.name).cloned() else {
                if !if_exists {
                    return Err(undefined(&name.name));
                }
                self.notice(SqlState::SUCCESS, format!("role \"{}\" does not exist, skipping", name.name));
                continue;
            };
            for (kind, id) in [("current", acting.current.id), ("session", acting.session.id)] {
                if role.id == id {
                    let message = format!("{kind} user cannot be dropped");
                    return Err(SqlError::new(SqlState::OBJECT_IN_USE, message));
                }
            }
            if role.is_superuser {
                acting.require_superuser("must be superuser to drop superusers")?;
            }
            if role.id < FIRST_USER_OID {
                let message =
                    format!("cannot drop role {} because it is required by the database system", role.name);
                return Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message));
            }
            self.lock_and_refresh_roles(role.id, LockStrength::SchemaChange).await?;
            let databases: Vec<Oid> = self.catalog().databases().map(|database| database.id).collect();
            let mut objects = Vec::new();
            // The snapshot lacks the objects of transactions that the lock has waited for.
            let now = self.txn.latest_timestamp().await?;
            for database in databases {
                let before = self.txn.begin_latest_read(now, false);
                let owned = self.large_objects_of(database, &[role.id]).await;
                self.txn.end_latest_read(before);
                objects.extend(owned?.into_iter().map(|object| (database, object)));
            }
            self.check_role_unused(&role, &objects)?;
            self.check_no_temporary_objects(&role).await?;
            self.drop_role_settings(role.id).await?;
            let catalog = self.catalog();
            let members = catalog.roles.iter().filter(|r| r.member_of.contains_key(&role.id)).cloned();
            for member in members.collect::<Vec<_>>() {
                let mut member = self.role_for_update(member.id).await?;
                member.member_of.remove(&role.id);
                self.put_role(member).await?;
            }
            store::remove_role(self.txn, role.id).await?;
            self.changes.pending_roles.remove(&role.id);
            self.changes.roles.insert(role.id, None);
            self.changes.count += 1;
        }
        Ok(())
    }

    async fn grant_roles(&mut self, grant: &GrantRole) -> Result<()> {
        // As in PostgreSQL 15, INHERIT is an attribute of the member, not of each membership.
        for member in grant.members.iter().filter(|_| grant.inherit.is_some()) {
            if grant.inherit != Some(self.resolve_role(member)?.inherits) {
                return Err(SqlError::unsupported(
                    "WITH INHERIT that differs from the member's INHERIT attribute",
                ));
            }
        }
        for name in &grant.roles {
            let role = self.resolve_role(&RoleName::Named(name.clone()))?;
            self.add_member(&role, &grant.members, grant.admin, grant.grantor.as_ref()).await?;
        }
        Ok(())
    }

    async fn revoke_roles(&mut self, grant: &GrantRole) -> Result<()> {
        for name in &grant.roles {
            let role = self.resolve_role(&RoleName::Named(name.clone()))?;
            self.check_admin_option(&role)?;
            for member in &grant.members {
                let mut member = self.role_for_update(self.resolve_role(member)?.id).await?;
                let Some(membership) = member.member_of.get_mut(&role.id) else {
                    let message =
                        format!("role \"{}\" is not a member of role \"{}\"", member.name, role.name);
                    self.notice(SqlState::WARNING, message);
                    continue;
                };
                if grant.admin {
                    membership.is_admin = false;
                } else {
                    member.member_of.remove(&role.id);
                }
                self.put_role(member).await?;
            }
        }
        Ok(())
    }

    /// Makes `members` members of `role`.
    async fn add_member(
        &mut self,
        role: &Role,
        members: &[RoleName],
        is_admin: bool,
        grantor: Option<&RoleName>,
    ) -> Result<()> {
        if members.is_empty() {
            return Ok(());
        }
        if role.id == oids::DATABASE_OWNER {
            // PostgreSQL also reports this as an internal error.
            let message = format!("role \"{}\" cannot have explicit members", role.name);
            return Err(SqlError::new(SqlState::INTERNAL, message));
        }
        self.check_admin_option(role)?;
        let grantor = match grantor {
            None => self.acting.current.id,
            Some(name) => {
                let grantor = self.resolve_role(name)?.id;
                if grantor != self.acting.current.id {
                    self.acting.require_superuser("must be superuser to set grantor")?;
                }
                grantor
            }
        };
        for member in members {
            let mut member = self.role_for_update(self.resolve_role(member)?.id).await?;
            if self.catalog().roles.is_member(role.id, member.id) {
                let message = format!("role \"{}\" is a member of role \"{}\"", role.name, member.name);
                return Err(SqlError::new(SqlState::INVALID_GRANT, message));
            }
            let before = member.member_of.get(&role.id).copied();
            if before.is_some_and(|before| before.is_admin || !is_admin) {
                let message =
                    format!("role \"{}\" is already a member of role \"{}\"", member.name, role.name);
                self.notice(SqlState::SUCCESS, message);
                continue;
            }
            member.member_of.insert(role.id, Membership { grantor, is_admin });
            self.put_role(member).await?;
        }
        Ok(())
    }

    /// Checks that the current role may grant and revoke membership in `role`.
    fn check_admin_option(&self, role: &Role) -> Result<()> {
        let current = &self.acting.current;
        if role.is_superuser {
            return self.acting.require_superuser("must be superuser to alter superusers");
        }
        if may_change_roles(current) || self.catalog().roles.is_admin(current.id, role.id) {
            return Ok(());
        }
        Err(permission_denied(format!("must have admin option on role \"{}\"", role.name)))
    }

    fn set_options(&mut self, role: &mut Role, options: &RoleOptions, text: &TextContext) -> Result<()> {
        for (flag, value) in [
            (&mut role.is_superuser, options.superuser),
            (&mut role.inherits, options.inherit),
            (&mut role.creates_roles, options.create_role),
            (&mut role.creates_databases, options.create_database),
            (&mut role.can_login, options.login),
            (&mut role.replicates, options.replication),
            (&mut role.bypasses_rls, options.bypass_policies),
        ] {
            *flag = value.unwrap_or(*flag);
        }
        if let Some(limit) = options.connection_limit {
            let limit = i32::try_from(limit).ok().filter(|limit| *limit >= -1).ok_or_else(|| {
                let message = format!("invalid connection limit: {limit}");
                SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
            })?;
            role.connection_limit = limit;
        }
        if let Some(end) = &options.valid_until {
            let Datum::Timestamp(end) = parse_text(end, Type::new(TypeKind::TimestampTz), text)? else {
                unreachable!("timestamptz input returns a timestamp")
            };
            role.valid_until = Some(end);
        }
        match &options.password {
            None => {}
            Some(Some(password)) if password.0.is_empty() => {
                let message = "empty string is not a valid password, clearing password";
                self.notice(SqlState::SUCCESS, message.into());
                role.password = None;
            }
            Some(password) => role.password = password.as_ref().map(|p| self.verifier(p)).transpose()?,
        }
        Ok(())
    }

    /// Returns the SCRAM verifier to store for a password. A value that is already a verifier is
    /// kept as it is.
    fn verifier(&self, Password(password): &Password) -> Result<Verifier> {
        if let Ok(verifier) = password.parse() {
            if password.len() > MAX_VERIFIER_BYTES {
                return Err(SqlError::new(SqlState::PROGRAM_LIMIT, "encrypted password is too long").detail(
                    format!("Encrypted passwords must be no longer than {MAX_VERIFIER_BYTES} bytes."),
                ));
            }
            return Ok(verifier);
        }
        // Reject MD5 hashes. Treating one as a plain password would lock out the user who knows the
        // real password.
        if password.len() == 35
            && password.starts_with("md5")
            && password[3..].bytes().all(|b| b.is_ascii_hexdigit())
        {
            let error = SqlError::unsupported("an MD5 password");
            return Err(error.hint("Specify the plain password or a SCRAM-SHA-256 verifier."));
        }
        let mut salt = [0; SALT_BYTES];
        let rng = &self.node.db().store().env().rng;
        salt.chunks_exact_mut(8).for_each(|chunk| chunk.copy_from_slice(&rng.next_u64().to_le_bytes()));
        Ok(Verifier::new(password, salt))
    }

    fn check_new_role_name(&self, name: &str) -> Result<()> {
        if name.starts_with("pg_") {
            return Err(reserved(name).detail("Role names starting with \"pg_\" are reserved."));
        }
        if self.catalog().roles.find(name).is_some() {
            return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, format!("role \"{name}\" already exists")));
        }
        Ok(())
    }

    /// Resolves a role that is to be altered. Fails for a reserved `pg_` role.
    pub(crate) fn resolve_alterable_role(&self, name: &RoleName) -> Result<Arc<Role>> {
        if let RoleName::Named(name) = name
            && name.name.starts_with("pg_")
        {
            return Err(reserved(&name.name).detail("Cannot alter reserved roles."));
        }
        self.resolve_role(name)
    }

    /// Resolves a role specification.
    pub(crate) fn resolve_role(&self, name: &RoleName) -> Result<Arc<Role>> {
        let name = match name {
            RoleName::Named(name) => &name.name,
            RoleName::CurrentUser => return self.role(self.acting.current.id),
            RoleName::SessionUser => return self.role(self.acting.session.id),
        };
        self.catalog().roles.find(name).cloned().ok_or_else(|| undefined(name))
    }

    /// Returns whether the current role has the privileges of the object's owner.
    pub(crate) fn owns(&self, object: &ObjectHeader) -> bool {
        self.catalog().has_privs_of_role(self.acting.current.id, object.owner)
    }

    pub(crate) fn role(&self, id: Oid) -> Result<Arc<Role>> {
        self.catalog().roles.get(id).cloned().ok_or_else(|| {
            SqlError::new(SqlState::UNDEFINED_OBJECT, format!("role with OID {id} does not exist"))
        })
    }

    pub(crate) async fn put_role(&mut self, role: Role) -> Result<()> {
        if let Some(pending) = self.changes.pending_roles.get(&role.id)
            && let Some(committed) = self.node.catalog().roles.get(role.id)
        {
            pending.check_conflict(committed)?;
        }
        // This locks a cluster-wide key, so skip it once a committed role has raised the format.
        let is_first = self.node.catalog().roles.iter().all(|role| role.id < FIRST_USER_OID);
        if is_first {
            ExecEnv::require_roles_format(self.txn).await?;
        }
        store::write_role(self.txn, &role).await?;
        // `role` was read through the overlay, so it includes the pending change.
        self.changes.pending_roles.remove(&role.id);
        self.changes.roles.insert(role.id, Some(Arc::new(role)));
        self.changes.count += 1;
        Ok(())
    }
}

pub(crate) fn may_change_roles(role: &Role) -> bool {
    role.is_superuser || role.creates_roles
}

fn has_dependents(role: &Role) -> SqlError {
    let message = format!("role \"{}\" cannot be dropped because some objects depend on it", role.name);
    SqlError::new(SqlState::DEPENDENT_OBJECTS, message)
}

fn undefined(name: &str) -> SqlError {
    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("role \"{name}\" does not exist"))
}

fn reserved(name: &str) -> SqlError {
    SqlError::new(SqlState::RESERVED_NAME, format!("role name \"{name}\" is reserved"))
}
