//! The format of a stored row.
//!
//! A row names its columns by attribute number, as PostgreSQL's tuples do: it holds the attributes
//! 1 to `natts` that existed when it was written. Columns added later are absent and read as
//! [`ColumnDesc::missing`](crate::catalog::ColumnDesc); dropped ones are skipped. So a table's
//! columns change without rewriting its rows. Attributes of the primary key whose key encoding is
//! exact are not stored again.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | format, [`FORMAT`] |
//! | 1 | flags: 1 = there are NULLs, 2 = offsets are four bytes wide rather than two, 4 = the row tells its transaction |
//! | 2 | `natts`, little-endian |
//! | ⌈natts/8⌉, if there are NULLs | a set bit is a NULL |
//! | fixed part | every stored attribute of fixed width at its place; zeroes where NULL |
//! | offsets | for every stored attribute of variable width the end of its bytes in the rest |
//! | rest | bytes of the attributes of variable width |
//! | 4, if the row tells it | a number of the transaction that wrote it ([`crate::expr::EvalContext::xid`]) |
//!
//! A column is found by arithmetic from its attribute number, without looking at the others.

use super::key;
use super::value::{bad_row, datum_of, fixed_size, put_fixed, put_variable};
use crate::Result;
use crate::catalog::{IndexColumn, TableDesc};
use crate::types::{Datum, TypeKind};

/// Format version of a row.
pub const FORMAT: u8 = 1;

const HAS_NULLS: u8 = 1;
const WIDE: u8 = 2;
/// Rows have it since there is `xmin`.
pub const HAS_XID: u8 = 4;
/// What PostgreSQL shows for rows of which it has forgotten who wrote them.
const FROZEN: u32 = 2;
const HEADER: usize = 4;

/// Where an attribute is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Only in the key: the n-th column of the primary index.
    Key(usize),
    /// In the fixed part at this offset.
    Fixed(usize),
    /// The n-th of variable width.
    Variable(usize),
}

/// A column as [`RowReader`] finds it.
#[derive(Clone, Copy, Debug)]
pub struct Slot {
    column: usize,
    /// Attribute number less one.
    number: usize,
    place: Place,
    /// In the fixed part.
    width: usize,
}

#[derive(Clone, Debug)]
struct Attribute {
    kind: TypeKind,
    place: Place,
    /// Position in `TableDesc::columns`; `None`: dropped.
    column: Option<usize>,
}

/// How a table's rows are laid out; derived from its descriptor.
#[derive(Clone, Debug)]
pub struct RowLayout {
    /// By attribute number less one.
    attributes: Vec<Attribute>,
    /// Width of the fixed part of a row of n attributes, by n.
    fixed_width: Vec<usize>,
    /// Attributes of variable width in a row of n attributes, by n.
    variable_count: Vec<usize>,
    /// By position in `TableDesc::columns`: attribute number less one.
    attribute_of: Vec<usize>,
    /// By position: value where the row is older than the column.
    missing: Vec<Datum>,
    /// Primary key columns.
    key: Vec<KeyColumn>,
}

/// An element of an index's key.
#[derive(Clone, Copy, Debug)]
pub struct KeyColumn {
    /// Position in `TableDesc::columns`; `None`: an expression, which there are none of in primary indexes.
    pub column: Option<usize>,
    /// Its type.
    pub kind: TypeKind,
    /// DESC.
    pub descending: bool,
    /// NULLS FIRST.
    pub nulls_first: bool,
}

impl KeyColumn {
    /// An element as an index's descriptor has it.
    pub fn new(column: &IndexColumn, table: &TableDesc) -> KeyColumn {
        let IndexColumn { descending, nulls_first, .. } = *column;
        KeyColumn { column: column.column(), kind: column.ty(table).kind, descending, nulls_first }
    }

    /// Its position, where it must be a column.
    pub fn position(&self) -> usize {
        self.column.expect("the index is over columns alone")
    }
}

impl RowLayout {
    /// The layout of a table.
    pub fn new(table: &TableDesc) -> RowLayout {
        let mut key: Vec<KeyColumn> = Vec::new();
        if let Some(primary) = table.indexes.first() {
            key.extend(primary.columns.iter().map(|c| KeyColumn::new(c, table)));
        }
        let natts = (table.next_attnum - 1).max(0) as usize;
        let mut kinds: Vec<(TypeKind, Option<usize>)> = vec![(TypeKind::Bool, None); natts];
        for dropped in &table.dropped {
            kinds[dropped.attnum as usize - 1].0 = dropped.ty.kind;
        }
        let mut attribute_of = Vec::with_capacity(table.columns.len());
        for (position, column) in table.columns.iter().enumerate() {
            kinds[column.attnum as usize - 1] = (column.ty.kind, Some(position));
            attribute_of.push(column.attnum as usize - 1);
        }
        let (mut fixed, mut variable) = (0, 0);
        let (mut fixed_width, mut variable_count) = (vec![0], vec![0]);
        let mut attributes = Vec::with_capacity(natts);
        for (kind, column) in kinds {
            let in_key = column
                .and_then(|c| key.iter().position(|k| k.column == Some(c)))
                .filter(|_| key::is_exact(kind));
            let place = match (in_key, fixed_size(kind)) {
                (Some(n), _) => Place::Key(n),
                (None, Some(width)) => {
                    fixed += width;
                    Place::Fixed(fixed - width)
                }
                (None, None) => {
                    variable += 1;
                    Place::Variable(variable - 1)
                }
            };
            attributes.push(Attribute { kind, place, column });
            fixed_width.push(fixed);
            variable_count.push(variable);
        }
        let missing = table.columns.iter().map(|c| c.missing.clone().unwrap_or(Datum::Null)).collect();
        RowLayout { attributes, fixed_width, variable_count, attribute_of, missing, key }
    }

