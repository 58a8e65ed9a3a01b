//! The execution context that is passed to every operator call, and the statement's memory account.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_kv::tunable;
use cairn_sql_expr::memo::{EvalMemo, EvalRequest};
use cairn_sql_expr::{EvalContext, Program, ResolvedRoutine, SessionView};
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, interrupt};
use cairn_txn::{CancelToken, Read, Txn};
use parking_lot::Mutex;

use crate::ExecEnv;
use crate::dml::triggers::TriggerCall;
use crate::spill::{RowBuffer, TempSpace};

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
    fn call_function(
        &mut self,
        called: Arc<ResolvedRoutine>,
        args: Vec<Datum>,
    ) -> BoxFuture<'_, Result<Datum>>;

    /// Starts or resumes a call, and returns its next rows. There is at least one if the call is
    /// suspended afterwards.
    fn call_for_rows<'a>(&'a mut self, call: &'a mut RowsCall) -> BoxFuture<'a, Result<RowBuffer>>;

    /// Runs a trigger function and returns its row, or NULL.
    fn fire<'a>(&'a mut self, firing: TriggerCall<'a>) -> BoxFuture<'a, Result<Datum>>;
}

/// A call of a function in FROM, or of a set-returning function.
pub struct RowsCall {
    pub called: Arc<ResolvedRoutine>,
    /// The start of the call takes these.
    pub args: Vec<Datum>,
    /// Whether the call is in FROM, where each field of a composite result becomes a column.
    pub expands: bool,
    /// See [`crate::Operator::set_demand`].
    pub demand: usize,
    /// The session's state of a function that has met the demand and may have more rows.
    pub suspended: Option<Box<dyn Any + Send>>,
}

/// A position in the stack of roles that [`RoutineInvoker::push_role`] has saved.
pub struct RoleMark(pub usize);

/// The state that [`Context::switch_role`] replaced. The default restores nothing.
#[derive(Default)]
pub(crate) struct SavedRole {
    caller: Option<RoleMark>,
    view: Option<Arc<dyn SessionView>>,
}

/// Everything that an operator needs besides its own state.
pub struct Context<'a> {
    pub txn: &'a mut Txn,
    pub node: &'a Arc<ExecEnv>,
    /// Parameters, settings and correlation slots.
    pub eval: &'a mut EvalContext,
    /// The statement's memory account.
    pub memory: &'a MemoryAccount,
    pub isolation: cairn_txn::Isolation,
    /// Set when the statement is canceled.
    pub cancel: &'a CancelToken,
    /// How table and index scans read. It differs from [`Read::PLAIN`] below SKIP LOCKED.
    pub read: Read,
    /// The session that runs user-defined routines, if the plan calls any. The mutex is never
    /// contended; it only makes the context `Sync`.
    pub session: Option<Mutex<&'a mut dyn RoutineInvoker>>,
}

impl Context<'_> {
    /// Returns the context for an input whose scans use `read`.
    pub(crate) fn with_read(&mut self, read: Read) -> Context<'_> {
        let Context { node, memory, isolation, cancel, .. } = *self;
        let session = self.session.as_mut().map(|session| {
            let session: &mut dyn RoutineInvoker = &mut **session.get_mut();
            Mutex::new(session)
        });
        Context { txn: &mut *self.txn, node, eval: &mut *self.eval, memory, isolation, cancel, read, session }
    }

    /// Returns false if no locking read has returned a row that needs a recheck.
    pub(crate) fn may_have_seen_newer(&self) -> bool {
        self.txn.options.rechecks_rows() && self.txn.snapshot.has_read_later()
    }

    /// Returns whether a fragment can read as this context does, and there is another node to send
    /// it to.
    pub(crate) fn may_send_fragments(&self) -> bool {
        self.txn.should_prefetch() && self.read == Read::PLAIN && !self.txn.snapshot.validates_scans()
    }

    /// Allocates `count` consecutive hidden row ids and returns the first.
    pub async fn new_row_ids(&self, count: u64) -> Result<u64> {
        match &self.txn.options.attempt {
            Some(attempt) => Ok(attempt.take_row_ids(count)?),
            None => self.node.new_row_ids(count).await,
        }
    }

    /// Fails once the statement is canceled, has timed out or has exhausted the memory budget.
    pub fn check_cancel(&self) -> Result<()> {
        if self.cancel.is_canceled() {
            return Err(cairn_txn::TxnError::Canceled.into());
        }
        interrupt::check()
    }

    /// Checks for cancellation and yields to other tasks. Call it between batches of work that
    /// never waits otherwise.
    pub async fn yield_now(&self) -> Result<()> {
        self.check_cancel()?;
        if self.eval.session.may_wait() {
            self.node.db().store().env().runtime.yield_now().await;
        }
        Ok(())
    }
}

