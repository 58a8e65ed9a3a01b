//! Binds the input functions that take the OID of their result or element type, such as `array_in`.
//!
//! Every expression needs a concrete type, so the OID and the type modifier must be constants. The
//! call then becomes a cast from text, which also checks the constraints of domains.

use cairn_sql_catalog::tree::{Expr, Form};
use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::{Datum, Repr, Result, SqlError, SqlState, Type, TypeKind, modifier};

use crate::bind::Binder;

impl Binder<'_> {
    /// Returns `None` if the call is not one of such a function.
    pub(super) fn bind_polymorphic_input(&mut self, name: &str, args: &[Expr]) -> Result<Option<Expr>> {
        let repr = match (name, args.len()) {
            ("array_in", 3) => Repr::Array,
            ("record_in", 3) => Repr::Record,
            ("range_in", 3) => Repr::Range,
            ("multirange_in", 3) => Repr::Multirange,
            ("enum_in", 2) => Repr::Enum,
            _ => return Ok(None),
        };
        let (Some(oid), Some(typmod)) = (constant(&args[1]), args.get(2).map_or(Some(-1), constant)) else {
            return Err(SqlError::unsupported(format!("{name} with a type that is not a constant")));
        };
        let named = self.settings.text.type_of(oid as u32);
        let result = if repr == Repr::Array { named.and_then(|ty| ty.array()) } else { named };
        let Some((named, mut ty)) =
            named.zip(result).filter(|(_, ty)| ty.kind.repr() == repr && !ty.kind.is_pseudo())
        else {
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, format!("{name} cannot read type {oid}")));
        };
        let mut value = self.implicit(args[0].clone(), Type::new(TypeKind::Cstring))?;
        for to in [Type::new(TypeKind::Text), ty] {
            value = self.coerce(value, to, CastContext::Explicit)?;
        }
        if named.domain().is_none() && modifier::affects_values(named.kind) {
            // Unlike a cast, an input function rejects a string that is too long.
            ty.modifier = modifier::validate(named.kind, typmod)?;
            value = self.implicit(value, ty)?;
        }
        Ok(Some(value))
    }
}

/// Returns the value of a constant integer or OID.
fn constant(expr: &Expr) -> Option<i32> {
    match (&expr.form, expr.value()) {
        (Form::Cast(_), _) if expr.ty.kind.repr() == Repr::Oid => constant(expr.args.first()?),
        (_, Some(Datum::Int4(value))) => Some(value),
        (_, Some(Datum::Oid(value))) => Some(value as i32),
        _ => None,
    }
}
