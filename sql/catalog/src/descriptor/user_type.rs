//! Descriptors of user-defined types: enums, composite types, domains and ranges.
//!
//! A type is a `TableDesc` without rows, so it is locked, versioned and published like a table.
//! [`TypeDesc`] holds the type-specific fields.

use cairn_sql_types::{Domain, EnumLabels, Field, Oid, Repr, TypeKind, range};

use crate::TableDesc;

/// The type-specific part of a descriptor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TypeDesc {
    /// OID of the corresponding array type.
    pub array: Oid,
    pub form: TypeForm,
}

/// The definition of a user-defined type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TypeForm {
    Enum(EnumLabels),
    Composite(Vec<Field>),
    Domain(Domain),
    Range {
        subtype: TypeKind,
        /// The corresponding multirange type.
        multirange: TypeKind,
    },
    /// A multirange type, with its range type.
    Multirange(TypeKind),
}

impl TableDesc {
    /// Returns the type that this descriptor defines or, for a domain, its base type. Returns
    /// `None` if the object is not a type.
    pub fn type_kind(&self) -> Option<TypeKind> {
        let definition = self.definition.as_ref()?;
        let repr = match &definition.form {
            TypeForm::Enum(_) => Repr::Enum,
            TypeForm::Composite(_) => Repr::Record,
            TypeForm::Range { .. } => Repr::Range,
            TypeForm::Multirange(_) => Repr::Multirange,
            TypeForm::Domain(domain) => return Some(domain.base.kind),
        };
        Some(TypeKind::scalar(self.id, definition.array, repr))
    }

    /// If this is a range type, registers its subtype and multirange type, so that code without
    /// catalog access can handle its values.
    pub fn register_range_type(&self) {
        if let (Some(kind), Some(TypeDesc { form: TypeForm::Range { subtype, multirange }, .. })) =
            (self.type_kind(), &self.definition)
        {
            range::register_user_type([*subtype, kind, *multirange]);
        }
    }

    /// Returns the labels if this is an enum type.
    pub fn labels(&self) -> Option<&EnumLabels> {
        match &self.definition.as_ref()?.form {
            TypeForm::Enum(labels) => Some(labels),
            _ => None,
        }
    }

    /// Returns the fields if this is a composite type.
    pub fn fields(&self) -> Option<&[Field]> {
        match &self.definition.as_ref()?.form {
            TypeForm::Composite(fields) => Some(fields),
            _ => None,
        }
    }

    /// Returns the definition if this is a domain.
    pub fn domain(&self) -> Option<&Domain> {
        match &self.definition.as_ref()?.form {
            TypeForm::Domain(domain) => Some(domain),
            _ => None,
        }
    }
}
