//! Rule: which keys of which index a scan visits.

use std::sync::Arc;

use super::conditions::{Finder, Found, is_distinct, usable};
use super::estimate::{DEFAULT_ROWS, Estimator, counted, table_rows, width};
use super::implication::implies_with;
use super::simplify;
use crate::catalog::{IndexColumn, IndexDesc, TableDesc};
use crate::expr::Scalar;
use crate::func::Comparison;
use crate::plan::physical::{Access, KeyCondition, Node, Op};
use crate::plan::{OutputColumn, PlanSettings};

/// Cost of a row that an index entry leads to. Measured on 300,000 rows: 4 to 5 µs, where one read in order takes 0.36 µs, which
/// is 0.02 here.
const FETCH: f64 = 0.3;

/// An order that rows come in.
pub type Ordering = Vec<OrderedColumn>;

/// A part of an order.
#[derive(Clone, Debug)]
pub struct OrderedColumn {
    /// Column of the output, or an expression over it.
    pub key: Scalar,
    /// Descending.
    pub descending: bool,
    /// NULLs first.
    pub nulls_first: bool,
    /// It holds no NULLs.
    pub not_null: bool,
}

/// Whether two keys of an order are the same.
pub fn is_same(a: &Scalar, b: &Scalar) -> bool {
    match (a, b) {
        // As what type it is taken makes no difference.
        (Scalar::Column { index: a, .. }, Scalar::Column { index: b, .. }) => a == b,
        _ => a.same(b),
    }
}

/// A node with the order of its rows.
#[derive(Clone, Debug)]
pub struct Ordered {
    /// Node.
    pub node: Node,
    /// Order, by leading columns.
    pub order: Ordering,
    /// Columns that have one value only.
    pub fixed: Vec<usize>,
}

/// What the operators above want of a scan.
#[derive(Clone, Debug, Default)]
pub struct Wish {
    /// Order that saves a sort.
    pub order: Ordering,
    /// How many rows suffice.
    pub limit: Option<f64>,
}

/// The columns of a table in a row of predicates.
pub struct TableColumns<'a> {
    /// The table.
    pub table: &'a TableDesc,
    /// Positions in the table of the scan's output.
    pub columns: &'a [usize],
    /// Where that begins in the row.
    pub offset: usize,
}

impl TableColumns<'_> {
    /// The position in the table of a column of the row.
    pub fn position(&self, column: usize) -> Option<usize> {
        let position = *self.columns.get(column.checked_sub(self.offset)?)?;
        (position < self.table.columns.len()).then_some(position)
    }

    /// An expression over the table's columns as one over the row; `None`: the row lacks some of them.
    pub fn in_row(&self, mut scalar: Scalar) -> Option<Scalar> {
        let mut is_whole = true;
        scalar.map_columns(&mut |position| {
            let found = self.columns.iter().position(|column| *column == position);
            is_whole &= found.is_some();
            found.unwrap_or(0) + self.offset
        });
        is_whole.then_some(scalar)
    }
}

/// What an index offers for some predicates.
pub struct Match {
    /// Keys to visit.
    pub access: Access,
    /// Predicates that the access makes superfluous.
    pub used: Vec<usize>,
    /// Fraction of the table's rows visited.
    pub fraction: f64,
}

impl Match {
    /// Returns whether this match constrains a longer prefix of its index than `other` does, and
    /// should therefore visit fewer rows. A match without equalities is left to the cost model,
    /// because it may be useful for its order.
    fn is_longer_than(&self, other: &Match) -> bool {
        if other.access.unique || other.access.prefix.is_empty() {
            return false;
        }
        let length = |m: &Match| (m.access.prefix.len(), !m.access.conditions.is_empty());
        let is_narrower = self.fraction < other.fraction || self.fraction == 0.0;
        self.access.unique || length(self) > length(other) && is_narrower
    }
}

