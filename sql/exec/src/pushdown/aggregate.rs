//! Two-stage aggregation.
//!
//! The first stage aggregates the rows of a fragment, at a leaseholder or on the gateway. The
//! second is an ordinary aggregation of those results: it sums counts, for example, and an average
//! becomes a sum and a count. Only SQL values cross the network, so the transition states can
//! differ between releases. Aggregates whose result would depend on the division of the rows, such
//! as floating-point sums, are not split.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_kv::tunable;
use cairn_sql_expr::func::aggregate::{Accumulator, AggregateKind};
use cairn_sql_expr::func::{Aggregate, CastMethod, cast, lookup_aggregate, operator_between};
use cairn_sql_expr::{EvalContext, Program, Scalar};
use cairn_sql_planner::plan::aggregate::AggregateFunction;
use cairn_sql_planner::plan::physical::AggregateCall;
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Datum, Result, Type, TypeKind, interrupt};

use crate::aggregate::AggregatePlan;
use crate::compile::compile_aggregate_call;
use crate::operator::sort::{SortColumn, SortKeyProgram, SortPlan};
use crate::row_hash::{RowHashTable, hash_rows};
use crate::{Context, ExecState, Operator, Plan, PlanRef};

/// The first stage returns its groups and starts afresh once it has this many, or they have this
/// many bytes of keys.
const MAX_GROUPS: usize = 4_096;
const MAX_KEY_BYTES: usize = 512 << 10;

/// The first stage. Its result is the keys followed by the calls.
#[derive(Clone, Default)]
pub(super) struct FirstStage {
    pub keys: Vec<Scalar>,
    pub calls: Vec<PartialAggregate>,
}

#[derive(Clone)]
pub(super) struct PartialAggregate {
    pub function: &'static Aggregate,
    pub args: Vec<Scalar>,
    pub filter: Option<Scalar>,
    pub ty: Type,
}

pub(super) struct SecondStage {
    key_count: usize,
    /// One for each call of the first stage.
    calls: Vec<AggregateCall>,
    /// The output columns, over the keys and `calls`.
    results: Vec<Scalar>,
    is_sorted: bool,
    /// If not empty, the results of the first stage are sorted like this first.
    pub order: Vec<SortColumn>,
}

/// Runs a first stage.
pub(super) struct PartialAggregation {
    /// `None` at its end.
    input: Option<Box<dyn Operator>>,
    keys: Vec<Program>,
    calls: Vec<CompiledPartial>,
}

struct CompiledPartial {
    function: &'static Aggregate,
    args: Vec<Program>,
    filter: Option<Program>,
    kind: TypeKind,
}

struct FinalAggregation {
    groups: Box<dyn Operator>,
    results: Vec<Program>,
}

impl FirstStage {
    /// Returns the types of the result columns.
    pub fn kinds(&self) -> Vec<TypeKind> {
        self.keys.iter().map(|key| key.ty().kind).chain(self.calls.iter().map(|call| call.ty.kind)).collect()
    }
}

impl SecondStage {
    /// Returns the stages of an aggregation, or `None` if a call cannot be split.
    pub fn split(
        keys: &[Scalar],
        calls: &[AggregateCall],
        is_sorted: bool,
    ) -> Option<(FirstStage, SecondStage)> {
        let results =
            keys.iter().enumerate().map(|(index, key)| Scalar::Column { index, ty: key.ty() }).collect();
        let mut stages = Stages {
            first: FirstStage { keys: keys.to_vec(), calls: Vec::new() },
            second: SecondStage {
                key_count: keys.len(),
                calls: Vec::new(),
                results,
                is_sorted,
                order: Vec::new(),
            },
        };
        for call in calls {
            let result = stages.split(call)?;
            stages.second.results.push(result);
        }
        Some((stages.first, stages.second))
    }

