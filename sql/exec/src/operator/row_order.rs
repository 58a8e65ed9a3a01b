//! Preserves PostgreSQL's row-at-a-time evaluation order where a query can observe it.
//!
//! An operator normally evaluates its expressions for a whole batch before the next operator sees
//! a row. That changes results if both use the same sequence, or if a volatile user function reads
//! what another operator writes. Such operators get batches of one row.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::func::Volatility;
use cairn_sql_expr::{Program, Scalar};
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Datum, Oid, Result};

use super::apply::InputReader;
use crate::{Context, ExecState, Operator, Plan};

/// The mutable state that some expressions read or change.
#[derive(Clone, Default)]
pub struct Effects {
    /// Sequences that the expressions name by a constant.
    sequences: Vec<Oid>,
    /// Whether the expressions may access any state, because they call a volatile user-defined
    /// function or choose a sequence at run time.
    pub is_unknown: bool,
}

impl Effects {
    /// Collects the effects of `scalars` and their subexpressions.
    pub fn of<'a>(scalars: impl IntoIterator<Item = &'a Scalar>) -> Effects {
        let mut effects = Effects::default();
        for scalar in scalars {
            scalar.any(&mut |part| {
                effects.add_call(part);
                false
            });
        }
        effects
    }

    fn add_call(&mut self, scalar: &Scalar) {
        match scalar {
            Scalar::Call { function, args, .. }
                if matches!(function.name, "nextval" | "currval" | "lastval" | "setval") =>
            {
                match args.first().and_then(|arg| Program::compile(arg).ok()?.as_const().cloned()) {
                    Some(Datum::Oid(id)) if self.sequences.contains(&id) => {}
                    Some(Datum::Oid(id)) => self.sequences.push(id),
                    _ => self.is_unknown = true,
                }
            }
            Scalar::Routine { called, .. } => {
                self.is_unknown |= called.suspends() && called.volatility() == Volatility::Volatile;
            }
            _ => {}
        }
    }

    /// Adds the effects of other expressions.
    pub fn add(&mut self, other: Effects) {
        self.sequences.extend(other.sequences);
        self.is_unknown |= other.is_unknown;
    }

    /// Returns true if the expressions touch no mutable state.
    pub fn is_empty(&self) -> bool {
        self.sequences.is_empty() && !self.is_unknown
    }

    /// Returns true if results may depend on how evaluations of the two are interleaved.
    pub fn conflicts_with(&self, other: &Effects) -> bool {
        self.is_unknown && !other.is_empty()
            || other.is_unknown && !self.is_empty()
            || self.sequences.iter().any(|id| other.sequences.contains(id))
    }
}

/// Returns the input's rows one at a time, testing each only when the parent requests a row.
pub(crate) struct RowByRowPlan {
    input: Arc<dyn Plan>,
    filter: Option<Arc<Program>>,
}

struct RowByRow {
    input: InputReader,
    filter: Option<Arc<Program>>,
}

impl RowByRowPlan {
    /// Wraps `input`, keeping the rows for which `filter` is true.
    pub(crate) fn new(input: Arc<dyn Plan>, filter: Option<&Scalar>) -> Result<RowByRowPlan> {
        Ok(RowByRowPlan { input, filter: filter.map(Program::compile).transpose()?.map(Arc::new) })
    }
}

impl Plan for RowByRowPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let input = InputReader::new(self.input.open(exec_state), true);
        Box::new(RowByRow { input, filter: self.filter.clone() })
    }
}

impl Operator for RowByRow {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            while let Some(batch) = self.input.next(cx).await? {
                cx.check_cancel()?;
                let Some(filter) = &self.filter else { return Ok(Some(batch)) };
                if !batch.is_empty() && cx.evaluate(filter, &batch.row(0)).await?.as_bool() == Some(true) {
                    return Ok(Some(batch));
                }
            }
            Ok(None)
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.input.set_demand(rows, true);
    }
}
