//! Hash join: the right side is built, the left side probes.
//!
//! Where the right side does not fit into memory, both sides are split by the hash of their keys, and the parts are
//! joined one after the other. Rows that no hash parts, as they have the same key, are joined in [`Rounds`].

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_kv::seam::BoxFuture;
use hashbrown::HashTable;

use super::row_hash::{Materialized, fitting_pairs, hash_rows, materialize};
use super::spill::{MAX_LEVEL, Partitions, Run, RunScan};
use super::wanted::{Keys, Wanted, What};
use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::Result;
use crate::batch::{BATCH_ROWS, Batch, Bitmap, Column};
use crate::expr::Program;
use crate::plan::physical::JoinKind;
use crate::types::TypeKind;

/// Pairs of rows that end the look-up of a probe batch for now: keys that many rows share would make
/// the square of them.
const MANY_PAIRS: usize = 64 * BATCH_ROWS;

/// A hash join.
pub struct HashJoinPlan {
    /// Kind.
    pub kind: JoinKind,
    /// Probe.
    pub left: PlanRef,
    /// Build.
    pub right: PlanRef,
    /// Keys over the left.
    pub left_keys: Vec<Program>,
    /// Keys over the right.
    pub right_keys: Vec<Program>,
    /// Over left ++ right.
    pub residual: Option<Program>,
}

struct HashJoin {
    plan: Arc<HashJoinPlan>,
    left: Box<dyn Operator>,
    right: Box<dyn Operator>,
    built: Option<Build>,
    /// What is left of the probe batch at work.
    probing: Option<Batch>,
    /// Pairs not yet returned: a piece of the probe batch and matches into both sides.
    pending: Option<Pairs>,
    left_done: bool,
    /// Where the unmatched right rows go on.
    unmatched: usize,
    /// How often the rows have been split to come here, and all left rows, if they have.
    level: u32,
    split_left: Option<Arc<Run>>,
    parts: Option<Parts>,
    rounds: Option<Rounds>,
}

/// Parts that are joined in place of the whole.
struct Parts {
    /// Left and right rows of those that are to come.
    rest: VecDeque<(Arc<Run>, Arc<Run>)>,
    /// The one at work.
    current: Option<Box<HashJoin>>,
    /// Right rows of all parts.
    rows: usize,
}

/// A join whose right rows come in rounds, as many as fit at a time, each of which all left rows probe.
struct Rounds {
    /// Left rows that have found a match in any round.
    matched: Bitmap,
    /// Number of the first left row that has not yet probed in this round.
    row: usize,
    /// No right rows are left for another round.
    last: bool,
    /// After the last round: the left rows once more, for what depends on all of them.
    again: Option<RunScan>,
}

struct Build {
    rows: Materialized,
    keys: Vec<Arc<Column>>,
    /// First row of each key's chain.
    table: HashTable<u32>,
    hashes: Vec<u64>,
    /// Next row with the same key; `u32::MAX`: none.
    next: Vec<u32>,
    matched: Vec<bool>,
}

/// Row numbers of pairs of a probe batch: `u32::MAX` on the right is a row of NULLs.
struct Pairs {
    batch: Batch,
    left: Vec<u32>,
    right: Vec<u32>,
    from: usize,
}

/// In place of a right row: a row of NULLs.
pub const NONE: u32 = u32::MAX;

impl Plan for Arc<HashJoinPlan> {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        Box::new(HashJoin::new(self, self.left.open(meters), self.right.open(meters)))
    }
}