/// Calls of user-defined routines. The transaction is lent to the session for the duration of a
/// call.
impl Context<'_> {
    fn lend_txn(&mut self) -> Result<&mut dyn RoutineInvoker> {
        let Some(session) = &mut self.session else {
            return Err(SqlError::unsupported("calling a user-defined function in this context"));
        };
        let session = session.get_mut();
        session.exchange(self.txn);
        Ok(&mut **session)
    }

    fn reclaim_txn(&mut self) {
        self.session.as_mut().expect("the transaction was lent to the session").get_mut().exchange(self.txn);
    }

    /// Returns the role that routines run as, or `None` if the statement cannot call any.
    pub(crate) fn current_role(&mut self) -> Option<Oid> {
        Some(self.session.as_mut()?.get_mut().current_role())
    }

    /// Runs routines and built-in functions as `role` until [`Context::restore_role`].
    pub(crate) fn switch_role(&mut self, role: Oid) -> SavedRole {
        let view = self.eval.session.with_role(role);
        let view = view.map(|view| std::mem::replace(&mut self.eval.session, view));
        let caller = self.session.as_mut().and_then(|session| {
            let session = session.get_mut();
            (session.current_role() != role).then(|| session.push_role(role))
        });
        SavedRole { caller, view }
    }

    /// Restores the role that was active before [`Context::switch_role`].
    pub(crate) fn restore_role(&mut self, SavedRole { caller, view }: SavedRole) {
        if let Some(view) = view {
            self.eval.session = view;
        }
        if let Some((session, caller)) = self.session.as_mut().zip(caller) {
            session.get_mut().pop_role(caller);
        }
    }

    /// Calls a function and returns its result.
    pub async fn call(&mut self, called: Arc<ResolvedRoutine>, args: Vec<Datum>) -> Result<Datum> {
        let value = self.lend_txn()?.call_function(called, args).await;
        self.reclaim_txn();
        value
    }

    /// See [`RoutineInvoker::call_for_rows`].
    pub async fn call_for_rows(&mut self, call: &mut RowsCall) -> Result<RowBuffer> {
        let rows = self.lend_txn()?.call_for_rows(call).await;
        self.reclaim_txn();
        rows
    }

    /// Runs a trigger function and returns its result row, or NULL.
    pub async fn fire(&mut self, firing: TriggerCall<'_>) -> Result<Datum> {
        let result = self.lend_txn()?.fire(firing).await;
        self.reclaim_txn();
        result
    }

    /// Evaluates an expression that may call routines or sequence functions.
    pub async fn evaluate(&mut self, program: &Program, row: &[Datum]) -> Result<Datum> {
        match program.calls_routines() || !program.sequences().is_empty() {
            false => program.eval_row(self.eval, row),
            true => self.evaluate_with_calls(program, row).await,
        }
    }

    #[boxed]
    async fn evaluate_with_calls(&mut self, program: &Program, row: &[Datum]) -> Result<Datum> {
        let memo = Arc::new(EvalMemo::default());
        loop {
            // A routine may have used the values that were reserved for the batch.
            self.eval.reserve_sequences(program.sequences(), 1).await?;
            memo.rewind();
            let outer = self.eval.memo.replace(memo.clone());
            let value = program.eval_row(self.eval, row);
            self.eval.memo = outer;
            match memo.take_request() {
                None => return value,
                Some(EvalRequest::Routine(called, args)) => memo.save(self.call(called, args).await?),
                Some(EvalRequest::Subquery { .. }) => {
                    unreachable!("only the Conditional operator evaluates subqueries")
                }
            }
        }
    }

    /// Evaluates several expressions, which may call routines, over a dense batch.
    pub async fn evaluate_all(&mut self, programs: &[Program], batch: &Batch) -> Result<Vec<Arc<Column>>> {
        if !programs.iter().any(Program::calls_routines) {
            return Program::eval_all(programs, self.eval, batch);
        }
        let mut columns: Vec<Column> =
            programs.iter().map(|p| Column::new(p.ty().kind, batch.rows)).collect();
        let mut row = Vec::new();
        for i in 0..batch.rows {
            crate::scan::read_row(batch, i, &mut row);
            for (column, program) in columns.iter_mut().zip(programs) {
                column.push(&self.evaluate(program, &row).await?);
            }
        }
        Ok(columns.into_iter().map(Arc::new).collect())
    }
}

