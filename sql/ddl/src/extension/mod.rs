//! CREATE, ALTER and DROP EXTENSION.
//!
//! These commands maintain the descriptors, and return the scripts that the session must then run
//! in the same statement. See `docs/design/extensions.md`.

mod file;
mod member;
pub(crate) mod script;

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::descriptor::extension::{BUILT_IN, Extension, ExtensionDomain};
use cairn_sql_catalog::descriptor::extension_package::{ExtensionControl, ExtensionPackage};
use cairn_sql_catalog::descriptor::namespace::is_built_in;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::{Descriptor, DescriptorKind, ExtensionDesc, ObjectHeader, TypeDesc};
use cairn_sql_parser::ast::{
    AlterExtension, CreateExtension, CreateSchema, DropExtension, ExtensionChange, Ident, ObjectName,
};
use cairn_sql_parser::parse::parse_expression;
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Domain, Oid, Result, SqlError, SqlState};

use self::script::PendingScript;
use crate::Ddl;

impl Ddl<'_> {
    /// Executes CREATE EXTENSION, and returns the scripts to run. `dependents` names the extensions
    /// for which CASCADE creates this one.
    #[boxed]
    pub async fn create_extension(
        &mut self,
        create: &CreateExtension,
        dependents: &[String],
    ) -> Result<Vec<PendingScript>> {
        let (name, catalog, mut scripts) = (&create.name.name, self.catalog(), Vec::new());
        let package = catalog.extension_package(name);
        // Serialize concurrent creations, so that the second one sees the first.
        if self.check_privilege(self.database, Privileges::CREATE).is_ok() {
            self.lock_name(self.database, name).await?;
        }
        if self.skips_existing_extension(create)? {
            return Ok(scripts);
        }
        self.check_not_in_script()?;
        let package = package?;
        let version = target_version(&package, create.version.as_deref())?;
        let path = package.paths_from(None).remove(version).ok_or_else(|| {
            invalid_version(format!(
                "extension \"{name}\" has no installation script nor update path for version \"{version}\""
            ))
        })?;
        let control = package.control_of(path[0].to)?;
        self.check_script_privilege(name, &control, "create")?;
        // The control file may admit a role that could not take the lock above.
        if !control.superuser {
            self.lock_name(self.database, name).await?;
            if self.skips_existing_extension(create)? {
                return Ok(scripts);
            }
        }
        let schema = self.schema_for_extension(create, &control).await?;
        let mut dependents = dependents.to_vec();
        dependents.push(name.clone());
        for script in &path {
            for required in package.control_of(script.to)?.requires {
                if !self.lock_required_extension(&required).await? {
                    scripts.extend(self.create_required_extension(&required, create, &dependents).await?);
                }
            }
        }
        let (id, owner) = (self.node.new_oid().await?, self.acting.current.id);
        let mut header = ObjectHeader::new(DescriptorKind::Extension, id, schema, name).owned_by(owner);
        header.comments.extend(control.comment.map(|comment| (Part::Whole, comment)));
        let (extension, built_in) = (ExtensionDesc { header, installed: None }, Extension::named(name));
        if built_in.is_none_or(|built_in| !built_in.script().is_empty()) {
            for script in path {
                scripts.push(self.prepare_script(&extension, &package, script)?);
            }
        }
        self.put_object(extension).await?;
        if let Some(domain) = built_in.and_then(Extension::domain) {
            self.create_extension_domain(domain, schema).await?;
        }
        Ok(scripts)
    }

    /// Returns whether the extension exists, which is an error without IF NOT EXISTS.
    fn skips_existing_extension(&mut self, create: &CreateExtension) -> Result<bool> {
        let name = &create.name.name;
        if *name != BUILT_IN.name && self.find_extension(name).is_none() {
            return Ok(false);
        }
        let message = format!("extension \"{name}\" already exists");
        if !create.if_not_exists {
            return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
        }
        self.notice(SqlState::DUPLICATE_OBJECT, format!("{message}, skipping"));
        Ok(true)
    }

    fn check_not_in_script(&self) -> Result<()> {
        match self.extension {
            Some(_) => Err(SqlError::unsupported(format!("nested {}", self.command))),
            None => Ok(()),
        }
    }

    /// Fails with 42501 unless the current role may run a script with these parameters.
    fn check_script_privilege(&self, name: &str, control: &ExtensionControl, verb: &str) -> Result<()> {
        let is_trusted = control.trusted && self.check_privilege(self.database, Privileges::CREATE).is_ok();
        if !control.superuser || self.acting.current.is_superuser || is_trusted {
            return Ok(());
        }
        let need = if control.trusted { "have CREATE privilege on current database" } else { "be superuser" };
        Err(permission_denied(format!("permission denied to {verb} extension \"{name}\""))
            .hint(format!("Must {need} to {verb} this extension.")))
    }

    /// Returns the container of a new extension. Creates the schema that its control file names.
    #[boxed]
    async fn schema_for_extension(
        &mut self,
        create: &CreateExtension,
        control: &ExtensionControl,
    ) -> Result<Oid> {
        let name = &create.name.name;
        // Citus requires `pg_catalog`, where its functions are in any case.
        let given = create.schema.as_ref().filter(|schema| name != "citus" || schema.name != "pg_catalog");
        let given = given.map(|schema| self.resolve_target_schema(&schema.name)).transpose()?;
        let schema = match (&control.schema, given) {
            (Some(fixed), _) => {
                let found = self.catalog().schema_named(fixed);
                if given.is_some() && given != found && !create.cascade {
                    let message = format!("extension \"{name}\" must be installed in schema \"{fixed}\"");
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
                }
                // All databases have the same OID for `pg_catalog`.
                if fixed == "pg_catalog" {
                    return Ok(self.database);
                }
                if found.is_none() {
                    let name = Some(Ident { name: fixed.clone(), position: 0 });
                    let new = CreateSchema { name, owner: None, if_not_exists: false, elements: Vec::new() };
                    self.create_schema(&new).await?;
                }
                self.resolve_target_schema(fixed)?
            }
            (None, Some(given)) => given,
            (None, None) => {
                self.creation_schema(&ObjectName { name: name.clone(), ..ObjectName::default() })?
            }
        };
        self.check_extension_schema(schema)?;
        // A script finds its schema by name, which the lock keeps.
        self.lock_referenced(schema).await?;
        Ok(schema)
    }

    fn check_extension_schema(&self, schema: Oid) -> Result<()> {
        match is_built_in(schema) {
            true => Err(SqlError::unsupported(format!(
                "an extension in schema {}",
                self.catalog().schema_name(schema)
            ))),
            false => Ok(()),
        }
    }

    /// Returns whether an extension is installed, and keeps others from dropping or moving it.
    async fn lock_required_extension(&mut self, name: &str) -> Result<bool> {
        match self.find_extension(name) {
            Some(found) => Ok(self.lock_object(found.id).await?.is_some()),
            None => Ok(name == BUILT_IN.name),
        }
    }

    #[boxed]
    async fn create_required_extension(
        &mut self,
        required: &str,
        dependent: &CreateExtension,
        dependents: &[String],
    ) -> Result<Vec<PendingScript>> {
        if !dependent.cascade {
            return Err(missing_requirement(required)
                .hint("Use CREATE EXTENSION ... CASCADE to install required extensions too."));
        }
        if dependents.iter().any(|name| name == required) {
            let name = &dependent.name.name;
            let message =
                format!("cyclic dependency detected between extensions \"{required}\" and \"{name}\"");
            return Err(SqlError::new(SqlState::INVALID_RECURSION, message));
        }
        self.notice(SqlState::SUCCESS, format!("installing required extension \"{required}\""));
        let name = Ident { name: required.to_owned(), position: dependent.name.position };
        let create = CreateExtension { name, version: None, if_not_exists: true, ..dependent.clone() };
        self.create_extension(&create, dependents).await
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
        Err(self.required_by_extension(ty.id, extension, verb))
    }

    /// Executes ALTER EXTENSION, and returns the scripts to run.
    #[boxed]
    pub async fn alter_extension(&mut self, alter: &AlterExtension) -> Result<Vec<PendingScript>> {
        let name = &alter.name.name;
        let found = self.find_extension(name).ok_or_else(|| undefined_extension(name))?;
        self.check_owner(&found)?;
        match &alter.change {
            ExtensionChange::Update(to) => return self.update_extension(&found, to.as_deref()).await,
            ExtensionChange::SetSchema(to) => self.move_extension(&found, to).await?,
            ExtensionChange::Member { is_added, object } => {
                self.change_extension_member(&found, object, *is_added).await?
            }
        }
        Ok(Vec::new())
    }

    async fn lock_extension(&mut self, found: &ExtensionDesc) -> Result<Arc<ExtensionDesc>> {
        let locked = self.lock_owned_as(found.id, Descriptor::as_extension).await?;
        locked.ok_or_else(|| undefined_extension(&found.name))
    }

    #[boxed]
    async fn update_extension(
        &mut self,
        found: &ExtensionDesc,
        to: Option<&str>,
    ) -> Result<Vec<PendingScript>> {
        self.check_not_in_script()?;
        let found = self.lock_extension(found).await?;
        self.lock_referenced(found.schema).await?;
        let (name, catalog, mut scripts) = (&found.name, self.catalog(), Vec::new());
        let package = catalog.extension_package(name)?;
        let (from, to) = (found.version_name(), target_version(&package, to)?);
        if from == to {
            self.notice(
                SqlState::SUCCESS,
                format!("version \"{to}\" of extension \"{name}\" is already installed"),
            );
            return Ok(scripts);
        }
        let path = package.paths_from(Some(from)).remove(to).ok_or_else(|| {
            invalid_version(format!(
                "extension \"{name}\" has no update path from version \"{from}\" to version \"{to}\""
            ))
        })?;
        for script in path {
            for required in package.control_of(script.to)?.requires {
                if !self.lock_required_extension(&required).await? {
                    return Err(missing_requirement(&required));
                }
            }
            scripts.push(self.prepare_script(&found, &package, script)?);
        }
        Ok(scripts)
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

/// Returns the version that a statement names, or else the default version.
fn target_version<'a>(package: &'a ExtensionPackage<'_>, given: Option<&'a str>) -> Result<&'a str> {
    let version = given.or(package.control.default_version.as_deref());
    version.ok_or_else(|| invalid_version("version to install must be specified".into()))
}

fn invalid_version(message: String) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
}

fn missing_requirement(name: &str) -> SqlError {
    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("required extension \"{name}\" is not installed"))
}
