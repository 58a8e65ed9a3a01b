import { request, view } from '../api.js';
import { bar, button, code, element, tableCard } from '../dom.js';
import { duration, number, sum } from '../format.js';

export const title = 'Statements';

/** Matches the statements that PREPARE accepts, and those that start with a comment. */
const HAS_PLAN = /^[\s(]*(select|insert|update|delete|merge|with|values|table|--|\/\*)/i;

export function mount(root) {
  const note = 'The 100 with the most total time on this node';
  const update = tableCard(root, 'Top statements', note, 'No statements have been recorded.');
  return async () => {
    const rows = await view('statements');
    const total = sum(rows.map(row => row.total_exec_time));
    update([
      ['Statement', row => code(row.query)],
      ['Role', row => row.rolname],
      ['Database', row => row.datname],
      ['Total time', row => [duration(row.total_exec_time / 1000), bar(row.total_exec_time / total)], 'number'],
      ['Calls', row => number(row.calls), 'number'],
      ['Mean', row => duration(row.mean_exec_time / 1000), 'number'],
      ['Max', row => duration(row.max_exec_time / 1000), 'number'],
      ['Rows', row => number(row.rows), 'number'],
      ['', row => (HAS_PLAN.test(row.query) ? button('Plan', () => showPlan(root, row)) : '')],
    ], rows);
  };
}

async function showPlan(root, { userid, dbid, queryid, query, rolname }) {
  const plan = element('pre', 'Planning…');
  const header = element('header', element('h2', 'Generic plan'), button('Close', () => dialog.close()));
  const note = `Planned now as ${rolname}, without parameter values. An execution can use another plan.`;
  const dialog = element('dialog.card', header, code(query), plan, element('p.muted', note));
  dialog.onclose = () => dialog.remove();
  root.append(dialog);
  dialog.showModal();
  try {
    const { rows } = await request(`plan?${new URLSearchParams({ userid, dbid, queryid })}`);
    plan.textContent = rows.join('\n');
  } catch (error) {
    plan.replaceWith(element('p.notice.warn', `No plan is available: ${error.message}`));
  }
}
