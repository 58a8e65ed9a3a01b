//! Lookup joins, which probe an index of a table for each left row.

use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::Scalar;

use super::appended_columns;
use crate::optimize::access::{
    ROW_FETCH_COST, TableColumns, buckets, conjunction, conjuncts, covers, match_index, prefer_longest,
};
use crate::optimize::columns::{ColumnId, IdPlan, all_to_positions, as_column, columns_of};
use crate::optimize::cost::operators::{
    CPU_OPERATOR_COST, CPU_TUPLE_COST, POINT_READ_COST, SPAN_REQUEST_COST, cache_miss_cost,
};
use crate::optimize::cost::{DEFAULT_ROWS, table_rows, usable_stats};
use crate::optimize::physical::{Path, PhysicalPlanner};
use crate::plan::logical::Op as Logical;
use crate::plan::physical::{AccessPath, JoinKind, Node, Op};
use crate::plan::{OutputColumn, PlanSettings};

/// The best way to look up the matches of a left row.
pub struct Lookup {
    table: Arc<TableDesc>,
    columns: Vec<usize>,
    access: AccessPath,
    residual: Option<Scalar>,
    /// Estimated index entries for each left row.
    pub entries: f64,
    probe_cost: f64,
    /// What distribution adds to `probe_cost`.
    search_cost: f64,
    entry_cost: f64,
}

impl Lookup {
    /// Chooses an index. The predicates refer by position to `width` left columns followed by the
    /// table's `columns`. `filters` are the table's own, and `on` are the join conditions.
    pub fn new(
        settings: &PlanSettings,
        (table, columns): (&Arc<TableDesc>, &[usize]),
        width: usize,
        filters: &[Scalar],
        on: &[Scalar],
    ) -> Option<Lookup> {
        let predicates = [on, filters].concat();
        let is_bound =
            |s: &Scalar| !s.any(&mut |part| as_column(part).is_some_and(|i| i >= width)) && !s.is_volatile();
        let row = TableColumns { table, columns, offset: width };
        let indexes = (0..table.indexes.len()).filter(|i| !table.indexes[*i].is_inverted());
        let matches =
            indexes.filter_map(|i| match_index(&row, i, &predicates, &is_bound, settings)).filter(|m| {
                // At least one key column must depend on the left row.
                !m.access.prefix.iter().all(Scalar::is_row_independent)
                    || !m.access.conditions.iter().all(|c| c.all_operands(&Scalar::is_row_independent))
            });
        let bucket_cost = |access: &AccessPath, fraction: f64| {
            buckets::search_cost(table, access, fraction * table_rows(table))
        };
        let m = prefer_longest(table, matches.collect()).into_iter().min_by(|a, b| {
            let [a, b] = [a, b].map(|m| {
                m.fraction + bucket_cost(&m.access, m.fraction) / ROW_FETCH_COST / table_rows(table).max(1.0)
            });
            a.total_cmp(&b)
        })?;
        // The table's own filters come first: the join conditions must not be evaluated on rows
        // that they reject.
        let in_order = (on.len()..predicates.len()).chain(0..on.len());
        let residual: Vec<Scalar> =
            in_order.filter(|i| !m.used.contains(i)).map(|i| predicates[i].clone()).collect();
        // A table that was never analyzed may be larger than assumed, which makes a full scan the
        // greater risk, so lookups are costed lower. The same holds for a table that was small when
        // it was analyzed automatically.
        let is_size_known =
            usable_stats(table).is_some_and(|stats| !stats.is_automatic || stats.rows >= DEFAULT_ROWS);
        let miss = cache_miss_cost(table_rows(table));
        let (probe_cost, fetch_cost) = match (is_size_known, m.access.unique) {
            (false, _) => (5.0 * CPU_TUPLE_COST, 2.0 * CPU_TUPLE_COST),
            (true, true) => (POINT_READ_COST + miss, ROW_FETCH_COST + miss),
            (true, false) => (SPAN_REQUEST_COST + miss, ROW_FETCH_COST + miss),
        };
        let index = m.access.index;
        let fetches = index > 0 && (m.access.unique || !covers(table, &table.indexes[index], columns));
        Some(Lookup {
            entries: (table_rows(table) * m.fraction).max(if m.access.unique { 1.0 } else { 0.1 }),
            probe_cost,
            search_cost: bucket_cost(&m.access, m.fraction),
            entry_cost: 3.0 * CPU_TUPLE_COST
                + CPU_OPERATOR_COST * residual.len() as f64
                + if fetches { fetch_cost } else { 0.0 },
            table: table.clone(),
            columns: columns.to_vec(),
            access: m.access,
            residual: conjunction(residual),
        })
    }

