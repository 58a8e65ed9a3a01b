//! GRANT and REVOKE on objects, ALTER DEFAULT PRIVILEGES, REASSIGN OWNED, DROP OWNED and COMMENT.
//! Also contains the privilege and ownership checks that all DDL uses.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::descriptor::event_trigger::EventTriggerDesc;
use cairn_sql_catalog::descriptor::extension::BUILT_IN;
use cairn_sql_catalog::object_index::ObjectKey;
use cairn_sql_catalog::privilege::{
    AclItem, DefaultPrivileges, DependentGrantsExist, Privileges, default_acl, grant, is_circular, revoke,
    sort,
};
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::rowenc::MAX_VALUE_BYTES;
use cairn_sql_catalog::rowenc::large_object::LargeObjects;
use cairn_sql_catalog::{Descriptor, DescriptorKind, ObjectHeader, PolicyDesc, RoutineDesc, TableDesc, oids};
use cairn_sql_parser::ast::{
    AlterDefaultPrivileges, Comment, CommentTarget, EventTriggerChange, EventTriggerStatement,
    GrantPrivileges, Ident, ObjectKind, ObjectName, ReassignOrDropOwned, RoleName, RoutineKind,
};
use cairn_sql_planner::bind::SYSTEM_COLUMNS;
use cairn_sql_planner::plan::privileges::RequiredPrivileges;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use super::policy::undefined_policy;
use super::role::may_change_roles;
use crate::extension::undefined_extension;
use crate::schema::undefined_schema;
use crate::table::column::{column_position, undefined_column};
use crate::trigger::undefined_trigger_message;
use crate::{Ddl, KindSelector, wrong_object_type};

