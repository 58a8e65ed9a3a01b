//! Examines the functions whose results an index, a generated column or a partition key stores.
//!
//! An index entry is found again by computing it again, so such a function must give the same
//! result at any time and in any session. PostgreSQL trusts the IMMUTABLE mark. Cairn also binds
//! every statement of the body, and of the functions that it calls, as the isolated session will
//! when it runs them ([`CallMode::Stored`]).

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;

use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::routine::{CalledRoutine, Language, RoutineDefinition};
use cairn_sql_catalog::descriptor::row_expression::configurations_in;
use cairn_sql_catalog::descriptor::user_type::TypeForm;
use cairn_sql_catalog::object_index::ObjectKey;
use cairn_sql_catalog::privilege::{AclItem, Privileges};
use cairn_sql_catalog::settings::split_names;
use cairn_sql_catalog::tree::{Call, Constant, Expr, Form, Function, NO_POSITION, Node};
use cairn_sql_catalog::{Catalog, CatalogReader, Descriptor, FIRST_USER_OID};
use cairn_sql_expr::func::{Builtin, Volatility, function_by_oid, reads_clock};
use cairn_sql_expr::{CallMode, ResolvedRoutine, Scalar};
use cairn_sql_types::{Datum, Field, ObjectNames, Oid, Repr, Result, SqlError, TextContext, Type, TypeKind};

use super::logical::{Op, Plan};
use super::physical::RowSource;
use super::{Lowered, PlanSettings, rewrite_and_lower, with_stack};
use crate::bind::{Binder, BoundStatement};
use crate::lower::Planner;
use crate::optimize::walk;
use crate::plpgsql::{
    AssignTarget, Diagnostic, QuerySource, RoutineCode, RowTarget, Slot, Step, compile_called,
};

/// The built-in functions whose results change if a type accepts other values.
const TESTS_OF_VALUES: [&str; 4] = ["enum_first", "enum_last", "enum_range", "pg_input_is_valid"];

/// The OIDs of the types `record` and `record[]`.
const ANONYMOUS_RECORDS: [Oid; 2] = [2249, 2287];

/// What the body of a function does, including the functions that it calls.
#[derive(Default)]
pub struct BodySummary {
    /// The function, and the user-defined routines, types and text search configurations that it
    /// uses. A table stands for its row type.
    pub objects: BTreeSet<Oid>,
    /// Hashes of what its results depend on: the definition of each routine with the types of its
    /// variables and expressions, the fields of each row type, each enum label and each text search
    /// object. They compare only within one process.
    pub facts: BTreeSet<u64>,
    /// Why its results cannot be stored, as the end of "a function that …".
    pub obstacle: Option<String>,
    /// True if it can tell which values a type accepts, for example by catching errors.
    pub tests_values: bool,
    /// True if the settings of the binder's session could change its result.
    depends_on_settings: bool,
    /// True if it is more than one expression of immutable functions.
    is_mutable: bool,
}

impl BodySummary {
    /// Examines a call. Errors in the body become the [`BodySummary::obstacle`].
    pub(crate) fn of(binder: &Binder<'_>, called: &ResolvedRoutine) -> BodySummary {
        let Some(catalog) = binder.catalog.full_catalog() else { return BodySummary::default() };
        let walk = |inverted| {
            let mut walker = Walker { inverted, ..Walker::new(binder, catalog, called) };
            let path = catalog.default_stored_search_path(called.descriptor());
            walker.with_search_path(path, |walker, names| walker.call(names, called));
            walker
        };
        let Walker { mut summary, unsettled, .. } = walk(None);
        // Changes to roles are not checked: nobody could revoke a membership that its holder had
        // made an index depend on. They may break a function, but must not alter its results.
        for schema in unsettled {
            let other = walk(Some(schema)).summary;
            if other.obstacle.is_none()
                && (&other.objects, &other.facts) != (&summary.objects, &summary.facts)
            {
                let name = catalog.schema_name(schema);
                summary.obstacle.get_or_insert(format!(
                    "would find other objects if its owner's roles allowed or denied the use of schema {name}"
                ));
            }
        }
        summary
    }

