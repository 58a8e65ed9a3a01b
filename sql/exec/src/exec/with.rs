//! Tables of WITH: computed once, as far as they are read, whoever reads them how often.
//!
//! An execution of a `With` makes the tables' states anew; what reads them finds them by number in what it is
//! opened with. A subquery that runs for each row and has a WITH of its own has new tables each time. The rows that do
//! not fit into memory are in a temporary file.
//!
//! Tables that change rows run to their end, when the statement itself is through. All parts of it see what was there
//! before; what others have written already they only hear of where keys are taken, and none changes a row again. Foreign
//! keys look at everything together.

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_kv::seam::BoxFuture;
use parking_lot::Mutex;

use super::references::Links;
use super::spill::Buffer;
use super::writer::{WriteState, Writes};
use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::Result;
use crate::batch::Batch;
use crate::plan::physical::Turn;

/// Tables and what reads them.
pub struct WithPlan {
    /// Tables by number, each after those that it reads, and when they are computed.
    pub tables: Vec<(usize, PlanRef, Turn)>,
    /// What reads them.
    pub input: PlanRef,
    /// Foreign keys.
    pub links: Option<Arc<Links>>,
}

/// A look at one of the tables.
pub struct TableOfWithPlan {
    /// Which.
    pub number: usize,
    /// Positions in its output.
    pub columns: Arc<[usize]>,
}

/// The tables in reach of a step, innermost first.
pub struct Tables {
    number: usize,
    table: Shared,
    outer: Option<Arc<Tables>>,
}

/// A table's rows as far as they have been read. Whoever reads on has it for himself meanwhile: the steps of an
/// execution run one at a time, and no table reads itself.
type Shared = Arc<Mutex<Option<Box<Table>>>>;

struct Table {
    /// Where more rows come from, if they do.
    source: Option<Box<dyn Operator>>,
    /// Shared only where there is no source.
    rows: Arc<Buffer>,
}

/// A statement that changes rows in its WITH.
struct Changing {
    input: Box<dyn Operator>,
    /// What has to run to its end.
    tables: Vec<Shared>,
    writes: Writes,
    links: Option<Arc<Links>>,
}

/// What a statement and rules do, each to its end, and seeing what those before it have done.
struct InTurn {
    /// What has not begun, and whether its rows are the statement's.
    rest: VecDeque<(PlanRef, bool)>,
    current: Option<(Box<dyn Operator>, bool)>,
    meters: Meters,
}

struct TableOfWith {
    table: Shared,
    columns: Arc<[usize]>,
    next: usize,
}

impl Meters {
    fn with_table(&self, number: usize, plan: &PlanRef) -> Meters {
        self.with(
            number,
            Table { source: Some(plan.open(self)), rows: Arc::new(Buffer::new(plan.kinds().clone())) },
        )
    }

    /// For operators that read these rows as table `number`.
    pub fn with_rows(&self, number: usize, rows: Arc<Buffer>) -> Meters {
        self.with(number, Table { source: None, rows })
    }

    fn with(&self, number: usize, table: Table) -> Meters {
        let table = Arc::new(Mutex::new(Some(Box::new(table))));
        let tables = Tables { number, table, outer: self.tables.clone() };
        Meters { tables: Some(Arc::new(tables)), ..self.clone() }
    }

    fn table(&self, number: usize) -> Shared {
        let mut tables = self.tables.as_deref();
        while let Some(Tables { number: n, table, outer }) = tables {
            if *n == number {
                return table.clone();
            }
            tables = outer.as_deref();
        }
        panic!("what reads a table of WITH stands below it");
    }
}

impl Plan for WithPlan {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        let steps = |wanted: Turn| self.tables.iter().filter(move |(_, _, turn)| *turn == wanted);
        if steps(Turn::Before).chain(steps(Turn::After)).next().is_some() {
            let mut rest: Vec<(PlanRef, bool)> =
                steps(Turn::Before).map(|(_, plan, _)| (plan.clone(), false)).collect();
            rest.push((self.input.clone(), true));
            rest.extend(steps(Turn::After).map(|(_, plan, _)| (plan.clone(), false)));
            return Box::new(InTurn { rest: rest.into(), current: None, meters: meters.clone() });
        }
        let mut within = meters.clone();
        let changes = steps(Turn::Together).next().is_some();
        if changes {
            within.writes = Some(Writes::new(WriteState::shared()));
        }
        let mut tables = Vec::new();
        for (number, plan, turn) in &self.tables {
            within = within.with_table(*number, plan);
            tables.extend((*turn == Turn::Together).then(|| within.table(*number)));
        }
        let input = self.input.open(&within);
        match within.writes {
            Some(writes) if changes => {
                Box::new(Changing { input, tables, writes, links: self.links.clone() })
            }
            _ => input,
        }
    }
}

impl Operator for Changing {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if let Some(batch) = self.input.next(cx).await? {
                return Ok(Some(batch));
            }
            // The last one first: it may read those before it.
            while let Some(shared) = self.tables.pop() {
                let mut table = shared.lock().take().expect("nobody else is reading");
                let finished = table.finish(cx).await;
                *shared.lock() = Some(table);
                finished?;
            }
            let mut state = self.writes.take();
            state.finish(cx, self.links.as_ref()).await?;
            self.writes.put(state);
            Ok(None)
        })
    }
}

impl Operator for InTurn {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            loop {
                cx.check_cancel()?;
                if self.current.is_none() {
                    let Some((plan, answers)) = self.rest.pop_front() else { return Ok(None) };
                    // It sees what those before it have done.
                    cx.txn.step();
                    self.current = Some((plan.open(&self.meters), answers));
                }
                let Some((operator, answers)) = &mut self.current else { continue };
                match operator.next(cx).await? {
                    Some(batch) if *answers => return Ok(Some(batch)),
                    Some(_) => {}
                    None => self.current = None,
                }
            }
        })
    }
}

impl Plan for TableOfWithPlan {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        let (table, columns) = (meters.table(self.number), self.columns.clone());
        Box::new(TableOfWith { table, columns, next: 0 })
    }
}

impl Table {
    /// Runs it to its end, though nobody wants its rows any more.
    async fn finish(&mut self, cx: &mut Context<'_>) -> Result<()> {
        while let Some(source) = &mut self.source {
            cx.check_cancel()?;
            if source.next(cx).await?.is_none() {
                self.source = None;
            }
        }
        Ok(())
    }

    /// Batch `n` of the table.
    async fn batch(&mut self, n: usize, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        while let Some(source) = &mut self.source
            && self.rows.batches() <= n
        {
            match source.next(cx).await? {
                Some(batch) => {
                    let rows = Arc::get_mut(&mut self.rows).expect("they are shared without a source only");
                    rows.push(batch.compact(), cx)?;
                }
                None => self.source = None,
            }
        }
        self.rows.read(n)
    }
}

impl Operator for TableOfWith {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            cx.breathe().await?;
            let mut table = self.table.lock().take().expect("nobody else is reading");
            let batch = table.batch(self.next, cx).await;
            *self.table.lock() = Some(table);
            self.next += 1;
            let Some(Batch { columns, rows, .. }) = batch? else { return Ok(None) };
            Ok(Some(Batch::new(self.columns.iter().map(|c| columns[*c].clone()).collect(), rows)))
        })
    }
}
