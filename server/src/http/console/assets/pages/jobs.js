import { view } from '../api.js';
import { badge, bar, code, element, tableCard } from '../dom.js';
import { bytes, number } from '../format.js';

export const title = 'Jobs and backups';

const TONES = { running: 'info', succeeded: 'good', canceled: 'muted', failing: 'bad', failed: 'bad' };

/** Drops the seconds and the zone of a timestamp. */
const time = timestamp => timestamp?.slice(0, 16);

const COLUMNS = [
  ['Job', job => job.job_id],
  ['Description', job => code([job.description, element('div.bad', job.error), element('div.warn', job.warnings)])],
  ['State', job => badge(job.state, TONES[job.state] ?? 'warn')],
  ['Progress', job => job.percent && [`${number(job.percent)}%`, bar(job.percent / 100)], 'number'],
  ['Rows', job => number(job.rows), 'number'],
  ['Size', job => bytes(job.bytes), 'number'],
  ['Created (UTC)', job => time(job.created)],
  ['Finished (UTC)', job => time(job.finished)],
];

export function mount(root) {
  const updateBackups = tableCard(root, 'Backups', 'Newest first', 'There are no backup jobs.');
  const updateOthers = tableCard(root, 'Other jobs', 'Newest first', 'There are no other jobs.');
  return async () => {
    const jobs = (await view('jobs')).sort((a, b) => b.created.localeCompare(a.created));
    updateBackups(COLUMNS, jobs.filter(job => job.kind.endsWith('backup')));
    updateOthers(COLUMNS, jobs.filter(job => !job.kind.endsWith('backup')));
  };
}
