//! Access path selection: chooses the index for a table scan and the key conditions to apply to it.
//!
//! Each index is matched against the predicates and costed. The cost includes the sort that would
//! be needed if the index does not provide the required order, and is discounted under a LIMIT.

pub(crate) mod buckets;
pub(crate) mod implication;
pub(crate) mod index_conditions;
pub(crate) mod index_union;

use std::sync::Arc;

use cairn_sql_catalog::{IndexColumn, IndexDesc, TableDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::Comparison;

use super::cost::operators::{cache_miss_cost, hedged_cost, parallel_scan_factor, predicate_cost};
use super::cost::{DEFAULT_ROWS, Estimator, row_width, table_rows, usable_stats};
use super::leakproof::is_leakproof;
use super::rules::simplify;
use crate::plan::physical::{AccessPath, KeyCondition, Node, Op};
use crate::plan::{OutputColumn, PlanSettings};
use index_conditions::{IndexQual, IndexQualMatcher, has_unique_match, usable_conditions};

/// Cost of fetching a row through a secondary index entry. Measured on 300,000 rows: a fetch takes
/// 4 to 5 µs, and a sequential read takes 0.36 µs, which has cost 0.02.
pub const ROW_FETCH_COST: f64 = 0.3;

/// Costs of fetching rows in the order of their keys: for each row, and for each block with any.
const SORTED_FETCH_COST: f64 = 0.04;
const BLOCK_READ_COST: f64 = 0.2;

/// A sort order of rows.
pub type SortOrder = Vec<OrderedColumn>;

/// One key of a sort order.
#[derive(Clone, Debug)]
pub struct OrderedColumn {
    /// An output column, or an expression over the output.
    pub key: Scalar,
    pub descending: bool,
    pub nulls_first: bool,
    /// Whether the key is never NULL, so that `nulls_first` does not matter.
    pub not_null: bool,
}

/// Returns true if two sort keys are the same.
pub fn is_same_sort_key(a: &Scalar, b: &Scalar) -> bool {
    match (a, b) {
        // Ignore the type of a column reference.
        (Scalar::Column { index: a, .. }, Scalar::Column { index: b, .. }) => a == b,
        (Scalar::Call { ty, .. }, Scalar::Call { ty: other, .. }) if ty.kind.is_collated() => {
            ty.kind == other.kind
                && match (a.uncollated(), b.uncollated()) {
                    (Scalar::Column { index: a, .. }, Scalar::Column { index: b, .. }) => a == b,
                    (a, b) => a.is_same(b),
                }
        }
        _ => a.is_same(b),
    }
}

/// A physical node with the known order of its output.
#[derive(Clone, Debug)]
pub struct OrderedNode {
    pub node: Node,
    pub order: SortOrder,
    /// Columns that have the same value in every row.
    pub constant_columns: Vec<usize>,
}

/// The properties that the parent operators would like a node's output to have.
#[derive(Clone, Debug, Default)]
pub struct RequiredProperties {
    /// An order that would avoid a sort.
    pub order: SortOrder,
    /// The number of rows that the parent needs, if limited.
    pub limit: Option<f64>,
    /// Whether an index scan will sort its row keys before it fetches the rows.
    pub sorts_row_keys: bool,
}

/// Maps the columns of a row, on which predicates are evaluated, to the columns of a scanned table.
pub struct TableColumns<'a> {
    pub table: &'a TableDesc,
    /// The table position of each output column of the scan.
    pub columns: &'a [usize],
    /// The position in the row at which the scan's output starts.
    pub offset: usize,
}

impl TableColumns<'_> {
    /// Returns the table position of a row column, or `None` if it is not a column of this table.
    pub fn position(&self, column: usize) -> Option<usize> {
        let position = *self.columns.get(column.checked_sub(self.offset)?)?;
        (position < self.table.columns.len()).then_some(position)
    }

    /// Rewrites an expression over table columns into one over the row. Returns `None` if the row
    /// lacks one of the columns.
    pub fn to_row_expr(&self, mut scalar: Scalar) -> Option<Scalar> {
        let mut has_all_columns = true;
        scalar.map_columns(&mut |position| {
            let found = self.columns.iter().position(|column| *column == position);
            has_all_columns &= found.is_some();
            found.unwrap_or(0) + self.offset
        });
        has_all_columns.then_some(scalar)
    }
}

