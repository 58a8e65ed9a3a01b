//! CREATE OPERATOR and CREATE CAST: what they are made of, and what is wrong with that.

use super::Binder;
use super::attribute::{Attributes, unknown};
use super::component::{Component, is_same_binary};
use super::view::unplaced;
use crate::ast::{
    Attribute, CastBy, CreateCast, CreateOperator, OperatorName, OperatorSignature, RoutineName, TypeName,
};
use crate::bind::INVALID_DEFINITION;
use crate::catalog::cast::Conversion;
use crate::catalog::{CastDesc, OperatorDesc};
use crate::func::support::is_estimator;
use crate::types::{Category, Repr, TypeKind};
use crate::{Result, SqlError, SqlState};

const KNOWN: &[&str] = &[
    "leftarg",
    "rightarg",
    "function",
    "procedure",
    "commutator",
    "negator",
    "restrict",
    "join",
    "hashes",
    "merges",
    "sort1",
    "sort2",
    "ltcmp",
    "gtcmp",
];

/// `invalid_object_definition`
const INVALID_OBJECT: SqlState = SqlState(*b"42P17");

/// An operator to create.
pub struct NewOperator {
    /// What is known of it without others.
    pub operator: OperatorDesc,
    /// COMMUTATOR.
    pub commutator: Option<OperatorName>,
    /// NEGATOR.
    pub negator: Option<OperatorName>,
}

/// What CREATE OPERATOR is to warn of.
pub fn warnings_of_operator(create: &CreateOperator) -> Vec<SqlError> {
    unknown(&create.attributes, KNOWN, "operator")
}

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(INVALID_DEFINITION, message.into())
}

/// Fails where something is said of an operator that its kind cannot have.
fn check_kind(operator: &OperatorDesc, has_commutator: bool, has_negator: bool) -> Result<()> {
    let OperatorDesc { restrict, join, merges, hashes, .. } = operator;
    let of_two = [
        (has_commutator, "have commutators"),
        (join.is_some(), "have join selectivity"),
        (*merges, "merge join"),
        (*hashes, "hash"),
    ];
    if let Some((_, what)) = of_two.iter().find(|(is_said, _)| *is_said && operator.left.is_none()) {
        return Err(invalid(format!("only binary operators can {what}")));
    }
    let of_conditions = [
        (has_negator, "have negators"),
        (restrict.is_some(), "have restriction selectivity"),
        (join.is_some(), "have join selectivity"),
        (*merges, "merge join"),
        (*hashes, "hash"),
    ];
    let is_condition = operator.result == TypeKind::Bool;
    match of_conditions.iter().find(|(is_said, _)| *is_said && !is_condition) {
        Some((_, what)) => Err(invalid(format!("only boolean operators can {what}"))),
        None => Ok(()),
    }
}

/// The built-in function that RESTRICT or JOIN names.
fn estimator(given: &Attributes<'_>, attribute: &str) -> Result<Option<String>> {
    let Some(name) = given.function(attribute)? else { return Ok(None) };
    let joins = attribute == "join";
    if !is_estimator(&name.name, joins) {
        let args = if joins {
            "internal, oid, internal, smallint, internal"
        } else {
            "internal, oid, internal, integer"
        };
        let message = format!("function {name}({args}) does not exist");
        return Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, message));
    }
    Ok(Some(name.name))
}

