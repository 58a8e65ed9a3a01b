//! Binds window function calls, window definitions and frames.

use cairn_sql_catalog::tree::{Expr, Form, Node, Window};
use cairn_sql_expr::func::{BuiltinRoutine, lookup_window_function};
use cairn_sql_parser::ast::{self, CastContext, Frame, FrameUnit, FunctionCall, Ident};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Repr, Result, Type, TypeKind};

use super::set_function::LATERAL_HINT;
use crate::bind::Binder;
use crate::bind::expr::coerce::{arg_types, builtin_call, select_candidate};
use crate::bind::expr::polymorphic::{infer_polymorphic, resolve_polymorphic, result_type};
use crate::bind::scope::Clause;

fn windowing_error(message: String, position: usize) -> SqlError {
    SqlError::new(SqlState::WINDOWING_ERROR, message).at(position)
}

/// Returns the type of a RANGE frame offset for a sort column of type `kind`, or `None` if offsets
/// are not supported.
fn range_offset_type(kind: TypeKind) -> Option<TypeKind> {
    Some(match kind.repr() {
        Repr::Int2 | Repr::Int4 | Repr::Int8 => TypeKind::Int8,
        Repr::Float4 | Repr::Float8 => TypeKind::Float8,
        Repr::Numeric => TypeKind::Numeric,
        Repr::Date | Repr::Time | Repr::TimeTz | Repr::Timestamp | Repr::TimestampTz | Repr::Interval => {
            TypeKind::Interval
        }
        _ => return None,
    })
}

