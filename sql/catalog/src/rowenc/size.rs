//! Approximate relation sizes, for `pg_relation_size` and related functions.
//!
//! For a range without a local replica, or with a paused one, the size is what its leaseholder has
//! reported for the latest versions in its files.

use cairn_kv::engine::Cf;
use cairn_txn::Db;

use super::bucket::IndexStorage;

/// Maximum number of entries to measure individually.
const MAX_SCANNED_ENTRIES: usize = 20_000;

/// Returns the size of an index, including old versions. The engine reports only data in files. To
/// include data that is still in memory, the first entries are also measured directly, which covers
/// a small index and is negligible for a large one.
pub fn index_size(db: &Db, index: IndexStorage) -> cairn_kv::Result<u64> {
    let (mut total, mut count) = (0, 0);
    for (start, end) in index.spans() {
        let mut bytes = 0;
        for (from, to) in db.locally_sized_parts(&start, &end) {
            let mut iter = db.store().engine().iter(Cf::Data, &from, &to)?;
            iter.seek_to_first();
            while count < MAX_SCANNED_ENTRIES
                && let Some((key, value)) = iter.entry()
            {
                bytes += (key.len() + value.len()) as u64;
                count += 1;
                iter.next();
            }
            iter.status()?;
        }
        total += span_size(db, &start, &end)?.max(bytes);
    }
    Ok(total)
}

/// Returns the size of a span, including old versions but not data that is still in memory.
pub fn span_size(db: &Db, start: &[u8], end: &[u8]) -> cairn_kv::Result<u64> {
    Ok(latest_versions_size(db, start, end)? + local_size(db, Cf::History, start, end)?)
}

/// Returns the size of the latest versions of an index, excluding data that is still in memory.
/// Needs no scan.
pub fn index_size_in_files(db: &Db, index: IndexStorage) -> cairn_kv::Result<u64> {
    index.spans().map(|(start, end)| latest_versions_size(db, &start, &end)).sum()
}

fn latest_versions_size(db: &Db, start: &[u8], end: &[u8]) -> cairn_kv::Result<u64> {
    Ok(local_size(db, Cf::Data, start, end)? + db.remote_bytes(start, end))
}

fn local_size(db: &Db, cf: Cf, start: &[u8], end: &[u8]) -> cairn_kv::Result<u64> {
    let parts = db.locally_sized_parts(start, end);
    parts.iter().map(|(from, to)| db.store().engine().approximate_size(cf, from, to)).sum()
}