    /// Adjusts the estimates for the kind of join. Without a residual condition, a semi-join or
    /// anti-join reads only the first entry.
    pub fn for_join(mut self, kind: JoinKind) -> Lookup {
        if matches!(kind, JoinKind::Semi | JoinKind::Anti) && self.residual.is_none() {
            if self.access.buckets.is_none() && self.access.conditions.is_empty() {
                self.search_cost = self.search_cost.min(buckets::startup_cost(&self.table, &self.access));
            }
            self.entries = self.entries.min(1.0);
        }
        self
    }

    /// Returns the cost of `probes` lookups that are known to find at least `matches` rows.
    pub fn cost(&self, probes: f64, matches: f64) -> f64 {
        probes * (self.probe_cost + self.search_cost) + (probes * self.entries).max(matches) * self.entry_cost
    }

    /// Builds an inner join. `schema` describes the table's columns.
    pub fn inner_join(self, left: Node, schema: &[OutputColumn]) -> Node {
        let (rows, cost) = (left.rows * self.entries, left.cost + self.cost(left.rows, 0.0));
        let schema = [&left.schema, schema].concat();
        Node { op: self.into_op(JoinKind::Inner, Box::new(left)), schema, rows, cost }
    }

    fn into_op(self, kind: JoinKind, left: Box<Node>) -> Op {
        let Lookup { table, columns, access, residual, .. } = self;
        Op::LookupJoin { kind, left, table, access, columns, residual }
    }
}

impl PhysicalPlanner<'_> {
    /// Finds a lookup for estimates, before the layout of the left row is known.
    pub(super) fn estimate_lookup(&self, right: &IdPlan, on: &[Scalar]) -> Option<Lookup> {
        let left: Vec<ColumnId> =
            columns_of(on).into_iter().filter(|id| !right.schema.contains(id)).collect();
        self.find_lookup(&left, right, on).map(|(lookup, _)| lookup)
    }

    /// Builds a lookup join for which `estimate_lookup` has succeeded.
    pub(super) fn lookup_join(&self, kind: JoinKind, left: Path, right: &IdPlan, on: &[Scalar]) -> Path {
        let (lookup, ids) = self.find_lookup(&left.columns, right, on).expect("an index matched before");
        let lookup = lookup.for_join(kind);
        let cost = lookup.cost(left.node.rows, 0.0);
        left.then(self.cx, appended_columns(kind, ids), cost, |left, _| lookup.into_op(kind, left))
    }

    fn find_lookup<'p>(
        &self,
        left: &[ColumnId],
        right: &'p IdPlan,
        on: &[Scalar],
    ) -> Option<(Lookup, &'p [ColumnId])> {
        let (scan, filters) = split_filters(right);
        let Logical::Scan { table, columns } = &scan.op else { return None };
        let row = [left, &scan.schema].concat();
        let (filters, on) = (all_to_positions(&filters, &row), all_to_positions(on, &row));
        Some((Lookup::new(self.cx.settings, (table, columns), left.len(), &filters, &on)?, &scan.schema))
    }
}

/// Returns the plan below any filters, and their predicates in evaluation order. Evaluating them in
/// this order, and before any others, also satisfies the security barriers between them.
pub fn split_filters(plan: &IdPlan) -> (&IdPlan, Vec<Scalar>) {
    let plan = plan.skip_plain_projections();
    match &plan.op {
        Logical::Barrier { input } => split_filters(input),
        Logical::Filter { input, predicates } if !predicates.iter().any(Scalar::is_volatile) => {
            let (source, mut all) = split_filters(input);
            all.extend(conjuncts(predicates.clone()));
            (source, all)
        }
        _ => (plan, Vec::new()),
    }
}
