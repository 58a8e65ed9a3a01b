//! CREATE, ALTER and DROP EXTENSION. All extensions are built in, so these commands only maintain a
//! descriptor (see `sql/catalog/src/descriptor/extension.rs`).

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::descriptor::extension::{BUILT_IN, Extension};
use cairn_sql_catalog::descriptor::namespace::is_built_in;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::{Descriptor, DescriptorKind, ExtensionDesc, ObjectHeader};
use cairn_sql_parser::ast::{AlterExtension, CreateExtension, DropExtension, ExtensionChange, ObjectName};
use cairn_sql_types::{Result, SqlError, SqlState};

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
        let schema = match &create.schema {
            Some(schema) => self.resolve_target_schema(&schema.name)?,
            None => self.creation_schema(&ObjectName { name: name.clone(), ..ObjectName::default() })?,
        };
        if is_built_in(schema) {
            let name = self.catalog().schema_name(schema).to_owned();
            return Err(SqlError::unsupported(format!("an extension in schema {name}")));
        }
        let (id, owner) = (self.node.new_oid().await?, self.acting.current.id);
        let mut header = ObjectHeader::new(DescriptorKind::Extension, id, schema, name).owned_by(owner);
        header.comments.insert(Part::Whole, available.comment.to_owned());
        self.put_object(ExtensionDesc { header }).await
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
