//! From the fragments of a routine to programs and plans.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_txn::Savepoint;
use parking_lot::Mutex;

use super::frame::{Frame, Shape};
use super::{Key, Routine, Routines};
use crate::ast::{Distinct, Expr, Query, QueryBody, Select, SelectItem, Statement};
use crate::bind::Binder;
use crate::catalog::cache::CatalogView;
use crate::catalog::routine::{CalledRoutine, is_open};
use crate::catalog::{TableDesc, TriggerDesc};
use crate::expr::{Called, Program, Scalar};
use crate::func::Volatility;
use crate::parse::{self, BodyExpression};
use crate::plan::variables::{RowsTable, Variable, Variables};
use crate::plan::{self, with_limits};
use crate::plpgsql::sql::value_of;
use crate::plpgsql::{Slot, compile_called, compile_inline, trigger_variables};
use crate::session::Session;
use crate::session::plan_cache::Compiled;
use crate::types::{Oid, Type, TypeKind};
use crate::{Result, SqlError};

/// A fragment that can run.
pub struct Ready {
    /// The program, where it is an expression that needs no plan.
    pub program: Option<Program>,
    /// Else the statement and its newest plan.
    pub statement: Option<(Statement, Mutex<Arc<Compiled>>)>,
    /// Of a statement of EXECUTE: the types of its parameters. Others have the variables for that.
    pub given: Option<Vec<Option<Type>>>,
    /// Records that it uses, with the types that they had.
    pub records: Vec<(usize, Option<Shape>)>,
    /// What it was made in: search path, role, settings that the planner reads.
    pub environment: Arc<str>,
}

impl Session {
    pub(super) fn catalog_view(&mut self) -> CatalogView {
        let view = &self.derived().view;
        CatalogView { catalog: view.catalog.clone(), search_path: view.search_path.clone() }
    }

    /// Forgets what was compiled for another catalog or other settings.
    pub(super) fn renew_routines(&mut self) {
        let (version, environment) = (self.derived().version, self.derived().environment.clone());
        let routines = &mut self.routines;
        let same = routines.environment.as_ref().is_some_and(|known| Arc::ptr_eq(known, &environment));
        if !same || routines.version != version {
            (routines.version, routines.environment) = (version, Some(environment));
            routines.compiled = BTreeMap::new();
            routines.casts = BTreeMap::new();
        }
    }

    /// A routine as it is called.
    pub(super) fn routine(&mut self, called: &Called) -> Result<Arc<Routine>> {
        self.renew_routines();
        let described = called.routine();
        let is_open = described.inputs().any(|arg| is_open(arg.ty.kind));
        let mut types: Vec<TypeKind> = Vec::new();
        if is_open {
            types.extend(called.args.iter().map(|ty| ty.kind));
        }
        if described.result.ty.kind == TypeKind::Record && described.outputs().next().is_none() {
            // They are what the statement says.
            types.extend(called.columns.iter().map(|column| column.ty.kind));
        }
        let key = Key { id: called.desc.id(), types, trigger: 0 };
        // A plan that runs still may know an older definition.
        let is_same = |known: &Routine| {
            known.desc.as_ref().map(|desc| desc.version) == Some(called.descriptor().version)
        };
        if let Some(known) = self.routines.compiled.get(&key).filter(|known| is_same(known)) {
            return Ok(known.clone());
        }
        let routine = self.compile_routine(called, Vec::new())?;
        self.routines.compiled.insert(key, routine.clone());
        Ok(routine)
    }

    /// The function of a table's trigger.
    pub(super) fn trigger_routine(
        &mut self,
        trigger: &TriggerDesc,
        table: &Arc<TableDesc>,
    ) -> Result<Arc<Routine>> {
        self.renew_routines();
        let function = trigger.function;
        let key = Key { id: function, types: Vec::new(), trigger: trigger.id };
        if let Some(known) = self.routines.compiled.get(&key) {
            return Ok(known.clone());
        }
        let view = self.catalog_view();
        let desc = view.catalog.get(function).filter(|desc| desc.routine.is_some()).cloned();
        let desc = desc.ok_or_else(|| {
            let message = format!("function with OID {function} does not exist");
            SqlError::new(crate::SqlState::UNDEFINED_FUNCTION, message)
        })?;
        let called = Called {
            desc: desc.clone(),
            args: Vec::new(),
            result: Type::new(table.row_type()),
            columns: table.row_fields().into(),
            body: None,
        };
        let routine = self.compile_routine(&called, trigger_variables(Some(table)))?;
        self.routines.compiled.insert(key, routine.clone());
        Ok(routine)
    }

