//! What operators are given at every call.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use cairn_kv::seam::BoxFuture;
use cairn_txn::{CancelToken, Txn};
use parking_lot::Mutex;

use super::spill::{Buffer, TempSpace};
use super::triggers::Firing;
use crate::batch::{Batch, Column};
use crate::exec::ExecEnv;
use crate::expr::course::{Course, Wanted};
use crate::expr::{Called, EvalContext, Program, SessionView};
use crate::interrupt;
use crate::types::{Datum, Oid};
use crate::{Result, SqlError, SqlState};

/// Runs user-defined routines and triggers for the executor. The session implements it.
pub trait RoutineInvoker: Send {
    /// Swaps `txn` with the session's transaction. Called before and after each routine call.
    fn exchange(&mut self, txn: &mut Txn);

    /// Returns the role whose privileges apply.
    fn current_role(&mut self) -> Oid;

    /// Switches to `role` until the result is passed to [`RoutineInvoker::pop_role`].
    fn push_role(&mut self, role: Oid) -> RoleMark;

    /// Restores the role that was active when `mark` was returned.
    fn pop_role(&mut self, mark: RoleMark);

    /// Calls a function and returns its value.
    fn call_function(&mut self, called: Arc<Called>, args: Vec<Datum>) -> BoxFuture<'_, Result<Datum>>;

    /// Calls a function and returns its rows. If `expands` is set, each field of a composite result
    /// becomes a column.
    fn call_for_rows(
        &mut self,
        called: Arc<Called>,
        args: Vec<Datum>,
        expands: bool,
    ) -> BoxFuture<'_, Result<Buffer>>;

    /// Runs a trigger function and returns its row, or NULL.
    fn fire<'a>(&'a mut self, firing: Firing<'a>) -> BoxFuture<'a, Result<Datum>>;
}

/// A position in the stack of roles that [`RoutineInvoker::push_role`] has saved.
pub struct RoleMark(pub usize);

/// The state that [`Context::act_as`] replaced. The default restores nothing.
#[derive(Default)]
pub(super) struct SavedRole {
    caller: Option<RoleMark>,
    view: Option<Arc<dyn SessionView>>,
}

/// Surroundings of a running plan.
pub struct Context<'a> {
    /// The transaction.
    pub txn: &'a mut Txn,
    /// The node.
    pub node: &'a Arc<ExecEnv>,
    /// Parameters, settings, outer rows.
    pub eval: &'a mut EvalContext,
    /// The statement's memory.
    pub memory: &'a Memory,
    /// The transaction's isolation level.
    pub isolation: cairn_txn::Isolation,
    /// Set when the statement is to end.
    pub cancel: &'a CancelToken,
    /// What users' routines run on, where the plan calls some. The lock is never waited for: it lets a context be shared.
    pub session: Option<Mutex<&'a mut dyn RoutineInvoker>>,
}

impl Context<'_> {
    /// Fails once the statement is canceled, has timed out or has exhausted the memory budget.
    pub fn check_cancel(&self) -> Result<()> {
        if self.cancel.is_canceled() {
            return Err(cairn_txn::TxnError::Canceled.into());
        }
        interrupt::check()
    }

    /// Lets others run, between batches of work that does not wait by itself, and fails once the
    /// statement is canceled.
    pub async fn breathe(&self) -> Result<()> {
        self.check_cancel()?;
        self.node.db().store().env().runtime.yield_now().await;
        Ok(())
    }
}

