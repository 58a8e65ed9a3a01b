//! What ANALYZE found out about a table's values.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::TableDesc;
use crate::types::{Datum, TextContext, Type, parse_text, text_of};

/// Statistics of ANALYZE.
#[derive(Clone, Debug, Default)]
pub struct TableStats {
    /// Rows.
    pub rows: f64,
    /// Average bytes of a stored row with its key; 0: nobody has counted them.
    pub row_bytes: u64,
    /// For each column, by position.
    pub columns: Vec<ColumnStats>,
    /// When the table was sampled, in microseconds since the Unix epoch; zero if unknown.
    pub collected_at: u64,
    /// Whether automatic ANALYZE collected them.
    pub is_automatic: bool,
}

/// The newest statistics that the planner found for a descriptor. Not stored, and empty in a copy,
/// because the copy may get other columns.
#[derive(Debug, Default)]
pub struct PlannerStats(Mutex<Option<Arc<TableStats>>>);

impl PlannerStats {
    /// Replaces the statistics.
    pub fn set(&self, stats: Option<Arc<TableStats>>) {
        *self.0.lock() = stats;
    }
}

impl Clone for PlannerStats {
    fn clone(&self) -> PlannerStats {
        PlannerStats::default()
    }
}

impl TableDesc {
    /// Returns the statistics to plan with, manual or automatic.
    pub fn statistics(&self) -> Option<Arc<TableStats>> {
        self.planner_stats.0.lock().as_ref().or(self.stats.as_ref()).cloned()
    }
}

/// Rows that a table seems to have by its size, as the newest plan over it found. Not stored; a copy may have other rows.
#[derive(Debug, Default)]
pub struct SeemingRows(AtomicU64);

impl SeemingRows {
    /// Tells them to the planner.
    pub fn set(&self, rows: u64) {
        self.0.store(rows, Ordering::Relaxed);
    }

    /// As they were told.
    pub fn get(&self) -> f64 {
        self.0.load(Ordering::Relaxed) as f64
    }
}

impl Clone for SeemingRows {
    fn clone(&self) -> SeemingRows {
        SeemingRows::default()
    }
}

/// Statistics of a column. Values are kept as text, which any version of a type can read, and parsed when the planner
/// first wants them.
#[derive(Clone, Debug, Default)]
pub struct ColumnStats {
    /// Distinct values; negative: a fraction of the rows, as in pg_stats.
    pub distinct: f64,
    /// Fraction of NULLs.
    pub null_fraction: f64,
    /// The most common values, each with the fraction of the rows that have it, in falling order.
    pub common: Vec<(String, f64)>,
    /// Bounds between which lie equally many of the other values.
    pub histogram: Vec<String>,
    values: OnceLock<Values>,
}

/// A column's common values and histogram.
#[derive(Clone, Debug, Default)]
pub struct Values {
    /// The most common values with their fractions.
    pub common: Vec<(Datum, f64)>,
    /// Bounds of the histogram, in order.
    pub bounds: Vec<Datum>,
}

impl ColumnStats {
    /// Statistics of a column of a type.
    pub fn new(distinct: f64, null_fraction: f64, values: Values, ty: Type) -> ColumnStats {
        let context = TextContext::default();
        let text = |value: &Datum| text_of(value, ty, &context).map(|text| text.to_string());
        ColumnStats {
            distinct,
            null_fraction,
            common: values.common.iter().filter_map(|(v, fraction)| Some((text(v)?, *fraction))).collect(),
            histogram: values.bounds.iter().filter_map(text).collect(),
            values: OnceLock::new(),
        }
    }

    /// The same as it was stored.
    pub fn stored(
        distinct: f64,
        null_fraction: f64,
        common: Vec<(String, f64)>,
        histogram: Vec<String>,
    ) -> ColumnStats {
        ColumnStats { distinct, null_fraction, common, histogram, values: OnceLock::new() }
    }

    /// The values, for the column's type. What does not read as such is left out.
    pub fn values(&self, ty: Type) -> &Values {
        self.values.get_or_init(|| {
            let context = TextContext::default();
            let parse = |text: &String| parse_text(text, Type::new(ty.kind), &context).ok();
            Values {
                common: self.common.iter().filter_map(|(text, f)| Some((parse(text)?, *f))).collect(),
                bounds: self.histogram.iter().map(parse).collect::<Option<_>>().unwrap_or_default(),
            }
        })
    }
}
