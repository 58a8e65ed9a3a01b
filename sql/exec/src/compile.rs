//! Compiles a physical plan into an executable [`PlanRef`].
//!
//! Besides compiling expressions, this pass decides where operators must process one row at a time.
//! Batching changes the order in which expressions are evaluated, which is observable if their side
//! effects conflict.

use crate::pushdown::fragment::ScanRole;
use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::func::{Body, commit_timestamp_key};
use cairn_sql_expr::{Program, Scalar, SequenceRef, collect_sequences};
use cairn_sql_parser::ast::{LockWait, RowLock};
use cairn_sql_planner::optimize::{filter_without_recheck, filters_build_side};
use cairn_sql_planner::plan::access::AccessPlan;
use cairn_sql_planner::plan::choice::PruningPlan;
use cairn_sql_planner::plan::physical::{
    AggregateCall, ApplyKind, Assignment, JoinKind, LazySubquery, MergeAction, MergeClause, Node, OnConflict,
    Op, RowSource, SortKey, WindowCall, children,
};
use cairn_sql_planner::plan::{WriteConstraints, has_table_oid_column};
use cairn_sql_types::{Result, TypeKind};

use crate::aggregate::state::AggregateImpl;
use crate::aggregate::{AggregatePlan, CompiledAggregate};
use crate::dml::foreign_key::ForeignKeyChecks;
use crate::dml::modify::{
    self, Assignments, ChangePlan, InsertPlan, MergePlan, MergeWhenPlan, OnConflictPlan,
};
use crate::dml::omitted_columns::OmittedOutputs;
use crate::dml::recheck::RecheckPlan;
use crate::dml::triggers::TriggerOp;
use crate::dml::writer::{TableWriter, WriteOperation};
use crate::join::hash::HashJoinPlan;
use crate::join::incremental_semi::IncrementalSemiJoinPlan;
use crate::join::lookup::LookupJoinPlan;
use crate::join::nested_loop::{LateralJoinPlan, NestedLoopPlan};
use crate::join::ordered_hash::{OrderedHashJoinPlan, numbered};
use crate::length_columns::with_length_columns;
use crate::operator::append::AppendPlan;
use crate::operator::apply::{ApplyPlan, SubplanKind, Subquery};
use crate::operator::commit_timestamp::CommitTimestampPlan;
use crate::operator::conditional::ConditionalPlan;
use crate::operator::cte::{CteScanPlan, WithPlan};
use crate::operator::distinct::DistinctPlan;
use crate::operator::filter::{FilterPlan, ProjectPlan};
use crate::operator::limit::LimitPlan;
use crate::operator::lock_rows::LockRowsPlan;
use crate::operator::on_demand::{OnDemandPlan, early_conditions, reads_session};
use crate::operator::recursive::RecursivePlan;
use crate::operator::row_order::{Effects, RowByRowPlan};
use crate::operator::set_op::SetOpPlan;
use crate::operator::sort::{SortColumn, SortKeyProgram, SortPlan};
use crate::operator::values::ValuesPlan;
use crate::parallel::morsel::allows_read_ahead;
use crate::pushdown::gather::with_pushdown;
use crate::pushdown::rows::RowPushdownPlan;
use crate::scan::ScanPlan;
use crate::scan::filter::ScanFilter;
use crate::scan::function::{FunctionScanPlan, FunctionSource};
use crate::scan::inverted::ExactSearch;
use crate::scan::prefetch::IndexLookup;
use crate::scan::role_view::RoleViewPlan;
use crate::scan::spatial::SpatialSearch;
use crate::scan::system::SystemScanPlan;
use crate::vector_index::cursor::{RemainingRowsPlan, SearchCursorPlan, searched_rows};
use crate::vector_index::scan::VectorScanPlan;
use crate::window::{self, WindowPlan};
use crate::{Plan, PlanRef};

/// Compiles a plan. `rules` holds the constraints that its writes must enforce. Nodes are numbered
/// in preorder, with subplans after inputs.
pub fn compile(root: &Node, rules: &Arc<WriteConstraints>) -> Result<PlanRef> {
    let (foreign_keys, is_plain_insert) =
        (ForeignKeyChecks::new(rules)?, matches!(root.op, Op::Insert { .. }));
    let root = with_length_columns(root);
    Compiler {
        is_plain_insert,
        modifies_rows: modifies_rows(&root),
        foreign_keys,
        ..Compiler::for_query(rules)
    }
    .compile_node(&root)
}

/// Compiles the query of a cursor, whose role and settings can change between two rows.
/// Also returns whether it depends on them, and so must be told the demand.
pub fn compile_cursor(root: &Node, initial_slots: &[(usize, Scalar)]) -> Result<(PlanRef, bool)> {
    let rules = Arc::default();
    let session_slots =
        initial_slots.iter().filter(|(_, value)| reads_session(value, &[])).map(|(slot, _)| *slot).collect();
    let mut compiler = Compiler { is_cursor: true, session_slots, ..Compiler::for_query(&rules) };
    let plan = compiler.compile_node(&with_length_columns(root))?;
    Ok((plan, compiler.session_readers > 0))
}

