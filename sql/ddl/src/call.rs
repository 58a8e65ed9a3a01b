//! Evaluates expressions that call user-defined functions while DDL validates or rewrites rows.

use std::sync::Arc;

use cairn_sql_exec::RoutineInvoker;
use cairn_sql_expr::memo::{EvalMemo, EvalRequest};
use cairn_sql_expr::{EvalContext, Program, ResolvedRoutine};
use cairn_sql_types::{Datum, Result, SqlError};
use cairn_txn::Txn;

use crate::{Ddl, SchemaChanges};

/// Runs user-defined functions for a schema change. The session implements it.
pub trait DdlRoutineInvoker: RoutineInvoker {
    /// Swaps `txn` and `changes` with the session's. Called before and after each function call.
    fn exchange_with(&mut self, txn: &mut Txn, changes: &mut SchemaChanges);
}

impl Ddl<'_> {
    /// Evaluates an expression that may call user-defined functions or use sequences.
    pub(crate) async fn evaluate(&mut self, program: &Program, row: &[Datum]) -> Result<Datum> {
        if !program.calls_routines() && program.sequences().is_empty() {
            return program.eval_row(self.eval, row);
        }
        let memo = Arc::new(EvalMemo::default());
        let eval = EvalContext { memo: Some(memo.clone()), ..self.eval.clone() };
        loop {
            eval.reserve_sequences(program.sequences(), 1).await?;
            memo.rewind();
            let value = program.eval_row(&eval, row);
            match memo.take_request() {
                None => return value,
                Some(EvalRequest::Routine(routine, args)) => memo.save(self.call(routine, args).await?),
                Some(EvalRequest::Subquery { .. }) => unreachable!("only Conditional has subqueries"),
            }
        }
    }

    /// Calls a user-defined function on the session. The transaction and its catalog changes are
    /// lent to the session for the call.
    async fn call(&mut self, routine: Arc<ResolvedRoutine>, args: Vec<Datum>) -> Result<Datum> {
        let Some(session) = &mut self.session else {
            return Err(SqlError::unsupported("calling a user-defined function in this context"));
        };
        let session = session.get_mut();
        session.exchange_with(self.txn, self.changes);
        let value = session.call_function(routine, args).await;
        session.exchange_with(self.txn, self.changes);
        value
    }
}
