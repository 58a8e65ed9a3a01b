//! Parses CREATE, ALTER and DROP of schemas and databases, and ALTER LARGE OBJECT.

use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::Parser;
use super::lex::{self, TokenKind};
use crate::ast::{
    AlterDatabase, AlterLargeObject, AlterSchema, CreateDatabase, CreateSchema, DatabaseChange,
    DatabaseOptions, DropDatabase, LocaleOptions, NamespaceChange, SchemaAction, SettingDefault, Statement,
    TablespaceAction, TablespaceStatement,
};

impl Parser<'_> {
    /// Parses the rest of CREATE SCHEMA.
    pub(super) fn create_schema(&mut self) -> Result<Statement> {
        let if_not_exists = self.eat_words(&["if", "not", "exists"])?;
        let name = if self.is_word("authorization") { None } else { Some(self.ident()?) };
        let owner = if self.eat_word("authorization")? { Some(self.role_name()?) } else { None };
        let mut elements = Vec::new();
        while self.is_any(&["create", "grant"]) {
            if if_not_exists {
                let message = "CREATE SCHEMA IF NOT EXISTS cannot include schema elements";
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(self.token.start));
            }
            elements.push(self.schema_element()?);
        }
        Ok(Statement::CreateSchema(CreateSchema { name, owner, if_not_exists, elements }))
    }

    /// Parses a statement nested in CREATE SCHEMA, and rejects the kinds that are not allowed
    /// there.
    fn schema_element(&mut self) -> Result<Statement> {
        let (token, previous_end) = (self.token, self.previous_end);
        let element = self.statement()?;
        let is_allowed = match &element {
            Statement::CreateTable(table) => table.query.is_none(),
            Statement::CreateView(_)
            | Statement::CreateIndex(_)
            | Statement::CreateSequence(_)
            | Statement::CreateTrigger(_)
            | Statement::GrantPrivileges(_)
            | Statement::AlterRoutine(_) => true,
            _ => false,
        };
        if !is_allowed {
            self.rewind(token, previous_end);
            return Err(self.unexpected());
        }
        Ok(element)
    }

    /// Parses the rest of ALTER SCHEMA.
    pub(super) fn alter_schema(&mut self) -> Result<Statement> {
        let name = self.ident()?;
        let change = if self.is_word("set") && self.peek_is(1, "(")? {
            self.advance()?;
            SchemaAction::SetOptions(self.storage_parameters()?)
        } else {
            SchemaAction::Namespace(self.namespace_change()?.ok_or_else(|| self.unexpected())?)
        };
        Ok(Statement::AlterSchema(AlterSchema { name, change }))
    }

    /// Parses the only supported form of SECURITY LABEL, which sets an option of a schema. `pg_dump`
    /// has no other way to write one.
    pub(super) fn schema_label(&mut self) -> Result<Statement> {
        let (token, previous_end) = (self.token, self.previous_end);
        if !(self.eat_words(&["security", "label", "for"])?
            && self.ident().is_ok_and(|provider| provider.name == "cairn")
            && self.eat_words(&["on", "schema"])?)
        {
            self.rewind(token, previous_end);
            return Err(self.unexpected());
        }
        let name = self.ident()?;
        self.expect_word("is")?;
        let label = self.string()?;
        let (option, value) = label.split_once('=').unwrap_or((label.as_str(), ""));
        let change = SchemaAction::SetOptions(vec![(option.to_owned(), value.to_owned())]);
        Ok(Statement::AlterSchema(AlterSchema { name, change }))
    }

    fn namespace_change(&mut self) -> Result<Option<NamespaceChange>> {
        Ok(if self.eat_words(&["rename", "to"])? {
            Some(NamespaceChange::RenameTo(self.ident()?))
        } else if self.eat_words(&["owner", "to"])? {
            Some(NamespaceChange::OwnerTo(self.role_name()?))
        } else {
            None
        })
    }

    /// Parses the rest of CREATE TABLESPACE. Dumps have an empty LOCATION.
    pub(super) fn create_tablespace(&mut self) -> Result<Statement> {
        let name = self.ident()?.name;
        let owner = if self.eat_word("owner")? { Some(self.role_name()?) } else { None };
        let position = self.token.start;
        if self.eat_word("location")? && !self.option_word()?.is_empty() {
            return Err(SqlError::unsupported("LOCATION of a tablespace").at(position));
        }
        let action = TablespaceAction::Create { owner, options: self.storage_options()? };
        Ok(Statement::Tablespace(Box::new(TablespaceStatement { name, action })))
    }

    /// Parses the rest of ALTER TABLESPACE.
    pub(super) fn alter_tablespace(&mut self) -> Result<Statement> {
        let name = self.ident()?.name;
        let action = if let Some(change) = self.namespace_change()? {
            TablespaceAction::Namespace(change)
        } else if self.eat_word("reset")? {
            TablespaceAction::ResetOptions(self.parenthesized(Parser::option_name)?)
        } else {
            self.expect_word("set")?;
            TablespaceAction::SetOptions(self.storage_parameters()?)
        };
        Ok(Statement::Tablespace(Box::new(TablespaceStatement { name, action })))
    }

    /// Parses the rest of DROP TABLESPACE.
    pub(super) fn drop_tablespace(&mut self) -> Result<Statement> {
        let action = TablespaceAction::Drop { if_exists: self.eat_words(&["if", "exists"])? };
        Ok(Statement::Tablespace(Box::new(TablespaceStatement { name: self.ident()?.name, action })))
    }

    /// Parses the rest of CREATE DATABASE.
    pub(super) fn create_database(&mut self) -> Result<Statement> {
        let mut new = CreateDatabase {
            name: self.ident()?,
            owner: None,
            template: None,
            tablespace: None,
            locale: LocaleOptions::default(),
            options: DatabaseOptions::default(),
        };
        self.eat_word("with")?;
        while self.token.kind == TokenKind::Word {
            let position = self.token.start;
            if self.database_option(&mut new.options)? {
                continue;
            }
            let name = self.option_name()?;
            self.eat("=")?;
            if self.eat_word("default")? {
                continue;
            }
            if name == "owner" {
                new.owner = Some(self.role_name()?);
                continue;
            }
            let value = self.option_word()?;
            let lower = value.to_ascii_lowercase();
            match name.as_str() {
                "template" => new.template = Some(value),
                "encoding" if matches!(lower.as_str(), "utf8" | "utf-8" | "unicode" | "6") => {}
                "encoding" => return Err(SqlError::unsupported(format!("encoding {value}")).at(position)),
                "locale" => new.locale.locale = Some(value),
                "lc_collate" => new.locale.lc_collate = Some(value),
                "lc_ctype" => new.locale.lc_ctype = Some(value),
                "icu_locale" | "builtin_locale" => new.locale.provider_locale = Some(value),
                "locale_provider" => new.locale.provider = Some(lower),
                "icu_rules" => return Err(SqlError::unsupported("ICU_RULES").at(position)),
                // These options do not affect the contents of the database.
                "strategy" | "collation_version" => {}
                "tablespace" => new.tablespace = Some(value),
                "oid" => return Err(SqlError::unsupported("OID of a database").at(position)),
                _ => {
                    let message = format!("option \"{name}\" not recognized");
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
                }
            }
        }
        Ok(Statement::CreateDatabase(Box::new(new)))
    }

    /// Parses an option that CREATE and ALTER DATABASE share. Returns false if none follows.
    fn database_option(&mut self, options: &mut DatabaseOptions) -> Result<bool> {
        let limit = self.eat_words(&["connection", "limit"])? || self.eat_word("connection_limit")?;
        let is_template = !limit && self.eat_word("is_template")?;
        if !limit && !is_template && !self.eat_word("allow_connections")? {
            return Ok(false);
        }
        self.eat("=")?;
        if limit {
            let (position, given) = (self.token.start, self.signed_integer()?);
            let allowed = i32::try_from(given).ok().filter(|limit| *limit >= -1).ok_or_else(|| {
                let message = format!("invalid connection limit: {given}");
                SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message).at(position)
            })?;
            options.connection_limit = Some(allowed);
        } else {
            let value = Some(self.option_bool()?);
            *(if is_template { &mut options.is_template } else { &mut options.allows_connections }) = value;
        }
        Ok(true)
    }

    /// Parses the rest of ALTER DATABASE.
    pub(super) fn alter_database(&mut self) -> Result<Statement> {
        let name = self.ident()?;
        let change = if let Some(change) = self.namespace_change()? {
            DatabaseChange::Namespace(change)
        } else if self.eat_words(&["set", "tablespace"])? {
            DatabaseChange::SetTablespace(self.ident()?.name)
        } else if let Some(setting) = self.setting_default()? {
            DatabaseChange::Setting(setting)
        } else if self.eat_words(&["refresh", "collation", "version"])? {
            // Indexes record the version, so that of a database is always the current one.
            DatabaseChange::Options(DatabaseOptions::default())
        } else {
            self.eat_word("with")?;
            let mut options = DatabaseOptions::default();
            while self.database_option(&mut options)? {}
            if options == DatabaseOptions::default() {
                return Err(self.unexpected());
            }
            DatabaseChange::Options(options)
        };
        Ok(Statement::AlterDatabase(Box::new(AlterDatabase { name, change })))
    }

    /// Parses the SET or RESET clause of ALTER ROLE or ALTER DATABASE, if present.
    pub(super) fn setting_default(&mut self) -> Result<Option<SettingDefault>> {
        let position = self.token.start;
        if self.is_word("reset") {
            let Statement::Reset(name) = self.reset()? else {
                unreachable!("reset() returns Statement::Reset")
            };
            return Ok(Some(SettingDefault { name, value: None }));
        }
        if !self.is_word("set") {
            return Ok(None);
        }
        match self.set()? {
            Statement::Set(set) if !set.local => {
                Ok(Some(SettingDefault { name: Some(set.name), value: set.value }))
            }
            _ => Err(SqlError::unsupported("this setting of a role or database").at(position)),
        }
    }

    /// Parses the rest of DROP DATABASE.
    pub(super) fn drop_database(&mut self) -> Result<Statement> {
        let if_exists = self.eat_words(&["if", "exists"])?;
        let name = self.ident()?;
        let mut force = false;
        if self.eat_word("with")? || self.is("(") {
            self.parenthesized(|p| {
                force = true;
                p.expect_word("force")
            })?;
        }
        Ok(Statement::DropDatabase(DropDatabase { name, if_exists, force }))
    }

    /// Parses the rest of ALTER LARGE OBJECT.
    pub(super) fn alter_large_object(&mut self) -> Result<Statement> {
        let position = self.token.start;
        let object = u32::try_from(self.signed_integer()?);
        let object =
            object.map_err(|_| lex::error_at(self.sql, position, self.previous_end, "syntax error"))?;
        self.expect_words(&["owner", "to"])?;
        Ok(Statement::AlterLargeObject(AlterLargeObject { object, owner: self.role_name()? }))
    }
}
