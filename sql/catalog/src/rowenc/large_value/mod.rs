//! Out-of-line storage of large column values, like PostgreSQL's TOAST.
//!
//! A large value is stored as compressed chunks, and its row holds a [`Reference`]. The chunks
//! belong to that one row: the transaction that writes the row also writes and deletes them, and
//! readers load them at the row's snapshot (invariant `chunks-follow-row`).
//!
//! Chunks follow all rows in the span of the primary index, so whatever drops, copies or backs up
//! an index includes them. A chunk's key is [`rows_end`](super::key::rows_end), the row's primary
//! key, the attribute number, the value's SHA-256 digest and the chunk number. A key therefore
//! always has the same content, and an unchanged value is recognized without reading it.
//!
//! A row with references has its own format version, which [`RowReader`](super::row::RowReader)
//! rejects. A reader that is unaware of references thus fails instead of returning a wrong value.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | format version, 2 |
//! | 1 | [`HAS_XID`](super::row::HAS_XID), because the row still ends with its transaction ID |
//! | 2 | number of references, little-endian |
//! | 42 each | attribute number (2), length (4) and CRC-32C (4), little-endian; digest (32) |
//! | the rest | the *inline part*: an ordinary row in which those attributes are NULL |

mod read;
mod write;

use bytes::Bytes;
use cairn_kv::encoding::{self, Direction};
use cairn_sql_types::{Repr, Result, TypeKind};

pub use self::read::{
    decode_chunk, decode_columns, decode_inline, decode_row, decode_with, has_chunks, load, value_length,
};
pub use self::write::LargeValue;
use super::key::{PREFIX_LEN, ROWS_END};
use super::row::RowLayout;
use super::value::{bad_row, fixed_size};

/// Format version of a row with references.
pub(super) const FORMAT: u8 = 2;
const REFERENCE_BYTES: usize = 42;

/// Uncompressed size of each chunk but a value's last. Part of the stored format.
const CHUNK_BYTES: usize = 256 << 10;

/// The first byte of a chunk. Neither is the format version of a row.
const UNCOMPRESSED: u8 = 0x80;
const LZ4: u8 = 0x81;

/// Identifies an out-of-line value within its row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference {
    attnum: u16,
    length: u32,
    /// Verified on each read, for which the digest is too slow.
    checksum: u32,
    digest: [u8; 32],
}

/// A stored row of either format.
#[derive(Clone, Copy)]
pub struct StoredRow<'a> {
    references: &'a [u8],
    /// An ordinary row in which the out-of-line values are NULL.
    pub inline: &'a [u8],
}

/// Returns whether a stored row has out-of-line values.
#[inline]
pub fn has_references(row: &[u8]) -> bool {
    row.first() == Some(&FORMAT)
}

/// Returns whether a key of a primary index, with its prefix, is that of a chunk and not a row.
pub fn is_chunk_key(key: &[u8]) -> bool {
    key.get(PREFIX_LEN) == Some(&ROWS_END)
}

/// Returns whether values of a type can be stored out of line. Composite values cannot: they
/// contain type OIDs, which a restore renumbers one key at a time.
pub fn is_eligible(kind: TypeKind) -> bool {
    fixed_size(kind).is_none() && kind.element().unwrap_or(kind).repr() != Repr::Record
}

impl<'a> StoredRow<'a> {
    /// Splits a stored row. Fails with XX001 if its references are truncated.
    #[inline]
    pub fn new(row: &'a [u8]) -> Result<StoredRow<'a>> {
        let [FORMAT, _, low, high, rest @ ..] = row else {
            return Ok(StoredRow { references: &[], inline: row });
        };
        let bytes = usize::from(u16::from_le_bytes([*low, *high])) * REFERENCE_BYTES;
        let (references, inline) = rest.split_at_checked(bytes).ok_or_else(|| bad_row("it is too short"))?;
        Ok(StoredRow { references, inline })
    }

    /// Returns all references, including those of dropped columns.
    pub fn references(self) -> impl Iterator<Item = Reference> + 'a {
        self.references.chunks_exact(REFERENCE_BYTES).map(Reference::decode)
    }

    /// Returns the references of the columns that still exist, each with its column's position.
    pub fn columns(self, layout: &'a RowLayout) -> impl Iterator<Item = (usize, Reference)> + 'a {
        self.references().filter_map(|reference| Some((layout.column_of(reference.attnum)?, reference)))
    }
}

impl Reference {
    /// Returns the size of the value before compression.
    pub fn bytes(&self) -> usize {
        self.length as usize
    }

    /// Returns the keys of the value's chunks in order. `row_key` includes the index prefix.
    pub fn chunk_keys(&self, row_key: &[u8]) -> impl Iterator<Item = Bytes> + use<> {
        let mut prefix = [&row_key[..PREFIX_LEN], &[ROWS_END], &row_key[PREFIX_LEN..]].concat();
        encoding::put_i64(&mut prefix, self.attnum.into(), Direction::Asc);
        encoding::put_bytes(&mut prefix, &self.digest, Direction::Asc);
        (0..self.bytes().div_ceil(CHUNK_BYTES)).map(move |number| {
            let mut key = prefix.clone();
            encoding::put_i64(&mut key, number as i64, Direction::Asc);
            key.into()
        })
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.attnum.to_le_bytes());
        out.extend_from_slice(&self.length.to_le_bytes());
        out.extend_from_slice(&self.checksum.to_le_bytes());
        out.extend_from_slice(&self.digest);
    }

    fn decode(bytes: &[u8]) -> Reference {
        let word = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
        Reference {
            attnum: u16::from_le_bytes([bytes[0], bytes[1]]),
            length: word(2),
            checksum: word(6),
            digest: bytes[10..].try_into().expect("the digest ends the reference"),
        }
    }
}
