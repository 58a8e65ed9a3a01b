//! Compiles and caches routines, and prepares their SQL fragments.
//!
//! As in PostgreSQL, a fragment is prepared when it first runs. A simple expression becomes a
//! program; anything else becomes a plan with the routine's variables as parameters.
//!
//! This file also has the accessors of `RoutineState`, which track nested statements and the read
//! points of running queries.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::descriptor::routine::{CalledRoutine, RoutineDesc, is_polymorphic_arg};
use cairn_sql_catalog::{TableDesc, TriggerDesc};
use cairn_sql_expr::func::Volatility;
use cairn_sql_expr::{Program, ResolvedRoutine};
use cairn_sql_parser::ast::Statement;
use cairn_sql_parser::parse;
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::lower::Planner;
use cairn_sql_planner::plan::variables::{TransitionTableRef, Variable, Variables};
use cairn_sql_planner::plan::{self, with_limits};
use cairn_sql_planner::plpgsql::{Slot, compile_called, compile_inline, trigger_variables};
use cairn_sql_types::record::RecordTypes;
use cairn_sql_types::{Datum, Type, TypeKind};
use cairn_txn::Savepoint;
use parking_lot::Mutex;

use super::frame::{Frame, RuntimeType};
use super::{CompiledRoutine, RoutineKey, RoutineState};
use crate::session::Session;
use crate::session::prepared::plan_cache::Compiled;
use crate::{Result, SqlError};

/// A fragment that is ready to run.
pub struct PreparedFragment {
    /// The source text, for the log.
    pub text: Arc<str>,
    /// The program, for an expression that needs no plan.
    pub program: Option<Program>,
    /// Otherwise, the statement and its latest plan.
    pub statement: Option<(Statement, Mutex<Arc<Compiled>>)>,
    /// The parameter types of a dynamic (EXECUTE) statement. Static statements use the variables as
    /// parameters.
    pub param_types: Option<Vec<Option<Type>>>,
    /// The record variables that it uses, with their types when it was prepared.
    pub records: Vec<(usize, Option<RuntimeType>)>,
    /// The environment that it was prepared in: search path, role and planner settings.
    pub environment: Arc<str>,
}

impl Session {
    pub(crate) fn catalog_view(&mut self) -> CatalogView {
        let view = &self.derived().view;
        CatalogView { catalog: view.catalog.clone(), search_path: view.search_path.clone() }
    }

    /// Clears the cached routines if the catalog version or the environment has changed.
    pub(super) fn invalidate_stale_routines(&mut self) {
        let (version, environment) = (self.derived().version, self.derived().environment.clone());
        let routines = &mut self.routines;
        let same = routines.environment.as_ref().is_some_and(|cached| Arc::ptr_eq(cached, &environment));
        if !same || routines.version != version {
            (routines.version, routines.environment) = (version, Some(environment));
            routines.compiled = BTreeMap::new();
            routines.casts = BTreeMap::new();
        }
    }

    /// Returns the compiled routine for a call, using the cache.
    pub(super) fn compiled_routine(&mut self, called: &ResolvedRoutine) -> Result<Arc<CompiledRoutine>> {
        self.invalidate_stale_routines();
        let described = called.routine();
        // The body is compiled for the actual types, also for those of `record` parameters.
        let is_open = described.inputs().any(|arg| {
            is_polymorphic_arg(arg.ty.kind) || matches!(arg.ty.kind, TypeKind::Record | TypeKind::RecordArray)
        });
        let mut types: Vec<Type> = Vec::new();
        if is_open {
            types.extend(called.args.iter().map(|ty| ty.unmodified()));
        }
        if called.result.kind == TypeKind::Record && described.outputs().count() <= 1 {
            // The result columns come from the statement's column definition list.
            types.extend(called.columns.iter().map(|column| column.ty.unmodified()));
        }
        let collation = called.args.iter().find_map(|ty| ty.collation.declared());
        let typmods = called.record_types.iter().flat_map(|_| &called.args).map(|ty| ty.modifier).collect();
        let key = RoutineKey { id: called.desc.id(), types, typmods, collation, trigger: None };
        // A plan that is still running may reference an older definition.
        let is_same = |cached: &CompiledRoutine| {
            cached.desc.as_ref().map(|desc| desc.version) == Some(called.descriptor().version)
        };
        if let Some(cached) = self.routines.compiled.get(&key).filter(|cached| is_same(cached)) {
            return Ok(cached.clone());
        }
        let routine = self.compile_routine(called, Vec::new())?;
        self.routines.compiled.insert(key, routine.clone());
        Ok(routine)
    }