    /// Returns the catalog view and settings in which a routine's declarations are resolved.
    ///
    /// The routine's own role and search path apply. Otherwise a caller could substitute a domain
    /// whose constraint then runs with the owner's privileges.
    fn declaration_context(&mut self, called: &Called) -> Result<(CatalogView, plan::PlanSettings)> {
        let (routine, saved) = (called.routine(), self.settings.save());
        let path = routine.settings.iter().rfind(|(name, _)| name.eq_ignore_ascii_case("search_path"));
        if let Some((name, value)) = path {
            self.settings.set(name, Some(value.as_str()), true)?;
        }
        let caller = routine.is_definer.then(|| self.act_as(called.descriptor().owner));
        let context = (self.catalog_view(), self.plan_settings());
        if let Some(caller) = caller {
            self.act_again(caller);
        }
        self.settings.restore(&saved);
        Ok(context)
    }

    pub(super) fn compile_routine(&mut self, called: &Called, others: Vec<Slot>) -> Result<Arc<Routine>> {
        let (desc, described) = (called.shared_descriptor(), called.routine());
        let (view, settings) = self.declaration_context(called)?;
        let code = with_limits(|| compile_called(&Binder::new(&view, &settings, &[]), called, others));
        let code = code.map_err(|mut error| {
            // It would point into the wrong text.
            error.fields_mut().position = None;
            error
        })?;
        let outputs =
            described.args.iter().enumerate().filter(|(_, arg)| arg.mode.comes_out() && !code.is_sql);
        let outputs = outputs.map(|(slot, _)| slot).collect();
        let shown = code.shown(called, &settings.text);
        Ok(Arc::new(Routine {
            ready: code.fragments.iter().map(|_| Default::default()).collect(),
            code,
            shown,
            is_set: described.result.is_set,
            is_trigger: described.is_trigger(),
            is_frozen: described.volatility != Volatility::Volatile,
            result: called.result,
            columns: called.columns.clone(),
            outputs,
            desc: Some(desc),
        }))
    }

    /// The body of a DO.
    pub(super) fn inline_routine(&mut self, source: &str) -> Result<Arc<Routine>> {
        let (view, settings) = (self.catalog_view(), self.plan_settings());
        let code = with_limits(|| compile_inline(&Binder::new(&view, &settings, &[]), source))?;
        Ok(Arc::new(Routine {
            desc: None,
            ready: code.fragments.iter().map(|_| Default::default()).collect(),
            code,
            shown: "PL/pgSQL function inline_code_block".into(),
            is_set: false,
            is_trigger: false,
            is_frozen: false,
            result: Type::new(TypeKind::Void),
            columns: Arc::new([]),
            outputs: Vec::new(),
        }))
    }

    /// The names in reach of a fragment, with the types that variables have now.
    pub(super) fn variables(&self, frame: &Frame, scope: usize) -> Variables {
        let code = &frame.routine.code;
        let shape = |slot: usize| match &frame.shapes[slot] {
            Some(shape) => (shape.ty, shape.fields.clone()),
            None => (code.slots[slot].ty, None),
        };
        let is_trigger = frame.routine.is_trigger;
        Variables {
            tables: frame.tables.iter().map(|(table, _)| table.clone()).collect(),
            from_zero: code.slots.iter().position(|slot| is_trigger && &*slot.name == "tg_argv"),
            ..code.variables(scope, shape)
        }
    }

