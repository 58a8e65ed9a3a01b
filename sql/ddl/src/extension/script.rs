//! Prepares the scripts of an extension, and records their results.

use cairn_kv::boxed;
use cairn_sql_catalog::ExtensionDesc;
use cairn_sql_catalog::descriptor::extension::InstalledVersion;
use cairn_sql_catalog::descriptor::extension_package::{ExtensionPackage, ExtensionScript};
use cairn_sql_parser::parse::defines_c_routine;
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use super::undefined_extension;
use crate::Ddl;

/// A script that the session must run between [`Ddl::begin_script`] and [`Ddl::finish_script`].
#[derive(Debug)]
pub struct PendingScript {
    /// The extension, which is new or locked.
    pub extension: Oid,
    pub file_name: String,
    /// The text, with its placeholders replaced and its lines in their places.
    pub sql: String,
    pub search_path: String,
    /// Whether it runs as the bootstrap superuser, because the extension is trusted.
    pub switches_to_superuser: bool,
    version: InstalledVersion,
}

impl Ddl<'_> {
    /// Gives the extension the version to which a script leads.
    #[boxed]
    pub async fn begin_script(&mut self, script: &PendingScript) -> Result<()> {
        let header = self.catalog().get(script.extension).map(|found| found.header().clone());
        let header = header.ok_or_else(|| undefined_extension(&script.file_name))?;
        self.put_object(ExtensionDesc { header, installed: Some(script.version.clone()) }).await
    }

    /// Records the arguments of a script's calls of `pg_extension_config_dump`.
    #[boxed]
    pub async fn finish_script(&mut self, config_tables: Vec<(Oid, String)>) -> Result<()> {
        for (id, condition) in config_tables {
            let Some(mut table) = self.lock_object(id).await? else { continue };
            if let Some(membership) = &mut table.header_mut().membership {
                membership.dump_condition = Some(condition);
            }
            if self.catalog().is_cron_job_table(&table) && self.is_restoring() {
                self.pause_cron(&mut table, "A dump is being restored: check_function_bodies is off.");
            }
            self.put_object(table).await?;
        }
        Ok(())
    }

    /// Prepares a script whose required extensions are installed. Fails with 42501 if the current
    /// role may not run it, and with 0A000 if it needs a C library.
    pub(super) fn prepare_script(
        &self,
        extension: &ExtensionDesc,
        package: &ExtensionPackage<'_>,
        script: ExtensionScript<'_>,
    ) -> Result<PendingScript> {
        let (name, catalog, control) = (package.name, self.catalog(), package.control_of(script.to)?);
        self.check_script_privilege(name, &control, if script.from.is_some() { "update" } else { "create" })?;
        let schema_of =
            |extension: &ExtensionDesc| catalog.schema_name(catalog.extension_schema(extension)).to_owned();
        let mut placeholders = vec![("@extowner@".to_owned(), self.acting.current.name.clone())];
        if !control.relocatable {
            placeholders.push(("@extschema@".to_owned(), schema_of(extension)));
        }
        let (mut path, mut requires) = (vec![quote_identifier(&schema_of(extension))], Vec::new());
        for required in control.requires.iter().filter_map(|name| self.find_extension(name)) {
            let schema = schema_of(&required);
            // If `pg_catalog` is not listed, it comes first.
            path.extend((schema != "pg_catalog").then(|| quote_identifier(&schema)));
            placeholders.push((format!("@extschema:{}@", required.name), schema));
            requires.push(required.id);
        }
        let lines = script.sql.split_inclusive('\n');
        let mut sql: String =
            lines.map(|line| if line.starts_with("\\echo") { "\n" } else { line }).collect();
        if let Some(library) = &control.module_pathname {
            sql = sql.replace("MODULE_PATHNAME", library);
        }
        let sql = substitute(&sql, &placeholders, name)?;
        // A lexical error is reported when the script is parsed.
        if defines_c_routine(&sql).unwrap_or(false) {
            let message = format!("extension \"{name}\" needs a C library, which is not supported");
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let versions: Vec<&str> = script.from.into_iter().chain([script.to]).collect();
        Ok(PendingScript {
            extension: extension.id,
            file_name: format!("{name}--{}.sql", versions.join("--")),
            sql,
            search_path: path.join(", ") + ", pg_temp",
            switches_to_superuser: control.superuser && !self.acting.current.is_superuser,
            version: InstalledVersion {
                name: script.to.to_owned(),
                is_relocatable: control.relocatable,
                requires,
                no_relocate: control.no_relocate,
            },
        })
    }
}

/// Replaces each placeholder by its identifier. An unprivileged role may have chosen that, so it is
/// not searched for placeholders itself, and must not be able to end a string or a comment.
fn substitute(mut sql: &str, placeholders: &[(String, String)], extension: &str) -> Result<String> {
    let mut result = String::with_capacity(sql.len());
    while let Some(start) = sql.find('@') {
        result += &sql[..start];
        sql = &sql[start..];
        let Some((placeholder, name)) = placeholders.iter().find(|(text, _)| sql.starts_with(text.as_str()))
        else {
            result.push('@');
            sql = &sql[1..];
            continue;
        };
        if name.contains(['"', '$', '\'', '\\', '\n', '\r', '*']) {
            let message =
                format!("invalid character in the value of {placeholder} for extension \"{extension}\"");
            return Err(SqlError::new(SqlState::INVALID_TEXT, message)
                .detail("The name must not contain a line break or any of \"$'\\*."));
        }
        result += &quote_identifier(name);
        sql = &sql[placeholder.len()..];
    }
    Ok(result + sql)
}
