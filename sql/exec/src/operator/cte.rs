//! Execution of CTEs. A materialized CTE is computed once and on demand, however many scans read
//! it.
//!
//! Each execution of a `With` node creates new CTE states. Scans find them by number in the
//! [`ExecState`] that they are opened with. A correlated subquery with its own WITH therefore gets
//! new CTEs on every execution. Rows that do not fit in memory spill to a temporary file.
//!
//! Data-modifying CTEs are run to completion after the main statement has finished. All parts of
//! the statement read the data as it was before the statement. They see each other's writes only in
//! uniqueness checks, and no row is modified twice. Foreign keys are checked once for the whole
//! statement.
//!
//! The same node also runs the extra statements that rewrite rules add, one after another.

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_planner::plan::physical::CteTiming;
use cairn_sql_types::Result;
use cairn_sql_types::batch::Batch;
use parking_lot::Mutex;

use crate::dml::foreign_key::ForeignKeyChecks;
use crate::dml::writer::{SharedWriteState, WriteState};
use crate::spill::RowBuffer;
use crate::{ALL_ROWS, Context, ExecState, Operator, Plan, PlanRef};

/// A set of CTEs and the query that reads them.
pub struct WithPlan {
    /// The number, plan and execution order of each CTE. A CTE is listed after those that it reads.
    pub ctes: Vec<(usize, PlanRef, CteTiming)>,
    /// The main query.
    pub input: PlanRef,
    pub foreign_keys: Option<Arc<ForeignKeyChecks>>,
}

/// A scan of a materialized CTE.
pub struct CteScanPlan {
    /// The CTE number.
    pub number: usize,
    /// Positions of the output columns in the CTE.
    pub columns: Arc<[usize]>,
}

/// The CTEs in scope, as a linked list with the innermost first.
pub struct CteScope {
    number: usize,
    cte: SharedCte,
    outer: Option<Arc<CteScope>>,
}

/// A shared CTE state. A reader takes it out of the mutex while it reads. This never conflicts,
/// because the operators of an execution run one at a time and no CTE reads itself.
type SharedCte = Arc<Mutex<Option<Box<CteState>>>>;

struct CteState {
    /// The operator that produces further rows, or `None` if the CTE is complete.
    source: Option<Box<dyn Operator>>,
    /// The rows produced so far. The `Arc` is shared only if there is no `source`.
    rows: Arc<RowBuffer>,
}

/// Runs a statement that has data-modifying CTEs.
struct ModifyingWith {
    input: Box<dyn Operator>,
    /// The CTEs that must run to completion.
    ctes: Vec<SharedCte>,
    writes: SharedWriteState,
    foreign_keys: Option<Arc<ForeignKeyChecks>>,
}

/// Runs a statement and its rule actions one after another. Each runs to completion and sees the
/// effects of the earlier ones.
struct RuleSequence {
    /// The plans that have not started, each with a flag that is true if its rows are the
    /// statement's result.
    pending: VecDeque<(PlanRef, bool)>,
    current: Option<(Box<dyn Operator>, bool)>,
    exec_state: ExecState,
}

struct CteScan {
    table: SharedCte,
    columns: Arc<[usize]>,
    next: usize,
    demand: usize,
}

impl ExecState {
    /// Returns a state in which CTE `number` runs `plan` as far as its readers need.
    pub(crate) fn with_cte(&self, number: usize, plan: &PlanRef) -> ExecState {
        self.push_cte(
            number,
            CteState { source: Some(plan.open(self)), rows: Arc::new(RowBuffer::new(plan.kinds().clone())) },
        )
    }

    /// Returns a state in which CTE `number` consists of `rows`.
    pub fn with_rows(&self, number: usize, rows: Arc<RowBuffer>) -> ExecState {
        self.push_cte(number, CteState { source: None, rows })
    }

    fn push_cte(&self, number: usize, cte: CteState) -> ExecState {
        let cte = Arc::new(Mutex::new(Some(Box::new(cte))));
        let tables = CteScope { number, cte, outer: self.ctes.clone() };
        ExecState { ctes: Some(Arc::new(tables)), ..self.clone() }
    }

    fn find_cte(&self, number: usize) -> SharedCte {
        let mut tables = self.ctes.as_deref();
        while let Some(CteScope { number: n, cte, outer }) = tables {
            if *n == number {
                return cte.clone();
            }
            tables = outer.as_deref();
        }
        panic!("CTE scan is outside the scope of its CTE");
    }
}

