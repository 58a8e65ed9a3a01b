//! `cairn_internal.ranges`: each range on this store, with the state of its shard's replica.

use std::sync::Arc;

use cairn_kv::Timestamp;
use cairn_raft::wal::reader::{self, ReplicaInfo};
use cairn_sql_catalog::system::inspect::{ColumnFilters, InspectedStore, StoreRows};
use cairn_sql_types::{Datum, Result};

use super::objects::{StoreObjects, storage_error};
use super::{InMemoryRows, number, time};

table! {
    "ranges" 13906 { "range_id" Int8, "start_key" Text, "end_key" Text, "node_id" Int8, "replica_id" Int8, "lease_replica_id" Int8, "lease_started_at" TimestampTz, "term" Int8, "applied_index" Int8, "first_log_index" Int8, "last_log_index" Int8, "closed_timestamp" TimestampTz, "kept_since" TimestampTz, "shard_id" Int8 }
}

/// Returns the time up to which a replica has every commit. A live store knows more than its log
/// shows: it holds the lease, or has received a closed timestamp.
pub(super) fn closed_timestamp(inspected: &InspectedStore, replica: &ReplicaInfo) -> Timestamp {
    let live = match &inspected.live {
        None => Timestamp::ZERO,
        Some(db) if db.serves(&replica.descriptor.start) => Timestamp::MAX,
        Some(db) => {
            let complete = db.store().closed_timestamp(replica.descriptor.shard);
            complete.map_or(Timestamp::ZERO, |complete| complete.ts)
        }
    };
    replica.closed_timestamp().max(live)
}

fn open(inspected: &InspectedStore, _: &ColumnFilters) -> Result<Box<dyn StoreRows>> {
    let objects = StoreObjects::read(&*inspected.engine)?;
    let bound =
        |key: &[u8]| if key.is_empty() { Datum::Null } else { Datum::text(objects.format_bound(key)) };
    let replicas = reader::replicas(Arc::clone(&inspected.log), &*inspected.engine).map_err(storage_error)?;
    let ranges = replicas
        .values()
        .flat_map(|replica| replica.descriptor.ranges.iter().map(move |range| (replica, range)));
    let rows = ranges.map(|(replica, range)| {
        vec![
            number(range.id),
            bound(&range.start),
            bound(&range.end),
            number(replica.store),
            number(replica.replica()),
            number(replica.state.lease_holder),
            time(Timestamp(replica.state.lease_start)),
            number(replica.state.term),
            number(replica.state.index),
            number(replica.log.first),
            number(replica.log.last),
            time(closed_timestamp(inspected, replica)),
            time(replica.thresholds.gc),
            number(replica.descriptor.shard),
        ]
    });
    Ok(Box::new(InMemoryRows(rows.collect())))
}
