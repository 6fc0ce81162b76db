/** The form of a panel: the chart query that draws it, and the SQL that is stored with it for Grafana. */

import { chartRequest, loadCharts } from '../../api/charts';
import type { ChartRequest, DashboardPanel, PanelForm } from '../../api/types';
import { GROUPS_MAX, modelCondition, twinValue } from './fleet-twins';

export const EMPTY_FORM: PanelForm = { model: '', field: '', aggregate: 'avg', group: '', latitude: '', longitude: '' };
export const AGGREGATES = [
  ['avg', 'Average'],
  ['min', 'Minimum'],
  ['max', 'Maximum'],
  ['sum', 'Sum'],
  ['last', 'Latest'],
  ['count', 'Count'],
  ['sum_all', 'Sum of all readings'],
] as const;
const ROWS_MAX = 5_000;

type PanelType = DashboardPanel['type'];

const isTelemetry = (path: string) => /^body\b/.test(path);
const pathsOf = (type: PanelType, form: PanelForm) => (type === 'map' ? [form.latitude, form.longitude] : [form.field]);

export const aggregateOf = (form: PanelForm) => AGGREGATES.find(([name]) => name === form.aggregate)?.[0] ?? 'avg';

export const isComplete = (type: PanelType, form: PanelForm) => pathsOf(type, form).every(Boolean);

/** Undefined for a map of twin properties, which is a SQL query. */
export function formRequest(type: PanelType, form: PanelForm): ChartRequest | undefined {
  const fields = pathsOf(type, form);
  if (!fields.every(isTelemetry)) return undefined;
  const common = { model: form.model || undefined, fields, aggregate: aggregateOf(form) };
  switch (type) {
    case 'time_series':
      return { ...common, group_by: form.group, lines: form.group === 'device' ? undefined : GROUPS_MAX };
    case 'single_value':
      return { ...common, points: 0 };
    case 'table':
      return { ...common, points: 0, group_by: form.group || 'device', lines: ROWS_MAX };
    case 'map':
      return { ...common, points: 0, group_by: 'device', lines: ROWS_MAX, aggregate: 'last' };
  }
}

/** The first line of generated SQL. */
const signature = (sql: string) => `-- form ${Array.from(sql.trim()).reduce((hash, char) => (Math.imul(hash, 31) + char.charCodeAt(0)) >>> 0, 0).toString(16)}`;

export const withoutSignature = (query: string) => query.replace(/^-- form \w+\n/, '');

/** The form, unless the SQL was edited afterwards or is from an earlier release. */
export const formOf = ({ form, query }: DashboardPanel) => (query.startsWith(`${signature(withoutSignature(query))}\n`) ? (form ?? undefined) : undefined);

/** `expressions` has the SQL of each telemetry path, from a chart query. */
export function formPanel(panel: Omit<DashboardPanel, 'query'>, form: PanelForm, expressions: { path: string; sql?: string | null }[]): DashboardPanel {
  const value = (path: string) => (isTelemetry(path) ? (expressions.find((field) => field.path === path)?.sql ?? 'NULL') : `TRY_CAST(${twinValue(path)} AS double)`);
  const sql = formSql(panel.type, form, pathsOf(panel.type, form).map(value));
  return { ...panel, form, query: `${signature(sql)}\n${sql}` };
}

/** Asks the node for the SQL of the form's fields. */
export async function resolveForm(panel: Omit<DashboardPanel, 'query'>, form: PanelForm): Promise<DashboardPanel> {
  const fields = pathsOf(panel.type, form).filter(isTelemetry);
  if (panel.type === 'map' && fields.length === 1) throw new Error('Select both coordinates from telemetry, or both from the twin.');
  const found = fields.length > 0 ? await loadCharts(chartRequest({ fields, limit: 0, where: 'FALSE' }, { from: '-1m', to: '' }), new AbortController().signal) : undefined;
  return formPanel(panel, form, found?.body.fields ?? []);
}

function formSql(type: PanelType, form: PanelForm, [value, longitude]: string[]): string {
  const ofModel = modelCondition(form.model);
  if (type === 'map' && !pathsOf(type, form).some(isTelemetry)) return `SELECT d.id AS device, ${value} AS latitude, ${longitude} AS longitude\nFROM devices d WHERE ${ofModel}`;
  const from = `FROM devices d JOIN telemetry t ON t.device = d.id\nWHERE $__timeFilter(t.time) AND ${ofModel} AND ${value} IS NOT NULL`;
  if (type === 'map') return `SELECT t.device, last(${value}, t.time) AS latitude, last(${longitude}, t.time) AS longitude\n${from}\nGROUP BY 1`;
  const group = form.group && form.group !== 'device' ? `coalesce(${twinValue(form.group)}, '(not set)')` : 't.device';
  const keys: [name: string, sql: string][] = [];
  if (type === 'time_series') keys.push(['time', '$__timeGroup(t.time, $__interval)']);
  if (type === 'time_series' && form.group) keys.push(['metric', group]);
  if (type === 'table') keys.push([group === 't.device' ? 'device' : '"group"', group]);
  const [columns, numbers] = [keys.map(([name, sql]) => `${sql} AS ${name}`), keys.map((_, at) => at + 1)];
  const aggregate = aggregateOf(form);
  const order = type === 'table' ? `2${aggregate === 'min' ? '' : ' DESC'}` : '1';
  const end = keys.length > 0 ? `\nGROUP BY ${numbers.join(', ')} ORDER BY ${order}` : '';
  if (aggregate !== 'sum' && aggregate !== 'last') return `SELECT ${[...columns, `${aggregate === 'sum_all' ? 'sum' : aggregate}(${value}) AS ${aggregate}`].join(', ')}\n${from}${end}`;
  const latest = `SELECT ${[...columns, `last(${value}, t.time) AS latest`].join(', ')}\n${from}\nGROUP BY ${[...numbers, 't.device'].join(', ')}`;
  return `SELECT ${[...keys.map(([name]) => name), `${aggregate === 'sum' ? 'sum' : 'avg'}(latest) AS ${aggregate}`].join(', ')} FROM (\n${latest}) devices_latest${end}`;
}
