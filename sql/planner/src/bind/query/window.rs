//! Binds window function calls, window definitions and frames.
//!
//! A call becomes a pending column. Calls with the same partitioning and ordering are later
//! computed by one `Window` operator above a sort.

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::lookup_window_function;
use cairn_sql_parser::ast::{
    self, CastContext, Frame, FrameBound, FrameExclusion, FrameUnit, FunctionCall, Ident, Window,
};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Repr, Type, TypeKind};

use crate::bind::Binder;
use crate::bind::collation::CollationUse;
use crate::bind::expr::coerce::{arg_types, select_candidate};
use crate::bind::expr::polymorphic::{infer_polymorphic, resolve_polymorphic, result_type};
use crate::bind::scope::{Clause, PENDING_BASE, PendingSource};
use crate::plan::aggregate::AggregateFunction;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{SortKey, WindowCall, WindowCallee};

/// Window function calls that share a partitioning and an ordering.
pub(crate) struct WindowGroup {
    pub partition: Vec<Scalar>,
    pub order: Vec<SortKey>,
    pub calls: Vec<WindowCall>,
}

fn windowing_error(message: String, position: usize) -> SqlError {
    SqlError::new(SqlState::WINDOWING_ERROR, message).at(position)
}

/// Resolves a WINDOW clause. Each window includes what it inherits from an earlier one.
pub(crate) fn resolve_window_clause(windows: &[(Ident, Window)]) -> Result<Vec<(String, Window)>> {
    let mut known: Vec<(String, Window)> = Vec::with_capacity(windows.len());
    for (name, window) in windows {
        if known.iter().any(|(other, _)| *other == name.name) {
            return Err(windowing_error(
                format!("window \"{}\" is already defined", name.name),
                window.position,
            ));
        }
        let window = resolve_window(window, &known)?;
        known.push((name.name.clone(), window));
    }
    Ok(known)
}

/// Merges a window definition with the named window that it refers to.
fn resolve_window(window: &Window, known: &[(String, Window)]) -> Result<Window> {
    let Some(Ident { name, .. }) = &window.base else { return Ok(window.clone()) };
    let Some((_, base)) = known.iter().find(|(other, _)| other == name) else {
        let message = format!("window \"{name}\" does not exist");
        return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message).at(window.position));
    };
    if window.is_base {
        return Ok(base.clone());
    }
    let overridden = [
        (!window.partition_by.is_empty(), "PARTITION BY"),
        (!window.order_by.is_empty() && !base.order_by.is_empty(), "ORDER BY"),
    ];
    if let Some((_, clause)) = overridden.iter().find(|(is_given, _)| *is_given) {
        let message = format!("cannot override {clause} clause of window \"{name}\"");
        return Err(windowing_error(message, window.position));
    }
    if base.frame.is_some() {
        let message = format!("cannot copy window \"{name}\" because it has a frame clause");
        let error = windowing_error(message, window.position);
        let is_copy = window.order_by.is_empty() && window.frame.is_none();
        return Err(if is_copy { error.hint("Omit the parentheses in this OVER clause.") } else { error });
    }
    let mut window = window.clone();
    window.partition_by.clone_from(&base.partition_by);
    if window.order_by.is_empty() {
        window.order_by.clone_from(&base.order_by);
    }
    window.base = None;
    Ok(window)
}

/// Returns the type of a RANGE frame offset for a sort column of type `kind`, or `None` if offsets
/// are not supported.
fn range_offset_type(kind: TypeKind) -> Option<TypeKind> {
    Some(match kind.repr() {
        Repr::Int2 | Repr::Int4 | Repr::Int8 => TypeKind::Int8,
        Repr::Float4 | Repr::Float8 => TypeKind::Float8,
        Repr::Numeric => TypeKind::Numeric,
        Repr::Date | Repr::Time | Repr::Timestamp | Repr::TimestampTz | Repr::Interval => TypeKind::Interval,
        _ => return None,
    })
}

