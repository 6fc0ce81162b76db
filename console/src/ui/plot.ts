/** Configures uPlot, which draws the canvas of a chart. */

import type { AlignedData, Band, Options } from 'uplot';
import type UPlot from 'uplot';

import { dateTime, ticks } from '../format';
import { parse } from '../route';
import type { TimeRange } from '../time-range';
import { bounds, zoomTo } from '../time-range';

export interface Line {
  label: string;
  /** `null` interrupts the line; `undefined` does not. */
  values: (number | null | undefined)[];
  /** Minimum and maximum at each point, drawn as a band. */
  low?: (number | null | undefined)[];
  high?: (number | null | undefined)[];
}

export interface PlotData {
  /** Unix time in milliseconds. */
  at: number[];
  lines: Line[];
  /** Fit the y axis to the data instead of starting it at 0. */
  fitToData?: boolean;
  /** The shared range. Dragging across the chart changes it. */
  range?: TimeRange;
  /** Shaded periods, such as faults. */
  periods?: { label: string; from: number; to?: number | null }[];
  threshold?: number;
}

export const HEIGHT = 190;
const COLOURS = 8;
const TIME_STEPS_SECS = [1, 60].flatMap((unit) => [1, 2, 5, 10, 15, 30].map((step) => step * unit)).concat([1, 2, 3, 6, 12, 24, 48, 96, 168, 360, 720, 2_160, 8_760, 87_600].map((hours) => hours * 3_600));
const SINGLE_POINT_SECS = 60;

export const lineColour = (index: number) => `var(--line-${(index % COLOURS) + 1})`;

/** A canvas cannot resolve CSS variables. */
function resolveColour(colour: string, alpha = 1): string {
  const probe = document.body.appendChild(document.createElement('i'));
  probe.style.color = colour;
  const resolved = getComputedStyle(probe).color;
  probe.remove();
  return resolved.replace(')', `, ${alpha})`);
}

export const alignedData = ({ at, lines }: PlotData): AlignedData => [at.map((ms) => ms / 1000), ...lines.flatMap(({ values, low, high }) => (low && high ? [high, low, values] : [values]))];

/** `only` is the label of the single line to draw. `current` returns the latest data, which changes without a new plot. */
export function plotOptions(current: () => PlotData, only: string | undefined, onCursor: (index: number | null) => void): Omit<Options, 'width'> {
  const { lines, fitToData, range, threshold } = current();
  const [series, bands]: [Options['series'], Band[]] = [[{}], []];
  const isAlone = lines.length === 1 || only !== undefined;
  lines.forEach(({ label, low, high }, index) => {
    const [show, stroke] = [only === undefined || only === label, resolveColour(lineColour(index))];
    const fill = resolveColour(lineColour(index), isAlone ? 0.16 : 0.09);
    if (low && high) {
      series.push(...[high, low].map(() => ({ show, stroke: 'transparent', points: { show: false } })));
      bands.push({ series: [series.length - 2, series.length - 1], fill });
    }
    series.push({ label, show, stroke, width: 1.75, fill: isAlone && !fitToData ? fill : undefined, points: { show: false, fill: stroke, filter: isolatedPoints } });
  });
  const axis = { stroke: resolveColour('var(--dim)'), grid: { stroke: resolveColour('var(--edge)', 0.6), width: 1 }, ticks: { show: false }, font: '11px system-ui, sans-serif' };
  return {
    height: HEIGHT,
    series,
    bands,
    legend: { show: false },
    cursor: { y: false, points: { show: false }, drag: { x: range !== undefined, y: false, setScale: false, dist: 6 } },
    scales: {
      x: { range: () => timeAxis(current()) },
      y: { range: (_, min, max) => valueAxis(Math.min(min, threshold ?? min), Math.max(max, threshold ?? max), fitToData) },
    },
    axes: [
      { ...axis, size: 26, space: 56, incrs: TIME_STEPS_SECS, values: (_, splits) => timeLabels(splits) },
      // The library passes no labels before the first layout.
      { ...axis, size: (_, labels: string[] | null) => Math.max(40, ...(labels ?? []).map(({ length }) => 12 + 6.5 * length)), values: (_, splits) => ticks(splits) },
    ],
    hooks: {
      setCursor: [({ cursor }) => onCursor(cursor.idx ?? null)],
      draw: [(plot) => annotate(plot, current())],
      setSelect: [
        (plot) => {
          const { left, width } = plot.select;
          if (width > 0) zoomTo(plot.posToVal(left, 'x') * 1000, plot.posToVal(left + width, 'x') * 1000);
          plot.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false);
        },
      ],
    },
  };
}

