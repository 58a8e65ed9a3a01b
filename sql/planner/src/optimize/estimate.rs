//! Estimates: how many rows a predicate keeps, a key groups into, an operator yields.
//!
//! Where ANALYZE has seen a column, its common values and histogram tell how many rows a comparison with a known value
//! keeps; parameters and stable expressions are known to a plan that is made for their values
//! (`session::suited`). What is not known counts as in PostgreSQL.

use std::cmp::Ordering;
use std::sync::Arc;

use super::access::{TableColumns, is_same};
use super::conditions::compared;
use super::walk;
use crate::catalog::statistics::{ColumnStats, Values};
use crate::catalog::system::{CatalogSource, Rows, SystemView};
use crate::catalog::{IndexDesc, TableDesc, TableStats};
use crate::expr::program::evaluate_constant;
use crate::expr::{EvalContext, Scalar};
use crate::func::{Builtin, Comparison, like_prefix};
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan};
use crate::types::order::compare_f64;
use crate::types::regexp::posix::regex_prefix;
use crate::types::{Datum, Oid, Type, TypeKind, compare};

/// Rows assumed of a table without statistics.
pub const DEFAULT_ROWS: f64 = 1000.0;
/// Rows assumed of a system view.
const VIEW_ROWS: f64 = 200.0;
/// Rows assumed of one that shows what lies in the store.
const STORE_ROWS: f64 = 100_000.0;
/// Fraction that an equality keeps of which nothing is known.
const EQUAL: f64 = 0.005;
/// The same of an inequality.
const INEQUAL: f64 = 1.0 / 3.0;
/// The same of a range.
const RANGE: f64 = 0.005;
/// Length of an array that is not known.
const ARRAY: f64 = 10.0;
/// Bytes of a row's entry besides its values.
const ENTRY: usize = 32;

/// Rows of a system view, and those that are left at least, whatever is asked of them: what lies in the store is read
/// once rather than for each row of something that was thought to be small.
pub fn view_rows(view: &SystemView) -> (f64, f64) {
    match view.rows {
        Rows::Catalog(_) | Rows::Objects { .. } => (VIEW_ROWS, 1.0),
        Rows::Store(_) => (STORE_ROWS, VIEW_ROWS),
    }
}

/// The statistics of a table, unless it was empty then: that says nothing of what it will have, and its size tells late.
pub fn counted(table: &TableDesc) -> Option<Arc<TableStats>> {
    table.statistics().filter(|stats| stats.rows > 0.0)
}

/// Rows of a table.
pub fn table_rows(table: &TableDesc) -> f64 {
    let seeming = table.seeming_rows.get();
    match counted(table) {
        None => seeming.max(DEFAULT_ROWS),
        Some(stats) if has_outgrown(seeming, stats.rows) => seeming,
        Some(stats) => stats.rows.max(1.0),
    }
}

/// Whether a table has so many rows by now that what was right for its size may not be any more.
pub fn has_outgrown(now: f64, then: f64) -> bool {
    now > 4.0 * then.max(DEFAULT_ROWS)
}

/// Distinct values of a table's column.
pub fn distinct(table: &TableDesc, column: usize) -> f64 {
    let rows = table_rows(table);
    let stats = table.statistics();
    let stats = stats.as_ref().and_then(|s| s.columns.get(column));
    let is_over_it = |i: &IndexDesc| i.columns.len() == 1 && i.positions().any(|own| own == column);
    let unique = table.indexes.iter().any(|i| i.unique && !i.is_incomplete && i.is_plain() && is_over_it(i));
    match stats {
        _ if unique => rows,
        Some(stats) if stats.distinct < 0.0 => (-stats.distinct * rows).max(1.0),
        Some(stats) if stats.distinct > 0.0 => stats.distinct.min(rows),
        _ if table.columns[column].ty.kind == TypeKind::Bool => 2.0,
        _ => (rows / 5.0).clamp(1.0, 200.0),
    }
}

