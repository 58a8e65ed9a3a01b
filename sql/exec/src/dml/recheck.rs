//! Runs the [`Recheck`] of a row that has changed since the snapshot of a READ COMMITTED statement
//! (invariant `recheck-changed-rows`). Subqueries still read at that snapshot.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::ctid::CtidExpr;
use cairn_sql_catalog::inheritance_tree::TreeMember;
use cairn_sql_catalog::rowenc::bucket::index_of;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::rowenc::row::xid_of;
use cairn_sql_expr::func::commit_timestamp_key;
use cairn_sql_expr::{Program, Scalar};
use cairn_sql_parser::ast::{LockWait, RowLock};
use cairn_sql_planner::plan::physical::Node;
use cairn_sql_planner::plan::recheck::{JoinSide, Recheck, RecheckExpr, RecheckStep, RecheckTable};
use cairn_sql_types::range::Range;
use cairn_sql_types::{Datum, Oid, Result, TextContext, TypeKind};
use cairn_txn::{Locking, RetryReason, RowVersion, TxnError, View};

use super::foreign_key::{existence_lock, is_identical};
use super::large_values::decode_locked;
use super::writer::WriteState;
use crate::compile::compile_subquery;
use crate::operator::apply::{CachedSubqueryResult, Subquery};
use crate::operator::conditional::evaluate;
use crate::operator::lock_rows::{lock_strength, row_locked_error};
use crate::{Context, ExecState};

/// A recheck whose expressions are compiled on first use, because most plans never need them.
pub struct RecheckPlan {
    recheck: Arc<Recheck>,
    /// The types of the input row.
    kinds: Vec<TypeKind>,
    exprs: OnceLock<Vec<(Program, Vec<Subquery>)>>,
}

/// The state of the rechecks of one operator.
pub(crate) struct Rechecker {
    plan: Arc<RecheckPlan>,
    exec_state: ExecState,
    /// By the index of the expression.
    cached_results: BTreeMap<usize, Vec<CachedSubqueryResult>>,
    layouts: BTreeMap<Oid, TableLayout>,
}

/// One run of the steps.
struct Evaluation<'a> {
    plan: &'a RecheckPlan,
    input: &'a [Datum],
    /// For each locked table, its row unless that was deleted.
    versions: &'a [Option<RowVersion>],
    variables: Vec<Datum>,
    /// Whether the rows of a full join have ceased to match, and only the locked one was kept.
    has_unmatched_source: bool,
}

impl RecheckPlan {
    pub fn new(recheck: &Arc<Recheck>, input: &Node) -> Arc<RecheckPlan> {
        let kinds = input.schema.iter().map(|column| column.ty.kind).collect();
        Arc::new(RecheckPlan { recheck: recheck.clone(), kinds, exprs: OnceLock::new() })
    }

    pub(crate) fn open(self: &Arc<RecheckPlan>, exec_state: &ExecState) -> Rechecker {
        // EXPLAIN does not show the plans of these subqueries.
        let exec_state = ExecState { stats: None, ..exec_state.clone() };
        Rechecker {
            plan: self.clone(),
            exec_state,
            cached_results: BTreeMap::new(),
            layouts: BTreeMap::new(),
        }
    }

    fn exprs(&self) -> Result<&[(Program, Vec<Subquery>)]> {
        if let Some(exprs) = self.exprs.get() {
            return Ok(exprs);
        }
        let compile = |RecheckExpr { value, subqueries, .. }: &RecheckExpr| {
            let program = Program::compile(commit_timestamp_key(value).unwrap_or(value))?;
            Ok((program, subqueries.iter().map(compile_subquery).collect::<Result<_>>()?))
        };
        let exprs = self.recheck.exprs.iter().map(compile).collect::<Result<_>>()?;
        Ok(self.exprs.get_or_init(|| exprs))
    }

    fn position_of(&self, variable: usize) -> usize {
        self.recheck.row.iter().position(|own| *own == variable).expect("the variable is in the input row")
    }

    fn key_in(&self, input: &[Datum], table: &RecheckTable) -> Bytes {
        let Datum::Bytea(key) = &input[self.position_of(table.key)] else {
            unreachable!("a locked row has a key")
        };
        Bytes::copy_from_slice(key)
    }
}