    /// Returns true if a call in the binder's session gives the same result as a stored call.
    pub(crate) fn is_same_in_session(&self, binder: &Binder<'_>, called: &ResolvedRoutine) -> bool {
        let Some(catalog) = binder.catalog.full_catalog() else { return false };
        if self.obstacle.is_some() || self.depends_on_settings {
            return false;
        }
        let mut walker = Walker::new(binder, catalog, called);
        walker.call(
            &Namespace { catalog: binder.catalog, objects: binder.settings.text.names.clone() },
            called,
        );
        // If the session's search path does not find a name, the stored call is the only meaning.
        walker.summary.objects.is_subset(&self.objects) && walker.summary.facts.is_subset(&self.facts)
    }

    /// Returns true if the functions still mean what they did when they used `objects` and had
    /// `facts`. New facts, such as more enum labels, do not alter earlier results.
    pub fn agrees_with(&self, objects: &[Oid], facts: impl IntoIterator<Item = u64>) -> bool {
        self.obstacle.is_none()
            && self.objects == objects.iter().copied().collect()
            && facts.into_iter().all(|fact| self.facts.contains(&fact))
    }

    /// Returns true if the function is marked IMMUTABLE, or if PostgreSQL would inline it and find
    /// that it is.
    pub(crate) fn is_immutable(&self, called: &ResolvedRoutine) -> bool {
        let routine = called.routine();
        let is_inlined =
            routine.language == Language::Sql && !routine.is_definer && routine.settings.is_empty();
        routine.volatility == Volatility::Immutable || is_inlined && !self.is_mutable
    }
}

/// Examines the stored calls in an expression, and returns their combined summary. A call that is
/// not immutable becomes an ordinary one, so that [`Scalar::is_immutable`] reports it.
pub(crate) fn examine_stored_calls(binder: &Binder<'_>, value: &mut Scalar) -> BodySummary {
    fn visit(binder: &Binder<'_>, value: &mut Scalar, all: &mut BodySummary) {
        if let Scalar::Routine { called, .. } = value {
            let summary = BodySummary::of(binder, called);
            if !summary.is_immutable(called) {
                Arc::make_mut(called).mode = CallMode::Session;
            }
            all.objects.extend(summary.objects);
            all.facts.extend(summary.facts);
            all.tests_values |= summary.tests_values;
            all.obstacle = all.obstacle.take().or(summary.obstacle);
        }
        value.children_mut().into_iter().for_each(|child| visit(binder, child, all));
    }
    let mut all = BodySummary::default();
    visit(binder, value, &mut all);
    all
}

/// Resolves names through one search path.
struct Namespace<'a> {
    catalog: &'a dyn CatalogReader,
    objects: Option<Arc<dyn ObjectNames>>,
}

struct Walker<'a> {
    catalog: &'a Catalog,
    /// The owner of the outermost function.
    owner: Oid,
    /// The settings of the calling session.
    settings: &'a PlanSettings,
    visited: BTreeSet<(Oid, Vec<Type>)>,
    /// The schemas in search paths that are not granted to the owner directly, or to everyone.
    unsettled: BTreeSet<Oid>,
    /// One of those, which is searched exactly if the owner may not use it.
    inverted: Option<Oid>,
    summary: BodySummary,
}

