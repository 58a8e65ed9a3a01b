//! Computes values that are constant during a statement, before its plan starts.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::{Program, Scalar};
use cairn_sql_types::Result;
use cairn_sql_types::batch::Batch;

use crate::{Context, ExecState, Operator, Plan, PlanRef};

struct InitialSlotsPlan {
    input: Arc<dyn Plan>,
    slots: Arc<[(usize, Program)]>,
}

struct InitialSlots {
    input: Box<dyn Operator>,
    /// `None` once the slots are set.
    slots: Option<Arc<[(usize, Program)]>>,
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
        Box::new(InitialSlots { input: self.input.open(exec_state), slots: Some(self.slots.clone()) })
    }
}

impl Operator for InitialSlots {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if let Some(slots) = self.slots.take() {
                for (slot, program) in slots.iter() {
                    let value = cx.evaluate(program, &[]).await?;
                    cx.eval.outer[*slot] = value;
                }
            }
            self.input.next(cx).await
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.input.set_demand(rows);
    }
}
