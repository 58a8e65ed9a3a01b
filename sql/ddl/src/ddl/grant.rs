//! GRANT and REVOKE of rights on objects, COMMENT, and who may change what.

use std::sync::Arc;

use super::extension::no_extension;
use super::policy::no_policy;
use super::role::may_change_roles;
use super::schema::no_schema;
use super::trigger::no_trigger;
use super::{Ddl, not_a};
use crate::ast::{
    Comment, Commented, DefaultRights, EventTriggerChange, EventTriggerStatement, GrantRights, Ident,
    ObjectKind, ObjectName, Owned, RoleName, RoutineKind,
};
use crate::catalog::dependency::{ObjectRef, Part};
use crate::catalog::event_trigger::EventTriggerDesc;
use crate::catalog::extension::BUILT_IN;
use crate::catalog::privilege::{
    Dependent, FutureRights, Granted, Rights, default_list, grant, is_circular, revoke, sort,
};
use crate::catalog::{PolicyDesc, RelationKind, TableDesc, oids};
use crate::plan::needs::Needs;
use crate::role::denied;
use crate::storage::large_object::LargeObjects;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

impl Ddl<'_> {
    /// GRANT and REVOKE of rights.
    pub async fn grant_rights(&mut self, grant: &GrantRights) -> Result<()> {
        let grantees = self.grantees(grant)?;
        for object in self.granted_objects(grant)? {
            let (catalog, current) = (self.catalog(), self.acting.current.id);
            let Some(seen) = catalog.get(object) else { continue };
            let mut parts = seen.grants.keys().chain([&Part::Whole]);
            if parts.all(|part| catalog.grantable(current, seen, *part).is_none()) {
                // Who has nothing to grant is told so, and makes nobody wait.
                self.granted(seen, grant, &grantees)?;
            } else if let Some(object) = self.lock(object).await? {
                let changed = self.granted(&object, grant, &grantees)?;
                self.put(changed).await?;
            }
        }
        Ok(())
    }

    /// The roles that GRANT gives rights to; 0: everybody.
    pub(super) fn grantees(&self, grant: &GrantRights) -> Result<Vec<Oid>> {
        if let Some(grantor) = &grant.grantor
            && self.named(grantor)?.id != self.acting.current.id
        {
            let message = "grantor must be current user";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let mut grantees = Vec::new();
        for grantee in &grant.grantees {
            grantees.push(match grantee {
                None if grant.grants && grant.option => {
                    let message = "grant options can only be granted to roles";
                    return Err(SqlError::new(SqlState::INVALID_GRANT, message));
                }
                None => 0,
                Some(role) => self.named(role)?.id,
            });
        }
        Ok(grantees)
    }

    /// The objects that GRANT names.
    fn granted_objects(&self, grant: &GrantRights) -> Result<Vec<Oid>> {
        let (kind, mut found) = (grant.objects.kind, self.granted_routines(&grant.objects)?);
        for name in &grant.objects.names {
            if !grant.objects.in_schemas {
                let object = self.object(kind, name)?;
                if kind == ObjectKind::Sequence && object.kind != RelationKind::Sequence {
                    return Err(not_a("sequence", &object.name));
                }
                found.push(object.id);
                continue;
            }
            let catalog = self.catalog();
            let schema = catalog.schema_named(&name.name).ok_or_else(|| no_schema(&name.name))?;
            self.may(schema, Rights::USAGE)?;
            if kind == ObjectKind::Routine {
                let is_procedure = |object: &TableDesc| object.word() == "procedure";
                let is_meant = |object: &&Arc<TableDesc>| {
                    object.schema == schema
                        && match grant.objects.routine_kind {
                            RoutineKind::Procedure => is_procedure(object),
                            RoutineKind::Function => !is_procedure(object),
                            _ => true,
                        }
                };
                found.extend(catalog.routines().filter(is_meant).map(|object| object.id));
                continue;
            }
            let is_meant = |object: &&Arc<TableDesc>| {
                object.schema == schema
                    && (object.kind == RelationKind::Sequence) == (kind == ObjectKind::Sequence)
            };
            found.extend(catalog.tables().filter(is_meant).map(|object| object.id));
        }
        Ok(found)
    }

    /// An object with the rights that a statement leaves.
    fn granted(
        &mut self,
        object: &TableDesc,
        statement: &GrantRights,
        grantees: &[Oid],
    ) -> Result<TableDesc> {
        let mut changed = object.clone();
        // Views are tables here.
        let word = if object.kind == RelationKind::Sequence || !object.kind.is_relation() {
            object.word()
        } else {
            "table"
        };
        let (whole, of_columns) = rights_of(statement, object.kind, word)?;
        let is_all = statement.rights.is_empty();
        if !whole.is_none() {
            self.change_list(&mut changed, Part::Whole, whole, is_all, statement, grantees)?;
            if !statement.grants {
                // Who loses a right on the whole loses it on each column.
                let columns: Vec<Part> =
                    changed.grants.keys().copied().filter(|part| *part != Part::Whole).collect();
                for column in columns {
                    let rights = whole.within(Rights::OF_COLUMN);
                    self.change_list(&mut changed, column, rights, true, statement, grantees)?;
                }
            }
        }
        for (column, rights) in of_columns {
            let position = super::column::column_position(object, &column.name)?;
            let part = Part::Column(object.columns[position].attnum);
            self.change_list(&mut changed, part, rights, is_all, statement, grantees)?;
        }
        Ok(changed)
    }

    /// Changes who has which rights on an object or one of its columns.
    fn change_list(
        &mut self,
        object: &mut TableDesc,
        part: Part,
        wanted: Rights,
        is_all: bool,
        statement: &GrantRights,
        grantees: &[Oid],
    ) -> Result<()> {
        let (catalog, current) = (self.catalog(), self.acting.current.id);
        let mut may = catalog.grantable(current, object, part);
        if part != Part::Whole {
            may = may.and(catalog.grantable(current, object, Part::Whole));
        }
        let rights = wanted.within(may);
        if may.is_none() && catalog.rights(current, object, part).is_none() {
            return Err(denied(format!("permission denied for {} {}", object.word(), object.name)));
        }
        if rights.is_none() || !is_all && rights != wanted {
            let some = if rights.is_none() { "no" } else { "not all" };
            let (state, done) = match statement.grants {
                true => (SqlState(*b"01007"), "were granted"),
                false => (SqlState(*b"01006"), "could be revoked"),
            };
            self.notice(state, format!("{some} privileges {done} for \"{}\"", object.name));
        }
        if rights.is_none() {
            return Ok(());
        }
        let by = self.grantor(object, part, rights);
        let mut list = object.grants_of(part);
        change(&mut list, statement, grantees, by, rights, object.owner)?;
        if part != Part::Whole && list.is_empty() {
            object.grants.remove(&part);
        } else {
            object.grants.insert(part, list);
        }
        Ok(())
    }

    /// As whom the current role grants rights: the owner, if it acts for that one; else the role that may grant most of them.
    fn grantor(&self, object: &TableDesc, part: Part, rights: Rights) -> Oid {
        let (catalog, current) = (self.catalog(), self.acting.current.id);
        if catalog.acts_for(current, object.owner) {
            return object.owner;
        }
        let lists = [object.grants_of(part), object.grants_of(Part::Whole)].concat();
        let own = lists.iter().filter(|granted| granted.to != 0 && catalog.acts_for(current, granted.to));
        let best = own
            .max_by_key(|granted| (granted.grantable.within(rights).each().count(), granted.to == current));
        best.map_or(current, |granted| granted.to)
    }

    /// ALTER DEFAULT PRIVILEGES.
    pub async fn change_default_rights(&mut self, alter: &DefaultRights) -> Result<()> {
        let (statement, grantees) = (&alter.grant, self.grantees(&alter.grant)?);
        let (kind, word) = match statement.objects.kind {
            ObjectKind::Sequence => (RelationKind::Sequence, "sequence"),
            ObjectKind::Routine => (RelationKind::Routine, "function"),
            ObjectKind::Type => (RelationKind::Type, "type"),
            ObjectKind::Schema => (RelationKind::Schema, "schema"),
            _ => (RelationKind::Table, "relation"),
        };
        let refused = |message: &'static str| Err(SqlError::new(SqlState::INVALID_GRANT, message));
        let (rights, of_columns) = rights_of(statement, kind, word)?;
        if !of_columns.is_empty() {
            return refused("default privileges cannot be set for columns");
        }
        if kind == RelationKind::Schema && !alter.schemas.is_empty() {
            return refused("cannot use IN SCHEMA clause when using GRANT/REVOKE ON SCHEMAS");
        }
        let (catalog, current) = (self.catalog(), self.acting.current.id);
        let mut makers = Vec::new();
        for role in &alter.by {
            let role = self.named(role)?;
            if !catalog.acts_for(current, role.id) {
                return Err(denied(format!("must be member of role \"{}\"", role.name)));
            }
            makers.push(role.id);
        }
        if makers.is_empty() {
            makers.push(current);
        }
        let mut holders = Vec::new();
        for schema in &alter.schemas {
            holders.push(catalog.schema_named(&schema.name).ok_or_else(|| no_schema(&schema.name))?);
        }
        if holders.is_empty() {
            holders.push(catalog.database);
        }
        for holder in holders {
            let Some(holder) = catalog.get(holder) else { continue };
            for role in &makers {
                let before = rights_before(holder, *role, kind);
                let mut all = self.default_privileges_for_update(holder.id, *role).await?;
                let at = all.iter().position(|future| (future.role, future.kind) == (*role, kind));
                let at = match at {
                    Some(at) => at,
                    None => {
                        let id = self.node.new_oid().await?;
                        all.push(FutureRights { id, role: *role, kind, list: before.clone() });
                        all.len() - 1
                    }
                };
                change(&mut all[at].list, statement, &grantees, *role, rights, *role)?;
                sort(&mut all[at].list);
                if all[at].list == before {
                    all.remove(at);
                }
                self.set_default_privileges(holder.id, *role, all).await?;
            }
        }
        Ok(())
    }

    /// REASSIGN OWNED and DROP OWNED, of what lies in this database and of databases.
    pub async fn change_owned(&mut self, owned: &Owned) -> Result<()> {
        let (mut by, current) = (Vec::new(), self.acting.current.id);
        for role in owned.by.iter().chain(&owned.to) {
            let role = self.named(role)?;
            if !self.catalog().acts_for(current, role.id) {
                let what = if owned.to.is_some() { "reassign" } else { "drop" };
                return Err(denied(format!("permission denied to {what} objects")));
            }
            by.push(role.id);
        }
        by.truncate(owned.by.len());
        if by.contains(&oids::POSTGRES_ROLE) {
            let message = "cannot change ownership of objects owned by role postgres because they are required by the \
                           database system";
            return Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message));
        }
        let (catalog, database) = (self.catalog(), self.database);
        // Schemas of other databases may be seen here, too.
        let is_here = |object: &&Arc<TableDesc>| {
            object.kind == RelationKind::Database || catalog.database_of(object) == database
        };
        let is_own = |object: &&Arc<TableDesc>| by.contains(&object.owner) && is_here(object);
        let triggers = catalog.get(database).into_iter().flat_map(|found| &found.event_triggers);
        let triggers: Vec<_> = triggers.filter(|trigger| by.contains(&trigger.owner)).collect();
        let large_objects = self.large_objects_of(database, &by).await?;
        if let Some(to) = &owned.to {
            for object in catalog.all().filter(is_own) {
                if let Some(object) = self.lock(object.id).await? {
                    self.put(self.owned_by(&object, to)?).await?;
                }
            }
            for trigger in triggers {
                let name = Ident { name: trigger.name.clone(), position: 0 };
                let change = EventTriggerChange::OwnerTo(to.clone());
                self.change_event_triggers(&EventTriggerStatement::Alter { name, change }).await?;
            }
            let owner = self.named(to)?.id;
            self.hold_roles(&[owner]).await?;
            for object in large_objects {
                LargeObjects { txn: &mut *self.txn, database }.give(object, owner).await?;
            }
            return Ok(());
        }
        let goes = catalog.all().filter(is_own).filter(|object| object.kind != RelationKind::Database);
        let goes = goes.map(|object| ObjectRef::whole(object.id));
        let part =
            |trigger: &&EventTriggerDesc| ObjectRef { object: database, part: Part::Trigger(trigger.id) };
        let roots: Vec<ObjectRef> = goes.chain(triggers.iter().map(part)).collect();
        self.drop_objects(&roots, owned.cascade).await?;
        for object in large_objects {
            LargeObjects { txn: &mut *self.txn, database }.remove(object).await?;
        }
        let now = self.catalog();
        let remaining: Vec<Arc<TableDesc>> = now.all().filter(is_here).cloned().collect();
        for object in remaining {
            self.remove_from_default_privileges(&object, &by).await?;
            self.remove_from_grants_and_policies(&object, &by).await?;
        }
        Ok(())
    }

    /// DROP OWNED: removes `roles` from the default privileges stored in `holder`.
    async fn remove_from_default_privileges(&mut self, holder: &TableDesc, roles: &[Oid]) -> Result<()> {
        let is_removed = |granted: &Granted| roles.contains(&granted.to);
        for FutureRights { role, list, .. } in &holder.future_rights {
            if !roles.contains(role) && !list.iter().any(is_removed) || !self.may_clean_up_for(*role) {
                continue;
            }
            let mut entries = self.default_privileges_for_update(holder.id, *role).await?;
            entries.retain_mut(|entry| {
                entry.list.retain(|granted| !is_removed(granted));
                !roles.contains(role) && entry.list != rights_before(holder, *role, entry.kind)
            });
            self.set_default_privileges(holder.id, *role, entries).await?;
        }
        Ok(())
    }

    /// DROP OWNED: removes `roles` from the privileges and policies of `object`.
    async fn remove_from_grants_and_policies(&mut self, object: &TableDesc, roles: &[Oid]) -> Result<()> {
        let is_removed = |granted: &Granted| roles.contains(&granted.to);
        let is_target = |policy: &PolicyDesc| policy.roles.iter().any(|role| roles.contains(role));
        if !object.grants.values().flatten().any(is_removed) && !object.policies.iter().any(is_target) {
            return Ok(());
        }
        if !self.may_clean_up_for(object.owner) {
            let message = format!("no privileges could be revoked for \"{}\"", object.name);
            self.notice(SqlState(*b"01006"), message);
            return Ok(());
        }
        let Some(object) = self.lock(object.id).await? else { return Ok(()) };
        let mut changed = (*object).clone();
        changed.grants.values_mut().for_each(|list| list.retain(|granted| !is_removed(granted)));
        // A policy that applied only to these roles is dropped.
        changed.policies.retain_mut(|policy| {
            policy.roles.retain(|role| !roles.contains(role));
            !policy.roles.is_empty()
        });
        changed.comments.retain(|part, _| match part {
            Part::Policy(id) => changed.policies.iter().any(|policy| policy.id == *id),
            _ => true,
        });
        self.put(changed).await?;
        Ok(())
    }

    /// Returns whether DROP OWNED may change something that belongs to `owner`. Without this check
    /// any grantee could lock the object, or remove itself from a restrictive policy.
    fn may_clean_up_for(&self, owner: Oid) -> bool {
        may_change_roles(&self.acting.current) || self.catalog().acts_for(self.acting.current.id, owner)
    }

    /// An object that a statement names.
    fn object(&self, kind: ObjectKind, name: &ObjectName) -> Result<Arc<TableDesc>> {
        self.may_look_in(name.schema.as_deref())?;
        let catalog = self.catalog();
        match kind {
            ObjectKind::Table | ObjectKind::View | ObjectKind::MaterializedView | ObjectKind::Sequence => {
                self.find(name).ok_or_else(|| self.undefined(name))
            }
            ObjectKind::Type | ObjectKind::Domain => self.find_type(name),
            ObjectKind::Routine => unreachable!("statements about routines find them by their arguments"),
            ObjectKind::Schema => {
                let found = catalog.schema_named(&name.name).and_then(|schema| catalog.get(schema));
                found.cloned().ok_or_else(|| no_schema(&name.name))
            }
            ObjectKind::Database => catalog.database_named(&name.name).cloned().ok_or_else(|| {
                let message = format!("database \"{}\" does not exist", name.name);
                SqlError::new(SqlState::INVALID_CATALOG_NAME, message)
            }),
            ObjectKind::Extension => self.find_extension(&name.name).ok_or_else(|| no_extension(&name.name)),
            ObjectKind::Index => {
                let found = self.find_index(name).map(|(table, _)| table);
                found.ok_or_else(|| self.undefined(name))
            }
        }
    }

    /// COMMENT.
    pub async fn comment(&mut self, comment: &Comment) -> Result<()> {
        if let Commented::Role(role) = &comment.on {
            return self.comment_on_role(role, comment.text.clone()).await;
        }
        if matches!(&comment.on, Commented::Object(ObjectKind::Extension, name) if name.name == BUILT_IN.name)
        {
            return self.comment_on_plpgsql(comment.text.clone()).await;
        }
        let ObjectRef { object, part } = self.commented(&comment.on)?;
        let Some(object) = self.lock_own(object).await? else { return Ok(()) };
        let mut changed = (*object).clone();
        match &comment.text {
            Some(text) => changed.comments.insert(part, text.clone()),
            None => changed.comments.remove(&part),
        };
        self.put(changed).await?;
        Ok(())
    }

    fn commented(&self, on: &Commented) -> Result<ObjectRef> {
        match on {
            Commented::Object(ObjectKind::Index, name) => {
                self.may_look_in(name.schema.as_deref())?;
                let (table, position) = self.find_index(name).ok_or_else(|| match self.find(name) {
                    Some(other) => not_a("index", &other.name),
                    None => self.undefined(name),
                })?;
                Ok(ObjectRef { object: table.id, part: Part::Index(table.indexes[position].id) })
            }
            Commented::Object(kind, name) => {
                let object = self.object(*kind, name)?;
                let expected = match kind {
                    ObjectKind::Table => RelationKind::Table,
                    ObjectKind::View => RelationKind::View,
                    ObjectKind::MaterializedView => RelationKind::MaterializedView,
                    ObjectKind::Sequence => RelationKind::Sequence,
                    _ => object.kind,
                };
                if object.kind != expected {
                    return Err(not_a(expected.word(), &object.name));
                }
                Ok(ObjectRef::whole(object.id))
            }
            Commented::Column(table, Ident { name, .. }) => {
                let table = self.object(ObjectKind::Table, table)?;
                let position = super::column::column_position(&table, name)?;
                Ok(ObjectRef { object: table.id, part: Part::Column(table.columns[position].attnum) })
            }
            Commented::Constraint { name, on, is_domain } => {
                let object =
                    self.object(if *is_domain { ObjectKind::Domain } else { ObjectKind::Table }, on)?;
                let found = object.constraint_named(&name.name).ok_or_else(|| {
                    let whose = match is_domain {
                        true => format!("constraint \"{}\" for domain {}", name.name, object.name),
                        false => format!("constraint \"{}\" for table \"{}\"", name.name, object.name),
                    };
                    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("{whose} does not exist"))
                })?;
                Ok(ObjectRef { object: object.id, part: Part::Constraint(found) })
            }
            Commented::Trigger { name, on } => {
                let table = self.object(ObjectKind::Table, on)?;
                let trigger = table.triggers.iter().find(|trigger| trigger.name == name.name);
                let trigger = trigger.ok_or_else(|| {
                    let message = no_trigger(&name.name, &table.name);
                    SqlError::new(SqlState::UNDEFINED_OBJECT, message)
                })?;
                Ok(ObjectRef { object: table.id, part: Part::Trigger(trigger.id) })
            }
            Commented::Policy { name, on } => {
                let table = self.object(ObjectKind::Table, on)?;
                let policy = table.policies.iter().find(|policy| policy.name == name.name);
                let policy = policy.ok_or_else(|| no_policy(&name.name, &table.name))?;
                Ok(ObjectRef { object: table.id, part: Part::Policy(policy.id) })
            }
            Commented::Operator(signature) => {
                Ok(ObjectRef::whole(self.named_operator(signature, "COMMENT")?.id))
            }
            Commented::Cast(types) => {
                let [from, to] = &**types;
                Ok(ObjectRef::whole(self.named_cast(from, to, false)?.id))
            }
            Commented::Role(_) => unreachable!("roles are no descriptors"),
        }
    }

    async fn comment_on_role(&mut self, role: &RoleName, text: Option<String>) -> Result<()> {
        if may_change_roles(&self.acting.current) {
            self.lock_roles().await?;
        }
        let role = self.named(role)?;
        if role.is_superuser {
            self.acting.must_be_superuser("must be superuser")?;
        } else if !may_change_roles(&self.acting.current) {
            return Err(denied("must have CREATEROLE privilege"));
        }
        let mut role = self.role_for_update(role.id).await?;
        role.comment = text;
        self.put_role(role).await
    }

    /// Fails where the current role lacks a right on an object.
    pub(super) fn may(&self, object: Oid, right: Rights) -> Result<()> {
        let mut needs = Needs::default();
        needs.add(0, object, right);
        needs.check(&self.catalog(), self.acting.current.id)
    }

    /// Fails where a new version of an object is declared with a type that its last one was not, and the current role may not use
    /// that: its owner could not drop it any more.
    pub(super) fn may_declare(&self, new: &TableDesc) -> Result<()> {
        let catalog = self.catalog();
        let before = catalog.get(new.id).map(|old| old.declared_types()).unwrap_or_default();
        for (_, ty) in new.declared_types().difference(&before) {
            // The rows of tables are everybody's to use.
            if catalog.get(*ty).is_some_and(|found| found.kind == RelationKind::Type) {
                self.may(*ty, Rights::USAGE)?;
            }
        }
        Ok(())
    }

    /// Fails unless the current role may do what the owner may.
    pub(super) fn must_own(&self, object: &TableDesc) -> Result<()> {
        if let Some(cast) = &object.cast {
            return self.must_own_types([cast.from, cast.to]);
        }
        if self.owns(object) {
            return Ok(());
        }
        Err(denied(format!("must be owner of {} {}", object.word(), object.name)))
    }

    /// Locks an object that the current role owns. Who does not is refused at once, and makes nobody wait.
    pub(super) async fn lock_own(&mut self, id: Oid) -> Result<Option<Arc<TableDesc>>> {
        self.catalog().get(id).map_or(Ok(()), |object| self.must_own(object))?;
        let locked = self.lock(id).await?;
        locked.as_ref().map_or(Ok(()), |object| self.must_own(object))?;
        Ok(locked)
    }

    /// Fails unless the current role owns the table of an index.
    pub(super) fn must_own_index(&self, table: &TableDesc, name: &str) -> Result<()> {
        if self.owns(table) { Ok(()) } else { Err(denied(format!("must be owner of index {name}"))) }
    }
}

