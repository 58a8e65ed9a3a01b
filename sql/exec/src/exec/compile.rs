//! From physical plans to compiled ones.

use std::sync::Arc;

use super::aggregate::{AggregatePlan, Call};
use super::append::AppendPlan;
use super::apply::{ApplyPlan, Kind, Subquery};
use super::conditional::ConditionalPlan;
use super::distinct::DistinctPlan;
use super::filter::{FilterPlan, ProjectPlan};
use super::fold::Folding;
use super::function_scan::{FunctionScanPlan, Source};
use super::hash_join::HashJoinPlan;
use super::limit::LimitPlan;
use super::lock_rows::{LockRowsPlan, Wanted};
use super::lookup_join::LookupJoinPlan;
use super::modify::{
    self, Assignments, ConflictPlan, DeletePlan, InsertPlan, MergePlan, MergeStep, UpdatePlan,
};
use super::nested_loop::{LateralPlan, NestedLoopPlan};
use super::recursive::RecursivePlan;
use super::references::Links;
use super::row_order::{Effects, RowByRowPlan};
use super::scan::ScanPlan;
use super::set_op::SetOpPlan;
use super::sieve::Sieve;
use super::sort::{Key, SortColumn, SortPlan};
use super::system_scan::SystemScanPlan;
use super::values::ValuesPlan;
use super::window::{self, WindowPlan};
use super::with::{TableOfWithPlan, WithPlan};
use super::writer::{TableWriter, WriteOperation};
use super::{Plan, PlanRef};
use crate::Result;
use crate::ast::{LockWait, RowLock};
use crate::catalog::TableDesc;
use crate::exec::triggers::Event;
use crate::expr::{Program, Scalar, SequenceRef, collect_sequences};
use crate::func::Body;
use crate::plan::access::AccessPlan;
use crate::plan::choice::ChoicePlan;
use crate::plan::physical::children;
use crate::plan::physical::{
    AggregateCall, ApplyKind, Assignment, Branch, MergeAction, MergeClause, Node, OnConflict, Op, RowSource,
    SortKey, WindowCall,
};
use crate::plan::{Rules, tells_table};
use crate::types::TypeKind;

/// Compiles a plan, whose changes have to heed `rules`. Nodes are numbered in preorder, subplans after inputs.
pub fn compile(root: &Node, rules: &Arc<Rules>) -> Result<PlanRef> {
    let links = Links::new(rules)?;
    let is_alone = matches!(root.op, Op::Insert { .. });
    let unread = Vec::new();
    Compiler { next: 0, above: Effects::default(), wanted: None, unread, is_alone, rules, links }.node(root)
}

/// Compiles a subquery that runs by itself.
pub fn compile_subquery(branch: &Branch<Node>) -> Result<Subquery> {
    let rules = Arc::default();
    let mut compiler = Compiler {
        next: 0,
        above: Effects::default(),
        wanted: None,
        unread: Vec::new(),
        is_alone: false,
        rules: &rules,
        links: None,
    };
    compiler.subquery(&branch.subplan, &branch.slots, &branch.kind)
}

fn sequences<'a>(scalars: impl IntoIterator<Item = &'a Scalar>) -> Vec<SequenceRef> {
    let mut out = Vec::new();
    scalars.into_iter().for_each(|s| collect_sequences(s, &mut out));
    out
}

fn program(scalar: &Option<Scalar>) -> Result<Option<Program>> {
    scalar.as_ref().map(Program::compile).transpose()
}

fn shared(scalar: &Option<Scalar>) -> Result<Option<Arc<Program>>> {
    Ok(program(scalar)?.map(Arc::new))
}

fn slots(slots: &[(usize, Scalar)]) -> Result<Vec<(usize, Program)>> {
    slots.iter().map(|(slot, scalar)| Ok((*slot, Program::compile(scalar)?))).collect()
}

fn assignments(assignments: &[Assignment]) -> Result<Assignments> {
    assignments.iter().map(|a| Ok((a.column, Program::compile(&a.value)?))).collect()
}

