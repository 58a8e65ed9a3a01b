// Charts of the history that the nodes record.

import { request } from './api.js';
import { chartCard } from './chart.js';
import { element, missingNotice, requestRefresh } from './dom.js';

const PERIODS = [[600, '10 minutes'], [3600, '1 hour'], [21600, '6 hours'], [86400, '1 day']];

/** A chart of shards, slots or replicas shows those with the highest peaks. */
const MAX_LABELED_LINES = 8;

/** The time axis has at least this many steps. */
const MIN_STEPS = 6;

/** All pages show the same period. */
let periodSeconds = PERIODS[0][0];

/** The last series of each node. They show what a node did before it stopped responding. */
const seriesByNode = new Map();

/**
 * Appends charts to `root`, and returns an asynchronous function that refreshes them. A chart is
 * `{name, title, note, format}`, and has a line per node. With a `label` such as "Shard", it has a
 * line per label of the series instead, with the largest value of any node, or their sum if `isSum`.
 *
 * A refresh returns `latest(name, node, label)`: the current value of a series, or null. Without a
 * node, that is the largest value in the cluster.
 */
export function historyCharts(root, charts, signal) {
  const period = element('select', PERIODS.map(([seconds, text]) => new Option(text, seconds)));
  period.value = periodSeconds;
  period.onchange = () => {
    periodSeconds = period.value;
    requestRefresh();
  };
  root.append(element('label.toolbar', 'Period', period));
  const updateMissing = missingNotice(root);
  const grid = root.appendChild(element('div.charts'));
  const updates = charts.map(chart => chartCard(grid, chart, signal));
  return async () => {
    const { start, end, step, nodes, missing } = await request(`history?seconds=${periodSeconds}`);
    updateMissing(missing);
    for (const id of seriesByNode.keys()) if (!missing.includes(id)) seriesByNode.delete(id);
    for (const { id, series } of nodes) seriesByNode.set(id, series);
    const all = [...seriesByNode].flatMap(([node, list]) => list.map(series => {
      const [name, label] = series.name.split(':');
      return { ...series, name, label, node, latest: missing.includes(node) ? null : series.latest };
    }));
    const named = name => all.filter(series => series.name === name);
    // A history that is shorter than the period would be squeezed against the right edge.
    const earliest = Math.min(end - MIN_STEPS * step, ...all.map(series => series.times[0]));
    const times = Array.from({ length: Math.floor((end - start) / step) + 1 }, (_, index) => start + index * step)
      .filter(time => time + step > earliest);
    charts.forEach((chart, index) => updates[index](times, linesOf(chart, named(chart.name), times, step)));
    return (name, node, label) => named(name)
      .filter(series => (!node || series.node === node) && (!label || series.label === label))
      .map(series => series.latest).reduce(larger, null);
  };
}

const larger = (a, b) => (a == null || b > a ? b : a);

const add = (a, b) => (b == null ? a : (a ?? 0) + b);

function linesOf(chart, allSeries, times, step) {
  const kind = chart.label ?? 'Node';
  const combine = chart.isSum ? add : larger;
  const lines = new Map();
  for (const series of allSeries) {
    const id = series.label ?? String(series.node);
    if (!lines.has(id)) lines.set(id, { id, label: `${kind} ${id}`, latest: null, values: times.map(() => null) });
    const line = lines.get(id);
    line.latest = combine(line.latest, series.latest);
    const values = times.map(() => null);
    series.times.forEach((time, position) => {
      const index = Math.floor((time - times[0]) / step);
      if (index in times) values[index] = larger(values[index], series.values[position]);
    });
    line.values = line.values.map((value, index) => combine(value, values[index]));
  }
  return [...lines.values()]
    .sort((a, b) => Math.max(...b.values) - Math.max(...a.values))
    .slice(0, chart.label ? MAX_LABELED_LINES : undefined)
    .sort((a, b) => a.id.localeCompare(b.id, 'en', { numeric: true }))
    .map((line, index) => ({ ...line, colorIndex: kind === 'Node' ? line.id - 1 : index }));
}
