//! Parses CREATE, ALTER and DROP EXTENSION.

use cairn_sql_types::error::Result;

use super::Parser;
use crate::ast::{
    AlterExtension, CreateExtension, DropExtension, ExtensionChange, ExtensionFileStatement, ExtensionMember,
    GrantObjects, ObjectKind, Statement,
};

/// Returns whether a script creates a routine in language C. It examines only the tokens, because
/// such a script usually has other statements that do not parse. Fails on a lexical error.
pub fn defines_c_routine(script: &str) -> Result<bool> {
    let (mut parser, mut is_routine) = (Parser::new(script)?, false);
    while !parser.text().is_empty() {
        if parser.eat_word("create")? {
            parser.eat_words(&["or", "replace"])?;
            is_routine = parser.is_any(&["function", "procedure"]);
        } else if is_routine && parser.eat_word("language")? {
            if parser.text().trim_matches(['\'', '"']).eq_ignore_ascii_case("c") {
                return Ok(true);
            }
        } else {
            is_routine &= !parser.is(";") && !parser.is_any(&["atomic", "return"]);
            parser.advance()?;
        }
    }
    Ok(false)
}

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
        } else if self.is_any(&["add", "drop"]) {
            let is_added = self.is_word("add");
            self.advance()?;
            let object = match self.optional_routine()? {
                Some((routine_kind, routine)) => {
                    let objects = GrantObjects::named(ObjectKind::Routine, Vec::new());
                    ExtensionMember::Routine(Box::new(GrantObjects {
                        routine_kind,
                        routines: vec![routine],
                        ..objects
                    }))
                }
                None => ExtensionMember::Other(self.object_with_kind("ALTER EXTENSION with")?),
            };
            ExtensionChange::Member { is_added, object: Box::new(object) }
        } else {
            self.expect_words(&["set", "schema"])?;
            ExtensionChange::SetSchema(self.ident()?)
        };
        Ok(Statement::AlterExtension(AlterExtension { name, change }))
    }

    /// Consumes EXTENSION FILE, unless the second word is the name of an extension.
    pub(super) fn eat_extension_file(&mut self) -> Result<bool> {
        let (token, previous_end) = (self.token, self.previous_end);
        if !self.eat_words(&["extension", "file"])? {
            return Ok(false);
        }
        let is_file = self.at_string() || self.is_word("if");
        if !is_file {
            self.rewind(token, previous_end);
        }
        Ok(is_file)
    }

    /// Parses the rest of CREATE EXTENSION FILE.
    pub(super) fn create_extension_file(&mut self, or_replace: bool) -> Result<Statement> {
        let name = self.string()?;
        self.expect_word("as")?;
        Ok(Statement::ExtensionFile(ExtensionFileStatement::Create {
            name,
            contents: self.string()?,
            or_replace,
        }))
    }

    /// Parses the rest of DROP EXTENSION FILE.
    pub(super) fn drop_extension_file(&mut self) -> Result<Statement> {
        let if_exists = self.eat_words(&["if", "exists"])?;
        Ok(Statement::ExtensionFile(ExtensionFileStatement::Drop { name: self.string()?, if_exists }))
    }

    /// Parses the rest of DROP EXTENSION.
    pub(super) fn drop_extension(&mut self) -> Result<Statement> {
        let if_exists = self.eat_words(&["if", "exists"])?;
        let names = self.comma_separated(Parser::ident)?;
        Ok(Statement::DropExtension(DropExtension { names, if_exists, cascade: self.cascade()? }))
    }
}
