//! The keys of a vector index (`docs/design/vector-index.md`).
//!
//! They have the form of an inverted index's keys. The first byte of the term selects one of three
//! areas. Statements write only pending entries. A bucketed index has all areas in each bucket.
//!
//! | Area | Rest of the term | After the term | Value |
//! |---|---|---|---|
//! | Pending entry | | primary key, fingerprint of the vector | empty |
//! | Segment header | segment ID | | its size |
//! | Segment block | segment ID, block number | | centroids or postings |

use bytes::Bytes;
use cairn_kv::encoding;
use cairn_sql_types::{Datum, Result, SqlError, SqlState};
use cairn_txn::Scan;

use super::key::{IndexPrefix, PREFIX_LEN, corrupt};
use super::layout::put_term;

const PENDING: u8 = 0;
const HEADER: u8 = 1;
const BLOCK: u8 = 2;

/// A decoded key of a vector index.
#[derive(Clone, Copy, Debug)]
pub enum VectorKey<'a> {
    /// A row that may not be in any segment yet.
    Pending {
        fingerprint: u32,
        primary_key: &'a [u8],
    },
    Header {
        segment: u64,
    },
    Block {
        segment: u64,
        number: u32,
    },
}

impl<'a> VectorKey<'a> {
    pub fn encode(self, prefix: IndexPrefix) -> Bytes {
        let mut key = prefix.to_vec();
        match self {
            VectorKey::Pending { fingerprint, primary_key } => {
                put_term(&mut key, PENDING.into(), &[]);
                key.extend_from_slice(primary_key);
                key.extend_from_slice(&fingerprint.to_be_bytes());
            }
            VectorKey::Header { segment } => put_term(&mut key, HEADER.into(), &segment.to_be_bytes()),
            VectorKey::Block { segment, number } => {
                put_term(
                    &mut key,
                    BLOCK.into(),
                    &[&segment.to_be_bytes()[..], &number.to_be_bytes()].concat(),
                );
            }
        }
        key.into()
    }

    /// Decodes a complete key, including its index prefix.
    pub fn decode(key: &'a [u8]) -> Result<VectorKey<'a>> {
        let mut rest = &key[PREFIX_LEN..];
        let term = encoding::take_bytes(&mut rest).map_err(corrupt)?.unwrap_or_default();
        let number = |bytes: &[u8]| bytes.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte));
        Ok(match (term.first().copied(), term.len()) {
            (Some(PENDING), 1) if rest.len() > 4 => {
                let (primary_key, fingerprint) = rest.split_at(rest.len() - 4);
                VectorKey::Pending { fingerprint: number(fingerprint) as u32, primary_key }
            }
            (Some(HEADER), 9) => VectorKey::Header { segment: number(&term[1..]) },
            (Some(BLOCK), 13) => {
                VectorKey::Block { segment: number(&term[1..9]), number: number(&term[9..]) as u32 }
            }
            _ => return Err(SqlError::new(SqlState::DATA_CORRUPTED, "malformed key in a vector index")),
        })
    }
}

/// Returns the span of the pending entries.
pub fn pending_span(prefix: IndexPrefix) -> Scan {
    area_span(prefix, PENDING)
}

/// Returns the span of the segment headers.
pub fn header_span(prefix: IndexPrefix) -> Scan {
    area_span(prefix, HEADER)
}

fn area_span(prefix: IndexPrefix, area: u8) -> Scan {
    let [start, end] = [area, area + 1].map(|area| {
        let mut key = prefix.to_vec();
        put_term(&mut key, area.into(), &[]);
        Bytes::from(key)
    });
    Scan { start, end, reverse: false }
}

/// Hashes a vector, a bit string or NULL, to tell whether an entry still describes its row. The
/// result is stored and must never change.
pub fn fingerprint(value: &Datum) -> u32 {
    let mix = |hash: u64, word: u64| (hash.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let hash = match value {
        Datum::Vector(vector) => vector
            .elements()
            .map(|(index, value)| ((index as u64) << 32) | u64::from(value.to_bits()))
            .fold(1, mix),
        Datum::Bits(bits) => bits.bytes.iter().map(|byte| u64::from(*byte)).fold(1, mix),
        _ => 0,
    };
    (mix(hash, 0) >> 32) as u32
}