/// What triggers take a MERGE for.
fn merge_events(clauses: &[MergeClause]) -> &'static [Event] {
    const ALL: [Event; 3] = [Event::Insert, Event::Update, Event::Delete];
    const OUTER: [Event; 2] = [Event::Insert, Event::Delete];
    let does = |wanted: fn(&MergeAction) -> bool| clauses.iter().any(|clause| wanted(&clause.action));
    let inserts = does(|action| matches!(action, MergeAction::Insert(_)));
    let updates = does(|action| matches!(action, MergeAction::Update(_)));
    let deletes = does(|action| matches!(action, MergeAction::Delete));
    match (inserts, updates, deletes) {
        (false, false, false) => &[],
        (true, false, false) => &ALL[..1],
        (true, true, false) => &ALL[..2],
        (true, true, true) => &ALL,
        (true, false, true) => &OUTER,
        (false, true, false) => &ALL[1..2],
        (false, true, true) => &ALL[1..],
        (false, false, true) => &ALL[2..],
    }
}

fn merge_operation(clauses: &[MergeClause]) -> WriteOperation {
    let assignments = clauses.iter().flat_map(|clause| match &clause.action {
        MergeAction::Update(assignments) => assignments.as_slice(),
        _ => &[],
    });
    WriteOperation::new(&[], assignments)
}

fn merge_step(clause: &MergeClause) -> Result<MergeStep> {
    Ok(MergeStep {
        matched: clause.matched,
        condition: program(&clause.condition)?,
        action: match &clause.action {
            MergeAction::Nothing => modify::MergeAction::Nothing,
            MergeAction::Update(a) => modify::MergeAction::Update(assignments(a)?),
            MergeAction::Delete => modify::MergeAction::Delete,
            MergeAction::Insert(values) => modify::MergeAction::Insert(Program::compile_all(values)?),
        },
    })
}

/// Expressions as columns: those of an input, and behind them what is computed.
struct Columns {
    width: usize,
    computed: Vec<Program>,
}

impl Columns {
    fn place(&mut self, scalar: &Scalar) -> Result<usize> {
        let program = Program::compile(scalar)?;
        Ok(program.as_column().unwrap_or_else(|| {
            self.computed.push(program);
            self.width + self.computed.len() - 1
        }))
    }

    fn window_call(&mut self, call: &WindowCall) -> Result<window::Call> {
        let constant = match call.args.get(1) {
            Some(arg) => Program::compile(arg)?.as_const().cloned(),
            None => None,
        };
        Ok(window::Call {
            function: window::Function::new(&call.function)?,
            args: call.args.iter().map(|arg| Ok((self.place(arg)?, arg.ty()))).collect::<Result<_>>()?,
            constant,
            filter: call.filter.as_ref().map(|filter| self.place(filter)).transpose()?,
            frame: call.frame.try_map(|distance| self.place(distance))?,
            ty: call.ty,
        })
    }
}

fn aggregate_call(call: &AggregateCall) -> Result<Call> {
    let mut args = Program::compile_all(&call.args)?;
    let mut order = Vec::with_capacity(call.order.len());
    for key in &call.order {
        // What is an argument, too, is computed once.
        let same = call.args.iter().position(|arg| arg.same(&key.expr) && !arg.is_volatile());
        let index = match same {
            Some(index) => index,
            None => {
                args.push(Program::compile(&key.expr)?);
                args.len() - 1
            }
        };
        order.push(SortColumn { index, descending: key.descending, nulls_first: key.nulls_first });
    }
    Ok(Call {
        function: Folding::new(&call.function, &args)?,
        width: call.args.len(),
        args,
        distinct: call.distinct,
        order: order.into(),
        filter: program(&call.filter)?,
        ty: call.ty,
    })
}

/// Whether a plan may read a table.
fn reads(node: &Node, table: &TableDesc) -> bool {
    let own = match &node.op {
        Op::TableScan { table: t, .. } | Op::LookupJoin { table: t, .. } => t.id == table.id,
        Op::TableOfWith { .. } => true,
        _ => false,
    };
    own || children(node).into_iter().any(|child| reads(child, table))
}

