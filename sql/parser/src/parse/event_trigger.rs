//! Parses CREATE, ALTER and DROP EVENT TRIGGER.

use cairn_sql_types::Result;

use super::Parser;
use crate::ast::{CreateEventTrigger, EventTriggerChange, EventTriggerStatement, Statement, TriggerState};

fn statement(statement: EventTriggerStatement) -> Statement {
    Statement::EventTrigger(Box::new(statement))
}

impl Parser<'_> {
    /// Parses the rest of CREATE EVENT TRIGGER.
    pub(super) fn create_event_trigger(&mut self) -> Result<Statement> {
        let name = self.ident()?;
        self.expect_word("on")?;
        let event = self.label()?;
        let mut filters = Vec::new();
        if self.eat_word("when")? {
            loop {
                let variable = self.ident()?;
                self.expect_word("in")?;
                filters.push((variable, self.parenthesized(Parser::string)?));
                if !self.eat_word("and")? {
                    break;
                }
            }
        }
        self.expect_word("execute")?;
        if !self.eat_word("function")? {
            self.expect_word("procedure")?;
        }
        let function = self.object_name()?;
        self.expect("(")?;
        self.expect(")")?;
        Ok(statement(EventTriggerStatement::Create(CreateEventTrigger { name, event, filters, function })))
    }

    /// Parses the rest of ALTER EVENT TRIGGER.
    pub(super) fn alter_event_trigger(&mut self) -> Result<Statement> {
        let name = self.ident()?;
        let change = if self.eat_word("disable")? {
            EventTriggerChange::SetEnabled(TriggerState::Disabled)
        } else if self.eat_word("enable")? {
            EventTriggerChange::SetEnabled(match () {
                () if self.eat_word("replica")? => TriggerState::Replica,
                () if self.eat_word("always")? => TriggerState::Always,
                () => TriggerState::Enabled,
            })
        } else if self.eat_words(&["rename", "to"])? {
            EventTriggerChange::RenameTo(self.ident()?)
        } else {
            self.expect_words(&["owner", "to"])?;
            EventTriggerChange::OwnerTo(self.role_name()?)
        };
        Ok(statement(EventTriggerStatement::Alter { name, change }))
    }

    /// Parses the rest of DROP EVENT TRIGGER.
    pub(super) fn drop_event_trigger(&mut self) -> Result<Statement> {
        let if_exists = self.eat_words(&["if", "exists"])?;
        let names = self.comma_separated(Parser::ident)?;
        // CASCADE has no effect, because no object can depend on an event trigger.
        self.cascade()?;
        Ok(statement(EventTriggerStatement::Drop { names, if_exists }))
    }
}
