//! Computes the key spans that an index scan must read.
//!
//! The optimizer chooses an access path: an index, equality values for a prefix of its columns, and
//! conditions on the remaining columns. The values may depend on parameters or on an outer row, so
//! they are evaluated at execution time and then encoded as index keys.

use bytes::Bytes;
use cairn_kv::encoding;
use cairn_sql_catalog::rowenc::bucket::{BucketSet, bucket_of_element, with_first_byte};
use cairn_sql_catalog::rowenc::inverted::{SearchStrategy, TermSearch};
use cairn_sql_catalog::rowenc::layout::{IndexLayout, TableLayout, put_term};
use cairn_sql_catalog::rowenc::row::KeyColumn;
use cairn_sql_catalog::rowenc::{DATA, key};
use cairn_sql_expr::func::index_support::Candidates;
use cairn_sql_expr::func::{Comparison, like_prefix};
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_types::neighbors::{Neighbors, is_key_compatible, local_time_bounds, neighbors};
use cairn_sql_types::regexp::regex_engine::regex_prefix;
use cairn_sql_types::{Datum, Result, TypeKind, interrupt, is_equal};

use super::spans::{self, KeyRanges, RangeCondition};
use crate::plan::physical::{AccessPath, KeyCondition, Pattern};

/// Limit on the number of spans if a filter rechecks the rows. Beyond it, fewer and wider spans are
/// used.
const MAX_SPANS: usize = 100_000;

/// A compiled access path.
#[derive(Debug)]
pub struct AccessPlan {
    /// Position of the index in the table's index list.
    pub index: usize,
    prefix: Vec<Program>,
    /// Conditions on the index columns after the prefix, combined with AND.
    conditions: Vec<CompiledKeyCondition>,
    /// Whether the spans may include non-matching keys, because a filter rechecks each row.
    may_widen: bool,
    /// Whether to scan backward.
    pub reverse: bool,
    /// Whether at most one row can match.
    pub unique: bool,
    /// Whether the entries may be read in any order.
    pub is_unordered: bool,
    /// See [`AccessPath::buckets`].
    buckets: Option<Box<CompiledKeyCondition>>,
}

/// A compiled [`KeyCondition`].
#[derive(Debug)]
enum CompiledKeyCondition {
    Compare(usize, Comparison, Program),
    OneOf(usize, Vec<Program>),
    OneOfArray(usize, Program),
    Null(usize, bool),
    Matches(usize, Program, Pattern),
    Terms(usize, Program, SearchStrategy),
    /// The scan computes its own spans.
    Spatial,
    All(Vec<CompiledKeyCondition>),
    Any(Vec<CompiledKeyCondition>),
}

/// The key range `[start, end)` of an index.
#[derive(Clone, Debug)]
pub struct Span {
    /// Inclusive.
    pub start: Bytes,
    /// Exclusive.
    pub end: Bytes,
}

impl Span {
    /// Returns the part of a span in all buckets whose keys start with the byte `first`.
    #[must_use]
    pub fn in_bucket(&self, first: u8) -> Span {
        Span { start: with_first_byte(&self.start, first), end: with_first_byte(&self.end, first) }
    }

    /// Returns whether this span of `index` stands for one in each bucket.
    pub fn is_in_all_buckets(&self, index: &IndexLayout) -> bool {
        self.start[0] == DATA && index.storage().is_bucketed
    }
}

impl AccessPlan {
    pub fn new(access: &AccessPath) -> Result<AccessPlan> {
        if access.conditions.iter().any(|condition| condition.column_range().0 < access.prefix.len()) {
            // The span builder must see the prefix to decide a condition that mentions its columns.
            let mut access = access.clone();
            let equality =
                |(column, value)| KeyCondition::Compare { column, comparison: Comparison::Eq, value };
            access.conditions.extend(access.prefix.drain(..).enumerate().map(equality));
            return AccessPlan::new(&access);
        }
        Ok(AccessPlan {
            index: access.index,
            prefix: Program::compile_all(&access.prefix)?,
            conditions: access.conditions.iter().map(CompiledKeyCondition::new).collect::<Result<_>>()?,
            may_widen: access.may_widen,
            reverse: access.reverse,
            unique: access.unique,
            // The optimizer relies on the order within one bucket.
            is_unordered: access.is_unordered && access.bucket_value().is_none(),
            buckets: access.buckets.as_deref().map(CompiledKeyCondition::new).transpose()?.map(Box::new),
        })
    }

