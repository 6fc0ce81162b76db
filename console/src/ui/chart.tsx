/** Time series chart. For accessibility, values are also available as text, by arrow keys and as a table. */

import 'uplot/dist/uPlot.min.css';

import type { KeyboardEvent } from 'react';
import { useEffect, useId, useMemo, useRef, useState, useSyncExternalStore } from 'react';
import type { AlignedData, Band, Options } from 'uplot';
import UPlot from 'uplot';

import { clock, dateTime, number, precise, ticks } from '../format';
import { Empty } from './basics';

export interface Line {
  label: string;
  values: (number | null)[];
  /** Minimum and maximum at each point, drawn as a band. */
  low?: (number | null)[];
  high?: (number | null)[];
}

interface Props {
  title: string;
  unit: string;
  /** Unix time in milliseconds. */
  at: number[];
  lines: Line[];
  /** Fit the y axis to the data instead of starting it at 0. */
  fitToData?: boolean;
}

const HEIGHT = 170;
const SINGLE_POINT_SECS = 60;
const COLOURS = ['--line-1', '--line-2', '--line-3', '--line-4', '--line-5', '--line-6'];

const dark = matchMedia('(prefers-color-scheme: dark)');
const subscribe = (listener: () => void) => {
  dark.addEventListener('change', listener);
  return () => dark.removeEventListener('change', listener);
};

function buildSeries(lines: Line[]): { data: (number | null)[][]; series: Options['series']; bands: Band[] } {
  const style = getComputedStyle(document.documentElement);
  const [data, series, bands]: [(number | null)[][], Options['series'], Band[]] = [[], [{}], []];
  lines.forEach(({ label, values, low, high }, at) => {
    const stroke = style.getPropertyValue(COLOURS[at % COLOURS.length] ?? '');
    if (low && high) {
      data.push(high, low);
      series.push({ stroke: 'transparent', points: { show: false } }, { stroke: 'transparent', points: { show: false } });
      bands.push({ series: [series.length - 2, series.length - 1], fill: `color-mix(in srgb, ${stroke} 18%, transparent)` });
    }
    data.push(values);
    series.push({ label, stroke, width: 1.5, points: { show: values.length < 3 } });
  });
  return { data, series, bands };
}

/** Formats a time axis label with a precision that suits the displayed range. */
function label(secs: number, from: number, to: number): string {
  const text = new Date(secs * 1000).toLocaleString('sv-SE');
  if (to - from > 2 * 86_400) return text.slice(5, 10);
  return to - from > 600 ? text.slice(11, 16) : text.slice(11);
}

/** The library passes no labels before the first layout. */
const axisWidth = (labels: string[] | null) => Math.max(48, ...(labels ?? []).map(({ length }) => 12 + 6.5 * length));

/** Includes the date unless it is today. */
const formatTime = (ms: number) => (new Date(ms).toDateString() === new Date().toDateString() ? clock(ms) : dateTime(ms));

export const Chart = (props: Props) =>
  props.at.length === 0 ? (
    <figure className="chart">
      <figcaption>
        <strong>{props.title}</strong>
      </figcaption>
      <Empty>No data yet.</Empty>
    </figure>
  ) : (
    <Plot {...props} />
  );