impl Build {
    fn new(plan: &HashJoinPlan, mut rows: Materialized, cx: &Context<'_>) -> Result<Build> {
        let columns = std::mem::take(&mut rows.columns).into_iter().map(Arc::new).collect();
        let batch = Batch::new(columns, rows.rows);
        let keys = plan.right_keys.iter().map(|p| p.eval(cx.eval, &batch)).collect::<Result<Vec<_>>>()?;
        let borrowed: Vec<&Column> = keys.iter().map(Arc::as_ref).collect();
        let hashes = hash_rows(&borrowed, rows.rows);
        let mut table: HashTable<u32> = HashTable::with_capacity(rows.rows);
        let mut next = vec![NONE; rows.rows];
        // From the last row to the first, so that chains are in order.
        for row in (0..rows.rows).rev() {
            if borrowed.iter().any(|k| k.is_null(row)) {
                continue;
            }
            let equal = |other: &u32| {
                hashes[*other as usize] == hashes[row]
                    && borrowed.iter().all(|k| k.compare_rows(row, k, *other as usize).is_eq())
            };
            match table.find_mut(hashes[row], equal) {
                Some(head) => next[row] = std::mem::replace(head, row as u32),
                None => {
                    table.insert_unique(hashes[row], row as u32, |r| hashes[*r as usize]);
                }
            }
        }
        let matched = match plan.kind {
            JoinKind::Right | JoinKind::Full => vec![false; rows.rows],
            _ => Vec::new(),
        };
        drop(borrowed);
        rows.columns = batch.columns.into_iter().map(Arc::unwrap_or_clone).collect();
        Ok(Build { rows, keys, table, hashes, next, matched })
    }

    fn find(&self, keys: &[&Column], i: usize, hash: u64) -> u32 {
        if keys.iter().any(|k| k.is_null(i)) {
            return NONE;
        }
        let equal = |row: &u32| {
            self.hashes[*row as usize] == hash
                && self.keys.iter().zip(keys).all(|(own, k)| own.compare_rows(*row as usize, k, i).is_eq())
        };
        self.table.find(hash, equal).copied().unwrap_or(NONE)
    }
}

/// Adds the rows of a dense batch to the parts that the hashes of their keys tell.
fn scatter(keys: &[Program], batch: &Batch, parts: &mut Partitions, cx: &Context<'_>) -> Result<()> {
    let keys = keys.iter().map(|p| p.eval(cx.eval, batch)).collect::<Result<Vec<_>>>()?;
    let keys: Vec<&Column> = keys.iter().map(Arc::as_ref).collect();
    let columns: Vec<&Column> = batch.columns.iter().map(Arc::as_ref).collect();
    parts.add(&columns, &hash_rows(&keys, batch.rows), 0..batch.rows as u32)
}

/// Left rows and right rows (or NULLs) side by side.
pub fn join_rows(
    left: &Batch,
    left_rows: &[u32],
    right: &[Column],
    right_kinds: &[TypeKind],
    right_rows: &[u32],
) -> Batch {
    let mut columns: Vec<Arc<Column>> = left.columns.iter().map(|c| Arc::new(c.gather(left_rows))).collect();
    let no_nulls = right_rows.iter().all(|r| *r != NONE);
    for (column, kind) in right.iter().zip(right_kinds) {
        columns.push(Arc::new(match no_nulls {
            true => column.gather(right_rows),
            false => {
                let mut out = Column::new(*kind, right_rows.len());
                for row in right_rows {
                    match *row {
                        NONE => out.push_null(),
                        row => out.push_from(column, row as usize),
                    }
                }
                out
            }
        }));
    }
    Batch::new(columns, left_rows.len())
}

impl HashJoin {
    fn new(plan: &Arc<HashJoinPlan>, left: Box<dyn Operator>, right: Box<dyn Operator>) -> HashJoin {
        HashJoin {
            plan: plan.clone(),
            left,
            right,
            built: None,
            probing: None,
            pending: None,
            left_done: false,
            unmatched: 0,
            level: 0,
            split_left: None,
            parts: None,
            rounds: None,
        }
    }

    fn only_left(&self) -> bool {
        matches!(self.plan.kind, JoinKind::Semi | JoinKind::Anti)
    }

    /// Reads the right side, or as much of it as fits; where it does not and can be split, makes parts of both.
    async fn build(&mut self, cx: &mut Context<'_>) -> Result<()> {
        let (rows, all) = materialize(&mut self.right, self.plan.right.kinds(), cx).await?;
        if !all && self.level < MAX_LEVEL {
            self.parts = Some(self.split(rows, cx).await?);
            return Ok(());
        }
        if let (None, false, Some(left)) = (&self.rounds, all, &self.split_left) {
            self.rounds =
                Some(Rounds { matched: Bitmap::zeroes(left.rows()), row: 0, last: false, again: None });
        }
        if let Some(rounds) = &mut self.rounds {
            rounds.last = all;
        }
        let built = Build::new(&self.plan, rows, cx)?;
        if all && self.level == 0 {
            self.narrow_left(&built);
        }
        self.built = Some(built);
        Ok(())
    }

