/** Live events of devices: server-sent ones, read by hand, because a browser's own reader can say nothing of itself. */

import type { Query } from './ask';
import { send } from './ask';
import { parseResponse } from './json';
import type { LiveEvent } from './types';

/** Before the next try to reach a node that is away. */
const RETRY_MS = 2_000;

/** Tells of each event until the signal; after a break it goes on behind the last one. */
export async function follow(query: Query, signal: AbortSignal, tell: (event: LiveEvent) => void): Promise<void> {
  let last: string | undefined;
  while (!signal.aborted) {
    try {
      const headers: Record<string, string> = last ? { 'Last-Event-ID': last } : {};
      const response = await send({ path: '/api/v1/events', query, headers }, signal);
      for await (const [id, data] of messages(response)) {
        last = id || last;
        tell(parseResponse(data) as LiveEvent);
      }
    } catch {
      // Told by whatever else the page asks.
    }
    await new Promise((done) => setTimeout(done, RETRY_MS));
  }
}

async function* messages(response: Response): AsyncGenerator<[id: string, data: string]> {
  if (!response.body) return;
  let rest = '';
  for await (const piece of response.body.pipeThrough(new TextDecoderStream())) {
    const parts = (rest + piece).split('\n\n');
    rest = parts.pop() ?? '';
    for (const part of parts) {
      const lines = part.split('\n').map((line) => line.split(/: ?(.*)/s, 2) as [string, string]);
      const data = lines.filter(([name]) => name === 'data').map(([, value]) => value);
      const id = lines.find(([name]) => name === 'id')?.[1] ?? '';
      if (data.length > 0) yield [id, data.join('\n')];
    }
  }
}
