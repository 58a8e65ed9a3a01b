//! Selectivity and cardinality estimation (compare PostgreSQL's `selfuncs.c`).
//!
//! If ANALYZE has collected statistics for a column, its most common values and histogram give the
//! selectivity of a comparison with a known value. Parameters and stable expressions count as known
//! in a custom plan (`session::plan_choice`). Otherwise PostgreSQL's default selectivities apply.

mod cardinality;
mod column_groups;
pub(crate) mod operators;
mod same_column;
pub mod system_view;
mod unseen_values;

use std::cmp::Ordering;
use std::sync::Arc;

use cairn_sql_catalog::rowenc::bucket::IndexStorage;
use cairn_sql_catalog::rowenc::inverted::{SearchStrategy, TermSearch};
use cairn_sql_catalog::statistics::{ColumnStats, StatsValues};
use cairn_sql_catalog::system::CatalogSource;
use cairn_sql_catalog::{IndexDesc, TableDesc, TableStats};
use cairn_sql_expr::func::contrib::postgis::is_spatial_search;
use cairn_sql_expr::func::index_support::Candidates;
use cairn_sql_expr::func::{Builtin, Comparison, like_prefix};
use cairn_sql_expr::program::evaluate_constant;
use cairn_sql_expr::{EvalContext, Scalar};
use cairn_sql_types::order::compare_f64;
use cairn_sql_types::regexp::regex_engine::regex_prefix;
use cairn_sql_types::{Datum, Type, TypeKind, compare};

use super::access::index_conditions::comparison_column;
use super::access::{TableColumns, is_same_sort_key};
use super::walk;
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan};

/// Selectivity of a spatial predicate. ANALYZE records nothing about the positions of shapes.
const SPATIAL_SEL: f64 = 0.001;

/// Assumed row count of a table without statistics.
pub const DEFAULT_ROWS: f64 = 1000.0;
/// Assumed row count of a system view.
const SYSTEM_VIEW_ROWS: f64 = 200.0;
/// Assumed row count of a system view that inspects the store.
const STORE_VIEW_ROWS: f64 = 100_000.0;
/// Default selectivity of an equality.
const DEFAULT_EQ_SEL: f64 = 0.005;
/// Default selectivity of an inequality.
const DEFAULT_INEQ_SEL: f64 = 1.0 / 3.0;
/// Default selectivity of a range with two bounds.
const DEFAULT_RANGE_INEQ_SEL: f64 = 0.005;
/// Assumed length of an array that is not known at planning time.
const DEFAULT_ARRAY_LENGTH: f64 = 10.0;
/// Bytes that a stored row takes in addition to its values.
const ROW_OVERHEAD_BYTES: usize = 32;

/// Returns the statistics of a table, unless it was empty when analyzed. Such statistics do not
/// predict its contents, and its size on disk reflects growth only with a delay.
pub fn usable_stats(table: &TableDesc) -> Option<Arc<TableStats>> {
    table.statistics().filter(|stats| stats.rows > 0.0)
}

/// Returns the estimated row count of a table.
pub fn table_rows(table: &TableDesc) -> f64 {
    let rows_from_size = table.estimated_rows.get();
    match usable_stats(table) {
        None => rows_from_size.max(DEFAULT_ROWS),
        Some(stats) if has_outgrown(rows_from_size, stats.rows) => rows_from_size,
        Some(stats) => stats.rows.max(1.0),
    }
}

/// Returns true if a table has grown so much that statistics or plans for its earlier size may be
/// wrong.
pub fn has_outgrown(now: f64, before: f64) -> bool {
    now > 4.0 * before.max(DEFAULT_ROWS)
}

