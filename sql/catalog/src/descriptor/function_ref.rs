//! References to the functions that implement user-defined aggregates, operators and casts.

use cairn_sql_expr::func::{Builtin, BuiltinRoutine, lookup_function};
use cairn_sql_types::{Oid, TypeKind};

use crate::dependency::{Dependency, ObjectRef, Part};

/// A function that a catalog object calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FunctionRef {
    /// A built-in function, identified by name and argument types. Built-ins that PostgreSQL lacks
    /// have no stable OID.
    BuiltIn(String, Vec<TypeKind>),
    /// A user-defined function.
    Defined(Oid),
}

impl From<&Builtin> for FunctionRef {
    fn from(function: &Builtin) -> FunctionRef {
        FunctionRef::BuiltIn(function.name.to_owned(), function.args.to_vec())
    }
}

impl FunctionRef {
    /// Resolves a reference to a built-in function. Returns `None` for a user-defined one, or if
    /// this binary lacks the function.
    pub fn builtin(&self) -> Option<&'static Builtin> {
        let FunctionRef::BuiltIn(name, args) = self else { return None };
        lookup_function(name).iter().copied().find(|function| function.args == args.as_slice())
    }

    /// Returns the function's OID in `pg_proc`, or 0 if this binary lacks the function.
    pub fn oid(&self) -> Oid {
        match self {
            FunctionRef::Defined(oid) => *oid,
            FunctionRef::BuiltIn(..) => {
                self.builtin().map_or(0, |function| BuiltinRoutine::Scalar(function).oid())
            }
        }
    }

    /// Returns the calling object's dependency on this function. Built-in functions need none.
    pub(crate) fn dependency(&self) -> Option<Dependency> {
        match self {
            FunctionRef::Defined(oid) => Some(Dependency::normal(Part::Whole, ObjectRef::whole(*oid))),
            FunctionRef::BuiltIn(..) => None,
        }
    }
}
