//! Query plans and the entry point of the planner.
//!
//! [`plan`] binds, rewrites, lowers and optimizes a statement. The result is immutable. Everything
//! that varies per execution (parameter values, timestamps, slots of correlated subqueries) is in
//! the execution context. A plan can therefore be cached and shared, keyed by its text or
//! fingerprint, the parameter types, the search path, the planner settings and
//! [`CatalogReader::version`].

pub mod access;
pub mod aggregate;
pub mod assumptions;
pub mod catalog_independent;
pub mod catalog_use;
pub mod choice;
pub mod column_needs;
mod constraints;
pub mod logical;
pub(crate) mod parameter_folding;
pub mod physical;

pub mod privileges;
pub mod recheck;
pub mod spans;
mod stable_calls;
pub mod stored_call;
mod utility;
pub mod variables;

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql_catalog::inheritance_tree::{InheritanceTree, TABLE_OID_ATTNUM};
use cairn_sql_catalog::role::Roles;
use cairn_sql_catalog::settings::OptimizerRules;
use cairn_sql_catalog::{CatalogReader, TableDesc, tree};
use cairn_sql_expr::{EvalContext, Scalar, SequenceRef, collect_sequences};
use cairn_sql_parser::ast::{Execute, Expr, Statement};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::record::RecordTypes;
use cairn_sql_types::{Oid, Result, TextContext, Type, interrupt};

use self::catalog_use::CatalogUse;
use self::logical::{Op, Plan};
use self::privileges::RequiredPrivileges;
use crate::bind::{Binder, BoundStatement};
use crate::lower::{Planner, TableChanges};
use crate::optimize::{classify_point_plan, optimize, walk};
use crate::plan::physical::{Assignment, MergeAction, Node};
use crate::rewrite::{Rewriter, Uses};

pub use cairn_sql_catalog::tree::PolicyEvent;
pub use constraints::{
    IncomingForeignKey, OutgoingForeignKey, PolicyCheck, TableConstraints, WriteConstraints,
};
pub use utility::{
    BoundCopy, CopyTarget, NewCheck, NewColumn, NewRoutine, NewRule, NewTable, NewTrigger, NewView, Utility,
};
pub use variables::Variables;

/// A column of a plan's output.
#[derive(Clone, Debug, PartialEq)]
pub struct OutputColumn {
    /// Name shown to the client.
    pub name: String,
    pub ty: Type,
    /// Table OID and attribute number if the column is a plain column reference, for
    /// RowDescription. Otherwise zeros.
    pub source: (u32, i16),
}

/// The session settings that planning depends on.
#[derive(Clone, Debug)]
pub struct PlanSettings {
    /// Context for parsing constants: time zone, date order and object names. Without object names,
    /// `'x'::regclass` is resolved when the plan runs.
    pub text: Arc<TextContext>,
    /// `enable_seqscan`. As in PostgreSQL, turning off one of the `enable_*` settings only makes
    /// the method expensive.
    pub enable_seqscan: bool,
    pub enable_indexscan: bool,
    /// `cairn.disabled_optimizer_rules`.
    pub disabled_rules: OptimizerRules,
    pub enable_hashjoin: bool,
    pub enable_nestloop: bool,
    /// Context for evaluating parameters and stable expressions in estimates, if their values are
    /// known.
    pub values: Option<Arc<EvalContext>>,
    /// Receives what the plan assumes about `values`. Without that record, a plan that was made
    /// with parameter values must not run with other ones.
    pub assumptions: Option<Arc<assumptions::AssumptionRecorder>>,
    /// For a statement in a routine: the variables in scope.
    pub variables: Option<Arc<Variables>>,
    /// Receives the anonymous record types of the statement, and has those of the variables.
    pub record_types: RecordTypes,
    /// The current role, for row-level security.
    pub role: Oid,
    /// How row-level security policies are applied.
    pub row_security: RowSecurity,
    /// True if `session_replication_role` is `replica`: the session applies changes from elsewhere,
    /// which already include the effects of triggers and rules.
    pub is_replica: bool,
    /// True if `default_text_search_config` is not the one that stored calls use.
    pub changes_search_configuration: bool,
    /// The statement applies rows for a subscription. It may assign identity columns, fires no
    /// statement-level triggers, and ignores FORCE ROW LEVEL SECURITY.
    pub is_applying: bool,
    /// The statement is a step of a concurrent refresh, and may change a materialized view.
    pub is_refreshing: bool,
    /// Partitions that are being detached. They are no longer read or written through their
    /// parents.
    pub detached: Vec<Oid>,
    /// True while the body of a function is bound only to examine it ([`stored_call`]).
    pub is_examining_body: bool,
    /// True while the query of a cursor is optimized.
    pub is_cursor: bool,
    /// The slots of all [`CurrentOf`] clauses, while their statement is optimized.
    pub cursor_slots: Vec<usize>,
}