/// Returns the estimated number of distinct values in a column.
pub fn distinct_values(table: &TableDesc, column: usize) -> f64 {
    let rows = table_rows(table);
    let stats = table.statistics();
    let stats = stats.as_ref().and_then(|s| s.columns.get(column));
    let is_on_column = |i: &IndexDesc| i.columns.len() == 1 && i.positions().any(|own| own == column);
    let unique =
        table.indexes.iter().any(|i| i.unique && !i.is_incomplete && i.is_plain() && is_on_column(i));
    match stats {
        _ if unique => rows,
        Some(stats) if stats.distinct < 0.0 => (-stats.distinct * rows).max(1.0),
        Some(stats) if stats.distinct > 0.0 => stats.distinct.min(rows),
        _ if table.columns[column].ty.kind == TypeKind::Bool => 2.0,
        _ => (rows / 5.0).clamp(1.0, 200.0),
    }
}

/// Estimates the selectivity of predicates.
#[derive(Clone, Copy, Default)]
pub struct Estimator<'a> {
    /// The table that the row's columns belong to, if there is a single one.
    pub row: Option<&'a TableColumns<'a>>,
    /// The context for evaluating parameters and stable expressions, if their values are known.
    pub values: Option<&'a EvalContext>,
}

/// One end of a range condition.
struct RangeBound {
    /// `None` if the value is unknown.
    value: Option<Datum>,
    /// The selectivity of this end alone.
    fraction: f64,
}

/// A table column with its statistics.
struct ColumnEstimator<'a> {
    table: &'a TableDesc,
    column: usize,
    stats: Option<Arc<TableStats>>,
}

impl ColumnEstimator<'_> {
    fn stats(&self) -> Option<&ColumnStats> {
        self.stats.as_ref()?.columns.get(self.column)
    }

    fn ty(&self) -> Type {
        self.table.columns[self.column].ty
    }

    fn null_fraction(&self) -> f64 {
        match self.stats() {
            _ if self.table.columns[self.column].not_null => 0.0,
            Some(stats) => stats.null_fraction,
            None => DEFAULT_EQ_SEL,
        }
    }

    fn values(&self) -> Option<&StatsValues> {
        let values = self.stats()?.values(self.ty());
        (!values.common.is_empty() || values.bounds.len() > 1).then_some(values)
    }

    /// Returns the selectivity of equality with an unknown value.
    fn average_eq_selectivity(&self) -> f64 {
        (1.0 - self.null_fraction()) / distinct_values(self.table, self.column)
    }

    fn eq_selectivity(&self, value: &Datum) -> f64 {
        let Some(values) = self.values() else { return self.average_eq_selectivity() };
        if let Some((_, fraction)) =
            values.common.iter().find(|(common, _)| compare_approx(common, value).is_eq())
        {
            return *fraction;
        }
        let common: f64 = values.common.iter().map(|(_, fraction)| fraction).sum();
        if self.lists_all_values(values) {
            return self.unseen_value_selectivity(values);
        }
        let others = distinct_values(self.table, self.column) - values.common.len() as f64;
        (1.0 - self.null_fraction() - common).max(0.0) / others.max(1.0)
    }

    /// Returns the selectivity of an inequality, or `None` without statistics. NULLs never match.
    fn ineq_selectivity(&self, comparison: Comparison, value: &Datum, kind: TypeKind) -> Option<f64> {
        let values = self.values()?;
        let is_collated = kind.collator().is_some();
        let order = |other: &Datum| {
            if is_collated { compare(other, value, kind) } else { compare_approx(other, value) }
        };
        let holds = |(common, _): &&(Datum, f64)| comparison.holds(order(common));
        let mcv_fraction: f64 = values.common.iter().filter(holds).map(|(_, fraction)| fraction).sum();
        let common: f64 = values.common.iter().map(|(_, fraction)| fraction).sum();
        let below = if is_collated {
            // The bounds are in bytewise order, so they can serve only as a sample.
            let count = values.bounds.iter().filter(|bound| order(bound).is_lt()).count();
            count as f64 / values.bounds.len().max(1) as f64
        } else {
            histogram_fraction(&values.bounds, value)
        };
        let part = match comparison {
            Comparison::Lt | Comparison::Le => below,
            _ => 1.0 - below,
        };
        Some(mcv_fraction + (1.0 - self.null_fraction() - common).max(0.0) * part)
    }

    /// Estimates the selectivity of `function(column, value)` by evaluating it on the most common
    /// values and the histogram bounds.
    fn sampled_selectivity(
        &self,
        function: &Builtin,
        value: &Datum,
        ty: Type,
        context: &EvalContext,
    ) -> Option<f64> {
        let values = self.values()?;
        let types = [self.ty(), ty];
        let holds = |item: &Datum| {
            let result = function.call(context, &types, &[item.clone(), value.clone()]);
            matches!(result, Ok(Datum::Bool(true)))
        };
        let mcv_fraction: f64 =
            values.common.iter().filter(|(v, _)| holds(v)).map(|(_, fraction)| fraction).sum();
        let common: f64 = values.common.iter().map(|(_, fraction)| fraction).sum();
        let count = values.bounds.iter().filter(|b| holds(b)).count() as f64;
        let part = if values.bounds.is_empty() { 0.0 } else { count / values.bounds.len() as f64 };
        // If nothing in the sample matches, assume that one of the other values does.
        let others = distinct_values(self.table, self.column) - values.common.len() as f64;
        let part =
            if mcv_fraction == 0.0 { part.max(others.max(1.0).recip().min(DEFAULT_EQ_SEL)) } else { part };
        Some(mcv_fraction + (1.0 - self.null_fraction() - common).max(0.0) * part)
    }
}

