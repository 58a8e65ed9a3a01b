//! Binds calls of aggregates, with their DISTINCT, ORDER BY, FILTER and WITHIN GROUP clauses, and
//! calls of GROUPING. Compare PostgreSQL's `parse_agg.c`.

use std::sync::Arc;

use cairn_sql_catalog::RoutineDesc;
use cairn_sql_catalog::tree::{Expr, Form, Id, NO_POSITION, Node, Relation, Source};
use cairn_sql_expr::func::{Aggregate, BuiltinRoutine};
use cairn_sql_parser::ast::{self, FunctionCall};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Result, Type, TypeKind};

use super::coerce::{arg_types, builtin_call, select_candidate, signature_of};
use super::function::with_record_typmod;
use super::polymorphic::{infer_polymorphic, resolve_polymorphic, result_type};
use super::routine::CallMatch;
use crate::bind::dml::rule::RULE_ACTION;
use crate::bind::query::set_function::srf_in_aggregate;
use crate::bind::scope::Clause;
use crate::bind::{AtPosition, Binder};

/// Returns the number of arguments of a call, including the sort expressions of WITHIN GROUP.
fn total_arg_count(call: &FunctionCall) -> usize {
    call.args.len() + if call.within_group { call.order_by.len() } else { 0 }
}

impl Binder<'_> {
    /// Returns the user-defined aggregates that have the call's name.
    pub(crate) fn aggregates_named(&self, call: &FunctionCall) -> Vec<Arc<RoutineDesc>> {
        let mut found = self.routines_named(call);
        found.retain(|desc| desc.definition.aggregate.is_some());
        found
    }

    /// Returns true if a call whose name belongs to an aggregate refers to an ordinary function
    /// instead. That is the case if no aggregate accepts the arguments and a function does.
    /// `builtin_accepts` tells whether a built-in aggregate accepts a given argument count.
    pub(crate) fn is_plain_call(&self, call: &FunctionCall, builtin_accepts: impl Fn(usize) -> bool) -> bool {
        let count = total_arg_count(call);
        let fits =
            |desc: &Arc<RoutineDesc>| CallMatch::new(desc, count, &call.names, call.variadic).is_some();
        let is_aggregate = |desc: &Arc<RoutineDesc>| desc.definition.aggregate.is_some();
        let has_aggregate_syntax = call.star || call.distinct || call.within_group || call.filter.is_some();
        if has_aggregate_syntax || !call.order_by.is_empty() || call.over.is_some() || builtin_accepts(count)
        {
            return false;
        }
        let (aggregates, others): (Vec<_>, Vec<_>) =
            self.routines_named(call).into_iter().filter(fits).partition(is_aggregate);
        aggregates.is_empty() && !others.is_empty()
    }

    /// Binds the call of an aggregate without OVER.
    pub(crate) fn bind_aggregate_call(&mut self, call: &FunctionCall, position: usize) -> Result<Expr> {
        let was_inside = std::mem::replace(&mut self.level().in_aggregate, true);
        let bound: Result<_> = (|| {
            let args = self.bind_call_arguments(call)?;
            let order =
                call.order_by.iter().map(|item| self.bind_expr(&item.expr)).collect::<Result<Vec<_>>>()?;
            Ok((
                args,
                order,
                call.filter.as_ref().map(|filter| self.bind_condition(filter, "FILTER")).transpose()?,
            ))
        })();
        self.level().in_aggregate = was_inside;
        let (mut args, mut order, filter) = bound?;
        // A key that is also an argument sorts by the value that the aggregate receives.
        let sources: Vec<Option<usize>> =
            order.iter().map(|key| args.iter().position(|arg| arg == key)).collect();
        let count = args.len();
        if call.within_group {
            args.append(&mut order);
        }
        let mut value = self.resolve_aggregate(call, args, position)?;
        if call.within_group {
            order = value.args.split_off(count.min(value.args.len()));
        }
        for ((key, item), source) in order.into_iter().zip(&call.order_by).zip(sources) {
            if call.distinct && source.is_none() {
                let message =
                    "in an aggregate with DISTINCT, ORDER BY expressions must appear in argument list";
                return Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message).at(item.expr.position));
            }
            let is_packed = value.form.call().is_some_and(|call| call.variadic);
            let key = source
                .filter(|_| !call.within_group && !is_packed)
                .map_or(key, |n| value.args[n].plain().clone());
            value.args.push(self.sort_key(key, item)?);
        }
        value.args.extend(filter.map(|filter| filter.wrap(Form::Filter)));
        let query = self.aggregate_level(&value.args, "aggregate functions", position)?;
        let function = *value.form.call().expect("the aggregate was resolved");
        value.form = Form::Aggregate {
            call: function,
            query,
            distinct: call.distinct,
            within_group: call.within_group,
        };
        Ok(value)
    }

    /// Binds `GROUPING(...)`, a bit mask of the arguments that are not in the row's grouping set.
    pub(crate) fn bind_grouping_call(&mut self, args: &[ast::Expr], position: usize) -> Result<Expr> {
        if args.len() > 31 {
            return Err(
                SqlError::new(SqlState(*b"54023"), "GROUPING must have fewer than 32 arguments").at(position)
            );
        }
        let before = self.srf_count;
        let args = self.bind_exprs(args)?;
        if self.srf_count != before {
            return Err(srf_in_aggregate().at_position(self.last_srf_position));
        }
        let query = self.aggregate_level(&args, "grouping operations", position)?;
        Ok(Expr::new(Form::Grouping(query), args, TypeKind::Int4))
    }

    /// Returns the query to which an aggregate with these operands belongs: the innermost one whose
    /// columns they reference. Fails if it allows none there. `what` names the construct.
    fn aggregate_level(&mut self, args: &[Expr], what: &str, position: usize) -> Result<Id> {
        let (mut depth, mut ctes) = (None, Vec::new());
        for arg in args {
            Node::Expr(arg).walk(&mut |node| {
                match node {
                    // Larger ids belong to subqueries of the operands.
                    Node::Expr(expr) => {
                        let outer = expr.form.relation().filter(|id| *id < self.next_id);
                        depth = depth.max(outer.and_then(|id| Some(self.relation_by_id(id)?.0)));
                    }
                    Node::Relation(Relation { source: Source::Cte(id), .. }) if *id < self.next_id => {
                        ctes.push(*id)
                    }
                    _ => {}
                }
                true
            });
        }
        let mut depth = depth.unwrap_or(self.levels.len() - 1);
        // OLD and NEW count as relations of the rule action's own query.
        if self.levels[depth].clause == RULE_ACTION {
            depth = (depth + 1).min(self.levels.len() - 1);
        }
        let fail =
            |state, message: String, position| Err(SqlError::new(state, message).at_position(position));
        let level = &mut self.levels[depth];
        if let Clause::Other(clause) = level.clause {
            let rest = if clause == "FROM" { " clause of their own query level" } else { "" };
            return fail(
                SqlState::GROUPING_ERROR,
                format!("{what} are not allowed in {clause}{rest}"),
                position,
            );
        }
        if level.has_self_reference {
            let message = "aggregate functions are not allowed in a recursive query's recursive term";
            return fail(SqlState::INVALID_RECURSION, message.into(), position);
        }
        level.is_aggregated = true;
        let query = level.query;
        if let Some(nested) = args.iter().find_map(|arg| find_aggregate(arg, query)) {
            return fail(
                SqlState::GROUPING_ERROR,
                "aggregate function calls cannot be nested".into(),
                nested.position,
            );
        }
        // The outer query evaluates the operands, where the CTEs of inner queries do not exist.
        if self.ctes.iter().any(|cte| cte.depth > depth && ctes.contains(&cte.id)) {
            return fail(
                SqlState::FEATURE_NOT_SUPPORTED,
                "outer-level aggregate cannot use a nested CTE".into(),
                NO_POSITION,
            );
        }
        Ok(query)
    }

    /// Resolves an aggregate call. With WITHIN GROUP, `args` holds the direct arguments followed by
    /// the sort expressions.
    pub(crate) fn resolve_aggregate(
        &mut self,
        call: &FunctionCall,
        mut args: Vec<Expr>,
        position: usize,
    ) -> Result<Expr> {
        let constructor =
            call.syntax.as_ref().map(|syntax| self.json_aggregate_name(syntax, &args)).transpose()?;
        let name = constructor.as_deref().unwrap_or(&call.name.name);
        let wrong = |message: String| Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).at(position));
        let given = arg_types(&args);
        let user_defined = if constructor.is_some() { Vec::new() } else { self.aggregates_named(call) };
        let fits = user_defined
            .iter()
            .filter_map(|desc| CallMatch::new(desc, given.len(), &call.names, call.variadic));
        let mut fits: Vec<CallMatch> = fits.collect();
        let is_builtin = call.names.is_empty() && !call.variadic;
        let candidates = if is_builtin { self.builtin_aggregates(call, name) } else { Vec::new() };
        if call.star != args.is_empty() {
            let takes_none = candidates.iter().any(|function| function.args.is_empty()) || !fits.is_empty();
            if args.is_empty() && takes_none {
                return wrong(format!("{name}(*) must be used to call a parameterless aggregate function"));
            }
            return Err(self.undefined_function(name, &[], position));
        }
        if let Some(function) = candidates.first().copied().filter(|function| function.is_hypothetical()) {
            if !call.within_group {
                return wrong(format!("WITHIN GROUP is required for ordered-set aggregate {name}"));
            }
            return self.resolve_hypothetical(function, call, args, position);
        }
        let candidates: Vec<_> = candidates.into_iter().filter(|a| a.args.len() == given.len()).collect();
        let user_signatures = fits.iter().map(|fit| fit.param_types.clone());
        let signatures: Vec<Vec<Type>> =
            candidates.iter().map(|a| signature_of(a.args)).chain(user_signatures).collect();
        let chosen = select_candidate(&signatures, &given, self.user_casts());
        if let Ok(Some(i)) = chosen
            && let Some(index) = i.checked_sub(candidates.len())
        {
            let fit = fits.swap_remove(index);
            let aggregate = fit.desc.definition.aggregate.as_ref();
            check_within_group(
                name,
                aggregate.and_then(|aggregate| aggregate.direct_arg_count),
                call,
                position,
            )?;
            self.require_schema_usage(&call.name, fit.desc.schema)?;
            return self.build_routine_call(fit, args, &call.names, position);
        }
        let function = match chosen {
            Ok(Some(i)) => candidates[i],
            Err(()) => {
                let types: Vec<String> = given.iter().map(|ty| self.format_type(*ty)).collect();
                return Err(SqlError::new(
                    SqlState::AMBIGUOUS_FUNCTION,
                    format!("function {name}({}) is not unique", types.join(", ")),
                )
                .hint(
                    "Could not choose a best candidate function. You might need to add explicit type casts.",
                )
                .at(position));
            }
            Ok(None) => return Err(self.undefined_call(call, &args, position)),
        };
        check_within_group(name, function.direct, call, position)?;

        let element = infer_polymorphic(function.args, &given);
        let collation = self.input_collation(&args)?;
        for (arg, to) in args.iter_mut().zip(function.args) {
            if *to != TypeKind::Any || arg.ty.kind == TypeKind::Unknown && arg.value().is_none() {
                *arg = self.implicit(arg.take(), resolve_polymorphic(*to, element))?;
            }
        }
        let ty = with_record_typmod(result_type(function.result, element, position)?, &args)
            .with_collation(collation);
        Ok(Expr::new(Form::Call(builtin_call(BuiltinRoutine::Aggregate(function))), args, ty))
    }

    /// Resolves a hypothetical-set aggregate. Each direct argument and the matching sort expression
    /// are coerced to a common type.
    fn resolve_hypothetical(
        &mut self,
        function: &'static Aggregate,
        call: &FunctionCall,
        mut args: Vec<Expr>,
        position: usize,
    ) -> Result<Expr> {
        let (direct, sorted) = (call.args.len(), call.order_by.len());
        if direct != sorted {
            let error = self.undefined_function(function.name, &args, position);
            return Err(error.hint(format!(
                "To use the hypothetical-set aggregate {}, the number of hypothetical direct arguments (here {direct}) must match the number of ordering columns (here {sorted}).",
                function.name
            )));
        }
        let (values, keys) = args.split_at_mut(direct);
        for (value, key) in values.iter_mut().zip(keys) {
            self.unify(vec![key, value], "WITHIN GROUP")?;
        }
        Ok(Expr::new(Form::Call(builtin_call(BuiltinRoutine::Aggregate(function))), args, function.result))
    }
}

/// Returns an aggregate or a call of GROUPING in `value` that belongs to the query `id`.
pub(crate) fn find_aggregate(value: &Expr, id: Id) -> Option<&Expr> {
    Node::Expr(value).find(
        &mut |part| matches!(part.form, Form::Aggregate { query, .. } | Form::Grouping(query) if query == id),
    )
}

/// Fails if an ordered-set aggregate lacks WITHIN GROUP, or if another aggregate has it.
fn check_within_group(name: &str, direct: Option<usize>, call: &FunctionCall, position: usize) -> Result<()> {
    let message = match (direct, call.within_group) {
        (Some(_), false) => format!("WITHIN GROUP is required for ordered-set aggregate {name}"),
        (None, true) => format!("{name} is not an ordered-set aggregate, so it cannot have WITHIN GROUP"),
        _ => return Ok(()),
    };
    Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).at(position))
}
