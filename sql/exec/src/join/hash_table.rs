//! The hash table of a hash join. Once it is built, several threads can probe it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use cairn_sql_expr::EvalContext;
use cairn_sql_planner::plan::physical::JoinKind;
use cairn_sql_types::batch::{BATCH_ROWS, Batch, Column};
use cairn_sql_types::{Result, interrupt};

use super::hash::{HashJoinPlan, NO_ROW, apply_join_kind, join_rows};
use super::key_chains::KeyChains;
use crate::Context;
use crate::operator::limit::slice;
use crate::parallel::morsel::MORSEL_BYTES;
use crate::row_hash::{MaterializedRows, RecordKeyCheck, count_fitting_pairs, hash_rows};

/// Number of matching pairs at which probing of a batch pauses. Without a limit, duplicate keys
/// could produce a quadratic number of pairs at once.
const MAX_PENDING_PAIRS: usize = 64 * BATCH_ROWS;

pub struct JoinHashTable {
    pub rows: MaterializedRows,
    pub chains: KeyChains,
    /// Whether each row has matched. Empty unless the join returns unmatched right rows.
    matched: Vec<AtomicBool>,
    record_keys: RecordKeyCheck,
}

/// Matches of a probe batch, as parallel lists of left and right row numbers. [`NO_ROW`] on the
/// right stands for a row of NULLs.
pub struct MatchedPairs {
    batch: Batch,
    pub left: Vec<u32>,
    pub right: Vec<u32>,
    /// The number of leading rows of `batch` that were probed.
    pub probed: usize,
    /// The number of pairs that have been returned.
    from: usize,
}

/// Left rows at one stage of the join.
pub enum ProbeStep {
    Unprobed(Batch),
    Matched(MatchedPairs),
    Joined(Batch),
}

impl JoinHashTable {
    pub async fn build(
        plan: &HashJoinPlan,
        mut rows: MaterializedRows,
        cx: &Context<'_>,
    ) -> Result<JoinHashTable> {
        let columns = std::mem::take(&mut rows.columns).into_iter().map(Arc::new).collect();
        let batch = Batch::new(columns, rows.rows);
        let keys = plan.right_keys.iter().map(|p| p.eval(cx.eval, &batch)).collect::<Result<Vec<_>>>()?;
        let chains = KeyChains::build(keys, rows.rows, cx).await?;
        let key_columns: Vec<&Column> = chains.keys().iter().map(Arc::as_ref).collect();
        let record_keys = RecordKeyCheck::default();
        record_keys.check((&key_columns, rows.rows), (&key_columns, 0))?;
        let matched = match plan.kind {
            JoinKind::Right | JoinKind::Full => (0..rows.rows).map(|_| AtomicBool::new(false)).collect(),
            _ => Vec::new(),
        };
        drop(key_columns);
        rows.columns = batch.columns.into_iter().map(Arc::unwrap_or_clone).collect();
        Ok(JoinHashTable { rows, chains, matched, record_keys })
    }

    /// Returns whether a build row has matched. Valid once all left rows have been probed.
    pub fn has_matched(&self, row: usize) -> bool {
        self.matched[row].load(Relaxed)
    }

    /// Joins the batches of a morsel. Leaves the rest to the caller once the output is large.
    pub fn probe_morsel(
        &self,
        plan: &HashJoinPlan,
        morsel: &[Batch],
        eval: &EvalContext,
    ) -> Result<Vec<ProbeStep>> {
        let (mut steps, mut bytes) = (Vec::new(), 0);
        let max_bytes = MORSEL_BYTES + morsel.iter().map(Batch::memory).sum::<usize>();
        for batch in morsel.iter().cloned() {
            if bytes >= max_bytes {
                steps.push(ProbeStep::Unprobed(batch));
                continue;
            }
            let mut pairs = self.probe(plan, batch.compact(), eval, &interrupt::check)?;
            pairs.apply_join_kind(plan.kind);
            while bytes < max_bytes
                && let Some(joined) = pairs.next_batch(plan, self)
            {
                // Count the rows too, because a batch may have no columns.
                bytes += joined.memory() + joined.rows;
                steps.push(ProbeStep::Joined(joined));
            }
            steps.extend(if bytes < max_bytes {
                pairs.into_unprobed()
            } else {
                Some(ProbeStep::Matched(pairs))
            });
        }
        Ok(steps)
    }

