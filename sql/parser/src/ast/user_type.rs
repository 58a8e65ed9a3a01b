//! AST for CREATE and ALTER of types and domains.

use super::{Expr, Ident, ObjectName, RoleName, TypeName};

/// CREATE TYPE.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateType {
    pub name: ObjectName,
    pub definition: TypeDefinition,
}

/// The body of CREATE TYPE.
#[derive(Clone, Debug, PartialEq)]
pub enum TypeDefinition {
    /// AS ENUM, with its labels.
    Enum(Vec<String>),
    /// `AS (...)`, with the fields.
    Composite(Vec<(Ident, TypeName)>),
    /// AS RANGE.
    Range {
        subtype: TypeName,
        /// Name of the multirange type. If `None`, it is derived from the range type's name.
        multirange: Option<ObjectName>,
    },
}

/// CREATE DOMAIN.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateDomain {
    pub name: ObjectName,
    /// The underlying type.
    pub base: TypeName,
    /// COLLATE.
    pub collation: Option<ObjectName>,
    pub default: Option<Expr>,
    pub not_null: Option<super::NotNull>,
    /// The CHECK constraints with their optional names.
    pub checks: Vec<(Option<Ident>, Expr)>,
}

/// ALTER TYPE.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterType {
    pub name: ObjectName,
    pub change: TypeChange,
    /// True for ALTER DOMAIN.
    pub is_domain: bool,
}

/// The action of ALTER TYPE or ALTER DOMAIN.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum TypeChange {
    AddValue {
        label: String,
        if_not_exists: bool,
        position: LabelPosition,
    },
    RenameValue {
        from: String,
        to: String,
    },
    RenameTo(Ident),
    OwnerTo(RoleName),
    SetSchema(Ident),
    /// Changes to the fields of a composite type.
    Fields(Vec<FieldChange>),
    /// `None` for DROP DEFAULT. This and the following variants apply only to domains.
    SetDefault(Option<Expr>),
    DropNotNull,
    /// SET NOT NULL or ADD NOT NULL, with the name of the constraint.
    SetNotNull(Option<Ident>),
    AddConstraint {
        name: Option<Ident>,
        condition: Expr,
        /// False for NOT VALID.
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

/// A change to a field of a composite type.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum FieldChange {
    Add(Ident, TypeName),
    SetType(Ident, TypeName),
    Rename { from: Ident, to: Ident },
    Drop { name: Ident, if_exists: bool },
}

/// Where ADD VALUE inserts the new enum label.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum LabelPosition {
    Last,
    Before(String),
    After(String),
}
