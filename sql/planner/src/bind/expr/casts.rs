//! Looks up and applies user-defined casts (CREATE CAST).

use cairn_sql_catalog::descriptor::cast::UserCastMethod;
use cairn_sql_catalog::{CastDefinition, Catalog, FunctionRef};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{FROM_TEXT, TO_TEXT};
use cairn_sql_types::error::Result;
use cairn_sql_types::{Category, Datum, Type, TypeKind};

use super::coerce::NO_POSITION;
use crate::bind::Binder;

/// The user-defined casts of a catalog.
#[derive(Clone, Copy, Default)]
pub struct UserCasts<'a>(Option<&'a Catalog>);

impl<'a> UserCasts<'a> {
    /// Returns the user-defined cast between two types. It takes precedence over a built-in cast.
    /// As in PostgreSQL, a cast from or to a domain is never used.
    pub fn find(self, from: TypeKind, to: TypeKind) -> Option<&'a CastDefinition> {
        Some(&self.0?.cast(from.into(), to.into())?.definition)
    }
}

impl<'a> Binder<'a> {
    pub(crate) fn user_casts(&self) -> UserCasts<'a> {
        let catalog = self.catalog;
        UserCasts(catalog.full_catalog())
    }
}

impl Binder<'_> {
    /// Converts `value` to the type `to` with a user-defined cast.
    pub(crate) fn apply_user_cast(
        &mut self,
        cast: &CastDefinition,
        value: Scalar,
        to: Type,
        explicit: bool,
        position: usize,
    ) -> Result<Scalar> {
        let plain = Type::new(to.kind);
        if !explicit {
            self.annotate_cast(position, value.ty(), to);
        }
        let value = match &cast.method {
            // The COALESCE wrapper keeps an index lookup from treating this as a value of the other
            // type.
            UserCastMethod::Relabel => Scalar::Coalesce { args: vec![value], ty: plain },
            UserCastMethod::InOut => {
                let text = match value.ty().kind.category() {
                    Category::String => value,
                    _ => self.build_call(&TO_TEXT, vec![value], Type::new(TypeKind::Text), position)?,
                };
                match to.kind.category() {
                    Category::String => text.retyped(plain),
                    _ => self.build_call(&FROM_TEXT, vec![text], plain, position)?,
                }
            }
            UserCastMethod::Function(function) => {
                let extra_args = [
                    Scalar::constant(Datum::Int4(to.modifier), TypeKind::Int4),
                    Scalar::constant(Datum::Bool(explicit), TypeKind::Bool),
                ];
                let extra_count = self.argument_count(function).saturating_sub(1);
                let extra_args = extra_args.into_iter().take(extra_count).map(|arg| (arg, NO_POSITION));
                let args = std::iter::once((value, position)).chain(extra_args).collect();
                self.require_execute(0, function);
                let result = self.call_support_function(function, args, position)?.retyped(plain);
                if extra_count > 0 {
                    // The cast function received the type modifier and has applied it.
                    return Ok(result);
                }
                result
            }
        };
        self.apply_modifier(value, to, explicit, position)
    }

    fn argument_count(&self, function: &FunctionRef) -> usize {
        match function {
            FunctionRef::BuiltIn(_, args) => args.len(),
            FunctionRef::Defined(oid) => {
                self.catalog.routine(*oid).map_or(1, |desc| desc.definition.inputs().count())
            }
        }
    }
}