impl Binder<'_> {
    /// Binds a call with OVER as a pending column, which is computed after filtering and grouping.
    pub(crate) fn bind_window_call(
        &mut self,
        call: &FunctionCall,
        window: &Window,
        position: usize,
    ) -> Result<Scalar> {
        self.check_window_allowed(position)?;
        let name = call.name.name.as_str();
        let is_builtin = call.name.schema.as_deref().is_none_or(|schema| schema == "pg_catalog");
        let is_window = is_builtin && !lookup_window_function(name).is_empty();
        let has_aggregate = call.syntax.is_some()
            || !self.builtin_aggregates(call, name).is_empty()
            || !self.aggregates_named(call).is_empty();
        if has_aggregate && call.within_group {
            let message = format!("OVER is not supported for ordered-set aggregate {name}");
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(position));
        }
        let srf_count = self.srf_count;
        let args = self.inside_window("window function calls cannot be nested", |binder| {
            let args = binder.bind_call_arguments(call)?;
            let filter = call.filter.as_ref().map(|f| binder.bind_condition(f, "FILTER")).transpose()?;
            Ok((args, filter))
        })?;
        if self.srf_count != srf_count {
            let message = "window function calls cannot contain set-returning function calls";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                .hint("You might be able to move the set-returning function into a LATERAL FROM item.")
                .at(position));
        }
        let (args, filter) = args;
        let mut original = None;
        let (function, args, ty) = if is_window && (args.is_empty() || !has_aggregate) {
            self.resolve_window_function(name, args, position)?
        } else if has_aggregate {
            let mut chosen = self.resolve_aggregate(call, args, position)?;
            original = self.collate_aggregate(&mut chosen, false)?;
            let function = match chosen.function {
                AggregateFunction::BuiltIn(function) => WindowCallee::Aggregate(function),
                AggregateFunction::UserDefined(function) => WindowCallee::UserAggregate(function),
            };
            (function, chosen.args, chosen.ty)
        } else {
            // If the function does not exist at all, report that instead.
            self.call_by_name(name, args, position)?;
            let message =
                format!("OVER specified, but {name} is not a window function nor an aggregate function");
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).at(position));
        };
        let is_function = matches!(function, WindowCallee::Function(_));
        let unsupported_clauses = [
            (call.distinct, "DISTINCT is not implemented for window functions"),
            (!call.order_by.is_empty(), "aggregate ORDER BY is not implemented for window functions"),
            (is_function && filter.is_some(), "FILTER is not implemented for non-aggregate window functions"),
        ];
        if let Some((_, message)) = unsupported_clauses.iter().find(|(given, _)| *given) {
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, *message).at(position));
        }
        let window = resolve_window(window, &self.level().windows)?;
        let (partition, order, frame) = self.bind_window(&window)?;
        if let WindowCallee::UserAggregate(function) = &function
            && function.final_modifies_state(!matches!(frame.start, FrameBound::Unbounded))
        {
            let shown = self.format_routine_signature(&function.desc);
            let message = format!("aggregate function {shown} does not support use as a window function");
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let call = WindowCall { function, args, filter, frame, ty };
        let value = self.add_pending(PendingSource::Window { partition, order, call }, name.to_owned(), ty);
        Ok(self.aggregate_result(value, original))
    }

    /// Fails if the current clause does not allow window functions.
    fn check_window_allowed(&mut self, position: usize) -> Result<()> {
        let Some(level) = self.levels.last() else {
            return Err(windowing_error("window functions are not allowed here".into(), position));
        };
        if let Some(message) = level.in_window {
            return Err(windowing_error(message.into(), position));
        }
        // They are allowed in the same places as set-returning functions, except GROUP BY.
        match level.clause {
            Clause::Grouped if level.allows_srfs => Ok(()),
            Clause::AggregateArgument => {
                let message = "aggregate function calls cannot contain window function calls";
                Err(SqlError::new(SqlState::GROUPING_ERROR, message).at(position))
            }
            Clause::Grouped => {
                Err(windowing_error("window functions are not allowed in HAVING".into(), position))
            }
            Clause::Other(clause) => {
                Err(windowing_error(format!("window functions are not allowed in {clause}"), position))
            }
        }
    }

    /// Runs `bind` for a part of a window function call. Nested window functions fail with
    /// `message`.
    fn inside_window<T>(
        &mut self,
        message: &'static str,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let before = self.level().in_window.replace(message);
        let bound = bind(self);
        self.level().in_window = before;
        bound
    }

    /// Resolves a window function that is not an aggregate.
    fn resolve_window_function(
        &mut self,
        name: &str,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<(WindowCallee, Vec<Scalar>, Type)> {
        let given = arg_types(&args);
        let mut candidates = lookup_window_function(name).to_vec();
        candidates.retain(|function| function.args.len() == given.len());
        let signatures: Vec<Vec<TypeKind>> = candidates.iter().map(|f| f.args.to_vec()).collect();
        let Ok(Some(chosen)) = select_candidate(&signatures, &given, self.user_casts()) else {
            return Err(self.undefined_function(name, &args, position));
        };
        let function = candidates[chosen];
        let collation = self.input_collation(&args)?;
        let element = infer_polymorphic(function.args, &given);
        let args = args.into_iter().zip(function.args).map(|((arg, at), to)| {
            let to = resolve_polymorphic(*to, element);
            let to = if to.kind == arg.ty().kind { arg.ty() } else { to };
            self.coerce_in_query(arg, to, CastContext::Implicit, at)
        });
        let args = args.collect::<Result<Vec<_>>>()?;
        let ty = result_type(function.result, element, position)?.with_collation(collation);
        Ok((WindowCallee::Function(function), args, ty))
    }

    /// Binds a window's partitioning, ordering and frame.
    pub(crate) fn bind_window(
        &mut self,
        window: &Window,
    ) -> Result<(Vec<Scalar>, Vec<SortKey>, Frame<Scalar>)> {
        self.inside_window("window functions are not allowed in window definitions", |binder| {
            let mut partition = Vec::with_capacity(window.partition_by.len());
            for expr in &window.partition_by {
                let value = binder.bind_expr(expr)?;
                let value = binder.check_groupable(value, expr.position)?;
                partition.push(binder.collate_key(value, CollationUse::Order, expr.position)?);
            }
            let mut order = Vec::with_capacity(window.order_by.len());
            for item in &window.order_by {
                let value = binder.bind_expr(&item.expr)?;
                order.push(binder.sort_key(value, item)?);
            }
            let frame = binder.bind_frame(window, &order)?;
            Ok((partition, order, frame))
        })
    }

    fn bind_frame(&mut self, window: &Window, order: &[SortKey]) -> Result<Frame<Scalar>> {
        let Some(frame) = &window.frame else {
            return Ok(Frame {
                unit: FrameUnit::Range,
                start: FrameBound::Unbounded,
                end: FrameBound::CurrentRow,
                exclusion: FrameExclusion::NoOthers,
                is_between: false,
                position: window.position,
            });
        };
        if frame.unit == FrameUnit::Groups && order.is_empty() {
            return Err(windowing_error("GROUPS mode requires an ORDER BY clause".into(), window.position));
        }
        if frame.unit == FrameUnit::Range && order.len() != 1 && frame.offsets().next().is_some() {
            let message = "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column";
            return Err(windowing_error(message.into(), window.position));
        }
        frame.try_map(|expr| self.bind_frame_offset(expr, frame.unit, order))
    }

    fn bind_frame_offset(&mut self, expr: &ast::Expr, unit: FrameUnit, order: &[SortKey]) -> Result<Scalar> {
        let word = unit.keyword();
        let clause = match unit {
            FrameUnit::Rows => "window ROWS",
            FrameUnit::Range => "window RANGE",
            FrameUnit::Groups => "window GROUPS",
        };
        let before = std::mem::replace(&mut self.level().clause, Clause::Other(clause));
        let value = self.bind_expr(expr);
        self.level().clause = before;
        let value = value?;
        if value.any(&mut |s| matches!(s, Scalar::Column { index, .. } if *index < PENDING_BASE)) {
            let message = format!("argument of {word} must not contain variables");
            return Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message).at(expr.position));
        }
        if unit != FrameUnit::Range {
            return self.coerce_clause_argument(value, TypeKind::Int8, word, expr.position);
        }
        let column = order[0].expr.ty().kind;
        let unsupported = |rest: String| {
            let message =
                format!("RANGE with offset PRECEDING/FOLLOWING is not supported for column type {rest}");
            SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(expr.position)
        };
        let Some(offset_type) = range_offset_type(column) else {
            return Err(unsupported(self.format_type(column)));
        };
        // For an integer column, an unknown literal is parsed as the column's type.
        let value = match offset_type {
            TypeKind::Int8 if value.ty().kind == TypeKind::Unknown => {
                self.coerce(value, Type::new(column), CastContext::Implicit, expr.position)?
            }
            _ => value,
        };
        match self.try_coerce(value, Type::new(offset_type), CastContext::Implicit, expr.position)? {
            Ok(value) => Ok(value),
            Err(given) => {
                let types =
                    format!("{} and offset type {}", self.format_type(column), self.format_type(given.kind));
                Err(unsupported(types).hint("Cast the offset value to an appropriate type."))
            }
        }
    }
}

/// Adds the sort and the `Window` operator for a group of calls.
pub(crate) fn add_window_operator(
    plan: Plan,
    over: WindowGroup,
    schema: Vec<crate::plan::OutputColumn>,
) -> Plan {
    let WindowGroup { partition, order, calls } = over;
    let ascending = |expr: &Scalar| SortKey { expr: expr.clone(), descending: false, nulls_first: false };
    let keys: Vec<SortKey> = partition.iter().map(ascending).chain(order.iter().cloned()).collect();
    let input = match keys.is_empty() {
        true => plan,
        false => super::sorted(plan, keys),
    };
    Plan { op: Op::Window { input: Box::new(input), partition, order, calls }, schema }
}