impl Rechecker {
    /// Rechecks an input row of UPDATE, DELETE or MERGE whose target row at `key` has changed.
    /// Returns the input rows that replace it, whose target is locked. Only MERGE can get a row
    /// without a target, which then comes last.
    ///
    /// Fails with a retryable error if the plan has no recheck.
    #[boxed]
    pub async fn recheck_target(
        &mut self,
        cx: &mut Context<'_>,
        state: &mut WriteState,
        key: &[u8],
        input: &[Datum],
    ) -> Result<Vec<Vec<Datum>>> {
        let mut versions = self.lock_versions(cx, key, input).await?;
        if let Some(RowVersion { key: new_key, value }) = &versions[0] {
            state.has_followed_rows |= new_key != key;
            // An upsert of the same statement may have changed the row under its new key.
            if state.has_followed_rows && cx.txn.has_hidden_write(new_key, Some(value)).await? {
                versions[0] = None;
            }
        }
        // A subquery may run a data-modifying CTE, which needs the shared state.
        let writes = self.exec_state.writes.clone();
        if let Some(writes) = &writes {
            writes.put(Box::new(std::mem::take(state)));
        }
        let mut rows = Vec::new();
        if self.run(cx, input, &versions, &mut rows).await? {
            self.run(cx, input, &[None], &mut rows).await?;
        }
        if let Some(writes) = &writes {
            *state = *writes.take();
        }
        Ok(rows)
    }

    /// Rechecks an input row of LockRows, given the key of one of its rows. Returns `None` if it no
    /// longer qualifies.
    #[boxed]
    pub async fn recheck_locked(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
        input: &[Datum],
    ) -> Result<Option<Vec<Datum>>> {
        let (versions, mut rows) = (self.lock_versions(cx, key, input).await?, Vec::new());
        self.run(cx, input, &versions, &mut rows).await?;
        Ok(rows.pop())
    }

    /// Returns whether the recheck also serves the LockRows operators below.
    pub fn is_shared(&self) -> bool {
        self.plan.recheck.is_shared
    }

