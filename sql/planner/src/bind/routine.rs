//! Calls of users' routines, and the variables of the routine that a statement is in.

use std::sync::Arc;

use super::Binder;
use super::coerce::{NOWHERE, choose, signature};
use super::open::{Open, array_of, concrete, element_of, result_type};
use super::scope::{APPLIED, AppliedBy, Clause, Level, Scope};
use crate::ast::{ArgMode, CastContext, Expr, FunctionCall, Ident, ObjectName, TypeName};
use crate::catalog::extension::has_function;
use crate::catalog::privilege::Rights;
use crate::catalog::routine::{ArgDesc, CalledRoutine, Language, is_open};
use crate::catalog::{RoutineDesc, TableDesc};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::{Called, Scalar};
use crate::func::{FIELD, Volatility, lookup_function, reads_clock};
use crate::plan::physical::RowSource;
use crate::plan::{OutputColumn, PlanSettings, Variables};
use crate::plpgsql::computed::Body;
use crate::plpgsql::sql::value_of;
use crate::plpgsql::{Declared, Wanted, compile_called};
use crate::types::name::{ROUTINES_BY_OID, routine_by_oid};
use crate::types::{Datum, Field, Oid, Repr, TextContext, Type, TypeKind};

/// A call that fits a routine.
pub(super) struct Fit {
    pub desc: Arc<TableDesc>,
    /// Types that it wants of the arguments given, in their order.
    pub wanted: Vec<TypeKind>,
    /// Where each input comes from.
    inputs: Vec<Input>,
    /// How many inputs have their defaults.
    defaults: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum Input {
    /// The argument of this number.
    Given(usize),
    /// All from this one on, as an array.
    Rest(usize),
    Default,
}

impl Fit {
    /// How a call with `count` arguments, the last of which have names, could be one of a routine.
    pub fn new(desc: &Arc<TableDesc>, count: usize, names: &[Ident], spread: bool) -> Option<Fit> {
        let routine = desc.routine.as_ref()?;
        let takes: Vec<&ArgDesc> = routine.inputs().collect();
        let positional = count - names.len();
        let rest = takes
            .iter()
            .position(|arg| arg.mode == ArgMode::Variadic)
            .filter(|_| !spread && names.is_empty());
        let mut wanted = Vec::with_capacity(count);
        let mut inputs = vec![Input::Default; takes.len()];
        for (n, arg) in takes.iter().enumerate().take(positional) {
            if rest == Some(n) {
                let element = arg.ty.kind.element().unwrap_or(match arg.ty.kind {
                    TypeKind::AnyArray => TypeKind::AnyElement,
                    TypeKind::AnyCompatibleArray => TypeKind::AnyCompatible,
                    _ => TypeKind::Any,
                });
                wanted.resize(positional, element);
                inputs[n] = Input::Rest(n);
                break;
            }
            wanted.push(arg.ty.kind);
            inputs[n] = Input::Given(n);
        }
        if wanted.len() < positional {
            return None;
        }
        for (n, name) in names.iter().enumerate() {
            let at = takes.iter().position(|arg| arg.name == name.name)?;
            if inputs[at] != Input::Default {
                return None;
            }
            inputs[at] = Input::Given(positional + n);
            wanted.push(takes[at].ty.kind);
        }
        let missing = inputs.iter().zip(&takes).filter(|(input, _)| **input == Input::Default);
        if missing.clone().any(|(_, arg)| arg.default.is_none()) {
            return None;
        }
        let defaults = missing.count();
        Some(Fit { desc: desc.clone(), wanted, inputs, defaults })
    }
}

/// How many steps for calls of users' functions a plan may have, each over the one before: what runs plans recurses.
const MAX_CALLS: usize = 300;

/// How deep what stands in the place of a call may be: calls nest, and what compiles expressions recurses.
const MAX_INLINED_DEPTH: usize = 5;

fn is_shallow(scalar: &Scalar, depth: usize) -> bool {
    depth > 0 && scalar.children().into_iter().all(|child| is_shallow(child, depth - 1))
}

/// Puts a call's arguments in the place of parameters.
fn put_arguments(scalar: &mut Scalar, args: &[Scalar]) {
    if let Scalar::Param { index, .. } = scalar {
        *scalar = args[*index].clone();
        return;
    }
    scalar.children_mut().into_iter().for_each(|child| put_arguments(child, args));
}

/// Which arguments of a CALL only come out, by number; `None`: the procedure has no such ones, or lacks some.
fn only_out(routine: &RoutineDesc, call: &FunctionCall) -> Option<Vec<bool>> {
    let args = &routine.args;
    let rest = args.iter().position(|arg| arg.mode == ArgMode::Variadic).unwrap_or(usize::MAX);
    let positional = call.args.len() - call.names.len();
    let named = call.names.iter().map(|name| args.iter().position(|arg| arg.name == name.name));
    let places: Option<Vec<usize>> = (0..positional).map(|n| Some(n.min(rest))).chain(named).collect();
    let is_out = |place: usize| args.get(place).is_some_and(|arg| arg.mode == ArgMode::Out);
    let out: Vec<bool> = places?.into_iter().map(is_out).collect();
    let wanted = args.iter().filter(|arg| arg.mode == ArgMode::Out).count();
    (wanted > 0 && out.iter().filter(|out| **out).count() == wanted).then_some(out)
}

/// A call with its arguments as the routine takes them.
pub(super) struct RoutineCall {
    pub called: Arc<Called>,
    pub args: Vec<Scalar>,
}

impl Binder<'_> {
    /// The users' routines that a call may mean.
    pub(super) fn routines_named(&self, call: &FunctionCall) -> Vec<Arc<TableDesc>> {
        if call.name.schema.as_deref() == Some(ROUTINES_BY_OID) {
            let found = call.name.name.parse().ok().and_then(|oid| self.catalog.relation(oid));
            return found.into_iter().filter(|desc| desc.routine.is_some()).collect();
        }
        // Stored text keeps the schema of an extension's function. A routine that is created there
        // later must not capture the call.
        let is_extension =
            || (self.is_stored || self.body_bindings().is_some()) && has_function(&call.name.name);
        if self.ignores_search_path() && call.name.schema.is_none() || is_extension() {
            // The catalog's texts mean built-in ones by that, wherever who uses them looks for names.
            return Vec::new();
        }
        self.catalog.routines(call.name.schema.as_deref(), &call.name.name)
    }

