//! Users' functions that a schema change calls, for the rows that it looks at or writes anew.

use std::sync::Arc;

use cairn_txn::Txn;

use super::{Ddl, SchemaChanges};
use crate::exec::RoutineInvoker;
use crate::expr::course::{Course, Wanted};
use crate::expr::{Called, EvalContext, Program};
use crate::types::Datum;
use crate::{Result, SqlError};

/// Runs user-defined functions for a schema change. The session implements it.
pub trait DdlRoutineInvoker: RoutineInvoker {
    /// Swaps `txn` and `changes` with the session's. Called before and after each function call.
    fn exchange_with(&mut self, txn: &mut Txn, changes: &mut SchemaChanges);
}

impl Ddl<'_> {
    /// The value of an expression that may call users' functions.
    pub(super) async fn evaluate(&mut self, program: &Program, row: &[Datum]) -> Result<Datum> {
        if !program.calls_routines() && program.sequences().is_empty() {
            return program.eval_row(self.eval, row);
        }
        let course = Arc::new(Course::default());
        let eval = EvalContext { course: Some(course.clone()), ..self.eval.clone() };
        loop {
            eval.reserve_sequences(program.sequences(), 1).await?;
            course.begin();
            let value = program.eval_row(&eval, row);
            match course.wanted() {
                None => return value,
                Some(Wanted::Routine(called, args)) => course.meet(self.call(called, args).await?),
                Some(Wanted::Subquery { .. }) => unreachable!("only Conditional has subqueries"),
            }
        }
    }

    /// It runs on the session, which has the transaction and its changes meanwhile.
    async fn call(&mut self, called: Arc<Called>, args: Vec<Datum>) -> Result<Datum> {
        let Some(session) = &mut self.session else {
            return Err(SqlError::unsupported("a call of a user's function here"));
        };
        let session = session.get_mut();
        session.exchange_with(self.txn, self.changes);
        let value = session.call_function(called, args).await;
        session.exchange_with(self.txn, self.changes);
        value
    }
}