/** A value without a neighbour has no line, so it needs a marker. */
function isolatedPoints({ data }: UPlot, series: number): number[] {
  const points = Array.from(data[series] ?? [], (value, index) => ({ value, index })).filter(({ value }) => value !== undefined);
  const has = (at: number) => typeof points[at]?.value === 'number';
  return points.filter((_, at) => has(at) && !has(at - 1) && !has(at + 1)).map(({ index }) => index);
}

/** A page's default range starts at the first value, but keeps its end, so that a source that has stopped is visible. */
function timeAxis({ at, range }: PlotData): [number, number] {
  const [first, last] = [at[0] ?? 0, at.at(-1) ?? 0];
  const [from, to] = range ? bounds(range) : [first, last];
  const isSelected = range && (range.to !== '' || parse(location.hash).query.has('from'));
  const [start, end] = isSelected ? [from, to] : [first, Math.max(last, to)];
  const margin = at.length === 1 && !isSelected ? SINGLE_POINT_SECS : 0;
  return [start / 1000 - margin, end / 1000 + margin];
}

function valueAxis(min: number, max: number, fitToData = false): [number, number] {
  if (!fitToData) return [Math.min(0, min), max > 0 ? max * 1.1 : 1];
  const margin = Math.max((max - min) * 0.08, Math.abs(max) * (min === max ? 0.05 : 1e-9)) || 1;
  return [min - margin, max + margin];
}

function timeLabels(splits: number[]): string[] {
  const step = (splits[1] ?? 0) - (splits[0] ?? 0);
  return splits.map((secs) => {
    const time = dateTime(secs * 1000).slice(11);
    if (time === '00:00:00') return new Date(secs * 1000).toLocaleDateString('en', { month: 'short', day: 'numeric' });
    return step >= 60 ? time.slice(0, 5) : time;
  });
}

function annotate(plot: UPlot, { periods = [], threshold }: PlotData): void {
  const { ctx, bbox } = plot;
  ctx.save();
  ctx.beginPath();
  ctx.rect(bbox.left, bbox.top, bbox.width, bbox.height);
  ctx.clip();
  ctx.textAlign = 'left';
  let labelEnd = 0;
  for (const { label, from, to } of periods.toSorted((a, b) => a.from - b.from)) {
    const [left, right] = [plot.valToPos(from / 1000, 'x', true), to ? plot.valToPos(to / 1000, 'x', true) : bbox.left + bbox.width];
    ctx.fillStyle = resolveColour('var(--bad)', 0.13);
    ctx.fillRect(left, bbox.top, right - left, bbox.height);
    ctx.fillStyle = resolveColour('var(--bad)');
    ctx.fillRect(left - 1, bbox.top, 1, bbox.height);
    const { width } = ctx.measureText(label);
    const x = Math.min(left + 4, bbox.left + bbox.width - width - 6);
    if (x < labelEnd || left > bbox.left + bbox.width) continue;
    ctx.fillText(label, x, bbox.top + bbox.height - 10 * devicePixelRatio);
    labelEnd = x + width + 8;
  }
  if (threshold !== undefined) {
    ctx.fillStyle = resolveColour('var(--bad)');
    for (let x = bbox.left; x < bbox.left + bbox.width; x += 10) ctx.fillRect(x, Math.round(plot.valToPos(threshold, 'y', true)), 6, 1);
  }
  ctx.restore();
}
