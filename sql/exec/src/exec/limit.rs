//! LIMIT and OFFSET.

use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::batch::{Batch, Column};
use crate::expr::Program;
use crate::types::Datum;
use crate::{Result, SqlError, SqlState};

/// LIMIT and OFFSET over an input.
pub struct LimitPlan {
    /// Input.
    pub input: PlanRef,
    /// LIMIT.
    pub limit: Option<Arc<Program>>,
    /// OFFSET.
    pub offset: Option<Arc<Program>>,
    /// WITH TIES: rows follow that have the same here as the last one.
    pub ties: Arc<[Program]>,
}

struct Limit {
    input: Box<dyn Operator>,
    limit: Option<Arc<Program>>,
    offset: Option<Arc<Program>>,
    ties: Arc<[Program]>,
    /// What the last row has there, once there are as many as are wanted.
    last: Option<Vec<Arc<Column>>>,
    /// Rows to skip and (`u64::MAX`: no bound) to return yet, once evaluated.
    left: Option<(u64, u64)>,
}

impl Plan for LimitPlan {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        Box::new(Limit {
            input: self.input.open(meters),
            limit: self.limit.clone(),
            offset: self.offset.clone(),
            ties: self.ties.clone(),
            last: None,
            left: None,
        })
    }
}

impl Operator for Limit {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if self.left.is_none() {
                let skip = count_rows(self.offset.as_deref(), cx, "OFFSET", b"2201X")?.unwrap_or(0);
                let take = count_rows(self.limit.as_deref(), cx, "LIMIT", b"2201W")?.unwrap_or(u64::MAX);
                self.left = Some((skip, take));
            }
            let (skip, take) = self.left.as_mut().expect("just set");
            while *take > 0 {
                let Some(batch) = self.input.next(cx).await? else { return Ok(None) };
                let len = batch.len() as u64;
                if *skip >= len {
                    *skip -= len;
                    continue;
                }
                let from = *skip as usize;
                let mut to = len.min(from as u64 + (*take).min(len)) as usize;
                *skip = 0;
                *take -= (to - from) as u64;
                if *take == 0 && !self.ties.is_empty() {
                    let last = slice(batch.clone(), to - 1, to).compact();
                    self.last = Some(Program::eval_all(&self.ties, cx.eval, &last)?);
                    to += self.tied(slice(batch.clone(), to, len as usize), cx)?;
                }
                return Ok(Some(slice(batch, from, to)));
            }
            while self.last.is_some() {
                let Some(batch) = self.input.next(cx).await? else { return Ok(None) };
                let tied = self.tied(batch.clone(), cx)?;
                if tied > 0 {
                    return Ok(Some(slice(batch, 0, tied)));
                }
            }
            Ok(None)
        })
    }
}

impl Limit {
    /// How many of a batch's first rows are the last one's equals; where one is not, there are no more.
    fn tied(&mut self, batch: Batch, cx: &Context<'_>) -> Result<usize> {
        let Some(last) = &self.last else { return Ok(0) };
        let batch = batch.compact();
        let keys = Program::eval_all(&self.ties, cx.eval, &batch)?;
        let is_tied =
            |i: &usize| keys.iter().zip(last).all(|(key, last)| key.compare_rows(*i, last, 0).is_eq());
        let tied = (0..batch.rows).take_while(is_tied).count();
        if tied < batch.rows {
            self.last = None;
        }
        Ok(tied)
    }
}

/// The value of LIMIT or OFFSET; `None`: NULL.
pub fn count_rows(
    program: Option<&Program>,
    cx: &Context<'_>,
    what: &str,
    state: &[u8; 5],
) -> Result<Option<u64>> {
    let Some(program) = program else { return Ok(None) };
    match program.eval_row(cx.eval, &[])? {
        Datum::Null => Ok(None),
        value => match value.as_i64() {
            Some(n) if n >= 0 => Ok(Some(n as u64)),
            Some(_) => Err(SqlError::new(SqlState(*state), format!("{what} must not be negative"))),
            None => Err(SqlError::new(SqlState::DATATYPE_MISMATCH, format!("{what} must be an integer"))),
        },
    }
}

/// The rows `from..to` of a batch's selected rows.
pub fn slice(mut batch: Batch, from: usize, to: usize) -> Batch {
    if from == 0 && to == batch.len() {
        return batch;
    }
    batch.selection = Some((from..to).map(|i| batch.physical(i) as u32).collect());
    batch
}
