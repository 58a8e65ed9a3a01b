//! Casts that users make. There is one at most from a type to another; they lie in no schema.

use super::function_ref::FunctionRef;
use crate::ast::CastContext;
use crate::types::TypeKind;

/// What makes a descriptor one of a cast.
#[derive(Clone, Debug, PartialEq)]
pub struct CastDesc {
    /// The type that is converted.
    pub from: TypeKind,
    /// What it becomes.
    pub to: TypeKind,
    /// Where it applies without being written.
    pub context: CastContext,
    /// How it is done.
    pub method: Conversion,
}

/// How a user's cast is done.
#[derive(Clone, Debug, PartialEq)]
pub enum Conversion {
    /// WITH FUNCTION, which may take the modifier of the type as well, and whether the cast was written.
    Function(FunctionRef),
    /// WITHOUT FUNCTION: the value stays as it is.
    Relabel,
    /// WITH INOUT: by way of its text.
    ByText,
}

/// What the descriptors of casts are called, in the place of a name.
pub const NAME: &str = "cast";