    /// Makes a fragment ready for the types that variables have now.
    pub(super) async fn prepare_fragment(
        &mut self,
        frame: &mut Frame,
        fragment: usize,
    ) -> Result<Arc<Ready>> {
        if let Some(ready) = frame.ready(fragment) {
            return Ok(ready.clone());
        }
        let version = self.derived().version;
        let mut made = with_limits(|| self.make_ready(frame, fragment));
        if made.is_err() {
            // What is not there may have been made by another node just now.
            Box::pin(self.node.catch_up(&self.cancel)).await?;
            if self.derived().version != version {
                made = with_limits(|| self.make_ready(frame, fragment));
            }
        }
        let fragment_of = &frame.routine.code.fragments[fragment];
        let ready = Arc::new(made.map_err(|error| fragment_of.explain(error))?);
        if frame.routine.ready[fragment].set(ready.clone()).is_err() {
            frame.own.insert(fragment, ready.clone());
        }
        Ok(ready)
    }

    fn make_ready(&mut self, frame: &Frame, number: usize) -> Result<Ready> {
        let fragment = &frame.routine.code.fragments[number];
        let variables = Arc::new(self.variables(frame, fragment.scope));
        let lower = fragment.text.to_ascii_lowercase();
        let code = &frame.routine.code;
        let is_used =
            |v: &&Variable| code.slots[v.slot].is_record && lower.contains(&v.name.to_ascii_lowercase());
        let mut records: Vec<_> = Vec::new();
        for variable in variables.all.iter().filter(is_used) {
            if !records.iter().any(|(slot, _)| *slot == variable.slot) {
                records.push((variable.slot, frame.shapes[variable.slot].clone()));
            }
        }
        let (view, environment) = (self.catalog_view(), self.derived().environment.clone());
        let settings = self.plan_settings().inside(Some(variables.clone()));
        let mut statement = if fragment.is_statement {
            let parsed = parse::parse_one(&fragment.text)?;
            parsed
                .ok_or_else(|| SqlError::new(crate::SqlState::SYNTAX_ERROR, "syntax error at end of input"))?
                .statement
        } else {
            match parse::parse_body_expression(&fragment.text)? {
                BodyExpression::Expr(expr) => select(expr),
                BodyExpression::Query(statement) => statement,
            }
        };
        if let Statement::Query(query) = &mut statement {
            query.is_cursor = code.is_of_cursor(number);
        }
        // What is a value by itself needs no plan.
        let is_value = !fragment.is_statement || frame.routine.code.is_sql && !frame.routine.returns_row();
        if let Some(expr) = value_of(&statement).filter(|_| is_value) {
            // The last statement of a function in SQL gives its result.
            let is_result = fragment.is_statement && number + 1 == code.fragments.len();
            let to = if is_result { Some((frame.routine.result, None)) } else { fragment.to };
            let mut binder = Binder::new(&view, &settings, &variables.types);
            if let Some(value) = binder.value(expr, to)? {
                self.check_rights(&binder.needs)?;
                let program = Some(Program::compile(&value)?);
                return Ok(Ready { program, statement: None, given: None, records, environment });
            }
        }
        let compiled = Mutex::new(self.plan_inside(&statement, Some(variables), &[])?);
        Ok(Ready { program: None, statement: Some((statement, compiled)), given: None, records, environment })
    }

    /// A statement of EXECUTE, whose parameters have these types.
    pub(super) fn prepare_dynamic(&mut self, statement: Statement, types: &[Option<Type>]) -> Result<Ready> {
        let compiled = Mutex::new(self.plan_inside(&statement, None, types)?);
        let (given, environment) = (Some(types.to_vec()), self.derived().environment.clone());
        Ok(Ready {
            program: None,
            statement: Some((statement, compiled)),
            given,
            records: Vec::new(),
            environment,
        })
    }

    /// Plans a scan of all rows of `table`, whose name must not need quoting.
    pub(super) fn prepare_scan(&mut self, table: &RowsTable) -> Result<Ready> {
        let text = format!("TABLE {}", table.name);
        let statement = parse::parse_one(&text)?.expect("the text is not empty").statement;
        let variables = Arc::new(Variables { tables: vec![table.clone()], ..Variables::default() });
        let compiled = Mutex::new(self.plan_inside(&statement, Some(variables), &[])?);
        let environment = self.derived().environment.clone();
        Ok(Ready {
            program: None,
            statement: Some((statement, compiled)),
            given: None,
            records: Vec::new(),
            environment,
        })
    }

