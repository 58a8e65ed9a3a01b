//! The footprint of a statement: the keys that it can access, as far as its plan and parameters
//! tell.
//!
//! In a cluster with several shards, the footprint determines where the statement takes its table
//! locks, and which leaseholders READ COMMITTED asks for the snapshot. A transaction whose rows are
//! in one shard thus involves no other. The transaction layer checks every read against the
//! snapshot's scope, so an inaccurate footprint costs only a restart.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use cairn_raft::{Ranges, ShardId};
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::inheritance_tree::{InheritanceTree, PartitionNode, Partitions};
use cairn_sql_catalog::rowenc::bucket::BUCKET_BYTES;
use cairn_sql_catalog::rowenc::key;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_expr::func::{Comparison, Volatility};
use cairn_sql_expr::{EvalContext, Scalar};
use cairn_sql_planner::plan::access::AccessPlan;
use cairn_sql_planner::plan::choice::PruningPlan;
use cairn_sql_planner::plan::physical::{AccessPath, KeyCondition, Node, Op, RuntimePruning, children};
use cairn_txn::{Db, Txn};

use super::plan_cache::Executable;

type Span = (Bytes, Bytes);

/// A plan of at most this estimated cost is cheap enough to be restarted. It corresponds to about
/// 1,500 row fetches. For larger plans, a request for the snapshot is negligible.
const MAX_RESTART_COST: f64 = 500.0;

/// Bounds the work per execution for plans over many partitions.
const MAX_KEYED_ACCESSES: usize = 32;

/// After a restart, a statement assumes for this many executions that it needs several shards.
const RESTART_BACKOFF: u32 = 64;

/// The part of a footprint that depends only on the plan.
#[derive(Default)]
pub struct FootprintPlan {
    /// The accesses whose keys follow from the parameters, each with the span of its whole index.
    keyed: Vec<(TableLayout, AccessPlan, Span)>,
    /// The indexes in which it looks up keys that it finds in rows.
    probed: Vec<Span>,
    /// The primary index into which it inserts unknown keys, which usually ascend.
    appended: Option<Span>,
    /// Other spans that it may read at its snapshot, such as the indexes of the tables that it
    /// writes. `None` if it may read anything.
    others: Option<Vec<Span>>,
    is_restartable: bool,
    writes: bool,
    /// The accesses to partitions in tablespaces, of which the parameters select some.
    pruned: Vec<(PruningPlan, Vec<FootprintPlan>)>,
}

/// The footprint of one execution.
pub struct Footprint<'a> {
    plan: &'a FootprintPlan,
    /// One span for each of [`FootprintPlan::keyed`] that can match a row.
    spans: Vec<Span>,
    /// [`FootprintPlan::probed`], with those of the selected partitions.
    probed: Cow<'a, [Span]>,
}

/// Predicts whether the next execution of a statement stays within one shard.
#[derive(Default)]
pub struct ShardPredictor {
    /// The executions left until it is tried again.
    backoff: AtomicU32,
}

impl FootprintPlan {
    pub fn new(executable: &Executable) -> FootprintPlan {
        let plan = &executable.plan;
        let reads_anything = executable.reads_catalog || executable.reads_other_keys;
        let mut footprint = FootprintPlan {
            keyed: Vec::new(),
            probed: Vec::new(),
            appended: None,
            pruned: Vec::new(),
            others: (!reads_anything && !executable.may_leak()).then(Vec::new),
            writes: executable.writes,
            is_restartable: !reads_anything
                && !plan.reads_with_side_effects
                && plan.root.cost <= MAX_RESTART_COST,
        };
        footprint.add_node(&plan.root, &plan.inheritance_trees);
        if executable.writes {
            // Rows can be routed to partitions that the plan does not list.
            footprint.others.take_if(|_| !plan.inheritance_trees.is_empty());
            executable.tables.iter().for_each(|table| footprint.add_other_indexes(table));
        }
        footprint
    }

