//! Domains: from a definition to the texts that the catalog keeps, and the check of values.

use std::cell::Cell;

use super::Binder;
use super::coerce::NOWHERE;
use super::scope::{Clause, Level, Relation, Scope, ScopeColumn};
use super::shared::Shared;
use crate::ast::{self, Expr, Ident};
use crate::catalog::CatalogReader;
use crate::catalog::session::CatalogSession;
use crate::error::{Result, SqlError, SqlState};
use crate::expr::{EvalContext, Program, Scalar};
use crate::func::args::oid;
use crate::func::{BELONGS, Body, Builtin};
use crate::plan::{PlanSettings, print, with_stack};
use crate::types::builtin::{AnyElement, Oid};
use crate::types::domain::{Domain, DomainCheck, split};
use crate::types::{Datum, Oid, Type, TypeKind};

/// What a value is called in conditions.
const VALUE: &str = "VALUE";

/// How deep conditions of domains and defaults of arguments may be bound one in another: they may call functions that ask for the
/// same ones.
const MAX_RESTRICTING: usize = 8;

thread_local! {
    /// Calls of [`check_domain`] that are under way: a condition may make a value that has the domain in it again.
    static CHECKING: Cell<usize> = const { Cell::new(0) };
}

/// Fails unless values belong to a domain that stand within another one, as its fields or elements.
pub fn check_domain(
    catalog: &dyn CatalogReader,
    context: &EvalContext,
    oid: Oid,
    values: &[Datum],
) -> Result<()> {
    let Some(base) = context.text.names.as_ref().and_then(|names| Some(names.domain(oid)?.base)) else {
        return Ok(());
    };
    let depth = CHECKING.get();
    if depth >= MAX_RESTRICTING {
        return Err(too_deep());
    }
    CHECKING.set(depth + 1);
    let _restore = RestoreDepth(depth);
    with_stack(|| {
        let settings = PlanSettings { text: context.text.clone(), ..PlanSettings::default() };
        let value = Scalar::Column { index: 0, ty: base };
        let program = Program::compile(&Binder::new(catalog, &settings, &[]).belonging(value, Some(oid))?)?;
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
    /// CREATE DOMAIN.
    pub(super) fn new_domain(&mut self, new: &ast::CreateDomain) -> Result<Domain> {
        if new.null && new.not_null {
            let message = "conflicting NULL/NOT NULL constraints";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
        }
        let (base, over) = self.resolve_domain(&new.base)?;
        if over.is_some() && new.base.array {
            return Err(SqlError::unsupported("a domain over an array of a domain"));
        }
        let below = over.and_then(|oid| self.domain(oid));
        let said = new.collation.as_ref().map(|collation| collation.name.clone());
        self.check_collation(said.as_deref(), base)?;
        let collation = said.or_else(|| below.as_ref()?.collation.clone());
        let column = Ident { name: new.name.name.clone(), position: new.name.position };
        let default = match &new.default {
            Some(default) => self.default_text(&column, base, default)?,
            None => below.and_then(|domain| domain.default),
        };
        let mut domain =
            Domain { base, over, collation, not_null: new.not_null, default, checks: Vec::new() };
        for (name, condition) in &new.checks {
            let check = self.new_domain_check(&new.name.name, &domain, name.as_ref(), condition)?;
            domain.checks.push(check);
        }
        Ok(domain)
    }

    /// Another constraint for a domain, which is called so.
    pub fn new_domain_check(
        &mut self,
        called: &str,
        domain: &Domain,
        name: Option<&Ident>,
        condition: &Expr,
    ) -> Result<DomainCheck> {
        let is_free = |name: &str| domain.checks.iter().all(|check| check.name != name);
        let name = match name {
            Some(Ident { name, .. }) if !is_free(name) => {
                let message = format!("constraint \"{name}\" for domain \"{called}\" already exists");
                return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
            }
            Some(name) => name.name.clone(),
            None => {
                let numbers = (0..).map(|n| if n == 0 { String::new() } else { n.to_string() });
                let mut names = numbers.map(|n| format!("{called}_check{n}"));
                names.find(|name| is_free(name)).expect("some number is free")
            }
        };
        let condition = self.condition_text(condition, domain.base)?;
        Ok(DomainCheck { name, condition, validated: true })
    }

    /// A stored condition, in which column 0 is the value.
    pub fn domain_condition(&mut self, text: &str, base: Type) -> Result<Scalar> {
        let condition = crate::parse::parse_expression(text)?;
        self.stored(|binder| binder.value_condition(&condition, base)).map_err(|mut error| {
            // It would point into the wrong statement.
            error.fields_mut().position = None;
            error
        })
    }

    /// A condition's text.
    fn condition_text(&mut self, expr: &Expr, base: Type) -> Result<String> {
        let (bound, notes) = self.with_notes(|binder| binder.value_condition(expr, base))?;
        if bound.any(&mut |s| matches!(s, Scalar::Param { .. })) {
            let message = "there is no parameter $1";
            return Err(SqlError::new(SqlState::UNDEFINED_PARAMETER, message).at(expr.position));
        }
        Ok(print::stored_expression(expr, &notes, &|_| VALUE.into()))
    }

    /// A stored condition as people see it.
    pub fn shown_condition(&self, text: &str, base: Type, pretty: bool) -> Result<String> {
        let expr = crate::parse::parse_expression(text)?;
        let bind = |binder: &mut Binder<'_>| binder.value_condition(&expr, base);
        Ok(self.shown_stored(&expr, &|_| VALUE.into(), pretty, bind)?.text)
    }

    /// A condition in which column 0 is the value.
    fn value_condition(&mut self, expr: &Expr, base: Type) -> Result<Scalar> {
        let value = ScopeColumn {
            name: VALUE.to_lowercase(),
            value: Scalar::Column { index: 0, ty: base },
            source: (0, 0),
            hidden: false,
            is_system: false,
        };
        let columns = vec![value];
        let alias = String::new();
        let relation = Relation { alias, schema: None, columns, table: None, row: None, position: NOWHERE };
        let level = Level::new(Scope::of(relation), Clause::Other("check constraints"));
        self.levels.push(Level { is_lone: true, ..level });
        let bound = self.condition(expr, "CHECK");
        let level = self.levels.pop().expect("it was pushed");
        let condition = bound?;
        if !level.applies.is_empty() {
            let message = "cannot use subquery in check constraint";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(expr.position));
        }
        Ok(condition)
    }

    pub(super) fn domain(&self, oid: Oid) -> Option<Domain> {
        self.settings.text.names.as_ref()?.domain(oid).cloned()
    }

    /// A value of a domain's base type, which must belong to the domain if there is one.
    pub(super) fn belonging(&mut self, value: Scalar, domain: Option<Oid>) -> Result<Scalar> {
        let Some(oid) = domain else { return Ok(value) };
        if let (_, true) = split(oid) {
            let ty = value.ty();
            let args = vec![value, Scalar::constant(Datum::Oid(oid), TypeKind::Oid)];
            return self.call(&ELEMENTS_BELONG, args, ty, NOWHERE);
        }
        self.nested(|binder| binder.restricted(value, oid))
    }

    /// Binds a domain's conditions or an argument's default, but not without end.
    pub(super) fn nested<T>(&mut self, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.restricting >= MAX_RESTRICTING {
            return Err(too_deep());
        }
        self.restricting += 1;
        let bound = bind(self);
        self.restricting -= 1;
        bound
    }

    fn restricted(&mut self, value: Scalar, oid: Oid) -> Result<Scalar> {
        let mut domains = Vec::new();
        let mut next = Some(oid);
        while let Some(domain) = next.and_then(|oid| self.domain(oid)) {
            next = domain.over;
            domains.push(domain);
        }
        let mut shared = Shared::default();
        let value = shared.take(value);
        let mut args = vec![value.clone(), Scalar::constant(Datum::Oid(oid), TypeKind::Oid)];
        let name = |value| Scalar::constant(value, TypeKind::Text);
        for domain in domains.into_iter().rev() {
            if domain.not_null {
                args.push(Scalar::Not(Box::new(Scalar::IsNull(Box::new(value.clone())))));
                args.push(name(Datum::Null));
            }
            for check in domain.checks {
                let mut condition = self.domain_condition(&check.condition, domain.base)?;
                put(&mut condition, &value);
                args.push(condition);
                args.push(name(Datum::text(check.name)));
            }
        }
        let ty = value.ty();
        let checked = self.call(&BELONGS, args, ty, NOWHERE)?;
        Ok(shared.around(checked))
    }
}

/// Puts the value in the place of column 0.
fn put(condition: &mut Scalar, value: &Scalar) {
    match condition {
        Scalar::Column { .. } => *condition = value.clone(),
        Scalar::Let { values, body } => {
            values.iter_mut().for_each(|inner| put(inner, value));
            match value {
                // The body has locals of its own, among which it must be.
                Scalar::Local { ty, .. } if body.any(&mut |s| matches!(s, Scalar::Column { .. })) => {
                    values.push(value.clone());
                    put(body, &Scalar::Local { index: values.len() - 1, ty: *ty });
                }
                _ => put(body, value),
            }
        }
        other => other.children_mut().into_iter().for_each(|child| put(child, value)),
    }
}

/// Gives an array back if its elements belong to a domain: the array, and the OID of its type.
static ELEMENTS_BELONG: Builtin =
    Builtin::new("elements_belong", &[AnyElement, Oid], AnyElement, Body::Context(check_elements)).stable();

fn check_elements(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    // Conditions may ask for the time, the role or a setting.
    let catalog = c.session.catalog().and_then(|source| source.reader()).filter(|_| c.text.names.is_some());
    let catalog = catalog.ok_or_else(|| SqlError::unsupported("an array of a domain here"))?;
    if let Datum::Array(array) = &args[0] {
        check_domain(&catalog, c, split(oid(&args[1])).0, &array.items)?;
    }
    Ok(args[0].clone())
}
