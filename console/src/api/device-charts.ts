/** The chart query for named devices, whose clocks may be wrong. */

import type { TimeRange } from '../time-range';
import { useCharts } from './charts';
import type { ChartList, ChartRequest } from './types';

type DeviceQuery = ChartRequest & { devices: string[] };

const hasLines = (list: ChartList) => list.charts.some(({ lines }) => lines.length > 0);

/** Unless the query selects a time, a device that has no reading in the range by its own clock is drawn by ingestion time. */
export function useDeviceCharts(query: DeviceQuery | null, range: TimeRange, shortestMs?: number, everyMs?: number) {
  const measured = useCharts(query, range, shortestMs, everyMs);
  const list = measured.body;
  const isDrawn = (id: string) => list?.charts.some(({ lines }) => lines.some(({ label }) => query?.group_by !== 'device' || label === id)) ?? true;
  const missing = query && !query.time ? query.devices.filter((id) => !isDrawn(id)) : [];
  const stored = useCharts(missing.length > 0 ? { ...query, devices: missing, time: 'stored' } : null, range, shortestMs, everyMs);
  const added = stored.body && hasLines(stored.body) ? stored.body : undefined;
  return {
    body: list && added ? merge(list, added) : list,
    problem: measured.problem ?? stored.problem,
    isLoading: measured.isLoading || stored.isLoading,
    isByIngestion: added !== undefined,
  };
}

function merge(measured: ChartList, stored: ChartList): ChartList {
  const isPartial = hasLines(measured);
  const devices = isPartial ? [...new Set(stored.charts.flatMap(({ lines }) => lines.map(({ label }) => label)))].join(', ') : 'the device';
  const note = { kind: 'history', message: `The clock of ${devices} puts no reading into this time range, so the times of ingestion are shown.` } as const;
  const base = isPartial ? measured : stored;
  const more = (path: string) => (isPartial ? (stored.charts.find(({ field }) => field.path === path)?.lines ?? []) : []);
  return { ...base, charts: base.charts.map((chart) => ({ ...chart, lines: [...chart.lines, ...more(chart.field.path)] })), omissions: [...base.omissions, note] };
}