    /// Number of the table's columns.
    pub fn width(&self) -> usize {
        self.attribute_of.len()
    }

    /// The primary key's columns.
    pub fn key_columns(&self) -> &[KeyColumn] {
        &self.key
    }

    /// Where a column (by position) is stored.
    pub fn place(&self, column: usize) -> Place {
        self.attributes[self.attribute_of[column]].place
    }

    /// Finds a column, by position, for many rows.
    pub fn slot(&self, column: usize) -> Slot {
        let number = self.attribute_of[column];
        let Attribute { kind, place, .. } = self.attributes[number];
        Slot { column, number, place, width: fixed_size(kind).unwrap_or(0) }
    }

    /// Encodes a row, by position in `TableDesc::columns`, behind what `out` holds.
    pub fn encode(&self, row: &[Datum], xid: u32, out: &mut Vec<u8>) -> Result<()> {
        let start = out.len();
        let natts = self.attributes.len();
        let stored = |a: &Attribute| match a.column {
            Some(column) if !matches!(a.place, Place::Key(_)) => Some(&row[column]),
            _ => None,
        };
        let has_nulls = self.attributes.iter().any(|a| matches!(stored(a), Some(Datum::Null)));
        let fixed_width = self.fixed_width[natts];
        let variable_count = self.variable_count[natts];
        let bitmap = if has_nulls { natts.div_ceil(8) } else { 0 };
        let fixed_start = start + HEADER + bitmap;
        let offsets = fixed_start + fixed_width;
        out.extend_from_slice(&[FORMAT, HAS_XID | if has_nulls { HAS_NULLS } else { 0 }]);
        out.extend_from_slice(&(natts as u16).to_le_bytes());
        out.resize(offsets + 2 * variable_count, 0);
        let data = out.len();
        for (number, attribute) in self.attributes.iter().enumerate() {
            let datum = stored(attribute).unwrap_or(&Datum::Null);
            let null = matches!(datum, Datum::Null);
            if null && has_nulls {
                out[start + HEADER + number / 8] |= 1 << (number % 8);
            }
            match attribute.place {
                Place::Key(_) => {}
                Place::Fixed(offset) if !null => {
                    let at = fixed_start + offset;
                    put_fixed(datum, attribute.kind, out, at)?;
                }
                Place::Fixed(_) => {}
                Place::Variable(n) => {
                    if !null {
                        put_variable(datum, out)?;
                    }
                    let end = out.len() - data;
                    if end > u16::MAX as usize {
                        return self.encode_wide(row, xid, out, start);
                    }
                    let at = offsets + 2 * n;
                    out[at..at + 2].copy_from_slice(&(end as u16).to_le_bytes());
                }
            }
        }
        out.extend_from_slice(&xid.to_le_bytes());
        Ok(())
    }

    /// Encodes anew with offsets of four bytes.
    fn encode_wide(&self, row: &[Datum], xid: u32, out: &mut Vec<u8>, start: usize) -> Result<()> {
        out.truncate(start);
        let natts = self.attributes.len();
        let offsets = start + HEADER + natts.div_ceil(8) + self.fixed_width[natts];
        out.extend_from_slice(&[FORMAT, HAS_NULLS | WIDE | HAS_XID]);
        out.extend_from_slice(&(natts as u16).to_le_bytes());
        out.resize(offsets + 4 * self.variable_count[natts], 0);
        let data = out.len();
        let fixed_start = start + HEADER + natts.div_ceil(8);
        for (number, attribute) in self.attributes.iter().enumerate() {
            let datum = attribute.column.map_or(&Datum::Null, |c| &row[c]);
            let null = matches!(datum, Datum::Null);
            if null {
                out[start + HEADER + number / 8] |= 1 << (number % 8);
            }
            match attribute.place {
                Place::Key(_) => {}
                Place::Fixed(offset) => {
                    if !null {
                        put_fixed(datum, attribute.kind, out, fixed_start + offset)?;
                    }
                }
                Place::Variable(n) => {
                    if !null {
                        crate::memory::check_copy(datum.heap_size())?;
                        put_variable(datum, out)?;
                    }
                    let at = offsets + 4 * n;
                    let end = (out.len() - data) as u32;
                    out[at..at + 4].copy_from_slice(&end.to_le_bytes());
                }
            }
        }
        out.extend_from_slice(&xid.to_le_bytes());
        Ok(())
    }