/// What ALTER DEFAULT PRIVILEGES begins with: see [`FutureRights::list`].
fn rights_before(holder: &TableDesc, role: Oid, kind: RelationKind) -> Vec<Granted> {
    if holder.kind == RelationKind::Schema { Vec::new() } else { default_list(kind, role) }
}

/// The rights that a statement names on objects of a kind, which errors call `word`: on the whole, and on columns.
fn rights_of<'a>(
    statement: &'a GrantRights,
    kind: RelationKind,
    word: &str,
) -> Result<(Rights, Vec<(&'a Ident, Rights)>)> {
    let all = Rights::of(kind);
    let (mut whole, mut of_columns) = (Rights::NONE, Vec::new());
    for (name, columns) in &statement.rights {
        let (valid, word) = match columns.is_empty() {
            true => (all, word),
            false => (Rights::OF_COLUMN.within(all), "column"),
        };
        let right = Rights::named(name).ok_or_else(|| {
            let name = name.to_lowercase();
            SqlError::new(SqlState::SYNTAX_ERROR, format!("unrecognized privilege type \"{name}\""))
        })?;
        if right.within(valid).is_none() {
            let message = format!("invalid privilege type {name} for {word}");
            return Err(SqlError::new(SqlState::INVALID_GRANT, message));
        }
        match columns.is_empty() {
            true => whole = whole.and(right),
            false => of_columns.extend(columns.iter().map(|column| (column, right))),
        }
    }
    if !statement.columns.is_empty() {
        of_columns.extend(statement.columns.iter().map(|column| (column, Rights::OF_COLUMN)));
    } else if statement.rights.is_empty() {
        whole = all;
    }
    Ok((whole, of_columns))
}

/// Grants or revokes rights in a list.
fn change(
    list: &mut Vec<Granted>,
    statement: &GrantRights,
    grantees: &[Oid],
    by: Oid,
    rights: Rights,
    owner: Oid,
) -> Result<()> {
    for to in grantees {
        let grantable = if statement.option { rights } else { Rights::NONE };
        let what = Granted { to: *to, by, rights, grantable };
        if statement.grants && is_circular(list, what, owner) {
            let message = "grant options cannot be granted back to your own grantor";
            return Err(SqlError::new(SqlState::INVALID_GRANT, message));
        }
        if statement.grants {
            grant(list, what);
        } else if let Err(Dependent) = revoke(list, what, statement.option, owner, statement.cascade) {
            return Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, "dependent privileges exist")
                .hint("Use CASCADE to revoke them too."));
        }
    }
    Ok(())
}