    /// The user's routine that a call means, if it is one; `args` are taken then.
    pub(super) fn find_routine(
        &mut self,
        call: &FunctionCall,
        args: &mut Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Option<RoutineCall>> {
        let mut routines = self.routines_named(call);
        routines.retain(|desc| desc.routine.as_ref().is_some_and(|routine| routine.aggregate.is_none()));
        if routines.is_empty() {
            return Ok(None);
        }
        let given: Vec<TypeKind> = args.iter().map(|(arg, _)| arg.ty().kind).collect();
        let mut fits: Vec<Fit> = Vec::new();
        for fit in routines.iter().filter_map(|desc| Fit::new(desc, given.len(), &call.names, call.variadic))
        {
            // Of those that want the same the one with the fewest defaults is meant.
            match fits.iter_mut().find(|other| other.wanted == fit.wanted) {
                Some(other) if other.defaults > fit.defaults => *other = fit,
                Some(_) => {}
                None => fits.push(fit),
            }
        }
        let builtins = if call.name.schema.is_none() && call.names.is_empty() {
            lookup_function(&call.name.name)
        } else {
            &[]
        };
        let builtins = builtins.iter().filter_map(|b| signature(b.args, b.variadic, given.len()));
        let mut candidates: Vec<Vec<TypeKind>> = builtins.collect();
        let built_in = candidates.len();
        candidates.extend(fits.iter().map(|fit| fit.wanted.clone()));
        match choose(&candidates, &given, self.casts()) {
            Ok(Some(n)) if n < built_in => Ok(None),
            Ok(Some(n)) => {
                let fit = fits.swap_remove(n - built_in);
                self.use_schema(&call.name, fit.desc.schema)?;
                self.note(|notes| notes.routines.insert(call.name.position, fit.desc.id));
                // Also in a view it is called by who runs the statement.
                self.needs.add(0, fit.desc.id, Rights::EXECUTE);
                self.fitted(fit, std::mem::take(args), position).map(Some)
            }
            Ok(None) => Ok(None),
            Err(()) => {
                let types: Vec<String> = given.iter().map(|kind| self.shown(*kind)).collect();
                let message = format!("function {}({}) is not unique", call.name, types.join(", "));
                let hint =
                    "Could not choose a best candidate function. You might need to add explicit type casts.";
                Err(SqlError::new(SqlState::AMBIGUOUS_FUNCTION, message).hint(hint).at(position))
            }
        }
    }

    /// Converts the arguments to what a routine takes.
    pub(super) fn fitted(
        &mut self,
        fit: Fit,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<RoutineCall> {
        let desc = fit.desc;
        let routine = desc.routine.as_ref().expect("it is one");
        let given: Vec<TypeKind> = args.iter().map(|(arg, _)| arg.ty().kind).collect();
        let element = element_of(&fit.wanted, &given);
        let mut args: Vec<Option<(Scalar, usize)>> = args.into_iter().map(Some).collect();
        let mut taken = Vec::with_capacity(fit.inputs.len());
        for (input, arg) in fit.inputs.iter().zip(routine.inputs()) {
            let to = Type::new(concrete(arg.ty.kind, element));
            let value = match input {
                Input::Given(n) => {
                    let (value, at) = args[*n].take().expect("each is used once");
                    // `"any"` takes what comes, but no unknown.
                    let is_any = arg.ty.kind == TypeKind::Any && value.ty().kind != TypeKind::Unknown;
                    let to = if is_any { value.ty() } else { to };
                    self.coerce(value, to, CastContext::Implicit, at)?
                }
                Input::Rest(first) => {
                    let item = Type::new(to.kind.element().unwrap_or(TypeKind::Text));
                    let rest = args.split_off(*first).into_iter().flatten();
                    let items = rest.map(|(value, at)| self.coerce(value, item, CastContext::Implicit, at));
                    Scalar::Array { items: items.collect::<Result<_>>()?, ty: array_of(item.kind, position)? }
                }
                Input::Default => {
                    let text = arg.default.as_deref().expect("it has one, or the call does not fit");
                    let value =
                        self.nested(|binder| binder.stored_expression(text, "DEFAULT expressions"))?;
                    self.coerce(value, to, CastContext::Assignment, NOWHERE)?
                }
            };
            taken.push(self.belonging(value, arg.domain)?);
        }
        let called = self.called(&desc, taken.iter().map(Scalar::ty).collect(), element, position)?;
        Ok(RoutineCall { called: Arc::new(called), args: taken })
    }

    /// A call of the routine of an OID with the arguments that it takes, those of VARIADIC as an array; `None`: there is none.
    pub(super) fn routine_by_id(
        &mut self,
        id: Oid,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Option<RoutineCall>> {
        let desc = self.catalog.relation(id);
        let fit = desc.and_then(|desc| Fit::new(&desc, args.len(), &[], true));
        fit.map(|fit| self.fitted(fit, args, position)).transpose()
    }

    /// A routine for arguments of certain types.
    pub(super) fn called(
        &self,
        desc: &Arc<TableDesc>,
        args: Vec<Type>,
        element: Option<Open>,
        position: usize,
    ) -> Result<Called> {
        let routine = desc.routine.as_ref().expect("it is one");
        let outputs: Vec<&ArgDesc> = routine.outputs().collect();
        let actual = |ty: Type| match is_open(ty.kind) {
            true => result_type(ty.kind, element, position),
            false => Ok(ty),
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
        Ok(Called { desc: desc.clone(), args, result, columns: fields.into(), body: None })
    }

    /// A call in an expression.
    pub(super) fn routine_in_expression(&mut self, call: RoutineCall, position: usize) -> Result<Scalar> {
        let RoutineCall { called, args } = call;
        let (name, ty) = (called.desc.name().to_owned(), called.result);
        let routine = called.routine();
        if routine.is_procedure {
            let message = format!("{} is a procedure", self.signature_of(called.descriptor()));
            let hint = "To call a procedure, use CALL.";
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).hint(hint).at(position));
        }
        if routine.is_trigger() || routine.is_event_trigger() {
            let message = "trigger functions can only be called as triggers";
            let place = format!("compilation of PL/pgSQL function \"{name}\" near line 1");
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).context(place));
        }
        if routine.result.is_set {
            return self.joined_set(RowSource::Routine { called, args, expands: false }, name, ty, position);
        }
        if let Some(body) = self.computed(&called) {
            let called = Arc::new(Called { body: Some(Arc::new(body)), ..(*called).clone() });
            return Ok(Scalar::Routine { called, args, ty });
        }
        let in_query = self.levels.last().is_some_and(|level| !level.is_lone);
        if in_query && let Some(value) = self.inlined(&called, &args) {
            return Ok(value);
        }
        self.calling(Scalar::Routine { called, args, ty }, name)
    }

