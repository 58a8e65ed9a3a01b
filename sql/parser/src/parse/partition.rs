//! Parses the inheritance and partitioning clauses of CREATE TABLE and ALTER TABLE.

use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::Parser;
use crate::ast::{AlterAction, CreateTable, PartitionBoundSpec, PartitionBy, PartitionValues};

impl Parser<'_> {
    /// Parses the rest of a PARTITION OF clause.
    pub(super) fn partition_of(&mut self, table: &mut CreateTable) -> Result<()> {
        let parent = self.object_name()?;
        if self.is("(") {
            self.parenthesized(|p| p.typed_element(table))?;
        }
        table.partition_of = Some((parent, self.partition_values()?));
        Ok(())
    }

    /// Parses an optional PARTITION BY clause.
    pub(super) fn partition_by(&mut self) -> Result<Option<PartitionBy>> {
        if !self.eat_words(&["partition", "by"])? {
            return Ok(None);
        }
        let strategy = self.ident()?;
        Ok(Some(PartitionBy { strategy, columns: self.parenthesized(Parser::index_item)? }))
    }

    /// Parses a partition bound: FOR VALUES or DEFAULT.
    fn partition_values(&mut self) -> Result<PartitionBoundSpec> {
        let position = self.token.start;
        if self.eat_word("default")? {
            return Ok(PartitionBoundSpec { values: PartitionValues::Default, position });
        }
        self.expect_words(&["for", "values"])?;
        let position = self.token.start;
        let values = if self.eat_word("in")? {
            PartitionValues::List(self.parenthesized(Parser::expr)?)
        } else if self.eat_word("from")? {
            let from = self.parenthesized(Parser::expr)?;
            self.expect_word("to")?;
            PartitionValues::Range { from, to: self.parenthesized(Parser::expr)? }
        } else {
            self.expect_word("with")?;
            self.hash_values()?
        };
        Ok(PartitionBoundSpec { values, position })
    }

    /// Parses `(MODULUS n, REMAINDER n)`.
    fn hash_values(&mut self) -> Result<PartitionValues> {
        let (mut modulus, mut remainder) = (None, None);
        let invalid = |message: String| SqlError::new(SqlState::SYNTAX_ERROR, message);
        self.parenthesized(|p| {
            let position = p.token.start;
            let name = p.option_name()?;
            let given = match name.as_str() {
                "modulus" => &mut modulus,
                "remainder" => &mut remainder,
                _ => {
                    let message = format!("unrecognized hash partition bound specification \"{name}\"");
                    return Err(invalid(message).at(position));
                }
            };
            if p.is("-") {
                return Err(p.unexpected());
            }
            if given.replace(p.signed_integer()?).is_some() {
                let message = format!("{name} for hash partition provided more than once");
                return Err(invalid(message).at(position));
            }
            Ok(())
        })?;
        let missing = |what: &str| invalid(format!("{what} for hash partition must be specified"));
        let modulus = modulus.ok_or_else(|| missing("modulus"))?;
        let remainder = remainder.ok_or_else(|| missing("remainder"))?;
        Ok(PartitionValues::Hash { modulus, remainder })
    }

    /// Parses INHERIT, NO INHERIT, ATTACH PARTITION or DETACH PARTITION, if present.
    pub(super) fn inheritance_action(&mut self) -> Result<Option<AlterAction>> {
        Ok(Some(if self.eat_word("inherit")? {
            AlterAction::Inherit(self.object_name()?)
        } else if self.eat_words(&["no", "inherit"])? {
            AlterAction::NoInherit(self.object_name()?)
        } else if self.eat_words(&["attach", "partition"])? {
            let name = self.object_name()?;
            AlterAction::AttachPartition { name, values: self.partition_values()? }
        } else if self.eat_words(&["detach", "partition"])? {
            let name = self.object_name()?;
            let concurrently = self.eat_word("concurrently")?;
            let finalize = !concurrently && self.eat_word("finalize")?;
            AlterAction::DetachPartition { name, concurrently, finalize }
        } else {
            return Ok(None);
        }))
    }
}
