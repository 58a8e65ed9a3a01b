//! INTERSECT and EXCEPT.
//!
//! The operator counts the distinct rows of the right input in a hash table and looks up each left
//! row in it. If the right input does not fit in memory, both inputs are partitioned by hash and
//! each pair of partitions is processed separately.

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Result, TypeKind};

use super::distinct::Distinct;
use crate::row_hash::{RowHashTable, hash_rows};
use crate::spill::{MAX_SPILL_DEPTH, RunScan, SpillPartitions, SpillRun};
use crate::{Context, ExecState, Operator, Plan, PlanRef};

pub struct SetOpPlan {
    pub left: PlanRef,
    pub right: PlanRef,
    /// True for EXCEPT, false for INTERSECT.
    pub except: bool,
    /// Whether duplicates are kept (ALL).
    pub all: bool,
}

struct SetOp {
    left: Box<dyn Operator>,
    right: Box<dyn Operator>,
    kinds: Arc<[TypeKind]>,
    except: bool,
    all: bool,
    /// The distinct rows of the right input.
    rows: RowHashTable,
    /// For each of `rows`, the number of right occurrences not yet matched.
    counts: Vec<u64>,
    /// For each of `rows`, whether an equal left row has been returned.
    returned: Vec<bool>,
    built: bool,
    /// Recursion depth: the number of times the inputs have been partitioned.
    level: u32,
    /// Left and right rows of the partitions that have not been processed yet. Set only after
    /// spilling.
    pending_partitions: Option<VecDeque<(Arc<SpillRun>, Arc<SpillRun>)>>,
    current_partition: Option<Box<SetOp>>,
}

impl Plan for SetOpPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let kinds = self.left.kinds().clone();
        let (left, right) = (self.left.open(exec_state), self.right.open(exec_state));
        let operation = SetOp::new(left, right, kinds.clone(), self.except, self.all, 0);
        match self.except && !self.all {
            // A left row without a match on the right may still have duplicates.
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
            rows: RowHashTable::new(&kinds),
            kinds,
            except,
            all,
            counts: Vec::new(),
            returned: Vec::new(),
            built: false,
            level,
            pending_partitions: None,
            current_partition: None,
        }
    }

    /// Counts the right rows. Partitions both inputs if the hash table exceeds `work_mem`.
    async fn build(&mut self, cx: &mut Context<'_>) -> Result<()> {
        let mut right: Option<SpillPartitions> = None;
        while let Some(batch) = self.right.next(cx).await? {
            cx.check_cancel()?;
            let batch = batch.compact();
            if let Some(right) = &mut right {
                partition_batch(&batch, right)?;
                cx.yield_now().await?;
                continue;
            }
            let columns: Vec<&Column> = batch.columns.iter().map(Arc::as_ref).collect();
            let hashes = hash_rows(&columns, batch.rows)?;
            let numbers = self.rows.number_rows(&columns, &hashes)?;
            self.counts.resize(self.rows.len(), 0);
            self.returned.resize(self.rows.len(), false);
            numbers.into_iter().for_each(|row| self.counts[row as usize] += 1);
            let counted = self.counts.len() * size_of::<(u64, bool)>();
            if cx.memory.should_spill(self.rows.memory() + counted) && self.level < MAX_SPILL_DEPTH {
                let partitions = right.insert(SpillPartitions::new(&self.kinds, self.level, cx)?);
                self.spill_table(partitions)?;
            }
        }
        if let Some(right) = right {
            let mut left = SpillPartitions::new(&self.kinds, self.level, cx)?;
            while let Some(batch) = self.left.next(cx).await? {
                partition_batch(&batch.compact(), &mut left)?;
                cx.yield_now().await?;
            }
            self.pending_partitions = Some(left.finish()?.into_iter().zip(right.finish()?).collect());
        }
        Ok(())
    }

    /// Moves the hash table to the partitions. With ALL, each row is written as many times as it
    /// was counted.
    fn spill_table(&mut self, partitions: &mut SpillPartitions) -> Result<()> {
        let table = std::mem::replace(&mut self.rows, RowHashTable::new(&self.kinds));
        let columns: Vec<&Column> = table.columns.iter().collect();
        let hashes = hash_rows(&columns, table.len())?;
        let counts = std::mem::take(&mut self.counts);
        self.returned.clear();
        let times = |row: &u64| if self.all { *row as usize } else { 1 };
        let rows = counts.iter().enumerate().flat_map(|(i, n)| std::iter::repeat_n(i as u32, times(n)));
        partitions.add(&columns, &hashes, rows)
    }

    /// Returns true if a left row belongs in the result. `row` is its number in the hash table, if
    /// present.
    fn should_emit(&mut self, row: Option<usize>) -> bool {
        let Some(row) = row else { return self.except };
        if !self.all {
            return !self.except && !std::mem::replace(&mut self.returned[row], true);
        }
        let matched = self.counts[row] > 0;
        self.counts[row] -= matched as u64;
        matched != self.except
    }
}

/// Adds the rows of a dense batch to the partitions.
fn partition_batch(batch: &Batch, partitions: &mut SpillPartitions) -> Result<()> {
    let columns: Vec<&Column> = batch.columns.iter().map(Arc::as_ref).collect();
    partitions.add(&columns, &hash_rows(&columns, batch.rows)?, 0..batch.rows as u32)
}

impl Operator for SetOp {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if !std::mem::replace(&mut self.built, true) {
                self.build(cx).await?;
            }
            while let Some(partitions) = &mut self.pending_partitions {
                if let Some(partition) = &mut self.current_partition
                    && let Some(batch) = partition.next(cx).await?
                {
                    return Ok(Some(batch));
                }
                let Some((left, right)) = partitions.pop_front() else { return Ok(None) };
                let (left, right) = (Box::new(RunScan::new(left)), Box::new(RunScan::new(right)));
                let (kinds, level) = (self.kinds.clone(), self.level + 1);
                self.current_partition =
                    Some(Box::new(SetOp::new(left, right, kinds, self.except, self.all, level)));
            }
            while let Some(batch) = self.left.next(cx).await? {
                cx.check_cancel()?;
                let mut batch = batch.compact();
                let mut selected = Vec::new();
                let columns: Vec<&Column> = batch.columns.iter().map(Arc::as_ref).collect();
                let hashes = hash_rows(&columns, batch.rows)?;
                for (i, row) in self.rows.find_rows(&columns, &hashes)?.into_iter().enumerate() {
                    if self.should_emit(row) {
                        selected.push(i as u32);
                    }
                }
                if !selected.is_empty() {
                    batch.selection = Some(selected);
                    return Ok(Some(batch));
                }
            }
            Ok(None)
        })
    }
}