impl<'a> Estimator<'a> {
    fn column_estimator(&self, scalar: &Scalar) -> Option<ColumnEstimator<'a>> {
        let Some(Scalar::Column { index, .. }) = comparison_column(scalar.uncollated()) else { return None };
        let row = self.row?;
        let column = row.position(*index)?;
        let stats = row.table.statistics();
        Some(ColumnEstimator { table: row.table, column, stats })
    }

    /// Returns the value of an expression, if it is known at planning time.
    pub fn value(&self, scalar: &Scalar) -> Option<Datum> {
        if let Scalar::Const { value, .. } = scalar {
            return Some(value.clone());
        }
        let context = self.values?;
        let unknown = |s: &Scalar| match s {
            Scalar::Column { .. } => true,
            Scalar::Outer { slot, .. } => context.outer.get(*slot).is_none_or(Datum::is_null),
            Scalar::Param { index, .. } => *index >= context.params.len(),
            _ => false,
        };
        if scalar.any(&mut |s| unknown(s)) || scalar.is_volatile() {
            return None;
        }
        evaluate_constant(scalar, context).ok()
    }

    /// Returns the selectivity of the conjunction of `predicates`.
    pub fn conjunction_selectivity<'s>(&self, predicates: impl IntoIterator<Item = &'s Scalar>) -> f64 {
        let mut predicates: Vec<&Scalar> = predicates.into_iter().collect();
        let mut selectivity = self.take_same_column_groups(&mut predicates);
        selectivity *= self.correlation(predicates.iter().copied());
        // Lower and upper bounds on the same expression are not independent, so pair them up.
        let mut ranges: Vec<(&Scalar, Option<RangeBound>, Option<RangeBound>)> = Vec::new();
        for predicate in predicates {
            match self.range_bound(predicate) {
                Some((value, is_lower, bound)) => {
                    let found = ranges.iter().position(|(other, ..)| is_same_sort_key(other, value));
                    let at = found.unwrap_or_else(|| {
                        ranges.push((value, None, None));
                        ranges.len() - 1
                    });
                    let side = if is_lower { &mut ranges[at].1 } else { &mut ranges[at].2 };
                    if side.as_ref().is_none_or(|other| bound.fraction < other.fraction) {
                        *side = Some(bound);
                    }
                }
                None => selectivity *= self.selectivity(predicate),
            }
        }
        for (operand, lower, upper) in ranges {
            selectivity *= self.range_selectivity(operand, lower, upper);
        }
        selectivity
    }

    fn range_selectivity(
        &self,
        operand: &Scalar,
        lower: Option<RangeBound>,
        upper: Option<RangeBound>,
    ) -> f64 {
        let column = self.column_estimator(operand);
        let nulls = column.as_ref().map_or(0.0, ColumnEstimator::null_fraction);
        let has_unknown_end = lower.iter().chain(&upper).any(|bound| bound.value.is_none());
        let sampled = match [&lower, &upper].map(|bound| bound.as_ref().map(|bound| bound.fraction)) {
            [Some(lower), Some(upper)] if lower == DEFAULT_INEQ_SEL && upper == DEFAULT_INEQ_SEL => {
                DEFAULT_RANGE_INEQ_SEL
            }
            // The default for one end says nothing about its distance from the other.
            [Some(lower), Some(upper)] if has_unknown_end => {
                lower.min(upper).clamp(1e-6, DEFAULT_RANGE_INEQ_SEL)
            }
            [Some(lower), Some(upper)] => (lower + upper + nulls - 1.0).max(1e-6),
            [Some(one), None] | [None, Some(one)] => one,
            [None, None] => 1.0,
        };
        sampled.max(column.and_then(|column| column.unseen_range_selectivity(lower, upper)).unwrap_or(0.0))
    }

    /// If the predicate is an inequality, returns the bounded expression, whether it is a lower
    /// bound, and the bound.
    fn range_bound<'s>(&self, predicate: &'s Scalar) -> Option<(&'s Scalar, bool, RangeBound)> {
        if let Some((leading, tie)) = split_row_comparison(predicate) {
            let (operand, is_lower, mut bound) = self.range_bound(leading)?;
            bound.fraction = (bound.fraction + self.selectivity(tie)).min(1.0);
            return Some((operand, is_lower, bound));
        }
        let Scalar::Call { function, args, .. } = predicate else { return None };
        let [left, right] = args.as_slice() else { return None };
        let comparison = function.comparison()?;
        let (side, column_stats, comparison, value) =
            match (self.column_estimator(left), self.column_estimator(right)) {
                (Some(column_stats), None) => (left, Some(column_stats), comparison, right),
                (None, Some(column_stats)) => (right, Some(column_stats), comparison.commuted(), left),
                (None, None) if right.is_row_independent() => (left, None, comparison, right),
                (None, None) if left.is_row_independent() => (right, None, comparison.commuted(), left),
                _ => return None,
            };
        let is_lower = match comparison {
            Comparison::Gt | Comparison::Ge => true,
            Comparison::Lt | Comparison::Le => false,
            Comparison::Eq | Comparison::Ne => return None,
        };
        let value = self.value(value);
        let fraction = match &value {
            Some(Datum::Null) => 0.0,
            Some(value) => column_stats
                .as_ref()
                .and_then(|k| k.ineq_selectivity(comparison, value, side.ty().kind))
                .unwrap_or(DEFAULT_INEQ_SEL),
            None => DEFAULT_INEQ_SEL,
        };
        Some((comparison_column(side).unwrap_or(side), is_lower, RangeBound { value, fraction }))
    }

    fn equality(&self, column: &Scalar, value: &Scalar) -> Option<f64> {
        let Some(column_stats) = self.column_estimator(column) else {
            return self.indexed_expression_equality(column);
        };
        Some(match self.value(value) {
            Some(Datum::Null) => 0.0,
            Some(value) => column_stats.eq_selectivity(&value),
            None => column_stats.average_eq_selectivity(),
        })
    }

    /// Returns the selectivity of an equality with an indexed expression. It is at most the
    /// default, because the statistics do not tell which values are the rare ones.
    fn indexed_expression_equality(&self, operand: &Scalar) -> Option<f64> {
        let row = self.row?;
        row.table.statistics()?.expression_indexes.iter().find_map(|(id, distinct)| {
            let index = row.table.indexes.iter().find(|index| index.id == *id)?;
            let indexed = row.to_row_expr(index.columns[0].expression()?.to_scalar(row.table)?)?;
            indexed.is_same(operand).then(|| (*distinct as f64).recip().min(DEFAULT_EQ_SEL))
        })
    }

    /// Returns the fraction of rows that satisfy a predicate.
    pub fn selectivity(&self, predicate: &Scalar) -> f64 {
        match predicate {
            Scalar::Const { value, .. } => f64::from(u8::from(value.as_bool() == Some(true))),
            Scalar::Call { function, .. } if is_spatial_search(function) => SPATIAL_SEL,
            Scalar::And(items) => self.conjunction_selectivity(items),
            Scalar::Or(items) => 1.0 - items.iter().map(|p| 1.0 - self.selectivity(p)).product::<f64>(),
            Scalar::Not(inner) => (1.0 - self.selectivity(inner)).max(0.0),
            Scalar::IsNull(operand) => self
                .column_estimator(operand)
                .map_or(DEFAULT_EQ_SEL, |column_stats| column_stats.null_fraction()),
            Scalar::Column { .. } => self
                .column_estimator(predicate)
                .map_or(0.5, |column_stats| column_stats.eq_selectivity(&Datum::Bool(true))),
            Scalar::InList { left, items, .. } => {
                let one = |item: &Scalar| self.equality(left, item).unwrap_or(DEFAULT_EQ_SEL);
                items.iter().map(one).sum::<f64>().min(1.0)
            }
            Scalar::AnyArray { left, operator, array, all: false } if operator.symbol == "=" => {
                let Some(column_stats) = self.column_estimator(left) else {
                    return (DEFAULT_EQ_SEL * DEFAULT_ARRAY_LENGTH).min(1.0);
                };
                let sum: f64 = match self.value(array) {
                    Some(Datum::Array(array)) => array
                        .items
                        .iter()
                        .filter(|v| !v.is_null())
                        .map(|v| column_stats.eq_selectivity(v))
                        .sum(),
                    Some(_) => 0.0,
                    None => column_stats.average_eq_selectivity() * DEFAULT_ARRAY_LENGTH,
                };
                sum.min(1.0)
            }
            Scalar::Call { function, args, .. } => self.call_selectivity(predicate, function, args),
            Scalar::Let { .. } => {
                predicate.inline_let().map_or(0.5, |predicate| self.selectivity(&predicate))
            }
            _ => 0.5,
        }
    }

    fn call_selectivity(&self, predicate: &Scalar, function: &'static Builtin, args: &[Scalar]) -> f64 {
        let [left, right] = args else { return DEFAULT_INEQ_SEL };
        let is_negated_pattern = matches!(function.symbol, "!~~" | "!~~*" | "!~" | "!~*");
        match function.comparison() {
            Some(Comparison::Eq) if is_same_sort_key(left, right) => 1.0,
            Some(Comparison::Eq) => match (self.equality(left, right), self.equality(right, left)) {
                (Some(a), Some(b)) => a.min(b),
                (Some(a), None) | (None, Some(a)) => a,
                (None, None) => DEFAULT_EQ_SEL,
            },
            Some(Comparison::Ne) => {
                1.0 - self.equality(left, right).or(self.equality(right, left)).unwrap_or(DEFAULT_EQ_SEL)
            }
            Some(_) => self.range_bound(predicate).map_or(DEFAULT_INEQ_SEL, |(operand, is_lower, bound)| {
                match is_lower {
                    true => self.range_selectivity(operand, Some(bound), None),
                    false => self.range_selectivity(operand, None, Some(bound)),
                }
            }),
            None if matches!(function.symbol, "~~" | "~~*" | "~" | "~*" | "^@")
                || is_negated_pattern
                || matches!(function.symbol, "@>" | "<@" | "&&" | "?" | "?|" | "?&" | "@@" | "@?") =>
            {
                let found =
                    self.value(right).zip(self.column_estimator(left)).and_then(|(value, column_stats)| {
                        let constant;
                        let context = match self.values {
                            Some(context) => context,
                            None => {
                                constant = EvalContext::constant();
                                &constant
                            }
                        };
                        column_stats.sampled_selectivity(function, &value, right.ty(), context)
                    });
                let default = if is_negated_pattern { 1.0 - DEFAULT_EQ_SEL } else { DEFAULT_EQ_SEL };
                found.map_or(default, |fraction| fraction.max(1e-4))
            }
            None => DEFAULT_INEQ_SEL,
        }
    }

    /// Returns the fraction of index entries that a scan reads for a predicate. For a pattern this
    /// exceeds the selectivity, because only the fixed prefix restricts the scan, and an unknown
    /// pattern may have no prefix.
    pub fn index_selectivity(&self, predicate: &Scalar) -> f64 {
        match predicate {
            Scalar::Or(items) => items.iter().map(|p| self.index_selectivity(p)).sum::<f64>().min(1.0),
            Scalar::And(items) => items.iter().map(|p| self.index_selectivity(p)).fold(1.0, f64::min),
            _ => self.pattern_selectivity(predicate).unwrap_or_else(|| self.selectivity(predicate)),
        }
    }

    /// If the predicate matches a pattern, returns the selectivity of the pattern's fixed prefix.
    /// Returns 1 for a JSON path from which an index can extract no terms, and for an operator
    /// whose index support excludes nothing.
    pub fn pattern_selectivity(&self, predicate: &Scalar) -> Option<f64> {
        let Scalar::Call { function, args, .. } = predicate else { return None };
        if function.index_support.iter().any(Option::is_some) {
            let mut sides = function.index_support.iter().zip(args.iter().rev());
            let (support, value) = sides.find_map(|(support, other)| support.zip(self.value(other)))?;
            return (!value.is_null() && matches!((support.candidates)(&value), Candidates::All))
                .then_some(1.0);
        }
        if let [document, path] = args.as_slice()
            && let Some(search @ (SearchStrategy::PathExists | SearchStrategy::PathMatches)) =
                SearchStrategy::for_operator(function.symbol, document.ty().kind)
        {
            return TermSearch::new(&self.value(path)?, path.ty().kind, search)
                .visits_all_rows()
                .then_some(1.0);
        }
        let ("~~" | "~" | "^@", [column, pattern]) = (function.symbol, args.as_slice()) else { return None };
        Some(self.prefix_selectivity(column, function.symbol, pattern))
    }

    fn prefix_selectivity(&self, column: &Scalar, symbol: &str, pattern: &Scalar) -> f64 {
        let Some(Datum::Text(pattern)) = self.value(pattern) else { return 1.0 };
        let prefix = match symbol {
            "~~" => like_prefix(&pattern),
            "~" => regex_prefix(&pattern),
            _ => pattern.to_string(),
        };
        if prefix.is_empty() {
            return 1.0;
        }
        let Some(column_stats) = self.column_estimator(column) else { return DEFAULT_EQ_SEL };
        let Some(values) = column_stats.values() else { return DEFAULT_EQ_SEL };
        let has_prefix = |value: &Datum| value.as_str().is_some_and(|text| text.starts_with(&prefix));
        let mcv_fraction: f64 = values.common.iter().filter(|(v, _)| has_prefix(v)).map(|(_, f)| f).sum();
        let common: f64 = values.common.iter().map(|(_, f)| f).sum();
        let count = values.bounds.iter().filter(|b| has_prefix(b)).count() as f64;
        let part = count.max(0.5) / values.bounds.len().max(1) as f64;
        mcv_fraction + (1.0 - column_stats.null_fraction() - common).max(0.0) * part
    }
}

