//! Parses type names, and maps SQL spellings such as `double precision` to the catalog's names.

use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::keyword;
use cairn_sql_types::modifier::{FIELDS, FULL_PRECISION};

use super::Parser;
use super::lex::TokenKind;
use crate::ast::TypeName;

impl Parser<'_> {
    /// Parses a type name with its modifiers and array suffix.
    pub(super) fn type_name(&mut self) -> Result<TypeName> {
        let mut ty = self.simple_type_name()?;
        self.array_suffix(&mut ty)?;
        Ok(ty)
    }

    fn array_suffix(&mut self, ty: &mut TypeName) -> Result<()> {
        if self.eat_word("array")? {
            ty.array = true;
            if self.eat("[")? {
                self.signed_integer()?;
                self.expect("]")?;
            }
        }
        while self.eat("[")? {
            ty.array = true;
            if !self.is("]") {
                self.signed_integer()?;
            }
            self.expect("]")?;
        }
        Ok(())
    }

    /// Parses a type name without an array suffix, as allowed before a string constant.
    pub(super) fn simple_type_name(&mut self) -> Result<TypeName> {
        let position = self.token.start;
        let make = |name: &str, modifiers| TypeName {
            schema: None,
            name: name.to_owned(),
            modifiers,
            array: false,
            position,
        };
        if self.token.kind == TokenKind::Word {
            let word = self.text().to_ascii_lowercase();
            if self.eat_word("setof")? {
                return Err(SqlError::unsupported("SETOF").at(position));
            }
            let plain = match word.as_str() {
                "int" | "integer" => Some("int4"),
                "smallint" => Some("int2"),
                "bigint" => Some("int8"),
                "real" => Some("float4"),
                "boolean" => Some("bool"),
                _ => None,
            };
            if let Some(name) = plain {
                self.advance()?;
                return Ok(make(name, Vec::new()));
            }
            match word.as_str() {
                "double" if self.peek_is_word(1, "precision")? => {
                    self.advance()?;
                    self.advance()?;
                    return Ok(make("float8", Vec::new()));
                }
                "float" => {
                    self.advance()?;
                    return match self.modifiers()?.as_slice() {
                        [] => Ok(make("float8", Vec::new())),
                        [1..=24] => Ok(make("float4", Vec::new())),
                        [25..=53] => Ok(make("float8", Vec::new())),
                        [..=0] => Err(SqlError::new(
                            SqlState::INVALID_PARAMETER_VALUE,
                            "precision for type float must be at least 1 bit",
                        )
                        .at(position)),
                        _ => Err(SqlError::new(
                            SqlState::INVALID_PARAMETER_VALUE,
                            "precision for type float must be less than 54 bits",
                        )
                        .at(position)),
                    };
                }
                "decimal" | "dec" | "numeric" => {
                    self.advance()?;
                    let modifiers = self.modifiers()?;
                    return Ok(make("numeric", modifiers));
                }
                "character" | "char" | "nchar" | "national" | "varchar" => {
                    self.advance()?;
                    if word == "national" {
                        if !self.is_any(&["character", "char"]) {
                            return Err(self.unexpected());
                        }
                        self.advance()?;
                    }
                    let varying = self.eat_word("varying")? || word == "varchar";
                    let mut modifiers = self.modifiers()?;
                    if !varying && modifiers.is_empty() {
                        modifiers.push(1);
                    }
                    return Ok(make(if varying { "varchar" } else { "bpchar" }, modifiers));
                }
                "bit" => {
                    self.advance()?;
                    let varies = self.eat_word("varying")?;
                    let mut modifiers = self.modifiers()?;
                    if !varies && modifiers.is_empty() {
                        modifiers.push(1);
                    }
                    return Ok(make(if varies { "varbit" } else { "bit" }, modifiers));
                }
                "time" | "timestamp" => {
                    self.advance()?;
                    let modifiers = self.modifiers()?;
                    let zone = if self.eat_words(&["with", "time", "zone"])? {
                        true
                    } else {
                        self.eat_words(&["without", "time", "zone"])?;
                        false
                    };
                    let name = format!("{word}{}", if zone { "tz" } else { "" });
                    return Ok(make(&name, modifiers));
                }
                "interval" => {
                    self.advance()?;
                    let modifiers = if self.is("(") { self.modifiers()? } else { self.interval_fields()? };
                    return Ok(make("interval", modifiers));
                }
                _ => {}
            }
        }
        let first = self.ident_if(keyword::is_function_name)?;
        let name = self.object_name_after(first)?;
        let is_spatial = matches!(name.name.as_str(), "geometry" | "geography") && self.is("(");
        let modifiers = if is_spatial {
            self.parenthesized(|p| p.spatial_modifier(position))?
        } else {
            self.modifiers()?
        };
        Ok(TypeName { schema: name.schema, name: name.name, modifiers, array: false, position })
    }

    /// Parses an argument of `geometry(Point, 4326)`. The type name starts at `position`.
    fn spatial_modifier(&mut self, position: usize) -> Result<i32> {
        let word = match self.token.kind {
            TokenKind::Integer | TokenKind::Operator => self.signed_integer()?.to_string(),
            TokenKind::String => self.string()?,
            _ => self.ident_if(keyword::is_function_name)?.name,
        };
        cairn_sql_types::spatial::modifier_argument(&word).map_err(|error| error.at(position))
    }

    fn modifiers(&mut self) -> Result<Vec<i32>> {
        if !self.is("(") {
            return Ok(Vec::new());
        }
        self.parenthesized(|p| {
            if !matches!(
                p.token.kind,
                TokenKind::Integer | TokenKind::Operator | TokenKind::Punctuation | TokenKind::End
            ) {
                let message = "type modifiers must be simple constants or identifiers";
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(p.token.start));
            }
            let value = p.signed_integer()?;
            i32::try_from(value).map_err(|_| p.unexpected())
        })
    }

    /// Parses an interval's field restriction into type modifiers, as in `INTERVAL '1' DAY` or
    /// `INTERVAL '1:2' HOUR TO SECOND(3)`. Returns an empty list if there is none.
    pub(super) fn interval_fields(&mut self) -> Result<Vec<i32>> {
        let at = |parser: &Self| FIELDS.iter().position(|(name, _)| parser.is_word(name));
        let Some(first) = at(self) else { return Ok(Vec::new()) };
        self.advance()?;
        let mut last = first;
        if self.eat_word("to")? {
            // A range is either YEAR TO MONTH or lies within DAY to SECOND.
            let is_valid_end = |last: &usize| *last > first && (first == 0) == (*last == 1);
            last = at(self).filter(is_valid_end).ok_or_else(|| self.unexpected())?;
            self.advance()?;
        }
        let precision = match FIELDS[last].0 {
            "second" if self.is("(") => self.modifiers()?.first().copied().unwrap_or(FULL_PRECISION),
            _ => FULL_PRECISION,
        };
        Ok(vec![FIELDS[first..=last].iter().map(|(_, field)| field).sum(), precision])
    }
}
