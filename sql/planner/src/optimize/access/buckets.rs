//! Bucket pruning, and the cost of reading a distributed table.
//!
//! A condition that lists the values of the distribution column selects buckets in every bucketed
//! index, whether or not its key has that column.

use cairn_sql_catalog::rowenc::bucket::{BUCKETS, BucketRule};
use cairn_sql_catalog::{IndexDesc, TableDesc};
use cairn_sql_expr::Scalar;

use super::TableColumns;
use super::index_conditions::{IndexQualMatcher, comparison_column};
use crate::optimize::cost::{Estimator, distinct_values};
use crate::plan::PlanSettings;
use crate::plan::physical::{AccessPath, KeyCondition, Node, Op, children};

/// The cost of one span in a batched request to another shard.
const PART_COST: f64 = 0.3;

/// The costs of searching one bucket with a seek, and with its prefix filter alone. An entry that
/// is found costs one seek, which is less than [`PART_COST`] because entries often share a bucket.
const SEARCH_COST: f64 = 0.1;
const FILTER_COST: f64 = 0.002;

/// The cost of one entry in a merge of all buckets, which the gateway must fetch unfiltered.
const MERGE_COST: f64 = 0.04;

/// Assumed length of an array that is not known at planning time, as in PostgreSQL.
const ARRAY_LENGTH: f64 = 10.0;

/// A predicate that selects buckets.
pub struct BucketCondition {
    /// Its position among the predicates.
    pub predicate: usize,
    /// See [`AccessPath::buckets`].
    pub condition: Box<KeyCondition>,
    /// The estimated fraction of the table that is in those buckets.
    pub fraction: f64,
}

/// Finds the predicate that selects the fewest buckets of an index. `is_bound` tells whether an
/// expression is constant for the duration of the scan.
pub fn find_condition(
    columns: &TableColumns<'_>,
    index: usize,
    predicates: &[Scalar],
    is_bound: &dyn Fn(&Scalar) -> bool,
    settings: &PlanSettings,
) -> Option<BucketCondition> {
    let part = columns.table.bucket_column(&columns.table.indexes[index])?;
    let key = IndexDesc { columns: vec![part], ..IndexDesc::default() };
    // Later passes rewrite expressions over the left row of a join only in its filter.
    let is_operand = |value: &Scalar| {
        is_bound(value) && (value.is_row_independent() || comparison_column(value).is_some())
    };
    let matcher = IndexQualMatcher::new(columns, &key, &is_operand, &settings.text);
    let lists = predicates.iter().enumerate().filter_map(|(position, predicate)| {
        let condition = matcher.find(predicate)?.condition;
        condition.point_count(&|n| matcher.kind(n))?;
        Some((position, condition))
    });
    let (predicate, condition) = lists.min_by(|a, b| value_count(&a.1).total_cmp(&value_count(&b.1)))?;
    let own = Estimator { row: Some(columns), values: settings.values.as_deref() }
        .selectivity(&predicates[predicate]);
    let fraction = (own + value_count(&condition) / f64::from(BUCKETS)).min(1.0);
    Some(BucketCondition { predicate, condition: Box::new(condition), fraction })
}

/// Returns whether an index of a distributed table is stored apart from the rows.
pub fn is_global(table: &TableDesc, index: usize) -> bool {
    table.distribution_column().is_some() && table.bucket_rule(&table.indexes[index]).is_none()
}

/// Returns what distribution adds to the cost of the first row of an access.
pub fn startup_cost(table: &TableDesc, access: &AccessPath) -> f64 {
    let parts = || access.buckets.as_deref().map_or(f64::MAX, value_count).min(f64::from(BUCKETS));
    match access.spans_buckets(table) {
        false => PART_COST * f64::from(is_global(table, access.index)),
        // Repeated searches share their requests, and skip the empty parts.
        true if access.buckets.is_none() && !access.prefix.is_empty() => PART_COST + parts() * FILTER_COST,
        true => PART_COST * parts(),
    }
}

