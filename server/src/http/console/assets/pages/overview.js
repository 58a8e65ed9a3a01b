import { loadCluster, votersOf } from '../cluster.js';
import { badge, element, tableCard } from '../dom.js';
import { duration, number, sum } from '../format.js';
import { historyCharts } from '../history.js';

export const title = 'Overview';

const LONG_LOCK_WAIT_SECONDS = 10;

const CHARTS = [
  { name: 'statements', title: 'Throughput', note: 'statements and commits per second', format: number },
  { name: 'p99', title: 'Latency', note: '99th percentile', format: duration },
  { name: 'p50', title: 'Latency', note: 'median', format: duration },
  { name: 'lock_waiters', title: 'Lock waits', note: 'waiting requests, by leaseholder', format: number },
  { name: 'retries', title: 'Retries', note: 'per second', format: number },
  { name: 'errors', title: 'Errors', note: 'per second', format: number },
];

export function mount(root, signal) {
  const [health, tiles] = [element('div'), element('div.tiles')];
  root.append(health, tiles);
  const updateCharts = historyCharts(root, CHARTS, signal);
  const updateNodes = nodeTables(root);
  return async () => {
    const [cluster, latest] = await Promise.all([loadCluster(), updateCharts()]);
    const { nodes, shards, shardCount, availableCount } = cluster;
    const [tone, summary] = assess(cluster);
    health.replaceChildren(element(`p.notice.${tone}`, summary));
    health.append(...cluster.placementProblems.map(problem => element('p.notice.warn', `Placement of ${problem}.`)));
    tiles.replaceChildren(
      tile('Live nodes', `${nodes.filter(node => node.is_live).length} of ${nodes.length}`),
      tile('Available shards', `${availableCount} of ${shardCount}`),
      tile('Statements per second', number(sum(nodes.map(node => latest('statements', node.id) ?? 0)))),
      tile('p99 latency, worst node', duration(latest('p99'))),
      tile('Sessions', number(sum(nodes.map(node => node.sessions)))),
      tile('Archive / slot lag', `${duration(latest('archive_lag') || null)} / ${duration(latest('slot_lag'))}`),
    );
    updateNodes(nodeColumns(shards), nodes);
  };
}

// Shows one table of nodes for each region.
function nodeTables(root) {
  let [cards, tables] = [[], new Map()];
  return (columns, nodes) => {
    const regions = [...new Set(nodes.map(node => node.region))].sort();
    if (regions.length !== tables.size || !regions.every(region => tables.has(region))) {
      cards.forEach(card => card.remove());
      tables = new Map(regions.map(region => [region, tableCard(root, region ? `Nodes in ${region}` : 'Nodes')]));
      cards = [...root.children].slice(-regions.length);
    }
    tables.forEach((update, region) => update(columns, nodes.filter(node => node.region === region)));
  };
}

const tile = (label, value) => element('div.card', element('span.muted', label), element('strong', value));

function assess({ nodes, shards, shardCount, availableCount }) {
  const missing = shardCount - availableCount;
  if (missing) return ['bad', `Unavailable: no quorum or no leaseholder for ${missing} of ${shardCount} shards.`];
  const wait = Math.max(...nodes.map(node => node.lock_wait_seconds));
  const blocked = wait >= LONG_LOCK_WAIT_SECONDS
    ? `Blocked: a statement has been waiting for a lock for ${duration(wait)}. The Sessions page shows the blocker.`
    : '';
  const impaired = nodes.filter(node => stateOf(node) !== 'active');
  if (impaired.length) {
    const list = impaired.map(node => `node ${node.id} is ${stateOf(node)}`).join(', ');
    if (nodes.some(node => node.is_refusing_writes)) return ['bad', `Writes are refused: ${list}.`];
    return ['warn', `Degraded: ${list}. All shards are available. ${blocked}`];
  }
  if (blocked) return ['warn', blocked];
  return shards.every(shard => votersOf(shard).filter(voter => !voter.needs_snapshot).length >= 3)
    ? ['good', 'Healthy: all shards are available, and can survive the loss of a node.']
    : ['info', 'All shards are available, but need three voting replicas to survive the loss of a node.'];
}

function stateOf(node) {
  if (!node.is_live) return 'unreachable';
  return node.is_serving ? node.membership : 'starting';
}

function nodeColumns(shards) {
  const replicas = node => shards.flatMap(shard => shard.replicas).filter(replica => replica.node === node.id);
  const ifLive = cell => node => (node.is_live ? cell(node) : null);
  return [
    ['Node', node => node.id],
    ['State', node => badge(stateOf(node), { active: 'good', unreachable: 'bad' }[stateOf(node)] ?? 'warn')],
    ['SQL address', node => node.sql_address],
    ['Locality', node => node.locality || null],
    ['Leases', node => shards.filter(shard => shard.leaseholder === node.id).length, 'number'],
    ['Replicas', node => replicas(node).length, 'number'],
    ['Lag (entries)', ifLive(node => number(sum(replicas(node).map(replica => replica.lag)))), 'number'],
    ['Sessions', ifLive(node => number(node.sessions)), 'number'],
    ['Uptime', ifLive(node => duration(node.uptime_seconds)), 'number'],
    ['Version', ifLive(node => node.version), 'number'],
  ];
}
