//! The users' casts, where types convert.

use super::Binder;
use super::coerce::NOWHERE;
use crate::catalog::cast::Conversion;
use crate::catalog::{CastDesc, Catalog, FunctionRef};
use crate::error::Result;
use crate::expr::Scalar;
use crate::func::{FROM_TEXT, TO_TEXT};
use crate::types::{Category, Datum, Type, TypeKind};

/// The casts that a catalog has besides the built-in ones.
#[derive(Clone, Copy, Default)]
pub struct Casts<'a>(Option<&'a Catalog>);

impl<'a> Casts<'a> {
    /// The one from a type to another, which comes before what is built in.
    pub fn find(self, from: TypeKind, to: TypeKind) -> Option<&'a CastDesc> {
        self.0?.cast(from, to)?.cast.as_ref()
    }
}

impl<'a> Binder<'a> {
    /// The users' casts.
    pub(super) fn casts(&self) -> Casts<'a> {
        let catalog = self.catalog;
        Casts(catalog.whole())
    }
}

impl Binder<'_> {
    /// A value as a user's cast makes it.
    pub(super) fn by_cast(
        &mut self,
        cast: &CastDesc,
        value: Scalar,
        to: Type,
        explicit: bool,
        position: usize,
    ) -> Result<Scalar> {
        let plain = Type::new(to.kind);
        if !explicit {
            self.note_cast(position, value.ty(), to);
        }
        let value = match &cast.method {
            // What is looked for in an index must not be taken for the other type's value.
            Conversion::Relabel => Scalar::Coalesce { args: vec![value], ty: plain },
            Conversion::ByText => {
                let text = match value.ty().kind.category() {
                    Category::String => value,
                    _ => self.call(&TO_TEXT, vec![value], Type::new(TypeKind::Text), position)?,
                };
                match to.kind.category() {
                    Category::String => text.retyped(plain),
                    _ => self.call(&FROM_TEXT, vec![text], plain, position)?,
                }
            }
            Conversion::Function(function) => {
                let more = [
                    Scalar::constant(Datum::Int4(to.modifier), TypeKind::Int4),
                    Scalar::constant(Datum::Bool(explicit), TypeKind::Bool),
                ];
                let wanted = self.argument_count(function).saturating_sub(1);
                let more = more.into_iter().take(wanted).map(|arg| (arg, NOWHERE));
                let args = std::iter::once((value, position)).chain(more).collect();
                self.need_component(0, function);
                let made = self.call_component(function, args, position)?.retyped(plain);
                if wanted > 0 {
                    // It has seen to the length.
                    return Ok(made);
                }
                made
            }
        };
        self.apply_modifier(value, to, explicit, position)
    }

    fn argument_count(&self, function: &FunctionRef) -> usize {
        match function {
            FunctionRef::BuiltIn(_, args) => args.len(),
            FunctionRef::Defined(oid) => {
                let found = self.catalog.relation(*oid);
                found.and_then(|desc| Some(desc.routine.as_ref()?.inputs().count())).unwrap_or(1)
            }
        }
    }
}
