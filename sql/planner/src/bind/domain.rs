//! Binds domain definitions. The planner adds their constraints to each cast to the domain; see
//! [`crate::lower::cast`].

use cairn_sql_catalog::choose_name;
use cairn_sql_catalog::tree::{Column, Expr, ROW};
use cairn_sql_parser::ast::{self, Ident};
use cairn_sql_types::collation::Derivation;
use cairn_sql_types::domain::DomainCheck;
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Domain, Oid, Result};

use super::expr::subquery::reject_subqueries;
use super::scope::{Clause, QueryLevel, Scope, ScopeItem};
use super::{Binder, without_position};

impl Binder<'_> {
    /// Binds CREATE DOMAIN.
    pub(crate) fn bind_create_domain(&mut self, new: &ast::CreateDomain) -> Result<Domain> {
        let base = self.resolve_type(&new.base)?;
        if base.kind.is_pseudo() {
            let message = format!("\"{}\" is not a valid base type for a domain", self.format_type(base));
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(new.base.position));
        }
        if base.domain().is_some() && new.base.array {
            return Err(SqlError::unsupported("a domain over an array of a domain"));
        }
        let base_domain = base.domain().and_then(|oid| self.domain(oid));
        let base = self.declare_collation(base, new.collation.as_ref());
        let base = base.map_err(|error| without_position(error).at(new.base.position))?;
        let column = Ident { name: new.name.name.clone(), position: new.name.position };
        let default = match &new.default {
            Some(default) => self.define_default(&column, base, default)?,
            None => base_domain.and_then(|domain| domain.default),
        };
        let mut domain = Domain { base, not_null: None, default, checks: Vec::new() };
        for (name, condition) in &new.checks {
            let check = self.bind_domain_check(&new.name.name, &domain, name.as_ref(), condition);
            domain.checks.push(check.map_err(without_position)?);
        }
        if let Some(ast::NotNull { name, .. }) = &new.not_null {
            let name = domain_constraint_name(&new.name.name, &domain, name.as_deref(), "not_null")?;
            domain.not_null = Some(name);
        }
        Ok(domain)
    }

    /// Binds a new CHECK constraint of a domain. Generates a constraint name if `name` is `None`.
    pub fn bind_domain_check(
        &mut self,
        domain_name: &str,
        domain: &Domain,
        name: Option<&Ident>,
        condition: &ast::Expr,
    ) -> Result<DomainCheck> {
        let name = domain_constraint_name(domain_name, domain, name.map(|name| name.name.as_str()), "check")?;
        let condition = self.define(|binder| binder.bind_domain_condition(condition, domain))?;
        self.planner().over_value(&condition, domain.base)?;
        let condition = self.store_expr(condition)?;
        Ok(DomainCheck { name, condition, validated: true })
    }

    pub(crate) fn domain(&self, oid: Oid) -> Option<Domain> {
        self.settings.text.names.as_ref()?.domain(oid).cloned()
    }

    /// Binds a domain constraint. The checked value is column 1 of [`ROW`].
    fn bind_domain_condition(&mut self, expr: &ast::Expr, domain: &Domain) -> Result<Expr> {
        // As in PostgreSQL, VALUE has the collation of the underlying type and not the domain's
        // own.
        let parent = domain.base.domain().and_then(|oid| self.domain(oid));
        let ty =
            domain.base.with_collation(parent.map_or(Derivation::OF_TYPE, |parent| parent.base.collation));
        let item = ScopeItem::new(ROW, "", [&Column { name: "value".to_owned(), ty }]);
        let level = QueryLevel::new(Scope::of(item), Clause::Other("check constraints"));
        let condition = self.in_level(level, |binder| binder.bind_condition(expr, "CHECK"))?;
        reject_subqueries(&condition, "check constraint")?;
        Ok(condition)
    }
}

/// Returns the name for a new constraint of a domain: `given`, or else one that ends in `suffix`.
/// Fails with 42710 if `given` is taken.
pub fn domain_constraint_name(
    domain_name: &str,
    domain: &Domain,
    given: Option<&str>,
    suffix: &str,
) -> Result<String> {
    match given {
        Some(name) if domain.has_constraint(name) => {
            let message = format!("constraint \"{name}\" for domain \"{domain_name}\" already exists");
            Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message))
        }
        Some(name) => Ok(name.to_owned()),
        None => Ok(choose_name(domain_name, &[], suffix, |name| domain.has_constraint(name))),
    }
}