/// The result of matching predicates against an index.
pub struct IndexMatch {
    pub access: AccessPath,
    /// Positions of the predicates that the access path enforces exactly, so that no filter is
    /// needed for them.
    pub used: Vec<usize>,
    /// Estimated fraction of the table's rows that the scan reads.
    pub fraction: f64,
    /// Whether the prefix has a value that ANALYZE has not seen, which makes `fraction` a guess.
    has_unseen_value: bool,
}

impl IndexMatch {
    /// Returns whether this match constrains a longer prefix of its index than `other` does, and
    /// should therefore visit fewer rows. A match without equalities is left to the cost model,
    /// because it may be useful for its order.
    fn is_longer_than(&self, other: &IndexMatch) -> bool {
        if other.access.unique || other.access.prefix.is_empty() {
            return false;
        }
        let length = |m: &IndexMatch| (m.access.prefix.len(), !m.access.conditions.is_empty());
        let is_narrower = self.fraction < other.fraction || self.fraction == 0.0;
        self.access.unique || length(self) > length(other) && is_narrower
    }
}

/// Removes the matches that a longer match beats, unless statistics can rank them.
///
/// Without statistics, or for a value that they lack, a few equalities already give an estimate
/// below one row. All such indexes then seem equally selective, although the one with the shorter
/// prefix may cover much of the table.
pub fn prefer_longest(table: &TableDesc, matches: Vec<IndexMatch>) -> Vec<IndexMatch> {
    let (has_stats, rows) = (usable_stats(table).is_some(), table_rows(table));
    let is_beaten = |m: &IndexMatch| {
        (!has_stats || m.has_unseen_value || rows * m.fraction < 1.0)
            && matches.iter().any(|other| other.is_longer_than(m))
    };
    let beaten: Vec<bool> = matches.iter().map(is_beaten).collect();
    matches.into_iter().zip(beaten).filter(|(_, is_beaten)| !is_beaten).map(|(m, _)| m).collect()
}

/// Matches predicates against an index. `is_bound` tells whether an expression is constant for the
/// duration of the scan. Returns `None` if the index may lack rows that satisfy the predicates.
pub fn match_index(
    columns: &TableColumns<'_>,
    index: usize,
    predicates: &[Scalar],
    is_bound: &dyn Fn(&Scalar) -> bool,
    settings: &PlanSettings,
) -> Option<IndexMatch> {
    let (table, mut m) = (columns.table, match_key(columns, index, predicates, is_bound, settings)?);
    if m.access.spans_buckets(table)
        && !table.indexes[index].has_stale_collation()
        && let Some(found) = buckets::find_condition(columns, index, predicates, is_bound, settings)
    {
        let is_counted = m.used.contains(&found.predicate)
            || m.access
                .conditions
                .iter()
                .any(|condition| buckets::selects_buckets(table, &m.access, condition));
        if !is_counted {
            m.fraction *= found.fraction;
        }
        m.access.buckets = Some(found.condition);
    }
    Some(m)
}

/// Returns whether an expression has one value throughout a table scan.
pub fn is_scan_constant(value: &Scalar) -> bool {
    value.is_row_independent() && !value.is_volatile()
}