    fn add_node(&mut self, node: &Node, trees: &[Arc<InheritanceTree>]) {
        if let Op::Append { inputs, pruning: Some(pruning), .. } = &node.op
            && let Some(pruning) = early_pruning(pruning)
        {
            let mut parts = Vec::new();
            for input in inputs {
                let (others, is_restartable) = (self.others.take(), self.is_restartable);
                let mut part = FootprintPlan { others, is_restartable, ..FootprintPlan::default() };
                part.add_node(input, trees);
                (self.others, self.is_restartable) = (part.others.take(), part.is_restartable);
                parts.push(part);
            }
            self.pruned.push((pruning, parts));
            return;
        }
        children(node).into_iter().for_each(|child| self.add_node(child, trees));
        match &node.op {
            Op::Apply { hashed: Some(hashed), .. } => {
                let mut nodes = vec![&hashed.keys];
                while let Some(node) = nodes.pop() {
                    nodes.extend(children(node));
                    if let Op::TableScan { table, .. } = &node.op {
                        self.add_other_indexes(table);
                    }
                }
            }
            Op::TableScan { table, access, .. } | Op::LookupJoin { table, access, .. } => {
                if access.nearest_to().is_some() {
                    // The search of a vector index can read all rows that are not in it yet.
                    self.is_restartable = false;
                    if access.buckets.is_none() {
                        self.add_other_indexes(table);
                    }
                }
                let is_keyed = self.add_keyed(table, access);
                if !is_keyed {
                    self.probed.push(index_span(table, access.index));
                }
                if access.index != 0
                    && !access.row_buckets(table).is_some_and(|rows| self.add_keyed(table, &rows))
                {
                    self.probed.push(index_span(table, 0));
                }
            }
            Op::Insert { table, input, values, .. } if !table.indexes.is_empty() => {
                let first_row = match &input.op {
                    Op::Values { rows } => rows.first(),
                    _ => None,
                };
                let value_of = |position: usize| {
                    let mut value = values.get(position)?.clone();
                    substitute(&mut value, first_row?);
                    Some(value)
                };
                if let Some(tree) =
                    trees.iter().find(|tree| tree.table.id == table.id && is_in_tablespaces(tree))
                    && let Some(partitions) = &tree.partitions
                {
                    let mut accesses = Vec::new();
                    add_partition_keys(partitions, &value_of, &mut accesses);
                    let members = (0..tree.members.len()).collect();
                    let parts = tree.members.iter().map(|member| FootprintPlan {
                        appended: Some(index_span(&member.table, 0)),
                        ..FootprintPlan::default()
                    });
                    let pruning =
                        early_pruning(&RuntimePruning { tree: Arc::clone(tree), accesses, members });
                    self.pruned.extend(pruning.map(|pruning| (pruning, parts.collect::<Vec<_>>())));
                    return;
                }
                let columns = table.indexes[0].columns.iter();
                // The plan has NULL for a hidden row id, which would hide the bucket or tablespace.
                let is_given = |at: &usize| !table.columns[*at].hidden || !table.row_storage().is_bucketed;
                let prefix: Vec<_> =
                    columns.map_while(|part| value_of(part.column().filter(is_given)?)).collect();
                let equality =
                    |value| Box::new(KeyCondition::Compare { column: 0, comparison: Comparison::Eq, value });
                let column = table.bucket_column(&table.indexes[0]).and_then(|part| part.column());
                let buckets = column.and_then(value_of).map(equality);
                if prefix.is_empty() && buckets.is_none()
                    || !self.add_keyed(table, &AccessPath { prefix, buckets, ..AccessPath::whole_index(0) })
                {
                    self.appended = Some(index_span(table, 0));
                }
            }
            _ => {}
        }
    }

    /// Adds an access, or the part of it that the parameters determine. Returns false if there is
    /// no such part.
    fn add_keyed(&mut self, table: &TableDesc, access: &AccessPath) -> bool {
        let prefix: Vec<Scalar> = access.prefix.iter().take_while(|value| is_known(value)).cloned().collect();
        let is_complete =
            prefix.len() == access.prefix.len() && access.conditions.iter().all(has_known_operands);
        let buckets = access.buckets.clone();
        if !buckets.as_deref().map_or(is_complete || !prefix.is_empty(), has_known_operands)
            || self.keyed.len() == MAX_KEYED_ACCESSES
        {
            return false;
        }
        let known = if is_complete {
            access.clone()
        } else {
            AccessPath { prefix, buckets, ..AccessPath::whole_index(access.index) }
        };
        let Ok(known) = AccessPlan::new(&known) else { return false };
        self.keyed.push((TableLayout::new(table), known, index_span(table, access.index)));
        true
    }