impl<'a> Walker<'a> {
    fn new(binder: &Binder<'a>, catalog: &'a Catalog, called: &ResolvedRoutine) -> Walker<'a> {
        let (owner, settings) = (called.descriptor().owner, binder.settings);
        Walker {
            catalog,
            owner,
            settings,
            visited: BTreeSet::new(),
            unsettled: BTreeSet::new(),
            inverted: None,
            summary: BodySummary::default(),
        }
    }

    fn with_search_path(&mut self, path: Vec<String>, visit: impl FnOnce(&mut Self, &Namespace<'_>)) {
        let (catalog, owner) = (self.catalog, self.owner);
        let mut search_path = catalog.stored_search_path(path.clone(), owner);
        let allows_owner = |item: &AclItem| {
            [0, owner].contains(&item.grantee) && !item.privileges.intersection(Privileges::USAGE).is_empty()
        };
        let schemas = path.iter().filter_map(|name| catalog.get(catalog.schema_named(name)?));
        self.unsettled.extend(
            schemas
                .filter(|schema| !schema.acl(Part::Whole).iter().any(allows_owner))
                .map(|schema| schema.id),
        );
        if let Some(inverted) = self.inverted.map(|id| catalog.schema_name(id)) {
            let listed = path
                .into_iter()
                .filter(|name| name != "pg_temp" && search_path.contains(name) != (name == inverted));
            search_path = listed.chain(["pg_temp".to_owned()]).collect();
        }
        let objects = self.settings.text.names.as_ref();
        let objects = objects.and_then(|names| names.for_role(self.owner, search_path.clone()));
        let view = CatalogView { catalog: Arc::new(self.catalog.clone()), search_path };
        visit(self, &Namespace { catalog: &view, objects });
    }

    fn refuse(&mut self, reason: &str) {
        self.summary.obstacle.get_or_insert_with(|| reason.to_owned());
    }

    fn add_fact(&mut self, fact: impl Hash) {
        self.summary.facts.insert(BuildHasherDefault::<DefaultHasher>::default().hash_one(fact));
    }

    fn routine(&mut self, view: &Namespace<'_>, called: &ResolvedRoutine) {
        let (desc, routine) = (called.descriptor(), called.routine());
        if !self.visited.insert((desc.id, called.args.clone())) {
            return;
        }
        if let Some(aggregate) = &routine.aggregate {
            let defined = aggregate.functions().filter_map(|function| match function {
                cairn_sql_catalog::FunctionRef::Defined(id) => Some(*id),
                cairn_sql_catalog::FunctionRef::BuiltIn(..) => None,
            });
            self.add_fact((desc.id, format!("{aggregate:?}")));
            let binder = Binder::new(view.catalog, self.settings, &[]);
            return defined.for_each(|id| self.used_routine(view, &binder, id));
        }
        let Some((_, path)) =
            routine.settings.iter().find(|(name, _)| name.eq_ignore_ascii_case("search_path"))
        else {
            return self.examine(view, called);
        };
        let mut path = split_names(path).unwrap_or_default();
        path.retain(|schema| schema != "$user");
        self.with_search_path(path, |walker, view| walker.examine(view, called));
    }

    fn examine(&mut self, view: &Namespace<'_>, called: &ResolvedRoutine) {
        let settings = PlanSettings {
            text: Arc::new(TextContext { names: view.objects.clone(), ..TextContext::default() }),
            values: None,
            assumptions: None,
            variables: None,
            is_examining_body: true,
            ..self.settings.clone()
        };
        if let Err(error) = with_stack(|| self.body(view, &settings, called)) {
            self.refuse(&format!("cannot be checked in advance ({})", error.message()));
        }
    }

    fn body(
        &mut self,
        view: &Namespace<'_>,
        settings: &PlanSettings,
        called: &ResolvedRoutine,
    ) -> Result<()> {
        let mut code = compile_called(&Binder::new(view.catalog, settings, &[]), called, Vec::new())?;
        if code.steps.iter().any(is_dynamic) {
            self.refuse("runs EXECUTE");
        }
        if code.steps.iter().any(reads_call_stack) {
            self.refuse("reads the call stack");
        }
        let is_outermost = self.visited.len() == 1;
        self.summary.is_mutable |= is_outermost && code.fragments.len() != 1;
        self.summary.tests_values |= !code.handlers.is_empty();
        for ty in code.slots.iter().map(|slot| slot.ty).chain([called.result]) {
            self.data_type(view, ty);
        }
        let mut types: Vec<Type> = code.slots.iter().map(|slot| slot.ty).collect();
        for number in 0..code.fragments.len() {
            let fragment = &code.fragments[number];
            let shape = |slot: usize| (code.slots[slot].ty, code.slots[slot].fields.clone());
            let variables = Arc::new(code.variables(fragment.scope, shape));
            let settings = settings.clone().with_variables(Some(variables.clone()));
            let (mut binder, statement) =
                (Binder::new(view.catalog, &settings, &variables.types), fragment.statement()?);
            let BoundStatement::Query(tree) = binder.bind_statement(&statement)? else {
                self.refuse("runs a utility statement");
                continue;
            };
            // Lowering folds constants, and drops a domain that has no constraints.
            Node::Statement(&tree).walk(&mut |node| {
                if let Node::Expr(expr) = node {
                    types.push(expr.ty);
                    self.object_reference(expr);
                }
                true
            });
            let Lowered { mut planner, plan, .. } = rewrite_and_lower(binder, tree)?;
            let used: Vec<Oid> = planner.binder.required_privileges.objects().collect();
            if called.volatility() != Volatility::Immutable && is_outermost {
                self.summary.is_mutable |= planner.binder.bind_simple_statement(&statement, None)?.is_none();
            }
            match (&plan.schema[..], fragment.target_type.or(code.is_sql.then_some(called.result))) {
                ([column], Some(to)) => {
                    if let Ok(cast) = planner.variable_cast(column.ty, to) {
                        self.expression(view, &cast);
                    }
                }
                // INTO, FOREACH or RAISE may convert the values to text or to any variable's type.
                (columns, _) => {
                    let text = &self.settings.text;
                    let mut targets = code.slots.iter().map(|slot| slot.ty).chain([called.result]);
                    let has_sensitive_target = targets.any(|ty| text.changes_input_of(ty.kind));
                    self.summary.depends_on_settings |= columns.iter().any(|column| {
                        text.changes_output_of(column.ty.kind)
                            || has_sensitive_target && column.ty.kind != TypeKind::Bool
                    });
                }
            }
            self.plan(view, &plan);
            // These are inlined functions, aggregates, and the functions of operators and casts.
            used.into_iter().for_each(|id| self.used_routine(view, &planner.binder, id));
            infer_record_variable(&mut code, number, &plan);
        }
        // The modifier of an anonymous record identifies its fields only within a session.
        types.retain(|ty| !ANONYMOUS_RECORDS.contains(&ty.named_oid().0));
        let RoutineDefinition { source, sql_body, settings, strict, args, .. } = called.routine();
        let defaults: Vec<_> = args.iter().map(|arg| &arg.default).collect();
        self.add_fact((called.desc.id(), source, sql_body, settings, strict, defaults, types));
        Ok(())
    }

    fn plan(&mut self, view: &Namespace<'_>, plan: &Plan) {
        let reads = |op: &Op| matches!(op, Op::Scan { .. } | Op::TreeScan { .. } | Op::SystemScan { .. });
        if reads(&plan.op) || walk::modifies_rows(&plan.op) {
            self.refuse("uses a table");
        }
        if let Op::FunctionScan { sources, .. } = &plan.op {
            for source in sources {
                match source {
                    RowSource::Routine { called, .. } => self.call(view, called),
                    source if source.is_blocking() => self.refuse("calls a volatile function"),
                    _ => {}
                }
            }
        }
        // The functions that these operators call are not scalars, so only their types are known.
        if matches!(plan.op, Op::Aggregate { .. } | Op::Window { .. } | Op::FunctionScan { .. }) {
            let mut kinds: Vec<TypeKind> = plan.schema.iter().map(|column| column.ty.kind).collect();
            walk::for_each_own_scalar(plan, &mut |value| kinds.push(value.ty().kind));
            self.summary.depends_on_settings |=
                kinds.into_iter().any(|kind| self.settings.text.changes_output_of(kind));
        }
        walk::for_each_own_scalar(plan, &mut |value| self.expression(view, value));
        walk::inputs(plan).into_iter().for_each(|input| self.plan(view, input));
    }

    fn expression(&mut self, view: &Namespace<'_>, value: &Scalar) {
        self.summary.objects.extend(configurations_in(value));
        let is_outermost = self.visited.len() == 1;
        self.summary.is_mutable |= is_outermost && value.any(&mut Scalar::is_mutable_call);
        let (settings, text) = (self.settings, &self.settings.text);
        value.any(&mut |part| {
            self.data_type(view, part.ty());
            if let Scalar::Call { function, .. } = part {
                self.summary.tests_values |= TESTS_OF_VALUES.contains(&function.name);
            }
            match part {
                Scalar::Routine { called, .. } => self.call(view, called),
                Scalar::Const { ty, .. } => {
                    self.summary.depends_on_settings |= text.changes_input_of(ty.kind)
                }
                Scalar::Call { function, .. } if reads_clock(function) => self.refuse("reads the clock"),
                Scalar::Call { function, .. } if function.volatility == Volatility::Volatile => {
                    self.refuse("calls a volatile function");
                }
                Scalar::Call { function, .. } if function.reads_session => {
                    self.refuse("depends on the session")
                }
                Scalar::Call { function, args, ty, .. } if function.volatility == Volatility::Stable => {
                    self.summary.depends_on_settings |= text.changes_input_of(ty.kind)
                        || args.iter().any(|arg| text.changes_output_of(arg.ty().kind))
                        || settings.changes_search_configuration
                            && args.iter().map(Scalar::ty).chain([*ty]).any(is_search_type);
                }
                _ => {}
            }
            false
        });
    }

    /// Examines a function that is called without appearing in an expression.
    fn used_routine(&mut self, view: &Namespace<'_>, binder: &Binder<'_>, id: Oid) {
        let Some(desc) = self.catalog.routine(id).filter(|_| self.summary.objects.insert(id)) else { return };
        let types = desc.definition.inputs().map(|arg| arg.ty).collect();
        if let Ok(called) = binder.instantiate_routine(desc, types, None, NO_POSITION) {
            self.routine(view, &called);
        }
    }

    /// Records the text search objects that the value of `expr` can identify.
    fn object_reference(&mut self, expr: &Expr) {
        self.check_not_object_name(expr.ty);
        if looks_up_dictionary(expr) {
            self.refuse("names a dictionary by text");
        }
        if !is_search_object(expr.ty.kind) {
            return;
        }
        let catalog = self.catalog;
        let objects: Vec<&Descriptor> = match &expr.form {
            Form::Const(Constant::Value(Datum::Oid(id))) => {
                let object = catalog.get(*id).filter(|_| *id >= FIRST_USER_OID);
                self.summary.objects.extend(object.map(|object| object.id));
                object.into_iter().collect()
            }
            _ => {
                let is_candidate = |object: &&Descriptor| {
                    object.search_kind().is_some() && catalog.database_of(object) == catalog.database
                };
                catalog.objects_with(ObjectKey::Auxiliary).filter(is_candidate).collect()
            }
        };
        for object in &objects {
            // A name that is computed could find a new object of that name first.
            let namesakes = objects.iter().filter(|other| other.name == object.name).count();
            let definition = (catalog.search_configuration(object.id), catalog.search_dictionary(object.id));
            self.add_fact((object.id, object.schema, &object.name, namesakes, format!("{definition:?}")));
        }
    }

    /// Refuses types such as `regclass`, whose input and output depend on the names of any objects.
    fn check_not_object_name(&mut self, ty: Type) {
        let kind = ty.kind.element().unwrap_or(ty.kind);
        if kind.is_oid_alias() && !is_search_object(kind) {
            self.refuse("uses an object identifier type");
        }
    }

    /// Records a type with the types that it contains, and examines the constraints of domains.
    fn data_type(&mut self, view: &Namespace<'_>, ty: Type) {
        self.check_not_object_name(ty);
        let Some(object) = self.catalog.get(TypeKind::row_type_table(ty.named_oid().0)) else { return };
        if !self.summary.objects.insert(object.id) {
            return;
        }
        let fields = match object {
            Descriptor::Relation(table) => table.row_fields(),
            Descriptor::Type(desc) => match &desc.form {
                TypeForm::Composite(fields) => fields,
                TypeForm::Range { subtype: inner, .. } | TypeForm::Multirange(inner) => {
                    return self.data_type(view, (*inner).into());
                }
                TypeForm::Domain(domain) => {
                    let mut planner = Planner::new(Binder::new(view.catalog, self.settings, &[]));
                    if let Ok(check) = planner.variable_cast(domain.base, desc.ty()) {
                        self.expression(view, &check);
                    }
                    return self.data_type(view, domain.base);
                }
                TypeForm::Enum(labels) => {
                    return labels.iter().for_each(|label| self.add_fact((label.id, &label.name)));
                }
            },
            _ => return,
        };
        self.add_fact((object.id, fields.iter().map(|field| (&field.name, field.ty)).collect::<Vec<_>>()));
        for field in fields {
            self.data_type(view, field.ty);
        }
    }

    fn call(&mut self, view: &Namespace<'_>, called: &ResolvedRoutine) {
        self.summary.objects.insert(called.desc.id());
        self.routine(view, called);
    }
}