    /// An expression of the query that may call users' routines, which nothing but a step of its own can.
    pub(super) fn calling(&mut self, value: Scalar, name: String) -> Result<Scalar> {
        let is_by_itself = |level: &&Level| !level.is_lone && value.calls_routines();
        let Some(level) = self.levels.last().filter(is_by_itself) else { return Ok(value) };
        // What is written twice is computed once where that makes no difference, or has to agree.
        let is_shared = level.shares_calls || !value.is_volatile();
        let known = level.applies.iter().find(|applied| match &applied.by {
            AppliedBy::Conditional { subqueries, value: other } => {
                is_shared && subqueries.is_empty() && other.same(&value)
            }
            _ => false,
        });
        if let Some(known) = known {
            return Ok(known.value());
        }
        self.calls += 1;
        if self.calls > MAX_CALLS {
            return Err(SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
                .hint("The statement has too many calls of users' functions."));
        }
        let ty = value.ty();
        Ok(self.applied(AppliedBy::Conditional { subqueries: Vec::new(), value }, name, ty))
    }

    /// The body of a function that only computes, and whose values indexes and generated columns keep, or which queries of such
    /// tables ask for.
    fn computed(&self, called: &Called) -> Option<Body> {
        let routine = called.routine();
        let is_plain = !self.is_body
            && (routine.volatility == Volatility::Immutable || routine.language == Language::Sql)
            && !routine.is_definer
            && routine.settings.iter().all(|(name, _)| name == "search_path")
            && routine.outputs().next().is_none()
            && !called.returns_row()
            && called.result.kind != TypeKind::Void;
        let name = routine_by_oid(called.desc.id());
        let keeps = |table: &TableDesc| table.row_expressions().any(|kept| kept.text.contains(&name));
        let is_kept = || {
            let relations = self.levels.last().into_iter().flat_map(|level| &level.scope.relations);
            relations.filter_map(|relation| relation.table.as_ref()).any(|(table, _)| keeps(table))
        };
        if !is_plain || !self.computes && !is_kept() {
            return None;
        }
        // Whatever is wrong with it is said when it is called.
        let code = compile_called(self, called, Vec::new()).ok()?;
        let text =
            Arc::new(TextContext { names: self.settings.text.names.clone(), ..TextContext::default() });
        let bind = |expr: &Expr, variables: Variables, to: Option<Wanted>| -> Option<Scalar> {
            let variables = Arc::new(variables);
            let settings = PlanSettings {
                variables: Some(variables.clone()),
                values: None,
                text: text.clone(),
                ..self.settings.clone()
            };
            let mut binder = Binder::new(self.catalog, &settings, &variables.types);
            binder.is_body = true;
            let value = binder.value(expr, to).ok()??;
            let is_other = value.any(&mut |scalar| match scalar {
                Scalar::Param { index, .. } => *index >= variables.types.len(),
                Scalar::Routine { .. } | Scalar::Subquery { .. } | Scalar::Outer { .. } => true,
                // There is no time that all who look for an entry agree on.
                Scalar::Call { function, .. } => reads_clock(function),
                _ => false,
            });
            // What a function in SQL is made of counts, whatever it says of itself.
            let is_immutable = || {
                let mut value = value.clone();
                let column = |(index, ty): (usize, &Type)| Scalar::Column { index, ty: *ty };
                put_arguments(&mut value, &called.args.iter().enumerate().map(column).collect::<Vec<_>>());
                value.is_immutable()
            };
            let is_fit = !is_other
                && !value.is_volatile()
                && (routine.volatility == Volatility::Immutable || is_immutable());
            is_fit.then_some(value)
        };
        let body = Body::new(code, called, &text, &bind)?;
        // Stored values are computed with the default settings. If the session's settings could
        // give another result, a query calls the function normally and does not use the index.
        let differs = |value: &Scalar| depends_on_changed_settings(value, &self.settings.text);
        (self.computes || !body.values.values().any(differs)).then_some(body)
    }

