//! What a scan leaves out at the first look.
//!
//! Most rows of a large scan often fail a comparison of a column with a value, or have a key that a join does not want. A
//! row's bytes show that where they lie, and then it is neither copied nor taken apart. What they do not show stays, and
//! what stays is held against the conditions once more, many rows at a time ([`super::sieve`]).

use std::cmp::Ordering;
use std::sync::Arc;

use cairn_kv::encoding;

use super::decode::{Decoder, Found};
use super::wanted::{Edge, Keys, Tally, Wanted, What};
use crate::Result;
use crate::batch::{compare_scaled, hash_number};
use crate::expr::{EvalContext, Program, Scalar};
use crate::func::{Comparison, Kernel};
use crate::storage::key::PREFIX_LEN;
use crate::storage::row::{RowLayout, RowReader};
use crate::storage::value::scaled_of;
use crate::types::neighbors::{Neighbors, is_own, neighbors};
use crate::types::order::{compare_f64, trim_blank_bytes};
use crate::types::{Datum, Repr, TypeKind};

/// A comparison of a scan's column with a value that all rows have in common.
pub struct Compared {
    column: usize,
    comparison: Comparison,
    value: Program,
}

/// What is looked at in each row.
#[derive(Clone, Default)]
pub struct Glance(Arc<[Look]>);

struct Look {
    place: Found,
    test: Test,
    tally: Tally,
}

enum Test {
    Compare(Comparison, Value),
    /// The hash of an integer is among these.
    Key(Arc<Keys>),
    /// It may be among the first ones of an order.
    First(Arc<Edge>, TypeKind),
}

/// A value as columns are compared with it.
enum Value {
    Integer(i64),
    Float(f64),
    /// Digits and scale.
    Scaled(i64, u32),
    Text(Box<[u8]>),
    /// Without the blanks at its end, which do not count.
    Padded(Box<[u8]>),
}

impl Compared {
    /// The comparison that a condition is, if it is one.
    pub fn new(condition: &Scalar) -> Result<Option<Compared>> {
        let Scalar::Call { function, args, .. } = condition else { return Ok(None) };
        let (Some(comparison), [left, right]) = (function.comparison(), args.as_slice()) else {
            return Ok(None);
        };
        let are_alike = left.ty().kind.repr() == right.ty().kind.repr();
        let is_shared =
            |side: &Scalar| side.is_row_independent() && !side.is_volatile() && !side.calls_routines();
        let (column, comparison, value) = match (column_of(left), column_of(right)) {
            (Some(column), _) if are_alike && is_shared(right) => (column, comparison, right),
            (_, Some(column)) if are_alike && is_shared(left) => (column, comparison.commuted(), left),
            _ => return Ok(None),
        };
        Ok(Some(Compared { column, comparison, value: Program::compile(value)? }))
    }

    /// `None`: a row's bytes do not tell.
    fn look(&self, decoder: &Decoder, eval: &EvalContext) -> Option<Look> {
        let (kind, place) = decoder.find(self.column)?;
        // If that fails, it is for the condition to say so.
        let value = self.value.eval_row(eval, &[]).ok().filter(|value| !value.is_null())?;
        let value = match self.comparison {
            Comparison::Eq | Comparison::Ne => Some(value).filter(|value| is_own(value, kind)),
            comparison => {
                let Neighbors { floor, ceil } = neighbors(&value, kind);
                if matches!(comparison, Comparison::Le | Comparison::Gt) { floor } else { ceil }
            }
        };
        let value = Value::new(&value?, kind)?;
        // Of keys only integers are read.
        if matches!(place, Found::Key(_)) && !is_whole(kind) {
            return None;
        }
        Some(Look { place, test: Test::Compare(self.comparison, value), tally: Tally::default() })
    }
}

/// The column that a side of a comparison is, by itself or as a wider type, which keeps the order.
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

fn is_whole(kind: TypeKind) -> bool {
    matches!(kind.repr(), Repr::Int2 | Repr::Int4 | Repr::Int8)
}

/// Whether values are stored, and compared, as integers.
fn is_integer(kind: TypeKind) -> bool {
    let is_time = matches!(kind.repr(), Repr::Date | Repr::Time | Repr::Timestamp | Repr::TimestampTz);
    is_time || is_whole(kind)
}

/// An integer of any width.
#[inline]
fn integer(bytes: &[u8]) -> Option<i64> {
    Some(match bytes.len() {
        8 => i64::from_le_bytes(bytes.try_into().ok()?),
        4 => i32::from_le_bytes(bytes.try_into().ok()?).into(),
        2 => i16::from_le_bytes(bytes.try_into().ok()?).into(),
        _ => return None,
    })
}

impl Value {
    fn new(value: &Datum, kind: TypeKind) -> Option<Value> {
        Some(match (value, kind.repr()) {
            (Datum::Int2(v), _) if is_integer(kind) => Value::Integer((*v).into()),
            (Datum::Int4(v) | Datum::Date(v), _) if is_integer(kind) => Value::Integer((*v).into()),
            (Datum::Int8(v) | Datum::Time(v) | Datum::Timestamp(v), _) if is_integer(kind) => {
                Value::Integer(*v)
            }
            (Datum::Float8(v), Repr::Float8) => Value::Float(*v),
            (Datum::Numeric(v), Repr::Numeric) => {
                let (digits, scale) = v.to_scaled()?;
                Value::Scaled(digits, scale)
            }
            (Datum::Text(v), Repr::Text) => Value::Text(v.as_bytes().into()),
            (Datum::Text(v), Repr::Bpchar) => Value::Padded(trim_blank_bytes(v.as_bytes()).into()),
            _ => return None,
        })
    }

