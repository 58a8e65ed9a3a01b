//! CREATE, ALTER and DROP ROLE (USER, GROUP), GRANT and REVOKE of roles.

use super::Parser;
use super::lex::Kind;
use crate::ast::{GrantRole, Ident, Password, RoleName, RoleOptions, RoleStatement, Statement};
use crate::error::{Result, SqlError, SqlState};

impl Parser<'_> {
    /// Whether what follows CREATE, ALTER or DROP is a role.
    pub(super) fn at_role(&mut self) -> Result<bool> {
        if self.is_word("user") && self.peek_is_word(1, "mapping")? {
            return Err(SqlError::unsupported("a user mapping").at(self.token.start));
        }
        Ok(self.is_any(&["role", "user", "group"]))
    }

    /// CREATE ROLE, behind CREATE.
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

    /// ALTER ROLE, behind ALTER.
    pub(super) fn alter_role(&mut self) -> Result<Statement> {
        let is_group = self.is_word("group");
        self.advance()?;
        let position = self.token.start;
        let every = self.eat_word("all")?;
        let name = if every { RoleName::CurrentUser } else { self.role_name()? };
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
            let members = GrantRole { roles: vec![group], members, admin: false, grantor: None };
            return Ok(role(RoleStatement::AlterGroup { adds, members }));
        }
        let database = if self.eat_words(&["in", "database"])? { Some(self.ident()?) } else { None };
        if let Some(setting) = self.setting_default()? {
            let role = Some(name).filter(|_| !every);
            return Ok(self::role(RoleStatement::Setting { role, database, setting }));
        }
        if every || database.is_some() {
            return Err(self.unexpected().at(position));
        }
        self.eat_word("with")?;
        let mut options = RoleOptions::default();
        self.role_options(&mut options, false)?;
        Ok(role(RoleStatement::Alter { role: name, options }))
    }

    /// Parses what follows ALTER SYSTEM.
    pub(super) fn alter_system(&mut self) -> Result<Statement> {
        let setting = self.setting_default()?.ok_or_else(|| self.unexpected())?;
        Ok(role(RoleStatement::System(setting)))
    }

    /// DROP ROLE, behind DROP.
    pub(super) fn drop_role(&mut self) -> Result<Statement> {
        self.advance()?;
        let if_exists = self.eat_words(&["if", "exists"])?;
        Ok(role(RoleStatement::Drop { roles: self.comma_separated(Parser::role_name)?, if_exists }))
    }

    /// GRANT and REVOKE.
    pub(super) fn grant(&mut self) -> Result<Statement> {
        let grants = self.is_word("grant");
        self.advance()?;
        if self.at_rights()? {
            return self.grant_rights(grants);
        }
        let mut admin = !grants && self.eat_words(&["admin", "option", "for"])?;
        let roles = self.comma_separated(|p| {
            // They may be called like some of the rights.
            if p.is_any(&["select", "references", "create"]) { p.label() } else { p.ident() }
        })?;
        self.expect_word(if grants { "to" } else { "from" })?;
        let members = self.comma_separated(Parser::role_name)?;
        admin |= grants && self.eat_words(&["with", "admin", "option"])?;
        let grantor = if self.eat_words(&["granted", "by"])? { Some(self.role_name()?) } else { None };
        if !grants && self.eat_word("cascade")? {
            return Err(SqlError::unsupported("REVOKE … CASCADE").at(self.previous_end));
        }
        if !grants {
            self.eat_word("restrict")?;
        }
        let grant = GrantRole { roles, members, admin, grantor };
        Ok(role(if grants { RoleStatement::Grant(grant) } else { RoleStatement::Revoke(grant) }))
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

    /// The name of a role to be.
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
        while self.token.kind == Kind::Word {
            self.role_option(options, is_new)?;
        }
        Ok(())
    }

    fn role_option(&mut self, options: &mut RoleOptions, is_new: bool) -> Result<()> {
        let position = self.token.start;
        let written = self.text();
        let word = written.to_ascii_lowercase();
        self.advance()?;
        let (wanted, flag) = match word.strip_prefix("no") {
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
            return once(flag, wanted, position);
        }
        match &*word {
            "password" => {
                let password = if self.eat_word("null")? { None } else { Some(Password(self.string()?)) };
                once(&mut options.password, password, position)
            }
            "encrypted" => {
                self.expect_word("password")?;
                let password = Password(self.string()?);
                once(&mut options.password, Some(password), position)
            }
            "unencrypted" => {
                let message = "UNENCRYPTED PASSWORD is no longer supported";
                let hint = "Remove UNENCRYPTED to store the password in encrypted form instead.";
                Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).hint(hint).at(position))
            }
            "connection" => {
                self.expect_word("limit")?;
                let limit = self.signed_integer()?;
                once(&mut options.connection_limit, limit, position)
            }
            "valid" => {
                self.expect_word("until")?;
                let end = self.string()?;
                once(&mut options.valid_until, end, position)
            }
            "in" if is_new => {
                if !self.eat_word("role")? {
                    self.expect_word("group")?;
                }
                let roles = self.comma_separated(Parser::role_name)?;
                once(&mut options.in_roles, roles, position)
            }
            "role" | "user" if is_new => {
                let roles = self.comma_separated(Parser::role_name)?;
                once(&mut options.members, roles, position)
            }
            "admin" if is_new => {
                let roles = self.comma_separated(Parser::role_name)?;
                once(&mut options.admins, roles, position)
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

fn once<T>(option: &mut Option<T>, value: T, position: usize) -> Result<()> {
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
