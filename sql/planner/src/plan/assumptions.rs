//! What a plan assumes about the values of its parameters and stable expressions.
//!
//! Whenever the planner consults such a value, it records a *probe*, which is the question, and its
//! result. The plan cache runs the probes with the values of each execution, and reuses the plan
//! only if the results match. There are two kinds:
//!
//! - Conditions, such as `$1 IS NULL`. The plan returns wrong rows if a result differs.
//! - Row estimates. The plan is correct for all values, but may be slow if an estimate differs.
//!
//! A plan that was made without parameter values relies on no condition, and is always correct.

use std::sync::{Arc, Mutex};

use cairn_sql_catalog::{IndexDesc, TableDesc};
use cairn_sql_expr::func::{Comparison, Volatility};
use cairn_sql_expr::{EvalContext, Scalar};

use super::PlanSettings;
use crate::optimize::cost::Estimator;
use crate::optimize::{TableColumns, implies_with, table_rows};

/// Two row estimates match if they differ by at most this factor.
const MAX_ESTIMATE_RATIO: f64 = 2.0;

/// Smaller estimates count as this many rows.
const MIN_ESTIMATED_ROWS: f64 = 4.0;

/// The probes of one plan, with their results at planning time.
#[derive(Clone, Debug, Default)]
pub struct Assumptions(Vec<(Arc<Probe>, ProbeResult)>);

/// Collects the assumptions while a statement is planned.
#[derive(Debug, Default)]
pub struct AssumptionRecorder(Mutex<Assumptions>);

/// Checks several plans against the values of one execution. Runs a shared probe only once.
pub struct AssumptionChecker<'a> {
    values: &'a EvalContext,
    results: Vec<(&'a Probe, ProbeResult)>,
}

#[derive(Debug)]
enum Probe {
    /// The value of a boolean expression.
    Condition(Scalar),
    /// Whether the premises imply the goal. One side is the predicate of a partial index.
    Implication { premises: Vec<Scalar>, goal: Scalar },
    /// The number of rows that satisfy the predicates, which refer to `columns` of the table.
    Rows { table: Arc<TableDesc>, columns: Vec<usize>, predicates: Vec<Scalar> },
    /// The value of LIMIT or OFFSET.
    Count(Scalar),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum ProbeResult {
    /// A value is missing, or its evaluation failed.
    Unknown,
    /// True, false or NULL.
    Truth(Option<bool>),
    /// The rows that match, and the entries that an index scan would read to find them.
    Rows([f64; 2]),
}

impl Assumptions {
    /// Returns true if the plan is equally good for all values.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Shares the probes that another plan of the same statement also has.
    pub fn share_probes(&mut self, other: &Assumptions) {
        for (probe, _) in &mut self.0 {
            if let Some((shared, _)) = other.find(probe) {
                *probe = shared.clone();
            }
        }
    }

    fn find(&self, probe: &Probe) -> Option<&(Arc<Probe>, ProbeResult)> {
        self.0.iter().find(|(other, _)| other.is_same(probe))
    }
}

impl AssumptionRecorder {
    /// Removes and returns the assumptions recorded so far.
    pub fn take(&self) -> Assumptions {
        std::mem::take(&mut *self.0.lock().expect("planning ends if it unwinds"))
    }
}

impl<'a> AssumptionChecker<'a> {
    pub fn new(values: &'a EvalContext) -> AssumptionChecker<'a> {
        AssumptionChecker { values, results: Vec::new() }
    }

    /// Returns whether a plan with these assumptions is correct and suitable for the values.
    pub fn accepts(&mut self, assumptions: &'a Assumptions) -> bool {
        assumptions.0.iter().all(|(probe, assumed)| assumed.matches(self.result(probe)))
    }

    fn result(&mut self, probe: &'a Probe) -> ProbeResult {
        if let Some((_, result)) = self.results.iter().find(|(other, _)| std::ptr::eq(*other, probe)) {
            return *result;
        }
        let result = probe.run(Some(self.values));
        self.results.push((probe, result));
        result
    }
}

impl PlanSettings {
    /// Returns the value of a condition on parameters, if it is known. The inner `None` is NULL.
    pub(crate) fn assume_condition(&self, condition: &Scalar) -> Option<Option<bool>> {
        match self.assume(Probe::Condition(condition.clone())) {
            ProbeResult::Truth(truth) => Some(truth),
            _ => None,
        }
    }

