/** Runs the queries of panels in turn, because a node accepts only a few of a tenant at a time. */

import { Problem } from './client';
import type { QueryResult } from './hooks';
import { usePoll } from './hooks';
import type { SqlPreview } from './sql';
import { runQuery } from './sql';

/** The node waits for two seconds before each 429. */
const ATTEMPTS_MAX = 8;
/** For a hung node. The default timeout of a query is shorter. */
const DEADLINE_MS = 90_000;

let freeSlots = 2;
const waiting: (() => void)[] = [];

/** Waits for a free slot, and repeats `run` while the node is busy. */
export async function inTurn<T>(signal: AbortSignal, run: (signal: AbortSignal) => Promise<T>): Promise<T> {
  if (freeSlots > 0) freeSlots -= 1;
  else await new Promise<void>((resolve) => waiting.push(resolve));
  try {
    for (let attempt = 1; ; attempt += 1) {
      try {
        return await run(AbortSignal.any([signal, AbortSignal.timeout(DEADLINE_MS)]));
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

const load = async (signal: AbortSignal, query: string) => ({ body: await inTurn(signal, (limited) => runQuery(query, limited)) });

/** An empty query does not run. */
export const useSql = (query: string): QueryResult<SqlPreview> => usePoll(query || null, load);
