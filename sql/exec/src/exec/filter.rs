//! Filter and projection.

use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use super::wanted::Wanted;
use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::Result;
use crate::batch::Batch;
use crate::expr::{Program, SequenceRef};

/// Keeps rows whose predicate is true.
pub struct FilterPlan {
    /// Input.
    pub input: PlanRef,
    /// Predicate.
    pub predicate: Arc<Program>,
}

struct Filter {
    input: Box<dyn Operator>,
    predicate: Arc<Program>,
}

impl Plan for FilterPlan {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        Box::new(Filter { input: self.input.open(meters), predicate: self.predicate.clone() })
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

    fn narrow(&mut self, wanted: &Wanted) {
        if !self.predicate.is_volatile() {
            self.input.narrow(wanted);
        }
    }
}

/// Computes expressions.
pub struct ProjectPlan {
    /// Input.
    pub input: PlanRef,
    /// One for each output column.
    pub exprs: Arc<[Program]>,
    /// `nextval` calls for each row.
    pub sequences: Arc<[SequenceRef]>,
    /// Each row goes all the way up before the next one is computed: others above draw from sequences,
    /// too, and whose turn it is shows in the values.
    pub one_by_one: bool,
}

struct Project {
    input: Box<dyn Operator>,
    exprs: Arc<[Program]>,
    sequences: Arc<[SequenceRef]>,
    one_by_one: bool,
    /// The batch at work and its next row, where rows go one by one.
    rest: Option<(Batch, usize)>,
}

impl Plan for ProjectPlan {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        Box::new(Project {
            input: self.input.open(meters),
            exprs: self.exprs.clone(),
            sequences: self.sequences.clone(),
            one_by_one: self.one_by_one,
            rest: None,
        })
    }
}

impl Operator for Project {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let (mut batch, from) = match self.rest.take() {
                Some(rest) => rest,
                None => match self.input.next(cx).await? {
                    Some(batch) => (batch, 0),
                    None => return Ok(None),
                },
            };
            if self.one_by_one && batch.len() > 1 {
                batch = batch.compact();
                if from + 1 < batch.rows {
                    self.rest = Some((batch.clone(), from + 1));
                }
                batch = super::limit::slice(batch, from, from + 1);
            }
            cx.eval.reserve_sequences(&self.sequences, batch.len() as u64).await?;
            project(&self.exprs, cx, &batch).map(Some)
        })
    }

    fn narrow(&mut self, wanted: &Wanted) {
        if !self.exprs.iter().any(Program::is_volatile)
            && let Some(wanted) = wanted.over(|column| self.exprs[column].as_column())
        {
            self.input.narrow(&wanted);
        }
    }
}

/// Evaluates programs over a batch's selected rows.
pub fn project(exprs: &[Program], cx: &Context<'_>, batch: &Batch) -> Result<Batch> {
    Ok(Batch::new(Program::eval_all(exprs, cx.eval, batch)?, batch.len()))
}
