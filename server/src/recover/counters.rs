//! Advances counters and sequences past the values that lost transactions may have used.
//!
//! Applications may have kept such values. Surviving shards may also hold rows and indexes under
//! ids that the recovered catalog has not allocated. Each counter therefore continues from its
//! newest surviving value, even if the data goes back in time, and then skips a gap.

use bytes::Bytes;
use cairn_kv::engine::{Cf, Engine, WriteBatch};
use cairn_kv::version::{self, HEADER_LEN};
use cairn_kv::{Timestamp, mvcc};
use cairn_sql_catalog::counter::counters;
use cairn_sql_catalog::descriptor::tablespace::TABLESPACE_BYTES;
use cairn_sql_catalog::rowenc::bucket::{BUCKET_BYTES, index_of};
use cairn_sql_catalog::rowenc::{DATA, ids, key};
use cairn_sql_catalog::store::system_key;
use cairn_sql_catalog::{FIRST_USER_OID, codec};

use super::{failure, scan};
use crate::error::Result;

const OID_GAP: u64 = 100_000;

/// Nodes reserve row ids in blocks of about a million, so this allows for a million lost blocks.
const ROW_ID_GAP: u64 = 1 << 40;

/// The timestamp of the new values. It is below that of any intent that replaces them.
const WRITE_TIMESTAMP: Timestamp = Timestamp(1);

/// Advances the counters and sequences in `recovered`. `survivor_of` returns the store with the
/// newest version of a key.
pub(super) fn advance<'a>(
    recovered: &dyn Engine,
    survivor_of: impl Fn(&[u8]) -> &'a dyn Engine,
    sequence_gap: u64,
) -> Result<()> {
    let mut batch = WriteBatch::default();
    let mut put =
        |key: Bytes, value: &[u8]| batch.put(Cf::Data, key, version::encode(WRITE_TIMESTAMP, Some(value)));

    let min_oid = u64::from(highest_index(recovered)?.max(FIRST_USER_OID));
    for (counter, floor, gap) in [(counters::OIDS, min_oid, OID_GAP), (counters::ROW_IDS, 0, ROW_ID_GAP)] {
        let key = system_key(ids::COUNTERS, counter);
        let stored = read(survivor_of(&key[..]), &key)?.map(|value| <[u8; 8]>::try_from(&value[..]));
        let newest = stored.transpose().map_err(failure)?.map_or(0, u64::from_le_bytes);
        put(key, &(newest.max(floor) + gap).to_le_bytes());
    }

    let (start, end) = (key::index_prefix(ids::DESCRIPTORS), key::index_end(ids::DESCRIPTORS));
    scan(recovered, Cf::Data, (&start, &end), |_, stored| {
        let object = codec::decode(&stored[HEADER_LEN..]).map_err(failure)?;
        let Some(sequence) = object.as_table().and_then(|table| table.sequence.as_ref()) else {
            return Ok(());
        };
        let sequence = sequence.counter();
        let kept = sequence.decode(read(recovered, &sequence.key)?.as_deref()).map_err(failure)?;
        // A later ALTER SEQUENCE leaves no position under this key.
        let newest =
            sequence.decode(read(survivor_of(&sequence.key[..]), &sequence.key)?.as_deref()).unwrap_or(kept);
        let further = std::cmp::min_by_key(kept, newest, |state| (sequence.remaining(*state), !state.called));
        put(sequence.key.clone(), &sequence.skip(further, sequence_gap).encode());
        Ok(())
    })?;
    recovered.write(&batch).map_err(failure)
}

/// Returns the highest id of an index that has entries, or zero.
fn highest_index(engine: &dyn Engine) -> Result<u32> {
    let mut highest = 0;
    for first in BUCKET_BYTES.chain(TABLESPACE_BYTES).chain([DATA]) {
        let mut iter = engine.iter(Cf::Data, &[first], &[first + 1]).map_err(failure)?;
        iter.seek_to_last();
        iter.status().map_err(failure)?;
        highest = highest.max(iter.entry().and_then(|(key, _)| index_of(key)).unwrap_or(0));
    }
    Ok(highest)
}

fn read(engine: &dyn Engine, key: &[u8]) -> Result<Option<Vec<u8>>> {
    let mut value = Vec::new();
    let found = mvcc::get(engine, key, Timestamp::MAX.prev(), &mut value).map_err(failure)?;
    Ok(found.exists.then_some(value))
}