    /// Returns the compiled function of a table's trigger.
    pub(super) fn trigger_routine(
        &mut self,
        trigger: &TriggerDesc,
        planned: Option<&Arc<RoutineDesc>>,
        table: &Arc<TableDesc>,
    ) -> Result<Arc<CompiledRoutine>> {
        self.invalidate_stale_routines();
        let function = trigger.function;
        let key = RoutineKey {
            id: function,
            types: Vec::new(),
            typmods: Vec::new(),
            collation: None,
            trigger: Some((trigger.id, table.version)),
        };
        let is_planned = |desc: &Arc<RoutineDesc>| {
            planned
                .is_none_or(|own| Arc::ptr_eq(own, desc) || own.definition.source == desc.definition.source)
        };
        if let Some(cached) = self.routines.compiled.get(&key)
            && cached.desc.as_ref().is_some_and(is_planned)
        {
            return Ok(cached.clone());
        }
        let view = self.catalog_view();
        let desc = view.catalog.routine(function).cloned();
        let desc = desc.ok_or_else(|| {
            let message = format!("function with OID {function} does not exist");
            SqlError::new(crate::SqlState::UNDEFINED_FUNCTION, message)
        })?;
        // The function was replaced during the statement, whose rows may lack what it now reads.
        let replaced = planned.filter(|_| !is_planned(&desc));
        let called = ResolvedRoutine {
            record_types: None,
            desc: replaced.unwrap_or(&desc).clone(),
            args: Vec::new(),
            result: Type::new(table.row_type()),
            columns: table.row_fields().into(),
            mode: cairn_sql_expr::CallMode::Session,
        };
        let routine = self.compile_routine(&called, trigger_variables(Some(table)))?;
        if replaced.is_none() {
            self.routines.compiled.insert(key, routine.clone());
        }
        Ok(routine)
    }

    /// Returns the catalog view and settings in which a routine's declarations are resolved.
    ///
    /// The routine's own role and search path apply. Otherwise a caller could substitute a domain
    /// whose constraint then runs with the owner's privileges.
    fn declaration_context(&mut self, called: &ResolvedRoutine) -> Result<(CatalogView, plan::PlanSettings)> {
        let (routine, saved) = (called.routine(), self.settings.save());
        let path = routine.settings.iter().rfind(|(name, _)| name.eq_ignore_ascii_case("search_path"));
        if let Some((name, value)) = path {
            self.settings.set(name, Some(value.as_str()), true)?;
        }
        let caller = routine.is_definer.then(|| self.switch_role(called.descriptor().owner));
        let context = (self.catalog_view(), self.plan_settings());
        if let Some(caller) = caller {
            self.restore_role(caller);
        }
        self.settings.restore(&saved);
        Ok(context)
    }

    pub(super) fn compile_routine(
        &mut self,
        called: &ResolvedRoutine,
        others: Vec<Slot>,
    ) -> Result<Arc<CompiledRoutine>> {
        let (desc, described) = (called.shared_descriptor(), called.routine());
        called.record_types.iter().for_each(|types| self.routines.record_types.import(types));
        let (view, settings) = self.declaration_context(called)?;
        let code = with_limits(|| compile_called(&Binder::new(&view, &settings, &[]), called, others));
        let code = code.map_err(|mut error| {
            // The position refers to the routine body, not to the client's statement.
            error.fields_mut().position = None;
            error
        })?;
        let outputs =
            described.args.iter().enumerate().filter(|(_, arg)| arg.mode.is_output() && !code.is_sql);
        let outputs = outputs.map(|(slot, _)| slot).collect();
        let context_name = code.context_name(called, &settings.text);
        Ok(Arc::new(CompiledRoutine {
            prepared: code.fragments.iter().map(|_| Default::default()).collect(),
            code,
            context_name,
            is_set: described.result.is_set,
            is_trigger: described.is_trigger(),
            uses_caller_snapshot: described.volatility != Volatility::Volatile,
            result: called.result,
            columns: called.columns.clone(),
            outputs,
            desc: Some(desc),
        }))
    }

