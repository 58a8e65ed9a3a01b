//! `cairn_internal.ranges`: what this store has of each range.

use std::sync::Arc;

use cairn_kv::Timestamp;
use cairn_raft::log_reader::{self, ReplicaInfo};

use super::objects::{Objects, storage};
use super::{All, number, time};
use crate::Result;
use crate::catalog::system::inspect::{Inspected, StoreRows, Wanted};
use crate::types::Datum;

table! {
    "ranges" 13906 { "range_id" Int8, "start_key" Text, "end_key" Text, "node_id" Int8, "replica_id" Int8, "lease_replica_id" Int8, "lease_started_at" TimestampTz, "term" Int8, "applied_index" Int8, "first_log_index" Int8, "last_log_index" Int8, "complete_until" TimestampTz, "kept_since" TimestampTz, "crew" Int8 }
}

/// Until when a replica has all that was committed. A live store knows more of that than its log: it leads, or was told what is
/// closed.
pub(super) fn complete_until(inspected: &Inspected, replica: &ReplicaInfo) -> Timestamp {
    let live = match &inspected.live {
        None => Timestamp::ZERO,
        Some(db) if db.serves(&replica.descriptor.start) => Timestamp::MAX,
        Some(db) => {
            let complete = db.store().complete(replica.descriptor.range);
            complete.map_or(Timestamp::ZERO, |complete| complete.upto)
        }
    };
    replica.complete_until().max(live)
}

fn open(inspected: &Inspected, _: &Wanted) -> Result<Box<dyn StoreRows>> {
    let objects = Objects::read(&*inspected.engine)?;
    let bound = |key: &[u8]| if key.is_empty() { Datum::Null } else { Datum::text(objects.bound(key)) };
    let replicas = log_reader::replicas(Arc::clone(&inspected.log), &*inspected.engine).map_err(storage)?;
    let rows = replicas.values().map(|replica| {
        vec![
            number(replica.descriptor.range),
            bound(&replica.descriptor.start),
            bound(&replica.descriptor.end),
            number(replica.store),
            number(replica.replica()),
            number(replica.state.lease_holder),
            time(Timestamp(replica.state.lease_start)),
            number(replica.state.term),
            number(replica.state.index),
            number(replica.log.first),
            number(replica.log.last),
            time(complete_until(inspected, replica)),
            time(replica.thresholds.gc),
            number(replica.descriptor.captain()),
        ]
    });
    Ok(Box::new(All(rows.collect())))
}