/// Implements [`match_index`], except for bucket pruning.
fn match_key(
    columns: &TableColumns<'_>,
    index: usize,
    predicates: &[Scalar],
    is_bound: &dyn Fn(&Scalar) -> bool,
    settings: &PlanSettings,
) -> Option<IndexMatch> {
    let table = columns.table;
    let values = settings.values.as_deref();
    let estimator = Estimator { row: Some(columns), values };
    let desc = &table.indexes[index];
    if desc.method.is_vector() {
        return None;
    }
    // A stale primary index can still be read in full (invariant `collation-version`).
    let predicates: &[Scalar] = if desc.has_stale_collation() { &[] } else { predicates };
    let (mut used, mut fraction) = usable_rows(columns, desc, predicates, settings)?;
    let finder = IndexQualMatcher::new(columns, desc, is_bound, &settings.text);
    if desc.is_inverted() {
        let selectivity = |n: usize| match &predicates[n] {
            path @ Scalar::Call { function, .. } if matches!(function.symbol, "@?" | "@@") => {
                estimator.index_selectivity(path)
            }
            other => estimator.selectivity(other),
        };
        let found = (0..predicates.len()).filter_map(|n| Some((n, finder.find_terms(&predicates[n])?)));
        let (best, condition) = found.min_by(|(a, _), (b, _)| selectivity(*a).total_cmp(&selectivity(*b)))?;
        let access = AccessPath { conditions: vec![condition], ..AccessPath::whole_index(index) };
        return Some(IndexMatch {
            access,
            used,
            fraction: fraction * selectivity(best),
            has_unseen_value: false,
        });
    }
    let kind = |column: usize| finder.kind(column);
    let mut found: Vec<Option<IndexQual>> = predicates.iter().map(|p| finder.find(p)).collect();
    let mut access = AccessPath::whole_index(index);
    let mut equalities = Vec::new();
    for n in 0..desc.columns.len() {
        let mut equal = (0..found.len()).filter(|p| match &found[*p] {
            Some(IndexQual { condition: KeyCondition::Compare { column, comparison, value }, .. }) => {
                *column == n && *comparison == Comparison::Eq && has_unique_match(kind(n), value.ty().kind)
            }
            _ => false,
        });
        // A lookup join lists its join conditions first, and must search by one of them.
        let selectivity = |p: &usize| estimator.selectivity(&predicates[*p]);
        let equal = match columns.offset {
            0 => equal.min_by(|a, b| selectivity(a).total_cmp(&selectivity(b))),
            _ => equal.next(),
        };
        let Some(predicate) = equal else { break };
        let Some(IndexQual { condition: KeyCondition::Compare { value, .. }, exact }) =
            found[predicate].take()
        else {
            unreachable!("the condition was matched above")
        };
        // A second equality on the column, such as a constant beside a join key, can reject the key
        // before its many entries are read.
        let is_second = |(qual, other): &(&Option<IndexQual>, &Scalar)| {
            qual.as_ref().is_some_and(|IndexQual { condition, exact }| {
                *exact && condition.column_range() == (n, n) && condition.point_count(&kind).is_some()
            }) && !other.is_same(&predicates[predicate])
                && is_leakproof(other)
        };
        let second =
            found.iter().zip(predicates).find(is_second).filter(|_| !desc.unique).map(|(_, other)| other);
        let is_join_key = columns.offset > 0 || value.any(&mut |part| matches!(part, Scalar::Outer { .. }));
        access.prefix.push(second.and_then(|other| finder.guard(n, &value, other)).unwrap_or(value));
        if exact {
            used.push(predicate);
        }
        // A join key that equals a frequent constant finds more entries than the average one.
        let is_frequent = |other: &&Scalar| {
            is_join_key
                && matches!(other, Scalar::Call { .. })
                && estimator.selectivity(other) > estimator.selectivity(&predicates[predicate])
        };
        equalities.push(second.filter(is_frequent).unwrap_or(&predicates[predicate]));
    }
    fraction *= estimator.conjunction_selectivity(equalities);
    access.unique = desc.unique && access.prefix.len() == desc.columns.len();
    if access.unique {
        return Some(IndexMatch { access, used, fraction: 1.0 / table_rows(table), has_unseen_value: false });
    }
    let (usable, known) = usable_conditions(&found, access.prefix.len(), &kind);
    let ranges = usable
        .iter()
        .map(|p| &predicates[*p])
        .filter(|p| estimator.index_selectivity(p) <= estimator.selectivity(p));
    fraction *= estimator.conjunction_selectivity(ranges);
    let conditions = || usable.iter().filter_map(|p| Some(&found[*p].as_ref()?.condition));
    access.may_widen = conditions().map(KeyCondition::list_count).sum::<usize>() > 1
        && !conditions().all(KeyCondition::has_known_size);
    for predicate in usable {
        let IndexQual { condition, exact } =
            found[predicate].take().expect("a usable predicate has a key condition");
        if exact && !access.may_widen && condition.is_exact_for_prefix(known, &kind) {
            used.push(predicate);
        }
        access.conditions.push(condition);
        let searched = estimator.index_selectivity(&predicates[predicate]);
        if searched > estimator.selectivity(&predicates[predicate]) {
            fraction *= searched;
        }
    }
    let has_unseen_value = desc
        .columns
        .iter()
        .zip(&access.prefix)
        .any(|(part, value)| part.column().is_some_and(|column| estimator.is_unseen(column, value)));
    Some(IndexMatch { access, used, fraction, has_unseen_value })
}

