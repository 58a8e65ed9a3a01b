//! Calls of user-defined functions and procedures, and references to the variables of the routine
//! that contains a statement.
//!
//! A call is bound in one of three ways. A simple SQL function is inlined. A pure function that an
//! index or generated column uses gets a precompiled body. Any other call in a query becomes a plan
//! step of its own, because only such a step can run a routine.

use std::sync::Arc;

use cairn_sql_catalog::descriptor::extension::has_function;
use cairn_sql_catalog::descriptor::routine::{ArgDesc, CalledRoutine, Language, is_polymorphic_arg};
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::{RoutineDefinition, RoutineDesc, TableDesc};
use cairn_sql_expr::func::{FIELD_SELECT, Volatility, lookup_function, reads_clock};
use cairn_sql_expr::{ResolvedRoutine, Scalar};
use cairn_sql_parser::ast::{ArgMode, CastContext, Expr, FunctionCall, Ident, ObjectName};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::name::{ROUTINES_BY_OID, routine_by_oid};
use cairn_sql_types::{Datum, Field, Oid, Repr, TextContext, Type, TypeKind};

use super::coerce::{NO_POSITION, arg_types, expand_signature, select_candidate, signature_of};
use super::polymorphic::{PolymorphicTypes, array_of, infer_polymorphic, resolve_polymorphic, result_type};
use crate::bind::Binder;
use crate::bind::scope::{Clause, PENDING_BASE, PendingSource, QueryLevel, Scope};
use crate::plan::physical::RowSource;
use crate::plan::{OutputColumn, PlanSettings, Variables};
use crate::plpgsql::compile_called;
use crate::plpgsql::pure::PureBody;
use crate::plpgsql::sql::as_simple_expression;

