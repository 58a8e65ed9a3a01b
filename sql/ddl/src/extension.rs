//! CREATE, ALTER and DROP EXTENSION. All extensions are built in, so these commands only maintain
//! descriptors (see `sql/catalog/src/descriptor/extension.rs`).

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::descriptor::extension::{BUILT_IN, Extension, ExtensionDomain};
use cairn_sql_catalog::descriptor::namespace::is_built_in;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::{Descriptor, DescriptorKind, ExtensionDesc, ObjectHeader, TypeDesc};
use cairn_sql_parser::ast::{
    AlterExtension, CreateExtension, DropExtension, ExtensionChange, Ident, ObjectName,
};
use cairn_sql_parser::parse::parse_expression;
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Domain, Oid, Result, SqlError, SqlState};

use crate::Ddl;

impl Ddl<'_> {
    /// Executes CREATE EXTENSION.
    #[boxed]
    pub async fn create_extension(&mut self, create: &CreateExtension) -> Result<()> {
        let name = &create.name.name;
        // Serialize concurrent creations, so that the second one sees the first.
        if self.check_privilege(self.database, Privileges::CREATE).is_ok() {
            self.lock_name(self.database, name).await?;
        }
        if *name == BUILT_IN.name || self.find_extension(name).is_some() {
            let message = format!("extension \"{name}\" already exists");
            if !create.if_not_exists {
                return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
            }
            self.notice(SqlState::DUPLICATE_OBJECT, format!("{message}, skipping"));
            return Ok(());
        }
        let Some(available) = Extension::named(name) else {
            let message = format!("extension \"{name}\" is not available");
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                .hint("Only the built-in extensions listed in pg_available_extensions can be created."));
        };
        if let Some(version) = create.version.as_ref().filter(|version| *version != available.version) {
            let message = format!(
                "extension \"{name}\" has no installation script nor update path for version \"{version}\""
            );
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        }
        if self.check_privilege(self.database, Privileges::CREATE).is_err() {
            return Err(permission_denied(format!("permission denied to create extension \"{name}\""))
                .hint("Must have CREATE privilege on current database to create this extension."));
        }
        // Citus requires `pg_catalog`, where its functions are in any case. Only a schema with a
        // descriptor can record an extension.
        let schema =
            match create.schema.as_ref().filter(|schema| name != "citus" || schema.name != "pg_catalog") {
                Some(schema) => self.resolve_target_schema(&schema.name)?,
                None => self.creation_schema(&ObjectName { name: name.clone(), ..ObjectName::default() })?,
            };
        if is_built_in(schema) {
            let name = self.catalog().schema_name(schema).to_owned();
            return Err(SqlError::unsupported(format!("an extension in schema {name}")));
        }
        if let Some(required) = available.requires() {
            // The lock keeps a concurrent transaction from dropping it.
            let is_installed = match self.find_extension(required) {
                Some(found) => self.lock_object(found.id).await?.is_some(),
                None => false,
            };
            if !is_installed {
                self.create_required_extension(required, create).await?;
            }
        }
        let (id, owner) = (self.node.new_oid().await?, self.acting.current.id);
        let mut header = ObjectHeader::new(DescriptorKind::Extension, id, schema, name).owned_by(owner);
        header.comments.insert(Part::Whole, available.comment.to_owned());
        self.put_object(ExtensionDesc { header }).await?;
        match available.domain() {
            Some(domain) => self.create_extension_domain(domain, schema).await,
            None => Ok(()),
        }
    }

    #[boxed]
    async fn create_required_extension(&mut self, required: &str, dependent: &CreateExtension) -> Result<()> {
        if !dependent.cascade {
            let message = format!("required extension \"{required}\" is not installed");
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message)
                .hint("Use CREATE EXTENSION ... CASCADE to install required extensions too."));
        }
        self.notice(SqlState::SUCCESS, format!("installing required extension \"{required}\""));
        let name = Ident { name: required.to_owned(), position: dependent.name.position };
        let create = CreateExtension { name, version: None, if_not_exists: true, ..dependent.clone() };
        self.create_extension(&create).await
    }

    #[boxed]
    async fn create_extension_domain(&mut self, new: &ExtensionDomain, schema: Oid) -> Result<()> {
        let schema = self.catalog().schema_name(schema).to_owned();
        let mut domain = Domain { base: new.base.into(), not_null: None, default: None, checks: Vec::new() };
        for (name, condition) in new.checks {
            let name = Ident { name: (*name).to_owned(), position: 0 };
            let condition = parse_expression(&condition.replace("@extschema@", &quote_identifier(&schema)))?;
            let check =
                self.bind(|binder| binder.bind_domain_check(new.name, &domain, Some(&name), &condition))?;
            domain.checks.push(check);
        }
        let name = ObjectName { schema: Some(schema), name: new.name.to_owned(), ..ObjectName::default() };
        self.create_domain(&name, &domain).await
    }

    /// Fails if a type is the domain of an extension. `verb` names the refused action.
    pub(crate) fn check_not_in_extension(&self, ty: &TypeDesc, verb: &str) -> Result<()> {
        let catalog = self.catalog();
        let Some(extension) = catalog.extension_of_domain(ty) else { return Ok(()) };
        let name = self.catalog_view().describe(&ObjectRef::whole(ty.id));
        let message = format!("cannot {verb} {name} because extension {} requires it", extension.name);
        Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message)
            .hint(format!("You can drop extension {} instead.", extension.name)))
    }

    /// Executes ALTER EXTENSION.
    #[boxed]
    pub async fn alter_extension(&mut self, alter: &AlterExtension) -> Result<()> {
        let name = &alter.name.name;
        let found = self.find_extension(name).ok_or_else(|| undefined_extension(name))?;
        self.check_owner(&found)?;
        match &alter.change {
            ExtensionChange::Update(to) => {
                let version = Extension::named(name).map_or("", |extension| extension.version);
                if let Some(to) = to.as_ref().filter(|to| *to != version) {
                    let message = format!(
                        "extension \"{name}\" has no update path from version \"{version}\" to version \"{to}\""
                    );
                    return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
                }
                let message = format!("version \"{version}\" of extension \"{name}\" is already installed");
                self.notice(SqlState::SUCCESS, message);
            }
            ExtensionChange::SetSchema(to) => {
                let schema = self.resolve_target_schema(&to.name)?;
                self.check_privilege(schema, Privileges::CREATE)?;
                let mut found = self.lock_object(found.id).await?.ok_or_else(|| undefined_extension(name))?;
                let domain = self.catalog().extension_domain(name).map(|domain| domain.id);
                if let Some(id) = domain
                    && let Some(domain) = self.lock_object(id).await?
                {
                    self.set_schema(domain, to).await?;
                }
                found.header_mut().schema = schema;
                self.put_object(found).await?;
            }
        }
        Ok(())
    }

    /// Executes DROP EXTENSION.
    #[boxed]
    pub async fn drop_extension(&mut self, drop: &DropExtension) -> Result<()> {
        let mut roots = Vec::with_capacity(drop.names.len());
        for name in drop.names.iter().map(|name| &name.name) {
            if *name == BUILT_IN.name {
                return Err(SqlError::unsupported(format!("dropping extension {name}")));
            }
            match self.find_extension(name) {
                Some(found) => {
                    self.check_owner(&found)?;
                    roots.push(ObjectRef::whole(found.id));
                }
                None if drop.if_exists => {
                    self.notice(SqlState::SUCCESS, format!("extension \"{name}\" does not exist, skipping"));
                }
                None => return Err(undefined_extension(name)),
            }
        }
        self.drop_objects(&roots, drop.cascade).await
    }

    /// COMMENT ON EXTENSION plpgsql, which dumps of older PostgreSQL versions contain.
    pub(crate) async fn comment_on_plpgsql(&mut self, text: Option<String>) -> Result<()> {
        self.acting.require_superuser("must be owner of extension plpgsql")?;
        let database = self.lock_as(self.database, Descriptor::as_database).await?;
        let database = database.ok_or_else(|| undefined_extension(BUILT_IN.name))?;
        let mut changed = (*database).clone();
        changed.plpgsql_comment = Some(text.unwrap_or_default());
        self.put_object(changed).await
    }

    pub(crate) fn find_extension(&self, name: &str) -> Option<Arc<ExtensionDesc>> {
        self.catalog().extensions().find(|extension| extension.name == name).cloned()
    }
}

pub(crate) fn undefined_extension(name: &str) -> SqlError {
    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("extension \"{name}\" does not exist"))
}