    /// What a function in SQL computes in the place of its call, where that is one small expression and means the same.
    pub(super) fn inlined(&self, called: &Called, args: &[Scalar]) -> Option<Scalar> {
        let routine = called.routine();
        let is_plain = routine.language == Language::Sql
            && !routine.strict
            && !routine.is_definer
            && routine.settings.is_empty()
            && routine.outputs().next().is_none()
            && !called.returns_row()
            && called.result.kind != TypeKind::Void;
        // Calls in its arguments, which are those of defaults, would be left alone in the query; and an aggregate may be part of
        // what its own function computes.
        if !is_plain || self.is_inlined || args.iter().any(Scalar::calls_routines) {
            return None;
        }
        // Whatever is wrong with it is said when it is called.
        let code = compile_called(self, called, Vec::new()).ok()?;
        let [fragment] = code.fragments.as_slice() else { return None };
        let parsed = crate::parse::parse_one(&fragment.text).ok()??;
        let expr = value_of(&parsed.statement)?;
        let variables =
            Arc::new(code.variables(0, |slot| (code.slots[slot].ty, code.slots[slot].fields.clone())));
        let settings = PlanSettings { values: None, ..self.settings.clone() }.inside(Some(variables.clone()));
        let mut binder = Binder::new(self.catalog, &settings, &variables.types);
        binder.is_inlined = true;
        let to = (called.result, routine.result.domain);
        let mut value = binder.value(expr, Some(to)).ok()??;
        let mut uses = vec![0; args.len()];
        let mut varies = false;
        value.any(&mut |scalar| {
            match scalar {
                Scalar::Param { index, .. } => uses[*index] += 1,
                Scalar::Call { function, .. } => varies |= function.volatility > routine.volatility,
                Scalar::Routine { .. } => varies = true,
                _ => {}
            }
            false
        });
        let once = |(arg, uses): (&Scalar, &usize)| *uses == 1 || !arg.is_volatile();
        if varies || !is_shallow(&value, MAX_INLINED_DEPTH) || !args.iter().zip(&uses).all(once) {
            return None;
        }
        put_arguments(&mut value, args);
        Some(value)
    }

