//! Append and MergeAppend, which combine the rows of several inputs. Used for inheritance trees,
//! partitioned tables and UNION ALL.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_planner::plan::choice::PruningPlan;
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Result, TypeKind};

use super::sort::SortColumn;
use super::sorted_merge::SortedMerge;
use crate::scan::runtime_filter::RuntimeFilter;
use crate::{ALL_ROWS, Context, ExecState, Operator, Plan, PlanRef};

/// Concatenates or merges several inputs.
pub struct AppendPlan {
    pub inputs: Vec<PlanRef>,
    /// The sort order of every input, which the merge preserves. If empty, the inputs are
    /// concatenated.
    pub order: Arc<[SortColumn]>,
    /// Run-time partition pruning, which selects the inputs to read.
    pub pruning: Option<Arc<PruningPlan>>,
    /// Types of the columns.
    pub kinds: Arc<[TypeKind]>,
}

/// Inputs that have not been opened yet.
struct PendingInputs {
    inputs: std::vec::IntoIter<PlanRef>,
    pruning: Option<Arc<PruningPlan>>,
    exec_state: ExecState,
    /// Runtime filters to pass to each input when it is opened.
    runtime_filters: Vec<RuntimeFilter>,
    /// See [`Operator::prefer_key_order`].
    prefers_key_order: bool,
}

struct Append {
    pending: PendingInputs,
    current: Option<Box<dyn Operator>>,
    demand: usize,
}

/// Merges sorted inputs and preserves their order.
struct MergeAppend {
    pending: PendingInputs,
    kinds: Arc<[TypeKind]>,
    order: Arc<[SortColumn]>,
    merge: Option<SortedMerge>,
}

impl Plan for AppendPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let pending = PendingInputs {
            inputs: self.inputs.clone().into_iter(),
            pruning: self.pruning.clone(),
            exec_state: exec_state.clone(),
            runtime_filters: Vec::new(),
            prefers_key_order: false,
        };
        if self.order.is_empty() {
            return Box::new(Append { pending, current: None, demand: ALL_ROWS });
        }
        Box::new(MergeAppend { pending, kinds: self.kinds.clone(), order: self.order.clone(), merge: None })
    }
}

impl PendingInputs {
    /// Opens the next input, or returns `None` if there are no more. The first call performs
    /// partition pruning.
    fn open_next(&mut self, cx: &Context<'_>) -> Result<Option<Box<dyn Operator>>> {
        if let Some(pruning) = self.pruning.take() {
            let inputs = self.inputs.as_slice();
            let remaining: Vec<PlanRef> =
                pruning.surviving_inputs(cx.eval)?.into_iter().map(|n| inputs[n].clone()).collect();
            self.inputs = remaining.into_iter();
        }
        let Some(input) = self.inputs.next() else { return Ok(None) };
        let mut input = input.open(&self.exec_state);
        self.runtime_filters.iter().for_each(|filter| input.push_runtime_filter(filter));
        if self.prefers_key_order {
            input.prefer_key_order();
        }
        Ok(Some(input))
    }
}

impl Operator for Append {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            loop {
                if let Some(input) = &mut self.current {
                    input.set_demand(self.demand);
                    if let Some(batch) = input.next(cx).await? {
                        return Ok(Some(batch));
                    }
                }
                self.current = self.pending.open_next(cx)?;
                if self.current.is_none() {
                    return Ok(None);
                }
            }
        })
    }

    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        self.pending.runtime_filters.push(filter.clone());
    }

    fn prefer_key_order(&mut self) {
        self.pending.prefers_key_order = true;
    }

    fn set_demand(&mut self, rows: usize) {
        self.demand = rows;
    }
}

impl Operator for MergeAppend {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if self.merge.is_none() {
                let mut inputs = Vec::new();
                while let Some(input) = self.pending.open_next(cx)? {
                    inputs.push(input);
                }
                self.merge = Some(SortedMerge::new(inputs, &self.kinds, &self.order, cx).await?);
            }
            self.merge.as_mut().expect("the merge was initialized above").next(cx).await
        })
    }

    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        self.pending.runtime_filters.push(filter.clone());
    }
}
