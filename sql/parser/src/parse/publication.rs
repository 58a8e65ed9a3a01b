//! Parses CREATE, ALTER, DROP and COMMENT ON PUBLICATION.

use cairn_sql_types::{Result, SqlError, SqlState};

use super::Parser;
use crate::ast::{Ident, PublicationChange, PublicationObject, PublicationStatement, Statement};

impl Parser<'_> {
    /// Parses the rest of CREATE PUBLICATION.
    pub(super) fn create_publication(&mut self) -> Result<Statement> {
        let name = self.ident()?;
        let (mut all_tables, mut objects) = (false, Vec::new());
        if self.eat_word("for")? {
            all_tables = self.eat_word("all")?;
            if all_tables {
                self.expect_word("tables")?;
            } else {
                objects = self.publication_objects()?;
            }
        }
        let options = if self.eat_word("with")? { self.storage_parameters()? } else { Vec::new() };
        Ok(statement(PublicationStatement::Create { name, all_tables, objects, options }))
    }

    /// Parses the rest of ALTER PUBLICATION.
    pub(super) fn alter_publication(&mut self) -> Result<Statement> {
        let name = self.ident()?;
        let change = if self.eat_word("add")? {
            PublicationChange::Add(self.publication_objects()?)
        } else if self.eat_word("drop")? {
            PublicationChange::Drop(self.publication_objects()?)
        } else if self.eat_word("set")? {
            match self.is("(") {
                true => PublicationChange::SetOptions(self.storage_parameters()?),
                false => PublicationChange::Set(self.publication_objects()?),
            }
        } else if self.eat_word("rename")? {
            self.expect_word("to")?;
            PublicationChange::RenameTo(self.ident()?)
        } else {
            self.expect_words(&["owner", "to"])?;
            PublicationChange::OwnerTo(self.role_name()?)
        };
        Ok(statement(PublicationStatement::Alter { name, change }))
    }

    /// Parses the rest of DROP PUBLICATION.
    pub(super) fn drop_publication(&mut self) -> Result<Statement> {
        let if_exists = self.eat_words(&["if", "exists"])?;
        let names = self.comma_separated(Parser::ident)?;
        // CASCADE has no effect, because no object can depend on a publication.
        self.cascade()?;
        Ok(statement(PublicationStatement::Drop { names, if_exists }))
    }

    /// Parses the rest of COMMENT ON PUBLICATION.
    pub(super) fn comment_on_publication(&mut self) -> Result<Statement> {
        let (name, change) = (self.ident()?, PublicationChange::Comment(self.comment_text()?));
        Ok(statement(PublicationStatement::Alter { name, change }))
    }

    /// Parses a list in which an element without a keyword has the kind of the one before it.
    fn publication_objects(&mut self) -> Result<Vec<PublicationObject>> {
        let start = self.token.start;
        let has_kind = self.is_word("table") || self.is_word("tables") && self.peek_is_word(1, "in")?;
        let mut is_schema = false;
        let objects = self.comma_separated(|p| {
            if p.eat_word("table")? {
                is_schema = false;
            } else if p.eat_words(&["tables", "in"])? {
                p.expect_word("schema")?;
                is_schema = true;
            }
            match is_schema {
                true if p.eat_word("current_schema")? => Ok(PublicationObject::Schema(None)),
                true => Ok(PublicationObject::Schema(Some(p.ident()?))),
                false => p.publication_table(),
            }
        })?;
        if has_kind {
            return Ok(objects);
        }
        Err(SqlError::new(SqlState::SYNTAX_ERROR, "invalid publication object list")
            .detail("One of TABLE or TABLES IN SCHEMA must be specified before a standalone table or schema name.")
            .at(start))
    }

    fn publication_table(&mut self) -> Result<PublicationObject> {
        let name = self.relation_name()?;
        let columns: Vec<Ident> = if self.is("(") { self.parenthesized(Parser::ident)? } else { Vec::new() };
        let mut filter = None;
        if self.eat_word("where")? {
            self.expect("(")?;
            filter = Some(Box::new(self.expr()?));
            self.expect(")")?;
        }
        Ok(PublicationObject::Table { name, columns, filter })
    }
}

fn statement(statement: PublicationStatement) -> Statement {
    Statement::Publication(Box::new(statement))
}