/// Returns the two branches of `a < x OR a = x AND …`, which is how `(a, b) < (x, y)` is bound.
fn split_row_comparison(predicate: &Scalar) -> Option<(&Scalar, &Scalar)> {
    let Scalar::Or(branches) = predicate else { return None };
    let [leading @ Scalar::Call { args, .. }, tie @ Scalar::And(parts)] = branches.as_slice() else {
        return None;
    };
    let Scalar::Call { function, args: equal, .. } = parts.first()? else { return None };
    let is_tie =
        function.comparison() == Some(Comparison::Eq) && args.iter().zip(equal).all(|(a, b)| a.is_same(b));
    is_tie.then_some((leading, tie))
}

/// Returns the fraction of a histogram that lies below `value`.
fn histogram_fraction(bounds: &[Datum], value: &Datum) -> f64 {
    let bucket = bounds.partition_point(|bound| compare_approx(bound, value).is_lt());
    if bucket == 0 || bounds.len() < 2 {
        return 0.0;
    }
    let Some(high) = bounds.get(bucket) else { return 1.0 };
    let within = match (to_scalar(&bounds[bucket - 1]), to_scalar(high), to_scalar(value)) {
        (Some(low), Some(high), Some(value)) if high > low => ((value - low) / (high - low)).clamp(0.0, 1.0),
        _ => 0.5,
    };
    (bucket as f64 - 1.0 + within) / (bounds.len() - 1) as f64
}