impl Binder<'_> {
    /// A type that is no domain.
    pub(super) fn plain_type(&self, name: &TypeName) -> Result<TypeKind> {
        let found = self.declared_type(name).map_err(unplaced)?;
        match found.domain {
            None => Ok(found.ty.kind),
            Some(_) => Err(SqlError::unsupported("a domain here").at(name.position)),
        }
    }

    /// What an operator is.
    pub fn new_operator(&mut self, create: &CreateOperator) -> Result<NewOperator> {
        let given = Attributes::new(&create.attributes, KNOWN);
        let (left, right) = (given.ty("leftarg")?, given.ty("rightarg")?);
        let function = match given.function("function")? {
            Some(function) => Some(function),
            None => given.function("procedure")?,
        };
        let Some(function) = function else { return Err(invalid("operator function must be specified")) };
        let left = left.map(|left| self.plain_type(&left)).transpose()?;
        let right = match (right, left) {
            (Some(right), _) => self.plain_type(&right)?,
            (None, None) => return Err(invalid("operator argument types must be specified")),
            (None, Some(_)) => {
                return Err(invalid("operator right argument type must be specified")
                    .detail("Postfix operators are not supported."));
            }
        };
        let operands: Vec<TypeKind> = left.into_iter().chain([right]).collect();
        let Component { function, result, .. } = self.exact_component(&function, &operands)?;
        let is_merged = ["sort1", "sort2", "ltcmp", "gtcmp"].iter().any(|name| given.has(name));
        let operator = OperatorDesc {
            left,
            right,
            result,
            function,
            commutator: None,
            negator: None,
            restrict: estimator(&given, "restrict")?,
            join: estimator(&given, "join")?,
            hashes: given.flag("hashes")?,
            merges: given.flag("merges")? || is_merged,
        };
        let (commutator, negator) = (given.operator("commutator")?, given.operator("negator")?);
        check_kind(&operator, commutator.is_some(), negator.is_some())?;
        Ok(NewOperator { operator, commutator, negator })
    }

    /// ALTER OPERATOR … SET.
    pub fn change_operator(&self, operator: &mut OperatorDesc, changes: &[Attribute]) -> Result<()> {
        const CHANGING: [&str; 2] = ["restrict", "join"];
        for change in changes {
            let name = change.name.name.as_str();
            if !CHANGING.contains(&name) {
                let outcome =
                    if KNOWN[..10].contains(&name) { "cannot be changed" } else { "not recognized" };
                let message = format!("operator attribute \"{name}\" {outcome}");
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
            }
        }
        let given = Attributes::new(changes, &CHANGING);
        let changed = |attribute: &str, before: Option<String>| -> Result<Option<String>> {
            match given.text(attribute)? {
                None => Ok(before),
                Some(name) if name == "none" => Ok(None),
                Some(_) => estimator(&given, attribute),
            }
        };
        let (restrict, join) = (operator.restrict.take(), operator.join.take());
        (operator.restrict, operator.join) = (changed("restrict", restrict)?, changed("join", join)?);
        check_kind(operator, false, false)
    }

    /// Types of the operands by which a statement names an operator.
    pub fn operands(&self, signature: &OperatorSignature) -> Result<Vec<TypeKind>> {
        signature.left.iter().chain([&signature.right]).map(|ty| self.plain_type(ty)).collect()
    }

    /// The types that a cast is between.
    pub fn types_of_cast(&self, from: &TypeName, to: &TypeName) -> Result<[TypeKind; 2]> {
        Ok([self.plain_type(from)?, self.plain_type(to)?])
    }

    /// What a cast between two types is.
    pub fn new_cast(&self, create: &CreateCast, [from, to]: [TypeKind; 2]) -> Result<CastDesc> {
        for (kind, which) in [(from, "source"), (to, "target")] {
            if kind.category() == Category::Pseudo && kind.repr() != Repr::Record || kind == TypeKind::Record
            {
                let message = format!("{which} data type {} is a pseudo-type", self.shown(kind));
                return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
            }
        }
        let (mut sees_modifier, refused) =
            (false, |message: &'static str| Err(SqlError::new(INVALID_OBJECT, message)));
        let method = match &create.by {
            CastBy::Text => Conversion::ByText,
            CastBy::Nothing => {
                let of_repr = |repr: Repr| from.repr() == repr || to.repr() == repr;
                if from.info().length != to.info().length {
                    return refused("source and target data types are not physically compatible");
                }
                for (repr, message) in [
                    (Repr::Record, "composite data types are not binary-compatible"),
                    (Repr::Enum, "enum data types are not binary-compatible"),
                    (Repr::Array, "array data types are not binary-compatible"),
                ] {
                    if of_repr(repr) {
                        return refused(message);
                    }
                }
                if from.repr() != to.repr() {
                    let what =
                        format!("a cast WITHOUT FUNCTION from {} to {}", self.shown(from), self.shown(to));
                    return Err(SqlError::unsupported(what));
                }
                Conversion::Relabel
            }
            CastBy::Function(routine) => {
                let found = self.named_component(routine)?;
                let [first, others @ ..] = found.takes.as_slice() else {
                    return refused("cast function must take one to three arguments");
                };
                if others.len() > 2 {
                    return refused("cast function must take one to three arguments");
                }
                if !is_same_binary(from, *first) {
                    let message =
                        "argument of cast function must match or be binary-coercible from source data type";
                    return refused(message);
                }
                if others.first().is_some_and(|second| *second != TypeKind::Int4) {
                    return refused("second argument of cast function must be type integer");
                }
                if others.get(1).is_some_and(|third| *third != TypeKind::Bool) {
                    return refused("third argument of cast function must be type boolean");
                }
                if !is_same_binary(found.result, to) {
                    let message = "return data type of cast function must match or be binary-coercible to target data type";
                    return refused(message);
                }
                sees_modifier = !others.is_empty();
                Conversion::Function(found.function)
            }
        };
        if from == to && !sees_modifier {
            return refused("source data type and target data type are the same");
        }
        if from == to {
            return Err(SqlError::unsupported("a cast that brings values to the length of their type"));
        }
        Ok(CastDesc { from, to, context: create.context, method })
    }

    /// The function that a statement names, with the types of its arguments or without.
    fn named_component(&self, routine: &RoutineName) -> Result<Component> {
        if let Some(signature) = self.signature(routine, false)? {
            return self.exact_component(&routine.name, &signature);
        }
        let name = &routine.name;
        match self.signatures_of(name).as_slice() {
            [one] => self.exact_component(name, one),
            [] => {
                let message = format!("could not find a function named \"{name}\"");
                Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, message))
            }
            _ => {
                let message = format!("function name \"{name}\" is not unique");
                Err(SqlError::new(SqlState::AMBIGUOUS_FUNCTION, message)
                    .hint("Specify the argument list to select the function unambiguously."))
            }
        }
    }
}
