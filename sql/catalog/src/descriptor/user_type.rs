//! Descriptors of user-defined types: enums, composite types, domains and ranges.

use cairn_sql_types::{Domain, EnumLabels, Field, Oid, Repr, Type, TypeKind, range};

use crate::ObjectHeader;

/// The descriptor of a user-defined type.
#[derive(Clone, Debug)]
pub struct TypeDesc {
    pub header: ObjectHeader,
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

impl TypeDesc {
    /// Returns the type that this descriptor defines.
    pub fn ty(&self) -> Type {
        self.domain().map_or_else(|| self.type_kind().into(), |domain| domain.base.with_domain(Some(self.id)))
    }

    /// Returns the `kind` of [`TypeDesc::ty`], which for a domain is that of its base type.
    pub fn type_kind(&self) -> TypeKind {
        let repr = match &self.form {
            TypeForm::Enum(_) => Repr::Enum,
            TypeForm::Composite(_) => Repr::Record,
            TypeForm::Range { .. } => Repr::Range,
            TypeForm::Multirange(_) => Repr::Multirange,
            TypeForm::Domain(domain) => return domain.base.kind,
        };
        TypeKind::scalar(self.id, self.array, repr)
    }

    /// If this is a range type, registers its subtype and multirange type, so that code without
    /// catalog access can handle its values.
    pub fn register_range_type(&self) {
        if let TypeForm::Range { subtype, multirange } = self.form {
            range::register_user_type([subtype, self.type_kind(), multirange]);
        }
    }

    /// Returns the labels if this is an enum type.
    pub fn labels(&self) -> Option<&EnumLabels> {
        match &self.form {
            TypeForm::Enum(labels) => Some(labels),
            _ => None,
        }
    }

    /// Returns the fields if this is a composite type.
    pub fn fields(&self) -> Option<&[Field]> {
        match &self.form {
            TypeForm::Composite(fields) => Some(fields),
            _ => None,
        }
    }

    /// Returns the id by which `Part::Constraint` refers to the domain constraint with this name.
    pub fn find_constraint(&self, name: &str) -> Option<Oid> {
        self.domain()?.constraints().find(|(_, other)| *other == name).map(|(id, _)| id)
    }

    /// Returns the definition if this is a domain.
    pub fn domain(&self) -> Option<&Domain> {
        match &self.form {
            TypeForm::Domain(domain) => Some(domain),
            _ => None,
        }
    }
}
