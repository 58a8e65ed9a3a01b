// Formats numbers, which may be given as strings. A missing value becomes a dash.

const BYTE_UNITS = [[2 ** 40, 'TiB'], [2 ** 30, 'GiB'], [2 ** 20, 'MiB'], [2 ** 10, 'KiB'], [1, 'B']];
const TIME_UNITS = [[86400, 'd'], [3600, 'h'], [60, 'min'], [1, 's'], [1e-3, 'ms'], [1e-6, 'µs']];

export function number(value) {
  if (value == null) return '–';
  return Number(value).toLocaleString('en-US', { maximumFractionDigits: value < 1 ? 2 : value < 10 ? 1 : 0 });
}

function scaled(value, units) {
  if (value == null) return '–';
  const unit = units.find(([size]) => value >= size);
  return unit ? `${number(value / unit[0])} ${unit[1]}` : '0';
}

export const bytes = count => scaled(count, BYTE_UNITS);

export const duration = seconds => scaled(seconds, TIME_UNITS);

export const percent = fraction => (fraction == null ? '–' : `${number(100 * fraction)}%`);

export const timeOfDay = date => date.toLocaleTimeString('en-GB');

export const sum = values => values.reduce((total, value) => total + Number(value), 0);
