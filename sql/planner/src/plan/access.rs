//! From an access path to keys: which spans of an index a scan visits.

use bytes::Bytes;
use cairn_kv::encoding;

use super::spans::{self, Condition, Values};
use crate::Result;
use crate::expr::{EvalContext, Program};
use crate::func::{Comparison, like_prefix};
use crate::interrupt;
use crate::plan::physical::{Access, KeyCondition, Pattern};
use crate::storage::entry::{TableLayout, put_term};
use crate::storage::inverted::{Search, wanted};
use crate::storage::key;
use crate::storage::row::KeyColumn;
use crate::types::neighbors::{Neighbors, is_own, local_times, neighbors};
use crate::types::regexp::posix::regex_prefix;
use crate::types::{Datum, TypeKind, is_equal};

/// Spans up to which keys are told apart, where a filter looks at them again.
const MOST_SPANS: usize = 100_000;

/// A compiled access path.
#[derive(Debug)]
pub struct AccessPlan {
    /// Position in the table's indexes.
    pub index: usize,
    prefix: Vec<Program>,
    /// On the columns behind the prefix; all of them hold.
    conditions: Vec<Compiled>,
    may_widen: bool,
    /// Descending.
    pub reverse: bool,
    /// At most one row.
    pub unique: bool,
}

/// A compiled [`KeyCondition`].
#[derive(Debug)]
enum Compiled {
    Compare(usize, Comparison, Program),
    OneOf(usize, Vec<Program>),
    OneOfArray(usize, Program),
    Null(usize, bool),
    Matches(usize, Program, Pattern),
    Terms(usize, Program, Search),
    All(Vec<Compiled>),
    Any(Vec<Compiled>),
}

/// The keys `[start, end)` of an index.
#[derive(Clone, Debug)]
pub struct Span {
    /// First key.
    pub start: Bytes,
    /// First key behind it.
    pub end: Bytes,
}

impl AccessPlan {
    /// Compiles an access path.
    pub fn new(access: &Access) -> Result<AccessPlan> {
        Ok(AccessPlan {
            index: access.index,
            prefix: Program::compile_all(&access.prefix)?,
            conditions: access.conditions.iter().map(Compiled::new).collect::<Result<_>>()?,
            may_widen: access.may_widen,
            reverse: access.reverse,
            unique: access.unique,
        })
    }

    /// What an inverted index is searched for: then each span has the entries of one term, by primary key.
    pub fn search(&self) -> Option<Search> {
        match self.conditions.as_slice() {
            [Compiled::Terms(_, _, search)] => Some(*search),
            _ => None,
        }
    }

    /// The key that equality on all columns of a unique index fixes: the whole key of the one entry
    /// without NULLs. False: a value is NULL or none of the column's, so nothing matches.
    pub fn point(
        &self,
        layout: &TableLayout,
        eval: &EvalContext,
        row: &[Datum],
        out: &mut Vec<u8>,
    ) -> Result<bool> {
        let index = &layout.indexes[self.index];
        out.extend_from_slice(&index.prefix);
        self.put_prefix(&index.columns, eval, row, out)
    }

    /// The values that equality on all columns of an index fixes, as ones of these columns, likewise; `None`: nothing matches.
    pub fn values(
        &self,
        columns: &[KeyColumn],
        eval: &EvalContext,
        row: &[Datum],
    ) -> Result<Option<Vec<Datum>>> {
        let mut values = Vec::with_capacity(columns.len());
        for (program, column) in self.prefix.iter().zip(columns) {
            let value = program.eval_row(eval, row)?;
            if value.is_null() {
                return Ok(None);
            }
            values.push(match is_own(&value, column.kind) {
                true => value,
                false => match neighbors(&value, column.kind) {
                    Neighbors { floor: Some(floor), ceil: Some(ceil) }
                        if is_equal(&floor, &ceil, column.kind) =>
                    {
                        ceil
                    }
                    _ => return Ok(None),
                },
            });
        }
        Ok(Some(values))
    }

