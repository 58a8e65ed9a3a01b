//! Domains: types whose values are some of another's.
//!
//! A domain is there where names are resolved and where values come in. Columns, expressions and results are of the type
//! below it, so that nothing else has to know of domains. An array over a domain is like a domain over arrays, whose
//! condition is that all elements belong to the other one: it has an OID, and no descriptor.

use super::{Type, TypeKind};

/// A domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Domain {
    /// The type of its values, which is no domain.
    pub base: Type,
    /// OID of the domain that it is over.
    pub over: Option<u32>,
    /// COLLATE, which its columns get, where it is not that of the type.
    pub collation: Option<String>,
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
    /// Name.
    pub name: String,
    /// The condition on VALUE, as SQL text.
    pub condition: String,
    /// Not NOT VALID.
    pub validated: bool,
}

/// The OID of the type of arrays over a domain, which is made like that of arrays over a table's rows.
pub fn array_over(domain: u32) -> u32 {
    TypeKind::of_rows(domain).array().map_or(0, TypeKind::oid)
}

/// The domain that an OID is of, and whether it is that of the arrays over it.
pub fn split(oid: u32) -> (u32, bool) {
    let domain = TypeKind::table_of_rows(oid);
    (domain, domain != oid)
}