    /// Returns the operator that aggregates the results of the first stage.
    pub fn open(&self, mut input: PlanRef) -> Result<Box<dyn Operator>> {
        let keys = &self.results[..self.key_count];
        if !self.order.is_empty() {
            let key = |&SortColumn { index, descending, nulls_first }: &SortColumn| {
                Ok(SortKeyProgram { program: Program::compile(&keys[index])?, descending, nulls_first })
            };
            let keys = self.order.iter().map(key).collect::<Result<_>>()?;
            input.plan = Arc::new(SortPlan { input: input.clone(), keys, limit: None });
        }
        let plan = Arc::new(AggregatePlan {
            input,
            keys: Program::compile_all(keys)?,
            calls: self.calls.iter().map(compile_aggregate_call).collect::<Result<_>>()?,
            totals: Vec::new(),
            is_sorted: self.is_sorted,
            is_pure: false,
        });
        let groups = plan.open(&ExecState::default());
        Ok(Box::new(FinalAggregation { groups, results: Program::compile_all(&self.results)? }))
    }
}

struct Stages {
    first: FirstStage,
    second: SecondStage,
}

impl Stages {
    /// Adds the stages for `call`, and returns its result over the columns of the second stage.
    fn split(&mut self, call: &AggregateCall) -> Option<Scalar> {
        use AggregateKind::{Avg, BoolAnd, BoolOr, Count, Max, Min, Sum};
        let AggregateFunction::BuiltIn(function) = call.function else { return None };
        if call.distinct || !call.order.is_empty() {
            return None;
        }
        let apply = |function, args| Scalar::Call { function, args, ty: call.ty, position: usize::MAX };
        match (function.kind, function.result) {
            (Min | Max | BoolAnd | BoolOr, _) => {
                Some(self.add_stages(call, (function, call.ty), (function, call.ty)))
            }
            (Sum, TypeKind::Numeric) => self.add_sum(call, function),
            (Count | Sum, TypeKind::Int8) => {
                let CastMethod::Call(narrow) = cast(TypeKind::Numeric, TypeKind::Int8)?.method else {
                    return None;
                };
                let total = apply(narrow, vec![self.add_sum(call, function)?]);
                let if_empty = if function.kind == Count { Datum::Int8(0) } else { Datum::Null };
                Some(Scalar::Coalesce {
                    args: vec![total, Scalar::constant(if_empty, TypeKind::Int8)],
                    ty: call.ty,
                })
            }
            (Avg, TypeKind::Numeric) => {
                let sum = self.add_sum(call, overload("sum", function.args[0])?)?;
                let count = self.add_sum(call, overload("count", TypeKind::Any)?)?;
                // If the count is 0, the sum is NULL.
                Some(apply(operator_between("/", TypeKind::Numeric)?, vec![sum, count]))
            }
            _ => None,
        }
    }

    /// Adds a first stage whose results the second stage sums as `numeric`.
    fn add_sum(&mut self, call: &AggregateCall, first: &'static Aggregate) -> Option<Scalar> {
        let second = overload("sum", first.result)?;
        Some(self.add_stages(call, (first, Type::new(first.result)), (second, Type::new(second.result))))
    }

