//! A hash semi-join whose right side locks rows, for a consumer that may stop early.
//!
//! It reads the right side only until the current left row has a match. It thus locks the same rows
//! as a nested loop, without its quadratic cost. The keys stay in memory, as their locks do.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::Program;
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Result, TypeKind};

use super::hash::HashJoinPlan;
use crate::operator::limit::slice;
use crate::row_hash::{RowHashTable, hash_rows};
use crate::scan::runtime_filter::RuntimeFilter;
use crate::{ALL_ROWS, Context, ExecState, Operator, Plan};

/// Wraps a semi-join without a residual condition.
pub struct IncrementalSemiJoinPlan {
    pub plan: Arc<HashJoinPlan>,
    /// If this is false and all rows are demanded, `plan` runs unchanged, and may spill.
    pub keeps_order: bool,
}

/// Chooses the method by the first demand.
struct SemiJoin {
    operator: Box<dyn Operator>,
    /// `None` once the method is chosen.
    unstarted: Option<(Arc<HashJoinPlan>, ExecState)>,
}

struct IncrementalSemiJoin {
    plan: Arc<HashJoinPlan>,
    left: Box<dyn Operator>,
    /// The left rows that have been read but not tested.
    pending: Option<Batch>,
    /// `None` once it has ended.
    right: Option<Box<dyn Operator>>,
    right_keys: RowHashTable,
}

impl Plan for IncrementalSemiJoinPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        if self.keeps_order {
            return Box::new(IncrementalSemiJoin::new(self.plan.clone(), exec_state));
        }
        Box::new(SemiJoin {
            operator: self.plan.open(exec_state),
            unstarted: Some((self.plan.clone(), exec_state.clone())),
        })
    }
}

impl Operator for SemiJoin {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        self.unstarted = None;
        self.operator.next(cx)
    }

    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        self.operator.push_runtime_filter(filter);
    }

    fn set_demand(&mut self, rows: usize) {
        if let Some((plan, exec_state)) = self.unstarted.take_if(|_| rows != ALL_ROWS) {
            self.operator = Box::new(IncrementalSemiJoin::new(plan, &exec_state));
        }
    }
}

impl Operator for IncrementalSemiJoin {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            loop {
                cx.check_cancel()?;
                if self.pending.is_none() {
                    self.pending = self.left.next(cx).await?;
                }
                let Some(mut batch) = self.pending.take() else { return Ok(None) };
                if self.right.is_some() && batch.len() > 1 {
                    self.pending = Some(slice(batch.clone(), 1, batch.len()));
                    batch = slice(batch, 0, 1);
                }
                let mut batch = batch.compact();
                let matches = self.find_matches(&batch, cx).await?;
                if !matches.is_empty() {
                    batch.selection = Some(matches);
                    return Ok(Some(batch));
                }
            }
        })
    }
}

impl IncrementalSemiJoin {
    fn new(plan: Arc<HashJoinPlan>, exec_state: &ExecState) -> IncrementalSemiJoin {
        let kinds: Vec<TypeKind> = plan.right_keys.iter().map(|key| key.ty().kind).collect();
        let (mut left, right) = (plan.left.open(exec_state), Some(plan.right.open(exec_state)));
        left.set_demand(1);
        let right_keys = RowHashTable::new(&kinds);
        IncrementalSemiJoin { plan, left, pending: None, right, right_keys }
    }

    /// Returns the positions of the rows of a dense left batch that have a match.
    async fn find_matches(&mut self, batch: &Batch, cx: &mut Context<'_>) -> Result<Vec<u32>> {
        let keys = Program::eval_all(&self.plan.left_keys, cx.eval, batch)?;
        let keys: Vec<&Column> = keys.iter().map(Arc::as_ref).collect();
        let hashes = hash_rows(&keys, batch.rows)?;
        let mut rows: Vec<u32> = (0..batch.rows as u32).collect();
        rows.retain(|row| !keys.iter().any(|key| key.is_null(*row as usize)));
        loop {
            let found = self.right_keys.find_rows(&keys, &hashes)?;
            let is_complete = rows.iter().all(|row| found[*row as usize].is_some());
            let Some(right) = self.right.as_mut().filter(|_| !is_complete) else {
                rows.retain(|row| found[*row as usize].is_some());
                return Ok(rows);
            };
            right.set_demand(1);
            match right.next(cx).await? {
                Some(more) => {
                    let added = Program::eval_all(&self.plan.right_keys, cx.eval, &more)?;
                    let added: Vec<&Column> = added.iter().map(Arc::as_ref).collect();
                    self.right_keys.add_rows(&added, &hash_rows(&added, more.len())?)?;
                }
                None => self.right = None,
            }
        }
    }
}
