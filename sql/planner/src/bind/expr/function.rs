//! Binds function and aggregate calls: named and variadic arguments, overload resolution,
//! function-style casts, and the DISTINCT, ORDER BY, FILTER and WITHIN GROUP clauses. Compare
//! PostgreSQL's `parse_func.c`.

use cairn_sql_catalog::descriptor::extension::has_function;
use cairn_sql_catalog::unsupported;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{
    Aggregate, Builtin, BuiltinRoutine, CALL_VARIADIC, TableFunction, lookup_function, lookup_table_function,
    lookup_window_function, parameters,
};
use cairn_sql_parser::ast::{CastContext, FunctionCall};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Datum, Repr, Type, TypeKind};

use super::coerce::{NO_POSITION, arg_types, expand_signature, select_candidate, signature_of};
use super::polymorphic::{infer_polymorphic, resolve_polymorphic, result_type};
use super::routine::CallMatch;
use super::whole_row::json_record_function;
use crate::bind::Binder;
use crate::bind::collation::{CollationUse, is_same_key};
use crate::bind::scope::{AGGREGATE_BASE, Clause};
use crate::plan::aggregate::AggregateFunction;
use crate::plan::physical::{AggregateCall, RowSource, SortKey};

/// The aggregate that a call resolved to.
pub(crate) struct ResolvedAggregate {
    pub function: AggregateFunction,
    /// The arguments, coerced to the parameter types.
    pub args: Vec<Scalar>,
    /// The result type.
    pub ty: Type,
}

/// Returns true if calling the type `kind` with `args` constructs a range or multirange.
fn is_range_constructor(kind: TypeKind, args: &[(Scalar, usize)]) -> bool {
    match kind.repr() {
        Repr::Range => matches!(args.len(), 2 | 3),
        Repr::Multirange => !matches!(args, [(only, _)] if only.ty().kind == TypeKind::Unknown),
        _ => false,
    }
}