    /// Returns whether the premises imply the goal for the known parameter values.
    pub(crate) fn assume_implication(&self, premises: &[Scalar], goal: &Scalar) -> bool {
        // Only a premise about a column of the goal can contribute to the proof.
        let columns = columns_of(goal);
        let is_relevant = |premise: &&Scalar| columns_of(premise).iter().any(|own| columns.contains(own));
        let relevant: Vec<Scalar> = premises.iter().filter(is_relevant).cloned().collect();
        implies_with(None, premises, goal)
            || !relevant.is_empty()
                && (varies(goal) || relevant.iter().any(varies))
                && self.assume(Probe::Implication { premises: relevant, goal: goal.clone() })
                    == ProbeResult::Truth(Some(true))
    }

    /// Records the value of a LIMIT or OFFSET.
    pub(crate) fn assume_count(&self, count: &Scalar) {
        if varies(count) {
            self.assume(Probe::Count(count.clone()));
        }
    }

    /// Records the selectivities of a scan's predicates, which refer to `columns` of the table.
    pub(crate) fn assume_selectivities(
        &self,
        table: &Arc<TableDesc>,
        columns: &[usize],
        predicates: &[Scalar],
    ) {
        if self.assumptions.is_none() || fixes_unique_key(table, columns, predicates) {
            return;
        }
        // The choice between indexes depends on each column's selectivity, not on their product.
        // The two bounds of a range matter only together.
        let mut groups: Vec<(Vec<usize>, Vec<Scalar>)> = Vec::new();
        for predicate in predicates {
            let used = columns_of(predicate);
            match groups.iter_mut().find(|(other, _)| *other == used) {
                Some((_, group)) => group.push(predicate.clone()),
                None => groups.push((used, vec![predicate.clone()])),
            }
        }
        if groups.len() > 1 && !table.statistics_objects.is_empty() {
            groups.push((Vec::new(), predicates.to_vec()));
        }
        for (_, predicates) in groups.into_iter().filter(|(_, group)| group.iter().any(varies)) {
            self.assume(Probe::Rows { table: table.clone(), columns: columns.to_vec(), predicates });
        }
    }

    fn assume(&self, probe: Probe) -> ProbeResult {
        let values = self.values.as_deref();
        // Without `values`, this is a nested plan whose parameters are not the statement's.
        let (Some(recorder), Some(_)) = (&self.assumptions, values) else { return probe.run(values) };
        let mut recorded = recorder.0.lock().expect("planning ends if it unwinds");
        if let Some((_, result)) = recorded.find(&probe) {
            return *result;
        }
        let result = probe.run(values);
        // The largest partition represents the others, or each execution would probe them all.
        let sibling = probe.partition_scan().and_then(|(rows, predicates)| {
            recorded.0.iter().enumerate().find_map(|(position, (other, _))| {
                let (other_rows, others) = other.partition_scan()?;
                are_same(predicates, others).then_some((position, rows > other_rows))
            })
        });
        match sibling {
            Some((position, true)) => recorded.0[position] = (Arc::new(probe), result),
            Some((_, false)) => {}
            None => recorded.0.push((Arc::new(probe), result)),
        }
        result
    }
}

impl Probe {
    fn run(&self, values: Option<&EvalContext>) -> ProbeResult {
        let value = |scalar: &Scalar| Estimator { row: None, values }.value(scalar);
        match self {
            Probe::Condition(condition) => {
                value(condition).map_or(ProbeResult::Unknown, |value| ProbeResult::Truth(value.as_bool()))
            }
            Probe::Implication { premises, goal } => {
                ProbeResult::Truth(Some(implies_with(values, premises, goal)))
            }
            Probe::Count(count) => value(count).map_or(ProbeResult::Unknown, |count| {
                ProbeResult::Rows([count.as_i64().unwrap_or(i64::MAX) as f64; 2])
            }),
            Probe::Rows { table, columns, predicates } => {
                let row = TableColumns { table, columns, offset: 0 };
                let (estimator, rows) = (Estimator { row: Some(&row), values }, table_rows(table));
                let searched = predicates
                    .iter()
                    .filter_map(|p| estimator.pattern_selectivity(p))
                    .reduce(f64::min)
                    .unwrap_or(0.0);
                ProbeResult::Rows([rows * estimator.conjunction_selectivity(predicates), rows * searched])
            }
        }
    }

