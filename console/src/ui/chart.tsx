/** Time series chart. For accessibility, values are also available as text, by arrow keys and as a table. */

import 'uplot/dist/uPlot.min.css';

import { ChartLine, Table2 } from 'lucide-react';
import type { KeyboardEvent, ReactNode } from 'react';
import { useEffect, useId, useRef, useState, useSyncExternalStore } from 'react';
import UPlot from 'uplot';

import type { ChartList } from '../api/types';
import { clock, dateTime, number, precise } from '../format';
import { IconButton, Placeholder } from './basics';
import type { Line, PlotData } from './plot';
import { alignedData, HEIGHT, lineColour, plotOptions } from './plot';

interface Props extends PlotData {
  title: string;
  unit: string;
  /** Shown if there are no values. */
  empty?: string;
  /** Rendered below the chart, also if it is empty. */
  notes?: ReactNode;
  /** Rendered below a chart that has values. */
  children?: ReactNode;
}

export const NO_DATA = 'No data in this time range.';

const dark = matchMedia('(prefers-color-scheme: dark)');
const subscribe = (listener: () => void) => {
  dark.addEventListener('change', listener);
  return () => dark.removeEventListener('change', listener);
};

/** Includes the date unless it is today. */
const formatTime = (ms: number) => (new Date(ms).toDateString() === new Date().toDateString() ? clock(ms) : dateTime(ms));

const isValue = (value: unknown) => typeof value === 'number';

export const Chart = (props: Props) =>
  props.lines.some(({ values }) => values.some(isValue)) ? (
    <Plot {...props} />
  ) : (
    <figure className="chart">
      <figcaption>
        <strong>{props.title}</strong>
      </figcaption>
      <Placeholder>{props.empty ?? NO_DATA}</Placeholder>
      {props.notes}
    </figure>
  );

/** What a chart query left out of one field, or without `field`, of all its charts. */
export const Omissions = ({ list, field }: { list: Pick<ChartList, 'omissions'> | undefined; field?: string }) =>
  list?.omissions.filter((omission) => (omission.field ?? undefined) === field).map(({ message }) => <p key={message} className="omission">{message}</p>);

/** Uses more digits for values that differ little, such as a latitude. */
function legendFormat(lines: Line[]): (value: number) => string {
  const values = lines.flatMap(({ values }) => values.filter(isValue));
  const [min, max] = [values.reduce((a, b) => Math.min(a, b)), values.reduce((a, b) => Math.max(a, b))];
  const digits = min === max ? 7 : Math.ceil(Math.log10(Math.max(-min, max) / (max - min))) + 2;
  return digits <= 4 ? number : (value) => precise(Number(value.toPrecision(digits)));
}

function Plot(props: Props) {
  const { title, unit, at, lines, fitToData, threshold, notes, children } = props;
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<UPlot | null>(null);
  const id = useId();
  const isDark = useSyncExternalStore(subscribe, () => dark.matches);
  const [selected, setSelected] = useState<number | null>(null);
  const [isolated, setIsolated] = useState<string>();
  const [isTable, setTable] = useState(false);
  const only = lines.find(({ label }) => label === isolated)?.label;
  const shape = lines.map((line) => `${line.label}${line.low ? '~' : ''}`).join('\n');
  const latest = useRef(props);
  useEffect(() => {
    latest.current = props;
    plot.current?.setData(alignedData(props));
  }, [props]);
  useEffect(() => {
    const { current } = container;
    if (!current || isTable) return;
    const created = new UPlot({ ...plotOptions(() => latest.current, only, setSelected), width: current.clientWidth }, alignedData(latest.current), current);
    plot.current = created;
    const fit = new ResizeObserver(() => created.setSize({ width: current.clientWidth, height: HEIGHT }));
    fit.observe(current);
    return () => {
      fit.disconnect();
      created.destroy();
      plot.current = null;
    };
  }, [shape, fitToData, threshold, isDark, only, isTable]);

  const last = at.length - 1;
  const shown = selected !== null && selected <= last ? selected : last;
  const format = fitToData ? legendFormat(lines) : number;
  const valueOf = ({ values, low, high }: Line) => {
    // Lines need not share their times. A line that has stopped has no current value.
    const row = values.findLastIndex((value, index) => value !== undefined && index <= shown && (at[shown] ?? 0) - (at[index] ?? 0) <= ((at[last] ?? 0) - (at[0] ?? 0)) / 50);
    const [value, min, max] = [values[row], low?.[row], high?.[row]];
    const band = (only ?? lines.length === 1) && isValue(min) && isValue(max) && min < max ? ` (${format(min)} to ${format(max)})` : '';
    return isValue(value) ? `${format(value)} ${unit}${band}` : '–';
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
      <figcaption>
        <strong id={id}>{title}</strong>
        <small>{formatTime(at[shown] ?? 0)}</small>
        <IconButton icon={isTable ? ChartLine : Table2} label={isTable ? 'Show chart' : 'Show table'} action={() => setTable(!isTable)} />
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
        aria-valuetext={`${formatTime(at[shown] ?? 0)}, ${lines.map((line) => `${line.label}: ${valueOf(line)}`).join(', ')}`}
        onKeyDown={move}
      />
      {isTable && <DataTable {...props} />}
      <div className="values">
        {lines.map((line, index) => (
          <button key={index} type="button" title="Show only this line" aria-pressed={only === line.label} onClick={() => setIsolated(only === line.label ? undefined : line.label)}>
            <i style={{ background: lineColour(index) }} /> {line.label} <b>{valueOf(line)}</b>
          </button>
        ))}
      </div>
      {notes}
      {children}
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
              {lines.map(({ label, values, low, high }) => (
                <td key={label} className="figure">
                  {values[row] === null || values[row] === undefined ? '–' : (fitToData ? precise : number)(values[row])}
                  {isValue(low?.[row]) && isValue(high?.[row]) && low[row] < high[row] && <small> ({precise(low[row])} to {precise(high[row])})</small>}
                </td>
              ))}
            </tr>
          ))
          .reverse()}
      </tbody>
    </table>
  </div>
);
