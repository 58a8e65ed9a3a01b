//! Calls of user-defined functions and procedures, and references to the variables of the routine
//! that contains a statement.

use std::sync::Arc;

use cairn_sql_catalog::descriptor::extension::Extension;
use cairn_sql_catalog::descriptor::routine::{ArgDesc, is_polymorphic_arg};
use cairn_sql_catalog::tree::{Call, Expr, Form, Function, NO_POSITION, Select, Statement};
use cairn_sql_catalog::{RoutineDefinition, RoutineDesc};
use cairn_sql_expr::ResolvedRoutine;
use cairn_sql_expr::func::lookup_function;
use cairn_sql_parser::ast::{self, ArgMode, CastContext, FunctionCall, Ident, ObjectName};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::name::ROUTINES_BY_OID;
use cairn_sql_types::{Field, Oid, Repr, Result, Type, TypeKind};

use super::coerce::{arg_types, expand_signature, select_candidate, signature_of};
use super::composite::select_field;
use super::polymorphic::{PolymorphicTypes, array_of, infer_polymorphic, resolve_polymorphic, result_type};
use super::subquery::reject_subqueries;
use crate::bind::Binder;
use crate::bind::query::set_function::returns_set;
use crate::bind::scope::{Clause, QueryLevel, Scope};
use crate::plpgsql::sql::as_simple_expression;

/// A routine that matches a call's argument count and names.
pub(crate) struct CallMatch {
    pub desc: Arc<RoutineDesc>,
    /// The parameter type for each argument, in call order.
    pub param_types: Vec<Type>,
    /// The source of each input parameter's value.
    inputs: Vec<ArgSource>,
    /// Another routine of the same schema matches equally well.
    is_ambiguous: bool,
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
        if inputs
            .iter()
            .zip(&params)
            .any(|(input, arg)| *input == ArgSource::Default && arg.default.is_none())
        {
            return None;
        }
        Some(CallMatch { desc: desc.clone(), param_types, inputs, is_ambiguous: false })
    }

    fn is_variadic(&self) -> bool {
        matches!(self.inputs.last(), Some(ArgSource::Variadic(_)))
    }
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

