//! GRANT and REVOKE of role membership.
//!
//! The grantor of a membership is the bootstrap superuser or has the ADMIN option on the role. All
//! functions here need the lock of the role administrators.

use std::collections::BTreeSet;

use cairn_sql_catalog::oids::{DATABASE_OWNER, POSTGRES_ROLE};
use cairn_sql_catalog::role::{Membership, Role, permission_denied};
use cairn_sql_parser::ast::{GrantRole, MembershipOptions, RoleName, RoleOptions};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::Ddl;

/// A member and its membership.
type Grant = (Oid, Membership);

impl Ddl<'_> {
    pub(super) async fn grant_roles(&mut self, grant: &GrantRole) -> Result<()> {
        let members = self.resolve_roles(&grant.members)?;
        for name in &grant.roles {
            let role = self.resolve_role(&RoleName::Named(name.clone()))?;
            self.check_admin_option(&role, "grant")?;
            let grantor = self.choose_grantor(&role, grant.grantor.as_ref(), true)?;
            self.grant_to_members(&role, &members, grantor, grant.options).await?;
        }
        Ok(())
    }

    pub(super) async fn revoke_roles(&mut self, revoke: &GrantRole) -> Result<()> {
        let members = self.resolve_roles(&revoke.members)?;
        for name in &revoke.roles {
            let role = self.resolve_role(&RoleName::Named(name.clone()))?;
            self.check_admin_option(&role, "revoke")?;
            let grantor = self.choose_grantor(&role, revoke.grantor.as_ref(), false)?;
            let mut grants = self.grants_of(role.id);
            for member in &members {
                let Some(position) = find_grant(&grants, *member, grantor) else {
                    let message = self.describe_grant(*member, "has not", &role, grantor)?;
                    self.notice(SqlState::WARNING, message);
                    continue;
                };
                if revoke.options == MembershipOptions::default() {
                    grants.remove(position);
                } else {
                    apply(revoke.options, &mut grants[position].1);
                }
                remove_dependent_grants(&mut grants, *member, revoke.cascade)?;
            }
            self.replace_members(role.id, &grants).await?;
        }
        Ok(())
    }

    /// Grants the memberships of CREATE ROLE. A creator that is no superuser gets the ADMIN option.
    pub(super) async fn grant_for_new_role(&mut self, role: &Role, options: &RoleOptions) -> Result<()> {
        let plain = MembershipOptions::default();
        let admin = MembershipOptions { admin: Some(true), ..plain };
        for containing in options.in_roles.iter().flatten() {
            let containing = self.resolve_role(containing)?;
            self.check_admin_option(&containing, "grant")?;
            let grantor = self.choose_grantor(&containing, None, true)?;
            self.grant_to_members(&containing, &[role.id], grantor, plain).await?;
        }
        if !self.acting.current.is_superuser {
            let only_admin = MembershipOptions { inherit: Some(false), set: Some(false), ..admin };
            self.grant_to_members(role, &[self.acting.current.id], POSTGRES_ROLE, only_admin).await?;
        }
        for (members, options) in [(&options.members, plain), (&options.admins, admin)] {
            let Some(members) = members else { continue };
            let (members, grantor) = (self.resolve_roles(members)?, self.choose_grantor(role, None, true)?);
            self.grant_to_members(role, &members, grantor, options).await?;
        }
        Ok(())
    }

    /// DROP OWNED: revokes the memberships that one of `grantors` has granted. Takes the lock of
    /// the role administrators if there are any.
    pub(super) async fn revoke_granted_by(&mut self, grantors: &[Oid]) -> Result<()> {
        let is_revoked = |(_, membership): &Grant| grantors.contains(&membership.grantor);
        if !self.catalog().roles.memberships().any(|grant| is_revoked(&grant)) {
            return Ok(());
        }
        self.lock_roles().await?;
        let roles: BTreeSet<Oid> =
            self.catalog().roles.memberships().filter(is_revoked).map(|g| g.1.role).collect();
        for role in roles {
            let (revoked, mut grants): (Vec<Grant>, Vec<Grant>) =
                self.grants_of(role).into_iter().partition(is_revoked);
            for (member, _) in revoked {
                remove_dependent_grants(&mut grants, member, true)?;
            }
            self.replace_members(role, &grants).await?;
        }
        Ok(())
    }

    /// Replaces all memberships in `role` by `grants`.
    pub(super) async fn replace_members(&mut self, role: Oid, grants: &[Grant]) -> Result<()> {
        let old = self.grants_of(role);
        let changed = old.iter().filter(|grant| !grants.contains(grant));
        let changed = changed.chain(grants.iter().filter(|grant| !old.contains(grant)));
        let members: BTreeSet<Oid> = changed.map(|(member, _)| *member).collect();
        for id in members {
            let mut member = self.role_for_update(id).await?;
            member.member_of.retain(|membership| membership.role != role);
            member.member_of.extend(grants.iter().filter(|grant| grant.0 == id).map(|grant| grant.1));
            self.put_role(member).await?;
        }
        Ok(())
    }

    /// Checks that the current role may grant or revoke membership in `role`, as `verb` says.
    pub(super) fn check_admin_option(&self, role: &Role, verb: &str) -> Result<()> {
        let (current, name) = (&self.acting.current, &role.name);
        if role.id == DATABASE_OWNER && verb == "grant" {
            let message = format!("role \"{name}\" cannot have explicit members");
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let who = match role.is_superuser {
            _ if current.is_superuser => return Ok(()),
            true => format!("the SUPERUSER attribute may {verb} roles with the SUPERUSER attribute"),
            false if self.catalog().roles.is_admin(current.id, role.id) => return Ok(()),
            false => format!("the ADMIN option on role \"{name}\" may {verb} this role"),
        };
        Err(permission_denied(format!("permission denied to {verb} role \"{name}\""))
            .detail(format!("Only roles with {who}.")))
    }

    /// Returns the grantor of the memberships in `role` that a GRANT or REVOKE concerns. `named` is
    /// the role after GRANTED BY.
    fn choose_grantor(&self, role: &Role, named: Option<&RoleName>, is_grant: bool) -> Result<Oid> {
        let (catalog, current) = (self.catalog(), &self.acting.current);
        let Some(named) = named else {
            let best = catalog.roles.best_admin(current.id, role.id);
            // PostgreSQL also reports this as an internal error.
            let error = || SqlError::new(SqlState::INTERNAL, "no possible grantors");
            return if current.is_superuser { Ok(POSTGRES_ROLE) } else { best.ok_or_else(error) };
        };
        let grantor = self.resolve_role(named)?;
        let (id, name) = (grantor.id, &grantor.name);
        let action = if is_grant { "grant privileges as" } else { "revoke privileges granted by" };
        let detail = if !catalog.has_privs_of_role(current.id, id) {
            format!("Only roles with privileges of role \"{name}\" may {action} this role.")
        } else if is_grant && id != POSTGRES_ROLE && catalog.roles.best_admin(id, role.id) != Some(id) {
            format!("The grantor must have the ADMIN option on role \"{}\".", role.name)
        } else {
            return Ok(id);
        };
        Err(permission_denied(format!("permission denied to {action} role \"{name}\"")).detail(detail))
    }

    /// Makes `members` members of `role`, or changes the options that `grantor` has given them.
    async fn grant_to_members(
        &mut self,
        role: &Role,
        members: &[Oid],
        grantor: Oid,
        options: MembershipOptions,
    ) -> Result<()> {
        let mut grants = self.grants_of(role.id);
        for id in members {
            let member = self.role(*id)?;
            if member.id == DATABASE_OWNER {
                let message = format!("role \"{}\" cannot be a member of any role", member.name);
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            if self.catalog().roles.is_member(role.id, member.id) {
                let message = format!("role \"{}\" is a member of role \"{}\"", role.name, member.name);
                return Err(SqlError::new(SqlState::INVALID_GRANT, message));
            }
            if options.admin == Some(true) && depends_on(&grants, grantor, member.id) {
                let message = "ADMIN option cannot be granted back to your own grantor";
                return Err(SqlError::new(SqlState::INVALID_GRANT, message));
            }
            let Some(position) = find_grant(&grants, member.id, grantor) else {
                let mut new = Membership { grantor, inherits: member.inherits, ..Membership::new(role.id) };
                apply(options, &mut new);
                grants.push((member.id, new));
                continue;
            };
            let before = grants[position].1;
            apply(options, &mut grants[position].1);
            if grants[position].1 == before {
                let message = self.describe_grant(member.id, "has already", role, grantor)?;
                self.notice(SqlState::SUCCESS, message);
            }
            remove_dependent_grants(&mut grants, member.id, false)?;
        }
        self.replace_members(role.id, &grants).await
    }

    fn resolve_roles(&self, names: &[RoleName]) -> Result<Vec<Oid>> {
        names.iter().map(|name| Ok(self.resolve_role(name)?.id)).collect()
    }

    fn grants_of(&self, role: Oid) -> Vec<Grant> {
        self.catalog().roles.memberships().filter(|(_, membership)| membership.role == role).collect()
    }

    fn describe_grant(&self, member: Oid, has: &str, role: &Role, grantor: Oid) -> Result<String> {
        let (member, grantor) = (self.role(member)?, self.role(grantor)?);
        Ok(format!(
            "role \"{}\" {has} been granted membership in role \"{}\" by role \"{}\"",
            member.name, role.name, grantor.name
        ))
    }
}

fn apply(options: MembershipOptions, membership: &mut Membership) {
    membership.is_admin = options.admin.unwrap_or(membership.is_admin);
    membership.inherits = options.inherit.unwrap_or(membership.inherits);
    membership.can_set = options.set.unwrap_or(membership.can_set);
}

fn find_grant(grants: &[Grant], member: Oid, grantor: Oid) -> Option<usize> {
    grants.iter().position(|(own, membership)| *own == member && membership.grantor == grantor)
}

fn can_grant(grants: &[Grant], grantor: Oid) -> bool {
    grantor == POSTGRES_ROLE || grants.iter().any(|(own, membership)| *own == grantor && membership.is_admin)
}

/// Returns whether `grantor` has its ADMIN option only through `member`.
fn depends_on(grants: &[Grant], grantor: Oid, member: Oid) -> bool {
    let mut others: Vec<Grant> = grants.iter().copied().filter(|(own, _)| *own != member).collect();
    remove_dependent_grants(&mut others, member, true).expect("CASCADE cannot fail");
    grantor != POSTGRES_ROLE && (member == POSTGRES_ROLE || !can_grant(&others, grantor))
}

/// If `member` has lost the ADMIN option, removes what it has granted, recursively. Without
/// `cascade`, fails with 2BP01 instead.
fn remove_dependent_grants(grants: &mut Vec<Grant>, member: Oid, cascade: bool) -> Result<()> {
    let mut pending = vec![member];
    while let Some(grantor) = pending.pop() {
        if can_grant(grants, grantor) {
            continue;
        }
        pending.extend(grants.extract_if(.., |grant| grant.1.grantor == grantor).map(|grant| grant.0));
        if !cascade && !pending.is_empty() {
            return Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, "dependent privileges exist")
                .hint("Use CASCADE to revoke them too."));
        }
    }
    Ok(())
}
