//! The compact form of a column in the column cache.
//!
//! Integers, times and small numerics are stored as offsets from their minimum, in as few bytes as
//! the largest offset needs (frame of reference). Strings with few distinct values are stored as
//! positions in a dictionary. Either form can be tested, and decoded for some rows only, without
//! unpacking the rest. See Abadi et al., "Integrating Compression and Execution in Column-Oriented
//! Database Systems", SIGMOD 2006.

use std::ops::RangeInclusive;
use std::sync::Arc;

use cairn_kv::engine::RowMerge;
use cairn_sql_types::TypeKind;
use cairn_sql_types::batch::{Bitmap, Column, ColumnValues, Decimals, Strings};

/// The values of one column in a row group.
pub enum PackedColumn {
    Integers(PackedIntegers),
    /// The distinct values, possibly with a NULL, and each row's position among them.
    Dictionary(Arc<Column>, Vec<u8>),
    Plain(Arc<Column>),
}

/// Values that are integers, or numerics of one scale.
pub struct PackedIntegers {
    kind: TypeKind,
    /// The number of digits after the decimal point.
    pub scale: u32,
    /// Bounds of the values. Their difference fits in an offset.
    min: i64,
    max: i64,
    /// Arbitrary for a NULL.
    offsets: Offsets,
    nulls: Option<Bitmap>,
}

enum Offsets {
    U8(Vec<u8>),
    U16(Vec<u16>),
    U32(Vec<u32>),
    U64(Vec<u64>),
}

/// Evaluates `$body` with the offsets as a vector of their own type.
macro_rules! with_offsets {
    ($packed:expr, $offsets:ident => $body:expr) => {
        match &$packed.offsets {
            Offsets::U8($offsets) => $body,
            Offsets::U16($offsets) => $body,
            Offsets::U32($offsets) => $body,
            Offsets::U64($offsets) => $body,
        }
    };
}

impl PackedColumn {
    pub fn new(column: &Column) -> PackedColumn {
        let packed = match column.values() {
            ColumnValues::I16(values) => pack_integers(column, values, 0),
            ColumnValues::I32(values) => pack_integers(column, values, 0),
            ColumnValues::I64(values) => pack_integers(column, values, 0),
            ColumnValues::Decimal(values) if values.display_scales().is_none() => {
                pack_integers(column, values.digits(), values.scale())
            }
            ColumnValues::Text(strings) | ColumnValues::Bytea(strings) => pack_strings(column, strings),
            _ => None,
        };
        // The copy has no unused capacity.
        packed.unwrap_or_else(|| PackedColumn::Plain(Arc::new(column.clone())))
    }

    /// Returns the values of the given rows, or of all.
    pub fn unpack(&self, rows: Option<&[u32]>) -> Arc<Column> {
        match (self, rows) {
            (PackedColumn::Integers(integers), _) => Arc::new(integers.unpack(rows)),
            (PackedColumn::Dictionary(values, codes), _) => {
                Arc::new(values.gather(&pick(codes, rows, u32::from)))
            }
            (PackedColumn::Plain(column), Some(rows)) => Arc::new(column.gather(rows)),
            (PackedColumn::Plain(column), None) => Arc::clone(column),
        }
    }

    /// Returns a copy with the `changed` rows merged in. It stays packed if their values fit.
    pub fn merged(&self, changed: &Column, merge: &RowMerge) -> PackedColumn {
        let packed = match self {
            PackedColumn::Integers(integers) => integers.merged(changed, merge).map(PackedColumn::Integers),
            PackedColumn::Dictionary(values, codes) => extend_dictionary(values, changed)
                .map(|(values, added)| PackedColumn::Dictionary(values, merge.apply(codes, &added))),
            PackedColumn::Plain(_) => None,
        };
        packed.unwrap_or_else(|| {
            let mut all = Arc::unwrap_or_clone(self.unpack(None));
            let rows = merged_positions(merge, all.len(), changed.len());
            all.extend(changed);
            PackedColumn::Plain(Arc::new(all.gather(&rows)))
        })
    }

