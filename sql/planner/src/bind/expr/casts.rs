//! Looks up and applies user-defined casts (CREATE CAST).

use cairn_sql_catalog::descriptor::cast::UserCastMethod;
use cairn_sql_catalog::tree::{Cast, CastBy, Expr, Form};
use cairn_sql_catalog::{CastDefinition, Catalog, FunctionRef};
use cairn_sql_types::{Datum, Result, Type, TypeKind};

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
        value: Expr,
        to: Type,
        is_explicit: bool,
    ) -> Result<Expr> {
        let position = value.position;
        let (by, operand) = match &cast.method {
            UserCastMethod::Relabel => (CastBy::Relabel, value),
            UserCastMethod::InOut => (CastBy::InOut, value),
            UserCastMethod::Function(function) => {
                let mut args = vec![
                    value,
                    Expr::constant(Datum::Int4(to.modifier), TypeKind::Int4),
                    Expr::constant(Datum::Bool(is_explicit), TypeKind::Bool),
                ];
                args.truncate(self.argument_count(function));
                (CastBy::Function, self.call_support_function(function, args, position)?)
            }
        };
        Ok(Expr::new(Form::Cast(Cast { by, is_explicit }), vec![operand], to).at(position))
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
