//! Table and column statistics, collected by ANALYZE and used by the planner.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use cairn_sql_types::{Datum, Oid, TextContext, Type, parse_text, text_of};
use parking_lot::Mutex;

use crate::TableDesc;

/// The result of ANALYZE for one table.
#[derive(Clone, Debug, Default)]
pub struct TableStats {
    pub rows: f64,
    /// Average size in bytes of a stored row, including its key. 0 if unknown.
    pub row_bytes: u64,
    /// Indexed by column position.
    pub columns: Vec<ColumnStats>,
    /// One entry per statistics object that the table had when it was analyzed.
    pub groups: Vec<ColumnGroupStats>,
    /// The OID of each index that starts with an expression, and that expression's number of
    /// distinct values.
    pub expression_indexes: Vec<(Oid, u64)>,
    /// When the table was sampled, in microseconds since the Unix epoch; zero if unknown.
    pub collected_at: u64,
    /// Whether automatic ANALYZE collected them.
    pub is_automatic: bool,
}

/// The newest statistics that the planner found for a descriptor. They are not stored. A clone
/// starts empty, because DDL may change the columns of the cloned descriptor.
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

/// The row count that the most recent plan estimated from the table's size. Not stored, and reset
/// in a clone, which may describe different data.
#[derive(Debug, Default)]
pub struct EstimatedRows(AtomicU64);

impl EstimatedRows {
    pub fn set(&self, rows: u64) {
        self.0.store(rows, Ordering::Relaxed);
    }

    pub fn get(&self) -> f64 {
        self.0.load(Ordering::Relaxed) as f64
    }
}

impl Clone for EstimatedRows {
    fn clone(&self) -> EstimatedRows {
        EstimatedRows::default()
    }
}

/// Statistics of a column. Values are stored as text, which any version of the type can read, and
/// are parsed when the planner first needs them.
#[derive(Clone, Debug, Default)]
pub struct ColumnStats {
    /// Number of distinct values. As in `pg_stats`, a negative number is the negated fraction of
    /// the row count.
    pub distinct: f64,
    /// Fraction of NULLs.
    pub null_fraction: f64,
    /// The most common values with their frequencies, in descending order of frequency.
    pub common: Vec<(String, f64)>,
    /// Bounds of an equi-depth histogram of the remaining values.
    pub histogram: Vec<String>,
    values: OnceLock<StatsValues>,
}

/// A column's most common values and histogram, parsed into datums.
#[derive(Clone, Debug, Default)]
pub struct StatsValues {
    /// The most common values with their frequencies.
    pub common: Vec<(Datum, f64)>,
    /// Bounds of the histogram, in order.
    pub bounds: Vec<Datum>,
}

impl ColumnStats {
    /// Builds the statistics from values of type `ty`.
    pub fn new(distinct: f64, null_fraction: f64, values: StatsValues, ty: Type) -> ColumnStats {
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

    /// Builds the statistics from their stored text form.
    pub fn from_stored(
        distinct: f64,
        null_fraction: f64,
        common: Vec<(String, f64)>,
        histogram: Vec<String>,
    ) -> ColumnStats {
        ColumnStats { distinct, null_fraction, common, histogram, values: OnceLock::new() }
    }

    /// Returns the values parsed as type `ty`. Omits common values that fail to parse, and the
    /// whole histogram if any bound does.
    pub fn values(&self, ty: Type) -> &StatsValues {
        self.values.get_or_init(|| {
            let context = TextContext::default();
            let parse = |text: &String| parse_text(text, Type::new(ty.kind), &context).ok();
            StatsValues {
                common: self.common.iter().filter_map(|(text, f)| Some((parse(text)?, *f))).collect(),
                bounds: self.histogram.iter().map(parse).collect::<Option<_>>().unwrap_or_default(),
            }
        })
    }
}

/// Statistics of the columns of a statistics object.
#[derive(Clone, Debug, Default)]
pub struct ColumnGroupStats {
    /// Attribute numbers, in ascending order.
    pub columns: Vec<i16>,
    /// The number of distinct combinations for each subset of `columns`. Bit `i` of the index
    /// stands for `columns[i]`. Empty if they were not collected.
    pub distinct: Vec<f64>,
    /// The most common combinations without NULLs, as text, with their frequencies.
    pub common: Vec<(Vec<String>, f64)>,
    values: OnceLock<Vec<(Vec<Datum>, f64)>>,
}

impl ColumnGroupStats {
    pub fn new(columns: Vec<i16>, distinct: Vec<f64>, common: Vec<(Vec<String>, f64)>) -> ColumnGroupStats {
        ColumnGroupStats { columns, distinct, common, values: OnceLock::new() }
    }

    /// Returns the common combinations as values of the table's column types. Omits those that
    /// fail to parse.
    pub fn values(&self, table: &TableDesc) -> &[(Vec<Datum>, f64)] {
        self.values.get_or_init(|| {
            let context = TextContext::default();
            let parse = |texts: &[String]| -> Option<Vec<Datum>> {
                let value = |(i, attnum): (usize, &i16)| {
                    let kind = table.columns[table.position_of(*attnum)?].ty.kind;
                    parse_text(texts.get(i)?, Type::new(kind), &context).ok()
                };
                self.columns.iter().enumerate().map(value).collect()
            };
            self.common.iter().filter_map(|(texts, fraction)| Some((parse(texts)?, *fraction))).collect()
        })
    }
}
