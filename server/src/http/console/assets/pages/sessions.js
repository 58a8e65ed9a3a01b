import { view } from '../api.js';
import { badge, code, tableCard } from '../dom.js';
import { duration } from '../format.js';

export const title = 'Sessions';

const SESSION_COLUMNS = [
  ['PID', row => row.pid],
  ['Role', row => row.usename],
  ['Database', row => row.datname],
  ['Application', row => row.application_name || null],
  ['Client', row => row.client],
  ['State', stateOf],
  ['Transaction', row => duration(row.transaction_seconds), 'number'],
  ['Latest statement', row => code(row.query)],
];

const WAIT_COLUMNS = [
  ['Waiting', ({ waiter }) => waiter.pid],
  ['Statement', ({ waiter }) => code(waiter.query)],
  ['Running for', ({ waiter }) => duration(waiter.state_seconds), 'number'],
  // As in PostgreSQL, a wait for a row appears as a wait for its holder's transaction.
  ['Lock', ({ waiter }) => (waiter.locktype === 'transactionid' ? 'row' : `${waiter.locktype}, ${waiter.mode}`)],
  ['Blocked by', ({ blocker }) => [blocker.pid, ' ', stateOf(blocker)]],
  ['Its latest statement', ({ blocker }) => code(blocker.query)],
];

export function mount(root) {
  const updateWaits = tableCard(root, 'Blocking locks', '', 'No session is waiting for a lock.');
  const note = 'Up to 1,000, oldest transaction first';
  const updateSessions = tableCard(root, 'Sessions', note, 'There are no other sessions.');
  return async () => {
    const rows = await view('sessions');
    const byPid = new Map(rows.map(row => [row.pid, row]));
    const waits = rows.filter(row => row.blockers).flatMap(waiter =>
      waiter.blockers.split(',').map(pid => ({ waiter, blocker: byPid.get(pid) ?? { pid } })));
    updateWaits(WAIT_COLUMNS, waits);
    updateSessions(SESSION_COLUMNS, [...byPid.values()]);
  };
}

function stateOf({ state, blockers }) {
  if (blockers) return badge('blocked', 'bad');
  return state && badge(state, { active: 'good', idle: 'muted' }[state] ?? 'warn');
}
