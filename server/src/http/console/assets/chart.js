// A time series chart, drawn by uPlot.

import { card, element } from './dom.js';
import { timeOfDay } from './format.js';

const HEIGHT = 210;
const MIN_SPAN_SECONDS = 60;

const color = name => () => getComputedStyle(document.body).getPropertyValue(`--${name}`);

/**
 * Appends a chart to `root`, and returns `update(samples)`. A line is `[field, label, tone]`.
 * `signal` releases the chart.
 */
export function chartCard(root, { title, note, format, lines }, signal) {
  const content = element('div');
  root.append(card(title, note, content));
  const axis = {
    stroke: color('muted'),
    font: '11px Inter, system-ui, sans-serif',
    grid: { stroke: color('line'), width: 1 },
    ticks: { show: false },
  };
  const series = lines.map(([, label, tone], index) => ({
    label,
    width: 2,
    stroke: color(tone),
    fill: index === 0 ? () => `${color(tone)()}1c` : undefined,
    points: { show: false },
    // Show the latest value unless the pointer is over the chart.
    value: (plot, value, line, hovered) => format(hovered == null ? plot.data[line]?.at(-1) : value),
  }));
  const plot = new uPlot({
    width: content.clientWidth,
    height: HEIGHT,
    cursor: { drag: { x: false }, y: false },
    scales: {
      x: { range: (_, min, max) => [Math.min(min, max - MIN_SPAN_SECONDS), max] },
      y: { range: (_, min, max) => [0, max * 1.15 || 1] },
    },
    axes: [
      { ...axis, size: 28, space: 80, values: (_, ticks) => ticks.map(time => timeOfDay(new Date(time * 1000))) },
      { ...axis, size: 54, values: (_, ticks) => ticks.map(format) },
    ],
    series: [{}, ...series],
  }, [], content);
  const resize = new ResizeObserver(() => plot.setSize({ width: content.clientWidth, height: HEIGHT }));
  resize.observe(content);
  signal.addEventListener('abort', () => {
    resize.disconnect();
    plot.destroy();
  });
  const fields = ['time', ...lines.map(([field]) => field)];
  return samples => plot.setData(fields.map(field => samples.map(sample => sample[field] ?? null)));
}