function Plot({ title, unit, at, lines, fitToData = false }: Props) {
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<UPlot | null>(null);
  const id = useId();
  const isDark = useSyncExternalStore(subscribe, () => dark.matches);
  const [selected, setSelected] = useState<number | null>(null);
  const [isTable, setTable] = useState(false);
  const shape = lines.map((line) => `${line.label}${line.low ? '~' : ''}`).join('\n');
  const data = useMemo(() => [at.map((ms) => ms / 1000), ...buildSeries(lines).data] as AlignedData, [at, lines]);
  const latest = useRef({ data, lines });
  useEffect(() => {
    latest.current = { data, lines };
    plot.current?.setData(data);
  }, [data, lines]);
  useEffect(() => {
    const { current } = container;
    if (!current) return;
    const style = getComputedStyle(document.documentElement);
    const axis = {
      stroke: style.getPropertyValue('--dim'),
      grid: { stroke: style.getPropertyValue('--edge'), width: 1 },
      ticks: { show: false },
      font: '11px system-ui, sans-serif',
    };
    const { series, bands } = buildSeries(latest.current.lines);
    const options: Options = {
      width: current.clientWidth,
      height: HEIGHT,
      series,
      bands,
      legend: { show: false },
      cursor: { y: false, drag: { x: false, y: false } },
      scales: {
        // For a single point, uPlot would choose a range of several years.
        x: { range: (_, min, max) => (latest.current.data[0].length > 1 ? [min, max] : [min - SINGLE_POINT_SECS, min + SINGLE_POINT_SECS]) },
        y: fitToData ? {} : { range: (_, min, max) => [Math.min(0, min), max > 0 ? max * 1.1 : 1] },
      },
      axes: [{ ...axis, size: 26, values: (_, splits) => splits.map((secs) => label(secs, splits[0] ?? 0, splits.at(-1) ?? 0)) }, { ...axis, size: (_, labels) => axisWidth(labels), values: (_, splits) => ticks(splits) }],
      hooks: { setCursor: [({ cursor }) => setSelected(cursor.idx ?? null)] },
    };
    const created = new UPlot(options, latest.current.data, current);
    plot.current = created;
    const fit = new ResizeObserver(() => created.setSize({ width: current.clientWidth, height: HEIGHT }));
    fit.observe(current);
    return () => {
      fit.disconnect();
      created.destroy();
      plot.current = null;
    };
  }, [shape, fitToData, isDark]);

  const last = at.length - 1;
  const shown = selected !== null && selected <= last ? selected : last;
  const describePoint = (line: Line, at: number) => {
    const value = line.values[at];
    return `${line.label}: ${value === null || value === undefined ? '–' : `${(fitToData ? precise : number)(value)} ${unit}`}`;
  };
  const move = (event: KeyboardEvent) => {
    const steps: Record<string, number> = { ArrowLeft: -1, ArrowRight: 1, Home: -last, End: last };
    const step = steps[event.key];
    if (step === undefined) return;
    event.preventDefault();
    setSelected(Math.min(last, Math.max(0, shown + step)));
  };
  return (
    <figure className="chart" aria-labelledby={id}>
      <figcaption id={id}>
        <strong>{title}</strong>
        <span className="values">
          {lines.map((line, at) => (
            <span key={line.label}>
              <i style={{ background: `var(${COLOURS[at % COLOURS.length] ?? ''})` }} /> {describePoint(line, shown)}
            </span>
          ))}
          <span className="dim">{formatTime(at[shown] ?? 0)}</span>
        </span>
        <button type="button" className="quiet" onClick={() => setTable(!isTable)} aria-expanded={isTable}>
          {isTable ? 'Show chart' : 'Show table'}
        </button>
      </figcaption>
      <div
        ref={container}
        hidden={isTable}
        role="slider"
        tabIndex={0}
        aria-label={`${title}, data points`}
        aria-valuemin={0}
        aria-valuemax={last}
        aria-valuenow={shown}
        aria-valuetext={`${formatTime(at[shown] ?? 0)}, ${lines.map((line) => describePoint(line, shown)).join(', ')}`}
        onKeyDown={move}
      />
      {isTable && <DataTable title={title} unit={unit} at={at} lines={lines} fitToData={fitToData} />}
    </figure>
  );
}

const DataTable = ({ title, unit, at, lines, fitToData }: Props) => (
  <div className="table" tabIndex={0} role="region" aria-label={title}>
    <table>
      <thead>
        <tr>
          <th scope="col">Time</th>
          {lines.map(({ label }) => (
            <th key={label} scope="col" className="figure">
              {unit ? `${label} (${unit})` : label}
            </th>
          ))}
        </tr>
      </thead>
      <tbody>
        {at
          .map((ms, row) => (
            <tr key={ms}>
              <td>{formatTime(ms)}</td>
              {lines.map(({ label, values }) => (
                <td key={label} className="figure">
                  {values[row] === null || values[row] === undefined ? '–' : (fitToData ? precise : number)(values[row])}
                </td>
              ))}
            </tr>
          ))
          .reverse()}
      </tbody>
    </table>
  </div>
);
