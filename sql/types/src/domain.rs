//! Domains (`CREATE DOMAIN`): a base type with additional constraints.
//!
//! Domains matter only during name resolution and value input. Columns, expressions and results
//! have the base type, so the rest of the system need not know about domains. An array of a domain
//! is treated as a domain over the base type's array type, with the constraint that every element
//! satisfies the element domain. It has an OID but no descriptor.

use crate::{Type, TypeKind};

/// The definition of a domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Domain {
    /// The underlying type, which is never a domain. It has the domain's collation.
    pub base: Type,
    /// OID of the parent domain, if this domain is defined over another one.
    pub parent_domain: Option<u32>,
    /// NOT NULL.
    pub not_null: bool,
    /// DEFAULT, as SQL text.
    pub default: Option<String>,
    /// CHECK constraints.
    pub checks: Vec<DomainCheck>,
}

/// A CHECK constraint of a domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DomainCheck {
    pub name: String,
    /// The condition on VALUE, as SQL text.
    pub condition: String,
    /// False if the constraint is marked NOT VALID.
    pub validated: bool,
}

/// Returns the OID of a domain's array type. It is derived in the same way as for a table's row
/// type.
pub fn array_oid(domain: u32) -> u32 {
    TypeKind::row_type(domain).array().map_or(0, TypeKind::oid)
}

/// Splits the OID of a domain or of its array type into the domain's OID and an "is array" flag.
pub fn split_oid(oid: u32) -> (u32, bool) {
    let domain = TypeKind::row_type_table(oid);
    (domain, domain != oid)
}
