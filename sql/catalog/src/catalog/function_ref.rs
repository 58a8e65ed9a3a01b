//! The functions that aggregates, operators and casts are made of.

use super::dependency::{Dependency, ObjectRef, Part};
use crate::func::{Builtin, lookup_function, oid_of};
use crate::types::{Oid, TypeKind};

/// A function that an object of the catalog calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FunctionRef {
    /// A built-in one, by its name and the types of its arguments: one that PostgreSQL lacks has no lasting OID.
    BuiltIn(String, Vec<TypeKind>),
    /// A user's.
    Defined(Oid),
}

impl From<&Builtin> for FunctionRef {
    fn from(function: &Builtin) -> FunctionRef {
        FunctionRef::BuiltIn(function.name.to_owned(), function.args.to_vec())
    }
}

impl FunctionRef {
    /// The built-in function that it is.
    pub fn builtin(&self) -> Option<&'static Builtin> {
        let FunctionRef::BuiltIn(name, args) = self else { return None };
        lookup_function(name).iter().copied().find(|function| function.args == args.as_slice())
    }

    /// Its OID in `pg_proc`; 0: this build has none such.
    pub fn oid(&self) -> Oid {
        match self {
            FunctionRef::Defined(oid) => *oid,
            FunctionRef::BuiltIn(..) => self.builtin().and_then(oid_of).unwrap_or(0),
        }
    }

    /// What an object that calls it needs.
    pub(super) fn needed(&self) -> Option<Dependency> {
        match self {
            FunctionRef::Defined(oid) => Some(Dependency::normal(Part::Whole, ObjectRef::whole(*oid))),
            FunctionRef::BuiltIn(..) => None,
        }
    }
}
