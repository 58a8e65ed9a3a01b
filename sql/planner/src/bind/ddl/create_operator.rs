//! Validates CREATE OPERATOR, ALTER OPERATOR and CREATE CAST, and builds their descriptors.

use cairn_sql_catalog::descriptor::cast::UserCastMethod;
use cairn_sql_catalog::{CastDefinition, OperatorDefinition};
use cairn_sql_expr::func::support::is_estimator;
use cairn_sql_parser::ast::{
    CastMethodSpec, CreateCast, CreateOperator, DefElem, OperatorName, OperatorSignature, RoutineName,
    TypeName,
};
use cairn_sql_types::{Category, Repr, Result, SqlError, SqlState, Type, TypeKind};

use super::attribute::{Attributes, unknown_attribute_warnings};
use super::create_routine::INVALID_DEFINITION;
use crate::bind::expr::support_function::{SupportFunction, is_binary_coercible};
use crate::bind::{Binder, without_position};

const KNOWN_ATTRIBUTES: &[&str] = &[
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

/// A bound CREATE OPERATOR statement.
pub struct NewOperator {
    /// The definition, without the links to other operators.
    pub operator: OperatorDefinition,
    /// The name given in COMMUTATOR.
    pub commutator: Option<OperatorName>,
    /// The name given in NEGATOR.
    pub negator: Option<OperatorName>,
}

/// Returns a warning for each unrecognized attribute of CREATE OPERATOR.
pub fn operator_warnings(create: &CreateOperator) -> Vec<SqlError> {
    unknown_attribute_warnings(&create.attributes, KNOWN_ATTRIBUTES, "operator")
}

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(INVALID_DEFINITION, message.into())
}

/// Fails if an attribute requires a binary or Boolean operator and this is not one.
fn check_operator_attributes(
    operator: &OperatorDefinition,
    has_commutator: bool,
    has_negator: bool,
) -> Result<()> {
    let OperatorDefinition { restrict, join, merges, hashes, .. } = operator;
    let binary_only = [
        (has_commutator, "have commutators"),
        (join.is_some(), "have join selectivity"),
        (*merges, "merge join"),
        (*hashes, "hash"),
    ];
    if let Some((_, what)) = binary_only.iter().find(|(is_set, _)| *is_set && operator.left.is_none()) {
        return Err(invalid(format!("only binary operators can {what}")));
    }
    let boolean_only = [
        (has_negator, "have negators"),
        (restrict.is_some(), "have restriction selectivity"),
        (join.is_some(), "have join selectivity"),
        (*merges, "merge join"),
        (*hashes, "hash"),
    ];
    let is_boolean = operator.result == TypeKind::Bool.into();
    match boolean_only.iter().find(|(is_set, _)| *is_set && !is_boolean) {
        Some((_, what)) => Err(invalid(format!("only boolean operators can {what}"))),
        None => Ok(()),
    }
}

