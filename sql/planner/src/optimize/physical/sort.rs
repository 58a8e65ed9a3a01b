//! Plans sorts, and omits them if the input can provide the order.

use super::{Path, PhysicalPlanner};
use crate::optimize::access::{OrderedColumn, RequiredProperties, SortOrder};
use crate::optimize::columns::{ColumnId, IdPlan, to_positions};
use crate::optimize::cost::operators::sort_cost;
use crate::optimize::properties::Properties;
use crate::plan::physical::{Op, SortKey};

impl PhysicalPlanner<'_> {
    /// Plans `input` in the order of `keys`. `limit` is an estimate of the rows that are needed.
    pub fn sort(&self, input: &IdPlan, keys: &[SortKey], limit: Option<f64>) -> Path {
        let full_order = order_of(keys);
        if keys.iter().any(|key| key.expr.is_volatile()) {
            let input = self.build(input, &RequiredProperties::default());
            return self.add_sort(input, &full_order, limit).with_order(&SortOrder::new());
        }
        let properties = Properties::of(self.cx, input);
        let mut required = RequiredProperties::sorted(full_order.clone(), limit);
        properties.shorten_order(self.cx, &mut required.order);
        let path = self.build(input, &required);
        if properties.is_single_row() || path.is_sorted_by(&required.order) {
            return path;
        }
        self.add_sort(self.narrow(path, &input.schema), &full_order, limit)
    }

    pub fn add_sort(&self, input: Path, order: &SortOrder, limit: Option<f64>) -> Path {
        let cost = sort_cost(input.node.rows, limit);
        let sort = |input, row: &[ColumnId]| Op::Sort { input, keys: sort_keys(order, row), limit: None };
        input.then(self.cx, &[], cost, sort).with_order(order)
    }

    /// Adds a sort unless the path already has the required order.
    pub fn enforce_order(&self, path: Path, required: &RequiredProperties) -> Path {
        if path.is_sorted_by(&required.order) {
            path
        } else {
            self.add_sort(path, &required.order, required.limit)
        }
    }
}

pub fn order_of(keys: &[SortKey]) -> SortOrder {
    let part = |SortKey { expr: key, descending, nulls_first }| OrderedColumn {
        key,
        descending,
        nulls_first,
        not_null: false,
    };
    keys.iter().cloned().map(part).collect()
}

/// Converts an order into sort keys over the positions in `row`.
pub fn sort_keys(order: &SortOrder, row: &[ColumnId]) -> Vec<SortKey> {
    let key = |part: &OrderedColumn| SortKey {
        expr: to_positions(&part.key, row),
        descending: part.descending,
        nulls_first: part.nulls_first,
    };
    order.iter().map(key).collect()
}