/// Compiles a query whose caller needs no out-of-line values in the `omitted` output columns.
pub(crate) fn compile_omitting(root: &Node, omitted: &[usize]) -> Result<PlanRef> {
    let rules = Arc::default();
    let mut compiler = Compiler::for_query(&rules);
    compiler.omitted.trace(root, omitted);
    compiler.compile_node(root)
}

/// Compiles the root of a fragment. `scan_roles` tells what the scan with a node number reads.
pub(crate) fn compile_fragment(root: &Node, scan_roles: &dyn Fn(usize) -> ScanRole) -> Result<PlanRef> {
    Compiler { scan_roles: Some(scan_roles), ..Compiler::for_query(&Arc::default()) }.compile_node(root)
}

/// Compiles a subquery that runs outside any plan.
pub fn compile_subquery(branch: &LazySubquery<Node>) -> Result<Subquery> {
    Compiler::for_query(&Arc::default()).compile_subplan(&branch.subplan, &branch.slots, &branch.kind)
}

fn sequences_used<'a>(scalars: impl IntoIterator<Item = &'a Scalar>) -> Vec<SequenceRef> {
    let mut out = Vec::new();
    scalars.into_iter().for_each(|s| collect_sequences(s, &mut out));
    out
}

/// If `is_needed` is set, makes a plan return no more rows than are demanded.
fn on_demand(mut input: PlanRef, is_needed: bool) -> PlanRef {
    if is_needed {
        input.plan = Arc::new(OnDemandPlan { input: input.plan, filter: None });
    }
    input
}

fn compile_optional(scalar: &Option<Scalar>) -> Result<Option<Program>> {
    scalar.as_ref().map(Program::compile).transpose()
}

fn compile_shared(scalar: &Option<Scalar>) -> Result<Option<Arc<Program>>> {
    Ok(compile_optional(scalar)?.map(Arc::new))
}

pub(crate) fn compile_sort_keys(keys: &[SortKey]) -> Result<Arc<[SortKeyProgram]>> {
    let compile = |&SortKey { ref expr, descending, nulls_first }: &SortKey| {
        Ok(SortKeyProgram { program: Program::compile(expr)?, descending, nulls_first })
    };
    keys.iter().map(compile).collect()
}

pub(crate) fn compile_slots(slots: &[(usize, Scalar)]) -> Result<Vec<(usize, Program)>> {
    slots.iter().map(|(slot, scalar)| Ok((*slot, Program::compile(scalar)?))).collect()
}

fn compile_assignments(assignments: &[Assignment]) -> Result<Assignments> {
    assignments.iter().map(|a| Ok((a.column, Program::compile(&a.value)?))).collect()
}

/// Returns the trigger events that a MERGE with these clauses can fire.
fn merge_events(clauses: &[MergeClause]) -> &'static [TriggerOp] {
    const ALL: [TriggerOp; 3] = [TriggerOp::Insert, TriggerOp::Update, TriggerOp::Delete];
    const INSERT_AND_DELETE: [TriggerOp; 2] = [TriggerOp::Insert, TriggerOp::Delete];
    let has_action = |wanted: fn(&MergeAction) -> bool| clauses.iter().any(|clause| wanted(&clause.action));
    let inserts = has_action(|action| matches!(action, MergeAction::Insert(_)));
    let updates = has_action(|action| matches!(action, MergeAction::Update(_)));
    let deletes = has_action(|action| matches!(action, MergeAction::Delete));
    match (inserts, updates, deletes) {
        (false, false, false) => &[],
        (true, false, false) => &ALL[..1],
        (true, true, false) => &ALL[..2],
        (true, true, true) => &ALL,
        (true, false, true) => &INSERT_AND_DELETE,
        (false, true, false) => &ALL[1..2],
        (false, true, true) => &ALL[1..],
        (false, false, true) => &ALL[2..],
    }
}

fn merge_operation(clauses: &[MergeClause], checks: &std::ops::Range<usize>) -> WriteOperation {
    let assignments = clauses.iter().flat_map(|clause| match &clause.action {
        MergeAction::Update(assignments) => assignments.as_slice(),
        _ => &[],
    });
    WriteOperation::new(checks, assignments)
}

fn compile_merge_clause(clause: &MergeClause) -> Result<MergeWhenPlan> {
    Ok(MergeWhenPlan {
        has_target: clause.has_target,
        condition: compile_optional(&clause.condition)?,
        action: match &clause.action {
            MergeAction::Nothing => modify::MergeActionPlan::Nothing,
            MergeAction::Update(a) => modify::MergeActionPlan::Update(compile_assignments(a)?),
            MergeAction::Delete => modify::MergeActionPlan::Delete,
            MergeAction::Insert(values) => modify::MergeActionPlan::Insert(Program::compile_all(values)?),
        },
    })
}

/// Maps expressions to column positions. Computed columns follow the `width` input columns.
struct ColumnAllocator {
    width: usize,
    computed: Vec<Program>,
}

impl ColumnAllocator {
    fn column_for(&mut self, scalar: &Scalar) -> Result<usize> {
        let program = Program::compile(scalar)?;
        Ok(program.as_column().unwrap_or_else(|| {
            self.computed.push(program);
            self.width + self.computed.len() - 1
        }))
    }

