//! Evaluation of user-defined aggregates over window frames.

use std::ops::Range;
use std::sync::Arc;

use cairn_sql_types::{Datum, Result};

use super::call::CompiledWindowCall;
use super::frame::FrameRows;
use super::store::{WindowBuffer, WindowReader};
use crate::Context;
use crate::aggregate::state::{CompiledAggregate, UserAggregateState};

/// A user-defined aggregate over a moving frame.
pub struct MovingUserAggregate {
    aggregate: Arc<CompiledAggregate>,
    state: UserAggregateState,
    reader: WindowReader,
    /// The rows of the previous frame. `value` caches its result.
    pub rows: FrameRows,
    value: Option<Datum>,
}

impl MovingUserAggregate {
    pub fn new(aggregate: Arc<CompiledAggregate>) -> MovingUserAggregate {
        let state = aggregate.new_state();
        MovingUserAggregate {
            aggregate,
            state,
            reader: WindowReader::default(),
            rows: FrameRows::new(),
            value: None,
        }
    }

    /// Returns the approximate memory usage in bytes.
    pub fn memory(&self) -> usize {
        self.state.memory()
    }

    /// Returns the aggregate's result for a frame, and adds the number of rows processed to `work`.
    pub async fn evaluate_frame(
        &mut self,
        rows: FrameRows,
        excludes: bool,
        call: &CompiledWindowCall,
        store: &WindowBuffer,
        work: &mut u64,
        cx: &mut Context<'_>,
    ) -> Result<Datum> {
        if let Some(value) = self.value.as_ref().filter(|_| rows == self.rows) {
            return Ok(value.clone());
        }
        // The rows to add, if the previous state can be reused.
        let mut to_add = None;
        if let ([current], [new]) = (self.rows.as_slice(), rows.as_slice())
            && !excludes
            && (current.start..current.end).contains(&new.start)
            && current.end <= new.end
        {
            let (leaving, entering) = (current.start..new.start, current.end..new.end);
            to_add = self.apply_rows(leaving, true, call, store, work, cx).await?.then_some(entering);
        }
        match to_add {
            Some(to_add) => {
                self.apply_rows(to_add, false, call, store, work, cx).await?;
            }
            None => {
                self.state = self.aggregate.new_state();
                for range in &rows {
                    self.apply_rows(range.clone(), false, call, store, work, cx).await?;
                }
            }
        }
        self.rows = rows;
        let value = self.aggregate.finalize(&self.state, cx).await?;
        Ok(self.value.insert(value).clone())
    }

    /// Adds the rows that pass the FILTER clause to the state, or removes them if `removes` is
    /// true. Returns false if removal is not possible.
    async fn apply_rows(
        &mut self,
        rows: Range<u64>,
        removes: bool,
        call: &CompiledWindowCall,
        store: &WindowBuffer,
        work: &mut u64,
        cx: &mut Context<'_>,
    ) -> Result<bool> {
        let mut row = vec![Datum::Null; call.args.len() + 1];
        for row_number in rows {
            *work += 1;
            let (batch, i) = self.reader.batch_at(store, row_number)?;
            let passes = |filter: usize| matches!(batch.columns[filter].get(i), Datum::Bool(true));
            if !call.filter.is_none_or(passes) {
                continue;
            }
            for (value, (column, _)) in row[1..].iter_mut().zip(&call.args) {
                *value = batch.columns[*column].get(i);
            }
            if !removes {
                self.aggregate.advance(&mut self.state, &mut row, cx).await?;
            } else if !self.aggregate.retract(&mut self.state, &mut row, cx).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
