//! ALTER DOMAIN … ADD CONSTRAINT, SET NOT NULL and VALIDATE CONSTRAINT. These must check the
//! existing values in all columns of the domain.

use std::collections::BTreeSet;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::{TableDesc, TypeDesc, TypeForm};
use cairn_sql_expr::Program;
use cairn_sql_parser::ast::{Expr, Ident};
use cairn_sql_planner::bind::domain_constraint_name;
use cairn_sql_types::domain::{Domain, DomainCheck};
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState};

use crate::table::constraint::LatestRowScan;
use crate::{Ddl, wrong_object_type};

impl Ddl<'_> {
    /// Executes ADD CONSTRAINT.
    pub(crate) async fn add_domain_check(
        &mut self,
        mut desc: TypeDesc,
        name: Option<&Ident>,
        condition: &Expr,
        validated: bool,
    ) -> Result<()> {
        let domain_name = desc.name.clone();
        let domain = domain_of(&mut desc)?;
        let check = self.bind(|binder| binder.bind_domain_check(&domain_name, domain, name, condition))?;
        let check = DomainCheck { validated, ..check };
        domain.checks.push(check.clone());
        self.apply_domain_constraint(desc, Some(&check).filter(|_| validated), false).await
    }

    /// Executes VALIDATE CONSTRAINT.
    #[boxed]
    pub(crate) async fn validate_domain_check(&mut self, mut desc: TypeDesc, name: &str) -> Result<()> {
        let domain_name = desc.name.clone();
        let Some(check) = domain_of(&mut desc)?.checks.iter_mut().find(|check| check.name == name) else {
            let message = format!("constraint \"{name}\" of domain \"{domain_name}\" does not exist");
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
        };
        if std::mem::replace(&mut check.validated, true) {
            return Ok(());
        }
        let check = check.clone();
        self.apply_domain_constraint(desc, Some(&check), false).await
    }

    /// Executes SET NOT NULL or ADD NOT NULL.
    #[boxed]
    pub(crate) async fn set_domain_not_null(
        &mut self,
        mut desc: TypeDesc,
        name: Option<&Ident>,
    ) -> Result<()> {
        let domain_name = desc.name.clone();
        let domain = domain_of(&mut desc)?;
        if domain.not_null.is_some() {
            return Ok(());
        }
        let given = name.map(|name| name.name.as_str());
        domain.not_null = Some(domain_constraint_name(&domain_name, domain, given, "not_null")?);
        self.apply_domain_constraint(desc, None, true).await
    }

    /// Stores a domain with a new constraint. Verifies that existing column values satisfy `check`,
    /// if given, and are not NULL, if `not_null` is set.
    async fn apply_domain_constraint(
        &mut self,
        domain: TypeDesc,
        check: Option<&DomainCheck>,
        not_null: bool,
    ) -> Result<()> {
        let validates = not_null || check.is_some();
        let tables = self.tables_using_domain(&domain, validates)?;
        let (id, definition) = (domain.id, domain.domain().expect("the descriptor is a domain").clone());
        self.put_object(domain).await?;
        for table in tables {
            let Some(table) = self.lock(table).await? else { continue };
            self.check_not_in_use(&table)?;
            let mut conditions = Vec::new();
            for (position, column) in table.columns.iter().enumerate() {
                if !column.ty.domain().is_some_and(|column_domain| self.is_based_on(column_domain, id)) {
                    continue;
                }
                let condition = |check: &DomainCheck| {
                    let bound = self.bind(|binder| {
                        binder.with_planner(|planner| planner.domain_check(&check.condition, &definition))
                    })?;
                    Program::compile(&bound.shifted(position))
                };
                conditions.push((position, check.map(condition).transpose()?));
            }
            let mut rows = LatestRowScan::new(&table, self.txn).await?;
            while validates && let Some(chunk) = rows.next(self.txn).await? {
                for row in chunk {
                    for (position, condition) in &conditions {
                        if let Some(condition) = condition
                            && matches!(self.evaluate(condition, &row).await?, Datum::Bool(false))
                        {
                            let problem = "values that violate the new constraint";
                            return Err(self.domain_violation(
                                &table,
                                *position,
                                problem,
                                SqlState::CHECK_VIOLATION,
                            ));
                        }
                        if not_null && row[*position].is_null() {
                            let problem = "null values";
                            return Err(self.domain_violation(
                                &table,
                                *position,
                                problem,
                                SqlState::NOT_NULL_VIOLATION,
                            ));
                        }
                    }
                }
            }
            // Write a new version of the table, to invalidate cached plans that lack the
            // constraint.
            self.put((*table).clone()).await?;
        }
        Ok(())
    }

    /// Returns whether `domain` is `other` or is based on it, directly or indirectly.
    fn is_based_on(&self, domain: Oid, other: Oid) -> bool {
        let catalog = self.catalog();
        let base_domain = || catalog.get(domain)?.as_type()?.domain()?.base.domain();
        domain == other || base_domain().is_some_and(|base_domain| self.is_based_on(base_domain, other))
    }

    /// Returns the tables that have columns of a domain. If the values must be validated
    /// (`validates`), fails if the domain is nested in another type in such a column, as PostgreSQL
    /// does.
    fn tables_using_domain(&self, domain: &TypeDesc, validates: bool) -> Result<BTreeSet<Oid>> {
        let mut tables = BTreeSet::new();
        for usage in self.type_dependents(domain.id) {
            // Other objects store no values. They coerce to the domain when they run.
            let Some(table) = usage.object.as_table().filter(|table| table.has_rows()) else { continue };
            let column = table.columns.iter().find(|column| usage.part == Part::Column(column.attnum));
            match column {
                Some(column) if validates && usage.is_nested => {
                    let message = format!(
                        "cannot alter type \"{}\" because column \"{}.{}\" uses it",
                        domain.name, table.name, column.name
                    );
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
                }
                Some(_) => {
                    if validates {
                        self.check_not_in_row_type(domain, table)?;
                    }
                    tables.insert(table.id);
                }
                None => {}
            }
        }
        Ok(tables)
    }

    fn domain_violation(&self, table: &TableDesc, column: usize, problem: &str, state: SqlState) -> SqlError {
        let column = &table.columns[column].name;
        let message = format!("column \"{column}\" of table \"{}\" contains {problem}", table.name);
        let mut error = SqlError::new(state, message);
        let fields = error.fields_mut();
        fields.schema = self.eval.text.schema_name(table.schema);
        fields.table = Some(table.name.clone());
        fields.column = Some(column.clone());
        error
    }
}

/// Returns the domain definition in a type's descriptor. Fails if the type is not a domain.
pub(crate) fn domain_of(desc: &mut TypeDesc) -> Result<&mut Domain> {
    match &mut desc.form {
        TypeForm::Domain(domain) => Ok(domain),
        _ => Err(wrong_object_type("domain", &desc.header.name)),
    }
}