/// Estimates for predicates over a row.
#[derive(Clone, Copy, Default)]
pub struct Estimator<'a> {
    /// The table that the row's columns are of, where they are of one.
    pub row: Option<&'a TableColumns<'a>>,
    /// What parameters and stable expressions are evaluated in, where their values are known.
    pub values: Option<&'a EvalContext>,
}

/// What is known of a column.
struct Known<'a> {
    table: &'a TableDesc,
    column: usize,
    stats: Option<Arc<TableStats>>,
}

impl Known<'_> {
    fn stats(&self) -> Option<&ColumnStats> {
        self.stats.as_ref()?.columns.get(self.column)
    }

    fn ty(&self) -> Type {
        self.table.columns[self.column].ty
    }

    fn nulls(&self) -> f64 {
        match self.stats() {
            _ if self.table.columns[self.column].not_null => 0.0,
            Some(stats) => stats.null_fraction,
            None => EQUAL,
        }
    }

    fn values(&self) -> Option<&Values> {
        let values = self.stats()?.values(self.ty());
        (!values.common.is_empty() || values.bounds.len() > 1).then_some(values)
    }

    /// The fraction that has one value, of which nothing is known.
    fn one_value(&self) -> f64 {
        (1.0 - self.nulls()) / distinct(self.table, self.column)
    }

    fn equal(&self, value: &Datum) -> f64 {
        let Some(values) = self.values() else { return self.one_value() };
        if let Some((_, fraction)) = values.common.iter().find(|(common, _)| order(common, value).is_eq()) {
            return *fraction;
        }
        let common: f64 = values.common.iter().map(|(_, fraction)| fraction).sum();
        let others = distinct(self.table, self.column) - values.common.len() as f64;
        (1.0 - self.nulls() - common).max(0.0) / others.max(1.0)
    }

    /// The fraction whose values compare so, NULLs left out.
    fn ordered(&self, comparison: Comparison, value: &Datum) -> Option<f64> {
        let values = self.values()?;
        let holds = |(common, _): &&(Datum, f64)| comparison.holds(order(common, value));
        let among: f64 = values.common.iter().filter(holds).map(|(_, fraction)| fraction).sum();
        let common: f64 = values.common.iter().map(|(_, fraction)| fraction).sum();
        let below = below(&values.bounds, value);
        let part = match comparison {
            Comparison::Lt | Comparison::Le => below,
            _ => 1.0 - below,
        };
        Some(among + (1.0 - self.nulls() - common).max(0.0) * part)
    }

    /// The fraction that a function of the column and another value is true for, tried on what is known.
    fn tried(&self, function: &Builtin, value: &Datum, ty: Type, context: &EvalContext) -> Option<f64> {
        let values = self.values()?;
        let types = [self.ty(), ty];
        let holds = |item: &Datum| {
            let result = function.call(context, &types, &[item.clone(), value.clone()]);
            matches!(result, Ok(Datum::Bool(true)))
        };
        let among: f64 = values.common.iter().filter(|(v, _)| holds(v)).map(|(_, fraction)| fraction).sum();
        let common: f64 = values.common.iter().map(|(_, fraction)| fraction).sum();
        let count = values.bounds.iter().filter(|b| holds(b)).count() as f64;
        let part = if values.bounds.is_empty() { 0.0 } else { count / values.bounds.len() as f64 };
        Some(among + (1.0 - self.nulls() - common).max(0.0) * part)
    }
}

