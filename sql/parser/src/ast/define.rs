//! AST for statements that define, alter and drop aggregates, operators and casts.

use super::{Ident, ObjectName, OperatorName, RoleName, RoutineArg, RoutineName, TypeName};

/// A `name = value` item in a definition list, like PostgreSQL's `DefElem`.
#[derive(Clone, Debug, PartialEq)]
pub struct DefElem {
    pub name: Ident,
    /// `None` if only the name was given.
    pub value: Option<DefElemValue>,
}

/// The value of a definition item.
#[derive(Clone, Debug, PartialEq)]
pub enum DefElemValue {
    /// A type name, function name or keyword. The item's name determines which.
    Name(TypeName),
    /// `SETOF type`.
    SetOf(TypeName),
    Operator(OperatorName),
    /// A string or numeric literal.
    Text(String),
}

/// CREATE AGGREGATE.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateAggregate {
    pub name: ObjectName,
    /// OR REPLACE.
    pub replace: bool,
    /// `None` in the old syntax, where a definition item gives the single argument type.
    pub args: Option<AggregateArgs>,
    /// The definition list: SFUNC, STYPE and so on.
    pub attributes: Vec<DefElem>,
}

/// The arguments of an aggregate. An empty list means `(*)`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AggregateArgs {
    /// The direct arguments, followed by the aggregated ones.
    pub args: Vec<RoutineArg>,
    /// Number of direct arguments (those before ORDER BY) of an ordered-set aggregate.
    pub direct: Option<usize>,
}

/// CREATE OPERATOR.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateOperator {
    pub name: OperatorName,
    /// The definition list: FUNCTION, LEFTARG and so on.
    pub attributes: Vec<DefElem>,
}

/// Identifies an operator in DROP and ALTER.
#[derive(Clone, Debug, PartialEq)]
pub struct OperatorSignature {
    pub name: OperatorName,
    /// Type of the left operand. `None` (written NONE) for a prefix operator.
    pub left: Option<TypeName>,
    /// Type of the right operand.
    pub right: TypeName,
}

/// ALTER OPERATOR.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterOperator {
    pub operator: OperatorSignature,
    pub change: OperatorChange,
}

/// The action of ALTER OPERATOR.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum OperatorChange {
    OwnerTo(RoleName),
    SetSchema(Ident),
    Set(Vec<DefElem>),
}

/// DROP OPERATOR.
#[derive(Clone, Debug, PartialEq)]
pub struct DropOperator {
    pub operators: Vec<OperatorSignature>,
    pub if_exists: bool,
    pub cascade: bool,
}

/// CREATE CAST.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateCast {
    pub from: TypeName,
    pub to: TypeName,
    pub method: CastMethodSpec,
    /// The contexts in which the cast is applied automatically (AS ASSIGNMENT, AS IMPLICIT).
    pub context: CastContext,
}

/// How a cast converts its input.
#[derive(Clone, Debug, PartialEq)]
pub enum CastMethodSpec {
    /// WITH FUNCTION.
    Function(RoutineName),
    /// WITHOUT FUNCTION.
    Binary,
    /// WITH INOUT.
    InOut,
}

/// DROP CAST.
#[derive(Clone, Debug, PartialEq)]
pub struct DropCast {
    pub from: TypeName,
    pub to: TypeName,
    pub if_exists: bool,
    pub cascade: bool,
}

/// The least explicit context in which a cast may be applied (`pg_cast.castcontext`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CastContext {
    /// In any expression.
    Implicit,
    /// In assignments to a column and in explicit casts.
    Assignment,
    /// Only in explicit casts.
    Explicit,
}