/// How row-level security policies affect a statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RowSecurity {
    /// Policies filter the rows.
    Enforced,
    /// A statement fails if policies would apply to it (`row_security = off`).
    ErrorIfApplicable,
    /// Policies are ignored. Used for foreign key checks, and for binding that only validates a
    /// text.
    #[default]
    Ignored,
}

impl PlanSettings {
    /// Returns the settings for a statement in a routine with these variables.
    pub fn with_variables(self, variables: Option<Arc<Variables>>) -> PlanSettings {
        PlanSettings { variables, ..self }
    }

    /// Returns settings that ignore policies, for a plan that will not run or that must see all
    /// rows.
    pub fn without_policies(&self) -> PlanSettings {
        PlanSettings { row_security: RowSecurity::Ignored, ..self.clone() }
    }
}

impl Default for PlanSettings {
    fn default() -> PlanSettings {
        PlanSettings {
            text: Arc::default(),
            enable_seqscan: true,
            enable_indexscan: true,
            disabled_rules: OptimizerRules::default(),
            enable_hashjoin: true,
            enable_nestloop: true,
            values: None,
            assumptions: None,
            variables: None,
            record_types: RecordTypes::default(),
            role: 0,
            row_security: RowSecurity::default(),
            is_replica: false,
            changes_search_configuration: false,
            is_applying: false,
            is_refreshing: false,
            detached: Vec::new(),
            is_examining_body: false,
            is_cursor: false,
            cursor_slots: Vec::new(),
        }
    }
}

/// A statement ready to run.
#[derive(Clone, Debug)]
pub enum PlannedStatement {
    /// A query or a data-modifying statement.
    Query(Arc<QueryPlan>),
    /// Any other statement.
    Utility(Box<Utility>),
}

/// The kind of a planned query, which determines its command tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum QueryKind {
    Select,
    Insert,
    Update,
    Delete,
    Merge,
}

/// Plan shapes for the point fast path, which accesses one row by its full primary key and runs
/// without batch operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FastPathKind {
    /// `Limit?(Project?(TableScan))` whose access fixes all columns of the primary index by
    /// `prefix`.
    PointRead,
    /// `Update` over such a scan of all columns and the encoded key.
    UpdateByKey,
    /// `Delete` over such a scan.
    DeleteByKey,
    /// `Insert` whose input is `Values` with one row and no columns. The values consist of
    /// constants, parameters and calls on them. There is no ON CONFLICT.
    InsertRow,
}

/// Describes the hidden columns of a cursor's query that hold the key of one table's row.
#[derive(Clone, Copy, Debug)]
pub struct RowLocator {
    pub table: Oid,
    /// OID of the primary index, which changes if the rows get new keys. 0 if the rows come from
    /// several tables and are identified by their storage keys.
    pub index: Oid,
    /// Number of key columns.
    pub columns: usize,
}

/// A WHERE CURRENT OF clause, which the session resolves before the statement runs.
#[derive(Clone, Debug)]
pub struct CurrentOf {
    /// The cursor's name: a constant or a parameter.
    pub cursor: Scalar,
    /// The target table.
    pub table: Arc<TableDesc>,
    /// Its partitions, if it is partitioned.
    pub tree: Option<Arc<InheritanceTree>>,
    /// As in [`RowLocator`].
    pub index: Oid,
    /// The columns by which the statement selects the row. The position after the table's last
    /// column stands for the storage key.
    pub columns: Vec<usize>,
    /// The first of the slots that receive the values of `columns`.
    pub slot: usize,
}