/// Removes the matches that a longer match beats, unless statistics can rank them.
///
/// Without statistics, or for a value that they lack, a few equalities already give an estimate
/// below one row. All such indexes then seem equally selective, although the one with the shorter
/// prefix may cover much of the table.
pub fn prefer_longest(table: &TableDesc, matches: Vec<Match>) -> Vec<Match> {
    let (has_stats, rows) = (counted(table).is_some(), table_rows(table));
    let is_beaten = |m: &Match| {
        (!has_stats || rows * m.fraction < 1.0) && matches.iter().any(|other| other.is_longer_than(m))
    };
    let beaten: Vec<bool> = matches.iter().map(is_beaten).collect();
    matches.into_iter().zip(beaten).filter(|(_, is_beaten)| !is_beaten).map(|(m, _)| m).collect()
}

/// Matches predicates with an index. `bound` tells what is a constant to the scan. `None`: the index may lack rows that
/// fulfil them.
pub fn match_index(
    columns: &TableColumns<'_>,
    index: usize,
    predicates: &[Scalar],
    bound: &dyn Fn(&Scalar) -> bool,
    settings: &PlanSettings,
) -> Option<Match> {
    let table = columns.table;
    let values = settings.values.as_deref();
    let estimator = Estimator { row: Some(columns), values };
    let desc = &table.indexes[index];
    if desc.is_incomplete || table.indexes_after_snapshot.contains(&desc.id) {
        return None;
    }
    let (mut used, mut fraction) = (Vec::new(), 1.0);
    if let Some(predicate) = &desc.predicate {
        // In the form that the query's conditions have.
        let predicate = simplify::conditions(vec![columns.in_row(predicate.over(table)?)?]);
        let predicate = [conjunction(predicate.collect())?];
        if !implies_with(values, predicates, &predicate[0]) {
            return None;
        }
        fraction = estimator.one(&predicate[0]);
        used.extend((0..predicates.len()).filter(|p| implies_with(values, &predicate, &predicates[*p])));
    }
    let finder = Finder::new(columns, desc, bound, &settings.text);
    if desc.is_inverted() {
        let kept = |n: usize| estimator.one(&predicates[n]);
        let found = (0..predicates.len()).filter_map(|n| Some((n, finder.find_terms(&predicates[n])?)));
        let (best, condition) = found.min_by(|(a, _), (b, _)| kept(*a).total_cmp(&kept(*b)))?;
        let access = Access {
            index,
            prefix: Vec::new(),
            conditions: vec![condition],
            may_widen: false,
            reverse: false,
            unique: false,
        };
        return Some(Match { access, used, fraction: fraction * kept(best) });
    }
    let kind = |column: usize| finder.kind(column);
    let mut found: Vec<Option<Found>> = predicates.iter().map(|p| finder.find(p)).collect();
    let mut access = Access {
        index,
        prefix: Vec::new(),
        conditions: Vec::new(),
        may_widen: false,
        reverse: false,
        unique: false,
    };
    for n in 0..desc.columns.len() {
        let equal = found.iter().position(|f| match f {
            Some(Found { condition: KeyCondition::Compare { column, comparison, value }, .. }) => {
                *column == n && *comparison == Comparison::Eq && is_distinct(kind(n), value.ty().kind)
            }
            _ => false,
        });
        let Some(predicate) = equal else { break };
        let Some(Found { condition: KeyCondition::Compare { value, .. }, exact }) = found[predicate].take()
        else {
            unreachable!("just seen")
        };
        access.prefix.push(value);
        if exact {
            used.push(predicate);
        }
        fraction *= estimator.one(&predicates[predicate]);
    }
    access.unique = desc.unique && access.prefix.len() == desc.columns.len();
    if access.unique {
        return Some(Match { access, used, fraction: 1.0 / table_rows(table) });
    }
    let (usable, known) = usable(&found, access.prefix.len(), &kind);
    let ranges = usable.iter().map(|p| &predicates[*p]).filter(|p| estimator.searched(p) <= estimator.one(p));
    fraction *= estimator.all(ranges);
    let conditions = || usable.iter().filter_map(|p| Some(&found[*p].as_ref()?.condition));
    access.may_widen = conditions().map(KeyCondition::lists).sum::<usize>() > 1
        && !conditions().all(KeyCondition::is_counted);
    for predicate in usable {
        let Found { condition, exact } = found[predicate].take().expect("it is usable");
        if exact && !access.may_widen && condition.is_settled(known, &kind) {
            used.push(predicate);
        }
        access.conditions.push(condition);
        let searched = estimator.searched(&predicates[predicate]);
        if searched > estimator.one(&predicates[predicate]) {
            fraction *= searched;
        }
    }
    Some(Match { access, used, fraction })
}