impl<'a> Estimator<'a> {
    fn known(&self, scalar: &Scalar) -> Option<Known<'a>> {
        let Some(Scalar::Column { index, .. }) = compared(scalar) else { return None };
        let row = self.row?;
        let column = row.position(*index)?;
        let stats = row.table.statistics();
        Some(Known { table: row.table, column, stats })
    }

    /// The value of an expression, if it is known.
    pub fn value(&self, scalar: &Scalar) -> Option<Datum> {
        if let Scalar::Const { value, .. } = scalar {
            return Some(value.clone());
        }
        let context = self.values?;
        let unknown = |s: &Scalar| match s {
            Scalar::Column { .. } | Scalar::Outer { .. } => true,
            Scalar::Param { index, .. } => *index >= context.params.len(),
            _ => false,
        };
        if scalar.any(&mut |s| unknown(s)) || scalar.is_volatile() {
            return None;
        }
        evaluate_constant(scalar, context).ok()
    }

    /// The fraction of rows that fulfil all predicates.
    pub fn all<'s>(&self, predicates: impl IntoIterator<Item = &'s Scalar>) -> f64 {
        let mut kept = 1.0;
        // Bounds of one column are not independent of each other.
        let mut ranges: Vec<(&Scalar, Option<f64>, Option<f64>, f64)> = Vec::new();
        for predicate in predicates {
            match self.bound(predicate) {
                Some((value, is_lower, fraction, nulls)) => {
                    let found = ranges.iter().position(|(other, ..)| is_same(other, value));
                    let at = found.unwrap_or_else(|| {
                        ranges.push((value, None, None, nulls));
                        ranges.len() - 1
                    });
                    let side = if is_lower { &mut ranges[at].1 } else { &mut ranges[at].2 };
                    *side = Some(side.map_or(fraction, |known| known.min(fraction)));
                }
                None => kept *= self.one(predicate),
            }
        }
        for (_, lower, upper, nulls) in ranges {
            kept *= match (lower, upper) {
                (Some(lower), Some(upper)) if lower == INEQUAL && upper == INEQUAL => RANGE,
                (Some(lower), Some(upper)) => (lower + upper + nulls - 1.0).max(1e-6),
                (Some(one), None) | (None, Some(one)) => one,
                (None, None) => 1.0,
            };
        }
        kept
    }

    /// A bound of a column or another value: which, whether a lower one, the fraction that it keeps, that of NULLs.
    fn bound<'s>(&self, predicate: &'s Scalar) -> Option<(&'s Scalar, bool, f64, f64)> {
        let Scalar::Call { function, args, .. } = predicate else { return None };
        let [left, right] = args.as_slice() else { return None };
        let comparison = function.comparison()?;
        let (side, known, comparison, value) = match (self.known(left), self.known(right)) {
            (Some(known), None) => (left, Some(known), comparison, right),
            (None, Some(known)) => (right, Some(known), comparison.commuted(), left),
            (None, None) if right.is_row_independent() => (left, None, comparison, right),
            (None, None) if left.is_row_independent() => (right, None, comparison.commuted(), left),
            _ => return None,
        };
        let is_lower = match comparison {
            Comparison::Gt | Comparison::Ge => true,
            Comparison::Lt | Comparison::Le => false,
            Comparison::Eq | Comparison::Ne => return None,
        };
        let fraction = match self.value(value) {
            Some(Datum::Null) => 0.0,
            Some(value) => known.as_ref().and_then(|k| k.ordered(comparison, &value)).unwrap_or(INEQUAL),
            None => INEQUAL,
        };
        let nulls = known.map_or(0.0, |known| known.nulls());
        Some((compared(side).unwrap_or(side), is_lower, fraction, nulls))
    }

    fn equality(&self, column: &Scalar, value: &Scalar) -> Option<f64> {
        let known = self.known(column)?;
        Some(match self.value(value) {
            Some(Datum::Null) => 0.0,
            Some(value) => known.equal(&value),
            None => known.one_value(),
        })
    }

    /// The fraction of rows that fulfil a predicate.
    pub fn one(&self, predicate: &Scalar) -> f64 {
        match predicate {
            Scalar::Const { value, .. } => f64::from(u8::from(value.as_bool() == Some(true))),
            Scalar::And(items) => self.all(items),
            Scalar::Or(items) => 1.0 - items.iter().map(|p| 1.0 - self.one(p)).product::<f64>(),
            Scalar::Not(inner) => (1.0 - self.one(inner)).max(0.0),
            Scalar::IsNull(operand) => self.known(operand).map_or(EQUAL, |known| known.nulls()),
            Scalar::Column { .. } => {
                self.known(predicate).map_or(0.5, |known| known.equal(&Datum::Bool(true)))
            }
            Scalar::InList { left, items, .. } => {
                let one = |item: &Scalar| self.equality(left, item).unwrap_or(EQUAL);
                items.iter().map(one).sum::<f64>().min(1.0)
            }
            Scalar::AnyArray { left, operator, array, all: false } if operator.symbol == "=" => {
                let Some(known) = self.known(left) else { return (EQUAL * ARRAY).min(1.0) };
                let sum: f64 = match self.value(array) {
                    Some(Datum::Array(array)) => {
                        array.items.iter().filter(|v| !v.is_null()).map(|v| known.equal(v)).sum()
                    }
                    Some(_) => 0.0,
                    None => known.one_value() * ARRAY,
                };
                sum.min(1.0)
            }
            Scalar::Call { function, args, .. } => self.call(predicate, function, args),
            Scalar::Let { .. } => predicate.spread().map_or(0.5, |predicate| self.one(&predicate)),
            _ => 0.5,
        }
    }

    fn call(&self, predicate: &Scalar, function: &'static Builtin, args: &[Scalar]) -> f64 {
        let [left, right] = args else { return INEQUAL };
        match function.comparison() {
            Some(Comparison::Eq) => match (self.equality(left, right), self.equality(right, left)) {
                (Some(a), Some(b)) => a.min(b),
                (Some(a), None) | (None, Some(a)) => a,
                (None, None) => EQUAL,
            },
            Some(Comparison::Ne) => {
                1.0 - self.equality(left, right).or(self.equality(right, left)).unwrap_or(EQUAL)
            }
            Some(_) => self.bound(predicate).map_or(INEQUAL, |(_, _, fraction, _)| fraction),
            None if matches!(function.symbol, "~~" | "~~*" | "~" | "~*" | "^@")
                || matches!(function.symbol, "@>" | "<@" | "&&" | "?" | "?|" | "?&" | "@@") =>
            {
                let found = self.value(right).zip(self.known(left)).and_then(|(value, known)| {
                    let constant;
                    let context = match self.values {
                        Some(context) => context,
                        None => {
                            constant = EvalContext::constant();
                            &constant
                        }
                    };
                    known.tried(function, &value, right.ty(), context)
                });
                found.map_or(EQUAL, |fraction| fraction.max(1e-4))
            }
            None => INEQUAL,
        }
    }

    /// The fraction of rows whose keys an index is searched for on account of a predicate. It is greater than what
    /// the predicate keeps where that is a pattern: only its beginning tells where to search, and while it is not known it
    /// may begin with anything.
    pub fn searched(&self, predicate: &Scalar) -> f64 {
        match predicate {
            Scalar::Or(items) => items.iter().map(|p| self.searched(p)).sum::<f64>().min(1.0),
            Scalar::And(items) => items.iter().map(|p| self.searched(p)).fold(1.0, f64::min),
            Scalar::Call { function, args, .. } => match (function.symbol, args.as_slice()) {
                ("~~" | "~" | "^@", [column, pattern]) => self.beginning(column, function.symbol, pattern),
                _ => self.one(predicate),
            },
            _ => self.one(predicate),
        }
    }

    fn beginning(&self, column: &Scalar, symbol: &str, pattern: &Scalar) -> f64 {
        let Some(Datum::Text(pattern)) = self.value(pattern) else { return 1.0 };
        let prefix = match symbol {
            "~~" => like_prefix(&pattern),
            "~" => regex_prefix(&pattern),
            _ => pattern.to_string(),
        };
        if prefix.is_empty() {
            return 1.0;
        }
        let Some(known) = self.known(column) else { return EQUAL };
        let Some(values) = known.values() else { return EQUAL };
        let begins = |value: &Datum| value.as_str().is_some_and(|text| text.starts_with(&prefix));
        let among: f64 = values.common.iter().filter(|(v, _)| begins(v)).map(|(_, f)| f).sum();
        let common: f64 = values.common.iter().map(|(_, f)| f).sum();
        let count = values.bounds.iter().filter(|b| begins(b)).count() as f64;
        let part = count.max(0.5) / values.bounds.len().max(1) as f64;
        among + (1.0 - known.nulls() - common).max(0.0) * part
    }
}

