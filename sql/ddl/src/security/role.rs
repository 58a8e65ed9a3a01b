//! CREATE, ALTER and DROP ROLE.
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
use cairn_sql_catalog::role::{Role, SALT_BYTES, Verifier, permission_denied};
use cairn_sql_catalog::rowenc::{ids, object_lock};
use cairn_sql_catalog::{Descriptor, DescriptorKind, FIRST_USER_OID, ObjectHeader, oids, store};
use cairn_sql_exec::ExecEnv;
use cairn_sql_parser::ast::{Ident, Password, RoleName, RoleOptions, RoleStatement};
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, TextContext, Type, TypeKind, parse_text};
use cairn_txn::strength::StrengthSet;
use cairn_txn::{LockStrength, TxnError, View};

use crate::{Ddl, TempRelations};

/// PostgreSQL's limit. It keeps a role from filling its own row.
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
                item.any(|role| self.check_admin_option(role, "grant").is_ok())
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
        self.advance_past(changed_at).await?;
        self.advance_past_catalog().await?;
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
                let is_shared = object.kind.is_shared() && part == Part::Whole;
                if database != self.database && !is_shared {
                    *per_database.entry(database).or_default() += 1;
                } else {
                    let desc = names.describe(&ObjectRef { object: object.id, part });
                    details.push(format!("{relation} {desc}"));
                }
            }
        }
        let role_name = |id: Oid| cluster.roles.get(id).map_or("", |role| role.name.as_str());
        for (member, granted) in cluster.roles.memberships() {
            if granted.grantor == role.id && member != role.id && granted.role != role.id {
                let (member, of) = (role_name(member), role_name(granted.role));
                details.push(format!("privileges for membership of role {member} in role {of}"));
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
        let timeout = self.txn.options.lock_timeout.replace(SESSION_EXIT_WAIT);
        let locked = self.txn.lock(&key, LockStrength::Exclusive).await;
        self.txn.options.lock_timeout = timeout;
        match locked {
            Err(TxnError::LockTimeout) => Err(has_dependents(role)
                .detail("temporary objects of another session")
                .hint("Drop the objects in that session, or end it.")),
            Err(error) => Err(error.into()),
            Ok(()) => Ok(self.txn.unlock(&key, StrengthSet::NONE).await?),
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
        if !may_change_roles(&acting.current) {
            return Err(denied("create", "the CREATEROLE attribute may create roles"));
        }
        for (attribute, value, is_held) in self.restricted_attributes(options) {
            if value == Some(true) && !is_held {
                let who =
                    format!("the {attribute} attribute may create roles with the {attribute} attribute");
                return Err(denied("create", &who));
            }
        }
        self.check_new_role_name(&name.name)?;
        let mut role = Role::new(self.node.new_oid().await?, &name.name);
        self.set_options(&mut role, options, text)?;
        self.put_role(role.clone()).await?;
        self.grant_for_new_role(&role, options).await
    }

    async fn alter_role(&mut self, name: &RoleName, options: &RoleOptions, text: &TextContext) -> Result<()> {
        let role = self.resolve_alterable_role(name)?;
        let acting = self.acting.clone();
        let is_administered = self.administers(&role);
        let password = RoleOptions { password: options.password.clone(), ..RoleOptions::default() };
        let sets_only_password = options.password.is_some() && *options == password;
        if role.is_superuser || !(is_administered || sets_only_password || options.superuser.is_some()) {
            self.check_administers(&role, "alter")?;
        }
        for (attribute, value, is_held) in self.restricted_attributes(options) {
            if value.is_some() && !is_held {
                return Err(denied(
                    "alter",
                    &format!("the {attribute} attribute may change the {attribute} attribute"),
                ));
            }
        }
        // Any role may change its own password.
        if !is_administered && role.id != acting.current.id {
            return Err(permission_denied("permission denied to alter role").detail(
                "To change another role's password, the current user must have the CREATEROLE attribute and the \
                 ADMIN option on the role.",
            ));
        }
        // Nodes rely on this when they skip privilege checks with the leaseholder.
        if role.id == oids::POSTGRES_ROLE && options.superuser == Some(false) {
            return Err(SqlError::unsupported("removing SUPERUSER from the bootstrap superuser")
                .hint("Use NOLOGIN to disable the role."));
        }
        let change = |ddl: &mut Self, role: &mut Role| {
            let (old, could_log_in) = (role.clone(), role.can_login);
            ddl.set_options(role, options, text)?;
            role.is_disabled = !role.can_login && (could_log_in || role.is_disabled);
            if could_log_in && role.is_disabled {
                ddl.warn_of_disabled_owner(role);
            }
            if is_administered && old.differs_only_in_login(role) {
                ddl.skip_unreachable_tablespaces(&old.name);
            }
            Ok(())
        };
        self.update_role(role.id, change).await
    }

    /// Lets a change to a login commit while a region is lost. If that region is only cut off, its
    /// nodes keep the old catalog until their reconcilers can refresh it.
    fn skip_unreachable_tablespaces(&mut self, role: &str) {
        for number in self.node.db().unreachable_tablespaces() {
            let name = self.catalog().tablespace_numbered(number).map(|found| found.name.clone());
            let message =
                format!("tablespace \"{}\" is unreachable", name.unwrap_or_else(|| number.to_string()));
            let detail = format!(
                "Nodes in its region can accept the previous login of role \"{role}\" until they reconnect."
            );
            self.notices.push(SqlError::new(SqlState::WARNING, message).detail(detail));
            self.changes.skipped_tablespaces.insert(number);
        }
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
        self.check_administers(&role, "rename")?;
        let mut role = self.role_for_update(role.id).await?;
        role.name = to.name.clone();
        self.put_role(role).await
    }

    async fn drop_roles(&mut self, names: &[RoleName], if_exists: bool) -> Result<()> {
        let acting = self.acting.clone();
        if !may_change_roles(&acting.current) {
            return Err(denied(
                "drop",
                "the CREATEROLE attribute and the ADMIN option on the target roles may drop roles",
            ));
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
            self.check_administers(&role, "drop")?;
            if role.id < FIRST_USER_OID {
                let message =
                    format!("cannot drop role {} because it is required by the database system", role.name);
                return Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message));
            }
            self.lock_and_refresh_roles(role.id, LockStrength::SchemaChange).await?;
            let databases: Vec<Oid> = self.catalog().databases().map(|database| database.id).collect();
            let mut objects = Vec::new();
            // The snapshot lacks the objects of transactions that the lock has waited for.
            let now = self.txn.latest_timestamp(None).await?;
            for database in databases {
                let before = self.txn.enter(View::Latest(now));
                let owned = self.large_objects_of(database, &[role.id]).await;
                self.txn.leave(before);
                objects.extend(owned?.into_iter().map(|object| (database, object)));
            }
            self.check_role_unused(&role, &objects)?;
            self.check_no_temporary_objects(&role).await?;
            self.drop_role_settings(role.id).await?;
            self.replace_members(role.id, &[]).await?;
            store::remove_role(self.txn, role.id).await?;
            self.changes.pending_roles.remove(&role.id);
            self.changes.roles.insert(role.id, None);
            self.changes.count += 1;
        }
        Ok(())
    }

    /// Returns whether the current role may alter and drop `role`.
    pub(super) fn administers(&self, role: &Role) -> bool {
        let current = &self.acting.current;
        current.is_superuser
            || current.creates_roles
                && !role.is_superuser
                && self.catalog().roles.is_admin(current.id, role.id)
    }

    /// Fails with 42501 unless the current role [administers](Ddl::administers) `role`.
    pub(crate) fn check_administers(&self, role: &Role, verb: &str) -> Result<()> {
        let who = match role.is_superuser {
            _ if self.administers(role) => return Ok(()),
            true => format!("the SUPERUSER attribute may {verb} roles with the SUPERUSER attribute"),
            false => format!(
                "the CREATEROLE attribute and the ADMIN option on role \"{}\" may {verb} this role",
                role.name
            ),
        };
        Err(denied(verb, &who))
    }

    /// Returns the attributes that only their holders can give to others: the name, the value in
    /// `options`, and whether the current role has the attribute.
    fn restricted_attributes(&self, options: &RoleOptions) -> [(&'static str, Option<bool>, bool); 4] {
        let current = &self.acting.current;
        [
            ("SUPERUSER", options.superuser, current.is_superuser),
            ("CREATEDB", options.create_database, current.is_superuser || current.creates_databases),
            ("REPLICATION", options.replication, current.is_superuser || current.replicates),
            ("BYPASSRLS", options.bypass_policies, current.is_superuser || current.bypasses_rls),
        ]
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

/// Builds the error for a command on a role. `who` names the required attribute and what it allows.
fn denied(verb: &str, who: &str) -> SqlError {
    permission_denied(format!("permission denied to {verb} role")).detail(format!("Only roles with {who}."))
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
