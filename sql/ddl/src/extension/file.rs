//! CREATE and DROP EXTENSION FILE.

use cairn_kv::boxed;
use cairn_sql_catalog::descriptor::extension_package::ExtensionFileDesc;
use cairn_sql_catalog::{DescriptorKind, ObjectHeader, oids};
use cairn_sql_parser::ast::ExtensionFileStatement;
use cairn_sql_types::{Result, SqlError, SqlState};

use crate::Ddl;

impl Ddl<'_> {
    /// Executes CREATE or DROP EXTENSION FILE. Neither affects an extension that already exists.
    #[boxed]
    pub async fn change_extension_file(&mut self, statement: &ExtensionFileStatement) -> Result<()> {
        use ExtensionFileStatement::{Create, Drop};

        // The script of a trusted extension runs as a superuser.
        self.acting.require_superuser("must be superuser to change extension files")?;
        let (Create { name, .. } | Drop { name, .. }) = statement;
        // The prefix keeps the lock apart from those on the names of databases.
        self.lock_name(0, "\0extension files").await?;
        let id = self.catalog().extension_files().find(|file| file.name == *name).map(|file| file.id);
        let old = match id {
            Some(id) => self.lock_object(id).await?,
            None => None,
        };
        match (statement, old) {
            (Create { or_replace: false, .. }, Some(_)) => {
                let message = format!("extension file \"{name}\" already exists");
                Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message))
            }
            (Create { contents, .. }, old) => {
                ExtensionFileDesc::validate(name, contents)?;
                let id = match old {
                    Some(old) => old.id,
                    None => self.node.new_oid().await?,
                };
                let header = ObjectHeader::new(DescriptorKind::ExtensionFile, id, 0, name);
                let header = header.owned_by(oids::POSTGRES_ROLE);
                self.put_object(ExtensionFileDesc { header, contents: contents.clone() }).await
            }
            (Drop { .. }, Some(old)) => self.remove(&old).await,
            (Drop { if_exists, .. }, None) => {
                let message = format!("extension file \"{name}\" does not exist");
                if !if_exists {
                    return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
                }
                self.notice(SqlState::SUCCESS, message + ", skipping");
                Ok(())
            }
        }
    }
}
