//! Static checking of a routine: plans each SQL fragment of its body without running it.
//!
//! Fragments are visited in source order, and a `record` variable has the type of its latest
//! assignment in that order. A fragment whose meaning is known only at run time is reported as
//! unchecked, not as an error.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_sql_catalog::descriptor::routine::{Language, is_polymorphic_arg};
use cairn_sql_catalog::settings::split_names;
use cairn_sql_catalog::{RoutineDesc, TableDesc, TriggerDesc};
use cairn_sql_expr::ResolvedRoutine;
use cairn_sql_parser::parse;
use cairn_sql_types::{Field, Result, SqlError, SqlState, Type, TypeKind};

use super::{
    AssignTarget, QuerySource, RoutineCode, RowTarget, Step, compile_called, event_variables,
    trigger_variables,
};
use crate::bind::Binder;
use crate::plan::variables::{TransitionTableRef, Variables};
use crate::plan::{OutputColumn, PlannedStatement, Utility, plan_for, with_limits};

/// A part of a routine that fails, or that cannot be checked.
#[derive(Clone, Debug, PartialEq)]
pub struct Finding {
    /// False if the part cannot be checked.
    pub is_error: bool,
    /// The error, if planning failed.
    pub state: Option<SqlState>,
    pub message: String,
    /// The statement or expression, or `None` for the whole routine.
    pub query: Option<Arc<str>>,
}

struct Checker<'a, 'b> {
    binder: &'a Binder<'b>,
    /// The slots of `record` variables have their current types.
    code: RoutineCode,
    tables: Vec<TransitionTableRef>,
    is_trigger: bool,
    /// Whether an earlier statement may have created objects or changed the search path.
    may_change_names: bool,
    /// Whether a `record` variable has had more than one type.
    has_retyped_record: bool,
    findings: Vec<Finding>,
}

/// Checks a routine in its own search path, or else in that of `binder`. A trigger function is
/// checked for each of its triggers. Fails only if the statement is canceled.
pub fn check_routine(binder: &Binder<'_>, desc: &Arc<RoutineDesc>) -> Result<Vec<Finding>> {
    let path = desc.definition.settings.iter().rfind(|(name, _)| name.eq_ignore_ascii_case("search_path"));
    let path = path.and_then(|(_, value)| split_names(value));
    match binder.in_search_path(path.as_deref(), |binder| check_calls(binder, desc)) {
        Err(error) if error.state() != SqlState::QUERY_CANCELED => Ok(vec![Finding::error(&error, None)]),
        checked => checked,
    }
}

fn check_calls(binder: &Binder<'_>, desc: &Arc<RoutineDesc>) -> Result<Vec<Finding>> {
    let routine = &desc.definition;
    if routine.inputs().any(|arg| is_polymorphic_arg(arg.ty.kind)) {
        match routine.language {
            Language::Sql => drop(parse::parse(&routine.source)?),
            Language::PlPgSql => {
                let called = binder.sample_call(&desc.name, routine)?;
                with_limits(|| compile_called(binder, &called, Vec::new()))?;
            }
        }
        return Ok(vec![Finding::unchecked("the argument types are polymorphic", None)]);
    }
    let called = binder.instantiate_routine(desc, routine.inputs().map(|arg| arg.ty).collect(), None, 0)?;
    let mut by_trigger = Vec::new();
    if let Some(catalog) = binder.catalog.full_catalog().filter(|_| routine.is_trigger()) {
        for table in catalog.tables() {
            for trigger in table.triggers.iter().filter(|trigger| trigger.function == desc.id) {
                by_trigger.push(check_call(binder, desc, &called, Some((&**table, trigger)))?);
            }
        }
    }
    if by_trigger.is_empty() {
        return check_call(binder, desc, &called, None);
    }
    let mut merged = Vec::new();
    for mut finding in by_trigger.iter().flatten().cloned() {
        // A function that serves several triggers usually has a branch for each.
        let is_same = |other: &Finding| other.is_error && other.query == finding.query;
        let always_fails = by_trigger.iter().all(|findings| findings.iter().any(is_same));
        if finding.is_error && !always_fails {
            finding.is_error = false;
            finding.message += " (only for some of the function's triggers)";
        }
        if !merged.contains(&finding) {
            merged.push(finding);
        }
    }
    Ok(merged)
}

