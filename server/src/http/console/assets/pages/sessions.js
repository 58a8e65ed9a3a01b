import { request, view } from '../api.js';
import { badge, button, code, element, missingNotice, requestRefresh, showDialog, tableCard } from '../dom.js';
import { duration } from '../format.js';

export const title = 'Sessions';

/** Each node has a range of PIDs (`SessionRegistry::set_node_id`). The rest belong to background jobs. */
const [PIDS_PER_NODE, NODE_RANGES] = [2 ** 22, 511];

const nodeOf = ({ pid }) => (pid < NODE_RANGES * PIDS_PER_NODE ? Math.floor(pid / PIDS_PER_NODE) + 1 : null);

const originOf = session =>
  element('div.muted', [session.application_name, nodeOf(session) && `node ${nodeOf(session)}`].filter(Boolean).join(', '));

const SESSION_COLUMNS = [
  ['PID', row => row.pid],
  ['Node', nodeOf],
  ['Role', row => row.usename],
  ['Database', row => row.datname],
  ['Application', row => row.application_name || null],
  ['Client', row => row.client],
  ['State', stateOf],
  ['Transaction', row => duration(row.transaction_seconds), 'number'],
  ['Latest statement', row => code(row.query)],
];

const WAIT_COLUMNS = [
  ['Waiting', ({ waiter }) => [waiter.pid, originOf(waiter)]],
  ['Statement', ({ waiter }) => code(waiter.query)],
  ['Running for', ({ waiter }) => duration(waiter.state_seconds), 'number'],
  // As in PostgreSQL, a wait for a row appears as a wait for its holder's transaction.
  ['Lock', ({ waiter }) => (waiter.locktype === 'transactionid' ? 'row' : `${waiter.locktype}, ${waiter.mode}`)],
  ['Blocked by', ({ blocker }) => [blocker.pid, ' ', stateOf(blocker), originOf(blocker)]],
  ['Its latest statement', ({ blocker }) => code(blocker.query)],
];

export function mount(root) {
  const updateMissing = missingNotice(root);
  const updateWaits = tableCard(root, 'Blocking locks', '', 'No session is waiting for a lock.');
  const note = 'Up to 1,000, oldest transaction first';
  const updateSessions = tableCard(root, 'Sessions', note, 'There are no other sessions.');
  return async () => {
    const [rows] = await Promise.all([view('sessions'), request('unreachable').then(updateMissing)]);
    const byPid = new Map(rows.map(row => [row.pid, row]));
    const waits = rows.filter(row => row.blockers).flatMap(waiter =>
      waiter.blockers.split(',').map(pid => ({ waiter, blocker: byPid.get(pid) ?? { pid } })));
    // The sessions at the head of a queue are the cause, so list them first.
    waits.sort((a, b) => Boolean(a.blocker.blockers) - Boolean(b.blocker.blockers));
    const stop = (label, session) => button(label, () => confirmSignal(root, session));
    updateWaits([...WAIT_COLUMNS, ['', ({ blocker }) => stop('Stop blocker', blocker)]], waits);
    updateSessions([...SESSION_COLUMNS, ['', row => stop('Stop', row)]], [...byPid.values()]);
  };
}

/** The tables change under the pointer, so the dialog names the session before anything is sent. */
function confirmSignal(root, { pid, usename, state, query }) {
  const failure = element('p.notice.bad');
  const send = terminate => request('signal', { pid: Number(pid), terminate }).then(() => {
    dialog.close();
    requestRefresh();
  }, error => { failure.textContent = error.message; });
  const cancel = Object.assign(button('Cancel statement', () => send(false)), { disabled: state?.startsWith('idle') });
  const note = 'An idle session has no statement to cancel. Terminating a session rolls back its transaction and releases its locks.';
  const dialog = showDialog(
    root, `Stop session ${pid}${usename ? ` of ${usename}` : ''}`, code(query), element('p.muted', note), failure,
    element('div.toolbar', cancel, button('Terminate session', () => send(true))),
  );
}

function stateOf({ state, blockers }) {
  if (blockers) return badge('blocked', 'bad');
  return state && badge(state, { active: 'good', idle: 'muted' }[state] ?? 'warn');
}