    /// Returns whether any locked row behind an input row of LockRows has changed.
    pub async fn is_stale(&mut self, cx: &mut Context<'_>, input: &[Datum]) -> Result<bool> {
        for table in &self.plan.recheck.tables {
            if cx.txn.has_row_changed(&self.plan.key_in(input, table), lock_strength(table.strength)).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Locks the newest version of the row of each table. One that SKIP LOCKED skips counts as
    /// deleted.
    async fn lock_versions(
        &mut self,
        cx: &mut Context<'_>,
        key: &[u8],
        input: &[Datum],
    ) -> Result<Vec<Option<RowVersion>>> {
        if self.plan.recheck.tables.is_empty() {
            let (reason, key) = (RetryReason::ConcurrentUpdate, Some(Bytes::copy_from_slice(key)));
            return Err(TxnError::Retry { reason, key, other_session: None }.into());
        }
        let mut versions = Vec::new();
        for table in &self.plan.recheck.tables {
            let version = lock_version(cx, table, self.plan.key_in(input, table)).await;
            versions.push(match (version, table.wait) {
                (Err(TxnError::LockTimeout), LockWait::SkipLocked) => None,
                (Err(TxnError::LockTimeout), LockWait::NoWait) => {
                    return Err(row_locked_error(&table.table.name));
                }
                (version, _) => version?,
            });
        }
        Ok(versions)
    }

    /// Runs the steps and appends the resulting row, if any, to `rows`. Returns
    /// [`Evaluation::has_unmatched_source`].
    async fn run(
        &mut self,
        cx: &mut Context<'_>,
        input: &[Datum],
        versions: &[Option<RowVersion>],
        rows: &mut Vec<Vec<Datum>>,
    ) -> Result<bool> {
        let plan = self.plan.clone();
        let Recheck { steps, row, lengths, variable_count, .. } = &*plan.recheck;
        let mut variables = vec![Datum::Null; *variable_count];
        row.iter().zip(input).for_each(|(variable, value)| variables[*variable] = value.clone());
        let mut run = Evaluation { plan: &plan, input, versions, variables, has_unmatched_source: false };
        // The operators below may be in the middle of a lateral join.
        let slots = cx.eval.outer.clone();
        let passes = self.run_steps(cx, steps, &mut run).await;
        cx.eval.outer = slots;
        if passes? {
            let mut row: Vec<Datum> = row.iter().map(|variable| run.variables[*variable].clone()).collect();
            lengths.iter().for_each(|position| row[*position] = length_of(&row[*position]));
            rows.push(row);
        }
        Ok(run.has_unmatched_source)
    }

    /// Returns whether the row passes all steps.
    #[boxed]
    async fn run_steps(
        &mut self,
        cx: &mut Context<'_>,
        steps: &[RecheckStep],
        run: &mut Evaluation<'_>,
    ) -> Result<bool> {
        for step in steps {
            let passes = match step {
                RecheckStep::Fetch { table } => self.fetch(cx, *table, run).await?,
                RecheckStep::Compute { expr, .. } | RecheckStep::Test { expr }
                    if run.is_unaffected(*expr) =>
                {
                    true
                }
                RecheckStep::Compute { variable, expr } => {
                    run.variables[*variable] = self.evaluate(cx, *expr, run).await?;
                    true
                }
                RecheckStep::SetSlot { slot, expr } => {
                    cx.eval.outer[*slot] = self.evaluate(cx, *expr, run).await?;
                    true
                }
                RecheckStep::Test { expr } => self.evaluate(cx, *expr, run).await?.as_bool() == Some(true),
                RecheckStep::OuterJoin { sides, on } => self.outer_join(cx, sides, on, run).await?,
            };
            if !passes {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn outer_join(
        &mut self,
        cx: &mut Context<'_>,
        sides: &[JoinSide; 2],
        on: &[RecheckStep],
        run: &mut Evaluation<'_>,
    ) -> Result<bool> {
        let (is_full, mut passed) = (sides.iter().all(|side| side.is_preserved), [false; 2]);
        for (n, side) in sides.iter().enumerate() {
            // Only MERGE locks through a full join. Its source has a marker that is not NULL.
            let is_absent =
                is_full && side.variables.iter().all(|variable| run.variables[*variable].is_null());
            passed[n] = !is_absent && self.run_steps(cx, &side.steps, run).await?;
            if !passed[n] && !sides[1 - n].is_preserved {
                return Ok(false);
            }
        }
        if passed == [true; 2] {
            if self.run_steps(cx, on, run).await? {
                return Ok(true);
            }
            run.has_unmatched_source |= is_full;
        }
        let candidates = (0..2).filter(|n| passed[*n] && sides[*n].is_preserved);
        let Some(kept) = candidates.max_by_key(|n| sides[*n].has_locked_table) else { return Ok(false) };
        sides[1 - kept].variables.iter().for_each(|variable| run.variables[*variable] = Datum::Null);
        Ok(true)
    }

    async fn evaluate(&mut self, cx: &mut Context<'_>, expr: usize, run: &Evaluation<'_>) -> Result<Datum> {
        let (program, subqueries) = &run.plan.exprs()?[expr];
        let cached =
            self.cached_results.entry(expr).or_insert_with(|| subqueries.iter().map(|_| None).collect());
        match evaluate(program, subqueries, cached, &run.variables, &self.exec_state, cx).await? {
            Datum::Bytea(key) if commit_timestamp_key(&run.plan.recheck.exprs[expr].value).is_some() => {
                let saved = cx.txn.enter(View::Locked);
                let found = cx.txn.commit_timestamps(&[Bytes::copy_from_slice(&key)]).await;
                cx.txn.leave(saved);
                Ok(found?[0].map_or(Datum::Null, |ts| Datum::Int8(ts.0.cast_signed())))
            }
            value => Ok(value),
        }
    }

    /// Decodes the newest version of a table's row into its variables. Returns false if there is
    /// none.
    async fn fetch(&mut self, cx: &mut Context<'_>, table: usize, run: &mut Evaluation<'_>) -> Result<bool> {
        let Some(RowVersion { key, value }) = &run.versions[table] else { return Ok(false) };
        let scan = &run.plan.recheck.tables[table];
        let (member, width) = (member_of(scan, key), scan.table.columns.len());
        let stored_in = member.map_or(&scan.table, |member| &member.table);
        let position = |column: usize| member.map_or(Some(column), |member| member.columns[column]);
        let is_needed = |at: usize| {
            scan.columns.iter().any(|(column, _)| *column < width && position(*column) == Some(at))
        };
        let layout = self.layouts.entry(stored_in.id).or_insert_with(|| TableLayout::new(stored_in));
        let mut row = Vec::new();
        decode_locked(cx.txn, &layout.row, (&key[..], &value[..]), &mut row, is_needed).await?;
        check_enum_labels(cx, stored_in, &row)?;
        for (column, variable) in &scan.columns {
            // The system columns are those of the logical `Scan` and `TreeScan`.
            run.variables[*variable] = match (column.checked_sub(width), &scan.tree) {
                (None, _) => position(*column).map_or(Datum::Null, |at| row[at].clone()),
                (Some(0), _) => Datum::Bytea(key[..].into()),
                (Some(1), Some(_)) => Datum::Oid(stored_in.id),
                (Some(1 | 2), _) => Datum::Oid(xid_of(value)),
                _ => {
                    let ctid = CtidExpr::build(stored_in, |index| Scalar::Column {
                        index,
                        ty: stored_in.columns[index].ty,
                    });
                    Program::compile(&ctid)?.eval_row(cx.eval, &row)?
                }
            };
        }
        Ok(true)
    }
}

impl Evaluation<'_> {
    /// Returns whether the earlier result of an expression stands.
    fn is_unaffected(&self, expr: usize) -> bool {
        let is_same = |variable: &usize| {
            let position = self.plan.position_of(*variable);
            let (old, new) = (&self.input[position], &self.variables[*variable]);
            // NULL may stand for a value that the scan has omitted.
            !old.is_null() && !new.is_null() && is_identical(old, new, self.plan.kinds[position])
        };
        self.plan.recheck.exprs[expr]
            .depends_on
            .as_ref()
            .is_some_and(|variables| variables.iter().all(is_same))
    }
}

/// Follows the snapshot's row at `key` to its newest version, and locks that as LockRows would.
async fn lock_version(
    cx: &mut Context<'_>,
    table: &RecheckTable,
    key: Bytes,
) -> std::result::Result<Option<RowVersion>, TxnError> {
    let is_in_table =
        |key: &[u8]| member_of(table, key).is_some() || index_of(key) == Some(table.table.indexes[0].id);
    let (read_ts, strength) = (cx.txn.read_ts().await?, lock_strength(table.strength));
    let lock = Locking { waits: table.wait == LockWait::Block, ..Locking::rechecked(strength) };
    let version = cx.txn.follow_row(key.clone(), read_ts, lock, &is_in_table).await?;
    if let Some(moved) = version.as_ref().filter(|version| version.key != key) {
        if table.strength == RowLock::Update && !table.table.referenced_by.is_empty() {
            cx.txn.lock(&existence_lock(&moved.key), lock).await?;
        } else if table.strength == RowLock::KeyShare {
            // This lock has no observed version for the commit to validate.
            cx.txn.check_references(std::slice::from_ref(&moved.key), Vec::new()).await?;
        }
    }
    Ok(version)
}

/// Fails with a stale-plan error if a locked row has an enum label that is newer than the
/// statement. ALTER TYPE ... ADD VALUE does not wait for table locks.
pub(super) fn check_enum_labels(cx: &Context<'_>, table: &TableDesc, row: &[Datum]) -> Result<()> {
    let mut values = row.iter().zip(table.columns.iter());
    if cx.txn.options.rechecks_rows()
        && values.any(|(value, column)| has_unknown_label(value, column.ty.kind, &cx.eval.text))
    {
        return Err(TxnError::StaleCatalog.into());
    }
    Ok(())
}

fn has_unknown_label(value: &Datum, kind: TypeKind, text: &TextContext) -> bool {
    let is_in_bounds = |range: &Range| {
        let bounds = range.bounds.iter().flat_map(|(lower, upper)| [&lower.value, &upper.value]);
        bounds.flatten().any(|bound| has_unknown_label(bound, range.subtype, text))
    };
    match value {
        Datum::Enum(position) => {
            text.labels(kind).is_some_and(|labels| labels.by_position(*position).is_none())
        }
        Datum::Array(array) => array.items.iter().any(|item| has_unknown_label(item, array.element, text)),
        Datum::Record(record) => {
            record.fields.iter().any(|(kind, field)| has_unknown_label(field, *kind, text))
        }
        Datum::Range(range) => is_in_bounds(range),
        Datum::Multirange(multirange) => multirange.ranges.iter().any(is_in_bounds),
        _ => false,
    }
}

fn member_of<'t>(scan: &'t RecheckTable, key: &[u8]) -> Option<&'t TreeMember> {
    scan.tree.as_ref()?.members.iter().find(|member| Some(member.table.indexes[0].id) == index_of(key))
}

/// Converts a variable to a [length column](crate::length_columns).
fn length_of(value: &Datum) -> Datum {
    match value {
        // A variable that no step has assigned is a length already.
        Datum::Null | Datum::Int4(_) => value.clone(),
        Datum::Text(text) => Datum::Int4(text.len() as i32),
        Datum::Bytea(bytes) => Datum::Int4(bytes.len() as i32),
        // The other types are only tested for NULL.
        _ => Datum::Int4(0),
    }
}