    /// Encodes a row's primary key behind what `out` holds (without the index's prefix).
    pub fn encode_key(&self, row: &[Datum], out: &mut Vec<u8>) -> Result<()> {
        for k in &self.key {
            let start = out.len();
            key::put_datum(out, &row[k.position()], k.kind, k.descending, k.nulls_first);
            crate::memory::check_copy(out.len() - start)?;
        }
        Ok(())
    }

    /// Decodes a whole row, by position in `TableDesc::columns`, from its key (behind the prefix)
    /// and value.
    pub fn decode(&self, mut key: &[u8], value: &[u8], row: &mut Vec<Datum>) -> Result<()> {
        row.clear();
        let reader = RowReader::new(self, value)?;
        for column in 0..self.attribute_of.len() {
            row.push(match self.place(column) {
                Place::Key(_) => Datum::Null,
                _ => reader.datum(column)?,
            });
        }
        for k in &self.key {
            if matches!(self.place(k.position()), Place::Key(_)) {
                row[k.position()] = key::take_datum(&mut key, k.kind)?;
            } else {
                cairn_kv::encoding::skip(&mut key).map_err(key::corrupt)?;
            }
        }
        Ok(())
    }
}

/// Reads single columns of one row's value.
pub struct RowReader<'a> {
    layout: &'a RowLayout,
    value: &'a [u8],
    natts: usize,
    bitmap: Option<usize>,
    fixed: usize,
    offsets: usize,
    data: usize,
    wide: bool,
}

impl<'a> RowReader<'a> {
    /// Looks at a row's header.
    #[inline]
    pub fn new(layout: &'a RowLayout, value: &'a [u8]) -> Result<RowReader<'a>> {
        let [format, flags, low, high, ..] = *value else {
            return Err(bad_row("it is too short"));
        };
        if format != FORMAT {
            return Err(bad_row("its format version is unknown"));
        }
        let natts = u16::from_le_bytes([low, high]) as usize;
        if natts > layout.attributes.len() {
            return Err(bad_row("it has more columns than its table"));
        }
        let bitmap = (flags & HAS_NULLS != 0).then_some(HEADER);
        let fixed = HEADER + if bitmap.is_some() { natts.div_ceil(8) } else { 0 };
        let offsets = fixed + layout.fixed_width[natts];
        let wide = flags & WIDE != 0;
        let data = offsets + layout.variable_count[natts] * if wide { 4 } else { 2 };
        if data > value.len() {
            return Err(bad_row("it is too short"));
        }
        Ok(RowReader { layout, value, natts, bitmap, fixed, offsets, data, wide })
    }

    /// The bytes of a stored column; `None`: NULL. Not for columns that are only in the key, nor for those that the
    /// row is too old to have ([`RowReader::missing`]).
    #[inline]
    pub fn bytes(&self, slot: Slot) -> Result<Option<&'a [u8]>> {
        if let Some(bitmap) = self.bitmap
            && self.value[bitmap + slot.number / 8] & (1 << (slot.number % 8)) != 0
        {
            return Ok(None);
        }
        match slot.place {
            Place::Fixed(offset) => {
                let at = self.fixed + offset;
                Ok(Some(&self.value[at..at + slot.width]))
            }
            Place::Variable(n) => {
                let start = if n == 0 { 0 } else { self.offset(n - 1) };
                let end = self.offset(n);
                let bytes = self.value.get(self.data + start..self.data + end);
                bytes.map(Some).ok_or_else(|| bad_row("an offset lies outside"))
            }
            Place::Key(_) => Err(bad_row("the column is stored in the key")),
        }
    }

    /// The value of a column that this row is too old to have.
    #[inline]
    pub fn missing(&self, slot: Slot) -> Option<&'a Datum> {
        (slot.number >= self.natts).then(|| &self.layout.missing[slot.column])
    }

    /// A stored column, by position, as a datum.
    pub fn datum(&self, column: usize) -> Result<Datum> {
        let slot = self.layout.slot(column);
        if let Some(missing) = self.missing(slot) {
            return Ok(missing.clone());
        }
        match self.bytes(slot)? {
            None => Ok(Datum::Null),
            Some(bytes) => datum_of(bytes, self.layout.attributes[slot.number].kind),
        }
    }

    #[inline]
    fn offset(&self, n: usize) -> usize {
        if self.wide {
            let at = self.offsets + 4 * n;
            u32::from_le_bytes(self.value[at..at + 4].try_into().expect("four bytes")) as usize
        } else {
            let at = self.offsets + 2 * n;
            u16::from_le_bytes([self.value[at], self.value[at + 1]]) as usize
        }
    }
}

/// `xmin` of a stored row.
pub fn xid_of(value: &[u8]) -> u32 {
    match value {
        [_, flags, .., a, b, c, d] if flags & HAS_XID != 0 => u32::from_le_bytes([*a, *b, *c, *d]),
        _ => FROZEN,
    }
}
