//! Compiles the DECLARE section of a block: variables, aliases and cursors.

use cairn_sql_parser::ast::ObjectName;
use cairn_sql_parser::parse::{lex, parse_type_name};
use cairn_sql_types::{Result, SqlError, SqlState, TypeKind};

use super::parse::Compiler;
use super::{BoundCursor, Slot, Step};
use crate::bind::expr::polymorphic::array_of;

impl Compiler<'_, '_, '_> {
    /// Compiles the declarations up to BEGIN.
    pub(super) fn declarations(&mut self) -> Result<()> {
        while !self.reader.is_word("begin") {
            if self.reader.eat_word("declare")? {
                continue;
            }
            self.current_statement =
                (self.reader.line(), "during statement block local variable initialization");
            self.declaration()?;
        }
        Ok(())
    }

    fn declare_variable(&mut self, slot: Slot, position: usize) -> Result<usize> {
        let name = slot.name.clone();
        let names = &self.code.scopes[self.scope].names;
        if names.iter().any(|(other, _)| *other == name) {
            let end = position + name.len();
            return Err(lex::error_at(self.reader.source, position, end, "duplicate declaration"));
        }
        let number = self.code.slots.len();
        self.code.slots.push(slot);
        self.code.scopes[self.scope].names.push((name, number));
        Ok(number)
    }

    fn declaration(&mut self) -> Result<()> {
        let position = self.reader.token.start;
        let name = self.reader.name()?;
        if self.reader.eat_word("alias")? {
            self.reader.expect_word("for")?;
            let of = self.reader.variable_path()?;
            let Some((slot, _)) = self.find(&of) else {
                let message = format!("variable \"{}\" does not exist", of.join("."));
                return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message).at(position));
            };
            self.code.scopes[self.scope].names.push((name.as_str().into(), slot));
            return self.reader.expect(";");
        }
        let no_scroll = self.reader.is_word("no");
        if no_scroll {
            self.reader.advance()?;
        }
        let scrolls = self.reader.eat_word("scroll")?;
        if self.reader.is_word("cursor") {
            return self.cursor(&name, position, scrolls.then_some(!no_scroll));
        }
        let is_constant = self.reader.eat_word("constant")?;
        let mut slot = self.declared_type(&name)?;
        slot.is_constant = is_constant;
        // As in PostgreSQL, local variables take the collation of the call.
        if let Some(arg) = self.context.args.iter().find(|arg| arg.ty.collation.declared().is_some()) {
            slot.ty = slot.ty.with_collation(arg.ty.collation);
        }
        if self.reader.eat_word("collate")? {
            let mut path = self.reader.path()?;
            let name = ObjectName {
                name: path.pop().unwrap_or_default(),
                schema: path.pop(),
                position,
                only: false,
            };
            slot.ty = self.context.binder.declare_collation(slot.ty, Some(&name))?;
        }
        if self.reader.eat_word("not")? {
            self.reader.expect_word("null")?;
            slot.not_null = true;
        }
        let (not_null, ty) = (slot.not_null, slot.ty);
        let is_row = slot.is_record || slot.fields.is_some();
        let value = if self.reader.is(";") {
            None
        } else {
            if !self.reader.eat_word("default")? && !self.reader.eat(":=")? {
                self.reader.expect("=")?;
            }
            let text = self.reader.until(&[";"], "expression")?;
            self.check_expression(text)?;
            let block = self.scope;
            self.open_scope(None);
            self.hide_later_variables();
            let value = self.fragment(text, None);
            self.scope = block;
            self.code.fragments[value].target_type = (!is_row).then_some(ty);
            Some(value)
        };
        if value.is_none() && not_null {
            let message =
                format!("variable \"{name}\" must have a default value, since it's declared NOT NULL");
            return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message).at(position));
        }
        let slot = self.declare_variable(slot, position)?;
        self.emit(Step::Initialize(slot, value));
        self.reader.expect(";")
    }

    /// Lets the current scope see the outer meaning of the names that the block declares later.
    fn hide_later_variables(&mut self) {
        self.code.scopes[self.scope].slot_limit = Some(self.code.slots.len());
    }

    /// Compiles `name CURSOR (parameters) FOR query`.
    fn cursor(&mut self, name: &str, position: usize, scroll: Option<bool>) -> Result<()> {
        self.reader.advance()?;
        let outer = self.scope;
        self.open_scope(None);
        let mut params = Vec::new();
        if self.reader.eat("(")? {
            loop {
                let at = self.reader.token.start;
                let param = self.reader.name()?;
                let slot = self.declared_type(&param)?;
                params.push(self.declare_variable(slot, at)?);
                if !self.reader.eat(",")? {
                    break;
                }
            }
            self.reader.expect(")")?;
        }
        if !self.reader.eat_word("for")? {
            self.reader.expect_word("is")?;
        }
        let text = self.reader.until(&[";"], "expression")?;
        cairn_sql_parser::parse::parse_one(text).map_err(|error| self.relocate_error(error, text))?;
        self.hide_later_variables();
        let query = self.code.add_fragment(text, true, None, self.scope);
        self.scope = outer;
        let slot = self.declare_variable(Slot::new(name, TypeKind::Refcursor), position)?;
        self.code.cursors.push((slot, BoundCursor { query, scroll, params }));
        self.emit(Step::Initialize(slot, None));
        self.reader.expect(";")
    }

    /// Parses a type, `%TYPE` or `%ROWTYPE`, and returns a variable of that type.
    fn declared_type(&mut self, name: &str) -> Result<Slot> {
        let position = self.reader.token.start;
        let ends = ["not", "default", ":=", "=", ";", ",", ")", "collate"];
        let text = self.reader.until(&ends, "data type declaration")?;
        if text.eq_ignore_ascii_case("record") {
            return Ok(Slot::record(name));
        }
        let (path, of) = match text.rsplit_once('%') {
            Some((path, of)) => (path.trim(), Some(of.trim().to_ascii_lowercase())),
            None => (text, None),
        };
        let Some(of) = of else {
            let named = parse_type_name(text).map_err(|error| self.relocate_error(error, text))?;
            let binder = self.context.binder;
            let ty = binder.resolve_type(&named).map_err(|error| self.relocate_error(error, text))?;
            return Ok(Slot { fields: binder.fields_of_type(ty), ..Slot::new(name, ty) });
        };
        let (of, suffix) = of.split_at(of.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(of.len()));
        let slot = self.copied_type(name, path, of, position)?;
        if suffix.is_empty() {
            return Ok(slot);
        }
        // The suffix is valid if it turns any other type name into that of an array.
        if !parse_type_name(&format!("text{suffix}")).is_ok_and(|named| named.array) {
            return Err(self.reader.unexpected());
        }
        // Prefer the type that keeps the modifier.
        Ok(Slot::new(name, slot.ty.array().map_or_else(|| array_of(slot.ty, position), Ok)?))
    }

    /// Returns a variable of the type `path%of`.
    fn copied_type(&mut self, name: &str, path: &str, of: &str, position: usize) -> Result<Slot> {
        let mut reader = super::reader::TokenReader::new(path)?;
        let parts = reader.variable_path()?;
        if of == "type" {
            if let Some((slot, used)) = self.find(&parts) {
                let like = &self.code.slots[slot];
                match parts.get(used) {
                    None => {
                        return Ok(Slot {
                            is_constant: false,
                            not_null: false,
                            name: name.into(),
                            ..like.clone()
                        });
                    }
                    Some(field) => {
                        let fields = like.fields.as_deref().unwrap_or_default();
                        if let Some(field) = fields.iter().find(|other| other.name == *field) {
                            return Ok(Slot::new(name, field.ty));
                        }
                    }
                }
            }
            let (column, table) = parts.split_last().expect("a path has a part");
            if let Some(table) = table_name(table, position) {
                return Ok(Slot::new(name, self.context.binder.column_type(&table, column)?));
            }
            let message = format!("variable \"{}\" does not exist", parts.join("."));
            return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message).at(position));
        }
        if of != "rowtype" {
            return Err(self.reader.unexpected());
        }
        let table = table_name(&parts, position).ok_or_else(|| self.reader.unexpected())?;
        let (ty, fields) = self.context.binder.row_type(&table)?;
        Ok(Slot { fields: Some(fields), ..Slot::new(name, ty) })
    }
}

/// Converts a dotted name to a table name.
fn table_name(parts: &[String], position: usize) -> Option<ObjectName> {
    let (name, before) = parts.split_last()?;
    Some(ObjectName { schema: before.last().cloned(), name: name.clone(), position, only: false })
}