    /// Returns the approximate memory usage in bytes.
    pub fn memory(&self) -> usize {
        match self {
            PackedColumn::Integers(integers) => {
                with_offsets!(integers, offsets => size_of_val(&offsets[..]))
                    + integers.nulls.as_ref().map_or(0, |nulls| nulls.len() / 8)
            }
            PackedColumn::Dictionary(values, codes) => values.memory() + codes.len(),
            PackedColumn::Plain(column) => column.memory(),
        }
    }
}

impl PackedIntegers {
    pub fn has_nulls(&self) -> bool {
        self.nulls.is_some()
    }

    /// Clears the flag of each row whose unscaled value is outside `range`, and perhaps of NULLs.
    pub fn retain_range(&self, range: RangeInclusive<i128>, flags: &mut [bool]) {
        fn retain<T: Copy + Ord + TryFrom<i128>>(offsets: &[T], bounds: [i128; 2], flags: &mut [bool]) {
            let [low, high] =
                bounds.map(|bound| T::try_from(bound).ok().expect("it lies between two offsets"));
            for (flag, offset) in flags.iter_mut().zip(offsets) {
                *flag &= (low <= *offset) & (*offset <= high);
            }
        }
        let (min, max) = (i128::from(self.min), i128::from(self.max));
        let (low, high) = (min.max(*range.start()), max.min(*range.end()));
        if low > high {
            flags.fill(false);
        } else if (low, high) != (min, max) {
            with_offsets!(self, offsets => retain(offsets, [low - min, high - min], flags));
        }
    }

    /// Returns `None` unless every changed value has an offset of the same size.
    fn merged(&self, changed: &Column, merge: &RowMerge) -> Option<PackedIntegers> {
        fn apply<T: Clone + TryFrom<u64>>(merge: &RowMerge, base: &[T], added: &[u64]) -> Option<Vec<T>> {
            let added: Option<Vec<T>> = added.iter().map(|offset| T::try_from(*offset).ok()).collect();
            Some(merge.apply(base, &added?))
        }
        let (mut added, mut max) = (Vec::with_capacity(changed.len()), self.max);
        for row in 0..changed.len() {
            let value = match changed.values() {
                _ if changed.is_null(row) => self.min,
                ColumnValues::I16(values) => i64::from(values[row]),
                ColumnValues::I32(values) => i64::from(values[row]),
                ColumnValues::I64(values) => values[row],
                ColumnValues::Decimal(values) if values.scaled(row).1 == self.scale => values.scaled(row).0,
                _ => return None,
            };
            added.push((value >= self.min).then_some(value.abs_diff(self.min))?);
            max = max.max(value);
        }
        let offsets = match &self.offsets {
            Offsets::U8(base) => Offsets::U8(apply(merge, base, &added)?),
            Offsets::U16(base) => Offsets::U16(apply(merge, base, &added)?),
            Offsets::U32(base) => Offsets::U32(apply(merge, base, &added)?),
            Offsets::U64(base) => Offsets::U64(apply(merge, base, &added)?),
        };
        let nulls = (self.has_nulls() || changed.nulls().is_some()).then(|| {
            let rows = with_offsets!(self, base => base.len());
            let mut all = self.nulls.clone().unwrap_or_else(|| Bitmap::zeroes(rows));
            (0..changed.len()).for_each(|row| all.push(changed.is_null(row)));
            all.gather(&merged_positions(merge, rows, changed.len()))
        });
        Some(PackedIntegers { max, offsets, nulls, ..*self })
    }

    fn unpack(&self, rows: Option<&[u32]>) -> Column {
        let values = match Column::new(self.kind, 0).values() {
            ColumnValues::I16(_) => ColumnValues::I16(self.values(rows, |value| value as i16)),
            ColumnValues::I32(_) => ColumnValues::I32(self.values(rows, |value| value as i32)),
            ColumnValues::I64(_) => ColumnValues::I64(self.values(rows, std::convert::identity)),
            _ => ColumnValues::Decimal(Decimals::new(self.values(rows, std::convert::identity), self.scale)),
        };
        let nulls =
            self.nulls.as_ref().map(|nulls| rows.map_or_else(|| nulls.clone(), |rows| nulls.gather(rows)));
        Column::from_values(self.kind, values, nulls)
    }