    fn window_call(&mut self, call: &WindowCall) -> Result<window::CompiledWindowCall> {
        let constant = match call.args.get(1) {
            Some(arg) => Program::compile(arg)?.as_const().cloned(),
            None => None,
        };
        Ok(window::CompiledWindowCall {
            function: window::WindowFunctionImpl::new(&call.function)?,
            args: call.args.iter().map(|arg| Ok((self.column_for(arg)?, arg.ty()))).collect::<Result<_>>()?,
            constant,
            filter: call.filter.as_ref().map(|filter| self.column_for(filter)).transpose()?,
            frame: call.frame.try_map(|distance| self.column_for(distance))?,
            ty: call.ty,
        })
    }
}

pub(crate) fn compile_aggregate_call(call: &AggregateCall) -> Result<CompiledAggregate> {
    let mut args = Program::compile_all(&call.args)?;
    let mut order = Vec::with_capacity(call.order.len());
    for key in &call.order {
        // Reuse an argument that is identical to the sort key.
        let same = call.args.iter().position(|arg| arg.is_same(&key.expr) && !arg.is_volatile());
        let index = match same {
            Some(index) => index,
            None => {
                args.push(Program::compile(&key.expr)?);
                args.len() - 1
            }
        };
        order.push(SortColumn { index, descending: key.descending, nulls_first: key.nulls_first });
    }
    Ok(CompiledAggregate {
        function: AggregateImpl::new(&call.function, &args)?,
        arg_count: call.args.len(),
        args,
        distinct: call.distinct,
        order: order.into(),
        filter: compile_optional(&call.filter)?,
        ty: call.ty,
    })
}

/// Returns true if the plan may read `table`. Any scan is assumed to read a partition of a
/// partitioned table.
fn may_read_table(node: &Node, table: &TableDesc) -> bool {
    let matches_here = match &node.op {
        Op::TableScan { table: t, .. } | Op::LookupJoin { table: t, .. } => {
            t.id == table.id || table.is_partitioned()
        }
        Op::CteScan { .. } => true,
        _ => false,
    };
    matches_here || children(node).into_iter().any(|child| may_read_table(child, table))
}

/// Returns true if the plan contains a join and may therefore return a table row more than once,
/// even if no column of the other side is projected.
fn contains_join(node: &Node) -> bool {
    // An anti join repeats no row, and the keys of the changed rows could exceed `work_mem`.
    if let Op::HashJoin { kind: JoinKind::Anti, left, .. } = &node.op {
        return contains_join(left);
    }
    let matches_here = matches!(
        node.op,
        Op::LookupJoin { .. } | Op::NestedLoopJoin { .. } | Op::HashJoin { .. } | Op::LateralJoin { .. }
    );
    matches_here || children(node).into_iter().any(contains_join)
}

fn modifies_rows(node: &Node) -> bool {
    matches!(node.op, Op::Insert { .. } | Op::Update { .. } | Op::Delete { .. } | Op::Merge { .. })
        || children(node).into_iter().any(modifies_rows)
}

/// Returns true if the plan calls functions that can block, such as locking functions.
fn may_block(node: &Node) -> bool {
    let matches_here =
        |source: &RowSource| source.is_blocking() || matches!(source, RowSource::Routine { .. });
    matches!(&node.op, Op::FunctionScan { sources, .. } if sources.iter().any(matches_here))
        || children(node).into_iter().any(may_block)
}

/// Returns true if the plan only scans one table, possibly with filters, projections and sorts.
fn is_simple_scan(node: &Node) -> bool {
    match &node.op {
        Op::TableScan { .. } => true,
        Op::Filter { input, .. } | Op::Project { input, .. } | Op::Sort { input, .. } => {
            is_simple_scan(input)
        }
        _ => false,
    }
}

struct Compiler<'a> {
    rules: &'a Arc<WriteConstraints>,
    /// The foreign key checks derived from `rules`.
    foreign_keys: Option<Arc<ForeignKeyChecks>>,
    next_number: usize,
    /// Whether the statement is a plain INSERT, so that no other part of it reads while it writes.
    is_plain_insert: bool,
    /// Whether any part of the statement modifies rows.
    modifies_rows: bool,
    /// Side effects of the ancestor operators that process each row as soon as it is produced.
    ancestor_effects: Effects,
    /// Output columns of the next node that its parent does not read.
    unused_columns: Vec<usize>,
    omitted: OmittedOutputs,
    /// The numbers of the CTEs that lock rows.
    locking_ctes: Vec<usize>,
    is_cursor: bool,
    /// The initial slots of a cursor that depend on the role or the settings.
    session_slots: Vec<usize>,
    /// Whether an ancestor reads all rows of the current operator within one fetch.
    is_read_at_once: bool,
    /// The number of a cursor's operators so far that depend on the role or the settings.
    session_readers: usize,
    /// Set within a fragment, which sends no fragments itself.
    scan_roles: Option<&'a dyn Fn(usize) -> ScanRole>,
}

