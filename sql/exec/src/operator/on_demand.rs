//! Keeps a cursor from evaluating session-dependent expressions for rows beyond its FETCH.
//!
//! The role and the settings can change between two fetches, for example when a SECURITY DEFINER
//! function returns the cursor. A batch that was computed in advance would keep the earlier ones.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::func::{Volatility, reads_catalog};
use cairn_sql_expr::{Program, Scalar};
use cairn_sql_planner::optimize::{is_leakproof, is_safe_to_speculate};
use cairn_sql_types::Result;
use cairn_sql_types::batch::Batch;

use super::limit::slice;
use crate::{ALL_ROWS, Context, ExecState, Operator, Plan};

/// Returns no more rows than are demanded. The others stay unfiltered until the next call.
pub(crate) struct OnDemandPlan {
    pub input: Arc<dyn Plan>,
    /// Must have no side effects, because a row can be tested more than once.
    pub filter: Option<Arc<Program>>,
}

struct OnDemand {
    input: Box<dyn Operator>,
    filter: Option<Arc<Program>>,
    /// A dense batch and the index of its next row.
    pending: Option<(Batch, usize)>,
    demand: usize,
}

/// Returns whether an expression may read the current role or a setting by name. The values in
/// `slots` do.
pub(crate) fn reads_session(scalar: &Scalar, slots: &[usize]) -> bool {
    scalar.any(&mut |part| match part {
        Scalar::Call { function, .. } => function.reads_session || reads_catalog(function.name),
        Scalar::Routine { called, .. } => called.volatility() != Volatility::Immutable,
        Scalar::Outer { slot, .. } => slots.contains(slot),
        _ => false,
    })
}

/// Returns the conditions of a filter that a scan can test in advance. They may overtake a policy,
/// so they must be leakproof.
pub(crate) fn early_conditions(filter: &Scalar, slots: &[usize]) -> Option<Scalar> {
    let Scalar::And(items) = filter else { return None };
    let mut early = items.to_vec();
    early.retain(|item| !reads_session(item, slots) && is_leakproof(item) && is_safe_to_speculate(item));
    if early.len() > 1 { Some(Scalar::And(early)) } else { early.pop() }
}

impl Plan for OnDemandPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        Box::new(OnDemand {
            input: self.input.open(exec_state),
            filter: self.filter.clone(),
            pending: None,
            demand: ALL_ROWS,
        })
    }
}

impl Operator for OnDemand {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let mut step = self.demand;
            loop {
                cx.check_cancel()?;
                if self.pending.as_ref().is_none_or(|(batch, next)| *next == batch.rows) {
                    self.pending = self.input.next(cx).await?.map(|batch| (batch.compact(), 0));
                }
                let Some((batch, next)) = &mut self.pending else { return Ok(None) };
                let end = batch.rows.min(next.saturating_add(step));
                let mut rows = slice(batch.clone(), std::mem::replace(next, end), end);
                if let Some(filter) = &self.filter {
                    filter.filter(cx.eval, &mut rows)?;
                }
                if rows.len() >= self.demand {
                    *next = rows.physical(self.demand - 1) + 1;
                    rows = slice(rows, 0, self.demand);
                }
                if !rows.is_empty() {
                    return Ok(Some(rows));
                }
                // A selective filter soon tests whole batches again.
                step = step.saturating_mul(2);
            }
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.demand = rows;
        self.input.set_demand(rows);
    }
}