/// The plan of a query or a data-modifying statement.
#[derive(Clone, Debug)]
pub struct QueryPlan {
    pub kind: QueryKind,
    pub root: Node,
    /// Output columns. Empty for a data-modifying statement without RETURNING.
    pub columns: Vec<OutputColumn>,
    /// True if rows are sent to the client (a query, or RETURNING).
    pub returns_rows: bool,
    /// Types of `$1`, ….
    pub parameter_types: Vec<Type>,
    /// Number of slots of the execution context that correlated subqueries use.
    pub slots: usize,
    /// Slots that the executor sets before the plan starts, with their expressions. These call
    /// user-defined functions.
    pub initial_slots: Vec<(usize, Scalar)>,
    /// Set if the plan can run on the point fast path.
    pub fast_path: Option<FastPathKind>,
    /// AS OF SYSTEM TIME, as an expression without columns. A text value is an interval (`-10s`) or
    /// a timestamp.
    pub as_of: Option<Scalar>,
    /// Whether rows are locked (FOR UPDATE, FOR SHARE).
    pub locks_rows: bool,
    /// True if the statement or one of its CTEs modifies rows.
    pub changes_rows: bool,
    /// True if the plan has side effects, so that the number of executions matters.
    pub has_effects: bool,
    /// True if an expression calls a volatile built-in function.
    pub calls_volatile_builtins: bool,
    /// See [`walk::reads_with_side_effects`].
    pub reads_with_side_effects: bool,
    /// See [`walk::needs_fresh_privileges`].
    pub needs_fresh_privileges: bool,
    /// True if the statement and its parameter types do not depend on the catalog. See
    /// [`catalog_independent`].
    pub is_catalog_independent: bool,
    /// What its functions may look up while it runs.
    pub catalog_use: CatalogUse,
    /// The constraints and triggers that apply to the modified rows.
    pub constraints: Arc<WriteConstraints>,
    /// Views that were expanded into the plan, and tables whose policies were.
    pub views: Vec<Arc<TableDesc>>,
    /// The roles that the plan was bound for, if it depends on policies.
    pub roles: Option<Roles>,
    /// Inheritance trees that the plan reads or modifies. Only their root tables are locked, and a
    /// root's version shows whether anything in its tree has changed.
    pub inheritance_trees: Vec<Arc<InheritanceTree>>,
    /// Sequences that the plan names and takes values from.
    pub sequences: Vec<Oid>,
    /// The subset of `sequences` that requires privileges. Identity defaults do not.
    pub checked_sequences: Vec<Oid>,
    pub required_privileges: RequiredPrivileges,
    /// True for the query of a cursor.
    pub is_cursor: bool,
    /// For a cursor's query: the hidden columns that follow `columns`.
    pub row_locators: Vec<RowLocator>,
    /// The WHERE CURRENT OF clauses of the statement.
    pub current_of: Vec<CurrentOf>,
}

impl PlannedStatement {
    /// Returns the query plan that the statement is or contains.
    pub fn query(&self) -> Option<&Arc<QueryPlan>> {
        match self {
            PlannedStatement::Query(plan) => Some(plan),
            PlannedStatement::Utility(utility) => match &**utility {
                Utility::Explain { plan, .. } => plan.query(),
                Utility::Declare { plan, .. }
                | Utility::Copy(BoundCopy { target: CopyTarget::To(plan), .. }) => Some(plan),
                Utility::CreateTable(new) => new.query.as_ref(),
                _ => None,
            },
        }
    }
}

/// Bytes of stack that suffice to plan and run the deepest statement that the binder accepts.
/// Routines nest statements, so each level makes sure that this much is left.
pub const PLANNER_STACK_BYTES: usize = 4 << 20;

/// Runs code that recurses over a statement or plan, growing the stack first if less than
/// [`PLANNER_STACK_BYTES`] bytes are left.
pub fn with_stack<T>(plan: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(PLANNER_STACK_BYTES, 2 * PLANNER_STACK_BYTES, plan)
}

/// Runs planning code with enough stack ([`with_stack`]), and lets interrupts stop it.
pub fn with_limits<T>(plan: impl FnOnce() -> Result<T>) -> Result<T> {
    with_stack(|| interrupt::catch(plan))
}