/// Returns the built-in selectivity estimator that RESTRICT or JOIN names.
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
    /// Resolves the name of a type in a signature, discarding its modifier.
    pub(crate) fn signature_type(&self, name: &TypeName) -> Result<Type> {
        self.resolve_type(name).map(Type::unmodified).map_err(without_position)
    }

    /// Binds CREATE OPERATOR.
    pub fn bind_create_operator(&mut self, create: &CreateOperator) -> Result<NewOperator> {
        let given = Attributes::new(&create.attributes, KNOWN_ATTRIBUTES);
        let (left, right) = (given.ty("leftarg")?, given.ty("rightarg")?);
        let function = match given.function("function")? {
            Some(function) => Some(function),
            None => given.function("procedure")?,
        };
        let Some(function) = function else { return Err(invalid("operator function must be specified")) };
        let left = left.map(|left| self.signature_type(&left)).transpose()?;
        let right = match (right, left) {
            (Some(right), _) => self.signature_type(&right)?,
            (None, None) => return Err(invalid("operator argument types must be specified")),
            (None, Some(_)) => {
                return Err(invalid("operator right argument type must be specified")
                    .detail("Postfix operators are not supported."));
            }
        };
        let operands: Vec<Type> = left.into_iter().chain([right]).collect();
        let SupportFunction { function, result, .. } = self.exact_support_function(&function, &operands)?;
        let has_merge_attribute = ["sort1", "sort2", "ltcmp", "gtcmp"].iter().any(|name| given.has(name));
        let operator = OperatorDefinition {
            left,
            right,
            result,
            function,
            commutator: None,
            negator: None,
            restrict: estimator(&given, "restrict")?,
            join: estimator(&given, "join")?,
            hashes: given.flag("hashes")?,
            merges: given.flag("merges")? || has_merge_attribute,
        };
        let (commutator, negator) = (given.operator("commutator")?, given.operator("negator")?);
        check_operator_attributes(&operator, commutator.is_some(), negator.is_some())?;
        Ok(NewOperator { operator, commutator, negator })
    }

    /// Applies ALTER OPERATOR ... SET to a definition.
    pub fn alter_operator(&self, operator: &mut OperatorDefinition, changes: &[DefElem]) -> Result<()> {
        const ALTERABLE_ATTRIBUTES: [&str; 2] = ["restrict", "join"];
        for change in changes {
            let name = change.name.name.as_str();
            if matches!(name, "commutator" | "negator" | "hashes" | "merges") {
                return Err(SqlError::unsupported(format!("changing operator attribute \"{name}\"")));
            }
            if !ALTERABLE_ATTRIBUTES.contains(&name) {
                let outcome = if KNOWN_ATTRIBUTES[..10].contains(&name) {
                    "cannot be changed"
                } else {
                    "not recognized"
                };
                let message = format!("operator attribute \"{name}\" {outcome}");
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
            }
        }
        let given = Attributes::new(changes, &ALTERABLE_ATTRIBUTES);
        let changed = |attribute: &str, before: Option<String>| -> Result<Option<String>> {
            match given.text(attribute)? {
                None => Ok(before),
                Some(name) if name == "none" => Ok(None),
                Some(_) => estimator(&given, attribute),
            }
        };
        let (restrict, join) = (operator.restrict.take(), operator.join.take());
        (operator.restrict, operator.join) = (changed("restrict", restrict)?, changed("join", join)?);
        check_operator_attributes(operator, false, false)
    }

    /// Resolves the operand types in an operator's signature.
    pub fn operand_types(&self, signature: &OperatorSignature) -> Result<Vec<Type>> {
        signature.left.iter().chain([&signature.right]).map(|ty| self.signature_type(ty)).collect()
    }

    /// Resolves the source and target types of a cast.
    pub fn cast_types(&self, from: &TypeName, to: &TypeName) -> Result<[Type; 2]> {
        Ok([self.signature_type(from)?, self.signature_type(to)?])
    }

    /// Binds CREATE CAST between two resolved types.
    pub fn bind_create_cast(&self, create: &CreateCast, [from, to]: [Type; 2]) -> Result<CastDefinition> {
        for (ty, which) in [(from, "source"), (to, "target")] {
            if ty.domain().is_some() && ty.named_oid().1 {
                return Err(SqlError::unsupported("a cast from or to an array of a domain"));
            }
            let kind = ty.kind;
            if kind.category() == Category::Pseudo && kind.repr() != Repr::Record || kind == TypeKind::Record
            {
                let message = format!("{which} data type {} is a pseudo-type", self.format_type(kind));
                return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
            }
        }
        let (mut takes_typmod, reject) =
            (false, |message: &'static str| Err(SqlError::new(INVALID_OBJECT, message)));
        let method = match &create.method {
            CastMethodSpec::InOut => UserCastMethod::InOut,
            CastMethodSpec::Binary => {
                let of_repr = |repr: Repr| from.kind.repr() == repr || to.kind.repr() == repr;
                if from.kind.info().length != to.kind.info().length {
                    return reject("source and target data types are not physically compatible");
                }
                for (repr, message) in [
                    (Repr::Record, "composite data types are not binary-compatible"),
                    (Repr::Enum, "enum data types are not binary-compatible"),
                    (Repr::Array, "array data types are not binary-compatible"),
                ] {
                    if of_repr(repr) {
                        return reject(message);
                    }
                }
                if from.domain().or(to.domain()).is_some() {
                    return reject("domain data types must not be marked binary-compatible");
                }
                if from.kind.repr() != to.kind.repr() {
                    let what = format!(
                        "a cast WITHOUT FUNCTION from {} to {}",
                        self.format_type(from),
                        self.format_type(to)
                    );
                    return Err(SqlError::unsupported(what));
                }
                UserCastMethod::Relabel
            }
            CastMethodSpec::Function(routine) => {
                let found = self.resolve_cast_function(routine)?;
                let [first, others @ ..] = found.arg_types.as_slice() else {
                    return reject("cast function must take one to three arguments");
                };
                if others.len() > 2 {
                    return reject("cast function must take one to three arguments");
                }
                if !is_binary_coercible(from, *first) {
                    let message =
                        "argument of cast function must match or be binary-coercible from source data type";
                    return reject(message);
                }
                if others.first().is_some_and(|second| *second != TypeKind::Int4.into()) {
                    return reject("second argument of cast function must be type integer");
                }
                if others.get(1).is_some_and(|third| *third != TypeKind::Bool.into()) {
                    return reject("third argument of cast function must be type boolean");
                }
                if !is_binary_coercible(found.result, to) {
                    let message = "return data type of cast function must match or be binary-coercible to target data type";
                    return reject(message);
                }
                takes_typmod = !others.is_empty();
                UserCastMethod::Function(found.function)
            }
        };
        if from == to && !takes_typmod {
            return reject("source data type and target data type are the same");
        }
        if from == to {
            return Err(SqlError::unsupported("a length coercion cast"));
        }
        Ok(CastDefinition { from, to, context: create.context, method })
    }

    /// Resolves a function name, with or without argument types.
    fn resolve_cast_function(&self, routine: &RoutineName) -> Result<SupportFunction> {
        if let Some(signature) = self.resolve_signature(routine, false)? {
            return self.exact_support_function(&routine.name, &signature);
        }
        let name = &routine.name;
        match self.signatures_of(name).as_slice() {
            [one] => self.exact_support_function(name, one),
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