    /// Finds the matches of a dense batch that satisfy the residual condition. Stops before the end
    /// of the batch if there are too many.
    pub fn probe(
        &self,
        plan: &HashJoinPlan,
        batch: Batch,
        eval: &EvalContext,
        check_cancel: &dyn Fn() -> Result<()>,
    ) -> Result<MatchedPairs> {
        let keys = plan.left_keys.iter().map(|p| p.eval(eval, &batch)).collect::<Result<Vec<_>>>()?;
        let keys: Vec<&Column> = keys.iter().map(Arc::as_ref).collect();
        let hashes = hash_rows(&keys, batch.rows)?;
        self.record_keys.check((self.chains.keys(), self.rows.rows), (&keys, batch.rows))?;
        let (mut left, mut right) = (Vec::new(), Vec::new());
        let mut probed = batch.rows;
        interrupt::catch(|| {
            for (i, hash) in hashes.into_iter().enumerate() {
                if left.len() >= MAX_PENDING_PAIRS {
                    probed = i;
                    break;
                }
                let mut row = self.chains.first(&keys, i, hash);
                let stop_at_first = plan.residual.is_none() && plan.is_semi_or_anti();
                while row != NO_ROW {
                    left.push(i as u32);
                    right.push(row);
                    row = if stop_at_first { NO_ROW } else { self.chains.next(row) };
                }
            }
            Ok(())
        })?;
        if let Some(residual) = &plan.residual {
            let mut passed = (Vec::new(), Vec::new());
            let mut from = 0;
            while from < left.len() {
                check_cancel()?;
                let to = left.len().min(from + 4 * BATCH_ROWS);
                let (l, r) = (&left[from..to], &right[from..to]);
                let fitting = count_fitting_pairs(&batch.columns, l, &self.rows.columns, r);
                let (l, r) = (&l[..fitting], &r[..fitting]);
                let pairs = join_rows(&batch, l, &self.rows.columns, plan.right.kinds(), r);
                for i in residual.select(eval, &pairs)? {
                    passed.0.push(l[i as usize]);
                    passed.1.push(r[i as usize]);
                }
                from += fitting;
            }
            (left, right) = passed;
        }
        // Setting a flag is idempotent, so a task that does this can still be repeated.
        if !self.matched.is_empty() {
            for row in right.iter().filter(|row| !self.has_matched(**row as usize)) {
                self.matched[*row as usize].store(true, Relaxed);
            }
        }
        Ok(MatchedPairs { batch, left, right, probed, from: 0 })
    }
}

impl MatchedPairs {
    /// See [`apply_join_kind`].
    pub fn apply_join_kind(&mut self, kind: JoinKind) {
        let (left, right) = (std::mem::take(&mut self.left), std::mem::take(&mut self.right));
        (self.left, self.right) = apply_join_kind(kind, self.probed, left, right);
    }

    /// Returns the joined rows for the next pairs, or `None` after the last pair.
    pub fn next_batch(&mut self, plan: &HashJoinPlan, build: &JoinHashTable) -> Option<Batch> {
        let to = self.left.len().min(self.from + 4 * BATCH_ROWS);
        let (left, right) = (&self.left[self.from..to], &self.right[self.from..to]);
        if left.is_empty() {
            return None;
        }
        let columns = if plan.is_semi_or_anti() { &[][..] } else { &build.rows.columns[..] };
        let fitting = count_fitting_pairs(&self.batch.columns, left, columns, right);
        self.from += fitting;
        Some(join_rows(&self.batch, &left[..fitting], columns, plan.right.kinds(), &right[..fitting]))
    }

    /// Returns the rows of the batch that were not probed, if any.
    pub fn into_unprobed(self) -> Option<ProbeStep> {
        let rows = self.batch.rows;
        (self.probed < rows).then(|| ProbeStep::Unprobed(slice(self.batch, self.probed, rows)))
    }
}