/// Binds and optimizes `statement`. `parameter_types` holds the types that the client specified;
/// `None` means that the type is inferred. The plan reports the final types.
pub fn plan(
    statement: &Statement,
    catalog: &dyn CatalogReader,
    parameter_types: &[Option<Type>],
    settings: &PlanSettings,
) -> Result<PlannedStatement> {
    plan_for(statement, catalog, parameter_types, settings, true)
}

/// Like [`plan`]. Unless it `will_run`, a query may name materialized views that are not populated.
pub(crate) fn plan_for(
    statement: &Statement,
    catalog: &dyn CatalogReader,
    parameter_types: &[Option<Type>],
    settings: &PlanSettings,
    will_run: bool,
) -> Result<PlannedStatement> {
    with_limits(|| {
        let mut binder = Binder::new(catalog, settings, parameter_types);
        let tree = match binder.bind_statement(statement)? {
            BoundStatement::Query(tree) => tree,
            BoundStatement::Utility(utility) => return Ok(PlannedStatement::Utility(Box::new(utility))),
        };
        let kind = QueryKind::of(&tree);
        let mut lowered = rewrite_and_lower(binder, tree)?;
        lowered.uses.unpopulated.take_if(|_| !will_run);
        let plan = finish_plan(lowered, kind, catalog_independent::is_independent_query(statement))?;
        Ok(PlannedStatement::Query(plan))
    })
}

/// Plans the query of a view or materialized view.
pub fn plan_view(
    view: &Arc<TableDesc>,
    catalog: &dyn CatalogReader,
    settings: &PlanSettings,
) -> Result<Arc<QueryPlan>> {
    let mut binder = Binder::new(catalog, settings, &[]);
    with_limits(|| {
        let mut rewriter = Rewriter::new(&mut binder);
        let (query, uses) = (rewriter.view_query(view, &[])?, rewriter.uses);
        let mut planner = Planner::new(binder);
        planner.find_system_columns(tree::Node::Query(&query))?;
        let plan = planner.view(view, &query)?;
        finish_plan(Lowered { planner, plan, uses, is_cursor: false }, QueryKind::Select, false)
    })
}

/// A statement as a logical plan, with what the passes so far have collected.
pub(crate) struct Lowered<'a> {
    planner: Planner<'a>,
    plan: Plan,
    uses: Uses,
    is_cursor: bool,
}

/// Rewrites and lowers the statement that `binder` has bound.
pub(crate) fn rewrite_and_lower(
    mut binder: Binder<'_>,
    mut statement: tree::Statement,
) -> Result<Lowered<'_>> {
    let mut rewriter = Rewriter::new(&mut binder);
    rewriter.statement(&mut statement)?;
    let (uses, mut planner) = (rewriter.uses, Planner::new(binder));
    planner.find_system_columns(tree::Node::Statement(&statement))?;
    let is_cursor = matches!(&statement, tree::Statement::Query(query) if query.is_cursor);
    Ok(Lowered { plan: planner.statement(&statement)?, planner, uses, is_cursor })
}

impl QueryKind {
    fn of(statement: &tree::Statement) -> QueryKind {
        let tree::Statement::Modify(modify) = statement else { return QueryKind::Select };
        match modify.action {
            tree::Action::Insert(..) => QueryKind::Insert,
            tree::Action::Update(_) => QueryKind::Update,
            tree::Action::Delete => QueryKind::Delete,
            tree::Action::Merge(_) => QueryKind::Merge,
        }
    }
}