/// Compares values of possibly different types, accurately enough for estimates.
fn compare_approx(a: &Datum, b: &Datum) -> Ordering {
    match (to_scalar(a), to_scalar(b)) {
        (Some(a), Some(b)) => compare_f64(a, b),
        // Compare strings as `char(n)`, whose values are padded with spaces. Other strings rarely
        // end with a space.
        _ if std::mem::discriminant(a) == std::mem::discriminant(b) => compare(a, b, TypeKind::Bpchar),
        _ => Ordering::Equal,
    }
}

/// Maps a value to a number with the same order. Dates and timestamps use the same scale.
fn to_scalar(value: &Datum) -> Option<f64> {
    Some(match value {
        Datum::Float4(v) => (*v).into(),
        Datum::Float8(v) => *v,
        Datum::Numeric(v) => v.to_f64(),
        Datum::Date(v) => f64::from(*v) * cairn_sql_types::datetime::MICROS_PER_DAY as f64,
        Datum::Timestamp(v) | Datum::Time(v) | Datum::Enum(v) => *v as f64,
        Datum::Interval(v) => v.span() as f64,
        Datum::Bool(v) => f64::from(u8::from(*v)),
        other => other.as_i64()? as f64,
    })
}

/// Returns the estimated row width in bytes.
pub fn row_width(schema: &[OutputColumn]) -> usize {
    schema.iter().map(|column| value_width(column.ty)).sum()
}