    fn add_other_indexes(&mut self, table: &TableDesc) {
        if let Some(others) = &mut self.others {
            others.extend((0..table.indexes.len()).map(|position| index_span(table, position)));
        }
    }

    /// Computes the keys for the parameters in `eval`.
    pub fn evaluate(&self, eval: &EvalContext) -> Footprint<'_> {
        let bounds =
            self.keyed.iter().filter_map(|(layout, access, whole)| match access.spans(layout, eval, &[]) {
                Ok(spans)
                    if spans.iter().any(|span| span.is_in_all_buckets(&layout.indexes[access.index])) =>
                {
                    Some(whole.clone())
                }
                // Buckets are not in index order.
                Ok(spans) => {
                    let start = spans.iter().map(|span| &span.start).min()?;
                    Some((start.clone(), spans.iter().map(|span| &span.end).max()?.clone()))
                }
                // The executor reports the error if it gets there.
                Err(_) => Some(whole.clone()),
            });
        let mut footprint =
            Footprint { plan: self, spans: bounds.collect(), probed: Cow::Borrowed(&self.probed[..]) };
        for (pruning, parts) in &self.pruned {
            for position in pruning.surviving_inputs(eval).unwrap_or_else(|_| (0..parts.len()).collect()) {
                let part = parts[position].evaluate(eval);
                footprint.spans.extend(part.spans.into_iter().chain(part.plan.appended.clone()));
                footprint.probed.to_mut().extend_from_slice(&part.probed);
            }
        }
        footprint
    }
}

impl Footprint<'_> {
    /// Returns a key that the statement is likely to access. It is in the narrowest span, which
    /// says most about where the transaction's other rows are.
    pub fn routing_key(&self, db: &Db) -> Option<Bytes> {
        let ranges = &db.store().cached_ranges();
        let common_len = |(start, end): &Span| start.iter().zip(end).take_while(|(a, b)| a == b).count();
        // A query runs best beside its tenant's rows, where nodes keep copies of shared tables.
        let is_tenants = |span: &Span| !self.plan.writes && is_in_one_bucket(span);
        // Of equally narrow spans, take the first.
        let narrowest = self.spans.iter().rev().max_by_key(|span| {
            (!db.has_read_lease(&span.0), !db.is_distant(&span.0), is_tenants(span), common_len(span))
        });
        let key = narrowest.or(self.probed.first()).map(|(start, _)| start);
        let Some(target) = &self.plan.appended else { return key.cloned() };
        let is_near_target =
            |key: &&Bytes| ranges.find(key).is_some_and(|range| has_part(ranges, range.shard, target));
        Some(
            key.filter(is_near_target)
                .cloned()
                .unwrap_or_else(|| [&target.0[..], &[key::ROWS_END]].concat().into()),
        )
    }

    /// Returns whether a span of known keys crosses a boundary between shards.
    pub fn has_divided_span(&self, db: &Db) -> bool {
        let ranges = &db.store().cached_ranges();
        self.spans.iter().any(|(start, end)| {
            let mut shards = ranges.covering(start, end).into_iter().flatten().map(|range| range.shard);
            shards.next().is_some_and(|first| shards.any(|shard| shard != first))
        })
    }

    /// Declares the scope of the new statement's snapshot. `may_restart` indicates that the session
    /// can run the statement again.
    pub fn declare_scope(self, txn: &mut Txn, db: &Db, may_restart: bool) {
        if may_restart
            && self.plan.is_restartable
            && self.may_be_in_one_shard(db)
            && txn.snapshot.expect_one_shard(&txn.options)
        {
            return;
        }
        if !self.plan.writes && self.plan.is_restartable && self.spans.iter().any(is_in_one_bucket) {
            // With copies of the shared tables, a tenant's query would need only its own shard.
            self.spans
                .iter()
                .chain(&*self.probed)
                .for_each(|(start, _)| txn.db.want_read_lease(start, || true));
        }
        if let Some(others) = &self.plan.others {
            txn.snapshot.limit_reads(&txn.options, [&self.spans[..], &self.probed[..], others].concat());
        }
    }

    /// Returns whether the known keys are in one shard, which also has a part of each probed index.
    /// Tables of which this node has a copy do not count.
    fn may_be_in_one_shard(&self, db: &Db) -> bool {
        let (ranges, needs_shard) = (&db.store().cached_ranges(), |span: &&Span| !db.has_read_lease(&span.0));
        let mut home: Option<ShardId> = None;
        for (start, end) in self.spans.iter().filter(needs_shard) {
            let mut covering = ranges.covering(start, end).into_iter().flatten();
            if !covering.all(|range| *home.get_or_insert(range.shard) == range.shard) {
                return false;
            }
        }
        home.is_none_or(|home| {
            self.probed.iter().filter(needs_shard).all(|index| has_part(ranges, home, index))
        })
    }
}

