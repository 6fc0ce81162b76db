/** Runs the SQL of a panel for the filtered devices. A time series that is too large loses lines, and not its newest time. */

import { usePoll } from '../../api/hooks';
import type { SqlPreview } from '../../api/sql';
import { runQuery } from '../../api/sql';
import { inTurn } from '../../api/sql-queue';
import { expandMacros, requireExpanded, sqlString } from '../../api/sql-text';
import type { DashboardPanel } from '../../api/types';
import { count, dateTime } from '../../format';
import type { TimeRange } from '../../time-range';
import { pollInterval } from '../../time-range';
import { asNumber, asTime, LINES_MAX, seriesColumns } from '../sql/result';
import { twinValue } from './fleet-twins';
import type { TagFilter } from './tag-filter';

const POLL_MS = 30_000;
const SERIES_ROWS_MAX = 50_000;
const TEXT_OR_COMMENT = /'[^']*'|--.*|\/\*[^]*?\*\//g;
/** The tables that have a row's device. */
const TABLE = /\b(devices|telemetry(?:_\d+[smhd])?|alarms|job_executions)\b/g;
/** Comments, and the start of the query's own common table expressions. */
const START = /^(?:\s|--.*|\/\*[^]*?\*\/)*(with\s+(?:recursive\s+)?)?/i;

type PanelResult = SqlPreview & { omissions: string[] };

export const usePanelSql = ({ query, type }: DashboardPanel, range: TimeRange, filters: TagFilter[]) =>
  usePoll(JSON.stringify([query, type, range, filters]), load, pollInterval(range, POLL_MS));

async function load(signal: AbortSignal, key: string): Promise<{ body: PanelResult }> {
  const [text, type, range, filters] = JSON.parse(key) as [string, DashboardPanel['type'], TimeRange, TagFilter[]];
  const expanded = requireExpanded(expandMacros(text, range));
  const query = filtered(expanded, filters);
  const result = await inTurn(signal, (limited) => runQuery(query ?? expanded, limited));
  const body = type === 'time_series' && result.isTruncated ? await limitLines(query ?? expanded, result, signal) : { ...result, omissions: [] };
  if (!query) body.omissions.push('The filters do not apply to this panel. They need a table of devices, named without a schema.');
  return { body };
}

/** Hides each table behind an expression of the same name. Undefined if that would not filter the query. */
function filtered(query: string, filters: TagFilter[]): string | undefined {
  if (filters.length === 0) return query;
  const code = query.replace(TEXT_OR_COMMENT, '').toLowerCase();
  const isDefined = (name: string) => new RegExp(`\\b${name}"?\\s+as\\s*\\(`).test(code);
  const tables = [...new Set(code.match(TABLE))];
  if (tables.length === 0 || tables.some(isDefined) || /\bpublic"?\s*\.|\b(from|join)\s+"?usage(_1d|_1mo)?\b/.test(code)) return undefined;
  const devices = `FROM public.devices d WHERE ${filters.map(([path, value]) => `${twinValue(path)} = ${sqlString(value)}`).join(' AND ')}`;
  const rows = (name: string) => (name === 'devices' ? `SELECT * ${devices}` : `SELECT * FROM public.${name} WHERE device IN (SELECT id ${devices})`);
  const definitions = tables.map((name) => `${name} AS (${rows(name)})`).join(', ');
  return query.replace(START, (_, own: string | undefined) => (own ? `${own}${definitions}, ` : `WITH ${definitions}\n`));
}

/** Runs the query again for the lines with the highest values, newest rows first. */
async function limitLines(query: string, start: SqlPreview, signal: AbortSignal): Promise<PanelResult> {
  const { time, first, labels } = seriesColumns(start);
  if (!time || !first) return { ...start, omissions: [] };
  const names = start.columns.map((_, at) => `c${at}`);
  const line = labels.map(({ at }) => `CAST(c${at} AS text)`).join(', ');
  const rows = `(\n${query.replace(/;(?:\s|--.*)*$/, '')}\n) q(${names.join(', ')})`;
  const peaks = `(SELECT *, max(c${first.at}) OVER (PARTITION BY ${line}) AS peak FROM ${rows}) peaks`;
  const places = `(SELECT *, dense_rank() OVER (ORDER BY peak DESC NULLS LAST, ${line}) AS place FROM ${peaks}) places`;
  const selected = line ? `lines FROM (SELECT *, max(place) OVER () AS lines FROM ${places}) counted WHERE place <= ${LINES_MAX}` : `1 AS lines FROM ${rows}`;
  const result = await inTurn(signal, (limited) => runQuery(`SELECT ${names.join(', ')}, ${selected} ORDER BY c${time.at} DESC NULLS LAST`, limited, SERIES_ROWS_MAX));
  const lines = asNumber(result.rows[0]?.at(-1));
  const omissions = [
    lines > LINES_MAX && `Only the ${LINES_MAX} of ${count(lines)} lines with the highest values are shown.`,
    result.isTruncated && `Rows from before ${dateTime(asTime(result.rows.at(-1)?.[time.at]))} are omitted. Aggregate them with $__timeGroup.`,
  ];
  return { ...result, columns: start.columns, isTruncated: false, omissions: omissions.filter((text) => text !== false) };
}
