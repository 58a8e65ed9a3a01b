// Computes rates and latency quantiles from successive readings of the nodes' counters.

import { sum } from './format.js';

const EXECUTIONS = 'cairn_sql_execution_seconds_count';
const BUCKET = /^cairn_sql_execution_seconds_bucket\{le="(.*)"\}$/;

/** Parses OpenMetrics text into a map from each series, with its labels, to its value. */
export function parse(text) {
  return new Map([...text.matchAll(/^(\w.*) (\S+)$/gm)].map(([, series, value]) => [series, Number(value)]));
}

/**
 * Returns the cluster's activity between two readings, each a map from node id to parsed metrics.
 * Skips nodes that missed a reading or whose counters were reset by a restart.
 */
export function activity(before, after, seconds) {
  const rates = new Map();
  for (const [node, metrics] of after) {
    const old = before.get(node);
    if (!old || metrics.get(EXECUTIONS) < old.get(EXECUTIONS)) continue;
    for (const [series, value] of metrics) {
      rates.set(series, (rates.get(series) ?? 0) + (value - (old.get(series) ?? 0)) / seconds);
    }
  }
  const total = name => sum([...rates].filter(([series]) => series.startsWith(name)).map(([, rate]) => rate));
  const buckets = [...rates]
    .filter(([series]) => BUCKET.test(series))
    .map(([series, count]) => ({ bound: Number(series.match(BUCKET)[1]), count }));
  return {
    statements: total(EXECUTIONS),
    errors: total('cairn_sql_errors_total'),
    retries: total('cairn_sql_txn_retries_total') + total('cairn_sql_statement_retries_total'),
    p50: quantile(buckets, 0.5),
    p99: quantile(buckets, 0.99),
  };
}

/** Interpolates within cumulative buckets, the last of which is unbounded. Null if they are empty. */
function quantile(buckets, fraction) {
  const rank = fraction * buckets.at(-1)?.count;
  if (!(rank > 0)) return null;
  const index = buckets.findIndex(bucket => bucket.count >= rank);
  const [low, high] = [buckets[index - 1] ?? { bound: 0, count: 0 }, buckets[index]];
  if (index === buckets.length - 1) return low.bound;
  return low.bound + (high.bound - low.bound) * (rank - low.count) / (high.count - low.count);
}