/// A routine that matches a call's argument count and names.
pub(crate) struct CallMatch {
    pub desc: Arc<RoutineDesc>,
    /// The parameter type for each argument, in call order.
    pub param_types: Vec<Type>,
    /// The source of each input parameter's value.
    inputs: Vec<ArgSource>,
    /// Number of parameters that take their default.
    defaults: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum ArgSource {
    /// The argument at this index.
    Given(usize),
    /// The arguments from this index on, packed into an array.
    Variadic(usize),
    Default,
}

impl CallMatch {
    /// Matches a call against a routine. The last of the `count` arguments have `names`.
    /// `has_variadic_keyword` is true if the call uses the VARIADIC keyword. Returns `None` if the
    /// call does not match.
    pub fn new(
        desc: &Arc<RoutineDesc>,
        count: usize,
        names: &[Ident],
        has_variadic_keyword: bool,
    ) -> Option<CallMatch> {
        let routine = &desc.definition;
        let params: Vec<&ArgDesc> = routine.inputs().collect();
        let positional = count - names.len();
        let rest = params
            .iter()
            .position(|arg| arg.mode == ArgMode::Variadic)
            .filter(|_| !has_variadic_keyword && names.is_empty());
        let mut param_types = Vec::with_capacity(count);
        let mut inputs = vec![ArgSource::Default; params.len()];
        for (n, arg) in params.iter().enumerate().take(positional) {
            if rest == Some(n) {
                let element = arg.ty.element().unwrap_or(Type::new(match arg.ty.kind {
                    TypeKind::AnyArray => TypeKind::AnyElement,
                    TypeKind::AnyCompatibleArray => TypeKind::AnyCompatible,
                    _ => TypeKind::Any,
                }));
                param_types.resize(positional, element);
                inputs[n] = ArgSource::Variadic(n);
                break;
            }
            param_types.push(arg.ty);
            inputs[n] = ArgSource::Given(n);
        }
        if param_types.len() < positional {
            return None;
        }
        for (n, name) in names.iter().enumerate() {
            let at = params.iter().position(|arg| arg.name == name.name)?;
            if inputs[at] != ArgSource::Default {
                return None;
            }
            inputs[at] = ArgSource::Given(positional + n);
            param_types.push(params[at].ty);
        }
        let missing = inputs.iter().zip(&params).filter(|(input, _)| **input == ArgSource::Default);
        if missing.clone().any(|(_, arg)| arg.default.is_none()) {
            return None;
        }
        let defaults = missing.count();
        Some(CallMatch { desc: desc.clone(), param_types, inputs, defaults })
    }
}

/// Maximum number of plan steps that call user-defined functions. Each is stacked on the previous
/// one, and the executor recurses over the plan.
const MAX_CALLS: usize = 300;

/// Maximum depth of an inlined function body. Calls nest, and the expression compiler recurses.
const MAX_INLINED_DEPTH: usize = 5;

fn is_shallow(scalar: &Scalar, depth: usize) -> bool {
    depth > 0 && scalar.children().into_iter().all(|child| is_shallow(child, depth - 1))
}

/// Replaces parameters with the arguments of a call.
fn substitute_arguments(scalar: &mut Scalar, args: &[Scalar]) {
    if let Scalar::Param { index, ty } = scalar {
        *scalar = args[*index].clone().with_domain(ty.domain());
        return;
    }
    scalar.children_mut().into_iter().for_each(|child| substitute_arguments(child, args));
}

/// Returns, for each argument of a CALL, whether it is an OUT argument. Returns `None` if the
/// procedure has no OUT parameters or the call omits some.
fn out_argument_mask(routine: &RoutineDefinition, call: &FunctionCall) -> Option<Vec<bool>> {
    let args = &routine.args;
    let rest = args.iter().position(|arg| arg.mode == ArgMode::Variadic).unwrap_or(usize::MAX);
    let positional = call.args.len() - call.names.len();
    let named = call.names.iter().map(|name| args.iter().position(|arg| arg.name == name.name));
    let indexes: Option<Vec<usize>> = (0..positional).map(|n| Some(n.min(rest))).chain(named).collect();
    let is_out = |place: usize| args.get(place).is_some_and(|arg| arg.mode == ArgMode::Out);
    let out: Vec<bool> = indexes?.into_iter().map(is_out).collect();
    let expected = args.iter().filter(|arg| arg.mode == ArgMode::Out).count();
    (expected > 0 && out.iter().filter(|out| **out).count() == expected).then_some(out)
}

/// A resolved call, with arguments coerced to the parameter types.
pub(crate) struct RoutineCall {
    pub called: Arc<ResolvedRoutine>,
    pub args: Vec<Scalar>,
}

impl Binder<'_> {
    /// Returns the user-defined routines that have the call's name.
    pub(crate) fn routines_named(&self, call: &FunctionCall) -> Vec<Arc<RoutineDesc>> {
        if call.name.schema.as_deref() == Some(ROUTINES_BY_OID) {
            let found = call.name.name.parse().ok().and_then(|oid| self.catalog.routine(oid));
            return found.into_iter().collect();
        }
        // Stored text keeps the schema of an extension's function. A routine that is created there
        // later must not capture the call.
        let is_extension =
            || (self.is_stored || self.body_bindings().is_some()) && has_function(&call.name.name);
        if self.ignores_search_path() && call.name.schema.is_none() || is_extension() {
            // In stored text, an unqualified name always means a built-in function, regardless of
            // the search path.
            return Vec::new();
        }
        self.catalog.routines(call.name.schema.as_deref(), &call.name.name)
    }

