//! INTERSECT and EXCEPT.
//!
//! The right side's rows are counted, the left side's looked up among them. Where the right side does not fit into
//! memory, both are split by hash, and each part is an operation of its own.

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use super::distinct::Distinct;
use super::row_hash::{RowTable, hash_rows};
use super::spill::{MAX_LEVEL, Partitions, Run, RunScan};
use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::Result;
use crate::batch::{Batch, Column};
use crate::types::TypeKind;

/// INTERSECT or EXCEPT of two inputs.
pub struct SetOpPlan {
    /// Left.
    pub left: PlanRef,
    /// Right.
    pub right: PlanRef,
    /// EXCEPT rather than INTERSECT.
    pub except: bool,
    /// ALL.
    pub all: bool,
}

struct SetOp {
    left: Box<dyn Operator>,
    right: Box<dyn Operator>,
    kinds: Arc<[TypeKind]>,
    except: bool,
    all: bool,
    /// The right side's distinct rows.
    rows: RowTable,
    /// How often each came from the right, and was not yet matched.
    counts: Vec<u64>,
    /// Whether a left row equal to it has been returned.
    returned: Vec<bool>,
    built: bool,
    /// How often the rows have been split to come here.
    level: u32,
    /// Left and right rows of the parts that are to come, where the whole does not fit.
    parts: Option<VecDeque<(Arc<Run>, Arc<Run>)>>,
    part: Option<Box<SetOp>>,
}

impl Plan for SetOpPlan {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        let kinds = self.left.kinds().clone();
        let (left, right) = (self.left.open(meters), self.right.open(meters));
        let operation = SetOp::new(left, right, kinds.clone(), self.except, self.all, 0);
        match self.except && !self.all {
            // What is not on the right may be there more than once on the left.
            true => Box::new(Distinct::new(Box::new(operation), kinds, 0)),
            false => Box::new(operation),
        }
    }
}

impl SetOp {
    fn new(
        left: Box<dyn Operator>,
        right: Box<dyn Operator>,
        kinds: Arc<[TypeKind]>,
        except: bool,
        all: bool,
        level: u32,
    ) -> SetOp {
        SetOp {
            left,
            right,
            rows: RowTable::new(&kinds),
            kinds,
            except,
            all,
            counts: Vec::new(),
            returned: Vec::new(),
            built: false,
            level,
            parts: None,
            part: None,
        }
    }

    /// Counts the right side's rows; splits both sides where they are too many.
    async fn build(&mut self, cx: &mut Context<'_>) -> Result<()> {
        let mut right: Option<Partitions> = None;
        while let Some(batch) = self.right.next(cx).await? {
            cx.check_cancel()?;
            let batch = batch.compact();
            if let Some(right) = &mut right {
                scatter(&batch, right)?;
                cx.breathe().await?;
                continue;
            }
            let columns: Vec<&Column> = batch.columns.iter().map(Arc::as_ref).collect();
            for (i, hash) in hash_rows(&columns, batch.rows).into_iter().enumerate() {
                let (row, new) = self.rows.find_or_add(&columns, i, hash);
                if new {
                    self.counts.push(0);
                    self.returned.push(false);
                }
                self.counts[row] += 1;
            }
            let counted = self.counts.len() * size_of::<(u64, bool)>();
            if self.rows.memory() + counted > cx.memory.limit() && self.level < MAX_LEVEL {
                let parts = right.insert(Partitions::new(&self.kinds, self.level, cx)?);
                self.unload(parts)?;
            }
        }
        if let Some(right) = right {
            let mut left = Partitions::new(&self.kinds, self.level, cx)?;
            while let Some(batch) = self.left.next(cx).await? {
                scatter(&batch.compact(), &mut left)?;
                cx.breathe().await?;
            }
            self.parts = Some(left.finish()?.into_iter().zip(right.finish()?).collect());
        }
        Ok(())
    }

    /// Moves the rows counted so far to parts: each as often as it was counted, if that matters.
    fn unload(&mut self, parts: &mut Partitions) -> Result<()> {
        let table = std::mem::replace(&mut self.rows, RowTable::new(&self.kinds));
        let columns: Vec<&Column> = table.columns.iter().collect();
        let hashes = hash_rows(&columns, table.len());
        let counts = std::mem::take(&mut self.counts);
        self.returned.clear();
        let times = |row: &u64| if self.all { *row as usize } else { 1 };
        let rows = counts.iter().enumerate().flat_map(|(i, n)| std::iter::repeat_n(i as u32, times(n)));
        parts.add(&columns, &hashes, rows)
    }

    /// Whether a left row is part of the result; `row`: its number among the right rows, if it is there.
    fn keep(&mut self, row: Option<usize>) -> bool {
        let Some(row) = row else { return self.except };
        if !self.all {
            return !self.except && !std::mem::replace(&mut self.returned[row], true);
        }
        let matched = self.counts[row] > 0;
        self.counts[row] -= matched as u64;
        matched != self.except
    }
}

/// Adds the rows of a dense batch to parts.
fn scatter(batch: &Batch, parts: &mut Partitions) -> Result<()> {
    let columns: Vec<&Column> = batch.columns.iter().map(Arc::as_ref).collect();
    parts.add(&columns, &hash_rows(&columns, batch.rows), 0..batch.rows as u32)
}

impl Operator for SetOp {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if !std::mem::replace(&mut self.built, true) {
                self.build(cx).await?;
            }
            while let Some(parts) = &mut self.parts {
                if let Some(part) = &mut self.part
                    && let Some(batch) = part.next(cx).await?
                {
                    return Ok(Some(batch));
                }
                let Some((left, right)) = parts.pop_front() else { return Ok(None) };
                let (left, right) = (Box::new(RunScan::new(left)), Box::new(RunScan::new(right)));
                let (kinds, level) = (self.kinds.clone(), self.level + 1);
                self.part = Some(Box::new(SetOp::new(left, right, kinds, self.except, self.all, level)));
            }
            while let Some(batch) = self.left.next(cx).await? {
                cx.check_cancel()?;
                let mut batch = batch.compact();
                let mut kept = Vec::new();
                let columns: Vec<&Column> = batch.columns.iter().map(Arc::as_ref).collect();
                for (i, hash) in hash_rows(&columns, batch.rows).into_iter().enumerate() {
                    let row = self.rows.find(&columns, i, hash);
                    if self.keep(row) {
                        kept.push(i as u32);
                    }
                }
                if !kept.is_empty() {
                    batch.selection = Some(kept);
                    return Ok(Some(batch));
                }
            }
            Ok(None)
        })
    }
}