impl Plan for WithPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let steps = |order: CteTiming| self.ctes.iter().filter(move |(_, _, turn)| *turn == order);
        if steps(CteTiming::Before).chain(steps(CteTiming::After)).next().is_some() {
            let mut pending: Vec<(PlanRef, bool)> =
                steps(CteTiming::Before).map(|(_, plan, _)| (plan.clone(), false)).collect();
            pending.push((self.input.clone(), true));
            pending.extend(steps(CteTiming::After).map(|(_, plan, _)| (plan.clone(), false)));
            return Box::new(RuleSequence {
                pending: pending.into(),
                current: None,
                exec_state: exec_state.clone(),
            });
        }
        let mut inner_state = exec_state.clone();
        let modifies = steps(CteTiming::WithStatement).next().is_some();
        if modifies {
            inner_state.writes = Some(SharedWriteState::new(WriteState::shared()));
        }
        let mut ctes = Vec::new();
        for (number, plan, turn) in &self.ctes {
            inner_state = inner_state.with_cte(*number, plan);
            ctes.extend((*turn == CteTiming::WithStatement).then(|| inner_state.find_cte(*number)));
        }
        let input = self.input.open(&inner_state);
        match inner_state.writes {
            Some(writes) if modifies => {
                Box::new(ModifyingWith { input, ctes, writes, foreign_keys: self.foreign_keys.clone() })
            }
            _ => input,
        }
    }
}

impl Operator for ModifyingWith {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if let Some(batch) = self.input.next(cx).await? {
                return Ok(Some(batch));
            }
            // Finish the last CTE first, because it may read earlier ones.
            while let Some(shared) = self.ctes.pop() {
                let mut table = shared.lock().take().expect("only one operator reads a CTE at a time");
                let finished = table.finish(cx).await;
                *shared.lock() = Some(table);
                finished?;
            }
            let mut state = self.writes.take();
            state.finish(cx, self.foreign_keys.as_ref()).await?;
            self.writes.put(state);
            Ok(None)
        })
    }
}

impl Operator for RuleSequence {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            loop {
                cx.check_cancel()?;
                if self.current.is_none() {
                    let Some((plan, is_result)) = self.pending.pop_front() else { return Ok(None) };
                    // Make the writes of the earlier plans visible. If they have replaced versions
                    // above the snapshot, it still has index entries that match no row.
                    if cx.may_have_seen_newer() {
                        cx.txn.begin_substatement();
                    } else {
                        cx.txn.writes.advance_command();
                    }
                    self.current = Some((plan.open(&self.exec_state), is_result));
                }
                let Some((operator, is_result)) = &mut self.current else { continue };
                match operator.next(cx).await? {
                    Some(batch) if *is_result => return Ok(Some(batch)),
                    Some(_) => {}
                    None => self.current = None,
                }
            }
        })
    }
}

impl Plan for CteScanPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let (table, columns) = (exec_state.find_cte(self.number), self.columns.clone());
        Box::new(CteScan { table, columns, next: 0, demand: ALL_ROWS })
    }
}

impl CteState {
    /// Runs the CTE to completion and discards its remaining rows.
    async fn finish(&mut self, cx: &mut Context<'_>) -> Result<()> {
        while let Some(source) = &mut self.source {
            cx.check_cancel()?;
            if source.next(cx).await?.is_none() {
                self.source = None;
            }
        }
        Ok(())
    }

    /// Returns batch `n`, and runs the source further if necessary.
    async fn batch(&mut self, n: usize, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        while let Some(source) = &mut self.source
            && self.rows.batches() <= n
        {
            match source.next(cx).await? {
                Some(batch) => {
                    let rows = Arc::get_mut(&mut self.rows)
                        .expect("the buffer is not shared while the CTE has a source");
                    rows.push(batch.compact(), cx)?;
                }
                None => self.source = None,
            }
        }
        self.rows.read(n)
    }
}

impl Operator for CteScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            cx.yield_now().await?;
            let mut table = self.table.lock().take().expect("only one operator reads a CTE at a time");
            if let Some(source) = &mut table.source {
                source.set_demand(self.demand);
            }
            let batch = table.batch(self.next, cx).await;
            *self.table.lock() = Some(table);
            self.next += 1;
            let Some(Batch { columns, rows, .. }) = batch? else { return Ok(None) };
            Ok(Some(Batch::new(self.columns.iter().map(|c| columns[*c].clone()).collect(), rows)))
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.demand = rows;
    }
}
