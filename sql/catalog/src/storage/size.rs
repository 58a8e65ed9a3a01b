//! What relations occupy, for `pg_relation_size` and its kin: approximate. Of ranges that have no replica here it is what their
//! leaseholders have said of the newest entries in their files.

use cairn_kv::engine::Cf;
use cairn_txn::Db;

use super::key;
use crate::types::Oid;

/// Entries that are looked at one by one.
const COUNTED: usize = 20_000;

/// Bytes of an index's entries with their older versions. The engine knows the size of what is in its files; what is
/// still in memory shows in a small index by its entries, and is neglected in a large one.
pub fn of_index(db: &Db, index: Oid) -> cairn_kv::Result<u64> {
    let (start, end) = (key::index_prefix(index), key::index_end(index));
    let in_files = of_span(db, &start, &end)?;
    let mut iter = db.store().engine().iter(Cf::Data, &start, &end)?;
    iter.seek_to_first();
    let (mut count, mut bytes) = (0, 0);
    while count < COUNTED
        && let Some((key, value)) = iter.entry()
    {
        bytes += (key.len() + value.len()) as u64;
        count += 1;
        iter.next();
    }
    iter.status()?;
    Ok(in_files.max(bytes))
}

/// Bytes of the entries of a span with their older versions, without those still in memory.
pub fn of_span(db: &Db, start: &[u8], end: &[u8]) -> cairn_kv::Result<u64> {
    Ok(newest(db, start, end)? + db.store().engine().approximate_size(Cf::History, start, end)?)
}

/// Bytes of an index's newest entries, without those still in memory: known at once.
pub fn in_files(db: &Db, index: Oid) -> cairn_kv::Result<u64> {
    newest(db, &key::index_prefix(index), &key::index_end(index))
}

fn newest(db: &Db, start: &[u8], end: &[u8]) -> cairn_kv::Result<u64> {
    Ok(db.store().engine().approximate_size(Cf::Data, start, end)? + db.bytes_elsewhere(start, end))
}
