/** What the page asks of the node that served it: the public API, and nothing else. */

import { tenant } from '../route';
import { parseResponse } from './json';

/** A refusal, as every path of the API words it (RFC 9457), or that nobody answers. */
export class Problem extends Error {
  constructor(
    readonly status: number,
    readonly kind: string,
    detail: string,
  ) {
    super(detail);
  }
}

export type Query = Record<string, string | number | boolean | string[] | null | undefined>;

export interface Asked {
  method?: 'GET' | 'POST' | 'PUT' | 'PATCH' | 'DELETE';
  path: string;
  query?: Query;
  body?: unknown;
  headers?: Record<string, string>;
}

/** Nobody waits longer than a node does for the rest of the cluster. */
const DEADLINE_MS = 15_000;
const AWAY = new Problem(0, 'away', 'This node does not answer.');
/** These belong to no tenant, and have to answer whichever one the address names. */
const OF_ALL = /^\/api\/v1\/(session|tenants)/;

/** Called when the node does not know any more who asks. */
export const signedOut = new Set<() => void>();

export function address({ path, query }: Asked): string {
  const words = new URLSearchParams();
  for (const [name, value] of Object.entries(query ?? {})) {
    if (value === undefined || value === null || value === '') continue;
    for (const each of Array.isArray(value) ? value : [value]) words.append(name, String(each));
  }
  const text = words.toString();
  return text ? `${path}?${text}` : path;
}

/** For a path: what a user has called something. */
export const part = (name: string) => (/^\.\.?$/.test(name) ? `~${name}` : encodeURIComponent(name));

export async function send(asked: Asked, signal?: AbortSignal): Promise<Response> {
  const headers: Record<string, string> = { 'Holdfast-Console': '1', ...asked.headers };
  if (asked.body !== undefined) headers['Content-Type'] ??= 'application/json';
  if (tenant() && !OF_ALL.test(asked.path)) headers['Holdfast-Tenant'] = tenant();
  let response;
  try {
    response = await fetch(address(asked), {
      method: asked.method ?? 'GET',
      headers,
      body: asked.body === undefined ? undefined : JSON.stringify(asked.body),
      signal: signal ?? AbortSignal.timeout(DEADLINE_MS),
      cache: 'no-store',
    });
  } catch (error) {
    if (signal?.aborted) throw error;
    throw AWAY;
  }
  if (response.ok) return response;
  const problem = await refusal(response);
  if (response.status === 401) signedOut.forEach((tell) => tell());
  throw problem;
}

async function refusal(response: Response): Promise<Problem> {
  const text = await response.text();
  try {
    const said = JSON.parse(text) as { type?: string; detail?: string };
    const kind = said.type?.split(':').pop() ?? 'refused';
    return new Problem(response.status, kind, said.detail ?? text);
  } catch {
    return new Problem(response.status, 'refused', text || `The node answered ${response.status}.`);
  }
}

/** What a node said. */
export interface Answer<T> {
  body: T;
  etag?: string;
}

export async function ask<T>(asked: Asked, signal?: AbortSignal): Promise<Answer<T>> {
  const response = await send(asked, signal);
  const text = await response.text();
  // An answer without a body is asked for by who wants none.
  return { body: (text ? parseResponse(text) : undefined) as T, etag: response.headers.get('ETag') ?? undefined };
}

/** As `ask`, until the signal or the deadline: a node that hangs is away like one that is dead. */
export async function askInTime<T>(asked: Asked, signal: AbortSignal): Promise<Answer<T>> {
  const over = new AbortController();
  const end = () => over.abort();
  const timer = setTimeout(end, DEADLINE_MS);
  if (signal.aborted) end();
  signal.addEventListener('abort', end);
  try {
    return await ask<T>(asked, over.signal);
  } catch (error) {
    throw over.signal.aborted ? AWAY : error;
  } finally {
    clearTimeout(timer);
    signal.removeEventListener('abort', end);
  }
}

const quoted = (text: string) => `'${text.replaceAll("'", "'\\''")}'`;

/** The same request, to paste into a shell. */
export function curl(asked: Asked): string {
  const words = ['curl', '-H', '"Authorization: Bearer $HOLDFAST_TOKEN"'];
  const method = asked.method ?? 'GET';
  if (method !== 'GET') words.push('-X', method);
  if (tenant()) words.push('-H', quoted(`Holdfast-Tenant: ${tenant()}`));
  for (const [name, value] of Object.entries(asked.headers ?? {})) words.push('-H', quoted(`${name}: ${value}`));
  if (asked.body !== undefined) {
    words.push('-H', quoted('Content-Type: application/json'), '-d', quoted(JSON.stringify(asked.body)));
  }
  words.push(quoted(location.origin + address(asked)));
  return words.join(' ');
}

/** A word of a command, as a shell takes it. */
export const word = (text: string) => (/^[\w.,:/@%+=-]+$/.test(text) ? text : quoted(text));