impl Ddl<'_> {
    /// Executes GRANT or REVOKE on objects.
    #[boxed]
    pub async fn grant_privileges(&mut self, grant: &GrantPrivileges) -> Result<()> {
        let grantees = self.grantees(grant)?;
        for object in self.granted_objects(grant)? {
            let (catalog, current) = (self.catalog(), self.acting.current.id);
            let Some(unlocked) = catalog.get(object) else { continue };
            let mut parts = unlocked.grants.keys().chain([&Part::Whole]);
            if parts.all(|part| catalog.grantable(current, unlocked, *part).is_empty()) {
                // A role without any grant option gets only a warning or an error. It must not lock
                // the object and block other sessions.
                self.apply_grant(unlocked, grant, &grantees)?;
            } else if let Some(object) = self.lock_object(object).await? {
                let changed = self.apply_grant(&object, grant, &grantees)?;
                self.put_object(changed).await?;
            }
        }
        Ok(())
    }

    /// Resolves the statement's grantees. 0 means PUBLIC.
    pub(crate) fn grantees(&self, grant: &GrantPrivileges) -> Result<Vec<Oid>> {
        if let Some(grantor) = &grant.grantor
            && self.resolve_role(grantor)?.id != self.acting.current.id
        {
            let message = "grantor must be current user";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let mut grantees = Vec::new();
        for grantee in &grant.grantees {
            grantees.push(match grantee {
                None if grant.is_grant && grant.grant_option => {
                    let message = "grant options can only be granted to roles";
                    return Err(SqlError::new(SqlState::INVALID_GRANT, message));
                }
                None => 0,
                Some(role) => self.resolve_role(role)?.id,
            });
        }
        Ok(grantees)
    }

    /// Resolves the objects that the statement names.
    fn granted_objects(&self, grant: &GrantPrivileges) -> Result<Vec<Oid>> {
        let (kind, mut found) = (grant.objects.kind, self.granted_routines(&grant.objects)?);
        for name in &grant.objects.names {
            if !grant.objects.in_schemas {
                let object = self.find_object(kind, name)?;
                if kind == ObjectKind::Sequence && object.kind != DescriptorKind::Sequence {
                    return Err(wrong_object_type("sequence", &object.name));
                }
                found.push(object.id);
                continue;
            }
            let catalog = self.catalog();
            let schema = catalog.schema_named(&name.name).ok_or_else(|| undefined_schema(&name.name))?;
            self.check_privilege(schema, Privileges::USAGE)?;
            if kind == ObjectKind::Routine {
                let is_target = |object: &&Arc<RoutineDesc>| {
                    object.schema == schema
                        && match grant.objects.routine_kind {
                            RoutineKind::Procedure => object.definition.is_procedure,
                            RoutineKind::Function => !object.definition.is_procedure,
                            _ => true,
                        }
                };
                found.extend(catalog.routines().filter(is_target).map(|object| object.id));
                continue;
            }
            let is_target = |object: &&Arc<TableDesc>| {
                (object.kind == DescriptorKind::Sequence) == (kind == ObjectKind::Sequence)
            };
            found.extend(
                catalog.tables_with(ObjectKey::Container(schema)).filter(is_target).map(|object| object.id),
            );
        }
        Ok(found)
    }

    /// Returns the object's descriptor with the GRANT or REVOKE applied.
    fn apply_grant(
        &mut self,
        object: &Descriptor,
        statement: &GrantPrivileges,
        grantees: &[Oid],
    ) -> Result<Descriptor> {
        let mut changed = object.clone();
        // Error messages call views tables here.
        let noun = if object.kind == DescriptorKind::Sequence || !object.kind.is_relation() {
            object.kind_noun()
        } else {
            "table"
        };
        let (whole, on_columns) = requested_privileges(statement, object.kind, noun)?;
        let is_all = statement.privileges.is_empty();
        if !whole.is_empty() {
            self.change_acl(&mut changed, Part::Whole, whole, is_all, statement, grantees)?;
            if !statement.is_grant {
                // Revoking a privilege on a table also revokes it on each column.
                let columns: Vec<Part> =
                    changed.grants.keys().copied().filter(|part| *part != Part::Whole).collect();
                for column in columns {
                    let privileges = whole.intersection(Privileges::ALL_ON_COLUMN);
                    self.change_acl(&mut changed, column, privileges, true, statement, grantees)?;
                }
            }
        }
        for (column, privileges) in on_columns {
            let part = column_part(object, &column.name).map_err(|error| {
                let has_rows = object.as_table().is_some_and(|table| table.has_rows());
                if has_rows && SYSTEM_COLUMNS.contains(&column.name.as_str()) {
                    SqlError::unsupported(format!("a privilege on the system column \"{}\"", column.name))
                        .hint("Grant SELECT on the table, or on a view that selects the column.")
                } else {
                    error
                }
            })?;
            self.change_acl(&mut changed, part, privileges, is_all, statement, grantees)?;
        }
        Ok(changed)
    }

    /// Applies the statement to the ACL of an object or of one of its columns.
    fn change_acl(
        &mut self,
        object: &mut Descriptor,
        part: Part,
        requested: Privileges,
        is_all: bool,
        statement: &GrantPrivileges,
        grantees: &[Oid],
    ) -> Result<()> {
        let (catalog, current) = (self.catalog(), self.acting.current.id);
        let mut grantable = catalog.grantable(current, object, part);
        if part != Part::Whole {
            grantable = grantable.union(catalog.grantable(current, object, Part::Whole));
        }
        let privileges = requested.intersection(grantable);
        if grantable.is_empty() && catalog.privileges(current, object, part).is_empty() {
            return Err(permission_denied(format!(
                "permission denied for {} {}",
                object.kind_noun(),
                object.name
            )));
        }
        if privileges.is_empty() || !is_all && privileges != requested {
            let some = if privileges.is_empty() { "no" } else { "not all" };
            let (state, done) = match statement.is_grant {
                true => (SqlState(*b"01007"), "were granted"),
                false => (SqlState(*b"01006"), "could be revoked"),
            };
            self.notice(state, format!("{some} privileges {done} for \"{}\"", object.name));
        }
        if privileges.is_empty() {
            return Ok(());
        }
        let by = self.select_grantor(object, part, privileges);
        let mut acl = object.acl(part);
        update_acl(&mut acl, statement, grantees, by, privileges, object.owner)?;
        if part != Part::Whole && acl.is_empty() {
            object.header_mut().grants.remove(&part);
        } else {
            object.header_mut().grants.insert(part, acl);
        }
        Ok(())
    }

    /// Chooses the role to record as the grantor, like PostgreSQL's `select_best_grantor`. This is
    /// the owner if the current role has the owner's privileges, and otherwise the role with the
    /// most of the required grant options.
    fn select_grantor(&self, object: &ObjectHeader, part: Part, privileges: Privileges) -> Oid {
        let (catalog, current) = (self.catalog(), self.acting.current.id);
        if catalog.has_privs_of_role(current, object.owner) {
            return object.owner;
        }
        let lists = [object.acl(part), object.acl(Part::Whole)].concat();
        let candidates =
            lists.iter().filter(|item| item.grantee != 0 && catalog.has_privs_of_role(current, item.grantee));
        let best = candidates.max_by_key(|item| {
            (item.grantable.intersection(privileges).iter().count(), item.grantee == current)
        });
        best.map_or(current, |item| item.grantee)
    }

    /// Executes ALTER DEFAULT PRIVILEGES.
    #[boxed]
    pub async fn alter_default_privileges(&mut self, alter: &AlterDefaultPrivileges) -> Result<()> {
        let (statement, grantees) = (&alter.grant, self.grantees(&alter.grant)?);
        let (kind, noun) = match statement.objects.kind {
            ObjectKind::Sequence => (DescriptorKind::Sequence, "sequence"),
            ObjectKind::Routine => (DescriptorKind::Routine, "function"),
            ObjectKind::Type => (DescriptorKind::Type, "type"),
            ObjectKind::Schema => (DescriptorKind::Schema, "schema"),
            _ => (DescriptorKind::Table, "relation"),
        };
        let invalid_grant = |message: &'static str| Err(SqlError::new(SqlState::INVALID_GRANT, message));
        let (privileges, on_columns) = requested_privileges(statement, kind, noun)?;
        if !on_columns.is_empty() {
            return invalid_grant("default privileges cannot be set for columns");
        }
        if kind == DescriptorKind::Schema && !alter.schemas.is_empty() {
            return invalid_grant("cannot use IN SCHEMA clause when using GRANT/REVOKE ON SCHEMAS");
        }
        let (catalog, current) = (self.catalog(), self.acting.current.id);
        let mut creators = Vec::new();
        for role in &alter.for_roles {
            let role = self.resolve_role(role)?;
            if !catalog.has_privs_of_role(current, role.id) {
                return Err(permission_denied("permission denied to change default privileges"));
            }
            creators.push(role.id);
        }
        if creators.is_empty() {
            creators.push(current);
        }
        let mut holders = Vec::new();
        for schema in &alter.schemas {
            holders.push(catalog.schema_named(&schema.name).ok_or_else(|| undefined_schema(&schema.name))?);
        }
        if holders.is_empty() {
            holders.push(catalog.database);
        }
        for holder in holders {
            let Some(holder) = catalog.get(holder) else { continue };
            for role in &creators {
                let before = base_default_acl(holder, *role, kind);
                let mut all = self.default_privileges_for_update(holder.id, *role).await?;
                let index = all.iter().position(|defaults| (defaults.role, defaults.kind) == (*role, kind));
                let index = match index {
                    Some(index) => index,
                    None => {
                        let id = self.node.new_oid().await?;
                        all.push(DefaultPrivileges { id, role: *role, kind, acl: before.clone() });
                        all.len() - 1
                    }
                };
                update_acl(&mut all[index].acl, statement, &grantees, *role, privileges, *role)?;
                sort(&mut all[index].acl);
                if all[index].acl == before {
                    all.remove(index);
                }
                self.set_default_privileges(holder.id, *role, all).await?;
            }
        }
        Ok(())
    }

    /// Executes REASSIGN OWNED or DROP OWNED. They cover the objects in the current database.
    /// REASSIGN OWNED also covers databases.
    #[boxed]
    pub async fn change_owned(&mut self, owned: &ReassignOrDropOwned) -> Result<()> {
        let (mut by, current) = (Vec::new(), self.acting.current.id);
        for role in owned.owners.iter().chain(&owned.new_owner) {
            let role = self.resolve_role(role)?;
            if !self.catalog().has_privs_of_role(current, role.id) {
                let verb = if owned.new_owner.is_some() { "reassign" } else { "drop" };
                let whose = if by.len() < owned.owners.len() { "owned by" } else { "to" };
                return Err(permission_denied(format!("permission denied to {verb} objects")).detail(
                    format!(
                        "Only roles with privileges of role \"{}\" may {verb} objects {whose} it.",
                        role.name
                    ),
                ));
            }
            by.push(role.id);
        }
        by.truncate(owned.owners.len());
        if by.contains(&oids::POSTGRES_ROLE) {
            let message = "cannot change ownership of objects owned by role postgres because they are required by the \
                           database system";
            return Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message));
        }
        self.change_owned_publications(&by, owned.new_owner.as_ref()).await?;
        let (catalog, database) = (self.catalog(), self.database);
        // The catalog may also contain the schemas of other databases.
        let is_local = |object: &&Descriptor| match object.kind {
            DescriptorKind::Database | DescriptorKind::Tablespace => true,
            DescriptorKind::RoleSettings => false,
            _ => catalog.database_of(object) == database,
        };
        let is_owned = |object: &&Descriptor| by.contains(&object.owner) && is_local(object);
        let triggers = catalog.get(database).into_iter().flat_map(Descriptor::event_triggers);
        let triggers: Vec<_> = triggers.filter(|trigger| by.contains(&trigger.owner)).collect();
        let large_objects = self.large_objects_of(database, &by).await?;
        if let Some(to) = &owned.new_owner {
            self.reassign_subscriptions(&by, to).await?;
            for object in catalog.all().filter(is_owned) {
                if let Some(object) = self.lock_object(object.id).await? {
                    self.put_object(self.with_new_owner(&object, to)?).await?;
                }
            }
            for trigger in triggers {
                let name = Ident { name: trigger.name.clone(), position: 0 };
                let change = EventTriggerChange::OwnerTo(to.clone());
                self.change_event_triggers(&EventTriggerStatement::Alter { name, change }).await?;
            }
            let owner = self.resolve_role(to)?.id;
            self.lock_referenced_roles(&[owner]).await?;
            for object in large_objects {
                LargeObjects { txn: &mut *self.txn, database }.set_owner(object, owner).await?;
            }
            return Ok(());
        }
        let dropped = catalog.all().filter(is_owned).filter(|object| !object.kind.is_shared());
        let dropped = dropped.map(|object| ObjectRef::whole(object.id));
        let part =
            |trigger: &&EventTriggerDesc| ObjectRef { object: database, part: Part::Trigger(trigger.id) };
        let roots: Vec<ObjectRef> = dropped.chain(triggers.iter().map(part)).collect();
        self.drop_objects(&roots, owned.cascade).await?;
        for object in large_objects {
            LargeObjects { txn: &mut *self.txn, database }.remove(object).await?;
        }
        self.revoke_granted_by(&by).await?;
        let current_catalog = self.catalog();
        let remaining: Vec<Descriptor> = current_catalog.all().filter(is_local).cloned().collect();
        for object in remaining {
            self.remove_from_default_privileges(&object, &by).await?;
            self.remove_from_grants_and_policies(&object, &by).await?;
        }
        Ok(())
    }

    /// DROP OWNED: removes `roles` from the default privileges stored in `holder`.
    async fn remove_from_default_privileges(&mut self, holder: &Descriptor, roles: &[Oid]) -> Result<()> {
        let is_removed = |item: &AclItem| roles.contains(&item.grantee);
        for DefaultPrivileges { role, acl, .. } in holder.default_privileges() {
            if !roles.contains(role) && !acl.iter().any(is_removed) || !self.may_clean_up_for(*role) {
                continue;
            }
            let mut entries = self.default_privileges_for_update(holder.id, *role).await?;
            entries.retain_mut(|entry| {
                entry.acl.retain(|item| !is_removed(item));
                !roles.contains(role) && entry.acl != base_default_acl(holder, *role, entry.kind)
            });
            self.set_default_privileges(holder.id, *role, entries).await?;
        }
        Ok(())
    }

    /// DROP OWNED: removes `roles` from the privileges and policies of `object`.
    async fn remove_from_grants_and_policies(&mut self, object: &Descriptor, roles: &[Oid]) -> Result<()> {
        let is_removed = |item: &AclItem| roles.contains(&item.grantee);
        let is_target = |policy: &PolicyDesc| policy.roles.iter().any(|role| roles.contains(role));
        let has_policies = object.as_table().is_some_and(|table| table.policies.iter().any(is_target));
        if !object.grants.values().flatten().any(is_removed) && !has_policies {
            return Ok(());
        }
        if !self.may_clean_up_for(object.owner) {
            let message = format!("no privileges could be revoked for \"{}\"", object.name);
            self.notice(SqlState(*b"01006"), message);
            return Ok(());
        }
        let Some(mut changed) = self.lock_object(object.id).await? else { return Ok(()) };
        let owner = changed.owner;
        for acl in changed.header_mut().grants.values_mut() {
            let removed: Vec<AclItem> = acl.iter().copied().filter(is_removed).collect();
            for item in removed {
                // With CASCADE, this also revokes what the role has granted, and cannot fail.
                let _ = revoke(acl, item, false, owner, true);
            }
        }
        if let Some(TableDesc { header, policies, .. }) = changed.as_table_mut() {
            // A policy that applied only to these roles is dropped.
            policies.retain_mut(|policy| {
                policy.roles.retain(|role| !roles.contains(role));
                !policy.roles.is_empty()
            });
            header.comments.retain(|part, _| match part {
                Part::Policy(id) => policies.iter().any(|policy| policy.id == *id),
                _ => true,
            });
        }
        self.put_object(changed).await
    }

    /// Returns whether DROP OWNED may change something that belongs to `owner`. Without this check
    /// any grantee could lock the object, or remove itself from a restrictive policy.
    fn may_clean_up_for(&self, owner: Oid) -> bool {
        self.catalog().has_privs_of_role(self.acting.current.id, owner)
    }

    /// Resolves the name of an object of this kind.
    fn find_object(&self, kind: ObjectKind, name: &ObjectName) -> Result<Descriptor> {
        self.check_schema_usage(name.schema.as_deref())?;
        let catalog = self.catalog();
        match kind {
            ObjectKind::Table | ObjectKind::View | ObjectKind::MaterializedView | ObjectKind::Sequence => {
                self.find(name).map(Descriptor::from).ok_or_else(|| self.undefined_relation(name))
            }
            ObjectKind::Type | ObjectKind::Domain => self.find_type(name).map(Descriptor::from),
            ObjectKind::Routine => unreachable!("routines are resolved by signature"),
            ObjectKind::Schema => {
                let found = catalog.schema_named(&name.name).and_then(|schema| catalog.get(schema));
                found.cloned().ok_or_else(|| undefined_schema(&name.name))
            }
            ObjectKind::Database => {
                catalog.database_named(&name.name).map(Descriptor::from).ok_or_else(|| {
                    let message = format!("database \"{}\" does not exist", name.name);
                    SqlError::new(SqlState::INVALID_CATALOG_NAME, message)
                })
            }
            ObjectKind::Tablespace if matches!(name.name.as_str(), "pg_default" | "pg_global") => {
                Err(SqlError::unsupported(format!("{} on a system tablespace", self.command)))
            }
            ObjectKind::Tablespace => catalog.tablespace_named(&name.name).map(Descriptor::from),
            ObjectKind::Extension => self
                .find_extension(&name.name)
                .map(Descriptor::from)
                .ok_or_else(|| undefined_extension(&name.name)),
            ObjectKind::Index => {
                let found = self.find_index(name).map(|(table, _)| table.into());
                found.ok_or_else(|| self.undefined_relation(name))
            }
        }
    }

    /// Resolves the name of a relation.
    fn find_relation(&self, name: &ObjectName) -> Result<Arc<TableDesc>> {
        self.check_schema_usage(name.schema.as_deref())?;
        self.find(name).ok_or_else(|| self.undefined_relation(name))
    }

    /// Executes COMMENT ON.
    #[boxed]
    pub async fn comment(&mut self, comment: &Comment) -> Result<()> {
        if let CommentTarget::Role(role) = &comment.target {
            return self.comment_on_role(role, comment.text.clone()).await;
        }
        if matches!(&comment.target, CommentTarget::Object(ObjectKind::Extension, name) if name.name == BUILT_IN.name)
        {
            return self.comment_on_plpgsql(comment.text.clone()).await;
        }
        let ObjectRef { object, part } = self.comment_target(&comment.target)?;
        let Some(mut changed) = self.lock_owned_object(object).await? else { return Ok(()) };
        // The owner must not be able to fill the row that holds the database's privileges.
        if changed.kind == DescriptorKind::Database
            && comment.text.as_ref().is_some_and(|text| text.len() > MAX_VALUE_BYTES)
        {
            let message = format!("comment on a database exceeds {MAX_VALUE_BYTES} bytes");
            return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
        }
        // Fields are identified by position, which may have changed during the lock wait.
        let part = match (changed.kind, part) {
            (DescriptorKind::Type, Part::Column(_)) => match self.comment_target(&comment.target)? {
                current if current.object == object => current.part,
                _ => return Ok(()),
            },
            _ => part,
        };
        let comments = &mut changed.header_mut().comments;
        match &comment.text {
            Some(text) => comments.insert(part, text.clone()),
            None => comments.remove(&part),
        };
        self.put_object(changed).await
    }

    pub(crate) fn comment_target(&self, on: &CommentTarget) -> Result<ObjectRef> {
        match on {
            CommentTarget::Object(ObjectKind::Index, name) => {
                self.check_schema_usage(name.schema.as_deref())?;
                let (table, position) = self.find_index(name).ok_or_else(|| match self.find(name) {
                    Some(other) => wrong_object_type("index", &other.name),
                    None => self.undefined_relation(name),
                })?;
                Ok(ObjectRef { object: table.id, part: Part::Index(table.indexes[position].id) })
            }
            CommentTarget::Object(kind, name) => {
                let object = self.find_object(*kind, name)?;
                let expected = match kind {
                    ObjectKind::Table => DescriptorKind::Table,
                    ObjectKind::View => DescriptorKind::View,
                    ObjectKind::MaterializedView => DescriptorKind::MaterializedView,
                    ObjectKind::Sequence => DescriptorKind::Sequence,
                    _ => object.kind,
                };
                if object.kind != expected {
                    return Err(wrong_object_type(expected.noun(), &object.name));
                }
                Ok(ObjectRef::whole(object.id))
            }
            CommentTarget::Column(table, Ident { name, .. }) => {
                if self.find(table).is_none()
                    && let Ok(ty) = self.find_object(ObjectKind::Type, table)
                    && let Some(fields) = ty.as_type().and_then(|ty| ty.fields())
                {
                    let found = (1..).zip(fields).find(|(_, field)| field.name == *name);
                    let (position, _) = found.ok_or_else(|| undefined_column(name, &ty.name))?;
                    return Ok(ObjectRef { object: ty.id, part: Part::Column(position) });
                }
                let table = self.find_object(ObjectKind::Table, table)?;
                Ok(ObjectRef { object: table.id, part: column_part(&table, name)? })
            }
            CommentTarget::Constraint { name, on, is_domain } => {
                let object =
                    self.find_object(if *is_domain { ObjectKind::Domain } else { ObjectKind::Table }, on)?;
                let found = match &object {
                    Descriptor::Relation(table) => table.find_constraint(&name.name),
                    Descriptor::Type(ty) => ty.find_constraint(&name.name),
                    _ => None,
                };
                let found = found.ok_or_else(|| {
                    let description = match is_domain {
                        true => format!("constraint \"{}\" for domain {}", name.name, object.name),
                        false => format!("constraint \"{}\" for table \"{}\"", name.name, object.name),
                    };
                    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("{description} does not exist"))
                })?;
                Ok(ObjectRef { object: object.id, part: Part::Constraint(found) })
            }
            CommentTarget::Trigger { name, on } => {
                let table = self.find_relation(on)?;
                let trigger = table.triggers.iter().find(|trigger| trigger.name == name.name);
                let trigger = trigger.ok_or_else(|| {
                    let message = undefined_trigger_message(&name.name, &table.name);
                    SqlError::new(SqlState::UNDEFINED_OBJECT, message)
                })?;
                Ok(ObjectRef { object: table.id, part: Part::Trigger(trigger.id) })
            }
            CommentTarget::Statistics(name) => self.owned_statistics(name),
            CommentTarget::Policy { name, on } => {
                let table = self.find_relation(on)?;
                let policy = table.policies.iter().find(|policy| policy.name == name.name);
                let policy = policy.ok_or_else(|| undefined_policy(&name.name, &table.name))?;
                Ok(ObjectRef { object: table.id, part: Part::Policy(policy.id) })
            }
            CommentTarget::Collation(name) => self.resolve_user_collation(name).map(ObjectRef::whole),
            CommentTarget::Operator(signature) => {
                Ok(ObjectRef::whole(self.resolve_operator(signature, "COMMENT")?.id))
            }
            CommentTarget::TextSearch(kind, name) => {
                Ok(ObjectRef::whole(self.user_search_object(*kind, name)?.id))
            }
            CommentTarget::Cast(types) => {
                let [from, to] = &**types;
                Ok(ObjectRef::whole(self.find_cast(from, to, false)?.id))
            }
            CommentTarget::Role(_) => unreachable!("comments on roles are handled by the caller"),
        }
    }

    async fn comment_on_role(&mut self, role: &RoleName, text: Option<String>) -> Result<()> {
        if may_change_roles(&self.acting.current) {
            self.lock_roles().await?;
        }
        let role = self.resolve_role(role)?;
        if !self.administers(&role) {
            let needed = match self.acting.current.creates_roles {
                _ if role.is_superuser => "SUPERUSER attribute".to_owned(),
                false => "CREATEROLE attribute".to_owned(),
                true => format!("ADMIN option on role \"{}\"", role.name),
            };
            let detail = format!("The current user must have the {needed}.");
            return Err(permission_denied("permission denied").detail(detail));
        }
        let mut role = self.role_for_update(role.id).await?;
        role.comment = text;
        self.put_role(role).await
    }

    /// Checks that the current role has a privilege on an object.
    pub(crate) fn check_privilege(&self, object: Oid, privilege: Privileges) -> Result<()> {
        let mut needs = RequiredPrivileges::default();
        needs.add(0, object, privilege);
        needs.check(&self.catalog(), self.acting.current.id)
    }

    /// Checks the USAGE privilege on each type that a new descriptor uses and its previous
    /// version did not. Using a type prevents its owner from dropping it.
    pub(crate) fn check_type_usage(&self, new: &Descriptor) -> Result<()> {
        let catalog = self.catalog();
        // Finding the types in expressions is costly, and by default every role may use all types.
        let may_be_denied =
            !self.acting.current.is_superuser && catalog.types().any(|ty| !ty.grants.is_empty());
        let used_types = |object: &Descriptor| {
            let mut used = object.declared_types();
            if may_be_denied {
                let others = object.dependencies().into_iter().filter(|on| on.referenced.object != object.id);
                used.extend(others.map(|on| (on.dependent, on.referenced.object)));
            }
            used
        };
        let before = catalog.get(new.id).map(used_types).unwrap_or_default();
        for (_, ty) in used_types(new).difference(&before) {
            // Every role may use the row type of a table.
            if catalog.get(*ty).is_some_and(|found| found.kind == DescriptorKind::Type) {
                self.check_privilege(*ty, Privileges::USAGE)?;
            }
        }
        Ok(())
    }

    /// Checks that the current role has the privileges of the object's owner.
    pub(crate) fn check_owner(&self, object: impl Into<Descriptor>) -> Result<()> {
        let object: Descriptor = object.into();
        if let Some(cast) = object.as_cast() {
            return self.must_own_types([cast.definition.from, cast.definition.to]);
        }
        if self.owns(&object) || self.may_maintain(&object) {
            return Ok(());
        }
        Err(self.not_owner(object.kind_noun(), &object.name))
    }

    /// Returns whether the current command accepts the MAINTAIN privilege in place of ownership.
    fn is_maintenance(&self) -> bool {
        matches!(self.command, "REINDEX" | "CLUSTER" | "REFRESH MATERIALIZED VIEW")
    }

    fn not_owner(&self, noun: &str, name: &str) -> SqlError {
        let problem = if self.is_maintenance() { "permission denied for" } else { "must be owner of" };
        permission_denied(format!("{problem} {noun} {name}"))
    }

    /// Returns whether the MAINTAIN privilege allows the current command on the object.
    pub(crate) fn may_maintain(&self, object: &ObjectHeader) -> bool {
        self.is_maintenance() && self.catalog().can_maintain(self.acting.current.id, object)
    }

    /// Locks an object that the current role owns. Ownership is checked before locking, so that
    /// other roles cannot block the object, and again afterwards.
    pub(crate) async fn lock_owned_object(&mut self, id: Oid) -> Result<Option<Descriptor>> {
        self.catalog().get(id).map_or(Ok(()), |object| self.check_owner(object))?;
        let locked = self.lock_object(id).await?;
        locked.as_ref().map_or(Ok(()), |object| self.check_owner(object))?;
        Ok(locked)
    }

    /// Like [`Ddl::lock_owned_object`], for a relation.
    pub(crate) async fn lock_owned(&mut self, id: Oid) -> Result<Option<Arc<TableDesc>>> {
        self.lock_owned_as(id, Descriptor::as_table).await
    }

    /// Like [`Ddl::lock_owned_object`], for an object of the kind that `kind` selects.
    pub(crate) async fn lock_owned_as<T>(
        &mut self,
        id: Oid,
        kind: KindSelector<T>,
    ) -> Result<Option<Arc<T>>> {
        Ok(self.lock_owned_object(id).await?.as_ref().and_then(kind).cloned())
    }

    /// Checks that the current role owns the table of an index.
    pub(crate) fn check_index_owner(&self, table: &TableDesc, name: &str) -> Result<()> {
        if self.owns(table) || self.may_maintain(table) { Ok(()) } else { Err(self.not_owner("index", name)) }
    }
}

