//! Validates renumbered rows against the constraints that can depend on the order of OIDs.
//!
//! No session can see the restored objects yet. A check constraint that calls a user-defined or
//! mutable function could give another result without one, so it is only reported.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_sql_catalog::{Catalog, IndexDesc, TableDesc};
use cairn_sql_expr::{EvalContext, Program, Scalar};
use cairn_sql_parser::ast::ExclusionOp;
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, TextContext, Type};

use super::stored_oids::{has_aliases, has_records, uses_oids, with_binder};
use crate::index::conflicts::ConflictDetector;

/// Validates all rows of one table.
pub(super) struct RowValidator {
    catalog: Arc<Catalog>,
    eval: EvalContext,
    /// The positions and types of the columns that contain OID alias types.
    columns: Vec<(usize, Type)>,
    /// The named check constraints of the table (`None`), and of each domain seen so far.
    checks: BTreeMap<Option<Oid>, Vec<(String, Program)>>,
    exclusions: Vec<ConflictDetector>,
    /// The names of the check constraints that cannot be evaluated.
    pub unverified: BTreeSet<String>,
}

impl RowValidator {
    /// The row expressions of `table` must be bound.
    pub fn new(catalog: &Arc<Catalog>, table: &TableDesc, text: &Arc<TextContext>) -> Result<RowValidator> {
        let types = table.columns.iter().map(|column| column.ty).enumerate();
        let mut validator = RowValidator {
            catalog: catalog.clone(),
            eval: EvalContext { text: text.clone(), ..EvalContext::constant() },
            columns: types.filter(|(_, ty)| has_aliases(catalog, ty.kind)).collect(),
            checks: BTreeMap::new(),
            exclusions: Vec::new(),
            unverified: BTreeSet::new(),
        };
        for check in table.checks.iter().filter(|check| check.validated) {
            let condition = with_binder(catalog, text, |binder| binder.bind_table_check(table, &check.name))?;
            let mut reads_oids = false;
            condition
                .for_each_column(&mut |at| reads_oids |= validator.columns.iter().any(|own| own.0 == at));
            if reads_oids {
                validator.add_check(None, &check.name, condition)?;
            }
        }
        for (position, _) in table.deferred_keys() {
            let index = &table.indexes[position];
            // Equality of columns is not affected, because distinct values stay distinct.
            let compares_oids = index.columns.iter().any(|part| {
                part.exclusion_op != ExclusionOp::Equal && has_aliases(catalog, part.ty(table).kind)
            });
            if compares_oids || index.expressions().any(|key| uses_oids(catalog, table, key)) {
                // No index is read, so one that awaits REINDEX is no obstacle.
                let mut table = table.clone();
                table.indexes.iter_mut().for_each(IndexDesc::refresh_collation_version);
                validator.exclusions.push(ConflictDetector::new(&table, position)?);
            }
        }
        Ok(validator)
    }

    /// Returns whether a row can become invalid even if none of its values changes.
    pub fn may_have_checks(&self) -> bool {
        let may_have_domain = |ty: Type| ty.domain().is_some() || has_records(&self.catalog, ty.kind);
        !self.checks.is_empty()
            || !self.unverified.is_empty()
            || self.columns.iter().any(|(_, ty)| may_have_domain(*ty))
    }

    /// Fails with 23514 if the row violates a check constraint, and with 23P01 if it conflicts with
    /// an earlier one.
    pub fn validate(&mut self, row: &[Datum]) -> Result<()> {
        self.evaluate(None, row)?;
        for at in 0..self.columns.len() {
            let (position, ty) = self.columns[at];
            self.validate_domains(ty, &row[position])?;
        }
        self.exclusions.iter_mut().try_for_each(|detector| detector.add(row.to_vec(), &self.eval))
    }

    /// Validates a value, and its elements and fields, against their domains.
    fn validate_domains(&mut self, ty: Type, value: &Datum) -> Result<()> {
        let (catalog, text) = (self.catalog.clone(), self.eval.text.clone());
        let (id, is_array) = ty.named_oid();
        if let Some(domain) = ty.domain().and_then(|_| catalog.get(id)?.as_type()?.domain()) {
            if !self.checks.contains_key(&Some(id)) {
                for check in domain.checks.iter().filter(|check| check.validated) {
                    let condition = with_binder(&catalog, &text, |binder| {
                        binder.planner().domain_check(&check.condition, domain)
                    })?;
                    self.add_check(Some(id), &check.name, condition)?;
                }
                self.checks.entry(Some(id)).or_default();
            }
            let values = match value {
                _ if !is_array => std::slice::from_ref(value),
                Datum::Array(array) => &array.items[..],
                _ => &[],
            };
            for row in values.chunks(1) {
                self.evaluate(Some(id), row)?;
                self.validate_domains(domain.base, &row[0])?;
            }
        } else if let Datum::Array(array) = value {
            let element = Type::new(ty.kind.element().unwrap_or(array.element));
            array.items.iter().try_for_each(|item| self.validate_domains(element, item))?;
        } else if let Datum::Record(record) = value {
            for (field, (_, item)) in text.fields(ty.kind).unwrap_or_default().iter().zip(&record.fields) {
                if has_aliases(&catalog, field.ty.kind) {
                    self.validate_domains(field.ty, item)?;
                }
            }
        }
        Ok(())
    }

    fn add_check(&mut self, domain: Option<Oid>, name: &str, condition: Scalar) -> Result<()> {
        if condition.is_immutable() && !condition.calls_routines() {
            self.checks.entry(domain).or_default().push((name.to_owned(), Program::compile(&condition)?));
        } else {
            self.unverified.insert(name.to_owned());
        }
        Ok(())
    }

    fn evaluate(&self, domain: Option<Oid>, row: &[Datum]) -> Result<()> {
        for (name, condition) in self.checks.get(&domain).into_iter().flatten() {
            if condition.eval_row(&self.eval, row)?.as_bool() == Some(false) {
                let message = format!("the new OIDs violate check constraint \"{name}\"");
                return Err(SqlError::new(SqlState::CHECK_VIOLATION, message));
            }
        }
        Ok(())
    }
}