/// The fraction of a histogram's values that are below a value.
fn below(bounds: &[Datum], value: &Datum) -> f64 {
    let place = bounds.partition_point(|bound| order(bound, value).is_lt());
    if place == 0 || bounds.len() < 2 {
        return 0.0;
    }
    let Some(high) = bounds.get(place) else { return 1.0 };
    let within = match (number(&bounds[place - 1]), number(high), number(value)) {
        (Some(low), Some(high), Some(value)) if high > low => ((value - low) / (high - low)).clamp(0.0, 1.0),
        _ => 0.5,
    };
    (place as f64 - 1.0 + within) / (bounds.len() - 1) as f64
}

/// The order of values that may be of different types, as far as estimates need it.
fn order(a: &Datum, b: &Datum) -> Ordering {
    match (number(a), number(b)) {
        (Some(a), Some(b)) => compare_f64(a, b),
        // As char(n) compares, whose values are padded with blanks: other texts rarely end with one.
        _ if std::mem::discriminant(a) == std::mem::discriminant(b) => compare(a, b, TypeKind::Bpchar),
        _ => Ordering::Equal,
    }
}

/// A number that orders as the value does; dates and timestamps are on one scale.
fn number(value: &Datum) -> Option<f64> {
    Some(match value {
        Datum::Float4(v) => (*v).into(),
        Datum::Float8(v) => *v,
        Datum::Numeric(v) => v.to_f64(),
        Datum::Date(v) => f64::from(*v) * crate::types::datetime::MICROS_PER_DAY as f64,
        Datum::Timestamp(v) | Datum::Time(v) | Datum::Enum(v) => *v as f64,
        Datum::Interval(v) => v.span() as f64,
        Datum::Bool(v) => f64::from(u8::from(*v)),
        other => other.as_i64()? as f64,
    })
}