    /// How a stored value compares with this one; `None`: its bytes do not tell.
    #[inline]
    fn compared_to(&self, stored: &[u8]) -> Option<Ordering> {
        Some(match self {
            Value::Integer(v) => integer(stored)?.cmp(v),
            Value::Float(v) => compare_f64(f64::from_le_bytes(stored.try_into().ok()?), *v),
            Value::Scaled(digits, scale) => compare_scaled(scaled_of(stored)?, (*digits, *scale)),
            Value::Text(v) => stored.cmp(v),
            Value::Padded(v) => trim_blank_bytes(stored).cmp(v),
        })
    }
}

impl Glance {
    /// For the first of a scan's conditions that are comparisons, and for what joins and sorts want where all are: nobody is told
    /// less of errors in the others. What is looked at of `wanted` goes from there.
    pub fn new<'a>(
        mut conditions: impl Iterator<Item = Option<&'a Compared>>,
        wanted: &mut Vec<Wanted>,
        first: &[Wanted],
        decoder: &Decoder,
        eval: &EvalContext,
    ) -> Glance {
        let mut looks = Vec::new();
        let is_told = conditions.all(|condition| {
            let look = condition.and_then(|condition| condition.look(decoder, eval));
            let is_told = look.is_some();
            looks.extend(look);
            is_told
        });
        if is_told {
            let look = |wanted: &Wanted| {
                let [column] = wanted.columns[..] else { return None };
                let (kind, place) = decoder.find(column)?;
                let test = match &wanted.what {
                    What::Keys(keys) if is_whole(kind) => Test::Key(Arc::clone(keys)),
                    What::First(edge) if is_whole(kind) || matches!(place, Found::Value(_)) => {
                        Test::First(Arc::clone(edge), kind)
                    }
                    _ => return None,
                };
                Some(Look { place, test, tally: Tally::default() })
            };
            wanted.retain(|wanted| {
                let look = look(wanted);
                let stays = look.is_none();
                looks.extend(look);
                stays
            });
            looks.extend(first.iter().filter_map(look));
        }
        Glance(looks.into())
    }

    /// Begins with some rows.
    pub fn begin<'a>(&'a self, layout: &'a RowLayout) -> Glancing<'a> {
        let looks = self.0.iter().filter(|look| !look.tally.is_idle());
        let looks: Vec<Looking<'_>> = looks.filter_map(Looking::new).collect();
        let reads_values = looks.iter().any(|looking| matches!(looking.look.place, Found::Value(_)));
        Glancing { layout, looks, reads_values }
    }
}

/// A glance at some rows.
pub struct Glancing<'a> {
    layout: &'a RowLayout,
    /// Those that are worth it.
    looks: Vec<Looking<'a>>,
    /// Entries of secondary indexes have none that are rows.
    reads_values: bool,
}

struct Looking<'a> {
    look: &'a Look,
    /// Where the edge of the first rows stands now.
    last: Option<Value>,
    /// How many rows it has seen, and how many of them it has left out.
    seen: usize,
    left_out: usize,
}

impl Looking<'_> {
    /// `None`: there is nothing to tell rows by yet.
    fn new(look: &Look) -> Option<Looking<'_>> {
        let last = match &look.test {
            Test::First(edge, kind) => Some(Value::new(&edge.last()?, *kind)?),
            _ => None,
        };
        Some(Looking { look, last, seen: 0, left_out: 0 })
    }
}

impl Glancing<'_> {
    /// Whether a row may be wanted.
    #[inline]
    pub fn may_keep(&mut self, key: &[u8], value: &[u8]) -> Result<bool> {
        if self.looks.is_empty() {
            return Ok(true);
        }
        let row = if self.reads_values { Some(RowReader::new(self.layout, value)?) } else { None };
        Ok(self.looks.iter_mut().all(|looking| {
            let stays = looking.look.may_keep(key, row.as_ref(), looking.last.as_ref());
            looking.seen += 1;
            looking.left_out += usize::from(!stays);
            stays
        }))
    }
}

impl Drop for Glancing<'_> {
    fn drop(&mut self) {
        self.looks.iter().for_each(|looking| looking.look.tally.add(looking.seen, looking.left_out));
    }
}

impl Look {
    #[inline]
    fn may_keep(&self, key: &[u8], row: Option<&RowReader<'_>>, last: Option<&Value>) -> bool {
        let of_key;
        let stored: Option<&[u8]> = match (self.place, row) {
            (Found::Value(slot), Some(row)) if row.missing(slot).is_none() => match row.bytes(slot) {
                Ok(stored) => stored,
                Err(_) => return true,
            },
            (Found::Key(n), _) => {
                let mut rest = &key[PREFIX_LEN..];
                let is_whole = (0..n).all(|_| encoding::skip(&mut rest).is_ok());
                match encoding::take_i64(&mut rest) {
                    Ok(element) if is_whole => {
                        of_key = element.map(i64::to_le_bytes);
                        of_key.as_ref().map(|bytes| &bytes[..])
                    }
                    _ => return true,
                }
            }
            _ => return true,
        };
        // Nothing is true of NULL, but it may come first.
        let Some(stored) = stored else { return matches!(self.test, Test::First(..)) };
        match &self.test {
            Test::Compare(comparison, value) => {
                value.compared_to(stored).is_none_or(|order| comparison.holds(order))
            }
            Test::Key(keys) => integer(stored).is_none_or(|key| keys.may_have(hash_number(0, key))),
            Test::First(edge, _) => {
                last.and_then(|last| last.compared_to(stored)).is_none_or(|order| edge.may_be_before(order))
            }
        }
    }
}
