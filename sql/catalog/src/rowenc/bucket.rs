//! Buckets: the key layout of distributed tables ([`crate::descriptor::distribution`]).
//!
//! A hash of the distribution column assigns each row to one of [`BUCKETS`] buckets. The keys of a
//! *bucketed* index begin with the number of their bucket in place of [`DATA`], before the index's
//! OID. A bucket is thus one span of the key space, with a part of every bucketed index. The shard
//! that owns it has the rows and index entries of the same values in all tables, including those
//! that are created later (invariant `bucket-follows-key`).
//!
//! The bucket of a key is a function of the rest of that key. Index entries and large values
//! therefore refer to a row by its primary key alone, as in other tables.

use std::ops::Range;

use bytes::Bytes;
use cairn_kv::{boxed, encoding};
use cairn_sql_parser::ast::ExclusionOp;
use cairn_sql_types::{Oid, Result};
use cairn_txn::{Read, Scan, Txn};

use super::DATA;
use super::key::{IndexPrefix, PREFIX_LEN, index_end, index_prefix, rows_end};
use crate::descriptor::tablespace::{TABLESPACE_BYTES, key_byte};
use crate::{IndexColumn, IndexDesc, TableDesc};

/// The number of buckets. Part of the stored format.
pub const BUCKETS: u8 = 128;

/// The first key bytes of the buckets, in order.
pub const BUCKET_BYTES: Range<u8> = 0x40..0x40 + BUCKETS;

/// How the keys of a bucketed index determine their bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketRule {
    /// The key element at this position is the distribution column.
    Element(usize),
    /// The key is a hidden row id, which contains the bucket ([`row_id_in_bucket`]).
    RowId,
    /// The key lacks the distribution column, and is in the bucket of the row that it ends with.
    Row,
    /// All keys are in this bucket, which is that of the table's schema.
    Fixed(u8),
    /// All keys start with the byte of the tablespace with this number, in place of a bucket.
    Tablespace(u8),
}

/// A set of buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketSet(u128);

/// Identifies all keys of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexStorage {
    pub id: Oid,
    /// Whether its keys start with a bucket or tablespace instead of [`DATA`].
    pub is_bucketed: bool,
    /// Set if it has a part in only this bucket, and not in each.
    pub only_bucket: Option<u8>,
    /// The number of its tablespace. Only `pg_default` has buckets.
    pub tablespace: u8,
}

impl TableDesc {
    /// Returns the rule of one of the table's indexes, or `None` if it is not bucketed.
    ///
    /// An index that enforces a constraint is bucketed only if conflicting rows agree in the
    /// distribution column.
    pub fn bucket_rule(&self, index: &IndexDesc) -> Option<BucketRule> {
        if self.tablespace != 0 {
            return Some(BucketRule::Tablespace(self.tablespace));
        }
        let Some(column) = self.distribution_column() else {
            return self.schema_bucket().map(BucketRule::Fixed);
        };
        let is_primary = index.id == self.indexes[0].id;
        let mut equal = index.columns.iter().take_while(|part| part.exclusion_op == ExclusionOp::Equal);
        match equal.position(|part| part.column() == Some(column)) {
            _ if index.is_inverted() => self.buckets_inverted_indexes.then_some(BucketRule::Row),
            Some(position) => Some(BucketRule::Element(position)),
            None if is_primary => (!index.primary_key).then_some(BucketRule::RowId),
            None => (!index.unique && index.deferred_key.is_none()).then_some(BucketRule::Row),
        }
    }

    /// Returns the distribution column as it is hashed for the entries of an index. Returns `None`
    /// unless the column's present value determines their bucket.
    pub fn bucket_column(&self, index: &IndexDesc) -> Option<IndexColumn> {
        match self.bucket_rule(index)? {
            BucketRule::Element(position) => Some(index.columns[position].clone()),
            BucketRule::Row => self.bucket_column(&self.indexes[0]),
            // The index includes the column if row ids follow its changes.
            BucketRule::RowId => index.included.first().copied().map(IndexColumn::new),
            BucketRule::Fixed(_) | BucketRule::Tablespace(_) => None,
        }
    }

    /// Returns the storage of one of the table's indexes.
    pub fn storage_of(&self, index: &IndexDesc) -> IndexStorage {
        IndexStorage::new(index.id, self.bucket_rule(index))
    }

    /// Returns the storage of each index, starting with the primary index.
    pub fn index_storage(&self) -> impl Iterator<Item = IndexStorage> {
        self.indexes.iter().map(|index| self.storage_of(index))
    }

    /// Returns the storage of the primary index, which must exist.
    pub fn row_storage(&self) -> IndexStorage {
        self.storage_of(&self.indexes[0])
    }
}

impl BucketSet {
    pub const ALL: BucketSet = BucketSet(u128::MAX);

    /// Returns the buckets whose bits are not set in `bits`.
    pub fn all_except(bits: u128) -> BucketSet {
        BucketSet(!bits)
    }

