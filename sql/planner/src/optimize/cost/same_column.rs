//! Estimates for several conditions on one column with few values.
//!
//! Applications combine filters without simplifying them, as in `status <> 'deleted' AND status =
//! $1`. Such conditions are far from independent, so they are evaluated together on each value.

use std::collections::BTreeMap;

use cairn_sql_expr::{EvalContext, Scalar};
use cairn_sql_types::Datum;

use super::{ColumnEstimator, Estimator};
use crate::optimize::columns::{columns_of, substitute};
use crate::optimize::leakproof::is_leakproof;

/// Limit on the evaluations for one column, which bounds the planning time.
const MAX_EVALUATIONS: usize = 64;
/// Selectivity of conditions that exclude each other. Zero would hide all other conditions.
const CONTRADICTION_SELECTIVITY: f64 = 1e-6;

impl Estimator<'_> {
    /// Removes the predicates that can be estimated in this way, and returns their selectivity.
    pub(super) fn take_same_column_groups(&self, predicates: &mut Vec<&Scalar>) -> f64 {
        if predicates.len() < 2 {
            return 1.0;
        }
        let only_column = |predicate: &Scalar| {
            let mut columns = columns_of([predicate]).into_iter();
            columns.next().filter(|_| columns.next().is_none() && is_leakproof(predicate))
        };
        let mut groups: BTreeMap<usize, Vec<&Scalar>> = BTreeMap::new();
        for predicate in predicates.iter() {
            if let Some(column) = only_column(predicate) {
                groups.entry(column).or_default().push(predicate);
            }
        }
        let mut selectivity = 1.0;
        for (column, group) in groups.into_iter().filter(|(_, group)| group.len() > 1) {
            if let Some(joint) = self.joint_selectivity(column, &group) {
                selectivity *= joint;
                predicates.retain(|predicate| only_column(predicate) != Some(column));
            }
        }
        selectivity
    }

    fn joint_selectivity(&self, index: usize, predicates: &[&Scalar]) -> Option<f64> {
        let row = self.row?;
        let column =
            ColumnEstimator { table: row.table, column: row.position(index)?, stats: row.table.statistics() };
        let values = column.values().filter(|values| column.lists_all_values(values))?;
        if values.common.len() * predicates.len() > MAX_EVALUATIONS {
            return None;
        }
        let constant = EvalContext::constant();
        let estimator = Estimator { values: self.values.or(Some(&constant)), ..*self };
        let mut rows = values.common.clone();
        rows.push((Datum::Null, column.null_fraction()));
        for predicate in predicates {
            let mut has_match = false;
            for (value, fraction) in &mut rows {
                let value = Scalar::Const { value: value.clone(), ty: column.ty() };
                match estimator.value(&substitute(Scalar::clone(predicate), &[index], &[value]))? {
                    Datum::Bool(true) => has_match = true,
                    _ => *fraction = 0.0,
                }
            }
            // The predicate may ask for a value that is newer than the statistics.
            if !has_match {
                return None;
            }
        }
        Some(rows.iter().map(|(_, fraction)| fraction).sum::<f64>().max(CONTRADICTION_SELECTIVITY))
    }
}