/// Bytes that a state that cannot spill may always use, even if `work_mem` is lower.
pub const MIN_UNSPILLABLE_BYTES: usize = 16 << 20;

/// The memory and temporary file limits of a statement.
///
/// Each sort, hash table and row buffer may use `work_mem` and writes the excess to temporary files
/// ([`spill`](crate::spill)). Data that cannot spill, such as aggregate states or the set of rows
/// that an UPDATE has seen, is charged to this account. If the total exceeds `work_mem`, the
/// statement fails, which protects the node from running out of memory.
#[derive(Debug)]
pub struct MemoryAccount {
    limit: usize,
    used: AtomicUsize,
    space: Arc<TempSpace>,
    temp_file_limit: u64,
}

impl MemoryAccount {
    /// Creates an account with a limit in bytes and no temporary file space.
    pub fn new(limit: usize) -> MemoryAccount {
        MemoryAccount { limit, used: AtomicUsize::new(0), space: Arc::default(), temp_file_limit: 0 }
    }

    /// Allows temporary files, up to `limit` bytes in total for all accounts that share `space`.
    #[must_use]
    pub fn with_temp_files(self, space: Arc<TempSpace>, limit: u64) -> MemoryAccount {
        MemoryAccount { space, temp_file_limit: limit, ..self }
    }

    /// Returns the number of bytes that an operator may use before it spills.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Returns whether an operator that holds `bytes` must spill.
    pub fn should_spill(&self, bytes: usize) -> bool {
        /// Simulations lower this, because their tables fit into the smallest `work_mem`.
        const MAX_UNSPILLED_BYTES: usize = usize::MAX;
        bytes > self.limit || self.temp_file_limit > 0 && bytes > tunable!(MAX_UNSPILLED_BYTES)
    }

    /// Returns the number of bytes for a sort that only saves time. It is lower than
    /// [`MemoryAccount::limit`] if the node is short of memory, so that the statement does not
    /// fail.
    pub fn optional_sort_limit(&self) -> usize {
        use cairn_sql_types::memory::{budget, used};
        /// Such a sort cannot be canceled.
        const MAX_OPTIONAL_SORT_BYTES: usize = 256 << 20;
        self.limit.min(tunable!(MAX_OPTIONAL_SORT_BYTES)).min(budget().saturating_sub(used()) / 16)
    }

    /// Returns the size of each I/O buffer for a spilling operator that needs `count` buffers at
    /// once.
    pub fn buffer_size(&self, count: usize) -> usize {
        (self.limit / (2 * count)).clamp(4 << 10, 256 << 10)
    }

    /// Returns the temporary file account and its limit in bytes.
    pub fn temp_space(&self) -> (Arc<TempSpace>, u64) {
        (self.space.clone(), self.temp_file_limit)
    }

    /// Charges `bytes` of data that cannot spill. Fails with SQLSTATE 53200 if the total exceeds
    /// the limit.
    pub fn reserve(&self, bytes: usize) -> Result<()> {
        let used = self.used.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if used > self.limit {
            return Err(self.out_of_memory(self.limit));
        }
        Ok(())
    }

    /// Fails if a state of `bytes` that cannot spill has grown far beyond `work_mem`. Charges
    /// nothing.
    pub fn check_unspillable(&self, bytes: usize) -> Result<()> {
        let max_bytes = self.limit.max(MIN_UNSPILLABLE_BYTES).saturating_add(self.limit);
        if bytes > max_bytes { Err(self.out_of_memory(max_bytes)) } else { Ok(()) }
    }

    fn out_of_memory(&self, max_bytes: usize) -> SqlError {
        SqlError::new(SqlState::OUT_OF_MEMORY, "out of memory")
            .detail(format!("The statement needs more than the {max_bytes} bytes that work_mem allows."))
            .hint("Raise work_mem for this session, or make the statement handle fewer rows at a time.")
    }

    /// Releases bytes charged by [`MemoryAccount::reserve`].
    pub fn release(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}