    /// Compiles the body of a DO block.
    pub(super) fn inline_routine(&mut self, source: &str) -> Result<Arc<CompiledRoutine>> {
        let (view, settings) = (self.catalog_view(), self.plan_settings());
        let code = with_limits(|| compile_inline(&Binder::new(&view, &settings, &[]), source))?;
        Ok(Arc::new(CompiledRoutine {
            desc: None,
            prepared: code.fragments.iter().map(|_| Default::default()).collect(),
            code,
            context_name: "PL/pgSQL function inline_code_block".into(),
            is_set: false,
            is_trigger: false,
            uses_caller_snapshot: false,
            result: Type::new(TypeKind::Void),
            columns: Arc::new([]),
            outputs: Vec::new(),
        }))
    }

    /// Returns the variables visible in `scope`, with their current types.
    pub(super) fn variables(&self, frame: &Frame, scope: usize) -> Variables {
        let code = &frame.routine.code;
        let shape = |slot: usize| match &frame.runtime_types[slot] {
            Some(shape) => (shape.ty, shape.fields.clone()),
            None => (code.slots[slot].ty, None),
        };
        let is_trigger = frame.routine.is_trigger;
        Variables {
            tables: frame.tables.iter().map(|(table, _)| table.clone()).collect(),
            zero_based_slot: code.slots.iter().position(|slot| is_trigger && &*slot.name == "tg_argv"),
            ..code.variables(scope, shape)
        }
    }

    /// Prepares a fragment for the current types of the variables.
    pub(super) async fn prepare_fragment(
        &mut self,
        frame: &mut Frame,
        fragment: usize,
    ) -> Result<Arc<PreparedFragment>> {
        if let Some(prepared) = frame.prepared(fragment) {
            return Ok(prepared.clone());
        }
        self.follow_row_types(frame)?;
        let version = self.derived().version;
        let mut built = with_limits(|| self.build_prepared_fragment(frame, fragment));
        if built.is_err() && !self.is_isolated() {
            // A missing object may just have been created on another node.
            self.node.refresh_catalog(&self.cancel).await?;
            if self.derived().version != version {
                self.follow_row_types(frame)?;
                built = with_limits(|| self.build_prepared_fragment(frame, fragment));
            }
        }
        let source = &frame.routine.code.fragments[fragment];
        let prepared = Arc::new(built.map_err(|error| source.annotate_error(error))?);
        if !frame.conversions.is_empty() || frame.routine.prepared[fragment].set(prepared.clone()).is_err() {
            frame.local_fragments.insert(fragment, prepared.clone());
        }
        Ok(prepared)
    }

