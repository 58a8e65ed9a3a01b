//! The scan prefilter, which rejects rows before they are copied or decoded.
//!
//! In a large scan, most rows often fail a comparison between a column and a constant, or are
//! rejected by a runtime filter. Such predicates can be tested on the encoded bytes in the storage
//! buffer. A row is kept whenever the bytes are inconclusive. The surviving rows are checked
//! against the scan's conditions again, in batches ([`super::filter`]).

use std::cmp::Ordering;
use std::ops::RangeInclusive;
use std::sync::Arc;

use cairn_kv::encoding;
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_catalog::rowenc::row::{RowLayout, RowReader};
use cairn_sql_catalog::rowenc::value::decode_scaled;
use cairn_sql_expr::func::{Comparison, Kernel};
use cairn_sql_expr::{EvalContext, Program, Scalar};
use cairn_sql_types::batch::{compare_scaled, hash_number};
use cairn_sql_types::neighbors::{Neighbors, is_key_compatible, neighbors};
use cairn_sql_types::order::{compare_f64, trim_blank_bytes};
use cairn_sql_types::{Datum, Repr, Result, TypeKind};

use super::decode::{BatchDecoder, EncodedLocation};
use super::packed_column::{PackedColumn, set_positions};
use super::row_group::RowGroup;
use super::runtime_filter::{FilterStats, KeyBloomFilter, RuntimeFilter, RuntimeFilterKind, TopNBound};

/// A comparison between a scan column and a value that is the same for all rows.
pub struct ColumnComparison {
    column: usize,
    comparison: Comparison,
    value: Program,
}

/// The predicates that a scan tests on each encoded row.
#[derive(Clone, Default)]
pub struct Prefilter(Arc<[EncodedPredicate]>);

/// A test of an encoded row.
pub struct EncodedPredicate {
    /// The position of the tested column in the scan's output.
    column: usize,
    location: EncodedLocation,
    test: EncodedTest,
    stats: FilterStats,
}

enum EncodedTest {
    Compare(Comparison, EncodedOperand),
    /// A runtime filter from a hash join, on integer columns. Has the columns after the first.
    JoinKey(Arc<KeyBloomFilter>, Vec<EncodedLocation>),
    /// A runtime filter from a top-N sort.
    TopN(Arc<TopNBound>, TypeKind),
}

/// A constant in a form that can be compared with encoded column values.
enum EncodedOperand {
    Integer(i64),
    Float(f64),
    /// A `numeric` as unscaled digits and scale.
    Scaled(i64, u32),
    Text(Box<[u8]>),
    /// A `char(n)` value without its insignificant trailing spaces.
    Padded(Box<[u8]>),
}

impl ColumnComparison {
    /// Returns the comparison if `condition` has this form.
    pub fn new(condition: &Scalar) -> Result<Option<ColumnComparison>> {
        let Scalar::Call { function, args, .. } = condition else { return Ok(None) };
        let (Some(comparison), [left, right]) = (function.comparison(), args.as_slice()) else {
            return Ok(None);
        };
        let same_repr = left.ty().kind.repr() == right.ty().kind.repr();
        let is_constant =
            |side: &Scalar| side.is_row_independent() && !side.is_volatile() && !side.calls_routines();
        let (column, comparison, value) = match (column_of(left), column_of(right)) {
            (Some(column), _) if same_repr && is_constant(right) => (column, comparison, right),
            (_, Some(column)) if same_repr && is_constant(left) => (column, comparison.commuted(), left),
            _ => return Ok(None),
        };
        Ok(Some(ColumnComparison { column, comparison, value: Program::compile(value)? }))
    }

