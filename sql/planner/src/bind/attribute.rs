//! The attributes of definitions: `name = value, …`.

use crate::ast::{Attribute, AttributeValue, ObjectName, OperatorName, TypeName};
use crate::bind::INVALID_DEFINITION;
use crate::{Result, SqlError, SqlState};

/// Those of one definition. Of several with a name the last one counts.
pub(super) struct Attributes<'a>(Vec<&'a Attribute>);

fn invalid(message: String) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, message)
}

/// A value as a word.
fn word(value: &AttributeValue) -> String {
    match value {
        AttributeValue::Name(name) | AttributeValue::SetOf(name) => match &name.schema {
            Some(schema) => format!("{schema}.{}", name.name),
            None => name.name.clone(),
        },
        AttributeValue::Operator(name) => name.symbol.clone(),
        AttributeValue::Text(text) => text.clone(),
    }
}

/// A warning for each attribute that is not known; `what` has them.
pub(super) fn unknown(all: &[Attribute], known: &[&str], what: &str) -> Vec<SqlError> {
    let others = all.iter().filter(|attribute| !known.contains(&attribute.name.name.as_str()));
    let warning = |other: &Attribute| format!("{what} attribute \"{}\" not recognized", other.name.name);
    others.map(|other| invalid(warning(other))).collect()
}

impl<'a> Attributes<'a> {
    /// Those that are known.
    pub fn new(all: &'a [Attribute], known: &[&str]) -> Attributes<'a> {
        Attributes(all.iter().filter(|attribute| known.contains(&attribute.name.name.as_str())).collect())
    }

    fn find(&self, name: &str) -> Option<&'a Attribute> {
        // Some have an old name with a number.
        let is_meant = |given: &str| given == name || given.strip_suffix('1') == Some(name);
        self.0.iter().rev().copied().find(|attribute| is_meant(&attribute.name.name))
    }

    /// Whether one is given.
    pub fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    fn value(&self, name: &str) -> Result<Option<&'a AttributeValue>> {
        let Some(found) = self.find(name) else { return Ok(None) };
        found.value.as_ref().map(Some).ok_or_else(|| invalid(format!("{name} requires a parameter")))
    }

    /// A text, or a word.
    pub fn text(&self, name: &str) -> Result<Option<String>> {
        Ok(self.value(name)?.map(word))
    }

    /// A function's name.
    pub fn function(&self, name: &str) -> Result<Option<ObjectName>> {
        let named = |schema: Option<String>, name: String, position: usize| {
            Some(ObjectName { schema, name, position, only: false })
        };
        Ok(match self.value(name)? {
            None => None,
            Some(AttributeValue::Name(found)) if !found.array => {
                named(found.schema.clone(), found.name.clone(), found.position)
            }
            Some(AttributeValue::Text(text)) => named(None, text.clone(), 0),
            Some(_) => return Err(invalid(format!("argument of {name} must be a name"))),
        })
    }

    /// An operator's name.
    pub fn operator(&self, name: &str) -> Result<Option<OperatorName>> {
        Ok(match self.value(name)? {
            None => None,
            Some(AttributeValue::Operator(found)) => Some(found.clone()),
            Some(AttributeValue::Text(symbol)) => Some(OperatorName { schema: None, symbol: symbol.clone() }),
            Some(_) => return Err(invalid(format!("argument of {name} must be a name"))),
        })
    }

    /// A type.
    pub fn ty(&self, name: &str) -> Result<Option<TypeName>> {
        Ok(match self.value(name)? {
            None => None,
            Some(AttributeValue::Name(found)) => Some(found.clone()),
            Some(AttributeValue::Text(text)) => Some(TypeName {
                schema: None,
                name: text.clone(),
                modifiers: Vec::new(),
                array: false,
                position: 0,
            }),
            Some(AttributeValue::SetOf(_)) => {
                let message = "SETOF type not allowed for operator argument";
                return Err(SqlError::new(INVALID_DEFINITION, message));
            }
            Some(AttributeValue::Operator(_)) => {
                return Err(invalid(format!("argument of {name} must be a type name")));
            }
        })
    }

    /// True where nothing but the name is given, too.
    pub fn flag(&self, name: &str) -> Result<bool> {
        let Some(found) = self.find(name) else { return Ok(false) };
        match found.value.as_ref().map(word).as_deref() {
            None | Some("true" | "on" | "1") => Ok(true),
            Some("false" | "off" | "0") => Ok(false),
            Some(_) => Err(invalid(format!("{name} requires a Boolean value"))),
        }
    }

    /// A number; 0 where none is given.
    pub fn number(&self, name: &str) -> Result<i32> {
        let given = self.text(name)?;
        let number =
            given.map(|text| text.parse().map_err(|_| invalid(format!("{name} requires an integer value"))));
        Ok(number.transpose()?.unwrap_or(0))
    }
}