/// Whether an index's entries alone hold the columns.
fn covers(table: &TableDesc, index: &IndexDesc, columns: &[usize]) -> bool {
    let primary = &table.indexes[0];
    !index.is_inverted()
        && columns.iter().all(|c| {
            *c == table.columns.len()
                || index.positions().chain(primary.positions()).any(|position| position == *c)
                || index.included_in_key().contains(c)
        })
}

/// The cheapest scan of a table under some predicates over its output.
pub fn scan(
    table: &Arc<TableDesc>,
    columns: &[usize],
    schema: &[OutputColumn],
    predicates: Vec<Scalar>,
    wish: &Wish,
    settings: &PlanSettings,
) -> Ordered {
    let bound = |s: &Scalar| s.is_row_independent() && !s.is_volatile();
    let rows = table_rows(table);
    let row = TableColumns { table, columns, offset: 0 };
    let total = Estimator { row: Some(&row), values: settings.values.as_deref() }.all(&predicates);
    let mut best: Option<(f64, Ordered)> = None;
    // Automatic ANALYZE can catch a table, such as a queue, while it is nearly empty. Switching to
    // full scans would save little, and would add conflicts between SERIALIZABLE transactions.
    let is_automatic = counted(table).is_some_and(|stats| stats.is_automatic);
    let full_scan_factor = if is_automatic { (DEFAULT_ROWS / rows).max(1.0) } else { 1.0 };
    let matches =
        (0..table.indexes.len()).filter_map(|index| match_index(&row, index, &predicates, &bound, settings));
    for m in prefer_longest(table, matches.collect()) {
        let (index, desc) = (m.access.index, &table.indexes[m.access.index]);
        let keyed = m.access.is_keyed();
        // An inverted index yields rows as they are stored.
        let ordering = if desc.is_inverted() { &table.indexes[0] } else { desc };
        let mut full = ordering_of(table, ordering, m.access.prefix.len(), columns);
        let usable =
            full.iter().take_while(|part| settings.text.has_ordered_keys(part.key.ty().kind)).count();
        full.truncate(usable);
        let fixed = fixed_columns(desc, m.access.prefix.len(), columns);
        let ordered = !wish.order.is_empty() && satisfies(&full, &fixed, &wish.order, m.access.unique);
        let reversed = !wish.order.is_empty()
            && !ordered
            && !desc.is_inverted()
            && satisfies(&reverse(&full), &fixed, &wish.order, m.access.unique);
        if index > 0 && !keyed && !ordered && !reversed {
            // Where it leaves rows out, it may be worth reading through.
            if desc.predicate.is_none() && !covers(table, desc, columns) {
                continue;
            }
        }
        let visited = (rows * m.fraction).max(if m.access.unique { 1.0 } else { 1.0_f64.min(rows) });
        let rest: Vec<Scalar> = predicates
            .iter()
            .enumerate()
            .filter(|(i, _)| !m.used.contains(i))
            .map(|(_, p)| p.clone())
            .collect();
        let covering = index == 0 || covers(table, desc, columns);
        let pages = visited * (width(schema).max(16) + 32) as f64 / 8192.0;
        let mut cost = visited * (0.01 + 0.0025 * rest.len() as f64) + pages;
        if keyed {
            cost += 0.3;
        }
        if !covering {
            cost += visited * FETCH;
        }
        let penalty = if keyed { !settings.enable_indexscan } else { !settings.enable_seqscan };
        if penalty {
            cost += 1e10;
        }
        let out = if m.access.unique { 1.0_f64.min(rows) } else { (rows * total).max(1.0) };
        let mut access = m.access;
        access.reverse = reversed;
        let order = if reversed { reverse(&full) } else { full };
        // What the query pays in the end: a sort, or only the rows up to its limit.
        let sorted = wish.order.is_empty() || ordered || reversed;
        let paid = if sorted {
            match wish.limit {
                Some(limit) if out > limit => cost * (limit / out).max(1.0 / visited),
                _ => cost,
            }
        } else {
            cost + out * (out + 2.0).log2() * 0.005 + 0.01
        };
        let paid = if keyed { paid } else { paid * full_scan_factor };
        if best.as_ref().is_some_and(|(known, _)| *known <= paid) {
            continue;
        }
        let filter = conjunction(rest);
        let op =
            Op::TableScan { table: table.clone(), access, columns: columns.to_vec(), filter, limit: None };
        let node = Node { op, schema: schema.to_vec(), rows: out, cost };
        best = Some((paid, Ordered { node, order, fixed }));
    }
    best.expect("a table has a primary index").1
}

