//! Descriptors of user-defined casts (CREATE CAST). There is at most one cast per pair of types.
//! Casts belong to a database, not to a schema.

use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::Type;

use super::function_ref::FunctionRef;
use crate::ObjectHeader;

/// The descriptor of a cast.
#[derive(Clone, Debug)]
pub struct CastDesc {
    pub header: ObjectHeader,
    pub definition: CastDefinition,
}

/// The definition of a cast, like a row of `pg_cast`.
#[derive(Clone, Debug, PartialEq)]
pub struct CastDefinition {
    /// The source type.
    pub from: Type,
    /// The target type.
    pub to: Type,
    /// The contexts in which the cast is applied: implicit, assignment or explicit only.
    pub context: CastContext,
    pub method: UserCastMethod,
}

/// How a user-defined cast converts a value (`castmethod`).
#[derive(Clone, Debug, PartialEq)]
pub enum UserCastMethod {
    /// WITH FUNCTION. The function may also take the target typmod and a flag that is true for an
    /// explicit cast.
    Function(FunctionRef),
    /// WITHOUT FUNCTION: the types are binary coercible.
    Relabel,
    /// WITH INOUT: converts through the text representation.
    InOut,
}

/// The placeholder name of every cast descriptor, because casts have no names.
pub const NAME: &str = "cast";