    pub fn count(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Returns the first key byte of each bucket, in ascending order.
    pub fn first_bytes(self) -> impl Iterator<Item = u8> {
        BUCKET_BYTES.filter(move |first| (self.0 >> (first - BUCKET_BYTES.start)) & 1 == 1)
    }
}

impl FromIterator<u8> for BucketSet {
    fn from_iter<I: IntoIterator<Item = u8>>(buckets: I) -> BucketSet {
        BucketSet(buckets.into_iter().fold(0, |set, bucket| set | (1_u128 << bucket)))
    }
}

impl BucketRule {
    /// Like [`BucketRule::bucket`], but returns the first key byte.
    #[inline]
    pub fn first_byte(self, elements: &[u8]) -> Option<(u8, usize)> {
        match self {
            BucketRule::Tablespace(number) => Some((key_byte(number), 0)),
            _ => self.bucket(elements).map(|(bucket, len)| (BUCKET_BYTES.start + bucket, len)),
        }
    }

    /// Returns the bucket of all keys that start with `elements`, and the length of the part that
    /// determines it. Returns `None` if there are too few elements, and for [`BucketRule::Row`].
    pub fn bucket(self, elements: &[u8]) -> Option<(u8, usize)> {
        let mut rest = elements;
        let bucket = match self {
            BucketRule::Element(position) => {
                (0..position).try_for_each(|_| encoding::skip(&mut rest)).ok()?;
                let element = rest;
                encoding::skip(&mut rest).ok()?;
                bucket_of_element(&element[..element.len() - rest.len()])
            }
            BucketRule::RowId => encoding::take_i64(&mut rest).ok()??.rem_euclid(BUCKETS.into()) as u8,
            BucketRule::Row | BucketRule::Tablespace(_) => return None,
            BucketRule::Fixed(bucket) => bucket,
        };
        Some((bucket, elements.len() - rest.len()))
    }
}

/// Returns the bucket of a value, given as one key element of either direction. Values that are
/// equal as keys, such as integers of different widths or 1.0 and 1.00, have the same bucket.
///
/// This is Fibonacci hashing (Knuth, TAOCP vol. 3, 6.4), which spreads consecutive integers more
/// evenly than a random function would. Other types are first reduced by CRC-32C. Part of the
/// stored format.
pub fn bucket_of_element(element: &[u8]) -> u8 {
    let number = match encoding::take_i64(&mut &element[..]) {
        Ok(value) => value.unwrap_or(0) as u64,
        // A descending element is the complement of the ascending one.
        Err(_) if element[0] >= 0x80 => {
            crc32c::crc32c(&element.iter().map(|byte| !byte).collect::<Vec<u8>>()).into()
        }
        Err(_) => crc32c::crc32c(element).into(),
    };
    (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - BUCKETS.ilog2())) as u8
}

/// Returns the hidden row id of a row in `bucket`. `number` is unique to the row.
pub fn row_id_in_bucket(number: u64, bucket: u8) -> u64 {
    number * u64::from(BUCKETS) + u64::from(bucket)
}

/// Returns a copy of a key or span bound that starts with the byte `first`.
pub fn with_first_byte(key: &[u8], first: u8) -> Bytes {
    [&[first], &key[1..]].concat().into()
}

/// Returns the index to which a stored key belongs.
pub fn index_of(key: &[u8]) -> Option<Oid> {
    let [first, id @ ..] = *key.first_chunk::<PREFIX_LEN>()?;
    (first == DATA || TABLESPACE_BYTES.contains(&first) || BUCKET_BYTES.contains(&first))
        .then(|| Oid::from_be_bytes(id))
}

/// Returns whether any of `spans` has a key. The parts of an index take one request per shard.
#[boxed]
pub async fn has_any_key(txn: &mut Txn, spans: Vec<(Bytes, Bytes)>) -> Result<bool> {
    let scans: Vec<(Scan, u32)> =
        spans.into_iter().map(|(start, end)| (Scan { start, end, reverse: false }, 1)).collect();
    if scans.len() > 1 && txn.should_prefetch() {
        txn.prefetch_spans(&scans, 1, Read::PLAIN).await?;
    }
    let mut found = false;
    for (mut scan, _) in scans {
        while !found {
            let mut stop = |_: &[u8], _: &[u8]| {
                found = true;
                false
            };
            let Some(resume) = txn.scan(&scan, &mut stop).await? else { break };
            scan.start = resume;
        }
    }
    Ok(found)
}

impl IndexStorage {
    /// Describes an index with the given rule, or one that is not bucketed for `None`.
    pub fn new(id: Oid, rule: Option<BucketRule>) -> IndexStorage {
        let only_bucket = if let Some(BucketRule::Fixed(bucket)) = rule { Some(bucket) } else { None };
        let tablespace = if let Some(BucketRule::Tablespace(number)) = rule { number } else { 0 };
        IndexStorage { id, is_bucketed: rule.is_some(), only_bucket, tablespace }
    }

    /// Describes an index with a part in each bucket.
    pub fn in_all_buckets(id: Oid) -> IndexStorage {
        IndexStorage::new(id, Some(BucketRule::Row))
    }

