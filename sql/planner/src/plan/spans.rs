//! From conditions on an index's columns to the spans of its keys that can fulfil them.
//!
//! Each condition on one column is a set of values: disjoint spans of the column's key elements, in
//! the order of the keys, whatever the column's type and direction. [`spans`] goes through the
//! pieces into which all these sets cut a column. Within a piece each of them holds everywhere or
//! nowhere, so that what is left of the conditions concerns later columns only: a piece that nothing is
//! left for is a span; one that is a single value leads on to the next column; any other is a span that holds
//! more keys than match, which the planner knows (`optimize::conditions`) and leaves a filter for.
//!
//! So lists, ranges, rows compared with rows and whatever AND and OR make of them become spans in
//! order, without duplicates, which SERIALIZABLE remembers as what was read.

use cairn_kv::encoding;

/// Spans `[start, end)` of a column's elements: disjoint, in order.
pub type Values = Vec<(Vec<u8>, Vec<u8>)>;

/// No element begins with this byte: it is above all of them, as an empty one is below.
pub const END: u8 = 0xff;

/// Conditions with their values.
#[derive(Clone, Debug)]
pub enum Condition {
    /// A column of the index, by position, has one of these values.
    Column(usize, Values),
    /// All hold.
    All(Vec<Condition>),
    /// One of them holds.
    Any(Vec<Condition>),
}

/// What a piece of a column's values makes of conditions.
enum Left {
    /// They hold for all rows in it.
    Nothing,
    /// They hold for none.
    Impossible,
    /// These, on later columns, are left.
    Some(Condition),
}

impl Condition {
    /// The conjunction. Sets of values of one column become one.
    pub fn all(conditions: Vec<Condition>) -> Condition {
        combine(conditions, true)
    }

    /// The disjunction. Sets of values of one column become one.
    pub fn any(conditions: Vec<Condition>) -> Condition {
        combine(conditions, false)
    }

    fn collect_cuts(&self, column: usize, out: &mut Vec<Vec<u8>>) {
        match self {
            Condition::Column(n, values) if *n == column => {
                out.extend(values.iter().flat_map(|(start, end)| [start.clone(), end.clone()]));
            }
            Condition::Column(..) => {}
            Condition::All(items) | Condition::Any(items) => {
                items.iter().for_each(|item| item.collect_cuts(column, out));
            }
        }
    }

    /// What is left of it in the piece of a column that begins at `at`.
    fn within(&self, column: usize, at: &[u8]) -> Left {
        let (items, all) = match self {
            Condition::Column(n, values) if *n == column => {
                let after = values.partition_point(|(start, _)| start.as_slice() <= at);
                let holds = after > 0 && at < values[after - 1].1.as_slice();
                return if holds { Left::Nothing } else { Left::Impossible };
            }
            Condition::Column(..) => return Left::Some(self.clone()),
            Condition::All(items) => (items, true),
            Condition::Any(items) => (items, false),
        };
        let mut rest = Vec::new();
        for item in items {
            match (item.within(column, at), all) {
                (Left::Some(condition), _) => rest.push(condition),
                (Left::Impossible, true) => return Left::Impossible,
                (Left::Nothing, false) => return Left::Nothing,
                _ => {}
            }
        }
        match (rest.len(), all) {
            (0, true) => Left::Nothing,
            (0, false) => Left::Impossible,
            (1, _) => Left::Some(rest.remove(0)),
            (_, true) => Left::Some(Condition::All(rest)),
            (_, false) => Left::Some(Condition::Any(rest)),
        }
    }
}

fn combine(conditions: Vec<Condition>, all: bool) -> Condition {
    let mut sets: Vec<(usize, Values)> = Vec::new();
    let mut rest = Vec::new();
    for condition in conditions {
        match condition {
            Condition::Column(column, mut values) => match sets.iter_mut().find(|(n, _)| *n == column) {
                Some((_, known)) if all => *known = intersection(known, &values),
                // United at the end, all at once.
                Some((_, known)) => known.append(&mut values),
                None => sets.push((column, values)),
            },
            other => rest.push(other),
        }
    }
    let sets = sets.into_iter().map(|(column, values)| match all {
        true => Condition::Column(column, values),
        false => Condition::Column(column, union(values)),
    });
    let mut items: Vec<Condition> = sets.chain(rest).collect();
    match (items.len(), all) {
        (1, _) => items.remove(0),
        (_, true) => Condition::All(items),
        (_, false) => Condition::Any(items),
    }
}

/// Spans in any order, brought into order and made disjoint. Neighbours stay apart: each may be a single
/// value, behind which later columns are looked at.
pub fn union(mut values: Values) -> Values {
    values.retain(|(start, end)| start < end);
    values.sort();
    let mut out = Values::with_capacity(values.len());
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

fn intersection(a: &Values, b: &Values) -> Values {
    let (mut i, mut j) = (0, 0);
    let mut out = Values::new();
    while let (Some((a_start, a_end)), Some((b_start, b_end))) = (a.get(i), b.get(j)) {
        let (start, end) = (a_start.max(b_start), a_end.min(b_end));
        if start < end {
            out.push((start.clone(), end.clone()));
        }
        if a_end < b_end { i += 1 } else { j += 1 }
    }
    out
}

/// Whether a piece is a single value: its keys all begin with the same element.
fn is_single(start: &[u8], end: &[u8]) -> bool {
    let mut rest = start;
    encoding::skip(&mut rest).is_ok() && rest.is_empty() && encoding::prefix_end(start) == end
}

/// The spans of keys behind `base`, which ends before `column`, that a condition leaves. Once there are `most` of them,
/// later columns are not looked at any more: the spans then hold keys that do not match.
pub fn spans(condition: &Condition, column: usize, base: &[u8], most: usize, out: &mut Values) {
    let key = |element: &[u8]| [base, element].concat();
    let push = |out: &mut Values, start: Vec<u8>, end: Vec<u8>| match out.last_mut() {
        Some((_, last)) if *last == start => *last = end,
        _ => out.push((start, end)),
    };
    if let Condition::Column(n, values) = condition
        && *n == column
    {
        values.iter().for_each(|(start, end)| push(out, key(start), key(end)));
        return;
    }
    if let Condition::Any(items) = condition {
        // Each by itself: cut by one another, thousands of rows of values would take thousands of looks at each.
        let mut each = Values::new();
        for item in items {
            spans(item, column, base, most, &mut each);
        }
        union(each).into_iter().for_each(|(start, end)| push(out, start, end));
        return;
    }
    let mut cuts = vec![Vec::new(), vec![END]];
    condition.collect_cuts(column, &mut cuts);
    cuts.sort();
    cuts.dedup();
    for piece in cuts.windows(2) {
        let (start, end) = (&piece[0], &piece[1]);
        match condition.within(column, start) {
            Left::Impossible => {}
            Left::Some(rest) if out.len() < most && is_single(start, end) => {
                spans(&rest, column + 1, &key(start), most, out);
            }
            Left::Some(_) | Left::Nothing => push(out, key(start), key(end)),
        }
    }
}
