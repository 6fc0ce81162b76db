/** The period of the usage page: a calendar month or the shared time range, in a time zone. */

import { useRoute, withParams } from '../route';
import { bounds, durationOf, useTimeRange } from '../time-range';
import { Select } from '../ui/basics';

const QUARTER_MS = 900_000;
const WEEK_MS = 7 * 86_400_000;
/** Usage is retained for 400 days. */
const MONTHS = 13;
const BROWSER_ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone;

/** Both months are written as `2026-11`. */
const addMonths = (month: string, count: number) => new Date(Date.UTC(Number(month.slice(0, 4)), Number(month.slice(5)) - 1 + count)).toISOString().slice(0, 7);

export function useUsagePeriod() {
  const range = useTimeRange('-7d');
  const { query } = useRoute();
  const time_zone = query.get('time_zone') ?? BROWSER_ZONE;
  // Selecting a time range ends the selection of a month.
  const month = query.has('from') ? '' : (/^\d{4}-\d\d$/.exec(query.get('month') ?? '')?.[0] ?? '');
  if (month) return { month, range, by: 'day' as const, period: { from: month, to: addMonths(month, 1), time_zone } };
  // Usage is metered by the quarter-hour, and the API would round the end down.
  const to = range.to && String(Math.ceil(bounds(range)[1] / QUARTER_MS) * QUARTER_MS);
  return { month, range, by: durationOf(range) <= WEEK_MS ? ('hour' as const) : ('day' as const), period: { from: range.from, to, time_zone } };
}

function currentMonth(timeZone: string): string {
  try {
    return new Date().toLocaleDateString('sv', { timeZone }).slice(0, 7);
  } catch {
    // The API reports an unknown zone.
    return new Date().toISOString().slice(0, 7);
  }
}

export function MonthAndZone({ month, zone }: { month: string; zone: string }) {
  const current = currentMonth(zone);
  const months = Array.from({ length: MONTHS }, (_, age) => {
    const value = addMonths(current, -age);
    const name = new Date(`${value}-01T00:00Z`).toLocaleDateString('en', { month: 'long', year: 'numeric', timeZone: 'UTC' });
    return [value, `${name}${[' (this month)', ' (last month)'][age] ?? ''}`] as const;
  });
  const zones = [...new Set([BROWSER_ZONE, 'UTC', zone, ...Intl.supportedValuesOf('timeZone')])];
  return (
    <>
      <Select label="Month" value={month} options={[['', 'Use the time range'], ...months]} set={(value) => location.assign(withParams({ month: value, from: '', to: '' }))} />
      <Select label="Time zone" value={zone} options={zones.map((name) => [name, name] as const)} set={(value) => location.assign(withParams({ time_zone: value }))} />
    </>
  );
}