    fn put_prefix(
        &self,
        columns: &[KeyColumn],
        eval: &EvalContext,
        row: &[Datum],
        out: &mut Vec<u8>,
    ) -> Result<bool> {
        for (program, c) in self.prefix.iter().zip(columns) {
            let value = program.eval_row_ref(eval, row)?;
            if value.is_null() {
                return Ok(false);
            }
            if is_own(&value, c.kind) {
                let kind = compared_as(c.kind, program.ty().kind);
                key::put_datum(out, &value, kind, c.descending, c.nulls_first);
                continue;
            }
            // 5.5 is no integer, and 3000000000 none of four bytes.
            match neighbors(&value, c.kind) {
                Neighbors { floor: Some(floor), ceil: Some(ceil) } if is_equal(&floor, &ceil, c.kind) => {
                    key::put_datum(out, &ceil, c.kind, c.descending, c.nulls_first);
                }
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    /// The spans of keys for one set of values: in order, disjoint. None: nothing can match.
    pub fn spans(&self, layout: &TableLayout, eval: &EvalContext, row: &[Datum]) -> Result<Vec<Span>> {
        let index = &layout.indexes[self.index];
        let found = self.spans_behind(&index.prefix, &index.columns, eval, row)?;
        Ok(found.into_iter().map(|(start, end)| Span { start: start.into(), end: end.into() }).collect())
    }

    /// The same of keys that are made of some columns and begin with `prefix`.
    pub fn spans_behind(
        &self,
        prefix: &[u8],
        columns: &[KeyColumn],
        eval: &EvalContext,
        row: &[Datum],
    ) -> Result<Values> {
        let mut base = prefix.to_vec();
        if !self.put_prefix(columns, eval, row, &mut base)? {
            return Ok(Values::new());
        }
        if self.conditions.is_empty() {
            let end = encoding::prefix_end(&base);
            return Ok(vec![(base, end)]);
        }
        let conditions =
            self.conditions.iter().map(|c| c.values(columns, eval, row)).collect::<Result<Vec<_>>>()?;
        let mut out = Values::new();
        let most = if self.may_widen { MOST_SPANS } else { usize::MAX };
        spans::spans(&Condition::all(conditions), self.prefix.len(), &base, most, &mut out);
        Ok(out)
    }
}

impl Compiled {
    fn new(condition: &KeyCondition) -> Result<Compiled> {
        let all = |items: &[KeyCondition]| items.iter().map(Compiled::new).collect::<Result<Vec<_>>>();
        Ok(match condition {
            KeyCondition::Compare { column, comparison, value } => {
                Compiled::Compare(*column, *comparison, Program::compile(value)?)
            }
            KeyCondition::OneOf { column, values } => Compiled::OneOf(*column, Program::compile_all(values)?),
            KeyCondition::OneOfArray { column, array } => {
                Compiled::OneOfArray(*column, Program::compile(array)?)
            }
            KeyCondition::Null { column, negated } => Compiled::Null(*column, *negated),
            KeyCondition::Matches { column, value, pattern } => {
                Compiled::Matches(*column, Program::compile(value)?, *pattern)
            }
            KeyCondition::Terms { column, value, search } => {
                Compiled::Terms(*column, Program::compile(value)?, *search)
            }
            KeyCondition::All(items) => Compiled::All(all(items)?),
            KeyCondition::Any(items) => Compiled::Any(all(items)?),
        })
    }

    /// The condition with its values.
    fn values(&self, columns: &[KeyColumn], eval: &EvalContext, row: &[Datum]) -> Result<Condition> {
        let all = |items: &[Compiled]| {
            items.iter().map(|item| item.values(columns, eval, row)).collect::<Result<Vec<_>>>()
        };
        let (column, values) = match self {
            Compiled::All(items) => return Ok(Condition::all(all(items)?)),
            Compiled::Any(items) => return Ok(Condition::any(all(items)?)),
            Compiled::Compare(n, comparison, program) => {
                let value = program.eval_row_ref(eval, row)?;
                (*n, compared(&columns[*n], *comparison, &value, program.ty().kind, eval))
            }
            Compiled::OneOf(n, programs) => {
                let mut values = Values::with_capacity(programs.len());
                for program in programs {
                    let value = program.eval_row_ref(eval, row)?;
                    let column = &columns[*n];
                    values.extend(compared(column, Comparison::Eq, &value, program.ty().kind, eval));
                }
                (*n, spans::union(values))
            }
            Compiled::OneOfArray(n, program) => match &*program.eval_row_ref(eval, row)? {
                Datum::Array(array) => {
                    let one = |v| compared(&columns[*n], Comparison::Eq, v, array.element, eval);
                    (*n, spans::union(array.items.iter().flat_map(one).collect()))
                }
                _ => (*n, Values::new()),
            },
            Compiled::Null(n, negated) => (*n, nulls(&columns[*n], *negated)),
            Compiled::Matches(n, program, pattern) => {
                let value = program.eval_row_ref(eval, row)?;
                (*n, value.as_str().map_or_else(Values::new, |p| matching(&columns[*n], p, *pattern)))
            }
            Compiled::Terms(n, program, search) => {
                let value = program.eval_row_ref(eval, row)?;
                let span = |term: Vec<u8>| {
                    let mut key = Vec::with_capacity(term.len() + 4);
                    put_term(&mut key, *n, &term);
                    let end = encoding::prefix_end(&key);
                    (key, end)
                };
                // Whatever part of the key they are of, terms are its first element.
                let terms = interrupt::catch(|| Ok(wanted(&value, program.ty().kind, *search)))?;
                (0, terms.into_iter().map(span).collect())
            }
        };
        Ok(Condition::Column(column, values))
    }
}

/// As what a column's values are compared: blanks at the end of char(n) count for no other string.
fn compared_as(column: TypeKind, value: TypeKind) -> TypeKind {
    if column == TypeKind::Bpchar { value } else { column }
}

fn element(column: &KeyColumn, value: &Datum, kind: TypeKind) -> Vec<u8> {
    let mut out = Vec::with_capacity(16);
    key::put_datum(&mut out, value, kind, column.descending, column.nulls_first);
    out
}

/// NULL, or all else.
fn nulls(column: &KeyColumn, negated: bool) -> Values {
    let null = element(column, &Datum::Null, column.kind);
    let end = encoding::prefix_end(&null);
    match (negated, column.nulls_first) {
        (false, _) => vec![(null, end)],
        (true, true) => vec![(end, vec![spans::END])],
        (true, false) => vec![(Vec::new(), null)],
    }
}

/// The values of a column for which `column comparison value` holds.
fn compared(
    column: &KeyColumn,
    comparison: Comparison,
    value: &Datum,
    kind: TypeKind,
    eval: &EvalContext,
) -> Values {
    if value.is_null() {
        return Values::new();
    }
    let (Neighbors { floor, ceil }, comparison) = match value {
        // A moment compared with local times: what may be equal to it is among the values.
        Datum::Timestamp(micros)
            if kind == TypeKind::TimestampTz
                && matches!(column.kind, TypeKind::Timestamp | TypeKind::Date) =>
        {
            let (early, late) = local_times(*micros, &eval.text.time_zone);
            let floor = neighbors(&Datum::Timestamp(late), column.kind).floor;
            let ceil = neighbors(&Datum::Timestamp(early), column.kind).ceil;
            (Neighbors { floor, ceil }, comparison.or_equal())
        }
        value => (neighbors(value, column.kind), comparison),
    };
    // Where they begin and end, in the column's order, and whether with this value or beside it.
    let (lower, upper) = match comparison {
        Comparison::Eq => (Some((ceil, true)), Some((floor, true))),
        Comparison::Lt => (None, Some((ceil, false))),
        Comparison::Le => (None, Some((floor, true))),
        Comparison::Gt => (Some((floor, false)), None),
        Comparison::Ge => (Some((ceil, true)), None),
        Comparison::Ne => {
            let mut both = compared(column, Comparison::Lt, value, kind, eval);
            both.append(&mut compared(column, Comparison::Gt, value, kind, eval));
            return spans::union(both);
        }
    };
    if matches!(lower, Some((None, true))) || matches!(upper, Some((None, true))) {
        return Values::new();
    }
    let kind = compared_as(column.kind, kind);
    let edge = |edge: Option<(Option<Datum>, bool)>| {
        edge.and_then(|(value, with)| Some((element(column, &value?, kind), with)))
    };
    // In the order of the keys: descending columns have them exchanged.
    let (first, last) =
        if column.descending { (edge(upper), edge(lower)) } else { (edge(lower), edge(upper)) };
    // A comparison is never true for NULL, so an open end stops there.
    let (least, most) = nulls(column, true).remove(0);
    let start = match first {
        Some((key, true)) => key,
        Some((key, false)) => encoding::prefix_end(&key),
        None => least,
    };
    let end = match last {
        Some((key, true)) => encoding::prefix_end(&key),
        Some((key, false)) => key,
        None => most,
    };
    if start < end { vec![(start, end)] } else { Values::new() }
}

/// The values of a column among which are all that match a pattern.
fn matching(column: &KeyColumn, value: &str, pattern: Pattern) -> Values {
    let prefix = match pattern {
        Pattern::Like => like_prefix(value),
        Pattern::Regex => regex_prefix(value),
        Pattern::Prefix => value.to_owned(),
    };
    // Keys of char(n) lack the blanks at its end.
    let prefix = if column.kind == TypeKind::Bpchar { prefix.trim_end_matches(' ') } else { &prefix };
    if prefix.is_empty() {
        return nulls(column, true);
    }
    let mut start = element(column, &Datum::text(prefix), TypeKind::Text);
    // Without what ends the text.
    start.truncate(start.len() - encoding::BYTES_END);
    let end = encoding::prefix_end(&start);
    vec![(start, end)]
}