/// Users' routines, for which the session has the transaction while they run.
impl Context<'_> {
    fn lend(&mut self) -> Result<&mut dyn RoutineInvoker> {
        let Some(session) = &mut self.session else {
            return Err(SqlError::unsupported("a call of a user's function here"));
        };
        let session = session.get_mut();
        session.exchange(self.txn);
        Ok(&mut **session)
    }

    fn take_back(&mut self) {
        self.session.as_mut().expect("it was lent to it").get_mut().exchange(self.txn);
    }

    /// Returns the role that routines run as, or `None` if the statement cannot call any.
    pub(super) fn current_role(&mut self) -> Option<Oid> {
        Some(self.session.as_mut()?.get_mut().current_role())
    }

    /// Runs routines and built-in functions as `role` until [`Context::act_again`].
    pub(super) fn act_as(&mut self, role: Oid) -> SavedRole {
        let view = self.eval.session.with_role(role);
        let view = view.map(|view| std::mem::replace(&mut self.eval.session, view));
        let caller = self.session.as_mut().and_then(|session| {
            let session = session.get_mut();
            (session.current_role() != role).then(|| session.push_role(role))
        });
        SavedRole { caller, view }
    }

    /// Restores the role that was active before [`Context::act_as`].
    pub(super) fn act_again(&mut self, SavedRole { caller, view }: SavedRole) {
        if let Some(view) = view {
            self.eval.session = view;
        }
        if let Some((session, caller)) = self.session.as_mut().zip(caller) {
            session.get_mut().pop_role(caller);
        }
    }

    /// The value of a function.
    pub async fn call(&mut self, called: Arc<Called>, args: Vec<Datum>) -> Result<Datum> {
        let value = self.lend()?.call_function(called, args).await;
        self.take_back();
        value
    }

    /// The rows of a function; `expands`: each of its columns is one here.
    pub async fn call_for_rows(
        &mut self,
        called: Arc<Called>,
        args: Vec<Datum>,
        expands: bool,
    ) -> Result<Buffer> {
        let rows = self.lend()?.call_for_rows(called, args, expands).await;
        self.take_back();
        rows
    }

    /// Runs a trigger; returns the row that it returns, or NULL.
    pub async fn fire(&mut self, firing: Firing<'_>) -> Result<Datum> {
        let returned = self.lend()?.fire(firing).await;
        self.take_back();
        returned
    }

    /// The value of an expression that may call routines.
    pub async fn evaluate(&mut self, program: &Program, row: &[Datum]) -> Result<Datum> {
        match program.calls_routines() || !program.sequences().is_empty() {
            false => program.eval_row(self.eval, row),
            true => Box::pin(self.evaluate_calling(program, row)).await,
        }
    }

    async fn evaluate_calling(&mut self, program: &Program, row: &[Datum]) -> Result<Datum> {
        let course = Arc::new(Course::default());
        loop {
            // A routine may have used the values that were reserved for the batch.
            self.eval.reserve_sequences(program.sequences(), 1).await?;
            course.begin();
            let outer = self.eval.course.replace(course.clone());
            let value = program.eval_row(self.eval, row);
            self.eval.course = outer;
            match course.wanted() {
                None => return value,
                Some(Wanted::Routine(called, args)) => course.meet(self.call(called, args).await?),
                Some(Wanted::Subquery { .. }) => unreachable!("only Conditional has subqueries"),
            }
        }
    }

    /// The values of several expressions that may call routines, for a dense batch.
    pub async fn evaluate_all(&mut self, programs: &[Program], batch: &Batch) -> Result<Vec<Arc<Column>>> {
        if !programs.iter().any(Program::calls_routines) {
            return Program::eval_all(programs, self.eval, batch);
        }
        let mut columns: Vec<Column> =
            programs.iter().map(|p| Column::new(p.ty().kind, batch.rows)).collect();
        let mut row = Vec::new();
        for i in 0..batch.rows {
            super::scan::read_row(batch, i, &mut row);
            for (column, program) in columns.iter_mut().zip(programs) {
                column.push(&self.evaluate(program, &row).await?);
            }
        }
        Ok(columns.into_iter().map(Arc::new).collect())
    }
}

/// What a state that cannot spill may hold in any case, be it more than an operator may.
pub const SMALL: usize = 16 << 20;

/// What a statement may hold of memory and of disk.
///
/// Every sort, hash and buffer of rows may hold `work_mem`, and puts the rest into temporary files
/// ([`spill`](super::spill)). What cannot go there (the state of a group, the rows that an UPDATE has seen) is
/// accounted for here: operators fail where it would pass `work_mem`, rather than take the node down.
#[derive(Debug)]
pub struct Memory {
    limit: usize,
    used: AtomicUsize,
    space: Arc<TempSpace>,
    temp_file_limit: u64,
}

impl Memory {
    /// An account with a limit, in bytes, and no temporary files.
    pub fn new(limit: usize) -> Memory {
        Memory { limit, used: AtomicUsize::new(0), space: Arc::default(), temp_file_limit: 0 }
    }

    /// The same with temporary files: at most `limit` bytes of all that share `space`.
    #[must_use]
    pub fn with_files(self, space: Arc<TempSpace>, limit: u64) -> Memory {
        Memory { space, temp_file_limit: limit, ..self }
    }

    /// Bytes that an operator may hold before it spills.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Bytes that each of `count` buffers may hold which an operator that spills needs at once.
    pub fn piece(&self, count: usize) -> usize {
        (self.limit / (2 * count)).clamp(4 << 10, 256 << 10)
    }

    /// Where temporary files are accounted for, and how many bytes they may have.
    pub fn temporary(&self) -> (Arc<TempSpace>, u64) {
        (self.space.clone(), self.temp_file_limit)
    }

    /// Accounts for `bytes` more that cannot spill; 53200 when they are too many.
    pub fn take(&self, bytes: usize) -> Result<()> {
        let used = self.used.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if used > self.limit {
            return Err(self.exhausted(self.limit));
        }
        Ok(())
    }

    /// Fails where a state that cannot spill has grown far beyond what an operator may hold.
    pub fn bound(&self, bytes: usize) -> Result<()> {
        let room = self.limit.max(SMALL).saturating_add(self.limit);
        if bytes > room { Err(self.exhausted(room)) } else { Ok(()) }
    }

    fn exhausted(&self, room: usize) -> SqlError {
        SqlError::new(SqlState::OUT_OF_MEMORY, "out of memory")
            .detail(format!("The statement needs more than the {room} bytes that work_mem allows."))
            .hint("Raise work_mem for this session, or make the statement handle fewer rows at a time.")
    }

    /// Gives `bytes` back.
    pub fn give(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}