/// Returns true for the form of `ts_lexize` that old definitions call. No dependency protects its
/// dictionary.
pub(crate) fn names_dictionary_by_text(function: &Builtin) -> bool {
    function.name == "ts_lexize" && function.args[0] == TypeKind::Text
}

/// Returns true if `expr` is a call that [`names_dictionary_by_text`].
pub(crate) fn looks_up_dictionary(expr: &Expr) -> bool {
    let Form::Call(Call { function: Function::BuiltIn(oid), .. }) = expr.form else { return false };
    function_by_oid(oid).is_some_and(names_dictionary_by_text)
}

fn is_search_object(kind: TypeKind) -> bool {
    matches!(kind, TypeKind::Regconfig | TypeKind::Regdictionary)
}

fn is_search_type(ty: Type) -> bool {
    matches!(ty.kind, TypeKind::TsVector | TypeKind::TsQuery)
}

fn reads_call_stack(step: &Step) -> bool {
    matches!(step, Step::Diagnostics(_, items) if items.iter().any(|(_, item)| matches!(item, Diagnostic::Context)))
}

fn is_dynamic(step: &Step) -> bool {
    matches!(
        step,
        Step::Execute(..)
            | Step::ForRowsStart { source: QuerySource::Dynamic(..), .. }
            | Step::ReturnQuery(QuerySource::Dynamic(..))
            | Step::Open(_, QuerySource::Dynamic(..), _)
    )
}

