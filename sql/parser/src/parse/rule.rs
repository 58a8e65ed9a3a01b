//! Parses CREATE and DROP RULE, and RENAME of rules and triggers.

use cairn_sql_types::{Result, SqlError};

use super::Parser;
use crate::ast::{CreateRule, DropRule, RenameTriggerOrRule, RuleEvent, Statement};

impl Parser<'_> {
    /// Parses CREATE RULE, starting at RULE.
    pub(super) fn create_rule(&mut self, replace: bool) -> Result<Statement> {
        self.advance()?;
        let name = self.ident()?;
        self.expect_word("as")?;
        self.expect_word("on")?;
        let event = match () {
            () if self.eat_word("insert")? => RuleEvent::Insert,
            () if self.eat_word("update")? => RuleEvent::Update,
            () if self.eat_word("delete")? => RuleEvent::Delete,
            () if self.is_word("select") => {
                return Err(SqlError::unsupported("a rule ON SELECT").at(self.token.start));
            }
            () => return Err(self.unexpected()),
        };
        self.expect_word("to")?;
        let table = self.object_name()?;
        let start = self.token.end;
        let condition = match self.eat_word("where")? {
            true => {
                self.expr()?;
                Some(self.sql[start..self.previous_end].trim().to_owned())
            }
            false => None,
        };
        self.expect_word("do")?;
        let is_instead = self.eat_word("instead")?;
        if !is_instead {
            self.eat_word("also")?;
        }
        let mut actions = Vec::new();
        if self.eat_word("nothing")? {
        } else if self.eat("(")? {
            while !self.eat(")")? {
                if !self.eat(";")? {
                    actions.push(self.rule_action()?);
                    if !self.is(")") && !self.is(";") {
                        return Err(self.unexpected());
                    }
                }
            }
        } else {
            actions.push(self.rule_action()?);
        }
        Ok(Statement::CreateRule(Box::new(CreateRule {
            name,
            replace,
            event,
            table,
            is_instead,
            condition,
            actions,
        })))
    }

    fn rule_action(&mut self) -> Result<String> {
        let start = self.token.start;
        match self.statement()? {
            Statement::Insert(_) | Statement::Update(_) | Statement::Delete(_) => {
                Ok(self.sql[start..self.previous_end].to_owned())
            }
            _ => Err(SqlError::unsupported("this command in a rule").at(start)),
        }
    }

    /// Parses the rest of ALTER TRIGGER or ALTER RULE.
    pub(super) fn rename_trigger_or_rule(&mut self, is_rule: bool) -> Result<Statement> {
        let name = self.ident()?;
        self.expect_word("on")?;
        let table = self.object_name()?;
        if self.is_any(&["depends", "no"]) {
            return Err(SqlError::unsupported("DEPENDS ON EXTENSION").at(self.token.start));
        }
        self.expect_words(&["rename", "to"])?;
        Ok(Statement::RenameTriggerOrRule(RenameTriggerOrRule { is_rule, name, table, to: self.ident()? }))
    }

    /// Parses DROP RULE after DROP.
    pub(super) fn drop_rule(&mut self) -> Result<Statement> {
        self.advance()?;
        let if_exists = self.eat_words(&["if", "exists"])?;
        let name = self.ident()?;
        self.expect_word("on")?;
        let table = self.object_name()?;
        // CASCADE has no effect, because no object can depend on a rule.
        self.cascade()?;
        Ok(Statement::DropRule(DropRule { name, table, if_exists }))
    }
}
