//! Lowers casts, and enforces the constraints of domains.
//!
//! Each value that is converted to a domain is wrapped in a call that checks them, like
//! PostgreSQL's `CoerceToDomain`. Domain values nested in arrays and composite values are checked
//! at run time by [`check_domain`].

use std::cell::Cell;

use cairn_sql_catalog::CatalogReader;
use cairn_sql_catalog::session::CatalogSession;
use cairn_sql_catalog::tree::{Cast, CastBy, Expr, NO_POSITION};
use cairn_sql_expr::func::args::oid;
use cairn_sql_expr::func::{
    Builtin, CastMethod, DOMAIN_CHECK, FROM_TEXT, TO_TEXT, cast, depends_on_result_type, length_coercion,
};
use cairn_sql_expr::{EvalContext, Program, Scalar};
use cairn_sql_types::builtin::AnyElement;
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::json::too_deep;
use cairn_sql_types::{Category, Datum, Domain, Oid, Result, StoredDefinition, Type, TypeKind};

use super::collation::with_collation;
use super::scalar::{LetBuilder, int4};
use super::{MAX_NESTING_DEPTH, Planner};
use crate::bind::expr::coerce::is_anonymous;
use crate::bind::{AtPosition, Binder};
use crate::plan::{PlanSettings, with_stack};

thread_local! {
    /// Number of active [`check_domain`] calls on this thread. A constraint can build a value that
    /// contains the same domain, so the calls can nest.
    static CHECKING: Cell<usize> = const { Cell::new(0) };
}

/// Checks `values` against the constraints of the domain `oid`. Used at run time for the fields of
/// a composite value and the elements of an array.
pub fn check_domain(
    catalog: &dyn CatalogReader,
    context: &EvalContext,
    oid: Oid,
    values: &[Datum],
) -> Result<()> {
    let Some(base) = context.text.names.as_ref().and_then(|names| Some(names.domain(oid)?.base.base()))
    else {
        return Ok(());
    };
    let depth = CHECKING.get();
    if depth >= MAX_NESTING_DEPTH {
        return Err(too_deep());
    }
    CHECKING.set(depth + 1);
    let _restore = RestoreDepth(depth);
    with_stack(|| {
        let settings = PlanSettings { text: context.text.clone(), ..PlanSettings::default() };
        let value = Scalar::Column { index: 0, ty: base };
        let mut check = Planner::new(Binder::new(catalog, &settings, &[])).apply_domain_checks(value, oid)?;
        isolate_calls(&mut check);
        let program = Program::compile(&check)?;
        values.chunks(1).try_for_each(|row| program.eval_row(context, row).map(drop))
    })
}

/// Makes the user-defined functions in an expression run without suspending it.
fn isolate_calls(value: &mut Scalar) {
    if let Scalar::Routine { called, .. } = value {
        std::sync::Arc::make_mut(called).mode = cairn_sql_expr::CallMode::Isolated;
    }
    value.children_mut().into_iter().for_each(isolate_calls);
}

/// Resets [`CHECKING`], also if an interrupt unwinds the check.
struct RestoreDepth(usize);

impl Drop for RestoreDepth {
    fn drop(&mut self) {
        CHECKING.set(self.0);
    }
}

