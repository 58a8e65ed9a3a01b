import { view } from '../api.js';
import { bar, code, tableCard } from '../dom.js';
import { bytes, number, sum } from '../format.js';

export const title = 'Tables';

/** Measuring an index reads its first entries. */
export const intervalMs = 60000;

const sizeOf = table => sum([table.table_bytes, table.index_bytes]);

export function mount(root) {
  const note = 'The 100 largest in the database of this login; estimates for one replica';
  const update = tableCard(root, 'Table sizes', note, 'This database has no tables.');
  return async () => {
    const tables = await view('tables');
    const total = sum(tables.map(sizeOf));
    update([
      ['Table', table => code(`${table.schemaname}.${table.relname}`)],
      ['Total size', table => [bytes(sizeOf(table)), bar(sizeOf(table) / total)], 'number'],
      ['Index size', table => bytes(table.index_bytes), 'number'],
      ['Rows', table => number(table.n_live_tup), 'number'],
      ['Rows written', table => number(table.rows_written), 'number'],
      ['Full scans', table => number(table.seq_scan), 'number'],
      ['Index scans', table => number(table.idx_scan), 'number'],
    ], tables);
  };
}
