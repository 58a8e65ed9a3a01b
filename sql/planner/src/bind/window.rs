//! Window functions.

use super::Binder;
use super::coerce::choose;
use super::open::{concrete, element_of, result_type};
use super::scope::{APPLIED, AppliedBy, Clause};
use crate::ast::{self, CastContext, Exclusion, Frame, FrameBound, FrameUnit, FunctionCall, Ident, Window};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::func::{lookup_aggregate, lookup_window_function};
use crate::plan::aggregate::AggregateFunction;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{OverWindow, SortKey, WindowCall};
use crate::types::{Repr, Type, TypeKind};

/// Rows sorted by a partitioning and an order, and what is called over them.
pub(super) struct Over {
    pub partition: Vec<Scalar>,
    pub order: Vec<SortKey>,
    pub calls: Vec<WindowCall>,
}

fn error(message: String, position: usize) -> SqlError {
    SqlError::new(SqlState::WINDOWING_ERROR, message).at(position)
}

/// The windows of a WINDOW clause, each with all that it has from those before it.
pub(super) fn named(windows: &[(Ident, Window)]) -> Result<Vec<(String, Window)>> {
    let mut known: Vec<(String, Window)> = Vec::with_capacity(windows.len());
    for (name, window) in windows {
        if known.iter().any(|(other, _)| *other == name.name) {
            return Err(error(format!("window \"{}\" is already defined", name.name), window.position));
        }
        let window = resolved(window, &known)?;
        known.push((name.name.clone(), window));
    }
    Ok(known)
}