impl Planner<'_> {
    pub(super) fn cast(&mut self, cast: Cast, expr: &Expr) -> Result<Scalar> {
        let (value, to) = (self.scalar(&expr.args[0])?, expr.ty);
        let plain = Type::new(to.kind);
        let value = match cast.by {
            CastBy::BuiltIn => self.convert(value, to.base(), cast.is_explicit, expr.position)?,
            // The COALESCE wrapper keeps an index lookup from treating this as a value of the other
            // type.
            CastBy::Relabel => Scalar::Coalesce { args: vec![value], ty: plain },
            CastBy::InOut => {
                let text = match value.ty().kind.category() {
                    Category::String => value,
                    _ => self.build_call(&TO_TEXT, vec![value], TypeKind::Text.into(), expr.position)?,
                };
                match to.kind.category() {
                    Category::String => relabel(text, plain),
                    _ => self.build_call(&FROM_TEXT, vec![text], plain, expr.position)?,
                }
            }
            // A function that receives the type modifier has applied it.
            CastBy::Function if expr.args[0].args.len() > 1 => {
                return Ok(with_collation(self.constrain(relabel(value, plain), to)?, to.collation));
            }
            CastBy::Function => relabel(value, plain),
        };
        let value = self.apply_modifier(value, to.base(), cast.is_explicit, expr.position)?;
        Ok(with_collation(self.constrain(value, to)?, to.collation))
    }

    /// Applies the built-in cast to a type that is not a domain.
    fn convert(&mut self, value: Scalar, to: Type, is_explicit: bool, position: usize) -> Result<Scalar> {
        let (from, plain) = (value.ty(), Type::new(to.kind));
        match value {
            Scalar::Const { value: Datum::Null, .. } => {
                return Ok(Scalar::Const { value: Datum::Null, ty: to });
            }
            // Only the cast of the whole array attaches field names to its rows.
            Scalar::Array { items, .. }
                if from.kind != to.kind && to.kind.is_array() && !is_anonymous(to) =>
            {
                let element = to.element().expect("the target is an array type");
                let items = items.into_iter().map(|item| {
                    // Nested arrays are subarrays and take the array type.
                    let to = if item.ty().kind.is_array() { to } else { element };
                    self.convert(item, to, is_explicit, position)
                        .and_then(|item| self.apply_modifier(item, to, is_explicit, position))
                });
                return Ok(Scalar::Array { items: items.collect::<Result<_>>()?, ty: to });
            }
            _ if from.kind == to.kind && to.modifier < 0 && from.modifier >= 0 && !is_anonymous(to) => {
                return Ok(relabel(value, plain));
            }
            _ if from.kind == to.kind => return Ok(value.with_domain(None)),
            _ => {}
        }
        let Some(found) = cast(from.kind, to.kind) else {
            let message = format!(
                "cannot cast type {} to {}",
                self.binder.format_type(from.kind),
                self.binder.format_type(to.kind)
            );
            return Err(SqlError::new(SqlState::CANNOT_COERCE, message).at_position(position));
        };
        let value = value.with_domain(None);
        match found.method {
            CastMethod::Relabel => Ok(relabel(value, plain)),
            CastMethod::Call(function) if function.args.len() == 2 => {
                self.build_call(function, vec![value, int4(to.modifier)], to, position)
            }
            CastMethod::Call(function) => self.build_call(function, vec![value], plain, position),
        }
    }

    /// Applies the type modifier (length or precision) of `to` to a value that already has that
    /// type.
    pub(crate) fn apply_modifier(
        &mut self,
        scalar: Scalar,
        to: Type,
        explicit: bool,
        position: usize,
    ) -> Result<Scalar> {
        if to.modifier < 0 || scalar.ty() == to {
            return Ok(scalar);
        }
        let Some(function) = length_coercion(to.kind) else { return Ok(scalar.retyped(to)) };
        let args = vec![
            scalar,
            Scalar::constant(Datum::Int4(to.modifier), TypeKind::Int4),
            Scalar::constant(Datum::Bool(explicit), TypeKind::Bool),
        ];
        self.build_call(function, args, to, position)
    }

    /// Checks a new value against the constraints of `to`, if that is a domain over its type or an
    /// array of one.
    pub(crate) fn constrain(&mut self, value: Scalar, to: Type) -> Result<Scalar> {
        if to.domain().is_none() {
            return Ok(value);
        }
        let (value, (oid, is_array)) = (value.with_domain(None), to.named_oid());
        if is_array {
            let ty = value.ty().with_domain(to.domain());
            return self.build_call(
                &DOMAIN_ARRAY_CHECK,
                vec![value, Scalar::constant(Datum::Oid(oid), TypeKind::Oid)],
                ty,
                NO_POSITION,
            );
        }
        self.with_nesting_limit(|planner| planner.apply_domain_checks(value, oid))
    }

    /// Lowers the stored constraint of a domain. Column 0 of the result is the checked value.
    pub fn domain_check(&mut self, stored: &StoredDefinition, domain: &Domain) -> Result<Scalar> {
        let condition = self.binder.load_expr(stored)?;
        self.over_value(&condition, domain.base)
    }

    /// Builds the call that checks the constraints of the domain and of the domains it is based on,
    /// innermost base first. `value` is evaluated once.
    fn apply_domain_checks(&mut self, value: Scalar, oid: Oid) -> Result<Scalar> {
        let mut domains = Vec::new();
        let mut next = Some(oid);
        while let Some((id, domain)) = next.and_then(|id| Some((id, self.binder.domain(id)?))) {
            if !domain.checks.is_empty() || domain.default.is_some() {
                self.binder.check_code_of(id)?;
            }
            next = domain.base.domain();
            domains.push(domain);
        }
        let mut shared = LetBuilder::default();
        let value = shared.share(value);
        let mut args = vec![value.clone(), Scalar::constant(Datum::Oid(oid), TypeKind::Oid)];
        let name = |value| Scalar::constant(value, TypeKind::Text);
        for domain in domains.into_iter().rev() {
            if domain.not_null.is_some() {
                args.push(Scalar::Not(Box::new(Scalar::IsNull(Box::new(value.clone())))));
                args.push(name(Datum::Null));
            }
            for check in &domain.checks {
                let mut condition = self.domain_check(&check.condition, &domain)?;
                substitute_value(&mut condition, &value);
                args.push(condition);
                args.push(name(Datum::text(check.name.as_str())));
            }
        }
        let ty = value.ty().with_domain(Some(oid));
        let checked = self.build_call(&DOMAIN_CHECK, args, ty, NO_POSITION)?;
        Ok(shared.finish(checked))
    }
}

