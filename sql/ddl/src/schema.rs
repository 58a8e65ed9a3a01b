//! CREATE, ALTER and DROP SCHEMA, and the SET SCHEMA and OWNER TO actions that many kinds of
//! objects share.

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::ObjectRef;
use cairn_sql_catalog::descriptor::namespace::is_built_in;
use cairn_sql_catalog::privilege::{AclItem, Privileges, grant};
use cairn_sql_catalog::{Descriptor, DescriptorKind, ObjectHeader, SchemaDesc};
use cairn_sql_parser::ast::{
    AlterSchema, CreateSchema, Drop, Ident, NamespaceChange, ObjectName, RoleName, SchemaAction,
};
use cairn_sql_planner::plan::privileges::RequiredPrivileges;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::{Ddl, duplicate_relation};

impl Ddl<'_> {
    /// Executes CREATE SCHEMA.
    #[boxed]
    pub async fn create_schema(&mut self, new: &CreateSchema) -> Result<()> {
        let owner = match &new.owner {
            Some(owner) => self.resolve_role(owner)?,
            None => self.acting.current.clone(),
        };
        let name = new.name.as_ref().map_or(&owner.name, |name| &name.name).clone();
        check_schema_name(&name)?;
        let database = self.catalog().database;
        self.check_privilege(database, Privileges::CREATE)?;
        self.catalog().check_can_set_role(self.acting.current.id, owner.id)?;
        if !self.lock_name(database, &name).await? || self.catalog().schema_named(&name).is_some() {
            let message = format!("schema \"{name}\" already exists");
            if new.if_not_exists {
                self.check_may_reuse(self.catalog().schema_named(&name))?;
                self.notice(SqlState(*b"42P06"), message + ", skipping");
                return Ok(());
            }
            return Err(SqlError::new(SqlState(*b"42P06"), message));
        }
        let id = self.node.new_oid().await?;
        self.put_object(SchemaDesc::new(id, database, &name, owner.id)).await?;
        self.distribute_new_schema(id, &name).await
    }

    /// Executes ALTER SCHEMA.
    #[boxed]
    pub async fn alter_schema(&mut self, alter: &AlterSchema) -> Result<()> {
        let missing = || undefined_schema(&alter.name.name);
        let found = self.catalog().schema_named(&alter.name.name).ok_or_else(missing)?;
        let schema = self.lock_owned_object(found).await?.ok_or_else(missing)?;
        let mut changed = schema.clone();
        match &alter.change {
            SchemaAction::SetOptions(options) => return self.set_schema_options(schema.id, options).await,
            SchemaAction::Namespace(NamespaceChange::RenameTo(to)) => {
                self.check_privilege(schema.schema, Privileges::CREATE)?;
                check_schema_name(&to.name)?;
                if !self.lock_name(schema.schema, &to.name).await? {
                    let message = format!("schema \"{}\" already exists", to.name);
                    return Err(SqlError::new(SqlState(*b"42P06"), message));
                }
                changed.header_mut().name = to.name.clone();
            }
            SchemaAction::Namespace(NamespaceChange::OwnerTo(role)) => {
                changed = self.with_new_owner(&schema, role)?
            }
        }
        self.put_object(changed).await
    }

    /// Executes DROP SCHEMA.
    #[boxed]
    pub async fn drop_schemas(&mut self, drop: &Drop) -> Result<()> {
        let mut roots = Vec::new();
        for ObjectName { name, .. } in &drop.names {
            match self.catalog().schema_named(name) {
                Some(schema) if is_built_in(schema) => {
                    let message =
                        format!("cannot drop schema {name} because it is required by the database system");
                    return Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message));
                }
                Some(schema) => {
                    if let Some(schema) = self.lock_owned_object(schema).await? {
                        roots.push(ObjectRef::whole(schema.id));
                    }
                }
                None if drop.if_exists => {
                    self.notice(SqlState::SUCCESS, format!("schema \"{name}\" does not exist, skipping"));
                }
                None => return Err(undefined_schema(name)),
            }
        }
        self.drop_objects(&roots, drop.cascade).await
    }

    /// Resolves the name of a schema in which an object is to be created. Rejects `pg_temp`.
    pub(crate) fn resolve_target_schema(&self, name: &str) -> Result<Oid> {
        if name == "pg_temp" {
            return Err(SqlError::unsupported("a temporary object"));
        }
        self.catalog().schema_named(name).ok_or_else(|| undefined_schema(name))
    }

    /// Resolves the target of SET SCHEMA, and checks that the current role may move an object there
    /// from the schema `from`.
    pub(crate) fn resolve_new_schema(&self, from: Oid, to: &Ident) -> Result<Oid> {
        let schema = self.resolve_target_schema(&to.name)?;
        if is_built_in(schema) {
            let message = format!("permission denied for schema {}", to.name);
            return Err(SqlError::new(SqlState::INSUFFICIENT_PRIVILEGE, message));
        }
        if schema != from {
            self.check_privilege(schema, Privileges::CREATE)?;
        }
        Ok(schema)
    }

    /// Executes SET SCHEMA on a locked object. Its indexes and owned sequences move with it.
    pub(crate) async fn set_schema(&mut self, object: impl Into<Descriptor>, to: &Ident) -> Result<()> {
        let object: Descriptor = object.into();
        if object.is_temporary() || to.name == "pg_temp" {
            // A temporary relation's data becomes garbage as soon as the session ends.
            let message = "cannot move objects into or out of temporary schemas";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let schema = self.resolve_new_schema(object.schema, to)?;
        if schema == object.schema {
            return Ok(());
        }
        let sequence = object.as_table().and_then(|table| table.sequence.as_ref());
        if let Some((owner, _)) = sequence.and_then(|sequence| sequence.owned_by) {
            let table = self.catalog().get(owner).map_or(String::new(), |table| table.name.clone());
            let message = "cannot move an owned sequence into another schema";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                .detail(format!("Sequence \"{}\" is linked to table \"{table}\".", object.name)));
        }
        if sequence.is_some() {
            self.rewrite_sequence_dependents(object.id).await?;
        }
        self.move_to_schema(&object, schema).await?;
        self.follow_schema(object.id).await?;
        for owned in self.owned_sequences(object.id) {
            self.rewrite_sequence_dependents(owned).await?;
            if let Some(owned) = self.lock_object(owned).await? {
                self.move_to_schema(&owned, schema).await?;
                self.follow_schema(owned.id).await?;
            }
        }
        Ok(())
    }

    async fn move_to_schema(&mut self, object: &Descriptor, schema: Oid) -> Result<()> {
        let mut names = vec![&object.name];
        if let Some(table) = object.as_table() {
            names.extend(table.indexes.iter().map(|index| &index.name).filter(|name| !name.is_empty()));
        }
        for name in names {
            let is_free = self.lock_name(schema, name).await?;
            // Tables and views have row types, so their names can also conflict with types.
            let (catalog, is_relation) = (self.catalog(), object.kind != DescriptorKind::Type);
            let is_typed = |found: &ObjectHeader| found.kind != DescriptorKind::Sequence;
            let is_relation_taken = is_relation && !is_free;
            let is_type = !is_relation_taken
                && *name == object.name
                && is_typed(object)
                && (catalog.find_type(schema, name).is_some()
                    || catalog.find(schema, name).is_some_and(|other| is_typed(other)));
            if is_relation_taken || is_type {
                let (noun, state) = match is_type {
                    true => ("type", SqlState::DUPLICATE_OBJECT),
                    false => ("relation", duplicate_relation(name).state()),
                };
                let to = self.catalog().schema_name(schema).to_owned();
                let message = format!("{noun} \"{name}\" already exists in schema \"{to}\"");
                return Err(SqlError::new(state, message));
            }
        }
        let mut moved = object.clone();
        moved.header_mut().schema = schema;
        self.put_object(moved).await
    }

    /// Changes the owner of a locked object and of its owned sequences.
    pub(crate) async fn set_owner(&mut self, object: impl Into<Descriptor>, to: &RoleName) -> Result<()> {
        let object: Descriptor = object.into();
        self.put_object(self.with_new_owner(&object, to)?).await?;
        for owned in self.owned_sequences(object.id) {
            if let Some(owned) = self.lock_object(owned).await? {
                self.put_object(self.with_new_owner(&owned, to)?).await?;
            }
        }
        Ok(())
    }

    /// Returns the descriptor with a new owner, who takes the old owner's place in the ACLs. Checks
    /// that the current role may make this change.
    pub(crate) fn with_new_owner(&self, object: &Descriptor, to: &RoleName) -> Result<Descriptor> {
        let (owner, current) = (self.resolve_role(to)?, &self.acting.current);
        if !current.is_superuser {
            self.catalog().check_can_set_role(current.id, owner.id)?;
            if let Some(schema) =
                self.catalog().get(object.schema).filter(|s| s.kind == DescriptorKind::Schema)
            {
                let mut required = RequiredPrivileges::default();
                required.add(0, schema.id, Privileges::CREATE);
                required.check(&self.catalog(), owner.id)?;
            }
        }
        let mut changed = object.clone();
        let header = changed.header_mut();
        header.owner = owner.id;
        for acl in header.acls_mut() {
            let mut moved = Vec::new();
            for item in acl.drain(..) {
                let remap = |role: Oid| if role == object.owner { owner.id } else { role };
                grant(
                    &mut moved,
                    AclItem { grantee: remap(item.grantee), grantor: remap(item.grantor), ..item },
                );
            }
            *acl = moved;
        }
        Ok(changed)
    }
}

fn check_schema_name(name: &str) -> Result<()> {
    if name.starts_with("pg_") {
        let message = format!("unacceptable schema name \"{name}\"");
        return Err(SqlError::new(SqlState::RESERVED_NAME, message)
            .detail("The prefix \"pg_\" is reserved for system schemas."));
    }
    Ok(())
}

pub(crate) fn undefined_schema(name: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_SCHEMA_NAME, format!("schema \"{name}\" does not exist"))
}
