/** Runs the queries of panels in turn, because a node accepts only two of a tenant at a time. */

import type { TimeRange } from '../time-range';
import { pollInterval } from '../time-range';
import { Problem } from './client';
import type { QueryResult } from './hooks';
import { usePoll } from './hooks';
import type { SqlPreview } from './sql';
import { runQuery } from './sql';
import { expandMacros, requireExpanded } from './sql-text';

const POLL_MS = 30_000;
/** The node waits for two seconds before each 429. */
const ATTEMPTS_MAX = 8;
/** For a hung node. The default timeout of a query is shorter. */
const DEADLINE_MS = 90_000;

let freeSlots = 2;
const waiting: (() => void)[] = [];

export async function runQueued(query: string, signal: AbortSignal): Promise<SqlPreview> {
  if (freeSlots > 0) freeSlots -= 1;
  else await new Promise<void>((resolve) => waiting.push(resolve));
  try {
    for (let attempt = 1; ; attempt += 1) {
      try {
        return await runQuery(query, AbortSignal.any([signal, AbortSignal.timeout(DEADLINE_MS)]));
      } catch (error) {
        if (!(error instanceof Problem && error.status === 429) || attempt === ATTEMPTS_MAX) throw error;
      }
    }
  } finally {
    const next = waiting.shift();
    if (next) next();
    else freeSlots += 1;
  }
}

async function load(signal: AbortSignal, key: string) {
  const [query, range] = JSON.parse(key) as [string, TimeRange | null];
  return { body: await runQueued(range ? requireExpanded(expandMacros(query, range)) : query, signal) };
}

/** With a range, it expands the macros and polls. An empty query does not run. */
export const useSql = (query: string, range?: TimeRange): QueryResult<SqlPreview> => usePoll(query ? JSON.stringify([query, range]) : null, load, range && pollInterval(range, POLL_MS));
