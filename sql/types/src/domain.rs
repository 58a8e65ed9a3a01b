//! Domains (`CREATE DOMAIN`): a base type with additional constraints.
//!
//! A [`Type`] identifies its domain, and its `kind` is that of the base type. Code that processes
//! values dispatches on `kind`, so it need not know about domains. An array of a domain is treated
//! as a domain over the base type's array type, with the constraint that every element satisfies
//! the element domain. It has an OID but no descriptor.
//!
//! An expression of a domain type is not checked again when it is assigned to that domain. Code
//! that builds a new value must therefore give it the base type, and then coerce it.

use crate::{Oid, StoredDefinition, Type, TypeKind};

/// The definition of a domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Domain {
    /// The underlying type, which may be another domain. It has the domain's collation.
    pub base: Type,
    /// The name of the NOT NULL constraint, if there is one.
    pub not_null: Option<String>,
    pub default: Option<StoredDefinition>,
    /// CHECK constraints.
    pub checks: Vec<DomainCheck>,
}

/// The number of a domain's NOT NULL constraint. Its CHECK constraints are numbered from 1.
pub const NOT_NULL_NUMBER: u32 = 0;

impl Domain {
    /// Returns the number and the name of each constraint.
    pub fn constraints(&self) -> impl Iterator<Item = (u32, &str)> {
        let checks = (1..).zip(self.checks.iter().map(|check| check.name.as_str()));
        self.not_null.as_deref().map(|name| (NOT_NULL_NUMBER, name)).into_iter().chain(checks)
    }

    pub fn has_constraint(&self, name: &str) -> bool {
        self.constraints().any(|(_, other)| other == name)
    }
}

/// A CHECK constraint of a domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DomainCheck {
    pub name: String,
    /// The condition on VALUE.
    pub condition: StoredDefinition,
    /// False if the constraint is marked NOT VALID.
    pub validated: bool,
}

impl Type {
    /// Returns the OID of the type if it is a domain or an array of a domain.
    pub fn domain(self) -> Option<Oid> {
        (self.domain != 0).then_some(self.domain)
    }

    /// Returns the domain over this type with the given OID, or the base type for `None`.
    #[must_use]
    pub fn with_domain(self, domain: Option<Oid>) -> Type {
        Type { domain: domain.unwrap_or(0), ..self }
    }

    /// Returns the type with all levels of domains removed, like PostgreSQL's `getBaseType`. An
    /// array of a domain becomes an array of the base type.
    #[must_use]
    pub fn base(self) -> Type {
        self.with_domain(None)
    }
}

/// Returns the OID of a domain's array type, which is derived as for a table's row type.
pub fn array_oid(domain: u32) -> u32 {
    TypeKind::row_type(domain).array().map_or(0, TypeKind::oid)
}