/// Whether a plan may yield a row of one of its tables more than once, also where no columns of another
/// are left.
fn joins(node: &Node) -> bool {
    let own = matches!(
        node.op,
        Op::LookupJoin { .. } | Op::NestedLoopJoin { .. } | Op::HashJoin { .. } | Op::LateralJoin { .. }
    );
    own || children(node).into_iter().any(joins)
}

/// Whether a plan calls functions that wait, such as those that lock.
fn waits(node: &Node) -> bool {
    let own = |source: &RowSource| matches!(source, RowSource::Waits { .. } | RowSource::Routine { .. });
    matches!(&node.op, Op::FunctionScan { sources, .. } if sources.iter().any(own))
        || children(node).into_iter().any(waits)
}

/// Whether a plan reads rows of one table, and nothing else.
fn is_search(node: &Node) -> bool {
    match &node.op {
        Op::TableScan { .. } => true,
        Op::Filter { input, .. } | Op::Project { input, .. } | Op::Sort { input, .. } => is_search(input),
        _ => false,
    }
}

struct Compiler<'a> {
    rules: &'a Arc<Rules>,
    /// Foreign keys among them.
    links: Option<Arc<Links>>,
    next: usize,
    /// The statement is an INSERT, and nothing else reads while it writes.
    is_alone: bool,
    /// Effects of the operators above that process each row as soon as it is produced.
    above: Effects,
    /// How many rows the one above asks for, where that is known.
    wanted: Option<Wanted>,
    /// Columns of its input that the one above does not look at.
    unread: Vec<usize>,
}

