//! Parallel hash aggregation.
//!
//! A worker groups the rows of one morsel and evaluates their arguments. If an aggregate's states
//! can be merged without changing its result, the worker also computes partial states. The leader
//! maps the morsel's groups to its own, and merges the states or consumes the arguments. It does so
//! in input order, so the results and the order of the groups are those of serial execution.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_kv::tunable;
use cairn_sql_expr::func::aggregate::{Accumulator, AggregateKind};
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Result, Type, TypeKind, interrupt};

use super::state::{AggregateImpl, GroupStates};
use super::{AggregateInput, AggregatePlan, Aggregation, CompiledAggregate};
use crate::Context;
use crate::parallel::morsel::{MORSEL_BYTES, MorselMap};
use crate::row_hash::{RowHashTable, hash_rows};

/// Average rows per group from which merging a state is cheaper than consuming the arguments.
const MIN_ROWS_TO_MERGE: usize = 64;

/// Average rows per group below which the leader would repeat most of a worker's hashing.
const MIN_ROWS_TO_GROUP: usize = 3;

/// A morsel and its partial result.
struct AggregatedMorsel {
    /// The leader needs the rows if it has started to spill.
    batches: Vec<Batch>,
    /// `None` if the keys or arguments take much more memory than the rows.
    partial: Option<PartialGroups>,
}

struct PartialGroups {
    rows: usize,
    /// Empty without GROUP BY.
    keys: RowHashTable,
    /// One entry per aggregate call. Group numbers refer to `keys`.
    calls: Vec<PartialCall>,
}

enum PartialCall {
    States(Box<dyn Accumulator>),
    Arguments(Vec<AggregateInput>),
}

impl Aggregation {
    /// Consumes input with workers for as long as that helps. Returns true if the input has ended.
    #[boxed]
    pub(super) async fn consume_in_parallel(&mut self, cx: &mut Context<'_>) -> Result<bool> {
        let plan = self.plan.clone();
        // Counting rows is cheaper than handing them over.
        let is_trivial = plan.keys.is_empty()
            && plan.calls.iter().all(|call| call.args.is_empty() && call.filter.is_none());
        if !plan.is_pure
            || is_trivial
            || self.spill.is_some()
            || self.groups.len() * MIN_ROWS_TO_GROUP > self.rows
        {
            return Ok(false);
        }
        let morsels = MorselMap::new(cx, move |morsel, eval| {
            let batches: Vec<Batch> = morsel.iter().cloned().map(Batch::compact).collect();
            Ok(AggregatedMorsel { partial: aggregate_morsel(&plan, &batches, eval)?, batches })
        });
        let Some(mut morsels) = morsels else { return Ok(false) };
        while let Some(AggregatedMorsel { batches, partial }) = morsels.next(&mut *self.input, cx).await? {
            match partial.filter(|_| self.spill.is_none()) {
                Some(partial) => self.merge(partial, cx).await?,
                None => {
                    morsels.stop_reading();
                    for batch in batches {
                        self.consume(batch, cx).await?;
                    }
                }
            }
        }
        Ok(morsels.is_input_done())
    }

    async fn merge(
        &mut self,
        PartialGroups { rows, keys, calls }: PartialGroups,
        cx: &mut Context<'_>,
    ) -> Result<()> {
        let own_group: Vec<usize> =
            if self.plan.keys.is_empty() { vec![0] } else { self.groups.add_all(&keys)? };
        for (state, call) in self.states.iter_mut().zip(calls) {
            state.groups.resize(self.groups.len().max(1));
            match call {
                PartialCall::States(partial) => {
                    let GroupStates::BuiltIn(total) = &mut state.groups else {
                        unreachable!("only built-in aggregates have partial states")
                    };
                    let merge =
                        |(group, own): (usize, &usize)| total.merge(*own, &partial.partial_state(group));
                    interrupt::catch(|| own_group.iter().enumerate().try_for_each(merge))?;
                }
                PartialCall::Arguments(inputs) => {
                    for mut input in inputs {
                        input.0.iter_mut().for_each(|group| *group = own_group[*group as usize] as u32);
                        state.consume(input, cx).await?;
                    }
                }
            }
        }
        self.rows += rows;
        self.check_memory(cx)
    }
}

/// Aggregates dense batches. Returns `None` if the result would take too much memory.
fn aggregate_morsel(
    plan: &AggregatePlan,
    batches: &[Batch],
    eval: &EvalContext,
) -> Result<Option<PartialGroups>> {
    let max_bytes = MORSEL_BYTES + 2 * batches.iter().map(Batch::memory).sum::<usize>();
    let kinds: Vec<TypeKind> = plan.keys.iter().map(|key| key.ty().kind).collect();
    let mut keys = RowHashTable::new(&kinds);
    let mut groups_of = vec![Vec::new(); batches.len()];
    for (batch, group_of) in batches.iter().zip(&mut groups_of).filter(|_| !kinds.is_empty()) {
        let columns = Program::eval_all(&plan.keys, eval, batch)?;
        let columns: Vec<&Column> = columns.iter().map(Arc::as_ref).collect();
        let hashes = hash_rows(&columns, batch.rows)?;
        *group_of = keys.number_rows(&columns, &hashes)?;
        if keys.memory() > max_bytes {
            return Ok(None);
        }
    }
    let (rows, groups) = (batches.iter().map(Batch::len).sum::<usize>(), keys.len().max(1));
    let (mut calls, mut bytes) = (Vec::with_capacity(plan.calls.len()), 0);
    for call in &plan.calls {
        let mut partial =
            match mergeable_states(call).filter(|_| groups * tunable!(MIN_ROWS_TO_MERGE) <= rows) {
                Some(mut states) => {
                    states.resize(groups);
                    PartialCall::States(states)
                }
                None => PartialCall::Arguments(Vec::new()),
            };
        for (batch, group_of) in batches.iter().zip(&groups_of) {
            let (group_of, args, rows) = call.evaluate_input(batch, group_of, eval)?;
            let columns: Vec<&Column> = args.iter().map(Arc::as_ref).collect();
            match &mut partial {
                _ if rows == 0 => {}
                PartialCall::States(states) if group_of.is_empty() => {
                    states.update_group(eval, &columns, rows, 0)?
                }
                PartialCall::States(states) => states.update(eval, &columns, &group_of)?,
                PartialCall::Arguments(inputs) => {
                    bytes += size_of_val(&group_of[..])
                        + columns.iter().map(|column| column.memory()).sum::<usize>();
                    inputs.push((group_of, args, rows));
                }
            }
            if bytes > max_bytes {
                return Ok(None);
            }
        }
        calls.push(partial);
    }
    Ok(Some(PartialGroups { rows, keys, calls }))
}

/// Returns empty states for a call whose result does not depend on how its input is divided. Sums
/// of floating-point numbers do, through rounding.
fn mergeable_states(call: &CompiledAggregate) -> Option<Box<dyn Accumulator>> {
    use AggregateKind::{Avg, BoolAnd, BoolOr, Count, Max, Min, Sum};
    let AggregateImpl::BuiltIn(function) = &call.function else { return None };
    let is_exact = match function.kind {
        Count | Min | Max | BoolAnd | BoolOr => true,
        Sum | Avg => matches!(function.result, TypeKind::Int8 | TypeKind::Numeric),
        _ => false,
    };
    let types: Vec<Type> = call.args.iter().map(Program::ty).collect();
    (is_exact && !call.distinct && call.order.is_empty()).then(|| function.accumulator(&types, &[]))
}
