//! CREATE and ALTER of types.

use super::{Expr, Ident, ObjectName, RoleName, TypeName};

/// CREATE TYPE.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateType {
    /// Name.
    pub name: ObjectName,
    /// What it is.
    pub definition: TypeDefinition,
}

/// What CREATE TYPE defines.
#[derive(Clone, Debug, PartialEq)]
pub enum TypeDefinition {
    /// AS ENUM, with its labels.
    Enum(Vec<String>),
    /// AS, with its fields.
    Composite(Vec<(Ident, TypeName)>),
    /// AS RANGE.
    Range {
        /// The type of the values.
        of: TypeName,
        /// The name of the type of several ranges; `None`: it is made of the range's.
        multirange: Option<ObjectName>,
    },
}

/// CREATE DOMAIN.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateDomain {
    /// Name.
    pub name: ObjectName,
    /// The type below.
    pub base: TypeName,
    /// COLLATE.
    pub collation: Option<Ident>,
    /// DEFAULT.
    pub default: Option<Expr>,
    /// NOT NULL.
    pub not_null: bool,
    /// NULL.
    pub null: bool,
    /// CHECK, with the names given.
    pub checks: Vec<(Option<Ident>, Expr)>,
}

/// ALTER TYPE.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterType {
    /// Name.
    pub name: ObjectName,
    /// What changes.
    pub change: TypeChange,
    /// ALTER DOMAIN was said.
    pub is_domain: bool,
}

/// What ALTER TYPE changes.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum TypeChange {
    AddValue {
        label: String,
        if_not_exists: bool,
        place: LabelPlace,
    },
    RenameValue {
        from: String,
        to: String,
    },
    RenameTo(Ident),
    OwnerTo(RoleName),
    SetSchema(Ident),
    /// Of a composite type.
    Fields(Vec<FieldChange>),
    /// Of a domain, as all that follow. `None`: DROP DEFAULT.
    SetDefault(Option<Expr>),
    DropNotNull,
    SetNotNull,
    AddConstraint {
        name: Option<Ident>,
        condition: Expr,
        /// Not NOT VALID.
        validated: bool,
    },
    ValidateConstraint(Ident),
    DropConstraint {
        name: Ident,
        if_exists: bool,
    },
    RenameConstraint {
        from: Ident,
        to: Ident,
    },
}

/// What ALTER TYPE changes about a composite type's fields.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum FieldChange {
    Add(Ident, TypeName),
    SetType(Ident, TypeName),
    Rename { from: Ident, to: Ident },
    Drop { name: Ident, if_exists: bool },
}

/// Where a new label stands.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum LabelPlace {
    Last,
    Before(String),
    After(String),
}
