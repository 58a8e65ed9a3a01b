//! Parses CREATE, ALTER and DROP STATISTICS.

use cairn_sql_types::error::{Result, SqlError};

use super::Parser;
use crate::ast::{CreateStatistics, Ident, Statement, StatisticsChange, StatisticsStatement};

impl Parser<'_> {
    /// Parses the rest of CREATE STATISTICS.
    pub(super) fn create_statistics(&mut self) -> Result<Statement> {
        let if_not_exists = self.eat_words(&["if", "not", "exists"])?;
        let name = self.object_name()?;
        let kinds = if self.is("(") { self.parenthesized(Self::ident)? } else { Vec::new() };
        self.expect_word("on")?;
        let columns = self.comma_separated(Self::statistics_column)?;
        self.expect_word("from")?;
        let create = CreateStatistics { name, if_not_exists, kinds, columns, table: self.relation_name()? };
        Ok(Statement::Statistics(Box::new(StatisticsStatement::Create(create))))
    }

    fn statistics_column(&mut self) -> Result<Ident> {
        let position = self.token.start;
        if !self.is("(") {
            let column = self.label()?;
            if !self.is("(") && !self.is(".") {
                return Ok(column);
            }
        }
        Err(SqlError::unsupported("CREATE STATISTICS on an expression").at(position))
    }

    /// Parses the rest of ALTER STATISTICS.
    pub(super) fn alter_statistics(&mut self) -> Result<Statement> {
        let if_exists = self.eat_words(&["if", "exists"])?;
        let name = self.object_name()?;
        let change = if !if_exists && self.eat_words(&["rename", "to"])? {
            StatisticsChange::RenameTo(self.ident()?)
        } else if !if_exists && self.eat_words(&["owner", "to"])? {
            StatisticsChange::OwnerTo(self.role_name()?)
        } else if !if_exists && self.eat_words(&["set", "schema"])? {
            StatisticsChange::SetSchema(self.ident()?)
        } else {
            self.expect_words(&["set", "statistics"])?;
            StatisticsChange::SetTarget(if self.eat_word("default")? { -1 } else { self.signed_integer()? })
        };
        Ok(Statement::Statistics(Box::new(StatisticsStatement::Alter { name, if_exists, change })))
    }

    /// Parses the rest of DROP STATISTICS.
    pub(super) fn drop_statistics(&mut self) -> Result<Statement> {
        let if_exists = self.eat_words(&["if", "exists"])?;
        let names = self.comma_separated(Self::object_name)?;
        // CASCADE has no effect, because no object can depend on a statistics object.
        self.cascade()?;
        Ok(Statement::Statistics(Box::new(StatisticsStatement::Drop { names, if_exists })))
    }
}
