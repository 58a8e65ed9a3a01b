//! Users' aggregates over frames.

use std::ops::Range;
use std::sync::Arc;

use super::call::Call;
use super::frame::Rows;
use super::store::{Reader, Store};
use crate::Result;
use crate::exec::Context;
use crate::exec::fold::{Fold, Folded};
use crate::types::Datum;

/// One whose frame moves.
pub struct MovingFold {
    fold: Arc<Fold>,
    folded: Folded,
    reader: Reader,
    /// The rows of the last frame, and its value.
    pub rows: Rows,
    value: Option<Datum>,
}

impl MovingFold {
    pub fn new(fold: Arc<Fold>) -> MovingFold {
        let folded = fold.begin();
        MovingFold { fold, folded, reader: Reader::default(), rows: Rows::new(), value: None }
    }

    /// Bytes of memory, roughly.
    pub fn memory(&self) -> usize {
        self.folded.memory()
    }

    /// The value for a frame; `work` counts the rows that it takes.
    pub async fn see(
        &mut self,
        rows: Rows,
        excludes: bool,
        call: &Call,
        store: &Store,
        work: &mut u64,
        cx: &mut Context<'_>,
    ) -> Result<Datum> {
        if let Some(value) = self.value.as_ref().filter(|_| rows == self.rows) {
            return Ok(value.clone());
        }
        // What is to come, where the last state is of use.
        let mut rest = None;
        if let ([own], [new]) = (self.rows.as_slice(), rows.as_slice())
            && !excludes
            && (own.start..own.end).contains(&new.start)
            && own.end <= new.end
        {
            let (goes, comes) = (own.start..new.start, own.end..new.end);
            rest = self.pass(goes, true, call, store, work, cx).await?.then_some(comes);
        }
        match rest {
            Some(rest) => {
                self.pass(rest, false, call, store, work, cx).await?;
            }
            None => {
                self.folded = self.fold.begin();
                for range in &rows {
                    self.pass(range.clone(), false, call, store, work, cx).await?;
                }
            }
        }
        self.rows = rows;
        let value = self.fold.value(&self.folded, cx).await?;
        Ok(self.value.insert(value).clone())
    }

    /// Takes rows that the filter lets through, or takes them out again; false: that cannot be done.
    async fn pass(
        &mut self,
        rows: Range<u64>,
        leaves: bool,
        call: &Call,
        store: &Store,
        work: &mut u64,
        cx: &mut Context<'_>,
    ) -> Result<bool> {
        let mut row = vec![Datum::Null; call.args.len() + 1];
        for at in rows {
            *work += 1;
            let (batch, i) = self.reader.at(store, at)?;
            let passes = |filter: usize| matches!(batch.columns[filter].get(i), Datum::Bool(true));
            if !call.filter.is_none_or(passes) {
                continue;
            }
            for (value, (column, _)) in row[1..].iter_mut().zip(&call.args) {
                *value = batch.columns[*column].get(i);
            }
            if !leaves {
                self.fold.take(&mut self.folded, &mut row, cx).await?;
            } else if !self.fold.leave(&mut self.folded, &mut row, cx).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
