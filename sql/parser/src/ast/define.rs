//! Aggregates, operators and casts.

use super::{Ident, ObjectName, OperatorName, RoleName, RoutineArg, RoutineName, TypeName};

/// `name = value` in a definition.
#[derive(Clone, Debug, PartialEq)]
pub struct Attribute {
    /// Name.
    pub name: Ident,
    /// Value; `None`: the name alone says it.
    pub value: Option<AttributeValue>,
}

/// A value in a definition.
#[derive(Clone, Debug, PartialEq)]
pub enum AttributeValue {
    /// A type, a function or a word: only who asks knows.
    Name(TypeName),
    /// SETOF a type.
    SetOf(TypeName),
    /// An operator.
    Operator(OperatorName),
    /// A string or a number.
    Text(String),
}

/// CREATE AGGREGATE.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateAggregate {
    /// Name.
    pub name: ObjectName,
    /// OR REPLACE.
    pub replace: bool,
    /// Arguments; `None`: an attribute says the type of the only one.
    pub args: Option<AggregateArgs>,
    /// What it is made of.
    pub attributes: Vec<Attribute>,
}

/// The arguments of an aggregate; none: `(*)`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AggregateArgs {
    /// All of them.
    pub args: Vec<RoutineArg>,
    /// How many stand before ORDER BY.
    pub direct: Option<usize>,
}

/// CREATE OPERATOR.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateOperator {
    /// Name.
    pub name: OperatorName,
    /// What it is made of.
    pub attributes: Vec<Attribute>,
}

/// An operator as DROP and ALTER name it.
#[derive(Clone, Debug, PartialEq)]
pub struct OperatorSignature {
    /// Name.
    pub name: OperatorName,
    /// Type of the left operand; `None`: NONE.
    pub left: Option<TypeName>,
    /// Type of the right operand.
    pub right: TypeName,
}

/// ALTER OPERATOR.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterOperator {
    /// Which.
    pub operator: OperatorSignature,
    /// What changes.
    pub change: OperatorChange,
}

/// What ALTER OPERATOR changes.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum OperatorChange {
    OwnerTo(RoleName),
    SetSchema(Ident),
    Set(Vec<Attribute>),
}

/// DROP OPERATOR.
#[derive(Clone, Debug, PartialEq)]
pub struct DropOperator {
    /// Which.
    pub operators: Vec<OperatorSignature>,
    /// IF EXISTS.
    pub if_exists: bool,
    /// CASCADE.
    pub cascade: bool,
}

/// CREATE CAST.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateCast {
    /// The type that is converted.
    pub from: TypeName,
    /// What it becomes.
    pub to: TypeName,
    /// How.
    pub by: CastBy,
    /// Where it applies without being written.
    pub context: CastContext,
}

/// How a cast is done.
#[derive(Clone, Debug, PartialEq)]
pub enum CastBy {
    /// WITH FUNCTION.
    Function(RoutineName),
    /// WITHOUT FUNCTION.
    Nothing,
    /// WITH INOUT.
    Text,
}

/// DROP CAST.
#[derive(Clone, Debug, PartialEq)]
pub struct DropCast {
    /// The type that is converted.
    pub from: TypeName,
    /// What it becomes.
    pub to: TypeName,
    /// IF EXISTS.
    pub if_exists: bool,
    /// CASCADE.
    pub cascade: bool,
}

/// The least explicit context in which a cast applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CastContext {
    /// Anywhere.
    Implicit,
    /// When storing into a column, and explicitly.
    Assignment,
    /// Only where written.
    Explicit,
}
