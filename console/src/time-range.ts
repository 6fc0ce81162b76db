/** The time range that all charts share. It is in the URL as `from` and `to`, and follows the user across pages. */

import { useRoute, withParams } from './route';

/** In the formats of the API: relative, such as `-24h`, or Unix time in milliseconds. An empty `to` is now. */
export interface TimeRange {
  from: string;
  to: string;
}

const UNIT_MS: Record<string, number> = { s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };
const SPAN_MIN_MS = 10_000;
/** The year 2200, which SQL timestamps can still represent. */
const TIME_MAX_MS = 7_258_118_400_000;

function instant(text: string, now: number): number {
  const [, amount, unit = ''] = /^-(\d+)([smhd])$/.exec(text) ?? [];
  if (amount) return now - Number(amount) * (UNIT_MS[unit] ?? 0);
  if (/^\d+$/.test(text)) return Number(text);
  return /^\d{4}-.+T.+(Z|[+-]\d\d:\d\d)$/.test(text) ? Date.parse(text) : NaN;
}

/** The IANA name of the browser's zone, in which the console shows times and starts days. */
export function timeZone(): string {
  const name = Intl.DateTimeFormat().resolvedOptions().timeZone;
  return name && name !== 'Etc/Unknown' ? name : 'UTC';
}

/** Start and end as Unix time in milliseconds. */
export const bounds = ({ from, to }: TimeRange, now = Date.now()): [number, number] => [instant(from, now), to ? instant(to, now) : now];

export function durationOf(range: TimeRange): number {
  const [from, to] = bounds(range);
  return to - from;
}

export function isValid(range: TimeRange): boolean {
  const [from, to] = bounds(range);
  return from >= 0 && from < to && to < TIME_MAX_MS;
}

/** `fallback` is the page's start time until the user selects a range. */
export function useTimeRange(fallback: string): TimeRange {
  const { query } = useRoute();
  // Older links name the start `span` or `since`.
  const range = { from: query.get('from') ?? query.get('span') ?? query.get('since') ?? fallback, to: query.get('to') ?? '' };
  return isValid(range) ? range : { from: fallback, to: '' };
}

/** Adds a browser history entry, so that Back undoes a zoom. */
export const setTimeRange = ({ from, to }: TimeRange) => location.assign(withParams({ from, to, span: '', since: '' }));

export const zoomTo = (from: number, to: number) =>
  setTimeRange({ from: String(Math.max(0, Math.round(from))), to: String(Math.round(Math.max(to, from + SPAN_MIN_MS))) });

/** Long and past ranges change little and cost more. */
export const pollInterval = (range: TimeRange, shortestMs: number) => (range.to ? 300_000 : Math.min(300_000, Math.max(shortestMs, Math.round(durationOf(range) / 14_400_000) * 10_000)));