impl Binder<'_> {
    /// Binds a WINDOW clause into the windows of the current level.
    pub(crate) fn bind_window_clause(&mut self, windows: &[(Ident, ast::Window)]) -> Result<()> {
        for (Ident { name, .. }, written) in windows {
            if self.level().windows.iter().any(|other| other.name.as_ref() == Some(name)) {
                return Err(windowing_error(
                    format!("window \"{name}\" is already defined"),
                    written.position,
                ));
            }
            let window = Window { name: Some(name.clone()), ..self.bind_window(written)? };
            self.level().windows.push(window);
        }
        Ok(())
    }

    /// Binds a call with OVER.
    pub(crate) fn bind_window_call(
        &mut self,
        call: &FunctionCall,
        written: &ast::Window,
        position: usize,
    ) -> Result<Expr> {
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
        let (args, filter) = self.inside_window("window function calls cannot be nested", |binder| {
            let args = binder.bind_call_arguments(call)?;
            let clause = std::mem::replace(&mut binder.level().clause, Clause::Other("FILTER"));
            let filter =
                call.filter.as_ref().map(|filter| binder.bind_condition(filter, "FILTER")).transpose();
            binder.level().clause = clause;
            Ok((args, filter?))
        })?;
        if self.srf_count != srf_count {
            let message = "window function calls cannot contain set-returning function calls";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                .hint(LATERAL_HINT)
                .at(position));
        }
        let is_function = is_window && (args.is_empty() || !has_aggregate);
        if is_function && !call.names.is_empty() {
            return Err(self.undefined_call(call, &args, position));
        }
        let mut value = if is_function {
            self.resolve_window_function(name, args, position)?
        } else if has_aggregate {
            self.resolve_aggregate(call, args, position)?
        } else {
            // If the function does not exist at all, report that instead.
            self.call_by_name(name, args, position)?;
            let message =
                format!("OVER specified, but {name} is not a window function nor an aggregate function");
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).at(position));
        };
        let unsupported_clauses = [
            (call.distinct, "DISTINCT is not implemented for window functions"),
            (!call.order_by.is_empty(), "aggregate ORDER BY is not implemented for window functions"),
            (is_function && filter.is_some(), "FILTER is not implemented for non-aggregate window functions"),
        ];
        if let Some((_, message)) = unsupported_clauses.iter().find(|(given, _)| *given) {
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, *message).at(position));
        }
        let window = match self.base_window(written)?.filter(|_| written.is_base) {
            Some(named) => named,
            None => {
                let window = self.bind_window(written)?;
                let known = &mut self.level().windows;
                known.iter().position(|other| *other == window).unwrap_or_else(|| {
                    known.push(window);
                    known.len() - 1
                })
            }
        };
        value.args.extend(filter.map(|filter| filter.wrap(Form::Filter)));
        value.form = Form::Window { call: *value.form.call().expect("the function was resolved"), window };
        Ok(value)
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
            _ if level.in_aggregate => {
                let message = "aggregate function calls cannot contain window function calls";
                Err(SqlError::new(SqlState::GROUPING_ERROR, message).at(position))
            }
            Clause::Grouped if level.allows_srfs => Ok(()),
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
    fn resolve_window_function(&mut self, name: &str, mut args: Vec<Expr>, position: usize) -> Result<Expr> {
        let given = arg_types(&args);
        let mut candidates = lookup_window_function(name).to_vec();
        candidates.retain(|function| function.args.len() == given.len());
        let signatures: Vec<Vec<TypeKind>> = candidates.iter().map(|f| f.args.to_vec()).collect();
        let Ok(Some(chosen)) = select_candidate(&signatures, &given, self.user_casts()) else {
            return Err(self.undefined_function(name, &args, position));
        };
        let (function, collation) = (candidates[chosen], self.input_collation(&args)?);
        let element = infer_polymorphic(function.args, &given);
        for (arg, to) in args.iter_mut().zip(function.args) {
            let to = resolve_polymorphic(*to, element);
            if to.kind != arg.ty.kind {
                *arg = self.implicit(arg.take(), to)?;
            }
        }
        let ty = result_type(function.result, element, position)?.with_collation(collation);
        Ok(Expr::new(Form::Call(builtin_call(BuiltinRoutine::Window(function))), args, ty))
    }

    /// Returns the index of the named window that a definition refers to.
    fn base_window(&mut self, written: &ast::Window) -> Result<Option<usize>> {
        let Some(Ident { name, .. }) = &written.base else { return Ok(None) };
        let found = self.level().windows.iter().position(|window| window.name.as_ref() == Some(name));
        let missing = || {
            SqlError::new(SqlState::UNDEFINED_OBJECT, format!("window \"{name}\" does not exist"))
                .at(written.position)
        };
        found.ok_or_else(missing).map(Some)
    }

    /// Binds a window's partitioning, ordering and frame, including what it inherits.
    fn bind_window(&mut self, written: &ast::Window) -> Result<Window> {
        let base = self.base_window(written)?;
        let mut window = Window { name: None, base, partition: Vec::new(), order: Vec::new(), frame: None };
        if let (Some(base), Some(Ident { name, .. })) = (base, &written.base) {
            let base = &self.level().windows[base];
            let overridden = [
                (!written.partition_by.is_empty(), "PARTITION BY"),
                (!written.order_by.is_empty() && !base.order.is_empty(), "ORDER BY"),
            ];
            if let Some((_, clause)) = overridden.iter().find(|(is_given, _)| *is_given) {
                return Err(windowing_error(
                    format!("cannot override {clause} clause of window \"{name}\""),
                    written.position,
                ));
            }
            if base.frame.is_some() {
                let error = windowing_error(
                    format!("cannot copy window \"{name}\" because it has a frame clause"),
                    written.position,
                );
                let is_copy = written.order_by.is_empty() && written.frame.is_none();
                return Err(if is_copy {
                    error.hint("Omit the parentheses in this OVER clause.")
                } else {
                    error
                });
            }
            (window.partition, window.order) = (base.partition.clone(), base.order.clone());
        }
        self.inside_window("window functions are not allowed in window definitions", |binder| {
            for expr in &written.partition_by {
                let key = binder.bind_expr(expr)?;
                window.partition.push(binder.check_groupable(key)?);
            }
            for item in &written.order_by {
                let key = binder.bind_expr(&item.expr)?;
                window.order.push(binder.sort_key(key, item)?);
            }
            let Some(frame) = &written.frame else { return Ok(window) };
            if frame.unit == FrameUnit::Groups && window.order.is_empty() {
                return Err(windowing_error(
                    "GROUPS mode requires an ORDER BY clause".into(),
                    written.position,
                ));
            }
            if frame.unit == FrameUnit::Range && window.order.len() != 1 && frame.offsets().next().is_some() {
                let message = "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column";
                return Err(windowing_error(message.into(), written.position));
            }
            let frame = frame.try_map(|expr| binder.bind_frame_offset(expr, frame.unit, &window.order))?;
            Ok(Window { frame: Some(Frame { position: 0, ..frame }), ..window })
        })
    }

    fn bind_frame_offset(&mut self, expr: &ast::Expr, unit: FrameUnit, order: &[Expr]) -> Result<Expr> {
        let word = unit.keyword();
        let clause = match unit {
            FrameUnit::Rows => "window ROWS",
            FrameUnit::Range => "window RANGE",
            FrameUnit::Groups => "window GROUPS",
        };
        let before = std::mem::replace(&mut self.level().clause, Clause::Other(clause));
        let allows_srfs = std::mem::take(&mut self.level().allows_srfs);
        let value = self.bind_expr(expr);
        (self.level().clause, self.level().allows_srfs) = (before, allows_srfs);
        let value = value?;
        let scope = &self.level().scope;
        if Node::Expr(&value)
            .find(&mut |part| part.form.relation().is_some_and(|id| scope.by_id(id).is_some()))
            .is_some()
        {
            let message = format!("argument of {word} must not contain variables");
            return Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message).at(expr.position));
        }
        if unit != FrameUnit::Range {
            return self.coerce_clause_argument(value, TypeKind::Int8, word);
        }
        let column = order[0].ty.kind;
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
            TypeKind::Int8 if value.ty.kind == TypeKind::Unknown => {
                self.coerce(value, Type::new(column), CastContext::Implicit)?
            }
            _ => value,
        };
        match self.try_coerce(value, Type::new(offset_type), CastContext::Implicit)? {
            Ok(value) => Ok(value),
            Err(given) => {
                let types =
                    format!("{} and offset type {}", self.format_type(column), self.format_type(given.kind));
                Err(unsupported(types).hint("Cast the offset value to an appropriate type."))
            }
        }
    }
}