    /// Returns whether this reads the primary index without any condition.
    pub fn is_sequential(&self) -> bool {
        self.index == 0 && self.prefix.is_empty() && self.conditions.is_empty()
    }

    /// Returns the search mode if this is an inverted index scan. Each span then contains the
    /// entries of one term, ordered by primary key.
    pub fn search(&self) -> Option<SearchStrategy> {
        match self.conditions.as_slice() {
            [CompiledKeyCondition::Terms(_, _, search)] => Some(*search),
            [CompiledKeyCondition::Spatial] => Some(SearchStrategy::Overlaps),
            _ => None,
        }
    }

    /// Evaluates the condition of an inverted index scan. Returns the search, and the span of each
    /// of its terms. Panics unless [`AccessPlan::search`] returns a strategy.
    pub fn term_spans(&self, layout: &TableLayout, eval: &EvalContext) -> Result<(TermSearch, Vec<Span>)> {
        let [CompiledKeyCondition::Terms(column, program, strategy)] = self.conditions.as_slice() else {
            unreachable!("the access path searches an inverted index")
        };
        let value = program.eval_row_ref(eval, &[])?;
        let search = interrupt::catch(|| Ok(TermSearch::new(&value, program.ty().kind, *strategy)))?;
        let index = &layout.indexes[self.index];
        let mut ranges = term_ranges(&key::index_prefix(index.id), *column, &search);
        self.move_to_buckets(&mut ranges, index, eval, &[]);
        let spans = ranges.into_iter().map(|(start, end)| Span { start: start.into(), end: end.into() });
        Ok((search, spans.collect()))
    }

    /// Appends to `out` the complete key of the single entry selected by equality on all columns of
    /// a unique index. Returns false if nothing can match, because a value is NULL or is not
    /// representable in the column's type.
    pub fn encode_point_key(
        &self,
        layout: &TableLayout,
        eval: &EvalContext,
        row: &[Datum],
        out: &mut Vec<u8>,
    ) -> Result<bool> {
        let index = &layout.indexes[self.index];
        let start = index.start_key(out);
        let can_match = self.encode_prefix(&index.columns, eval, row, out)?;
        index.set_bucket(&mut out[start..]);
        Ok(can_match)
    }

