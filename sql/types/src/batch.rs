//! Columnar batches, the unit of data that executor operators exchange.
//!
//! A [`Column`] stores values of one type in a typed vector, with a NULL bitmap. A [`Batch`] has
//! columns of equal length and an optional selection vector that lists the rows that passed a
//! filter. A batch without a selection vector is called dense.

use std::cmp::Ordering;
use std::hash::Hasher;
use std::sync::Arc;

use crate::numeric::{Numeric, hash_scaled};
use crate::order::{StableHasher, trim_blank_bytes};
use crate::{Datum, Repr, TypeKind, compare, hash_into, interrupt, text_repr};

mod decimals;

pub use decimals::{Decimals, compare_scaled};

/// Number of rows in a full batch.
pub const BATCH_ROWS: usize = 1024;

/// Size at which a batch is complete even with fewer rows. Single values can be megabytes long.
pub const BATCH_BYTES: usize = 4 << 20;

/// A bit vector with one bit per row.
#[derive(Clone, Debug, Default)]
pub struct Bitmap {
    words: Vec<u64>,
    len: usize,
}

impl Bitmap {
    /// Creates a bitmap of `len` clear bits.
    pub fn zeroes(len: usize) -> Bitmap {
        Bitmap { words: vec![0; len.div_ceil(64)], len }
    }

    #[inline]
    pub fn get(&self, i: usize) -> bool {
        debug_assert!(i < self.len);
        self.words[i / 64] >> (i % 64) & 1 == 1
    }

    #[inline]
    pub fn set(&mut self, i: usize) {
        debug_assert!(i < self.len);
        self.words[i / 64] |= 1 << (i % 64);
    }

    #[inline]
    pub fn push(&mut self, bit: bool) {
        if self.len.is_multiple_of(64) {
            self.words.push(0);
        }
        self.len += 1;
        if bit {
            self.set(self.len - 1);
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns true if any bit is set.
    pub fn any(&self) -> bool {
        self.words.iter().any(|w| *w != 0)
    }

    /// Returns the bits at `rows`.
    #[must_use]
    pub fn gather(&self, rows: &[u32]) -> Bitmap {
        let word =
            |rows: &[u32]| rows.iter().rfold(0, |word, row| word << 1 | u64::from(self.get(*row as usize)));
        Bitmap { words: rows.chunks(64).map(word).collect(), len: rows.len() }
    }

    /// Returns the bitwise OR of two bitmaps of equal length. `None` stands for all zeroes.
    pub fn union(a: Option<&Bitmap>, b: Option<&Bitmap>) -> Option<Bitmap> {
        match (a, b) {
            (None, None) => None,
            (Some(x), None) | (None, Some(x)) => Some(x.clone()),
            (Some(x), Some(y)) => {
                Some(Bitmap { words: x.words.iter().zip(&y.words).map(|(p, q)| p | q).collect(), len: x.len })
            }
        }
    }
}

/// A list of byte strings stored in one buffer.
#[derive(Clone, Debug)]
pub struct Strings {
    /// The end offset of each string, preceded by a 0.
    ends: Vec<usize>,
    bytes: Vec<u8>,
}

impl Default for Strings {
    fn default() -> Strings {
        Strings { ends: vec![0], bytes: Vec::new() }
    }
}

impl Strings {
    #[inline]
    pub fn get(&self, i: usize) -> &[u8] {
        &self.bytes[self.ends[i]..self.ends[i + 1]]
    }

    #[inline]
    pub fn push(&mut self, value: &[u8]) {
        if value.len() > self.bytes.capacity() - self.bytes.len() {
            interrupt::reserve(value.len().max(self.bytes.len()));
        }
        self.bytes.extend_from_slice(value);
        self.ends.push(self.bytes.len());
    }

    fn gather(&self, rows: &[u32]) -> Strings {
        /// Copying this many bytes at once is much cheaper than a copy of variable length.
        const SHORT: usize = 16;
        let (mut ends, mut total) = (Vec::with_capacity(rows.len() + 1), 0);
        ends.push(0);
        ends.extend(rows.iter().map(|row| {
            total += self.ends[*row as usize + 1] - self.ends[*row as usize];
            total
        }));
        interrupt::reserve(total);
        let mut bytes = Vec::with_capacity(total + SHORT);
        // A dictionary is so short that many of its strings lie near its end.
        let padded = (self.bytes.len() < rows.len()).then(|| [&self.bytes[..], &[0; SHORT]].concat());
        let source = padded.as_ref().unwrap_or(&self.bytes);
        for (row, end) in rows.iter().zip(&ends[1..]) {
            let (rest, len) = (&source[self.ends[*row as usize]..], end - bytes.len());
            match rest.first_chunk::<SHORT>() {
                Some(chunk) if len <= SHORT => {
                    bytes.extend_from_slice(chunk);
                    bytes.truncate(*end);
                }
                _ => {
                    interrupt::checkpoint();
                    bytes.extend_from_slice(&rest[..len]);
                }
            }
        }
        Strings { ends, bytes }
    }

    fn extend(&mut self, other: &Strings) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&other.bytes);
        self.ends.extend(other.ends[1..].iter().map(|end| start + end));
    }