impl Compiler<'_> {
    fn for_query(rules: &Arc<WriteConstraints>) -> Compiler<'_> {
        Compiler {
            next_number: 0,
            ancestor_effects: Effects::default(),
            unused_columns: Vec::new(),
            omitted: OmittedOutputs::default(),
            locking_ctes: Vec::new(),
            is_cursor: false,
            session_slots: Vec::new(),
            is_read_at_once: false,
            session_readers: 0,
            is_plain_insert: false,
            modifies_rows: false,
            rules,
            foreign_keys: None,
            scan_roles: None,
        }
    }

    /// Returns whether reading from a plan may lock rows.
    fn locks_rows(&self, node: &Node) -> bool {
        match &node.op {
            Op::LockRows { .. } => true,
            Op::CteScan { number, .. } => self.locking_ctes.contains(number),
            _ => children(node).into_iter().any(|child| self.locks_rows(child)),
        }
    }

    /// Returns whether expressions must not be evaluated for a row before it is fetched.
    fn follows_session<'s>(&mut self, scalars: impl IntoIterator<Item = &'s Scalar>) -> bool {
        let follows =
            self.is_cursor && scalars.into_iter().any(|scalar| reads_session(scalar, &self.session_slots));
        self.session_readers += usize::from(follows);
        follows && !self.is_read_at_once
    }

    /// Compiles the input of an operator that has `effects`.
    fn compile_input(&mut self, input: &Node, effects: Effects) -> Result<PlanRef> {
        self.ancestor_effects.add(effects);
        self.compile_node(input)
    }

    /// Compiles the input of a write whose new values have `effects`. Rows are written one at a
    /// time if RETURNING, or an operator that consumes it, could observe later rows.
    fn compile_write_input(
        &mut self,
        input: &Node,
        effects: Effects,
        returning: &Option<Vec<Scalar>>,
    ) -> Result<PlanRef> {
        self.ancestor_effects.add(Effects::of(returning.iter().flatten()));
        let is_observed = self.ancestor_effects.is_unknown || self.ancestor_effects.conflicts_with(&effects);
        let mut input = self.compile_input(input, effects)?;
        if is_observed {
            input.plan = Arc::new(RowByRowPlan::new(input.plan, None)?);
        }
        Ok(input)
    }

    /// Creates the writer of a data-modifying node. For UPDATE, DELETE and MERGE, call this before
    /// compiling the input, which then does not load the omitted columns.
    fn compile_writer(
        &mut self,
        node: &Node,
        table: &Arc<TableDesc>,
        operation: WriteOperation,
    ) -> Result<TableWriter> {
        let writer = TableWriter::for_statement(table.clone(), self.rules, operation)?;
        let writer = writer.with_omitted_columns(&node.op, self.rules);
        if let Op::Update { input, .. } | Op::Delete { input, .. } | Op::Merge { input, .. } = &node.op {
            self.omitted.trace(input, &writer.omitted);
        }
        Ok(writer)
    }

    fn compile_subplan(
        &mut self,
        subplan: &Node,
        s: &[(usize, Scalar)],
        kind: &ApplyKind,
    ) -> Result<Subquery> {
        Ok(Subquery {
            subplan: self.compile_node(subplan)?,
            lookups: IndexLookup::find_in(subplan, false)?,
            locks_rows: self.locks_rows(subplan),
            slots: compile_slots(s)?,
            kind: match kind {
                ApplyKind::Scalar => SubplanKind::Scalar,
                ApplyKind::Exists => SubplanKind::Exists,
                ApplyKind::Quantified { operator, all, .. } => {
                    SubplanKind::Quantified { operator, all: *all }
                }
                ApplyKind::Array => SubplanKind::Array(subplan.schema[0].ty.kind),
            },
        })
    }

    fn compile_node(&mut self, node: &Node) -> Result<PlanRef> {
        let number = self.next_number;
        self.next_number += 1;
        let kinds: Arc<[TypeKind]> = node.schema.iter().map(|c| c.ty.kind).collect();
        if let Op::With { tables, .. } = &node.op {
            for table in tables {
                if self.locks_rows(&table.plan) {
                    self.locking_ctes.push(table.number);
                }
            }
        }
        let above = self.ancestor_effects.clone();
        let (was_read_at_once, readers) = (self.is_read_at_once, self.session_readers);
        self.is_read_at_once |= matches!(node.op, Op::Sort { .. } | Op::Aggregate { is_sorted: false, .. });
        let mut plan = self.compile_operator(node, &kinds)?;
        if self.session_readers > readers
            && !was_read_at_once
            && let Op::Sort { input, .. } = &node.op
            && let Some(search) = searched_rows(input)
        {
            plan = Arc::new(Arc::new(SearchCursorPlan::new(plan, search, &self.session_slots)?));
        }
        // A fragment evaluates its rows in advance.
        let may_read_ahead = self.is_read_at_once || self.session_readers == readers;
        self.is_read_at_once = was_read_at_once;
        if self.scan_roles.is_none() && may_read_ahead {
            plan = with_pushdown(plan, node, number, above.is_unknown);
        }
        self.ancestor_effects = above;
        Ok(PlanRef { plan, number, kinds })
    }

    fn compile_operator(&mut self, node: &Node, kinds: &Arc<[TypeKind]>) -> Result<Arc<dyn Plan>> {
        let mut unused_columns = std::mem::take(&mut self.unused_columns);
        Ok(match &node.op {
            Op::Values { rows } => Arc::new(ValuesPlan {
                row_at_a_time: {
                    let effects = Effects::of(rows.iter().flatten());
                    effects.is_unknown || effects.conflicts_with(&self.ancestor_effects)
                },
                rows: rows.iter().map(Program::compile_all).collect::<Result<_>>()?,
                kinds: kinds.clone(),
                sequences: rows
                    .chunks(cairn_sql_types::batch::BATCH_ROWS)
                    .map(|rows| sequences_used(rows.iter().flatten()))
                    .collect(),
            }),
            Op::TableScan { table, access, columns, filter, limit } if access.nearest_to().is_some() => {
                // This only counts the filter: the sort above follows the session for it.
                self.follows_session(filter);
                let is_pure = Effects::of(filter).is_empty();
                let scan =
                    VectorScanPlan::new(table, access, columns, filter.as_ref().filter(|_| is_pure), *limit)?;
                let scan: Arc<dyn Plan> = Arc::new(Arc::new(scan));
                if is_pure { scan } else { Arc::new(RowByRowPlan::new(scan, filter.as_ref())?) }
            }
            Op::TableScan { table, access, columns, filter, limit } => {
                let follows_session = self.follows_session(filter) && !filter.iter().any(Scalar::is_volatile);
                let is_pure = Effects::of(filter).is_empty() && !follows_session;
                let exact_search = filter
                    .as_ref()
                    .filter(|_| is_pure)
                    .and_then(|filter| filter_without_recheck((table, columns), access, filter))
                    .map(|rest| {
                        ExactSearch::new(table, (columns, &unused_columns, self.omitted.of(node)), rest)
                    })
                    .transpose()?;
                let spatial_search = SpatialSearch::new(table, access, columns, kinds)?;
                if access.is_by_distance() {
                    unused_columns.clear();
                }
                let access = AccessPlan::new(access)?;
                let early = filter
                    .as_ref()
                    .filter(|_| follows_session)
                    .and_then(|filter| early_conditions(filter, &self.session_slots));
                let scan_filter = ScanFilter::new(if is_pure { filter.as_ref() } else { early.as_ref() })?;
                let reads_ahead = limit.is_none() && !self.ancestor_effects.is_unknown;
                let pushdown = (is_pure && self.scan_roles.is_none()).then(|| {
                    RowPushdownPlan::new(
                        (table, access.index),
                        (columns, &unused_columns),
                        filter.as_ref(),
                        reads_ahead,
                    )
                });
                let role = self.scan_roles.map(|roles| roles(self.next_number - 1)).unwrap_or_default();
                if let Some(filter) = filter {
                    filter.for_each_column(&mut |column| {
                        unused_columns.retain(|unused_columns| *unused_columns != column)
                    });
                }
                let scan: Arc<dyn Plan> = Arc::new(Arc::new(
                    ScanPlan::new(
                        table,
                        access,
                        (columns, &unused_columns, self.omitted.of(node)),
                        scan_filter,
                        *limit,
                        pushdown,
                    )
                    .with_role(role)
                    .with_spatial_search(spatial_search)
                    .with_exact_search(exact_search),
                ));
                if follows_session {
                    return Ok(Arc::new(OnDemandPlan { input: scan, filter: compile_shared(filter)? }));
                }
                if is_pure { scan } else { Arc::new(RowByRowPlan::new(scan, filter.as_ref())?) }
            }
            Op::SystemScan { view, columns, filter } => {
                let is_stable = !filter.iter().any(Scalar::is_volatile);
                if self.is_cursor && !self.is_read_at_once && is_stable && RoleViewPlan::applies_to(view) {
                    self.session_readers += 1;
                    return Ok(Arc::new(Arc::new(RoleViewPlan::new(view, columns, filter.as_ref())?)));
                }
                let scan = SystemScanPlan::new(view, columns, filter.as_ref())?;
                if self.follows_session(filter) && is_stable {
                    return Ok(Arc::new(scan.on_demand()));
                }
                Arc::new(Arc::new(scan))
            }
            Op::FunctionScan { sources, ordinality } => {
                let sources = sources.iter().map(|source| {
                    Ok(match source {
                        RowSource::Call { function, args } => {
                            FunctionSource::Call(function, Program::compile_all(args)?)
                        }
                        RowSource::Blocking { function, args } => {
                            let Body::Async(wait) = function.body else {
                                unreachable!("a blocking row source has a blocking function body")
                            };
                            FunctionSource::Blocking(function, wait, Program::compile_all(args)?)
                        }
                        RowSource::Routine { called, args, expands } => {
                            FunctionSource::Routine(called.clone(), Program::compile_all(args)?, *expands)
                        }
                        RowSource::Value(value) => FunctionSource::Value(Program::compile(value)?),
                    })
                });
                let sources = sources.collect::<Result<_>>()?;
                let kinds = kinds.clone();
                Arc::new(Arc::new(FunctionScanPlan { sources, ordinality: *ordinality, kinds }))
            }
            Op::Filter { input, predicate } if !Effects::of([predicate]).is_empty() => {
                let input = Arc::new(self.compile_input(input, Effects::of([predicate]))?);
                Arc::new(RowByRowPlan::new(input, Some(predicate))?)
            }
            Op::Filter { input, predicate }
                if !predicate.is_volatile() && self.follows_session([predicate]) =>
            {
                let filter = Some(Arc::new(Program::compile(predicate)?));
                Arc::new(OnDemandPlan { input: Arc::new(self.compile_node(input)?), filter })
            }
            Op::Filter { input, predicate } => Arc::new(FilterPlan {
                input: window::with_run_conditions(self.compile_node(input)?, input, predicate)?,
                predicate: Arc::new(Program::compile(predicate)?),
            }),
            Op::Project { input, exprs } => {
                let sequences = sequences_used(exprs);
                let effects = Effects::of(exprs);
                if let Op::TableScan { columns, .. } = &input.op {
                    let mut is_used = vec![false; columns.len()];
                    exprs.iter().for_each(|expr| expr.for_each_column(&mut |column| is_used[column] = true));
                    self.unused_columns = (0..columns.len()).filter(|column| !is_used[*column]).collect();
                }
                Arc::new(ProjectPlan {
                    row_at_a_time: effects.conflicts_with(&self.ancestor_effects),
                    has_effects: !effects.is_empty(),
                    input: on_demand(self.compile_input(input, effects)?, self.follows_session(exprs)),
                    exprs: Program::compile_all(exprs)?.into(),
                    sequences: sequences.into(),
                })
            }
            Op::NestedLoopJoin {
                kind: kind @ (JoinKind::Inner | JoinKind::Left | JoinKind::Semi | JoinKind::Anti),
                left,
                right,
                on,
            } if self.locks_rows(right) => {
                Arc::new(Arc::new(LateralJoinPlan {
                    kind: *kind,
                    left: self.compile_node(left)?,
                    right: self.compile_node(right)?,
                    // Only this scan sees the CTE, so any number will do.
                    rescan: Some(CteScanPlan { number: 0, columns: (0..right.schema.len()).collect() }),
                    lookups: Vec::new(),
                    slots: Vec::new(),
                    on: compile_optional(on)?,
                }))
            }
            Op::NestedLoopJoin { kind, left, right, on } => Arc::new(Arc::new(NestedLoopPlan {
                kind: *kind,
                left: on_demand(self.compile_node(left)?, self.follows_session(on)),
                right: self.compile_node(right)?,
                on: compile_optional(on)?,
            })),
            Op::HashJoin { kind, left, right, left_keys, right_keys, keeps_order, residual } => {
                let reads_ahead = !keeps_order && allows_read_ahead(left);
                let mut plan = HashJoinPlan {
                    filters_build_side: filters_build_side(
                        *kind,
                        (left.rows, left.cost),
                        (right.rows, right.cost),
                    ) && reads_ahead,
                    is_parallel: reads_ahead && !residual.iter().any(Scalar::is_volatile),
                    kind: *kind,
                    left: on_demand(
                        self.compile_node(left)?,
                        self.follows_session(left_keys.iter().chain(residual)),
                    ),
                    right: self.compile_node(right)?,
                    left_keys: Program::compile_all(left_keys)?,
                    right_keys: Program::compile_all(right_keys)?,
                    residual: compile_optional(residual)?,
                };
                if *kind == JoinKind::Semi && (*keeps_order || residual.is_none() && self.locks_rows(right)) {
                    Arc::new(IncrementalSemiJoinPlan { plan: Arc::new(plan), keeps_order: *keeps_order })
                } else if *keeps_order {
                    plan.left = numbered(plan.left);
                    Arc::new(OrderedHashJoinPlan(Arc::new(plan)))
                } else {
                    Arc::new(Arc::new(plan))
                }
            }
            Op::LookupJoin { kind, left, table, access, columns, residual } => {
                let follows_session = self.follows_session(residual);
                let left = on_demand(self.compile_node(left)?, follows_session);
                let mut residual = compile_optional(residual)?;
                let filter = residual
                    .take_if(|own| follows_session && *kind == JoinKind::Inner && !own.is_volatile())
                    .map(Arc::new);
                let columns = (&columns[..], self.omitted.of(node));
                let join: Arc<dyn Plan> =
                    Arc::new(Arc::new(LookupJoinPlan::new(*kind, left, table, access, columns, residual)?));
                if filter.is_some() { Arc::new(OnDemandPlan { input: join, filter }) } else { join }
            }
            Op::Apply { input, subplan, slots, kind, has_effects, consumers, hashed } => {
                let input = self.compile_node(input)?;
                let left = match kind {
                    ApplyKind::Quantified { left, .. } => Some(Program::compile(left)?),
                    _ => None,
                };
                let readers = self.session_readers;
                let subquery = self.compile_subplan(subplan, slots, kind)?;
                let follows_session = self.session_readers > readers && !slots.is_empty();
                let input = on_demand(input, follows_session);
                let is_observed = *has_effects && !slots.is_empty() && self.ancestor_effects.is_unknown;
                let (row_at_a_time, ty) = (may_block(subplan) || is_observed, kinds[kinds.len() - 1]);
                let memoize = !has_effects && !follows_session && !slots.is_empty() && left.is_none();
                Arc::new(Arc::new(ApplyPlan {
                    input,
                    subquery,
                    left,
                    has_effects: *has_effects,
                    row_at_a_time,
                    memoize,
                    consumers: consumers.clone(),
                    hashed: hashed.clone().filter(|_| !follows_session && !row_at_a_time),
                    ty,
                }))
            }
            Op::Conditional { input, subqueries, value } => match commit_timestamp_key(value) {
                Some(key) => Arc::new(CommitTimestampPlan {
                    input: self.compile_node(input)?,
                    key: Arc::new(Program::compile(key)?),
                }),
                None => Arc::new(Arc::new(ConditionalPlan {
                    row_at_a_time: value.is_volatile() && value.calls_routines()
                        || Effects::of([value]).conflicts_with(&self.ancestor_effects),
                    has_effects: self.follows_session([value])
                        || self.is_cursor && !subqueries.is_empty()
                        || !Effects::of([value]).is_empty()
                        || subqueries.iter().any(|subquery| self.locks_rows(&subquery.subplan)),
                    input: self.compile_input(input, Effects::of([value]))?,
                    subqueries: subqueries
                        .iter()
                        .map(|b| self.compile_subplan(&b.subplan, &b.slots, &b.kind))
                        .collect::<Result<_>>()?,
                    value: Program::compile(value)?,
                })),
            },
            Op::LateralJoin { kind, left, right, slots: s, on } => Arc::new(Arc::new(LateralJoinPlan {
                kind: *kind,
                left: self.compile_node(left)?,
                right: self.compile_node(right)?,
                rescan: None,
                lookups: IndexLookup::find_in(right, false)?,
                slots: compile_slots(s)?,
                on: compile_optional(on)?,
            })),
            Op::Aggregate { input, keys, calls, empty_sets, is_sorted } => {
                let is_pure = |scalar: &Scalar| !scalar.is_volatile() && !scalar.calls_routines();
                let is_pure = keys.iter().all(is_pure)
                    && calls
                        .iter()
                        .all(|call| !call.function.calls_routines() && call.scalars().all(is_pure));
                let calls = calls.iter().map(compile_aggregate_call).collect::<Result<_>>()?;
                let keys = Program::compile_all(keys)?;
                let (empty_sets, is_sorted) = (empty_sets.clone(), *is_sorted);
                // Hash aggregation consumes all input before it returns a row, so effects above it
                // cannot interleave with those below.
                if !is_sorted {
                    self.ancestor_effects = Effects::default();
                }
                Arc::new(Arc::new(AggregatePlan {
                    input: self.compile_node(input)?,
                    keys,
                    calls,
                    totals: empty_sets,
                    is_pure,
                    is_sorted,
                }))
            }
            Op::Sort { input, keys, limit } => {
                let keys = compile_sort_keys(keys)?;
                self.ancestor_effects = Effects::default();
                Arc::new(SortPlan { input: self.compile_node(input)?, keys, limit: *limit })
            }
            Op::Limit { input, limit, offset, ties } => {
                let (limit, offset) = (compile_shared(limit)?, compile_shared(offset)?);
                // Rows beyond the limit must not cause side effects.
                self.ancestor_effects.is_unknown = true;
                let ties = Program::compile_all(ties)?.into();
                let mut input = self.compile_node(input)?;
                if self.is_cursor && searched_rows(node).is_some() {
                    input.plan = Arc::new(RemainingRowsPlan(input.plan));
                }
                Arc::new(LimitPlan { input, limit, offset, ties })
            }
            Op::Distinct { input, on } => Arc::new(DistinctPlan {
                input: self.compile_node(input)?,
                on: Program::compile_all(on)?.into(),
            }),
            Op::Append { inputs, order, pruning } => {
                let column = |key: &SortKey| {
                    let Scalar::Column { index, .. } = key.expr else {
                        unreachable!("MergeAppend keys are column references")
                    };
                    SortColumn { index, descending: key.descending, nulls_first: key.nulls_first }
                };
                Arc::new(AppendPlan {
                    inputs: inputs.iter().map(|input| self.compile_node(input)).collect::<Result<_>>()?,
                    order: order.iter().map(column).collect(),
                    pruning: pruning.as_ref().map(PruningPlan::new).transpose()?.map(Arc::new),
                    kinds: kinds.clone(),
                })
            }
            Op::SetOp { left, right, except, all } => Arc::new(SetOpPlan {
                left: self.compile_node(left)?,
                right: self.compile_node(right)?,
                except: *except,
                all: *all,
            }),
            Op::Window { input, partition, order, calls } => {
                let input = self.compile_node(input)?;
                let mut columns = ColumnAllocator { width: input.kinds().len(), computed: Vec::new() };
                let mut key = |key: &SortKey| -> Result<SortColumn> {
                    let SortKey { descending, nulls_first, .. } = *key;
                    Ok(SortColumn { index: columns.column_for(&key.expr)?, descending, nulls_first })
                };
                let order = order.iter().map(&mut key).collect::<Result<_>>()?;
                let partition = partition.iter().map(|s| columns.column_for(s)).collect::<Result<_>>()?;
                let calls = calls.iter().map(|call| columns.window_call(call)).collect::<Result<_>>()?;
                let computed = columns.computed;
                Arc::new(Arc::new(WindowPlan { input, computed, partition, order, calls }))
            }
            Op::Recursive { number, first, next, distinct } => {
                let (first, next) = (self.compile_node(first)?, self.compile_node(next)?);
                Arc::new(Arc::new(RecursivePlan { number: *number, first, next, distinct: *distinct }))
            }
            Op::With { tables: ctes, input } => {
                let ctes = ctes
                    .iter()
                    .map(|table| Ok((table.number, self.compile_node(&table.plan)?, table.timing)));
                let ctes = ctes.collect::<Result<_>>()?;
                Arc::new(WithPlan {
                    ctes,
                    input: self.compile_node(input)?,
                    foreign_keys: self.foreign_keys.clone(),
                })
            }
            Op::CteScan { number, columns, .. } => {
                Arc::new(CteScanPlan { number: *number, columns: columns.as_slice().into() })
            }
            Op::Insert { table, input, values, on_conflict, returning, checks } => {
                let sequences = sequences_used(values.iter().chain(returning.iter().flatten()));
                let reads_own_table = !self.is_plain_insert || may_read_table(input, table);
                let input = self.compile_write_input(input, Effects::of(values), returning)?;
                let operation = WriteOperation::new(checks, on_conflict.iter().flat_map(|c| &c.assignments));
                let on_conflict = match on_conflict {
                    None => None,
                    Some(OnConflict { arbiters, assignments: a, filter, subqueries }) => {
                        Some(OnConflictPlan {
                            arbiters: arbiters.clone(),
                            assignments: compile_assignments(a)?,
                            filter: compile_optional(filter)?,
                            subqueries: subqueries
                                .iter()
                                .map(|b| self.compile_subplan(&b.subplan, &b.slots, &b.kind))
                                .collect::<Result<_>>()?,
                        })
                    }
                };
                Arc::new(Arc::new(InsertPlan {
                    writer: self.compile_writer(node, table, operation)?,
                    foreign_keys: self.foreign_keys.clone(),
                    reads_own_table,
                    input,
                    values: Program::compile_all(values)?,
                    on_conflict,
                    returns_old_row: returning
                        .iter()
                        .flatten()
                        .any(|value| value.reads_columns_from(table.columns.len() + 2)),
                    returning: returning.as_ref().map(Program::compile_all).transpose()?,
                    sequences,
                }))
            }
            Op::Update { table, input, assignments: a, returning, checks, recheck } => {
                Arc::new(Arc::new(ChangePlan {
                    recheck: RecheckPlan::new(recheck, input),
                    writer: self.compile_writer(node, table, WriteOperation::new(checks, a))?,
                    foreign_keys: self.foreign_keys.clone(),
                    may_repeat: contains_join(input),
                    has_tableoid: has_table_oid_column(&input.schema, table),
                    input: self.compile_write_input(
                        input,
                        Effects::of(a.iter().map(|a| &a.value)),
                        returning,
                    )?,
                    assignments: Some(compile_assignments(a)?),
                    returning: returning.as_ref().map(Program::compile_all).transpose()?,
                    sequences: sequences_used(a.iter().map(|a| &a.value).chain(returning.iter().flatten())),
                }))
            }
            Op::Delete { table, input, returning, recheck } => Arc::new(Arc::new(ChangePlan {
                recheck: RecheckPlan::new(recheck, input),
                has_tableoid: false,
                assignments: None,
                sequences: Vec::new(),
                writer: {
                    let writer = self.compile_writer(node, table, WriteOperation::default())?;
                    if returning.is_none() {
                        self.unused_columns = writer.columns_unused_by_delete();
                    }
                    writer
                },
                foreign_keys: self.foreign_keys.clone(),
                may_repeat: contains_join(input),
                input: self.compile_write_input(input, Effects::default(), returning)?,
                returning: returning.as_ref().map(Program::compile_all).transpose()?,
            })),
            Op::Merge { table, input, clauses, returning, checks, recheck } => {
                Arc::new(Arc::new(MergePlan {
                    recheck: RecheckPlan::new(recheck, input),
                    writer: self.compile_writer(node, table, merge_operation(clauses, checks))?,
                    events: merge_events(clauses),
                    foreign_keys: self.foreign_keys.clone(),
                    input: self.compile_node(input)?,
                    returning: returning.as_ref().map(Program::compile_all).transpose()?,
                    kinds: node.schema.iter().map(|column| column.ty.kind).collect(),
                    clauses: clauses.iter().map(compile_merge_clause).collect::<Result<_>>()?,
                    sequences: sequences_used(clauses.iter().flat_map(|clause| clause.scalars())),
                }))
            }
            Op::LockRows { input, table, key_column, strength, wait, recheck } => {
                Arc::new(Arc::new(LockRowsPlan {
                    // FOR KEY SHARE allows concurrent updates of the row, so only the recorded read
                    // can tell which version was seen.
                    is_skip_locked_scan: *wait == LockWait::SkipLocked
                        && *strength != RowLock::KeyShare
                        && is_simple_scan(input),
                    input: self.compile_node(input)?,
                    recheck: recheck.as_ref().map(|recheck| RecheckPlan::new(recheck, input)),
                    table: table.name.clone(),
                    key_column: *key_column,
                    strength: *strength,
                    wait: *wait,
                    omits_self_modified: !self.modifies_rows,
                    is_referenced: !table.referenced_by.is_empty(),
                }))
            }
        })
    }
}