impl ShardPredictor {
    /// Counts an execution, and returns whether it should assume that it stays within one shard.
    pub fn expects_one_shard(&self) -> bool {
        self.backoff.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_err()
    }

    /// Records that the assumption has caused a restart.
    pub fn record_restart(&self) {
        self.backoff.store(RESTART_BACKOFF, Ordering::Relaxed);
    }
}

fn is_in_one_bucket((start, end): &Span) -> bool {
    BUCKET_BYTES.contains(&start[0]) && start.first() == end.first()
}

fn is_in_tablespaces(tree: &InheritanceTree) -> bool {
    tree.members.iter().any(|member| member.table.tablespace != 0)
}

/// Compiles a pruning that can run ahead of the statement, if it may spare a trip to another region.
fn early_pruning(pruning: &RuntimePruning) -> Option<PruningPlan> {
    let is_early = |access: &AccessPath| {
        access.prefix.iter().all(is_known) && access.conditions.iter().all(has_known_operands)
    };
    if !is_in_tablespaces(&pruning.tree) || !pruning.accesses.iter().flatten().all(is_early) {
        return None;
    }
    PruningPlan::new(pruning).ok()
}

/// Appends the [`RuntimePruning::accesses`] that select the partition of a new row.
fn add_partition_keys(
    partitions: &Partitions,
    value_of: &dyn Fn(usize) -> Option<Scalar>,
    accesses: &mut Vec<Option<AccessPath>>,
) {
    let key: Option<Vec<Scalar>> =
        partitions.key.columns.iter().map(|part| value_of(part.column()?).filter(is_known)).collect();
    accesses.push(key.map(|prefix| AccessPath { prefix, ..AccessPath::whole_index(0) }));
    for part in &partitions.parts {
        if let PartitionNode::Partitions(below) = part {
            add_partition_keys(below, value_of, accesses);
        }
    }
}

fn has_part(ranges: &Ranges, shard: ShardId, (start, end): &Span) -> bool {
    ranges.of_shard(shard).any(|range| range.start < end && (range.end.is_empty() || range.end > start))
}

fn index_span(table: &TableDesc, position: usize) -> Span {
    table.storage_of(&table.indexes[position]).bounds()
}

/// Replaces the columns in a chain of casts with their values in `row`.
fn substitute(value: &mut Scalar, row: &[Scalar]) {
    match value {
        Scalar::Column { index, .. } => *value = row[*index].clone(),
        Scalar::Call { args, .. } => args.iter_mut().for_each(|arg| substitute(arg, row)),
        _ => {}
    }
}

/// Returns whether a value depends only on the parameters, and can be computed ahead of the
/// statement without any effect.
fn is_known(value: &Scalar) -> bool {
    match value {
        Scalar::Const { .. } | Scalar::Param { .. } => true,
        Scalar::Call { function, args, .. } => {
            // Row security policies usually take the tenant from a setting.
            (function.volatility == Volatility::Immutable
                || matches!(function.name, "current_setting" | "cairn_region"))
                && args.iter().all(is_known)
        }
        Scalar::Array { items, .. } => items.iter().all(is_known),
        _ => false,
    }
}

fn has_known_operands(condition: &KeyCondition) -> bool {
    match condition {
        KeyCondition::Compare { value, .. } | KeyCondition::Matches { value, .. } => is_known(value),
        KeyCondition::OneOf { values, .. } => values.iter().all(is_known),
        KeyCondition::OneOfArray { array, .. } => is_known(array),
        KeyCondition::Null { .. } => true,
        KeyCondition::Terms { .. } | KeyCondition::Nearest { .. } | KeyCondition::Spatial { .. } => false,
        KeyCondition::All(items) | KeyCondition::Any(items) => items.iter().all(has_known_operands),
    }
}
