//! Two-stage aggregation of a table scan.
//!
//! The first stage aggregates each chunk of rows, at the leaseholder or on the gateway. The second
//! is an ordinary aggregation of those results: it sums counts, for example, and an average becomes
//! a sum and a count. Only SQL values cross the network, so the transition states can differ
//! between releases. Aggregates whose result would depend on the chunks, such as floating-point
//! sums, are not split.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_expr::func::aggregate::AggregateKind;
use cairn_sql_expr::func::{Aggregate, CastMethod, cast, lookup_aggregate, operator_between};
use cairn_sql_expr::{Program, Scalar};
use cairn_sql_planner::plan::access::AccessPlan;
use cairn_sql_planner::plan::aggregate::AggregateFunction;
use cairn_sql_planner::plan::physical::{AggregateCall, Node, Op};
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Datum, Result, Type, TypeKind};
use cairn_txn::leaseholder::commands::read::CHUNK_ROWS;
use parking_lot::Mutex;

use super::fragment::{Evaluator, PartialAggregate, ScanFragment};
use super::{FragmentClient, remote_span};
use crate::aggregate::AggregatePlan;
use crate::compile::compile_aggregate_call;
use crate::scan::index_cursor::IndexCursor;
use crate::scan::runtime_filter::RuntimeFilter;
use crate::statistics::scans::ScanCounter;
use crate::{Context, ExecState, Operator, Plan, PlanRef};

/// An aggregation that runs in two stages if this node lacks a replica of some of its rows.
struct TwoStagePlan {
    single_stage: Arc<dyn Plan>,
    /// The node numbers of the aggregation's input, down to the scan.
    input_numbers: std::ops::RangeInclusive<usize>,
    access: AccessPlan,
    /// The first stage.
    fragment: ScanFragment,
    /// The second stage has one call for each of the first.
    final_calls: Vec<AggregateCall>,
    /// The output columns, over those of the second stage.
    results: Vec<Scalar>,
    is_sorted: bool,
}

/// Chooses the number of stages at its first call.
struct StageChooser {
    plan: Arc<TwoStagePlan>,
    state: ExecState,
    chosen: Option<Box<dyn Operator>>,
    /// Runtime filters that arrived before the choice.
    filters: Vec<RuntimeFilter>,
}

struct FirstStage {
    cursor: IndexCursor,
    client: FragmentClient,
    evaluator: Evaluator,
    counter: ScanCounter,
}

struct SecondStage {
    groups: Box<dyn Operator>,
    results: Vec<Program>,
}

/// Passes an operator to a plan that is opened only once.
struct OpenedInput(Mutex<Option<FirstStage>>);

/// Returns `plan`, the compiled `node` with the given number, with a two-stage alternative if it is
/// a suitable aggregation.
pub(crate) fn with_pushdown(plan: Arc<dyn Plan>, node: &Node, number: usize) -> Arc<dyn Plan> {
    match TwoStagePlan::new(&plan, node, number) {
        Some(two_stage) => Arc::new(Arc::new(two_stage)),
        None => plan,
    }
}