    /// Builds the predicate, or returns `None` if the comparison cannot be tested on encoded bytes.
    pub fn to_predicate(&self, decoder: &BatchDecoder, eval: &EvalContext) -> Option<EncodedPredicate> {
        let (kind, location) = decoder.locate(self.column)?;
        // Ignore evaluation errors here. The regular filter reports them.
        let value = self.value.eval_row(eval, &[]).ok().filter(|value| !value.is_null())?;
        let value = match self.comparison {
            Comparison::Eq | Comparison::Ne => Some(value).filter(|value| is_key_compatible(value, kind)),
            comparison => {
                let Neighbors { floor, ceil } = neighbors(&value, kind);
                if matches!(comparison, Comparison::Le | Comparison::Gt) { floor } else { ceil }
            }
        };
        let value = EncodedOperand::new(&value?, kind)?;
        // Only integer key elements are supported.
        if matches!(location, EncodedLocation::Key(_)) && !is_integer_type(kind) {
            return None;
        }
        Some(EncodedPredicate {
            column: self.column,
            location,
            test: EncodedTest::Compare(self.comparison, value),
            stats: FilterStats::default(),
        })
    }
}

/// Returns the column if an operand is a column reference, or a widening cast of one, which
/// preserves the order.
fn column_of(side: &Scalar) -> Option<usize> {
    match side {
        Scalar::Column { index, .. } => Some(*index),
        Scalar::Call { function, args, .. } if function.kernel == Kernel::Widen => match args.as_slice() {
            [Scalar::Column { index, .. }] => Some(*index),
            _ => None,
        },
        _ => None,
    }
}

fn is_integer_type(kind: TypeKind) -> bool {
    matches!(kind.repr(), Repr::Int2 | Repr::Int4 | Repr::Int8)
}

/// Returns true if values of this type are stored and compared as integers.
fn is_stored_as_integer(kind: TypeKind) -> bool {
    let is_time = matches!(kind.repr(), Repr::Date | Repr::Time | Repr::Timestamp | Repr::TimestampTz);
    is_time || is_integer_type(kind)
}

/// Decodes a stored integer of any width.
#[inline]
fn decode_integer(bytes: &[u8]) -> Option<i64> {
    Some(match bytes.len() {
        8 => i64::from_le_bytes(bytes.try_into().ok()?),
        4 => i32::from_le_bytes(bytes.try_into().ok()?).into(),
        2 => i16::from_le_bytes(bytes.try_into().ok()?).into(),
        _ => return None,
    })
}

impl EncodedOperand {
    fn new(value: &Datum, kind: TypeKind) -> Option<EncodedOperand> {
        Some(match (value, kind.repr()) {
            (Datum::Int2(v), _) if is_stored_as_integer(kind) => EncodedOperand::Integer((*v).into()),
            (Datum::Int4(v) | Datum::Date(v), _) if is_stored_as_integer(kind) => {
                EncodedOperand::Integer((*v).into())
            }
            (Datum::Int8(v) | Datum::Time(v) | Datum::Timestamp(v), _) if is_stored_as_integer(kind) => {
                EncodedOperand::Integer(*v)
            }
            (Datum::Float8(v), Repr::Float8) => EncodedOperand::Float(*v),
            (Datum::Numeric(v), Repr::Numeric) => {
                let (digits, scale) = v.to_scaled()?;
                EncodedOperand::Scaled(digits, scale)
            }
            (Datum::Text(v), Repr::Text) => EncodedOperand::Text(v.as_bytes().into()),
            (Datum::Text(v), Repr::Bpchar) => EncodedOperand::Padded(trim_blank_bytes(v.as_bytes()).into()),
            _ => return None,
        })
    }

    /// Returns a range that includes the digits of all values of this scale whose order relative to
    /// the operand is admitted, or `None` if the operand is not a number with digits.
    fn admitted_digits(&self, scale: u32, admits: impl Fn(Ordering) -> bool) -> Option<RangeInclusive<i128>> {
        let (digits, own_scale) = match *self {
            EncodedOperand::Integer(value) => (value, 0),
            EncodedOperand::Scaled(digits, scale) => (digits, scale),
            _ => return None,
        };
        let (product, unit) = (i128::from(digits) * 10_i128.pow(scale), 10_i128.checked_pow(own_scale)?);
        let (floor, ceil) = (product.div_euclid(unit), -(-product).div_euclid(unit));
        let (low, high) = if admits(Ordering::Equal) { (ceil, floor) } else { (floor + 1, ceil - 1) };
        let low = if admits(Ordering::Less) { i128::MIN } else { low };
        Some(low..=if admits(Ordering::Greater) { i128::MAX } else { high })
    }