impl Binder<'_> {
    /// Returns the user-defined routines that have the call's name.
    pub(crate) fn routines_named(&self, call: &FunctionCall) -> Vec<Arc<RoutineDesc>> {
        if call.name.schema.as_deref() == Some(ROUTINES_BY_OID) {
            let found = call.name.name.parse().ok().and_then(|oid| self.catalog.routine(oid));
            return found.into_iter().collect();
        }
        self.catalog.routines(call.name.schema.as_deref(), &call.name.name)
    }

    /// Resolves a call to a user-defined routine and takes `args`. Returns `None` if no such
    /// routine is the best match.
    pub(crate) fn find_routine(
        &mut self,
        call: &FunctionCall,
        args: &mut Vec<Expr>,
        position: usize,
    ) -> Result<Option<Expr>> {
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
            // Among routines with the same parameter types, prefer the one that comes first in the
            // search path, and then one that is not variadic.
            match matches.iter_mut().find(|other| other.param_types == candidate.param_types) {
                Some(other) if other.desc.schema != candidate.desc.schema => {}
                Some(other) if other.is_variadic() && !candidate.is_variadic() => *other = candidate,
                Some(other) => other.is_ambiguous |= other.is_variadic() == candidate.is_variadic(),
                None => matches.push(candidate),
            }
        }
        let builtins = if call.names.is_empty() { lookup_function(&call.name.name) } else { &[] };
        let builtins = builtins
            .iter()
            .filter(|b| {
                call.name.schema.is_none() && self.is_visible(b, None) || self.names_overload(call, b.args)
            })
            .filter_map(|b| expand_signature(b.args, b.variadic, given.len()));
        let mut candidates: Vec<Vec<Type>> = builtins.map(|params| signature_of(&params)).collect();
        // The function of an extension that was not created gives way to a user's of its signature.
        let extension = candidates.first().and_then(|_| Extension::of_function(&call.name.name));
        if extension.is_some_and(|extension| !self.has_extension(extension.name)) {
            let oids = |types: &[Type]| types.iter().map(|ty| ty.oid()).collect::<Vec<_>>();
            candidates.retain(|params| matches.iter().all(|own| oids(&own.param_types) != oids(params)));
        }
        let builtin_count = candidates.len();
        candidates.extend(matches.iter().map(|candidate| candidate.param_types.clone()));
        match select_candidate(&candidates, &given, self.user_casts()) {
            Ok(Some(n)) if n < builtin_count => Ok(None),
            Ok(Some(n)) if !matches[n - builtin_count].is_ambiguous => {
                let candidate = matches.swap_remove(n - builtin_count);
                self.require_schema_usage(&call.name, candidate.desc.schema)?;

                self.build_routine_call(candidate, std::mem::take(args), &call.names, position).map(Some)
            }
            Ok(None) => Ok(None),
            Ok(Some(_)) | Err(()) => {
                let types: Vec<String> = given.iter().map(|ty| self.format_type(*ty)).collect();
                let message = format!("function {}({}) is not unique", call.name, types.join(", "));
                let hint =
                    "Could not choose a best candidate function. You might need to add explicit type casts.";
                Err(SqlError::new(SqlState::AMBIGUOUS_FUNCTION, message).hint(hint).at(position))
            }
        }
    }

    /// Coerces the arguments to the routine's parameter types, puts them in order, and packs
    /// variadic ones. The last arguments have `names`.
    pub(crate) fn build_routine_call(
        &mut self,
        candidate: CallMatch,
        mut args: Vec<Expr>,
        names: &[Ident],
        position: usize,
    ) -> Result<Expr> {
        let (desc, positional) = (candidate.desc, args.len() - names.len());
        let element = infer_polymorphic(&candidate.param_types, &arg_types(&args));
        let mut call = Call::new(Function::Routine(desc.id));
        let mut coerced = Vec::with_capacity(candidate.inputs.len());
        for (input, arg) in candidate.inputs.iter().zip(desc.definition.inputs()) {
            let to = resolve_polymorphic(arg.ty, element);
            call.variadic = arg.mode == ArgMode::Variadic && *input != ArgSource::Default;
            coerced.push(match *input {
                ArgSource::Given(n) => {
                    let value = args[n].take();
                    // `"any"` accepts the argument's own type. An unknown literal is still coerced.
                    let is_any = arg.ty.kind == TypeKind::Any && value.ty.kind != TypeKind::Unknown;
                    let value = if is_any { value } else { self.implicit(value, to)? };
                    match n.checked_sub(positional) {
                        Some(named) => value.wrap(Form::Named(names[named].name.clone(), n)),
                        None => value,
                    }
                }
                ArgSource::Variadic(first) => {
                    let item = to.element().unwrap_or(TypeKind::Text.into());
                    let items = args
                        .split_off(first)
                        .into_iter()
                        .map(|value| self.implicit(value, item))
                        .collect::<Result<Vec<_>>>()?;
                    let ty = array_of(item, position)?.with_collation(self.input_collation(&items)?);
                    Expr::new(Form::Array, items, ty)
                }
                ArgSource::Default => Expr::leaf(Form::Omitted, to),
            });
        }
        let called = self.resolve_routine(&desc, &coerced, position)?;
        let ty = match called.result.kind {
            TypeKind::Record if !called.columns.is_empty() => {
                self.settings.record_types.register(&called.columns)
            }
            _ => called.result,
        };
        let form = if desc.definition.result.is_set { Form::SetFunction(call) } else { Form::Call(call) };
        Ok(Expr::new(form, coerced, ty).at(position))
    }

    /// Returns the descriptor of a routine that a tree calls.
    pub(crate) fn routine(&self, id: Oid) -> Result<Arc<RoutineDesc>> {
        let missing =
            || SqlError::new(SqlState::UNDEFINED_FUNCTION, format!("function with OID {id} does not exist"));
        self.catalog.routine(id).ok_or_else(missing)
    }

    /// Resolves the polymorphic types of a routine for a call with these arguments.
    pub(crate) fn resolve_routine(
        &self,
        desc: &Arc<RoutineDesc>,
        args: &[Expr],
        position: usize,
    ) -> Result<ResolvedRoutine> {
        let element = infer_polymorphic(&desc.definition.signature(), &given_types(args));
        self.instantiate_routine(desc, args.iter().map(|arg| arg.ty).collect(), element, position)
    }

    /// Builds a call of the routine with the OID `id`. Variadic arguments must already be an array.
    /// Returns `None` if the routine does not exist or does not match.
    pub(crate) fn routine_by_id(
        &mut self,
        id: Oid,
        args: Vec<Expr>,
        position: usize,
    ) -> Result<Option<Expr>> {
        let candidate =
            self.catalog.routine(id).and_then(|desc| CallMatch::new(&desc, args.len(), &[], true));
        candidate.map(|candidate| self.build_routine_call(candidate, args, &[], position)).transpose()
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
        if fields.is_empty() || routine.has_single_output() && result.kind.repr() == Repr::Record {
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
            mode: cairn_sql_expr::CallMode::Session,
        })
    }

    /// Fails unless an expression may contain this call of a routine.
    pub(crate) fn check_function(&mut self, call: Expr) -> Result<Expr> {
        let desc = self.called_routine(&call)?;
        if desc.definition.is_procedure {
            let message = format!("{} is a procedure", self.format_routine_signature(&desc));
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
                .hint("To call a procedure, use CALL.")
                .at(call.position));
        }
        if desc.definition.is_trigger() || desc.definition.is_event_trigger() {
            let place = format!("compilation of PL/pgSQL function \"{}\" near line 1", desc.name);
            return Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                "trigger functions can only be called as triggers",
            )
            .context(place));
        }
        if desc.definition.result.is_set {
            self.count_srf(call.position)?;
        }
        Ok(call)
    }

    fn called_routine(&self, call: &Expr) -> Result<Arc<RoutineDesc>> {
        match call.form.call() {
            Some(Call { function: Function::Routine(id), .. }) => self.routine(*id),
            _ => unreachable!("expected a call of a routine"),
        }
    }

    /// Binds CALL. OUT arguments must be written, but their values are ignored.
    pub(crate) fn bind_procedure_call(&mut self, call: &FunctionCall) -> Result<Expr> {
        let position = call.name.position;
        let mut args = self
            .in_level(QueryLevel::of_clause("CALL arguments"), |binder| binder.bind_call_arguments(call))?;
        args.iter().try_for_each(|arg| reject_subqueries(arg, "CALL argument"))?;
        let given = arg_types(&args);
        for desc in self.routines_named(call).iter().filter(|desc| desc.definition.is_procedure) {
            // OUT arguments appear in the call but not in the signature.
            let Some(out) = out_argument_mask(&desc.definition, call) else { continue };
            let positional = args.len() - call.names.len();
            let is_input = |n: &usize| !out[*n];
            let inputs: Vec<Expr> = (0..args.len()).filter(is_input).map(|n| args[n].clone()).collect();
            let names: Vec<Ident> = (positional..args.len())
                .filter(is_input)
                .map(|n| call.names[n - positional].clone())
                .collect();
            if let Some(candidate) = CallMatch::new(desc, inputs.len(), &names, call.variadic)
                && let Ok(Some(_)) = select_candidate(
                    std::slice::from_ref(&candidate.param_types),
                    &arg_types(&inputs),
                    self.user_casts(),
                )
            {
                self.require_schema_usage(&call.name, desc.schema)?;
                return self.build_routine_call(candidate, inputs, &names, position);
            }
        }
        if let Some(found) = self.find_routine(call, &mut args, position)? {
            let desc = self.called_routine(&found)?;
            if desc.definition.is_procedure {
                return Ok(found);
            }
            let message = format!("{} is not a procedure", self.format_routine_signature(&desc));
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
                .hint("To call a function, use SELECT.")
                .at(position));
        }
        let message =
            format!("procedure {} does not exist", self.format_signature(&call.name.to_string(), &given));
        let hint = "No procedure matches the given name and argument types. You might need to add explicit type casts.";
        Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, message).hint(hint).at(position))
    }

    /// Formats a routine's signature, such as `f(integer, text)`.
    pub(crate) fn format_routine_signature(&self, desc: &RoutineDesc) -> String {
        let signature = desc.definition.signature();
        let types: Vec<String> = signature.into_iter().map(|ty| self.format_type(ty)).collect();
        format!("{}({})", desc.name, types.join(", "))
    }

    /// Resolves a name to a variable of the enclosing routine, or to a field of one. Returns `None`
    /// if there is no such variable.
    pub(crate) fn resolve_variable(&self, parts: &[Ident], position: usize) -> Result<Option<Expr>> {
        let Some(variables) = self.variables() else { return Ok(None) };
        let names: Vec<&str> = parts.iter().map(|part| part.name.as_str()).collect();
        let Some((variable, used)) = variables.find(&names) else { return Ok(None) };
        let value = Expr::leaf(Form::Param(variable.slot), variable.ty).at(position);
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
            // The system columns of a trigger's rows are variables of their own.
            let of_row = ["new", "old"].get(owner.slot).map(|row| format!("{row}.{field}"));
            if let Some(column) = variables.all.iter().find(|other| Some(&*other.name) == of_row.as_deref()) {
                return Ok(Some(Expr::leaf(Form::Param(column.slot), column.ty).at(position)));
            }
            if let Some(error) = super::system_column::unavailable_error(field) {
                return Err(error.at(position));
            }
            let message = format!("record \"{}\" has no field \"{field}\"", owner.name);
            return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message).at(position));
        };
        let named = self
            .named_fields(owner.ty)
            .and_then(|all| all.into_iter().find(|(_, other)| other.name == field));
        Ok(Some(match named {
            Some(named) => select_field(value, &named),
            None => Expr::new(Form::Field(at as i16 + 1, Some(field.to_owned())), vec![value], fields[at].ty),
        }))
    }

    /// Expands a record variable into its fields and their values, as in `new.*`.
    pub(crate) fn variable_fields(&self, parts: &[Ident]) -> Result<Option<Vec<(String, Expr)>>> {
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
    pub(crate) fn bind_simple_expr(&mut self, expr: &ast::Expr, to: Option<Type>) -> Result<Option<Expr>> {
        let level = QueryLevel { allows_srfs: true, ..QueryLevel::new(Scope::default(), Clause::Grouped) };
        let value = self.in_level(level, |binder| binder.bind_expr(expr))?;
        self.as_simple_value(value, to)
    }

    /// Like [`Binder::bind_simple_expr`], for a statement that is a bare `SELECT expression`.
    /// Returns `None` for other statements.
    pub(crate) fn bind_simple_statement(
        &mut self,
        statement: &ast::Statement,
        to: Option<Type>,
    ) -> Result<Option<Expr>> {
        let ast::Statement::Stored(stored) = statement else {
            return as_simple_expression(statement).map_or(Ok(None), |expr| self.bind_simple_expr(expr, to));
        };
        let Statement::Query(query) = self.load_statement(stored)? else { return Ok(None) };
        match query.select() {
            Some(select @ Select { items, .. })
                if items.len() == 1
                    && !query.has_clauses()
                    && *select == (Select { items: items.clone(), ..Select::default() }) =>
            {
                self.as_simple_value(items[0].clone(), to)
            }
            _ => Ok(None),
        }
    }

    fn as_simple_value(&mut self, value: Expr, to: Option<Type>) -> Result<Option<Expr>> {
        let needs_plan = |part: &Expr| {
            matches!(
                part.form,
                Form::Subquery(_) | Form::Aggregate { .. } | Form::Grouping(_) | Form::Window { .. }
            ) || returns_set(part)
        };
        match to {
            _ if value.find(&needs_plan).is_some() => Ok(None),
            Some(to) => self.coerce_for_variable(value, to).map(Some),
            None => self.unknown_to_text(value).map(Some),
        }
    }

    /// Coerces a value for assignment to a variable: with an assignment cast if there is one,
    /// otherwise through text.
    pub(crate) fn coerce_for_variable(&mut self, value: Expr, to: Type) -> Result<Expr> {
        let value = value.at(NO_POSITION);
        if let Ok(value) = self.try_coerce(value.clone(), to, CastContext::Assignment)? {
            return Ok(value);
        }
        let text = self.coerce(value, Type::new(TypeKind::Text), CastContext::Explicit)?;
        self.coerce(text, to, CastContext::Explicit)
    }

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

/// Returns the types that determine the polymorphic types of a call. Defaults do not.
pub(crate) fn given_types(args: &[Expr]) -> Vec<Type> {
    args.iter()
        .map(|arg| if arg.form == Form::Omitted { TypeKind::Unknown.into() } else { arg.ty.unmodified() })
        .collect()
}
