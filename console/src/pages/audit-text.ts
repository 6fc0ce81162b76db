/** Turns audit records into sentences. */

import { isEqual, isObject } from '../api/json';
import type { AuditRecord, Json } from '../api/types';
import { count } from '../format';

/** By the last segment of a POST route. */
const ACTIONS = new Map(Object.entries({
  acknowledge: 'acknowledged an alarm of', snooze: 'snoozed an alarm of', clear: 'cleared an alarm of',
  pause: 'paused', resume: 'resumed', stop: 'stopped', advance: 'advanced', retry: 'retried',
  drain: 'drained', undrain: 'undrained', remove: 'removed', scrub: 'scrubbed', flush: 'flushed', compact: 'compacted',
  reload: 'reloaded', rebalance: 'rebalanced', revoke: 'revoked', rotate: 'rotated the keys of', replay: 'replayed',
  verify: 'verified', test: 'tested', assign: 'assigned a model to', cursors: 'moved the offsets of',
  messages: 'queued a message for', failover: 'failed over', switchover: 'switched over', link: 'created a link to',
  'device-imports': 'imported', artifacts: 'uploaded', jobs: 'started', runs: 'started', erasures: 'started',
}));
const PARTS = new Set(['twin', 'credentials', 'keys', 'messages', 'rejected', 'dead-letters', 'replication', 'conflicts']);
const ACTORS = new Map([['config', 'The operator token'], ['nobody', 'An unauthenticated client'], ['others', 'Other clients']]);

export const actor = ({ who, name }: AuditRecord) => ACTORS.get(who) ?? (name || who.replace(':', ' '));

/** The rest of the sentence that starts with the actor. */
export const predicate = (record: AuditRecord) => `${action(record)}${record.count > 1 ? `, ${count(record.count)} times` : ''}.`;

function action({ kind, what, object, before }: AuditRecord): string {
  const [, method, path = ''] = /^([A-Z]+) (?:\/api\/v1)?\/(\S*)/.exec(what) ?? [];
  const segments = path.split('/');
  const [resource = '', , part = ''] = segments;
  const target = object.startsWith('device @') ? 'a device group' : object === 'device import' ? 'devices' : object.includes(' ') ? object.replace(/(sha256:\w{12})\w+/, '$1') : `the ${object || resource}`;
  if (kind === 'refused') return `was denied ${method ? `${method === 'GET' ? 'read' : 'write'} access to ${(object || path).replace(/^\/(api\/v1\/)?/, '')}` : what}`;
  if (!method) return object ? `changed ${object} (${what})` : `performed ${what}`;
  if (path === 'chaos/load-tests') return `started a load test, ${object.replace('drill ', '')}`;
  if (resource === 'session') return path !== 'session' ? 'created a sign-in link' : method === 'DELETE' ? 'signed out' : 'signed in';
  if (part === 'methods') return `called a method of ${target}`;
  const verb = method === 'POST' && ACTIONS.get(segments.at(-1) ?? '');
  if (verb) return `${verb} ${target}`;
  const subject = PARTS.has(part) ? `the ${part.replace('-', ' ').replace('rejected', 'rejected messages')} of ${target}` : target;
  if (kind === 'read') return `read ${subject}`;
  if (method === 'DELETE') return `deleted ${subject}`;
  // Configurations apply during a registration, which gives it a previous twin.
  if (resource === 'devices' && !part && method === 'PUT' && !(isObject(before) && ('status' in before || 'gateway' in before))) return `created ${subject}`;
  return `${before || part || method === 'PATCH' ? 'changed' : 'created'} ${subject}`;
}

/** One line for each value that differs. */
export function differences(before: Json | undefined, after: Json | undefined, path = ''): string[] {
  const [old, current] = [before ?? {}, after ?? {}];
  if (isObject(old) && isObject(current)) {
    const own = (object: typeof old, name: string) => (Object.hasOwn(object, name) ? object[name] : undefined);
    return Object.keys({ ...old, ...current }).flatMap((name) => differences(own(old, name), own(current, name), path ? `${path}.${name}` : name));
  }
  // A twin section is recorded as its version and its values.
  if (isEqual(before, after) || /^(tags|desired|reported)\.version$/.test(path)) return [];
  const name = path.replace(/^(tags|desired|reported)\.values/, '$1').replace(/^asked\./, '') || 'value';
  const previous = before === undefined || before === null ? '' : `${JSON.stringify(before)} → `;
  return [`${name}: ${previous}${after === undefined || after === null ? 'removed' : JSON.stringify(after)}`];
}
