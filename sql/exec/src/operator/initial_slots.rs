//! Computes values that are constant during a statement, before its plan starts. A cursor computes
//! them again when its role or settings have changed. As in PostgreSQL, that affects its filters,
//! but not the bounds of an index scan that has begun.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::{Program, Scalar, SessionView};
use cairn_sql_types::Result;
use cairn_sql_types::batch::Batch;

use crate::{Context, ExecState, Operator, Plan, PlanRef};

struct InitialSlotsPlan {
    input: Arc<dyn Plan>,
    slots: Arc<[(usize, Program)]>,
}

struct InitialSlots {
    input: Box<dyn Operator>,
    slots: Arc<[(usize, Program)]>,
    /// The session for which the slots are set.
    session: Option<Arc<dyn SessionView>>,
}

impl PlanRef {
    /// Returns a plan that first stores the value of each expression in its slot of the execution
    /// context. The expressions may call user-defined functions.
    pub fn with_initial_slots(mut self, slots: &[(usize, Scalar)]) -> Result<PlanRef> {
        if !slots.is_empty() {
            let slots = crate::compile::compile_slots(slots)?.into();
            self.plan = Arc::new(InitialSlotsPlan { input: self.plan, slots });
        }
        Ok(self)
    }
}

impl Plan for InitialSlotsPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        Box::new(InitialSlots {
            input: self.input.open(exec_state),
            slots: self.slots.clone(),
            session: None,
        })
    }
}

impl Operator for InitialSlots {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if !self.session.as_ref().is_some_and(|session| Arc::ptr_eq(session, &cx.eval.session)) {
                for (slot, program) in self.slots.iter() {
                    let value = cx.evaluate(program, &[]).await?;
                    cx.eval.outer[*slot] = value;
                }
                self.session = Some(cx.eval.session.clone());
            }
            self.input.next(cx).await
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.input.set_demand(rows);
    }
}
