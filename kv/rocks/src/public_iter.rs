//! The iterator over a RocksDB column family that uses only RocksDB's public API. See
//! [`IteratorKind::Public`](crate::IteratorKind::Public).

use cairn_kv::Result;
use cairn_kv::damage::DamageFlag;
use cairn_kv::engine::{Cf, EngineIter};
use rocksdb::{ColumnFamily, DB, DBRawIterator, ReadOptions};

use crate::read_error;

/// An iterator over `[lower, upper)` that sees the state at its creation.
pub(crate) struct PublicIter<'a> {
    cf: Cf,
    raw: DBRawIterator<'a>,
    damage: &'a DamageFlag,
}

impl<'a> PublicIter<'a> {
    /// Opens an iterator. An empty `upper` means unbounded. If `fill_cache` is set, blocks read
    /// from disk are added to the block cache.
    pub(crate) fn open(
        db: &'a DB,
        (cf, family): (Cf, &'a ColumnFamily),
        lower: &[u8],
        upper: &[u8],
        fill_cache: bool,
        damage: &'a DamageFlag,
    ) -> PublicIter<'a> {
        let mut options = ReadOptions::default();
        if !lower.is_empty() {
            options.set_iterate_lower_bound(lower);
        }
        if !upper.is_empty() {
            options.set_iterate_upper_bound(upper);
        }
        options.set_verify_checksums(true);
        options.fill_cache(fill_cache);
        PublicIter { cf, raw: db.raw_iterator_cf_opt(family, options), damage }
    }
}

impl EngineIter for PublicIter<'_> {
    fn seek(&mut self, key: &[u8]) {
        self.raw.seek(key);
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        self.raw.seek_for_prev(key);
    }

    fn seek_to_first(&mut self) {
        self.raw.seek_to_first();
    }

    fn seek_to_last(&mut self) {
        self.raw.seek_to_last();
    }

    fn next(&mut self) {
        self.raw.next();
    }

    fn prev(&mut self) {
        self.raw.prev();
    }

    fn valid(&self) -> bool {
        self.raw.valid()
    }

    fn key(&self) -> &[u8] {
        self.raw.key().expect("the iterator is valid")
    }

    fn value(&self) -> &[u8] {
        self.raw.value().expect("the iterator is valid")
    }

    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.raw.item()
    }

    fn status(&self) -> Result<()> {
        self.raw.status().map_err(|error| self.damage.observe(read_error(self.cf, None, error.as_ref())))
    }
}