impl Compiler<'_> {
    /// Compiles the input of an operator that has `effects`.
    fn below(&mut self, input: &Node, effects: Effects) -> Result<PlanRef> {
        self.above.add(effects);
        self.node(input)
    }

    /// Compiles the input of a write whose new values have `effects`. Rows are written one at a
    /// time if RETURNING, or an operator that consumes it, could observe later rows.
    fn below_write(
        &mut self,
        input: &Node,
        effects: Effects,
        returning: &Option<Vec<Scalar>>,
    ) -> Result<PlanRef> {
        self.above.add(Effects::of(returning.iter().flatten()));
        let is_observed = self.above.is_unknown || self.above.conflicts_with(&effects);
        let mut input = self.below(input, effects)?;
        if is_observed {
            input.plan = Arc::new(RowByRowPlan::new(input.plan, None)?);
        }
        Ok(input)
    }

    fn subquery(&mut self, subplan: &Node, s: &[(usize, Scalar)], kind: &ApplyKind) -> Result<Subquery> {
        Ok(Subquery {
            subplan: self.node(subplan)?,
            slots: slots(s)?,
            kind: match kind {
                ApplyKind::Scalar => Kind::Scalar,
                ApplyKind::Exists => Kind::Exists,
                ApplyKind::Quantified { operator, all, .. } => Kind::Quantified { operator, all: *all },
                ApplyKind::Array => Kind::Array(subplan.schema[0].ty.kind),
            },
        })
    }

    fn node(&mut self, node: &Node) -> Result<PlanRef> {
        let number = self.next;
        self.next += 1;
        let kinds: Arc<[TypeKind]> = node.schema.iter().map(|c| c.ty.kind).collect();
        let above = self.above.clone();
        let plan = self.operator(node, &kinds)?;
        self.above = above;
        Ok(PlanRef { plan, number, kinds })
    }

    fn operator(&mut self, node: &Node, kinds: &Arc<[TypeKind]>) -> Result<Arc<dyn Plan>> {
        let (wanted, mut unread) = (self.wanted.take(), std::mem::take(&mut self.unread));
        Ok(match &node.op {
            Op::Values { rows } => Arc::new(ValuesPlan {
                one_by_one: {
                    let effects = Effects::of(rows.iter().flatten());
                    effects.is_unknown || effects.conflicts_with(&self.above)
                },
                rows: rows.iter().map(Program::compile_all).collect::<Result<_>>()?,
                kinds: kinds.clone(),
                sequences: rows
                    .chunks(crate::batch::BATCH_ROWS)
                    .map(|rows| sequences(rows.iter().flatten()))
                    .collect(),
            }),
            Op::TableScan { table, access, columns, filter, limit } => {
                let access = AccessPlan::new(access)?;
                let is_pure = Effects::of(filter).is_empty();
                let sieve = Sieve::new(filter.as_ref().filter(|_| is_pure))?;
                if let Some(filter) = filter {
                    filter.for_each_column(&mut |column| unread.retain(|unread| *unread != column));
                }
                let scan: Arc<dyn Plan> =
                    Arc::new(Arc::new(ScanPlan::new(table, access, (columns, &unread), sieve, *limit)));
                if is_pure { scan } else { Arc::new(RowByRowPlan::new(scan, filter.as_ref())?) }
            }
            Op::SystemScan { view, columns, filter } => {
                Arc::new(Arc::new(SystemScanPlan::new(view, columns, filter.as_ref())?))
            }
            Op::FunctionScan { sources, ordinality } => {
                let sources = sources.iter().map(|source| {
                    Ok(match source {
                        RowSource::Call { function, args } => {
                            Source::Call(function, Program::compile_all(args)?)
                        }
                        RowSource::Waits { function, args } => {
                            let Body::Waits(wait) = function.body else {
                                unreachable!("it is one that waits")
                            };
                            Source::Waits(function, wait, Program::compile_all(args)?)
                        }
                        RowSource::Routine { called, args, expands } => {
                            Source::Routine(called.clone(), Program::compile_all(args)?, *expands)
                        }
                        RowSource::Value(value) => Source::Value(Program::compile(value)?),
                    })
                });
                let sources = sources.collect::<Result<_>>()?;
                let kinds = kinds.clone();
                Arc::new(Arc::new(FunctionScanPlan { sources, ordinality: *ordinality, kinds }))
            }
            Op::Filter { input, predicate } if !Effects::of([predicate]).is_empty() => {
                let input = Arc::new(self.below(input, Effects::of([predicate]))?);
                Arc::new(RowByRowPlan::new(input, Some(predicate))?)
            }
            Op::Filter { input, predicate } => Arc::new(FilterPlan {
                input: self.node(input)?,
                predicate: Arc::new(Program::compile(predicate)?),
            }),
            Op::Project { input, exprs } => {
                let sequences = sequences(exprs);
                let effects = Effects::of(exprs);
                self.wanted = wanted;
                Arc::new(ProjectPlan {
                    one_by_one: effects.conflicts_with(&self.above),
                    input: self.below(input, effects)?,
                    exprs: Program::compile_all(exprs)?.into(),
                    sequences: sequences.into(),
                })
            }
            Op::NestedLoopJoin { kind, left, right, on } => Arc::new(Arc::new(NestedLoopPlan {
                kind: *kind,
                left: self.node(left)?,
                right: self.node(right)?,
                on: program(on)?,
            })),
            Op::HashJoin { kind, left, right, left_keys, right_keys, residual } => {
                Arc::new(Arc::new(HashJoinPlan {
                    kind: *kind,
                    left: self.node(left)?,
                    right: self.node(right)?,
                    left_keys: Program::compile_all(left_keys)?,
                    right_keys: Program::compile_all(right_keys)?,
                    residual: program(residual)?,
                }))
            }
            Op::LookupJoin { kind, left, table, access, columns, residual } => {
                let left = self.node(left)?;
                let access = AccessPlan::new(access)?;
                let residual = program(residual)?;
                Arc::new(Arc::new(LookupJoinPlan::new(*kind, left, table, access, columns, residual)))
            }
            Op::Apply { input, subplan, slots, kind, has_effects } => {
                let input = self.node(input)?;
                let left = match kind {
                    ApplyKind::Quantified { left, .. } => Some(Program::compile(left)?),
                    _ => None,
                };
                let subquery = self.subquery(subplan, slots, kind)?;
                let (one_by_one, ty) = (waits(subplan), kinds[kinds.len() - 1]);
                let remembers = !has_effects && !slots.is_empty() && left.is_none();
                Arc::new(Arc::new(ApplyPlan { input, subquery, left, one_by_one, remembers, ty }))
            }
            Op::Conditional { input, subqueries, value } => Arc::new(Arc::new(ConditionalPlan {
                one_by_one: value.is_volatile() && value.calls_routines()
                    || Effects::of([value]).conflicts_with(&self.above),
                input: self.below(input, Effects::of([value]))?,
                subqueries: subqueries
                    .iter()
                    .map(|b| self.subquery(&b.subplan, &b.slots, &b.kind))
                    .collect::<Result<_>>()?,
                value: Program::compile(value)?,
            })),
            Op::LateralJoin { kind, left, right, slots: s, on } => Arc::new(Arc::new(LateralPlan {
                kind: *kind,
                left: self.node(left)?,
                right: self.node(right)?,
                slots: slots(s)?,
                on: program(on)?,
            })),
            Op::Aggregate { input, keys, calls, totals, is_sorted } => {
                let calls = calls.iter().map(aggregate_call).collect::<Result<_>>()?;
                let keys = Program::compile_all(keys)?;
                let (totals, is_sorted) = (totals.clone(), *is_sorted);
                // Unless they are sorted it takes all rows before it gives one.
                if !is_sorted {
                    self.above = Effects::default();
                }
                Arc::new(Arc::new(AggregatePlan { input: self.node(input)?, keys, calls, totals, is_sorted }))
            }
            Op::Sort { input, keys, limit } => {
                let keys = keys
                    .iter()
                    .map(|key| {
                        Ok(Key {
                            program: Program::compile(&key.expr)?,
                            descending: key.descending,
                            nulls_first: key.nulls_first,
                        })
                    })
                    .collect::<Result<Vec<_>>>()?;
                self.above = Effects::default();
                Arc::new(SortPlan { input: self.node(input)?, keys: keys.into(), limit: *limit })
            }
            Op::Limit { input, limit, offset, ties } => {
                let (limit, offset) = (shared(limit)?, shared(offset)?);
                let is_volatile = |program: &Option<Arc<Program>>| {
                    program.as_ref().is_some_and(|program| program.is_volatile())
                };
                let is_known = ties.is_empty() && !is_volatile(&limit) && !is_volatile(&offset);
                self.wanted = is_known.then(|| (limit.clone(), offset.clone()));
                // Rows beyond the limit must cause no effects.
                self.above.is_unknown = true;
                let ties = Program::compile_all(ties)?.into();
                Arc::new(LimitPlan { input: self.node(input)?, limit, offset, ties })
            }
            Op::Distinct { input, on } => {
                Arc::new(DistinctPlan { input: self.node(input)?, on: Program::compile_all(on)?.into() })
            }
            Op::Append { inputs, order, choice } => {
                let column = |key: &SortKey| {
                    let Scalar::Column { index, .. } = key.expr else { unreachable!("it merges by columns") };
                    SortColumn { index, descending: key.descending, nulls_first: key.nulls_first }
                };
                Arc::new(AppendPlan {
                    inputs: inputs.iter().map(|input| self.node(input)).collect::<Result<_>>()?,
                    order: order.iter().map(column).collect(),
                    choice: choice.as_ref().map(ChoicePlan::new).transpose()?.map(Arc::new),
                    kinds: kinds.clone(),
                })
            }
            Op::SetOp { left, right, except, all } => Arc::new(SetOpPlan {
                left: self.node(left)?,
                right: self.node(right)?,
                except: *except,
                all: *all,
            }),
            Op::Window { input, partition, order, calls } => {
                let input = self.node(input)?;
                let mut columns = Columns { width: input.kinds().len(), computed: Vec::new() };
                let mut key = |key: &SortKey| -> Result<SortColumn> {
                    let SortKey { descending, nulls_first, .. } = *key;
                    Ok(SortColumn { index: columns.place(&key.expr)?, descending, nulls_first })
                };
                let order = order.iter().map(&mut key).collect::<Result<_>>()?;
                let partition = partition.iter().map(|s| columns.place(s)).collect::<Result<_>>()?;
                let calls = calls.iter().map(|call| columns.window_call(call)).collect::<Result<_>>()?;
                let computed = columns.computed;
                Arc::new(Arc::new(WindowPlan { input, computed, partition, order, calls }))
            }
            Op::Recursive { number, first, next, distinct } => {
                let (first, next) = (self.node(first)?, self.node(next)?);
                Arc::new(Arc::new(RecursivePlan { number: *number, first, next, distinct: *distinct }))
            }
            Op::With { tables, input } => {
                let tables =
                    tables.iter().map(|table| Ok((table.number, self.node(&table.plan)?, table.turn)));
                let tables = tables.collect::<Result<_>>()?;
                Arc::new(WithPlan { tables, input: self.node(input)?, links: self.links.clone() })
            }
            Op::TableOfWith { number, columns, .. } => {
                Arc::new(TableOfWithPlan { number: *number, columns: columns.as_slice().into() })
            }
            Op::Insert { table, input, values, on_conflict, returning, view_checks } => {
                let sequences = sequences(values.iter().chain(returning.iter().flatten()));
                let reads_own_table = !self.is_alone || reads(input, table);
                let input = self.below_write(input, Effects::of(values), returning)?;
                let operation =
                    WriteOperation::new(view_checks, on_conflict.iter().flat_map(|c| &c.assignments));
                let on_conflict = match on_conflict {
                    None => None,
                    Some(OnConflict { arbiters, assignments: a, filter, subqueries }) => Some(ConflictPlan {
                        arbiters: arbiters.clone(),
                        assignments: assignments(a)?,
                        filter: program(filter)?,
                        subqueries: subqueries
                            .iter()
                            .map(|b| self.subquery(&b.subplan, &b.slots, &b.kind))
                            .collect::<Result<_>>()?,
                    }),
                };
                Arc::new(Arc::new(InsertPlan {
                    writer: TableWriter::of_statement(table.clone(), self.rules, operation)?,
                    links: self.links.clone(),
                    reads_own_table,
                    input,
                    values: Program::compile_all(values)?,
                    on_conflict,
                    returning: returning.as_ref().map(Program::compile_all).transpose()?,
                    sequences,
                }))
            }
            Op::Update { table, input, assignments: a, returning, view_checks } => {
                Arc::new(Arc::new(UpdatePlan {
                    writer: TableWriter::of_statement(
                        table.clone(),
                        self.rules,
                        WriteOperation::new(view_checks, a),
                    )?,
                    links: self.links.clone(),
                    may_repeat: joins(input),
                    tells_table: tells_table(&input.schema, table),
                    input: self.below_write(input, Effects::of(a.iter().map(|a| &a.value)), returning)?,
                    assignments: assignments(a)?,
                    returning: returning.as_ref().map(Program::compile_all).transpose()?,
                    sequences: sequences(a.iter().map(|a| &a.value).chain(returning.iter().flatten())),
                }))
            }
            Op::Delete { table, input, returning } => Arc::new(Arc::new(DeletePlan {
                writer: {
                    let writer =
                        TableWriter::of_statement(table.clone(), self.rules, WriteOperation::default())?;
                    if returning.is_none() {
                        self.unread = writer.unread_when_deleted();
                    }
                    writer
                },
                links: self.links.clone(),
                may_repeat: joins(input),
                input: self.below_write(input, Effects::default(), returning)?,
                returning: returning.as_ref().map(Program::compile_all).transpose()?,
            })),
            Op::Merge { table, input, clauses } => Arc::new(Arc::new(MergePlan {
                writer: TableWriter::of_statement(table.clone(), self.rules, merge_operation(clauses))?,
                events: merge_events(clauses),
                links: self.links.clone(),
                input: self.node(input)?,
                clauses: clauses.iter().map(merge_step).collect::<Result<_>>()?,
                sequences: sequences(clauses.iter().flat_map(|clause| clause.scalars())),
            })),
            Op::LockRows { input, table, key_column, strength, wait } => Arc::new(Arc::new(LockRowsPlan {
                // Others may change a row whose key is shared: only its read says what it was.
                is_search: *wait == LockWait::SkipLocked
                    && *strength != RowLock::KeyShare
                    && is_search(input),
                input: self.node(input)?,
                table: table.name.clone(),
                key_column: *key_column,
                strength: *strength,
                wait: *wait,
                is_referenced: !table.referenced_by.is_empty(),
                wanted,
            })),
        })
    }
}
