//! The Limit operator: LIMIT, OFFSET and FETCH FIRST ... WITH TIES.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::Program;
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, interrupt};

use crate::{ALL_ROWS, Context, ExecState, Operator, Plan, PlanRef};

pub struct LimitPlan {
    pub input: PlanRef,
    pub limit: Option<Arc<Program>>,
    pub offset: Option<Arc<Program>>,
    /// The sort keys for WITH TIES. Rows after the limit are also returned while these equal those
    /// of the last row.
    pub ties: Arc<[Program]>,
}

struct Limit {
    input: Box<dyn Operator>,
    limit: Option<Arc<Program>>,
    offset: Option<Arc<Program>>,
    ties: Arc<[Program]>,
    /// The tie keys of the last row within the limit. Set once the limit is reached.
    last_keys: Option<Vec<Arc<Column>>>,
    /// Rows still to skip and still to return (`u64::MAX` for no limit). `None` until the
    /// expressions are evaluated.
    remaining: Option<(u64, u64)>,
    demand: usize,
}

impl Plan for LimitPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        Box::new(Limit {
            input: self.input.open(exec_state),
            limit: self.limit.clone(),
            offset: self.offset.clone(),
            ties: self.ties.clone(),
            last_keys: None,
            remaining: None,
            demand: ALL_ROWS,
        })
    }
}

impl Operator for Limit {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if self.remaining.is_none() {
                let skip = eval_row_count(self.offset.as_deref(), cx, "OFFSET", b"2201X")?.unwrap_or(0);
                let take = eval_row_count(self.limit.as_deref(), cx, "LIMIT", b"2201W")?.unwrap_or(u64::MAX);
                self.remaining = Some((skip, take));
            }
            let (skip, take) = self.remaining.as_mut().expect("the limits were evaluated above");
            while *take > 0 {
                let wanted = (*take).min(self.demand as u64).saturating_add(*skip);
                self.input.set_demand(usize::try_from(wanted).unwrap_or(ALL_ROWS));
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
                    self.last_keys = Some(Program::eval_all(&self.ties, cx.eval, &last)?);
                    to += self.count_ties(slice(batch.clone(), to, len as usize), cx)?;
                }
                return Ok(Some(slice(batch, from, to)));
            }
            while self.last_keys.is_some() {
                self.input.set_demand(1);
                let Some(batch) = self.input.next(cx).await? else { return Ok(None) };
                let tied = self.count_ties(batch.clone(), cx)?;
                if tied > 0 {
                    return Ok(Some(slice(batch, 0, tied)));
                }
            }
            Ok(None)
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.demand = rows;
    }
}

impl Limit {
    /// Returns the number of leading rows that tie with the last row. The first row that does not
    /// tie ends the output.
    fn count_ties(&mut self, batch: Batch, cx: &Context<'_>) -> Result<usize> {
        let Some(last) = &self.last_keys else { return Ok(0) };
        let batch = batch.compact();
        let keys = Program::eval_all(&self.ties, cx.eval, &batch)?;
        let is_tied =
            |i: &usize| keys.iter().zip(last).all(|(key, last)| key.compare_rows(*i, last, 0).is_eq());
        let tied = interrupt::catch(|| Ok((0..batch.rows).take_while(is_tied).count()))?;
        if tied < batch.rows {
            self.last_keys = None;
        }
        Ok(tied)
    }
}

/// Evaluates a LIMIT or OFFSET expression. Returns `None` if it is absent or NULL.
pub fn eval_row_count(
    program: Option<&Program>,
    cx: &Context<'_>,
    clause: &str,
    state: &[u8; 5],
) -> Result<Option<u64>> {
    let Some(program) = program else { return Ok(None) };
    match program.eval_row(cx.eval, &[])? {
        Datum::Null => Ok(None),
        value => match value.as_i64() {
            Some(n) if n >= 0 => Ok(Some(n as u64)),
            Some(_) => Err(SqlError::new(SqlState(*state), format!("{clause} must not be negative"))),
            None => Err(SqlError::new(SqlState::DATATYPE_MISMATCH, format!("{clause} must be an integer"))),
        },
    }
}

/// Restricts a batch to positions `from..to` of its selected rows.
pub fn slice(mut batch: Batch, from: usize, to: usize) -> Batch {
    if from == 0 && to == batch.len() {
        return batch;
    }
    batch.selection = Some((from..to).map(|i| batch.physical(i) as u32).collect());
    batch
}