    /// The columns of the row that a function gives whose value has a virtual position.
    pub(super) fn columns_of_call(&self, index: usize) -> Option<&Arc<[Field]>> {
        let applies = &self.levels.last()?.applies;
        let applied = applies.iter().find(|applied| APPLIED + applied.number == index)?;
        match &applied.by {
            AppliedBy::Conditional { value: Scalar::Routine { called, .. }, .. }
            | AppliedBy::Set(RowSource::Routine { called, .. })
                if called.returns_row() =>
            {
                Some(&called.columns)
            }
            _ => None,
        }
    }

    /// A call in FROM: its rows, and their columns.
    pub(super) fn routine_in_from(&self, call: RoutineCall) -> (RowSource, Vec<OutputColumn>) {
        let RoutineCall { called, args } = call;
        let column = |field: &Field| OutputColumn { name: field.name.clone(), ty: field.ty, source: (0, 0) };
        let columns = called.columns.iter().map(column).collect();
        (RowSource::Routine { called, args, expands: true }, columns)
    }

    /// CALL: the procedure with its arguments. Those that only come out are given, too, and do not matter.
    pub fn procedure_call(&mut self, call: &FunctionCall) -> Result<(Arc<Called>, Vec<Scalar>)> {
        let position = call.name.position;
        self.levels
            .push(Level { is_lone: true, ..Level::new(Scope::default(), Clause::Other("CALL arguments")) });
        let bound = self.call_arguments(call);
        let level = self.levels.pop().expect("it was pushed");
        let mut args = bound?;
        if !level.applies.is_empty() {
            let message = "cannot use subquery in CALL argument";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(position));
        }
        let mut all = self.routines_named(call);
        all.retain(|desc| desc.routine.as_ref().is_some_and(|routine| routine.is_procedure));
        let given: Vec<TypeKind> = args.iter().map(|(arg, _)| arg.ty().kind).collect();
        for desc in &all {
            let routine = desc.routine.as_ref().expect("it is one");
            // Arguments that only come out are left out of the signature, but written.
            let Some(out) = only_out(routine, call) else { continue };
            let positional = args.len() - call.names.len();
            let goes_in = |n: &usize| !out[*n];
            let inputs: Vec<(Scalar, usize)> =
                (0..args.len()).filter(goes_in).map(|n| args[n].clone()).collect();
            let names: Vec<Ident> = (positional..args.len())
                .filter(goes_in)
                .map(|n| call.names[n - positional].clone())
                .collect();
            let kinds: Vec<TypeKind> = inputs.iter().map(|(arg, _)| arg.ty().kind).collect();
            if let Some(fit) = Fit::new(desc, inputs.len(), &names, call.variadic)
                && matches!(choose(std::slice::from_ref(&fit.wanted), &kinds, self.casts()), Ok(Some(_)))
            {
                self.use_schema(&call.name, desc.schema)?;
                let call = self.fitted(fit, inputs, position)?;
                return Ok((call.called, call.args));
            }
        }
        if let Some(found) = self.find_routine(call, &mut args, position)? {
            if found.called.routine().is_procedure {
                return Ok((found.called, found.args));
            }
            let message = format!("{} is not a procedure", self.signature_of(found.called.descriptor()));
            let hint = "To call a function, use SELECT.";
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).hint(hint).at(position));
        }
        let types: Vec<String> = given.iter().map(|kind| self.shown(*kind)).collect();
        let message = format!("procedure {}({}) does not exist", call.name, types.join(", "));
        let hint = "No procedure matches the given name and argument types. You might need to add explicit type casts.";
        Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, message).hint(hint).at(position))
    }

    /// `f(integer,text)`
    pub(super) fn signature_of(&self, desc: &TableDesc) -> String {
        let signature = desc.routine.as_ref().map(RoutineDesc::signature).unwrap_or_default();
        let types: Vec<String> = signature.into_iter().map(|kind| self.shown(kind)).collect();
        format!("{}({})", desc.name, types.join(", "))
    }

    /// The variables of the routine around the statement, if they are there for what is bound.
    pub(super) fn variables(&self) -> Option<&Arc<Variables>> {
        self.settings.variables.as_ref().filter(|_| !self.is_stored)
    }

    /// Whether a value is an array whose first element has the subscript 0: PostgreSQL's `TG_ARGV`.
    pub(super) fn counts_from_zero(&self, value: &Scalar) -> bool {
        let Scalar::Param { index, .. } = value else { return false };
        self.variables().is_some_and(|all| all.from_zero == Some(*index))
    }

    /// The variable of the routine around the statement that a name means; `None`: there is none.
    pub(super) fn variable(&self, parts: &[Ident], position: usize) -> Result<Option<Scalar>> {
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
        Ok(Some(Scalar::Call { function: &FIELD, args, ty: fields[at].ty, position }))
    }

    /// The fields of a variable that is a row, with their values: `new.*`.
    pub(super) fn variable_fields(&self, parts: &[Ident]) -> Result<Option<Vec<(String, Scalar)>>> {
        let Some(variables) = self.variables() else { return Ok(None) };
        let names: Vec<&str> = parts.iter().map(|part| part.name.as_str()).collect();
        let Some((variable, used)) = variables.find(&names) else { return Ok(None) };
        let Some(fields) = variable.fields.as_ref().filter(|_| used == parts.len()) else { return Ok(None) };
        let mut all = Vec::with_capacity(fields.len());
        for field in fields.iter() {
            let name = Ident { name: field.name.clone(), position: NOWHERE };
            let path: Vec<Ident> = parts.iter().cloned().chain([name]).collect();
            all.extend(self.variable(&path, NOWHERE)?.map(|value| (field.name.clone(), value)));
        }
        Ok(Some(all))
    }

    /// An expression that is a program by itself, brought to a type if one is wanted; `None`: it has subqueries, aggregates
    /// or sets, and needs a plan.
    pub fn value(&mut self, expr: &Expr, to: Option<(Type, Option<Oid>)>) -> Result<Option<Scalar>> {
        let mut level = Level::new(Scope::default(), Clause::Grouped);
        (level.is_lone, level.takes_sets) = (true, true);
        self.levels.push(level);
        let value = self.expr(expr);
        let level = self.levels.pop().expect("it was pushed");
        let value = value?;
        if !level.applies.is_empty() || !level.aggregates.is_empty() {
            return Ok(None);
        }
        match to {
            Some((to, domain)) => self.converted_value(value, to, domain).map(Some),
            None => self.known(value, expr.position).map(Some),
        }
    }

    /// The same with the domain above the type.
    pub fn converted_value(&mut self, value: Scalar, to: Type, domain: Option<Oid>) -> Result<Scalar> {
        let value = self.as_variable(value, to)?;
        self.belonging(value, domain)
    }

    /// A value as a variable of a type takes it: by assignment, else by way of its text.
    pub(super) fn as_variable(&mut self, value: Scalar, to: Type) -> Result<Scalar> {
        let text = value.clone();
        match self.try_coerce(value, to, CastContext::Assignment, NOWHERE)? {
            Ok(value) => Ok(value),
            Err(_) => {
                let text = self.coerce(text, Type::new(TypeKind::Text), CastContext::Explicit, NOWHERE)?;
                self.coerce(text, to, CastContext::Explicit, NOWHERE)
            }
        }
    }
}

