//! Plans: what a statement becomes before it runs.
//!
//! [`plan`] binds a parsed statement and optimizes it. The result is immutable: what varies per
//! execution (parameter values, timestamps, slots of correlated subqueries) lies in the execution
//! context, so that a plan can be cached and shared under the key (text or fingerprint, parameter
//! types, search path, settings that the planner reads, [`CatalogReader::version`]).

pub mod access;
pub mod aggregate;
pub mod choice;
pub mod logical;
pub mod needs;
pub mod physical;
pub mod plain;
pub mod print;
mod rules;
pub mod spans;
mod utility;
pub mod variables;

use std::collections::BTreeMap;
use std::sync::Arc;

use needs::Needs;
pub use rules::{Moment, PolicyCheck, Reference, Referrer, Rules, TableRules};
pub use utility::{
    BoundCopy, CopyTarget, ExplainOptions, NewCheck, NewColumn, NewRoutine, NewRule, NewTable, NewTrigger,
    NewView, Utility,
};
pub use variables::Variables;

use crate::Result;
use crate::ast::{Execute, Expr, Statement};
use crate::bind::{Binder, Bound, Changes};
use crate::catalog::family::{Family, TABLE_OID};
use crate::catalog::{CatalogReader, TableDesc};
use crate::expr::{EvalContext, Scalar};
use crate::expr::{SequenceRef, collect_sequences};
use crate::interrupt;
use crate::optimize::{direct, optimize, walk};
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{Assignment, MergeAction, Node};
use crate::role::Roles;
use crate::types::{Oid, TextContext, Type};

/// A column of a plan's output.
#[derive(Clone, Debug, PartialEq)]
pub struct OutputColumn {
    /// Name shown to the client.
    pub name: String,
    /// Type.
    pub ty: Type,
    /// Table (OID) and column (attribute number) it comes from unchanged, for RowDescription; zeros
    /// otherwise.
    pub source: (u32, i16),
}

/// What the planner reads of a session's settings.
#[derive(Clone, Debug)]
pub struct PlanSettings {
    /// How constants are read: time zone, order of dates, names of objects (where they are absent,
    /// `'x'::regclass` is looked up when the plan runs).
    pub text: Arc<TextContext>,
    /// `enable_seqscan` and so on: false makes a method expensive, as in PostgreSQL.
    pub enable_seqscan: bool,
    /// `enable_indexscan`
    pub enable_indexscan: bool,
    /// `enable_hashjoin`
    pub enable_hashjoin: bool,
    /// `enable_nestloop`
    pub enable_nestloop: bool,
    /// In which parameters and stable expressions are evaluated for estimates, where their values are known. The plan
    /// is right for other values, too.
    pub values: Option<Arc<EvalContext>>,
    /// Of a statement in a routine: the variables around it.
    pub variables: Option<Arc<Variables>>,
    /// Who runs the statement, where policies matter.
    pub role: Oid,
    /// What policies do to it.
    pub row_security: RowSecurity,
    /// What others have done is taken over (`session_replication_role`), with what their triggers and rules did.
    pub is_replica: bool,
    /// Partitions that are leaving, and are neither read nor filled by way of their parents any more.
    pub detached: Vec<Oid>,
}

/// What becomes of rows that policies hold back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RowSecurity {
    /// They are not seen.
    Hides,
    /// Statements fail that would see less (`row_security = off`).
    Refuses,
    /// They are seen: by foreign keys, and by what only looks whether a text can be bound.
    #[default]
    Ignored,
}

impl PlanSettings {
    /// For a statement of a routine, which has these variables around it.
    pub fn inside(self, variables: Option<Arc<Variables>>) -> PlanSettings {
        PlanSettings { variables, ..self }
    }

    /// For what is not about to run, or sees all rows.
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
            enable_hashjoin: true,
            enable_nestloop: true,
            values: None,
            variables: None,
            role: 0,
            row_security: RowSecurity::default(),
            is_replica: false,
            detached: Vec::new(),
        }
    }
}

