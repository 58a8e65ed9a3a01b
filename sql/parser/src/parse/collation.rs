//! Parses CREATE, ALTER and DROP COLLATION.

use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::Parser;
use crate::ast::{
    CollationChange, CollationCommand, CollationSource, DefElem, DefElemValue, LocaleOptions, ObjectName,
    Statement,
};

impl Parser<'_> {
    /// Parses the rest of CREATE COLLATION.
    pub(super) fn create_collation(&mut self) -> Result<Statement> {
        let if_not_exists = self.eat_words(&["if", "not", "exists"])?;
        let name = self.object_name()?;
        let source = match self.eat_word("from")? {
            true => CollationSource::Copy(self.object_name()?),
            false => collation_source(self.definition()?)?,
        };
        Ok(Statement::Collation(Box::new(CollationCommand::Create { name, if_not_exists, source })))
    }

    /// Parses the rest of ALTER COLLATION.
    pub(super) fn alter_collation(&mut self) -> Result<Statement> {
        let name = self.object_name()?;
        let change = if self.eat_words(&["rename", "to"])? {
            CollationChange::RenameTo(self.ident()?)
        } else if self.eat_words(&["owner", "to"])? {
            CollationChange::OwnerTo(self.role_name()?)
        } else if self.eat_words(&["set", "schema"])? {
            CollationChange::SetSchema(self.ident()?)
        } else {
            self.expect_words(&["refresh", "version"])?;
            CollationChange::RefreshVersion
        };
        Ok(Statement::Collation(Box::new(CollationCommand::Alter { name, change })))
    }

    /// Parses the rest of DROP COLLATION.
    pub(super) fn drop_collation(&mut self) -> Result<Statement> {
        let if_exists = self.eat_words(&["if", "exists"])?;
        let names = self.comma_separated(Parser::object_name)?;
        let cascade = self.cascade()?;
        Ok(Statement::Collation(Box::new(CollationCommand::Drop { names, if_exists, cascade })))
    }
}

fn collation_source(attributes: Vec<DefElem>) -> Result<CollationSource> {
    let syntax = |message: &str| SqlError::new(SqlState::SYNTAX_ERROR, message.to_owned());
    let conflict = || syntax("conflicting or redundant options");
    // VERSION describes the library of the server that wrote a dump, so its value is not used.
    let (mut options, mut version, count) = (LocaleOptions::default(), None, attributes.len());
    for DefElem { name, value } in attributes {
        let option = match (name.name.as_str(), &value) {
            ("from", Some(DefElemValue::Name(other))) if count == 1 => {
                let (schema, name) = (other.schema.clone(), other.name.clone());
                return Ok(CollationSource::Copy(ObjectName { schema, name, ..ObjectName::default() }));
            }
            ("from", _) => {
                return Err(conflict().detail("FROM cannot be specified together with any other options."));
            }
            ("provider", _) => &mut options.provider,
            ("locale", _) => &mut options.locale,
            ("lc_collate", _) => &mut options.lc_collate,
            ("lc_ctype", _) => &mut options.lc_ctype,
            ("deterministic", _) => &mut options.deterministic,
            ("version", _) => &mut version,
            ("rules", _) => return Err(SqlError::unsupported("RULES of a collation").at(name.position)),
            (other, _) => {
                return Err(
                    syntax(&format!("collation attribute \"{other}\" not recognized")).at(name.position)
                );
            }
        };
        let text = match value {
            Some(DefElemValue::Text(text)) => text,
            Some(DefElemValue::Name(word)) => word.name,
            None if name.name == "deterministic" => "true".into(),
            _ => return Err(syntax(&format!("{} requires a parameter", name.name))),
        };
        if option.replace(text).is_some() {
            return Err(conflict().at(name.position));
        }
    }
    if options.locale.is_some() && (options.lc_collate.is_some() || options.lc_ctype.is_some()) {
        return Err(conflict().detail("LOCALE cannot be specified together with LC_COLLATE or LC_CTYPE."));
    }
    Ok(CollationSource::Options(options))
}