/// Returns what distribution adds to the cost of a whole access that finds `entries`. Each value of
/// a list is searched in each bucket.
pub fn search_cost(table: &TableDesc, access: &AccessPath, entries: f64) -> f64 {
    let startup = startup_cost(table, access);
    if !access.spans_buckets(table) {
        return startup;
    }
    let mut parts = access.buckets.as_deref().map_or(f64::MAX, value_count).min(f64::from(BUCKETS));
    for condition in &access.conditions {
        match selects_buckets(table, access, condition) {
            true => parts = parts.min(value_count(condition)),
            false => parts *= value_count(condition),
        }
    }
    if access.buckets.is_some() || parts < f64::from(BUCKETS) {
        return PART_COST * parts;
    }
    startup.max(empty_part_cost(table, access) * parts + SEARCH_COST * entries.min(parts))
}

/// Returns what it adds to read `entries` in index order, if they are in many buckets.
pub fn merge_cost(table: &TableDesc, access: &AccessPath, entries: f64) -> f64 {
    if access.buckets.is_none() && access.spans_buckets(table) { MERGE_COST * entries } else { 0.0 }
}

/// Returns the cost of finding a part empty in a batch of searches.
fn empty_part_cost(table: &TableDesc, access: &AccessPath) -> f64 {
    let kind = |n: usize| table.indexes[access.index].columns[n].ty(table).kind;
    let is_list = |condition: &KeyCondition| condition.point_count(&kind).is_some();
    let is_filtered = !access.prefix.is_empty() || access.conditions.iter().any(is_list);
    if is_filtered { FILTER_COST } else { SEARCH_COST }
}

/// Returns whether a plan scans a distributed table without selecting buckets.
pub fn searches_all_buckets(node: &Node) -> bool {
    match &node.op {
        Op::TableScan { table, access, .. } => access.buckets.is_none() && access.spans_buckets(table),
        _ => children(node).into_iter().any(searches_all_buckets),
    }
}

/// Returns the number of values of the distribution column if `node` scans the rows of only one.
pub fn tenants_if_fixed(node: &Node) -> Option<f64> {
    match &node.op {
        Op::TableScan { table, access, .. } => {
            let column = table.distribution_column()?;
            (!access.spans_buckets(table) && !is_global(table, access.index))
                .then(|| distinct_values(table, column))
        }
        Op::Filter { input, .. } | Op::Project { input, .. } => tenants_if_fixed(input),
        Op::Append { inputs, .. } => tenants_if_fixed(inputs.first()?),
        _ => None,
    }
}

/// Returns whether each span of a key condition has one value of the element that is hashed.
pub fn selects_buckets(table: &TableDesc, access: &AccessPath, condition: &KeyCondition) -> bool {
    let index = &table.indexes[access.index];
    let element = match table.bucket_rule(index) {
        Some(BucketRule::Element(element)) => element,
        Some(BucketRule::RowId) => 0,
        _ => return false,
    };
    match condition {
        KeyCondition::Any(items) => items.iter().all(|item| selects_buckets(table, access, item)),
        KeyCondition::All(items) => items.iter().any(|item| selects_buckets(table, access, item)),
        one => {
            one.column_range().0 == element && one.point_count(&|n| index.columns[n].ty(table).kind).is_some()
        }
    }
}

/// Estimates the number of values or ranges in a condition, at least 1.
fn value_count(condition: &KeyCondition) -> f64 {
    let count = match condition {
        KeyCondition::OneOf { values, .. } => values.len() as f64,
        KeyCondition::OneOfArray { array, .. } => match array {
            Scalar::Const { value: cairn_sql_types::Datum::Array(array), .. } => array.items.len() as f64,
            Scalar::Array { items, .. } => items.len() as f64,
            _ => ARRAY_LENGTH,
        },
        KeyCondition::Any(items) => items.iter().map(value_count).sum::<f64>(),
        KeyCondition::All(items) => items.iter().map(value_count).product::<f64>(),
        _ => 1.0,
    };
    count.max(1.0)
}
