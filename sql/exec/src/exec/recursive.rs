//! WITH RECURSIVE: a query over what it returned the last time, until it returns nothing.

use std::mem;
use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use super::row_hash::{RowTable, hash_rows};
use super::spill::Buffer;
use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::Result;
use crate::batch::{Batch, Column};

/// The rows of `first`, then those of `next` over what came last.
pub struct RecursivePlan {
    /// Under which number `next` reads what came last.
    pub number: usize,
    /// It begins.
    pub first: PlanRef,
    /// It goes on.
    pub next: PlanRef,
    /// Rows that were there before are left out.
    pub distinct: bool,
}

struct Recursive {
    plan: Arc<RecursivePlan>,
    meters: Meters,
    source: Box<dyn Operator>,
    /// Rows that have been there, where that matters: in memory, as with PostgreSQL.
    seen: Option<RowTable>,
    /// What has come in this round.
    new: Buffer,
}

impl Plan for Arc<RecursivePlan> {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        let kinds = self.first.kinds();
        Box::new(Recursive {
            plan: self.clone(),
            meters: meters.clone(),
            source: self.first.open(meters),
            seen: self.distinct.then(|| RowTable::new(kinds)),
            new: Buffer::new(kinds.clone()),
        })
    }
}

impl Recursive {
    /// The rows that have not been there.
    fn sift(&mut self, batch: Batch) -> Batch {
        let mut batch = batch.compact();
        if let Some(seen) = &mut self.seen {
            let columns: Vec<&Column> = batch.columns.iter().map(Arc::as_ref).collect();
            let hashes = hash_rows(&columns, batch.rows);
            let rows = 0..batch.rows as u32;
            let new = rows.filter(|i| seen.find_or_add(&columns, *i as usize, hashes[*i as usize]).1);
            batch.selection = Some(new.collect());
        }
        batch.compact()
    }
}

impl Operator for Recursive {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            loop {
                cx.breathe().await?;
                if let Some(batch) = self.source.next(cx).await? {
                    let batch = self.sift(batch);
                    if let Some(seen) = &mut self.seen {
                        // Only looked at, not held: whoever reads this may stop before its end, and begin again.
                        let memory = seen.memory();
                        cx.memory.take(memory)?;
                        cx.memory.give(memory);
                    }
                    if batch.rows > 0 {
                        self.new.push(batch.clone(), cx)?;
                        return Ok(Some(batch));
                    }
                } else if self.new.rows() == 0 {
                    return Ok(None);
                } else {
                    let last = mem::replace(&mut self.new, Buffer::new(self.plan.first.kinds().clone()));
                    self.source =
                        self.plan.next.open(&self.meters.with_rows(self.plan.number, Arc::new(last)));
                }
            }
        })
    }
}