    /// Tells the left side what keys there are, where rows without a match are not returned.
    fn narrow_left(&mut self, built: &Build) {
        if !matches!(self.plan.kind, JoinKind::Inner | JoinKind::Right | JoinKind::Semi) {
            return;
        }
        let columns = self.plan.left_keys.iter().map(Program::as_column).collect::<Option<Vec<_>>>();
        if let Some(columns) = columns
            && let Some(keys) = Keys::new(&built.hashes)
        {
            self.left.narrow(&Wanted { what: What::Keys(Arc::new(keys)), columns });
        }
    }

    /// Splits both sides; `first` are the right rows read so far.
    async fn split(&mut self, first: Materialized, cx: &mut Context<'_>) -> Result<Parts> {
        let plan = self.plan.clone();
        let mut right = Partitions::new(plan.right.kinds(), self.level, cx)?;
        scatter(&plan.right_keys, &first.into_batch(), &mut right, cx)?;
        while let Some(batch) = self.right.next(cx).await? {
            scatter(&plan.right_keys, &batch.compact(), &mut right, cx)?;
            cx.breathe().await?;
        }
        let right = right.finish()?;
        let mut left = Partitions::new(plan.left.kinds(), self.level, cx)?;
        while let Some(batch) = self.left.next(cx).await? {
            scatter(&plan.left_keys, &batch.compact(), &mut left, cx)?;
            cx.breathe().await?;
        }
        let rows = right.iter().map(|run| run.rows()).sum();
        let mut rest: VecDeque<_> = left.finish()?.into_iter().zip(right).collect();
        // What has no other side to meet is left out, where it does not count by itself.
        let (keeps_left, keeps_right) = match plan.kind {
            JoinKind::Inner | JoinKind::Semi => (false, false),
            JoinKind::Left | JoinKind::Anti => (true, false),
            JoinKind::Right => (false, true),
            JoinKind::Full => (true, true),
        };
        rest.retain(|(left, right)| (keeps_left || right.rows() > 0) && (keeps_right || left.rows() > 0));
        Ok(Parts { rest, current: None, rows })
    }

    /// The next rows of the parts.
    async fn next_of_parts(&mut self, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        let parts = self.parts.as_mut().expect("there are parts");
        loop {
            if let Some(part) = &mut parts.current {
                if let Some(batch) = part.next(cx).await? {
                    return Ok(Some(batch));
                }
                parts.current = None;
            }
            let Some((left, right)) = parts.rest.pop_front() else { return Ok(None) };
            // Nearly all rows in one part have the same key: to split them again would change nothing.
            let level = if right.rows() > parts.rows / 10 * 9 { MAX_LEVEL } else { self.level + 1 };
            let scan = |run: &Arc<Run>| Box::new(RunScan::new(run.clone()));
            let part = HashJoin::new(&self.plan, scan(&left), scan(&right));
            parts.current = Some(Box::new(HashJoin { level, split_left: Some(left), ..part }));
        }
    }

    /// After the last round: left rows that count for having found a match in some round, or in none.
    fn next_of_left(&mut self) -> Result<Option<Batch>> {
        let (Some(rounds), Some(left)) = (&mut self.rounds, &self.split_left) else { return Ok(None) };
        let wanted = match self.plan.kind {
            JoinKind::Inner | JoinKind::Right => return Ok(None),
            JoinKind::Semi => true,
            JoinKind::Left | JoinKind::Full | JoinKind::Anti => false,
        };
        let scan = rounds.again.get_or_insert_with(|| {
            rounds.row = 0;
            RunScan::new(left.clone())
        });
        while let Some(batch) = scan.read()? {
            let from = rounds.row;
            rounds.row += batch.rows;
            let rows = (0..batch.rows as u32).filter(|i| rounds.matched.get(from + *i as usize) == wanted);
            let rows: Vec<u32> = rows.collect();
            if !rows.is_empty() {
                let mut columns: Vec<Arc<Column>> =
                    batch.columns.iter().map(|c| Arc::new(c.gather(&rows))).collect();
                if matches!(self.plan.kind, JoinKind::Left | JoinKind::Full) {
                    let kinds = self.plan.right.kinds().iter();
                    columns.extend(kinds.map(|kind| Arc::new(nulls(*kind, rows.len()))));
                }
                return Ok(Some(Batch::new(columns, rows.len())));
            }
        }
        Ok(None)
    }

