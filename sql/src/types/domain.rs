//! Domains: types whose values are some of another's.
//!
//! A domain is there where names are resolved and where values come in. Columns, expressions and results are of the type
//! below it, so that nothing else has to know of domains.

use super::Type;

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
