import { view } from '../api.js';
import { badge, element, tableCard } from '../dom.js';
import { bytes, duration } from '../format.js';
import { historyCharts } from '../history.js';

export const title = 'Archive and slots';

const CHARTS = [
  { name: 'archive_lag', title: 'Archive lag', note: '0 without a continuous backup', format: duration },
  { name: 'slot_lag', label: 'Slot', title: 'Slot lag', note: 'age of the oldest unsent commit', format: duration },
];

const COLUMNS = [
  ['Slot', slot => slot.slot_name],
  ['Database', slot => slot.database],
  ['State', stateOf],
  ['Lag', slot => duration(slot.lag_seconds), 'number'],
  ['Retained on this node', slot => bytes(slot.retained_bytes), 'number'],
];

export function mount(root, signal) {
  const updateCharts = historyCharts(root, CHARTS, signal);
  const failure = root.appendChild(element('p.notice.warn'));
  const update = tableCard(root, 'Replication slots', 'Largest lag first', 'There are no replication slots.');
  return async () => {
    await updateCharts();
    // The list needs a quorum, and the charts must stay readable without one.
    try {
      update(COLUMNS, await view('slots'));
      failure.textContent = '';
    } catch (error) {
      failure.textContent = `The list of slots could not be refreshed: ${error.message}`;
    }
  };
}

function stateOf({ active, invalidation_reason }) {
  if (invalidation_reason) return badge(`lost: ${invalidation_reason}`, 'bad');
  return active === 't' ? badge('streaming', 'good') : badge('no consumer', 'warn');
}