    /// Resolves a call to a user-defined routine and takes `args`. Returns `None` if no such
    /// routine is the best match.
    pub(crate) fn find_routine(
        &mut self,
        call: &FunctionCall,
        args: &mut Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Option<RoutineCall>> {
        let mut routines = self.routines_named(call);
        routines.retain(|desc| desc.definition.aggregate.is_none());
        if routines.is_empty() {
            return Ok(None);
        }
        let given = arg_types(args);
        let mut matches: Vec<CallMatch> = Vec::new();
        for candidate in
            routines.iter().filter_map(|desc| CallMatch::new(desc, given.len(), &call.names, call.variadic))
        {
            // Among routines with the same parameter types, prefer the one that needs the fewest
            // defaults.
            match matches.iter_mut().find(|other| other.param_types == candidate.param_types) {
                Some(other) if other.defaults > candidate.defaults => *other = candidate,
                Some(_) => {}
                None => matches.push(candidate),
            }
        }
        let builtins = if call.names.is_empty() { lookup_function(&call.name.name) } else { &[] };
        let builtins = builtins
            .iter()
            .filter(|b| call.name.schema.is_none() || self.names_overload(call, b.args))
            .filter_map(|b| expand_signature(b.args, b.variadic, given.len()));
        let mut candidates: Vec<Vec<Type>> = builtins.map(|params| signature_of(&params)).collect();
        let builtin_count = candidates.len();
        candidates.extend(matches.iter().map(|candidate| candidate.param_types.clone()));
        match select_candidate(&candidates, &given, self.user_casts()) {
            Ok(Some(n)) if n < builtin_count => Ok(None),
            Ok(Some(n)) => {
                let candidate = matches.swap_remove(n - builtin_count);
                self.require_schema_usage(&call.name, candidate.desc.schema)?;
                self.annotate(|notes| notes.routines.insert(call.name.position, candidate.desc.id));
                // EXECUTE is checked for the role that runs the statement, even inside a view.
                self.required_privileges.add(0, candidate.desc.id, Privileges::EXECUTE);
                self.build_routine_call(candidate, std::mem::take(args), position).map(Some)
            }
            Ok(None) => Ok(None),
            Err(()) => {
                let types: Vec<String> = given.iter().map(|ty| self.format_type(*ty)).collect();
                let message = format!("function {}({}) is not unique", call.name, types.join(", "));
                let hint =
                    "Could not choose a best candidate function. You might need to add explicit type casts.";
                Err(SqlError::new(SqlState::AMBIGUOUS_FUNCTION, message).hint(hint).at(position))
            }
        }
    }

    /// Coerces the arguments to the routine's parameter types, packs variadic arguments and fills
    /// in defaults.
    pub(crate) fn build_routine_call(
        &mut self,
        candidate: CallMatch,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<RoutineCall> {
        let desc = candidate.desc;
        let routine = &desc.definition;
        let given = arg_types(&args);
        let element = infer_polymorphic(&candidate.param_types, &given);
        let mut args: Vec<Option<(Scalar, usize)>> = args.into_iter().map(Some).collect();
        let mut coerced = Vec::with_capacity(candidate.inputs.len());
        for (input, arg) in candidate.inputs.iter().zip(routine.inputs()) {
            let to = resolve_polymorphic(arg.ty, element);
            let value = match input {
                ArgSource::Given(n) => {
                    let (value, at) = args[*n].take().expect("each argument is used once");
                    // `"any"` accepts the argument's own type. An unknown literal is still coerced.
                    let is_any = arg.ty.kind == TypeKind::Any && value.ty().kind != TypeKind::Unknown;
                    let to = if is_any { value.ty() } else { to };
                    self.coerce(value, to, CastContext::Implicit, at)?
                }
                ArgSource::Variadic(first) => {
                    let item = to.element().unwrap_or(TypeKind::Text.into());
                    let rest = args.split_off(*first).into_iter().flatten();
                    let items = rest.map(|(value, at)| self.coerce(value, item, CastContext::Implicit, at));
                    let items = items.collect::<Result<Vec<_>>>()?;
                    let collation =
                        self.common_collation(items.iter().map(|value| (value.ty(), position)))?;
                    Scalar::Array { items, ty: array_of(item, position)?.with_collation(collation) }
                }
                ArgSource::Default => {
                    self.check_code_of(desc.id)?;
                    let text =
                        arg.default.as_deref().expect("a matched call omits only arguments with defaults");
                    let value = self
                        .with_nesting_limit(|binder| binder.bind_stored_expr(text, "DEFAULT expressions"))?;
                    self.coerce(value, to, CastContext::Assignment, NO_POSITION)?
                }
            };
            coerced.push(value);
        }
        let called =
            self.instantiate_routine(&desc, coerced.iter().map(Scalar::ty).collect(), element, position)?;
        Ok(RoutineCall { called: Arc::new(called), args: coerced })
    }

    /// Builds a call of the routine with the OID `id`. Variadic arguments must already be an array.
    /// Returns `None` if the routine does not exist or does not match.
    pub(crate) fn routine_by_id(
        &mut self,
        id: Oid,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Option<RoutineCall>> {
        let desc = self.catalog.routine(id);
        let candidate = desc.and_then(|desc| CallMatch::new(&desc, args.len(), &[], true));
        candidate.map(|candidate| self.build_routine_call(candidate, args, position)).transpose()
    }

    /// Resolves a routine's result type and output columns for the given argument types.
    pub(crate) fn instantiate_routine(
        &self,
        desc: &Arc<RoutineDesc>,
        args: Vec<Type>,
        element: Option<PolymorphicTypes>,
        position: usize,
    ) -> Result<ResolvedRoutine> {
        let routine = &desc.definition;
        let outputs: Vec<&ArgDesc> = routine.outputs().collect();
        // The body sees all arguments with the collation of the call.
        let collation = self.common_collation(args.iter().map(|ty| (*ty, position)))?;
        let args: Vec<Type> = args.into_iter().map(|ty| ty.with_collation(collation.referenced())).collect();
        let actual = |ty: Type| match is_polymorphic_arg(ty.kind) {
            true => result_type(ty.kind, element, position).map(|ty| ty.with_collation(collation)),
            false if ty.collation.declared().is_some() => Ok(ty),
            false => Ok(ty.with_collation(collation)),
        };
        let mut fields = Vec::with_capacity(outputs.len());
        for (n, arg) in outputs.iter().enumerate() {
            let name = if arg.name.is_empty() { format!("column{}", n + 1) } else { arg.name.clone() };
            fields.push(Field::new(name, actual(arg.ty)?));
        }
        let result = match fields.as_slice() {
            [one] if !routine.is_procedure => one.ty,
            [] => actual(routine.result.ty)?,
            _ => Type::new(TypeKind::Record),
        };
        if fields.is_empty() {
            fields = match self.settings.text.fields(result.kind) {
                Some(fields) => fields.to_vec(),
                None if result.kind == TypeKind::Record => Vec::new(),
                None => vec![Field::new(desc.name.clone(), result)],
            };
        }
        let takes_records = args.iter().any(|ty| matches!(ty.kind, TypeKind::Record | TypeKind::RecordArray));
        let record_types = takes_records.then(|| self.settings.record_types.clone());
        Ok(ResolvedRoutine {
            desc: desc.clone(),
            args,
            record_types,
            result,
            columns: fields.into(),
            body: None,
        })
    }

    /// Binds a routine call that appears in an expression.
    pub(crate) fn bind_routine_expr(&mut self, call: RoutineCall, position: usize) -> Result<Scalar> {
        let RoutineCall { called, args } = call;
        let (name, ty) = (called.desc.name().to_owned(), called.result);
        let routine = called.routine();
        if routine.is_procedure {
            let message = format!("{} is a procedure", self.format_routine_signature(called.descriptor()));
            let hint = "To call a procedure, use CALL.";
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).hint(hint).at(position));
        }
        if routine.is_trigger() || routine.is_event_trigger() {
            let message = "trigger functions can only be called as triggers";
            let place = format!("compilation of PL/pgSQL function \"{name}\" near line 1");
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).context(place));
        }
        if routine.result.is_set {
            return self.add_srf_column(
                RowSource::Routine { called, args, expands: false },
                name,
                ty,
                position,
            );
        }
        if let Some(body) = self.compile_pure_body(&called) {
            let called = Arc::new(ResolvedRoutine { body: Some(Arc::new(body)), ..(*called).clone() });
            return Ok(Scalar::Routine { called, args, ty });
        }
        let in_query = self.levels.last().is_some_and(|level| !level.is_standalone);
        if in_query && let Some(value) = self.try_inline(&called, &args) {
            return Ok(crate::bind::collation::with_collation(value, ty.collation));
        }
        self.hoist_routine_calls(Scalar::Routine { called, args, ty }, name)
    }

    /// Moves an expression that calls user-defined routines into a plan step of its own, and
    /// returns a reference to its column. Other expressions, and those of a standalone level, are
    /// returned unchanged.
    pub(crate) fn hoist_routine_calls(&mut self, value: Scalar, name: String) -> Result<Scalar> {
        let needs_step = |level: &&QueryLevel| !level.is_standalone && value.calls_routines();
        let Some(level) = self.levels.last().filter(needs_step) else { return Ok(value) };
        // Reuse an identical earlier call if it is not volatile, or if grouping or sorting requires
        // both to agree.
        let is_shared = level.shares_calls || !value.is_volatile();
        let known = level.pending.iter().find(|pending| match &pending.source {
            PendingSource::Conditional { subqueries, value: other } => {
                is_shared && subqueries.is_empty() && other.is_same(&value)
            }
            _ => false,
        });
        if let Some(known) = known {
            return Ok(known.value());
        }
        self.routine_call_count += 1;
        if self.routine_call_count > MAX_CALLS {
            return Err(SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
                .hint("The statement has too many calls of user-defined functions."));
        }
        let ty = value.ty();
        Ok(self.add_pending(PendingSource::Conditional { subqueries: Vec::new(), value }, name, ty))
    }

    /// Compiles the body of a pure function, so that it can be evaluated without a plan step. This
    /// is done for expressions of indexes and generated columns, and for queries on tables that
    /// have such an expression with this function. Returns `None` otherwise.
    fn compile_pure_body(&self, called: &ResolvedRoutine) -> Option<PureBody> {
        let routine = called.routine();
        let is_plain = !self.is_persisted_body
            && (routine.volatility == Volatility::Immutable || routine.language == Language::Sql)
            && !routine.is_definer
            && routine.settings.iter().all(|(name, _)| name == "search_path")
            && routine.outputs().next().is_none()
            && !called.returns_row()
            && called.result.kind != TypeKind::Void;
        let name = routine_by_oid(called.desc.id());
        let uses_function =
            |table: &TableDesc| table.row_expressions().any(|expression| expression.text.contains(&name));
        let is_used_by_table = || {
            let relations = self.levels.last().into_iter().flat_map(|level| &level.scope.relations);
            relations.filter_map(|relation| relation.table.as_ref()).any(|(table, _)| uses_function(table))
        };
        if !is_plain || !self.is_persisted_expr && !is_used_by_table() {
            return None;
        }
        // Errors in the body are reported when the function is called.
        let code = compile_called(self, called, Vec::new()).ok()?;
        let text =
            Arc::new(TextContext { names: self.settings.text.names.clone(), ..TextContext::default() });
        let bind = |expr: &Expr, variables: Variables, to: Option<Type>| -> Option<Scalar> {
            let variables = Arc::new(variables);
            let settings = PlanSettings {
                variables: Some(variables.clone()),
                values: None,
                text: text.clone(),
                ..self.settings.clone()
            };
            let mut binder = Binder::new(self.catalog, &settings, &variables.types);
            binder.is_persisted_body = true;
            let value = binder.bind_simple_expr(expr, to).ok()??;
            let is_impure = value.any(&mut |scalar| match scalar {
                Scalar::Param { index, .. } => *index >= variables.types.len(),
                Scalar::Routine { .. } | Scalar::Subquery { .. } | Scalar::Outer { .. } => true,
                // The clock differs between the writer of an index entry and its readers.
                Scalar::Call { function, .. } => reads_clock(function),
                _ => false,
            });
            // For a SQL function, the volatility of the body counts, even if it is not declared
            // IMMUTABLE.
            let is_immutable = || {
                let mut value = value.clone();
                let column = |(index, ty): (usize, &Type)| Scalar::Column { index, ty: *ty };
                substitute_arguments(
                    &mut value,
                    &called.args.iter().enumerate().map(column).collect::<Vec<_>>(),
                );
                value.is_immutable()
            };
            let is_pure = !is_impure
                && !value.is_volatile()
                && (routine.volatility == Volatility::Immutable || is_immutable());
            is_pure.then_some(value)
        };
        let body = PureBody::new(code, called, &text, &bind)?;
        // Stored values are computed with the default settings. If the session's settings could
        // give another result, a query calls the function normally and does not use the index.
        let differs = |value: &Scalar| depends_on_changed_settings(value, &self.settings.text);
        (self.is_persisted_expr || !body.values.values().any(differs)).then_some(body)
    }

    /// Returns the body of a SQL function with the arguments substituted, if it is one small
    /// expression and inlining preserves its meaning.
    pub(crate) fn try_inline(&self, called: &ResolvedRoutine, args: &[Scalar]) -> Option<Scalar> {
        let routine = called.routine();
        let is_plain = routine.language == Language::Sql
            && !routine.strict
            && !routine.is_definer
            && routine.settings.is_empty()
            && routine.outputs().next().is_none()
            && !called.returns_row()
            && called.result.kind != TypeKind::Void;
        // Routine calls in the arguments come from defaults and would not get a plan step. Nested
        // inlining is excluded because an aggregate can be used in its own support function.
        if !is_plain || self.is_inlined || args.iter().any(Scalar::calls_routines) {
            return None;
        }
        // The call reports a refusal, if it is reached.
        self.check_code_of(called.desc.id()).ok()?;
        // Errors in the body are reported when the function is called.
        let code = compile_called(self, called, Vec::new()).ok()?;
        let [fragment] = code.fragments.as_slice() else { return None };
        let parsed = cairn_sql_parser::parse::parse_one(&fragment.text).ok()??;
        let expr = as_simple_expression(&parsed.statement)?;
        let variables =
            Arc::new(code.variables(0, |slot| (code.slots[slot].ty, code.slots[slot].fields.clone())));
        let settings =
            PlanSettings { values: None, ..self.settings.clone() }.with_variables(Some(variables.clone()));
        let mut binder = Binder::new(self.catalog, &settings, &variables.types);
        binder.is_inlined = true;
        let mut value = binder.bind_simple_expr(expr, Some(called.result)).ok()??;
        let mut uses = vec![0; args.len()];
        let mut is_too_volatile = false;
        value.any(&mut |scalar| {
            match scalar {
                Scalar::Param { index, .. } => uses[*index] += 1,
                Scalar::Call { function, .. } => is_too_volatile |= function.volatility > routine.volatility,
                Scalar::Routine { .. } => is_too_volatile = true,
                _ => {}
            }
            false
        });
        let once = |(arg, uses): (&Scalar, &usize)| *uses == 1 || !arg.is_volatile();
        if is_too_volatile || !is_shallow(&value, MAX_INLINED_DEPTH) || !args.iter().zip(&uses).all(once) {
            return None;
        }
        substitute_arguments(&mut value, args);
        Some(value)
    }

    /// Returns the fields of the row that a routine returns, if the pending column at the virtual
    /// position `index` is such a call.
    pub(crate) fn columns_of_call(&self, index: usize) -> Option<&Arc<[Field]>> {
        let applies = &self.levels.last()?.pending;
        let pending = applies.iter().find(|pending| PENDING_BASE + pending.number == index)?;
        match &pending.source {
            PendingSource::Conditional { value: Scalar::Routine { called, .. }, .. }
            | PendingSource::SetFunction(RowSource::Routine { called, .. })
                if called.returns_row() =>
            {
                Some(&called.columns)
            }
            _ => None,
        }
    }

    /// Returns the row source and output columns for a routine call in FROM.
    pub(crate) fn routine_in_from(&self, call: RoutineCall) -> (RowSource, Vec<OutputColumn>) {
        let RoutineCall { called, args } = call;
        let column = |field: &Field| OutputColumn { name: field.name.clone(), ty: field.ty, source: (0, 0) };
        let columns = called.columns.iter().map(column).collect();
        (RowSource::Routine { called, args, expands: true }, columns)
    }

    /// Binds CALL and returns the procedure with its input arguments. OUT arguments must be
    /// written, but their values are ignored.
    pub fn bind_procedure_call(
        &mut self,
        call: &FunctionCall,
    ) -> Result<(Arc<ResolvedRoutine>, Vec<Scalar>)> {
        let position = call.name.position;
        self.levels.push(QueryLevel {
            is_standalone: true,
            ..QueryLevel::new(Scope::default(), Clause::Other("CALL arguments"))
        });
        let bound = self.bind_call_arguments(call);
        let level = self.levels.pop().expect("the level was pushed above");
        let mut args = bound?;
        if !level.pending.is_empty() {
            let message = "cannot use subquery in CALL argument";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(position));
        }
        let mut all = self.routines_named(call);
        all.retain(|desc| desc.definition.is_procedure);
        let given = arg_types(&args);
        for desc in &all {
            let routine = &desc.definition;
            // OUT arguments appear in the call but not in the signature.
            let Some(out) = out_argument_mask(routine, call) else { continue };
            let positional = args.len() - call.names.len();
            let is_input = |n: &usize| !out[*n];
            let inputs: Vec<(Scalar, usize)> =
                (0..args.len()).filter(is_input).map(|n| args[n].clone()).collect();
            let names: Vec<Ident> = (positional..args.len())
                .filter(is_input)
                .map(|n| call.names[n - positional].clone())
                .collect();
            let types = arg_types(&inputs);
            if let Some(candidate) = CallMatch::new(desc, inputs.len(), &names, call.variadic)
                && matches!(
                    select_candidate(std::slice::from_ref(&candidate.param_types), &types, self.user_casts()),
                    Ok(Some(_))
                )
            {
                self.require_schema_usage(&call.name, desc.schema)?;
                let call = self.build_routine_call(candidate, inputs, position)?;
                return Ok((call.called, call.args));
            }
        }
        if let Some(found) = self.find_routine(call, &mut args, position)? {
            if found.called.routine().is_procedure {
                return Ok((found.called, found.args));
            }
            let message =
                format!("{} is not a procedure", self.format_routine_signature(found.called.descriptor()));
            let hint = "To call a function, use SELECT.";
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).hint(hint).at(position));
        }
        let types: Vec<String> = given.iter().map(|ty| self.format_type(*ty)).collect();
        let message = format!("procedure {}({}) does not exist", call.name, types.join(", "));
        let hint = "No procedure matches the given name and argument types. You might need to add explicit type casts.";
        Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, message).hint(hint).at(position))
    }

    /// Formats a routine's signature, such as `f(integer, text)`.
    pub(crate) fn format_routine_signature(&self, desc: &RoutineDesc) -> String {
        let signature = desc.definition.signature();
        let types: Vec<String> = signature.into_iter().map(|ty| self.format_type(ty)).collect();
        format!("{}({})", desc.name, types.join(", "))
    }

    /// Returns the variables of the enclosing routine. They are not visible in stored text.
    pub(crate) fn variables(&self) -> Option<&Arc<Variables>> {
        self.settings.variables.as_ref().filter(|_| !self.is_stored)
    }

    /// Returns true if `value` is an array whose first subscript is 0, which is the case for
    /// `TG_ARGV`.
    pub(crate) fn is_zero_based(&self, value: &Scalar) -> bool {
        let Scalar::Param { index, .. } = value else { return false };
        self.variables().is_some_and(|all| all.zero_based_slot == Some(*index))
    }

    /// Resolves a name to a variable of the enclosing routine, or to a field of one. Returns `None`
    /// if there is no such variable.
    pub(crate) fn resolve_variable(&self, parts: &[Ident], position: usize) -> Result<Option<Scalar>> {
        let Some(variables) = self.variables() else { return Ok(None) };
        let names: Vec<&str> = parts.iter().map(|part| part.name.as_str()).collect();
        let Some((variable, used)) = variables.find(&names) else { return Ok(None) };
        let value = Scalar::Param { index: variable.slot, ty: variable.ty };
        let (owner, field) = match &names[used..] {
            [] => return Ok(Some(value)),
            [field] => (variable, *field),
            _ => return Ok(None),
        };
        let Some(fields) = &owner.fields else {
            if owner.ty.kind.repr() != Repr::Record {
                return Ok(None);
            }
            let message = format!("record \"{}\" is not assigned yet", owner.name);
            let detail = "The tuple structure of a not-yet-assigned record is indeterminate.";
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).detail(detail));
        };
        let Some(at) = fields.iter().position(|other| other.name == field) else {
            let message = format!("record \"{}\" has no field \"{field}\"", owner.name);
            return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message).at(position));
        };
        let number = Scalar::constant(Datum::Int4(at as i32), TypeKind::Int4);
        let name = Scalar::constant(Datum::text(field), TypeKind::Text);
        let args = vec![value, number, name];
        Ok(Some(Scalar::Call { function: &FIELD_SELECT, args, ty: fields[at].ty, position }))
    }

    /// Expands a record variable into its fields and their values, as in `new.*`.
    pub(crate) fn variable_fields(&self, parts: &[Ident]) -> Result<Option<Vec<(String, Scalar)>>> {
        let Some(variables) = self.variables() else { return Ok(None) };
        let names: Vec<&str> = parts.iter().map(|part| part.name.as_str()).collect();
        let Some((variable, used)) = variables.find(&names) else { return Ok(None) };
        let Some(fields) = variable.fields.as_ref().filter(|_| used == parts.len()) else { return Ok(None) };
        let mut all = Vec::with_capacity(fields.len());
        for field in fields.iter() {
            let name = Ident { name: field.name.clone(), position: NO_POSITION };
            let path: Vec<Ident> = parts.iter().cloned().chain([name]).collect();
            all.extend(self.resolve_variable(&path, NO_POSITION)?.map(|value| (field.name.clone(), value)));
        }
        Ok(Some(all))
    }

    /// Binds a routine's expression so that it can be evaluated without a plan, and coerces it to
    /// `to` if given. Returns `None` if it needs a plan, because it has subqueries, aggregates or
    /// set-returning functions.
    pub fn bind_simple_expr(&mut self, expr: &Expr, to: Option<Type>) -> Result<Option<Scalar>> {
        let mut level = QueryLevel::new(Scope::default(), Clause::Grouped);
        (level.is_standalone, level.allows_srfs) = (true, true);
        self.levels.push(level);
        let value = self.bind_expr(expr);
        let level = self.levels.pop().expect("the level was pushed above");
        let value = value?;
        if !level.pending.is_empty() || !level.aggregates.is_empty() {
            return Ok(None);
        }
        match to {
            Some(to) => self.coerce_for_variable(value, to).map(Some),
            None => self.unknown_to_text(value, expr.position).map(Some),
        }
    }

    /// Coerces a value for assignment to a variable: with an assignment cast if there is one,
    /// otherwise through text.
    pub fn coerce_for_variable(&mut self, value: Scalar, to: Type) -> Result<Scalar> {
        let text = value.clone();
        match self.try_coerce(value, to, CastContext::Assignment, NO_POSITION)? {
            Ok(value) => Ok(value),
            Err(_) => {
                let text =
                    self.coerce(text, Type::new(TypeKind::Text), CastContext::Explicit, NO_POSITION)?;
                self.coerce(text, to, CastContext::Explicit, NO_POSITION)
            }
        }
    }
}

