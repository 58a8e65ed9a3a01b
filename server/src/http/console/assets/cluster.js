// Fetches the cluster's status, and keeps the recent activity for the charts.

import { request } from './api.js';
import { activity, parse } from './metrics.js';

const HISTORY_SECONDS = 600;

/** Readings that are further apart leave a gap in the charts. */
const MAX_INTERVAL_SECONDS = 15;

/** The results of `activity`, oldest first, each with its `time` in seconds since the epoch. */
export const samples = [];

let previous = null;

export const votersOf = shard => shard.replicas.filter(replica => replica.role !== 'learner');

export async function loadCluster() {
  const cluster = await request('cluster');
  const time = Date.now() / 1000;
  const metrics = new Map(cluster.nodes.filter(node => node.metrics).map(node => [node.id, parse(node.metrics)]));
  const seconds = time - (previous?.time ?? 0);
  if (seconds >= 1) {
    samples.push({ time, ...(seconds <= MAX_INTERVAL_SECONDS && activity(previous.metrics, metrics, seconds)) });
    while (samples[0].time < time - HISTORY_SECONDS) samples.shift();
    previous = { time, metrics };
  }
  // During a lease transfer, two nodes can report the same shard.
  const shards = [...new Map(cluster.shards.map(shard => [shard.id, shard])).values()];
  // A leader that has lost its quorum still reports the shard.
  const isLive = replica => cluster.nodes.some(node => node.id === replica.node && node.is_live);
  const hasQuorum = shard => 2 * votersOf(shard).filter(isLive).length > votersOf(shard).length;
  return {
    availableCount: shards.filter(hasQuorum).length,
    nodes: cluster.nodes.filter(node => node.membership !== 'decommissioned'),
    shards: shards.sort((a, b) => a.id - b.id),
    shardCount: Math.max(cluster.shard_count, shards.length),
  };
}
