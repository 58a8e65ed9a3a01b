import { request } from '../api.js';
import { badge, code, filterBar, missingNotice, tableCard } from '../dom.js';

export const title = 'Events';

const COLUMNS = [
  ['Time', event => new Date(event.time_millis).toLocaleString('en-GB', { dateStyle: 'medium', timeStyle: 'medium' })],
  ['Reported by', event => `Node ${event.node}`],
  ['Level', event => badge(event.level.toLowerCase(), { ERROR: 'bad', WARN: 'warn' }[event.level] ?? 'muted')],
  ['Event', event => code(event.text)],
];

export function mount(root) {
  const [filters, updateMissing] = [filterBar(root, 'Warnings and errors only'), missingNotice(root)];
  const update = tableCard(root, 'Latest events', 'Up to 200, newest first', 'No event matches.');
  return async () => {
    const [search, warnings] = filters();
    const { events, missing } = await request(`events?${new URLSearchParams({ search, warnings })}`);
    updateMissing(missing);
    update(COLUMNS, events.map(([node, event]) => ({ node, ...event })));
  };
}
