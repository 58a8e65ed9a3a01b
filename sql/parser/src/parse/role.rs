//! Parses CREATE, ALTER and DROP ROLE (also spelled USER or GROUP), GRANT and REVOKE of role
//! membership, and ALTER SYSTEM.

use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::Parser;
use super::lex::TokenKind;
use crate::ast::{
    GrantRole, Ident, MembershipOptions, Password, RoleName, RoleOptions, RoleStatement, Statement,
};

impl Parser<'_> {
    /// Returns true if the object after CREATE, ALTER or DROP is a role.
    pub(super) fn at_role(&mut self) -> Result<bool> {
        if self.is_word("user") && self.peek_is_word(1, "mapping")? {
            return Err(SqlError::unsupported("a user mapping").at(self.token.start));
        }
        Ok(self.is_any(&["role", "user", "group"]))
    }

    /// Parses CREATE ROLE after CREATE.
    pub(super) fn create_role(&mut self) -> Result<Statement> {
        let login = self.is_word("user").then_some(true);
        self.advance()?;
        let name = self.new_role_name()?;
        self.eat_word("with")?;
        let mut options = RoleOptions::default();
        self.role_options(&mut options, true)?;
        options.login = options.login.or(login);
        Ok(role(RoleStatement::Create { name, options }))
    }

    /// Parses ALTER ROLE after ALTER.
    pub(super) fn alter_role(&mut self) -> Result<Statement> {
        let is_group = self.is_word("group");
        self.advance()?;
        let position = self.token.start;
        let all_roles = self.eat_word("all")?;
        let name = if all_roles { RoleName::CurrentUser } else { self.role_name()? };
        if self.eat_words(&["rename", "to"])? {
            let RoleName::Named(from) = name else { return Err(self.unexpected()) };
            return Ok(role(RoleStatement::Rename { from, to: self.new_role_name()? }));
        }
        if is_group {
            let adds = self.eat_words(&["add", "user"])?;
            if !adds {
                self.expect_words(&["drop", "user"])?;
            }
            let RoleName::Named(group) = name else { return Err(self.unexpected()) };
            let members = self.comma_separated(Parser::role_name)?;
            let options = MembershipOptions::default();
            let members = GrantRole { roles: vec![group], members, options, grantor: None, cascade: false };
            return Ok(role(RoleStatement::AlterGroup { adds, members }));
        }
        let database = if self.eat_words(&["in", "database"])? { Some(self.ident()?) } else { None };
        if let Some(setting) = self.setting_default()? {
            let role = Some(name).filter(|_| !all_roles);
            return Ok(self::role(RoleStatement::Setting { role, database, setting }));
        }
        if all_roles || database.is_some() {
            return Err(self.unexpected().at(position));
        }
        self.eat_word("with")?;
        let mut options = RoleOptions::default();
        self.role_options(&mut options, false)?;
        Ok(role(RoleStatement::Alter { role: name, options }))
    }

    /// Parses the rest of ALTER SYSTEM.
    pub(super) fn alter_system(&mut self) -> Result<Statement> {
        let setting = self.setting_default()?.ok_or_else(|| self.unexpected())?;
        Ok(role(RoleStatement::System(setting)))
    }

    /// Parses DROP ROLE after DROP.
    pub(super) fn drop_role(&mut self) -> Result<Statement> {
        self.advance()?;
        let if_exists = self.eat_words(&["if", "exists"])?;
        Ok(role(RoleStatement::Drop { roles: self.comma_separated(Parser::role_name)?, if_exists }))
    }

    /// Parses GRANT or REVOKE of either privileges or role membership.
    pub(super) fn grant(&mut self) -> Result<Statement> {
        let is_grant = self.is_word("grant");
        self.advance()?;
        if self.at_privileges()? {
            return self.grant_privileges(is_grant);
        }
        let mut options = MembershipOptions::default();
        if !is_grant && self.peek_is_word(1, "option")? {
            *self.membership_option(&mut options)? = Some(false);
            self.expect_words(&["option", "for"])?;
        }
        let roles = self.comma_separated(|p| {
            // These reserved words are accepted as role names because they are also privilege
            // names.
            if p.is_any(&["select", "references", "create"]) { p.label() } else { p.ident() }
        })?;
        self.expect_word(if is_grant { "to" } else { "from" })?;
        let members = self.comma_separated(Parser::role_name)?;
        if is_grant && self.eat_word("with")? {
            self.comma_separated(|p| {
                let option = p.membership_option(&mut options)?;
                let value = p.eat_word("option")? || p.eat_word("true")?;
                if !value {
                    p.expect_word("false")?;
                }
                *option = Some(value);
                Ok(())
            })?;
        }
        let grantor = if self.eat_words(&["granted", "by"])? { Some(self.role_name()?) } else { None };
        let cascade = !is_grant && self.cascade()?;
        let grant = GrantRole { roles, members, options, grantor, cascade };
        Ok(role(if is_grant { RoleStatement::Grant(grant) } else { RoleStatement::Revoke(grant) }))
    }

    /// Parses the name of a membership option, and returns its field in `options`.
    fn membership_option<'o>(&mut self, options: &'o mut MembershipOptions) -> Result<&'o mut Option<bool>> {
        let option = self.label()?;
        match option.name.as_str() {
            "admin" => Ok(&mut options.admin),
            "inherit" => Ok(&mut options.inherit),
            "set" => Ok(&mut options.set),
            name => {
                let message = format!("unrecognized role option \"{name}\"");
                Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(option.position))
            }
        }
    }

    pub(super) fn role_name(&mut self) -> Result<RoleName> {
        if self.eat_word("current_user")? || self.eat_word("current_role")? {
            return Ok(RoleName::CurrentUser);
        }
        if self.eat_word("session_user")? {
            return Ok(RoleName::SessionUser);
        }
        let name = self.ident()?;
        if name.name == "none" { Err(reserved(&name)) } else { Ok(RoleName::Named(name)) }
    }

    /// Parses the name for a new or renamed role. Rejects reserved names.
    fn new_role_name(&mut self) -> Result<Ident> {
        let position = self.token.start;
        match self.role_name()? {
            RoleName::Named(name) if name.name == "public" => Err(reserved(&name)),
            RoleName::Named(name) => Ok(name),
            special => {
                let word = if special == RoleName::SessionUser { "SESSION_USER" } else { "CURRENT_USER" };
                let message = format!("{word} cannot be used as a role name here");
                Err(SqlError::new(SqlState::RESERVED_NAME, message).at(position))
            }
        }
    }

    fn role_options(&mut self, options: &mut RoleOptions, is_new: bool) -> Result<()> {
        while self.token.kind == TokenKind::Word {
            self.role_option(options, is_new)?;
        }
        Ok(())
    }

    fn role_option(&mut self, options: &mut RoleOptions, is_new: bool) -> Result<()> {
        let position = self.token.start;
        let written = self.text();
        let word = written.to_ascii_lowercase();
        self.advance()?;
        let (enabled, flag) = match word.strip_prefix("no") {
            Some(flag) => (false, flag),
            None => (true, &*word),
        };
        let flag = match flag {
            "superuser" => Some(&mut options.superuser),
            "inherit" => Some(&mut options.inherit),
            "createrole" => Some(&mut options.create_role),
            "createdb" => Some(&mut options.create_database),
            "login" => Some(&mut options.login),
            "replication" => Some(&mut options.replication),
            "bypassrls" => Some(&mut options.bypass_policies),
            _ => None,
        };
        if let Some(flag) = flag {
            return set_once(flag, enabled, position);
        }
        match &*word {
            "password" => {
                let password = if self.eat_word("null")? { None } else { Some(Password(self.string()?)) };
                set_once(&mut options.password, password, position)
            }
            "encrypted" => {
                self.expect_word("password")?;
                let password = Password(self.string()?);
                set_once(&mut options.password, Some(password), position)
            }
            "unencrypted" => {
                let message = "UNENCRYPTED PASSWORD is no longer supported";
                let hint = "Remove UNENCRYPTED to store the password in encrypted form instead.";
                Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).hint(hint).at(position))
            }
            "connection" => {
                self.expect_word("limit")?;
                let limit = self.signed_integer()?;
                set_once(&mut options.connection_limit, limit, position)
            }
            "valid" => {
                self.expect_word("until")?;
                let end = self.string()?;
                set_once(&mut options.valid_until, end, position)
            }
            "in" if is_new => {
                if !self.eat_word("role")? {
                    self.expect_word("group")?;
                }
                let roles = self.comma_separated(Parser::role_name)?;
                set_once(&mut options.in_roles, roles, position)
            }
            "role" | "user" if is_new => {
                let roles = self.comma_separated(Parser::role_name)?;
                set_once(&mut options.members, roles, position)
            }
            "admin" if is_new => {
                let roles = self.comma_separated(Parser::role_name)?;
                set_once(&mut options.admins, roles, position)
            }
            _ => {
                let message = format!("unrecognized role option \"{word}\"");
                Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position))
            }
        }
    }
}

fn role(statement: RoleStatement) -> Statement {
    Statement::Role(Box::new(statement))
}

fn set_once<T>(option: &mut Option<T>, value: T, position: usize) -> Result<()> {
    match option.replace(value) {
        None => Ok(()),
        Some(_) => {
            Err(SqlError::new(SqlState::SYNTAX_ERROR, "conflicting or redundant options").at(position))
        }
    }
}

fn reserved(name: &Ident) -> SqlError {
    SqlError::new(SqlState::RESERVED_NAME, format!("role name \"{}\" is reserved", name.name))
        .at(name.position)
}
