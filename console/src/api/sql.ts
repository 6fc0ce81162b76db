/** Runs a SQL query and reads the beginning of its streamed result, which has one row per line. */

import type { ApiRequest } from './client';
import { send } from './client';
import { parseDocument } from './json';
import type { Json, SqlResult } from './types';

const PREVIEW_LIMITS = { rows: 5_000, characters: 16_000_000 };

export interface SqlPreview extends SqlResult {
  /** The result has further rows, which were not read. */
  isTruncated: boolean;
}

export const sqlRequest = (query: string): ApiRequest => ({ method: 'POST', path: '/api/v1/sql', body: { query } });

/** Throws if the query fails, also after its first rows. */
export async function runQuery(query: string, signal: AbortSignal, rowsMax = PREVIEW_LIMITS.rows): Promise<SqlPreview> {
  let result: SqlResult | undefined;
  let characters = 0;
  for await (const line of lines(await send(sqlRequest(query), signal))) {
    if (!result) result = JSON.parse(`${line}]}`) as SqlResult;
    else if (line === ']}') return { ...result, isTruncated: false };
    else if (line.startsWith('{')) throw new Error((JSON.parse(line) as { error: string }).error);
    else if (result.rows.length === rowsMax || characters > PREVIEW_LIMITS.characters) return { ...result, isTruncated: true };
    else result.rows.push(parseDocument(line.replace(/^,/, '')) as Json[]);
    characters += line.length;
  }
  throw new Error('The query failed: the response ended early.');
}

/** Stopping early closes the connection, which cancels the query. */
async function* lines(response: Response): AsyncGenerator<string> {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  if (!reader) return;
  let rest = '';
  try {
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
      const complete = (rest + chunk.value).split('\n');
      rest = complete.pop() ?? '';
      yield* complete.filter(Boolean);
    }
    if (rest) yield rest;
  } finally {
    await reader.cancel();
  }
}
