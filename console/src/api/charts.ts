/** The query behind every telemetry chart. */

import type { TimeRange } from '../time-range';
import { durationOf, pollInterval, timeZone } from '../time-range';
import type { ApiRequest } from './client';
import { request } from './client';
import type { QueryResult } from './hooks';
import { usePoll } from './hooks';
import { inTurn } from './sql-queue';
import type { ChartList, ChartRequest } from './types';

const POLL_MS = 30_000;
const DAY_MS = 86_400_000;
/** With this many points, a year has one for each day. */
const YEAR_POINTS = 370;

/** Adds the range, and the browser's time zone. */
export function chartRequest(query: ChartRequest, range: TimeRange): ApiRequest {
  const points = durationOf(range) > 200 * DAY_MS ? YEAR_POINTS : undefined;
  return { method: 'POST', path: '/api/v1/charts', body: { points, time_zone: timeZone(), from: range.from, to: range.to || undefined, ...query } };
}

export const loadCharts = (apiRequest: ApiRequest, signal: AbortSignal) => inTurn(signal, (limited) => request<ChartList>(apiRequest, limited));

const load = (signal: AbortSignal, key: string) => loadCharts(JSON.parse(key) as ApiRequest, signal);

/** Polls every `everyMs`, or else at most every `shortestMs`, depending on the range. `null` disables the query. */
export const useCharts = (query: ChartRequest | null, range: TimeRange, shortestMs = POLL_MS, everyMs?: number): QueryResult<ChartList> =>
  usePoll(query && JSON.stringify(chartRequest(query, range)), load, everyMs ?? pollInterval(range, shortestMs));
