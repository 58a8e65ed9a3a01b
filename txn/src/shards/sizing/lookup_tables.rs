//! Keeps lookup tables out of a split by load.
//!
//! While a shard has both the tenants and a lookup table, the reads and foreign key checks of that
//! table seem to tie every tenant to it. After a split they are served from read leases
//! ([`crate::leaseholder::read_leases`]), but only if the table is still in one shard.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::{Cf, INDEX_PREFIX_LEN};

use crate::TxnError;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::load_sampler::Footprint;
use crate::leaseholder::read_leases::MAX_ROWS;
use crate::leaseholder::serve::MAX_RESPONSE_BYTES;

/// Removes from `samples` the keys of the tables and indexes that are small enough for a read lease
/// and have not been written after `since`.
///
/// Removes nothing unless at least 1/4 of the keys belong to indexes that are written. Only a
/// transaction that uses another shard asks for a read lease.
pub(super) fn remove_lookup_tables(
    leaseholder: &Leaseholder,
    samples: &mut Vec<Footprint>,
    since: Timestamp,
) -> Result<(), TxnError> {
    let index_of = |key: &Bytes| key.slice(..key.len().min(INDEX_PREFIX_LEN));
    let mut unwritten: BTreeSet<Bytes> = samples.iter().flatten().map(index_of).collect();
    unwritten.retain(|index| leaseholder.last_writes.is_unwritten(index, &prefix_end(index), since));
    let keys = samples.iter().flatten();
    if 4 * keys.clone().filter(|key| !unwritten.contains(&index_of(key))).count() < keys.count() {
        return Ok(());
    }
    let mut lookup_tables = BTreeSet::new();
    for index in unwritten {
        if fits_read_lease(leaseholder, &index)? {
            lookup_tables.insert(index);
        }
    }
    samples.retain_mut(|keys| {
        keys.retain(|key| !lookup_tables.contains(&index_of(key)));
        !keys.is_empty()
    });
    Ok(())
}

/// Returns whether the index with this key prefix is within the shard and small.
fn fits_read_lease(leaseholder: &Leaseholder, index: &[u8]) -> Result<bool, TxnError> {
    let end = prefix_end(index);
    let (mut rows, mut count, mut bytes) = (leaseholder.engine().iter(Cf::Data, index, &end)?, 0, 0);
    rows.seek_to_first();
    while let Some((key, value)) = rows.entry() {
        (count, bytes) = (count + 1, bytes + key.len() + value.len());
        if count > MAX_ROWS || bytes > MAX_RESPONSE_BYTES {
            return Ok(false);
        }
        rows.next();
    }
    rows.status()?;
    Ok(leaseholder.owns_span(index, &end))
}