impl TwoStagePlan {
    fn new(single_stage: &Arc<dyn Plan>, node: &Node, number: usize) -> Option<TwoStagePlan> {
        let Op::Aggregate { input, keys, calls, empty_sets, is_sorted, .. } = &node.op else { return None };
        let (scan, projection) = match &input.op {
            Op::Project { input, exprs } if !exprs.iter().any(Scalar::is_volatile) => (input, Some(exprs)),
            _ => (input, None),
        };
        let Op::TableScan { table, access, columns, filter, limit: None, .. } = &scan.op else { return None };
        let access = AccessPlan::new(access)
            .ok()
            .filter(|access| access.search().is_none() && empty_sets.is_empty())?;
        let over_scan =
            |scalar: &mut Scalar| projection.into_iter().for_each(|exprs| scalar.substitute(exprs));
        let mut fragment = ScanFragment::new(table, access.index, columns, filter.as_ref());
        (fragment.outputs, fragment.aggregates) = (keys.clone(), Some(Vec::new()));
        fragment.outputs.iter_mut().for_each(over_scan);
        let mut plan = TwoStagePlan {
            single_stage: single_stage.clone(),
            input_numbers: number + 1..=number + 1 + usize::from(projection.is_some()),
            access,
            fragment,
            final_calls: Vec::new(),
            results: keys
                .iter()
                .enumerate()
                .map(|(index, key)| Scalar::Column { index, ty: key.ty() })
                .collect(),
            is_sorted: *is_sorted,
        };
        for mut call in calls.iter().cloned() {
            call.scalars_mut().for_each(over_scan);
            let result = plan.split(&call)?;
            plan.results.push(result);
        }
        Some(plan)
    }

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
        let index = self.fragment.outputs.len() + self.final_calls.len();
        let partial = PartialAggregate {
            function: first,
            args: call.args.clone(),
            filter: call.filter.clone(),
            ty: partial_type,
        };
        self.fragment.aggregates.get_or_insert_default().push(partial);
        self.final_calls.push(AggregateCall {
            function: AggregateFunction::BuiltIn(second),
            args: vec![Scalar::Column { index, ty: partial_type }],
            distinct: false,
            order: Vec::new(),
            filter: None,
            ty,
        });
        Scalar::Column { index, ty }
    }

    /// Returns `None` if pushdown does not apply to this execution.
    fn first_stage(&self, cx: &Context<'_>) -> Option<FirstStage> {
        let table = &self.fragment.table;
        let (start, end) = table.storage_of(&table.indexes[self.access.index]).bounds();
        if !cx.txn.may_send_fragments(&start, &end) {
            return None;
        }
        let cursor = IndexCursor::open(&self.access, &TableLayout::new(table), cx.eval, &[]).ok()?;
        if cursor.entries_in_buckets().is_none() {
            remote_span(&cursor, cx.txn)?;
        }
        let client = FragmentClient::new(&self.fragment, cx.eval)?;
        let evaluator = Evaluator::new(&self.fragment, cx.eval)?;
        Some(FirstStage { cursor, client, evaluator, counter: ScanCounter::new(table, &self.access) })
    }

    fn choose(&self, cx: &Context<'_>, state: &ExecState) -> Result<Box<dyn Operator>> {
        let Some(first) = self.first_stage(cx) else { return Ok(self.single_stage.open(state)) };
        first.counter.add(cx.node, 1, 0);
        // EXPLAIN ANALYZE shows the results of the first stage as the rows of the input nodes.
        let (mut numbers, kinds) = (self.input_numbers.clone(), Arc::from(self.fragment.kinds()));
        let number = numbers.next_back().expect("the input has a scan");
        let scan = PlanRef { plan: Arc::new(OpenedInput(Mutex::new(Some(first)))), number, kinds };
        let input = numbers.fold(scan, |input, number| PlanRef {
            kinds: input.kinds.clone(),
            plan: Arc::new(input),
            number,
        });
        let second = Arc::new(AggregatePlan {
            input,
            keys: Program::compile_all(&self.results[..self.fragment.outputs.len()])?,
            calls: self.final_calls.iter().map(compile_aggregate_call).collect::<Result<_>>()?,
            totals: Vec::new(),
            is_sorted: self.is_sorted,
            is_pure: false,
        });
        Ok(Box::new(SecondStage {
            groups: second.open(state),
            results: Program::compile_all(&self.results)?,
        }))
    }
}

fn overload(name: &str, argument: TypeKind) -> Option<&'static Aggregate> {
    lookup_aggregate(name).iter().copied().find(|function| function.args == [argument])
}

impl Plan for Arc<TwoStagePlan> {
    fn open(&self, state: &ExecState) -> Box<dyn Operator> {
        Box::new(StageChooser { plan: self.clone(), state: state.clone(), chosen: None, filters: Vec::new() })
    }
}

impl Plan for OpenedInput {
    fn open(&self, _: &ExecState) -> Box<dyn Operator> {
        Box::new(self.0.lock().take().expect("an aggregation opens its input once"))
    }
}

impl Operator for StageChooser {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        match self.chosen.take().map_or_else(|| self.plan.choose(cx, &self.state), Ok) {
            Ok(mut chosen) => {
                self.filters.drain(..).for_each(|filter| chosen.push_runtime_filter(&filter));
                self.chosen.insert(chosen).next(cx)
            }
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }

    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        self.filters.push(filter.clone());
    }
}

impl Operator for FirstStage {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            loop {
                let remote = self.client.next(cx, &mut self.cursor, &self.counter).await?;
                if remote.is_some() || self.cursor.is_done() {
                    return Ok(remote);
                }
                let mut chunk = self.evaluator.start_chunk();
                self.cursor.expect_entries(CHUNK_ROWS as u32);
                self.cursor.visit(cx, &mut |key, value| chunk.add(key, value)).await?;
                self.counter.add(cx.node, 0, chunk.rows());
                chunk.load(cx.txn, cx.eval).await?;
                let groups = self.evaluator.finish_chunk(chunk, cx.eval)?;
                if !groups.is_empty() {
                    return Ok(Some(groups));
                }
            }
        })
    }
}

impl Operator for SecondStage {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let Some(groups) = self.groups.next(cx).await?.map(Batch::compact) else { return Ok(None) };
            Ok(Some(Batch::new(Program::eval_all(&self.results, cx.eval, &groups)?, groups.rows)))
        })
    }
}