/// Average bytes of a row.
pub fn width(schema: &[OutputColumn]) -> usize {
    schema.iter().map(|column| value_width(column.ty)).sum()
}

/// Average bytes of a value.
fn value_width(ty: Type) -> usize {
    match (ty.kind, ty.kind.info().length) {
        (_, length @ 1..) => length as usize,
        (TypeKind::Bpchar | TypeKind::Varchar, _) if ty.modifier > 4 => (ty.modifier as usize - 4).min(256),
        _ => 32,
    }
}

/// Has a table count as many rows as its size tells of, given that of an index. They are less than it has: files are compressed,
/// and lack what was written last. `stats` are its newest statistics.
pub fn measure_table(table: &TableDesc, stats: Option<Arc<TableStats>>, size: &dyn Fn(Oid) -> u64) {
    table.planner_stats.set(stats);
    let row = match counted(table) {
        None => table.columns.iter().map(|column| value_width(column.ty)).sum::<usize>() + ENTRY,
        Some(stats) => stats.row_bytes as usize,
    };
    if let (Some(rows), 1..) = (table.indexes.first(), row) {
        table.seeming_rows.set(size(rows.id) / row as u64);
    }
}

/// The same with all tables of a plan.
pub fn measure(plan: &Plan, source: &dyn CatalogSource) {
    let size = |index| source.size_in_files(index).unwrap_or(0);
    let of_table = |table: &TableDesc| measure_table(table, source.statistics(table), &size);
    match &plan.op {
        Op::Scan { table, .. } => of_table(table),
        Op::Family { family, .. } => {
            family.members.iter().for_each(|member| of_table(&member.table));
        }
        _ => {}
    }
    walk::inputs(plan).into_iter().for_each(|input| measure(input, source));
}
