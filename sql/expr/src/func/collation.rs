//! The functions through which the binder applies collations. SQL cannot call them by name.
//!
//! [`COLLATE`] converts a string to a collated type (see [`cairn_sql_types::collation::Collator`]),
//! or back. It is a call and not a relabeled column reference, so that operators and optimizer
//! rules that know nothing of collations cannot mistake its order for the column's.

use std::sync::Arc;

use cairn_sql_types::builtin::{AnyElement, Text};
use cairn_sql_types::collation::Collator;
use cairn_sql_types::interrupt::Interruptible;
use cairn_sql_types::{Datum, Record, Type, TypeKind};

use super::args::text;
use super::{Body, Builtin, Kernel};
use crate::Scalar;

/// Gives a string, or the elements of an array of strings, the result type.
pub static COLLATE: Builtin = Builtin::new(
    "collate",
    &[AnyElement],
    AnyElement,
    Body::Typed(|_, types, a| Ok(convert(&a[0], types[1].kind))),
)
.kernel(Kernel::Relabel);

/// Gives the fields of a record, or of each record in an array, the types of those of the second
/// argument. The value of such a field is the template for a nested record, or NULL. A template can
/// also be an `oid` with the bits of one collator for all strings, or 0 to convert them back.
pub static COLLATE_FIELDS: Builtin = Builtin::new(
    "collate_fields",
    &[AnyElement, TypeKind::Any],
    AnyElement,
    Body::Plain(|a| Ok(convert_fields(&a[0], &a[1]))),
);

/// Case conversion for arguments of a collated type.
static CASE_FUNCTIONS: [Builtin; 4] = [
    Builtin::new(
        "casefold",
        &[AnyElement],
        Text,
        Body::Typed(|_, types, a| Ok(Datum::text(collator(types).fold_case(text(&a[0]))))),
    ),
    Builtin::new(
        "lower",
        &[AnyElement],
        Text,
        Body::Typed(|_, types, a| Ok(Datum::text(collator(types).to_lower(text(&a[0]))))),
    )
    .infallible(),
    Builtin::new(
        "upper",
        &[AnyElement],
        Text,
        Body::Typed(|_, types, a| Ok(Datum::text(collator(types).to_upper(text(&a[0]))))),
    )
    .infallible(),
    Builtin::new(
        "initcap",
        &[AnyElement],
        Text,
        Body::Typed(|_, types, a| Ok(Datum::text(collator(types).initcap(text(&a[0]))))),
    ),
];

/// Finds [`COLLATE`] or a case conversion by name. They need no session.
pub fn lookup(name: &str) -> Option<&'static Builtin> {
    CASE_FUNCTIONS.iter().chain([&COLLATE]).find(|function| function.name == name)
}

impl Scalar {
    /// Converts a string or an array of strings to or from a collated type.
    #[must_use]
    pub fn collated_as(self, ty: Type) -> Scalar {
        match self {
            same if same.ty().kind == ty.kind => same,
            Scalar::Const { value, .. } => Scalar::Const { value: convert(&value, ty.kind), ty },
            other => Scalar::Call { function: &COLLATE, args: vec![other], ty, position: usize::MAX },
        }
    }

    /// Returns the operand of a conversion to a collated type, or else the expression itself.
    pub fn uncollated(&self) -> &Scalar {
        match self {
            Scalar::Call { function, args, ty, .. }
                if std::ptr::eq(*function, &COLLATE) && ty.kind.is_collated() =>
            {
                &args[0]
            }
            other => other,
        }
    }

    /// Like [`Scalar::uncollated`], but only if the collation is deterministic. The result has the
    /// same groups of equal values as the expression, though not the same order.
    pub fn equality_key(&self) -> &Scalar {
        if self.ty().kind.collator().is_some_and(Collator::is_deterministic) {
            self.uncollated()
        } else {
            self
        }
    }
}

fn collator(types: &[Type]) -> Collator {
    types[0].kind.collator().unwrap_or_default()
}

fn convert(value: &Datum, to: TypeKind) -> Datum {
    match (value, to.element()) {
        (Datum::Array(array), Some(element)) => array.with_items(element, array.items.clone()),
        _ => value.clone(),
    }
}

fn convert_fields(value: &Datum, template: &Datum) -> Datum {
    match (value, template) {
        (Datum::Record(record), Datum::Oid(bits)) => {
            let collator = Collator::from_stored(*bits).unwrap_or_default();
            let field = |(kind, value): &(TypeKind, Datum)| {
                let to = match kind.element().unwrap_or(*kind) {
                    _ if collator.is_bytewise() => kind.uncollated(),
                    TypeKind::Text | TypeKind::Varchar | TypeKind::Bpchar | TypeKind::Citext => {
                        collator.collated_type(*kind)
                    }
                    _ => *kind,
                };
                (to, if to == *kind { convert_fields(value, template) } else { convert(value, to) })
            };
            let fields = record.fields.iter().interruptible().map(field).collect();
            Datum::Record(Arc::new(Record::new(fields, record.names.clone())))
        }
        (Datum::Array(array), Datum::Record(_) | Datum::Oid(_)) => {
            let items = array.items.iter().interruptible().map(|item| convert_fields(item, template));
            array.with_items(array.element, items.collect())
        }
        (Datum::Record(record), Datum::Record(template)) => {
            let mut fields = record.fields.clone();
            for ((kind, value), (to, nested)) in fields.iter_mut().zip(&template.fields).interruptible() {
                if to.is_collatable() && (kind.is_collatable() || *kind == TypeKind::Unknown) {
                    (*kind, *value) = (*to, convert(value, *to));
                } else {
                    *value = convert_fields(value, nested);
                }
            }
            Datum::Record(Arc::new(Record::new(fields, record.names.clone())))
        }
        _ => value.clone(),
    }
}
