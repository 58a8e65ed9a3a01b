//! Parses CREATE, ALTER and DROP of text search configurations and dictionaries.

use cairn_sql_types::error::Result;
use cairn_sql_types::regconfig::SearchKind;

use super::Parser;
use crate::ast::{MappingChange, Statement, TextSearchAction, TextSearchChange, TextSearchStatement};

impl Parser<'_> {
    /// Consumes TEXT SEARCH CONFIGURATION or TEXT SEARCH DICTIONARY, if present.
    pub(super) fn text_search_kind(&mut self) -> Result<Option<SearchKind>> {
        if self.eat_words(&["text", "search", "configuration"])? {
            return Ok(Some(SearchKind::Configuration));
        }
        Ok(self.eat_words(&["text", "search", "dictionary"])?.then_some(SearchKind::Dictionary))
    }

    pub(super) fn create_text_search(&mut self, kind: SearchKind) -> Result<Statement> {
        Ok(statement(kind, TextSearchAction::Create(self.object_name()?, self.definition()?)))
    }

    pub(super) fn drop_text_search(&mut self, kind: SearchKind) -> Result<Statement> {
        let if_exists = self.eat_words(&["if", "exists"])?;
        let names = self.comma_separated(Self::object_name)?;
        Ok(statement(kind, TextSearchAction::Drop { names, if_exists, cascade: self.cascade()? }))
    }

    pub(super) fn alter_text_search(&mut self, kind: SearchKind) -> Result<Statement> {
        let name = self.object_name()?;
        let change = if self.eat_words(&["rename", "to"])? {
            TextSearchChange::RenameTo(self.ident()?)
        } else if self.eat_words(&["owner", "to"])? {
            TextSearchChange::OwnerTo(self.role_name()?)
        } else if self.eat_words(&["set", "schema"])? {
            TextSearchChange::SetSchema(self.ident()?)
        } else if kind == SearchKind::Dictionary {
            TextSearchChange::Options(self.definition()?)
        } else {
            self.mapping_change()?
        };
        Ok(statement(kind, TextSearchAction::Alter(name, change)))
    }

    fn mapping_change(&mut self) -> Result<TextSearchChange> {
        let (is_drop, is_alter) = (self.is_word("drop"), self.is_word("alter"));
        if !self.is_any(&["add", "alter", "drop"]) {
            return Err(self.unexpected());
        }
        self.advance()?;
        self.expect_word("mapping")?;
        let if_exists = is_drop && self.eat_words(&["if", "exists"])?;
        let mut tokens = Vec::new();
        if !(is_alter && self.is_word("replace")) {
            self.expect_word("for")?;
            tokens = self.comma_separated(Self::ident)?;
        }
        let change = if is_drop {
            MappingChange::Drop { if_exists }
        } else if is_alter && self.eat_word("replace")? {
            let old = self.object_name()?;
            self.expect_word("with")?;
            MappingChange::Replace { old, new: self.object_name()? }
        } else {
            self.expect_word("with")?;
            let dictionaries = self.comma_separated(Self::object_name)?;
            if is_alter { MappingChange::Set(dictionaries) } else { MappingChange::Add(dictionaries) }
        };
        Ok(TextSearchChange::Mapping(tokens, change))
    }
}

fn statement(kind: SearchKind, action: TextSearchAction) -> Statement {
    Statement::TextSearch(Box::new(TextSearchStatement { kind, action }))
}
