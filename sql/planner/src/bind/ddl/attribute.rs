//! Typed access to the `name = value, ...` lists of statements such as CREATE AGGREGATE and CREATE
//! OPERATOR. Compare PostgreSQL's `commands/define.c`.

use cairn_sql_parser::ast::{DefElem, DefElemValue, ObjectName, OperatorName, TypeName};
use cairn_sql_types::{Result, SqlError, SqlState};

use super::create_routine::INVALID_DEFINITION;

/// The attributes of one definition. If a name is repeated, the last value wins.
pub(crate) struct Attributes<'a>(Vec<&'a DefElem>);

fn syntax_error(message: String) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, message)
}

fn value_to_string(value: &DefElemValue) -> String {
    match value {
        DefElemValue::Name(name) | DefElemValue::SetOf(name) => match &name.schema {
            Some(schema) => format!("{schema}.{}", name.name),
            None => name.name.clone(),
        },
        DefElemValue::Operator(name) => name.symbol.clone(),
        DefElemValue::Text(text) => text.clone(),
    }
}

/// Returns a warning for each attribute that is not in `known`. `object_kind` names the kind of
/// object being defined.
pub(crate) fn unknown_attribute_warnings(
    all: &[DefElem],
    known: &[&str],
    object_kind: &str,
) -> Vec<SqlError> {
    let others = all.iter().filter(|attribute| !known.contains(&attribute.name.name.as_str()));
    let warning = |other: &DefElem| format!("{object_kind} attribute \"{}\" not recognized", other.name.name);
    others.map(|other| syntax_error(warning(other))).collect()
}

impl<'a> Attributes<'a> {
    /// Keeps only the attributes listed in `known`.
    pub fn new(all: &'a [DefElem], known: &[&str]) -> Attributes<'a> {
        Attributes(all.iter().filter(|attribute| known.contains(&attribute.name.name.as_str())).collect())
    }

    fn find(&self, name: &str) -> Option<&'a DefElem> {
        // Some attributes have an obsolete spelling with the suffix `1`, such as `sfunc1`.
        let matches_name = |given: &str| given == name || given.strip_suffix('1') == Some(name);
        self.0.iter().rev().copied().find(|attribute| matches_name(&attribute.name.name))
    }

    pub fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    fn value(&self, name: &str) -> Result<Option<&'a DefElemValue>> {
        let Some(found) = self.find(name) else { return Ok(None) };
        found.value.as_ref().map(Some).ok_or_else(|| syntax_error(format!("{name} requires a parameter")))
    }

    /// Returns the attribute as a string. Names are accepted too.
    pub fn text(&self, name: &str) -> Result<Option<String>> {
        Ok(self.value(name)?.map(value_to_string))
    }

    /// Returns the attribute as a function name.
    pub fn function(&self, name: &str) -> Result<Option<ObjectName>> {
        let named = |schema: Option<String>, name: String, position: usize| {
            Some(ObjectName { schema, name, position, only: false })
        };
        Ok(match self.value(name)? {
            None => None,
            Some(DefElemValue::Name(found)) if !found.array => {
                named(found.schema.clone(), found.name.clone(), found.position)
            }
            Some(DefElemValue::Text(text)) => named(None, text.clone(), 0),
            Some(_) => return Err(syntax_error(format!("argument of {name} must be a name"))),
        })
    }

    /// Returns the attribute as an operator name.
    pub fn operator(&self, name: &str) -> Result<Option<OperatorName>> {
        Ok(match self.value(name)? {
            None => None,
            Some(DefElemValue::Operator(found)) => Some(found.clone()),
            Some(DefElemValue::Text(symbol)) => Some(OperatorName { schema: None, symbol: symbol.clone() }),
            Some(_) => return Err(syntax_error(format!("argument of {name} must be a name"))),
        })
    }

    /// Returns the attribute as a type name.
    pub fn ty(&self, name: &str) -> Result<Option<TypeName>> {
        Ok(match self.value(name)? {
            None => None,
            Some(DefElemValue::Name(found)) => Some(found.clone()),
            Some(DefElemValue::Text(text)) => Some(TypeName {
                schema: None,
                name: text.clone(),
                modifiers: Vec::new(),
                array: false,
                position: 0,
            }),
            Some(DefElemValue::SetOf(_)) => {
                let message = "SETOF type not allowed for operator argument";
                return Err(SqlError::new(INVALID_DEFINITION, message));
            }
            Some(DefElemValue::Operator(_)) => {
                return Err(syntax_error(format!("argument of {name} must be a type name")));
            }
        })
    }

    /// Returns the attribute as a Boolean: false if it is absent, true if it has no value.
    pub fn flag(&self, name: &str) -> Result<bool> {
        let Some(found) = self.find(name) else { return Ok(false) };
        match found.value.as_ref().map(value_to_string).as_deref() {
            None | Some("true" | "on" | "1") => Ok(true),
            Some("false" | "off" | "0") => Ok(false),
            Some(_) => Err(syntax_error(format!("{name} requires a Boolean value"))),
        }
    }

    /// Returns the attribute as an integer, or 0 if it is absent.
    pub fn number(&self, name: &str) -> Result<i32> {
        let given = self.text(name)?;
        let number = given
            .map(|text| text.parse().map_err(|_| syntax_error(format!("{name} requires an integer value"))));
        Ok(number.transpose()?.unwrap_or(0))
    }
}
