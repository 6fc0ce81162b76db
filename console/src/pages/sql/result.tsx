/** Shows the result of a query as a time series, a single value, a table or a map. */

import type { SqlPreview } from '../../api/sql';
import type { DashboardPanel, Json } from '../../api/types';
import { count, dateTime, number, precise, short } from '../../format';
import { to } from '../../route';
import type { TimeRange } from '../../time-range';
import { Code, Placeholder } from '../../ui/basics';
import { Chart } from '../../ui/chart';
import { toLines } from '../../ui/lines';
import { PositionMap } from '../../ui/map';
import { Table } from '../../ui/table';

export const PANEL_TYPES = [
  ['time_series', 'Time series'],
  ['single_value', 'Single value'],
  ['table', 'Table'],
  ['map', 'Map'],
] as const;

export const LINES_MAX = 16;
const BARS_MAX = 30;

const isNumericType = (type: string) => /^(int\d|float\d|numeric)$/.test(type);
const isTimeType = (type: string) => /^(timestamp|date)/.test(type);
export const isLatitude = (name: string) => /(^|[._])lat(itude)?$/i.test(name);
export const isLongitude = (name: string) => /(^|[._])(lon(gitude)?|lng)$/i.test(name);

/** NaN for NULL and for text that is no number. */
export const asNumber = (value: Json | undefined) => Number(short(value).trim() || NaN);

/** A timestamp without a zone is UTC. */
export const asTime = (value: Json | undefined) => Date.parse(short(value).replace(/[T ]([\d:.]+)$/, 'T$1Z'));

export const telemetryLink = (device: string, range?: TimeRange) => to(['devices', device], { show: 'telemetry', time: 'device', ...range });

interface Props {
  result: SqlPreview;
  panel: Pick<DashboardPanel, 'title' | 'type' | 'unit'>;
  /** Set if the query uses the shared range. */
  range?: TimeRange;
  /** Shows numbers and times exactly as the server returned them. */
  isExact?: boolean;
}

export function QueryResultView(props: Props) {
  const View = { time_series: TimeSeries, single_value: SingleValue, table: ResultTable, map: ResultMap }[props.panel.type];
  return (
    <>
      {props.result.isTruncated && <p className="error" role="alert">Only the first {count(props.result.rows.length)} rows are shown.</p>}
      <View {...props} />
      <Notices result={props.result} />
    </>
  );
}

const Notices = ({ result }: { result: SqlPreview | undefined }) =>
  result?.notices.map((notice) => (
    <p key={notice}>
      <small>Notice: <Code text={notice} /></small>
    </p>
  ));

const columnsOf = ({ columns }: SqlPreview) => columns.map((column, at) => ({ ...column, at }));

/** Text columns name the lines. Beside one other number, `min` and `max` are its band. */
export function seriesColumns(result: SqlPreview) {
  const columns = columnsOf(result);
  const time = columns.find(({ type }) => isTimeType(type));
  const numbers = columns.filter(({ type }) => isNumericType(type));
  const labels = columns.filter(({ type }) => !isNumericType(type) && !isTimeType(type));
  const labelOf = (row: Json[]) => labels.map(({ at }) => short(row[at])).join(', ');
  const [first] = numbers;
  // A time after the numbers is an aggregate, such as the latest message.
  const isAggregate = time && first && time.at > first.at && labels.length > 0 && new Set(result.rows.map(labelOf)).size === result.rows.length;
  return { time: isAggregate ? undefined : time, first, numbers, labels, labelOf };
}