impl Binder<'_> {
    /// Binds a call of a function, aggregate or window function.
    pub(crate) fn bind_function_call(&mut self, call: &FunctionCall, position: usize) -> Result<Scalar> {
        if let Some(syntax) = &call.syntax {
            return self.bind_call_syntax(call, syntax);
        }
        if let Some(window) = &call.over {
            return self.bind_window_call(call, window, position);
        }
        let name = call.name.name.as_str();
        let builtin_schema = match call.name.schema.as_deref() {
            None | Some("pg_catalog") => true,
            // Extension functions are visible in every schema.
            Some(_) if has_function(name) => true,
            Some(schema) => schema == "information_schema" && name.starts_with("_pg_"),
        };
        let aggregates = self.builtin_aggregates(call, name);
        let has_aggregate_name = !aggregates.is_empty() || !self.aggregates_named(call).is_empty();
        // An extension's aggregate must not hide a user's function in the same schema.
        let takes =
            |count: usize| builtin_schema && aggregates.iter().any(|function| function.args.len() == count);
        let is_aggregate = has_aggregate_name && !self.is_plain_call(call, takes);
        let is_aggregate_call = is_aggregate && (call.within_group || !call.args.is_empty());
        if builtin_schema && !is_aggregate_call && !lookup_window_function(name).is_empty() {
            let message = format!("window function {name} requires an OVER clause");
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).at(position));
        }
        if is_aggregate {
            return self
                .at_aggregate_level(call.exprs(), |binder| binder.bind_aggregate_call(call, position));
        }
        if call.star || call.distinct || !call.order_by.is_empty() || call.filter.is_some() {
            let feature = if call.star {
                format!("{name}(*) specified, but {name} is not an aggregate function")
            } else if call.distinct {
                format!("DISTINCT specified, but {name} is not an aggregate function")
            } else if call.filter.is_some() {
                format!("FILTER specified, but {name} is not an aggregate function")
            } else {
                format!("ORDER BY specified, but {name} is not an aggregate function")
            };
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, feature).at(position));
        }
        let mut args = self.bind_call_arguments(call)?;
        if let Some(found) = self.find_routine(call, &mut args, position)? {
            return self.bind_routine_expr(found, position);
        }
        if !builtin_schema && !self.select_overload(call, &mut args)? {
            if let Some(ty) = self.called_type(call.name.schema.as_deref(), name, &args) {
                self.settings.text.check_schema(call.name.schema.as_deref())?;
                return self.type_call(ty, name, args, position);
            }
            return Err(self.undefined_function(&call.name.to_string(), &args, position));
        }
        if call.variadic {
            return self.bind_variadic_call(name, args, position);
        }
        let args = self.to_positional_args(call, args)?;
        self.call_by_name(name, args, position)
    }

    /// Binds the arguments of a call. Parameters of type `void` are skipped: clients use them as
    /// placeholders for OUT arguments.
    pub(crate) fn bind_call_arguments(&mut self, call: &FunctionCall) -> Result<Vec<(Scalar, usize)>> {
        if let Some(syntax) = &call.syntax {
            let args = call.args.iter().enumerate();
            return args
                .map(|(n, arg)| Ok((self.bind_json_argument(call, syntax, n)?, arg.position)))
                .collect();
        }
        for (n, name) in call.names.iter().enumerate() {
            if call.names[..n].iter().any(|other| other.name == name.name) {
                let message = format!("argument name \"{}\" used more than once", name.name);
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(name.position));
            }
        }
        let mut args = Vec::with_capacity(call.args.len());
        for arg in &call.args {
            let value = self.bind_expr(arg)?;
            if !matches!(value, Scalar::Param { ty, .. } if ty.kind == TypeKind::Void) {
                args.push((value, arg.position));
            }
        }
        Ok(args)
    }

    /// Puts the arguments of a built-in function in positional order: moves named arguments into
    /// place and fills in defaults.
    pub(crate) fn to_positional_args(
        &self,
        call: &FunctionCall,
        args: Vec<(Scalar, usize)>,
    ) -> Result<Vec<(Scalar, usize)>> {
        let name = call.name.name.as_str();
        let Some(parameters) = parameters(name) else {
            return if call.names.is_empty() {
                Ok(args)
            } else {
                Err(self.undefined_call(call, &args, call.name.position))
            };
        };
        let is_complete = lookup_function(name).iter().any(|function| function.args.len() == args.len())
            || lookup_table_function(name).iter().any(|function| function.args.len() == args.len());
        if call.names.is_empty() && is_complete {
            return Ok(args);
        }
        let shown = args.clone();
        let missing = || self.undefined_call(call, &shown, call.name.position);
        let positional = args.len() - call.names.len();
        let mut slots: Vec<Option<(Scalar, usize)>> = vec![None; parameters.len().max(args.len())];
        for (i, arg) in args.into_iter().enumerate() {
            let index = match i.checked_sub(positional) {
                None => i,
                Some(named) => {
                    let given = &call.names[named].name;
                    parameters.iter().position(|(name, _)| name == given).ok_or_else(missing)?
                }
            };
            if slots[index].replace(arg).is_some() {
                return Err(missing());
            }
        }
        // Drop missing trailing parameters that have no default. They may belong to another
        // overload.
        while slots.last().is_some_and(Option::is_none)
            && parameters.get(slots.len() - 1).is_some_and(|(_, default)| default.is_none())
        {
            slots.pop();
        }
        let filled = slots.into_iter().enumerate().map(|(i, slot)| {
            let default = parameters.get(i).and_then(|(_, default)| *default);
            let constant = |text: &str| (Scalar::constant(Datum::text(text), TypeKind::Unknown), NO_POSITION);
            slot.or_else(|| default.map(constant)).ok_or_else(missing)
        });
        filled.collect()
    }

    /// Binds `f(a, VARIADIC array)` for a built-in function.
    pub(crate) fn bind_variadic_call(
        &mut self,
        name: &str,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Scalar> {
        let (last, at) = args.last().expect("VARIADIC is followed by an argument");
        if !last.ty().kind.is_array() && last.ty().kind != TypeKind::Unknown {
            let message = "VARIADIC argument must be an array";
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(*at));
        }
        let fits = |function: &&Builtin| function.variadic && function.args.len() == args.len();
        let known = lookup_function(name).iter().copied().find(fits);
        let Some(function) = known else { return Err(self.undefined_function(name, &args, position)) };
        let oid = BuiltinRoutine::Scalar(function).oid();
        let mut coerced = vec![Scalar::constant(Datum::Oid(oid), TypeKind::Oid)];
        let last = args.len() - 1;
        let ty = Type::new(function.result).with_collation(self.input_collation(&args)?);
        for (n, ((arg, at), to)) in args.into_iter().zip(function.args).enumerate() {
            let to = match *to {
                TypeKind::Any if arg.ty().kind == TypeKind::Unknown => TypeKind::TextArray,
                TypeKind::Any => arg.ty().kind,
                // Some functions declare the element type instead of the array type.
                to if n == last => to.array().unwrap_or(to),
                to => to,
            };
            coerced.push(self.coerce(arg, Type::new(to), CastContext::Implicit, at)?);
        }
        self.build_call(&CALL_VARIADIC, coerced, ty, position)
    }

    /// Builds the "function does not exist" error for a call, including its argument names.
    pub(crate) fn undefined_call(
        &self,
        call: &FunctionCall,
        args: &[(Scalar, usize)],
        position: usize,
    ) -> SqlError {
        let positional = args.len().saturating_sub(call.names.len());
        let names =
            std::iter::repeat_n("", positional).chain(call.names.iter().map(|name| name.name.as_str()));
        self.undefined_function_error(&call.name.to_string(), args, names, position)
    }

    pub(crate) fn undefined_function(
        &self,
        name: &str,
        args: &[(Scalar, usize)],
        position: usize,
    ) -> SqlError {
        self.undefined_function_error(name, args, std::iter::repeat(""), position)
    }

    fn undefined_function_error<'n>(
        &self,
        name: &str,
        args: &[(Scalar, usize)],
        names: impl Iterator<Item = &'n str>,
        position: usize,
    ) -> SqlError {
        let kinds: Vec<TypeKind> = args.iter().map(|(arg, _)| arg.ty().kind).collect();
        if unsupported::is_function(name, &kinds) && self.catalog.routines(None, name).is_empty() {
            return SqlError::unsupported(format!("function {name}")).at(position);
        }
        let shown = |((arg, _), name): (&(Scalar, usize), &str)| {
            let ty = self.format_type(arg.ty().unmodified());
            if name.is_empty() { ty } else { format!("{name} => {ty}") }
        };
        let types: Vec<String> = args.iter().zip(names).map(shown).collect();
        SqlError::new(
            SqlState::UNDEFINED_FUNCTION,
            format!("function {name}({}) does not exist", types.join(", ")),
        )
        .hint("No function matches the given name and argument types. You might need to add explicit type casts.")
        .at(position)
    }

    /// Resolves a built-in function by name and argument types, and builds the call.
    pub(crate) fn call_by_name(
        &mut self,
        name: &str,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Scalar> {
        let given = arg_types(&args);
        // As in PostgreSQL, `pg_lsn('0/0')` is a cast even though a function has the type's name.
        if let [(Scalar::Const { .. }, _)] = args[..]
            && given == [TypeKind::Unknown.into()]
            && let Some(ty) = self.called_type(Some("pg_catalog"), name, &args)
        {
            return self.type_call(ty, name, args, position);
        }
        let candidates: Vec<_> = lookup_function(name)
            .iter()
            .filter_map(|b| Some((*b, expand_signature(b.args, b.variadic, given.len())?)))
            .collect();
        let signatures: Vec<Vec<TypeKind>> = candidates.iter().map(|(_, s)| s.clone()).collect();
        match select_candidate(&signatures, &given, self.user_casts()) {
            Ok(Some(i)) => {
                self.annotate_overload(name, candidates[i].0.args, position);
                self.call_builtin(candidates[i].0, args, position)
            }
            outcome => {
                if let Some(ty) = self.called_type(None, name, &args) {
                    return self.type_call(ty, name, args, position);
                }
                if outcome.is_err() {
                    let types: Vec<String> = given.iter().map(|ty| self.format_type(*ty)).collect();
                    return Err(SqlError::new(
                        SqlState::AMBIGUOUS_FUNCTION,
                        format!("function {name}({}) is not unique", types.join(", ")),
                    )
                    .hint("Could not choose a best candidate function. You might need to add explicit type casts.")
                    .at(position));
                }
                if !lookup_table_function(name).is_empty() {
                    return self.bind_srf_in_expr(name, args, position);
                }
                if let Some((function, true)) = json_record_function(name)
                    && let [(base, _), _] = args.as_slice()
                    && self.settings.text.fields(base.ty().kind).is_some()
                {
                    return self.bind_populate_recordset(name, function, args, position);
                }
                if json_record_function(name).is_some() {
                    let message = format!("could not determine row type for result of {name}");
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).hint(
                        "Provide a non-null record argument, or call the function in the FROM clause using a column definition list.",
                    ));
                }
                Err(self.undefined_function(name, &args, position))
            }
        }
    }

    /// Returns the type that a call names, if it is a function-style cast or a range constructor.
    pub(crate) fn called_type(
        &self,
        schema: Option<&str>,
        name: &str,
        args: &[(Scalar, usize)],
    ) -> Option<Type> {
        let ty = self.lookup_type(schema, name)?;
        if let Some(found) = self.catalog.object(ty.oid()).filter(|_| schema.is_none()) {
            // As with routines, an unqualified name never means a temporary type, and a user's type
            // does not hide a built-in function.
            if found.is_temporary()
                || !lookup_table_function(name).is_empty()
                || json_record_function(name).is_some()
            {
                return None;
            }
        }
        (args.len() == 1 || ty.domain().is_none() && is_range_constructor(ty.kind, args)).then_some(ty)
    }

    /// Binds a call for which [`Binder::called_type`] returned `ty`.
    pub(crate) fn type_call(
        &mut self,
        ty: Type,
        name: &str,
        mut args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Scalar> {
        if TypeKind::from_oid(ty.oid()).is_none() {
            self.annotate(|notes| notes.types.insert(position, ty));
        }
        if ty.domain().is_none() && is_range_constructor(ty.kind, &args) {
            let missing = self.undefined_function(name, &args, position);
            return self.bind_range_constructor(ty.kind, args, missing, position);
        }
        let (value, at) = args.pop().expect("a cast has one argument");
        self.coerce_in_query(value, ty, CastContext::Explicit, at)
    }

    /// Binds `jsonb_populate_recordset(row, documents)` in an expression by applying the
    /// single-record function to each object.
    fn bind_populate_recordset(
        &mut self,
        name: &str,
        function: &'static TableFunction,
        mut args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Scalar> {
        let (documents, at) = args.pop().expect("the caller checked for two arguments");
        let ty = Type::new(function.args[0]);
        let documents = self.coerce(documents, ty, CastContext::Implicit, at)?;
        let source = RowSource::Call { function, args: vec![documents] };
        args.push((self.add_srf_column(source, name.to_owned(), ty, position)?, at));
        self.call_by_name(name.trim_end_matches("set"), args, position)
    }

    pub(super) fn bind_aggregate_call(&mut self, call: &FunctionCall, position: usize) -> Result<Scalar> {
        let clause = match self.levels.last() {
            Some(level) => level.clause,
            None => Clause::Other("this context"),
        };
        match clause {
            Clause::Grouped => {}
            Clause::AggregateArgument => {
                return Err(SqlError::new(
                    SqlState::GROUPING_ERROR,
                    "aggregate function calls cannot be nested",
                )
                .at(position));
            }
            Clause::Other(clause) => {
                let rest = if clause == "FROM" { " clause of their own query level" } else { "" };
                let message = format!("aggregate functions are not allowed in {clause}{rest}");
                return Err(SqlError::new(SqlState::GROUPING_ERROR, message).at(position));
            }
        }
        if self.level().has_self_reference {
            let message = "aggregate functions are not allowed in a recursive query's recursive term";
            return Err(SqlError::new(SqlState::INVALID_RECURSION, message).at(position));
        }
        let named = self.level().column_refs.len();
        self.level().clause = Clause::AggregateArgument;
        let allows_srfs = std::mem::take(&mut self.level().allows_srfs);
        let bound: Result<_> = (|| {
            let mut args = self.bind_call_arguments(call)?;
            let direct = self.level().column_refs.len();
            let mut order = Vec::with_capacity(call.order_by.len());
            for item in &call.order_by {
                let value = self.bind_expr(&item.expr)?;
                if call.within_group {
                    args.push((value.clone(), item.expr.position));
                }
                order.push(self.plain_sort_key(value, item)?);
            }
            let filter = call.filter.as_ref().map(|f| self.bind_condition(f, "FILTER")).transpose()?;
            // Direct arguments must be grouped columns, so keep their references for the error
            // message.
            self.level().column_refs.truncate(if call.within_group { direct } else { named });
            Ok((args, order, filter))
        })();
        (self.level().clause, self.level().allows_srfs) = (clause, allows_srfs);
        let (args, order, filter): (Vec<(Scalar, usize)>, Vec<SortKey>, Option<Scalar>) = bound?;
        let written: Vec<Scalar> = args.iter().map(|(arg, _)| arg.clone()).collect();
        let mut resolved = self.resolve_aggregate(call, args, position)?;
        let mut order = aggregate_input_order(order, call, &written, &resolved.args, &resolved.function)?;
        let original = self.collate_aggregate(&mut resolved, call.distinct)?;
        let ResolvedAggregate { function, args, ty } = resolved;
        // WITHIN GROUP sorts by the last arguments, which are converted already.
        let first_sorted = args.len().saturating_sub(order.len());
        for (n, key) in order.iter_mut().enumerate() {
            key.expr = match call.within_group {
                true => args[first_sorted + n].clone(),
                false => self.collate_key(key.expr.clone(), CollationUse::Order, position)?,
            };
        }
        let filter = match (&function, args.last()) {
            // Ordered-set aggregates, other than hypothetical-set ones, ignore NULL inputs.
            (AggregateFunction::BuiltIn(function), Some(sorted))
                if function.direct.is_some() && !function.is_hypothetical() =>
            {
                let is_not_null = Scalar::Not(Box::new(Scalar::IsNull(Box::new(sorted.clone()))));
                Some(match filter {
                    None => is_not_null,
                    Some(filter) => Scalar::And(vec![filter, is_not_null]),
                })
            }
            _ => filter,
        };
        let mut call = AggregateCall { function, args, distinct: call.distinct, order, filter, ty };
        for arg in call.scalars_mut() {
            if arg.calls_nextval() {
                let coerced = std::mem::replace(arg, Scalar::And(Vec::new()));
                *arg = self.evaluate_once(coerced);
            }
            self.mark_before_grouping(arg);
        }
        let same = |a: &AggregateCall, b: &AggregateCall| {
            let directions = |a: &AggregateCall| -> Vec<(bool, bool)> {
                a.order.iter().map(|key| (key.descending, key.nulls_first)).collect()
            };
            a.function.same(&b.function)
                && a.distinct == b.distinct
                && directions(a) == directions(b)
                && a.filter.is_some() == b.filter.is_some()
                && a.scalars().zip(b.scalars()).all(|(a, b)| a.is_same(b) && !a.is_volatile())
        };
        let level = self.level();
        let n = match level.aggregates.iter().position(|known| same(known, &call)) {
            Some(n) => n,
            None => {
                level.aggregates.push(call);
                level.aggregates.len() - 1
            }
        };
        Ok(self.aggregate_result(Scalar::Column { index: AGGREGATE_BASE + n, ty }, original))
    }

    /// Resolves an aggregate call. With WITHIN GROUP, `args` holds the direct arguments followed by
    /// the sort expressions.
    pub(crate) fn resolve_aggregate(
        &mut self,
        call: &FunctionCall,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<ResolvedAggregate> {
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
            let collation = self.input_collation(&args)?;
            let resolved = self.bind_user_aggregate(fit, call, args, position)?;
            return Ok(ResolvedAggregate { ty: resolved.ty.with_collation(collation), ..resolved });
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
        self.annotate_overload(name, function.args, call.name.position);
        let element = infer_polymorphic(function.args, &given);
        let collation = self.input_collation(&args)?;
        let mut converted = Vec::with_capacity(args.len());
        for ((arg, at), to) in args.into_iter().zip(function.args) {
            let (is_any, is_unknown) = (*to == TypeKind::Any, arg.ty().kind == TypeKind::Unknown);
            let to = if is_any && !is_unknown { arg.ty() } else { resolve_polymorphic(*to, element) };
            converted.push(self.coerce(arg, to, CastContext::Implicit, at)?);
            if is_any && is_unknown {
                self.annotate_untyped(at);
            }
        }
        let ty = with_record_typmod(result_type(function.result, element, position)?, &converted)
            .with_collation(collation);
        Ok(ResolvedAggregate { function: AggregateFunction::BuiltIn(function), args: converted, ty })
    }

    /// Resolves a hypothetical-set aggregate. Each direct argument and the matching sort expression
    /// are coerced to a common type.
    fn resolve_hypothetical(
        &mut self,
        function: &'static Aggregate,
        call: &FunctionCall,
        mut args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<ResolvedAggregate> {
        let (direct, sorted) = (call.args.len(), call.order_by.len());
        if direct != sorted {
            let error = self.undefined_function(function.name, &args, position);
            return Err(error.hint(format!(
                "To use the hypothetical-set aggregate {}, the number of hypothetical direct arguments (here {direct}) must match the number of ordering columns (here {sorted}).",
                function.name
            )));
        }
        let others = args.split_off(direct);
        let (mut direct_args, mut sorted) = (Vec::with_capacity(direct), Vec::with_capacity(direct));
        for ((arg, at), (other, other_at)) in args.into_iter().zip(others) {
            let types = [(other.ty(), other_at), (arg.ty(), at)];
            let common = self.common_type(&types, "WITHIN GROUP")?;
            direct_args.push(self.coerce(arg, common, CastContext::Implicit, at)?);
            sorted.push(self.coerce(other, common, CastContext::Implicit, other_at)?);
        }
        direct_args.append(&mut sorted);
        let ty = Type::new(function.result);
        Ok(ResolvedAggregate { function: AggregateFunction::BuiltIn(function), args: direct_args, ty })
    }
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

/// If `ty` is an anonymous `record` or `record[]`, copies the type modifier, which identifies the
/// fields, from the first argument that has one.
pub(crate) fn with_record_typmod(ty: Type, args: &[Scalar]) -> Type {
    if !matches!(ty.kind, TypeKind::Record | TypeKind::RecordArray) || ty.modifier >= 0 {
        return ty;
    }
    let types = args.iter().map(Scalar::ty);
    let mut known =
        types.filter(|ty| matches!(ty.kind, TypeKind::Record | TypeKind::RecordArray) && ty.modifier >= 0);
    known.next().map_or(ty, |known| Type::with_modifier(ty.kind, known.modifier))
}

/// Returns the order in which an aggregate must receive its rows. It is empty if the order does not
/// matter. `written` holds the arguments before coercion, `converted` after.
fn aggregate_input_order(
    mut order: Vec<SortKey>,
    call: &FunctionCall,
    written: &[Scalar],
    converted: &[Scalar],
    function: &AggregateFunction,
) -> Result<Vec<SortKey>> {
    if call.within_group {
        if matches!(function, AggregateFunction::UserDefined(_)) {
            // PostgreSQL does not sort the input of a user-defined ordered-set aggregate either.
            // Only support functions written in C can access its sort order.
            return Ok(Vec::new());
        }
        // The sort expressions are the last arguments.
        let sorted = &converted[converted.len() - order.len()..];
        order.iter_mut().zip(sorted).for_each(|(key, arg)| key.expr = arg.clone());
        return Ok(order);
    }
    for (key, item) in order.iter_mut().zip(&call.order_by) {
        match written.iter().position(|arg| is_same_key(arg, &key.expr)) {
            // The lengths differ if variadic arguments were packed into one array.
            Some(argument) if converted.len() == written.len() => key.expr = converted[argument].clone(),
            Some(_) => {}
            None if call.distinct => {
                let message =
                    "in an aggregate with DISTINCT, ORDER BY expressions must appear in argument list";
                return Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message).at(item.expr.position));
            }
            None => {}
        }
    }
    if !function.is_ordered() {
        return Ok(Vec::new());
    }
    if call.distinct {
        // PostgreSQL implements DISTINCT by sorting, so match its order.
        for arg in converted.iter().filter(|arg| !matches!(arg, Scalar::Const { .. })) {
            if !order.iter().any(|key| key.expr.is_same(arg)) {
                order.push(SortKey { expr: arg.clone(), descending: false, nulls_first: false });
            }
        }
    }
    Ok(order.into_iter().map(crate::bind::query::to_sortable_key).collect())
}
