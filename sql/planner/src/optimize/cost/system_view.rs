//! Estimates for scans of system views.
//!
//! They do not depend on the size of the catalog, because plans outlive its growth. Their purpose
//! is that a query about one table follows OIDs from view to view, and that any other query reads
//! each view once.

use cairn_sql_catalog::system::lookup::{LookupKind, LookupScope};
use cairn_sql_catalog::system::{Rows, SystemView};
use cairn_sql_expr::Scalar;
use cairn_sql_types::TypeKind;

use super::operators::CPU_TUPLE_COST;
use super::{STORE_VIEW_ROWS, SYSTEM_VIEW_ROWS};

/// Maximum estimated number of rows for which a join looks up the matches of each in a view.
pub const MAX_VIEW_LOOKUPS: f64 = 10.0;

/// Returns the `column = value` conditions of a scan whose values are fixed while it runs, as the
/// column's position in the view and the value. `conjuncts` refer to the view's `columns`.
pub fn required_values<'a>(columns: &[usize], conjuncts: &'a [Scalar]) -> Vec<(usize, &'a Scalar)> {
    let required = |conjunct: &'a Scalar| {
        let Scalar::Call { function, args, .. } = conjunct else { return None };
        let ([Scalar::Column { index, .. }, value] | [value, Scalar::Column { index, .. }]) = args.as_slice()
        else {
            return None;
        };
        let is_constant = value.is_row_independent() && !value.is_volatile();
        // Values of these types can be equal without being identical.
        let is_exact = !function.args.iter().any(|kind| matches!(*kind, TypeKind::Bpchar | TypeKind::Citext));
        (function.symbol == "=" && is_constant && is_exact).then(|| (columns[*index], value))
    };
    conjuncts.iter().filter_map(required).collect()
}

/// Returns the estimated rows and cost of a scan whose `conjuncts` have this `selectivity`.
pub fn estimate_scan(
    view: &SystemView,
    columns: &[usize],
    conjuncts: &[Scalar],
    selectivity: f64,
) -> (f64, f64) {
    if matches!(view.rows, Rows::Store(_)) {
        // The lower limit makes the planner scan the store once, instead of once per row of an
        // input that it believes to be small.
        return ((STORE_VIEW_ROWS * selectivity).max(SYSTEM_VIEW_ROWS), STORE_VIEW_ROWS * CPU_TUPLE_COST);
    }
    let required: Vec<usize> = required_values(columns, conjuncts).iter().map(|(at, _)| *at).collect();
    // A condition such as `relkind = 'r'` is no reason to expect few rows.
    let is_selective = view.lookup_columns().is_empty() || required.iter().any(|at| view.is_selective(*at));
    let min_rows = if is_selective { 1.0 } else { 2.0 * MAX_VIEW_LOOKUPS };
    let examined = match view.lookup_scope(&required) {
        LookupScope::Catalog => SYSTEM_VIEW_ROWS,
        LookupScope::Schema | LookupScope::Namesakes => SYSTEM_VIEW_ROWS / 4.0,
        LookupScope::Object => SYSTEM_VIEW_ROWS / 100.0,
    };
    ((SYSTEM_VIEW_ROWS * selectivity).max(min_rows), examined * CPU_TUPLE_COST)
}

/// Returns the assumed number of distinct values in a lookup column.
pub fn distinct_in_view(view: &SystemView, position: usize) -> Option<f64> {
    view.lookup_kind(position).map(|kind| if kind == LookupKind::Schema { 1.0 } else { SYSTEM_VIEW_ROWS })
}
