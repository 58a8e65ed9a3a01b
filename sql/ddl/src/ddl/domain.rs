//! ALTER DOMAIN … ADD CONSTRAINT, SET NOT NULL and VALIDATE CONSTRAINT: the values that are there must belong to the domain.

use std::collections::BTreeSet;

use super::constraint::Rows;
use super::{Ddl, not_a};
use crate::ast::{Expr, Ident};
use crate::catalog::dependency::Part;
use crate::catalog::{TableDesc, TypeDesc, TypeForm};
use crate::expr::Program;
use crate::types::domain::{Domain, DomainCheck};
use crate::types::{Datum, Oid};
use crate::{Result, SqlError, SqlState};

impl Ddl<'_> {
    /// ADD CONSTRAINT.
    pub(super) async fn add_domain_check(
        &mut self,
        mut found: TableDesc,
        name: Option<&Ident>,
        condition: &Expr,
        validated: bool,
    ) -> Result<()> {
        let called = found.name.clone();
        let domain = domain_of(&mut found)?;
        let check = self.bind(|binder| binder.new_domain_check(&called, domain, name, condition))?;
        let check = DomainCheck { validated, ..check };
        domain.checks.push(check.clone());
        self.restrict(found, Some(&check).filter(|_| validated), false).await
    }

    /// VALIDATE CONSTRAINT.
    pub(super) async fn validate_domain_check(&mut self, mut found: TableDesc, name: &str) -> Result<()> {
        let called = found.name.clone();
        let Some(check) = domain_of(&mut found)?.checks.iter_mut().find(|check| check.name == name) else {
            let message = format!("constraint \"{name}\" of domain \"{called}\" does not exist");
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
        };
        if std::mem::replace(&mut check.validated, true) {
            return Ok(());
        }
        let check = check.clone();
        self.restrict(found, Some(&check), false).await
    }

    /// SET NOT NULL.
    pub(super) async fn set_domain_not_null(&mut self, mut found: TableDesc) -> Result<()> {
        if std::mem::replace(&mut domain_of(&mut found)?.not_null, true) {
            return Ok(());
        }
        self.restrict(found, None, true).await
    }

    /// Stores a domain with a new constraint, which the values in tables have to satisfy: `check`, or that they are no NULLs.
    async fn restrict(
        &mut self,
        domain: TableDesc,
        check: Option<&DomainCheck>,
        not_null: bool,
    ) -> Result<()> {
        let looks = not_null || check.is_some();
        let holders = self.holders_of_domain(&domain, looks)?;
        let domain = self.put(domain).await?;
        let base = domain.domain().expect("it was just stored").base;
        for table in holders {
            let Some(table) = self.lock(table).await? else { continue };
            self.check_idle(&table)?;
            let mut conditions = Vec::new();
            for (position, column) in table.columns.iter().enumerate() {
                if !column.domain.is_some_and(|own| self.is_over(own, domain.id)) {
                    continue;
                }
                let condition = |check: &DomainCheck| {
                    let bound = self.bind(|binder| binder.domain_condition(&check.condition, base))?;
                    Program::compile(&bound.shifted(position))
                };
                conditions.push((position, check.map(condition).transpose()?));
            }
            let mut rows = Rows::of(&table, self.txn).await?;
            while looks && let Some(chunk) = rows.next(self.txn).await? {
                for row in chunk {
                    for (position, condition) in &conditions {
                        if let Some(condition) = condition
                            && matches!(self.evaluate(condition, &row).await?, Datum::Bool(false))
                        {
                            let what = "values that violate the new constraint";
                            return Err(self.refused(&table, *position, what, SqlState::CHECK_VIOLATION));
                        }
                        if not_null && row[*position].is_null() {
                            let what = "null values";
                            return Err(self.refused(&table, *position, what, SqlState::NOT_NULL_VIOLATION));
                        }
                    }
                }
            }
            // Plans that were made for it know nothing of the constraint.
            self.put((*table).clone()).await?;
        }
        Ok(())
    }

    /// Whether a domain is another one, or over it.
    fn is_over(&self, domain: Oid, other: Oid) -> bool {
        let catalog = self.catalog();
        let below = || catalog.get(domain)?.domain()?.over;
        domain == other || below().is_some_and(|below| self.is_over(below, other))
    }

    /// The tables with columns of a domain. If its values are to be looked at (`looks`), none may be within others, as in
    /// PostgreSQL.
    fn holders_of_domain(&self, domain: &TableDesc, looks: bool) -> Result<BTreeSet<Oid>> {
        let mut holders = BTreeSet::new();
        for user in self.users_of_type(domain.id) {
            let column = user.object.columns.iter().find(|column| user.part == Part::Column(column.attnum));
            match column.filter(|_| user.object.has_rows()) {
                Some(column) if looks && user.is_inside => {
                    let message = format!(
                        "cannot alter type \"{}\" because column \"{}.{}\" uses it",
                        domain.name, user.object.name, column.name
                    );
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
                }
                Some(_) => drop(holders.insert(user.object.id)),
                // Others convert to it when they are run.
                None => {}
            }
        }
        Ok(holders)
    }

    fn refused(&self, table: &TableDesc, column: usize, what: &str, state: SqlState) -> SqlError {
        let column = &table.columns[column].name;
        let message = format!("column \"{column}\" of table \"{}\" contains {what}", table.name);
        let mut error = SqlError::new(state, message);
        let fields = error.fields_mut();
        fields.schema = self.eval.text.schema_name(table.schema);
        fields.table = Some(table.name.clone());
        fields.column = Some(column.clone());
        error
    }
}

/// What makes a type's descriptor one of a domain.
pub(super) fn domain_of(found: &mut TableDesc) -> Result<&mut Domain> {
    match &mut found.definition {
        Some(TypeDesc { form: TypeForm::Domain(domain), .. }) => Ok(domain),
        _ => Err(not_a("domain", &found.name)),
    }
}
