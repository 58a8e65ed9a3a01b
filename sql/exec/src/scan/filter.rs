//! The filter of a table scan, applied with late materialization.
//!
//! If few rows pass the filter, decoding all columns of the other rows is wasted work. Each
//! condition therefore decodes only the columns that it reads, and only for the rows that passed
//! the earlier conditions. The remaining columns are decoded last, for the surviving rows.

use std::sync::Arc;

use cairn_sql_expr::{EvalContext, Program, Scalar};
use cairn_sql_planner::optimize::is_safe_to_speculate;
use cairn_sql_types::Result;
use cairn_sql_types::batch::{Batch, Column};

use super::decode::{BatchDecoder, EncodedLocation, LazyBatch};
use super::prefilter::{ColumnComparison, EncodedPredicate, Prefilter, PrefilterPass};
use super::row_group::RowGroup;
use super::runtime_filter::{RuntimeFilter, RuntimeFilterKind};

/// The conditions and runtime filters that a scanned row must pass.
#[derive(Clone, Default)]
pub struct ScanFilter {
    conditions: Arc<[ScanCondition]>,
    /// Runtime filters from hash joins.
    join_filters: Vec<RuntimeFilter>,
    /// Those that the prefilter has taken over for stored rows.
    prefiltered_joins: Vec<RuntimeFilter>,
    /// Runtime filters from top-N sorts. These are applied only by the prefilter.
    top_n_filters: Vec<RuntimeFilter>,
    /// The predicates that are tested on encoded rows.
    prefilter: Prefilter,
    /// Whether the prefilter tests all conditions.
    is_prefilter_complete: bool,
}

struct ScanCondition {
    program: Program,
    /// The columns that the condition reads.
    columns: Vec<usize>,
    comparison: Option<ColumnComparison>,
    /// Whether the condition may raise an error or have side effects.
    may_fail: bool,
}

impl ScanFilter {
    pub fn new(filter: Option<&Scalar>) -> Result<ScanFilter> {
        let conditions: &[Scalar] = match filter {
            None => &[],
            Some(Scalar::And(items)) => items,
            Some(one) => std::slice::from_ref(one),
        };
        let compile = |scalar: &Scalar| {
            let mut columns = Vec::new();
            scalar.for_each_column(&mut |column| columns.push(column));
            columns.dedup();
            Ok(ScanCondition {
                program: Program::compile(scalar)?,
                columns,
                comparison: ColumnComparison::new(scalar)?,
                may_fail: !is_safe_to_speculate(scalar),
            })
        };
        let conditions = conditions.iter().map(compile).collect::<Result<_>>()?;
        Ok(ScanFilter { conditions, ..ScanFilter::default() })
    }

    pub fn add_runtime_filter(&mut self, runtime_filter: &RuntimeFilter) {
        let filters = match runtime_filter.kind {
            RuntimeFilterKind::JoinKeys(_) => &mut self.join_filters,
            RuntimeFilterKind::TopN(_) => &mut self.top_n_filters,
        };
        filters.push(runtime_filter.clone());
    }

    /// Enables the prefilter. Called once the scan has turned out to be large.
    ///
    /// The prefilter gets nothing that follows a condition that may fail, so that it cannot
    /// suppress the error. It takes over the runtime filters that it can test.
    pub fn enable_prefilter(&mut self, decoder: &BatchDecoder, eval: &EvalContext) {
        let mut predicates = Vec::new();
        let reached_end = self.conditions.iter().all(|condition| {
            let predicate = condition.comparison.as_ref().and_then(|c| c.to_predicate(decoder, eval));
            let continues = predicate.is_some() || !condition.may_fail;
            predicates.extend(predicate);
            continues
        });
        self.is_prefilter_complete = predicates.len() == self.conditions.len();
        if reached_end {
            let convert = |filter: &RuntimeFilter| EncodedPredicate::for_runtime_filter(filter, decoder);
            let is_converted =
                |filter: &mut RuntimeFilter| convert(filter).map(|own| predicates.push(own)).is_some();
            self.prefiltered_joins.extend(self.join_filters.extract_if(.., is_converted));
            predicates.extend(self.top_n_filters.iter().filter_map(convert));
        }
        self.prefilter = Prefilter::new(predicates);
    }

