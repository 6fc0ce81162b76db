/** Charts of the telemetry values that a rule evaluates, for the devices of its alarms. */

import { encodeSegment } from '../../api/client';
import { useDeviceCharts } from '../../api/device-charts';
import { useQuery } from '../../api/hooks';
import { parseOrText } from '../../api/json';
import type { Alarm, ChartView, Page, Rule } from '../../api/types';
import { short } from '../../format';
import type { TimeRange } from '../../time-range';
import { bounds } from '../../time-range';
import { ErrorMessage } from '../../ui/basics';
import { Chart, NO_DATA, Omissions } from '../../ui/chart';
import { literal } from '../../ui/device-filter';
import { chartLines } from '../../ui/lines';
import { emptyText } from '../../ui/table';
import { componentOf, fieldsIn, inComponent } from './model';

const DEVICES_MAX = 6;
const POINTS = 720;
const POLL_MS = 15_000;
const THRESHOLD = /^(\S+?)\s*[<>]=?\s*(-?[\d.]+)$/;

/** The shortest usual range that includes the start of the alarm. */
export const rangeCovering = (alarm: Alarm | undefined) => ['-6h', '-24h', '-7d'].find((from) => !alarm || bounds({ from, to: '' })[0] < Date.parse(alarm.since)) ?? '-30d';

/** Of the fields that a rule reads by the same path, keeps those of the alarms' components if all alarms name one. */
function ofAlarms(charts: ChartView[], alarms: Alarm[]): ChartView[] {
  const components = alarms.map(componentOf);
  if (components.includes(undefined)) return charts;
  const isRaising = ({ field, rule_path }: ChartView) => components.some((component) => rule_path && field.path === inComponent(rule_path, component ?? ''));
  return [...Map.groupBy(charts, ({ field, rule_path }) => rule_path ?? field.path).values()].flatMap((same) => (same.some(isRaising) ? same.filter(isRaising) : same));
}

export function AlarmCharts({ rule: name, alarms, range, chartsMax }: { rule: string; alarms: Alarm[]; range: TimeRange; chartsMax: number }) {
  const rule = useQuery<Rule>(name.includes('@') ? null : { path: `/api/v1/rules/${encodeSegment(name)}` }).body;
  const [first] = alarms;
  const expressions = [rule?.raise, ...Object.values(rule?.let ?? {}).map(String), ...Object.keys(first?.values ?? {})];
  const fields = fieldsIn(expressions).slice(0, chartsMax);
  const where = first?.group && rule?.per && `${rule.per} = ${literal(first.group)} OR ${rule.per} = ${literal(parseOrText(first.group))}`;
  const raisedWith = Object.entries(first?.values ?? {}).map(([name, value]) => `${name} = ${short(value)}`).join(', ');
  const members = useQuery<Page<{ id: string }>>(where ? { path: '/api/v1/devices', query: { where, select: 'id', limit: DEVICES_MAX } } : null);
  const all = first?.group ? (members.body?.items.map(({ id }) => id) ?? []) : [...new Set(alarms.map(({ device }) => device))];
  const devices = all.slice(0, DEVICES_MAX).sort();
  // Without a grouping, each SenML sensor of the device has its own line.
  const group_by = devices.length === 1 && alarms.some(componentOf) ? undefined : 'device';
  const query = useDeviceCharts(fields.length > 0 && devices.length > 0 ? { devices, fields, components: true, group_by, points: POINTS } : null, range, POLL_MS);
  const shown = query.body ? ofAlarms(query.body.charts, alarms).map((chart) => ({ field: chart.field.path, chart })) : fields.map((field) => ({ field, chart: undefined }));
  const [, compared, limit] = THRESHOLD.exec(rule?.raise ?? '') ?? [];
  if (fields.length === 0) return null;
  return (
    <div className="charts wide">
      {shown.map(({ field, chart }, index) => {
        const isCompared = compared !== undefined && (compared === field || compared === chart?.rule_path);
        const notes = (
          <>
            <ErrorMessage problem={index === 0 ? (members.problem ?? query.problem) : undefined} />
            {index === 0 && <Omissions list={query.body} />}
            {chart && <Omissions list={query.body} field={chart.field.path} />}
          </>
        );
        return (
          <Chart
            key={field}
            title={(chart?.field.display_name ?? field) + (first?.group || all.length > devices.length ? `, sample of the devices${first?.group ? ` in ${first.group}` : ''}` : '')}
            unit={chart?.field.unit ?? ''}
            fitToData
            range={range}
            threshold={isCompared ? Number(limit) : undefined}
            periods={alarms.length === 1 ? alarms.map(({ since, ended_at }) => ({ label: 'alarm', from: Date.parse(since), to: ended_at ? Date.parse(ended_at) : null })) : []}
            empty={emptyText(query, NO_DATA)}
            notes={notes}
            {...(chart ? chartLines(chart) : { at: [], lines: [] })}
          >
            {!isCompared && (
              <small>
                Readings from which <code>{rule?.raise}</code> is computed.{alarms.length === 1 && ` Raised with ${raisedWith}.`}
              </small>
            )}
          </Chart>
        );
      })}
    </div>
  );
}