/// Type lookups for the declarations in a routine's body.
impl Binder<'_> {
    /// Formats a type name for messages.
    pub fn display_type(&self, ty: Type) -> String {
        self.format_type(ty)
    }

    /// Returns the fields of a composite type.
    pub fn fields_of_type(&self, ty: Type) -> Option<Arc<[Field]>> {
        // `fields` also returns fields for an array of a composite type, which is not itself
        // composite.
        self.settings.text.fields(ty.kind).filter(|_| !ty.kind.is_array()).map(Arc::from)
    }

    /// Resolves `table.column%TYPE`.
    pub fn column_type(&self, table: &ObjectName, column: &str) -> Result<Type> {
        let found = self.find_usable_table(table)?.ok_or_else(|| self.undefined_relation(table))?;
        let column =
            found.columns.iter().find(|other| other.name == column && !other.hidden).ok_or_else(|| {
                let message = format!("column \"{column}\" of relation \"{}\" does not exist", found.name);
                SqlError::new(SqlState::UNDEFINED_COLUMN, message)
            })?;
        Ok(column.ty)
    }

    /// Resolves `table%ROWTYPE`.
    pub fn row_type(&self, table: &ObjectName) -> Result<(Type, Arc<[Field]>)> {
        if let Some(found) = self.find_usable_table(table)? {
            return Ok((Type::new(found.row_type()), found.row_fields().into()));
        }
        let found = self.lookup_type(table.schema.as_deref(), &table.name);
        let kind = found.filter(|ty| ty.domain().is_none()).map(|ty| ty.kind);
        match kind.and_then(|kind| Some((kind, self.settings.text.fields(kind)?))) {
            Some((kind, fields)) => Ok((Type::new(kind), fields.into())),
            None => Err(self.undefined_relation(table)),
        }
    }
}

/// Returns true if `value` may evaluate differently under `text` than under the default settings.
fn depends_on_changed_settings(value: &Scalar, text: &TextContext) -> bool {
    value.any(&mut |scalar| match scalar {
        Scalar::Const { ty, .. } => text.changes_input_of(ty.kind),
        Scalar::Call { function, args, ty, .. } if function.volatility != Volatility::Immutable => {
            text.changes_input_of(ty.kind) || args.iter().any(|arg| text.changes_output_of(arg.ty().kind))
        }
        _ => false,
    })
}