    /// Compares a stored value with this operand. Returns `None` if the bytes are inconclusive.
    #[inline]
    fn compare_stored(&self, stored: &[u8]) -> Option<Ordering> {
        Some(match self {
            EncodedOperand::Integer(v) => decode_integer(stored)?.cmp(v),
            EncodedOperand::Float(v) => compare_f64(f64::from_le_bytes(stored.try_into().ok()?), *v),
            EncodedOperand::Scaled(digits, scale) => {
                compare_scaled(decode_scaled(stored)?, (*digits, *scale))
            }
            EncodedOperand::Text(v) => stored.cmp(v),
            EncodedOperand::Padded(v) => trim_blank_bytes(stored).cmp(v),
        })
    }
}

impl Prefilter {
    pub fn new(predicates: Vec<EncodedPredicate>) -> Prefilter {
        Prefilter(predicates.into())
    }

    /// Returns the rows of a cached group that may pass the tests of numbers and times. Applies no
    /// join filters.
    pub(super) fn select(&self, group: &RowGroup) -> Vec<u32> {
        let mut flags = None;
        for ActivePredicate { predicate, bound, .. } in self.0.iter().filter_map(ActivePredicate::new) {
            let Some(PackedColumn::Integers(values)) = group.column(predicate.column) else { continue };
            let range = match (&predicate.test, bound) {
                (EncodedTest::Compare(comparison, operand), _) => {
                    operand.admitted_digits(values.scale, |order| comparison.holds(order))
                }
                // NULL may sort first.
                (EncodedTest::TopN(top, _), Some(bound)) if !values.has_nulls() => {
                    bound.admitted_digits(values.scale, |order| top.admits(order))
                }
                _ => None,
            };
            if let Some(range) = range {
                values.retain_range(range, flags.get_or_insert_with(|| vec![true; group.rows]));
            }
        }
        match flags {
            Some(flags) if !flags.iter().fold(false, |any, flag| any | flag) => Vec::new(),
            Some(flags) => set_positions(flags.into_iter()),
            None => (0..group.rows as u32).collect(),
        }
    }

    /// Starts filtering one batch of rows.
    pub fn start_batch<'a>(&'a self, layout: &'a RowLayout) -> PrefilterPass<'a> {
        let predicates = self.0.iter().filter(|predicate| !predicate.stats.is_ineffective());
        let mut predicates: Vec<ActivePredicate<'_>> = predicates.filter_map(ActivePredicate::new).collect();
        // The keys are cached because other workers update the statistics meanwhile.
        predicates.sort_by_cached_key(|active| active.predicate.stats.percent_kept());
        let reads_values = predicates.iter().any(|active| active.predicate.reads_value());
        PrefilterPass { layout, predicates, reads_values }
    }
}

/// The prefilter state for one batch.
pub struct PrefilterPass<'a> {
    layout: &'a RowLayout,
    /// The predicates that are currently selective enough to be worth testing.
    predicates: Vec<ActivePredicate<'a>>,
    /// Whether any predicate reads the value. Must be false for secondary index entries, whose
    /// values are not rows.
    reads_values: bool,
}

struct ActivePredicate<'a> {
    predicate: &'a EncodedPredicate,
    /// The current bound of the top-N sort.
    bound: Option<EncodedOperand>,
    /// Number of rows tested and rejected.
    tested: usize,
    rejected: usize,
}

impl ActivePredicate<'_> {
    /// Returns `None` if a top-N filter has no usable bound yet.
    fn new(predicate: &EncodedPredicate) -> Option<ActivePredicate<'_>> {
        let last = match &predicate.test {
            EncodedTest::TopN(bound, kind) => Some(EncodedOperand::new(&bound.current()?, *kind)?),
            _ => None,
        };
        Some(ActivePredicate { predicate, bound: last, tested: 0, rejected: 0 })
    }
}

impl PrefilterPass<'_> {
    /// Returns false if the row can be rejected.
    #[inline]
    pub fn may_match(&mut self, key: &[u8], value: &[u8]) -> Result<bool> {
        if self.predicates.is_empty() {
            return Ok(true);
        }
        let row = if self.reads_values { Some(RowReader::new(self.layout, value)?) } else { None };
        Ok(self.predicates.iter_mut().all(|active| {
            let keep = active.predicate.may_match(key, row.as_ref(), active.bound.as_ref());
            active.tested += 1;
            active.rejected += usize::from(!keep);
            keep
        }))
    }
}