/// Returns the estimated width of a value in bytes.
fn value_width(ty: Type) -> usize {
    match (ty.kind, ty.kind.info().length) {
        (_, length @ 1..) => length as usize,
        (TypeKind::Bpchar | TypeKind::Varchar, _) if ty.modifier > 4 => (ty.modifier as usize - 4).min(256),
        _ => 32,
    }
}

/// Installs `stats` as the table's current statistics, and estimates its row count from its size on
/// disk. `size` returns the size of an index. The result is an underestimate, because files are
/// compressed and lack the most recent writes.
pub fn refresh_table_estimate(
    table: &TableDesc,
    stats: Option<Arc<TableStats>>,
    size: &dyn Fn(IndexStorage) -> u64,
) {
    table.planner_stats.set(stats);
    let row = match usable_stats(table) {
        None => table.columns.iter().map(|column| value_width(column.ty)).sum::<usize>() + ROW_OVERHEAD_BYTES,
        Some(stats) => stats.row_bytes as usize,
    };
    if let (Some(rows), 1..) = (table.indexes.first(), row) {
        table.estimated_rows.set(size(table.storage_of(rows)) / row as u64);
    }
}

/// Calls [`refresh_table_estimate`] for every table in a plan.
pub fn refresh_estimates(plan: &Plan, source: &dyn CatalogSource) {
    let size = |index| source.size_in_files(index).unwrap_or(0);
    let refresh = |table: &TableDesc| refresh_table_estimate(table, source.statistics(table), &size);
    match &plan.op {
        Op::Scan { table, .. } => refresh(table),
        Op::TreeScan { tree, .. } => {
            tree.members.iter().for_each(|member| refresh(&member.table));
        }
        _ => {}
    }
    walk::inputs(plan).into_iter().for_each(|input| refresh_estimates(input, source));
}
