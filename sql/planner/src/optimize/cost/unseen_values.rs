//! Estimates for values that ANALYZE has not seen.
//!
//! Timestamps and serial numbers grow, so the newest rows lie beyond the histogram, and those are
//! the rows that applications ask for. An estimate of one row would make an index on such a column
//! beat every other index.

use cairn_sql_catalog::statistics::StatsValues;
use cairn_sql_expr::Scalar;

use super::{ColumnEstimator, Estimator, RangeBound, compare_approx, table_rows, to_scalar};

/// Limit on these estimates. It is low enough that an index scan still beats a full scan.
const MAX_UNSEEN_SELECTIVITY: f64 = 0.02;

impl Estimator<'_> {
    /// Returns whether a value is known to be missing from the sample of a table column.
    pub fn is_unseen(&self, column: usize, value: &Scalar) -> bool {
        let Some(row) = self.row else { return false };
        let column = ColumnEstimator { table: row.table, column, stats: row.table.statistics() };
        let Some(values) = column.values().filter(|values| column.lists_all_values(values)) else {
            return false;
        };
        self.value(value)
            .is_some_and(|value| values.common.iter().all(|(seen, _)| compare_approx(seen, &value).is_ne()))
    }
}

impl ColumnEstimator<'_> {
    /// Returns whether every sampled value is among the most common ones.
    pub(super) fn lists_all_values(&self, values: &StatsValues) -> bool {
        let common: f64 = values.common.iter().map(|(_, fraction)| fraction).sum();
        common + self.null_fraction() > 1.0 - 1e-6
    }

    /// Returns the selectivity of a value that is missing from a list of all sampled values.
    pub(super) fn unseen_value_selectivity(&self, values: &StatsValues) -> f64 {
        values.common.iter().map(|(_, fraction)| *fraction).fold(self.unknown_selectivity(), f64::min)
    }

    /// Returns the minimum selectivity of a range that reaches beyond the sampled values. Returns
    /// `None` for other ranges, and if a bound is unknown or NULL.
    pub(super) fn unseen_range_selectivity(
        &self,
        lower: Option<RangeBound>,
        upper: Option<RangeBound>,
    ) -> Option<f64> {
        let values = self.values()?;
        let value = |bound: RangeBound| bound.value.filter(|value| !value.is_null());
        let (lower, upper) = match (lower, upper) {
            (Some(lower), Some(upper)) => (value(lower)?, value(upper)?),
            (Some(lower), None) => return value(lower).map(|_| self.unknown_selectivity()),
            (None, upper) => {
                let upper = upper.filter(|upper| upper.fraction == 0.0)?;
                return value(upper).map(|_| self.unknown_selectivity());
            }
        };
        let (min, max) = match values.bounds.as_slice() {
            [min, .., max] => (min, max),
            _ => {
                let common = || values.common.iter().map(|(value, _)| value);
                (common().min_by(|a, b| compare_approx(a, b))?, common().max_by(|a, b| compare_approx(a, b))?)
            }
        };
        if compare_approx(&upper, max).is_le() && compare_approx(&upper, min).is_ge() {
            return None;
        }
        Some(match [&lower, &upper, min, max].map(to_scalar) {
            // Assume that new values are as dense as the old ones, but no more than match the lower
            // bound alone.
            [Some(lower), Some(upper), Some(min), Some(max)] if max > min => {
                ((upper - lower) / (max - min)).min(self.unknown_selectivity())
            }
            _ => self.unknown_selectivity(),
        })
    }

    /// Returns the geometric mean of one row and the whole table. If any count between these is
    /// possible, it minimizes the factor by which the estimate can be wrong.
    fn unknown_selectivity(&self) -> f64 {
        table_rows(self.table).sqrt().recip().min(MAX_UNSEEN_SELECTIVITY)
    }
}
