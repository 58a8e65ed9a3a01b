//! Converts conditions on index columns into the key spans that can satisfy them.
//!
//! A condition on one column is a set of disjoint ranges of encoded key elements. Ranges are in key
//! order, so the column's type and direction no longer matter. [`build_spans`] cuts the column at
//! all range boundaries. Within each resulting interval, every condition on that column is either
//! always true or always false, so the residual condition involves only later columns. There are
//! three cases:
//!
//! - No residual condition: the interval is a span.
//! - The interval is a single value: recurse into the next column.
//! - Otherwise the interval is a span that also contains non-matching keys. The planner anticipates
//!   this (`optimize::index_conditions`) and keeps a filter.
//!
//! IN lists, ranges, row comparisons and any AND/OR combination of them thus become sorted,
//! disjoint spans. These are also what a SERIALIZABLE transaction records as its read set.

use cairn_kv::encoding;

/// Sorted, disjoint ranges `[start, end)` of encoded keys or key elements.
pub type KeyRanges = Vec<(Vec<u8>, Vec<u8>)>;

/// An upper bound for all key elements: none starts with this byte. The empty string is the lower
/// bound.
pub const ELEMENT_UPPER_BOUND: u8 = 0xff;

/// A condition on index columns, with its operands evaluated and encoded.
#[derive(Clone, Debug)]
pub enum RangeCondition {
    /// The index column at this position is within these ranges.
    Column(usize, KeyRanges),
    /// A conjunction.
    All(Vec<RangeCondition>),
    /// A disjunction.
    Any(Vec<RangeCondition>),
}

/// The result of restricting a condition to one interval of a column.
enum ResidualCondition {
    /// The condition holds for every row in the interval.
    AlwaysTrue,
    /// The condition holds for no row in the interval.
    AlwaysFalse,
    /// A condition on later columns remains.
    Remaining(RangeCondition),
}

impl RangeCondition {
    /// Builds a conjunction, intersecting the ranges on the same column.
    pub fn all(conditions: Vec<RangeCondition>) -> RangeCondition {
        combine(conditions, true)
    }

    /// Builds a disjunction, merging the ranges on the same column.
    pub fn any(conditions: Vec<RangeCondition>) -> RangeCondition {
        combine(conditions, false)
    }

    fn collect_boundaries(&self, column: usize, out: &mut Vec<Vec<u8>>) {
        match self {
            RangeCondition::Column(n, values) if *n == column => {
                out.extend(values.iter().flat_map(|(start, end)| [start.clone(), end.clone()]));
            }
            RangeCondition::Column(..) => {}
            RangeCondition::All(items) | RangeCondition::Any(items) => {
                items.iter().for_each(|item| item.collect_boundaries(column, out));
            }
        }
    }

    /// Restricts the condition to the interval of `column` that starts at `interval_start`.
    fn restrict(&self, column: usize, interval_start: &[u8]) -> ResidualCondition {
        let (items, all) = match self {
            RangeCondition::Column(n, values) if *n == column => {
                let after = values.partition_point(|(start, _)| start.as_slice() <= interval_start);
                let holds = after > 0 && interval_start < values[after - 1].1.as_slice();
                return if holds { ResidualCondition::AlwaysTrue } else { ResidualCondition::AlwaysFalse };
            }
            RangeCondition::Column(..) => return ResidualCondition::Remaining(self.clone()),
            RangeCondition::All(items) => (items, true),
            RangeCondition::Any(items) => (items, false),
        };
        let mut rest = Vec::new();
        for item in items {
            match (item.restrict(column, interval_start), all) {
                (ResidualCondition::Remaining(condition), _) => rest.push(condition),
                (ResidualCondition::AlwaysFalse, true) => return ResidualCondition::AlwaysFalse,
                (ResidualCondition::AlwaysTrue, false) => return ResidualCondition::AlwaysTrue,
                _ => {}
            }
        }
        match (rest.len(), all) {
            (0, true) => ResidualCondition::AlwaysTrue,
            (0, false) => ResidualCondition::AlwaysFalse,
            (1, _) => ResidualCondition::Remaining(rest.remove(0)),
            (_, true) => ResidualCondition::Remaining(RangeCondition::All(rest)),
            (_, false) => ResidualCondition::Remaining(RangeCondition::Any(rest)),
        }
    }
}