    /// Matches of a probe batch, residual condition included. Where there are many, the rest of the batch
    /// waits in `probing`.
    fn probe(&mut self, batch: Batch, cx: &mut Context<'_>) -> Result<Pairs> {
        let (plan, only_left) = (self.plan.clone(), self.only_left());
        let build = self.built.as_mut().expect("built before probing");
        let keys = plan.left_keys.iter().map(|p| p.eval(cx.eval, &batch)).collect::<Result<Vec<_>>>()?;
        let keys: Vec<&Column> = keys.iter().map(Arc::as_ref).collect();
        let hashes = hash_rows(&keys, batch.rows);
        let (mut left, mut right) = (Vec::new(), Vec::new());
        let mut looked_up = batch.rows;
        for (i, hash) in hashes.into_iter().enumerate() {
            if left.len() >= MANY_PAIRS {
                looked_up = i;
                self.probing = Some(super::limit::slice(batch.clone(), i, batch.rows).compact());
                break;
            }
            let mut row = build.find(&keys, i, hash);
            let stop_at_first =
                plan.residual.is_none() && matches!(plan.kind, JoinKind::Semi | JoinKind::Anti);
            while row != NONE {
                left.push(i as u32);
                right.push(row);
                row = if stop_at_first { NONE } else { build.next[row as usize] };
            }
        }
        if let Some(residual) = &plan.residual {
            let mut kept = (Vec::new(), Vec::new());
            let mut from = 0;
            while from < left.len() {
                cx.check_cancel()?;
                let to = left.len().min(from + 4 * BATCH_ROWS);
                let (l, r) = (&left[from..to], &right[from..to]);
                let fitting = fitting_pairs(&batch.columns, l, &build.rows.columns, r);
                let (l, r) = (&l[..fitting], &r[..fitting]);
                let pairs = join_rows(&batch, l, &build.rows.columns, plan.right.kinds(), r);
                for i in residual.select(cx.eval, &pairs)? {
                    kept.0.push(l[i as usize]);
                    kept.1.push(r[i as usize]);
                }
                from += fitting;
            }
            (left, right) = kept;
        }
        if !build.matched.is_empty() {
            for row in &right {
                build.matched[*row as usize] = true;
            }
        }
        let (left, right) = match &mut self.rounds {
            None => extend_pairs(plan.kind, looked_up, left, right),
            // What depends on all matches of a left row waits for the last round.
            Some(rounds) => {
                left.iter().for_each(|row| rounds.matched.set(rounds.row + *row as usize));
                rounds.row += looked_up;
                if only_left { Default::default() } else { (left, right) }
            }
        };
        Ok(Pairs { batch, left, right, from: 0 })
    }
}

/// From matching pairs in order of the left to the pairs that a kind of join returns.
pub fn extend_pairs(kind: JoinKind, rows: usize, left: Vec<u32>, right: Vec<u32>) -> (Vec<u32>, Vec<u32>) {
    match kind {
        JoinKind::Inner | JoinKind::Right => (left, right),
        JoinKind::Semi => {
            let mut left = left;
            left.dedup();
            let right = vec![NONE; left.len()];
            (left, right)
        }
        JoinKind::Anti => {
            let mut matched = left.into_iter().peekable();
            let mut unmatched = Vec::new();
            for row in 0..rows as u32 {
                let mut found = false;
                while matched.next_if_eq(&row).is_some() {
                    found = true;
                }
                if !found {
                    unmatched.push(row);
                }
            }
            let right = vec![NONE; unmatched.len()];
            (unmatched, right)
        }
        JoinKind::Left | JoinKind::Full => {
            let mut out = (Vec::with_capacity(left.len()), Vec::with_capacity(left.len()));
            let mut pairs = left.into_iter().zip(right).peekable();
            for row in 0..rows as u32 {
                let mut found = false;
                while let Some((l, r)) = pairs.next_if(|(l, _)| *l == row) {
                    found = true;
                    out.0.push(l);
                    out.1.push(r);
                }
                if !found {
                    out.0.push(row);
                    out.1.push(NONE);
                }
            }
            out
        }
    }
}