    fn build_prepared_fragment(&mut self, frame: &Frame, number: usize) -> Result<PreparedFragment> {
        let fragment = &frame.routine.code.fragments[number];
        let variables = Arc::new(self.variables(frame, fragment.scope));
        let lower = fragment.text.to_ascii_lowercase();
        let code = &frame.routine.code;
        let is_used =
            |v: &&Variable| code.slots[v.slot].is_record && lower.contains(&v.name.to_ascii_lowercase());
        let mut records: Vec<_> = Vec::new();
        for variable in variables.all.iter().filter(is_used) {
            if !records.iter().any(|(slot, _)| *slot == variable.slot) {
                records.push((variable.slot, frame.runtime_types[variable.slot].clone()));
            }
        }
        let (view, environment) = (self.catalog_view(), self.derived().environment.clone());
        let settings = self.plan_settings().with_variables(Some(variables.clone()));
        let mut statement = fragment.statement()?;
        if let Statement::Query(query) = &mut statement {
            query.is_cursor = code.is_cursor_query(number);
        }
        // A simple expression needs no plan.
        let is_value = !fragment.is_statement || frame.routine.code.is_sql && !frame.routine.returns_row();
        if is_value {
            // The last statement of a SQL function produces its result.
            let is_result = fragment.is_statement && number + 1 == code.fragments.len();
            let to = if is_result { Some(frame.routine.result) } else { fragment.target_type };
            let mut planner = Planner::new(Binder::new(&view, &settings, &variables.types));
            if let Some(value) = planner.simple_statement(&statement, to)? {
                self.check_privileges(planner.required_privileges())?;
                self.check_isolated_effects(value.calls_volatile_builtins())?;
                let program = Some(Program::compile(&value)?);
                return Ok(PreparedFragment {
                    text: fragment.text.clone(),
                    program,
                    statement: None,
                    param_types: None,
                    records,
                    environment,
                });
            }
        }
        let compiled = Mutex::new(self.plan_nested(&statement, variables)?);
        Ok(PreparedFragment {
            text: fragment.text.clone(),
            program: None,
            statement: Some((statement, compiled)),
            param_types: None,
            records,
            environment,
        })
    }

    /// Prepares a dynamic (EXECUTE) statement with the given parameter types.
    pub(super) fn prepare_dynamic(
        &mut self,
        text: &str,
        statement: Statement,
        types: &[Option<Type>],
    ) -> Result<PreparedFragment> {
        let compiled = Mutex::new(self.plan_nested(&statement, unnamed_variables(types))?);
        let (param_types, environment) = (Some(types.to_vec()), self.derived().environment.clone());
        Ok(PreparedFragment {
            text: text.into(),
            program: None,
            statement: Some((statement, compiled)),
            param_types,
            records: Vec::new(),
            environment,
        })
    }

    /// Plans a scan of all rows of `table`, whose name must not need quoting.
    pub(super) fn prepare_scan(&mut self, table: &TransitionTableRef) -> Result<PreparedFragment> {
        let text = format!("TABLE {}", table.name);
        let statement = parse::parse_one(&text)?.expect("the text is not empty").statement;
        let variables = Arc::new(Variables { tables: vec![table.clone()], ..Variables::default() });
        let compiled = Mutex::new(self.plan_nested(&statement, variables)?);
        let environment = self.derived().environment.clone();
        Ok(PreparedFragment {
            text: text.into(),
            program: None,
            statement: Some((statement, compiled)),
            param_types: None,
            records: Vec::new(),
            environment,
        })
    }

    /// Replans a statement whose tables have changed or grown.
    pub(super) fn replan_fragment(
        &mut self,
        frame: &Frame,
        scope: usize,
        prepared: &PreparedFragment,
    ) -> Result<Arc<Compiled>> {
        let (statement, newest) = prepared.statement.as_ref().expect("the fragment is a statement");
        let compiled = self.plan_nested(statement, self.params_of(frame, scope, prepared))?;
        *newest.lock() = compiled.clone();
        Ok(compiled)
    }

    /// Returns the parameters of a statement: the values of USING, or the variables in scope.
    pub(super) fn params_of(
        &self,
        frame: &Frame,
        scope: usize,
        prepared: &PreparedFragment,
    ) -> Arc<Variables> {
        prepared
            .param_types
            .as_deref()
            .map_or_else(|| Arc::new(self.variables(frame, scope)), unnamed_variables)
    }

    /// Plans a nested statement whose parameters are `variables`.
    fn plan_nested(&mut self, statement: &Statement, variables: Arc<Variables>) -> Result<Arc<Compiled>> {
        let (version, environment) = (self.derived().version, self.derived().environment.clone());
        with_limits(|| {
            let (planned, assumptions) =
                self.plan_with_params(statement, &variables.types, &Arc::default(), Some(variables.clone()))?;
            Ok(Arc::new(Compiled::new(planned, version)?.with_custom_plans(assumptions, &environment)))
        })
    }

