//! CREATE, ALTER and DROP COLLATION, and the locale options of CREATE DATABASE.

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::ObjectRef;
use cairn_sql_catalog::descriptor::collation::{display_collation, undefined_collation};
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::{
    Catalog, CatalogReader, CollationDesc, DatabaseDesc, Descriptor, DescriptorKind, FIRST_USER_OID,
    ObjectHeader,
};
use cairn_sql_parser::ast::{CollationChange, CollationCommand, CollationSource, LocaleOptions, ObjectName};
use cairn_sql_types::collation::{self, Locale};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::Ddl;

impl Ddl<'_> {
    /// Executes CREATE, ALTER or DROP COLLATION.
    #[boxed]
    pub async fn collation_command(&mut self, command: &CollationCommand) -> Result<()> {
        match command {
            CollationCommand::Create { name, if_not_exists, source } => {
                self.create_collation(name, *if_not_exists, source).await
            }
            CollationCommand::Alter { name, change } => self.alter_collation(name, change).await,
            CollationCommand::Drop { names, if_exists, cascade } => {
                self.drop_collations(names, *if_exists, *cascade).await
            }
        }
    }

    /// Resolves the name of a user-defined collation that a statement changes.
    pub(crate) fn resolve_user_collation(&self, name: &ObjectName) -> Result<Oid> {
        match self.resolve_collation(name)? {
            oid @ FIRST_USER_OID.. => Ok(oid),
            _ if self.acting.current.is_superuser => {
                Err(SqlError::unsupported("changing a predefined collation"))
            }
            _ => Err(permission_denied(format!("must be owner of collation {name}"))),
        }
    }

    fn resolve_collation(&self, name: &ObjectName) -> Result<Oid> {
        self.check_schema_usage(name.schema.as_deref())?;
        let found = self.catalog_view().collation(name.schema.as_deref(), &name.name);
        let oid = found.ok_or_else(|| undefined_collation(name))?;
        // The name may be an OID.
        self.catalog().get(oid).map_or(Ok(()), |found| self.eval.text.check_schema_by_oid(found.schema))?;
        Ok(oid)
    }

    async fn create_collation(
        &mut self,
        name: &ObjectName,
        if_not_exists: bool,
        source: &CollationSource,
    ) -> Result<()> {
        let schema = self.creation_schema(name).map_err(|mut error| {
            error.fields_mut().position = None;
            error
        })?;
        let locale = match source {
            CollationSource::Options(options) => collation_locale(options)?,
            CollationSource::Copy(other) => match self.resolve_collation(other)? {
                collation::DEFAULT => return Err(invalid("collation \"default\" cannot be copied")),
                oid => self.catalog().locale(oid).cloned().ok_or_else(|| undefined_collation(other))?,
            },
        };
        locale.check_supported()?;
        if let Some(message) = self.claim_collation_name(schema, &name.name, locale.icu.is_none()).await? {
            if !if_not_exists {
                return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
            }
            self.check_may_reuse(self.catalog().find_collation(schema, &name.name).map(|found| found.id))?;
            self.notice(SqlState::DUPLICATE_OBJECT, format!("{message}, skipping"));
            return Ok(());
        }
        let header =
            ObjectHeader::new(DescriptorKind::Collation, self.node.new_oid().await?, schema, &name.name);
        self.put_object(CollationDesc { header, locale }).await
    }

    /// Locks a name. Returns the error message if a collation has it.
    async fn claim_collation_name(
        &mut self,
        schema: Oid,
        name: &str,
        is_libc: bool,
    ) -> Result<Option<String>> {
        self.lock_name(schema, name).await?;
        let encoding = if is_libc { " for encoding \"UTF8\"" } else { "" };
        Ok(self
            .catalog()
            .find_collation(schema, name)
            .map(|_| format!("collation \"{name}\"{encoding} already exists")))
    }

    async fn alter_collation(&mut self, name: &ObjectName, change: &CollationChange) -> Result<()> {
        if *change == CollationChange::RefreshVersion && self.acting.current.is_superuser {
            return self.resolve_collation(name).map(|_| self.report_unchanged_version());
        }
        let found = self.lock_owned_as(self.resolve_user_collation(name)?, Descriptor::as_collation).await?;
        let found = found.ok_or_else(|| undefined_collation(name))?;
        let mut changed = (*found).clone();
        match change {
            CollationChange::OwnerTo(role) => return self.set_owner(&found, role).await,
            CollationChange::RefreshVersion => {
                self.report_unchanged_version();
                return Ok(());
            }
            CollationChange::RenameTo(to) => {
                self.check_privilege(found.schema, Privileges::CREATE)?;
                changed.name.clone_from(&to.name);
            }
            CollationChange::SetSchema(to) => {
                changed.schema = self.resolve_new_schema(found.schema, to)?;
                if changed.schema == found.schema {
                    return Ok(());
                }
            }
        }
        if let Some(message) =
            self.claim_collation_name(changed.schema, &changed.name, found.locale.icu.is_none()).await?
        {
            let message = format!("{message} in schema \"{}\"", self.catalog().schema_name(changed.schema));
            return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
        }
        self.put_object(changed).await
    }

    /// Indexes record the version, so that of a collation is always the current one.
    fn report_unchanged_version(&mut self) {
        self.notice(SqlState::SUCCESS, "version has not changed".to_owned());
    }

    async fn drop_collations(&mut self, names: &[ObjectName], if_exists: bool, cascade: bool) -> Result<()> {
        let mut roots = Vec::new();
        for name in names {
            let oid = match self.resolve_collation(name) {
                Err(error) if if_exists && error.state() == SqlState::UNDEFINED_OBJECT => {
                    let message = match name
                        .schema
                        .as_ref()
                        .filter(|schema| self.catalog().schema_named(schema).is_none())
                    {
                        Some(schema) => format!("schema \"{schema}\" does not exist, skipping"),
                        None => format!("collation \"{name}\" does not exist, skipping"),
                    };
                    self.notice(SqlState::SUCCESS, message);
                    continue;
                }
                found => found?,
            };
            if oid < FIRST_USER_OID {
                let name = display_collation(&self.catalog_view(), oid);
                let message =
                    format!("cannot drop collation {name} because it is required by the database system");
                return Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message));
            }
            self.check_drop_privilege(self.catalog().get(oid).ok_or_else(|| undefined_collation(name))?)?;
            roots.push(ObjectRef::whole(oid));
        }
        self.drop_objects(&roots, cascade).await
    }
}

