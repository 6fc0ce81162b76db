/** Lines over time. Who sees no picture has the same in words: the last value, each point by arrow keys, a table. */

import 'uplot/dist/uPlot.min.css';

import type { KeyboardEvent } from 'react';
import { useEffect, useId, useMemo, useRef, useState, useSyncExternalStore } from 'react';
import type { AlignedData, Band, Options } from 'uplot';
import UPlot from 'uplot';

import { clock, moment, number, precise, ticks } from '../format';
import { Empty } from './basics';

export interface Line {
  label: string;
  values: (number | null)[];
  /** The least and the most at each point, drawn as a band. */
  low?: (number | null)[];
  high?: (number | null)[];
}

interface Props {
  title: string;
  unit: string;
  /** Milliseconds since 1970. */
  at: number[];
  lines: Line[];
  /** Where only the change counts; otherwise the picture begins at 0. */
  isClose?: boolean;
}

const HEIGHT = 170;
const ALONE_SECS = 60;
const COLOURS = ['--line-1', '--line-2', '--line-3', '--line-4', '--line-5', '--line-6'];

const dark = matchMedia('(prefers-color-scheme: dark)');
const listen = (tell: () => void) => {
  dark.addEventListener('change', tell);
  return () => dark.removeEventListener('change', tell);
};

function drawn(lines: Line[]): { data: (number | null)[][]; series: Options['series']; bands: Band[] } {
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

/** As long a time as the picture shows. */
function label(secs: number, from: number, to: number): string {
  const text = new Date(secs * 1000).toLocaleString('sv-SE');
  if (to - from > 2 * 86_400) return text.slice(5, 10);
  return to - from > 600 ? text.slice(11, 16) : text.slice(11);
}

/** The library passes no labels before the first layout. */
const axisWidth = (labels: string[] | null) => Math.max(48, ...(labels ?? []).map(({ length }) => 12 + 6.5 * length));

/** With its day, unless that is today. */
const when = (ms: number) => (new Date(ms).toDateString() === new Date().toDateString() ? clock(ms) : moment(ms));

export const Chart = (props: Props) =>
  props.at.length === 0 ? (
    <figure className="chart">
      <figcaption>
        <strong>{props.title}</strong>
      </figcaption>
      <Empty>Nothing yet.</Empty>
    </figure>
  ) : (
    <Drawn {...props} />
  );

function Drawn({ title, unit, at, lines, isClose = false }: Props) {
  const place = useRef<HTMLDivElement>(null);
  const plot = useRef<UPlot | null>(null);
  const id = useId();
  const isDark = useSyncExternalStore(listen, () => dark.matches);
  const [chosen, setChosen] = useState<number | null>(null);
  const [isTable, setTable] = useState(false);
  const shape = lines.map((line) => `${line.label}${line.low ? '~' : ''}`).join('\n');
  const data = useMemo(() => [at.map((ms) => ms / 1000), ...drawn(lines).data] as AlignedData, [at, lines]);
  const latest = useRef({ data, lines });
  useEffect(() => {
    latest.current = { data, lines };
    plot.current?.setData(data);
  }, [data, lines]);
  useEffect(() => {
    const { current } = place;
    if (!current) return;
    const style = getComputedStyle(document.documentElement);
    const axis = {
      stroke: style.getPropertyValue('--dim'),
      grid: { stroke: style.getPropertyValue('--edge'), width: 1 },
      ticks: { show: false },
      font: '11px system-ui, sans-serif',
    };
    const { series, bands } = drawn(latest.current.lines);
    const options: Options = {
      width: current.clientWidth,
      height: HEIGHT,
      series,
      bands,
      legend: { show: false },
      cursor: { y: false, drag: { x: false, y: false } },
      scales: {
        // Around a single point the library would draw years.
        x: { range: (_, min, max) => (latest.current.data[0].length > 1 ? [min, max] : [min - ALONE_SECS, min + ALONE_SECS]) },
        y: isClose ? {} : { range: (_, min, max) => [Math.min(0, min), max > 0 ? max * 1.1 : 1] },
      },
      axes: [{ ...axis, size: 26, values: (_, splits) => splits.map((secs) => label(secs, splits[0] ?? 0, splits.at(-1) ?? 0)) }, { ...axis, size: (_, labels) => axisWidth(labels), values: (_, splits) => ticks(splits) }],
      hooks: { setCursor: [({ cursor }) => setChosen(cursor.idx ?? null)] },
    };
    const made = new UPlot(options, latest.current.data, current);
    plot.current = made;
    const fit = new ResizeObserver(() => made.setSize({ width: current.clientWidth, height: HEIGHT }));
    fit.observe(current);
    return () => {
      fit.disconnect();
      made.destroy();
      plot.current = null;
    };
  }, [shape, isClose, isDark]);

  const last = at.length - 1;
  const shown = chosen !== null && chosen <= last ? chosen : last;
  const said = (line: Line, at: number) => {
    const value = line.values[at];
    return `${line.label}: ${value === null || value === undefined ? '–' : `${(isClose ? precise : number)(value)} ${unit}`}`;
  };
  const move = (event: KeyboardEvent) => {
    const steps: Record<string, number> = { ArrowLeft: -1, ArrowRight: 1, Home: -last, End: last };
    const step = steps[event.key];
    if (step === undefined) return;
    event.preventDefault();
    setChosen(Math.min(last, Math.max(0, shown + step)));
  };
  return (
    <figure className="chart" aria-labelledby={id}>
      <figcaption id={id}>
        <strong>{title}</strong>
        <span className="values">
          {lines.map((line, at) => (
            <span key={line.label}>
              <i style={{ background: `var(${COLOURS[at % COLOURS.length] ?? ''})` }} /> {said(line, shown)}
            </span>
          ))}
          <span className="dim">{when(at[shown] ?? 0)}</span>
        </span>
        <button type="button" className="quiet" onClick={() => setTable(!isTable)} aria-expanded={isTable}>
          {isTable ? 'As a picture' : 'As a table'}
        </button>
      </figcaption>
      <div
        ref={place}
        hidden={isTable}
        role="slider"
        tabIndex={0}
        aria-label={`${title}, point by point`}
        aria-valuemin={0}
        aria-valuemax={last}
        aria-valuenow={shown}
        aria-valuetext={`${when(at[shown] ?? 0)}, ${lines.map((line) => said(line, shown)).join(', ')}`}
        onKeyDown={move}
      />
      {isTable && <Points title={title} unit={unit} at={at} lines={lines} isClose={isClose} />}
    </figure>
  );
}

const Points = ({ title, unit, at, lines, isClose }: Props) => (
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
              <td>{when(ms)}</td>
              {lines.map(({ label, values }) => (
                <td key={label} className="figure">
                  {values[row] === null || values[row] === undefined ? '–' : (isClose ? precise : number)(values[row])}
                </td>
              ))}
            </tr>
          ))
          .reverse()}
      </tbody>
    </table>
  </div>
);
