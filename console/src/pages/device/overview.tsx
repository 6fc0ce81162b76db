/** The first tab of a device. Each part has its own requests, and reports its own failure. */

import { useDeviceCharts } from '../../api/device-charts';
import type { Alarm, ChartView, Device } from '../../api/types';
import { to } from '../../route';
import type { TimeRange } from '../../time-range';
import { useTimeRange } from '../../time-range';
import { TimePicker } from '../../ui/time-picker';
import { alarmTones } from './alarm-marks';
import type { OpenAlarms } from './alarms';
import { AlarmSummary, ownAlarms } from './alarms';
import { DeviceCharts } from './charts';
import { Connection, Identity } from './facts';
import { LatestReadings } from './readings';
import { Refusals } from './refusals';

const CHARTS_SHOWN = 4;
const DAY_MS = 86_400_000;

/** The last 24 hours, or for a device that has fallen silent, a range that includes its last day. */
function recentStart({ telemetry }: Device, now = Date.now()): string {
  const silentMs = telemetry.last_at ? now - Date.parse(telemetry.last_at) : 0;
  return silentMs < DAY_MS / 2 ? '-24h' : silentMs < 6 * DAY_MS ? '-7d' : silentMs < 29 * DAY_MS ? '-30d' : `-${Math.max(365, Math.ceil(silentMs / DAY_MS) + 1)}d`;
}

export function Overview({ device, alarms }: { device: Device; alarms: OpenAlarms }) {
  const from = recentStart(device);
  const range = useTimeRange(from);
  const raised = ownAlarms(alarms);
  return (
    <>
      <AlarmSummary id={device.id} alarms={alarms} />
      <LatestReadings device={device} from={from} alarms={raised} />
      <div className="columns device-facts">
        <Identity device={device} />
        <Connection device={device} />
        <Refusals id={device.id} />
      </div>
      <RecentCharts id={device.id} range={range} alarms={raised} />
    </>
  );
}

/** The fields of open alarms come first, and those without readings last. */
function RecentCharts({ id, range, alarms }: { id: string; range: TimeRange; alarms: Alarm[] }) {
  const query = useDeviceCharts({ devices: [id] }, range);
  const toneOf = alarmTones(alarms, query.body?.charts ?? []);
  const rank = ({ field, lines }: ChartView) => (lines.length === 0 ? 2 : toneOf(field.path) ? 0 : 1);
  const all = query.body?.charts.toSorted((a, b) => rank(a) - rank(b)) ?? [];
  return (
    <section aria-label="Recent charts">
      <div className="bar section-title">
        <h2>Recent charts</h2>
        {all.length > CHARTS_SHOWN && <a href={to(['devices', id], { show: 'telemetry', ...range })}>{CHARTS_SHOWN} of {query.body?.fields.length} shown: view all</a>}
        <TimePicker range={range} />
      </div>
      <DeviceCharts query={query} charts={all.slice(0, CHARTS_SHOWN)} range={range} title={({ title }) => title} />
    </section>
  );
}