/// Returns the positions of the predicates that all rows of an index satisfy, and the fraction of
/// the table that it has. Returns `None` if it may lack rows that satisfy the predicates.
pub fn usable_rows(
    columns: &TableColumns<'_>,
    desc: &IndexDesc,
    predicates: &[Scalar],
    settings: &PlanSettings,
) -> Option<(Vec<usize>, f64)> {
    let table = columns.table;
    let estimator = Estimator { row: Some(columns), values: settings.values.as_deref() };
    if desc.is_incomplete || table.indexes_after_snapshot.contains(&desc.id) {
        return None;
    }
    // An expression stays unbound if the names in a function's body no longer refer to the objects
    // with which the entries were computed.
    if desc.expressions().any(|expression| !expression.is_bound()) {
        return None;
    }
    let primary = &table.indexes[0];
    if desc.id != primary.id && (desc.has_stale_collation() || primary.has_stale_collation()) {
        return None;
    }
    let (mut used, mut fraction) = (Vec::new(), 1.0);
    if let Some(predicate) = &desc.predicate {
        // Normalize the index predicate in the same way as the query's conditions.
        let predicate =
            simplify::normalize_conjuncts(vec![columns.to_row_expr(predicate.to_scalar(table)?)?]);
        let predicate = [conjunction(predicate.collect())?];
        if !settings.assume_implication(predicates, &predicate[0]) {
            return None;
        }
        fraction = estimator.selectivity(&predicate[0]);
        used.extend(
            (0..predicates.len()).filter(|p| settings.assume_implication(&predicate, &predicates[*p])),
        );
    }
    Some((used, fraction))
}

/// Returns true if the index entries contain all of `columns`.
pub fn covers(table: &TableDesc, index: &IndexDesc, columns: &[usize]) -> bool {
    let primary = &table.indexes[0];
    !index.is_inverted()
        && columns.iter().all(|c| {
            *c == table.columns.len()
                || index.positions().chain(primary.positions()).any(|position| position == *c)
                || index.included_in_key().contains(c)
        })
}

