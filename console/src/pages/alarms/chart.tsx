/** Charts of the telemetry values that a rule evaluates, for the devices of its alarms. */

import { encodeSegment } from '../../api/client';
import { useDeviceCharts } from '../../api/device-charts';
import { useQuery } from '../../api/hooks';
import { parseOrText } from '../../api/json';
import type { Alarm, Page, Rule } from '../../api/types';
import { short } from '../../format';
import type { TimeRange } from '../../time-range';
import { bounds } from '../../time-range';
import { ErrorMessage } from '../../ui/basics';
import { Chart, NO_DATA, Omissions } from '../../ui/chart';
import { literal } from '../../ui/device-filter';
import { chartLines } from '../../ui/lines';
import { emptyText } from '../../ui/table';
import { fieldsIn } from './model';

const DEVICES_MAX = 6;
const POINTS = 720;
const POLL_MS = 15_000;
const THRESHOLD = /^(\S+?)\s*[<>]=?\s*(-?[\d.]+)$/;

/** The shortest usual range that includes the start of the alarm. */
export const rangeCovering = (alarm: Alarm | undefined) => ['-6h', '-24h', '-7d'].find((from) => !alarm || bounds({ from, to: '' })[0] < Date.parse(alarm.since)) ?? '-30d';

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
  const query = useDeviceCharts(fields.length > 0 && devices.length > 0 ? { devices, fields, group_by: 'device', points: POINTS } : null, range, POLL_MS);
  const [, compared, limit] = THRESHOLD.exec(rule?.raise ?? '') ?? [];
  if (fields.length === 0) return null;
  return (
    <div className="charts wide">
      {fields.map((field, index) => {
        const chart = query.body?.charts[index];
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
            threshold={compared === field ? Number(limit) : undefined}
            periods={alarms.length === 1 ? alarms.map(({ since, ended_at }) => ({ label: 'alarm', from: Date.parse(since), to: ended_at ? Date.parse(ended_at) : null })) : []}
            empty={emptyText(query, NO_DATA)}
            notes={notes}
            {...(chart ? chartLines(chart) : { at: [], lines: [] })}
          >
            {compared !== field && (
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