fn combine(conditions: Vec<RangeCondition>, all: bool) -> RangeCondition {
    let mut sets: Vec<(usize, KeyRanges)> = Vec::new();
    let mut rest = Vec::new();
    for condition in conditions {
        match condition {
            RangeCondition::Column(column, mut values) => match sets.iter_mut().find(|(n, _)| *n == column) {
                Some((_, ranges)) if all => *ranges = intersection(ranges, &values),
                // The ranges are sorted and merged once, below.
                Some((_, ranges)) => ranges.append(&mut values),
                None => sets.push((column, values)),
            },
            other => rest.push(other),
        }
    }
    let sets = sets.into_iter().map(|(column, values)| match all {
        true => RangeCondition::Column(column, values),
        false => RangeCondition::Column(column, union(values)),
    });
    let mut items: Vec<RangeCondition> = sets.chain(rest).collect();
    match (items.len(), all) {
        (1, _) => items.remove(0),
        (_, true) => RangeCondition::All(items),
        (_, false) => RangeCondition::Any(items),
    }
}

/// Sorts ranges and merges those that overlap. Adjacent ranges stay separate, because each may be a
/// single value that allows recursion into later columns.
pub fn union(mut values: KeyRanges) -> KeyRanges {
    values.retain(|(start, end)| start < end);
    values.sort();
    let mut out = KeyRanges::with_capacity(values.len());
    for (start, end) in values {
        match out.last_mut() {
            Some((_, last)) if start < *last => {
                if end > *last {
                    *last = end;
                }
            }
            _ => out.push((start, end)),
        }
    }
    out
}

fn intersection(a: &KeyRanges, b: &KeyRanges) -> KeyRanges {
    let (mut i, mut j) = (0, 0);
    let mut out = KeyRanges::new();
    while let (Some((a_start, a_end)), Some((b_start, b_end))) = (a.get(i), b.get(j)) {
        let (start, end) = (a_start.max(b_start), a_end.min(b_end));
        if start < end {
            out.push((start.clone(), end.clone()));
        }
        if a_end < b_end { i += 1 } else { j += 1 }
    }
    out
}

/// Joins sorted spans where one ends at the start of the next.
pub fn join_adjacent(spans: &mut KeyRanges) {
    spans.dedup_by(|(start, end), (_, last)| {
        let is_adjacent = start == last;
        if is_adjacent {
            std::mem::swap(last, end);
        }
        is_adjacent
    });
}

/// Returns true if the interval contains exactly one key element.
pub fn is_single_value(start: &[u8], end: &[u8]) -> bool {
    let mut rest = start;
    encoding::skip(&mut rest).is_ok() && rest.is_empty() && encoding::prefix_end(start) == end
}

/// Appends to `out` the spans that satisfy `condition`. `base` is the key prefix before `column`.
/// Once `out` has `max_spans` spans, later columns are ignored, so further spans may contain
/// non-matching keys. Adjacent spans stay separate, because they may be in different buckets.
pub fn build_spans(
    condition: &RangeCondition,
    column: usize,
    base: &[u8],
    max_spans: usize,
    out: &mut KeyRanges,
) {
    let key = |element: &[u8]| [base, element].concat();
    if let RangeCondition::Column(n, values) = condition
        && *n == column
    {
        out.extend(values.iter().map(|(start, end)| (key(start), key(end))));
        return;
    }
    if let RangeCondition::Any(items) = condition {
        // Handle each disjunct separately. Cutting them against each other would be quadratic for a
        // long list of row values.
        let mut disjunct_spans = KeyRanges::new();
        for item in items {
            build_spans(item, column, base, max_spans, &mut disjunct_spans);
        }
        out.extend(union(disjunct_spans));
        return;
    }
    let mut boundaries = vec![Vec::new(), vec![ELEMENT_UPPER_BOUND]];
    condition.collect_boundaries(column, &mut boundaries);
    boundaries.sort();
    boundaries.dedup();
    for interval in boundaries.windows(2) {
        let (start, end) = (&interval[0], &interval[1]);
        match condition.restrict(column, start) {
            ResidualCondition::AlwaysFalse => {}
            ResidualCondition::Remaining(rest) if out.len() < max_spans && is_single_value(start, end) => {
                build_spans(&rest, column + 1, &key(start), max_spans, out);
            }
            ResidualCondition::Remaining(_) | ResidualCondition::AlwaysTrue => {
                out.push((key(start), key(end)));
            }
        }
    }
}