    /// Adds a function and its result type to each stage, and returns the second one's column.
    fn add_stages(
        &mut self,
        call: &AggregateCall,
        (first, partial_type): (&'static Aggregate, Type),
        (second, ty): (&'static Aggregate, Type),
    ) -> Scalar {
        let index = self.first.keys.len() + self.first.calls.len();
        let partial = PartialAggregate {
            function: first,
            args: call.args.clone(),
            filter: call.filter.clone(),
            ty: partial_type,
        };
        self.first.calls.push(partial);
        self.second.calls.push(AggregateCall {
            function: AggregateFunction::BuiltIn(second),
            args: vec![Scalar::Column { index, ty: partial_type }],
            distinct: false,
            order: Vec::new(),
            filter: None,
            ty,
        });
        Scalar::Column { index, ty }
    }
}

fn overload(name: &str, argument: TypeKind) -> Option<&'static Aggregate> {
    lookup_aggregate(name).iter().copied().find(|function| function.args == [argument])
}

impl PartialAggregation {
    pub fn new(stage: &FirstStage, input: Box<dyn Operator>) -> Result<PartialAggregation> {
        let compile = |call: &PartialAggregate| {
            let (args, filter) =
                (Program::compile_all(&call.args)?, call.filter.as_ref().map(Program::compile));
            Ok(CompiledPartial {
                function: call.function,
                args,
                filter: filter.transpose()?,
                kind: call.ty.kind,
            })
        };
        let calls = stage.calls.iter().map(compile).collect::<Result<_>>()?;
        Ok(PartialAggregation { input: Some(input), keys: Program::compile_all(&stage.keys)?, calls })
    }
}

impl Operator for PartialAggregation {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let key_kinds: Vec<TypeKind> = self.keys.iter().map(|key| key.ty().kind).collect();
            let (mut groups, mut count) = (RowHashTable::new(&key_kinds), 0);
            let mut states: Vec<_> = self.calls.iter().map(CompiledPartial::accumulator).collect();
            while let Some(input) = self
                .input
                .as_mut()
                .filter(|_| count < tunable!(MAX_GROUPS) && groups.memory() < MAX_KEY_BYTES)
            {
                let Some(rows) = input.next(cx).await?.map(Batch::compact) else {
                    self.input = None;
                    break;
                };
                if rows.is_empty() {
                    continue;
                }
                let mut group_of = vec![0; rows.rows];
                if !self.keys.is_empty() {
                    let keys = Program::eval_all(&self.keys, cx.eval, &rows)?;
                    let keys: Vec<&Column> = keys.iter().map(Arc::as_ref).collect();
                    group_of = groups.number_rows(&keys, &hash_rows(&keys, rows.rows)?)?;
                }
                count = groups.len().max(1);
                for (call, states) in self.calls.iter().zip(&mut states) {
                    states.resize(count);
                    interrupt::catch(|| call.update(&mut **states, &rows, &group_of, cx.eval))?;
                }
            }
            if count == 0 {
                return Ok(None);
            }
            let mut columns: Vec<Arc<Column>> = groups.columns.into_iter().map(Arc::new).collect();
            for (call, states) in self.calls.iter().zip(&mut states) {
                let mut results = Column::new(call.kind, count);
                for group in 0..count {
                    results.push(&states.finish(group)?);
                }
                columns.push(Arc::new(results));
            }
            Ok(Some(Batch::new(columns, count)))
        })
    }
}

impl CompiledPartial {
    fn accumulator(&self) -> Box<dyn Accumulator> {
        self.function.accumulator(&self.args.iter().map(Program::ty).collect::<Vec<_>>(), &[])
    }

    /// Adds the dense `rows` to their groups, which `group_of` has.
    fn update(
        &self,
        states: &mut dyn Accumulator,
        rows: &Batch,
        group_of: &[u32],
        eval: &EvalContext,
    ) -> Result<()> {
        let mut rows = rows.clone();
        if let Some(filter) = &self.filter {
            filter.filter(eval, &mut rows)?;
        }
        if rows.is_empty() {
            return Ok(());
        }
        let group_of: Vec<u32> = (0..rows.len()).map(|row| group_of[rows.physical(row)]).collect();
        let args = Program::eval_all(&self.args, eval, &rows.compact())?;
        states.update(eval, &args.iter().map(Arc::as_ref).collect::<Vec<_>>(), &group_of)
    }
}

impl Operator for FinalAggregation {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let Some(groups) = self.groups.next(cx).await?.map(Batch::compact) else { return Ok(None) };
            Ok(Some(Batch::new(Program::eval_all(&self.results, cx.eval, &groups)?, groups.rows)))
        })
    }
}
