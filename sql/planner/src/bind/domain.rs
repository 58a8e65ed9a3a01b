//! Binds domain definitions and enforces domain constraints.
//!
//! The catalog stores a domain's default and CHECK constraints as SQL text.
//! [`Binder::coerce_to_domain`] wraps each value that is converted to a domain in a call that
//! checks them, like PostgreSQL's `CoerceToDomain`. Domain values nested in arrays and composite
//! values are checked at run time by [`check_domain`].

use std::cell::Cell;

use cairn_sql_catalog::CatalogReader;
use cairn_sql_catalog::session::CatalogSession;
use cairn_sql_expr::func::args::oid;
use cairn_sql_expr::func::{Body, Builtin, DOMAIN_CHECK};
use cairn_sql_expr::{EvalContext, Program, Scalar};
use cairn_sql_parser::ast::{self, CastContext, Expr, Ident};
use cairn_sql_types::builtin::{AnyElement, Oid};
use cairn_sql_types::collation::Derivation;
use cairn_sql_types::domain::{Domain, DomainCheck};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Datum, Oid, Type, TypeKind};

use super::Binder;
use super::expr::coerce::NO_POSITION;
use super::expr::let_builder::LetBuilder;
use super::expr::reject_parameters;
use super::scope::{Clause, QueryLevel, Relation, Scope, ScopeColumn};
use crate::plan::{PlanSettings, print, with_stack};

/// The keyword that refers to the checked value in a domain constraint.
const VALUE: &str = "VALUE";

/// Maximum nesting depth of domain constraints and argument defaults. They can call functions that
/// need the same constraints or defaults, which would otherwise recurse forever.
const MAX_NESTING_DEPTH: usize = 8;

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
        let program =
            Program::compile(&Binder::new(catalog, &settings, &[]).apply_domain_checks(value, oid)?)?;
        values.chunks(1).try_for_each(|row| program.eval_row(context, row).map(drop))
    })
}

/// Resets [`CHECKING`], also if an interrupt unwinds the check.
struct RestoreDepth(usize);

impl Drop for RestoreDepth {
    fn drop(&mut self) {
        CHECKING.set(self.0);
    }
}

fn too_deep() -> SqlError {
    SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
}