fn finish_plan(
    lowered: Lowered<'_>,
    kind: QueryKind,
    is_catalog_independent: bool,
) -> Result<Arc<QueryPlan>> {
    let Lowered { mut planner, mut plan, uses: Uses { views, depends_on_role, unpopulated }, is_cursor } =
        lowered;
    let (catalog, settings) = (planner.binder.catalog, planner.binder.settings);
    if let Some(name) = unpopulated {
        let message = format!("materialized view \"{name}\" has not been populated");
        return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
            .hint("Use the REFRESH MATERIALIZED VIEW command."));
    }
    let as_of = planner.binder.as_of.take().map(|as_of| planner.standalone(&as_of)).transpose()?;
    let parameter_types = planner.binder.finish_parameters()?;
    let is_catalog_independent = is_catalog_independent
        && parameter_types.iter().all(|ty| catalog_independent::is_independent_type(ty.kind));
    // Take the privileges now: the columns that constraints read require none. The functions that
    // they call do, and are added below.
    let mut required_privileges = std::mem::take(&mut planner.binder.required_privileges);
    let mut changes = BTreeMap::new();
    collect_changes(&plan, &mut changes);
    let changes_rows = !changes.is_empty();
    let changed: Vec<Arc<TableDesc>> = changes.values().map(|(table, _)| Arc::clone(table)).collect();
    let mut constraints = planner.write_constraints(changes.values().cloned())?;
    planner.check_replica_identities(changes.values(), &constraints)?;
    planner.check_relation_code(&required_privileges, &changed, &constraints)?;
    constraints.require_function_privileges(&changed, &mut required_privileges);
    let roles = catalog.full_catalog().filter(|_| depends_on_role).map(|catalog| catalog.roles.clone());
    let Planner {
        inheritance_trees,
        row_checks: policies,
        row_locators,
        cursor_rows: current_of,
        slots,
        locks_rows,
        ..
    } = planner;
    let (has_effects, returns_rows) = (walk::has_effects(&plan), returns_rows(&plan.op));
    let reads_with_side_effects = walk::reads_with_side_effects(&plan);
    let needs_fresh_privileges = has_effects && walk::needs_fresh_privileges(&plan);
    let (mut sequences, mut calls_volatile_builtins) = (Vec::new(), false);
    if has_effects {
        walk::for_each_scalar(&plan, &mut |scalar| {
            calls_volatile_builtins |= scalar.calls_volatile_builtins()
        });
    }
    walk::for_each_scalar(&plan, &mut |scalar| collect_sequences(scalar, &mut sequences));
    let checked = sequences.iter().filter(|call| matches!(call, SequenceRef::Constant(_)));
    let mut checked_sequences: Vec<Oid> = checked.filter_map(SequenceRef::constant).collect();
    checked_sequences.sort_unstable();
    checked_sequences.dedup();
    let mut sequences: Vec<Oid> = sequences.iter().filter_map(SequenceRef::constant).collect();
    sequences.sort_unstable();
    sequences.dedup();
    let mut catalog_use = CatalogUse::Nothing;
    if changed.iter().any(|table| table.row_expressions().any(|stored| stored.objects().next().is_some())) {
        // These expressions are immutable, but a configuration that they name uses dictionaries.
        catalog_use = CatalogUse::TextSearch;
    }
    catalog_use.add_plan(&plan);
    for (_, condition) in constraints.tables.values().flat_map(|rules| &rules.checks) {
        catalog_use.add_scalar(condition);
    }
    for check in &policies {
        catalog_use.add_scalar(&check.condition);
        check.subqueries.iter().for_each(|subquery| catalog_use.add_plan(&subquery.subplan));
    }
    let initial_slots = stable_calls::hoist_stable_calls(&mut plan, slots);
    let slots = slots + initial_slots.len();
    parameter_folding::fold_parameters(&mut plan, settings);
    let mut root_settings = stable_calls::with_slot_values(settings, &initial_slots);
    if is_cursor {
        root_settings.to_mut().is_cursor = true;
    }
    for current in &current_of {
        root_settings.to_mut().cursor_slots.extend(current.slot..current.slot + current.columns.len());
    }
    let root = optimize(plan, &root_settings, slots);
    let mut slots = slots.max(crate::optimize::slot_count(&root));
    constraints.policies = Vec::with_capacity(policies.len());
    for check in policies {
        constraints.policies.push(check.map_plans(|plan| {
            // These subqueries run during the statement, so they need slots of their own.
            let subplan = optimize(plan, settings, slots);
            slots = slots.max(crate::optimize::slot_count(&subplan));
            subplan
        }));
    }
    // Only a recheck follows the unlocked row of a cursor to its new key.
    let needs_recheck = current_of.iter().any(|current| current.table.row_security);
    let fast_path =
        classify_point_plan(&root).filter(|_| as_of.is_none() && !needs_recheck && initial_slots.is_empty());
    let hidden: usize = row_locators.iter().map(|locator| locator.columns).sum();
    let mut columns = root.schema[..root.schema.len() - hidden].to_vec();
    for OutputColumn { source: (table, attnum), .. } in &mut columns {
        // Drivers look up the numbers of RowDescription in pg_attribute.
        *attnum = catalog.relation(*table).map_or(*attnum, |table| table.client_attnum(*attnum));
    }
    Ok(Arc::new(QueryPlan {
        kind,
        returns_rows: returns_rows && (kind == QueryKind::Select || !root.schema.is_empty()),
        columns,
        root,
        parameter_types,
        slots,
        initial_slots,
        fast_path,
        as_of,
        locks_rows,
        changes_rows,
        has_effects,
        calls_volatile_builtins,
        reads_with_side_effects,
        needs_fresh_privileges,
        is_catalog_independent,
        catalog_use,
        constraints: Arc::new(constraints),
        views,
        roles,
        inheritance_trees,
        sequences,
        checked_sequences,
        required_privileges,
        is_cursor,
        row_locators,
        current_of,
    }))
}

