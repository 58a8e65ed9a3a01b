//! CREATE, ALTER and DROP SCHEMA; SET SCHEMA.

use super::{Ddl, exists};
use crate::ast::{AlterSchema, CreateSchema, Drop, Ident, NamespaceChange, ObjectName, RoleName};
use crate::catalog::dependency::ObjectRef;
use crate::catalog::namespace::is_built_in;
use crate::catalog::privilege::{Granted, Rights, grant};
use crate::catalog::{RelationKind, TableDesc};
use crate::plan::needs::Needs;
use crate::role::denied;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

impl Ddl<'_> {
    /// CREATE SCHEMA.
    pub async fn create_schema(&mut self, new: &CreateSchema) -> Result<()> {
        let owner = match &new.owner {
            Some(owner) => self.named(owner)?,
            None => self.acting.current.clone(),
        };
        let name = new.name.as_ref().map_or(&owner.name, |name| &name.name).clone();
        check_name(&name)?;
        let database = self.catalog().database;
        self.may(database, Rights::CREATE)?;
        if owner.id != self.acting.current.id && !self.catalog().acts_for(self.acting.current.id, owner.id) {
            return Err(denied(format!("must be member of role \"{}\"", owner.name)));
        }
        if !self.lock_name(database, &name).await? || self.catalog().schema_named(&name).is_some() {
            let message = format!("schema \"{name}\" already exists");
            if new.if_not_exists {
                self.notice(SqlState(*b"42P06"), message + ", skipping");
                return Ok(());
            }
            return Err(SqlError::new(SqlState(*b"42P06"), message));
        }
        let id = self.node.new_oid().await?;
        self.put(namespace(id, database, &name, RelationKind::Schema, owner.id)).await?;
        Ok(())
    }

    /// ALTER SCHEMA.
    pub async fn alter_schema(&mut self, alter: &AlterSchema) -> Result<()> {
        let missing = || no_schema(&alter.name.name);
        let found = self.catalog().schema_named(&alter.name.name).ok_or_else(missing)?;
        let schema = self.lock_own(found).await?.ok_or_else(missing)?;
        let mut changed = (*schema).clone();
        match &alter.change {
            NamespaceChange::RenameTo(to) => {
                self.may(schema.schema, Rights::CREATE)?;
                check_name(&to.name)?;
                if !self.lock_name(schema.schema, &to.name).await? {
                    let message = format!("schema \"{}\" already exists", to.name);
                    return Err(SqlError::new(SqlState(*b"42P06"), message));
                }
                changed.name = to.name.clone();
            }
            NamespaceChange::OwnerTo(role) => changed = self.owned_by(&schema, role)?,
        }
        self.put(changed).await?;
        Ok(())
    }

    /// DROP SCHEMA.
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
                    if let Some(schema) = self.lock_own(schema).await? {
                        roots.push(ObjectRef::whole(schema.id));
                    }
                }
                None if drop.if_exists => {
                    self.notice(SqlState::SUCCESS, format!("schema \"{name}\" does not exist, skipping"));
                }
                None => return Err(no_schema(name)),
            }
        }
        self.drop_objects(&roots, drop.cascade).await
    }

    /// The schema that a name is of, as one to create something in.
    pub(super) fn schema_for(&self, name: &str) -> Result<Oid> {
        if name == "pg_temp" {
            return Err(SqlError::unsupported("a temporary object"));
        }
        self.catalog().schema_named(name).ok_or_else(|| no_schema(name))
    }

    /// The schema that SET SCHEMA names, where one may put something from another one.
    pub(super) fn schema_to(&self, from: Oid, to: &Ident) -> Result<Oid> {
        let schema = self.schema_for(&to.name)?;
        if is_built_in(schema) {
            let message = format!("permission denied for schema {}", to.name);
            return Err(SqlError::new(SqlState::INSUFFICIENT_PRIVILEGE, message));
        }
        if schema != from {
            self.may(schema, Rights::CREATE)?;
        }
        Ok(schema)
    }

    /// SET SCHEMA of a locked object, with its indexes and the sequences that its columns own.
    pub(super) async fn set_schema(&mut self, object: &TableDesc, to: &Ident) -> Result<()> {
        if object.is_temporary() || to.name == "pg_temp" {
            // What holds its rows is garbage as soon as the session ends.
            let message = "cannot move objects into or out of temporary schemas";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let schema = self.schema_to(object.schema, to)?;
        if schema == object.schema {
            return Ok(());
        }
        if let Some((owner, _)) = object.sequence.as_ref().and_then(|sequence| sequence.owned_by) {
            let table = self.catalog().get(owner).map_or(String::new(), |table| table.name.clone());
            let message = "cannot move an owned sequence into another schema";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                .detail(format!("Sequence \"{}\" is linked to table \"{table}\".", object.name)));
        }
        if object.sequence.is_some() {
            self.store_users_anew(object.id).await?;
        }
        self.move_to(object, schema).await?;
        for owned in self.owned_sequences(object.id) {
            self.store_users_anew(owned).await?;
            if let Some(owned) = self.lock(owned).await? {
                self.move_to(&owned, schema).await?;
            }
        }
        Ok(())
    }

    async fn move_to(&mut self, object: &TableDesc, schema: Oid) -> Result<()> {
        let indexes = object.indexes.iter().map(|index| &index.name).filter(|name| !name.is_empty());
        for name in [&object.name].into_iter().chain(indexes) {
            let is_free = self.lock_name(schema, name).await?;
            // The rows of tables and views are types.
            let (catalog, is_relation) = (self.catalog(), object.kind != RelationKind::Type);
            let is_typed =
                |found: &TableDesc| found.kind == RelationKind::Type || found.has_rows() || found.is_view();
            let other = catalog.find_type(schema, name).or(catalog.find(schema, name));
            let is_relation_taken = is_relation && !is_free;
            let is_type = !is_relation_taken
                && *name == object.name
                && is_typed(object)
                && other.is_some_and(|other| is_typed(other));
            if is_relation_taken || is_type {
                let (word, state) = match is_type {
                    true => ("type", SqlState::DUPLICATE_OBJECT),
                    false => ("relation", exists(name).state()),
                };
                let to = self.catalog().schema_name(schema).to_owned();
                let message = format!("{word} \"{name}\" already exists in schema \"{to}\"");
                return Err(SqlError::new(state, message));
            }
        }
        self.put(TableDesc { schema, ..object.clone() }).await?;
        Ok(())
    }

    /// Changes the owner of a locked object, and of the sequences that its columns own.
    pub(super) async fn set_owner(&mut self, object: &TableDesc, to: &RoleName) -> Result<()> {
        self.put(self.owned_by(object, to)?).await?;
        for owned in self.owned_sequences(object.id) {
            if let Some(owned) = self.lock(owned).await? {
                self.put(self.owned_by(&owned, to)?).await?;
            }
        }
        Ok(())
    }

    /// An object as another role's, with the rights that its owner had.
    pub(super) fn owned_by(&self, object: &TableDesc, to: &RoleName) -> Result<TableDesc> {
        let (owner, current) = (self.named(to)?, &self.acting.current);
        if !current.is_superuser {
            if !self.catalog().acts_for(current.id, owner.id) {
                return Err(denied(format!("must be member of role \"{}\"", owner.name)));
            }
            if let Some(schema) = self.catalog().get(object.schema).filter(|s| s.kind == RelationKind::Schema)
            {
                let mut needs = Needs::default();
                needs.add(0, schema.id, Rights::CREATE);
                needs.check(&self.catalog(), owner.id)?;
            }
        }
        let mut changed = object.clone();
        changed.owner = owner.id;
        for list in changed.grants.values_mut() {
            let mut moved = Vec::new();
            for granted in list.drain(..) {
                let now = |role: Oid| if role == object.owner { owner.id } else { role };
                grant(&mut moved, Granted { to: now(granted.to), by: now(granted.by), ..granted });
            }
            *list = moved;
        }
        Ok(changed)
    }
}

/// A new schema or database.
pub(super) fn namespace(id: Oid, within: Oid, name: &str, kind: RelationKind, owner: Oid) -> TableDesc {
    TableDesc {
        id,
        schema: within,
        name: name.to_owned(),
        kind,
        owner,
        next_attnum: 1,
        ..TableDesc::default()
    }
}

fn check_name(name: &str) -> Result<()> {
    if name.starts_with("pg_") {
        let message = format!("unacceptable schema name \"{name}\"");
        return Err(SqlError::new(SqlState::RESERVED_NAME, message)
            .detail("The prefix \"pg_\" is reserved for system schemas."));
    }
    Ok(())
}

pub(super) fn no_schema(name: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_SCHEMA_NAME, format!("schema \"{name}\" does not exist"))
}
