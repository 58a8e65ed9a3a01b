//! Parses CREATE, ALTER and DROP POLICY, and the ROW LEVEL SECURITY actions of ALTER TABLE.

use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::Parser;
use crate::ast::{
    AlterAction, AlterPolicy, CreatePolicy, DropPolicy, Expr, ObjectName, PolicyChange, PolicyCommand,
    RoleName, RowSecurity, Statement,
};

impl Parser<'_> {
    /// Parses the rest of CREATE POLICY.
    pub(super) fn create_policy(&mut self) -> Result<Statement> {
        let name = self.ident()?;
        let table = self.policy_table()?;
        let is_permissive = !self.eat_word("as")? || self.is_permissive()?;
        let command = if self.eat_word("for")? { self.policy_command()? } else { PolicyCommand::All };
        let roles = self.policy_roles()?.unwrap_or_else(|| vec![None]);
        let (using, check) = self.policy_conditions()?;
        let policy = CreatePolicy { name, table, is_permissive, command, roles, using, check };
        Ok(Statement::CreatePolicy(Box::new(policy)))
    }

    /// Parses the rest of ALTER POLICY.
    pub(super) fn alter_policy(&mut self) -> Result<Statement> {
        let name = self.ident()?;
        let table = self.policy_table()?;
        let change = if self.eat_words(&["rename", "to"])? {
            PolicyChange::RenameTo(self.ident()?)
        } else {
            let roles = self.policy_roles()?;
            let (using, check) = self.policy_conditions()?;
            PolicyChange::Set { roles, using, check }
        };
        Ok(Statement::AlterPolicy(Box::new(AlterPolicy { name, table, change })))
    }

    /// Parses the rest of DROP POLICY.
    pub(super) fn drop_policy(&mut self) -> Result<Statement> {
        let if_exists = self.eat_words(&["if", "exists"])?;
        let name = self.ident()?;
        let table = self.policy_table()?;
        // CASCADE has no effect, because no object can depend on a policy.
        self.cascade()?;
        Ok(Statement::DropPolicy(DropPolicy { name, table, if_exists }))
    }

    fn policy_table(&mut self) -> Result<ObjectName> {
        self.expect_word("on")?;
        self.object_name()
    }

    fn is_permissive(&mut self) -> Result<bool> {
        let option = self.ident()?;
        match option.name.as_str() {
            "permissive" => Ok(true),
            "restrictive" => Ok(false),
            other => {
                let message = format!("unrecognized row security option \"{other}\"");
                Err(SqlError::new(SqlState::SYNTAX_ERROR, message)
                    .hint("Only PERMISSIVE or RESTRICTIVE policies are supported currently.")
                    .at(option.position))
            }
        }
    }

    fn policy_command(&mut self) -> Result<PolicyCommand> {
        let command = PolicyCommand::from_keyword(self.text()).ok_or_else(|| self.unexpected())?;
        self.advance()?;
        Ok(command)
    }

    fn policy_roles(&mut self) -> Result<Option<Vec<Option<RoleName>>>> {
        if !self.eat_word("to")? {
            return Ok(None);
        }
        self.comma_separated(|p| Ok(if p.eat_word("public")? { None } else { Some(p.role_name()?) }))
            .map(Some)
    }

    /// Parses the optional USING and WITH CHECK clauses.
    fn policy_conditions(&mut self) -> Result<(Option<Expr>, Option<Expr>)> {
        let using = if self.eat_word("using")? { Some(self.policy_condition()?) } else { None };
        let check = if self.eat_words(&["with", "check"])? { Some(self.policy_condition()?) } else { None };
        Ok((using, check))
    }

    fn policy_condition(&mut self) -> Result<Expr> {
        self.expect("(")?;
        let condition = self.expr()?;
        self.expect(")")?;
        Ok(condition)
    }

    /// Parses a ROW LEVEL SECURITY action of ALTER TABLE, if present.
    pub(super) fn row_security(&mut self) -> Result<Option<AlterAction>> {
        const CHANGES: [(&[&str], RowSecurity); 4] = [
            (&["enable", "row", "level", "security"], RowSecurity::Enabled(true)),
            (&["disable", "row", "level", "security"], RowSecurity::Enabled(false)),
            (&["force", "row", "level", "security"], RowSecurity::Forced(true)),
            (&["no", "force", "row", "level", "security"], RowSecurity::Forced(false)),
        ];
        for (words, change) in CHANGES {
            if self.eat_words(words)? {
                return Ok(Some(AlterAction::RowSecurity(change)));
            }
        }
        Ok(None)
    }
}
