//! The Filter and Project operators.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::{Program, SequenceRef};
use cairn_sql_types::Result;
use cairn_sql_types::batch::Batch;

use crate::scan::runtime_filter::RuntimeFilter;
use crate::{ALL_ROWS, Context, ExecState, Operator, Plan, PlanRef};

/// Keeps rows whose predicate is true.
pub struct FilterPlan {
    pub input: PlanRef,
    pub predicate: Arc<Program>,
}

struct Filter {
    input: Box<dyn Operator>,
    predicate: Arc<Program>,
}

impl Plan for FilterPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        Box::new(Filter { input: self.input.open(exec_state), predicate: self.predicate.clone() })
    }
}

impl Operator for Filter {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            while let Some(mut batch) = self.input.next(cx).await? {
                self.predicate.filter(cx.eval, &mut batch)?;
                if !batch.is_empty() {
                    return Ok(Some(batch));
                }
                cx.check_cancel()?;
            }
            Ok(None)
        })
    }

    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        if !self.predicate.is_volatile() {
            self.input.push_runtime_filter(filter);
        }
    }

    fn set_demand(&mut self, rows: usize) {
        self.input.set_demand(rows);
    }

    fn prefer_key_order(&mut self) {
        if !self.predicate.is_volatile() {
            self.input.prefer_key_order();
        }
    }
}

/// Computes expressions.
pub struct ProjectPlan {
    pub input: PlanRef,
    /// One expression per output column.
    pub exprs: Arc<[Program]>,
    /// The `nextval` calls made for each row.
    pub sequences: Arc<[SequenceRef]>,
    /// Whether to compute and return one row at a time. This is needed if ancestor operators have
    /// conflicting side effects, such as calling `nextval` on the same sequence, because the
    /// evaluation order then affects the results.
    pub row_at_a_time: bool,
    /// Whether the expressions have side effects.
    pub has_effects: bool,
}

struct Project {
    input: Box<dyn Operator>,
    exprs: Arc<[Program]>,
    sequences: Arc<[SequenceRef]>,
    row_at_a_time: bool,
    has_effects: bool,
    /// In row-at-a-time mode, the current batch and the index of its next row.
    pending: Option<(Batch, usize)>,
}

impl Plan for ProjectPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        Box::new(Project {
            input: self.input.open(exec_state),
            exprs: self.exprs.clone(),
            sequences: self.sequences.clone(),
            row_at_a_time: self.row_at_a_time,
            has_effects: self.has_effects,
            pending: None,
        })
    }
}

impl Operator for Project {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let (mut batch, from) = match self.pending.take() {
                Some(rest) => rest,
                None => match self.input.next(cx).await? {
                    Some(batch) => (batch, 0),
                    None => return Ok(None),
                },
            };
            if self.row_at_a_time && batch.len() > 1 {
                batch = batch.compact();
                if from + 1 < batch.rows {
                    self.pending = Some((batch.clone(), from + 1));
                }
                batch = super::limit::slice(batch, from, from + 1);
            }
            cx.eval.reserve_sequences(&self.sequences, batch.len() as u64).await?;
            project(&self.exprs, cx, &batch).map(Some)
        })
    }

    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        if !self.exprs.iter().any(Program::is_volatile)
            && let Some(filter) = filter.remap(|column| self.exprs[column].as_column())
        {
            self.input.push_runtime_filter(&filter);
        }
    }

    fn set_demand(&mut self, rows: usize) {
        self.row_at_a_time |= rows != ALL_ROWS && self.has_effects;
        self.input.set_demand(rows);
    }

    fn prefer_key_order(&mut self) {
        if !self.has_effects {
            self.input.prefer_key_order();
        }
    }
}

/// Evaluates programs over a batch's selected rows.
pub fn project(exprs: &[Program], cx: &Context<'_>, batch: &Batch) -> Result<Batch> {
    Ok(Batch::new(Program::eval_all(exprs, cx.eval, batch)?, batch.len()))
}
