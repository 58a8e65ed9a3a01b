//! Values that an expression uses more than once, such as the operand of BETWEEN: evaluated once.

use super::Binder;
use super::scope::APPLIED;
use crate::expr::Scalar;
use crate::types::TypeKind;

/// The values of a [`Scalar::Let`] that is being made.
#[derive(Default)]
pub struct Shared {
    values: Vec<Scalar>,
}

impl Shared {
    /// What stands for a value in each of its places: itself where nothing is computed, so that
    /// conditions on columns stay such.
    pub fn take(&mut self, value: Scalar) -> Scalar {
        match value {
            Scalar::Const { .. } | Scalar::Param { .. } | Scalar::Outer { .. } | Scalar::Local { .. } => {
                value
            }
            Scalar::Column { index, .. } if index < APPLIED => value,
            value => {
                let ty = value.ty();
                self.values.push(value);
                Scalar::Local { index: self.values.len() - 1, ty }
            }
        }
    }

    /// The expression that uses them.
    pub fn around(self, body: Scalar) -> Scalar {
        if self.values.is_empty() { body } else { Scalar::Let { values: self.values, body: Box::new(body) } }
    }
}

impl Binder<'_> {
    /// A value in one more place. A parameter has the type that its first place gave it.
    pub(super) fn again(&self, value: &Scalar) -> Scalar {
        match value {
            Scalar::Param { index, ty } if ty.kind == TypeKind::Unknown => {
                Scalar::Param { index: *index, ty: self.params[*index].unwrap_or(*ty) }
            }
            value => value.clone(),
        }
    }
}
