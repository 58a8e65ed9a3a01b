//! Types that users make.
//!
//! A type has the descriptor of a relation without rows: locks, versions and publication are the same for both.
//! [`TypeDesc`] is what a type has besides.

use super::TableDesc;
use crate::types::{Domain, Field, Labels, Oid, Repr, TypeKind, range};

/// What makes a relation's descriptor one of a type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TypeDesc {
    /// OID of the array type over it.
    pub array: Oid,
    /// What its values are.
    pub form: TypeForm,
}

/// What the values of a type are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TypeForm {
    /// One of several labels.
    Enum(Labels),
    /// Several fields.
    Composite(Vec<Field>),
    /// Some of another type's values.
    Domain(Domain),
    /// Ranges of another type's values.
    Range {
        /// The type of the values.
        of: TypeKind,
        /// The type of several ranges.
        multirange: TypeKind,
    },
    /// Several ranges: the type of these.
    Multirange(TypeKind),
}

impl TableDesc {
    /// The type that this describes, or that is below the domain.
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

    /// Makes known where values are handled what ranges of the type consist of.
    pub fn make_ranges_known(&self) {
        if let (Some(kind), Some(TypeDesc { form: TypeForm::Range { of, multirange }, .. })) =
            (self.type_kind(), &self.definition)
        {
            range::make_known([*of, kind, *multirange]);
        }
    }

    /// The labels, where it describes an enum type.
    pub fn labels(&self) -> Option<&Labels> {
        match &self.definition.as_ref()?.form {
            TypeForm::Enum(labels) => Some(labels),
            _ => None,
        }
    }

    /// The fields, where it describes a composite type.
    pub fn fields(&self) -> Option<&[Field]> {
        match &self.definition.as_ref()?.form {
            TypeForm::Composite(fields) => Some(fields),
            _ => None,
        }
    }

    /// The domain that this describes.
    pub fn domain(&self) -> Option<&Domain> {
        match &self.definition.as_ref()?.form {
            TypeForm::Domain(domain) => Some(domain),
            _ => None,
        }
    }
}