    /// Describes an index that is not bucketed.
    pub fn plain(id: Oid) -> IndexStorage {
        IndexStorage::new(id, None)
    }

    /// Returns the first bytes of the index's keys.
    pub fn first_bytes(self) -> Range<u8> {
        match self.only_bucket.map(|bucket| BUCKET_BYTES.start + bucket) {
            Some(first) => first..first + 1,
            None if self.is_bucketed && self.tablespace == 0 => BUCKET_BYTES,
            None => key_byte(self.tablespace)..key_byte(self.tablespace) + 1,
        }
    }

    /// Returns the prefix of the keys that start with the byte `first`.
    pub fn prefix(self, first: u8) -> IndexPrefix {
        let [_, a, b, c, d] = index_prefix(self.id);
        [first, a, b, c, d]
    }

    /// Returns the spans of all keys, in ascending order.
    pub fn spans(self) -> impl DoubleEndedIterator<Item = (Bytes, Bytes)> {
        self.parts(index_prefix(self.id), index_end(self.id))
    }

    /// Returns the spans of the rows of a primary index.
    pub fn row_spans(self) -> impl DoubleEndedIterator<Item = (Bytes, Bytes)> {
        self.parts(index_prefix(self.id), rows_end(self.id))
    }

    /// Returns the spans of the chunks of large values in a primary index.
    pub fn chunk_spans(self) -> impl DoubleEndedIterator<Item = (Bytes, Bytes)> {
        self.parts(rows_end(self.id), index_end(self.id))
    }

    fn parts<const M: usize, const N: usize>(
        self,
        start: [u8; M],
        end: [u8; N],
    ) -> impl DoubleEndedIterator<Item = (Bytes, Bytes)> {
        self.first_bytes().map(move |first| (with_first_byte(&start, first), with_first_byte(&end, first)))
    }

    /// Returns the smallest span that contains all keys. For a bucketed index, it also contains
    /// those of other indexes.
    pub fn bounds(self) -> (Bytes, Bytes) {
        let Range { start, end } = self.first_bytes();
        (with_first_byte(&index_prefix(self.id), start), with_first_byte(&index_end(self.id), end - 1))
    }

    /// Starts a scan of all keys, bucket by bucket. See [`IndexStorage::continue_scan`].
    pub fn scan_entries(self) -> Scan {
        first_scan(self.spans())
    }

    /// Like [`IndexStorage::scan_entries`], for the rows of a primary index.
    pub fn scan_rows(self) -> Scan {
        first_scan(self.row_spans())
    }

    /// Returns the rest of such a scan, or `None` at its end. `resume` is the result of
    /// [`Txn::scan`].
    pub fn continue_scan(self, scan: Scan, resume: Option<Bytes>) -> Option<Scan> {
        if let Some(start) = resume {
            return Some(Scan { start, ..scan });
        }
        let next = scan.end[0] + 1;
        self.first_bytes().contains(&next).then(|| Scan {
            start: with_first_byte(&scan.start[..PREFIX_LEN], next),
            end: with_first_byte(&scan.end, next),
            reverse: false,
        })
    }
}

fn first_scan(mut spans: impl Iterator<Item = (Bytes, Bytes)>) -> Scan {
    let (start, end) = spans.next().expect("an index has at least one span");
    Scan { start, end, reverse: false }
}

#[cfg(test)]
mod tests {
    use cairn_kv::encoding::Direction;

    use super::*;

    fn bucket(put: impl Fn(&mut Vec<u8>, Direction)) -> u8 {
        let [ascending, descending] = [Direction::Asc, Direction::Desc].map(|direction| {
            let mut element = Vec::new();
            put(&mut element, direction);
            bucket_of_element(&element)
        });
        assert_eq!(ascending, descending);
        ascending
    }

    fn integer(value: i64) -> u8 {
        bucket(|out, direction| encoding::put_i64(out, value, direction))
    }

    #[test]
    fn hash_is_part_of_the_stored_format() {
        assert_eq!([0, 1, 2, 1_000, -1].map(integer), [0, 79, 30, 4, 48]);
        assert_eq!(bucket(|out, direction| encoding::put_bytes(out, b"acme", direction)), 123);
        assert_eq!(bucket(|out, direction| encoding::put_null(out, direction == Direction::Asc)), 0);
    }

    #[test]
    fn consecutive_integers_spread_evenly() {
        let mut counts = [0; BUCKETS as usize];
        (1..=1_280).for_each(|value| counts[usize::from(integer(value))] += 1);
        assert!(counts.iter().all(|count| (8..=12).contains(count)), "{counts:?}");
    }

    #[test]
    fn scan_visits_each_bucket_once() {
        for storage in [IndexStorage::plain(0x40ff), IndexStorage::in_all_buckets(0x40ff)] {
            let next = |scan: &Scan| storage.continue_scan(scan.clone(), None);
            let scans = std::iter::successors(Some(storage.scan_entries()), next);
            assert!(scans.map(|scan| (scan.start, scan.end)).eq(storage.spans()));
        }
    }
}
