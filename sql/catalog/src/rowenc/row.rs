//! The encoding of a stored row.
//!
//! As in a PostgreSQL tuple, columns are identified by attribute number. A row holds the attributes
//! 1 to `natts` that existed when it was written. Columns added later are absent and read as
//! [`ColumnDesc::missing`](crate::ColumnDesc), and dropped ones are skipped. Columns can therefore
//! be added and dropped without rewriting rows. Primary key attributes that can be decoded exactly
//! from the key are not stored again.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | format version, [`FORMAT`] |
//! | 1 | flags: 1 = has a NULL bitmap, 2 = offsets are 4 bytes instead of 2, 4 = has a transaction ID |
//! | 2 | `natts`, little-endian |
//! | ⌈natts/8⌉, with flag 1 | NULL bitmap; a set bit is a NULL |
//! | fixed part | each stored fixed-width attribute at a fixed offset; zeroes if NULL |
//! | offsets | for each stored variable-width attribute, its end offset in the variable part |
//! | variable part | the bytes of the variable-width attributes |
//! | 4, with flag 4 | ID of the writing transaction ([`cairn_sql_expr::EvalContext::xid`]) |
//!
//! A column's position is computed from its attribute number, without decoding other columns.

use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind};

use super::value::{bad_row, decode_datum, fixed_size, put_fixed, put_variable};
use super::{key, large_value};
use crate::{IndexColumn, TableDesc};

/// Format version of a row.
pub const FORMAT: u8 = 1;

const HAS_NULLS: u8 = 1;
const WIDE: u8 = 2;
/// Set in every row written since `xmin` was introduced.
pub const HAS_XID: u8 = 4;
/// The `xmin` of rows without a transaction ID (PostgreSQL's `FrozenTransactionId`).
const FROZEN_XID: u32 = 2;
const HEADER_BYTES: usize = 4;

/// The location of an attribute in a stored row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttributeLocation {
    /// Only in the key, as the n-th column of the primary index.
    Key(usize),
    /// In the fixed part, at this offset.
    Fixed(usize),
    /// The n-th variable-width attribute.
    Variable(usize),
}

/// The precomputed location of a column, for [`RowReader`].
#[derive(Clone, Copy, Debug)]
pub struct ColumnSlot {
    column: usize,
    /// The attribute number minus 1.
    attribute: usize,
    location: AttributeLocation,
    /// The width of a fixed-width column, otherwise 0.
    width: usize,
}

impl ColumnSlot {
    /// Returns the position in `TableDesc::columns`.
    pub fn column(self) -> usize {
        self.column
    }
}

#[derive(Clone, Debug)]
struct Attribute {
    kind: TypeKind,
    location: AttributeLocation,
    /// The position in `TableDesc::columns`, or `None` if the column was dropped.
    column: Option<usize>,
}

/// The row layout of a table, derived from its descriptor.
#[derive(Clone, Debug)]
pub struct RowLayout {
    /// Indexed by attribute number minus 1.
    attributes: Vec<Attribute>,
    /// Element n is the width of the fixed part of a row with n attributes.
    fixed_width: Vec<usize>,
    /// Element n is the number of variable-width attributes in a row with n attributes.
    variable_count: Vec<usize>,
    /// For each position in `TableDesc::columns`, the attribute number minus 1.
    attribute_of: Vec<usize>,
    /// For each column, its value in rows written before the column was added.
    missing: Vec<Datum>,
    /// Primary key columns.
    key: Vec<KeyColumn>,
}

/// An element of an index key.
#[derive(Clone, Copy, Debug)]
pub struct KeyColumn {
    /// The position in `TableDesc::columns`, or `None` for an expression. Primary indexes have no
    /// expressions.
    pub column: Option<usize>,
    pub kind: TypeKind,
    pub descending: bool,
    pub nulls_first: bool,
}

impl KeyColumn {
    pub fn new(column: &IndexColumn, table: &TableDesc) -> KeyColumn {
        let IndexColumn { descending, nulls_first, .. } = *column;
        KeyColumn { column: column.column(), kind: column.key_type(table), descending, nulls_first }
    }

    /// Returns the column's position. Panics if the element is an expression.
    pub fn position(&self) -> usize {
        self.column.expect("the index has no expressions")
    }
}