    /// Returns the plan of a fragment for the current values of its parameters.
    pub(super) fn choose_fragment_plan(
        &mut self,
        (frame, scope): (&Frame, usize),
        prepared: &PreparedFragment,
        mut generic: Arc<Compiled>,
        params: &Arc<[Datum]>,
    ) -> Result<Arc<Compiled>> {
        let (statement, _) = prepared.statement.as_ref().expect("the fragment is a statement");
        // A running routine keeps its plans after unrelated DDL, but custom plans can only be added
        // to a generic plan of the current version.
        if generic.plan_choice.is_some() && generic.version != self.derived().version {
            generic = self.replan_fragment(frame, scope, prepared)?;
        }
        self.choose_plan_with(&generic, params, false, |session| {
            let variables = session.params_of(frame, scope, prepared);
            session.plan_with_params(statement, &variables.types, params, Some(variables.clone()))
        })
    }

    /// Returns the program that casts between two types, or `None` if no cast is needed.
    pub(super) fn cast_program(&mut self, from: Type, to: Type) -> Result<Option<Arc<Program>>> {
        // An untyped literal in a row is treated as text.
        let from = if from.kind == TypeKind::Unknown { Type::new(TypeKind::Text) } else { from };
        let fits = match to.domain() {
            Some(domain) => from.oid() == domain,
            None => from.kind == to.kind && (to.modifier < 0 || from.modifier == to.modifier),
        };
        if fits {
            return Ok(None);
        }
        let key = (from, to, self.current_role());
        if let Some(cached) = self.routines.casts.get(&key) {
            return Ok(Some(cached.clone()));
        }
        let (view, settings) = (self.catalog_view(), self.plan_settings());
        let mut planner = Planner::new(Binder::new(&view, &settings, &[]));
        let value = planner.variable_cast(from, to)?;
        self.check_privileges(planner.required_privileges())?;
        let program = Arc::new(Program::compile(&value)?);
        self.routines.casts.insert(key, program.clone());
        Ok(Some(program))
    }
}

/// Describes the values of USING. Unlike a client's parameters, they already satisfy their domains.
fn unnamed_variables(types: &[Option<Type>]) -> Arc<Variables> {
    Arc::new(Variables { types: types.to_vec(), ..Variables::default() })
}

impl RoutineState {
    /// Returns whether the running statement is nested in another one.
    pub fn is_nested(&self) -> bool {
        self.depth > 0
    }

    /// Returns the table of anonymous record types for a statement that is planned now.
    pub fn record_types(&self) -> RecordTypes {
        if self.is_nested() { self.record_types.clone() } else { RecordTypes::default() }
    }

    /// Returns the environment for which the cached routines were compiled.
    pub fn environment(&self) -> Option<&Arc<str>> {
        self.environment.as_ref()
    }

    /// Returns whether a routine did something that rules out retrying the outermost statement.
    pub fn is_unrepeatable(&self) -> bool {
        self.statement_start.as_ref().is_some_and(|kept| kept.is_unrepeatable)
    }

    /// Drops the saved statement state, at transaction end or at the start of the next statement.
    pub fn clear_statement_start(&mut self) {
        self.statement_start = None;
    }

    /// Registers a query's read point for as long as the returned handle exists.
    pub fn register_read_point(&mut self, point: Savepoint) -> Arc<Savepoint> {
        while self.read_points.last().is_some_and(|view| view.strong_count() == 0) {
            self.read_points.pop();
        }
        let point = Arc::new(point);
        self.read_points.push(Arc::downgrade(&point));
        point
    }

    /// Returns the read points that are still in use.
    pub fn read_points(&mut self) -> Vec<Savepoint> {
        self.read_points.retain(|view| view.strong_count() > 0);
        self.read_points.iter().filter_map(|view| view.upgrade().map(|point| *point)).collect()
    }
}