    /// Returns the equality values for all columns of an index, converted to the column types.
    /// Returns `None` if nothing can match, as for [`AccessPlan::encode_point_key`].
    pub fn key_values(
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
            values.push(match is_key_compatible(&value, column.kind) {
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

    fn encode_prefix(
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
            if is_key_compatible(&value, c.kind) {
                let kind = comparison_type(c.kind, program.ty().kind);
                key::try_put_datum(out, &value, kind, c.descending, c.nulls_first)?;
                continue;
            }
            // The value must be exactly representable: 5.5 matches no integer, and 3000000000
            // matches no `int4`.
            match neighbors(&value, c.kind) {
                Neighbors { floor: Some(floor), ceil: Some(ceil) } if is_equal(&floor, &ceil, c.kind) => {
                    key::put_datum(out, &ceil, c.kind, c.descending, c.nulls_first);
                }
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Evaluates the conditions and returns disjoint spans in index order. An empty result means
    /// that nothing can match.
    ///
    /// In a bucketed index, a span that is not confined to one bucket starts with [`DATA`], and
    /// stands for its parts in all of [`AccessPlan::buckets`] ([`Span::is_in_all_buckets`]).
    pub fn spans(&self, layout: &TableLayout, eval: &EvalContext, row: &[Datum]) -> Result<Vec<Span>> {
        let index = &layout.indexes[self.index];
        let mut ranges = self.separate_spans(&key::index_prefix(index.id), &index.columns, eval, row)?;
        // The chunks of large values follow the rows.
        if let Some((_, end)) = ranges.last_mut()
            && self.index == 0
            && end[..] > key::rows_end(index.id)[..]
        {
            *end = key::rows_end(index.id).to_vec();
        }
        self.move_to_buckets(&mut ranges, index, eval, row);
        spans::join_adjacent(&mut ranges);
        Ok(ranges.into_iter().map(|(start, end)| Span { start: start.into(), end: end.into() }).collect())
    }

    /// Returns the buckets of `index` that can have matching rows. If their condition fails, that is
    /// all of them: the filter raises the error if a row reaches it, as on an ordinary table.
    pub fn buckets(&self, index: &IndexLayout, eval: &EvalContext, row: &[Datum]) -> BucketSet {
        let (Some(condition), Some(column)) = (&self.buckets, index.bucket_key) else {
            return BucketSet::ALL;
        };
        match interrupt::catch(|| condition.evaluate(&[column], eval, row)) {
            Ok(RangeCondition::Column(_, values))
                if values.iter().all(|(start, end)| spans::is_single_value(start, end)) =>
            {
                values.iter().map(|(element, _)| bucket_of_element(element)).collect()
            }
            _ => BucketSet::ALL,
        }
    }

    /// Sets the first byte of each range that is confined to one bucket.
    pub fn move_to_buckets(
        &self,
        ranges: &mut KeyRanges,
        index: &IndexLayout,
        eval: &EvalContext,
        row: &[Datum],
    ) {
        if !index.storage().is_bucketed {
            return;
        }
        let buckets = self.buckets(index, eval, row);
        let has_several = cairn_kv::safeguard!(prune_to_first_bucket, buckets.count() > 1);
        let otherwise = buckets.first_bytes().next().filter(|_| !has_several).unwrap_or(DATA);
        for (start, end) in ranges {
            let len = index.set_bucket(start);
            end[0] = start[0];
            if len.is_none_or(|len| {
                cairn_kv::safeguard!(prune_range, *end > encoding::prefix_end(&start[..len]))
            }) {
                (start[0], end[0]) = (otherwise, otherwise);
            }
        }
    }

    /// Like [`AccessPlan::spans`], for keys that consist of `prefix` followed by `columns`.
    pub fn spans_with_prefix(
        &self,
        prefix: &[u8],
        columns: &[KeyColumn],
        eval: &EvalContext,
        row: &[Datum],
    ) -> Result<KeyRanges> {
        let mut ranges = self.separate_spans(prefix, columns, eval, row)?;
        spans::join_adjacent(&mut ranges);
        Ok(ranges)
    }

    fn separate_spans(
        &self,
        prefix: &[u8],
        columns: &[KeyColumn],
        eval: &EvalContext,
        row: &[Datum],
    ) -> Result<KeyRanges> {
        let mut base = prefix.to_vec();
        if !self.encode_prefix(columns, eval, row, &mut base)? {
            return Ok(KeyRanges::new());
        }
        if self.conditions.is_empty() {
            let end = encoding::prefix_end(&base);
            return Ok(vec![(base, end)]);
        }
        let conditions =
            interrupt::catch(|| self.conditions.iter().map(|c| c.evaluate(columns, eval, row)).collect())?;
        let mut out = KeyRanges::new();
        let max = if self.may_widen { MAX_SPANS } else { usize::MAX };
        spans::build_spans(&RangeCondition::all(conditions), self.prefix.len(), &base, max, &mut out);
        Ok(out)
    }
}

impl CompiledKeyCondition {
    fn new(condition: &KeyCondition) -> Result<CompiledKeyCondition> {
        let all =
            |items: &[KeyCondition]| items.iter().map(CompiledKeyCondition::new).collect::<Result<Vec<_>>>();
        Ok(match condition {
            KeyCondition::Compare { column, comparison, value } => {
                CompiledKeyCondition::Compare(*column, *comparison, Program::compile(value)?)
            }
            KeyCondition::OneOf { column, values } => {
                CompiledKeyCondition::OneOf(*column, Program::compile_all(values)?)
            }
            KeyCondition::OneOfArray { column, array } => {
                CompiledKeyCondition::OneOfArray(*column, Program::compile(array)?)
            }
            KeyCondition::Null { column, negated } => CompiledKeyCondition::Null(*column, *negated),
            KeyCondition::Matches { column, value, pattern } => {
                CompiledKeyCondition::Matches(*column, Program::compile(value)?, *pattern)
            }
            KeyCondition::Terms { column, value, search } => {
                CompiledKeyCondition::Terms(*column, Program::compile(value)?, *search)
            }
            KeyCondition::Spatial { .. } => CompiledKeyCondition::Spatial,
            // It excludes no key.
            KeyCondition::Nearest { .. } => CompiledKeyCondition::All(Vec::new()),
            KeyCondition::All(items) => CompiledKeyCondition::All(all(items)?),
            KeyCondition::Any(items) => CompiledKeyCondition::Any(all(items)?),
        })
    }

    /// Evaluates the operands and returns the condition as ranges of encoded values.
    fn evaluate(&self, columns: &[KeyColumn], eval: &EvalContext, row: &[Datum]) -> Result<RangeCondition> {
        let all = |items: &[CompiledKeyCondition]| {
            items.iter().map(|item| item.evaluate(columns, eval, row)).collect::<Result<Vec<_>>>()
        };
        let (column, values) = match self {
            CompiledKeyCondition::All(items) => return Ok(RangeCondition::all(all(items)?)),
            CompiledKeyCondition::Spatial => return Ok(RangeCondition::all(Vec::new())),
            CompiledKeyCondition::Any(items) => return Ok(RangeCondition::any(all(items)?)),
            CompiledKeyCondition::Compare(n, comparison, program) => {
                let value = program.eval_row_ref(eval, row)?;
                (*n, comparison_ranges(&columns[*n], *comparison, &value, program.ty().kind, eval))
            }
            CompiledKeyCondition::OneOf(n, programs) => {
                let mut values = KeyRanges::with_capacity(programs.len());
                for program in programs {
                    let value = program.eval_row_ref(eval, row)?;
                    let column = &columns[*n];
                    values.extend(comparison_ranges(column, Comparison::Eq, &value, program.ty().kind, eval));
                }
                (*n, spans::union(values))
            }
            CompiledKeyCondition::OneOfArray(n, program) => match &*program.eval_row_ref(eval, row)? {
                Datum::Array(array) => {
                    let one = |v| comparison_ranges(&columns[*n], Comparison::Eq, v, array.element, eval);
                    (*n, spans::union(array.items.iter().flat_map(one).collect()))
                }
                _ => (*n, KeyRanges::new()),
            },
            CompiledKeyCondition::Null(n, negated) => (*n, null_test_ranges(&columns[*n], *negated)),
            CompiledKeyCondition::Matches(n, program, pattern) => {
                let value = program.eval_row_ref(eval, row)?;
                (*n, pattern_ranges(&columns[*n], &value, *pattern))
            }
            CompiledKeyCondition::Terms(n, program, search) => {
                let value = program.eval_row_ref(eval, row)?;
                let search = interrupt::catch(|| Ok(TermSearch::new(&value, program.ty().kind, *search)))?;
                // The term is always the first element of the key, whichever index column it comes
                // from.
                (0, term_ranges(&[], *n, &search))
            }
        };
        Ok(RangeCondition::Column(column, values))
    }
}

/// Returns for each term of a search on index column `column` the keys that start with `prefix` and
/// the term.
fn term_ranges(prefix: &[u8], column: usize, search: &TermSearch) -> KeyRanges {
    let range = |term: &Vec<u8>| {
        let mut key = prefix.to_vec();
        put_term(&mut key, column, term);
        let end = encoding::prefix_end(&key);
        (key, end)
    };
    search.terms.iter().map(range).collect()
}

/// Returns the type in which to compare a column with a value. For a `char(n)` column this is the
/// value's type: trailing spaces are insignificant only if the value is also `char(n)`.
fn comparison_type(column: TypeKind, value: TypeKind) -> TypeKind {
    if column == TypeKind::Bpchar { value } else { column }
}

fn encode_element(column: &KeyColumn, value: &Datum, kind: TypeKind) -> Vec<u8> {
    let mut out = Vec::with_capacity(16);
    key::put_datum(&mut out, value, kind, column.descending, column.nulls_first);
    out
}

/// Returns the encoded range for `IS NULL`, or for `IS NOT NULL` if `negated`.
fn null_test_ranges(column: &KeyColumn, negated: bool) -> KeyRanges {
    let null = encode_element(column, &Datum::Null, column.kind);
    let end = encoding::prefix_end(&null);
    match (negated, column.nulls_first) {
        (false, _) => vec![(null, end)],
        (true, true) => vec![(end, vec![spans::ELEMENT_UPPER_BOUND])],
        (true, false) => vec![(Vec::new(), null)],
    }
}

/// Returns the encoded ranges of column values that satisfy `column comparison value`.
fn comparison_ranges(
    column: &KeyColumn,
    comparison: Comparison,
    value: &Datum,
    kind: TypeKind,
    eval: &EvalContext,
) -> KeyRanges {
    if value.is_null() {
        return KeyRanges::new();
    }
    let (Neighbors { floor, ceil }, comparison) = match value {
        // A `timestamptz` compared with a `timestamp` or `date` column can correspond to several
        // local times. Widen the bounds to include all of them.
        Datum::Timestamp(micros)
            if kind == TypeKind::TimestampTz
                && matches!(column.kind, TypeKind::Timestamp | TypeKind::Date) =>
        {
            let (early, late) = local_time_bounds(*micros, &eval.text.time_zone);
            let floor = neighbors(&Datum::Timestamp(late), column.kind).floor;
            let ceil = neighbors(&Datum::Timestamp(early), column.kind).ceil;
            (Neighbors { floor, ceil }, comparison.or_equal())
        }
        value => (neighbors(value, column.kind), comparison),
    };
    // Lower and upper bound in value order, each with a flag that is true if the bound is
    // inclusive.
    let (lower, upper) = match comparison {
        Comparison::Eq => (Some((ceil, true)), Some((floor, true))),
        Comparison::Lt => (None, Some((ceil, false))),
        Comparison::Le => (None, Some((floor, true))),
        Comparison::Gt => (Some((floor, false)), None),
        Comparison::Ge => (Some((ceil, true)), None),
        Comparison::Ne => {
            let mut both = comparison_ranges(column, Comparison::Lt, value, kind, eval);
            both.append(&mut comparison_ranges(column, Comparison::Gt, value, kind, eval));
            return spans::union(both);
        }
    };
    if matches!(lower, Some((None, true))) || matches!(upper, Some((None, true))) {
        return KeyRanges::new();
    }
    let kind = comparison_type(column.kind, kind);
    let edge = |edge: Option<(Option<Datum>, bool)>| {
        edge.and_then(|(value, inclusive)| Some((encode_element(column, &value?, kind), inclusive)))
    };
    // Convert to key order: a descending column swaps the bounds.
    let (first, last) =
        if column.descending { (edge(upper), edge(lower)) } else { (edge(lower), edge(upper)) };
    // A comparison is never true for NULL, so an unbounded end excludes NULLs.
    let (min, max) = null_test_ranges(column, true).remove(0);
    let start = match first {
        Some((key, true)) => key,
        Some((key, false)) => encoding::prefix_end(&key),
        None => min,
    };
    let end = match last {
        Some((key, true)) => encoding::prefix_end(&key),
        Some((key, false)) => key,
        None => max,
    };
    if start < end { vec![(start, end)] } else { KeyRanges::new() }
}

/// Returns an encoded range that contains every value matching the pattern, based on the pattern's
/// fixed prefix.
fn pattern_ranges(column: &KeyColumn, value: &Datum, pattern: Pattern) -> KeyRanges {
    let prefix = match (pattern, value) {
        (Pattern::Supported(support), _) if !value.is_null() => {
            return candidate_ranges(column, (support.candidates)(value));
        }
        (Pattern::Like, Datum::Text(value)) => like_prefix(value),
        (Pattern::Regex, Datum::Text(value)) => regex_prefix(value),
        (Pattern::Prefix, Datum::Text(value)) => value.to_string(),
        _ => return KeyRanges::new(),
    };
    // `char(n)` keys are stored without trailing spaces.
    let prefix = if column.kind == TypeKind::Bpchar { prefix.trim_end_matches(' ') } else { &prefix };
    if prefix.is_empty() {
        return null_test_ranges(column, true);
    }
    let mut start = encode_element(column, &Datum::text(prefix), TypeKind::Text);
    // Remove the string terminator.
    start.truncate(start.len() - encoding::BYTES_TERMINATOR_LEN);
    let end = encoding::prefix_end(&start);
    vec![(start, end)]
}

/// Returns the encoded ranges of the candidates that an operator has named.
fn candidate_ranges(column: &KeyColumn, candidates: Candidates) -> KeyRanges {
    let Candidates::Keys(ranges) = candidates else { return null_test_ranges(column, true) };
    let encode = |key: &String| encode_element(column, &Datum::text(key.as_str()), TypeKind::Text);
    let encoded = ranges.iter().map(|range| {
        let (first, last) = (encode(range.start()), encode(range.end()));
        let (first, last) = if column.descending { (last, first) } else { (first, last) };
        (first, encoding::prefix_end(&last))
    });
    spans::union(encoded.collect())
}
