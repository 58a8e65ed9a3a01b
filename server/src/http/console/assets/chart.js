// A time series chart, drawn by uPlot.

import { card, element } from './dom.js';
import { bytes, timeOfDay } from './format.js';

const HEIGHT = 150;

/** These are legible on light and on dark cards. */
const PALETTE = ['#16a08f', '#5580e8', '#d98a1c', '#d9538c', '#9468d9', '#7f9c2a', '#2ba3cf', '#a8745a', '#84919a'];

/** Distances between ticks that are round in binary units. */
const BYTE_STEPS = Array.from({ length: 50 }, (_, exponent) => 2 ** exponent);

/** Distances between ticks, in seconds. Each is at most twice the last, so several ticks always fit. */
const TIME_STEPS = [10, 20, 30, 60, 120, 180, 300, 600, 900, 1800, 3600, 7200, 10800, 21600, 43200];

const color = name => () => getComputedStyle(document.body).getPropertyValue(`--${name}`);

/**
 * Appends a chart to `root`, and returns `update(times, lines)`. Times are in seconds since the
 * epoch. A line is `{label, colorIndex, latest, values}`, with a number or null for each time.
 * `signal` releases the chart.
 */
export function chartCard(root, { title, note, format }, signal) {
  const content = element('div');
  root.append(card(title, note, content));
  let [plot, shown] = [null, null];
  const resize = new ResizeObserver(() => plot?.setSize({ width: content.clientWidth, height: HEIGHT }));
  resize.observe(content);
  signal.addEventListener('abort', () => {
    resize.disconnect();
    plot?.destroy();
  });
  const labels = lines => lines?.map(line => line.label).join();
  return (times, lines) => {
    if (signal.aborted) return;
    const isSame = labels(lines) === labels(shown);
    const data = [times, ...lines.map(line => line.values)];
    shown = lines;
    if (isSame) return plot?.setData(data);
    plot?.destroy();
    content.replaceChildren(lines.length ? '' : element('p.empty', 'Nothing was recorded in this period.'));
    plot = lines.length ? new uPlot(options(content.clientWidth, format, () => shown), data, content) : null;
  };
}

function options(width, format, lines) {
  const axis = {
    stroke: color('muted'),
    font: '11px Inter, system-ui, sans-serif',
    grid: { stroke: color('line'), width: 1 },
    ticks: { show: false },
  };
  const series = lines().map(({ label, colorIndex }, index) => ({
    label,
    width: 2,
    stroke: PALETTE[colorIndex % PALETTE.length],
    // A value between two gaps has no line.
    points: { show: true, size: 3, fill: PALETTE[colorIndex % PALETTE.length] },
    // Show the latest value unless the pointer is over the chart.
    value: (plot, value, line, hovered) => format(hovered == null ? lines()[index]?.latest : value),
  }));
  return {
    width,
    height: HEIGHT,
    cursor: { drag: { x: false }, y: false },
    scales: { y: { range: (_, min, max) => [0, max * 1.15 || 1] } },
    axes: [
      { ...axis, size: 28, space: 55, incrs: TIME_STEPS, values: timeLabels },
      { ...axis, size: 60, ...(format === bytes && { incrs: BYTE_STEPS }), values: (_, ticks) => ticks.map(format) },
    ],
    series: [{}, ...series],
  };
}

function timeLabels(_, ticks) {
  const length = ticks.some(time => time % 60) ? 'hh:mm:ss'.length : 'hh:mm'.length;
  return ticks.map(time => timeOfDay(new Date(time * 1000)).slice(0, length));
}