    fn values<T>(&self, rows: Option<&[u32]>, narrow: impl Fn(i64) -> T) -> Vec<T> {
        let min = self.min;
        with_offsets!(self, offsets => pick(offsets, rows, |offset| narrow(min.wrapping_add(offset as i64))))
    }
}

/// Returns the positions whose flag is set.
pub fn set_positions(flags: impl ExactSizeIterator<Item = bool>) -> Vec<u32> {
    // This loop has no branch that depends on the data, so it has none to mispredict.
    let (mut positions, mut count) = (vec![0; flags.len()], 0);
    for (position, flag) in flags.enumerate() {
        positions[count] = position as u32;
        count += usize::from(flag);
    }
    positions.truncate(count);
    positions
}

/// Returns the position of each merged row in the concatenation of the base and the changed rows.
fn merged_positions(merge: &RowMerge, base: usize, changed: usize) -> Vec<u32> {
    let all: Vec<u32> = (0..(base + changed) as u32).collect();
    merge.apply(&all[..base], &all[base..])
}

/// Returns a dictionary that begins with `values` and has those of `changed`, with the position of
/// each of the latter. Returns `None` if it would have more than 256 values.
fn extend_dictionary(values: &Column, changed: &Column) -> Option<(Arc<Column>, Vec<u8>)> {
    let mut all = values.clone();
    all.extend(changed);
    // Positions are assigned in order of first appearance, so the old values keep theirs.
    let PackedColumn::Dictionary(extended, codes) = PackedColumn::new(&all) else { return None };
    Some((extended, codes[values.len()..].to_vec()))
}

fn pick<T: Copy, U>(values: &[T], rows: Option<&[u32]>, convert: impl Fn(T) -> U) -> Vec<U> {
    match rows {
        Some(rows) => rows.iter().map(|row| convert(values[*row as usize])).collect(),
        None => values.iter().map(|value| convert(*value)).collect(),
    }
}

fn pack_integers<T: Copy + Into<i64>>(column: &Column, values: &[T], scale: u32) -> Option<PackedColumn> {
    let present = values.iter().enumerate().filter(|(row, _)| !column.is_null(*row));
    let bounds = present.map(|(_, value)| ((*value).into(), (*value).into()));
    let (min, max): (i64, i64) = bounds.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))?;
    let offsets = values.iter().map(|value| (*value).into().clamp(min, max).abs_diff(min));
    let offsets = match max.abs_diff(min) {
        0..=0xff => Offsets::U8(offsets.map(|offset| offset as u8).collect()),
        0x100..=0xffff => Offsets::U16(offsets.map(|offset| offset as u16).collect()),
        0x1_0000..=0xffff_ffff => Offsets::U32(offsets.map(|offset| offset as u32).collect()),
        _ => Offsets::U64(offsets.collect()),
    };
    let (kind, nulls) = (column.kind(), column.nulls().cloned());
    Some(PackedColumn::Integers(PackedIntegers { kind, scale, min, max, offsets, nulls }))
}

/// Returns `None` if there are more than 256 distinct values.
fn pack_strings(column: &Column, strings: &Strings) -> Option<PackedColumn> {
    let (mut code_of, mut first_rows) = (hashbrown::HashMap::new(), Vec::new());
    let mut codes = Vec::with_capacity(strings.len());
    for row in 0..strings.len() {
        let code = *code_of.entry((!column.is_null(row)).then(|| strings.get(row))).or_insert_with(|| {
            first_rows.push(row as u32);
            first_rows.len() - 1
        });
        codes.push(u8::try_from(code).ok()?);
    }
    Some(PackedColumn::Dictionary(Arc::new(column.gather(&first_rows)), codes))
}
