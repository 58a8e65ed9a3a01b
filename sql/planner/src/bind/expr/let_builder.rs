//! Single evaluation of values that an expression uses more than once, such as the operand of
//! BETWEEN.

use cairn_sql_expr::Scalar;
use cairn_sql_types::TypeKind;

use crate::bind::Binder;
use crate::bind::scope::PENDING_BASE;

/// Collects the values of a [`Scalar::Let`].
#[derive(Default)]
pub struct LetBuilder {
    values: Vec<Scalar>,
}

impl LetBuilder {
    /// Adds a value and returns the reference to use in its place. Constants, parameters and plain
    /// columns are returned unchanged, so that the optimizer still recognizes conditions on
    /// columns.
    pub fn share(&mut self, value: Scalar) -> Scalar {
        match value {
            Scalar::Const { .. } | Scalar::Param { .. } | Scalar::Outer { .. } | Scalar::Local { .. } => {
                value
            }
            Scalar::Column { index, .. } if index < PENDING_BASE => value,
            value => {
                let ty = value.ty();
                self.values.push(value);
                Scalar::Local { index: self.values.len() - 1, ty }
            }
        }
    }

    /// Wraps `body` in a `Let`, unless no value was added.
    pub fn finish(self, body: Scalar) -> Scalar {
        if self.values.is_empty() { body } else { Scalar::Let { values: self.values, body: Box::new(body) } }
    }
}

impl Binder<'_> {
    /// Records that the construct at `position` uses `value` more than once, if it is volatile.
    pub(super) fn annotate_reuse(&self, value: &Scalar, position: usize) {
        self.annotate(|notes| value.is_volatile() && notes.volatile_operands.insert(position));
    }

    /// Clones a value for another use. A parameter gets the type that its first use inferred.
    pub(crate) fn reuse_value(&self, value: &Scalar) -> Scalar {
        match value {
            Scalar::Param { index, ty } if ty.kind == TypeKind::Unknown => Scalar::Param {
                index: *index,
                ty: self.params[*index].unwrap_or(*ty).base().with_collation(ty.collation),
            },
            value => value.clone(),
        }
    }
}
