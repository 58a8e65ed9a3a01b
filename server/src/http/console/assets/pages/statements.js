import { request } from '../api.js';
import { badge, bar, button, code, element, filterBar, missingNotice, showDialog, tableCard } from '../dom.js';
import { duration, number, percent, sum } from '../format.js';

export const title = 'Statements';

export const intervalMs = 5000;

/** Matches the statements that PREPARE accepts, and those that start with a comment. */
const HAS_PLAN = /^[\s(]*(select|insert|update|delete|merge|with|values|table|--|\/\*)/i;

export function mount(root) {
  const period = element('select', new Option('Last minute', 'recent'), new Option('Since each node started', 'all'));
  period.ariaLabel = 'Period';
  const [filters, updateMissing] = [filterBar(root, 'Cross-shard only', period), missingNotice(root)];
  const note = 'The 100 with the most total time in the period';
  const update = tableCard(root, 'Top statements', note, 'No recorded statement matches in this period.');
  return async () => {
    const [search, cross_shard] = filters();
    const recent = period.value === 'recent';
    const { statements: rows, missing } = await request(`statements?${new URLSearchParams({ search, cross_shard, recent })}`);
    updateMissing(missing);
    const total = sum(rows.map(row => row.total_exec_time));
    update([
      ['Statement', row => code(row.query)],
      ['Role, database', row => [row.rolname, element('div.muted', row.datname)]],
      ['Nodes', row => row.nodes.join(', ')],
      ['Total time', row => [duration(row.total_exec_time / 1000), bar(row.total_exec_time / total)], 'number'],
      ['Calls', row => number(row.calls), 'number'],
      ['Cross-shard', row => (row.cross_shard_calls ? badge(percent(row.cross_shard_calls / row.calls), 'warn') : null), 'number'],
      ['Shipped', row => [percent(row.shipped_calls / row.calls), element('div.muted', row.not_shipped ?? '')], 'number'],
      ['Requests per call', row => (row.remote_requests / row.calls).toFixed(1), 'number'],
      ['Mean', row => duration(row.total_exec_time / row.calls / 1000), 'number'],
      ...(recent ? [] : [['Max', row => duration(row.max_exec_time / 1000), 'number']]),
      ['Rows', row => number(row.rows), 'number'],
      ['', row => (HAS_PLAN.test(row.query) ? button('Plan', () => showPlan(root, row)) : '')],
    ], rows);
  };
}

async function showPlan(root, { userid, dbid, queryid, query, rolname }) {
  const plan = element('pre', 'Planning…');
  const note = `Planned now as ${rolname}, without parameter values. An execution can use another plan.`;
  showDialog(root, 'Generic plan', code(query), plan, element('p.muted', note));
  try {
    const { rows } = await request(`plan?${new URLSearchParams({ userid, dbid, queryid })}`);
    plan.textContent = rows.join('\n');
  } catch (error) {
    plan.replaceWith(element('p.notice.warn', `No plan is available: ${error.message}`));
  }
}
