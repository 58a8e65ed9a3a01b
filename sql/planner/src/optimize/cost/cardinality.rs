//! Estimates for operators above the scans. They use the statistics of the table columns from
//! which their columns originate.

use std::collections::BTreeMap;

use cairn_sql_expr::Scalar;

use super::{Estimator, distinct_values, table_rows};
use crate::optimize::access::TableColumns;
use crate::optimize::columns::{ColumnOrigin, Context, columns_of, to_positions};
use crate::optimize::leakproof::is_leakproof;

/// Assumed number of distinct values of a computed column.
const DEFAULT_DISTINCT: f64 = 200.0;
/// Above this many distinct values for each row, their number grows with a table, as in ANALYZE.
const RARE_VALUES_FRACTION: f64 = 0.1;
/// Lower limit for the selectivity of IS NULL. An outer join adds NULLs that no statistics show.
const MIN_NULL_FRACTION: f64 = 0.1;

impl Context<'_> {
    /// Returns an estimator that knows the parameter values, but no table.
    pub fn estimator(&self) -> Estimator<'_> {
        Estimator { row: None, values: self.settings.values.as_deref() }
    }

    /// Returns the fraction of rows that satisfy all `predicates`.
    pub fn selectivity(&self, predicates: &[Scalar]) -> f64 {
        let mut selectivity = 1.0;
        let mut by_scan: BTreeMap<Option<usize>, Vec<&Scalar>> = BTreeMap::new();
        for predicate in predicates {
            match (predicate, self.single_origin(predicate)) {
                (Scalar::IsNull(_), _) => {
                    selectivity *= self.table_selectivity(&[predicate]).max(MIN_NULL_FRACTION)
                }
                (Scalar::AnyArray { left, operator, all: false, .. }, None)
                    if operator.symbol == "="
                        && let Some(values) = self.distinct_in_table(left) =>
                {
                    selectivity *= (super::DEFAULT_ARRAY_LENGTH / values).min(1.0)
                }
                (Scalar::And(items), None) => selectivity *= self.selectivity(items),
                (Scalar::Or(items), None) => {
                    selectivity *=
                        1.0 - items.chunks(1).map(|item| 1.0 - self.selectivity(item)).product::<f64>();
                }
                (_, origin) => by_scan.entry(origin.map(|origin| origin.scan)).or_default().push(predicate),
            }
        }
        selectivity * by_scan.values().map(|group| self.table_selectivity(group)).product::<f64>()
    }

    /// Returns the number of distinct values of an expression in its table, before filtering.
    pub fn distinct_in_table(&self, value: &Scalar) -> Option<f64> {
        let origin = self.single_origin(value)?;
        let rows = table_rows(&origin.table) * origin.scale;
        Some(self.group_count(std::slice::from_ref(value), rows))
    }

    /// Returns the number of groups that `rows` rows form.
    pub fn group_count(&self, keys: &[Scalar], rows: f64) -> f64 {
        let (mut computed, mut by_scan) = (1.0, BTreeMap::new());
        for id in columns_of(keys) {
            match self.origin(id) {
                Some(ColumnOrigin { table, position, scan, scale }) => {
                    let (own_rows, distinct) = (table_rows(&table), distinct_values(&table, position));
                    // Values that are rare in one partition probably do not recur in the others.
                    let is_rare = distinct > RARE_VALUES_FRACTION * own_rows;
                    let groups = by_scan.entry(scan).or_insert(1.0);
                    *groups = (own_rows * scale).min(*groups * distinct * if is_rare { scale } else { 1.0 });
                }
                None => computed *= DEFAULT_DISTINCT.max(rows / 5.0),
            }
        }
        rows.min(computed * by_scan.values().product::<f64>()).max(1.0)
    }

    /// Returns the origin of an expression's first column, if all its columns are from one scan.
    pub fn single_origin(&self, scalar: &Scalar) -> Option<ColumnOrigin> {
        let origin = |id| self.origin(id).filter(|o| o.table.columns[o.position].ty.kind == self.ty(id).kind);
        let mut origins = columns_of([scalar]).into_iter().map(origin);
        let first = origins.next()??;
        origins.all(|other| other.is_some_and(|other| other.scan == first.scan)).then_some(first)
    }

    /// Estimates predicates that all have the same [`Context::single_origin`].
    fn table_selectivity(&self, predicates: &[&Scalar]) -> f64 {
        // The statistics hold values of rows that a security barrier below may hide. Testing them
        // with arbitrary predicates would reveal those values through EXPLAIN.
        let may_use_statistics = predicates.iter().all(|predicate| is_leakproof(predicate));
        let Some(origin) = self.single_origin(predicates[0]).filter(|_| may_use_statistics) else {
            return self.estimator().conjunction_selectivity(predicates.iter().copied());
        };
        let ids = Vec::from_iter(columns_of(predicates.iter().copied()));
        let columns: Vec<usize> = ids.iter().filter_map(|id| Some(self.origin(*id)?.position)).collect();
        let row = TableColumns { table: &origin.table, columns: &columns, offset: 0 };
        let predicates: Vec<Scalar> = predicates.iter().map(|p| to_positions(p, &ids)).collect();
        Estimator { row: Some(&row), ..self.estimator() }.conjunction_selectivity(&predicates)
    }
}