    /// Plans a statement anew, as its tables have changed or grown.
    pub(super) fn plan_again(&mut self, frame: &Frame, scope: usize, ready: &Ready) -> Result<Arc<Compiled>> {
        let (statement, newest) = ready.statement.as_ref().expect("it is no program");
        let compiled = match &ready.given {
            Some(types) => self.plan_inside(statement, None, types)?,
            None => self.plan_inside(statement, Some(Arc::new(self.variables(frame, scope))), &[])?,
        };
        *newest.lock() = compiled.clone();
        Ok(compiled)
    }

    /// Plans a statement whose parameters are `variables`, or else of the types `given`.
    fn plan_inside(
        &mut self,
        statement: &Statement,
        variables: Option<Arc<Variables>>,
        given: &[Option<Type>],
    ) -> Result<Arc<Compiled>> {
        let types = variables.as_ref().map_or(given, |variables| &variables.types[..]);
        let view = self.catalog_view();
        let settings = self.plan_settings().inside(variables.clone());
        with_limits(|| {
            let planned = plan::plan(statement, &view, types, &settings)?;
            Ok(Arc::new(Compiled::new(planned, view.catalog.version)?))
        })
    }

    /// The program that makes a value of one type one of another; `None`: it is one already.
    pub(super) fn cast(&mut self, from: Type, to: Type, domain: Option<Oid>) -> Result<Option<Arc<Program>>> {
        // What a constant in a row does not say is read as a text.
        let from = if from.kind == TypeKind::Unknown { Type::new(TypeKind::Text) } else { from };
        if from.kind == to.kind && (to.modifier < 0 || from == to) && domain.is_none() {
            return Ok(None);
        }
        let key =
            ((from.kind, from.modifier), (to.kind, to.modifier), domain.unwrap_or(0), self.current_role());
        if let Some(known) = self.routines.casts.get(&key) {
            return Ok(Some(known.clone()));
        }
        let (view, settings) = (self.catalog_view(), self.plan_settings());
        let mut binder = Binder::new(&view, &settings, &[]);
        let value = binder.converted_value(Scalar::Column { index: 0, ty: from }, to, domain)?;
        self.check_rights(&binder.needs)?;
        let program = Arc::new(Program::compile(&value)?);
        self.routines.casts.insert(key, program.clone());
        Ok(Some(program))
    }
}

impl Routines {
    /// Whether statements run inside of another one.
    pub fn is_inside(&self) -> bool {
        self.depth > 0
    }

    /// What they were compiled for, beside the catalog.
    pub fn environment(&self) -> Option<&Arc<str>> {
        self.environment.as_ref()
    }

    /// Whether they have done what cannot be undone, so that the outermost statement cannot begin anew.
    pub fn is_final(&self) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.is_final)
    }

    /// Nothing that they have done is to be undone any more: a transaction has ended, or another statement begins.
    pub fn forget_kept(&mut self) {
        self.kept = None;
    }

    /// A query reads there from now on, as long as what is returned is kept.
    pub fn read_at(&mut self, point: Savepoint) -> Arc<Savepoint> {
        while self.views.last().is_some_and(|view| view.strong_count() == 0) {
            self.views.pop();
        }
        let point = Arc::new(point);
        self.views.push(Arc::downgrade(&point));
        point
    }

    /// Where queries read.
    pub fn views(&mut self) -> Vec<Savepoint> {
        self.views.retain(|view| view.strong_count() > 0);
        self.views.iter().filter_map(|view| view.upgrade().map(|point| *point)).collect()
    }
}

/// `SELECT expression`
fn select(expr: Expr) -> Statement {
    let position = expr.position;
    let select = Select {
        distinct: Distinct::All,
        items: vec![SelectItem::Expr { expr, alias: None }],
        from: Vec::new(),
        filter: None,
        group_by: Vec::new(),
        group_distinct: false,
        having: None,
        windows: Vec::new(),
        position,
    };
    Statement::Query(Box::new(Query {
        with: Vec::new(),
        body: QueryBody::Select(Box::new(select)),
        order_by: Vec::new(),
        limit: None,
        with_ties: false,
        offset: None,
        locking: Vec::new(),
        as_of: None,
        is_cursor: false,
        position,
    }))
}
