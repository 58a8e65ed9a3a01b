// Fetches the cluster's status.

import { request } from './api.js';

export const votersOf = shard => shard.replicas.filter(replica => replica.role !== 'learner');

export async function loadCluster() {
  const cluster = await request('cluster');
  // During a lease transfer, two nodes can report the same shard.
  const shards = [...new Map(cluster.shards.map(shard => [shard.id, shard])).values()];
  // A leader that has lost its quorum still reports the shard.
  const isLive = replica => cluster.nodes.some(node => node.id === replica.node && node.is_live);
  const hasQuorum = shard => 2 * votersOf(shard).filter(isLive).length > votersOf(shard).length;
  return {
    availableCount: shards.filter(hasQuorum).length,
    nodes: cluster.nodes.filter(node => node.membership !== 'decommissioned'),
    placementProblems: [...new Set(cluster.placement_problems)],
    shards: shards.sort((a, b) => a.id - b.id),
    shardCount: Math.max(cluster.shard_count, shards.length),
  };
}