/// Returns the cheapest scan of a table. The predicates refer to the scan's output columns.
pub fn best_scan(
    table: &Arc<TableDesc>,
    columns: &[usize],
    schema: &[OutputColumn],
    predicates: Vec<Scalar>,
    required: &RequiredProperties,
    settings: &PlanSettings,
) -> OrderedNode {
    settings.assume_selectivities(table, columns, &predicates);
    let rows = table_rows(table);
    let row = TableColumns { table, columns, offset: 0 };
    let total = Estimator { row: Some(&row), values: settings.values.as_deref() }
        .conjunction_selectivity(&predicates);
    let mut best: Option<(f64, OrderedNode)> = None;
    // Automatic ANALYZE can catch a table, such as a queue, while it is nearly empty. Switching to
    // full scans would save little, and would add conflicts between SERIALIZABLE transactions.
    let is_automatic = usable_stats(table).is_some_and(|stats| stats.is_automatic);
    let full_scan_factor = if is_automatic { (DEFAULT_ROWS / rows).max(1.0) } else { 1.0 };
    let matches = (0..table.indexes.len())
        .filter_map(|index| match_index(&row, index, &predicates, &is_scan_constant, settings));
    for m in prefer_longest(table, matches.collect()) {
        let (index, desc) = (m.access.index, &table.indexes[m.access.index]);
        let is_keyed = m.access.is_keyed();
        // An inverted index scan returns rows in primary key order, unless it is spatial.
        let ordering = if desc.is_inverted() { &table.indexes[0] } else { desc };
        let mut full = index_order(table, ordering, m.access.prefix.len(), columns);
        let usable =
            full.iter().take_while(|part| settings.text.has_ordered_keys(part.key.ty().kind)).count();
        full.truncate(if desc.is_spatial() { 0 } else { usable });
        let mut fixed = constant_columns(desc, m.access.prefix.len(), columns);
        // The filter leaves one value of the distribution column, wherever that is in the key.
        let tenant = m
            .access
            .bucket_value()
            .and_then(|_| table.bucket_column(desc))
            .filter(|part| part.collator.is_bytewise());
        if let Some(output) =
            tenant.and_then(|part| columns.iter().position(|column| Some(*column) == part.column()))
        {
            full.retain(|part| !matches!(part.key, Scalar::Column { index, .. } if index == output));
            fixed.push(output);
        }
        let ordered =
            !required.order.is_empty() && satisfies_order(&full, &fixed, &required.order, m.access.unique);
        let reversed = !required.order.is_empty()
            && !ordered
            && !desc.is_inverted()
            && satisfies_order(&reverse(&full), &fixed, &required.order, m.access.unique);
        if index > 0 && !is_keyed && !ordered && !reversed {
            // A full scan of a partial or covering index may still be the cheapest plan. One of a
            // global index would keep the nodes from sharing the work and from joining by bucket.
            if desc.predicate.is_none() && (!covers(table, desc, columns) || buckets::is_global(table, index))
            {
                continue;
            }
        }
        let visited = (rows * m.fraction).max(if m.access.unique { 1.0 } else { 1.0_f64.min(rows) });
        let residual: Vec<Scalar> = predicates
            .iter()
            .enumerate()
            .filter(|(i, _)| !m.used.contains(i))
            .map(|(_, p)| p.clone())
            .collect();
        let covering = index == 0 || covers(table, desc, columns);
        let pages = visited * (row_width(schema).max(16) + 32) as f64 / 8192.0;
        let mut cost = visited * (0.01 + residual.iter().map(predicate_cost).sum::<f64>()) + pages;
        if covering && !reversed && required.limit.is_none() {
            cost *= parallel_scan_factor(visited);
        }
        if is_keyed {
            cost += 0.3;
        }
        let spans_buckets = m.access.spans_buckets(table);
        let search = buckets::search_cost(table, &m.access, visited);
        let startup = buckets::startup_cost(table, &m.access).min(search);
        cost +=
            search + if ordered || reversed { buckets::merge_cost(table, &m.access, visited) } else { 0.0 };
        if !covering {
            // Rows are fetched in full batches, whose waits for memory overlap.
            let mut fetch = visited * (ROW_FETCH_COST + cache_miss_cost(rows) / 2.0);
            if required.sorts_row_keys && !desc.is_inverted() {
                let row_bytes = usable_stats(table).map_or(0.0, |stats| stats.row_bytes as f64);
                let blocks = rows * row_bytes.max(row_width(schema) as f64) / 8192.0;
                fetch = fetch.min(visited * SORTED_FETCH_COST + blocks * BLOCK_READ_COST);
            }
            cost += fetch;
        }
        let penalty = if is_keyed { !settings.enable_indexscan } else { !settings.enable_seqscan };
        if penalty {
            cost += 1e10;
        }
        let out = if m.access.unique { 1.0_f64.min(rows) } else { (rows * total).max(1.0) };
        let mut access = m.access;
        access.reverse = reversed;
        access.is_unordered = !ordered && !reversed;
        if spans_buckets && access.is_unordered {
            full.clear();
        }
        let order = if reversed { reverse(&full) } else { full };
        // The effective cost includes a sort if one is needed, or covers only the rows up to the
        // limit.
        let sorted = required.order.is_empty() || ordered || reversed;
        let effective_cost = if sorted {
            match required.limit {
                Some(limit) if out > limit => {
                    let expected = startup + (cost - startup) * (limit / out).max(1.0 / visited);
                    if residual.is_empty() { expected } else { hedged_cost(expected, cost) }
                }
                _ => cost,
            }
        } else {
            cost + out * (out + 2.0).log2() * 0.005 + 0.01
        };
        let effective_cost = if is_keyed { effective_cost } else { effective_cost * full_scan_factor };
        if best.as_ref().is_some_and(|(known, _)| *known <= effective_cost) {
            continue;
        }
        let filter = conjunction(residual);
        let op =
            Op::TableScan { table: table.clone(), access, columns: columns.to_vec(), filter, limit: None };
        let node = Node { op, schema: schema.to_vec(), rows: out, cost };
        best = Some((effective_cost, OrderedNode { node, order, constant_columns: fixed }));
    }
    best.expect("a table has a primary index").1
}