    /// Returns true if every string is valid UTF-8. Validates the whole buffer at once, because
    /// most strings are short.
    fn is_utf8(&self) -> bool {
        let text = std::str::from_utf8(&self.bytes);
        text.is_ok_and(|text| self.ends.iter().all(|end| text.is_char_boundary(*end)))
    }

    pub fn len(&self) -> usize {
        self.ends.len() - 1
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The values of a column. The value at a NULL position is arbitrary.
#[derive(Clone, Debug)]
pub enum ColumnValues {
    /// bool
    Bool(Vec<bool>),
    /// int2
    I16(Vec<i16>),
    /// int4, date
    I32(Vec<i32>),
    /// int8, time, timestamp, timestamptz, enums
    I64(Vec<i64>),
    /// oid and the reg* types
    U32(Vec<u32>),
    /// float4
    F32(Vec<f32>),
    /// float8
    F64(Vec<f64>),
    /// uuid
    Uuid(Vec<[u8; 16]>),
    /// Character types (UTF-8).
    Text(Strings),
    /// bytea
    Bytea(Strings),
    /// numeric, as long as all values fit in 64 bits at a common scale.
    Decimal(Decimals),
    /// Everything else.
    Any(Vec<Datum>),
}

impl ColumnValues {
    fn new(kind: TypeKind, capacity: usize) -> ColumnValues {
        match kind.repr() {
            Repr::Bool => ColumnValues::Bool(Vec::with_capacity(capacity)),
            Repr::Int2 => ColumnValues::I16(Vec::with_capacity(capacity)),
            Repr::Int4 | Repr::Date => ColumnValues::I32(Vec::with_capacity(capacity)),
            Repr::Int8 | Repr::Time | Repr::Timestamp | Repr::TimestampTz | Repr::Enum => {
                ColumnValues::I64(Vec::with_capacity(capacity))
            }
            Repr::Oid => ColumnValues::U32(Vec::with_capacity(capacity)),
            Repr::Float4 => ColumnValues::F32(Vec::with_capacity(capacity)),
            Repr::Float8 => ColumnValues::F64(Vec::with_capacity(capacity)),
            Repr::Uuid => ColumnValues::Uuid(Vec::with_capacity(capacity)),
            text_repr!() => ColumnValues::Text(Strings::default()),
            Repr::Bytea => ColumnValues::Bytea(Strings::default()),
            Repr::Numeric => ColumnValues::Decimal(Decimals::with_capacity(capacity)),
            _ => ColumnValues::Any(Vec::with_capacity(capacity)),
        }
    }

    fn len(&self) -> usize {
        match self {
            ColumnValues::Bool(v) => v.len(),
            ColumnValues::I16(v) => v.len(),
            ColumnValues::I32(v) => v.len(),
            ColumnValues::I64(v) => v.len(),
            ColumnValues::U32(v) => v.len(),
            ColumnValues::F32(v) => v.len(),
            ColumnValues::F64(v) => v.len(),
            ColumnValues::Uuid(v) => v.len(),
            ColumnValues::Text(v) | ColumnValues::Bytea(v) => v.len(),
            ColumnValues::Decimal(v) => v.len(),
            ColumnValues::Any(v) => v.len(),
        }
    }
}

/// A vector of values of one type, with a NULL bitmap. It is built by appending to it.
#[derive(Clone, Debug)]
pub struct Column {
    kind: TypeKind,
    values: ColumnValues,
    /// A set bit marks a NULL. `None` if the column has no NULLs.
    nulls: Option<Bitmap>,
}

impl Column {
    pub fn new(kind: TypeKind, capacity: usize) -> Column {
        Column { kind, values: ColumnValues::new(kind, capacity), nulls: None }
    }

    /// Creates a column from values and a NULL bitmap of the same length.
    pub fn from_values(kind: TypeKind, values: ColumnValues, nulls: Option<Bitmap>) -> Column {
        assert!(nulls.as_ref().is_none_or(|n| n.len() == values.len()), "one null bit for each value");
        Column { kind, values, nulls: nulls.filter(Bitmap::any) }
    }

    pub fn from_datums<'a>(kind: TypeKind, data: impl IntoIterator<Item = &'a Datum>) -> Column {
        let data = data.into_iter();
        let mut column = Column::new(kind, data.size_hint().0);
        data.for_each(|d| column.push(d));
        column
    }

    /// Creates a column with `len` copies of `value`.
    pub fn repeat(kind: TypeKind, value: &Datum, len: usize) -> Column {
        let mut column = Column::new(kind, len);
        for _ in 0..len {
            column.push(value);
        }
        column
    }

    pub fn kind(&self) -> TypeKind {
        self.kind
    }

    /// Changes the column's type to another type with the same representation.
    #[must_use]
    pub fn relabel(mut self, kind: TypeKind) -> Column {
        if self.kind == kind {
            return self;
        }
        if std::mem::discriminant(&ColumnValues::new(kind, 0)) == std::mem::discriminant(&self.values) {
            self.kind = kind;
            return self;
        }
        let data: Vec<Datum> = (0..self.len()).map(|i| self.get(i)).collect();
        Column::from_datums(kind, &data)
    }

    pub fn len(&self) -> usize {
        self.values.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn values(&self) -> &ColumnValues {
        &self.values
    }

    /// Returns the NULL bitmap, or `None` if there are no NULLs.
    pub fn nulls(&self) -> Option<&Bitmap> {
        self.nulls.as_ref()
    }

    #[inline]
    pub fn is_null(&self, i: usize) -> bool {
        self.nulls.as_ref().is_some_and(|n| n.get(i))
    }

    /// Returns row `i` as a datum.
    pub fn get(&self, i: usize) -> Datum {
        if self.is_null(i) {
            return Datum::Null;
        }
        match &self.values {
            ColumnValues::Bool(v) => Datum::Bool(v[i]),
            ColumnValues::I16(v) => Datum::Int2(v[i]),
            ColumnValues::I32(v) if self.kind.repr() == Repr::Date => Datum::Date(v[i]),
            ColumnValues::I32(v) => Datum::Int4(v[i]),
            ColumnValues::I64(v) => match self.kind.repr() {
                Repr::Int8 => Datum::Int8(v[i]),
                Repr::Time => Datum::Time(v[i]),
                Repr::Enum => Datum::Enum(v[i]),
                _ => Datum::Timestamp(v[i]),
            },
            ColumnValues::U32(v) => Datum::Oid(v[i]),
            ColumnValues::F32(v) => Datum::Float4(v[i]),
            ColumnValues::F64(v) => Datum::Float8(v[i]),
            ColumnValues::Uuid(v) => Datum::Uuid(v[i]),
            ColumnValues::Text(v) => {
                Datum::text(std::str::from_utf8(v.get(i)).expect("text columns hold UTF-8"))
            }
            ColumnValues::Bytea(v) => {
                interrupt::checkpoint();
                Datum::Bytea(v.get(i).into())
            }
            ColumnValues::Decimal(v) => Datum::numeric(v.get(i)),
            ColumnValues::Any(v) => v[i].clone(),
        }
    }

    /// Converts the values to the generic representation, which can hold any datum.
    fn as_any(&mut self) -> &mut Vec<Datum> {
        if !matches!(self.values, ColumnValues::Any(_)) {
            self.values = ColumnValues::Any((0..self.len()).map(|i| self.get(i)).collect());
        }
        let ColumnValues::Any(v) = &mut self.values else { unreachable!("the values were converted above") };
        v
    }

    pub fn push_null(&mut self) {
        let len = self.len();
        self.nulls.get_or_insert_with(|| Bitmap::zeroes(len)).push(true);
        match &mut self.values {
            ColumnValues::Bool(v) => v.push(false),
            ColumnValues::I16(v) => v.push(0),
            ColumnValues::I32(v) => v.push(0),
            ColumnValues::I64(v) => v.push(0),
            ColumnValues::U32(v) => v.push(0),
            ColumnValues::F32(v) => v.push(0.0),
            ColumnValues::F64(v) => v.push(0.0),
            ColumnValues::Uuid(v) => v.push([0; 16]),
            ColumnValues::Text(v) | ColumnValues::Bytea(v) => v.push(b""),
            ColumnValues::Decimal(v) => v.push_null(),
            ColumnValues::Any(v) => v.push(Datum::Null),
        }
    }

    #[inline]
    fn push_not_null_bit(&mut self) {
        if let Some(nulls) = &mut self.nulls {
            nulls.push(false);
        }
    }

    /// Appends a datum of the column's type, or NULL.
    #[inline]
    pub fn push(&mut self, value: &Datum) {
        match (&mut self.values, value) {
            (_, Datum::Null) => return self.push_null(),
            (ColumnValues::Bool(v), Datum::Bool(d)) => v.push(*d),
            (ColumnValues::I16(v), Datum::Int2(d)) => v.push(*d),
            (ColumnValues::I32(v), Datum::Int4(d) | Datum::Date(d)) => v.push(*d),
            (
                ColumnValues::I64(v),
                Datum::Int8(d) | Datum::Time(d) | Datum::Timestamp(d) | Datum::Enum(d),
            ) => {
                v.push(*d);
            }
            (ColumnValues::U32(v), Datum::Oid(d)) => v.push(*d),
            (ColumnValues::F32(v), Datum::Float4(d)) => v.push(*d),
            (ColumnValues::F64(v), Datum::Float8(d)) => v.push(*d),
            (ColumnValues::Uuid(v), Datum::Uuid(d)) => v.push(*d),
            (ColumnValues::Text(v), Datum::Text(d)) => v.push(d.as_bytes()),
            (ColumnValues::Bytea(v), Datum::Bytea(d)) => v.push(d),
            (ColumnValues::Decimal(v), Datum::Numeric(d)) => {
                if !d.to_scaled().is_some_and(|(digits, scale)| v.push(digits, scale)) {
                    self.as_any().push(value.clone());
                }
            }
            (ColumnValues::Any(v), d) => v.push(d.clone()),
            (_, d) => panic!("a column of {:?} cannot hold {d:?}", self.kind),
        }
        self.push_not_null_bit();
    }

    /// Appends a value to a bool column.
    pub fn push_bool(&mut self, value: bool) {
        let ColumnValues::Bool(v) = &mut self.values else { panic!("not a bool column") };
        v.push(value);
        self.push_not_null_bit();
    }

    /// Appends a value to an int2 column.
    pub fn push_i16(&mut self, value: i16) {
        let ColumnValues::I16(v) = &mut self.values else { panic!("not an int2 column") };
        v.push(value);
        self.push_not_null_bit();
    }

    /// Appends a value to an int4 or date column.
    #[inline]
    pub fn push_i32(&mut self, value: i32) {
        let ColumnValues::I32(v) = &mut self.values else { panic!("not an int4 column") };
        v.push(value);
        self.push_not_null_bit();
    }

    /// Appends a value to an int8, time, timestamp or enum column.
    #[inline]
    pub fn push_i64(&mut self, value: i64) {
        let ColumnValues::I64(v) = &mut self.values else { panic!("not an int8 column") };
        v.push(value);
        self.push_not_null_bit();
    }

    /// Appends a value to a float8 column.
    pub fn push_f64(&mut self, value: f64) {
        let ColumnValues::F64(v) = &mut self.values else { panic!("not a float8 column") };
        v.push(value);
        self.push_not_null_bit();
    }

    /// Appends a value to a text column.
    #[inline]
    pub fn push_str(&mut self, value: &str) {
        let ColumnValues::Text(v) = &mut self.values else { panic!("not a text column") };
        v.push(value.as_bytes());
        self.push_not_null_bit();
    }

    /// Appends bytes to a text column without validating them. The caller must call
    /// [`Column::is_valid_utf8`] afterwards.
    #[inline]
    pub fn push_unchecked(&mut self, value: &[u8]) {
        let ColumnValues::Text(v) = &mut self.values else { panic!("not a text column") };
        v.push(value);
        self.push_not_null_bit();
    }

    /// Returns true if all values appended with [`Column::push_unchecked`] are valid UTF-8.
    #[must_use]
    pub fn is_valid_utf8(&self) -> bool {
        !matches!(&self.values, ColumnValues::Text(v) if !v.is_utf8())
    }

    /// Appends a value to a bytea column.
    pub fn push_bytes(&mut self, value: &[u8]) {
        let ColumnValues::Bytea(v) = &mut self.values else { panic!("not a bytea column") };
        v.push(value);
        self.push_not_null_bit();
    }

    /// Appends `digits × 10^-scale` to a numeric column.
    #[inline]
    pub fn push_decimal(&mut self, digits: i64, scale: u32) {
        let pushed = match &mut self.values {
            ColumnValues::Decimal(v) => v.push(digits, scale),
            _ => false,
        };
        if !pushed {
            self.as_any().push(Datum::numeric(Numeric::from_scaled(digits, scale)));
        }
        self.push_not_null_bit();
    }

    /// Appends row `i` of another column of the same type.
    pub fn push_from(&mut self, other: &Column, i: usize) {
        if other.is_null(i) {
            return self.push_null();
        }
        match (&mut self.values, &other.values) {
            (ColumnValues::Bool(v), ColumnValues::Bool(o)) => v.push(o[i]),
            (ColumnValues::I16(v), ColumnValues::I16(o)) => v.push(o[i]),
            (ColumnValues::I32(v), ColumnValues::I32(o)) => v.push(o[i]),
            (ColumnValues::I64(v), ColumnValues::I64(o)) => v.push(o[i]),
            (ColumnValues::U32(v), ColumnValues::U32(o)) => v.push(o[i]),
            (ColumnValues::F32(v), ColumnValues::F32(o)) => v.push(o[i]),
            (ColumnValues::F64(v), ColumnValues::F64(o)) => v.push(o[i]),
            (ColumnValues::Uuid(v), ColumnValues::Uuid(o)) => v.push(o[i]),
            (ColumnValues::Text(v), ColumnValues::Text(o))
            | (ColumnValues::Bytea(v), ColumnValues::Bytea(o)) => v.push(o.get(i)),
            (ColumnValues::Decimal(_), ColumnValues::Decimal(o)) => {
                let (digits, scale) = o.scaled(i);
                return self.push_decimal(digits, scale);
            }
            _ => return self.push(&other.get(i)),
        }
        self.push_not_null_bit();
    }

    /// Returns a column with the given rows, in the given order.
    #[must_use]
    pub fn gather(&self, rows: &[u32]) -> Column {
        fn pick<T: Copy>(v: &[T], rows: &[u32]) -> Vec<T> {
            rows.iter().map(|r| v[*r as usize]).collect()
        }
        let values = match &self.values {
            ColumnValues::Bool(v) => ColumnValues::Bool(pick(v, rows)),
            ColumnValues::I16(v) => ColumnValues::I16(pick(v, rows)),
            ColumnValues::I32(v) => ColumnValues::I32(pick(v, rows)),
            ColumnValues::I64(v) => ColumnValues::I64(pick(v, rows)),
            ColumnValues::U32(v) => ColumnValues::U32(pick(v, rows)),
            ColumnValues::F32(v) => ColumnValues::F32(pick(v, rows)),
            ColumnValues::F64(v) => ColumnValues::F64(pick(v, rows)),
            ColumnValues::Uuid(v) => ColumnValues::Uuid(pick(v, rows)),
            ColumnValues::Text(v) => ColumnValues::Text(v.gather(rows)),
            ColumnValues::Bytea(v) => ColumnValues::Bytea(v.gather(rows)),
            ColumnValues::Decimal(v) => ColumnValues::Decimal(v.gather(rows)),
            ColumnValues::Any(v) => ColumnValues::Any(rows.iter().map(|r| v[*r as usize].clone()).collect()),
        };
        let nulls = self.nulls.as_ref().map(|nulls| nulls.gather(rows));
        Column::from_values(self.kind, values, nulls)
    }

    /// Appends all rows of another column of the same type.
    pub fn extend(&mut self, other: &Column) {
        let before = self.len();
        match (&mut self.values, &other.values) {
            (ColumnValues::Bool(v), ColumnValues::Bool(o)) => v.extend_from_slice(o),
            (ColumnValues::I16(v), ColumnValues::I16(o)) => v.extend_from_slice(o),
            (ColumnValues::I32(v), ColumnValues::I32(o)) => v.extend_from_slice(o),
            (ColumnValues::I64(v), ColumnValues::I64(o)) => v.extend_from_slice(o),
            (ColumnValues::U32(v), ColumnValues::U32(o)) => v.extend_from_slice(o),
            (ColumnValues::F32(v), ColumnValues::F32(o)) => v.extend_from_slice(o),
            (ColumnValues::F64(v), ColumnValues::F64(o)) => v.extend_from_slice(o),
            (ColumnValues::Uuid(v), ColumnValues::Uuid(o)) => v.extend_from_slice(o),
            (ColumnValues::Text(v), ColumnValues::Text(o))
            | (ColumnValues::Bytea(v), ColumnValues::Bytea(o)) => v.extend(o),
            (ColumnValues::Decimal(v), ColumnValues::Decimal(o)) if v.has_compatible_scale(o) => v.extend(o),
            _ => return (0..other.len()).for_each(|i| self.push_from(other, i)),
        }
        if self.nulls.is_some() || other.nulls.is_some() {
            let nulls = self.nulls.get_or_insert_with(|| Bitmap::zeroes(before));
            (0..other.len()).for_each(|i| nulls.push(other.is_null(i)));
        }
    }

    /// Compares row `i` with row `j` of another column of the same type. NULLs are equal to each
    /// other and sort last.
    pub fn compare_rows(&self, i: usize, other: &Column, j: usize) -> Ordering {
        match (self.is_null(i), other.is_null(j)) {
            (true, true) => return Ordering::Equal,
            (true, false) => return Ordering::Greater,
            (false, true) => return Ordering::Less,
            (false, false) => {}
        }
        match (&self.values, &other.values) {
            (ColumnValues::I32(a), ColumnValues::I32(b)) => a[i].cmp(&b[j]),
            (ColumnValues::I64(a), ColumnValues::I64(b)) => a[i].cmp(&b[j]),
            (ColumnValues::Text(a), ColumnValues::Text(b)) if self.kind.repr() == Repr::Bpchar => {
                trim_blank_bytes(a.get(i)).cmp(trim_blank_bytes(b.get(j)))
            }
            (ColumnValues::Text(a), ColumnValues::Text(b))
                if !matches!(self.kind.repr(), Repr::FoldedText | Repr::CanonicalText) =>
            {
                a.get(i).cmp(b.get(j))
            }
            (ColumnValues::Decimal(a), ColumnValues::Decimal(b)) => a.compare(i, b, j),
            (ColumnValues::Bytea(a), ColumnValues::Bytea(b)) => a.get(i).cmp(b.get(j)),
            (ColumnValues::Text(a), ColumnValues::Text(b)) => match self.kind.collator() {
                Some(collator) => collator.compare(a.get(i), b.get(j)),
                None => compare(&self.get(i), &other.get(j), self.kind),
            },
            // The binder has checked the fields of named types, where the query sorts by them.
            _ if matches!(self.kind, TypeKind::Record | TypeKind::RecordArray) => {
                crate::compare_in_query(&self.get(i), &other.get(j), self.kind)
            }
            _ => compare(&self.get(i), &other.get(j), self.kind),
        }
    }

    /// For a column of a collated type, returns a `bytea` column that has the same order.
    pub fn sort_keys(&self) -> Option<Column> {
        let (collator, ColumnValues::Text(strings)) = (self.kind.collator()?, &self.values) else {
            return None;
        };
        let mut keys = Strings::default();
        (0..self.len()).for_each(|i| keys.push(&collator.key(strings.get(i))));
        Some(Column { kind: TypeKind::Bytea, values: ColumnValues::Bytea(keys), nulls: self.nulls.clone() })
    }

    /// Like [`Column::rows_equal`], but checks records like [`crate::is_equal_in_query`].
    #[inline]
    pub fn rows_match(&self, i: usize, other: &Column, j: usize) -> bool {
        match self.values {
            ColumnValues::Any(_) => crate::is_equal_in_query(&self.get(i), &other.get(j), self.kind),
            _ => self.rows_equal(i, other, j),
        }
    }

    /// Returns whether [`Column::compare_rows`] finds two rows equal.
    #[inline]
    pub fn rows_equal(&self, i: usize, other: &Column, j: usize) -> bool {
        match (&self.values, &other.values) {
            _ if self.is_null(i) || other.is_null(j) => self.is_null(i) == other.is_null(j),
            (ColumnValues::I32(a), ColumnValues::I32(b)) => a[i] == b[j],
            (ColumnValues::I64(a), ColumnValues::I64(b)) => a[i] == b[j],
            (ColumnValues::Text(a), ColumnValues::Text(b)) if a.get(i) == b.get(j) => true,
            _ => self.compare_rows(i, other, j).is_eq(),
        }
    }

    /// Mixes the hash of every row into `hashes`, which must start as zeroes for the first column.
    pub fn hash_rows(&self, hashes: &mut [u64]) {
        fn numbers<T: Copy + Into<i64>>(values: &[T], hashes: &mut [u64]) {
            for (value, hash) in values.iter().zip(hashes) {
                *hash = hash_number(*hash, (*value).into());
            }
        }
        assert_eq!(hashes.len(), self.len(), "one hash for each row");
        match &self.values {
            ColumnValues::I16(v) if self.nulls.is_none() => return numbers(v, hashes),
            ColumnValues::I32(v) if self.nulls.is_none() => return numbers(v, hashes),
            ColumnValues::I64(v) if self.nulls.is_none() => return numbers(v, hashes),
            _ => {}
        }
        let repr = self.kind.repr();
        for (i, hash) in hashes.iter_mut().enumerate() {
            let mut hasher = StableHasher::default();
            hasher.write_u64(*hash);
            match &self.values {
                _ if self.is_null(i) => hash_into(&Datum::Null, self.kind, &mut hasher),
                ColumnValues::I16(v) => hasher.write_i64(v[i].into()),
                ColumnValues::I32(v) => hasher.write_i64(v[i].into()),
                ColumnValues::I64(v) => hasher.write_i64(v[i]),
                ColumnValues::Text(v) if repr != Repr::FoldedText => {
                    let text = v.get(i);
                    hasher.write(if repr == Repr::Bpchar { trim_blank_bytes(text) } else { text });
                    hasher.write_u8(0);
                }
                ColumnValues::Decimal(v) => hash_scaled(v.digits()[i], v.scale().into(), &mut hasher),
                _ => hash_into(&self.get(i), self.kind, &mut hasher),
            }
            *hash = hasher.finish();
        }
    }

    /// Returns true if the values have variable size.
    pub fn is_variable_width(&self) -> bool {
        matches!(self.values, ColumnValues::Text(_) | ColumnValues::Bytea(_) | ColumnValues::Any(_))
    }

    /// Returns the size of the variable-length part of row `i`.
    pub fn heap_size(&self, i: usize) -> usize {
        match &self.values {
            ColumnValues::Text(v) | ColumnValues::Bytea(v) => v.get(i).len(),
            ColumnValues::Any(v) => v[i].heap_size(),
            _ => 0,
        }
    }

    /// Returns the bytes of text or bytea that a copy of the column would allocate.
    pub fn string_bytes(&self) -> usize {
        match &self.values {
            ColumnValues::Text(v) | ColumnValues::Bytea(v) => v.bytes.len(),
            _ => 0,
        }
    }

    /// Returns the approximate memory usage in bytes.
    pub fn memory(&self) -> usize {
        let values = match &self.values {
            ColumnValues::Bool(v) => v.len(),
            ColumnValues::I16(v) => v.len() * 2,
            ColumnValues::I32(v) => v.len() * 4,
            ColumnValues::U32(v) => v.len() * 4,
            ColumnValues::F32(v) => v.len() * 4,
            ColumnValues::I64(v) => v.len() * 8,
            ColumnValues::F64(v) => v.len() * 8,
            ColumnValues::Uuid(v) => v.len() * 16,
            ColumnValues::Text(v) | ColumnValues::Bytea(v) => v.bytes.len() + v.ends.len() * 8,
            ColumnValues::Decimal(v) => v.len() * 8 + v.display_scales().map_or(0, <[u8]>::len),
            ColumnValues::Any(v) => v.iter().map(|d| d.heap_size() + std::mem::size_of::<Datum>()).sum(),
        };
        values + self.nulls.as_ref().map_or(0, |n| n.len() / 8)
    }
}

/// Mixes an integer into the hash of its row, as [`Column::hash_rows`] does.
#[inline]
pub fn hash_number(hash: u64, value: i64) -> u64 {
    let mut hasher = StableHasher::default();
    hasher.write_u64(hash);
    hasher.write_i64(value);
    hasher.finish()
}

/// Columns of equal length with an optional selection vector.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// Shared between batches when an operator passes a column through.
    pub columns: Vec<Arc<Column>>,
    /// The number of physical rows. Stored separately because there may be no columns.
    pub rows: usize,
    /// The selected physical rows in ascending order. `None` selects all.
    pub selection: Option<Vec<u32>>,
}

impl Batch {
    /// Creates a dense batch.
    pub fn new(columns: Vec<Arc<Column>>, rows: usize) -> Batch {
        debug_assert!(columns.iter().all(|c| c.len() == rows));
        Batch { columns, rows, selection: None }
    }

