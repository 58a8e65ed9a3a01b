//! Parses CREATE, ALTER and DROP EXTENSION.

use cairn_sql_types::error::Result;

use super::Parser;
use crate::ast::{AlterExtension, CreateExtension, DropExtension, ExtensionChange, Statement};

impl Parser<'_> {
    /// Parses the rest of CREATE EXTENSION.
    pub(super) fn create_extension(&mut self) -> Result<Statement> {
        let if_not_exists = self.eat_words(&["if", "not", "exists"])?;
        let mut create = CreateExtension {
            name: self.ident()?,
            if_not_exists,
            schema: None,
            version: None,
            cascade: false,
        };
        self.eat_word("with")?;
        loop {
            if self.eat_word("schema")? {
                create.schema = Some(self.ident()?);
            } else if self.eat_word("version")? {
                create.version = Some(self.option_word()?);
            } else if self.eat_word("cascade")? {
                create.cascade = true;
            } else {
                return Ok(Statement::CreateExtension(create));
            }
        }
    }

    /// Parses the rest of ALTER EXTENSION.
    pub(super) fn alter_extension(&mut self) -> Result<Statement> {
        let name = self.ident()?;
        let change = if self.eat_word("update")? {
            ExtensionChange::Update(if self.eat_word("to")? { Some(self.option_word()?) } else { None })
        } else {
            self.expect_words(&["set", "schema"])?;
            ExtensionChange::SetSchema(self.ident()?)
        };
        Ok(Statement::AlterExtension(AlterExtension { name, change }))
    }

    /// Parses the rest of DROP EXTENSION.
    pub(super) fn drop_extension(&mut self) -> Result<Statement> {
        let if_exists = self.eat_words(&["if", "exists"])?;
        let names = self.comma_separated(Parser::ident)?;
        Ok(Statement::DropExtension(DropExtension { names, if_exists, cascade: self.cascade()? }))
    }
}
