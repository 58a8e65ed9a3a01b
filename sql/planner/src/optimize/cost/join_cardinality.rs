//! Estimates the number of distinct join keys and the size of an equi-join.
//!
//! A row matches as many rows as have its key on the other side. Distinct counts are taken from the
//! base tables, before filtering. A filter is assumed to remove the same fraction of each row's
//! matches as it removes of all rows.

use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::Scalar;

use super::{distinct_values, table_rows};
use crate::optimize::access::index_conditions::comparison_column;
use crate::plan::logical::{Op, Plan};

/// The number of distinct values of a key in its base tables, before filtering.
#[derive(Clone, Copy, Debug)]
pub struct KeyCardinality {
    /// The product of the columns' distinct counts.
    count: f64,
    /// An upper limit: the product of the tables' row counts.
    max: f64,
}

impl KeyCardinality {
    /// Estimates the cardinality of `keys` in a plan. Returns `None` unless every key is a base
    /// table column.
    pub fn of(plan: &Plan, keys: &[Scalar]) -> Option<KeyCardinality> {
        let (mut count, mut tables) = (1.0, Vec::<&Arc<TableDesc>>::new());
        for key in keys {
            let Some(Scalar::Column { index, .. }) = comparison_column(key) else { return None };
            let (table, column) = base_column(plan, *index)?;
            count *= distinct_values(table, column);
            if tables.iter().all(|seen| seen.id != table.id) {
                tables.push(table);
            }
        }
        let max = tables.iter().map(|table| table_rows(table)).product();
        Some(KeyCardinality { count, max })
    }

    /// Returns the larger of the two sides' cardinalities. That side has keys that the other does
    /// not match.
    pub fn larger(left: Option<KeyCardinality>, right: Option<KeyCardinality>) -> Option<KeyCardinality> {
        let (left, right) = (left?, right?);
        Some(if left.count() > right.count() { left } else { right })
    }

    /// Combines the cardinalities of two parts of a composite key.
    pub fn and(self, other: KeyCardinality) -> KeyCardinality {
        KeyCardinality { count: self.count * other.count, max: self.max.max(other.max) }
    }

    /// Returns the estimated number of distinct keys.
    pub fn count(self) -> f64 {
        self.count.min(self.max).max(1.0)
    }
}

/// Estimates the number of row pairs with equal keys.
pub fn equi_join_rows(left: f64, right: f64, keys: Option<KeyCardinality>) -> f64 {
    // Without statistics, assume a foreign key to the smaller side. The join then has as many rows
    // as the larger side.
    left * right / keys.map_or(left.min(right).max(1.0), KeyCardinality::count)
}

/// Traces a plan's output column back to a base table column.
fn base_column(plan: &Plan, column: usize) -> Option<(&Arc<TableDesc>, usize)> {
    match &plan.op {
        Op::Scan { table, columns } => {
            let position = *columns.get(column)?;
            (position < table.columns.len()).then_some((table, position))
        }
        Op::Project { input, exprs } => match exprs.get(column)? {
            Scalar::Column { index, .. } => base_column(input, *index),
            _ => None,
        },
        Op::Filter { input, .. }
        | Op::Sort { input, .. }
        | Op::Limit { input, .. }
        | Op::Distinct { input, .. }
        | Op::LockRows { input, .. }
        | Op::With { input, .. } => base_column(input, column),
        Op::Join { left, right, .. } | Op::LateralJoin { left, right, .. } => {
            match column.checked_sub(left.schema.len()) {
                None => base_column(left, column),
                Some(column) => base_column(right, column),
            }
        }
        _ => None,
    }
}
