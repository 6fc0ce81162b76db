/** Counts for confirmations and for the home page, queried over the whole tenant. */

import { request, requestWithTimeout } from './client';
import type { Alarm, DeviceCount, Page } from './types';

/** The number of devices that match an expression; without one, of all devices. */
export async function countDevices(where?: string): Promise<number> {
  return (await request<DeviceCount>({ method: 'POST', path: '/api/v1/query', body: { where, count: true } })).body.count;
}

/** Most urgent first. */
export const SEVERITIES = ['critical', 'warning', 'info'];

export interface OpenAlarms {
  severity: string;
  alarms: Alarm[];
  /** False: there may be more of this severity. */
  isComplete: boolean;
}

/** Per severity. Beyond it the count is shown as a lower bound. */
const ALARMS_MAX = 200;
/** A page can be empty although more follow. */
const PAGES_MAX = 50;

async function alarmPage(signal: AbortSignal, severity?: string, cursor?: string | null): Promise<Page<Alarm>> {
  return (await requestWithTimeout<Page<Alarm>>({ path: '/api/v1/alarms', query: { severity, cursor, limit: ALARMS_MAX } }, signal)).body;
}

async function ofSeverity(severity: string, signal: AbortSignal): Promise<OpenAlarms> {
  const alarms: Alarm[] = [];
  let cursor: string | null | undefined;
  for (let pages = 0; pages < PAGES_MAX && alarms.length < ALARMS_MAX; pages += 1) {
    const page = await alarmPage(signal, severity, cursor);
    alarms.push(...page.items);
    cursor = page.next;
    if (!cursor) break;
  }
  return { severity, alarms, isComplete: !cursor };
}

/** The API orders alarms by device. Unless all fit on one page, each severity is therefore queried separately. */
export async function openAlarms(signal: AbortSignal): Promise<OpenAlarms[]> {
  const { items, next } = await alarmPage(signal);
  if (next) return Promise.all(SEVERITIES.map((severity) => ofSeverity(severity, signal)));
  return SEVERITIES.map((severity) => ({ severity, alarms: items.filter((alarm) => alarm.severity === severity), isComplete: true }));
}