/// Returns true if a plan with this root operator produces rows for the client.
pub fn returns_rows(op: &Op) -> bool {
    match op {
        Op::Insert { returning, .. }
        | Op::Update { returning, .. }
        | Op::Delete { returning, .. }
        | Op::Merge { returning, .. } => returning.is_some(),
        Op::With { input, .. } => returns_rows(&input.op),
        _ => true,
    }
}

/// Collects the modifications that a plan may make to each table.
fn collect_changes(plan: &Plan, changes: &mut BTreeMap<Oid, (Arc<TableDesc>, TableChanges)>) {
    let assigned = |assignments: &[Assignment]| assignments.iter().map(|a| a.column).collect();
    let own = match &plan.op {
        Op::Insert { table, on_conflict, .. } => {
            let updates = on_conflict.as_ref().map_or(Vec::new(), |conflict| assigned(&conflict.assignments));
            Some((table, TableChanges { inserts: true, updates, deletes: false }))
        }
        Op::Update { table, assignments, .. } => {
            Some((table, TableChanges { updates: assigned(assignments), ..TableChanges::default() }))
        }
        Op::Delete { table, .. } => Some((table, TableChanges { deletes: true, ..TableChanges::default() })),
        Op::Merge { table, clauses, .. } => {
            let mut all = TableChanges::default();
            for clause in clauses {
                match &clause.action {
                    MergeAction::Nothing => {}
                    MergeAction::Update(assignments) => {
                        all.updates.extend(assignments.iter().map(|a| a.column));
                    }
                    MergeAction::Delete => all.deletes = true,
                    MergeAction::Insert(_) => all.inserts = true,
                }
            }
            Some((table, all))
        }
        _ => None,
    };
    if let Some((table, own)) = own {
        changes.entry(table.id).or_insert_with(|| (table.clone(), TableChanges::default())).1.add(own);
    }
    walk::inputs(plan).into_iter().for_each(|input| collect_changes(input, changes));
}

/// Binds the expression of AS OF SYSTEM TIME. Also returns whether it has parameters.
pub fn bind_as_of(
    as_of: &Expr,
    catalog: &dyn CatalogReader,
    settings: &PlanSettings,
) -> Result<(Scalar, bool)> {
    let mut binder = Binder::new(catalog, settings, &[]);
    let value = binder.bind_as_of_expr(as_of)?;
    Ok((binder.planner().standalone(&value)?, binder.has_parameters()))
}

/// Binds the arguments of EXECUTE as expressions without columns, cast to the prepared statement's
/// parameter types.
pub fn bind_arguments(
    execute: &Execute,
    types: &[Type],
    catalog: &dyn CatalogReader,
    settings: &PlanSettings,
) -> Result<Vec<Scalar>> {
    Binder::new(catalog, settings, &[]).bind_execute_args(execute, types)
}

/// Returns true if the input rows of a modification carry their table's OID after the key, as the
/// rows of an inheritance tree do.
pub fn has_table_oid_column(schema: &[OutputColumn], table: &TableDesc) -> bool {
    schema.get(table.columns.len() + 1).is_some_and(|column| column.source == (table.id, TABLE_OID_ATTNUM))
}
