/** Converts the form of a panel that an earlier release saved, whose entries are SQL expressions instead of paths. */

import { useQuery } from '../../api/hooks';
import type { ArchiveStatus, DashboardPanel, PanelForm } from '../../api/types';
import { quoted } from '../../ui/device-filter';
import { modelCondition } from './fleet-twins';
import { formOf } from './form';

const COLUMN = /^t\."([^"]+)"$/;
const OF_COMPONENT = /^CASE WHEN coalesce\(.*\) = '(\w+)' THEN (t\."[^"]+") ELSE (?:t\."[^"]+"|NULL) END$/;
const IN_PAYLOAD = /^TRY_CAST\(json_get\(t\.payload, '([\w.]+)'\) AS double\)$/;
const IN_TWIN = /^(?:TRY_CAST\()?json_get\(d\."(tags|reported)", '((?:[^']|'')*)'\)(?: AS double\))?$/;

/** The form that draws a panel. Undefined if its user has written or edited its SQL. */
export function usePanelForm(panel: DashboardPanel): { form?: PanelForm; isLoading: boolean } {
  const old = panel.form && panel.query === oldSql(panel.type, panel.form) ? panel.form : undefined;
  const { body, isLoading } = useQuery<ArchiveStatus>(old ? { path: '/api/v1/archive' } : null);
  return { form: old ? (isLoading ? undefined : converted(old, body?.columns ?? [])) : formOf(panel), isLoading };
}

/** Undefined if an entry has no path. */
function converted(old: PanelForm, columns: ArchiveStatus['columns']): PanelForm | undefined {
  const ofColumn = (entry = '') => {
    const keys = columns.find(({ name }) => name === COLUMN.exec(entry)?.[1])?.json_path?.match(/"(?:[^"\\]|\\.)*"|[^.$"]+/g);
    return keys?.map((key) => quoted(key.startsWith('"') ? (JSON.parse(key) as string) : key)).join('.');
  };
  const pathOf = (entry: string) => {
    if (entry === '' || entry === 't.device') return entry.slice(2);
    const [, section, keys = ''] = IN_TWIN.exec(entry) ?? [];
    if (section) return `${section}.${keys.replaceAll("''", "'")}`;
    const [, component, column] = OF_COMPONENT.exec(entry) ?? [];
    const path = IN_PAYLOAD.exec(entry)?.[1] ?? ofColumn(column ?? entry);
    return path && ['body', component, path].filter(Boolean).join('.');
  };
  const [field, group, latitude, longitude] = [old.field, old.group, old.latitude, old.longitude].map(pathOf);
  if (field === undefined || group === undefined || latitude === undefined || longitude === undefined) return undefined;
  // The panel keeps its meaning: this sum added up all readings.
  return { model: old.model, field, group, latitude, longitude, aggregate: old.aggregate === 'sum' ? 'sum_all' : old.aggregate };
}

/** Exactly the SQL that the release generated. */
function oldSql(type: DashboardPanel['type'], form: PanelForm): string {
  const [measured, other] = type === 'map' ? [form.latitude, form.longitude] : [form.field, form.group];
  const conditions = `${measured} IS NOT NULL${form.model && ` AND d.${modelCondition(form.model)}`}`;
  const inTwin = [measured, other].filter((entry) => entry.includes('(d.')).length;
  const from = `FROM ${form.model || inTwin > 0 ? 'devices d JOIN telemetry t ON t.device = d.id' : 'telemetry t'}\nWHERE $__timeFilter(t.time) AND ${conditions}`;
  const { aggregate } = form;
  const value = `${aggregate === 'last' ? `last(${measured}, t.time)` : `${aggregate}(${measured})`} AS ${aggregate}`;
  switch (type) {
    case 'time_series':
      return `SELECT $__timeGroup(t.time, $__interval) AS time, ${other && `coalesce(${other}, '(not set)') AS metric, `}${value}\n${from}\nGROUP BY 1${other && ', 2'} ORDER BY 1`;
    case 'single_value':
      return `SELECT ${value}\n${from}`;
    case 'table':
      return `SELECT ${other ? `${other} AS "group"` : 't.device'}, ${value}\n${from}\nGROUP BY 1 ORDER BY 2${aggregate === 'min' ? '' : ' DESC'}`;
    case 'map':
      // Positions from the twin are drawn by SQL anyway.
      return inTwin > 0 ? '' : `SELECT t.device, last(${measured}, t.time) AS latitude, last(${other}, t.time) AS longitude\n${from}\nGROUP BY 1`;
  }
}
