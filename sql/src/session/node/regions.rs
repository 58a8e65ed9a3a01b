//! Compares the shards of each tablespace with its placement, as far as this node knows them.

use std::collections::BTreeSet;

use cairn_raft::command::{RangeDescriptor, ReplicaRole};
use cairn_raft::store::FIRST_SHARD;
use cairn_sql_catalog::FIRST_USER_OID;
use cairn_sql_catalog::descriptor::tablespace::{PlacedShard, TablespaceDesc, key_byte, region_of};
use cairn_sql_catalog::rowenc::key::index_prefix;
use cairn_sql_catalog::system::NodeEntry;

use super::SqlNode;

impl SqlNode {
    /// Returns the shards of the tablespaces that have regions. Sends no request, so it also works
    /// during an outage, and can lag by a few seconds.
    pub fn placed_shards(&self) -> Vec<PlacedShard> {
        let (catalog, ranges) = (self.catalog(), self.db().store().cached_ranges());
        let mut shards = Vec::new();
        for tablespace in catalog.stored_tablespaces().filter(|found| !found.placement.regions.is_empty()) {
            let members = self.members.get().map_or_else(Vec::new, |list| list());
            let mut first_key = index_prefix(FIRST_USER_OID);
            first_key[0] = key_byte(tablespace.number);
            let with_first_key = ranges.find(&first_key).map(|range| range.shard);
            for shard in ranges.iter().filter(|range| range.starts_shard()) {
                // The catalog is never confined to one region.
                let is_own = self.db().tablespace_of(&shard.start) == tablespace.number
                    && (shard.shard != FIRST_SHARD || tablespace.placement.survives_region);
                if is_own || Some(shard.shard) == with_first_key {
                    shards.push(self.check_shard(tablespace, shard, is_own, &members));
                }
            }
        }
        shards
    }

    /// Returns the region of this node, if its locality has one.
    pub(crate) fn region(&self) -> Option<String> {
        region_of(&self.members.get()?().first()?.locality).map(str::to_owned)
    }

    fn check_shard(
        &self,
        tablespace: &TablespaceDesc,
        shard: &RangeDescriptor,
        is_own: bool,
        members: &[NodeEntry],
    ) -> PlacedShard {
        let (store, placement, replicas) = (self.db().store(), &tablespace.placement, shard.members());
        let locality = |node: u64| {
            members.iter().find(|member| member.id == node).map_or("", |member| member.locality.as_str())
        };
        let live_localities = |nodes: &[u64]| -> Vec<&str> {
            let live =
                nodes.iter().filter(|node| **node == self.db().node() || !store.is_unresponsive(**node));
            live.map(|node| locality(*node)).collect()
        };
        let staying: Vec<u64> =
            members.iter().filter(|member| !member.is_leaving).map(|member| member.id).collect();
        let voters: Vec<u64> =
            replicas.iter().filter(|(_, role)| **role == ReplicaRole::Voter).map(|(node, _)| *node).collect();
        let mut with_space = voters.clone();
        with_space.retain(|node| !store.disk_of(*node).is_some_and(|disk| disk.is_full()));
        let zones: Vec<&str> = voters
            .iter()
            .filter_map(|node| locality(*node).split(',').find(|tier| tier.starts_with("zone=")))
            .collect();
        let shares_zone =
            !placement.survives_region && zones.iter().collect::<BTreeSet<_>>().len() < zones.len();
        let leaseholder = store.leaseholder_hint(shard.shard);
        let problems = [
            placement.shortage(&live_localities(&staying), "live nodes"),
            (!is_own).then(|| "the shard also has other data".to_owned()),
            placement.shortage(&live_localities(&voters), "live voters"),
            placement.shortage(&live_localities(&with_space), "voters with free disk space"),
            (replicas.len() > placement.quotas().map(|(_, count)| count).sum::<usize>())
                .then(|| "the shard has surplus replicas".to_owned()),
            shares_zone.then(|| "one zone has a majority of the voters".to_owned()),
            leaseholder
                .is_none_or(|node| placement.rank(locality(node)) != 0)
                .then(|| format!("the lease is not in region \"{}\"", placement.regions[0])),
        ];
        let describe = |node: &u64| format!("{node} ({})", region_of(locality(*node)).unwrap_or("no region"));
        PlacedShard {
            tablespace: tablespace.name.clone(),
            shard_id: shard.shard,
            leaseholder,
            voters: voters.iter().map(describe).collect::<Vec<_>>().join(", "),
            problem: problems.into_iter().flatten().next(),
        }
    }
}
