//! `cairn_internal.replicas`: all replicas of this store's shards, according to its local
//! descriptors.

use std::sync::Arc;

use cairn_raft::command::ReplicaRole;
use cairn_raft::wal::reader;
use cairn_sql_catalog::system::inspect::{ColumnFilters, InspectedStore, StoreRows};
use cairn_sql_types::{Datum, Result};

use super::objects::storage_error;
use super::{InMemoryRows, number};

table! {
    "replicas" 13907 { "shard_id" Int8, "replica_id" Int8, "node_id" Int8, "role" Text, "has_lease" Bool, "is_here" Bool }
}

fn open(inspected: &InspectedStore, _: &ColumnFilters) -> Result<Box<dyn StoreRows>> {
    let shards = reader::replicas(Arc::clone(&inspected.log), &*inspected.engine).map_err(storage_error)?;
    let mut rows = Vec::new();
    for shard in shards.values() {
        rows.extend(shard.descriptor.replicas.iter().map(|replica| {
            let role = match replica.role() {
                ReplicaRole::Voter => "voter",
                ReplicaRole::Learner => "learner",
                ReplicaRole::VoterIncoming => "voter, joining",
                ReplicaRole::VoterOutgoing | ReplicaRole::LearnerNext => "voter, leaving",
            };
            vec![
                number(shard.descriptor.shard),
                number(replica.replica),
                number(replica.store),
                Datum::text(role),
                Datum::Bool(replica.replica == shard.state.lease_holder),
                Datum::Bool(replica.store == shard.store),
            ]
        }));
    }
    Ok(Box::new(InMemoryRows(rows)))
}
