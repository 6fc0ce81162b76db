/** Recent and live events of one device, read from the change feed. */

import { useEffect, useState } from 'react';

import type { ApiRequest, Problem } from './client';
import { request } from './client';
import { follow } from './events';
import { asProblem } from './hooks';
import type { Device, Feed, FeedRecords, LiveEvent } from './types';

/** Number of recent records to scan. The shard's feed contains the changes of many devices. */
const SCAN_RECORDS = 5_000;
const EVENTS_MAX = 100;

type DeviceRef = Pick<Device, 'id' | 'shard'>;

async function loadHistory({ id, shard }: DeviceRef, kind: string, signal: AbortSignal): Promise<LiveEvent[]> {
  const path = '/api/v1/feeds/changes';
  const { body } = await request<Feed>({ path }, signal);
  const part = body.parts.find((part) => part.shard === shard);
  if (!part) return [];
  const found: LiveEvent[] = [];
  let next: number | null = Math.max(part.oldest, part.end - SCAN_RECORDS);
  while (next !== null && next < part.end) {
    const apiRequest: ApiRequest = { path: `${path}/${shard}`, query: { after: next } };
    const { body: page } = await request<FeedRecords>(apiRequest, signal);
    found.push(...page.items.map(({ event }) => event).filter((event) => event.device === id && event.kind === kind));
    if (page.next === next) break;
    next = page.next ?? null;
  }
  return found;
}

/** Events are ordered newest first, and are `undefined` until the history has loaded. */
export function useChanges({ id, shard }: DeviceRef, kind: string) {
  const [events, setEvents] = useState<LiveEvent[]>();
  const [problem, setProblem] = useState<Problem>();
  useEffect(() => {
    const controller = new AbortController();
    const add = (more: LiveEvent[]) =>
      setEvents((before = []) => {
        // The live stream may repeat the last events of the history.
        const known = new Set(before.map(({ version }) => version));
        const fresh = more.filter(({ version }) => !known.has(version));
        return [...fresh.toReversed(), ...before].slice(0, EVENTS_MAX);
      });
    loadHistory({ id, shard }, kind, controller.signal)
      .then(add)
      .catch((error: unknown) => !controller.signal.aborted && setProblem(asProblem(error)))
      .finally(() => void follow({ devices: id, kinds: kind }, controller.signal, (event) => event.kind === kind && add([event])));
    return () => {
      controller.abort();
      setEvents(undefined);
    };
  }, [id, shard, kind]);
  return { events, problem };
}