impl Operator for HashJoin {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let only_left = self.only_left();
            loop {
                if self.parts.is_none() && self.built.is_none() {
                    self.build(cx).await?;
                }
                if self.parts.is_some() {
                    return self.next_of_parts(cx).await;
                }
                cx.breathe().await?;
                if let Some(pairs) = &mut self.pending {
                    let to = pairs.left.len().min(pairs.from + 4 * BATCH_ROWS);
                    let (left, right) = (&pairs.left[pairs.from..to], &pairs.right[pairs.from..to]);
                    if !left.is_empty() {
                        let build = self.built.as_ref().expect("built before probing");
                        let columns = if only_left { &[][..] } else { &build.rows.columns[..] };
                        let fitting = fitting_pairs(&pairs.batch.columns, left, columns, right);
                        let (left, right) = (&left[..fitting], &right[..fitting]);
                        let batch = join_rows(&pairs.batch, left, columns, self.plan.right.kinds(), right);
                        pairs.from += fitting;
                        return Ok(Some(batch));
                    }
                    self.pending = None;
                }
                if let Some(rest) = self.probing.take() {
                    let pairs = self.probe(rest, cx)?;
                    self.pending = Some(pairs);
                    continue;
                }
                if !self.left_done {
                    match self.left.next(cx).await? {
                        Some(batch) => {
                            let pairs = self.probe(batch.compact(), cx)?;
                            self.pending = Some(pairs);
                        }
                        None => self.left_done = true,
                    }
                    continue;
                }
                let build = self.built.as_ref().expect("built before probing");
                if let JoinKind::Right | JoinKind::Full = self.plan.kind {
                    let unmatched = (self.unmatched..build.rows.rows).filter(|r| !build.matched[*r]);
                    let rows: Vec<u32> = unmatched.take(BATCH_ROWS).map(|r| r as u32).collect();
                    if let Some(last) = rows.last() {
                        self.unmatched = *last as usize + 1;
                        let left_kinds = self.plan.left.kinds();
                        let mut columns: Vec<Arc<Column>> =
                            left_kinds.iter().map(|kind| Arc::new(nulls(*kind, rows.len()))).collect();
                        columns.extend(build.rows.gather(&rows).columns);
                        return Ok(Some(Batch::new(columns, rows.len())));
                    }
                }
                match (&mut self.rounds, &self.split_left) {
                    (Some(rounds), Some(left)) if !rounds.last => {
                        rounds.row = 0;
                        self.left = Box::new(RunScan::new(left.clone()));
                        (self.built, self.left_done, self.unmatched) = (None, false, 0);
                    }
                    _ => return self.next_of_left(),
                }
            }
        })
    }

    fn narrow(&mut self, wanted: &Wanted) {
        let width = self.plan.left.kinds().len();
        let of_left = wanted.over(|column| (column < width).then_some(column));
        let of_right = wanted.over(|column| column.checked_sub(width));
        match (self.plan.kind, of_left, of_right) {
            (JoinKind::Inner | JoinKind::Left | JoinKind::Semi | JoinKind::Anti, Some(wanted), _) => {
                self.left.narrow(&wanted);
            }
            (JoinKind::Inner | JoinKind::Right, _, Some(wanted)) => self.right.narrow(&wanted),
            _ => {}
        }
    }
}

/// A column of NULLs.
pub fn nulls(kind: TypeKind, rows: usize) -> Column {
    let mut column = Column::new(kind, rows);
    for _ in 0..rows {
        column.push_null();
    }
    column
}