fn check_call(
    binder: &Binder<'_>,
    desc: &RoutineDesc,
    called: &ResolvedRoutine,
    trigger: Option<(&TableDesc, &TriggerDesc)>,
) -> Result<Vec<Finding>> {
    let special_variables = match desc.definition.result.ty.kind {
        TypeKind::Trigger => trigger_variables(trigger.map(|(table, _)| table)),
        TypeKind::EventTrigger => event_variables(),
        _ => Vec::new(),
    };
    let mut tables = Vec::new();
    if let Some((table, trigger)) = trigger {
        let column = |field: &Field| OutputColumn { name: field.name.clone(), ty: field.ty, source: (0, 0) };
        for (n, name) in trigger.old_table.iter().chain(&trigger.new_table).enumerate() {
            let schema = table.row_fields().iter().map(column).collect();
            tables.push(TransitionTableRef { name: name.as_str().into(), number: usize::MAX - n, schema });
        }
    }
    let checker = Checker {
        binder,
        code: with_limits(|| compile_called(binder, called, special_variables))?,
        tables,
        is_trigger: desc.definition.is_trigger(),
        may_change_names: false,
        has_retyped_record: false,
        findings: Vec::new(),
    };
    checker.check()
}

impl Checker<'_, '_> {
    fn check(mut self) -> Result<Vec<Finding>> {
        let flow = DataFlow::of(&self.code);
        let mut results: Vec<Option<Arc<[Field]>>> = Vec::new();
        let mut assignments = flow.assignments.iter().peekable();
        for fragment in 0..self.code.fragments.len() {
            while let Some(assignment) = assignments.next_if(|next| next.after < fragment) {
                self.assign(assignment, assignment.source.and_then(|source| results.get(source)?.clone()));
            }
            results.push(self.check_fragment(fragment)?);
            if flow.dynamic.contains(&fragment) {
                let query = Some(self.code.fragments[fragment].text.clone());
                self.findings.push(Finding::unchecked("EXECUTE builds its statement at run time", query));
                self.may_change_names = true;
            }
        }
        Ok(self.findings)
    }

    /// Returns the result columns of a fragment, if they are known.
    fn check_fragment(&mut self, fragment: usize) -> Result<Option<Arc<[Field]>>> {
        let query = Some(self.code.fragments[fragment].text.clone());
        match self.plan(fragment) {
            Ok(PlannedStatement::Query(plan)) => {
                let fields = plan.columns.iter().map(|column| Field::new(column.name.clone(), column.ty));
                return Ok(Some(fields.collect()));
            }
            Ok(PlannedStatement::Utility(utility)) if matches!(*utility, Utility::Call { .. }) => {}
            Ok(PlannedStatement::Utility(_)) => {
                self.findings.push(Finding::unchecked("a utility statement is checked when it runs", query));
                self.may_change_names = true;
            }
            Err(error) if error.state() == SqlState::QUERY_CANCELED => return Err(error),
            Err(error) => {
                let is_error = !self.depends_on_execution(&error, fragment);
                self.findings.push(Finding { is_error, ..Finding::error(&error, query) });
            }
        }
        Ok(None)
    }

    fn plan(&self, fragment: usize) -> Result<PlannedStatement> {
        let (slots, fragment) = (&self.code.slots, &self.code.fragments[fragment]);
        let variables = Arc::new(Variables {
            tables: self.tables.clone(),
            zero_based_slot: slots.iter().position(|slot| self.is_trigger && &*slot.name == "tg_argv"),
            ..self.code.variables(fragment.scope, |slot| (slots[slot].ty, slots[slot].fields.clone()))
        });
        let settings = self.binder.settings.without_policies().with_variables(Some(variables.clone()));
        plan_for(&fragment.statement()?, self.binder.catalog, &variables.types, &settings, false)
    }

    /// Returns whether an error may be due to something that only running the routine provides.
    fn depends_on_execution(&self, error: &SqlError, fragment: usize) -> bool {
        let text = &*self.code.fragments[fragment].text;
        let is_untyped = |word: &str| {
            self.code.slots.iter().any(|slot| {
                slot.ty.kind == TypeKind::Record
                    && slot.fields.is_none()
                    && slot.name.eq_ignore_ascii_case(word)
            })
        };
        // The path of an assignment, such as `a.b.c`, is not always valid as an expression.
        let assigns_to_it =
            |step: &Step| matches!(step, Step::Assign(AssignTarget::Part(_, path), _) if *path == fragment);
        match error.state() {
            _ if self.code.steps.iter().any(assigns_to_it) => true,
            SqlState::FEATURE_NOT_SUPPORTED => false,
            SqlState::UNDEFINED_TABLE | SqlState::INVALID_SCHEMA_NAME if self.may_change_names => true,
            SqlState::UNDEFINED_COLUMN if self.may_change_names || self.has_retyped_record => true,
            _ => text.split(|c: char| !c.is_alphanumeric() && c != '_').any(is_untyped),
        }
    }