/// Gives a `record` variable the type of the fragment that is assigned to it, so that the fragments
/// that follow can be bound.
fn infer_record_variable(code: &mut RoutineCode, fragment: usize, plan: &Plan) {
    let receiver = |steps: &[Step]| match steps {
        [Step::Assign(AssignTarget::Slot(slot), from) | Step::Initialize(slot, Some(from)), _] => {
            Some((*from, *slot, false))
        }
        [Step::Sql(from, Some((RowTarget::Row(slot), _))), _]
        | [
            Step::ForRowsStart { source: QuerySource::Query(from), .. },
            Step::ForRowsNext { into: RowTarget::Row(slot), .. },
        ] => Some((*from, *slot, true)),
        _ => None,
    };
    let found = code.steps.windows(2).filter_map(receiver).find(|(from, ..)| *from == fragment);
    let Some((_, slot, takes_row)) = found.filter(|(_, slot, _)| code.slots[*slot].is_record) else { return };
    let slot = &mut code.slots[slot];
    match &plan.schema[..] {
        // The operand variable of CASE.
        [column] if !takes_row && column.ty.kind.repr() != Repr::Record => {
            *slot = Slot::new(&slot.name, column.ty)
        }
        [column] if !takes_row => slot.ty = column.ty,
        columns => {
            slot.fields = Some(columns.iter().map(|column| Field::new(&*column.name, column.ty)).collect())
        }
    }
}

/// Builds the error for a function with an obstacle. `clause` names where it is called.
pub(crate) fn cannot_store(obstacle: &str, clause: &str) -> SqlError {
    SqlError::unsupported(format!("a user-defined function that {obstacle} in {clause}"))
}