/// Gives a value another type with the same representation.
fn relabel(value: Scalar, ty: Type) -> Scalar {
    match &value {
        Scalar::Call { function, .. } if depends_on_result_type(function) => {
            Scalar::Coalesce { args: vec![value], ty }
        }
        _ => value.retyped(ty),
    }
}

/// Replaces column 0 in `condition` with `value`.
fn substitute_value(condition: &mut Scalar, value: &Scalar) {
    match condition {
        Scalar::Column { ty, .. } => *condition = value.clone().with_domain(ty.domain()),
        Scalar::Let { values, body } => {
            values.iter_mut().for_each(|inner| substitute_value(inner, value));
            match value {
                // The body sees only the locals of this `Let`, so `value` must be added to them.
                Scalar::Local { ty, .. } if body.any(&mut |s| matches!(s, Scalar::Column { .. })) => {
                    values.push(value.clone());
                    substitute_value(body, &Scalar::Local { index: values.len() - 1, ty: *ty });
                }
                _ => substitute_value(body, value),
            }
        }
        other => other.children_mut().into_iter().for_each(|child| substitute_value(child, value)),
    }
}

/// Returns an array if all its elements satisfy the constraints of their domain. The arguments are
/// the array and the OID of the domain.
static DOMAIN_ARRAY_CHECK: Builtin = Builtin::new(
    "elements_belong",
    &[AnyElement, TypeKind::Oid],
    AnyElement,
    cairn_sql_expr::func::Body::Context(check_elements),
)
.stable();

fn check_elements(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    // Constraint expressions may depend on the current time, the role or a setting.
    let catalog = c.session.catalog().and_then(|source| source.reader()).filter(|_| c.text.names.is_some());
    let catalog = catalog.ok_or_else(|| SqlError::unsupported("an array of a domain in this context"))?;
    if let Datum::Array(array) = &args[0] {
        check_domain(&catalog, c, oid(&args[1]), &array.items)?;
    }
    Ok(args[0].clone())
}
