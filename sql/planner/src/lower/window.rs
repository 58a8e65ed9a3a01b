//! Lowers window functions. Calls with the same partitioning and ordering are computed by one
//! `Window` operator above a sort.

use cairn_sql_catalog::tree::{Call, Expr, Form, Function, Select, Window};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{BuiltinRoutine, lookup_window_function, routine_by_oid};
use cairn_sql_parser::ast::{Frame, FrameBound, FrameExclusion, FrameUnit};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Result, Type};

use super::collation::CollationUse;
use super::hoist::{check_height, evaluate_once};
use super::query::sorted;
use super::{Planner, output_column, stack};
use crate::plan::aggregate::AggregateFunction;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{SortKey, WindowCall, WindowCallee};

/// What [`Planner::aggregate_result`] needs to turn a collation key back into its value.
type Uncollation = Option<(Type, CollationUse)>;

/// The calls of one operator.
struct WindowGroup<'e> {
    partition: Vec<Scalar>,
    order: Vec<SortKey>,
    calls: Vec<(&'e Expr, WindowCall, Uncollation)>,
}

impl Planner<'_> {
    /// Adds the operators for the window functions in `outputs`. Returns true if there are any.
    pub(super) fn compute_windows(
        &mut self,
        plan: &mut Plan,
        select: &Select,
        outputs: &[&Expr],
    ) -> Result<bool> {
        if select.windows.is_empty() {
            return Ok(false);
        }
        let calls = self.uncomputed(outputs, &|part| matches!(part.form, Form::Window { .. }));
        let mut groups: Vec<(&Window, WindowGroup<'_>)> = Vec::new();
        let mut repeated = Vec::new();
        for (n, expr) in calls.iter().enumerate() {
            if let Some(first) =
                calls[..n].iter().find(|first| *first == expr).filter(|_| !self.has_volatile_calls(expr))
            {
                repeated.push((*expr, *first));
                continue;
            }
            let Form::Window { window, .. } = expr.form else { unreachable!("expected a window function") };
            let window = &select.windows[window];
            let known = groups.iter().position(|(other, _)| {
                (&other.partition, &other.order) == (&window.partition, &window.order)
            });
            if known.is_none() {
                groups.push((window, self.window_keys(plan, window)?));
            }
            let (call, original) = self.window_call(plan, expr, window)?;
            let index = known.unwrap_or(groups.len() - 1);
            groups[index].1.calls.push((expr, call, original));
        }
        for (_, WindowGroup { partition, order, calls: own }) in groups {
            let keys = partition.iter().map(ascending).chain(order.iter().cloned()).collect();
            let (mut schema, mut calls) = (plan.schema.clone(), Vec::new());
            for (expr, call, original) in own {
                let value =
                    self.aggregate_result(Scalar::Column { index: schema.len(), ty: call.ty }, original);
                self.level().set_computed(expr, false, value);
                let name = match &call.function {
                    WindowCallee::Aggregate(function) => function.name,
                    WindowCallee::UserAggregate(function) => &function.desc.name,
                    WindowCallee::Function(function) => function.name,
                };
                schema.push(output_column(name, call.ty));
                calls.push(call);
            }
            stack(plan, |input| Plan {
                op: Op::Window { input: Box::new(sorted(input, keys)), partition, order, calls },
                schema,
            });
            check_height(plan)?;
        }
        for (expr, first) in repeated {
            let value = self.scalar(first)?;
            self.level().set_computed(expr, false, value);
        }
        Ok(!calls.is_empty())
    }

    fn window_keys<'e>(&mut self, plan: &mut Plan, window: &Window) -> Result<WindowGroup<'e>> {
        let keys: Vec<&Expr> = window.partition.iter().chain(&window.order).collect();
        self.compute_sets(plan, &keys)?;
        let mut values = self.values_over(plan, keys)?;
        // The sort and the operator must see the same values.
        values.iter_mut().for_each(|value| evaluate_once(plan, value));
        let order = window
            .order
            .iter()
            .zip(values.split_off(window.partition.len()))
            .map(|(key, value)| self.sort_key(key, value));
        let partition = window
            .partition
            .iter()
            .zip(values)
            .map(|(key, value)| self.collate_key(value, CollationUse::Order, key.position));
        Ok(WindowGroup {
            partition: partition.collect::<Result<_>>()?,
            order: order.collect::<Result<_>>()?,
            calls: Vec::new(),
        })
    }

    /// Lowers a call. Also returns what [`Planner::aggregate_result`] needs.
    fn window_call(
        &mut self,
        plan: &mut Plan,
        expr: &Expr,
        window: &Window,
    ) -> Result<(WindowCall, Uncollation)> {
        let mut frame = match &window.frame {
            Some(frame) => frame.try_map(|offset| {
                if self.has_volatile_calls(offset) {
                    self.evaluated_once(offset)
                } else {
                    self.scalar(offset)
                }
            })?,
            None => default_frame(),
        };
        self.hoist(plan, frame.offsets_mut())?;
        if let Some(Call { function: Function::BuiltIn(oid), .. }) = expr.form.call()
            && let Some(BuiltinRoutine::Window(function)) = routine_by_oid(*oid)
        {
            let args = self.values_over(plan, &expr.args)?;
            return Ok((
                WindowCall {
                    function: WindowCallee::Function(function),
                    args,
                    filter: None,
                    frame,
                    ty: expr.ty,
                },
                None,
            ));
        }
        let mut call = self.aggregate_inputs(expr)?;
        self.hoist_inputs(plan, std::iter::once(&mut call))?;
        let original = self.collate_aggregate(&mut call)?;
        let function = match call.function {
            AggregateFunction::BuiltIn(function) => WindowCallee::Aggregate(function),
            AggregateFunction::UserDefined(function)
                if function.final_modifies_state(!matches!(frame.start, FrameBound::Unbounded)) =>
            {
                let message = format!(
                    "aggregate function {} does not support use as a window function",
                    self.binder.format_routine_signature(&function.desc)
                );
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            AggregateFunction::UserDefined(function) => WindowCallee::UserAggregate(function),
        };
        Ok((WindowCall { function, args: call.args, filter: call.filter, frame, ty: call.ty }, original))
    }
}

/// Returns the frame of a window without a frame clause.
pub(super) fn default_frame() -> Frame<Scalar> {
    Frame {
        unit: FrameUnit::Range,
        start: FrameBound::Unbounded,
        end: FrameBound::CurrentRow,
        exclusion: FrameExclusion::NoOthers,
        is_between: false,
        position: 0,
    }
}

/// Appends the column `name(arg) OVER (PARTITION BY partition)` to a plan, and returns a reference
/// to it. The function must return the type of its argument.
pub(super) fn append_window_value(plan: &mut Plan, partition: &[Scalar], name: &str, arg: Scalar) -> Scalar {
    let function = lookup_window_function(name).iter().find(|function| function.args.len() == 1);
    let function = WindowCallee::Function(function.expect("the function takes one argument"));
    let (index, ty, mut schema) = (plan.schema.len(), arg.ty(), plan.schema.clone());
    schema.push(output_column(name, ty));
    let calls = vec![WindowCall { function, args: vec![arg], filter: None, frame: default_frame(), ty }];
    let (keys, partition) = (partition.iter().map(ascending).collect(), partition.to_vec());
    stack(plan, |input| Plan {
        op: Op::Window { input: Box::new(sorted(input, keys)), partition, order: Vec::new(), calls },
        schema,
    });
    Scalar::Column { index, ty }
}

fn ascending(expr: &Scalar) -> SortKey {
    SortKey { expr: expr.clone(), descending: false, nulls_first: false }
}