/// Returns the locale of a new database. Unspecified options come from its template.
pub(crate) fn database_locale(options: &LocaleOptions, template: &Locale) -> Result<Locale> {
    let collate = options.lc_collate.as_ref().or(options.locale.as_ref()).unwrap_or(&template.collate);
    let ctype = options.lc_ctype.as_ref().or(options.locale.as_ref()).unwrap_or(&template.ctype);
    let own = options.provider_locale.as_ref().or(options.locale.as_ref());
    let missing = |what| {
        SqlError::new(SqlState::INVALID_PARAMETER_VALUE, format!("LOCALE or {what}_LOCALE must be specified"))
    };
    let locale = match options.provider.as_deref().unwrap_or(if template.icu.is_some() {
        "icu"
    } else {
        "libc"
    }) {
        "libc" if options.provider_locale.is_some() => {
            Err(invalid("ICU locale cannot be specified unless locale provider is ICU"))
        }
        "libc" => Locale::libc(collate, ctype).map_err(|_| {
            let is_collate = Locale::libc(collate, "C").is_err();
            let (category, name) = if is_collate { ("LC_COLLATE", collate) } else { ("LC_CTYPE", ctype) };
            SqlError::new(SqlState::WRONG_OBJECT_TYPE, format!("invalid {category} locale name: \"{name}\""))
        }),
        "builtin" => builtin_locale(own.ok_or_else(|| missing("BUILTIN"))?),
        "icu" => {
            let locale = Locale::icu(own.or(template.icu.as_ref()).ok_or_else(|| missing("ICU"))?, true)?;
            Ok(Locale { collate: collate.clone(), ctype: ctype.clone(), ..locale })
        }
        other => Err(invalid(format!("unrecognized locale provider: {other}"))),
    }?;
    locale.check_supported()?;
    Ok(locale)
}

/// Fails with 22023 if the tables of database `template` were built under other rules than those
/// of its copy `new`.
pub(crate) fn check_template_locale(catalog: &Catalog, template: Oid, new: &DatabaseDesc) -> Result<()> {
    let Some(old) = catalog.database_by_id(template) else { return Ok(()) };
    if old.locale.collator == new.locale.collator
        || catalog.tables().all(|table| catalog.database_of(table) != template)
    {
        return Ok(());
    }
    let what = if new.locale.icu.is_some() { "ICU locale" } else { "collation" };
    let [old, new] = [&old.locale, &new.locale].map(|locale| locale.icu.as_ref().unwrap_or(&locale.collate));
    let message =
        format!("new {what} ({new}) is incompatible with the {what} of the template database ({old})");
    let hint = format!("Use the same {what} as in the template database, or use template0 as template.");
    Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message).hint(hint))
}

fn collation_locale(options: &LocaleOptions) -> Result<Locale> {
    let required = |own: &Option<String>, name: &str| {
        own.clone()
            .or(options.locale.clone())
            .ok_or_else(|| invalid(format!("parameter \"{name}\" must be specified")))
    };
    let is_deterministic = match options.deterministic.as_deref().map(str::to_ascii_lowercase).as_deref() {
        None | Some("true" | "on" | "1") => true,
        Some("false" | "off" | "0") => false,
        Some(_) => {
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, "deterministic requires a Boolean value"));
        }
    };
    let locale = match options.provider.as_deref().unwrap_or("libc").to_ascii_lowercase().as_str() {
        "icu" => return Locale::icu(&required(&None, "locale")?, is_deterministic),
        "libc" => Locale::libc(
            &required(&options.lc_collate, "lc_collate")?,
            &required(&options.lc_ctype, "lc_ctype")?,
        ),
        "builtin" => builtin_locale(&required(&None, "locale")?),
        other => return Err(invalid(format!("unrecognized collation provider: {other}"))),
    };
    if !is_deterministic {
        let message = "nondeterministic collations not supported with this provider";
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
    }
    locale
}

/// Resolves a locale of the provider `builtin`. It is stored like one of `libc`.
fn builtin_locale(name: &str) -> Result<Locale> {
    Locale::libc(name, name).ok().filter(|locale| locale.collator.is_bytewise()).ok_or_else(|| {
        SqlError::new(
            SqlState::WRONG_OBJECT_TYPE,
            format!("invalid locale name \"{name}\" for builtin provider"),
        )
    })
}

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message.into())
}
