/** Aligns the points of several series on one time axis. */

import type { ChartView } from '../api/types';
import type { PlotData } from './plot';

export interface Point {
  label: string;
  at: number;
  value: number;
  low?: number;
  high?: number;
}

/** A pause of this many typical intervals interrupts a line. */
const GAP_INTERVALS = 5;

export function toLines(points: Point[]): Pick<PlotData, 'at' | 'lines'> {
  const valid = points.filter(({ at, value }) => Number.isFinite(at) && Number.isFinite(value)).sort((a, b) => a.at - b.at);
  const series = [...Map.groupBy(valid, ({ label }) => label)].sort(([a], [b]) => a.localeCompare(b, 'en', { numeric: true }));
  const indexed = series.map(([label, own]) => ({ label, byTime: withGaps(own), hasBand: own[0]?.low !== undefined }));
  const at = [...new Set(indexed.flatMap(({ byTime }) => [...byTime.keys()]))].sort((a, b) => a - b);
  const lines = indexed.map(({ label, byTime, hasBand }) => {
    const column = (name: 'value' | 'low' | 'high') => at.map((time) => (byTime.get(time) === null ? null : byTime.get(time)?.[name]));
    return { label, values: column('value'), ...(hasBand && { low: column('low'), high: column('high') }) };
  });
  return { at, lines };
}

/** A pause is compared with its neighbours, because a device may change its interval. */
function withGaps(points: Point[]): Map<number, Point | null> {
  const byTime = new Map<number, Point | null>(points.map((point) => [point.at, point]));
  const pauses = points.slice(1).map(({ at }, index) => at - (points[index]?.at ?? 0));
  pauses.forEach((pause, index) => {
    const typical = Math.max(pauses[index - 1] ?? 0, pauses[index + 1] ?? 0);
    if (typical > 0 && pause > GAP_INTERVALS * typical) byTime.set((points[index]?.at ?? 0) + typical, null);
  });
  return byTime;
}

/** The lines of a chart query. A line without a label gets `name`. The band spans the minimum and maximum readings. */
export const chartLines = ({ lines }: ChartView, name = 'average', hasBand = true) =>
  toLines(lines.flatMap(({ label, points }) => points.map(({ at, value, min, max }) => ({ label: label || name, at: Date.parse(at), value, ...(hasBand && { low: min, high: max }) }))));
