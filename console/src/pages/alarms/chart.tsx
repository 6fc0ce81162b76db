/** Charts of the telemetry values that a rule evaluates, for the devices of its alarms. */

import { encodeSegment } from '../../api/client';
import { useQuery } from '../../api/hooks';
import { parseOrText } from '../../api/json';
import type { Alarm, Page, Rule, SeriesList } from '../../api/types';
import { short } from '../../format';
import type { TimeRange } from '../../time-range';
import { bounds, pollInterval } from '../../time-range';
import { Chart, NO_DATA } from '../../ui/chart';
import { literal } from '../../ui/device-filter';
import { seriesPoints, toLines } from '../../ui/lines';
import { emptyText } from '../../ui/table';

const DEVICES_MAX = 6;
const FIELD = /\bbody\b(?:\.\w+|\."[^"]+"|\[[^\]]+\])*/g;
const THRESHOLD = /^(\S+?)\s*[<>]=?\s*(-?[\d.]+)$/;

/** The shortest usual range that includes the start of the alarm. */
export const rangeCovering = (alarm: Alarm | undefined) => ['-6h', '-24h', '-7d'].find((from) => !alarm || bounds({ from, to: '' })[0] < Date.parse(alarm.since)) ?? '-30d';

export function AlarmCharts({ rule: name, alarms, range, chartsMax }: { rule: string; alarms: Alarm[]; range: TimeRange; chartsMax: number }) {
  const rule = useQuery<Rule>(name.includes('@') ? null : { path: `/api/v1/rules/${encodeSegment(name)}` }).body;
  const [first] = alarms;
  const expressions = [rule?.raise, ...Object.values(rule?.let ?? {}).map(String), ...Object.keys(first?.values ?? {})];
  const fields = [...new Set(expressions.join(' ').match(FIELD))].slice(0, chartsMax);
  const where = first?.group && rule?.per && `${rule.per} = ${literal(first.group)} OR ${rule.per} = ${literal(parseOrText(first.group))}`;
  const raisedWith = Object.entries(first?.values ?? {}).map(([name, value]) => `${name} = ${short(value)}`).join(', ');
  const members = useQuery<Page<{ id: string }>>(where ? { path: '/api/v1/devices', query: { where, select: 'id', limit: DEVICES_MAX } } : null);
  const all = first?.group ? (members.body?.items.map(({ id }) => id) ?? []) : [...new Set(alarms.map(({ device }) => device))];
  const device = all.slice(0, DEVICES_MAX).sort();
  const load = (time: string) => (fields.length > 0 && device.length > 0 ? { path: '/api/v1/telemetry-series', query: { device, value: fields, points: 720, time, ...range } } : null);
  const measured = useQuery<SeriesList>(load('device'), pollInterval(range, 15_000));
  // A device with a wrong clock has readings only by their time of arrival.
  const stored = useQuery<SeriesList>(measured.body?.series.some(({ points }) => points.length === 0) ? load('stored') : null, pollInterval(range, 15_000));
  const series = measured.body?.series.map((line, index) => (line.points.length > 0 ? line : (stored.body?.series[index] ?? line))) ?? [];
  const [, compared, limit] = THRESHOLD.exec(rule?.raise ?? '') ?? [];
  if (fields.length === 0) return null;
  return (
    <div className="charts wide">
      {fields.map((field, index) => {
        const lines = [...Map.groupBy(series, (line) => line.device).values()].flatMap((ofDevice) => ofDevice[index] ?? []);
        return (
          <Chart
            key={field}
            title={(lines[0]?.display_name ?? field) + (first?.group || all.length > device.length ? `, sample of the devices${first?.group ? ` in ${first.group}` : ''}` : '')}
            unit={lines[0]?.unit ?? ''}
            fitToData
            range={range}
            threshold={compared === field ? Number(limit) : undefined}
            periods={alarms.length === 1 ? alarms.map(({ since, ended_at }) => ({ label: 'alarm', from: Date.parse(since), to: ended_at ? Date.parse(ended_at) : null })) : []}
            empty={emptyText(measured, NO_DATA)}
            {...toLines(lines.flatMap((line) => seriesPoints(line, line.device)))}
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