/// The order of an index's entries behind a fixed prefix, over a scan's output.
pub fn ordering_of(table: &TableDesc, index: &IndexDesc, prefix: usize, columns: &[usize]) -> Ordering {
    let row = TableColumns { table, columns, offset: 0 };
    // Equal entries come in the order of what is behind their keys.
    let behind = index.included_in_key().iter().copied().map(IndexColumn::new);
    let behind = behind.chain(table.indexes[0].columns.iter().cloned()).filter(|_| !index.unique);
    let mut order = Ordering::new();
    for (n, part) in index.columns.iter().cloned().chain(behind).enumerate().skip(prefix) {
        let position = part.column();
        if n >= index.columns.len() && index.positions().any(|own| Some(own) == position) {
            continue;
        }
        let key = match (position, part.expression()) {
            (Some(index), _) => Some(Scalar::Column { index, ty: table.columns[index].ty }),
            (None, expression) => expression.and_then(|expression| expression.over(table)),
        };
        let Some(key) = key.and_then(|key| row.in_row(key)) else { break };
        let not_null = position.is_some_and(|position| table.columns[position].not_null);
        let IndexColumn { descending, nulls_first, .. } = part;
        order.push(OrderedColumn { key, descending, nulls_first, not_null });
    }
    order
}

fn fixed_columns(index: &IndexDesc, prefix: usize, columns: &[usize]) -> Vec<usize> {
    let fixed = index.columns[..prefix].iter().filter_map(IndexColumn::column);
    fixed.filter_map(|position| columns.iter().position(|column| *column == position)).collect()
}

fn reverse(order: &Ordering) -> Ordering {
    order
        .iter()
        .cloned()
        .map(|o| OrderedColumn { descending: !o.descending, nulls_first: !o.nulls_first, ..o })
        .collect()
}

/// Whether rows in `order` are in the order of `wanted`; `single`: there is one row at most.
pub fn satisfies(order: &Ordering, fixed: &[usize], wanted: &Ordering, single: bool) -> bool {
    if single {
        return true;
    }
    let mut have = order.iter();
    for want in wanted {
        if matches!(&want.key, Scalar::Column { index, .. } if fixed.contains(index)) {
            continue;
        }
        match have.next() {
            Some(o)
                if is_same(&o.key, &want.key)
                    && o.descending == want.descending
                    && (o.not_null || o.nulls_first == want.nulls_first) => {}
            _ => return false,
        }
    }
    true
}

/// Predicates that all hold, each by itself.
pub fn conjuncts(predicates: Vec<Scalar>) -> Vec<Scalar> {
    let each = |predicate| match predicate {
        Scalar::And(items) => conjuncts(items),
        one => vec![one],
    };
    predicates.into_iter().flat_map(each).collect()
}

/// One expression for several conjuncts.
pub fn conjunction(mut predicates: Vec<Scalar>) -> Option<Scalar> {
    match predicates.len() {
        0 => None,
        1 => predicates.pop(),
        _ => Some(Scalar::And(predicates)),
    }
}