/// Returns the order of an index's entries after `prefix` equality columns, in terms of the scan's
/// output.
pub fn index_order(table: &TableDesc, index: &IndexDesc, prefix: usize, columns: &[usize]) -> SortOrder {
    let row = TableColumns { table, columns, offset: 0 };
    // Entries with equal keys are ordered by the key suffix: the included columns and the primary
    // key.
    let suffix = index.included_in_key().iter().copied().map(IndexColumn::new);
    let suffix = suffix.chain(table.indexes[0].columns.iter().cloned()).filter(|_| !index.unique);
    let mut order = SortOrder::new();
    if index.has_stale_collation() {
        return order;
    }
    for (n, part) in index.columns.iter().cloned().chain(suffix).enumerate().skip(prefix) {
        let position = part.column();
        if n >= index.columns.len()
            && index.columns.iter().any(|own| {
                own.column() == position && (own.collator.is_deterministic() || own.collator == part.collator)
            })
        {
            continue;
        }
        let Some(key) = part.to_scalar(table).and_then(|key| row.to_row_expr(key)) else { break };
        let key =
            if part.collator.is_bytewise() { key } else { key.collated_as(part.key_type(table).into()) };
        let not_null = position.is_some_and(|position| table.columns[position].not_null);
        let IndexColumn { descending, nulls_first, .. } = part;
        order.push(OrderedColumn { key, descending, nulls_first, not_null });
    }
    order
}

fn constant_columns(index: &IndexDesc, prefix: usize, columns: &[usize]) -> Vec<usize> {
    let constant_columns = index.columns[..prefix]
        .iter()
        .filter(|part| part.collator.is_deterministic())
        .filter_map(IndexColumn::column);
    constant_columns.filter_map(|position| columns.iter().position(|column| *column == position)).collect()
}

fn reverse(order: &SortOrder) -> SortOrder {
    order
        .iter()
        .cloned()
        .map(|o| OrderedColumn { descending: !o.descending, nulls_first: !o.nulls_first, ..o })
        .collect()
}

/// Returns true if rows sorted by `order` are also sorted by `required_order`. `single` means that
/// there is at most one row.
pub fn satisfies_order(
    order: &SortOrder,
    constant_columns: &[usize],
    required_order: &SortOrder,
    single: bool,
) -> bool {
    if single {
        return true;
    }
    let mut provided = order.iter();
    for required_key in required_order {
        if matches!(required_key.key.equality_key(), Scalar::Column { index, .. } if constant_columns.contains(index))
        {
            continue;
        }
        match provided.next() {
            Some(o)
                if is_same_sort_key(&o.key, &required_key.key)
                    && o.descending == required_key.descending
                    && (o.not_null || o.nulls_first == required_key.nulls_first) => {}
            _ => return false,
        }
    }
    true
}

/// Flattens nested ANDs into a list of conjuncts.
pub fn conjuncts(predicates: Vec<Scalar>) -> Vec<Scalar> {
    let flatten = |predicate| match predicate {
        Scalar::And(items) => conjuncts(items),
        one => vec![one],
    };
    predicates.into_iter().flat_map(flatten).collect()
}

/// Combines conjuncts with AND. Returns `None` if there are none.
pub fn conjunction(mut predicates: Vec<Scalar>) -> Option<Scalar> {
    match predicates.len() {
        0 => None,
        1 => predicates.pop(),
        _ => Some(Scalar::And(predicates)),
    }
}
