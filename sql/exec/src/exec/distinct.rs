//! DISTINCT and DISTINCT ON.
//!
//! DISTINCT passes new rows on as they come. Once those seen fill the memory, rows that are not among them are split by
//! hash into temporary files, and each part is a DISTINCT of its own. The input of DISTINCT ON is sorted: the first row
//! of a key is one whose key differs from that of the row before.

use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use super::row_hash::{RowTable, hash_rows};
use super::spill::{MAX_LEVEL, Partitions, Run, RunScan};
use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::Result;
use crate::batch::{Batch, Column};
use crate::expr::Program;
use crate::types::TypeKind;

/// The first row of each key.
pub struct DistinctPlan {
    /// Input.
    pub input: PlanRef,
    /// Keys; empty: whole rows.
    pub on: Arc<[Program]>,
}

/// Passes on the first of each row that comes more than once.
pub struct Distinct {
    input: Box<dyn Operator>,
    kinds: Arc<[TypeKind]>,
    seen: RowTable,
    /// How often the rows have been split to come here.
    level: u32,
    /// Rows that are not among those seen, for which there is no room.
    split: Option<Partitions>,
    parts: Option<std::vec::IntoIter<Arc<Run>>>,
    part: Option<Box<Distinct>>,
}

impl Plan for DistinctPlan {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        let input = self.input.open(meters);
        match self.on.is_empty() {
            true => Box::new(Distinct::new(input, self.input.kinds().clone(), 0)),
            false => Box::new(First { input, on: self.on.clone(), last: None }),
        }
    }
}

impl Distinct {
    /// Over rows of these types, which have been split by hash `level` times.
    pub fn new(input: Box<dyn Operator>, kinds: Arc<[TypeKind]>, level: u32) -> Distinct {
        let seen = RowTable::new(&kinds);
        Distinct { input, kinds, seen, level, split: None, parts: None, part: None }
    }

    /// The rows of a dense batch that are new, as far as that can be told.
    fn sift(&mut self, batch: &Batch, cx: &Context<'_>) -> Result<Vec<u32>> {
        let columns: Vec<&Column> = batch.columns.iter().map(Arc::as_ref).collect();
        let hashes = hash_rows(&columns, batch.rows);
        let rows = 0..batch.rows as u32;
        let Some(split) = &mut self.split else {
            let new = rows.filter(|i| self.seen.find_or_add(&columns, *i as usize, hashes[*i as usize]).1);
            let new = new.collect();
            if self.seen.memory() > cx.memory.limit() && self.level < MAX_LEVEL {
                self.split = Some(Partitions::new(&self.kinds, self.level, cx)?);
            }
            return Ok(new);
        };
        let unknown = rows.filter(|i| self.seen.find(&columns, *i as usize, hashes[*i as usize]).is_none());
        split.add(&columns, &hashes, unknown)?;
        Ok(Vec::new())
    }
}

impl Operator for Distinct {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            while self.parts.is_none() {
                cx.check_cancel()?;
                match self.input.next(cx).await? {
                    Some(batch) => {
                        let mut batch = batch.compact();
                        let new = self.sift(&batch, cx)?;
                        if !new.is_empty() {
                            batch.selection = Some(new);
                            return Ok(Some(batch));
                        }
                    }
                    None => {
                        self.seen = RowTable::new(&[]);
                        let parts = self.split.take().map(Partitions::finish).transpose()?;
                        self.parts = Some(parts.unwrap_or_default().into_iter());
                    }
                }
            }
            loop {
                if let Some(part) = &mut self.part
                    && let Some(batch) = part.next(cx).await?
                {
                    return Ok(Some(batch));
                }
                let Some(run) = self.parts.as_mut().and_then(Iterator::next) else { return Ok(None) };
                let scan = Box::new(RunScan::new(run));
                self.part = Some(Box::new(Distinct::new(scan, self.kinds.clone(), self.level + 1)));
            }
        })
    }
}

/// Passes on the first row of each key of a sorted input.
struct First {
    input: Box<dyn Operator>,
    on: Arc<[Program]>,
    /// The keys of the last batch.
    last: Option<Vec<Arc<Column>>>,
}

impl Operator for First {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            while let Some(batch) = self.input.next(cx).await? {
                cx.check_cancel()?;
                let mut batch = batch.compact();
                if batch.rows == 0 {
                    continue;
                }
                let keys = self.on.iter().map(|p| p.eval(cx.eval, &batch)).collect::<Result<Vec<_>>>()?;
                let before = self.last.as_ref().unwrap_or(&keys);
                let end = before[0].len() - 1;
                let same = |i: usize, others: &[Arc<Column>], j: usize| {
                    keys.iter().zip(others).all(|(key, other)| key.compare_rows(i, other, j).is_eq())
                };
                let first = |i: &u32| match *i as usize {
                    0 => self.last.is_none() || !same(0, before, end),
                    i => !same(i, &keys, i - 1),
                };
                let new: Vec<u32> = (0..batch.rows as u32).filter(first).collect();
                self.last = Some(keys);
                if !new.is_empty() {
                    batch.selection = Some(new);
                    return Ok(Some(batch));
                }
            }
            Ok(None)
        })
    }
}