/// A window with what it has from the one that it goes on from.
fn resolved(window: &Window, known: &[(String, Window)]) -> Result<Window> {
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
        return Err(error(message, window.position));
    }
    if base.frame.is_some() {
        let message = format!("cannot copy window \"{name}\" because it has a frame clause");
        let error = error(message, window.position);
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

/// What a distance from a value of a type is measured in.
fn distance_type(kind: TypeKind) -> Option<TypeKind> {
    Some(match kind.repr() {
        Repr::Int2 | Repr::Int4 | Repr::Int8 => TypeKind::Int8,
        Repr::Float4 | Repr::Float8 => TypeKind::Float8,
        Repr::Numeric => TypeKind::Numeric,
        Repr::Date | Repr::Time | Repr::Timestamp | Repr::TimestampTz | Repr::Interval => TypeKind::Interval,
        _ => return None,
    })
}

impl Binder<'_> {
    /// A call with OVER: a column that is added once the rows are filtered and grouped.
    pub(super) fn window_call(
        &mut self,
        call: &FunctionCall,
        window: &Window,
        position: usize,
    ) -> Result<Scalar> {
        self.check_window_place(position)?;
        let name = call.name.name.as_str();
        let is_builtin = call.name.schema.as_deref().is_none_or(|schema| schema == "pg_catalog");
        let is_window = is_builtin && !lookup_window_function(name).is_empty();
        let has_aggregate =
            is_builtin && !lookup_aggregate(name).is_empty() || !self.aggregates_named(call).is_empty();
        if has_aggregate && call.within_group {
            let message = format!("OVER is not supported for ordered-set aggregate {name}");
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(position));
        }
        let sets = self.sets;
        let args = self.inside_window("window function calls cannot be nested", |binder| {
            let args = binder.call_arguments(call)?;
            let filter = call.filter.as_ref().map(|f| binder.condition(f, "FILTER")).transpose()?;
            Ok((args, filter))
        })?;
        if self.sets != sets {
            let message = "window function calls cannot contain set-returning function calls";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                .hint("You might be able to move the set-returning function into a LATERAL FROM item.")
                .at(position));
        }
        let (args, filter) = args;
        let (function, args, ty) = if is_window && (args.is_empty() || !has_aggregate) {
            self.window_function(name, args, position)?
        } else if has_aggregate {
            let chosen = self.choose_aggregate(call, args, position)?;
            let function = match chosen.function {
                AggregateFunction::BuiltIn(function) => OverWindow::Aggregate(function),
                AggregateFunction::Defined(function) => OverWindow::Defined(function),
            };
            (function, chosen.args, chosen.ty)
        } else {
            // Where there is no such function at all, that is said first.
            self.function_by_name(name, args, position)?;
            let message =
                format!("OVER specified, but {name} is not a window function nor an aggregate function");
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).at(position));
        };
        let is_function = matches!(function, OverWindow::Function(_));
        let refused = [
            (call.distinct, "DISTINCT is not implemented for window functions"),
            (!call.order_by.is_empty(), "aggregate ORDER BY is not implemented for window functions"),
            (is_function && filter.is_some(), "FILTER is not implemented for non-aggregate window functions"),
        ];
        if let Some((_, message)) = refused.iter().find(|(given, _)| *given) {
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, *message).at(position));
        }
        let window = resolved(window, &self.level().windows)?;
        let (partition, order, frame) = self.window(&window)?;
        if let OverWindow::Defined(function) = &function
            && function.spoils_state(!matches!(frame.start, FrameBound::Unbounded))
        {
            let shown = self.signature_of(&function.desc);
            let message = format!("aggregate function {shown} does not support use as a window function");
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let call = WindowCall { function, args, filter, frame, ty };
        Ok(self.applied(AppliedBy::Window { partition, order, call }, name.to_owned(), ty))
    }

    /// Fails where window functions are not allowed.
    fn check_window_place(&mut self, position: usize) -> Result<()> {
        let Some(level) = self.levels.last() else {
            return Err(error("window functions are not allowed here".into(), position));
        };
        if let Some(message) = level.in_window {
            return Err(error(message.into(), position));
        }
        // They stand where sets do, but for GROUP BY.
        match level.clause {
            Clause::Grouped if level.takes_sets => Ok(()),
            Clause::AggregateArgument => {
                let message = "aggregate function calls cannot contain window function calls";
                Err(SqlError::new(SqlState::GROUPING_ERROR, message).at(position))
            }
            Clause::Grouped => Err(error("window functions are not allowed in HAVING".into(), position)),
            Clause::Other(clause) => {
                Err(error(format!("window functions are not allowed in {clause}"), position))
            }
        }
    }

    /// Binds a part of a window function's call, where others are refused with a message.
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

    /// A window function that is no aggregate.
    fn window_function(
        &mut self,
        name: &str,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<(OverWindow, Vec<Scalar>, Type)> {
        let given: Vec<TypeKind> = args.iter().map(|(arg, _)| arg.ty().kind).collect();
        let mut candidates = lookup_window_function(name);
        candidates.retain(|function| function.args.len() == given.len());
        let signatures: Vec<Vec<TypeKind>> = candidates.iter().map(|f| f.args.to_vec()).collect();
        let Ok(Some(chosen)) = choose(&signatures, &given, self.casts()) else {
            return Err(self.no_function(name, &args, position));
        };
        let function = candidates[chosen];
        let element = element_of(function.args, &given);
        let args = args.into_iter().zip(function.args).map(|((arg, at), to)| {
            let to = Type::new(concrete(*to, element));
            let to = if to.kind == arg.ty().kind { arg.ty() } else { to };
            self.coerce(arg, to, CastContext::Implicit, at)
        });
        let args = args.collect::<Result<Vec<_>>>()?;
        let ty = result_type(function.result, element, position)?;
        Ok((OverWindow::Function(function), args, ty))
    }

    /// A window's partitioning, order and frame.
    pub(super) fn window(&mut self, window: &Window) -> Result<(Vec<Scalar>, Vec<SortKey>, Frame<Scalar>)> {
        self.inside_window("window functions are not allowed in window definitions", |binder| {
            let mut partition = Vec::with_capacity(window.partition_by.len());
            for expr in &window.partition_by {
                let value = binder.expr(expr)?;
                partition.push(binder.groupable(value, expr.position)?);
            }
            let mut order = Vec::with_capacity(window.order_by.len());
            for item in &window.order_by {
                let value = binder.expr(&item.expr)?;
                order.push(binder.sort_key(value, item)?);
            }
            let frame = binder.frame(window, &order)?;
            Ok((partition, order, frame))
        })
    }

    fn frame(&mut self, window: &Window, order: &[SortKey]) -> Result<Frame<Scalar>> {
        let Some(frame) = &window.frame else {
            return Ok(Frame {
                unit: FrameUnit::Range,
                start: FrameBound::Unbounded,
                end: FrameBound::CurrentRow,
                exclusion: Exclusion::NoOthers,
                is_between: false,
                position: window.position,
            });
        };
        if frame.unit == FrameUnit::Groups && order.is_empty() {
            return Err(error("GROUPS mode requires an ORDER BY clause".into(), window.position));
        }
        if frame.unit == FrameUnit::Range && order.len() != 1 && frame.distances().next().is_some() {
            let message = "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column";
            return Err(error(message.into(), window.position));
        }
        frame.try_map(|expr| self.distance(expr, frame.unit, order))
    }

    fn distance(&mut self, expr: &ast::Expr, unit: FrameUnit, order: &[SortKey]) -> Result<Scalar> {
        let word = unit.word();
        let clause = match unit {
            FrameUnit::Rows => "window ROWS",
            FrameUnit::Range => "window RANGE",
            FrameUnit::Groups => "window GROUPS",
        };
        let before = std::mem::replace(&mut self.level().clause, Clause::Other(clause));
        let value = self.expr(expr);
        self.level().clause = before;
        let value = value?;
        if value.any(&mut |s| matches!(s, Scalar::Column { index, .. } if *index < APPLIED)) {
            let message = format!("argument of {word} must not contain variables");
            return Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message).at(expr.position));
        }
        if unit != FrameUnit::Range {
            return self.argument(value, TypeKind::Int8, word, expr.position);
        }
        let column = order[0].expr.ty().kind;
        let unsupported = |rest: String| {
            let message =
                format!("RANGE with offset PRECEDING/FOLLOWING is not supported for column type {rest}");
            SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(expr.position)
        };
        let Some(wanted) = distance_type(column) else { return Err(unsupported(self.shown(column))) };
        // A text is read as what the column has, where that may be its own distance.
        let value = match wanted {
            TypeKind::Int8 if value.ty().kind == TypeKind::Unknown => {
                self.coerce(value, Type::new(column), CastContext::Implicit, expr.position)?
            }
            _ => value,
        };
        match self.try_coerce(value, Type::new(wanted), CastContext::Implicit, expr.position)? {
            Ok(value) => Ok(value),
            Err(given) => {
                let types = format!("{} and offset type {}", self.shown(column), self.shown(given.kind));
                Err(unsupported(types).hint("Cast the offset value to an appropriate type."))
            }
        }
    }
}

/// Sorts the rows for window functions, and adds their columns.
pub(super) fn append(plan: Plan, over: Over, schema: Vec<crate::plan::OutputColumn>) -> Plan {
    let Over { partition, order, calls } = over;
    let ascending = |expr: &Scalar| SortKey { expr: expr.clone(), descending: false, nulls_first: false };
    let keys: Vec<SortKey> = partition.iter().map(ascending).chain(order.iter().cloned()).collect();
    let input = match keys.is_empty() {
        true => plan,
        false => super::select::sorted(plan, keys),
    };
    Plan { op: Op::Window { input: Box::new(input), partition, order, calls }, schema }
}