function TimeSeries({ result, panel: { title, unit }, range }: Props) {
  const { time, first, numbers, labels, labelOf } = seriesColumns(result);
  if (!first) return <Placeholder>A chart needs a numeric column.</Placeholder>;
  if (!time) {
    return <Bars name={first.name} bars={result.rows.map((row) => ({ label: labelOf(row), value: asNumber(row[first.at]) }))} />;
  }
  const [low, high] = ['min', 'max'].map((bound) => numbers.find(({ name }) => name === bound));
  const hasBand = numbers.length === 3 && low && high;
  const values = hasBand ? numbers.filter((column) => column !== low && column !== high) : numbers;
  const points = result.rows.flatMap((row) =>
    values.map(({ name, at }) => ({
      label: labels.length > 0 && values.length === 1 ? labelOf(row) : `${labelOf(row)} ${name}`.trim(),
      at: asTime(row[time.at]),
      value: asNumber(row[at]),
      ...(hasBand && { low: asNumber(row[low.at]), high: asNumber(row[high.at]) }),
    })),
  ).filter(({ value }) => Number.isFinite(value));
  const names = [...new Set(points.toSorted((a, b) => b.value - a.value).map(({ label }) => label))];
  const shown = new Set(names.slice(0, LINES_MAX));
  return (
    <Chart title={title} unit={unit ?? ''} fitToData range={range} {...toLines(points.filter(({ label }) => shown.has(label)))}>
      {names.length > LINES_MAX && <p className="omission">Only the {LINES_MAX} of {count(names.length)} lines with the highest values are shown.</p>}
      {new Set(points.map(({ label, at }) => `${at} ${label}`)).size < points.length && <p className="notice">Of rows with the same time, only one is drawn. Aggregate them, or select a text column that distinguishes them.</p>}
    </Chart>
  );
}

function Bars({ name, bars }: { name: string; bars: { label: string; value: number }[] }) {
  const values = [0, ...bars.slice(0, BARS_MAX).map(({ value }) => value).filter(Number.isFinite)];
  const least = Math.min(...values);
  const percent = (length: number) => `${(100 * length) / (Math.max(...values) - least) || 0}%`;
  return (
    <figure className="chart">
      <figcaption>{name}{bars.length > BARS_MAX && `, first ${BARS_MAX} of ${count(bars.length)} rows`}</figcaption>
      <ul className="counts" tabIndex={0}>
        {bars.slice(0, BARS_MAX).map(({ label, value }, index) => (
          <li key={index}>
            {label || index + 1}
            <i style={{ marginLeft: percent(Math.min(0, value) - least), width: percent(Math.abs(value)) }} />
            <span>{Number.isNaN(value) ? '–' : number(value)}</span>
          </li>
        ))}
      </ul>
    </figure>
  );
}

function SingleValue({ result: { columns, rows }, panel: { unit } }: Props) {
  const at = columns.findIndex(({ type }) => isNumericType(type));
  const value = rows[0]?.[Math.max(0, at)] ?? null;
  return (
    <p className="single-value">
      <strong>{value === null ? 'No data' : at >= 0 && Math.abs(asNumber(value)) <= Number.MAX_SAFE_INTEGER ? number(asNumber(value)) : short(value)}</strong> {value !== null && unit}
      {rows.length > 1 && <small> (first of {count(rows.length)} rows)</small>}
    </p>
  );
}

function ResultTable({ result, range, isExact, panel }: Props) {
  const cell = (value: Json | undefined, name: string, type: string) => {
    if (value === null) return <i className="dim">NULL</i>;
    if (name === 'device' && typeof value === 'string') return <a href={telemetryLink(value, range)}>{value}</a>;
    if (isExact) return short(value);
    return type === 'timestamptz' ? dateTime(asTime(value)) : type.startsWith('float') || type === 'numeric' ? precise(asNumber(value)) : short(value);
  };
  return (
    <Table<{ values: Json[]; index: number }>
      label={isExact ? panel.title : `Rows of ${panel.title}`}
      rows={result.rows.map((values, index) => ({ values, index }))}
      id={({ index }) => String(index)}
      empty="The query returned no rows."
      columns={columnsOf(result).map(({ name, type, at }) => ({ title: panel.unit && isNumericType(type) ? `${name} (${panel.unit})` : name, isNumeric: isNumericType(type), cell: ({ values }) => cell(values[at], name, type) }))}
    />
  );
}

function ResultMap({ result, range }: Props) {
  const columns = columnsOf(result);
  const [latitude, longitude] = [isLatitude, isLongitude].map((matches) => columns.find(({ name }) => matches(name)));
  if (!latitude || !longitude) return <Placeholder>A map needs the columns `latitude` and `longitude`.</Placeholder>;
  const [label, ...others] = columns.filter((column) => column !== latitude && column !== longitude);
  const markers = result.rows.map((row) => ({
    label: short(label && row[label.at]),
    latitude: asNumber(row[latitude.at]),
    longitude: asNumber(row[longitude.at]),
    note: others.map(({ name, at }) => `${name} ${short(row[at])}`).join(', '),
    href: label?.name === 'device' ? telemetryLink(short(row[label.at]), range) : undefined,
  }));
  return <PositionMap markers={markers} />;
}
