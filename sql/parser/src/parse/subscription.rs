//! Parses CREATE, ALTER and DROP SUBSCRIPTION.

use cairn_sql_types::Result;

use super::Parser;
use crate::ast::{Secret, Statement, SubscriptionAction as Action, SubscriptionStatement};

impl Parser<'_> {
    /// Parses the rest of CREATE SUBSCRIPTION.
    pub(super) fn create_subscription(&mut self) -> Result<Statement> {
        let name = self.ident()?.name;
        self.expect_word("connection")?;
        let connection = Secret(self.string()?);
        let publications = self.subscribed_publications()?;
        self.finish_subscription(name, Action::Create { connection, publications })
    }

    /// Parses the rest of ALTER SUBSCRIPTION.
    pub(super) fn alter_subscription(&mut self) -> Result<Statement> {
        let name = self.ident()?.name;
        let action = if self.eat_word("connection")? {
            Action::Connection(Secret(self.string()?))
        } else if self.eat_word("set")? {
            if self.is("(") {
                Action::SetOptions
            } else {
                Action::SetPublications(self.subscribed_publications()?)
            }
        } else if self.eat_word("add")? {
            Action::AddPublications(self.subscribed_publications()?)
        } else if self.eat_word("drop")? {
            Action::DropPublications(self.subscribed_publications()?)
        } else if self.eat_word("refresh")? {
            self.expect_word("publication")?;
            Action::Refresh
        } else if self.eat_word("enable")? {
            Action::SetEnabled(true)
        } else if self.eat_word("disable")? {
            Action::SetEnabled(false)
        } else if self.eat_word("skip")? {
            Action::Skip
        } else if self.eat_word("rename")? {
            self.expect_word("to")?;
            Action::RenameTo(self.ident()?.name)
        } else {
            self.expect_words(&["owner", "to"])?;
            Action::OwnerTo(self.role_name()?)
        };
        self.finish_subscription(name, action)
    }

    /// Parses the rest of DROP SUBSCRIPTION.
    pub(super) fn drop_subscription(&mut self) -> Result<Statement> {
        let if_exists = self.eat_words(&["if", "exists"])?;
        let name = self.ident()?.name;
        // CASCADE has no effect, because no object can depend on a subscription.
        self.cascade()?;
        self.finish_subscription(name, Action::Drop { if_exists })
    }

    fn subscribed_publications(&mut self) -> Result<Vec<String>> {
        self.expect_word("publication")?;
        self.comma_separated(|p| Ok(p.ident()?.name))
    }

    /// Parses the options that `action` takes.
    fn finish_subscription(&mut self, name: String, action: Action) -> Result<Statement> {
        let has_options = match action {
            Action::SetOptions | Action::Skip => true,
            Action::Create { .. }
            | Action::SetPublications(_)
            | Action::AddPublications(_)
            | Action::DropPublications(_)
            | Action::Refresh => self.eat_word("with")?,
            _ => false,
        };
        let option = |p: &mut Self| Ok((p.label()?, if p.eat("=")? { Some(p.option_word()?) } else { None }));
        let options = if has_options { self.parenthesized(option)? } else { Vec::new() };
        Ok(Statement::Subscription(Box::new(SubscriptionStatement { name, action, options })))
    }
}