/// A statement ready to run.
#[derive(Clone, Debug)]
pub enum Planned {
    /// A query or a change of rows.
    Query(Arc<QueryPlan>),
    /// Anything else.
    Utility(Box<Utility>),
}

/// What a planned query does, for its command tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum QueryKind {
    Select,
    Insert,
    Update,
    Delete,
    Merge,
}

/// Plans of one row by its full primary key, which run without batch operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direct {
    /// `Limit?(Project?(TableScan))` whose access fixes all columns of the primary index by `prefix`.
    PointRead,
    /// `Update` over such a scan of all columns and the encoded key.
    UpdateByKey,
    /// `Delete` over such a scan.
    DeleteByKey,
    /// `Insert` whose input is `Values` of one row without columns: the values are constants,
    /// parameters and calls of them. No ON CONFLICT.
    InsertRow,
}

/// The primary key of a table's row, in a cursor's query.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    /// The table.
    pub table: Oid,
    /// The index that has the rows: by another one they have other keys. Zero: those of several tables.
    pub index: Oid,
    /// How many columns it has.
    pub columns: usize,
}

/// WHERE CURRENT OF.
#[derive(Clone, Debug)]
pub struct CurrentRow {
    /// The cursor's name: a constant or a parameter.
    pub cursor: Scalar,
    /// The table whose row it is.
    pub table: Oid,
    /// Its name.
    pub table_name: String,
    /// As in [`Place`].
    pub index: Oid,
    /// The first of the slots that take the row's primary key.
    pub slot: usize,
}

/// A planned query or change of rows.
#[derive(Clone, Debug)]
pub struct QueryPlan {
    /// What it does.
    pub kind: QueryKind,
    /// Root operator.
    pub root: Node,
    /// Output columns; empty for changes without RETURNING.
    pub columns: Vec<OutputColumn>,
    /// Whether rows go to the client (a query, or RETURNING).
    pub returns_rows: bool,
    /// Types of `$1`, ….
    pub parameter_types: Vec<Type>,
    /// Number of slots of the execution context that correlated subqueries use.
    pub slots: usize,
    /// Whether it runs without batch operators.
    pub direct: Option<Direct>,
    /// AS OF SYSTEM TIME: an expression without columns; a text is an interval (`-10s`) or a
    /// timestamp.
    pub as_of: Option<Scalar>,
    /// Whether rows are locked (FOR UPDATE, FOR SHARE).
    pub locks_rows: bool,
    /// Whether rows are changed, by the statement itself or in its WITH.
    pub changes_rows: bool,
    /// Whether it matters how often it runs.
    pub has_effects: bool,
    /// See [`walk::reads_with_side_effects`].
    pub reads_with_side_effects: bool,
    /// See [`walk::needs_fresh_privileges`].
    pub needs_fresh_privileges: bool,
    /// Whether its text and the types of its parameters are [`plain`].
    pub is_plain: bool,
    /// What the rows that it changes have to satisfy.
    pub rules: Arc<Rules>,
    /// Views whose queries are part of it, and tables whose policies are.
    pub views: Vec<Arc<TableDesc>>,
    /// The roles as which it was bound, where it depends on policies.
    pub roles: Option<Roles>,
    /// Tables that it reads or changes with all that inherit from them. They alone are locked, and their versions tell whether
    /// something of that has changed.
    pub families: Vec<Arc<Family>>,
    /// Sequences that it names to draw values from.
    pub sequences: Vec<Oid>,
    /// Those of them that need a privilege, which identity defaults do not.
    pub checked_sequences: Vec<Oid>,
    /// The rights that it takes.
    pub needs: Needs,
    /// What the rows of a cursor's query have behind `columns`.
    pub places: Vec<Place>,
    /// Rows that it finds where cursors stand.
    pub current: Vec<CurrentRow>,
}