impl Drop for PrefilterPass<'_> {
    fn drop(&mut self) {
        self.predicates
            .iter()
            .for_each(|active| active.predicate.stats.record(active.tested, active.rejected));
    }
}

impl EncodedPredicate {
    /// Returns `None` if the filter cannot be tested on encoded bytes.
    pub fn for_runtime_filter(filter: &RuntimeFilter, decoder: &BatchDecoder) -> Option<EncodedPredicate> {
        let columns: Vec<_> =
            filter.columns.iter().map(|column| decoder.locate(*column)).collect::<Option<_>>()?;
        let (kind, location) = *columns.first()?;
        let test = match &filter.kind {
            RuntimeFilterKind::JoinKeys(keys) if columns.iter().all(|(kind, _)| is_integer_type(*kind)) => {
                EncodedTest::JoinKey(
                    Arc::clone(keys),
                    columns[1..].iter().map(|(_, location)| *location).collect(),
                )
            }
            RuntimeFilterKind::TopN(bound)
                if is_integer_type(kind) || matches!(location, EncodedLocation::Value(_)) =>
            {
                EncodedTest::TopN(Arc::clone(bound), kind)
            }
            _ => return None,
        };
        Some(EncodedPredicate { column: filter.columns[0], location, test, stats: FilterStats::default() })
    }

    fn reads_value(&self) -> bool {
        let is_value = |location: &EncodedLocation| matches!(location, EncodedLocation::Value(_));
        is_value(&self.location)
            || matches!(&self.test, EncodedTest::JoinKey(_, rest) if rest.iter().any(is_value))
    }

    #[inline]
    fn may_match(
        &self,
        key: &[u8],
        row: Option<&RowReader<'_>>,
        bound_value: Option<&EncodedOperand>,
    ) -> bool {
        let mut buffer = [0; 8];
        let Some(stored) = read_stored(self.location, key, row, &mut buffer) else { return true };
        // NULL fails every comparison and matches no join key, but it may sort first.
        let Some(stored) = stored else { return matches!(self.test, EncodedTest::TopN(..)) };
        match &self.test {
            EncodedTest::Compare(comparison, value) => {
                value.compare_stored(stored).is_none_or(|order| comparison.holds(order))
            }
            EncodedTest::JoinKey(keys, rest) => {
                let mut hash = decode_integer(stored).map(|first| hash_number(0, first));
                for location in rest {
                    hash = match read_stored(*location, key, row, &mut buffer) {
                        Some(Some(stored)) => {
                            hash.zip(decode_integer(stored)).map(|(hash, n)| hash_number(hash, n))
                        }
                        Some(None) => return false,
                        None => return true,
                    };
                }
                hash.is_none_or(|hash| keys.may_contain(hash))
            }
            EncodedTest::TopN(bound, _) => bound_value
                .and_then(|bound_value| bound_value.compare_stored(stored))
                .is_none_or(|order| bound.admits(order)),
        }
    }
}

/// Returns the stored bytes of a column, `Some(None)` for NULL, or `None` if it cannot be read
/// without decoding the row. An integer in the key is converted into `buffer`.
#[inline(always)]
fn read_stored<'a>(
    location: EncodedLocation,
    key: &[u8],
    row: Option<&'a RowReader<'_>>,
    buffer: &'a mut [u8; 8],
) -> Option<Option<&'a [u8]>> {
    match (location, row) {
        (EncodedLocation::Value(slot), Some(row)) if row.missing(slot).is_none() => row.bytes(slot).ok(),
        (EncodedLocation::Key(n), _) => {
            let mut rest = &key[PREFIX_LEN..];
            for _ in 0..n {
                encoding::skip(&mut rest).ok()?;
            }
            let Some(element) = encoding::take_i64(&mut rest).ok()? else { return Some(None) };
            *buffer = element.to_le_bytes();
            Some(Some(buffer))
        }
        _ => None,
    }
}
