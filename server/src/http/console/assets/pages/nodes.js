import { loadCluster } from '../cluster.js';
import { bar, tableCard } from '../dom.js';
import { bytes, duration, number, percent } from '../format.js';
import { historyCharts } from '../history.js';

export const title = 'Nodes';

const CHARTS = [
  { name: 'cpu', title: 'CPU', note: '100% is one core', format: percent },
  { name: 'memory', title: 'Memory', note: 'resident', format: bytes },
  { name: 'sql_memory', title: 'SQL memory', note: 'charged to the budget', format: bytes },
  { name: 'disk_used', title: 'Disk space', note: 'used in the file system', format: bytes },
  { name: 'sync_p99', title: 'Disk latency', note: '99th percentile of log syncs', format: duration },
  { name: 'log_bytes', title: 'Log writes', note: 'per second', format: bytes },
  { name: 'table_bytes', title: 'Stored data', note: 'in SST files', format: bytes },
  { name: 'sessions', title: 'Sessions', format: number },
  { name: 'leases', title: 'Leases', format: number },
];

export function mount(root, signal) {
  const update = tableCard(root, 'Resources');
  const updateCharts = historyCharts(root, CHARTS, signal);
  return async () => {
    const [{ nodes }, latest] = await Promise.all([loadCluster(), updateCharts()]);
    const usage = (name, limitName, format) => node => {
      const [used, limit] = [latest(name, node.id), latest(limitName, node.id)];
      return used != null && limit ? [`${format(used)} of ${format(limit)}`, bar(used / limit)] : null;
    };
    update([
      ['Node', node => node.id],
      ['SQL address', node => node.sql_address],
      ['CPU', usage('cpu', 'cores', percent), 'number'],
      ['Memory', usage('memory', 'memory_limit', bytes), 'number'],
      ['Disk', usage('disk_used', 'disk_capacity', bytes), 'number'],
    ], nodes);
  };
}
