//! DISTINCT and DISTINCT ON.
//!
//! DISTINCT keeps a hash table of the rows it has seen and returns each new row immediately. When
//! the table exceeds `work_mem`, rows that are not in it are partitioned by hash into temporary
//! files, and each partition is then deduplicated separately.
//!
//! DISTINCT ON has sorted input, and returns each row whose key differs from that of the previous
//! row.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::Program;
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Result, TypeKind, interrupt};

use crate::row_hash::{RowHashTable, hash_rows};
use crate::spill::{MAX_SPILL_DEPTH, RunScan, SpillPartitions, SpillRun};
use crate::{Context, ExecState, Operator, Plan, PlanRef};

/// Returns the first row for each key.
pub struct DistinctPlan {
    pub input: PlanRef,
    /// The DISTINCT ON keys. If empty, whole rows are compared.
    pub on: Arc<[Program]>,
}

/// Removes duplicate rows by hashing.
pub struct Distinct {
    input: Box<dyn Operator>,
    kinds: Arc<[TypeKind]>,
    seen: RowHashTable,
    /// Recursion depth: the number of times the input has been partitioned.
    level: u32,
    /// Spill files for rows that are not in `seen`, once `seen` is full.
    spill: Option<SpillPartitions>,
    pending_partitions: Option<std::vec::IntoIter<Arc<SpillRun>>>,
    current_partition: Option<Box<Distinct>>,
}

impl Plan for DistinctPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let input = self.input.open(exec_state);
        match self.on.is_empty() {
            true => Box::new(Distinct::new(input, self.input.kinds().clone(), 0)),
            false => Box::new(DistinctOn { input, on: self.on.clone(), previous_keys: None }),
        }
    }
}

impl Distinct {
    /// Creates the operator for an input that has been partitioned by hash `level` times.
    pub fn new(input: Box<dyn Operator>, kinds: Arc<[TypeKind]>, level: u32) -> Distinct {
        let seen = RowHashTable::new(&kinds);
        Distinct { input, kinds, seen, level, spill: None, pending_partitions: None, current_partition: None }
    }

    /// Returns the positions of the new rows in a dense batch. Once spilling has started, it writes
    /// unseen rows to the spill files instead and returns none.
    fn deduplicate(&mut self, batch: &Batch, cx: &Context<'_>) -> Result<Vec<u32>> {
        let columns: Vec<&Column> = batch.columns.iter().map(Arc::as_ref).collect();
        let hashes = hash_rows(&columns, batch.rows)?;
        let Some(split) = &mut self.spill else {
            let new = self.seen.add_rows(&columns, &hashes)?;
            if cx.memory.should_spill(self.seen.memory()) && self.level < MAX_SPILL_DEPTH {
                self.spill = Some(SpillPartitions::new(&self.kinds, self.level, cx)?);
            }
            return Ok(new);
        };
        let found = self.seen.find_rows(&columns, &hashes)?;
        let unknown = (0..batch.rows as u32).filter(|i| found[*i as usize].is_none());
        split.add(&columns, &hashes, unknown)?;
        Ok(Vec::new())
    }
}

impl Operator for Distinct {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            while self.pending_partitions.is_none() {
                cx.check_cancel()?;
                match self.input.next(cx).await? {
                    Some(batch) => {
                        let mut batch = batch.compact();
                        let new = self.deduplicate(&batch, cx)?;
                        if !new.is_empty() {
                            batch.selection = Some(new);
                            return Ok(Some(batch));
                        }
                    }
                    None => {
                        self.seen = RowHashTable::new(&[]);
                        let parts = self.spill.take().map(SpillPartitions::finish).transpose()?;
                        self.pending_partitions = Some(parts.unwrap_or_default().into_iter());
                    }
                }
            }
            loop {
                if let Some(part) = &mut self.current_partition
                    && let Some(batch) = part.next(cx).await?
                {
                    return Ok(Some(batch));
                }
                let Some(run) = self.pending_partitions.as_mut().and_then(Iterator::next) else {
                    return Ok(None);
                };
                let scan = Box::new(RunScan::new(run));
                self.current_partition =
                    Some(Box::new(Distinct::new(scan, self.kinds.clone(), self.level + 1)));
            }
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.input.set_demand(rows);
    }
}

/// Returns the first row for each key of a sorted input.
struct DistinctOn {
    input: Box<dyn Operator>,
    on: Arc<[Program]>,
    /// The keys of the previous batch.
    previous_keys: Option<Vec<Arc<Column>>>,
}

impl Operator for DistinctOn {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            while let Some(batch) = self.input.next(cx).await? {
                cx.check_cancel()?;
                let mut batch = batch.compact();
                if batch.rows == 0 {
                    continue;
                }
                let keys = self.on.iter().map(|p| p.eval(cx.eval, &batch)).collect::<Result<Vec<_>>>()?;
                let previous = self.previous_keys.as_ref().unwrap_or(&keys);
                let end = previous[0].len() - 1;
                let same = |i: usize, others: &[Arc<Column>], j: usize| {
                    keys.iter().zip(others).all(|(key, other)| key.compare_rows(i, other, j).is_eq())
                };
                let first = |i: &u32| match *i as usize {
                    0 => self.previous_keys.is_none() || !same(0, previous, end),
                    i => !same(i, &keys, i - 1),
                };
                let new: Vec<u32> = interrupt::catch(|| Ok((0..batch.rows as u32).filter(first).collect()))?;
                self.previous_keys = Some(keys);
                if !new.is_empty() {
                    batch.selection = Some(new);
                    return Ok(Some(batch));
                }
            }
            Ok(None)
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.input.set_demand(rows);
    }
}