    /// Gives a `record` variable the type of a result with these columns, or an unknown type.
    fn assign(&mut self, assignment: &Assignment, columns: Option<Arc<[Field]>>) {
        let types = &self.binder.settings.record_types;
        let (ty, fields) = match columns {
            Some(columns) if assignment.is_row => (types.register(&columns), Some(columns)),
            Some(columns) if columns.len() == 1 => {
                let ty = columns[0].ty;
                (ty, types.fields(ty).or_else(|| self.binder.fields_of_type(ty)))
            }
            _ => (Type::new(TypeKind::Record), None),
        };
        let slot = &mut self.code.slots[assignment.slot];
        self.has_retyped_record |= slot.fields.is_some() && slot.fields != fields;
        (slot.ty, slot.fields) = (ty, fields);
    }
}

/// What the steps of a routine do with the results of its fragments.
#[derive(Default)]
struct DataFlow {
    /// In source order.
    assignments: Vec<Assignment>,
    /// The fragments that compute the command of an EXECUTE.
    dynamic: BTreeSet<usize>,
}

/// An assignment to a `record` variable.
struct Assignment {
    slot: usize,
    /// The last fragment that is known to precede it.
    after: usize,
    /// The fragment that produces the value, if there is one.
    source: Option<usize>,
    /// Whether the value is the whole row, and not its only column.
    is_row: bool,
}

impl DataFlow {
    fn of(code: &RoutineCode) -> DataFlow {
        let mut flow = DataFlow::default();
        let mut cursors: BTreeMap<usize, Option<usize>> =
            code.cursors.iter().map(|(slot, cursor)| (*slot, Some(cursor.query))).collect();
        let (mut after, mut query): (usize, Option<usize>) = (0, None);
        for step in &code.steps {
            match step {
                Step::ForRowsStart { source, .. } | Step::Open(_, source, _) | Step::ReturnQuery(source) => {
                    match source {
                        QuerySource::Query(fragment) => (after, query) = (*fragment, Some(*fragment)),
                        QuerySource::Bound(cursor, _) => query = cursors.get(cursor).copied().flatten(),
                        QuerySource::Dynamic(command, args) => {
                            flow.dynamic.insert(*command);
                            (after, query) = (*args.last().unwrap_or(command), None);
                        }
                    }
                }
                Step::Execute(command, args, _) => {
                    flow.dynamic.insert(*command);
                    (after, query) = (*args.last().unwrap_or(command), None);
                }
                Step::Assign(_, fragment)
                | Step::Initialize(_, Some(fragment))
                | Step::Sql(fragment, _)
                | Step::Perform(fragment)
                | Step::Call(fragment)
                | Step::JumpUnless(fragment, _)
                | Step::ReturnNext(Some(fragment))
                | Step::Return(Some(fragment)) => (after, query) = (*fragment, Some(*fragment)),
                Step::ForeachStart { array, .. } => (after, query) = (*array, None),
                Step::Fetch(cursor, ..) => query = cursors.get(cursor).copied().flatten(),
                _ => {}
            }
            let (slot, is_row) = match step {
                Step::Open(cursor, ..) => {
                    cursors.insert(*cursor, query);
                    continue;
                }
                Step::Assign(AssignTarget::Slot(slot), _) | Step::Initialize(slot, Some(_)) => (*slot, false),
                Step::ForRowsNext { into: RowTarget::Row(slot), .. }
                | Step::ForeachNext { into: RowTarget::Row(slot), .. }
                | Step::Sql(_, Some((RowTarget::Row(slot), _)))
                | Step::Execute(_, _, Some((RowTarget::Row(slot), _)))
                | Step::Fetch(_, _, Some(RowTarget::Row(slot))) => (*slot, true),
                _ => continue,
            };
            if code.slots[slot].is_record {
                let after = query.map_or(after, |query| query.max(after));
                flow.assignments.push(Assignment { slot, after, source: query, is_row });
            }
        }
        flow
    }
}

impl Finding {
    fn error(error: &SqlError, query: Option<Arc<str>>) -> Finding {
        Finding { is_error: true, state: Some(error.state()), message: error.message().to_owned(), query }
    }

    fn unchecked(reason: &str, query: Option<Arc<str>>) -> Finding {
        Finding { is_error: false, state: None, message: reason.to_owned(), query }
    }
}