    /// For the scan of a partition or child table, returns its row count and the predicates.
    fn partition_scan(&self) -> Option<(f64, &[Scalar])> {
        let Probe::Rows { table, predicates, .. } = self else { return None };
        (!table.parents.is_empty()).then(|| (table_rows(table), predicates.as_slice()))
    }

    fn is_same(&self, other: &Probe) -> bool {
        match (self, other) {
            (Probe::Condition(a), Probe::Condition(b)) | (Probe::Count(a), Probe::Count(b)) => a.is_same(b),
            (Probe::Implication { premises: a, goal: x }, Probe::Implication { premises: b, goal: y }) => {
                are_same(a, b) && x.is_same(y)
            }
            (
                Probe::Rows { table: s, columns: x, predicates: a },
                Probe::Rows { table: t, columns: y, predicates: b },
            ) => Arc::ptr_eq(s, t) && x == y && are_same(a, b),
            _ => false,
        }
    }
}

impl ProbeResult {
    fn matches(self, other: ProbeResult) -> bool {
        let is_close = |(a, b): (f64, f64)| a.max(b) <= MAX_ESTIMATE_RATIO * a.min(b).max(MIN_ESTIMATED_ROWS);
        match (self, other) {
            (ProbeResult::Rows(a), ProbeResult::Rows(b)) => a.into_iter().zip(b).all(is_close),
            _ => self == other,
        }
    }
}

fn are_same(a: &[Scalar], b: &[Scalar]) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.is_same(b))
}

/// Returns whether an expression contains values that differ between executions.
fn varies(scalar: &Scalar) -> bool {
    scalar.any(&mut |part| match part {
        Scalar::Param { .. } => true,
        Scalar::Call { function, .. } => function.volatility == Volatility::Stable,
        _ => false,
    })
}

/// Returns the sorted, distinct columns that an expression reads.
fn columns_of(scalar: &Scalar) -> Vec<usize> {
    let mut columns = Vec::new();
    scalar.for_each_column(&mut |column| columns.push(column));
    columns.sort_unstable();
    columns.dedup();
    columns
}

/// Returns whether the predicates select at most one row, whatever the values are.
fn fixes_unique_key(table: &TableDesc, columns: &[usize], predicates: &[Scalar]) -> bool {
    let fixed_column = |predicate: &Scalar| {
        let Scalar::Call { function, args, .. } = predicate else { return None };
        let ([Scalar::Column { index, .. }, value] | [value, Scalar::Column { index, .. }]) = &args[..]
        else {
            return None;
        };
        (function.comparison() == Some(Comparison::Eq) && value.is_row_independent()).then(|| columns[*index])
    };
    let fixed: Vec<usize> = predicates.iter().filter_map(fixed_column).collect();
    let is_fixed = |index: &IndexDesc| index.positions().all(|position| fixed.contains(&position));
    table
        .indexes
        .iter()
        .any(|index| index.unique && !index.is_incomplete && index.is_plain() && is_fixed(index))
}