    /// Returns the fewest values to which a selective join restricts the first column of the
    /// scanned index. They have that column's type, and may include duplicates and NULLs. Must be
    /// called before [`ScanFilter::enable_prefilter`].
    pub fn leading_key_values(&self, decoder: &BatchDecoder) -> Option<&Column> {
        // Skipping rows must not suppress an error.
        if self.conditions.iter().any(|condition| condition.may_fail) {
            return None;
        }
        let candidates = self.join_filters.iter().filter_map(|filter| {
            let RuntimeFilterKind::JoinKeys(keys) = &filter.kind else { return None };
            filter.columns.iter().enumerate().find_map(|(position, column)| {
                match decoder.locate(*column)? {
                    (kind, EncodedLocation::Key(0)) => {
                        keys.selective_keys(position).filter(|values| values.kind() == kind)
                    }
                    _ => None,
                }
            })
        });
        candidates.min_by_key(|values| values.len())
    }

    /// Starts a prefilter pass for one chunk of rows.
    pub fn start_prefilter<'a>(&'a self, decoder: &'a BatchDecoder) -> PrefilterPass<'a> {
        self.prefilter.start_batch(decoder.layout())
    }

    /// Returns true if every row that passes the prefilter is kept.
    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty() && self.join_filters.is_empty()
    }

    /// Returns true if many rows that pass the prefilter may still be rejected, so that it pays to
    /// decode their columns late.
    pub fn prefers_lazy_decoding(&self) -> bool {
        !(self.conditions.is_empty() || self.is_prefilter_complete)
            || !self.join_filters.iter().all(RuntimeFilter::is_ineffective)
    }

    /// Returns true if a condition is volatile.
    pub fn is_volatile(&self) -> bool {
        self.conditions.iter().any(|condition| condition.program.is_volatile())
    }

    /// Filters a decoded batch.
    pub fn filter(&self, eval: &EvalContext, batch: &mut Batch) -> Result<()> {
        for condition in self.conditions.iter() {
            if batch.is_empty() {
                return Ok(());
            }
            condition.program.filter(eval, batch)?;
        }
        self.join_filters.iter().for_each(|runtime_filter| runtime_filter.apply(batch));
        Ok(())
    }

    /// Returns true if the leading conditions that read no unknown column reject all rows of
    /// `batch`. Otherwise the caller must still apply the whole filter.
    pub fn rejects(
        &self,
        eval: &EvalContext,
        mut batch: Batch,
        is_unknown: impl Fn(&usize) -> bool,
    ) -> Result<bool> {
        for ScanCondition { program, columns, .. } in self.conditions.iter() {
            if batch.is_empty() || program.is_volatile() || columns.iter().any(&is_unknown) {
                break;
            }
            program.filter(eval, &mut batch)?;
        }
        Ok(batch.is_empty())
    }

    /// Filters a lazily decoded batch.
    pub fn filter_lazy(&self, eval: &EvalContext, rows: &mut LazyBatch<'_>) -> Result<()> {
        for ScanCondition { program, columns, may_fail, .. } in self.conditions.iter() {
            let narrow = |batch: &mut Batch| program.filter(eval, batch);
            if !matches!(columns[..], [column] if !may_fail && rows.filter_dictionary(column, narrow)) {
                rows.filter(columns, narrow)?;
            }
        }
        apply_join_filters(&self.join_filters, rows)
    }

    /// Returns the rows of a cached group that pass the filter.
    pub(super) fn filter_group(
        &self,
        eval: &EvalContext,
        group: &RowGroup,
        decoder: &BatchDecoder,
    ) -> Result<Batch> {
        let mut rows = decoder.lazy_group(group, self.prefilter.select(group));
        apply_join_filters(&self.prefiltered_joins, &mut rows)?;
        self.filter_lazy(eval, &mut rows)?;
        rows.into_batch()
    }
}

fn apply_join_filters(filters: &[RuntimeFilter], rows: &mut LazyBatch<'_>) -> Result<()> {
    filters.iter().filter(|filter| !filter.is_ineffective()).try_for_each(|filter| {
        rows.filter(&filter.columns, |batch| {
            filter.apply(batch);
            Ok(())
        })
    })
}
