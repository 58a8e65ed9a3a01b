//! Parses CREATE and ALTER of types and domains.

use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::Parser;
use super::lex::TokenKind;
use crate::ast::{
    AlterType, CreateDomain, CreateType, FieldChange, Ident, LabelPosition, NotNull, Statement, TypeChange,
    TypeDefinition, TypeName,
};

impl Parser<'_> {
    /// Parses the rest of CREATE TYPE.
    pub(super) fn create_type(&mut self) -> Result<Statement> {
        let name = self.object_name()?;
        let position = self.token.start;
        if self.is("(") || self.is(";") || self.token.kind == TokenKind::End {
            return Err(SqlError::unsupported("a user-defined base type").at(position));
        }
        self.expect_word("as")?;
        let definition = if self.eat_word("range")? {
            self.range_type(position)?
        } else if self.eat_word("enum")? {
            TypeDefinition::Enum(self.possibly_empty_list(Parser::string)?)
        } else {
            TypeDefinition::Composite(self.possibly_empty_list(Parser::composite_field)?)
        };
        Ok(Statement::CreateType(Box::new(CreateType { name, definition })))
    }

    /// Parses a field of a composite type.
    fn composite_field(&mut self) -> Result<(Ident, TypeName)> {
        let field = (self.ident()?, self.type_name()?);
        if self.is_word("collate") {
            return Err(SqlError::unsupported("COLLATE of a field").at(self.token.start));
        }
        Ok(field)
    }

    /// Parses the option list after AS RANGE.
    fn range_type(&mut self, position: usize) -> Result<TypeDefinition> {
        let (mut subtype, mut multirange) = (None, None);
        let options = self.possibly_empty_list(|p| {
            let option = p.label()?;
            p.expect("=")?;
            match option.name.as_str() {
                "subtype" => subtype = Some(p.type_name()?),
                "multirange_type_name" => multirange = Some(p.object_name()?),
                // Ignored: ranges are compared through their bounds, and no index method needs a
                // distance function.
                "subtype_diff" => drop(p.object_name()?),
                "collation" if p.object_name()?.name == "C" => {}
                "subtype_opclass" | "collation" | "canonical" => {
                    let what = format_args!("{} of a range type", option.name);
                    return Err(SqlError::unsupported(what).at(option.position));
                }
                other => {
                    let message = format!("type attribute \"{other}\" not recognized");
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(option.position));
                }
            }
            Ok(())
        });
        options?;
        let subtype = subtype.ok_or_else(|| {
            SqlError::new(SqlState::SYNTAX_ERROR, "type attribute \"subtype\" is required").at(position)
        })?;
        Ok(TypeDefinition::Range { subtype, multirange })
    }

    /// Parses a parenthesized list that may be empty.
    fn possibly_empty_list<T>(&mut self, parse: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        self.expect("(")?;
        let items = if self.is(")") { Vec::new() } else { self.comma_separated(parse)? };
        self.expect(")")?;
        Ok(items)
    }

    /// Parses the rest of CREATE DOMAIN.
    pub(super) fn create_domain(&mut self) -> Result<Statement> {
        let name = self.object_name()?;
        self.eat_word("as")?;
        let base = self.type_name()?;
        let mut domain =
            CreateDomain { name, base, collation: None, default: None, not_null: None, checks: Vec::new() };
        let mut has_null_clause = false;
        loop {
            let position = self.token.start;
            let name = if self.eat_word("constraint")? { Some(self.ident()?) } else { None };
            let syntax =
                |message: &'static str| Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
            if self.eat_words(&["not", "null"])? {
                let declared = NotNull { name: name.map(|name| name.name), no_inherit: false };
                if domain.not_null.replace(declared).is_some() {
                    let message = "redundant NOT NULL constraint definition";
                    return Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message).at(position));
                }
            } else if self.eat_word("null")? {
                has_null_clause = true;
            } else if self.eat_word("check")? {
                self.expect("(")?;
                let condition = self.expr()?;
                self.expect(")")?;
                domain.checks.push((name, condition));
            } else if name.is_none() && self.eat_word("default")? {
                if domain.default.replace(self.default_expr()?).is_some() {
                    return syntax("multiple default expressions");
                }
            } else if self.is_word("collate") {
                domain.collation = self.collation()?;
            } else if self.is_any(&["primary", "unique", "references", "generated"]) {
                return syntax(
                    "primary key, unique, foreign key and generated constraints not possible for domains",
                );
            } else if name.is_some() {
                return Err(self.unexpected());
            } else {
                break;
            }
            if has_null_clause && domain.not_null.is_some() {
                return syntax("conflicting NULL/NOT NULL constraints");
            }
        }
        Ok(Statement::CreateDomain(Box::new(domain)))
    }

    /// Parses the rest of ALTER TYPE.
    pub(super) fn alter_type(&mut self) -> Result<Statement> {
        let name = self.object_name()?;
        let position = self.token.start;
        let change = if self.eat_words(&["add", "value"])? {
            let if_not_exists = self.eat_words(&["if", "not", "exists"])?;
            let label = self.string()?;
            let place = if self.eat_word("before")? {
                LabelPosition::Before(self.string()?)
            } else if self.eat_word("after")? {
                LabelPosition::After(self.string()?)
            } else {
                LabelPosition::Last
            };
            TypeChange::AddValue { label, if_not_exists, position: place }
        } else if self.eat_words(&["rename", "value"])? {
            let from = self.string()?;
            self.expect_word("to")?;
            TypeChange::RenameValue { from, to: self.string()? }
        } else if self.eat_words(&["rename", "to"])? {
            TypeChange::RenameTo(self.ident()?)
        } else if self.eat_words(&["owner", "to"])? {
            TypeChange::OwnerTo(self.role_name()?)
        } else if self.eat_words(&["set", "schema"])? {
            TypeChange::SetSchema(self.ident()?)
        } else {
            let change = |p: &mut Self| match p.field_change()? {
                Some(change) => Ok(change),
                None if p.is_word("set") && p.peek_is(1, "(")? => {
                    Err(SqlError::unsupported("ALTER TYPE … SET").at(position))
                }
                None => Err(p.unexpected()),
            };
            TypeChange::Fields(self.comma_separated(change)?)
        };
        Ok(Statement::AlterType(Box::new(AlterType { name, change, is_domain: false })))
    }

    /// Parses a change to a field of a composite type, if present.
    fn field_change(&mut self) -> Result<Option<FieldChange>> {
        let change = if self.eat_words(&["add", "attribute"])? {
            let (name, ty) = self.composite_field()?;
            FieldChange::Add(name, ty)
        } else if self.eat_words(&["drop", "attribute"])? {
            let if_exists = self.eat_words(&["if", "exists"])?;
            FieldChange::Drop { name: self.ident()?, if_exists }
        } else if self.eat_words(&["alter", "attribute"])? {
            let name = self.ident()?;
            self.eat_words(&["set", "data"])?;
            self.expect_word("type")?;
            FieldChange::SetType(name, self.type_name()?)
        } else if self.eat_words(&["rename", "attribute"])? {
            let from = self.ident()?;
            self.expect_word("to")?;
            FieldChange::Rename { from, to: self.ident()? }
        } else {
            return Ok(None);
        };
        // CASCADE is ignored: changes that would need it are rejected.
        self.cascade()?;
        Ok(Some(change))
    }

    /// Parses the rest of ALTER DOMAIN.
    pub(super) fn alter_domain(&mut self) -> Result<Statement> {
        let name = self.object_name()?;
        let change = if self.eat_words(&["set", "default"])? {
            TypeChange::SetDefault(Some(self.expr()?))
        } else if self.eat_words(&["drop", "default"])? {
            TypeChange::SetDefault(None)
        } else if self.eat_words(&["drop", "not", "null"])? {
            TypeChange::DropNotNull
        } else if self.eat_words(&["set", "not", "null"])? {
            TypeChange::SetNotNull(None)
        } else if self.eat_word("add")? {
            let name = if self.eat_word("constraint")? { Some(self.ident()?) } else { None };
            if self.eat_words(&["not", "null"])? {
                TypeChange::SetNotNull(name)
            } else {
                self.expect_word("check")?;
                self.expect("(")?;
                let condition = self.expr()?;
                self.expect(")")?;
                TypeChange::AddConstraint { name, condition, validated: !self.eat_words(&["not", "valid"])? }
            }
        } else if self.eat_words(&["validate", "constraint"])? {
            TypeChange::ValidateConstraint(self.ident()?)
        } else if self.eat_words(&["drop", "constraint"])? {
            let if_exists = self.eat_words(&["if", "exists"])?;
            let name = self.ident()?;
            self.cascade()?;
            TypeChange::DropConstraint { name, if_exists }
        } else if self.eat_words(&["rename", "constraint"])? {
            let from = self.ident()?;
            self.expect_word("to")?;
            TypeChange::RenameConstraint { from, to: self.ident()? }
        } else if self.eat_words(&["rename", "to"])? {
            TypeChange::RenameTo(self.ident()?)
        } else if self.eat_words(&["owner", "to"])? {
            TypeChange::OwnerTo(self.role_name()?)
        } else if self.eat_words(&["set", "schema"])? {
            TypeChange::SetSchema(self.ident()?)
        } else {
            return Err(self.unexpected());
        };
        Ok(Statement::AlterType(Box::new(AlterType { name, change, is_domain: true })))
    }
}