    /// Creates a dense batch from rows of datums.
    pub fn from_rows<'a>(kinds: &[TypeKind], rows: impl IntoIterator<Item = &'a [Datum]>) -> Batch {
        let mut columns: Vec<Column> = kinds.iter().map(|k| Column::new(*k, BATCH_ROWS)).collect();
        let mut count = 0;
        for row in rows {
            for (column, value) in columns.iter_mut().zip(row) {
                column.push(value);
            }
            count += 1;
        }
        Batch::new(columns.into_iter().map(Arc::new).collect(), count)
    }

    /// Returns the number of selected rows.
    pub fn len(&self) -> usize {
        self.selection.as_ref().map_or(self.rows, Vec::len)
    }

    /// Returns true if no row is selected.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the physical position of the `i`-th selected row.
    #[inline]
    pub fn physical(&self, i: usize) -> usize {
        self.selection.as_ref().map_or(i, |s| s[i] as usize)
    }

    /// Returns the `i`-th selected row as datums.
    pub fn row(&self, i: usize) -> Vec<Datum> {
        let at = self.physical(i);
        self.columns.iter().map(|c| c.get(at)).collect()
    }

    /// Returns a dense batch with only the selected rows.
    #[must_use]
    pub fn compact(self) -> Batch {
        match self.selection {
            None => self,
            // The selection is strictly ascending, so one of full length selects every row.
            Some(rows) if rows.len() == self.rows => Batch { selection: None, ..self },
            Some(rows) => Batch {
                columns: self.columns.iter().map(|c| Arc::new(c.gather(&rows))).collect(),
                rows: rows.len(),
                selection: None,
            },
        }
    }

    /// Returns the approximate memory usage in bytes.
    pub fn memory(&self) -> usize {
        self.columns.iter().map(|c| c.memory()).sum::<usize>()
            + self.selection.as_ref().map_or(0, |s| s.len() * 4)
    }
}