/// Resolves the name of a column. Fails with 42703 if the object has no such column.
fn column_part(object: &Descriptor, name: &str) -> Result<Part> {
    let table = object.as_table().ok_or_else(|| undefined_column(name, &object.name))?;
    Ok(Part::Column(table.columns[column_position(table, name)?].attnum))
}

/// Returns the ACL from which ALTER DEFAULT PRIVILEGES starts. See [`DefaultPrivileges::acl`].
fn base_default_acl(holder: &ObjectHeader, role: Oid, kind: DescriptorKind) -> Vec<AclItem> {
    if holder.kind == DescriptorKind::Schema { Vec::new() } else { default_acl(kind, role) }
}

/// Returns the privileges that a statement names on the whole object and on columns. `noun` is the
/// object kind for error messages.
fn requested_privileges<'a>(
    statement: &'a GrantPrivileges,
    kind: DescriptorKind,
    noun: &str,
) -> Result<(Privileges, Vec<(&'a Ident, Privileges)>)> {
    let all = Privileges::all_for(kind);
    let (mut whole, mut on_columns) = (Privileges::NONE, Vec::new());
    for (name, columns) in &statement.privileges {
        let (valid, noun) = match columns.is_empty() {
            true => (all, noun),
            false => (Privileges::ALL_ON_COLUMN.intersection(all), "column"),
        };
        let privilege = Privileges::from_name(name).ok_or_else(|| {
            let name = name.to_lowercase();
            SqlError::new(SqlState::SYNTAX_ERROR, format!("unrecognized privilege type \"{name}\""))
        })?;
        if privilege.intersection(valid).is_empty() {
            let message = format!("invalid privilege type {name} for {noun}");
            return Err(SqlError::new(SqlState::INVALID_GRANT, message));
        }
        match columns.is_empty() {
            true => whole = whole.union(privilege),
            false => on_columns.extend(columns.iter().map(|column| (column, privilege))),
        }
    }
    if !statement.columns.is_empty() {
        on_columns.extend(statement.columns.iter().map(|column| (column, Privileges::ALL_ON_COLUMN)));
    } else if statement.privileges.is_empty() {
        whole = all;
    }
    Ok((whole, on_columns))
}

/// Applies GRANT or REVOKE to an ACL, for each grantee.
fn update_acl(
    acl: &mut Vec<AclItem>,
    statement: &GrantPrivileges,
    grantees: &[Oid],
    grantor: Oid,
    privileges: Privileges,
    owner: Oid,
) -> Result<()> {
    for to in grantees {
        let grantable = if statement.grant_option { privileges } else { Privileges::NONE };
        let what = AclItem { grantee: *to, grantor, privileges, grantable };
        if statement.is_grant && is_circular(acl, what, owner) {
            let message = "grant options cannot be granted back to your own grantor";
            return Err(SqlError::new(SqlState::INVALID_GRANT, message));
        }
        if statement.is_grant {
            grant(acl, what);
        } else if let Err(DependentGrantsExist) =
            revoke(acl, what, statement.grant_option, owner, statement.cascade)
        {
            return Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, "dependent privileges exist")
                .hint("Use CASCADE to revoke them too."));
        }
    }
    Ok(())
}