impl Binder<'_> {
    /// Binds CREATE DOMAIN.
    pub(super) fn bind_create_domain(&mut self, new: &ast::CreateDomain) -> Result<Domain> {
        if new.null && new.not_null {
            let message = "conflicting NULL/NOT NULL constraints";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
        }
        let base = self.resolve_type(&new.base)?;
        if base.domain().is_some() && new.base.array {
            return Err(SqlError::unsupported("a domain over an array of a domain"));
        }
        let base_domain = base.domain().and_then(|oid| self.domain(oid));
        let base =
            self.declare_collation(base, new.collation.as_ref()).map_err(super::view::without_position)?;
        let column = Ident { name: new.name.name.clone(), position: new.name.position };
        let default = match &new.default {
            Some(default) => self.default_text(&column, base, default)?,
            None => base_domain.and_then(|domain| domain.default),
        };
        let mut domain = Domain { base, not_null: new.not_null, default, checks: Vec::new() };
        for (name, condition) in &new.checks {
            let check = self.bind_domain_check(&new.name.name, &domain, name.as_ref(), condition)?;
            domain.checks.push(check);
        }
        Ok(domain)
    }

    /// Binds a new CHECK constraint of a domain. Generates a constraint name if `name` is `None`.
    pub fn bind_domain_check(
        &mut self,
        domain_name: &str,
        domain: &Domain,
        name: Option<&Ident>,
        condition: &Expr,
    ) -> Result<DomainCheck> {
        let is_free = |name: &str| domain.checks.iter().all(|check| check.name != name);
        let name = match name {
            Some(Ident { name, .. }) if !is_free(name) => {
                let message = format!("constraint \"{name}\" for domain \"{domain_name}\" already exists");
                return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
            }
            Some(name) => name.name.clone(),
            None => {
                let numbers = (0..).map(|n| if n == 0 { String::new() } else { n.to_string() });
                let mut names = numbers.map(|n| format!("{domain_name}_check{n}"));
                names.find(|name| is_free(name)).expect("some numeric suffix is unused")
            }
        };
        let condition = self.domain_check_text(condition, domain.base)?;
        Ok(DomainCheck { name, condition, validated: true })
    }

    /// Parses and binds a stored domain constraint. Column 0 of the result is the checked value.
    pub fn bind_stored_domain_check(&mut self, text: &str, domain: &Domain) -> Result<Scalar> {
        // As in PostgreSQL, VALUE has the collation of the underlying type and not the domain's
        // own.
        let parent = domain.base.domain().and_then(|oid| self.domain(oid));
        let base =
            domain.base.with_collation(parent.map_or(Derivation::OF_TYPE, |parent| parent.base.collation));
        let condition = cairn_sql_parser::parse::parse_expression(text)?;
        self.in_stored_text(|binder| binder.bind_domain_condition(&condition, base)).map_err(|mut error| {
            // The position refers to the stored text, not to the client's statement.
            error.fields_mut().position = None;
            error
        })
    }

    /// Binds a domain constraint and returns the text to store in the catalog.
    fn domain_check_text(&mut self, expr: &Expr, base: Type) -> Result<String> {
        let (bound, notes) = self.with_annotations(|binder| binder.bind_domain_condition(expr, base))?;
        reject_parameters(expr, &bound)?;
        Ok(print::stored_expression(expr, &notes, &|_| VALUE.into()))
    }

    /// Formats a stored domain constraint for display.
    pub fn format_domain_check(&self, text: &str, base: Type, pretty: bool) -> Result<String> {
        let expr = cairn_sql_parser::parse::parse_expression(text)?;
        let bind = |binder: &mut Binder<'_>| binder.bind_domain_condition(&expr, base);
        Ok(self.deparse_stored(&expr, &|_| VALUE.into(), pretty, bind)?.text)
    }

    /// Binds a domain constraint. Column 0 of the result is the checked value.
    fn bind_domain_condition(&mut self, expr: &Expr, base: Type) -> Result<Scalar> {
        let value = ScopeColumn {
            name: VALUE.to_lowercase(),
            value: Scalar::Column { index: 0, ty: base },
            source: (0, 0),
            hidden: false,
            is_system: false,
        };
        let columns = vec![value];
        let alias = String::new();
        let relation =
            Relation { alias, schema: None, columns, table: None, row: None, position: NO_POSITION };
        let level = QueryLevel::new(Scope::of(relation), Clause::Other("check constraints"));
        self.levels.push(QueryLevel { is_standalone: true, ..level });
        let bound = self.bind_condition(expr, "CHECK");
        let level = self.levels.pop().expect("the level was pushed above");
        let condition = bound?;
        if !level.pending.is_empty() {
            let message = "cannot use subquery in check constraint";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(expr.position));
        }
        Ok(condition)
    }

    pub(super) fn domain(&self, oid: Oid) -> Option<Domain> {
        self.settings.text.names.as_ref()?.domain(oid).cloned()
    }

    /// Implements [`Binder::try_coerce`] for a domain or an array of one: casts `value` to the base
    /// type and checks the constraints. As in PostgreSQL, a value that already has the type `to` is
    /// not checked again.
    ///
    /// The constraints may call user-defined functions. Within a query, pass the result to
    /// [`Binder::hoist_routine_calls`].
    pub(super) fn coerce_to_domain(
        &mut self,
        value: Scalar,
        to: Type,
        context: CastContext,
        position: usize,
    ) -> Result<std::result::Result<Scalar, Type>> {
        let from = value.ty();
        if from.domain() == to.domain() {
            return Ok(Ok(value));
        }
        if let Scalar::Param { index, .. } = value
            && self.params[index].is_none_or(|known| known.kind == TypeKind::Unknown)
        {
            self.params[index] = Some(to.unmodified());
        }
        let (oid, is_array) = to.named_oid();
        // The types in a signature lack the modifier.
        let modifier = self.domain(oid).map_or(to.modifier, |domain| domain.base.modifier);
        let value = match self.try_coerce(value, Type::with_modifier(to.kind, modifier), context, position)? {
            Ok(value) => value,
            Err(_) => return Ok(Err(from)),
        };
        if context == CastContext::Implicit {
            self.annotate_cast(position, from, to);
        }
        if is_array {
            let ty = value.ty().with_domain(to.domain());
            let args = vec![value, Scalar::constant(Datum::Oid(oid), TypeKind::Oid)];
            return self.build_call(&DOMAIN_ARRAY_CHECK, args, ty, NO_POSITION).map(Ok);
        }
        self.with_nesting_limit(|binder| binder.apply_domain_checks(value, oid)).map(Ok)
    }

    /// Coerces a new value to the type `to`, which is its own type or a domain over it.
    pub(super) fn constrain(&mut self, value: Scalar, to: Type) -> Result<Scalar> {
        match to.domain() {
            Some(_) => self.coerce(value.with_domain(None), to, CastContext::Assignment, NO_POSITION),
            None => Ok(value),
        }
    }

    /// Runs `bind` for a domain constraint or an argument default. Fails with 54001 if these nest
    /// too deeply.
    pub(super) fn with_nesting_limit<T>(&mut self, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.nesting_depth >= MAX_NESTING_DEPTH {
            return Err(too_deep());
        }
        self.nesting_depth += 1;
        let bound = bind(self);
        self.nesting_depth -= 1;
        bound
    }

    /// Builds the call that checks the constraints of the domain and of the domains it is based on,
    /// innermost base first. `value` is evaluated once.
    fn apply_domain_checks(&mut self, value: Scalar, oid: Oid) -> Result<Scalar> {
        let mut domains = Vec::new();
        let mut next = Some(oid);
        while let Some((id, domain)) = next.and_then(|id| Some((id, self.domain(id)?))) {
            if !domain.checks.is_empty() || domain.default.is_some() {
                self.check_code_of(id)?;
            }
            next = domain.base.domain();
            domains.push(domain);
        }
        let mut shared = LetBuilder::default();
        let value = shared.share(value);
        let mut args = vec![value.clone(), Scalar::constant(Datum::Oid(oid), TypeKind::Oid)];
        let name = |value| Scalar::constant(value, TypeKind::Text);
        for domain in domains.into_iter().rev() {
            if domain.not_null {
                args.push(Scalar::Not(Box::new(Scalar::IsNull(Box::new(value.clone())))));
                args.push(name(Datum::Null));
            }
            for check in &domain.checks {
                let mut condition = self.bind_stored_domain_check(&check.condition, &domain)?;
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
static DOMAIN_ARRAY_CHECK: Builtin =
    Builtin::new("elements_belong", &[AnyElement, Oid], AnyElement, Body::Context(check_elements)).stable();

fn check_elements(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    // Constraint expressions may depend on the current time, the role or a setting.
    let catalog = c.session.catalog().and_then(|source| source.reader()).filter(|_| c.text.names.is_some());
    let catalog = catalog.ok_or_else(|| SqlError::unsupported("an array of a domain in this context"))?;
    if let Datum::Array(array) = &args[0] {
        check_domain(&catalog, c, oid(&args[1]), &array.items)?;
    }
    Ok(args[0].clone())
}