impl Planned {
    /// The query in it.
    pub fn query(&self) -> Option<&Arc<QueryPlan>> {
        match self {
            Planned::Query(plan) => Some(plan),
            Planned::Utility(utility) => match &**utility {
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
pub const STACK: usize = 4 << 20;

/// Runs what recurses over a statement or a plan.
pub fn with_stack<T>(plan: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(STACK, 2 * STACK, plan)
}

/// Runs planning code with enough stack ([`with_stack`]), and lets interrupts stop it.
pub fn with_limits<T>(plan: impl FnOnce() -> Result<T>) -> Result<T> {
    with_stack(|| interrupt::catch(plan))
}

/// Binds and optimizes `statement`. `parameter_types` holds the types a client gave (`None`: to be
/// determined from the context); the plan tells what they became.
pub fn plan(
    statement: &Statement,
    catalog: &dyn CatalogReader,
    parameter_types: &[Option<Type>],
    settings: &PlanSettings,
) -> Result<Planned> {
    with_limits(|| {
        let mut binder = Binder::new(catalog, settings, parameter_types);
        let (kind, plan) = match binder.statement(statement)? {
            Bound::Query(kind, plan) => (kind, plan),
            Bound::Utility(utility) => return Ok(Planned::Utility(Box::new(utility))),
        };
        finish(binder, catalog, kind, plan, settings, plain::is_plain_query(statement))
    })
}

/// The query of a view or materialized view, ready to run.
pub fn plan_view(
    view: &Arc<TableDesc>,
    catalog: &dyn CatalogReader,
    settings: &PlanSettings,
) -> Result<Arc<QueryPlan>> {
    let mut binder = Binder::new(catalog, settings, &[]);
    let plan = with_limits(|| binder.view_alone(view))?;
    match with_limits(|| finish(binder, catalog, QueryKind::Select, plan, settings, false))? {
        Planned::Query(plan) => Ok(plan),
        Planned::Utility(_) => unreachable!("it is a query"),
    }
}

fn finish(
    mut binder: Binder<'_>,
    catalog: &dyn CatalogReader,
    kind: QueryKind,
    plan: logical::Plan,
    settings: &PlanSettings,
    is_plain: bool,
) -> Result<Planned> {
    binder.check_populated()?;
    let parameter_types = binder.finish_parameters()?;
    let is_plain = is_plain && parameter_types.iter().all(|ty| plain::is_plain_type(ty.kind));
    // What constraints look at is nobody's business, but not what they call.
    let mut needs = std::mem::take(&mut binder.needs);
    let mut changes = BTreeMap::new();
    collect_changes(&plan, &mut changes);
    let changes_rows = !changes.is_empty();
    let changed: Vec<Arc<TableDesc>> = changes.values().map(|(table, _)| Arc::clone(table)).collect();
    let mut rules = binder.rules(changes.into_values())?;
    rules.need_functions(&changed, &mut needs);
    let (views, families) = (binder.views(), binder.families());
    let (roles, policies) = (binder.heeded_roles(), std::mem::take(&mut binder.policy_checks));
    let (places, current) = (std::mem::take(&mut binder.places), std::mem::take(&mut binder.current));
    let (slots, as_of, locks_rows) = binder.finish();
    let (has_effects, returns_rows) = (walk::has_effects(&plan), returns_rows(&plan.op));
    let reads_with_side_effects = walk::reads_with_side_effects(&plan);
    let needs_fresh_privileges = has_effects && walk::needs_fresh_privileges(&plan);
    let mut sequences = Vec::new();
    walk::for_each_scalar(&plan, &mut |scalar| collect_sequences(scalar, &mut sequences));
    let checked = sequences.iter().filter(|call| matches!(call, SequenceRef::Constant(_)));
    let mut checked_sequences: Vec<Oid> = checked.filter_map(SequenceRef::constant).collect();
    checked_sequences.sort_unstable();
    checked_sequences.dedup();
    let mut sequences: Vec<Oid> = sequences.iter().filter_map(SequenceRef::constant).collect();
    sequences.sort_unstable();
    sequences.dedup();
    let root = optimize(plan, settings, slots);
    let mut slots = slots.max(crate::optimize::slots(&root));
    rules.policies = Vec::with_capacity(policies.len());
    for check in policies {
        rules.policies.push(check.map_plans(|plan| {
            // They run while the statement does.
            let subplan = optimize(plan, settings, slots);
            slots = slots.max(crate::optimize::slots(&subplan));
            subplan
        }));
    }
    let direct = direct(&root).filter(|_| as_of.is_none());
    let hidden: usize = places.iter().map(|place| place.columns).sum();
    let mut columns = root.schema[..root.schema.len() - hidden].to_vec();
    for OutputColumn { source: (table, attnum), .. } in &mut columns {
        // Drivers look up the numbers of RowDescription in pg_attribute.
        *attnum = catalog.relation(*table).map_or(*attnum, |table| table.client_attnum(*attnum));
    }
    Ok(Planned::Query(Arc::new(QueryPlan {
        kind,
        returns_rows: returns_rows && (kind == QueryKind::Select || !root.schema.is_empty()),
        columns,
        root,
        parameter_types,
        slots,
        direct,
        as_of,
        locks_rows,
        changes_rows,
        has_effects,
        reads_with_side_effects,
        needs_fresh_privileges,
        is_plain,
        rules: Arc::new(rules),
        views,
        roles,
        families,
        sequences,
        checked_sequences,
        needs,
        places,
        current,
    })))
}

/// Whether a statement's rows go to the client.
pub fn returns_rows(op: &Op) -> bool {
    match op {
        Op::Insert { returning, .. } | Op::Update { returning, .. } | Op::Delete { returning, .. } => {
            returning.is_some()
        }
        Op::Merge { .. } => false,
        Op::With { input, .. } => returns_rows(&input.op),
        _ => true,
    }
}

/// What a statement does to the rows of which tables.
fn collect_changes(plan: &Plan, changes: &mut BTreeMap<Oid, (Arc<TableDesc>, Changes)>) {
    let assigned = |assignments: &[Assignment]| assignments.iter().map(|a| a.column).collect();
    let own = match &plan.op {
        Op::Insert { table, on_conflict, .. } => {
            let updates = on_conflict.as_ref().map_or(Vec::new(), |conflict| assigned(&conflict.assignments));
            Some((table, Changes { inserts: true, updates, deletes: false }))
        }
        Op::Update { table, assignments, .. } => {
            Some((table, Changes { updates: assigned(assignments), ..Changes::default() }))
        }
        Op::Delete { table, .. } => Some((table, Changes { deletes: true, ..Changes::default() })),
        Op::Merge { table, clauses, .. } => {
            let mut all = Changes::default();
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
        changes.entry(table.id).or_insert_with(|| (table.clone(), Changes::default())).1.add(own);
    }
    walk::inputs(plan).into_iter().for_each(|input| collect_changes(input, changes));
}

/// The expression of AS OF SYSTEM TIME, and whether it depends on parameters.
pub fn bind_as_of(
    as_of: &Expr,
    catalog: &dyn CatalogReader,
    settings: &PlanSettings,
) -> Result<(Scalar, bool)> {
    let mut binder = Binder::new(catalog, settings, &[]);
    let value = binder.point_in_time(as_of)?;
    Ok((value, binder.has_parameters()))
}

/// The arguments of EXECUTE as expressions without columns, of the prepared statement's parameter
/// types.
pub fn bind_arguments(
    execute: &Execute,
    types: &[Type],
    catalog: &dyn CatalogReader,
    settings: &PlanSettings,
) -> Result<Vec<Scalar>> {
    Binder::new(catalog, settings, &[]).arguments(execute, types)
}

/// Whether rows of a table that are to be changed come with the OIDs of their tables behind their keys: those of a family.
pub fn tells_table(schema: &[OutputColumn], table: &TableDesc) -> bool {
    schema.get(table.columns.len() + 1).is_some_and(|column| column.source == (table.id, TABLE_OID))
}