impl RowLayout {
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
                .filter(|n| key::is_exact(key[*n].kind));
            let location = match (in_key, fixed_size(kind)) {
                (Some(n), _) => AttributeLocation::Key(n),
                (None, Some(width)) => {
                    fixed += width;
                    AttributeLocation::Fixed(fixed - width)
                }
                (None, None) => {
                    variable += 1;
                    AttributeLocation::Variable(variable - 1)
                }
            };
            attributes.push(Attribute { kind, location, column });
            fixed_width.push(fixed);
            variable_count.push(variable);
        }
        let missing = table.columns.iter().map(|c| c.missing.clone().unwrap_or(Datum::Null)).collect();
        RowLayout { attributes, fixed_width, variable_count, attribute_of, missing, key }
    }

    /// Returns the number of columns in the table.
    pub fn width(&self) -> usize {
        self.attribute_of.len()
    }

    /// Returns the primary key columns.
    pub fn key_columns(&self) -> &[KeyColumn] {
        &self.key
    }

    /// Returns where the column at this position is stored.
    pub fn location(&self, column: usize) -> AttributeLocation {
        self.attributes[self.attribute_of[column]].location
    }

    /// Returns the type of the column at this position.
    pub fn kind(&self, column: usize) -> TypeKind {
        self.attributes[self.attribute_of[column]].kind
    }

    pub(super) fn attnum(&self, column: usize) -> u16 {
        self.attribute_of[column] as u16 + 1
    }

    /// Returns the position of an attribute, or `None` if it was dropped.
    pub(super) fn column_of(&self, attnum: u16) -> Option<usize> {
        self.attributes.get(usize::from(attnum).checked_sub(1)?)?.column
    }

    /// Returns what a stored column's values depend on, apart from the rows and its type: its
    /// attribute number, and its value in rows that were written before it was added.
    pub fn identity(&self, column: usize) -> (u16, &Datum) {
        (self.attnum(column), &self.missing[column])
    }

    /// Precomputes the location of a column, for reading it from many rows.
    pub fn slot(&self, column: usize) -> ColumnSlot {
        let attribute = self.attribute_of[column];
        let Attribute { kind, location, .. } = self.attributes[attribute];
        ColumnSlot { column, attribute, location, width: fixed_size(kind).unwrap_or(0) }
    }

    /// Appends the encoded value of a row, whose datums are in the order of `TableDesc::columns`.
    pub fn encode(&self, row: &[Datum], xid: u32, out: &mut Vec<u8>) -> Result<()> {
        let start = out.len();
        let natts = self.attributes.len();
        let stored = |a: &Attribute| match a.column {
            Some(column) if !matches!(a.location, AttributeLocation::Key(_)) => Some(&row[column]),
            _ => None,
        };
        let has_nulls = self.attributes.iter().any(|a| matches!(stored(a), Some(Datum::Null)));
        let fixed_width = self.fixed_width[natts];
        let variable_count = self.variable_count[natts];
        let bitmap = if has_nulls { natts.div_ceil(8) } else { 0 };
        let fixed_start = start + HEADER_BYTES + bitmap;
        let offsets = fixed_start + fixed_width;
        out.extend_from_slice(&[FORMAT, HAS_XID | if has_nulls { HAS_NULLS } else { 0 }]);
        out.extend_from_slice(&(natts as u16).to_le_bytes());
        out.resize(offsets + 2 * variable_count, 0);
        let data = out.len();
        for (number, attribute) in self.attributes.iter().enumerate() {
            let datum = stored(attribute).unwrap_or(&Datum::Null);
            let null = matches!(datum, Datum::Null);
            if null && has_nulls {
                out[start + HEADER_BYTES + number / 8] |= 1 << (number % 8);
            }
            match attribute.location {
                AttributeLocation::Key(_) => {}
                AttributeLocation::Fixed(offset) if !null => {
                    let at = fixed_start + offset;
                    put_fixed(datum, attribute.kind, out, at)?;
                }
                AttributeLocation::Fixed(_) => {}
                AttributeLocation::Variable(n) => {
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

    /// Encodes the row again from `start`, with 4-byte offsets.
    fn encode_wide(&self, row: &[Datum], xid: u32, out: &mut Vec<u8>, start: usize) -> Result<()> {
        out.truncate(start);
        let natts = self.attributes.len();
        let offsets = start + HEADER_BYTES + natts.div_ceil(8) + self.fixed_width[natts];
        out.extend_from_slice(&[FORMAT, HAS_NULLS | WIDE | HAS_XID]);
        out.extend_from_slice(&(natts as u16).to_le_bytes());
        out.resize(offsets + 4 * self.variable_count[natts], 0);
        let data = out.len();
        let fixed_start = start + HEADER_BYTES + natts.div_ceil(8);
        for (number, attribute) in self.attributes.iter().enumerate() {
            let datum = attribute.column.map_or(&Datum::Null, |c| &row[c]);
            let null = matches!(datum, Datum::Null);
            if null {
                out[start + HEADER_BYTES + number / 8] |= 1 << (number % 8);
            }
            match attribute.location {
                AttributeLocation::Key(_) => {}
                AttributeLocation::Fixed(offset) => {
                    if !null {
                        put_fixed(datum, attribute.kind, out, fixed_start + offset)?;
                    }
                }
                AttributeLocation::Variable(n) => {
                    if !null {
                        cairn_sql_types::memory::check_copy(datum.heap_size())?;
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

    /// Appends the encoded primary key of a row, without the index prefix.
    pub fn encode_key(&self, row: &[Datum], out: &mut Vec<u8>) -> Result<()> {
        for k in &self.key {
            let start = out.len();
            key::try_put_datum(out, &row[k.position()], k.kind, k.descending, k.nulls_first)?;
            cairn_sql_types::memory::check_copy(out.len() - start)?;
        }
        Ok(())
    }

    /// Decodes a complete row from its key (without the prefix) and value, in the order of
    /// `TableDesc::columns`. Fails if it has out-of-line values; see [`large_value::decode_row`].
    pub fn decode(&self, mut key: &[u8], value: &[u8], row: &mut Vec<Datum>) -> Result<()> {
        row.clear();
        let reader = RowReader::new(self, value)?;
        for column in 0..self.attribute_of.len() {
            row.push(match self.location(column) {
                AttributeLocation::Key(_) => Datum::Null,
                _ => reader.datum(column)?,
            });
        }
        for k in &self.key {
            if matches!(self.location(k.position()), AttributeLocation::Key(_)) {
                row[k.position()] = key::take_datum(&mut key, k.kind)?;
            } else {
                cairn_kv::encoding::skip(&mut key).map_err(key::corrupt)?;
            }
        }
        Ok(())
    }
}

/// Reads individual columns from a row's encoded value.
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
    /// Parses and validates the row header.
    #[inline(always)]
    pub fn new(layout: &'a RowLayout, value: &'a [u8]) -> Result<RowReader<'a>> {
        let [format, flags, low, high, ..] = *value else {
            return Err(bad_row("it is too short"));
        };
        if format != FORMAT {
            return Err(format_error(format));
        }
        let natts = u16::from_le_bytes([low, high]) as usize;
        if natts > layout.attributes.len() {
            return Err(bad_row("it has more columns than its table"));
        }
        let bitmap = (flags & HAS_NULLS != 0).then_some(HEADER_BYTES);
        let fixed = HEADER_BYTES + if bitmap.is_some() { natts.div_ceil(8) } else { 0 };
        let offsets = fixed + layout.fixed_width[natts];
        let wide = flags & WIDE != 0;
        let data = offsets + layout.variable_count[natts] * if wide { 4 } else { 2 };
        if data > value.len() {
            return Err(bad_row("it is too short"));
        }
        Ok(RowReader { layout, value, natts, bitmap, fixed, offsets, data, wide })
    }

    /// Returns the bytes of a stored column, or `None` for NULL. Must not be used for a column that
    /// is only in the key, or that was added after the row was written ([`RowReader::missing`]).
    #[inline(always)]
    pub fn bytes(&self, slot: ColumnSlot) -> Result<Option<&'a [u8]>> {
        if let Some(bitmap) = self.bitmap
            && self.value[bitmap + slot.attribute / 8] & (1 << (slot.attribute % 8)) != 0
        {
            return Ok(None);
        }
        match slot.location {
            AttributeLocation::Fixed(offset) => {
                let at = self.fixed + offset;
                Ok(Some(&self.value[at..at + slot.width]))
            }
            AttributeLocation::Variable(n) => {
                let start = if n == 0 { 0 } else { self.offset(n - 1) };
                let end = self.offset(n);
                let bytes = self.value.get(self.data + start..self.data + end);
                bytes.map(Some).ok_or_else(|| bad_row("an offset lies outside"))
            }
            AttributeLocation::Key(_) => Err(bad_row("the column is stored in the key")),
        }
    }

    /// Returns the column's default for old rows if the column was added after this row was
    /// written.
    #[inline]
    pub fn missing(&self, slot: ColumnSlot) -> Option<&'a Datum> {
        (slot.attribute >= self.natts).then(|| &self.layout.missing[slot.column])
    }

    /// Decodes the stored column at this position.
    pub fn datum(&self, column: usize) -> Result<Datum> {
        let slot = self.layout.slot(column);
        if let Some(missing) = self.missing(slot) {
            return Ok(missing.clone());
        }
        match self.bytes(slot)? {
            None => Ok(Datum::Null),
            Some(bytes) => decode_datum(bytes, self.layout.attributes[slot.attribute].kind),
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

#[cold]
fn format_error(format: u8) -> SqlError {
    match format {
        large_value::FORMAT => SqlError::new(SqlState::INTERNAL, "large values of a row were not loaded"),
        _ => bad_row("its format version is unknown"),
    }
}

/// Returns the `xmin` of a stored row.
pub fn xid_of(value: &[u8]) -> u32 {
    match value {
        [_, flags, .., a, b, c, d] if flags & HAS_XID != 0 => u32::from_le_bytes([*a, *b, *c, *d]),
        _ => FROZEN_XID,
    }
}