/// What declarations in a body ask for.
impl Binder<'_> {
    /// A type's name as messages show it.
    pub fn shown_type(&self, ty: Type) -> String {
        self.shown(ty)
    }

    /// The fields of a composite type.
    pub fn fields_of_type(&self, ty: Type) -> Option<Arc<[Field]>> {
        // An array of rows knows them, too, but is none.
        self.settings.text.fields(ty.kind).filter(|_| !ty.kind.is_array()).map(Arc::from)
    }

    /// A type by name.
    pub fn declared_type(&self, name: &TypeName) -> Result<Declared> {
        let (ty, domain) = self.resolve_domain(name)?;
        Ok(Declared { ty, domain, fields: self.fields_of_type(ty) })
    }

    /// `table.column%TYPE`
    pub fn column_type(&self, table: &ObjectName, column: &str) -> Result<(Type, Option<Oid>)> {
        let found = self
            .catalog
            .table(table.schema.as_deref(), &table.name)
            .ok_or_else(|| self.no_relation(table))?;
        let column =
            found.columns.iter().find(|other| other.name == column && !other.hidden).ok_or_else(|| {
                let message = format!("column \"{column}\" of relation \"{}\" does not exist", found.name);
                SqlError::new(SqlState::UNDEFINED_COLUMN, message)
            })?;
        Ok((column.ty, column.domain))
    }

    /// `table%ROWTYPE`
    pub fn row_type(&self, table: &ObjectName) -> Result<(Type, Arc<[Field]>)> {
        if let Some(found) = self.catalog.table(table.schema.as_deref(), &table.name) {
            return Ok((Type::new(found.row_type()), found.row_fields().into()));
        }
        let kind = self.type_named(table.schema.as_deref(), &table.name);
        match kind.and_then(|kind| Some((kind, self.settings.text.fields(kind)?))) {
            Some((kind, fields)) => Ok((Type::new(kind), fields.into())),
            None => Err(self.no_relation(table)),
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
