//! How many keys there are on a side of a join, and how many pairs of rows have equal ones.
//!
//! A row meets as many rows of the other side as have its key. What was left out of a table before does not change how many
//! keys it had, so of a row's matches the same part is missing as of all rows.

use std::sync::Arc;

use super::conditions::compared;
use super::estimate::{distinct, table_rows};
use crate::catalog::TableDesc;
use crate::expr::Scalar;
use crate::plan::logical::{Op, Plan};

/// Different keys of some rows, before any were left out.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    /// Combinations of the columns' values.
    count: f64,
    /// Rows of their tables.
    most: f64,
}

impl Keys {
    /// The keys that some columns of a plan have, as far as they are those of tables.
    pub fn of(plan: &Plan, keys: &[Scalar]) -> Option<Keys> {
        let (mut count, mut tables) = (1.0, Vec::<&Arc<TableDesc>>::new());
        for key in keys {
            let Some(Scalar::Column { index, .. }) = compared(key) else { return None };
            let (table, column) = origin(plan, *index)?;
            count *= distinct(table, column);
            if tables.iter().all(|known| known.id != table.id) {
                tables.push(table);
            }
        }
        let most = tables.iter().map(|table| table_rows(table)).product();
        Some(Keys { count, most })
    }

    /// Those of one side or the other: the side with more has rows that nothing refers to.
    pub fn of_either(left: Option<Keys>, right: Option<Keys>) -> Option<Keys> {
        let (left, right) = (left?, right?);
        Some(if left.count() > right.count() { left } else { right })
    }

    /// Keys of which these are a part, and others another one.
    pub fn and(self, other: Keys) -> Keys {
        Keys { count: self.count * other.count, most: self.most.max(other.most) }
    }

    /// How many there are.
    pub fn count(self) -> f64 {
        self.count.min(self.most).max(1.0)
    }
}

/// Pairs of rows with equal keys.
pub fn pairs(left: f64, right: f64, keys: Option<Keys>) -> f64 {
    // Mostly they refer to the smaller side's key: then there are as many pairs as the larger side has rows.
    left * right / keys.map_or(left.min(right).max(1.0), Keys::count)
}

/// The table's column that a column of a plan shows.
fn origin(plan: &Plan, column: usize) -> Option<(&Arc<TableDesc>, usize)> {
    match &plan.op {
        Op::Scan { table, columns } => {
            let position = *columns.get(column)?;
            (position < table.columns.len()).then_some((table, position))
        }
        Op::Project { input, exprs } => match exprs.get(column)? {
            Scalar::Column { index, .. } => origin(input, *index),
            _ => None,
        },
        Op::Filter { input, .. }
        | Op::Sort { input, .. }
        | Op::Limit { input, .. }
        | Op::Distinct { input, .. }
        | Op::LockRows { input, .. }
        | Op::With { input, .. } => origin(input, column),
        Op::Join { left, right, .. } | Op::LateralJoin { left, right, .. } => {
            match column.checked_sub(left.schema.len()) {
                None => origin(left, column),
                Some(column) => origin(right, column),
            }
        }
        _ => None,
    }
}
