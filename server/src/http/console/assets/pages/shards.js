import { view } from '../api.js';
import { loadCluster } from '../cluster.js';
import { badge, bar, code, element, tableCard } from '../dom.js';
import { bytes, number, sum } from '../format.js';
import { historyCharts } from '../history.js';

export const title = 'Shards';

const CHARTS = [
  { name: 'shard_load', label: 'Shard', title: 'Operations', note: 'reads and commits per second', format: number },
  { name: 'shard_scans', label: 'Shard', title: 'Large scans', note: 'rows per second', format: number, isSum: true },
  { name: 'replica_lag', label: 'Node', title: 'Replica lag', note: 'log entries', format: number },
];

export function mount(root, signal) {
  const warning = element('p.notice.bad');
  root.append(warning);
  const updateCharts = historyCharts(root, CHARTS, signal);
  const note = 'Busiest first. Sizes omit recent writes. Keys are shown for shards with a replica on this node';
  const update = tableCard(root, 'Placement', note, 'No shard has a leaseholder.');
  return async () => {
    const [{ nodes, shards, shardCount }, ranges, latest] = await Promise.all([loadCluster(), view('ranges'), updateCharts()]);
    for (const shard of shards) shard.scanned = sum(nodes.map(node => latest('shard_scans', node.id, shard.id) ?? 0));
    const rate = field => {
      const total = sum(shards.map(shard => shard[field]));
      return shard => [number(shard[field]), bar(shard[field] / total)];
    };
    const missing = shardCount - shards.length;
    warning.textContent = missing ? `Not shown: ${missing} of ${shardCount} shards, which have no leaseholder.` : '';
    update([
      ['Shard', shard => shard.id],
      ['Keys', shard => spans(ranges.filter(range => range.shard_id === shard.id))],
      ['Operations/s', rate('load'), 'number'],
      ['Scanned rows/s', rate('scanned'), 'number'],
      ['Flushed size', shard => (shard.bytes === 0 ? 'none yet' : bytes(shard.bytes)), 'number'],
      ...nodes.map(node => [`Node ${node.id}`, shard => replicaOn(node, shard)]),
    ], shards.sort((a, b) => b.load + b.scanned - a.load - a.scanned));
  };
}

/** Joins adjacent ranges, which are in key order. */
function spans(ranges) {
  const joined = [];
  for (const range of ranges) {
    if (joined.at(-1)?.end_key === range.start_key) joined.at(-1).end_key = range.end_key;
    else joined.push({ ...range });
  }
  return code(joined.map(span => element('div', `${span.start_key ?? '(first)'} → ${span.end_key ?? '(last)'}`)));
}

function replicaOn(node, shard) {
  const replica = shard.replicas.find(replica => replica.node === node.id);
  if (!replica) return null;
  if (!node.is_live) return badge(`${replica.role}, unreachable`, 'bad');
  if (replica.needs_snapshot) return badge(`${replica.role}, needs snapshot`, 'warn');
  if (shard.leaseholder === node.id) return badge('leaseholder', 'good');
  const role = badge(replica.role, replica.role === 'learner' ? 'muted' : 'info');
  return [role, element('small.muted', ` lag ${number(replica.lag)}`)];
}
